//! What an instance decides about its sockets, so that a large fleet exhausts no resource of the kernel.

pub mod buffers;
pub mod keepalive;
pub mod memory;

use std::time::Duration;

/// The time in which a broker reads what its host has acknowledged.
const READING_TIME: Duration = Duration::from_secs(1);

/// How far the data on a connection to a broker has come.
#[derive(Clone, Copy, Debug)]
pub struct SentData {
    /// The broker's host has acknowledged all of it.
    pub is_acknowledged: bool,
    /// Since the last of it was sent.
    pub age: Duration,
}

impl SentData {
    /// Whether a client's reset may be passed on to its broker. `is_only_connect`: the CONNACK shows that the broker has read all.
    ///
    /// An orderly close keeps the local port in `TIME_WAIT` for a minute, so a fleet that a firewall has reset would find none when it
    /// returns. But a reset can make the broker drop what it has not read yet, and delivery matters more.
    pub fn allows_reset(self, is_only_connect: bool) -> bool {
        self.is_acknowledged && (is_only_connect || self.age >= READING_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_is_passed_on_only_when_it_can_overtake_nothing() {
        for (is_acknowledged, age_ms, is_only_connect, expected) in [
            (true, 0, true, true),
            (true, 999, false, false),
            (true, 1000, false, true),
            (false, 60_000, false, false),
        ] {
            let sent = SentData { is_acknowledged, age: Duration::from_millis(age_ms) };
            assert_eq!(sent.allows_reset(is_only_connect), expected, "{sent:?}");
        }
    }
}
