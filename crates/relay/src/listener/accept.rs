//! The accept loop of a listener. Errors never end it; without free descriptors or memory it backs
//! off.

use super::connection_limit::ConnectionPermit;
use super::dispatch::Dispatcher;
use super::kernel_filter::socket::SilentDrop;
use super::limits::ListenerLimits;
use crate::reactor::background::Background;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::SocketFlags;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::faults::{self, SystemCall};
use tidegate_tier::backoff::Backoff;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) struct AcceptLoop {
    queue: AcceptQueue,
    limits: Arc<ListenerLimits>,
    dispatcher: Dispatcher,
    silent_drop: SilentDrop,
    /// Accepted, and waiting for a permit of the instance's connection limit.
    waiting: Option<(TcpStream, SocketAddr)>,
}

impl AcceptLoop {
    pub(super) fn new(
        socket: Arc<TcpListener>,
        limits: Arc<ListenerLimits>,
        dispatcher: Dispatcher,
        background: Arc<Background>,
    ) -> io::Result<Self> {
        let silent_drop = SilentDrop::new(Arc::clone(&socket), Arc::clone(&limits));
        Ok(Self {
            queue: AcceptQueue::new(socket, background)?,
            limits,
            dispatcher,
            silent_drop,
            waiting: None,
        })
    }

