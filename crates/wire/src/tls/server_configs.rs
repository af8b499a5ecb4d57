//! Starts a TLS handshake with the listener's configuration that suits the `ClientHello`. The fuzz
//! target uses the same code.
//!
//! rustls can neither confirm `max_fragment_length` nor choose where a record ends. So firmware may
//! keep its large buffers, and with TLS 1.3, `wolfSSL` fails with a few lengths of the certificate
//! chain.

use super::rewritten_sni;
use super::state::{TlsError, TlsState};
use super::tickets::{self, may_reject_tickets};
use crate::client_hello::ClientHello;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::{NamedGroup, ServerConfig};
use std::sync::Arc;

/// The TLS configurations of one listener.
///
/// rustls ranks the groups of the key exchange by their strength. Most clients list P-384 but send
/// a share for X25519, and would pay a second round trip and the larger curve. So each group has a
/// configuration that knows no other, and [`choose_group`] decides.
#[derive(Debug)]
pub struct ServerConfigs {
    by_group: Vec<(NamedGroup, ConfigPair)>,
    /// The configuration for clients that offer none of the groups, so that rustls reports the
    /// error.
    all_groups: ConfigPair,
    has_tls13: bool,
    alpn_mismatch: AlpnMismatch,
}

/// What happens to a client that offers protocols by ALPN, but none of the listener's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlpnMismatch {
    /// The handshake goes on without ALPN, as in HAProxy. Devices often offer the protocol of the
    /// cloud that they were built for.
    Serve,
    /// The client gets the alert `no_application_protocol` (RFC 7301 §3.2).
    Refuse,
}

#[derive(Debug)]
struct ConfigPair {
    usual: Arc<ServerConfig>,
    /// For clients whose server name is not a valid host name.
    for_invalid_sni: Arc<ServerConfig>,
}

impl ServerConfigs {
    /// `assemble` builds a configuration around a provider and a verifier, which are derived from
    /// these.
    pub fn new(
        provider: &CryptoProvider,
        verifier: &Arc<dyn ClientCertVerifier>,
        alpn_mismatch: AlpnMismatch,
        assemble: impl Fn(CryptoProvider, Arc<dyn ClientCertVerifier>) -> ServerConfig,
    ) -> Self {
        let restoring_provider = rewritten_sni::accept_invalid_sni(provider.clone());
        let restoring_verifier: Arc<dyn ClientCertVerifier> =
            Arc::new(rewritten_sni::RestoringVerifier(Arc::clone(verifier)));
        let pair = |groups: &[_]| {
            let config = |provider: &CryptoProvider, verifier| {
                let provider = CryptoProvider { kx_groups: groups.to_vec(), ..provider.clone() };
                Arc::new(assemble(provider, Arc::clone(verifier)))
            };
            ConfigPair {
                usual: config(provider, verifier),
                for_invalid_sni: config(&restoring_provider, &restoring_verifier),
            }
        };
        let groups = provider.kx_groups.iter();
        Self {
            by_group: groups.map(|group| (group.name(), pair(&[*group]))).collect(),
            all_groups: pair(&provider.kx_groups),
            has_tls13: provider.cipher_suites.iter().any(|suite| suite.tls13().is_some()),
            alpn_mismatch,
        }
    }

    /// The configuration before it is adapted to a client.
    pub const fn general(&self) -> &Arc<ServerConfig> {
        &self.all_groups.usual
    }

