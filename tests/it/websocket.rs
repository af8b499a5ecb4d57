//! MQTT over WebSocket: whole packets and fragments, brokers with both transports, refusals, and
//! the closing handshake.

use crate::rig::Rig;
use crate::support::brokers::Broker;
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version, publish};
use crate::support::wait;
use crate::support::websocket::{Gateway, UpgradeReply};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

fn any() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

fn listener(more: &str) -> String {
    format!(
        "[[listeners]]\nname = \"ws\"\nbind = \"127.0.0.1:0\"\nprotocol = \"mqtt-ws\"\n{more}\n"
    )
}

const WSS: &str = "[[listeners]]\nname = \"wss\"\nbind = \"127.0.0.1:0\"\nprotocol = \"mqtt-ws\"\n\
                   tls = { cert = \"server.crt\", key = \"server.key\" }\n";

fn dialer(rig: &Rig) -> Dialer {
    Dialer::plain(rig.addr("ws")).websocket("/mqtt", &[])
}

async fn send_and_read(addr: SocketAddr, request: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut response = Vec::new();
    wait::within("the end of the stream", stream.read_to_end(&mut response)).await.unwrap();
    response
}

pub(crate) const REQUEST: &str = "GET /mqtt HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

/// A masked frame with a mask of 0.
pub(crate) fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).unwrap();
    [&[first, 0x80 | length, 0, 0, 0, 0][..], payload].concat()
}

#[tokio::test]
async fn messages_pass_over_both_transports_with_and_without_tls() {
    let broker = Broker::start(any()).unwrap();
    let gateway = Gateway::start(broker.addr()).await.unwrap();
    for (endpoint, pool) in [(broker.addr(), ""), (gateway.addr(), "transport = \"ws\"")] {
        let rig = Rig::start_with(&[endpoint], "", pool, &(listener("") + WSS));
        rig.wait_eligible(1).await;
        let secured = Dialer::tls(rig.addr("wss"), "localhost", rig.authority.client_config());
        let dialers = [dialer(&rig), secured.websocket("/mqtt", &[]), rig.plain()];
        for (index, dialer) in dialers.iter().enumerate() {
            for version in [Version::V311, Version::V5] {
                let connect = Connect::new(version, &format!("ws-{index}"));
                let mut client = Client::connect(dialer, &connect).await.unwrap();
                for (qos, length) in [(0, 0), (1, 100), (2, 1_000_000)] {
                    let payload = vec![b'x'; length];
                    client.subscribe("a/b", qos).await.unwrap();
                    client.publish("a/b", &payload, qos).await.unwrap();
                    assert_eq!(client.receive().await.unwrap().payload, payload);
                }
                client.ping().await.unwrap();
                client.disconnect().await.unwrap();
            }
        }
        rig.wait_closed("ws", "client_closed", 2.0).await;
        rig.wait_closed("wss", "client_closed", 2.0).await;
    }
}

#[tokio::test]
async fn a_connect_comes_in_as_many_pieces_as_the_client_likes() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(""));
    rig.wait_eligible(1).await;
    let connect = Connect::new(Version::V311, "pieces").bytes();
    for split in 0..=connect.len() {
        let before = broker.accepted();
        let mut stream = TcpStream::connect(rig.addr("ws")).await.unwrap();
        // An empty first frame, a ping in the middle, and a second packet in the last frame.
        let (first, second) = connect.split_at(split);
        let request = [
            REQUEST.as_bytes(),
            &frame(0x02, first),
            &frame(0x89, b"hi"),
            &frame(0x80, &[second, &[0xc0, 0]].concat()),
        ];
        stream.write_all(&request.concat()).await.unwrap();
        let expected = b"\x8a\x02hi\x82\x04\x20\x02\0\0\x82\x02\xd0\0";
        let mut response = Vec::new();
        while !response.ends_with(expected) {
            assert!(
                wait::within("more bytes", stream.read_buf(&mut response)).await.unwrap() > 0,
                "{response:02x?}"
            );
        }
        assert!(response.starts_with(b"HTTP/1.1 101 "));
        let received = broker.wait_received(before, connect.len() + 2).await;
        assert_eq!(received, [&connect[..], &[0xc0, 0]].concat(), "{split}");
    }
}

#[tokio::test]
async fn by_default_a_client_may_ask_for_any_path() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(""));
    rig.wait_eligible(1).await;
    for path in ["/", "/ws", "/mqtt/v1?token=1"] {
        let dialer = Dialer::plain(rig.addr("ws")).websocket(path, &[]);
        Client::connect(&dialer, &Connect::new(Version::V311, "a")).await.unwrap();
    }
}

