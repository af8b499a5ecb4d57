//! The cost of the data path, in units that are the same on any machine: allocations per message
//! and heap bytes per connection. scripts/bench.sh measures time, and scripts/test.sh counts system
//! calls.
//!
//! A binary of its own, because its allocator counts for the whole process: the instance runs in
//! it, clients and brokers are plain sockets that the test's thread reads and writes in turn, and
//! allocate nothing.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "helpers of tests may fail as tests do, and say what they measured"
)]

#[path = "it/rig.rs"]
#[expect(dead_code, reason = "only a part of the rig is needed")]
mod rig;
#[path = "support/mod.rs"]
mod support;
#[path = "../examples/loadgen/bench/tls.rs"]
#[expect(dead_code, reason = "this test uses neither resumption nor DISCONNECT")]
mod tls;

use rig::Rig;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use std::alloc::System;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The counters are process-wide, so only one test runs at a time.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

const PUBLISH_PAYLOAD: usize = 64;
const MESSAGES: usize = 200;
const MESSAGE_SAMPLES_MAX: usize = 50;
/// Timers and the admin thread may allocate meanwhile; one allocation per hundred messages counts
/// as none per message.
const STRAY_ALLOCATIONS_MAX: usize = MESSAGES / 100;
const CONNECTIONS: usize = 500;
/// This process has all four sockets of each connection. The instance raises the soft limit to the
/// hard one, and keeps a reserve.
const DESCRIPTORS: u64 = 4 * CONNECTIONS as u64 + 300;
/// Heap that other threads may take meanwhile.
const STRAY_BYTES_MAX: usize = 8192;
/// Only reached on a failure.
const READ_TIMEOUT: Duration = support::wait::DEADLINE;
/// rustls 0.23 allocates for each record that it seals, and copies each that it opens into a `Vec`;
/// a round trip is two records at the client, which is in this process, and two at the instance.
/// tidegate itself allocates nothing, with TLS too.
const TLS_ALLOCATIONS_PER_MESSAGE: usize = 4;
/// Heap bytes of a joined connection: its session and its entry in the registry. The measured value
/// (506) plus 10 %.
const PLAIN_BYTES_MAX: usize = 556;
/// Heap bytes of a joined connection with TLS, including rustls' state (measured: 2810).
const TLS_BYTES_MAX: usize = 3090;

fn allocations() -> usize {
    let stats = ALLOCATOR.stats();
    stats.allocations + stats.reallocations
}

fn live_bytes() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// An instance in front of one broker, and the thread that plays both ends.
struct Fixture {
    rig: Rig,
    broker: TcpListener,
    runtime: tokio::runtime::Runtime,
    buffer: Vec<u8>,
}

/// One connection through the instance.
struct Connection {
    client: Client,
    broker: TcpStream,
}

struct Client {
    socket: TcpStream,
    tls: Option<Box<tls::Tls>>,
    plain: Vec<u8>,
    sealed: Vec<u8>,
}

impl Fixture {
    fn new() -> Self {
        let broker = TcpListener::bind("127.0.0.1:0").unwrap();
        // The check of the memory reads files every second, and the counters cannot tell its
        // allocations from those of a message.
        let more = "[limits]\nmemory = \"off\"";
        let rig = Rig::start_on(1, &[broker.local_addr().unwrap()], "", "join_rate = 0", more);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(rig.wait_eligible(1));
        Self { rig, broker, runtime, buffer: vec![0; 64 * 1024] }
    }

    fn open(&mut self, config: Option<&std::sync::Arc<rustls::ClientConfig>>) -> Connection {
        let addr: SocketAddr = self.rig.addr(if config.is_some() { "mqtts" } else { "mqtt" });
        let mut client = Client {
            socket: TcpStream::connect(addr).unwrap(),
            tls: config.map(|config| Box::new(tls::Tls::new(config).unwrap())),
            plain: Vec::with_capacity(8192),
            sealed: Vec::with_capacity(8192),
        };
        client.socket.set_nodelay(true).unwrap();
        client.socket.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        // MQTT 3.1.1, clean, keep-alive 600 s, client id "cost". The will costs nothing without holds.
        let connect = b"\x10\x16\x00\x04MQTT\x04\x06\x02\x58\x00\x04cost\x00\x01t\x00\x01w";
        client.handshake(&mut self.buffer);
        client.send(connect);
        let mut broker = self.accept(connect);
        broker.set_nodelay(true).unwrap();
        broker.write_all(b"\x20\x02\x00\x00").unwrap();
        client.expect_received(b"\x20\x02\x00\x00", &mut self.buffer);
        Connection { client, broker }
    }

