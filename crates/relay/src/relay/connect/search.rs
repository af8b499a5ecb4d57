//! The search for a broker: the one loop that performs the actions of a [`Join`].

use super::dialer::{BrokenAuthentication, Dialer, FoundBroker};
use super::pending_client::JoinRefusal;
use super::surroundings::{PoolAccess, SearchingClient};
use super::tasks::{Awaited, SearchTasks, TaskEnd};
use crate::relay::end::ConnectionEnd;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tidegate_brokers::pool::{Overloaded, PickOutcome, PickReason};
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::balance::PickRefusal;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::joining::client::ClientEnd;
use tidegate_tier::joining::failover::AttemptEnd;
use tidegate_tier::joining::join::{Action, Input, Join, Leave, Outcome, Picked, Task};
use tidegate_tier::joining::report::{AttemptReport, AttemptResult, FailedAttempt};

type SearchResult<L> = Result<FoundBroker<L>, JoinRefusal>;

/// Dropping it ends an open attempt in order.
pub(crate) struct BrokerSearch<'a, D: Dialer> {
    searcher: &'a SearchingClient<'a, D>,
    pub(super) join: Join,
    tasks: SearchTasks<'a, D>,
    pool: PoolAccess<'a, D>,
    /// A claim, or a place in a broker's queue, until the wait for it begins.
    pick: Option<PickOutcome>,
    /// The broker of the last report.
    last_broker: Option<EndpointId>,
    /// When the last task has ended. The other actions take no time, and share this reading.
    now: Instant,
}

impl<'a, D: Dialer> BrokerSearch<'a, D> {
    pub(crate) fn new(searcher: &'a SearchingClient<'a, D>) -> Self {
        let (settings, arrival) = (searcher.join_settings(), searcher.arrival);
        let now = searcher.started.into_std();
        let (client, visibility) = arrival.client();
        let join = Join::new(settings, client, visibility, arrival.at, now);
        let (tasks, pool) = (SearchTasks::new(searcher), PoolAccess::new(searcher));
        Self { searcher, join, tasks, pool, pick: None, last_broker: None, now }
    }

