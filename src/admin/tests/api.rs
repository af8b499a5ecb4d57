//! Routes, methods, tokens and the client.

use super::*;
use tidegate_tier::orders::EndpointOverride;

#[test]
fn every_route_answers_with_its_json() {
    let server = start_server(None, |_| {});
    for (path, pointer, expected) in [
        ("/readyz", "/ready", json!(true)),
        ("/api/v1/status", "/phase", json!("ready")),
        ("/api/v1/pools", "/pools/0/endpoints/0/address", json!("[::1]:1883")),
        ("/api/v1/pools", "/pools/0/endpoints/0/state", json!("half_open")),
        ("/api/v1/pools", "/pools/0/endpoints/0/seen_by/0/member", json!("lb-1")),
        ("/api/v1/pools/emqx", "/snapshot", json!(7)),
        ("/api/v1/pools/em%71x", "/policy", json!("least-connections")),
        ("/api/v1/members", "/members/0/self", json!(true)),
        ("/api/v1/listeners", "/listeners/0/accepted", json!(5)),
        ("/api/v1/listeners", "/listeners/0/bind", json!("0.0.0.0:1883")),
        ("/api/v1/problems", "/problems/0/section", json!("brokers")),
        ("/api/v1/problems?tier", "/problems/0/level", json!("warn")),
        ("/api/v1/history?span=10m&points=3", "/step_s", json!(200)),
        ("/api/v1/history?tier", "/endpoints/0/connections/119", json!(9)),
        ("/api/v1/config", "/admin/token_file", json!("[redacted]")),
    ] {
        let response = server.request("GET", path, "");
        assert_eq!(
            (response.status, response.json().pointer(pointer)),
            (200, Some(&expected)),
            "{path}"
        );
        assert_eq!(response.header("content-type"), Some("application/json"), "{path}");
        assert_eq!(response.header("cache-control"), Some("no-store"), "{path}");
    }
    let response = server.request("GET", "/healthz", "");
    assert_eq!((response.status, response.body.as_str()), (200, "ok\n"));
    let page = server.request("GET", "/", "");
    assert_eq!((page.status, page.header("content-type")), (200, Some("text/html; charset=utf-8")));
    assert!(page.header("content-security-policy").unwrap().contains("default-src 'none'"));
    assert!(!page.body.contains("http://") && !page.body.contains("https://"), "no foreign assets");
    server.handle.stop();
}

#[test]
fn unready_is_503_with_the_same_details() {
    let server = start_server(None, |_| {});
    server.backend.ready.store(false, Ordering::Relaxed);
    let response = server.request("GET", "/readyz", "");
    assert_eq!(response.status, 503);
    assert_eq!(response.json()["pools_without_endpoint"], json!(["emqx"]));
    assert_eq!(server.request("GET", "/healthz", "").status, 200, "alive is not ready");
}

#[test]
fn metrics_come_in_the_format_that_was_asked_for() {
    let server = start_server(None, |_| {});
    let plain = server.request("GET", "/metrics", "");
    assert_eq!(plain.header("content-type"), Some(tidegate_runtime::metrics::PLAIN_TEXT_TYPE));
    assert!(plain.body.contains("# TYPE tidegate_connections_accepted_total counter\n"));
    assert!(!plain.body.contains("# EOF"));
    let accept = "Accept: application/openmetrics-text;version=1.0.0;q=0.8,text/plain;q=0.3\r\n";
    let open = server.request("GET", "/metrics", accept);
    assert_eq!(open.header("content-type"), Some(tidegate_runtime::metrics::OPEN_METRICS_TYPE));
    assert!(open.body.contains("# TYPE tidegate_connections_accepted counter\n"));
    assert!(open.body.ends_with("# EOF\n"));
    for text in [plain.body, open.body] {
        assert!(text.contains("\ntidegate_connections_accepted_total{listener=\"mqtt\"} 5\n"));
    }
}

