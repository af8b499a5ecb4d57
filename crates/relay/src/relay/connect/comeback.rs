//! Reports a client that comes back after a planned close, and ends its hold if it has one. See
//! [`tidegate_tier::wills`] for the rule.

use super::dialer::FoundBroker;
use super::pending_client::JoinRefusal;
use crate::goodbye::{RELEASE_TIMEOUT, Returns};
use crate::relay::connection::Connection;
use crate::relay::context::ListenerContext;
use crate::relay::details::ConnectionOrigin;
use crate::relay::guard::ConnectionGuard;
use parking_lot::Mutex;
use std::sync::Arc;
use tidegate_tier::wills::table::Recognition;
use tidegate_tier::wills::{Comeback, ComebackStage};
use tidegate_wire::mqtt::connack_code::is_denial;
use tokio::time::Instant;

/// The cause that `tidegate why` and the access log show if a client's will was cancelled, and it
/// then got no broker.
const WILL_IS_GONE: &str = "its held will was cancelled for this connect, and is not published";

/// What the holds knew about a client. `None`: its CONNECT was not reported.
#[derive(Debug, Default)]
pub(crate) struct ComebackState(Mutex<Option<Recognition>>);

impl ComebackState {
    /// Ends the client's hold before its CONNECT goes on, because a broker would take that for a
    /// takeover and publish the will. A CONNECT without a will never waits, and none waits twice.
    pub(crate) async fn release<S: Future<Output = ()>>(
        &self,
        returns: &Returns,
        origin: &ConnectionOrigin,
        connection: &Connection,
        sleep_until: impl FnOnce(Instant) -> S,
    ) {
        if !returns.is_any() || self.0.lock().is_some() {
            return;
        }
        let keys = connection.details().keys(origin);
        if keys.topic.is_none() {
            return;
        }
        // Boxed, because few connections get here, and every connection would otherwise reserve
        // room for this future.
        Box::pin(async move {
            let begun = Instant::now();
            let comeback = Comeback { keys, stage: ComebackStage::Connecting };
            let mut release = returns.report(comeback, connection.accepted);
            *self.0.lock() = Some(release.recognition);
            tokio::select! {
                biased;
                () = returns.complete(&mut release, comeback, connection.accepted) => {}
                () = sleep_until(begun + RELEASE_TIMEOUT) => {}
            }
            *self.0.lock() = Some(release.recognition);
        })
        .await;
    }

    /// Reports whether a broker has accepted the client. `stage` is `None` if the search has
    /// failed. Returns whether its will is cancelled.
    pub(crate) fn report(
        self,
        stage: Option<ComebackStage>,
        returns: &Arc<Returns>,
        origin: &ConnectionOrigin,
        connection: &Arc<Connection>,
    ) -> bool {
        let recognition = self.0.into_inner();
        if recognition.is_none() && !returns.is_any() {
            return false;
        }
        let Recognition { is_known, is_cancelled, .. } = recognition.unwrap_or_default();
        let mut details = connection.details();
        if is_known {
            details.set_known();
        }
        let mut keys = details.comeback_keys(origin);
        keys.broker = details.broker_key(connection.origin());
        drop(details);
        if stage.is_none() {
            report_unserved(returns, origin, connection);
        }
        match stage {
            Some(stage @ ComebackStage::Accepted) if is_cancelled => {
                returns.report_settled(Comeback { keys, stage }, connection.accepted);
            }
            Some(ComebackStage::Accepted) => {
                let weak = Arc::downgrade(connection);
                returns.report_accepted(keys, connection.accepted, move || {
                    if let Some(connection) = weak.upgrade() {
                        connection.details().set_known();
                    }
                });
            }
            // No broker was there to try. The hold goes on, because the client will try again.
            None if keys.topic.is_some() && recognition.is_none() => {}
            _ => {
                let stage = ComebackStage::NotAccepted;
                drop(returns.report(Comeback { keys, stage }, connection.accepted));
            }
        }
        is_cancelled
    }

    /// Reports the outcome of the search for a broker, and explains a will that is gone.
    pub(crate) fn conclude<L>(
        self,
        outcome: &mut Result<FoundBroker<L>, JoinRefusal>,
        guard: &ConnectionGuard,
    ) {
        let ListenerContext { goodbyes, origin, parse_mqtt, .. } = &*guard.context;
        let stage = outcome.is_ok().then_some(ComebackStage::Accepted);
        let is_cancelled =
            *parse_mqtt && self.report(stage, &goodbyes.returns, origin, &guard.connection);
        if stage.is_some() && !goodbyes.holds_wills() {
            // Only this report has needed the record.
            guard.connection.details().will = None;
        }
        if let Err(JoinRefusal { end, .. }) = outcome
            && is_cancelled
        {
            let cause = end.cause.take().map_or_else(String::new, |cause| format!("{cause}; "));
            end.cause = Some(format!("{cause}{WILL_IS_GONE}").into());
            let client_id = guard.connection.details().client_id.clone();
            let (pool, reason) = (guard.context.pool.name(), end.reason.label());
            tidegate_runtime::warn!(
                pool,
                client_id = client_id.as_deref(),
                reason,
                "a client that came back got no broker, and its will is gone"
            );
        }
    }
}

/// Tells the job that has closed this client, if there is one, that the client has got no broker so
/// far.
pub(super) fn report_unserved(
    returns: &Returns,
    origin: &ConnectionOrigin,
    connection: &Connection,
) {
    if !returns.is_any() {
        return;
    }
    let keys = connection.details().keys(origin);
    let is_denied = connection.details().connack.is_some_and(is_denial);
    if let Some(id) = keys.id {
        let comeback = if is_denied { Comeback::denied(id) } else { Comeback::unserved(id) };
        drop(returns.report(comeback, connection.accepted));
    }
}
