//! The records of one keeper: applies its messages, and sends it their orders.

use super::host::LinkHost;
use super::keepers::{KeeperStage, KeeperState};
use super::{RecordPlace, past};
use crate::goodbye::HoldMirror;
use crate::lossless_queue;
use crate::relay::CountedSource;
use crate::relay::connection::RevocationState;
use crate::relay::end::ConnectionEnd;
use crate::relay::guard::ConnectionGuard;
use crate::relay::keeper::KeeperSettings;
use crate::relay::keeper::messages::{
    Base64, ClientRecord, FromKeeper, RecordChange, RecordEnd, ToKeeper,
};
use crate::relay::keeper::packets::{PacketSocket, Transfer};
use rustls::pki_types::CertificateDer;
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tidegate_brokers::pool::{PickContext, PickReason, Slot};
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::wills::HoldEnding;
use tokio::sync::mpsc;

/// With so many packets unsent, a keeper gets no further watches, which would be repeated anyway.
const BACKLOG_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(super) enum LinkCommand {
    /// The record with this key has a request.
    Woken(u32),
    Send(ToKeeper),
    PassOn,
    Stop,
}

struct Record {
    slot: Option<Slot>,
    _admitted: Box<dyn Send>,
    certificates: Box<[[Base64; 2]]>,
    /// The keeper knows the order to close.
    is_ordered: bool,
    /// Last field: dropping it counts and logs the end.
    guard: ConnectionGuard,
}

impl Record {
    fn may_be_revoked(&self) -> bool {
        self.guard.context.tls.as_ref().is_some_and(|store| {
            self.certificates.iter().any(|[serial, issuer]| store.may_close(&serial.0, &issuer.0))
        })
    }
}

pub(super) struct KeeperLink {
    host: Arc<LinkHost>,
    number: u32,
    socket: PacketSocket,
    sender: mpsc::UnboundedSender<LinkCommand>,
    commands: mpsc::UnboundedReceiver<LinkCommand>,
    records: HashMap<u64, Record>,
    /// By the key in the registry.
    ids: HashMap<u32, u64>,
    stalled: Vec<u64>,
    holds: HoldMirror,
    /// The number of the request for the records, until they are complete. The socket may still
    /// have what was meant for the former process.
    awaited: Option<u64>,
    /// The number of the last question.
    asked: u64,
}

impl KeeperLink {
    pub(super) fn new(
        host: &Arc<LinkHost>,
        number: u32,
        socket: OwnedFd,
        settings: &KeeperSettings,
    ) -> io::Result<Self> {
        let mut socket = PacketSocket::new(socket)?;
        let request = host.keepers.next_question();
        socket.push(&ToKeeper::Settings(settings.clone()));
        socket.push(&ToKeeper::Resend { number: request });
        let (sender, commands) = lossless_queue();
        let orders = sender.clone();
        let holds = HoldMirror::new(Arc::clone(&host.parts.goodbyes.holds), move |hold, ending| {
            let order = ToKeeper::EndHold { hold, with_will: ending == HoldEnding::Will };
            orders.send(LinkCommand::Send(order)).ok();
        });
        host.keepers.change(number, |keeper| keeper.stage = KeeperStage::Sending);
        Ok(Self {
            host: Arc::clone(host),
            number,
            socket,
            sender,
            commands,
            records: HashMap::new(),
            ids: HashMap::new(),
            stalled: Vec::new(),
            holds,
            awaited: Some(request),
            asked: 0,
        })
    }

    pub(super) fn commands(&self) -> mpsc::UnboundedSender<LinkCommand> {
        self.sender.clone()
    }

    /// Returns the socket if it is to be passed on.
    pub(super) async fn run(mut self) -> Option<(u32, OwnedFd)> {
        let mut commands = Vec::new();
        loop {
            tokio::select! {
                transfer = self.socket.transfer() => match transfer {
                    Transfer::Received(messages) => {
                        self.host.advance_clock();
                        for message in messages {
                            self.apply(message);
                        }
                        self.publish(|_| {});
                        // The socket of a keeper with many records is never empty.
                        tokio::task::yield_now().await;
                    }
                    Transfer::Flushed => {}
                    Transfer::Closed => return self.close(),
                },
                _ = self.commands.recv_many(&mut commands, 256) => {}
            }
            for command in commands.drain(..) {
                match command {
                    LinkCommand::Woken(key) => self.serve_requests(key),
                    LinkCommand::Send(ToKeeper::Ask { number, with_traffic }) => {
                        self.ask(number, with_traffic);
                    }
                    LinkCommand::Send(order) => self.socket.push(&order),
                    LinkCommand::PassOn => {
                        self.records
                            .values_mut()
                            .for_each(|record| record.guard.has_migrated = true);
                        self.host.keepers.remove(self.number);
                        return Some((self.number, self.socket.into_socket()));
                    }
                    LinkCommand::Stop => {
                        self.host.advance_clock();
                        self.socket.push(&ToKeeper::Exit);
                        drop(self.socket.into_socket());
                        return None;
                    }
                }
            }
        }
    }

