//! Says what it costs that a listener forwards its clients unread.
//!
//! The edits that end it are left out on purpose. They depend on the brokers' listeners, which the
//! source does not show, and a wrong one lets strangers in.

use crate::model::{DraftConfig, DraftListener};
use crate::protocol::{has_dashboard_port, is_other_service};

const COST: &str = "clients are forwarded without reading, as before, so tidegate cannot hold their wills, count their persistent sessions or find them by client id. A change can bypass the brokers' logins and lose the identities in certificates, so follow docs/haproxy.md#ports-that-are-forwarded-unread";

/// Adds the comment to each listener that may have MQTT clients and does not read them.
pub(crate) fn report(config: &mut DraftConfig<'_>) {
    let has_cost: Vec<_> = config.listeners().map(|listener| has_cost(listener, config)).collect();
    for (listener, _) in config.listeners_mut().zip(has_cost).filter(|(_, has_cost)| *has_cost) {
        listener.notes.explain(listener.pos, &listener.origin, COST);
    }
}

/// Whether a listener may have MQTT clients, and does not read them.
pub(crate) fn has_cost(listener: &DraftListener, config: &DraftConfig<'_>) -> bool {
    listener.protocol.is_unread()
        && !listener.is_dashboard
        && !config
            .pools_of(listener)
            .into_iter()
            .all(|pool| has_dashboard_port(pool) || is_other_service(listener, pool))
}