#[test]
fn head_is_get_without_the_body() {
    let server = start_server(None, |_| {});
    for path in ["/", "/healthz", "/metrics", "/api/v1/pools"] {
        let response = server.request("HEAD", path, "");
        assert_eq!((response.status, response.body.as_str()), (200, ""), "{path}");
        assert_ne!(response.header("content-length"), Some("0"), "{path}");
    }
    assert_eq!(server.request("HEAD", "/nothing", "").status, 404);
}

#[test]
fn unknown_paths_get_404_with_hints() {
    let server = start_server(None, |_| {});
    for path in ["/api/v1/pool", "/api/v1/pools//", "/healthz//", "/api/v2/status", "//", "/../etc"]
    {
        let response = server.request("GET", path, "");
        assert_eq!(response.status, 404, "{path}");
        assert!(response.json()["error"].is_string(), "{path}");
        assert!(!response.json()["try"].as_array().unwrap().is_empty(), "{path}");
    }
    let response = server.request("GET", "/api/v1/pools/emqy", "");
    assert_eq!((response.status, &response.json()["try"]), (404, &json!(["emqx"])));
}

#[test]
fn health_checks_work_with_get_head_and_options() {
    let server = start_server(None, |_| {});
    for path in ["/healthz", "/readyz", "/readyz/", "http://lb-1/readyz"] {
        for method in ["GET", "HEAD", "OPTIONS"] {
            for end in [" HTTP/1.0", " HTTP/1.1\r\nConnection: close"] {
                let request = format!("{method} {path}{end}\r\n\r\n");
                let response = server.send(request.as_bytes());
                assert_eq!(response.status, 200, "{request}");
                // An empty line before a request is ignored (RFC 9112 §2.2).
                let response = server.send(format!("\r\n{request}").as_bytes());
                assert_eq!(response.status, 200, "{request}");
            }
        }
    }
}

#[test]
fn a_wrong_method_gets_405_with_the_allowed_ones() {
    let server = start_server(None, |_| {});
    for (method, path, allow) in [
        ("POST", "/api/v1/pools", "GET, HEAD"),
        ("DELETE", "/", "GET, HEAD, OPTIONS"),
        ("OPTIONS", "/metrics", "GET, HEAD"),
        ("POST", "/healthz", "GET, HEAD, OPTIONS"),
        ("GET", "/api/v1/endpoints/127.0.0.1:1883/drain", "POST"),
        ("HEAD", "/api/v1/endpoints/127.0.0.1:1883/undrain", "POST"),
    ] {
        let response = server.request(method, path, "");
        assert_eq!(
            (response.status, response.header("allow")),
            (405, Some(allow)),
            "{method} {path}"
        );
    }
    assert!(server.backend.drained.lock().unwrap().is_empty());
}

#[test]
fn token_protects_everything_but_the_probes_and_the_page_that_asks_for_it() {
    let server = start_server(Some("s3cret"), |_| {});
    for path in ["/metrics", "/api/v1/pools", "/api/v1/config", "/nothing", "/healthz/nothing"] {
        for headers in ["", "Authorization: Bearer wrong!\r\n", "Authorization: Basic s3cret\r\n"] {
            let response = server.request("GET", path, headers);
            assert_eq!(response.status, 401, "{path} {headers}");
            assert_eq!(response.header("www-authenticate"), Some("Bearer"), "{path}");
        }
    }
    let drain = "/api/v1/endpoints/[::1]:1883/drain?force";
    assert_eq!(server.request("POST", drain, "").status, 401);
    assert!(server.backend.drained.lock().unwrap().is_empty());
    for path in ["/", "/healthz", "/readyz"] {
        assert_eq!(server.request("GET", path, "").status, 200, "{path}");
    }
    let token = "Authorization: Bearer s3cret\r\n";
    assert_eq!(server.request("GET", "/api/v1/pools", token).status, 200);
    assert_eq!(server.request("GET", "/nothing", token).status, 404);
    let form = format!("Content-Type: text/plain\r\n{token}");
    assert_eq!(server.request("POST", drain, &form).status, 415);
    assert_eq!(server.request("POST", drain, &format!("Origin: http://x\r\n{token}")).status, 200);
}

