//! How the hold of a will ends on one instance, with a broker that the test plays.

use crate::manual_broker::{CONNACK, CONNACK_V5, ManualBroker};
use crate::planned_close::{DISCONNECT, WILL_RETAIN, hold, kick, with_will};
use crate::rig::{Rig, http_request};
use crate::support::packet::{Connect, Version, publish};
use crate::support::wait::within;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Where a short CONNECT has its flags.
const FLAGS: usize = 9;

const SUBSCRIBE: &[u8] = b"\x82\x06\0\x01\0\x01t\x01";

struct Stage {
    rig: Rig,
    broker: ManualBroker,
}

/// Without a keep-alive, so that a broker gets no pings.
fn meter() -> Connect {
    Connect { keep_alive_s: 0, ..with_will(Version::V311, "meter") }
}

fn retained(connect: &Connect) -> Vec<u8> {
    let mut bytes = connect.bytes();
    bytes[FLAGS] |= WILL_RETAIN;
    bytes
}

/// MQTT 5.0, with a will delay of 120 s, a session expiry of 300 s, and a password of one byte.
fn delayed(password: u8) -> Vec<u8> {
    let head = b"\0\x04MQTT\x05\x46\0\0\x05\x11\0\0\x01\x2c\0\x05meter";
    let body = [&head[..], b"\x05\x18\0\0\0\x78\0\x01t\0\x01w\0\x01", &[password]].concat();
    [&[0x10, u8::try_from(body.len()).unwrap()][..], &body].concat()
}

/// All that comes until the end of the stream.
async fn rest(socket: &mut TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    within("the end", socket.read_to_end(&mut received)).await.unwrap();
    received
}

/// Reads all that comes until the end of the stream, and then closes like a broker.
async fn last_bytes(mut socket: TcpStream) -> Vec<u8> {
    rest(&mut socket).await
}

fn is_open(socket: &TcpStream) -> bool {
    let flags = rustix::net::RecvFlags::PEEK | rustix::net::RecvFlags::DONTWAIT;
    rustix::net::recv(socket, &mut [0; 1], flags).is_err()
}

impl Stage {
    async fn new(pool: &str, goodbye: &str) -> Self {
        let broker = ManualBroker::start().await;
        let rig = Rig::start_with(&[broker.addr()], "", pool, &(hold("1m") + goodbye));
        rig.wait_eligible(1).await;
        Self { rig, broker }
    }

    async fn send(&self, connect: &[u8]) -> TcpStream {
        let mut client = TcpStream::connect(self.rig.addr("mqtt")).await.unwrap();
        client.write_all(connect).await.unwrap();
        client
    }

    /// Answers the next CONNECT. Returns the broker's socket.
    async fn answer(&self, client: &mut TcpStream, connack: &[u8]) -> TcpStream {
        let mut socket = self.broker.accept().await;
        socket.write_all(connack).await.unwrap();
        within("CONNACK", client.read_exact(&mut vec![0; connack.len()])).await.unwrap();
        socket
    }

    async fn join(&self, connect: &[u8]) -> (TcpStream, TcpStream) {
        let mut client = self.send(connect).await;
        let connack = if connect[FLAGS - 1] == 5 { CONNACK_V5 } else { CONNACK };
        let socket = self.answer(&mut client, connack).await;
        (client, socket)
    }

    /// Joins and kicks "meter", which leaves. Returns the broker's socket.
    async fn close(&self, connect: &[u8]) -> TcpStream {
        let (client, socket) = self.join(connect).await;
        kick(self.rig.admin(), "meter").await;
        assert_eq!(last_bytes(client).await, b"");
        socket
    }

    /// Waits until one hold has ended, in this way.
    async fn assert_ended(&self, expected: &str) {
        let metric =
            |how| format!("tidegate_held_wills_ended_total{{pool=\"brokers\",how=\"{how}\"}}");
        self.rig.wait_metric(&metric(expected), |count| count > 0.5).await;
        for other in ["released", "refused", "published", "lost"] {
            assert_eq!(self.rig.metric(&metric(other)).await > 0.5, other == expected, "{other}");
        }
    }
}

#[tokio::test]
async fn the_will_comes_before_a_connect_with_other_credentials_or_another_topic() {
    let password = Connect { password: Some(b"new".to_vec()), ..meter() };
    let topic = Connect { will: Some(("elsewhere".into(), Vec::new())), ..meter() };
    for changed in [password, topic] {
        let stage = Stage::new("", "").await;
        let held = stage.close(&meter().bytes()).await;
        let _client = stage.send(&changed.bytes()).await;
        assert_eq!(last_bytes(held).await, b"");
        stage.assert_ended("published").await;
    }
}

