//! Timeouts and buffer limits between accept and close, and how faulty peers affect others.

use crate::manual_broker::{ManualBroker, any, fall_silent, fill, join, join_as};
use crate::rig::Rig;
use crate::support::client::{Client, ConnectError, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait::{self, within};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

const SLOW: &str = "tidegate_connections_closed_total{listener=\"mqtt\",reason=\"slow_consumer\"}";

#[tokio::test]
async fn a_client_that_reads_nothing_is_ended_whatever_it_sends() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "slow_timeout = \"1s\"", "");
    let (mut client, mut socket) = join(&rig, &broker, Version::V311, 1).await;
    let mut flooding = JoinSet::new();
    flooding.spawn(async move {
        let publish = [&[0x30, 0x80, 8][..], &[0; 1024]].concat();
        while socket.write_all(&publish).await.is_ok() {}
    });
    let pinging = async {
        while client.write_all(&[0xc0, 0]).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(wait::DEADLINE, pinging).await.unwrap();
    rig.wait_closed("mqtt", "slow_consumer", 1.0).await;
    flooding.join_all().await;
}

#[tokio::test]
async fn an_idle_client_that_is_reachable_stays_connected() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let exact_keep_alive = "keep_alive_factor = 1.0\nkeep_alive_slack = \"0s\"";
    let probing = Rig::start(&[broker.addr()], exact_keep_alive, "");
    let strict = format!("idle = \"strict\"\n{exact_keep_alive}");
    let strict = Rig::start(&[broker.addr()], &strict, "");
    let connect = Connect { keep_alive_s: 1, ..Connect::new(Version::V311, "quiet") };
    let mut stays = Client::connect(&probing.plain(), &connect).await.unwrap();
    // The strict instance closes idle clients after the same time, and so serves as the clock.
    for _ in 0..3 {
        let mut closed = Client::connect(&strict.plain(), &connect).await.unwrap();
        closed.closed().await.unwrap();
    }
    stays.ping().await.unwrap();
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_client_that_ends_while_it_is_joined_is_offered_to_one_broker() {
    let brokers = [ManualBroker::start().await, ManualBroker::start().await];
    let addrs = [brokers[0].addr(), brokers[1].addr()];
    let pool = "connack_timeout = \"300ms\"";
    let rig = Rig::start(&addrs, "", pool);
    for (dialer, listener) in [(rig.plain(), "mqtt"), (rig.tls(), "mqtts")] {
        let mut stream = dialer.open().await.unwrap();
        stream.write_all(&Connect::new(Version::V5, "gone").bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        drop(stream);
        rig.wait_closed(listener, "client_gone", 1.0).await;
    }
    let retries = rig.metric("tidegate_connect_retries_total{listener=\"mqtts\"}").await;
    assert!(retries < 0.5, "{retries}");
}

#[tokio::test]
async fn a_stalled_handshake_blocks_nobody() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "[limits]\nhandshakes_max = 1";
    let rig = Rig::start_with(&[broker.addr()], "preface_timeout = \"5m\"", "", more);
    let mut silent = Vec::new();
    for bytes in [&b"\x16"[..], b"\x16\x03\x01\x02\x00\x01", b"\x16\x03"] {
        for _ in 0..10 {
            let mut stream = TcpStream::connect(rig.addr("mqtts")).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            silent.push(stream);
        }
    }
    let hello = rig.client_hello();
    // These clients get a reply but do not continue the handshake.
    for _ in 0..10 {
        let mut stream = TcpStream::connect(rig.addr("mqtts")).await.unwrap();
        stream.write_all(&hello).await.unwrap();
        let mut first = [0];
        within("flight", stream.read_exact(&mut first)).await.unwrap();
        silent.push(stream);
    }
    let connect = Connect::new(Version::V5, "honest");
    Client::connect(&rig.tls(), &connect).await.unwrap();
}

