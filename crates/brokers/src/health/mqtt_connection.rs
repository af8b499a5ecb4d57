//! A connection that carries MQTT to a broker, directly or in a WebSocket.

use super::dial::{self, ConnectOptions, ProbeDeadline, ProbeStream};
use super::outcome::ProbeError;
use std::net::SocketAddr;
use tidegate_wire::mqtt::Framer;
use tidegate_wire::websocket::{
    CloseCode, Frames, MessageWriter, SourceBacklog, UpgradeRequest, read_response,
};
use tokio::io::AsyncReadExt;

const UPGRADE: &str = "WebSocket";

pub(super) struct MqttConnection {
    stream: ProbeStream,
    frames: Option<Frames>,
    /// Pongs of the WebSocket, which go out with the next packet. So a read never writes, and can
    /// be cancelled.
    replies: Vec<u8>,
}

impl MqttConnection {
    /// Connects as for clients.
    pub(super) async fn open(
        addr: SocketAddr,
        connect_options: ConnectOptions<'_>,
        deadline: &ProbeDeadline,
    ) -> Result<Self, ProbeError> {
        let stream = dial::open(addr, connect_options, deadline).await?;
        let mut connection = Self::over(stream);
        if let Some((path, name)) = connect_options.websocket {
            connection.upgrade(addr, name, path, deadline).await?;
        }
        Ok(connection)
    }

    pub(super) const fn over(stream: ProbeStream) -> Self {
        Self { stream, frames: None, replies: Vec::new() }
    }

    async fn upgrade(
        &mut self,
        host: SocketAddr,
        name: &str,
        path: &str,
        deadline: &ProbeDeadline,
    ) -> Result<(), ProbeError> {
        let key: [u8; 16] = std::array::from_fn(|_| fastrand::u8(..));
        let upgrade_request = UpgradeRequest {
            target: path,
            path: None,
            protocol: "mqtt",
            kept: "",
            host,
            name,
            client: None,
            is_tls: false,
        };
        dial::send(&mut self.stream, &upgrade_request.request(key), deadline).await?;
        let mut response = Vec::new();
        loop {
            match read_response(&response, key) {
                // A server sends nothing before it has received a CONNECT, so no MQTT bytes follow
                // the response.
                Ok(Some(_)) => break,
                Ok(None) => {}
                Err(error) => return Err(ProbeError::BadResponse(error.to_string())),
            }
            let read = self.stream.read_buf(&mut response);
            match deadline.bound(UPGRADE, read).await? {
                Ok(0) => {
                    return Err(ProbeError::BadResponse("closed before the WebSocket".to_owned()));
                }
                Ok(_) => {}
                Err(error) => return Err(ProbeError::io(UPGRADE, &error)),
            }
        }
        self.frames = Some(Frames::client(fastrand::Rng::new()));
        Ok(())
    }

    /// Sends whole packets in one write.
    pub(super) async fn send(
        &mut self,
        packets: &[u8],
        deadline: &ProbeDeadline,
    ) -> Result<(), ProbeError> {
        let Some(frames) = &mut self.frames else {
            return dial::send(&mut self.stream, packets, deadline).await;
        };
        let mut whole = std::mem::take(&mut self.replies);
        MessageWriter::at(Framer::begin()).append(
            frames,
            packets,
            SourceBacklog::Empty,
            &mut whole,
        );
        dial::send(&mut self.stream, &whole, deadline).await
    }

    /// Appends received bytes, at most `limit` per call; `false` at the end of the stream.
    /// Cancel-safe.
    pub(super) async fn read(
        &mut self,
        into: &mut Vec<u8>,
        limit: usize,
        step: &'static str,
        deadline: &ProbeDeadline,
    ) -> Result<bool, ProbeError> {
        let mut received = Vec::with_capacity(limit);
        let mut limited = (&mut self.stream).take(u64::try_from(limit).unwrap_or(0));
        let read = deadline.bound(step, limited.read_buf(&mut received)).await?;
        let length = read.map_err(|error| ProbeError::io(step, &error))?;
        let Some(frames) = &mut self.frames else {
            into.append(&mut received);
            return Ok(length > 0);
        };
        let mut replies = Vec::new();
        let opened = frames.open(&mut received, &mut replies);
        if opened.pings > 0 {
            // RFC 6455 §5.5.3: only the latest ping needs a pong.
            self.replies = replies;
        }
        into.extend_from_slice(&received[opened.plain]);
        Ok(length > 0)
    }

    /// Closes in order, with a close frame in a WebSocket. The broker may close that first (RFC
    /// 6455 §7.1.1): EMQX before 6.1.1 logs a crash if a FIN comes while it sends.
    pub(super) async fn close(mut self, deadline: &ProbeDeadline) {
        if let Some(frames) = &mut self.frames {
            let mut close_frame = Vec::new();
            frames.close(Some(CloseCode::NORMAL), "", &mut close_frame);
            if dial::send(&mut self.stream, &close_frame, deadline).await.is_err() {
                return;
            }
            deadline.within_grace(dial::discard_to_end(&mut self.stream)).await;
        }
        dial::close(self.stream, deadline).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_websocket_broker_gets_a_moment_to_close_first() {
        let (near, mut far) = tokio::io::duplex(1024);
        let mut connection = MqttConnection::over(ProbeStream::Right(Box::new(near)));
        connection.frames = Some(Frames::client(fastrand::Rng::with_seed(1)));
        let deadline = ProbeDeadline::start(Duration::from_secs(1));
        let broker = async {
            far.read_to_end(&mut Vec::new()).await.unwrap();
            deadline.elapsed()
        };
        let ((), ended_after) = tokio::join!(connection.close(&deadline), broker);
        assert_eq!(ended_after, Duration::from_millis(200));
    }

    #[tokio::test(start_paused = true)]
    async fn each_packet_of_a_write_gets_its_own_websocket_message() {
        let (near, mut far) = tokio::io::duplex(1024);
        let mut connection = MqttConnection::over(ProbeStream::Right(Box::new(near)));
        connection.frames = Some(Frames::client(fastrand::Rng::with_seed(1)));
        let packets = b"\x30\x03\0\x01a\x30\x03\0\x01b\xc0\0";
        connection.send(packets, &ProbeDeadline::start(Duration::from_secs(1))).await.unwrap();
        let mut wire = Vec::new();
        far.read_buf(&mut wire).await.unwrap();
        let opened = Frames::server(5).open(&mut wire, &mut Vec::new());
        assert_eq!((opened.frames, &wire[opened.plain]), (3, &packets[..]));
    }
}
