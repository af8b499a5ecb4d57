//! Closes connections on purpose. One task, on a thread of its own, runs a table of jobs, and each
//! cause has a file that says what its job selects and when it ends.
//!
//! The decisions are in `tidegate_tier::closing`. What a close means for client, broker and will is
//! in `relay`.
//!
//! Reading order: `closer`, `selection`, `admission`, `brake`, then any cause. A new cause needs a
//! `JobCause`, its close reason in `selection`, and a file that submits a [`closer::CloseJob`]. If
//! the cause becomes due by time alone, `sleep` has to keep the closer awake for it.

mod admission;
mod ban;
mod brake;
mod closer;
mod down;
mod drain;
mod empty;
mod fallback;
mod instances;
mod kick;
mod level;
mod orders;
mod overdue;
mod removed_pool;
mod report;
mod retire;
mod revoked;
mod rules;
mod selection;
mod sleep;
mod unfit;
mod vanished;

pub(crate) use admission::{admitted_rate, close_rate_max};
pub(crate) use closer::Closer;
pub(crate) use kick::{is_on, selects};
pub(crate) use orders::RunningOrder;
pub(crate) use unfit::{api_key_problem, unfit_obstacle};
pub(crate) use vanished::vanished_obstacle;
