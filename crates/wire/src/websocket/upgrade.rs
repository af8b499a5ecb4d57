//! Parses and checks a client's request for a WebSocket (RFC 6455 §4.2.1).

use super::origin::{matches_origin, normal_origin};
use super::refusal::{UpgradeRefusal, response};
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use base64::{Engine as _, alphabet};
use httparse::{Header, Request, Status};
use sha1::{Digest as _, Sha1};

/// The most headers in a request: far more than browsers and load balancers send.
const HEADERS_MAX: usize = 64;

const MQTT: &str = "mqtt";

/// Names of the subprotocol that are accepted besides `mqtt`: that of MQTT.js for 3.1, and those
/// that EMQX also accepts.
const PROTOCOLS: [&str; 5] = ["mqttv3.1", "mqttv3.1.1", "mqtt-v3", "mqtt-v3.1.1", "mqtt-v5"];

/// The operator's rules for requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeRules {
    /// `ws.path`: the path of the WebSocket, or [`Self::ANY_PATH`]. A trailing slash is ignored.
    pub path: String,
    /// `ws.origins`: pages that may connect, in the form of [`normal_origin`]. Empty: all.
    /// Requests without an origin are accepted.
    pub origins: Vec<String>,
    /// `ws.health_path`: the path for health checks of load balancers in front.
    pub health_path: Option<String>,
}

/// The purpose of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParsedRequest {
    /// A WebSocket.
    Upgrade(Upgrade),
    /// A health check at [`UpgradeRules::health_path`].
    Health {
        /// The method is HEAD, whose response has no body.
        is_head: bool,
    },
}

/// The data that is kept from a valid request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// [`UpgradeRules::fixed_path`] or else the client's path, with the client's query.
    pub target: Box<str>,
    /// The selected subprotocol, one of those that the client offered.
    pub protocol: &'static str,
    /// The origin of the page, if the client sent one.
    pub origin: Option<Box<str>>,
    /// The `User-Agent` header.
    pub user_agent: Option<Box<str>>,
    /// Whether the client has offered an extension, such as compression. None is accepted.
    pub offers_extension: bool,
    /// Values of the header with the client's address, if [`KeptHeaders::forwarded`] is set.
    pub forwarded: Vec<String>,
    /// The header lines of [`KeptHeaders::headers`]. A broker gets only [`Self::lines_named`].
    pub kept: String,
    accept: String,
}

/// Optional headers to keep.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeptHeaders<'k> {
    /// Names of the headers that any broker of the client may get, in lower case and each once.
    pub headers: &'k [String],
    /// Name of the header with the client's address.
    pub forwarded: Option<&'k str>,
}

/// Length of empty lines before a request. Some clients send them after the previous one (RFC 9112
/// §2.2).
pub fn empty_lines(bytes: &[u8]) -> usize {
    let mut lines = bytes.chunks_exact(2);
    2 * lines.position(|line| line != b"\r\n").unwrap_or(bytes.len() / 2)
}

/// Whether the bytes may begin an HTTP request: methods consist of letters.
pub fn starts_like_http(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(u8::is_ascii_alphabetic)
}

/// Length of the HTTP head at the start of `bytes`. The first `searched` bytes were scanned before,
/// without result.
pub fn head_length(bytes: &[u8], searched: usize) -> Option<usize> {
    const END: &[u8] = b"\r\n\r\n";
    let from = searched.saturating_sub(END.len() - 1);
    let at = bytes.get(from..)?.windows(END.len()).position(|four| four == END)?;
    Some(from + at + END.len())
}

/// The path of a request without its query, and its origin, for logs. Works for invalid requests
/// too.
pub fn path_and_origin(head: &[u8]) -> (Option<String>, Option<String>) {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = Request::new(&mut headers);
    // After an error, the fields parsed before it are set.
    let _known = request.parse(head);
    let path = request.path.map(|target| split(target).0.to_owned());
    let origin = Headers(request.headers).all("origin").next();
    (path, origin.map(str::to_owned))
}

