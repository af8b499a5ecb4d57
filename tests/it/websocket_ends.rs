//! What a broker with `transport = "ws"` gets last. EMQX drops the packets that arrive together
//! with a close frame, and can drop a DISCONNECT that the end of the stream follows at once.

use crate::manual_broker::{CONNACK, any, reset};
use crate::planned_close::hold;
use crate::rig::{Rig, http_request};
use crate::support::packet::{Connect, Version, connack, publish};
use crate::support::wait::within;
use crate::websocket::{REQUEST, frame};
use futures_util::{SinkExt as _, StreamExt as _};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::protocol::Message;

const DISCONNECT: &[u8] = &[0xe0, 0];
const WS_LISTENER: &str =
    "[[listeners]]\nname = \"ws\"\nbind = \"127.0.0.1:0\"\nprotocol = \"mqtt-ws\"";

struct Setup {
    broker: TcpListener,
    rig: Rig,
}

impl Setup {
    async fn start() -> Self {
        Self::start_with("").await
    }

    async fn holding() -> Self {
        Self::start_with(&hold("1m")).await
    }

    async fn start_with(tables: &str) -> Self {
        let broker = TcpListener::bind(any()).await.unwrap();
        let endpoints = [broker.local_addr().unwrap()];
        let more = format!("{WS_LISTENER}\n[drain]\ndelay = '0s'\ngrace = '0s'\n{tables}");
        Self { broker, rig: Rig::start_with(&endpoints, "", "transport = \"ws\"", &more) }
    }

    /// Returns the client's socket, and the broker's after it has read the CONNECT.
    async fn log_in(
        &self,
        listener: &str,
        bytes: &[u8],
    ) -> (TcpStream, WebSocketStream<TcpStream>) {
        #[expect(clippy::unnecessary_wraps, reason = "the signature is tungstenite's")]
        fn as_mqtt(_: &Request, mut response: Response) -> Result<Response, ErrorResponse> {
            response.headers_mut().insert("sec-websocket-protocol", "mqtt".parse().unwrap());
            Ok(response)
        }
        let mut client = TcpStream::connect(self.rig.addr(listener)).await.unwrap();
        client.write_all(bytes).await.unwrap();
        let mut socket = loop {
            let (stream, _) = within("accept", self.broker.accept()).await.unwrap();
            // Probes send no request.
            if let Ok(socket) = tokio_tungstenite::accept_hdr_async(stream, as_mqtt).await {
                break socket;
            }
        };
        next(&mut socket).await.expect("a CONNECT");
        (client, socket)
    }

    /// Returns the client's socket after the CONNACK, and the broker's.
    async fn join(&self, listener: &str, bytes: &[u8]) -> (TcpStream, WebSocketStream<TcpStream>) {
        let (mut client, mut socket) = self.log_in(listener, bytes).await;
        socket.send(Message::binary(CONNACK)).await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(CONNACK) {
            assert!(within("CONNACK", client.read_buf(&mut received)).await.unwrap() > 0);
        }
        (client, socket)
    }

    async fn join_by_websocket(&self) -> (TcpStream, WebSocketStream<TcpStream>) {
        self.join("ws", &[REQUEST.as_bytes(), &frame(0x82, &connect())].concat()).await
    }
}

fn connect() -> Vec<u8> {
    let will = Some(("state".into(), b"offline".to_vec()));
    Connect { will, keep_alive_s: 0, ..Connect::new(Version::V311, "orderly") }.bytes()
}

fn last_packets() -> Vec<u8> {
    [&publish(Version::V311, "t", b"last", 0, 0), DISCONNECT].concat()
}

/// `None` at the end of the TCP connection.
async fn next(socket: &mut WebSocketStream<TcpStream>) -> Option<Message> {
    let message = async { io::Result::Ok(socket.next().await.and_then(Result::ok)) };
    within("a frame or the end", message).await.unwrap()
}

/// Plays a broker that closes its side after these packets.
async fn assert_ends_with_only(mut socket: WebSocketStream<TcpStream>, packets: &[u8]) {
    let mut received = Vec::new();
    while let Some(message) = next(&mut socket).await {
        assert!(message.is_binary(), "{message:?}");
        received.extend_from_slice(&message.into_data());
        if received == packets {
            socket.get_mut().shutdown().await.unwrap();
        }
    }
    assert_eq!(received, packets);
}

