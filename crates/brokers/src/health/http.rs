//! The http probe: a GET whose status is the verdict.
//!
//! Made for EMQX's availability check: 200 = up, 503 = evacuating, so draining and not down, 404 =
//! this broker has no such check, so `/status` is requested, and for a while only that. The body
//! only provides the reason text, and is read for a short time at most.
//!
//! Not supported on purpose: redirects, keep-alive between probes (the connect is part of the
//! check), and TLS on other ports than the pool's own.

use super::dial::{self, ConnectOptions, ProbeDeadline};
use super::outcome::{CONNECT, ProbeError, REASON_BYTES_MAX, printable};
use super::tcp;
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST, HeaderMap, HeaderValue, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_tier::endpoint::Target;
use tidegate_tier::event::ProbeResult;
use tidegate_tier::health::missing_paths::MissingPaths;

/// Maximum size of status line and headers, and of one piece of a body. hyper accepts no smaller
/// limit.
const HEAD_BYTES_MAX: usize = 8 * 1024;

const HEADERS_MAX: usize = 64;

const BODY_BYTES_MAX: usize = 8 * 1024;

/// The fields of [`Probe::Http`](super::Probe::Http).
#[derive(Clone, Copy, Debug)]
pub(super) struct HttpProbe<'a> {
    pub(super) path: &'a str,
    pub(super) port: Option<u16>,
    pub(super) expected_status: u16,
    pub(super) drain_status: Option<u16>,
    pub(super) fallback_path: Option<&'a str>,
    /// The brokers that need the fallback path.
    pub(super) missing_paths: &'a Mutex<MissingPaths>,
    pub(super) headers: Option<&'a HeaderMap>,
    /// The pool's options for connections. Another port than the pool's own only gets their
    /// source addresses, because it expects no PROXY header or TLS.
    pub(super) connect_options: ConnectOptions<'a>,
}

struct ProbeResponse {
    status: u16,
    took: Duration,
    body_text: String,
}

/// Requests `path`, and the fallback path after a 404. If that succeeds on another port than the
/// pool's own, the pool's port must accept a connection too, because the API can work while the
/// MQTT listener is down. If the API refuses the connection, a connect to the pool's
/// port distinguishes a dead broker from one whose API listens on another address. A refusal is
/// immediate, so this does not delay the detection of a dead broker. One deadline covers
/// everything.
pub(super) async fn probe(
    target: &Target,
    http_probe: HttpProbe<'_>,
    deadline: &ProbeDeadline,
) -> Result<ProbeResult, ProbeError> {
    let result = query_api(target, http_probe, deadline).await;
    let addr = target.id.addr();
    if result.is_err() {
        http_probe.missing_paths.lock().forget(addr);
    }
    let Some(port) = http_probe.port.filter(|port| *port != addr.port()) else {
        return result;
    };
    match result {
        Ok(ProbeResult::Up(took)) => {
            tcp::probe(addr, http_probe.connect_options, deadline).await?;
            Ok(ProbeResult::Up(took))
        }
        Err(ProbeError::Refused) => {
            tcp::probe(addr, http_probe.connect_options, deadline).await?;
            Ok(ProbeResult::PortOnly(closed_api(port, addr.port())))
        }
        // Behind a firewall, the bare reason would blame the MQTT port.
        Err(
            error @ (ProbeError::TimedOut { step: CONNECT, .. }
            | ProbeError::Broken { step: CONNECT, .. }),
        ) => Ok(ProbeResult::Down(format!("port {port}: {error}"))),
        result => result,
    }
}

/// Advice for an API that is not reachable from this host, within [`REASON_BYTES_MAX`].
fn closed_api(port: u16, own: u16) -> String {
    format!(
        "port {port} refuses the probe, port {own} takes connections: is health.port right, and open to other hosts? EMQX 6.3 wants \
         dashboard.listeners.http.bind = \"0.0.0.0:{port}\""
    )
}

