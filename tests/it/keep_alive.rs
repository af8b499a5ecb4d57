//! Clients that sleep stay connected, and so do those that read slowly within their keep-alive,
//! unless the operator has set a timeout.
//!
//! A sleeping client of a listener that sets `tcp_keepalive` serves as the clock: it begins last,
//! and that timeout closes it.

use crate::manual_broker::{CONNACK, ManualBroker, fill, join, join_as};
use crate::rig::Rig;
use crate::support::machine;
use crate::support::packet::{Connect, Version, publish};
use crate::support::wait::{self, within};
use crate::websocket::{REQUEST, frame};
use rustix::process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};
use socket2::{SockFilter, SockRef};
use std::os::fd::AsRawFd as _;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

const PINGREQ: &[u8] = &[0xc0, 0];
const NO_SLACK: &str = "keep_alive_slack = \"0s\"";
const CLOCK: &str =
    "[[listeners]]\nname = \"clock\"\nbind = \"127.0.0.1:0\"\ntcp_keepalive = \"1s\"";

/// The socket drops all that arrives, as a radio that is off does.
pub(crate) fn fall_asleep(socket: &TcpStream) {
    const RETURN: u16 = 6;
    SockRef::from(socket).attach_filter(&[SockFilter::new(RETURN, 0, 0, 0)]).unwrap();
}

pub(crate) fn wake_up(socket: &TcpStream) {
    SockRef::from(socket).detach_filter().unwrap();
}

fn connect(version: Version, keep_alive_s: u16) -> Vec<u8> {
    Connect { keep_alive_s, ..Connect::new(version, "device") }.bytes()
}

/// Sends `hello`, and returns the broker's socket when the client has received `connack`.
async fn greet(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &[u8],
    broker: &ManualBroker,
    connack: &[u8],
) -> TcpStream {
    client.write_all(hello).await.unwrap();
    let mut socket = broker.accept().await;
    socket.write_all(connack).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(connack) {
        assert!(within("CONNACK", client.read_buf(&mut received)).await.unwrap() > 0);
    }
    socket
}

/// Sends `ping` as the client, and expects a PINGREQ at the broker.
async fn assert_connected(
    client: &mut (impl AsyncWrite + Unpin),
    ping: &[u8],
    socket: &mut TcpStream,
) {
    client.write_all(ping).await.unwrap();
    let mut received = [0; 2];
    within("PINGREQ", socket.read_exact(&mut received)).await.unwrap();
    assert_eq!(received, PINGREQ);
}

async fn assert_closed(socket: &mut TcpStream) {
    assert_eq!(within("the end", socket.read(&mut [0])).await.unwrap(), 0);
}

async fn join_clock(rig: &Rig, broker: &ManualBroker) -> (TcpStream, TcpStream) {
    let client = TcpStream::connect(rig.addr("clock")).await.unwrap();
    join_as(client, broker, Version::V311, 1).await
}

/// Returns when the kernel's usual timeouts have closed a client that falls asleep now. The rig
/// needs [`CLOCK`].
async fn wait_for_the_usual_timeouts(rig: &Rig, broker: &ManualBroker) {
    let (clock, mut socket) = join_clock(rig, broker).await;
    fall_asleep(&clock);
    assert_closed(&mut socket).await;
    // The kernel rounds its timers up.
    tokio::time::sleep(Duration::from_secs(1)).await;
}

/// The broker sends until the connection ends, and reads nothing.
fn flood(flooding: &mut JoinSet<()>, mut socket: TcpStream) {
    let message = publish(Version::V311, "t", &[0; 1024], 0, 0);
    flooding.spawn(async move { while socket.write_all(&message).await.is_ok() {} });
}

