//! What all probes share: the deadline, the connect, the PROXY header, TLS and an orderly close.

use super::outcome::{CONNECT, ProbeError};
use super::{ProbeTls, ProxyHeader, Settings};
use rustix::net::sockopt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tidegate_runtime::{local_addresses, local_ports};
use tidegate_tier::endpoint::EndpointId;
use tidegate_wire::proxy_protocol::{Header, Tlvs, encode_v1, encode_v2, v2_local};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

/// How long a probe waits after its verdict for the end of a body or the endpoint's FIN.
const GRACE: Duration = Duration::from_millis(200);

const DISCARD_BYTES_MAX: usize = 8 * 1024;

/// The deadline of a whole probe, which bounds every wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProbeDeadline {
    started: Instant,
    timeout: Duration,
}

impl ProbeDeadline {
    pub(super) fn start(timeout: Duration) -> Self {
        Self { started: Instant::now(), timeout }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) async fn bound<T>(
        &self,
        step: &'static str,
        future: impl Future<Output = T>,
    ) -> Result<T, ProbeError> {
        timeout_at(self.started + self.timeout, future)
            .await
            .map_err(|_| ProbeError::TimedOut { step, timeout: self.timeout })
    }

    /// Waits for something that cannot change the verdict: [`GRACE`] at most, and never beyond the
    /// deadline.
    pub(super) async fn within_grace(&self, future: impl Future<Output = ()>) {
        let at = (Instant::now() + GRACE).min(self.started + self.timeout);
        // A time-out does not change the verdict.
        timeout_at(at, future).await.unwrap_or(());
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnectOptions<'a> {
    pub(super) header: ProxyHeader,
    pub(super) tls: Option<&'a ProbeTls>,
    /// The broker's address for `tls`, if the connection goes to another one.
    pub(super) known_as: Option<SocketAddr>,
    /// Local addresses: the first one that has a free port is used.
    pub(super) sources: &'a [IpAddr],
    /// The path of the WebSocket that carries MQTT, and the broker's DNS name.
    pub(super) websocket: Option<(&'a str, &'a str)>,
}

impl<'a> ConnectOptions<'a> {
    /// For the MQTT port of a broker.
    pub(super) fn of_pool(settings: &'a Settings, broker: EndpointId, name: &'a str) -> Self {
        Self {
            header: settings.proxy_header,
            tls: settings.tls.as_ref(),
            known_as: Some(broker.addr()),
            sources: &settings.sources,
            websocket: settings.websocket.as_deref().map(|path| (path, name)),
        }
    }
}

impl From<ProxyHeader> for ConnectOptions<'_> {
    fn from(header: ProxyHeader) -> Self {
        Self { header, ..Self::default() }
    }
}

/// How far the TCP handshake goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Handshake {
    Whole,
    /// A reset takes the place of the last ACK, so the broker's program never sees the connection.
    Half,
}

async fn connect(
    addr: SocketAddr,
    sources: &[IpAddr],
    handshake: Handshake,
) -> io::Result<TcpStream> {
    let mut last = None;
    for source in local_addresses::for_broker(sources, addr) {
        match connect_from(Some(source), addr, handshake).await {
            Err(error) if local_addresses::is_used_up(&error) => last = Some(error),
            connected => return connected,
        }
    }
    match last {
        Some(error) => Err(error),
        None => connect_from(None, addr, handshake).await,
    }
}

async fn connect_from(
    source: Option<IpAddr>,
    addr: SocketAddr,
    handshake: Handshake,
) -> io::Result<TcpStream> {
    let socket = match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    if let Some(source) = source {
        local_addresses::connect_from(&socket, source)?;
    }
    // Where the kernel cannot hold the ACK back, an orderly close is the quieter one.
    if handshake == Handshake::Half && sockopt::set_tcp_quickack(&socket, false).is_ok() {
        sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    }
    local_ports::before_connect(&socket);
    let stream = socket.connect(addr).await?;
    local_ports::after_connect(&stream);
    Ok(stream)
}

