//! The table of the clients that a process waits for, shared by all threads, and the way of a
//! comeback to it.

use super::Membership;
use super::hold_ends::{HoldChannels, HoldEnds};
use super::hold_news::HoldNews;
use super::lookup::{self, ClientLookup, LookupQueue};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::members::view::ClusterView;
use tidegate_tier::wills::filter::KeyFilter;
use tidegate_tier::wills::holders::WillHolder;
use tidegate_tier::wills::sessions::SessionsAway;
use tidegate_tier::wills::table::{EntryNumber, MoveOutcome, Recognition, WillTable};
use tidegate_tier::wills::{
    ClientKeys, ClosedClient, Comeback, ComebackStage, HoldEnding, WillKey,
};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::sleep;

/// Comebacks that wait to be sent to other members, or to the old process. Further ones are
/// dropped.
pub(super) const QUEUED_MAX: usize = 16 * 1024;

/// How often entries that have been waited for long enough are forgotten.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The closed clients that this process waits for, and the way to those of other processes.
pub struct Returns {
    pub(in crate::goodbye) state: Mutex<ReturnState>,
    /// The table has entries. Without these two flags, a CONNECT checks nothing else.
    has_own: AtomicBool,
    pub(super) has_holders: AtomicBool,
    pub(super) holders: ArcSwap<Vec<WillHolder>>,
    /// The way to the other members.
    pub membership: Membership,
    pub(super) lookups: LookupQueue,
    /// The tasks of the thread of [`crate::goodbye`].
    pub(in crate::goodbye) tasks: Tasks,
    pub(in crate::goodbye) signals: ReturnSignals,
    to_members: mpsc::Sender<(SocketAddr, HolderMessage)>,
}

/// Each wakes one task.
#[derive(Default)]
pub(in crate::goodbye) struct ReturnSignals {
    /// Notified when holds have become doubtful, so that the members are asked for their clients.
    pub(in crate::goodbye) doubted: Notify,
    /// The entries have changed.
    for_expiry: Notify,
    pub(super) for_members: Notify,
    pub(super) for_successor: Notify,
}

#[derive(Default)]
pub(in crate::goodbye) struct ReturnState {
    pub(in crate::goodbye) table: WillTable,
    pub(in crate::goodbye) holds: HoldEnds,
    /// Each tells a waiting connection that it is superseded.
    pub(super) waiters: HashMap<EntryNumber, oneshot::Sender<()>>,
    pub(super) to_predecessor: Option<mpsc::Sender<ComebackRequest>>,
    /// Takes the place of the members, while this old process still has logins.
    pub(super) to_successor: Option<mpsc::Sender<ComebackRequest>>,
}

/// A comeback for another member.
#[derive(Debug)]
pub(super) enum HolderMessage {
    Now(ComebackRequest),
    /// A comeback that is not urgent, and when its connection began. It is sent with the next
    /// repetition of the unconfirmed ones.
    Later(Comeback, Instant),
}

/// A comeback for another process.
#[derive(Debug)]
pub(super) struct ComebackRequest {
    pub(super) comeback: Comeback,
    /// When the comeback's connection began.
    pub(super) at: Instant,
    pub(super) reply: oneshot::Sender<Recognition>,
}

impl ComebackRequest {
    /// Whether the request is about a CONNECT that has gone on. A will that it caused now could
    /// follow the client.
    pub(super) fn is_outdated(&self) -> bool {
        self.comeback.stage == ComebackStage::Connecting && self.reply.is_closed()
    }
}

/// Where a comeback is from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::goodbye) enum ComebackSource {
    /// The client is connected to this process, so the report cannot have been delayed.
    Here,
    /// Another member, or the new process of an upgrade.
    OtherProcess,
    /// A login that the old process is finishing. That has looked at its own table.
    Predecessor,
    /// The query before wills are published. It may cancel them, and causes no further ones.
    LastQuery,
}

/// The ends of holds that a comeback has caused.
#[derive(Debug, Default)]
pub struct PendingRelease {
    /// What the holds know about the client, by the replies so far.
    pub recognition: Recognition,
    pending: Vec<oneshot::Receiver<Recognition>>,
    of_members: Vec<oneshot::Receiver<Recognition>>,
    /// A member that may have a hold for the client has not replied.
    is_unanswered: bool,
}

impl PendingRelease {
    /// Returns when the holds have ended. Cancel-safe; give it no more than [`super::RELEASE_TIMEOUT`].
    pub async fn ended(&mut self) {
        while let Some(pending) = self.pending.last_mut() {
            self.recognition |= pending.await.unwrap_or_default();
            self.pending.pop();
        }
        while let Some(pending) = self.of_members.last_mut() {
            let reply = pending.await;
            self.is_unanswered |= reply.is_err();
            self.recognition |= reply.unwrap_or_default();
            self.of_members.pop();
        }
    }

