//! Ends the holds of clients that stay away.
//!
//! A comeback can be lost, or reach a member that does not know the holder. So the members are
//! asked for a client before its will is published.
//!
//! A member that does not answer delays the will by about 6 s. A shutdown waits for that, too,
//! within `drain.timeout`.

use super::Holds;
use crate::goodbye::Returns;
use crate::goodbye::returns::{BACKLOG_TIME, ComebackSource, FoundClient, lookup};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::wills::table::EntryNumber;
use tidegate_tier::wills::{HoldEnding, WillKey};
use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until};

/// Operators filter the log by this target.
const LOG_TARGET: &str = "tidegate::wills::expiry";

/// The interval of [`watch`] while wills are held.
const TICK: Duration = Duration::from_millis(50);

/// Most holds that end in one tick to make room for clients.
const YIELDED_MAX: usize = 64;

/// Each query makes the members visit all their connections, so there is a pause before one that is
/// not full.
const QUERY_PAUSE: Duration = Duration::from_millis(250);

/// Queries that wait for replies at a time.
const QUERIES_MAX: usize = 8;

/// Decides how many holds end to make room for clients that wait for the instance's limit.
#[derive(Debug, Default)]
struct RoomMaker {
    /// The holds that are left if none ends for another reason; `None`: no client was waiting.
    expected: Option<usize>,
    yielded: usize,
}

impl RoomMaker {
    /// The number of holds to end in this tick. It is zero while holds end by themselves, because
    /// clients that come back free their own places. Otherwise it doubles with each tick, because
    /// the number of waiting clients is unknown.
    fn tick(&mut self, has_waiting_client: bool, held: usize) -> usize {
        let is_stuck = has_waiting_client && self.expected.is_some_and(|expected| held >= expected);
        self.yielded = if is_stuck { (self.yielded * 2).clamp(1, YIELDED_MAX) } else { 0 };
        self.expected = has_waiting_client.then(|| held.saturating_sub(self.yielded));
        self.yielded
    }
}

/// Watches for stalls, and makes room for clients. Sleeps while no will is held.
pub(super) async fn watch(holds: Arc<Holds>, has_waiting_client: impl Fn() -> bool) {
    let returns = &holds.returns;
    let (mut room, mut was_giving_way) = (RoomMaker::default(), false);
    loop {
        let is_giving_way = holds.share() < 1.0;
        if is_giving_way && !was_giving_way {
            tidegate_runtime::warn!(
                target: LOG_TARGET,
                "the instances report returning clients too late to cancel their wills: a stop holds fewer wills, and other planned closes slow down; check their CPU and the network between them"
            );
        }
        was_giving_way = is_giving_way;
        let held = holds.held();
        let is_holding = held > 0;
        returns.state.lock().holds.stall.tick(is_holding, now());
        let count = room.tick(is_holding && has_waiting_client(), held);
        let oldest: Vec<_> = returns.state.lock().table.open_holds().take(count).collect();
        for number in oldest {
            returns.end_hold(number, HoldEnding::Will);
        }
        if is_holding {
            sleep(TICK).await;
        } else {
            holds.began.notified().await;
        }
    }
}

/// Ends the holds whose time is over. The members are first asked for the clients, and the will is
/// published unless one of them has a connection that cancels it. Up to 10 000 a second.
pub(super) async fn publish_doubtful(returns: Arc<Returns>) {
    let queries = Arc::new(Semaphore::new(QUERIES_MAX));
    while let Ok(place) = Arc::clone(&queries).acquire_owned().await {
        while returns.state.lock().holds.doubtful.is_empty() {
            returns.signals.doubted.notified().await;
        }
        // After a stall, first let the comebacks arrive that have queued meanwhile or are being
        // repeated, or the wills of clients that are back would be published.
        let has_stalled = returns.state.lock().holds.stall.has_stalled(now());
        sleep(if has_stalled { BACKLOG_TIME } else { TICK }).await;
        let (due_at, numbers, left) = {
            let doubtful = &mut returns.state.lock().holds.doubtful;
            let due_at = doubtful[0].1;
            let taken = doubtful.drain(..doubtful.len().min(lookup::CLIENTS_MAX));
            (due_at, taken.map(|(number, _)| number).collect(), doubtful.len())
        };
        let own = Arc::clone(&returns);
        returns.tasks.spawn(async move {
            end_doubtful(&own, numbers, has_stalled, |keys| {
                lookup::find_clients(&own.membership, keys, due_at)
            })
            .await;
            drop(place);
        });
        if left < lookup::CLIENTS_MAX {
            sleep(QUERY_PAUSE).await;
        }
    }
}

