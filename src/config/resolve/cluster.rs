//! `[cluster]`: the other members and the shared keys.

use super::ConfigValue;
use super::host::{HostError, is_host_name, split_host_port, srv_name};
use super::parse::{self, ms, s};
use crate::config::key::{ADDRESS, NAME, TEXT, ValueType, duration, list};
use crate::config::table::ConfigTable;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tidegate_gossip::{Seed, Settings, family_mismatch, key_lines};
use tidegate_runtime::secret::Secret;

/// Default of `id`.
const ID: &str = "tidegate";
/// Default of `bind`.
const BIND: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 7946);
/// Default of `interval`.
const INTERVAL: Duration = s(2);
/// Bytes of one key, of XChaCha20-Poly1305.
const KEY_BYTES: usize = 32;
/// Most keys: a rotation needs two.
const KEYS_MAX: usize = 16;

/// Example of `seeds`, as TOML.
const SEEDS: &str = "[\"lb-1.example:7946\", \"dns+a://tidegate.internal:7946\", \"dns+srv://_gossip._udp.tidegate.internal\"]";

const SEED_FORMS: &str = "HOST:PORT, dns+a://NAME:PORT or dns+srv://NAME";

/// Reads the table. `None` when a key without a default is missing or wrong, which has been
/// reported.
pub(super) fn cluster(table: &ConfigTable<'_>) -> Option<Settings> {
    let id = table.key(
        "id",
        ValueType::custom(NAME, parse::name).or(ID.to_owned()),
        "Name of the tier. Instances with another id are ignored. 1 to 64 of a-z A-Z 0-9 . _ - Change it when two tiers share a network \
         and keys.",
    );
    let bind = table.key(
        "bind",
        ValueType::custom(ADDRESS, parse::bind).or(BIND),
        "UDP address and port for gossip. Change it to keep gossip on one network.",
    );
    let advertise = table.key(
        "advertise",
        ValueType::custom(ADDRESS, advertise).option("\"10.0.0.5:7946\""),
        "Address and port that the other instances send to. Default: bind. If bind is on all addresses, it is the local address that \
         routes to the seeds, even when that changes; without seeds, this key is then required. Set it behind NAT.",
    );
    let seeds = table.key(
        "seeds",
        // Not a default of `[]`: writing that prevents the messages below.
        list(ValueType::shown(TEXT, seed, Seed::to_string)).or_empty(SEEDS),
        "Instances to contact first: \"HOST:PORT\", \"dns+a://NAME:PORT\" or \"dns+srv://NAME\". The name that clients connect to works \
         well, unless it is name_server.zone. Default: none; another instance then has to have this one among its seeds.",
    );
    let what = "a file of base64 keys, one a line; `tidegate keygen FILE` makes one";
    let keys = table.key(
        "keys_file",
        ValueType::shown(TEXT, keys, |(path, _)| path.display().to_string())
            .required("\"gossip.keys\"", what),
        "File with 1 to 16 keys that encrypt gossip: base64 of 32 bytes, one per line; \"#\" begins a comment. `tidegate keygen \
         gossip.keys` creates it. The first key encrypts, and all of them decrypt. docs/tier.md says how to change them.",
    );
    let interval = table.key(
        "interval",
        duration(ms(20)..=s(10)).or(INTERVAL),
        "Time between two gossip rounds, in which instances learn of each other. It rarely matters: instances that reach each other \
         exchange counts and detect failures without these rounds.",
    );
    if !table.has("seeds") && bind.ip().is_unspecified() && !table.has("advertise") {
        let message = "missing; with no seeds to find a route to and bind on every address, write the address that the other instances \
                       send to";
        table.mistake("advertise", message);
    }
    // Names are checked when they are looked up.
    let addresses: Option<Vec<_>> = seeds.iter().map(Seed::address).collect();
    if let Some(mismatch) = addresses.and_then(|addresses| family_mismatch(bind.ip(), &addresses)) {
        table.warning("seeds", mismatch);
    }
    let (keys_file, keys) = keys?;
    Some(Settings { id, bind, advertise, seeds, keys, keys_file, interval })
}

fn advertise(value: &ConfigValue<'_>) -> Option<SocketAddr> {
    let addr = parse::address(value)?;
    let allowed = "the address and port that the other instances send to";
    if addr.ip().is_unspecified() {
        return value.wrong("no address to send to", allowed);
    }
    if addr.port() == 0 { value.wrong("has port 0", allowed) } else { Some(addr) }
}

fn seed(value: &ConfigValue<'_>) -> Option<Seed> {
    let text = value.text(SEED_FORMS)?;
    if let Some(name) = text.strip_prefix("dns+srv://") {
        return match srv_name(name) {
            Ok(name) => Some(Seed::Srv(name.to_owned())),
            Err(wrong) => value.wrong(wrong, SEED_FORMS),
        };
    }
    let rest = text.strip_prefix("dns+a://").unwrap_or(&text);
    if rest.contains("://") {
        return value.wrong("has an unknown scheme", SEED_FORMS);
    }
    let (host, port) = match split_host_port(rest) {
        Ok(parts) => parts,
        Err(wrong) => return value.wrong(wrong, SEED_FORMS),
    };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_ipv6 = bare.is_some_and(|host| host.parse::<std::net::Ipv6Addr>().is_ok());
    let host = if is_ipv6 { bare.unwrap_or(host) } else { host };
    if is_ipv6 || is_host_name(host) {
        return Some(Seed::Host { host: host.to_owned(), port });
    }
    value.wrong(HostError::BadName, SEED_FORMS)
}

/// The keys of a file. Messages name the line and never what is on it.
fn keys(value: &ConfigValue<'_>) -> Option<(PathBuf, Vec<Secret>)> {
    let (path, text) = parse::secret_text(value)?;
    let mut keys = Vec::new();
    let mut all_good = true;
    for (line_number, key) in key_lines(&text) {
        let wrong = match STANDARD.decode(key) {
            Ok(bytes) if bytes.len() == KEY_BYTES => {
                keys.push(Secret::new(key.to_owned()));
                continue;
            }
            Ok(bytes) => format!("a key of {} bytes", bytes.len()),
            Err(_) => "not base64".to_owned(),
        };
        all_good = false;
        let what = format!("line {line_number} of the file is {wrong}");
        value.wrong::<()>(
            what,
            format_args!("base64 of exactly {KEY_BYTES} bytes, as `tidegate keygen` prints it"),
        );
    }
    if !all_good {
        return None;
    }
    match keys.len() {
        0 => value.wrong("the file holds no key", "write one; `tidegate keygen` prints one"),
        1..=KEYS_MAX => Some((path, keys)),
        count => value
            .wrong(format_args!("the file holds {count} keys"), format_args!("1 to {KEYS_MAX}")),
    }
}
