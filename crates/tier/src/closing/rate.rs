//! Shares one rate among all jobs of the tier.
//!
//! Together the jobs close no faster than the fastest of them may. Each job gets an equal part of
//! that, up to its own rate, and the members that run it share that part equally. A member that has
//! finished no longer reports the job, which leaves its part to the others.

use super::admission::YIELDING_PART;
use super::job::{JobCause, JobKey};
use crate::members::view::ClusterView;
use std::collections::BTreeMap;

/// The most jobs that a member reports.
pub const JOB_REPORTS_MAX: usize = 64;

/// A job as its member publishes it. It has no count of connections, so it seldom changes and costs
/// few messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobReport {
    /// Identifies the job: a hash of its key, from [`JobKey::tag`].
    pub tag: u32,
    /// The job's rate over the tier, per second. 0: the member closes nothing for it now.
    pub rate: u32,
    /// How many more wills the member holds than when the job began. Levelling needs that to tell
    /// how many of its closed clients are still away.
    pub held: i32,
}

impl JobReport {
    /// Encodes each report in twelve bytes: its three fields, big-endian.
    pub(crate) fn encode(reports: &[Self]) -> Vec<u8> {
        let fields = |report: &Self| [report.tag, report.rate, report.held.cast_unsigned()];
        reports.iter().take(JOB_REPORTS_MAX).flat_map(fields).flat_map(u32::to_be_bytes).collect()
    }

    /// Ignores what exceeds the limit, and an incomplete report.
    pub(crate) fn decode(bytes: &[u8]) -> Vec<Self> {
        let (fields, _) = bytes.as_chunks();
        let (reports, _) = fields.as_chunks();
        let report = |fields: &[[u8; 4]; 3]| {
            let [tag, rate, held] = fields.map(u32::from_be_bytes);
            Self { tag, rate, held: held.cast_signed() }
        };
        reports.iter().take(JOB_REPORTS_MAX).map(report).collect()
    }
}

/// The jobs of one other member.
#[derive(Clone, Debug, Default)]
pub struct MemberJobs {
    /// The member's jobs. `None`: no record with them is known.
    pub reports: Option<Vec<JobReport>>,
    /// The member closes all its clients, or is about to.
    pub is_shutting_down: bool,
}

impl MemberJobs {
    fn has(&self, tag: u32) -> bool {
        self.reports.iter().flatten().any(|report| report.tag == tag && report.rate > 0)
    }
}

/// The jobs of all other members that count.
#[derive(Clone, Debug, Default)]
pub struct PeerJobs(pub Vec<MemberJobs>);

impl PeerJobs {
    /// Reads the jobs of the other members from their records.
    pub fn of(view: &ClusterView) -> Self {
        let members = view.counting().map(|member| MemberJobs {
            reports: member.jobs(),
            is_shutting_down: member.is_shutting_down(),
        });
        Self(members.collect())
    }

    fn reports(&self) -> impl Iterator<Item = &JobReport> {
        self.0.iter().flat_map(|member| member.reports.iter().flatten())
    }

    /// The wills that the other members hold for a job.
    pub(super) fn held(&self, tag: u32) -> i64 {
        self.reports().filter(|report| report.tag == tag).map(|report| i64::from(report.held)).sum()
    }

    /// Whether another member has connections left for this job.
    pub(super) fn has(&self, tag: u32) -> bool {
        self.0.iter().any(|member| member.has(tag))
    }

    /// The members that run a job, with this one. A member counts if its report is missing, or may
    /// be on its way because the job `is_new`.
    pub(super) fn sharers(&self, key: &JobKey, is_new: bool) -> u32 {
        let tag = key.tag();
        let runs = |member: &&MemberJobs| {
            let is_unknown = is_new || member.reports.is_none();
            let may_run = key.cause != JobCause::Drain || member.is_shutting_down;
            member.has(tag) || is_unknown && may_run
        };
        u32::try_from(self.0.iter().filter(runs).count() + 1).unwrap_or(u32::MAX)
    }

    /// The most that a job may close per second over the tier, beside the others. `own`: the jobs
    /// of this member.
    pub(super) fn rate_max(&self, own: impl Iterator<Item = JobReport>) -> RateLimits {
        let mut by_tag = BTreeMap::new();
        for JobReport { tag, rate, .. } in own.chain(self.reports().copied()) {
            let known = by_tag.entry(tag).or_default();
            *known = rate.max(*known);
        }
        let drain = equal_part(by_tag.values().copied().collect());
        for cause in [JobCause::Drain, JobCause::Upgrade] {
            by_tag.remove(&JobKey::new(cause).tag());
        }
        RateLimits { drain, other: equal_part(by_tag.into_values().collect()).min(drain) }
    }

    /// The jobs that share what `admission` allows. `own`: the jobs of this member.
    pub(super) fn competing(&self, own: impl Iterator<Item = JobReport>) -> CompetingJobs {
        let [drain, upgrade] =
            [JobCause::Drain, JobCause::Upgrade].map(|cause| JobKey::new(cause).tag());
        let mut by_tag = BTreeMap::new();
        let mut upgrades = 0.0;
        for JobReport { tag, rate, .. } in own.chain(self.reports().copied()) {
            if tag == upgrade {
                upgrades += f64::from(rate);
            } else {
                let known = by_tag.entry(tag).or_default();
                *known = rate.max(*known);
            }
        }
        // Banned and revoked clients do not come back.
        for cause in [JobCause::Ban, JobCause::Revoked] {
            by_tag.remove(&JobKey::new(cause).tag());
        }
        let drain = by_tag.remove(&drain).map_or(0.0, f64::from);
        let mut others: Vec<_> = by_tag.into_values().collect();
        others.sort_unstable();
        CompetingJobs { upgrades, drain, others }
    }
}

