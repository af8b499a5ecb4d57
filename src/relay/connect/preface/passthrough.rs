//! TLS passthrough: the broker does the handshake, for all clients of a listener or for those that tidegate cannot serve.

use super::hello::{self, ReceivedHello};
use crate::close_reason::CloseReason;
use crate::relay::connect::pending_client::{JoinRefusal, PendingClient};
use crate::relay::connect::route;
use crate::relay::end::ConnectionEnd;
use crate::relay::guard::ConnectionGuard;
use crate::relay::identity::NameField;
use crate::tls::Store;
use std::sync::Arc;
use tokio::time::Instant;

/// Reads the `ClientHello`, which stays in [`PendingClient::leftover`] for the broker, and selects the pool.
pub(super) async fn read(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    accepted: Instant,
) -> Result<(), JoinRefusal> {
    let ReceivedHello { wire, hello } = hello::read(client, guard, accepted).await?;
    client.leftover = wire;
    let Some(hello) = hello else {
        return Err(ConnectionEnd::with(
            CloseReason::TlsFailed,
            "no ClientHello, so there is no name in it",
        )
        .into());
    };
    let Some(name) = hello.name() else {
        route::by_rules(client, guard)?;
        return Ok(());
    };
    guard.connection.details().identity.set(NameField::Server, name);
    if !route::by_rules(client, guard)? {
        route::by_server_name(name, client, guard)?;
    }
    Ok(())
}

/// Switches to `tls.legacy_pool` if the listener has one, and no version or cipher suite for this client. Nothing has been sent to it yet.
pub(super) fn divert_legacy(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
    store: &Store,
    received: &mut ReceivedHello,
) -> Result<bool, ConnectionEnd> {
    let (Some(legacy), Some(hello)) = (&guard.context.legacy, &received.hello) else {
        return Ok(false);
    };
    if store.can_serve(hello) {
        return Ok(false);
    }
    if let Some(name) = hello.name() {
        guard.connection.details().identity.set(NameField::Server, name);
    }
    client.leftover = std::mem::take(&mut received.wire);
    route::switch_pool(Arc::clone(legacy), client, guard)
}
