//! The admin API's listener, on its own thread, with limits against clients that hold connections.
//!
//! At most `connections` are open at once. A new connection is always accepted, and another one is
//! closed if necessary (`admin::eviction`): a health check must never wait behind other clients,
//! because an orchestrator kills an instance that does not respond. A request may take
//! `request_timeout` from its first byte to its last; the response and the following idle time
//! `idle_timeout`. hyper's header timeout is not used: it includes the idle time between requests,
//! and would close every scraper's connection.

use super::connection::{AdminConnection, AdminLimits, AdminShared};
use super::connection_table::ConnectionTable;
use super::peer_user::AdminPeer;
use super::walker::AdminApi;
use crate::config::AdminSettings;
use arc_swap::ArcSwap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tidegate_runtime::{local_addresses, priority};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Length of the accept queue, up to `net.core.somaxconn`. It has to hold many clients that
/// reconnect as soon as they are closed. When it is full, the kernel drops a probe's SYN, which is
/// sent again after a second.
const BACKLOG: i32 = 4096;

/// Send buffer per connection. The kernel's default is megabytes: a client that requests metrics
/// repeatedly without reading them would keep the thread busy for a second, and a probe would wait.
const SEND_BUFFER_BYTES: usize = 64 * 1024;

/// Number of connections accepted between two [`EVICTION_PAUSE`]s while each one evicts another.
/// Evicted clients reconnect at once. This limits the CPU that they cost, and keeps every new
/// connection open for about 20 ms, so that a delayed probe can send its request.
const EVICTION_BURST: u32 = 8;

/// See [`EVICTION_BURST`]. The smallest step of a timer.
const EVICTION_PAUSE: Duration = Duration::from_millis(1);

