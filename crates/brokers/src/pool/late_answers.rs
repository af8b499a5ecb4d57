//! Watches a CONNECT that its client has left unanswered. It shows that a broker hangs although no client is patient enough to find out, and
//! when the broker answers again. A TCP probe sees neither: the kernel of a hung broker still accepts connections.
//!
//! One connection for each endpoint is kept. It carries a DISCONNECT and is closed for sending, so the broker ends it as soon as it has
//! replied.

use super::Pool;
use parking_lot::Mutex;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_tier::balance::{SILENT_AFTER, WAIT_MAX};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::PoolEvent;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// How often a watch checks whether the endpoint has answered another client. The watch is then free for a later CONNECT.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct LateAnswers {
    /// Those that the pool's task has not taken yet.
    new: Mutex<Vec<LeftConnect>>,
    work: Notify,
}

pub(super) struct LeftConnect {
    pub(super) endpoint: EndpointId,
    pub(super) sent_at: Instant,
    /// Non-blocking.
    pub(super) socket: OwnedFd,
}

impl LateAnswers {
    /// Call this only if the picker has begun a watch for the endpoint.
    pub(super) fn watch(&self, connect: LeftConnect) {
        self.new.lock().push(connect);
        self.work.notify_one();
    }
}

impl Pool {
    /// Waits on the kept connections, for ever.
    pub(super) async fn run_late_answers(self: &Arc<Self>) {
        let late = &self.late_answers;
        let mut watches = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                () = late.work.notified() => {
                    for connect in late.new.lock().drain(..) {
                        watches.spawn(Arc::clone(self).watch(connect));
                    }
                }
                Some(_ended) = watches.join_next() => {}
            }
        }
    }

    async fn watch(self: Arc<Self>, connect: LeftConnect) {
        let LeftConnect { endpoint, sent_at, socket } = connect;
        let is_answered = tokio::select! {
            biased;
            is_answered = is_answered(socket) => is_answered,
            () = self.follow_silence(endpoint, sent_at) => false,
        };
        self.picker.lock().end_watch(endpoint, is_answered.then(now));
        self.wake_all_waiting();
        if is_answered {
            self.send_event(PoolEvent::AnsweredLate(endpoint));
        }
    }

    /// Returns when the endpoint has answered another client, or no client would have waited any longer.
    async fn follow_silence(&self, endpoint: EndpointId, sent_at: Instant) {
        let mut is_checked = false;
        while sent_at.elapsed() < WAIT_MAX
            && !self.picker.lock().has_answered_since(endpoint, sent_at.into_std())
        {
            if !is_checked && sent_at.elapsed() >= SILENT_AFTER {
                is_checked = true;
                self.check_silence(endpoint, sent_at);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// See [`tidegate_tier::balance::Picker::check_silence`].
    pub(super) fn check_silence(&self, endpoint: EndpointId, sent_at: Instant) -> bool {
        let is_silent = self.picker.lock().check_silence(endpoint, sent_at.into_std());
        if is_silent {
            self.traffic_changed.notify_one();
            self.wake_all_waiting();
        }
        is_silent
    }
}

/// Whether the broker replies, or resets the connection as it does when it is restarted. A plain close shows nothing: a proxy in front of
/// the broker, or a broker that waits for a lock, may only be following our own.
async fn is_answered(socket: OwnedFd) -> bool {
    let Ok(stream) = TcpStream::from_std(socket.into()) else {
        return false;
    };
    match stream.peek(&mut [0]).await {
        Ok(count) => count > 0,
        Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
    }
}
