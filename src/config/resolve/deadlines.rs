//! How many clients a stop and an upgrade can close within a pool's `admission`. Their deadlines
//! win over it, at the cost of held wills.

use super::ListenerSettings;
use crate::config::context::ConfigContext;
use crate::config::settings::{Config, PoolConfig};
use tidegate_tier::closing::stop::time_for_admission;

/// `listeners`: those whose clients go to the pool.
pub(super) fn check(
    context: &ConfigContext<'_>,
    config: &Config,
    pool: &PoolConfig,
    listeners: &[&ListenerSettings],
) {
    let hold = config.goodbye.hold;
    let Some(admission) = pool.pool.admission.filter(|_| !hold.is_zero()) else {
        return;
    };
    let has_tls = listeners.iter().any(|listener| listener.tls.is_some());
    let rates = admission.close_rates_max();
    let rate = if has_tls { rates.lowest() } else { rates.connects };
    let drain = &config.drain;
    let stop_time =
        time_for_admission(drain.timeout.saturating_sub(drain.delay + drain.grace), hold);
    let mut deadlines = vec![("a stop", "clients", "drain.timeout", stop_time)];
    let upgrade_time = config.instance.handover_drain;
    if has_tls && !upgrade_time.is_zero() {
        deadlines.push(("an upgrade", "clients with TLS", "instance.handover_drain", upgrade_time));
    }
    let path = format!("pools.{}.admission", pool.pool.name);
    for (event, clients, key, time) in deadlines {
        let count = (rate * time.as_secs_f64()).floor();
        let message = format!(
            "lets {event} move {count} {clients} within {key}; with more, raise that time, or brokers may publish their wills"
        );
        // Only this key shows how many clients an instance is meant to have.
        if f64::from(config.limits.max_connections) > count {
            context.warning_at(&path, message);
        } else {
            context.note_at(&path, message);
        }
    }
}
