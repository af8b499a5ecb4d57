//! What the connections that ended last say about logins that brokers refuse, and about clients that they disconnect.
//!
//! The workers remember a fixed number of those connections, and they are only read if the counters show such ends.

use crate::clock::now;
use crate::close_reason::{ByReason, CloseReason};
use crate::listener::WorkerSlot;
use crate::relay::ConnectionView;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::problems::facts::{NAMES_MAX, RECENT, RefusedLogin};
use tidegate_tier::problems::shortened;

/// How far back a client's first refusal is looked for.
const REFUSED_SINCE_MAX: Duration = Duration::from_secs(120);

/// The ends that may be a problem.
const REASONS: [CloseReason; 2] = [CloseReason::ConnectRefused, CloseReason::EndpointClosed];

#[derive(Default)]
pub(super) struct RecentEnds {
    /// With pool and broker, the latest first.
    refused: Vec<(String, EndpointId, RefusedLogin)>,
    dropped: BTreeMap<String, u64>,
}

struct ClientEnd {
    client: String,
    pool: String,
    broker: EndpointId,
    /// The code of a refusal.
    connack: Option<u8>,
    reason: CloseReason,
    ago: Duration,
}

impl ClientEnd {
    fn of(connection: &ConnectionView<'_>, ago: Duration) -> Option<Self> {
        let id = connection.client_id().filter(|id| !id.is_empty());
        Some(Self {
            broker: connection.endpoint()?,
            client: id.map_or_else(|| connection.client().ip().to_string(), shortened),
            pool: connection.origin().pool.clone(),
            connack: connection.connack(),
            reason: connection.ending()?.reason,
            ago,
        })
    }
}

impl RecentEnds {
    /// `closed`: the recent counts.
    pub(super) fn read(workers: &[WorkerSlot], closed: &ByReason<u64>) -> Self {
        if REASONS.iter().all(|reason| closed[*reason] == 0) {
            return Self::default();
        }
        let (mut ends, now) = (Vec::<ClientEnd>::new(), now());
        let span = if closed[CloseReason::ConnectRefused] > 0 { REFUSED_SINCE_MAX } else { RECENT };
        for WorkerSlot { registry, clock } in workers {
            registry.scan_ended(clock, |connection| {
                let ago =
                    connection.ending().map_or(span, |end| now.saturating_duration_since(end.at));
                ends.extend(ClientEnd::of(connection, ago));
                ago < span
            });
        }
        ends.sort_by_key(|end| Reverse(end.ago));
        Self::of(ends)
    }

    /// `ends`: the oldest first.
    fn of(ends: Vec<ClientEnd>) -> Self {
        let mut refused = BTreeMap::<String, (String, EndpointId, RefusedLogin)>::new();
        let mut dropped = BTreeMap::new();
        for ClientEnd { client, pool, broker, connack, reason, ago } in ends {
            let earlier = refused.remove(&client);
            let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
            if let (CloseReason::ConnectRefused, Some(code)) = (reason, connack) {
                let first_ago_ms = earlier.map_or(ago_ms, |(.., login)| login.first_ago_ms);
                let login = RefusedLogin { client: client.clone(), code, ago_ms, first_ago_ms };
                refused.insert(client, (pool, broker, login));
            } else if reason == CloseReason::EndpointClosed && ago < RECENT {
                *dropped.entry(client).or_default() += 1;
            }
        }
        let mut refused: Vec<_> = refused.into_values().collect();
        refused.retain(|(.., login)| u128::from(login.ago_ms) < RECENT.as_millis());
        refused.sort_by_key(|(.., login)| login.ago_ms);
        refused.truncate(NAMES_MAX);
        Self { refused, dropped }
    }

    pub(super) fn refused_by(&self, pool: &str, broker: EndpointId) -> Vec<RefusedLogin> {
        let own = self.refused.iter().filter(|(of, by, _)| (of.as_str(), *by) == (pool, broker));
        own.map(|(.., login)| login.clone()).collect()
    }

    /// The most frequent first.
    pub(super) fn dropped(self) -> Vec<(String, u64)> {
        let mut dropped = Vec::from_iter(self.dropped);
        dropped.sort_by_key(|(_, count)| Reverse(*count));
        dropped.truncate(NAMES_MAX);
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_refused_since_its_last_served_connection() {
        let broker = EndpointId(([10, 0, 0, 1], 1883).into());
        let end = |(client, reason, ago_s): (&str, CloseReason, u64)| ClientEnd {
            client: client.into(),
            pool: "emqx".into(),
            broker,
            connack: (reason == CloseReason::ConnectRefused).then_some(5),
            reason,
            ago: Duration::from_secs(ago_s),
        };
        let [refused, closed] = REASONS;
        let ends = [
            ("gave-up", refused, 90),
            ("a", refused, 80),
            ("a", closed, 70),
            ("a", refused, 60),
            ("b", refused, 9),
            ("b", closed, 8),
            ("a", refused, 1),
        ];
        let ends = RecentEnds::of(ends.map(end).into());
        let login =
            RefusedLogin { client: "a".into(), code: 5, ago_ms: 1000, first_ago_ms: 60_000 };
        assert_eq!(ends.refused_by("emqx", broker), [login]);
        assert_eq!(ends.dropped(), [("b".to_owned(), 1)]);
    }
}
