//! Writes the access log.

use super::connection::{Connection, Details, FailedAttempt, TlsVersion};
use super::end::ConnectionEnd;
use super::identity::NameField;
use crate::error_chain::Chain;
use crate::pool::PickReason;
use std::fmt;
use tidegate_wire::mqtt::code_description;
use tidegate_wire::websocket::CloseCode;

pub(super) fn joined(connection: &Connection) {
    let details = connection.details();
    tracing::info!(
        target: "tidegate::access",
        listener = %connection.origin().listener,
        client = %details.client(connection.peer),
        client_id = details.client_id.as_deref(),
        user = details.identity.get(NameField::User),
        pool = %connection.origin().pool,
        rule = connection.origin().rule,
        instead_of = connection.origin().instead_of,
        endpoint = details.endpoint.map(tracing::field::display),
        why = details.why.map(PickReason::label),
        tried = tried(&details).map(tracing::field::display),
        join_ms = details.join_ms,
        "connection joined"
    );
}

pub(super) fn closed(connection: &Connection, end: &ConnectionEnd) {
    let details = connection.details();
    let duration =
        tokio::time::Instant::now().into_std().saturating_duration_since(connection.accepted);
    tracing::info!(
        target: "tidegate::access",
        listener = %connection.origin().listener,
        client = %details.client(connection.peer),
        peer = details.told_client.is_some().then(|| tracing::field::display(connection.peer)),
        client_id = details.client_id.as_deref(),
        user = details.identity.get(NameField::User),
        mqtt_level = details.level,
        tls = details.tls.map(TlsVersion::name),
        sni = details.identity.get(NameField::Server),
        transport = details.identity.get(NameField::Path).map(|_| "ws"),
        path = details.identity.get(NameField::Path),
        origin = details.identity.get(NameField::Origin),
        user_agent = details.identity.get(NameField::Agent),
        close_code = details.close_code.map(CloseCode::get),
        pool = %connection.origin().pool,
        rule = connection.origin().rule,
        instead_of = connection.origin().instead_of,
        endpoint = details.endpoint.map(tracing::field::display),
        why = details.why.map(PickReason::label),
        attempts = details.attempts,
        tried = tried(&details).map(tracing::field::display),
        join_ms = details.why.map(|_| details.join_ms),
        connack = details.connack.map(|code| tracing::field::display(ConnackCode(code))),
        from_client_bytes = connection.from_client.get(),
        to_client_bytes = connection.to_client.get(),
        duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
        reason = end.reason.label(),
        error = end.cause.as_ref().map(|cause| tracing::field::display(Chain(cause.as_ref()))),
        "connection closed"
    );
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
