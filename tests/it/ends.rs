//! How connections end: no data is lost, and both sides receive the last packets.

use crate::manual_broker::{CONNACK, ManualBroker, TAKEN_OVER, any, fill, join, reset};
use crate::rig::Rig;
use crate::support::fake::{ClosedPort, FakeBroker, Script};
use crate::support::packet::{Connect, Version, publish};
use crate::support::wait::{self, within};
use futures_util::future::join_all;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

#[tokio::test]
async fn the_last_packet_of_a_broker_that_resets_reaches_the_client() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    for _ in 0..6 {
        let (client, mut socket) = join(&rig, &broker, Version::V5, 60).await;
        let (mut reader, mut writer) = client.into_split();
        let mut publishing = JoinSet::new();
        publishing.spawn(async move {
            let publish = [&[0x30, 0x80, 8][..], &[0; 1024]].concat();
            while writer.write_all(&publish).await.is_ok() {
                tokio::task::yield_now().await;
            }
        });
        // Unread data makes the kernel reply to further bytes with a reset.
        let mut some = [0; 4096];
        within("messages", socket.read(&mut some)).await.unwrap();
        socket.write_all(TAKEN_OVER).await.unwrap();
        drop(socket);
        let mut received = Vec::new();
        // A reset may follow.
        let _end = within("last words", reader.read_to_end(&mut received)).await;
        assert_eq!(received, TAKEN_OVER);
        drop(reader);
        publishing.join_all().await;
    }
}

#[tokio::test]
async fn a_reset_is_detected_while_the_other_side_does_not_read() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "slow_timeout = \"0s\"", "");
    let own = format!(
        "tidegate_endpoint_connections{{pool=\"brokers\",endpoint=\"{}\",scope=\"own\"}}",
        broker.addr()
    );
    let (mut client, stalled) = join(&rig, &broker, Version::V311, 0).await;
    fill(&mut client).await;
    reset(client);
    rig.wait_closed("mqtt", "client_error", 1.0).await;
    rig.wait_metric(&own, |count| count < 0.5).await;
    drop(stalled);

    let (stalled, mut socket) = join(&rig, &broker, Version::V311, 0).await;
    fill(&mut socket).await;
    reset(socket);
    // The tier no longer counts it, but the connection stays open for data that the client may
    // still read.
    rig.wait_metric(&own, |count| count < 0.5).await;
    rig.wait_closed("mqtt", "endpoint_error", 1.0).await;
    drop(stalled);
}

/// The side that closes first in order keeps its port for a minute.
#[tokio::test]
async fn a_reset_is_passed_on_to_free_the_port_unless_the_broker_owes_an_answer() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let passed_on = Err(ErrorKind::ConnectionReset);
    for (sent, answer, expected) in [
        (vec![], &[][..], passed_on),
        (publish(Version::V311, "t", b"21", 0, 0), &[], passed_on),
        (publish(Version::V311, "t", &[0; 9000], 1, 1), &[0x40, 2, 0, 1], passed_on),
        (publish(Version::V311, "t", b"21", 1, 1), &[], Ok(0)),
        (vec![0xe0, 0], &[], Ok(0)),
    ] {
        let (mut client, mut socket) = join(&rig, &broker, Version::V311, 0).await;
        if !sent.is_empty() {
            client.write_all(&sent).await.unwrap();
            within("the packet", socket.read_exact(&mut sent.clone())).await.unwrap();
            socket.write_all(answer).await.unwrap();
            within("the answer", client.read_exact(&mut answer.to_vec())).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1100)).await;
        }
        reset(client);
        let end = within("the end", socket.read(&mut [0])).await;
        assert_eq!(end.map_err(|error| error.kind()), expected, "{} bytes", sent.len());
    }
}

#[tokio::test]
async fn data_sent_before_a_reset_reaches_a_broker_that_reads_later() {
    // The reset discards what is still in the client's own kernel.
    const OWN: usize = 64 * 1024;
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "socket_buffer = \"256KiB\"", "");
    let (mut client, mut socket) = join(&rig, &broker, Version::V311, 0).await;
    let client_socket = socket2::SockRef::from(&client);
    client_socket.set_send_buffer_size(OWN / 4).unwrap();
    let (mut sent, quiet) = (0, Duration::from_millis(300));
    while let Ok(written) = tokio::time::timeout(quiet, client.write(&[0x30; OWN / 4])).await {
        sent += written.unwrap();
    }
    reset(client);
    // By now the reset has been noticed.
    tokio::time::sleep(2 * quiet).await;
    let mut received = Vec::new();
    within("the rest", socket.read_to_end(&mut received)).await.unwrap();
    assert!(received.len() + OWN > sent, "{} of {sent}", received.len());
    rig.wait_closed("mqtt", "client_error", 1.0).await;
}

