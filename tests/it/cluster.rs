//! A tier of real processes that gossip over UDP: membership and shared connection counts.
//!
//! Every tier has its own addresses and ports. Load and timing are measured by `scripts/testbed.sh
//! fairness`.

use crate::live::run_cli;
use crate::ports::{self, Network};
use crate::running::{BINARY, RunningBinary, final_output};
use crate::support::brokers::Broker;
use crate::support::certs::Folder;
use crate::support::client::{Client, ConnectError, Dialer};
use crate::support::dns::DnsServer;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU8, Ordering};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub(crate) struct Tier {
    network: Network,
    mqtt_port: u16,
    admin_port: u16,
    gossip_port: u16,
    name_server_port: u16,
    folder: Folder,
    pool: String,
    running: [Option<RunningBinary>; 3],
}

impl Tier {
    /// `pool`: the TOML of the pool, including endpoints and health.
    pub(crate) fn new(pool: &str) -> Self {
        let tier = Self {
            network: Network::claim(),
            mqtt_port: ports::claim(),
            admin_port: ports::claim(),
            gossip_port: ports::claim(),
            name_server_port: ports::claim(),
            folder: Folder::new(),
            pool: pool.to_owned(),
            running: [None, None, None],
        };
        tier.write_keys("gossip.keys", &[&new_key()]);
        tier
    }

    /// Starts all three, and waits until they know each other and have `eligible` endpoints each.
    pub(crate) async fn start(pool: &str, eligible: usize) -> Self {
        let mut tier = Self::new(pool);
        tier.start_all(eligible, |_| {}).await;
        tier
    }

    /// Like [`Self::start`], with a change to each file.
    pub(crate) async fn start_all(&mut self, eligible: usize, edit: impl Fn(&mut String)) {
        for index in 0..3 {
            self.spawn(index, &edit);
        }
        for index in 0..3 {
            self.wait_members(index, 3).await;
            self.wait_eligible(index, eligible).await;
        }
    }

    pub(crate) fn ip(&self, index: usize) -> Ipv4Addr {
        self.network.host(u8::try_from(index).unwrap() + 1)
    }

    pub(crate) fn mqtt(&self, index: usize) -> SocketAddr {
        (self.ip(index), self.mqtt_port).into()
    }

    pub(crate) fn admin(&self, index: usize) -> SocketAddr {
        (self.ip(index), self.admin_port).into()
    }

    pub(crate) fn gossip(&self, index: usize) -> SocketAddr {
        (self.ip(index), self.gossip_port).into()
    }

    /// Only an instance whose test adds `[name_server]` listens there.
    pub(crate) fn name_server(&self, index: usize) -> SocketAddr {
        (self.ip(index), self.name_server_port).into()
    }

    /// The entries of `cluster.seeds` as they are in each file, for a test that replaces them.
    pub(crate) fn seeds(&self) -> String {
        format!("\"{}\", \"{}\"", self.gossip(0), self.gossip(1))
    }

    pub(crate) fn dialer(&self, index: usize) -> Dialer {
        Dialer::plain(self.mqtt(index))
    }

    fn write_keys(&self, name: &str, keys: &[&str]) {
        self.folder.write(name, &keys.join("\n"));
    }

    pub(crate) fn spawn(&mut self, index: usize, edit: impl FnOnce(&mut String)) {
        let mut text = format!(
            r#"
instance = {{ name = "lb-{index}", workers = 1 }}
admin = {{ bind = "{admin}" }}
log = {{ access = "off" }}
drain = {{ delay = "0s", grace = "0s", rate = 1000000 }}
cluster = {{ bind = "{gossip}", seeds = [{seeds}], keys_file = "gossip.keys" }}
[[listeners]]
bind = "{mqtt}"
protocol = "mqtt"
[pools.brokers]
{pool}
"#,
            admin = self.admin(index),
            gossip = self.gossip(index),
            seeds = self.seeds(),
            mqtt = self.mqtt(index),
            pool = self.pool,
        );
        edit(&mut text);
        let path = self.folder.write(&format!("lb-{index}.toml"), &text);
        self.running[index] = Some(RunningBinary::start(&path));
    }

    pub(crate) fn log(&self, index: usize) -> String {
        std::fs::read_to_string(self.folder.path().join(format!("lb-{index}.log"))).unwrap()
    }

