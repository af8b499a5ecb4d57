//! The phases of an instance, and the drain.

use super::api::InstanceBackend;
use crate::close_reason::CloseReason;
use crate::config::DrainSettings;
use crate::relay::ConnectionRegistry;
use crate::running::pace::{ClosePacer, CloseSchedule, POLL_INTERVAL};
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::members::view::MemberState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// The phase of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum InstancePhase {
    /// Serving.
    Ready,
    /// Shutting down: not ready any more, but still accepting for `drain.delay`.
    Leaving,
    /// Not accepting; waits for connections to end, then closes them.
    Draining,
    /// Closes the remaining connections and exits.
    Stopping,
}

impl InstancePhase {
    /// The name in API and log.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Leaving => "leaving",
            Self::Draining => "draining",
            Self::Stopping => "stopping",
        }
    }
}

pub(crate) struct Lifecycle {
    pub(crate) backend: Arc<InstanceBackend>,
    pub(crate) phase: watch::Sender<InstancePhase>,
    pub(crate) registries: Vec<Arc<ConnectionRegistry>>,
    pub(crate) stop_accepting: CancellationToken,
}

/// The last clients are closed this long before the deadline of a drain.
const DEADLINE_MARGIN: Duration = Duration::from_secs(1);

/// The most members that can share `rate` so that each closes `open` clients within `left`. After that, the rest are closed at once.
fn sharers_max(rate: u32, open: usize, left: Duration) -> u32 {
    let left = left.saturating_sub(DEADLINE_MARGIN).as_millis();
    let alone = u128::from(rate) * left / 1000;
    let sharers = alone / u128::try_from(open.max(1)).unwrap_or(u128::MAX);
    u32::try_from(sharers).unwrap_or(u32::MAX).max(1)
}

impl Lifecycle {
    /// Runs the drain to its end. Readiness changes first, so that load balancers and DNS notice before connections are refused.
    pub(crate) async fn drain(&self) {
        let settings = self.backend.active_config.borrow().config.drain.clone();
        let deadline = Instant::now() + settings.timeout;
        self.enter(InstancePhase::Leaving);
        for registry in &self.registries {
            registry.announce_shutdown();
        }
        let _elapsed = timeout_at(deadline, sleep(settings.delay)).await;
        self.enter(InstancePhase::Draining);
        self.stop_accepting.cancel();
        // After the deadline, the stop closes the remaining connections.
        let others_serve = || {
            let tier = self.backend.tier.view();
            tier.borrow().counting().any(|member| member.state != MemberState::Leaving)
        };
        if !others_serve() && self.open() > 0 {
            tracing::info!(
                "no other instance serves: brokers will publish the wills of the clients; a takeover (instance.handover) avoids that"
            );
        }
        let _elapsed = timeout_at(deadline, self.empty(&settings, deadline, others_serve)).await;
    }

    /// After a takeover and a signal: closes the remaining connections as in a drain.
    pub(crate) async fn finish(&self) {
        let settings = self.backend.active_config.borrow().config.drain.clone();
        let deadline = Instant::now() + settings.timeout;
        let _elapsed = timeout_at(deadline, self.empty(&settings, deadline, || true)).await;
    }

    /// After a takeover: closes the remaining connections evenly over this time. Zero: waits until they end by themselves.
    pub(crate) async fn close_remaining(&self, over: Duration) {
        self.enter(InstancePhase::Draining);
        self.stop_accepting.cancel();
        // Connections that the kernel has just accepted are not counted yet.
        sleep(POLL_INTERVAL * 2).await;
        let begun = Instant::now();
        let mut schedule = CloseSchedule::over(over);
        while self.is_needed(true) {
            if !over.is_zero() {
                let remaining = self.registries.iter().map(|registry| registry.remaining());
                let mut due = schedule.due(begun.elapsed(), remaining.sum());
                for registry in &self.registries {
                    due -= registry.close_some(due, CloseReason::Drained);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn stopping(&self) {
        self.enter(InstancePhase::Stopping);
    }

    /// Waits `grace` for connections to end by themselves, then closes them at `rate`, because closing all at once would cause a reconnect
    /// storm at the other members. This includes connections without a broker. `others_serve`: whether clients can come back somewhere,
    /// which is what wills are held for.
    async fn empty(
        &self,
        settings: &DrainSettings,
        deadline: Instant,
        others_serve: impl Fn() -> bool,
    ) {
        let grace_ends = Instant::now() + settings.grace;
        // As in `close_remaining`.
        sleep(POLL_INTERVAL * 2).await;
        let mut pace = ClosePacer::new(settings.rate);
        while self.is_needed(others_serve()) {
            if Instant::now() >= grace_ends {
                // The last clients that are closed need time to come back, too.
                let hold = self.backend.active_config.borrow().config.goodbye.hold;
                let hold = if others_serve() { hold } else { Duration::ZERO };
                let closed_by = deadline.checked_sub(hold).unwrap_or(deadline);
                let left = closed_by.saturating_duration_since(Instant::now());
                let sharers = sharers_max(settings.rate, self.open(), left);
                // Members that leave at the same time share one rate.
                let leaving = self.backend.tier.view().borrow().leaving();
                pace.share_among(sharers.min(leaving + 1));
                let mut left = pace.next(POLL_INTERVAL);
                for registry in &self.registries {
                    left -= registry.close_some(left, CloseReason::Drained);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn open(&self) -> usize {
        self.registries.iter().map(|registry| registry.open()).sum()
    }

    /// Whether there are connections, or brokers' connections that are held for wills.
    fn is_needed(&self, others_serve: bool) -> bool {
        let pools = self.backend.pools.load();
        let mut wills = pools.counted().map(|running| running.pool.wills().counts());
        self.open() > 0 || others_serve && wills.any(|wills| wills.held > 0)
    }

    fn enter(&self, phase: InstancePhase) {
        tracing::info!(phase = phase.label(), connections = self.open(), "instance phase");
        self.phase.send_replace(phase);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_shared_only_if_all_clients_are_closed_before_the_deadline() {
        for (open, left_s, sharers) in [(150, 9, 1), (150, 16, 2), (0, 9, 160), (150, 0, 1)] {
            let left = Duration::from_secs(left_s);
            assert_eq!(sharers_max(20, open, left), sharers, "{open} {left_s}");
        }
    }
}
