//! When the clients of a pool go to its fallback pool, and when they come back.
//!
//! Probes alone do not decide: a broker can answer them and take no client. So clients that are not
//! served start the fallback, too, if `unserved` finds that they are more than one, and every
//! broker has failed them. After an outage, a client tries the pool before all come back. If no new
//! one comes, [`FallbackState::needs_trial_client`] requests one of those at the fallback.
//!
//! One broker that is up and has failed no client prevents the fallback, even if no client reaches
//! it: a backup, a broker whose own clients do not connect under strict affinity, or one that is
//! fuller than the broker at which all logins hang. In a chain of fallbacks, clients return to the
//! first pool that works again, even if that is not their own.

use super::snapshot::{EndpointSnapshot, EndpointState};
use super::unserved::{ClientRequest, REPORT_INTERVAL, UnservedCause, UnservedClients};
use std::time::{Duration, Instant};

/// Time for a client that was sent to try a pool to connect again, perhaps to another instance.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

/// A trial client that has been reported neither as served nor as unserved after this time has
/// left, or was closed.
const TRIAL_CLIENT_GONE_AFTER: Duration = REPORT_INTERVAL.saturating_mul(4);

/// `fallback_after` and `fallback_return` of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FallbackTimes {
    /// Clients go to the fallback when the pool has accepted none for this long.
    pub after: Duration,
    /// Brokers have to be up for this long before clients come back.
    pub back_after: Duration,
}

/// Where the clients of the pool are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FallbackPhase {
    /// To the pool's own brokers.
    #[default]
    Own,
    /// To the fallback.
    Fallback,
    /// To the fallback, except for those that try the pool's own brokers.
    Trial,
}

/// The state of a pool's best endpoint, in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PoolHealth {
    /// The endpoint takes no clients.
    #[default]
    Down,
    /// The endpoint was down, and has begun to answer. The fallback does not start meanwhile, or
    /// the time for which a broker has to answer would turn a short restart into an outage.
    Returning,
    /// The endpoint's first probe has not ended. That neither starts nor ends a fallback.
    Unproven,
    /// The endpoint is a last resort, such as one that leaves its probes unanswered.
    Doubtful,
    /// The endpoint passes its probes, but has failed a client, stalls, or has no room.
    Up,
    /// Nothing speaks against the endpoint: see [`crate::joining::failover::prevents_fallback`].
    Working,
}

impl PoolHealth {
    /// The health of a pool with these endpoints.
    pub fn of(endpoints: &[EndpointSnapshot]) -> Self {
        let of_one = |endpoint: &EndpointSnapshot| match endpoint.state {
            EndpointState::Up | EndpointState::Degraded | EndpointState::HalfOpen => Self::Up,
            _ if endpoint.last_resort => Self::Doubtful,
            EndpointState::Unproven => Self::Unproven,
            _ if endpoint.is_returning() => Self::Returning,
            _ => Self::Down,
        };
        endpoints.iter().map(of_one).max().unwrap_or_default()
    }
}

/// The state machine that decides where the clients of a pool are sent.
#[derive(Clone, Debug, Default)]
pub struct FallbackState {
    phase: FallbackPhase,
    health: PoolHealth,
    /// Since when endpoints are up, or down in the phase [`FallbackPhase::Own`].
    health_since: Option<Instant>,
    unserved: UnservedClients,
    /// Since when the clients show an outage.
    outage_since: Option<Instant>,
    /// When a client was last served in this phase.
    served_at: Option<Instant>,
    /// When a trial client arrived that has not been reported as unserved yet.
    tried_at: Option<Instant>,
    /// A trial client was denied in this phase.
    has_denial: bool,
    /// When a client was last sent to try the pool.
    sent_at: Option<Instant>,
    /// When clients last changed between own brokers and fallback.
    changed_at: Option<Instant>,
    /// The clients at the fallback have been called back since then.
    has_called_back: bool,
}

impl FallbackState {
    /// The state of a pool that has just got a fallback. An old process may have left clients
    /// there, which come back as after an outage.
    pub fn new(now: Instant) -> Self {
        Self { changed_at: Some(now), ..Self::default() }
    }

