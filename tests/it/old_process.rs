//! The old process of an upgrade keeps its clients. They count in the metrics, commands reach them
//! or fail, and no other command or report minds the process.

use crate::cluster::{Tier, new_key};
use crate::planned_close::without_cluster;
use crate::running::{RunningBinary, free_port};
use crate::support::certs::{Authority, Folder, Identity};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rustix::process::Signal;
use serde_json::json;
use tidegate_runtime::clock::wall_ms;

async fn broker() -> FakeBroker {
    FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap()
}

/// One instance, whose old processes keep their clients until those leave.
async fn start(brokers: &[&FakeBroker], edit: impl FnOnce(&mut String)) -> Tier {
    let endpoints: Vec<_> = brokers.iter().map(|broker| broker.addr().to_string()).collect();
    let mut tier = Tier::new(&format!("endpoints = {endpoints:?}"));
    tier.spawn(0, |text| {
        let instance = "workers = 1, handover = \"lb.sock\"";
        *text = text.replace("workers = 1", instance);
        *text = text.replace("[[listeners]]", "[[listeners]]\nname = \"listener-0\"");
        edit(text);
    });
    tier.wait_eligible(0, brokers.len()).await;
    tier
}

/// Starts the process with this number. It renames the listener, so that no connection can move to
/// it, as with TLS.
async fn upgrade(tier: &Tier, number: usize) -> RunningBinary {
    upgrade_with(tier, number, |_| {}).await
}

async fn upgrade_with(tier: &Tier, number: usize, edit: impl FnOnce(&mut String)) -> RunningBinary {
    let folder = tier.folder().path();
    let file = folder.join("lb-0.toml");
    let mut text = std::fs::read_to_string(&file).unwrap();
    edit(&mut text);
    let former = format!("listener-{}", number - 1);
    std::fs::write(&file, text.replace(&former, &format!("listener-{number}"))).unwrap();
    let process = RunningBinary::start_with_log(&file, &folder.join(format!("{number}.log")));
    process.wait_logged(1, "started").await;
    process
}

fn persistent(id: &str) -> Connect {
    Connect { clean: false, ..Connect::new(Version::V311, id) }
}

async fn connect(tier: &Tier, ids: &[&str]) -> Vec<Client> {
    connect_by(&tier.dialer(0), ids).await
}

async fn connect_by(dialer: &Dialer, ids: &[&str]) -> Vec<Client> {
    let mut clients = Vec::new();
    for id in ids {
        clients.push(Client::connect(dialer, &persistent(id)).await.unwrap());
    }
    clients
}

