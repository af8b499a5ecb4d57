//! Decides whether a balancer is worse than plain proxies in a scenario.
//!
//! Single plays differ by chance. So many plays behind plain proxies give each measure a bound, and
//! the balancer is worse if it exceeds the same bound in two plays of three.

use super::play::{Guess, NEWCOMER_GAP, Outcome, Rule, SAMPLE_INTERVAL, play};
use super::scenario::{BACK_OFF, Fleet, Scenario};
use super::spread::Spread;
use crate::simulation::world::Balancer;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use strum::{EnumIter, IntoEnumIterator as _};

/// The streams of chance for the reference. The judged plays have other ones, so that plain proxies
/// can be judged, too.
const PLAIN_STREAMS: Range<u64> = 3..19;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumIter)]
pub(super) enum Measure {
    SecondsWaited,
    NewcomersWaited,
    DevicesOut,
    ThrownOut,
    Wills,
    Logins,
    GreatestSpread,
    LastingSpread,
    FinalSpread,
}

impl Measure {
    /// The measure's value in a play. Less is better.
    fn of(self, outcome: &Outcome) -> f64 {
        match self {
            Self::SecondsWaited => outcome.waited_s,
            Self::NewcomersWaited => outcome.newcomers_waited_s,
            Self::DevicesOut => outcome.out as f64,
            Self::ThrownOut => outcome.thrown_out as f64,
            Self::Wills => outcome.wills as f64,
            Self::Logins => outcome.logins.read.into(),
            Self::GreatestSpread => outcome.greatest_spread.whole.into(),
            Self::LastingSpread => outcome.lasting_spread.whole.into(),
            Self::FinalSpread => outcome.final_spread.whole.into(),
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
            Self::DevicesOut | Self::ThrownOut | Self::Wills | Self::Logins => 0.0,
            Self::GreatestSpread | Self::LastingSpread | Self::FinalSpread => {
                scenario.setup.instances as f64
            }
        }
    }
}

/// The cases of docs/limitations.md that a seed has needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exception {
    TwoLogins,
    LoneDeviceLosesAttempt,
    /// After refusals, silence or slowness.
    LessLevel,
}

/// One play beside the reference.
#[derive(Debug)]
pub(super) struct Comparison {
    /// Each with its figures.
    pub(super) faults: BTreeMap<Measure, String>,
    pub(super) exceptions: BTreeSet<Exception>,
    /// Whether each measure is less than behind plain proxies, about equal or greater, in the
    /// middle one of three plays. No exception applies, and no verdict depends on this.
    pub(super) standings: BTreeMap<Measure, Ordering>,
    pub(super) outcome: Outcome,
    /// The means behind plain proxies.
    pub(super) plain_waited_s: f64,
    pub(super) plain_logins: f64,
    /// The lasting spread that chance explains.
    pub(super) plain_spread_max: f64,
}

impl Comparison {
    /// Returns a play with the faults that another one has confirmed.
    pub(super) fn of(scenario: &Scenario, balancer: Balancer) -> Self {
        let plain = Reference(
            PLAIN_STREAMS.map(|stream| play(scenario, Balancer::Plain, stream)).collect(),
        );
        let mut plays =
            (0..).map(|stream| Self::judge(scenario, play(scenario, balancer, stream), &plain));
        let mut judged: Vec<_> = plays.by_ref().take(2).collect();
        let is_undecided = judged[0].faults.keys().ne(judged[1].faults.keys());
        if is_undecided || judged[0].standings != judged[1].standings {
            judged.extend(plays.next());
        }
        let standings = Measure::iter().map(|measure| {
            let mut all: Vec<_> = judged.iter().map(|one| one.standings[&measure]).collect();
            all.sort_unstable();
            (measure, all[1])
        });
        let standings = standings.collect();
        judged.truncate(if is_undecided { 3 } else { 2 });
        let all: Vec<_> = judged.iter().flat_map(|one| one.faults.keys().copied()).collect();
        for one in &mut judged {
            one.faults
                .retain(|measure, _| all.iter().filter(|other| *other == measure).count() > 1);
        }
        Self { standings, ..judged.into_iter().rev().max_by_key(|one| one.faults.len()).unwrap() }
    }

    fn judge(scenario: &Scenario, outcome: Outcome, plain: &Reference) -> Self {
        let mut this = Self {
            faults: BTreeMap::new(),
            exceptions: BTreeSet::new(),
            standings: Measure::iter()
                .map(|measure| (measure, plain.standing(measure, &outcome, scenario)))
                .collect(),
            outcome,
            plain_waited_s: plain.mean(|one| one.waited_s),
            plain_logins: plain.mean(|one| one.logins.read.into()),
            plain_spread_max: plain.bound(|one| one.lasting_spread.whole.into()),
        };
        this.check_devices(scenario, plain);
        let instances = scenario.setup.instances as f64;
        this.check_spread(Measure::GreatestSpread, |one| one.greatest_spread, plain, instances);
        this.check_spread(Measure::LastingSpread, |one| one.lasting_spread, plain, instances);
        this.check_spread(Measure::FinalSpread, |one| one.final_spread, plain, instances);

        let Outcome { logins, attempts, .. } = this.outcome;
        let guesses = [
            (logins.read > attempts)
                .then(|| Guess::of(Rule::Retry, scenario.faulty < scenario.setup.brokers)),
            (logins.dropped > 0).then_some(Guess::Right(Rule::Departure)),
            (logins.accepted_late > 0).then_some(Guess::Wrong(Rule::Departure)),
        ];
        this.outcome.guesses.extend(guesses.into_iter().flatten());
        this
    }

