//! The published state of a pool: immutable and numbered, for the admin API, metrics and health
//! checks.

use crate::balance::Eligibility;
use crate::endpoint::{BrokerName, EndpointId, Target};
use crate::event::{ConnectFailure, is_evacuation};
use crate::health::failure_kind::FailureKind;
use crate::health::routing::{ProbeObstacle, RoutingVerdict};
use crate::health::slowness::ShareFactor;
use crate::members::peer::ReportedHealth;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strum::{IntoStaticStr, VariantArray};

/// A pool at one point in time. Endpoints are sorted by id.
#[derive(Clone, Debug, Default)]
pub struct PoolSnapshot {
    /// Increases by one with every change.
    pub number: u64,
    /// The pool's name in the configuration.
    pub pool: String,
    /// All endpoints from discovery, and those that still have connections.
    pub endpoints: Vec<EndpointSnapshot>,
    /// What the routing probe has found.
    pub routing: Arc<RoutingVerdict>,
}

impl PoolSnapshot {
    /// The endpoints in discovery's answer.
    pub fn listed(&self) -> impl Iterator<Item = &EndpointSnapshot> {
        self.endpoints.iter().filter(|view| view.state != EndpointState::Vanished)
    }

    /// The endpoint with this id, even if it has vanished.
    pub fn endpoint(&self, id: EndpointId) -> Option<&EndpointSnapshot> {
        let position = self.endpoints.binary_search_by_key(&id, EndpointSnapshot::id).ok()?;
        self.endpoints.get(position)
    }

    /// Whether an endpoint is down, and no last resort. `None`: no probe of it has ended yet.
    pub fn is_down(&self, id: EndpointId) -> Option<bool> {
        let view = self.endpoint(id)?;
        let is_unprobed = view.state == EndpointState::Unproven
            && view.reported_health == ReportedHealth::Unproven;
        (!is_unprobed).then_some(view.state == EndpointState::Down && !view.last_resort)
    }

    /// The DNS name that has led to an endpoint. Empty if there is none.
    pub fn name_of(&self, id: EndpointId) -> String {
        let view = self.endpoints.iter().find(|view| view.id() == id);
        view.map(|view| view.target.name.clone()).unwrap_or_default()
    }

    /// The listed brokers that have a name of their own.
    pub fn broker_names(&self) -> BTreeMap<EndpointId, BrokerName> {
        let brokers = self.listed().filter(|view| !view.is_spare_address);
        BrokerName::of_each(brokers.map(|view| &view.target))
    }

    /// The brokers at which the routing probe cannot work. One that is being evacuated or is full
    /// refuses everybody, which is no news.
    pub fn routing_obstacles(&self) -> impl Iterator<Item = (&EndpointSnapshot, ProbeObstacle)> {
        let views = self.endpoints.iter();
        let open = views
            .filter(|view| !matches!(view.state, EndpointState::Draining | EndpointState::Full));
        let found = open.filter_map(|view| Some((view, *self.routing.obstacles.get(&view.id())?)));
        // A refusal from an evacuation stands until the probe's next round, when the broker is long
        // up again.
        found.filter(|(_, obstacle)| !matches!(obstacle, ProbeObstacle::Unavailable(code) if is_evacuation(*code)))
    }
}

