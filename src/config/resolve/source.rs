//! `discover` and `endpoints`: where a pool's endpoints come from.

use super::host::{HostError, is_host_name, split_host_port, srv_name};
use super::instance::CONNECTIONS_MAX;
use super::{ConfigValue, ConflictIndex, parse};
use crate::config::context::BROKER_TABLE;
use crate::config::key::{ValueForm, ValueType, boolean, integer};
use crate::config::table::ConfigTable;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use tidegate_brokers::discovery::published::ENDPOINTS_MAX;
use tidegate_brokers::discovery::{DnsSource, FixedEndpoint, NamedSource, Source};

/// The forms of `discover`, in messages.
const FORMS: &str = "dns+a://NAME:PORT, dns+aaaa://NAME:PORT or dns+srv://_SERVICE._PROTOCOL.NAME";

/// The form of an endpoint, in messages.
const AN_ENDPOINT: &str =
    "an IP address or a host name, and a port, such as \"10.0.0.11:1883\" or \"[fd00::11]:1883\"";

/// What [`discover`] takes.
const DNS_NAME: ValueForm = ValueForm::Text(r"^dns\+(a|aaaa|srv)://");

/// What [`endpoint_host`] takes.
const HOST_AND_PORT: ValueForm = ValueForm::Text(":[0-9]+$");

/// Example of `endpoints`, as TOML.
const ENDPOINTS: &str =
    "[\"127.0.0.11:1883\", { address = \"127.0.0.12:1883\", weight = 2, max_connections = 5000 }]";

pub(super) fn source(table: &ConfigTable<'_>, seen: &mut ConflictIndex) -> Option<Source> {
    let form = ValueForm::Either(vec![DNS_NAME, ValueForm::List(Box::new(DNS_NAME))]);
    let shown = |names: &Vec<DnsSource>| match &names[..] {
        [name] => name.to_string().into(),
        names => names.iter().map(ToString::to_string).collect::<Json>(),
    };
    let names = table.key(
        "discover",
        ValueType::shown(form, discovered, shown).option("\"dns+a://emqx.internal:1883\""),
        "DNS discovery: the brokers' DNS name, or an array of names. Either this or endpoints is required. \"dns+a://NAME:PORT\" asks for \
         A and AAAA records and prefers IPv4, \"dns+aaaa://NAME:PORT\" for AAAA records alone. \"dns+srv://_mqtt._tcp.NAME\" takes port, \
         priority and weight from SRV records. Addresses of this instance's own listeners are left out. A dot at the end (NAME.:PORT) \
         keeps a full name out of the search list, which saves several queries per look-up on Kubernetes.",
    );
    let form = ValueForm::List(Box::new(ValueForm::Either(vec![HOST_AND_PORT, ValueForm::Table])));
    let endpoints = table.key(
        "endpoints",
        ValueType::shown(form, |value| endpoints(value, seen), Endpoints::shown).option(ENDPOINTS),
        "Fixed brokers, instead of discover. Each is an IP address or a host name with a port, or a table with more settings. Host names \
         are looked up for A and AAAA records; a host with both is one broker.",
    );
    match (table.has("discover"), table.has("endpoints")) {
        (true, true) => table.mistake("endpoints", "discover is there too; write one of them"),
        (false, false) => {
            let message = format!("no brokers; write endpoints = [...] or discover = {FORMS}");
            let keys = ["discover", "endpoints"].map(|key| table.path_of(key));
            table.context().record_missing(table.path(), &keys, message);
        }
        _ => {}
    }
    match (names, endpoints) {
        (Some(mut names), _) if names.len() == 1 => names.pop().map(Source::Dns),
        (Some(names), _) => {
            let plain = |source| NamedSource {
                source,
                weight: 1,
                max_connections: None,
                is_backup: false,
                is_endpoint: false,
            };
            Some(Source::Several {
                names: names.into_iter().map(plain).collect(),
                fixed: Vec::new(),
            })
        }
        (None, Some(Endpoints { names, fixed })) if names.is_empty() => Some(Source::Fixed(fixed)),
        (None, Some(Endpoints { names, fixed })) => Some(Source::Several { names, fixed }),
        (None, None) => None,
    }
}