/// Ends these holds. `has_stalled`: they have waited for a stall already. `find_clients` asks the
/// members.
async fn end_doubtful<F: Future<Output = Vec<FoundClient>>>(
    returns: &Returns,
    numbers: Vec<EntryNumber>,
    has_stalled: bool,
    mut find_clients: impl FnMut(Vec<(WillKey, Instant)>) -> F,
) {
    let (mut clients, mut topics) = (Vec::new(), HashSet::new());
    for number in &numbers {
        let [id, topic] = returns.state.lock().table.keys_of(*number);
        clients.extend(id.into_iter().chain(topic));
        topics.extend(topic.map(|(key, _)| key));
    }
    let mut connected = find_clients(clients.clone()).await;
    // If this process stalled during the query, the replies may be outdated, so ask again. Do that
    // only once, so that a starved process still publishes wills.
    if !has_stalled && returns.state.lock().holds.stall.has_stalled(now()) {
        sleep(BACKLOG_TIME).await;
        let again = find_clients(clients).await;
        // A connection that is reported twice would end two holds with its topic.
        connected.retain(|found| !topics.contains(&found.key()));
        connected.extend(again);
    }
    // Apply the matches by client id first. A match by topic cancels only one will, and must not be
    // spent on a hold that a client id ends anyway.
    connected.sort_by_key(|found| topics.contains(&found.key()));
    for found in connected {
        let aged = found.comeback(|key| topics.contains(&key));
        drop(returns.report_here(aged.0, aged.at(), ComebackSource::LastQuery));
    }
    // A will that left now could reach the broker just after the client that is connecting.
    let with_time = |number| (returns.state.lock().table.verdict_due_at(number), number);
    let mut ending: Vec<_> = numbers.into_iter().map(with_time).collect();
    ending.sort_unstable();
    let mut published = BTreeMap::new();
    for (due_at, number) in ending {
        if let Some(due_at) = due_at {
            sleep_until(due_at.into()).await;
        }
        // If a new process has taken over meanwhile, no member was asked. That one asks again.
        if !returns.has_serving_successor()
            && let Some(pool) = returns.end_hold(number, HoldEnding::Will)
        {
            *published.entry(pool).or_insert(0_u64) += 1;
        }
    }
    for (pool, wills) in published {
        tidegate_runtime::info!(
            target: LOG_TARGET,
            pool = &*pool,
            wills,
            "clients did not come back, so the brokers publish their wills"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};
    use tidegate_runtime::tasks::Tasks;
    use tidegate_tier::wills::{ClientKeys, ClosedClient};
    use tokio::time::advance;

    const STALL: Duration = Duration::from_secs(3);

    /// How a doubtful hold ends, and after how many queries. For each query: whether the process
    /// stalls during it, and whether a member has the client.
    async fn ending_after(queries: &[(bool, bool)]) -> (Poll<HoldEnding>, usize) {
        let returns = Returns::spawn(Arc::new(|_| {}), &Tasks::default());
        let holds = Arc::new(Holds::new(Arc::clone(&returns)));
        let keys = ClientKeys { id: WillKey::of_id("meter"), ..ClientKeys::default() };
        let client = ClosedClient { keys, is_retained: false, has_delay: false };
        let mut ticket = holds
            .expect(
                "pool",
                client,
                now(),
                STALL,
                "10.0.0.1:1883".parse::<std::net::SocketAddr>().unwrap().into(),
            )
            .unwrap();
        let mut asked = 0;
        let find_clients = |keys: Vec<(WillKey, Instant)>| {
            let (stalls, is_back) = queries[asked];
            asked += 1;
            async move {
                // Unlike a sleep, this skips the ticks of `watch`.
                advance(if stalls { STALL } else { Duration::ZERO }).await;
                keys.into_iter()
                    .map(|(key, _)| FoundClient(key, None, 0))
                    .filter(|_| is_back)
                    .collect()
            }
        };
        tokio::select! {
            biased;
            () = watch(Arc::clone(&holds), || false) => {}
            () = end_doubtful(&returns, vec![ticket.number], false, find_clients) => {}
        }
        (ticket.poll_ending(&mut Context::from_waker(Waker::noop())), asked)
    }

    #[tokio::test(start_paused = true)]
    async fn no_will_is_published_on_replies_from_before_a_stall() {
        let ending = ending_after(&[(true, false), (false, true)]).await;
        assert_eq!(ending, (Poll::Ready(HoldEnding::Disconnect), 2));
    }

    #[tokio::test(start_paused = true)]
    async fn members_are_asked_again_only_after_a_stall_and_only_once() {
        let will = Poll::Ready(HoldEnding::Will);
        assert_eq!(ending_after(&[(false, false); 3]).await, (will, 1));
        assert_eq!(ending_after(&[(true, false); 3]).await, (will, 2));
    }

    #[test]
    fn holds_make_room_only_for_clients_that_keep_waiting_while_none_ends() {
        let mut room = RoomMaker::default();
        let ticks =
            [(false, 20), (true, 20), (true, 20), (true, 19), (true, 15), (true, 15), (false, 14)];
        assert_eq!(
            ticks.map(|(is_waiting, held)| room.tick(is_waiting, held)),
            [0, 0, 1, 2, 0, 1, 0]
        );
    }
}
