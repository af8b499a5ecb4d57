//! Connections that are closed on purpose: what the client and its broker receive, and that no
//! false will is published.

use crate::cluster::Tier;
use crate::rig::Rig;
use crate::running::RunningBinary;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version, publish};
use crate::support::wait;
use std::net::SocketAddr;
use tidegate_relay::goodbye::RELEASE_TIMEOUT;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

pub(crate) const WILL_RETAIN: u8 = 0x20;
pub(crate) const DISCONNECT: &[u8] = b"\xe0\0";

pub(crate) async fn kick(admin: SocketAddr, client_id: &str) {
    let id = client_id.to_owned();
    let kick = move || {
        let client = tidegate::cli::Client::new(&format!("http://{admin}"), None).unwrap();
        client.kick(&id, true, None).unwrap().json
    };
    let response = tokio::task::spawn_blocking(kick).await.unwrap();
    assert_eq!(response["connections"], 1, "{response}");
}

pub(crate) fn with_will(version: Version, client_id: &str) -> Connect {
    let will = Some(("status".to_owned(), b"offline".to_vec()));
    let username = Some("meters".to_owned());
    Connect {
        will,
        username,
        password: Some(b"right".to_vec()),
        ..Connect::new(version, client_id)
    }
}

/// Connects a client whose will is held on the connection `old` of `broker`. That gets its
/// DISCONNECT before the client gets its CONNACK, unless a busy machine has used up the time that a
/// CONNECT waits for it.
pub(crate) async fn come_back(
    dialer: &Dialer,
    connect: &Connect,
    broker: &FakeBroker,
    old: usize,
) -> Client {
    let began = Instant::now();
    let client = Client::connect(dialer, connect).await.unwrap();
    let is_cancelled = || broker.received(old).ends_with(DISCONNECT);
    assert!(is_cancelled() || began.elapsed() >= RELEASE_TIMEOUT, "{:02x?}", broker.received(old));
    wait::until("the will is cancelled", is_cancelled).await;
    client
}

pub(crate) fn hold(span: &str) -> String {
    format!("[goodbye]\nhold = \"{span}\"\n")
}

async fn broker() -> FakeBroker {
    FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap()
}

