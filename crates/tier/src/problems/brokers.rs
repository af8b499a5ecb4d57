//! The problems of pools and their brokers.
//!
//! What stops a whole pool is its only problem. And one node that hangs makes the others of its cluster slow or busy (EMQX locks client ids
//! on all nodes), so in its first minutes, nothing weaker is held against the others.

use super::facts::{BrokerCondition, ClientFailures, MemberFacts, PoolCondition};
use super::problem::{Problem, ProblemCause, Severity, is_young};
use super::storm::WAITING_MIN;
use super::wording::{at_least, distinct, examples, sentence};
use crate::health::snapshot::EndpointState;
use std::collections::{BTreeMap, BTreeSet};
use tidegate_wire::mqtt::code_description;

/// A new pool has this long to find and probe its brokers.
const STARTING_S: u64 = 10;

/// So many different clients, refused with none accepted in between, are no wrong password.
const REFUSED_CLIENTS_MIN: usize = 5;

/// No client must have been accepted for this long, because among many, five can have wrong passwords in a row.
const REFUSING_MS: u64 = 5000;

/// The brokers of a pool need not begin to refuse at once, but within this time.
const FAILING_OVER_MS: u64 = 30_000;

/// A time to a CONNACK that users notice, and the answers that show it.
const SLOW_MS: u64 = 1000;
const SLOW_ANSWERS_MIN: u64 = 3;

/// A pool on all members that have it.
struct TierPool<'f> {
    name: &'f str,
    views: Vec<(&'f str, &'f PoolCondition)>,
    brokers: Vec<TierBroker<'f>>,
}

/// A broker on all members that know it.
struct TierBroker<'f> {
    /// Its address, after its name if no other broker has that.
    label: String,
    views: Vec<(&'f str, &'f BrokerCondition)>,
}

/// What is wrong with one broker.
struct BrokerFault<'b> {
    broker: &'b TierBroker<'b>,
    why: String,
    seen_by: Vec<&'b str>,
    for_s: Option<u64>,
}

pub(super) fn problems(members: &[&MemberFacts]) -> Vec<Problem> {
    let mut pools: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for member in members {
        for pool in &member.pools {
            pools.entry(&pool.name).or_default().push((member.name.as_str(), pool));
        }
    }
    let of_pool = |(name, views)| {
        let pool = TierPool::new(name, views);
        let with_pool = |problem| Problem { pool: Some(pool.name.to_owned()), ..problem };
        pool.problems().into_iter().map(with_pool).collect::<Vec<_>>()
    };
    pools.into_iter().flat_map(of_pool).collect()
}

impl<'f> TierPool<'f> {
    fn new(name: &'f str, views: Vec<(&'f str, &'f PoolCondition)>) -> Self {
        let mut by_address: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (member, pool) in &views {
            for broker in &pool.brokers {
                by_address.entry(&broker.address).or_default().push((*member, broker));
            }
        }
        let names: Vec<_> = by_address.values().map(|views| views[0].1.name.as_str()).collect();
        let is_own = |name: &str| names.iter().filter(|other| **other == name).count() == 1;
        let broker = |(address, views): (&str, Vec<(&'f str, &'f BrokerCondition)>)| {
            let label = match views[0].1.name.as_str() {
                name if !name.is_empty() && is_own(name) => format!("{name} at {address}"),
                _ => address.to_owned(),
            };
            TierBroker { label, views }
        };
        Self { name, views, brokers: by_address.into_iter().map(broker).collect() }
    }

    fn problems(&self) -> Vec<Problem> {
        let mut found = Vec::from_iter(self.discovery());
        let outage = self.outage();
        if outage.as_ref().is_some_and(|outage| outage.seen_by.len() == self.views.len()) {
            // Without brokers, the outage names the error of DNS.
            found.retain(|_| !self.brokers.is_empty());
            found.extend(outage);
            return found;
        }
        // The members that reach no broker say nothing about single ones.
        let serving = self.views.iter().filter(|(_, pool)| pool.outage_s.is_none());
        found.extend(outage);
        found.extend(Self::new(self.name, serving.copied().collect()).problems_in_service());
        found
    }

