//! The protocol between the members. It does no I/O, so that the simulation runs the code that
//! ships.
//!
//! Received messages and the time are passed in, messages to send are returned: news at once
//! ([`PushSchedule`]); a heartbeat four times a second, with the members that were received and the
//! stamp of the last news; and queries for what a heartbeat names and is missing here. Only claims
//! are answered.
//!
//! Reading order: [`MemberProtocol::receive`], `send_heartbeat_if_due`, `push`, then
//! [`MemberTable`] and [`OwnRecord`].

use crate::members::claims::Answer;
use crate::members::codec;
use crate::members::gossiped::GossipedRecord;
use crate::members::name_conflict::{NameConflict, NameConflicts, OtherInstance};
use crate::members::own_record::{OwnRecord, PoolReport};
use crate::members::push_schedule::{Push, PushSchedule};
use crate::members::record::{MemberPhase, MemberTag, MemberUpdate};
use crate::members::table::{ApplyOutcome, MemberQuery, MemberTable, Outgoing, UpdateOrigin};
use crate::members::timing::{HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL_IN_DOUBT, PUSH_DELAY};
use crate::members::view::{ClusterView, Staleness};
use crate::orders::book::OrderBook;
use crate::orders::freshness::{Freshness, Meeting};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Orders per reply: they fit into one message, even with the longest reasons and banned names.
const ORDERS_PER_REPLY: usize = 128;

/// A message between members.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// The sender's news.
    Push(MemberUpdate),
    /// A heartbeat.
    Heartbeat(MemberUpdate),
    /// A record that the sender has, of itself or of another member.
    Reply(MemberUpdate),
    /// A query.
    Query(MemberQuery),
}

/// One message to any number of members.
#[derive(Clone, Debug, PartialEq)]
pub struct AddressedMessage {
    /// The message.
    pub message: Message,
    /// The receivers.
    pub to: Vec<SocketAddr>,
}

/// How a message arrived.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    /// The sender's address, from the network.
    pub from: SocketAddr,
    /// How far the sender's wall clock is ahead of ours.
    pub clock_ahead_ms: i64,
    /// A pool was left out, because its list of endpoints is unknown here.
    pub lacks_list: bool,
}

/// The time on two clocks.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// Monotonic.
    pub at: Instant,
    /// Unix milliseconds, by this instance's clock.
    pub wall_ms: u64,
}

/// An event to log or count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolEvent {
    /// The tier knew a later start of this instance: its clock was set back before a restart.
    RestartWithGeneration,
    /// Another live instance has this one's name.
    Duplicate(OtherInstance),
    /// Another instance with our name sent a datagram.
    OwnName,
    /// The table of members is full.
    TableFull,
    /// The orders from an old file have given way to those of the member at this address.
    OrdersReplaced(SocketAddr),
}

/// One instance's side of the protocol between the members.
#[derive(Clone, Debug)]
pub struct MemberProtocol {
    table: MemberTable,
    name_conflicts: NameConflicts,
    own_record: OwnRecord,
    schedule: PushSchedule,
    orders: OrderBook,
    last_heartbeat_at: Instant,
    next_heartbeat_at: Instant,
    stale: Staleness,
    /// Claims that were received and not answered yet, by their member's address.
    unanswered: BTreeMap<SocketAddr, Vec<Answer>>,
    /// Addresses that were sent this member's record, and have sent nothing yet. They also get the
    /// goodbye, or they would report this member as lost.
    introduced_to: Vec<SocketAddr>,
    messages: Vec<AddressedMessage>,
    events: Vec<ProtocolEvent>,
}

impl MemberProtocol {
    /// The protocol of an instance that has received nothing yet.
    pub fn new(own_record: OwnRecord, orders: OrderBook, now: Instant) -> Self {
        Self {
            table: MemberTable::new(Arc::clone(own_record.id()), now),
            name_conflicts: NameConflicts::default(),
            own_record,
            schedule: PushSchedule::default(),
            orders,
            last_heartbeat_at: now,
            next_heartbeat_at: now,
            stale: Staleness::Facts,
            unanswered: BTreeMap::new(),
            introduced_to: Vec::new(),
            messages: Vec::new(),
            events: Vec::new(),
        }
    }

