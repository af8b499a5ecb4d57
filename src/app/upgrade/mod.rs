//! Replaces a running process without a gap: `takeover` has the steps, `handover` the messages and sockets, `migration` the connections.

pub(crate) mod handover;
pub(crate) mod migration;
pub(crate) mod takeover;
