//! The files by which a listener closes revoked clients. They outlive the listener, and its process,
//! for as long as it has clients.

use crate::settings::{
    AcmeKeyType, AcmeSubject, ClientAuth, ClientSettings, CrlExpired, CrlMissing, OnRevoked,
    PairSettings, ServerSettings,
};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// What a new process needs to find the revoked clients of a listener that it does not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevocationFiles {
    client_ca: Option<PathBuf>,
    /// Certificate, key and `client_ca` of the server names with CAs of their own.
    tenants: Vec<[PathBuf; 3]>,
    crl: Vec<PathBuf>,
}

impl RevocationFiles {
    /// `None`: the listener closes no revoked clients.
    pub fn of(settings: &ServerSettings) -> Option<Self> {
        let tenant = |pair: &PairSettings| {
            Some([pair.cert.clone(), pair.key.clone(), pair.client_ca.clone()?])
        };
        settings.clients.closes_revoked().then(|| Self {
            client_ca: settings.clients.ca.clone(),
            tenants: settings.pairs.iter().filter_map(tenant).collect(),
            crl: settings.clients.crl.clone(),
        })
    }

    /// The settings of a store that makes no handshake. It gets the stand-in of an automatic
    /// certificate, because the listener's own may have been deleted.
    pub fn settings(&self) -> ServerSettings {
        let pair = |[cert, key, client_ca]: [PathBuf; 3]| PairSettings {
            config_key: "certificates".to_owned(),
            cert,
            key,
            client_ca: Some(client_ca),
        };
        ServerSettings {
            acme: Some(AcmeSubject {
                directory: String::new(),
                names: vec!["removed-listener.invalid".to_owned()],
                key_type: AcmeKeyType::P256,
            }),
            pairs: self.tenants.iter().cloned().map(pair).collect(),
            clients: ClientSettings {
                ca: self.client_ca.clone(),
                auth: ClientAuth::Optional,
                intermediates_max: None,
                crl: self.crl.clone(),
                crl_expired: CrlExpired::Accept,
                crl_missing: CrlMissing::Accept,
                on_revoked: OnRevoked::Close,
            },
            ..ServerSettings::for_https(pair(Default::default()))
        }
    }
}
