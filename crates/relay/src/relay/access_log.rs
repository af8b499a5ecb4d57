//! Writes the access log.

use super::connection::Connection;
use super::details::{Details, TlsVersion};
use super::end::ConnectionEnd;
use super::identity::NameField;
use std::fmt;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::PickReason;
use tidegate_runtime::error_chain::Chain;
use tidegate_runtime::log::{self, AccessLine};
use tidegate_tier::joining::report::FailedAttempt;
use tidegate_wire::mqtt::code_description;
use tidegate_wire::websocket::CloseCode;

pub(super) fn joined(connection: &Connection) {
    log::access("connection joined", |line| {
        let details = connection.details();
        line.word("listener", &connection.origin().listener);
        line.addr("client", Some(details.client(connection.peer)));
        add_names(line, &details);
        add_route(line, connection, &details);
        line.display("tried", tried(&details));
        line.number("join_ms", Some(details.join_ms));
    });
}

/// `quiet`: the time since the client's last byte.
pub(super) fn closed(connection: &Connection, end: &ConnectionEnd, quiet: Duration, now: Instant) {
    log::access("connection closed", |line| {
        let details = connection.details();
        let duration = now.saturating_duration_since(connection.accepted);
        let path = details.identity.get(NameField::Path);
        line.word("listener", &connection.origin().listener);
        line.addr("client", Some(details.client(connection.peer)));
        line.addr("peer", details.told_client.is_some().then_some(connection.peer));
        add_names(line, &details);
        line.number("mqtt_level", details.level);
        line.text("tls", details.tls.map(TlsVersion::name));
        line.text("sni", details.identity.get(NameField::Server));
        line.text("transport", path.map(|_| "ws"));
        line.text("path", path);
        line.text("origin", details.identity.get(NameField::Origin));
        line.text("user_agent", details.identity.get(NameField::Agent));
        line.number("close_code", details.close_code.map(CloseCode::get));
        add_route(line, connection, &details);
        line.number("attempts", Some(details.attempts));
        line.display("tried", tried(&details));
        line.number("join_ms", details.why.map(|_| details.join_ms));
        line.display("connack", details.connack.map(ConnackCode));
        line.number("from_client_bytes", Some(connection.from_client.get()));
        line.number("to_client_bytes", Some(connection.to_client.get()));
        line.number("duration_ms", Some(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)));
        line.number("quiet_s", (connection.from_client.get() > 0).then_some(quiet.as_secs()));
        line.text("will", will(&details));
        line.text("reason", Some(end.reason.label()));
        line.display("error", end.cause.as_ref().map(|cause| Chain(cause.as_ref())));
    });
}

fn add_names(line: &mut AccessLine, details: &Details) {
    line.text("client_id", details.client_id.as_deref());
    line.text("user", details.identity.get(NameField::User));
    let certificate = details.identity.certificate();
    line.text("cn", certificate.common_name);
    line.text("serial", certificate.serial);
    line.text("unverified_cn", certificate.unverified_common_name);
    line.text("unverified_serial", certificate.unverified_serial);
}

/// `None`: no broker has a will of this connection.
fn will(details: &Details) -> Option<&'static str> {
    details.session_and_will.will_delay_s()?;
    let is_held = details.will.as_ref().is_some_and(|will| will.is_held);
    details.is_accepted().then_some(if is_held { "held" } else { "not_held" })
}

fn add_route(line: &mut AccessLine, connection: &Connection, details: &Details) {
    let origin = connection.origin();
    line.word("pool", &origin.pool);
    line.text("rule", origin.rule.as_deref());
    line.text("instead_of", origin.instead_of.as_deref());
    line.addr("endpoint", details.endpoint.map(|endpoint| endpoint.0));
    line.text("why", details.why.map(PickReason::label));
}

/// `None`: the first endpoint accepted the client.
fn tried(details: &Details) -> Option<String> {
    let tried = details.tried.as_deref()?.iter();
    let tried =
        tried.map(|FailedAttempt { endpoint, failure }| format!("{endpoint}:{}", failure.label()));
    Some(tried.collect::<Vec<_>>().join(" "))
}

/// The code of a refusal as the specifications write it, with its name.
pub(super) struct ConnackCode(pub(super) u8);

impl fmt::Display for ConnackCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(code) = *self;
        // MQTT 3.x has decimal return codes, 5.0 hexadecimal reason codes.
        match (code, code_description(code)) {
            (0..0x80, name) => write!(f, "{code} {name}"),
            (_, "") => write!(f, "0x{code:02x}"),
            (_, name) => write!(f, "0x{code:02x} {name}"),
        }
    }
}
