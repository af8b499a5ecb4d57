//! Default settings, and brokers that are slow, hang, or close at a wrong password. Whoever a plain
//! proxy would get in gets in, with one login.

use crate::manual_broker::{CONNACK, ManualBroker, any, fall_silent};
use crate::rig::Rig;
use crate::stalled_brokers::{RETRIES, assert_abandoned, assert_served, send_connect};
use crate::support::client::{Client, ConnectError};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait::{self, within};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const PUBLISH: &[u8] = b"\x30\x03\0\x01t";

async fn json(rig: &Rig, path: &str) -> Value {
    let (_, body) = rig.get(path).await;
    serde_json::from_str(&body[body.find('{').unwrap()..=body.rfind('}').unwrap()]).unwrap()
}

async fn endpoint(rig: &Rig, addr: SocketAddr) -> Value {
    let pools = json(rig, "/api/v1/pools").await;
    let mut endpoints = pools["pools"][0]["endpoints"].as_array().unwrap().iter();
    endpoints.find(|endpoint| endpoint["address"] == addr.to_string()).unwrap().clone()
}

async fn wait_state(rig: &Rig, addr: SocketAddr, state: &str) {
    wait::until_async(state, async || endpoint(rig, addr).await["state"] == state).await;
}

async fn errors(rig: &Rig) -> Vec<Value> {
    let mut problems = json(rig, "/api/v1/problems").await["problems"].as_array().unwrap().clone();
    problems.retain(|problem| problem["level"] == "error");
    problems
}

async fn connect_each(rig: &Rig, prefix: &str, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for index in 0..count {
        let connect = Connect::new(Version::V311, &format!("{prefix}{index}"));
        clients.push(Client::connect(&rig.plain(), &connect).await.unwrap());
    }
    clients
}

/// A client whose CONNECT a broker has read and not answered, beside a broker that serves all.
struct Waiting {
    rig: Rig,
    slow: ManualBroker,
    quick: FakeBroker,
    client: TcpStream,
    socket: TcpStream,
}

impl Waiting {
    async fn start(listener: &str, pool: &str) -> Self {
        let slow = ManualBroker::start().await;
        let quick = FakeBroker::start(any(), Script::Serve).await.unwrap();
        let rig = Rig::start(&[slow.addr(), quick.addr()], listener, pool);
        Self::behind(rig, slow, quick).await
    }

    async fn behind(rig: Rig, slow: ManualBroker, quick: FakeBroker) -> Self {
        rig.wait_eligible(2).await;
        rig.post(&format!("/api/v1/endpoints/{}/drain", quick.addr())).await;
        rig.wait_eligible(1).await;
        let client = send_connect(&rig, "slow").await;
        let socket = slow.accept().await;
        rig.post(&format!("/api/v1/endpoints/{}/undrain", quick.addr())).await;
        rig.wait_eligible(2).await;
        Self { rig, slow, quick, client, socket }
    }
}

#[tokio::test]
async fn a_connect_stays_with_its_broker_and_most_later_clients_go_elsewhere_until_that_answers() {
    let play = async |pool| {
        let Waiting { rig, slow, quick: _quick, mut client, mut socket } =
            Waiting::start("join_timeout = \"3s\"", pool).await;
        wait_state(&rig, slow.addr(), "half_open").await;
        let _later = connect_each(&rig, "later", 4).await;
        assert_eq!(errors(&rig).await, [] as [Value; 0]);
        assert_served(&mut client, &mut socket).await;
        wait_state(&rig, slow.addr(), "up").await;
        let shown = endpoint(&rig, slow.addr()).await;
        assert!(shown["own_connections"] == 1 && shown["ejections_total"] == 0, "{shown}");
        assert!(rig.metric(RETRIES).await < 0.5);
    };
    tokio::join!(play(""), play("connack_timeout = \"off\""));
}

#[tokio::test]
async fn a_client_that_gives_up_leaves_a_disconnect_and_still_shows_that_its_broker_hangs() {
    let Waiting { rig, slow, quick: _quick, client, mut socket } = Waiting::start("", "").await;
    crate::manual_broker::reset(client);
    assert_abandoned(&mut socket).await;
    wait_state(&rig, slow.addr(), "half_open").await;
    let _later = connect_each(&rig, "later", 4).await;
    socket.write_all(CONNACK).await.unwrap();
    wait_state(&rig, slow.addr(), "up").await;
}

