//! Rules and limits for what a client sends: its request, its CONNECT and its later packets.

use super::site::Site;
use super::table::{Restriction, check};
use super::visitor::Layer::{Proxy, Tls, WebSocket};
use super::visitor::{Visitor, Way, anybody};
use crate::bans::broker;
use crate::manual_broker::{CONNACK_V5, ManualBroker};
use crate::rig::Rig;
use crate::support::client::Dialer;
use crate::support::packet::{self, Connect, Version, publish};
use crate::support::wait::within;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

const WAYS: &[Way] = &[&[Proxy, Tls], &[WebSocket], &[]];
const PLAIN: &[Way] = &[&[]];

fn login(client_id: &str, username: &str) -> Visitor {
    anybody().login(client_id, username)
}

#[tokio::test]
async fn each_restriction_of_mqtt_admits_and_refuses() {
    let site = Site::new().await;
    check(&site, &[packet_limits(), limits_by_name(), deny_rules()]).await;
}

/// Limits count the names that the broker receives.
fn limits_by_name() -> Vec<Restriction> {
    let mut restrictions = Vec::new();
    for rewrite in ["", "mqtt.rewrite.password = 'fixed'", "mqtt.deny.keep_alive_max = '30s'"] {
        let ways = if rewrite.is_empty() { WAYS } else { PLAIN };
        restrictions.extend([
            Restriction::new(
                ways,
                &format!("source.client_id_connects_per_second = 0.001\n{rewrite}"),
            )
            .admits(login("a", "ann"))
            .refuses(login("a", "bob"), "source_rate")
            .admits(login("b", "ann"))
            .admits(login("", "ann"))
            .admits(login("", "ann")),
            Restriction::new(PLAIN, &format!("source.username_concurrent = 1\n{rewrite}"))
                .admits(login("a", "ann"))
                .refuses(login("b", "ann"), "source_limit")
                .admits(login("b", "bob"))
                .admits_after_all_left(login("c", "ann")),
        ]);
    }
    let by_username = "source.username_connects_per_second = 0.001";
    restrictions.extend([
        Restriction::new(PLAIN, by_username)
            .admits(login("a", "ann"))
            .refuses(login("b", "ann"), "source_rate")
            .admits(login("a", "bob")),
        Restriction::new(PLAIN, &format!("{by_username}\nmqtt.rewrite.username = '{{client_id}}'"))
            .admits(login("a", "ann"))
            .refuses(login("a", "bob"), "source_rate")
            .admits(login("b", "ann")),
    ]);
    restrictions
}

#[tokio::test]
async fn of_two_simultaneous_logins_the_first_that_is_accepted_takes_the_last_place() {
    const QUOTA_EXCEEDED: u8 = 0x97;
    let broker = ManualBroker::start().await;
    let rig = Rig::start_limited(&[broker.addr()], "source.username_concurrent = 1");
    let mut waiting = Vec::new();
    for (client_id, code) in [("early", QUOTA_EXCEEDED), ("late", 0)] {
        let connect =
            Connect { username: Some("ann".into()), ..Connect::new(Version::V5, client_id) };
        let mut client = Dialer::plain(rig.addr("limited")).open().await.unwrap();
        client.write_all(&connect.bytes()).await.unwrap();
        waiting.push((client, broker.accept().await, code));
    }
    for (client, at_broker, code) in waiting.iter_mut().rev() {
        at_broker.write_all(CONNACK_V5).await.unwrap();
        let connack = within("CONNACK", packet::read(client)).await.unwrap().unwrap();
        assert_eq!(connack.connack_code().unwrap(), *code);
    }
}

