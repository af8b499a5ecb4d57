//! Limits for each source of clients, over the whole tier: the rate of new connections, and the
//! number of open ones.
//!
//! Each listener defines its limits and what a source is. Members only exchange the few sources
//! with so much usage that it matters to the others (`tidegate_tier::admission`). Without limits
//! nothing is allocated.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::admission::rates::SLOTS;
use tidegate_tier::admission::{
    OpenConnections, OpenLimit, SourceRateLimit, SourceRates, TopSource,
};
use tidegate_tier::members::peer::SourceUsage;
use tokio::sync::Notify;

/// How often usage is sent to the other members, while there is any to report.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Limits each source of clients over the whole tier: the rate of its new connections, and the
/// number of its open ones.
#[derive(Debug)]
pub struct SourceLimiter {
    rates: OnceLock<SourceRates>,
    open: OpenConnections,
    is_used: AtomicBool,
    members: AtomicU32,
    /// The members that accept clients, and so share a burst.
    instances: AtomicU32,
    /// Whether there was usage to send, or any received, at the last check.
    is_sending: AtomicBool,
    is_receiving: AtomicBool,
    /// Notified when there may be usage to send.
    work: Notify,
    exempted: AtomicU64,
    /// Clients connected here that a broker has accepted.
    clients: AtomicU32,
    /// Whether there were any, as the other members were last told.
    had_clients: AtomicBool,
    clients_elsewhere: AtomicBool,
}

impl Default for SourceLimiter {
    fn default() -> Self {
        Self {
            rates: OnceLock::new(),
            open: OpenConnections::default(),
            is_used: AtomicBool::new(false),
            members: AtomicU32::new(1),
            instances: AtomicU32::new(1),
            is_sending: AtomicBool::new(false),
            is_receiving: AtomicBool::new(false),
            work: Notify::new(),
            exempted: AtomicU64::new(0),
            clients: AtomicU32::new(0),
            had_clients: AtomicBool::new(false),
            clients_elsewhere: AtomicBool::new(false),
        }
    }
}

impl SourceLimiter {
    /// Counts a new connection from this source. `false`: there were more than `per_second`, which
    /// must be positive. A second's worth may come at once; with several members each admits
    /// its part.
    pub fn arrive(&self, source: u64, per_second: f64) -> bool {
        let now = now();
        let (rates, limit) = (self.rates(now), self.rate(per_second));
        let is_allowed = rates.take(source, &limit, now).is_ok();
        self.wake();
        is_allowed
    }

    /// Checks the rate for a client whose source is not verified yet. Call [`Self::arrive`] when it
    /// is.
    pub fn check(&self, source: u64, per_second: f64) -> bool {
        let now = now();
        let is_allowed = self.rates(now).check(source, &self.rate(per_second), now);
        self.wake();
        is_allowed
    }

    /// Whether this source may have one more connection.
    pub fn has_capacity(&self, source: u64, max: u32) -> bool {
        self.open.has_capacity(source, max)
    }

    fn rates(&self, now: Instant) -> &SourceRates {
        self.rates.get_or_init(|| SourceRates::new(SLOTS, now))
    }

    fn rate(&self, per_second: f64) -> SourceRateLimit {
        let members = self.members.load(Relaxed);
        SourceRateLimit {
            per_second,
            burst: SourceRateLimit::burst_of(per_second, self.instances.load(Relaxed)),
            members,
        }
    }

    /// Counts an open connection of this source. `false`: it has `max` already.
    pub fn open(&self, source: u64, max: u32) -> bool {
        let opened = self.open.open(source, self.limit(max));
        self.wake();
        opened
    }

    /// Counts an open connection regardless of the limit.
    pub fn open_anyway(&self, source: u64, max: u32) {
        self.open.open_anyway(source, self.limit(max));
        self.wake();
    }

    /// Counts a closed connection.
    pub fn close(&self, source: u64) {
        self.open.close(source);
    }

    /// Counts a client that a broker has accepted.
    pub fn enter(&self) {
        self.clients.fetch_add(1, Relaxed);
    }

