//! Outlier detection: ejects an endpoint for a while when clients' attempts fail on it, even if its
//! probes succeed. A broker at its connection limit accepts and closes, so probes succeed and least
//! connections would send it all clients. Most failures arrive here only after another broker has
//! accepted the same client: see [`ConnectFailure::blames_at_once`].
//!
//! In -> (failures in a row) -> Ejected -> (time) -> Trial -> (success) In | (failure) Ejected,
//! twice as long. An ejected endpoint is still tried as a last resort, and a success then ends the
//! ejection. A trial to which no client comes is ended by probes, and leads to Untried.
//!
//! The trial begins early when the failure is seen to be over: a probe connects where clients could
//! not, or a broker that hung answers. If that trial fails, such signs are ignored until a client
//! gets through.
//!
//! No probe of the port shows when a full broker has room again. So its ejections do not double, or
//! it would miss the clients of minutes.
//!
//! There is one [`Outlier`] per endpoint. Data about the whole pool is passed in as
//! [`OutlierContext`].
//!
//! A full broker is ejected although its refusals are retried. Otherwise devices over a quota would
//! use up the retries that good clients need. A broker on trial gets its whole share, because a
//! client that it fails gets another broker, and silence limits one that hangs.

use crate::backoff;
use crate::event::{ClientKey, ConnectFailure};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Refusals only eject a broker that has accepted nobody for this long. Among many clients, a few
/// are refused in a row by chance.
const REFUSING_MIN: Duration = Duration::from_secs(5);

/// `pools.NAME.outlier`: passive ejection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OutlierSettings {
    /// `enabled`, default true.
    pub enabled: bool,
    /// `failures`: failures in a row that eject, 1 to 1000, default 5.
    pub failures: u32,
    /// `window`: failures older than this do not count, 1s to 1h, default 30s.
    pub window: Duration,
    /// `ejection`: duration of the first ejection, and of each for a full broker, default 5s.
    pub ejection: Duration,
    /// `ejection_max`: maximum duration of an ejection, default 5m.
    pub ejection_max: Duration,
    /// `ejected_share_max`: share of the endpoints that may be ejected at once, 0.0 to 1.0,
    /// default 0.5. The last eligible endpoint is never ejected.
    pub ejected_share_max: f64,
    /// `degrade`: an endpoint that is slower or more loaded than the others gets fewer new
    /// connections, default true.
    pub degrade: bool,
}

impl Default for OutlierSettings {
    fn default() -> Self {
        Self {
            enabled: true,
            failures: 5,
            window: Duration::from_secs(30),
            ejection: Duration::from_secs(5),
            ejection_max: Duration::from_secs(300),
            ejected_share_max: 0.5,
            degrade: true,
        }
    }
}

impl OutlierSettings {
    /// How many of this number of endpoints may be ejected at once: the share rounded down, but at
    /// least one of two or more, unless the share is 0.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "a share of a small count; `as` saturates"
    )]
    pub fn ejected_max(&self, endpoints: usize) -> usize {
        if endpoints < 2 || self.ejected_share_max <= 0.0 {
            return 0;
        }
        ((self.ejected_share_max * endpoints as f64) as usize).clamp(1, endpoints)
    }
}

/// The phase of an endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutlierPhase {
    /// Takes connections.
    #[default]
    In,
    /// Takes no connections.
    Ejected {
        /// When the trial begins.
        until: Instant,
    },
    /// Half-open: takes connections, and the next result decides.
    Trial,
    /// Probes have ended the trial, so it counts as healthy. Its first client still decides as on
    /// trial.
    Untried,
}

/// Whether there is a sign that the failure behind the last ejection is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Recovery {
    #[default]
    Unknown,
    Seen,
    /// A client failed in spite of such a sign.
    Disproved,
}

/// Data about the pool that a single endpoint does not have.
#[derive(Clone, Copy, Debug)]
pub struct OutlierContext {
    /// Failed attempts since the last success, as the picker counts them.
    pub failures_in_row: u32,
    /// When the endpoint has last accepted a client.
    pub last_success: Option<Instant>,
    /// `ejected_share_max` allows another ejection, and another endpoint is eligible.
    pub may_eject: bool,
    /// The client whose attempt failed, if it is known.
    pub client: Option<ClientKey>,
    /// Most of the other members report the endpoint as down, so one failed client is enough.
    pub is_down_for_peers: bool,
}