/// Waits until the metrics show these clients of the serving process, and of the old ones.
async fn wait_counted(tier: &Tier, own: u32, old: u32) {
    let read = async || {
        let joined = tier.metric(0, "tidegate_connections_joined").await;
        (joined, tier.metric(0, "tidegate_old_process_connections").await)
    };
    let expected = (f64::from(own), f64::from(old));
    wait::for_paced_work(&format!("the counts {expected:?}"), read, |counts| *counts == expected)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_count_the_clients_of_all_old_processes_with_and_without_a_cluster() {
    let edits: [fn(&mut String); 2] = [|_| {}, without_cluster];
    for edit in edits {
        let broker = broker().await;
        let tier = start(&[&broker], edit).await;
        let mut of_first = connect(&tier, &["a", "b", "c"]).await;
        wait_counted(&tier, 3, 0).await;
        let _second = upgrade(&tier, 1).await;
        let of_second = connect(&tier, &["d", "e"]).await;
        wait_counted(&tier, 2, 3).await;
        let _third = upgrade(&tier, 2).await;
        let _of_third = connect(&tier, &["f"]).await;
        wait_counted(&tier, 1, 5).await;
        of_first.truncate(1);
        wait_counted(&tier, 1, 3).await;
        drop((of_first, of_second));
        wait_counted(&tier, 1, 0).await;
    }
}

/// Runs a command that succeeds, and returns its output.
async fn run(tier: &Tier, words: &[&str]) -> String {
    let output = tier.output(0, words).await;
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Replaces a text in the file of the first instance, and reloads.
async fn reload_with(tier: &Tier, from: &str, to: &str) {
    let text = std::fs::read_to_string(tier.folder().path().join("lb-0.toml")).unwrap();
    assert!(text.contains(from), "{from}");
    tier.folder().write("lb-0.toml", &text.replace(from, to));
    run(tier, &["reload", "--all"]).await;
}

/// Waits until the first instance has so many other members in this state.
async fn wait_state(tier: &Tier, state: &str, count: usize) {
    let read = async || {
        let members = tier.json(0, "/api/v1/members").await["members"].take();
        members.as_array().into_iter().flatten().filter(|one| one["state"] == state).count()
    };
    wait::for_watched_file(state, read, |found| *found == count).await;
}

/// Asserts that the commands which close clients fail at this instance, and name the old process.
async fn assert_missed(tier: &Tier, index: usize, emptied: &FakeBroker, name: &str) {
    let emptied = emptied.addr().to_string();
    for words in [["kick", "nobody"], ["ban", "192.0.2.1"], ["empty", &emptied]] {
        let output = tier.output(index, &words).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(name) && error.contains("SIGTERM"), "{words:?}: {output:?}");
        assert_eq!(output.status.code(), Some(1), "{words:?}: {output:?}");
    }
}

fn name_of(pid: u32) -> String {
    format!("the old process {pid} of lb-0")
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_an_old_process_closes_nobody_until_it_gets_sigterm() {
    let broker = broker().await;
    let mut tier = start(&[&broker], |_| {}).await;
    let mut clients = connect(&tier, &["a", "b"]).await;
    let _new = upgrade(&tier, 1).await;
    wait::until("it is replaced", || tier.log(0).contains("phase=\"draining\"")).await;
    wait_counted(&tier, 0, 2).await;
    let config = tier.json(0, "/api/v1/config").await;
    assert_eq!(config["instance"]["handover_drain"], "0s");
    assert_eq!(tier.json(0, "/api/v1/closing?tier").await["jobs"], json!([]));
    let status = run(&tier, &["status"]).await;
    assert!(status.contains(&format!("old process  {} (lb-0.old-", tier.pid(0))), "{status}");

    tier.signal(0, Signal::TERM);
    for client in &mut clients {
        client.closed().await.unwrap();
    }
    wait::until("the old process ends", || tier.has_ended(0)).await;
    assert!(!run(&tier, &["status"]).await.contains("old process"));
}

#[tokio::test(flavor = "multi_thread")]
async fn why_claims_to_remember_nothing_from_before_the_exit_of_an_old_process() {
    let broker = broker().await;
    let mut tier = start(&[&broker], |_| {}).await;
    let clients = connect(&tier, &["a"]).await;
    let _new = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 1).await;
    let left_at_ms = wall_ms();
    drop(clients);
    wait::until("the old process ends", || tier.has_ended(0)).await;
    wait_reach_after(&tier, left_at_ms).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn why_claims_to_remember_nothing_beside_an_old_process_that_it_cannot_ask() {
    let broker = broker().await;
    let tier = start(&[&broker], without_cluster).await;
    let _clients = connect(&tier, &["a"]).await;
    let _new = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 1).await;
    wait_reach_after(&tier, wall_ms()).await;
}

/// Waits until the first instance reports that its memory of ended connections begins later.
async fn wait_reach_after(tier: &Tier, unix_ms: u64) {
    let read = async || tier.json(0, "/api/v1/clients/a").await["memory"][0]["since_ms"].as_u64();
    wait::for_paced_work("a later reach", read, |since_ms| *since_ms > Some(unix_ms)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_of_a_listener_that_a_reload_has_renamed_are_no_old_process() {
    let broker = broker().await;
    let mut tier = start(&[&broker], without_cluster).await;
    let _of_old = connect(&tier, &["a"]).await;
    let _new = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 1).await;
    let _own = connect(&tier, &["b"]).await;
    reload_with(&tier, "listener-1", "renamed").await;
    tier.kill(0);
    wait_counted(&tier, 1, 0).await;
    run(&tier, &["kick", "nobody"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_cluster_commands_name_each_old_process_until_it_has_ended() {
    let (emptied, other) = (broker().await, broker().await);
    let mut tier = start(&[&emptied, &other], without_cluster).await;
    let _of_first = connect(&tier, &["a", "b"]).await;
    let mut second = upgrade(&tier, 1).await;
    let _of_second = connect(&tier, &["c"]).await;
    // The kernel's table then shows none of these clients on a listener.
    let move_listener = |text: &mut String| {
        *text = text.replace(&tier.mqtt(0).to_string(), &free_port().to_string());
    };
    let _third = upgrade_with(&tier, 2, move_listener).await;
    tier.wait_eligible(0, 2).await;
    let both = format!("{}, {}", name_of(tier.pid(0)), name_of(second.id()));
    assert_missed(&tier, 0, &emptied, &both).await;
    run(&tier, &["drain", "--wait", &emptied.addr().to_string()]).await;

    second.signal(Signal::TERM);
    second.wait_ended().await;
    assert_missed(&tier, 0, &emptied, &format!("from {}:", name_of(tier.pid(0)))).await;
    tier.kill(0);
    run(&tier, &["kick", "nobody"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_cluster_commands_know_of_an_old_process_that_has_outlived_a_restart() {
    let (emptied, other) = (broker().await, broker().await);
    let tier = start(&[&emptied, &other], without_cluster).await;
    let _clients = connect(&tier, &["a", "b"]).await;
    let mut second = upgrade(&tier, 1).await;
    wait::until("it is replaced", || tier.log(0).contains("new process took over")).await;
    second.signal(Signal::TERM);
    second.wait_ended().await;
    let _third = upgrade(&tier, 2).await;
    tier.wait_eligible(0, 2).await;
    wait_counted(&tier, 0, 2).await;
    assert_missed(&tier, 0, &emptied, "an old process of lb-0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_at_any_instance_name_a_suspended_old_process_but_not_a_killed_one() {
    let (emptied, other) = (broker().await, broker().await);
    let mut tier = start(&[&emptied, &other], |_| {}).await;
    tier.spawn(1, |_| {});
    tier.wait_members(0, 2).await;
    tier.wait_eligible(1, 2).await;
    let _clients = connect(&tier, &["a", "b"]).await;
    let _new = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 2).await;
    tier.signal(0, Signal::STOP);
    wait_state(&tier, "lost", 1).await;
    assert_missed(&tier, 1, &emptied, &name_of(tier.pid(0))).await;
    assert!((tier.metric(0, "tidegate_cluster_members").await - 1.0).abs() < 0.5);
    assert_eq!(tier.json(0, "/api/v1/status").await["old_process_unreachable"], true);
    let address = emptied.addr().to_string();
    for words in [&["undrain", &address][..], &["level", "--instances"], &["reload", "--all"]] {
        run(&tier, words).await;
    }

    tier.kill(0);
    let output = tier.output(1, &["kick", "nobody"]).await;
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn kick_and_ban_reach_all_old_processes_after_a_change_of_the_gossip_key() {
    let broker = broker().await;
    let tier = start(&[&broker], |_| {}).await;
    let mut clients = connect(&tier, &["a", "b"]).await;
    let _second = upgrade(&tier, 1).await;
    clients.extend(connect(&tier, &["c", "d"]).await);
    let _third = upgrade(&tier, 2).await;
    wait_counted(&tier, 0, 4).await;
    let former = std::fs::read_to_string(tier.folder().path().join("gossip.keys")).unwrap();
    let new = new_key();
    for keys in [format!("{former}\n{new}"), format!("{new}\n{former}"), new] {
        tier.folder().write("gossip.keys", &keys);
        run(&tier, &["reload", "--all"]).await;
    }
    let is_answered = async || tier.output(0, &["kick", "nobody"]).await.status.success();
    wait::for_watched_file("both have the key", is_answered, |is_answered| *is_answered).await;

    for (id, index) in [("a", 0), ("c", 2)] {
        run(&tier, &["kick", id]).await;
        clients[index].closed().await.unwrap();
    }
    run(&tier, &["ban", "127.0.0.0/8"]).await;
    for index in [1, 3] {
        clients[index].closed().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_process_that_has_missed_a_change_of_the_key_follows_the_file() {
    let broker = broker().await;
    let tier = start(&[&broker], |_| {}).await;
    let _clients = connect(&tier, &["a"]).await;
    let _new = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 1).await;
    tier.signal(0, Signal::STOP);
    tier.folder().write("gossip.keys", &new_key());
    run(&tier, &["reload"]).await;
    wait_state(&tier, "lost", 1).await;
    tier.signal(0, Signal::CONT);
    wait_state(&tier, "leaving", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_reaches_the_clients_of_a_pool_that_was_renamed_in_the_upgrade() {
    let (emptied, other) = (broker().await, broker().await);
    let tier = start(&[&emptied, &other], |_| {}).await;
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(tier.connect(0).await.unwrap());
    }
    let rename = |text: &mut String| *text = text.replace("pools.brokers", "pools.renamed");
    let _new = upgrade_with(&tier, 1, rename).await;
    tier.wait_eligible(0, 2).await;
    wait_counted(&tier, 0, 4).await;
    run(&tier, &["empty", &emptied.addr().to_string()]).await;
    wait_counted(&tier, 0, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_moves_the_clients_of_an_old_process_to_a_broker_that_was_added_later() {
    let (first, added) = (broker().await, broker().await);
    // A connection without TLS would be offered to the new process again, and leave the run.
    let (authority, folder) = (Authority::new(), Folder::new());
    let Identity { cert_pem, key_pem } = authority.listener(&["localhost"]);
    let file = folder.write("server.pem", &(cert_pem + &key_pem));
    let tls = format!("tls = {{ cert = '{0}', key = '{0}' }}\nprotocol", file.display());
    let tier = start(&[&first], |text| *text = text.replace("protocol", &tls)).await;
    let dialer = Dialer::tls(tier.mqtt(0), "localhost", authority.client_config());
    let ids = ["a", "b", "c", "d"];
    let mut clients = connect_by(&dialer, &ids).await;
    let _new = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 4).await;
    reload_with(&tier, "endpoints = [", &format!("endpoints = [\"{}\", ", added.addr())).await;
    tier.wait_eligible(0, 2).await;
    let is_up = |line: &str| line.contains(&added.addr().to_string()) && line.contains("to=\"up\"");
    wait::until("the old process has the broker", || tier.log(0).lines().any(is_up)).await;

    let returning = async {
        let ends = clients.iter_mut().zip(ids).map(async |(client, id)| {
            client.closed().await.unwrap();
            id
        });
        let closed: Vec<_> = ends.collect::<FuturesUnordered<_>>().take(2).collect().await;
        connect_by(&dialer, &closed).await
    };
    let (output, _back) = tokio::join!(run(&tier, &["level"]), returning);
    assert!(output.contains("2 connections are being closed, on lb-0.old-"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_process_is_no_instance_and_no_problem_after_a_reload_has_changed_everything() {
    let (former, current) = (broker().await, broker().await);
    let tier = start(&[&former], |_| {}).await;
    let mut clients = connect(&tier, &["a", "b"]).await;
    let _new = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 2).await;
    reload_with(&tier, &former.addr().to_string(), &current.addr().to_string()).await;
    reload_with(&tier, "pools.brokers", "pools.renamed").await;
    reload_with(&tier, "listener-1", "renamed").await;
    tier.wait_eligible(0, 1).await;

    assert_eq!(tier.json(0, "/api/v1/problems?tier").await["problems"], json!([]));
    assert_eq!(tier.json(0, "/api/v1/status").await["members"], 1);
    assert!(tier.metric(0, "tidegate_cluster_members").await < 0.5);
    assert!(!run(&tier, &["members"]).await.contains("LISTENERS"));
    run(&tier, &["level", "--instances"]).await;
    for client in &mut clients {
        client.ping().await.unwrap();
    }
}

/// The old process has no connection left once it has closed its clients, because they have no
/// wills to hold.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on real time"]
async fn empty_counts_only_the_sessions_of_an_old_process_whose_clients_stay_away() {
    let (emptied, other) = (broker().await, broker().await);
    let mut tier = start(&[&emptied, &other], |text| {
        text.push_str("[goodbye]\nhold = \"5s\"\n");
    })
    .await;
    let spare = other.addr().to_string();
    assert!(tier.output(0, &["drain", &spare]).await.status.success());
    tier.wait_eligible(0, 1).await;
    let clients = connect(&tier, &["returns", "also-returns", "stays-away"]).await;
    assert!(tier.output(0, &["undrain", &spare]).await.status.success());
    let _new = upgrade(&tier, 1).await;
    tier.wait_eligible(0, 2).await;
    wait_counted(&tier, 0, 3).await;

    let address = emptied.addr().to_string();
    let words = ["empty", &address];
    let reconnect = async {
        for mut client in clients {
            client.closed().await.unwrap();
        }
        connect(&tier, &["returns", "also-returns"]).await
    };
    let (output, _back) = tokio::join!(tier.output(0, &words), reconnect);
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().unwrap_or_default();
    assert!(last.starts_with("1 persistent session at risk"), "{output:?}");
    wait::until("the old process ends", || tier.has_ended(0)).await;
}