fn request_with_host(
    server: &TestServer,
    method: &str,
    path: &str,
    host: &str,
    headers: &str,
) -> TestResponse {
    let request =
        format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
    server.send(request.as_bytes())
}

#[test]
fn without_a_token_a_foreign_name_reads_and_writes_nothing() {
    let server = start_server(None, |_| {});
    let drain = "/api/v1/endpoints/[::1]:1883/drain";
    for (method, path) in [
        ("GET", "/metrics"),
        ("GET", "/api/v1/config"),
        ("HEAD", "/api/v1/pools"),
        ("GET", "/nothing"),
        ("POST", drain),
    ] {
        let response = request_with_host(&server, method, path, "evil.example:9090", "");
        assert_eq!(response.status, 421, "{method} {path}");
    }
    let response = request_with_host(&server, "GET", "/api/v1/config", "evil.example", "");
    let error = response.json();
    let message = error["error"].as_str().unwrap();
    assert!(message.contains("an address, to localhost or to lb-1"), "{message}");
    assert!(error["try"].to_string().contains("admin.token_file"), "{error}");
    assert!(server.backend.drained.lock().unwrap().is_empty());
    for ours in ["127.0.0.1:9090", "[::1]:9090", "localhost:9090", "lb-1"] {
        let response = request_with_host(&server, "GET", "/api/v1/config", ours, "");
        assert_eq!(response.status, 200, "{ours}");
        let foreign = "Origin: http://evil.example\r\n";
        let response = request_with_host(&server, "GET", "/api/v1/config", ours, foreign);
        assert_eq!(response.status, 403, "a page of another origin, {ours}");
    }
}

#[test]
fn probes_and_authenticated_requests_may_use_any_host() {
    for token in [None, Some("s3cret")] {
        let server = start_server(token, |_| {});
        for host in ["10.1.2.3:9090", "tidegate.mqtt.svc.cluster.local:9090"] {
            for path in ["/healthz", "/readyz"] {
                let response = request_with_host(&server, "GET", path, host, "");
                assert_eq!(response.status, 200, "{path} {host}");
            }
        }
    }
    let server = start_server(Some("s3cret"), |_| {});
    let token = "Authorization: Bearer s3cret\r\n";
    for host in ["tidegate.mqtt.svc.cluster.local:9090", "10.1.2.3:9090"] {
        let response = request_with_host(&server, "GET", "/api/v1/pools", host, token);
        assert_eq!(response.status, 200, "{host}");
    }
}

#[test]
fn drain_reaches_the_backend_and_its_refusals_the_client() {
    let server = start_server(None, |_| {});
    let at = |rest: &str| format!("/api/v1/endpoints/{rest}");
    for (path, status) in [
        ("[::1]:1883/undrain", 409),
        ("[::1]:1883/drain", 409),
        ("[::1]:1883/drain?force", 200),
        ("%5B::1%5D:1883/undrain?pool=emqx", 200),
        ("[::1]:1883/undrain", 409),
        ("[::1]/drain?force", 200),
        ("emqx.internal/undrain?force", 400),
        ("emqx.internal/undrain", 200),
        ("127.0.0.9:1883/drain", 404),
        ("127.0.0.9:1883/undrain", 404),
        ("broker:1883/drain", 404),
        ("[::1]:1883/drain?pool=other", 404),
        ("[::1]:1883/drain?pool=full", 409),
        ("[::1]:1883/drain?pol=emqx", 400),
    ] {
        let response = server.request("POST", &at(path), "");
        assert_eq!(response.status, status, "{path}: {}", response.body);
    }
    let expected: Vec<Drained> = vec![
        (broker(), None, true),
        (broker(), Some("emqx".to_owned()), false),
        (broker(), None, true),
        (broker(), None, false),
    ];
    assert_eq!(*server.backend.drained.lock().unwrap(), expected);
    let unknown = server.request("POST", &at("127.0.0.9:1883/undrain"), "").json();
    assert_eq!(unknown["error"], "there is no broker 127.0.0.9:1883");
    let hints = json!(["[::1]:1883", "GET /api/v1/pools"]);
    assert_eq!(unknown["try"], hints);
    let response =
        server.request("POST", &at("[::1]:1883/drain"), "Origin: http://evil.example\r\n");
    assert_eq!(response.status, 403, "a web page drains nothing");
    assert_eq!(*server.backend.drained.lock().unwrap(), expected);
    let refused = server.request("POST", &at("[::1]:1883/drain"), "").json();
    assert_eq!(refused["try"], json!(["?force", "GET /api/v1/pools"]));
    let last = server.request("POST", &at("[::1]:1883/drain?force"), "").json();
    let warning = "no other broker of emqx takes clients now: new ones are refused until one does";
    assert_eq!(last["warnings"], json!([warning]));
}

