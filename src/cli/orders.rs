//! The commands that override an endpoint's settings: `drain`, `undrain`, `weight`, `max`.

use super::absent::require_delivery;
use super::api_client::ApiResponse;
use super::argument::{ArgumentError, span_of};
use super::closing_notes::{note_wills, warn_of_rate};
use super::output::{drain_lines, empty_lines};
use super::remote::AdminArgs;
use super::wait::wait;
use anyhow::Context as _;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use std::time::Duration;
use tidegate_api::orders::OrderView;
use tidegate_tier::orders::resolve::{OrderRefusal, OrderRequest};
use tidegate_tier::orders::{EndpointOverride, REASON_BYTES_MAX};

/// What to drain, and whether to wait for it.
#[derive(Debug, Args)]
pub(super) struct DrainArgs {
    /// Drain it even if no other broker of a pool accepts clients
    #[arg(long)]
    force: bool,
    /// Wait until the broker has no connections from the whole tier
    #[arg(long)]
    wait: bool,
    /// Fail if connections are left after this time
    #[arg(long, value_name = "DURATION", value_parser = span_of, requires = "wait")]
    timeout: Option<Duration>,
    #[command(flatten)]
    order: OrderArgs,
}

/// What to empty, and how fast.
#[derive(Debug, Args)]
pub(super) struct EmptyArgs {
    /// Maximum number of connections closed per second, on the whole tier [default: drain.rate,
    /// capped by admission]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Fail if connections are left after this time; the command can be repeated, from any
    /// instance
    #[arg(long, value_name = "DURATION", value_parser = span_of)]
    timeout: Option<Duration>,
    /// Empty it even if no other broker of a pool accepts clients, or local ports are short
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    order: OrderArgs,
}

/// Which endpoint, and its new value, at most `MAX`.
#[derive(Debug, Args)]
pub(super) struct SetArgs<const MAX: u32> {
    #[command(flatten)]
    order: OrderArgs,
    /// New value, or `reset` for the one from the configuration or DNS
    #[arg(value_parser = value_of::<MAX>, help_heading = None)]
    value: Setting,
}

/// A number, or `None` for "reset".
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting(Option<u32>);

fn value_of<const MAX: u32>(text: &str) -> Result<Setting, ArgumentError> {
    if text == "reset" {
        return Ok(Setting(None));
    }
    let value = text.parse().ok().filter(|value| (1..=MAX).contains(value));
    let setting = value.map(|value| Setting(Some(value)));
    setting.ok_or(match text {
        "0" => ArgumentError::ZeroSetting { max: MAX },
        _ => ArgumentError::Setting { max: MAX },
    })
}

/// Which endpoint, for how long and why.
#[derive(Debug, Args)]
struct OrderArgs {
    /// Revert the change after this long, such as 30m, 2h or 1d
    #[arg(long = "for", value_name = "DURATION", value_parser = span_of)]
    lasts: Option<Duration>,
    /// Shown by `tidegate drains`, and in the log
    #[arg(long, value_name = "TEXT", value_parser = reason_of)]
    reason: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Checks the length before the request is sent: the server would reject the whole URL as too long.
fn reason_of(text: &str) -> Result<String, OrderRefusal> {
    if text.len() > REASON_BYTES_MAX {
        return Err(OrderRefusal::LongReason(text.len()));
    }
    Ok(text.to_owned())
}

/// Which endpoint, in which pool.
#[derive(Debug, Args)]
pub(super) struct EndpointArgs {
    /// ADDRESS:PORT of the broker; its DNS name works, too. Without a port, drain, empty and
    /// undrain apply to all its ports
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    endpoint: String,
    /// Only in this pool [default: every pool that has the broker]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pool: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn drain(args: &DrainArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let order =
        OrderRequest { force: args.force, ..args.order.order(EndpointOverride::Drain, true) };
    if !args.wait {
        return args.order.endpoint.deliver(&order, global);
    }
    let response = args.order.endpoint.send(&order, global)?;
    wait(&args.order.endpoint.admin.or(global), &response.view()?, args.timeout, None)
}

pub(super) fn empty(args: &EmptyArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let order =
        OrderRequest { force: args.force, ..args.order.order(EndpointOverride::Drain, true) };
    let admin = args.order.endpoint.admin.or(global);
    let client = admin.client()?;
    let response = client.empty(&order, args.rate)?;
    admin.show(&response, empty_lines)?;
    let emptied = response.view()?;
    warn_of_rate(&client, args.rate, |pool| {
        let mut brokers = pool.endpoints.iter().filter(|broker| broker.drain);
        brokers.any(|broker| emptied.all_addresses().any(|address| *address == broker.address))
    });
    if emptied.members.iter().any(|member| member.connections > 0) {
        note_wills(&client);
    }
    let again = || client.empty(&order, args.rate)?.view();
    wait(&admin, &emptied, args.timeout, Some(&again))
}

pub(super) fn undrain(args: &EndpointArgs, global: &AdminArgs) -> anyhow::Result<()> {
    args.deliver(&args.order(EndpointOverride::Drain, false), global)
}

/// `tidegate weight` and `max`.
pub(super) fn set<const MAX: u32>(
    command: &str,
    args: &SetArgs<MAX>,
    global: &AdminArgs,
) -> anyhow::Result<()> {
    let value = args.value.0.map_or_else(|| "reset".to_owned(), |value| value.to_string());
    let parsed = EndpointOverride::parse(command, Some(&value));
    let (what, on) = parsed.with_context(|| format!("{command} {value}: not valid"))?;
    args.order.endpoint.deliver(&args.order.order(what, on), global)
}

impl OrderArgs {
    fn order(&self, what: EndpointOverride, on: bool) -> OrderRequest<'_> {
        OrderRequest {
            lasts: self.lasts,
            reason: self.reason.as_deref().unwrap_or(""),
            ..self.endpoint.order(what, on)
        }
    }
}

impl EndpointArgs {
    fn order(&self, what: EndpointOverride, on: bool) -> OrderRequest<'_> {
        OrderRequest {
            endpoint: &self.endpoint,
            pool: self.pool.as_deref(),
            action: what,
            on,
            lasts: None,
            reason: "",
            force: false,
        }
    }

    /// Like [`Self::send`], and fails if a member cannot get the order.
    fn deliver(&self, order: &OrderRequest<'_>, global: &AdminArgs) -> anyhow::Result<()> {
        self.send(order, global)?;
        require_delivery(&self.admin.or(global).client()?)
    }

    /// Sends the order and prints the result.
    fn send(
        &self,
        order: &OrderRequest<'_>,
        global: &AdminArgs,
    ) -> anyhow::Result<ApiResponse<OrderView>> {
        let admin = self.admin.or(global);
        let response = admin.client()?.order(order)?;
        admin.show(&response, drain_lines)?;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_reasons_are_accepted_up_to_their_limits() {
        let value = |text| value_of::<100>(text).map(|setting| setting.0);
        assert_eq!(["1", "100", "reset"].map(value), [Ok(Some(1)), Ok(Some(100)), Ok(None)]);
        assert_eq!(value("0"), Err(ArgumentError::ZeroSetting { max: 100 }));
        assert_eq!(value("101"), Err(ArgumentError::Setting { max: 100 }));
        assert!(reason_of(&"x".repeat(REASON_BYTES_MAX)).is_ok());
        assert!(reason_of(&"x".repeat(REASON_BYTES_MAX + 1)).is_err());
    }
}
