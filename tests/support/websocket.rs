//! Both ends of a WebSocket, by tungstenite, that present its payload as a plain byte stream.

use super::client::Stream;
use super::wait::within;
use futures_util::{SinkExt as _, StreamExt as _};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::ClientRequestBuilder;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::http::{HeaderValue, StatusCode, Uri};
use tokio_tungstenite::tungstenite::protocol::Message;
use tokio_util::task::TaskTracker;

/// Opens a WebSocket at `target` on a connection, with additional headers.
pub async fn upgrade(
    stream: Box<dyn Stream>,
    host: SocketAddr,
    target: &str,
    headers: &[(String, String)],
) -> io::Result<DuplexStream> {
    let uri: Uri = format!("ws://{host}{target}").parse().map_err(io::Error::other)?;
    let mut request = ClientRequestBuilder::new(uri).with_sub_protocol("mqtt");
    for (name, value) in headers {
        request = request.with_header(name, value);
    }
    let handshake = within("a WebSocket", async {
        let handshake = tokio_tungstenite::client_async(request, stream).await;
        handshake.map_err(io::Error::other)
    });
    let (socket, _) = handshake.await?;
    let (near, far) = tokio::io::duplex(64 * 1024);
    // The task ends when either side closes.
    TaskTracker::new().spawn(bridge(socket, far));
    Ok(near)
}

/// Copies data in both directions until one side closes.
async fn bridge<S: Stream>(
    mut socket: WebSocketStream<S>,
    mut inside: DuplexStream,
) -> io::Result<()> {
    let mut buffer = vec![0; 32 * 1024];
    loop {
        tokio::select! {
            message = socket.next() => match message {
                Some(Ok(Message::Binary(bytes))) => inside.write_all(&bytes).await?,
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Ok(()),
            },
            read = inside.read(&mut buffer) => {
                let sent = match read? {
                    0 => socket.close(None).await,
                    length => socket.send(Message::binary(buffer[..length].to_vec())).await,
                };
                sent.map_err(io::Error::other)?;
            }
        }
    }
}

/// How a [`Gateway`] replies to an upgrade request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeReply {
    /// Opens the WebSocket.
    Open,
    /// Sends this status and closes.
    Status(u16),
    /// Closes without a reply.
    Close,
}

/// A WebSocket listener for a broker that has none.
pub struct Gateway {
    addr: SocketAddr,
    shared: Arc<Mutex<Shared>>,
    accepting: AbortHandle,
}

struct Shared {
    reply: UpgradeReply,
    requests: Vec<Request>,
}

impl Gateway {
    /// Forwards its clients to `broker`.
    pub async fn start(broker: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let addr = listener.local_addr()?;
        let shared =
            Arc::new(Mutex::new(Shared { reply: UpgradeReply::Open, requests: Vec::new() }));
        let task_shared = Arc::clone(&shared);
        let tasks = TaskTracker::new();
        let clients = tasks.clone();
        let accepting = tasks.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                clients.spawn(serve(stream, broker, Arc::clone(&task_shared)));
            }
        });
        Ok(Self { addr, shared, accepting: accepting.abort_handle() })
    }

    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn set(&self, reply: UpgradeReply) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.reply = reply;
    }

    pub fn requests(&self) -> Vec<Request> {
        let shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.requests.clone()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn serve(
    stream: TcpStream,
    broker: SocketAddr,
    shared: Arc<Mutex<Shared>>,
) -> io::Result<()> {
    let reply = {
        let shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.reply
    };
    if reply == UpgradeReply::Close {
        return Ok(());
    }
    let callback = |request: &Request, mut response: Response| -> Result<Response, ErrorResponse> {
        let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.requests.push(request.clone());
        if let UpgradeReply::Status(status) = reply {
            let mut refusal = ErrorResponse::new(None);
            *refusal.status_mut() = StatusCode::from_u16(status).unwrap_or_default();
            return Err(refusal);
        }
        let protocol = HeaderValue::from_static("mqtt");
        response.headers_mut().insert("sec-websocket-protocol", protocol);
        Ok(response)
    };
    let socket =
        tokio_tungstenite::accept_hdr_async(stream, callback).await.map_err(io::Error::other)?;
    let mut inside = TcpStream::connect(broker).await?;
    inside.set_nodelay(true)?;
    let (mut near, far) = tokio::io::duplex(64 * 1024);
    let copying = async move { tokio::io::copy_bidirectional(&mut near, &mut inside).await };
    let (bridged, copied) = tokio::join!(bridge(socket, far), copying);
    copied?;
    bridged
}
