//! Joins a client to a broker. The client gets one CONNACK, however many brokers were tried.

use super::arrival::ClientArrival;
use super::client_side::ClientSide;
use super::comeback::ComebackState;
use super::dialer::FoundBroker;
use super::pending_client::{ConnectInfo, JoinRefusal, PendingClient};
use super::search::BrokerSearch;
use super::sockets::{SocketDialer, SocketLink};
use super::surroundings::SearchingClient;
use crate::relay::forward::stream::Stream;
use crate::relay::guard::ConnectionGuard;
use crate::relay::settings::WithoutBroker;
use std::sync::Arc;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::joining::join::{Join, Verdict};
use tidegate_wire::mqtt;
use tokio::time::Instant;

pub(crate) type JoinedBroker = FoundBroker<Stream>;

pub(crate) async fn join(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    comeback: &ComebackState,
    arrival: &ClientArrival,
) -> Result<JoinedBroker, JoinRefusal> {
    let started = Instant::now();
    let context = Arc::clone(&guard.context);
    let connection = Arc::clone(&guard.connection);
    let (peer, local) = (client.peer, client.local);
    let PendingClient { stream, pool, proxy_tlvs, tls, connect_info, upgrade, leftover, .. } =
        client;
    let connect_info = connect_info.as_ref();
    let dialer = SocketDialer {
        connection: &connection,
        context: &context,
        pool,
        connect_info,
        client: ClientSide::new(stream, leftover, guard, connect_info),
        peer,
        local,
        proxy_tlvs,
        tls: tls.as_deref(),
        upgrade: upgrade.as_deref(),
    };
    let searcher = SearchingClient {
        dialer: &dialer,
        connection: &connection,
        origin: &context.origin,
        goodbyes: &context.goodbyes,
        comeback,
        arrival,
        pool: &context.pool,
        settings: pool,
        has_fallback: context.fallback.is_some(),
        join_timeout: context.settings.join_timeout,
        peer,
        credentials: connect_info.and_then(ConnectInfo::credentials),
        route_key: connect_info.and_then(|connect_info| connect_info.route_key.as_deref()),
        is_mqtt: connect_info.is_some(),
        has_own_request: dialer.has_own_request(),
        started,
    };
    let mut search = BrokerSearch::new(&searcher);
    let outcome = search.run(dialer.client.read_until_end()).await;
    let mut client = dialer.client.lock();
    let found = outcome.map_err(|refusal| conclude(refusal, &search.join, &dialer))?;
    let FoundBroker { mut slot, endpoint, link: SocketLink { stream, lease, .. }, answer } = found;
    if let Some(lease) = lease {
        slot.keep(lease);
    }
    handle_answer(FoundBroker { slot, endpoint, link: stream, answer }, &searcher, client.guard)
}

/// Completes the refusal of a client that no broker has accepted.
///
/// Where a plain proxy would just close, so does tidegate: some libraries stop for good at "server
/// unavailable". The operator's own limits have their CONNACK.
fn conclude(mut refusal: JoinRefusal, search: &Join, dialer: &SocketDialer<'_>) -> JoinRefusal {
    let reason = refusal.end.reason;
    if search.closes_only_this_client()
        && reason == CloseReason::ConnectFailed
        && !dialer.context.pool.fallback().is_on()
    {
        refusal.end.reason = CloseReason::ConnectRefused;
    }
    let is_asked_for = dialer.context.settings.without_broker == WithoutBroker::Connack
        && matches!(reason, CloseReason::NoEndpoint | CloseReason::ConnectFailed)
        && !search.all_closed_without_reply();
    let has_connack = is_asked_for || reason == CloseReason::Overloaded || search.has_met_limit();
    match dialer.connect_info {
        Some(connect_info) if has_connack => with_reply(refusal, connect_info),
        _ => refusal,
    }
}

fn handle_answer(
    mut found: JoinedBroker,
    searcher: &SearchingClient<'_, SocketDialer<'_>>,
    guard: &mut ConnectionGuard,
) -> Result<JoinedBroker, JoinRefusal> {
    let SearchingClient { dialer, started, .. } = *searcher;
    let took = started.elapsed();
    guard.record_answer(&found.slot, found.endpoint, took);
    let connect_info = dialer.connect_info;
    if let Some(connect_info) = connect_info.filter(|connect_info| connect_info.reports_keep_alive)
    {
        let patched = mqtt::add_keep_alive(&found.answer.reply, connect_info.keep_alive_s);
        found.answer.reply = patched.unwrap_or(found.answer.reply);
    }
    if let Some(connect_info) = connect_info.filter(|connect_info| connect_info.reports_client_id) {
        let patched = mqtt::add_client_id(&found.answer.reply, &connect_info.bytes);
        found.answer.reply = patched.unwrap_or(found.answer.reply);
    }
    match found.answer.verdict {
        Verdict::Accepted => {
            guard.connection.details().connack = None;
            guard.record_join();
            guard.context.tallies.observe_join(took);
            guard.count_from_client(dialer.first_bytes().len());
            guard.count_to_client(found.answer.reply.len());
            Ok(found)
        }
        // Slot and socket are released before the client gets its refusal: it must not count as a
        // connection of the broker.
        Verdict::LoginDenied(_) => {
            Err(JoinRefusal { end: CloseReason::ConnectRefused.into(), reply: found.answer.reply })
        }
    }
}

/// Prefers the broker's refusal. Without one the client gets "server unavailable" or "server busy".
fn with_reply(mut refusal: JoinRefusal, connect_info: &ConnectInfo) -> JoinRefusal {
    if refusal.reply.is_empty() && refusal.end.reason != CloseReason::ClientGone {
        let ours = match refusal.end.reason {
            CloseReason::Overloaded => mqtt::ConnackRefusal::ServerBusy,
            _ => mqtt::ConnackRefusal::ServerUnavailable,
        };
        let reply = ours.connack(connect_info.version, connect_info.packet_bytes_max);
        refusal.reply = reply.unwrap_or_default().to_vec();
    }
    refusal
}

#[cfg(test)]
mod tests {
    use crate::relay::connect::join::*;
    use tidegate_wire::mqtt::Version;

    #[test]
    fn a_refused_client_gets_the_brokers_connack_or_else_ours_if_it_fits() {
        let gone = CloseReason::ClientGone;
        let busy = CloseReason::Overloaded;
        let failed = CloseReason::ConnectFailed;
        let theirs = &b"\x20\x03\0\x97\0"[..];
        for (reason, version, bytes_max, reply, expected) in [
            (failed, Version::V5, None, theirs, theirs),
            (failed, Version::V5, None, b"", b"\x20\x03\0\x88\0"),
            (busy, Version::V5, None, b"", b"\x20\x03\0\x89\0"),
            (busy, Version::V31, None, b"", b"\x20\x02\0\x03"),
            (failed, Version::V5, Some(4), b"", b""),
            (failed, Version::V311, None, b"", b"\x20\x02\0\x03"),
            (gone, Version::V311, None, b"", b""),
        ] {
            let refusal = JoinRefusal { end: reason.into(), reply: reply.to_vec() };
            let connect_info = ConnectInfo {
                has_password: false,
                bytes: Vec::new(),
                version,
                keep_alive_s: 60,
                reports_keep_alive: false,
                reports_client_id: false,
                packet_bytes_max: bytes_max,
                route_key: None,
            };
            assert_eq!(with_reply(refusal, &connect_info).reply, expected);
        }
    }
}