/// One name, or several.
fn discovered(value: &ConfigValue<'_>) -> Option<Vec<DnsSource>> {
    if !value.raw().is_array() {
        return Some(vec![discover(value)?]);
    }
    let mut names: Vec<DnsSource> = Vec::new();
    for item in value.items(FORMS)? {
        match discover(&item) {
            Some(name) if names.contains(&name) => {
                item.wrong::<()>("is there twice", "write it once");
            }
            name => names.extend(name),
        }
    }
    if names.is_empty() {
        return value.mistake(format_args!("is empty; write {FORMS}"));
    }
    Some(names)
}

fn discover(value: &ConfigValue<'_>) -> Option<DnsSource> {
    let text = value.text(FORMS)?;
    let Some((scheme, rest)) = text.split_once("://") else {
        return value.wrong("has no scheme", FORMS);
    };
    let (ipv4, ipv6) = match scheme {
        "dns+a" => (true, true),
        "dns+aaaa" => (false, true),
        "dns+srv" => {
            return match srv_name(rest) {
                Ok(name) => Some(DnsSource::Srv { name: name.to_owned() }),
                Err(wrong) => value.wrong(wrong, FORMS),
            };
        }
        _ => return value.wrong("has an unknown scheme", FORMS),
    };
    match split_host_port(rest) {
        Ok((name, _)) if is_ip(name) => {
            value.wrong("has an IP address and no name", "write endpoints = [\"ADDRESS:PORT\"]")
        }
        Ok((name, _)) if !is_host_name(name) => value.wrong(HostError::BadName, FORMS),
        Ok((name, port)) => Some(DnsSource::Addresses { name: name.to_owned(), port, ipv4, ipv6 }),
        Err(wrong) => value.wrong(wrong, FORMS),
    }
}

fn is_ip(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// The entries of `endpoints`.
#[derive(Default)]
struct Endpoints {
    names: Vec<NamedSource>,
    fixed: Vec<FixedEndpoint>,
}

impl Endpoints {
    fn shown(&self) -> Json {
        let shown = |address: &str, weight: u16, max_connections: Option<u32>, is_backup: bool| {
            let mut shown =
                json!({ "address": address, "weight": weight, "max_connections": max_connections });
            // Only shown where it has an effect: see `ConfigTable::hide`.
            if is_backup {
                shown["backup"] = true.into();
            }
            shown
        };
        let fixed = self.fixed.iter().map(|one| {
            shown(&one.addr.to_string(), one.weight, one.max_connections, one.is_backup)
        });
        let names = self.names.iter().map(|one| {
            let name = one.source.to_string();
            let address = name.split_once("://").map_or(name.as_str(), |(_, address)| address);
            shown(address, one.weight, one.max_connections, one.is_backup)
        });
        fixed.chain(names).collect()
    }
}

fn endpoints(value: &ConfigValue<'_>, seen: &mut ConflictIndex) -> Option<Endpoints> {
    let items = value.items(
        "write an array, [\"10.0.0.11:1883\", { address = \"10.0.0.12:1883\", weight = 2 }]",
    )?;
    if items.is_empty() {
        return value.mistake("is empty; write at least one broker, or use discover");
    }
    let mut taken = EndpointPaths::new();
    let mut endpoints = Endpoints::default();
    for item in &items {
        endpoint(item, &mut taken, &mut endpoints);
    }
    if let Some(dropped @ 1..) = endpoints.fixed.len().checked_sub(ENDPOINTS_MAX) {
        let message = format_args!(
            "has {} addresses, and a pool has room for {ENDPOINTS_MAX}: the last {dropped} in the order of their addresses are left out",
            endpoints.fixed.len()
        );
        value.context().warning_at(value.path(), message);
    }
    let fixed = endpoints.fixed.iter().map(|endpoint| endpoint.is_backup);
    let backups = fixed.chain(endpoints.names.iter().map(|name| name.is_backup));
    if backups.filter(|is_backup| *is_backup).count() == items.len() {
        let message = "all of them are backups, so all get clients at any time; leave out backup = true for those that should get them first";
        value.context().warning_at(value.path(), message);
    }
    let with_paths =
        endpoints.fixed.iter().filter_map(|endpoint| taken.remove_entry(&endpoint.addr));
    seen.endpoints.extend(with_paths);
    Some(endpoints)
}

/// Endpoints so far, by address, with their key path.
type EndpointPaths = BTreeMap<SocketAddr, String>;

/// The address or host name of an endpoint.
enum EndpointHost {
    Address(SocketAddr),
    Name(DnsSource),
}

fn endpoint(item: &ConfigValue<'_>, taken: &mut EndpointPaths, endpoints: &mut Endpoints) {
    let read = |table: &ConfigTable<'_>| {
        let host = table.key(
            "address",
            ValueType::shown(HOST_AND_PORT, |value| endpoint_host(value, taken), |_| ())
                .required("\"127.0.0.12:1883\"", AN_ENDPOINT),
            "IP address or host name of the broker, and its port.",
        );
        let weight = table.key(
            "weight",
            integer(1..=u16::MAX).or(1),
            "A broker with twice the weight of another gets twice as many connections.",
        );
        let max_connections = table.key(
            "max_connections",
            integer(1..=CONNECTIONS_MAX).option("5000"),
            "Maximum number of connections of this broker, over all instances. Default: max_connections of the pool.",
        );
        let is_backup = table.key(
            "backup",
            boolean().or(false),
            "Use this broker only for failover, when no other broker of the pool takes clients. Its clients stay when the others are back, \
             until `tidegate level` moves them.",
        );
        Some((host?, weight, max_connections, is_backup))
    };
    let found = if item.raw().is_table() {
        item.table(read).flatten()
    } else {
        endpoint_host(item, taken).map(|host| (host, 1, None, false))
    };
    match found {
        Some((EndpointHost::Address(addr), weight, max_connections, is_backup)) => {
            endpoints.fixed.push(FixedEndpoint { addr, weight, max_connections, is_backup });
        }
        Some((EndpointHost::Name(source), weight, max_connections, is_backup)) => {
            let is_endpoint = true;
            endpoints.names.push(NamedSource {
                source,
                weight,
                max_connections,
                is_backup,
                is_endpoint,
            });
        }
        None => {}
    }
}

