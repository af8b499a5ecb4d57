//! The client of the admin API, for the commands that query a running instance: its requests, and
//! its refusals in the words of the command line.

use super::http::{self, DEADLINE, HttpError};
use crate::config::{System, server_trust};
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};
use rustls::ClientConfig;
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tidegate_api::acme::AcmeView;
use tidegate_api::bans::{BannedView, BansView};
use tidegate_api::client_query::{ID_BYTES, beginning};
use tidegate_api::clients::{ClientsView, client_path};
use tidegate_api::closing::ClosingView;
use tidegate_api::events::EventsView;
use tidegate_api::name::{InstanceLevelView, NameView};
use tidegate_api::name_bans::NameBanResultView;
use tidegate_api::orders::{KickView, LogView, OrderView};
use tidegate_api::problems::ProblemsView;
use tidegate_api::route::{FORCE, NO_SUCH_PATH};
use tidegate_api::url::encoded;
use tidegate_api::views::{
    DrainsView, ErrorView, MembersView, PoolView, PoolsView, ReadinessView, ReloadView, StatusView,
};
use tidegate_runtime::secret::Secret;
use tidegate_runtime::units::format_duration;
use tidegate_tier::orders::name_bans::BannedName;
use tidegate_tier::orders::resolve::OrderRequest;
use tidegate_wire::network::Network;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Not the URL of an admin API.
    #[error("{0:?} is not the url of an admin api; write http://HOST:PORT or https://HOST:PORT")]
    Url(String),
    /// There are no certificates to verify the instance with.
    #[error("no CA certificates: {0}; name the CA of the instance's admin.tls with --ca-file")]
    Authorities(String),
    /// The TLS handshake failed.
    #[error(
        "no TLS with {authority}; it needs admin.tls with a certificate for that host, and --ca-file has to name its CA"
    )]
    Handshake {
        /// Host and port.
        authority: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The URL has http, and the instance has `admin.tls`.
    #[error("the admin api has TLS; write --admin https://{0}, and name its CA with --ca-file")]
    NeedsTls(String),
    /// The token contains characters that are not allowed in a header.
    #[error("the token contains characters that cannot be sent in a header")]
    Token,
    /// The TCP connection failed.
    #[error(
        "cannot connect to {authority}; is an instance running, with its admin api there? (--admin URL asks another)"
    )]
    Connect {
        /// Host and port.
        authority: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The connection broke, or the peer does not speak HTTP.
    #[error("no answer from {authority}")]
    Exchange {
        /// Host and port.
        authority: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The response took too long.
    #[error("no answer from {0} within {DEADLINE:?}")]
    Deadline(String),
    /// The response exceeds the size limit.
    #[error("the response of {0} is too long")]
    TooLong(String),
    /// 401 to a request without a token.
    #[error("{0} requires a token; give it with --token-file")]
    Unauthorized(String),
    /// 401 to a token.
    #[error(
        "the token was refused by {0}; --token-file has to be the admin.token_file of that instance, or its admin.write_token_file"
    )]
    TokenRefused(String),
    /// The instance does not know the path. During an upgrade, commands and instances of different
    /// releases meet.
    #[error(
        "{0} does not know this command: the instance there runs another release than this tidegate; `tidegate status` and `tidegate version` name the two"
    )]
    OtherRelease(String),
    /// Any other error status, with the message of the server.
    #[error("{message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The server's explanation and hints.
        message: String,
    },
    /// Another web server has the port. Prometheus has the same default.
    #[error("what answers at {0} is not tidegate; give the address of its admin api with --admin")]
    OtherProgram(String),
    /// The response is JSON, but a field has another type than in this release.
    #[error("the response has a field that this release cannot read")]
    Unexpected(#[source] serde_json::Error),
    /// The runtime could not be built: the process lacks a resource.
    #[error("cannot start a runtime")]
    Runtime(#[source] io::Error),
}

impl ClientError {
    /// Whether a retry may succeed: the instance may be restarting or handing over to a new
    /// process.
    pub const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Connect { .. }
                | Self::Exchange { .. }
                | Self::Deadline(_)
                | Self::Refused { status: 503, .. }
        )
    }
}

