//! A simulated tier: several instances run the production code in virtual time, with a modelled network, endpoints and clients. Seeded and
//! deterministic; no sockets, threads or real clock.
//!
//! Production code: `Picker`, `PoolState`, `MemberProtocol`, `PeerReports`, `Slowness`, `AdmissionQueue`, `JobTable` and the limits per source.
//!
//! Reading order: `world` (the event loop) with `queue`, `clock`, `network` and `watch`; `instance` (one process); `messaging` (messages
//! between members); `clients`, `intake`, `source_limiter`, `faults`, `invariants`, `links`. Then the tests: `scenarios` (the acceptance
//! numbers of the design), `storms`, `budgets`, `sources`, `bans`, `wills`, `closing`, `slowness`, `zones`, `floor` (generated arrivals, beside
//! other balancers) and `fuzz` (random faults). `name` has a model of its own, with resolvers, and so have `hellos` and `logins`, the
//! storms of impatient clients. `routing` has generated splits of the brokers' cluster.
//!
//! `TIDEGATE_SIM_SEED=17 cargo test -p tidegate-tier --test sim fuzz` replays one seed; `TIDEGATE_SIM_SEEDS=5000` runs more seeds, and
//! `TIDEGATE_SIM_FROM=100000` other ones.
//! `scripts/sim.sh` runs everything in full size and prints the figures.

mod bans;
mod budgets;
mod clients;
mod clock;
mod closing;
mod faults;
mod floor;
mod fuzz;
mod hellos;
mod instance;
mod intake;
mod invariants;
mod links;
mod logins;
mod messaging;
mod name;
mod network;
mod queue;
mod routing;
mod scenarios;
mod slowness;
mod source_limiter;
mod sources;
mod storms;
mod watch;
mod wills;
mod world;
mod zones;
