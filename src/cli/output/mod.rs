//! Formats the responses of the admin API for the terminal.

mod cell;
mod clients;
mod columns;
mod events;
mod levelling;
mod name;
mod orders;
pub(crate) mod table;
mod tables;

pub(crate) use cell::{ban_option, bytes, listed, milliseconds, plain, rate, span};
pub(crate) use clients::{
    PrintedEvents, busiest_table, certificate_hint, client_reports, clients_table, clock,
    event_lines, kick_lines, member_notes, memory_notes, traffic,
};
pub(crate) use columns::{TableStyle, Width};
pub(crate) use events::event_sentence;
pub(crate) use levelling::{affinity_line, left_out_lines, level_line, reassigned_line};
pub(crate) use name::{instance_level_lines, name_lines};
pub(crate) use orders::{
    ban_lines, bans_table, drain_lines, drains_table, empty_lines, name_ban_lines, name_ban_note,
};
pub(crate) use tables::{
    PoolExtras, members_table, pools_table, readiness_table, reload_lines, status_table,
};

/// Reads a response that a test has written as JSON.
#[cfg(test)]
pub(super) fn view<T: serde::de::DeserializeOwned>(json: &serde_json::Value) -> T {
    T::deserialize(json).unwrap()
}
