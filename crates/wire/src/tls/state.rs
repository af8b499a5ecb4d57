//! One TLS connection without its socket, from a client or to a broker, on rustls' unbuffered API.
//!
//! An idle connection holds no buffer; only an incomplete record is kept until the rest arrives.
//! The relay owns the socket and the bytes that it does not accept yet. `AsyncRead` and
//! `AsyncWrite` are not implemented, because their buffers would need a copy.
//!
//! Invariant: rustls remembers how far it has read into bytes that it has not consumed, moves them
//! in place, and indexes them in the next call, whatever that call is for. Every call must pass
//! exactly the same bytes again, so they are stored in `UnreadBytes`.
//!
//! The unbuffered API lets connections share the thread's buffers. rustls has removed it for 0.24
//! (rustls#2905), so an update has to rewrite this file, and measure the memory of an idle
//! connection again.

use super::first_flight::record_per_message;
use super::info::TlsFacts;
use super::key_usage::{KeyLimitAction, KeyUsage};
use super::rewritten_sni;
use super::rewritten_sni::{RewrittenHello, RewrittenSni};
use crate::buffers::{ReadBuffers, ensure_slice};
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, InsufficientSizeError,
};
use rustls::{AlertDescription, ClientConfig, CommonState, ProtocolVersion, ServerConfig};
use std::io;
use std::sync::Arc;

/// Why a TLS connection fails.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A TLS protocol error. The alert for the peer is among the replies.
    #[error("TLS failed")]
    Tls(#[from] rustls::Error),
    /// An incomplete handshake message is larger than [`ReadBuffers::UNREAD_BYTES_MAX`].
    #[error("a handshake message is split into too many small records")]
    TooScattered,
    /// The alert `illegal_parameter` after a handshake of TLS 1.3, when a ticket is all that could
    /// have caused it.
    #[error(
        "the client rejects the session ticket with the alert illegal_parameter, as some builds of wolfSSL do; \
         write tickets = \"off\" in [tls]"
    )]
    TicketRejected,
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// A TLS connection.
pub struct TlsState {
    rustls: Role,
    unread: UnreadBytes,
    /// Set during the handshake of a client whose server name is not a valid host name.
    rewritten: Option<Box<RewrittenHello>>,
    peer_closed: bool,
    sent: SendState,
    key_usage: KeyUsage,
    /// The key has reached its limit, and cannot be replaced.
    must_close: bool,
    /// The error of the last read, if application bytes came before it.
    failure: Option<Box<TlsError>>,
}

#[expect(
    clippy::large_enum_variant,
    reason = "it lies in a box, and nearly all are of the large one"
)]
enum Role {
    Server(UnbufferedServerConnection),
    /// Boxed, because it is larger and much rarer than the other variant.
    Client(Box<UnbufferedClientConnection>),
}

/// rustls has the same methods for both roles, but no trait for them.
macro_rules! on_either {
    ($side:expr, $rustls:ident => $work:expr) => {
        match $side {
            Role::Server($rustls) => $work,
            Role::Client($rustls) => $work,
        }
    };
}

/// What this side has sent so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendState {
    Nothing,
    Something,
    CloseNotify,
    /// The connection failed. rustls must not be called again: it would parse the bad record again,
    /// and asserts a single fatal alert.
    Alert,
}

/// A `handshake_failure` alert (RFC 8446 §6.2) in a plaintext record.
const HANDSHAKE_FAILURE: &[u8] = &[21, 3, 3, 0, 2, 2, 40];

impl std::fmt::Debug for TlsState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsState").finish_non_exhaustive()
    }
}

/// Bytes that were passed to rustls and not consumed.
#[derive(Default)]
struct UnreadBytes(Vec<u8>);

impl UnreadBytes {
    /// Keeps `rest`. Frees the memory if it is empty.
    fn replace(&mut self, rest: &[u8]) {
        if rest.is_empty() {
            self.0 = Vec::new();
        } else {
            self.0.clear();
            self.0.extend_from_slice(rest);
        }
    }
}

/// The result of [`TlsState::open`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenedRecords {
    /// Number of application bytes in [`ReadBuffers::plain`].
    pub plain: usize,
    /// Whether the handshake is complete.
    pub established: bool,
    /// Whether the peer has sent `close_notify`, after which it sends nothing more.
    pub closed: bool,
}

