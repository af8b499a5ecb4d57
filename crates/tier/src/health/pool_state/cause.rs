//! The causes of an endpoint's state.

use crate::health::snapshot::EndpointState;

/// In order of precedence: the first one that applies is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Vanished,
    /// Probes fail, those of this instance or of the members that probe for it.
    Probes,
    Operator,
    /// Its probe reports that it is evacuating.
    Evacuating,
    /// The probes of most other members do.
    EvacuatingElsewhere,
    /// Its probe reports that it is full.
    Full,
    /// It does not exchange messages with its cluster.
    CutOff,
    /// Ejected because of clients' failures.
    Failures,
    /// It is new, and the routing probe has not heard it in its cluster yet.
    Awaited,
    Trial,
    /// The MQTT port is open, and the API that is probed refuses connections.
    PortOnly,
    /// No probe has finished yet.
    NoProbe,
    /// Most of the other members report it as down.
    DownElsewhere,
    /// It leaves its CONNECTs unanswered. They are its trial.
    Silent,
    /// It is slower, busier or more loaded than the others.
    Slowness,
    Healthy,
}

impl Cause {
    pub(super) const fn state(self) -> EndpointState {
        match self {
            Self::Vanished => EndpointState::Vanished,
            Self::Probes => EndpointState::Down,
            Self::Operator | Self::Evacuating | Self::EvacuatingElsewhere => {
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
            Self::Trial => "a client got through on trial",
            Self::PortOnly => "its probe is answered again",
            Self::NoProbe => "its first probe answered",
            Self::DownElsewhere => "most instances no longer call it down",
            Self::Silent => "it answers again, or the next client is to try it",
            Self::Slowness => "as good as the others again",
            Self::Healthy => "",
        }
    }
}