    fn check_devices(&mut self, scenario: &Scenario, plain: &Reference) {
        let Outcome { waited_s, out, logins, attempts, has_seen_silence, .. } = self.outcome;
        let is_lone = matches!(scenario.fleet, Fleet::Quiet(..)) && has_seen_silence;
        let lost_attempts = if is_lone { scenario.setup.instances as f64 } else { 0.0 };
        let attempt_s =
            f64::from(scenario.patience.unwrap_or(scenario.conduct.during.end) + BACK_OFF.end)
                / 1000.0;
        let lone = Exception::LoneDeviceLosesAttempt;

        let bound = plain.bound(|one| one.waited_s) + Measure::SecondsWaited.tolerance(scenario);
        self.check(Measure::SecondsWaited, waited_s, bound, &[(lone, lost_attempts * attempt_s)]);
        let agreeing_s = Measure::NewcomersWaited.tolerance(scenario);
        let bound = plain.bound(|one| one.newcomers_waited_s) + agreeing_s;
        self.check(Measure::NewcomersWaited, self.outcome.newcomers_waited_s, bound, &[]);
        let bound = plain.bound(|one| one.out as f64);
        self.check(Measure::DevicesOut, out as f64, bound, &[(lone, lost_attempts)]);
        let bound = plain.bound(|one| one.thrown_out as f64);
        self.check(
            Measure::ThrownOut,
            self.outcome.thrown_out as f64,
            bound,
            &[(lone, lost_attempts)],
        );
        let bound = plain.bound(|one| one.wills as f64);
        self.check(Measure::Wills, self.outcome.wills as f64, bound, &[(lone, lost_attempts)]);

        // An attempt may have a second login only after a refusal, however few attempts there are.
        let read = f64::from(logins.read);
        self.check(Measure::Logins, read, (attempts + attempts.min(logins.refused)).into(), &[]);
        let second = logins.read.saturating_sub(attempts);
        let excuses = [(Exception::TwoLogins, second.into()), (lone, lost_attempts)];
        // Behind a plain proxy, each attempt brings one CONNECT to a broker.
        self.check(Measure::Logins, read, plain.bound(|one| one.attempts.into()), &excuses);
        if logins.refused > 0 && read > plain.bound(|one| one.logins.read.into()) {
            self.exceptions.insert(Exception::TwoLogins);
        }
    }

    /// Instances that pick at the same moment may each add one connection to the same broker.
    fn check_spread(
        &mut self,
        measure: Measure,
        of: fn(&Outcome) -> Spread,
        plain: &Reference,
        instances: f64,
    ) {
        let Spread { whole, unexplained } = of(&self.outcome);
        if f64::from(whole) <= plain.bound(|one| of(one).whole.into()) + instances {
            return;
        }
        let bound = plain.bound(|one| of(one).unexplained.into()) + instances;
        self.check(measure, unexplained.into(), bound, &[]);
        if whole > unexplained {
            self.exceptions.insert(Exception::LessLevel);
        }
    }

    /// Each of the `excuses` raises the bound by its amount, if that is needed.
    fn check(
        &mut self,
        measure: Measure,
        found: f64,
        mut bound: f64,
        excuses: &[(Exception, f64)],
    ) {
        for &(exception, amount) in excuses {
            if found > bound && amount > 0.0 {
                self.exceptions.insert(exception);
                bound += amount;
            }
        }
        if found > bound {
            self.faults.insert(measure, format!("{found:.1}, where {bound:.1} are allowed"));
        }
    }
}

/// The plays behind plain proxies.
struct Reference(Vec<Outcome>);

impl Reference {
    fn mean(&self, of: impl Fn(&Outcome) -> f64) -> f64 {
        self.0.iter().map(of).sum::<f64>() / self.0.len() as f64
    }

    /// The mean and three standard deviations, or a tenth if that is more. It is never below the
    /// worst play.
    fn bound(&self, of: impl Fn(&Outcome) -> f64) -> f64 {
        let mean = self.mean(&of);
        let squares: f64 = self.0.iter().map(|one| (of(one) - mean).powi(2)).sum();
        let deviation = (squares / (self.0.len() - 1) as f64).sqrt();
        self.0.iter().map(of).fold(mean + (3.0 * deviation).max(mean.abs() / 10.0), f64::max)
    }

    /// Compares a play with the bound, and with its mirror image below the mean.
    fn standing(&self, measure: Measure, outcome: &Outcome, scenario: &Scenario) -> Ordering {
        let (value, tolerance) = (measure.of(outcome), measure.tolerance(scenario));
        if value > self.bound(|one| measure.of(one)) + tolerance {
            Ordering::Greater
        } else if -value > self.bound(|one| -measure.of(one)) + tolerance {
            Ordering::Less
        } else {
            Ordering::Equal
        }
    }
}
