//! `GET /api/v1/closing`: the jobs that close connections on purpose.

use super::backend::AdminBackend;
use super::cell::{plain, rows, span};
use super::reply::{ApiReply, failure, json};
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_tier::endpoint::EndpointId;

/// A job on one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobView {
    /// The instance.
    pub instance: String,
    /// Why it closes, such as "empty".
    pub cause: String,
    /// The pool, if it is limited to one.
    pub pool: Option<String>,
    /// The broker, or the clients that an operator has named.
    pub target: Option<String>,
    /// The close reason of its connections.
    pub reason: String,
    /// What it does now, such as "closing".
    pub phase: String,
    /// The most connections that it closes per second, over the tier.
    pub rate: u32,
    /// Connections that this instance has yet to close.
    pub left: usize,
    /// Connections that it has closed.
    pub closed: usize,
    /// Seconds since it was requested.
    pub age_s: u64,
}

/// The clients with kept sessions that one instance has closed to empty a broker, and that are not back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionsView {
    /// The instance.
    pub instance: String,
    /// The broker.
    pub endpoint: EndpointId,
    /// Those that were closed less than `goodbye.hold` ago.
    pub awaited: usize,
    /// The others.
    pub overdue: usize,
}

/// A member, for a command that waits until a broker is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClosingMemberView {
    /// Its name.
    pub member: String,
    /// Its state, as in the list of members.
    pub state: String,
    /// Its jobs are in the response.
    pub answered: bool,
    /// Some of them were left out.
    pub is_cut: bool,
    /// It is known to have a release that answers this query.
    pub reports_jobs: bool,
    /// The drained brokers to which it has connections, or had when it fell silent.
    pub uses: Vec<EndpointId>,
}

/// What is under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClosingView {
    /// The jobs.
    pub jobs: Vec<JobView>,
    /// For drained brokers, where there are any.
    pub sessions: Vec<SessionsView>,
    /// Jobs were left out, because the response to another member is limited.
    pub is_cut: bool,
    /// With `?tier`: all members, this one first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<ClosingMemberView>,
}

pub(super) async fn respond(backend: &dyn AdminBackend, query: &str) -> ApiReply {
    match query {
        "" => json(StatusCode::OK, &backend.closing()),
        "tier" => json(StatusCode::OK, &of_tier(backend).await),
        _ => failure(StatusCode::BAD_REQUEST, "the query is not tier", &["?tier"]),
    }
}

async fn of_tier(backend: &dyn AdminBackend) -> ClosingView {
    let responses = backend.query_members("/api/v1/closing").await;
    let mut all = ClosingView { members: backend.closing_members(), ..backend.closing() };
    for member in &mut all.members {
        let response = responses.iter().find(|response| response.member == member.member);
        let response = response.and_then(|response| response.response.as_ref());
        if let Some(view) = response.and_then(|response| ClosingView::deserialize(response).ok()) {
            (member.answered, member.is_cut) = (true, view.is_cut);
            // An old process has the name of its instance, and another one as a member.
            let instance = || member.member.clone();
            all.jobs
                .extend(view.jobs.into_iter().map(|job| JobView { instance: instance(), ..job }));
            let sessions = view.sessions.into_iter();
            all.sessions
                .extend(sessions.map(|sessions| SessionsView { instance: instance(), ..sessions }));
        }
    }
    all
}

/// Serializes the response to another member. If it is too long, drops the last jobs.
pub(super) fn fitted(mut view: ClosingView, bytes_max: usize) -> Option<String> {
    loop {
        let text = serde_json::to_string(&view).ok()?;
        if text.len() <= bytes_max {
            return Some(text);
        }
        view.jobs.truncate(view.jobs.len().checked_sub(1)? * 3 / 4);
        view.is_cut = true;
    }
}

/// A line for each job in the response of `/api/v1/status`.
pub(super) fn job_lines(status: &Value) -> impl Iterator<Item = String> {
    let jobs = rows(status, "closing").into_iter().filter_map(|job| JobView::deserialize(job).ok());
    jobs.map(|JobView { cause, pool, target, phase, rate, left, closed, age_s, .. }| {
        let target = target.map(|target| format!(" {target}")).unwrap_or_default();
        let pool = pool.map(|pool| format!(" in pool {pool}")).unwrap_or_default();
        let phase = if phase == "closing" { format!("up to {rate} a second") } else { phase };
        let age = span(age_s);
        plain(
            &format!("{cause}{target}{pool}: {closed} closed, {left} left, {phase}, for {age}")
                .into(),
        )
    })
}
