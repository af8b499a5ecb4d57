//! `tidegate reload --all` on a tier of real processes. A member of the last release is in
//! `scripts/testbed/acceptance/test_mixed_tier.py`.

use crate::cluster::Tier;
use crate::support::dns::DnsServer;
use crate::support::fake::{FakeBroker, Script};
use rustix::process::Signal;
use serde_json::Value;

async fn start() -> (FakeBroker, Tier) {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let tier = Tier::start(&format!("endpoints = [\"{}\"]", broker.addr()), 1).await;
    (broker, tier)
}

/// Replaces the last line of each file, which belongs to the pool.
fn set_in_pools(tier: &Tier, lines: [&str; 3]) {
    for (index, line) in lines.into_iter().enumerate() {
        let path = tier.folder().path().join(format!("lb-{index}.toml"));
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, format!("{}\n{line}", text.rsplit_once('\n').unwrap().0)).unwrap();
    }
}

/// The exit code, `member=outcome` for each, and stderr.
async fn reload_all(tier: &Tier, index: usize, options: &[&str]) -> (Option<i32>, String, String) {
    let output = tier.output(index, &[&["reload", "--all", "--json"], options].concat()).await;
    let response: Value = serde_json::from_slice(&output.stdout).unwrap();
    let members = response["members"].as_array().unwrap().iter();
    let outcomes: Vec<_> =
        members.map(|one| format!("{}={}", one["member"], one["outcome"])).collect();
    let error = String::from_utf8(output.stderr).unwrap();
    (output.status.code(), outcomes.join(" ").replace('"', ""), error)
}

async fn taken(tier: &Tier) -> [bool; 3] {
    let mut taken = [false; 3];
    for (index, taken) in taken.iter_mut().enumerate() {
        *taken = tier.metric(index, "tidegate_reloads_total{result=\"taken\"}").await > 0.0;
    }
    taken
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn members_reload_one_by_one_until_one_refuses() {
    let (_broker, tier) = start().await;
    set_in_pools(&tier, ["join_rate = \"many\"", "join_rate = 77", "join_rate = 77"]);

    let (code, outcomes, _) = reload_all(&tier, 1, &["--check"]).await;
    assert_eq!((code, outcomes.as_str()), (Some(64), "lb-1=valid lb-0=refused lb-2=valid"));
    assert_eq!(taken(&tier).await, [false; 3]);

    let (code, outcomes, error) = reload_all(&tier, 1, &[]).await;
    assert_eq!((code, outcomes.as_str()), (Some(64), "lb-1=reloaded lb-0=refused lb-2=not_tried"));
    assert_eq!(error, "tidegate: refused by lb-0; not tried on lb-2\n");
    assert_eq!(taken(&tier).await, [false, true, false]);
    let text = String::from_utf8(tier.output(1, &["reload", "--all"]).await.stdout).unwrap();
    assert!(text.contains("lb-0: refuses its file:\n  ") && text.contains("lb-0.toml:"), "{text}");

    set_in_pools(&tier, ["join_rate = 77"; 3]);
    let output = tier.output(1, &["reload", "--all"]).await;
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}");
    assert!(text.contains("lb-2: reloaded; it has changed:\n  pools.brokers.join_rate"), "{text}");
    assert_eq!(taken(&tier).await, [true; 3]);
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_member_that_does_not_answer_is_named_and_the_others_reload() {
    let (_broker, tier) = start().await;
    tier.signal(1, Signal::STOP);
    let (code, outcomes, error) = reload_all(&tier, 0, &[]).await;
    assert_eq!((code, outcomes.as_str()), (Some(1), "lb-0=reloaded lb-1=no_answer lb-2=reloaded"));
    assert_eq!(error, "tidegate: no answer from lb-1\n");
    tier.signal(1, Signal::CONT);
    tier.wait_members(0, 3).await;
    assert_eq!(taken(&tier).await, [true, false, true]);
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn the_queried_instance_comes_last_if_its_api_moves() {
    let (_broker, tier) = start().await;
    let path = tier.folder().path().join("lb-0.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let moved = format!("{}:{}", tier.ip(0), crate::ports::claim());
    std::fs::write(path, text.replace(&tier.admin(0).to_string(), &moved)).unwrap();
    let (code, outcomes, _) = reload_all(&tier, 0, &[]).await;
    assert_eq!((code, outcomes.as_str()), (Some(0), "lb-1=reloaded lb-2=reloaded lb-0=reloaded"));
}

#[tokio::test]
async fn running_pools_use_the_name_servers_of_a_reload() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let start = || DnsServer::start("127.0.0.1:0".parse().unwrap());
    let (old, new) = (start().await.unwrap(), start().await.unwrap());
    new.set_a("brokers.test", vec![[127, 0, 0, 1].into()], 1);
    let mut tier =
        Tier::new(&format!("discover = \"dns+a://brokers.test:{}\"", broker.addr().port()));
    tier.spawn(0, |text| {
        text.insert_str(0, &format!("dns = {{ servers = [\"{}\"] }}", old.addr()));
    });
    tier.wait_members(0, 1).await;
    let text = std::fs::read_to_string(tier.folder().path().join("lb-0.toml")).unwrap();
    tier.folder()
        .write("lb-0.toml", &text.replace(&old.addr().to_string(), &new.addr().to_string()));
    let (code, _, error) = reload_all(&tier, 0, &[]).await;
    assert_eq!(code, Some(0), "{error}");
    tier.wait_eligible(0, 1).await;
}