impl TlsState {
    /// Starts a handshake as the server. `hello` holds the bytes received so far.
    pub fn new(
        config: Arc<ServerConfig>,
        hello: Vec<u8>,
        rewrite: Option<RewrittenSni>,
    ) -> Result<Self, TlsError> {
        Ok(Self {
            rustls: Role::Server(UnbufferedServerConnection::new(config)?),
            unread: UnreadBytes(hello),
            rewritten: rewrite.map(|rewrite| Box::new(RewrittenHello::new(rewrite))),
            peer_closed: false,
            sent: SendState::Nothing,
            key_usage: KeyUsage::default(),
            must_close: false,
            failure: None,
        })
    }

    /// Starts a handshake as the client. The first [`TlsState::open`] returns the `ClientHello`.
    pub fn client(
        config: Arc<ClientConfig>,
        server: ServerName<'static>,
    ) -> Result<Self, TlsError> {
        let rustls = UnbufferedClientConnection::new(config, server)?;
        Ok(Self {
            rustls: Role::Client(Box::new(rustls)),
            unread: UnreadBytes::default(),
            rewritten: None,
            peer_closed: false,
            sent: SendState::Nothing,
            key_usage: KeyUsage::default(),
            must_close: false,
            failure: None,
        })
    }

    /// The buffer for the next read of the socket, behind the bytes that are kept. It has room for
    /// a large read.
    pub fn read_buffer<'w>(&self, inbound: &'w mut ReadBuffers) -> &'w mut [u8] {
        &mut inbound.wire()[self.unread.0.len()..][..ReadBuffers::LARGE_READ_BYTES]
    }

    /// Stores handshake bytes until there is CPU time for them. Returns `false` if more bytes must
    /// arrive first.
    pub fn keep(&mut self, bytes: &[u8]) -> bool {
        self.unread.0.extend_from_slice(bytes);
        let is_tls13 = self.is_tls13();
        match &mut self.rewritten {
            // TLS 1.2 never requests a second `ClientHello`, and one in 256 of its encrypted
            // records would look like the start of one.
            Some(rewritten) if is_tls13 => {
                rewritten_sni::rewrite_second_hello(&mut self.unread.0, rewritten)
            }
            _ => true,
        }
    }

    /// Decrypts the stored bytes and the `read` bytes in [`TlsState::read_buffer`]. Appends what
    /// must be sent in return to `replies`: handshake messages, warnings, and all alerts of an
    /// error. If application bytes came before an error, they are returned and the error
    /// is kept for [`TlsState::take_failure`], so that the result does not depend on where a read
    /// ends.
    pub fn open(
        &mut self,
        inbound: &mut ReadBuffers,
        read: usize,
        replies: &mut Vec<u8>,
    ) -> Result<OpenedRecords, TlsError> {
        if self.sent == SendState::Alert {
            return Ok(OpenedRecords::default());
        }
        let kept = self.unread.0.len();
        let filled = kept + read;
        let (wire, plain) = inbound.split();
        wire[..kept].copy_from_slice(&self.unread.0);
        let (mut at, replies_start) = (0, replies.len());
        let mut opened = OpenedRecords::default();
        let rewrite = self.rewritten.as_ref().map(|rewritten| rewritten.rewrite);
        let result = rewritten_sni::with_rewritten_sni(rewrite, || {
            self.consume(&mut wire[..filled], &mut at, plain, &mut opened, replies)
        });
        // Runs on errors too: the next call must pass the bytes that were not consumed.
        let rest = if self.peer_closed { &[] } else { &wire[at..filled] };
        self.unread.replace(rest);
        if result.is_err() {
            self.encode_queued(replies);
        }
        if self.sent == SendState::CloseNotify {
            // Nothing may follow `close_notify` (RFC 8446 §6.1), and the socket accepts nothing
            // more.
            replies.truncate(replies_start);
        }
        match result {
            Ok(()) if rest.len() > ReadBuffers::UNREAD_BYTES_MAX => Err(TlsError::TooScattered),
            Ok(()) => {
                if self.sent == SendState::Nothing && !replies.is_empty() {
                    self.sent = SendState::Something;
                    if self.is_server() && !self.is_tls13() {
                        let flight = replies.split_off(replies_start);
                        replies.append(&mut record_per_message(&flight));
                    }
                }
                if opened.established {
                    self.rewritten = None;
                }
                Ok(opened)
            }
            Err(error) => {
                if replies.is_empty() && self.sent == SendState::Nothing {
                    // For some invalid `ClientHello` messages rustls queues no alert. Nothing is
                    // encrypted yet, so plaintext is right.
                    replies.extend_from_slice(HANDSHAKE_FAILURE);
                }
                self.sent = SendState::Alert;
                let error = self.explained(error);
                if opened.plain == 0 {
                    return Err(error);
                }
                self.failure = Some(Box::new(error));
                Ok(opened)
            }
        }
    }

    fn explained(&self, error: TlsError) -> TlsError {
        match error {
            TlsError::Tls(rustls::Error::AlertReceived(AlertDescription::IllegalParameter))
                if self.is_server() && self.is_tls13() && !self.common().is_handshaking() =>
            {
                TlsError::TicketRejected
            }
            other => other,
        }
    }

    /// The error that followed the last application bytes. No more data follows, so do not wait for
    /// the socket.
    pub fn take_failure(&mut self) -> Option<TlsError> {
        self.failure.take().map(|error| *error)
    }

    /// Passes `wire` to rustls until it needs more bytes. `at` (the bytes consumed) and `opened`
    /// are also valid after an error.
    fn consume(
        &mut self,
        wire: &mut [u8],
        at: &mut usize,
        plain: &mut [u8],
        opened: &mut OpenedRecords,
        replies: &mut Vec<u8>,
    ) -> Result<(), TlsError> {
        on_either!(&mut self.rustls, rustls => loop {
            let status = rustls.process_tls_records(&mut wire[*at..]);
            // Also on an error, so that the bytes from `at` on are those that rustls remembers.
            *at += status.discard;
            let mut wants_more = false;
            match status.state? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    opened.established = true;
                    while let Some(record) = traffic.next_record() {
                        let record = record?;
                        *at += record.discard;
                        let end = opened.plain + record.payload.len();
                        plain[opened.plain..end].copy_from_slice(record.payload);
                        opened.plain = end;
                    }
                }
                ConnectionState::EncodeTlsData(mut data) => {
                    let end = replies.len();
                    encode(&mut data, replies, end)?;
                }
                ConnectionState::TransmitTlsData(data) => data.done(),
                ConnectionState::WriteTraffic(_) => {
                    opened.established = true;
                    wants_more = true;
                }
                ConnectionState::PeerClosed => self.peer_closed = true,
                // `BlockedHandshake` or `Closed`. Early data is never accepted (max_early_data_size is 0).
                _ => wants_more = true,
            }
            if wants_more {
                opened.closed = self.peer_closed;
                return Ok(());
            }
        })
    }

    /// Encrypts `data` into `sealed` from `end` on, after any queued protocol messages. Returns the
    /// new end.
    pub fn seal(
        &mut self,
        mut data: &[u8],
        sealed: &mut Vec<u8>,
        mut end: usize,
    ) -> Result<usize, TlsError> {
        if self.sent == SendState::Alert {
            return Err(failed(&"nothing can be sent behind an alert"));
        }
        let mut updates_key =
            self.key_usage.is_at_limit() && !data.is_empty() && self.renew_key()?;
        on_either!(&mut self.rustls, rustls => while !data.is_empty() {
            let status = rustls.process_tls_records(&mut self.unread.0);
            let discard = status.discard;
            match status.state? {
                ConnectionState::WriteTraffic(traffic) if updates_key => {
                    updates_key = false;
                    if let Err(error) = traffic.refresh_traffic_keys() {
                        self.sent = SendState::Alert;
                        return Err(error.into());
                    }
                }
                ConnectionState::WriteTraffic(mut traffic) => {
                    let likely = data.len() + data.len() / 64 + 512;
                    let written = match traffic.encrypt(data, ensure_slice(sealed, end, likely)) {
                        Err(EncryptError::InsufficientSize(InsufficientSizeError {
                            required_size,
                        })) => traffic.encrypt(data, ensure_slice(sealed, end, required_size)),
                        other => other,
                    }
                    .map_err(|error| failed(&error))?;
                    self.key_usage.record(data.len(), written);
                    end += written;
                    data = &[];
                }
                ConnectionState::EncodeTlsData(mut record) => {
                    end = encode(&mut record, sealed, end)?;
                }
                ConnectionState::TransmitTlsData(record) => record.done(),
                ConnectionState::PeerClosed => self.peer_closed = true,
                _ => return Err(failed(&"nothing can be sent any more")),
            }
            self.unread.0.drain(..discard);
        });
        Ok(end)
    }

    /// Handles a key at its limit. Returns whether a `KeyUpdate` has to be sent.
    #[cold]
    fn renew_key(&mut self) -> Result<bool, TlsError> {
        let suite = self.common().negotiated_cipher_suite().map(|suite| suite.suite());
        let is_tls13 = self.is_tls13();
        match self.key_usage.renew(suite, is_tls13) {
            KeyLimitAction::None => Ok(false),
            KeyLimitAction::Update => Ok(true),
            KeyLimitAction::Close => {
                self.must_close = true;
                Ok(false)
            }
            KeyLimitAction::Refuse => Err(failed(&"the key has encrypted too much")),
        }
    }

    /// Whether the connection has to be closed, because TLS 1.2 cannot replace its used-up key.
    /// [`TlsState::seal`] still works for long enough to do that in order.
    pub const fn must_close(&self) -> bool {
        self.must_close
    }

    /// Sets how much one key encrypts. The default is [`super::key_usage::KEY_BYTES_MAX`].
    pub const fn set_key_limit(&mut self, bytes_max: u64) {
        self.key_usage.bytes_max = bytes_max;
    }

    /// Appends queued messages and then `close_notify` (RFC 8446 §6.1), once. Before the handshake
    /// is complete there is no `close_notify`.
    pub fn send_close_notify(&mut self, replies: &mut Vec<u8>) {
        if matches!(self.sent, SendState::CloseNotify | SendState::Alert) {
            return;
        }
        self.sent = SendState::CloseNotify;
        self.encode_queued(replies);
        on_either!(&mut self.rustls, rustls => {
        let status = rustls.process_tls_records(&mut self.unread.0);
        let discard = status.discard;
        if let Ok(ConnectionState::WriteTraffic(mut traffic)) = status.state {
            /// A record with 2 bytes of data, its header, nonce, content type and tag, in either version.
            const ALERT_BYTES_MAX: usize = 64;
            let end = replies.len();
            let written = traffic.queue_close_notify(ensure_slice(replies, end, ALERT_BYTES_MAX));
            replies.truncate(end + written.unwrap_or(0));
        }
        self.unread.0.drain(..discard);
        });
    }

    /// Appends what rustls has queued: after an error, the current flight and the alert. Until
    /// then, rustls does not read its input.
    fn encode_queued(&mut self, replies: &mut Vec<u8>) {
        on_either!(&mut self.rustls, rustls => while rustls.wants_write() {
            let status = rustls.process_tls_records(&mut self.unread.0);
            let discard = status.discard;
            let Ok(ConnectionState::EncodeTlsData(mut record)) = status.state else {
                return;
            };
            let end = replies.len();
            if encode(&mut record, replies, end).is_err() {
                return;
            }
            self.unread.0.drain(..discard);
        });
    }

    /// Whether the peer has sent `close_notify`.
    pub const fn peer_closed(&self) -> bool {
        self.peer_closed
    }

    /// Bytes of memory that are held.
    pub fn held(&self) -> usize {
        let for_rewrite = self.rewritten.as_ref().map_or(0, |rewritten| rewritten.held());
        self.unread.0.capacity() + for_rewrite
    }

    /// Number of bytes of an incomplete record or handshake message.
    pub const fn incomplete(&self) -> usize {
        self.unread.0.len()
    }

    const fn is_server(&self) -> bool {
        matches!(self.rustls, Role::Server(_))
    }

    fn common(&self) -> &CommonState {
        on_either!(&self.rustls, rustls => rustls)
    }

    /// The negotiated parameters. Complete after the handshake.
    pub fn facts(&self, server_name: Option<Box<str>>) -> TlsFacts {
        TlsFacts::read(self.common(), server_name)
    }

    /// The verified certificate of the peer. `None`: it sent none.
    pub fn certificate(&self) -> Option<&[u8]> {
        let leaf = self.common().peer_certificates()?.first()?;
        Some(leaf)
    }

    /// All certificates that the peer has sent, its own first. A resumed session has those of its
    /// full handshake.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        self.common().peer_certificates().unwrap_or_default()
    }

    /// Whether the version is TLS 1.3. There, the client needs nothing more after its last flight;
    /// in TLS 1.2 it waits for our reply to it.
    pub fn is_tls13(&self) -> bool {
        self.common().protocol_version() == Some(ProtocolVersion::TLSv1_3)
    }
}

fn failed(error: &impl std::fmt::Display) -> TlsError {
    TlsError::Tls(rustls::Error::General(error.to_string()))
}

fn encode<Data>(
    record: &mut EncodeTlsData<'_, Data>,
    out: &mut Vec<u8>,
    start: usize,
) -> Result<usize, TlsError> {
    // With an empty buffer, rustls returns the required size.
    let written = match record.encode(&mut []) {
        Err(EncodeError::InsufficientSize(InsufficientSizeError { required_size })) => {
            record.encode(ensure_slice(out, start, required_size))
        }
        other => other,
    }
    .map_err(|error| failed(&error))?;
    Ok(start + written)
}
