//! Bans of the whole tier, and the access lists of a listener.

use crate::cluster::Tier;
use crate::live::run_cli;
use crate::rig::metric;
use crate::support::fake::{FakeBroker, Script};
use crate::support::machine;
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

/// Connects from this address; `None`: refused.
pub(super) async fn connect(tier: &Tier, index: usize, from: &str) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    let from: IpAddr = from.parse().unwrap();
    socket.bind(SocketAddr::new(from, 0)).unwrap();
    let target = tier.mqtt(index);
    let mut stream = socket.connect(target).await.ok()?;
    let connect = Connect::new(Version::V311, &format!("from-{from}")).bytes();
    stream.write_all(&connect).await.ok()?;
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).await.ok()?;
    assert_eq!(connack, [0x20, 2, 0, 0]);
    Some(stream)
}

pub(super) async fn broker() -> FakeBroker {
    let any = "127.0.0.1:0".parse().unwrap();
    FakeBroker::start(any, Script::Serve).await.unwrap()
}

/// A listener gets a ban or a list a moment after the API and the log show it.
pub(crate) async fn wait_admits(tier: &Tier, index: usize, source: &str, is_admitted: bool) {
    let admits = async || connect(tier, index, source).await.is_some();
    wait::for_value(source, admits, |admits| *admits == is_admitted).await;
}

#[tokio::test]
async fn a_ban_applies_on_all_instances_and_closes_existing_connections() {
    let broker = broker().await;
    let pool = format!("endpoints = [\"{}\"]", broker.addr());
    let tier = Tier::start(&pool, 1).await;
    let (good, output) = run_cli(&tier, 0, &["bans"]);
    assert!(good && output == "no active bans\n", "{output}");
    let mut existing = connect(&tier, 1, "127.7.0.5").await.unwrap();
    let mut other = connect(&tier, 1, "127.8.0.5").await.unwrap();

    let args = ["ban", "127.7.0.9/24", "--for", "10m", "--reason", "a scan"];
    let (good, output) = run_cli(&tier, 0, &args);
    let expected = "127.7.0.0/24 is banned for 10m\n1 connection is being closed, on lb-1\n";
    assert!(good && output == expected, "{output}");
    let mut rest = Vec::new();
    let ended =
        wait::within("the existing connection is closed", existing.read_to_end(&mut rest)).await;
    assert_eq!(ended.unwrap(), 0);
    for index in 0..3 {
        wait::until("all know it", || run_cli(&tier, index, &["bans"]).1.contains("a scan")).await;
        wait_admits(&tier, index, "127.7.0.6", false).await;
        assert!(connect(&tier, index, "127.7.1.6").await.is_some());
    }
    other.write_all(&[0xc0, 0]).await.unwrap();
    wait::within("a reply", other.read_exact(&mut [0; 2])).await.unwrap();

    for (args, why) in [
        (&["unban", "127.7.0.5"][..], "which contains it, is; lift that ban; see `tidegate bans`"),
        (&["unban", "10.0.0.0/8"], "10.0.0.0/8 is not banned"),
        (&["ban", "0.0.0.0/0"], "more than a ban may be"),
        (&["ban", "ten"], "write an address such as 10.0.0.5"),
    ] {
        let (good, output) = run_cli(&tier, 1, args);
        assert!(!good && output.contains(why), "{output}");
    }
    let (good, output) = run_cli(&tier, 1, &["unban", "127.7.0.0/24"]);
    assert!(good && output == "127.7.0.0/24 is no longer banned\n", "{output}");
    wait::until("all know that, too", || run_cli(&tier, 0, &["bans"]).1 == "no active bans\n")
        .await;
    wait_admits(&tier, 0, "127.7.0.6", true).await;
}

