//! Certificates of clients and brokers, and the versions and algorithms that a listener allows.

use super::site::{Site, pool};
use super::table::{Restriction, check};
use super::visitor::Layer::{Proxy, Tcp, Tls, WebSocket};
use super::visitor::{Visitor, Way, anybody};
use crate::manual_broker::any;
use crate::rig::Rig;
use crate::running::{free_port, reserved};
use crate::support::certs::{Authority, Identity, authority_params};
use crate::support::fake::{ClosedPort, FakeBroker, Script};
use crate::support::wait;
use crate::tls_terminator::TlsTerminator;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

const TLS: &[Way] = &[&[Tls]];
const FAILED: &str = "tls_failed";
const CLIENT_CA: &str = "tls.client_ca = 'ca.crt'";

fn holder(site: &Site, identity: &Identity) -> Visitor {
    anybody().tls(site.authority.client_config_with(identity))
}

fn params(change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut params = CertificateParams::default();
    change(&mut params);
    params
}

fn root(name: &str, change: impl FnOnce(&mut CertificateParams)) -> Authority {
    let mut params = authority_params(name);
    change(&mut params);
    Authority::root(params)
}

/// A self-signed certificate with `CA:FALSE`, whose owner signs others all the same.
fn device() -> Authority {
    Authority::root(params(|params| {
        params.distinguished_name = authority_params("device").distinguished_name;
        params.is_ca = IsCa::ExplicitNoCa;
    }))
}

#[tokio::test]
async fn each_restriction_of_tls_admits_and_refuses() {
    let site = Site::new().await;
    check(&site, &[client_auth(&site), paths(&site), revocation(&site), algorithms(&site)]).await;
}

/// Who needs a certificate, in both versions of TLS.
fn client_auth(site: &Site) -> Vec<Restriction> {
    let own = site.authority.client("own");
    let foreign = Authority::new().client("foreign");
    let mut restrictions = Vec::new();
    for version in [&TLS12, &TLS13] {
        let with = |identity| anybody().tls(site.authority.client_config_for(&[version], identity));
        restrictions.extend([
            Restriction::new(&[&[Tls, WebSocket], &[Proxy, Tls, Tcp], &[Tls]], CLIENT_CA)
                .refuses(with(None), FAILED)
                .refuses(with(Some(&foreign)), FAILED)
                .admits(with(Some(&own))),
            Restriction::new(TLS, &format!("{CLIENT_CA}\ntls.client_auth = 'optional'"))
                .refuses(with(Some(&foreign)), FAILED)
                .admits(with(None)),
        ]);
    }
    restrictions.extend([
        Restriction::new(TLS, &format!("{CLIENT_CA}\ntls.client_auth = 'off'"))
            .admits(holder(site, &foreign)),
        Restriction::new(
            TLS,
            &format!("{CLIENT_CA}\nmqtt.rewrite.client_id = '{{cn}}:{{client_id}}'"),
        )
        .refuses(holder(site, &site.authority.client("own:a")), "denied")
        .admits(holder(site, &own)),
    ]);
    restrictions
}

