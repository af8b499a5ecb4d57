//! Clients that exceed an operator's limits, and hosts that run out of memory.

use crate::bans::{broker, connect, wait_admits};
use crate::cluster::Tier;
use crate::live::run_cli;
use crate::rig::Rig;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version, bare, kind, publish};
use crate::support::wait;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::Instant;

#[tokio::test]
async fn a_packet_over_a_limit_closes_the_client_with_a_reason_and_is_not_forwarded() {
    let broker = broker().await;
    let limits = "packet_bytes_max = \"64B\", topic_levels_max = 2, retain = false, qos_max = 1";
    let limits = format!("mqtt = {{ limits = {{ {limits} }} }}");
    let rig = Rig::start_limited(&[broker.addr()], &limits);
    rig.wait_eligible(1).await;
    let good = bare(kind::PINGREQ);
    let bad = |version| {
        let mut retained = publish(version, "a/b", b"x", 0, 0);
        retained[0] |= 1;
        [
            (publish(version, "a/b", &[0; 60], 0, 0), 0x95),
            (publish(version, "a/b/c", b"x", 1, 1), 0x90),
            (publish(version, "a/b", b"x", 2, 1), 0x9b),
            (retained, 0x9a),
        ]
    };
    for version in [Version::V5, Version::V311] {
        for (packet, code) in bad(version) {
            let connect = Connect::new(version, &format!("bad-{code}"));
            let length = connect.bytes().len() + good.len();
            let mut client =
                Client::connect(&Dialer::plain(rig.addr("limited")), &connect).await.unwrap();
            let connection = broker.accepted() - 1;
            let sent = [&good[..], &packet].concat();
            client.stream().write_all(&sent).await.unwrap();
            let received = client.closed().await.unwrap();
            let goodbye: &[u8] = match version {
                Version::V5 => &[0xe0, 1, code],
                _ => &[],
            };
            assert!(received.ends_with(goodbye), "{received:02x?} for {code:02x}");
            let reply_bytes = received.len() - goodbye.len();
            assert!(reply_bytes == 0 || reply_bytes == 2, "a PINGRESP or none: {received:02x?}");
            assert!(broker.received(connection).len() <= length);
        }
    }
    rig.wait_closed("limited", "packet_refused", 8.0).await;
    let mut client =
        Client::connect(&Dialer::plain(rig.addr("limited")), &Connect::new(Version::V5, "good"))
            .await
            .unwrap();
    client.publish("a/b", b"x", 1).await.unwrap();
}

