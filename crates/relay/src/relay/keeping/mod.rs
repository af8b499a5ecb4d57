//! The keeper's side of the socket: sends what its threads report, and executes the orders.

mod news;

use super::admission::Admission;
use super::keeper::KeeperReport;
use super::keeper::messages::{ClientTraffic, FromKeeper, KeeperSettings, ToKeeper};
use super::keeper::packets::{PacketSocket, Transfer};
use crate::goodbye::Goodbyes;
use crate::lossless_queue;
use crate::relay::WorkerSlot;
use crate::relay::connection::Connection;
use crate::relay::inbox::{Work, WorkerInbox};
use std::collections::HashMap;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::metrics::{ListenerMetrics, NamedCounter, ProcessUsage};
use tidegate_tier::wills::HoldEnding;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// A worker makes so many records in one turn, which delays its messages by about a millisecond.
const RECORDS_PER_TURN: usize = 256;

/// How often the keeper looks for the end of its logins, and for its own.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often it sends its counters unasked, and how often it looks at them while they stand still.
const PUSH_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// What a keeper reports on.
pub struct KeepingParts<A> {
    /// The workers.
    pub workers: Vec<WorkerSlot>,
    /// Their queues.
    pub inboxes: Vec<Arc<WorkerInbox<A>>>,
    /// The slot that has had the records of still older processes, and remembers their ends.
    pub records: WorkerSlot,
    /// The holds.
    pub goodbyes: Arc<Goodbyes>,
    /// The counters of the listeners.
    pub metrics: Arc<ListenerMetrics>,
    /// Their values that the instance has got with the handover.
    pub counted: Vec<NamedCounter>,
}

/// What the rest of the process has to act on.
#[derive(Debug)]
pub enum KeepingEvent {
    /// The instance has these settings.
    Settings(KeeperSettings),
    /// Each connection is a record, so its sockets may move.
    Complete,
    /// The last login has ended.
    Settled,
}

/// Why the keeper no longer works for its instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepingEnd {
    /// Its last connection has ended, and the instance has been told.
    Finished,
    /// The instance stops, and this process with it.
    Exit,
    /// The instance has gone. This process counts and logs by itself again.
    Lost,
}

/// Passes the news of other tasks to a running [`Keeping`].
#[derive(Clone, Debug)]
pub struct KeepingHandle(mpsc::UnboundedSender<KeeperReport>);

impl KeepingHandle {
    /// The connections that could move at once have moved.
    pub fn report_swept(&self) {
        self.0.send(KeeperReport::Swept).ok();
    }

    /// Asks the instance to close all connections of this process.
    pub fn request_retirement(&self) {
        self.0.send(KeeperReport::Retire).ok();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Reporting,
    /// What could move has moved, at this time.
    Swept(Instant),
    Settled,
}

struct KeptConnection {
    connection: Arc<Connection>,
    worker: usize,
    /// The counters that the instance has.
    bytes: [u64; 2],
}

/// Connects an old process with its instance.
pub struct Keeping<A> {
    parts: KeepingParts<A>,
    socket: PacketSocket,
    handle: KeepingHandle,
    /// Stays open until the process ends, unless the instance is lost. Otherwise both would log the
    /// ends of the connections that are left.
    reports: ManuallyDrop<mpsc::UnboundedReceiver<KeeperReport>>,
    kept: HashMap<u64, KeptConnection>,
    /// By the address of the connection, which `kept` keeps from being used again.
    ids: HashMap<usize, u64>,
    last_id: u64,
    stalled: Vec<u64>,
    stage: Stage,
    has_sent_past: bool,
    is_retiring: bool,
    /// Has the task that has the workers report their records.
    resending: JoinSet<()>,
    pauses: Vec<oneshot::Sender<()>>,
    tick_at: Instant,
}

impl<A: Admission + Send + 'static> Keeping<A> {
    /// From now on, the instance counts and logs the ends of this process's connections, and
    /// decides about its holds.
    pub fn begin(socket: OwnedFd, parts: KeepingParts<A>) -> io::Result<Self> {
        let (sender, reports) = lossless_queue();
        let keeping = Self {
            parts,
            socket: PacketSocket::new(socket)?,
            handle: KeepingHandle(sender),
            reports: ManuallyDrop::new(reports),
            kept: HashMap::new(),
            ids: HashMap::new(),
            last_id: 0,
            stalled: Vec::new(),
            stage: Stage::Reporting,
            has_sent_past: false,
            is_retiring: false,
            resending: JoinSet::new(),
            pauses: Vec::new(),
            tick_at: Instant::now(),
        };
        for WorkerSlot { registry, .. } in &keeping.parts.workers {
            registry.reports.get_or_init(|| keeping.handle.0.clone());
        }
        keeping.report_holds();
        Ok(keeping)
    }