/// Plays a broker that never closes. `began` is before tidegate has sent the DISCONNECT.
async fn assert_has_time_to_close(mut socket: WebSocketStream<TcpStream>, began: Instant) {
    assert_eq!(next(&mut socket).await, Some(Message::binary(DISCONNECT)));
    assert_eq!(next(&mut socket).await, None);
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
}

async fn leave_when_closed(mut client: TcpStream) {
    within("the end", client.read_to_end(&mut Vec::new())).await.unwrap();
}

#[tokio::test]
async fn the_broker_closes_first_after_the_disconnect_of_a_hold() {
    let setup = Setup::holding().await;
    let (client, held) = setup.join("mqtt", &connect()).await;
    setup.rig.post("/api/v1/clients/orderly/kick").await;
    leave_when_closed(client).await;
    setup.rig.wait_closed("mqtt", "kicked", 1.0).await;
    let (connect, began) = (connect(), Instant::now());
    tokio::join!(setup.join("mqtt", &connect), assert_has_time_to_close(held, began));
}

#[tokio::test]
async fn the_broker_closes_first_after_the_disconnect_of_a_client() {
    let setup = Setup::start().await;
    let (mut client, socket) = setup.join_by_websocket().await;
    let began = Instant::now();
    client.write_all(&[frame(0x82, DISCONNECT), frame(0x88, b"")].concat()).await.unwrap();
    tokio::join!(leave_when_closed(client), assert_has_time_to_close(socket, began));
}

#[tokio::test]
async fn the_broker_closes_first_after_the_disconnect_of_a_login_that_its_client_has_left() {
    let setup = Setup::start().await;
    let (client, socket) = setup.log_in("mqtt", &connect()).await;
    let began = Instant::now();
    reset(client);
    assert_has_time_to_close(socket, began).await;
}

#[tokio::test]
async fn a_shutdown_lets_the_broker_close_first_after_the_disconnect_for_a_client() {
    let setup = Setup::start().await;
    let without_will = Connect::new(Version::V5, "orderly").bytes();
    let (mut client, mut socket) = setup.log_in("mqtt", &without_will).await;
    let accepted = connack(Version::V5, 0);
    socket.send(Message::binary(accepted.clone())).await.unwrap();
    within("CONNACK", client.read_exact(&mut vec![0; accepted.len()])).await.unwrap();
    let began = Instant::now();
    setup.rig.drain();
    tokio::join!(leave_when_closed(client), assert_has_time_to_close(socket, began));
}

#[tokio::test]
async fn a_broker_that_does_not_close_after_a_disconnect_is_not_left_waiting() {
    let long = publish(Version::V311, "t", &[0; 10_000], 0, 0);
    // One write hides the DISCONNECT from the relay, and so much data makes it wait for the broker.
    for packets in [last_packets(), [&long, DISCONNECT].concat()] {
        let setup = Setup::start().await;
        let (mut client, mut socket) = setup.join("mqtt", &connect()).await;
        client.write_all(&packets).await.unwrap();
        drop(client);
        // The relay ends while the broker still has its second.
        setup.rig.wait_closed("mqtt", "client_closed", 1.0).await;
        let mut received = Vec::new();
        while let Some(message) = next(&mut socket).await {
            received.extend_from_slice(&message.into_data());
        }
        assert_eq!(received, packets);
    }
}

#[tokio::test]
async fn a_planned_close_sends_a_disconnect_for_a_client_without_a_will() {
    let setup = Setup::start().await;
    let (client, socket) =
        setup.join("mqtt", &Connect::new(Version::V311, "orderly").bytes()).await;
    let began = Instant::now();
    setup.rig.post("/api/v1/clients/orderly/kick").await;
    tokio::join!(leave_when_closed(client), assert_has_time_to_close(socket, began));
}

