//! Joins a client to a broker. The client gets one CONNACK, however many brokers were tried.

use super::attempt::{Attempt, BrokerAnswer, BrokerVerdict, KeepAlive};
use super::comeback::ComebackState;
use super::departure::client_gone;
use super::pending_client::{ConnectInfo, JoinRefusal, PendingClient, Progress};
use super::search::{BrokerSearch, FoundBroker};
use crate::relay::context::ListenerContext;
use crate::relay::end::ConnectionEnd;
use crate::relay::forward::direction::DisconnectHint;
use crate::relay::forward::packets::PacketLimiter;
use crate::relay::forward::position::Boundaries;
use crate::relay::forward::{JoinedStreams, idle};
use crate::relay::guard::ConnectionGuard;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;
use tidegate_brokers::pool::fallback::BrokerRequest;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::event::ClientKey;
use tidegate_tier::health::unserved::{REJECTION_DELAY, UnservedCause, is_rejected};
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::{self, Framer};
use tokio::time::Instant;

/// Time between searches for a client without a broker, in a pool that has a fallback.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn join(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    comeback: &ComebackState,
) -> Result<FoundBroker, JoinRefusal> {
    let started = Instant::now();
    let context = Arc::clone(&guard.context);
    let connection = Arc::clone(&guard.connection);
    let (peer, local) = (client.peer, client.local);
    let PendingClient { stream, pool, proxy_tlvs, tls, connect_info, upgrade, leftover, .. } =
        client;
    let mut early = Vec::new();
    if connect_info.is_none() {
        std::mem::swap(&mut early, leftover);
    }
    let progress = Progress::default();
    let attempt = Attempt {
        progress: &progress,
        comeback,
        connection: &connection,
        context: &context,
        pool,
        connect_info: connect_info.as_ref(),
        early: &early,
        peer,
        local,
        proxy_tlvs,
        tls: tls.as_ref(),
        upgrade: upgrade.as_deref(),
    };
    let request = begin_request(&attempt);
    let sleep = |span| connection.waker.sleep_until(Instant::now() + span);
    let mut search = BrokerSearch::new(&context, &attempt, started);
    let served = async {
        let client_id = || connection.details().client_id.clone();
        let admitted = context.pool.admit(peer.ip(), client_id, sleep).await;
        admitted.map_err(|error| ConnectionEnd::with(CloseReason::Overloaded, error))?;
        progress.is_admitted.store(true, Relaxed);
        if attempt.pool.admission.is_some() {
            search.record_queued(started.elapsed());
        }
        serve(&mut search, &attempt, request.as_ref()).await
    };
    let outcome = tokio::select! {
        // The broker's answer first: a client that sent CONNECT and DISCONNECT at once and closed is served.
        biased;
        outcome = served => outcome,
        () = client_gone(stream, leftover, guard, &attempt, started) => {
            progress.has_ended.store(true, Relaxed);
            search.abandon();
            Err(CloseReason::ClientGone.into())
        }
        () = wait_for_fallback(request.as_ref(), sleep) => {
            search.abandon();
            Err(CloseReason::NoEndpoint.into())
        }
    };
    if let Some(request) = &request {
        end_request(request, &outcome, &search);
    }
    search.record_attempts();
    if outcome.is_err() && attempt.connect_info.is_none() && context.fallback.is_some() {
        // For a broker of the other pool.
        leftover.extend_from_slice(&early);
    }
    let found = outcome.map_err(|refusal| conclude(refusal, &search, &attempt))?;
    handle_answer(found, &attempt, guard, started)
}

/// Completes the refusal of a client that no broker has answered.
fn conclude(
    mut refusal: JoinRefusal,
    search: &BrokerSearch<'_>,
    attempt: &Attempt<'_>,
) -> JoinRefusal {
    attempt.connection.details().connack = search.last_code();
    if let Some(connect_info) = attempt.connect_info.filter(|_| !search.all_closed_without_reply())
    {
        return with_reply(refusal, connect_info);
    }
    // If the brokers refused by closing, the client gets a close, too. After a CONNACK it would retry with the same CONNECT.
    if search.is_refused()
        && refusal.end.reason == CloseReason::ConnectFailed
        && !attempt.context.pool.fallback().is_on()
    {
        refusal.end.reason = CloseReason::ConnectRefused;
    }
    refusal
}

/// Searches for a broker. In a pool with a fallback, retries until a broker is back or the fallback takes over.
async fn serve(
    search: &mut BrokerSearch<'_>,
    attempt: &Attempt<'_>,
    request: Option<&BrokerRequest<'_>>,
) -> Result<FoundBroker, JoinRefusal> {
    let sleep = |span| attempt.connection.waker.sleep_until(Instant::now() + span);
    let ListenerContext { wills, pool, .. } = attempt.context;
    loop {
        // Before the pick, because the held connection may have the last place at a broker. But a client that finds no broker keeps its will.
        if wills.is_any() && pool.has_open_endpoint() {
            attempt.comeback.release(attempt.context, attempt.connection).await;
        }
        let outcome = search.run().await;
        let has_failed = outcome.as_ref().is_err_and(|refusal| is_an_outage(refusal.end.reason));
        let Some(request) = request.filter(|_| has_failed) else {
            return outcome;
        };
        let is_rejected = is_rejected(search.failures());
        if is_rejected {
            sleep(REJECTION_DELAY).await;
        }
        request.unserved(UnservedCause::of(search.failures()));
        let should_retry = (!is_rejected || request.expects_fallback())
            && !attempt.has_client_ended()
            && search.has_time();
        if !should_retry {
            return outcome;
        }
        sleep(RETRY_INTERVAL).await;
        search.start_over();
    }
}

