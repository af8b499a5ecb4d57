//! Rules of the operator that reject a CONNECT before a broker is selected.

use super::pattern::Pattern;
use super::{ConnackRefusal, Connect, Version};

/// `listeners.mqtt.deny`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DenyRules {
    /// `versions`: protocol versions.
    pub versions: Vec<Version>,
    /// `client_ids`: patterns.
    pub client_ids: Vec<Pattern>,
    /// `empty_client_id`: clients without a client id.
    pub empty_client_id: bool,
    /// `will`: clients with a will.
    pub will: bool,
    /// `keep_alive_max`: in seconds. A client without a keep-alive exceeds it.
    pub keep_alive_max: Option<u16>,
    /// `keep_alive = "clamp"`: a 5.0 client above the maximum gets the maximum (Server Keep
    /// Alive). Clients of 3.x cannot receive it, and are rejected.
    pub clamps: bool,
}

/// The rule that rejects a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// `versions`
    #[error("MQTT {0} is denied here (mqtt.deny.versions)")]
    Version(&'static str),
    /// `client_ids`
    #[error("its client id is denied here (mqtt.deny.client_ids)")]
    ClientId,
    /// `empty_client_id`
    #[error("an empty client id is denied here (mqtt.deny.empty_client_id)")]
    EmptyClientId,
    /// `will`
    #[error("a will is denied here (mqtt.deny.will)")]
    Will,
    /// `keep_alive_max`
    #[error("a keep-alive of {0} s is over the maximum (mqtt.deny.keep_alive_max)")]
    KeepAlive(u16),
}

impl Denial {
    /// The reason in the CONNACK.
    pub const fn refusal(self) -> ConnackRefusal {
        match self {
            Self::Version(_) => ConnackRefusal::UnsupportedVersion,
            Self::ClientId | Self::EmptyClientId => ConnackRefusal::ClientIdentifier,
            Self::Will | Self::KeepAlive(_) => ConnackRefusal::NotAuthorized,
        }
    }
}

impl DenyRules {
    /// Returns the keep-alive that replaces the client's own, if any, or the first rule that
    /// rejects the client.
    pub fn evaluate(&self, connect: &Connect<'_>) -> Result<Option<u16>, Denial> {
        if self.versions.contains(&connect.version) {
            return Err(Denial::Version(connect.version.label()));
        }
        if self.empty_client_id && connect.client_id.is_empty() {
            return Err(Denial::EmptyClientId);
        }
        let mut patterns = self.client_ids.iter();
        if patterns.any(|pattern| pattern.matches(connect.client_id)) {
            return Err(Denial::ClientId);
        }
        if self.will && connect.will.is_some() {
            return Err(Denial::Will);
        }
        match self.keep_alive_max {
            Some(max) if connect.keep_alive == 0 || connect.keep_alive > max => {
                if self.clamps && connect.version == Version::V5 {
                    Ok(Some(max))
                } else {
                    Err(Denial::KeepAlive(connect.keep_alive))
                }
            }
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mqtt::{Properties, Will};

    #[test]
    fn each_rule_refuses_its_clients_and_no_others() {
        let good = Connect {
            version: Version::V5,
            bridge: false,
            client_id: b"meter-7",
            clean_start: true,
            keep_alive: 60,
            username: None,
            password: None,
            will: None,
            properties: Properties::EMPTY,
        };
        let deny = DenyRules {
            versions: vec![Version::V31],
            client_ids: vec![Pattern::new("test-*".into())],
            empty_client_id: true,
            will: true,
            keep_alive_max: Some(600),
            clamps: true,
        };
        let will = Will {
            topic: b"t",
            payload: b"",
            qos: 0,
            retain: false,
            properties: Properties::EMPTY,
        };
        for (connect, expected) in [
            (good, Ok(None)),
            (Connect { version: Version::V31, ..good }, Err(Denial::Version("3.1"))),
            (Connect { client_id: b"", ..good }, Err(Denial::EmptyClientId)),
            (Connect { client_id: b"test-1", ..good }, Err(Denial::ClientId)),
            (Connect { will: Some(will), ..good }, Err(Denial::Will)),
            (Connect { keep_alive: 600, ..good }, Ok(None)),
            (Connect { keep_alive: 601, ..good }, Ok(Some(600))),
            (
                Connect {
                    keep_alive: 601,
                    properties: Properties::new(b"\x15\x00\x05SCRAM"),
                    ..good
                },
                Ok(Some(600)),
            ),
            (Connect { keep_alive: 0, ..good }, Ok(Some(600))),
            (Connect { keep_alive: 0, version: Version::V311, ..good }, Err(Denial::KeepAlive(0))),
        ] {
            assert_eq!(deny.evaluate(&connect), expected, "{connect:?}");
            assert_eq!(DenyRules::default().evaluate(&connect), Ok(None));
        }
        let strict = DenyRules { clamps: false, ..deny };
        let over = Connect { keep_alive: 601, ..good };
        assert_eq!(strict.evaluate(&over), Err(Denial::KeepAlive(601)));
    }
}