/// Outlier detection for one endpoint.
#[derive(Clone, Debug, Default)]
pub struct Outlier {
    phase: OutlierPhase,
    /// Newest last; at most `failures`, and one for each client, because repeated failures of one
    /// client say more about that client than about the endpoint.
    failures: VecDeque<(Instant, Option<ClientKey>)>,
    /// Number of ejections that count for the duration of the next one.
    level: u32,
    ejection: Duration,
    /// Ejections in a row that have not doubled.
    brief_in_row: u32,
    /// Why the trial began early, if it did.
    readmitted: Option<&'static str>,
    /// When the last ejection ended, or a new sign of recovery came after that.
    counts_from: Option<Instant>,
    /// The last ejection came from a trial, which good probes had not prevented.
    has_failed_trial: bool,
    /// The failure that caused the last ejection, if that was in this process.
    cause: Option<ConnectFailure>,
    recovery: Recovery,
    /// Since when the endpoint has taken connections again.
    good_since: Option<Instant>,
    why: String,
}

impl Outlier {
    /// The current phase.
    pub const fn phase(&self) -> OutlierPhase {
        self.phase
    }

    /// Whether a client that tried the endpoint caused the last ejection.
    pub const fn has_failed_trial(&self) -> bool {
        self.has_failed_trial
    }

    /// Whether the endpoint goes on refusing clients, and so alternates between ejection and trial
    /// every few seconds.
    pub const fn stays_full(&self) -> bool {
        self.brief_in_row > 1
    }

    /// Whether the endpoint's phase is no news. The first failed trial is.
    pub fn repeats_itself(&self) -> bool {
        self.brief_in_row > 2 || self.stays_full() && self.phase == OutlierPhase::Trial
    }

    const fn awaits_client(&self) -> bool {
        matches!(self.phase, OutlierPhase::Trial | OutlierPhase::Untried)
    }

    /// Why the endpoint was ejected, for messages. [`Outlier::phase`] has the end of the ejection.
    pub fn why(&self) -> &str {
        &self.why
    }

    /// The failure that caused the last ejection, if that was in this process.
    pub const fn cause(&self) -> Option<ConnectFailure> {
        self.cause
    }

    /// Why the endpoint is on trial, for messages.
    pub fn why_on_trial(&self) -> String {
        let when = match self.readmitted {
            Some(because) => format!("before its ejection is over, as {because}"),
            None => format!("after an ejection of {:.1} s", self.ejection.as_secs_f64()),
        };
        format!("on trial {when}; ejected because: {}", self.why)
    }

    /// Whether an attempt belongs to an outage that an ejection has dealt with. Such attempts still
    /// time out when the broker is back, and would eject it again and again, each time for
    /// twice as long.
    pub fn is_outdated(&self, started: Instant) -> bool {
        self.counts_from.is_some_and(|at| started < at)
    }

    /// Records a failed attempt. Returns true if it ejects the endpoint.
    pub fn failed(
        &mut self,
        failure: ConnectFailure,
        context: &OutlierContext,
        settings: &OutlierSettings,
        now: Instant,
        rng: &mut fastrand::Rng,
    ) -> bool {
        if failure == ConnectFailure::Local || !settings.enabled {
            return false;
        }
        if matches!(self.phase, OutlierPhase::Ejected { .. }) {
            // An attempt from before the ejection.
            return false;
        }
        self.record_failure(context, settings, now);
        let enough = self.awaits_client()
            || context.is_down_for_peers
            || (self.failures.len() >= settings.failures as usize
                && context.failures_in_row >= settings.failures);
        let accepts_others =
            failure.is_refusal() && context.last_success.is_some_and(|at| now < at + REFUSING_MIN);
        if !enough || accepts_others || !context.may_eject {
            return false;
        }
        self.eject(failure, settings, now, rng);
        true
    }

    fn record_failure(
        &mut self,
        context: &OutlierContext,
        settings: &OutlierSettings,
        now: Instant,
    ) {
        let client = context.client;
        self.failures.retain(|(_, known)| known.is_none() || *known != client);
        // The picker has counted a success since, so earlier failures are not part of this row. Its
        // count may be ahead of the event queue, but never far behind.
        while self.failures.len()
            >= (context.failures_in_row.min(settings.failures) as usize).max(1)
        {
            self.failures.pop_front();
        }
        while self.failures.front().is_some_and(|(at, _)| now.duration_since(*at) > settings.window)
        {
            self.failures.pop_front();
        }
        self.failures.push_back((now, client));
    }

