//! The whole tier in one process: brokers, a DNS server with their names, three instances of
//! tidegate, and clients.
//!
//! `cargo demo` (.cargo/config.toml) runs until Ctrl-C. With `--once` it ends after the table, with
//! exit code 1 if the brokers are not level or a message was lost. With other arguments it is
//! `tidegate`, so that `top` needs no other build.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the demo talks to a person")]

mod addresses;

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

use addresses::{Addresses, Ports};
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

const NAME: &str = "brokers.demo";
/// The static addresses of the instances, by which they find each other.
const SEEDS: &str = "instances.demo";
/// The name that clients resolve. The instances answer it themselves.
const TIER: &str = "mqtt.demo";
const CLIENTS: usize = 30;
/// Long enough for all instances to count the previous client without a claim
/// (docs/contributors/testing.md).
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
    let own = Addresses::claim()?;
    for note in own.deviations() {
        println!("{note}");
    }
    let brokers = start_brokers(&own)?;
    let dns = own.dns_server();
    let name_server = DnsServer::start(dns).await.context("the embedded DNS server")?;
    name_server.set_a(NAME, own.brokers().to_vec(), 5);
    name_server.set_a(SEEDS, own.instances().to_vec(), 5);
    let authority = Authority::new();
    let instances = start_instances(&own, folder.path(), &authority)?;
    wait_until_ready(&instances, brokers.len()).await?;

    let addresses = look_up_tier(&own).await?;
    println!("{} brokers as {NAME} in the DNS of {dns}", brokers.len());
    println!("{} instances of tidegate, which answer {TIER} with {addresses:?}\n", instances.len());
    let mut clients = connect_clients(&addresses, own.ports, &authority).await?;
    let level = print_table(&brokers);
    let echoed = publish(&mut clients).await;
    println!("{echoed} of {CLIENTS} QoS 1 messages went through the tier and came back");

    let outcome = if once { Ok(()) } else { serve_until_ctrl_c(&own, folder.path()).await };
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

fn start_brokers(own: &Addresses) -> anyhow::Result<Vec<Broker>> {
    own.brokers()
        .iter()
        .map(|addr| {
            let addr = SocketAddr::new((*addr).into(), own.ports.mqtt);
            Broker::start(addr).with_context(|| format!("an embedded broker on {addr}"))
        })
        .collect()
}

fn start_instances(
    own: &Addresses,
    folder: &Path,
    authority: &Authority,
) -> anyhow::Result<Vec<Instance>> {
    let addresses = own.instances().map(|addr| addr.to_string());
    let names: Vec<_> = addresses.iter().map(String::as_str).chain([TIER]).collect();
    let identity = authority.listener(&names);
    std::fs::write(folder.join("server.crt"), identity.cert_pem)?;
    std::fs::write(folder.join("server.key"), identity.key_pem)?;
    std::fs::write(folder.join("ca.crt"), &authority.cert_pem)?;
    let key = tidegate_gossip::generate_key()?;
    std::fs::write(folder.join("gossip.keys"), key.expose())?;
    own.instances()
        .iter()
        .enumerate()
        .map(|(index, addr)| {
            let path = write_config(own, folder, index, *addr)?;
            let config =
                tidegate::config::load(&path).map_err(|mistakes| anyhow::anyhow!("{mistakes}"))?;
            Ok(Instance::start(&config, Signals::Ignore)?)
        })
        .collect()
}

