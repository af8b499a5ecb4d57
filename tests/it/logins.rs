//! The CONNACK decides a login, and a client that is at fault harms nobody else.

use crate::manual_broker::{CONNACK, CONNACK_V5, ManualBroker, any, reset};
use crate::rig::Rig;
use crate::support::client::{Client, Dialer, Stream};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version, connack, publish};
use crate::support::wait::within;
use crate::support::websocket::{Gateway, UpgradeReply};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// With the Authentication Method "m", and a keep-alive of 60 s.
const CONNECT: &[u8] = b"\x10\x12\0\x04MQTT\x05\x02\0\x3c\x04\x15\0\x01m\0\x01d";
/// "Continue authentication", with the method "m".
const AUTH: &[u8] = b"\xf0\x06\x18\x04\x15\0\x01m";

async fn expect(from: &mut (impl AsyncRead + Unpin), expected: &[u8]) {
    let mut received = vec![0; expected.len()];
    within("the next packet", from.read_exact(&mut received)).await.unwrap();
    assert_eq!(received, expected);
}

async fn pass(
    from: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    to: &mut (impl AsyncRead + Unpin),
) {
    from.write_all(bytes).await.unwrap();
    from.flush().await.unwrap();
    expect(to, bytes).await;
}

async fn rest(from: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut received = Vec::new();
    within("the end", from.read_to_end(&mut received)).await.unwrap();
    received
}

/// An instance with one more listener, named "own", that has these keys.
fn with_listener(broker: &ManualBroker, keys: &str) -> (Rig, Dialer) {
    let more =
        format!("[[listeners]]\nname = 'own'\nbind = '127.0.0.1:0'\npool = 'brokers'\n{keys}");
    let rig = Rig::start_with(&[broker.addr()], "", "", &more);
    let dialer = Dialer::plain(rig.addr("own"));
    (rig, dialer)
}

/// A client that has got its broker's first AUTH, and the broker's side of it.
async fn challenged(dialer: &Dialer, broker: &ManualBroker) -> (Box<dyn Stream>, TcpStream) {
    let mut client = dialer.open().await.unwrap();
    client.write_all(CONNECT).await.unwrap();
    client.flush().await.unwrap();
    let mut socket = broker.accept().await;
    pass(&mut socket, AUTH, &mut client).await;
    (client, socket)
}

#[tokio::test]
async fn a_login_that_is_denied_after_auth_packets_is_refused_with_the_brokers_code() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    for (dialer, listener, code) in [(rig.plain(), "mqtt", 0x87), (rig.tls(), "mqtts", 0x89)] {
        let (mut client, mut socket) = challenged(&dialer, &broker).await;
        pass(&mut client, AUTH, &mut socket).await;
        pass(&mut socket, AUTH, &mut client).await;
        pass(&mut client, AUTH, &mut socket).await;
        socket.write_all(&connack(Version::V5, code)).await.unwrap();
        assert_eq!(rest(&mut client).await, connack(Version::V5, code));
        drop(client);
        rig.wait_closed(listener, "connect_refused", 1.0).await;
    }
}

#[tokio::test]
async fn after_auth_packets_the_connack_gets_our_keep_alive_and_each_byte_arrives_once() {
    let broker = ManualBroker::start().await;
    let (_rig, dialer) = with_listener(&broker, "mqtt.deny.keep_alive_max = '30s'");
    let message = publish(Version::V5, "t", b"early", 0, 0);
    let (mut client, mut socket) = challenged(&dialer, &broker).await;
    client.write_all(&[AUTH, &message, &message[..3]].concat()).await.unwrap();
    expect(&mut socket, &[AUTH, &message].concat()).await;
    socket.write_all(&[CONNACK_V5, &message].concat()).await.unwrap();
    expect(&mut client, &[b"\x20\x06\0\0\x03\x13\0\x1e", &message[..]].concat()).await;
    client.write_all(&message[3..]).await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(rest(&mut socket).await, message);
}

#[tokio::test]
async fn a_client_that_takes_its_time_with_a_challenge_keeps_nobody_waiting() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "pending_max = 1");
    let _slow = challenged(&rig.plain(), &broker).await;
    let _next = challenged(&rig.plain(), &broker).await;
    assert_eq!(rig.connections().await, [2]);
}

