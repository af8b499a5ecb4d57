//! Remembers the brokers that have lost their clients and left DNS without a drain.
//!
//! In Docker and Kubernetes, a broker that crashes leaves DNS, so its pool forgets it and looks
//! healthy. This only feeds a warning, and has no effect on routing.

use super::snapshot::{EndpointState, PoolSnapshot};
use crate::endpoint::EndpointId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// After this time, the pool counts as smaller on purpose.
const REPORTED_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
struct KnownBroker {
    /// DNS no longer lists the broker. It leaves the pool with its last connection.
    is_vanished: bool,
    left_at: Option<Instant>,
    /// The broker's end needs no warning: it is drained, evacuated, replaced, or not from DNS.
    is_excused: bool,
    /// The broker is down. On a dead host it is the clients that close, so all ends of connections
    /// then count as losses.
    is_down: bool,
    /// When a client's connection last ended, if that was a loss.
    lost_at: Option<Instant>,
}

/// The brokers of one pool, and those that have left it lately.
#[derive(Debug, Default)]
pub struct Departures(BTreeMap<EndpointId, KnownBroker>);

impl Departures {
    /// Takes each new snapshot of the pool.
    pub fn observe(&mut self, pool: &PoolSnapshot, now: Instant) {
        let mut joined = 0;
        for view in &pool.endpoints {
            let is_new = |known: &KnownBroker| known.left_at.is_some() && known.loss(now).is_none();
            joined += usize::from(self.0.get(&view.id()).is_none_or(is_new));
            let broker = self.0.entry(view.id()).or_default();
            broker.is_vanished = view.state == EndpointState::Vanished;
            if !broker.is_vanished {
                broker.left_at = None;
                broker.is_down = view.state == EndpointState::Down;
                broker.is_excused &= broker.is_down;
            }
            broker.is_excused |=
                view.drain || view.evacuating_since.is_some() || view.target.name.is_empty();
        }
        let present: BTreeSet<_> = pool.endpoints.iter().map(|view| view.target.id).collect();
        self.0.retain(|id, broker| {
            present.contains(id) || now < *broker.left_at.get_or_insert(now) + REPORTED_FOR
        });
        // Each new broker replaces one that has failed, even if DNS lists both for a while.
        let mut failed: Vec<_> = self.0.values_mut().collect();
        failed.retain(|one| match one.left_at {
            Some(_) => one.loss(now).is_some(),
            None => !one.is_excused && (one.is_down || one.is_vanished),
        });
        failed.sort_by_key(|one| one.lost_at.is_none());
        failed.iter_mut().take(joined).for_each(|replaced| replaced.is_excused = true);
    }

    /// A client's connection to this broker has ended.
    pub fn record_end(&mut self, id: EndpointId, is_by_broker: bool, now: Instant) {
        if let Some(broker) = self.0.get_mut(&id) {
            broker.lost_at = (is_by_broker || broker.is_down).then_some(now);
        }
    }

    /// An operator has confirmed the pool as it is.
    pub fn dismiss(&mut self) {
        self.0.values_mut().for_each(|broker| broker.lost_at = None);
    }

    /// The brokers to warn of, and when each lost its last client.
    pub fn unreplaced(&self, now: Instant) -> Vec<(Instant, EndpointId)> {
        let left = self.0.iter().filter(|(_, one)| one.left_at.is_some());
        left.filter_map(|(id, one)| Some((one.loss(now)?, *id))).collect()
    }
}

