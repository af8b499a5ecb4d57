//! Starts a TLS handshake with the listener's configuration that suits the `ClientHello`. The fuzz target uses the same code.

use super::rewritten_sni;
use super::state::{TlsError, TlsState};
use crate::client_hello::ClientHello;
use rustls::ServerConfig;
use std::sync::Arc;

/// The TLS configurations of one listener.
#[derive(Debug)]
pub struct ServerConfigs {
    /// For most clients.
    pub usual: Arc<ServerConfig>,
    /// The same configuration, for clients whose server name is not a valid host name.
    pub for_invalid_sni: Arc<ServerConfig>,
}

impl ServerConfigs {
    /// Starts a handshake with the received bytes in `wire`, which decode to `hello`. Also returns the requested server name.
    pub fn begin(
        &self,
        mut wire: Vec<u8>,
        hello: Option<&ClientHello>,
    ) -> Result<(TlsState, Option<Box<str>>), TlsError> {
        let (name, rewrite) = hello
            .map_or((None, None), |hello| rewritten_sni::validate_or_rewrite(&mut wire, hello));
        let config = if rewrite.is_some() { &self.for_invalid_sni } else { &self.usual };
        let config = match hello.and_then(|hello| hello.fragment_bytes_max) {
            None => Arc::clone(config),
            Some(bytes_max) => Arc::new(with_fragments(config, bytes_max)),
        };
        Ok((TlsState::new(config, wire, rewrite)?, name))
    }

    /// Converts a plaintext size to the `max_fragment_size` of rustls, which includes the record header.
    pub const fn fragment_size(plain_bytes: usize) -> usize {
        const HEADER_BYTES: usize = 5;
        plain_bytes + HEADER_BYTES
    }
}

/// For a client that limits the plaintext of a record (RFC 6066 §4). rustls keeps to the limit but does not confirm it in its reply.
/// Devices with small buffers work, and clients that expect the confirmation continue without it (§4 makes it optional).
fn with_fragments(config: &ServerConfig, bytes_max: u16) -> ServerConfig {
    let requested = ServerConfigs::fragment_size(bytes_max.into());
    let mut config = config.clone();
    config.max_fragment_size =
        Some(config.max_fragment_size.map_or(requested, |ours| ours.min(requested)));
    config
}
