//! TLS passthrough: the server name may select the pool, and the broker does the handshake.

use super::hello::{self, ReceivedHello};
use crate::close_reason::CloseReason;
use crate::relay::connect::pending_client::{JoinRefusal, PendingClient};
use crate::relay::connect::route;
use crate::relay::end::ConnectionEnd;
use crate::relay::guard::ConnectionGuard;
use crate::relay::identity::NameField;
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
    let name = hello.server_name.as_deref();
    let Some(name) = name.and_then(|name| std::str::from_utf8(name).ok()) else {
        route::by_rules(client, guard)?;
        return Ok(());
    };
    guard.connection.details().identity.set(NameField::Server, name);
    if !route::by_rules(client, guard)? {
        route::by_server_name(name, client, guard)?;
    }
    Ok(())
}