/// Finds out whether the port takes connections.
pub(super) async fn knock(
    addr: SocketAddr,
    sources: &[IpAddr],
    deadline: &ProbeDeadline,
) -> Result<(), ProbeError> {
    let connected = deadline.bound(CONNECT, connect(addr, sources, Handshake::Half)).await?;
    connected.map(drop).map_err(|error| ProbeError::io(CONNECT, &error))
}

/// TLS, or the simulation's stand-in for a socket.
pub(super) trait WrappedStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> WrappedStream for S {}

pub(super) type ProbeStream = Either<TcpStream, Box<dyn WrappedStream>>;

pub(super) async fn open(
    addr: SocketAddr,
    connect_options: impl Into<ConnectOptions<'_>>,
    deadline: &ProbeDeadline,
) -> Result<ProbeStream, ProbeError> {
    let ConnectOptions { header, tls, known_as, sources, .. } = connect_options.into();
    let connected = deadline.bound(CONNECT, connect(addr, sources, Handshake::Whole)).await?;
    let stream = connected.map_err(|error| ProbeError::io(CONNECT, &error))?;
    // Otherwise Nagle's algorithm delays a second small write until the first is acknowledged.
    stream.set_nodelay(true).map_err(|error| ProbeError::io(CONNECT, &error))?;
    let local = stream.local_addr();
    let mut probe_stream = ProbeStream::Left(stream);
    if header != ProxyHeader::None {
        let local = local.map_err(|error| ProbeError::io(CONNECT, &error))?;
        send(&mut probe_stream, &proxy_header(header, local, addr), deadline).await?;
    }
    match (probe_stream, tls) {
        (ProbeStream::Left(stream), Some(probe_tls)) => {
            let (config, name) = probe_tls.for_broker(known_as.unwrap_or(addr));
            let handshake = TlsConnector::from(config).connect(name, stream);
            let result = deadline.bound("TLS", handshake).await?;
            let tls_stream =
                result.map_err(|error| ProbeError::BadResponse(format!("TLS: {error}")))?;
            Ok(ProbeStream::Right(Box::new(tls_stream)))
        }
        (probe_stream, _) => Ok(probe_stream),
    }
}

/// The PROXY header of a probe from `local` to `remote`, the two ends of its socket.
fn proxy_header(header: ProxyHeader, local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let addresses =
        Header { source: local, destination: remote, tls: None, forwarded: Tlvs::EMPTY };
    match header {
        ProxyHeader::None => Vec::new(),
        ProxyHeader::V1 => encode_v1(&addresses),
        ProxyHeader::V2 => encode_v2(&addresses),
        ProxyHeader::V2Local => v2_local().to_vec(),
    }
}

pub(super) async fn send(
    stream: &mut ProbeStream,
    bytes: &[u8],
    deadline: &ProbeDeadline,
) -> Result<(), ProbeError> {
    let sent = deadline.bound("send", stream.write_all(bytes)).await?;
    sent.map_err(|error| ProbeError::io("send", &error))
}

/// Sends a FIN and waits shortly for the endpoint's. Closing a socket with unread bytes would send
/// a RST, which brokers log at every probe.
pub(super) async fn close(mut stream: ProbeStream, deadline: &ProbeDeadline) {
    deadline
        .within_grace(async {
            if stream.shutdown().await.is_ok() {
                discard_to_end(&mut stream).await;
            }
        })
        .await;
}

/// Reads until the endpoint closes, or has sent [`DISCARD_BYTES_MAX`].
pub(super) async fn discard_to_end(stream: &mut ProbeStream) {
    let mut buffer = [0; 512];
    let mut left = DISCARD_BYTES_MAX;
    while let Ok(count @ 1..) = stream.read(&mut buffer).await {
        left = left.saturating_sub(count);
        if left == 0 {
            return;
        }
    }
}
