//! The commands that ban clients on the whole tier, by address or by name: `ban`, `unban`, `bans`.

use super::absent::require_delivery;
use super::api_client::Client;
use super::argument::{ArgumentError, span_of};
use super::closing_notes::require_lists;
use super::old_processes;
use super::output::{ban_lines, bans_table, listed, name_ban_lines};
use super::remote::{AdminArgs, ViewArgs};
use anyhow::ensure;
use clap::Args;
use std::time::Duration;
use tidegate_tier::orders::REASON_BYTES_MAX;
use tidegate_tier::orders::name_bans::{BannedField, BannedName};
use tidegate_wire::network::Network;

/// Which clients.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct BanTargetArgs {
    /// An address, or a range such as 203.0.113.0/24
    #[arg(value_name = "CIDR", value_parser = network_of)]
    network: Option<Network>,
    /// The common name of a verified client certificate, up to 128 bytes
    #[arg(long, value_name = "NAME", value_parser = |text: &str| BannedName::new(BannedField::CommonName, text))]
    cn: Option<BannedName>,
    /// A client id, up to 256 bytes
    #[arg(long, value_name = "CLIENT_ID", value_parser = |text: &str| BannedName::new(BannedField::ClientId, text))]
    id: Option<BannedName>,
    /// A user name, up to 128 bytes
    #[arg(long, value_name = "NAME", value_parser = |text: &str| BannedName::new(BannedField::Username, text))]
    username: Option<BannedName>,
}

fn network_of(text: &str) -> Result<Network, String> {
    text.parse().map_err(|error| format!("{error}; for a device, write --cn, --id or --username"))
}

enum BanTarget<'a> {
    Network(Network),
    Name(&'a BannedName),
}

impl BanTargetArgs {
    fn target(&self) -> BanTarget<'_> {
        let name = [&self.cn, &self.id, &self.username].into_iter().find_map(Option::as_ref);
        let target = self.network.map(BanTarget::Network).or_else(|| name.map(BanTarget::Name));
        target.expect("clap requires one of them")
    }
}

/// Which clients, for how long and why.
#[derive(Debug, Args)]
pub(super) struct BanArgs {
    #[command(flatten)]
    whom: BanTargetArgs,
    /// Length of the ban, such as 10m, 2h or 1d [default: until `tidegate unban`]
    #[arg(long = "for", value_name = "DURATION", value_parser = span_of)]
    lasts: Option<Duration>,
    /// Shown by `tidegate bans`, and in the log
    #[arg(long, value_name = "TEXT", value_parser = reason_of)]
    reason: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Which ban.
#[derive(Debug, Args)]
pub(super) struct UnbanArgs {
    #[command(flatten)]
    whom: BanTargetArgs,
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
    match args.whom.target() {
        BanTarget::Network(network) => {
            let response = client.ban(network, args.lasts, reason)?;
            admin.show(&response, ban_lines)?;
            require_delivery(&client)?;
            old_processes::require_reached(&client, &[])?;
            require_lists(&response.view()?.unusable_files)
        }
        BanTarget::Name(name) => {
            let response = client.ban_name(name, args.lasts, reason)?;
            admin.show(&response, name_ban_lines)?;
            let result = response.view()?;
            require_enforced(&result.too_old)?;
            require_delivery(&client)?;
            old_processes::require_reached(&client, &result.members)
        }
    }
}

/// A script would otherwise take a device for locked out that only has to try another instance.
fn require_enforced(too_old: &[String]) -> anyhow::Result<()> {
    ensure!(
        too_old.is_empty(),
        "the release of {} is too old for bans by name, and still serves that client; the ban is stored, and in force on the others; \
         upgrade each such instance, and end such old processes with `tidegate retire` (docs/operations.md#old-processes)",
        listed(too_old)
    );
    Ok(())
}

pub(super) fn unban(args: &UnbanArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    match args.whom.target() {
        BanTarget::Network(network) => admin.show(&client.unban(network)?, ban_lines)?,
        BanTarget::Name(name) => admin.show(&client.unban_name(name)?, name_ban_lines)?,
    }
    require_delivery(&client)
}

pub(super) fn bans(args: &ViewArgs, global: &AdminArgs) -> anyhow::Result<()> {
    args.show(global, Client::bans, bans_table)
}
