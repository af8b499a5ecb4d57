//! A pool: a named set of endpoints, the actor that evaluates them and the picker that chooses
//! among them.
//!
//! [`Pool`] is the handle for all callers. [`Pool::try_pick`] runs on the caller's thread under
//! one short mutex. One task, the actor, evaluates what [`Pool::events`] receives, and is the only
//! writer of the snapshot. The rules are in `tidegate_tier::balance` and
//! `tidegate_tier::health::pool_state`.
//!
//! Reading order: `settings`, `handle`, `picking`, `slot`, `judging`, `claims` and `turns` (one
//! connection), `actor`, `news` (the other members),
//! `intake` and `source_limiter` (limits), `outage`, `line` and `fallback`
//! (outages), `late_answers`, `comparison`, `client_id_conflicts`, `sources`, `zones`, `report`,
//! `collector`, `adoption` (upgrades).

mod actor;
mod adoption;
mod claims;
pub mod client_id_conflicts;
mod collector;
mod comparison;
pub mod fallback;
mod handle;
mod intake;
mod judging;
mod late_answers;
mod line;
mod news;
mod outage;
mod picking;
mod report;
mod settings;
mod slot;
mod source_limiter;
mod sources;
#[cfg(test)]
mod tests;
mod turns;
mod zones;

pub use claims::ClaimedPick;
pub use client_id_conflicts::ClientIdConflicts;
pub use collector::PoolCollector;
pub use comparison::Comparison;
pub use fallback::{Fallback, FallbackSettings};
pub use handle::Pool;
pub use intake::Overloaded;
pub use judging::{ReportedClient, Suspects};
pub use late_answers::LateAnswer;
pub use line::{ClientLine, Place};
pub use report::{EndpointReport, comparable};
pub use settings::{
    AdmissionSettings, Affinity, LevelSettings, OnDown, OutlierSettings, Policy, ProxyProtocol,
    Settings, Transport, WsUpstream,
};
pub use slot::Slot;
pub use source_limiter::SourceLimiter;
pub use sources::{Lease, PortsUsedUp};
pub use tidegate_tier::balance::{PickContext, PickReason, PickRequest};
pub use turns::{PickOutcome, QueuedPick};
pub use zones::Zones;
