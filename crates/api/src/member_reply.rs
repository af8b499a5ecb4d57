//! What a member replies to each [`super::member_request::MemberRequest`]. The text is JSON, which
//! all releases read.
//!
//! Entries of lists stay JSON values, so that the fields of a later release pass through this one.
//! The reply about jobs is [`super::closing::ClosingView`], and that about the history is in
//! [`super::history`].

use super::views::ReloadView;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The reply to `MemberRequest::Status`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusReply {
    /// The member's name.
    pub instance: String,
}

/// The reply to `MemberRequest::LoadFiles`: the changed files that are not in force, in words for
/// operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesReply {
    /// Files that are still being written or read.
    pub loading: Vec<String>,
    /// Files with errors.
    pub unusable: Vec<String>,
}

/// The reply to the requests that close connections, or count them.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CountReply {
    /// How many the member has selected.
    pub connections: u64,
}

/// The reply to `MemberRequest::CountBanned`. It is also a valid [`CountReply`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BanCountReply {
    /// How many connections the ban would close.
    pub connections: usize,
    /// The listeners whose `allow_file` exempts some of the addresses.
    pub exempt_on: Vec<String>,
}

/// The reply to `MemberRequest::CountNameBanned`. It is also a valid [`CountReply`]. The fields
/// have no defaults, so that the [`StatusReply`] of a member without such bans is not taken for it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NameBanCountReply {
    /// How many connections the ban would close.
    pub connections: usize,
    /// The connections whose name is longer, and is shown as the banned one because it was cut.
    pub longer_names: usize,
    /// The listeners on which a client may get past the ban, each with the reason.
    pub blind_spots: Vec<(String, String)>,
}

/// The reply to `MemberRequest::Clients`: the part of [`super::clients::ClientsView`] that is
/// merged.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClientsReply {
    /// As the member sent them, so that fields of a later release are passed on.
    pub clients: Vec<Value>,
    pub(crate) refused: Vec<Value>,
    pub(crate) busiest: Vec<Value>,
    pub(crate) memory: Vec<Value>,
    pub(crate) cursor: Option<String>,
    pub(crate) is_cut: bool,
}

/// The reply to `MemberRequest::Events`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct EventsReply {
    pub(crate) events: Vec<Value>,
    #[serde(default)]
    pub(crate) is_cut: bool,
}

/// The reply to `MemberRequest::Problems`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ProblemsReply {
    /// The member's own diagnosis, for a member that gets no `facts` or cannot read them.
    pub(crate) problems: Vec<Value>,
    /// The facts from which the asking member derives the problems of the tier. Null if they were
    /// too long for the reply.
    #[serde(default)]
    pub(crate) facts: Value,
    #[serde(default)]
    pub(crate) is_cut: bool,
}

/// The reply to `MemberRequest::Reload`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ReloadReply {
    /// The reload has no result.
    Failed {
        /// The cause, for operators.
        error: String,
    },
    /// The result of the reload, whether it was applied or refused.
    Done(ReloadView),
}