    fn problems_in_service(&self) -> Vec<Problem> {
        let down = self.faults(TierBroker::down);
        let mut silent = down.iter().filter(|fault| !fault.why.contains("refused"));
        let (is_silent, hangs) =
            (silent.clone().count() > 0, silent.any(|fault| is_young(fault.for_s)));
        if let Some(blocked) = self.blocked().filter(|_| !hangs || self.is_all_out(&down)) {
            return vec![blocked];
        }
        let others =
            if down.len() < self.brokers.len() { "; new clients go to the others" } else { "" };
        let remedy =
            if is_silent { "look at its host and at the network between" } else { "start it" };
        let says = if down.iter().all(|fault| fault.broker.has(EndpointState::Down)) {
            ("is down", "are down")
        } else {
            ("fails all clients", "fail all clients")
        };
        let advice = format!("{remedy}{others}");
        let mut found = vec![
            grouped((ProblemCause::BrokerDown, Severity::Error), &down, says, &advice),
            self.logins_refused(),
            self.full(),
            self.storm(),
        ];
        if !hangs {
            let fails = self.faults(|broker| broker.fails().filter(|_| broker.down().is_none()));
            let is_faulty =
                |broker: &TierBroker<'_>| broker.down().or_else(|| broker.fails()).is_some();
            let slow = self.faults(|broker| broker.slow().filter(|_| !is_faulty(broker)));
            found.push(grouped(
                (ProblemCause::BrokerFails, Severity::Warn),
                &fails,
                ("fails some clients", "fail some clients"),
                "look at its log, and at the network from the instances that see it",
            ));
            found.push(grouped(
                (ProblemCause::BrokerSlow, Severity::Warn),
                &slow,
                ("is slow", "are slow"),
                "look at the load, and at what checks the logins",
            ));
        }
        found.push(grouped(
            (ProblemCause::BrokerVanished, Severity::Warn),
            &self.faults(TierBroker::vanished),
            ("is no longer in DNS", "are no longer in DNS"),
            &self.advice_for_vanished(),
        ));
        found.into_iter().flatten().collect()
    }

    fn advice_for_vanished(&self) -> String {
        let remedy = "before it is stopped, `tidegate empty` moves its clients";
        match self.views.iter().find_map(|(_, pool)| pool.vanished_obstacle.as_ref()) {
            Some(why) => format!("{remedy}; `empty_vanished_after` waits, because {why}"),
            None => remedy.to_owned(),
        }
    }

