//! The interface between checkers and probes: tests replace the [`Prober`] by one without sockets.

use super::dial::{self, ConnectOptions, ProbeDeadline};
use super::http::HttpProbe;
use super::outcome::{ProbeError, ProbeOutcome};
use super::{MqttLogin, Probe, Settings, addresses, http, mqtt, tcp};
use crate::api_checks::API_CHECK_TIMEOUT;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::dual_stack::DualStack;
use tidegate_tier::endpoint::{EndpointId, Target};
use tidegate_tier::event::ProbeResult;
use tidegate_tier::health::missing_paths::MissingPaths;
use tokio::io::DuplexStream;

/// Probes an endpoint once. Ends by itself; dropping the future abandons the probe.
pub(super) trait Prober: Send + Sync + 'static {
    fn probe(
        &self,
        target: &Target,
        timeout: Duration,
    ) -> impl Future<Output = ProbeOutcome> + Send;

    /// Whether the port of the HTTP check refuses a connection.
    fn is_api_closed(&self, endpoint: EndpointId) -> impl Future<Output = bool> + Send;
}

/// Answers probes without a network, for the simulation. It gets the probe's timeout.
#[derive(Clone)]
pub struct VirtualProber(
    pub Arc<dyn Fn(EndpointId, Duration) -> BoxFuture<'static, ProbeResult> + Send + Sync>,
);

impl fmt::Debug for VirtualProber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VirtualProber")
    }
}

impl Prober for VirtualProber {
    async fn probe(&self, target: &Target, timeout: Duration) -> ProbeOutcome {
        self.0(target.id, timeout).await.into()
    }

    /// A probe without time for an answer shows what its connect meets.
    async fn is_api_closed(&self, endpoint: EndpointId) -> bool {
        matches!(self.0(endpoint, Duration::from_millis(1)).await, ProbeResult::PortOnly(_))
    }
}

/// Connects the routing probe to a broker without a network, for the simulation. `None`: the port
/// is closed.
pub type VirtualDialer = Arc<dyn Fn(EndpointId) -> Option<DuplexStream> + Send + Sync>;

#[derive(Debug)]
pub(super) struct NetworkProber {
    pub(super) pool: String,
    pub(super) settings: Settings,
    pub(super) dual_stack: DualStack,
    pub(super) missing_paths: Mutex<MissingPaths>,
}

impl Prober for NetworkProber {
    async fn probe(&self, target: &Target, timeout: Duration) -> ProbeOutcome {
        let Some(addresses) = self.dual_stack.addresses(target.id) else {
            return self.probe_at(target, target.id.addr(), timeout).await;
        };
        Box::pin(addresses::probe(&addresses, |address| self.probe_at(target, address, timeout)))
            .await
    }

    async fn is_api_closed(&self, endpoint: EndpointId) -> bool {
        let Probe::Http { port: Some(port), .. } = self.settings.probe else { return false };
        let api = SocketAddr::new(self.dual_stack.current(endpoint).ip(), port);
        let deadline = ProbeDeadline::start(API_CHECK_TIMEOUT);
        let knocked = dial::knock(api, &self.settings.sources, &deadline).await;
        matches!(knocked, Err(ProbeError::Refused))
    }
}

impl NetworkProber {
    async fn probe_at(
        &self,
        broker: &Target,
        address: SocketAddr,
        timeout: Duration,
    ) -> ProbeOutcome {
        let target = &Target { id: address.into(), ..broker.clone() };
        let deadline = ProbeDeadline::start(timeout);
        let connect_options = ConnectOptions::of_pool(&self.settings, broker.id, &broker.name);
        match &self.settings.probe {
            Probe::Tcp => tcp::probe(target.id.addr(), connect_options, &deadline).await.into(),
            Probe::Http { path, port, expected_status, drain_status, fallback_path, headers } => {
                let http_probe = HttpProbe {
                    path,
                    port: *port,
                    expected_status: *expected_status,
                    drain_status: *drain_status,
                    fallback_path: fallback_path.as_deref(),
                    missing_paths: &self.missing_paths,
                    headers: Some(headers),
                    connect_options,
                };
                // hyper's state is ten times the size of the rest. Boxed, it takes no memory
                // between probes.
                Box::pin(http::probe(target, http_probe, &deadline)).await.into()
            }
            Probe::Mqtt(MqttLogin { version, client_id, username, password }) => {
                let client_id = mqtt::client_id(client_id, &self.pool, target.id);
                let (username, password) = (username.as_deref(), password.as_ref());
                let connect = mqtt::connect(*version, &client_id, username, password);
                mqtt::probe(target.id, &connect, connect_options, &deadline).await.into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::outcome::OutcomeKind;
    use super::super::testing::FakeEndpoint;
    use super::*;
    use crate::health::ProxyHeader;
    use strum::EnumCount as _;

    /// The first byte of a CONNECT.
    const CONNECT: u8 = 0x10;

    #[tokio::test]
    async fn every_probe_is_reached_by_its_settings_and_only_a_login_is_accepted() {
        let http = Probe::Http {
            path: "/check".to_owned(),
            port: None,
            expected_status: 200,
            drain_status: None,
            fallback_path: None,
            headers: hyper::HeaderMap::new(),
        };
        let mqtt = Probe::Mqtt(MqttLogin {
            version: 5,
            client_id: "probe".to_owned(),
            username: None,
            password: None,
        });
        let http_ok = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        // Each probe, the first byte that it sends, and the reply of a healthy broker.
        let cases: [_; Probe::COUNT] = [
            (Probe::Tcp, b'P', &b""[..]),
            (http, b'G', http_ok),
            (mqtt, CONNECT, b"\x20\x03\x00\x00\x00"),
        ];
        for (probe, first, reply) in cases {
            let fake = FakeEndpoint::bind().await;
            // Without a header, the endpoint would not see the tcp probe.
            let proxy_header = if first == b'P' { ProxyHeader::V1 } else { ProxyHeader::None };
            let settings = Settings { probe, proxy_header, ..Settings::default() };
            let prober = NetworkProber {
                pool: "emqx".to_owned(),
                settings,
                dual_stack: DualStack::default(),
                missing_paths: Mutex::default(),
            };
            let target = Target::plain(fake.addr().into());
            let (received, outcome) = tokio::join!(
                fake.serve(|received| !received.is_empty(), reply),
                prober.probe(&target, Duration::from_secs(30))
            );
            assert_eq!(OutcomeKind::of(&outcome), OutcomeKind::Up, "{outcome:?}");
            assert_eq!(received[0], first);
            assert_eq!(
                matches!(outcome, ProbeOutcome::Verdict { result: ProbeResult::Accepted(_), .. }),
                first == CONNECT,
                "`Accepted` ends a broker's trial at once, so a probe that does not log in reports `Up`"
            );
        }
    }
}