#[tokio::test]
async fn a_client_over_its_rate_is_throttled_and_loses_nothing() {
    let broker = broker().await;
    let limits = "mqtt = { limits = { publishes_per_second = 20 } }";
    let rig = Rig::start_limited(&[broker.addr()], limits);
    rig.wait_eligible(1).await;
    let connect = Connect::new(Version::V311, "eager");
    let mut client = Client::connect(&Dialer::plain(rig.addr("limited")), &connect).await.unwrap();
    let one = publish(Version::V311, "a", b"x", 0, 0);
    let begun = Instant::now();
    client.stream().write_all(&one.repeat(60)).await.unwrap();
    // The first PINGRESP may arrive with the messages.
    client.ping().await.unwrap();
    client.ping().await.unwrap();
    // Twenty messages are not delayed.
    assert!(begun.elapsed() >= Duration::from_secs(2));
    let sent = connect.bytes().len() + 60 * one.len() + 4;
    let connection = broker.accepted() - 1;
    assert_eq!(broker.received(connection).len(), sent);
    assert!(rig.metric("tidegate_packets_delayed_total{listener=\"limited\"}").await >= 1.0);
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_throttled_client_is_not_closed_by_a_timeout() {
    let broker = broker().await;
    let listener = |name: &str, protocol: &str, more: &str| {
        format!(
            "[[listeners]]\nname = \"{name}\"\nbind = \"127.0.0.1:0\"\nprotocol = \"{protocol}\"\npool = \"brokers\"\n{more}\n"
        )
    };
    let few = "mqtt = { limits = { publishes_per_second = 20 } }";
    let strict = "idle = \"strict\"\nkeep_alive_factor = 1.0\nkeep_alive_slack = \"0s\"\n";
    let tls = "tls = { cert = \"server.crt\", key = \"server.key\" }\nslow_timeout = \"1s\"\n";
    let listeners = [
        listener("strict", "mqtt", &format!("{strict}{few}")),
        listener("ws", "mqtt-ws", &format!("ping_interval = \"1s\"\n{few}")),
        listener(
            "tls",
            "mqtt",
            &format!("{tls}mqtt = {{ limits = {{ bytes_per_second = \"8KiB\" }} }}"),
        ),
    ];
    let rig = Rig::start_with(&[broker.addr()], "", "", &listeners.concat());
    rig.wait_eligible(1).await;
    let send = async |dialer: Dialer, payload: usize, count: usize| {
        let mut connect = Connect::new(Version::V311, "");
        connect.keep_alive_s = 1;
        let mut client = Client::connect(&dialer, &connect).await.unwrap();
        let one = publish(Version::V311, "a", &vec![0; payload], 0, 0);
        client.stream().write_all(&one.repeat(count)).await.unwrap();
        // The first PINGRESP may arrive with the messages.
        client.ping().await.unwrap();
        client.ping().await.unwrap();
    };
    let config = rig.authority.client_config();
    tokio::join!(
        send(Dialer::plain(rig.addr("strict")), 1, 100),
        send(Dialer::plain(rig.addr("ws")).websocket("/mqtt", &[]), 1, 100),
        send(Dialer::tls(rig.addr("tls"), "localhost", config), 1000, 60),
    );
}

#[tokio::test]
async fn a_throttled_client_that_leaves_is_closed_at_once_and_loses_nothing() {
    let broker = broker().await;
    let limits = "mqtt = { limits = { publishes_per_second = 1 } }";
    let rig = Rig::start_limited(&[broker.addr()], limits);
    rig.wait_eligible(1).await;
    let all = publish(Version::V311, "a", &[0; 80], 0, 0).repeat(600);
    for (reason, count) in [("client_closed", 1.0), ("client_error", 2.0)] {
        let mut stream = tokio::net::TcpStream::connect(rig.addr("limited")).await.unwrap();
        let connect = Connect::new(Version::V311, reason).bytes();
        stream.write_all(&connect).await.unwrap();
        wait::within("a reply", stream.read_exact(&mut [0; 4])).await.unwrap();
        stream.write_all(&all).await.unwrap();
        let delayed = "tidegate_packets_delayed_total{listener=\"limited\"}";
        let paused = wait::within("a pause", async {
            while rig.metric(delayed).await < count {}
            Ok(())
        });
        paused.await.unwrap();
        if reason == "client_error" {
            stream.set_zero_linger().unwrap();
        }
        drop(stream);
        rig.wait_closed("limited", reason, 1.0).await;
        wait::until("all has arrived", || {
            let mut connections = 0..broker.accepted();
            connections.any(|number| {
                let received = broker.received(number);
                received.starts_with(&connect) && received.len() == connect.len() + all.len()
            })
        })
        .await;
    }
}

/// A tier of `instances` that bans after four refused logins.
async fn tier_with_bans(broker: &FakeBroker, instances: u8) -> Tier {
    // A later probe could take the script that is meant for the next client.
    let health = r#"health = { interval = "1h", fast_interval = "1h" }"#;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]\n{health}", broker.addr()));
    for index in (0..instances).map(usize::from) {
        tier.spawn(index, |text| {
            text.push_str("\n[bans]\nrefused_logins = 4\n");
        });
    }
    for index in (0..instances).map(usize::from) {
        tier.wait_eligible(index, 1).await;
        tier.wait_members(index, instances.into()).await;
    }
    tier
}

#[tokio::test]
async fn a_source_that_guesses_passwords_is_banned_on_all_instances_and_a_good_one_is_not() {
    let broker = broker().await;
    let tier = tier_with_bans(&broker, 2).await;
    for _ in 0..4 {
        assert!(connect(&tier, 0, "127.7.0.6").await.is_some());
        broker.next(1, &Script::Connack(5));
        guess(&tier, "127.7.0.5").await;
    }
    for index in 0..2 {
        wait::until("all know it", || {
            let (_, output) = run_cli(&tier, index, &["bans"]);
            output.contains("127.7.0.5") && output.contains("4 refused logins")
        })
        .await;
        let is_refused = async || connect(&tier, index, "127.7.0.5").await.is_none();
        wait::until_async("its listener has the ban", is_refused).await;
        assert!(connect(&tier, index, "127.7.0.6").await.is_some());
    }
}

/// Connections that last this long protect other clients of the same address.
const SETTLED: Duration = Duration::from_millis(3100);

#[tokio::test]
async fn a_site_behind_one_address_is_not_banned_for_one_of_its_devices() {
    let broker = broker().await;
    let tier = tier_with_bans(&broker, 1).await;
    let mut site = Vec::new();
    for _ in 0..5 {
        site.push(connect(&tier, 0, "127.7.0.5").await.unwrap());
    }
    tokio::time::sleep(SETTLED).await;
    for from in ["127.7.0.5", "127.7.0.6"] {
        for _ in 0..4 {
            // If no client could log in, tidegate would blame the brokers.
            assert!(connect(&tier, 0, "127.8.0.1").await.is_some());
            broker.next(1, &Script::Connack(5));
            guess(&tier, from).await;
        }
    }
    // This address has no established clients, so it is banned.
    wait::until("the other one is banned", || run_cli(&tier, 0, &["bans"]).1.contains("127.7.0.6"))
        .await;
    assert!(connect(&tier, 0, "127.7.0.5").await.is_some());
}

#[tokio::test]
async fn an_instance_that_serves_a_site_revokes_its_ban_by_another_instance() {
    let broker = broker().await;
    let tier = tier_with_bans(&broker, 2).await;
    let mut site = Vec::new();
    for _ in 0..5 {
        site.push(connect(&tier, 1, "127.7.0.5").await.unwrap());
    }
    tokio::time::sleep(SETTLED).await;
    for _ in 0..4 {
        assert!(connect(&tier, 0, "127.8.0.1").await.is_some());
        broker.next(1, &Script::Connack(5));
        guess(&tier, "127.7.0.5").await;
    }
    wait::until("it is taken back", || {
        tier.log(1).contains("clients are connected from there")
            && run_cli(&tier, 0, &["bans"]).1 == "no active bans\n"
    })
    .await;
    for index in 0..2 {
        wait_admits(&tier, index, "127.7.0.5", true).await;
    }
}

#[tokio::test]
async fn lingering_refused_clients_prevent_no_ban_and_an_operators_ban_closes_connections() {
    let broker = broker().await;
    let tier = tier_with_bans(&broker, 1).await;
    let mut existing = connect(&tier, 0, "127.7.0.5").await.unwrap();
    let mut lingering = Vec::new();
    for _ in 0..8 {
        broker.next(1, &Script::Connack(5));
        let mut stream = send_connect(&tier, "127.7.0.5").await.unwrap();
        wait::within("a reply", stream.read_exact(&mut [0; 4])).await.unwrap();
        lingering.push(stream);
        // They end one after another, while other clients connect.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let banned = wait::within("a ban", async {
        while !run_cli(&tier, 0, &["bans"]).1.contains("127.7.0.5") {
            // If no client could log in, tidegate would blame the brokers.
            assert!(connect(&tier, 0, "127.8.0.1").await.is_some());
        }
        Ok(())
    });
    banned.await.unwrap();
    assert!(run_cli(&tier, 0, &["ban", "127.7.0.5"]).0);
    let mut rest = Vec::new();
    let ended = wait::within("the existing connection is closed", existing.read_to_end(&mut rest));
    assert_eq!(ended.await.unwrap(), 0);
}

