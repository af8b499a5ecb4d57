//! The recent dispatches of this instance, one by one.
//!
//! The echo scales what was dispatched here *since a peer's record was taken*. Single connections matter, so each dispatch is stored with
//! its time. Marks 10 ms apart with values between them would not do: with few connections, the fractions would decide where the next
//! one goes.
//!
//! After the push gap, silence means that nothing changed. So the history need only cover the longest gap and its slack (0.1 s), or one
//! second for peers whose records arrive through others. The ring holds 0.1 s at up to 9700 dispatches per second; the rest is
//! extrapolated.

use super::rate::{Rate, decay};
use super::row::Row;

/// Dispatches stored, 16 KiB per pool.
const DEPTH: usize = 1024;

/// The row of a dispatch to an endpoint that is no longer listed.
const NO_ROW: u32 = u32::MAX;

#[derive(Clone, Copy, Debug)]
struct Dispatch {
    at: f64,
    row: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PeerSample {
    /// When the record was taken; not after now.
    at: f64,
    rate: f64,
    /// Own dispatches after `at`.
    later: usize,
    /// How much each of them counts.
    weight: f64,
}

impl PeerSample {
    pub(super) const fn new(at: f64, rate: f64) -> Self {
        Self { at, rate, later: 0, weight: 0.0 }
    }

    /// Orders records newest first, as [`DispatchHistory::echo`] requires.
    pub(super) fn newest_first(&self, other: &Self) -> std::cmp::Ordering {
        other.at.total_cmp(&self.at)
    }
}

#[derive(Debug, Default)]
pub(super) struct DispatchHistory {
    ring: Vec<Dispatch>,
    newest: usize,
}

impl DispatchHistory {
    /// Stores a dispatch to a row. Allocates once, for the first dispatch.
    pub(super) fn record(&mut self, now: f64, row: usize) {
        let dispatch = Dispatch { at: now, row: u32::try_from(row).unwrap_or(NO_ROW) };
        if self.ring.len() < DEPTH {
            self.ring.reserve_exact(DEPTH - self.ring.len());
            self.newest = self.ring.len();
            self.ring.push(dispatch);
        } else {
            self.newest = (self.newest + 1) % DEPTH;
            self.ring[self.newest] = dispatch;
        }
    }

    /// Follows rows that moved: `origins[new]` is the former index of a row.
    pub(super) fn remap(&mut self, origins: &[Option<usize>]) {
        let mut new_indices = vec![NO_ROW; origins.len()];
        for (new_index, origin) in origins.iter().enumerate() {
            let Some(origin) = *origin else { continue };
            new_indices.resize(new_indices.len().max(origin + 1), NO_ROW);
            new_indices[origin] = u32::try_from(new_index).unwrap_or(NO_ROW);
        }
        for dispatch in &mut self.ring {
            let new_index = new_indices.get(dispatch.row as usize);
            dispatch.row = new_index.copied().unwrap_or(NO_ROW);
        }
    }

    fn newest_first(&self) -> impl Iterator<Item = &Dispatch> {
        let (newer, older) = self.ring.split_at(self.ring.len().min(self.newest + 1));
        newer.iter().rev().chain(older.iter().rev())
    }

