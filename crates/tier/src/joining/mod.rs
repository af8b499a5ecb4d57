//! The way of one client to a broker. `relay::connect::search` carries these decisions out, and
//! `balance` chooses each broker.
//!
//! Reading order: `join` (the states and their deadlines), `report` (what the pool learns),
//! `failover` (what follows a failed attempt), `attempts` (the limits of a search), `outage` (the
//! wait for a broker), `stops` (when its API is checked), `client` (a client that closes before its
//! CONNACK), `order` (of the connections of one client), `budget`, `logins`.

pub mod attempts;
pub mod budget;
pub mod client;
pub mod failover;
pub mod join;
pub mod logins;
pub mod order;
pub mod outage;
pub mod report;
pub mod stops;
