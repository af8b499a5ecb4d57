//! One endpoint of a pool: collects all verdicts on it, and publishes its view. `state` has the
//! rules between the two.

use super::good_probes::GoodProbes;
use super::limit::LimitWatch;
use super::newcomer::Newcomer;
use super::start::BrokerStart;
use super::state::Cause;
use super::streak::Streak;
use super::{Effects, Transition};
use crate::endpoint::{EndpointId, Target};
use crate::event::{PeerVerdict, ProbeResult};
use crate::health::failure_kind::FailureKind;
use crate::health::outlier::{Outlier, OutlierPhase, OutlierSettings};
use crate::health::probe_verdict::{HealthState, Thresholds};
use crate::health::routing::RoutingStanding;
use crate::health::slowness::ShareFactor;
use crate::health::snapshot::{EndpointSnapshot, EndpointState};
use crate::members::peer::ReportedHealth;
use crate::orders::Override;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is the finding of another source")]
pub(super) struct Candidate {
    pub(super) vanished: bool,
    /// Another address of the same name stands for the broker: see `address_pairs`.
    pub(super) is_spare_address: bool,
    pub(super) health: HealthState,
    pub(super) start: BrokerStart,
    /// The verdict of `health` comes from other members.
    pub(super) relayed: bool,
    pub(super) outlier: Outlier,
    /// The reports of the live members that have a verdict.
    pub(super) peers: PeerVerdict,
    rechecked_at: Option<Instant>,
    /// When the first probe after a good one ended.
    failing_since: Option<Instant>,
    /// The endpoint's share of new connections, and why it is reduced.
    pub(super) slowness: (ShareFactor, String),
    /// Whether the picker has found the endpoint silent.
    pub(super) is_silent: bool,
    /// The broker has accepted the last probe as a client.
    accepts_probe: bool,
    /// Failures of clients since the last success.
    pub(super) streak: Streak,
    pub(super) limit: LimitWatch,
    pub(super) good_probes: GoodProbes,
    pub(super) newcomer: Newcomer,
    /// What the routing probe means for it now.
    pub(super) standing: RoutingStanding,
    /// The cause of the last published state.
    pub(super) cause: Cause,
    /// The target from discovery, without an operator's changes.
    discovered: Target,
    set: Override,
    pub(super) view: EndpointSnapshot,
}

impl Candidate {
    pub(super) fn new(target: Target, set: Override, now: Instant) -> Self {
        Self {
            vanished: false,
            is_spare_address: false,
            health: HealthState::default(),
            start: BrokerStart::default(),
            relayed: false,
            outlier: Outlier::default(),
            peers: PeerVerdict::none(target.id),
            rechecked_at: None,
            failing_since: None,
            slowness: <(ShareFactor, String)>::default(),
            is_silent: false,
            accepts_probe: false,
            streak: Streak::default(),
            limit: LimitWatch::default(),
            good_probes: GoodProbes::default(),
            newcomer: Newcomer::default(),
            standing: RoutingStanding::Unjudged,
            cause: Cause::NoProbe,
            view: EndpointSnapshot::new(set.apply_to(&target), EndpointState::Unproven, now),
            discovered: target,
            set,
        }
    }

    pub(super) fn probed(&mut self, result: ProbeResult, thresholds: Thresholds, now: Instant) {
        if std::mem::take(&mut self.relayed) {
            // Other members' verdict does not count towards our own `rise` and `fall`.
            self.health = HealthState::default();
        }
        self.record_probe(&result, now);
        let was_down = self.is_down();
        if let Some(rise_time) = thresholds.rise_time {
            let verdict = self.health.verdict();
            let counted = self.start.probed(result, verdict, rise_time, thresholds.api_check, now);
            if let Some(result) = counted {
                self.judge(result, Thresholds { rise: 1, ..thresholds }, now);
            }
        } else {
            self.start = BrokerStart::default();
            self.judge(result, thresholds, now);
        }
        if was_down && self.health.verdict() == ReportedHealth::Up {
            self.end_outage(now);
        }
        if !self.is_suspect() {
            self.good_probes.restart();
        }
    }

    fn judge(&mut self, result: ProbeResult, thresholds: Thresholds, now: Instant) {
        let since = self.failing_since.filter(|_| self.health.is_failing()).unwrap_or(now);
        self.failing_since = Some(since);
        let fall = if self.start.is_starting() && self.health.is_refused() {
            // The MQTT port was closed at the last probe, so further ones would confirm nothing.
            1
        } else if now < since + thresholds.restart_time {
            u32::MAX
        } else {
            thresholds.fall
        };
        self.health.probed(result, Thresholds { fall, ..thresholds });
    }

