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
pub(crate) const TLS_1_2: u16 = 0x0303;
pub(crate) const RSA_AES_128_CBC: u16 = 0x002f;
const PSK_AES_128_CCM_8: u16 = 0xc0a8;
const ECDHE_RSA_AES_128_GCM: u16 = 0xc02f;
const ECDHE_ECDSA_AES_128_GCM: u16 = 0xc02b;
const P_256: (u16, &[u8]) = (10, &[0, 2, 0, 23]);
const BRAINPOOL: (u16, &[u8]) = (10, &[0, 2, 0, 26]);
const ECDSA_SHA_256: (u16, &[u8]) = (13, &[0, 2, 4, 3]);
const ECDSA_SHA_384: (u16, &[u8]) = (13, &[0, 2, 5, 3]);
const ECDSA_SHA_1: (u16, &[u8]) = (13, &[0, 2, 2, 3]);
const OTHER_PROTOCOL: (u16, &[u8]) = (16, b"\0\x03\x02h2");
const SSL_2_FORMAT: &[u8] = b"\x80\x1c\x01\x03\x03\0\x03\0\0\0\x10\0\xc0\x2b0123456789abcdef";

/// A `ClientHello` with one cipher suite and no extensions (RFC 5246 §7.4.1.2).
pub(crate) fn hello(version: u16, suite: u16) -> Vec<u8> {
    let head = [22, 3, 1, 0, 45, 1, 0, 0, 41];
    [&head[..], &version.to_be_bytes(), &[7; 32], &[0, 0, 2], &suite.to_be_bytes(), &[1, 0]]
        .concat()
}

/// A `ClientHello` of TLS 1.2 with a suite that tidegate has for its key, a server name that it
/// rewrites, and these extensions.
fn modern_hello(extensions: &[(u16, &[u8])]) -> Vec<u8> {
    let prefixed =
        |bytes: &[u8]| [&u16::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat();
    let name = (0, &b"\0\x0c\0\0\x09host:8883"[..]);
    let extension =
        |(kind, body): &(u16, &[u8])| [kind.to_be_bytes().to_vec(), prefixed(body)].concat();
    let extensions: Vec<_> = extensions.iter().chain([&name]).flat_map(extension).collect();
    let body = [&hello(TLS_1_2, ECDHE_ECDSA_AES_128_GCM)[9..], &prefixed(&extensions)].concat();
    [&[22, 3, 1][..], &prefixed(&[&[1, 0][..], &prefixed(&body)].concat())].concat()
}

/// The listener `old` has a certificate for ECDSA, and a limit for MQTT packets that the bytes of
/// TLS would break.
async fn start(legacy: SocketAddr) -> (Rig, FakeBroker) {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let more = format!(
        r#"[[listeners]]
name = "old"
bind = "127.0.0.1:0"
pool = "brokers"
tls = {{ cert = "server.crt", key = "server.key", alpn = ["mqtt"], legacy_pool = "legacy", legacy_brokers_enforce = true }}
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
    rig.wait_eligible(2).await;
    let mut open = Vec::new();
    let old = [
        hello(TLS_1_2, RSA_AES_128_CBC),
        hello(TLS_1_2, PSK_AES_128_CCM_8),
        hello(TLS_1_1, ECDHE_ECDSA_AES_128_GCM),
        // A suite of tidegate, but not for the key of this listener.
        hello(TLS_1_2, ECDHE_RSA_AES_128_GCM),
        SSL_2_FORMAT.to_vec(),
        // Only rustls finds that it cannot serve these.
        modern_hello(&[ECDSA_SHA_256]),
        modern_hello(&[P_256]),
        modern_hello(&[BRAINPOOL, ECDSA_SHA_256]),
        modern_hello(&[P_256, ECDSA_SHA_1]),
        modern_hello(&[P_256, ECDSA_SHA_384]),
    ];
    for hello in old {
        let mut client = TcpStream::connect(rig.addr("old")).await.unwrap();
        client.write_all(&hello).await.unwrap();
        let mut received = vec![0; hello.len()];
        let mut broker = loop {
            let (mut broker, _) = wait::within("a connection", legacy.accept()).await.unwrap();
            // Probes send nothing.
            if broker.read_exact(&mut received).await.is_ok() {
                break broker;
            }
        };
        assert_eq!(received, hello);
        broker.write_all(b"ServerHello").await.unwrap();
        let mut reply = [0; 11];
        wait::within("the reply", client.read_exact(&mut reply)).await.unwrap();
        assert_eq!(&reply, b"ServerHello");
        let mut more = [0; 300];
        client.write_all(&[0xff; 300]).await.unwrap();
        wait::within("more bytes", broker.read_exact(&mut more)).await.unwrap();
        assert_eq!(more, [0xff; 300]);
        open.push((client, broker));
    }
    let modern = Dialer::tls(rig.addr("old"), "localhost", rig.authority.client_config());
    let _modern = Client::connect(&modern, &Connect::new(Version::V5, "modern")).await.unwrap();

    let sample = r#"tidegate_rule_clients{listener="old",rule="tls.legacy_pool",pool="legacy"}"#;
    rig.wait_metric(sample, |clients| (clients - 10.0).abs() < 0.5).await;
    let (_, clients) = rig.get("/api/v1/clients").await;
    assert_eq!(clients.matches("\"tls.legacy_pool\"").count(), 10, "{clients}");
    let moved = rig.post("/api/v1/pools/legacy/level?rules&dry_run").await;
    assert_eq!(moved["connections"], 0, "they are in the right pool");
}

#[tokio::test]
async fn a_client_that_is_served_or_refused_by_policy_is_not_passed_through() {
    let legacy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (rig, _broker) = start(legacy.local_addr().unwrap()).await;
    let (handshake, alert) = (22, 21);
    for (hello, expected) in [
        (modern_hello(&[P_256, ECDSA_SHA_256]), handshake),
        (modern_hello(&[P_256, ECDSA_SHA_256, OTHER_PROTOCOL]), alert),
        // The signature has been made when the garbage is found.
        ([modern_hello(&[P_256, ECDSA_SHA_256]), vec![0xff; 5]].concat(), handshake),
    ] {
        let mut client = TcpStream::connect(rig.addr("old")).await.unwrap();
        client.write_all(&hello).await.unwrap();
        assert_eq!(wait::within("a reply", client.read_u8()).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn without_the_key_the_reason_of_the_refusal_names_it() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "", "");
    let hellos = [
        hello(TLS_1_1, RSA_AES_128_CBC),
        hello(TLS_1_2, PSK_AES_128_CCM_8),
        SSL_2_FORMAT.to_vec(),
        modern_hello(&[BRAINPOOL, ECDSA_SHA_256]),
        modern_hello(&[P_256, ECDSA_SHA_384]),
    ];
    for hello in &hellos {
        let mut client = TcpStream::connect(rig.addr("mqtts")).await.unwrap();
        client.write_all(hello).await.unwrap();
        let mut alert = Vec::new();
        wait::within("the end", client.read_to_end(&mut alert)).await.unwrap();
        assert_eq!(alert.first(), Some(&21));
    }
    rig.wait_closed("mqtts", "tls_failed", 5.0).await;
    let (_, ended) = rig.get("/api/v1/clients/127.0.0.1").await;
    assert_eq!(ended.matches("tls.legacy_pool").count(), hellos.len(), "{ended}");
}