    /// This instance's record.
    pub const fn own_record(&self) -> &OwnRecord {
        &self.own_record
    }

    /// Number of members that count, with this one.
    pub fn members(&self) -> usize {
        self.table.counting() + 1
    }

    /// What to send since the last call.
    pub fn take_messages(&mut self) -> Vec<AddressedMessage> {
        std::mem::take(&mut self.messages)
    }

    /// What to log and count since the last call.
    pub fn take_events(&mut self) -> Vec<ProtocolEvent> {
        std::mem::take(&mut self.events)
    }

    /// How much has changed since the last call.
    pub fn take_stale(&mut self) -> Staleness {
        std::mem::take(&mut self.stale)
    }

    /// The view to publish.
    pub fn view(&self) -> ClusterView {
        let mut view = self.table.view(self.own_record.generation());
        view.duplicate = self.name_conflicts.duplicates().next();
        view.compare(self.own_record.build(), self.own_record.fingerprints());
        view
    }

    /// When to call [`Self::send_heartbeat_if_due`] and [`Self::take_push`] next.
    pub fn next_wake(&self, now: Instant) -> Instant {
        [self.schedule.due(self.members()), self.table.next_expiry(now)]
            .into_iter()
            .flatten()
            .fold(self.heartbeat_due(now), Instant::min)
    }

    // -- local changes

    /// The pools' counts or health have changed.
    pub fn change(&mut self, now: Instant) {
        self.schedule.change(now);
    }

    /// Schedules a push for a change that was found by polling. Unlike [`Self::change`], this does
    /// not wait for more changes.
    pub fn change_found(&mut self, now: Instant) {
        self.schedule.change(now.checked_sub(PUSH_DELAY).unwrap_or(now));
    }

    /// A pool has a new claim.
    pub fn claim(&mut self, now: Instant) {
        self.schedule.claim(now);
    }

    /// This instance is shutting down.
    pub fn set_phase(&mut self, phase: MemberPhase, now: Instant) {
        self.own_record.set_phase(phase);
        self.schedule.change_all(now);
    }

    /// Announces this instance again after a new process has failed to take over. The members may
    /// have that process's record in place of this one's.
    pub fn resume(&mut self, now: Instant) {
        self.name_conflicts.expect_later_start();
        self.next_heartbeat_at = now;
    }

    /// This instance has a new address.
    pub fn move_to(&mut self, addr: SocketAddr, now: Instant) {
        self.own_record.set_addr(addr);
        self.next_heartbeat_at = now;
    }

    /// An unknown member may be at this address: it is sent a heartbeat.
    pub fn contact(&mut self, addr: SocketAddr, now: Instant) {
        if addr != self.own_record.addr() && !self.table.is_member(addr) {
            self.send_heartbeat(vec![addr], now);
        }
    }

    /// Contacts a member that a process of this instance already knows. The complete record goes
    /// first, so that the member never counts this one without its connections.
    pub fn introduce_to(&mut self, addr: SocketAddr, now: Instant) {
        if addr != self.own_record.addr() {
            let record = self.own_record.complete_record(now);
            self.send(Message::Push(record), vec![addr]);
            self.introduced_to.push(addr);
        }
        self.contact(addr, now);
    }

    // -- receiving

    /// Applies a message from another member.
    pub fn receive(&mut self, message: Message, receipt: Receipt, now: ClockReading) {
        match message {
            Message::Push(update) | Message::Heartbeat(update) => {
                self.receive_update(update, UpdateOrigin::Itself, receipt, now);
            }
            Message::Reply(update) => {
                self.receive_update(update, UpdateOrigin::Another, receipt, now);
            }
            Message::Query(query) => self.reply_to(query, receipt.from, now.at),
        }
        self.send_outgoing(now.at);
    }

    /// The socket is so full that it may have dropped messages.
    pub const fn record_backlog(&mut self, now: Instant) {
        self.table.record_backlog(now);
    }

