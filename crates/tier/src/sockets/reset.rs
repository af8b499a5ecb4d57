//! Whether a client's reset is passed on to its broker.
//!
//! An orderly close keeps the local port in `TIME_WAIT` for a minute, so a fleet that a firewall
//! has reset would find none when it returns. But after a reset the broker's next write fails, and
//! it drops what it has not read yet. Delivery matters more than the port.
//!
//! So the ports of clients that are reset just after a packet, or while their broker may owe them
//! an answer, stay taken for a minute. With over half of the ports in use, some of those clients
//! cannot return until then, unless `net.ipv4.tcp_tw_reuse` is 1.
//!
//! A reset that is passed on has costs. TCP does not repeat a lost one, so the broker may only
//! notice at the end of the client's keep-alive. Messages with QoS 0 get no answer, so a broker
//! that has left them unread for over a second may drop them, as behind HAProxy. Rarely, a reset
//! also loses a DISCONNECT, if older messages were still on their way to the client. The broker
//! then publishes the will.

use std::time::Duration;

/// The time in which a working broker reads what its host has acknowledged.
const READING_TIME: Duration = Duration::from_secs(1);

/// What a client has sent after its CONNECT, from the safest for a reset to the least safe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SentPackets {
    /// The CONNACK shows that the broker has read all.
    #[default]
    None,
    /// Packets that need no answer, or after which the broker has sent something.
    Settled,
    /// The broker may owe an answer, and so may have stalled.
    Unanswered,
}

impl SentPackets {
    /// For one read. It runs for every message, so it recognises only a single packet of up to 16
    /// KiB.
    #[inline]
    pub fn of(read: &[u8]) -> Self {
        // PUBLISH with QoS 0, PUBACK and PUBCOMP get no answer.
        let [0x30 | 0x31 | 0x40 | 0x70, rest @ ..] = read else {
            return Self::Unanswered;
        };
        let is_alone = match rest {
            [length @ ..0x80, body @ ..] => usize::from(*length) == body.len(),
            [low, high @ ..0x80, body @ ..] => {
                usize::from(*high) * 128 + usize::from(low & 0x7f) == body.len()
            }
            _ => false,
        };
        if is_alone { Self::Settled } else { Self::Unanswered }
    }
}

/// How far the data on a connection to a broker has come.
#[derive(Clone, Copy, Debug)]
pub struct SentData {
    /// The broker's host has acknowledged all of it.
    pub is_acknowledged: bool,
    /// Since the last of it was sent.
    pub age: Duration,
}

impl SentData {
    /// Whether a reset would lose none of these packets.
    pub fn allows_reset(self, packets: SentPackets) -> bool {
        self.is_acknowledged
            && match packets {
                SentPackets::None => true,
                SentPackets::Settled => self.age >= READING_TIME,
                SentPackets::Unanswered => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_is_passed_on_only_when_it_can_overtake_nothing() {
        for (is_acknowledged, age_ms, packets, expected) in [
            (true, 0, SentPackets::None, true),
            (true, 999, SentPackets::Settled, false),
            (true, 1000, SentPackets::Settled, true),
            (true, 60_000, SentPackets::Unanswered, false),
            (false, 60_000, SentPackets::Settled, false),
        ] {
            let sent = SentData { is_acknowledged, age: Duration::from_millis(age_ms) };
            assert_eq!(sent.allows_reset(packets), expected, "{sent:?} {packets:?}");
        }
    }

    #[test]
    fn only_a_whole_packet_without_an_answer_is_settled() {
        let long = [&[0x31, 0xac, 2][..], &[0; 300]].concat();
        for read in [&b"\x30\x03\0\x01t"[..], b"\x40\x02\0\x01", &long] {
            assert_eq!(SentPackets::of(read), SentPackets::Settled);
            assert_eq!(SentPackets::of(&read[..read.len() - 1]), SentPackets::Unanswered);
            assert_eq!(SentPackets::of(&[read, b"\xe0\0"].concat()), SentPackets::Unanswered);
        }
        for read in [&b"\x32\x05\0\x01t\0\x01"[..], b"\xc0\0", b"\xe0\0"] {
            assert_eq!(SentPackets::of(read), SentPackets::Unanswered);
        }
    }
}
