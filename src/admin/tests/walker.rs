//! What waits for a walk over all connections, and what does not. The fake backend holds a walk for
//! as long as a test needs.

use super::limits::REQUEST_TIMEOUT;
use super::*;
use crate::admin::members::respond;
use futures_util::FutureExt as _;
use std::pin::Pin;

type Reply<'a> = Pin<Box<dyn Future<Output = Option<String>> + 'a>>;

impl TestServer {
    fn walks(&self) -> Vec<&'static str> {
        self.backend.walks.lock().unwrap().clone()
    }

    fn wait_for(&self, walk: &str) {
        let deadline = tidegate_runtime::clock::now() + NEVER;
        while !self.walks().contains(&walk) {
            assert!(tidegate_runtime::clock::now() < deadline, "{walk} has not begun");
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }

    /// Queues the request of another member.
    fn queue(&self, target: &str) -> Reply<'_> {
        let request = MemberRequest::decode(&format!("/api/v1/{target}")).unwrap();
        let mut reply: Reply<'_> = Box::pin(respond(&self.api, request));
        assert_eq!(reply.as_mut().now_or_never(), None);
        reply
    }
}

#[test]
fn probes_and_the_state_of_the_page_are_answered_during_a_walk() {
    for (request, walk) in
        [("GET /api/v1/clients?sort=bytes", "clients"), ("POST /api/v1/clients/meter/kick", "kick")]
    {
        let server = start_server(None, |_| {});
        let gate = server.backend.gate.lock().unwrap();
        let mut walking = server.connect();
        write!(walking, "{request} HTTP/1.1\r\nHost: lb-1\r\n\r\n").unwrap();
        server.wait_for(walk);
        for path in ["/healthz", "/readyz", "/api/v1/status", "/api/v1/pools", "/api/v1/closing"] {
            assert_eq!(server.request("GET", path, "").status, 200, "{path} during {request}");
        }
        drop(gate);
        assert_eq!(read_response(&mut walking).status, 200, "{request}");
    }
}

/// Runs the requests while a walk for `clients` is under way, and returns all walks.
/// `is_abandoned`: their senders leave meanwhile.
fn walks_for(targets: &[&str], is_abandoned: bool) -> Vec<&'static str> {
    let server = start_server(None, |_| {});
    let gate = server.backend.gate.lock().unwrap();
    let mut replies = vec![server.queue("clients")];
    server.wait_for("clients");
    replies.extend(targets.iter().map(|target| server.queue(target)));
    if is_abandoned {
        replies.truncate(1);
    }
    drop(gate);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for reply in replies {
        assert!(runtime.block_on(reply).is_some());
    }
    server.walks()
}

#[test]
fn equal_queries_share_a_walk_but_not_one_that_has_begun() {
    assert_eq!(walks_for(&["clients"; 10], false), ["clients"; 2]);
    assert_eq!(walks_for(&["clients?limit=1", "clients?limit=2"], false), ["clients"; 3]);
}

#[test]
fn an_order_goes_before_the_looks_that_wait() {
    assert_eq!(walks_for(&["clients", "clients/a/kick"], false), ["clients", "kick", "clients"]);
}

#[test]
fn an_abandoned_look_is_left_out_and_an_abandoned_order_is_not() {
    assert_eq!(walks_for(&["clients", "clients/a/kick"], true), ["clients", "kick"]);
}

#[tokio::test]
async fn a_panic_fails_only_its_own_request() {
    let server = start_server(None, |_| {});
    let (api, mut tasks) = (server.api.clone(), tokio::task::JoinSet::<()>::new());
    tasks.spawn(async move { api.look(|_| panic!("expected by the test")).await });
    assert!(tasks.join_next().await.unwrap().is_err());
    assert_eq!(server.api.look(|_| 7).await, 7);
}

#[test]
fn an_order_is_completed_although_its_requester_has_left() {
    let server = start_server(None, |limits| limits.request_timeout = REQUEST_TIMEOUT);
    let gate = server.backend.gate.lock().unwrap();
    let _busy = server.queue("clients");
    server.wait_for("clients");
    let mut requester = server.connect();
    write!(requester, "POST /api/v1/bans?cidr=192.0.2.7 HTTP/1.1\r\nHost: lb-1\r\n\r\n").unwrap();
    server.wait_for("count_banned");
    requester.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(requester.read(&mut [0; 1]).unwrap(), 0, "the server has given the request up");
    drop(gate);
    server.wait_for("ban");
}