#[test]
fn the_client_works_against_the_server() {
    let server = start_server(Some("s3cret"), |_| {});
    let url = format!("http://{}", server.addr);
    let client = Client::new(&url, Some(Secret::new("s3cret".into()))).unwrap();
    assert!(status_table(&client.status().unwrap().view().unwrap(), &[]).contains("lb-1"));
    let wide = Width::Wide;
    let pools =
        pools_table(&client.pools().unwrap().view().unwrap().pools, &PoolExtras::default(), wide);
    assert!(pools.contains("fixed, zone eu-1a\n"), "{pools}");
    assert!(pools.contains("emqx.internal  eu-1a  half_open  yes"), "{pools}");
    let pool =
        pools_table(&[client.pool("emqx").unwrap().view().unwrap()], &PoolExtras::default(), wide);
    assert_eq!(pool, pools);
    assert!(members_table(&client.members().unwrap().view().unwrap(), wide).contains("lb-1"));
    let order = OrderRequest {
        endpoint: "[::1]:1883",
        pool: Some("emqx"),
        action: EndpointOverride::Drain,
        on: true,
        lasts: None,
        reason: "",
        force: true,
    };
    let output = drain_lines(&client.order(&order).unwrap().view().unwrap());
    assert!(
        output.starts_with("[::1]:1883 is draining in pool emqx\nwarning: no other broker"),
        "{output}"
    );
    let back = OrderRequest {
        pool: None,
        action: EndpointOverride::Drain,
        on: false,
        force: false,
        ..order
    };
    client.order(&back).unwrap();
    let expected = vec![(broker(), Some("emqx".into()), true), (broker(), None, false)];
    assert_eq!(*server.backend.drained.lock().unwrap(), expected);
    let error = client.order(&back).unwrap_err();
    let message = "[::1]:1883 is not drained by an operator in emqx; see `tidegate pools`";
    assert_eq!(error.to_string(), message);
    let other = OrderRequest { pool: Some("other & more"), ..order };
    let error = client.order(&other).unwrap_err();
    let message = "there is no pool other & more; try emqx; see `tidegate pools`";
    assert_eq!(error.to_string(), message);
    let without_token = Client::new(&url, None).unwrap();
    let error = without_token.get("/api/v1/pools").unwrap_err();
    assert!(matches!(error, ClientError::Unauthorized(_)), "{error:?}");
    // A health check has no token and needs only the readiness.
    let ready = without_token.readiness().unwrap().view().unwrap();
    assert!(ready.ready);
    assert!(readiness_table(&ready).contains("--token-file"), "{ready:?}");
    server.handle.stop();
    let error = client.get("/api/v1/pools").unwrap_err();
    assert!(matches!(error, ClientError::Connect { .. }), "{error:?}");
}

