//! A new process takes over from the old one without an effect on clients and the tier.

use crate::cluster::Tier;
use crate::keep_alive::{fall_asleep, wake_up};
use crate::live::{connect, run_cli};
use crate::running::RunningBinary;
use crate::support::fake::{FakeBroker, Script};
use crate::support::machine;
use crate::support::packet::{Connect, Version, publish};
use crate::support::wait;
use serde_json::Value;
use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

async fn is_served(stream: &mut TcpStream) -> bool {
    let mut reply = [0; 2];
    stream.write_all(&[0xc0, 0]).await.is_ok()
        && stream.read_exact(&mut reply).await.is_ok()
        && reply == [0xd0, 0]
}

fn start_new_process(tier: &Tier, index: usize, log: &str) -> RunningBinary {
    let folder = tier.folder().path();
    RunningBinary::start_with_log(&folder.join(format!("lb-{index}.toml")), &folder.join(log))
}

fn rename_listener(tier: &Tier, index: usize) {
    let file = tier.folder().path().join(format!("lb-{index}.toml"));
    let text = std::fs::read_to_string(&file).unwrap();
    let renamed = text.replace("[[listeners]]", "[[listeners]]\nname = \"another\"");
    std::fs::write(&file, renamed).unwrap();
}

/// Connections of the whole tier as a member counts them, and the names of the members.
fn counted(tier: &Tier, index: usize) -> (u64, Vec<String>) {
    let (_, pools) = run_cli(tier, index, &["pools", "--json"]);
    let pools: Value = serde_json::from_str(&pools).unwrap();
    let (_, members) = run_cli(tier, index, &["members", "--json"]);
    let members: Value = serde_json::from_str(&members).unwrap();
    let alive = |member: &&Value| member["state"] != "gone" && member["state"] != "lost";
    let names = members["members"].as_array().unwrap().iter().filter(alive);
    let names = names.map(|member| member["id"].as_str().unwrap().to_owned());
    (pools["pools"][0]["cluster_connections"].as_u64().unwrap(), names.collect())
}

/// Three instances that support takeover, and one broker.
async fn tier(broker: &FakeBroker) -> Tier {
    let pool = format!("endpoints = [\"{}\"]", broker.addr());
    let mut tier = Tier::new(&pool);
    for index in 0..3 {
        let more = format!("workers = 1, handover = \"lb-{index}.sock\", handover_drain = \"0s\"");
        tier.spawn(index, |text| {
            *text = text.replace("workers = 1", &more);
            *text = text.replace("grace = \"0s\"", "grace = \"20s\"");
        });
    }
    for index in 0..3 {
        tier.wait_members(index, 3).await;
        tier.wait_eligible(index, 1).await;
    }
    tier
}

async fn broker() -> FakeBroker {
    let any = "127.0.0.1:0".parse().unwrap();
    FakeBroker::start(any, Script::Serve).await.unwrap()
}

#[tokio::test]
async fn a_failed_takeover_changes_nothing() {
    let broker = broker().await;
    let tier = tier(&broker).await;
    let (mut first, _) = connect(&tier, 0, "first").await;
    let handover_socket = tier.folder().path().join("lb-0.sock");
    let failures = || tier.log(0).matches("the new process has failed").count();
    // The new process exits without a message, has another name or version, or exits after it has
    // received everything.
    for (messages, count) in [
        ("", 1),
        ("{\"Hello\":[1,\"lb-9\",\"x\"]}\n", 2),
        ("{\"Hello\":[9,\"lb-0\",\"x\"]}\n", 3),
        ("{\"Hello\":[1,\"lb-0\",\"x\"]}\n{\"Take\":[]}\n", 4),
        ("{\"Hello\":[1,\"lb-0\",\"x\"]}\n{\"Take\":[]}\n\"No\"\n", 5),
        // It serves, then exits with its first client.
        ("{\"Hello\":[1,\"lb-0\",\"x\"]}\n{\"Take\":[]}\n\"Serving\"\n", 6),
    ] {
        let mut stream = UnixStream::connect(&handover_socket).unwrap();
        stream.write_all(messages.as_bytes()).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        wait::until("it has failed", || failures() == count).await;
    }
    // Every worker accepts again; the kernel distributes clients over their sockets.
    let mut clients = vec![connect(&tier, 0, "second").await.0];
    for client in 0..20 {
        let (stream, code) = connect(&tier, 0, &format!("more-{client}")).await;
        assert_eq!(code, 0);
        clients.push(stream);
    }
    clients.truncate(1);
    assert!(is_served(&mut first).await);
    wait::until("the tier counts on", || counted(&tier, 2).0 == 2).await;
    assert!(run_cli(&tier, 0, &["status"]).0, "the admin API is there");
}

