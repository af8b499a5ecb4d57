//! From accept to CONNACK.
//!
//! Reading order: `preface` reads PROXY header, TLS, WebSocket upgrade and CONNECT into a
//! `pending_client`. `join` finds a broker by a `search`, and `establish` prepares the forwarding.
//!
//! The search decides nothing: it performs the actions of `tidegate_tier::joining::join`. `tasks`
//! has those that take time, and `surroundings` answers its questions. These three also run in the
//! simulation: `dialer` is their seam, and `sockets` its real side. `client_side` reads the client
//! meanwhile, and `authentication` relays AUTH packets.
//!
//! `order` and `arrival` keep the order of one client's connections, `handshake` does TLS with either
//! side, `comeback` ends the hold of a will, and `reject` closes a refused client.

pub(super) mod arrival;
mod authentication;
mod client_side;
pub(super) mod comeback;
pub(super) mod dialer;
pub(super) mod establish;
pub(super) mod handshake;
pub(super) mod join;
mod order;
pub(super) mod pending_client;
pub(super) mod preface;
pub(super) mod reject;
pub(super) mod route;
pub(super) mod search;
mod sockets;
pub(super) mod surroundings;
mod tasks;
