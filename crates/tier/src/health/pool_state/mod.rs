//! The state of a pool's endpoints: takes discovery's answers, probe results, clients' failures,
//! operators' settings and reports of other members, and derives one state per endpoint, by the
//! rules in `state`, which is the file to read first.
//!
//! The actor in `pool` provides the clock and the queue. The picker has the connection counts,
//! which come in as [`EndpointTraffic`], read when the event is applied.

mod address_pairs;
mod candidate;
mod good_probes;
mod limit;
mod newcomer;
mod notice;
mod start;
mod state;
mod streak;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod tests;

use crate::balance::{EndpointTraffic, Listing};
use crate::endpoint::{BrokerName, EndpointId, Target};
use crate::event::{ConnectFailure, PeerVerdict, PoolEvent, ProbeResult};
use crate::health::outlier::{OutlierContext, OutlierPhase, OutlierSettings};
use crate::health::probe_verdict::Thresholds;
use crate::health::routing::{RoutingStanding, RoutingVerdict};
use crate::health::snapshot::{EndpointState, PoolSnapshot};
use crate::joining::failover::Destination;
use crate::orders::Override;
use address_pairs::{AddressPairs, BrokerAddressPair};
use candidate::Candidate;
pub use notice::Notice;
use notice::{NoticeState, POLL_INTERVAL};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of stored drains. They include endpoints that have vanished and may come back.
pub const DRAINS_MAX: usize = 1024;

/// Minimum time between two probes of an endpoint that failures request.
const RECHECK_GAP: Duration = Duration::from_millis(200);

/// How long a changed latency waits, to be published with all others: a snapshot for each would
/// wake all readers.
const LATENCIES_EVERY: Duration = Duration::from_secs(2);

/// The settings that the verdicts depend on.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolStateSettings {
    /// The pool's name.
    pub name: String,
    /// `rise` and `fall`.
    pub thresholds: Thresholds,
    /// Outlier detection.
    pub outlier: OutlierSettings,
    /// `affinity_strict`.
    pub is_affinity_strict: bool,
}

/// A change of an endpoint's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// `None`: new in the pool.
    pub from: Option<EndpointState>,
    /// `None`: removed, after its last connection.
    pub to: Option<EndpointState>,
    /// The reason, for messages.
    pub why: String,
}

/// What the caller has to do after an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The view has changed: publish the snapshot and update the picker.
    pub changed: bool,
    /// For the log.
    pub transitions: Vec<Transition>,
    /// For the log: problems that need an operator, and their end.
    pub notices: Vec<Notice>,
    /// Endpoints to probe at once.
    pub recheck: Vec<EndpointId>,
    /// Ejected endpoints, for the counter.
    pub ejected: Vec<EndpointId>,
    /// A drain that was not stored, because there are [`DRAINS_MAX`] already.
    pub drain_refused: Option<EndpointId>,
}

/// The state of all endpoints of one pool.
#[derive(Debug)]
pub struct PoolState {
    settings: PoolStateSettings,
    candidates: BTreeMap<EndpointId, Candidate>,
    address_pairs: AddressPairs,
    drains: BTreeSet<EndpointId>,
    /// Operators' settings, by id like the drains. Their number is bounded by the sender.
    overrides: BTreeMap<EndpointId, Override>,
    routing: Arc<RoutingVerdict>,
    notice_state: NoticeState,
    settled_at: Option<Instant>,
    /// A down endpoint has had a successful probe since `settled_at`, so the others may be back as
    /// well.
    is_any_rising: bool,
    latency_changed: bool,
    /// The result of [`PoolState::next_timer`], stored because it is needed after each event.
    timer: Option<Instant>,
    number: u64,
    rng: fastrand::Rng,
}

impl PoolState {
    /// A pool without endpoints.
    pub fn new(settings: PoolStateSettings, seed: u64) -> Self {
        let rng = fastrand::Rng::with_seed(seed);
        Self {
            settings,
            candidates: BTreeMap::new(),
            address_pairs: AddressPairs::default(),
            drains: BTreeSet::new(),
            overrides: BTreeMap::new(),
            routing: Arc::default(),
            notice_state: NoticeState::default(),
            settled_at: None,
            is_any_rising: false,
            latency_changed: false,
            timer: None,
            number: 0,
            rng,
        }
    }

