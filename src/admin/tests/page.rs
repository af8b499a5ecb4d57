//! Checks the page at `/` against the responses that it reads, and its content security policy.

use super::*;
use crate::admin::page::{PAGE, element};
use tidegate_api::closing::{ClosingView, OldProcessView};
use tidegate_api::name::NameEntryView;
use tidegate_api::name_bans::NameBanView;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_wire::mqtt::code_description;

/// Every `name.field` in the script.
fn fields() -> Vec<(&'static str, &'static str)> {
    // Texts of close reasons name keys of the configuration.
    let (_, script) = element("script").split_once("};").unwrap();
    let is_other = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let around = |(at, _): (usize, &str)| {
        let (before, after) = (script[..at].trim_end(), &script[at + 1..]);
        let name = before.rsplit(is_other).next().unwrap_or_default();
        (name, after.split(is_other).next().unwrap_or_default())
    };
    let is_field = |(_, field): &(_, &str)| field.starts_with(|c: char| c.is_ascii_lowercase());
    script.match_indices('.').map(around).filter(is_field).collect()
}

/// A client with all fields that a response may leave out.
fn client() -> ClientView {
    ClientView {
        serial: Some("01".into()),
        unverified_common_name: Some("meter".into()),
        unverified_serial: Some("02".into()),
        rate_span_ms: Some(1000),
        ended: Some(EndView::default()),
        ..ClientView::default()
    }
}

/// The objects that the page reads, by their names in the script.
fn known(server: &TestServer) -> Vec<(&'static str, Value)> {
    let get = |path: &str, pointer: &str| {
        let response = server.request("GET", path, "").json();
        response.pointer(pointer).unwrap_or_else(|| panic!("{path} has no {pointer}")).clone()
    };
    let refusal = RefusalView {
        instance: "lb-1".into(),
        address: std::net::IpAddr::from([10, 0, 0, 5]).into(),
        listener: "mqtt".into(),
        reason: "banned".into(),
        count: 1,
        first_ago_s: 1,
        last_ago_s: 1,
        last_at_ms: None,
        ban: None,
    };
    let busy = BusiestView {
        kind: "client_id".into(),
        name: "meter-7".into(),
        connects: 2,
        refused: 0,
        bytes: 1,
        last_reason: "kicked".into(),
        last_ago_s: 3,
        last_refusal: None,
        instances: Vec::new(),
    };
    let client = serde_json::to_value(client()).unwrap();
    let history = get("/api/v1/history?tier", "");
    let (host, broker) = (history["instances"][0].clone(), history["endpoints"][0].clone());
    let event = get("/api/v1/events", "/events/0");
    let drain = get("/api/v1/drains", "/drains/0");
    let closing = json!(with_old_processes());
    let member = get("/api/v1/members", "/members/0");
    let endpoint = get("/api/v1/pools", "/pools/0/endpoints/0");
    vec![
        ("ready", get("/readyz", "")),
        ("status", get("/api/v1/status", "")),
        ("problem", get("/api/v1/problems", "/problems/0")),
        ("pool", get("/api/v1/pools", "/pools/0")),
        ("discovery", get("/api/v1/pools", "/pools/0/discovery")),
        ("level", get("/api/v1/pools", "/pools/0/level")),
        ("fallback", json!(FallbackView { pool: "b".into(), on_for_s: None })),
        ("sight", endpoint["seen_by"][0].clone()),
        ("endpoint", endpoint),
        ("here", member.clone()),
        ("member", member),
        ("tierName", get("/api/v1/name", "")),
        ("candidate", json!(NameEntryView::default())),
        ("listener", get("/api/v1/listeners", "/listeners/0")),
        ("job", get("/api/v1/closing?tier", "/jobs/0")),
        ("oldProcess", closing["old_processes"][0].clone()),
        ("closing", closing),
        ("order", drain.clone()),
        ("drain", drain),
        ("ban", get("/api/v1/bans", "/bans/0")),
        ("nameBan", json!(NameBanView::default())),
        ("next", event.clone()),
        ("event", event),
        ("ended", client["ended"].clone()),
        ("client", client),
        ("refusal", json!(refusal)),
        ("busy", json!(busy)),
        ("reach", json!(MemoryView::default())),
        ("host", host),
        ("broker", broker),
        ("history", history),
    ]
}

