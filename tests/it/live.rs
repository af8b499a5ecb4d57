//! The commands about live connections, events and orders, on a real tier.

use crate::cluster::Tier;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::process::Command;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub(crate) fn run_cli(tier: &Tier, index: usize, args: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_tidegate"))
        .args(args)
        .args(["--admin", &tier.admin(index).to_string()])
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}

pub(crate) async fn connect(tier: &Tier, index: usize, id: &str) -> (TcpStream, u8) {
    let mut stream = TcpStream::connect(tier.mqtt(index)).await.unwrap();
    stream.write_all(&Connect::new(Version::V5, id).bytes()).await.unwrap();
    let mut connack = [0; 5];
    wait::within("a reply", stream.read_exact(&mut connack)).await.unwrap();
    (stream, connack[3])
}

#[tokio::test]
async fn any_member_finds_explains_and_kicks_a_client() {
    let any = "127.0.0.1:0".parse().unwrap();
    let good = FakeBroker::start(any, Script::Serve).await.unwrap();
    let bad = FakeBroker::start(any, Script::CloseAfterConnect).await.unwrap();
    let (good_addr, bad_addr) = (good.addr(), bad.addr());
    // The bad broker is the first choice of every client, and passes its probes.
    let pool = format!(
        "endpoints = [\"{bad_addr}\", \"{good_addr}\"]\nhealth = {{ interval = \"1h\", fast_interval = \"1h\" }}\n\
         outlier = {{ enabled = false }}"
    );
    let mut tier = Tier::start(&pool, 2).await;
    let (mut meter, code) = connect(&tier, 0, "meter-7").await;
    assert_eq!(code, 0);
    let (_other, _) = connect(&tier, 1, "meter-8").await;

    let (good, output) = run_cli(&tier, 2, &["why", "meter-7"]);
    assert!(good, "{output}");
    for part in ["meter-7 from 127.0.0.1:", "on lb-0", &format!("broker  {good_addr}"), " there, "]
    {
        assert!(output.contains(part), "{part} in\n{output}");
    }
    let (_, all) = run_cli(&tier, 2, &["clients", "--endpoint", &good_addr.to_string(), "--wide"]);
    assert!(all.contains("meter-7") && all.contains("meter-8") && all.contains("lb-1"), "{all}");
    let (_, here) = run_cli(&tier, 1, &["clients", "--here", "--sort", "age"]);
    assert!(!here.contains("meter-7") && here.contains("meter-8"), "{here}");

    let (good, output) = run_cli(&tier, 1, &["kick", "meter-7"]);
    assert!(good && output == "1 connection is being closed, on lb-0\n", "{output}");
    let mut rest = Vec::new();
    let ended = wait::within("it ends", meter.read_to_end(&mut rest)).await;
    assert_ne!(ended.map_err(|error| error.kind()), Err(std::io::ErrorKind::TimedOut));
    drop(meter);
    wait::until("the end is remembered", || {
        run_cli(&tier, 2, &["why", "meter-7"]).1.contains("ago: kicked")
    })
    .await;

    // A member that does not reply is named, and the others' responses are used.
    tier.signal(0, rustix::process::Signal::STOP);
    let (good, output) = run_cli(&tier, 2, &["why", "meter-8"]);
    assert!(good && output.contains("lb-0 has not answered"), "{output}");
    tier.signal(0, rustix::process::Signal::CONT);
    let (good, output) = run_cli(&tier, 2, &["why", "nobody"]);
    assert!(!good && output.contains("no client nobody is connected"), "{output}");
    tier.kill(0);
}

#[tokio::test]
async fn a_sorted_list_of_clients_reports_that_the_limit_has_cut_it() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let tier = Tier::start(&format!("endpoints = [\"{}\"]", broker.addr()), 1).await;
    let (_older, _) = connect(&tier, 0, "meter-7").await;
    let (_younger, _) = connect(&tier, 0, "meter-8").await;
    for (limit, is_cut) in [("1", true), ("2", false)] {
        let (_, list) =
            run_cli(&tier, 0, &["clients", "--here", "--sort", "age", "--limit", limit]);
        assert_eq!(list.contains("there are more"), is_cut, "{list}");
    }
}

