//! The phases of an instance, and the drain.

use super::api::InstanceBackend;
use crate::close_reason::CloseReason;
use crate::config::DrainSettings;
use crate::relay::ConnectionRegistry;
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

/// The interval of the loops that close connections at a rate.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The last clients are closed this long before the deadline of a drain.
const DEADLINE_MARGIN: Duration = Duration::from_secs(1);

/// One connection, in thousandths.
const WHOLE: u64 = 1000;

/// Paces a rate per second over steps of any length. Fractions carry over to the next step.
#[derive(Debug)]
pub(crate) struct ClosePacer {
    per_second: u32,
    members: u32,
    /// Thousandths of one, times `members`.
    credit: u64,
}

impl ClosePacer {
    pub(crate) const fn new(per_second: u32) -> Self {
        Self { per_second, members: 1, credit: 0 }
    }

    /// This member's share of a rate. It starts at a random point, so that members do not act at the same moment.
    pub(crate) fn shared(per_second: u32, members: u32) -> Self {
        let members = members.max(1);
        Self { per_second, members, credit: fastrand::u64(..WHOLE * u64::from(members)) }
    }

    pub(crate) const fn set(&mut self, per_second: u32) {
        self.per_second = per_second;
    }

    pub(crate) const fn share_among(&mut self, members: u32) {
        if members != self.members {
            self.credit = self.credit / self.members as u64 * members as u64;
            self.members = members;
        }
    }

    /// How many are allowed after a step of this length. Saves up no more than one second's worth.
    pub(crate) fn next(&mut self, step: Duration) -> usize {
        let whole = WHOLE * u64::from(self.members);
        let rate = u64::from(self.per_second);
        let step_ms = u64::try_from(step.as_millis()).unwrap_or(u64::MAX);
        let credit = self.credit.saturating_add(rate.saturating_mul(step_ms));
        let credit = credit.min(rate.saturating_mul(WHOLE).max(whole));
        self.credit = credit % whole;
        usize::try_from(credit / whole).unwrap_or(usize::MAX)
    }
}

/// Spreads closes evenly over a time: of N connections, the k-th is due after k/N of it. Each one that ends by itself leaves the others
/// more time.
#[derive(Debug)]
pub(crate) struct CloseSchedule {
    over: Duration,
    /// Closes due until then have been counted.
    since: Duration,
}

impl CloseSchedule {
    pub(crate) const fn over(over: Duration) -> Self {
        Self { over, since: Duration::ZERO }
    }

    /// How many of the `left` connections are due at `now`, measured from the start.
    pub(crate) fn due(&mut self, now: Duration, left: usize) -> usize {
        if now >= self.over {
            return left;
        }
        let connections = u32::try_from(left).unwrap_or(u32::MAX);
        let Some(interval) = self.over.saturating_sub(self.since).checked_div(connections) else {
            return 0;
        };
        let passed = now.saturating_sub(self.since).as_nanos();
        let due = passed / interval.as_nanos().max(1);
        let due = u32::try_from(due).unwrap_or(u32::MAX).min(connections);
        self.since += interval * due;
        due as usize
    }
}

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

    #[test]
    fn ends_are_spread_evenly_over_their_time_and_none_is_early() {
        let over = Duration::from_secs(900);
        for all in [1, 2, 3, 20, 7000] {
            let (mut schedule, mut left, mut now) =
                (CloseSchedule::over(over), all, Duration::ZERO);
            while left > 0 {
                let due = schedule.due(now, left);
                left -= due;
                let closed = all - left;
                let expected = closed as f64 / all as f64;
                let passed = now.as_secs_f64() / over.as_secs_f64();
                let (early, late) = (expected - passed, passed - expected);
                assert!(early < 1e-6, "{closed} of {all} after {now:?}");
                assert!(late < 1.0 / all as f64 + 1e-6, "{closed} of {all}");
                now += POLL_INTERVAL;
            }
            assert!(now <= over + POLL_INTERVAL, "{all}");
        }
        // Connections that end by themselves do not make the others close earlier.
        let mut schedule = CloseSchedule::over(Duration::from_secs(100));
        assert_eq!(schedule.due(Duration::from_secs(10), 10), 1);
        assert_eq!(schedule.due(Duration::from_secs(20), 3), 0);
        assert_eq!(schedule.due(Duration::from_secs(39), 3), 0);
        assert_eq!(schedule.due(Duration::from_secs(40), 3), 1);
        assert_eq!(schedule.due(Duration::from_secs(100), 2), 2);
        assert_eq!(schedule.due(Duration::from_secs(100), 0), 0);
    }

    #[test]
    fn a_rate_is_kept_however_small_its_steps_are() {
        for (rate, expected) in [(1, 1), (3, 3), (19, 19), (500, 500), (100_000, 100_000)] {
            let mut pace = ClosePacer::new(rate);
            let first: usize = (0..10).map(|_| pace.next(POLL_INTERVAL)).sum();
            let second: usize = (0..10).map(|_| pace.next(POLL_INTERVAL)).sum();
            assert_eq!((first, second), (expected, expected), "{rate}");
        }
        // At most one second's worth is saved up.
        assert_eq!(ClosePacer::new(20).next(Duration::from_secs(3600)), 20);
        // Three members share one per second, so each has one in three seconds.
        let mut pace = ClosePacer::shared(1, 3);
        let closed: usize = (0..300).map(|_| pace.next(Duration::from_millis(100))).sum();
        assert_eq!(closed, 10);
    }
}
