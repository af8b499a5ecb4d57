//! `tidegate reload`: of one instance, or of all members one by one. Mistakes in a file are a
//! configuration error, as for `check`.

use super::absent::{is_excused, require_none_lost_elsewhere, warn_of_absent};
use super::api_client::{ApiResponse, Client, ClientError};
use super::output::{plain, reload_lines};
use super::remote::AdminArgs;
use super::service::{self, ServiceReload};
use super::{CliError, print_line};
use anyhow::anyhow;
use clap::Args;
use hyper::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_api::views::{MemberView, ReloadView};
use tidegate_runtime::encoding::terminal_safe;
use tidegate_runtime::error_chain::Chain;
use tidegate_tier::members::view::MemberState;
use tidegate_tier::sort::SharedSort as _;

/// How to reload.
#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    /// Reload all instances, each from its own file, one by one; stop at the first that refuses
    #[arg(long)]
    all: bool,
    /// Only show what would change
    #[arg(long)]
    check: bool,
    /// For systemd units: reload the service, or do a zero-downtime upgrade if the binary was
    /// replaced
    #[arg(long, conflicts_with_all = ["check", "all"])]
    service: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn reload(args: &ReloadArgs, global: &AdminArgs) -> Result<(), CliError> {
    let admin = args.admin.or(global);
    if args.all {
        let (reloads, lost) = reload_all(&admin, args.check)?;
        verdict(&reloads)?;
        return Ok(lost?);
    }
    let response = if args.service {
        match service::reload()? {
            ServiceReload::Reloaded(response) => response.into(),
            ServiceReload::Upgraded(message) => return Ok(print_line(&message)?),
        }
    } else {
        let client = admin.client()?;
        client.reload(args.check).map_err(anyhow::Error::from)?
    };
    let view: ReloadView = response.view().map_err(anyhow::Error::from)?;
    let mut mistakes: Vec<_> = view.mistakes.iter().map(plain).collect();
    if admin.json || mistakes.is_empty() {
        admin.show(&response, reload_lines)?;
    }
    if mistakes.is_empty() {
        return Ok(());
    }
    mistakes.push("the running configuration was not changed".to_owned());
    Err(CliError::Refused(mistakes))
}

/// How the reload of a member ended. The names are in the JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Reloaded,
    /// With `--check`: the member would accept its file.
    Valid,
    Refused,
    /// The member is stopping, and needs no reload.
    Leaving,
    /// The member was not asked to reload, because it does not answer.
    NoAnswer,
    /// The member may or may not have reloaded.
    Failed,
    /// The reloads have stopped before its turn.
    NotTried,
}

#[derive(Debug, Serialize)]
struct MemberReload {
    member: String,
    outcome: Outcome,
    /// The member's response, if it has read its file.
    reload: Option<Value>,
    /// What is printed for the member.
    text: String,
}

/// The queried instance comes first: it is the one whose file the operator is most likely to have
/// just changed. It comes last if its `[admin]` changes, because it passes on the requests. The
/// second result is an error if other members know of a lost one.
fn reload_all(
    admin: &AdminArgs,
    is_check: bool,
) -> anyhow::Result<(Vec<MemberReload>, anyhow::Result<()>)> {
    let client = admin.client()?;
    let listed = client.members()?.view()?;
    warn_of_absent(&listed);
    let lost = require_none_lost_elsewhere(&client, &listed);
    let mut members = listed.members;
    members.retain(|member| !is_excused(member));
    let changes = if is_check { Vec::new() } else { client.reload(true)?.view()?.changes };
    let is_last = changes.iter().any(|change| change.key.starts_with("admin."));
    members.order_by_key(|member| (member.is_self == is_last, member.id.clone()));
    let (mut reloads, mut has_stopped) = (Vec::new(), false);
    for member in &members {
        let reload = if has_stopped {
            MemberReload::without_response(member, Outcome::NotTried, "not tried")
        } else {
            reload_member(&client, member, is_check)
        };
        // A member that falls silent in its reload may have been harmed by the file.
        has_stopped |= !is_check && matches!(reload.outcome, Outcome::Refused | Outcome::Failed);
        if !admin.json {
            print_line(&format!("{}: {}", plain(&member.id), reload.text))?;
        }
        reloads.push(reload);
    }
    if admin.json {
        print_line(&terminal_safe(&format_args!("{:#}", json!({ "members": reloads }))))?;
    }
    Ok((reloads, lost))
}

