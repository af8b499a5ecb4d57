//! `pools.NAME.health.routing`: the probe that finds brokers outside their cluster.

use super::ConfigValue;
use super::parse::{self, HOUR, MINUTE, ms, s};
use crate::config::key::{ValueForm, ValueType, duration};
use crate::config::table::ConfigTable;
use tidegate_brokers::health::{MqttLogin, RoutingSettings};

/// With the probe's suffix, a topic stays below the 255 bytes that some brokers allow.
const TOPIC_BYTES_MAX: usize = 200;

/// Reads the key of a `health` table.
pub(super) fn routing(health: &ConfigTable<'_>, login: MqttLogin) -> Option<RoutingSettings> {
    let routing = health.option(
        "routing",
        "The routing probe detects a split cluster by publishing a message at each broker and expecting it at the others (docs/emqx.md). A \
         broker outside the cluster becomes a last resort. The probe always logs in with version, client_id, username and password of the \
         health table. Default: off.",
        |table| settings(table, login),
    );
    routing.flatten()
}

fn settings(table: &ConfigTable<'_>, login: MqttLogin) -> Option<RoutingSettings> {
    let topic = table.key(
        "topic",
        ValueType::custom(ValueForm::Text("^[^#+]+$"), topic)
            .required("\"tidegate/probe\"", "the prefix of the probe's topics, such as \"tidegate/probe\""),
        "Prefix of the probe's topics, at most 200 bytes. The probe's account needs the rights to publish and to subscribe below it.",
    );
    let interval = table.key(
        "interval",
        duration(ms(200)..=s(5 * MINUTE)).or(s(5)),
        "Length of one round of messages. A broker is cut off after three rounds outside its cluster, and used again after two inside. \
         Keep it well above the time that a message takes through the busy cluster.",
    );
    let empty_after = table.key(
        "empty_after",
        duration(s(0)..=s(HOUR)).option("\"3m\""),
        "Empty a broker that has been cut off for this long, if the other side has more brokers and enough room. Its clients' sessions \
         stay behind. Default: the connections stay.",
    );
    Some(RoutingSettings { topic: topic?, interval, empty_after, login })
}

fn topic(value: &ConfigValue<'_>) -> Option<String> {
    let allowed = "a topic without wildcards, such as \"tidegate/probe\"";
    let text = parse::text(value)?;
    // The probe adds the slash.
    let topic = text.trim_end_matches('/');
    if topic.is_empty() || topic.contains(['#', '+']) || topic.contains(char::is_control) {
        return value.wrong("not a prefix of topics", allowed);
    }
    if ["$share/", "$queue/", "$q/"].iter().any(|prefix| topic.starts_with(prefix)) {
        return value.wrong("a shared subscription", allowed);
    }
    if topic.len() > TOPIC_BYTES_MAX {
        return value.wrong("too long", format_args!("at most {TOPIC_BYTES_MAX} bytes"));
    }
    Some(topic.to_owned())
}