#[tokio::test]
async fn by_default_a_message_may_have_any_size() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(""));
    rig.wait_eligible(1).await;
    let mut client = TcpStream::connect(rig.addr("ws")).await.unwrap();
    let header_of_4_gib = b"\x82\xff\0\0\0\x01\0\0\0\0\0\0\0\0";
    let connect = Connect::new(Version::V311, "much").bytes();
    client.write_all(&[REQUEST.as_bytes(), header_of_4_gib, &connect].concat()).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"\x20\x02\0\0") {
        received.push(wait::within("the CONNACK", client.read_u8()).await.unwrap());
    }
}

#[tokio::test]
async fn alpn_is_confirmed_if_ours_is_offered_and_other_clients_go_on_without() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", WSS);
    let long = "a".repeat(255);
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for (listener, offered, confirmed) in [
            ("mqtts", &["x-amzn-mqtt-ca"][..], None),
            ("mqtts", &[&long, "mqtt"], Some("mqtt")),
            ("mqtts", &[], None),
            ("wss", &["mqtt"], None),
            ("wss", &["h2", "http/1.1"], Some("http/1.1")),
        ] {
            let mut config = (*rig.authority.client_config_for(&[version], None)).clone();
            config.alpn_protocols = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
            let tcp = TcpStream::connect(rig.addr(listener)).await.unwrap();
            let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
            let tls = connector.connect("localhost".try_into().unwrap(), tcp).await.unwrap();
            let selected = tls.get_ref().1.alpn_protocol();
            assert_eq!(selected, confirmed.map(str::as_bytes), "{listener} {offered:?}");
        }
    }
}

#[tokio::test]
async fn a_refused_upgrade_gets_its_status_and_is_counted() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "ws = { path = \"/mqtt\", origins = [\"https://app.example\"], headers_bytes_max = 512, health_path = \"/healthz\" }";
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(more));
    rig.wait_eligible(1).await;
    let addr = rig.addr("ws");
    let before = broker.accepted();
    let long = format!("Host: {}", "a".repeat(600));
    for (from, to, status, label) in [
        ("/mqtt", "/", "404", "path"),
        ("GET", "PUT", "405", "method"),
        ("Upgrade: websocket", "A: b", "426", "no_upgrade"),
        ("Version: 13", "Version: 12", "426", "version"),
        ("Host:", "Origin: https://evil.example\r\nHost:", "403", "origin"),
        ("Host: a", &long, "431", "too_large"),
        ("Protocol: mqtt", "Protocol: chat", "400", "protocol"),
    ] {
        let response = send_and_read(addr, REQUEST.replacen(from, to, 1).as_bytes()).await;
        let response = String::from_utf8(response).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        let sample = format!(
            "tidegate_websocket_upgrades_refused_total{{listener=\"ws\",reason=\"{label}\"}}"
        );
        rig.wait_metric(&sample, |count| count >= 1.0).await;
    }
    rig.wait_closed("ws", "upgrade_refused", 7.0).await;
    let health = send_and_read(addr, b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(health.starts_with(b"HTTP/1.1 200 OK\r\n"));
    rig.wait_closed("ws", "health_check", 1.0).await;
    // MQTT without a WebSocket, and unexpected PROXY headers.
    for bytes in [
        Connect::new(Version::V311, "a").bytes(),
        b"PROXY TCP4 ".to_vec(),
        b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0".to_vec(),
    ] {
        assert_eq!(send_and_read(addr, &bytes).await, b"");
    }
    assert_eq!(broker.accepted(), before, "no broker hears of them");
}

