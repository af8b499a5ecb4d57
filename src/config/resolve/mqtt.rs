//! `listeners.mqtt`: an operator's own rules for CONNECTs.

use super::ConfigValue;
use super::parse::{self, s};
use crate::config::key::{
    TEXT, ValueForm, ValueType, boolean, duration, integer, list, size, word,
};
use crate::config::secrecy::REDACTED;
use crate::config::table::ConfigTable;
use serde_json::Value as Json;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;
use tidegate_relay::relay::MqttRules;
use tidegate_runtime::units::format_duration;
use tidegate_wire::mqtt::inspection::PacketLimits;
use tidegate_wire::mqtt::rewrite::{TemplateError, TemplateField};
use tidegate_wire::mqtt::{DenyRules, Pattern, Rewrite, Template, Version};

/// Whether the keep-alive is clamped to the maximum for clients that can be informed.
const KEEP_ALIVE: [(&str, bool); 2] = [("clamp", true), ("refuse", false)];

/// Reads the table. `has_certificates`: clients of this listener can present one; `has_names`: they
/// can send a server name.
pub(super) fn rules(table: &ConfigTable<'_>, has_certificates: bool, has_names: bool) -> MqttRules {
    let rewrite = table.section(
        "rewrite",
        "Replaces fields of the CONNECT. A template such as \"{cn}:{client_id}\" can use {cn}, {serial}, {san_dns}, {san_uri}, {san_email} \
         and {fingerprint} of the client's certificate, {sni}, {address}, and {client_id} and {username} as the client sent them; {{ and \
         }} are plain braces. A client without one of the values is refused (\"not authorized\"). So is one whose certificate contains the \
         separator, here the colon: device \"a\" with client id \"b:c\" could otherwise pass for device \"a:b\" with client id \"c\".",
        rewrite,
    );
    let uses_certificate =
        rewrite.templates().flat_map(Template::fields).any(TemplateField::is_from_certificate);
    if uses_certificate && !has_certificates {
        let message = "uses a field of client certificates, and this listener requests none; write tls.client_ca, or accept_proxy \
                       for a balancer that verifies them";
        table.mistake("rewrite", message);
    }
    let fields = || rewrite.templates().flat_map(Template::fields);
    if !has_names && fields().any(|field| field == TemplateField::ServerName) {
        let message = "uses the server name of TLS, which this listener does not receive; write tls, or accept_proxy for a balancer that \
                       sends it";
        table.mistake("rewrite", message);
    }
    MqttRules {
        deny: Arc::new(table.section(
            "deny",
            "Refuses clients before a broker is contacted, by the CONNECT as the client sent it. They get the CONNACK of their MQTT \
             version.",
            deny,
        )),
        rewrite,
        limits: table
            .option(
                "limits",
                "Limits for what each client sends after its CONNECT. A client above a rate is read more slowly, and one that exceeds \
                 another limit is disconnected (docs/storms-and-bans.md).",
                limits,
            )
            .map(Arc::new),
    }
}

fn rewrite(table: &ConfigTable<'_>) -> Rewrite {
    let properties = |value: &ConfigValue<'_>| {
        let members = value.members()?.into_iter();
        let member =
            |(name, value): (&str, ConfigValue<'_>)| Some((name.to_owned(), template(&value)?));
        Some(members.filter_map(member).collect())
    };
    let shown = |properties: &Vec<(String, Template)>| {
        let properties = properties.iter();
        properties.map(|(name, value)| (name.as_str(), value.to_string())).collect::<Json>()
    };
    let text = || ValueType::shown(TEXT, template, Template::to_string);
    // The text around the fields may be a secret.
    let secret = |password: &Template| {
        if password.has_text() { REDACTED.to_owned() } else { password.to_string() }
    };
    Rewrite {
        username: table.key(
            "username",
            text().option("\"{cn}\""),
            "Template for the user name. Default: as the client sent it.",
        ),
        password: table.key(
            "password",
            ValueType::shown(TEXT, template, secret).never_quoted().option("\"{fingerprint}\""),
            "Template for the password. Default: as the client sent it.",
        ),
        client_id: table.key(
            "client_id",
            text().option("\"{cn}:{client_id}\""),
            "Template for the client id. Default: as the client sent it.",
        ),
        user_properties: table.key(
            "user_properties",
            ValueType::shown(ValueForm::Members(Box::new(TEXT)), properties, shown)
                .never_quoted()
                .or_empty("{ serial = \"{serial}\" }"),
            "Templates for user properties by name, for clients of MQTT 5.0. They replace properties of the client with the same name. \
             Default: none.",
        ),
    }
}

