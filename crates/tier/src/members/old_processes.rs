//! Old processes of 0.9.0, which are members: their names, and how their clients are counted. Those
//! of later releases work for their instance, and have no name in the tier.

use crate::members::view::{ClusterView, Member, MemberState};
use std::sync::Arc;

/// Part of the name of an old process that keeps the connections it could not hand over to the new
/// process. Four hexadecimal digits follow.
pub const OLD_PROCESS_INFIX: &str = ".old-";

/// How the names of the old processes of an instance begin. Names have at most 64 characters.
fn old_process_prefix(instance: &str) -> String {
    instance.chars().take(55).chain(OLD_PROCESS_INFIX.chars()).collect()
}

/// Whether this is the name of a process that was taken over.
pub fn is_old_process(name: &str) -> bool {
    name.split_at_checked(name.len().saturating_sub(4)).is_some_and(|(prefix, number)| {
        prefix.ends_with(OLD_PROCESS_INFIX) && u16::from_str_radix(number, 16).is_ok()
    })
}

/// Whether this is the name of an old process of that instance.
pub fn is_old_process_of(name: &str, instance: &str) -> bool {
    is_old_process(name) && name.starts_with(&old_process_prefix(instance))
}

impl ClusterView {
    /// Leaves out the records of an old process while its former name still counts the same
    /// connections. A double count would refuse clients at their source's limit, or send them to a
    /// backup. The former name is still the old process's if its generation is the lower one.
    ///
    /// An old process that is `Leaving` always counts, because it has been replaced.
    pub(crate) fn count_old_processes_once(&mut self) {
        for index in 0..self.members.len() {
            let old = &self.members[index];
            let is_former_name = |member: &Member| {
                member.generation < old.generation
                    && old.id.starts_with(&old_process_prefix(&member.id))
            };
            if old.is_old_process()
                && old.state != MemberState::Leaving
                && self.counting().any(is_former_name)
            {
                self.members[index].pools = Arc::default();
            }
        }
    }

    /// The clients that the old processes of this instance still serve. `None`: no such process is
    /// a member.
    pub fn connections_of_old_processes(&self) -> Option<u64> {
        let running = self.old_processes_of(&self.own_id).filter(|old| old.state.counts());
        running.map(Member::connections).reduce(u64::saturating_add)
    }

    /// The clients that the old processes of an instance still serve.
    pub fn connections_kept_for(&self, instance: &str) -> u64 {
        let running = self.old_processes_of(instance).filter(|old| old.state.counts());
        running.map(Member::connections).fold(0, u64::saturating_add)
    }

    /// The old processes of an instance, in any state.
    pub fn old_processes_of<'a>(&'a self, instance: &'a str) -> impl Iterator<Item = &'a Member> {
        self.members.iter().filter(move |member| is_old_process_of(&member.id, instance))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use super::*;
    use crate::fixtures::{endpoint, facts, tier};
    use crate::members::peer::ReportedHealth;
    use crate::name::roster::SeenMember;
    use std::time::Instant;

    #[test]
    fn only_the_running_old_processes_of_this_instance_have_its_clients() {
        let members = vec![
            ("me.old-0001", MemberState::Leaving, facts(1, 1, &[])),
            ("me.old-0002", MemberState::Leaving, facts(1, 2, &[])),
            ("me.old-0003", MemberState::Lost, facts(1, 4, &[])),
            ("me-too.old-0001", MemberState::Leaving, facts(1, 8, &[])),
            ("me-too", MemberState::Alive, facts(1, 16, &[])),
        ];
        assert_eq!(tier(members, Instant::now()).connections_of_old_processes(), Some(3));
        let others = vec![("a", MemberState::Leaving, facts(1, 1, &[]))];
        assert_eq!(tier(others, Instant::now()).connections_of_old_processes(), None);
    }

    #[test]
    fn an_old_process_counts_its_clients_but_has_no_vote_no_part_and_no_other_configuration() {
        let old = ("a.old-0001", MemberState::Leaving, facts(1, 5, &[(1, ReportedHealth::Down)]));
        let mut view = tier(vec![("a", MemberState::Alive, facts(1, 1, &[])), old], Instant::now());
        assert_eq!((view.peer_counts("emqx").len(), view.connections_kept_for("a")), (2, 5));
        assert_eq!((view.members(), view.instances()), (3, 2));
        let seen = SeenMember::all_of(&view).into_iter();
        let counts: Vec<_> = seen.map(|one| one.record.unwrap().connections).collect();
        assert_eq!(counts, [6]);
        assert_eq!(view.verdicts("emqx"), []);
        assert_eq!(view.describe_problems("emqx", endpoint(1)), "");
        for (own_id, differing) in [("me", 1), ("me.old-0001", 0)] {
            view.own_id = own_id.into();
            view.compare(("", ""), [("emqx", 8)].into_iter());
            assert_eq!(view.differing.len(), differing, "{own_id}");
        }
    }
}
