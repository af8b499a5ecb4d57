//! Requests to the other members of the tier, and their responses.

use super::client_query::{ClientQuery, ClientSelector};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::pin::Pin;

/// The part of a query that selects members and the meaning of the client's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryScope {
    /// Query all members, not only this one.
    pub tier: bool,
    /// The selector is a client id, even if it looks like an address.
    pub(crate) is_id: bool,
}

impl QueryScope {
    /// Interprets the segment of the path that names a client.
    pub fn selector(self, segment: &str) -> ClientSelector {
        if self.is_id { ClientSelector::id(segment) } else { ClientSelector::of(segment) }
    }

    /// Narrows a query to the client that the segment of the path names.
    pub fn search(self, segment: &str, query: ClientQuery) -> ClientQuery {
        ClientQuery { selector: Some(self.selector(segment)), by_certificate: !self.is_id, ..query }
    }
}

/// A member that was queried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AnsweredView {
    /// The member's name.
    pub member: String,
    /// Whether the member has answered.
    pub answered: bool,
    /// The member's response was truncated.
    pub is_cut: bool,
}

/// One member's response to a query of the whole tier.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberResponse {
    /// The member's name.
    pub member: String,
    /// The member's response; `None`: it did not reply.
    pub response: Option<Value>,
}

impl MemberResponse {
    /// The member's reply as a type of [`super::member_reply`]. `None`: there is none, or it has
    /// another form.
    pub fn read<R: DeserializeOwned>(&self) -> Option<R> {
        R::deserialize(self.response.as_ref()?).ok()
    }

    /// Reads the reply like [`Self::read`], and also returns the member's entry in the merged
    /// response.
    pub(crate) fn read_listed<R: DeserializeOwned>(
        &self,
        is_cut: impl Fn(&R) -> bool,
    ) -> (Option<R>, AnsweredView) {
        let reply = self.read();
        let is_cut = reply.as_ref().is_some_and(is_cut);
        let status =
            AnsweredView { member: self.member.clone(), answered: reply.is_some(), is_cut };
        (reply, status)
    }
}

/// Resolves when all other members have replied or the timeout has passed.
pub type PendingResponses = Pin<Box<dyn Future<Output = Vec<MemberResponse>> + Send>>;
