//! Counts refused connections, and logs some of them.

use crate::reactor::background::Background;
use crate::relay::{AccessLog, ConnectionOrigin, ListenerContext};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::log::limiter::{LimitedEvent, LogLimiter, SPAN};
use tidegate_tier::admission::violations::TargetPool;
use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct RefusalLog {
    log_limiter: Mutex<LogLimiter<RefusedClient>>,
    /// Notified when the limiter holds a refusal back, so that `log_held_back` logs it later.
    held_back: Notify,
}

#[derive(Debug)]
struct RefusedClient {
    origin: Arc<ConnectionOrigin>,
    client: SocketAddr,
    reason: CloseReason,
}

impl RefusalLog {
    pub(super) fn record(
        &self,
        context: &ListenerContext,
        client: SocketAddr,
        reason: CloseReason,
    ) {
        context.tallies.closed[reason].add(1);
        let listener = &context.origin.listener;
        context.registry.record_refusal_at_accept(client.ip(), reason, listener);
        let target = TargetPool {
            pool: context.pool.name(),
            has_clients: context.pool.source_limiter().has_clients(),
        };
        context.abuse_tracker.record_end(client.ip(), reason, None, None, target);
        if context.access == AccessLog::Off {
            return;
        }
        let refused = RefusedClient { origin: Arc::clone(&context.origin), client, reason };
        let line = self.log_limiter.lock().record(refused, Instant::now().into_std());
        match line {
            Some(line) => log(&line),
            None => self.held_back.notify_one(),
        }
    }

    /// Logs refusals that were held back, unless a later line has included them. Never returns.
    pub(super) async fn log_held_back(&self, background: &Background) {
        loop {
            self.held_back.notified().await;
            background.sleep(SPAN).await;
            let rest = self.log_limiter.lock().flush(Instant::now().into_std());
            if let Some(line) = rest {
                log(&line);
            }
        }
    }
}

fn log(line: &LimitedEvent<RefusedClient>) {
    let RefusedClient { origin, client, reason } = &line.event;
    tidegate_runtime::info!(
        target: "tidegate::access",
        instance = tidegate_runtime::log::instance(),
        listener = %origin.listener,
        %client,
        reason = reason.label(),
        more = (line.more > 0).then_some(line.more),
        "connection refused"
    );
}
