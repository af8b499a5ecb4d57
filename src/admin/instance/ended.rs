//! What the connections that ended last show about refused clients, and about clients that brokers
//! disconnect.
//!
//! The workers remember a fixed number of those connections, and they are only read if the counters
//! show such ends.

use crate::running::pool_set::Pools;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tidegate_relay::relay::ConnectionView;
use tidegate_relay::relay::WorkerSlot;
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::{ByReason, CloseReason};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ConnectFailure;
use tidegate_tier::health::service::REFUSED_MAX;
use tidegate_tier::problems::facts::{NAMES_MAX, RECENT, RefusedLogin};
use tidegate_tier::problems::shortened;
use tidegate_tier::sort::SharedSort as _;

/// How far back a client's first refusal is looked for.
const REFUSED_SINCE_MAX: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct RecentEnds {
    /// With pool and broker, the latest first.
    refused: Vec<(String, EndpointId, RefusedLogin)>,
    dropped: BTreeMap<String, u64>,
    /// The recent refusals of all kinds.
    refusals: Vec<ClientEnd>,
}

#[derive(Clone)]
struct ClientEnd {
    client: String,
    pool: String,
    broker: Option<EndpointId>,
    /// The code of a refusal.
    connack: Option<u8>,
    reason: CloseReason,
    ago: Duration,
    /// A broker has served this client before it was refused.
    was_served: bool,
    /// How all of the client's attempts failed, if they failed alike.
    failure: Option<ConnectFailure>,
}

impl ClientEnd {
    fn of(connection: &ConnectionView<'_>, pools: &Pools, ago: Duration) -> Option<Self> {
        let reason = connection.ending()?.reason;
        let pool = pools.get(&connection.origin().pool).filter(|_| reason.is_refusal());
        let mut failures = connection.tried().iter().map(|attempt| attempt.failure);
        let failure = failures.next().filter(|first| failures.all(|other| other == *first));
        let id = connection.client_id().filter(|id| !id.is_empty());
        Some(Self {
            broker: connection.endpoint(),
            client: id.map_or_else(|| connection.client().ip().to_string(), shortened),
            pool: connection.origin().pool.clone(),
            connack: connection.connack(),
            reason,
            ago,
            was_served: pool
                .is_some_and(|running| running.pool.has_served(connection.client().ip(), id)),
            failure,
        })
    }
}

impl RecentEnds {
    /// `closed`: the recent counts.
    pub(super) fn read(workers: &[WorkerSlot], pools: &Pools, closed: &ByReason<u64>) -> Self {
        if closed.refused() == 0 && closed[CloseReason::EndpointClosed] == 0 {
            return Self::default();
        }
        let (mut ends, now) = (Vec::<ClientEnd>::new(), now());
        let span = if closed[CloseReason::ConnectRefused] > 0 { REFUSED_SINCE_MAX } else { RECENT };
        for WorkerSlot { registry, clock } in workers {
            registry.scan_ended(clock, |connection| {
                let ago =
                    connection.ending().map_or(span, |end| now.saturating_duration_since(end.at));
                ends.extend(ClientEnd::of(connection, pools, ago));
                ago < span
            });
        }
        ends.order_by_key(|end| Reverse(end.ago));
        Self::of(ends)
    }

    /// `ends`: the oldest first.
    fn of(ends: Vec<ClientEnd>) -> Self {
        let mut refused = BTreeMap::<String, (String, EndpointId, RefusedLogin)>::new();
        let mut dropped = BTreeMap::new();
        let refusals = ends.iter().filter(|end| end.reason.is_refusal() && end.ago < RECENT);
        let refusals = refusals.cloned().collect();
        for ClientEnd { client, pool, broker, connack, reason, ago, was_served, .. } in ends {
            let Some(broker) = broker else {
                continue;
            };
            let earlier = refused.remove(&client);
            let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
            if let (CloseReason::ConnectRefused, Some(code)) = (reason, connack) {
                let first_ago_ms = earlier.map_or(ago_ms, |(.., login)| login.first_ago_ms);
                let login =
                    RefusedLogin { client: client.clone(), code, ago_ms, first_ago_ms, was_served };
                refused.insert(client, (pool, broker, login));
            } else if reason == CloseReason::EndpointClosed && ago < RECENT {
                *dropped.entry(client).or_default() += 1;
            }
        }
        let mut refused: Vec<_> = refused.into_values().collect();
        refused.retain(|(.., login)| u128::from(login.ago_ms) < RECENT.as_millis());
        // Many retired devices must not displace the evidence of an outage.
        refused.order_by_key(|(.., login)| (!login.was_served, login.ago_ms));
        refused.truncate(NAMES_MAX);
        refused.order_by_key(|(.., login)| login.ago_ms);
        Self { refused, dropped, refusals }
    }

    fn with_reason(&self, reason: CloseReason) -> impl Iterator<Item = &ClientEnd> {
        self.refusals.iter().filter(move |end| end.reason == reason)
    }

    /// Some of the clients that were refused for this reason, and served before.
    pub(super) fn served_before(&self, reason: CloseReason) -> Vec<String> {
        let served = self.with_reason(reason).filter(|end| end.was_served);
        let clients: BTreeSet<_> = served.map(|end| &end.client).collect();
        clients.into_iter().take(NAMES_MAX).cloned().collect()
    }