#[tokio::test]
async fn data_sent_before_both_sides_closed_reaches_a_slow_reader() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let mut client = TcpStream::connect(rig.addr("tcp")).await.unwrap();
    client.write_all(b"all of it").await.unwrap();
    let mut socket = broker.accept().await;
    client.shutdown().await.unwrap();
    let sent: Vec<u8> = (0..12_000_000_u32).map(|n| (n % 251) as u8).collect();
    let serve = async {
        socket.write_all(&sent).await.unwrap();
        socket.shutdown().await.unwrap();
    };
    let read = async {
        // Long enough for several checks of a connection whose client does not read.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        let mut got = Vec::new();
        within("the rest", client.read_to_end(&mut got)).await.unwrap();
        got
    };
    let ((), got) = tokio::join!(serve, read);
    assert!(got == sent, "{} of {}", got.len(), sent.len());
}

#[tokio::test]
async fn a_client_that_half_closes_after_its_connect_gets_the_connack() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "", "");
    for dialer in [rig.plain(), rig.tls()] {
        for _ in 0..10 {
            let mut stream = dialer.open().await.unwrap();
            stream.write_all(&Connect::new(Version::V311, "nc").bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut reply = [0; 4];
            within("CONNACK", stream.read_exact(&mut reply)).await.unwrap();
            assert_eq!(reply, CONNACK);
        }
    }
    for listener in ["mqtt", "mqtts"] {
        rig.wait_closed(listener, "client_closed", 10.0).await;
    }
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn data_sent_until_the_client_notices_the_drain_reaches_its_broker() {
    let (sent, received) = publish_through_a_drain(false).await;
    assert!(received == sent && sent.iter().all(Result::is_ok), "{sent:?}, {received:?}");
}

/// The broker's connection ends at the first reply that the client would not get. Unread data would
/// make the kernel send a reset.
#[tokio::test]
#[ignore = "depends on real time"]
async fn a_drain_resets_neither_side_while_both_are_sending() {
    let (sent, received) = publish_through_a_drain(true).await;
    assert!(sent.iter().chain(&received).all(Result::is_ok), "{sent:?}, {received:?}");
}

/// Neither side has read anything when the drain begins.
#[tokio::test]
async fn a_drain_loses_nothing_that_both_sides_have_sent_before() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", PROMPT_DRAIN);
    let (mut client, mut socket) = join(&rig, &broker, Version::V311, 60).await;
    let messages = [&[0x30, 100][..], &[0; 100]].concat().repeat(100);
    client.write_all(&messages).await.unwrap();
    socket.write_all(&messages).await.unwrap();
    rig.wait_metric("tidegate_client_sent_bytes_total{listener=\"mqtt\"}", |bytes| {
        bytes > 10_200.0
    })
    .await;
    rig.wait_metric("tidegate_client_received_bytes_total{listener=\"mqtt\"}", |bytes| {
        bytes > 10_200.0
    })
    .await;
    rig.drain();
    let (mut at_client, mut at_broker) = (Vec::new(), Vec::new());
    within("the client's end", client.read_to_end(&mut at_client)).await.unwrap();
    within("the broker's end", socket.read_to_end(&mut at_broker)).await.unwrap();
    assert!(at_client == messages && at_broker == messages);
}

/// The broker may have added it to a share group, whose next message it would cost.
#[tokio::test]
async fn a_drain_does_not_wait_for_a_client_that_gets_messages_without_a_subscribe() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", PROMPT_DRAIN);
    let (mut client, mut socket) = join(&rig, &broker, Version::V311, 60).await;
    let mut message = publish(Version::V311, "jobs", b"1", 0, 0);
    socket.write_all(&message).await.unwrap();
    within("the message", client.read_exact(&mut message)).await.unwrap();
    rig.drain();
    assert_eq!(within("the client's end", client.read(&mut [0])).await.unwrap(), 0);
    let _may_fail = client.write_all(&message).await;
    assert_eq!(within("the broker's end", socket.read(&mut [0])).await.unwrap(), 0);
}