    /// The current phase.
    pub const fn phase(&self) -> FallbackPhase {
        self.phase
    }

    /// Whether the trial goes on because the brokers have denied its clients.
    pub const fn has_denial(&self) -> bool {
        self.has_denial
    }

    /// When clients last changed between own brokers and fallback.
    pub const fn changed_at(&self) -> Option<Instant> {
        self.changed_at
    }

    /// Whether a client that arrives now stays with the pool. On trial one does, and a second if
    /// the first is not served: otherwise one client that the brokers reject could keep all
    /// others at the fallback.
    pub fn accepts_client(&mut self, now: Instant) -> bool {
        match self.phase {
            FallbackPhase::Own => true,
            FallbackPhase::Fallback => false,
            // The trial has passed, and the next evaluation ends it.
            FallbackPhase::Trial if self.served_at.is_some() => true,
            FallbackPhase::Trial if self.is_tried(now) || self.shows_outage(now) => false,
            FallbackPhase::Trial => {
                self.tried_at = Some(now);
                true
            }
        }
    }

    fn is_tried(&self, now: Instant) -> bool {
        self.tried_at.is_some_and(|at| now < at + TRIAL_CLIENT_GONE_AFTER)
    }

    /// A broker has accepted a client. This also passes a trial for which there is no client, as
    /// none would be affected by a failure.
    pub fn record_served(&mut self, now: Instant) {
        self.unserved.clear();
        (self.outage_since, self.served_at) = (None, Some(now));
    }

    /// A broker has denied a client's login. That shows that the brokers answer. But it passes no
    /// trial, because they may have lost their passwords. Nor does it fail one, or a few devices
    /// with wrong passwords would keep the fleet at the fallback.
    pub fn record_denied(&mut self, now: Instant) {
        if self.phase == FallbackPhase::Trial {
            self.tried_at = None;
            self.has_denial = true;
        } else {
            self.record_served(now);
        }
    }

    /// A request has failed, or still waits. `is_connected`: its client has not closed the
    /// connection.
    pub fn record_unserved(
        &mut self,
        request: ClientRequest,
        cause: UnservedCause,
        is_connected: bool,
        now: Instant,
    ) {
        self.unserved.record(request, cause, is_connected, now);
        self.tried_at = None;
    }

    /// Whether the clients that are not served at present will start the fallback, if that lasts.
    pub fn shows_outage(&self, now: Instant) -> bool {
        self.unserved.outage_since(self.is_doubtful(), now).is_some()
    }

    fn is_doubtful(&self) -> bool {
        self.health == PoolHealth::Doubtful
    }

    /// Updates the phase and returns it. Call it at least every second.
    pub fn evaluate(
        &mut self,
        now: Instant,
        health: PoolHealth,
        times: FallbackTimes,
    ) -> FallbackPhase {
        let before = std::mem::replace(&mut self.health, health);
        if self.phase == FallbackPhase::Own && before == PoolHealth::Returning && health > before {
            // The clients that have waited for this broker need a moment to get in.
            self.record_served(now);
        }
        let phase = match self.phase {
            FallbackPhase::Own => {
                let is_down = self.has_lasted(health <= PoolHealth::Returning, times.after, now);
                let is_unserved = self.unserved_for(now) >= times.after;
                let is_spared = matches!(health, PoolHealth::Returning | PoolHealth::Working);
                if (is_down || is_unserved) && !is_spared {
                    FallbackPhase::Fallback
                } else {
                    FallbackPhase::Own
                }
            }
            FallbackPhase::Fallback => {
                if self.has_lasted(health >= PoolHealth::Doubtful, times.back_after, now) {
                    FallbackPhase::Trial
                } else {
                    FallbackPhase::Fallback
                }
            }
            FallbackPhase::Trial if health < PoolHealth::Doubtful => FallbackPhase::Fallback,
            FallbackPhase::Trial if self.served_at.is_some() => FallbackPhase::Own,
            FallbackPhase::Trial if self.unserved.has_failed_all(self.is_doubtful(), now) => {
                FallbackPhase::Fallback
            }
            FallbackPhase::Trial => FallbackPhase::Trial,
        };
        if phase != self.phase {
            self.enter(phase, now);
        }
        phase
    }

