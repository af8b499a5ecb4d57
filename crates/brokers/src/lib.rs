//! Finds, probes and picks brokers. The rules are in `tidegate_tier`; this crate has their tasks and sockets.
//!
//! Begin at [`pool`], which holds the state of the brokers and picks one for a client. [`discovery`] and [`health`] only send it events,
//! so the three do not import each other.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

pub mod discovery;
pub mod health;
pub mod pool;
