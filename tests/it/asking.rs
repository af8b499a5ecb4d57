//! An operator's daily questions, on a real tier: which device floods, whose certificate was
//! refused, and what has become of a device and its will.

use crate::cluster::Tier;
use crate::live::run_cli;
use crate::planned_close::{hold, with_will};
use crate::support::certs::{Authority, Identity};
use crate::support::client::{Client, Dialer};
use crate::support::fake::FakeBroker;
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use serde_json::{Value, json};
use std::sync::Arc;

const REVOKED: u64 = 0x7a5c;

/// Two instances with the access log in JSON. Clients go to the first, and commands to the second.
struct Site {
    tier: Tier,
    ca: Authority,
    _broker: FakeBroker,
}

impl Site {
    async fn start(listener_keys: &str, tables: &str) -> Self {
        let broker = crate::bans::broker().await;
        let mut tier = Tier::new(&format!("endpoints = ['{}']\n{tables}", broker.addr()));
        let ca = Authority::new();
        let Identity { cert_pem, key_pem } = ca.listener(&["localhost"]);
        tier.folder().write("server", &(cert_pem + &key_pem));
        tier.folder().write("ca", &ca.cert_pem);
        tier.folder().write("crl", &ca.revocation_list(&[REVOKED]));
        for index in 0..2 {
            tier.spawn(index, |text| {
                *text = text.replace("access = \"off\"", "format = 'json'");
                *text = text.replace("protocol", &format!("{listener_keys}\nprotocol"));
            });
        }
        for index in 0..2 {
            tier.wait_members(index, 2).await;
            tier.wait_eligible(index, 1).await;
        }
        Self { tier, ca, _broker: broker }
    }

    fn run(&self, command: &str) -> String {
        run_cli(&self.tier, 1, &command.split(' ').collect::<Vec<_>>()).1
    }

    /// Waits for the first line of the access log that has this value.
    async fn logged(&self, field: &str, value: &str) -> Value {
        let find = || {
            let log = self.tier.log(0);
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["message"] == "connection closed" && line[field] == value)
        };
        wait::until("the end is logged", || find().is_some()).await;
        find().unwrap()
    }

    /// Logs in with the certificate of `shown` and the key of `holder`.
    async fn login(
        &self,
        version: &'static rustls::SupportedProtocolVersion,
        shown: &Identity,
        holder: &Identity,
    ) -> Option<Client> {
        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let key = PrivateKeyDer::from_pem_slice(holder.key_pem.as_bytes()).unwrap();
        let key = provider.key_provider.load_private_key(key).unwrap();
        let pair = CertifiedKey::new(vec![certificate(&shown.cert_pem)], key);
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate(&self.ca.cert_pem)).unwrap();
        let config = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        let dialer = Dialer::tls(self.tier.mqtt(0), "localhost", Arc::new(config));
        Client::connect(&dialer, &Connect::new(Version::V311, "device")).await.ok()
    }
}

const MTLS: &str = "tls = { cert = 'server', key = 'server', client_ca = 'ca', crl = 'crl' }";

#[tokio::test]
async fn a_refused_certificate_is_named_as_unverified() {
    for version in [&TLS12, &TLS13] {
        let site = Site::start(MTLS, "").await;
        let revoked = site.ca.numbered_client("revoked", REVOKED);
        let foreign = Authority::new().numbered_client("foreign \"x\"=y", 0x80);
        let copied = site.ca.numbered_client("copied", 1);
        for (shown, holder, name, serial) in [
            (&revoked, &revoked, "revoked", "7A5C"),
            (&foreign, &foreign, "foreign \"x\"=y", "80"),
            (&copied, &foreign, "copied", "01"),
        ] {
            assert!(site.login(version, shown, holder).await.is_none(), "{name}");
            let line = site.logged("unverified_cn", name).await;
            assert_eq!(line["unverified_serial"], serial);
            assert_eq!([&line["cn"], &line["serial"]], [&Value::Null; 2]);
            assert_eq!(line["instance"], "lb-0");
        }
        for name in ["revoked", "7a:5c"] {
            let why = site.run(&format!("why {name}"));
            let names = "unverified certificate revoked, unverified serial 7A5C";
            assert!(why.contains(names) && why.contains("is revoked"), "{why}");
            assert!(!why.contains("copied"), "{why}");
        }
        let busiest = site.run("clients --sort connects");
        assert!(busiest.contains("unverified cn  revoked"), "{busiest}");
    }
}

