//! The commands that query a running instance through its admin API.

use super::api_client::{Client, ClientError};
use super::output::{
    TableStyle, Width, drains_table, members_table, mistakes_of, pools_table, reload_lines, span,
    status_table,
};
use super::service::{self, ServiceReload};
use super::watch::WatchArgs;
use super::{CliError, print_line};
use crate::config::{Config, differences};
use crate::secret::Secret;
use crate::units::parse_duration;
use anyhow::{Context as _, anyhow, bail};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ColorChoice};
use serde_json::Value;
use std::ffi::OsString;
use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::Duration;

/// The admin API if neither `--admin` nor [`ADMIN_VARIABLE`] is set.
const ADMIN_DEFAULT: &str = "http://127.0.0.1:9090";

/// The environment variable for `--admin`.
const ADMIN_VARIABLE: &str = "TIDEGATE_ADMIN";

/// The environment variable for `--token-file`.
const TOKEN_FILE_VARIABLE: &str = "TIDEGATE_TOKEN_FILE";

/// clap cannot name the variable of a default without its `env` feature.
const ADMIN_HELP: &str =
    "Admin API of the instance\n[default: $TIDEGATE_ADMIN or http://127.0.0.1:9090]";

const TOKEN_FILE_HELP: &str =
    "File with the bearer token of the admin API\n[default: $TIDEGATE_TOKEN_FILE]";

/// Lists the values itself: clap would append them, and make this the longest line of the help.
const COLOR_HELP: &str =
    "Colours of states: auto, always, never\n[default: auto, on a terminal without NO_COLOR]";

/// Which instance to query, and how to print the response. Valid before the command and after it.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Querying a running instance")]
pub(super) struct AdminArgs {
    #[arg(long, value_name = "URL", help = ADMIN_HELP, value_parser = url_of)]
    admin: Option<String>,
    #[arg(long, value_name = "FILE", help = TOKEN_FILE_HELP)]
    token_file: Option<PathBuf>,
    /// Print the response as JSON
    #[arg(long)]
    pub(super) json: bool,
    #[arg(long, value_name = "WHEN", help = COLOR_HELP, hide_possible_values = true)]
    color: Option<ColorChoice>,
}

fn url_of(text: &str) -> Result<String, ClientError> {
    Client::new(text, None).map(|_client| text.to_owned())
}

/// Whether to repeat the query.
#[derive(Debug, Args)]
pub(super) struct ViewArgs {
    #[command(flatten)]
    watch: WatchArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Which columns to show.
#[derive(Debug, Args)]
pub(super) struct WideArgs {
    /// Show all columns, whatever the terminal's width
    #[arg(long)]
    wide: bool,
    #[command(flatten)]
    pub(super) view: ViewArgs,
}

/// How to reload.
#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    /// Only show what would change
    #[arg(long)]
    check: bool,
    /// For the reload of a systemd unit: reload the service, or replace its process if the program was upgraded
    #[arg(long, conflicts_with = "check")]
    service: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Which pool.
#[derive(Debug, Args)]
pub(super) struct PoolsArgs {
    /// Only this pool
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    #[command(flatten)]
    wide: WideArgs,
}

impl AdminArgs {
    /// Merges the options before the command with those after it, which take precedence.
    pub(super) fn or(&self, global: &Self) -> Self {
        Self {
            admin: self.admin.clone().or_else(|| global.admin.clone()),
            token_file: self.token_file.clone().or_else(|| global.token_file.clone()),
            json: self.json || global.json,
            color: self.color.or(global.color),
        }
    }

    /// The first option given, for commands that cannot use any.
    pub(super) const fn first_given(&self) -> Option<&'static str> {
        match self {
            Self { admin: Some(_), .. } => Some("--admin"),
            Self { token_file: Some(_), .. } => Some("--token-file"),
            Self { json: true, .. } => Some("--json"),
            Self { color: Some(_), .. } => Some("--color"),
            _ => None,
        }
    }

    /// Follows no-color.org unless `--color` is given.
    pub(super) fn colors(&self) -> bool {
        match self.color {
            Some(ColorChoice::Always) => true,
            Some(ColorChoice::Never) => false,
            Some(ColorChoice::Auto) | None => {
                io::stdout().is_terminal() && variable("NO_COLOR").is_none()
            }
        }
    }

