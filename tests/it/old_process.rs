//! The clients that an upgrade leaves with the old process count in the metrics, and in the result
//! of `empty`.

use crate::cluster::Tier;
use crate::planned_close::without_cluster;
use crate::running::{RunningBinary, free_port};
use crate::support::client::Client;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use rustix::process::Signal;
use std::time::Duration;

async fn broker() -> FakeBroker {
    FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap()
}

/// One instance, whose old processes keep their clients until those leave.
async fn start(brokers: &[&FakeBroker], edit: impl FnOnce(&mut String)) -> Tier {
    let endpoints: Vec<_> = brokers.iter().map(|broker| broker.addr().to_string()).collect();
    let mut tier = Tier::new(&format!("endpoints = {endpoints:?}"));
    tier.spawn(0, |text| {
        let instance = "workers = 1, handover = \"lb.sock\", handover_drain = \"0s\"";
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
    let mut clients = Vec::new();
    for id in ids {
        clients.push(Client::connect(&tier.dialer(0), &persistent(id)).await.unwrap());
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
    wait::for_value(&format!("the counts {expected:?}"), read, |counts| *counts == expected).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn empty_without_a_cluster_warns_of_the_clients_of_an_old_process() {
    let (emptied, other) = (broker().await, broker().await);
    let tier = start(&[&emptied, &other], without_cluster).await;
    let _clients = connect(&tier, &["a", "b"]).await;
    let _new = upgrade(&tier, 1).await;
    tier.wait_eligible(0, 2).await;
    wait_counted(&tier, 0, 2).await;
    assert_empty_warns(&tier, &emptied, "has 2 clients").await;
}

async fn assert_empty_warns(tier: &Tier, emptied: &FakeBroker, finding: &str) {
    let output = tier.output(0, &["empty", &emptied.addr().to_string()]).await;
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(warnings.contains(&format!("the old process of an upgrade {finding}")), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_warns_of_an_old_process_whose_clients_are_on_a_former_port() {
    let (emptied, other) = (broker().await, broker().await);
    let tier = start(&[&emptied, &other], without_cluster).await;
    let _clients = connect(&tier, &["a", "b"]).await;
    let move_listener = |text: &mut String| {
        let listener = &text[text.find("[[listeners]]").unwrap()..];
        let bind = listener.lines().find(|line| line.starts_with("bind")).unwrap();
        *text = text.replace(bind, &format!("bind = '{}'", free_port()));
    };
    let _new = upgrade_with(&tier, 1, move_listener).await;
    tier.wait_eligible(0, 2).await;
    assert_empty_warns(&tier, &emptied, "still runs").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_warns_of_an_old_process_that_has_outlived_its_successor() {
    let (emptied, other) = (broker().await, broker().await);
    let tier = start(&[&emptied, &other], without_cluster).await;
    let mut clients = connect(&tier, &["a", "b", "c"]).await;
    let mut second = upgrade(&tier, 1).await;
    wait_counted(&tier, 0, 3).await;
    let _third = upgrade(&tier, 2).await;
    tier.wait_eligible(0, 2).await;
    wait_counted(&tier, 0, 3).await;
    second.signal(Signal::TERM);
    second.wait_ended().await;
    // Only a count from after that end can show this.
    clients.pop();
    wait_counted(&tier, 0, 2).await;
    assert_empty_warns(&tier, &emptied, "has 2 clients").await;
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
        // A client without a will is closed at once. It is missed if it is back before the other
        // process has received its key.
        tokio::time::sleep(Duration::from_millis(500)).await;
        connect(&tier, &["returns", "also-returns"]).await
    };
    let (output, _back) = tokio::join!(tier.output(0, &words), reconnect);
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().unwrap_or_default();
    assert!(last.starts_with("1 persistent session at risk"), "{output:?}");
    wait::until("the old process ends", || tier.has_ended(0)).await;
}
