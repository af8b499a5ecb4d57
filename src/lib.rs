//! tidegate: a clustered load balancer for MQTT.
//!
//! Several instances in front of one broker cluster act as one least-connections balancer, without a leader, a database or a control
//! plane. Modules are listed by layer; `tests/it/structure.rs` fails if one imports a module of a higher layer.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

// Layer 7: the composition root and the command line.
pub mod app;
pub mod cli;
// Layer 6: planned closes.
mod closing;
// Layer 5: what is in force.
mod running;
// Layer 4: the configuration.
pub mod config;
// Layer 3: serving clients and operators.
pub mod admin;
pub mod listener;
pub mod relay;
// Between layers 3 and 2: broker connections that outlive their clients.
pub mod wills;
// Layer 2: brokers, members and certificates. These modules do not import each other.
pub mod cluster;
pub mod discovery;
pub mod health;
pub mod pool;
pub mod tls;
// Between layers 2 and 1: the types of the admin API.
pub mod api;
// Layer 1: metrics, addresses of this host and of brokers, fault injection.
pub mod dual_stack;
pub mod faults;
pub mod local_addresses;
pub mod log;
pub mod metrics;
pub mod orders;
// Layer 0: small modules that several layers need.
pub mod client_class;
pub mod clock;
pub mod close_reason;
mod encoding;
pub mod error_chain;
pub mod reactor;
mod release;
pub mod secret;
mod tasks;
pub mod units;