fn reload_member(client: &Client, member: &MemberView, is_check: bool) -> MemberReload {
    if member.state == MemberState::Leaving {
        return MemberReload::without_response(member, Outcome::Leaving, "is stopping; left out");
    }
    let response = if member.is_self {
        client.reload(is_check)
    } else {
        client.reload_member(&member.id, is_check)
    };
    response.and_then(|response| MemberReload::of(member, response)).unwrap_or_else(|error| {
        let outcome = match error {
            // The first reload may have dismissed it.
            _ if member.state == MemberState::Lost => Outcome::NoAnswer,
            ClientError::Refused { status, .. } if status == StatusCode::BAD_GATEWAY => {
                Outcome::NoAnswer
            }
            _ => Outcome::Failed,
        };
        MemberReload::without_response(member, outcome, &plain(&Chain(&error)))
    })
}

impl MemberReload {
    fn of(member: &MemberView, response: ApiResponse<ReloadView>) -> Result<Self, ClientError> {
        let view = response.view()?;
        let (outcome, text) = if view.mistakes.is_empty() {
            let outcome = if view.taken { Outcome::Reloaded } else { Outcome::Valid };
            (outcome, reload_lines(&view).trim_end().to_owned())
        } else {
            let mistakes: Vec<_> = view.mistakes.iter().map(plain).collect();
            (Outcome::Refused, format!("refuses its file:\n  {}", mistakes.join("\n  ")))
        };
        Ok(Self { member: member.id.clone(), outcome, reload: Some(response.json), text })
    }

    fn without_response(member: &MemberView, outcome: Outcome, text: &str) -> Self {
        Self { member: member.id.clone(), outcome, reload: None, text: text.to_owned() }
    }
}

/// Fails unless all members that stay have taken their files, and names the others.
fn verdict(reloads: &[MemberReload]) -> Result<(), CliError> {
    let failures = [
        (Outcome::Refused, "refused by"),
        (Outcome::Failed, "failed on"),
        (Outcome::NoAnswer, "no answer from"),
        (Outcome::NotTried, "not tried on"),
    ];
    let named = failures.into_iter().filter_map(|(outcome, words)| {
        let members = reloads.iter().filter(|reload| reload.outcome == outcome);
        let names: Vec<_> = members.map(|reload| plain(&reload.member)).collect();
        (!names.is_empty()).then(|| format!("{words} {}", names.join(", ")))
    });
    let summary = named.collect::<Vec<_>>().join("; ");
    if summary.is_empty() {
        Ok(())
    } else if reloads.iter().any(|reload| reload.outcome == Outcome::Refused) {
        Err(CliError::Refused(vec![format!("tidegate: {summary}")]))
    } else {
        Err(anyhow!(summary).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_fails_unless_every_member_that_stays_has_taken_its_file() {
        let member = MemberView { id: "lb-1".into(), ..MemberView::default() };
        for (outcome, expected) in [
            (Outcome::Reloaded, ""),
            (Outcome::Valid, ""),
            (Outcome::Leaving, ""),
            (Outcome::Refused, "mistake: tidegate: refused by lb-1"),
            (Outcome::Failed, "failed on lb-1"),
            (Outcome::NoAnswer, "no answer from lb-1"),
            (Outcome::NotTried, "not tried on lb-1"),
        ] {
            let text = match verdict(&[MemberReload::without_response(&member, outcome, "")]) {
                Ok(()) => String::new(),
                Err(CliError::Refused(lines)) => format!("mistake: {}", lines.concat()),
                Err(CliError::Other(error)) => error.to_string(),
            };
            assert_eq!(text, expected, "{outcome:?}");
        }
    }
}
