//! tidegate: a clustered load balancer for MQTT.
//!
//! Several instances in front of one broker cluster act as one least-connections balancer, without
//! a leader, a database or a control plane. This crate is the program: its configuration, the
//! running instance and the commands. Begin at [`cli`] for a command, and at [`app`] for how an
//! instance is built. Modules are listed from the top down; ARCHITECTURE.md has the crates below
//! them.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

// The composition root and the command line.
pub mod app;
pub mod cli;
// Several instances in one process, on a virtual clock.
#[cfg(test)]
#[cfg(feature = "simulation")]
mod simulation;
// Reloads, upgrades and the end of the process.
pub mod process;
// Serving operators.
pub mod admin;
// Planned closes.
mod closing;
// The tier's own name.
mod name_server;
// The tier's own certificate.
mod acme;
// What is in force.
mod running;
// The configuration.
pub mod config;
// Version and commit.
mod release;

pub use release::set_commit;