async fn query_api(
    target: &Target,
    http_probe: HttpProbe<'_>,
    deadline: &ProbeDeadline,
) -> Result<ProbeResult, ProbeError> {
    let broker = target.id.addr();
    let lacks_path = http_probe.missing_paths.lock().skips(broker, now());
    if let Some(path) = http_probe.fallback_path.filter(|_| lacks_path) {
        return query_fallback(target, http_probe, path, deadline).await;
    }
    let response = get(target, http_probe, http_probe.path, deadline).await?;
    let status = response.status;
    if status == http_probe.expected_status {
        return Ok(ProbeResult::Up(response.took));
    }
    if Some(status) == http_probe.drain_status {
        return Ok(ProbeResult::Draining(describe(&response)));
    }
    match http_probe.fallback_path {
        Some(path) if status == StatusCode::NOT_FOUND => {
            http_probe.missing_paths.lock().record(broker, now());
            query_fallback(target, http_probe, path, deadline).await
        }
        _ => Err(ProbeError::BadResponse(describe(&response))),
    }
}

async fn query_fallback(
    target: &Target,
    http_probe: HttpProbe<'_>,
    path: &str,
    deadline: &ProbeDeadline,
) -> Result<ProbeResult, ProbeError> {
    let response = get(target, http_probe, path, deadline).await?;
    if response.status == StatusCode::OK {
        Ok(ProbeResult::Up(response.took))
    } else {
        Err(ProbeError::BadResponse(format!("{}: {}", without_query(path), describe(&response))))
    }
}

/// The path for the log and the API. Its query may have a token.
fn without_query(path: &str) -> &str {
    path.split_once('?').map_or(path, |(path, _)| path)
}

fn describe(response: &ProbeResponse) -> String {
    let text = if response.body_text.is_empty() {
        format!("status {}", response.status)
    } else {
        format!("status {}: {}", response.status, response.body_text)
    };
    printable(text.as_bytes())
}

async fn get(
    target: &Target,
    http_probe: HttpProbe<'_>,
    path: &str,
    deadline: &ProbeDeadline,
) -> Result<ProbeResponse, ProbeError> {
    let own_port = target.id.addr().port();
    let port = http_probe.port.unwrap_or(own_port);
    let connect_options = if port == own_port {
        http_probe.connect_options
    } else {
        ConnectOptions { sources: http_probe.connect_options.sources, ..ConnectOptions::default() }
    };
    let read = async |status, took, body| {
        let mut body_text = Vec::new();
        deadline.within_grace(read_body_text(body, &mut body_text)).await;
        ProbeResponse { status, took, body_text: printable(&body_text) }
    };
    let headers = http_probe.headers.cloned().unwrap_or_default();
    let options = RequestOptions { port, connect_options, path, headers };
    request(target, options, deadline, read).await
}

pub(super) struct RequestOptions<'a> {
    pub(super) port: u16,
    pub(super) connect_options: ConnectOptions<'a>,
    pub(super) path: &'a str,
    /// Headers that replace the usual ones of the same name.
    pub(super) headers: HeaderMap,
}

/// One request on its own connection. `read` gets the status, the time until it arrived, and the
/// body.
pub(super) async fn request<T>(
    target: &Target,
    options: RequestOptions<'_>,
    deadline: &ProbeDeadline,
    read: impl AsyncFnOnce(u16, Duration, Incoming) -> T,
) -> Result<T, ProbeError> {
    let RequestOptions { port, connect_options, path, headers } = options;
    let addr = SocketAddr::new(target.id.addr().ip(), port);
    let mut request = Request::get(path)
        .header(HOST, host(&target.name, addr))
        .header(USER_AGENT, "tidegate")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|_| ProbeError::Local(format!("{} is no path of a URL", without_query(path))))?;
    request.headers_mut().extend(headers);

    let stream = dial::open(addr, connect_options, deadline).await?;
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX);
    let opened = deadline.bound("response", builder.handshake(TokioIo::new(stream))).await?;
    let (mut sender, connection) = opened.map_err(|error| broken(&error))?;

    let exchange = async {
        let sent = deadline.bound("response", sender.send_request(request)).await?;
        let response = sent.map_err(|error| broken(&error))?;
        let status = response.status().as_u16();
        Ok(read(status, deadline.elapsed(), response.into_body()).await)
    };
    // hyper's connection has to be polled beside the request, which also returns its errors.
    let driver = async {
        drop(connection.await);
        pending::<Infallible>().await
    };
    tokio::select! {
        result = exchange => result,
        never = driver => match never {},
    }
}

