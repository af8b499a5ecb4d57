//! A WebSocket message from tidegate holds exactly one MQTT packet, for clients and for brokers.

use crate::manual_broker::any;
use crate::rig::{get, metric};
use crate::running::{RunningBinary, free_port};
use crate::support::certs::Folder;
use crate::support::packet::{Connect, Version, connack, publish};
use crate::support::wait::{self, DEADLINE};
use futures_util::{SinkExt as _, StreamExt as _};
use rustix::process::{Pid, Signal, kill_process};
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::ClientRequestBuilder;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::protocol::Message;

const READ_BYTES: usize = 32 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Tcp,
    Ws,
}

/// The transports of client and broker with which tidegate writes frames.
const PATHS: [(Transport, Transport); 3] = [
    (Transport::Ws, Transport::Tcp),
    (Transport::Tcp, Transport::Ws),
    (Transport::Ws, Transport::Ws),
];

async fn in_time<T>(what: &str, operation: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, operation).await.expect(what)
}

/// A client or a broker.
enum Peer {
    Tcp(TcpStream),
    Ws(Box<WebSocketStream<TcpStream>>),
}

impl Peer {
    /// Sends the bytes in one write, and in one message.
    async fn send(&mut self, bytes: &[u8]) {
        match self {
            Self::Tcp(stream) => in_time("a write", stream.write_all(bytes)).await.unwrap(),
            Self::Ws(socket) => {
                in_time("a write", socket.send(Message::binary(bytes.to_vec()))).await.unwrap();
            }
        }
    }

    /// Receives these bytes, and over a WebSocket in these messages.
    async fn expect(&mut self, messages: &[impl AsRef<[u8]>]) {
        for (number, expected) in messages.iter().map(AsRef::as_ref).enumerate() {
            let received = self.receive(expected.len()).await;
            assert_eq!(received.len(), expected.len(), "the length of message {number}");
            assert_eq!(received, expected, "message {number}");
        }
    }

    /// Waits until these bytes have arrived as the end of an incomplete frame, and reads nothing.
    async fn expect_begun(&self, begun: &[u8]) {
        let Self::Ws(socket) = self else { panic!("no WebSocket") };
        wait::until_async("the beginning of a message", async || {
            let mut bytes = vec![0; 2 * READ_BYTES];
            let length = socket.get_ref().peek(&mut bytes).await.unwrap();
            bytes[..length].ends_with(begun)
        })
        .await;
    }

    fn websocket(&mut self) -> &mut WebSocketStream<TcpStream> {
        let Self::Ws(socket) = self else { panic!("no WebSocket") };
        socket
    }

    /// The next message, or `tcp_bytes` without a WebSocket.
    async fn receive(&mut self, tcp_bytes: usize) -> Vec<u8> {
        match self {
            Self::Tcp(stream) => {
                let mut bytes = vec![0; tcp_bytes];
                in_time("more bytes", stream.read_exact(&mut bytes)).await.unwrap();
                bytes
            }
            Self::Ws(socket) => {
                in_time("a message", socket.next()).await.unwrap().unwrap().into_data().to_vec()
            }
        }
    }
}

/// One instance, whose broker the test plays.
struct Site {
    running: RunningBinary,
    file: PathBuf,
    listener: SocketAddr,
    admin: SocketAddr,
    broker: TcpListener,
    path: (Transport, Transport),
    /// What WebSocket clients offer.
    extension: Option<&'static str>,
    _folder: Folder,
}

impl Site {
    async fn start(path: (Transport, Transport)) -> Self {
        let broker = TcpListener::bind(any()).await.unwrap();
        let folder = Folder::new();
        let listener = free_port();
        let admin = free_port();
        let protocol = if path.0 == Transport::Ws { "mqtt-ws" } else { "mqtt" };
        let transport = if path.1 == Transport::Ws { "ws" } else { "tcp" };
        let text = format!(
            "instance = {{ name = 'lb', workers = 1, handover = 'lb.sock' }}\nadmin.bind = '{admin}'\n\
             [[listeners]]\nbind = '{listener}'\nprotocol = '{protocol}'\n\
             [pools.brokers]\nendpoints = ['{}']\ntransport = '{transport}'\n",
            broker.local_addr().unwrap()
        );
        let file = folder.write("lb.toml", &text);
        let running = RunningBinary::start(&file);
        wait::until("it listens", || std::net::TcpStream::connect(admin).is_ok()).await;
        wait::until_async("it is ready", async || get(admin, "/readyz").await.0 == 200).await;
        Self { running, file, listener, admin, broker, path, extension: None, _folder: folder }
    }

