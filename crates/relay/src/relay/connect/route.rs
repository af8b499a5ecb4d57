//! Selects the pool of a client: by the listener's rules, by the server name of TLS that is passed
//! through, and its fallback while no endpoint of the pool accepts clients.

use super::pending_client::PendingClient;
use crate::relay::context::ListenerContext;
use crate::relay::end::ConnectionEnd;
use crate::relay::guard::ConnectionGuard;
use std::sync::Arc;
use tidegate_runtime::close_reason::CloseReason;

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

/// Switches to the fallback of a pool that accepts no clients. `false`: the client stays, also if
/// the fallback would not accept it.
pub(crate) fn fall_back(
    client: &mut PendingClient,
    guard: &mut ConnectionGuard,
) -> Result<bool, ConnectionEnd> {
    let takes_over = guard.context.pool.fallback().takes_over();
    let next = guard.context.fallback.as_ref().filter(|_| takes_over).map(Arc::clone);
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
