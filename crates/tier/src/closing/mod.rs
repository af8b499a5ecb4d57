//! Decides which connections a member closes on purpose, and when.
//!
//! Each cause is a job in one table. The members publish which jobs they run, so all jobs of the
//! tier share one rate without a leader. [`goodbye`] has the steps of a single close. What happens
//! to the client's will afterwards is not decided here.
//!
//! Reading order: [`job`], [`table`], [`rate`], [`admission`], [`brake`]. Then the causes that have
//! rules of their own: [`empty`], [`down`], [`vanished`], [`unfit`], [`level_plan`] with
//! [`level_brake`], [`instances`], [`stop`].

pub mod admission;
pub mod brake;
pub mod down;
pub mod empty;
#[cfg(test)]
mod fixtures;
pub mod goodbye;
pub mod instances;
pub mod job;
pub mod level_brake;
pub mod level_plan;
pub mod rate;
mod schedule;
pub mod stop;
pub mod table;
pub mod unfit;
pub mod unread;
pub mod vanished;

use std::time::Duration;

/// How long `empty`, `level` and an old process wait for a closed client to come back. `hold` is
/// `goodbye.hold`.
///
/// The wait is needed without holds, too: a session moves only when its client is back, and is lost
/// if its broker is stopped before.
pub fn return_time(hold: Duration) -> Duration {
    hold.max(Duration::from_secs(30))
}
