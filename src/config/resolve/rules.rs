//! `listeners.rules`: other pools for some of the clients.

use super::ConfigValue;
use super::listener::known_pool;
use super::parse;
use crate::config::key::{NAME, TEXT, ValueForm, ValueType, network, number, one_or_more};
use crate::config::table::ConfigTable;
use tidegate_tier::rules::list::RuleList;
use tidegate_tier::rules::{Rule, RuleShare, normalize_sni};
use tidegate_wire::mqtt::Pattern;

/// What a listener learns about its clients before it chooses a broker.
#[derive(Clone, Copy)]
pub(super) struct ClientAttributes {
    /// The CONNECT.
    pub(super) connect: bool,
    /// Names of certificates.
    pub(super) cn: bool,
    /// The server name of TLS.
    pub(super) sni: bool,
}

/// A key, whether the listener knows the attribute that it compares, and the text of the mistake if
/// not.
type Requirement = (&'static str, fn(&ClientAttributes) -> bool, &'static str);

/// Conditions that need something that not every listener has, and the way to get it.
const REQUIREMENTS: [Requirement; 4] = [
    ("client_id", |known| known.connect, "the CONNECT, which this listener does not read"),
    ("username", |known| known.connect, "the CONNECT, which this listener does not read"),
    (
        "cn",
        |known| known.cn,
        "client certificates, which this listener does not request; write tls.client_ca, or accept_proxy for a balancer that verifies \
         them",
    ),
    (
        "sni",
        |known| known.sni,
        "the server name of TLS, which this listener does not receive; write tls, or accept_proxy for a balancer that sends it",
    ),
];

pub(super) fn rules(
    table: &ConfigTable<'_>,
    pool_names: &[String],
    known: ClientAttributes,
) -> Vec<Rule> {
    let mut shown = Vec::new();
    let all = |value: &ConfigValue<'_>| {
        let items = value.items("write an array of tables, [{ percent = 10, pool = \"NAME\" }]")?;
        let (mut rules, mut paths) = (RuleList::default(), Vec::new());
        for item in &items {
            let read = |table: &ConfigTable<'_>| {
                let rule = rule(table, pool_names, known);
                shown.push(table.shown());
                rule
            };
            if let Some(rule) = item.table(read).flatten() {
                add(rule, item, &mut rules, &paths);
                paths.push(item.path());
            }
        }
        Some(rules.into_rules())
    };
    let rules = table.key(
        "rules",
        ValueType::shown(ValueForm::List(Box::new(ValueForm::Table)), all, |_: &Vec<Rule>| ()).or_empty(
            "[{ client_id = \"canary-*\", pool = \"emqx\" }, { percent = 10, pool = \"emqx\" }]",
        ),
        "Routes some clients to other pools, for example for tenants or a canary. The first rule whose conditions all hold decides; all \
         other clients go to pool. A reload applies to new connections, and `tidegate level --rules` moves the others.",
    );
    if rules.is_empty() {
        table.hide(&["rules"]);
    } else {
        table.show("rules", shown);
    }
    rules
}

/// A key with one pattern or several. Empty without the key.
pub(super) fn patterns(
    table: &ConfigTable<'_>,
    key: &'static str,
    example: &'static str,
    text: &'static str,
) -> Vec<Pattern> {
    let one = |value: &ConfigValue<'_>| parse::text(value).map(Pattern::new);
    let one = ValueType::shown(TEXT, one, |pattern| pattern.as_str().to_owned());
    let kind = one_or_more(one).non_empty("a pattern such as \"canary-*\", or an array of them");
    table.key(key, kind.option(example), text).unwrap_or_default()
}

fn rule(table: &ConfigTable<'_>, pool_names: &[String], known: ClientAttributes) -> Option<Rule> {
    const ADDRESSES: &str = "an address or a range such as \"10.0.0.0/8\", or an array of them";
    let patterns = |key, example, text| patterns(table, key, example, text);
    let share = table.key(
        "percent",
        number(0.0..=100.0).option("10"),
        "Percentage of the clients that this rule selects, by their client ids. It always selects the same clients, and a higher \
         percentage only adds clients (docs/clusters.md).",
    );
    let pool = table.key(
        "pool",
        ValueType::custom(NAME, |value| known_pool(value, pool_names))
            .required("\"emqx\"", "the name of a pool"),
        "Name of the pool for these clients.",
    );
    for (key, is_known, what) in REQUIREMENTS {
        if table.has(key) && !is_known(&known) {
            table.mistake(key, format!("needs {what}"));
        }
    }
    let address = table.key(
        "address",
        one_or_more(network(ADDRESSES)).non_empty(ADDRESSES).option("[\"10.0.0.0/8\"]"),
        "Address or range of the client, or an array of them.",
    );
    let rule = Rule {
        client_id: patterns(
            "client_id",
            "\"canary-*\"",
            "Pattern of the client id, or an array of patterns. * stands for any text, ? for one byte.",
        ),
        username: patterns("username", "\"fleet-a*\"", "Pattern of the user name, or an array of patterns."),
        cn: patterns(
            "cn",
            "[\"gateway-1\", \"gateway-2\"]",
            "Pattern of the common name of the client's certificate, or an array of patterns.",
        ),
        sni: patterns(
            "sni",
            "\"*.eu.example\"",
            "Pattern of the server name that the client requests in TLS, or an array of patterns. Upper and lower case make no difference. \
             If certificates have their own client_ca, it matches only names that a certificate of the listener covers.",
        )
        .iter()
        .map(|pattern: &Pattern| Pattern::new(normalize_sni(pattern.as_str())))
        .collect(),
        address: address.unwrap_or_default(),
        share: share.map(|percent| RuleShare { from: 0.0, percent }),
        pool: pool?,
    };
    if !rule.sni.is_empty() {
        table.show("sni", rule.sni.iter().map(Pattern::as_str).collect::<Vec<_>>());
    }
    Some(rule)
}

/// Appends a rule, and warns if it has no effect. `paths`: the keys of the earlier rules.
fn add(rule: Rule, item: &ConfigValue<'_>, rules: &mut RuleList, paths: &[&str]) {
    let (rule, covering) = rules.push(rule);
    if let Some(sum) = rule.share.map(|share| share.from + share.percent)
        && sum > 100.0
    {
        let message = format!("the shares of the same clients add up to {sum} %");
        item.context().mistake_at(&format!("{}.percent", item.path()), message);
    }
    if rule.to_string() == "all" {
        let message = "matches all clients; write pool of the listener instead";
        item.context().warning_at(item.path(), message);
    }
    if let Some(path) = covering.map(|index| paths[index]) {
        let former = item.context().describe_key(path);
        let message = format_args!("never matches: {former} matches the same clients before");
        item.context().warning_at(item.path(), message);
    }
}