#[tokio::test]
async fn the_broker_receives_the_clients_own_request_and_address() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let gateway = Gateway::start(broker.addr()).await.unwrap();
    let pool = "transport = \"ws\"\nws = { headers = [\"cookie\"] }";
    let more = "trust_forwarded = { from = [\"127.0.0.0/8\"] }\nmax_connections_per_address = 1";
    let rig = Rig::start_with(&[gateway.addr()], "", pool, &listener(more));
    rig.wait_eligible(1).await;
    let headers = [
        ("Cookie", "a=b"),
        ("X-Secret", "c"),
        ("X-Forwarded-For", "6.6.6.6, 192.0.2.7, 127.0.0.1"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let dialer = Dialer::plain(rig.addr("ws")).websocket("/mqtt?token=1", &headers);
    let client = Client::connect(&dialer, &Connect::new(Version::V311, "a")).await.unwrap();
    let requests = gateway.requests();
    let request = requests.last().unwrap();
    assert_eq!(request.uri().to_string(), "/mqtt?token=1");
    for (name, value) in [
        ("cookie", Some("a=b")),
        ("x-secret", None),
        ("x-forwarded-for", Some("192.0.2.7")),
        ("x-forwarded-proto", Some("http")),
        ("sec-websocket-protocol", Some("mqtt")),
    ] {
        let received = request.headers().get(name).map(|value| value.to_str().unwrap());
        assert_eq!(received, value, "{name}");
    }
    let (_, clients) = rig.get("/api/v1/clients/a").await;
    assert!(clients.contains("192.0.2.7"), "{clients}");
    // The limit applies to the client's address, not to the balancer's.
    assert!(Client::connect(&dialer, &Connect::new(Version::V311, "b")).await.is_err());
    rig.wait_closed("ws", "address_limit", 1.0).await;
    client.disconnect().await.unwrap();
}

#[tokio::test]
async fn clients_and_health_checks_send_the_name_of_a_broker_as_host() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let gateway = Gateway::start(broker.addr()).await.unwrap();
    let host = format!("localhost:{}", gateway.addr().port());
    let mut tier = crate::cluster::Tier::new(&format!(
        "discover = 'dns+a://{host}'\ntransport = 'ws'\nhealth.probe = 'mqtt'"
    ));
    tier.spawn(0, |_| {});
    tier.wait_eligible(0, 1).await;
    wait::until("a health check has come", || !gateway.requests().is_empty()).await;
    Client::connect(&tier.dialer(0), &Connect::new(Version::V311, "a")).await.unwrap();
    for request in gateway.requests() {
        assert_eq!(request.headers()["host"], host);
    }
}

#[tokio::test]
async fn a_broker_that_opens_no_websocket_costs_a_client_nothing_but_time() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    for response in [UpgradeReply::Status(429), UpgradeReply::Status(404), UpgradeReply::Close] {
        let full = Gateway::start(broker.addr()).await.unwrap();
        let good = Gateway::start(broker.addr()).await.unwrap();
        full.set(response);
        let pool = "transport = \"ws\"";
        // With a path of the client's choice, a 404 would be its own fault.
        let more = listener("ws.path = \"/mqtt\"");
        let rig = Rig::start_with(&[full.addr(), good.addr()], "", pool, &more);
        rig.wait_eligible(2).await;
        for number in 0..4 {
            let connect = Connect::new(Version::V311, &format!("c{number}"));
            Client::connect(&dialer(&rig), &connect).await.unwrap();
        }
        assert_eq!(good.requests().len(), 4, "{response:?}");
    }
}

#[tokio::test]
async fn a_drained_client_receives_a_goodbye_in_both_protocols() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(
        &[broker.addr()],
        "",
        "",
        &(listener("") + "[drain]\ndelay = \"0s\"\ngrace = \"0s\"\n[goodbye]\ndisconnect = true\n"),
    );
    rig.wait_eligible(1).await;
    let mut streams = Vec::new();
    for version in [Version::V311, Version::V5] {
        let mut stream = TcpStream::connect(rig.addr("ws")).await.unwrap();
        let connect = frame(0x82, &Connect::new(version, "a").bytes());
        let request = [REQUEST.as_bytes(), &connect].concat();
        stream.write_all(&request).await.unwrap();
        let mut response = Vec::new();
        while !response.windows(2).any(|two| two == b"\x82\x04" || two == b"\x82\x05") {
            assert_ne!(
                wait::within("more bytes", stream.read_buf(&mut response)).await.unwrap(),
                0,
                "closed before the CONNACK"
            );
        }
        streams.push(stream);
    }
    rig.drain();
    let goodbyes = [&b"\x88\x02\x03\xf4"[..], b"\x82\x03\xe0\x01\x8b\x88\x02\x03\xf4"];
    for (mut stream, goodbye) in streams.into_iter().zip(goodbyes) {
        let mut received = Vec::new();
        wait::within("the end of the stream", stream.read_to_end(&mut received)).await.unwrap();
        assert!(received.ends_with(goodbye), "{received:02x?}");
    }
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn an_idle_client_is_pinged_and_closed_if_it_does_not_reply() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener("ping_interval = \"1s\""));
    rig.wait_eligible(1).await;
    let mut silent = TcpStream::connect(rig.addr("ws")).await.unwrap();
    let connect = frame(0x82, &Connect::new(Version::V311, "silent").bytes());
    silent.write_all(&[REQUEST.as_bytes(), &connect].concat()).await.unwrap();
    let mut answering =
        Client::connect(&dialer(&rig), &Connect::new(Version::V311, "answers")).await.unwrap();
    let mut received = Vec::new();
    wait::within("the end of the stream", silent.read_to_end(&mut received)).await.unwrap();
    assert!(received.windows(2).any(|two| two == b"\x89\0"), "{received:02x?}");
    rig.wait_closed("ws", "client_error", 1.0).await;
    answering.ping().await.unwrap();
}