#[tokio::test]
async fn memory_before_the_join_counts_towards_buffers_max() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "[limits]\nbuffers_max = \"1MiB\"";
    let rig = Rig::start_with(&[broker.addr()], "preface_timeout = \"5m\"", "", more);
    let half = {
        let mut connect = Connect::new(Version::V311, "half");
        connect.keep_alive_s = 60;
        let mut bytes = connect.bytes();
        // The length of a CONNECT with a will of 60 000 bytes, of which the last never arrives.
        bytes[1..2].copy_from_slice(&[0x7f]);
        [&[0x10, 0xe0, 0xd4, 0x03][..], &bytes[2..], &vec![0; 59_000]].concat()
    };
    let mut waiting = Vec::new();
    for _ in 0..60 {
        let mut stream = TcpStream::connect(rig.addr("mqtt")).await.unwrap();
        stream.write_all(&half).await.unwrap();
        waiting.push(stream);
    }
    // 60 x 60 KB exceed the limit: some connections are closed, and the rest fits.
    rig.wait_closed("mqtt", "slow_consumer", 20.0).await;
    let held = "tidegate_buffers_held_bytes";
    rig.wait_metric(held, |held| held > 0.0 && held <= 1024.0 * 1024.0).await;
    drop(waiting);
    rig.wait_metric(held, |held| held < 0.5).await;
    Client::connect(&rig.plain(), &Connect::new(Version::V5, "next")).await.unwrap();
}

#[tokio::test]
async fn a_drain_does_not_wait_for_clients_that_send_nothing() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "[drain]\ndelay = \"0s\"\ngrace = \"0s\"\ntimeout = \"30m\"\nrate = 100000";
    let rig = Rig::start_with(&[broker.addr()], "preface_timeout = \"5m\"", "", more);
    let mut silent = Vec::new();
    for listener in ["mqtt", "mqtts"] {
        for _ in 0..20 {
            silent.push(TcpStream::connect(rig.addr(listener)).await.unwrap());
        }
    }
    rig.wait_metric("tidegate_connections_open{listener=\"mqtts\"}", |open| open > 19.5).await;
    rig.drain();
    for mut stream in silent {
        let mut nothing = [0];
        let read = within("the end", stream.read(&mut nothing)).await.unwrap();
        assert_eq!(read, 0);
    }
}

#[tokio::test]
async fn a_broker_that_closes_at_once_is_tried_once_per_client() {
    let attempts = async || {
        let broker = FakeBroker::start(any(), Script::CloseAfterConnect).await.unwrap();
        let rig = Rig::start(&[broker.addr()], "", "");
        let refused = Client::connect(&rig.plain(), &Connect::new(Version::V5, "unloved")).await;
        assert!(matches!(refused, Err(ConnectError::Closed)));
        (0..broker.accepted()).filter(|connection| !broker.received(*connection).is_empty()).count()
    };
    // If a busy machine delays the close, it is not "at once", and a second attempt is right.
    let mut counts = Vec::new();
    for _ in 0..7 {
        counts.push(attempts().await);
    }
    counts.sort_unstable();
    assert_eq!(counts[..4], [1; 4], "{counts:?}");
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_client_that_reads_slowly_stays_connected() {
    const READ_BYTES: usize = 5 * 1024;
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "slow_timeout = \"2s\"", "");
    // Ethernet segments and the small buffer of a device, which reports free space every few
    // kilobytes.
    let device = TcpSocket::new_v4().unwrap();
    device.set_recv_buffer_size(16 * 1024).unwrap();
    socket2::SockRef::from(&device).set_tcp_mss(1400).unwrap();
    let device = device.connect(rig.addr("mqtt")).await.unwrap();
    let (mut client, mut socket) = join_as(device, &broker, Version::V311, 60).await;
    let mut flooding = JoinSet::new();
    flooding.spawn(async move {
        let publish = [&[0x30, 0x80, 8][..], &[0; 1024]].concat();
        while socket.write_all(&publish).await.is_ok() {}
    });
    // 50 KB a second: the kernel reports free space after 128 KB, which takes longer than the
    // timeout.
    let mut taken = vec![0; READ_BYTES];
    for _ in 0..60 {
        within("messages", client.read_exact(&mut taken)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    drop(client);
    flooding.join_all().await;
    assert!(rig.metric(SLOW).await < 0.5);
}

/// The kernel acknowledges with the next data it sends, or after 40 ms. A client with Nagle's
/// algorithm, the default, delays its CONNECT until then. The best of ten attempts counts, so that
/// a busy machine does not matter.
#[tokio::test]
#[ignore = "depends on real time"]
async fn the_last_flight_of_a_handshake_is_acknowledged_at_once() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "", "");
    let mut best = Duration::MAX;
    for _ in 0..10 {
        let mut stream = rig.tls().with_nagle().open().await.unwrap();
        let established_at = tokio::time::Instant::now();
        let connect = Connect::new(Version::V311, "plain socket").bytes();
        stream.write_all(&connect).await.unwrap();
        let mut reply = [0; 4];
        within("CONNACK", stream.read_exact(&mut reply)).await.unwrap();
        best = best.min(established_at.elapsed());
    }
    assert!(best < Duration::from_millis(40), "{best:?}");
}

