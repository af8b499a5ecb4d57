//! Decides when a connection is idle, and when to check it.
//!
//! There is no timer per connection: each message would have to move it, and it would take 120
//! bytes. Instead a connection is checked at the earliest time at which it could be idle. If it has
//! been active since, the next check is as much later.

use super::settings::{IdleRule, Settings};
use std::collections::BTreeSet;
use std::time::Duration;

/// The connections of one worker that can become idle, by the tick of their next check. Keys are
/// small and dense.
#[derive(Debug, Default)]
pub(crate) struct IdleWatch {
    due: BTreeSet<(u32, u32)>,
    /// By key: the tick of the next check, and the timeout in ticks. Both are 0 if the connection
    /// is not watched.
    watched: Vec<(u32, u32)>,
}

/// A timeout that never expires.
pub(crate) const NO_TIMEOUT: u32 = u32::MAX;

/// A timeout that expires at once, even for an active connection.
pub(crate) const ZERO_TIMEOUT: u32 = 0;

/// A connection that is due for its check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueCheck {
    pub(crate) key: u32,
    /// Idle ticks after which it is closed.
    pub(crate) timeout: u32,
}

impl IdleWatch {
    /// Sets the next check of `key` to tick `at`, with this timeout.
    pub(crate) fn watch(&mut self, key: u32, timeout: u32, at: u32) {
        self.forget(key);
        let index = key as usize;
        if self.watched.len() <= index {
            self.watched.resize(index + 1, (0, 0));
        }
        self.watched[index] = (at, timeout);
        self.due.insert((at, key));
    }

    pub(crate) fn forget(&mut self, key: u32) {
        if let Some(watched) = self.watched.get_mut(key as usize) {
            let (at, _) = std::mem::take(watched);
            self.due.remove(&(at, key));
        }
    }

    /// The timeout for `key` in ticks; `None` if no idle time closes it.
    pub(crate) fn timeout(&self, key: u32) -> Option<u32> {
        let (_, timeout) = self.watched.get(key as usize)?;
        (*timeout != 0 && *timeout != NO_TIMEOUT).then_some(*timeout)
    }

    /// Moves the check of `key` so that its timeout starts at tick `until` or later.
    pub(crate) fn postpone(&mut self, key: u32, until: u32) {
        let Some(timeout) = self.timeout(key) else {
            return;
        };
        let at = until.saturating_add(timeout);
        if self.watched[key as usize].0 < at {
            self.watch(key, timeout, at);
        }
    }

