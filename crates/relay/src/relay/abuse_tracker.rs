//! Reports how connections end to `tidegate_tier::admission::violations`, and passes on which
//! sources to ban.

use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::admission::reported_violations::ReportedViolations;
use tidegate_tier::admission::violations::{
    BanVerdict, Settings, TargetPool, ViolationKind, Violations,
};
use tidegate_wire::network::Network;
use tokio::sync::Notify;

/// Limit of verdicts that have not been fetched yet. The tier holds fewer bans than this.
const VERDICTS_MAX: usize = 256;

/// A client that was served for less than this counts as flapping.
const SERVED_MIN: Duration = Duration::from_secs(1);

/// Violations of all clients of the instance. Without limits it costs one atomic load per
/// connection.
#[derive(Debug, Default)]
pub struct AbuseTracker {
    is_on: AtomicBool,
    table: Mutex<Option<Table>>,
    verdict_ready: Notify,
    /// Notified when there are new violations to report to the other members.
    reports_changed: Notify,
    /// The last reports from the other members were not empty.
    has_peer_reports: AtomicBool,
}

struct Table {
    settings: Settings,
    violations: Violations,
    verdicts: Vec<BanVerdict>,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").finish_non_exhaustive()
    }
}

impl AbuseTracker {
    /// Sets the limits; `None` turns counting off.
    pub fn configure(&self, settings: Option<Settings>) {
        let mut table = self.table.lock();
        match (&mut *table, settings) {
            (Some(table), Some(settings)) => table.settings = settings,
            (None, Some(settings)) => {
                let now = tokio::time::Instant::now().into_std();
                *table = Some(Table {
                    settings,
                    violations: Violations::new(fastrand::u64(..), now),
                    verdicts: Vec::new(),
                });
            }
            (_, None) => *table = None,
        }
        self.is_on.store(table.is_some(), Relaxed);
    }

    /// Whether violations are counted.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Waits for sources to ban and returns all of them. Cancel-safe.
    pub async fn next(&self) -> Vec<BanVerdict> {
        loop {
            let next = self.table.lock().as_mut().map(|table| table.verdicts.split_off(0));
            match next.filter(|verdicts| !verdicts.is_empty()) {
                Some(verdicts) => return verdicts,
                None => self.verdict_ready.notified().await,
            }
        }
    }

    /// Call this for a verdict that did not lead to a ban.
    pub fn exempt(&self, verdict: &BanVerdict) {
        if let Some(table) = &mut *self.table.lock() {
            table.violations.exempt(verdict);
        }
    }

    /// Call this when a ban is lifted early.
    pub fn reset(&self, network: Network) {
        self.with_table(|table, _| table.violations.reset(&table.settings, network));
    }

    /// Another member has banned a network. `left` is the remaining time, `lasts` the whole
    /// duration.
    pub fn record_ban(&self, network: Network, left: Duration, lasts: Duration) {
        self.with_table(|table, now| {
            table.violations.record_ban(&table.settings, network, left, lasts, now);
        });
    }

    /// The violations to report to the other members.
    pub fn reports(&self) -> Vec<ReportedViolations> {
        let mut all = Vec::new();
        self.with_table(|table, now| (all, _) = table.violations.report(&table.settings, now));
        all
    }

    /// Returns when the result of [`Self::reports`] has changed. Cancel-safe.
    pub async fn reports_changed(&self) {
        let mut until = None;
        self.with_table(|table, now| (_, until) = table.violations.report(&table.settings, now));
        let reports_changed = self.reports_changed.notified();
        match until {
            // Some of the reported violations expire then.
            Some(until) => {
                tokio::time::timeout(until, reports_changed).await.ok();
            }
            None => reports_changed.await,
        }
    }

    /// Stores the current reports of all other members.
    pub fn receive_reports<'a>(&self, reports: impl Iterator<Item = &'a ReportedViolations>) {
        let mut reports = reports.peekable();
        let has_reports = reports.peek().is_some();
        // Usually there are no reports, and this is called hundreds of times a second.
        if self.has_peer_reports.swap(has_reports, Relaxed) || has_reports {
            self.with_table(|table, _| table.violations.apply_reports(reports.copied()));
        }
    }

    pub(super) fn record_success(&self, client: IpAddr, pool: &str) {
        self.with_table(|table, now| {
            table.violations.record_accepted(&table.settings, client, pool, now);
        });
    }

    /// A connection has ended, or was refused at accept. `connack`: the code of the broker's
    /// refusal; `served`: how long a broker served it.
    pub fn record_end(
        &self,
        client: IpAddr,
        reason: CloseReason,
        connack: Option<u8>,
        served: Option<Duration>,
        target: TargetPool<'_>,
    ) {
        if served.is_some_and(|served| served >= SERVED_MIN) {
            self.with_table(|table, now| {
                table.violations.record_served(&table.settings, client, now);
            });
        }
        if let Some(violation) = violation_of(reason, connack, served) {
            self.record(client, violation, target);
        }
    }

    pub(super) fn record_silence(&self, client: IpAddr, target: TargetPool<'_>) {
        self.record(client, ViolationKind::Silence, target);
    }

    /// Whether clients of a network that another member has banned were served here before, and
    /// brokers now refuse all clients.
    pub fn vouches(&self, network: Network) -> bool {
        let mut vouches = false;
        self.with_table(|table, now| {
            vouches = table.violations.objects_to_ban(&table.settings, network, now);
        });
        vouches
    }

    fn record(&self, client: IpAddr, violation: ViolationKind, target: TargetPool<'_>) {
        self.with_table(|table, now| {
            let verdict = table.violations.record(&table.settings, client, violation, target, now);
            let Some(verdict) = verdict else {
                return;
            };
            if table.verdicts.len() < VERDICTS_MAX {
                table.verdicts.push(verdict);
                self.verdict_ready.notify_one();
            } else {
                table.violations.exempt(&verdict);
            }
        });
    }

    fn with_table(&self, work: impl FnOnce(&mut Table, Instant)) {
        if !self.is_on() {
            return;
        }
        if let Some(table) = &mut *self.table.lock() {
            work(table, tokio::time::Instant::now().into_std());
            if table.violations.take_changed() {
                self.reports_changed.notify_one();
            }
        }
    }
}

