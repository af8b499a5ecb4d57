//! Finds brokers that accept clients and do not deliver their messages: they have not joined their
//! cluster, or the cluster has split.
//!
//! Each member keeps one connection to each broker, publishes at one and notes whether the message
//! arrives at another. Members exchange nothing about it. They agree because they test the same
//! links and weigh the result with the same counts of connections.
//!
//! The probe publishes instead of reading the cluster's list of nodes, because that list can be
//! complete while no message is delivered.
//!
//! Reading order: `round` (which messages are sent, and which arrived), `groups` (what one round
//! shows), `judge` (what several rounds show), `obstacles` (why a round shows nothing), `verdict`
//! (the result).

mod groups;
mod judge;
mod obstacles;
mod round;
#[cfg(test)]
mod tests;
mod verdict;

pub use judge::{ROUNDS_OUTSIDE, RoutedBroker, RoutingJudge};
pub use round::{PARTNERS_MAX, ProbeRound, ProbeRoute, STEPS};
pub use verdict::{ProbeObstacle, RoutingStanding, RoutingVerdict, Split};
