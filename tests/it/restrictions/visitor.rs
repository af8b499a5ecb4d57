//! A client, and the ways by which it can reach a listener.

use crate::support::certs::Authority;
use crate::support::client::{Client, ConnectError, Dialer};
use crate::support::packet::{Connect, Version};
use rustls::ClientConfig;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::AsyncWriteExt as _;

/// The balancer that sends PROXY headers.
pub(super) const BALANCER: &str = "127.9.0.1";
/// The balancer that sends `X-Forwarded-For`.
pub(super) const FORWARDER: &str = "127.9.0.2";

/// A part of the way to a listener. A way without any is MQTT over TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layer {
    Proxy,
    Tls,
    Passthrough,
    WebSocket,
    Forwarded,
    /// The listener does not read MQTT.
    Tcp,
}

pub(super) type Way = &'static [Layer];

impl Layer {
    /// The listener's keys for this layer, as whole lines.
    pub(super) fn keys(self) -> String {
        match self {
            Self::Proxy => format!("accept_proxy.from = ['{BALANCER}']\n"),
            Self::Tls => "tls.cert = 'server.crt'\ntls.key = 'server.key'\n".into(),
            Self::Passthrough => "tls = 'passthrough'\n".into(),
            Self::WebSocket => "protocol = 'mqtt-ws'\n".into(),
            Self::Forwarded => format!("trust_forwarded.from = ['{FORWARDER}']\n"),
            Self::Tcp => "protocol = 'tcp'\n".into(),
        }
    }
}

#[derive(Clone)]
pub(super) struct Visitor {
    address: &'static str,
    connect: Connect,
    tls: Option<Arc<ClientConfig>>,
    server_name: &'static str,
    headers: Vec<(String, String)>,
    packets: Vec<u8>,
}

pub(super) fn anybody() -> Visitor {
    from("127.0.0.1")
}

pub(super) fn from(address: &'static str) -> Visitor {
    Visitor {
        address,
        connect: Connect::new(Version::V5, "visitor"),
        tls: None,
        server_name: "localhost",
        headers: Vec::new(),
        packets: Vec::new(),
    }
}

impl Visitor {
    pub(super) fn connect(self, connect: Connect) -> Self {
        Self { connect, ..self }
    }

    pub(super) fn login(self, client_id: &str, username: &str) -> Self {
        let username = Some(username.to_owned());
        self.connect(Connect { username, ..Connect::new(Version::V5, client_id) })
    }

    pub(super) fn tls(self, config: Arc<ClientConfig>) -> Self {
        Self { tls: Some(config), ..self }
    }

    pub(super) fn server_name(self, server_name: &'static str) -> Self {
        Self { server_name, ..self }
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sends these packets after the CONNACK.
    pub(super) fn sending(self, packets: Vec<u8>) -> Self {
        Self { packets, ..self }
    }

    pub(super) fn dialer(&self, listener: SocketAddr, way: Way, trusted: &Authority) -> Dialer {
        let mut dialer = if way.contains(&Layer::Tls) || way.contains(&Layer::Passthrough) {
            let config = self.tls.clone().unwrap_or_else(|| trusted.client_config());
            Dialer::tls(listener, self.server_name, config)
        } else {
            Dialer::plain(listener)
        };
        let mut peer = self.address;
        let mut headers = self.headers.clone();
        if way.contains(&Layer::Forwarded) {
            headers.push(("x-forwarded-for".to_owned(), peer.to_owned()));
            peer = FORWARDER;
        }
        if way.contains(&Layer::Proxy) {
            let family = if peer.contains(':') { "TCP6" } else { "TCP4" };
            dialer = dialer.proxy_header(format!("PROXY {family} {peer} {peer} 1 2\r\n").into());
            peer = BALANCER;
        }
        if way.contains(&Layer::WebSocket) {
            dialer = dialer.websocket("/mqtt", &headers);
        }
        dialer.from(peer.parse().unwrap())
    }

    /// Connects and exchanges a ping with the broker. A timeout is no refusal, and fails the test.
    pub(super) async fn visit(
        &self,
        listener: SocketAddr,
        way: Way,
        trusted: &Authority,
    ) -> Result<Client, ConnectError> {
        let visit = Box::pin(async {
            let mut client =
                Client::connect(&self.dialer(listener, way, trusted), &self.connect).await?;
            client.stream().write_all(&self.packets).await?;
            client.ping().await?;
            Ok(client)
        });
        let result = visit.await;
        if let Err(ConnectError::Io(error)) = &result {
            assert_ne!(error.kind(), ErrorKind::TimedOut, "{way:?}: {error}");
        }
        result
    }
}