    /// A drained broker may be stopped at any time.
    fn in_use(&self) -> impl Iterator<Item = &TierBroker<'f>> {
        self.brokers.iter().filter(|broker| !broker.views.iter().any(|(_, view)| view.is_drained))
    }

    fn faults<'b>(
        &'b self,
        find: impl Fn(&'b TierBroker<'b>) -> Option<BrokerFault<'b>>,
    ) -> Vec<BrokerFault<'b>> {
        self.in_use().filter_map(find).collect()
    }

    fn is_all_out(&self, down: &[BrokerFault<'_>]) -> bool {
        down.len() == self.in_use().count()
    }

    fn members(&self) -> impl Iterator<Item = &'f str> {
        self.views.iter().map(|(member, _)| *member)
    }

    /// The level of a problem that stops the pool, and what follows for its clients.
    fn consequence(&self, refused: &str) -> (Severity, String) {
        match self.views.iter().find_map(|(_, pool)| pool.fallback.as_ref()) {
            Some(fallback) => (Severity::Warn, format!("; pool {fallback} serves its clients")),
            None => (Severity::Error, refused.to_owned()),
        }
    }

    fn outage(&self) -> Option<Problem> {
        let is_starting = |pool: &PoolCondition| {
            let is_new = |broker: &BrokerCondition| broker.state == Some(EndpointState::Unproven);
            let is_looking = pool.brokers.is_empty() && pool.discovery_error.is_none();
            pool.outage_s < Some(STARTING_S) && (is_looking || pool.brokers.iter().any(is_new))
        };
        let out =
            self.views.iter().filter(|(_, pool)| pool.outage_s.is_some() && !is_starting(pool));
        let out = Self::new(self.name, out.copied().collect());
        let (_, first) = out.views.first()?;
        let (name, (level, consequence)) =
            (self.name, out.consequence(": its clients are refused"));
        let text = if self.views.iter().any(|(_, pool)| pool.outage_s.is_none()) {
            let says = |verb| format!("{verb} no broker of pool {name}");
            let members: Vec<_> = out.members().collect();
            sentence("instance", &members, (&says("reaches"), &says("reach"))) + &consequence
        } else {
            format!("pool {name} has no working broker{consequence}")
        };
        let reason =
            |broker: &TierBroker<'_>| format!("{}: {}", broker.label, broker.views[0].1.why);
        let reasons: Vec<_> = out.brokers.iter().map(reason).collect();
        let advice = match &first.discovery_error {
            _ if !reasons.is_empty() => examples(&reasons),
            Some((source, error)) => format!("DNS fails for {source}: {error}"),
            None => "no broker is known".to_owned(),
        };
        let for_s = out.views.iter().filter_map(|(_, pool)| pool.outage_s).max();
        let problem = Problem::new(ProblemCause::NoBroker, level, text, &advice);
        Some(problem.seen_by(out.members()).lasting(for_s))
    }

    fn discovery(&self) -> Option<Problem> {
        let failing = self.views.iter().filter(|(_, pool)| pool.discovery_error.is_some());
        let (source, error) = failing.clone().next()?.1.discovery_error.as_ref()?;
        let text = format!("DNS fails for pool {}: {error}", self.name);
        let advice = format!(
            "check {source} and the name servers; the brokers of the last answer stay in use"
        );
        let problem = Problem::new(ProblemCause::Discovery, Severity::Warn, text, &advice);
        Some(problem.seen_by(failing.map(|(member, _)| *member)))
    }

    /// All brokers that pass their probes fail their clients.
    fn blocked(&self) -> Option<Problem> {
        let open =
            || self.in_use().filter(|broker| broker.views.iter().any(|(_, view)| is_open(view)));
        let of_all = open().map(TierBroker::failures).collect::<Option<Vec<_>>>();
        let of_all = of_all.and_then(|all| all.into_iter().min_by_key(|failures| failures.for_s));
        let is_current = |failures: &&ClientFailures| {
            !self.brokers.iter().any(|broker| broker.has_answered_within(failures.for_s))
        };
        let of_members = self.views.iter().filter_map(|(_, pool)| pool.blocked.as_ref());
        let failures = of_members.chain(of_all).find(is_current)?;
        let (level, consequence) = self.consequence("");
        let (name, last) = (self.name, &failures.last);
        let text =
            format!("no client gets through to a broker of pool {name}: {last}{consequence}");
        let problem = Problem::new(ProblemCause::PoolBlocked, level, text, &failures.hint);
        Some(problem.seen_by(self.members()).lasting(Some(failures.for_s)))
    }

    /// Least connections sends every new client to a broker that refuses them all, so one such broker stops the pool, too.
    fn logins_refused(&self) -> Option<Problem> {
        let accepted_ago_ms = self.views.iter().filter_map(|(_, pool)| pool.accepted_ago_ms).min();
        let accepted_ago_ms = accepted_ago_ms.unwrap_or(u64::MAX);
        let mut refused = Vec::new();
        for broker in &self.brokers {
            for (member, view) in &broker.views {
                refused.extend(view.refused.iter().map(|login| (broker, *member, login)));
            }
        }
        // A client that was refused long before the last one got in has a wrong password.
        let long_before_ms = accepted_ago_ms.saturating_add(FAILING_OVER_MS);
        let earlier = refused.iter().filter(|(.., login)| login.first_ago_ms > long_before_ms);
        let earlier: BTreeSet<_> = earlier.map(|(.., login)| &login.client).collect();
        refused.retain(|(.., login)| {
            login.ago_ms < accepted_ago_ms && !earlier.contains(&login.client)
        });
        let clients = distinct(refused.iter().map(|(.., login)| login.client.as_str()));
        if accepted_ago_ms < REFUSING_MS || clients.len() < REFUSED_CLIENTS_MIN {
            return None;
        }
        let code = refused.iter().map(|(.., login)| login.code).max()?;
        let brokers = distinct(refused.iter().map(|(broker, ..)| broker.label.as_str()));
        let who = match brokers[..] {
            [broker] => format!("broker {broker} refuses all logins"),
            _ => format!("the brokers of pool {} refuse all logins", self.name),
        };
        let text = format!("{who}: {}", code_description(code));
        let advice = format!(
            "check the user database of {}; {} clients were refused in a row: {}",
            examples(&brokers),
            at_least(clients.len()),
            examples(&clients),
        );
        let problem = Problem::new(ProblemCause::LoginsRefused, Severity::Error, text, &advice);
        Some(problem.seen_by(refused.iter().map(|(_, member, _)| *member)))
    }

    fn full(&self) -> Option<Problem> {
        let views = self.in_use().flat_map(|broker| &broker.views);
        let mut open = views.filter(|(_, view)| is_open(view)).peekable();
        if open.peek().is_none() || !open.all(|(_, view)| view.is_full) {
            return None;
        }
        let (level, consequence) = self.consequence(": new clients are refused");
        let text = format!("all brokers of pool {} are at max_connections{consequence}", self.name);
        let advice = "raise max_connections, or add a broker";
        Some(Problem::new(ProblemCause::PoolFull, level, text, advice).seen_by(self.members()))
    }

    fn storm(&self) -> Option<Problem> {
        let waiting = self.views.iter().filter(|(_, pool)| pool.waiting >= WAITING_MIN);
        let count = waiting.clone().map(|(_, pool)| pool.waiting).reduce(u64::saturating_add)?;
        let text = format!("{count} clients of pool {} wait for their turn to connect", self.name);
        let advice = "more connect than `admission` lets in; after an outage this ends by itself";
        let problem = Problem::new(ProblemCause::Storm, Severity::Warn, text, advice);
        Some(problem.seen_by(waiting.map(|(member, _)| *member)))
    }
}

