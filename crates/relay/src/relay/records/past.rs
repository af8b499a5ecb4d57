//! Takes over what an old process has remembered, so that `why` goes back beyond the upgrade.

use super::RecordHost;
use crate::reactor::waker::Waker;
use crate::relay::WorkerSlot;
use crate::relay::busiest::{BusiestKind, ConnectStats};
use crate::relay::connection::Connection;
use crate::relay::connection_view::CloseRecord;
use crate::relay::keeper::messages::{FromKeeper, Moment};
use crate::relay::refusals::RefusalSummary;
use std::sync::Arc;
use strum::VariantArray as _;
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::ends::EndReach;

/// `None`: the message is about something else, or has a word that this release does not know.
pub(super) fn inherit(host: &RecordHost, message: FromKeeper) -> Option<()> {
    let WorkerSlot { registry, clock } = &host.slot;
    match message {
        FromKeeper::Remembered { record, end } => {
            // Nothing wakes a connection that has ended.
            let waker = Waker { reactor: Arc::clone(registry.reactor()), key: 0 };
            let origin = Arc::new(record.origin(None));
            let connection =
                Connection::new(waker, origin, record.peer, record.accepted.instant(), clock);
            record.restore(&connection, clock);
            let reason = end.reason();
            let keys = connection.details().end_keys(record.peer, reason);
            registry.remember(
                connection,
                keys,
                CloseRecord { reason, cause: end.cause.map(Into::into), at: end.at.instant() },
            );
        }
        FromKeeper::Reach { since, frequent_since } => {
            let (since, frequent_since) = (since.instant(), frequent_since.map(Moment::instant));
            let reach = EndReach { since, frequent_since: frequent_since.unwrap_or(since) };
            for worker in host.workers.iter().chain([&host.slot]) {
                worker.registry.inherit_reach(reach);
            }
        }
        FromKeeper::Refused { client, listener, reason, count, first, last } => {
            let (reason, first, last) =
                (CloseReason::of(&reason)?, first.elapsed(), last.elapsed());
            registry.inherited.lock().add_refusal(
                RefusalSummary { client, listener, reason, count, first, last },
                now(),
            );
        }
        FromKeeper::Connects {
            kind,
            name,
            connects,
            refused,
            bytes,
            last,
            last_reason,
            last_refusal,
        } => {
            let stats = ConnectStats {
                kind: *BusiestKind::VARIANTS.iter().find(|known| known.label() == kind)?,
                name,
                connects,
                refused,
                bytes,
                last_reason: CloseReason::of(&last_reason)?,
                last_ago: last.elapsed(),
                last_refusal: last_refusal.as_deref().and_then(CloseReason::of),
            };
            registry.inherited.lock().add_connects(stats, now());
        }
        _ => return None,
    }
    Some(())
}
