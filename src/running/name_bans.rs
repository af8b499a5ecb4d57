//! Bans by name: writes operators' orders, passes the tier's bans to the workers, and finds the
//! listeners that cannot enforce one. `bans` starts this together with the bans of addresses.

use super::listeners::ActiveListeners;
use std::sync::Arc;
use tidegate_api::name_bans::{NameBanError, NameBanOrder};
use tidegate_relay::listener::{ListenerProtocol, Settings};
use tidegate_relay::relay::WorkerSlot;
use tidegate_runtime::orders::Orders;
use tidegate_tier::orders::name_bans::{
    BannedField, CommonNameSource, ListenerSight, NameBan, NameBanSet,
};
use tidegate_tier::orders::{OrderEntry, OrderLimitError, OrderSubject};
use tidegate_tls::{ClientAuth, ServerSettings};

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

/// `client_auth` also has its default where no CA, or only some server names, give it an effect.
fn effective_auth(tls: &ServerSettings) -> ClientAuth {
    let own_cas = tls.pairs.iter().filter(|pair| pair.client_ca.is_some()).count();
    let has_open_names = own_cas < tls.pairs.len() || tls.cert_dir.is_some() || tls.acme.is_some();
    match (&tls.clients.ca, tls.clients.auth) {
        (None, _) if own_cas == 0 => ClientAuth::Off,
        (None, ClientAuth::Required) if has_open_names => ClientAuth::Optional,
        (_, auth) => auth,
    }
}

fn sight(listener: &Settings, field: BannedField) -> ListenerSight {
    let rewrite = &listener.relay.mqtt.rewrite;
    ListenerSight {
        common_names: match listener.tls.as_ref().map(effective_auth) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_tls::PairSettings;

    #[test]
    fn a_listener_demands_certificates_only_if_each_server_name_has_a_ca() {
        let pair = |has_ca: bool| PairSettings {
            config_key: String::new(),
            cert: "a.crt".into(),
            key: "a.key".into(),
            client_ca: has_ca.then(|| "tenant.crt".into()),
        };
        for (has_ca, own_cas, expected) in [
            (false, [false, false], ClientAuth::Off),
            (false, [false, true], ClientAuth::Optional),
            (false, [true, true], ClientAuth::Required),
            (true, [false, false], ClientAuth::Required),
        ] {
            let mut tls = ServerSettings::for_https(pair(false));
            tls.pairs = own_cas.map(pair).into();
            tls.clients.auth = ClientAuth::Required;
            tls.clients.ca = has_ca.then(|| "clients.crt".into());
            assert_eq!(effective_auth(&tls), expected, "{has_ca} {own_cas:?}");
        }
    }
}
