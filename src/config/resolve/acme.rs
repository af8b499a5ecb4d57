//! `[acme]`: the certificate that the tier gets by itself.

use super::addresses::{occupied_by, overlap};
use super::host::is_host_name;
use super::{ConfigValue, ConflictIndex, parse};
use crate::config::context::ConfigContext;
use crate::config::environment::server_trust;
use crate::config::key::{ADDRESS, TEXT, ValueType, boolean, file, list, one_or_more, word};
use crate::config::settings::{AcmeSettings, Config};
use crate::config::table::ConfigTable;
use hyper::Uri;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use tidegate_tls::{AcmeKeyType, AcmeSubject};

/// The newer profiles of Let's Encrypt allow no more.
pub(crate) const ACME_NAMES_MAX: usize = 25;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

const KEY_TYPES: [(&str, AcmeKeyType); 2] = [
    (AcmeKeyType::P256.word(), AcmeKeyType::P256),
    (AcmeKeyType::Rsa2048.word(), AcmeKeyType::Rsa2048),
];

/// Reads the table, and contacts no CA. `None` without names, which has been reported.
pub(super) fn acme(table: &ConfigTable<'_>) -> Option<AcmeSettings> {
    let names = names(table);
    let what = "true, if you accept the terms of service of the CA";
    let accepts = table.key(
        "accept_terms",
        boolean().required("true", what),
        "Has to be true. You thereby accept the CA's terms of service; those of Let's Encrypt are at https://letsencrypt.org/repository/.",
    );
    if accepts == Some(false) {
        table
            .mistake("accept_terms", format_args!("no CA issues a certificate then; write {what}"));
    }
    let directory = table.key(
        "directory",
        ValueType::custom(TEXT, directory).or(LETS_ENCRYPT.to_owned()),
        "URL of the CA's ACME directory. For a trial, write \"https://acme-staging-v02.api.letsencrypt.org/directory\", whose limits are \
         higher, and whose certificates no client trusts.",
    );
    let ca_file = ca_file(table);
    let bind = bind(table);
    let key_type = table.key(
        "key_type",
        word(&KEY_TYPES).or(AcmeKeyType::P256),
        "The certificate's key, which is new at each renewal. \"rsa2048\" is for devices without ECDSA or without P-384, which the ECDSA \
         chain of Let's Encrypt needs. It makes a handshake about four times as expensive.",
    );
    let subject = AcmeSubject { directory, names: names?, key_type };
    table.context().acme.replace(Some(subject.clone()));
    Some(AcmeSettings { subject, ca_file, bind })
}

/// A name for the certificate, in the form in which the CA gets it.
///
/// # Errors
/// What is wrong with the name.
pub(crate) fn acme_name(text: &str) -> Result<String, &'static str> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if name.contains('*') {
        Err("a wildcard needs a DNS challenge, which lego can answer (docs/acme.md)")
    } else if name.parse::<IpAddr>().is_ok() {
        Err("an IP address, and certificates are only ordered for names")
    } else if !name.is_ascii() {
        Err("not ASCII; an international name has a form that begins with xn--")
    } else if !is_host_name(text) || name.contains('_') || !name.contains('.') {
        Err("no host name with a domain")
    } else {
        Ok(name)
    }
}

fn names(table: &ConfigTable<'_>) -> Option<Vec<String>> {
    let name = |value: &ConfigValue<'_>| {
        let allowed = "write a host name such as \"mqtt.example.com\"";
        acme_name(&value.text(allowed)?).map_or_else(|why| value.wrong(why, allowed), Some)
    };
    let what = "the names that clients connect to";
    let mut names = table.key(
        "names",
        list(ValueType::custom(TEXT, name)).non_empty(what).required("[\"mqtt.example.com\"]", what),
        "Up to 25 host names for the certificate, the same on all instances. All addresses of each name must lead to instances of this \
         tier. No wildcards.",
    )?;
    names.sort();
    names.dedup();
    if names.len() > ACME_NAMES_MAX {
        table.mistake("names", format_args!("too many; write {ACME_NAMES_MAX} at most"));
    }
    Some(names)
}

fn directory(value: &ConfigValue<'_>) -> Option<String> {
    let allowed = "write a URL such as \"https://ca.example.com/acme/directory\"";
    let text = value.text(allowed)?;
    let is_valid = text.parse::<Uri>().is_ok_and(|url| {
        url.scheme_str() == Some("https") && url.host().is_some_and(|host| !host.is_empty())
    });
    if is_valid { Some(text) } else { value.wrong("no URL with https", allowed) }
}

fn ca_file(table: &ConfigTable<'_>) -> Option<PathBuf> {
    let ca_file = table.key(
        "ca_file",
        file().option("\"acme-ca.crt\""),
        "PEM file with the CAs that the server of directory is verified against, for a private CA. Default: the CAs of the system.",
    );
    match (server_trust(table.context().env(), ca_file.as_deref()), &ca_file) {
        (Err(why), Some(_)) => table.mistake("ca_file", why),
        (Err(_), None) if !table.has("ca_file") => {
            let message = "this system has no CAs, so no order can succeed; install ca-certificates, or write ca_file";
            table.warning("ca_file", message);
        }
        _ => {}
    }
    ca_file
}

fn bind(table: &ConfigTable<'_>) -> Vec<SocketAddr> {
    let one = |value: &ConfigValue<'_>| {
        parse::address(value).filter(|bind| parse::has_interface(value, *bind))
    };
    let bind = table.key(
        "bind",
        one_or_more(ValueType::custom(ADDRESS, one))
            .non_empty("an address and a port")
            .option("\"10.0.0.5:80\""),
        "Address and port, or an array of them, at which this instance answers the CA's challenges by HTTP. The CA always connects to \
         port 80, so another port needs a forwarding. Default: port 80 of all addresses, by IPv4 and IPv6.",
    );
    let mut bind = bind.unwrap_or_else(|| AcmeSettings::DEFAULT_BIND.to_vec());
    bind.sort_unstable();
    bind.dedup();
    table.show("bind", &bind);
    bind
}

/// Checks the table against the others.
pub(super) fn check(context: &ConfigContext<'_>, config: &Config, seen: &ConflictIndex) {
    let binds = config.acme.as_ref().map_or(&[][..], |settings| &settings.bind);
    let of_names = config.name_server.iter().flat_map(|settings| &settings.bind);
    let others = occupied_by(config.admin.bind).map(|other| (other, "admin.bind"));
    let others: Vec<_> = others.chain(of_names.map(|other| (*other, "name_server.bind"))).collect();
    for (index, bind) in binds.iter().enumerate() {
        let earlier = binds[..index].iter().map(|other| (*other, "acme.bind"));
        let mut others = others.iter().copied().chain(earlier);
        let taken = seen.binds.overlapping(*bind);
        if let Some((other, path)) = taken.or_else(|| others.find(|it| overlap(*bind, it.0))) {
            let message = format_args!(
                "{bind} overlaps {} ({other}); the CA needs port 80, so move the other one or give each an address of its own",
                context.describe_key(path)
            );
            context.mistake_at("acme.bind", message);
        }
    }
}
