//! Tasks that the event loop runs beside the connections, such as accepting new ones.

use super::readiness::SocketReadiness;
use super::waker::Waker;
use super::{EventToken, Reactor, Side};
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;
use tokio::time::Instant;

/// Keys of tasks begin here; a worker has fewer connections.
const FIRST_KEY: u32 = 1 << 31;

/// What a task uses to wait.
#[derive(Debug)]
pub struct Background {
    waker: Waker,
    readiness: SocketReadiness,
}

impl Background {
    pub(crate) fn new(reactor: Arc<Reactor>, index: usize) -> Self {
        let index = u32::try_from(index).expect("a task per listener");
        Self {
            waker: Waker { reactor, key: FIRST_KEY + index },
            readiness: SocketReadiness::default(),
        }
    }

    /// The index of the task with this key; `None` for a connection's key.
    pub(crate) fn index(key: u32) -> Option<usize> {
        key.checked_sub(FIRST_KEY).map(|index| index as usize)
    }

    pub(crate) const fn readiness(&self) -> &SocketReadiness {
        &self.readiness
    }

    /// Polls the task whenever `socket` is readable. A task can watch only one.
    pub fn watch(&self, socket: impl AsFd) -> io::Result<()> {
        let token = EventToken {
            key: self.waker.key,
            side: Side::Client,
            number: self.readiness.renew(false),
        };
        self.waker.reactor.watch(socket, token)
    }

    /// Stops watching. Closing the socket does the same, unless another process has it, too.
    pub fn unwatch(&self, socket: impl AsFd) {
        self.waker.reactor.unwatch(socket);
    }

    /// Waits until everything else that is ready has been polled.
    pub async fn yield_now(&self) {
        self.waker.yield_now().await;
    }

    /// Waits for this time.
    pub async fn sleep(&self, span: Duration) {
        self.waker.sleep_until(Instant::now() + span).await;
    }
}

impl Wake for Background {
    fn wake(self: Arc<Self>) {
        self.waker.wake();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.waker.wake();
    }
}