    /// The tick of the next check of any connection.
    pub(crate) fn first_check(&self) -> Option<u32> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Removes and returns the next connection that is due at `now`.
    pub(crate) fn pop(&mut self, now: u32) -> Option<DueCheck> {
        let (at, key) = *self.due.first()?;
        if at > now {
            return None;
        }
        self.due.pop_first();
        let (_, timeout) = std::mem::take(self.watched.get_mut(key as usize)?);
        Some(DueCheck { key, timeout })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct IdleTimeouts {
    /// Idle time after which the connection is closed.
    pub(crate) patience: Option<Duration>,
    /// Idle time after which TCP keepalive probes both sides. It is closed if one does not answer.
    pub(crate) ask_after: Option<Duration>,
}

impl IdleTimeouts {
    pub(crate) fn first_check(&self) -> Option<Duration> {
        match (self.patience, self.ask_after) {
            (Some(timeout), Some(probe_after)) => Some(timeout.min(probe_after)),
            (one, other) => one.or(other),
        }
    }

    pub(crate) fn tcp_keep_alive_s(&self) -> Option<u16> {
        self.ask_after
            .map(|span| u16::try_from(span.as_secs().max(1)).unwrap_or(MAX_TCP_KEEPIDLE_S))
    }
}

/// The longest `TCP_KEEPIDLE` on Linux (include/net/tcp.h, `MAX_TCP_KEEPIDLE`).
const MAX_TCP_KEEPIDLE_S: u16 = 32767;

/// The rule for an MQTT connection. Its time limit is the keep-alive (the broker's Server Keep
/// Alive, MQTT 5.0 §3.2.2.3.14, or else the client's) times the factor, plus the slack.
///
/// With `idle = "probe"` that limit alone closes no connection, because clients can change their
/// keep-alive during a session (EMQX 6.2: `$SETOPTS/mqtt/keepalive`). TCP keepalive starts after
/// the limit or `tcp_keepalive`, whichever is shorter, and only a peer that does not
/// answer is closed. Enforcing the keep-alive of a live client is up to the broker.
pub(crate) fn mqtt(
    settings: &Settings,
    client_keep_alive_s: u16,
    server_keep_alive_s: Option<u16>,
) -> IdleTimeouts {
    let limit = keep_alive_limit(settings, server_keep_alive_s.unwrap_or(client_keep_alive_s));
    if is_closed_by_time(settings) {
        let timeout = limit.or_else(|| idle_timeout(settings));
        return IdleTimeouts { patience: timeout, ask_after: probe_after(settings, timeout) };
    }
    IdleTimeouts { patience: None, ask_after: probe_after(settings, limit) }
}

/// The rule for all other connections.
pub(crate) fn plain(settings: &Settings) -> IdleTimeouts {
    let timeout = idle_timeout(settings);
    IdleTimeouts { patience: timeout, ask_after: probe_after(settings, timeout) }
}

/// How long a client may be silent by its keep-alive; `None`: it has turned that off, or nothing is
/// known.
///
/// `keep_alive_s` is `None` where tidegate does not read the CONNECT, as in TLS passthrough. Then
/// `idle_timeout` stands in for it.
pub(crate) fn allowed_silence(settings: &Settings, keep_alive_s: Option<u16>) -> Option<Duration> {
    let limit = keep_alive_limit(settings, keep_alive_s.unwrap_or(u16::MAX))?;
    match keep_alive_s {
        Some(_) => Some(limit),
        None => Some(idle_timeout(settings)?.min(limit)),
    }
}

/// Without TCP keepalive, time is the only criterion.
fn is_closed_by_time(settings: &Settings) -> bool {
    settings.idle == IdleRule::Strict || settings.tcp_keepalive.is_zero()
}

/// MQTT 5.0 §3.1.2.10: zero turns the keep-alive off.
fn keep_alive_limit(settings: &Settings, keep_alive_s: u16) -> Option<Duration> {
    let keep_alive = (keep_alive_s > 0).then(|| Duration::from_secs(keep_alive_s.into()))?;
    Some(keep_alive.mul_f64(settings.keep_alive_factor) + settings.keep_alive_slack)
}

fn idle_timeout(settings: &Settings) -> Option<Duration> {
    (!settings.idle_timeout.is_zero()).then_some(settings.idle_timeout)
}

fn probe_after(settings: &Settings, timeout: Option<Duration>) -> Option<Duration> {
    let keepalive = (!settings.tcp_keepalive.is_zero()).then_some(settings.tcp_keepalive)?;
    Some(timeout.map_or(keepalive, |timeout| timeout.min(keepalive)))
}

#[cfg(test)]
mod tests {
    use crate::relay::idle::*;

    #[test]
    fn connections_are_due_in_the_order_of_their_checks() {
        let mut idle = IdleWatch::default();
        idle.watch(7, 30, 40);
        idle.watch(2, 5, 15);
        idle.watch(3, 5, 15);
        assert_eq!(idle.pop(14), None);
        let check = |key, timeout| Some(DueCheck { key, timeout });
        assert_eq!(idle.pop(15), check(2, 5));
        assert_eq!(idle.pop(15), check(3, 5));
        assert_eq!(idle.pop(39), None);
        assert_eq!(idle.pop(99), check(7, 30));
        assert_eq!(idle.pop(99), None);
    }

    #[test]
    fn forgetting_or_watching_again_cancels_the_earlier_check() {
        let mut idle = IdleWatch::default();
        idle.watch(1, 5, 5);
        idle.watch(2, 5, 5);
        idle.forget(1);
        idle.forget(1);
        idle.forget(999);
        idle.watch(2, 50, 50);
        assert_eq!(idle.pop(49), None);
        assert_eq!(idle.pop(50), Some(DueCheck { key: 2, timeout: 50 }));
        assert!(idle.due.is_empty());
    }

    #[test]
    fn the_idle_time_of_a_paused_client_counts_from_the_end_of_the_pause() {
        let mut idle = IdleWatch::default();
        idle.watch(1, 30, 35);
        idle.watch(2, NO_TIMEOUT, 35);
        for key in [1, 2, 3] {
            idle.postpone(key, 20);
            idle.postpone(key, 1);
        }
        assert_eq!(idle.pop(49).unwrap().key, 2);
        assert_eq!(idle.pop(49), None);
        assert_eq!(idle.pop(50).unwrap().key, 1);
    }

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn the_strict_rule_closes_by_the_keep_alive_and_prefers_the_brokers() {
        let strict = Settings {
            idle: IdleRule::Strict,
            keep_alive_slack: Duration::from_secs(10),
            idle_timeout: seconds(7200),
            ..Settings::default()
        };
        let never = Settings { idle_timeout: Duration::ZERO, ..strict.clone() };
        let no_probes =
            Settings { idle: IdleRule::Probe, tcp_keepalive: Duration::ZERO, ..strict.clone() };
        for (settings, client, server, expected) in [
            (&strict, 60, None, Some(seconds(100))),
            (&strict, 60, Some(20), Some(seconds(40))),
            (&strict, 0, None, Some(strict.idle_timeout)),
            (&strict, 60, Some(0), Some(strict.idle_timeout)),
            (&never, 0, None, None),
            (&no_probes, 60, None, Some(seconds(100))),
        ] {
            let idle = mqtt(settings, client, server);
            assert_eq!(idle.patience, expected, "{client} {server:?}");
        }
        assert_eq!(mqtt(&never, u16::MAX, None).patience.unwrap().as_secs(), 98312);
        assert_eq!(mqtt(&no_probes, 60, None).ask_after, None);
    }

    #[test]
    fn a_client_may_be_silent_for_its_keep_alive_or_for_the_idle_timeout_if_that_is_unknown() {
        let default = Settings::default();
        let timed = Settings { idle_timeout: seconds(7200), ..Settings::default() };
        for (settings, keep_alive_s, expected_s) in [
            (&default, Some(0), None),
            (&default, Some(60), Some(100)),
            (&default, Some(u16::MAX), Some(98312)),
            (&default, None, None),
            (&timed, None, Some(7200)),
        ] {
            let silence = allowed_silence(settings, keep_alive_s);
            assert_eq!(silence.map(|silence| silence.as_secs()), expected_s, "{keep_alive_s:?}");
        }
    }

    #[test]
    fn the_probe_rule_has_no_timeout_and_probes_by_the_keep_alive() {
        let probe = Settings::default();
        assert_eq!(probe.idle, IdleRule::Probe);
        for (keep_alive, probe_after) in [(10, 25), (60, 60), (0, 60), (u16::MAX, 60)] {
            let idle = mqtt(&probe, keep_alive, None);
            assert_eq!((idle.patience, idle.ask_after), (None, Some(seconds(probe_after))));
            assert_eq!(idle.first_check(), Some(seconds(probe_after)));
        }
        // Other protocols have no keep-alive, so only a configured time applies.
        assert_eq!(plain(&probe).patience, None);
        let timed = Settings { idle_timeout: seconds(7200), ..Settings::default() };
        assert_eq!(plain(&timed).patience, Some(seconds(7200)));
        assert_eq!(plain(&probe).first_check(), Some(seconds(60)));
    }
}
