//! Forwards only whole packets, while a connection whose will is held comes to its end.
//!
//! A broker that has got a part of a packet can be sent neither a PINGREQ nor a DISCONNECT. So once the sink is between two packets, the
//! beginning of the next one waits here for its end. If that never comes, the packet is lost, as in any close.

use super::direction::RelayPath;
use tidegate_wire::mqtt::Framer;

/// A packet that is larger is not forwarded any more, and neither is anything after it.
const WITHHELD_BYTES_MAX: usize = 64 * 1024;

/// See the module.
#[derive(Debug)]
pub(crate) struct PacketGate {
    /// The position in what was read from the source.
    read: Framer,
    withheld: Vec<u8>,
}

impl PacketGate {
    /// `position`: in the packets that have been forwarded.
    pub(crate) const fn new(position: Framer) -> Self {
        Self { read: position, withheld: Vec::new() }
    }

    /// The position in what was read from the source.
    pub(crate) const fn read(&self) -> Framer {
        self.read
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.withheld.is_empty()
    }

    /// Whether the source is not read any more. The client gets nothing after the first boundary; what it sends is forwarded to the last.
    pub(crate) fn is_shut(&self, path: RelayPath, forwarded: Framer) -> bool {
        forwarded.is_between()
            && (path == RelayPath::ToClient || self.withheld.len() > WITHHELD_BYTES_MAX)
    }

    /// Takes one read, and returns what is to be forwarded now.
    pub(crate) fn admit(&mut self, bytes: &[u8], forwarded: Framer) -> Vec<u8> {
        let passed = match self.read.pass_parts(bytes, |_| {}) {
            Some(boundary) => self.withheld.len() + boundary,
            None if forwarded.is_between() => 0,
            None => bytes.len(),
        };
        self.withheld.extend_from_slice(bytes);
        self.withheld.drain(..passed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_the_first_boundary_on_all_whole_packets_pass_and_nothing_else() {
        let packets = [
            &b"\x30\x05first"[..],
            b"\xc0\0",
            &[&[0x30, 0x80, 1][..], &[7; 128]].concat(),
            b"\x30\x09cut",
        ]
        .map(<[u8]>::to_vec);
        let stream = packets.concat();
        for (begun, piece) in (0..7).flat_map(|begun| (1..40).map(move |piece| (begun, piece))) {
            let (mut forwarded, mut sink) = (Framer::begin(), stream[..begun].to_vec());
            forwarded.pass(&sink);
            let mut gate = PacketGate::new(forwarded);
            for read in stream[begun..].chunks(piece) {
                let (passed, was_between) = (gate.admit(read, forwarded), forwarded.is_between());
                forwarded.pass(&passed);
                assert!(forwarded.is_between() || !was_between, "{begun} {piece}");
                sink.extend(passed);
            }
            assert_eq!(sink, packets[..3].concat(), "{begun} {piece}");
        }
    }
}