#[tokio::test]
async fn a_client_without_a_will_receives_the_reason_and_its_broker_a_disconnect() {
    let broker = broker().await;
    let ws = "[goodbye]\ndisconnect = true\n[[listeners]]\nname = \"ws\"\nbind = \"127.0.0.1:0\"\nprotocol = \"mqtt-ws\"\n";
    let rig = Rig::start_with(&[broker.addr()], "", "", ws);
    rig.wait_eligible(1).await;
    let web = Dialer::plain(rig.addr("ws")).websocket("/mqtt", &[]);
    for (number, dialer) in [rig.plain(), rig.tls(), web].iter().enumerate() {
        let connect = Connect::new(Version::V5, &format!("five-{number}"));
        let mut client = Client::connect(dialer, &connect).await.unwrap();
        client.publish("t", b"kept", 1).await.unwrap();
        kick(rig.admin(), &connect.client_id).await;
        assert_eq!(client.closed().await.unwrap(), b"\xe0\x01\x98", "{number}");
        drop(client);
        broker.wait_open(0).await;
        let received = broker.received(broker.accepted() - 1);
        assert!(received.ends_with(DISCONNECT), "{number}: {received:02x?}");
        assert!(received.windows(4).any(|four| four == b"kept"));
    }
    let mut older =
        Client::connect(&rig.plain(), &Connect::new(Version::V311, "four")).await.unwrap();
    kick(rig.admin(), "four").await;
    assert_eq!(older.closed().await.unwrap(), b"");
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_client_that_reconnects_waits_for_its_release_and_not_for_the_timeout() {
    let broker = broker().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", &hold("1m"));
    let connect = with_will(Version::V311, "meter");
    rig.wait_eligible(1).await;
    let mut client = Client::connect(&rig.plain(), &connect).await.unwrap();
    let old = broker.accepted() - 1;
    kick(rig.admin(), "meter").await;
    client.closed().await.unwrap();
    drop(client);
    rig.wait_metric("tidegate_held_wills{pool=\"brokers\"}", |held| held > 0.5).await;
    let began = Instant::now();
    come_back(&rig.plain(), &connect, &broker, old).await;
    assert!(began.elapsed() < RELEASE_TIMEOUT, "{:?}", began.elapsed());
}

#[tokio::test]
async fn the_will_of_a_client_that_reconnects_is_not_published() {
    let broker = broker().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", &hold("1m"));
    rig.wait_eligible(1).await;
    for version in [Version::V311, Version::V5] {
        for dialer in [rig.plain(), rig.tls()] {
            let connect = with_will(version, "meter");
            let mut client = Client::connect(&dialer, &connect).await.unwrap();
            let old = broker.accepted() - 1;
            kick(rig.admin(), "meter").await;
            client.closed().await.unwrap();
            drop(client);
            let held = "tidegate_held_wills{pool=\"brokers\"}";
            rig.wait_metric(held, |held| held > 0.5).await;
            let again = come_back(&dialer, &connect, &broker, old).await;
            rig.wait_metric(held, |held| held < 0.5).await;
            again.disconnect().await.unwrap();
            broker.wait_open(0).await;
        }
    }
    let released = "tidegate_held_wills_ended_total{pool=\"brokers\",how=\"released\"}";
    rig.wait_metric(released, |released| released > 3.5).await;
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn the_will_of_a_client_that_stays_away_is_published_after_the_hold() {
    let broker = broker().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", &hold("2s"));
    rig.wait_eligible(1).await;
    let connect = Connect { keep_alive_s: 1, ..with_will(Version::V311, "gone") };
    let mut client = Client::connect(&rig.plain(), &connect).await.unwrap();
    let number = broker.accepted() - 1;
    let before = broker.received(number).len();
    kick(rig.admin(), "gone").await;
    client.closed().await.unwrap();
    drop(client);
    broker.wait_open(0).await;
    // tidegate keeps the connection alive, and the broker sees the end of the connection without a
    // DISCONNECT.
    let received = broker.received(number).split_off(before);
    assert!(
        received.len() >= 4 && received.chunks(2).all(|two| two == b"\xc0\0"),
        "{received:02x?}"
    );
    let published = "tidegate_held_wills_ended_total{pool=\"brokers\",how=\"published\"}";
    rig.wait_metric(published, |published| published > 0.5).await;
}

#[tokio::test]
async fn by_default_no_will_is_held() {
    let broker = broker().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    rig.wait_eligible(1).await;
    for version in [Version::V311, Version::V5] {
        let connect = with_will(version, "meter");
        let mut client = Client::connect(&Dialer::plain(rig.addr("mqtt")), &connect).await.unwrap();
        let number = broker.accepted() - 1;
        kick(rig.admin(), "meter").await;
        client.closed().await.unwrap();
        broker.wait_open(0).await;
        assert_eq!(broker.received(number), connect.bytes(), "neither a ping nor a DISCONNECT");
    }
    let published = "tidegate_held_wills_ended_total{pool=\"brokers\",how=\"published\"}";
    assert!(rig.metric(published).await < 0.5);
}

#[tokio::test]
async fn a_member_of_a_share_group_is_not_held() {
    let broker = broker().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", &hold("1m"));
    rig.wait_eligible(1).await;
    for filter in ["$share/workers/jobs", "$queue/jobs", "$q/jobs", "$exclusive/jobs"] {
        let connect = with_will(Version::V311, "worker");
        let mut client = Client::connect(&rig.plain(), &connect).await.unwrap();
        client.subscribe(filter, 1).await.unwrap();
        kick(rig.admin(), "worker").await;
        client.closed().await.unwrap();
        drop(client);
        broker.wait_open(0).await;
        assert!(!broker.received(broker.accepted() - 1).ends_with(DISCONNECT), "{filter}");
    }
}

/// While its broker has the connection, the next message for the group may go there. Others may
/// still send: see the test of a partial packet.
#[tokio::test]
async fn a_member_of_a_share_group_that_is_slow_to_close_is_not_waited_for() {
    let broker = broker().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    rig.wait_eligible(1).await;
    for version in [Version::V311, Version::V5] {
        let connect = Connect::new(version, "worker");
        let mut client = Client::connect(&rig.plain(), &connect).await.unwrap();
        client.subscribe("$share/workers/jobs", 0).await.unwrap();
        kick(rig.admin(), "worker").await;
        client.closed().await.unwrap();
        let _may_be_reset = client.stream().write_all(&publish(version, "t", b"late", 0, 0)).await;
        broker.wait_open(0).await;
        let received = broker.received(broker.accepted() - 1);
        assert!(!received.windows(4).any(|four| four == b"late"), "{version:?}: {received:02x?}");
    }
}

#[tokio::test]
async fn no_will_is_held_after_a_disconnect_or_a_packet_that_never_ends() {
    let broker = broker().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", &hold("2s"));
    rig.wait_eligible(1).await;
    let half = &publish(Version::V311, "t", b"half", 0, 0)[..5];
    for (name, last) in [("polite", DISCONNECT), ("torn", half)] {
        let mut client =
            Client::connect(&rig.plain(), &with_will(Version::V311, name)).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut client.stream(), last).await.unwrap();
        let number = broker.accepted() - 1;
        wait::until("it arrives", || broker.received(number).ends_with(last)).await;
        if name == "torn" {
            kick(rig.admin(), name).await;
        }
        client.closed().await.unwrap();
        drop(client);
        broker.wait_open(0).await;
        assert!(broker.received(number).ends_with(last), "{name}");
    }
    assert!(rig.metric("tidegate_held_wills{pool=\"brokers\"}").await < 0.5);
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_partial_packet_after_the_goodbye_is_forwarded_unchanged() {
    let broker = broker().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    rig.wait_eligible(1).await;
    let connect = Connect::new(Version::V5, "torn");
    let mut client = Client::connect(&rig.plain(), &connect).await.unwrap();
    let half = &publish(Version::V5, "t", b"half", 0, 0)[..5];
    kick(rig.admin(), "torn").await;
    let stream = client.stream();
    tokio::io::AsyncWriteExt::write_all(stream, half).await.unwrap();
    tokio::io::AsyncWriteExt::shutdown(stream).await.unwrap();
    broker.wait_open(0).await;
    let received = broker.received(broker.accepted() - 1);
    assert!(received.ends_with(half), "{received:02x?}");
}

/// No client can reconnect to it, so it holds no wills.
#[tokio::test]
async fn an_instance_without_others_ends_at_once() {
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    tier.spawn(0, |text| {
        without_cluster(text);
        text.push_str(&hold("30s"));
    });
    tier.wait_eligible(0, 1).await;
    let connect = with_will(Version::V311, "meter");
    let mut client = Client::connect(&tier.dialer(0), &connect).await.unwrap();
    tier.signal(0, rustix::process::Signal::TERM);
    client.closed().await.unwrap();
    drop(client);
    // Long before the 30 s of the hold.
    wait::until("it ends", || tier.has_ended(0)).await;
}

pub(crate) fn without_cluster(text: &mut String) {
    let lines = text.lines().filter(|line| !line.starts_with("cluster"));
    *text = lines.collect::<Vec<_>>().join("\n") + "\n";
}

#[tokio::test]
async fn a_client_of_a_member_that_leaves_comes_back_elsewhere_without_a_false_alarm() {
    let broker = broker().await;
    let mut tier = Tier::start(&(unprobed_pool(&broker) + "\n" + &hold("30s")), 1).await;
    let connects: Vec<_> = (0..20).map(|n| with_will(Version::V5, &format!("c{n}"))).collect();
    let mut clients = Vec::new();
    let first = broker.accepted();
    for connect in &connects {
        clients.push(Client::connect(&tier.dialer(1), connect).await.unwrap());
    }
    tier.signal(1, rustix::process::Signal::TERM);
    for client in &mut clients {
        assert_eq!(client.closed().await.unwrap(), b"");
    }
    drop(clients);
    let mut back = Vec::new();
    for (number, connect) in connects.iter().enumerate() {
        back.push(come_back(&tier.dialer(number % 2 * 2), connect, &broker, first + number).await);
    }
    // Nothing is left to wait for, although the hold is 30 s.
    wait::until("it ends", || tier.has_ended(1)).await;
}

/// The connection cannot move to the new process, because that has no listener of its name. The
/// same applies to TLS connections.
#[tokio::test]
async fn an_upgrade_without_a_cluster_releases_the_will_of_a_client_that_is_back_at_once() {
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    tier.spawn(0, |text| {
        let instance = "workers = 1, handover = \"lb.sock\", handover_drain = \"1s\"";
        without_cluster(text);
        text.push_str(&hold("30s"));
        *text = text.replace("workers = 1", instance);
    });
    tier.wait_eligible(0, 1).await;
    let first = broker.accepted();
    let connect = with_will(Version::V311, "meter");
    let mut client = Client::connect(&tier.dialer(0), &connect).await.unwrap();
    let file = tier.folder().path().join("lb-0.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let renamed = text.replace("[[listeners]]", "[[listeners]]\nname = \"another\"");
    std::fs::write(&file, renamed).unwrap();
    let _new_process =
        RunningBinary::start_with_log(&file, &tier.folder().path().join("successor.log"));
    client.closed().await.unwrap();
    assert!(!broker.received(first).ends_with(DISCONNECT));
    drop(come_back(&tier.dialer(0), &connect, &broker, first).await);
    wait::until("the old process has nothing left", || tier.has_ended(0)).await;
}

/// The first process holds the will, and only the second one is linked to it.
#[tokio::test]
async fn a_will_is_released_after_two_upgrades() {
    let broker = broker().await;
    let mut tier = Tier::new(&unprobed_pool(&broker));
    tier.spawn(0, |text| {
        without_cluster(text);
        text.push_str(&hold("30s"));
        *text = text.replace("workers = 1", "workers = 1, handover = \"lb.sock\"");
    });
    tier.wait_eligible(0, 1).await;
    let connect = with_will(Version::V311, "meter");
    let number = hold_on_first_member(&tier, &broker, &connect).await;
    let folder = tier.folder().path();
    let mut successors = Vec::new();
    for log in ["second.log", "third.log"] {
        let next = RunningBinary::start_with_log(&folder.join("lb-0.toml"), &folder.join(log));
        wait::until("it serves", || next.log().contains("started")).await;
        successors.push(next);
    }
    wait::until("it is replaced", || successors[0].log().contains("draining")).await;
    // Long enough for a process without connections to end.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let _back = Client::connect(&tier.dialer(0), &connect).await.unwrap();
    wait::until("the first process has nothing left", || tier.has_ended(0)).await;
    assert!(broker.received(number).ends_with(DISCONNECT));
}

/// Returns the broker's number of the connection.
async fn hold_on_first_member(tier: &Tier, broker: &FakeBroker, connect: &Connect) -> usize {
    let mut client = Client::connect(&tier.dialer(0), connect).await.unwrap();
    let number = broker.accepted() - 1;
    kick(tier.admin(0), &connect.client_id).await;
    client.closed().await.unwrap();
    number
}

fn unprobed_pool(broker: &FakeBroker) -> String {
    let health = "probe = \"tcp\", interval = \"1h\", fast_interval = \"1h\", fall = 100";
    format!("endpoints = [\"{}\"]\nhealth = {{ {health} }}", broker.addr())
}

#[tokio::test]
async fn a_holder_that_stalled_publishes_no_will_of_a_client_that_is_back() {
    let broker = broker().await;
    let tier = Tier::start(&(unprobed_pool(&broker) + "\n" + &hold("30s")), 1).await;
    let mut held = Vec::new();
    for name in ["same", "token"] {
        held.push(hold_on_first_member(&tier, &broker, &with_will(Version::V311, name)).await);
    }
    tier.signal(0, rustix::process::Signal::STOP);
    let token = Connect { password: Some(b"new".to_vec()), ..with_will(Version::V311, "token") };
    let _token = Client::connect(&tier.dialer(1), &token).await.unwrap();
    tier.wait_members(1, 2).await;
    let _same = Client::connect(&tier.dialer(1), &with_will(Version::V311, "same")).await.unwrap();
    tier.signal(0, rustix::process::Signal::CONT);
    broker.wait_open(2).await;
    for number in held {
        assert!(broker.received(number).ends_with(DISCONNECT), "{number}");
    }
}

async fn join_with_retained_will(
    tier: &Tier,
    member: usize,
    client_id: &str,
) -> impl AsyncRead + Unpin + use<> {
    let mut connect = with_will(Version::V311, client_id).bytes();
    connect[9] |= WILL_RETAIN;
    let mut stream = tier.dialer(member).open().await.unwrap();
    stream.write_all(&connect).await.unwrap();
    wait::within("a reply", stream.read_exact(&mut [0; 4])).await.unwrap();
    stream
}

/// All have the same user name and will topic. If a holder's reply is late, the client counts
/// twice.
#[tokio::test]
#[ignore = "depends on real time"]
async fn a_client_with_a_new_id_cancels_one_will_in_the_tier_and_an_earlier_client_none() {
    let broker = broker().await;
    let mut tier = Tier::new(&unprobed_pool(&broker));
    for member in 0..3 {
        tier.spawn(member, |text| text.push_str(&hold("5s")));
    }
    let (mut clients, mut numbers) = (Vec::new(), Vec::new());
    for member in 0..3 {
        tier.wait_eligible(member, 1).await;
        tier.wait_members(member, 3).await;
    }
    for (member, id) in [(0, "pump-1"), (0, "pump-2"), (1, "pump-3")] {
        clients.push(join_with_retained_will(&tier, member, id).await);
        numbers.push(broker.accepted() - 1);
    }
    let _stays = join_with_retained_will(&tier, 2, "stays").await;
    for (member, id) in [(0, "pump-1"), (0, "pump-2"), (1, "pump-3")] {
        kick(tier.admin(member), id).await;
    }
    for mut client in clients {
        wait::within("the end of the stream", client.read_to_end(&mut Vec::new())).await.unwrap();
    }
    let _back = join_with_retained_will(&tier, 2, "pump-4").await;
    broker.wait_open(2).await;
    numbers.retain(|number| broker.received(*number).ends_with(DISCONNECT));
    assert_eq!(numbers.len(), 1);
}

/// The member starts while the holder is stopped, so it has no filter when the client returns.
#[tokio::test]
async fn a_holder_finds_a_client_with_a_new_id_on_a_member_that_did_not_know_of_the_hold() {
    let broker = broker().await;
    let mut tier = Tier::new(&unprobed_pool(&broker));
    tier.spawn(0, |text| text.push_str(&hold("3s")));
    tier.wait_eligible(0, 1).await;
    let mut client = join_with_retained_will(&tier, 0, "door-1").await;
    let number = broker.accepted() - 1;
    kick(tier.admin(0), "door-1").await;
    wait::within("the end of the stream", client.read_to_end(&mut Vec::new())).await.unwrap();
    tier.signal(0, rustix::process::Signal::STOP);
    tier.spawn(1, |text| text.push_str(&hold("3s")));
    tier.wait_eligible(1, 1).await;
    let _back = join_with_retained_will(&tier, 1, "door-2").await;
    tier.signal(0, rustix::process::Signal::CONT);
    broker.wait_open(1).await;
    assert!(broker.received(number).ends_with(DISCONNECT));
}

#[tokio::test]
async fn a_will_is_released_by_a_member_whose_pool_has_another_name() {
    let broker = broker().await;
    let mut tier = Tier::new(&unprobed_pool(&broker));
    tier.spawn(0, |text| text.push_str(&hold("30s")));
    tier.spawn(1, |text| *text = text.replace("[pools.", "[pools.renamed-"));
    for member in [0, 1] {
        tier.wait_eligible(member, 1).await;
        tier.wait_members(member, 2).await;
    }
    let connect = with_will(Version::V311, "meter");
    let number = hold_on_first_member(&tier, &broker, &connect).await;
    let _back = Client::connect(&tier.dialer(1), &connect).await.unwrap();
    broker.wait_open(1).await;
    assert!(broker.received(number).ends_with(DISCONNECT));
}