    /// Applies a record that gossip has delivered.
    pub fn receive_gossip(&mut self, record: GossipedRecord, now: Instant) {
        let made_after = self.own_record.answered_gossip(&record.readers);
        let news = self.table.apply_gossip(record.update, made_after, now);
        self.stale = self.stale.max(news);
    }

    // scripts/bench/instructions.py counts its calls.
    #[inline(never)]
    fn receive_update(
        &mut self,
        mut update: MemberUpdate,
        origin: UpdateOrigin,
        receipt: Receipt,
        now: ClockReading,
    ) {
        if self.table.is_outdated(&update) {
            return self.receive_outdated(update, origin, receipt.from, now);
        }
        if *update.id != **self.own_record.id() {
            self.merge_orders(&mut update, receipt.from, now);
        }
        let tag = MemberTag::of(&update.id);
        let other = OtherInstance { generation: update.generation, addr: update.addr };
        let orders = self.orders.view().digest;
        let answers = if origin == UpdateOrigin::Itself { answers_to(&update) } else { Vec::new() };
        match self.table.apply(update, origin, now.at, orders) {
            ApplyOutcome::Merged(news) => {
                // The view also contains when a member was last received. That wakes no reader.
                self.stale = self.stale.max(news).max(Staleness::Counts);
                if !answers.is_empty() {
                    Answer::merge(self.unanswered.entry(other.addr).or_default(), answers);
                }
            }
            ApplyOutcome::Outdated => {}
            ApplyOutcome::Own => return self.receive_own_name(other, origin, now),
            ApplyOutcome::Refused => self.events.push(ProtocolEvent::TableFull),
        }
        if origin == UpdateOrigin::Itself {
            self.introduced_to.retain(|addr| *addr != other.addr);
            self.table.record_clock(tag, receipt.clock_ahead_ms, now.at);
            self.orders.set_ahead(self.table.tier_ahead_ms());
            if receipt.lacks_list {
                self.table.missed(tag, now.at);
            }
        }
        if self.table.review_introduction() {
            self.stale = Staleness::Facts;
        }
    }

    /// Handles a message from an old generation of a member. If both generations are alive, each
    /// gets the other's record; otherwise only the old one does. The orders in the message are
    /// still valid.
    fn receive_outdated(
        &mut self,
        mut update: MemberUpdate,
        origin: UpdateOrigin,
        from: SocketAddr,
        now: ClockReading,
    ) {
        self.merge_orders(&mut update, from, now);
        let Some(heartbeat) = update.heartbeat.take().filter(|_| origin == UpdateOrigin::Itself)
        else {
            return;
        };
        if heartbeat.orders != self.orders.view().digest {
            self.send(Message::Query(MemberQuery::Orders), vec![from]);
        }
        let Some((holder, elsewhere)) = self.table.name_holder(&update.id, update.addr, now.at)
        else {
            return;
        };
        self.send(Message::Reply(holder), vec![from]);
        if let Some(addr) = elsewhere {
            self.send(Message::Reply(update.without_content()), vec![addr]);
        }
    }

    fn merge_orders(&mut self, update: &mut MemberUpdate, from: SocketAddr, now: ClockReading) {
        if !tells_of_orders(update) {
            return;
        }
        let freshness = codec::take_freshness(&mut update.sections);
        let digest = update.heartbeat.as_ref().map(|heartbeat| heartbeat.orders);
        let before = self.orders.view();
        match self.orders.meet(freshness, now.wall_ms) {
            Meeting::Ignore => return update.orders.clear(),
            Meeting::GiveWay { .. } => {
                self.stale = Staleness::Facts;
                self.events.push(ProtocolEvent::OrdersReplaced(from));
            }
            Meeting::Merge(Freshness::Restored(_))
                if digest.is_some_and(|digest| digest != before.digest) =>
            {
                self.send_orders(from, now.at);
            }
            Meeting::Merge(_) => {}
        }
        if self.orders.merge(std::mem::take(&mut update.orders), now.wall_ms) {
            self.stale = Staleness::Facts;
        }
    }