    fn record_probe(&mut self, result: &ProbeResult, now: Instant) {
        self.accepts_probe = matches!(result, ProbeResult::Accepted(_));
        self.good_probes.record(result);
        self.outlier.probed(self.good_probes.is_last_good(), now);
    }

    /// Whether the endpoint's probes succeed, and it is shown as failing only because no client has
    /// come since the failures.
    pub(super) fn is_suspect(&self) -> bool {
        self.health.verdict() == ReportedHealth::Up
            && match self.outlier.phase() {
                OutlierPhase::Trial => true,
                OutlierPhase::In | OutlierPhase::Untried => self.streak.is_unreachable(),
                OutlierPhase::Ejected { .. } => false,
            }
    }

    /// Ends the suspicion if the broker has accepted a probe as a client, or its probes have
    /// succeeded for `window`. After a failed trial only the latter counts: a broker that fails
    /// each client must not look healthy between two of them.
    pub(super) fn weigh_probes(
        &mut self,
        has_pending: impl FnOnce() -> bool,
        settings: &OutlierSettings,
        now: Instant,
    ) {
        if !self.is_suspect() || has_pending() {
            return self.good_probes.restart();
        }
        let is_accepted = self.good_probes.is_accepted() && !self.outlier.has_failed_trial();
        // Otherwise the alert for a full broker would end between two clients of a quiet fleet.
        let longer = if self.outlier.stays_full() { settings.ejection_max } else { Duration::ZERO };
        let window = settings.window + longer;
        if is_accepted || self.good_probes.have_lasted(window, now) {
            self.outlier.end_trial();
            self.streak.hide();
        }
    }

    pub(super) fn is_untried(&self) -> bool {
        self.outlier.phase() == OutlierPhase::Untried
    }

    /// Failures of clients during the outage say nothing about the endpoint now.
    fn end_outage(&mut self, now: Instant) {
        let because = "its probes answer again";
        self.outlier.recover(because, now);
        // Even if such a sign was wrong before.
        self.outlier.readmit(because, now);
        self.streak.reset();
    }

    /// Whether the endpoint is listed, and its first probe has not ended.
    pub(super) fn is_unproven(&self) -> bool {
        !self.vanished && self.health.verdict() == ReportedHealth::Unproven
    }

    pub(super) fn is_down(&self) -> bool {
        self.health.verdict() == ReportedHealth::Down
    }

    /// Whether the endpoint is down, and its last probe succeeded.
    pub(super) const fn is_rising(&self) -> bool {
        self.health.is_rising() || self.start.is_rising()
    }

    /// Another endpoint is up again and no other takes clients. Where `rise` counts probes, one
    /// successful probe is enough. The time for which a broker has to answer is never shortened.
    pub(super) fn rise_with_others(&mut self, thresholds: Thresholds, now: Instant) {
        if self.vanished {
            return;
        }
        if self.health.is_rising() {
            self.health.rise();
            self.end_outage(now);
        } else if let Some(early) = self.start.early_answer.take() {
            self.probed(early.result, thresholds, now);
        }
    }

    /// When the broker will be up, if it has begun to answer at its MQTT port and goes on doing so.
    pub(super) fn rises_at(&self, cause: Cause) -> Option<Instant> {
        let early = self.start.early_answer.as_ref().filter(|_| cause == Cause::Probes)?;
        Some(early.rises_at)
    }

    /// Whether most other members report it as down.
    pub(super) fn is_down_for_peers(&self) -> bool {
        self.most_peers_report(|verdict| verdict.down)
    }

    /// Takes the verdict of the members that probe it for this one.
    pub(super) fn probed_by_peers(&mut self, result: ProbeResult, now: Instant) {
        self.relayed = true;
        self.start = BrokerStart::default();
        self.record_probe(&result, now);
        self.health.relayed(result);
    }

    /// Updates the target from discovery. Returns true if that changes the view.
    pub(super) fn on_discovered(&mut self, target: Target) -> bool {
        if std::mem::take(&mut self.vanished) {
            // Its probes may have stopped when it vanished, so their results are outdated.
            self.health = HealthState::default();
            self.newcomer = Newcomer::default();
        }
        self.discovered = target;
        self.update_target()
    }

    /// Applies an operator's settings. Returns true if that changes the view.
    pub(super) fn set(&mut self, set: Override) -> bool {
        self.set = set;
        self.update_target()
    }

    fn update_target(&mut self) -> bool {
        let target = self.set.apply_to(&self.discovered);
        let changed = self.view.target != target;
        self.view.target = target;
        changed
    }

