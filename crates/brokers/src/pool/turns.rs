//! Clients that wait for capacity at the endpoint chosen for them, because it has too many
//! unanswered CONNECTs. The queues and their rules are in `tidegate_tier::balance`; this notifies
//! the clients.

use super::claims::ClaimedPick;
use super::{Pool, Slot};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_tier::balance::{Pick, Ticket, Turn};
use tidegate_tier::endpoint::EndpointId;
use tokio::sync::Notify;

/// How often the queues are checked for changes by time alone: the tokens of `join_rate`.
const TICK: Duration = Duration::from_millis(5);

/// What a client gets from a pick.
#[derive(Debug)]
pub enum PickOutcome {
    /// The client may connect.
    Now(Slot, EndpointId),
    /// The client waits for its turn at the endpoint.
    Queued(QueuedPick),
    /// The client waits for a claim, and has no endpoint yet.
    Claimed(ClaimedPick),
}

#[derive(Default)]
pub(super) struct Turns {
    /// The signals of the waiting clients. Locked while the picker is locked, never the other way
    /// round.
    waiting: Mutex<HashMap<Ticket, Arc<TurnSignal>>>,
    count: AtomicU32,
    work: Notify,
}

/// Notifies a client of its turn. `turn` is set while the picker is locked, so that a client that
/// leaves knows how it is counted.
#[derive(Debug, Default)]
struct TurnSignal {
    turn: OnceLock<Turn>,
    notify: Notify,
}

/// A client's position in the queue, which it leaves when this is dropped.
#[derive(Debug)]
pub struct QueuedPick {
    pool: Arc<Pool>,
    picked: Pick,
    ticket: Ticket,
    signal: Arc<TurnSignal>,
    /// The wait is over, and a [`Slot`] counts the connection from now on, so dropping this
    /// releases nothing.
    is_over: bool,
}

impl PickOutcome {
    /// Turns a pick into a slot or a place in the queue. Call it while the picker is still locked,
    /// or the client's turn could come before it waits for it.
    pub(super) fn new(pool: &Arc<Pool>, picked: Pick) -> Self {
        let pool = Arc::clone(pool);
        let Some(ticket) = picked.ticket else {
            return Self::Now(Slot::new(pool, &picked), picked.endpoint);
        };
        let signal = Arc::<TurnSignal>::default();
        let turns = &pool.turns;
        turns.waiting.lock().insert(ticket, Arc::clone(&signal));
        turns.count.fetch_add(1, Relaxed);
        turns.work.notify_one();
        Self::Queued(QueuedPick { pool, picked, ticket, signal, is_over: false })
    }

    /// Waits for the client's turn, or for the answer to its claim. `None`: the endpoints have
    /// changed meanwhile, so it has to pick again. Cancel-safe: the counts are corrected.
    /// `sleep_until` is the caller's timer, because relays have no runtime.
    pub async fn advance<S: Future<Output = ()>>(
        self,
        pool: &Arc<Pool>,
        sleep_until: impl Fn(tokio::time::Instant) -> S,
    ) -> Option<Self> {
        match self {
            Self::Now(..) => Some(self),
            Self::Queued(queued) => (queued.turn().await == Turn::Connect).then(|| queued.begin()),
            Self::Claimed(claimed) => claimed.result(pool, &sleep_until).await.ok(),
        }
    }
}

impl QueuedPick {
    async fn turn(&self) -> Turn {
        loop {
            if let Some(turn) = self.signal.turn.get() {
                return *turn;
            }
            self.signal.notify.notified().await;
        }
    }

    fn begin(mut self) -> PickOutcome {
        self.is_over = true;
        PickOutcome::Now(Slot::new(Arc::clone(&self.pool), &self.picked), self.picked.endpoint)
    }
}

impl Drop for QueuedPick {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let mut picker = self.pool.picker.lock();
        let emptied = if self.signal.turn.get() == Some(&Turn::Connect) {
            picker.release(self.picked.key, true)
        } else {
            let turns = &self.pool.turns;
            if turns.waiting.lock().remove(&self.ticket).is_some() {
                turns.count.fetch_sub(1, Relaxed);
            }
            picker.leave(self.picked.key, self.ticket)
        };
        drop(picker);
        self.pool.freed(emptied);
    }
}

impl Pool {
    /// How many clients wait at backed-up brokers, in the queue or for their CONNACK. A broker is
    /// backed up if it has a `pending_max`, the limit of unanswered CONNECTs, and clients have been
    /// queuing for it for at least a second.
    pub fn awaiting_logins(&self) -> u32 {
        self.picker.lock().awaiting_logins(now())
    }

    /// Clients that the brokers answer each second.
    pub fn answer_rate(&self) -> u64 {
        self.picker.lock().answer_rate(now())
    }

    /// Notifies the clients whose turn it is. Must be called after every change that may free
    /// capacity.
    pub(super) fn wake_next(&self) {
        let turns = &self.turns;
        if turns.count.load(Relaxed) == 0 {
            return;
        }
        let now = now();
        let mut ready = Vec::new();
        let mut picker = self.picker.lock();
        picker.serve(now, &mut ready);
        let mut waiting = turns.waiting.lock();
        let signals = ready.into_iter().filter_map(|(ticket, turn)| {
            let signal = waiting.remove(&ticket)?;
            turns.count.fetch_sub(1, Relaxed);
            // No other thread sets it, because the ticket was in the map.
            signal.turn.set(turn).ok()?;
            Some(signal)
        });
        let signals: Vec<Arc<TurnSignal>> = signals.collect();
        drop((waiting, picker));
        for signal in signals {
            signal.notify.notify_one();
        }
    }

    /// Notifies clients whose turn comes with time, for ever.
    pub(super) async fn run_turns(&self) {
        let turns = &self.turns;
        loop {
            turns.work.notified().await;
            while turns.count.load(Relaxed) > 0 {
                tokio::time::sleep(TICK).await;
                self.wake_next();
            }
        }
    }
}
