//! The picker's rows, one per endpoint: first the listed ones sorted by id, then vanished ones that
//! still hold connections.

use super::backlog::EndpointBacklog;
use super::drift::Drift;
use super::failed_logins::{LoginEvidence, PoolLogins};
use super::join_pace::{self, JoinRate};
use super::ledger::{EndpointTraffic, Ledger};
use super::queue::{Ticket, Turn};
use super::row::{INELIGIBLE, Row, SILENT, SlotKey};
use super::{Eligibility, Listing, PickRefusal, PickerSettings};
use crate::endpoint::EndpointId;
use crate::event::ClientKey;
use crate::health::served::CredentialsKey;
use crate::members::counts::{ConnectionCounts, EndpointList};
use crate::storm::NEWEST_FIRST_AFTER;
use std::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(super) struct Survey {
    /// The best precedence with an eligible endpoint.
    pub(super) precedence: u32,
    pub(super) eligible: u32,
}

#[derive(Debug, Default)]
pub(super) struct RowTable {
    join_rate: JoinRate,
    /// The turn that the last client took, in clients per weight.
    last_turn: f64,
    /// The row that took that turn.
    last_index: usize,
    /// When the last client was dispatched. This also dates the ends of connections, which then
    /// need not read the clock. While clients come and go, it is only a moment ago.
    dispatched_at: f64,
    rows: Vec<Row>,
    listed: usize,
    listed_ids: EndpointList,
    ledgers: Vec<Ledger>,
    /// Key to row; `usize::MAX` for a free key.
    row_of: Vec<usize>,
    free: Vec<SlotKey>,
    /// Sum of `own` over the listed rows.
    own_sum: u64,
    /// Whether any endpoint gets only a part of its share.
    has_parts: bool,
    logins: PoolLogins,
    next_ticket: u64,
    queued: u32,
    pub(super) drift: Drift,
}

impl RowTable {
    pub(super) fn new(settings: &PickerSettings) -> Self {
        let mut table = Self::default();
        table.share_between(1);
        table.configure(settings);
        table
    }

    pub(super) fn configure(&mut self, settings: &PickerSettings) {
        for row in &mut self.rows {
            row.backlog.pending_max = settings.pending_max;
        }
        self.join_rate.per_second = settings.join_rate.into();
    }

    pub(super) const fn share_between(&mut self, members: u32) {
        self.join_rate.members = members;
    }

    pub(super) const fn queued(&self) -> u32 {
        self.queued
    }

    /// The clients of endpoints at which clients have waited for `pending_max` for long.
    pub(super) fn awaiting_logins(&self, now: f64) -> u32 {
        let is_long = |since| now - since >= NEWEST_FIRST_AFTER.as_secs_f64();
        let backlogs = self.rows.iter().map(|row| &row.backlog);
        let limited = backlogs.filter(|backlog| backlog.pending_max.is_some());
        let backed_up = limited.filter(|backlog| backlog.queue.since().is_some_and(is_long));
        backed_up.map(EndpointBacklog::clients).sum()
    }

    pub(super) const fn last_turn(&self) -> f64 {
        self.last_turn
    }

    /// Uses up the turn of the row at `index`, and advances the round. An endpoint that is new or
    /// was ineligible does not catch up on missed turns.
    pub(super) fn take_turn(&mut self, index: usize) {
        let row = &mut self.rows[index];
        self.last_turn = row.next_turn.max(self.last_turn);
        row.next_turn = self.last_turn + row.weight_inverse;
        self.last_index = index;
    }

    /// Uses up the next turn of the row at `index` without advancing the round, so that the
    /// endpoints that are passed over catch up.
    pub(super) fn take_turn_early(&mut self, index: usize) {
        let row = &mut self.rows[index];
        row.next_turn = row.next_turn.max(self.last_turn) + row.weight_inverse;
    }

    /// Begins a round. A lighter endpoint has its turn in the middle: at the beginning, every
    /// member would give it one client too many.
    pub(super) fn forget_turns(&mut self) {
        let shortest = self.rows.iter().map(|row| row.weight_inverse).fold(f64::INFINITY, f64::min);
        for row in &mut self.rows {
            row.next_turn = self.last_turn + (row.weight_inverse - shortest) / 2.0;
        }
    }

    /// Forgets whose turn it is, as if the last client had been the first.
    pub(super) fn restart_round(&mut self) {
        let last = self.rows.get(self.last_index).map(|row| row.next_turn);
        self.forget_turns();
        if let Some(next_turn) = last {
            self.rows[self.last_index].next_turn = next_turn;
        }
    }

