//! The rules of a listener, which send some of its clients to another pool.
//!
//! All members decide alike: a client's position on the scale of `percent` follows from its client
//! id alone. So it stays the same on every instance, after a restart, and when a share grows or
//! shrinks.
//!
//! The position of a client without a client id follows from its address and port, and on a `tcp`
//! listener from its address. Rules see the first 256 bytes of a client id and the first 128 of
//! other names, so a longer one matches only patterns that end in `*`. Limits per source and
//! `admission.handshakes_per_second` apply before a rule is chosen, in the listener's own pool.

pub mod list;
pub mod reach;
pub mod reservations;

use std::fmt;
use std::net::SocketAddr;
use tidegate_wire::mqtt::Pattern;
use tidegate_wire::network::Network;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Differs from the seed of affinity: otherwise the clients of a share would also be neighbours
/// among the brokers.
const SEED: u64 = 0x7465_6e61_6e74_7321;

/// The golden ratio as a part of 2^64. Its multiples fill the scale evenly, however many there are.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Longest text of a rule, in logs and labels.
const NAME_CHARS: usize = 80;

/// One rule: every condition has to hold. Without any, all clients match.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rule {
    /// `client_id`: one of these patterns. Empty here and below: no condition.
    pub client_id: Vec<Pattern>,
    /// `username`
    pub username: Vec<Pattern>,
    /// `cn`: the common name of the client's certificate.
    pub cn: Vec<Pattern>,
    /// `sni`: the server name that the client requests. The patterns have passed
    /// [`normalize_sni`].
    pub sni: Vec<Pattern>,
    /// `address`: the client's.
    pub address: Vec<Network>,
    /// `percent`
    pub share: Option<RuleShare>,
    /// `pool`: where such clients go.
    pub pool: String,
}

/// A part of all clients, in percent of the scale on which each client has a position.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RuleShare {
    /// Where the share begins: after the shares of earlier rules with the same other conditions.
    pub from: f64,
    /// `percent`: its length, 0 to 100.
    pub percent: f64,
}

/// What is known about a client when its pool is chosen. The texts are those that operators see.
#[derive(Clone, Copy, Debug)]
pub struct ClientFacts<'a> {
    /// `None` or empty: the broker assigns one.
    pub client_id: Option<&'a str>,
    /// From the CONNECT.
    pub username: Option<&'a str>,
    /// The common name of the client's certificate.
    pub cn: Option<&'a str>,
    /// From TLS.
    pub sni: Option<&'a str>,
    /// Which of these texts say less than they seem to.
    pub doubts: NameDoubts,
    /// The client's address.
    pub address: SocketAddr,
    /// The protocol is MQTT, so a client without a client id has no session to resume.
    pub is_mqtt: bool,
}

/// Why a name of a client must not be taken at face value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameDoubt {
    /// Only the beginning of the client id was kept.
    ClientIdCut,
    /// Only the beginning of the user name was kept.
    UsernameCut,
    /// Only the beginning of the common name was kept.
    CnCut,
    /// Only the beginning of the server name was kept.
    SniCut,
    /// Server names select the client CA, and no certificate covers this one.
    SniUncovered,
}

/// A set of [`NameDoubt`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NameDoubts(pub u8);

impl NameDoubts {
    /// The set with or without one doubt.
    #[must_use]
    pub const fn with(self, doubt: NameDoubt, holds: bool) -> Self {
        let bit = 1 << doubt as u8;
        Self(if holds { self.0 | bit } else { self.0 & !bit })
    }

    /// Whether the set has this doubt.
    pub const fn has(self, doubt: NameDoubt) -> bool {
        self.0 & 1 << doubt as u8 != 0
    }
}

