//! `tls.legacy_pool`: clients whose TLS tidegate cannot serve reach a broker unchanged.

use crate::rig::Rig;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const TLS_1_1: u16 = 0x0302;
const TLS_1_2: u16 = 0x0303;
const RSA_AES_128_CBC: u16 = 0x002f;
const PSK_AES_128_CCM_8: u16 = 0xc0a8;
const ECDHE_RSA_AES_128_GCM: u16 = 0xc02f;
const ECDHE_ECDSA_AES_128_GCM: u16 = 0xc02b;

/// A `ClientHello` with one cipher suite and no extensions (RFC 5246 §7.4.1.2).
fn hello(version: u16, suite: u16) -> Vec<u8> {
    let head = [22, 3, 1, 0, 45, 1, 0, 0, 41];
    [&head[..], &version.to_be_bytes(), &[7; 32], &[0, 0, 2], &suite.to_be_bytes(), &[1, 0]]
        .concat()
}

/// The listener `old` has a certificate for ECDSA, and a limit for MQTT packets that the bytes of TLS would break.
async fn start(legacy: SocketAddr) -> (Rig, FakeBroker) {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let more = format!(
        r#"[[listeners]]
name = "old"
bind = "127.0.0.1:0"
pool = "brokers"
tls = {{ cert = "server.crt", key = "server.key", legacy_pool = "legacy", legacy_brokers_enforce = true }}
mqtt.limits = {{ packet_bytes_max = "128B" }}
[pools.legacy]
endpoints = ["{legacy}"]
health = {{ probe = "tcp", interval = "1h" }}"#
    );
    let rig = Rig::start_with(&[broker.addr()], "", "", &more);
    rig.wait_eligible(2).await;
    (rig, broker)
}

#[tokio::test]
async fn old_clients_are_passed_through_and_others_on_the_same_port_are_terminated() {
    let legacy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (rig, _broker) = start(legacy.local_addr().unwrap()).await;
    let _probe = legacy.accept().await.unwrap();
    let mut open = Vec::new();
    for (version, suite) in [
        (TLS_1_2, RSA_AES_128_CBC),
        (TLS_1_2, PSK_AES_128_CCM_8),
        (TLS_1_1, ECDHE_ECDSA_AES_128_GCM),
        // A suite of tidegate, but not for the key of this listener.
        (TLS_1_2, ECDHE_RSA_AES_128_GCM),
    ] {
        let sent = [hello(version, suite), vec![0xff; 300]].concat();
        let mut client = TcpStream::connect(rig.addr("old")).await.unwrap();
        client.write_all(&sent).await.unwrap();
        let mut received = vec![0; sent.len()];
        let mut broker = loop {
            let (mut broker, _) = wait::within("a connection", legacy.accept()).await.unwrap();
            // Probes send nothing.
            if broker.read_exact(&mut received).await.is_ok() {
                break broker;
            }
        };
        assert_eq!(received, sent);
        broker.write_all(b"ServerHello").await.unwrap();
        let mut reply = [0; 11];
        wait::within("the reply", client.read_exact(&mut reply)).await.unwrap();
        assert_eq!(&reply, b"ServerHello");
        open.push((client, broker));
    }
    let modern = Dialer::tls(rig.addr("old"), "localhost", rig.authority.client_config());
    let _modern = Client::connect(&modern, &Connect::new(Version::V5, "modern")).await.unwrap();

    let sample = r#"tidegate_rule_clients{listener="old",rule="tls.legacy_pool",pool="legacy"}"#;
    rig.wait_metric(sample, |clients| (clients - 4.0).abs() < 0.5).await;
    let (_, clients) = rig.get("/api/v1/clients").await;
    assert_eq!(clients.matches("\"tls.legacy_pool\"").count(), 4, "{clients}");
    let moved = rig.post("/api/v1/pools/legacy/level?rules&dry_run").await;
    assert_eq!(moved["connections"], 0, "they are in the right pool");
}

#[tokio::test]
async fn without_the_key_the_reason_of_the_refusal_names_it() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "", "");
    let hellos = [hello(TLS_1_1, RSA_AES_128_CBC), hello(TLS_1_2, PSK_AES_128_CCM_8)];
    for hello in &hellos {
        let mut client = TcpStream::connect(rig.addr("mqtts")).await.unwrap();
        client.write_all(hello).await.unwrap();
        let mut alert = Vec::new();
        wait::within("the end", client.read_to_end(&mut alert)).await.unwrap();
        assert_eq!(alert.first(), Some(&21));
    }
    rig.wait_closed("mqtts", "tls_failed", 2.0).await;
    let (_, ended) = rig.get("/api/v1/clients/127.0.0.1").await;
    assert_eq!(ended.matches("tls.legacy_pool").count(), hellos.len(), "{ended}");
}