    /// Writes the peers' estimated dispatches since their records into [`Row::echo_base`]: each dispatched as this instance did, scaled by
    /// `ratio(the peer's rate, the own rate at that instant)`. Returns the sum of the ratios. `samples` must be sorted newest first.
    pub(super) fn echo(
        &self,
        now: f64,
        rate: &Rate,
        samples: &mut [PeerSample],
        rows: &mut [Row],
        ratio: impl Fn(f64, f64) -> f64,
    ) -> f64 {
        debug_assert!(samples.is_sorted_by(|a, b| a.at >= b.at));
        for row in rows.iter_mut() {
            row.echo_base = 0.0;
            row.dispatched_base = row.dispatched;
        }
        let mut sum = 0.0;
        let (mut later, mut weights) = (0, 0.0);
        // What the dispatches after a record contribute to the current rate.
        let (mut added, mut oldest) = (0.0, now);
        let mut dispatches = self.newest_first().peekable();
        for sample in samples.iter_mut() {
            while let Some(dispatch) = dispatches.next_if(|dispatch| dispatch.at > sample.at) {
                later += 1;
                added += decay(now - dispatch.at);
                oldest = dispatch.at;
            }
            let own = (rate.at(now) - added).max(0.0) / decay(now - sample.at);
            let ratio = ratio(sample.rate, own);
            let stretch = if later == DEPTH && oldest < now {
                (now - sample.at) / (now - oldest)
            } else {
                1.0
            };
            sample.later = later;
            sample.weight = ratio * stretch;
            weights += sample.weight;
            sum += ratio;
        }
        // From the newest on, each dispatch counts for the peers whose records are older.
        let mut samples = samples.iter().peekable();
        for (index, dispatch) in self.newest_first().take(later).enumerate() {
            while let Some(passed) = samples.next_if(|sample| sample.later <= index) {
                weights -= passed.weight;
            }
            if let Some(row) = rows.get_mut(dispatch.row as usize) {
                row.echo_base += weights;
            }
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Past {
        history: DispatchHistory,
        rate: Rate,
        rows: Vec<Row>,
    }

    impl Past {
        /// Dispatches as (milliseconds, row).
        fn new(rows: usize, dispatches: impl IntoIterator<Item = (f64, usize)>) -> Self {
            let mut past = Self {
                history: DispatchHistory::default(),
                rate: Rate::default(),
                rows: vec![Row::for_test(); rows],
            };
            for (at, row) in dispatches {
                past.rate.count(at / 1e3);
                past.history.record(at / 1e3, row);
                past.rows[row].dispatched += 1.0;
            }
            past
        }

        fn echo(&mut self, now_ms: f64, taken_ms: f64) -> Vec<f64> {
            let mut samples = [PeerSample::new(taken_ms / 1e3, 1.0)];
            let sum = self.history.echo(
                now_ms / 1e3,
                &self.rate,
                &mut samples,
                &mut self.rows,
                |_, _| 1.0,
            );
            assert!((sum - 1.0).abs() < 1e-12);
            self.rows.iter().map(|row| row.echo_base).collect()
        }
    }

    #[test]
    fn counts_what_came_after_the_record_and_nothing_else() {
        let mut past = Past::new(2, [(10.0, 0), (20.0, 1), (20.1, 1), (30.0, 0)]);
        for (taken, expected) in [
            (0.0, [2.0, 2.0]),
            (10.0, [1.0, 2.0]),
            (20.05, [1.0, 1.0]),
            (29.9, [1.0, 0.0]),
            (30.0, [0.0, 0.0]),
        ] {
            assert_eq!(past.echo(40.0, taken), expected, "taken at {taken}");
        }
    }

    #[test]
    fn nothing_dispatched_is_no_echo() {
        assert_eq!(Past::new(2, []).echo(40.0, 0.0), [0.0, 0.0]);
    }

    #[test]
    fn each_peer_weighs_by_its_own_record_and_rate() {
        let mut past = Past::new(1, [(10.0, 0), (20.0, 0), (30.0, 0)]);
        // Since their records: one dispatch and a rate of 2, three dispatches and a rate of 5.
        let mut samples = [PeerSample::new(0.025, 2.0), PeerSample::new(0.005, 5.0)];
        let sum =
            past.history.echo(0.040, &past.rate, &mut samples, &mut past.rows, |peer, _| peer);
        assert!((sum - 7.0).abs() < 1e-12);
        assert!((past.rows[0].echo_base - (2.0 + 15.0)).abs() < 1e-12);
    }

    #[test]
    fn the_own_rate_is_that_of_the_records_instant() {
        let mut past = Past::new(1, (0..50).map(|step| (f64::from(step) * 2.0, 0)));
        let mut rate = Rate::default();
        (0..=25).for_each(|step| rate.count(f64::from(step) * 0.002));
        let mut samples = [PeerSample::new(0.051, 0.0)];
        past.history.echo(0.099, &past.rate, &mut samples, &mut past.rows, |_, own| {
            assert!((own - rate.at(0.051)).abs() < 1e-6, "{own}");
            1.0
        });
    }

    #[test]
    fn rows_that_moved_keep_their_past_and_others_lose_it() {
        let mut past = Past::new(3, [(10.0, 0), (11.0, 1), (12.0, 2), (13.0, 2)]);
        past.history.remap(&[Some(2), None, Some(0)]);
        assert_eq!(past.echo(20.0, 0.0), [2.0, 0.0, 1.0]);
        past.history.remap(&[None, Some(2)]);
        past.rows.pop();
        assert_eq!(past.echo(20.0, 0.0), [0.0, 1.0]);
    }

    #[test]
    fn what_the_ring_lacks_is_extrapolated() {
        let dispatches = (0..3000).map(|step| (f64::from(step) * 0.01, 0));
        let mut past = Past::new(1, dispatches);
        let echo = past.echo(30.0, 10.0)[0];
        assert!((echo - 2000.0).abs() < 4.0, "{echo}");
        let recent = past.echo(30.0, 25.0)[0];
        assert!((recent - 499.0).abs() < 1.5, "{recent}");
    }
}
