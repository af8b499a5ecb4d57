//! The configuration file of an instance. It has only what differs from the defaults, and works with any MQTT broker.

use super::host::{BrokerAddress, HostAddress};
use super::plan::{PlannedInstance, PortUse, TierPlan};

pub(super) fn text(
    plan: &TierPlan,
    instance: &PlannedInstance,
    brokers: &[BrokerAddress],
) -> String {
    let [mqtt, tls, admin, gossip] = PortUse::ALL.map(|purpose| plan.bind(instance, purpose));
    let name = instance.name.as_ref().map(|name| format!("[instance]\nname = \"{name}\"\n\n"));
    let name = name.unwrap_or_default();
    // An instance that is alone needs the table, too: after an upgrade, commands reach the old process through it.
    let others = plan.instances.iter().filter(|other| other.host != instance.host);
    let seeds = array(others.map(|other| plan.address(other, PortUse::Gossip)));
    let brokers = brokers_key(brokers);
    format!(
        r#"# Paths are relative to this file. docs/configuration.md describes all keys.

{name}[admin] # status page, commands and metrics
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