/// Writes a configuration file as for `tidegate run -c`.
fn write_config(
    own: &Addresses,
    folder: &Path,
    index: usize,
    addr: Ipv4Addr,
) -> anyhow::Result<PathBuf> {
    let path = folder.join(format!("lb-{}.toml", index + 1));
    let Ports { mqtt, tls, websocket, admin, gossip, dns } = own.ports;
    let text = format!(
        r#"[instance]
name = "lb-{number}"
workers = 1
[admin]
bind = "{addr}:{admin}"
[log]
access = "off"
[cluster]
bind = "{addr}:{gossip}"
seeds = ["dns+a://{SEEDS}:{gossip}"]
keys_file = "gossip.keys"
[name_server]
zone = "{TIER}"
addresses = ["{addr}"]
bind = ["{addr}:{dns}"]
name_servers = ["{SEEDS}"]
[dns]
servers = ["{dns_server}"]
[[listeners]]
name = "mqtt"
bind = "{addr}:{mqtt}"
protocol = "mqtt"
pool = "brokers"
[[listeners]]
name = "mqtts"
bind = "{addr}:{tls}"
protocol = "mqtt"
pool = "brokers"
tls = {{ cert = "server.crt", key = "server.key" }}
[[listeners]]
name = "ws"
bind = "{addr}:{websocket}"
protocol = "mqtt-ws"
pool = "brokers"
[pools.brokers]
discover = "dns+a://{NAME}:{mqtt}"
health = {{ interval = "1s" }}
"#,
        number = index + 1,
        dns_server = own.dns_server(),
    );
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Waits until every instance sees all brokers and all other instances, because the demo is not
/// about the first second.
async fn wait_until_ready(instances: &[Instance], broker_count: usize) -> anyhow::Result<()> {
    for instance in instances {
        let mut tries = 0;
        while instance.eligible_endpoints() < broker_count || instance.members() < instances.len() {
            tries += 1;
            ensure!(tries < 500, "the tier did not form within 10 s");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

/// Queries the instances for their own name, until all of them are in the answer.
async fn look_up_tier(own: &Addresses) -> anyhow::Result<Vec<IpAddr>> {
    let servers = own.instances().map(|addr| SocketAddr::from((addr, own.ports.dns))).to_vec();
    let settings = DnsSettings { servers, ..DnsSettings::default() };
    for _ in 0..500 {
        // A new resolver each time, because it would keep its answer.
        let found = Resolver::new(&settings).lookup_addrs(TIER, 0).await.unwrap_or_default();
        if found.len() == own.instances().len() {
            return Ok(found.iter().map(SocketAddr::ip).collect());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("{TIER} did not get all addresses within 10 s")
}

/// Distributes clients over the addresses, as DNS round-robin does. They alternate between plain
/// TCP, TLS and WebSocket, and between the versions of MQTT.
async fn connect_clients(
    addresses: &[IpAddr],
    ports: Ports,
    authority: &Authority,
) -> anyhow::Result<Vec<Client>> {
    let tls = authority.client_config();
    let mut clients = Vec::new();
    for index in 0..CLIENTS {
        tokio::time::sleep(BETWEEN_CLIENTS).await;
        let addr = addresses[index % addresses.len()];
        let dialer = match (index / addresses.len()) % 3 {
            0 => Dialer::plain((addr, ports.mqtt).into()),
            1 => Dialer::tls((addr, ports.tls).into(), TIER, Arc::clone(&tls)),
            _ => Dialer::plain((addr, ports.websocket).into()).websocket("/mqtt", &[]),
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

async fn serve_until_ctrl_c(own: &Addresses, folder: &Path) -> anyhow::Result<()> {
    let ip = own.instances()[0];
    let folder = folder.display();
    let Ports { mqtt, tls, websocket, admin, dns, .. } = own.ports;
    println!(
        "
Up until Ctrl-C. The first instance is at {ip}:
  status page   http://{ip}:{admin}/
  terminal      cargo demo top --admin {ip}:{admin}
  MQTT          mosquitto_sub -d -h {ip} -p {mqtt} -t 'demo/#'
  with TLS      mosquitto_sub -d -h {ip} -p {tls} --cafile {folder}/ca.crt -t 'demo/#'
  WebSocket     ws://{ip}:{websocket}/mqtt
  DNS           dig @{ip} -p {dns} {TIER}"
    );
    tokio::signal::ctrl_c().await?;
    Ok(())
}
