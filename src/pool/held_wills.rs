//! Keeps the wills of clients that were disconnected on purpose from being published while they reconnect.
//!
//! A broker publishes a client's will when its connection ends without a DISCONNECT, and also when another connection takes over the
//! session. So after a planned close, the connection to the broker stays open for `goodbye.hold`. When the client is back, on any instance,
//! that connection first ends with a DISCONNECT, and only then the new CONNECT proceeds. If the client stays away, the connection just
//! ends, and the broker publishes the will.
//!
//! Workers add and release; the task of the pool keeps the connections alive and ends them. `app::held_wills` queries the other members.

use super::Slot;
use crate::clock::now;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::SendFlags;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tidegate_tier::members::will_filter::{CountedFilter, WillFilter};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use xxhash_rust::xxh3::Xxh3Default;

/// The longest that a CONNECT waits for the release of the client's former connection.
pub const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);

/// For the broker to read the DISCONNECT and close. Leaves the rest of [`RELEASE_TIMEOUT`] for the round trip between members.
const BROKER_CLOSE_TIMEOUT: Duration = Duration::from_millis(150);

/// A client has a second to leave after the goodbye, and its broker some more to read what the client sent.
const EXPECTED_FOR: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Connections per call that checks whether brokers have closed them.
const CHECKED_AT_ONCE: usize = 512;

/// Clients that wait for a release.
const WAITING_MAX: usize = 4096;

/// Most clients per request to other members.
const RELEASE_BATCH_MAX: usize = 128;

/// A hash of what a client has to have in common with the one whose will is held: client id, user name, password and the common name of its
/// certificate. With the password, an attacker cannot suppress a will with a CONNECT that the broker then refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WillKey(pub NonZeroU64);

impl WillKey {
    /// Of all that identifies a client, in order.
    pub fn of<const PARTS: usize>(parts: [Option<&[u8]>; PARTS]) -> Self {
        let mut hasher = Xxh3Default::new();
        for part in parts {
            // With its length, so that no two clients have the same text in different parts.
            let length = part.map_or(u64::MAX, |part| part.len() as u64);
            hasher.update(&length.to_le_bytes());
            hasher.update(part.unwrap_or_default());
        }
        Self(NonZeroU64::new(hasher.digest()).unwrap_or(NonZeroU64::MIN))
    }
}

/// A broker's connection without its client.
#[derive(Debug)]
pub struct HeldWill {
    /// The socket; non-blocking.
    pub socket: OwnedFd,
    /// All that can still be sent, encrypted and framed as the broker expects: as many PINGREQs as the hold needs, then a DISCONNECT and
    /// the end.
    pub messages: Box<[u8]>,
    /// How much of it was sent.
    pub sent: usize,
    /// Where in it the DISCONNECT begins.
    pub goodbye_at: usize,
    /// The number of PINGREQs before that, all of the same length.
    pub pings: usize,
    /// The time between two of them.
    pub keep_alive: Duration,
    /// When the connection ends without a DISCONNECT.
    pub until: Instant,
    /// The broker counts the connection as one, and so does the tier: a broker is not empty as long as it may publish a will.
    pub slot: Option<Slot>,
    /// The socket also counts towards the limit of connections of this instance, which follows from that of open files.
    pub permit: Option<BoxedPermit>,
}

/// A permit of the connection limit, released on drop.
pub type BoxedPermit = Box<dyn fmt::Debug + Send + Sync>;

#[derive(Debug)]
enum Entry {
    /// The client was sent a goodbye, and may be back before it has closed its former connection.
    Expected {
        until: Instant,
        waiting: Vec<DoneSender>,
    },
    Held {
        will: HeldWill,
        ping_at: Option<Instant>,
    },
}

/// Dropped when the client's CONNECT may proceed.
type DoneSender = oneshot::Sender<()>;

#[derive(Debug, Default)]
struct WillTable {
    entries: HashMap<WillKey, Entry>,
    filter: CountedFilter,
}

impl WillTable {
    fn insert(&mut self, key: WillKey, entry: Entry) -> (Option<Entry>, bool) {
        let before = self.entries.insert(key, entry);
        let filter_changed = before.is_none() && self.filter.add(key.0.get());
        (before, filter_changed)
    }

    fn remove(&mut self, key: WillKey) -> Option<Entry> {
        let entry = self.entries.remove(&key)?;
        self.filter.remove(key.0.get());
        Some(entry)
    }
}

/// The outcomes of held wills since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WillCounts {
    /// Held now.
    pub held: usize,
    /// The client came back in time, so the will was not published.
    pub released: u64,
    /// The client stayed away, so the broker published it.
    pub published: u64,
    /// The broker ended the connection first.
    pub lost: u64,
}

