//! Finds the old processes of 0.9.0 that this instance has among the members.
//!
//! The list of members alone cannot show that a command has missed an old process. One that is cut
//! off looks like one that was killed, and is forgotten after some minutes. So each process passes
//! on to the next one which older ones still run. Whether a process id is still in use is for the
//! caller to find out.

use super::view::{ClusterView, Member, MemberState};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A process that this one, or one before it, has replaced. Its fields are its format in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Predecessor {
    /// `None`: the process cannot be watched from here, because it runs in another container.
    pub pid: Option<u32>,
    /// The port of the process as a member. `None`: it has not joined a cluster.
    pub port: Option<u16>,
    /// When it was replaced, in Unix milliseconds. `None`: 0.9.0 has replaced it.
    pub replaced_at_ms: Option<u64>,
    /// It has got a SIGTERM. A second one would cut all its clients at once.
    pub is_signalled: bool,
}

impl Predecessor {
    /// Whether the view lists the process, which has not sent its goodbye. Without a process id,
    /// that is the only sign that it runs.
    pub fn is_listed(&self, view: Option<&ClusterView>) -> bool {
        self.member(view).is_some_and(|member| member.state != MemberState::Gone)
    }

    fn member<'v>(&self, view: Option<&'v ClusterView>) -> Option<&'v Member> {
        let view = view?;
        let own = view.old_processes_of(&view.own_id);
        // A process that has ended may have had the same port.
        own.filter(|member| Some(member.addr.port()) == self.port)
            .max_by_key(|member| member.generation)
    }
}

/// An old process of this instance that still runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunningOldProcess {
    /// `None`: the process id is unknown.
    pub pid: Option<u32>,
    /// The name of the process as a member. `None`: it is no member, or has been forgotten.
    pub member: Option<Arc<str>>,
    /// The messages of the process arrive here.
    pub is_received: bool,
    /// `None`: the process is not received.
    pub connections: Option<u64>,
    /// See [`Predecessor::replaced_at_ms`].
    pub replaced_at_ms: Option<u64>,
    /// See [`Predecessor::is_signalled`].
    pub is_signalled: bool,
}

/// The old processes of this instance. `running`: the predecessors that have not ended. A restart
/// loses that list, so old processes that are members count as well, and so does
/// `has_other_clients`: the kernel has connections on the listeners that no known process explains.
pub fn old_processes(
    running: &[Predecessor],
    view: Option<&ClusterView>,
    has_other_clients: bool,
) -> Vec<RunningOldProcess> {
    let describe = |process: Predecessor, member: Option<&Member>| RunningOldProcess {
        pid: process.pid,
        replaced_at_ms: process.replaced_at_ms,
        is_signalled: process.is_signalled,
        connections: member.filter(|member| member.state.counts()).map(Member::connections),
        member: member.map(|member| Arc::clone(&member.id)),
        is_received: member.is_some_and(|member| member.state.counts()),
    };
    let mut all = Vec::new();
    for predecessor in running {
        let member = predecessor.member(view);
        if member.is_none_or(|member| member.state != MemberState::Gone) {
            all.push(describe(*predecessor, member));
        }
    }
    for member in view.iter().flat_map(|view| view.old_processes_of(&view.own_id)) {
        let is_known = all.iter().any(|known| known.member.as_ref() == Some(&member.id));
        if member.state.counts() && !is_known {
            all.push(describe(Predecessor::default(), Some(member)));
        }
    }
    // The clients of a process that is not received are unknown, and may be those.
    if has_other_clients && all.iter().all(|known| known.is_received) {
        all.push(RunningOldProcess::default());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{facts, start, tier};
    use MemberState::{Gone, Leaving, Lost};

    /// The members have the ports 1, 2 and so on.
    fn view(members: &[(&str, MemberState)]) -> ClusterView {
        let members = members.iter().map(|(id, state)| (*id, *state, facts(1, 1, &[])));
        let mut view = tier(members.collect(), start());
        for (port, member) in (1..).zip(&mut view.members) {
            member.addr.set_port(port);
        }
        view
    }

    fn found(pid: Option<u32>, member: Option<&str>, is_received: bool) -> RunningOldProcess {
        let connections = is_received.then_some(1);
        RunningOldProcess {
            pid,
            member: member.map(Into::into),
            is_received,
            connections,
            ..RunningOldProcess::default()
        }
    }

    #[test]
    fn a_predecessor_that_runs_is_listed_whatever_the_members_show_until_its_goodbye() {
        const NAME: &str = "me.old-0001";
        let running = [Predecessor { pid: Some(7), port: Some(1), ..Predecessor::default() }];
        for (members, expected) in [
            (&[(NAME, Leaving)][..], vec![found(Some(7), Some(NAME), true)]),
            (&[(NAME, Lost)], vec![found(Some(7), Some(NAME), false)]),
            (&[], vec![found(Some(7), None, false)]),
            (&[("you.old-0001", Leaving)], vec![found(Some(7), None, false)]),
            (&[(NAME, Gone)], vec![]),
        ] {
            assert_eq!(old_processes(&running, Some(&view(members)), false), expected);
        }
        assert_eq!(old_processes(&running, None, true), [found(Some(7), None, false)]);
    }

    #[test]
    fn after_a_restart_members_and_the_kernel_show_the_old_processes() {
        let view = view(&[("me.old-0001", Leaving), ("me.old-0002", Lost)]);
        let member = found(None, Some("me.old-0001"), true);
        assert_eq!(old_processes(&[], Some(&view), false), std::slice::from_ref(&member));
        assert_eq!(old_processes(&[], Some(&view), true), [member, found(None, None, false)]);
        assert_eq!(old_processes(&[], None, true), [found(None, None, false)]);
        assert_eq!(old_processes(&[], None, false), []);
    }

    #[test]
    fn a_predecessor_without_a_process_id_is_listed_until_its_goodbye_or_until_it_is_forgotten() {
        let view = view(&[("me.old-0001", Leaving), ("me.old-0002", Lost), ("me.old-0003", Gone)]);
        let is_listed = |port| {
            Predecessor { pid: None, port: Some(port), ..Predecessor::default() }
                .is_listed(Some(&view))
        };
        assert_eq!([1, 2, 3, 4].map(is_listed), [true, true, false, false]);
    }
}