    /// Counts the end of a connection that [`Self::enter`] has counted.
    pub fn leave(&self) {
        self.clients.fetch_sub(1, Relaxed);
    }

    /// Whether any member of the tier has connected clients. If so, a broker that refuses a client
    /// does not refuse all.
    pub fn has_clients(&self) -> bool {
        self.clients.load(Relaxed) > 0 || self.clients_elsewhere.load(Relaxed)
    }

    /// Counts a client that a limit in shadow mode would have refused.
    pub fn record_exempted(&self) {
        self.exempted.fetch_add(1, Relaxed);
    }

    /// Number of such clients.
    pub fn exempted(&self) -> u64 {
        self.exempted.load(Relaxed)
    }

    fn limit(&self, max: u32) -> OpenLimit {
        let members = self.members.load(Relaxed);
        OpenLimit { max, members }
    }

    /// Wakes the task that informs the other members, if there are any.
    fn wake(&self) {
        self.is_used.store(true, Relaxed);
        if self.members.load(Relaxed) > 1 && !self.is_sending.load(Relaxed) {
            self.work.notify_one();
        }
    }

    /// Whether any client has been subject to a limit.
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Whether the first client has come, or the last one has left, since [`Self::publish`].
    pub(super) fn has_client_news(&self) -> bool {
        self.had_clients.load(Relaxed) != (self.clients.load(Relaxed) > 0)
    }

    /// The report for a record that is sent now.
    pub(super) fn publish(&self) -> SourceUsage {
        let usage = self.report();
        self.had_clients.store(usage.has_clients, Relaxed);
        usage
    }

    fn report(&self) -> SourceUsage {
        let members = self.members.load(Relaxed);
        let usage =
            SourceUsage { has_clients: self.clients.load(Relaxed) > 0, ..SourceUsage::default() };
        if members < 2 || !self.is_used.load(Relaxed) {
            return usage;
        }
        let rates = self.rates.get();
        SourceUsage {
            connect_rate: rates.map_or_else(Vec::new, |rates| rates.report(now())),
            connections: self.open.report(members),
            ..usage
        }
    }

    /// Applies the last reports of the other members. `members` and `instances` include this one.
    pub(super) fn apply_reports(&self, members: u32, instances: u32, reports: &[&SourceUsage]) {
        self.instances.store(instances.max(1), Relaxed);
        self.members.store(members.max(1), Relaxed);
        let has_clients = reports.iter().any(|report| report.has_clients);
        self.clients_elsewhere.store(has_clients, Relaxed);
        let has_usage = reports.iter().any(|report| !report.is_below_limits());
        // Most tiers have nothing to report, and this is called hundreds of times a second.
        if !self.is_receiving.swap(has_usage, Relaxed) && !has_usage {
            return;
        }
        let all = |of: fn(&SourceUsage) -> &Vec<TopSource>| {
            let reports = reports.iter();
            reports.flat_map(move |report| of(report)).copied()
        };
        if has_usage || self.rates.get().is_some() {
            self.rates(now()).apply_reports(all(|report| &report.connect_rate));
        }
        self.open.apply_reports(all(|report| &report.connections));
    }

    /// Notifies `changed` whenever there is new usage to send, for ever.
    pub(super) async fn run(&self, changed: &Notify) {
        loop {
            self.work.notified().await;
            let mut reported = SourceUsage::default();
            loop {
                let usage = self.report();
                let is_sending = !usage.is_below_limits();
                self.is_sending.store(is_sending, Relaxed);
                if usage != reported {
                    changed.notify_one();
                    reported = usage;
                }
                // New connections do not notify `work` during this time.
                tokio::time::sleep(REPORT_INTERVAL).await;
                if !is_sending {
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_processes_take_no_part_of_the_burst_of_a_source() {
        let limiter = SourceLimiter::default();
        limiter.apply_reports(6, 1, &[]);
        assert_eq!((0..100).filter(|_| limiter.arrive(1, 60.0)).count(), 60);
    }
}
