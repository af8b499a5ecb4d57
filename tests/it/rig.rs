//! An instance of tidegate in the process of the test.

use crate::support::certs::{Authority, Folder};
use crate::support::client::Dialer;
use crate::support::wait;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use tidegate::app::{Instance, Signals};
use tidegate::config::Config;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::rustls::ClientConnection;

/// A running instance with one pool `brokers` and the listeners `mqtt`, `mqtts`, `tcp` and `tcps`.
pub(crate) struct Rig {
    instance: Option<Instance>,
    pub(crate) authority: Authority,
    _folder: Folder,
}

impl Rig {
    /// `listener` and `pool`: additional TOML for every listener and for the pool.
    pub(crate) fn start(endpoints: &[SocketAddr], listener: &str, pool: &str) -> Self {
        Self::start_with(endpoints, listener, pool, "")
    }

    /// `more`: additional TOML at the end of the file.
    pub(crate) fn start_with(
        endpoints: &[SocketAddr],
        listener: &str,
        pool: &str,
        more: &str,
    ) -> Self {
        Self::start_on(2, endpoints, listener, pool, more)
    }

    /// Adds an MQTT listener `limited` with these limits.
    pub(crate) fn start_limited(endpoints: &[SocketAddr], limits: &str) -> Self {
        let listener =
            "[[listeners]]\nname = \"limited\"\nbind = \"127.0.0.1:0\"\npool = \"brokers\"";
        Self::start_with(endpoints, "", "", &format!("{listener}\n{limits}"))
    }

    /// With one worker, its metrics do not depend on how the kernel distributes connections.
    pub(crate) fn start_on(
        workers: usize,
        endpoints: &[SocketAddr],
        listener: &str,
        pool: &str,
        more: &str,
    ) -> Self {
        let never =
            "health = { probe = \"tcp\", interval = \"1h\", fast_interval = \"1h\", fall = 100 }";
        Self::start_text(workers, endpoints, listener, &format!("{never}\n{pool}"), more, |_| {})
    }

    /// Without the rig's health settings, so that `pool` can have its own.
    pub(crate) fn start_bare(endpoints: &[SocketAddr], pool: &str) -> Self {
        Self::start_text(2, endpoints, "", pool, "", |_| {})
    }

    /// With `slow_timeout` and `tcp_keepalive` of one second as if these were the defaults, which
    /// would take minutes to test.
    pub(crate) fn start_with_short_defaults(
        endpoints: &[SocketAddr],
        listener: &str,
        more: &str,
    ) -> Self {
        Self::start_text(2, endpoints, listener, "", more, |config| {
            for listener in &mut config.listeners {
                listener.relay.slow_timeout = Duration::from_secs(1);
                listener.relay.tcp_keepalive = Duration::from_secs(1);
            }
        })
    }

    /// With TLS keys that encrypt only 20 kB each.
    pub(crate) fn start_with_small_key_limit(endpoints: &[SocketAddr], pool: &str) -> Self {
        Self::start_text(2, endpoints, "", pool, "", |config| {
            for listener in &mut config.listeners {
                listener.relay.tls_key_bytes_max = 20_000;
            }
        })
    }

    fn start_text(
        workers: usize,
        endpoints: &[SocketAddr],
        listener: &str,
        pool: &str,
        more: &str,
        change: fn(&mut Config),
    ) -> Self {
        let folder = Folder::new();
        let authority = Authority::new();
        let identity = authority.listener(&["localhost"]);
        folder.write("server.crt", &identity.cert_pem);
        folder.write("server.key", &identity.key_pem);
        folder.write("ca.crt", &authority.cert_pem);
        let endpoints: Vec<_> = endpoints.iter().map(|addr| format!("\"{addr}\"")).collect();
        let endpoints = endpoints.join(", ");
        let text = format!(
            r#"
[instance]
name = "rig"
workers = {workers}
[admin]
bind = "127.0.0.1:0"
[log]
access = "off"
[[listeners]]
name = "mqtt"
bind = "127.0.0.1:0"
protocol = "mqtt"
pool = "brokers"
{listener}
[[listeners]]
name = "mqtts"
bind = "127.0.0.1:0"
protocol = "mqtt"
pool = "brokers"
tls = {{ cert = "server.crt", key = "server.key", client_ca = "ca.crt", client_auth = "optional" }}
{listener}
[[listeners]]
name = "tcp"
bind = "127.0.0.1:0"
protocol = "tcp"
pool = "brokers"
{listener}
[[listeners]]
name = "tcps"
bind = "127.0.0.1:0"
protocol = "tcp"
pool = "brokers"
tls = {{ cert = "server.crt", key = "server.key" }}
{listener}
{more}
[pools.brokers]
endpoints = [{endpoints}]
{pool}
"#
        );
        let path = folder.write("tidegate.toml", &text);
        let mut config =
            tidegate::config::load(&path).unwrap_or_else(|mistakes| panic!("{mistakes}"));
        change(&mut config);
        let instance = Instance::start(&config, Signals::Ignore).unwrap();
        Self { instance: Some(instance), authority, _folder: folder }
    }