/// A client needs a valid path to a CA of its server name.
fn paths(site: &Site) -> Vec<Restriction> {
    let ca = &site.authority;
    let device = device();
    let flat = root("flat", |ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
    let expired = root("expired", |ca| ca.not_after = date_time_ymd(2021, 1, 1));
    let named = root("named", |ca| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("own.example".into())];
        ca.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let listed = [ca, &device, &flat, &expired, &named].map(|one| one.cert_pem.as_str());
    site.folder.write("listed.crt", &listed.concat());
    let mut paths =
        Restriction::new(TLS, "tls.client_ca = 'listed.crt'\ntls.client_intermediates_max = 1");
    for good in [
        device.identity(),
        flat.client("a"),
        named.listener(&["a.own.example"]),
        ca.intermediate("first", 1).client("a"),
    ] {
        paths = paths.admits(holder(site, &good));
    }
    for bad in [
        device.client("forged"),
        flat.intermediate("first", 1).client("a"),
        named.listener(&["a.other.example"]),
        ca.intermediate("first", 1).intermediate("second", 2).client("a"),
        expired.client("a"),
        ca.sign(&params(|own| own.not_after = date_time_ymd(2021, 1, 1))),
        ca.sign(&params(|own| own.not_before = date_time_ymd(2200, 1, 1))),
        ca.sign(&params(|own| own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth])),
        ca.sign(&params(|own| {
            own.is_ca = IsCa::ExplicitNoCa;
            own.key_usages = vec![KeyUsagePurpose::KeyEncipherment];
        })),
    ] {
        paths = paths.refuses(holder(site, &bad), FAILED);
    }

    let tenant = ca.listener(&["tenant.example"]);
    site.folder.write("tenant.pem", &(tenant.cert_pem + &tenant.key_pem));
    site.folder.write("flat.crt", &flat.cert_pem);
    let pair = "{ cert = 'tenant.pem', key = 'tenant.pem', client_ca = 'flat.crt' }";
    let tenants = Restriction::new(TLS, &format!("{CLIENT_CA}\ntls.certificates = [{pair}]"))
        .admits(holder(site, &flat.client("a")).server_name("tenant.example"))
        .refuses(holder(site, &ca.client("a")).server_name("tenant.example"), FAILED)
        .refuses(anybody().server_name("tenant.example"), FAILED)
        .admits(holder(site, &ca.client("a")))
        .refuses(holder(site, &flat.client("a")), FAILED);
    vec![paths, tenants]
}

/// Revocation covers the whole path, and outlasts its list.
fn revocation(site: &Site) -> Vec<Restriction> {
    let ca = &site.authority;
    let issuing = ca.intermediate("issuing", 1);
    site.folder.write("root.crl", &ca.revocation_list(&[2]));
    site.folder.write("issuing.crl", &issuing.revocation_list(&[7]));
    site.folder.write("expired.crl", &ca.expired_revocation_list(&[7]));
    let strict = format!("{CLIENT_CA}\ntls.crl_expired = 'refuse'");
    vec![
        Restriction::new(TLS, &format!("{strict}\ntls.crl = ['root.crl', 'issuing.crl']"))
            .refuses(holder(site, &issuing.numbered_client("a", 7)), FAILED)
            .refuses(holder(site, &ca.intermediate("revoked", 2).client("a")), FAILED)
            .admits(holder(site, &issuing.numbered_client("a", 2))),
        Restriction::new(TLS, &format!("{CLIENT_CA}\ntls.crl = 'root.crl'"))
            .refuses(holder(site, &issuing.numbered_client("a", 8)), FAILED)
            .admits(holder(site, &ca.numbered_client("a", 8))),
        Restriction::new(
            TLS,
            &format!("{CLIENT_CA}\ntls.crl = 'root.crl'\ntls.crl_missing = 'accept'"),
        )
        .refuses(holder(site, &ca.numbered_client("a", 2)), FAILED)
        .admits(holder(site, &issuing.numbered_client("a", 8))),
        Restriction::new(TLS, &format!("{strict}\ntls.crl = 'expired.crl'"))
            .refuses(holder(site, &ca.numbered_client("a", 8)), FAILED),
        Restriction::new(
            TLS,
            &format!("{CLIENT_CA}\ntls.client_auth = 'optional'\ntls.crl = 'expired.crl'"),
        )
        .refuses(holder(site, &ca.numbered_client("a", 7)), FAILED)
        .admits(holder(site, &ca.numbered_client("a", 8))),
    ]
}

fn offering(site: &Site, provider: CryptoProvider, alpn: &[&str]) -> Visitor {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(site.authority.cert_pem.as_bytes()).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    anybody().tls(Arc::new(config))
}

