//! What a command does about members that it cannot reach. It never reports success for an instance
//! that may still serve clients.

use super::api_client::Client;
use super::eprint_line;
use super::output::plain;
use anyhow::{bail, ensure};
use tidegate_api::lenient::Lenient;
use tidegate_api::orders::MemberCountView;
use tidegate_api::views::{MemberView, MembersView};
use tidegate_tier::members::old_processes::is_old_process;
use tidegate_tier::members::view::MemberState;
use tidegate_tier::problems::{ProblemCause, Severity};

/// Whether a command can succeed without this member: it has ended, no seed stands for it, or it is
/// an old process. The commands that need those use [`super::old_processes`].
pub(super) fn is_excused(member: &MemberView) -> bool {
    let is_removed = member.state == MemberState::Lost && member.removed;
    member.state == MemberState::Gone || is_removed || is_old_process(&member.id)
}

/// Warns of the instances that a command does not wait for, although they have not ended in order.
pub(super) fn warn_of_absent(members: &MembersView) {
    for member in members.members.iter().filter(|member| member.removed) {
        let name = plain(&member.id);
        eprint_line(&format!(
            "warning: {name} does not answer; it is not among the seeds, and is left out"
        ));
    }
    for seed in &members.missing {
        let name = plain(&seed.label());
        eprint_line(&format!("warning: the seed {name} is missing, and is left out"));
    }
    // After a start or an upgrade, this may be a member that was lost before, and that still serves
    // clients.
    for address in &members.awaited {
        let address = plain(address);
        eprint_line(&format!(
            "warning: the seed {address} has not answered yet, and may be left out"
        ));
    }
}

/// For a command that each member executes once, such as `kick`. `counts` shows which members have
/// answered it.
pub(super) fn require_all(client: &Client, counts: &[MemberCountView]) -> anyhow::Result<()> {
    let members = client.members()?.view()?;
    warn_of_absent(&members);
    let silent = silent_members(&members, counts).join(", ");
    ensure!(
        silent.is_empty(),
        "no answer from {silent}: the command has not reached the clients there; see `tidegate members`"
    );
    require_none_lost_elsewhere(client, &members)
}

/// An instance that has started since a member was lost knows only a seed without an answer. The
/// others still know the member.
pub(super) fn require_none_lost_elsewhere(
    client: &Client,
    members: &MembersView,
) -> anyhow::Result<()> {
    if members.awaited.is_empty() && members.missing.is_empty() {
        return Ok(());
    }
    let lost = Lenient::from(ProblemCause::InstanceLost).to_string();
    let mut problems = client.tier_problems()?.view()?.problems.into_iter();
    match problems.find(|problem| problem.cause == lost && problem.level == Severity::Error) {
        Some(problem) => {
            bail!("{}; the command has not reached the clients there", plain(&problem.text))
        }
        None => Ok(()),
    }
}

fn silent_members(members: &MembersView, counts: &[MemberCountView]) -> Vec<String> {
    let silent = members.members.iter().filter(|member| {
        let has_missed = counts.iter().any(|count| count.member == member.id && !count.answered);
        (has_missed || member.deaf || member.state == MemberState::Lost) && !is_excused(member)
    });
    silent.map(|member| plain(&member.id)).collect()
}

/// For an order that the tier keeps, such as a drain or a ban. A lost member gets it when it
/// returns. A deaf one is known to serve clients without it.
pub(super) fn require_delivery(client: &Client) -> anyhow::Result<()> {
    let members = client.members()?.view()?;
    warn_of_absent(&members);
    let mut deaf = Vec::new();
    for member in members.members.iter().filter(|member| !is_excused(member)) {
        let name = plain(&member.id);
        if member.deaf {
            deaf.push(name);
        } else if member.state == MemberState::Lost {
            eprint_line(&format!(
                "warning: {name} does not answer; it gets the change when it is back"
            ));
        }
    }
    let deaf = deaf.join(", ");
    ensure!(
        deaf.is_empty(),
        "the change has not reached {deaf}, where no message of the tier arrives; it is in force on the others, and there as soon as that is repaired"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::view;
    use serde_json::json;

    #[test]
    fn a_member_is_silent_unless_it_has_answered_or_will_not_come_back() {
        for (member, answered, is_silent) in [
            (json!({ "id": "a", "state": "alive" }), true, false),
            (json!({ "id": "a", "state": "alive" }), false, true),
            (json!({ "id": "a", "state": "leaving" }), false, true),
            (json!({ "id": "a", "state": "gone" }), false, false),
            (json!({ "id": "b", "state": "indirect", "deaf": true }), true, true),
            (json!({ "id": "b", "state": "lost" }), true, true),
            (json!({ "id": "a", "state": "lost", "removed": true }), false, false),
            (json!({ "id": "a.old-0a1b", "state": "lost" }), true, false),
            (json!({ "id": "a.old-0a1b", "state": "leaving", "deaf": true }), true, false),
        ] {
            let counts = [MemberCountView { member: "a".into(), answered, connections: 0 }];
            let silent = silent_members(&view(&json!({ "members": [member] })), &counts);
            assert_eq!(!silent.is_empty(), is_silent, "{member} {answered}");
        }
    }
}
