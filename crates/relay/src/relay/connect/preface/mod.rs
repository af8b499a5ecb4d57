//! What a client sends before a broker is chosen. Each stage has a deadline: PROXY header, TLS
//! handshake or server name, WebSocket upgrade, CONNECT.

mod connect;
mod hello;
mod passthrough;
mod proxy;
mod tls;
mod upgrade;

use super::pending_client::{JoinRefusal, PendingClient};
use super::route;
use crate::relay::admission::Admission;
use crate::relay::end::{ConnectionEnd, ProxyHeaderTimeout};
use crate::relay::guard::ConnectionGuard;
use std::sync::Arc;
use tidegate_runtime::close_reason::CloseReason;
use tokio::time::Instant;

pub(crate) async fn read(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    admitted: &mut impl Admission,
    accepted: Instant,
) -> Result<(), JoinRefusal> {
    let context = Arc::clone(&guard.context);
    let connection = Arc::clone(&guard.connection);
    let settings = &context.settings;
    let mut begun = accepted;
    if settings.is_balancer(client.peer.ip()) {
        // Boxed, like the later stages, because most connections do not need them and would still
        // pay for their size.
        let reading = Box::pin(proxy::read(client, guard, admitted));
        let by = accepted + settings.preface_timeout;
        let read = connection.waker.timeout_at(by, reading).await;
        read.map_err(|_elapsed| {
            ConnectionEnd::with(CloseReason::PrefaceTimeout, ProxyHeaderTimeout)
        })??;
    }
    if let Some(store) = &context.tls {
        let waker = &connection.waker;
        let by = accepted + settings.handshake_timeout;
        let reading = Box::pin(hello::read(client, guard, accepted));
        let received = waker.timeout_at(by, reading).await;
        let received = received.unwrap_or_else(|_elapsed| Err(handshake_timed_out()))?;
        // A hello that this listener cannot serve is passed through to the legacy pool. That costs
        // no signature, so it does not queue for a handshake.
        if context.legacy.is_some()
            && let Some(hello) = received.hello.as_ref().filter(|hello| !store.can_serve(hello))
        {
            passthrough::divert_legacy(client, guard, received.wire, hello)?;
            return route::check_reservation(client, guard);
        }
        let queued_at = Instant::now();
        Box::pin(tls::wait_for_turn(client, guard, received.hello.as_ref())).await?;
        // Check the memory again. It was checked at the accept, but the clients ahead of this one
        // in the queue may have filled it since.
        if !admitted.admits_to_memory() {
            return Err(CloseReason::MemoryLimit.into());
        }
        let waited = queued_at.elapsed();
        let handshake = tls::complete_handshake(client, guard, store, received, by, waited);
        if Box::pin(handshake).await? == tls::Handshake::PassedThrough {
            return route::check_reservation(client, guard);
        }
        begun = Instant::now();
    }
    if context.routes.is_some() {
        let choosing = Box::pin(passthrough::read(client, guard, accepted));
        let by = begun.max(accepted) + settings.preface_timeout;
        let chosen = connection.waker.timeout_at(by, choosing).await;
        chosen.unwrap_or_else(|_elapsed| Err(timed_out("timed out reading the ClientHello")))?;
    }
    if let Some(ws) = &settings.ws {
        let upgrading = Box::pin(upgrade::read(client, guard, admitted, ws));
        let by = begun + settings.preface_timeout;
        let upgraded = connection.waker.timeout_at(by, upgrading).await;
        upgraded.unwrap_or_else(|_elapsed| {
            Err(timed_out("timed out reading the WebSocket upgrade request"))
        })?;
    }
    if context.parse_mqtt {
        let reading = connect::read(client, guard, admitted, accepted);
        let by = begun + settings.preface_timeout;
        let read = connection.waker.timeout_at(by, reading).await;
        read.unwrap_or_else(|_elapsed| Err(CloseReason::PrefaceTimeout.into()))?;
    } else if context.routes.is_none() {
        route::by_rules(client, guard)?;
    }
    // Check the revocation lists again. A handshake is verified with the lists of its beginning,
    // and a client can draw it out. Until here it had no client id, so `kick` would miss it.
    if let Some(store) = &context.tls
        && client.stream.tls().is_some_and(|tls| store.revokes(tls.certificates()))
    {
        return Err(CloseReason::Revoked.into());
    }
    route::check_reservation(client, guard)?;
    Ok(client.check_common_name()?)
}

/// The end of a client that gave up in the kernel's queue, because the instance was full, short of
/// descriptors or busy.
fn closed_in_backlog() -> ConnectionEnd {
    ConnectionEnd::with(CloseReason::ClientGone, "closed before it was accepted")
}

fn handshake_timed_out() -> JoinRefusal {
    timed_out("timed out in the TLS handshake")
}

fn timed_out(message: &'static str) -> JoinRefusal {
    ConnectionEnd::with(CloseReason::PrefaceTimeout, message).into()
}
