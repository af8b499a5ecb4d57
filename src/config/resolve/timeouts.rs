//! Time-outs that contradict each other. Each works by itself, so these are warnings that say what
//! will happen.

use super::ListenerSettings;
use crate::config::context::ConfigContext;
use crate::config::settings::PoolConfig;
use std::time::Duration;
use tidegate_relay::listener::ListenerProtocol;
use tidegate_relay::relay::IdleRule;
use tidegate_runtime::units::format_duration;

/// How long a broker waits for a silent client, in keep-alives (MQTT 5.0 §3.1.2.10).
const BROKERS_FACTOR: f64 = 1.5;

/// The keep-alive that most clients have.
const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// A TLS handshake over a slow link takes two round trips, and seconds of computation on small
/// devices.
const HANDSHAKE_MIN: Duration = Duration::from_secs(2);

/// A listener and the pool that its clients go to.
pub(super) fn check(
    context: &ConfigContext<'_>,
    path: &str,
    listener: &ListenerSettings,
    pool: &PoolConfig,
) {
    join(context, path, listener, pool);
    fallback(context, path, listener, pool);
    let wants_probes = listener.relay.idle == IdleRule::Probe;
    let can_probe = !listener.relay.tcp_keepalive.is_zero();
    if listener.protocol != ListenerProtocol::Tcp && !(wants_probes && can_probe) {
        keep_alive(context, path, listener);
    }
    let idle = format!("{path}.idle");
    if listener.protocol != ListenerProtocol::Tcp
        && wants_probes
        && can_probe
        && !context.is_written(&idle)
    {
        unenforced_keep_alive(context, path);
    }
    if wants_probes && !can_probe && context.is_written(&idle) {
        let without = context.describe_key(&format!("{path}.tcp_keepalive"));
        let message = format_args!(
            "works as \"strict\", because {without} is 0s, which turns keepalive probes off"
        );
        context.warning_at(&idle, message);
    }
    let handshake = listener.relay.handshake_timeout;
    if listener.tls.is_some() && handshake < HANDSHAKE_MIN {
        let message = format!(
            "allows only {} for a TLS handshake; clients on slow links will fail",
            format_duration(handshake)
        );
        context.warning_at(&format!("{path}.tls.handshake_timeout"), message);
    }
}

/// Warns that the keep-alive keys close no silent client. Setting `idle` avoids the warning.
fn unenforced_keep_alive(context: &ConfigContext<'_>, path: &str) {
    for key in ["keep_alive_factor", "keep_alive_slack"] {
        let key = format!("{path}.{key}");
        if context.is_written(&key) {
            context.warning_at(
                &key,
                "does not close silent clients: after this time, TCP keepalive only checks that they are still connected; write idle = \
                 \"strict\" to close them, or idle = \"probe\" to confirm this setting",
            );
        }
    }
}

/// Clients have to wait until the fallback begins.
pub(super) fn fallback(
    context: &ConfigContext<'_>,
    path: &str,
    listener: &ListenerSettings,
    config: &PoolConfig,
) {
    let after = config.pool.fallback.as_ref().map(|fallback| fallback.times.after);
    let join = listener.relay.join_timeout;
    if let Some(after) = after.filter(|after| *after >= join) {
        let join_timeout = context.describe_key(&format!("{path}.join_timeout"));
        let message = format_args!(
            "{} is not below {join_timeout} ({}); clients that wait when brokers fail are refused first",
            format_duration(after),
            format_duration(join)
        );
        context.warning_at(&format!("pools.{}.fallback_after", config.pool.name), message);
    }
}

/// One broker that does not answer must not use up the time of all.
pub(super) fn join(
    context: &ConfigContext<'_>,
    path: &str,
    listener: &ListenerSettings,
    config: &PoolConfig,
) {
    let pool = &config.pool;
    let join = listener.relay.join_timeout;
    let connack = match listener.protocol {
        ListenerProtocol::Tcp => Duration::ZERO,
        ListenerProtocol::Mqtt | ListenerProtocol::MqttWs => {
            pool.connack_timeout.unwrap_or_default()
        }
    };
    let pool_key = |key| context.describe_key(&format!("pools.{}.{key}", pool.name));
    let message = if join < pool.connect_timeout {
        format!(
            "shorter ({}) than {} ({}); if one broker does not answer, no other is tried",
            format_duration(join),
            pool_key("connect_timeout"),
            format_duration(pool.connect_timeout)
        )
    } else if join < pool.connect_timeout + connack && pool.attempts_max > 1 {
        format!(
            "shorter ({}) than {} and {} together ({}); if one broker does not answer, there is no time to try another",
            format_duration(join),
            pool_key("connect_timeout"),
            pool_key("connack_timeout"),
            format_duration(pool.connect_timeout + connack)
        )
    } else {
        return;
    };
    context.warning_at(&format!("{path}.join_timeout"), message);
}

/// The broker should find a client idle first. A probe that comes too early does no harm.
fn keep_alive(context: &ConfigContext<'_>, path: &str, listener: &ListenerSettings) {
    let ours =
        KEEP_ALIVE.mul_f64(listener.relay.keep_alive_factor) + listener.relay.keep_alive_slack;
    let brokers = KEEP_ALIVE.mul_f64(BROKERS_FACTOR);
    if ours >= brokers {
        return;
    }
    let message = format_args!(
        "with keep_alive_slack of {} a client with a keep-alive of {} is idle here after {}, and for its broker after {}; write 1.5, or \
         raise keep_alive_slack",
        format_duration(listener.relay.keep_alive_slack),
        format_duration(KEEP_ALIVE),
        format_duration(ours),
        format_duration(brokers)
    );
    context.warning_at(&format!("{path}.keep_alive_factor"), message);
}
