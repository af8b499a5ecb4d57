//! TLS clients stay in the old process of an upgrade, and the instance counts and closes them as
//! its own. `scripts/testbed.sh compare upgrades` compares all answers with a tier without upgrades.

use crate::cluster::Tier;
use crate::planned_close::without_cluster;
use crate::running::RunningBinary;
use crate::support::certs::{Authority, Identity};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

const TLS: &str = "tls = { cert = 'server', key = 'server', client_ca = 'ca' }";

const WITH_AND_WITHOUT_CLUSTER: [fn(&mut String); 2] = [|_| {}, without_cluster];

async fn broker() -> FakeBroker {
    FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap()
}

/// One instance with a listener for mutual TLS. `tier` has its first process.
struct Site {
    tier: Tier,
    ca: Authority,
    /// The processes that upgrades have started.
    later: Vec<RunningBinary>,
}

impl Site {
    async fn start(brokers: &[&FakeBroker], edit: impl FnOnce(&mut String)) -> Self {
        let endpoints: Vec<_> = brokers.iter().map(|broker| broker.addr().to_string()).collect();
        let mut tier = Tier::new(&format!("endpoints = {endpoints:?}"));
        let ca = Authority::new();
        let Identity { cert_pem, key_pem } = ca.listener(&["localhost"]);
        tier.folder().write("server", &(cert_pem + &key_pem));
        tier.folder().write("ca", &ca.cert_pem);
        tier.spawn(0, |text| {
            *text = text.replace("workers = 1", "workers = 1, handover = 'lb.sock'");
            *text = text.replace("access = \"off\"", "format = 'json'");
            *text = text.replace("protocol", &format!("name = 'devices'\n{TLS}\nprotocol"));
            edit(text);
        });
        tier.wait_eligible(0, brokers.len()).await;
        Self { tier, ca, later: Vec::new() }
    }

    /// Returns when the new process has the socket for the next upgrade.
    async fn upgrade(&mut self) {
        let folder = self.tier.folder().path();
        let log = folder.join(format!("later-{}.log", self.later.len()));
        let process = RunningBinary::start_with_log(&folder.join("lb-0.toml"), &log);
        process.wait_logged(1, "\"started\"").await;
        self.later.push(process);
    }

    fn edit(&self, from: &str, to: &str) {
        let text = std::fs::read_to_string(self.tier.folder().path().join("lb-0.toml")).unwrap();
        assert!(text.contains(from), "{from}");
        self.tier.folder().write("lb-0.toml", &text.replace(from, to));
    }

    async fn reload_with(&self, from: &str, to: &str) {
        self.edit(from, to);
        self.run(&["reload"]).await;
    }

    /// Each device has its number as the serial number of its certificate, and in its names.
    async fn connect(&self, numbers: impl IntoIterator<Item = u64>) -> Vec<Client> {
        let mut clients = Vec::new();
        for number in numbers {
            let name = format!("device-{number}");
            let config = self.ca.client_config_with(&self.ca.numbered_client(&name, number));
            let dialer = Dialer::tls(self.tier.mqtt(0), "localhost", config);
            let connect = Connect { clean: false, ..Connect::new(Version::V311, &name) };
            clients.push(Client::connect(&dialer, &connect).await.unwrap());
        }
        clients
    }

    /// Waits until the metrics show so many clients, of which `old` are in old processes.
    async fn wait_counted(&self, all: u32, old: u32) {
        let read = async || {
            // The manual's query for all clients.
            let all = self.tier.metric(0, "tidegate_connections_joined").await
                + self.tier.metric(0, "tidegate_old_process_connections").await;
            (all, self.tier.metric(0, "tidegate_old_process_clients").await)
        };
        let expected = (f64::from(all), f64::from(old));
        let what = format!("the counts {expected:?}");
        wait::for_paced_work(&what, read, |counts| *counts == expected).await;
    }

