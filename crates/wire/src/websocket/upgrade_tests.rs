//! Requests of real clients, and invalid ones.

use super::*;

const GOOD: &str = "GET /mqtt HTTP/1.1\r\nHost: lb.example\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

fn rules() -> UpgradeRules {
    UpgradeRules {
        path: "/mqtt".into(),
        origins: vec!["https://app.example".into(), "https://*.pages.example".into()],
        health_path: Some("/healthz".into()),
    }
}

fn parse(request: &str) -> Result<ParsedRequest, UpgradeRefusal> {
    assert_eq!(head_length(request.as_bytes(), 0), Some(request.len()));
    read_request(request.as_bytes(), &rules(), KeptHeaders::default())
}

fn refusal(request: &str) -> Option<UpgradeRefusal> {
    parse(request).err()
}

#[test]
fn a_valid_request_gets_the_response_of_the_specification() {
    let Ok(ParsedRequest::Upgrade(upgrade)) = parse(GOOD) else {
        panic!("it is as section 1.2 has it");
    };
    let response = String::from_utf8(upgrade.response()).unwrap();
    assert!(response.starts_with("HTTP/1.1 101 Switching Protocols\r\n"));
    assert!(response.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
    assert!(response.ends_with("Sec-WebSocket-Protocol: mqtt\r\n\r\n"));
}

#[test]
fn equivalent_forms_of_a_request_are_accepted() {
    for (from, to) in [
        ("Upgrade: websocket", "upgrade: WebSocket"),
        ("Connection: Upgrade", "Connection: keep-alive, Upgrade"),
        ("Connection: Upgrade", "Connection: keep-alive\r\nConnection: upgrade"),
        ("Protocol: mqtt", "Protocol: wamp, mqtt"),
        ("Protocol: mqtt", "Protocol: wamp\r\nSec-WebSocket-Protocol: mqttv3.1"),
        ("/mqtt", "/mqtt?token=1"),
        ("/mqtt", "/mqtt/"),
        ("/mqtt", "http://lb.example/mqtt"),
        ("/mqtt", "WSS://lb.example:443/mqtt/?from=http://a/b"),
        ("dGhlIHNhbXBsZSBub25jZQ", "AAAAAAAAAAAAAAAAAAAAAB"),
        ("Version: 13", "Version: 13, 8"),
        ("Host:", "Origin: https://app.example:443\r\nHost:"),
        ("Host:", "Origin: https://app.example/\r\nHost:"),
        ("Host:", "Origin: https://APP.example\r\nHost:"),
        ("Host:", "Origin: https://a.b.pages.example\r\nHost:"),
        ("Host:", "Content-Length: 0\r\nHost:"),
        ("Host:", "Sec-WebSocket-Extensions: permessage-deflate\r\nHost:"),
    ] {
        let request = GOOD.replacen(from, to, 1);
        let parsed = parse(&request);
        let Ok(ParsedRequest::Upgrade(upgrade)) = parsed else {
            panic!("{to}: {parsed:?}");
        };
        let response = String::from_utf8(upgrade.response()).unwrap();
        assert!(!response.contains("Extensions"), "no compression is agreed on");
    }
}

/// Replaces a part of a valid request, and expects this error and status.
#[track_caller]
fn check_refused(from: &str, to: &str, expected: UpgradeRefusal, status: u16) {
    let request = GOOD.replacen(from, to, 1);
    assert_eq!(refusal(&request), Some(expected), "{to}");
    let response = String::from_utf8(expected.response()).unwrap();
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
}

#[test]
fn each_refusal_has_its_status() {
    let key = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nHost:";
    for (from, to, expected, status) in [
        ("GET", "POST", UpgradeRefusal::Method, 405),
        ("/mqtt", "/mqtt//", UpgradeRefusal::Path, 404),
        ("/mqtt", "//mqtt", UpgradeRefusal::Path, 404),
        ("/mqtt", "/", UpgradeRefusal::Path, 404),
        ("/mqtt", "http://lb.example", UpgradeRefusal::Path, 404),
        ("/mqtt", "http://mqtt", UpgradeRefusal::Path, 404),
        ("Upgrade: websocket", "Upgrade: h2c", UpgradeRefusal::NoUpgrade, 426),
        ("Connection: Upgrade", "Connection: close", UpgradeRefusal::NoUpgrade, 426),
        ("Version: 13", "Version: 8", UpgradeRefusal::Version, 426),
        ("Sec-WebSocket-Version: 13\r\n", "", UpgradeRefusal::Version, 426),
        ("dGhl", "", UpgradeRefusal::Key, 400),
        ("Host:", key, UpgradeRefusal::Key, 400),
        ("Protocol: mqtt", "Protocol: chat", UpgradeRefusal::Protocol, 400),
        ("Sec-WebSocket-Protocol: mqtt\r\n", "", UpgradeRefusal::Protocol, 400),
    ] {
        check_refused(from, to, expected, status);
    }
    let many = "A: b\r\n".repeat(64) + "Host:";
    check_refused("Host:", &many, UpgradeRefusal::TooLarge, 431);
}

#[test]
fn the_target_is_the_operators_path_with_the_clients_query() {
    for (path, target, expected) in [
        ("/mqtt", "/mqtt/?a=b", Some("/mqtt?a=b")),
        ("/mqtt/", "/mqtt", Some("/mqtt/")),
        ("/", "ws://lb.example?a", Some("/?a")),
        ("/", "/mqtt", None),
    ] {
        let rules = UpgradeRules { path: path.into(), ..rules() };
        let request = GOOD.replacen("/mqtt", target, 1);
        let parsed = read_request(request.as_bytes(), &rules, KeptHeaders::default());
        let found = match &parsed {
            Ok(ParsedRequest::Upgrade(upgrade)) => Some(&*upgrade.target),
            _ => None,
        };
        assert_eq!(found, expected, "{target} at {path}");
    }
}

#[test]
fn a_trailing_slash_counts_if_it_is_the_only_difference_between_two_paths() {
    let rules = UpgradeRules { health_path: Some("/mqtt/".into()), ..rules() };
    let parse = |request: &str| read_request(request.as_bytes(), &rules, KeptHeaders::default());
    assert!(matches!(parse(GOOD), Ok(ParsedRequest::Upgrade(_))));
    let health = parse("GET /mqtt/ HTTP/1.1\r\n\r\n");
    assert_eq!(health, Ok(ParsedRequest::Health { is_head: false }));
}

#[test]
fn mqtt_6_0_0_4_the_registered_name_is_chosen_wherever_it_is_offered() {
    for (offered, chosen) in [
        ("mqttv3.1, mqtt", "mqtt"),
        ("mqtt-v5\r\nSec-WebSocket-Protocol: mqtt", "mqtt"),
        ("mqttv3.1.1, mqttv3.1", "mqttv3.1.1"),
    ] {
        let request = GOOD.replacen("Protocol: mqtt", &format!("Protocol: {offered}"), 1);
        let Ok(ParsedRequest::Upgrade(upgrade)) = parse(&request) else {
            panic!("{offered}");
        };
        assert_eq!(upgrade.protocol, chosen, "{offered}");
    }
}

#[test]
fn empty_lines_before_a_request_are_skipped() {
    for (bytes, expected) in [
        (&b""[..], 0),
        (b"\r", 0),
        (b"\r\n", 2),
        (b"\r\n\r\n\r", 4),
        (b"\r\nGET / HTTP/1.1\r\n\r\n", 2),
        (b"GET /", 0),
    ] {
        assert_eq!(empty_lines(bytes), expected, "{}", bytes.escape_ascii());
    }
}

#[test]
fn other_origins_are_refused() {
    for origin in [
        "https://evil.example",
        "https://pages.example",
        "https://evil.example/.pages.example",
        "http://app.example",
        "https://app.example:8443",
        "https://*.pages.example",
        "null",
    ] {
        let header = format!("Origin: {origin}\r\nHost:");
        check_refused("Host:", &header, UpgradeRefusal::Origin, 403);
    }
}

#[test]
fn a_request_with_a_body_or_not_in_http_1_1_is_malformed() {
    for (from, to) in [
        ("Host:", "Content-Length: 3\r\nHost:"),
        ("Host:", "Transfer-Encoding: chunked\r\nHost:"),
        ("HTTP/1.1", "HTTP/1.0"),
        ("GET /mqtt HTTP/1.1", "PRI * HTTP/2.0"),
        ("Host: ", "Ho st: "),
        ("lb.example", "lb\0example"),
        ("lb.example", "lb\rX: y"),
    ] {
        check_refused(from, to, UpgradeRefusal::Malformed, 400);
    }
}

#[test]
fn health_checks_are_served_at_the_health_path() {
    for (request, is_head) in [
        ("GET /healthz HTTP/1.1\r\nHost: a", false),
        ("HEAD /healthz HTTP/1.1\r\nHost: a", true),
        // HAProxy's `option httpchk GET /healthz`.
        ("GET /healthz HTTP/1.0", false),
        // `option httpchk /healthz`.
        ("OPTIONS /healthz HTTP/1.0", false),
        ("GET /healthz/ HTTP/1.1", false),
        ("GET http://a/healthz?b HTTP/1.1", false),
    ] {
        let parsed = parse(&format!("{request}\r\n\r\n"));
        assert_eq!(parsed, Ok(ParsedRequest::Health { is_head }), "{request}");
    }
    assert_eq!(refusal("POST /healthz HTTP/1.1\r\n\r\n"), Some(UpgradeRefusal::Path));
    let response = ParsedRequest::health_response;
    assert!(response(true, false).starts_with(b"HTTP/1.1 200 OK\r\n"));
    assert!(response(true, false).ends_with(b"\r\n\r\nok\n"));
    assert!(response(false, true).starts_with(b"HTTP/1.1 503 "));
    assert!(response(false, true).ends_with(b"\r\n\r\n"));
}

#[test]
fn only_the_configured_headers_are_kept() {
    let headers = "Cookie: a=b\r\nX-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 10.0.0.1\r\nAuthorization: Basic YTpi\r\nHost:";
    let request = GOOD.replacen("Host:", headers, 1);
    let keep = KeptHeaders {
        headers: &["cookie".to_owned(), "host".to_owned()],
        forwarded: Some("x-forwarded-for"),
    };
    let Ok(ParsedRequest::Upgrade(upgrade)) = read_request(request.as_bytes(), &rules(), keep)
    else {
        panic!("it is in order");
    };
    assert_eq!(upgrade.kept, "cookie: a=b\r\nhost: lb.example\r\n");
    assert_eq!(upgrade.forwarded, ["192.0.2.1", "10.0.0.1"]);
    assert_eq!(upgrade.lines_named(&["host".into(), "cook".into()]), "host: lb.example\r\n");
    assert_eq!(upgrade.lines_named(&[]), "");
}

#[test]
fn the_end_of_a_head_is_found_wherever_reads_end() {
    let bytes = GOOD.as_bytes();
    for split in 0..bytes.len() {
        assert_eq!(head_length(&bytes[..split], 0), None);
        assert_eq!(head_length(bytes, split), Some(bytes.len()), "{split}");
    }
}

#[test]
fn a_forwarded_address_is_kept_after_invalid_utf_8_from_the_client() {
    let mut request = GOOD.replacen("Host:", "X-Forwarded-For: ?, 192.0.2.1\r\nHost:", 1);
    let at = request.find('?').unwrap();
    let mut bytes = std::mem::take(&mut request).into_bytes();
    bytes[at] = 0xff;
    let keep = KeptHeaders { forwarded: Some("x-forwarded-for"), ..KeptHeaders::default() };
    let Ok(ParsedRequest::Upgrade(upgrade)) = read_request(&bytes, &rules(), keep) else {
        panic!("it is refused");
    };
    assert!(upgrade.forwarded[0].ends_with(", 192.0.2.1"));
}

#[test]
fn path_and_origin_of_a_refused_request_are_read_without_the_query() {
    let request = GOOD.replacen("/mqtt", "/other?token=hunter2", 1);
    let request = request.replacen("Host:", "Origin: https://a.example\r\nHost:", 1);
    let (path, origin) = path_and_origin(request.as_bytes());
    assert_eq!(path.as_deref(), Some("/other"));
    assert_eq!(origin.as_deref(), Some("https://a.example"));
}

#[test]
fn a_star_accepts_every_path_and_keeps_it_for_the_broker() {
    let rules = UpgradeRules { path: "*".into(), ..rules() };
    let read = |target| {
        read_request(GOOD.replacen("/mqtt", target, 1).as_bytes(), &rules, KeptHeaders::default())
    };
    for (target, kept) in [
        ("/", "/"),
        ("/a/b/?c=1", "/a/b/?c=1"),
        ("http://lb.example?c", "/?c"),
        ("mqtt", "/mqtt"),
        ("", "/"),
    ] {
        let Ok(ParsedRequest::Upgrade(upgrade)) = read(target) else { panic!("{target}") };
        assert_eq!(&*upgrade.target, kept);
    }
    assert_eq!(read("/healthz"), Ok(ParsedRequest::Health { is_head: false }));
}