    /// What the replies so far say, even those behind one that is missing.
    pub(crate) fn into_recognition(mut self) -> Recognition {
        for mut reply in self.pending.into_iter().chain(self.of_members) {
            self.recognition |= reply.try_recv().unwrap_or_default();
        }
        self.recognition
    }
}

impl fmt::Debug for Returns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Returns").finish_non_exhaustive()
    }
}

impl Returns {
    /// An empty table, without the tasks that watch it.
    pub(super) fn new(
        tasks: Tasks,
        to_members: mpsc::Sender<(SocketAddr, HolderMessage)>,
        lookups: mpsc::Sender<ClientLookup>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            has_own: AtomicBool::new(false),
            has_holders: AtomicBool::new(false),
            holders: ArcSwap::default(),
            membership: Membership::default(),
            lookups: LookupQueue(lookups),
            tasks,
            signals: ReturnSignals::default(),
            to_members,
        })
    }

    /// Forgets old entries. Sleeps while the table is empty.
    pub(super) async fn expire_entries(self: Arc<Self>) {
        loop {
            let is_empty = self.change(|state| {
                state.table.expire(now());
                state.table.is_empty()
            });
            if is_empty {
                self.signals.for_expiry.notified().await;
            } else {
                sleep(EXPIRY_INTERVAL).await;
            }
        }
    }

    /// Applies what the other members report.
    pub fn apply_view(&self, view: &ClusterView) {
        let before = self.holders.load();
        let holders = WillHolder::all(view, &before, now());
        if holders != **before {
            self.has_holders.store(!holders.is_empty(), Relaxed);
            self.holders.store(Arc::new(holders));
        }
    }

    /// What this member reports: the filter of its keys.
    pub fn filter(&self) -> KeyFilter {
        if !self.has_own.load(Relaxed) {
            return KeyFilter::default();
        }
        self.state.lock().table.key_filter()
    }

    /// Changes the table, and informs the tasks that publish its keys.
    pub(in crate::goodbye) fn change<R>(&self, change: impl FnOnce(&mut ReturnState) -> R) -> R {
        let mut state = self.state.lock();
        let before = state.table.version();
        let result = change(&mut state);
        let has_changed = state.table.version() != before;
        self.has_own.store(!state.table.is_empty(), Relaxed);
        drop(state);
        if has_changed {
            self.signals.for_expiry.notify_one();
            self.signals.for_members.notify_one();
            self.signals.for_successor.notify_one();
        }
        result
    }

    /// Enters a client whose broker's connection is going to be held. `ending` receives how the hold
    /// ends. `None`: no client that comes back would find this process.
    pub(in crate::goodbye) fn expect_held(
        &self,
        pool: &str,
        client: ClosedClient,
        lasted: Range<Instant>,
        endpoint: Option<EndpointId>,
        ending: oneshot::Sender<HoldEnding>,
    ) -> Option<EntryNumber> {
        self.change(|state| {
            if state.holds.is_unreachable {
                return None;
            }
            let number = state.table.add_hold(pool, client, Some(lasted));
            state.holds.channels.insert(number, HoldChannels::new(ending, endpoint));
            state.report_hold(number);
            Some(number)
        })
    }

    /// A client with a kept session is about to be closed, because its broker is being emptied. It
    /// has `time` to come back.
    pub fn expect_session(
        &self,
        keys: ClientKeys,
        endpoint: EndpointId,
        connected_at: Instant,
        time: Duration,
    ) {
        self.change(|state| state.table.add_session(keys, endpoint, connected_at, now() + time));
    }

    /// The job with this tag is about to close a client, and wants to know whether it gets in
    /// again.
    pub fn expect_move(&self, job: u32, id: WillKey, connected_at: Instant) -> EntryNumber {
        self.change(|state| state.table.add_move(job, id, connected_at, now()))
    }

    /// What has become of the clients that jobs have moved, since the last call.
    pub fn take_moves(&self) -> Vec<MoveOutcome> {
        self.state.lock().table.take_moves()
    }

    /// Whether this process or another one waits for any client.
    pub fn is_any(&self) -> bool {
        self.has_own.load(Relaxed) || self.has_holders.load(Relaxed)
    }

    /// Reports a connection that began `at` to the holds of its client id, wherever they are.
    pub fn report(&self, comeback: Comeback, at: Instant) -> PendingRelease {
        self.report_from(ComebackSource::Here, comeback, at)
    }

    pub(super) fn report_from(
        &self,
        source: ComebackSource,
        comeback: Comeback,
        at: Instant,
    ) -> PendingRelease {
        let Some(comeback) = comeback.by_id() else {
            return PendingRelease::default();
        };
        let mut release = self.report_here(comeback, at, source);
        release.of_members.extend(self.report_to_successor(comeback, at));
        for holder in self.holders.load().iter().filter(|holder| holder.is_concerned(&comeback)) {
            release.of_members.push(self.report_to(holder, comeback, at));
        }
        release
    }

    /// Reports the verdict on a client whose will is cancelled. That only settles counts, so
    /// members get many in one query.
    pub fn report_settled(&self, comeback: Comeback, at: Instant) {
        let Some(comeback) = comeback.by_id() else {
            return;
        };
        drop(self.report_here(comeback, at, ComebackSource::Here));
        drop(self.report_to_successor(comeback, at));
        for holder in self.holders.load().iter().filter(|holder| holder.is_concerned(&comeback)) {
            // If the queue is full, the report is dropped. The holder asks for the client before it
            // publishes a will.
            self.to_members.try_send((holder.addr, HolderMessage::Later(comeback, at))).ok();
        }
    }

    /// Reports the topic of a connection that is being closed, if it has cancelled no will, because
    /// no last query will find it any more.
    ///
    /// This only ends a hold if the connection's first report was lost. A device that takes a new
    /// client id each time would then have two holds. Its next connection cancels one of them,
    /// and the other will would follow it.
    pub(in crate::goodbye) fn report_departure(
        &self,
        keys: ClientKeys,
        at: Instant,
        hold: Duration,
    ) {
        if let Some(mirror) = &self.state.lock().holds.mirror {
            return mirror(HoldNews::Departed { keys, connected_at: at, hold });
        }
        // A close may wait for its client for as long as a hold lasts afterwards.
        let oldest_hold = 2 * hold + lookup::PATIENCE;
        let comeback = Comeback { keys, stage: ComebackStage::Accepted }.by_topic();
        let Some(comeback) = comeback.filter(|_| now() < at + oldest_hold) else {
            return;
        };
        for holder in self.holders.load().iter().filter(|holder| holder.is_concerned(&comeback)) {
            if holder.is_responsive {
                drop(self.report_to(holder, comeback, at));
            } else {
                // Nobody waits for an unresponsive holder. If it only stalls, it finds the report
                // in its socket afterwards.
                self.to_members.try_send((holder.addr, HolderMessage::Later(comeback, at))).ok();
            }
        }
    }

    /// Waits for the result of [`Self::report`]. If no hold knew the client id, reports the will's
    /// topic to one holder after the other, because it ends one hold only. Cancel-safe; give it
    /// no more than [`super::RELEASE_TIMEOUT`] while a client waits.
    pub async fn complete(&self, release: &mut PendingRelease, comeback: Comeback, at: Instant) {
        self.complete_from(ComebackSource::Here, release, comeback, at).await;
    }

    pub(super) async fn complete_from(
        &self,
        source: ComebackSource,
        release: &mut PendingRelease,
        comeback: Comeback,
        at: Instant,
    ) {
        release.ended().await;
        let Some(comeback) = comeback.by_topic().filter(|_| !release.recognition.is_known) else {
            return;
        };
        *release = self.report_here(comeback, at, source);
        release.ended().await;
        if !release.recognition.is_known {
            release.of_members.extend(self.report_to_successor(comeback, at));
            release.ended().await;
        }
        for holder in self.holders.load_full().iter() {
            // A topic cancels only one will, so stop at a holder that knew it, or that has not
            // replied and may have. If the right holder is skipped, it finds the client when it
            // asks the members before publishing the will.
            if release.recognition.is_known || release.is_unanswered {
                break;
            }
            if holder.is_concerned(&comeback) {
                release.of_members.push(self.report_to(holder, comeback, at));
                release.ended().await;
            }
        }
    }

    /// Reports a client that a broker has accepted, without delaying it. Calls `on_known` if that
    /// has ended a hold.
    pub fn report_accepted(
        self: &Arc<Self>,
        keys: ClientKeys,
        at: Instant,
        on_known: impl FnOnce() + Send + 'static,
    ) {
        let comeback = Comeback { keys, stage: ComebackStage::Accepted };
        let mut release = self.report(comeback, at);
        if keys.topic.is_some() {
            let returns = Arc::clone(self);
            self.tasks.spawn_to_completion(async move {
                returns.complete(&mut release, comeback, at).await;
                if release.recognition.is_known {
                    on_known();
                }
            });
        }
    }

    fn report_to(
        &self,
        holder: &WillHolder,
        comeback: Comeback,
        at: Instant,
    ) -> oneshot::Receiver<Recognition> {
        let (reply, pending) = oneshot::channel();
        // If the queue is full, the client does not wait. The holder asks for it before it
        // publishes the will.
        let request = HolderMessage::Now(ComebackRequest { comeback, at, reply });
        self.to_members.try_send((holder.addr, request)).ok();
        pending
    }

    fn report_to_successor(
        &self,
        comeback: Comeback,
        at: Instant,
    ) -> Option<oneshot::Receiver<Recognition>> {
        let to_successor = self.state.lock().to_successor.clone()?;
        let (reply, pending) = oneshot::channel();
        to_successor.try_send(ComebackRequest { comeback, at, reply }).ok().map(|()| pending)
    }

    /// Applies a comeback to the holds of this process and its predecessor.
    pub(in crate::goodbye) fn report_here(
        &self,
        comeback: Comeback,
        at: Instant,
        source: ComebackSource,
    ) -> PendingRelease {
        if !self.has_own.load(Relaxed) {
            return PendingRelease::default();
        }
        let (mut pending, mut endings) = (Vec::new(), Vec::new());
        let (effects, to_predecessor) = self.change(|state| {
            // A report from elsewhere may be outdated: a refusal may be repeated for a long time,
            // while the client's next attempt is accepted. Only that of a waiting CONNECT is fresh,
            // unless this process has stalled.
            let is_waiting = comeback.stage == ComebackStage::Connecting;
            let is_fresh = matches!(source, ComebackSource::Here | ComebackSource::Predecessor)
                || is_waiting && !state.holds.stall.has_stalled(now());
            let effects = state.table.on_comeback(&comeback, at, is_fresh);
            for (number, ending) in &effects.ending {
                let Some(hold) = state.holds.channels.get_mut(number) else { continue };
                endings.extend(hold.ending.take().map(|sender| (sender, *ending)));
                pending.extend(hold.add_waiter());
            }
            for waiter in effects.superseded.iter().filter_map(|it| state.waiters.remove(it)) {
                waiter.send(()).ok();
            }
            let is_passed_on =
                effects.concerns_predecessor && source != ComebackSource::Predecessor;
            let to_predecessor = is_passed_on.then(|| state.to_predecessor.clone());
            (effects, to_predecessor.flatten())
        });
        for (sender, ending) in endings {
            // The connection may have ended since.
            sender.send(ending).ok();
        }
        if source != ComebackSource::LastQuery {
            effects.doubtful.into_iter().for_each(|number| self.doubt(number));
        }
        if let Some(to_predecessor) = to_predecessor {
            let (reply, ended) = oneshot::channel();
            // The queue is only full if the old process does not run.
            to_predecessor.try_send(ComebackRequest { comeback, at, reply }).ok();
            pending.push(ended);
        }
        PendingRelease { recognition: effects.recognition, pending, ..PendingRelease::default() }
    }

    /// Ends a hold with the will, unless another member has its client.
    pub(in crate::goodbye) fn doubt(&self, number: EntryNumber) {
        let mut state = self.state.lock();
        if state.holds.mirror.is_some() {
            // Only the instance can ask the members. It does so when the hold is over.
            if let Some(hold) = state.holds.channels.get_mut(&number) {
                hold.until = Some(now());
            }
            return state.report_hold(number);
        }
        state.holds.doubtful.push((number, now()));
        drop(state);
        self.signals.doubted.notify_one();
    }

    /// Ends a hold. Returns its pool, or `None` if it ends already.
    pub(in crate::goodbye) fn end_hold(
        &self,
        number: EntryNumber,
        ending: HoldEnding,
    ) -> Option<Arc<str>> {
        let mut state = self.state.lock();
        let pool = state.table.end(number, ending)?;
        let sender = state.holds.channels.get_mut(&number)?.ending.take()?;
        drop(state);
        sender.send(ending).ok().map(|()| pool)
    }

    /// No client that comes back would find this process any more. It publishes its wills before
    /// they are back, and holds no others.
    pub fn stop_holding(&self) {
        self.state.lock().holds.is_unreachable = true;
        let open: Vec<_> = self.state.lock().table.open_holds().collect();
        for number in open {
            self.end_hold(number, HoldEnding::Will);
        }
    }

    /// The clients with kept sessions that this process closed to empty this broker, and that are
    /// not back on any member.
    pub fn sessions_away(&self, endpoint: EndpointId) -> SessionsAway {
        self.state.lock().table.sessions_away(endpoint, now())
    }
}
