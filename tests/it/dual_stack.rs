//! Brokers whose names have both A and AAAA records.

use crate::cluster::Tier;
use crate::live::{connect, run_cli};
use crate::running::free_port;
use crate::support::dns::{DnsServer, SrvRecord};
use crate::support::fake::{FakeBroker, Script};
use crate::support::machine;
use crate::support::wait;
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use tokio::net::TcpStream;

const V4: Ipv4Addr = Ipv4Addr::LOCALHOST;
const OTHER_V4: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const V6: Ipv6Addr = Ipv6Addr::LOCALHOST;

/// `one.test` has both families, `two.test` IPv4 only, and `all.test` has all three addresses.
async fn dns(port: u16) -> DnsServer {
    let dns = DnsServer::start((V4, 0).into()).await.unwrap();
    dns.set_a("one.test", vec![V4], 60);
    dns.set_aaaa("one.test", vec![V6], 60);
    dns.set_a("two.test", vec![OTHER_V4], 60);
    dns.set_a("all.test", vec![V4, OTHER_V4], 60);
    dns.set_aaaa("all.test", vec![V6], 60);
    let record = |host: &str| SrvRecord { priority: 0, weight: 1, port, host: host.to_owned() };
    dns.set_srv("_mqtt._tcp.test", vec![record("one.test"), record("two.test")], 60);
    dns
}

async fn broker(ip: impl Into<IpAddr>, port: u16) -> FakeBroker {
    FakeBroker::start((ip.into(), port).into(), Script::Serve).await.unwrap()
}

fn spawn(tier: &mut Tier, index: usize, dns: &DnsServer, edit: impl FnOnce(String) -> String) {
    let servers = format!("dns = {{ servers = [\"{}\"] }}", dns.addr());
    tier.spawn(index, |text| *text = edit(format!("{servers}{text}")));
}

/// Runs a command that has to succeed. The brokers and the name server continue meanwhile on their
/// threads.
fn command(tier: &Tier, args: &[&str]) -> String {
    let (is_good, output) = run_cli(tier, 0, args);
    assert!(is_good, "{args:?}: {output}");
    output
}

/// One field of all endpoints, as the first instance has them.
fn column(tier: &Tier, field: &str) -> Vec<Value> {
    let pools: Value = serde_json::from_str(&command(tier, &["pools", "--json"])).unwrap();
    let endpoints = pools["pools"][0]["endpoints"].as_array().unwrap();
    endpoints.iter().map(|endpoint| endpoint[field].clone()).collect()
}

