//! The echo policy: least connections over the tier without a leader.
//!
//! A peer's record is old when it arrives. If every instance simply chose the minimum of old counts, all would send to the same endpoint
//! until the next record. Here each instance adds to the peers' counts what they have probably dispatched since: its own dispatches since
//! that instant, scaled by the ratio of the rates. A rank-staggered offset (theta) makes the instances' integer roundings interleave. A
//! bounded term (shape) keeps each instance's own connections distributed like the global ones, so that the death of an instance does not
//! unbalance the rest.
//!
//! Names as in `docs/design.md`, "The echo policy": S, X, rho, U, amp, P, f, T, V. Without peers, rho, U and amp are 0 and f is 1. The
//! echo, theta and shape terms vanish, and V orders by (own + 0.5) / weight: exact weighted least connections.

use super::history::{DispatchHistory, PeerSample};
use super::rate::{Rate, decay};
use super::row::Row;
use super::table::RowTable;
use crate::members::counts::ConnectionCounts;
use crate::members::push_schedule;
use std::sync::Arc;

/// Age at which the estimates are rebuilt.
const REBUILD_S: f64 = 0.005;

/// Added to the push gap: network delay of a record and scheduling on the peer.
const PUSH_SLACK_S: f64 = 0.005;

/// Longest silence of a peer whose records arrive through other members: they are queried once a second.
const GOSSIP_SILENCE_S: f64 = 1.0;

/// Values closer than this are equal. Sums of fractions leave noise in the last digits, which must not decide: instances with exactly equal
/// values interleave, because each begins its scan at another endpoint.
const EQUAL: f64 = 1e-9;

/// With fewer unseen dispatches, clients come one at a time.
const QUIET: f64 = 0.1;

const RATIO_MAX: f64 = 200.0;

/// Upper limit of a rate in a record: no value from the network enters a formula unbounded.
const RATE_MAX: f64 = 1e6;

#[derive(Clone, Debug)]
pub(super) struct EchoPeer {
    pub(super) id: Arc<str>,
    /// On the picker's clock.
    pub(super) taken_at: f64,
    pub(super) rate: f64,
    pub(super) counts: ConnectionCounts,
    pub(super) is_indirect: bool,
    pub(super) is_unresponsive: bool,
    /// In this instance's zone, so it prefers the same endpoints.
    pub(super) is_near: bool,
}

#[derive(Debug, Default)]
pub(super) struct Echo {
    peers: Vec<EchoPeer>,
    /// Live peers with a smaller id.
    rank: u32,
    /// Where the scan begins, so that each rank gives ties to another endpoint.
    start: usize,
    pub(super) peers_sum: f64,
    rho: f64,
    /// U: the peers' dispatches that no record can show yet.
    pub(super) unseen: f64,
    pub(super) rates: f64,
    /// `None` after a change: the next pick rebuilds.
    rebuilt_at: Option<f64>,
    samples: Vec<PeerSample>,
}