/// The target without its query, which may contain a token.
pub fn without_query(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

/// Splits a target into its path and its query with the question mark. An absolute URI must be
/// accepted too (RFC 9112 §3.2.2).
fn split(target: &str) -> (&str, &str) {
    let address = target.split_once("://");
    let local = match address.filter(|_| !target.starts_with('/')) {
        Some((_, address)) => address.split_at(address.find(['/', '?']).unwrap_or(address.len())).1,
        None => target,
    };
    local.split_at(local.find('?').unwrap_or(local.len()))
}

/// Checks the head of a request. Returns the first error found.
pub fn read_request(
    head: &[u8],
    rules: &UpgradeRules,
    keep: KeptHeaders<'_>,
) -> Result<ParsedRequest, UpgradeRefusal> {
    // Paho for Python sends an empty path as it is. That is not HTTP, but Mosquitto serves it.
    if let Some(rest) = head.strip_prefix(b"GET  HTTP/") {
        return read_request(&[b"GET / HTTP/", rest].concat(), rules, keep);
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = Request::new(&mut headers);
    match request.parse(head) {
        Ok(Status::Complete(_)) => {}
        Err(httparse::Error::TooManyHeaders) => return Err(UpgradeRefusal::TooLarge),
        _ => return Err(UpgradeRefusal::Malformed),
    }
    let (Some(method), Some(target)) = (request.method, request.path) else {
        return Err(UpgradeRefusal::Malformed);
    };
    let headers = Headers(request.headers);
    let (path, query) = split(target);
    // An absolute URI may lack its path.
    let path = if path.is_empty() { "/" } else { path };
    let kind = rules.path_kind(path);
    let has_body = headers.all("transfer-encoding").next().is_some()
        || headers.all("content-length").any(|length| length != "0");
    if has_body {
        return Err(UpgradeRefusal::Malformed);
    }
    if kind == Some(PathKind::Health) && matches!(method, "GET" | "HEAD" | "OPTIONS") {
        // Health checks of HAProxy and others use HTTP/1.0, and the method OPTIONS by default.
        let is_head = method == "HEAD";
        return Ok(ParsedRequest::Health { is_head });
    }
    if request.version != Some(1) {
        return Err(UpgradeRefusal::Malformed);
    }
    if kind != Some(PathKind::WebSocket) {
        return Err(UpgradeRefusal::Path);
    }
    if method != "GET" {
        return Err(UpgradeRefusal::Method);
    }
    if !headers.lists("upgrade", "websocket") || !headers.lists("connection", "upgrade") {
        return Err(UpgradeRefusal::NoUpgrade);
    }
    // Some clients list all versions that they support.
    if !headers.lists("sec-websocket-version", "13") {
        return Err(UpgradeRefusal::Version);
    }
    let key = headers.only("sec-websocket-key");
    let key = key.filter(|key| is_key(key.as_bytes())).ok_or(UpgradeRefusal::Key)?;
    let protocol = headers.protocol().ok_or(UpgradeRefusal::Protocol)?;
    let origin = headers.all("origin").next();
    if let Some(origin) = origin
        && !rules.allow(origin)
    {
        return Err(UpgradeRefusal::Origin);
    }
    let forwarded = keep.forwarded.map(|name| headers.lossy(name));
    let path = rules.fixed_path().unwrap_or(path);
    // Brokers get a valid path, even if the client has left out its slash.
    let slash = if path.starts_with('/') { "" } else { "/" };
    Ok(ParsedRequest::Upgrade(Upgrade {
        target: [slash, path, query].concat().into(),
        protocol,
        origin: origin.map(Into::into),
        user_agent: headers.all("user-agent").next().map(Into::into),
        offers_extension: headers.all("sec-websocket-extensions").any(|list| !list.is_empty()),
        forwarded: forwarded.into_iter().flatten().collect(),
        kept: headers.lines(keep.headers),
        accept: accept_key(key.as_bytes()),
    }))
}

impl Upgrade {
    /// The kept lines of the headers with these names, which are in lower case.
    pub fn lines_named(&self, names: &[String]) -> String {
        let lines = self.kept.split_inclusive("\r\n");
        let is_named = |line: &&str| {
            line.split_once(':').is_some_and(|(name, _)| names.iter().any(|one| one == name))
        };
        lines.filter(is_named).collect()
    }

    /// The response that completes the WebSocket handshake.
    pub fn response(&self) -> Vec<u8> {
        let Self { accept, protocol, .. } = self;
        format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: {protocol}\r\n\r\n"
        )
        .into_bytes()
    }
}

impl ParsedRequest {
    /// The response to a health check.
    pub fn health_response(is_healthy: bool, is_head: bool) -> Vec<u8> {
        let mut whole = if is_healthy {
            response("200 OK", "", "ok")
        } else {
            response("503 Service Unavailable", "", "no new clients here")
        };
        if is_head {
            whole.truncate(head_length(&whole, 0).unwrap_or(whole.len()));
        }
        whole
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PathKind {
    Health,
    WebSocket,
}

impl UpgradeRules {
    /// The value of `ws.path` that accepts every path.
    pub const ANY_PATH: &str = "*";

    /// The only path of the WebSocket. `None` if every path is accepted.
    pub fn fixed_path(&self) -> Option<&str> {
        (self.path != Self::ANY_PATH).then_some(self.path.as_str())
    }

    /// Whether `path` is that of the health check or of the WebSocket. A trailing slash is ignored,
    /// as in EMQX, unless it is the only difference between those two.
    fn path_kind(&self, path: &str) -> Option<PathKind> {
        let health = self.health_path.as_deref();
        let paths = [(health, PathKind::Health), (self.fixed_path(), PathKind::WebSocket)];
        let bare = |path: &str| path.strip_suffix('/').unwrap_or(path).to_owned();
        let exact = paths.iter().find(|(known, _)| *known == Some(path));
        let same = || {
            let mut paths = paths.iter();
            paths.find(|(known, _)| known.map(bare) == Some(bare(path)))
        };
        match exact.or_else(same) {
            Some((_, kind)) => Some(*kind),
            None => self.fixed_path().is_none().then_some(PathKind::WebSocket),
        }
    }

    fn allow(&self, origin: &str) -> bool {
        if self.origins.is_empty() {
            return true;
        }
        let is_allowed = |origin: String| {
            let mut origins = self.origins.iter();
            origins.any(|allowed| matches_origin(&origin, allowed))
        };
        normal_origin(origin).is_some_and(is_allowed)
    }
}

struct Headers<'h>(&'h [Header<'h>]);

impl<'h> Headers<'h> {
    /// The values of a header, without those that are not UTF-8.
    fn all(&self, name: &str) -> impl DoubleEndedIterator<Item = &'h str> {
        let named = self.0.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
        let text = named.filter_map(|header| std::str::from_utf8(header.value).ok());
        text.map(str::trim)
    }

    /// The values of the headers with this name, with invalid UTF-8 replaced: a load balancer
    /// appends its entry to whatever the client sent.
    fn lossy(&self, name: &str) -> impl Iterator<Item = String> {
        let named = self.0.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
        named.map(|header| String::from_utf8_lossy(header.value).into_owned())
    }

    fn only(&self, name: &str) -> Option<&'h str> {
        let mut values = self.all(name);
        values.next().filter(|_| values.next().is_none())
    }

    fn words(&self, name: &str) -> impl Iterator<Item = &'h str> {
        self.all(name).flat_map(|value| value.split(',').map(str::trim))
    }

    fn lists(&self, name: &str, word: &str) -> bool {
        self.words(name).any(|listed| listed.eq_ignore_ascii_case(word))
    }

    /// `mqtt` if it is offered [MQTT-6.0.0-4]. Otherwise the first known name, because clients list
    /// them in order of preference.
    fn protocol(&self) -> Option<&'static str> {
        let offered = || self.words("sec-websocket-protocol");
        if offered().any(|name| name == MQTT) {
            return Some(MQTT);
        }
        let known = |offered: &str| PROTOCOLS.into_iter().find(|known| *known == offered);
        offered().find_map(known)
    }

    fn lines(&self, names: &[String]) -> String {
        let mut lines = String::new();
        for name in names {
            for value in self.all(name) {
                for part in [name, ": ", value, "\r\n"] {
                    lines.push_str(part);
                }
            }
        }
        lines
    }
}

const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The value of `Sec-WebSocket-Accept` for a `Sec-WebSocket-Key` as received.
pub(super) fn accept_key(key: &[u8]) -> String {
    let digest = Sha1::new().chain_update(key).chain_update(GUID);
    STANDARD.encode(digest.finalize())
}

/// Accepts any unused trailing bits: some clients send 22 random letters, and the decoded key is
/// not used.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

pub(super) fn is_key(key: &[u8]) -> bool {
    LENIENT.decode(key).is_ok_and(|nonce| nonce.len() == 16)
}

#[cfg(test)]
mod tests {
    use crate::websocket::upgrade::*;

    #[test]
    fn the_key_of_the_specification_gives_its_accept_value() {
        let key = b"dGhlIHNhbXBsZSBub25jZQ==";
        assert!(is_key(key));
        assert_eq!(accept_key(key), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert!(is_key(b"AAAAAAAAAAAAAAAAAAAAAB=="), "with pad bits");
        assert!(!is_key(b"") && !is_key(b"dGhlIHNhbXBsZQ==") && !is_key(b"dGhlIHNhbXBsZSBub25jZQ"));
    }
}
