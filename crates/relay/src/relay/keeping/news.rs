//! The messages about holds, and about what a process has seen before its upgrade.

use crate::goodbye::HoldNews;
use crate::relay::WorkerSlot;
use crate::relay::keeper::messages::{ClientRecord, FromKeeper, HoldMessage, Moment, RecordEnd};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::ends::EndReach;
use tidegate_tier::sort::SharedSort as _;
use tidegate_tier::wills::ClosedClient;
use tidegate_tier::wills::table::{AwaitedSession, HoldOutcome, RunningHold};
use tidegate_wire::network::Network;

const OUTCOMES: [(HoldOutcome, &str); 3] = [
    (HoldOutcome::Released, "released"),
    (HoldOutcome::Published, "published"),
    (HoldOutcome::Lost, "lost"),
];

impl From<HoldNews> for HoldMessage {
    fn from(news: HoldNews) -> Self {
        match news {
            HoldNews::Running { number, hold, endpoint, until } => Self::Running {
                hold: number,
                pool: hold.pool.to_string(),
                endpoint,
                keys: hold.client.keys,
                is_retained: hold.client.is_retained,
                has_delay: hold.client.has_delay,
                connected: hold.lasted.start.into(),
                closed: hold.lasted.end.into(),
                until: until.map(Moment::from),
            },
            HoldNews::Closing(hold) => Self::Closing { hold },
            HoldNews::Ended(hold, outcome) => {
                let found = OUTCOMES.iter().find(|(known, _)| Some(*known) == outcome);
                Self::Ended { hold, outcome: found.map(|(_, label)| (*label).to_owned()) }
            }
            HoldNews::Departed { keys, connected_at, hold } => {
                let hold_ms = u64::try_from(hold.as_millis()).unwrap_or(u64::MAX);
                Self::Departed { keys, connected: connected_at.into(), hold_ms }
            }
            HoldNews::Session(AwaitedSession { keys, endpoint, connected_at, due_at }) => {
                Self::Session { keys, endpoint, connected: connected_at.into(), due: due_at.into() }
            }
        }
    }
}

impl From<HoldMessage> for HoldNews {
    fn from(message: HoldMessage) -> Self {
        match message {
            HoldMessage::Running {
                hold: number,
                pool,
                endpoint,
                keys,
                is_retained,
                has_delay,
                connected,
                closed,
                until,
            } => {
                let client = ClosedClient { keys, is_retained, has_delay };
                let lasted = connected.instant()..closed.instant();
                let hold = RunningHold { pool: pool.into(), client, lasted };
                Self::Running { number, hold, endpoint, until: until.map(Moment::instant) }
            }
            HoldMessage::Closing { hold } => Self::Closing(hold),
            HoldMessage::Ended { hold, outcome } => {
                let found = OUTCOMES.iter().find(|(_, label)| Some(*label) == outcome.as_deref());
                Self::Ended(hold, found.map(|(outcome, _)| *outcome))
            }
            HoldMessage::Departed { keys, connected, hold_ms } => Self::Departed {
                keys,
                connected_at: connected.instant(),
                hold: Duration::from_millis(hold_ms),
            },
            HoldMessage::Session { keys, endpoint, connected, due } => {
                Self::Session(AwaitedSession {
                    keys,
                    endpoint,
                    connected_at: connected.instant(),
                    due_at: due.instant(),
                })
            }
        }
    }
}

/// All that `why` and `clients --sort connects` know about the past of these workers.
pub(super) fn past(workers: &[WorkerSlot], mut send: impl FnMut(FromKeeper)) {
    let mut ends = Vec::new();
    for WorkerSlot { registry, clock } in workers {
        registry.scan_ended(clock, |view| {
            ends.extend(view.ending().map(|end| (Arc::clone(view.connection), end.clone(), clock)));
            true
        });
    }
    ends.order_by_key(|(_, end, _)| end.at);
    for (connection, end, clock) in ends {
        let (reason, cause) = (end.reason.label().to_owned(), end.cause.map(String::from));
        let end = RecordEnd { reason, cause, at: end.at.into(), was_silent: false };
        send(FromKeeper::Remembered {
            record: Box::new(ClientRecord::of(&connection, clock)),
            end,
        });
    }
    let reach = workers.iter().map(|worker| worker.registry.reach()).reduce(EndReach::and);
    if let Some(EndReach { since, frequent_since }) = reach {
        let frequent_since = (frequent_since > since).then(|| frequent_since.into());
        send(FromKeeper::Reach { since: since.into(), frequent_since });
    }
    let everybody = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
        .map(|any| Network::containing(any, 0, 0));
    for WorkerSlot { registry, .. } in workers {
        for one in everybody.into_iter().flat_map(|network| registry.refused(network)) {
            send(FromKeeper::Refused {
                client: one.client,
                listener: one.listener,
                reason: one.reason.label().to_owned(),
                count: one.count,
                first: Moment::ago(one.first),
                last: Moment::ago(one.last),
            });
        }
        for one in registry.connect_stats() {
            send(FromKeeper::Connects {
                kind: one.kind.label().to_owned(),
                name: one.name,
                connects: one.connects,
                refused: one.refused,
                bytes: one.bytes,
                last: Moment::ago(one.last_ago),
                last_reason: one.last_reason.label().to_owned(),
                last_refusal: one.last_refusal.map(|reason| reason.label().to_owned()),
            });
        }
    }
}
