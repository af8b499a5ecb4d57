//! The cluster's one task. It passes received messages to the [`MemberProtocol`], which decides
//! what to send and which members are alive. With one task and no lock, a datagram is in the view,
//! and its counts are with the pickers, in the turn in which it arrives.

use super::announcer::{self, ChangeLogger};
use super::datagram::{DatagramKind, RejectReason};
use super::incompatible::IncompatibilityDetector;
use super::inquiry::{ClusterCommand, Inquiries};
use super::reader::DatagramReader;
use super::signal::ChangeSignal;
use super::transport::{ClusterTransport, OpenedMessage};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tidegate_runtime::clock::{now, unix_ms};
use tidegate_runtime::orders::Orders;
use tidegate_runtime::timers;
use tidegate_tier::members::codec::{self, DecodeError};
use tidegate_tier::members::counts::KnownLists;
use tidegate_tier::members::gossiped::GossipedRecord;
use tidegate_tier::members::own_record::{OwnRecord, PoolReport};
use tidegate_tier::members::protocol::{
    AddressedMessage, ClockReading, MemberProtocol, Message, ProtocolEvent, Receipt,
};
use tidegate_tier::members::push_schedule::Push;
use tidegate_tier::members::record::{MemberPhase, MemberUpdate};
use tidegate_tier::members::release::is_too_old;
use tidegate_tier::members::timing;
use tidegate_tier::members::view::{ClusterView, Staleness};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// The goodbye is sent twice, this far apart, because after a lost one our counts would remain for
/// a second.
const GOODBYE_GAP: Duration = Duration::from_millis(20);

/// A process that was stopped wakes by its timer, before it learns of datagrams. It must read them
/// before it judges who is silent.
const LATE_AFTER: Duration = Duration::from_millis(10);

/// Reads the facts of all pools. It is called for every push, so it must be cheap and never block.
pub type FactSource = Arc<dyn Fn() -> Vec<PoolReport> + Send + Sync>;

/// Whether the facts have news that has waited for a heartbeat. It is called for each one.
pub type DeferredNews = Arc<dyn Fn() -> bool + Send + Sync>;

/// Receives the peers' counts after every batch of updates. Like a [`FactSource`], it must be cheap
/// and never block. Returns whether clients may have to wait for the next ones, which are then read
/// sooner.
pub type CountSink = Arc<dyn Fn(&ClusterView) -> bool + Send + Sync>;

pub(super) struct CoreChannels {
    pub(super) commands: mpsc::Receiver<ClusterCommand>,
    /// Addresses where members may be.
    pub(super) found: mpsc::Receiver<SocketAddr>,
    pub(super) addr: watch::Receiver<SocketAddr>,
    pub(super) seeds: watch::Receiver<Arc<Vec<SocketAddr>>>,
    pub(super) gossip_messages: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    /// The records that gossip delivers, and the one that it spreads.
    pub(super) gossiped: mpsc::Receiver<Vec<u8>>,
    pub(super) own_gossip: watch::Sender<Vec<u8>>,
    /// The published view. Counts alone do not wake its readers.
    pub(super) view: watch::Sender<Arc<ClusterView>>,
    pub(super) counts: CountSink,
    pub(super) has_deferred: DeferredNews,
    pub(super) inquiries: Inquiries,
}

pub(super) struct Core {
    transport: Arc<ClusterTransport>,
    reader: DatagramReader,
    lists: KnownLists,
    protocol: MemberProtocol,
    orders: Orders,
    facts: FactSource,
    changed: Arc<ChangeSignal>,
    /// When to poll the pools for changes. While this is set, a change does not wake the task. It
    /// is set during many changes, and while the socket is read at intervals.
    changes_at: Option<Instant>,
    needs_prompt_news: bool,
    channels: CoreChannels,
    change_logger: ChangeLogger,
    detector: IncompatibilityDetector,
}

impl Core {
    pub(super) fn new(
        transport: Arc<ClusterTransport>,
        own_record: OwnRecord,
        facts: FactSource,
        changed: Arc<ChangeSignal>,
        channels: CoreChannels,
        orders: Orders,
    ) -> Self {
        let now = ClockReading { at: now(), wall_ms: unix_ms(&transport.clock) };
        let protocol = MemberProtocol::new(own_record, orders.book().clone(), now.at);
        Self {
            reader: DatagramReader::new(Arc::clone(&transport)),
            detector: IncompatibilityDetector::new(Arc::clone(&transport), now.at),
            transport,
            lists: KnownLists::default(),
            protocol,
            orders,
            facts,
            changed,
            changes_at: None,
            needs_prompt_news: false,
            channels,
            change_logger: ChangeLogger::default(),
        }
    }