    fn state(&self) -> Option<KeeperState> {
        self.host.keepers.0.all.lock().get(&self.number).cloned()
    }

    /// A suspended keeper gets one question. More would fill the socket, which has to take its orders.
    fn ask(&mut self, number: u64, with_traffic: bool) {
        if !self.state().is_some_and(|keeper| keeper.is_silent && keeper.answered < self.asked) {
            self.asked = number;
            self.socket.push(&ToKeeper::Ask { number, with_traffic });
        }
    }

    /// Updates the list of keepers, without waking those who watch it.
    fn publish(&self, change: impl FnOnce(&mut KeeperState)) {
        if let Some(keeper) = self.host.keepers.0.all.lock().get_mut(&self.number) {
            (keeper.records, keeper.heard_at) = (self.records.len(), now());
            change(keeper);
        }
    }

    fn announce(&self, change: impl FnOnce(&mut KeeperState)) {
        self.publish(change);
        self.host.keepers.0.changed.send_replace(());
    }

    /// The keeper has ended.
    fn close(mut self) -> Option<(u32, OwnedFd)> {
        let (pid, connections) = (self.state().and_then(|one| one.info.pid), self.records.len());
        if connections > 0 {
            tidegate_runtime::warn!(
                pid,
                connections,
                "an old process has ended, and its clients with it"
            );
        } else {
            tidegate_runtime::info!(pid, "an old process has ended");
        }
        self.host.advance_clock();
        for (_, mut record) in self.records.drain() {
            record
                .guard
                .end_with(ConnectionEnd::with(CloseReason::Shutdown, "its old process has ended"));
        }
        self.holds.publish_all();
        self.host.remove(self.number);
        None
    }

    fn apply(&mut self, message: FromKeeper) {
        let host = Arc::clone(&self.host);
        let (parts, is_complete) = (&host.parts, self.awaited.is_none());
        match message {
            FromKeeper::Record { id, record } => self.add(id, *record),
            FromKeeper::Complete { number } if self.awaited == Some(number) => {
                self.awaited = None;
                self.announce(|keeper| keeper.stage = KeeperStage::Complete);
                // It stands for the questions that have come before the socket.
                self.socket.push(&ToKeeper::Ask {
                    number: host.keepers.next_question(),
                    with_traffic: true,
                });
            }
            FromKeeper::Swept if is_complete => {
                self.announce(|keeper| keeper.stage = keeper.stage.max(KeeperStage::Swept));
            }
            FromKeeper::Settled if is_complete => {
                self.announce(|keeper| keeper.stage = KeeperStage::Settled);
                host.settle_if_complete();
            }
            FromKeeper::Complete { .. } | FromKeeper::Swept | FromKeeper::Settled => {}
            FromKeeper::Changed { id, change } => self.change(id, change),
            FromKeeper::Moved { id } => {
                if let Some(mut record) = self.take(id) {
                    record.guard.has_migrated = true;
                }
                host.keepers.0.arrivals.fetch_add(1, Relaxed);
            }
            FromKeeper::Ended { id, record, end } => self.end(id, *record, end),
            FromKeeper::Counted { counters } => parts.metrics.add(&counters, parts.workers.len()),
            FromKeeper::Traffic { id, traffic } => {
                if let Some(record) = self.records.get(&id) {
                    traffic.restore(&record.guard.connection, parts.slot.clock.now());
                }
            }
            FromKeeper::Stalled { ids } => {
                for id in std::mem::replace(&mut self.stalled, ids.clone()).iter().chain(&ids) {
                    if let Some(record) = self.records.get(id) {
                        parts.slot.registry.set_stalled(&record.guard.connection, ids.contains(id));
                    }
                }
            }
            FromKeeper::Answered { number, resident_bytes, buffered_bytes } => {
                self.announce(|keeper| {
                    (keeper.answered, keeper.is_silent) = (keeper.answered.max(number), false);
                    (keeper.resident_bytes, keeper.buffered_bytes) =
                        (resident_bytes, buffered_bytes);
                });
            }
            FromKeeper::Chain { id, certificates } => self.judge_chain(id, &certificates),
            FromKeeper::Hold(message) => self.holds.apply(message.into(), |pool, endpoint| {
                let pool = parts.places.pool(pool)?;
                let endpoint = pool.dual_stack.aliases().broker(endpoint);
                Some(pool.adopt(endpoint, PickReason::LeastConnections, PickContext::default()))
            }),
            FromKeeper::Retire => self.announce(|keeper| keeper.info.is_retiring = true),
            FromKeeper::Remembered { .. }
            | FromKeeper::Reach { .. }
            | FromKeeper::Refused { .. }
            | FromKeeper::Connects { .. } => {
                past::inherit(parts, message);
            }
        }
    }

    /// The keeper may know the broker by another of its addresses.
    fn resolve_alias(&self, record: &mut ClientRecord) {
        if let Some(pool) = self.host.parts.places.pool(&record.pool) {
            record.endpoint =
                record.endpoint.map(|address| pool.dual_stack.aliases().broker(address));
        }
    }

