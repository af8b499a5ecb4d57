//! Active health checks: one task per endpoint, which probes as a client would.
//!
//! Checkers send each [`ProbeResult`](tidegate_tier::event::ProbeResult) to their pool, which applies `rise` and `fall` and decides about
//! eligibility.
//!
//! Reading order: `settings`, `probe_manager` (which endpoints), `checker` and `pace` (when), `prober` (how), then the probes `tcp`, `http`
//! and `mqtt` on top of `dial` and `mqtt_connection`. `load` queries how loaded the brokers are, with the credentials of `login`.

mod addresses;
mod checker;
mod dial;
mod http;
mod load;
mod login;
mod mqtt;
mod mqtt_connection;
mod outcome;
mod pace;
mod probe_manager;
mod prober;
mod settings;
mod stats;
mod tcp;
#[cfg(test)]
mod testing;

pub use load::{LoadSettings, Measure, watch_loads};
pub use login::Login;
pub use probe_manager::ProbeManager;
pub use settings::{Probe, ProbeTls, ProxyHeader, Settings};
pub use stats::{ProbeCollector, ProbeStats};