impl KnownBroker {
    fn loss(&self, now: Instant) -> Option<Instant> {
        self.lost_at.filter(|at| !self.is_excused && now < *at + REPORTED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::start;
    use crate::health::snapshot::EndpointSnapshot;
    use EndpointState::{Down, Draining, Up, Vanished};
    use Step::{Cut, Leave, Pool, Reload, Wait};

    #[derive(Debug)]
    enum Step {
        Pool(&'static [(u16, EndpointState)]),
        Cut(u16),
        Leave(u16),
        Wait(u64),
        Reload,
    }

    fn id(port: u16) -> EndpointId {
        EndpointId(([10, 0, 0, 1], port).into())
    }

    /// Brokers 1 and 2 are up at first, and each step takes a second.
    #[track_caller]
    fn check(steps: &[Step], expected: &[u16]) {
        let mut departures = Departures::default();
        let mut now = start();
        for step in std::iter::once(&Pool(&[(1, Up), (2, Up)])).chain(steps) {
            now += Duration::from_secs(1);
            match *step {
                Pool(brokers) => {
                    let views = brokers.iter().map(|&(port, state)| {
                        let target = Target { name: "emqx".into(), ..Target::plain(id(port)) };
                        EndpointSnapshot {
                            drain: state == Draining,
                            ..EndpointSnapshot::new(target, state, now)
                        }
                    });
                    departures.observe(
                        &PoolSnapshot { endpoints: views.collect(), ..PoolSnapshot::default() },
                        now,
                    );
                }
                Cut(port) => departures.record_end(id(port), true, now),
                Leave(port) => departures.record_end(id(port), false, now),
                Wait(seconds) => now += Duration::from_secs(seconds),
                Reload => departures.dismiss(),
            }
        }
        let found: Vec<_> =
            departures.unreplaced(now).iter().map(|(_, id)| id.addr().port()).collect();
        assert_eq!(found, expected, "{steps:?}");
    }

    const ONLY_SECOND: Step = Pool(&[(2, Up)]);

    #[test]
    fn a_crash_is_reported_whether_dns_or_the_connections_show_it_first() {
        check(&[Cut(1), ONLY_SECOND], &[1]);
        check(&[Pool(&[(1, Vanished), (2, Up)]), Wait(3600), ONLY_SECOND, Cut(1)], &[1]);
        check(
            &[Pool(&[(1, Down), (2, Up)]), Pool(&[(1, Vanished), (2, Up)]), Leave(1), ONLY_SECOND],
            &[1],
        );
    }

    #[test]
    fn a_broker_that_was_drained_emptied_or_unused_is_not_reported() {
        check(&[Pool(&[(1, Down), (2, Up)]), ONLY_SECOND], &[]);
        check(&[Cut(1), Pool(&[(1, Vanished), (2, Up)]), Leave(1), ONLY_SECOND], &[]);
        check(
            &[
                Cut(1),
                Pool(&[(1, Draining), (2, Up)]),
                Cut(1),
                Pool(&[(1, Down), (2, Up)]),
                ONLY_SECOND,
            ],
            &[],
        );
    }

    #[test]
    fn the_warning_ends_with_a_return_a_replacement_a_reload_or_ten_minutes() {
        check(&[Cut(1), Cut(2), Pool(&[]), Pool(&[(1, Up)])], &[2]);
        check(&[Cut(1), Cut(2), Pool(&[(3, Up)])], &[2]);
        check(&[Cut(1), Pool(&[(1, Down), (3, Up)]), Pool(&[(3, Up)])], &[]);
        check(&[Pool(&[(1, Up), (3, Up)]), Cut(1), Pool(&[(3, Up)])], &[1]);
        check(&[Cut(1), Pool(&[(3, Up)]), Cut(3), Pool(&[(4, Up)])], &[]);
        check(
            &[Pool(&[(1, Down)]), Pool(&[(1, Vanished), (3, Up)]), Leave(1), Pool(&[(3, Up)])],
            &[],
        );
        check(&[Pool(&[(1, Vanished), (3, Up)]), Cut(1), Pool(&[(3, Up)])], &[]);
        // The replacement gets the address of a broker that was scaled in.
        check(&[Pool(&[(1, Up)]), Cut(1), ONLY_SECOND], &[]);
        check(&[Cut(1), ONLY_SECOND, Reload], &[]);
        check(&[Cut(1), ONLY_SECOND, Wait(597)], &[1]);
        check(&[Cut(1), ONLY_SECOND, Wait(598)], &[]);
    }
}
