//! The refusals and the frequent clients that an old process has seen, for `why` and `clients --sort
//! connects`. Each entry ages as it would have there.

use super::busiest::{BusiestKind, ConnectStats, RefusedAddress, WINDOW};
use super::refusals::{RETENTION, RefusalSummary, SOURCE};
use std::time::{Duration, Instant};
use tidegate_wire::network::Network;

/// Each entry has the time at which its ages were right.
#[derive(Debug, Default)]
pub(super) struct InheritedAttempts {
    refusals: Vec<(Instant, RefusalSummary)>,
    connects: Vec<(Instant, ConnectStats)>,
}

impl InheritedAttempts {
    pub(super) fn add_refusal(&mut self, refusal: RefusalSummary, now: Instant) {
        self.refusals.push((now, refusal));
    }

    pub(super) fn add_connects(&mut self, stats: ConnectStats, now: Instant) {
        self.connects.push((now, stats));
    }

    pub(super) fn refusals(&mut self, network: Network, now: Instant) -> Vec<RefusalSummary> {
        self.refusals.retain(|(at, one)| one.last + (now - *at) < RETENTION);
        let meant = self.refusals.iter().filter(|(_, one)| {
            network.overlaps(Network::containing(one.client, SOURCE.v4, SOURCE.v6))
        });
        let aged = meant.map(|(at, one)| RefusalSummary {
            first: one.first + (now - *at),
            last: one.last + (now - *at),
            ..one.clone()
        });
        aged.collect()
    }

    pub(super) fn connects(&mut self, now: Instant) -> Vec<ConnectStats> {
        self.connects.retain(|(at, one)| one.last_ago + (now - *at) < WINDOW);
        let aged = |(at, one): &(Instant, ConnectStats)| ConnectStats {
            last_ago: one.last_ago + (now - *at),
            ..one.clone()
        };
        self.connects.iter().map(aged).collect()
    }

    pub(super) fn refused_addresses(
        &mut self,
        span: Duration,
        now: Instant,
    ) -> Vec<RefusedAddress> {
        let refused = self.connects(now).into_iter().filter_map(|one| {
            let is_meant =
                one.kind == BusiestKind::Address && one.refused > 0 && one.last_ago < span;
            let reason = one.last_refusal.filter(|_| is_meant)?;
            Some(RefusedAddress { name: one.name, reason, refused: one.refused })
        });
        refused.collect()
    }
}
