//! How up to date a member's table of orders is, and what follows when it meets another member's.
//!
//! Stored orders apply however old they are. But removals are only remembered for [`RETENTION_MS`],
//! so a table that is that much older than another may hold orders that were removed since. Such a
//! table is never merged into the newer one. It gives way to it.

use super::RETENTION_MS;
use serde::{Deserialize, Serialize};

/// The time in which no running member has kept a table up to date. Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downtime {
    /// When the table was last up to date.
    pub from_ms: u64,
    /// When it was read from its file again.
    pub until_ms: u64,
}

/// How up to date a table is. The order of the variants is their format between members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Freshness {
    /// The member has neither read a file, nor got an order from an operator or another member. So
    /// its lack of an order says nothing, as on a new host that starts before the old ones.
    #[default]
    Blank,
    /// The table is from a file that was older than the memory of removals.
    Restored(Downtime),
    /// The table has all orders and removals, as far as anybody knows.
    Current,
}

/// What follows from meeting another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meeting {
    /// The tables are merged, and this is the freshness of the result.
    Merge(Freshness),
    /// The other table is too old to be merged into this one.
    Ignore,
    /// The own orders from before this time are dropped. The other table has those that still hold.
    GiveWay {
        /// The end of the own downtime.
        before_ms: u64,
    },
}

impl Freshness {
    /// The freshness of a file at `now_ms`. `stored` is the downtime that it names.
    pub fn of_file(saved_ms: u64, stored: Option<Downtime>, now_ms: u64) -> Self {
        let when_saved = stored.map_or(Self::Current, Self::Restored);
        if saved_ms.saturating_add(RETENTION_MS) >= now_ms {
            return when_saved;
        }
        Self::Restored(Downtime { from_ms: when_saved.as_of_ms(saved_ms), until_ms: now_ms })
    }

    /// The downtime of a restored table.
    pub const fn downtime(self) -> Option<Downtime> {
        match self {
            Self::Restored(downtime) => Some(downtime),
            Self::Blank | Self::Current => None,
        }
    }

    /// The time up to which the table is complete, and by which it forgets removals. That of a
    /// restored table stands still for a week, in which the other old files can join it.
    pub const fn as_of_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::Restored(Downtime { from_ms, until_ms })
                if now_ms < until_ms.saturating_add(RETENTION_MS) =>
            {
                from_ms
            }
            _ => now_ms,
        }
    }

    /// Drops a downtime well after it has ceased to matter, so that no member sees another one
    /// become newer than itself.
    #[must_use]
    pub const fn at(self, now_ms: u64) -> Self {
        match self {
            Self::Restored(downtime)
                if now_ms >= downtime.until_ms.saturating_add(2 * RETENTION_MS) =>
            {
                Self::Current
            }
            _ => self,
        }
    }

    /// Decides what a member with this table does about one with the `other`.
    pub fn meet(self, other: Self, now_ms: u64) -> Meeting {
        let lags = |one: Self, behind: Self| {
            one.as_of_ms(now_ms).saturating_add(RETENTION_MS) < behind.as_of_ms(now_ms)
        };
        match (self, other) {
            (Self::Blank, known) | (known, Self::Blank) => Meeting::Merge(known),
            (Self::Restored(own), _) if lags(self, other) => {
                Meeting::GiveWay { before_ms: own.until_ms }
            }
            _ if lags(other, self) => Meeting::Ignore,
            (Self::Restored(own), Self::Restored(other)) => {
                Meeting::Merge(Self::Restored(Downtime {
                    from_ms: own.from_ms.max(other.from_ms),
                    until_ms: own.until_ms.min(other.until_ms),
                }))
            }
            _ => Meeting::Merge(Self::Current),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Freshness::{Blank, Current};
    use super::Meeting::{GiveWay, Ignore, Merge};
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    const fn restored(from_day: u64, until_day: u64) -> Freshness {
        Freshness::Restored(Downtime { from_ms: from_day * DAY_MS, until_ms: until_day * DAY_MS })
    }

    #[test]
    fn a_file_is_restored_if_it_is_older_than_a_week_or_was_so_when_it_was_written() {
        for (saved_day, stored, now_day, expected) in [
            (10, Current, 17, Current),
            (10, Current, 5, Current),
            (10, Current, 18, restored(10, 18)),
            (19, restored(10, 18), 20, restored(10, 18)),
            (19, restored(10, 18), 30, restored(10, 30)),
            (26, restored(10, 18), 40, restored(26, 40)),
        ] {
            let found = Freshness::of_file(saved_day * DAY_MS, stored.downtime(), now_day * DAY_MS);
            assert_eq!(found, expected, "saved on day {saved_day}, read on day {now_day}");
        }
    }

    #[test]
    fn only_a_table_that_is_over_a_week_older_than_another_gives_way() {
        let old = restored(10, 20);
        let gives_way = GiveWay { before_ms: 20 * DAY_MS };
        for (own, other, day, expected, reverse) in [
            (old, Blank, 20, Merge(old), Merge(old)),
            (old, Current, 20, gives_way, Ignore),
            (old, restored(11, 21), 21, Merge(restored(11, 20)), Merge(restored(11, 20))),
            (old, restored(18, 26), 26, gives_way, Ignore),
            // After a week of running, the restored table is the tier's.
            (old, Current, 27, Merge(Current), Merge(Current)),
            (restored(11, 27), old, 27, GiveWay { before_ms: 27 * DAY_MS }, Ignore),
            (Blank, Current, 20, Merge(Current), Merge(Current)),
        ] {
            assert_eq!(own.meet(other, day * DAY_MS), expected, "{own:?} meets {other:?}");
            assert_eq!(other.meet(own, day * DAY_MS), reverse, "{other:?} meets {own:?}");
        }
    }

    #[test]
    fn members_with_the_same_downtime_never_give_way_to_each_other() {
        let old = restored(10, 20);
        for day in 20..40 {
            // The other member's clock is a day ahead.
            let (own, other) = (old.at(day * DAY_MS), old.at((day + 1) * DAY_MS));
            assert!(matches!(own.meet(other, day * DAY_MS), Merge(_)), "day {day}");
        }
        assert_eq!(old.at(34 * DAY_MS), Current);
    }
}