fn template(value: &ConfigValue<'_>) -> Option<Template> {
    let text = value.text("write a text with fields in it, such as \"{cn}\"")?;
    match text.parse() {
        Ok(template) => Some(template),
        Err(TemplateError::Unknown(_)) if value.is_secret() => {
            value.wrong("not a template", TemplateError::Unknown(REDACTED.to_owned()))
        }
        Err(error) => value.wrong("not a template", error),
    }
}

/// Limits for the packets after the CONNECT.
fn limits(table: &ConfigTable<'_>) -> PacketLimits {
    let mistakes = table.context().mistake_count();
    let limits = read_limits(table);
    let nothing = PacketLimits { shadow: limits.shadow, ..PacketLimits::default() };
    if limits == nothing && table.context().mistake_count() == mistakes {
        let message = "limits nothing; write packet_bytes_max or another one, or leave it out";
        table.context().mistake_at(table.path(), message);
    }
    limits
}

fn read_limits(table: &ConfigTable<'_>) -> PacketLimits {
    let default = PacketLimits::default();
    PacketLimits {
        packet_bytes_max: table.key(
            "packet_bytes_max",
            size(16..=256 << 20).option("\"256KiB\""),
            "Maximum size of a packet, with its header. Default: no limit.",
        ),
        publishes_per_second: table
            .key(
                "publishes_per_second",
                integer(1..=1_000_000).option("100"),
                "Average rate of PUBLISH packets. The packets of one second may come at once. Each connection is counted separately, so \
                 also limit reconnects with source.client_id_connects_per_second. Default: no limit.",
            )
            .and_then(NonZeroU32::new),
        bytes_per_second: table
            .key(
                "bytes_per_second",
                size(64..=1 << 30).option("\"1MiB\""),
                "Average rate of bytes in all packets. The bytes of one second may come at once. Default: no limit.",
            )
            .and_then(NonZeroU32::new),
        topic_bytes_max: table.key(
            "topic_bytes_max",
            integer(1..=u16::MAX).option("256"),
            "Maximum length of the topic of a PUBLISH, in bytes. Default: no limit.",
        ),
        topic_levels_max: table.key(
            "topic_levels_max",
            integer(1..=u16::MAX).option("10"),
            "Maximum number of levels in the topic of a PUBLISH; a/b/c has three. Default: no limit.",
        ),
        topic_alias_max: table.key(
            "topic_alias_max",
            integer(0..=u16::MAX).option("10"),
            "Highest topic alias (MQTT 5.0). 0 allows none. Default: no limit.",
        ),
        retain: table.key("retain", boolean().or(default.retain), "Allow retained messages."),
        qos_max: table.key(
            "qos_max",
            integer(0..=2).or(default.qos_max),
            "Highest QoS of a PUBLISH.",
        ),
        shadow: table.key(
            "shadow",
            boolean().or(default.shadow),
            "Only count and log what these limits would do. Begin with this to find good ones.",
        ),
    }
}

fn deny(table: &ConfigTable<'_>) -> DenyRules {
    let pattern = |value: &ConfigValue<'_>| parse::text(value).map(Pattern::new);
    let pattern = ValueType::shown(TEXT, pattern, |pattern| pattern.as_str().to_owned());
    let keep_alive_max = table.key(
        "keep_alive_max",
        duration(s(1)..=Duration::from_secs(u64::from(u16::MAX))).option("\"1h\""),
        "Longest keep-alive that a client may request. A keep-alive of 0 exceeds any limit. Default: no limit.",
    );
    // MQTT has whole seconds.
    let keep_alive_max = keep_alive_max.map(|max| max.as_secs());
    table.show("keep_alive_max", keep_alive_max.map(|max| format_duration(s(max))));
    DenyRules {
        versions: table.key(
            "versions",
            list(word(&[("3.1", Version::V31), ("3.1.1", Version::V311), ("5.0", Version::V5)]))
                .or(Vec::new()),
            "MQTT versions that are refused.",
        ),
        client_ids: table.key(
            "client_ids",
            list(pattern).or(Vec::new()),
            "Patterns of client ids that are refused, such as \"test-*\". * stands for any text, ? for one byte.",
        ),
        empty_client_id: table.key(
            "empty_client_id",
            boolean().or(false),
            "Refuse clients without a client id, to which the broker would assign one.",
        ),
        will: table.key("will", boolean().or(false), "Refuse clients with a Last Will."),
        keep_alive_max: keep_alive_max.and_then(|max| u16::try_from(max).ok()),
        clamps: table.key(
            "keep_alive",
            word(&KEEP_ALIVE).or(true),
            "What happens to clients above keep_alive_max. \"clamp\": those of MQTT 5.0 get the maximum instead (Server Keep Alive). \
             Clients of 3.x cannot be given another keep-alive, and are refused. \
             \"refuse\": all are refused.",
        ),
    }
}
