//! The old processes that work for this instance.

use crate::relay::keeper::KeeperSettings;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::{now, wall_ms};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::timeout;

/// A keeper that sends nothing for this long after a question is silent. Another member waits 1.5 s
/// for the instance's own answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// What each process of an instance passes on about a keeper. Its fields are its format in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeeperInfo {
    /// A later keeper has a higher one.
    pub number: u32,
    /// Its [`crate::relay::keeper::KEEPER_PROTOCOL`].
    pub protocol: u32,
    /// Its release.
    pub version: String,
    /// `None`: it runs in another container.
    pub pid: Option<u32>,
    /// When it was replaced, in Unix milliseconds.
    pub replaced_at_ms: u64,
    /// An operator wants its clients closed.
    pub is_retiring: bool,
    /// The rate that the operator has given for that.
    pub retire_rate: Option<u32>,
}

/// How far a keeper has come with this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeeperStage {
    /// Its socket has yet to arrive.
    Unlinked,
    /// It sends its records.
    Sending,
    /// Each of its joined connections is a record.
    Complete,
    /// Those that could move at once have moved.
    Swept,
    /// No further record will come.
    Settled,
}

/// A keeper at one moment.
#[derive(Clone, Debug)]
pub struct KeeperState {
    /// Who it is.
    pub info: KeeperInfo,
    /// How far it has come.
    pub stage: KeeperStage,
    /// Its records.
    pub records: usize,
    /// It has left a question unanswered, so it may not have read its orders either.
    pub is_silent: bool,
    /// Its resident memory at its last answer.
    pub resident_bytes: u64,
    /// What it has buffered for slow peers then.
    pub buffered_bytes: u64,
    pub(super) answered: u64,
    pub(super) heard_at: Instant,
}

/// The keepers of this instance. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Keepers(pub(super) Arc<SharedKeepers>);

#[derive(Debug, Default)]
pub(super) struct SharedKeepers {
    pub(super) all: Mutex<BTreeMap<u32, KeeperState>>,
    pub(super) changed: watch::Sender<()>,
    /// Counts the records that have come, or have turned into connections of this process.
    pub(super) arrivals: AtomicU64,
    pub(super) found_revoked: Notify,
    pub(super) commands: OnceLock<mpsc::UnboundedSender<Command>>,
    question: AtomicU64,
}

impl Keepers {
    /// Adds the keepers whose sockets the old process is going to pass on.
    pub fn expect(&self, keepers: Vec<KeeperInfo>) {
        // The socket may still have answers to the questions of earlier processes.
        self.0.question.store(wall_ms() << 12, Relaxed);
        let state = |info| KeeperState {
            info,
            stage: KeeperStage::Unlinked,
            records: 0,
            is_silent: false,
            resident_bytes: 0,
            buffered_bytes: 0,
            answered: 0,
            heard_at: now(),
        };
        self.0.all.lock().extend(keepers.into_iter().map(|info| (info.number, state(info))));
    }

    /// All keepers, the oldest first.
    pub fn all(&self) -> Vec<KeeperState> {
        self.0.all.lock().values().cloned().collect()
    }

    /// Signals each change of a keeper's stage or orders, and its end.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// Changes a keeper, if it has not ended.
    pub fn change(&self, number: u32, change: impl FnOnce(&mut KeeperState)) {
        self.0.all.lock().get_mut(&number).map(change);
        self.0.changed.send_replace(());
    }

    /// The keeper has ended.
    pub fn remove(&self, number: u32) {
        self.0.all.lock().remove(&number);
        self.0.changed.send_replace(());
    }

    /// A number that changes with each connection that reaches this process from a keeper. `None`:
    /// more are expected.
    pub fn arrivals(&self) -> Option<u64> {
        let is_settled = self.0.all.lock().values().all(|one| one.stage == KeeperStage::Settled);
        is_settled.then(|| self.0.arrivals.load(Relaxed))
    }

    /// Returns when a record has turned out to be revoked. Cancel-safe.
    pub async fn found_revoked(&self) {
        self.0.found_revoked.notified().await;
    }

    /// Serves a keeper on this socket. They come in the order of their numbers, so an older one
    /// that has none by now has ended.
    pub fn link(&self, number: u32, socket: OwnedFd) {
        self.send(Command::Forget { below: number });
        self.send(Command::Link(number, socket));
    }

    /// No further socket will come.
    pub fn end_links(&self) {
        self.send(Command::Forget { below: u32::MAX });
    }

    /// Gives all keepers the instance's settings.
    pub fn configure(&self, settings: KeeperSettings) {
        self.send(Command::Configure(settings));
    }

    /// Returns when each keeper has read its orders and has sent its news, or is silent.
    /// `with_traffic`: also the byte counters of the single connections. Cancel-safe.
    pub async fn ask(&self, with_traffic: bool) {
        if self.0.all.lock().is_empty() {
            return;
        }
        let (number, mut changes) = (self.next_question(), self.changes());
        if !self.send(Command::Ask { number, with_traffic }) {
            return;
        }
        let is_awaited = |one: &KeeperState| {
            !one.is_silent && (one.stage < KeeperStage::Complete || one.answered < number)
        };
        loop {
            let answered = async {
                while self.0.all.lock().values().any(is_awaited) {
                    drop(changes.changed().await);
                }
            };
            if timeout(PATIENCE, answered).await.is_ok() {
                return;
            }
            for one in self.0.all.lock().values_mut() {
                if is_awaited(one) && now() >= one.heard_at + PATIENCE {
                    one.is_silent = true;
                    self.0.changed.send_replace(());
                    tidegate_runtime::warn!(
                        pid = one.info.pid,
                        connections = one.records,
                        "an old process does not answer; its clients get their orders when it runs again"
                    );
                }
            }
        }
    }

    /// Drops all records without counting an end, and returns the sockets for the next process.
    pub async fn pass_on(&self) -> Vec<(u32, OwnedFd)> {
        let (reply, sockets) = oneshot::channel();
        self.send(Command::PassOn(reply));
        sockets.await.unwrap_or_default()
    }

    pub(super) fn next_question(&self) -> u64 {
        self.0.question.fetch_add(1, Relaxed) + 1
    }

    /// `false`: the thread does not run.
    pub(super) fn send(&self, command: Command) -> bool {
        self.0.commands.get().is_some_and(|commands| commands.send(command).is_ok())
    }
}

/// For the thread of the records.
#[derive(Debug)]
pub(super) enum Command {
    Link(u32, OwnedFd),
    Forget { below: u32 },
    Configure(KeeperSettings),
    Ask { number: u64, with_traffic: bool },
    PassOn(oneshot::Sender<Vec<(u32, OwnedFd)>>),
    Stop,
}