/// Only the configured versions, algorithms and protocols are served.
fn algorithms(site: &Site) -> Vec<Restriction> {
    let with_cipher = |one| {
        offering(site, CryptoProvider { cipher_suites: vec![one], ..default_provider() }, &[])
    };
    let group =
        |one| offering(site, CryptoProvider { kx_groups: vec![one], ..default_provider() }, &[]);
    vec![
        Restriction::new(TLS, "tls.min_version = '1.3'")
            .refuses(anybody().tls(site.authority.client_config_for(&[&TLS12], None)), FAILED)
            .admits(anybody()),
        Restriction::new(
            TLS,
            "tls.ciphers = ['TLS_AES_256_GCM_SHA384', 'ECDHE-ECDSA-AES256-GCM-SHA384']",
        )
        .refuses(with_cipher(cipher_suite::TLS13_AES_128_GCM_SHA256), FAILED)
        .refuses(with_cipher(cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256), FAILED)
        .admits(with_cipher(cipher_suite::TLS13_AES_256_GCM_SHA384)),
        Restriction::new(TLS, "tls.groups = ['P-256']")
            .refuses(group(kx_group::X25519), FAILED)
            .admits(group(kx_group::SECP256R1)),
        Restriction::new(TLS, "tls.alpn = ['own']")
            .refuses(offering(site, default_provider(), &["mqtt"]), FAILED)
            .admits(offering(site, default_provider(), &["mqtt", "own"]))
            .admits(anybody()),
    ]
}

/// Each broker is up before a reload turns verification on, so the client's own attempt decides.
#[tokio::test]
async fn a_client_reaches_only_a_broker_with_the_right_certificate() {
    let site = Site::new().await;
    let device = device();
    site.folder.write("brokers.crt", &format!("{}{}", site.authority.cert_pem, device.cert_pem));
    let addr = free_port();
    let listener = format!("[[listeners]]\nbind = '{addr}'\njoin_timeout = '500ms'\n");
    let _running = site.start(&(listener.clone() + &pool("brokers", site.broker.addr()))).await;
    let gets_in = async || anybody().visit(addr, &[], &site.authority).await.is_ok();
    for (what, identity, is_trusted) in [
        ("its name", site.authority.listener(&["broker.example"]), true),
        ("another name", site.authority.listener(&["other.example"]), false),
        ("signed by a listed broker", device.listener(&["broker.example"]), false),
    ] {
        let broker = TlsTerminator::start(site.broker.addr(), &identity, None).await;
        let text =
            format!("{listener}{}tls.server_name = 'broker.example'", pool("brokers", broker.addr));
        site.reload(&format!("{text}\ntls.verify = false")).await;
        wait::until_async(what, &gets_in).await;
        site.reload(&format!("{text}\ntls.ca = 'brokers.crt'")).await;
        if is_trusted {
            wait::until_async(what, &gets_in).await;
        } else {
            assert!(!gets_in().await, "{what}");
        }
    }
}

#[tokio::test]
async fn a_session_without_a_certificate_does_not_resume_once_one_is_required() {
    let site = Site::new().await;
    let addr = free_port();
    let (layer, brokers) = (Tls.keys(), pool("brokers", site.broker.addr()));
    let listener = format!("{brokers}[[listeners]]\nbind = '{addr}'\n{layer}{CLIENT_CA}");
    let _running = site.start(&format!("{listener}\ntls.client_auth = 'optional'")).await;
    let gets_in =
        async |visitor: &Visitor| visitor.visit(addr, &[Tls], &site.authority).await.is_ok();
    // Each one keeps its sessions in its configuration.
    let anonymous = [&TLS12, &TLS13]
        .map(|version| anybody().tls(site.authority.client_config_for(&[version], None)));
    for visitor in &anonymous {
        assert!(gets_in(visitor).await);
    }
    site.reload(&format!("{listener}\ntls.client_auth = 'required'")).await;
    assert_eq!([gets_in(&anonymous[0]).await, gets_in(&anonymous[1]).await], [false; 2]);
    assert!(gets_in(&holder(&site, &site.authority.client("own"))).await);
}

