//! A minimal fake broker on an ephemeral loopback port, for the tests of the probes.

use super::dial::ProbeDeadline;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Only a test that fails waits this long.
const LONG: Duration = Duration::from_secs(30);

/// An address of this host that the kernel does not choose by itself.
pub(super) const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 9));

pub(super) fn long_deadline() -> ProbeDeadline {
    ProbeDeadline::start(LONG)
}

pub(super) fn short_deadline() -> ProbeDeadline {
    ProbeDeadline::start(Duration::from_millis(50))
}

pub(super) fn closed_port() -> SocketAddr {
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    listener.local_addr().unwrap()
}

pub(super) struct FakeEndpoint(TcpListener);

impl FakeEndpoint {
    pub(super) async fn bind() -> Self {
        Self(TcpListener::bind(("127.0.0.1", 0)).await.unwrap())
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// Fails the test if the probe does not connect, instead of letting it hang.
    async fn accept(&self) -> TcpStream {
        timeout(LONG, self.0.accept()).await.expect("the probe connects").unwrap().0
    }

    /// Accepts one connection, closes it, and returns where it came from.
    pub(super) async fn next_peer(&self) -> IpAddr {
        self.accept().await.peer_addr().unwrap().ip()
    }

    /// Accepts one connection and reads up to its FIN. A RST is an error.
    pub(super) async fn read_to_end(&self) -> io::Result<Vec<u8>> {
        let mut stream = self.accept().await;
        let mut received = Vec::new();
        stream.read_to_end(&mut received).await?;
        Ok(received)
    }

    /// Accepts one connection, reads until `enough`, replies, closes its half and reads on to the
    /// FIN or RST.
    pub(super) async fn serve(&self, enough: impl Fn(&[u8]) -> bool, reply: &[u8]) -> Vec<u8> {
        let mut stream = self.accept().await;
        let mut received = Vec::new();
        while !enough(&received) {
            if matches!(stream.read_buf(&mut received).await, Ok(0) | Err(_)) {
                return received;
            }
        }
        // The probe may have closed already; the test asserts the probe's result.
        if stream.write_all(reply).await.is_ok() && stream.shutdown().await.is_ok() {
            stream.read_to_end(&mut received).await.unwrap_or(0);
        }
        received
    }
}
