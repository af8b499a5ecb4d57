//! Limits against slow clients, hostile clients and too many of them.

use super::*;

/// Long enough for a test on a busy machine to send its request after it has connected.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

#[test]
fn bodies_are_read_up_to_their_limit() {
    let server = start_server(None, |_| {});
    let head = "POST /api/v1/endpoints/[::1]:1883/drain?force HTTP/1.1\r\nHost: lb-1\r\nConnection: close\r\n";
    let small = format!("{head}Content-Length: 4\r\n\r\nbody");
    assert_eq!(server.send(small.as_bytes()).status, 200);
    let chunked = format!("{head}Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n");
    assert_eq!(server.send(chunked.as_bytes()).status, 200);
    // The server may respond and close before everything was sent; what happens to the rest does
    // not matter.
    let mut stream = server.connect();
    let large = format!("{head}Content-Length: 65537\r\n\r\n");
    stream.write_all(large.as_bytes()).unwrap();
    stream.write_all(&vec![b'x'; 65_537]).unwrap();
    assert_eq!(read_response(&mut stream).status, 413);
    assert_eq!(server.backend.drained.lock().unwrap().len(), 2);
}

#[test]
fn a_client_that_has_ended_its_sending_gets_its_response_and_is_then_closed() {
    let server = start_server(None, |_| {});
    for (path, version) in [("/readyz", "1.0"), ("/metrics", "1.1"), ("/api/v1/clients", "1.1")] {
        let mut stream = server.connect();
        write!(stream, "GET {path} HTTP/{version}\r\nHost: lb-1\r\n\r\n").unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(read_response(&mut stream).status, 200, "{path}");
        assert!(is_closed(&mut stream), "{path}");
    }
}

#[test]
fn heads_that_are_too_large_are_refused() {
    let server = start_server(None, |limits| limits.header_bytes_max = 8 * 1024);
    let mut stream = server.connect();
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: lb-1\r\nX-Long: ").unwrap();
    stream.write_all(&[b'x'; 9 * 1024]).unwrap();
    stream.write_all(b"\r\n\r\n").unwrap();
    let response = read_response(&mut stream);
    assert_eq!(response.status, 431);
    assert_eq!(server.request("GET", "/healthz", "").status, 200);
}

