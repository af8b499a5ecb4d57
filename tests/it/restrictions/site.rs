//! A process with a broker and a certificate, whose configuration a test replaces by reloads.

use crate::bans::broker;
use crate::rig::http_request;
use crate::running::{RunningBinary, free_port};
use crate::support::certs::{Authority, Folder};
use crate::support::fake::FakeBroker;
use crate::support::wait;
use crate::tls_terminator::TlsTerminator;
use serde_json::Value;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use tidegate_api::listeners::{ListenerView, ListenersView};

pub(super) struct Site {
    /// Has server.crt and server.key for `localhost`, and the authority's certificate in ca.crt.
    pub(super) folder: Folder,
    pub(super) authority: Authority,
    pub(super) broker: FakeBroker,
    /// The broker's TLS port.
    pub(super) terminator: TlsTerminator,
    pub(super) admin: SocketAddr,
}

impl Site {
    pub(super) async fn new() -> Self {
        let folder = Folder::new();
        let authority = Authority::new();
        let identity = authority.listener(&["localhost"]);
        folder.write("server.crt", &identity.cert_pem);
        folder.write("server.key", &identity.key_pem);
        folder.write("ca.crt", &authority.cert_pem);
        let broker = broker().await;
        let terminator = TlsTerminator::start(broker.addr(), &identity, None).await;
        Self { folder, authority, broker, terminator, admin: free_port() }
    }

    fn configure(&self, text: &str) -> PathBuf {
        let head =
            format!("admin.bind = '{}'\ninstance.workers = 1\nlog.access = 'off'", self.admin);
        self.folder.write("tidegate.toml", &format!("{head}\n{text}"))
    }

    pub(super) async fn start(&self, text: &str) -> RunningBinary {
        let running = RunningBinary::start(&self.configure(text));
        // Dozens of listeners need the longer deadline on a busy machine.
        running.wait_logged_for_file(1, " started ").await;
        running
    }

    pub(super) async fn reload(&self, text: &str) {
        self.configure(text);
        let before = self.reloads();
        let (status, body) = http_request(self.admin, "POST", "/api/v1/reload").await;
        // On a busy machine, the API answers 504 while the reload goes on.
        assert!(matches!(status, 200 | 504), "{body}");
        wait::for_watched_file(&body, async || self.reloads(), |count| *count > before).await;
    }

    fn reloads(&self) -> usize {
        let log = std::fs::read_to_string(self.folder.path().join("tidegate.log")).unwrap();
        log.matches(" reloaded ").count()
    }

    pub(super) async fn request(&self, method: &str, path: &str) -> Value {
        let reply = wait::within(path, async { Ok(http_request(self.admin, method, path).await) });
        let (status, body) = reply.await.unwrap();
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    /// The listeners by their names.
    pub(super) async fn listeners(&self) -> HashMap<String, ListenerView> {
        let reply = self.request("GET", "/api/v1/listeners").await;
        let view: ListenersView = serde_json::from_value(reply).unwrap();
        view.listeners.into_iter().map(|listener| (listener.name.clone(), listener)).collect()
    }
}

/// A pool with one broker, which a busy machine cannot take out of use.
pub(super) fn pool(name: &str, broker: SocketAddr) -> String {
    format!(
        "[pools.{name}]\nendpoints = ['{broker}']\nconnect_timeout = '10s'\n\
         health = {{ interval = '1h', timeout = '1m' }}\n"
    )
}
