//! What `empty` says of clients that a listener forwards without reading them.

use crate::cluster::Tier;
use crate::support::client::Client;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use serde_json::Value;

const READ: usize = 0;
const UNREAD: usize = 1;

/// A tier in which only the instance `UNREAD` has `protocol = "tcp"`.
async fn start() -> (Tier, FakeBroker) {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    tier.spawn(READ, |_| {});
    tier.spawn(UNREAD, |text| *text = text.replace("protocol = \"mqtt\"", "protocol = \"tcp\""));
    for index in [READ, UNREAD] {
        tier.wait_members(index, 2).await;
        tier.wait_eligible(index, 1).await;
    }
    (tier, broker)
}

/// Empties the broker through the instance `READ`. Returns the last line, and the warnings.
async fn empty(tier: &Tier, broker: &FakeBroker, options: &[&str]) -> (String, String) {
    let address = broker.addr().to_string();
    let output = tier.output(READ, &[&["empty", &address, "--force"], options].concat()).await;
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    (text.lines().last().unwrap().to_owned(), String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_names_the_unread_clients_of_another_instance_also_when_it_is_repeated() {
    let (tier, broker) = start().await;
    let mut clients = Vec::new();
    for id in ["one", "two", "three"] {
        let connect = Connect { clean: false, ..Connect::new(Version::V311, id) };
        clients.push(Client::connect(&tier.dialer(UNREAD), &connect).await.unwrap());
    }
    let (last, warnings) = empty(&tier, &broker, &[]).await;
    assert_eq!(last, "an unknown number of persistent sessions at risk, up to 3");
    assert!(warnings.contains("closed 3 clients that tidegate forwards unread"), "{warnings}");
    let (last, warnings) = empty(&tier, &broker, &["--json"]).await;
    assert_eq!(serde_json::from_str::<Value>(&last).unwrap()["unread"], 3, "{last}");
    assert!(warnings.contains("their wills are not held"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_does_not_warn_if_it_has_read_all_clients_that_it_closed() {
    let (tier, broker) = start().await;
    let nameless = Connect::new(Version::V311, "");
    let _client = Client::connect(&tier.dialer(READ), &nameless).await.unwrap();
    let (last, warnings) = empty(&tier, &broker, &[]).await;
    assert!(last.starts_with("0 closed clients with a persistent session are missing"), "{last}");
    assert!(!warnings.contains("unread"), "{warnings}");
}