    /// Runs a command that succeeds, and returns its output.
    async fn run(&self, words: &[&str]) -> String {
        let output = self.tier.output(0, words).await;
        assert!(output.status.success(), "{words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The lines of the access log in the youngest process.
    fn ends(&self) -> Vec<Value> {
        let log = self.later.last().unwrap().log();
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.filter(|line| line["message"] == "connection closed").collect()
    }

    async fn wait_ends(&self, count: usize, reason: &str) {
        let read = async || self.ends().iter().filter(|end| end["reason"] == reason).count();
        wait::for_paced_work(reason, read, |found| *found == count).await;
    }
}

async fn wait_closed(clients: &mut [Client]) {
    for client in clients {
        client.closed().await.unwrap();
    }
}

async fn assert_served(clients: &mut [Client]) {
    for client in clients {
        client.ping().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_instance_counts_and_logs_the_clients_of_all_old_processes() {
    for edit in WITH_AND_WITHOUT_CLUSTER {
        let broker = broker().await;
        let mut site = Site::start(&[&broker], edit).await;
        let mut of_first = site.connect(1..=3).await;
        site.upgrade().await;
        let mut of_second = site.connect(4..=5).await;
        site.wait_counted(5, 3).await;
        site.upgrade().await;
        let _of_third = site.connect([6]).await;
        site.wait_counted(6, 5).await;
        let accepted = site.tier.metric(0, "tidegate_connections_accepted_total").await;
        assert_eq!(accepted.to_string(), "6");

        let before = site.tier.metric(0, "tidegate_client_sent_bytes_total").await;
        assert_served(&mut of_first).await;
        assert_served(&mut of_second).await;
        let read = async || site.tier.metric(0, "tidegate_client_sent_bytes_total").await - before;
        wait::for_value("five answers", read, |bytes| bytes.to_string() == "10").await;

        of_first.truncate(1);
        site.wait_counted(4, 3).await;
        drop((of_first, of_second));
        site.wait_counted(1, 0).await;
        wait::until("all ends are logged", || site.ends().len() == 5).await;
        assert_eq!(site.tier.metric(0, "tidegate_connections_closed_total").await.to_string(), "5");
        wait::until("the first process ends", || site.tier.has_ended(0)).await;
        assert!(site.later[0].wait_ended().await.success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_remembers_the_ends_from_before_two_upgrades() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], without_cluster).await;
    let mut clients = site.connect([1]).await;
    site.run(&["kick", "device-1"]).await;
    wait_closed(&mut clients).await;
    drop(clients);
    site.wait_counted(0, 0).await;
    site.upgrade().await;
    wait::until("the first process ends", || site.tier.has_ended(0)).await;
    site.upgrade().await;
    assert!(site.later[0].wait_ended().await.success());
    let why = site.run(&["why", "device-1"]).await;
    assert_eq!(why.matches("ago: kicked").count(), 1, "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_kick_and_bans_reach_all_old_processes() {
    for edit in WITH_AND_WITHOUT_CLUSTER {
        let broker = broker().await;
        let mut site = Site::start(&[&broker], edit).await;
        let mut clients = site.connect(1..=3).await;
        site.upgrade().await;
        clients.extend(site.connect(4..=6).await);
        site.upgrade().await;
        let listed = site.run(&["clients"]).await;
        assert_eq!(listed.lines().filter(|line| line.contains("device-")).count(), 6, "{listed}");

        for (words, index) in [
            (&["kick", "device-1"][..], 0),
            (&["kick", "device-4"], 3),
            (&["ban", "--cn", "device-2"], 1),
            (&["ban", "--id", "device-5"], 4),
        ] {
            site.run(words).await;
            clients[index].closed().await.unwrap();
        }
        let mut left: Vec<_> = clients.into_iter().skip(2).step_by(3).collect();
        assert_served(&mut left).await;
        site.run(&["ban", "127.0.0.0/8"]).await;
        wait_closed(&mut left).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_list_that_is_added_later_closes_the_clients_of_old_processes() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], |_| {}).await;
    let mut clients = site.connect(1..=3).await;
    site.upgrade().await;
    site.tier.folder().write("crl", &site.ca.revocation_list(&[1]));
    site.reload_with("client_ca = 'ca'", "client_ca = 'ca', crl = 'crl'").await;
    wait_closed(&mut clients[..1]).await;

    // A record is checked when it arrives.
    site.tier.folder().write("next.crl", &site.ca.revocation_list(&[1, 2]));
    site.edit("'crl'", "'next.crl'");
    site.upgrade().await;
    wait_closed(&mut clients[1..2]).await;
    assert_served(&mut clients[2..]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrades_close_no_client_that_is_exempt_from_a_ban() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], |_| {}).await;
    site.tier.folder().write("allowed", "127.0.0.0/8");
    site.reload_with("protocol", "allow_file = 'allowed'\nprotocol").await;
    let mut clients = site.connect(1..=2).await;
    site.run(&["ban", "127.0.0.0/8"]).await;
    site.reload_with("'devices'", "'renamed'").await;
    for _ in 0..3 {
        site.upgrade().await;
        let jobs = async || site.tier.json(0, "/api/v1/closing").await["jobs"].take();
        wait::for_value("the ban has seen all", jobs, |jobs| *jobs == json!([])).await;
        assert_served(&mut clients).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_waits_for_a_suspended_old_process_through_an_upgrade() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], without_cluster).await;
    let mut clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;
    site.tier.signal(0, Signal::STOP);
    assert!(!site.tier.output(0, &["kick", "device-1"]).await.status.success());
    site.upgrade().await;
    site.tier.signal(0, Signal::CONT);
    wait_closed(&mut clients[..1]).await;
    assert_served(&mut clients[1..]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retire_gives_a_suspended_old_process_no_orders_to_carry_out_at_once() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], without_cluster).await;
    let mut clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;
    site.tier.signal(0, Signal::STOP);
    assert_eq!(site.tier.output(0, &["retire"]).await.status.code(), Some(1));
    assert_eq!(site.tier.json(0, "/api/v1/closing").await["jobs"], json!([]));
    site.tier.signal(0, Signal::CONT);
    wait_closed(&mut clients).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hard_stop_logs_each_client_of_an_old_process_once() {
    let broker = broker().await;
    let patient = |text: &mut String| *text = text.replace("grace = \"0s\"", "grace = \"50s\"");
    let mut site = Site::start(&[&broker], patient).await;
    let _clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;
    // Signals that follow each other closely count as one.
    wait::until("the instance ends", || {
        site.later[0].signal(Signal::TERM);
        site.later[0].ended().is_some()
    })
    .await;
    wait::until("the old process ends", || site.tier.has_ended(0)).await;
    assert_eq!(site.ends().len(), 2);
    assert!(!site.tier.log(0).contains("connection closed"), "{}", site.tier.log(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_of_an_old_process_count_for_the_limit_of_their_source() {
    let broker = broker().await;
    let limit = "max_connections_per_address = 2\nprotocol";
    let mut site = Site::start(&[&broker], |text| *text = text.replace("protocol", limit)).await;
    let _clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;
    let config = site.ca.client_config_with(&site.ca.client("third"));
    let dialer = Dialer::tls(site.tier.mqtt(0), "localhost", config);
    assert!(Client::connect(&dialer, &Connect::new(Version::V311, "third")).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_an_old_process_closes_nobody_until_it_gets_sigterm() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], |_| {}).await;
    let mut clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;
    let mut own = site.connect([3]).await;
    assert_eq!(site.tier.json(0, "/api/v1/closing?tier").await["jobs"], json!([]));
    let status = site.run(&["status"]).await;
    let row = status.lines().find(|line| line.starts_with("old process")).unwrap();
    for part in [&site.tier.pid(0).to_string(), env!("CARGO_PKG_VERSION"), "2 clients"] {
        assert!(row.contains(part), "{status}");
    }

    site.tier.signal(0, Signal::TERM);
    wait_closed(&mut clients).await;
    drop(clients);
    wait::until("the old process ends", || site.tier.has_ended(0)).await;
    site.wait_counted(1, 0).await;
    let status = async || site.run(&["status"]).await;
    wait::for_value("it is not listed", status, |text| !text.contains("old process")).await;
    assert_served(&mut own).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retire_at_any_instance_ends_all_old_processes_and_closes_nobody_else() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], |_| {}).await;
    site.tier.spawn(1, |_| {});
    site.tier.wait_members(1, 2).await;
    assert_eq!(site.run(&["retire"]).await, "there is no old process\n");
    let mut clients = site.connect(1..=2).await;
    site.upgrade().await;
    clients.extend(site.connect([3]).await);
    site.upgrade().await;
    let mut own = site.connect([4]).await;
    site.wait_counted(4, 3).await;
    site.tier.wait_members(0, 2).await;

    let leave = async move { wait_closed(&mut clients).await };
    let (output, ()) = tokio::join!(site.tier.output(1, &["retire"]), leave);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.ends_with("ended 2 old processes, and closed 3 connections\n"), "{output:?}");
    assert!(output.status.success(), "{output:?}");
    assert!(site.later[0].wait_ended().await.success());
    wait::until("the first process ends", || site.tier.has_ended(0)).await;
    assert_served(&mut own).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_at_any_instance_name_a_suspended_old_process_but_not_a_killed_one() {
    let (emptied, other) = (broker().await, broker().await);
    let mut site = Site::start(&[&emptied, &other], |_| {}).await;
    site.tier.spawn(1, |_| {});
    site.tier.wait_members(0, 2).await;
    site.tier.wait_eligible(1, 2).await;
    let _clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;
    site.tier.wait_members(0, 2).await;
    site.tier.signal(0, Signal::STOP);
    let (address, pid) = (emptied.addr().to_string(), site.tier.pid(0));
    let name = format!("the old process {pid} of lb-0");
    for words in [
        &["kick", "device-1"][..],
        &["ban", "192.0.2.1"],
        &["level", "--rules"],
        &["empty", &address],
        &["retire"],
    ] {
        let output = site.tier.output(1, words).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(&name) && error.contains("SIGKILL"), "{words:?}: {output:?}");
        assert_eq!(output.status.code(), Some(1), "{words:?}: {output:?}");
    }
    assert_eq!(site.tier.json(0, "/api/v1/status").await["old_process_unreachable"], true);
    for words in [&["undrain", &address][..], &["reload", "--all"]] {
        site.run(words).await;
    }
    // Nor does it hold up the next upgrade.
    site.upgrade().await;
    let mut own = site.connect([3]).await;

    site.tier.kill(0);
    site.wait_counted(1, 0).await;
    site.run(&["kick", "nobody"]).await;
    assert_served(&mut own).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_of_a_killed_old_process_are_counted_as_closed() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], without_cluster).await;
    let _clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;
    site.tier.kill(0);
    site.wait_counted(0, 0).await;
    wait::until("both ends are logged", || site.ends().len() == 2).await;
    assert_eq!(site.tier.metric(0, "tidegate_endpoint_connections{").await.to_string(), "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_processes_close_their_clients_and_end_with_their_instance() {
    for signal in [Signal::TERM, Signal::KILL] {
        let broker = broker().await;
        let mut site = Site::start(&[&broker], |_| {}).await;
        let mut clients = site.connect(1..=2).await;
        site.upgrade().await;
        clients.extend(site.connect([3]).await);
        site.upgrade().await;
        site.wait_counted(3, 3).await;
        site.later[1].signal(signal);
        wait_closed(&mut clients).await;
        drop(clients);
        assert!(site.later[0].wait_ended().await.success());
        wait::until("the first process ends", || site.tier.has_ended(0)).await;
        if signal == Signal::TERM {
            assert!(site.later[1].wait_ended().await.success());
            site.wait_ends(3, "drained").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_upgrade_leaves_the_old_processes_with_their_instance() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], |_| {}).await;
    let mut clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.edit("'ca'", "'missing'");
    let folder = site.tier.folder().path();
    let mut failed =
        RunningBinary::start_with_log(&folder.join("lb-0.toml"), &folder.join("f.log"));
    assert!(!failed.wait_ended().await.success());
    site.wait_counted(2, 2).await;
    site.run(&["kick", "device-1"]).await;
    wait_closed(&mut clients[..1]).await;
    assert_served(&mut clients[1..]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_of_a_pool_that_is_removed_are_closed_as_without_an_upgrade() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], |_| {}).await;
    let mut clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.reload_with("pools.brokers", "pools.renamed").await;
    wait_closed(&mut clients).await;
    drop(clients);
    site.wait_counted(0, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_moves_the_clients_of_an_old_process_to_a_broker_that_was_added_later() {
    let (first, added) = (broker().await, broker().await);
    let mut site = Site::start(&[&first], |_| {}).await;
    let mut clients = site.connect(1..=4).await;
    site.upgrade().await;
    site.reload_with("endpoints = [", &format!("endpoints = [\"{}\", ", added.addr())).await;
    site.tier.wait_eligible(0, 2).await;

    let returning = async {
        let ends = clients.iter_mut().zip(1..).map(async |(client, number)| {
            client.closed().await.unwrap();
            number
        });
        let closed: Vec<_> = ends.collect::<FuturesUnordered<_>>().take(2).collect().await;
        site.connect(closed).await
    };
    let (output, _back) = tokio::join!(site.run(&["level"]), returning);
    assert!(output.contains("2 connections are being closed, on lb-0"), "{output}");
    assert!(!output.contains("old"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_that_an_old_process_ends_at_the_fallback_is_called_back() {
    let (main, standby) = (broker().await, broker().await);
    let fallback = |text: &mut String| {
        text.push_str(
            "fallback = 'standby'\nfallback_after = '100ms'\nfallback_return = '100ms'\n",
        );
        *text += &["[pools.standby]\nendpoints = ['", &standby.addr().to_string(), "']\n"].concat();
        *text = text.replace("protocol", "pool = 'brokers'\nprotocol");
    };
    let mut site = Site::start(&[&main], fallback).await;
    let (former, repaired) = (main.addr().to_string(), broker().await);
    main.stop().await;
    let mut early = site.connect([1]).await;
    let config = site.ca.client_config_with(&site.ca.client("late"));
    let mut late = Dialer::tls(site.tier.mqtt(0), "localhost", config).open().await.unwrap();
    site.edit(&former, &repaired.addr().to_string());
    site.upgrade().await;
    wait_closed(&mut early).await;
    drop(early);
    let _back = site.connect([1]).await;

    late.write_all(&Connect::new(Version::V311, "late").bytes()).await.unwrap();
    let is_closed = |end: &Value| end["client_id"] == "late" && end["pool"] == "standby";
    wait::for_paced_work("its end", async || site.ends(), |ends| ends.iter().any(is_closed)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_process_is_no_member_and_no_problem_after_its_listener_is_renamed() {
    let broker = broker().await;
    let mut site = Site::start(&[&broker], |_| {}).await;
    let mut clients = site.connect(1..=2).await;
    site.upgrade().await;
    site.reload_with("'devices'", "'renamed'").await;
    site.upgrade().await;
    site.wait_counted(2, 2).await;

    assert_eq!(site.tier.json(0, "/api/v1/problems?tier").await["problems"], json!([]));
    let members = site.tier.json(0, "/api/v1/members").await;
    assert_eq!(members["members"].as_array().unwrap().len(), 1, "{members}");
    site.run(&["level", "--instances"]).await;
    assert_served(&mut clients).await;
}

/// The old process has no connection left once it has closed its clients, because they have no
/// wills to hold.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on real time"]
async fn empty_counts_only_the_sessions_of_an_old_process_whose_clients_stay_away() {
    let (emptied, other) = (broker().await, broker().await);
    let hold = |text: &mut String| text.push_str("[goodbye]\nhold = \"5s\"\n");
    let mut site = Site::start(&[&emptied, &other], hold).await;
    let spare = other.addr().to_string();
    site.run(&["drain", &spare]).await;
    site.tier.wait_eligible(0, 1).await;
    let mut clients = site.connect(1..=3).await;
    site.run(&["undrain", &spare]).await;
    site.upgrade().await;
    site.tier.wait_eligible(0, 2).await;
    site.wait_counted(3, 3).await;

    let address = emptied.addr().to_string();
    let words = ["empty", &address];
    let reconnect = async {
        wait_closed(&mut clients).await;
        drop(clients);
        site.connect(1..=2).await
    };
    let (output, _back) = tokio::join!(site.tier.output(0, &words), reconnect);
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().unwrap_or_default();
    assert!(last.starts_with("1 persistent session at risk"), "{output:?}");
    wait::until("the old process ends", || site.tier.has_ended(0)).await;
}
