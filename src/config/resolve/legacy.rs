//! `tls.legacy_pool`: clients whose TLS tidegate cannot serve are passed through. Any client can
//! pose as one, so this file also finds the keys that such a client would avoid.
//!
//! The pool takes what rustls refuses, instead of a list of old features. rustls answers the hello
//! first. If that fails, its alert is dropped and the broker gets the original bytes. So a client
//! cannot be passed through after a `HelloRetryRequest`, and one that only prefers a pre-shared key
//! is terminated here. A client that fails only for the listener's `groups` or `alpn` is refused.

use super::ConfigValue;
use super::tls::verifies_clients;
use crate::config::context::ConfigContext;
use crate::config::key::{NAME, ValueType, boolean};
use crate::config::settings::PoolConfig;
use crate::config::table::ConfigTable;
use tidegate_brokers::pool::{Affinity, Transport};
use tidegate_relay::listener::Settings;
use tidegate_tls::MinVersion;

/// The two keys in `listeners.tls`.
#[derive(Default)]
pub(super) struct LegacyKeys {
    pub(super) pool: Option<String>,
    brokers_enforce: bool,
}

impl LegacyKeys {
    pub(super) fn read(
        tls: &ConfigTable<'_>,
        known_pool: impl FnMut(&ConfigValue<'_>) -> Option<String>,
    ) -> Self {
        let pool = tls.key(
            "legacy_pool",
            ValueType::custom(NAME, known_pool).option("\"emqx-tls\""),
            "Pool with the brokers' TLS ports. Clients are passed through to it if tidegate cannot terminate their TLS: TLS 1.1, CBC, CCM, \
             PSK, other curves, SHA-1. Default: none, such clients are refused.",
        );
        let brokers_enforce = tls.key(
            "legacy_brokers_enforce",
            boolean().or(false),
            "Confirms that the brokers of legacy_pool enforce the same client certificates and rules as this listener. Required if the \
             listener has such rules, because any client can choose that pool (docs/certificates.md).",
        );
        Self { pool, brokers_enforce }
    }

    /// Refuses `legacy_pool` beside keys that its clients avoid.
    pub(super) fn check(&self, table: &ConfigTable<'_>, listener: &Settings) {
        let avoided = avoided_keys(listener).join(", ");
        if self.pool.is_some() && !self.brokers_enforce && !avoided.is_empty() {
            let message = format_args!(
                "any client can choose this way, and then avoids {avoided}; if the brokers of that pool enforce the same, write \
                 legacy_brokers_enforce = true"
            );
            table.mistake("tls.legacy_pool", message);
        }
    }
}

/// The pool gets bytes that tidegate cannot read. `listener`: the key path.
pub(super) fn check_pool(context: &ConfigContext<'_>, listener: &str, pool: &PoolConfig) {
    let path = format!("{listener}.tls.legacy_pool");
    if pool.pool.transport != Transport::Tcp {
        context.mistake_at(&path, "has transport \"ws\"; write a pool with the brokers' TLS ports");
    }
    if matches!(pool.pool.affinity, Affinity::ClientId | Affinity::Username) {
        context.mistake_at(&path, "has an affinity that needs the CONNECT, which stays encrypted; write none or source there");
    }
}

fn avoided_keys(listener: &Settings) -> Vec<&'static str> {
    let Some(tls) = &listener.tls else {
        return Vec::new();
    };
    let (relay, source) = (&listener.relay, &listener.source);
    let keys = [
        ("tls.client_ca", verifies_clients(Some(tls))),
        ("tls.min_version", tls.min_version != MinVersion::Tls12),
        ("tls.ciphers", !tls.ciphers.is_empty()),
        ("tls.groups", !tls.groups.is_empty()),
        ("mqtt", relay.mqtt.has_any()),
        ("rules", !listener.rules.is_empty()),
        ("source", source.client_id.is_limited() || source.username.is_limited()),
        ("ws.origins", relay.ws.as_ref().is_some_and(|ws| !ws.rules.origins.is_empty())),
    ];
    keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect()
}
