//! An authoritative name server for one zone, without its sockets: the bytes of a query in, the bytes of the reply out.
//!
//! It never recurses, and has neither zone transfers nor DNSSEC. Reading order: `query` (what is decoded), `zone` (what exists), `reply`.

mod query;
mod reply;
mod zone;

pub use query::QUERY_BYTES_MAX;
pub use reply::{DnsOutcome, DnsReply, DnsTransport, reply};
pub use zone::{ADDRESSES_MAX, DnsZone, ZoneRecord, ZoneRecordError, absolute_name};

#[cfg(test)]
mod tests;
