//! From accept to CONNACK.
//!
//! Reading order: `preface` reads PROXY header, TLS, WebSocket upgrade and CONNECT into a `pending_client`. `join` finds a broker by a
//! `search`, which makes one `attempt` after the other, by the rules of `tidegate_tier::joining`. `departure` notices a client that leaves
//! meanwhile. These share a `joining`, know no sockets, and also run in the simulation: `dialer` is their seam, and `sockets` its real side.
//! `handshake` is the TLS handshake with either side, `comeback` ends the hold of a client's will, `reject` closes a refused client.

mod attempt;
pub(super) mod comeback;
mod departure;
pub(super) mod dialer;
pub(super) mod handshake;
pub(super) mod join;
pub(super) mod joining;
pub(super) mod pending_client;
pub(super) mod preface;
pub(super) mod reject;
pub(super) mod route;
pub(super) mod search;
mod sockets;
