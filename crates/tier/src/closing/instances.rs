//! Levels the clients over the instances. Every member runs this by itself, on the same counts.
//!
//! A member that has at least its share of the clients takes its address out of the DNS answers for
//! the tier's name, waits until resolvers have forgotten it, and closes what it has above the mean.
//! tidegate does not choose where those clients go, and they may all choose the same member. So it
//! closes in batches and looks at the result of each, and a member that has become too full does
//! the same in turn.

use super::job::{JobPhase, JobProgress, JobVerdict};
use super::level_brake::RECONNECT_TIME;
use std::time::{Duration, Instant};

/// The instances are level if each is this close to the mean.
const TOLERANCE: f64 = 0.05;

/// The size of the first batch: this many clients or a tenth of the excess, whichever is more, but
/// never more than the excess.
const TRIAL_MIN: u64 = 20;

/// The fewest closed clients by which a batch is judged. Fewer may all come back to this member by
/// chance.
const EVIDENCE_MIN: u64 = 10;

/// Without a name server, how many closed clients per member must have returned here before the run
/// gives up. A client then goes to a given one of n members with a chance of 1/n, so the chance
/// that all of 6n clients miss the emptiest member is below 1/400.
const EVIDENCE_PER_MEMBER: u64 = 6;

/// After this time the counts of all members show a batch, and the wills that are held for it.
const NEWS_TIME: Duration = Duration::from_millis(1500);

/// A run ends if the instances get no more level for this long, beside the wait for resolvers.
const PATIENCE: Duration = RECONNECT_TIME.saturating_add(Duration::from_secs(5));

/// The clients of the members that take part.
#[derive(Clone, Debug)]
pub struct InstanceLoads {
    /// The connections of this member, including those that it holds for wills.
    pub own: u64,
    /// The connections that this member holds for wills. Their clients are away.
    pub held: u64,
    /// The part of `own` that old processes of this member serve. A run does not close those.
    pub kept: u64,
    /// The connections of each other member, including its held ones.
    pub others: Vec<u64>,
}

impl InstanceLoads {
    /// The clients of a member above the mean. 0 for all if the instances are level.
    pub fn excess_of(&self, connections: u64) -> u64 {
        let share = self.share(self.total());
        if self.is_level(share) { 0 } else { connections.saturating_sub(share.most) }
    }

    /// About how many connections a run closes. The tier's name sends each closed client to a
    /// member that has too few. Without it, each member gets an equal part of them, so the
    /// emptiest one needs its deficit times the number of members.
    pub fn closes(&self, has_name_server: bool) -> u64 {
        let excess = self.all().map(|count| self.excess_of(count)).sum();
        if has_name_server || excess == 0 {
            return excess;
        }
        let emptiest = self.all().min().unwrap_or(0);
        let deficit = self.share(self.total()).least - emptiest;
        excess.max(deficit * (self.others.len() as u64 + 1))
    }

    fn present(&self) -> u64 {
        self.own.saturating_sub(self.held)
    }

    fn all(&self) -> impl Iterator<Item = u64> {
        self.others.iter().copied().chain([self.own])
    }

    fn total(&self) -> u64 {
        self.all().sum()
    }

    fn share(&self, total: u64) -> Share {
        let members = self.others.len() as u64 + 1;
        let tolerance = crate::balance::whole(total as f64 / members as f64 * TOLERANCE);
        Share { total, least: total / members, most: total.div_ceil(members), tolerance }
    }

    /// Whether all members are within the tolerance of their share, or no member has a client to
    /// give and none is on its way.
    fn is_level(&self, share: Share) -> bool {
        self.all().all(|count| share.low() <= count && count <= share.most + share.tolerance)
            || self.total() >= share.total && self.all().all(|count| count <= share.most)
    }

    fn deficit(&self, share: Share) -> u64 {
        self.all().map(|count| share.least.saturating_sub(count)).sum()
    }
}

/// The mean, rounded down and up.
#[derive(Clone, Copy, Debug)]
struct Share {
    total: u64,
    least: u64,
    most: u64,
    tolerance: u64,
}

impl Share {
    const fn low(self) -> u64 {
        self.least - self.tolerance
    }
}

/// Why a run does not begin, or stops before the instances are level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InstanceObstacle {
    /// A run has not ended yet.
    #[error("they are being levelled")]
    UnderWay,
    /// The mean is about to change, or has.
    #[error("an instance is starting, stopping or not ready")]
    Members,
    /// This member has closed all that it can.
    #[error("the remaining clients of this instance are in old processes; SIGTERM ends those")]
    OldProcesses,
    /// Closing more would not move them.
    #[error(
        "the clients come back to this instance: they do not look up the name again, or always choose its address"
    )]
    ClientsReturn,
    /// The closed clients do not reconnect, or cannot reach the emptier members.
    #[error("clients do not come back")]
    ClientsAway,
    /// Another member has stopped, or does not take part.
    #[error("the emptier instances gain no clients")]
    NoProgress,
}

