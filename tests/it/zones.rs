//! Preferred brokers: those in the instance's zone, and those that are not backups.

use crate::rig::{Rig, get, http_request};
use crate::running::{RunningBinary, free_port};
use crate::support::certs::Folder;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use rustix::process::Signal;
use serde_json::Value;
use std::net::SocketAddr;
use tokio::net::TcpStream;

async fn json(rig: &Rig, path: &str) -> Value {
    parsed(&rig.get(path).await.1)
}

fn parsed(body: &str) -> Value {
    let start = body.find(['{', '[']).unwrap();
    let end = body.rfind(['}', ']']).unwrap();
    serde_json::from_str(&body[start..=end]).unwrap()
}

async fn connect(dialer: &Dialer, ids: impl IntoIterator<Item = u32>) -> Vec<Client> {
    let mut clients = Vec::new();
    for id in ids {
        let connect = Connect::new(Version::V5, &format!("client-{id}"));
        clients.push(Client::connect(dialer, &connect).await.unwrap());
    }
    clients
}

async fn broker(addr: &str) -> FakeBroker {
    FakeBroker::start(addr.parse().unwrap(), Script::Serve).await.unwrap()
}

#[tokio::test]
async fn clients_get_a_broker_of_their_zone_and_its_bytes_are_counted_while_they_are_connected() {
    let (near, far) = (broker("127.0.71.1:0").await, broker("127.0.72.1:0").await);
    // This host reaches loopback addresses from 127.0.0.1.
    let zones = r#"zones = { networks = { here = ["127.0.0.0/24", "127.0.71.0/24"], there = ["127.0.72.0/24"] }, above = "1000%" }"#;
    let rig = Rig::start(&[near.addr(), far.addr()], "", zones);
    rig.wait_eligible(2).await;
    let clients = connect(&rig.plain(), 0..5).await;
    assert_eq!(rig.connections().await, [5, 0]);

    let pools = json(&rig, "/api/v1/pools").await;
    let pool = &pools["pools"][0];
    let zone = |endpoint: usize| &pool["endpoints"][endpoint]["zone"];
    assert_eq!(
        (&pool["zone"], zone(0), zone(1)),
        (&"here".into(), &"here".into(), &"there".into())
    );
    let shown = json(&rig, "/api/v1/clients").await;
    let why = shown["clients"][0]["why"].as_str().unwrap().to_owned();
    assert!(why.starts_with("own_zone: ") && why.ends_with("; in zone here"), "{why}");

    let bytes = |zone: &str, direction: &str| {
        let labels = format!("pool=\"brokers\",zone=\"{zone}\",direction=\"{direction}\"");
        format!("tidegate_zone_bytes_total{{{labels}}}")
    };
    let own = rig.metric(&bytes("own", "to_brokers")).await;
    let all = rig.metric("tidegate_client_received_bytes_total{listener=\"mqtt\"}").await;
    assert!(own > 0.0 && (own - all).abs() < 0.5, "{own} of {all}");
    assert!(rig.metric(&bytes("other", "to_brokers")).await < 0.5);
    let open = "tidegate_connections_open{listener=\"mqtt\"}";
    assert!((rig.metric(open).await - 5.0).abs() < 0.5);

    near.set(Script::Close);
    let others = connect(&rig.plain(), 5..7).await;
    assert_eq!(rig.connections().await, [5, 2]);
    assert!(rig.metric(&bytes("other", "from_brokers")).await > 0.0);
    let shown = json(&rig, "/api/v1/clients").await;
    let mut clients_shown = shown["clients"].as_array().unwrap().iter();
    let last = clients_shown.find(|client| client["client_id"] == "client-6").unwrap();
    let why = last["why"].as_str().unwrap();
    assert!(why.ends_with("; in zone there, this instance is in here"), "{why}");
    drop((clients, others));
    rig.wait_metric(open, |open| open < 0.5).await;
}

#[tokio::test]
async fn a_reload_makes_a_broker_a_backup_and_changes_the_zones() {
    let (first, second) = (broker("127.0.74.1:0").await, broker("127.0.75.1:0").await);
    let (folder, admin, mqtt) = (Folder::new(), free_port(), free_port());
    let write = |backup: bool, zone: &str| {
        let (first, second) = (first.addr(), second.addr());
        let text = format!(
            r#"
[instance]
zone = "{zone}"
[admin]
bind = "{admin}"
[drain]
delay = "0s"
grace = "0s"
[[listeners]]
bind = "{mqtt}"
[pools.brokers]
endpoints = ["{first}", {{ address = "{second}", backup = {backup} }}]
zones = {{ networks = {{ a = ["127.0.74.0/24"], b = ["127.0.75.0/24"] }}, above = "1000%" }}
"#
        );
        folder.write("tidegate.toml", &text)
    };
    let running = RunningBinary::start(&write(false, "b"));
    // Waits until the instance is in this zone, and its second broker is up with this value of
    // `backup`.
    let wait_for = async |zone: &str, backup: bool| {
        wait::until_async("the API", async || TcpStream::connect(admin).await.is_ok()).await;
        let read = async || parsed(&get(admin, "/api/v1/pools").await.1)["pools"][0].take();
        wait::for_value("the pool", read, |pool| {
            let last = &pool["endpoints"][1];
            pool["zone"] == zone && last["backup"] == backup && last["state"] == "up"
        })
        .await;
    };
    wait_for("b", false).await;
    let dialer = Dialer::plain(mqtt);
    let _near = connect(&dialer, 0..2).await;
    wait::until("the broker in zone b", || second.open() >= 2).await;

    write(true, "a");
    running.signal(Signal::HUP);
    wait_for("a", true).await;
    let accepted = second.accepted();
    let _others = connect(&dialer, 2..9).await;
    assert!(first.accepted() >= 7 && second.accepted() <= accepted + 1, "one may be a probe");
}

