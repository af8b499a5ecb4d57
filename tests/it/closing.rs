//! The jobs that close connections: their shared rate, how they end, and what `empty` and `level`
//! wait for.
//!
//! A rate is tested by the least time that it takes, which a busy machine cannot shorten.

use crate::cluster::Tier;
use crate::live::run_cli;
use crate::manual_broker::fall_silent;
use crate::rig::http_request;
use crate::running::{BINARY, RunningBinary};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const SECOND: Duration = Duration::from_secs(1);

/// Clients that count how often they were closed.
#[derive(Default)]
struct Fleet {
    closed: Arc<AtomicUsize>,
    tasks: JoinSet<()>,
    comes_back: bool,
}

impl Fleet {
    async fn add(&mut self, dialer: &Dialer, connect: Connect) {
        let mut client = Client::connect(dialer, &connect).await.unwrap();
        let (dialer, closed, comes_back) =
            (dialer.clone(), Arc::clone(&self.closed), self.comes_back);
        self.tasks.spawn(async move {
            loop {
                while client.stream().read(&mut [0; 64]).await.is_ok_and(|bytes| bytes > 0) {}
                drop(client);
                closed.fetch_add(1, Relaxed);
                if !comes_back {
                    return;
                }
                // This fails when the test has ended.
                let Ok(again) = Client::connect(&dialer, &connect).await else {
                    return;
                };
                client = again;
            }
        });
    }

    /// Adds clients with the ids `PREFIX-0` and so on.
    async fn join(&mut self, dialer: &Dialer, prefix: &str, count: usize) {
        for number in 0..count {
            self.add(dialer, Connect::new(Version::V311, &format!("{prefix}-{number}"))).await;
        }
    }

    fn closed(&self) -> usize {
        self.closed.load(Relaxed)
    }

    async fn wait_closed(&self, count: usize) {
        wait::until("clients are closed", || self.closed() >= count).await;
    }
}

async fn brokers() -> [FakeBroker; 2] {
    let start = || FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve);
    [start().await.unwrap(), start().await.unwrap()]
}

async fn api(tier: &Tier, index: usize, method: &str, path: &str) -> (u16, Value) {
    let admin = tier.admin(index);
    let (status, body) = http_request(admin, method, &format!("/api/v1/{path}")).await;
    (status, serde_json::from_str(&body).unwrap())
}

async fn post(tier: &Tier, path: &str) -> Value {
    let (status, response) = api(tier, 0, "POST", path).await;
    assert_eq!(status, 200, "{path}: {response}");
    response
}

/// Polls a route of the first member.
async fn wait_for(
    tier: &Tier,
    path: &str,
    timeout: Duration,
    is: impl Fn(&Value) -> bool,
) -> Value {
    let began = Instant::now();
    loop {
        let (_, response) = api(tier, 0, "GET", path).await;
        if is(&response) {
            return response;
        }
        assert!(began.elapsed() < timeout, "{path}: {response}");
        sleep(SECOND / 20).await;
    }
}

/// Starts members in front of two brokers. The second is drained, so that all clients go to the
/// first.
async fn start(members: usize, brokers: [SocketAddr; 2], more: &str) -> Tier {
    let [first, second] = brokers;
    let mut tier = Tier::new(&format!("endpoints = [\"{first}\", \"{second}\"]\n{more}"));
    for index in 0..members {
        tier.spawn(index, |text| {
            let handover =
                format!("workers = 1, handover = \"{index}.sock\", handover_drain = \"0s\"");
            *text = text.replace("workers = 1", &handover).replace("rate = 1000000", "rate = 10");
        });
    }
    for index in 0..members {
        tier.wait_members(index, members as u64).await;
        tier.wait_eligible(index, 2).await;
    }
    set_drain(&tier, members, second, true).await;
    tier
}

async fn set_drain(tier: &Tier, members: usize, broker: SocketAddr, is_on: bool) {
    post(tier, &format!("endpoints/{broker}/{}", if is_on { "drain" } else { "undrain" })).await;
    for index in 0..members {
        tier.wait_eligible(index, if is_on { 1 } else { 2 }).await;
    }
}