/// A request to other members to release a client's will.
#[derive(Debug)]
pub struct ReleaseRequest {
    /// The client.
    pub key: WillKey,
    _done: DoneSender,
}

/// The held wills of one pool, see the module.
#[derive(Debug)]
pub struct HeldWills {
    table: Mutex<WillTable>,
    /// Members that hold wills.
    elsewhere: ArcSwap<Vec<(SocketAddr, WillFilter)>>,
    /// Whether this instance or another one holds any: if not, a CONNECT checks nothing else.
    is_any: AtomicBool,
    to_release: WorkQueue<(HeldWill, DoneSender)>,
    to_request: WorkQueue<ReleaseRequest>,
    begun: Notify,
    released: AtomicU64,
    published: AtomicU64,
    lost: AtomicU64,
}

#[derive(Debug)]
struct WorkQueue<T> {
    to: mpsc::Sender<T>,
    /// Taken by the task that processes the queue.
    from: Mutex<Option<mpsc::Receiver<T>>>,
}

impl<T> Default for WorkQueue<T> {
    fn default() -> Self {
        let (to, from) = mpsc::channel(WAITING_MAX);
        Self { to, from: Mutex::new(Some(from)) }
    }
}

impl Default for HeldWills {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            elsewhere: ArcSwap::default(),
            is_any: AtomicBool::new(false),
            to_release: WorkQueue::default(),
            to_request: WorkQueue::default(),
            begun: Notify::new(),
            released: AtomicU64::new(0),
            published: AtomicU64::new(0),
            lost: AtomicU64::new(0),
        }
    }
}

impl HeldWills {
    /// The client is being sent a goodbye: from now on, its next CONNECT waits until [`Self::hold`] or [`Self::forget`]. `true`: the other
    /// members have to learn of it.
    pub fn expect(&self, key: WillKey) -> bool {
        let until = now() + EXPECTED_FOR;
        let mut table = self.table.lock();
        let (before, filter_changed) =
            table.insert(key, Entry::Expected { until, waiting: Vec::new() });
        self.is_any.store(true, Relaxed);
        drop(table);
        // Of two connections with one client id, the broker has closed the former.
        drop(before);
        self.begun.notify_one();
        filter_changed
    }

    /// Nothing has to be held: the client has sent a DISCONNECT, or the connection has ended.
    pub fn forget(&self, key: WillKey) {
        let mut table = self.table.lock();
        if let Some(Entry::Expected { .. }) = table.entries.get(&key) {
            table.remove(key);
        }
    }

    /// The client has left. Holds the connection, or ends it at once if the client is back already.
    pub fn hold(&self, key: WillKey, will: HeldWill) {
        let mut table = self.table.lock();
        if let Some(Entry::Expected { waiting, .. }) = table.entries.get_mut(&key)
            && let Some(done) = waiting.pop()
        {
            table.remove(key);
            drop(table);
            return self.end(will, done);
        }
        // At once, because the last packet of the client may be as old as its keep-alive.
        let ping_at = (will.pings > 0).then(now);
        let (before, _) = table.insert(key, Entry::Held { will, ping_at });
        self.is_any.store(true, Relaxed);
        drop(table);
        drop(before);
        self.begun.notify_one();
    }

    fn end(&self, will: HeldWill, done: DoneSender) {
        self.released.fetch_add(1, Relaxed);
        if let Err(error) = self.to_release.to.try_send((will, done)) {
            let (will, _done) = error.into_inner();
            // The task is busy, or the process is about to end.
            will.send(will.messages.len());
        }
    }

    /// Whether this instance or another one holds any will.
    pub fn is_any(&self) -> bool {
        self.is_any.load(Relaxed)
    }

    /// A client with this key has sent a CONNECT. Returns when its former connection has ended, wherever it is held. Cancel-safe; give it
    /// no more than [`RELEASE_TIMEOUT`].
    pub async fn release(&self, key: WillKey) {
        let here = self.release_here(key);
        let holders = self.elsewhere.load();
        let is_elsewhere = holders.iter().any(|(_, wills)| wills.may_hold(key.0.get()));
        drop(holders);
        let elsewhere = is_elsewhere.then(|| {
            let (done, ended) = oneshot::channel();
            // If the queue is full, the client does not wait.
            self.to_request.to.try_send(ReleaseRequest { key, _done: done }).ok();
            ended
        });
        for ended in [here, elsewhere].into_iter().flatten() {
            // The other end is dropped, never used.
            ended.await.ok();
        }
    }