#[tokio::test]
async fn a_refused_client_gets_that_answer_instead_of_waiting_for_a_broker_that_hangs() {
    let waiting = Waiting::start("", "").await;
    wait_state(&waiting.rig, waiting.slow.addr(), "half_open").await;
    waiting.quick.set(Script::Connack(3));
    let refused = Client::connect(&waiting.rig.plain(), &Connect::new(Version::V311, "c")).await;
    assert!(matches!(refused, Err(ConnectError::Refused(3))));
    assert_eq!(logins(&waiting.quick), 1);
}

/// Later than a client that closes its sending side together with its CONNECT.
async fn give_up(client: &mut TcpStream) {
    tokio::time::sleep(Duration::from_millis(300)).await;
    client.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_end_of_a_client_that_gives_up_is_passed_on_and_a_connack_still_reaches_it() {
    let Waiting { rig, slow, quick: _quick, mut client, mut socket } = Waiting::start("", "").await;
    // The time for the CONNACK counts from the client's end, however long it has waited before.
    wait_state(&rig, slow.addr(), "half_open").await;
    give_up(&mut client).await;
    assert_eq!(within("the end", socket.read(&mut [0])).await.unwrap(), 0);
    socket.write_all(CONNACK).await.unwrap();
    drop(socket);
    let mut answer = Vec::new();
    within("CONNACK", client.read_to_end(&mut answer)).await.unwrap();
    assert_eq!(answer, CONNACK);
}

#[tokio::test]
async fn a_broker_that_closes_after_its_client_has_neither_refused_it_nor_is_silent() {
    let play = async |resets| {
        let Waiting { rig, slow, quick, client, mut socket } = Waiting::start("", "").await;
        wait_state(&rig, slow.addr(), "half_open").await;
        if resets {
            crate::manual_broker::reset(client);
        } else {
            drop(client);
        }
        within("the end", socket.read_to_end(&mut Vec::new())).await.unwrap();
        drop(socket);
        rig.wait_closed("mqtt", "client_gone", 1.0).await;
        wait_state(&rig, slow.addr(), "up").await;
        assert_eq!(logins(&quick), 0);
        assert_eq!(endpoint(&rig, slow.addr()).await["failures_total"], 1, "the wait of 5 s");
    };
    tokio::join!(play(false), play(true));
}

/// A broker that wakes finds no peer at a connection that was reset, and drops it unread.
#[tokio::test]
async fn a_login_that_its_client_has_left_is_reset_unless_more_than_the_connect_was_sent() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "", "");
    rig.wait_eligible(1).await;
    // The pool keeps the first such connection, to see when the broker answers again.
    let watched = send_connect(&rig, "watched").await;
    let _watched_socket = broker.accept().await;
    crate::manual_broker::reset(watched);
    rig.wait_closed("mqtt", "client_gone", 1.0).await;

    let mut sockets = Vec::new();
    for sent_ahead in [&[0xc0, 0][..], &[0xe0, 0], &[]] {
        let mut client = send_connect(&rig, "left").await;
        sockets.push(broker.accept().await);
        client.write_all(sent_ahead).await.unwrap();
        give_up(&mut client).await;
    }
    rig.wait_closed("mqtt", "client_gone", 4.0).await;
    wait::until("the reset", || sockets[2].peer_addr().is_err()).await;
    assert!(sockets[0].peer_addr().is_ok() && sockets[1].peer_addr().is_ok());
}

/// As Paho's `disconnect()` does.
#[tokio::test]
async fn a_client_that_gives_up_with_a_disconnect_leaves_no_login_and_no_will() {
    let Waiting { rig, slow: _slow, quick: _quick, mut client, mut socket } =
        Waiting::start("join_timeout = \"5m\"", "").await;
    client.write_all(&[0xc0, 0, 0xe0, 0]).await.unwrap();
    give_up(&mut client).await;
    assert_abandoned(&mut socket).await;
    socket.write_all(CONNACK).await.unwrap();
    drop(socket);
    let mut answer = Vec::new();
    within("CONNACK", client.read_to_end(&mut answer)).await.unwrap();
    assert_eq!(answer, CONNACK);
    rig.wait_closed("mqtt", "client_closed", 1.0).await;
}

/// Behind a plain proxy, the client would have been refused, and no broker would know its will.
#[tokio::test]
async fn a_client_that_gives_up_during_its_retry_leaves_no_will() {
    let first = ManualBroker::start().await;
    let second = ManualBroker::start().await;
    let rig = Rig::start(&[first.addr(), second.addr()], "", "");
    rig.wait_eligible(2).await;
    let mut client = send_connect(&rig, "retried").await;
    let (mut refusing, other) = tokio::select! {
        socket = first.accept() => (socket, &second),
        socket = second.accept() => (socket, &first),
    };
    refusing.write_all(&[0x20, 2, 0, 3]).await.unwrap();
    let mut socket = other.accept().await;
    give_up(&mut client).await;
    assert_abandoned(&mut socket).await;
}

