//! Search list, `ndots` and hosts file.

use super::*;
use std::path::PathBuf;

/// A resolver for these files. If resolv.conf names no server, it queries `server`.
fn reading(server: &DnsServer, resolv_conf: Option<&[u8]>, hosts: &[u8]) -> (Resolver, PathBuf) {
    let dir = std::env::temp_dir().join(format!("tidegate-resolv-{}", fastrand::u64(..)));
    std::fs::create_dir(&dir).unwrap();
    let (conf, hosts_file) = (dir.join("resolv.conf"), dir.join("hosts"));
    if let Some(content) = resolv_conf {
        std::fs::write(&conf, content).unwrap();
    }
    std::fs::write(&hosts_file, hosts).unwrap();
    let port = server.addr().port();
    let origin = NameServerSource::System { resolv_conf: conf, hosts: hosts_file, port };
    (Resolver::with_origin(&settings(Vec::new()), origin), dir)
}

/// A resolver that reads the server from a resolv.conf with these options, and the directory of its
/// files.
fn resolver(server: &DnsServer, options: &str, hosts: &str) -> (Resolver, PathBuf) {
    let text = format!("nameserver {}\n{options}\n", server.addr().ip());
    reading(server, Some(text.as_bytes()), hosts.as_bytes())
}

#[tokio::test]
async fn changed_resolv_conf_is_read_again() {
    let first = server().await;
    let second_addr = SocketAddr::from(([127, 0, 0, 2], first.addr().port()));
    let second = DnsServer::start(second_addr).await.unwrap();
    first.set_a("broker.one.test", vec![ONE], 0);
    second.set_a("broker.two.test", vec![TWO], 0);
    let (dns, dir) = reading(&first, None, b"");
    let resolv_conf = dir.join("resolv.conf");
    // A compose service: no dots, found by the search list.
    let mut pool = FakePool::discovering(addresses("broker"), &dns);
    let status = pool.stays_quiet_through(Miss::NxDomain).await;
    assert!(
        status.last_error.unwrap().contains("resolv.conf names no"),
        "not there yet, and said so"
    );

    std::fs::write(&resolv_conf, "nameserver 127.0.0.1\nsearch none.test one.test\n").unwrap();
    assert_eq!(pool.next_addrs().await, ["10.0.0.1:1883"]);
    std::fs::write(&resolv_conf, "not a resolv.conf\n").unwrap();
    let before = pool.status.borrow().lookups[0];
    pool.until(|status| status.lookups[0] > before + 1).await;
    std::fs::write(&resolv_conf, "nameserver 127.0.0.2\nsearch two.test\n").unwrap();
    assert_eq!(pool.next_addrs().await, ["10.0.0.2:1883"]);
    std::fs::remove_dir_all(&dir).unwrap();
}

/// The resolv.conf of a pod in namespace `default`.
const POD: &str =
    "search default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5";

#[tokio::test]
async fn a_name_with_few_dots_resolves_in_the_cluster_first() {
    let server = server().await;
    server.set_a("emqx.dev", vec![TWO], 0);
    server.set_a("emqx.dev.svc.cluster.local", vec![ONE], 0);
    let record = |host: &str| vec![service(host, 1883, 0, 0)];
    server.set_srv("_mqtt._tcp.emqx.dev", record("public.test"), 0);
    server.set_srv(
        "_mqtt._tcp.emqx.dev.svc.cluster.local",
        record("emqx.dev.svc.cluster.local"),
        0,
    );
    server.set_a("public.test", vec![TWO], 0);
    let (dns, dir) = resolver(&server, POD, "");
    let one = addrs(&["10.0.0.1:1883"]);
    assert_eq!(dns.lookup_addrs("emqx.dev", 1883).await.unwrap(), one);
    let services = dns.lookup_srv("_mqtt._tcp.emqx.dev").await.unwrap();
    assert_eq!(services, one);
    assert_eq!(server.queries_for("emqx.dev"), 0);

    let public = dns.lookup_addrs("emqx.dev.", 1883).await.unwrap();
    assert_eq!(public, ["10.0.0.2:1883".parse().unwrap()], "absolute by its dot");
    std::fs::remove_dir_all(&dir).unwrap();
}