    pub(super) async fn run(mut self, cancel: CancellationToken) {
        let guard = cancel.clone().drop_guard();
        let mut alarm = timers::sleep_until(now());
        loop {
            self.reader.update_watch(now());
            let wake = self.next_wake();
            alarm.reset(wake);
            tokio::select! {
                // The socket comes after the signals, so that a flood of datagrams does not delay the own record or the goodbye.
                biased;
                () = cancel.cancelled() => break,
                command = self.channels.commands.recv() => match command {
                    Some(ClusterCommand::Leave(done)) => {
                        self.leave(done).await;
                        break;
                    }
                    Some(command) => self.handle_command(command),
                    None => break,
                },
                () = self.changed.claimed.notified() => {
                    self.protocol.claim(now());
                    self.set_needs_prompt_news(true);
                }
                () = self.changed.wait() => self.protocol.change(now()),
                () = self.orders.written() => self.protocol.change(now()),
                Ok(()) = self.channels.addr.changed() => {
                    let addr = *self.channels.addr.borrow_and_update();
                    tidegate_runtime::info!(advertise = %addr, "advertised address changed");
                    self.protocol.move_to(addr, now());
                }
                Some(addr) = self.channels.found.recv() => self.protocol.contact(addr, now()),
                () = self.reader.readable() => self.read(),
                () = &mut alarm => {
                    if self.reader.pace.poll_at().is_some() || now() > wake + LATE_AFTER {
                        self.read();
                    }
                }
            }
            if self.protocol.send_heartbeat_if_due(self.time()) {
                // All members send their heartbeats at the same time, so read those of the others
                // in one batch, and not with a wake-up for each.
                self.reader.pace.expect(self.pace(), now());
                self.exchange_gossip();
                if (self.channels.has_deferred)() && self.protocol.plans_no_push() {
                    self.protocol.push(Push::Deferred, (self.facts)(), now());
                }
            }
            self.push_if_due();
            self.channels.inquiries.tick(now());
            self.send_messages();
            self.log_notes();
            self.publish();
            self.answer_claims();
        }
        drop(guard);
    }

    fn time(&self) -> ClockReading {
        ClockReading { at: now(), wall_ms: unix_ms(&self.transport.clock) }
    }

    /// How long datagrams may wait to be read.
    fn pace(&self) -> Duration {
        let members = self.protocol.members();
        if self.needs_prompt_news { timing::prompt_pace(members) } else { timing::pace(members) }
    }

    fn set_needs_prompt_news(&mut self, needs_prompt_news: bool) {
        self.needs_prompt_news = needs_prompt_news;
        if needs_prompt_news {
            self.reader.pace.hurry(self.pace(), now());
        }
    }

    fn next_wake(&self) -> Instant {
        let wake = self.protocol.next_wake(now());
        let changes_at = self.changes_at.filter(|at| *at > now());
        let wakes = [changes_at, self.channels.inquiries.exchange.next_wake()];
        let wake = wakes.into_iter().flatten().fold(wake, Instant::min);
        // While the socket is read at intervals, everything else is done with it, in one wake-up.
        self.reader.pace.poll_at().unwrap_or(wake)
    }

    fn handle_command(&mut self, command: ClusterCommand) {
        match command {
            ClusterCommand::AnnounceLeaving => self.protocol.set_phase(MemberPhase::Leaving, now()),
            ClusterCommand::Resume => self.protocol.resume(now()),
            ClusterCommand::Contact(addrs) => {
                // A task that has just started has not read the pools yet.
                self.push_if_due();
                for addr in addrs {
                    self.protocol.introduce_to(addr, now());
                }
            }
            ClusterCommand::Inquire { text, to, timeout, requester } => {
                self.channels.inquiries.exchange.query(
                    text.into_bytes(),
                    to,
                    timeout,
                    requester,
                    now(),
                );
            }
            ClusterCommand::Reply(to, id, text) => self.channels.inquiries.reply(to, id, &text),
            // Handled by the loop.
            ClusterCommand::Leave(_) => {}
        }
    }

