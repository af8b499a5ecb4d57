//! `pools.NAME.health`: the kind of probe, its interval, and what the results mean.

use super::parse::{self, HOUR, ms, s};
use super::{ConfigValue, routing};
use crate::config::key::{
    KeyReader, TEXT, ValueForm, ValueType, boolean, duration, integer, secret, text, word, word_of,
};
use crate::config::secrecy::REDACTED;
use crate::config::table::ConfigTable;
use hyper::header::{CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING};
use serde::Serialize;
use serde_json::Value as Json;
use std::time::Duration;
use tidegate_brokers::health::{MqttLogin, Probe, ProxyHeader, Settings};
use tidegate_brokers::pool::ProxyProtocol;
use tidegate_runtime::secret::Secret;
use tidegate_runtime::units::format_duration;

/// EMQX's own HTTP API.
const HTTP_PORT: u16 = 18_083;
/// Returns 503 while a node evacuates; 404 where the broker does not know it.
const HTTP_PATH: &str = "/api/v5/load_rebalance/availability_check";
/// Returns 200 while the broker runs, also in EMQX 4. The files for later versions name another.
const HTTP_FALLBACK_PATH: &str = "/status";

/// Servers refuse requests with many more headers.
const HEADERS_MAX: usize = 32;

/// Longest client id of a probe; brokers must take 23 bytes and usually take far more.
const CLIENT_ID_BYTES_MAX: usize = 256;

/// The smallest `fast_interval`, also of one that is derived.
const FAST_INTERVAL_MIN: Duration = ms(50);

/// The largest `timeout`, also of one that is derived.
const TIMEOUT_MAX: Duration = s(60);

/// The largest derived timeout of a broker's first probe. Readiness, an upgrade and the broker's
/// clients wait for that probe, so a long `interval` must not lengthen it.
const FIRST_TIMEOUT_MAX: Duration = s(2);

/// The values of `proxy_command`: the command in the v2 header of a probe.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProxyCommand {
    Proxy,
    Local,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeKind {
    Tcp,
    Http,
    Mqtt,
}

const PROBES: [(&str, ProbeKind); <Probe as strum::EnumCount>::COUNT] =
    [("tcp", ProbeKind::Tcp), ("mqtt", ProbeKind::Mqtt), ("http", ProbeKind::Http)];

pub(super) fn health(
    table: &ConfigTable<'_>,
    proxy_protocol: Option<ProxyProtocol>,
    instance_name: &str,
) -> Settings {
    let default = Settings::default();
    let interval = table.key(
        "interval",
        duration(ms(50)..=s(HOUR)).or(default.interval),
        "Time between health checks of a broker, with 10 % jitter. Lower it to notice failures sooner.",
    );
    let fast_interval = table.key(
        "fast_interval",
        duration(FAST_INTERVAL_MIN..=s(HOUR)).option("\"500ms\""),
        "Time between health checks while the state of a broker is changing. At most interval. Default: interval for the http probe, as \
         in HAProxy, and otherwise a quarter of interval, at least 50ms.",
    );
    let timeout = table.key(
        "timeout",
        duration(ms(10)..=TIMEOUT_MAX).option("\"1s\""),
        "Timeout of a whole health check. Raise it for distant brokers. Default: 1s. For the http probe it is interval, as in HAProxy, \
         but at least 1s and at most 60s, and at most 2s for the first check of a broker.",
    );
    let (probe, login) = probe(table, instance_name);
    // With the HTTP check, a broker rises as late as behind HAProxy. If it fell sooner, a short
    // fault would close a pool that HAProxy keeps open.
    let (usual_fast_interval, usual_timeout) = match probe {
        Probe::Http { .. } => (interval, interval.clamp(default.timeout, TIMEOUT_MAX)),
        Probe::Tcp | Probe::Mqtt(_) => (quarter(interval), default.timeout),
    };
    let fast_interval = fast_interval.unwrap_or(usual_fast_interval);
    let first_timeout = timeout.is_none().then(|| usual_timeout.min(FIRST_TIMEOUT_MAX));
    let timeout = timeout.unwrap_or(usual_timeout);
    table.show_default("fast_interval", format_duration(fast_interval));
    table.show_default("timeout", format_duration(timeout));
    let mut settings = Settings {
        probe,
        interval,
        fast_interval,
        timeout,
        first_timeout,
        // TLS, source addresses and WebSocket are the pool's, and known when it starts.
        ..default
    };
    thresholds(table, &mut settings);
    settings.proxy_header = proxy_header(table, proxy_protocol);
    settings.routing = routing::routing(table, login);
    if settings.fast_interval > settings.interval {
        let message = "longer than interval; write one that is at most the interval";
        table.mistake("fast_interval", message);
    }
    if settings.timeout > settings.interval {
        let message = "longer than interval; a broker that does not answer is probed less often";
        table.warning("timeout", message);
    }
    settings
}