    /// Replaces the settings.
    pub fn configure(&mut self, settings: PoolStateSettings) {
        self.settings = settings;
    }

    /// Applies an event. `traffic`: the picker's current counts, in any order.
    pub fn apply(
        &mut self,
        event: PoolEvent,
        traffic: &[EndpointTraffic],
        now: Instant,
    ) -> Effects {
        let mut effects = Effects::default();
        match event {
            PoolEvent::Resolved(targets) => self.resolved(targets, now, &mut effects),
            // `settle` follows below, whether this changes anything or not.
            PoolEvent::Probed(id, result) => {
                self.probed(id, result, now);
            }
            PoolEvent::ProbedByPeers(id, result) => {
                self.probed_by_peers(id, result, now);
            }
            // A probe still finds out whether the outage is really over.
            PoolEvent::ConnectFailed(id, _, started, _) if self.is_outdated(id, started) => {
                if let Some(candidate) = self.candidates.get_mut(&id)
                    && !candidate.vanished
                    && candidate.recheck_due(now, RECHECK_GAP)
                {
                    effects.recheck.push(id);
                }
            }
            PoolEvent::ConnectSuspected(id, _, started) if self.is_outdated(id, started) => {}
            PoolEvent::ConnectFailed(id, failure, _, client) => {
                let mut context = OutlierContext { client, ..self.outlier_context(id, traffic) };
                context.may_eject &= !self.candidates.get(&id).is_some_and(|one| {
                    let may_restart =
                        failure == ConnectFailure::TcpRefused || one.health.is_failing();
                    may_restart && self.is_waited_for(one)
                });
                self.connect_failed(id, failure, &context, now, &mut effects);
                effects.notices = self.record_failure(id, failure, traffic, now);
                if let Some(candidate) = self.candidates.get_mut(&id) {
                    candidate.limit.blamed(failure, now);
                }
            }
            PoolEvent::ConnectSuspected(id, failure, _) => {
                effects.notices = self.record_failure(id, failure, traffic, now);
            }
            PoolEvent::TrialPassed(id) => {
                if let Some(candidate) = self.candidates.get_mut(&id) {
                    candidate.outlier.trial_passed(now);
                }
                effects.notices.extend(self.record_success(id, now));
            }
            PoolEvent::AnsweredLate(id) => {
                if let Some(candidate) = self.candidates.get_mut(&id) {
                    candidate.outlier.answered_late(now);
                }
            }
            PoolEvent::Ejected(id, rest, why) => {
                let may_eject = self.outlier_context(id, traffic).may_eject;
                if may_eject && let Some(candidate) = self.candidates.get_mut(&id) {
                    let rest = rest.min(self.settings.outlier.ejection_max);
                    candidate.outlier.resume(now + rest, why);
                }
            }
            PoolEvent::ShareChanged(id, share, why) => {
                if let Some(candidate) = self.candidates.get_mut(&id) {
                    candidate.slowness = (share, why);
                }
            }
            PoolEvent::Drain(id, drain) => self.drain(id, drain, &mut effects),
            PoolEvent::Set(id, set) => effects.changed |= self.set(id, set),
            PoolEvent::PeerVerdicts(verdicts) => {
                self.apply_peer_verdicts(&verdicts, now, &mut effects);
            }
            PoolEvent::Routed(verdict) => {
                effects.changed |= self.routing != verdict;
                self.routing = verdict;
            }
        }
        self.settle(traffic, now, &mut effects);
        effects
    }

    /// Applies the passing of time: ends ejections, and removes vanished endpoints without
    /// connections.
    pub fn tick(&mut self, traffic: &[EndpointTraffic], now: Instant) -> Effects {
        let mut effects = Effects::default();
        self.settle(traffic, now, &mut effects);
        effects
    }