/// The counts before a batch.
#[derive(Clone, Copy, Debug)]
struct Batch {
    size: u64,
    own: u64,
    present: u64,
    deficit: u64,
    /// When the batch's last connection was closed.
    closed_at: Option<Instant>,
}

/// One run on one member.
#[derive(Clone, Debug)]
pub struct InstanceLeveller {
    cache_time: Duration,
    members: usize,
    held_before: u64,
    /// The most clients that the tier has had in this run. Those that are reconnecting do not
    /// lower the mean.
    total: u64,
    withdrawn_at: Option<Instant>,
    /// When the instances became level, if this member's address was out of the DNS answers until
    /// then.
    level_at: Option<Instant>,
    /// The smallest deficit so far, and since when.
    best: (u64, Instant),
    batch: Option<Batch>,
    requested: Option<u64>,
    /// How many clients were closed in the latest unbroken series of batches that moved nobody,
    /// because the clients reconnected to this member.
    returned: u64,
    stop: Option<InstanceObstacle>,
}

impl InstanceLeveller {
    /// `cache_time`: how long resolvers keep an answer; zero without a name server.
    pub fn new(loads: &InstanceLoads, cache_time: Duration, now: Instant) -> Self {
        Self {
            cache_time,
            members: loads.others.len(),
            held_before: loads.held,
            total: loads.total(),
            withdrawn_at: None,
            level_at: None,
            best: (u64::MAX, now),
            batch: None,
            requested: None,
            returned: 0,
            stop: None,
        }
    }

    /// Whether this member keeps its address out of the DNS answers for the tier's name, so that
    /// the clients that it closes go elsewhere.
    pub const fn is_withdrawn(&self) -> bool {
        self.withdrawn_at.is_some()
    }

    /// Takes the number of connections that the job is to select for its next batch. Each batch is
    /// returned once. Call it before each review.
    pub const fn take_batch(&mut self) -> Option<u64> {
        self.requested.take()
    }

    /// Why the last review has ended the run, unless the instances are level.
    pub const fn stop(&self) -> Option<InstanceObstacle> {
        self.stop
    }

    /// Decides how the job goes on.
    pub fn review(&mut self, loads: &InstanceLoads, progress: &JobProgress) -> JobVerdict {
        let held = loads.held.cast_signed() - self.held_before.cast_signed();
        let present = loads.total().saturating_add_signed(-held - progress.held_elsewhere);
        let phase = self.phase(loads, present, progress).unwrap_or_else(|stop| {
            self.stop = Some(stop);
            JobPhase::Ended
        });
        JobVerdict { phase, held: i32::try_from(held).unwrap_or(0) }
    }

    /// `present`: the clients of the tier that are connected.
    fn phase(
        &mut self,
        loads: &InstanceLoads,
        present: u64,
        progress: &JobProgress,
    ) -> Result<JobPhase, InstanceObstacle> {
        if let Some(level_at) = self.level_at {
            // The job lasts until resolvers have this member's address again. If it ended earlier,
            // the clients that the operator's next command closes would all go to the other
            // members.
            let is_cached = progress.now < level_at + self.cache_time;
            return Ok(if is_cached { JobPhase::AwaitingResolvers } else { JobPhase::Ended });
        }
        if loads.others.len() != self.members {
            return Err(InstanceObstacle::Members);
        }
        self.total = self.total.max(present);
        let (now, own, share) = (progress.now, loads.present(), loads.share(self.total));
        let deficit = loads.deficit(share);
        if deficit < self.best.0 {
            self.best = (deficit, now);
        }
        if own >= share.least {
            self.withdrawn_at.get_or_insert(now);
        } else if own < share.low() {
            self.withdrawn_at = None;
        }
        if progress.left > 0 {
            return Ok(JobPhase::Closing);
        }
        if let Some(batch) = &mut self.batch {
            let (waited, batch) = (now - *batch.closed_at.get_or_insert(now), *batch);
            let away = batch.present.saturating_sub(present);
            if waited < NEWS_TIME || away > batch.size / 10 && waited < RECONNECT_TIME {
                return Ok(JobPhase::AwaitingClients);
            }
            self.batch = None;
            self.judge(batch, own, away, deficit)?;
        }
        if loads.is_level(share) {
            let was_withdrawn = self.withdrawn_at.take().is_some_and(|at| at < now);
            self.level_at = was_withdrawn.then_some(now);
            return Ok(if was_withdrawn { JobPhase::AwaitingResolvers } else { JobPhase::Ended });
        }
        if now > self.best.1 + self.cache_time + PATIENCE {
            return Err(InstanceObstacle::NoProgress);
        }
        let excess = own.saturating_sub(share.most);
        if excess == 0 {
            return Ok(JobPhase::AwaitingClients);
        }
        let excess = excess.min(own.saturating_sub(loads.kept));
        if excess == 0 {
            return Err(InstanceObstacle::OldProcesses);
        }
        if self.withdrawn_at.is_none_or(|at| now < at + self.cache_time) {
            return Ok(JobPhase::AwaitingResolvers);
        }
        let size = excess.min(TRIAL_MIN.max(excess / 10).max(3 * progress.closed as u64));
        self.requested = Some(size);
        self.batch = Some(Batch { size, own, present, deficit, closed_at: None });
        Ok(JobPhase::Closing)
    }

