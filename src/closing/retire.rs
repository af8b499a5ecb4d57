//! Closes the clients of old processes: after `tidegate retire` or their SIGTERM at a rate, and
//! with `instance.handover_drain` evenly over that time since each was replaced.

use super::closer::{CloseJob, Closer, until_cancelled};
use super::selection::{Selection, Selector};
use std::collections::BTreeMap;
use std::time::Duration;
use tidegate_relay::relay::ConnectionView;
use tidegate_relay::relay::records::KeeperStage;
use tidegate_runtime::clock::wall_ms;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};

/// What one job is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Retirement {
    keepers: Vec<u32>,
    /// The rate that an operator has given, and that in force.
    rates: (Option<u32>, u32),
    /// In Unix milliseconds. Until then, it replaces the rate.
    deadline_ms: Option<u64>,
}

/// The jobs that have been submitted.
type Retirements = BTreeMap<JobKey, Retirement>;

impl Closer {
    pub(super) fn watch_keepers(&self, running: &mut Retirements) {
        let wanted = self.wanted_retirements();
        for (key, _) in running.iter().filter(|(key, old)| wanted.get(key) != Some(old)) {
            self.cancel(key);
        }
        for (key, new) in wanted.iter().filter(|(key, new)| running.get(key) != Some(new)) {
            self.submit(self.retirement_job(key.clone(), new.clone()));
        }
        *running = wanted;
    }

    fn wanted_retirements(&self) -> Retirements {
        let mut wanted = Retirements::new();
        // A stop closes all clients, and only once the instance refuses them.
        if self.worker_slots[0].registry.is_leaving() {
            return wanted;
        }
        let over = self.active_config.borrow().config.instance.handover_drain;
        let over_ms = u64::try_from(over.as_millis()).unwrap_or(u64::MAX);
        // Before that stage, some records stand for connections that are about to move.
        // A suspended keeper would later carry out all its orders in one moment.
        let swept = self
            .keepers
            .all()
            .into_iter()
            .filter(|one| one.stage >= KeeperStage::Swept && !one.is_silent);
        for info in swept.map(|keeper| keeper.info) {
            let (key, deadline_ms) = if info.is_retiring {
                // The members share the rate of jobs with the same key.
                (JobKey::new(JobCause::Upgrade).with_target(&"old processes"), None)
            } else if over_ms > 0 {
                let target = format!("old process {}", info.pid.unwrap_or(info.number));
                (
                    JobKey::new(JobCause::Upgrade).with_target(&target),
                    Some(info.replaced_at_ms + over_ms),
                )
            } else {
                continue;
            };
            let rates = (info.retire_rate, self.rate(info.retire_rate));
            let job =
                wanted.entry(key).or_insert(Retirement { keepers: Vec::new(), rates, deadline_ms });
            job.keepers.push(info.number);
        }
        wanted
    }

    fn retirement_job(&self, key: JobKey, retirement: Retirement) -> CloseJob {
        let Retirement { keepers, rates: (given, rate), deadline_ms } = retirement;
        let left = deadline_ms.map(|at| Duration::from_millis(at.saturating_sub(wall_ms())));
        let (pace, admission) = match left.filter(|left| !left.is_zero()) {
            Some(left) => {
                // No slower pace would meet that deadline, so `admission` changes nothing.
                self.warn_of_wills(JobCause::Upgrade, left);
                (JobPace::Spread(left), AdmissionRule::Ignore)
            }
            None => (JobPace::Rate(rate), AdmissionRule::of_command(given)),
        };
        let is_selected = move |connection: &ConnectionView<'_>| {
            connection.origin().keeper.is_some_and(|keeper| keepers.contains(&keeper))
        };
        let selection = Selection::Repeated(Selector::Matching(Box::new(is_selected)));
        CloseJob { key, selection, pace, admission, until: until_cancelled() }
    }
}