async fn send_connect(tier: &Tier, from: &str) -> Option<tokio::net::TcpStream> {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
    let mut stream = socket.connect(tier.mqtt(0)).await.ok()?;
    let connect = Connect::new(Version::V311, "guess").bytes();
    stream.write_all(&connect).await.ok()?;
    Some(stream)
}

async fn guess(tier: &Tier, from: &str) {
    let mut received = Vec::new();
    let mut stream = send_connect(tier, from).await.unwrap();
    wait::within("the end of the stream", stream.read_to_end(&mut received)).await.unwrap();
    assert_eq!(received, [0x20, 2, 0, 5]);
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn waiting_for_admission_does_not_count_towards_the_handshake_timeout() {
    let broker = broker().await;
    let tls = "{ cert = \"server.crt\", key = \"server.key\", handshake_timeout = \"1s\" }";
    let rig = Rig::start_with(
        &[broker.addr()],
        "",
        "admission = { connects_per_second = 1000, handshakes_per_second = 2 }",
        &format!(
            "[[listeners]]\nname = \"limited\"\nbind = \"127.0.0.1:0\"\nprotocol = \"mqtt\"\npool = \"brokers\"\ntls = {tls}"
        ),
    );
    rig.wait_eligible(1).await;
    let mut all = JoinSet::new();
    for _ in 0..6 {
        let config = rig.authority.client_config();
        let dialer = Dialer::tls(rig.addr("limited"), "localhost", config);
        let connect = Connect::new(Version::V5, "");
        all.spawn(async move { Client::connect(&dialer, &connect).await.map(drop) });
    }
    while let Some(connected) = all.join_next().await {
        connected.unwrap().unwrap();
    }
}

#[tokio::test]
async fn new_clients_are_refused_above_the_memory_limit() {
    let broker = broker().await;
    let rig = Rig::start_with(&[broker.addr()], "", "", "[limits]\nmemory = \"1MiB\"");
    rig.wait_eligible(1).await;
    wait::within("a refusal", async {
        while Client::connect(&rig.plain(), &Connect::new(Version::V5, "new")).await.is_ok() {}
        Ok(())
    })
    .await
    .unwrap();
    rig.wait_closed("mqtt", "memory_limit", 1.0).await;
    assert!(rig.metric("tidegate_memory_limit_bytes").await > 0.0);
}
