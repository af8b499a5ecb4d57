//! Derives a verdict from probe results, with `rise` and `fall`.
//!
//! The first result of an unproven endpoint decides at once, whatever it is. A broker's own report
//! (draining, full) also takes effect at once, and ends with the next successful probe.

use crate::event::{ConnectFailure, ProbeResult};
use crate::members::peer::ReportedHealth;
use std::time::Duration;

/// Consecutive probe results that change a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Successful probes that make a down endpoint up, at least 1.
    pub rise: u32,
    /// How long a down endpoint has to answer until it is up. This replaces `rise`.
    pub rise_time: Option<Duration>,
    /// Failed probes that make an up endpoint down, at least 1.
    pub fall: u32,
    /// See [`restart_time`](crate::joining::failover::restart_time).
    pub restart_time: Duration,
    /// `None`: the probe asks no HTTP API.
    pub api_check: Option<ApiCheck>,
}

/// What the rules for starting brokers need to know about the HTTP check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiCheck {
    /// The API's port, for messages. 0: the endpoint's own port, so that no start is seen.
    pub port: u16,
    /// The longest time that the first probe of an endpoint takes.
    pub first_timeout: Duration,
}

impl Thresholds {
    /// Only the numbers count.
    pub const fn new(rise: u32, fall: u32) -> Self {
        Self { rise, rise_time: None, fall, restart_time: Duration::ZERO, api_check: None }
    }
}

/// The probe results of one endpoint.
#[derive(Clone, Debug, Default)]
pub struct HealthState {
    verdict: ReportedHealth,
    why: String,
    latency: Option<Duration>,
    successes: u32,
    failures: u32,
    /// The endpoint is down because it accepted connections and did not reply.
    silent: bool,
    /// The host has refused the connection of the last probe.
    is_refused: bool,
    /// Failures since the last one that was silent.
    failures_since_silent: u32,
}

impl HealthState {
    /// The current verdict. Probes alone find no endpoint ejected, failing or vanished.
    pub const fn verdict(&self) -> ReportedHealth {
        self.verdict
    }

    /// The reason from the probe; empty when up.
    pub fn why(&self) -> &str {
        &self.why
    }

    /// Whether the endpoint is down, but accepted its probes' connections, so it may still reply to
    /// others. This ends after `fall` other failures in a row.
    pub fn is_silent(&self) -> bool {
        self.verdict == ReportedHealth::Down && self.silent
    }

    /// Whether the host has refused the connection of the last probe.
    pub const fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Whether the endpoint is down, and the last probe succeeded.
    pub const fn is_rising(&self) -> bool {
        matches!(self.verdict, ReportedHealth::Down) && self.successes > 0
    }

    /// Whether the last probe failed.
    pub const fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Makes the endpoint up before `rise` probes have succeeded.
    pub fn rise(&mut self) {
        self.verdict = ReportedHealth::Up;
        self.why.clear();
    }

    /// Response time of the last successful probe.
    pub const fn latency(&self) -> Option<Duration> {
        self.latency
    }

    /// Takes a result. Returns true if the verdict has changed.
    pub fn probed(&mut self, result: ProbeResult, thresholds: Thresholds) -> bool {
        let before = self.verdict;
        self.is_refused = result == ProbeResult::Refused;
        match result {
            ProbeResult::Up(latency) | ProbeResult::Accepted(latency) => {
                self.record_success(latency, thresholds.rise);
            }
            ProbeResult::Draining(why) => {
                self.record_broker_report(ReportedHealth::Evacuating, why);
            }
            ProbeResult::Full(why) => self.record_broker_report(ReportedHealth::Full, why),
            ProbeResult::Down(why) => {
                self.record_failure(ReportedHealth::Down, why, false, thresholds.fall);
            }
            ProbeResult::Refused => {
                let why = ConnectFailure::TcpRefused.to_string();
                self.record_failure(ReportedHealth::Down, why, false, thresholds.fall);
            }
            ProbeResult::Silent(why) => {
                self.record_failure(ReportedHealth::Down, why, true, thresholds.fall);
            }
            ProbeResult::PortOnly(why) => {
                self.record_failure(ReportedHealth::PortOnly, why, false, thresholds.fall);
            }
        }
        self.verdict != before
    }