async fn clients(tier: &Tier, index: usize, count: usize) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for client in 0..count {
        let (stream, code) = connect(tier, index, &format!("client-{index}-{client}")).await;
        assert_eq!(code, 0);
        streams.push(stream);
    }
    streams
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_gets_one_share_whichever_families_it_listens_on() {
    if machine::lacks_ipv6() {
        return;
    }
    for (families, by_srv) in
        [(&[V4.into(), V6.into()][..], true), (&[V4.into()], false), (&[IpAddr::V6(V6)], false)]
    {
        let port = free_port().port();
        let (dns, mut brokers) = (dns(port).await, vec![broker(OTHER_V4, port).await]);
        for ip in families {
            brokers.push(broker(*ip, port).await);
        }
        let mut tier = Tier::new(&if by_srv {
            "discover = \"dns+srv://_mqtt._tcp.test\"".to_owned()
        } else {
            format!("endpoints = [\"one.test:{port}\", \"two.test:{port}\"]")
        });
        spawn(&mut tier, 0, &dns, |text| text);
        tier.wait_eligible(0, 2).await;
        let _clients = clients(&tier, 0, 12).await;
        assert_eq!(column(&tier, "cluster_connections"), [6, 6], "{families:?}");
        let why = if families == [V6] { format!("reached at [::1]:{port}") } else { String::new() };
        assert_eq!(column(&tier, "why"), [why.as_str(), ""]);

        let ipv6 = format!("[::1]:{port}");
        assert_eq!(command(&tier, &["clients", "--endpoint", &ipv6]).matches("client-").count(), 6);
        for name in [&ipv6, "127.0.0.1", "one.test"] {
            command(&tier, &["drain", name]);
            assert_eq!(column(&tier, "drain"), [true, false]);
            assert_eq!(command(&tier, &["drains"]).matches(&format!(":{port}")).count(), 1);
            command(&tier, &["undrain", name]);
            assert_eq!(column(&tier, "drain"), [false, false]);
        }
        command(&tier, &["empty", &ipv6, "--timeout", "10s"]);
        assert_eq!(column(&tier, "cluster_connections"), [0, 6]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_tries_the_other_address_before_a_probe_has_noticed() {
    if machine::lacks_ipv6() {
        return;
    }
    let port = free_port().port();
    let (dns, ipv4, _ipv6) = (dns(port).await, broker(V4, port).await, broker(V6, port).await);
    let mut tier = Tier::new(&format!(
        "endpoints = [\"one.test:{port}\"]\nhealth = {{ interval = \"1h\", fast_interval = \"1h\" }}"
    ));
    spawn(&mut tier, 0, &dns, |text| text);
    tier.wait_eligible(0, 1).await;
    ipv4.stop().await;
    // A child process of another test has a copy of the listening socket until its exec.
    let refuses = async || TcpStream::connect((V4, port)).await.is_err();
    wait::until_async("the first address refuses", refuses).await;
    let _clients = clients(&tier, 0, 1).await;
    assert_eq!(column(&tier, "picks_total"), [1]);
    assert_eq!(column(&tier, "why"), [format!("reached at [::1]:{port}")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_endpoint_for_each_address_is_counted_obeyed_and_emptied() {
    if machine::lacks_ipv6() {
        return;
    }
    let port = free_port().port();
    let dns = dns(port).await;
    let _brokers = [broker(V4, port).await, broker(V6, port).await, broker(OTHER_V4, port).await];
    let mut tier = Tier::new(&format!("endpoints = [\"one.test:{port}\", \"two.test:{port}\"]"));
    let ipv6 = format!("[::1]:{port}");
    spawn(&mut tier, 0, &dns, |text| text);
    // This instance has an endpoint for each address.
    spawn(&mut tier, 1, &dns, |text| text.replace("one.test", &format!("{ipv6}\", \"{V4}")));
    tier.wait_members(0, 2).await;
    tier.wait_eligible(0, 2).await;
    tier.wait_eligible(1, 3).await;
    let _clients = clients(&tier, 1, 9).await;
    wait::until("one count", || column(&tier, "cluster_connections") == [6, 3]).await;

    assert!(run_cli(&tier, 1, &["drain", &ipv6]).0);
    wait::until("it drains", || column(&tier, "state") == ["draining", "up"]).await;
    command(&tier, &["undrain", "127.0.0.1"]);
    wait::until("it is back", || column(&tier, "state") == ["up", "up"]).await;

    let output = command(&tier, &["empty", "one.test", "--timeout", "10s"]);
    assert!(output.contains("6 connections are being closed"), "{output}");
    tier.wait_eligible(1, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_with_many_addresses_uses_ipv6_only_while_ipv4_is_down() {
    if machine::lacks_ipv6() {
        return;
    }
    let port = free_port().port();
    let (dns, _ipv6) = (dns(port).await, broker(V6, port).await);
    let mut tier = Tier::new(&format!("discover = \"dns+a://all.test:{port}\""));
    spawn(&mut tier, 0, &dns, |text| text);
    tier.wait_eligible(0, 1).await;
    drop(clients(&tier, 0, 1).await);
    let _ipv4 = [broker(V4, port).await, broker(OTHER_V4, port).await];
    wait::until("IPv4 alone", || column(&tier, "state") == ["up", "up"]).await;
    wait::until("it is logged", || tier.log(0).matches("using IPv4").count() == 2).await;

    let ipv6 = format!("[::1]:{port}");
    assert!(command(&tier, &["drain", &ipv6]).contains("reached by IPv4"));
    command(&tier, &["undrain", &ipv6]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_of_an_unused_ipv6_address_is_shown_as_part_of_its_pool() {
    if machine::lacks_ipv6() {
        return;
    }
    let port = free_port().port();
    let (dns, _ipv4) = (dns(port).await, [broker(V4, port).await, broker(OTHER_V4, port).await]);
    let mut tier = Tier::new(&format!("discover = \"dns+a://all.test:{port}\""));
    spawn(&mut tier, 0, &dns, |text| text);
    tier.wait_eligible(0, 2).await;
    wait::until("IPv4 alone", || column(&tier, "state") == ["up", "up"]).await;

    let ipv6 = format!("[::1]:{port}");
    command(&tier, &["drain", &ipv6]);
    let view: Value = serde_json::from_str(&command(&tier, &["drains", "--json"])).unwrap();
    assert_eq!(view["drains"][0]["endpoint"], ipv6, "{view}");
    assert_eq!(view["drains"][0]["known"], true, "{view}");
}
