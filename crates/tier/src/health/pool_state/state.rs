//! What an endpoint's state is, why, and which new clients it gets.
//!
//! What is known about a broker is of three kinds, and the kind decides how much it may do:
//!
//! - An **order** comes from an operator, and is followed.
//! - A **fact** was observed. It keeps new clients away while it holds. If it may be outdated, or
//!   is another member's, the broker is still a *last resort*, for clients that no other broker
//!   takes.
//! - A **guess** can be wrong about a healthy broker. It only gives the broker a smaller part of
//!   the new clients, never none. It holds no client back, and closes no connection.
//!
//! | state | kind | what is known | new clients | found by |
//! |---|---|---|---|---|
//! | `vanished` | fact | discovery no longer lists it | none | discovery |
//! | `down` | fact | its probes fail | none; last resort if its port accepts | `probe_verdict` |
//! | `down` | fact | its MQTT port is open, and its API is not yet | none, for a minute at most | `start` |
//! | `down` | fact | it was down, and has answered for too short a time | none | `start` |
//! | `draining` | order, fact | an operator drains it, or it evacuates | none; last resort if only others see that | orders, probes |
//! | `full` | fact | it refuses the probe as full | last resort | `probe_verdict` |
//! | `degraded` | fact | it is cut off from its cluster, or its API is closed | last resort | `routing`, probes |
//! | `ejected` | fact | it has failed several clients that other brokers accepted | last resort | `outlier` |
//! | `draining` | fact | with strict affinity, its name has another address | none | `address_pairs` |
//! | `unproven` | fact | no probe has answered yet | after the proven ones | `newcomer` |
//! | `half_open` | fact | an ejection is over, or most members call it down | its share; one failure ejects it | `outlier` |
//! | `half_open` | guess | it has answered no client for 5 s | half to an eighth of its share | `balance::silence` |
//! | `degraded` | guess | it is slower or more loaded than the others | three quarters to a quarter | `slowness` |
//! | `up` | guess | its logins keep failing | its even turn at most | `balance::failed_logins` |
//! | `up` | | none of this | its share | |
//!
//! [`Candidate::cause`] decides between them. The manual lists the states in
//! docs/troubleshooting.md.

use super::candidate::Candidate;
use super::newcomer::Newcomer;
use super::takes_connections;
use crate::balance::{Eligibility, Listing, SILENT_AFTER};
use crate::endpoint::{BrokerName, EndpointId, Target};
use crate::health::outlier::OutlierPhase;
use crate::health::routing::RoutingStanding;
use crate::health::slowness::ShareFactor;
use crate::health::snapshot::EndpointState;
use crate::members::peer::ReportedHealth;
use std::collections::BTreeSet;

/// Why an endpoint is in its state, in order of precedence: the first cause that applies is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Vanished,
    /// Probes fail, those of this instance or of the members that probe for it.
    Probes,
    Operator,
    /// The endpoint's probe reports that it is evacuating.
    Evacuating,
    /// The probes of most other members do.
    EvacuatingElsewhere,
    /// The endpoint's probe reports that it is full.
    Full,
    /// The endpoint does not exchange messages with its cluster.
    CutOff,
    /// Ejected because of clients' failures.
    Failures,
    /// Another address of the same name stands for the broker.
    SpareAddress,
    /// The endpoint is new, and the routing probe has not heard it in its cluster yet.
    Awaited,
    Trial,
    /// The MQTT port is open, and the API that is probed refuses connections.
    PortOnly,
    /// No probe has finished yet.
    NoProbe,
    /// Most of the other members report it as down.
    DownElsewhere,
    /// The endpoint leaves its CONNECTs unanswered.
    Silent,
    /// The endpoint is slower or more loaded than the others.
    Slowness,
    Healthy,
}

impl Cause {
    pub(super) const fn state(self) -> EndpointState {
        match self {
            Self::Vanished => EndpointState::Vanished,
            Self::Probes => EndpointState::Down,
            Self::Operator | Self::Evacuating | Self::EvacuatingElsewhere | Self::SpareAddress => {
                EndpointState::Draining
            }
            Self::Full => EndpointState::Full,
            Self::Failures => EndpointState::Ejected,
            Self::Trial | Self::DownElsewhere | Self::Silent => EndpointState::HalfOpen,
            Self::NoProbe | Self::Awaited => EndpointState::Unproven,
            Self::CutOff | Self::PortOnly | Self::Slowness => EndpointState::Degraded,
            Self::Healthy => EndpointState::Up,
        }
    }

    /// What ended this cause, for the log line of an endpoint that is up again.
    pub(super) const fn ended(self) -> &'static str {
        match self {
            Self::Vanished => "in discovery's answer again",
            Self::Probes => "its probes answer again",
            Self::Operator => "no longer drained by an operator",
            Self::Evacuating => "its probe no longer sees it evacuate",
            Self::EvacuatingElsewhere => "most instances no longer see it evacuate",
            Self::Full => "its probe found room again",
            Self::CutOff => "the routing probe no longer finds it outside its cluster",
            Self::Awaited => "the routing probe no longer waits for it",
            Self::Failures => "its ejection is over",
            Self::SpareAddress => "the other address of its name no longer gets its clients",
            Self::Trial => "a client got through on trial",
            Self::PortOnly => "its probe is answered again",
            Self::NoProbe => "its first probe answered",
            Self::DownElsewhere => "most instances no longer call it down",
            Self::Silent => "it answers again",
            Self::Slowness => "as good as the others again",
            Self::Healthy => "",
        }
    }
}

