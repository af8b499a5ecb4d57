//! Decodes a query. The library allocates by the counts in the header and follows compression pointers, so size and counts are checked
//! first, on the twelve bytes of the header (RFC 1035 §4.1.1).

use hickory_proto::op::{Header, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::serialize::binary::BinDecodable as _;

/// The largest query, and the largest reply by UDP. It fits every path without fragments.
pub const QUERY_BYTES_MAX: u16 = 1232;

/// Records beside the question: an OPT, a signature, and the SOA of an incremental transfer.
const RECORDS_MAX: u32 = 3;

pub(super) enum DecodedQuery {
    /// It has exactly one question.
    Complete(Message),
    /// It gets a header with this code.
    Rejected(Metadata, ResponseCode),
    /// It is too short, or a reply. Two servers that answered replies would never stop.
    Ignored,
}

pub(super) fn decode(bytes: &[u8]) -> DecodedQuery {
    let Ok(Header { metadata, counts }) = Header::from_bytes(bytes) else {
        return DecodedQuery::Ignored;
    };
    if metadata.message_type != MessageType::Query {
        return DecodedQuery::Ignored;
    }
    let records = [counts.answers, counts.authorities, counts.additionals].map(u32::from);
    let is_bounded = bytes.len() <= usize::from(QUERY_BYTES_MAX)
        && counts.queries == 1
        && records.iter().sum::<u32>() <= RECORDS_MAX;
    match is_bounded.then(|| Message::from_vec(bytes)) {
        Some(Ok(message)) => DecodedQuery::Complete(message),
        _ if metadata.op_code != OpCode::Query => {
            DecodedQuery::Rejected(metadata, ResponseCode::NotImp)
        }
        _ => DecodedQuery::Rejected(metadata, ResponseCode::FormErr),
    }
}