/// A response whose view is `T`. It keeps the JSON, because `--json` also prints the fields that
/// this release does not know.
#[derive(Clone, Debug)]
pub struct ApiResponse<T> {
    /// What the instance sent.
    pub json: Value,
    view: PhantomData<T>,
}

impl<T> From<Value> for ApiResponse<T> {
    fn from(json: Value) -> Self {
        Self { json, view: PhantomData }
    }
}

impl<T: DeserializeOwned> ApiResponse<T> {
    /// The fields that this release knows.
    pub fn view(&self) -> Result<T, ClientError> {
        T::deserialize(&self.json).map_err(ClientError::Unexpected)
    }

    /// The entries of one of its lists, for commands that print them one by one.
    pub fn entries<E>(&self, list: &str) -> Vec<ApiResponse<E>> {
        self.json[list].as_array().into_iter().flatten().cloned().map(Into::into).collect()
    }
}

type Requested<T> = Result<ApiResponse<T>, ClientError>;

/// One admin API.
#[derive(Clone, Debug)]
pub struct Client {
    is_https: bool,
    authority: String,
    token: Option<Secret>,
    ca_file: Option<PathBuf>,
    /// Loaded for the first request over HTTPS.
    tls: OnceLock<Arc<ClientConfig>>,
    recognised: OnceLock<()>,
}

impl Client {
    /// A client of `http://HOST:PORT` or `https://HOST:PORT`. Without a scheme, it is http.
    pub fn new(url: &str, token: Option<Secret>) -> Result<Self, ClientError> {
        let bad = || ClientError::Url(url.to_owned());
        let full = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        let uri: Uri = full.parse().map_err(|_| bad())?;
        let authority = uri.authority().ok_or_else(bad)?;
        let has_bad_port =
            !authority.as_str().ends_with(authority.host()) && authority.port_u16().is_none();
        if !matches!(uri.scheme_str(), Some("http" | "https"))
            || authority.as_str().contains('@')
            || matches!(authority.host(), "" | "[]")
            || has_bad_port
            || !matches!(uri.path(), "" | "/")
            || uri.query().is_some()
        {
            return Err(bad());
        }
        Ok(Self {
            is_https: uri.scheme_str() == Some("https"),
            authority: authority.as_str().to_owned(),
            token,
            ca_file: None,
            tls: OnceLock::new(),
            recognised: OnceLock::new(),
        })
    }

    /// Verifies the instance by the certificates in this file. `None`: by those of the system.
    #[must_use]
    pub fn with_ca_file(self, ca_file: Option<PathBuf>) -> Self {
        Self { ca_file, ..self }
    }

    /// `GET /readyz`
    pub fn readiness(&self) -> Requested<ReadinessView> {
        self.request(Method::GET, "/readyz")
    }

    /// `GET /api/v1/status`
    pub fn status(&self) -> Requested<StatusView> {
        self.request(Method::GET, "/api/v1/status")
    }

    /// `GET /api/v1/problems`
    pub fn problems(&self) -> Requested<ProblemsView> {
        self.request(Method::GET, "/api/v1/problems")
    }

    /// `GET /api/v1/problems?tier`: the problems of all members.
    pub fn tier_problems(&self) -> Requested<ProblemsView> {
        self.request(Method::GET, "/api/v1/problems?tier")
    }

    /// `GET /api/v1/members`
    pub fn members(&self) -> Requested<MembersView> {
        self.request(Method::GET, "/api/v1/members")
    }

    /// `GET /api/v1/drains`
    pub fn drains(&self) -> Requested<DrainsView> {
        self.request(Method::GET, "/api/v1/drains")
    }

    /// `GET /api/v1/bans`
    pub fn bans(&self) -> Requested<BansView> {
        self.request(Method::GET, "/api/v1/bans")
    }

    /// `GET /api/v1/pools`
    pub fn pools(&self) -> Requested<PoolsView> {
        self.request(Method::GET, "/api/v1/pools")
    }

    /// `GET /api/v1/name`
    pub fn name(&self) -> Requested<NameView> {
        self.request(Method::GET, "/api/v1/name")
    }

    /// `GET /api/v1/acme`
    pub fn acme(&self) -> Requested<AcmeView> {
        self.request(Method::GET, "/api/v1/acme")
    }