    /// For the tasks that run beside [`Self::run`].
    pub fn handle(&self) -> KeepingHandle {
        self.handle.clone()
    }

    /// Works for the instance.
    pub async fn run(&mut self, mut on_event: impl FnMut(KeepingEvent)) -> KeepingEnd {
        let mut reports = Vec::new();
        loop {
            tokio::select! {
                _ = self.reports.recv_many(&mut reports, RECORDS_PER_TURN) => {
                    reports.drain(..).for_each(|report| self.forward(report, &mut on_event));
                }
                transfer = self.socket.transfer() => match transfer {
                    Transfer::Received(orders) if orders.contains(&ToKeeper::Exit) => return KeepingEnd::Exit,
                    Transfer::Received(orders) => orders.into_iter().for_each(|order| self.execute(order, &mut on_event)),
                    Transfer::Flushed => {}
                    Transfer::Closed => {
                        self.reports.close();
                        return KeepingEnd::Lost;
                    }
                },
                () = sleep_until(self.tick_at) => {
                    if self.tick(&mut on_event) {
                        return KeepingEnd::Finished;
                    }
                }
            }
            if self.socket.backlog() == 0 {
                self.pauses.clear();
            }
        }
    }

    /// Returns whether the process has nothing left to do or to say.
    fn tick(&mut self, on_event: &mut impl FnMut(KeepingEvent)) -> bool {
        // Connections that the kernel has just accepted are not counted yet.
        let may_settle = matches!(self.stage, Stage::Swept(at) if at.elapsed() >= POLL_INTERVAL);
        if may_settle
            && self.parts.metrics.totals().iter().all(|one| one.open == one.joined)
            && self.reports.is_empty()
        {
            self.stage = Stage::Settled;
            self.socket.push(&FromKeeper::Settled);
            on_event(KeepingEvent::Settled);
        }
        let Goodbyes { holds, partings, .. } = &*self.parts.goodbyes;
        let is_empty = self.parts.workers.iter().all(|slot| slot.registry.open() == 0);
        let is_done =
            self.stage == Stage::Settled && is_empty && holds.held() == 0 && !partings.is_any();
        // Nothing piles up for an instance that does not read.
        let is_backlogged = self.socket.backlog() > 0;
        let has_news = is_backlogged || self.send_totals();
        if has_news && !is_backlogged {
            self.send_memory(0);
        }
        self.tick_at = Instant::now()
            + match has_news {
                _ if self.stage != Stage::Settled || self.kept.is_empty() => POLL_INTERVAL,
                true => PUSH_INTERVAL,
                false => IDLE_INTERVAL,
            };
        is_done && !has_news && self.reports.is_empty()
    }

