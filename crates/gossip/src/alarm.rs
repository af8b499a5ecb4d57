//! A timer that is set again hundreds of times a second.
//!
//! tokio wakes its own thread through an eventfd whenever a timer is set before all others, which costs a `write` and an `epoll_wait`. So a
//! second timer stands just behind the alarm, and is moved on with it. When the alarm has rung, the next one is then not the first.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// A thread wakes up to a millisecond late, and the second timer must not have rung by then.
const FOLLOWS_BY: Duration = Duration::from_millis(2);

pub(super) struct Alarm {
    timer: Pin<Box<Sleep>>,
    follower: Pin<Box<Sleep>>,
}

impl Alarm {
    pub(super) fn new() -> Self {
        let timer = || Box::pin(sleep_until(Instant::now()));
        Self { timer: timer(), follower: timer() }
    }

    /// Waits until `at`. Cancel-safe, and waiting for the same time again costs nothing.
    pub(super) async fn wait_until(&mut self, at: std::time::Instant) {
        let at = Instant::from_std(at);
        if self.timer.deadline() != at {
            self.timer.as_mut().reset(at);
            self.follower.as_mut().reset(at + FOLLOWS_BY);
            // A timer only counts once it has been polled.
            let _pending = self.follower.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }
        self.timer.as_mut().await;
    }
}
