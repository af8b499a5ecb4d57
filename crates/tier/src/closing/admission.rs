//! Keeps planned closes below the `admission` of the pool that their clients come back to.
//!
//! A client's return cancels its will only once it is admitted. Closing faster than that makes the
//! tier refuse the clients that it has just closed, until their holds expire. The limit is read for
//! each connection when its turn comes, so it follows reloads and an adaptive budget, and a job
//! that spans several pools is slow only for the clients of a limited one.
//!
//! Members publish the configured rates of their jobs, and each divides the limit by itself. Those
//! reports name no pool, so jobs in different pools may slow each other more than necessary.

use super::job::JobCause;
use std::time::{Duration, Instant};

/// The part of the configured budget that planned closes may use. The rest is for other clients.
const CLOSES_PART: f64 = 0.8;

/// How far planned closes may exceed the current adaptive budget. That budget starts at a twentieth
/// of the configured one, and grows only while clients wait for it. Closes that stayed below it
/// would keep it there.
const ADAPTIVE_LEAD: f64 = 1.2;

/// The demand, in multiples of the budget, above which jobs give way. Demand is the arrivals of a
/// second plus the waiting clients, so a new client then waits for about a second.
const CROWDED: f64 = 2.0;

/// The part of its limit that a job keeps while it gives way, so that no flood of clients stops it
/// altogether.
pub(super) const YIELDING_PART: f64 = 0.1;

/// The most planned closes per second for a configured budget.
pub fn close_rate_max(per_second: u32) -> f64 {
    f64::from(per_second) * CLOSES_PART
}

/// A rate as operators see it: whole, and at least 1.
pub fn shown_rate(rate: f64) -> u32 {
    u32::try_from(crate::balance::whole(rate)).unwrap_or(u32::MAX).max(1)
}

/// Planned closes per second that the budgets of a pool allow, over the tier.
#[derive(Clone, Copy, Debug)]
pub struct CloseRates {
    /// Closes per second for all clients of the pool.
    pub connects: f64,
    /// Closes per second for clients with TLS, if handshakes are limited. This assumes that none
    /// resumes its session.
    pub handshakes: Option<f64>,
}

impl CloseRates {
    /// The rate that is safe for any client.
    pub fn lowest(self) -> f64 {
        self.connects.min(self.handshakes.unwrap_or(f64::INFINITY))
    }
}

/// What a job does while other clients queue for the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueRule {
    /// The job slows down to a tenth of its rate.
    GiveWay,
    /// The job keeps its rate.
    KeepRate,
}

impl QueueRule {
    /// The rule for a job. A broker that is being evacuated (an EMQX node that sheds its clients),
    /// or that discovery no longer lists (such as a terminating pod), soon closes its clients
    /// itself and publishes their wills. They would join the queue anyway, so these jobs do not
    /// give way. Otherwise devices that retry with wrong passwords could slow them for ever.
    pub const fn of_cause(cause: JobCause) -> Self {
        match cause {
            JobCause::Evacuating | JobCause::Vanished => Self::KeepRate,
            _ => Self::GiveWay,
        }
    }
}

/// One budget of the tier at this moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BudgetLoad {
    /// Clients per second, as configured.
    pub(crate) configured: u32,
    /// Clients per second that are admitted now: as configured, or fewer if the budget is
    /// adaptive.
    pub(crate) budget: f64,
    /// The arrivals of a second plus the waiting clients, over all members.
    pub(crate) demand: f64,
}

impl BudgetLoad {
    /// Planned closes per second, over the tier.
    pub(crate) fn close_rate(self, rule: QueueRule) -> f64 {
        let rate = close_rate_max(self.configured).min(self.budget * ADAPTIVE_LEAD);
        let is_crowded = self.demand > self.budget * CROWDED;
        if is_crowded && rule == QueueRule::GiveWay { rate * YIELDING_PART } else { rate }
    }
}

/// Whether a job keeps below the rate at which the pool's `admission` lets its clients back in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdmissionRule {
    /// The job keeps to the limit, however long it then takes.
    Keep,
    /// The job exceeds the limit only as far as it must to close its last connection by this time.
    FinishBy(Instant),
    /// The job ignores the limit: an operator has chosen its pace, or its clients do not come back
    /// or cannot wait.
    Ignore,
}

impl AdmissionRule {
    /// The rule for an operator's command. With `--rate`, the operator has chosen the pace, so the
    /// job ignores the `admission` limit.
    pub const fn of_command(rate: Option<u32>) -> Self {
        if rate.is_some() { Self::Ignore } else { Self::Keep }
    }

    /// The rule for a job that no operator has started. Only the job for a broker that is down
    /// ignores the limit: its clients lose messages until they are closed, and have no will to
    /// save.
    pub fn of_cause(cause: JobCause) -> Self {
        if cause == JobCause::EndpointDown { Self::Ignore } else { Self::Keep }
    }

    /// The rate below which no limit slows a member that has `left` connections to close.
    pub(super) fn rate_min(self, left: usize, now: Instant) -> f64 {
        match self {
            Self::Keep => 0.0,
            Self::FinishBy(end) if now < end => left as f64 / (end - now).as_secs_f64(),
            Self::FinishBy(_) | Self::Ignore => f64::INFINITY,
        }
    }
}

/// A token bucket for the closes of a job, counted in seconds. Each close takes `1 / rate` seconds
/// from it, so the rate may differ from one close to the next.
#[derive(Clone, Copy, Debug)]
pub(super) struct CloseAllowance {
    saved_s: f64,
    at: Instant,
}

impl CloseAllowance {
    /// The first close need not wait: a `kick` of one client takes effect at once.
    pub(super) const fn new(now: Instant) -> Self {
        Self { saved_s: f64::INFINITY, at: now }
    }

    /// The allowance that is left after one more close at `rate` per second, capped at `burst`.
    /// `None`: too little time has passed for another close.
    pub(super) fn after_close(self, rate: f64, burst: Duration, now: Instant) -> Option<Self> {
        let saved_s = self.saved_s + now.duration_since(self.at).as_secs_f64() - rate.recip();
        (saved_s >= 0.0).then(|| Self { saved_s: saved_s.min(burst.as_secs_f64()), at: now })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closes_leave_a_fifth_lead_an_adaptive_budget_and_give_way_to_a_queue() {
        for (budget, demand, expected) in [
            (100.0, 0.0, 80),
            (100.0, 200.0, 80),
            (100.0, 201.0, 8),
            (5.0, 0.0, 6),
            (90.0, 0.0, 80),
            (50.0, 101.0, 6),
        ] {
            let load = BudgetLoad { configured: 100, budget, demand };
            assert_eq!(shown_rate(load.close_rate(QueueRule::GiveWay)), expected, "{load:?}");
        }
    }

    #[test]
    fn only_the_jobs_for_evacuated_and_vanished_brokers_keep_their_rate_beside_a_queue() {
        let load = BudgetLoad { configured: 100, budget: 100.0, demand: 10_000.0 };
        let mut causes = JobCause::ALL.to_vec();
        causes.retain(|cause| shown_rate(load.close_rate(QueueRule::of_cause(*cause))) == 80);
        assert_eq!(causes, [JobCause::Vanished, JobCause::Evacuating]);
    }
}
