//! The `ClientHello` of TLS (RFC 8446 §4.1.2, RFC 5246 §7.4.1.2), fragmented over any number of
//! records.
//!
//! | part | bytes |
//! |---|---|
//! | record header | 22, version (2), length (2); repeated for each record |
//! | message header | 1, length (3) |
//! | version, random | 2, 32 |
//! | session id, cipher suites, compression | each a length (1, 2, 1) and that many bytes |
//! | extensions | length (2); each: type (2), length (2), that many bytes |
//!
//! Decoding it first shows whether it is complete, so that half a `ClientHello` takes no handshake
//! slot. It also gives the server name, the maximum record size, and what the client offers, which
//! decides how it is served. Anything that is not a `ClientHello` is left to the TLS library, which
//! answers with the right alert.
//!
//! The client is not authenticated yet, so the cost per byte must be constant, whatever its records
//! and extensions look like.

use crate::reader::Reader;

const HANDSHAKE: u8 = 22;
const RECORD_HEADER_BYTES: usize = 5;
/// RFC 5246 §6.2.1: the plaintext limit, and the maximum expansion of a protected record.
const RECORD_BYTES_MAX: usize = 16384 + 2048;
const MESSAGE_HEADER_BYTES: usize = 4;
const CLIENT_HELLO: u8 = 1;
const RANDOM_BYTES: usize = 32;

const SERVER_NAME: u16 = 0;
const MAX_FRAGMENT_LENGTH: u16 = 1;
const SUPPORTED_GROUPS: u16 = 10;
const ALPN: u16 = 16;
const SUPPORTED_VERSIONS: u16 = 43;
const PRE_SHARED_KEY: u16 = 41;
const PSK_MODES: u16 = 45;
const KEY_SHARE: u16 = 51;

/// P-256, P-384, P-521, X25519 and X25519MLKEM768.
const KNOWN_GROUPS: [u16; 5] = [23, 24, 25, 29, 0x11ec];

/// Result of decoding the bytes received so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodedHello {
    /// The complete message.
    Complete(ClientHello),
    /// At least `need` more bytes are required.
    Incomplete {
        /// A lower bound, never 0.
        need: usize,
    },
    /// Not a `ClientHello`, or a malformed one.
    Other,
}

/// The fields of a `ClientHello` that tidegate uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of one message")]
pub struct ClientHello {
    /// The `host_name` of the server name extension (RFC 6066 §3) as received. It need not be a
    /// valid name.
    pub server_name: Option<Vec<u8>>,
    /// Position of the two bytes of that extension's type.
    pub server_name_offset: Option<FieldOffset>,
    /// The types of all extensions, in order.
    pub extension_types: Vec<u16>,
    /// Type, length, version and random. No other message begins with the same bytes.
    pub head: Option<[u8; 38]>,
    /// Maximum plaintext size of a record to this client (RFC 6066 §4), 512 to 4096.
    pub fragment_bytes_max: Option<u16>,
    /// The newest version that the client offers: 0x0303 is TLS 1.2, 0x0304 TLS 1.3.
    pub version_max: u16,
    /// Whether TLS 1.3 is in its list of versions.
    pub offers_tls13: bool,
    /// Whether the hello has the format of SSL 2.0, which old Java uses for any version (RFC 5246
    /// §E.2). Only its version is decoded then.
    pub is_ssl2_format: bool,
    /// Whether the session id is not empty.
    pub has_session_id: bool,
    /// Whether the client would resume in TLS 1.3 without a new key exchange (`psk_ke`, RFC 8446
    /// §4.2.9).
    pub resumes_without_exchange: bool,
    /// The groups that the client offers for the key exchange.
    pub groups: Groups,
    /// The groups for which it sends a key share.
    pub key_shares: Groups,
    /// One bit for each of the cipher suites that tidegate supports; see [`Self::offers`].
    pub supported_suites: u16,
    /// The ALPN protocols that the client offers (RFC 7301 §3.1), each after its length.
    pub alpn: Vec<u8>,
}

