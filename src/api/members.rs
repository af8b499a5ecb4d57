//! Requests to the other members of the tier, and their responses.

use super::client_query::ClientSelector;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::pin::Pin;

/// The part of a query that selects members and the meaning of the client's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueryScope {
    /// Query all members, not only this one.
    pub(crate) tier: bool,
    /// The selector is a client id, even if it looks like an address.
    pub(crate) is_id: bool,
}

impl QueryScope {
    /// Interprets the segment of the path that names a client.
    pub(crate) fn selector(self, segment: &str) -> ClientSelector {
        if self.is_id { ClientSelector::id(segment) } else { ClientSelector::of(segment) }
    }
}

/// A member that was queried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AnsweredView {
    /// Its name.
    pub member: String,
    /// Whether it has answered.
    pub answered: bool,
    /// Its response was truncated.
    pub is_cut: bool,
}

/// One member's response to a query of the whole tier.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberResponse {
    /// Its name.
    pub member: String,
    /// Its response; `None`: it did not reply.
    pub response: Option<Value>,
}

impl MemberResponse {
    /// A list in its response, and the member's entry in the merged response.
    pub(crate) fn list(&self, key: &str) -> (&[Value], AnsweredView) {
        let response = self.response.as_ref().unwrap_or(&Value::Null);
        let (list, is_cut) = (response[key].as_array(), response["is_cut"] == true);
        let status = AnsweredView { member: self.member.clone(), answered: list.is_some(), is_cut };
        (list.map_or(&[], Vec::as_slice), status)
    }
}

/// Resolves when all other members have replied or the timeout has passed.
pub type PendingResponses = Pin<Box<dyn Future<Output = Vec<MemberResponse>> + Send>>;