/// Reads the body to its end or limit, and keeps the part that can be displayed.
async fn read_body_text(mut body: Incoming, body_text: &mut Vec<u8>) {
    let mut left = BODY_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let Some(data) = frame.data_ref() else {
            continue;
        };
        let wanted = (2 * REASON_BYTES_MAX).saturating_sub(body_text.len()).min(data.len());
        body_text.extend_from_slice(&data[..wanted]);
        left = left.saturating_sub(data.len());
        if left == 0 {
            return;
        }
    }
}

/// RFC 9110 §7.2: the name that resolved to the endpoint, or its address.
fn host(name: &str, addr: SocketAddr) -> HeaderValue {
    let name = name.trim_end_matches('.');
    let text = if name.is_empty() { addr.to_string() } else { format!("{name}:{}", addr.port()) };
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static("endpoint"))
}

fn broken(error: &hyper::Error) -> ProbeError {
    // hyper's own message is short ("connection closed before message completed"). Its cause only
    // matters when it is an I/O error.
    match std::error::Error::source(error).and_then(|source| source.downcast_ref()) {
        Some(cause) => ProbeError::io("response", cause),
        None => ProbeError::Broken { step: "response", what: format!("unreadable: {error}") },
    }
}

#[cfg(test)]
mod tests {
    use super::super::ProxyHeader;
    use super::super::testing::{FakeEndpoint, SOURCE, closed_port, long_deadline, short_deadline};
    use super::*;