impl ClientFacts<'_> {
    /// The client's position on the scale, from 0 to below 100.
    pub fn position(&self) -> f64 {
        let hash = match self.client_id {
            // Most fleets are numbered. Hashes of 2000 ids would miss a share of 50 % by 1 % on
            // average, and this by a tenth of that.
            Some(id) if !id.is_empty() => {
                let name = id.trim_end_matches(|c: char| c.is_ascii_digit());
                let number = id[name.len()..].bytes().fold(0_u64, |number, digit| {
                    number.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'))
                });
                let start = xxh3_64_with_seed(name.as_bytes(), SEED);
                start.wrapping_add(number.wrapping_mul(GOLDEN))
            }
            _ => {
                let octets = match self.address.ip() {
                    std::net::IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
                    std::net::IpAddr::V6(v6) => v6.octets(),
                };
                // Behind NAT all clients have one address. With another protocol, the client may
                // have a session that belongs to it.
                let port = if self.is_mqtt { self.address.port() } else { 0 };
                xxh3_64_with_seed(&octets, SEED ^ u64::from(port))
            }
        };
        f64::from(u32::try_from(hash >> 32).unwrap_or(u32::MAX)) / (f64::from(u32::MAX) + 1.0)
            * 100.0
    }
}

/// Normalizes a server name: case and a final dot do not matter.
pub fn normalize_sni(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

impl Rule {
    /// Whether the client meets all conditions.
    pub fn matches(&self, client: &ClientFacts<'_>) -> bool {
        let is_any = |patterns: &[Pattern], text: Option<&str>, cut: NameDoubt| {
            // A client can choose where a long name is cut, and so how it seems to end.
            let is_usable = |one: &&Pattern| !client.doubts.has(cut) || one.as_str().ends_with('*');
            let is = |text: &str| {
                patterns.iter().filter(is_usable).any(|one| one.matches(text.as_bytes()))
            };
            patterns.is_empty() || text.is_some_and(is)
        };
        let is_there = |network: &Network| network.contains(client.address.ip());
        let sni = client.sni.filter(|_| !client.doubts.has(NameDoubt::SniUncovered));
        is_any(&self.client_id, client.client_id, NameDoubt::ClientIdCut)
            && is_any(&self.username, client.username, NameDoubt::UsernameCut)
            && is_any(&self.cn, client.cn, NameDoubt::CnCut)
            && (self.sni.is_empty()
                || is_any(&self.sni, sni.map(normalize_sni).as_deref(), NameDoubt::SniCut))
            && (self.address.is_empty() || self.address.iter().any(is_there))
            && self.share.is_none_or(|share| share.contains(client.position()))
    }

    /// Whether every client that matches `later` also matches this rule. May miss some combinations
    /// of patterns.
    pub fn covers(&self, later: &Self) -> bool {
        let covers = |ours: &[Pattern], theirs: &[Pattern]| {
            let is_covered = |theirs: &Pattern| ours.iter().any(|ours| ours.covers(theirs));
            ours.is_empty() || !theirs.is_empty() && theirs.iter().all(is_covered)
        };
        let is_within =
            |theirs: &Network| self.address.iter().any(|ours| ours.contains_network(*theirs));
        let covers_address = self.address.is_empty()
            || !later.address.is_empty() && later.address.iter().all(is_within);
        let covers_share = match (self.share, later.share) {
            (None, _) => true,
            (Some(ours), None) => ours.from <= 0.0 && ours.percent >= 100.0,
            (Some(ours), Some(theirs)) => {
                ours.from <= theirs.from && theirs.end() <= ours.end() && theirs.percent > 0.0
            }
        };
        // Every MQTT client has a client id, if only an empty one.
        let is_any = self.client_id.iter().any(|pattern| pattern.as_str() == "*");
        (is_any || covers(&self.client_id, &later.client_id))
            && covers(&self.username, &later.username)
            && covers(&self.cn, &later.cn)
            && covers(&self.sni, &later.sni)
            && covers_address
            && covers_share
    }
}

impl RuleShare {
    fn end(self) -> f64 {
        self.from + self.percent
    }

    fn contains(self, position: f64) -> bool {
        self.from <= position && position < self.end()
    }
}

impl Rule {
    /// The rule's text without the size of the share, so that a metric keeps its label when the
    /// share grows.
    pub fn label(&self) -> String {
        let name = self.to_string();
        match (self.share, name.split_once("percent=")) {
            (Some(_), Some((conditions, _))) => format!("{conditions}percent"),
            _ => name,
        }
    }
}

/// The conditions as in the configuration file, for logs and `tidegate why`.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        let patterns = [
            ("client_id", &self.client_id),
            ("username", &self.username),
            ("cn", &self.cn),
            ("sni", &self.sni),
        ];
        for (key, patterns) in patterns {
            let texts: Vec<_> = patterns.iter().map(Pattern::as_str).collect();
            parts.extend((!texts.is_empty()).then(|| format!("{key}={}", texts.join(","))));
        }
        let networks: Vec<_> = self.address.iter().map(Network::to_string).collect();
        parts.extend((!networks.is_empty()).then(|| format!("address={}", networks.join(","))));
        parts.extend(self.share.map(|share| format!("percent={}", share.percent)));
        let text = if parts.is_empty() { "all".to_owned() } else { parts.join(" ") };
        match text.char_indices().nth(NAME_CHARS) {
            Some((end, _)) => write!(f, "{}...", &text[..end]),
            None => f.write_str(&text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn client(id: &str) -> ClientFacts<'_> {
        ClientFacts {
            client_id: Some(id),
            username: Some("fleet-a"),
            cn: None,
            sni: Some("mqtt.example"),
            address: "192.0.2.7:4711".parse().unwrap(),
            is_mqtt: true,
            doubts: NameDoubts::default(),
        }
    }

    fn patterns(texts: &[&str]) -> Vec<Pattern> {
        texts.iter().map(|text| Pattern::new((*text).to_owned())).collect()
    }

    fn percent(from: f64, percent: f64) -> Rule {
        Rule { share: Some(RuleShare { from, percent }), ..Rule::default() }
    }

    #[test]
    fn every_condition_of_a_rule_has_to_hold() {
        let networks = |text: &str| vec![text.parse().unwrap()];
        let canary = Rule { client_id: patterns(&["canary-*", "test-?"]), ..Rule::default() };
        let of_fleet = Rule { username: patterns(&["fleet-*"]), ..canary.clone() };
        let certified = Rule { cn: patterns(&["*"]), ..Rule::default() };
        let here = Rule { address: networks("192.0.2.0/24"), ..canary.clone() };
        let there = Rule { address: networks("198.51.100.0/24"), ..canary.clone() };
        for (rule, id, expected) in [
            (&canary, "canary-1", true),
            (&canary, "test-1", true),
            (&canary, "test-12", false),
            (&of_fleet, "canary-1", true),
            (&certified, "canary-1", false),
            (&here, "canary-1", true),
            (&here, "meter", false),
            (&there, "canary-1", false),
            (&Rule::default(), "anybody", true),
        ] {
            assert_eq!(rule.matches(&client(id)), expected, "{rule} {id}");
        }
    }

    #[test]
    fn a_name_that_was_cut_matches_by_its_beginning_and_not_by_its_end() {
        let name = Some("a@b");
        let whole = ClientFacts { username: name, cn: name, sni: name, ..client("a@b") };
        for (pattern, matches_cut) in [("*@b", false), ("a@b", false), ("a@?", false), ("a*", true)]
        {
            let pattern = patterns(&[pattern]);
            for (rule, doubt) in [
                (Rule { client_id: pattern.clone(), ..Rule::default() }, NameDoubt::ClientIdCut),
                (Rule { username: pattern.clone(), ..Rule::default() }, NameDoubt::UsernameCut),
                (Rule { cn: pattern.clone(), ..Rule::default() }, NameDoubt::CnCut),
                (Rule { sni: pattern.clone(), ..Rule::default() }, NameDoubt::SniCut),
            ] {
                let cut = ClientFacts { doubts: NameDoubts::default().with(doubt, true), ..whole };
                assert_eq!(
                    [rule.matches(&whole), rule.matches(&cut)],
                    [true, matches_cut],
                    "{rule}"
                );
            }
        }
    }

    /// Instances of different releases must agree, so the positions of clients never change.
    #[test]
    fn the_position_of_a_client_is_a_contract_between_builds() {
        for (id, expected) in [("meter-1", 61.842), ("\u{fc}", 29.580)] {
            let position = client(id).position();
            assert!((position - expected).abs() < 0.001, "{id}: {position}");
        }
    }

    #[test]
    fn shares_are_accurate_and_no_client_moves_back_when_one_grows() {
        let ids: Vec<_> = (0..2000).map(|number| format!("device-{number:05}")).collect();
        let unnumbered: Vec<_> = (0..20_000_u64)
            .map(|number| format!("{:016x}-id", number.wrapping_mul(0xd6e8_feb8_6659_fd93)))
            .collect();
        for (ids, off_max) in [(&ids, 0.2), (&unnumbered, 1.0)] {
            for share in [0.0, 1.0, 10.0, 50.0, 100.0] {
                let rule = percent(0.0, share);
                let there = ids.iter().filter(|id| rule.matches(&client(id))).count();
                let found = 100.0 * there as f64 / ids.len() as f64;
                assert!((found - share).abs() < off_max, "{share} % are {found} %");
            }
        }
        let (ten, twenty) = (percent(0.0, 10.0), percent(0.0, 20.0));
        assert!(ids.iter().all(|id| !ten.matches(&client(id)) || twenty.matches(&client(id))));
        let next = percent(10.0, 20.0);
        assert!(!ids.iter().any(|id| ten.matches(&client(id)) && next.matches(&client(id))));
    }

    #[test]
    fn clients_without_an_id_are_spread_by_address() {
        let nameless = |port, is_mqtt| {
            let address = SocketAddr::from(([192, 0, 2, 7], port));
            ClientFacts { client_id: None, address, is_mqtt, ..client("") }.position()
        };
        assert!((nameless(1, true) - nameless(2, true)).abs() > f64::EPSILON, "behind NAT");
        assert!((nameless(1, false) - nameless(2, false)).abs() < f64::EPSILON, "other protocols");
    }

    #[test]
    fn a_rule_that_covers_a_later_one_is_detected() {
        let ids = |texts| Rule { client_id: patterns(texts), ..Rule::default() };
        let from =
            |network: &str| Rule { address: vec![network.parse().unwrap()], ..Rule::default() };
        for (first, later, expected) in [
            (Rule::default(), ids(&["a"]), true),
            (ids(&["a"]), Rule::default(), false),
            (ids(&["test-*"]), ids(&["test-1", "test-a*"]), true),
            (ids(&["test-*"]), ids(&["test-1", "other"]), false),
            (ids(&["test-?"]), ids(&["test-*"]), false),
            (ids(&["*"]), percent(0.0, 10.0), true),
            (from("10.0.0.0/8"), from("10.1.0.0/16"), true),
            (from("10.1.0.0/16"), from("10.0.0.0/8"), false),
            (percent(0.0, 100.0), ids(&["a"]), true),
            (percent(0.0, 99.0), ids(&["a"]), false),
            (percent(0.0, 20.0), percent(20.0, 10.0), false),
        ] {
            assert_eq!(first.covers(&later), expected, "{first} / {later}");
        }
    }

    #[test]
    fn a_rule_is_named_by_its_conditions() {
        let rule = Rule { username: patterns(&["a", "b*"]), ..percent(0.0, 12.5) };
        assert_eq!(rule.to_string(), "username=a,b* percent=12.5");
        assert_eq!(rule.label(), "username=a,b* percent");
        assert_eq!(Rule::default().to_string(), "all");
        let long = Rule { client_id: patterns(&[&"\u{fc}".repeat(100)]), ..Rule::default() };
        assert_eq!(long.to_string().chars().count(), NAME_CHARS + 3);
    }

    proptest! {
        /// The result of `covers` holds for every client.
        #[test]
        fn a_client_that_matches_a_covered_rule_matches_the_covering_one(
            first in "[a*?]{0,4}", later in "[ab*?]{0,4}", id in "[ab]{0,5}",
        ) {
            let [first, later] = [first, later].map(|text| Rule {
                client_id: patterns(&[&text]),
                ..Rule::default()
            });
            if first.covers(&later) && later.matches(&client(&id)) {
                prop_assert!(first.matches(&client(&id)), "{first} / {later}: {id}");
            }
        }
    }
}