/// One endpoint in a snapshot.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent findings")]
pub struct EndpointSnapshot {
    /// The target from discovery, with the operators' changes.
    pub target: Target,
    /// Whether the endpoint takes new connections, and why.
    pub state: EndpointState,
    /// When the state began.
    pub since: Instant,
    /// When the state ends by itself, as an ejection does.
    pub until: Option<Instant>,
    /// When the endpoint will be up, if it is down and has begun to answer at its MQTT port.
    pub rises_at: Option<Instant>,
    /// The reason, for messages, without times, which [`EndpointSnapshot::explain`] adds. Empty
    /// when up.
    pub why: String,
    /// The failure behind the state, if there is one.
    pub failure: Option<FailureKind>,
    /// When the endpoint was first up in this process.
    pub first_up_at: Option<Instant>,
    /// The last attempts of clients, if they failed, whatever the state is.
    pub failing: Option<FailureStreak>,
    /// How the endpoint refuses clients, if its latest failures were those of a broker at a limit.
    /// Unlike `failing`, this outlasts a success.
    pub refusal_at_limit: Option<ConnectFailure>,
    /// Drained by an operator, on this member or another.
    pub drain: bool,
    /// The endpoint's name has two addresses, and with strict affinity the other one stands for
    /// the broker.
    pub is_spare_address: bool,
    /// What this instance itself detects, which it reports to the other members.
    pub reported_health: ReportedHealth,
    /// Since when this instance's own probes have clearly shown it as down.
    pub dead_since: Option<Instant>,
    /// Since when the routing probe has found it outside its cluster, whatever its state.
    pub cut_off_since: Option<Instant>,
    /// Since when the endpoint has been seen to evacuate, whatever its state; see
    /// [`EndpointSnapshot::confirmed_evacuation`].
    pub evacuating_since: Option<Instant>,
    /// Other members that see it evacuate.
    pub evacuating_for_peers: u16,
    /// The endpoint takes no new connections, but only because of other members' reports, an
    /// ejection, or because it is full, is cut off, does not reply to probes or clients, or has
    /// only its port open. It is therefore tried when no better endpoint is available.
    pub last_resort: bool,
    /// The endpoint is half-open, and answers no client; see
    /// [`SILENT_AFTER`](crate::balance::SILENT_AFTER).
    pub is_silent: bool,
    /// The endpoint is silent, but accepts the login of its probe. Perhaps it only leaves a few
    /// clients unanswered.
    pub is_silence_disputed: bool,
    /// How the picker uses it, where that does not follow from the state: after a trial, and
    /// before its first probe has ended.
    pub used_as: Option<Eligibility>,
    /// Response time of the last successful probe.
    pub latency: Option<Duration>,
    /// The endpoint's share of new connections.
    pub share: ShareFactor,
}

impl EndpointSnapshot {
    /// An endpoint of which nothing more is known.
    pub const fn new(target: Target, state: EndpointState, since: Instant) -> Self {
        Self {
            target,
            state,
            since,
            until: None,
            rises_at: None,
            why: String::new(),
            failure: None,
            first_up_at: None,
            failing: None,
            refusal_at_limit: None,
            drain: false,
            is_spare_address: false,
            reported_health: ReportedHealth::Unproven,
            dead_since: None,
            cut_off_since: None,
            evacuating_since: None,
            evacuating_for_peers: 0,
            last_resort: false,
            is_silent: false,
            is_silence_disputed: false,
            used_as: None,
            latency: None,
            share: ShareFactor::WHOLE,
        }
    }

    /// Whether the endpoint's connections may be closed without an operator, if it stays as it is
    /// for long enough.
    pub fn may_lose_clients(&self) -> bool {
        self.state == EndpointState::Vanished
            || self.dead_since.or(self.cut_off_since).or(self.evacuating_since).is_some()
    }

    /// The endpoint's id.
    pub fn id(&self) -> EndpointId {
        self.target.id
    }

    /// How the picker may use it.
    pub const fn eligibility(&self) -> Eligibility {
        if let Some(eligibility) = self.used_as {
            return eligibility;
        }
        match self.state {
            _ if self.last_resort => Eligibility::LastResort,
            EndpointState::Up => Eligibility::Open,
            EndpointState::Degraded => Eligibility::Degraded(self.share),
            EndpointState::Unproven => Eligibility::Unproven,
            EndpointState::HalfOpen => Eligibility::Trial,
            EndpointState::Draining
            | EndpointState::Full
            | EndpointState::Ejected
            | EndpointState::Down
            | EndpointState::Vanished => Eligibility::Closed,
        }
    }

    /// Since when most members have seen it evacuate. Members report only their complaints, so
    /// `evacuating_since` alone cannot tell an instance without a tier from one that nobody
    /// agrees with. A vanished broker needs no second member, because only those that have
    /// connections there still probe it.
    pub fn confirmed_evacuation(&self, has_peers: bool) -> Option<Instant> {
        let is_vanished = self.state == EndpointState::Vanished;
        self.evacuating_since.filter(|_| !has_peers || is_vanished || self.evacuating_for_peers > 0)
    }

    /// Whether the endpoint serves clients, for readiness. An unproven endpoint does not count.
    pub const fn serves(&self) -> bool {
        !matches!(self.state, EndpointState::Unproven)
            && !matches!(self.eligibility(), Eligibility::Closed)
    }

    /// Whether the endpoint is about to take clients again.
    pub const fn is_returning(&self) -> bool {
        self.rises_at.is_some() && !self.drain
    }

    /// Why the endpoint is in its state, and for how long: "for 3 min: connection refused", "for
    /// another 32 s: ...". Empty for an endpoint that is up and does not fail.
    pub fn explain(&self, now: Instant) -> String {
        let for_how_long = |since: Instant| HumanDuration(now.saturating_duration_since(since));
        match (self.state, &self.failing, self.until) {
            (EndpointState::Up | EndpointState::Unproven, Some(failing), _) => {
                format!("for {}: {failing}", for_how_long(failing.since))
            }
            (EndpointState::Up, None, _) => String::new(),
            (_, _, Some(until)) => {
                let left = HumanDuration(until.saturating_duration_since(now));
                format!("for another {left}: {}", self.why)
            }
            (_, _, None) => format!("for {}: {}", for_how_long(self.since), self.why),
        }
    }
}

