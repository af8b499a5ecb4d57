//! Shows when a broker that hung answers again, which a TCP probe cannot see: the kernel of a hung broker still accepts connections.
//!
//! One connection for each endpoint is kept, of those that clients have left for lack of a CONNACK. It carries a DISCONNECT and is closed
//! for sending, so the broker ends it as soon as it has replied.

use super::Pool;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::PoolEvent;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinSet;

#[derive(Default)]
pub(super) struct LateAnswers {
    watched: Mutex<BTreeSet<EndpointId>>,
    /// Connections of `watched` that the pool's task has not taken yet.
    new: Mutex<Vec<(EndpointId, OwnedFd)>>,
    work: Notify,
}

impl Pool {
    /// A client has left an attempt whose CONNECT is unanswered. `duplicate` copies its non-blocking socket, if that is needed.
    pub fn watch_for_late_answer(
        &self,
        endpoint: EndpointId,
        duplicate: impl FnOnce() -> io::Result<OwnedFd>,
    ) {
        let late = &self.late_answers;
        let mut watched = late.watched.lock();
        // Without a descriptor, an ejection lasts its time.
        if !watched.contains(&endpoint)
            && let Ok(socket) = duplicate()
        {
            watched.insert(endpoint);
            late.new.lock().push((endpoint, socket));
            late.work.notify_one();
        }
    }

    /// Waits on the kept connections, for ever. Each is given up after the longest ejection.
    pub(super) async fn run_late_answers(&self) {
        let late = &self.late_answers;
        let mut watches = JoinSet::new();
        loop {
            tokio::select! {
                () = late.work.notified() => {
                    let limit = self.settings().outlier.ejection_max;
                    for (endpoint, socket) in late.new.lock().drain(..) {
                        let answer = tokio::time::timeout(limit, is_answered(socket));
                        watches.spawn(async move { (endpoint, answer.await == Ok(true)) });
                    }
                }
                Some(Ok((endpoint, is_answered))) = watches.join_next() => {
                    late.watched.lock().remove(&endpoint);
                    if is_answered {
                        self.send_event(PoolEvent::AnsweredLate(endpoint));
                    }
                }
            }
        }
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