impl ClientHello {
    /// The server name, if it is text.
    pub fn name(&self) -> Option<&str> {
        std::str::from_utf8(self.server_name.as_deref()?).ok()
    }

    /// Whether the client offers this cipher suite. Always `false` for one that tidegate does not
    /// support.
    pub fn offers(&self, suite: u16) -> bool {
        self.supported_suites & suite_bit(&suite.to_be_bytes()) != 0
    }

    /// Whether the hello brings a ticket of TLS 1.3, or another pre-shared key.
    pub fn has_ticket(&self) -> bool {
        self.extension_types.contains(&PRE_SHARED_KEY)
    }

    /// The ALPN protocols that the client offers.
    pub fn protocols(&self) -> impl Iterator<Item = &[u8]> {
        let mut names = Reader::new(&self.alpn);
        std::iter::from_fn(move || {
            let length = names.u8()?;
            names.take(length.into())
        })
    }
}

/// The key exchange groups that a client offers and tidegate supports, in the client's order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Groups([u16; KNOWN_GROUPS.len()]);

impl Groups {
    /// The groups' numbers (RFC 8446 §4.2.7).
    pub fn iter(self) -> impl Iterator<Item = u16> {
        self.0.into_iter().take_while(|group| *group != 0)
    }

    /// Whether this group is among them.
    pub fn contains(self, group: u16) -> bool {
        self.iter().any(|own| own == group)
    }
}

impl FromIterator<u16> for Groups {
    fn from_iter<Offered: IntoIterator<Item = u16>>(offered: Offered) -> Self {
        let mut groups = Self::default();
        for group in offered.into_iter().filter(|group| KNOWN_GROUPS.contains(group)) {
            if let Some(place) = groups.0.iter_mut().find(|own| **own == 0 || **own == group) {
                *place = group;
            }
        }
        groups
    }
}

/// Position of a two-byte field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldOffset {
    /// Offset in the message, including its header.
    pub in_message: usize,
    /// Offsets of the two bytes in the decoded input. A record header may lie between them.
    pub in_wire: [usize; 2],
}

/// Decodes the `ClientHello` at the start of `wire`.
pub fn decode_client_hello(wire: &[u8]) -> DecodedHello {
    HelloReader::default().read(wire)
}

/// Decodes a `ClientHello` that arrives in pieces. Each byte is read once, so a client that sends
/// single bytes costs no more CPU time.
#[derive(Debug, Default)]
pub struct HelloReader {
    message: Vec<u8>,
    /// Number of bytes of the input already read.
    at: usize,
    /// Bytes of the current record that are still missing.
    record_left: usize,
}

impl HelloReader {
    /// Continues with `wire`: the bytes of earlier calls and new ones. Call it again only after
    /// [`DecodedHello::Incomplete`].
    pub fn read(&mut self, wire: &[u8]) -> DecodedHello {
        if let [0x80..=0xff, rest @ ..] = wire {
            return ssl2_format(rest);
        }
        let mut reader = Reader::new(wire.get(self.at..).unwrap_or_default());
        loop {
            if self.record_left == 0 {
                let Some(header) = reader.array::<RECORD_HEADER_BYTES>() else {
                    return no_header(reader.rest());
                };
                let [HANDSHAKE, 3, _, high, low] = header else {
                    return DecodedHello::Other;
                };
                self.record_left = usize::from(u16::from_be_bytes([high, low]));
                if self.record_left == 0 || self.record_left > RECORD_BYTES_MAX {
                    return DecodedHello::Other;
                }
                self.at = wire.len().saturating_sub(reader.rest().len());
            }
            let available = reader.rest().len().min(self.record_left);
            let fragment = reader.take(available).unwrap_or_default();
            self.message.extend_from_slice(fragment);
            self.record_left = self.record_left.saturating_sub(available);
            self.at = self.at.saturating_add(available);
            match missing(&self.message) {
                Some(0) => {
                    // A client may send nothing more before our reply. If it does, the TLS library
                    // handles that.
                    let length = MESSAGE_HEADER_BYTES.saturating_add(body_length(&self.message));
                    self.message.truncate(length);
                    return read_message(&self.message, wire)
                        .map_or(DecodedHello::Other, DecodedHello::Complete);
                }
                Some(need) if self.record_left > 0 => {
                    let need = need.min(self.record_left);
                    return DecodedHello::Incomplete { need };
                }
                Some(_) => {}
                None => return DecodedHello::Other,
            }
        }
    }