    pub(super) fn listed(&self) -> &[Row] {
        &self.rows[..self.listed]
    }

    pub(super) fn listed_mut(&mut self) -> &mut [Row] {
        &mut self.rows[..self.listed]
    }

    pub(super) const fn has_parts(&self) -> bool {
        self.has_parts
    }

    pub(super) const fn own_sum(&self) -> u64 {
        self.own_sum
    }

    /// Applies a new list. Returns false if the endpoints are the same as before: rows keep their
    /// positions, which is the common case (a verdict changed) and cheap.
    pub(super) fn list(&mut self, listings: &[Listing], settings: &PickerSettings) -> bool {
        let mut sorted: Vec<&Listing> = listings.iter().collect();
        sorted.sort_by_key(|listing| listing.id);
        sorted.dedup_by_key(|listing| listing.id);
        if sorted.iter().map(|listing| listing.id).eq(self.listed().iter().map(|row| row.id)) {
            for (row, listing) in self.listed_mut().iter_mut().zip(sorted) {
                row.list(listing, settings);
            }
            self.find_parts();
            return false;
        }
        let ids: Vec<EndpointId> = self.listed().iter().map(|row| row.id).collect();
        let mut before: Vec<Option<Row>> =
            std::mem::take(&mut self.rows).into_iter().map(Some).collect();
        let mut vanished = before.split_off(ids.len());
        let mut rows = Vec::with_capacity(sorted.len());
        for listing in sorted {
            let origin = ids.binary_search(&listing.id).ok();
            let known = match origin {
                Some(index) => before[index].take(),
                None => vanished
                    .iter_mut()
                    .find(|row| row.as_ref().is_some_and(|row| row.id == listing.id))
                    .and_then(Option::take),
            };
            let mut row = known.unwrap_or_else(|| Row::new(listing.id, self.new_key()));
            row.list(listing, settings);
            if origin.is_none() {
                row.turn = 0.0;
            }
            rows.push(row);
        }
        self.listed = rows.len();
        self.listed_ids = EndpointList::new(rows.iter().map(|row| row.id).collect());
        for row in before.into_iter().chain(vanished).flatten() {
            self.keep_if_used(row, &mut rows);
        }
        self.rows = rows;
        self.find_parts();
        for (index, row) in self.rows.iter().enumerate() {
            self.row_of[row.key.0 as usize] = index;
        }
        self.own_sum = self.listed().iter().map(|row| u64::from(row.own)).sum();
        self.check_invariants();
        true
    }

    fn find_parts(&mut self) {
        self.has_parts = self.listed().iter().any(|row| row.ration.applies());
    }

    /// Keeps a row that is no longer listed while it holds connections.
    fn keep_if_used(&mut self, mut row: Row, rows: &mut Vec<Row>) {
        if row.own == 0 {
            self.free_key(row.key);
            return;
        }
        row.eligibility = Eligibility::Closed;
        row.priority_if_up = None;
        row.backlog.queue.abandon();
        (row.peers, row.unresponsive) = (0.0, 0.0);
        rows.push(row);
    }

    /// Finds the eligible endpoints. Excluded rows stay closed until [`RowTable::readmit`].
    pub(super) fn survey(
        &mut self,
        excluded: &[EndpointId],
        allows_last_resort: bool,
    ) -> Result<Survey, PickRefusal> {
        for id in excluded {
            if let Some(row) = self.find_listed(*id) {
                row.precedence = INELIGIBLE;
            }
        }
        let mut survey = Survey { precedence: INELIGIBLE, eligible: 0 };
        for row in self.listed() {
            if row.precedence < survey.precedence {
                survey = Survey { precedence: row.precedence, eligible: 1 };
            } else {
                survey.eligible += u32::from(row.precedence == survey.precedence);
            }
        }
        if survey.precedence == INELIGIBLE {
            return Err(self.refusal(excluded));
        }
        // A client that all good endpoints have failed tries them again before a last resort.
        let mut rows = self.listed().iter();
        if survey.precedence >= SILENT
            && !allows_last_resort
            && rows.any(|row| row.is_only_excluded(excluded))
        {
            return Err(PickRefusal::Excluded);
        }
        Ok(survey)
    }

    pub(super) fn readmit(&mut self, excluded: &[EndpointId]) {
        for id in excluded {
            if let Some(row) = self.find_listed(*id) {
                row.update_precedence();
            }
        }
    }