/// Pings for ever, and panics if the connection ends.
async fn keep_pinging(client: &mut TcpStream) {
    loop {
        client.write_all(PINGREQ).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn a_sleeping_device_stays_connected_on_every_kind_of_listener() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let ws = "[[listeners]]\nname = \"ws\"\nbind = \"127.0.0.1:0\"\nprotocol = \"mqtt-ws\"";
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, &format!("{ws}\n{CLOCK}"));
    // A broker can extend a keep-alive without a packet that shows it.
    let hello = connect(Version::V311, 1);
    let mut devices = Vec::new();
    for (listener, hello, ping) in [
        ("mqtt", hello.clone(), PINGREQ.to_vec()),
        ("tcp", hello.clone(), PINGREQ.to_vec()),
        ("ws", [REQUEST.as_bytes(), &frame(0x82, &hello)].concat(), frame(0x82, PINGREQ)),
    ] {
        let mut client = TcpStream::connect(rig.addr(listener)).await.unwrap();
        let socket = greet(&mut client, &hello, &broker, CONNACK).await;
        fall_asleep(&client);
        devices.push((client, ping, socket));
    }
    let tcp = TcpStream::connect(rig.addr("mqtts")).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(rig.authority.client_config());
    let mut tls = connector.connect("localhost".try_into().unwrap(), tcp).await.unwrap();
    let mut tls_socket = greet(&mut tls, &hello, &broker, CONNACK).await;
    fall_asleep(tls.get_ref().0);

    wait_for_the_usual_timeouts(&rig, &broker).await;
    for (mut client, ping, mut socket) in devices {
        wake_up(&client);
        assert_connected(&mut client, &ping, &mut socket).await;
    }
    wake_up(tls.get_ref().0);
    assert_connected(&mut tls, PINGREQ, &mut tls_socket).await;
}

/// The kernel probes the first 256 connections by itself, and would wait ten minutes with the
/// others.
#[tokio::test]
async fn a_large_instance_finds_dead_peers_on_both_sides_and_keeps_quiet_and_sleeping_ones() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, CLOCK);
    let mut quiet = Vec::new();
    for _ in 0..400 {
        quiet.push(join(&rig, &broker, Version::V311, 0).await);
    }
    let sleeping = join(&rig, &broker, Version::V311, 1200).await;
    fall_asleep(&sleeping.0);
    let (mut deserted, dead_broker) = join_clock(&rig, &broker).await;
    fall_asleep(&dead_broker);

    wait_for_the_usual_timeouts(&rig, &broker).await;
    assert_closed(&mut deserted).await;
    wake_up(&sleeping.0);
    for (mut client, mut socket) in quiet.into_iter().chain([sleeping]) {
        assert_connected(&mut client, PINGREQ, &mut socket).await;
    }
}

#[tokio::test]
async fn neither_side_is_closed_for_a_short_silence_whatever_the_keep_alive_is() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, CLOCK);
    let mut connections = Vec::new();
    for keep_alive_s in [0, 1, 1200] {
        let (client, socket) = join(&rig, &broker, Version::V311, keep_alive_s).await;
        fall_asleep(&client);
        fall_asleep(&socket);
        connections.push((client, socket));
    }
    wait_for_the_usual_timeouts(&rig, &broker).await;
    for (mut client, mut socket) in connections {
        wake_up(&client);
        wake_up(&socket);
        assert_connected(&mut client, PINGREQ, &mut socket).await;
    }
}

#[tokio::test]
async fn a_message_waits_for_a_sleeping_device() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, CLOCK);
    let message = publish(Version::V311, "valve", b"close", 1, 1);
    let mut devices = Vec::new();
    for keep_alive_s in [1, 1200] {
        let (client, mut socket) = join(&rig, &broker, Version::V311, keep_alive_s).await;
        fall_asleep(&client);
        socket.write_all(&message).await.unwrap();
        devices.push((client, socket));
    }
    wait_for_the_usual_timeouts(&rig, &broker).await;
    for (mut client, mut socket) in devices {
        wake_up(&client);
        assert_connected(&mut client, PINGREQ, &mut socket).await;
        let mut received = vec![0; message.len()];
        within("the message", client.read_exact(&mut received)).await.unwrap();
        assert_eq!(received, message);
    }
}

#[tokio::test]
async fn a_backlog_waits_for_a_device_that_sleeps_beyond_its_keep_alive() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, CLOCK);
    let (mut client, mut socket) = join(&rig, &broker, Version::V311, 1).await;
    fall_asleep(&client);
    fill(&mut socket).await;
    wait_for_the_usual_timeouts(&rig, &broker).await;
    wake_up(&client);
    assert_connected(&mut client, PINGREQ, &mut socket).await;
}

