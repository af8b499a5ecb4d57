//! What is in force in an instance. `app` builds it, `process` changes it; the admin API and
//! planned closes read it.
//!
//! Reading order:
//! - `active_config` is the configuration, `fingerprint` compares it between members.
//! - `pools` and `pool_set` hold the brokers. `own_sockets` removes brokers that are this instance
//!   itself, `families` their second addresses. `outage` dates a pool without brokers.
//! - `listeners` accept clients, and `contexts` connects them with the pools. `limits` and `memory`
//!   limit the instance. `watched_files` has their changed files loaded.
//! - `tier` has the members, `cluster_link` exchanges state with them, `member_queries` queries
//!   them, `job_exchange` publishes what the closer does, `client_id_conflicts` looks there for
//!   duplicate client ids.
//! - `orders` applies and stores operators' orders, `bans` applies bans. `phase` says whether the
//!   instance still serves.
//! - `old_processes` lists the processes that upgrades have left behind. `old_members` has what
//!   those of 0.9.0 need.

pub(crate) mod acme_exchange;
pub(crate) mod active_config;
pub(crate) mod bans;
mod client_id_conflicts;
pub(crate) mod cluster_link;
pub(crate) mod contexts;
mod families;
pub(crate) mod fingerprint;
pub(crate) mod folders;
mod job_exchange;
pub(crate) mod limits;
pub(crate) mod listeners;
pub(crate) mod member_queries;
pub(crate) mod memory;
pub(crate) mod name_bans;
pub(crate) mod name_exchange;
pub(crate) mod old_members;
pub(crate) mod old_processes;
pub(crate) mod orders;
mod outage;
pub(crate) mod own_sockets;
pub(crate) mod phase;
pub(crate) mod pool_set;
pub(crate) mod pools;
#[cfg(test)]
pub(crate) mod test_setup;
pub(crate) mod tier;
pub(crate) mod watched_files;
