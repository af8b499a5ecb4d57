//! Name servers without EDNS, that refuse queries, or whose answers exceed a datagram.

use super::*;

#[tokio::test]
async fn a_server_without_edns_is_queried_without_it() {
    for edns in [
        Edns::FormErr,
        Edns::BareFormErr,
        Edns::NotImp,
        Edns::ServFail,
        Edns::Silent,
        Edns::Ignored,
    ] {
        let server = server().await;
        server.set_edns(edns);
        server.set_a(NAME, vec![ONE], 0);
        server.set_aaaa(NAME, vec![SIX], 0);
        // The resolver drops a response without the question, so these two end by its timeout.
        let times_out = matches!(edns, Edns::Silent | Edns::BareFormErr);
        let settings = if times_out { settings } else { patient };
        let dns = Resolver::new(&settings(vec![server.addr()]));
        let found = dns.lookup_addrs(NAME, 1).await;
        assert_eq!(found.unwrap(), addrs(&["10.0.0.1:1", "[fd00::6]:1"]), "{edns:?}");
        let before = server.queries_with_edns();
        let missing = dns.lookup_addrs("none.test", 1).await.unwrap_err();
        assert_eq!(missing.miss(), Miss::NxDomain, "{edns:?}: {missing}");
        let remembered = server.queries_with_edns() == before;
        assert_eq!(remembered, edns != Edns::Ignored, "{edns:?}");
    }
}

/// Without EDNS, Consul returns three of its records, and does not mark the answer as truncated.
#[tokio::test]
async fn a_server_that_fails_only_while_it_starts_is_still_queried_with_edns() {
    for edns in [Edns::SilentAtFirst, Edns::ServFailAtFirst] {
        let server = server().await;
        server.set_edns(edns);
        server.set_a(NAME, vec![ONE], 0);
        let settings = if edns == Edns::SilentAtFirst { settings } else { patient };
        let dns = Resolver::new(&settings(vec![server.addr()]));
        assert_eq!(dns.lookup_addrs(NAME, 1).await.unwrap(), addrs(&["10.0.0.1:1"]), "{edns:?}");
        server.set_a("other.test", vec![TWO], 0);
        let before = server.queries_with_edns();
        dns.addresses("other.test", true, false, None).await;
        assert!(server.queries_with_edns() > before, "{edns:?}");
    }
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_server_that_drops_edns_costs_the_timeout_of_only_one_query() {
    let server = server().await;
    server.set_edns(Edns::Silent);
    server.set_a(NAME, vec![ONE], 0);
    let timeout = Duration::from_secs(2);
    let dns = Resolver::new(&DnsSettings { timeout, ..settings(vec![server.addr()]) });
    let found = tokio::time::timeout(Duration::from_secs(5), dns.lookup_addrs(NAME, 1)).await;
    assert_eq!(found.expect("before an upgrade gives up").unwrap(), addrs(&["10.0.0.1:1"]));
}

#[tokio::test]
async fn a_server_without_edns_among_others_hides_no_answer() {
    let (old, broken) = (server().await, server().await);
    old.set_edns(Edns::FormErr);
    old.set_a(NAME, vec![ONE], 0);
    broken.fail(NAME, InjectedFailure::ServFail);
    let dns = Resolver::new(&patient(vec![old.addr(), broken.addr()]));
    for _ in 0..3 {
        let found = dns.lookup_addrs(NAME, 1).await.unwrap();
        assert_eq!(found, ["10.0.0.1:1".parse().unwrap()]);
    }
}

#[tokio::test]
async fn an_error_names_the_queried_server() {
    let (one, two) = (server().await, server().await);
    for (failure, expected) in [
        (InjectedFailure::NxDomain, "does not exist (NXDOMAIN; "),
        (InjectedFailure::ServFail, " failed to answer A brokers.test. (SERVFAIL)"),
        (InjectedFailure::Silent, "no answer to A brokers.test. in time from "),
    ] {
        one.fail(NAME, failure);
        two.fail(NAME, failure);
        for servers in [vec![one.addr()], vec![one.addr(), two.addr()]] {
            let settings =
                if matches!(failure, InjectedFailure::Silent) { settings } else { patient };
            let dns = Resolver::new(&settings(servers));
            let error = dns.lookup_addrs(NAME, 1).await.unwrap_err().to_string();
            let error = error.replace("AAAA", "A");
            assert!(error.contains(expected), "{error}");
            assert!(error.contains(&one.addr().to_string()), "{error}");
        }
    }
}

#[tokio::test]
async fn answer_too_large_for_a_datagram_comes_by_tcp() {
    for (edns, count) in [(Edns::Known, 300), (Edns::FormErr, 100)] {
        let server = server().await;
        server.set_edns(edns);
        let many = (0..count).map(|n| Ipv4Addr::from(0x0a00_0000 + n));
        server.set_a(NAME, many.collect(), 0);
        let mut pool = FakePool::querying(&server);
        assert_eq!(pool.next_addrs().await.len(), count as usize);
    }
}

#[tokio::test]
async fn quick_refusal_of_one_server_does_not_hide_the_other() {
    let (bad, good) = (server().await, server().await);
    bad.fail(NAME, InjectedFailure::Refused);
    good.set_a(NAME, vec![ONE], 0);
    let dns = Resolver::new(&patient(vec![bad.addr(), good.addr()]));
    for _ in 0..5 {
        assert_eq!(dns.lookup_addrs(NAME, 1).await.unwrap(), ["10.0.0.1:1".parse().unwrap()]);
    }
}

#[tokio::test]
async fn the_second_server_is_not_asked_while_the_first_answers() {
    let (inner, public) = (server().await, server().await);
    inner.set_a(NAME, vec![ONE], 0);
    public.set_a(NAME, vec![TWO], 0);
    let dns = Resolver::new(&patient(vec![inner.addr(), public.addr()]));
    assert_eq!(dns.lookup_addrs(NAME, 1).await.unwrap(), addrs(&["10.0.0.1:1"]));
    assert_eq!(dns.lookup_addrs("none.test", 1).await.unwrap_err().miss(), Miss::NxDomain);
    assert_eq!(public.queries(), 0);
}

#[tokio::test]
async fn the_second_server_stands_in_until_the_first_is_back() {
    let (first, second) = (server().await, server().await);
    first.fail(NAME, InjectedFailure::Silent);
    second.set_a(NAME, vec![TWO], 0);
    let dns = Resolver::new(&settings(vec![first.addr(), second.addr()]));
    let mut pool = FakePool::discovering(addresses(NAME), &dns);
    assert_eq!(pool.next_addrs().await, ["10.0.0.2:1883"]);
    first.set_a(NAME, vec![ONE], 0);
    assert_eq!(pool.next_addrs().await, ["10.0.0.1:1883"]);
}
