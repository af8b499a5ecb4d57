//! `tidegate retire`: ends the old processes of the whole tier, and waits until they have gone.

use super::absent::require_all;
use super::closing_notes::warn_of_rate;
use super::old_processes::name_of;
use super::output::plain;
use super::remote::AdminArgs;
use super::wait::ProgressLine;
use super::{counted, eprint_line};
use anyhow::{bail, ensure};
use clap::Args;
use std::time::Duration;
use tidegate_api::closing::{ClosingView, OldProcessView};
use tidegate_api::orders::MemberCountView;
use tidegate_tier::members::old_processes::is_old_process;
use tidegate_tier::members::view::MemberState;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The command fails when nothing but such processes has been left for this long that will not end.
const STUCK_FOR: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(super) struct RetireArgs {
    /// Maximum number of connections closed per second, on the whole tier [default: drain.rate,
    /// capped by admission]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn retire(args: &RetireArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    warn_of_rate(&client, args.rate, |_| true);
    let before = client.closing()?;
    if args.rate.is_some() && before.all_old_processes().any(|old| old.apart) {
        eprint_line(
            "note: an old process of 0.9.0 closes at its own drain.rate, whatever --rate is",
        );
    }
    let response = client.retire(args.rate)?;
    let (mut progress, mut moving_at) = (ProgressLine::new(admin.json), Instant::now());
    loop {
        let tier = client.closing()?;
        let stuck = stuck(&tier);
        let ending: Vec<_> =
            tier.all_old_processes().filter(|old| obstacle(old).is_none()).collect();
        if !ending.is_empty() {
            moving_at = Instant::now();
            let processes = count_processes(ending.len() as u64);
            let left = match ending.iter().map(|old| old.connections).sum() {
                None => format!("waiting for {processes}"),
                Some(0) => format!("waiting for the logins and held wills of {processes}"),
                Some(clients) => format!("{} left in {processes}", counted(clients, "client")),
            };
            progress.show("", None, &left)?;
        } else if stuck.is_empty() {
            break;
        } else if moving_at.elapsed() >= STUCK_FOR {
            progress.end()?;
            bail!(
                "not all old processes have ended: {} (docs/operations.md#old-processes)",
                stuck.join("; ")
            );
        }
        // There is no runtime here that this could block.
        std::thread::park_timeout(POLL_INTERVAL);
    }
    progress.end()?;
    let is_counted = before.all_old_processes().all(|old| old.connections.is_some());
    let outdated = |one: &MemberCountView| !one.answered && has_answered(&before, &one.member);
    admin.show(&response, |result| match before.all_old_processes().count() as u64 {
        0 => "there is no old process".to_owned(),
        ended if is_counted => {
            let closed = counted(result.connections, "connection");
            format!("ended {}, and closed {closed}", count_processes(ended))
        }
        ended => format!("ended {}", count_processes(ended)),
    })?;
    let mut counts = response.view()?.members;
    counts.retain(|one| !is_old_process(&one.member));
    let outdated: Vec<_> =
        counts.iter().filter(|one| outdated(one)).map(|one| plain(&one.member)).collect();
    ensure!(
        outdated.is_empty(),
        "the command has left out {}, whose release is too old for it; upgrade that, and repeat the command",
        outdated.join(", ")
    );
    require_all(&client, &counts)
}

fn count_processes(count: u64) -> String {
    format!("{count} old {}", if count == 1 { "process" } else { "processes" })
}

fn has_answered(tier: &ClosingView, name: &str) -> bool {
    tier.members.iter().any(|member| member.member == name && member.answered)
}

/// Why a process will not end.
fn obstacle(old: &OldProcessView) -> Option<&'static str> {
    match old {
        // One of 0.9.0 without a cluster is always silent, and ends by its signal.
        OldProcessView { silent: true, .. } if !old.apart || old.member.is_some() => {
            Some("does not answer: resume it, or end it with SIGKILL")
        }
        OldProcessView { retiring: true, .. } => None,
        _ => Some("has got no order: repeat the command, or end it with SIGTERM on its host"),
    }
}

/// A sentence for each process that will not end.
fn stuck(tier: &ClosingView) -> Vec<String> {
    let listed = tier
        .all_old_processes()
        .filter_map(|old| Some(format!("{} {}", name_of(old), obstacle(old)?)));
    let is_listed =
        |name: &String| tier.all_old_processes().any(|old| old.member.as_ref() == Some(name));
    // The instance of these has not answered.
    let others = tier.members.iter().filter(|one| {
        is_old_process(&one.member)
            && one.state == MemberState::Leaving.label()
            && !is_listed(&one.member)
    });
    let others = others
        .map(|one| format!("the old process {} has no instance that answers", plain(&one.member)));
    listed.chain(others).collect()
}