    /// `POST /api/v1/old-processes/retire`
    pub fn retire(&self, rate: Option<u32>) -> Requested<KickView> {
        let query = [("rate", rate.map(|rate| rate.to_string()))];
        self.request(Method::POST, &target("/api/v1/old-processes/retire", query))
    }

    /// `POST /api/v1/acme/renew`
    pub fn renew(&self, is_leaked: bool) -> Requested<AcmeView> {
        let query = if is_leaked { "?leaked" } else { "" };
        self.request(Method::POST, &format!("/api/v1/acme/renew{query}"))
    }

    /// `GET /api/v1/pools/NAME`
    pub fn pool(&self, name: &str) -> Requested<PoolView> {
        self.request(Method::GET, &format!("/api/v1/pools/{}", encoded(name)))
    }

    /// `GET /api/v1/clients` with these query keys; `tier` queries all members.
    pub fn clients(&self, tier: bool, query: &[(&str, String)]) -> Requested<ClientsView> {
        let tier = ("tier", tier.then(String::new));
        let query = query.iter().map(|(key, value)| (*key, Some(value.clone())));
        self.request(Method::GET, &target("/api/v1/clients", [tier].into_iter().chain(query)))
    }

    /// `GET /api/v1/clients/ID` of all members. `is_id`: `selector` is a client id, even if it
    /// looks like an address.
    pub fn client(&self, selector: &str, is_id: bool) -> Requested<ClientsView> {
        self.request(Method::GET, &client_path(selector, is_id))
    }

    /// `POST /api/v1/clients/ID/kick`
    pub fn kick(&self, selector: &str, is_id: bool, rate: Option<u32>) -> Requested<KickView> {
        let selector = encoded(beginning(selector, ID_BYTES));
        let query = [("id", is_id.then(String::new)), ("rate", rate.map(|rate| rate.to_string()))];
        self.request(Method::POST, &target(&format!("/api/v1/clients/{selector}/kick"), query))
    }

    /// `GET /api/v1/events` of all members, from `since` (Unix milliseconds).
    pub fn events(&self, limit: usize, since: u64) -> Requested<EventsView> {
        self.request(Method::GET, &format!("/api/v1/events?tier&limit={limit}&since={since}"))
    }

    /// `POST /api/v1/log/LEVEL`
    pub fn log(&self, level: &str, module: Option<&str>) -> Requested<LogView> {
        let path = format!("/api/v1/log/{}", encoded(level));
        self.request(Method::POST, &target(&path, [("module", module.map(str::to_owned))]))
    }

    /// `GET` of a path with its query, as plain JSON.
    pub fn get(&self, path: &str) -> Result<Value, ClientError> {
        self.request::<Value>(Method::GET, path).map(|response| response.json)
    }

    /// `GET /metrics` as text.
    pub fn metrics(&self) -> Result<String, ClientError> {
        let (status, body) = self.fetch(Method::GET, "/metrics")?;
        if status.is_success() {
            return Ok(String::from_utf8_lossy(&body).into_owned());
        }
        self.parse_response(status, &body).map(|response| response.to_string())
    }

    /// `POST /api/v1/reload`. A file with errors is a normal response. `check`: only report the
    /// changes.
    pub fn reload(&self, check: bool) -> Requested<ReloadView> {
        let query = if check { "?check" } else { "" };
        self.request(Method::POST, &format!("/api/v1/reload{query}"))
    }

    /// `POST /api/v1/members/MEMBER/reload`, which responds like [`Self::reload`].
    pub fn reload_member(&self, member: &str, check: bool) -> Requested<ReloadView> {
        let path = format!("/api/v1/members/{}/reload", encoded(member));
        self.request(Method::POST, &target(&path, [("check", check.then(String::new))]))
    }

    /// `POST /api/v1/bans`
    pub fn ban(
        &self,
        network: Network,
        lasts: Option<Duration>,
        reason: &str,
    ) -> Requested<BannedView> {
        let query = [
            ("cidr", Some(network.to_string())),
            ("for", lasts.map(format_duration)),
            ("reason", Some(reason.to_owned()).filter(|reason| !reason.is_empty())),
        ];
        self.request(Method::POST, &target("/api/v1/bans", query))
    }

