//! The connections of one client keep their order, also on a `tcp` listener.

use crate::manual_broker::{CONNACK, any};
use crate::rig::Rig;
use crate::support::fake::ClosedPort;
use crate::support::packet::{Connect, Version, publish};
use crate::support::wait::{self, within};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

fn connect() -> Vec<u8> {
    Connect::new(Version::V311, "meter").bytes()
}

async fn send(rig: &Rig, listener: &str, bytes: &[u8]) -> TcpStream {
    let mut client = TcpStream::connect(rig.addr(listener)).await.unwrap();
    client.write_all(bytes).await.unwrap();
    client
}

/// An instance whose only broker has gone down.
async fn in_an_outage() -> (Rig, ClosedPort) {
    let broker = ClosedPort::new(any()).unwrap().serve().unwrap();
    let (addr, rig) = (broker.addr(), Rig::start_bare(&[broker.addr()], ""));
    rig.wait_eligible(1).await;
    broker.stop().await;
    let port = ClosedPort::new(addr).unwrap();
    rig.wait_eligible(0).await;
    (rig, port)
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn after_an_outage_only_the_newest_attempt_of_a_device_reaches_the_broker() {
    for listener in ["mqtt", "tcp"] {
        let (rig, port) = in_an_outage().await;
        let mut abandoned = send(&rig, listener, &connect()).await;
        sleep(Duration::from_millis(1500)).await;
        let mut newest = send(&rig, listener, &connect()).await;
        let broker = port.serve().unwrap();
        let mut connack = [0; 4];
        within("the CONNACK", newest.read_exact(&mut connack)).await.unwrap();
        assert_eq!(connack, CONNACK);
        assert_eq!(within("the close", abandoned.read(&mut connack)).await.unwrap(), 0);
        drop(abandoned);
        rig.wait_closed(listener, "superseded", 1.0).await;
        let logins = (0..broker.accepted()).filter(|number| !broker.received(*number).is_empty());
        assert_eq!(logins.count(), 1, "{listener}");
    }
}

#[tokio::test]
#[ignore = "depends on real time"]
async fn after_an_outage_the_bytes_of_a_tcp_sensor_arrive_unchanged_and_in_order() {
    let (rig, port) = in_an_outage().await;
    // The last bytes are no whole packet.
    let value = |number| [connect(), publish(Version::V311, "t", &[number], 0, 0), vec![0xc0]];
    let values: Vec<_> = (0..8).map(|number| value(number).concat()).collect();
    for value in &values {
        drop(send(&rig, "tcp", value).await);
        sleep(Duration::from_millis(50)).await;
    }
    let broker = port.serve().unwrap();
    let received = || {
        let all = (0..broker.accepted()).map(|number| broker.received(number));
        all.filter(|bytes| !bytes.is_empty()).collect::<Vec<_>>()
    };
    wait::until("all values", || received().len() == values.len()).await;
    assert_eq!(received(), values);
}
