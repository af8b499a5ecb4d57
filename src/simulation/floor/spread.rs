//! How uneven the brokers are, and how much of that their faults explain.
//!
//! Each two brokers are compared. A fault explains only the lead that one has gained while the
//! other refused clients, was silent or was slow. The rest is a measure of its own, because a flaw
//! of the balancing would vanish in the whole spread.

use crate::simulation::brokers::Link;
use crate::simulation::threads::Ms;
use std::collections::{BTreeMap, BTreeSet};

/// Why a broker may get fewer clients than another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Handicap {
    /// The broker really refuses clients, whatever the tier thinks.
    Refuses,
    /// The broker really hangs, or is slow.
    Delays,
    /// This instance rightly takes it for silent. That tells brokers apart that all have a fault.
    Silent(usize),
    /// This instance rightly takes the broker for slow.
    Slow(usize),
    /// This instance takes it for silent or slow, and it would answer a good client at once.
    Misjudged(usize),
}

impl Handicap {
    const fn is_misjudged(self) -> bool {
        matches!(self, Self::Misjudged(_))
    }
}

/// The greatest difference between the connections of two brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Spread {
    pub(super) whole: i32,
    pub(super) unexplained: i32,
}

impl Spread {
    pub(super) fn max(self, other: Self) -> Self {
        Self {
            whole: self.whole.max(other.whole),
            unexplained: self.unexplained.max(other.unexplained),
        }
    }
}

/// The handicaps of each broker through a play.
#[derive(Default)]
pub(super) struct Handicaps {
    brokers: usize,
    /// A wrong guess has to end within so many new connections. All wrong guesses together explain
    /// no greater lead than that.
    misjudged_max: usize,
    /// By broker: the connections that had been made when it was first misjudged, if it still is.
    misjudged_from: BTreeMap<usize, usize>,
    /// The brokers that have been slow. They catch up slowly, on purpose.
    slow: BTreeSet<usize>,
    /// In the order of time.
    samples: Vec<Sample>,
}

struct Sample {
    at: Ms,
    by_broker: Vec<Vec<Handicap>>,
}

/// An open connection, with the samples around its start and around its login.
struct Sampled<'a> {
    link: &'a Link,
    began: &'a [Sample],
    accepted: &'a [Sample],
}

/// A handicap that `behind` had in one of these samples, and `ahead` had not.
fn between(samples: &[Sample], ahead: usize, behind: usize) -> Option<Handicap> {
    let only_behind = |Sample { by_broker, .. }: &Sample| {
        by_broker[behind].iter().copied().find(|one| !by_broker[ahead].contains(one))
    };
    samples.iter().filter_map(only_behind).min()
}

impl Handicaps {
    pub(super) fn new(brokers: usize, misjudged_max: usize) -> Self {
        Self { brokers, misjudged_max, ..Self::default() }
    }

    /// `made`: all connections so far.
    pub(super) fn record(&mut self, now: Ms, made: usize, mut by_broker: Vec<BTreeSet<Handicap>>) {
        for (broker, own) in by_broker.iter_mut().enumerate() {
            if !own.iter().any(|one| one.is_misjudged()) {
                self.misjudged_from.remove(&broker);
            } else if made > *self.misjudged_from.entry(broker).or_insert(made) + self.misjudged_max
            {
                own.retain(|one| !one.is_misjudged());
            }
            if own.iter().any(|one| matches!(one, Handicap::Slow(_))) {
                self.slow.insert(broker);
            }
        }
        self.samples.push(Sample {
            at: now,
            by_broker: by_broker.into_iter().map(Vec::from_iter).collect(),
        });
    }

    /// The samples just before and after a moment. A burst can fall between two.
    fn around(&self, at: Ms) -> &[Sample] {
        let after = self.samples.partition_point(|sample| sample.at < at);
        &self.samples[after.saturating_sub(1)..self.samples.len().min(after + 1)]
    }