#[tokio::test]
async fn a_failing_cluster_name_is_not_replaced_by_a_public_one() {
    let server = server().await;
    server.set_a("emqx.dev", vec![TWO], 0);
    server.fail("emqx.dev.svc.cluster.local", InjectedFailure::ServFail);
    let (dns, dir) = resolver(&server, POD, "");
    let error = dns.lookup_addrs("emqx.dev", 1883).await.unwrap_err();
    assert_eq!(error.miss(), Miss::ServFail, "{error}");
    assert_eq!(server.queries_for("emqx.dev"), 0);

    // The task switches to the service in the cluster once it exists.
    server.fail("emqx.dev.svc.cluster.local", InjectedFailure::NxDomain);
    let mut pool = FakePool::discovering(addresses("emqx.dev"), &dns);
    assert_eq!(pool.next_addrs().await, ["10.0.0.2:1883"]);
    server.set_a("emqx.dev.svc.cluster.local", vec![ONE], 0);
    assert_eq!(pool.next_addrs().await, ["10.0.0.1:1883"]);
    // A later failure of the cluster's name changes nothing.
    server.fail("emqx.dev.svc.cluster.local", InjectedFailure::ServFail);
    let status = pool.stays_quiet_through(Miss::ServFail).await;
    let error = status.last_error.unwrap();
    // This name needs the search list, so a trailing dot is not advised.
    assert!(error.ends_with("emqx.dev.svc.cluster.local. (SERVFAIL)"), "{error}");
    std::fs::remove_dir_all(&dir).unwrap();
}

#[tokio::test]
async fn the_hosts_file_comes_first_and_ignores_the_search_list() {
    let server = server().await;
    server.set_a("broker.one.test", vec![ONE], 0);
    server.set_a("broker.test", vec![ONE], 0);
    let hosts = "10.0.0.2 broker.test alias\nfd00::6 alias\n10.9.9.9 broker.one.test\n";
    let (dns, dir) = resolver(&server, "search one.test", hosts);
    let found = dns.lookup_addrs("broker.test", 1).await.unwrap();
    assert_eq!(found, addrs(&["10.0.0.2:1"]));
    let found = dns.lookup_addrs("alias", 1).await.unwrap();
    assert_eq!(found, addrs(&["10.0.0.2:1", "[fd00::6]:1"]));
    assert_eq!(server.queries(), 0);
    let found = dns.lookup_addrs("broker", 1).await.unwrap();
    assert_eq!(found, addrs(&["10.0.0.1:1"]), "it knows no search list");
    std::fs::remove_dir_all(&dir).unwrap();
}

#[tokio::test]
async fn without_a_name_server_the_hosts_file_and_localhost_are_used() {
    let server = server().await;
    server.set_a("dns.test", vec![TWO], 0);
    for resolv_conf in [None, Some(&b""[..]), Some(b"nameserver dns.test\n")] {
        let (dns, dir) = reading(&server, resolv_conf, b"10.0.0.1 plant\n");
        let before = server.queries();
        let found = dns.lookup_addrs("plant", 1).await.unwrap();
        assert_eq!(found, ["10.0.0.1:1".parse().unwrap()]);
        assert_eq!(server.queries(), before, "files come before DNS");
        let found = dns.lookup_addrs("dns.test.", 1).await.unwrap();
        assert_eq!(found, ["10.0.0.2:1".parse().unwrap()], "{resolv_conf:?}");
        std::fs::remove_dir_all(&dir).unwrap();
    }
}

#[tokio::test]
async fn a_bad_line_does_not_affect_the_others() {
    let server = server().await;
    server.set_a("broker.good.test", vec![TWO], 0);
    let conf = b"# B\xfcro\nnameserver 127.0.0.1\nsearch a..b good.test\n";
    let hosts = b"# B\xfcro\n10.0.0.9 b\xfcro\n10.0.0.300 typo\n10.0.0.1 plant\n";
    let (dns, dir) = reading(&server, Some(conf), hosts);
    for (name, expected) in [("plant", "10.0.0.1:1"), ("broker", "10.0.0.2:1")] {
        let found = dns.lookup_addrs(name, 1).await.unwrap();
        assert_eq!(found, [expected.parse().unwrap()], "{name}");
    }
    std::fs::remove_dir_all(&dir).unwrap();
}