/// The rates of all jobs of the tier. Reports name no pool, so each job is taken to compete for
/// every pool's `admission`.
#[derive(Debug)]
pub(super) struct CompetingJobs {
    upgrades: f64,
    drain: f64,
    /// The rates of all other jobs whose clients come back, in ascending order.
    others: Vec<u32>,
}

impl CompetingJobs {
    /// One job's part of `limit`. Upgrades and stops have a deadline, so they are served first.
    pub(super) fn part(&self, cause: JobCause, limit: f64) -> f64 {
        let least = limit * YIELDING_PART;
        if cause == JobCause::Drain {
            return least.max(limit - self.upgrades);
        }
        divide(least.max(limit - self.upgrades - self.drain), &self.others)
    }
}

/// Connections per second, for one job.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RateLimits {
    pub(super) drain: f64,
    /// The limit for jobs other than a stop or an upgrade. Those two may exceed the configured
    /// rate to meet their deadline, so their rates are left out here, or they would speed up
    /// all other jobs.
    pub(super) other: f64,
}

/// The most that one job gets of the highest rate.
fn equal_part(mut rates: Vec<u32>) -> f64 {
    rates.sort_unstable();
    divide(rates.last().copied().unwrap_or(0).into(), &rates)
}

/// The most that one job gets of `total`. `rates` are ascending.
fn divide(total: f64, rates: &[u32]) -> f64 {
    let mut unused = total;
    let mut part = unused;
    // Slow jobs leave the rest of their part to the faster ones.
    for (index, rate) in rates.iter().enumerate() {
        part = unused / (rates.len() - index) as f64;
        unused -= part.min(f64::from(*rate));
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn reports(rates: &[u32]) -> Vec<JobReport> {
        (0..).zip(rates).map(|(tag, rate)| JobReport { tag, rate: *rate, held: 0 }).collect()
    }

    #[test]
    fn a_member_without_reports_shares_every_job_but_a_drain() {
        let (kick, drain) = (JobKey::new(JobCause::Kick), JobKey::new(JobCause::Drain));
        let member = |reports, is_shutting_down| MemberJobs { reports, is_shutting_down };
        let peers = PeerJobs(vec![
            member(None, false),
            member(None, true),
            member(Some(Vec::new()), true),
            member(Some(vec![JobReport { tag: kick.tag(), rate: 5, held: 0 }]), false),
        ]);
        assert_eq!([false, true].map(|is_new| peers.sharers(&kick, is_new)), [4, 5]);
        assert_eq!([false, true].map(|is_new| peers.sharers(&drain, is_new)), [2, 3]);
    }

    #[test]
    fn a_ban_takes_no_part_of_what_admission_allows() {
        for (other, expected) in
            [(JobCause::Ban, 80.0), (JobCause::Revoked, 80.0), (JobCause::Kick, 40.0)]
        {
            let report = |cause| JobReport { tag: JobKey::new(cause).tag(), ..reports(&[500])[0] };
            let jobs =
                PeerJobs::default().competing([JobCause::Empty, other].map(report).into_iter());
            assert!((jobs.part(JobCause::Empty, 80.0) - expected).abs() < 0.01, "{other:?}");
        }
    }

    #[test]
    fn a_process_that_ends_in_haste_lends_its_rate_to_no_other_job() {
        for cause in [JobCause::Drain, JobCause::Upgrade] {
            let hasty = JobReport { tag: JobKey::new(cause).tag(), rate: 900, held: 0 };
            let limits =
                PeerJobs::default().rate_max(reports(&[10, 10]).into_iter().chain([hasty]));
            assert_eq!(limits, RateLimits { drain: 880.0, other: 5.0 });
        }
    }

    proptest! {
        #[test]
        fn the_jobs_together_get_the_rate_of_the_fastest(rates in prop::collection::vec(1..1000_u32, 1..8), own in 0..8_usize) {
            let all = reports(&rates);
            let peers = PeerJobs(vec![MemberJobs { reports: Some(all.clone()), is_shutting_down: false }]);
            let rate_max = peers.rate_max(all.into_iter().take(own)).other;
            let sum: f64 = rates.iter().map(|rate| rate_max.min(f64::from(*rate))).sum();
            prop_assert!((sum - f64::from(*rates.iter().max().unwrap())).abs() < 1e-6, "{sum}");
        }

        #[test]
        fn any_bytes_decode_to_a_limited_list_that_encodes_to_their_beginning(bytes in prop::collection::vec(any::<u8>(), 0..900)) {
            let decoded = JobReport::decode(&bytes);
            prop_assert_eq!(decoded.len(), JOB_REPORTS_MAX.min(bytes.len() / 12));
            prop_assert_eq!(JobReport::encode(&decoded), &bytes[..12 * decoded.len()]);
        }
    }
}
