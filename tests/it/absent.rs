//! Members that should be there, and what the commands do about one that is silent, deaf or
//! removed.

use crate::cluster::{Tier, new_key};
use crate::support::dns::DnsServer;
use crate::support::fake::{FakeBroker, Script};
use crate::support::wait;
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::Value;
use std::time::Duration;

/// Two brokers, so that one can be drained. Returns the address of the first.
async fn new_tier() -> (Vec<FakeBroker>, String, Tier) {
    let start = || FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve);
    let brokers = vec![start().await.unwrap(), start().await.unwrap()];
    let [first, second] = [0, 1].map(|index| brokers[index].addr().to_string());
    let tier = Tier::new(&format!("endpoints = [\"{first}\", \"{second}\"]"));
    (brokers, first, tier)
}

async fn wait_formed(tier: &Tier) {
    tier.wait_members(0, 3).await;
    tier.wait_eligible(0, 2).await;
}

async fn wait_for_third(tier: &Tier, is: impl Fn(&Value) -> bool) {
    let third = async || tier.json(0, "/api/v1/members").await["members"][2].clone();
    wait::for_value("the state of lb-2", third, is).await;
}

async fn wait_for_problem(tier: &Tier, cause: &str, level: &str) {
    let problems = async || tier.json(0, "/api/v1/problems?tier").await["problems"].clone();
    wait::for_value(cause, problems, |all| all[0]["cause"] == cause && all[0]["level"] == level)
        .await;
}

/// The commands that need each member now.
fn immediate(broker: &str) -> Vec<String> {
    let waiting = ["drain --wait", "empty"].map(|verb| format!("{verb} {broker} --timeout 5s"));
    let others = [
        "kick meter-7",
        "level",
        "level --rules",
        "level --instances",
        "reload --all",
        "reload --all --check",
    ];
    others.map(String::from).into_iter().chain(waiting).collect()
}

/// The orders that the tier keeps for a member that returns. Each of the two lists can run at once.
fn orders(broker: &str) -> [Vec<String>; 2] {
    let ban = "ban 192.0.2.1".to_owned();
    [
        vec![
            format!("drain {broker}"),
            format!("weight {broker} 2"),
            format!("max {broker} 9"),
            ban,
        ],
        vec![format!("undrain {broker}"), "unban 192.0.2.1".to_owned()],
    ]
}

/// Each command has to end with this code, and to name lb-2 on stderr.
async fn check(tier: &Tier, commands: &[String], code: i32) {
    join_all(commands.iter().map(async |command| {
        let output = tier.output(0, &command.split(' ').collect::<Vec<_>>()).await;
        let is_named = String::from_utf8_lossy(&output.stderr).contains("lb-2");
        assert!(output.status.code() == Some(code) && is_named, "{command}: {output:?}");
    }))
    .await;
}

async fn members_line(tier: &Tier, name: &str) -> Vec<String> {
    let table = String::from_utf8(tier.output(0, &["members"]).await.stdout).unwrap();
    let line = table.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    line.split_whitespace().map(String::from).collect()
}

#[tokio::test]
async fn commands_fail_for_a_silent_member_and_orders_wait_for_it() {
    let (_brokers, broker, mut tier) = new_tier().await;
    for index in 0..3 {
        tier.spawn(index, |_| {});
    }
    wait_formed(&tier).await;
    tier.signal(2, Signal::STOP);
    wait_for_third(&tier, |member| member["state"] == "lost").await;
    assert_eq!(members_line(&tier, "lb-2").await[2..4], ["lost", "?"]);
    for commands in orders(&broker) {
        check(&tier, &commands, 0).await;
    }
    check(&tier, &["level --dry-run", "level --instances --dry-run"].map(String::from), 0).await;
    check(&tier, &immediate(&broker), 1).await;
    tier.signal(2, Signal::CONT);
}