    /// Accepts the connection that starts with these bytes, and skips probes.
    fn accept(&self, first: &[u8]) -> TcpStream {
        loop {
            let (mut broker, _) = self.broker.accept().unwrap();
            broker.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
            let mut got = vec![0; first.len()];
            if broker.read_exact(&mut got).is_ok() && got == first {
                return broker;
            }
        }
    }

    fn wait_for_connections(&self, count: u64) {
        let read = async || self.rig.connections().await;
        self.runtime.block_on(support::wait::for_value("connections", read, |now| *now == [count]));
    }
}

impl Client {
    fn handshake(&mut self, buffer: &mut [u8]) {
        let Some(tls) = &mut self.tls else { return };
        let mut length = 0;
        loop {
            self.sealed.clear();
            let progress =
                tls.feed(&mut buffer[..length], &mut self.plain, &mut self.sealed).unwrap();
            self.socket.write_all(&self.sealed).unwrap();
            if progress.established {
                return;
            }
            let kept = tls.partial().len();
            buffer[..kept].copy_from_slice(tls.partial());
            length = kept + self.socket.read(&mut buffer[kept..]).unwrap();
            assert!(length > kept, "closed in the handshake");
        }
    }

    fn send(&mut self, data: &[u8]) {
        match &mut self.tls {
            None => self.socket.write_all(data).unwrap(),
            Some(tls) => {
                self.sealed.clear();
                tls.seal(data, &mut self.sealed).unwrap();
                self.socket.write_all(&self.sealed).unwrap();
            }
        }
    }

    fn expect_received(&mut self, expected: &[u8], buffer: &mut [u8]) {
        self.plain.clear();
        while self.plain.len() < expected.len() {
            let Some(tls) = &mut self.tls else {
                let length = self.socket.read(buffer).unwrap();
                assert!(length > 0, "closed");
                self.plain.extend_from_slice(&buffer[..length]);
                continue;
            };
            let kept = tls.partial().len();
            buffer[..kept].copy_from_slice(tls.partial());
            let length = self.socket.read(&mut buffer[kept..]).unwrap();
            assert!(length > 0, "closed");
            self.sealed.clear();
            tls.feed(&mut buffer[..kept + length], &mut self.plain, &mut self.sealed).unwrap();
        }
        assert_eq!(self.plain, expected);
    }
}

impl Connection {
    fn expect_at_broker(&mut self, expected: &[u8], buffer: &mut [u8]) {
        self.broker.read_exact(&mut buffer[..expected.len()]).unwrap();
        assert_eq!(&buffer[..expected.len()], expected);
    }

    /// PUBLISH and PUBACK.
    fn round_trip(&mut self, publish: &[u8], buffer: &mut [u8]) {
        self.client.send(publish);
        self.expect_at_broker(publish, buffer);
        self.broker.write_all(b"\x40\x02\x00\x01").unwrap();
        self.client.expect_received(b"\x40\x02\x00\x01", buffer);
    }

    /// Closes both ends. The client keeps its TLS state, so that only the relay's memory is freed.
    fn close(&self) {
        self.client.socket.shutdown(Shutdown::Both).unwrap();
        self.broker.shutdown(Shutdown::Both).unwrap();
    }
}

fn publish(payload: usize) -> Vec<u8> {
    let remaining = 2 + 1 + 2 + payload;
    let mut packet = vec![0x32];
    if remaining < 128 {
        packet.push(u8::try_from(remaining).unwrap());
    } else {
        packet.push(u8::try_from(remaining % 128).unwrap() | 0x80);
        packet.push(u8::try_from(remaining / 128).unwrap());
    }
    packet.extend(b"\x00\x01t\x00\x01");
    packet.resize(packet.len() + payload, b'x');
    packet
}

