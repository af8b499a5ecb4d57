//! `[goodbye]`: connections that are closed on purpose.

use std::time::Duration;
use tidegate_wire::mqtt::Pattern;

/// The will topics of Sparkplug hosts. Edge nodes store their data only while these say that the
/// host is offline.
const NEVER_HELD_TOPICS: [&str; 2] = ["spBv1.0/STATE/", "STATE/"];

/// `[goodbye]`: how connections are closed on purpose, and whose wills are held.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `hold`: how long the broker's connection is kept for a client with a will, 0s to 10m,
    /// default 0s = never. No class of client is safe with a hold, because the will has to be
    /// cancelled before the broker has judged the new login.
    pub hold: Duration,
    /// `disconnect`: MQTT 5.0 clients get a DISCONNECT with the reason; default false.
    pub disconnect: bool,
    /// `except`: clients that are never held.
    pub except: Vec<HoldException>,
}

/// Clients that are never held. Each list that is not empty needs a matching pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HoldException {
    /// `will_topic`
    pub will_topic: Vec<Pattern>,
    /// `client_id`
    pub client_id: Vec<Pattern>,
    /// `username`
    pub username: Vec<Pattern>,
}

impl Settings {
    /// Whether the will of such a client is held.
    pub fn holds(&self, will_topic: &str, client_id: &str, username: Option<&str>) -> bool {
        let matches = |patterns: &[Pattern], text: Option<&str>| {
            let is_match = |text: &str| patterns.iter().any(|one| one.matches(text.as_bytes()));
            patterns.is_empty() || text.is_some_and(is_match)
        };
        let is_excepted = |exception: &HoldException| {
            matches(&exception.will_topic, Some(will_topic))
                && matches(&exception.client_id, Some(client_id))
                && matches(&exception.username, username)
        };
        !self.hold.is_zero()
            && !NEVER_HELD_TOPICS.iter().any(|prefix| will_topic.starts_with(prefix))
            && !self.except.iter().any(is_excepted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exception_needs_all_its_conditions_and_adds_to_those_for_sparkplug() {
        let pattern = |text: &str| vec![Pattern::new(text.to_owned())];
        let except = vec![
            HoldException { will_topic: pattern("control/*"), ..HoldException::default() },
            HoldException {
                client_id: pattern("scada-*"),
                username: pattern("*"),
                ..HoldException::default()
            },
        ];
        let settings = Settings { hold: Duration::from_secs(30), except, ..Settings::default() };
        for (topic, id, user, is_held) in [
            ("status", "meter", None, true),
            ("control/a/b", "meter", None, false),
            ("status", "scada-1", Some("ops"), false),
            ("status", "scada-1", None, true),
            ("spBv1.0/STATE/host", "host", None, false),
            ("STATE/host", "host", None, false),
            ("spBv1.0/plant/NDEATH/edge", "edge", None, true),
        ] {
            assert_eq!(settings.holds(topic, id, user), is_held, "{topic} {id}");
        }
    }
}