    /// Returns a client that has sent `first`, and the broker's end of its connection.
    async fn open(&self, first: &[u8]) -> (Peer, Peer) {
        let stream = TcpStream::connect(self.listener).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut client = match self.path.0 {
            Transport::Tcp => Peer::Tcp(stream),
            Transport::Ws => {
                let uri = format!("ws://{}/mqtt", self.listener).parse().unwrap();
                let request = ClientRequestBuilder::new(uri).with_sub_protocol("mqtt");
                let request = match self.extension {
                    Some(name) => request.with_header("sec-websocket-extensions", name),
                    None => request,
                };
                let upgrade = tokio_tungstenite::client_async(request, stream);
                Peer::Ws(Box::new(in_time("a WebSocket", upgrade).await.unwrap().0))
            }
        };
        client.send(first).await;
        (client, in_time("the broker's connection", self.accept()).await)
    }

    async fn accept(&self) -> Peer {
        let stream = loop {
            let (stream, _) = self.broker.accept().await.unwrap();
            // Health checks send nothing.
            if stream.peek(&mut [0]).await.is_ok_and(|length| length > 0) {
                break stream;
            }
        };
        stream.set_nodelay(true).unwrap();
        if self.path.1 == Transport::Tcp {
            return Peer::Tcp(stream);
        }
        let agree = |_: &Request, mut response: Response| -> Result<Response, ErrorResponse> {
            let protocol = HeaderValue::from_static("mqtt");
            response.headers_mut().insert("sec-websocket-protocol", protocol);
            Ok(response)
        };
        Peer::Ws(Box::new(tokio_tungstenite::accept_hdr_async(stream, agree).await.unwrap()))
    }

    /// Returns a client whose CONNECT the broker has read, and the broker.
    async fn connect(&self, version: Version) -> (Peer, Peer) {
        let connect = Connect::new(version, "device").bytes();
        let (client, mut broker) = self.open(&connect).await;
        broker.expect(&[connect]).await;
        (client, broker)
    }

    async fn join(&self, version: Version) -> (Peer, Peer) {
        let (mut client, mut broker) = self.connect(version).await;
        broker.send(&connack(version, 0)).await;
        client.expect(&[connack(version, 0)]).await;
        (client, broker)
    }

    /// Sends bytes while the process is stopped, so that all of them are there at its first read.
    async fn send_at_once(&self, sender: &mut Peer, bytes: &[u8]) {
        let id = self.running.id();
        let pid = Pid::from_raw(i32::try_from(id).unwrap()).unwrap();
        kill_process(pid, Signal::STOP).unwrap();
        wait::until("all threads have stopped", || {
            std::fs::read_dir(format!("/proc/{id}/task")).unwrap().all(|thread| {
                let status = std::fs::read_to_string(thread.unwrap().path().join("status"));
                status.is_ok_and(|status| status.contains("T (stopped)"))
            })
        })
        .await;
        sender.send(bytes).await;
        kill_process(pid, Signal::CONT).unwrap();
    }
}

/// Packets with one and with two bytes of length, of about 130 bytes on average.
fn burst(version: Version, count: usize) -> Vec<Vec<u8>> {
    let payload_bytes = (0..count).map(|number| number * 37 % 251);
    payload_bytes.map(|bytes| publish(version, "a", &vec![b'x'; bytes], 0, 0)).collect()
}

#[tokio::test]
async fn packets_that_arrive_together_get_a_message_each_from_the_connect_on() {
    for path in PATHS {
        let site = Site::start(path).await;
        for version in Version::ALL {
            let packets = burst(version, 20);
            let connect = Connect::new(version, "device").bytes();
            let with_connect = [&[connect], &packets[..]].concat();
            let with_connack = [&[connack(version, 0)], &packets[..]].concat();
            let (mut client, mut broker) = site.open(&with_connect.concat()).await;
            broker.expect(&with_connect[..1]).await;
            broker.send(&with_connack.concat()).await;
            client.expect(&with_connack).await;
            broker.expect(&packets).await;

            client.send(&packets.concat()).await;
            broker.expect(&packets).await;
            broker.send(&packets.concat()).await;
            client.expect(&packets).await;
        }
    }
}

