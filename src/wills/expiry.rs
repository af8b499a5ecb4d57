//! Ends the holds of clients that stay away.
//!
//! A comeback can be lost, or reach a member that does not know the holder. So the members are asked for a client before its will is
//! published.

use super::{RELEASE_TIMEOUT, Wills, members};
use crate::clock::now;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_tier::wills::HoldEnding;
use tokio::time::sleep;

/// The interval of [`watch`] while wills are held, and while there are only other entries.
const TICK: Duration = Duration::from_millis(50);
const SLOW_TICK: Duration = Duration::from_secs(1);

/// How long after a stall a message may be from its time.
const BACKLOG_TIME: Duration = Duration::from_secs(1);

/// Most holds that end in one tick to make room for clients.
const YIELDED_MAX: usize = 64;

/// Each query makes the members visit all their connections, so there is a pause between two.
const QUERY_PAUSE: Duration = Duration::from_millis(250);

/// Notices that this process did not run for so long that a CONNECT has stopped waiting for it.
#[derive(Debug, Default)]
pub(super) struct StallWatch {
    /// `None` while no will is held.
    ticked_at: Option<Instant>,
    resumed_at: Option<Instant>,
}

impl StallWatch {
    fn is_late(&self, now: Instant) -> bool {
        self.ticked_at.is_some_and(|at| now.saturating_duration_since(at) > RELEASE_TIMEOUT)
    }

    fn tick(&mut self, is_holding: bool, now: Instant) {
        if self.is_late(now) {
            self.resumed_at = Some(now);
        }
        self.ticked_at = is_holding.then_some(now);
    }

    /// Whether what is read now may have waited during a stall.
    pub(super) fn has_stalled(&self, now: Instant) -> bool {
        self.is_late(now) || self.resumed_at.is_some_and(|at| now < at + BACKLOG_TIME)
    }
}

/// Decides how many holds end to make room for clients that wait for the instance's limit.
#[derive(Debug, Default)]
struct RoomMaker {
    /// The holds that are left if none ends for another reason; `None`: no client was waiting.
    expected: Option<usize>,
    yielded: usize,
}

impl RoomMaker {
    /// None while holds end by themselves: clients that come back free their own places. Otherwise twice as many in each tick, because
    /// the number of waiting clients is unknown.
    fn tick(&mut self, has_waiting_client: bool, held: usize) -> usize {
        let is_stuck = has_waiting_client && self.expected.is_some_and(|expected| held >= expected);
        self.yielded = if is_stuck { (self.yielded * 2).clamp(1, YIELDED_MAX) } else { 0 };
        self.expected = has_waiting_client.then(|| held.saturating_sub(self.yielded));
        self.yielded
    }
}

/// Watches for stalls, forgets old entries, and makes room for clients. Sleeps while the table is empty.
pub(super) async fn watch(wills: Arc<Wills>) {
    let mut room = RoomMaker::default();
    loop {
        let held = wills.held();
        let is_holding = held > 0;
        let is_empty = wills.change(|state| {
            state.stall.tick(is_holding, now());
            state.table.expire(now());
            state.table.is_empty()
        });
        let count = room.tick(is_holding && (wills.host.has_waiting_client)(), held);
        let oldest: Vec<_> = wills.state.lock().table.open_holds().take(count).collect();
        for number in oldest {
            wills.end(number, HoldEnding::Will);
        }
        if is_holding {
            sleep(TICK).await;
            continue;
        }
        tokio::select! {
            () = sleep(SLOW_TICK), if !is_empty => {}
            () = wills.signals.for_watch.notified() => {}
        }
    }
}

/// Ends doubtful holds: with a DISCONNECT if a member has the client, else with the will.
pub(super) async fn publish_doubtful(wills: Arc<Wills>) {
    loop {
        while wills.state.lock().doubtful.is_empty() {
            wills.signals.doubted.notified().await;
        }
        // After a stall, the comebacks that have waited or are repeated come first.
        let has_stalled = wills.state.lock().stall.has_stalled(now());
        sleep(if has_stalled { BACKLOG_TIME } else { TICK }).await;
        let (numbers, clients): (Vec<_>, Vec<_>) = {
            let state = &mut *wills.state.lock();
            let taken = state.doubtful.drain(..state.doubtful.len().min(members::CLIENTS_MAX));
            taken.map(|number| (number, state.table.keys_of(number))).unzip()
        };
        let mut connected = members::find_clients(&wills, &clients).await;
        // The replies may be from before a stall. Only once, so that a starved process still publishes wills.
        if !has_stalled && wills.state.lock().stall.has_stalled(now()) {
            sleep(BACKLOG_TIME).await;
            connected.extend(members::find_clients(&wills, &clients).await);
        }
        let mut published = BTreeMap::new();
        for (number, client) in numbers.into_iter().zip(clients) {
            if client.iter().any(|(key, _)| connected.contains(key)) {
                wills.end(number, HoldEnding::Disconnect);
            } else if let Some(pool) = wills.end(number, HoldEnding::Will) {
                *published.entry(pool).or_insert(0_u64) += 1;
            }
        }
        for (pool, wills) in published {
            tracing::info!(
                pool = &*pool,
                wills,
                "clients did not come back, so the brokers publish their wills"
            );
        }
        sleep(QUERY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_make_room_only_for_clients_that_keep_waiting_while_none_ends() {
        let mut room = RoomMaker::default();
        let ticks =
            [(false, 20), (true, 20), (true, 20), (true, 19), (true, 15), (true, 15), (false, 14)];
        assert_eq!(
            ticks.map(|(is_waiting, held)| room.tick(is_waiting, held)),
            [0, 0, 1, 2, 0, 1, 0]
        );
    }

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