/// Pause after an accept failed for lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// Why the server did not start.
#[derive(Debug, thiserror::Error)]
pub enum AdminStartError {
    /// The runtime could not be built.
    #[error("cannot build the runtime of the admin api")]
    Runtime(#[source] io::Error),
    /// The socket could not be registered with the runtime.
    #[error("cannot use the socket of the admin api")]
    Listener(#[source] io::Error),
    /// The thread could not be started.
    #[error("cannot start the thread of the admin api")]
    Thread(#[source] io::Error),
}

/// The admin API's address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("admin.bind: cannot bind {addr}{}", local_addresses::hint_on_port(.addr, .source))]
pub struct AdminBindError {
    addr: SocketAddr,
    source: io::Error,
}

/// Where a browser on this host finds the status page, if the API is bound to `addr`.
pub fn page_url(settings: &AdminSettings, mut addr: SocketAddr) -> String {
    if addr.ip().is_unspecified() {
        addr.set_ip(if addr.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    format!("{}{addr}/", settings.scheme())
}

/// Binds the admin socket. Separate from [`start`], so that a port in use is reported as an error
/// at startup.
pub fn bind(settings: &AdminSettings) -> Result<std::net::TcpListener, AdminBindError> {
    listen(settings.bind).map_err(|source| AdminBindError { addr: settings.bind, source })
}

fn listen(addr: SocketAddr) -> io::Result<std::net::TcpListener> {
    use socket2::{Domain, Protocol, Socket, Type};
    let domain = Domain::for_address(addr);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    // After a restart, connections of the old process may still be in TIME_WAIT.
    socket.set_reuse_address(true)?;
    // Accepted connections inherit it.
    socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Serves on its own thread until [`AdminHandle::stop`].
pub fn start(
    settings: AdminSettings,
    api: AdminApi,
    listener: std::net::TcpListener,
) -> Result<AdminHandle, AdminStartError> {
    start_with(AdminLimits::default(), settings, api, listener)
}

pub(super) fn start_with(
    limits: AdminLimits,
    settings: AdminSettings,
    api: AdminApi,
    listener: std::net::TcpListener,
) -> Result<AdminHandle, AdminStartError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .build()
        .map_err(AdminStartError::Runtime)?;
    listener.set_nonblocking(true).map_err(AdminStartError::Listener)?;
    let listener = {
        let _context = runtime.enter();
        TcpListener::from_std(listener).map_err(AdminStartError::Listener)?
    };
    let cancel = CancellationToken::new();
    let settings = Arc::new(ArcSwap::from_pointee(settings));
    let tasks = TaskTracker::new();
    let server = Server {
        shared: Arc::new(AdminShared {
            api,
            settings: Arc::clone(&settings),
            limits,
            orders: Arc::new(Semaphore::new(limits.connections)),
            tasks: tasks.clone(),
        }),
        cancel: cancel.clone(),
        table: ConnectionTable::new(limits.connections),
        tasks,
    };
    let thread = std::thread::Builder::new()
        .name("tidegate-admin".to_owned())
        .spawn(move || {
            priority::lower();
            runtime.block_on(server.run(listener));
        })
        .map_err(AdminStartError::Thread)?;
    Ok(AdminHandle { settings, cancel, thread: Some(thread) })
}

/// The settings of one server, through which its tokens can be replaced.
pub(crate) type SharedSettings = Arc<ArcSwap<AdminSettings>>;

/// The running server. Dropping it stops the server without waiting.
#[derive(Debug)]
#[must_use = "dropping the handle stops the server"]
pub struct AdminHandle {
    settings: SharedSettings,
    cancel: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl AdminHandle {
    /// The settings in force. Their tokens may be newer than those of the active configuration.
    pub fn settings(&self) -> AdminSettings {
        AdminSettings::clone(&self.settings.load())
    }

    pub(crate) fn shared_settings(&self) -> SharedSettings {
        Arc::clone(&self.settings)
    }

    /// Replaces the tokens and the certificate, from the next request or handshake on. The address does not change.
    pub fn configure(&self, settings: AdminSettings) {
        self.settings.store(Arc::new(settings));
    }

    /// Stops accepting. Requests in progress have a second to finish.
    pub fn pause(&self) {
        self.cancel.cancel();
    }

    /// Stops accepting, gives requests in progress a second, and joins the thread. Blocks for that
    /// long, so do not call it on a busy runtime.
    pub fn stop(mut self) {
        self.cancel.cancel();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("admin thread panicked");
        }
    }
}

impl Drop for AdminHandle {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

struct Server {
    shared: Arc<AdminShared>,
    cancel: CancellationToken,
    table: ConnectionTable,
    tasks: TaskTracker,
}

impl Server {
    async fn run(self, listener: TcpListener) {
        let mut evicting_accepts = 0;
        while let Some((stream, peer)) = self.next(&listener).await {
            let (slot, evicted) = self.table.register(peer.ip());
            let connection = AdminConnection {
                shared: Arc::clone(&self.shared),
                cancel: self.cancel.clone(),
                peer: AdminPeer::new(&stream, peer),
                slot: Arc::new(slot),
            };
            self.tasks.spawn(connection.serve(stream));
            evicting_accepts = if evicted > 0 { evicting_accepts + 1 } else { 0 };
            if evicting_accepts < EVICTION_BURST {
                // Poll the new connection before the next accept, which may evict it.
                tokio::task::yield_now().await;
            } else {
                evicting_accepts = 0;
                tokio::time::sleep(EVICTION_PAUSE).await;
            }
        }
        drop(listener);
        self.tasks.close();
        let stop_timeout = self.shared.limits.stop_timeout;
        if tokio::time::timeout(stop_timeout, self.tasks.wait()).await.is_err() {
            tracing::debug!(connections = self.tasks.len(), "admin connections closed at shutdown");
        }
    }

    async fn next(&self, listener: &TcpListener) -> Option<(TcpStream, SocketAddr)> {
        loop {
            let accepted = tokio::select! {
                () = self.cancel.cancelled() => return None,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok(accepted) => return Some(accepted),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%error, "admin api cannot accept connections");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}