#[tokio::test]
async fn changed_address_lists_are_loaded_and_allowed_addresses_are_always_admitted() {
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    tier.folder().write("deny.cidr", "# empty\n");
    tier.folder().write("allow.cidr", "127.7.0.1 ; ours\n");
    tier.spawn(0, |text| {
        let lists = "allow_file = \"allow.cidr\"\ndeny_file = \"deny.cidr\"\nprotocol";
        *text = text.replace("protocol", lists);
    });
    tier.wait_eligible(0, 1).await;
    assert!(connect(&tier, 0, "127.7.0.2").await.is_some());

    tier.folder().write("deny.cidr", "127.7.0.0/16\n");
    let is_loaded = |line: &str| line.contains("deny_file of") && line.contains("ranges=1");
    wait::for_watched_file("it is taken", async || tier.log(0).lines().any(is_loaded), |is| *is)
        .await;
    wait_admits(&tier, 0, "127.7.0.2", false).await;
    assert!(connect(&tier, 0, "127.7.0.1").await.is_some());
    assert!(connect(&tier, 0, "127.8.0.1").await.is_some());
    let (good, _) = run_cli(&tier, 0, &["ban", "127.7.0.1"]);
    assert!(good);
    assert!(connect(&tier, 0, "127.7.0.1").await.is_some());

    // An invalid file leaves the previous list active.
    tier.folder().write("deny.cidr", "127.8.0.0/16\n127.9/16\n");
    wait::for_watched_file(
        "it is named",
        async || tier.log(0).contains("line 2 \\\"127.9/16\\\""),
        |is| *is,
    )
    .await;
    assert!(connect(&tier, 0, "127.8.0.1").await.is_some());
    assert!(connect(&tier, 0, "127.7.0.2").await.is_none());
    let (_, status) = run_cli(&tier, 0, &["status"]);
    assert!(status.contains("changed deny_file of listener"), "{status}");
    let refused = format!("tidegate_address_lists_refused{{listener=\"{}\"}}", tier.mqtt(0));
    assert_eq!(metric(tier.admin(0), &refused).await.to_string(), "1");

    // It does not block updates of the other file either. A list without a newline at the end may
    // still be incomplete, so it is not loaded yet.
    tier.folder().write("deny.cidr", "127.0.0.0/8\n127.7.0.0/1");
    tier.folder().write("allow.cidr", "127.7.0.3\n");
    wait::for_watched_file(
        "it is taken",
        async || connect(&tier, 0, "127.7.0.3").await.is_some(),
        |is| *is,
    )
    .await;
    assert!(connect(&tier, 0, "127.8.0.1").await.is_some());
}

/// Opens `count` connections and returns how many are accepted. On the same host this is known when
/// `connect` returns.
fn count_accepted(tier: &Tier, from: &str, count: usize) -> usize {
    let target = tier.mqtt(0);
    let from = SocketAddr::new(from.parse().unwrap(), 0);
    let attempts = (0..count).map(|_| {
        let kind = socket2::Type::STREAM.nonblocking();
        let client = socket2::Socket::new(socket2::Domain::IPV4, kind, None).unwrap();
        client.bind(&from.into()).unwrap();
        let _begun = client.connect(&target.into());
        client.peer_addr().is_ok()
    });
    attempts.filter(|is_accepted| *is_accepted).count()
}

#[tokio::test]
async fn a_banned_source_that_retries_is_dropped_silently_until_the_unban() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    // The log is lost, as on a full disk.
    let log = tier.folder().path().join("lb-0.log");
    std::os::unix::fs::symlink("/dev/full", &log).unwrap();
    tier.spawn(0, |text| *text = text.replace("\"off\"", "\"all\""));
    // A failed test prints the log, and this one has no end.
    std::fs::remove_file(&log).unwrap();
    std::fs::write(log, "").unwrap();
    tier.wait_eligible(0, 1).await;
    assert!(run_cli(&tier, 0, &["ban", "127.7.0.0/24"]).0);
    wait::until("most are dropped", || count_accepted(&tier, "127.7.0.9", 100) < 40).await;
    assert_eq!(count_accepted(&tier, "127.7.1.9", 100), 100);
    assert!(connect(&tier, 0, "127.7.1.9").await.is_some());
    let sample = format!("tidegate_silent_drops_total{{listener=\"{}\"}}", tier.mqtt(0));
    assert!(metric(tier.admin(0), &sample).await >= 1.0);

    // A single attempt gets a refusal.
    let client = async |from: &str| Ok(connect(&tier, 0, from).await);
    let refused = wait::within("an answer", client("127.7.0.7")).await;
    assert!(refused.unwrap().is_none());
    assert!(run_cli(&tier, 0, &["unban", "127.7.0.0/24"]).0);
    let admitted = wait::within("an answer", client("127.7.0.9")).await;
    assert!(admitted.unwrap().is_some());
}

