//! An endpoint is *silent* when it has answered no client for [`SILENT_AFTER`] since a CONNECT,
//! even if that client has left. To close after a client's close is an answer.
//!
//! That is a guess. The broker may hang, or it may work and never answer a few logins. So it only
//! gets a smaller part of the new clients: half of its share, and half of that for each further
//! such CONNECT. Its first answer to any client ends this. A probe does not, because a broker can
//! accept the probe's login while those of clients hang.
//!
//! A broker that neither answers nor closes some logins gets more new clients than behind a plain
//! proxy. That proxy goes on counting those connections, and tidegate ends them 5 s after their
//! clients have left.

use std::time::Duration;

/// Shorter stalls change nothing, because clients that miss a broker leave it emptier than the
/// others for weeks.
pub const SILENT_AFTER: Duration = Duration::from_secs(5);

/// The least part is an eighth. With less, a healthy broker of a quiet fleet waits too long for the
/// client that would clear it.
const HALVINGS_MAX: usize = 3;

/// The CONNECTs that an endpoint has left unanswered since its last answer. Times are seconds on
/// the picker's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    /// When the first CONNECTs since the last answer become overdue, in order. Infinite where
    /// there are fewer.
    due_at: [f64; HALVINGS_MAX],
    /// How many of the CONNECTs in `due_at` are overdue.
    overdue: u8,
}

impl Silence {
    pub(super) const NONE: Self = Self { due_at: [f64::INFINITY; HALVINGS_MAX], overdue: 0 };

    pub(super) const fn is_silent(&self) -> bool {
        self.overdue > 0
    }

    pub(super) const fn overdue(&self) -> u8 {
        self.overdue
    }

    /// Whether the first CONNECT without an answer was sent at least `span` ago.
    pub(super) fn has_lasted(&self, span: Duration, now: f64) -> bool {
        now >= self.due_at[0] - SILENT_AFTER.as_secs_f64() + span.as_secs_f64()
    }

    /// The part of its share that the endpoint gets. `None`: it is not silent.
    pub(super) fn part(&self) -> Option<f64> {
        self.is_silent().then(|| 0.5_f64.powi(self.overdue.into()))
    }

    /// A CONNECT from `sent_at` has no answer yet, and the endpoint has answered no other client
    /// since.
    pub(super) fn record_unanswered(&mut self, sent_at: f64) {
        let mut later = sent_at + SILENT_AFTER.as_secs_f64();
        for due_at in &mut self.due_at {
            if later < *due_at {
                std::mem::swap(due_at, &mut later);
            }
        }
    }

    /// When the part halves next, unless an answer comes.
    pub(super) fn next_halving(&self) -> f64 {
        self.due_at.get(usize::from(self.overdue)).copied().unwrap_or(f64::INFINITY)
    }

    /// Applies the passing of time.
    pub(super) fn review(&mut self, now: f64) {
        while self.next_halving() <= now {
            self.overdue += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_overdue_connect_halves_the_part_down_to_an_eighth() {
        let mut silence = Silence::NONE;
        for sent_at in [2.0, 0.0, 3.0, 1.0] {
            silence.record_unanswered(sent_at);
        }
        let parts = [4.9, 5.0, 5.9, 6.0, 7.0, 100.0].map(|now| {
            silence.review(now);
            silence.part()
        });
        assert_eq!(parts, [None, Some(0.5), Some(0.5), Some(0.25), Some(0.125), Some(0.125)]);
    }
}
