//! The worker threads of the data path. Each has its own event loop, without work stealing.
//! Listeners can start and stop at run time.

use super::accept::AcceptLoop;
use super::dispatch::{self, Contexts, Dispatcher, Inboxes};
use super::limits::{AdmittedConnection, ListenerLimits};
use crate::relay::{
    AdoptedConnection, EventLoop, MigratedConnection, WorkerClock, WorkerInbox, WorkerSlot,
};
use futures_util::future::join_all;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;
use tidegate_tier::sockets::memory::{BufferHolder, MemoryUse, holders_to_close};
use tokio_util::sync::CancellationToken;

/// A handle to all workers.
#[derive(Clone, Debug)]
pub struct Workers {
    /// One for each worker.
    pub slots: Vec<WorkerSlot>,
    inboxes: Arc<Inboxes>,
}

impl Workers {
    /// Starts one thread per slot. `stop` ends the threads and their remaining connections.
    pub fn start(
        slots: &[WorkerSlot],
        stop: &CancellationToken,
    ) -> io::Result<(Self, Vec<JoinHandle<()>>)> {
        let inboxes = Inboxes::new(slots.iter().map(|slot| &slot.registry));
        let all = Arc::clone(&inboxes);
        // One worker logs for all.
        inboxes.of(0).run(Box::new(|background| {
            Box::pin(async move { all.refusals.log_held_back(&background).await })
        }));
        let start_one = |(index, slot): (usize, &WorkerSlot)| {
            let (inboxes, clock, stop) = (Arc::clone(&inboxes), slot.clock.clone(), stop.clone());
            let thread = std::thread::Builder::new().name(format!("tidegate-{index}"));
            thread.spawn(move || run(index, &inboxes, clock, &stop))
        };
        let threads = slots.iter().enumerate().map(start_one);
        let threads = threads.collect::<io::Result<_>>()?;
        Ok((Self { slots: slots.to_vec(), inboxes }, threads))
    }

    /// Starts accepting on the sockets of a listener. They are bound and non-blocking, ideally one
    /// per worker; if there are more, some workers have several. `stop` ends it; connections in
    /// the kernel's queue are still served.
    pub fn listen(
        &self,
        sockets: &[Arc<TcpListener>],
        limits: &Arc<ListenerLimits>,
        contexts: &Contexts,
        stop: &CancellationToken,
    ) {
        for (socket, worker) in sockets.iter().zip((0..self.inboxes.len()).cycle()) {
            let (inboxes, contexts) = (Arc::clone(&self.inboxes), Arc::clone(contexts));
            let dispatcher = Dispatcher { worker, inboxes, contexts };
            let (socket, limits, stop) = (Arc::clone(socket), Arc::clone(limits), stop.clone());
            self.inboxes.of(worker).run(Box::new(move |background| {
                match AcceptLoop::new(socket, limits, dispatcher, background) {
                    Ok(accepting) => Box::pin(accepting.run(stop)),
                    Err(error) => {
                        tidegate_runtime::error!(%error, worker, "cannot accept on a listener");
                        Box::pin(std::future::ready(()))
                    }
                }
            }));
        }
    }

    /// Closes the connections with the largest buffers, as far as memory requires it, and returns
    /// their number. The memory is read after the search, which takes a while.
    pub async fn close_largest_holders(&self, read: impl FnOnce() -> Option<MemoryUse>) -> usize {
        let inboxes = (0..self.inboxes.len()).map(|worker| self.inboxes.of(worker));
        let found = join_all(inboxes.clone().map(|inbox| inbox.buffer_holders())).await;
        let holders = found.into_iter().enumerate().flat_map(|(worker, holders)| {
            holders.into_iter().map(move |BufferHolder { connection, bytes, is_quick }| {
                BufferHolder { connection: (worker, connection), bytes, is_quick }
            })
        });
        let chosen =
            read().map_or_else(Vec::new, |memory| holders_to_close(holders.collect(), memory));
        let count = chosen.len();
        let mut by_worker: Vec<_> = inboxes.clone().map(|_| Vec::new()).collect();
        for (worker, connection) in chosen {
            by_worker[worker].push(connection);
        }
        join_all(inboxes.zip(by_worker).map(|(inbox, chosen)| inbox.shed(chosen))).await;
        count
    }

    /// The queue of each worker.
    pub fn inboxes(&self) -> Vec<Arc<WorkerInbox<AdmittedConnection>>> {
        (0..self.inboxes.len()).map(|worker| Arc::clone(self.inboxes.of(worker))).collect()
    }

    /// Moves a migrated connection to the worker with the fewest connections. No limit applies to
    /// it.
    pub fn adopt(
        &self,
        limits: &Arc<ListenerLimits>,
        contexts: &Contexts,
        migrated: MigratedConnection,
    ) {
        let worker = self.inboxes.least_loaded();
        self.inboxes.of(worker).adopt(AdoptedConnection {
            context: Arc::clone(&contexts.load()[worker]),
            admitted: limits.readmit(migrated.state.client.ip(), &migrated.state.counts_for),
            migrated,
        });
    }
}

/// One thread. The remaining connections end with the event loop, and their guards count them.
fn run(index: usize, inboxes: &Inboxes, clock: WorkerClock, stop: &CancellationToken) {
    // If one worker ends, the instance has to end: that worker's port would still get a share of
    // the clients.
    let _stop_on_exit = stop.clone().drop_guard();
    let mut event_loop = EventLoop::new(Arc::clone(inboxes.of(index)), clock);
    if let Err(error) = event_loop.run(stop) {
        tidegate_runtime::error!(%error, worker = index, "event loop failed");
    }
    drop(event_loop);
    dispatch::refuse_waiting(inboxes, index);
}