/// Consecutive failures of clients on one endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailureStreak {
    /// The number of failures, at least.
    pub attempts: u32,
    /// When the first one occurred.
    pub since: Instant,
    /// The failure of the last attempt.
    pub last: ConnectFailure,
}

/// This many in a row are no coincidence: a client that all brokers refuse gives up after about as
/// many attempts.
pub const FAILURE_STREAK_MIN: u32 = 5;

impl FailureStreak {
    /// Whether there are enough failures to blame more than one client.
    pub const fn is_certain(&self) -> bool {
        self.attempts >= FAILURE_STREAK_MIN
    }
}

impl fmt::Display for FailureStreak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.attempts, self.last.with_hint()) {
            (1, last) => write!(f, "the only attempt failed: {last}"),
            (attempts, last) => {
                write!(f, "{attempts} attempts or more failed in a row, last: {last}")
            }
        }
    }
}

/// Whether and why an endpoint takes new connections.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum EndpointState {
    /// New in the pool, without a finished probe, or not heard by the routing probe yet. It takes
    /// connections only when no proven endpoint does, backups aside.
    Unproven,
    /// Healthy.
    Up,
    /// Healthy, but slower, busier or more loaded than the others, so it gets fewer new
    /// connections; or a last resort with only its port open, or outside its cluster.
    Degraded,
    /// On trial after an ejection, or reported as down by most other members: one failure ejects
    /// it. Or silent, so that it gets fewer new connections.
    HalfOpen,
    /// Takes no new connections and keeps the existing ones, because of an operator or an
    /// evacuation.
    Draining,
    /// Reports that it is full.
    Full,
    /// Ejected because of clients' failures.
    Ejected,
    /// `fall` probes have failed in a row.
    Down,
    /// No longer in discovery's answer; it keeps its existing connections.
    Vanished,
}

impl EndpointState {
    /// Every state.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("all of them");

    /// The label in API, metrics and logs.
    pub fn label(self) -> &'static str {
        self.into()
    }
}

/// Shows a duration in its largest unit, rounded down: `0 s`, `59 s`, `2 min`, `36 h`, `3 d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HumanDuration(pub Duration);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        // Each unit begins at two, so that rounding hides less than half.
        match seconds {
            0..=119 => write!(f, "{seconds} s"),
            120..=7_199 => write!(f, "{} min", seconds / 60),
            7_200..=172_799 => write!(f, "{} h", seconds / 3_600),
            _ => write!(f, "{} d", seconds / 86_400),
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod tests {
    use crate::health::snapshot::*;

    #[test]
    fn an_explanation_gives_the_duration_and_omits_past_states() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let target = Target::plain(crate::fixtures::endpoint(1));
        let mut view = EndpointSnapshot::new(target, EndpointState::Down, start);
        view.why = "connection refused".to_owned();
        assert_eq!(view.explain(at(0)), "for 0 s: connection refused");
        assert_eq!(view.explain(at(200)), "for 3 min: connection refused");

        view.state = EndpointState::Ejected;
        view.until = Some(at(40));
        assert_eq!(view.explain(at(8)), "for another 32 s: connection refused");
        assert_eq!(view.explain(at(41)), "for another 0 s: connection refused");

        view.state = EndpointState::Up;
        (view.until, view.why) = (None, String::new());
        assert_eq!(view.explain(at(300)), "");
        view.failing = Some(FailureStreak {
            attempts: 20,
            since: at(250),
            last: ConnectFailure::ConnackUnavailable(0x9c),
        });
        assert_eq!(
            view.explain(at(300)),
            "for 50 s: 20 attempts or more failed in a row, last: evacuating: CONNACK 0x9c use another server"
        );
    }

    #[test]
    fn every_unit_begins_at_two_of_it() {
        for (milliseconds, expected) in [
            (0, "0 s"),
            (999, "0 s"),
            (119_999, "119 s"),
            (120_000, "2 min"),
            (7_199_000, "119 min"),
            (7_200_000, "2 h"),
            (172_799_000, "47 h"),
            (172_800_000, "2 d"),
        ] {
            let shown = HumanDuration(Duration::from_millis(milliseconds)).to_string();
            assert_eq!(shown, expected);
        }
    }
}