    /// `open`: all open connections, in the order in which they began. Those that began from
    /// `newcomers_at` on should have gone to the brokers that were behind.
    pub(super) fn spread(&self, open: &[Link], newcomers_at: Ms) -> Spread {
        let open: Vec<_> = open
            .iter()
            .map(|link| Sampled {
                link,
                began: self.around(link.began_at),
                accepted: self.around(link.accepted_at),
            })
            .collect();
        let free = open.iter().filter(|one| {
            one.link.began_at >= newcomers_at
                && one.began.iter().flat_map(|sample| &sample.by_broker).all(Vec::is_empty)
        });
        // All but one of the brokers may be behind.
        let made_up = free.count() / (self.brokers - 1);
        let pairs = (0..self.brokers)
            .flat_map(|ahead| (0..self.brokers).map(move |behind| (ahead, behind)));
        pairs
            .filter(|(ahead, behind)| ahead != behind)
            .map(|(ahead, behind)| {
                self.lead(&open, ahead, behind, newcomers_at, made_up.try_into().unwrap())
            })
            .fold(Spread::default(), Spread::max)
    }

    fn lead(
        &self,
        open: &[Sampled<'_>],
        ahead: usize,
        behind: usize,
        newcomers_at: Ms,
        made_up: i32,
    ) -> Spread {
        let misjudged_max = self.misjudged_max.try_into().unwrap();
        let mut whole = 0;
        let mut earned = 0;
        let mut misjudged = 0;
        let mut before_filling = 0;
        for Sampled { link, began, accepted } in open {
            if link.broker != ahead && link.broker != behind {
                continue;
            }
            let step = if link.broker == ahead { 1 } else { -1 };
            whole += step;
            // A broker can become full while a client waits for it.
            let handicap = between(began, ahead, behind).or_else(|| {
                between(accepted, ahead, behind).filter(|one| *one == Handicap::Refuses)
            });
            match handicap {
                Some(Handicap::Misjudged(_)) => misjudged += step,
                Some(_) => earned += step,
                None => {}
            }
            // A gap that was filled explains no later one.
            earned = earned.min(whole).max(0);
            misjudged = misjudged.min(whole - earned).clamp(0, misjudged_max);
            if link.began_at < newcomers_at || handicap.is_some() {
                before_filling = earned + misjudged;
            }
        }
        let due = if self.slow.contains(&behind) { 0 } else { made_up };
        let explained = (earned + misjudged).min(before_filling - due);
        Spread { whole, unexplained: whole - explained.max(0) }
    }
}

/// The second of three brokers has the handicap around 2 s, and newcomers come from 9 s on.
/// Arrivals are a time and a count for each broker.
fn unexplained_after(handicap: Handicap, arrivals: &[(Ms, [usize; 3])]) -> i32 {
    let mut handicaps = Handicaps::new(3, 8);
    for now in (0..10_000).step_by(1000) {
        let own = (now == 2000).then_some(handicap).into_iter().collect();
        handicaps.record(now, 0, vec![BTreeSet::new(), own, BTreeSet::new()]);
    }
    let mut open = Vec::new();
    for &(began_at, counts) in arrivals {
        for round in 0..counts.into_iter().max().unwrap() {
            let brokers = (0..3).filter(|broker| counts[*broker] > round);
            open.extend(brokers.map(|broker| Link { began_at, ..Link::new(0, broker, 0, 0) }));
        }
    }
    handicaps.spread(&open, 9000).unexplained
}

#[test]
fn a_handicap_explains_only_what_its_broker_has_missed_meanwhile() {
    use Handicap::{Misjudged, Refuses, Silent};
    assert_eq!(unexplained_after(Silent(0), &[(2000, [50, 5, 50])]), 0);
    assert_eq!(unexplained_after(Silent(0), &[(2000, [80, 5, 20])]), 60);
    assert_eq!(unexplained_after(Refuses, &[(2000, [5, 50, 5])]), 45);
    assert_eq!(unexplained_after(Refuses, &[(5000, [20, 0, 20])]), 20);
    let filled_between = [(2000, [50, 0, 50]), (5000, [0, 50, 0]), (6000, [40, 0, 40])];
    assert_eq!(unexplained_after(Silent(0), &filled_between), 40);
    assert_eq!(unexplained_after(Misjudged(0), &[(2000, [50, 0, 50])]), 42);
}

#[test]
fn newcomers_have_to_fill_the_broker_that_is_behind() {
    let fault = (2000, [30, 0, 30]);
    assert_eq!(unexplained_after(Handicap::Refuses, &[fault, (9000, [10, 40, 10])]), 0);
    assert_eq!(unexplained_after(Handicap::Refuses, &[fault, (9000, [20, 20, 20])]), 30);
}