    /// Takes a verdict of other members, which counts at once.
    pub fn relayed(&mut self, result: ProbeResult) {
        *self = Self::default();
        // The first result decides.
        self.probed(result, Thresholds::new(1, 1));
        self.latency = None;
    }

    fn record_success(&mut self, latency: Duration, rise: u32) {
        self.failures = 0;
        self.successes = self.successes.saturating_add(1);
        self.latency = Some(latency);
        if !self.has_fallen() || self.successes >= rise {
            self.verdict = ReportedHealth::Up;
            self.why.clear();
        }
    }

    fn record_broker_report(&mut self, verdict: ReportedHealth, why: String) {
        self.failures = 0;
        self.successes = self.successes.saturating_add(1);
        self.verdict = verdict;
        self.why = why;
    }

    const fn has_fallen(&self) -> bool {
        matches!(self.verdict, ReportedHealth::Down | ReportedHealth::PortOnly)
    }

    /// `verdict` applies after `fall` failures in a row of any kind, so that a broker that dies is
    /// down equally fast if its API failed before.
    fn record_failure(&mut self, verdict: ReportedHealth, why: String, silent: bool, fall: u32) {
        self.successes = 0;
        self.failures_since_silent =
            if silent { 0 } else { self.failures_since_silent.saturating_add(1) };
        self.silent = silent
            || self.silent
                && self.verdict == ReportedHealth::Down
                && self.failures_since_silent < fall;
        self.failures = self.failures.saturating_add(1);
        if self.verdict == ReportedHealth::Unproven || self.has_fallen() || self.failures >= fall {
            self.verdict = verdict;
            self.why = why;
            self.latency = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::health::probe_verdict::*;

    /// u up, d draining, f full, p port only, x down: the verdict after each, as U D F P X, ? for
    /// unproven.
    fn check(results: &str, expected: &str) {
        let mut state = HealthState::default();
        let thresholds = Thresholds::new(2, 3);
        let mut verdicts = String::new();
        for result in results.chars() {
            let before = state.verdict();
            let changed = state.probed(
                match result {
                    'u' => ProbeResult::Up(Duration::from_millis(1)),
                    'd' => ProbeResult::Draining("evacuating".into()),
                    'f' => ProbeResult::Full("quota".into()),
                    'p' => ProbeResult::PortOnly("port 18083 refuses".into()),
                    _ => ProbeResult::Down("refused".into()),
                },
                thresholds,
            );
            assert_eq!(changed, state.verdict() != before, "{results}");
            assert_eq!(state.why().is_empty(), state.verdict() == ReportedHealth::Up, "{results}");
            verdicts.push(match state.verdict() {
                ReportedHealth::Unproven => '?',
                ReportedHealth::Up => 'U',
                ReportedHealth::Evacuating => 'D',
                ReportedHealth::Full => 'F',
                ReportedHealth::PortOnly => 'P',
                ReportedHealth::Down => 'X',
                other => panic!("{other:?} is no verdict of probes"),
            });
        }
        assert_eq!(verdicts, expected, "{results}");
    }

    #[test]
    fn first_result_decides() {
        check("u", "U");
        check("x", "X");
    }

    #[test]
    fn rise_and_fall_count_results_in_a_row() {
        check("uxxx", "UUUX");
        check("uxxuxxx", "UUUUUUX");
        check("xuxuu", "XXXXU");
    }

    #[test]
    fn a_brokers_own_report_counts_at_once_and_ends_with_the_next_success() {
        check("uduf", "UDUF");
        check("uffu", "UFFU");
        check("udxxx", "UDDDX");
        check("xdu", "XDU");
    }

    #[test]
    fn port_only_results_count_towards_fall_like_other_failures() {
        check("p", "P");
        check("uppp", "UUUP");
        check("uppx", "UUUX");
        check("uxxp", "UUUP");
        check("upppxp", "UUUPXP");
        check("pupuu", "PPPPU");
    }
}