    fn forward(&mut self, report: KeeperReport, on_event: &mut impl FnMut(KeepingEvent)) {
        let message = match report {
            KeeperReport::Record(connection, record) => {
                Some(FromKeeper::Record { id: self.keep(connection, record.traffic.bytes), record })
            }
            KeeperReport::Changed(connection, change) => {
                self.id_of(&connection).map(|id| FromKeeper::Changed { id, change })
            }
            KeeperReport::Chain(connection, certificates) => {
                self.id_of(&connection).map(|id| FromKeeper::Chain { id, certificates })
            }
            KeeperReport::Moved(connection) => {
                self.forget(&connection).map(|id| FromKeeper::Moved { id })
            }
            KeeperReport::Ended(connection, ended) => {
                let (record, end) = *ended;
                Some(FromKeeper::Ended {
                    id: self.forget(&connection),
                    record: Box::new(record),
                    end,
                })
            }
            KeeperReport::Hold(news) => Some(FromKeeper::Hold(news.into())),
            KeeperReport::Pause(pause) => return self.pauses.push(pause),
            KeeperReport::Complete(number) => {
                self.complete(number);
                return on_event(KeepingEvent::Complete);
            }
            KeeperReport::Swept => {
                self.stage = Stage::Swept(Instant::now());
                Some(FromKeeper::Swept)
            }
            KeeperReport::Retire => {
                self.is_retiring = true;
                Some(FromKeeper::Retire)
            }
        };
        if let Some(message) = message {
            self.socket.push(&message);
        }
    }

    fn keep(&mut self, connection: Arc<Connection>, bytes: [u64; 2]) -> u64 {
        let id = *self.ids.entry(Arc::as_ptr(&connection).addr()).or_insert_with(|| {
            self.last_id += 1;
            self.last_id
        });
        let is_own =
            |slot: &WorkerSlot| Arc::ptr_eq(slot.registry.reactor(), &connection.waker.reactor);
        let worker = self.parts.workers.iter().position(is_own).unwrap_or(0);
        self.kept.insert(id, KeptConnection { connection, worker, bytes });
        id
    }

    fn id_of(&self, connection: &Arc<Connection>) -> Option<u64> {
        self.ids.get(&Arc::as_ptr(connection).addr()).copied()
    }

    fn forget(&mut self, connection: &Arc<Connection>) -> Option<u64> {
        let id = self.ids.remove(&Arc::as_ptr(connection).addr())?;
        self.kept.remove(&id);
        if self.kept.is_empty() {
            self.tick_at = self.tick_at.min(Instant::now() + POLL_INTERVAL);
        }
        Some(id)
    }

    /// Follows the records with all else that a new process has to know.
    fn complete(&mut self, number: u64) {
        if !std::mem::replace(&mut self.has_sent_past, true) {
            let mut all = self.parts.workers.clone();
            all.push(self.parts.records.clone());
            news::past(&all, |message| self.socket.push(&message));
        }
        self.socket.push(&FromKeeper::Complete { number });
        let standing = [
            (self.stage > Stage::Reporting, FromKeeper::Swept),
            (self.stage == Stage::Settled, FromKeeper::Settled),
            (self.is_retiring, FromKeeper::Retire),
        ];
        for (_, message) in standing.iter().filter(|(holds, _)| *holds) {
            self.socket.push(message);
        }
    }

    fn execute(&mut self, order: ToKeeper, on_event: &mut impl FnMut(KeepingEvent)) {
        let kept = |id| self.kept.get(&id);
        match order {
            ToKeeper::Resend { number } => self.resend(number),
            ToKeeper::Settings(settings) => on_event(KeepingEvent::Settings(settings)),
            ToKeeper::Close { id, reason, hold_ms } => {
                let Some(KeptConnection { connection, .. }) = kept(id) else { return };
                if let Some(will) = &mut connection.details().will {
                    will.ordered_hold_ms = Some(hold_ms);
                }
                connection.order_close(CloseReason::of(&reason).unwrap_or(CloseReason::Drained));
            }
            ToKeeper::WatchHost { id, grace_s } => {
                let Some(KeptConnection { connection, .. }) = kept(id) else { return };
                connection
                    .request_host_watch((grace_s > 0).then(|| Duration::from_secs(grace_s.into())));
            }
            ToKeeper::AskChain { id } => {
                let Some(KeptConnection { connection, worker, .. }) = kept(id) else { return };
                self.parts.inboxes[*worker].push(Work::Chain(Arc::clone(connection)));
            }
            ToKeeper::Ask { number, with_traffic } => self.answer(number, with_traffic, on_event),
            ToKeeper::EndHold { hold, with_will } => {
                let ending = if with_will { HoldEnding::Will } else { HoldEnding::Disconnect };
                self.parts.goodbyes.holds.end(hold, ending);
            }
            ToKeeper::Exit => {}
        }
    }