impl Echo {
    /// Applies the records of all live peers; a missing peer is gone. Sums everything only if members came or went.
    pub(super) fn set_peers(&mut self, own_id: &str, mut peers: Vec<EchoPeer>, rows: &mut [Row]) {
        // Keep the newest record of each member. One with our own id is from an earlier generation of this instance.
        peers.retain(|peer| *peer.id != *own_id);
        peers.sort_by(|a, b| a.id.cmp(&b.id).then(b.taken_at.total_cmp(&a.taken_at)));
        peers.dedup_by(|b, a| a.id == b.id);
        for peer in &mut peers {
            peer.rate = if peer.rate.is_finite() { peer.rate.clamp(0.0, RATE_MAX) } else { 0.0 };
        }
        let rank = peers.iter().filter(|peer| *peer.id < *own_id).count();
        self.rank = u32::try_from(rank).unwrap_or(0);
        let before = std::mem::replace(&mut self.peers, peers);
        let same = |(old, new): (&EchoPeer, &EchoPeer)| old.id == new.id;
        if before.len() != self.peers.len() || !before.iter().zip(&self.peers).all(same) {
            self.sum(rows);
            return;
        }
        self.rebuilt_at = None;
        for (old, new) in before.iter().zip(&self.peers) {
            if !old.counts.ptr_eq(&new.counts) || old.is_unresponsive != new.is_unresponsive {
                add(rows, old, -1.0);
                add(rows, new, 1.0);
            }
        }
        self.settle(rows);
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = &ConnectionCounts> {
        self.peers.iter().map(|peer| &peer.counts)
    }

    /// Including this one.
    pub(super) fn members(&self) -> u32 {
        u32::try_from(self.peers.len()).unwrap_or(u32::MAX - 1) + 1
    }

    /// Sums the records over the listed endpoints, after a change of either.
    pub(super) fn sum(&mut self, rows: &mut [Row]) {
        self.rebuilt_at = None;
        let (members, rank) = (u64::from(self.members()), u64::from(self.rank));
        let endpoints = rows.len().max(1) as u64;
        self.start = (self.rank as usize * rows.len()) / self.members() as usize;
        for (index, row) in rows.iter_mut().enumerate() {
            let step = offset(rank, members, index as u64, endpoints);
            row.theta = f64::from(u32::try_from(step).unwrap_or(0)) / f64::from(self.members());
            (row.peers, row.unresponsive) = (0.0, 0.0);
            row.echo_base = 0.0;
            row.dispatched_base = row.dispatched;
        }
        for peer in &self.peers {
            add(rows, peer, 1.0);
        }
        self.settle(rows);
    }

    fn settle(&mut self, rows: &mut [Row]) {
        rows.iter_mut().for_each(Row::update_precedence);
        self.peers_sum = rows.iter().map(|row| row.peers).sum();
    }

    /// True if the estimates were rebuilt.
    pub(super) fn rebuild_if_due(
        &mut self,
        now: f64,
        table: &mut RowTable,
        history: &DispatchHistory,
        rate: &Rate,
    ) -> bool {
        if self.rebuilt_at.is_some_and(|at| self.peers.is_empty() || now - at <= REBUILD_S) {
            return false;
        }
        self.rebuilt_at = Some(now);
        self.unseen = 0.0;
        self.rates = 0.0;
        self.samples.clear();
        let members = self.peers.len() + 1;
        for peer in &self.peers {
            // Peers push changes: silence for longer than the push gap means that nothing changed.
            let silence = push_schedule::push_delay_max(members, peer.rate).as_secs_f64();
            let silence = if peer.is_indirect { GOSSIP_SILENCE_S } else { silence };
            let silent_since = now - silence - PUSH_SLACK_S;
            let taken_at = peer.taken_at.max(silent_since).min(now);
            // The peer's rate decays during a long silence.
            let rate = peer.rate * decay(taken_at - peer.taken_at);
            self.samples.push(PeerSample::new(taken_at, rate));
            self.unseen += rate * (now - taken_at);
            self.rates += rate;
        }
        self.samples.sort_unstable_by(PeerSample::newest_first);
        let ratio = |peer, own| f64::min(RATIO_MAX, (peer + 0.5) / (own + 0.5));
        self.rho = history.echo(now, rate, &mut self.samples, table.listed_mut(), ratio);
        true
    }

    /// The eligible endpoint with the smallest V.
    pub(super) fn choose(&self, table: &RowTable, precedence: u32) -> Option<usize> {
        self.least::<false>(table, precedence, 1.0)
    }

    /// The same among the endpoints of the own zone, as if only its members were there. `part`: [`Self::near_part`].
    pub(super) fn choose_near(
        &self,
        table: &RowTable,
        precedence: u32,
        part: f64,
    ) -> Option<usize> {
        self.least::<true>(table, precedence, part)
    }

    /// The echo on an endpoint: what the peers have probably dispatched there since their records.
    pub(super) fn on(&self, row: &Row) -> f64 {
        row.echo_base + self.rho * (row.dispatched - row.dispatched_base)
    }

    /// The part of the peers' dispatches that those in this instance's zone make.
    pub(super) fn near_part(&self) -> f64 {
        let rates = |is_near: fn(&EchoPeer) -> bool| -> f64 {
            // As in the ratio: one whose rate is unknown is assumed to dispatch, too.
            self.peers.iter().filter(|peer| is_near(peer)).map(|peer| peer.rate + 0.5).sum()
        };
        let all = rates(|_| true);
        if all > 0.0 { rates(|peer| peer.is_near) / all } else { 0.0 }
    }

    /// Members in this instance's zone, including this one.
    pub(super) fn near_members(&self) -> u32 {
        let near = self.peers.iter().filter(|peer| peer.is_near).count();
        u32::try_from(near).unwrap_or(u32::MAX - 1) + 1
    }

    /// `NEAR` is a constant, so that a choice among all endpoints has no code for zones.
    #[inline]
    fn least<const NEAR: bool>(
        &self,
        table: &RowTable,
        precedence: u32,
        part: f64,
    ) -> Option<usize> {
        let rows = table.listed();
        let takes = |row: &Row| row.takes(precedence) && (!NEAR || row.is_near);
        let scaled = |of_all: f64| if NEAR { part * of_all } else { of_all };
        let members = f64::from(if NEAR { self.near_members() } else { self.members() });
        let amp = (scaled(self.rho) + 1.0).min(members).min(scaled(self.unseen));
        let bound = (amp / 2.0).max(0.45);
        let stagger = amp.max(1e-3);
        let (own_sum, sum) = if NEAR {
            let near = || rows.iter().filter(|row| takes(row));
            let own = near().map(|row| f64::from(row.own)).sum();
            (own, near().map(Row::total).sum())
        } else {
            let own = super::float(table.own_sum());
            (own, own + self.peers_sum)
        };
        let own_share = if sum > 0.0 { own_sum / sum } else { 1.0 };
        // With few unseen dispatches, level endpoints stay level, and all clients that come and go one at a time would get the same one. So
        // level endpoints take turns. This outweighs the stagger, and with it is less than half a connection.
        let quiet = amp < QUIET;
        let last_turn = table.last_turn();
        let turn = |row: &Row| if row.next_turn > last_turn { row.next_turn } else { last_turn };
        let next = if quiet {
            let mut next = f64::INFINITY;
            for row in rows {
                if takes(row) && turn(row) < next {
                    next = turn(row);
                }
            }
            next
        } else {
            0.0
        };
        let tie = |row: &Row| {
            if quiet && turn(row) > next + EQUAL { 2.0 * stagger } else { 0.0 }
        };
        // This loop is most of a pick. `clamp` takes two instructions where `max` and `min` take eight.
        let start = self.start.min(rows.len());
        let mut best = Best { index: None, below: f64::INFINITY };
        for part in [start..rows.len(), 0..start] {
            for (index, row) in part.clone().zip(&rows[part]) {
                if !takes(row) {
                    continue;
                }
                let (own, total) = (f64::from(row.own), row.total());
                let shape = (0.5 * (own - own_share * total)).clamp(-bound, bound);
                let level = total + 0.5 + scaled(self.on(row)) + stagger * row.theta + shape;
                let value = (level + tie(row)) * row.weight_inverse;
                if value < best.below {
                    best.replace(index, value);
                }
            }
        }
        best.index
    }
}

/// The best endpoint so far, and the value below which another one is better.
struct Best {
    index: Option<usize>,
    below: f64,
}

impl Best {
    // Not inlined, so that the comparisons in the loop do not depend on each other: few endpoints are better than all before them.
    #[cold]
    #[inline(never)]
    fn replace(&mut self, index: usize, value: f64) {
        *self = Self { index: Some(index), below: value - EQUAL };
    }
}

/// Theta in parts of a member. Integer arithmetic, so that all instances get identical results.
const fn offset(rank: u64, members: u64, index: u64, endpoints: u64) -> u64 {
    (rank + members - (index * members / endpoints) % members + index) % members
}

/// Adds a peer's counts to the rows, or subtracts them: whole numbers, so no rounding error is left.
fn add(rows: &mut [Row], peer: &EchoPeer, sign: f64) {
    // Records are sorted like the rows and mostly name the same endpoints: try the next row first.
    let mut next = 0;
    for (id, count) in peer.counts.iter() {
        if rows.get(next).is_none_or(|row| row.id != id) {
            match rows.binary_search_by_key(&id, |row| row.id) {
                Ok(index) => next = index,
                Err(_) => continue,
            }
        }
        let row = &mut rows[next];
        let sum = if peer.is_unresponsive { &mut row.unresponsive } else { &mut row.peers };
        *sum += sign * f64::from(count);
        next += 1;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod tests {
    use super::offset;
    use crate::balance::tests::{
        endpoint, from, index_of, join, listing, picker_of, record, settings, traffic,
    };
    use crate::balance::{PickRefusal, Picker, PickerSettings};
    use crate::members::peer::PeerCounts;
    use std::time::{Duration, Instant};

    #[test]
    fn offsets_are_a_permutation_over_the_ranks_at_every_endpoint() {
        for (n, endpoints) in [(1, 3), (3, 3), (5, 10), (3, 7), (10, 4)] {
            for b in 0..endpoints {
                let mut offsets: Vec<u64> =
                    (0..n).map(|rank| offset(rank, n, b, endpoints)).collect();
                offsets.sort_unstable();
                assert_eq!(offsets, (0..n).collect::<Vec<_>>(), "n {n}, endpoint {b}");
            }
        }
    }

    fn uncapped(endpoints: usize, now: Instant) -> Picker {
        picker_of(endpoints, PickerSettings { join_rate: 0, ..settings() }, now)
    }

    #[test]
    fn peers_connections_count_as_own() {
        let now = Instant::now();
        let mut picker = uncapped(2, now);
        picker.set_peers("b", vec![record("a", now, 0.0, &[(0, 10)])]);
        // Every own dispatch counts twice: a peer whose rate is unknown is assumed to dispatch the same.
        for _ in 0..5 {
            assert_eq!(picker.pick(now, &from(1)).unwrap().endpoint, endpoint(1));
        }
        assert_eq!(picker.pick(now, &from(1)).unwrap().endpoint, endpoint(0));
    }

    #[test]
    fn unknown_endpoints_of_a_peer_and_own_records_are_left_out() {
        let now = Instant::now();
        let mut picker = uncapped(2, now);
        let mine = record("b", now, 0.0, &[(0, 50)]);
        picker.set_peers("b", vec![mine, record("a", now, 0.0, &[(1, 3), (8, 1000)])]);
        assert_eq!(picker.pick(now, &from(1)).unwrap().endpoint, endpoint(0));
    }

    #[test]
    fn a_member_counts_once_by_its_newest_record() {
        let now = Instant::now();
        let mut picker = uncapped(2, now);
        let old = record("a", now, 0.0, &[(0, 9)]);
        let new = record("a", now + Duration::from_millis(1), 0.0, &[(1, 9)]);
        picker.set_peers("b", vec![old, new]);
        assert!(traffic(&picker).iter().map(|endpoint| endpoint.peers).eq([0, 9]));
    }

    /// Sends clients that leave before the next one comes, and returns how many each endpoint got.
    fn come_and_go(picker: &mut Picker, now: Instant, clients: u32) -> [u32; 3] {
        let mut got = [0; 3];
        for client in 0..clients {
            let chosen = join(picker, now + Duration::from_secs(client.into()), &from(1));
            got[index_of(chosen.endpoint)] += 1;
            picker.release(chosen.key, false);
        }
        got
    }

    #[test]
    fn clients_that_come_and_go_take_turns_beside_peers_that_had_some() {
        for rate in [0.0, 1.0, 20.0] {
            let now = Instant::now();
            let mut picker = uncapped(3, now);
            picker.set_peers("b", vec![record("a", now, rate, &[]), record("c", now, rate, &[])]);
            let later = now + Duration::from_secs(5);
            assert_eq!(come_and_go(&mut picker, later, 30), [10; 3], "{rate}");
        }
        // Peers that get a client a second, too.
        let now = Instant::now();
        let mut picker = uncapped(3, now);
        let mut got = [0; 3];
        for second in 0..30 {
            let now = now + Duration::from_secs(second);
            picker.set_peers("b", vec![record("a", now, 1.0, &[]), record("c", now, 1.0, &[])]);
            for (sum, one) in got.iter_mut().zip(come_and_go(&mut picker, now, 1)) {
                *sum += one;
            }
        }
        assert_eq!(got, [10; 3]);
    }

    #[test]
    fn a_new_endpoint_has_no_turns_to_make_up_for() {
        let now = Instant::now();
        let mut picker = uncapped(3, now);
        picker.set_endpoints(&[0, 1].map(listing));
        assert_eq!(come_and_go(&mut picker, now, 100), [50, 50, 0]);
        picker.set_endpoints(&[0, 1, 2].map(listing));
        assert_eq!(come_and_go(&mut picker, now + Duration::from_secs(100), 30), [10; 3]);
    }

    #[test]
    fn the_counts_of_a_lost_peer_are_removed() {
        let now = Instant::now();
        let mut picker = uncapped(2, now);
        picker.set_peers("b", vec![record("a", now, 5.0, &[(0, 10)])]);
        picker.set_peers("b", vec![]);
        assert_eq!(picker.pick(now, &from(1)).unwrap().endpoint, endpoint(0));
    }

    #[test]
    fn an_unresponsive_peer_is_left_out_of_the_choice_until_it_answers() {
        let now = Instant::now();
        let mut picker = uncapped(2, now);
        let (a, c) = (record("a", now, 0.0, &[(0, 50)]), record("c", now, 0.0, &[(1, 20)]));
        for (is_unresponsive, emptier) in [(false, 1), (true, 0), (false, 1)] {
            picker.set_peers("b", vec![PeerCounts { is_unresponsive, ..a.clone() }, c.clone()]);
            assert_eq!(picker.pick(now, &from(1)).unwrap().endpoint, endpoint(emptier));
            assert!(traffic(&picker).iter().map(|endpoint| endpoint.peers).eq([50, 20]));
        }
    }

    #[test]
    fn an_unresponsive_peer_counts_against_the_limit_until_it_is_lost() {
        let now = Instant::now();
        let limited = PickerSettings { max_connections: Some(10), ..settings() };
        let mut picker = picker_of(1, limited, now);
        let peer = PeerCounts { is_unresponsive: true, ..record("a", now, 0.0, &[(0, 10)]) };
        picker.set_peers("b", vec![peer]);
        assert_eq!(picker.pick(now, &from(1)).unwrap_err(), PickRefusal::Full);
        picker.set_peers("b", vec![]);
        assert_eq!(picker.pick(now, &from(1)).unwrap().endpoint, endpoint(0));
    }

    #[test]
    fn invalid_rates_of_peers_change_nothing() {
        for rate in [f64::NAN, f64::INFINITY, -5.0] {
            let now = Instant::now();
            let mut picker = uncapped(2, now);
            picker.set_peers("b", vec![record("a", now, rate, &[(0, 2)])]);
            assert_eq!(picker.pick(now, &from(1)).unwrap().endpoint, endpoint(1), "{rate}");
        }
    }
}