    /// Starts a handshake with the received bytes in `wire`, which decode to `hello`. Also returns
    /// the requested server name.
    pub fn begin(
        &self,
        mut wire: Vec<u8>,
        hello: Option<&ClientHello>,
    ) -> Result<(TlsState, Option<Box<str>>), TlsError> {
        let Some(hello) = hello else {
            return Ok((TlsState::new(Arc::clone(self.general()), wire, None)?, None));
        };
        let (name, rewrite) = rewritten_sni::validate_or_rewrite(&mut wire, hello);
        let is_tls13 = self.has_tls13 && hello.offers_tls13;
        let group = choose_group(hello, is_tls13, |group| self.of_group(group).is_some());
        let pair = group.and_then(|group| self.of_group(group)).unwrap_or(&self.all_groups);
        let mut config =
            Arc::clone(if rewrite.is_some() { &pair.for_invalid_sni } else { &pair.usual });
        if let Some(bytes_max) = hello.fragment_bytes_max {
            // rustls keeps to the limit but cannot confirm it in its reply (RFC 6066 §4). Clients
            // continue without the confirmation.
            limit_records(Arc::make_mut(&mut config), bytes_max.into());
        }
        if self.alpn_mismatch == AlpnMismatch::Serve && is_mismatch(hello, &config.alpn_protocols) {
            // Without protocols of its own, rustls ignores the offer.
            Arc::make_mut(&mut config).alpn_protocols.clear();
        }
        if is_tls13 && may_reject_tickets(hello) {
            let config = Arc::make_mut(&mut config);
            config.ticketer = tickets::only_renewed(Arc::clone(&config.ticketer));
        }
        Ok((TlsState::new(config, wire, rewrite)?, name))
    }

    fn of_group(&self, group: NamedGroup) -> Option<&ConfigPair> {
        self.by_group.iter().find(|(own, _)| *own == group).map(|(_, pair)| pair)
    }
}

/// Whether both sides name protocols for ALPN, and have none in common.
fn is_mismatch(hello: &ClientHello, own: &[Vec<u8>]) -> bool {
    let is_own = |offered: &[u8]| own.iter().any(|name| name == offered);
    !own.is_empty() && !hello.alpn.is_empty() && !hello.protocols().any(is_own)
}

/// Chooses the group of the key exchange. `None`: none of the client's groups `is_allowed`.
///
/// With TLS 1.3, it is the client's first group for which it has sent a key share, or else its
/// first. Only the post-quantum group is worth a second round trip, so it is chosen without a share
/// if the client lists it first.
///
/// With TLS 1.2 no choice costs a round trip, so the cheapest group is used. Mbed TLS 2 lists P-521
/// first, which takes a device twice as long.
pub fn choose_group(
    hello: &ClientHello,
    is_tls13: bool,
    is_allowed: impl Fn(NamedGroup) -> bool,
) -> Option<NamedGroup> {
    const HYBRID: NamedGroup = NamedGroup::X25519MLKEM768;
    const CHEAPEST_FIRST: [NamedGroup; 4] =
        [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1, NamedGroup::secp521r1];
    if !is_tls13 {
        let mut allowed = CHEAPEST_FIRST.into_iter().filter(|group| is_allowed(*group));
        return allowed.find(|group| hello.groups.contains((*group).into()));
    }
    let offered = hello.groups.iter().map(NamedGroup::from);
    let mut common = offered.filter(|group| is_allowed(*group)).peekable();
    let first = *common.peek()?;
    if first == HYBRID {
        return Some(first);
    }
    common.find(|group| hello.key_shares.contains((*group).into())).or(Some(first))
}

/// Lowers the limit for the plaintext of a record.
pub fn limit_records(config: &mut ServerConfig, bytes_max: usize) {
    const RECORD_HEADER_BYTES: usize = 5;
    /// What a `NewSessionTicket` of TLS 1.3 has besides the ticket (RFC 8446 §4.6.1). TLS 1.2 has
    /// less.
    const TICKET_MESSAGE_BYTES: usize = 4 + 4 + 4 + 1 + 32 + 2 + 2;
    let size = bytes_max + RECORD_HEADER_BYTES;
    if config.max_fragment_size.is_some_and(|own| own <= size) {
        return;
    }
    config.max_fragment_size = Some(size);
    let ticket_bytes_max = bytes_max.saturating_sub(TICKET_MESSAGE_BYTES);
    config.ticketer = tickets::at_most(ticket_bytes_max, Arc::clone(&config.ticketer));
}
