//! Notices that a client has left before its CONNACK.
//!
//! A reset is certain. An orderly end is not: it closes one direction, and the client may still want the answer (RFC 9293 §3.6). But a
//! client that has given up sends the same, so the wait goes on only for a while.

use super::attempt::Attempt;
use crate::relay::forward::stream::Stream;
use crate::relay::guard::ConnectionGuard;
use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// Limit of what a client may send between its CONNECT and the CONNACK. Beyond that it is not read, so its end is not detected.
const LEFTOVER_BYTES_MAX: usize = 64 * 1024;

/// How long a client that has sent nothing but its CONNECT and its end still waits.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(5);

/// A client that wants its answer after closing its sending side has closed that together with its CONNECT.
const HALF_CLOSED_WITHIN: Duration = Duration::from_millis(250);

/// Reads what the client sends after its CONNECT into `leftover`, and returns when the client counts as gone. `started`: when its CONNECT
/// was read. What has been read stays in `leftover` if this is cancelled.
///
/// A `tcp` client is not read: in a protocol in which the server sends first, it may have closed its sending side for good.
pub(super) async fn client_gone(
    stream: &mut Stream,
    leftover: &mut Vec<u8>,
    guard: &mut ConnectionGuard,
    attempt: &Attempt<'_>,
    started: Instant,
) {
    while let Some(connect_info) = attempt.connect_info
        && leftover.len() < LEFTOVER_BYTES_MAX
    {
        match stream.read_into(leftover).await {
            Ok(0) => {
                attempt.progress.has_ended.store(true, Relaxed);
                report_departure(attempt);
                return wait_after_end(leftover, attempt, started).await;
            }
            Ok(_) => guard.charge_setup(connect_info.bytes.capacity() + leftover.capacity()),
            Err(_) => return report_departure(attempt),
        }
    }
    pending::<()>().await;
}

/// Reported at the close and not at the end of the wait, because by then the client has sent its next CONNECT.
fn report_departure(attempt: &Attempt<'_>) {
    let sent = *attempt.progress.sent.lock();
    if let Some(sent) = sent {
        attempt.context.pool.record_departure(sent.slot, sent.at.elapsed());
    }
}

async fn wait_after_end(leftover: &[u8], attempt: &Attempt<'_>, started: Instant) {
    let progress = attempt.progress;
    let sent_at = || progress.sent.lock().map(|sent| sent.at);
    let ended_at = Instant::now();
    // A client that gives up in a queue of ours may soon be connected elsewhere, and its old CONNECT would take over that session.
    let has_given_up = !progress.is_admitted.load(Relaxed)
        || sent_at().is_none() && ended_at - started > HALF_CLOSED_WITHIN;
    if leftover.is_empty() && has_given_up {
        return;
    }
    // A sensor may send CONNECT, PUBLISH and DISCONNECT at once, and its message is lost if the wait ends.
    let join_timeout = attempt.context.settings.join_timeout;
    let span = if leftover.is_empty() { HALF_CLOSED_WAIT } else { join_timeout };
    loop {
        // Time in a queue of ours does not count.
        let until = sent_at().map_or_else(Instant::now, |at| at.max(ended_at)) + span;
        if until <= Instant::now() {
            return;
        }
        attempt.connection.waker.sleep_until(until).await;
    }
}