    /// Accepts until `stop`, then serves the kernel's queue, because closing the socket resets the
    /// connections in it.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        /// Connections accepted before the loop yields: a full queue holds thousands.
        const BATCH: u32 = 16;
        let mut accepted_total = 0_u32;
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));
        let mut random = fastrand::Rng::new();
        let mut shortage = ResourceShortage::default();
        let mut stopped = pin!(cancelled(&stop));
        let background = Arc::clone(&self.queue.background);
        // Clients wait in the kernel's queue meanwhile.
        self.limits.access_list().filled().await;
        loop {
            let review = self.silent_drop.next_review();
            let accepted = tokio::select! {
                biased;
                () = &mut stopped => break,
                () = background.sleep(review.unwrap_or_default()), if review.is_some() => {
                    self.silent_drop.review();
                    continue;
                }
                accepted = self.accept() => accepted,
            };
            match accepted {
                Ok((socket, client, permit)) => {
                    backoff.reset();
                    shortage.end(&self.dispatcher);
                    self.handle_accepted(socket, client, permit);
                    accepted_total = accepted_total.wrapping_add(1);
                    if accepted_total.is_multiple_of(BATCH) {
                        self.queue.background.yield_now().await;
                    }
                }
                Err(error) => {
                    let contexts = self.dispatcher.contexts.load();
                    contexts[self.dispatcher.worker].tallies.accept_errors.add(1);
                    drop(contexts);
                    if let Some(wait) = retry_delay(&error, &mut backoff, &mut random) {
                        // Linux also reports it for an empty queue, where no accept would end it.
                        if is_readable(&self.queue.socket) {
                            shortage.record_failure(&self.dispatcher, &error);
                        }
                        tokio::select! {
                            () = &mut stopped => break,
                            () = self.queue.background.sleep(wait) => {}
                        }
                    }
                }
            }
        }
        self.drain_queue().await;
    }

    /// Cancel-safe: an accepted connection waits for the next call.
    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr, ConnectionPermit)> {
        if self.waiting.is_none() {
            // Check the limit before accept(2), so that clients wait in the kernel's queue. Take
            // the permit after it, because an idle loop would keep a permit from the
            // busy ones. At worst one accepted client per loop waits here.
            if self.limits.instance.is_full() {
                // While a loop waits for a permit, holds of wills are ended to make room for it. So
                // ask for a permit only when a client is in the queue, or wills would be published
                // for nobody's benefit.
                let has_client = || is_readable(&self.queue.socket);
                poll_fn(|_| if has_client() { Poll::Ready(()) } else { Poll::Pending }).await;
                drop(self.acquire_permit().await);
            }
            self.waiting = Some(poll_fn(|_| self.queue.poll_accept()).await?);
        }
        let permit = self.acquire_permit().await;
        let (socket, client) = self.waiting.take().expect("filled above");
        Ok((socket, client, permit))
    }

    /// Waits for a permit of the instance's connection limit. In a storm, the connection that has
    /// waited longest for its TLS handshake is closed to make room. Otherwise new clients would
    /// wait in the kernel's queue, in the order of arrival, until they give up. Cancel-safe.
    async fn acquire_permit(&self) -> ConnectionPermit {
        /// How often a loop that waits for a permit checks whether the queue for TLS handshakes has
        /// become long enough to close its oldest connection.
        const RECHECK_AFTER: Duration = Duration::from_millis(250);
        let instance = &self.limits.instance;
        if let Some(permit) = instance.try_acquire() {
            return permit;
        }
        let mut acquired = pin!(instance.acquire());
        loop {
            self.dispatcher.close_oldest_hello(CloseReason::ConnectionLimit);
            tokio::select! {
                biased;
                permit = &mut acquired => return permit,
                () = self.queue.background.sleep(RECHECK_AFTER) => {}
            }
        }
    }

    fn handle_accepted(&mut self, socket: TcpStream, client: SocketAddr, permit: ConnectionPermit) {
        let contexts = self.dispatcher.contexts.load();
        let context = &contexts[self.dispatcher.worker];
        context.tallies.accepted.add(1);
        self.silent_drop.detach_inherited(&socket);
        let is_short = !self.limits.instance.admits_to_memory();
        let admitted = if is_short && !context.registry.has_long_hello_queue() {
            Err(CloseReason::MemoryLimit)
        } else {
            self.limits.admit(client.ip(), permit)
        };
        match admitted {
            Ok(admitted) => {
                if is_short {
                    // Close a waiting connection only after the new client has passed the limits,
                    // so that a refused client displaces nobody.
                    context.registry.close_oldest_hello(CloseReason::MemoryLimit);
                }
                self.dispatcher.serve(&contexts, socket, client, admitted);
            }
            Err(reason) => {
                self.dispatcher.refuse(context, client, reason);
                let listener = &context.origin.listener;
                if self.silent_drop.record_refusal(client.ip(), reason, listener) {
                    context.tallies.silent_drops.add(1);
                }
            }
        }
    }

    async fn drain_queue(&mut self) {
        /// The longest possible queue. The kernel stops filling it when the socket closes.
        const QUEUE_MAX: u32 = 65535;
        // The known readiness is from the last poll, and connections that arrived since then are
        // accepted, too.
        self.queue.background.readiness().set_readable();
        self.queue.is_long = true;
        for _ in 0..QUEUE_MAX {
            // Polled once: what is not ready now is not waited for.
            let next = {
                let mut accept = pin!(self.accept());
                poll_fn(|task| Poll::Ready(accept.as_mut().poll(task))).await
            };
            let Poll::Ready(Ok((socket, client, permit))) = next else {
                break;
            };
            self.handle_accepted(socket, client, permit);
        }
        // The instance is at its connection limit, and this loop no longer waits for a permit.
        if let Some((_, client)) = self.waiting.take() {
            let contexts = self.dispatcher.contexts.load();
            let context = &contexts[self.dispatcher.worker];
            context.tallies.accepted.add(1);
            self.dispatcher.refuse(context, client, CloseReason::Shutdown);
        }
    }
}

/// The kernel's accept queue of a listening socket.
struct AcceptQueue {
    socket: Arc<TcpListener>,
    background: Arc<Background>,
    /// More than one connection was waiting at the last check.
    is_long: bool,
}

impl AcceptQueue {
    fn new(socket: Arc<TcpListener>, background: Arc<Background>) -> io::Result<Self> {
        background.watch(&socket)?;
        Ok(Self { socket, background, is_long: false })
    }