#[tokio::test]
async fn a_new_process_that_reaches_no_broker_does_not_take_over() {
    let broker = broker().await;
    let tier = tier(&broker).await;
    let (mut first, _) = connect(&tier, 0, "first").await;
    let file = tier.folder().path().join("lb-0.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let unreachable = text.replace(&broker.addr().to_string(), "127.0.0.9:9");
    assert_ne!(unreachable, text);
    std::fs::write(&file, unreachable).unwrap();
    let mut new_process = start_new_process(&tier, 0, "successor.log");
    wait::until("it gives up", || new_process.ended().is_some()).await;
    let why = "no broker of pool \\\"brokers\\\" answers the new process";
    wait::until("the old one says why", || tier.log(0).contains(why)).await;
    assert!(is_served(&mut first).await);
    assert_eq!(connect(&tier, 0, "second").await.1, 0);
}

#[tokio::test]
async fn a_new_process_that_finds_the_api_closed_names_its_port() {
    let broker = broker().await;
    let tier = tier(&broker).await;
    let file = tier.folder().path().join("lb-0.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let with_api =
        text.replace("endpoints = ", "health = { probe = 'http', port = 9 }\nendpoints = ");
    assert_ne!(with_api, text);
    std::fs::write(&file, with_api).unwrap();
    let errors = file.with_extension("errors");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("run").arg(&file).stderr(File::create(&errors).unwrap());
    let mut new_process = RunningBinary::spawn(&mut command, &file.with_extension("successor"));
    wait::until("it gives up", || new_process.ended().is_some()).await;
    let errors = std::fs::read_to_string(errors).unwrap();
    assert!(errors.contains("starting, or port 9 is closed; open that port"), "{errors}");
    assert_eq!(connect(&tier, 0, "served").await.1, 0);
}

#[tokio::test]
async fn a_signal_drains_a_replaced_process_and_closes_the_port_of_one_that_is_not_replaced() {
    let broker = broker().await;
    let mut tier = tier(&broker).await;
    let (mut first, _) = connect(&tier, 0, "first").await;
    let left = [connect(&tier, 0, "left-0").await, connect(&tier, 0, "left-2").await];
    // The port is closed while the last clients are served: a refused client tries another
    // instance, one in the accept queue would wait.
    let (mut other, _) = connect(&tier, 1, "other").await;
    tier.signal(1, rustix::process::Signal::TERM);
    let listener = other.peer_addr().unwrap();
    wait::until("the port is closed", || std::net::TcpStream::connect(listener).is_err()).await;
    assert!(is_served(&mut other).await, "drain.grace is not over");

    // The new process has no listener of this name, so the connection stays with the old one.
    rename_listener(&tier, 0);
    let new_process = start_new_process(&tier, 0, "successor.log");
    wait::until("it is followed", || tier.log(0).contains("new process took over")).await;
    wait::until("the tier counts them", || [2, 0].map(|index| counted(&tier, index).0) == [4, 4])
        .await;
    // Every instance finds the connections that are left with the old process, and can close them.
    for (index, id) in [(0, "left-0"), (2, "left-2")] {
        let (good, output) = run_cli(&tier, index, &["why", id]);
        assert!(good && output.contains(&format!("{id} from")), "{output}");
        let (good, output) = run_cli(&tier, index, &["kick", id]);
        let expected = "1 connection is being closed, on lb-0";
        assert!(good && output.starts_with(expected), "{output}");
        wait::until("it is closed", || {
            run_cli(&tier, index, &["why", id]).1.contains("ago: kicked")
        })
        .await;
    }
    drop(left);
    tier.signal(0, rustix::process::Signal::TERM);
    wait::until_async("its last client is closed", async || !is_served(&mut first).await).await;
    drop(first);
    wait::until("it ends", || tier.has_ended(0)).await;
    drop(new_process);
}

#[tokio::test]
async fn a_throttled_connection_is_migrated() {
    let broker = broker().await;
    let pool = format!("endpoints = [\"{}\"]", broker.addr());
    let mut tier = Tier::new(&pool);
    tier.spawn(0, |text| {
        let more = "workers = 1, handover = \"lb-0.sock\", handover_drain = \"0s\"";
        *text = text.replace("workers = 1", more);
        let limits = "[[listeners]]\nmqtt = { limits = { publishes_per_second = 1 } }";
        *text = text.replace("[[listeners]]", limits);
    });
    tier.wait_eligible(0, 1).await;
    let (mut slow, _) = connect(&tier, 0, "slow").await;
    let one = publish(Version::V5, "a", b"x", 0, 0);
    slow.write_all(&one.repeat(600)).await.unwrap();
    wait::until("it is not read any more", || {
        let mut connections = 0..broker.accepted();
        connections.any(|number| broker.received(number).len() > 600 * one.len())
    })
    .await;
    let new_process = start_new_process(&tier, 0, "successor.log");
    wait::until("nothing is left", || tier.has_ended(0)).await;
    assert!(is_served(&mut slow).await);
    drop(new_process);
}

/// Opens a WebSocket by hand, so that a test can stop in the middle of a frame.
async fn open_websocket(listener: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(listener).await.unwrap();
    let request = "GET /mqtt HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(wait::within("more bytes", stream.read_u8()).await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101"));
    stream
}

