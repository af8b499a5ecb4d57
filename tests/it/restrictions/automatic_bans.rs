//! Each key of `[bans]` bans the address that breaks it, and no other.

use super::site::{Site, pool};
use super::visitor::Layer::{Proxy, Tls};
use super::visitor::{Way, anybody, from};
use crate::running::free_port;
use crate::support::wait;
use std::net::SocketAddr;

/// The keys of `[bans]` and of the listener, the listener's way, the offenders' way, the offenders,
/// and what is banned.
type Offence = (&'static str, &'static str, Way, Way, &'static [&'static str], &'static str);

const ONCE: &str = "source.connects_per_second = 0.001\nallow_file = 'allow'";
const SINGLE: &str = "max_connections_per_address = 1";

const OFFENCES: [Offence; 7] = [
    ("tls_failures = 2", "", &[Tls], &[], &["127.7.1.1"], "127.7.1.1"),
    ("flaps = 2", "allow_file = 'allow'", &[], &[], &["127.7.2.1"], "127.7.2.1"),
    ("limits_broken = 2", ONCE, &[], &[], &["127.7.3.1"], "127.7.3.1"),
    // The client that gets in makes up for one of those that do not.
    ("limits_broken = 2", SINGLE, &[Proxy], &[Proxy], &["127.7.4.1"; 4], "127.7.4.1"),
    ("bad_connects = 2, prefix_v4 = 28", "", &[], &[Tls], &["127.7.5.1"], "127.7.5.0/28"),
    (
        "bad_connects = 2, prefix_v6 = 56",
        "",
        &[Proxy],
        &[Proxy, Tls],
        &["2001:db8::1"],
        "2001:db8::/56",
    ),
    (
        "bad_connects = 2, neighbours = 2",
        "",
        &[],
        &[Tls],
        &["127.7.6.1", "127.7.6.2"],
        "127.7.6.0/24",
    ),
];

fn text(site: &Site, addr: SocketAddr, bans: &str, listener: &str) -> String {
    let pool = pool("brokers", site.broker.addr());
    format!("bans = {{ {bans}, lasts = '2h' }}\n[[listeners]]\nbind = '{addr}'\n{listener}\n{pool}")
}

/// The seconds that are left of this ban.
async fn time_left(site: &Site, cidr: &str) -> Option<u64> {
    let reply = site.request("GET", "/api/v1/bans").await;
    reply["bans"].as_array()?.iter().find(|ban| ban["cidr"] == cidr)?["left_s"].as_u64()
}

#[tokio::test]
async fn each_kind_of_violation_leads_to_a_ban_except_in_shadow_mode() {
    const EXCUSED: &str = "127.7.0.1";
    let site = Site::new().await;
    site.folder.write("allow", "127.0.0.1\n");
    let addr = free_port();
    let gets_in =
        async |address, way| from(address).visit(addr, way, &site.authority).await.is_ok();
    let running = site.start(&text(&site, addr, "bad_connects = 2, shadow = true", "")).await;
    // Without any client, failures would count as the fault of tidegate.
    let _connected = anybody().visit(addr, &[], &site.authority).await.unwrap();
    let is_logged = async || !gets_in(EXCUSED, &[Tls]).await && running.log().contains(EXCUSED);
    wait::until_async("shadow mode logs the address", is_logged).await;

    for (bans, keys, way, offence, offenders, cidr) in OFFENCES {
        let layers: String = way.iter().map(|layer| layer.keys()).collect();
        site.reload(&text(&site, addr, bans, &format!("{layers}{keys}"))).await;
        let offend = async || {
            let mut connected = Vec::new();
            for offender in offenders {
                connected.extend(from(offender).visit(addr, offence, &site.authority).await);
            }
            drop(connected);
            time_left(&site, cidr).await
        };
        let left_s = wait::for_value(bans, offend, Option::is_some).await.unwrap();
        assert!((3600..=7200).contains(&left_s), "{bans}: {left_s}");
        wait::until_async(bans, async || !gets_in(offenders[0], way).await).await;
        assert!(gets_in("127.0.0.1", way).await, "{bans}");
    }
    assert!(gets_in(EXCUSED, &[]).await);
}

/// Sends TLS to a plain listener until `cidr` is banned and refused. Returns the seconds left.
async fn earn_ban(site: &Site, addr: SocketAddr, offender: &'static str, cidr: &str) -> u64 {
    let is_refused = async |way| from(offender).visit(addr, way, &site.authority).await.is_err();
    let offend = async || {
        assert!(is_refused(&[Tls]).await);
        let left_s = time_left(site, cidr).await?;
        is_refused(&[]).await.then_some(left_s)
    };
    wait::for_value(cidr, offend, Option::is_some).await.unwrap()
}

#[tokio::test]
async fn a_network_with_an_address_in_an_allow_file_is_not_banned() {
    let site = Site::new().await;
    site.folder.write("allow", "127.7.7.1\n");
    let addr = free_port();
    let keys = text(&site, addr, "bad_connects = 2, prefix_v4 = 28", "allow_file = 'allow'");
    let _running = site.start(&keys).await;
    let _connected = anybody().visit(addr, &[], &site.authority).await.unwrap();
    let neighbour = from("127.7.7.2");
    for _ in 0..4 {
        assert!(neighbour.visit(addr, &[Tls], &site.authority).await.is_err());
    }
    // Verdicts are handled in order, so this ban comes after the decision on the neighbour.
    earn_ban(&site, addr, "127.7.8.2", "127.7.8.0/28").await;
    assert_eq!(time_left(&site, "127.7.7.0/28").await, None);
    neighbour.visit(addr, &[], &site.authority).await.unwrap();
}

#[tokio::test]
async fn a_ban_ends_by_itself_and_lasts_between_window_and_lasts_max() {
    const OFFENDER: &str = "127.7.9.1";
    let site = Site::new().await;
    let addr = free_port();
    let rest = format!("[[listeners]]\nbind = '{addr}'\n{}", pool("brokers", site.broker.addr()));
    let with = |keys| format!("bans = {{ bad_connects = 2, lasts = '2s', {keys} }}\n{rest}");
    let _running = site.start(&with("window = '2s', lasts_max = '2s'")).await;
    let _connected = anybody().visit(addr, &[], &site.authority).await.unwrap();
    earn_ban(&site, addr, OFFENDER, OFFENDER).await;
    // The offender does not retry meanwhile, or its packets would be dropped.
    wait::for_value("the end", async || time_left(&site, OFFENDER).await, Option::is_none).await;
    let gets_in = async || from(OFFENDER).visit(addr, &[], &site.authority).await.is_ok();
    wait::until_async("the offender is back", gets_in).await;
    assert!(earn_ban(&site, addr, OFFENDER, OFFENDER).await <= 2, "the second ban is longer");

    site.reload(&with("window = '1h'")).await;
    assert!(earn_ban(&site, addr, "127.7.9.2", "127.7.9.2").await > 1800);
}
