//! From accept to CONNACK.
//!
//! Reading order: `preface` reads PROXY header, TLS, WebSocket upgrade and CONNECT into a
//! `pending_client`. `join` finds a broker by a `search`, which makes one `attempt` after the other
//! by the rules of `tidegate_tier::joining`, while `searching_client` follows the client. These
//! three also run in the simulation: `dialer` is their seam, and `sockets` its real side.
//! `arrival` keeps the order of one client id, `handshake` does TLS with either side, `comeback`
//! ends the hold of a will, and `reject` closes a refused client.

pub(super) mod arrival;
mod attempt;
pub(super) mod comeback;
pub(super) mod dialer;
pub(super) mod handshake;
pub(super) mod join;
pub(super) mod pending_client;
pub(super) mod preface;
pub(super) mod reject;
pub(super) mod route;
pub(super) mod search;
pub(super) mod searching_client;
mod sockets;