    pub(super) fn client(&self) -> anyhow::Result<Client> {
        let url = match &self.admin {
            Some(url) => url.clone(),
            None => variable(ADMIN_VARIABLE)
                .map(OsString::into_string)
                .transpose()
                .map_err(|_text| anyhow!("{ADMIN_VARIABLE} is not UTF-8"))?
                .unwrap_or_else(|| ADMIN_DEFAULT.to_owned()),
        };
        let (file, origin) = match &self.token_file {
            Some(path) => (Some(path.clone()), "--token-file"),
            None => (variable(TOKEN_FILE_VARIABLE).map(PathBuf::from), TOKEN_FILE_VARIABLE),
        };
        let token = match file {
            None => None,
            Some(path) => {
                let text = std::fs::read_to_string(&path)
                    .with_context(|| format!("cannot read {origin} {}", path.display()))?;
                if text.trim().is_empty() {
                    bail!("{origin} {} is empty", path.display());
                }
                Some(Secret::new(text.trim().to_owned()))
            }
        };
        Ok(Client::new(&url, token)?)
    }

    pub(super) fn show(
        &self,
        response: &Value,
        table: impl FnOnce(&Value) -> String,
    ) -> anyhow::Result<()> {
        print_line(&self.text(response, table))
    }

    fn text(&self, response: &Value, table: impl FnOnce(&Value) -> String) -> String {
        let text =
            if self.json { terminal_safe(&format_args!("{response:#}")) } else { table(response) };
        text.trim_end().to_owned()
    }
}

impl ViewArgs {
    /// Queries and prints once or repeatedly. Returns the last response.
    pub(super) fn show(
        &self,
        global: &AdminArgs,
        fetch: impl Fn(&Client) -> Result<Value, ClientError>,
        table: impl Fn(&Value) -> String,
    ) -> anyhow::Result<Value> {
        let admin = self.admin.or(global);
        let client = admin.client()?;
        let text = |response: &Value| admin.text(response, &table);
        self.watch.show(|| fetch(&client), text)
    }
}

impl WideArgs {
    pub(super) const fn width(&self) -> Width {
        if self.wide { Width::Wide } else { Width::Narrow }
    }

    fn style(&self, global: &AdminArgs) -> TableStyle {
        TableStyle { width: self.width(), colors: self.view.admin.or(global).colors() }
    }
}

/// Escapes U+007F to U+009F, which JSON allows in strings and some terminals interpret.
pub(super) fn terminal_safe(json: &impl fmt::Display) -> String {
    let mut out = String::new();
    for c in json.to_string().chars() {
        if ('\u{7f}'..='\u{9f}').contains(&c) {
            write!(out, "\\u{:04x}", u32::from(c)).ok();
        } else {
            out.push(c);
        }
    }
    out
}

/// The value of an environment variable, unless empty.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// `tidegate status`: fails if the instance is not ready, so that it can serve as a health check.
pub(super) fn status(args: &ViewArgs, global: &AdminArgs) -> anyhow::Result<()> {
    // Scripts that read the JSON rely on all of its keys.
    let is_json = args.admin.or(global).json;
    let fetch = |client: &Client| {
        if is_json {
            return client.get("/api/v1/status");
        }
        let mut status = client.status_or_readiness()?;
        if let Ok(mut response) = client.get("/api/v1/problems") {
            status["problems"] = response["problems"].take();
        }
        Ok(status)
    };
    let response = args.show(global, fetch, status_table)?;
    if response["ready"] == true || args.watch.is_on() {
        return Ok(());
    }
    bail!("the instance is not ready: {}", why_not_ready(&response));
}

/// Names the phase, or the pools without an endpoint.
fn why_not_ready(response: &Value) -> String {
    let phase = response["phase"].as_str().unwrap_or("unknown");
    let outage = |outage: &Value| {
        let pool = outage["pool"].as_str()?;
        let since = span(outage["for_s"].as_u64()?);
        Some(format!(
            "pool {pool} has had no healthy endpoint for {since}; `tidegate pools {pool}` shows why"
        ))
    };
    let outages = response["outages"].as_array().into_iter().flatten();
    let outages: Vec<_> = outages.filter_map(outage).collect();
    match phase {
        "ready" if !outages.is_empty() => outages.join("; "),
        // The response of `/readyz`.
        "ready" if response["pools_without_endpoint"].is_array() => {
            format!("no endpoint is up in {}", terminal_safe(&response["pools_without_endpoint"]))
        }
        _ => format!("phase {phase}"),
    }
}