    fn find_listed(&mut self, id: EndpointId) -> Option<&mut Row> {
        let index = self.listed().binary_search_by_key(&id, |row| row.id).ok()?;
        self.rows.get_mut(index)
    }

    fn refusal(&self, excluded: &[EndpointId]) -> PickRefusal {
        let refusals = self.listed().iter().filter_map(|row| row.evaluate(excluded).err());
        refusals.max().unwrap_or(PickRefusal::NoEndpoint)
    }

    pub(super) fn record_failure(&mut self, key: SlotKey) {
        let row = self.row_mut(key);
        row.failure_streak = row.failure_streak.saturating_add(1);
    }

    /// A login has ended without a session.
    pub(super) fn record_failed_login(
        &mut self,
        key: SlotKey,
        credentials: Option<CredentialsKey>,
        client: ClientKey,
    ) {
        let row = &mut self.rows[self.row_of[key.0 as usize]];
        row.failed_logins.record_failure(&mut self.logins);
        row.follow_failed_logins();
        self.has_parts |= row.ration.applies();
        let evidence = &mut self.ledgers[key.0 as usize].login_evidence;
        if row.failed_logins.is_limited() {
            evidence.record_failure(credentials, client, &self.logins);
        } else {
            *evidence = LoginEvidence::default();
        }
    }

    /// A login has led to a session.
    pub(super) fn record_session(
        &mut self,
        key: SlotKey,
        credentials: Option<CredentialsKey>,
        now: Instant,
    ) {
        let load = self.row_mut(key).load();
        let rows = self.rows.iter().take_while(|_| self.has_parts);
        for limited in rows.filter(|row| row.failed_logins.is_limited()) {
            let evidence = &mut self.ledgers[limited.key.0 as usize].login_evidence;
            // Only a session at a fuller broker is evidence against the limited one. An emptier
            // broker gets all good clients while it fills, and leaves the others only the bad ones.
            if limited.load() < load {
                evidence.record_session_elsewhere(credentials, now);
            } else {
                *evidence = LoginEvidence::default();
            }
        }
        let row = &mut self.rows[self.row_of[key.0 as usize]];
        let was_limited = row.failed_logins.is_limited();
        row.failed_logins.record_session(&mut self.logins);
        if was_limited {
            row.follow_failed_logins();
        }
    }

    /// An endpoint has accepted or refused a client.
    pub(super) fn record_answer(&mut self, key: SlotKey, now: f64) {
        let row = self.row_mut(key);
        let was_silent = row.is_silent();
        row.backlog.record_answer(now);
        if was_silent {
            row.follow_silence();
            // Clients that queue for another silent endpoint have a better choice now.
            self.rows
                .iter_mut()
                .filter(|row| row.is_silent())
                .for_each(|row| row.backlog.queue.abandon());
        }
    }

    /// Finds the silent endpoints. Returns when to call it again.
    pub(super) fn review_silence(&mut self, now: f64) -> f64 {
        let mut next = f64::INFINITY;
        for row in self.listed_mut() {
            if row.backlog.silence.next_halving() <= now {
                row.review_silence(now);
            }
            next = next.min(row.backlog.silence.next_halving());
        }
        self.find_parts();
        next
    }

    /// An attempt succeeded. Returns the eligibility of its endpoint.
    pub(super) fn succeeded(&mut self, key: SlotKey, now: f64) -> Eligibility {
        self.record_answer(key, now);
        self.ledger_mut(key).has_refused = false;
        let row = self.row_mut(key);
        debug_assert!(row.backlog.pending > 0, "a connection is established once");
        row.failure_streak = 0;
        row.backlog.remove_pending();
        row.update_precedence();
        row.eligibility
    }

    /// Counts a client on the chosen row. It queues there if the endpoint has no capacity or other
    /// clients wait.
    pub(super) fn dispatch(&mut self, index: usize, now: f64) -> (&Row, Option<Ticket>) {
        self.pay_join_rate(index, now);
        let row = &mut self.rows[index];
        row.own += 1;
        self.drift.record(row);
        row.vacated.remove_one(now);
        row.ration.spend();
        self.dispatched_at = now;
        self.own_sum += 1;
        let ticket = if row.backlog.queue.is_empty() && row.backlog.has_capacity(now) {
            row.backlog.add_pending(now);
            self.ledgers[row.key.0 as usize].picks_total += 1;
            None
        } else {
            let ticket = Ticket(self.next_ticket);
            self.next_ticket += 1;
            self.queued += 1;
            row.backlog.queue.push(ticket, now);
            Some(ticket)
        };
        row.update_precedence();
        (row, ticket)
    }