/// An address, or a name that is looked up for its A and AAAA records.
fn endpoint_host(value: &ConfigValue<'_>, taken: &mut EndpointPaths) -> Option<EndpointHost> {
    let text = value.text(AN_ENDPOINT)?;
    // As in HAProxy and NGINX, or in a URL.
    if text.trim().contains([' ', ',', ';', '=', '?', '*']) {
        return value.wrong("is more than an address", BROKER_TABLE);
    }
    if text.parse::<SocketAddr>().is_err()
        && let Ok((host, port)) = split_host_port(&text)
        && is_host_name(host)
        && !looks_like_ip(host)
    {
        return Some(EndpointHost::Name(DnsSource::Addresses {
            name: host.to_owned(),
            port,
            ipv4: true,
            ipv6: true,
        }));
    }
    endpoint_address(value, taken).map(EndpointHost::Address)
}

fn endpoint_address(value: &ConfigValue<'_>, taken: &mut EndpointPaths) -> Option<SocketAddr> {
    let text = value.text(AN_ENDPOINT)?;
    let Ok(addr) = text.parse::<SocketAddr>() else {
        return not_an_address(value, &text);
    };
    if addr.port() == 0 {
        return value.wrong("has port 0", AN_ENDPOINT);
    }
    if addr.ip().is_unspecified() || parse::is_multicast_or_broadcast(addr.ip()) {
        return value.wrong("no address to connect to", AN_ENDPOINT);
    }
    if let Some(first) = taken.get(&addr) {
        let advice = "write it once, with a weight if it should get more clients, or with source_addresses in the pool for more local ports";
        let first = value.context().describe_key(first);
        return value.wrong(format_args!("the same as {first}"), advice);
    }
    taken.insert(addr, value.path().to_owned());
    Some(addr)
}

fn not_an_address(value: &ConfigValue<'_>, text: &str) -> Option<SocketAddr> {
    if is_ip(text) {
        return value.wrong("has no port", AN_ENDPOINT);
    }
    match split_host_port(text) {
        Err(wrong) if text.contains(':') => value.wrong(wrong, AN_ENDPOINT),
        _ => value.wrong("not an address", AN_ENDPOINT),
    }
}

/// `127.0.0.300` is a valid DNS name, but almost certainly a typing error.
fn looks_like_ip(host: &str) -> bool {
    host.chars().all(|c| c.is_ascii_digit() || c == '.')
}
