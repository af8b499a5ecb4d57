//! Several instances in one process, on a virtual clock. A seed replays exactly.
//!
//! Gossip, `pool`, the search for a broker, `closing`, `goodbye`, `running`, the registry of
//! connections and the routes of the admin API run as they ship. Threads, datagrams, probes and
//! sockets are replaced at their seams. The workers' event loop and chitchat stay outside.
//!
//! Reading order: `threads` (time and its cost), `network`, `devices`, `brokers`, `logins`,
//! `incidents` and `subscribers` (the surroundings), `worker` and `process` (an
//! instance), `plain` (the reference), `world` (what a test can do), `judge` (what was promised),
//! `seeds` and `totals` (what chance may do). Then the tests: `generated`, `floor`, `failover`,
//! `admission`, `access_control`, `brakes`, `holds`, `jobs`, `limits`, `moves`, `outages`, `scale`,
//! `splits`, `starts`.
//!
//! `scripts/sim.sh` runs them, and `TIDEGATE_SIM_SEED=17 scripts/sim.sh 1 no_promise` replays one
//! seed.

mod access_control;
mod admission;
mod brakes;
mod brokers;
mod devices;
mod failover;
mod floor;
mod generated;
mod holds;
mod incidents;
mod jobs;
mod judge;
mod limits;
mod logins;
mod moves;
mod network;
mod outages;
mod plain;
mod process;
mod scale;
#[path = "../../tests/support/seeds.rs"]
mod seeds;
mod splits;
mod starts;
mod subscribers;
mod threads;
mod totals;
mod worker;
mod world;
