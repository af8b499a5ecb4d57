//! How a broker fails, in the few kinds that need different remedies. The problems decide by this,
//! and never by the words of a reason.

use crate::event::{CONNECTION_RATE_EXCEEDED, ConnectFailure, is_evacuation};
use serde::{Deserialize, Serialize};

/// How a broker fails its probes or its clients. Members send it to each other as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The broker's host refuses the connection, so the broker does not run.
    NotListening,
    /// The broker's MQTT port is open, and the API that is probed is not.
    ApiClosed,
    /// As [`Self::ApiClosed`], but in the first minute, in which the broker is down.
    Starting,
    /// The broker accepts the connection, and closes it without reading.
    Closes,
    /// The broker reads the CONNECT, and closes without a CONNACK.
    ClosesAfterConnect,
    /// The broker answers that it is full or busy.
    Full,
    /// The broker answers that clients connect too fast.
    RateExceeded,
    /// The broker does not answer, or not as a broker. Also a kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

impl From<ConnectFailure> for FailureKind {
    fn from(failure: ConnectFailure) -> Self {
        match failure {
            ConnectFailure::TcpRefused => Self::NotListening,
            ConnectFailure::ClosedUnread => Self::Closes,
            ConnectFailure::ClosedBeforeConnack => Self::ClosesAfterConnect,
            ConnectFailure::ConnackUnavailable(CONNECTION_RATE_EXCEEDED) => Self::RateExceeded,
            ConnectFailure::ConnackUnavailable(code) if !is_evacuation(code) => Self::Full,
            _ => Self::Other,
        }
    }
}
