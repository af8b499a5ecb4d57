//! How a comeback reaches a held connection, and how its CONNECT waits for that connection's end.

use super::hold_news::HoldReporter;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::wills::HoldEnding;
use tidegate_tier::wills::table::{EntryNumber, Recognition};
use tokio::sync::oneshot;

/// The longest that a CONNECT waits for the end of its client's hold.
pub const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);

/// For this long after a stall of this process, a message that is read may have been waiting since
/// the stall.
pub(in crate::goodbye) const BACKLOG_TIME: Duration = Duration::from_secs(1);

/// What belongs to the holds among the entries of the table. It is under the table's lock.
#[derive(Default)]
pub(in crate::goodbye) struct HoldEnds {
    pub(in crate::goodbye) channels: BTreeMap<EntryNumber, HoldChannels>,
    /// Holds that end with the will, unless another member has their client, and since when.
    pub(in crate::goodbye) doubtful: Vec<(EntryNumber, Instant)>,
    pub(in crate::goodbye) stall: StallWatch,
    /// No client that comes back would find this process, so it begins no hold.
    pub(super) is_unreachable: bool,
    /// Set while the instance decides about the holds of this old process.
    pub(in crate::goodbye) mirror: Option<HoldReporter>,
}

pub(in crate::goodbye) struct HoldChannels {
    pub(super) ending: Option<oneshot::Sender<HoldEnding>>,
    /// Dropped when CONNECTs may go on; `None` from then on.
    pub(in crate::goodbye) waiters: Option<Vec<oneshot::Sender<Recognition>>>,
    /// When the hold runs out. `None` until the client has left.
    pub(in crate::goodbye) until: Option<Instant>,
    /// The broker. `None`: an old process has the connection.
    pub(in crate::goodbye) endpoint: Option<EndpointId>,
}

impl HoldChannels {
    pub(super) const fn new(
        ending: oneshot::Sender<HoldEnding>,
        endpoint: Option<EndpointId>,
    ) -> Self {
        Self { ending: Some(ending), waiters: Some(Vec::new()), until: None, endpoint }
    }

    /// Adds a CONNECT that waits for the end of the hold. `None`: it need not wait any more.
    pub(super) fn add_waiter(&mut self) -> Option<oneshot::Receiver<Recognition>> {
        let waiters = self.waiters.as_mut()?;
        let (waiter, ended) = oneshot::channel();
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(waiter);
        Some(ended)
    }
}

/// Notices that this process did not run for so long that a CONNECT has stopped waiting for it.
#[derive(Debug, Default)]
pub(in crate::goodbye) struct StallWatch {
    /// `None` while no will is held.
    ticked_at: Option<Instant>,
    resumed_at: Option<Instant>,
}

impl StallWatch {
    fn is_late(&self, now: Instant) -> bool {
        self.ticked_at.is_some_and(|at| now.saturating_duration_since(at) > RELEASE_TIMEOUT)
    }

    pub(in crate::goodbye) fn tick(&mut self, is_holding: bool, now: Instant) {
        if self.is_late(now) {
            self.resumed_at = Some(now);
        }
        self.ticked_at = is_holding.then_some(now);
    }

    /// Whether what is read now may have waited during a stall.
    pub(in crate::goodbye) fn has_stalled(&self, now: Instant) -> bool {
        self.is_late(now) || self.resumed_at.is_some_and(|at| now < at + BACKLOG_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_runtime::clock::now;

    #[test]
    fn a_stall_is_noticed_before_and_after_the_next_tick_and_a_pause_without_holds_is_none() {
        let (start, mut watch) = (now(), StallWatch::default());
        let at = |ms| start + Duration::from_millis(ms);
        watch.tick(true, at(0));
        assert!(!watch.has_stalled(at(100)) && watch.has_stalled(at(3000)));
        watch.tick(false, at(3000));
        assert!(watch.has_stalled(at(3900)) && !watch.has_stalled(at(4000)));
        watch.tick(true, at(60_000));
        assert!(!watch.has_stalled(at(60_000)));
    }
}