/// `None`: the pool has no fallback.
fn begin_request<'a>(attempt: &Attempt<'a>) -> Option<BrokerRequest<'a>> {
    attempt.context.fallback.as_ref()?;
    let id = attempt.connection.details().client_id.as_deref().and_then(ClientKey::of);
    Some(attempt.context.pool.fallback().begin_request(
        attempt.peer,
        id,
        &attempt.progress.has_ended,
    ))
}

/// Never returns in a pool without a fallback.
async fn wait_for_fallback<S: Future<Output = ()>>(
    request: Option<&BrokerRequest<'_>>,
    sleep: impl Fn(Duration) -> S,
) {
    match request {
        Some(request) => request.wait_for_fallback(sleep).await,
        None => std::future::pending().await,
    }
}

fn end_request(
    request: &BrokerRequest<'_>,
    outcome: &Result<FoundBroker, JoinRefusal>,
    search: &BrokerSearch<'_>,
) {
    match outcome {
        Ok(_) => request.served(),
        Err(refusal) if is_an_outage(refusal.end.reason) || search.failures().next().is_some() => {
            request.unserved(UnservedCause::Failed);
        }
        Err(_) => {}
    }
}

const fn is_an_outage(reason: CloseReason) -> bool {
    matches!(reason, CloseReason::NoEndpoint | CloseReason::ConnectFailed)
}

fn handle_answer(
    mut found: FoundBroker,
    attempt: &Attempt<'_>,
    guard: &mut ConnectionGuard,
    started: Instant,
) -> Result<FoundBroker, JoinRefusal> {
    let took = started.elapsed();
    guard.record_answer(&found.slot, found.endpoint, took);
    let connect_info = attempt.connect_info;
    if let Some(connect_info) = connect_info.filter(|connect_info| connect_info.reports_keep_alive)
    {
        let patched = mqtt::add_keep_alive(&found.answer.reply, connect_info.keep_alive_s);
        found.answer.reply = patched.unwrap_or(found.answer.reply);
    }
    if let Some(connect_info) = connect_info.filter(|connect_info| connect_info.reports_client_id) {
        let patched = mqtt::add_client_id(&found.answer.reply, &connect_info.bytes);
        found.answer.reply = patched.unwrap_or(found.answer.reply);
    }
    let credentials = connect_info.and_then(ConnectInfo::credentials);
    match found.answer.verdict {
        BrokerVerdict::Accepted => {
            guard.connection.details().connack = None;
            guard.record_join();
            guard.context.tallies.observe_join(took);
            guard.context.pool.record_accepted(credentials, (started + took).into_std());
            guard.count_from_client(attempt.first_bytes().len());
            guard.count_to_client(found.answer.reply.len());
            Ok(found)
        }
        // Slot and socket are released before the client gets its refusal: it must not count as a connection of the broker.
        BrokerVerdict::Refused(code) => {
            let mut details = guard.connection.details();
            details.connack = Some(code);
            if let Some(credentials) = credentials {
                let client = details.client(guard.connection.peer).ip();
                guard.context.pool.record_refused(
                    credentials,
                    client,
                    details.client_id.as_deref(),
                );
            }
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

/// Prepares both sides for forwarding. The CONNACK has been sent or is buffered.
pub(crate) async fn establish(
    pending: PendingClient,
    found: FoundBroker,
    guard: &ConnectionGuard,
) -> Result<JoinedStreams, ConnectionEnd> {
    let PendingClient { stream: mut client, connect_info, mut leftover, .. } = pending;
    let FoundBroker { slot, stream: mut broker, answer, .. } = found;
    let BrokerAnswer { reply, keep_alive, .. } = answer;
    let settings = &guard.context.settings;
    let idle = match (&connect_info, keep_alive) {
        (Some(connect_info), KeepAlive::Server(seconds)) => {
            idle::mqtt(settings, connect_info.keep_alive_s, seconds)
        }
        (Some(connect_info), KeepAlive::Unknown) => {
            idle::authenticating(settings, connect_info.keep_alive_s)
        }
        (None, _) => idle::plain(settings),
    };
    let mut packets = PacketLimiter::of(guard);
    if let Some(packets) = &mut packets {
        let allowed = packets.check(&leftover, guard);
        leftover.truncate(allowed);
    }
    let mut boundaries = Boundaries::default();
    if connect_info.is_some() {
        let mut details = guard.connection.details();
        if let KeepAlive::Server(Some(seconds)) = keep_alive {
            details.keep_alive_s = seconds;
        }
        boundaries = Boundaries::of(&details);
        let mut untracked = Framer::untracked();
        let client = boundaries.client.as_mut().unwrap_or(&mut untracked);
        if let Some(subscription) = client.pass_from_client(&leftover) {
            details.subscribe(subscription);
        }
    }
    if let Some(broker) = &mut boundaries.broker {
        broker.pass(&reply);
    }
    guard.count_from_client(leftover.len());
    let awaits_reply = !leftover.is_empty();
    let disconnect_hint = DisconnectHint::of(&leftover);
    if awaits_reply {
        // If the broker has closed, the next read reports it.
        let _gone = with_scratch(|scratch| broker.poll_send_copy(&leftover, &mut scratch.sealed));
    }
    drop(leftover);
    if !reply.is_empty() {
        // These are the first bytes for the client after the handshake, whose last flight may go out with them.
        poll_fn(|_| {
            Poll::Ready(with_scratch(|scratch| client.poll_send_copy(&reply, &mut scratch.sealed)))
        })
        .await
        .map_err(|error| ConnectionEnd::with(CloseReason::ClientError, error))?;
    }
    Ok(JoinedStreams {
        client,
        broker,
        slot,
        idle,
        awaits_reply,
        disconnect_hint,
        packets,
        boundaries,
    })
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
