//! One client connection from accept to close.
//!
//! Reading order: `session` is the state machine of a connection. `connect` takes the client from
//! accept to CONNACK, `forward` copies bytes until the end. `event_loop` polls the sessions of a
//! worker, and `inbox` brings it new ones. `guard` owns what a connection holds and counts and logs
//! its end; `connection` and `details` are what other threads see, `registry` lists those of a
//! worker, `migration` moves one to another process. `idle`, `buffered` and `position` have what
//! these share with `forward`: idle timeouts, the limit on buffered bytes, and the position within
//! packets. After an upgrade, `keeping` reports the connections that stay in the old process, in the
//! messages of `keeper`, and `records` stands for them in the new one.
//!
//! Invariants: a connection is one state machine. While idle it holds nothing but its struct. Every
//! end has one [`CloseReason`](tidegate_runtime::close_reason::CloseReason), counted and logged in
//! `guard::ConnectionGuard` only.

mod abuse_tracker;
mod access_log;
mod admission;
mod buffered;
pub mod busiest;
mod connect;
mod connection;
mod connection_view;
mod context;
mod details;
mod end;
mod event_loop;
mod forward;
mod guard;
mod host_watch;
mod identity;
mod idle;
mod inbox;
mod inherited;
mod keepalive_pacer;
pub mod keeper;
pub mod keeping;
mod kernel;
mod memory_pressure;
mod migration;
mod name_bans;
mod position;
pub mod records;
pub mod refusals;
mod registry;
mod session;
mod settings;
mod socket;
#[cfg(feature = "simulation")]
pub mod socketless;
mod ticker;
mod worker_clock;
mod worker_slot;

pub use abuse_tracker::AbuseTracker;
pub use admission::{Admission, CountedSource, NameLimitExceeded};
pub use buffered::BufferBudget;
pub use connect::dialer::{
    AttemptFailure, AuthenticationEnd, BrokenAuthentication, BrokerAnswer, BrokerLink, Dialer,
    FirstAnswer,
};
pub use connection::RevocationState;
pub use connection_view::{ChosenConnection, CloseRecord, ConnectionView};
pub use context::{LEGACY_RULE, ListenerContext, SniRoutes, ZoneContexts};
pub use details::ConnectionOrigin;
pub use event_loop::EventLoop;
pub use identity::ShownCertificate;
pub use inbox::{AcceptedConnection, AdoptedConnection, LocalTask, MakeTask, WorkerInbox};
pub use kernel::bound_unsent;
pub use kernel::keepalive::{disable_keep_alive, keep_alive};
pub use memory_pressure::{HoldingConnection, MemoryPressure};
pub use migration::{ConnectionState, MigratedConnection, Sockets};
pub use name_bans::WorkerNameBans;
pub use position::POSITION_LAYOUT;
pub use registry::{ConnectionRegistry, MigrationSink};
pub use settings::{
    AccessLog, ForwardedSettings, IdleRule, MqttRules, Settings, WebSocketSettings, WithoutBroker,
};
pub use worker_clock::WorkerClock;
pub use worker_slot::WorkerSlot;
