//! The configuration file of an instance. It has only what differs from the defaults, and works with any MQTT broker.
//!
//! It has `handover` from the start, because a reload cannot add that key. Its probe is the one that notices a broker that hangs.

use super::host::{BrokerAddress, HostAddress};
use super::plan::{PlannedInstance, PortUse, TierPlan};

/// A probe for brokers of which nothing is known.
/// - All brokers have MQTT 3.1.1. One without 5.0 would count as down.
/// - With `flapping_detect`, EMQX bans a client id after 15 connects in a minute.
/// - `RabbitMQ` refuses a login only after 3 s.
/// - Probes are rarer and longer than by default, so two failures are enough.
const HEALTH: &str =
    r#"{ probe = "mqtt", version = 4, interval = "5s", timeout = "4s", fall = 2 }"#;

pub(super) fn text(
    plan: &TierPlan,
    instance: &PlannedInstance,
    brokers: &[BrokerAddress],
) -> String {
    let [mqtt, tls, admin, gossip] = PortUse::ALL.map(|purpose| plan.bind(instance, purpose));
    let name = instance.name.as_ref().map(|name| format!("name = \"{name}\"\n"));
    let name = name.unwrap_or_default();
    let socket = instance.socket();
    // An instance that is alone needs the table, too: after an upgrade, commands reach the old process through it.
    let others = plan.instances.iter().filter(|other| other.host != instance.host);
    let seeds = array(others.map(|other| plan.address(other, PortUse::Gossip)));
    let brokers = brokers_key(brokers);
    format!(
        r#"# Paths are relative to this file. docs/configuration.md describes all keys.

[instance]
{name}handover = "{socket}" # a new process that starts with this file takes over

[admin] # status page, commands and metrics
bind = "{admin}"
token_file = "admin.token"

[cluster]
bind = "{gossip}"
seeds = {seeds}
keys_file = "gossip.keys"

[[listeners]]
name = "mqtt"
bind = "{mqtt}"

[[listeners]]
name = "mqtts"
bind = "{tls}"
tls = {{ cert = "server.crt", key = "server.key" }}

[pools.brokers] # for EMQX, docs/emqx.md adds its health check and the PROXY protocol
{brokers}
# The probe needs no login: a broker that answers it with a refusal is up.
health = {HEALTH}
"#
    )
}

/// Names are followed in DNS with all their addresses.
fn brokers_key(brokers: &[BrokerAddress]) -> String {
    let first = |(index, broker): &(usize, &BrokerAddress)| !brokers[..*index].contains(broker);
    let distinct = brokers.iter().enumerate().filter(first).map(|(_, broker)| broker);
    if brokers.iter().any(|broker| matches!(broker.host, HostAddress::Ip(_))) {
        return format!("endpoints = {}", array(distinct.map(ToString::to_string)));
    }
    let names: Vec<_> = distinct.map(|broker| format!("dns+a://{broker}")).collect();
    match names.as_slice() {
        [name] => format!("discover = \"{name}\""),
        _ => format!("discover = {}", array(names.into_iter())),
    }
}

fn array(texts: impl Iterator<Item = String>) -> String {
    format!("[{}]", texts.map(|text| format!("\"{text}\"")).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_discovered_and_addresses_are_fixed() {
        for (brokers, expected) in [
            ("emqx:1883,emqx:1883", r#"discover = "dns+a://emqx:1883""#),
            ("a:1,b:2", r#"discover = ["dns+a://a:1", "dns+a://b:2"]"#),
            ("[::1]:1,b:2", r#"endpoints = ["[::1]:1", "b:2"]"#),
        ] {
            let brokers: Vec<_> = brokers.split(',').map(|text| text.parse().unwrap()).collect();
            assert_eq!(brokers_key(&brokers), expected);
        }
    }
}