    /// Accepts the next connection, if there is one. Cancel-safe.
    ///
    /// An accept(2) on an empty queue allocates a socket in vain, so the queue is polled first,
    /// unless it was long.
    fn poll_accept(&mut self) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        if !self.background.readiness().can_read() {
            return Poll::Pending;
        }
        let accepted = accept(&self.socket);
        let more = match accepted {
            Ok(_) => self.is_long || is_readable(&self.socket),
            Err(Errno::AGAIN) => false,
            Err(_) => true,
        };
        self.is_long = more;
        if !more {
            self.background.readiness().clear_readable();
        }
        match accepted {
            Err(Errno::AGAIN) => Poll::Pending,
            accepted => Poll::Ready(accepted.map_err(Into::into)),
        }
    }
}

/// Stops watching the socket explicitly, because it may stay open: in a new process, or in another
/// loop of this worker.
impl Drop for AcceptQueue {
    fn drop(&mut self) {
        self.background.unwatch(&*self.socket);
    }
}

fn accept(socket: &TcpListener) -> rustix::io::Result<(TcpStream, SocketAddr)> {
    if let Some(errno) = faults::error(SystemCall::Accept) {
        return Err(errno);
    }
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let (socket, client) = rustix::net::acceptfrom_with(socket, flags)?;
    let client = client.ok_or(Errno::CONNABORTED)?;
    Ok((socket.into(), client.try_into()?))
}

/// Waits for `stop`, in a task that is polled for every connection. Its waker never changes, so it
/// is registered only once.
async fn cancelled(stop: &CancellationToken) {
    let (mut cancelled, mut is_registered) = (pin!(stop.cancelled()), false);
    poll_fn(|task| {
        if std::mem::replace(&mut is_registered, true) && !stop.is_cancelled() {
            return Poll::Pending;
        }
        cancelled.as_mut().poll(task)
    })
    .await;
}

fn is_readable(socket: &TcpListener) -> bool {
    let mut polled = [PollFd::new(socket, PollFlags::IN)];
    // If the poll fails, the next accept shows whether a connection waits.
    rustix::event::poll(&mut polled, Some(&Timespec::default())) != Ok(0)
}

/// A period without free descriptors or memory. It is logged when it begins and when it ends, not
/// for each attempt.
#[derive(Default)]
struct ResourceShortage {
    since: Option<Instant>,
    tries: u32,
}

impl ResourceShortage {
    fn record_failure(&mut self, dispatcher: &Dispatcher, error: &io::Error) {
        self.tries += 1;
        if self.since.is_none() {
            self.since = Some(Instant::now());
            let listener = dispatcher.listener();
            tidegate_runtime::warn!(listener, %error, "cannot accept; clients wait in the kernel's queue");
        }
    }

    fn end(&mut self, dispatcher: &Dispatcher) {
        if let Some(since) = self.since.take() {
            let tries = std::mem::take(&mut self.tries);
            let lasted_ms = since.elapsed().as_millis();
            let listener = dispatcher.listener();
            tidegate_runtime::info!(listener, lasted_ms, tries, "accepting again");
        }
    }
}

/// How long to wait after an error of accept(2). Errors of a single connection (ECONNABORTED, and
/// the network errors that Linux passes on) need no wait. Without free descriptors or memory the
/// loop would spin.
fn retry_delay(
    error: &io::Error,
    backoff: &mut Backoff,
    random: &mut fastrand::Rng,
) -> Option<Duration> {
    match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(
            Errno::CONNABORTED
            | Errno::INTR
            | Errno::PROTO
            | Errno::NETDOWN
            | Errno::NOPROTOOPT
            | Errno::HOSTDOWN
            | Errno::NONET
            | Errno::HOSTUNREACH
            | Errno::NETUNREACH
            | Errno::PERM,
        ) => None,
        _ => Some(backoff.next(random)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortage_slows_the_loop_down() {
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));
        let mut random = fastrand::Rng::with_seed(1);
        for (errno, waits) in [
            (Errno::MFILE, true),
            (Errno::NFILE, true),
            (Errno::NOBUFS, true),
            (Errno::CONNABORTED, false),
            (Errno::NETUNREACH, false),
        ] {
            let error = io::Error::from_raw_os_error(errno.raw_os_error());
            assert_eq!(
                retry_delay(&error, &mut backoff, &mut random).is_some(),
                waits,
                "{errno:?}"
            );
        }
    }
}