    /// Takes a token of `join_rate` for a client, or lets it wait for one. Only a client that finds
    /// no token needs the other rows, so a pick at ordinary rates does not visit them again.
    fn pay_join_rate(&mut self, index: usize, now: f64) {
        if self.rows[index].backlog.pace.take(self.join_rate, now) {
            return;
        }
        let is_emptier = join_pace::is_emptier(&self.rows[index], self.listed());
        let row = &mut self.rows[index];
        row.backlog.pace.borrow(is_emptier, !row.backlog.queue.is_empty(), now);
    }

    pub(super) fn serve(&mut self, now: f64, ready: &mut Vec<(Ticket, Turn)>) {
        if self.queued == 0 {
            return;
        }
        for row in self.rows.iter_mut().filter(|row| !row.backlog.queue.is_empty()) {
            row.backlog.pace.refill(self.join_rate, now);
            row.end_stall(now);
            let leaves = row.backlog.queue.take_abandoned();
            let is_limited = !leaves && row.backlog.pending_max.is_some();
            while leaves || row.backlog.has_capacity(now) {
                let Some(ticket) = row.backlog.queue.pop(is_limited, now) else {
                    break;
                };
                self.queued -= 1;
                if !leaves {
                    row.backlog.add_pending(now);
                    self.ledgers[row.key.0 as usize].picks_total += 1;
                }
                let turn = if leaves { Turn::ChooseAgain } else { Turn::Connect };
                ready.push((ticket, turn));
            }
            row.update_precedence();
        }
    }

    /// Removes a client that waits for capacity or has to choose again. True if it was the last one
    /// of a vanished endpoint.
    pub(super) fn leave(&mut self, key: SlotKey, ticket: Ticket) -> bool {
        let row = self.row_mut(key);
        row.backlog.pace.refund();
        let was_queued = row.backlog.queue.remove(ticket);
        self.queued -= u32::from(was_queued);
        self.release(key, false)
    }

    /// Credits a dispatch to the endpoints that get a part of their share.
    pub(super) fn earn(&mut self) {
        if self.has_parts {
            self.earn_parts();
        }
    }

    // Not inlined, so that a pick without such endpoints does not pay for its setup.
    #[inline(never)]
    fn earn_parts(&mut self) {
        // Only endpoints that get new clients count for the share: backups would make it smaller.
        let best = self.listed().iter().map(Row::group).min();
        let eligible = || {
            let rows = self.listed().iter().filter(|row| row.precedence != INELIGIBLE);
            rows.filter(|row| Some(row.group()) == best)
        };
        let weights: f64 = eligible().map(|row| row.weight).sum();
        // This instance sends most clients to its own zone, so the share of a near endpoint is
        // relative to the zone.
        let near: f64 = eligible().filter(|row| row.is_near).map(|row| row.weight).sum();
        if weights <= 0.0 {
            // All endpoints are full: there is nothing to have a part of, and nothing to divide by.
            return;
        }
        let all: f64 = eligible().map(Row::total_reported).sum();
        let mean = all / weights;
        let whole = eligible().filter(|row| !row.ration.applies() && (row.is_near || near <= 0.0));
        let backlog = whole.map(Row::backlog_per_weight).min_by(f64::total_cmp).unwrap_or(0.0);
        for row in self.listed_mut() {
            row.earn(if row.is_near { near.max(row.weight) } else { weights }, mean, backlog);
        }
        self.find_parts();
    }

