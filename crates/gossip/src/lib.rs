//! The connection to the other members of the tier: membership, sealed gossip, and pushed counts.
//!
//! Reading order: `handle` ([`Cluster`]), `core` (the one task), `reader` and `read_pace` (when it
//! reads), `gossip` (finds members, and carries records over any chain of them; the only file that
//! uses chitchat), `transport`, `datagram`, `keyring` and `parts` (sealing), `inquiry` and
//! `exchange` (queries to other members), `ping` (queries without joining), `incompatible` (members
//! that cannot be understood), `roll_call` (members that should be there), `virtual_network` (for
//! the simulation). `tidegate_tier::members` makes the decisions.
//!
//! Invariant: no message is interpreted before it was opened with a key of the ring, and no
//! connection depends on an answer. The cluster is advisory: a client of a burst waits 20 ms at
//! most for its news, and an instance without members serves.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

mod announcer;
mod budget;
mod core;
mod datagram;
mod error;
pub mod exchange;
mod gossip;
mod handle;
mod incompatible;
mod inquiry;
mod keyring;
mod parts;
mod ping;
pub mod read_pace;
mod reader;
mod roll_call;
mod seeds;
mod settings;
mod signal;
mod stats;
mod transport;
mod virtual_network;

pub use budget::QueryPurpose;
pub use core::{CountSink, DeferredNews, FactSource};
pub use datagram::RejectReason;
pub use error::ClusterError;
pub use handle::{Cluster, OwnInfo, PoolSide, PublishedAddresses};
pub use inquiry::{Inquiry, InquiryReply, REPLY_BYTES_MAX, UrgentInquiries};
pub use keyring::{KEY_BYTES, KEYS_MAX, KeyError, generate_key, key_lines};
pub use ping::{PingReply, ping_members};
pub use seeds::{SeedError, SeedFuture, SeedResolver};
pub use settings::{Seed, Settings, family_mismatch};
pub use stats::{ClusterCollector, ClusterStats};
pub use virtual_network::{VirtualNetwork, VirtualSocket};

#[cfg(test)]
mod tests;
