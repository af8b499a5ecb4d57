//! The counters of the listeners by name, as they go from one process of an instance to another.
//! The processes may be many releases apart, so the names never change.

use super::tally::{JOIN_BUCKETS_S, ListenerTallies, TLS_GROUPS, TLS_VERSIONS, Tally, VERSIONS};
use crate::close_reason::CloseReason;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use tidegate_wire::websocket::UpgradeRefusal;

/// One counter of a listener, or what it has gained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedCounter {
    /// The listener's name.
    pub listener: String,
    /// For bytes by zone: the pool, and whether the brokers are in this instance's zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<(String, bool)>,
    /// Such as `closed.kicked`.
    pub name: String,
    /// Never zero.
    pub value: u64,
}

impl NamedCounter {
    /// What the counters have gained since `before`.
    pub fn growth(before: &[Self], now: &[Self]) -> Vec<Self> {
        let before: BTreeMap<_, _> = before.iter().map(|one| (one.key(), one.value)).collect();
        let grown = now.iter().filter_map(|one| {
            let value = one.value.saturating_sub(before.get(&one.key()).copied().unwrap_or(0));
            (value > 0).then(|| Self { value, ..one.clone() })
        });
        grown.collect()
    }

    fn key(&self) -> (&str, Option<&(String, bool)>, &str) {
        (&self.listener, self.zone.as_ref(), &self.name)
    }
}

impl ListenerTallies {
    /// Visits all that only grows.
    pub(super) fn visit_counters(&self, mut visit: impl FnMut(fmt::Arguments<'_>, &Tally)) {
        // The pattern has no `..`, so that a new counter does not compile until it has a name.
        let Self {
            open: _,
            joined: _,
            clients: _,
            tls_waiting: _,
            accepted,
            closed,
            silent_drops,
            accept_errors,
            handed_over,
            bytes_from_clients,
            bytes_to_clients,
            connects,
            retries,
            tls_full,
            tls_resumed,
            tls_wasted,
            tls_negotiated,
            packets_delayed,
            packets_excused,
            ws_refused,
            ws_frames,
            ws_pings_received,
            ws_pings_sent,
            join_seconds,
            join_micros_sum,
        } = self;
        macro_rules! by_own_name {
            ($($tally:ident),*) => { $(visit(format_args!(stringify!($tally)), $tally);)* };
        }
        by_own_name!(accepted, silent_drops, accept_errors, handed_over, retries, join_micros_sum);
        by_own_name!(bytes_from_clients, bytes_to_clients, tls_full, tls_resumed, tls_wasted);
        by_own_name!(packets_delayed, packets_excused, ws_frames, ws_pings_received, ws_pings_sent);
        for reason in CloseReason::ALL {
            visit(format_args!("closed.{}", reason.label()), &closed[reason]);
        }
        for (version, tally) in VERSIONS.iter().zip(connects) {
            visit(format_args!("connects.{version}"), tally);
        }
        let kinds =
            TLS_VERSIONS.iter().flat_map(|version| TLS_GROUPS.map(|group| (version, group)));
        for ((version, group), tally) in kinds.zip(tls_negotiated) {
            visit(format_args!("tls_negotiated.{version}.{group}"), tally);
        }
        for (reason, tally) in UpgradeRefusal::ALL.iter().zip(ws_refused) {
            visit(format_args!("ws_refused.{}", reason.label()), tally);
        }
        for (bound, tally) in JOIN_BUCKETS_S.iter().chain(&[f64::INFINITY]).zip(join_seconds) {
            visit(format_args!("join_seconds.{bound}"), tally);
        }
    }
}