#[tokio::test]
async fn a_client_stays_after_an_empty_pong_without_a_mask() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(""));
    rig.wait_eligible(1).await;
    let mut client = TcpStream::connect(rig.addr("ws")).await.unwrap();
    let connect =
        [REQUEST.as_bytes(), &frame(0x82, &Connect::new(Version::V311, "paho").bytes())].concat();
    let pong_and_ping = [&b"\x8a\0"[..], &frame(0x82, b"\xc0\0")].concat();
    for (sent, answer) in [(connect, &b"\x20\x02\0\0"[..]), (pong_and_ping, b"\xd0\0")] {
        client.write_all(&sent).await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(answer) {
            received.push(wait::within("the answer", client.read_u8()).await.unwrap());
        }
    }
}

#[tokio::test]
async fn a_protocol_violation_ends_with_its_close_code() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "ws = { message_bytes_max = \"1KiB\" }";
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(more));
    rig.wait_eligible(1).await;
    let connect = frame(0x82, &Connect::new(Version::V311, "a").bytes());
    for (bytes, code) in [
        (frame(0x81, b"text"), 1003_u16),
        (frame(0xf2, b""), 1002),
        (b"\x82\x01x".to_vec(), 1002),
        (b"\x82\xfe\x04\x01\0\0\0\0".to_vec(), 1009),
    ] {
        for early in [&b""[..], &connect] {
            let request = [REQUEST.as_bytes(), early, &bytes].concat();
            let response = send_and_read(rig.addr("ws"), &request).await;
            let close = response.windows(4).find(|four| four[0] == 0x88);
            let close = close.unwrap_or_else(|| panic!("{response:02x?}"));
            assert_eq!(close[2..], code.to_be_bytes(), "{response:02x?}");
        }
    }
}

/// The client leaves closing TCP to the server, and some clients wait for it.
#[tokio::test]
#[ignore = "depends on real time"]
async fn tcp_ends_with_the_closing_handshake_when_a_joined_client_breaks_the_protocol() {
    const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", &(listener("") + WSS));
    rig.wait_eligible(1).await;
    let config = rig.authority.client_config();
    let secured = Dialer::tls(rig.addr("wss"), "localhost", config);
    let connect = frame(0x82, &Connect::new(Version::V311, "a").bytes());
    for dialer in [Dialer::plain(rig.addr("ws")), secured] {
        // Repeats, because the machine may stall. If the server waited for a timeout, every attempt
        // would take that long.
        let mut ends = Vec::new();
        while ends.iter().all(|end| *end >= CLOSE_TIMEOUT) {
            assert!(ends.len() < 5, "{ends:?}");
            let mut stream = dialer.open().await.unwrap();
            let request = [REQUEST.as_bytes(), &connect].concat();
            stream.write_all(&request).await.unwrap();
            let mut received = Vec::new();
            while !received.ends_with(b"\x82\x04\x20\x02\0\0") {
                assert_ne!(
                    wait::within("more bytes", stream.read_buf(&mut received)).await.unwrap(),
                    0
                );
            }
            let begun = Instant::now();
            let frames = [frame(0x81, b"text"), frame(0x88, b"\x03\xeb")];
            stream.write_all(&frames.concat()).await.unwrap();
            wait::within("the end of the stream", stream.read_to_end(&mut received)).await.unwrap();
            ends.push(begun.elapsed());
        }
    }
}