    async fn leave(&mut self, done: oneshot::Sender<()>) {
        self.protocol.set_phase(MemberPhase::Gone, now());
        self.push(Push::All);
        self.send_messages();
        tokio::time::sleep(GOODBYE_GAP).await;
        self.push(Push::All);
        self.send_messages();
        if done.send(()).is_err() {
            tidegate_runtime::debug!("leaving the cluster took longer than the caller waited");
        }
    }

    fn read(&mut self) {
        let pace = self.pace();
        while let Some(opened) = self.reader.next(pace, now()) {
            if opened.kind == DatagramKind::Gossip {
                // Gossip has the same format in all releases, and is all that a member sends while
                // it starts.
                self.forward_gossip(opened);
            } else if matches!(opened.kind, DatagramKind::Inquiry | DatagramKind::Reply) {
                self.channels.inquiries.receive(&opened);
            } else if let Err(error) = self.handle_message(&opened) {
                self.detector.record(&opened, false, now());
                self.transport.stats.reject(match error {
                    DecodeError::Version(_) | DecodeError::TooOld => RejectReason::RecordVersion,
                    DecodeError::Malformed => RejectReason::Decode,
                });
            } else if matches!(opened.kind, DatagramKind::Push | DatagramKind::Heartbeat) {
                // Queries and relayed records are also understood if their sender is too old.
                self.detector.record(&opened, true, now());
            }
        }
        if self.reader.has_backlog() {
            self.protocol.record_backlog(now());
        }
        let CoreChannels { seeds, view, .. } = &self.channels;
        let is_expected = |addr| {
            seeds.borrow().contains(&addr)
                || view.borrow().members.iter().any(|member| member.addr == addr)
        };
        for hint in self.reader.inbound.take_hints() {
            self.detector.handle_hint(hint, is_expected, now());
        }
    }

    fn forward_gossip(&self, opened: OpenedMessage) {
        let message = (opened.from, opened.message);
        if self.channels.gossip_messages.try_send(message).is_err() {
            self.transport.stats.reject(RejectReason::Overflow);
        }
    }

    /// Applies the records that gossip has delivered, and hands it this member's record if a new
    /// one is due. Gossiped records are seconds old anyway, so their arrival does not wake the
    /// task.
    fn exchange_gossip(&mut self) {
        while let Ok(bytes) = self.channels.gossiped.try_recv() {
            match GossipedRecord::decode(&bytes, &mut self.lists) {
                Ok(record) if is_too_old(&record.update.release) => {
                    self.transport.stats.reject(RejectReason::RecordVersion);
                }
                Ok(record) => self.protocol.receive_gossip(record, now()),
                Err(_) => self.transport.stats.reject(RejectReason::Decode),
            }
        }
        if let Some(bytes) = self.protocol.take_gossip(now()).and_then(GossipedRecord::encode) {
            self.channels.own_gossip.send_replace(bytes);
        }
    }

    fn handle_message(&mut self, opened: &OpenedMessage) -> Result<(), DecodeError> {
        let mut lacks_list = false;
        let mut update = |bytes| -> Result<MemberUpdate, DecodeError> {
            let decoded = codec::decode(bytes, &mut self.lists)?;
            if is_too_old(&decoded.update.release) {
                return Err(DecodeError::TooOld);
            }
            lacks_list = decoded.lacks_list;
            Ok(decoded.update)
        };
        let message = match opened.kind {
            DatagramKind::Push => Message::Push(update(&opened.message)?),
            DatagramKind::Heartbeat => Message::Heartbeat(update(&opened.message)?),
            DatagramKind::Response => Message::Reply(update(&opened.message)?),
            DatagramKind::Query => Message::Query(codec::decode_query(&opened.message)?),
            // Handled by the caller.
            DatagramKind::Gossip | DatagramKind::Inquiry | DatagramKind::Reply => return Ok(()),
        };
        if let Message::Heartbeat(update) = &message {
            self.channels.inquiries.record_source(opened.from, update.addr);
        }
        let receipt =
            Receipt { from: opened.from, clock_ahead_ms: opened.clock_ahead_ms, lacks_list };
        self.protocol.receive(message, receipt, self.time());
        Ok(())
    }

