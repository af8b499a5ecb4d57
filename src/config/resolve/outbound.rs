//! `pools.NAME.tls`: TLS towards the brokers.

use super::ConfigValue;
use super::host::is_host_name;
use super::tls::{pair, record_findings};
use crate::config::environment::files;
use crate::config::key::{KeyDefault, TEXT, ValueType, boolean, file};
use crate::config::table::ConfigTable;
use rustls::pki_types::ServerName;
use tidegate_brokers::discovery::Source;
use tidegate_tls::{OutboundSettings, OutboundTls, check_outbound};

/// Reads the table and the files that it names. `None`: mistakes have been reported, or the keys
/// are only described.
pub(super) fn outbound(table: &ConfigTable<'_>, source: Option<&Source>) -> Option<OutboundTls> {
    let ca = table.key(
        "ca",
        file().option("\"brokers.crt\""),
        "PEM file with the CAs that sign the brokers' certificates, or with these certificates themselves, which then need no names. \
         Default: the CAs of the system and those in the file that the environment variable SSL_CERT_FILE names.",
    );
    let server_name = table.key(
        "server_name",
        ValueType::custom(TEXT, server_name).option("\"emqx.internal\""),
        "Name in the brokers' certificates, which is also sent as SNI. Default: the name in discover, or else the address of the broker. \
         Set it when the certificates have another one.",
    );
    let texts = [
        "PEM file with the certificate of this instance, for brokers that require mTLS. Default: none.",
        "PEM file with the private key of cert. Required with cert.",
    ];
    let pair = pair(table, false, KeyDefault::Example, texts);
    let verify = table.key(
        "verify",
        boolean().or(true),
        "Verify the brokers' certificates. With false, any server that answers is taken for the broker and can read what clients send.",
    );
    if !verify {
        let message = "false: any server that answers is taken for the broker, and can read what clients send";
        table.warning("verify", message);
    }
    if table.has("ca") && ca.is_none() {
        return None;
    }
    let server_name = server_name.or_else(|| source.and_then(discovered_name));
    table.show("server_name", &server_name);
    // Without `ca`, the check would verify all CAs of the system.
    if table.context().is_describing() {
        return None;
    }
    let settings = OutboundSettings { ca, server_name, pair, verify };
    let env = table.context().env();
    let (outbound, report) = check_outbound(&settings, &files(env), env.now());
    record_findings(table, &report);
    outbound
}

/// The name in `discover`. With several names, each broker uses the one that resolved to it; a
/// fixed address has none.
fn discovered_name(source: &Source) -> Option<String> {
    match source {
        Source::Dns(source) => Some(source.domain().to_owned()),
        Source::Fixed(_) | Source::Several { .. } => None,
    }
}

fn server_name(value: &ConfigValue<'_>) -> Option<String> {
    let allowed = "the name in the brokers' certificates, such as \"emqx.internal\"";
    let name = value.text(allowed)?;
    let is_good = ServerName::try_from(name.as_str()).is_ok()
        && (is_host_name(&name) || name.parse::<std::net::IpAddr>().is_ok());
    if is_good { Some(name) } else { value.wrong("not a host name", allowed) }
}
