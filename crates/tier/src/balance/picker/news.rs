//! What the picker tells the other members, and how soon.

use super::Picker;
use crate::balance::least_connections::Candidates;
use crate::balance::row::INELIGIBLE;
use crate::balance::unevenness::Unevenness;
use crate::balance::{Affinity, CountNews, Policy};
use crate::members::claims::Claim;
use crate::members::counts::ConnectionCounts;
use std::time::Instant;

impl Picker {
    /// Whether a claim was made since the last call. If so, send a record at once.
    pub fn take_new_claim(&mut self) -> bool {
        self.least.claims.take_new()
    }

    /// The claims for a record that is sent now. Read [`Picker::publish_counts`] with them, without a pick
    /// in between.
    pub fn publish_claims(&mut self, now: Instant) -> Vec<Claim> {
        self.least.claims.publish(&self.peers, self.seconds(now))
    }

    /// Whether members make claims, or would in a burst. Their datagrams should then be read at
    /// once.
    pub fn needs_prompt_news(&self) -> bool {
        let rows = self.table.listed();
        let is_uneven = || {
            let precedence = rows.iter().map(|row| row.precedence).min()?;
            let candidates = Candidates { precedence, only_near: false };
            let unevenness = Unevenness::of(rows, candidates, self.peers.members())?;
            Some(precedence != INELIGIBLE && unevenness.is_large())
        };
        let may_claim = self.settings.policy == Policy::LeastConnections
            && self.settings.affinity == Affinity::None;
        !self.least.claims.is_empty()
            || self.peers.responsive().any(|peer| !peer.claims().is_empty())
            || (may_claim && is_uneven() == Some(true))
    }

    /// The counts for a record that is sent now.
    pub fn publish_counts(&mut self) -> ConnectionCounts {
        self.table.reset_drift();
        self.review_drift();
        self.table.counts()
    }

    /// When the next record is due for the sake of the counts. Ask after each change of a count, and
    /// after [`Picker::set_peers`].
    pub fn count_news(&self) -> CountNews {
        self.table.drift.news()
    }

    pub(super) fn review_drift(&mut self) {
        self.table.review_drift(self.needs_prompt_news());
    }
}
