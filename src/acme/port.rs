//! Port 80: answers the CA's challenges, and nothing else.
//!
//! Anybody can connect here. So it has a thread of its own at low priority, and limits on the size
//! and time of a request and on the connections. The sockets outlive reloads and pass to the process
//! that takes over.

use super::now_s;
use crate::config::{AcmeSettings, Config};
use futures_util::future::select_all;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;
use tidegate_runtime::{local_addresses, priority};
use tidegate_tier::acme::challenges::Challenges;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

const PATH: &str = "/.well-known/acme-challenge/";

/// Beside a busy worker on the same core, the thread gets a tenth of the time.
const NICENESS: i32 = 10;

/// Connections of all sockets together. A further one replaces the oldest, so idle ones do not keep
/// the CA out.
const CONNECTIONS_MAX: usize = 64;

const BACKLOG: i32 = 1024;

/// Time for one request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// For this long after its start, an instance may not have got the challenges from the members yet.
/// A request for an unknown token waits until then, because a 404 would fail the order.
const LEARNING_TIME: Duration = Duration::from_secs(3);
const LEARNING_POLL: Duration = Duration::from_millis(20);

/// The smallest limit that hyper allows.
const REQUEST_BYTES_MAX: usize = 8192;

/// The pause after an error of a socket, such as a lack of descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// One entry of `acme.bind`.
#[derive(Debug)]
pub(crate) struct ChallengeSocket {
    pub(crate) bind: SocketAddr,
    pub(crate) listener: std::net::TcpListener,
}

/// An address for the CA's challenges cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("acme.bind: cannot bind {addr}{}", local_addresses::hint_on_port(.addr, .source))]
pub struct ChallengeBindError {
    addr: SocketAddr,
    source: io::Error,
}

/// The sockets for a configuration: those that are `open`, those that an old process has passed on,
/// or new ones.
pub(crate) fn prepare(
    config: &Config,
    open: &[Arc<ChallengeSocket>],
    mut inherited: impl FnMut(SocketAddr) -> Option<std::net::TcpListener>,
) -> Result<Vec<Arc<ChallengeSocket>>, ChallengeBindError> {
    let binds = config.acme.as_ref().map_or(&[][..], |settings| &settings.bind);
    let mut sockets = Vec::new();
    for &bind in binds {
        if let Some(socket) = open.iter().find(|socket| socket.bind == bind) {
            sockets.push(Arc::clone(socket));
            continue;
        }
        match inherited(bind).map_or_else(|| listen(bind), Ok) {
            Ok(listener) => sockets.push(Arc::new(ChallengeSocket { bind, listener })),
            // The default also has to work on a kernel without IPv6.
            Err(error)
                if binds == AcmeSettings::DEFAULT_BIND
                    && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {}
            Err(source) => return Err(ChallengeBindError { addr: bind, source }),
        }
    }
    Ok(sockets)
}

fn listen(addr: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Starts the thread, which ends when the result is dropped.
pub(super) fn start(
    sockets: Vec<Arc<ChallengeSocket>>,
    challenges: Arc<Mutex<Challenges>>,
) -> io::Result<DropGuard> {
    let stop = CancellationToken::new();
    let (stopped, (report, started)) = (stop.clone(), sync_channel(1));
    let run = move || match register(sockets) {
        Ok((runtime, listeners)) => {
            report.send(Ok(())).ok();
            priority::lower_by(NICENESS);
            runtime.block_on(stopped.run_until_cancelled(serve(listeners, challenges)));
        }
        Err(error) => drop(report.send(Err(error))),
    };
    std::thread::Builder::new().name("tidegate-acme".to_owned()).spawn(run)?;
    started.recv().map_err(io::Error::other)??;
    Ok(stop.drop_guard())
}

fn register(sockets: Vec<Arc<ChallengeSocket>>) -> io::Result<(Runtime, Vec<TcpListener>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    let listeners = sockets.into_iter().map(|it| TcpListener::from_std(it.listener.try_clone()?));
    let listeners = listeners.collect::<io::Result<_>>()?;
    drop(entered);
    Ok((runtime, listeners))
}

async fn serve(mut listeners: Vec<TcpListener>, challenges: Arc<Mutex<Challenges>>) {
    let informed_at = Instant::now() + LEARNING_TIME;
    let mut connections = JoinSet::new();
    let mut by_age = VecDeque::<AbortHandle>::new();
    loop {
        // A flood at one socket must not starve the others.
        listeners.rotate_left(1);
        let accepts = listeners.iter().map(|listener| Box::pin(listener.accept()));
        let Ok((stream, _)) = select_all(accepts).await.0 else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        by_age.retain(|connection| !connection.is_finished());
        if by_age.len() >= CONNECTIONS_MAX
            && let Some(oldest) = by_age.pop_front()
        {
            oldest.abort();
        }
        by_age.push_back(connections.spawn(answer(stream, Arc::clone(&challenges), informed_at)));
        // Lets a request that has already arrived be answered before further connections come.
        tokio::task::yield_now().await;
    }
}

async fn answer(stream: TcpStream, challenges: Arc<Mutex<Challenges>>, informed_at: Instant) {
    let challenges = &*challenges;
    let service = service_fn(|request: Request<Incoming>| async move {
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let answer = match request.uri().path().strip_prefix(PATH).filter(|_| is_read) {
            Some(token) => find(token, challenges, informed_at).await,
            None => None,
        };
        Ok::<_, Infallible>(response(answer))
    });
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).max_buf_size(REQUEST_BYTES_MAX).half_close(true);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    // Errors are those of strangers, and are not worth a line in the log.
    drop(tokio::time::timeout(REQUEST_TIMEOUT, connection).await);
}

async fn find(token: &str, challenges: &Mutex<Challenges>, informed_at: Instant) -> Option<String> {
    loop {
        let answer = challenges.lock().answer(token, now_s()).map(str::to_owned);
        if answer.is_some() || Instant::now() >= informed_at {
            return answer;
        }
        tokio::time::sleep(LEARNING_POLL).await;
    }
}

fn response(answer: Option<String>) -> Response<Full<Bytes>> {
    let (status, body) = match answer {
        Some(answer) => (StatusCode::OK, Bytes::from(answer)),
        None => (StatusCode::NOT_FOUND, Bytes::from_static(b"tidegate has no such challenge\n")),
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_token_that_arrives_just_after_the_start_is_answered() {
        let (challenges, informed_at) =
            (Mutex::<Challenges>::default(), Instant::now() + LEARNING_TIME);
        let arrival = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            challenges.lock().publish(&["token.print".to_owned()], now_s());
        };
        let known = find("token", &challenges, informed_at);
        let (known, unknown, ()) =
            tokio::join!(known, find("other", &challenges, informed_at), arrival);
        assert_eq!((known.as_deref(), unknown), (Some("token.print"), None));
    }
}