    /// Takes the result of a probe. `true`: call [`PoolState::tick`] to apply its consequences.
    /// With a thousand endpoints there are hundreds of probes a second, and few change
    /// anything.
    pub fn probed(&mut self, id: EndpointId, result: ProbeResult, now: Instant) -> bool {
        let mut thresholds = self.settings.thresholds;
        if !self
            .candidates
            .get(&id)
            .is_some_and(|one| one.health.is_failing() && self.is_waited_for(one))
        {
            thresholds.restart_time = Duration::ZERO;
        }
        let was_down = self.candidates.get(&id).is_some_and(Candidate::is_down);
        let is_rising = self.candidates.get(&id).is_some_and(Candidate::is_rising);
        // Its first answer has had the others probed, so they have begun to answer a moment later.
        // Wait for that moment, or all waiting clients would go to this one.
        if is_rising && thresholds.api_check.is_none() && self.leads_others_back(id) {
            thresholds.rise_time = thresholds.rise_time.map(|time| time + RECHECK_GAP);
        }
        let has_changed =
            self.update_candidate(id, |candidate| candidate.probed(result, thresholds, now));
        if !was_down {
            return has_changed;
        }
        // Endpoints that went down together usually come back together. Otherwise the first one
        // would get all clients, and keep them.
        let found = self.candidates.get(&id);
        self.is_any_rising |= found.is_some_and(Candidate::is_rising);
        if found.is_some_and(|found| !found.is_down()) && !self.has_other_usable(id) {
            for candidate in self.candidates.values_mut() {
                candidate.rise_with_others(self.settings.thresholds, now);
            }
        }
        has_changed || self.is_any_rising
    }

    /// Whether clients would wait for the endpoint, and not go to another broker: see
    /// [`crate::joining::failover`].
    fn is_waited_for(&self, candidate: &Candidate) -> bool {
        let Target { id, priority, .. } = candidate.view.target;
        let others = self.candidates.values().filter(|other| {
            other.view.id() != id && !other.health.is_failing() && other.is_usable(&self.drains)
        });
        let next = others.map(|other| other.view.target.priority.into()).min();
        let is_sticky = self.settings.is_affinity_strict && next.is_some();
        Destination::of(is_sticky, priority.into(), next) != Destination::SamePriority
            && !self.settings.thresholds.restart_time.is_zero()
    }

    /// Whether no other endpoint takes clients, and one has begun to answer.
    fn leads_others_back(&self, id: EndpointId) -> bool {
        let mut others = self.candidates.iter().filter(|(other, _)| **other != id);
        others.any(|(_, other)| other.is_rising()) && !self.has_other_usable(id)
    }

    fn has_other_usable(&self, id: EndpointId) -> bool {
        let mut others = self.candidates.iter().filter(|(other, _)| **other != id);
        others.any(|(_, candidate)| candidate.is_usable(&self.drains))
    }

    /// Takes a result like [`Self::probed`], from the members that probe the endpoint for this one.
    pub fn probed_by_peers(&mut self, id: EndpointId, result: ProbeResult, now: Instant) -> bool {
        self.update_candidate(id, |candidate| candidate.probed_by_peers(result, now))
    }

    fn update_candidate(&mut self, id: EndpointId, update: impl FnOnce(&mut Candidate)) -> bool {
        let drained = self.drains.contains(&id);
        let Some(candidate) = self.candidates.get_mut(&id) else {
            return false;
        };
        update(candidate);
        if candidate.latency_changed() && !self.latency_changed {
            self.latency_changed = true;
            let publish_at = self.settled_at.map(|at| at + LATENCIES_EVERY);
            self.timer = self.timer.into_iter().chain(publish_at).min();
        }
        candidate.has_changed(drained)
    }

    /// When to call [`PoolState::tick`] if there is no event before.
    pub const fn next_timer(&self) -> Option<Instant> {
        self.timer
    }