/// The PROXY header of a balancer's own health check.
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

/// Three instances with these settings in `[bans]` and in each listener.
async fn tier_with_bans(broker: &FakeBroker, bans: &str, listener: &str) -> Tier {
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    for index in 0..3 {
        tier.spawn(index, |text| {
            *text = text.replace("protocol", &format!("{listener}\nprotocol"));
            text.extend(["\n[bans]\n", bans, "\n"]);
        });
    }
    for index in 0..3 {
        tier.wait_members(index, 3).await;
        tier.wait_eligible(index, 1).await;
    }
    tier
}

/// Sends bytes from an address, and returns everything received.
async fn send_and_read(tier: &Tier, index: usize, from: &str, bytes: &[u8]) -> Vec<u8> {
    let socket = TcpSocket::new_v4().unwrap();
    let from: IpAddr = from.parse().unwrap();
    socket.bind(SocketAddr::new(from, 0)).unwrap();
    let mut received = Vec::new();
    let exchange = async {
        let mut stream = socket.connect(tier.mqtt(index)).await?;
        stream.write_all(bytes).await?;
        stream.read_to_end(&mut received).await
    };
    // A refused client may get a reset.
    drop(wait::within("an end", async { Ok(exchange.await.ok()) }).await);
    received
}

#[tokio::test]
async fn refused_logins_add_up_over_all_instances_without_other_traffic() {
    let broker = broker().await;
    let tier = tier_with_bans(&broker, "refused_logins = 10", "").await;
    // The fleet stays connected.
    let _device = connect(&tier, 2, "127.8.0.1").await.unwrap();
    broker.set(Script::Connack(5));
    let connect = Connect::new(Version::V311, "guess").bytes();
    let mut guesses = 0;
    while send_and_read(&tier, guesses % 3, "127.7.0.5", &connect).await == [0x20, 2, 0, 5] {
        guesses += 1;
        // How many attempts succeed before the members have exchanged their counts depends on the
        // machine.
        assert!(guesses < 60, "no ban");
    }
    assert!(guesses >= 10, "{guesses}");
}

#[tokio::test]
async fn a_balancer_is_not_banned_for_its_checks_on_any_instance() {
    let broker = broker().await;
    let trusted = "accept_proxy = { from = [\"127.9.0.1\"] }";
    let tier = tier_with_bans(&broker, "bad_connects = 3", trusted).await;
    let check = [LOCAL, b"GET / HTTP/1.0\r\n\r\n"].concat();
    for from in ["127.9.0.1", "127.9.0.2"] {
        for _ in 0..4 {
            send_and_read(&tier, 0, from, &check).await;
        }
    }
    // The second address is not a balancer, and connected later.
    for index in 0..3 {
        wait::until("an address that is not a balancer is banned", || {
            run_cli(&tier, index, &["bans"]).1.contains("127.9.0.2")
        })
        .await;
        assert!(!run_cli(&tier, index, &["bans"]).1.contains("127.9.0.1"));
    }
}