/// How many probes decide, and how many members send them.
fn thresholds(table: &ConfigTable<'_>, settings: &mut Settings) {
    let rise = table.key(
        "rise",
        integer(1..=100).option("2"),
        "Consecutive successful health checks until a broker that was down is used again. One is enough for a new broker, and for the \
         first brokers to return after an outage of all. Default: a broker that was down has to answer for 3s, or for 1.5 times an \
         interval below 2s, because a starting broker may not check passwords yet. With the http probe, the default is 2, and a broker \
         that was down has to answer for rise - 1 times fast_interval, also after an outage of all. A fast_interval below interval \
         does not shorten that to less than 2s.",
    );
    settings.is_rise_set = rise.is_some();
    settings.rise = rise.unwrap_or(settings.rise);
    table.show_default("rise", settings.rise);
    settings.fall = table.key(
        "fall",
        integer(1..=100).or(settings.fall),
        "Consecutive failed health checks until a broker is down. Raise it on networks that lose packets.",
    );
    settings.shared = table.key(
        "shared",
        boolean().or(settings.shared),
        "Let some instances probe each broker, and the others use their results. Set it when many instances probe many brokers.",
    );
    settings.probers = table.key(
        "probers",
        integer(1..=100).or(settings.probers),
        "Number of instances that probe each broker with shared = true.",
    );
}

fn proxy_header(table: &ConfigTable<'_>, proxy_protocol: Option<ProxyProtocol>) -> ProxyHeader {
    let command = table.key(
        "proxy_command",
        word(&[("proxy", ProxyCommand::Proxy), ("local", ProxyCommand::Local)]).or(ProxyCommand::Proxy),
        "What probes of the brokers' MQTT port send in the header of proxy_protocol = \"v2\". \"proxy\": the address of this instance, \
         like a client and as with \"v1\". \"local\": the command for a balancer's own connections. Several brokers fail on it \
         (docs/emqx.md). Set \"local\" where probes must not look like clients.",
    );
    let lacks_commands = matches!(proxy_protocol, Some(ProxyProtocol::Off | ProxyProtocol::V1));
    if lacks_commands && command == ProxyCommand::Local {
        table.get("proxy_command", |value| {
            value.wrong::<()>(
                "only v2 headers have this command",
                "write proxy_protocol = \"v2\" in the pool, or leave this key out",
            )
        });
    }
    match (proxy_protocol, command) {
        (Some(ProxyProtocol::Off) | None, _) => ProxyHeader::None,
        (Some(ProxyProtocol::V1), _) => ProxyHeader::V1,
        (Some(ProxyProtocol::V2), ProxyCommand::Local) => ProxyHeader::V2Local,
        (Some(ProxyProtocol::V2), ProxyCommand::Proxy) => ProxyHeader::V2,
    }
}

/// A quarter of the interval in whole milliseconds, so that it can be shown as it is.
fn quarter(interval: Duration) -> Duration {
    let milliseconds = u64::try_from(interval.as_millis() / 4).unwrap_or(u64::MAX);
    ms(milliseconds).max(FAST_INTERVAL_MIN)
}

/// The probe, and the login that it shares with the routing probe.
fn probe(table: &ConfigTable<'_>, instance_name: &str) -> (Probe, MqttLogin) {
    // `None` for a misspelt probe: it is unknown then to which probe the other keys belong.
    let kind = table.key(
        "probe",
        word(&PROBES).unless_wrong(ProbeKind::Tcp),
        "Type of health check. \"tcp\": the broker must accept a connection, which even a hung broker does. \"mqtt\": it must answer a \
         CONNECT; set username and password_file with it, because a broker may block an address whose logins fail. \
         \"http\": it must answer a GET request. Use that for EMQX, because no other type keeps clients away from a starting EMQX (docs/emqx.md).",
    );
    // Both are read for every probe, so that a key of another probe is known and named as such.
    let http = http(&ProbeKeys { table, owner: ProbeKind::Http, kind });
    let login = mqtt(&ProbeKeys { table, owner: ProbeKind::Mqtt, kind }, instance_name);
    let probe = match kind {
        Some(ProbeKind::Http) => http,
        Some(ProbeKind::Mqtt) => Probe::Mqtt(login.clone()),
        Some(ProbeKind::Tcp) | None => Probe::Tcp,
    };
    (probe, login)
}