    /// Compares the counts after a batch with those before it.
    const fn judge(
        &mut self,
        batch: Batch,
        own: u64,
        away: u64,
        deficit: u64,
    ) -> Result<(), InstanceObstacle> {
        if away > batch.size / 2 + self.total / 100 {
            return Err(InstanceObstacle::ClientsAway);
        }
        // Clients that choose a member at random partly refill this one, so that alone is no
        // failure. They would give each member an equal part of the batch. The batch has helped if
        // the emptier members have gained a quarter of one such part.
        let is_as_full = batch.own.saturating_sub(own) * 5 < batch.size;
        let parts = 4 * (self.members as u64 + 1);
        let has_helped = batch.deficit.saturating_sub(deficit) * parts >= batch.size;
        self.returned = if is_as_full && !has_helped { self.returned + batch.size } else { 0 };
        let is_evident = if self.cache_time.is_zero() {
            self.returned >= EVIDENCE_PER_MEMBER * (self.members as u64 + 1)
        } else {
            self.returned >= EVIDENCE_MIN || self.returned > batch.size
        };
        if is_evident {
            return Err(InstanceObstacle::ClientsReturn);
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use super::*;

    fn loads(own: u64, others: &[u64]) -> InstanceLoads {
        InstanceLoads { own, held: 0, kept: 0, others: others.to_vec() }
    }

    #[test]
    fn level_instances_have_no_excess() {
        for (own, others, excess) in [
            (98, &[0, 0][..], 65),
            (105, &[100, 95], 0),
            (103, &[103, 94], 3),
            (2, &[2, 0], 0),
            (7, &[], 0),
        ] {
            assert_eq!(loads(own, others).excess_of(own), excess, "{own} {others:?}");
        }
    }

    #[test]
    fn the_clients_of_old_processes_count_for_their_instance_and_stay() {
        let now = Instant::now();
        let progress = JobProgress {
            now,
            left: 0,
            closed: 0,
            held_elsewhere: 0,
            is_paused: false,
            is_finished: false,
        };
        for (kept, batch, stop) in [
            (10, Some(TRIAL_MIN), None),
            (95, Some(5), None),
            (100, None, Some(InstanceObstacle::OldProcesses)),
        ] {
            let loads = InstanceLoads { kept, ..loads(100, &[0]) };
            let mut leveller = InstanceLeveller::new(&loads, Duration::ZERO, now);
            leveller.review(&loads, &progress);
            assert_eq!((leveller.take_batch(), leveller.stop()), (batch, stop), "{kept}");
        }
    }

    #[test]
    fn a_member_closes_after_the_cache_time_and_stops_when_the_members_change() {
        let (start, cache_time) = (Instant::now(), Duration::from_secs(11));
        let mut leveller = InstanceLeveller::new(&loads(98, &[0, 0]), cache_time, start);
        let mut review = |loads, after| {
            let now = start + after;
            let progress = JobProgress {
                now,
                left: 0,
                closed: 0,
                held_elsewhere: 0,
                is_paused: false,
                is_finished: false,
            };
            let phase = leveller.review(&loads, &progress).phase;
            (phase, leveller.take_batch(), leveller.stop())
        };
        assert_eq!(
            review(loads(98, &[0, 0]), Duration::ZERO),
            (JobPhase::AwaitingResolvers, None, None)
        );
        assert_eq!(
            review(loads(98, &[0, 0]), cache_time),
            (JobPhase::Closing, Some(TRIAL_MIN), None)
        );
        let stopped = (JobPhase::Ended, None, Some(InstanceObstacle::Members));
        assert_eq!(review(loads(98, &[0]), cache_time), stopped);
    }
}
