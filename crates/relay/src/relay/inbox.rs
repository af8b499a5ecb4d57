//! New work for an event loop, from its own thread or another: accepted connections, migrated ones,
//! tasks, and requests to free memory.

use super::connection::Connection;
use super::context::ListenerContext;
use super::memory_pressure::HoldingConnection;
use super::migration::MigratedConnection;
use super::registry::ConnectionRegistry;
use crate::reactor::background::Background;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tidegate_tier::sockets::memory::BufferHolder;
use tokio::sync::oneshot;

/// An accepted connection.
#[derive(Debug)]
pub struct AcceptedConnection<P> {
    /// The shared context of its listener, on the worker that will serve it.
    pub context: Arc<ListenerContext>,
    /// Non-blocking.
    pub socket: TcpStream,
    /// The remote address of the socket.
    pub client: SocketAddr,
    /// Dropped when the connection ends.
    pub admitted: P,
}

/// A connection that another process has joined to a broker.
#[derive(Debug)]
pub struct AdoptedConnection<P> {
    /// As in [`AcceptedConnection`].
    pub context: Arc<ListenerContext>,
    /// The connection with its state.
    pub migrated: MigratedConnection,
    /// Dropped when the connection ends.
    pub admitted: P,
}

/// A task that runs beside the connections on the worker's thread.
pub type LocalTask = Pin<Box<dyn Future<Output = ()>>>;

/// Creates a task on the thread where it will run.
pub type MakeTask = Box<dyn FnOnce(Arc<Background>) -> LocalTask + Send>;

pub(super) enum Work<P> {
    Serve(AcceptedConnection<P>),
    Adopt(Box<AdoptedConnection<P>>),
    Run(MakeTask),
    FindHolders(oneshot::Sender<Vec<BufferHolder<HoldingConnection>>>),
    Shed(Vec<HoldingConnection>, oneshot::Sender<()>),
    /// Report the connections with these keys. The reply is whether there are higher ones.
    Report(Range<usize>, oneshot::Sender<bool>),
    /// Report the chain of this connection.
    Chain(Arc<Connection>),
}

/// The queue of new work for one worker.
pub struct WorkerInbox<P> {
    waiting: Mutex<VecDeque<Work<P>>>,
    /// Length of the queue, readable without the lock.
    count: AtomicUsize,
    registry: Arc<ConnectionRegistry>,
}

impl<P> WorkerInbox<P> {
    /// Creates the queue for the worker with this registry.
    pub const fn new(registry: Arc<ConnectionRegistry>) -> Self {
        Self { waiting: Mutex::new(VecDeque::new()), count: AtomicUsize::new(0), registry }
    }

    /// The worker's connections, without those in the queue.
    pub const fn registry(&self) -> &Arc<ConnectionRegistry> {
        &self.registry
    }

    /// The length of the queue.
    pub fn len(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a connection and wakes the worker.
    pub fn serve(&self, accepted: AcceptedConnection<P>) {
        self.push(Work::Serve(accepted));
    }

    /// Adds a connection from another process and wakes the worker.
    pub fn adopt(&self, adopted: AdoptedConnection<P>) {
        self.push(Work::Adopt(Box::new(adopted)));
    }

    /// Adds a task and wakes the worker. If the task panics, so does the event loop.
    pub fn run(&self, task: MakeTask) {
        self.push(Work::Run(task));
    }

    /// The worker's connections that hold buffers. It stops for about two microseconds for each of
    /// its connections.
    pub async fn buffer_holders(&self) -> Vec<BufferHolder<HoldingConnection>> {
        let (reply, found) = oneshot::channel();
        self.push(Work::FindHolders(reply));
        found.await.unwrap_or_default()
    }

    /// Closes some of these as slow consumers, and returns when their memory is free.
    pub async fn shed(&self, connections: Vec<HoldingConnection>) {
        let (reply, done) = oneshot::channel();
        self.push(Work::Shed(connections, reply));
        let _stopped = done.await;
    }

    /// Takes the oldest accepted connection after the event loop has ended. Drops tasks and
    /// connections from other processes.
    pub fn abandon(&self) -> Option<AcceptedConnection<P>> {
        loop {
            if let Work::Serve(accepted) = self.pop()? {
                return Some(accepted);
            }
        }
    }

    pub(super) fn push(&self, work: Work<P>) {
        let mut waiting = self.waiting.lock();
        waiting.push_back(work);
        self.count.store(waiting.len(), Relaxed);
        drop(waiting);
        self.registry.reactor().notify();
    }

    pub(super) fn pop(&self) -> Option<Work<P>> {
        if self.is_empty() {
            return None;
        }
        let mut waiting = self.waiting.lock();
        let first = waiting.pop_front();
        self.count.store(waiting.len(), Relaxed);
        first
    }
}

impl<P> fmt::Debug for WorkerInbox<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").field("waiting", &self.len()).finish_non_exhaustive()
    }
}
