//! From accept to CONNACK.
//!
//! Reading order: `preface` reads PROXY header, TLS, WebSocket upgrade and CONNECT into a `pending_client`. `join` finds a broker by a
//! `search`, which makes one `attempt` after the other, as far as the client's `retries` allow. `wait` has the rules for a broker that does
//! not answer, `departure` those for a client that leaves meanwhile. `handshake` is the TLS handshake with either side, `comeback` ends the
//! hold of its will, `reject` closes a refused client.

pub(super) mod attempt;
pub(super) mod comeback;
mod departure;
pub(super) mod handshake;
pub(super) mod join;
pub(super) mod pending_client;
pub(super) mod preface;
pub(super) mod reject;
pub(super) mod retries;
pub(super) mod route;
pub(super) mod search;
mod wait;