    fn find_timer(&self) -> Option<Instant> {
        let until =
            self.candidates.values().filter_map(|candidate| match candidate.outlier.phase() {
                OutlierPhase::Ejected { until } => Some(until),
                OutlierPhase::In | OutlierPhase::Trial | OutlierPhase::Untried => None,
            });
        // The last connection of a vanished endpoint may have ended as it vanished, which causes no
        // event. Nor do good probes, or the answer that ends a silence.
        let is_watched = |candidate: &Candidate| {
            candidate.vanished
                || candidate.is_silent
                || candidate.streak.is_reported()
                || candidate.is_suspect()
        };
        let waits =
            self.notice_state.blocked_at.is_some() || self.candidates.values().any(is_watched);
        let poll_at = self.settled_at.filter(|_| waits).map(|at| at + POLL_INTERVAL);
        let ends =
            self.candidates.values().flat_map(|one| [one.limit.ends_at(), one.start.probe_at]);
        until.chain(ends.flatten()).chain(poll_at).chain(self.notice_state.report_at).min()
    }

    /// The snapshot to publish.
    pub fn snapshot(&self) -> PoolSnapshot {
        PoolSnapshot {
            number: self.number,
            pool: self.settings.name.clone(),
            endpoints: self.candidates.values().map(|candidate| candidate.view.clone()).collect(),
            routing: Arc::clone(&self.routing),
        }
    }

    /// The endpoints in discovery's answer, sorted, for the picker.
    pub fn listings(&self) -> Vec<Listing> {
        let listed = || self.candidates.values().filter(|candidate| !candidate.vanished);
        let hashed =
            listed().filter(|one| self.settings.is_affinity_strict && !one.is_spare_address);
        let names = BrokerName::of_each(hashed.map(|candidate| &candidate.view.target));
        listed()
            .map(|candidate| candidate.listing(names.get(&candidate.view.id()).copied()))
            .collect()
    }

    fn resolved(&mut self, targets: Vec<Target>, now: Instant, effects: &mut Effects) {
        self.address_pairs.update(&targets);
        let mut targets: BTreeMap<EndpointId, Target> =
            targets.into_iter().map(|target| (target.id, target)).collect();
        for (id, candidate) in &mut self.candidates {
            match targets.remove(id) {
                Some(target) => effects.changed |= candidate.on_discovered(target),
                None => candidate.vanished = true,
            }
        }
        for (id, target) in targets {
            let why = match target.name.as_str() {
                "" => "listed in the configuration".to_owned(),
                name => format!("new in discovery's answer for {name}"),
            };
            let set = self.overrides.get(&id).copied().unwrap_or_default();
            let candidate = Candidate::new(target, set, now);
            effects.changed = true;
            effects.transitions.push(Transition {
                endpoint: id,
                from: None,
                to: Some(candidate.view.state),
                why,
            });
            self.candidates.insert(id, candidate);
        }
    }

    fn is_outdated(&self, id: EndpointId, started: Instant) -> bool {
        self.candidates.get(&id).is_some_and(|candidate| candidate.outlier.is_outdated(started))
    }

    fn connect_failed(
        &mut self,
        id: EndpointId,
        failure: ConnectFailure,
        context: &OutlierContext,
        now: Instant,
        effects: &mut Effects,
    ) {
        let Some(candidate) = self.candidates.get_mut(&id).filter(|candidate| !candidate.vanished)
        else {
            return;
        };
        if failure == ConnectFailure::Local {
            return;
        }
        let outlier = &self.settings.outlier;
        if candidate.outlier.failed(failure, context, outlier, now, &mut self.rng) {
            effects.ejected.push(id);
        }
        if candidate.recheck_due(now, RECHECK_GAP) {
            effects.recheck.push(id);
        }
    }

