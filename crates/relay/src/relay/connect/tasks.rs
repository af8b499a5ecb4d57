//! Performs the actions of a search that take time, and those on its connection to a broker.

use super::dialer::{
    AttemptFailure, AuthenticationEnd, BrokenAuthentication, BrokerAnswer, BrokerLink, Dialer,
    FirstAnswer,
};
use super::surroundings::SearchingClient;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::{PickOutcome, Slot};
use tidegate_tier::balance::PickRefusal;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::joining::client::{LoginEnd, SentAhead};
use tidegate_tier::joining::join::{Input, Leave, Picked, Task, Verdict};

/// The result of a task.
pub(super) enum TaskEnd {
    Input(Input),
    /// The search has to keep this pick.
    Picked(Result<PickOutcome, PickRefusal>),
}

/// What the tasks of one search work on.
pub(super) struct SearchTasks<'a, D: Dialer> {
    searcher: &'a SearchingClient<'a, D>,
    /// The connection of the open attempt.
    pub(super) link: Option<D::Link>,
    pub(super) answer: Option<BrokerAnswer>,
    /// The last CONNACK with which a broker has refused the client.
    pub(super) refusal: Vec<u8>,
    pub(super) broken: Option<BrokenAuthentication>,
}

/// What a wait takes over from the search, and gives up when it is cancelled.
pub(super) enum Awaited {
    Nothing,
    Pick(PickOutcome),
    /// Capacity at any broker but these.
    Capacity(Vec<EndpointId>),
}

impl<'a, D: Dialer> SearchTasks<'a, D> {
    pub(super) const fn new(searcher: &'a SearchingClient<'a, D>) -> Self {
        Self { searcher, link: None, answer: None, refusal: Vec::new(), broken: None }
    }

    pub(super) async fn perform(&mut self, task: Task, awaited: Awaited) -> TaskEnd {
        let searcher = self.searcher;
        let SearchingClient { dialer, pool, connection, .. } = *searcher;
        let (sleep, sleep_until) = (|span| searcher.sleep(span), |at| dialer.sleep_until(at));
        let mut input = Input::Done;
        match (task, awaited, &mut self.link) {
            (Task::AwaitOutageEnd, ..) => {
                let instances = searcher.goodbyes.returns.instances_with_waiters();
                Box::pin(pool.await_release(instances)).await;
            }
            (Task::AwaitAdmission, ..) => {
                let client_id = || connection.details().client_id.clone();
                if pool.admit(searcher.peer.ip(), client_id, sleep).await.is_err() {
                    input = Input::NotAdmitted;
                }
            }
            (Task::ReleaseWill, ..) => {
                let returns = &searcher.goodbyes.returns;
                searcher.comeback.release(returns, searcher.origin, connection, sleep_until).await;
            }
            (Task::Look, ..) => input = Input::Looked(Box::pin(searcher.look()).await),
            (Task::Pass, ..) => Box::pin(searcher.pass()).await,
            (Task::AwaitCapacity(options), Awaited::Capacity(excluded), _) => {
                let request = searcher.pick_request(&excluded, options.allows_last_resort);
                let picked = pool.pick_or_await_capacity(&request, options.may_claim).await;
                return TaskEnd::Picked(picked);
            }
            (Task::AwaitPick, Awaited::Pick(pick), _) => {
                match pick.advance(pool, sleep_until).await {
                    Some(pick) => return TaskEnd::Picked(Ok(pick)),
                    None => input = Input::Picked(Picked::Outdated),
                }
            }
            (Task::AwaitProbe(endpoint), ..) => Box::pin(pool.probed(endpoint)).await,
            (Task::Dial { endpoint, by, is_retry }, ..) => {
                if is_retry {
                    dialer.count_retry();
                }
                input = self.dial(endpoint, by).await;
            }
            // Boxed because connections to brokers without WebSocket would be as large.
            (Task::Upgrade(endpoint), _, Some(link)) => {
                if let Err(failure) = Box::pin(dialer.upgrade(link, endpoint)).await {
                    input = Input::Failed { failure, is_orderly_close: false };
                }
            }
            (Task::CheckApi(endpoint), ..) => {
                if Box::pin(pool.has_api_closed(endpoint, sleep)).await {
                    input = Input::ApiClosed;
                }
            }
            (Task::LogIn { .. } | Task::PassOnClose(..), _, Some(link)) => {
                prepare(dialer, link, task);
                let answer = dialer.exchange(link).await;
                input = self.keep_answer(answer);
            }
            (Task::Authenticate { reads_client }, _, Some(link)) => {
                let end = Box::pin(dialer.authenticate(link, reads_client)).await;
                input = self.keep_authentication(end);
            }
            (Task::ReadConnack, _, Some(link)) => {
                if let Some(answer) = &mut self.answer
                    && Box::pin(dialer.read_connack(link, &mut answer.reply)).await
                {
                    input = Input::Answered(Verdict::Accepted);
                }
            }
            _ => std::future::pending().await,
        }
        TaskEnd::Input(input)
    }

    async fn dial(&mut self, endpoint: EndpointId, by: Instant) -> Input {
        let mut moved = by.into();
        let reached = self.searcher.dialer.reach(endpoint, &mut moved).await;
        let failure = reached.map(|link| self.link = Some(link)).err();
        let moved = moved.into_std();
        Input::Dialed { failure, lag: if moved > by { moved - by } else { Duration::ZERO } }
    }

    fn keep_answer(&mut self, answer: Result<FirstAnswer, AttemptFailure>) -> Input {
        match answer {
            Ok(FirstAnswer::Challenge) => Input::Challenged,
            Ok(FirstAnswer::Final(answer)) => Input::Answered(self.answer.insert(answer).verdict),
            Err(AttemptFailure { kind, reply, is_orderly_close }) => {
                if !reply.is_empty() {
                    self.refusal = reply;
                }
                Input::Failed { failure: kind, is_orderly_close }
            }
        }
    }

    fn keep_authentication(&mut self, end: AuthenticationEnd) -> Input {
        match end {
            AuthenticationEnd::Connack(answer) => self.keep_answer(Ok(FirstAnswer::Final(answer))),
            AuthenticationEnd::ClientEnded(end) => Input::ClientEnded(end),
            AuthenticationEnd::Broken(broken) => {
                self.broken = Some(broken);
                Input::Done
            }
        }
    }

    /// Ends the connection, and lets the pool watch for its late answer.
    pub(super) fn leave(&mut self, leave: Leave, slot: &Slot) {
        let Some(link) = &mut self.link else { return };
        if !leave.is_begun {
            close_sending(link, leave.end);
        }
        if leave.end == LoginEnd::Reset {
            link.reset_on_close();
        }
        link.leave(&self.searcher.goodbyes.partings);
        slot.watch_for_late_answer(leave.sent_at, || link.late_answer(leave.has_client_ended));
    }
}

/// What goes to the broker before its answer is read.
fn prepare<D: Dialer>(dialer: &D, link: &mut D::Link, task: Task) {
    match task {
        Task::LogIn { attaches_packets: true } => dialer.attach_packets(link),
        Task::PassOnClose(sent, end) => {
            if sent == SentAhead::Requests {
                dialer.send_requests(link);
            }
            close_sending(link, end);
        }
        _ => {}
    }
}

fn close_sending(link: &mut impl BrokerLink, end: LoginEnd) {
    if end == LoginEnd::Disconnect {
        link.cancel_will();
    }
    link.close_sending();
}