#[tokio::test]
async fn any_member_names_a_client_in_a_reconnect_loop_and_a_broker_that_is_down() {
    let any = "127.0.0.1:0".parse().unwrap();
    let good = FakeBroker::start(any, Script::Serve).await.unwrap();
    let bad = FakeBroker::start(any, Script::Serve).await.unwrap();
    let (good, dead) = (good.addr(), bad.addr());
    let pool = format!("endpoints = [\"{good}\", \"{dead}\"]\nhealth = {{ interval = \"100ms\" }}");
    let tier = Tier::start(&pool, 2).await;
    drop(bad);
    for turn in 0..40 {
        drop(connect(&tier, turn % 2, "loop").await);
    }
    drop(connect(&tier, 0, "once").await);
    wait::until("each connection has ended", || {
        let (_, busiest) = run_cli(&tier, 2, &["clients", "--sort", "connects", "--wide"]);
        let line = busiest.lines().find(|line| line.starts_with("client id  loop ")).unwrap_or("");
        let words: Vec<_> = line.split_whitespace().collect();
        words.get(3) == Some(&"40") && line.ends_with("lb-0, lb-1")
    })
    .await;
    let (_, busiest) = run_cli(&tier, 2, &["clients", "--sort", "connects", "--here"]);
    assert!(busiest.starts_with("no connection ended"), "{busiest}");
    let status = || run_cli(&tier, 0, &["status"]).1;
    wait::until("the broker is named", || status().contains(&format!("broker {dead} is down")))
        .await;
    // A client that is served and hangs up itself is no problem.
    assert!(!status().contains("loop"), "{}", status());
}

#[tokio::test]
async fn a_weight_and_a_limit_of_an_operator_hold_everywhere_until_they_are_revoked() {
    let any = "127.0.0.1:0".parse().unwrap();
    let first = FakeBroker::start(any, Script::Serve).await.unwrap();
    let second = FakeBroker::start(any, Script::Serve).await.unwrap();
    let (one, two) = (first.addr().to_string(), second.addr().to_string());
    let mut tier = Tier::start(&format!("endpoints = [\"{one}\", \"{two}\"]"), 2).await;
    let (good, output) = run_cli(&tier, 0, &["weight", &one, "3", "--reason", "new disk"]);
    assert!(good && output == format!("{one} has weight 3 in pool brokers\n"), "{output}");
    let (good, output) = run_cli(&tier, 1, &["max", &two, "1", "--for", "1h"]);
    assert!(good && output == format!("{two} has max 1 in pool brokers\n"), "{output}");
    let shown =
        |index: usize, what: &str| run_cli(&tier, index, &["pools", "--json"]).1.contains(what);
    wait::until("a third member has both", || {
        shown(2, "\"weight\": 3") && shown(2, "\"max_connections\": 1")
    })
    .await;
    // The orders outlive the member that received them.
    tier.kill(0);
    let mut clients = Vec::new();
    // Through one instance: two that dispatch at the same moment may exceed the limit.
    for client in 0..8 {
        clients.push(connect(&tier, 1, &format!("client-{client}")).await);
    }
    let (_, on_two) = run_cli(&tier, 2, &["clients", "--endpoint", &two, "--json"]);
    assert_eq!(on_two.matches("\"client_id\"").count(), 1, "{on_two}");
    let (_, drains) = run_cli(&tier, 2, &["drains"]);
    for part in ["weight 3", "new disk", "lb-0", "max 1"] {
        assert!(drains.contains(part), "{part} in\n{drains}");
    }
    let (good, output) = run_cli(&tier, 2, &["weight", &one, "reset"]);
    assert!(good && output.contains("has its weight of the configuration again"), "{output}");
    wait::until("it is taken back everywhere", || {
        !run_cli(&tier, 1, &["drains"]).1.contains("weight")
    })
    .await;
    let (good, output) = run_cli(&tier, 2, &["weight", &one, "reset"]);
    assert!(!good && output.contains("has no weight by an operator"), "{output}");
    let (good, output) = run_cli(&tier, 2, &["weight", &one, "0"]);
    assert!(!good && output.contains("write a number from 1 to 65535, or reset"), "{output}");
}

