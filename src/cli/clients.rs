//! The commands about live connections, events and the log level.

use super::absent::require_all;
use super::api_client::Client;
use super::argument::{ArgumentError, span_of, start_of};
use super::closing_notes::{require_lists, warn_of_rate};
use super::output::{
    PrintedEvents, busiest_table, certificate_hint, client_reports, clients_table, event_lines,
    kick_lines, member_notes, memory_notes, name_ban_note,
};
use super::remote::{AdminArgs, WideArgs};
use super::{old_processes, print_line, try_print_line};
use anyhow::bail;
use clap::builder::{ArgPredicate, NonEmptyStringValueParser};
use clap::{Args, ValueEnum};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tidegate_api::client_query::ClientSelector;
use tidegate_api::clients::ClientsView;
use tidegate_api::views::PoolsView;
use tidegate_runtime::clock::wall_ms;
use tidegate_runtime::encoding::terminal_safe;
use tidegate_runtime::units::format_duration;
use tidegate_tier::endpoint::EndpointId;
use tidegate_wire::network::{InvalidNetwork, Network};

/// Which connections, and in which order.
#[derive(Debug, Args)]
pub(super) struct ClientsArgs {
    /// Only connections to this broker
    #[arg(long, value_name = "ADDRESS:PORT")]
    endpoint: Option<SocketAddr>,
    /// Only from this address or range, such as 10.0.0.0/8
    #[arg(long, value_name = "ADDRESS", value_parser = network_of)]
    address: Option<String>,
    /// Only with this user name
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Only with this common name in the client certificate
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    cn: Option<String>,
    /// Only through this listener
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    listener: Option<String>,
    /// Only with a broker of this pool
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pool: Option<String>,
    /// Only without traffic for longer than this
    #[arg(long, value_name = "DURATION", value_parser = span_of)]
    idle_over: Option<Duration>,
    /// Sort in descending order; the rate is that of the last seconds, and takes a second to measure
    #[arg(long)]
    sort: Option<Sort>,
    /// Maximum number of connections to list, 1 to 10000
    #[arg(long, value_name = "N", default_value = "50", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    /// Only connections of the queried instance
    #[arg(long)]
    here: bool,
    #[command(flatten)]
    wide: WideArgs,
}