    fn outlier_context(&self, id: EndpointId, traffic: &[EndpointTraffic]) -> OutlierContext {
        let present = || self.candidates.values().filter(|candidate| !candidate.vanished);
        let ejected = present()
            .filter(|candidate| matches!(candidate.outlier.phase(), OutlierPhase::Ejected { .. }))
            .count();
        let own = traffic.iter().find(|endpoint| endpoint.id == id);
        OutlierContext {
            failures_in_row: own.map_or(u32::MAX, |endpoint| endpoint.failures_in_row),
            last_success: own.and_then(|endpoint| endpoint.last_success),
            may_eject: self.has_other_usable(id)
                && ejected < self.settings.outlier.ejected_max(present().count()),
            client: None,
            is_down_for_peers: self.candidates.get(&id).is_some_and(Candidate::is_down_for_peers),
        }
    }

    /// Stored by id, so that an endpoint that vanishes and returns is still drained.
    fn drain(&mut self, id: EndpointId, drain: bool, effects: &mut Effects) {
        if !drain {
            self.drains.remove(&id);
        } else if self.drains.len() < DRAINS_MAX || self.drains.contains(&id) {
            self.drains.insert(id);
        } else {
            effects.drain_refused = Some(id);
        }
    }

    /// Returns true if that changes the view.
    fn set(&mut self, id: EndpointId, set: Override) -> bool {
        if set == Override::default() {
            self.overrides.remove(&id);
        } else {
            self.overrides.insert(id, set);
        }
        let candidate = self.candidates.get_mut(&id);
        candidate.is_some_and(|candidate| candidate.set(set))
    }

    fn apply_peer_verdicts(
        &mut self,
        verdicts: &[PeerVerdict],
        now: Instant,
        effects: &mut Effects,
    ) {
        let verdicts = verdicts.iter().map(|verdict| (verdict.endpoint, *verdict));
        let verdicts: BTreeMap<_, _> = verdicts.collect();
        for (id, candidate) in &mut self.candidates {
            let verdict = verdicts.get(id).copied().unwrap_or_else(|| PeerVerdict::none(*id));
            if candidate.apply_peer_verdict(verdict)
                && !candidate.vanished
                && candidate.recheck_due(now, RECHECK_GAP)
            {
                effects.recheck.push(*id);
            }
        }
    }

    /// Updates everything that depends on other data, and collects the changes.
    fn settle(&mut self, traffic: &[EndpointTraffic], now: Instant, effects: &mut Effects) {
        for (id, candidate) in &mut self.candidates {
            candidate.outlier.tick(now);
            candidate.limit.tick(now);
            effects
                .recheck
                .extend(candidate.start.probe_at.take_if(|at| now >= *at).and(Some(*id)));
            candidate.is_silent = false;
            candidate.is_spare_address = false;
        }
        for silent in traffic.iter().filter(|endpoint| endpoint.overdue > 0) {
            if let Some(candidate) = self.candidates.get_mut(&silent.id) {
                candidate.is_silent = true;
            }
        }
        self.mark_spare_addresses();
        self.apply_standings();
        self.keep_one_usable(now);
        self.rank_newcomers();
        self.add_adopted(traffic, now, effects);
        self.remove_vanished(traffic, effects);
        effects.notices.extend(self.record_successes(traffic));
        for (id, candidate) in &mut self.candidates {
            let has_pending = || traffic.iter().any(|one| one.id == *id && one.pending > 0);
            candidate.weigh_probes(has_pending, &self.settings.outlier, now);
            candidate.refresh(self.drains.contains(id), now, effects);
        }
        effects.notices.extend(self.check_eligibility(now));
        if std::mem::take(&mut self.is_any_rising) {
            let dead = self.candidates.iter_mut().filter(|(_, candidate)| {
                !candidate.vanished && candidate.is_down() && !candidate.is_rising()
            });
            let due = dead.filter_map(|(id, candidate)| {
                candidate.recheck_due(now, RECHECK_GAP).then_some(*id)
            });
            effects.recheck.extend(due);
        }
        self.settled_at = Some(now);
        self.latency_changed = false;
        self.timer = self.find_timer();
        self.number += u64::from(effects.changed);
        self.check_invariants();
    }