#[tokio::test]
async fn a_planned_close_keeps_the_will_and_sends_a_close_frame_behind_a_ping() {
    let setup = Setup::start().await;
    let (mut client, mut socket) = setup.join("mqtt", &connect()).await;
    let last = publish(Version::V311, "t", b"last", 0, 0);
    client.write_all(&last).await.unwrap();
    assert_eq!(next(&mut socket).await, Some(Message::binary(last)));
    let began = Instant::now();
    setup.rig.post("/api/v1/clients/orderly/kick").await;
    leave_when_closed(client).await;
    assert!(next(&mut socket).await.unwrap().is_ping());
    assert!(next(&mut socket).await.unwrap().is_close());
    // tungstenite answers the close frame only at its next call, so this broker stays silent.
    let mut rest = Vec::new();
    within("the end", socket.get_mut().read_to_end(&mut rest)).await.unwrap();
    assert_eq!(rest, b"");
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_left_login_waits_for_its_broker_only_within_the_limit_of_connections() {
    let setup = Setup::start_with("[limits]\nmax_connections = 1").await;
    let (client, mut socket) = setup.log_in("mqtt", &connect()).await;
    let began = Instant::now();
    reset(client);
    assert_eq!(next(&mut socket).await, Some(Message::binary(DISCONNECT)));
    assert_eq!(next(&mut socket).await, None);
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}

#[tokio::test]
async fn no_close_frame_follows_the_last_packets_of_a_client() {
    let setup = Setup::start().await;
    let (mut client, socket) = setup.join("mqtt", &connect()).await;
    client.write_all(&last_packets()).await.unwrap();
    drop(client);
    assert_ends_with_only(socket, &last_packets()).await;
}

#[tokio::test]
async fn the_close_frame_of_a_client_is_answered_and_not_passed_on() {
    let setup = Setup::start().await;
    let (mut client, socket) = setup.join_by_websocket().await;
    let frames = [frame(0x82, &last_packets()), frame(0x88, b"\x03\xe8")];
    client.write_all(&frames.concat()).await.unwrap();
    assert_ends_with_only(socket, &last_packets()).await;
    let mut reply = Vec::new();
    within("the end", client.read_to_end(&mut reply)).await.unwrap();
    assert_eq!(reply, b"\x88\x02\x03\xe8");
}

#[tokio::test]
async fn the_last_packets_of_a_client_count_though_its_close_frame_cannot_be_answered() {
    let setup = Setup::start().await;
    // In some rounds the reset arrives before tidegate has read the frames.
    for _ in 0..50 {
        let (mut client, socket) = setup.join_by_websocket().await;
        let frames = [frame(0x82, &last_packets()), frame(0x88, b"")];
        client.write_all(&frames.concat()).await.unwrap();
        reset(client);
        assert_ends_with_only(socket, &last_packets()).await;
    }
}

#[tokio::test]
async fn no_close_frame_follows_the_disconnect_that_cancels_a_held_will() {
    let setup = Setup::holding().await;
    let (mut client, held) = setup.join("mqtt", &connect()).await;
    let (status, body) =
        http_request(setup.rig.admin(), "POST", "/api/v1/clients/orderly/kick").await;
    assert_eq!(status, 200, "{body}");
    within("the end", client.read_to_end(&mut Vec::new())).await.unwrap();
    drop(client);
    setup.rig.wait_closed("mqtt", "kicked", 1.0).await;
    let connect = connect();
    tokio::join!(setup.join("mqtt", &connect), assert_ends_with_only(held, DISCONNECT));
}

#[tokio::test]
async fn a_client_that_has_closed_its_sending_side_gets_what_comes_with_the_brokers_close_frame() {
    let setup = Setup::start().await;
    let (mut client, mut socket) = setup.join("mqtt", &connect()).await;
    client.write_all(&[0xc0, 0]).await.unwrap();
    client.shutdown().await.unwrap();
    let mut received = Vec::new();
    within("the end", socket.get_mut().read_to_end(&mut received)).await.unwrap();
    assert_eq!(received.len(), frame(0x82, &[0xc0, 0]).len(), "{received:02x?}");
    socket.get_mut().write_all(b"\x82\x02\xd0\0\x88\0").await.unwrap();
    let mut reply = Vec::new();
    within("the end", client.read_to_end(&mut reply)).await.unwrap();
    assert_eq!(reply, [0xd0, 0]);
}
