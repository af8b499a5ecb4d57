//! Reads the CONNECT, applies the operator's rules, and keeps it for the broker.

use crate::relay::admission::Admission;
use crate::relay::connect::pending_client::{ConnectInfo, JoinRefusal, PendingClient, route_key};
use crate::relay::connect::preface::closed_in_backlog;
use crate::relay::connect::route;
use crate::relay::end::ConnectionEnd;
use crate::relay::guard::ConnectionGuard;
use std::io;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_wire::mqtt;
use tidegate_wire::mqtt::{
    Connect, ConnectError, Decoded, EarlyPacket, RewriteContext, Version, decode_connect,
    packet_bytes_max,
};
use tidegate_wire::proxy_protocol::Tlvs;
use tokio::time::Instant;

/// The packet type, in the upper half of the first byte.
const PUBLISH: u8 = 3;

pub(super) async fn read(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    admitted: &mut impl Admission,
    accepted: Instant,
) -> Result<(), JoinRefusal> {
    // The last flight of the TLS handshake may have contained the beginning.
    let mut bytes = std::mem::take(&mut client.leftover);
    guard.charge_setup(bytes.capacity());
    // Bytes needed before decoding is worth another try.
    let mut enough = 1;
    loop {
        if bytes.len() >= enough {
            match decode_connect(&bytes, guard.context.settings.preface_bytes_max) {
                Ok(Decoded::Complete { value, consumed }) => {
                    // The client may be connected elsewhere by now. If its CONNECT reached a
                    // broker, that would close the newer session and
                    // publish its will. But a sensor may have sent its message behind the CONNECT,
                    // and that would be lost.
                    let has_published = || {
                        bytes.get(consumed).is_some_and(|next| next >> 4 == PUBLISH)
                            || EarlyPacket::find(&bytes[consumed..]) == Some(EarlyPacket::Publish)
                    };
                    if client.stream.closed_in_backlog(accepted) && !has_published() {
                        record_connect(guard, &value);
                        return Err(closed_in_backlog().into());
                    }
                    let lacks_client_id =
                        value.version == Version::V5 && value.client_id.is_empty();
                    let rewritten = apply_rules(&value, client, guard)?;
                    if rewritten.is_none() {
                        handle_connect(&value, false, client, guard)?;
                        check_limits(&value, admitted)?;
                    }
                    client.leftover = bytes.split_off(consumed);
                    let packet = match rewritten {
                        None => bytes,
                        Some(RewrittenConnect { packet, reports_keep_alive }) => {
                            let decoded = decode_connect(&packet, packet.len());
                            let decoded = decoded.map_err(|error| refuse(error, &packet))?;
                            if let Some(connect) = decoded.value() {
                                handle_connect(&connect, reports_keep_alive, client, guard)?;
                                check_limits(&connect, admitted)?;
                            }
                            packet
                        }
                    };
                    if let Some(connect_info) = &mut client.connect_info {
                        connect_info.reports_client_id = lacks_client_id;
                        connect_info.bytes = packet;
                    }
                    return Ok(());
                }
                Ok(Decoded::Incomplete { need }) => enough = bytes.len() + need.max(1),
                Err(error) => return Err(refuse(error, &bytes)),
            }
        }
        let gone = |error: io::Error| ConnectionEnd::with(CloseReason::ClientGone, error);
        if client.stream.read_into(&mut bytes).await.map_err(gone)? == 0 {
            return Err(CloseReason::ClientGone.into());
        }
        guard.charge_setup(bytes.capacity());
    }
}

/// A CONNECT that the operator's rules have changed.
struct RewrittenConnect {
    packet: Vec<u8>,
    /// The keep-alive was changed, so the client must be informed.
    reports_keep_alive: bool,
}

/// Applies the operator's rules. `None`: the CONNECT stays unchanged.
fn apply_rules(
    connect: &Connect<'_>,
    client: &PendingClient,
    guard: &ConnectionGuard,
) -> Result<Option<RewrittenConnect>, JoinRefusal> {
    let rules = &guard.context.settings.mqtt;
    let keep_alive = rules.deny.evaluate(connect).map_err(|denial| {
        record_connect(guard, connect);
        denied(connect, denial.refusal(), ConnectionEnd::with(CloseReason::Denied, denial))
    })?;
    if keep_alive.is_none() && rules.rewrite.is_empty() {
        return Ok(None);
    }
    let proxied = Tlvs::parse(&client.proxy_tlvs).unwrap_or_default();
    let tls = client.tls.as_ref();
    let server_name = tls.and_then(|facts| facts.server_name.as_deref());
    // If a balancer terminated the client's TLS, this server name is the balancer's.
    let server_name = server_name.filter(|_| proxied.terminated_tls().is_none());
    let identity = RewriteContext {
        certificate: client.subject.as_deref(),
        server_name: server_name.or_else(|| proxied.authority()),
        address: client.peer.ip(),
    };
    let packet = rules.rewrite.apply(connect, &identity, keep_alive);
    let reports_keep_alive = keep_alive.is_some();
    packet.map(|packet| Some(RewrittenConnect { packet, reports_keep_alive })).map_err(|error| {
        record_connect(guard, connect);
        let end = ConnectionEnd::with(CloseReason::Denied, error);
        denied(connect, mqtt::ConnackRefusal::NotAuthorized, end)
    })
}

fn denied(connect: &Connect<'_>, refusal: mqtt::ConnackRefusal, end: ConnectionEnd) -> JoinRefusal {
    let reply = refusal.connack(connect.version, connect.packet_bytes_max());
    JoinRefusal { reply: reply.unwrap_or_default().to_vec(), end }
}

fn handle_connect(
    connect: &Connect<'_>,
    reports_keep_alive: bool,
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
) -> Result<(), JoinRefusal> {
    record_connect(guard, connect);
    // Before the limits by name, so that a banned device uses up none that it shares with others.
    if let Some(ban) = guard.name_ban() {
        let end = ConnectionEnd::with(CloseReason::Banned, ban);
        return Err(denied(connect, mqtt::ConnackRefusal::Banned, end));
    }
    route::by_rules(client, guard)?;
    guard.connection.details().record_will(connect, &guard.context.goodbyes);
    client.connect_info = Some(ConnectInfo {
        version: connect.version,
        keep_alive_s: connect.keep_alive,
        reports_keep_alive,
        reports_client_id: false,
        has_password: connect.password.is_some(),
        packet_bytes_max: connect.packet_bytes_max(),
        route_key: route_key(client.pool.affinity, connect),
        bytes: Vec::new(),
    });
    Ok(())
}

fn check_limits(connect: &Connect<'_>, admitted: &mut impl Admission) -> Result<(), JoinRefusal> {
    let identified = admitted.identify(connect.client_id, connect.username);
    identified.map_err(|excess| {
        let end = ConnectionEnd::with(excess.reason, excess.label);
        denied(connect, excess.refusal(), end)
    })
}

fn record_connect(guard: &ConnectionGuard, connect: &Connect<'_>) {
    guard.context.tallies.connects[version_index(connect.version)].add(1);
    guard.connection.details().record_connect(connect);
}

fn refuse(error: ConnectError, bytes: &[u8]) -> JoinRefusal {
    let reply = error.connack(packet_bytes_max(bytes));
    JoinRefusal {
        reply: reply.unwrap_or_default().to_vec(),
        end: ConnectionEnd::with(error.into(), error),
    }
}

const fn version_index(version: Version) -> usize {
    match version {
        Version::V31 => 0,
        Version::V311 => 1,
        Version::V5 => 2,
    }
}