impl Candidate {
    pub(super) fn cause(&self, drained: bool) -> Cause {
        match self.verdict(drained) {
            Cause::Healthy | Cause::Slowness if self.is_silent => Cause::Silent,
            cause => cause,
        }
    }

    /// The cause apart from silence, which the picker applies by itself.
    fn verdict(&self, drained: bool) -> Cause {
        let verdict = self.health.verdict();
        if self.vanished {
            Cause::Vanished
        } else if verdict == ReportedHealth::Down {
            Cause::Probes
        } else if drained {
            Cause::Operator
        } else if verdict == ReportedHealth::Evacuating {
            Cause::Evacuating
        } else if self.most_peers_report(|verdict| verdict.evacuating) {
            Cause::EvacuatingElsewhere
        } else if verdict == ReportedHealth::Full {
            Cause::Full
        } else if self.standing == RoutingStanding::CutOff {
            Cause::CutOff
        } else if matches!(self.outlier.phase(), OutlierPhase::Ejected { .. }) {
            Cause::Failures
        } else if self.is_spare_address {
            Cause::SpareAddress
        } else if self.standing == RoutingStanding::Awaited && verdict == ReportedHealth::Up {
            Cause::Awaited
        } else if self.outlier.phase() == OutlierPhase::Trial {
            Cause::Trial
        } else if verdict == ReportedHealth::PortOnly {
            Cause::PortOnly
        } else if verdict == ReportedHealth::Unproven {
            Cause::NoProbe
        } else if self.is_down_for_peers() {
            Cause::DownElsewhere
        } else if self.slowness.0 != ShareFactor::WHOLE {
            Cause::Slowness
        } else {
            Cause::Healthy
        }
    }

    /// A description of the cause, without times.
    pub(super) fn why(&self, cause: Cause) -> String {
        let peers = &self.peers;
        match cause {
            Cause::Vanished => "no longer in discovery's answer".to_owned(),
            Cause::Probes if self.rises_at(cause).is_some() => {
                "answers again, but may still be starting".to_owned()
            }
            Cause::Probes | Cause::Evacuating | Cause::Full | Cause::PortOnly => {
                self.health.why().to_owned()
            }
            Cause::Operator => "drained by an operator".to_owned(),
            Cause::EvacuatingElsewhere => {
                format!("evacuating, as {} of {} other instances see", peers.evacuating, peers.seen)
            }
            Cause::CutOff => "does not exchange messages with its cluster".to_owned(),
            Cause::Awaited => "has not exchanged messages with its cluster yet".to_owned(),
            Cause::Failures => self.outlier.why().to_owned(),
            Cause::SpareAddress => "the other address of its name gets its clients".to_owned(),
            Cause::Trial => self.outlier.why_on_trial(),
            Cause::NoProbe => "no probe has answered yet".to_owned(),
            Cause::DownElsewhere => format!(
                "{} of {} instances call it down, this one does not",
                peers.down,
                u32::from(peers.seen) + 1
            ),
            Cause::Silent => format!(
                "has answered no client for {} s or more, and gets fewer new clients until it does",
                SILENT_AFTER.as_secs()
            ),
            Cause::Slowness => {
                let percent = self.slowness.0.share() * 100.0;
                format!("{percent:.0} % of its share: {}", self.slowness.1)
            }
            Cause::Healthy => String::new(),
        }
    }

    /// Whether the endpoint is tried when no better endpoint is available. A silent one also gets
    /// its part before that.
    pub(super) fn is_last_resort(&self, cause: Cause, drained: bool) -> bool {
        match cause {
            Cause::Probes if self.start.keeps_down() => false,
            Cause::Probes => !drained && (self.relayed || self.health.is_silent()),
            Cause::Evacuating => self.relayed,
            // A full broker may have capacity again before the next probe. One with only its port
            // open may be healthy or evacuating, which only its API could report.
            Cause::Full
            | Cause::CutOff
            | Cause::EvacuatingElsewhere
            | Cause::Failures
            | Cause::PortOnly
            | Cause::Silent => true,
            _ => false,
        }
    }

    /// Whether the endpoint takes new connections now, regardless of the published view.
    pub(super) fn is_usable(&self, drains: &BTreeSet<EndpointId>) -> bool {
        let cause = self.cause(drains.contains(&self.view.target.id));
        !matches!(cause, Cause::CutOff | Cause::PortOnly | Cause::Silent)
            && takes_connections(cause.state())
    }

    /// How the picker uses the endpoint, where its state does not say so.
    pub(super) fn used_as(&self, cause: Cause) -> Option<Eligibility> {
        match cause {
            Cause::NoProbe if self.newcomer == Newcomer::Overtaken => Some(Eligibility::Open),
            // Probes have ended its trial, but its first client still decides.
            Cause::Healthy | Cause::Slowness if self.is_untried() => Some(Eligibility::Trial),
            _ => None,
        }
    }

    /// What the picker needs to know.
    pub(super) fn listing(&self, name: Option<BrokerName>) -> Listing {
        // The picker ends a silence with the first answer, and does not wait for the next list.
        let eligibility = match self.cause {
            Cause::Silent if self.slowness.0 == ShareFactor::WHOLE => Eligibility::Open,
            Cause::Silent => Eligibility::Degraded(self.slowness.0),
            _ => self.view.eligibility(),
        };
        let Target { id, weight, priority, max_connections, .. } = self.view.target;
        let keeps_sticky_clients =
            matches!(self.cause, Cause::Full | Cause::Failures | Cause::PortOnly);
        Listing { id, name, weight, priority, max_connections, eligibility, keeps_sticky_clients }
    }
}