    /// Bytes of memory that it holds in addition to the input.
    pub const fn held(&self) -> usize {
        self.message.capacity()
    }
}

/// Decodes a hello in the format of SSL 2.0. `rest` follows its first byte, and has the second byte
/// of the length, the type of the message and the version.
fn ssl2_format(rest: &[u8]) -> DecodedHello {
    match rest {
        [_, CLIENT_HELLO, 3, minor @ 0..=3, ..] => DecodedHello::Complete(ClientHello {
            version_max: u16::from_be_bytes([3, *minor]),
            is_ssl2_format: true,
            ..ClientHello::default()
        }),
        [] | [_] | [_, CLIENT_HELLO] | [_, CLIENT_HELLO, 3] => DecodedHello::Incomplete { need: 1 },
        _ => DecodedHello::Other,
    }
}

/// The result for an incomplete record header: `Incomplete` as long as it can still become that of
/// a handshake record.
fn no_header(start: &[u8]) -> DecodedHello {
    match start {
        [] | [HANDSHAKE] | [HANDSHAKE, 3, ..] => DecodedHello::Incomplete {
            need: RECORD_HEADER_BYTES.saturating_sub(start.len()).max(1),
        },
        _ => DecodedHello::Other,
    }
}

/// Number of missing bytes of the message. `None`: not a `ClientHello`.
fn missing(message: &[u8]) -> Option<usize> {
    if message.first().is_some_and(|first| *first != CLIENT_HELLO) {
        return None;
    }
    let header = MESSAGE_HEADER_BYTES.saturating_sub(message.len());
    if header > 0 {
        return Some(header);
    }
    let whole = MESSAGE_HEADER_BYTES.saturating_add(body_length(message));
    Some(whole.saturating_sub(message.len()))
}

fn body_length(message: &[u8]) -> usize {
    match message {
        [_, high, middle, low, ..] => {
            usize::try_from(u32::from_be_bytes([0, *high, *middle, *low])).unwrap_or(usize::MAX)
        }
        _ => 0,
    }
}

/// Offset in `wire` of the message byte at `offset`.
fn position(wire: &[u8], mut offset: usize) -> Option<usize> {
    let mut reader = Reader::new(wire);
    loop {
        let [_, _, _, high, low] = reader.array::<RECORD_HEADER_BYTES>()?;
        let length = usize::from(u16::from_be_bytes([high, low]));
        if offset < length {
            let start = wire.len().checked_sub(reader.rest().len())?;
            return start.checked_add(offset);
        }
        offset = offset.checked_sub(length)?;
        reader.take(length)?;
    }
}

fn field_offset(wire: &[u8], in_message: usize) -> Option<FieldOffset> {
    let second = in_message.checked_add(1)?;
    Some(FieldOffset {
        in_message,
        in_wire: [position(wire, in_message)?, position(wire, second)?],
    })
}