/// A client's frame (RFC 6455 §5.2) of less than 126 bytes.
fn frame(payload: &[u8]) -> Vec<u8> {
    let mask = [0x37, 0xfa, 0x21, 0x3d];
    let masked = payload.iter().zip(mask.iter().cycle());
    let masked = masked.map(|(byte, mask)| byte ^ mask);
    let length = 0x80 | u8::try_from(payload.len()).unwrap();
    [0x82, length].into_iter().chain(mask).chain(masked).collect()
}

#[tokio::test]
async fn a_connection_is_migrated_in_the_middle_of_a_packet_or_frame() {
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    let websocket = SocketAddr::from((tier.ip(0), crate::ports::claim()));
    tier.spawn(0, |text| {
        let more = "workers = 1, handover = \"lb-0.sock\", handover_drain = \"0s\"";
        *text = text.replace("workers = 1", more);
        let limits = "[[listeners]]\nname = \"mqtt\"\nmqtt = { limits = { topic_levels_max = 3 } }";
        *text = text.replace("[[listeners]]", limits);
        let ws = format!(
            "\n[[listeners]]\nname = \"ws\"\nbind = \"{websocket}\"\nprotocol = \"mqtt-ws\"\n"
        );
        text.push_str(&ws);
    });
    tier.wait_eligible(0, 1).await;
    let (mut good, _) = connect(&tier, 0, "good").await;
    let (mut bad, _) = connect(&tier, 0, "bad").await;
    let mut framed = open_websocket(websocket).await;
    let hello = Connect::new(Version::V5, "framed").bytes();
    framed.write_all(&frame(&hello)).await.unwrap();
    let mut connack = [0; 7];
    wait::within("a reply", framed.read_exact(&mut connack)).await.unwrap();

    let whole = publish(Version::V5, "good/b/c", b"x", 0, 0);
    let deep = publish(Version::V5, "bad/b/c/d", b"x", 0, 0);
    let in_frame = publish(Version::V5, "framed", b"xyz", 0, 0);
    let wire = frame(&in_frame);
    good.write_all(&whole[..10]).await.unwrap();
    bad.write_all(&deep[..10]).await.unwrap();
    framed.write_all(&wire[..11]).await.unwrap();
    let has = |bytes: &[u8]| {
        let mut connections = 0..broker.accepted();
        connections.any(|number| broker.received(number).ends_with(bytes))
    };
    wait::until("the first halves have been read", || {
        has(&whole[..10]) && has(&deep[..10]) && has(&in_frame[..5])
    })
    .await;
    let new_process = start_new_process(&tier, 0, "successor.log");
    wait::until("nothing is left", || tier.has_ended(0)).await;

    good.write_all(&whole[10..]).await.unwrap();
    assert!(is_served(&mut good).await);
    framed.write_all(&wire[11..]).await.unwrap();
    framed.write_all(&frame(&[0xc0, 0])).await.unwrap();
    let mut reply = [0; 4];
    wait::within("a reply", framed.read_exact(&mut reply)).await.unwrap();
    assert_eq!(reply, [0x82, 2, 0xd0, 0]);
    assert!(has(&[&whole[..], &[0xc0, 0]].concat()));
    assert!(has(&[&in_frame[..], &[0xc0, 0]].concat()));
    // The topic levels sent before the takeover count.
    bad.write_all(&deep[10..]).await.unwrap();
    let mut goodbye = [0; 3];
    wait::within("a reply", bad.read_exact(&mut goodbye)).await.unwrap();
    assert_eq!(goodbye, [0xe0, 1, 0x90]);
    drop(new_process);
}