/// The first broker has `count` clients of the last member, and the second has none.
async fn tilted(members: usize, count: usize, fleet: &mut Fleet) -> (Tier, [FakeBroker; 2]) {
    let brokers = brokers().await;
    let tier = start(members, brokers.each_ref().map(FakeBroker::addr), "").await;
    fleet.join(&tier.dialer(members - 1), "c", count).await;
    set_drain(&tier, members, brokers[1].addr(), false).await;
    (tier, brokers)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_shown_and_leaves_no_mark_when_it_is_called_off() {
    let mut fleet = Fleet::default();
    let (mut tier, [broker, _other]) = tilted(2, 60, &mut fleet).await;
    let address = broker.addr();
    post(&tier, &format!("endpoints/{address}/empty?rate=1")).await;
    fleet.wait_closed(1).await;
    let has_job = |now: &Value| !now["jobs"][0].is_null();
    let closing = wait_for(&tier, "closing?tier", wait::DEADLINE, has_job).await;
    let (_, status) = run_cli(&tier, 1, &["status"]);
    let left = tier.metric(1, "tidegate_closing_connections{cause=\"empty\"}").await;
    set_drain(&tier, 2, address, false).await;
    wait_for(&tier, "closing?tier", wait::DEADLINE, |now| now["jobs"][0].is_null()).await;
    let counts_the_rest =
        |pools: &Value| pools["pools"][0]["cluster_connections"] == 60 - fleet.closed();
    wait_for(&tier, "pools", wait::DEADLINE, counts_the_rest).await;

    let (closed, folder) = (fleet.closed(), tier.folder().path());
    let _new = RunningBinary::start_with_log(&folder.join("lb-1.toml"), &folder.join("new.log"));
    wait::until("the old process ends", || tier.has_ended(1)).await;
    assert_eq!(fleet.closed(), closed, "the others have moved to the new process");

    let job = &closing["jobs"][0];
    let shown =
        ["instance", "cause", "pool", "target", "reason"].map(|key| job[key].as_str().unwrap());
    assert_eq!(shown, ["lb-1", "empty", "brokers", &address.to_string(), "emptied"]);
    assert_eq!(job["left"].as_u64().unwrap() + job["closed"].as_u64().unwrap(), 60);
    assert!(status.contains(&format!("empty {address} in pool brokers: ")), "{status}");
    assert!((1.0..60.0).contains(&left), "{left}");
}

#[tokio::test]
async fn repeated_requests_and_further_jobs_gain_no_speed() {
    let mut fleet = Fleet::default();
    let (tier, [broker, _other]) = tilted(1, 30, &mut fleet).await;
    let began = Instant::now();
    for _ in 0..5 {
        post(&tier, &format!("endpoints/{}/empty", broker.addr())).await;
        post(&tier, "clients/127.0.0.0%2F8/kick").await;
    }
    fleet.wait_closed(30).await;
    assert!(began.elapsed() >= 5 * SECOND / 2, "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_repeated_kick_spares_the_clients_that_have_come_back() {
    let mut fleet = Fleet { comes_back: true, ..Fleet::default() };
    let (tier, _brokers) = tilted(1, 60, &mut fleet).await;
    post(&tier, "clients/127.0.0.0%2F8/kick?rate=2").await;
    fleet.wait_closed(3).await;
    let left = post(&tier, "clients/127.0.0.0%2F8/kick?rate=1000").await["connections"].take();
    assert!(left.as_u64().unwrap() <= 57, "{left}");
    fleet.wait_closed(60).await;
    wait_for(&tier, "closing", wait::DEADLINE, |now| now["jobs"][0].is_null()).await;
    assert_eq!(fleet.closed(), 60);
}

#[tokio::test]
async fn the_members_share_the_rate_for_a_broker_that_is_down() {
    // Its connections stay open when it stops listening, and its host falls silent.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, [other, _]) = (listener.local_addr().unwrap(), brokers().await);
    let (mut tasks, listening) = (JoinSet::new(), CancellationToken::new());
    let end = listening.clone();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Some(Ok((mut stream, _))) = end.run_until_cancelled(listener.accept()).await {
            let end = end.clone();
            connections.spawn(async move {
                while let Some(Ok(1..)) = end.run_until_cancelled(stream.read(&mut [0; 64])).await {
                    stream.write_all(b"\x20\x02\0\0").await.ok();
                }
                if end.is_cancelled() {
                    fall_silent(&stream);
                    std::future::pending::<()>().await;
                }
            });
        }
        drop(listener);
        connections.join_all().await;
    });
    let health =
        "health = { probe = \"tcp\", interval = \"100ms\", fast_interval = \"100ms\", fall = 1 }";
    let tier = start(
        3,
        [address, other.addr()],
        &format!("on_down = \"close\"\non_down_grace = \"0s\"\n{health}"),
    )
    .await;
    let mut fleet = Fleet::default();
    for index in 0..3 {
        fleet.join(&tier.dialer(index), &format!("m{index}"), 15).await;
    }
    set_drain(&tier, 3, other.addr(), false).await;
    let began = Instant::now();
    listening.cancel();
    fleet.wait_closed(45).await;
    assert!(began.elapsed() >= 3 * SECOND, "{:?}", began.elapsed());
}