    pub(crate) fn signal(&self, index: usize, signal: rustix::process::Signal) {
        self.running[index].as_ref().unwrap().signal(signal);
    }

    pub(crate) fn pid(&self, index: usize) -> u32 {
        self.running[index].as_ref().unwrap().id()
    }

    pub(crate) fn kill(&mut self, index: usize) {
        drop(self.running[index].take().unwrap());
    }

    pub(crate) const fn folder(&self) -> &Folder {
        &self.folder
    }

    pub(crate) fn has_ended(&mut self, index: usize) -> bool {
        let ended = self.running[index].as_mut().is_none_or(|running| running.ended().is_some());
        if ended {
            self.running[index] = None;
        }
        ended
    }

    async fn stop(&mut self, index: usize) {
        self.signal(index, rustix::process::Signal::TERM);
        let status = self.running[index].take().unwrap().wait_ended().await;
        assert!(status.success(), "{}", self.log(index));
    }

    /// Connects this many clients at once through an instance.
    async fn burst(&self, index: usize, count: usize) -> Vec<Client> {
        let clients = futures_util::future::join_all((0..count).map(|_| self.connect(index))).await;
        clients.into_iter().map(Result::unwrap).collect()
    }

    async fn command(&self, index: usize, args: &[&str]) {
        let output = self.output(index, args).await;
        assert!(output.status.success(), "{output:?}");
    }

    pub(crate) async fn output(&self, index: usize, args: &[&str]) -> Output {
        let mut command = Command::new(BINARY);
        command.args(args).args(["--admin", &format!("http://{}", self.admin(index))]);
        let output = tokio::task::spawn_blocking(move || final_output(&mut command));
        output.await.unwrap()
    }

    /// Body of a GET; empty while the instance does not answer.
    async fn get(&self, index: usize, path: &str) -> String {
        get(self.admin(index), path).await.unwrap_or_default()
    }

    pub(crate) async fn json(&self, index: usize, path: &str) -> Value {
        json(&self.get(index, path).await)
    }

    async fn members(&self, index: usize) -> u64 {
        let status = self.json(index, "/api/v1/status").await;
        status["members"].as_u64().unwrap_or(0)
    }

    async fn endpoints(&self, index: usize) -> Vec<Value> {
        let pools = self.json(index, "/api/v1/pools").await;
        pools["pools"][0]["endpoints"].as_array().cloned().unwrap_or_default()
    }

    /// Connections of the tier as this instance counts them.
    async fn total(&self, index: usize) -> u64 {
        let endpoints = self.endpoints(index).await;
        let counts = endpoints.iter();
        counts.filter_map(|endpoint| endpoint["cluster_connections"].as_u64()).sum()
    }

    async fn eligible(&self, index: usize) -> usize {
        let endpoints = self.endpoints(index).await;
        endpoints.iter().filter(|endpoint| endpoint["eligible"] == true).count()
    }

    pub(crate) async fn metric(&self, index: usize, name: &str) -> f64 {
        let page = self.get(index, "/metrics").await;
        page.lines()
            .filter(|line| line.starts_with(name))
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
            .sum()
    }

    pub(crate) async fn wait_members(&self, index: usize, count: u64) {
        wait::until_async(&format!("lb-{index} knows {count} members"), async || {
            self.members(index).await == count
        })
        .await;
    }

    pub(crate) async fn wait_eligible(&self, index: usize, count: usize) {
        wait::until_async(&format!("lb-{index} has {count} endpoints"), async || {
            self.eligible(index).await == count
        })
        .await;
    }

    async fn wait_total(&self, index: usize, count: u64) {
        wait::until_async(&format!("lb-{index} counts {count} clients"), async || {
            self.total(index).await == count
        })
        .await;
    }