    /// The same for this instance alone. `None`: nothing is held here.
    pub fn release_here(&self, key: WillKey) -> Option<oneshot::Receiver<()>> {
        let mut table = self.table.lock();
        let (done, ended) = oneshot::channel();
        if let Entry::Expected { waiting, .. } = table.entries.get_mut(&key)? {
            waiting.push(done);
        } else if let Some(Entry::Held { will, .. }) = table.remove(key) {
            drop(table);
            self.end(will, done);
        }
        Some(ended)
    }

    /// Applies the filters of the members that hold wills.
    pub fn apply_filters(&self, elsewhere: Vec<(SocketAddr, WillFilter)>) {
        if elsewhere.is_empty() && self.elsewhere.load().is_empty() {
            return;
        }
        let table = self.table.lock();
        self.is_any.store(!elsewhere.is_empty() || !table.entries.is_empty(), Relaxed);
        self.elsewhere.store(Arc::new(elsewhere));
    }

    /// The filter to report to the other members.
    pub fn filter(&self) -> WillFilter {
        if self.is_any.load(Relaxed) {
            self.table.lock().filter.filter()
        } else {
            WillFilter::default()
        }
    }

    /// Takes up to `max` of them for another process. Until [`Self::forget`] or [`Self::hold`], they count as held here.
    pub fn take_some(&self, max: usize) -> Vec<(WillKey, HeldWill)> {
        let mut table = self.table.lock();
        let held =
            table.entries.iter_mut().filter(|(_, entry)| matches!(entry, Entry::Held { .. }));
        let until = now() + EXPECTED_FOR;
        let taken = held.take(max).filter_map(|(key, entry)| {
            let expected = Entry::Expected { until, waiting: Vec::new() };
            match std::mem::replace(entry, expected) {
                Entry::Held { will, .. } => Some((*key, will)),
                Entry::Expected { .. } => None,
            }
        });
        taken.collect()
    }

    /// For how much longer this client's will is held here.
    pub fn held_for(&self, key: WillKey) -> Option<Duration> {
        match self.table.lock().entries.get(&key)? {
            Entry::Held { will, .. } => Some(will.until.saturating_duration_since(now())),
            Entry::Expected { .. } => None,
        }
    }

    /// The counters.
    pub fn counts(&self) -> WillCounts {
        WillCounts {
            held: self.table.lock().entries.len(),
            released: self.released.load(Relaxed),
            published: self.published.load(Relaxed),
            lost: self.lost.load(Relaxed),
        }
    }

    /// The release requests for other members, with their addresses. Only one task may call this. Cancel-safe.
    pub async fn release_requests(
        &self,
        receiver: &mut ReleaseReceiver,
    ) -> (Vec<SocketAddr>, Vec<ReleaseRequest>) {
        let queue = receiver.0.get_or_insert_with(|| {
            let taken = self.to_request.from.lock().take();
            taken.unwrap_or_else(|| mpsc::channel(1).1)
        });
        let mut requests = Vec::new();
        if queue.recv_many(&mut requests, RELEASE_BATCH_MAX).await == 0 {
            std::future::pending::<()>().await;
        }
        let holders = self.elsewhere.load();
        let may_hold = |wills: &WillFilter| {
            requests.iter().any(|request: &ReleaseRequest| wills.may_hold(request.key.0.get()))
        };
        let to = holders.iter().filter(|(_, wills)| may_hold(wills)).map(|(addr, _)| *addr);
        (to.collect(), requests)
    }

    /// Keeps the held connections alive, and ends them in time. Runs until it is cancelled.
    pub(super) async fn run(&self, pool: &str, changed: &Notify) {
        let Some(mut to_release) = self.to_release.from.lock().take() else {
            return;
        };
        let _at_the_end = EndAll(self);
        let mut goodbyes = JoinSet::new();
        let mut check_at = tokio::time::Instant::now();
        loop {
            let is_idle = !self.update_is_any();
            tokio::select! {
                Some((will, done)) = to_release.recv() => {
                    goodbyes.spawn(send_disconnect(will, done));
                }
                Some(_) = goodbyes.join_next() => {}
                () = self.begun.notified(), if is_idle => {}
                () = tokio::time::sleep_until(check_at), if !is_idle => {
                    check_at = tokio::time::Instant::now() + POLL_INTERVAL;
                    let before = self.filter();
                    let published = self.published.load(Relaxed);
                    self.check(now());
                    let wills = self.published.load(Relaxed) - published;
                    if wills > 0 {
                        tracing::info!(pool, wills, "clients did not come back, so the brokers publish their wills");
                    }
                    if self.filter() != before {
                        changed.notify_one();
                    }
                }
            }
        }
    }