    fn eject(
        &mut self,
        failure: ConnectFailure,
        settings: &OutlierSettings,
        now: Instant,
        rng: &mut fastrand::Rng,
    ) {
        self.decay_level(settings, now);
        if failure.may_be_limit() {
            self.ejection = settings.ejection;
            self.brief_in_row = self.brief_in_row.saturating_add(1);
        } else {
            let wait = backoff::doubled(settings.ejection, self.level, settings.ejection_max);
            self.ejection = backoff::jittered(wait, rng).min(settings.ejection_max);
            self.level = self.level.saturating_add(1);
            self.brief_in_row = 0;
        }
        self.has_failed_trial = self.awaits_client();
        self.cause = Some(failure);
        if self.recovery == Recovery::Seen {
            self.recovery = Recovery::Disproved;
        }
        self.why = if self.has_failed_trial {
            format!("failed on trial: {}", failure.with_hint())
        } else if (self.failures.len() as u64) < u64::from(settings.failures) {
            format!(
                "most other instances call it down, and clients fail here, too, last: {}",
                failure.with_hint()
            )
        } else {
            format!(
                "{} attempts failed in a row, last: {}",
                self.failures.len(),
                failure.with_hint()
            )
        };
        self.phase = OutlierPhase::Ejected { until: now + self.ejection };
        self.failures.clear();
        self.readmitted = None;
        self.good_since = None;
    }

    /// Continues an ejection that began in another process.
    pub fn resume(&mut self, until: Instant, why: String) {
        if self.phase == OutlierPhase::In {
            self.phase = OutlierPhase::Ejected { until };
            self.why = why;
            self.level = 1;
        }
    }

    /// Lowers the level for time without an ejection: by one for each `window`, or for each
    /// duration of the last ejection if that is longer.
    fn decay_level(&mut self, settings: &OutlierSettings, now: Instant) {
        let Some(since) = self.good_since else { return };
        let step = settings.window.max(self.ejection).max(Duration::from_millis(1));
        let steps = now.duration_since(since).as_millis() / step.as_millis().max(1);
        self.level = self.level.saturating_sub(u32::try_from(steps).unwrap_or(u32::MAX));
    }

    /// Begins the trial if the ejection is over. Returns true if it does.
    pub fn tick(&mut self, now: Instant) -> bool {
        match self.phase {
            OutlierPhase::Ejected { until } if now >= until => {
                self.phase = OutlierPhase::Trial;
                self.counts_from = Some(now);
                true
            }
            _ => false,
        }
    }

    /// Begins the trial early. Returns true if the endpoint was ejected.
    pub fn readmit(&mut self, because: &'static str, now: Instant) -> bool {
        let ejected = matches!(self.phase, OutlierPhase::Ejected { .. });
        if ejected {
            self.phase = OutlierPhase::Trial;
            self.counts_from = Some(now);
            self.readmitted = Some(because);
        }
        ejected
    }

    /// Takes a probe's result, which matters if clients could not connect. A good one is a sign of
    /// recovery. A failed one agrees with the clients, so the next good one counts again.
    pub fn probed(&mut self, is_good: bool, now: Instant) {
        if !self.cause.is_some_and(ConnectFailure::is_unreachable) {
            return;
        }
        if is_good {
            self.recover("its probes answer again", now);
        } else {
            self.recovery = Recovery::Unknown;
        }
    }

    /// The endpoint has answered an attempt that its client had left: a sign of recovery if it was
    /// ejected for the lack of answers.
    pub fn answered_late(&mut self, now: Instant) {
        if self.cause == Some(ConnectFailure::ConnackTimeout) {
            self.recover("it answers again", now);
        }
    }

    /// Takes a sign that the failure is over.
    pub fn recover(&mut self, because: &'static str, now: Instant) {
        if self.phase != OutlierPhase::In && self.recovery != Recovery::Disproved {
            if self.recovery == Recovery::Unknown {
                // The trial may have begun during the outage, and only a later attempt can disprove
                // this sign.
                self.counts_from = Some(now);
            }
            self.recovery = Recovery::Seen;
            self.readmit(because, now);
        }
    }

