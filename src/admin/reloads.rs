//! Routes that reload a configuration file: of this instance, or of one other member.

use super::backend::AdminBackend;
use super::reply::{ApiReply, failure, json};
use hyper::StatusCode;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;
use tidegate_api::member_reply::{ReloadReply, StatusReply};
use tidegate_api::member_request::MemberRequest;
use tidegate_api::orders::ReloadOrder;
use tidegate_api::views::ReloadView;
use tokio::time::timeout;

/// How long a result is awaited: less than a request may take.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Why there is no result of a reload.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum NoResult {
    #[error("reloads are waiting already, or this instance has no configuration file")]
    Busy,
    #[error("the instance stops")]
    Stopping,
    #[error("still reading files; see the log for the result")]
    Slow,
    #[error("there is no instance {0}")]
    UnknownMember(String),
    #[error("the instance does not answer, and was not reloaded")]
    Silent,
    #[error("the instance was asked to reload and has not answered; see its log for the result")]
    Unconfirmed,
    /// The member's own description of why there is no result.
    #[error("{0}")]
    OfMember(String),
}

impl NoResult {
    const fn status(&self) -> StatusCode {
        match self {
            Self::Busy | Self::Stopping | Self::OfMember(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Slow | Self::Unconfirmed => StatusCode::GATEWAY_TIMEOUT,
            Self::UnknownMember(_) => StatusCode::NOT_FOUND,
            Self::Silent => StatusCode::BAD_GATEWAY,
        }
    }
}

/// `member`: `None` for this instance.
pub(super) async fn reload(
    backend: &dyn AdminBackend,
    member: Option<&str>,
    query: Option<&str>,
    peer: SocketAddr,
) -> ApiReply {
    let Some(order) = ReloadOrder::parse(query.unwrap_or("")) else {
        return failure(StatusCode::BAD_REQUEST, "the query is not check", &["?check"]);
    };
    tracing::info!(%peer, order = order.label(), member, "operator requests a reload");
    let result = match member.filter(|member| *member != backend.name()) {
        None => reload_here(backend, order).await,
        Some(member) => timeout(TIMEOUT, reload_there(backend, member, order))
            .await
            .unwrap_or(Err(NoResult::Unconfirmed)),
    };
    match result {
        Ok(view) if view.mistakes.is_empty() => json(StatusCode::OK, &view),
        Ok(view) => json(StatusCode::UNPROCESSABLE_ENTITY, &view),
        Err(error) => failure(error.status(), &error.to_string(), &[]),
    }
}

async fn reload_here(
    backend: &dyn AdminBackend,
    order: ReloadOrder,
) -> Result<ReloadView, NoResult> {
    let receiver = backend.reload(order).ok_or(NoResult::Busy)?;
    timeout(TIMEOUT, receiver).await.map_err(|_| NoResult::Slow)?.map_err(|_| NoResult::Stopping)
}

/// Queries the member's status first, so that one that has stalled does not reload when it wakes
/// up.
async fn reload_there(
    backend: &dyn AdminBackend,
    member: &str,
    order: ReloadOrder,
) -> Result<ReloadView, NoResult> {
    let status = backend.query_member(member, &MemberRequest::Status).await.pop();
    let status = status.ok_or_else(|| NoResult::UnknownMember(member.to_owned()))?;
    status.read::<StatusReply>().ok_or(NoResult::Silent)?;
    let response = backend.query_member(member, &MemberRequest::Reload(order)).await.pop();
    match response.and_then(|response| response.read()).ok_or(NoResult::Unconfirmed)? {
        ReloadReply::Failed { error } => Err(NoResult::OfMember(error)),
        ReloadReply::Done(view) => Ok(view),
    }
}

/// Reloads for another member. The response has at most `bytes_max`.
pub(super) async fn reload_for_member(
    backend: &dyn AdminBackend,
    order: ReloadOrder,
    bytes_max: usize,
) -> String {
    tracing::info!(order = order.label(), "another instance requests a reload");
    match reload_here(backend, order).await {
        Ok(view) => fitted(view, bytes_max),
        Err(error) => json!(ReloadReply::Failed { error: error.to_string() }).to_string(),
    }
}

/// Encodes the result of a reload, and halves its lists until it fits. A refused reload still shows
/// as refused.
fn fitted(mut view: ReloadView, bytes_max: usize) -> String {
    const CUT: &str = "the rest is left out; see the log of the instance";
    let is_refused = !view.mistakes.is_empty();
    let mut text = json!(view).to_string();
    while text.len() > bytes_max
        && view.changes.len() + view.mistakes.len() + view.warnings.len() > 0
    {
        view.changes.truncate(view.changes.len() / 2);
        view.mistakes.truncate(view.mistakes.len() / 2);
        view.warnings.truncate(view.warnings.len() / 2);
        let mut cut = view.clone();
        if is_refused { &mut cut.mistakes } else { &mut cut.warnings }.push(CUT.to_owned());
        text = json!(cut).to_string();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_refusal_is_cut_and_stays_a_refusal() {
        for (mistakes, kept) in [(vec!["x".repeat(100); 40], 5), (vec!["x".repeat(2000)], 0)] {
            let text = fitted(ReloadView { mistakes, ..ReloadView::default() }, 1000);
            let view: ReloadView = serde_json::from_str(&text).unwrap();
            assert!(text.len() <= 1000 && view.mistakes[kept].contains("left out"), "{text}");
        }
    }
}