    /// The connections that got no broker of this pool.
    pub(super) fn unserved(&self, pool: &str) -> u64 {
        let failed = self.with_reason(CloseReason::ConnectFailed);
        let unserved = failed.chain(self.with_reason(CloseReason::NoEndpoint));
        unserved.filter(|end| end.pool == pool).count() as u64
    }

    /// The connections for which this host could open none to a broker.
    pub(super) fn local_failures(&self) -> u64 {
        let failed = self.with_reason(CloseReason::ConnectFailed);
        failed.filter(|end| end.failure == Some(ConnectFailure::Local)).count() as u64
    }

    /// Whether the connects that failed are those of a few unknown clients, which brokers closed as
    /// some do for a wrong password.
    pub(super) fn are_failures_of_strangers(&self) -> bool {
        let failed = || self.with_reason(CloseReason::ConnectFailed);
        let clients: BTreeSet<_> = failed().map(|end| &end.client).collect();
        clients.len() <= REFUSED_MAX
            && failed().all(|end| {
                !end.was_served && end.failure == Some(ConnectFailure::ClosedBeforeConnack)
            })
    }

    pub(super) fn refused_by(&self, pool: &str, broker: EndpointId) -> Vec<RefusedLogin> {
        let own = self.refused.iter().filter(|(of, by, _)| (of.as_str(), *by) == (pool, broker));
        own.map(|(.., login)| login.clone()).collect()
    }

    /// The most frequent first.
    pub(super) fn dropped(self) -> Vec<(String, u64)> {
        let mut dropped = Vec::from_iter(self.dropped);
        dropped.order_by_key(|(_, count)| Reverse(*count));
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
            broker: Some(broker),
            connack: (reason == CloseReason::ConnectRefused).then_some(5),
            reason,
            ago: Duration::from_secs(ago_s),
            was_served: true,
            failure: None,
        };
        let [refused, closed] = [CloseReason::ConnectRefused, CloseReason::EndpointClosed];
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
        let login = RefusedLogin {
            client: "a".into(),
            code: 5,
            ago_ms: 1000,
            first_ago_ms: 60_000,
            was_served: true,
        };
        assert_eq!(ends.refused_by("emqx", broker), [login]);
        assert_eq!(ends.dropped(), [("b".to_owned(), 1)]);
    }

    /// A client that no broker has served, and whose attempts the brokers closed a second ago.
    fn stranger(number: usize) -> ClientEnd {
        ClientEnd {
            client: number.to_string(),
            pool: "emqx".into(),
            broker: None,
            connack: None,
            reason: CloseReason::ConnectFailed,
            ago: Duration::from_secs(1),
            was_served: false,
            failure: Some(ConnectFailure::ClosedBeforeConnack),
        }
    }

    #[test]
    fn recent_refusals_are_counted_by_pool_and_cause() {
        let local = ClientEnd { failure: Some(ConnectFailure::Local), ..stranger(1) };
        let ends = RecentEnds::of(vec![
            ClientEnd { ago: RECENT, was_served: true, ..local.clone() },
            local,
            ClientEnd { reason: CloseReason::NoEndpoint, ..stranger(2) },
            ClientEnd { reason: CloseReason::Banned, was_served: true, ..stranger(3) },
            ClientEnd { pool: "other".into(), was_served: true, ..stranger(4) },
        ]);
        assert_eq!((ends.unserved("emqx"), ends.unserved("other")), (2, 1));
        assert_eq!(ends.local_failures(), 1);
        assert_eq!(ends.served_before(CloseReason::ConnectFailed), ["4"]);
    }

    #[test]
    fn failures_are_blamed_on_clients_only_if_they_are_few_unknown_and_closed_by_brokers() {
        for (last, expected) in [
            (stranger(0), true),
            (stranger(REFUSED_MAX), false),
            (ClientEnd { was_served: true, ..stranger(0) }, false),
            (ClientEnd { failure: Some(ConnectFailure::TcpRefused), ..stranger(0) }, false),
        ] {
            let ends = RecentEnds::of((0..REFUSED_MAX).map(stranger).chain([last]).collect());
            assert_eq!(ends.are_failures_of_strangers(), expected);
        }
    }

    #[test]
    fn many_refused_strangers_do_not_displace_a_client_that_was_served() {
        let broker = EndpointId(([10, 0, 0, 1], 1883).into());
        let refused = |number| ClientEnd {
            broker: Some(broker),
            connack: Some(5),
            reason: CloseReason::ConnectRefused,
            ..stranger(number)
        };
        let served = ClientEnd { was_served: true, ago: RECENT / 2, ..refused(0) };
        let all = [served].into_iter().chain((1..=NAMES_MAX).map(refused));
        let ends = RecentEnds::of(all.collect());
        let logins = ends.refused_by("emqx", broker);
        assert_eq!((logins.len(), &*logins[NAMES_MAX - 1].client), (NAMES_MAX, "0"));
        assert!(ends.refused_by("other", broker).is_empty());
    }
}