/// The member reads the drain, the request and the end of the drain together.
#[tokio::test]
#[ignore = "depends on real time"]
async fn undrain_stops_an_empty_on_a_member_that_has_stalled() {
    let mut fleet = Fleet::default();
    let (tier, [broker, _other]) = tilted(2, 60, &mut fleet).await;
    let [empty, undrain] =
        ["empty", "undrain"].map(|verb| format!("endpoints/{}/{verb}", broker.addr()));
    tier.signal(1, Signal::STOP);
    tokio::join!(post(&tier, &empty), async {
        wait_for(&tier, "drains", wait::DEADLINE, |now| now["drains"] != json!([])).await;
        post(&tier, &undrain).await;
        sleep(SECOND / 10).await;
        tier.signal(1, Signal::CONT);
    });
    // Time for ten closes, if the member went on.
    sleep(2 * SECOND).await;
    wait_for(&tier, "closing?tier", wait::DEADLINE, |now| now["jobs"][0].is_null()).await;
    assert!(fleet.closed() < 5, "{}", fleet.closed());
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_succeeds_only_when_all_members_have_answered() {
    let mut fleet = Fleet::default();
    let (tier, [broker, _other]) = tilted(3, 5, &mut fleet).await;
    let address = broker.addr().to_string();
    let counts_all = |pools: &Value| pools["pools"][0]["cluster_connections"] == 5;
    wait_for(&tier, "pools", wait::DEADLINE, counts_all).await;
    tier.signal(1, Signal::STOP);
    tier.signal(2, Signal::STOP);
    tier.wait_members(0, 1).await;
    let (is_ok, output) = run_cli(&tier, 0, &["empty", &address, "--timeout", "2s"]);
    assert!(!is_ok && output.contains("; lb-2 does not answer"), "{output}");
    assert!(output.contains("; lb-1 does not answer"), "it may have got clients since: {output}");
    tier.signal(1, Signal::CONT);
    tier.signal(2, Signal::CONT);
    let (is_ok, output) = run_cli(&tier, 0, &["empty", &address, "--timeout", "30s"]);
    assert!(is_ok, "{output}");
    fleet.wait_closed(5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_waits_for_clients_with_kept_sessions_and_counts_those_that_stay_away() {
    let brokers = brokers().await;
    let tier = start(2, brokers.each_ref().map(FakeBroker::addr), "[goodbye]\nhold = \"5s\"").await;
    let kept = |id| Connect { clean: false, ..Connect::new(Version::V311, id) };
    let mut fleet = Fleet::default();
    for connect in [kept("back"), kept("away"), Connect::new(Version::V311, "clean")] {
        fleet.add(&tier.dialer(1), connect).await;
    }
    set_drain(&tier, 2, brokers[1].addr(), false).await;
    let mut command = Command::new(BINARY);
    command.args(["empty", &brokers[0].addr().to_string(), "--admin", &tier.admin(0).to_string()]);
    let began = Instant::now();
    let emptying = tokio::task::spawn_blocking(move || command.output().unwrap());
    fleet.wait_closed(3).await;
    brokers[0].wait_open(0).await;
    let _back = Client::connect(&tier.dialer(0), &kept("back")).await.unwrap();
    let output = emptying.await.unwrap();
    assert!(output.status.success() && began.elapsed() >= 5 * SECOND, "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().last().unwrap().starts_with("1 persistent session at risk"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_waits_for_the_connections_of_a_renamed_pool() {
    let mut fleet = Fleet::default();
    let (tier, [broker, _other]) = tilted(1, 20, &mut fleet).await;
    let path = tier.folder().path().join("lb-0.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let text = text.replace("pools.brokers", "pools.renamed");
    std::fs::write(&path, text.replace("grace = \"0s\"", "grace = \"20s\"")).unwrap();
    tier.signal(0, Signal::HUP);
    wait_for(&tier, "pools", wait::DEADLINE, |pools| pools["pools"][0]["name"] == "renamed").await;
    tier.wait_eligible(0, 2).await;
    let (is_ok, output) = run_cli(&tier, 0, &["empty", &broker.addr().to_string(), "--rate", "5"]);
    assert!(is_ok && fleet.closed() == 20, "{} closed: {output}", fleet.closed());
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_for_one_pool_leaves_the_clients_of_another_on_all_members() {
    let [broker, _other] = brokers().await;
    let endpoints = format!("endpoints = [\"{}\"]", broker.addr());
    let mut tier = Tier::new(&endpoints);
    let port = crate::ports::claim();
    let second = SocketAddr::from((tier.ip(1), port));
    for index in 0..2 {
        let ip = tier.ip(index);
        let more = format!(
            "[pools.second]\n{endpoints}\n[[listeners]]\nbind = \"{ip}:{port}\"\npool = \"second\"\n"
        );
        tier.spawn(index, |text| {
            *text = text.replace("protocol =", "pool = \"brokers\"\nprotocol =") + &more;
        });
    }
    tier.wait_members(0, 2).await;
    tier.wait_eligible(1, 1).await;
    let (mut emptied, mut staying) = (Fleet::default(), Fleet::default());
    emptied.join(&tier.dialer(1), "emptied", 1).await;
    staying.join(&Dialer::plain(second), "staying", 1).await;
    let address = broker.addr().to_string();
    for command in
        [&["drain", &address, "--force"][..], &["empty", &address, "--force", "--pool", "brokers"]]
    {
        let (is_ok, output) = run_cli(&tier, 0, command);
        assert!(is_ok, "{output}");
    }
    emptied.wait_closed(1).await;
    assert_eq!(staying.closed(), 0);
}

/// Lets the second broker refuse clients until it is ejected, and waits until it is half-open.
async fn make_half_open(tier: &Tier, broker: &FakeBroker) {
    let state = |pools: &Value| {
        let mut endpoints = pools["pools"][0]["endpoints"].as_array().unwrap().iter();
        endpoints.find(|one| one["address"] == broker.addr().to_string()).unwrap()["state"].clone()
    };
    broker.set(Script::Connack(3));
    for number in 0.. {
        assert!(number < 200, "it is not ejected");
        let connect = Connect::new(Version::V311, &format!("refused-{number}"));
        drop(Client::connect(&tier.dialer(0), &connect).await);
        if state(&api(tier, 0, "GET", "pools").await.1) != "up" {
            break;
        }
        // It must have accepted nobody for 5 s.
        sleep(Duration::from_millis(50)).await;
    }
    broker.set(Script::Serve);
    wait_for(tier, "pools", wait::DEADLINE, |pools| state(pools) == "half_open").await;
}

const SHORT_EJECTION: &str = "outlier = { ejection = \"1s\" }\nhealth = { probe = \"tcp\" }";

#[tokio::test(flavor = "multi_thread")]
async fn level_gets_past_a_half_open_broker_at_the_first_call() {
    let (brokers, mut fleet) = (brokers().await, Fleet { comes_back: true, ..Fleet::default() });
    let tier = start(1, brokers.each_ref().map(FakeBroker::addr), SHORT_EJECTION).await;
    fleet.join(&tier.dialer(0), "c", 20).await;
    set_drain(&tier, 1, brokers[1].addr(), false).await;
    make_half_open(&tier, &brokers[1]).await;
    let (is_ok, output) = run_cli(&tier, 0, &["level"]);
    assert!(is_ok && output.contains("10 connections are being closed"), "{output}");
    // After its failed logins, the broker has only every second turn until it accepts a client. So
    // the first client may return to the other one.
    let is_level = || matches!(brokers.each_ref().map(FakeBroker::open), [10, 10] | [11, 9]);
    wait::until("they are level", || fleet.closed() == 10 && is_level()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_refuses_a_pool_that_takes_its_brokers_in_turn() {
    let (brokers, mut fleet) = (brokers().await, Fleet::default());
    let tier = start(1, brokers.each_ref().map(FakeBroker::addr), "policy = 'round-robin'").await;
    fleet.join(&tier.dialer(0), "c", 20).await;
    set_drain(&tier, 1, brokers[1].addr(), false).await;
    let (is_ok, output) = run_cli(&tier, 0, &["level"]);
    assert!(!is_ok && output.contains("policy round-robin"), "{output}");
    assert_eq!(fleet.closed(), 0);
}

#[tokio::test]
async fn level_sends_no_client_to_a_half_open_broker_that_affinity_would_send_back() {
    let (brokers, mut fleet) = (brokers().await, Fleet::default());
    let more = format!("affinity = \"client-id\"\n{SHORT_EJECTION}");
    let tier = start(1, brokers.each_ref().map(FakeBroker::addr), &more).await;
    set_drain(&tier, 1, brokers[1].addr(), false).await;
    let mut at_home = Vec::new();
    for number in 0..40 {
        let connect = Connect::new(Version::V311, &format!("device-{number}"));
        let client = Client::connect(&tier.dialer(0), &connect).await.unwrap();
        let (_, found) = api(&tier, 0, "GET", &format!("clients/{}", connect.client_id)).await;
        if found["clients"][0]["endpoint"] == brokers[0].addr().to_string() {
            at_home.push(connect);
        }
        client.disconnect().await.unwrap();
        wait_for(&tier, "status", wait::DEADLINE, |status| status["connections"] == 0).await;
    }
    set_drain(&tier, 1, brokers[1].addr(), true).await;
    for connect in at_home.drain(..4) {
        fleet.add(&tier.dialer(0), connect).await;
    }
    set_drain(&tier, 1, brokers[1].addr(), false).await;
    make_half_open(&tier, &brokers[1]).await;
    for expected in [200, 409] {
        let (status, response) = api(&tier, 0, "POST", "pools/brokers/level").await;
        assert_eq!(status, expected, "{response}");
    }
    wait_for(&tier, "closing", wait::DEADLINE, |now| now["jobs"][0]["phase"] == "awaiting_clients")
        .await;
    assert_eq!(fleet.closed(), 0);
}

/// The brake allows for 15 s of the rate and a twentieth of the pool, so this takes 17 s.
#[tokio::test]
async fn level_stops_when_clients_with_wills_stay_away() {
    let (brokers, mut fleet) = (brokers().await, Fleet::default());
    let tier = start(1, brokers.each_ref().map(FakeBroker::addr), "[goodbye]\nhold = \"5m\"").await;
    for number in 0..80 {
        let will = Some(("status".to_owned(), b"offline".to_vec()));
        let connect = Connect { will, ..Connect::new(Version::V311, &format!("c-{number}")) };
        fleet.add(&tier.dialer(0), connect).await;
    }
    set_drain(&tier, 1, brokers[1].addr(), false).await;
    assert_eq!(post(&tier, "pools/brokers/level?rate=2").await["connections"], 40);
    let began = Instant::now();
    while !tier.log(0).contains("clients do not come back") {
        assert!(fleet.closed() < 40 && began.elapsed() < 60 * SECOND, "it has not stopped");
        sleep(SECOND / 10).await;
    }
    let (_, closing) = api(&tier, 0, "GET", "closing").await;
    assert_eq!(closing["jobs"][0]["phase"], "resting", "{closing}");
    assert!(closing["jobs"][0]["closed"].as_u64().unwrap() < 40, "{closing}");
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_slows_a_job_and_a_rate_above_it_wins_with_a_warning() {
    let brokers = brokers().await;
    let addresses = brokers.each_ref().map(FakeBroker::addr);
    let tier = start(1, addresses, "admission.connects_per_second = 5").await;
    let mut fleet = Fleet::default();
    fleet.join(&tier.dialer(0), "c", 12).await;
    set_drain(&tier, 1, addresses[1], false).await;
    let began = Instant::now();
    post(&tier, &format!("endpoints/{}/empty", addresses[0])).await;
    fleet.wait_closed(10).await;
    assert!(began.elapsed() >= 2 * SECOND, "{:?}", began.elapsed());

    let broker = addresses[0].to_string();
    for [command, target] in [["empty", &broker], ["kick", "c-0"], ["level", "brokers"]] {
        for (rate, warns) in [("5", true), ("4", false)] {
            let (_, text) = run_cli(&tier, 0, &[command, target, "--rate", rate]);
            assert_eq!(text.contains("above the 4 a second that admission"), warns, "{text}");
        }
    }
}

/// Runs `level --rules` towards a broker that denies everyone. Returns the command's error.
async fn migrate_without_passwords(
    fleet: &mut Fleet,
    count: usize,
) -> (Tier, [FakeBroker; 2], String) {
    let start = |script| FakeBroker::start("127.0.0.1:0".parse().unwrap(), script);
    let brokers = [start(Script::Serve).await.unwrap(), start(Script::Connack(5)).await.unwrap()];
    let [old, new] = brokers.each_ref().map(FakeBroker::addr);
    let mut tier = Tier::new(&format!("endpoints = [\"{old}\"]"));
    tier.spawn(0, |text| {
        *text = text.replacen("[[listeners]]", "[[listeners]]\npool = 'brokers'", 1)
            + &format!("\n[pools.new]\nendpoints = [\"{new}\"]\n");
    });
    wait::until_async("it is ready", async || tier.output(0, &["status"]).await.status.success())
        .await;
    fleet.join(&tier.dialer(0), "c", count).await;
    reroute(&tier, "'brokers'", "'new'").await;
    let address = tier.admin(0).to_string();
    let output = tokio::task::spawn_blocking(move || {
        Command::new(BINARY).args(["level", "--rules", "--admin", &address]).output()
    })
    .await
    .unwrap()
    .unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    (tier, brokers, String::from_utf8(output.stderr).unwrap())
}

async fn reroute(tier: &Tier, from: &str, to: &str) {
    let file = tier.folder().path().join("lb-0.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
    post(tier, "reload").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on real time"]
async fn a_migration_pauses_for_denied_clients_and_ends_with_its_rollback() {
    let mut fleet = Fleet { comes_back: true, ..Fleet::default() };
    let (tier, _brokers, error) = migrate_without_passwords(&mut fleet, 20).await;
    assert!(error.contains("is paused"), "{error}");
    reroute(&tier, "'new'", "'brokers'").await;
    wait_for(&tier, "closing", 10 * SECOND, |view| view["jobs"] == json!([])).await;
    assert_eq!(fleet.closed(), 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "depends on real time"]
async fn a_migration_that_is_too_small_to_pause_still_fails_for_denied_clients() {
    let mut fleet = Fleet { comes_back: true, ..Fleet::default() };
    let (.., error) = migrate_without_passwords(&mut fleet, 3).await;
    assert!(error.contains("3 of 3 closed clients were denied"), "{error}");
}
