//! Replaces a running process without a gap: `takeover` has the steps, `handover` the messages and sockets, `migration` the connections,
//! `wills` the wills of [`crate::pool::held_wills`].

pub(crate) mod handover;
pub(crate) mod migration;
pub(crate) mod takeover;
mod wills;