    /// Searches until a broker answers, the client has gone, or the pool's fallback takes over.
    pub(crate) async fn run(
        &mut self,
        client_end: impl Future<Output = ClientEnd>,
    ) -> SearchResult<D::Link> {
        let (searcher, request) = (self.searcher, self.pool.request);
        let is_connected = AtomicBool::new(self.join.is_connected());
        let mut client_end = pin!(Some(async {
            let end = client_end.await;
            is_connected.store(false, Relaxed);
            Input::ClientEnded(end)
        }));
        let mut fallback = pin!(request.as_ref().map(|request| async {
            let is_connected = || is_connected.load(Relaxed);
            request.wait_for_fallback(|span| searcher.sleep(span), is_connected).await;
            Input::FallbackBegan
        }));
        let mut interruption = |task: &mut Context<'_>| match poll_once(client_end.as_mut(), task) {
            Poll::Pending => poll_once(fallback.as_mut(), task),
            ended @ Poll::Ready(_) => ended,
        };
        let mut action = self.handle(Input::Done);
        loop {
            action = match action {
                Action::Pick(options) => {
                    self.pool.slot = None;
                    let request =
                        searcher.pick_request(self.join.excluded(), options.allows_last_resort);
                    self.keep_pick(searcher.pool.try_pick(self.now, &request, options.may_claim))
                }
                Action::Begin(task) => self.perform(task, &mut interruption).await,
                Action::Continue => self.perform(Task::Sleep, &mut interruption).await,
                Action::Report(report, leave) => {
                    self.report(&report, leave);
                    self.handle(Input::Done)
                }
                Action::Finish(outcome) => return self.finish(outcome),
            };
        }
    }

    fn handle(&mut self, input: Input) -> Action {
        self.join.handle(self.now, input, &mut self.pool)
    }

    /// Runs a task until it ends, or until another input ends it. Its result comes first, so that a
    /// client that has sent CONNECT and DISCONNECT at once is served.
    async fn perform(
        &mut self,
        task: Task,
        interruption: &mut impl FnMut(&mut Context<'_>) -> Poll<Input>,
    ) -> Action {
        let awaited = match task {
            Task::AwaitPick => self.pick.take().map(Awaited::Pick),
            Task::AwaitCapacity(_) => Some(Awaited::Capacity(self.join.excluded().to_vec())),
            _ => None,
        };
        let SearchingClient { dialer, arrival, .. } = *self.searcher;
        let Self { join, tasks, pool, .. } = self;
        let end = {
            let mut running = pin!(tasks.perform(task, awaited.unwrap_or(Awaited::Nothing)));
            let (mut timer, mut timer_at) = (pin!(None), None);
            let timeout = |at: Instant| async move {
                dialer.sleep_until(at.into()).await;
                Input::Timeout
            };
            let ended = poll_fn(|context| {
                loop {
                    if let Poll::Ready(end) = running.as_mut().poll(context) {
                        return Poll::Ready(Ok(end));
                    }
                    let deadline = join.deadline();
                    if deadline != timer.as_ref().as_pin_ref().and(timer_at) {
                        timer_at = deadline;
                        timer.set(deadline.map(timeout));
                    }
                    let input = match poll_once(timer.as_mut(), context) {
                        Poll::Ready(timeout) => timeout,
                        Poll::Pending if matches!(task, Task::Authenticate { .. }) => {
                            return Poll::Pending;
                        }
                        Poll::Pending
                            if join.is_listed() && arrival.poll_superseded(context).is_ready() =>
                        {
                            Input::Superseded
                        }
                        Poll::Pending => ready!(interruption(context)),
                    };
                    match join.handle(now(), input, pool) {
                        Action::Continue => {}
                        action => return Poll::Ready(Err(action)),
                    }
                }
            });
            ended.await
        };
        self.now = now();
        match end {
            Ok(TaskEnd::Input(input)) => self.handle(input),
            Ok(TaskEnd::Picked(picked)) => self.keep_pick(picked),
            Err(action) => action,
        }
    }

    fn keep_pick(&mut self, picked: Result<PickOutcome, PickRefusal>) -> Action {
        let picked = match picked {
            Ok(PickOutcome::Now(slot, endpoint)) => {
                let is_half_open = slot.why() == PickReason::HalfOpen;
                self.pool.slot = Some((slot, endpoint));
                Picked::Slot { endpoint, is_half_open }
            }
            Ok(pick) => match self.pick.insert(pick) {
                PickOutcome::Claimed(_) => Picked::Claimed,
                _ => Picked::Queued,
            },
            Err(refusal) => Picked::NoBroker(refusal),
        };
        self.handle(Input::Picked(picked))
    }

    fn report(&mut self, report: &AttemptReport, leave: Option<Leave>) {
        let Some((slot, endpoint)) = self.pool.slot.take() else { return };
        self.last_broker = Some(endpoint);
        if let Some(leave) = leave {
            self.tasks.leave(leave, &slot);
        }
        match report.result {
            AttemptResult::Accepted | AttemptResult::Denied => {}
            AttemptResult::Failed(_, AttemptEnd::NoConnack) => {
                self.pool.abandoned.extend(self.tasks.link.take().map(|link| (endpoint, link)));
            }
            _ => self.tasks.link = None,
        }
        let mut details = self.searcher.connection.details();
        details.awaited = None;
        let slot = slot.report(report, self.searcher.reported(&details), &mut self.pool.suspects);
        drop(details);
        self.pool.slot = slot.map(|slot| (slot, endpoint));
        if let AttemptResult::Failed(failure, _) | AttemptResult::Refused { failure, .. } =
            report.result
        {
            let (pool, attempt) = (self.searcher.pool.name(), self.join.attempts());
            tidegate_runtime::debug!(pool, %endpoint, failure = failure.label(), attempt, "attempt to join a client failed");
        }
    }

    fn finish(&mut self, outcome: Outcome) -> SearchResult<D::Link> {
        self.record_attempts();
        if outcome == Outcome::Answered
            && let Some((slot, endpoint)) = self.pool.slot.take()
            && let Some(link) = self.tasks.link.take()
            && let Some(answer) = self.tasks.answer.take()
        {
            return Ok(FoundBroker { slot, endpoint, link, answer });
        }
        (self.pool.slot, self.tasks.link) = (None, None);
        Err(match outcome {
            Outcome::Answered => CloseReason::Internal.into(),
            Outcome::BackToFallback => {
                // The job that has closed the client would otherwise see only that it got in.
                self.searcher.report_unserved();
                let reply = self.tasks.answer.take().map(|answer| answer.reply).unwrap_or_default();
                JoinRefusal { end: CloseReason::ConnectFailed.into(), reply }
            }
            Outcome::RequestDenied(FailedAttempt { endpoint, failure }) => {
                ConnectionEnd::with(CloseReason::ConnectRefused, format!("{endpoint}: {failure}"))
                    .into()
            }
            Outcome::Failed(FailedAttempt { endpoint, failure }) => {
                let cause = format!("{endpoint}: {}", failure.label());
                let reply = self.join.refusal_code().map(|_| self.tasks.refusal.clone());
                let end = ConnectionEnd::with(CloseReason::ConnectFailed, cause);
                JoinRefusal { end, reply: reply.unwrap_or_default() }
            }
            Outcome::NotAuthenticated => self.not_authenticated(),
            Outcome::NoBroker(Some(error)) => {
                ConnectionEnd::with(CloseReason::NoEndpoint, error).into()
            }
            Outcome::NoBroker(None) => CloseReason::NoEndpoint.into(),
            Outcome::NotAdmitted => ConnectionEnd::with(CloseReason::Overloaded, Overloaded).into(),
            Outcome::ClientGone => CloseReason::ClientGone.into(),
            Outcome::Superseded if self.searcher.dialer.has_published() => {
                let cause = "its messages were not delivered";
                ConnectionEnd::with(CloseReason::Superseded, cause).into()
            }
            Outcome::Superseded => CloseReason::Superseded.into(),
        })
    }

    fn not_authenticated(&mut self) -> JoinRefusal {
        let BrokenAuthentication { reason, cause, reply } =
            self.tasks.broken.take().unwrap_or_else(|| {
                let is_connected = self.join.is_connected();
                let reason = if is_connected {
                    CloseReason::PrefaceTimeout
                } else {
                    CloseReason::ClientClosed
                };
                let cause = "the enhanced authentication has timed out";
                BrokenAuthentication { reason, cause, reply: Vec::new() }
            });
        let broker = self.last_broker.map(|endpoint| format!("{endpoint}: ")).unwrap_or_default();
        JoinRefusal { end: ConnectionEnd::with(reason, format!("{broker}{cause}")), reply }
    }

    /// Stores the number of attempts and the last failures, for `tidegate why` and the access log.
    fn record_attempts(&self) {
        const KEPT_MAX: usize = 8;
        let (mut details, failed) = (self.searcher.connection.details(), self.join.failed());
        details.attempts = details.attempts.saturating_add(self.join.attempts());
        details.connack = self.join.refusal_code();
        if !failed.is_empty() {
            let kept = &failed[failed.len().saturating_sub(KEPT_MAX)..];
            details.tried = Some(Box::new(kept.into()));
        }
    }
}

impl<D: Dialer> Drop for BrokerSearch<'_, D> {
    fn drop(&mut self) {
        if self.pool.slot.is_some()
            && let Action::Report(report, leave) =
                self.join.handle(now(), Input::Cancelled, &mut self.pool)
        {
            self.report(&report, leave);
        }
    }
}

/// Polls a future that is gone once it has ended.
fn poll_once<F: Future>(
    mut future: Pin<&mut Option<F>>,
    task: &mut Context<'_>,
) -> Poll<F::Output> {
    let Some(running) = future.as_mut().as_pin_mut() else { return Poll::Pending };
    let output = ready!(running.poll(task));
    future.set(None);
    Poll::Ready(output)
}