    /// `DELETE /api/v1/bans/CIDR`
    pub fn unban(&self, network: Network) -> Requested<BannedView> {
        let cidr = network.to_string();
        self.request(Method::DELETE, &format!("/api/v1/bans/{}", encoded(&cidr)))
    }

    /// `POST /api/v1/banned-names`
    pub fn ban_name(
        &self,
        name: &BannedName,
        lasts: Option<Duration>,
        reason: &str,
    ) -> Requested<NameBanResultView> {
        let query = [
            (name.field().label(), Some(name.text().to_owned())),
            ("for", lasts.map(format_duration)),
            ("reason", Some(reason.to_owned()).filter(|reason| !reason.is_empty())),
        ];
        self.request(Method::POST, &target("/api/v1/banned-names", query))
    }

    /// `DELETE /api/v1/banned-names`
    pub fn unban_name(&self, name: &BannedName) -> Requested<NameBanResultView> {
        let query = [(name.field().label(), Some(name.text().to_owned()))];
        self.request(Method::DELETE, &target("/api/v1/banned-names", query))
    }

    /// Applies or revokes an override of an endpoint, in one pool or in all that have it.
    pub fn order(&self, order: &OrderRequest<'_>) -> Requested<OrderView> {
        let (verb, value) = order.action.command(order.on);
        self.endpoint(verb, "value", value, order)
    }

    /// Drains an endpoint and closes its clients, at most `rate` a second.
    pub fn empty(&self, drain: &OrderRequest<'_>, rate: Option<u32>) -> Requested<OrderView> {
        self.endpoint("empty", "rate", rate.map(|rate| rate.to_string()), drain)
    }

    /// The jobs that close connections, on all members.
    pub fn closing(&self) -> Result<ClosingView, ClientError> {
        self.request(Method::GET, "/api/v1/closing?tier")?.view()
    }

    /// `POST /api/v1/pools/NAME/level`. `options`: of the query, such as `rules`.
    pub fn level(&self, pool: &str, rate: Option<u32>, options: &[&str]) -> Requested<KickView> {
        let rate = ("rate", rate.map(|rate| rate.to_string()));
        let query = options.iter().map(|option| (*option, Some(String::new()))).chain([rate]);
        let path = format!("/api/v1/pools/{}/level", encoded(pool));
        self.request(Method::POST, &target(&path, query))
    }

    /// Levels the clients over the instances.
    pub fn level_instances(
        &self,
        rate: Option<u32>,
        is_dry_run: bool,
    ) -> Requested<InstanceLevelView> {
        let query = [
            ("rate", rate.map(|rate| rate.to_string())),
            ("dry_run", is_dry_run.then(String::new)),
        ];
        self.request(Method::POST, &target("/api/v1/members/level", query))
    }

    fn endpoint(
        &self,
        verb: &str,
        key: &str,
        value: Option<String>,
        order: &OrderRequest<'_>,
    ) -> Requested<OrderView> {
        let path = format!("/api/v1/endpoints/{}/{verb}", encoded(order.endpoint));
        let query = [
            (key, value),
            ("pool", order.pool.map(str::to_owned)),
            ("for", order.lasts.map(format_duration)),
            ("reason", Some(order.reason.to_owned()).filter(|reason| !reason.is_empty())),
            ("force", order.force.then(String::new)),
        ];
        self.request(Method::POST, &target(&path, query))
    }

    fn request<T>(&self, method: Method, path: &str) -> Requested<T> {
        let (status, body) = self.fetch(method, path)?;
        self.parse_response(status, &body).map(Into::into)
    }

    fn fetch(&self, method: Method, path: &str) -> Result<(StatusCode, Bytes), ClientError> {
        // All fields of the views have defaults, so any JSON would read as "nothing is wrong".
        // A proxy in between may pass only the second path. The first request has no token, which
        // would otherwise go in clear text to a port that has TLS.
        if self.recognised.get().is_none()
            && self.is_foreign("/readyz", None)?
            && self.is_foreign("/api/v1/status", self.token.as_ref())?
        {
            return Err(ClientError::OtherProgram(self.authority.clone()));
        }
        self.recognised.get_or_init(|| ());
        self.send(method, path, self.token.as_ref())
    }

