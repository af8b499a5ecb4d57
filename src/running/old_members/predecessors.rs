//! Keeps track of the processes of 0.9.0 that this one has replaced, directly or through others, so
//! that a command can name those that it does not reach.
//!
//! An old process takes no part in this, because it may be suspended or cut off. The kernel reports
//! its end through a pidfd, which also rules out that its process id is mistaken for a later one.

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;
use tidegate_runtime::clock::now;
use tidegate_tier::members::predecessors::{Predecessor, RunningOldProcess, old_processes};
use tidegate_tier::members::view::ClusterView;

/// The old processes of this instance. Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct Predecessors(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The oldest first, each with its pidfd if it has a process id.
    watched: Vec<(Predecessor, Option<OwnedFd>)>,
    /// The link to the last one is open.
    is_linked: bool,
    has_other_clients: bool,
    /// The number of old processes at the last count.
    count: usize,
    missed_at: Option<Instant>,
}

impl Predecessors {
    /// Begins to watch these processes, the oldest first. `is_linked`: this process has replaced
    /// the last of them.
    pub(crate) fn inherit(&self, predecessors: Vec<Predecessor>, is_linked: bool) {
        let mut state = self.0.lock();
        state.is_linked = is_linked;
        state.count = predecessors.len();
        for predecessor in predecessors {
            let pid = predecessor.pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
            match pid.map(|pid| pidfd_open(pid, PidfdFlags::empty())) {
                Some(Ok(pidfd)) => state.watched.push((predecessor, Some(pidfd))),
                Some(Err(Errno::SRCH)) => {}
                // Linux before 5.3 has no pidfd.
                Some(Err(_)) | None => {
                    state.watched.push((Predecessor { pid: None, ..predecessor }, None));
                }
            }
        }
    }

    /// Sends SIGTERM to each that can be signalled from here, and has got none yet.
    pub(crate) fn retire(&self) {
        for (predecessor, pidfd) in &mut self.0.lock().watched {
            if let Some(pidfd) = pidfd.as_ref().filter(|_| !predecessor.is_signalled) {
                predecessor.is_signalled = pidfd_send_signal(pidfd, Signal::TERM).is_ok();
                // Without a cluster, nobody would notice that it is suspended.
                pidfd_send_signal(pidfd, Signal::CONT).ok();
            }
        }
    }

    /// The process that this one has replaced has closed its link, so it has ended.
    pub(super) fn record_unlinked(&self) {
        self.0.lock().is_linked = false;
    }

    /// Records whether the kernel lists clients on the listeners that no known process has.
    pub(super) fn set_other_clients(&self, has_other_clients: bool) {
        self.0.lock().has_other_clients = has_other_clients;
    }

    /// Counts the old processes, to notice that one has ended or cannot be queried.
    pub(super) fn recount(&self, view: Option<&ClusterView>) {
        let all = self.all(view);
        let mut state = self.0.lock();
        if all.len() < state.count || all.iter().any(|old| !old.is_received) {
            state.missed_at = Some(now());
        }
        state.count = all.len();
    }

    /// When [`Self::recount`] has last missed an old process. No query finds the connections that
    /// have ended there before.
    pub(crate) fn missed_at(&self) -> Option<Instant> {
        self.0.lock().missed_at
    }

    /// The predecessors that have not ended, the oldest first. `view`: `None` without a cluster.
    pub(crate) fn running(&self, view: Option<&ClusterView>) -> Vec<Predecessor> {
        let mut state = self.0.lock();
        let linked = state.watched.last().map(|(last, _)| *last).filter(|_| state.is_linked);
        state.watched.retain(|(predecessor, pidfd)| match pidfd {
            Some(pidfd) => !has_ended(pidfd),
            None => linked == Some(*predecessor) || predecessor.is_listed(view),
        });
        state.watched.iter().map(|(predecessor, _)| *predecessor).collect()
    }

    /// All old processes that are known to run, also those from before a restart.
    pub(crate) fn all(&self, view: Option<&ClusterView>) -> Vec<RunningOldProcess> {
        let running = self.running(view);
        old_processes(&running, view, self.0.lock().has_other_clients)
    }
}

/// A pidfd is readable once its process has ended, even if no parent has waited for it yet.
fn has_ended(pidfd: &OwnedFd) -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&at_once)).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_in_another_container_runs_while_its_link_is_open() {
        let predecessors = Predecessors::default();
        let earlier = Predecessor { pid: None, port: Some(1), ..Predecessor::default() };
        predecessors.inherit(vec![earlier, Predecessor::default()], true);
        assert_eq!(predecessors.running(None), [Predecessor::default()]);
        predecessors.record_unlinked();
        assert_eq!(predecessors.running(None), []);
    }
}
