//! Lets connections and tasks request another poll by the event loop, now or at a given time.

use super::Reactor;
use super::permits::PermitTicket;
use std::borrow::Borrow;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

/// Wakes one connection or task.
#[derive(Clone, Debug)]
pub(crate) struct Waker {
    pub(crate) reactor: Arc<Reactor>,
    /// Identifies it in the event loop.
    pub(crate) key: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Elapsed;

impl Waker {
    /// Requests a poll in the next turn. Can be called from any thread.
    pub(crate) fn wake(&self) {
        self.reactor.schedule(self.key);
    }

    pub(crate) async fn timeout_at<F: Future>(
        &self,
        deadline: Instant,
        future: F,
    ) -> Result<F::Output, Elapsed> {
        let mut future = pin!(future);
        let mut timer = None;
        poll_fn(|task| {
            if let Poll::Ready(output) = future.as_mut().poll(task) {
                return Poll::Ready(Ok(output));
            }
            if Instant::now() >= deadline {
                return Poll::Ready(Err(Elapsed));
            }
            timer.get_or_insert_with(|| Timer::set(self, deadline));
            Poll::Pending
        })
        .await
    }

    pub(crate) async fn sleep_until(&self, at: Instant) {
        let _always: Result<(), Elapsed> = self.timeout_at(at, pending()).await;
    }

    /// Requests a poll at `until`. Dropping the result cancels it.
    pub(crate) fn pause(&self, until: Instant) -> Timer {
        Timer::set(self.clone(), until)
    }

    /// Waits for one of the `per_turn` permits for a long computation. Returns how long that took, which no timeout of a peer should count.
    /// Only for the event loop's own thread. Cancel-safe.
    pub(crate) async fn permit(&self, per_turn: usize) -> Duration {
        let reactor = &*self.reactor;
        let Some(ticket) = reactor.wakeups.lock().permits.request(self.key, per_turn) else {
            return Duration::ZERO;
        };
        let queued_at = Instant::now();
        let _request = PermitRequest { reactor, ticket };
        let is_waiting = || reactor.wakeups.lock().permits.is_waiting(ticket);
        poll_fn(|_| if is_waiting() { Poll::Pending } else { Poll::Ready(()) }).await;
        queued_at.elapsed()
    }

    /// Waits until everything else that is ready has been polled.
    pub(crate) async fn yield_now(&self) {
        let mut has_yielded = false;
        poll_fn(|_| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            self.wake();
            Poll::Pending
        })
        .await;
    }
}

/// Dropping it leaves the queue.
struct PermitRequest<'r> {
    reactor: &'r Reactor,
    ticket: PermitTicket,
}

impl Drop for PermitRequest<'_> {
    fn drop(&mut self) {
        self.reactor.wakeups.lock().permits.cancel(self.ticket);
    }
}

/// A poll at a given time. Dropping it cancels that.
#[derive(Debug)]
pub(crate) struct Timer<W: Borrow<Waker> = Waker> {
    waker: W,
    at: Instant,
}

impl<W: Borrow<Waker>> Timer<W> {
    fn set(waker: W, at: Instant) -> Self {
        let Waker { reactor, key }: &Waker = waker.borrow();
        reactor.set_timer(at, *key);
        Self { waker, at }
    }

    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.at
    }
}

impl<W: Borrow<Waker>> Drop for Timer<W> {
    fn drop(&mut self) {
        let Waker { reactor, key }: &Waker = self.waker.borrow();
        reactor.cancel_timer(self.at, *key);
    }
}