#[tokio::test]
async fn the_new_process_serves_if_the_old_one_dies_during_the_takeover() {
    let broker = broker().await;
    let tier = tier(&broker).await;
    // Without a broker, the new process waits for its probes.
    let file = tier.folder().path().join("lb-0.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let unreachable = text.replace(&broker.addr().to_string(), "127.0.0.1:1");
    std::fs::write(&file, unreachable).unwrap();
    let new_process = start_new_process(&tier, 0, "successor.log");
    wait::until("it prepares", || tier.log(0).contains("a new process prepares")).await;
    tier.signal(0, rustix::process::Signal::KILL);
    wait::until("it serves", || run_cli(&tier, 0, &["members"]).0).await;
    drop(new_process);
}

#[tokio::test]
async fn a_new_process_serves_without_a_gap_and_connections_migrate_to_it() {
    let broker = broker().await;
    let mut tier = tier(&broker).await;
    let mut clients = Vec::new();
    for client in 0..5 {
        clients.push(connect(&tier, 0, &format!("stays-{client}")).await.0);
    }
    wait::until("all are counted", || counted(&tier, 2).0 == 5).await;
    let new_process = start_new_process(&tier, 0, "successor.log");
    // Clients that connect during the takeover are not refused.
    while !tier.log(0).contains("new process took over") {
        clients.push(connect(&tier, 0, &format!("comes-{}", clients.len())).await.0);
        assert!(clients.len() < 5000, "{}", tier.log(0));
    }
    for _ in 0..10 {
        clients.push(connect(&tier, 0, &format!("comes-{}", clients.len())).await.0);
    }
    for stream in &mut clients {
        assert!(is_served(stream).await, "no client was disconnected");
    }
    wait::until("the old one has nothing left and ends", || tier.has_ended(0)).await;
    for stream in &mut clients {
        assert!(is_served(stream).await, "{}", tier.log(0));
    }
    let all = clients.len() as u64;
    wait::until("each counts once", || {
        let (connections, members) = counted(&tier, 2);
        connections == all && members == ["lb-0", "lb-1", "lb-2"]
    })
    .await;
    let why = async || run_cli(&tier, 1, &["why", "stays-0"]).1;
    wait::for_value("its history", why, |why| why.contains("lb-0") && why.contains("only_one"))
        .await;

    // After a crash, the next process finds the addresses free.
    drop(new_process);
    assert!(!is_served(&mut clients[0]).await);
    let third = start_new_process(&tier, 0, "third.log");
    wait::until("the third one serves", || run_cli(&tier, 0, &["status"]).0).await;
    drop(third);
}

/// The old process would close the devices 9 s after they fell asleep, which is before the new one
/// first checks them.
#[tokio::test]
#[ignore = "depends on real time"]
async fn a_device_that_sleeps_through_a_takeover_gets_the_timeouts_of_the_new_process() {
    const SHORT: &str = "\ntcp_keepalive = \"6s\"";
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    tier.spawn(0, |text| {
        *text = text.replace("workers = 1", "workers = 1, handover = \"lb-0.sock\"");
        *text = text.replace("[[listeners]]", &format!("[[listeners]]{SHORT}"));
    });
    tier.wait_eligible(0, 1).await;
    let mut devices = Vec::new();
    for keep_alive_s in [1200, 0, 1] {
        let mut device = TcpStream::connect(tier.mqtt(0)).await.unwrap();
        let connect = Connect { keep_alive_s, ..Connect::new(Version::V311, "") };
        device.write_all(&connect.bytes()).await.unwrap();
        wait::within("a reply", device.read_exact(&mut [0; 4])).await.unwrap();
        fall_asleep(&device);
        devices.push(device);
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
    let file = tier.folder().path().join("lb-0.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(SHORT, "")).unwrap();
    let _new_process = start_new_process(&tier, 0, "successor.log");
    wait::until("the old process ends", || tier.has_ended(0)).await;
    // The kernel rounds its timers up.
    tokio::time::sleep(Duration::from_secs(9)).await;
    for device in &mut devices {
        wake_up(device);
        assert!(is_served(device).await);
    }
}