#[tokio::test]
async fn commands_fail_for_a_member_that_was_lost_before_the_asked_instance_started() {
    let (_brokers, broker, mut tier) = new_tier().await;
    let (second, third) = (format!("\"{}\"]", tier.gossip(1)), tier.gossip(2));
    let all_seeds =
        |text: &mut String| *text = text.replace(&second, &format!("\"{third}\", {second}"));
    tier.spawn(1, all_seeds);
    tier.spawn(2, all_seeds);
    tier.wait_members(1, 2).await;
    tier.signal(2, Signal::STOP);
    let problems = async || tier.json(1, "/api/v1/problems").await.to_string();
    wait::for_value("the loss", problems, |all| all.contains("instance_lost")).await;
    tier.spawn(0, all_seeds);
    tier.wait_members(0, 2).await;
    tier.wait_eligible(0, 2).await;
    let commands = immediate(&broker).into_iter().map(|line| line.replace("5s", "1m"));
    for command in commands.filter(|command| !command.starts_with("level")) {
        check(&tier, &[command], 1).await;
    }
    tier.signal(2, Signal::CONT);
}

/// A seed that has not answered may be a member that was lost before this instance started.
#[tokio::test]
async fn commands_warn_of_a_seed_that_has_not_answered_yet() {
    let (_brokers, _, mut tier) = new_tier().await;
    tier.spawn(0, |_| {});
    tier.wait_eligible(0, 2).await;
    let seed = tier.gossip(1).to_string();
    let members = async || tier.json(0, "/api/v1/members").await;
    // On a slow machine it is missing by now.
    let is_known = |all: &Value| all["awaited"][0] == seed || all["missing"][0]["address"] == seed;
    wait::for_value("the seed", members, is_known).await;
    let output = tier.output(0, &["ban", "192.0.2.1"]).await;
    let is_named = String::from_utf8_lossy(&output.stderr).contains(&seed);
    assert!(output.status.success() && is_named, "{output:?}");
}

/// lb-2 lacks the key with which the others encrypt, and they have its key.
#[tokio::test]
async fn a_deaf_member_is_a_problem_keeps_its_count_and_fails_every_command() {
    let (_brokers, broker, mut tier) = new_tier().await;
    let old = new_key();
    tier.folder().write("gossip.keys", &format!("{}\n{old}", new_key()));
    tier.folder().write("old.keys", &old);
    tier.spawn(0, |_| {});
    tier.spawn(1, |_| {});
    tier.spawn(2, |text| *text = text.replace("gossip.keys", "old.keys"));
    wait_formed(&tier).await;
    tier.wait_eligible(2, 2).await;
    let _client = tier.connect(2).await.unwrap();
    wait_for_third(&tier, |member| member["deaf"] == true && member["connections"] == 1).await;
    wait_for_problem(&tier, "instance_deaf", "warn").await;
    assert_eq!(members_line(&tier, "lb-2").await[2], "deaf");
    for commands in orders(&broker) {
        check(&tier, &commands, 1).await;
    }
    check(&tier, &immediate(&broker), 1).await;
}

/// Starts the instances with a name as their seed. The third one crashes, and leaves DNS.
async fn crash_and_leave_dns(tier: &mut Tier) -> DnsServer {
    let dns = DnsServer::start(([127, 0, 0, 1], 0).into()).await.unwrap();
    let addresses = [0, 1, 2].map(|index| tier.ip(index));
    dns.set_a("tier.test", addresses.to_vec(), 1);
    let written = tier.seeds();
    let by_name = format!("\"dns+a://tier.test:{}\"", tier.gossip(0).port());
    let servers = format!("dns = {{ servers = [\"{}\"], ttl_floor = \"1s\" }}\n", dns.addr());
    for index in 0..3 {
        tier.spawn(index, |text| {
            *text = servers.clone() + &text.replace(&written, &by_name);
        });
        // An instance that joins in the moment of a crash would count as the replacement.
        tier.wait_members(0, index as u64 + 1).await;
    }
    wait_formed(tier).await;
    tier.kill(2);
    wait_for_third(tier, |member| member["state"] == "lost").await;
    wait_for_problem(tier, "instance_lost", "error").await;
    dns.set_a("tier.test", addresses[..2].to_vec(), 1);
    wait_for_third(tier, |member| member["removed"] == true).await;
    wait_for_problem(tier, "instance_lost", "warn").await;
    dns
}