    fn instance(&self) -> &Instance {
        self.instance.as_ref().expect("the instance runs until the rig is dropped")
    }

    pub(crate) fn addr(&self, listener: &str) -> SocketAddr {
        self.instance()
            .listeners()
            .iter()
            .find(|(name, _)| name == listener)
            .expect("a listener of the rig")
            .1
    }

    pub(crate) fn plain(&self) -> Dialer {
        Dialer::plain(self.addr("mqtt"))
    }

    pub(crate) fn tls(&self) -> Dialer {
        Dialer::tls(self.addr("mqtts"), "localhost", self.authority.client_config())
    }

    /// The first flight of a TLS client.
    pub(crate) fn client_hello(&self) -> Vec<u8> {
        let name = "localhost".try_into().unwrap();
        let mut client = ClientConnection::new(self.authority.client_config(), name).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        hello
    }

    pub(crate) fn tcp(&self) -> Dialer {
        Dialer::plain(self.addr("tcp"))
    }

    pub(crate) fn tcps(&self) -> Dialer {
        Dialer::tls(self.addr("tcps"), "localhost", self.authority.client_config())
    }

    pub(crate) async fn wait_eligible(&self, count: usize) {
        wait::until("eligible endpoints", || self.instance().eligible_endpoints() == count).await;
    }

    pub(crate) fn drain(&self) {
        self.instance().drain();
    }

    pub(crate) fn admin(&self) -> SocketAddr {
        self.instance().admin()
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, String) {
        get(self.instance().admin(), path).await
    }

    pub(crate) async fn post(&self, path: &str) -> Value {
        let (status, body) = http_request(self.admin(), "POST", path).await;
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Connections per endpoint in `/api/v1/pools`, sorted by address.
    pub(crate) async fn connections(&self) -> Vec<u64> {
        let (_, body) = self.get("/api/v1/pools").await;
        let start = body.find(['{', '[']).unwrap();
        let end = body.rfind(['}', ']']).unwrap();
        let json: Value = serde_json::from_str(&body[start..=end]).unwrap();
        let endpoints = json["pools"][0]["endpoints"].as_array().unwrap().clone();
        endpoints.iter().map(|endpoint| endpoint["own_connections"].as_u64().unwrap()).collect()
    }

    /// The value of a sample in `/metrics`; 0 if missing.
    pub(crate) async fn metric(&self, sample: &str) -> f64 {
        metric(self.instance().admin(), sample).await
    }

    pub(crate) async fn wait_closed(&self, listener: &str, reason: &str, count: f64) {
        let sample = format!(
            "tidegate_connections_closed_total{{listener=\"{listener}\",reason=\"{reason}\"}}"
        );
        self.wait_metric(&sample, |value| value >= count).await;
    }

    pub(crate) async fn wait_metric(&self, sample: &str, is: impl Fn(f64) -> bool) {
        wait::for_value(sample, async || self.metric(sample).await, |value| is(*value)).await;
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if let Some(instance) = self.instance.take() {
            instance.stop();
            assert!(
                instance.wait() || std::thread::panicking(),
                "a thread of the instance panicked"
            );
        }
    }
}

pub(crate) async fn get(admin: SocketAddr, path: &str) -> (u16, String) {
    http_request(admin, "GET", path).await
}

pub(crate) async fn http_request(admin: SocketAddr, method: &str, path: &str) -> (u16, String) {
    let mut stream = tokio::net::TcpStream::connect(admin).await.unwrap();
    let request = format!("{method} {path} HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let status = response[9..12].parse().unwrap();
    let body = response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default();
    (status, body)
}

/// The value of a sample in the `/metrics` of `admin`; 0 if missing.
pub(crate) async fn metric(admin: SocketAddr, sample: &str) -> f64 {
    let (_, body) = get(admin, "/metrics").await;
    body.lines()
        .find_map(|line| line.strip_prefix(sample)?.strip_prefix(' ')?.trim().parse().ok())
        .unwrap_or(0.0)
}
