//! Makes the commands that close clients fail if they have missed the old process of an upgrade. That may
//! run for weeks, so a reported success would be wrong for as long.

use super::api_client::Client;
use super::output::plain;
use anyhow::ensure;
use tidegate_api::closing::{ClosingMemberView, ClosingView, OldProcessView};
use tidegate_api::orders::MemberCountView;
use tidegate_tier::members::old_processes::is_old_process;
use tidegate_tier::members::view::MemberState;

/// Fails unless all old processes of the tier answer. `counts`: the answers to the command itself.
pub(super) fn require_reached(client: &Client, counts: &[MemberCountView]) -> anyhow::Result<()> {
    require_reached_in(&client.closing()?, counts)
}

/// Like [`require_reached`], for a response that the command already has.
pub(super) fn require_reached_in(
    tier: &ClosingView,
    counts: &[MemberCountView],
) -> anyhow::Result<()> {
    let missed = missed(tier, counts);
    ensure!(
        missed.is_empty(),
        "no answer from {}: the command has not reached the clients there; check that the process is not suspended{}; \
         to close all its clients at once, end it with SIGKILL on its host (docs/operations.md#old-processes)",
        missed.join(", "),
        if tier.old_processes.iter().all(|old| !old.apart) {
            ""
        } else {
            "; one of 0.9.0 also needs [cluster] and the current gossip key"
        }
    );
    Ok(())
}

/// The names of the old processes that run, and have not answered.
fn missed(tier: &ClosingView, counts: &[MemberCountView]) -> Vec<String> {
    let is_missed = |member: &ClosingMemberView| {
        let has_missed_order =
            counts.iter().any(|one| one.member == member.member && !one.answered);
        // The command may have closed its last client.
        member.state != MemberState::Gone.label() && (!member.answered || has_missed_order)
    };
    let mut names = Vec::new();
    for old in &tier.old_processes {
        let member = tier.members.iter().find(|one| old.member.as_ref() == Some(&one.member));
        if member.is_none_or(is_missed) {
            names.push(name_of(old));
        }
    }
    // The instance of these has not answered. A lost one that no instance lists was killed.
    for member in tier.members.iter().filter(|member| is_old_process(&member.member)) {
        let is_listed =
            tier.old_processes.iter().any(|old| old.member.as_ref() == Some(&member.member));
        if !is_listed && member.state != MemberState::Lost.label() && is_missed(member) {
            names.push(format!("the old process {}", plain(&member.member)));
        }
    }
    names
}

pub(super) fn name_of(
    OldProcessView { instance, pid, member, version, .. }: &OldProcessView,
) -> String {
    let instance = plain(instance);
    match (pid, member, version) {
        (Some(pid), ..) => format!("the old process {pid} of {instance}"),
        (None, Some(member), _) => format!("the old process {}", plain(member)),
        (None, None, Some(version)) => {
            format!("an old process of {instance} with release {}", plain(version))
        }
        (None, None, None) => {
            format!("an old process of {instance}, or another program with clients on its ports")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::view;
    use serde_json::json;

    const NAME: &str = "a.old-0001";

    #[test]
    fn an_old_process_is_missed_unless_it_has_answered_or_ended() {
        let listed = json!([{ "instance": "a", "pid": 7, "member": NAME }]);
        let (by_pid, by_name) = ("the old process 7 of a", "the old process a.old-0001");
        for (old_processes, state, answered, expected) in [
            (&listed, "leaving", true, None),
            (&listed, "leaving", false, Some(by_pid)),
            (&listed, "lost", false, Some(by_pid)),
            (&listed, "gone", false, None),
            (&json!([{ "instance": "a", "member": NAME }]), "lost", false, Some(by_name)),
            (&json!([{ "instance": "a", "pid": 7 }]), "gone", false, Some(by_pid)),
            (
                &json!([{ "instance": "a" }]),
                "gone",
                false,
                Some("an old process of a, or another program with clients on its ports"),
            ),
            (&json!([]), "leaving", false, Some(by_name)),
            (&json!([]), "lost", false, None),
        ] {
            let members = json!([{ "member": NAME, "state": state, "answered": answered }]);
            let tier = json!({ "old_processes": old_processes, "members": members });
            assert_eq!(missed(&view(&tier), &[]), Vec::from_iter(expected), "{tier}");
        }
    }

    #[test]
    fn a_later_answer_does_not_make_up_for_a_missed_order() {
        let tier = json!({ "members": [{ "member": NAME, "state": "leaving", "answered": true }] });
        let counts = [MemberCountView { member: NAME.into(), answered: false, connections: 0 }];
        assert_eq!(missed(&view(&tier), &counts).len(), 1);
    }
}
