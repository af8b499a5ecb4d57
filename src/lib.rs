//! tidegate: a clustered load balancer for MQTT.
//!
//! Several instances in front of one broker cluster act as one least-connections balancer, without a leader, a database or a control
//! plane. Modules are listed by layer, from the top; `tests/it/structure.rs` fails if one imports a module of a higher layer.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

// The composition root and the command line.
pub mod app;
pub mod cli;
// Several instances in one process, on a virtual clock.
#[cfg(test)]
mod simulation;
// Reloads, upgrades and the end of the process.
pub mod process;
// Serving operators.
pub mod admin;
// Planned closes.
mod closing;
// The tier's own name.
mod name_server;
// What is in force.
mod running;
// The configuration.
pub mod config;
// Serving clients.
pub mod listener;
pub mod relay;
// Broker connections that outlive their clients.
pub mod wills;
// Small modules that several layers need.
pub mod reactor;
mod release;
