//! Bans by name: writes operators' orders, passes the tier's bans to the workers, and finds the
//! listeners that cannot enforce one. `bans` starts this together with the bans of addresses.

use super::listeners::ActiveListeners;
use std::sync::Arc;
use tidegate_api::name_bans::{NameBanError, NameBanOrder};
use tidegate_relay::listener::{ListenerProtocol, Settings, WorkerSlot};
use tidegate_runtime::orders::Orders;
use tidegate_tier::orders::name_bans::{
    BannedField, CommonNameSource, ListenerSight, NameBan, NameBanSet,
};
use tidegate_tier::orders::{OrderEntry, OrderLimitError, OrderSubject};
use tidegate_tls::ClientAuth;

/// Bans a name on the whole tier, or lifts its ban.
pub(crate) fn order(orders: &Orders, request: &NameBanOrder) -> Result<(), NameBanError> {
    let NameBanOrder { name, on, lasts, reason } = request.clone();
    if !on && !orders.now().name_bans.iter().any(|ban| ban.name == name) {
        return Err(NameBanError::NotBanned(name.field()));
    }
    let entry = OrderEntry { subject: OrderSubject::NameBan(name), on, lasts, reason };
    orders.write(&[entry]).map_err(|OrderLimitError(max)| NameBanError::TooMany(max))
}

/// Makes the workers refuse these names, and no others.
pub(super) fn enforce(bans: &[NameBan], workers: &[WorkerSlot]) -> Arc<NameBanSet> {
    let banned = Arc::new(bans.iter().map(|ban| &ban.name).collect());
    for worker in workers {
        worker.registry.name_bans.set(Arc::clone(&banned));
    }
    banned
}

/// Enforces the tier's bans by name whenever they change, and then calls `close` for the open
/// connections.
pub(super) async fn follow(
    orders: &Orders,
    workers: &[WorkerSlot],
    close: impl Fn(Arc<NameBanSet>),
) {
    let mut view = orders.view();
    let mut known = Arc::default();
    loop {
        let bans = Arc::clone(&view.borrow_and_update().name_bans);
        // Also without a change: a ban that was enforced at the start may be lifted by now.
        let banned = enforce(&bans, workers);
        // A repeated ban differs in its stamp, and closes what it has counted like the first one.
        if bans != known {
            close(banned);
            known = bans;
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// The listeners on which a client may get past a ban of this field, each with the reason.
pub(crate) fn blind_spots(
    listeners: &ActiveListeners,
    field: BannedField,
) -> Vec<(String, String)> {
    let listeners = listeners.load();
    let blind = listeners.iter().filter_map(|listener| {
        let why = sight(&listener.settings, field).blind_spot(field)?;
        Some((listener.settings.name.clone(), why.to_owned()))
    });
    blind.collect()
}

fn sight(listener: &Settings, field: BannedField) -> ListenerSight {
    let rewrite = &listener.relay.mqtt.rewrite;
    ListenerSight {
        common_names: match listener.tls.as_ref().map(|tls| tls.clients.auth) {
            Some(ClientAuth::Required) => CommonNameSource::Required,
            Some(ClientAuth::Optional) => CommonNameSource::Optional,
            _ if listener.relay.accept_proxy.is_empty() => CommonNameSource::None,
            _ => CommonNameSource::Balancer,
        },
        reads_connect: listener.protocol != ListenerProtocol::Tcp,
        has_legacy_pool: listener.legacy_pool().is_some(),
        rewrites_name: match field {
            BannedField::CommonName => false,
            BannedField::ClientId => rewrite.client_id.is_some(),
            BannedField::Username => rewrite.username.is_some(),
        },
    }
}
