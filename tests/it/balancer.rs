//! Clients behind a load balancer that sends PROXY headers.

use crate::rig::Rig;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{self, Connect, Version};
use crate::support::wait;
use std::net::SocketAddr;
use tidegate_wire::proxy_protocol::{decode, tlv};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// A PROXY v2 header from 192.0.2.7:4000 to 198.51.100.1:8883, with these TLVs.
fn v2(tlvs: &[u8]) -> Vec<u8> {
    let length = u16::try_from(12 + tlvs.len()).unwrap().to_be_bytes();
    let addresses = [192, 0, 2, 7, 198, 51, 100, 1, 0x0f, 0xa0, 0x22, 0xb3];
    [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11"[..], &length, &addresses, tlvs].concat()
}

/// The PROXY header that the broker received on this connection.
async fn received_header(broker: &FakeBroker, connection: usize, connect: &[u8]) -> Vec<u8> {
    let bytes = broker.wait_received(connection, connect.len() + 16).await;
    let header = packet::proxy_header_length(&bytes).unwrap();
    assert_eq!(&bytes[header..], connect);
    bytes[..header].to_vec()
}

async fn start(listener: &str) -> (Rig, FakeBroker) {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let broker = FakeBroker::start(any, Script::Serve).await.unwrap();
    let listener = format!("accept_proxy = {{ from = [\"127.0.0.1\"] }}\n{listener}");
    let rig = Rig::start(&[broker.addr()], &listener, "proxy_protocol = \"v2\"");
    rig.wait_eligible(1).await;
    broker.wait_probed().await;
    (rig, broker)
}

#[tokio::test]
async fn the_client_that_a_balancer_names_is_the_one_that_the_broker_sees() {
    let (rig, broker) = start("").await;
    let connect = Connect::new(Version::V311, "behind").bytes();
    // A verified client certificate, and the VPC endpoint id that AWS adds.
    let ssl = [&[5, 0, 0, 0, 0, tlv::SSL_CN, 0, 5][..], b"meter"].concat();
    let mut tlvs = vec![tlv::SSL, 0, u8::try_from(ssl.len()).unwrap()];
    tlvs.extend(&ssl);
    tlvs.extend(b"\xea\x00\x03\x01vp");
    for (header, source) in [
        (v2(&tlvs), "192.0.2.7:4000"),
        (b"PROXY TCP6 2001:db8::7 2001:db8::1 4000 1883\r\n".to_vec(), "[2001:db8::7]:4000"),
    ] {
        let before = broker.accepted();
        let mut stream = TcpStream::connect(rig.addr("mqtt")).await.unwrap();
        // The pieces do not match the boundary between header and CONNECT.
        let bytes = [&header[..], &connect].concat();
        for piece in bytes.chunks(11) {
            stream.write_all(piece).await.unwrap();
            tokio::task::yield_now().await;
        }
        let connack = packet::read(&mut stream).await.unwrap().unwrap();
        assert_eq!(connack.connack_code().unwrap(), 0);
        let forwarded = received_header(&broker, before, &connect).await;
        let decoded = decode(&forwarded, 1000).unwrap().value().unwrap();
        assert_eq!(decoded.addresses.unwrap().0, source.parse().unwrap());
        if header.starts_with(b"\r") {
            assert_eq!(decoded.tlvs.ssl().unwrap().verified_common_name(), Some("meter"));
            assert_eq!(decoded.tlvs.find(0xea), Some(&b"\x01vp"[..]));
        }
        let (_, clients) = rig.get("/api/v1/clients").await;
        assert!(clients.contains(source), "{clients}");
    }
}

#[tokio::test]
async fn a_hello_in_the_segment_of_the_header_is_processed() {
    let (rig, _broker) = start("").await;
    let stream = TcpStream::connect(rig.addr("mqtts")).await.unwrap();
    let name = "localhost".try_into().unwrap();
    let mut tls = rustls::ClientConnection::new(rig.authority.client_config(), name).unwrap();
    let mut first = v2(b"");
    tls.write_tls(&mut first).unwrap();
    let mut stream = stream;
    stream.write_all(&first).await.unwrap();
    let mut reply = [0; 6];
    wait::within("a reply", stream.read_exact(&mut reply)).await.unwrap();
    assert_eq!((reply[0], reply[5]), (22, 2));
}

#[tokio::test]
async fn clients_behind_a_balancer_are_counted_one_by_one() {
    let (rig, _broker) = start("max_connections_per_address = 1").await;
    let connect = Connect::new(Version::V311, "behind").bytes();
    let mut open = Vec::new();
    for (source, is_served) in [("192.0.2.1", true), ("192.0.2.2", true), ("192.0.2.1", false)] {
        let mut stream = TcpStream::connect(rig.addr("mqtt")).await.unwrap();
        let header = format!("PROXY TCP4 {source} 192.0.2.9 4000 1883\r\n");
        let bytes = [header.as_bytes(), &connect].concat();
        stream.write_all(&bytes).await.unwrap();
        let connack = packet::read(&mut stream).await;
        let is_accepted =
            matches!(connack, Ok(Some(connack)) if connack.connack_code().unwrap() == 0);
        assert_eq!(is_accepted, is_served, "{source}");
        open.push(stream);
    }
    rig.wait_closed("mqtt", "address_limit", 1.0).await;
}

#[tokio::test]
async fn a_balancer_must_send_a_proxy_header_and_other_peers_must_not() {
    let (rig, broker) = start("").await;
    let connect = Connect::new(Version::V311, "behind").bytes();
    let line = b"PROXY TCP4 192.0.2.1 192.0.2.9 4000 1883\r\n";
    let accepted = broker.accepted();
    let wrong_sum = v2(b"\x03\x00\x04abcd");
    for (from, bytes, reason) in [
        ("127.0.0.1", &connect[..], "proxy_header"),
        ("127.0.0.1", b"PROXY TCP4 192.0.2.1\r\n", "proxy_header"),
        ("127.0.0.1", b"PROXY TCP4 192.0.2", "proxy_header"),
        ("127.0.0.1", &wrong_sum, "proxy_header"),
        ("127.0.0.2", line, "not_mqtt"),
    ] {
        let closed =
            format!("tidegate_connections_closed_total{{listener=\"mqtt\",reason=\"{reason}\"}}");
        let before = rig.metric(&closed).await;
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
        let mut stream = socket.connect(rig.addr("mqtt")).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        rig.wait_metric(&closed, |count| count > before).await;
    }
    assert_eq!(broker.accepted(), accepted, "no broker heard of them");
}

/// The balancer terminates the client's TLS, or forwards it.
#[tokio::test]
async fn the_client_identity_comes_from_where_tls_is_terminated() {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let broker = FakeBroker::start(any, Script::Serve).await.unwrap();
    let edge = r#"
[[listeners]]
name = "edge"
bind = "127.0.0.1:0"
tls = { cert = "server.crt", key = "server.key", client_ca = "ca.crt" }
accept_proxy = { from = ["127.0.0.1"] }
mqtt = { rewrite = { username = "{cn}" } }"#;
    let rig = Rig::start_with(&[broker.addr()], "", "proxy_protocol = \"v2\"", edge);
    rig.wait_eligible(1).await;
    broker.wait_probed().await;
    let terminated = [&[5, 0, 0, 0, 0, tlv::SSL_CN, 0, 5][..], b"meter"].concat();
    // HAProxy in TCP mode with `send-proxy-v2-ssl-cn`: no TLS and no certificate.
    let passed_on = vec![0, 0, 0, 0, 1];
    for (ssl, common_name) in [(terminated, "meter"), (passed_on, "device")] {
        let mut tlvs = vec![tlv::SSL, 0, u8::try_from(ssl.len()).unwrap()];
        tlvs.extend(&ssl);
        let mut stream = TcpStream::connect(rig.addr("edge")).await.unwrap();
        stream.write_all(&v2(&tlvs)).await.unwrap();
        let identity = rig.authority.client("device");
        let client = rig.authority.client_config_with(&identity);
        let connector = tokio_rustls::TlsConnector::from(client);
        let name = "localhost".try_into().unwrap();
        let mut tls_stream = connector.connect(name, stream).await.unwrap();
        let connect = Connect::new(Version::V311, "behind").bytes();
        tls_stream.write_all(&connect).await.unwrap();
        assert_eq!(wait::within("more bytes", tls_stream.read_u8()).await.unwrap(), 0x20);
        let bytes = broker.wait_received(broker.accepted() - 1, connect.len() + 16).await;
        assert!(bytes.ends_with(common_name.as_bytes()), "the user name");
        let decoded = decode(&bytes, 1000).unwrap().value().unwrap();
        let verified = decoded.tlvs.ssl().and_then(|ssl| ssl.verified_common_name());
        assert_eq!(verified, Some(common_name));
    }
}
