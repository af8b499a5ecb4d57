//! The holds of an old process. It keeps the broker's socket and reports what happens there. Its
//! instance has a ticket for each, and decides how it ends, because only that reaches the members.

use super::{HoldTicket, Holds};
use crate::goodbye::returns::{HoldNews, ReturnState};
use crate::lossless_queue;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::Slot;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::wills::HoldEnding;
use tidegate_tier::wills::table::{AwaitedSession, EntryNumber, HoldOutcome, RunningHold};
use tokio::sync::mpsc;
use tokio::time::sleep_until;

impl ReturnState {
    /// Passes on news about a hold of this process, if its instance mirrors it.
    pub(in crate::goodbye) fn report(&self, number: EntryNumber, news: HoldNews) {
        if let Some(mirror) = &self.holds.mirror
            && self.holds.channels.get(&number).is_some_and(|hold| hold.endpoint.is_some())
        {
            mirror(news);
        }
    }

    pub(in crate::goodbye) fn report_hold(&self, number: EntryNumber) {
        if let Some(mirror) = &self.holds.mirror
            && let Some(channels) = self.holds.channels.get(&number)
            && let Some((hold, endpoint)) = self.table.running_hold(number).zip(channels.endpoint)
        {
            mirror(HoldNews::Running { number, hold, endpoint, until: channels.until });
        }
    }
}

impl Holds {
    /// From now on, the instance decides about the holds of this process. `report` gets those that
    /// run and the awaited sessions, and then each change. It must not block.
    pub fn report_to(&self, report: impl Fn(HoldNews) + Send + Sync + 'static) {
        self.returns.change(|state| {
            state.table.take_sessions().into_iter().map(HoldNews::Session).for_each(&report);
            state.holds.mirror = Some(Box::new(report));
            state.holds.channels.keys().for_each(|number| state.report_hold(*number));
        });
    }

    /// Whether [`Self::report_to`] was called.
    pub fn is_mirrored(&self) -> bool {
        self.returns.state.lock().holds.mirror.is_some()
    }

    /// Ends a hold as the instance has decided.
    pub fn end(&self, number: EntryNumber, ending: HoldEnding) {
        self.returns.end_hold(number, ending);
    }
}

type EndOrders = Arc<dyn Fn(EntryNumber, HoldEnding) + Send + Sync>;

/// The instance's tickets for the holds of one old process. Dropping it withdraws them uncounted,
/// for the next process.
pub struct HoldMirror {
    holds: Arc<Holds>,
    order: EndOrders,
    followed: BTreeMap<EntryNumber, mpsc::UnboundedSender<HoldNews>>,
}

impl HoldMirror {
    /// `order` has to bring a decision to [`Holds::end`] in the old process.
    pub fn new(
        holds: Arc<Holds>,
        order: impl Fn(EntryNumber, HoldEnding) + Send + Sync + 'static,
    ) -> Self {
        Self { holds, order: Arc::new(order), followed: BTreeMap::new() }
    }

    /// `slot` counts a new hold at its pool and broker.
    pub fn apply(&mut self, news: HoldNews, slot: impl FnOnce(&str, EndpointId) -> Option<Slot>) {
        let returns = &self.holds.returns;
        let number = match news {
            HoldNews::Departed { keys, connected_at, hold } => {
                return returns.report_departure(keys, connected_at, hold);
            }
            HoldNews::Session(AwaitedSession { keys, endpoint, connected_at, due_at }) => {
                return returns
                    .change(|state| state.table.add_session(keys, endpoint, connected_at, due_at));
            }
            HoldNews::Running { number, .. }
            | HoldNews::Closing(number)
            | HoldNews::Ended(number, _) => number,
        };
        if let HoldNews::Running { hold: RunningHold { pool, client, lasted }, endpoint, .. } =
            &news
            && !self.followed.contains_key(&number)
            && let Some(ticket) =
                self.holds.enter(pool, *client, lasted.clone(), Duration::ZERO, None)
        {
            let (sender, receiver) = lossless_queue();
            let order = Arc::clone(&self.order);
            let order = move |ending| order(number, ending);
            returns.tasks.spawn_to_completion(follow(
                ticket,
                slot(pool, *endpoint),
                receiver,
                order,
            ));
            self.followed.insert(number, sender);
        }
        let has_ended = matches!(news, HoldNews::Ended(..));
        self.followed.get(&number).and_then(|hold| hold.send(news).ok());
        if has_ended {
            self.followed.remove(&number);
        }
    }

    /// The old process has ended, so the brokers publish the wills.
    pub fn publish_all(&mut self) {
        for (number, hold) in std::mem::take(&mut self.followed) {
            hold.send(HoldNews::Ended(number, Some(HoldOutcome::Published))).ok();
        }
    }
}

async fn follow(
    mut ticket: HoldTicket,
    mut slot: Option<Slot>,
    mut news: mpsc::UnboundedReceiver<HoldNews>,
    order: impl Fn(HoldEnding),
) {
    let (mut expires_at, mut is_decided) = (None::<Instant>, false);
    ticket.outcome = loop {
        let expiry = async move {
            match expires_at {
                Some(at) => sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            ending = poll_fn(|task| ticket.poll_ending(task)), if !is_decided => {
                is_decided = true;
                order(ending);
            }
            news = news.recv() => match news {
                Some(HoldNews::Running { until: Some(until), .. }) => {
                    ticket.last_until(until);
                    expires_at = Some(until);
                }
                Some(HoldNews::Closing(_)) => {
                    slot = None;
                    ticket.release_waiters();
                }
                Some(HoldNews::Ended(_, outcome)) => break outcome,
                Some(_) => {}
                None => break None,
            },
            () = expiry, if !is_decided => {
                expires_at = None;
                ticket.returns.doubt(ticket.number);
            }
        }
    };
    // The ticket lets the returning client pick a broker, where its old connection must not count.
    drop(slot);
}