#[tokio::test]
async fn a_burst_that_is_larger_than_one_read_has_no_split_packet() {
    let packets = burst(Version::V311, 300);
    assert!(packets.concat().len() > READ_BYTES);
    for path in PATHS {
        let site = Site::start(path).await;
        let (mut client, mut broker) = site.connect(Version::V311).await;
        let with_connack = [&[connack(Version::V311, 0)], &packets[..]].concat();
        site.send_at_once(&mut broker, &with_connack.concat()).await;
        client.expect(&with_connack).await;

        let (mut client, mut broker) = site.join(Version::V311).await;
        site.send_at_once(&mut broker, &packets.concat()).await;
        client.expect(&packets).await;
        site.send_at_once(&mut client, &packets.concat()).await;
        broker.expect(&packets).await;
    }
}

#[tokio::test]
async fn a_full_read_does_not_wait_for_the_rest_of_its_last_packet() {
    let site = Site::start((Transport::Ws, Transport::Tcp)).await;
    let packet = publish(Version::V311, "a", &vec![b'x'; 20_000], 0, 0);
    let (begun, rest) = packet.split_at(READ_BYTES - packet.len());
    let (mut client, mut broker) = site.join(Version::V311).await;
    site.send_at_once(&mut broker, &[&packet, begun].concat()).await;
    client.expect_begun(begun).await;
    broker.send(&[rest, b"\xd0\0"].concat()).await;
    client.expect(&[&packet[..], &packet, b"\xd0\0"]).await;
}

#[tokio::test]
async fn a_packet_that_is_larger_than_one_read_is_one_message() {
    for path in PATHS {
        let site = Site::start(path).await;
        let (mut client, mut broker) = site.join(Version::V311).await;
        for payload_bytes in [40_000, 200_000] {
            let packet = publish(Version::V311, "a", &vec![b'x'; payload_bytes], 0, 0);
            let packets = [packet, b"\xc0\0".to_vec()];
            let stream = packets.concat();
            tokio::join!(client.send(&stream), broker.expect(&packets));
            tokio::join!(broker.send(&stream), client.expect(&packets));
        }
    }
}

#[tokio::test]
async fn a_first_ping_inside_a_packet_is_answered_after_it() {
    let site = Site::start((Transport::Ws, Transport::Tcp)).await;
    let packet = publish(Version::V311, "a", &[b'x'; 100], 0, 0);
    let (mut client, mut broker) = site.join(Version::V311).await;
    broker.send(&packet[..50]).await;
    client.expect_begun(&packet[..50]).await;
    client.websocket().send(Message::Ping("a".into())).await.unwrap();
    client.send(b"\xc0\0").await;
    broker.expect(&[b"\xc0\0"]).await;
    broker.send(&packet[50..]).await;
    client.expect(&[packet]).await;
    let pong = in_time("a pong", client.websocket().next()).await;
    assert_eq!(pong.unwrap().unwrap(), Message::Pong("a".into()));
}

#[tokio::test]
async fn a_client_that_has_pinged_or_offered_an_extension_gets_pongs_inside_a_packet() {
    async fn ping(client: &mut Peer) {
        client.websocket().send(Message::Ping("a".into())).await.unwrap();
        let pong = in_time("a pong", client.websocket().next()).await;
        assert_eq!(pong.unwrap().unwrap(), Message::Pong("a".into()));
    }
    let mut site = Site::start((Transport::Ws, Transport::Tcp)).await;
    let mut pinging = site.join(Version::V311).await;
    ping(&mut pinging.0).await;
    site.extension = Some("permessage-deflate");
    let offering = site.join(Version::V311).await;
    let new = RunningBinary::start_with_log(&site.file, &site.file.with_extension("new"));
    wait::until("the old process has ended", || site.running.ended().is_some()).await;
    site.running = new;
    let packet = publish(Version::V311, "a", &[b'x'; 100], 0, 0);
    for (mut client, mut broker) in [pinging, offering] {
        for part in packet[..100].chunks(25) {
            broker.send(part).await;
            client.expect_begun(part).await;
            ping(&mut client).await;
        }
        broker.send(&packet[100..]).await;
        client.expect(&[&packet]).await;
    }
}

