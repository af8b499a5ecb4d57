//! The record by which a name server shows its own state, and the query for it. Members use it when
//! they receive no messages of each other.

use super::zone::ZoneRecord;
use hickory_proto::op::{Message, MessageType, Query};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, RecordType};

/// The label of the state record, directly below the zone's apex. Members of different releases
/// query each other for it, so it must not change.
const LABEL: &str = "_tidegate";

fn state_name(apex: &Name) -> Name {
    // If the zone's name is too long for another label, the record is at the apex.
    apex.prepend_label(LABEL).unwrap_or_else(|_| apex.clone())
}

/// A TXT record with one word. `None`: the word is too long.
pub fn state_record(apex: &Name, word: &str) -> Option<ZoneRecord> {
    let text = TXT::try_from(word.to_owned()).ok()?;
    Some(ZoneRecord { name: state_name(apex), data: RData::TXT(text) })
}

/// The query for [`state_record`].
pub fn state_query(apex: &Name, id: u16) -> Vec<u8> {
    let mut query = Message::query();
    query.metadata.id = id;
    query.add_query(Query::query(state_name(apex), RecordType::TXT));
    query.to_vec().unwrap_or_default()
}

/// The word in a reply to [`state_query`]. It is empty if the reply is truncated, or lacks the record.
///
/// `None`: it is no such reply, or from a server that is not authoritative for the zone.
pub fn state_of(reply: &[u8], id: u16) -> Option<String> {
    let reply = Message::from_vec(reply).ok()?;
    let metadata = &reply.metadata;
    if metadata.id != id
        || metadata.message_type != MessageType::Response
        || !metadata.authoritative
    {
        return None;
    }
    let word = reply.answers.iter().find_map(|record| match &record.data {
        RData::TXT(text) => text.txt_data.first(),
        _ => None,
    });
    Some(word.map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default())
}