#[tokio::test]
async fn any_instance_explains_a_refusal_at_accept_and_its_remedy() {
    let broker = broker().await;
    let tier = Tier::start(&format!("endpoints = [\"{}\"]", broker.addr()), 1).await;
    assert!(run_cli(&tier, 0, &["ban", "127.7.0.0/24"]).0);
    wait::until("it holds there", || run_cli(&tier, 1, &["bans"]).1.contains("127.7.0.0/24")).await;
    wait_admits(&tier, 1, "127.7.0.5", false).await;
    let (good, output) = run_cli(&tier, 2, &["why", "127.7.0.5"]);
    assert!(good, "{output}");
    for part in ["127.7.0.5 was refused once", "on lb-1", "banned", "`tidegate unban 127.7.0.0/24`"]
    {
        assert!(output.contains(part), "{part}: {output}");
    }
    assert!(!run_cli(&tier, 2, &["why", "127.7.0.6"]).0);
}

#[tokio::test]
async fn a_file_of_overrides_that_cannot_be_read_stays_and_is_a_problem() {
    const CUT: &str = r#"{ "saved_ms": 1, "orders": [{ "kind": 4, "subject": "192.0.2.0/24""#;
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    let file = tier.folder().write("lb-0.orders.json", CUT);
    tier.spawn(0, |_| {});
    tier.wait_eligible(0, 1).await;
    let top = async || run_cli(&tier, 0, &["top", "--once"]).1;
    wait::for_value("the problem", top, |top| top.contains("lb-0.orders.json cannot be read"))
        .await;
    let ban = async || run_cli(&tier, 0, &["ban", "127.7.0.5"]);
    wait::for_value("a warning", ban, |(good, output)| *good && output.contains("not stored"))
        .await;
    assert_eq!(std::fs::read_to_string(file).unwrap(), CUT);
}

#[tokio::test]
async fn a_command_warns_when_its_order_cannot_be_stored() {
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    tier.spawn(0, |_| {});
    tier.wait_eligible(0, 1).await;
    // A folder in place of the file makes writing fail.
    let in_the_way = tier.folder().path().join("lb-0.orders.json");
    std::fs::create_dir(&in_the_way).unwrap();
    let (good, output) = run_cli(&tier, 0, &["ban", "127.7.0.5"]);
    assert!(good && output.contains("warning: not stored"), "{output}");
    let line = |line: &str| line.contains("cannot be stored") && line.contains("ban 127.7.0.5");
    wait::for_value("a warning", async || tier.log(0), |log| log.lines().any(line)).await;
    let broker = broker.addr().to_string();
    let (good, output) = run_cli(&tier, 0, &["drain", &broker, "--force"]);
    assert!(good && output.contains("warning: not stored"), "{output}");
    std::fs::remove_dir(in_the_way).unwrap();
    // A command waits a second for a slow disk, and then reports the attempt before.
    let ban = async || run_cli(&tier, 0, &["ban", "127.7.0.6"]);
    wait::for_value("no warning", ban, |(good, output)| *good && !output.contains("not stored"))
        .await;
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_connection_without_a_byte_is_no_error_and_half_a_header_is_one() {
    let broker = broker().await;
    let mut tier = Tier::new(&format!("endpoints = [\"{}\"]", broker.addr()));
    tier.spawn(0, |text| {
        let listener =
            "preface_timeout = \"300ms\"\naccept_proxy = { from = [\"127.9.0.0/30\"] }\nprotocol";
        *text = text.replace("\"off\"", "\"errors\"").replace("protocol", listener);
    });
    tier.wait_eligible(0, 1).await;
    for (from, bytes) in [
        ("127.9.0.1", &b""[..]),
        ("127.9.0.1", LOCAL),
        ("127.9.0.4", b""),
        ("127.9.0.3", b"PROXY TCP4"),
    ] {
        assert!(send_and_read(&tier, 0, from, bytes).await.is_empty());
    }
    let lines = || {
        let log = tier.log(0);
        let closed = log.lines().filter(|line| line.contains("connection closed"));
        closed.map(str::to_owned).collect::<Vec<_>>()
    };
    let is_last = |line: &String| line.contains("client=127.9.0.3");
    wait::until("the last one leaves a line", || lines().iter().any(is_last)).await;
    assert_eq!(lines().len(), 1, "{:?}", lines());
}