/// The connections, `why` and `backup` of the two brokers of the pool `spare`.
async fn spare(rig: &Rig) -> [(u64, String, bool); 2] {
    let pools = json(rig, "/api/v1/pools/spare").await;
    [0, 1].map(|index| {
        let endpoint = &pools["endpoints"][index];
        let why = endpoint["why"].as_str().unwrap().to_owned();
        (endpoint["own_connections"].as_u64().unwrap(), why, endpoint["backup"] == true)
    })
}

async fn wait_spare(rig: &Rig, is: impl Fn(&[(u64, String, bool); 2]) -> bool) {
    wait::for_value("the pool", async || spare(rig).await, is).await;
}

#[tokio::test]
async fn a_backup_serves_while_the_other_broker_is_down_and_its_clients_stay_until_they_are_levelled()
 {
    let (first, backup) = (broker("127.0.73.1:0").await, broker("127.0.73.2:0").await);
    let (addr, backup_addr): (SocketAddr, SocketAddr) = (first.addr(), backup.addr());
    let pool = format!(
        r#"
[[listeners]]
name = "spare"
bind = "127.0.0.1:0"
pool = "spare"
[pools.spare]
endpoints = ["{addr}", {{ address = "{backup_addr}", backup = true }}]
health = {{ probe = "tcp", interval = "100ms", fast_interval = "100ms", rise = 1, fall = 1 }}
on_down = "close"
on_down_grace = "0s"
"#
    );
    let rig = Rig::start_with(&[addr], "", "", &pool);
    let dialer = Dialer::plain(rig.addr("spare"));
    wait_spare(&rig, |[first, backup]| first.1.is_empty() && backup.1.starts_with("backup")).await;
    let clients = connect(&dialer, 0..4).await;
    let shown = spare(&rig).await;
    assert_eq!(
        shown.each_ref().map(|(count, _, is_backup)| (*count, *is_backup)),
        [(4, false), (0, true)]
    );

    drop((clients, first));
    wait_spare(&rig, |[first, _]| first.0 == 0 && !first.1.is_empty()).await;
    let clients = connect(&dialer, 4..8).await;
    assert_eq!(spare(&rig).await[1].0, 4);

    let first = broker(&addr.to_string()).await;
    wait_spare(&rig, |[first, _]| first.1.is_empty()).await;
    let more = connect(&dialer, 8..10).await;
    assert_eq!(spare(&rig).await.map(|(count, ..)| count), [2, 4], "they stay");
    assert_eq!(json(&rig, "/api/v1/pools/spare").await["level"]["connections"], 4);
    let (status, body) = http_request(rig.admin(), "POST", "/api/v1/pools/spare/level").await;
    assert_eq!(status, 200, "{body}");
    wait::until("the first three clients are closed", || backup.open() == 1).await;
    let back = connect(&dialer, 4..8).await;
    wait::until("the backup is empty", || backup.open() == 0).await;
    assert_eq!(spare(&rig).await.map(|(count, ..)| count), [6, 0]);
    drop((clients, more, back, first));
}

#[tokio::test]
async fn a_client_waits_for_a_restart_and_does_not_go_to_the_backup() {
    let (first, backup) = (broker("127.0.73.3:0").await, broker("127.0.73.4:0").await);
    let (addr, backup_addr) = (first.addr(), backup.addr());
    let pool = format!(
        r#"
[[listeners]]
name = "spare"
bind = "127.0.0.1:0"
pool = "spare"
join_timeout = "5m"
[pools.spare]
endpoints = ["{addr}", {{ address = "{backup_addr}", backup = true }}]
attempts_max = 1
outlier.failures = 1
health.fall = 100
"#
    );
    let rig = Rig::start_with(&[addr], "", "", &pool);
    rig.wait_eligible(3).await;
    first.stop().await;
    let restart = async {
        let refused = format!(
            r#"tidegate_endpoint_connect_failures_total{{pool="spare",endpoint="{addr}",reason="refused"}}"#
        );
        rig.wait_metric(&refused, |count| count >= 3.0).await;
        broker(&addr.to_string()).await
    };
    let dialer = Dialer::plain(rig.addr("spare"));
    let _open = tokio::join!(connect(&dialer, 0..1), restart);
    assert_eq!(spare(&rig).await.map(|(count, ..)| count), [1, 0]);
}
