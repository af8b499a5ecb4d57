//! `pools.NAME.load`: where each broker publishes its load, and the credentials for it.

use super::parse::{self, HOUR, s};
use super::{ConfigValue, health, outbound};
use crate::config::key::{ValueForm, ValueType, duration, secret, text};
use crate::config::table::ConfigTable;
use tidegate_brokers::discovery::Source;
use tidegate_brokers::health::{LoadSettings, Login, Measure};
use tidegate_brokers::pool::OutlierSettings;
use tidegate_tls::OutboundTls;

/// The placeholder for an endpoint's address in `load.url`.
const ADDRESS_PLACEHOLDER: &str = "://{address}";

/// Reads the key of a pool. With `pool_has_tls`, https uses the pool's own TLS settings unless
/// `load` has others.
pub(super) fn load(
    pool: &ConfigTable<'_>,
    outlier: &OutlierSettings,
    pool_has_tls: bool,
    source: Option<&Source>,
) -> (Option<LoadSettings>, Option<OutboundTls>) {
    let read = pool.option(
        "load",
        "Asks the brokers for their load. One with more than twice the pool's median gets fewer new connections (\"degraded\"), and one \
         that does not answer is treated like the others. An empty table reads the CPU use of EMQX (docs/emqx.md). Requires \
         outlier.degrade. Default: the brokers are not asked.",
        |table| with_tls(table, pool_has_tls, source),
    );
    let (settings, tls) = read.unwrap_or_default();
    if settings.is_some() && !outlier.degrade {
        pool.mistake("load", "changes nothing without outlier.degrade; leave one of the two out");
    }
    (settings, tls)
}

fn with_tls(
    table: &ConfigTable<'_>,
    pool_has_tls: bool,
    source: Option<&Source>,
) -> (Option<LoadSettings>, Option<OutboundTls>) {
    let settings = settings(table);
    let is_https = settings.as_ref().is_some_and(|load| load.is_https);
    let has_own = table.has("tls");
    if has_own && settings.is_some() && !is_https {
        table.mistake("tls", "only for a url that begins with https://");
    }
    let own = |table: &ConfigTable<'_>| outbound::outbound(table, source);
    let tls = if has_own || is_https && !pool_has_tls {
        table.table("tls", own)
    } else {
        // It is absent; this only declares it.
        let tls = table.option(
            "tls",
            "TLS for a url that begins with https://. Default: the tls table of the pool.",
            own,
        );
        tls.flatten()
    };
    if tls.is_none() {
        table.hide(&["tls"]);
    }
    (settings, tls)
}

fn settings(table: &ConfigTable<'_>) -> Option<LoadSettings> {
    let path = "/api/v5/prometheus/stats".to_owned();
    let url = table.key(
        "url",
        ValueType::shown(ValueForm::Text(r"^https?://\{address\}"), load_url, Url::to_text)
            .never_quoted()
            .unless_wrong(Url { is_https: false, port: 18_083, path }),
        "Where each broker publishes its load. {address} stands for the address of the broker.",
    );
    let path = table.key(
        "path",
        text().or("emqx_vm_cpu_use".to_owned()),
        "Where the number is in the answer: the name of a Prometheus metric, whose samples are added up, or a JSON pointer such as \
         \"/0/load1\" (RFC 6901).",
    );
    let interval = table.key(
        "interval",
        duration(s(1)..=s(HOUR)).or(s(5)),
        "Mean time between two requests to a broker. It takes two readings in a row to degrade one.",
    );
    let login = login(table);
    let Url { is_https, port, path: url_path } = url?;
    Some(LoadSettings {
        is_https,
        port,
        url_path,
        login,
        tls: None,
        sources: Vec::new(),
        measure: if path.starts_with('/') { Measure::Pointer(path) } else { Measure::Metric(path) },
        interval,
    })
}

fn login(table: &ConfigTable<'_>) -> Option<Login> {
    let token = table.key(
        "token_file",
        secret(token).option("\"emqx.token\""),
        "File with an API key of EMQX, \"KEY:SECRET\", or with a bearer token. It is read again when it changes. EMQX 6.3 requires a \
         login. Default: none.",
    );
    let user = table.key(
        "user",
        ValueType::custom(ValueForm::Text("^[^:]+$"), user).never_quoted().option("\"tidegate\""),
        "Name of an API key of EMQX, or another user name for basic authentication. With password_file, it replaces token_file.",
    );
    let password = table.key(
        "password_file",
        secret(parse::secret_with_path).option("\"emqx.secret\""),
        "File with the secret of the API key, or the password, for user. It is read again when it changes.",
    );
    let mut unwritten = vec!["token_file", "user", "password_file"];
    unwritten.retain(|key| !table.has(key));
    table.hide(&unwritten);
    let wrong = |key, message| table.mistake(key, message);
    match ["token_file", "user", "password_file"].map(|key| table.has(key)) {
        [true, true, _] => wrong("user", "token_file is there too; write one of them"),
        [true, _, true] => wrong("password_file", "token_file is there too; write one of them"),
        [_, true, false] => wrong("password_file", "missing; write the file with the password"),
        [_, false, true] => wrong("user", "missing; write whose password it is"),
        _ => {}
    }
    let pair =
        user.zip(password).map(|(user, (file, secret))| Login { user: Some(user), file, secret });
    token.or(pair)
}

fn token(value: &ConfigValue<'_>) -> Option<Login> {
    let (file, secret) = parse::secret_with_path(value)?;
    let login = Login { user: None, file, secret };
    if login.authorization().is_none() {
        let advice = "write a token, or an API key as KEY:SECRET";
        return value.wrong("the file has characters that no token has", advice);
    }
    Some(login)
}

fn user(value: &ConfigValue<'_>) -> Option<String> {
    let user = parse::text(value)?;
    if user.contains(':') {
        // RFC 7617 §2.
        return value.wrong("has a colon", "write the name alone, such as an API key");
    }
    Some(user)
}

struct Url {
    is_https: bool,
    port: u16,
    path: String,
}

impl Url {
    fn to_text(&self) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}{ADDRESS_PLACEHOLDER}:{}{}", self.port, self.path)
    }
}

fn load_url(value: &ConfigValue<'_>) -> Option<Url> {
    let allowed = "such as \"http://{address}:18083/api/v5/prometheus/stats\", where {address} is each broker's";
    let text = value.text(allowed)?;
    split_load_url(&text).or_else(|| value.wrong("no such address", allowed))
}

fn split_load_url(url: &str) -> Option<Url> {
    let (scheme, rest) = url.split_once(ADDRESS_PLACEHOLDER)?;
    let (is_https, default_port) = match scheme {
        "http" => (false, 80),
        "https" => (true, 443),
        _ => return None,
    };
    let at = rest.find('/')?;
    let (port, path) = rest.split_at(at);
    let port = match port.strip_prefix(':') {
        Some(port) => port.parse().ok().filter(|port| *port != 0)?,
        None if port.is_empty() => default_port,
        None => return None,
    };
    health::is_path(path).then(|| Url { is_https, port, path: path.to_owned() })
}