    /// Ends a trial without a client. The next ejection is as long as if the trial had failed.
    pub fn end_trial(&mut self) {
        if self.phase == OutlierPhase::Trial {
            self.phase = OutlierPhase::Untried;
        }
    }

    /// Records a success on trial, or as a last resort during the ejection. Returns true if the
    /// endpoint takes connections again because of it.
    pub fn trial_passed(&mut self, now: Instant) -> bool {
        match self.phase {
            OutlierPhase::In => return false,
            OutlierPhase::Ejected { .. } => self.counts_from = Some(now),
            OutlierPhase::Trial | OutlierPhase::Untried => {}
        }
        self.phase = OutlierPhase::In;
        self.failures.clear();
        self.has_failed_trial = false;
        self.brief_in_row = 0;
        (self.cause, self.recovery) = (None, Recovery::Unknown);
        self.good_since = Some(now);
        self.why.clear();
        true
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod tests {
    use crate::health::outlier::*;

    struct Fixture {
        outlier: Outlier,
        settings: OutlierSettings,
        context: OutlierContext,
        rng: fastrand::Rng,
        start: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            Self {
                outlier: Outlier::default(),
                settings: OutlierSettings { failures: 3, ..OutlierSettings::default() },
                context: OutlierContext {
                    failures_in_row: 0,
                    last_success: None,
                    may_eject: true,
                    client: None,
                    is_down_for_peers: false,
                },
                rng: fastrand::Rng::with_seed(1),
                start: Instant::now(),
            }
        }

        fn at(&self, seconds: f64) -> Instant {
            self.start + Duration::from_secs_f64(seconds)
        }

        fn fail(&mut self, seconds: f64, failure: ConnectFailure) -> bool {
            self.context.failures_in_row += 1;
            let now = self.at(seconds);
            self.outlier.failed(failure, &self.context, &self.settings, now, &mut self.rng)
        }

        fn eject(&mut self, seconds: f64) -> f64 {
            while !self.fail(seconds, ConnectFailure::TcpRefused) {}
            match self.outlier.phase() {
                OutlierPhase::Ejected { until } => {
                    until.duration_since(self.at(seconds)).as_secs_f64()
                }
                phase => panic!("{phase:?}"),
            }
        }
    }

    #[test]
    fn ejects_at_the_configured_number_in_a_row() {
        for failure in [
            ConnectFailure::TcpRefused,
            ConnectFailure::ClosedBeforeConnack,
            ConnectFailure::ConnackUnavailable(0x97),
            ConnectFailure::NotMqtt(b'H'),
        ] {
            let mut fixture = Fixture::new();
            assert!(!fixture.fail(0.0, failure));
            assert!(!fixture.fail(0.1, failure));
            assert!(fixture.fail(0.2, failure), "{failure:?}");
        }
    }

    #[test]
    fn repeated_failures_of_one_client_count_once() {
        let mut fixture = Fixture::new();
        for round in 0..100 {
            fixture.context.client = ClientKey::of(["a", "b"][round % 2]);
            assert!(!fixture.fail(0.0, ConnectFailure::TcpRefused));
        }
        fixture.context.client = ClientKey::of("c");
        assert!(fixture.fail(0.0, ConnectFailure::TcpRefused), "a third one");
    }

    #[test]
    fn a_success_resets_the_consecutive_failures() {
        let mut fixture = Fixture::new();
        fixture.fail(0.0, ConnectFailure::TcpRefused);
        fixture.fail(0.1, ConnectFailure::TcpRefused);
        fixture.context.failures_in_row = 0;
        assert!(!fixture.fail(0.2, ConnectFailure::TcpRefused));
        assert!(!fixture.fail(0.3, ConnectFailure::TcpRefused));
        assert!(fixture.fail(0.4, ConnectFailure::TcpRefused));
    }

    #[test]
    fn a_success_behind_queued_failures_voids_them() {
        let mut fixture = Fixture::new();
        for _ in 0..10 {
            fixture.context.failures_in_row = 0;
            assert!(!fixture.fail(0.0, ConnectFailure::TcpRefused));
        }
    }

    #[test]
    fn failures_older_than_the_window_do_not_count() {
        let mut fixture = Fixture::new();
        for step in 0..20 {
            assert!(!fixture.fail(f64::from(step) * 20.0, ConnectFailure::TcpRefused));
        }
    }

    #[test]
    fn local_trouble_never_counts_and_disabled_never_ejects() {
        for (failure, enabled) in
            [(ConnectFailure::Local, true), (ConnectFailure::TcpRefused, false)]
        {
            let mut fixture = Fixture::new();
            fixture.settings.enabled = enabled;
            for _ in 0..100 {
                assert!(!fixture.fail(0.0, failure));
            }
        }
    }

    #[test]
    fn ejections_double_and_shrink_again_after_a_healthy_period() {
        let mut fixture = Fixture::new();
        let first = fixture.eject(0.0);
        assert!((4.0..=6.0).contains(&first), "{first}");
        assert!(!fixture.outlier.tick(fixture.at(first - 0.1)));
        assert!(fixture.outlier.tick(fixture.at(first)));
        let second = fixture.eject(10.0);
        assert!((8.0..=12.0).contains(&second), "one failure on trial, twice as long: {second}");
        assert!(fixture.outlier.tick(fixture.at(30.0)));
        let now = fixture.at(30.0);
        assert!(fixture.outlier.trial_passed(now));
        let third = fixture.eject(31.0);
        assert!((16.0..=24.0).contains(&third), "no good time: {third}");
        assert!(fixture.outlier.tick(fixture.at(100.0)));
        let now = fixture.at(100.0);
        assert!(fixture.outlier.trial_passed(now));
        let last = fixture.eject(1000.0);
        assert!((4.0..=6.0).contains(&last), "a long good time: {last}");
    }

    #[test]
    fn an_ejection_is_never_longer_than_the_maximum() {
        let mut fixture = Fixture::new();
        for round in 0..20 {
            let seconds = f64::from(round) * 1000.0;
            assert!(fixture.eject(seconds) <= 300.0);
            assert!(fixture.outlier.tick(fixture.at(seconds + 301.0)));
        }
    }

    #[test]
    fn refusals_eject_only_a_broker_that_has_accepted_nobody_for_five_seconds() {
        let busy = ConnectFailure::ConnackUnavailable(0x89);
        let mut fixture = Fixture::new();
        fixture.context.last_success = Some(fixture.start);
        assert!((0..100).all(|_| !fixture.fail(4.9, busy)));
        assert!(fixture.fail(5.0, busy));
    }

    #[test]
    fn each_ejection_of_a_full_broker_lasts_as_long_as_the_first() {
        use ConnectFailure::{ClosedUnread, ConnackUnavailable, UpgradeRefused};
        for (failure, first_s, max_s, is_constant) in [
            (ClosedUnread, 5, 300, true),
            (ConnackUnavailable(3), 5, 300, true),
            (UpgradeRefused(503), 5, 300, true),
            (UpgradeRefused(404), 5, 300, false),
            (ClosedUnread, 5, 60, true),
            (ClosedUnread, 1, 300, true),
            (ClosedUnread, 15, 300, true),
        ] {
            let mut fixture = Fixture::new();
            fixture.settings.ejection = Duration::from_secs(first_s);
            fixture.settings.ejection_max = Duration::from_secs(max_s);
            for seconds in [0.0, 20.0, 40.0] {
                fixture.outlier.tick(fixture.at(seconds));
                assert!((0..10).any(|_| fixture.fail(seconds, failure)));
            }
            let until = fixture.at(40.0) + fixture.settings.ejection;
            let phase = fixture.outlier.phase();
            assert_eq!(phase == OutlierPhase::Ejected { until }, is_constant, "{failure:?}");
        }
    }

    #[test]
    fn late_failures_do_not_prolong_an_ejection() {
        let mut fixture = Fixture::new();
        fixture.eject(0.0);
        let phase = fixture.outlier.phase();
        assert!(!fixture.fail(1.0, ConnectFailure::TcpRefused));
        assert_eq!(fixture.outlier.phase(), phase);
    }

    #[test]
    fn the_ejected_share_is_rounded_down_but_allows_one_of_two() {
        for (share, endpoints, expected) in [
            (0.5, 1, 0),
            (0.5, 2, 1),
            (0.5, 3, 1),
            (0.5, 5, 2),
            (0.1, 3, 1),
            (1.0, 3, 3),
            (0.0, 10, 0),
        ] {
            let settings =
                OutlierSettings { ejected_share_max: share, ..OutlierSettings::default() };
            assert_eq!(settings.ejected_max(endpoints), expected, "{share} of {endpoints}");
        }
    }
}
