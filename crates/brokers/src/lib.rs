//! Finds, probes and picks brokers. The rules are in `tidegate_tier`; this crate has their tasks
//! and sockets.
//!
//! Begin at [`pool`], which holds the state of the brokers and picks one for a client.
//! [`discovery`] and [`health`] only send it events, so the three do not import each other.
//! Through [`api_checks`], clients of the pool ask its probes.
//!
//! 1. Discovery resolves the names and keeps the last good answer. The program removes its own
//!    addresses and a broker's second one, and sends the list to the pool's actor.
//! 2. Each new endpoint gets a checker, which probes it. A removed one keeps its connections.
//! 3. The actor receives the results and the failures of clients.
//!    `tidegate_tier::health::pool_state` sets the states, which go to the picker.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

pub mod api_checks;
pub mod discovery;
pub mod health;
pub mod pool;
