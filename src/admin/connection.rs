//! One connection of the admin API, from accept to close.

use super::connection_table::ConnectionSlot;
use super::deadline::{ConnectionDeadline, DeadlineStream};
use super::handlers;
use super::peer_user::AdminPeer;
use super::reply::ApiReply;
use super::transport;
use super::walker::AdminApi;
use crate::config::AdminSettings;
use arc_swap::ArcSwap;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tidegate_runtime::priority;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(super) struct AdminConnection {
    pub(super) shared: Arc<AdminShared>,
    pub(super) cancel: CancellationToken,
    pub(super) peer: AdminPeer,
    pub(super) slot: Arc<ConnectionSlot>,
}

impl AdminConnection {
    /// Serves requests until the client closes, a deadline passes or the connection is evicted.
    pub(super) async fn serve(self, stream: TcpStream) {
        let eviction = self.slot.eviction();
        if eviction.run_until_cancelled(self.serve_requests(stream)).await.is_none() {
            tracing::debug!(peer = %self.peer.addr, "admin connection closed to make room for another one");
        }
    }

    async fn serve_requests(&self, stream: TcpStream) {
        let limits = self.shared.limits;
        let deadline = Arc::new(ConnectionDeadline::new(
            limits.request_timeout,
            limits.idle_timeout,
            Arc::clone(&self.slot),
        ));
        let tls = self.shared.settings.load().tls.clone();
        let opening = tokio::time::timeout_at(deadline.at(), transport::open(stream, tls.as_ref()));
        let stream = match opening.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, "admin connection without a handshake"),
        };
        let is_plain = transport::is_plain(&stream);
        let io = TokioIo::new(DeadlineStream::new(stream, Arc::clone(&deadline)));
        let service = service_fn(|request| {
            let deadline = Arc::clone(&deadline);
            async move {
                let reply = self.respond(request, is_plain).await;
                deadline.responded();
                priority::give_way();
                // Pipelined requests of one client must not delay those of others.
                tokio::task::yield_now().await;
                // Otherwise the responses to all open pages would be sent in one go.
                priority::give_way();
                Ok::<_, Infallible>(reply)
            }
        });
        let mut connection = pin!(
            http1::Builder::new()
                .max_header_size(limits.header_bytes_max)
                .max_buf_size(2 * limits.header_bytes_max.max(8 * 1024))
                .header_read_timeout(None)
                // socat and `nc -N` end their sending after the request (RFC 9112 §9.6). A client
                // that has left looks the same, so its request ends only at its deadline.
                .half_close(true)
                .serve_connection(io, service)
        );
        let mut shutdown = pin!(self.cancel.cancelled());
        let mut is_shutting_down = false;
        let mut timer = pin!(tokio::time::sleep_until(deadline.at()));
        poll_fn(|context| {
            if !is_shutting_down && shutdown.as_mut().poll(context).is_ready() {
                is_shutting_down = true;
                connection.as_mut().graceful_shutdown();
            }
            if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                if let Err(error) = ended {
                    tracing::debug!(%error, "admin connection ended");
                }
                return Poll::Ready(());
            }
            // The poll above may have moved the deadline either way.
            if timer.deadline() != deadline.at() {
                timer.as_mut().reset(deadline.at());
            }
            timer.as_mut().poll(context)
        })
        .await;
    }

    /// Authorizes the head before it reads the body, so that an unauthorized client cannot hold the
    /// connection with a slow body.
    async fn respond(&self, request: Request<Incoming>, is_plain: bool) -> ApiReply {
        let AdminShared { api, settings, limits, .. } = &*self.shared;
        let settings = settings.load_full();
        // For each request, because a connection may be older than the reload that turned TLS on.
        if is_plain && settings.tls.is_some() && !is_health_check(&request) {
            return handlers::needs_tls();
        }
        let (parts, body) = request.into_parts();
        let admitted = match handlers::admit(&*api.backend, &settings, &parts, || self.peer.user())
        {
            Ok(admitted) => admitted,
            Err(refusal) => return *refusal,
        };
        if admitted.is_authenticated {
            self.slot.trust();
        }
        // No route uses a body. A small one is read and discarded so that the connection can be
        // reused.
        let has_body = parts.headers.contains_key(header::CONTENT_LENGTH)
            || parts.headers.contains_key(header::TRANSFER_ENCODING);
        if has_body {
            let mut body = Limited::new(body, limits.body_bytes_max);
            while let Some(frame) = body.frame().await {
                if let Err(error) = frame {
                    return handlers::unreadable(error.is::<LengthLimitError>());
                }
            }
        }
        if admitted.is_order {
            return self.execute_order(parts, settings).await;
        }
        handlers::respond(api, admitted, &parts, self.peer.addr).await
    }

    /// Executes an order in a task of its own. An order has several steps, with waits between them,
    /// and a requester who leaves must not stop it halfway.
    async fn execute_order(&self, parts: Parts, settings: Arc<AdminSettings>) -> ApiReply {
        let place = Arc::clone(&self.shared.orders).acquire_owned().await;
        let api = self.shared.api.clone();
        let peer = self.peer.clone();
        let order = self.shared.tasks.spawn(async move {
            let _place = place;
            // The route borrows from the request, so the task parses it again.
            match handlers::admit(&*api.backend, &settings, &parts, || peer.user()) {
                Ok(admitted) => handlers::respond(&api, admitted, &parts, peer.addr).await,
                Err(refusal) => *refusal,
            }
        });
        order.await.expect("the order does not panic")
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct AdminLimits {
    pub(super) connections: usize,
    /// From the first byte of a request (or the accept) to its last.
    pub(super) request_timeout: Duration,
    /// From a response to the first byte of the next request, including the time to send the
    /// response.
    pub(super) idle_timeout: Duration,
    pub(super) header_bytes_max: usize,
    pub(super) body_bytes_max: usize,
    /// Time that requests in progress have when the server stops.
    pub(super) stop_timeout: Duration,
}

impl Default for AdminLimits {
    fn default() -> Self {
        Self {
            connections: 64,
            request_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(60),
            header_bytes_max: 16 * 1024,
            body_bytes_max: 64 * 1024,
            stop_timeout: Duration::from_secs(1),
        }
    }
}

pub(super) struct AdminShared {
    pub(super) api: AdminApi,
    /// The tokens and TLS can change: the address is that of the socket.
    pub(super) settings: Arc<ArcSwap<AdminSettings>>,
    pub(super) limits: AdminLimits,
    /// Places for the orders that are being executed, as many as for connections.
    pub(super) orders: Arc<Semaphore>,
    /// The server waits for these when it stops.
    pub(super) tasks: TaskTracker,
}

/// A balancer's or a supervisor's check, which has no token and needs no TLS. A command asks the
/// same path to learn whether it may send its token.
fn is_health_check(request: &Request<Incoming>) -> bool {
    matches!(request.uri().path(), "/healthz" | "/readyz")
        && !request.headers().contains_key(header::UPGRADE_INSECURE_REQUESTS)
}
