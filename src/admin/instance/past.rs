//! The ended connections in the answer of `tidegate why`, and how far back they reach.

use std::cmp::Reverse;
use std::time::{Duration, Instant};
use tidegate_api::clients::{ClientView, MemoryView};
use tidegate_relay::relay::ConnectionView;
use tidegate_relay::relay::WorkerSlot;
use tidegate_runtime::clock::{now, wall_time};
use tidegate_tier::ends::{AnswerPlaces, EndReach};
use tidegate_tier::sort::SharedSort as _;

/// What makes ends alike, so that they take only a part of an answer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Repetition {
    /// One client with one close reason.
    Client(u64),
    /// Anybody can send certificates with a device's name, from any number of addresses.
    RefusedName(String),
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
        let mut places = AnswerPlaces::new(limit);
        registry.scan_ended(clock, |connection| {
            if let Some(ending) = connection.ending().filter(|_| matches(connection)) {
                let repetition = match connection.certificate().unverified_common_name {
                    Some(name) => Repetition::RefusedName(name.to_owned()),
                    None => Repetition::Client(connection.repetition_key(ending.reason)),
                };
                if places.take(repetition.clone()) {
                    found.push((ending.at, repetition, view(connection)));
                }
            }
            !places.is_done()
        });
        is_cut |= places.is_cut();
    }
    found.order_by_key(|(at, ..)| Reverse(*at));
    let mut places = AnswerPlaces::new(limit);
    found.retain(|(_, repetition, _)| places.take(repetition.clone()));
    (found.into_iter().map(|(.., client)| client).collect(), is_cut || places.is_cut())
}

/// How far back the instance remembers ended connections. `missed_at`: when an old process was last
/// found ended or out of reach, together with the past of its clients.
pub(super) fn memory(
    instance: &str,
    workers: &[WorkerSlot],
    missed_at: Option<Instant>,
) -> MemoryView {
    let of_workers = workers.iter().map(|worker| worker.registry.reach());
    let of_old_processes = missed_at.map(|at| EndReach { since: at, frequent_since: at });
    let reach = of_workers.chain(of_old_processes).reduce(EndReach::and);
    let unix_ms = |at: Instant| unix_ms_before(now().saturating_duration_since(at));
    MemoryView {
        instance: instance.to_owned(),
        since_ms: Some(unix_ms(reach.map_or_else(now, |reach| reach.since))),
        frequent_since_ms: reach
            .filter(|reach| reach.frequent_since > reach.since)
            .map(|reach| unix_ms(reach.frequent_since)),
    }
}

/// The wall time of what has happened so long ago, in Unix milliseconds.
pub(super) fn unix_ms_before(ago: Duration) -> u64 {
    u64::try_from(wall_time().saturating_sub(ago).as_millis()).unwrap_or(u64::MAX)
}
