//! Ends the hold of a client that comes back after a planned close. See [`tidegate_tier::wills`] for the rule.

use super::attempt::KeepAlive;
use super::pending_client::JoinRefusal;
use super::search::FoundBroker;
use crate::relay::connection::Connection;
use crate::relay::context::ListenerContext;
use crate::relay::guard::ConnectionGuard;
use crate::wills::RELEASE_TIMEOUT;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::wills::table::Recognition;
use tidegate_tier::wills::{Comeback, ComebackStage};
use tokio::time::Instant;

/// For `why` and the access log.
const WILL_IS_GONE: &str = "its held will was cancelled for this connect, and is not published";

/// What the holds knew about a client. `None`: its CONNECT was not reported.
#[derive(Debug, Default)]
pub(crate) struct ComebackState(Mutex<Option<Recognition>>);

impl ComebackState {
    /// Ends the client's hold before its CONNECT goes on, because a broker would take that for a takeover and publish the will. Returns the
    /// time that this took. A CONNECT without a will never waits, and none waits twice.
    pub(crate) async fn release(
        &self,
        context: &ListenerContext,
        connection: &Connection,
    ) -> Duration {
        let wills = &context.wills;
        if !wills.is_any() || self.0.lock().is_some() {
            return Duration::ZERO;
        }
        let keys = connection.details().keys(&context.origin);
        if keys.topic.is_none() {
            return Duration::ZERO;
        }
        let begun = Instant::now();
        let comeback = Comeback { keys, stage: ComebackStage::Connecting };
        let mut release = wills.report(comeback, connection.accepted);
        *self.0.lock() = Some(release.recognition);
        // Boxed, because few connections get here and all have room for this future.
        let ended = Box::pin(wills.complete(&mut release, comeback, connection.accepted));
        let _late = connection.waker.timeout_at(begun + RELEASE_TIMEOUT, ended).await;
        *self.0.lock() = Some(release.recognition);
        begun.elapsed()
    }

    /// Reports whether a broker has accepted the client.
    pub(crate) fn conclude(
        self,
        outcome: &mut Result<FoundBroker, JoinRefusal>,
        guard: &ConnectionGuard,
    ) {
        let (wills, recognition) = (&guard.context.wills, self.0.into_inner());
        if !guard.context.parse_mqtt || recognition.is_none() && !wills.is_any() {
            return;
        }
        let Recognition { is_known, is_cancelled } = recognition.unwrap_or_default();
        let mut details = guard.connection.details();
        if is_known {
            details.set_known();
        }
        let keys = details.comeback_keys(&guard.context.origin);
        drop(details);
        let stage = match outcome {
            // Enhanced authentication goes on, and may fail.
            Ok(found) if matches!(found.answer.keep_alive, KeepAlive::Unknown) => {
                ComebackStage::Refused
            }
            Ok(_) => ComebackStage::Accepted,
            // No broker was there to try. The hold goes on, because the client will try again.
            Err(_) if keys.topic.is_some() && recognition.is_none() => return,
            Err(_) => ComebackStage::Refused,
        };
        if stage == ComebackStage::Accepted {
            let connection = Arc::downgrade(&guard.connection);
            wills.report_accepted(keys, guard.connection.accepted, move || {
                if let Some(connection) = connection.upgrade() {
                    connection.details().set_known();
                }
            });
        } else {
            drop(wills.report(Comeback { keys, stage }, guard.connection.accepted));
        }
        if let Err(JoinRefusal { end, .. }) = outcome
            && is_cancelled
        {
            let cause = end.cause.take().map_or_else(String::new, |cause| format!("{cause}; "));
            end.cause = Some(format!("{cause}{WILL_IS_GONE}").into());
            let client_id = guard.connection.details().client_id.clone();
            let (pool, reason) = (guard.context.pool.name(), end.reason.label());
            tracing::warn!(
                pool,
                client_id = client_id.as_deref(),
                reason,
                "a client that came back got no broker, and its will is gone"
            );
        }
    }
}