    fn has_lasted(&mut self, holds: bool, span: Duration, now: Instant) -> bool {
        self.health_since = holds.then(|| self.health_since.unwrap_or(now));
        self.health_since.is_some_and(|since| now >= since + span)
    }

    /// From the beginning of the outage to the last client that met it. Time without clients proves
    /// nothing.
    fn unserved_for(&mut self, now: Instant) -> Duration {
        // The requests that began the outage may have been replaced by later ones.
        let found = self.unserved.outage_since(self.is_doubtful(), now);
        let found = found.map(|since| since.max(self.served_at.unwrap_or(since)));
        self.outage_since = found.map(|since| self.outage_since.unwrap_or(since));
        let span = self.outage_since.zip(self.unserved.reported_at());
        span.map_or(Duration::ZERO, |(since, until)| until.saturating_duration_since(since))
    }

    /// Earlier outcomes do not apply to a new phase.
    fn enter(&mut self, phase: FallbackPhase, now: Instant) {
        let before = std::mem::take(self);
        (self.phase, self.health, self.sent_at) = (phase, before.health, before.sent_at);
        let is_change = before.phase == FallbackPhase::Own || phase == FallbackPhase::Own;
        self.changed_at = if is_change { Some(now) } else { before.changed_at };
    }

    /// Whether to disconnect one client at the fallback now, so that it tries the pool.
    pub fn needs_trial_client(&mut self, now: Instant, times: FallbackTimes) -> bool {
        let mut pause = times.after + RECONNECT_TIME;
        if self.unserved.has_failure() || self.has_denial {
            pause += times.back_after;
        }
        let is_due = self.phase == FallbackPhase::Trial
            && self.served_at.is_none()
            && !self.is_tried(now)
            && self.sent_at.is_none_or(|at| now >= at + pause);
        if is_due {
            self.sent_at = Some(now);
        }
        is_due
    }

    /// Whether to begin disconnecting all clients at the fallback now. True once after each outage.
    pub fn calls_back(&mut self, now: Instant, times: FallbackTimes) -> bool {
        self.phase == FallbackPhase::Own
            && self.changed_at.is_some_and(|at| now >= at + times.back_after)
            && !std::mem::replace(&mut self.has_called_back, true)
    }

    /// An old process has a client at the fallback, whose login may have ended after the others
    /// were called back.
    pub const fn record_inherited_client(&mut self) {
        self.has_called_back = false;
    }
}

/// Which connections have passed a pool on their way along a chain of fallbacks.
#[derive(Clone, Debug)]
pub struct FallbackChain {
    pool: String,
    /// The pools whose fallbacks lead to this pool.
    before: Vec<String>,
    /// This pool's fallback, the fallback of that, and so on.
    after: Vec<String>,
}

impl FallbackChain {
    /// The chains through `pool`. `links`: each pool that has a fallback, with that fallback.
    pub fn through(pool: &str, links: &[(&str, &str)]) -> Self {
        let next = |name: &&str| links.iter().find(|link| link.0 == *name).map(|link| link.1);
        let after = |name| std::iter::successors(next(&name), next).take(links.len());
        let before =
            links.iter().map(|link| link.0).filter(|name| after(*name).any(|one| one == pool));
        Self {
            pool: pool.to_owned(),
            before: before.map(str::to_owned).collect(),
            after: after(pool).map(str::to_owned).collect(),
        }
    }

    /// Whether a client that `current` serves instead of `first`, its original pool, has passed
    /// this pool.
    pub fn is_passed(&self, first: &str, current: &str) -> bool {
        let has = |names: &[String], name| names.iter().any(|one| one == name);
        first == self.pool || has(&self.before, first) && has(&self.after, current)
    }
}

#[cfg(test)]
#[path = "fallback_tests.rs"]
mod tests;