#[tokio::test]
async fn a_will_that_would_follow_its_client_is_cancelled_once_a_broker_has_accepted_that() {
    let new_id = Connect { client_id: "meter-2".into(), ..meter() };
    let no_will = Connect { will: None, ..meter() };
    for (before, after, connack) in [
        (retained(&meter()), retained(&new_id), CONNACK),
        (meter().bytes(), no_will.bytes(), CONNACK),
        (delayed(1), delayed(2), CONNACK_V5),
    ] {
        let stage = Stage::new("", "").await;
        let held = stage.close(&before).await;
        let _client = stage.send(&after).await;
        let mut socket = stage.broker.accept().await;
        assert!(is_open(&held), "any client can send a CONNECT");
        socket.write_all(connack).await.unwrap();
        assert_eq!(last_bytes(held).await, DISCONNECT);
        stage.assert_ended("released").await;
    }
}

#[tokio::test]
async fn a_client_with_another_user_name_cancels_no_will() {
    let other = Connect { username: Some("other tenant".into()), ..meter() };
    let stage = Stage::new("", "").await;
    let held = stage.close(&meter().bytes()).await;
    let _joined = stage.join(&Connect { will: None, ..other.clone() }.bytes()).await;
    assert_eq!(last_bytes(held).await, b"");

    // It may be the same device with a new id and a new token, so no broker has accepted it yet.
    let stage = Stage::new("", "").await;
    let held = stage.close(&retained(&meter())).await;
    let _client = stage.send(&retained(&Connect { client_id: "meter-2".into(), ..other })).await;
    assert_eq!(last_bytes(held).await, b"");
    stage.assert_ended("published").await;
}

#[tokio::test]
async fn a_message_from_a_subscription_that_the_broker_made_ends_the_hold() {
    // Also while the client has not noticed the close.
    for has_left in [true, false] {
        let stage = Stage::new("", "").await;
        let (mut client, mut held) = stage.join(&meter().bytes()).await;
        kick(stage.rig.admin(), "meter").await;
        rest(&mut client).await;
        let _client = (!has_left).then_some(client);
        held.write_all(&publish(Version::V311, "jobs", b"1", 1, 1)).await.unwrap();
        assert_eq!(last_bytes(held).await, b"");
        stage.assert_ended("published").await;
    }
}

#[tokio::test]
async fn other_packets_and_the_messages_of_a_resumed_session_end_no_hold() {
    let message = publish(Version::V311, "jobs", b"1", 1, 1);
    for (connack, packet) in [(CONNACK, &b"\x40\x02\0\x01"[..]), (b"\x20\x02\x01\0", &message)] {
        let stage = Stage::new("", "").await;
        let mut client = stage.send(&meter().bytes()).await;
        let mut held = stage.answer(&mut client, connack).await;
        kick(stage.rig.admin(), "meter").await;
        last_bytes(client).await;
        // More than the kernel buffers, so it has been read.
        for part in packet.repeat((16 << 20) / packet.len()).chunks(64 << 10) {
            within("it is read", held.write_all(part)).await.unwrap();
        }
        let _client = stage.send(&meter().bytes()).await;
        assert_eq!(last_bytes(held).await, DISCONNECT);
    }
}

#[tokio::test]
async fn a_will_with_a_long_delay_is_held() {
    let stage = Stage::new("", "").await;
    let held = stage.close(&delayed(1)).await;
    let _client = stage.send(&delayed(1)).await;
    assert_eq!(last_bytes(held).await, DISCONNECT);
}

#[tokio::test]
async fn a_will_that_was_cancelled_for_a_refused_client_is_reported() {
    let stage = Stage::new("", "").await;
    let held = stage.close(&meter().bytes()).await;
    let mut client = stage.send(&meter().bytes()).await;
    assert_eq!(last_bytes(held).await, DISCONNECT);
    stage.answer(&mut client, b"\x20\x02\0\x05").await;
    drop(client);
    stage.assert_ended("refused").await;
    stage.rig.wait_closed("mqtt", "connect_refused", 1.0).await;
    let (_, why) = stage.rig.get("/api/v1/clients/meter").await;
    assert!(why.contains("its held will was cancelled"), "{why}");
}

#[tokio::test]
async fn a_client_that_finds_no_broker_keeps_its_will() {
    let stage = Stage::new("", "").await;
    let held = stage.close(&meter().bytes()).await;
    let drain = format!("/api/v1/endpoints/{}/drain?force", stage.broker.addr());
    assert_eq!(http_request(stage.rig.admin(), "POST", &drain).await.0, 200);
    stage.rig.wait_eligible(0).await;
    assert_eq!(last_bytes(stage.send(&meter().bytes()).await).await, b"");
    assert!(is_open(&held));
}

#[tokio::test]
async fn a_client_gets_the_place_of_its_held_connection_even_before_it_has_closed() {
    let stage = Stage::new("max_connections = 1", "").await;
    let (mut old, held) = stage.join(&meter().bytes()).await;
    kick(stage.rig.admin(), "meter").await;
    rest(&mut old).await;
    let mut client = stage.send(&meter().bytes()).await;
    assert_eq!(last_bytes(held).await, DISCONNECT);
    let _socket = stage.answer(&mut client, CONNACK).await;
    stage.assert_ended("released").await;
}