    fn add(&mut self, id: u64, mut sent: ClientRecord) {
        let parts = &self.host.parts;
        if let Some(known) = self.records.get(&id) {
            return sent.traffic.restore(&known.guard.connection, parts.slot.clock.now());
        }
        self.resolve_alias(&mut sent);
        let Some(place) = self.place_of(&sent) else { return };
        let choice = sent.endpoint.zip(sent.pick()).filter(|_| sent.has_slot);
        let slot =
            choice.zip(parts.places.pool(&sent.pool)).map(|((endpoint, (why, context)), pool)| {
                pool.adopt(endpoint, why, context).with_source(sent.source)
            });
        let sources: Vec<_> =
            sent.sources.iter().map(|&(source, max)| CountedSource { source, max }).collect();
        let record = Record {
            slot,
            _admitted: place.limits.count(sent.told_client.unwrap_or(sent.peer).ip(), &sources),
            is_ordered: sent.order.is_some(),
            guard: ConnectionGuard::of_record(place.context, &sent),
            certificates: sent.certificates.into(),
        };
        let connection = &record.guard.connection;
        if sent.is_new {
            record.guard.announce_join();
        }
        if let Some(reason) = sent.order {
            connection.order_close(CloseReason::of(&reason).unwrap_or(CloseReason::Drained));
        } else if record.may_be_revoked() {
            connection.request_recheck();
        }
        if let Some(own) = sent.instead_of.and_then(|pool| parts.places.pool(&pool)) {
            own.fallback().record_inherited_client();
        }
        self.ids.insert(connection.waker.key, id);
        self.records.insert(id, record);
        // The jobs of bans and orders go on while this changes.
        self.host.keepers.0.arrivals.fetch_add(1, Relaxed);
    }

    fn take(&mut self, id: u64) -> Option<Record> {
        let record = self.records.remove(&id)?;
        self.ids.remove(&record.guard.connection.waker.key);
        Some(record)
    }

    fn change(&mut self, id: u64, change: RecordChange) {
        let Some(Record { slot, guard, .. }) = self.records.get_mut(&id) else { return };
        match change {
            RecordChange::SlotReleased => *slot = None,
            RecordChange::ClosedByBroker => guard.closed_by_broker(),
            RecordChange::HostSilent(is_silent) => guard.connection.host.set_silent(is_silent),
        }
    }

    fn end(&mut self, id: Option<u64>, mut sent: ClientRecord, end: RecordEnd) {
        self.resolve_alias(&mut sent);
        if let Some(mut record) = id.and_then(|id| self.take(id)) {
            return record.guard.end_as_reported(&sent, end);
        }
        if let Some(place) = self.place_of(&sent) {
            ConnectionGuard::of_record(place.context, &sent).end_as_reported(&sent, end);
        }
    }

    fn place_of(&self, record: &ClientRecord) -> Option<RecordPlace> {
        self.host.parts.places.place(record.origin(Some(self.number)), record.accepted.instant())
    }

    /// Passes on what other threads have requested of a record.
    fn serve_requests(&mut self, key: u32) {
        let Some((id, record)) =
            self.ids.get(&key).and_then(|id| Some((*id, self.records.get_mut(id)?)))
        else {
            return;
        };
        let connection = &record.guard.connection;
        connection.clear_scheduled();
        if let Some(reason) = connection.order() {
            if !std::mem::replace(&mut record.is_ordered, true) {
                let goodbyes = &self.host.parts.goodbyes;
                let hold = reason
                    .is_planned()
                    .then(|| connection.decide_hold(goodbyes, reason, true))
                    .flatten();
                let hold_ms =
                    hold.map_or(0, |(_, span)| span.as_millis().try_into().unwrap_or(u32::MAX));
                self.socket.push(&ToKeeper::Close {
                    id,
                    reason: reason.label().to_owned(),
                    hold_ms,
                });
            }
            return;
        }
        let grace_s = connection.take_host_request().then(|| connection.host.grace_s());
        if let Some(grace_s) =
            grace_s.filter(|grace_s| *grace_s == 0 || self.socket.backlog() <= BACKLOG_MAX)
        {
            self.socket.push(&ToKeeper::WatchHost { id, grace_s });
        }
        if connection.revocation() == RevocationState::Asked {
            if record.may_be_revoked() {
                self.socket.push(&ToKeeper::AskChain { id });
            } else {
                connection.serve_recheck(|| false);
            }
        }
    }

    fn judge_chain(&self, id: u64, certificates: &[Base64]) {
        let Some(Record { guard, .. }) = self.records.get(&id) else { return };
        let chain: Vec<_> =
            certificates.iter().map(|der| CertificateDer::from(&der.0[..])).collect();
        guard
            .connection
            .serve_recheck(|| guard.context.tls.as_ref().is_some_and(|store| store.closes(&chain)));
        if guard.connection.revocation() == RevocationState::Revoked {
            self.host.keepers.0.found_revoked.notify_one();
        }
    }
}