#[tokio::test]
async fn a_lost_member_is_lacking_until_one_with_a_new_name_has_joined() {
    let (_brokers, _, mut tier) = new_tier().await;
    let dns = crash_and_leave_dns(&mut tier).await;
    let lacking = "tidegate_cluster_lacking_members";
    assert!(tier.metric(0, lacking).await > 0.5);
    dns.set_a("tier.test", [0, 1, 2].map(|index| tier.ip(index)).to_vec(), 1);
    tier.spawn(2, |text| *text = text.replace("\"lb-2\"", "\"lb-new\""));
    wait::until_async("it is replaced", async || tier.metric(0, lacking).await < 0.5).await;
    assert!(tier.metric(0, "tidegate_cluster_members{state=\"lost\"}").await > 0.5);
}

#[tokio::test]
async fn commands_only_warn_of_a_lost_member_that_dns_no_longer_lists() {
    let (_brokers, broker, mut tier) = new_tier().await;
    let _dns = crash_and_leave_dns(&mut tier).await;
    let listed = String::from_utf8(tier.output(0, &["clients"]).await.stdout).unwrap();
    assert!(!listed.contains("lb-2"), "{listed}");
    let commands = immediate(&broker).into_iter().map(|line| line.replace("5s", "1m"));
    for command in commands.filter(|command| !command.starts_with("reload")) {
        check(&tier, &[command], 0).await;
    }

    assert_eq!(members_line(&tier, "lb-2").await[2], "missing");
    check(&tier, &["reload --all".to_owned()], 0).await;
    wait_for_third(&tier, |member| member["removed"] == true && member["unreplaced"] == false)
        .await;
    let problems = tier.json(0, "/api/v1/problems").await.to_string();
    assert!(!problems.contains("instance_lost"), "{problems}");
    let (_, metrics) = crate::rig::get(tier.admin(0), "/metrics").await;
    assert!(metrics.contains("tidegate_cluster_members{state=\"lost\"} 0"), "{metrics}");
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_reload_of_all_goes_on_past_the_instance_that_it_dismisses() {
    let (_brokers, _, mut tier) = new_tier().await;
    for index in 0..3 {
        tier.spawn(index, |_| {});
    }
    wait_formed(&tier).await;
    tier.kill(1);
    wait_for_problem(&tier, "instance_lost", "error").await;
    let file = tier.folder().path().join("lb-0.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&tier.seeds(), &format!("\"{}\"", tier.gossip(2)))).unwrap();
    let output = tier.output(0, &["reload", "--all"]).await;
    assert!(String::from_utf8_lossy(&output.stdout).contains("lb-2: reloaded"), "{output:?}");
}

/// lb-1 listens on all addresses, so that it answers at a seed that it does not advertise, and
/// sends from yet another address.
#[tokio::test]
#[ignore = "depends on real time"]
async fn a_seed_is_missing_unless_a_member_answers_there() {
    let (_brokers, _, mut tier) = new_tier().await;
    let [first, second, third] = [0, 1, 2].map(|index| tier.gossip(index));
    let port = crate::ports::claim();
    let seeds = format!("\"{first}\", \"{third}\", \"{}:{port}\"", third.ip());
    let written = tier.seeds();
    tier.spawn(0, |text| *text = text.replace(&written, &seeds));
    let bind = format!("bind = \"0.0.0.0:{port}\", advertise = \"{}:{port}\"", second.ip());
    tier.spawn(1, |text| {
        *text = text.replace(&written, &seeds).replace(&format!("bind = \"{second}\""), &bind);
    });
    tier.wait_members(0, 2).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    wait_for_problem(&tier, "instance_missing", "warn").await;
    let missing = tier.json(0, "/api/v1/members").await["missing"].clone();
    assert!(missing[0]["address"] == third.to_string() && missing[1].is_null(), "{missing}");
    assert_eq!(members_line(&tier, &third.to_string()).await[2..4], ["missing", "?"]);
    let sample = format!("tidegate_cluster_seed_missing{{address=\"{third}\"}}");
    assert!(tier.metric(0, &sample).await > 0.0);
    let output = tier.output(0, &["reload", "--all"]).await;
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warning.contains("is missing"), "{output:?}");
}
