//! Integration tests: one binary, one module per subject.

#![allow(clippy::unwrap_used, clippy::panic, reason = "helpers of tests may fail as tests do")]

#[path = "../support/mod.rs"]
mod support;

mod absent;
mod balancer;
mod bans;
mod certificates;
mod cgroup;
mod closing;
mod cluster;
mod command_line;
mod config;
mod contract;
mod deploy;
mod docs;
mod dual_stack;
mod endpoints;
mod ends;
mod faulty;
mod faulty_peers;
mod generated;
mod goodbye;
mod hold;
mod import;
mod init;
mod keep_alive;
mod legacy_pool;
mod limits;
mod live;
mod log_targets;
mod manual_broker;
mod name_server;
mod outbound;
mod passed_on;
mod planned_close;
mod pools;
mod process;
mod relay;
mod released;
mod reload;
mod reload_all;
mod report;
mod rig;
mod rules;
mod running;
mod schema;
mod service;
mod signals;
mod slow_brokers;
mod sources;
mod stalled_brokers;
mod startable;
mod storm;
mod structure;
mod support_smoke;
mod takeover;
mod tls_terminator;
mod tokens;
mod top;
mod validator;
mod vanished;
mod websocket;
mod websocket_ends;
mod zones;
