//! Compares a balancer with plain proxies in one scenario.
//!
//! Single plays differ by chance. So several plays behind plain proxies give each measure a bound,
//! and a play is worse if it exceeds that bound. Nothing excuses it: `totals` decides how often
//! that may happen.

use super::play::{NEWCOMER_GAP, Outcome, SAMPLE_INTERVAL, play};
use super::scenario::Scenario;
use crate::simulation::seeds::{deviation, mean};
use crate::simulation::totals::{Measured, Pair};
use crate::simulation::world::Balancer;
use std::ops::Range;
use strum::{EnumIter, IntoEnumIterator as _};

/// The streams of chance for the reference. The judged play has another one, so that plain proxies
/// can be judged, too.
const PLAIN_STREAMS: Range<u64> = 1..7;

const DETOURS: &str = "clients go around a faulty broker, and stay";

#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter)]
pub(super) enum Measure {
    SecondsWaited,
    NewcomersWaited,
    DevicesOut,
    ThrownOut,
    Wills,
    Attempts,
    Logins,
    GreatestSpread,
    LastingSpread,
    FinalSpread,
    /// The parts of these spreads that no fault of a broker explains.
    GreatestUnexplained,
    LastingUnexplained,
    FinalUnexplained,
}

impl Measure {
    pub(super) const fn measured(self) -> Measured {
        match self {
            Self::SecondsWaited => Measured::new(0.805, 941.56, 4),
            Self::NewcomersWaited => {
                Measured::new(1.002, 0.10, 0).because("the instances take a moment to agree")
            }
            Self::DevicesOut => Measured::new(0.992, 1.14, 1),
            Self::ThrownOut => Measured::new(0.641, 5.17, 3),
            Self::Wills => Measured::new(0.504, 18.29, 1),
            Self::Attempts => Measured::new(0.792, 327.62, 3),
            Self::Logins => Measured::new(0.889, 317.23, 104),
            Self::GreatestSpread => Measured::new(1.741, 34.01, 166).because(DETOURS),
            Self::LastingSpread => Measured::new(3.538, 55.88, 199).because(DETOURS),
            Self::FinalSpread => Measured::new(3.331, 39.54, 101).because(DETOURS),
            Self::GreatestUnexplained => Measured::new(0.898, 4.30, 17),
            Self::LastingUnexplained => Measured::new(0.942, 6.18, 16),
            Self::FinalUnexplained => Measured::new(0.475, 3.20, 9),
        }
    }

    /// The measure's value in a play. Less is better.
    pub(super) fn of(self, outcome: &Outcome) -> f64 {
        match self {
            Self::SecondsWaited => outcome.waited_s,
            Self::NewcomersWaited => outcome.newcomers_waited_s,
            Self::DevicesOut => outcome.out as f64,
            Self::ThrownOut => outcome.thrown_out as f64,
            Self::Wills => outcome.wills as f64,
            Self::Attempts => outcome.attempts.into(),
            Self::Logins => outcome.logins.read.into(),
            Self::GreatestSpread => outcome.greatest_spread.whole.into(),
            Self::LastingSpread => outcome.lasting_spread.whole.into(),
            Self::FinalSpread => outcome.final_spread.whole.into(),
            Self::GreatestUnexplained => outcome.greatest_spread.unexplained.into(),
            Self::LastingUnexplained => outcome.lasting_spread.unexplained.into(),
            Self::FinalUnexplained => outcome.final_spread.unexplained.into(),
        }
    }

    /// The spread of which this measure is a part.
    const fn whole(self) -> Option<Self> {
        match self {
            Self::GreatestUnexplained => Some(Self::GreatestSpread),
            Self::LastingUnexplained => Some(Self::LastingSpread),
            Self::FinalUnexplained => Some(Self::FinalSpread),
            _ => None,
        }
    }

    /// The difference that says nothing about a balancer, beyond that of chance.
    fn tolerance(self, scenario: &Scenario) -> f64 {
        match self {
            // A device may be seen waiting in one sample, however quick it is.
            Self::SecondsWaited => {
                scenario.arrivals().len() as f64 * f64::from(SAMPLE_INTERVAL) / 1000.0
            }
            // The instances take up to 20 ms to agree, so each sample can see one more newcomer.
            Self::NewcomersWaited => f64::from(scenario.newcomers * NEWCOMER_GAP) / 1000.0,
            Self::DevicesOut | Self::ThrownOut | Self::Wills | Self::Attempts | Self::Logins => 0.0,
            // Instances that pick at the same moment may each add one connection to the same
            // broker.
            Self::GreatestSpread
            | Self::LastingSpread
            | Self::FinalSpread
            | Self::GreatestUnexplained
            | Self::LastingUnexplained
            | Self::FinalUnexplained => scenario.setup.instances as f64,
        }
    }
}

/// One play beside those behind plain proxies.
pub(super) struct Comparison {
    pub(super) scenario: Scenario,
    pub(super) outcome: Outcome,
    plain: Vec<Outcome>,
}

impl Comparison {
    pub(super) fn of(scenario: Scenario, balancer: Balancer) -> Self {
        let plain = PLAIN_STREAMS.map(|stream| play(&scenario, Balancer::Plain, stream)).collect();
        Self { outcome: play(&scenario, balancer, 0), plain, scenario }
    }

    /// The bound is the mean and three standard deviations, or a tenth if that is more.
    pub(super) fn pair(&self, measure: Measure) -> Pair {
        let plain: Vec<_> = self.plain.iter().map(|one| measure.of(one)).collect();
        let reference = mean(&plain);
        let by_chance = (3.0 * deviation(&plain)).max(reference / 10.0);
        let ours = measure.of(&self.outcome);
        let is_worse = ours > reference + by_chance + measure.tolerance(&self.scenario)
            && measure.whole().is_none_or(|whole| self.pair(whole).is_worse);
        Pair { ours, reference, is_worse }
    }

    /// The measures in which the play is worse.
    pub(super) fn faults(&self) -> Vec<Measure> {
        Measure::iter().filter(|measure| self.pair(*measure).is_worse).collect()
    }

    /// The faults without those measures that detours and second logins raise. The rest of each is
    /// a measure of its own.
    pub(super) fn unexplained_faults(&self) -> Vec<Measure> {
        use Measure::{FinalSpread, GreatestSpread, LastingSpread, Logins};
        let mut faults = self.faults();
        faults.retain(|one| !matches!(one, Logins | GreatestSpread | LastingSpread | FinalSpread));
        faults
    }
}
