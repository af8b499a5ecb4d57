//! A listener of tidegate without its files.

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use std::sync::Arc;
use tidegate_wire::client_hello::ClientHello;
use tidegate_wire::tls::server_configs::{AlpnMismatch, ServerConfigs};
use tidegate_wire::tls::state::{TlsError, TlsState};

/// The equivalent of `tls::Store`, without files.
pub struct Listener(ServerConfigs);

impl Listener {
    /// `assemble` builds a configuration, as `tls::identity` does.
    pub fn new(
        provider: CryptoProvider,
        verifier: Arc<dyn ClientCertVerifier>,
        assemble: impl Fn(CryptoProvider, Arc<dyn ClientCertVerifier>) -> ServerConfig,
    ) -> Self {
        Self(ServerConfigs::new(&provider, &verifier, AlpnMismatch::Serve, assemble))
    }

    /// As `tls::Store::begin`.
    pub fn begin(
        &self,
        wire: Vec<u8>,
        hello: Option<&ClientHello>,
    ) -> Result<(TlsState, Option<Box<str>>), TlsError> {
        self.0.begin(wire, hello)
    }
}