#[tokio::test]
async fn refused_certificates_with_one_name_hide_no_other_end() {
    let site = Site::start(MTLS, "").await;
    let (own, stranger) = (site.ca.numbered_client("meter-7", 1), Authority::new());
    drop(site.login(&TLS13, &own, &own).await.unwrap());
    site.logged("cn", "meter-7").await;
    let other = stranger.numbered_client("pump", 2);
    assert!(site.login(&TLS13, &other, &other).await.is_none());
    for serial in 0x100..=0x170 {
        let forged = stranger.numbered_client("meter-7", serial);
        assert!(site.login(&TLS13, &forged, &forged).await.is_none());
    }
    site.logged("unverified_serial", "0170").await;
    let why = site.run("why meter-7");
    assert!(why.contains(", certificate meter-7, serial 01"), "{why}");
    let why = site.run("why 127.0.0.0/8");
    assert!(why.contains("unverified certificate pump"), "{why}");
}

#[tokio::test]
async fn a_certificate_finds_its_device_and_closes_nothing() {
    let site = Site::start(MTLS, "").await;
    let own = site.ca.numbered_client("meter-7", 0x1234);
    let forged = Authority::new().numbered_client("meter-7", 0x66);
    let mut device = site.login(&TLS13, &own, &own).await.unwrap();
    assert!(site.login(&TLS13, &forged, &forged).await.is_none());
    site.logged("unverified_cn", "meter-7").await;
    let why = site.run("why meter-7");
    assert!(why.contains(", certificate meter-7, serial 1234"), "{why}");
    assert!(why.contains("unverified certificate meter-7, unverified serial 66"), "{why}");
    assert!(site.run("why --id meter-7").contains("no client meter-7"));
    let listed = site.tier.json(1, "/api/v1/clients/127.0.0.0%2F8?tier&cn=meter-7").await;
    assert_eq!(listed["clients"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(site.run("kick meter-7"), "no matching connections\n");
    device.ping().await.unwrap();
    device.disconnect().await.unwrap();
    let line = site.logged("cn", "meter-7").await;
    assert_eq!([&line["serial"], &line["unverified_cn"]], [&json!("1234"), &Value::Null]);
}

#[tokio::test]
async fn the_log_says_whether_a_will_was_held_and_why_has_the_time_of_day() {
    let site = Site::start("", &hold("1m")).await;
    let dialer = site.tier.dialer(0);
    let mut moved = Client::connect(&dialer, &with_will(Version::V311, "moved")).await.unwrap();
    for connect in [with_will(Version::V311, "lost"), Connect::new(Version::V311, "plain")] {
        drop(Client::connect(&dialer, &connect).await.unwrap());
    }
    site.run("kick moved");
    moved.closed().await.unwrap();
    drop(moved);
    for (id, will) in
        [("moved", json!("held")), ("lost", json!("not_held")), ("plain", Value::Null)]
    {
        assert_eq!(site.logged("client_id", id).await["will"], will, "{id}");
    }
    let why = site.run("why lost");
    for part in ["  began   20", "  ended   20", " UTC, ", "are remembered since 20"] {
        assert!(why.contains(part), "{part} in\n{why}");
    }
    assert!(site.run("why nobody").contains("are remembered since 20"));
}

#[tokio::test]
async fn an_old_upload_does_not_count_for_the_rate() {
    let site = Site::start("", "").await;
    let dialer = site.tier.dialer(0);
    let mut upload =
        Client::connect(&dialer, &Connect::new(Version::V311, "upload")).await.unwrap();
    let mut meter = Client::connect(&dialer, &Connect::new(Version::V311, "meter")).await.unwrap();
    upload.publish("firmware", &vec![0; 100_000], 1).await.unwrap();
    let fastest = async || {
        meter.publish("reading", b"1", 1).await.unwrap();
        site.tier.json(1, "/api/v1/clients?tier&sort=rate").await
    };
    let is_measured = |view: &Value| {
        let [first, second] = [0, 1].map(|rank| &view["clients"][rank]);
        first["client_id"] == "meter" && second["bytes_per_s"] == 0
    };
    let view = wait::for_value("the meter is first", fastest, is_measured).await;
    assert!(view["clients"][0]["bytes_per_s"].as_u64() > Some(0), "{view}");
    assert!(view["clients"][0]["rate_span_ms"].as_u64() >= Some(1000), "{view}");
}