/// Validates a network but keeps the text, which is sent to the API as typed.
fn network_of(text: &str) -> Result<String, InvalidNetwork> {
    text.parse().map(|_: Network| text.to_owned())
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Sort {
    Bytes,
    Age,
    Rate,
    /// Who connected most often, by the connections that ended in the last 10 minutes
    Connects,
}

/// One client, or those of an address.
#[derive(Debug, Args)]
pub(super) struct WhyArgs {
    /// A client id, a certificate's common name or serial number, an address, or a range of
    /// addresses
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    client: String,
    /// Treat the argument as a client id, even if it looks like an address
    #[arg(long)]
    id: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Which connections to close, and how fast.
#[derive(Debug, Args)]
pub(super) struct KickArgs {
    /// A client id, an address, a range of addresses, or ADDRESS:PORT of a broker for all its
    /// clients
    #[arg(value_name = "WHOM", value_parser = NonEmptyStringValueParser::new())]
    selector: String,
    /// Treat the argument as a client id, even if it looks like an address
    #[arg(long)]
    id: bool,
    /// Maximum number of connections closed per second, on the whole tier [default: drain.rate,
    /// capped by admission]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// How many events, and whether to print new ones.
#[derive(Debug, Args)]
pub(super) struct EventsArgs {
    /// Keep printing new events until interrupted
    #[arg(short, long)]
    follow: bool,
    /// Only events of this recent period, such as 2h, or since a time of day in UTC, such as 14:30
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| start_of(text, wall_ms()))]
    since: Option<u64>,
    /// Number of past events to show; with --since, the default is 1024, and repeated events are
    /// left out first
    #[arg(long, value_name = "N", default_value = "50", default_value_if("since", ArgPredicate::IsPresent, "1024"), value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Which level, and of what.
#[derive(Debug, Args)]
pub(super) struct LogArgs {
    /// Log messages of this level and above
    #[arg(value_parser = ["error", "warn", "info", "debug", "trace", "off"], ignore_case = true)]
    level: String,
    /// Only for this module, such as `tidegate::health`
    #[arg(value_parser = module_of)]
    module: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Accepts only a module path: the log filter would interpret other characters as further
/// directives.
fn module_of(text: &str) -> Result<String, ArgumentError> {
    let is_path = |c: char| c.is_ascii_alphanumeric() || "_:-".contains(c);
    if text.is_empty() || !text.chars().all(is_path) {
        return Err(ArgumentError::Module);
    }
    Ok(text.to_owned())
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Assumed maximum clock difference between members.
const CLOCK_SKEW_MS: u64 = 30_000;

/// Number of events that an instance keeps.
const EVENTS_MAX: usize = 1024;

pub(super) fn events(args: &EventsArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    let mut printed = PrintedEvents::default();
    let start_ms = args.since.unwrap_or(0);
    let mut response = client.events(args.limit.into(), start_ms)?;
    if !args.follow {
        return admin.show(&response, |response| event_lines(response, &mut printed));
    }
    loop {
        let lines = if admin.json {
            let mut events = Vec::new();
            for event in response.entries("events") {
                if printed.insert(&event.view()?) {
                    events.push(terminal_safe(&event.json));
                }
            }
            events.join("\n")
        } else {
            event_lines(&response.view()?, &mut printed)
        };
        if !lines.is_empty() && !try_print_line(lines.trim_end())? {
            return Ok(());
        }
        let since = printed.latest_ms().saturating_sub(CLOCK_SKEW_MS).max(start_ms);
        // There is no runtime here that this could block.
        std::thread::park_timeout(POLL_INTERVAL);
        response = client.events(EVENTS_MAX, since)?;
    }
}

pub(super) fn log(args: &LogArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let response = admin.client()?.log(&args.level, args.module.as_deref())?;
    let of = args.module.as_deref().unwrap_or("all modules");
    let level = &args.level;
    admin.show(&response, |_| format!("log level of {of}: {level}, until the next reload"))
}

pub(super) fn clients(args: &ClientsArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let sort = args.sort.and_then(|sort| sort.to_possible_value());
    let given = [
        ("endpoint", args.endpoint.map(|addr| addr.to_string())),
        ("address", args.address.clone()),
        ("user", args.user.clone()),
        ("cn", args.cn.clone()),
        ("listener", args.listener.clone()),
        ("pool", args.pool.clone()),
        ("idle_over", args.idle_over.map(format_duration)),
        ("sort", sort.map(|sort| sort.get_name().to_owned())),
        ("limit", Some(args.limit.to_string())),
    ];
    let query: Vec<_> = given.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    let fetch = |client: &Client| client.clients(!args.here, &query);
    let lists_open = !matches!(args.sort, Some(Sort::Connects));
    let table = |response: &ClientsView| match args.wide.width() {
        width if lists_open => clients_table(response, width),
        width => busiest_table(response, width),
    };
    args.wide.view.show(global, fetch, table)
}

pub(super) fn why(args: &WhyArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let api = admin.client()?;
    let response = api.client(&args.client, args.id)?;
    let found = response.view()?;
    if found.clients.is_empty() && found.refused.is_empty() {
        let (client, member_notes) = (&args.client, member_notes(&found.members));
        let memory_notes = memory_notes(&found.memory);
        let bans = api.bans().and_then(|bans| bans.view()).unwrap_or_default();
        let ban_note = name_ban_note(&bans, client);
        let message = format!(
            "no client {client} is connected, and none was among the last that disconnected; a client whose address is banned or that fails at TLS sends no id, so ask for its IP address or its certificate's common name; otherwise write the whole client id, with --id if it looks like an address; `tidegate clients --user NAME` finds user names\n{ban_note}{memory_notes}{member_notes}"
        );
        bail!("{}", message.trim_end())
    }
    admin.show(&response, |found| certificate_hint(found, &args.client) + &client_reports(found))
}

pub(super) fn kick(args: &KickArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let (client, selector) = (admin.client()?, args.selector.as_str());
    // A client can choose `0.0.0.0/0` as its client id.
    if !args.id && !matches!(ClientSelector::of(selector), ClientSelector::Id(_)) {
        let named = client.client(selector, true)?.view()?;
        if named.clients.iter().any(|client| client.ended.is_none()) {
            bail!(
                "a client uses {selector} as its client id; close it first with `tidegate kick --id {selector}`, then repeat this command for the address"
            );
        }
    }
    warn_of_rate(&client, args.rate, |_| true);
    let response = client.kick(selector, args.id, args.rate)?;
    admin.show(&response, kick_lines)?;
    let counts = response.view()?.members;
    require_all(&client, &counts)?;
    old_processes::require_reached(&client, &counts)?;
    require_lists(&response.view()?.warnings)?;
    // `drain` accepts a broker's address without its port, but here a bare address selects clients.
    if !(args.id || admin.json)
        && response.view()?.connections == 0
        && let Ok(pools) = client.pools().and_then(|pools| pools.view())
        && let Some(broker) = broker_at(&pools, selector)
    {
        return print_line(&format!(
            "{selector} is a broker: `tidegate kick {broker}` closes its connections"
        ));
    }
    Ok(())
}

/// The endpoint with this address.
fn broker_at(pools: &PoolsView, address: &str) -> Option<EndpointId> {
    let address: IpAddr = address.parse().ok()?;
    let endpoints = pools.pools.iter().flat_map(|pool| &pool.endpoints);
    let mut addresses = endpoints.filter_map(|endpoint| endpoint.address.known());
    addresses.find(|endpoint| endpoint.addr().ip() == address)
}
