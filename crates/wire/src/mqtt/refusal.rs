//! CONNACK packets with which tidegate rejects clients itself.

use super::Version;

/// Why a client is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnackRefusal {
    /// No broker is available.
    ServerUnavailable,
    /// More clients connect than the brokers may receive.
    ServerBusy,
    /// The client connects too often.
    ConnectionRate,
    /// The client has reached its maximum number of connections.
    Quota,
    /// The CONNECT exceeds the size limit.
    PacketTooLarge,
    /// The lengths in the CONNECT are inconsistent.
    MalformedPacket,
    /// The protocol level is unknown or denied by the operator.
    UnsupportedVersion,
    /// The operator denies the client id.
    ClientIdentifier,
    /// The operator denies the client.
    NotAuthorized,
    /// The operator has banned a name of the client.
    Banned,
}

impl ConnackRefusal {
    /// The CONNACK for a client of `version`. `None`: the version has no code for it, so the
    /// connection is only closed (3.1.1 §4.8), or the packet exceeds the client's
    /// `packet_bytes_max` ([MQTT-3.1.2-24]).
    pub const fn connack(
        self,
        version: Version,
        packet_bytes_max: Option<u32>,
    ) -> Option<&'static [u8]> {
        match version {
            // Return codes of 3.1.1 table 3.1. 3.x has no Maximum Packet Size.
            Version::V31 | Version::V311 => match self {
                Self::UnsupportedVersion => Some(&[0x20, 2, 0, 1]),
                Self::ClientIdentifier => Some(&[0x20, 2, 0, 2]),
                Self::ServerUnavailable | Self::ServerBusy | Self::ConnectionRate | Self::Quota => {
                    Some(&[0x20, 2, 0, 3])
                }
                Self::NotAuthorized | Self::Banned => Some(&[0x20, 2, 0, 5]),
                Self::PacketTooLarge | Self::MalformedPacket => None,
            },
            Version::V5 => match packet_bytes_max {
                Some(0..=4) => None,
                _ => Some(self.connack_v5()),
            },
        }
    }

    /// Reason codes of 5.0 table 3-1, without properties.
    const fn connack_v5(self) -> &'static [u8; 5] {
        match self {
            Self::MalformedPacket => &[0x20, 3, 0, 0x81, 0],
            Self::UnsupportedVersion => &[0x20, 3, 0, 0x84, 0],
            Self::ClientIdentifier => &[0x20, 3, 0, 0x85, 0],
            Self::NotAuthorized => &[0x20, 3, 0, 0x87, 0],
            Self::ServerUnavailable => &[0x20, 3, 0, 0x88, 0],
            Self::ServerBusy => &[0x20, 3, 0, 0x89, 0],
            Self::Banned => &[0x20, 3, 0, 0x8a, 0],
            Self::PacketTooLarge => &[0x20, 3, 0, 0x95, 0],
            Self::Quota => &[0x20, 3, 0, 0x97, 0],
            Self::ConnectionRate => &[0x20, 3, 0, 0x9f, 0],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mqtt::{Decoded, FirstReply, decode_first_reply};

    const ALL: [ConnackRefusal; 10] = [
        ConnackRefusal::ServerUnavailable,
        ConnackRefusal::ServerBusy,
        ConnackRefusal::ConnectionRate,
        ConnackRefusal::Quota,
        ConnackRefusal::PacketTooLarge,
        ConnackRefusal::MalformedPacket,
        ConnackRefusal::UnsupportedVersion,
        ConnackRefusal::ClientIdentifier,
        ConnackRefusal::NotAuthorized,
        ConnackRefusal::Banned,
    ];

    fn code(refusal: ConnackRefusal, version: Version) -> Option<u8> {
        let packet = refusal.connack(version, None)?;
        match decode_first_reply(packet, version, 64) {
            Ok(Decoded::Complete { value: FirstReply::Connack(connack), consumed }) => {
                assert_eq!(consumed, packet.len());
                Some(connack.code)
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn every_refusal_is_a_connack_of_its_version_or_nothing() {
        let v5 = ALL.map(|refusal| code(refusal, Version::V5));
        let codes = [0x88, 0x89, 0x9f, 0x97, 0x95, 0x81, 0x84, 0x85, 0x87, 0x8a];
        assert_eq!(v5, codes.map(Some));
        for version in [Version::V31, Version::V311] {
            let v3 = ALL.map(|refusal| code(refusal, version));
            let busy = [Some(3); 4];
            let others = [None, None, Some(1), Some(2), Some(5), Some(5)];
            assert_eq!(v3[..4], busy, "{version:?}");
            assert_eq!(v3[4..], others, "{version:?}");
        }
    }

    #[test]
    fn mqtt_3_1_2_24_no_packet_is_larger_than_the_client_takes() {
        for refusal in ALL {
            for bytes_max in 0..=4 {
                let packet = refusal.connack(Version::V5, Some(bytes_max));
                assert_eq!(packet, None, "{refusal:?} for {bytes_max}");
            }
            for bytes_max in [5, 6, u32::MAX] {
                let packet = refusal.connack(Version::V5, Some(bytes_max));
                assert_eq!(packet.map(<[u8]>::len), Some(5), "{refusal:?}");
            }
        }
    }
}