/// The keys of one kind of probe.
struct ProbeKeys<'t, 'a> {
    table: &'t ConfigTable<'a>,
    owner: ProbeKind,
    kind: Option<ProbeKind>,
}

impl ProbeKeys<'_, '_> {
    fn are_used(&self) -> bool {
        self.kind == Some(self.owner) || self.owner == ProbeKind::Mqtt && self.table.has("routing")
    }

    /// Reads and declares a key. One that is there for another kind of probe is a mistake, whatever
    /// its value.
    fn key<T>(&self, name: &'static str, key: KeyReader<'_, T>, text: &'static str) -> T {
        if self.are_used() {
            return self.table.key(name, key, text);
        }
        self.table.get(name, |value| {
            let (owner, kind) = (word_of(&PROBES, &self.owner)?, word_of(&PROBES, &self.kind?)?);
            let message = format_args!("only for probe = \"{owner}\"; this probe is \"{kind}\"");
            value.mistake::<()>(message)
        });
        self.table.with_defaults(|table| table.key(name, key, text))
    }

    fn show_default(&self, name: &str, value: impl Serialize) {
        if self.are_used() {
            self.table.show_default(name, value);
        }
    }
}

fn http(keys: &ProbeKeys<'_, '_>) -> Probe {
    let port = keys.key(
        "port",
        integer(0..=u16::MAX).or(HTTP_PORT),
        "For the http probe: port of the request, by default that of EMQX's HTTP API. 0: the broker's MQTT port. On another port, a good \
         answer only counts if the MQTT port accepts a connection, too. If only the MQTT port does, the broker counts as starting: it is \
         down for a minute, and then a last resort.",
    );
    let status = ValueForm::Either(vec![ValueForm::Integer(0, 0), ValueForm::Integer(100, 599)]);
    let drain_status = keys.key(
        "drain_status",
        ValueType::custom(status, status_or_zero).option("503"),
        "For the http probe: status of a broker that keeps its connections and wants no new ones. 100 to 599, or 0 for none. Default: 503 \
         with the default path, where it means an evacuation of the EMQX node, and none with any other path.",
    );
    let fallback_path = keys.key(
        "fallback_path",
        ValueType::custom(ValueForm::Text(r"^(/\S*)?$"), path_or_empty).or(HTTP_FALLBACK_PATH.to_owned()),
        "For the http probe: path of a second request, if the first one gets status 404. Status 200 then means up, and any other down. \
         \"\": no second request. For EMQX 5 and later, set \"/api/v5/status\", which a starting node answers later than the default.",
    );
    let path = keys.key(
        "path",
        ValueType::custom(ValueForm::Text(r"^/\S*$"), path).or(HTTP_PATH.to_owned()),
        "For the http probe: path of the request. At the default path, EMQX answers 503 while a node is being evacuated.",
    );
    if keys.are_used() && path == HTTP_PATH && !keys.table.has("fallback_path") {
        let message = "missing, so an EMQX node that is still starting can get clients, and accept wrong passwords; write \
                       \"/api/v5/status\", or \"/status\" for EMQX before 5.0.10";
        keys.table.warning("fallback_path", message);
    }
    // 503 from EMQX's check means an evacuation. From anything else, including a proxy on the way,
    // it means a failed broker.
    let drain_status = drain_status.unwrap_or(if path == HTTP_PATH { 503 } else { 0 });
    keys.show_default("drain_status", drain_status);
    let expected_status = keys.key(
        "expected_status",
        integer(100..=599).or(200),
        "For the http probe: status of a broker that is up.",
    );
    let names = |headers: &HeaderMap| {
        headers.keys().map(|name| (name.as_str(), REDACTED)).collect::<Json>()
    };
    let headers = keys.key(
        "headers",
        ValueType::shown(ValueForm::Members(Box::new(TEXT)), headers, names)
            .never_quoted()
            .or_empty("{ authorization = \"Basic ${EMQX_API_KEY}\" }"),
        "For the http probe: more headers of the request, by name. Their values are never shown. Default: none. Set it where the API \
         requires a login.",
    );
    Probe::Http {
        path,
        headers,
        port: (port != 0).then_some(port),
        expected_status,
        drain_status: (drain_status != 0).then_some(drain_status),
        fallback_path: (!fallback_path.is_empty()).then_some(fallback_path),
    }
}