    fn default_probe() -> HttpProbe<'static> {
        HttpProbe {
            // Not shared, because a later test may get the port of an earlier one.
            missing_paths: Box::leak(Box::default()),
            path: "/check",
            port: None,
            expected_status: 200,
            drain_status: Some(503),
            fallback_path: Some("/status"),
            headers: None,
            connect_options: ConnectOptions {
                header: ProxyHeader::None,
                tls: None,
                known_as: None,
                sources: &[],
                websocket: None,
            },
        }
    }

    fn is_complete(received: &[u8]) -> bool {
        received.ends_with(b"\r\n\r\n")
    }

    fn target(addr: SocketAddr) -> Target {
        Target::plain(addr.into())
    }

    async fn run_probe(
        http_probe: HttpProbe<'_>,
        reply: &[u8],
    ) -> (String, Result<ProbeResult, ProbeError>) {
        let fake = FakeEndpoint::bind().await;
        let target = target(fake.addr());
        let deadline = long_deadline();
        let (received, result) =
            tokio::join!(fake.serve(is_complete, reply), probe(&target, http_probe, &deadline));
        (String::from_utf8_lossy(&received).into_owned(), result)
    }

    #[tokio::test]
    async fn the_expected_status_is_up() {
        let fake = FakeEndpoint::bind().await;
        let mut target = target(fake.addr());
        target.name = "emqx.internal.".to_owned();
        let deadline = long_deadline();
        let (received, result) = tokio::join!(
            fake.serve(is_complete, b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"),
            probe(&target, default_probe(), &deadline)
        );
        assert!(matches!(result, Ok(ProbeResult::Up(_))), "{result:?}");
        let port = fake.addr().port();
        assert_eq!(
            String::from_utf8(received).unwrap(),
            format!(
                "GET /check HTTP/1.1\r\nhost: emqx.internal:{port}\r\nuser-agent: tidegate\r\nconnection: close\r\n\r\n"
            )
        );
    }

    #[tokio::test]
    async fn the_request_to_another_port_comes_from_the_source_address() {
        let api = FakeEndpoint::bind().await;
        let sources = [SOURCE];
        let http_probe = HttpProbe {
            port: Some(api.addr().port()),
            connect_options: ConnectOptions { sources: &sources, ..ConnectOptions::default() },
            ..default_probe()
        };
        let (broker, deadline) = (target(closed_port()), long_deadline());
        let (peer, _) = tokio::join!(api.next_peer(), probe(&broker, http_probe, &deadline));
        assert_eq!(peer, SOURCE);
    }

    #[tokio::test]
    async fn configured_headers_are_sent_and_replace_the_usual_ones() {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", HeaderValue::from_static("Basic abc"));
        headers.insert(HOST, HeaderValue::from_static("api.example"));
        let http_probe = HttpProbe { headers: Some(&headers), ..default_probe() };
        let (received, _) =
            run_probe(http_probe, b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        assert_eq!(
            received,
            "GET /check HTTP/1.1\r\nhost: api.example\r\nuser-agent: tidegate\r\nconnection: close\r\nauthorization: Basic abc\r\n\r\n"
        );
    }

    #[tokio::test]
    async fn evacuation_is_draining_with_the_body_as_reason() {
        let reply =
            b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 15\r\n\r\nNODE_EVACUATING";
        let (_, result) = run_probe(default_probe(), reply).await;
        assert_eq!(
            result.unwrap(),
            ProbeResult::Draining("status 503: NODE_EVACUATING".to_owned())
        );
        let strict = HttpProbe { drain_status: None, ..default_probe() };
        let (_, result) = run_probe(strict, reply).await;
        assert_eq!(result.unwrap_err().to_string(), "status 503: NODE_EVACUATING");
    }

    #[tokio::test]
    async fn a_missing_path_is_requested_again_only_after_a_failed_check() {
        let fake = FakeEndpoint::bind().await;
        let target = target(fake.addr());
        let http_probe = default_probe();
        for exchanges in [
            &[("/check", 404), ("/status", 200)][..],
            &[("/status", 200)],
            &[("/status", 503)],
            &[("/check", 200)],
        ] {
            let serve = async {
                for (path, status) in exchanges {
                    let reply = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                    let request = fake.serve(is_complete, reply.as_bytes()).await;
                    assert!(request.starts_with(format!("GET {path} ").as_bytes()), "{path}");
                }
            };
            let deadline = long_deadline();
            let ((), result) = tokio::join!(serve, probe(&target, http_probe, &deadline));
            assert_eq!(result.is_err(), exchanges == [("/status", 503)], "{result:?}");
        }
    }

    #[tokio::test]
    async fn other_statuses_are_down() {
        for (reply, expected) in [
            (&b"HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n"[..], "status 500"),
            (b"HTTP/1.1 204 No Content\r\n\r\n", "status 204"),
            (b"HTTP/1.1 302 Found\r\nlocation: /\r\ncontent-length: 0\r\n\r\n", "status 302"),
        ] {
            let (_, result) = run_probe(default_probe(), reply).await;
            assert_eq!(result.unwrap_err().to_string(), expected);
        }
    }

    #[tokio::test]
    async fn the_fallback_is_requested_after_404() {
        const NOT_FOUND: &[u8] = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
        for (second, expected) in [
            (&b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"[..], None),
            (b"HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n", Some("/status: status 503")),
            (NOT_FOUND, Some("/status: status 404")),
        ] {
            let fake = FakeEndpoint::bind().await;
            let target = target(fake.addr());
            let deadline = long_deadline();
            let served = async {
                let first = fake.serve(is_complete, NOT_FOUND).await;
                (first, fake.serve(is_complete, second).await)
            };
            let with_token = HttpProbe { fallback_path: Some("/status?t=1"), ..default_probe() };
            let (received, result) = tokio::join!(served, probe(&target, with_token, &deadline));
            assert!(received.0.starts_with(b"GET /check "));
            assert!(received.1.starts_with(b"GET /status?t=1 "));
            match expected {
                None => assert!(matches!(result, Ok(ProbeResult::Up(_))), "{result:?}"),
                Some(reason) => assert_eq!(result.unwrap_err().to_string(), reason),
            }
        }
        let without = HttpProbe { fallback_path: None, ..default_probe() };
        let (_, result) = run_probe(without, NOT_FOUND).await;
        assert_eq!(result.unwrap_err().to_string(), "status 404");
    }

    #[tokio::test]
    async fn a_huge_body_is_cut_and_shown_in_part() {
        let mut reply = b"HTTP/1.1 503 Busy\r\ncontent-length: 10000000\r\n\r\n".to_vec();
        reply.extend(b"x".repeat(4_000_000));
        let (_, result) = run_probe(default_probe(), &reply).await;
        let Ok(ProbeResult::Draining(reason)) = result else { panic!("{result:?}") };
        assert_eq!(reason.len(), REASON_BYTES_MAX);
        assert!(reason.starts_with("status 503: xxx"));
    }

    #[tokio::test]
    async fn garbage_and_endless_headers_are_down() {
        let endless = [&b"HTTP/1.1 200 OK\r\n"[..], &b"a: b\r\n".repeat(100_000)].concat();
        let long = [&b"HTTP/1.1 200 OK\r\na: "[..], &b"b".repeat(1_000_000)].concat();
        for reply in [&b"\x20\x02\x00\x00 not http at all\r\n\r\n"[..], b"", &endless, &long] {
            let (_, result) = run_probe(default_probe(), reply).await;
            let reason = result.unwrap_err().to_string();
            assert!(reason.starts_with("response "), "{reason}");
        }
    }

    #[tokio::test]
    async fn silence_is_down_at_the_deadline() {
        let fake = FakeEndpoint::bind().await;
        let target = target(fake.addr());
        let deadline = short_deadline();
        let (_, result) =
            tokio::join!(fake.serve(|_| false, b""), probe(&target, default_probe(), &deadline));
        assert_eq!(result.unwrap_err().to_string(), "response timed out after 50ms");
    }

    #[tokio::test]
    async fn a_connect_to_the_api_that_times_out_names_its_port() {
        // The kernel drops further SYNs while its queue is full, as a firewall does.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let api = socket.listen(0).unwrap();
        let port = api.local_addr().unwrap().port();
        let _queued = tokio::net::TcpStream::connect(api.local_addr().unwrap()).await.unwrap();
        let http_probe = HttpProbe { port: Some(port), ..default_probe() };
        let deadline = ProbeDeadline::start(Duration::from_millis(50));
        let result = probe(&target(closed_port()), http_probe, &deadline).await;
        let why = format!("port {port}: connect timed out after 50ms");
        assert_eq!(result.unwrap(), ProbeResult::Down(why));
    }

    #[tokio::test]
    async fn another_port_gets_no_proxy_header_and_the_own_port_must_be_open() {
        let (fake, own) = (FakeEndpoint::bind().await, FakeEndpoint::bind().await);
        let deadline = long_deadline();
        let target = target(own.addr());
        let http_probe = HttpProbe {
            port: Some(fake.addr().port()),
            connect_options: ProxyHeader::V2.into(),
            ..default_probe()
        };
        let reply = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        let (received, _, result) = tokio::join!(
            fake.serve(is_complete, reply),
            own.serve(|_| true, b""),
            probe(&target, http_probe, &deadline)
        );
        assert!(matches!(result, Ok(ProbeResult::Up(_))), "{result:?}");
        assert!(received.starts_with(b"GET "));

        let closed = HttpProbe { port: Some(closed_port().port()), ..http_probe };
        let own = FakeEndpoint::bind().await;
        let target = self::target(own.addr());
        let (_, result) = tokio::join!(own.serve(|_| true, b""), probe(&target, closed, &deadline));
        let Ok(ProbeResult::PortOnly(why)) = result else {
            panic!("{result:?}");
        };
        assert!(why.contains("dashboard.listeners.http.bind"), "{why}");
        let target = self::target(closed_port());
        let result = probe(&target, closed, &deadline).await;
        assert_eq!(result.unwrap_err().to_string(), "connection refused");
        assert!(closed_api(u16::MAX, u16::MAX).len() <= REASON_BYTES_MAX);

        let fake = FakeEndpoint::bind().await;
        let http_probe = HttpProbe { port: Some(fake.addr().port()), ..http_probe };
        let target = self::target(closed_port());
        let (_, result) =
            tokio::join!(fake.serve(is_complete, reply), probe(&target, http_probe, &deadline));
        assert_eq!(result.unwrap_err().to_string(), "connection refused");
    }

    #[tokio::test]
    async fn the_pools_own_port_gets_the_proxy_header() {
        let http_probe = HttpProbe { connect_options: ProxyHeader::V2.into(), ..default_probe() };
        let reply = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        let (received, result) = run_probe(http_probe, reply).await;
        assert!(matches!(result, Ok(ProbeResult::Up(_))), "{result:?}");
        assert!(received.starts_with("\r\n\r\n\0\r\nQUIT\n"), "{received:?}");
    }

    #[test]
    fn the_host_header_is_the_name_or_the_address() {
        let v4 = SocketAddr::from(([127, 0, 0, 1], 18083));
        let v6 = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 18083));
        for (name, addr, expected) in [
            ("emqx.internal", v4, "emqx.internal:18083"),
            ("emqx.internal.", v4, "emqx.internal:18083"),
            ("", v4, "127.0.0.1:18083"),
            ("", v6, "[::1]:18083"),
            ("a\nb", v4, "endpoint"),
        ] {
            assert_eq!(host(name, addr), expected);
        }
    }
}