    /// Whether no instance answers a path like this. Other refusals have messages of their own.
    fn is_foreign(&self, path: &str, token: Option<&Secret>) -> Result<bool, ClientError> {
        let (status, body) = self.send(Method::GET, path, token)?;
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        Ok(matches!(status.as_u16(), 200..=400 | 404) && !json["phase"].is_string())
    }

    fn send(
        &self,
        method: Method,
        path: &str,
        token: Option<&Secret>,
    ) -> Result<(StatusCode, Bytes), ClientError> {
        let authority = self.authority.clone();
        let url = format!("{}://{authority}{path}", if self.is_https { "https" } else { "http" });
        let mut request = Request::builder().method(method).uri(&url);
        request = request.header(ACCEPT, "application/json");
        request = request.header(hyper::header::UPGRADE_INSECURE_REQUESTS, "1");
        if let Some(token) = token {
            let value = HeaderValue::from_bytes(format!("Bearer {}", token.expose()).as_bytes());
            let mut value = value.map_err(|_| ClientError::Token)?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(Empty::new()).map_err(|_| ClientError::Url(url))?;
        match http::send(request, self.tls()?) {
            Ok((StatusCode::UPGRADE_REQUIRED, _)) => Err(ClientError::NeedsTls(authority)),
            Ok(response) => Ok(response),
            Err(HttpError::Connect(source)) => Err(ClientError::Connect { authority, source }),
            Err(HttpError::Handshake(source)) => Err(ClientError::Handshake { authority, source }),
            Err(HttpError::Exchange(source)) => Err(ClientError::Exchange { authority, source }),
            Err(HttpError::Deadline) => Err(ClientError::Deadline(authority)),
            Err(HttpError::TooLong) => Err(ClientError::TooLong(authority)),
            Err(HttpError::Runtime(source)) => Err(ClientError::Runtime(source)),
        }
    }

    /// `None`: the URL has http.
    fn tls(&self) -> Result<Option<Arc<ClientConfig>>, ClientError> {
        if self.is_https && self.tls.get().is_none() {
            let loaded = server_trust(&System, self.ca_file.as_deref());
            let loaded = loaded.map_err(ClientError::Authorities)?;
            self.tls.get_or_init(|| loaded);
        }
        Ok(self.tls.get().cloned())
    }

    fn parse_response(&self, status: StatusCode, body: &[u8]) -> Result<Value, ClientError> {
        if status == StatusCode::UNAUTHORIZED {
            return Err(match self.token {
                None => ClientError::Unauthorized(self.authority.clone()),
                Some(_) => ClientError::TokenRefused(self.authority.clone()),
            });
        }
        let value: Option<Value> = serde_json::from_slice(body).ok();
        let is_not_ready = value.as_ref().is_some_and(|value| value["ready"] == false);
        if status.is_success() || status == StatusCode::UNPROCESSABLE_ENTITY || is_not_ready {
            return value.ok_or_else(|| ClientError::OtherProgram(self.authority.clone()));
        }
        let refusal = value.and_then(|value| ErrorView::deserialize(value).ok());
        let ErrorView { error: mut message, hints } = refusal.unwrap_or_default();
        if status == StatusCode::NOT_FOUND && message == NO_SUCH_PATH {
            return Err(ClientError::OtherRelease(self.authority.clone()));
        }
        if message.is_empty() {
            message = format!("the request was refused with the status {status}");
        }
        message.push_str(&advice(&hints));
        Err(ClientError::Refused { status: status.as_u16(), message })
    }
}

/// Builds a request target. A key without a value is left out; one with an empty value is written
/// as a flag.
fn target<'k>(path: &str, query: impl IntoIterator<Item = (&'k str, Option<String>)>) -> String {
    let pair = |(key, value): (&str, Option<String>)| match value?.as_str() {
        "" => Some(key.to_owned()),
        value => Some(format!("{key}={}", encoded(value))),
    };
    let query: Vec<_> = query.into_iter().filter_map(pair).collect();
    format!("{path}?{}", query.join("&")).trim_end_matches('?').to_owned()
}

