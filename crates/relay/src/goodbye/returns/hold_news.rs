//! What an old process tells its instance about holds.

use std::time::{Duration, Instant};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::wills::ClientKeys;
use tidegate_tier::wills::table::{AwaitedSession, EntryNumber, HoldOutcome, RunningHold};

/// What an old process reports. The numbers are those of its own table.
#[derive(Clone, Debug)]
pub enum HoldNews {
    /// A hold has begun, or has got another end.
    Running {
        /// Identifies the hold.
        number: EntryNumber,
        /// Whose it is.
        hold: RunningHold,
        /// The broker.
        endpoint: EndpointId,
        /// When it runs out. `None`: the client has not left yet.
        until: Option<Instant>,
    },
    /// The broker is slow to close, and no CONNECT has to wait for that.
    Closing(EntryNumber),
    /// The broker's connection has ended.
    Ended(EntryNumber, Option<HoldOutcome>),
    /// The arguments of [`crate::goodbye::HoldTicket::report_departure`].
    Departed {
        /// The keys of the holds that the client may still end.
        keys: ClientKeys,
        /// When its connection began.
        connected_at: Instant,
        /// The time of its own hold.
        hold: Duration,
    },
    /// A client that `empty` has closed before the upgrade.
    Session(AwaitedSession),
}

/// Is called under the lock of the table, so it must not block.
pub(super) type HoldReporter = Box<dyn Fn(HoldNews) + Send + Sync>;