fn with_old_processes() -> ClosingView {
    let old = vec![OldProcessView { retiring: true, silent: true, ..OldProcessView::default() }];
    ClosingView { old_processes: old.clone(), working_old_processes: old, ..ClosingView::default() }
}

#[test]
fn the_responses_have_every_field_that_the_page_reads() {
    let server = start_server(None, |_| {});
    let order = server.request("POST", "/api/v1/endpoints/[::1]:1883/drain?force", "");
    assert_eq!(order.status, 200);
    let mut known = known(&server);
    // The script has one function for the response to any order, and one for clients.
    let mut response = order.json();
    for path in ["/api/v1/clients?tier", "/api/v1/events?tier"] {
        let other = server.request("GET", path, "").json();
        response.as_object_mut().unwrap().extend(other.as_object().unwrap().clone());
    }
    let fields = fields();
    for (name, value) in &known {
        let mut of_name = fields.iter().filter(|(of, _)| of == name).peekable();
        assert!(of_name.peek().is_some(), "the page reads no {name}");
        for (_, field) in of_name {
            assert!(value.get(field).is_some(), "{name}.{field}");
        }
    }
    // Every object that the script reads has to be above. Fields of responses are recognised by the
    // `_` in their names.
    known.push(("answer", response));
    for (name, field) in fields.iter().filter(|(_, field)| field.contains('_')) {
        let value = known.iter().find(|(of, _)| of == name).map(|(_, value)| value);
        assert!(value.is_some_and(|value| value.get(field).is_some()), "{name}.{field}");
    }
}

#[test]
fn the_page_has_words_for_every_reason_and_code() {
    let script = element("script");
    let has =
        |entry: &str| ['{', ','].iter().any(|before| script.contains(&format!("{before}{entry}")));
    for reason in CloseReason::ALL {
        assert!(has(&format!("\"{}\":[\"{}\"", reason.label(), reason.summary())), "{reason:?}");
    }
    for code in 0x80..=u8::MAX {
        let word = code_description(code);
        assert!(word.is_empty() || script.contains(&format!(" {code}: \"{word}\"")), "{code}");
    }
}

#[test]
fn the_page_builds_no_markup_and_connects_only_to_its_server() {
    let server = start_server(Some("s3cret"), |_| {});
    let page = server.request("GET", "/", "");
    assert_eq!((page.status, page.body.as_str()), (200, PAGE.as_str()));
    let policy = page.header("content-security-policy").unwrap();
    assert_eq!(policy.matches("'sha256-").count(), 2, "{policy}");
    for part in [
        "default-src 'none'",
        "connect-src 'self'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
    ] {
        assert!(policy.contains(part), "{policy}");
    }
    assert!(!policy.contains("unsafe"), "{policy}");
    for makes_markup in ["HTML", "document.write", "eval", "Function", "setAttribute"] {
        assert!(!element("script").contains(makes_markup), "{makes_markup}");
    }
    // The policy would block them.
    for inline in [" style=", " onclick=", "<script src", "<style "] {
        assert!(!PAGE.contains(inline), "{inline}");
    }
}

/// Links to a section are in messages, alerts and documents.
#[test]
fn every_section_of_the_api_is_on_the_page() {
    for section in
        ["problems", "brokers", "instances", "timeline", "busiest", "orders", "listeners"]
    {
        assert!(PAGE.contains(&format!("<section id=\"{section}\"")), "{section}");
        assert!(PAGE.contains(&format!("href=\"#{section}\"")), "{section}");
    }
}