    /// Returns whether this instance holds any.
    fn update_is_any(&self) -> bool {
        let table = self.table.lock();
        let is_any = !table.entries.is_empty();
        self.is_any.store(is_any || !self.elsewhere.load().is_empty(), Relaxed);
        is_any
    }

    fn check(&self, now: Instant) {
        let mut table = self.table.lock();
        let mut over = Vec::new();
        for (key, entry) in &mut table.entries {
            match entry {
                Entry::Expected { until, .. } => {
                    if now >= *until {
                        over.push((*key, None));
                    }
                }
                Entry::Held { will, ping_at } => {
                    if now >= will.until {
                        over.push((*key, Some(&self.published)));
                    } else if ping_at.is_some_and(|at| now >= at) {
                        *ping_at = Some(now + will.keep_alive);
                        will.sent += will.ping();
                    }
                }
            }
        }
        let held = table.entries.iter().filter_map(|(key, entry)| match entry {
            Entry::Held { will, .. } => Some((*key, will)),
            Entry::Expected { .. } => None,
        });
        let held: Vec<_> = held.collect();
        for part in held.chunks(CHECKED_AT_ONCE) {
            let closed = closed_by_brokers(part).into_iter();
            over.extend(closed.map(|key| (key, Some(&self.lost))));
        }
        drop(held);
        let mut ended = Vec::new();
        for (key, count) in over {
            // One that is both over and closed is counted once.
            if let Some(entry) = table.remove(key) {
                if let Some(count) = count {
                    count.fetch_add(1, Relaxed);
                }
                ended.push(entry);
            }
        }
        drop(table);
        // Closes the sockets.
        drop(ended);
    }
}

/// When the pool ends, its brokers have to publish the wills. The slots would also keep the pool in memory.
struct EndAll<'a>(&'a HeldWills);

impl Drop for EndAll<'_> {
    fn drop(&mut self) {
        let entries = std::mem::take(&mut self.0.table.lock().entries);
        drop(entries);
    }
}

/// The caller's end of the queue for [`HeldWills::release_requests`].
#[derive(Debug, Default)]
pub struct ReleaseReceiver(Option<mpsc::Receiver<ReleaseRequest>>);

impl HeldWill {
    /// Sends a PINGREQ. Returns how many bytes the socket took: a part of one is completed later.
    fn ping(&self) -> usize {
        let ping_bytes = self.goodbye_at.checked_div(self.pings).unwrap_or(0).max(1);
        let end = (self.sent / ping_bytes + 1) * ping_bytes;
        if end <= self.goodbye_at { self.send(end) } else { 0 }
    }

    /// Sends the messages up to this byte without waiting.
    fn send(&self, to: usize) -> usize {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        let part = self.messages.get(self.sent..to).unwrap_or_default();
        // After an error, the broker has ended the connection, which the next check detects.
        rustix::net::send(&self.socket, part, flags).unwrap_or(0)
    }
}

/// The clients whose brokers have ended the connection.
fn closed_by_brokers(held: &[(WillKey, &HeldWill)]) -> Vec<WillKey> {
    let polled = held.iter().map(|(_, will)| PollFd::new(&will.socket, PollFlags::RDHUP));
    let mut polled: Vec<_> = polled.collect();
    if rustix::event::poll(&mut polled, Some(&Timespec::default())).unwrap_or(0) == 0 {
        return Vec::new();
    }
    let gone = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
    let closed = held.iter().zip(&polled).filter(|(_, one)| one.revents().intersects(gone));
    closed.map(|((key, _), _)| *key).collect()
}

/// Sends what is left of the messages, and waits until the broker closes: then it has read the DISCONNECT.
async fn send_disconnect(will: HeldWill, done: DoneSender) {
    let HeldWill { socket, messages, sent, slot, .. } = will;
    let Ok(mut stream) = TcpStream::from_std(std::net::TcpStream::from(socket)) else {
        return;
    };
    let ending = async {
        stream.write_all(messages.get(sent..).unwrap_or_default()).await?;
        stream.shutdown().await?;
        // What the broker has sent meanwhile is read, because closing with unread input would cut off the DISCONNECT.
        let mut unread = vec![0; 16 * 1024];
        while stream.read(&mut unread).await? > 0 {}
        std::io::Result::Ok(())
    };
    // After an error or a timeout, the broker ends the session in its own way.
    drop(timeout(BROKER_CLOSE_TIMEOUT, ending).await);
    // Before the client gets a broker.
    drop(slot);
    drop(done);
}
