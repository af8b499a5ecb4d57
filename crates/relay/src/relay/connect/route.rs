//! Selects the pool of a client: by the listener's rules, by the server name of TLS that is passed
//! through, and its fallback while no endpoint of the pool accepts clients. Also keeps strangers
//! out of the pools that are reserved for tenants.

use super::pending_client::{JoinRefusal, PendingClient};
use crate::relay::context::ListenerContext;
use crate::relay::end::ConnectionEnd;
use crate::relay::guard::ConnectionGuard;
use std::sync::Arc;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_wire::mqtt::ConnackRefusal;

/// Applies the rules. `false`: none matches.
pub(crate) fn by_rules(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
) -> Result<bool, ConnectionEnd> {
    if guard.context.rules.is_empty() {
        return Ok(false);
    }
    let context = {
        let details = guard.connection.details();
        guard.context.by_rules(&details.facts(guard.connection.peer)).map(Arc::clone)
    };
    context.map_or(Ok(false), |context| switch_pool(context, client, guard))
}

/// Selects the pool by the client's server name, where no rule has selected one. Returns whether a
/// route matches.
pub(crate) fn by_server_name(
    name: &str,
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
) -> Result<bool, ConnectionEnd> {
    let routes = guard.context.routes.as_ref();
    let context = routes.and_then(|routes| routes.find(name)?.as_ref()).map(Arc::clone);
    context.map_or(Ok(false), |context| switch_pool(context, client, guard))
}

/// Refuses a client whose pool is reserved for tenants to which it does not belong.
pub(crate) fn check_reservation(
    client: &PendingClient,
    guard: &ConnectionGuard,
) -> Result<(), JoinRefusal> {
    if may_use(&guard.context, client) {
        return Ok(());
    }
    let why =
        "its pool is reserved for a tenant, and it has no certificate from that tenant's client_ca";
    let reply = client.connect_info.as_ref().and_then(|connect_info| {
        ConnackRefusal::NotAuthorized.connack(connect_info.version, connect_info.packet_bytes_max)
    });
    Err(JoinRefusal {
        end: ConnectionEnd::with(CloseReason::Denied, why),
        reply: reply.unwrap_or_default().to_vec(),
    })
}

fn may_use(context: &ListenerContext, client: &PendingClient) -> bool {
    context.tenants.as_ref().is_none_or(|tenants| {
        client.stream.tls().is_some_and(|tls| tenants.admit(tls, client.ca_file.as_ref()))
    })
}

/// Switches to the fallback of a pool that accepts no clients. `false`: the client stays, also if
/// the fallback would not accept it.
pub(crate) fn fall_back(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
) -> Result<bool, ConnectionEnd> {
    let takes_over = guard.context.pool.fallback().takes_over();
    let next = guard.context.fallback.as_ref().filter(|next| takes_over && may_use(next, client));
    let next = next.map(Arc::clone);
    next.map_or(Ok(false), |context| switch_pool(context, client, guard))
}

/// Whether another pool may take a client that this one did not.
pub(crate) const fn may_fall_back(reason: CloseReason) -> bool {
    matches!(reason, CloseReason::NoEndpoint | CloseReason::ConnectFailed | CloseReason::Overloaded)
}

/// Moves the client to the pool of `context`. Always returns `true`, which its callers pass on to
/// say that the pool has changed.
pub(crate) fn switch_pool(
    context: Arc<ListenerContext>,
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
) -> Result<bool, ConnectionEnd> {
    client.switch_pool(&context.pool)?;
    guard.context = context;
    client.check_common_name()?;
    Ok(true)
}