    fn receive_own_name(&mut self, other: OtherInstance, origin: UpdateOrigin, now: ClockReading) {
        let own = OtherInstance {
            generation: self.own_record.generation(),
            addr: self.own_record.addr(),
        };
        let directly = origin == UpdateOrigin::Itself;
        if directly && other != own {
            self.events.push(ProtocolEvent::OwnName);
        }
        let conflict = self.name_conflicts.receive(own, other, directly, now.at);
        self.apply_name_conflict(conflict, now);
    }

    fn apply_name_conflict(&mut self, conflict: NameConflict, now: ClockReading) {
        match conflict {
            NameConflict::None => {}
            NameConflict::Verify(addr) => self.send_heartbeat(vec![addr], now.at),
            NameConflict::RestartWithGeneration(generation) => {
                let by_clock = now.wall_ms.saturating_mul(1_000_000);
                self.own_record.set_generation(by_clock.max(generation + 1));
                self.schedule.change_all(now.at);
                self.stale = Staleness::Facts;
                self.events.push(ProtocolEvent::RestartWithGeneration);
            }
            NameConflict::Duplicate(duplicate) => {
                self.stale = Staleness::Facts;
                self.events.push(ProtocolEvent::Duplicate(duplicate));
            }
        }
    }

    fn reply_to(&mut self, query: MemberQuery, to: SocketAddr, now: Instant) {
        match query {
            MemberQuery::Record(tag) if tag == MemberTag::of(self.own_record.id()) => {
                let record = self.own_record.complete_record(now);
                self.send(Message::Push(record), vec![to]);
            }
            MemberQuery::Record(tag) => {
                if let Some(update) = self.table.stored_record(tag) {
                    self.send(Message::Reply(update), vec![to]);
                }
            }
            // A query does not say how new its sender's orders are. So restored orders only go out
            // in answer to a heartbeat, which does.
            MemberQuery::Orders if self.orders.view().freshness.downtime().is_some() => {}
            MemberQuery::Orders => self.send_orders(to, now),
        }
    }

    fn send_orders(&mut self, to: SocketAddr, now: Instant) {
        for part in self.orders.view().all.chunks(ORDERS_PER_REPLY) {
            let reply = self.own_record.orders(part, now);
            self.send(Message::Reply(reply), vec![to]);
        }
    }

    // -- sending

    fn send(&mut self, mut message: Message, to: Vec<SocketAddr>) {
        if to.is_empty() {
            return;
        }
        if let Message::Push(update) | Message::Heartbeat(update) | Message::Reply(update) =
            &mut message
            && tells_of_orders(update)
        {
            update.sections.extend(codec::freshness_section(self.orders.view().freshness));
        }
        self.messages.push(AddressedMessage { message, to });
    }

    fn send_outgoing(&mut self, now: Instant) {
        for outgoing in self.table.take_outgoing() {
            match outgoing {
                Outgoing::Heartbeat(to) => self.send_heartbeat(vec![to], now),
                Outgoing::Query(to, query) => self.send(Message::Query(query), vec![to]),
            }
        }
    }

    fn heartbeat_due(&self, now: Instant) -> Instant {
        if self.table.is_in_doubt(now) {
            self.next_heartbeat_at.min(self.last_heartbeat_at + HEARTBEAT_INTERVAL_IN_DOUBT)
        } else {
            self.next_heartbeat_at
        }
    }

    /// If it is time, sends a heartbeat and updates which members are alive. Returns whether it was
    /// time.
    pub fn send_heartbeat_if_due(&mut self, now: ClockReading) -> bool {
        if now.at < self.heartbeat_due(now.at) {
            return false;
        }
        self.last_heartbeat_at = now.at;
        self.next_heartbeat_at = now.at + until_next_heartbeat(now.wall_ms);
        if self.table.expire(now.at) {
            self.stale = Staleness::Facts;
            self.orders.set_ahead(self.table.tier_ahead_ms());
        }
        let conflict = self.name_conflicts.tick(now.at);
        self.apply_name_conflict(conflict, now);
        if self.orders.expire(now.wall_ms) {
            self.stale = Staleness::Facts;
        }
        let mut targets = self.table.heartbeat_targets(now.at);
        targets.extend(self.name_conflicts.duplicates());
        self.send_heartbeat(targets, now.at);
        true
    }

