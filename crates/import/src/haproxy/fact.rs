//! Splits conditions into single facts, to find an exactly equivalent rule or to report what is not converted.

use super::condition::{AclTest, Counter, Term};
use crate::access::AddressMatch;
use std::fmt;
use std::slice::from_ref;

/// Maximum number of alternatives that a condition is split into.
const ALTERNATIVES_MAX: usize = 100;

/// Number of patterns or names of a test that a comment shows.
const TEXTS_SHOWN: usize = 3;

/// A test that has to succeed, or to fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fact {
    pub(super) is_negated: bool,
    pub(super) test: AclTest,
}

impl Fact {
    pub(super) fn negated(&self) -> Self {
        Self { is_negated: !self.is_negated, test: self.test.clone() }
    }
}

/// Completes `clients are served now if` in a comment.
impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let not = if self.is_negated { "not " } else { "" };
        let shown = |texts: &[String]| match texts.get(..TEXTS_SHOWN) {
            Some(first) if texts.len() > TEXTS_SHOWN => format!("{}, ...", first.join(", ")),
            _ => texts.join(", "),
        };
        match &self.test {
            AclTest::Source(addresses) => {
                let not = if addresses.is_negated == self.is_negated { "" } else { "not " };
                let addresses = AddressMatch { is_negated: false, ..addresses.clone() };
                write!(f, "address is {not}{addresses}")
            }
            AclTest::PassthroughSni(names) => write!(f, "server name is {not}{}", shown(names)),
            AclTest::Field(key, texts) => write!(f, "{key} is {not}{}", shown(&texts.patterns)),
            AclTest::Path(texts) => write!(f, "path is {not}{}", shown(&texts.patterns)),
            AclTest::Tls | AclTest::TerminatedTls => write!(f, "protocol is {not}TLS"),
            AclTest::ValidMqtt => write!(f, "protocol is {not}MQTT"),
            AclTest::WebSocket => write!(f, "protocol is {not}WebSocket"),
            AclTest::Above { counter: Counter::Rate, count, .. } => {
                write!(f, "conn_rate is {not}above {count}")
            }
            AclTest::Above { count, .. } => write!(f, "conn_cur is {not}above {count}"),
            AclTest::ServersBelow { backend, .. } => write!(f, "{backend} is {not}without servers"),
            AclTest::Percent(share) => write!(f, "rand is {not}below {share} %"),
            AclTest::Port(ports) => write!(f, "port is {not}{ports:?}"),
            AclTest::Always(holds) => write!(f, "{not}{holds}"),
            AclTest::Other(name) if self.is_negated => write!(f, "{name} does not match"),
            AclTest::Other(name) => write!(f, "{name} matches"),
        }
    }
}

/// The same condition without alternatives in its terms. `None`: there are too many.
pub(super) fn facts(terms: &[Term]) -> Option<Vec<Vec<Fact>>> {
    let mut all = vec![Vec::new()];
    for term in terms {
        let fact = |test: &AclTest| Fact { is_negated: term.is_negated, test: test.clone() };
        let own: Vec<_> = term.tests.iter().map(fact).collect();
        if term.is_negated {
            // None of them holds.
            for facts in &mut all {
                facts.extend(own.iter().cloned());
            }
            continue;
        }
        if all.len().saturating_mul(own.len()) > ALTERNATIVES_MAX {
            return None;
        }
        let with = |facts: &Vec<Fact>| {
            own.iter().map(|fact| [facts.as_slice(), from_ref(fact)].concat()).collect::<Vec<_>>()
        };
        all = all.iter().flat_map(with).collect();
    }
    Some(all)
}