    fn resend(&mut self, number: u64) {
        // The new process would not know to end these watches.
        for KeptConnection { connection, .. } in
            self.kept.values().filter(|one| one.connection.host.is_asked())
        {
            connection.request_host_watch(None);
        }
        self.stalled.clear();
        self.report_holds();
        self.resending = JoinSet::new();
        self.resending.spawn(report_all(self.parts.inboxes.clone(), self.handle(), number));
    }

    fn report_holds(&self) {
        let reports = self.handle.0.clone();
        self.parts
            .goodbyes
            .holds
            .report_to(move |news| drop(reports.send(KeeperReport::Hold(news))));
    }

    fn answer(&mut self, number: u64, with_traffic: bool, on_event: &mut impl FnMut(KeepingEvent)) {
        // The answer must not overtake an end that has happened before the question.
        for _ in 0..self.reports.len() {
            if let Ok(report) = self.reports.try_recv() {
                self.forward(report, on_event);
            }
        }
        self.send_totals();
        let workers = &self.parts.workers;
        let ticks: Vec<_> = workers.iter().map(|slot| slot.clock.at(now())).collect();
        for (id, kept) in self.kept.iter_mut().filter(|_| with_traffic) {
            let connection = &kept.connection;
            if kept.bytes != [connection.from_client.get(), connection.to_client.get()] {
                let traffic = ClientTraffic::of(connection, ticks[kept.worker]);
                kept.bytes = traffic.bytes;
                self.socket.push(&FromKeeper::Traffic { id: *id, traffic });
            }
        }
        self.send_memory(number);
    }

    /// Also answers the question with this number.
    fn send_memory(&mut self, number: u64) {
        self.socket.push(&FromKeeper::Answered {
            number,
            resident_bytes: ProcessUsage::read().map_or(0, |usage| usage.resident_bytes),
            buffered_bytes: self.parts.records.registry.buffers().held() as u64,
        });
    }

    /// Returns whether there was anything to send.
    fn send_totals(&mut self) -> bool {
        let counted = self.parts.metrics.counters();
        let growth = NamedCounter::growth(&self.parts.counted, &counted);
        self.parts.counted = counted;
        for counters in growth.chunks(64) {
            self.socket.push(&FromKeeper::Counted { counters: counters.to_vec() });
        }
        let mut stalled = Vec::new();
        for WorkerSlot { registry, clock } in &self.parts.workers {
            registry.scan_stalled(clock, |view| stalled.extend(self.id_of(view.connection)));
        }
        stalled.sort_unstable();
        if stalled != self.stalled {
            self.socket.push(&FromKeeper::Stalled { ids: stalled.clone() });
            self.stalled = stalled;
        }
        self.socket.backlog() > 0
    }
}

/// Has the workers report their connections, no faster than the instance reads.
async fn report_all<A: Admission>(
    inboxes: Vec<Arc<WorkerInbox<A>>>,
    KeepingHandle(reports): KeepingHandle,
    number: u64,
) {
    for inbox in inboxes {
        for from in (0..).step_by(RECORDS_PER_TURN) {
            let ((reply, has_more), (pause, sent)) = (oneshot::channel(), oneshot::channel());
            inbox.push(Work::Report(from..from + RECORDS_PER_TURN, reply));
            if has_more.await != Ok(true) {
                break;
            }
            reports.send(KeeperReport::Pause(pause)).ok();
            drop(sent.await);
        }
    }
    reports.send(KeeperReport::Complete(number)).ok();
}
