//! The phases of an instance, from serving to its exit.

use strum::IntoStaticStr;
use tokio::sync::watch;

/// The phase of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum InstancePhase {
    /// Serving.
    Ready,
    /// Shutting down: not ready any more, but still accepting for `drain.delay`.
    Leaving,
    /// Not accepting; waits for connections to end, then closes them.
    Draining,
    /// Closes the remaining connections and exits.
    Stopping,
}

impl InstancePhase {
    pub(crate) fn is_ready(self) -> bool {
        self == Self::Ready
    }

    /// The name in API and log.
    pub fn label(self) -> &'static str {
        self.into()
    }
}

pub(crate) type PhaseReceiver = watch::Receiver<InstancePhase>;
