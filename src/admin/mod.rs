//! The admin API: health, metrics and JSON. It has its own thread and runtime, so that it responds while the data path is saturated.
//!
//! Reading order:
//! - the API: `views` and `live` (the JSON), `backend` (which supplies it), `route` and `guard` (parsing and authorization),
//!   `routes`, `orders`, `bans`, `page`
//! - the server: `server`, `connection`, `deadline`, and `eviction` with `connection_table` (which connection is closed when all are in
//!   use)
//! - the client side, for the commands: `client`, `tables`, `client_report`
//!
//! Non-goals: TLS (bind to loopback or use a TLS proxy), and routes that change the configuration.

mod backend;
mod bans;
mod body;
mod busiest;
mod cell;
mod client;
mod client_report;
mod closing;
mod columns;
mod connection;
mod connection_table;
mod deadline;
pub mod eviction;
mod guard;
mod history;
pub mod journal;
mod live;
mod misplaced;
mod moving;
mod orders;
mod page;
mod problems;
mod reply;
mod route;
mod routes;
mod server;
mod tables;
#[cfg(test)]
mod tests;
mod url;
mod views;

pub use backend::{AdminBackend, OverrideError, PendingResponses, PendingSave, ReloadOrder};
pub use bans::{BanChange, BanError, BanOrder, BanView};
pub use busiest::{BusiestView, busiest, busiest_table};
pub use cell::{plain, span};
pub use client::{Client, ClientError};
pub use client_report::{
    PrintedEvents, bytes, client_reports, clients_table, clock, event_lines, kick_lines,
};
pub use closing::{ClosingMemberView, ClosingView, JobView, SessionsView};
pub use columns::{TableStyle, Width};
pub use history::{EndpointHistory, HistoryQuery, HistoryView, InstanceHistory, Series};
pub use live::{
    CLIENTS_BYTES_MAX, ClientView, ClientsView, EndView, MemberResponse, REFUSED_MAX, RefusalView,
    client_path,
};
pub use misplaced::{level_line, reassigned_line};
pub use problems::{ProblemSection, ProblemView, Severity, problem_lines, sort as sort_problems};
pub use routes::respond_to_member;
pub use server::{AdminHandle, AdminStartError, Settings, bind, start};
pub use tables::{
    ban_lines, bans_table, drain_lines, drains_table, empty_lines, members_table, mistakes_of,
    pools_table, reload_lines, status_table,
};
pub use views::{
    ChangeView, DiscoveryView, DrainView, EndpointView, FallbackView, LevelView, ListenerView,
    MemberView, OutageView, PoolView, ReadinessView, ReloadView, SeenByView, SpreadView,
    StatusView,
};