#[tokio::test]
async fn plain_mqtt_and_old_tls_on_a_tls_port_are_named_and_answered() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "", "");
    let old = {
        let mut hello = vec![3, 1];
        hello.extend([7; 32]);
        hello.extend([0, 0, 2, 0xc0, 0x2f, 1, 0]);
        let mut message = vec![1, 0, 0, u8::try_from(hello.len()).unwrap()];
        message.extend(hello);
        [&[22, 3, 1, 0, u8::try_from(message.len()).unwrap()][..], &message].concat()
    };
    let dialer = Dialer::plain(rig.addr("mqtts"));
    for (bytes, reply) in [
        (Connect::new(Version::V5, "plain").bytes(), &b""[..]),
        // `protocol_version`
        (old, &[21, 3, 1, 0, 2, 2, 70]),
    ] {
        let mut stream = dialer.open().await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let mut received = Vec::new();
        within("the end", stream.read_to_end(&mut received)).await.unwrap();
        assert_eq!(received, reply);
    }
    rig.wait_closed("mqtts", "tls_failed", 2.0).await;
    // A client that sends nothing does not count as a failed handshake.
    drop(dialer.open().await.unwrap());
    rig.wait_closed("mqtts", "client_gone", 1.0).await;
}

#[tokio::test]
async fn a_broker_that_is_down_loses_only_the_connections_on_which_its_host_is_silent() {
    let down = ManualBroker::start().await;
    let lives = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let pool = "on_down = \"close\"\non_down_grace = \"0s\"\nhealth = { interval = \"100ms\", fast_interval = \"100ms\", rise = 1, fall = 1 }";
    let rig = Rig::start_bare(&[down.addr(), lives.addr()], pool);
    rig.wait_eligible(2).await;
    rig.post(&format!("/api/v1/endpoints/{}/drain", lives.addr())).await;
    rig.wait_eligible(1).await;
    let join = async || join(&rig, &down, Version::V311, 600).await;
    let (mut idle, mut unread) = (join().await, join().await);
    let (silent_idle, mut silent_sending) = (join().await, join().await);
    fill(&mut unread.0).await;
    rig.post(&format!("/api/v1/endpoints/{}/undrain", lives.addr())).await;
    rig.wait_eligible(2).await;

    drop(down);
    fall_silent(&silent_idle.1);
    fall_silent(&silent_sending.1);
    silent_sending.0.write_all(&[0xc0, 0]).await.unwrap();
    for mut client in [silent_idle.0, silent_sending.0] {
        assert_eq!(within("the end", client.read(&mut [0])).await.unwrap(), 0);
    }
    rig.wait_closed("mqtt", "endpoint_down", 2.0).await;
    for (client, socket) in [&mut idle, &mut unread] {
        socket.write_all(&[0xd0, 0]).await.unwrap();
        within("the PINGRESP", client.read_exact(&mut [0; 2])).await.unwrap();
    }

    // The earlier answers do not vouch for it.
    fall_silent(&idle.1);
    rig.wait_closed("mqtt", "endpoint_down", 3.0).await;
}