#[test]
fn bytes_that_are_no_http_close_the_connection() {
    let server = start_server(None, |_| {});
    let mut stream = server.connect();
    stream.write_all(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    assert!(text.is_empty() || text.contains(" 400 "), "{text}");
}

#[test]
fn slow_and_silent_requests_are_cut() {
    let server = start_server(None, |limits| limits.request_timeout = REQUEST_TIMEOUT);
    // A second request on a connection has no more time than the first one.
    let mut second = server.connect();
    assert_eq!(keep_alive(&mut second).status, 200);
    second.write_all(b"GET /hea").unwrap();
    let drain = "POST /api/v1/endpoints/[::1]:1883/drain HTTP/1.1\r\nHost: lb-1\r\n";
    let half_body = format!("{drain}Content-Length: 9\r\n\r\nhalf");
    let begun = ["", "GET /hea", "GET /healthz HTTP/1.1\r\nHost:", &half_body];
    let mut streams = begun.map(|begun| {
        let mut stream = server.connect();
        stream.write_all(begun.as_bytes()).unwrap();
        (begun, stream)
    });
    assert!(is_closed(&mut second));
    for (begun, stream) in &mut streams {
        assert!(is_closed(stream), "{begun}");
    }
    assert!(server.backend.drained.lock().unwrap().is_empty());
}

#[test]
fn idle_connections_outlive_the_request_timeout() {
    let server = start_server(None, |limits| limits.request_timeout = REQUEST_TIMEOUT);
    let mut idle = server.connect();
    assert_eq!(keep_alive(&mut idle).status, 200);
    // This connection was opened after the response and closed for its silence. So the request
    // timeout has passed since the response.
    assert!(is_closed(&mut server.connect()));
    assert_eq!(keep_alive(&mut idle).status, 200);
}

#[test]
fn idle_connections_end_after_their_own_timeout() {
    let server = start_server(None, |limits| limits.idle_timeout = Duration::from_millis(20));
    let mut idle = server.connect();
    assert_eq!(keep_alive(&mut idle).status, 200);
    assert!(is_closed(&mut idle));
}

#[test]
fn a_client_that_reads_no_response_is_closed() {
    let server = start_server(None, |limits| {
        limits.connections = 1;
        limits.idle_timeout = Duration::from_millis(300);
        limits.request_timeout = REQUEST_TIMEOUT;
    });
    let mut stuck = server.connect();
    stuck.set_write_timeout(Some(NEVER)).unwrap();
    // Sends requests until the responses fill the buffers of both ends. The write fails once the
    // server has closed the connection.
    let request = b"GET /metrics HTTP/1.1\r\nHost: lb-1\r\n\r\n".repeat(100);
    let error = std::iter::repeat_with(|| stuck.write_all(&request)).find_map(Result::err).unwrap();
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the write timeout is no close");
    assert_eq!(server.request("GET", "/healthz", "").status, 200, "the place is free again");
}

#[test]
fn connection_over_the_limit_evicts_the_oldest_idle_one() {
    let server = start_server(None, |limits| limits.connections = 2);
    let mut idle = [server.connect(), server.connect()];
    for stream in &mut idle {
        assert_eq!(keep_alive(stream).status, 200);
    }
    assert_eq!(server.request("GET", "/readyz", "").status, 200);
    let [oldest, other] = &mut idle;
    assert!(is_closed(oldest));
    assert_eq!(keep_alive(other).status, 200);
}

#[test]
fn connection_over_the_limit_evicts_an_incomplete_request() {
    let server = start_server(None, |limits| limits.connections = 1);
    let mut half = server.connect();
    half.write_all(b"GET /hea").unwrap();
    assert_eq!(server.request("GET", "/healthz", "").status, 200);
    assert!(is_closed(&mut half));
}

#[test]
fn connection_over_the_limit_evicts_one_that_reads_no_response() {
    let server = start_server(None, |limits| limits.connections = 2);
    let stuck = [server.connect(), server.connect()];
    let request = b"GET /metrics HTTP/1.1\r\nHost: lb-1\r\n\r\n".repeat(100);
    for mut stream in &stuck {
        stream.set_nonblocking(true).unwrap();
        // Writes until the buffers of both ends stay full: the server is then blocked in the middle
        // of a response.
        let mut full = 0;
        while full < 50 {
            match stream.write(&request) {
                Ok(written) => {
                    assert!(written > 0);
                    full = 0;
                }
                Err(error) => {
                    assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
                    full += 1;
                    std::thread::yield_now();
                }
            }
        }
    }
    for _ in 0..3 {
        assert_eq!(server.request("GET", "/healthz", "").status, 200);
    }
}

#[test]
fn an_unauthorized_request_is_rejected_before_its_body() {
    let server = start_server(Some("s3cret"), |_| {});
    let mut slow = server.connect();
    let head = "POST /api/v1/endpoints/[::1]:1883/drain HTTP/1.1\r\nHost: lb-1\r\n";
    let half = format!("{head}Content-Length: 9\r\n\r\nhalf");
    slow.write_all(half.as_bytes()).unwrap();
    assert_eq!(read_response(&mut slow).status, 401);
    assert!(is_closed(&mut slow), "the rest is not waited for");
}

#[test]
fn a_probe_among_more_incomplete_requests_than_the_limit_is_answered() {
    let server = start_server(Some("s3cret"), |limits| limits.connections = 16);
    let send = |request: &str| {
        let mut stream = server.connect();
        // The server may have closed an incomplete one already.
        stream.write_all(request.as_bytes()).ok();
        stream
    };
    let incomplete = || (0..48).map(|_| send("GET /healthz HT")).collect::<Vec<_>>();
    let token = "Authorization: Bearer s3cret\r\n";
    for (path, headers) in [("/healthz", ""), ("/readyz", ""), ("/metrics", token)] {
        let mut before = incomplete();
        let mut probe = send(&format!("GET {path} HTTP/1.1\r\nHost: lb-1\r\n{headers}\r\n"));
        let _after = incomplete();
        assert_eq!(read_response(&mut probe).status, 200, "{path}");
        assert!(is_closed(&mut before[0]));
    }
}

#[test]
fn stop_closes_idle_connections_and_frees_the_port() {
    let server = start_server(None, |_| {});
    let mut idle = server.connect();
    assert_eq!(keep_alive(&mut idle).status, 200);
    let settings = AdminSettings { bind: server.addr, ..AdminSettings::default() };
    assert!(bind(&settings).is_err(), "a taken port is an error of bind");
    server.handle.stop();
    assert!(is_closed(&mut idle));
    bind(&settings).unwrap();
}