    /// Takes the other members' reports. Returns true if the endpoint should be probed: more
    /// members than before report it as down, or fewer while this one does, or the number that
    /// sees it evacuate has changed.
    pub(super) fn apply_peer_verdict(&mut self, verdict: PeerVerdict) -> bool {
        let before = std::mem::replace(&mut self.peers, verdict);
        verdict.down > before.down
            || verdict.evacuating != before.evacuating
            || verdict.down < before.down && self.is_down()
    }

    /// Whether most live members report this. This one is among them, and does not.
    pub(super) fn most_peers_report(&self, count: fn(&PeerVerdict) -> u16) -> bool {
        u32::from(count(&self.peers)) * 2 > u32::from(self.peers.seen) + 1
    }

    /// Whether most members with a verdict see it evacuate, this one counted.
    fn is_evacuating_for_most(&self) -> bool {
        let own = !self.relayed && self.health.verdict() == ReportedHealth::Evacuating;
        let seen = u32::from(self.peers.seen) + u32::from(!self.relayed);
        (u32::from(self.peers.evacuating) + u32::from(own)) * 2 > seen
    }

    /// Whether the last requested probe is at least `gap` ago. If so, this counts as the next one.
    pub(super) fn recheck_due(&mut self, now: Instant, gap: Duration) -> bool {
        let due = self.rechecked_at.is_none_or(|at| now.duration_since(at) >= gap);
        if due {
            self.rechecked_at = Some(now);
        }
        due
    }

    fn failure(&self, cause: Cause) -> Option<FailureKind> {
        match cause {
            Cause::Probes if self.start.is_starting() => Some(FailureKind::Starting),
            Cause::Probes if self.health.is_refused() => Some(FailureKind::NotListening),
            Cause::Probes => Some(FailureKind::Other),
            Cause::PortOnly => Some(FailureKind::ApiClosed),
            Cause::Full => Some(FailureKind::Full),
            Cause::Failures | Cause::Trial => self.outlier.cause().map(FailureKind::from),
            _ => None,
        }
    }

    /// What this instance itself detects, for the other members. It excludes their reports, which
    /// would otherwise keep each other alive for ever.
    fn reported_health(&self) -> ReportedHealth {
        let is_ejected = matches!(self.outlier.phase(), OutlierPhase::Ejected { .. });
        match self.health.verdict() {
            // Kubernetes takes an evacuated pod out of DNS, and members that still list it need
            // this one's vote.
            ReportedHealth::Evacuating if !self.relayed => ReportedHealth::Evacuating,
            _ if self.vanished => ReportedHealth::Vanished,
            _ if self.relayed => ReportedHealth::Unproven,
            ReportedHealth::Unproven | ReportedHealth::Up | ReportedHealth::PortOnly
                if is_ejected =>
            {
                ReportedHealth::Ejected
            }
            ReportedHealth::Up
                if self.streak.published.is_some_and(|failing| failing.is_certain()) =>
            {
                ReportedHealth::Failing
            }
            verdict => verdict,
        }
    }

    /// Whether only the endpoint's ejection keeps it from taking new connections.
    pub(super) fn would_be_usable(&self, drains: &BTreeSet<EndpointId>) -> bool {
        self.cause(drains.contains(&self.view.target.id)) == Cause::Failures
    }

    /// Whether the view has to change, except for the latency.
    pub(super) fn has_changed(&self, drained: bool) -> bool {
        let (cause, view) = (self.cause(drained), &self.view);
        cause != self.cause
            || self.why(cause) != view.why
            || self.failure(cause) != view.failure
            || self.until(cause) != view.until
            || self.rises_at(cause) != view.rises_at
            || drained != view.drain
            || self.is_spare_address != view.is_spare_address
            || self.shows_silence(cause) != view.is_silent
            || (view.is_silent && self.accepts_probe) != view.is_silence_disputed
            || self.used_as(cause) != view.used_as
            || self.reported_health() != view.reported_health
            || self.is_last_resort(cause, drained) != view.last_resort
            || self.is_dead(cause) != view.dead_since.is_some()
            || (self.standing == RoutingStanding::CutOff) != view.cut_off_since.is_some()
            || self.is_evacuating_for_most() != view.evacuating_since.is_some()
            || self.peers.evacuating != view.evacuating_for_peers
            || self.streak.published != view.failing
            || self.limit.refusal() != view.refusal_at_limit
    }

    /// Whether the latency of its probes differs from the view.
    pub(super) fn latency_changed(&self) -> bool {
        differs_by_half(self.view.latency, self.health.latency())
    }

