//! The commands that ban client addresses on the whole tier: `ban`, `unban`, `bans`.

use super::absent::require_delivery;
use super::api_client::Client;
use super::argument::{ArgumentError, span_of};
use super::closing_notes::require_lists;
use super::old_processes;
use super::output::{ban_lines, bans_table};
use super::remote::{AdminArgs, ViewArgs};
use clap::Args;
use std::time::Duration;
use tidegate_tier::orders::REASON_BYTES_MAX;
use tidegate_wire::network::Network;

/// Which addresses, for how long and why.
#[derive(Debug, Args)]
pub(super) struct BanArgs {
    /// An address, or a range such as 203.0.113.0/24
    #[arg(value_name = "CIDR")]
    network: Network,
    /// Length of the ban, such as 10m, 2h or 1d [default: until `tidegate unban`]
    #[arg(long = "for", value_name = "DURATION", value_parser = span_of)]
    lasts: Option<Duration>,
    /// Shown by `tidegate bans`, and in the log
    #[arg(long, value_name = "TEXT", value_parser = reason_of)]
    reason: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Which addresses.
#[derive(Debug, Args)]
pub(super) struct UnbanArgs {
    /// Address or range, as shown by `tidegate bans`
    #[arg(value_name = "CIDR")]
    network: Network,
    #[command(flatten)]
    admin: AdminArgs,
}

fn reason_of(text: &str) -> Result<String, ArgumentError> {
    if text.len() > REASON_BYTES_MAX {
        return Err(ArgumentError::LongReason);
    }
    Ok(text.to_owned())
}

pub(super) fn ban(args: &BanArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let reason = args.reason.as_deref().unwrap_or("");
    let client = admin.client()?;
    let response = client.ban(args.network, args.lasts, reason)?;
    admin.show(&response, ban_lines)?;
    require_delivery(&client)?;
    old_processes::require_reached(&client, &[])?;
    require_lists(&response.view()?.unusable_files)
}

pub(super) fn unban(args: &UnbanArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    admin.show(&client.unban(args.network)?, ban_lines)?;
    require_delivery(&client)
}

pub(super) fn bans(args: &ViewArgs, global: &AdminArgs) -> anyhow::Result<()> {
    args.show(global, Client::bans, bans_table)
}
