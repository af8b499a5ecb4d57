//! The pure rules of several members together, in virtual time with a resolution of microseconds.
//! Seeded and deterministic.
//!
//! It runs `Picker`, `PoolState`, `MemberProtocol`, `PeerReports` and `Slowness` without the tasks
//! around them, so it is quick enough for thousands of seeds and fifty members. Whole instances run
//! in `src/simulation` of the main crate.
//!
//! Reading order: `world` (the event loop) with `queue`, `clock`, `network` and `watch`; `instance`
//! (one process); `messaging` (messages between members); `clients`, `faults`, `invariants`,
//! `links`. Then the tests: `scenarios` (the acceptance numbers of the design), `storms`, `bans`,
//! `wills`, `slowness`, `zones`, `floor` (generated arrivals, beside other balancers) and `fuzz`
//! (random faults). `name` has a model of its own, with resolvers, and so has `hellos`, the storm
//! of impatient TLS clients. `routing` has generated splits of the brokers' cluster, and
//! `keepalive` the probes of a quiet fleet. `acme` plays years of renewals.
//!
//! `TIDEGATE_SIM_SEED=17 scripts/sim.sh 1 fuzz` replays one seed. `scripts/sim.sh 5000` runs
//! everything in full size, on fresh seeds.

mod acme;
mod bans;
mod clients;
mod clock;
mod faults;
mod floor;
mod fuzz;
mod hellos;
mod instance;
mod invariants;
mod keepalive;
mod links;
mod messaging;
mod name;
mod network;
mod queue;
mod routing;
mod scenarios;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "which seeds to play")]
#[path = "../../../../tests/support/seeds.rs"]
mod seeds;
mod slowness;
mod storms;
mod watch;
mod wills;
mod world;
mod zones;