#[tokio::test]
async fn a_peer_that_does_not_read_takes_the_buffer_of_one_read_whatever_the_size_of_its_packets() {
    /// The headers of three masked frames.
    const HEADERS_BYTES: usize = 3 * 8;
    for path in PATHS {
        let site = Site::start(path).await;
        let held = async || metric(site.admin, "tidegate_buffers_held_bytes").await;
        for payload_bytes in [17_000, 21_000, 26_000, 30_000, 32_000] {
            let (client, broker) = site.join(Version::V311).await;
            let (mut sender, slow) =
                if path.0 == Transport::Ws { (broker, client) } else { (client, broker) };
            let packets = publish(Version::V311, "a", &vec![b'x'; payload_bytes], 0, 0).repeat(50);
            let flood = async {
                loop {
                    sender.send(&packets).await;
                }
            };
            let bytes = tokio::select! {
                bytes = wait::for_value("buffered bytes", held, |bytes| *bytes > 0.0) => bytes,
                () = flood => unreachable!(),
            };
            let bytes_max = f64::from(u32::try_from(READ_BYTES + HEADERS_BYTES).unwrap());
            assert!(bytes <= bytes_max, "{bytes} for {payload_bytes} on {path:?}");
            drop((sender, slow));
            wait::for_value("no buffered bytes", held, |bytes| *bytes == 0.0).await;
        }
    }
}

#[tokio::test]
async fn an_upgrade_inside_a_packet_or_its_fixed_header_keeps_it_one_message() {
    let mut site = Site::start((Transport::Ws, Transport::Ws)).await;
    let (mut in_header, mut in_body) = (Vec::new(), Vec::new());
    for version in [Version::V311, Version::V5] {
        // Its payload looks like packets, too.
        let packet = publish(version, "a", &b"\xc0\0".repeat(100), 0, 0);
        for cut in [1, 2, 3, packet.len() - 10] {
            let (mut client, mut broker) = site.join(version).await;
            let begun = [b"\xc0\0", &packet[..cut]].concat();
            client.send(&begun).await;
            broker.expect(&[b"\xc0\0"]).await;
            broker.send(&begun).await;
            client.expect(&[b"\xc0\0"]).await;
            let halted = if cut < 3 { &mut in_header } else { &mut in_body };
            halted.push((client, broker, packet.clone(), cut));
        }
    }
    let new = RunningBinary::start_with_log(&site.file, &site.file.with_extension("new"));
    let log = site.file.with_extension("log");
    wait::until("connections have moved", || {
        std::fs::read_to_string(&log).unwrap().contains("connections moved")
    })
    .await;
    // A connection moves once the length of its packet is known.
    for (client, broker, packet, cut) in &mut in_header {
        client.send(&packet[*cut..5]).await;
        broker.send(&packet[*cut..5]).await;
        *cut = 5;
    }
    wait::until("the old process has ended", || site.running.ended().is_some()).await;
    site.running = new;
    for (mut client, mut broker, packet, cut) in in_header.into_iter().chain(in_body) {
        let rest = [&packet[cut..], &packet].concat();
        client.send(&rest).await;
        broker.expect(&[&packet, &packet]).await;
        broker.send(&rest).await;
        client.expect(&[&packet, &packet]).await;
    }
}

#[tokio::test]
async fn bytes_that_are_not_mqtt_are_forwarded() {
    let site = Site::start((Transport::Ws, Transport::Ws)).await;
    let (mut client, mut broker) = site.join(Version::V5).await;
    for messages in [&[&b"\xc0\0"[..], b"\x30\xff\xff\xff\xff\xc0\0"][..], &[b"and more"]] {
        client.send(&messages.concat()).await;
        broker.expect(messages).await;
        broker.send(&messages.concat()).await;
        client.expect(messages).await;
    }
}
