//! The rules that end a connection when a packet breaks one, and their names in logs, metrics and
//! DISCONNECT.

use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

/// The rule that a packet broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Breach {
    /// Inconsistent lengths, or a PUBLISH with QoS 3. This rule is always active, because such a
    /// packet cannot be checked for the others.
    MalformedPacket,
    /// Larger than [`super::PacketLimits::packet_bytes_max`].
    PacketTooLarge,
    /// Longer than [`super::PacketLimits::topic_bytes_max`].
    TopicTooLong,
    /// More levels than [`super::PacketLimits::topic_levels_max`].
    TopicTooDeep,
    /// Above [`super::PacketLimits::topic_alias_max`].
    TopicAliasTooHigh,
    /// Forbidden by [`super::PacketLimits::retain`].
    RetainNotAllowed,
    /// Above [`super::PacketLimits::qos_max`].
    QosTooHigh,
}

impl Breach {
    /// All rules.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("all of them");

    /// The name in logs and the metric label.
    pub fn label(self) -> &'static str {
        self.into()
    }

    /// The reason code in the DISCONNECT to a client of MQTT 5.0 (§3.14.2.1).
    pub const fn reason_code(self) -> u8 {
        match self {
            Self::MalformedPacket => 0x81,
            Self::TopicTooLong | Self::TopicTooDeep => 0x90,
            Self::TopicAliasTooHigh => 0x94,
            Self::PacketTooLarge => 0x95,
            Self::RetainNotAllowed => 0x9a,
            Self::QosTooHigh => 0x9b,
        }
    }

    /// The CONNACK for a client of MQTT 5.0 that breaks the rule during an enhanced authentication,
    /// when no DISCONNECT may be sent yet ([MQTT-3.14.0-1]).
    pub const fn connack(self) -> [u8; 5] {
        let code = match self {
            // A CONNACK has no code for it (§3.2.2.2), so it is a protocol error.
            Self::TopicAliasTooHigh => 0x82,
            _ => self.reason_code(),
        };
        [0x20, 3, 0, code, 0]
    }
}

/// The rules that a connection broke in a dry run, each reported once. Both fields have one bit for
/// each rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShadowBreaches {
    broken: u8,
    told: u8,
}

impl ShadowBreaches {
    pub(super) const EMPTY: Self = Self { broken: 0, told: 0 };

    pub(super) const fn record(&mut self, breach: Breach) {
        self.broken |= bit(breach);
    }

    pub(super) fn take(&mut self) -> Option<Breach> {
        let new = self.broken & !self.told;
        if new == 0 {
            return None;
        }
        let breach = Breach::ALL.into_iter().find(|breach| new & bit(*breach) != 0)?;
        self.told |= bit(breach);
        Some(breach)
    }
}

const fn bit(breach: Breach) -> u8 {
    match breach {
        Breach::MalformedPacket => 1,
        Breach::PacketTooLarge => 1 << 1,
        Breach::TopicTooLong => 1 << 2,
        Breach::TopicTooDeep => 1 << 3,
        Breach::TopicAliasTooHigh => 1 << 4,
        Breach::RetainNotAllowed => 1 << 5,
        Breach::QosTooHigh => 1 << 6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_breach_is_reported_once() {
        let mut breaches = ShadowBreaches::EMPTY;
        assert_eq!(breaches.take(), None);
        for breach in [Breach::ALL, Breach::ALL].concat() {
            breaches.record(breach);
        }
        let mut all = Vec::new();
        while let Some(breach) = breaches.take() {
            breaches.record(breach);
            all.push(breach);
        }
        assert_eq!(all, Breach::ALL);
    }

    #[test]
    fn labels_are_distinct() {
        for breach in Breach::ALL {
            let same = Breach::ALL.iter().filter(|other| other.label() == breach.label());
            assert_eq!(same.count(), 1, "{breach:?}");
        }
    }
}