    fn until(&self, cause: Cause) -> Option<Instant> {
        match self.outlier.phase() {
            OutlierPhase::Ejected { until } if cause == Cause::Failures => Some(until),
            _ => None,
        }
    }

    fn shows_silence(&self, cause: Cause) -> bool {
        self.is_silent && cause.state() == EndpointState::HalfOpen
    }

    fn is_dead(&self, cause: Cause) -> bool {
        match cause {
            Cause::Probes => !self.relayed && !self.health.is_silent(),
            // DNS often drops a failed host before `on_down_grace` is over, and its clients still
            // have to move.
            Cause::Vanished => self.view.dead_since.is_some() && self.is_down(),
            _ => false,
        }
    }

    /// Updates the view, and adds what has changed.
    pub(super) fn refresh(&mut self, drained: bool, now: Instant, effects: &mut Effects) {
        if !self.has_changed(drained) && !self.latency_changed() {
            return;
        }
        let cause = self.cause(drained);
        let (former, from) = (self.cause, self.view.state);
        let (why, until) = (self.why(cause), self.until(cause));
        let (reported_health, latency) = (self.reported_health(), self.health.latency());
        let last_resort = self.is_last_resort(cause, drained);
        let is_silent = self.shows_silence(cause);
        let (is_dead, used_as) = (self.is_dead(cause), self.used_as(cause));
        let failure = self.failure(cause);
        let rises_at = self.rises_at(cause);
        let is_evacuating = self.is_evacuating_for_most();
        let view = &mut self.view;
        self.cause = cause;
        view.state = cause.state();
        let is_repetition = self.outlier.repeats_itself()
            && matches!(
                (former, cause),
                (Cause::Failures, Cause::Trial) | (Cause::Trial, Cause::Failures)
            );
        let is_news = view.state != from && !is_repetition;
        if is_news {
            view.since = now;
        }
        if self.health.verdict() == ReportedHealth::Up {
            view.first_up_at.get_or_insert(now);
        }
        // The state stays `down`, but the log would blame the closed port for the whole start.
        let begins_start = failure == Some(FailureKind::Starting) && view.failure != failure;
        view.why = why;
        view.failure = failure;
        view.until = until;
        view.rises_at = rises_at;
        view.drain = drained;
        view.is_spare_address = self.is_spare_address;
        view.reported_health = reported_health;
        view.last_resort = last_resort;
        view.used_as = used_as;
        view.is_silent = is_silent;
        view.is_silence_disputed = is_silent && self.accepts_probe;
        view.dead_since = is_dead.then(|| view.dead_since.unwrap_or(now));
        let is_cut_off = self.standing == RoutingStanding::CutOff;
        view.cut_off_since = is_cut_off.then(|| view.cut_off_since.unwrap_or(now));
        view.evacuating_since = is_evacuating.then(|| view.evacuating_since.unwrap_or(now));
        view.evacuating_for_peers = self.peers.evacuating;
        view.failing = self.streak.published;
        view.refusal_at_limit = self.limit.refusal();
        view.latency = latency;
        view.share = self.slowness.0;
        effects.changed = true;
        if is_news || begins_start {
            effects.transitions.push(Transition {
                endpoint: self.view.target.id,
                from: Some(from),
                to: Some(self.view.state),
                why: self.transition_reason(former, now),
            });
        }
    }

    /// What ended the endpoint's former state, for the log.
    fn transition_reason(&self, former: Cause, now: Instant) -> String {
        match (self.cause, self.view.until) {
            (Cause::Healthy, _) if former == Cause::Trial && self.is_untried() => {
                "its probes succeed, and no client has come to try it".to_owned()
            }
            (Cause::Healthy, _) => former.ended().to_owned(),
            (Cause::Failures, Some(until)) => {
                let left = until.saturating_duration_since(now).as_secs_f64();
                format!("for {left:.1} s: {}", self.view.why)
            }
            (Cause::NoProbe, _) if former == Cause::Vanished => former.ended().to_owned(),
            _ => self.view.why.clone(),
        }
    }
}

/// Whether the latency has changed by half. Each probe measures another one, and a snapshot for
/// each would wake all readers.
fn differs_by_half(published: Option<Duration>, measured: Option<Duration>) -> bool {
    match (published, measured) {
        (Some(published), Some(measured)) => {
            measured > published * 3 / 2 + Duration::from_millis(1)
                || published > measured * 3 / 2 + Duration::from_millis(1)
        }
        (None, None) => false,
        _ => true,
    }
}