#[tokio::test]
async fn neither_a_brokers_message_nor_its_close_makes_a_silent_client_look_alive() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "half_closed_timeout = \"1h\"", "");
    let (mut client, mut socket) = join(&rig, &broker, Version::V311, 60).await;
    tokio::time::sleep(Duration::from_millis(1600)).await;
    socket.write_all(&publish(Version::V311, "t", b"1", 0, 0)).await.unwrap();
    socket.shutdown().await.unwrap();
    within("the broker's close", client.read_to_end(&mut Vec::new())).await.unwrap();
    let (_, body) = rig.get("/api/v1/clients").await;
    let view = &serde_json::from_str::<serde_json::Value>(&body).unwrap()["clients"][0];
    assert!(view["quiet_s"].as_u64() >= Some(1), "{body}");
    assert!(view["last_byte_at_ms"].is_u64(), "{body}");
}

const PROMPT_DRAIN: &str = "[drain]\ndelay = \"0s\"\ngrace = \"0s\"\nrate = 1000";

/// The bytes of one side of a connection, or how it has failed.
type Moved = Result<usize, ErrorKind>;

/// Returns what each client has sent, and what the broker has received of it.
async fn publish_through_a_drain(broker_replies: bool) -> (Vec<Moved>, Vec<Moved>) {
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", PROMPT_DRAIN);
    let mut connections = Vec::new();
    for _ in 0..10 {
        connections.push(join(&rig, &broker, Version::V311, 60).await);
    }
    let (clients, sockets): (Vec<_>, Vec<_>) = connections.into_iter().unzip();
    let publishing = join_all(clients.into_iter().map(publish_until_the_end));
    let receiving = join_all(sockets.into_iter().map(|socket| receive(socket, broker_replies)));
    let drain = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        rig.drain();
    };
    let all_end = async { Ok(tokio::join!(publishing, receiving, drain)) };
    let (sent, received, ()) = within("both sides", all_end).await.unwrap();
    rig.wait_closed("mqtt", "drained", 10.0).await;
    (sent, received)
}

async fn publish_until_the_end(mut client: TcpStream) -> Moved {
    let publish = [&[0x30, 100][..], &[0; 100]].concat();
    let (mut sent, mut replies) = (0, [0; 1024]);
    loop {
        let has_ended = tokio::select! {
            read = client.read(&mut replies) => read.map_err(|error| error.kind())? == 0,
            () = tokio::time::sleep(Duration::from_micros(200)) => false,
        };
        // The last one crosses the end of the stream.
        client.write_all(&publish).await.map_err(|error| error.kind())?;
        sent += publish.len();
        if has_ended {
            return Ok(sent);
        }
    }
}

async fn receive(mut socket: TcpStream, replies: bool) -> Moved {
    let (mut received, mut buffer) = (0, [0; 4096]);
    loop {
        match socket.read(&mut buffer).await.map_err(|error| error.kind())? {
            0 => return Ok(received),
            length => received += length,
        }
        if replies {
            // The peer may have closed already.
            let _taken = socket.write_all(&[0xd0, 0]).await;
        }
    }
}

#[tokio::test]
async fn a_disconnect_counts_as_client_closed_whichever_side_closes_first() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    for (first, count) in [("broker", 1.0), ("client", 2.0)] {
        let (mut client, mut socket) = join(&rig, &broker, Version::V311, 60).await;
        client.write_all(&[0xe0, 0]).await.unwrap();
        let mut goodbye = [0; 2];
        within("DISCONNECT", socket.read_exact(&mut goodbye)).await.unwrap();
        if first == "broker" {
            drop(socket);
            let mut nothing = [0];
            assert_eq!(within("FIN", client.read(&mut nothing)).await.unwrap(), 0);
        } else {
            drop(client);
            let mut nothing = [0];
            assert_eq!(within("FIN", socket.read(&mut nothing)).await.unwrap(), 0);
        }
        rig.wait_closed("mqtt", "client_closed", count).await;
    }
    // CONNECT and DISCONNECT in one segment.
    let mut client = TcpStream::connect(rig.addr("mqtt")).await.unwrap();
    let connect = Connect::new(Version::V311, "brief").bytes();
    let all = [&connect[..], &[0xe0, 0]].concat();
    client.write_all(&all).await.unwrap();
    let mut socket = broker.accept().await;
    socket.write_all(CONNACK).await.unwrap();
    let mut goodbye = [0; 2];
    within("DISCONNECT", socket.read_exact(&mut goodbye)).await.unwrap();
    drop(socket);
    rig.wait_closed("mqtt", "client_closed", 3.0).await;
}