fn read_message(message: &[u8], wire: &[u8]) -> Option<ClientHello> {
    let mut reader = Reader::new(message);
    reader.take(MESSAGE_HEADER_BYTES)?;
    let mut hello = ClientHello {
        version_max: reader.u16()?,
        head: message.first_chunk().copied(),
        ..ClientHello::default()
    };
    reader.take(RANDOM_BYTES)?;
    let session_id = usize::from(reader.u8()?);
    hello.has_session_id = !reader.take(session_id)?.is_empty();
    let suites = reader.prefixed()?.chunks_exact(2);
    hello.supported_suites = suites.fold(0, |bits, suite| bits | suite_bit(suite));
    let compression = usize::from(reader.u8()?);
    reader.take(compression)?;
    if reader.is_empty() {
        return Some(hello);
    }
    let extensions = reader.prefixed()?;
    let first = message.len().checked_sub(reader.rest().len())?.checked_sub(extensions.len())?;
    let mut extensions = Reader::new(extensions);
    let length = extensions.rest().len();
    let mut named_at = None;
    while !extensions.is_empty() {
        let at = first.checked_add(length.checked_sub(extensions.rest().len())?)?;
        let kind = extensions.u16()?;
        let body = extensions.prefixed()?;
        hello.extension_types.push(kind);
        match kind {
            // RFC 8446 §4.2 allows one extension of each type.
            SERVER_NAME if named_at.is_some() => return None,
            SERVER_NAME => {
                hello.server_name = host_name(body).map(<[u8]>::to_vec);
                named_at = Some(at);
            }
            ALPN => hello.alpn = Reader::new(body).prefixed().unwrap_or_default().to_vec(),
            MAX_FRAGMENT_LENGTH => hello.fragment_bytes_max = fragment_bytes_max(body),
            SUPPORTED_GROUPS => hello.groups = groups(body).collect(),
            PSK_MODES => {
                hello.resumes_without_exchange = body.iter().skip(1).any(|mode| *mode == 0);
            }
            KEY_SHARE => hello.key_shares = key_shares(body).collect(),
            SUPPORTED_VERSIONS => {
                hello.version_max = versions(body).max().unwrap_or(hello.version_max);
                hello.offers_tls13 = versions(body).any(|version| version == 0x0304);
            }
            _ => {}
        }
    }
    if let Some(at) = named_at {
        // Done once at the end, because it walks over all records.
        hello.server_name_offset = Some(field_offset(wire, at)?);
    }
    Some(hello)
}

/// A bit for each suite of TLS 1.3, and of TLS 1.2 with ECDHE and AES-GCM or `ChaCha20`. 0 for all
/// others.
const fn suite_bit(suite: &[u8]) -> u16 {
    match suite {
        [0x13, 1] => 1,
        [0x13, 2] => 1 << 1,
        [0x13, 3] => 1 << 2,
        [0xc0, 0x2b] => 1 << 3,
        [0xc0, 0x2c] => 1 << 4,
        [0xc0, 0x2f] => 1 << 5,
        [0xc0, 0x30] => 1 << 6,
        [0xcc, 0xa8] => 1 << 7,
        [0xcc, 0xa9] => 1 << 8,
        _ => 0,
    }
}

/// RFC 6066 §3: a list of names. Its only defined type is `host_name` (0).
fn host_name(body: &[u8]) -> Option<&[u8]> {
    let mut list = Reader::new(Reader::new(body).prefixed()?);
    match list.u8()? {
        0 => list.prefixed(),
        _ => None,
    }
}

/// RFC 6066 §4: 1 to 4 mean 2^9 to 2^12 bytes.
const fn fragment_bytes_max(body: &[u8]) -> Option<u16> {
    match body {
        [1] => Some(512),
        [2] => Some(1024),
        [3] => Some(2048),
        [4] => Some(4096),
        _ => None,
    }
}

/// RFC 8446 §4.2.1. Values of the form 0x?A?A are GREASE (RFC 8701).
fn versions(body: &[u8]) -> impl Iterator<Item = u16> {
    let mut reader = Reader::new(body);
    let list = reader.u8().and_then(|length| reader.take(length.into()));
    let mut list = Reader::new(list.unwrap_or_default());
    std::iter::from_fn(move || list.u16()).filter(|version| version >> 8 == 3)
}

/// RFC 8446 §4.2.7.
fn groups(body: &[u8]) -> impl Iterator<Item = u16> {
    let mut list = Reader::new(Reader::new(body).prefixed().unwrap_or_default());
    std::iter::from_fn(move || list.u16())
}

/// RFC 8446 §4.2.8: each entry is a group and a key.
fn key_shares(body: &[u8]) -> impl Iterator<Item = u16> {
    let mut list = Reader::new(Reader::new(body).prefixed().unwrap_or_default());
    std::iter::from_fn(move || {
        let group = list.u16()?;
        list.prefixed().map(|_key| group)
    })
}

#[cfg(test)]
#[path = "client_hello_tests.rs"]
mod tests;