#[tokio::test]
async fn invalid_mqtt_in_valid_frames_ends_with_its_close_code() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "preface_bytes_max = \"64B\"\nmqtt = { limits = { topic_levels_max = 1 } }";
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(more));
    rig.wait_eligible(1).await;
    let connect = Connect::new(Version::V311, "a").bytes();
    let deep = [connect, publish(Version::V311, "a/b", b"", 0, 0)].concat();
    for (bytes, code) in [
        (&b"HELO"[..], 1002_u16),
        (b"\x16\x03\x01\x02\0\x01\0", 1002),
        (b"\x10\x02\0\x04", 1002),
        (b"\x10\x7f\0\x04MQTT\x04", 1009),
        (&deep, 1008),
    ] {
        let request = [REQUEST.as_bytes(), &frame(0x82, bytes)].concat();
        let response = send_and_read(rig.addr("ws"), &request).await;
        let close = [&[0x88, 2][..], &code.to_be_bytes()].concat();
        assert!(response.ends_with(&close), "{response:02x?} for {bytes:02x?}");
    }
}

#[tokio::test]
async fn an_empty_line_before_a_request_is_ignored() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "ws = { health_path = \"/healthz\" }";
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(more));
    let request = b"\r\n\r\nGET /healthz HTTP/1.1\r\n\r\n";
    for split in 0..6 {
        let mut stream = TcpStream::connect(rig.addr("ws")).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (first, second) = request.split_at(split);
        stream.write_all(first).await.unwrap();
        tokio::task::yield_now().await;
        stream.write_all(second).await.unwrap();
        let mut response = Vec::new();
        wait::within("the end of the stream", stream.read_to_end(&mut response)).await.unwrap();
        assert!(response.starts_with(b"HTTP/1.1 200 OK\r\n"), "{split}");
    }
}

#[tokio::test]
async fn an_oversized_message_gets_its_close_code_while_it_is_still_being_sent() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "ws = { message_bytes_max = \"8MiB\" }";
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(more));
    rig.wait_eligible(1).await;
    let connect = frame(0x82, &Connect::new(Version::V311, "much").bytes());
    // A message of 16 MB, where 8 MB are allowed.
    let much = [&b"\x82\xff\0\0\0\0\x01\0\0\0\0\0\0\0"[..], &vec![0; 16 << 20]].concat();
    for early in [&b""[..], &connect] {
        let stream = TcpStream::connect(rig.addr("ws")).await.unwrap();
        let (mut reader, mut writer) = stream.into_split();
        let request = [REQUEST.as_bytes(), early, &much].concat();
        let writing = async {
            // The server closes before everything is written.
            writer.write_all(&request).await.ok();
        };
        let mut response = Vec::new();
        let reading = async {
            let is_why = |four: &[u8]| four[0] == 0x88 && four[2..] == 1009_u16.to_be_bytes();
            while !response.windows(4).any(is_why) {
                assert_ne!(
                    wait::within("more bytes", reader.read_buf(&mut response)).await.unwrap(),
                    0
                );
            }
        };
        tokio::join!(writing, reading);
    }
}

#[tokio::test]
async fn a_flood_of_empty_frames_does_not_block_other_clients() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(""));
    rig.wait_eligible(1).await;
    let nothing = frame(0x82, b"").repeat(10_000);
    let refused = REQUEST.replace("/mqtt", "/none");
    let mut floods = tokio::task::JoinSet::new();
    for request in [REQUEST, &refused, REQUEST, &refused] {
        let mut stream = TcpStream::connect(rig.addr("ws")).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let nothing = nothing.clone();
        floods.spawn(async move { while stream.write_all(&nothing).await.is_ok() {} });
    }
    for version in [Version::V311, Version::V5] {
        let client = Client::connect(&dialer(&rig), &Connect::new(version, "honest")).await;
        client.unwrap();
    }
    floods.abort_all();
}

#[tokio::test]
async fn a_client_over_the_address_limit_behind_a_balancer_gets_status_429() {
    let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
    let more = "max_connections_per_address = 1\ntrust_forwarded = { from = [\"127.0.0.1\"] }";
    let rig = Rig::start_with(&[broker.addr()], "", "", &listener(more));
    let from =
        |client: &str| REQUEST.replace("Host:", &format!("X-Forwarded-For: {client}\r\nHost:"));
    let mut first = TcpStream::connect(rig.addr("ws")).await.unwrap();
    first.write_all(from("192.0.2.1").as_bytes()).await.unwrap();
    wait::within("a reply", first.read_exact(&mut [0; 12])).await.unwrap();
    let second = send_and_read(rig.addr("ws"), from("192.0.2.1").as_bytes()).await;
    assert!(second.starts_with(b"HTTP/1.1 429 "), "{}", String::from_utf8_lossy(&second));
}