#[tokio::test]
async fn clients_that_all_brokers_refuse_cost_two_logins_at_most_and_eject_nobody() {
    for code in [0x88, 0x89, 0x97, 0x9c, 0x9f] {
        let (brokers, rig) = brokers(&vec![Script::Connack(code); 3]).await;
        for index in 0..200 {
            let connect = Connect::new(Version::V5, &format!("c{index}"));
            let refused = Client::connect(&rig.plain(), &connect).await;
            assert!(matches!(refused, Err(ConnectError::Refused(got)) if got == code));
        }
        assert_eq!(brokers.iter().map(logins).sum::<usize>(), 200 + 119, "{code}");
        for broker in &brokers {
            assert_eq!(endpoint(&rig, broker.addr()).await["ejections_total"], 0, "{code}");
        }
    }
}

#[tokio::test]
async fn a_refusal_is_not_blamed_if_the_next_broker_finds_the_password_wrong() {
    let (brokers, rig) = brokers(&[Script::Connack(0x97), Script::Connack(0x86)]).await;
    for index in 0..30 {
        let connect = Connect::new(Version::V5, &format!("c{index}"));
        let refused = Client::connect(&rig.plain(), &connect).await;
        assert!(matches!(refused, Err(ConnectError::Refused(0x86))));
    }
    assert_eq!(endpoint(&rig, brokers[0].addr()).await["ejections_total"], 0);
}

#[tokio::test]
async fn only_brokers_that_close_without_reading_are_said_to_be_at_a_limit() {
    for (script, cause) in
        [(Script::Close, "pool_full"), (Script::CloseAfterConnect, "pool_blocked")]
    {
        let (brokers, rig) = brokers(&[Script::Serve]).await;
        let _good = connect_each(&rig, "good", 3).await;
        brokers[0].set(script);
        let mut index = 0;
        wait::until_async(cause, async || {
            index += 1;
            let mut client = send_connect(&rig, &format!("c{index}")).await;
            assert_eq!(within("the end", client.read(&mut [0])).await.unwrap(), 0);
            errors(&rig).await.iter().any(|problem| problem["cause"] == cause)
        })
        .await;
    }
}

#[tokio::test]
async fn a_client_that_has_closed_its_sending_side_waits_longer_if_it_has_published() {
    let mut silent = Waiting::start("", "").await;
    let mut sensor = Waiting::start("", "").await;
    sensor.client.write_all(PUBLISH).await.unwrap();
    sensor.client.shutdown().await.unwrap();
    silent.client.shutdown().await.unwrap();
    assert_eq!(within("the end", silent.client.read(&mut [0])).await.unwrap(), 0);
    sensor.socket.write_all(CONNACK).await.unwrap();
    let mut rest = Vec::new();
    within("the end", sensor.socket.read_to_end(&mut rest)).await.unwrap();
    assert_eq!(rest, PUBLISH);
}

/// The close is passed on at once if it is late, and otherwise follows the CONNACK.
#[tokio::test]
async fn requests_ahead_of_the_connack_reach_the_broker_once_and_within_the_packet_limits() {
    const SUBSCRIBE: &[u8] = b"\x82\x06\0\x01\0\x01t\x01";
    const TOO_LONG: &[u8] = b"\x82\x14\0\x02\0\x0fmuch/too/long/t\x01";
    let play = async |pause_ms, sent: &[&[u8]], expected: &[&[u8]]| {
        let broker = ManualBroker::start().await;
        let rig = Rig::start_limited(&[broker.addr()], "mqtt.limits.packet_bytes_max = 20");
        rig.wait_eligible(1).await;
        let mut client = TcpStream::connect(rig.addr("limited")).await.unwrap();
        client.write_all(&Connect::new(Version::V311, "c").bytes()).await.unwrap();
        let mut socket = broker.accept().await;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        client.write_all(&sent.concat()).await.unwrap();
        client.shutdown().await.unwrap();
        if pause_ms == 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            socket.write_all(CONNACK).await.unwrap();
        }
        let mut rest = Vec::new();
        within("the end", socket.read_to_end(&mut rest)).await.unwrap();
        assert_eq!(rest, expected.concat(), "after {pause_ms} ms");
    };
    let leaves: &[&[u8]] = &[SUBSCRIBE, b"\xe0\0"];
    tokio::join!(
        play(0, leaves, leaves),
        play(400, leaves, leaves),
        play(400, &[SUBSCRIBE, TOO_LONG], &[SUBSCRIBE]),
    );
}