fn violation_of(
    reason: CloseReason,
    connack: Option<u8>,
    served: Option<Duration>,
) -> Option<ViolationKind> {
    /// Return codes of 3.x and reason codes of 5.0: bad user name or password, not authorized.
    const LOGIN: [u8; 4] = [4, 5, 0x86, 0x87];
    match reason {
        CloseReason::NotMqtt
        | CloseReason::TlsOnPlainPort
        | CloseReason::UpgradeRefused
        | CloseReason::MalformedConnect
        | CloseReason::PrefaceTooLarge
        | CloseReason::PrefaceTimeout => Some(ViolationKind::BadConnect),
        CloseReason::ConnectRefused if connack.is_some_and(|code| LOGIN.contains(&code)) => {
            Some(ViolationKind::LoginRefused)
        }
        CloseReason::TlsFailed => Some(ViolationKind::TlsFailed),
        CloseReason::SourceRate | CloseReason::SourceLimit | CloseReason::AddressLimit => {
            Some(ViolationKind::LimitBroken)
        }
        CloseReason::ClientClosed | CloseReason::ClientError | CloseReason::EndpointClosed => {
            // Without a time, it has ended in its enhanced authentication.
            let is_short = served.is_none_or(|served| served < SERVED_MIN);
            is_short.then_some(ViolationKind::Flapping)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::relay::abuse_tracker::*;
    use tidegate_tier::admission::Prefixes;

    #[tokio::test(start_paused = true)]
    async fn a_password_guesser_gets_one_verdict_and_a_client_that_logs_in_gets_none() {
        let abuse_tracker = AbuseTracker::default();
        let (guesser, good) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let target = TargetPool { pool: "emqx", has_clients: false };
        let guess = |client| {
            abuse_tracker.record_end(client, CloseReason::ConnectRefused, Some(0x86), None, target);
        };
        guess(guesser);
        abuse_tracker.configure(Some(Settings {
            bad_connects: None,
            refused_logins: Some(3),
            tls_failures: None,
            flaps: None,
            limits_broken: None,
            window: Duration::from_secs(60),
            ban: Duration::from_secs(600),
            ban_max: Duration::from_secs(6000),
            prefixes: Prefixes { v4: 32, v6: 64 },
            neighbours: None,
        }));
        for _ in 0..6 {
            abuse_tracker.record_success(good, "emqx");
            guess(good);
            guess(guesser);
            abuse_tracker.record_end(good, CloseReason::NotMqtt, None, None, target);
        }
        let verdicts = abuse_tracker.next().await;
        let [verdict] = &*verdicts else {
            panic!("{verdicts:?}");
        };
        assert_eq!(verdict.network.to_string(), "10.0.0.1");
        assert_eq!(verdict.to_string(), "3 refused logins");
        let next_ban = tokio::time::timeout(Duration::from_secs(1), abuse_tracker.next());
        assert!(next_ban.await.is_err());
    }

    #[test]
    fn only_ends_that_the_client_caused_are_violations() {
        let short = Some(Duration::from_millis(300));
        for (reason, connack, served, expected) in [
            (CloseReason::ConnectRefused, Some(5), None, Some(ViolationKind::LoginRefused)),
            (CloseReason::ConnectRefused, Some(2), None, None),
            (CloseReason::ClientClosed, None, short, Some(ViolationKind::Flapping)),
            (CloseReason::ClientClosed, None, Some(SERVED_MIN), None),
            (CloseReason::ClientClosed, None, None, Some(ViolationKind::Flapping)),
            (CloseReason::EndpointError, None, short, None),
            (CloseReason::ConnectFailed, None, None, None),
            // The client was accepted by a broker, and may not know the limits.
            (CloseReason::PacketRefused, None, Some(SERVED_MIN), None),
        ] {
            assert_eq!(violation_of(reason, connack, served), expected, "{reason:?}");
        }
    }
}