/// Whether its probes let it have clients.
fn is_open(view: &BrokerCondition) -> bool {
    use EndpointState::{Degraded, HalfOpen, Unproven, Up};
    matches!(view.state, Some(Up | Degraded | HalfOpen | Unproven))
}

impl<'b> TierBroker<'b> {
    fn has(&self, state: EndpointState) -> bool {
        self.views.iter().any(|(_, view)| view.state == Some(state))
    }

    fn answered_ago_ms(&self) -> Option<u64> {
        self.views.iter().filter_map(|(_, view)| view.answered_ago_ms).min()
    }

    fn has_answered_within(&self, seconds: u64) -> bool {
        self.answered_ago_ms().is_some_and(|ago_ms| ago_ms < seconds.saturating_mul(1000))
    }

    /// Failures in a row on some member, since which no member has got a client through.
    fn failures(&self) -> Option<&'b ClientFailures> {
        let mut all = self.views.iter().filter_map(|(_, view)| view.failing.as_ref());
        all.find(|failures| !self.has_answered_within(failures.for_s))
    }

    /// The fault of the members for which `why` gives a reason.
    fn fault(
        &'b self,
        why: impl Fn(&BrokerCondition) -> Option<String>,
    ) -> Option<BrokerFault<'b>> {
        let seen: Vec<_> = self.views.iter().filter(|(_, view)| why(view).is_some()).collect();
        let in_state = seen.iter().filter(|(_, view)| view.state != Some(EndpointState::Up));
        Some(BrokerFault {
            broker: self,
            why: why(seen.first()?.1)?,
            for_s: in_state.map(|(_, view)| view.for_s).max(),
            seen_by: seen.iter().map(|(member, _)| *member).collect(),
        })
    }

    /// Most members cannot probe it, or one has ejected it and none has got a client through since.
    fn down(&'b self) -> Option<BrokerFault<'b>> {
        let probes =
            self.fault(|view| (view.state == Some(EndpointState::Down)).then(|| view.why.clone()));
        probes.filter(|fault| 2 * fault.seen_by.len() > self.views.len()).or_else(|| {
            self.fault(|view| {
                // Trials interrupt an ejection, and change nothing until one succeeds.
                let out_s = match (view.state?, &view.failing) {
                    (EndpointState::Ejected, _) => view.for_s.saturating_add(1),
                    (EndpointState::HalfOpen, Some(failures)) => failures.for_s,
                    _ => return None,
                };
                let is_out = !self.has_answered_within(out_s);
                is_out.then(|| view.failing.as_ref().map_or(&view.why, |one| &one.last).clone())
            })
        })
    }

    fn fails(&'b self) -> Option<BrokerFault<'b>> {
        self.fault(|view| match (view.state?, &view.failing) {
            (EndpointState::Down | EndpointState::Full, _) => Some(view.why.clone()),
            (_, Some(failures)) if view.failures > 0 || self.failures().is_some() => {
                Some(failures.last.clone())
            }
            (EndpointState::Ejected, _) if view.failures > 0 => Some(view.why.clone()),
            _ => None,
        })
    }

    /// Most of its recent answers were slow, it answers clients with a reduced share, or it has just stopped answering.
    fn slow(&'b self) -> Option<BrokerFault<'b>> {
        let answers = |ms_min| {
            let views = self.views.iter().filter(|(_, view)| view.connack_ms >= ms_min);
            views.fold(0, |sum: u64, (_, view)| sum.saturating_add(view.answers))
        };
        let is_slow = answers(SLOW_MS) >= SLOW_ANSWERS_MIN && answers(SLOW_MS) > answers(0) / 2;
        self.fault(|view| {
            if is_slow && view.connack_ms >= SLOW_MS {
                return Some(format!("CONNACK after {} ms", view.connack_ms));
            }
            let is_degraded = view.state == Some(EndpointState::Degraded) && view.answers > 0;
            (is_degraded || view.is_silent).then(|| view.why.clone())
        })
    }

    fn vanished(&'b self) -> Option<BrokerFault<'b>> {
        self.fault(|view| {
            let is_in_use = view.state == Some(EndpointState::Vanished) && view.connections > 0;
            is_in_use.then(|| format!("{} clients are still connected", view.connections))
        })
    }
}

/// One problem for all brokers with one kind of fault, with the reason of the first.
fn grouped(
    (cause, level): (ProblemCause, Severity),
    faults: &[BrokerFault<'_>],
    says: (&str, &str),
    advice: &str,
) -> Option<Problem> {
    let first = faults.first()?;
    let labels: Vec<_> = faults.iter().map(|fault| &fault.broker.label).collect();
    let text = format!("{}: {}", sentence("broker", &labels, says), first.why);
    let problem = Problem::new(cause, level, text, advice)
        .seen_by(faults.iter().flat_map(|fault| fault.seen_by.iter().copied()))
        .lasting(faults.iter().filter_map(|fault| fault.for_s).max());
    Some(Problem { broker: Some(first.broker.views[0].1.address.clone()), ..problem })
}