#[tokio::test]
async fn each_side_learns_of_an_end_in_the_middle_of_an_authentication() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let (mut client, mut socket) = challenged(&rig.plain(), &broker).await;
    socket.write_all(b"\xe0\x01\x8c").await.unwrap();
    assert_eq!(rest(&mut client).await, b"\xe0\x01\x8c");
    drop(client);
    rig.wait_closed("mqtt", "endpoint_closed", 1.0).await;

    let (mut client, mut socket) = challenged(&rig.plain(), &broker).await;
    client.shutdown().await.unwrap();
    assert_eq!(rest(&mut socket).await, b"");
    drop(socket);
    rig.wait_closed("mqtt", "client_closed", 1.0).await;
    assert_eq!(rig.connections().await, [0]);
}

#[tokio::test]
async fn an_authentication_is_no_way_around_the_limits() {
    let broker = ManualBroker::start().await;
    let (rig, dialer) = with_listener(&broker, "mqtt.limits = { retain = false }");
    let (mut client, mut socket) = challenged(&dialer, &broker).await;
    let mut retained = publish(Version::V5, "t", b"kept", 0, 0);
    retained[0] |= 1;
    client.write_all(&[AUTH, &retained].concat()).await.unwrap();
    assert_eq!(rest(&mut socket).await, AUTH);
    assert_eq!(rest(&mut client).await, connack(Version::V5, 0x9a));
    drop(client);
    rig.wait_closed("own", "packet_refused", 1.0).await;
}

#[tokio::test]
async fn a_large_message_behind_the_last_auth_packet_follows_the_connack() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let (mut client, mut socket) = challenged(&rig.plain(), &broker).await;
    let message = publish(Version::V5, "t", &vec![7; 300_000], 0, 0);
    let packets = [AUTH, &message].concat();
    let serve = async {
        expect(&mut socket, AUTH).await;
        // Time to read up to the limit.
        tokio::time::sleep(Duration::from_millis(200)).await;
        socket.write_all(CONNACK_V5).await.unwrap();
        expect(&mut socket, &message).await;
    };
    tokio::join!(client.write_all(&packets), serve).0.unwrap();
    expect(&mut client, CONNACK_V5).await;
}

#[tokio::test]
async fn the_message_of_a_sensor_that_resets_before_its_connack_arrives() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let packets = [publish(Version::V311, "t", b"21.5", 0, 0), vec![0xe0, 0]].concat();
    let mut sensor = TcpStream::connect(rig.addr("mqtt")).await.unwrap();
    let connect = Connect::new(Version::V311, "sensor").bytes();
    sensor.write_all(&[&connect[..], &packets].concat()).await.unwrap();
    let mut socket = broker.accept().await;
    reset(sensor);
    // The message also has to arrive if the reset has not been noticed by then.
    tokio::time::sleep(Duration::from_millis(200)).await;
    socket.write_all(CONNACK).await.unwrap();
    expect(&mut socket, &packets).await;
}

#[tokio::test]
async fn a_404_goes_to_a_second_broker_only_if_the_client_has_chosen_nothing_of_the_request() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    for (listener, target, reason) in [
        ("", "/typo", "connect_refused"),
        ("ws.path = '/mqtt'", "/mqtt?token=old", "connect_refused"),
        ("ws.path = '/mqtt'", "/mqtt", "connect_failed"),
    ] {
        let gateways = [
            Gateway::start(broker.addr()).await.unwrap(),
            Gateway::start(broker.addr()).await.unwrap(),
        ];
        let more = format!(
            "[[listeners]]\nname = 'ws'\nbind = '127.0.0.1:0'\nprotocol = 'mqtt-ws'\npool = 'brokers'\n{listener}"
        );
        let pool = "transport = 'ws'\nattempts_max = 2";
        let rig = Rig::start_with(&gateways.each_ref().map(Gateway::addr), "", pool, &more);
        rig.wait_eligible(2).await;
        for gateway in &gateways {
            gateway.set(UpgradeReply::Status(404));
        }
        let dialer = Dialer::plain(rig.addr("ws")).websocket(target, &[]);
        assert!(Client::connect(&dialer, &Connect::new(Version::V311, "typo")).await.is_err());
        rig.wait_closed("ws", reason, 1.0).await;
        let metrics = rig.get("/metrics").await.1;
        let is_failure = |line: &&str| {
            line.starts_with("tidegate_endpoint_connect_failures_total") && line.ends_with(" 1")
        };
        let expected = if reason == "connect_failed" { 2 } else { 0 };
        assert_eq!(metrics.lines().filter(is_failure).count(), expected, "{target}");
    }
}