#[tokio::test]
async fn a_tls_client_that_leaves_before_its_connect_gets_a_close_notify() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let mut stream = rig.tls().open().await.unwrap();
    stream.write_all(b"\x10\x0c").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut received = Vec::new();
    // A missing `close_notify` would be an error.
    within("the end", stream.read_to_end(&mut received)).await.unwrap();
    assert!(received.is_empty());
    rig.wait_closed("mqtts", "client_gone", 1.0).await;
}

#[tokio::test]
async fn a_refused_client_is_closed_cleanly_without_a_reset() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "preface_bytes_max = \"1KiB\"", "");
    let too_large =
        [&[0x10, 0xff, 0xff, 0x03, 0, 4][..], b"MQTT\x05\x02", &vec![0; 70_000]].concat();
    let reply = &[0x20, 3, 0, 0x95, 0][..];
    for (bytes, expected) in [
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), &b""[..]),
        (b"\x10\x0c\x00\x04MQTT\x04\xff\x00\x3c\x00\x09".to_vec(), b""),
        (too_large, reply),
    ] {
        for dialer in [rig.plain(), rig.tls()] {
            let mut stream = dialer.open().await.unwrap();
            stream.write_all(&bytes).await.unwrap();
            stream.flush().await.unwrap();
            let mut received = Vec::new();
            // A missing `close_notify` would be an error, and so would a reset.
            within("the end", stream.read_to_end(&mut received)).await.unwrap();
            assert_eq!(received, expected);
        }
    }
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_client_that_is_too_slow_with_its_connect_is_closed_cleanly_without_a_reset() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "preface_timeout = \"1s\"", "");
    for dialer in [rig.plain(), rig.tls()] {
        let mut stream = dialer.open().await.unwrap();
        stream.write_all(b"\x10\x0c").await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(within("the end", stream.read_to_end(&mut Vec::new())).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_tcp_listener_with_a_dead_pool_sends_a_close_notify() {
    let closed = ClosedPort::new(any()).unwrap();
    let rig = Rig::start(&[closed.addr()], "join_timeout = \"300ms\"", "");
    let mut stream = rig.tcps().open().await.unwrap();
    let mut received = Vec::new();
    within("the end", stream.read_to_end(&mut received)).await.unwrap();
    assert!(received.is_empty());
}

#[tokio::test]
async fn messages_of_a_client_that_left_reach_a_slow_broker_that_keeps_sending() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let (mut client, socket) = join(&rig, &broker, Version::V311, 60).await;
    let publish = [&[0x30, 0x80, 8][..], &[0; 1024]].concat();
    let sent = 2000 * publish.len() + 2;
    let (mut reader, mut writer) = socket.into_split();
    let mut publishing = JoinSet::new();
    publishing.spawn(async move {
        let publish = [&[0x30, 10][..], &[0; 10]].concat();
        while writer.write_all(&publish).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let leave = async {
        for _ in 0..2000 {
            client.write_all(&publish).await.unwrap();
        }
        client.write_all(&[0xe0, 0]).await.unwrap();
        client.shutdown().await.unwrap();
        // It keeps reading, so that its own socket causes no reset.
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.ok();
    };
    let read = async {
        let mut got = 0;
        let mut part = vec![0; 16 * 1024];
        // Until the end of the stream, or a reset that discards the rest.
        while let Ok(length @ 1..) = reader.read(&mut part).await {
            got += length;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        drop(reader);
        publishing.shutdown().await;
        got
    };
    let both = async { tokio::join!(read, leave) };
    let (got, ()) = tokio::time::timeout(wait::DEADLINE, both).await.unwrap();
    assert_eq!(got, sent);
}

#[tokio::test]
async fn the_close_of_a_broker_reaches_a_client_that_has_sent_much_and_waits_for_it() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    let (mut client, mut socket) = join(&rig, &broker, Version::V311, 60).await;
    for packet in [&publish(Version::V311, "t", &[0; 10_000], 0, 0)[..], b"\xe0\0"] {
        client.write_all(packet).await.unwrap();
        within("the packet", socket.read_exact(&mut vec![0; packet.len()])).await.unwrap();
    }
    drop(socket);
    assert_eq!(within("the end", client.read(&mut [0])).await.unwrap(), 0);
}
