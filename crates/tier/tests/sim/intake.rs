//! The tier's budget in front of a picker: the admission queue of a pool, driven by simulated time instead of a task.

use crate::clients::Attempt;
use crate::world::{Task, World};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};
use tidegate_tier::admission::{AdmissionDecision, AdmissionQueue, Budget, ServeResult};

/// Minimum interval between runs of the queue.
const TURN: Duration = Duration::from_millis(5);

/// All clients come from one network, so they are served in order of arrival.
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

pub(crate) const fn budget(per_second: u32, max_wait: Duration) -> Budget {
    Budget { per_second, queue: 10_000, max_wait, is_adaptive: false }
}

#[derive(Debug)]
pub(crate) struct WaitingClient {
    until: Instant,
    attempt: Attempt,
}

/// The admission queue of one process.
#[derive(Debug)]
pub(crate) struct Intake {
    pub(crate) admission_queue: AdmissionQueue,
    /// By the id from the admission queue.
    pub(crate) waiting: BTreeMap<u64, WaitingClient>,
    /// The next [`Task::Admit`] is scheduled.
    is_served: bool,
}

impl Intake {
    pub(crate) fn new(budget: Budget, seed: u64, now: Instant) -> Self {
        Self {
            admission_queue: AdmissionQueue::new(budget, seed, now),
            waiting: BTreeMap::new(),
            is_served: false,
        }
    }

    /// Returns the clients that are done waiting, each with whether it is admitted, and when to call again.
    fn serve(&mut self, now: Instant) -> (Vec<(Attempt, bool)>, Option<Duration>) {
        let ServeResult { admitted, late, next_in: again, .. } = self.admission_queue.serve(now);
        let decided = admitted.iter().map(|id| (id, true)).chain(late.iter().map(|id| (id, false)));
        let remove = |(id, is_admitted)| Some((self.waiting.remove(id)?.attempt, is_admitted));
        let mut served: Vec<_> = decided.filter_map(remove).collect();
        while let Some(first) = self.waiting.first_entry() {
            if now < first.get().until {
                break;
            }
            let (id, waiting) = first.remove_entry();
            self.admission_queue.leave(id, now);
            served.push((waiting.attempt, false));
        }
        (served, again)
    }
}

impl World {
    /// Requests admission for a client, if the tier has a budget. Returns the client if it may connect now.
    pub(crate) fn request_admission(&mut self, via: usize, attempt: Attempt) -> Option<Attempt> {
        let Some((process, now)) = self.process(via) else {
            return Some(attempt);
        };
        let Some(intake) = &mut process.intake else {
            return Some(attempt);
        };
        let decision = intake.admission_queue.request(CLIENT, None, now);
        if !std::mem::replace(&mut intake.is_served, true) {
            self.schedule(via, Duration::ZERO, Task::Admit);
        }
        match decision {
            AdmissionDecision::Admitted => {
                self.clients.admissions.push((self.now, via));
                return Some(attempt);
            }
            AdmissionDecision::Queued { id, max_wait, .. } => {
                self.clients.away += 1;
                let intake = self.process(via).and_then(|(process, _)| process.intake.as_mut());
                let waiting = WaitingClient { until: now + max_wait, attempt };
                intake.expect("it has just been asked").waiting.insert(id, waiting);
            }
            AdmissionDecision::Refused => self.reject(attempt),
        }
        None
    }

    /// Admits as many clients as the budget allows, and reports the demand to the other members.
    pub(crate) fn admit(&mut self, via: usize) {
        let Some((process, now)) = self.process(via) else {
            return;
        };
        let Some(intake) = &mut process.intake else {
            return;
        };
        let (served, again) = intake.serve(now);
        intake.is_served = again.is_some();
        for (attempt, is_admitted) in served {
            self.clients.away -= 1;
            if is_admitted {
                self.clients.admissions.push((self.now, via));
                // The time limit for finding an endpoint starts now.
                let since = Some(self.now);
                self.pick_or_wait(via, Attempt { since, ..attempt });
            } else {
                self.reject(attempt);
            }
        }
        if let Some(pause) = again {
            self.changed(via);
            self.schedule(via, pause.max(TURN), Task::Admit);
        }
    }
}