/// The hints of the API in the words of the command line: what to write instead, then where to
/// look.
fn advice(hints: &[String]) -> String {
    let (mut values, mut commands) = (Vec::new(), Vec::new());
    for hint in hints {
        match hint.strip_prefix("GET /api/v1/") {
            Some(command @ ("bans" | "members" | "pools" | "status")) => {
                commands.push(format!("`tidegate {command}`"));
            }
            Some("closing?tier") => commands.push("`tidegate status`".to_owned()),
            _ if hint == FORCE => values.push("--force".to_owned()),
            _ => values.push(hint.clone()),
        }
    }
    let parts = [("try", values, " or "), ("see", commands, " and ")].into_iter();
    let parts = parts.filter(|(_, words, _)| !words.is_empty());
    parts.map(|(verb, words, and)| ["; ", verb, " ", &words.join(and)].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_with_and_without_scheme() {
        for (url, is_https, authority) in [
            ("http://127.0.0.1:9090", false, "127.0.0.1:9090"),
            ("127.0.0.1:9090", false, "127.0.0.1:9090"),
            ("https://lb-1.example:9090/", true, "lb-1.example:9090"),
            ("http://[::1]:9090", false, "[::1]:9090"),
            ("http://lb-1.example", false, "lb-1.example"),
        ] {
            let client = Client::new(url, None).unwrap();
            assert_eq!(
                (client.is_https, client.authority.as_str()),
                (is_https, authority),
                "{url}"
            );
        }
    }

    #[test]
    fn urls_that_cannot_work_are_refused_with_a_reason() {
        for url in [
            "",
            "ftp://a:1",
            "http://",
            "http://a:b",
            "http://a:99999",
            "http://u@a:1",
            "http://a:1/x",
            "a b",
        ] {
            let error = Client::new(url, None).unwrap_err();
            assert!(matches!(error, ClientError::Url(_)), "{url}: {error:?}");
        }
    }

    #[test]
    fn encoding_leaves_nothing_that_has_a_meaning_in_a_path() {
        assert_eq!(encoded("[::1]:1883"), "%5B%3A%3A1%5D%3A1883");
        assert_eq!(encoded("a/b?c&d é"), "a%2Fb%3Fc%26d%20%C3%A9");
    }

    #[test]
    fn a_refusal_has_the_message_of_the_server() {
        let client = Client::new("127.0.0.1:9090", None).unwrap();
        let body = br#"{"error": "no pool of this name", "try": ["emqx", "other"]}"#;
        let error = client.parse_response(StatusCode::NOT_FOUND, body).unwrap_err();
        assert_eq!(error.to_string(), "no pool of this name; try emqx or other");
        let body = br#"{"error": "there is no endpoint x", "try": ["10.0.0.1:1883", "GET /api/v1/pools"]}"#;
        let error = client.parse_response(StatusCode::NOT_FOUND, body).unwrap_err();
        assert_eq!(
            error.to_string(),
            "there is no endpoint x; try 10.0.0.1:1883; see `tidegate pools`"
        );
        let body =
            br#"{"error": "no such path", "try": ["GET /api/v1/pools", "GET /api/v1/status"]}"#;
        let error = client.parse_response(StatusCode::NOT_FOUND, body).unwrap_err();
        assert!(error.to_string().contains("another release"), "{error}");
        let body = br#"{"error": "it is the last one", "try": ["?force"]}"#;
        let error = client.parse_response(StatusCode::CONFLICT, body).unwrap_err();
        assert_eq!(error.to_string(), "it is the last one; try --force");
        let error = client.parse_response(StatusCode::BAD_GATEWAY, b"<html>").unwrap_err();
        assert_eq!(error.to_string(), "the request was refused with the status 502 Bad Gateway");
        let refused = |token: Option<&str>| {
            let token = token.map(|token| Secret::new(token.to_owned()));
            let client = Client::new("127.0.0.1:9090", token).unwrap();
            let error = client.parse_response(StatusCode::UNAUTHORIZED, b"{}").unwrap_err();
            error.to_string()
        };
        assert!(refused(None).contains("requires a token; give it"));
        assert!(refused(Some("wrong")).starts_with("the token was refused by 127.0.0.1:9090"));
        let error = client.parse_response(StatusCode::OK, b"<html>").unwrap_err();
        assert!(matches!(error, ClientError::OtherProgram(_)));
    }
}