    /// Counts connections that exist already. An unknown endpoint gets the row of a vanished one.
    pub(super) fn add_own(&mut self, id: EndpointId, count: u32) -> SlotKey {
        let index = self.rows.iter().position(|row| row.id == id).unwrap_or_else(|| {
            let key = self.new_key();
            self.row_of[key.0 as usize] = self.rows.len();
            self.rows.push(Row::new(id, key));
            self.rows.len() - 1
        });
        let row = &mut self.rows[index];
        row.own += count;
        self.drift.record(row);
        row.update_precedence();
        self.own_sum += if index < self.listed { count.into() } else { 0 };
        row.key
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = SlotKey> {
        self.rows.iter().map(|row| row.key)
    }

    pub(super) fn ledger(&self, key: SlotKey) -> &Ledger {
        &self.ledgers[key.0 as usize]
    }

    pub(super) fn ledger_mut(&mut self, key: SlotKey) -> &mut Ledger {
        &mut self.ledgers[key.0 as usize]
    }

    pub(super) fn row(&self, key: SlotKey) -> &Row {
        &self.rows[self.row_of[key.0 as usize]]
    }

    pub(super) fn row_mut(&mut self, key: SlotKey) -> &mut Row {
        &mut self.rows[self.row_of[key.0 as usize]]
    }

    pub(super) fn key_of(&self, id: EndpointId) -> Option<SlotKey> {
        self.rows.iter().find(|row| row.id == id).map(|row| row.key)
    }

    /// Removes one connection. True if it was the last one of a vanished endpoint.
    pub(super) fn release(&mut self, key: SlotKey, pending: bool) -> bool {
        let index = self.row_of[key.0 as usize];
        let row = &mut self.rows[index];
        debug_assert!(row.own >= u32::from(pending), "a connection ends once");
        row.own = row.own.saturating_sub(1);
        self.drift.record(row);
        row.vacated.add(1.0, self.dispatched_at);
        if pending {
            row.backlog.remove_pending();
        }
        row.update_precedence();
        let emptied = row.own == 0;
        if index < self.listed {
            self.own_sum = self.own_sum.saturating_sub(1);
            return false;
        }
        if emptied {
            self.rows.swap_remove(index);
            if let Some(moved) = self.rows.get(index) {
                self.row_of[moved.key.0 as usize] = index;
            }
            self.free_key(key);
        }
        emptied
    }

    /// Appends the counts, listed endpoints first.
    pub(super) fn traffic(&self, into: &mut Vec<EndpointTraffic>) {
        into.extend(self.rows.iter().enumerate().map(|(index, row)| {
            let ledger = &self.ledgers[row.key.0 as usize];
            EndpointTraffic {
                id: row.id,
                listed: index < self.listed,
                own: row.own,
                pending: row.backlog.clients(),
                queued: row.backlog.queue.len(),
                overdue: row.backlog.silence.overdue(),
                unanswered_at: ledger.unanswered_at,
                peers: super::whole(row.peers + row.unresponsive),
                picks_total: ledger.picks_total,
                ejections_total: ledger.ejections_total,
                failures_total: ledger.failures_total,
                failures_in_row: row.failure_streak,
                last_success: ledger.last_success,
                logins_failed_at: ledger.login_evidence.proven_at(&self.logins),
                answer_times: ledger.answer_times,
            }
        }));
    }

    /// Own connections per endpoint, including vanished ones.
    pub(super) fn counts(&self) -> ConnectionCounts {
        // Without vanished endpoints, the list of ids is reused, and need not be sorted and hashed
        // again.
        let own = self.rows.iter().map(|row| row.own).collect();
        ConnectionCounts::new(self.listed_ids.clone(), own)
            .unwrap_or_else(|| self.rows.iter().map(|row| (row.id, row.own)).collect())
    }

    pub(super) fn reset_drift(&mut self) {
        self.drift.reset(&mut self.rows);
    }

    pub(super) fn review_drift(&mut self, is_prompt: bool) {
        self.drift.review(&self.rows[..self.listed], self.join_rate.members, is_prompt);
    }

    fn new_key(&mut self) -> SlotKey {
        self.free.pop().unwrap_or_else(|| {
            let key = u32::try_from(self.row_of.len()).expect("fewer than 2^32 endpoints");
            self.row_of.push(usize::MAX);
            self.ledgers.push(Ledger::default());
            SlotKey(key)
        })
    }

    fn free_key(&mut self, key: SlotKey) {
        self.row_of[key.0 as usize] = usize::MAX;
        self.ledgers[key.0 as usize] = Ledger::default();
        self.free.push(key);
    }

    /// Asserts what must hold between two calls, in debug builds.
    pub(super) fn check_invariants(&self) {
        debug_assert!(self.listed().is_sorted_by(|a, b| a.id < b.id), "listed rows are sorted");
        debug_assert!(
            self.rows.iter().all(|row| row.backlog.clients() <= row.own),
            "waiting clients are a part of own"
        );
        debug_assert!(
            self.queued == self.rows.iter().map(|row| row.backlog.queue.len()).sum::<u32>(),
            "all queues are counted"
        );
        debug_assert!(
            self.rows.iter().enumerate().all(|(at, row)| self.row_of[row.key.0 as usize] == at),
            "every key leads to its row"
        );
        debug_assert!(
            self.own_sum == self.listed().iter().map(|row| u64::from(row.own)).sum::<u64>(),
            "the sum is the sum"
        );
    }
}