fn headers(value: &ConfigValue<'_>) -> Option<HeaderMap> {
    let header = |(name, value): (&str, ConfigValue<'_>)| {
        let name = HeaderName::try_from(name)
            .ok()
            .filter(|name| name != CONTENT_LENGTH && name != TRANSFER_ENCODING);
        let name =
            name.or_else(|| value.mistake("not the name of a header that a GET request can have"))?;
        let text = HeaderValue::from_bytes(parse::secret(&value)?.expose().as_bytes()).ok();
        let mut text =
            text.or_else(|| value.mistake("has a line break or another control character"))?;
        text.set_sensitive(true);
        Some((name, text))
    };
    let members = value.members()?;
    // A message about one header has its name in the key path.
    if members.iter().any(|(name, _)| name.contains([':', '='])) {
        return value.mistake("has a whole header as a name; write { name = \"value\" }");
    }
    if members.len() > HEADERS_MAX {
        return value.mistake(format_args!("has more than {HEADERS_MAX} headers"));
    }
    Some(members.into_iter().filter_map(header).collect())
}

fn status_or_zero(value: &ConfigValue<'_>) -> Option<u16> {
    match integer(0..=599_u16).parse(value)? {
        1..=99 => value.wrong("out of range", "0, or 100 to 599"),
        status => Some(status),
    }
}

fn path_or_empty(value: &ConfigValue<'_>) -> Option<String> {
    if value.raw().as_str() == Some("") { Some(String::new()) } else { path(value) }
}

/// Whether the text is a path that is valid in a request line without escaping.
pub(super) fn is_path(text: &str) -> bool {
    text.starts_with('/') && text.chars().all(|c| c.is_ascii_graphic() && c != '#')
}

/// A path that is valid in a request line without escaping.
fn path(value: &ConfigValue<'_>) -> Option<String> {
    let path = parse::text(value)?;
    if is_path(&path) {
        return Some(path);
    }
    value.wrong("not a path", "one that begins with / and holds no spaces, such as \"/status\"")
}

fn mqtt(keys: &ProbeKeys<'_, '_>, instance_name: &str) -> MqttLogin {
    let version = keys.key(
        "version",
        integer(4..=5_u8).or(5),
        "For the mqtt probe and routing: protocol level, 4 for MQTT 3.1.1 or 5 for MQTT 5.0.",
    );
    let client_id = keys.key(
        "client_id",
        ValueType::custom(TEXT, client_id).option("\"tidegate-probe-lb-1\""),
        "For the mqtt probe and routing: client id, 1 to 256 bytes. Eight hexadecimal digits are appended, different for each pool and \
         broker, as in \"tidegate-probe-lb-1-79d3b3af\": the brokers of a cluster close the older of two connections with the same client \
         id. Access rules of the brokers that name this client id must allow those digits. Default: tidegate-probe- and the name of the \
         instance.",
    );
    let username = keys.key(
        "username",
        text().option("\"probe\""),
        "For the mqtt probe and routing: user name. With version = 4, a password needs one. Default: none. Use an account without rights, \
         except for the topics of routing.",
    );
    let client_id = client_id.unwrap_or_else(|| format!("tidegate-probe-{instance_name}"));
    keys.show_default("client_id", &client_id);
    let password = password(keys);
    if keys.are_used() && version == 4 && password.is_some() && username.is_none() {
        // MQTT 3.1.1 §3.1.2.9, [MQTT-3.1.2-22].
        keys.table.mistake("username", "missing; MQTT 3.1.1 has no password without a user name");
    }
    MqttLogin { version, client_id, username, password }
}

fn client_id(value: &ConfigValue<'_>) -> Option<String> {
    let client_id = parse::text(value)?;
    if client_id.len() > CLIENT_ID_BYTES_MAX {
        return value.wrong("too long", format_args!("1 to {CLIENT_ID_BYTES_MAX} bytes"));
    }
    Some(client_id)
}

fn password(keys: &ProbeKeys<'_, '_>) -> Option<Secret> {
    let inline = keys.key(
        "password",
        secret(parse::secret).option("\"${MQTT_PASSWORD}\""),
        "For the mqtt probe and routing: password, which is never shown. Default: none. \"${NAME}\" or password_file keep it out of this file.",
    );
    let file = keys.key(
        "password_file",
        secret(parse::secret_file).option("\"probe.password\""),
        "For the mqtt probe and routing: file that contains only the password, instead of password.",
    );
    if file.is_some() {
        keys.table.show("password", REDACTED);
    }
    keys.table.hide(&["password_file"]);
    if keys.are_used() && keys.table.has("password") && keys.table.has("password_file") {
        keys.table.mistake("password_file", "password is there too; write one of them");
    }
    inline.or(file)
}