#[tokio::test]
async fn a_client_at_a_fallback_reaches_its_broker_only_by_the_tls_of_that_pool() {
    let site = Site::new().await;
    let closed = ClosedPort::new(reserved()).unwrap();
    let ca = site.folder.path().join("ca.crt");
    let routes = [("secure", site.terminator.addr), ("plain", site.broker.addr())];
    let routes = routes.map(|(name, broker)| {
        format!(
            "[[listeners]]\nname = '{name}'\nbind = '127.0.0.1:0'\npool = '{name}'\n\
             join_timeout = '500ms'\n{}fallback = '{name}-spare'\nfallback_after = '100ms'\n\
             {}tls = {{ ca = '{}', server_name = 'localhost' }}\n",
            pool(name, closed.addr()),
            pool(&format!("{name}-spare"), broker),
            ca.display(),
        )
    });
    let rig = Rig::start_with(&[site.broker.addr()], "", "", &routes.concat());
    let gets_in = async |name| anybody().visit(rig.addr(name), &[], &site.authority).await.is_ok();
    wait::until_async("the fallback serves", async || gets_in("secure").await).await;
    assert!(!gets_in("plain").await);
}

#[tokio::test]
async fn a_load_query_reaches_only_a_broker_that_load_tls_trusts() {
    let site = Site::new().await;
    let api = FakeBroker::start(any(), Script::Mute).await.unwrap();
    let identity = site.authority.listener(&["own"]);
    let https = TlsTerminator::start(api.addr(), &identity, None).await;
    // The pool's own `tls` would trust any broker.
    let pools = ["own", "other"].map(|name| {
        format!(
            "[[listeners]]\nname = '{name}'\nbind = '127.0.0.1:0'\npool = '{name}'\n\
             {}tls.verify = false\n\
             load.url = 'https://{{address}}:{}/{name}'\nload.interval = '1s'\n\
             load.tls = {{ ca = 'ca.crt', server_name = '{name}' }}\n",
            pool(name, site.terminator.addr),
            https.addr.port(),
        )
    });
    let running = site.start(&pools.concat()).await;
    let has_received =
        |head: &[u8]| (0..api.accepted()).any(|number| api.received(number).starts_with(head));
    wait::until("the query with the right name", || has_received(b"GET /own")).await;
    let is_failure = |line: &str| line.contains("reports its load") && line.contains("\"other\"");
    wait::until("the other query fails", || running.log().lines().any(is_failure)).await;
    assert!(!has_received(b"GET /other"));
}

#[tokio::test]
async fn legacy_pool_needs_a_confirmation_beside_each_key_that_its_clients_avoid() {
    let site = Site::new().await;
    let head = format!(
        "{}{}[[listeners]]\nbind = '127.0.0.1:0'\npool = 'brokers'\n{}tls.legacy_pool = 'legacy'",
        pool("brokers", site.broker.addr()),
        pool("legacy", site.terminator.addr),
        Tls.keys(),
    );
    let mistakes = |keys: &str| {
        let path = site.folder.write("legacy.toml", &format!("{head}\n{keys}"));
        tidegate::config::load(&path).err().map(|errors| errors.to_string())
    };
    assert_eq!(mistakes("source.concurrent = 1"), None, "it applies to all clients");
    for (keys, avoided) in [
        (CLIENT_CA, "tls.client_ca"),
        ("tls.min_version = '1.3'", "tls.min_version"),
        (
            "tls.ciphers = ['TLS_AES_256_GCM_SHA384', 'ECDHE-ECDSA-AES256-GCM-SHA384']",
            "tls.ciphers",
        ),
        ("tls.groups = ['P-256']", "tls.groups"),
        ("mqtt.deny.will = true", "mqtt"),
        ("rules = [{ client_id = 'a*', pool = 'brokers' }]", "rules"),
        ("source.client_id_connects_per_second = 1.0", "source"),
        ("source.username_connects_per_second = 1.0", "source"),
        ("source.username_concurrent = 1", "source"),
        ("protocol = 'mqtt-ws'\nws.origins = ['https://app.example']", "ws.origins"),
    ] {
        let found = mistakes(keys).expect(keys);
        assert!(found.contains(&format!("avoids {avoided};")), "{found}");
    }
    assert_eq!(mistakes("source.username_concurrent = 1\ntls.legacy_brokers_enforce = true"), None);
}
