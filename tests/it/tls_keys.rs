//! Connections whose TLS key reaches its limit, towards the client or the broker.

use crate::planned_close::{come_back, hold, with_will};
use crate::rig::Rig;
use crate::support::certs::{Authority, Folder};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::Version;
use crate::tls_terminator::TlsTerminator;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use std::time::Duration;

/// A ping and its answer each count for 35 bytes or more, so these use up at least three keys.
const PINGS: usize = 2000;

/// Only the first health check runs, so the broker's last connection is that of the client.
const NO_HEALTH_CHECKS: &str = "health = { interval = \"1h\", fast_interval = \"1h\" }";

async fn broker() -> FakeBroker {
    FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap()
}

/// Pings until the connection ends. With TLS 1.3 it must not end, and with TLS 1.2 it must end as
/// a planned close, whose will is cancelled by the client's return.
async fn use_keys_up(
    rig: &Rig,
    listener: &str,
    dialer: &Dialer,
    broker: &FakeBroker,
    version: &SupportedProtocolVersion,
) {
    rig.wait_eligible(1).await;
    let connect = with_will(Version::V311, "meter");
    let mut client = Client::connect(dialer, &connect).await.unwrap();
    let first_connection = broker.accepted() - 1;
    if version == &TLS13 {
        for _ in 0..PINGS {
            client.ping().await.unwrap();
        }
        return;
    }
    let mut answered = 0;
    while client.ping().await.is_ok() {
        answered += 1;
        assert!(answered < PINGS, "not closed at the limit of its key");
        // The close takes time. On a fast machine, all pings could be answered before it is over.
        if answered > PINGS / 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    assert!(answered > 400, "closed after {answered} pings");
    drop(client);
    rig.wait_closed(listener, "tls_key_limit", 1.0).await;
    come_back(dialer, &connect, broker, first_connection).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_gets_a_new_key_or_a_planned_close() {
    for version in [&TLS13, &TLS12] {
        let broker = broker().await;
        let rig = Rig::start_with_small_key_limit(
            &[broker.addr()],
            &format!("{NO_HEALTH_CHECKS}\n{}", hold("1m")),
        );
        let mut roots = RootCertStore::empty();
        roots.add(PemObject::from_pem_slice(rig.authority.cert_pem.as_bytes()).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let dialer = Dialer::tls(rig.addr("mqtts"), "localhost", config.into());
        use_keys_up(&rig, "mqtts", &dialer, &broker, version).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_gets_a_new_key_or_a_planned_close() {
    for version in [&TLS13, &TLS12] {
        let broker = broker().await;
        let authority = Authority::new();
        let identity = authority.listener(&["emqx.internal"]);
        let terminator =
            TlsTerminator::start_with_versions(broker.addr(), &identity, None, &[version]).await;
        let folder = Folder::new();
        let ca = folder.write("brokers.crt", &authority.cert_pem);
        let pool = format!(
            "{NO_HEALTH_CHECKS}\ntls = {{ ca = \"{}\", server_name = \"emqx.internal\" }}",
            ca.display()
        );
        let rig =
            Rig::start_with_small_key_limit(&[terminator.addr], &format!("{pool}\n{}", hold("1m")));
        use_keys_up(&rig, "mqtt", &rig.plain(), &broker, version).await;
    }
}