    fn send_heartbeat(&mut self, to: Vec<SocketAddr>, now: Instant) {
        if !to.is_empty() {
            if self.table.is_cut_off(now) {
                // The others may still receive this instance. Their queries for its record do not
                // arrive, and they would count no clients.
                let record = self.own_record.complete_record(now);
                self.send(Message::Push(record), to.clone());
            }
            let silences = self.table.silences(now);
            let heartbeat = self.own_record.heartbeat(self.orders.view().digest, silences, now);
            self.send(Message::Heartbeat(heartbeat), to);
        }
    }

    /// The record to gossip, if a new one is due. To be called with every heartbeat.
    pub fn take_gossip(&mut self, now: Instant) -> Option<GossipedRecord> {
        let readers = self.table.take_gossip_readers(now)?;
        Some(GossipedRecord { update: self.own_record.complete_record(now), readers })
    }

    /// The push that is due: read the pools and call [`Self::push`].
    pub fn take_push(&mut self, now: Instant) -> Option<Push> {
        self.schedule.take(self.members(), now)
    }

    /// Whether no push is planned. Changes that have waited for a heartbeat then need a
    /// [`Push::Deferred`].
    pub fn plans_no_push(&self) -> bool {
        self.schedule.is_idle(self.members())
    }

    /// During many changes: when the next push may be sent.
    pub fn paced(&self, now: Instant) -> Option<Instant> {
        self.schedule.paced(self.members(), now)
    }

    /// Sends what is new in `reports`, the current reports of the pools. `false`: nothing is.
    pub fn push(&mut self, push: Push, reports: Vec<PoolReport>, now: Instant) -> bool {
        let orders = self.orders.take_unsent();
        let update = self.own_record.push(push, reports, orders, now);
        self.schedule.mark_claims(self.own_record.has_claims());
        let Some(update) = update else {
            return false;
        };
        if matches!(push, Push::Changes | Push::All) {
            self.schedule.mark_sent();
        }
        let mut targets = self.table.targets();
        if update.phase == MemberPhase::Gone {
            targets.extend(&self.introduced_to);
        }
        self.send(Message::Push(update), targets);
        true
    }

    /// Whether claims wait for [`Self::answer`].
    pub fn owes_answers(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Answers the claims that were received. The pools must have the current [`Self::view`] before
    /// `reports` are read: an answer promises that they take these claims into account.
    pub fn answer(&mut self, reports: &[PoolReport], now: Instant) {
        for (to, answers) in std::mem::take(&mut self.unanswered) {
            let answer = self.own_record.answer(answers, reports, now);
            self.send(Message::Push(answer), vec![to]);
        }
        if self.own_record.is_ahead() {
            self.schedule.change(now);
        }
    }
}

/// The answers that `update` calls for: one for the last claim of each pool. An update that is
/// itself an answer gets none, even if it contains claims. Those are answered when their own push
/// arrives.
fn answers_to(update: &MemberUpdate) -> Vec<Answer> {
    let pools = update.pools.iter().filter(|_| update.answers.is_empty());
    pools.filter_map(|(pool, record)| Some(Answer::new(pool, record.facts.last_claim()?))).collect()
}

/// The time until the next heartbeat. Heartbeats follow the wall clock, so that all members send at
/// the same time and are read in one batch. If their clocks differ, only that saving is lost.
fn until_next_heartbeat(unix_ms: u64) -> Duration {
    let interval_ms = u64::try_from(HEARTBEAT_INTERVAL.as_millis()).unwrap_or(u64::MAX);
    let rest = Duration::from_millis(interval_ms - unix_ms % interval_ms);
    if rest < HEARTBEAT_INTERVAL / 2 { rest + HEARTBEAT_INTERVAL } else { rest }
}

/// Whether the message has its sender's orders, or their digest.
const fn tells_of_orders(update: &MemberUpdate) -> bool {
    update.heartbeat.is_some() || !update.orders.is_empty()
}

#[cfg(test)]
#[path = "protocol_tests.rs"]
mod tests;
