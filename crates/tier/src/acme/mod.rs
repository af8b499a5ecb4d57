//! The tier's own certificate from a CA (RFC 8555): which certificate wins, who orders the next one,
//! and when. The protocol, the keys and the files are in `src/acme` of the program.
//!
//! Reading order: [`dates`] compares certificates, [`attempt`] is the record of the last order that
//! all members share, [`schedule`] decides from both, and [`challenges`] is what the members answer
//! to the CA. Times are Unix seconds, because they come from certificates and outlive restarts.

pub mod attempt;
pub mod challenges;
pub mod dates;
pub mod schedule;
#[cfg(test)]
mod tests;

const MINUTE_S: u64 = 60;
const HOUR_S: u64 = 60 * MINUTE_S;
const DAY_S: u64 = 24 * HOUR_S;

/// A time that is further ahead comes from a wrong clock. Members whose clocks differ by half of
/// this do not understand each other.
const CLOCK_SLACK_S: u64 = MINUTE_S;

/// How long an attempt to get a certificate may take, from the account to the download.
pub const ATTEMPT_TIMEOUT_S: u64 = 2 * MINUTE_S;