#[tokio::test]
async fn a_packet_that_has_begun_is_completed_and_a_later_one_only_forwarded_whole() {
    let stage = Stage::new("", "").await;
    let (mut client, mut held) = stage.join(&meter().bytes()).await;
    let packet = publish(Version::V311, "picture", &[7; 500], 0, 0);
    client.write_all(&packet[..100]).await.unwrap();
    within("a part", held.read_exact(&mut [0; 100])).await.unwrap();
    kick(stage.rig.admin(), "meter").await;
    stage.rig.wait_metric("tidegate_held_wills{pool=\"brokers\"}", |held| held > 0.5).await;
    client.write_all(&[&packet[100..], &packet[..100]].concat()).await.unwrap();
    rest(&mut client).await;
    client.write_all(&[&packet[100..], &packet[..100]].concat()).await.unwrap();
    drop(client);
    stage.rig.wait_closed("mqtt", "kicked", 1.0).await;
    let _client = stage.send(&meter().bytes()).await;
    assert_eq!(last_bytes(held).await, [&packet[100..], &packet, DISCONNECT].concat());
}

#[tokio::test]
async fn a_held_connection_is_read_and_that_of_a_kept_session_ends_at_a_message_with_qos_0() {
    for clean in [true, false] {
        let stage = Stage::new("", "").await;
        let (mut client, mut held) = stage.join(&Connect { clean, ..meter() }.bytes()).await;
        client.write_all(SUBSCRIBE).await.unwrap();
        within("SUBSCRIBE", held.read_exact(&mut [0; SUBSCRIBE.len()])).await.unwrap();
        kick(stage.rig.admin(), "meter").await;
        last_bytes(client).await;
        // More than the kernel buffers.
        let repeatable = publish(Version::V311, "t", &vec![0x30; 1 << 20], 1, 1).repeat(16);
        within("it is read", held.write_all(&repeatable)).await.unwrap();
        assert!(is_open(&held), "nothing is acknowledged");
        held.write_all(&publish(Version::V311, "t", b"once", 0, 0)).await.unwrap();
        if clean {
            let _client = stage.send(&meter().bytes()).await;
            assert_eq!(last_bytes(held).await, DISCONNECT);
        } else {
            assert_eq!(last_bytes(held).await, b"");
            stage.assert_ended("published").await;
        }
    }
}

#[tokio::test]
async fn a_broker_that_stalls_still_reads_the_disconnect() {
    let stage = Stage::new("", "").await;
    let mut held = stage.close(&Connect { keep_alive_s: 20, ..meter() }.bytes()).await;
    // The client goes on without the broker's close.
    let _joined = stage.join(&meter().bytes()).await;
    for _ in 0..3 {
        // A closed socket would answer with a reset.
        held.write_all(b"\xd0\0").await.unwrap();
        stage.rig.get("/readyz").await;
    }
    assert!(last_bytes(held).await.ends_with(DISCONNECT));
    stage.assert_ended("released").await;
}

#[tokio::test]
async fn a_hold_that_the_broker_ends_is_counted_as_lost() {
    let stage = Stage::new("", "").await;
    drop(stage.close(&meter().bytes()).await);
    stage.assert_ended("lost").await;
}

#[tokio::test]
async fn excepted_clients_get_a_plain_close() {
    let stage =
        Stage::new("", "except = [{ will_topic = \"control/*\" }, { username = \"scada\" }]").await;
    let with_topic = |topic: &str| Connect { will: Some((topic.into(), Vec::new())), ..meter() };
    let by_name = Connect { username: Some("scada".into()), ..meter() };
    for connect in [with_topic("control/pump"), with_topic("spBv1.0/STATE/host"), by_name] {
        assert_eq!(last_bytes(stage.close(&connect.bytes()).await).await, b"");
    }
}

#[tokio::test]
async fn no_disconnect_precedes_the_connack() {
    let stage = Stage::new("", "disconnect = true").await;
    let mut client = stage.send(&Connect::new(Version::V5, "meter").bytes()).await;
    let _socket = stage.answer(&mut client, b"\xf0\x02\x18\0").await;
    kick(stage.rig.admin(), "meter").await;
    assert_eq!(last_bytes(client).await, b"");
}

#[tokio::test]
async fn the_will_of_a_client_that_is_not_held_does_not_wait_for_its_close() {
    let stage = Stage::new("", "except = [{ client_id = \"meter\" }]").await;
    let (mut client, socket) = stage.join(&meter().bytes()).await;
    kick(stage.rig.admin(), "meter").await;
    rest(&mut client).await;
    client.write_all(b"\xc0\0").await.unwrap();
    assert_eq!(last_bytes(socket).await, b"");
}

#[tokio::test]
async fn a_hold_gives_way_to_a_client_that_waits_for_the_limit_of_the_instance() {
    let stage = Stage::new("", "[limits]\nmax_connections = 2").await;
    let held = stage.close(&meter().bytes()).await;
    stage.rig.wait_closed("mqtt", "kicked", 1.0).await;
    let _first = stage.join(&Connect::new(Version::V311, "first").bytes()).await;
    assert!(is_open(&held));
    let mut second = stage.send(&Connect::new(Version::V311, "second").bytes()).await;
    assert_eq!(last_bytes(held).await, b"");
    stage.answer(&mut second, CONNACK).await;
}