    pub(crate) async fn connect(&self, index: usize) -> Result<Client, ConnectError> {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        let id = format!("client-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        Client::connect(&self.dialer(index), &Connect::new(Version::V5, &id)).await
    }

    /// Connects three clients through each instance, and waits until all instances count them.
    async fn connect_nine(&self) -> Vec<Vec<Client>> {
        let mut clients = Vec::new();
        for index in 0..3 {
            let mut here = Vec::new();
            for _ in 0..3 {
                here.push(self.connect(index).await.unwrap());
            }
            clients.push(here);
        }
        for index in 0..3 {
            self.wait_total(index, 9).await;
        }
        clients
    }
}

impl Drop for Tier {
    #[expect(clippy::print_stderr, reason = "the logs of a test that failed")]
    fn drop(&mut self) {
        for index in 0..3 {
            self.running[index] = None;
            if std::thread::panicking() {
                let path = self.folder.path().join(format!("lb-{index}.log"));
                eprintln!("-- lb-{index}\n{}", std::fs::read_to_string(path).unwrap_or_default());
            }
        }
    }
}

pub(crate) fn new_key() -> String {
    tidegate_gossip::generate_key().unwrap().expose().to_owned()
}

async fn get(addr: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = tokio::net::TcpStream::connect(addr).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default())
}

fn json(body: &str) -> Value {
    let part = body
        .find(['{', '['])
        .zip(body.rfind(['}', ']']))
        .and_then(|(start, end)| body.get(start..=end));
    part.and_then(|part| serde_json::from_str(part).ok()).unwrap_or_default()
}

/// Fake brokers and their list for the configuration, up after the first probe.
async fn fakes(count: usize) -> (Vec<FakeBroker>, String) {
    let mut fakes = Vec::new();
    for _ in 0..count {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        fakes.push(FakeBroker::start(any, Script::Serve).await.unwrap());
    }
    let list: Vec<_> = fakes.iter().map(|fake| format!("\"{}\"", fake.addr())).collect();
    (fakes, format!("endpoints = [{}]\n", list.join(", ")))
}

