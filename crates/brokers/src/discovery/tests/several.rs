//! Several names for one pool.

use super::dns_server::InjectedFailure;
use super::{FakePool, ONE, TWO, addresses, server, settings};
use crate::discovery::{NamedSource, Resolver, Source};

fn several(names: &[&str]) -> Source {
    let one = |name: &&str| {
        let Source::Dns(source) = addresses(name) else {
            unreachable!("it is one name");
        };
        NamedSource {
            source,
            weight: 1,
            max_connections: None,
            is_backup: false,
            is_endpoint: false,
        }
    };
    Source::Several { names: names.iter().map(one).collect(), fixed: Vec::new() }
}

#[tokio::test]
async fn a_name_that_fails_does_not_delay_the_others() {
    let server = server().await;
    server.set_a("a.test", vec![ONE], 0);
    let dns = Resolver::new(&settings(vec![server.addr()]));
    let mut pool = FakePool::discovering(several(&["a.test", "missing.test"]), &dns);
    assert_eq!(pool.next_addrs().await, ["10.0.0.1:1883"]);
    let status = pool.until(|status| status.last_error.is_some()).await;
    assert!(status.last_error.unwrap().contains("missing.test"));
}

#[tokio::test]
async fn a_name_that_fails_while_the_list_changes_keeps_its_brokers() {
    let server = server().await;
    server.set_a("a.test", vec![ONE], 0);
    server.set_a("b.test", vec![TWO], 0);
    let dns = Resolver::new(&settings(vec![server.addr()]));
    let both = ["10.0.0.1:1883", "10.0.0.2:1883"];
    let mut pool = FakePool::discovering(several(&["a.test", "b.test"]), &dns);
    let targets = pool.next_targets().await;
    let domains: Vec<_> = targets.iter().map(|target| target.domain.as_str()).collect();
    assert_eq!(domains, ["a.test", "b.test"], "what their certificates are for");
    server.fail("b.test", InjectedFailure::ServFail);
    let mut status = pool.until(|status| status.stale_since.is_some()).await;
    pool.cancel.cancel();
    pool.tracker.wait().await;
    status.reset();
    // As in a reload that adds a name.
    server.set_a("c.test", vec![ONE], 0);
    let mut pool = FakePool::resuming(several(&["a.test", "b.test", "c.test"]), &dns, status);
    assert_eq!(pool.next_addrs().await, both);
}
