//! How far this member's counts have moved since its last record, and whether the others need the
//! next one at once.
//!
//! A record for each connect costs a tenth as much as the connect, and mostly decides nothing. So
//! counts wait for the next heartbeat, as long as the drifts of all members together stay within
//! what the tier promises: 1 % of the mean, or one connection for each member.

use super::row::Row;
use super::{EQUAL, float};

/// The part of the mean that the drifts of all members may add to the spread. Another quarter of a
/// per cent is left to the shares (`unevenness`).
const HIDDEN_PART: f64 = 0.005;

/// From so many clients a second, a member may hide one connection however few the brokers have.
/// Below that, records cost little, and keep even a handful of clients exactly level.
const BUSY_RATE: f64 = 50.0;

/// When the other members need this member's counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountNews {
    /// They have them.
    None,
    /// With the next heartbeat.
    Deferred,
    /// At once.
    Urgent,
}

/// All drifts are in connections per weight.
#[derive(Debug, Default)]
pub(super) struct Drift {
    /// How far the lowest and the highest drift may be apart.
    allowance: f64,
    /// The same for a busy member.
    busy_allowance: f64,
    /// The lowest and the highest that any row has had, including its first of zero. `None`: no
    /// count has changed.
    range: Option<(f64, f64)>,
    is_busy: bool,
}

impl Drift {
    /// Call this after each change of a row's own connections.
    pub(super) fn record(&mut self, row: &Row) {
        let drift = (f64::from(row.own) - f64::from(row.published)) * row.weight_inverse;
        let (lowest, highest) = self.range.unwrap_or_default();
        self.range = Some((lowest.min(drift), highest.max(drift)));
    }

    /// Call this for each client, with the member's clients per second.
    pub(super) fn record_rate(&mut self, rate: f64) {
        self.is_busy = rate >= BUSY_RATE;
    }

    /// The counts of these rows are sent now.
    pub(super) fn reset(&mut self, rows: &mut [Row]) {
        self.range = None;
        for row in rows {
            row.published = row.own;
        }
    }

    /// Sets the allowance for these listed rows. `is_prompt`: members wait for each other's news.
    pub(super) fn review(&mut self, rows: &[Row], members: u32, is_prompt: bool) {
        let best = rows.iter().map(Row::group).min();
        let (mut connections, mut weights, mut step) = (0.0, 0.0, 1.0_f64);
        for row in rows.iter().filter(|row| Some(row.group()) == best) {
            connections += row.total();
            weights += row.weight;
            step = step.min(row.weight_inverse);
        }
        let members = float(members.into());
        let allowance = HIDDEN_PART * connections / weights.max(1.0) / members;
        let busy_allowance = allowance.max(step);
        // Twice what all members may hide, because a record shows only later that a limit is near.
        let margin = 2.0 * members * busy_allowance;
        let is_near_limit =
            |row: &Row| row.total_reported() + margin * row.weight >= row.max_connections;
        (self.allowance, self.busy_allowance) = if is_prompt || rows.iter().any(is_near_limit) {
            (0.0, 0.0)
        } else {
            (allowance, busy_allowance)
        };
    }

    pub(super) fn news(&self) -> CountNews {
        let allowance = if self.is_busy { self.busy_allowance } else { self.allowance };
        match self.range {
            None => CountNews::None,
            Some((lowest, highest)) if highest - lowest <= allowance + EQUAL => CountNews::Deferred,
            Some(_) => CountNews::Urgent,
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod tests {
    use super::CountNews;
    use crate::balance::tests::{from, join, picker_of, record, settings};
    use crate::balance::{Picker, PickerSettings};
    use std::time::{Duration, Instant};

    /// The member of a tier of three that has just had `clients`, of which none has stayed. Its
    /// peers have these connections.
    fn member(settings: PickerSettings, clients: u32, counts: [u32; 3], now: Instant) -> Picker {
        let mut picker = picker_of(3, settings, now);
        for _ in 0..clients {
            let key = join(&mut picker, now, &from(1)).key;
            picker.release(key, false);
        }
        receive(&mut picker, counts, now);
        picker.publish_counts();
        assert_eq!(picker.count_news(), CountNews::None);
        picker
    }

    fn receive(picker: &mut Picker, counts: [u32; 3], now: Instant) {
        let counts: Vec<_> = counts.into_iter().enumerate().collect();
        picker.set_peers("a", vec![record("b", now, 0.0, &counts), record("c", now, 0.0, &[])]);
    }

    /// How many clients can come before the counts are urgent.
    fn deferred_clients(mut picker: Picker, now: Instant) -> usize {
        let is_deferred = |_: &u32| {
            join(&mut picker, now, &from(1));
            picker.count_news() == CountNews::Deferred
        };
        (0..1000).take_while(is_deferred).count()
    }

    #[test]
    fn a_busy_member_hides_one_connection_on_each_broker_or_its_part_of_half_a_per_cent() {
        let now = Instant::now();
        for (each, expected) in [(0, 3), (500, 3), (3000, 3 * 5), (60_000, 3 * 100)] {
            let picker = member(settings(), 100, [each; 3], now);
            assert_eq!(deferred_clients(picker, now), expected, "{each}");
        }
    }

    #[test]
    fn clients_that_leave_at_once_never_make_the_counts_urgent() {
        let now = Instant::now();
        let mut picker = member(settings(), 100, [10; 3], now);
        for _ in 0..1000 {
            let key = join(&mut picker, now, &from(1)).key;
            picker.release(key, false);
        }
        assert_eq!(picker.count_news(), CountNews::Deferred);
    }

    #[test]
    fn a_rise_here_and_a_fall_there_add_up() {
        let now = Instant::now();
        let mut picker = member(settings(), 100, [10; 3], now);
        let keys = [(); 3].map(|()| join(&mut picker, now, &from(1)).key);
        picker.publish_counts();
        join(&mut picker, now, &from(1));
        assert_eq!(picker.count_news(), CountNews::Deferred);
        picker.release(keys[2], false);
        assert_eq!(picker.count_news(), CountNews::Urgent);
    }

    #[test]
    fn a_quiet_member_hides_nothing_from_brokers_with_few_connections() {
        let now = Instant::now();
        let later = now + Duration::from_secs(3);
        for (each, expected) in [(0, 0), (500, 0), (3000, 3 * 5)] {
            let picker = member(settings(), 100, [each; 3], now);
            assert_eq!(deferred_clients(picker, later), expected, "{each}");
        }
    }

    #[test]
    fn counts_go_at_once_near_a_limit_and_to_uneven_brokers() {
        let now = Instant::now();
        let limited = |max| PickerSettings { max_connections: Some(max), ..settings() };
        assert_eq!(deferred_clients(member(limited(3030), 100, [3000; 3], now), now), 0);
        assert_eq!(deferred_clients(member(limited(3031), 100, [3000; 3], now), now), 15);
        assert_eq!(deferred_clients(member(settings(), 100, [2990, 3000, 3000], now), now), 0);
    }

    #[test]
    fn deferred_counts_become_urgent_when_a_record_shows_uneven_brokers() {
        let now = Instant::now();
        let mut picker = member(settings(), 100, [3000; 3], now);
        join(&mut picker, now, &from(1));
        receive(&mut picker, [2900, 3000, 3000], now);
        assert_eq!(picker.count_news(), CountNews::Urgent);
    }
}
