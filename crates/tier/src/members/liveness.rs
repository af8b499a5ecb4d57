//! Decides which members are alive, by what is received here and by what other members report.
//!
//! A member that is silent here may have lost a few datagrams, or only its path to this instance. So a member in doubt is queried
//! repeatedly (the heartbeats of [`timing::BEAT_IN_DOUBT`]), and is dead when most of the others do not receive it either. That is SWIM's
//! indirect probe without messages of its own: each heartbeat contains when its sender last received the other members.
//!
//! At 30 % loss, an instance misses a live member once in some ten thousand hours: five heartbeats and ten queries in a row are lost.
//!
//! The clients of a dead member do not wait for that certainty. So it is *unresponsive* much earlier ([`timing::UNRESPONSIVE_AFTER`]), which
//! only takes its counts out of the choice of endpoints, and ends with its next message.

use super::timing::{self, DEAD_AFTER, DEAD_ALONE_AFTER, DOUBTED_AFTER, INDIRECT_AFTER};
use std::time::Duration;

/// The reports about one member, from those members that are received here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Votes {
    /// They received it within [`timing::DEAD_AFTER`].
    pub hear_it: usize,
    /// They did not.
    pub miss_it: usize,
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// It is received here.
    Heard,
    /// It has been silent for a while and is queried.
    Doubted,
    /// Others receive it.
    HeardByOthers,
    /// Others receive it, and it has been silent here for so long that there must be no path to this instance.
    Indirect,
    /// Most members do not receive it.
    Dead,
}

/// Decides by the silence here and the reports of others.
pub fn liveness(silence: Duration, votes: Votes) -> Liveness {
    if silence < DOUBTED_AFTER {
        return Liveness::Heard;
    }
    if silence < DEAD_AFTER {
        return Liveness::Doubted;
    }
    let nobody_to_ask = votes == Votes::default();
    if nobody_to_ask && silence < DEAD_ALONE_AFTER {
        Liveness::Doubted
    } else if nobody_to_ask || votes.miss_it > votes.hear_it {
        Liveness::Dead
    } else if silence < INDIRECT_AFTER {
        Liveness::HeardByOthers
    } else {
        Liveness::Indirect
    }
}

/// How long this process was stopped since the last check. It received nothing then, which does not mean that the others are dead.
pub fn deaf_for(since_last_look: Duration) -> Duration {
    // Checks are at most one and a half heartbeats apart. A slightly late one is no stop.
    since_last_look.saturating_sub(timing::BEAT * 3 / 2 + timing::BEAT_IN_DOUBT)
}

#[cfg(test)]
mod tests {
    use crate::members::liveness::*;

    #[test]
    fn the_dead_are_those_whom_nobody_hears() {
        let votes = |hear_it, miss_it| Votes { hear_it, miss_it };
        for (silence_ms, votes, expected) in [
            (499, votes(0, 5), Liveness::Heard),
            (999, votes(0, 5), Liveness::Doubted),
            (1000, votes(0, 1), Liveness::Dead),
            (1000, votes(1, 1), Liveness::HeardByOthers),
            (1000, votes(1, 2), Liveness::Dead),
            (4000, votes(1, 1), Liveness::Indirect),
            (1249, votes(0, 0), Liveness::Doubted),
            (1250, votes(0, 0), Liveness::Dead),
        ] {
            let silence = Duration::from_millis(silence_ms);
            assert_eq!(liveness(silence, votes), expected, "{silence:?}, {votes:?}");
        }
    }

    #[test]
    fn who_was_stopped_calls_nobody_dead_for_it() {
        assert_eq!(deaf_for(timing::BEAT), Duration::ZERO);
        assert_eq!(deaf_for(Duration::from_millis(5425)), Duration::from_secs(5));
    }
}