    /// With strict affinity, the clients of a broker with two addresses go to the first one,
    /// unless only the second one is in service.
    fn mark_spare_addresses(&mut self) {
        if !self.settings.is_affinity_strict {
            return;
        }
        for BrokerAddressPair { first, second } in self.address_pairs.iter() {
            let has_moved = self.is_out_of_service(first) && !self.is_out_of_service(second);
            let spare = if has_moved { first } else { second };
            if let Some(candidate) = self.candidates.get_mut(&spare) {
                candidate.is_spare_address = true;
            }
        }
    }

    fn is_out_of_service(&self, id: EndpointId) -> bool {
        self.candidates.get(&id).is_none_or(|candidate| {
            let state = candidate.cause(self.drains.contains(&id)).state();
            matches!(state, EndpointState::Down | EndpointState::Draining)
        })
    }

    /// A new endpoint waits for the routing probe only while one that the probe has heard takes the
    /// clients.
    fn apply_standings(&mut self) {
        for (id, candidate) in &mut self.candidates {
            candidate.standing = self.routing.standing(*id);
        }
        let mut candidates = self.candidates.values();
        if !candidates
            .any(|one| one.standing == RoutingStanding::Heard && one.is_usable(&self.drains))
        {
            for awaited in
                self.candidates.values_mut().filter(|one| one.standing == RoutingStanding::Awaited)
            {
                awaited.standing = RoutingStanding::Unjudged;
            }
        }
    }

    /// Ends the ejections when no other endpoint is left, because of failed probes, silence or an
    /// operator.
    fn keep_one_usable(&mut self, now: Instant) {
        if self.candidates.values().any(|candidate| candidate.is_usable(&self.drains)) {
            return;
        }
        for candidate in self.candidates.values_mut() {
            if candidate.would_be_usable(&self.drains) {
                candidate.outlier.readmit("nothing else is left to use", now);
            }
        }
    }

    /// An earlier process may have connections to a broker that this one has never discovered.
    fn add_adopted(&mut self, traffic: &[EndpointTraffic], now: Instant, effects: &mut Effects) {
        for EndpointTraffic { id, .. } in traffic.iter().filter(|one| !one.listed && one.own > 0) {
            self.candidates.entry(*id).or_insert_with(|| {
                effects.changed = true;
                let set = self.overrides.get(id).copied().unwrap_or_default();
                let mut candidate = Candidate::new(Target::plain(*id), set, now);
                candidate.vanished = true;
                candidate
            });
        }
    }

    fn remove_vanished(&mut self, traffic: &[EndpointTraffic], effects: &mut Effects) {
        self.candidates.retain(|id, candidate| {
            let holds = || traffic.iter().any(|endpoint| endpoint.id == *id && endpoint.own > 0);
            if !candidate.vanished || holds() {
                return true;
            }
            effects.changed = true;
            effects.transitions.push(Transition {
                endpoint: *id,
                from: Some(candidate.view.state),
                to: None,
                why: "no longer in discovery's answer, no connection of this instance left".into(),
            });
            false
        });
    }

    /// Checks the invariants between two calls, in debug builds.
    pub fn check_invariants(&self) {
        debug_assert!(
            self.candidates.iter().all(|(id, candidate)| candidate.view.target.id == *id),
            "a candidate is stored under its own id"
        );
        debug_assert!(self.drains.len() <= DRAINS_MAX, "drains are bounded");
        debug_assert!(
            self.candidates.values().any(|candidate| candidate.is_usable(&self.drains))
                || !self
                    .candidates
                    .values()
                    .any(|candidate| candidate.would_be_usable(&self.drains)),
            "the last usable endpoint is not ejected"
        );
    }

    /// Whether an operator drained this endpoint, which need not be in the pool.
    pub fn is_drained(&self, id: EndpointId) -> bool {
        self.drains.contains(&id)
    }
}

/// Whether endpoints in this state take new connections.
pub const fn takes_connections(state: EndpointState) -> bool {
    matches!(
        state,
        EndpointState::Up
            | EndpointState::Degraded
            | EndpointState::HalfOpen
            | EndpointState::Unproven
    )
}