pub(super) fn pools(args: &PoolsArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let fetch = |client: &Client| match &args.name {
        Some(name) => client.pool(name),
        None => client.get("/api/v1/pools"),
    };
    let style = args.wide.style(global);
    let table = |response: &Value| pools_table(response, style);
    args.wide.view.show(global, fetch, table).map(drop)
}

pub(super) fn members(args: &WideArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let style = args.style(global);
    let table = |response: &Value| members_table(response, style);
    args.view.show(global, |client| client.get("/api/v1/members"), table).map(drop)
}

pub(super) fn drains(args: &ViewArgs, global: &AdminArgs) -> anyhow::Result<()> {
    args.show(global, |client| client.get("/api/v1/drains"), drains_table).map(drop)
}

/// `tidegate reload`: errors in the file are a configuration error, as for `check`.
pub(super) fn reload(args: &ReloadArgs, global: &AdminArgs) -> Result<(), CliError> {
    let admin = args.admin.or(global);
    let response = if args.service {
        match service::reload()? {
            ServiceReload::Reloaded(response) => response,
            ServiceReload::Upgraded(message) => return Ok(print_line(&message)?),
        }
    } else {
        let client = admin.client()?;
        client.reload(args.check).map_err(anyhow::Error::from)?
    };
    let mut mistakes = mistakes_of(&response);
    if admin.json || mistakes.is_empty() {
        admin.show(&response, reload_lines)?;
    }
    if mistakes.is_empty() {
        return Ok(());
    }
    mistakes.push("the running configuration was not changed".to_owned());
    Err(CliError::Refused(mistakes))
}

pub(super) fn compare(config: &Config, args: &AdminArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.or(global);
    let running = admin.client()?.get("/api/v1/config")?;
    let found = differences(&running, &config.redacted_json());
    if admin.json {
        return print_line(&serde_json::to_string_pretty(&found)?);
    }
    if found.is_empty() {
        return print_line(
            "the running instance has the same configuration (secrets are not compared)",
        );
    }
    print_line("a reload would change (secrets are not compared):")?;
    found.iter().try_for_each(|difference| print_line(&format!("  {difference}")))
}

pub(super) fn span_of(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Some(span) if span.is_zero() => Err("write more than 0".to_owned()),
        span => span.ok_or_else(|| "write a number with a unit, such as 30m, 2h or 1d".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use crate::cli::remote::*;
    use serde_json::json;

    #[test]
    fn options_after_the_command_override_those_before_it() {
        let global = AdminArgs {
            admin: Some("a".into()),
            token_file: Some("t".into()),
            ..AdminArgs::default()
        };
        let after = AdminArgs { admin: Some("b".into()), json: true, ..AdminArgs::default() };
        let both = after.or(&global);
        assert_eq!(both.admin.as_deref(), Some("b"));
        assert_eq!(both.token_file, global.token_file);
        assert!(both.json);
        assert_eq!(AdminArgs::default().or(&global).admin, global.admin);
        assert_eq!(AdminArgs::default().first_given(), None);
        assert_eq!(both.first_given(), Some("--admin"));
    }

    #[test]
    fn an_instance_that_is_not_ready_says_why() {
        let out = |pool: &str, for_s: u64| json!({ "pool": pool, "for_s": for_s });
        for (response, why) in [
            (
                json!({ "phase": "ready", "outages": [out("a", 75)] }),
                "pool a has had no healthy endpoint for 1 min 15 s; `tidegate pools a` shows why",
            ),
            (json!({ "phase": "draining", "outages": [out("a", 75)] }), "phase draining"),
            (json!({ "phase": "ready" }), "phase ready"),
            (
                json!({ "phase": "ready", "pools_without_endpoint": ["a"] }),
                "no endpoint is up in [\"a\"]",
            ),
            (json!({}), "phase unknown"),
        ] {
            assert_eq!(why_not_ready(&response), why);
        }
        let two = json!({ "phase": "ready", "outages": [out("a", 1), out("b", 2)] });
        assert!(why_not_ready(&two).contains("; pool b"));
    }
}