    fn push_if_due(&mut self) {
        let now = now();
        if self.changes_at.is_some_and(|at| now >= at) {
            self.protocol.change_found(now);
        }
        if let Some(push) = self.protocol.take_push(now) {
            self.push(push);
        }
    }

    fn push(&mut self, push: Push) {
        let now = now();
        let was_found = self.changes_at.take().is_some();
        let next = self.reader.pace.poll_at().or_else(|| self.protocol.paced(now));
        if next.is_none() {
            self.changed.lower();
        }
        let reports = (self.facts)();
        if self.protocol.push(push, reports, now) || !was_found {
            self.changes_at = next;
        } else if next.is_some() {
            // The poll found nothing new, so stop polling and let the next change wake the task. A
            // change since the facts were read wakes it at once.
            self.changed.lower();
        }
    }

    /// Answers the claims of other members. Call it after [`Self::publish`], because an answer
    /// promises that the pools know these claims.
    fn answer_claims(&mut self) {
        if self.protocol.owes_answers() {
            self.protocol.answer(&(self.facts)(), now());
            self.send_messages();
        }
    }

    fn send_messages(&mut self) {
        for AddressedMessage { message: payload, to } in self.protocol.take_messages() {
            let (kind, messages) = match payload {
                Message::Push(update) => (DatagramKind::Push, self.encode(update)),
                Message::Heartbeat(update) => (DatagramKind::Heartbeat, self.encode(update)),
                Message::Reply(update) => (DatagramKind::Response, self.encode(update)),
                Message::Query(query) => (DatagramKind::Query, vec![codec::encode_query(query)]),
            };
            for message in messages {
                // Sealed once for all receivers.
                let datagrams = self.transport.seal(kind, &message);
                self.transport.send_to_each(&to, kind, &datagrams);
            }
        }
    }

    /// Encodes an update as one message, or as one for each pool if that would be too large.
    fn encode(&self, update: MemberUpdate) -> Vec<Vec<u8>> {
        if let Some(message) = codec::encode(&update, update.complete) {
            return vec![message];
        }
        let encoded = |piece| {
            let message = codec::encode(&piece, true);
            if message.is_none() {
                self.transport.stats.oversize.fetch_add(1, Relaxed);
            }
            message
        };
        update.split_by_pool().filter_map(encoded).collect()
    }

    fn log_notes(&mut self) {
        for note in self.protocol.take_events() {
            match note {
                ProtocolEvent::RestartWithGeneration => {
                    announcer::log_generation_raised(self.protocol.own_record());
                }
                ProtocolEvent::Duplicate(duplicate) => {
                    announcer::log_duplicate_name(self.protocol.own_record(), duplicate);
                }
                ProtocolEvent::OwnName => self.transport.stats.reject(RejectReason::Name),
                ProtocolEvent::OrdersReplaced(member) => tidegate_runtime::warn!(
                    %member,
                    "the stored runtime overrides were older than a week, so those of a running instance replace them; \
                     a copy of the old file stays beside it"
                ),
                ProtocolEvent::TableFull => self.transport.stats.reject(RejectReason::Full),
            }
        }
    }

    fn publish(&mut self) {
        self.orders.publish();
        let mut stale = self.protocol.take_stale();
        if self.detector.refresh(now()) {
            stale = Staleness::Facts;
        }
        if stale == Staleness::No {
            return;
        }
        let mut view = self.protocol.view();
        view.incompatible = Arc::clone(self.detector.incompatible());
        self.set_needs_prompt_news((self.channels.counts)(&view));
        self.change_logger.log_clock(&view);
        self.change_logger.log_differing(&view, now());
        if stale == Staleness::Facts {
            announcer::log_changes(&self.channels.view.borrow(), &view);
        }
        self.channels.view.send_if_modified(|held| {
            *held = Arc::new(view);
            stale == Staleness::Facts
        });
    }
}

impl Drop for Core {
    /// Publishes a view without members. Whatever ended the task, the pickers must not go on using
    /// counts that are no longer updated.
    fn drop(&mut self) {
        let own_id = Arc::clone(&self.channels.view.borrow().own_id);
        let view = ClusterView::alone(own_id, now());
        (self.channels.counts)(&view);
        self.channels.view.send_replace(Arc::new(view));
    }
}
