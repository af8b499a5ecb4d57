//! Packets that tidegate sends for a client or a broker (MQTT 5.0 §3.14, 3.1.1 §3.14). The relay
//! recognises those of clients.

use super::{Decoded, FixedHeader};

const DISCONNECT_TYPE: u8 = 14;

/// DISCONNECT from a client. 5.0 §3.14.2.1 allows omitting reason code 0x00, so the bytes are the
/// same in all versions.
pub const DISCONNECT: &[u8] = &[0xe0, 0x00];

/// PINGREQ, the same in all versions (5.0 §3.12).
pub const PINGREQ: &[u8] = &[0xc0, 0x00];

/// DISCONNECT from a server, which exists only in 5.0. Without properties, their length is omitted
/// (5.0 §3.14.2.2.1).
pub const fn disconnect(reason: u8) -> [u8; 3] {
    [0xe0, 1, reason]
}

/// A packet that a client has sent behind its CONNECT, without waiting for the CONNACK. Later
/// variants matter more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EarlyPacket {
    /// A DISCONNECT that does nothing but cancel the will. In 5.0, only reason code 0x00 does that
    /// (§3.1.2.5).
    Disconnect,
    /// A packet that changes the session: SUBSCRIBE, UNSUBSCRIBE, an acknowledgement, or any other
    /// DISCONNECT, which may set the session's expiry (5.0 §3.14.2.2.2).
    Request,
    /// A message.
    Publish,
}

impl EarlyPacket {
    /// The one that matters most among the packets of [`Self::whole`].
    pub fn find(bytes: &[u8]) -> Option<Self> {
        let classify = |(header, packet): (FixedHeader, &[u8])| match (
            header.packet_type,
            packet.get(usize::from(header.header_length)..)?,
        ) {
            (3, _) => Some(Self::Publish),
            (DISCONNECT_TYPE, [] | [0] | [0, 0]) => Some(Self::Disconnect),
            (4..=8 | 10 | DISCONNECT_TYPE, _) => Some(Self::Request),
            _ => None,
        };
        packets(bytes).filter_map(classify).max()
    }

    /// The complete packets at the start of `bytes`, up to and including a DISCONNECT.
    pub fn whole(bytes: &[u8]) -> &[u8] {
        let length = packets(bytes).map(|(_, packet)| packet.len()).sum();
        bytes.get(..length).unwrap_or_default()
    }
}

fn packets(mut bytes: &[u8]) -> impl Iterator<Item = (FixedHeader, &[u8])> {
    std::iter::from_fn(move || {
        let header = FixedHeader::decode(bytes).ok().and_then(Decoded::value)?;
        let (packet, rest) = bytes.split_at_checked(header.packet_length())?;
        bytes = if header.packet_type == DISCONNECT_TYPE { &[] } else { rest };
        Some((header, packet))
    })
}

#[cfg(test)]
mod tests {
    use super::EarlyPacket::{self, Disconnect, Publish, Request};

    #[test]
    fn whole_packets_end_before_a_part_of_one_and_with_a_disconnect() {
        assert_eq!(EarlyPacket::whole(b"\xc0\0\x82\x02\0"), b"\xc0\0");
        assert_eq!(EarlyPacket::whole(b"\xc0\0\xe0\0\xc0\0"), b"\xc0\0\xe0\0");
    }

    #[test]
    fn the_complete_packet_that_matters_most_is_found_among_others() {
        for (bytes, expected) in [
            (&b""[..], None),
            (b"\xc0\0", None),
            (b"\xc0\0\x82\x02\x30\0", Some(Request)),
            (b"\xa2\x02\0\x01\xe0\0", Some(Request)),
            (b"\x62\x02\0\x01\x30\x03\0\x01t", Some(Publish)),
            (b"\xe0\x07\0\x05\x11\0\0\0\0", Some(Request)),
            (b"\xe0\0\x30\x03\0\x01t", Some(Disconnect)),
            (b"\xc0\0\x30\x03\0\x01t\xe0\0", Some(Publish)),
            (b"\x30\x03\0\x01", None),
            (b"\xc0\0\xe0\0", Some(Disconnect)),
            (b"\xe0\x02\0\0", Some(Disconnect)),
            (b"\xe0\x01\x04", Some(Request)),
            (b"\x30\xff\xff\xff\xff\x01", None),
        ] {
            assert_eq!(EarlyPacket::find(bytes), expected, "{bytes:?}");
        }
    }
}
