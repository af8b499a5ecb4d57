//! What the members of a tier decide together: load balancing, the health of brokers, a client's
//! attempts, membership, admission, the order of work in a storm, rules for clients, operators'
//! orders, planned closes and the addresses of the tier's name. `sockets` has what each
//! instance decides about the resources of its kernel, and `ends` and `traffic` what it remembers
//! and measures for operators.
//!
//! Invariant: nothing here reads a clock, a socket, a file or ambient randomness. The simulation
//! passes its own time and seed in.

// Use `expect`, which reports an exception that is no longer needed.
#![warn(clippy::allow_attributes)]

pub mod acme;
pub mod admission;
pub mod backoff;
pub mod balance;
pub mod closing;
pub mod dual_stack;
pub mod endpoint;
pub mod ends;
pub mod event;
#[cfg(test)]
mod fixtures;
pub mod health;
pub mod joining;
pub mod members;
pub mod name;
pub mod orders;
pub mod ports;
pub mod problems;
pub mod rules;
pub mod sockets;
pub mod sort;
pub mod storm;
pub mod traffic;
pub mod wills;
