//! The configuration file of an instance. It has only what differs from the defaults.
//!
//! It has `handover` from the start, because a reload cannot add that key. The pool comes last and
//! has dotted keys, so that more keys and tables can be appended to the file: TOML lets nothing add
//! to a table in braces.

use super::acme;
use super::host::{self, BrokerAddress, HostAddress};
use super::plan::{PlannedInstance, PortUse, TierPlan};
use tidegate_import::{EmbeddedText, EmqxCheck, EmqxPool, SHARED_HOST};

/// The end of a pool of brokers of which nothing is known. It keeps the TCP check: a broker may count
/// an MQTT check without an account as a failed login, and block the instance's address.
const ANY_BROKER: &str = "# The health check opens a TCP connection. docs/health-checks.md shows how to find a broker that hangs.\n";

/// The end of a pool of EMQX nodes. Each paragraph of comments works by itself when its settings
/// are uncommented.
///
/// `routing.empty_after` is left out on purpose: the clients that it moves lose their sessions.
/// `goodbye.hold` is only described: a `[goodbye]` table here would take the pool's later keys.
const EMQX: &str = r#"health.probe = "http" # asks port 18083 whether a node wants new clients
health.fallback_path = "/api/v5/status" # asked after a 404. For EMQX 4, write "/status"
# Open-source EMQX before 5.9 logs a warning for that, hourly. health.path = "/status" avoids it.

# docs/guide/5-emqx.md explains the settings below. Uncomment them in the files of all instances.

# Notices a split cluster, and keeps clients off a node that has not joined. If EMQX requires a
# login, first create this user with this password, and let it use the topics tidegate/probe/#.
# In an evacuation, EMQX logs an error for each of the probe's sessions. No client is affected.
#health.routing.topic = "tidegate/probe"
#health.username = "tidegate"
#health.password_file = "probe.password"

# If an outside service checks the logins: fewer in a second than that service can check.
#admission.connects_per_second = 100

# With goodbye.hold (docs/wills.md): moves the clients of a node that EMQX evacuates, so that their
# wills are not published. First give EMQX the API key in this file, with the scopes monitoring and
# cluster_operations.
#load.token_file = "emqx.token"
#empty_evacuating_after = "5s"

# For each node, from the whole tier. Keep it below max_connections of EMQX's listener, and
# below its node.max_ports, which in EMQX 6.3 is 65536 for each core by default.
#max_connections = 500000

# Passes on the clients' addresses. The EMQX listener at the port above needs proxy_protocol = true.
#proxy_protocol = "v2"
"#;

pub(super) fn text(
    plan: &TierPlan,
    instance: &PlannedInstance,
    brokers: &[BrokerAddress],
    is_emqx: bool,
) -> String {
    let head = head(plan, instance, "");
    let [mqtt, tls] = [PortUse::Mqtt, PortUse::Tls].map(|purpose| plan.bind(instance, purpose));
    let settings = match (is_emqx, host::has_shared_host(brokers)) {
        (false, _) => ANY_BROKER.to_owned(),
        (true, false) => EMQX.to_owned(),
        (true, true) => {
            let advice = emqx_settings(EmqxCheck::SharedHost, |_| true);
            format!("{ANY_BROKER}# TODO {SHARED_HOST}\n{advice}")
        }
    };
    let brokers = brokers_key(brokers);
    let certificate = if plan.acme.is_some() {
        "acme = true"
    } else {
        r#"cert = "server.crt", key = "server.key""#
    };
    format!(
        r#"{head}
[[listeners]]
name = "mqtt"
bind = "{mqtt}"
[[listeners]]
name = "mqtts"
bind = "{tls}"
tls = {{ {certificate} }}

[pools.brokers]
{brokers}
{settings}"#
    )
}

/// A file with imported listeners and pools.
pub(super) fn imported_text(
    plan: &TierPlan,
    instance: &PlannedInstance,
    imported: &EmbeddedText,
) -> String {
    format!("{}\n{}", head(plan, instance, &imported.instance_keys), imported.tables)
}

/// The end of an imported pool.
pub(super) fn emqx_pool_end(pool: &EmqxPool) -> String {
    emqx_settings(pool.check, |key| {
        let is_set = pool.keys.iter().any(|known| known == key);
        !is_set && (pool.speaks_mqtt || key != "health.routing.topic")
    })
}

/// The paragraphs of [`EMQX`] that can work beside this check. `is_free`: whether the pool can take
/// a key.
fn emqx_settings(check: EmqxCheck, is_free: impl Fn(&str) -> bool) -> String {
    let can_be_uncommented = |line: &str| {
        let Some((key, _)) = line.strip_prefix('#').and_then(|line| line.split_once(" = ")) else {
            return true;
        };
        // Like the check, `load` has one port for the API of all nodes.
        is_free(key) && (check != EmqxCheck::SharedHost || key != "load.token_file")
    };
    let mut paragraphs: Vec<_> = EMQX.trim_end().split("\n\n").collect();
    paragraphs.retain(|paragraph| paragraph.lines().all(can_be_uncommented));
    match check {
        EmqxCheck::Replaced => {}
        EmqxCheck::OwnHttp => paragraphs[0] = "# This pool keeps the HTTP check of its source.",
        EmqxCheck::SharedHost => paragraphs[0] = "# This pool does not check the API of EMQX.",
    }
    paragraphs.join("\n\n") + "\n"
}

/// The tables above the listeners. `instance_keys`: further lines for `[instance]`.
fn head(plan: &TierPlan, instance: &PlannedInstance, instance_keys: &str) -> String {
    let [admin, gossip] =
        [PortUse::Admin, PortUse::Gossip].map(|purpose| plan.bind(instance, purpose));
    let name = instance.name.as_ref().map(|name| format!("name = \"{name}\"\n"));
    let name = name.unwrap_or_default();
    let socket = instance.socket();
    let admin_tls = if plan.has_admin_tls() {
        "tls = { cert = \"admin.crt\", key = \"admin.key\" }"
    } else {
        ""
    };
    // An instance that is alone gets the table, too, so that others can join it without a restart.
    let others = plan.instances.iter().filter(|other| other.host != instance.host);
    let seeds = array(others.map(|other| plan.address(other, PortUse::Gossip)));
    let acme = acme::table(plan, instance);
    format!(
        r#"# Paths are relative to this file. docs/configuration.md describes all keys.
[instance]
{name}handover = "{socket}" # a new process that starts with this file takes over
{instance_keys}
[admin] # status page, commands and metrics
bind = "{admin}"
token_file = "read.token" # only reads: for Prometheus
write_token_file = "admin.token"
{admin_tls}
[cluster]
bind = "{gossip}"
seeds = {seeds}
keys_file = "gossip.keys"
{acme}"#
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
