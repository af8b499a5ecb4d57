//! Brokers that leave DNS, and answers that only look like it.

use crate::cluster::Tier;
use crate::rig;
use crate::support::client::Client;
use crate::support::dns::DnsServer;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::net::SocketAddr;
use tokio::io::AsyncReadExt as _;

#[tokio::test]
async fn a_broker_that_leaves_dns_is_emptied_but_not_after_a_partial_answer() {
    let port = crate::ports::claim();
    let pool = format!(
        "discover = \"dns+a://brokers.test:{port}\"\npolicy = \"round-robin\"\nempty_vanished_after = \"0s\""
    );
    let mut tier = Tier::new(&pool);
    let hosts = [0, 1, 2].map(|index| tier.ip(index));
    let mut brokers = Vec::new();
    for host in hosts {
        brokers.push(FakeBroker::start((host, port).into(), Script::Serve).await.unwrap());
    }
    let dns = DnsServer::start(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let servers = format!("dns = {{ servers = [\"{}\"], ttl_floor = \"1s\" }}\n", dns.addr());
    dns.set_a("brokers.test", hosts.to_vec(), 1);
    tier.spawn(0, |text| text.insert_str(0, &servers));
    tier.wait_eligible(0, 3).await;
    // Clients are only spread over all brokers when each has had its probe.
    wait::until_async("all brokers are up", async || {
        let pools = tier.output(0, &["pools", "--json"]).await.stdout;
        let pools: serde_json::Value = serde_json::from_slice(&pools).unwrap();
        (0..3).all(|index| pools["pools"][0]["endpoints"][index]["state"] == "up")
    })
    .await;
    let mut clients = Vec::new();
    for id in ["a", "b", "c"] {
        let connect = Connect::new(Version::V311, id);
        clients.push(Client::connect(&tier.dialer(0), &connect).await.unwrap());
    }

    dns.set_a("brokers.test", hosts[..1].to_vec(), 1);
    tier.wait_eligible(0, 1).await;
    let queries = dns.queries();
    wait::until("the answer is repeated", || dns.queries() >= queries + 4).await;
    for client in &mut clients {
        client.ping().await.unwrap();
    }
    let why = "more brokers are missing than are up";
    for path in ["/api/v1/pools", "/api/v1/problems"] {
        let (_, shown) = rig::get(tier.admin(0), path).await;
        assert!(shown.contains(why), "{path}: {shown}");
    }
    let logged = format!("why=\"{why}");
    wait::until("the log has the reason", || tier.log(0).contains(&logged)).await;
    assert_eq!(tier.log(0).matches(&logged).count(), 1);

    dns.set_a("brokers.test", hosts[..2].to_vec(), 1);
    let ends = clients.iter_mut().map(|client| Box::pin(client.stream().read_u8()));
    let ends = futures_util::future::select_all(ends);
    let closed = wait::within("a client is closed", async { Ok(ends.await.1) }).await.unwrap();
    drop(clients.remove(closed));
    let logged =
        format!("vanished broker pool=\"brokers\" endpoint={}:{port} connections=1", hosts[2]);
    wait::until("the job has ended", || tier.log(0).contains(&logged)).await;
    for client in &mut clients {
        client.ping().await.unwrap();
    }
    let (_, problems) = rig::get(tier.admin(0), "/api/v1/problems").await;
    assert!(!problems.contains("broker_gone"), "{problems}");
}

#[tokio::test]
async fn a_broker_that_crashes_and_leaves_dns_is_a_warning_until_a_reload_unless_it_was_drained() {
    let port = crate::ports::claim();
    let mut tier = Tier::new(&format!("discover = \"dns+a://brokers.test:{port}\""));
    let hosts = [0, 1, 2].map(|index| tier.ip(index));
    let mut brokers = Vec::new();
    for host in hosts {
        brokers.push(FakeBroker::start((host, port).into(), Script::Serve).await.unwrap());
    }
    let dns = DnsServer::start(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let servers = format!("dns = {{ servers = [\"{}\"], ttl_floor = \"1s\" }}\n", dns.addr());
    dns.set_a("brokers.test", hosts.to_vec(), 1);
    tier.spawn(0, |text| text.insert_str(0, &servers));
    tier.wait_eligible(0, 3).await;
    let endpoints = async || {
        tier.json(0, "/api/v1/pools/brokers").await["endpoints"].as_array().unwrap().clone()
    };
    let mut clients = tokio::task::JoinSet::new();
    while endpoints().await.iter().any(|one| one["own_connections"] == 0) {
        let connect = Connect::new(Version::V311, &clients.len().to_string());
        let mut client = Client::connect(&tier.dialer(0), &connect).await.unwrap();
        clients.spawn(async move { client.stream().read_u8().await });
    }
    assert!(tier.output(0, &["drain", &hosts[1].to_string()]).await.status.success());
    tier.wait_eligible(0, 2).await;

    brokers.truncate(1);
    dns.set_a("brokers.test", hosts[..1].to_vec(), 1);
    wait::until_async("both have left", async || endpoints().await.len() == 1).await;
    let problems = async || tier.json(0, "/api/v1/problems").await.to_string();
    let text = format!("broker {}:{port} has lost its clients and left DNS", hosts[2]);
    wait::until_async("the crash is shown", async || problems().await.contains(&text)).await;
    assert!(tier.output(0, &["reload"]).await.status.success());
    wait::until_async("the warning ends", async || !problems().await.contains(&text)).await;
}