#[tokio::test]
async fn thirty_clients_over_three_instances_are_ten_per_broker() {
    let brokers: Vec<_> =
        (0..3).map(|_| Broker::start(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap()).collect();
    let list: Vec<_> = brokers.iter().map(|broker| format!("\"{}\"", broker.addr())).collect();
    let mut tier = Tier::new(&format!("endpoints = [{}]", list.join(", ")));
    let dns = DnsServer::start(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    dns.set_a("tier.test", (0..3).map(|index| tier.ip(index)).collect(), 5);
    for index in 0..3 {
        let seeds = tier.seeds();
        let by_name = format!("\"dns+a://tier.test:{}\"", tier.gossip_port);
        let server = dns.addr();
        tier.spawn(index, |text| {
            *text = text.replace(&seeds, &by_name);
            *text = text.replace(
                "[[listeners]]",
                &format!("dns = {{ servers = [\"{server}\"] }}\n[[listeners]]"),
            );
        });
    }
    for index in 0..3 {
        tier.wait_members(index, 3).await;
        tier.wait_eligible(index, 3).await;
    }
    for round in 0..10 {
        let mut clients = Vec::new();
        for number in 0..30 {
            clients.push(tier.connect(number % 3).await.unwrap());
            // Waits until all instances count the connection, however busy the machine is.
            // `scripts/testbed.sh fairness` does not wait.
            for index in 0..3 {
                tier.wait_total(index, number as u64 + 1).await;
            }
        }
        let counts: Vec<_> = brokers.iter().map(Broker::connections).collect();
        assert_eq!(counts, [10, 10, 10], "round {round}");
        drop(clients);
        for index in 0..3 {
            tier.wait_total(index, 0).await;
        }
        wait::until_async("the brokers are empty", async || {
            brokers.iter().all(|broker| broker.connections() == 0)
        })
        .await;
    }
}

/// Behind resolvers that cache one order of addresses, clients come to one instance at a time.
#[tokio::test]
#[ignore = "depends on real time"]
async fn bursts_at_one_instance_after_the_other_fill_an_empty_broker() {
    let (brokers, pool) = fakes(3).await;
    let tier = Tier::start(&pool, 3).await;
    let empty = brokers[2].addr().to_string();
    let mut clients = Vec::new();
    for (command, eligible, each) in [("drain", 2, 60), ("undrain", 3, 30)] {
        tier.command(0, &[command, &empty]).await;
        for index in 0..3 {
            tier.wait_eligible(index, eligible).await;
        }
        for index in 0..3 {
            clients.extend(tier.burst(index, each).await);
            for index in 0..3 {
                tier.wait_total(index, clients.len() as u64).await;
            }
        }
    }
    let endpoints = tier.endpoints(0).await;
    let counts: Vec<_> = endpoints
        .iter()
        .map(|endpoint| endpoint["cluster_connections"].as_u64().unwrap())
        .collect();
    assert!(counts.iter().all(|count| count.abs_diff(90) <= 3), "{counts:?}");
}

#[tokio::test]
async fn a_drain_waits_for_clients_of_all_members_on_a_broker_that_dns_has_dropped() {
    let port = ports::claim();
    let mut tier = Tier::new(&format!("discover = \"dns+a://brokers.test:{port}\""));
    let [gone, stays] = [11, 12].map(|last| tier.network.host(last));
    let mut brokers = Vec::new();
    for broker in [gone, stays] {
        let started = FakeBroker::start((broker, port).into(), Script::Serve);
        brokers.push(started.await.unwrap());
    }
    let dns = DnsServer::start(SocketAddr::from(([127, 0, 0, 1], 0)));
    let dns = dns.await.unwrap();
    dns.set_a("brokers.test", vec![gone], 1);
    let servers = format!("dns = {{ servers = [\"{}\"], ttl_floor = \"1s\" }}\n", dns.addr());
    for index in 0..3 {
        tier.spawn(index, |text| text.insert_str(0, &servers));
    }
    for index in 0..3 {
        tier.wait_members(index, 3).await;
        tier.wait_eligible(index, 1).await;
    }
    // The first instance has no connection of its own to the broker that is removed.
    let mut clients = Vec::new();
    for index in [1, 1, 2] {
        clients.push(tier.connect(index).await.unwrap());
    }
    dns.set_a("brokers.test", vec![stays], 1);
    let gone = format!("{gone}:{port}");
    for index in 0..3 {
        let what = format!("lb-{index} counts the clients of all on the broker that has gone");
        wait::until_async(&what, async || {
            let endpoints = tier.endpoints(index).await;
            let mut endpoints = endpoints.iter();
            endpoints.any(|endpoint| {
                endpoint["address"] == *gone
                    && endpoint["state"] == "vanished"
                    && endpoint["cluster_connections"] == 3
            })
        })
        .await;
        let sample = format!(
            "tidegate_endpoint_connections{{pool=\"brokers\",endpoint=\"{gone}\",scope=\"cluster\"}}"
        );
        let counted = tier.metric(index, &sample).await;
        assert!((counted - 3.0).abs() < 0.5, "lb-{index} says {counted}");
    }
    let drain = ["drain", &gone, "--wait", "--timeout", "1s"];
    let output = tier.output(0, &drain).await;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{output:?}");
    assert!(stderr.contains("3 connections left on"), "{stderr}");
    drop(clients);
    tier.command(0, &["drain", &gone, "--wait"]).await;
    assert_eq!(tier.total(0).await, 0);
    for index in 1..3 {
        tier.wait_total(index, 0).await;
    }
}

#[tokio::test]
async fn members_with_different_listeners_have_different_fingerprints() {
    let mut tier = Tier::new("endpoints = [\"127.0.0.1:9\"]");
    let limited = "protocol = \"mqtt\"\nmax_connections = 7";
    for index in 0..3 {
        tier.spawn(index, |text| {
            if index == 2 {
                *text = text.replace("protocol = \"mqtt\"", limited);
            }
        });
    }
    wait::until_async("the last one's differ", async || {
        let members = tier.json(0, "/api/v1/members").await;
        let fingerprint =
            |index: usize| members["members"][index]["listeners_fingerprint"].as_str();
        let fingerprints = [fingerprint(0), fingerprint(1), fingerprint(2)];
        fingerprints
            .iter()
            .all(|fingerprint| fingerprint.is_some_and(|fingerprint| !fingerprint.is_empty()))
            && fingerprints[0] == fingerprints[1]
            && fingerprints[0] != fingerprints[2]
    })
    .await;
}

#[tokio::test]
async fn a_killed_instance_is_forgotten_and_comes_back_counted_once() {
    let (_brokers, pool) = fakes(3).await;
    let mut tier = Tier::start(&pool, 3).await;
    let mut clients = tier.connect_nine().await;
    tier.kill(2);
    let forgotten = async || tier.total(0).await == 6 && tier.total(1).await == 6;
    // The simulation shows that this takes at most 1.5 s.
    wait::until_async("its counts are gone", forgotten).await;
    for index in 0..2 {
        tier.wait_members(index, 2).await;
    }
    clients.truncate(2);
    tier.spawn(2, |_| {});
    tier.wait_members(2, 3).await;
    tier.wait_total(2, 6).await;
    let mut again = Vec::new();
    tier.wait_eligible(2, 3).await;
    for _ in 0..3 {
        again.push(tier.connect(2).await.unwrap());
    }
    for index in [0, 1, 2] {
        wait::until_async("all nine are counted", async || {
            let total = tier.total(index).await;
            assert!(total <= 9, "lb-{index} counts {total} of 9: one of them twice");
            total == 9
        })
        .await;
    }
}

#[tokio::test]
async fn a_graceful_end_is_known_without_the_failure_detector() {
    let (_brokers, pool) = fakes(3).await;
    let mut tier = Tier::start(&pool, 3).await;
    let _clients = tier.connect_nine().await;
    tier.stop(2).await;
    for index in 0..2 {
        tier.wait_total(index, 6).await;
        tier.wait_members(index, 2).await;
        // The failure detector would call it lost.
        let members = tier.json(index, "/api/v1/members").await;
        let mut members = members["members"].as_array().unwrap().iter();
        let stopped = members.find(|member| member["id"] == "lb-2").unwrap();
        assert_eq!(stopped["state"], "gone");
    }
}

#[tokio::test]
async fn a_drain_reaches_all_members_and_outlives_the_one_that_received_it() {
    let (brokers, pool) = fakes(2).await;
    let mut tier = Tier::start(&pool, 2).await;
    let drained = brokers[0].addr().to_string();
    tier.command(0, &["drain", &drained]).await;
    for index in 0..3 {
        tier.wait_eligible(index, 1).await;
    }
    tier.kill(0);
    for index in 1..3 {
        tier.wait_members(index, 2).await;
        assert_eq!(tier.eligible(index).await, 1, "lb-{index}");
    }
    // An instance that was down also gets the drain.
    tier.spawn(0, |_| {});
    tier.wait_members(0, 3).await;
    tier.wait_eligible(0, 1).await;
    tier.command(1, &["undrain", &drained]).await;
    for index in 0..3 {
        tier.wait_eligible(index, 2).await;
    }
    // The undrain follows before the member's own view includes the drain.
    tier.command(2, &["drain", &drained]).await;
    tier.command(2, &["undrain", &drained]).await;
    for index in 0..3 {
        tier.wait_eligible(index, 2).await;
    }
}

#[tokio::test]
async fn drains_outlive_a_restart_of_all_and_are_listed_with_their_end_and_reason() {
    let (brokers, pool) = fakes(3).await;
    let mut tier = Tier::start(&pool, 3).await;
    let [kept, ends, back] = [0, 1, 2].map(|index: usize| brokers[index].addr().to_string());
    tier.command(0, &["drain", &kept, "--reason", "new disk"]).await;
    tier.command(1, &["drain", &ends, "--for", "1h"]).await;
    tier.command(2, &["drain", &back, "--force"]).await;
    tier.wait_eligible(0, 0).await;
    tier.command(0, &["undrain", &back]).await;
    for index in 0..3 {
        tier.wait_eligible(index, 1).await;
    }
    // An order that is in no file yet is lost when all members that received it die.
    let is_written = |index: usize| {
        let file = tier.folder.path().join(format!("lb-{index}.orders.json"));
        std::fs::read_to_string(file).is_ok_and(|text| text.contains("\"on\": false"))
    };
    wait::until("all have it in their files", || (0..3).all(is_written)).await;
    for index in 0..3 {
        tier.kill(index);
    }
    for index in 0..3 {
        tier.spawn(index, |_| {});
    }
    for index in 0..3 {
        tier.wait_members(index, 3).await;
        tier.wait_eligible(index, 1).await;
        let listed = tier.json(index, "/api/v1/drains").await;
        let mut listed = listed["drains"].as_array().cloned().unwrap();
        listed.sort_by_key(|drain| drain["by"].to_string());
        let [first, second] = &listed[..] else {
            panic!("{listed:?}");
        };
        assert_eq!((&first["endpoint"], &first["by"]), (&kept.as_str().into(), &"lb-0".into()));
        assert_eq!((&first["reason"], &first["left_s"]), (&"new disk".into(), &Value::Null));
        assert_eq!(second["endpoint"], ends.as_str());
        let left_s = second["left_s"].as_u64().unwrap();
        assert!((3500..3600).contains(&left_s), "{left_s}");
    }
}

#[tokio::test]
async fn a_drain_outlives_eight_days_without_power_and_reaches_a_member_without_a_file() {
    let (brokers, pool) = fakes(2).await;
    let mut tier = Tier::start(&pool, 2).await;
    tier.command(0, &["drain", &brokers[0].addr().to_string()]).await;
    let files = [0, 1, 2].map(|index| tier.folder.path().join(format!("lb-{index}.orders.json")));
    wait::until("the drain is stored", || files.iter().all(|file| file.exists())).await;
    for index in 0..3 {
        tier.kill(index);
    }
    let file = &files[0];
    let mut stored: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    for time in ["/saved_ms", "/orders/0/word/stamp_ms"] {
        let time = stored.pointer_mut(time).unwrap();
        *time = (time.as_u64().unwrap() - 8 * 86_400_000).into();
    }
    // An instance also reads the files of others in its folder.
    for file in &files {
        std::fs::remove_file(file).unwrap();
    }
    tier.spawn(1, |_| {});
    tier.wait_eligible(1, 2).await;
    std::fs::write(file, stored.to_string()).unwrap();
    tier.spawn(0, |_| {});
    for index in 0..2 {
        tier.wait_eligible(index, 1).await;
    }
    let copy =
        file.with_extension(format!("json.old-{}", stored["saved_ms"].as_u64().unwrap() / 1000));
    wait::until("a copy of the old file", || copy.exists()).await;
}

#[tokio::test]
async fn max_connections_holds_for_the_whole_tier() {
    let (brokers, pool) = fakes(2).await;
    let tier = Tier::start(&format!("{pool}max_connections = 2"), 2).await;
    let mut clients = Vec::new();
    for number in 0..4 {
        clients.push(tier.connect(number % 3).await.unwrap());
        for index in 0..3 {
            tier.wait_total(index, number as u64 + 1).await;
        }
    }
    for index in 0..3 {
        let refused = tier.connect(index).await;
        assert!(refused.is_err(), "lb-{index} took a fifth client");
    }
    for endpoint in tier.endpoints(0).await {
        let why = endpoint["why"].as_str().unwrap();
        assert_eq!(why, "full: 2 connections, and max_connections is 2");
    }
    let (_, status) = run_cli(&tier, 0, &["status"]);
    assert!(status.contains("are at max_connections: new clients are refused"), "{status}");
    drop(clients.pop());
    for index in 0..3 {
        tier.wait_total(index, 3).await;
    }
    // The other one is full.
    let endpoints = tier.endpoints(0).await;
    let has_capacity = |endpoint: &&Value| endpoint["cluster_connections"] == 1;
    let last = endpoints.iter().find(has_capacity).unwrap()["address"].as_str().unwrap();
    let (is_drained, output) = run_cli(&tier, 0, &["drain", last]);
    assert!(!is_drained && output.contains("--force"), "{output}");
    clients.push(tier.connect(2).await.unwrap());
    for broker in brokers {
        // Recent probes may still be open on the broker's side.
        broker.wait_open(2).await;
    }
}

pub(crate) fn status(code: &str) -> String {
    format!("HTTP/1.1 {code}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
}

pub(crate) fn http_health(api: &HttpStub, interval: &str) -> String {
    format!(
        "health = {{ probe = \"http\", port = {}, path = \"/\", drain_status = 503, interval = \"{interval}\", fast_interval = \"50ms\" }}",
        api.addr.port()
    )
}

#[tokio::test]
async fn one_observers_503_takes_no_broker_from_the_others() {
    let (_brokers, pool) = fakes(2).await;
    let api = HttpStub::start(&status("200 OK")).await;
    let proxy = HttpStub::start(&status("503 Service Unavailable")).await;
    let mut tier = Tier::new(&pool);
    for index in 0..3 {
        let stub = if index == 0 { &proxy } else { &api };
        tier.spawn(index, |text| text.push_str(&http_health(stub, "50ms")));
    }
    tier.wait_members(0, 3).await;
    tier.wait_eligible(0, 0).await;
    for index in 1..3 {
        wait::until_async("the word of lb-0", async || {
            let endpoints = tier.endpoints(index).await;
            let is_evacuating = |endpoint: &Value| endpoint["seen_by"][0]["evacuating"] == true;
            endpoints.iter().filter(|endpoint| is_evacuating(endpoint)).count() == 2
        })
        .await;
        assert_eq!(tier.eligible(index).await, 2);
        tier.connect(index).await.unwrap();
    }
}

#[tokio::test]
async fn an_evacuation_that_one_sees_is_looked_at_by_all() {
    let (_brokers, pool) = fakes(1).await;
    let api = HttpStub::start(&status("200 OK")).await;
    let mut tier = Tier::new(&pool);
    for index in 0..3 {
        // The other instances probe again only because this one reports an evacuation.
        let interval = if index == 0 { "50ms" } else { "1h" };
        tier.spawn(index, |text| text.push_str(&http_health(&api, interval)));
    }
    for index in 0..3 {
        tier.wait_members(index, 3).await;
        tier.wait_eligible(index, 1).await;
    }
    api.set_response(&status("503 Service Unavailable"));
    for index in 0..3 {
        tier.wait_eligible(index, 0).await;
    }
}

#[tokio::test]
async fn a_pool_that_is_configured_differently_is_warned_of_on_both_sides() {
    let (_brokers, pool) = fakes(2).await;
    let mut tier = Tier::new(&pool);
    tier.spawn(0, |_| {});
    tier.spawn(1, |text| text.push_str("join_rate = 77\n"));
    for index in 0..2 {
        let log = async || tier.log(index);
        wait::for_watched_file("the warning", log, |log| log.contains("configured differently"))
            .await;
    }
}

#[tokio::test]
async fn keys_rotate_by_reload_without_a_member_leaving() {
    let (_brokers, pool) = fakes(1).await;
    let mut tier = Tier::new(&pool);
    let (old, new) = (new_key(), new_key());
    tier.write_keys("gossip.keys", &[&old]);
    for index in 0..3 {
        tier.spawn(index, |_| {});
    }
    for index in 0..3 {
        tier.wait_members(index, 3).await;
    }
    let generations = generations(&tier).await;
    let steps: [&[&str]; 3] = [&[&old, &new], &[&new, &old], &[&new]];
    for (done, keys) in steps.into_iter().enumerate() {
        tier.write_keys("gossip.keys", keys);
        for index in 0..3 {
            tier.signal(index, rustix::process::Signal::HUP);
            wait::until_async("the reload", async || {
                tier.log(index).matches("reloaded").count() == done + 1
            })
            .await;
            for other in 0..3 {
                assert_eq!(tier.members(other).await, 3, "lb-{other} in step {done}");
            }
        }
    }
    // Longer than the failure detector needs: new counts arrive everywhere under the new key.
    let _client = tier.connect(0).await.unwrap();
    for index in 0..3 {
        tier.wait_total(index, 1).await;
        let sent = tier.metric(index, "tidegate_cluster_datagrams_total").await;
        wait::until_async("two seconds of gossip", async || {
            assert_eq!(tier.members(index).await, 3, "lb-{index}");
            tier.metric(index, "tidegate_cluster_datagrams_total").await > sent + 60.0
        })
        .await;
    }
    assert_eq!(generations, self::generations(&tier).await);

    // All of the above also holds if the reloads have changed nothing.
    tier.stop(2).await;
    tier.write_keys("old.keys", &[&old]);
    assert_stays_out(&mut tier, "\"old.keys\"").await;
    tier.spawn(2, |_| {});
    tier.wait_members(2, 3).await;
}

/// Runs lb-2 with other text in place of its `keys_file`, until lb-0 has rejected its datagrams.
async fn assert_stays_out(tier: &mut Tier, keys_file: &str) {
    const REJECTED: &str = "tidegate_cluster_datagrams_rejected_total";
    let before = tier.metric(0, REJECTED).await;
    tier.spawn(2, |text| *text = text.replace("\"gossip.keys\"", keys_file));
    wait::until_async("lb-0 rejects lb-2", async || tier.metric(0, REJECTED).await > before).await;
    tier.wait_members(2, 1).await;
    tier.kill(2);
}

#[tokio::test]
async fn an_instance_with_the_key_and_another_id_does_not_join() {
    let (_brokers, pool) = fakes(1).await;
    let mut tier = Tier::new(&pool);
    tier.spawn(0, |_| {});
    tier.wait_members(0, 1).await;
    assert_stays_out(&mut tier, "\"gossip.keys\", id = \"other\"").await;
}

async fn generations(tier: &Tier) -> Vec<Value> {
    let members = tier.json(0, "/api/v1/members").await;
    let list = members.get("members").unwrap_or(&members).as_array().cloned().unwrap_or_default();
    assert_eq!(list.len(), 3, "{members}");
    list.into_iter().map(|member| member["generation"].clone()).collect()
}

#[tokio::test]
async fn an_instance_with_a_wrong_key_does_not_join_and_its_datagrams_are_counted() {
    let (_brokers, pool) = fakes(1).await;
    let mut tier = Tier::new(&pool);
    tier.write_keys("wrong.keys", &[&new_key()]);
    tier.spawn(0, |_| {});
    tier.spawn(1, |_| {});
    tier.wait_members(0, 2).await;
    tier.spawn(2, |text| *text = text.replace("gossip.keys", "wrong.keys"));
    for index in 0..3 {
        wait::until_async("datagrams are rejected", async || {
            tier.metric(index, "tidegate_cluster_datagrams_rejected_total").await > 10.0
                || index == 2
        })
        .await;
    }
    assert_eq!(tier.members(0).await, 2);
    assert_eq!(tier.members(1).await, 2);
    wait::until_async("lb-2 answers", async || tier.members(2).await == 1).await;
}

#[tokio::test]
async fn shared_probes_come_from_one_member() {
    let (brokers, pool) = fakes(1).await;
    let tier = Tier::start(
        &format!(
            "{pool}health = {{ probe = \"mqtt\", interval = \"50ms\", fast_interval = \"50ms\", shared = true, probers = 1 }}"
        ),
        1,
    )
    .await;
    let broker = &brokers[0];
    let prober = |number| {
        let text = String::from_utf8_lossy(&broker.received(number)).into_owned();
        text.find("lb-").map(|at| text[at..at + 4].to_owned())
    };
    // All members probe until they know each other's endpoints.
    let next_probers = async || {
        let first = broker.accepted();
        broker.wait_accepted(first + 12).await;
        (first..first + 11).map(prober).collect::<Vec<_>>()
    };
    wait::for_value("one member probes", next_probers, |names| {
        names.iter().all(|name| name.is_some() && *name == names[0])
    })
    .await;
    for index in 0..3 {
        assert_eq!(tier.eligible(index).await, 1);
    }
}

#[tokio::test]
async fn a_host_check_reports_running_and_absent_members() {
    let (_brokers, pool) = fakes(1).await;
    let mut tier = Tier::new(&pool);
    tier.spawn(0, |_| {});
    tier.wait_eligible(0, 1).await;
    let check = async || {
        let mut check = Command::new(BINARY);
        check.args(["check", "--host"]).arg(tier.folder.path().join("lb-0.toml"));
        let output = tokio::task::spawn_blocking(move || check.output());
        String::from_utf8(output.await.unwrap().unwrap().stdout).unwrap()
    };
    let present = format!("ok   lb-0 at {}/udp answers; its clock is", tier.gossip(0));
    // The command waits only a second for the answer.
    let stdout = wait::for_value(&present, check, |stdout| stdout.contains(&present)).await;
    let absent = format!("ok   {}/udp is this host, and no instance", tier.gossip(1));
    assert!(stdout.contains(&absent), "{stdout}");
}

#[tokio::test]
async fn an_instance_without_peers_serves_and_reports_that_it_is_alone() {
    let (_brokers, pool) = fakes(1).await;
    let mut tier = Tier::new(&pool);
    tier.spawn(1, |_| {});
    tier.wait_eligible(1, 1).await;
    tier.connect(1).await.unwrap();
    wait::until_async("readiness tells", async || tier.get(1, "/readyz").await.contains("alone"))
        .await;
}

pub(crate) struct HttpStub {
    addr: SocketAddr,
    response: tokio::sync::watch::Sender<String>,
    _serving: tokio::task::JoinSet<()>,
}

impl HttpStub {
    pub(crate) async fn start(response: &str) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (response, responses) = tokio::sync::watch::channel(response.to_owned());
        let mut serving = tokio::task::JoinSet::new();
        serving.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                drop(stream.read(&mut request).await);
                let bytes = responses.borrow().clone();
                drop(stream.write_all(bytes.as_bytes()).await);
            }
        });
        Self { addr, response, _serving: serving }
    }

    fn set_response(&self, set_response: &str) {
        self.response.send_replace(set_response.to_owned());
    }
}