#[tokio::test]
async fn any_member_lists_the_events_of_all_and_the_log_level_is_set_at_run_time() {
    let any = "127.0.0.1:0".parse().unwrap();
    let broker = FakeBroker::start(any, Script::Serve).await.unwrap();
    let addr = broker.addr().to_string();
    let tier = Tier::start(&format!("endpoints = [\"{addr}\"]"), 1).await;
    let args = ["drain", &addr, "--reason", "new disk", "--force"];
    let (_, output) = run_cli(&tier, 0, &args);
    assert!(output.contains("warning: no other broker"), "{output}");
    let (good, events) = run_cli(&tier, 2, &["events"]);
    assert!(good, "{events}");
    for part in [
        "lb-0  WARN operator changed an endpoint; no other one accepts clients",
        "reason=\"new disk\"",
        "lb-1  instance state changed member=\"lb-2\"",
        "lb-2  broker state changed",
    ] {
        assert!(events.contains(part), "{part} in\n{events}");
    }
    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    for (period, has_drain) in [("1h", true), ("10ms", false)] {
        let (good, events) = run_cli(&tier, 2, &["events", "--since", period]);
        assert!(good && events.contains("new disk") == has_drain, "{period}: {events}");
    }
    let (good, output) = run_cli(&tier, 1, &["log", "debug", "tidegate::health"]);
    assert!(
        good && output == "log level of tidegate::health: debug, until the next reload\n",
        "{output}"
    );
    wait::until("probes are in the log", || tier.log(1).contains("probed")).await;

    // As a browser does, which gets an event stream.
    let mut stream = TcpStream::connect(tier.admin(0)).await.unwrap();
    let request =
        "GET /api/v1/events HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: text/event-stream\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    let mut buffer = [0; 4096];
    run_cli(&tier, 0, &["undrain", &addr]);
    while !response.contains("on=false") {
        let read = wait::within("an event", stream.read(&mut buffer)).await.unwrap();
        assert!(read > 0, "{response}");
        response.push_str(&String::from_utf8_lossy(&buffer[..read]));
    }
    assert!(
        response.contains("content-type: text/event-stream") && response.contains("id: 1\ndata: {"),
        "{response}"
    );
}

#[tokio::test]
async fn a_client_id_conflict_is_reported_on_one_instance_and_across_instances() {
    let any = "127.0.0.1:0".parse().unwrap();
    let broker = FakeBroker::start(any, Script::ServeOne).await.unwrap();
    let tier = Tier::start(&format!("endpoints = [\"{}\"]", broker.addr()), 1).await;
    // Through one instance, and through two that each see only their own client.
    for (id, instances, other_instance) in [("near", [0, 0], "lb-0"), ("far", [0, 1], "lb-1")] {
        let mut last: Option<TcpStream> = None;
        for turn in 0..6 {
            let (next, code) = connect(&tier, instances[turn % 2], id).await;
            assert_eq!(code, 0);
            if let Some(mut before) = last.replace(next) {
                let closed = wait::within("it is taken over", before.read(&mut [0])).await;
                assert_eq!(closed.unwrap_or(0), 0);
            }
        }
        let named = format!(
            "WARN two clients use the same client id: the broker closes one when the other connects client_id=\"{id}\""
        );
        wait::until("it is named", || run_cli(&tier, 2, &["events"]).1.contains(&named)).await;
        let (_, output) = run_cli(&tier, 2, &["why", id]);
        let other_client = format!(" on {other_instance} is one");
        assert!(output.contains(&other_client), "{other_client} in\n{output}");
        assert!(
            output.contains(&format!("{id}: 3 more before that, ended by endpoint_closed")),
            "{output}"
        );
    }
    let named = tier.metric(0, "tidegate_pool_contested_client_ids").await;
    assert!((named - 2.0).abs() < 0.5, "{named}");
}
