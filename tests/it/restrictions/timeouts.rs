//! Each timeout ends a peer that stalls, and not before its time.
//!
//! Other timeouts exceed `wait::DEADLINE`, so the wrong one cannot pass for the right one.

use super::visitor::Layer::{Passthrough, Proxy, Tcp, Tls, WebSocket};
use super::visitor::{BALANCER, Way, anybody, from};
use crate::bans::broker;
use crate::manual_broker::{ManualBroker, any, fall_silent, join, join_as};
use crate::rig::Rig;
use crate::running::reserved;
use crate::support::client::{Client, Dialer, Stream};
use crate::support::fake::{BlackHole, FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use crate::websocket::{REQUEST, frame};
use futures_util::future::join_all;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// Workers read their clock only now and then for the timeouts of connected clients.
const COARSE_SECOND: Duration = Duration::from_millis(500);

fn listener(name: &str, way: Way, keys: &str) -> String {
    let layers: String = way.iter().map(|layer| layer.keys()).collect();
    format!(
        "[[listeners]]\nname = '{name}'\nbind = '127.0.0.1:0'\npool = 'brokers'\n{layers}{keys}\n"
    )
}

async fn wait_ended(stream: &mut dyn Stream, what: &str) {
    // A reset is an end, too.
    let ended = timeout(wait::DEADLINE, stream.read_to_end(&mut Vec::new())).await;
    assert!(ended.is_ok(), "still open: {what}");
}

#[tokio::test]
async fn a_client_that_stalls_at_any_stage_before_its_connect_is_closed() {
    let preface = "preface_timeout = '1s'";
    let listeners: [(_, Way, _); 5] = [
        ("handshake", &[Tls], "tls.handshake_timeout = '1s'"),
        ("secured", &[Tls], "preface_timeout = '1s'\ntls.handshake_timeout = '5m'"),
        ("proxy", &[Proxy], preface),
        ("ws", &[WebSocket], preface),
        ("passthrough", &[Passthrough], preface),
    ];
    let broker = broker().await;
    let text = listeners.map(|(name, way, keys)| listener(name, way, keys)).concat();
    let rig = &Rig::start_with(&[broker.addr()], "", "", &text);
    let hello = rig.client_hello();
    // The listener, the layers that the client completes, and what it sends then.
    let stalls: [(_, Way, &[u8]); 10] = [
        ("handshake", &[], b""),
        ("handshake", &[], &hello[..20]),
        ("handshake", &[], &hello),
        ("secured", &[Tls], b""),
        ("proxy", &[], b"PROXY TCP4"),
        ("proxy", &[Proxy], b""),
        ("ws", &[], b"GET /mqtt"),
        ("ws", &[], REQUEST.as_bytes()),
        ("passthrough", &[], b""),
        ("passthrough", &[], &hello[..20]),
    ];
    join_all(stalls.map(|(name, way, bytes)| async move {
        let what = format!("{name} after {way:?} and {} bytes", bytes.len());
        let begun = Instant::now();
        let dialer = from(BALANCER).dialer(rig.addr(name), way, &rig.authority);
        let mut stream = dialer.open().await.unwrap();
        // After a pause of the machine, the connection is closed already.
        stream.write_all(bytes).await.ok();
        wait_ended(&mut stream, &what).await;
        assert!(begun.elapsed() >= SECOND, "{what}");
    }))
    .await;
    for (name, way, _) in listeners {
        rig.wait_closed(name, "preface_timeout", 1.0).await;
        // The broker has no TLS.
        if way != [Passthrough] {
            let gets_in =
                async || anybody().visit(rig.addr(name), way, &rig.authority).await.is_ok();
            wait::until_async(name, gets_in).await;
        }
    }
}

#[tokio::test]
async fn single_bytes_do_not_extend_the_time_for_a_handshake_or_a_connect() {
    let broker = broker().await;
    let text = listener("handshake", &[Tls], "tls.handshake_timeout = '300ms'");
    let rig = Rig::start_with(&[broker.addr()], "preface_timeout = '300ms'", "", &text);
    // Both announce 16 kB.
    let record = [rig.client_hello(), vec![23, 3, 3, 0x3f, 0]].concat();
    for (name, beginning) in
        [("handshake", &record[..]), ("mqtt", b"\x10\xff\x7f\0\x04MQTT\x04\x02")]
    {
        let mut stream = Dialer::plain(rig.addr(name)).open().await.unwrap();
        stream.write_all(beginning).await.ok();
        wait::until_async(name, async || stream.write_all(&[1]).await.is_err()).await;
        rig.wait_closed(name, "preface_timeout", 1.0).await;
    }
}

#[tokio::test]
async fn a_silent_client_is_closed_only_where_a_key_says_so() {
    let broker = broker().await;
    let listeners = [
        listener("bytes", &[Tcp], "idle_timeout = '1s'"),
        listener("strict", &[], "idle_timeout = '1s'\nidle = 'strict'"),
        listener("pinged", &[WebSocket], "ping_interval = '1s'"),
    ];
    let rig = &Rig::start_with(&[broker.addr()], "idle_timeout = '1s'", "", &listeners.concat());
    let connect = Connect { keep_alive_s: 0, ..Connect::new(Version::V311, "") };
    let mut probed = Client::connect(&rig.plain(), &connect).await.unwrap();
    let upgraded = [REQUEST.as_bytes(), &frame(0x82, &connect.bytes())].concat();
    let silent = [
        ("bytes", connect.bytes(), "idle_timeout"),
        ("strict", connect.bytes(), "idle_timeout"),
        ("pinged", upgraded, "client_error"),
    ];
    join_all(silent.map(|(name, bytes, reason)| async move {
        let begun = Instant::now();
        let mut stream = Dialer::plain(rig.addr(name)).open().await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        wait_ended(&mut stream, name).await;
        assert!(begun.elapsed() >= COARSE_SECOND, "{name}");
        drop(stream);
        rig.wait_closed(name, reason, 1.0).await;
    }))
    .await;
    probed.ping().await.unwrap();
}

#[tokio::test]
async fn only_a_half_closed_connection_ends_at_its_timeout() {
    let broker = FakeBroker::start(any(), Script::Frozen).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "half_closed_timeout = '1s'", "");
    let _whole = rig.tcp().open().await.unwrap();
    let begun = Instant::now();
    let mut half = rig.tcp().open().await.unwrap();
    half.write_all(b"last").await.unwrap();
    half.shutdown().await.unwrap();
    wait_ended(&mut half, "the other half").await;
    assert!(begun.elapsed() >= COARSE_SECOND);
    rig.wait_closed("tcp", "half_closed_timeout", 1.0).await;
    let (_, why) = rig.get("/api/v1/clients/127.0.0.0%2F8").await;
    assert!(why.contains(r#""error": "closed by the client""#), "{why}");
    wait::for_value("one stays", async || rig.connections().await, |open| *open == [1]).await;
}

#[tokio::test]
async fn a_connect_to_a_silent_host_ends_at_its_timeout() {
    let broker = FakeBroker::start(reserved(), Script::Serve).await.unwrap();
    let addr = broker.addr();
    // Longer than the default, which a lower bound could not tell apart otherwise.
    let rig = Rig::start(&[addr], "", "connect_timeout = '2500ms'\nattempts_max = 1");
    rig.wait_eligible(1).await;
    broker.stop().await;
    let mut hole = None;
    wait::until("its port is free", || {
        hole = BlackHole::new(addr).ok();
        hole.is_some()
    })
    .await;
    let begun = Instant::now();
    assert!(anybody().visit(rig.addr("mqtt"), &[], &rig.authority).await.is_err());
    assert!(begun.elapsed() >= Duration::from_millis(2500));
}

#[tokio::test]
async fn a_probe_of_a_silent_broker_ends_at_its_timeout() {
    let broker = FakeBroker::start(any(), Script::Mute).await.unwrap();
    let rig = Rig::start_bare(&[broker.addr()], "health = { probe = 'mqtt', timeout = '70ms' }");
    let pools = async || rig.get("/api/v1/pools").await.1;
    wait::for_value("a failed probe", pools, |pools| pools.contains("timed out after 70ms")).await;
}

#[tokio::test]
async fn a_stop_leaves_its_clients_the_grace_period() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", "[drain]\ndelay = '0s'\ngrace = '1s'");
    let (mut client, _at_broker) = join(&rig, &broker, Version::V311, 600).await;
    let begun = Instant::now();
    rig.drain();
    wait_ended(&mut client, "the client").await;
    assert!(begun.elapsed() >= SECOND);
}

#[tokio::test]
async fn the_hold_of_a_client_that_stays_away_ends() {
    let broker = broker().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", "[goodbye]\nhold = '1s'");
    let will = Some(("gone".to_owned(), Vec::new()));
    let visitor = anybody().connect(Connect { will, ..Connect::new(Version::V311, "away") });
    let mut client = visitor.visit(rig.addr("mqtt"), &[], &rig.authority).await.unwrap();
    let begun = Instant::now();
    rig.post("/api/v1/clients/away/kick").await;
    client.closed().await.unwrap();
    drop(client);
    broker.wait_open(0).await;
    assert!(begun.elapsed() >= SECOND);
}

#[tokio::test]
async fn a_stop_ends_at_its_timeout_even_within_the_grace_period() {
    let broker = ManualBroker::start().await;
    let drain = "[drain]\ndelay = '0s'\ngrace = '1h'\ntimeout = '1s'";
    let rig = Rig::start_with(&[broker.addr()], "", "", drain);
    let (mut client, _at_broker) = join(&rig, &broker, Version::V311, 600).await;
    let begun = Instant::now();
    rig.drain();
    wait_ended(&mut client, "the client").await;
    assert!(begun.elapsed() >= SECOND);
}

#[tokio::test]
async fn a_query_to_a_silent_name_server_ends_at_its_timeout() {
    let (broker, silent) = (broker().await, UdpSocket::bind(any()).await.unwrap());
    let more = format!(
        "[dns]\nservers = ['{}']\ntimeout = '50ms'\nretry = '100ms'\n\
         [[listeners]]\nname = 'named'\nbind = '127.0.0.1:0'\npool = 'named'\n\
         [pools.named]\ndiscover = 'dns+srv://_mqtt._tcp.brokers.test'",
        silent.local_addr().unwrap()
    );
    let rig = Rig::start_with(&[broker.addr()], "", "", &more);
    let timeouts = async || {
        // This response is large.
        sleep(SECOND / 4).await;
        rig.metric("tidegate_discovery_lookups_total{pool=\"named\",outcome=\"timeout\"}").await
    };
    // With the default, the queries of one look-up take 8 s.
    wait::for_value("two failed look-ups", timeouts, |count| *count >= 2.0).await;
}

#[tokio::test]
async fn the_client_of_a_silent_host_outlasts_the_grace_only_with_on_down_keep() {
    let (failing, spare) = (ManualBroker::start().await, broker().await);
    // The client that has to stay would be closed first.
    let pools = [("keep", "0s"), ("close", "2s")].map(|(name, grace)| {
        format!(
            "[[listeners]]\nname = '{name}'\nbind = '127.0.0.1:0'\npool = '{name}'\n\
             [pools.{name}]\nendpoints = ['{}']\nfallback = 'brokers'\n\
             on_down = '{name}'\non_down_grace = '{grace}'\n\
             health = {{ interval = '200ms', fast_interval = '200ms' }}\n",
            failing.addr()
        )
    });
    let rig = Rig::start_with(&[spare.addr()], "", "", &pools.concat());
    rig.wait_eligible(3).await;
    let connect = async |name| {
        let stream = TcpStream::connect(rig.addr(name)).await.unwrap();
        let (client, at_broker) = join_as(stream, &failing, Version::V311, 600).await;
        fall_silent(&at_broker);
        (client, at_broker)
    };
    let (kept, mut closed) = (connect("keep").await, connect("close").await);
    drop(failing);
    wait_ended(&mut closed.0, "on_down = 'close'").await;
    assert_eq!(kept.0.try_read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
}