#[tokio::test]
async fn empty_kick_and_a_stop_close_a_client_that_waits_for_its_connack() {
    for cause in ["empty", "kick", "stop"] {
        let Waiting { rig, slow, quick: _quick, mut client, mut socket } =
            Waiting::start("", "").await;
        match cause {
            "empty" => drop(rig.post(&format!("/api/v1/endpoints/{}/empty", slow.addr())).await),
            "kick" => drop(rig.post("/api/v1/clients/slow/kick").await),
            _ => rig.drain(),
        }
        assert_abandoned(&mut socket).await;
        assert_eq!(within(cause, client.read(&mut [0])).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn on_down_closes_a_client_that_waits_for_the_connack_of_a_silent_host() {
    let slow = ManualBroker::start().await;
    let quick = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let pool = "on_down = \"close\"\non_down_grace = \"0s\"\nhealth = { interval = \"100ms\", fast_interval = \"100ms\" }";
    let rig = Rig::start_bare(&[slow.addr(), quick.addr()], pool);
    let Waiting { rig, slow, quick: _quick, client: _client, socket } =
        Waiting::behind(rig, slow, quick).await;
    drop(slow);
    fall_silent(&socket);
    rig.wait_closed("mqtt", "endpoint_down", 1.0).await;
}

#[tokio::test]
async fn a_refusal_or_a_close_after_more_than_a_second_is_passed_on() {
    let play = async |answer: &[u8]| {
        let Waiting { rig, slow, quick, mut client, mut socket } = Waiting::start("", "").await;
        tokio::time::sleep(Duration::from_millis(1100)).await;
        socket.write_all(answer).await.unwrap();
        drop(socket);
        let mut received = Vec::new();
        within("the end", client.read_to_end(&mut received)).await.unwrap();
        assert_eq!((&received[..], logins(&quick)), (answer, 0));
        assert_eq!(endpoint(&rig, slow.addr()).await["state"], "up");
    };
    tokio::join!(play(&[0x20, 2, 0, 3]), play(&[]));
}

#[tokio::test]
async fn a_waiting_client_that_has_gone_to_the_fallback_is_emptied_with_its_new_broker() {
    let slow = ManualBroker::start().await;
    let spare = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let other = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let pool = "fallback = \"spare\"\nfallback_after = \"1s\"";
    let more = format!("[pools.spare]\nendpoints = [\"{}\", \"{}\"]", spare.addr(), other.addr());
    let rig = Rig::start_with(&[slow.addr()], "", pool, &more);
    let mut clients = [send_connect(&rig, "one").await, send_connect(&rig, "two").await];
    let mut socket = slow.accept().await;
    assert_abandoned(&mut socket).await;
    for client in &mut clients {
        within("CONNACK", client.read_exact(&mut [0; 4])).await.unwrap();
    }
    let used = if logins(&spare) > 0 { &spare } else { &other };
    rig.post(&format!("/api/v1/endpoints/{}/empty", used.addr())).await;
    rig.wait_closed("mqtt", "emptied", 1.0).await;
}

#[tokio::test]
async fn a_client_leaves_a_broker_that_does_not_answer_the_request_for_a_websocket() {
    let hung = ManualBroker::start().await;
    let other = ManualBroker::start().await;
    let rig = Rig::start(&[hung.addr(), other.addr()], "", "transport = \"ws\"");
    rig.wait_eligible(2).await;
    let _client = send_connect(&rig, "moved").await;
    let _requests = tokio::join!(hung.accept(), other.accept());
    assert!(rig.metric(RETRIES).await > 0.5);
}

#[tokio::test]
async fn a_late_answer_to_the_request_for_a_websocket_ends_the_silence() {
    let hung = ManualBroker::start().await;
    let rig = Rig::start(&[hung.addr()], "", "transport = \"ws\"");
    rig.wait_eligible(1).await;
    let client = send_connect(&rig, "impatient").await;
    let mut socket = hung.accept().await;
    crate::manual_broker::reset(client);
    wait_state(&rig, hung.addr(), "half_open").await;
    socket.write_all(b"HTTP/1.1 503 Service Unavailable\r\n\r\n").await.unwrap();
    wait_state(&rig, hung.addr(), "up").await;
}

/// Connections that have sent something, which probes do not.
fn logins(broker: &FakeBroker) -> usize {
    (0..broker.accepted()).filter(|connection| !broker.received(*connection).is_empty()).count()
}

#[tokio::test]
async fn a_broker_whose_logins_are_all_slow_gets_every_connect_at_once() {
    let broker = FakeBroker::start(any(), Script::Mute).await.unwrap();
    let rig = Rig::start(&[broker.addr()], "", "");
    rig.wait_eligible(1).await;
    let mut clients = vec![send_connect(&rig, "first").await];
    wait_state(&rig, broker.addr(), "half_open").await;
    for index in 1..100 {
        clients.push(send_connect(&rig, &format!("c{index}")).await);
    }
    wait::until("all logins", || logins(&broker) == 100).await;
}

async fn brokers(scripts: &[Script]) -> (Vec<FakeBroker>, Rig) {
    let mut brokers = Vec::new();
    for script in scripts {
        brokers.push(FakeBroker::start(any(), script.clone()).await.unwrap());
    }
    let rig = Rig::start(&brokers.iter().map(FakeBroker::addr).collect::<Vec<_>>(), "", "");
    rig.wait_eligible(scripts.len()).await;
    (brokers, rig)
}

#[tokio::test]
async fn wrong_passwords_are_tried_at_two_brokers_and_are_no_fault_of_the_pool() {
    let (brokers, rig) = brokers(&[const { Script::Serve }; 4]).await;
    let _good = connect_each(&rig, "good", 30).await;
    for broker in &brokers {
        broker.set(Script::CloseAfterConnect);
    }
    for attempt in 0..25 {
        let mut client = send_connect(&rig, &format!("bad{}", attempt % 10)).await;
        assert_eq!(within("the end", client.read(&mut [0])).await.unwrap(), 0);
    }
    rig.wait_closed("mqtt", "connect_refused", 25.0).await;
    assert_eq!(brokers.iter().map(logins).sum::<usize>(), 30 + 2 * 25);
    assert_eq!(errors(&rig).await, [] as [Value; 0]);
    for broker in &brokers {
        let shown = endpoint(&rig, broker.addr()).await;
        assert!(shown["state"] == "up" && shown["failures_total"] == 0, "{shown}");
    }
}

#[tokio::test]
async fn two_brokers_that_read_and_close_do_not_keep_clients_from_a_third() {
    let closes = Script::CloseAfterConnect;
    let (_brokers, rig) = brokers(&[closes.clone(), closes, Script::Serve]).await;
    let mut served = Vec::new();
    for index in 0..12 {
        let connect = Connect::new(Version::V311, &format!("c{index}"));
        served.extend(Client::connect(&rig.plain(), &connect).await);
    }
    assert!(served.len() >= 11, "only the first to meet both is lost, but {} got in", served.len());
}

/// A hung node holds locks of its cluster, so the healthy ones are busy until it wakes.
#[tokio::test]
async fn a_broker_that_was_busy_while_another_one_stalled_is_not_blamed() {
    let stalled = ManualBroker::start().await;
    let healthy = FakeBroker::start(any(), Script::Connack(3)).await.unwrap();
    let rig = Rig::start(&[stalled.addr(), healthy.addr()], "", "");
    rig.wait_eligible(2).await;
    let mut waiting = Vec::new();
    for index in 0..10 {
        waiting.push((send_connect(&rig, &format!("c{index}")).await, stalled.accept().await));
    }
    tokio::time::sleep(Duration::from_millis(1100)).await;
    for (client, socket) in &mut waiting {
        assert_served(client, socket).await;
    }
    healthy.set(Script::Serve);
    let _later = connect_each(&rig, "later", 4).await;
    assert_eq!(endpoint(&rig, healthy.addr()).await["ejections_total"], 0);
}

#[tokio::test]
async fn a_refused_client_gets_the_first_answer_if_no_other_broker_is_reached() {
    let (_brokers, rig) = brokers(&[Script::Connack(0x97), Script::Close]).await;
    for index in 0..4 {
        let connect = Connect::new(Version::V5, &format!("c{index}"));
        let refused = Client::connect(&rig.plain(), &connect).await;
        assert!(matches!(refused, Err(ConnectError::Refused(0x97))), "{index}");
    }
}

#[tokio::test]
async fn an_accepted_probe_ends_the_problem_of_a_silent_broker_and_not_its_state() {
    let play = async |probe: &str, expected: usize| {
        let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
        let health = format!("health = {{ probe = \"{probe}\", interval = \"1h\" }}");
        let rig = Rig::start_bare(&[broker.addr()], &health);
        wait_state(&rig, broker.addr(), "up").await;
        broker.set(Script::Mute);
        let _ignored = send_connect(&rig, "ignored").await;
        wait_state(&rig, broker.addr(), "half_open").await;
        let problems = json(&rig, "/api/v1/problems").await;
        assert_eq!(problems["problems"].as_array().unwrap().len(), expected, "{problems}");
    };
    tokio::join!(play("tcp", 1), play("mqtt", 0));
}