fn messages_do_not_allocate(config: Option<&std::sync::Arc<rustls::ClientConfig>>) {
    let mut fixture = Fixture::new();
    let mut connection = fixture.open(config);
    let publish = publish(PUBLISH_PAYLOAD);
    for _ in 0..100 {
        connection.round_trip(&publish, &mut fixture.buffer);
    }
    let known = config.map_or(0, |_| TLS_ALLOCATIONS_PER_MESSAGE * MESSAGES);
    // The smallest sample counts: on a busy machine, the periodic work of other threads falls into
    // some of them.
    let mut samples = Vec::with_capacity(MESSAGE_SAMPLES_MAX);
    while samples.iter().all(|during| *during > known + STRAY_ALLOCATIONS_MAX) {
        assert!(
            samples.len() < MESSAGE_SAMPLES_MAX,
            "{samples:?} allocations during {MESSAGES} messages"
        );
        let before = allocations();
        for _ in 0..MESSAGES {
            connection.round_trip(&publish, &mut fixture.buffer);
        }
        samples.push(allocations() - before);
    }
    println!("{samples:?} allocations during {MESSAGES} messages");
}

/// Checks the heap bytes of one connection. One good sample of several counts: a shared table that
/// happens to grow adds 45 bytes per connection, and on a busy machine the periodic work of other
/// threads falls into some samples.
fn assert_idle_bytes(config: Option<&std::sync::Arc<rustls::ClientConfig>>, bytes_max: usize) {
    const SAMPLES_MAX: usize = 10;
    let mut samples = Vec::new();
    while samples.iter().all(|(held, left)| *held > bytes_max || *left > held / 50) {
        assert!(
            samples.len() < SAMPLES_MAX,
            "{samples:?} heap bytes per idle connection (at most {bytes_max}), and left behind by a burst"
        );
        samples.push(measure_idle_bytes(config));
    }
}

/// Returns the heap bytes of one connection, and those that a burst leaves behind.
fn measure_idle_bytes(config: Option<&std::sync::Arc<rustls::ClientConfig>>) -> (usize, usize) {
    let mut fixture = Fixture::new();
    // Warm-up: one-time allocations, and the growth of the tables.
    let warm: Vec<Connection> = (0..CONNECTIONS).map(|_| fixture.open(config)).collect();
    warm.iter().for_each(Connection::close);
    fixture.wait_for_connections(0);
    drop(warm);
    let none = live_bytes();

    let mut connections: Vec<Connection> = (0..CONNECTIONS).map(|_| fixture.open(config)).collect();
    fixture.wait_for_connections(CONNECTIONS as u64);
    let open = live_bytes();
    let publish = publish(4096);
    for connection in &mut connections {
        connection.round_trip(&publish, &mut fixture.buffer);
    }
    let after_burst = live_bytes();
    connections.iter().for_each(Connection::close);
    fixture.wait_for_connections(0);
    let closed = live_bytes();
    drop(connections);
    // The most recently closed connections are kept for `tidegate why`.
    let remembered = live_bytes().saturating_sub(none) / CONNECTIONS;
    let held = open.saturating_sub(closed) / CONNECTIONS + remembered;
    let left = after_burst.saturating_sub(open).saturating_sub(STRAY_BYTES_MAX) / CONNECTIONS;
    println!(
        "{held} heap bytes per idle connection, {left} more after a burst, {remembered} after its end"
    );
    assert!(held > 300, "{held} bytes per connection: not measured");
    (held, left)
}

#[test]
fn a_message_allocates_nothing() {
    let _guard = ONE_AT_A_TIME.lock();
    messages_do_not_allocate(None);
}

#[test]
fn a_message_in_tls_allocates_only_in_rustls() {
    let _guard = ONE_AT_A_TIME.lock();
    messages_do_not_allocate(Some(&tls::config(&tls::TlsOptions::default()).unwrap()));
}

#[test]
#[ignore = "depends on real time"]
fn an_idle_connection_is_small_after_a_burst_too() {
    if support::machine::lacks_descriptors(DESCRIPTORS) {
        return;
    }
    let _guard = ONE_AT_A_TIME.lock();
    assert_idle_bytes(None, PLAIN_BYTES_MAX);
}

#[test]
#[ignore = "depends on real time"]
fn an_idle_connection_in_tls_is_small_after_a_burst_too() {
    if support::machine::lacks_descriptors(DESCRIPTORS) {
        return;
    }
    let _guard = ONE_AT_A_TIME.lock();
    assert_idle_bytes(Some(&tls::config(&tls::TlsOptions::default()).unwrap()), TLS_BYTES_MAX);
}