/// Rules refuse only what they name, by the CONNECT as the client sent it.
fn deny_rules() -> Vec<Restriction> {
    let usual = Connect::new(Version::V5, "a");
    let with_will = Connect { will: Some(("gone".into(), Vec::new())), ..usual.clone() };
    vec![
        Restriction::new(WAYS, "mqtt.deny.empty_client_id = true\npreface_bytes_max = '64B'")
            .refuses(login("", "ann"), "denied")
            .refuses(login("a", &"n".repeat(64)), "preface_too_large")
            .admits(anybody().connect(with_will.clone())),
        Restriction::new(PLAIN, "mqtt.deny.will = true")
            .refuses(anybody().connect(with_will), "denied")
            .admits(login("", "ann")),
        Restriction::new(PLAIN, "mqtt.deny = { keep_alive_max = '60s', keep_alive = 'refuse' }")
            .refuses(anybody().connect(Connect { keep_alive_s: 61, ..usual.clone() }), "denied")
            .refuses(anybody().connect(Connect { keep_alive_s: 0, ..usual.clone() }), "denied")
            .admits(anybody().connect(Connect { keep_alive_s: 60, ..usual })),
        Restriction::new(
            PLAIN,
            "mqtt.deny.client_ids = ['x-*']\nmqtt.rewrite.client_id = 'x-{client_id}'",
        )
        .refuses(login("x-a", "ann"), "denied")
        .admits(login("a", "ann")),
        Restriction::new(&[&[WebSocket]], "ws.origins = ['https://*.app.example']")
            .refuses(anybody().header("origin", "https://myapp.example"), "upgrade_refused")
            .refuses(anybody().header("origin", "http://my.app.example"), "upgrade_refused")
            .admits(anybody().header("origin", "https://my.app.example"))
            .admits(anybody()),
    ]
}

fn message(topic: &str, payload_bytes: usize, qos: u8) -> Vec<u8> {
    publish(Version::V5, topic, &vec![0; payload_bytes], qos, 1)
}

/// Each limit is alone on its listener, so each must turn the inspection of packets on.
fn packet_limits() -> Vec<Restriction> {
    let aliased = |alias| vec![0x30, 7, 0, 1, b'a', 3, 0x23, 0, alias];
    let retained = vec![0x31, 4, 0, 1, b'a', 0];
    let mut restrictions = vec![
        Restriction::new(PLAIN, "mqtt.limits = { retain = false, shadow = true }")
            .admits(anybody().sending(retained.clone())),
    ];
    for (ways, limit, good, bad) in [
        (WAYS, "packet_bytes_max = '64B'", message("a", 58, 0), message("a", 59, 0)),
        (PLAIN, "topic_bytes_max = 3", message("abc", 0, 0), message("abcd", 0, 0)),
        (PLAIN, "topic_levels_max = 2", message("a/b", 0, 0), message("a/b/c", 0, 0)),
        (PLAIN, "topic_alias_max = 2", aliased(2), aliased(3)),
        (PLAIN, "qos_max = 0", message("a", 0, 0), message("a", 0, 1)),
        (PLAIN, "retain = false", message("a", 0, 0), retained),
    ] {
        restrictions.push(
            Restriction::new(ways, &format!("mqtt.limits.{limit}"))
                .admits(anybody().sending(good))
                .refuses(anybody().sending(bad), "packet_refused"),
        );
    }
    restrictions
}

#[tokio::test]
async fn a_packet_that_arrives_with_the_connect_is_limited_too() {
    let broker = broker().await;
    let rig = Rig::start_limited(&[broker.addr()], "mqtt.limits.topic_bytes_max = 3");
    let mut client = Dialer::plain(rig.addr("limited")).open().await.unwrap();
    let bad = message("abcd", 1, 0);
    let connect = Connect::new(Version::V5, "hasty").bytes();
    client.write_all(&[&connect[..], &bad].concat()).await.unwrap();
    let mut received = Vec::new();
    within("the end", client.read_to_end(&mut received)).await.unwrap();
    assert!(received.ends_with(&[0xe0, 1, 0x90]), "topic name invalid: {received:02x?}");
    broker.wait_open(0).await;
    assert!((0..broker.accepted()).all(|number| !broker.received(number).ends_with(&bad)));
}

#[tokio::test]
async fn a_client_over_its_rate_of_bytes_waits() {
    let broker = broker().await;
    let rig = Rig::start_limited(&[broker.addr()], "mqtt.limits.bytes_per_second = '1KiB'");
    let begun = Instant::now();
    let visitor = anybody().sending(message("a", 1536, 0));
    let mut client = visitor.visit(rig.addr("limited"), &[], &rig.authority).await.unwrap();
    // The first ping may have been read with the message.
    client.ping().await.unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(500));
}