#[tokio::test]
async fn timeouts_that_the_operator_has_set_apply_within_the_keep_alive() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let rig = Rig::start(&[broker.addr()], "tcp_keepalive = \"1s\"\nslow_timeout = \"1s\"", "");
    let (sleeping, mut socket) = join(&rig, &broker, Version::V311, 1200).await;
    fall_asleep(&sleeping);
    let (_slow, flooded) = join(&rig, &broker, Version::V311, 1200).await;
    let mut flooding = JoinSet::new();
    flood(&mut flooding, flooded);
    assert_closed(&mut socket).await;
    rig.wait_closed("mqtt", "slow_consumer", 1.0).await;
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_subscriber_with_a_backlog_stays_connected_while_it_pings() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, CLOCK);
    let mut flooding = JoinSet::new();
    let (mut client, socket) = join(&rig, &broker, Version::V311, 2).await;
    flood(&mut flooding, socket);
    tokio::select! {
        () = keep_pinging(&mut client) => {}
        () = wait_for_the_usual_timeouts(&rig, &broker) => {}
    }
    rig.wait_metric("tidegate_buffers_held_bytes", |held| held > 0.0).await;
    // Without pings its keep-alive runs out.
    rig.wait_closed("mqtt", "slow_consumer", 1.0).await;
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn a_subscriber_whose_backlog_fits_into_the_kernel_stays_connected_while_it_pings() {
    if machine::lacks_socket_filters() {
        return;
    }
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, CLOCK);
    let device = TcpSocket::new_v4().unwrap();
    device.set_recv_buffer_size(4096).unwrap();
    let device = device.connect(rig.addr("mqtt")).await.unwrap();
    let (mut client, mut socket) = join_as(device, &broker, Version::V311, 1).await;
    let backlog = publish(Version::V311, "t", &vec![0; 20_000], 0, 0);
    socket.write_all(&backlog).await.unwrap();
    tokio::select! {
        () = keep_pinging(&mut client) => {}
        () = async {
            // The kernel probes a closed window at growing intervals, so it may take twice as long to give up.
            wait_for_the_usual_timeouts(&rig, &broker).await;
            wait_for_the_usual_timeouts(&rig, &broker).await;
        } => {}
    }
    let mut received = vec![0; backlog.len()];
    within("the backlog", client.read_exact(&mut received)).await.unwrap();
    assert!(received == backlog);
}

#[tokio::test]
async fn a_slow_connection_is_closed_only_when_its_client_neither_reads_nor_keeps_its_keep_alive() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], NO_SLACK, CLOCK);
    let (mut publisher, mut stalled) = join(&rig, &broker, Version::V311, 1).await;
    fill(&mut publisher).await;
    let (mut without_keep_alive, mut socket) = join(&rig, &broker, Version::V311, 0).await;
    fill(&mut socket).await;
    let (_overdue, flooded) = join(&rig, &broker, Version::V311, 2).await;
    let mut flooding = JoinSet::new();
    flood(&mut flooding, flooded);
    // It ends when the last connection does, whose timeouts are the last to run out.
    within("the close", async { Ok(flooding.join_all().await) }).await.unwrap();
    rig.wait_closed("mqtt", "slow_consumer", 1.0).await;
    assert_connected(&mut stalled, PINGREQ, &mut publisher).await;
    assert_connected(&mut without_keep_alive, PINGREQ, &mut socket).await;
}

/// `SO_KEEPALIVE` and `TCP_USER_TIMEOUT` at the other end of this connection, which a rig has in this
/// process. Fails if a sandbox forbids copying a descriptor by its number.
fn options_of_peer(socket: &TcpStream) -> rustix::io::Result<(bool, Option<Duration>)> {
    let process = pidfd_open(getpid(), PidfdFlags::empty())?;
    let copy = |number| pidfd_getfd(&process, number, PidfdGetfdFlags::empty());
    copy(process.as_raw_fd())?;
    let numbers = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let numbers = numbers.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut all = numbers.filter_map(|number| copy(number).ok().map(std::net::TcpStream::from));
    let ends = (socket.peer_addr().ok(), socket.local_addr().ok());
    let peer = all.find(|other| (other.local_addr().ok(), other.peer_addr().ok()) == ends).unwrap();
    let peer = SockRef::from(&peer);
    Ok((peer.keepalive().unwrap(), peer.tcp_user_timeout().unwrap()))
}

/// With the client's timeout, a publisher would stay at a dead host for hours.
#[tokio::test]
async fn only_the_clients_socket_gets_the_time_for_a_sleep() {
    let broker = ManualBroker::start().await;
    let rig = Rig::start_with_short_defaults(&[broker.addr()], "", "");
    let (client, socket) = join(&rig, &broker, Version::V311, 3600).await;
    let remedy = "no right to call pidfd_getfd; run with CAP_SYS_PTRACE";
    if machine::skips(options_of_peer(&client).is_err(), "unavoidable", remedy) {
        return;
    }
    // The broker's socket gets its options last.
    let is_set = || options_of_peer(&socket).unwrap().0;
    wait::until("the options of a lasting connection", is_set).await;
    let timeouts = [&client, &socket].map(|end| options_of_peer(end).unwrap().1);
    assert_eq!(timeouts, [Some(Duration::from_secs(2 * 3600)), None]);
}