#[test]
fn the_reload_of_a_member_tells_why_there_is_no_result() {
    let server = start_server(None, |_| {});
    let client = Client::new(&server.addr.to_string(), None).unwrap();
    assert!(client.reload_member("lb-1", false).unwrap().view().unwrap().taken, "its own name");
    for (member, expected) in [("silent", 502), ("crashing", 504), ("a/b", 404)] {
        let error = client.reload_member(member, false).unwrap_err();
        assert!(
            matches!(error, ClientError::Refused { status, .. } if status == expected),
            "{error}"
        );
    }
}

#[test]
fn the_client_reports_a_response_that_is_not_http() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap().to_string();
    let broker = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"\x20\x02\x00\x00").unwrap();
    });
    let error = Client::new(&url, None).unwrap().get("/api/v1/pools").unwrap_err();
    assert!(matches!(error, ClientError::Exchange { .. }), "{error:?}");
    broker.join().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_events_ends_after_45_s_although_events_are_waiting() {
    use http_body_util::BodyExt as _;
    let server = start_server(None, |_| {});
    for (age_s, has_ended) in [(44, false), (45, true)] {
        let mut stream = body::EventStream::new(Arc::<FakeBackend>::clone(&server.backend), 0);
        tokio::time::advance(Duration::from_secs(age_s)).await;
        assert_eq!(stream.frame().await.is_none(), has_ended, "{age_s}");
    }
}

#[test]
fn without_a_token_other_users_get_only_the_page_the_health_checks_and_the_metrics() {
    use crate::admin::peer_user::PeerUser;
    let server = start_server(None, |_| {});
    for user in [PeerUser::Other, PeerUser::Unknown] {
        let refusal = |method: &str, path: &str| {
            let request = hyper::Request::builder().method(method).uri(path);
            let (parts, ()) = request.header("host", "localhost").body(()).unwrap().into_parts();
            let admitted =
                handlers::admit(&*server.backend, &AdminSettings::default(), &parts, || user);
            admitted.err().map(|reply| reply.status().as_u16())
        };
        for path in ["/", "/healthz", "/readyz", "/metrics"] {
            assert_eq!(refusal("GET", path), None, "{path}");
        }
        for (method, path) in [
            ("GET", "/api/v1/clients"),
            ("GET", "/api/v1/unknown"),
            ("POST", "/api/v1/bans?cidr=10.0.0.0/8"),
            ("POST", "/api/v1/reload?check"),
        ] {
            assert_eq!(refusal(method, path), Some(403), "{path}");
        }
    }
}

#[test]
fn the_user_is_looked_up_only_where_no_token_decides() {
    let server = start_server(None, |_| {});
    let secret = Secret::new("right".to_owned());
    let token = Some(AdminToken { file: "token".into(), is_stream: false, secret });
    let none = AdminSettings::default();
    let read = AdminSettings { token: token.clone(), ..AdminSettings::default() };
    let write = AdminSettings { write_token: token, ..AdminSettings::default() };
    for (settings, path, bearer, expected) in [
        (&none, "/readyz", "", false),
        (&none, "/metrics", "", false),
        (&none, "/api/v1/status", "", true),
        (&read, "/api/v1/status", "right", false),
        (&read, "/api/v1/status", "wrong", false),
        (&write, "/api/v1/status", "right", false),
        (&write, "/api/v1/status", "", true),
    ] {
        let request = hyper::Request::get(path).header("authorization", format!("Bearer {bearer}"));
        let (parts, ()) = request.header("host", "localhost").body(()).unwrap().into_parts();
        let is_looked_up = std::cell::Cell::new(false);
        let admitted = handlers::admit(&*server.backend, settings, &parts, || {
            is_looked_up.set(true);
            peer_user::PeerUser::Operator
        });
        assert_eq!(admitted.is_ok(), bearer != "wrong", "{path} {bearer}");
        assert_eq!(is_looked_up.get(), expected, "{path} {bearer}");
    }
}
