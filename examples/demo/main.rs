//! The whole tier in one process: brokers, a DNS server with their names, three instances of tidegate, and clients.
//!
//! `cargo demo` (.cargo/config.toml) runs until Ctrl-C. With `--once` it ends after the table, with
//! exit code 1 if the brokers are not level or a message was lost. With other arguments it is `tidegate`, so that `top` needs no other build.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the demo talks to a person")]

/// The parts of the tests' support that the demo needs.
#[path = "../../tests/support"]
#[expect(dead_code, unreachable_pub, reason = "the tests use more of them")]
mod support {
    pub mod brokers;
    pub mod certs;
    pub mod client;
    pub mod dns;
    pub mod packet;
    pub mod wait;
    pub mod websocket;
}

use anyhow::{Context as _, ensure};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use support::brokers::Broker;
use support::certs::{Authority, Folder};
use support::client::{Client, Dialer};
use support::dns::DnsServer;
use support::packet::{Connect, Version};
use tidegate::app::{Instance, Signals};
use tidegate_brokers::discovery::{DnsSettings, Resolver};

/// The demo uses the addresses 127.0.77.x, which need no setup on Linux.
const fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 77, last)
}

const BROKERS: [Ipv4Addr; 3] = [address(21), address(22), address(23)];
const INSTANCES: [Ipv4Addr; 3] = [address(1), address(2), address(3)];
/// Port 53 would need root.
const DNS_PORT: u16 = 5353;
const DNS: SocketAddr = SocketAddr::new(IpAddr::V4(address(53)), DNS_PORT);
const NAME: &str = "brokers.demo";
/// The static addresses of the instances, by which they find each other.
const SEEDS: &str = "instances.demo";
/// The name that clients resolve. The instances answer it themselves.
const TIER: &str = "mqtt.demo";
const CLIENTS: usize = 30;
/// Long enough for all instances to count the previous client without a claim (docs/contributors/testing.md).
const BETWEEN_CLIENTS: Duration = Duration::from_millis(20);

fn main() -> anyhow::Result<ExitCode> {
    tidegate::set_commit(tidegate_stamp::commit!());
    let once = match std::env::args_os().nth(1) {
        None => false,
        Some(argument) if argument == "--once" => true,
        Some(_) => return Ok(tidegate::cli::main()),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(once)).map(|()| ExitCode::SUCCESS)
}

async fn run(once: bool) -> anyhow::Result<()> {
    let folder = Folder::new();
    let brokers = start_brokers()?;
    let name_server = DnsServer::start(DNS).await.context("the embedded DNS server")?;
    name_server.set_a(NAME, BROKERS.to_vec(), 5);
    name_server.set_a(SEEDS, INSTANCES.to_vec(), 5);
    let authority = Authority::new();
    let instances = start_instances(folder.path(), &authority)?;
    wait_until_ready(&instances).await?;

    let addresses = look_up_tier().await?;
    println!("{} brokers as {NAME} in the DNS of {DNS}", BROKERS.len());
    println!("{} instances of tidegate, which answer {TIER} with {addresses:?}\n", instances.len());
    let mut clients = connect_clients(&addresses, &authority).await?;
    let level = print_table(&brokers);
    let echoed = publish(&mut clients).await;
    println!("{echoed} of {CLIENTS} QoS 1 messages went through the tier and came back");

    let outcome = if once { Ok(()) } else { serve_until_ctrl_c(folder.path()).await };
    drop(clients);
    for instance in &instances {
        instance.stop();
    }
    for instance in instances {
        ensure!(
            tokio::task::spawn_blocking(|| instance.wait()).await?,
            "an instance did not end well"
        );
    }
    drop(brokers);
    outcome?;
    ensure!(level, "the brokers are not level");
    ensure!(echoed == CLIENTS, "messages were lost");
    Ok(())
}

fn start_brokers() -> anyhow::Result<Vec<Broker>> {
    BROKERS
        .iter()
        .map(|addr| {
            let addr = SocketAddr::new((*addr).into(), 1883);
            Broker::start(addr).with_context(|| format!("an embedded broker on {addr}"))
        })
        .collect()
}

fn start_instances(folder: &Path, authority: &Authority) -> anyhow::Result<Vec<Instance>> {
    let addresses = INSTANCES.map(|addr| addr.to_string());
    let names: Vec<_> = addresses.iter().map(String::as_str).chain([TIER]).collect();
    let identity = authority.listener(&names);
    std::fs::write(folder.join("server.crt"), identity.cert_pem)?;
    std::fs::write(folder.join("server.key"), identity.key_pem)?;
    std::fs::write(folder.join("ca.crt"), &authority.cert_pem)?;
    let key = tidegate_gossip::generate_key()?;
    std::fs::write(folder.join("gossip.keys"), key.expose())?;
    INSTANCES
        .iter()
        .enumerate()
        .map(|(index, addr)| {
            let path = write_config(folder, index, *addr)?;
            let config =
                tidegate::config::load(&path).map_err(|mistakes| anyhow::anyhow!("{mistakes}"))?;
            Ok(Instance::start(&config, Signals::Ignore)?)
        })
        .collect()
}

