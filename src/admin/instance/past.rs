//! The ended connections in the answer of `tidegate why`, and how far back they reach.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tidegate_api::clients::{ClientView, MemoryView};
use tidegate_relay::listener::WorkerSlot;
use tidegate_relay::relay::ConnectionView;
use tidegate_runtime::clock::{now, wall_time};
use tidegate_tier::ends::EndReach;
use tidegate_tier::sort::SharedSort as _;

/// Ends of one client for one reason take at most one in this many places of a response. A hundred
/// failed attempts would otherwise hide how the last good connection has ended.
const REPETITIONS_PART: usize = 5;

/// Fills the places of a response with ends, which are offered with the latest first.
struct Places {
    left: usize,
    repetitions_max: usize,
    repetitions: BTreeMap<u64, usize>,
    is_cut: bool,
}

impl Places {
    fn new(count: usize) -> Self {
        let repetitions_max = count.div_ceil(REPETITIONS_PART);
        Self { left: count, repetitions_max, repetitions: BTreeMap::new(), is_cut: false }
    }

    fn take(&mut self, repetition: u64) -> bool {
        let count = self.repetitions.entry(repetition).or_default();
        let has_room = self.left > 0 && *count < self.repetitions_max;
        if has_room {
            *count += 1;
            self.left -= 1;
        }
        self.is_cut |= !has_room;
        has_room
    }
}

/// Up to `limit` ended connections that match, the latest first, and whether more match.
pub(super) fn ended_clients(
    workers: &[WorkerSlot],
    limit: usize,
    matches: impl Fn(&ConnectionView<'_>) -> bool,
    view: impl Fn(&ConnectionView<'_>) -> ClientView,
) -> (Vec<ClientView>, bool) {
    let mut found = Vec::new();
    let mut is_cut = false;
    for WorkerSlot { registry, clock } in workers {
        let mut places = Places::new(limit);
        registry.scan_ended(clock, |connection| {
            if let Some(ending) = connection.ending().filter(|_| matches(connection)) {
                let repetition = connection.repetition_key(ending.reason);
                if places.take(repetition) {
                    found.push((ending.at, repetition, view(connection)));
                }
            }
            places.left > 0 || !places.is_cut
        });
        is_cut |= places.is_cut;
    }
    found.order_by_key(|(at, ..)| Reverse(*at));
    let mut places = Places::new(limit);
    found.retain(|(_, repetition, _)| places.take(*repetition));
    (found.into_iter().map(|(.., client)| client).collect(), is_cut || places.is_cut)
}

/// How far back the workers remember ended connections.
pub(super) fn memory(instance: &str, workers: &[WorkerSlot]) -> MemoryView {
    let reach = workers.iter().map(|worker| worker.registry.reach()).reduce(EndReach::and);
    let unix_ms = |at: Instant| unix_ms_before(now().saturating_duration_since(at));
    MemoryView {
        instance: instance.to_owned(),
        since_ms: reach.map(|reach| unix_ms(reach.since)),
        frequent_since_ms: reach
            .filter(|reach| reach.frequent_since > reach.since)
            .map(|reach| unix_ms(reach.frequent_since)),
    }
}

/// The wall time of what has happened so long ago, in Unix milliseconds.
pub(super) fn unix_ms_before(ago: Duration) -> u64 {
    u64::try_from(wall_time().saturating_sub(ago).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_leave_places_for_earlier_ends_of_another_kind() {
        let mut places = Places::new(10);
        let offered = [1; 50].into_iter().chain(2..20);
        let taken: Vec<_> = offered.filter(|repetition| places.take(*repetition)).collect();
        assert_eq!(taken, [1, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert!(places.is_cut);
    }
}