/// Writes a configuration file as for `tidegate run -c`.
fn write_config(folder: &Path, index: usize, addr: Ipv4Addr) -> anyhow::Result<PathBuf> {
    let path = folder.join(format!("lb-{}.toml", index + 1));
    let text = format!(
        r#"[instance]
name = "lb-{number}"
workers = 1
[admin]
bind = "{addr}:9090"
[log]
access = "off"
[cluster]
bind = "{addr}:7946"
seeds = ["dns+a://{SEEDS}:7946"]
keys_file = "gossip.keys"
[name_server]
zone = "{TIER}"
addresses = ["{addr}"]
bind = ["{addr}:{DNS_PORT}"]
name_servers = ["{SEEDS}"]
[dns]
servers = ["{DNS}"]
[[listeners]]
name = "mqtt"
bind = "{addr}:1883"
protocol = "mqtt"
pool = "brokers"
[[listeners]]
name = "mqtts"
bind = "{addr}:8883"
protocol = "mqtt"
pool = "brokers"
tls = {{ cert = "server.crt", key = "server.key" }}
[[listeners]]
name = "ws"
bind = "{addr}:8083"
protocol = "mqtt-ws"
pool = "brokers"
[pools.brokers]
discover = "dns+a://{NAME}:1883"
health = {{ probe = "mqtt", interval = "1s" }}
"#,
        number = index + 1
    );
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Waits until every instance sees all brokers and all other instances, because the demo is not about the first second.
async fn wait_until_ready(instances: &[Instance]) -> anyhow::Result<()> {
    for instance in instances {
        let mut tries = 0;
        while instance.eligible_endpoints() < BROKERS.len() || instance.members() < INSTANCES.len()
        {
            tries += 1;
            ensure!(tries < 500, "the tier did not form within 10 s");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

/// Queries the instances for their own name, until all of them are in the answer.
async fn look_up_tier() -> anyhow::Result<Vec<IpAddr>> {
    let servers = INSTANCES.map(|addr| SocketAddr::from((addr, DNS_PORT))).to_vec();
    let settings = DnsSettings { servers, ..DnsSettings::default() };
    for _ in 0..500 {
        // A new resolver each time, because it would keep its answer.
        let found = Resolver::new(&settings).lookup_addrs(TIER, 0).await.unwrap_or_default();
        if found.len() == INSTANCES.len() {
            return Ok(found.iter().map(SocketAddr::ip).collect());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("{TIER} did not get all addresses within 10 s")
}

/// Distributes clients over the addresses, as DNS round-robin does. They alternate between plain TCP, TLS and WebSocket, and between the
/// versions of MQTT.
async fn connect_clients(
    addresses: &[IpAddr],
    authority: &Authority,
) -> anyhow::Result<Vec<Client>> {
    let tls = authority.client_config();
    let mut clients = Vec::new();
    for index in 0..CLIENTS {
        tokio::time::sleep(BETWEEN_CLIENTS).await;
        let addr = addresses[index % addresses.len()];
        let dialer = match (index / addresses.len()) % 3 {
            0 => Dialer::plain((addr, 1883).into()),
            1 => Dialer::tls((addr, 8883).into(), TIER, Arc::clone(&tls)),
            _ => Dialer::plain((addr, 8083).into()).websocket("/mqtt", &[]),
        };
        let version = [Version::V311, Version::V5][index % 2];
        let connect = Connect::new(version, &format!("demo-{index}"));
        let client = Client::connect(&dialer, &connect).await;
        clients
            .push(client.map_err(|error| anyhow::anyhow!("client {index} on {addr}: {error:?}"))?);
    }
    Ok(clients)
}

/// Prints the connections that each broker counts. Returns whether they are level.
fn print_table(brokers: &[Broker]) -> bool {
    println!("{CLIENTS} clients connected:\n");
    println!("  broker              connections");
    let mut counts = Vec::new();
    for broker in brokers {
        let count = broker.connections();
        println!("  {:<18}  {count:>3}  {}", broker.addr().to_string(), "#".repeat(count));
        counts.push(count);
    }
    println!();
    let (min, max) = (counts.iter().min(), counts.iter().max());
    min.zip(max).is_some_and(|(min, max)| max - min <= 1)
}

/// Every client publishes to itself, because the brokers are not a cluster.
async fn publish(clients: &mut [Client]) -> usize {
    let mut echoed = 0;
    for (index, client) in clients.iter_mut().enumerate() {
        let topic = format!("demo/{index}");
        let round_trip = async {
            client.subscribe(&topic, 1).await?;
            client.publish(&topic, b"hello", 1).await?;
            client.receive().await
        };
        match round_trip.await {
            Ok(message) if message.topic == topic && message.payload == b"hello" => echoed += 1,
            Ok(other) => eprintln!("client {index} received {other:?}"),
            Err(error) => eprintln!("client {index}: {error}"),
        }
    }
    echoed
}

async fn serve_until_ctrl_c(folder: &Path) -> anyhow::Result<()> {
    let (ip, folder) = (INSTANCES[0], folder.display());
    println!(
        "
Up until Ctrl-C. The first instance is at {ip}:
  status page   http://{ip}:9090/
  terminal      cargo demo top --admin {ip}:9090
  MQTT          mosquitto_sub -d -h {ip} -t 'demo/#'
  with TLS      mosquitto_sub -d -h {ip} -p 8883 --cafile {folder}/ca.crt -t 'demo/#'
  WebSocket     ws://{ip}:8083/mqtt
  DNS           dig @{ip} -p {DNS_PORT} {TIER}"
    );
    tokio::signal::ctrl_c().await?;
    Ok(())
}
