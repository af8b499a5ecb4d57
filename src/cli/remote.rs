//! The commands that query a running instance through its admin API.

use super::api_client::{ApiResponse, Client, ClientError};
use super::output::{
    PoolExtras, TableStyle, Width, drains_table, members_table, pools_table, readiness_table, span,
    status_table,
};
use super::print_line;
use super::watch::WatchArgs;
use crate::config::{Config, differences};
use crate::process::reload::needs_restart;
use anyhow::{Context as _, anyhow, bail};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ColorChoice};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use tidegate_api::problems::ProblemsView;
use tidegate_api::views::{ChangeView, OutageView, PoolView, ReadinessView, StatusView};
use tidegate_runtime::encoding::{self, terminal_safe};
use tidegate_runtime::files::{self, FILE_BYTES_MAX};
use tidegate_runtime::secret::Secret;

/// The admin API if neither `--admin` nor [`ADMIN_VARIABLE`] is set.
const ADMIN_DEFAULT: &str = "http://127.0.0.1:9090";

/// The environment variable for `--admin`.
const ADMIN_VARIABLE: &str = "TIDEGATE_ADMIN";

/// The environment variable for `--token-file`.
const TOKEN_FILE_VARIABLE: &str = "TIDEGATE_TOKEN_FILE";

/// The environment variable for `--ca-file`.
const CA_FILE_VARIABLE: &str = "TIDEGATE_CA_FILE";

/// clap cannot name the variable of a default without its `env` feature.
const ADMIN_HELP: &str =
    "Admin API of the instance\n[default: $TIDEGATE_ADMIN or http://127.0.0.1:9090]";

const TOKEN_FILE_HELP: &str =
    "File with the bearer token of the admin API\n[default: $TIDEGATE_TOKEN_FILE]";

const CA_FILE_HELP: &str =
    "File with the CA of an admin API with https\n[default: $TIDEGATE_CA_FILE or the system's CAs]";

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
    #[arg(long, value_name = "FILE", help = CA_FILE_HELP)]
    ca_file: Option<PathBuf>,
    /// Print the response as JSON
    #[arg(long)]
    pub(super) json: bool,
    #[arg(long, value_name = "WHEN", help = COLOR_HELP, hide_possible_values = true)]
    color: Option<ColorChoice>,
}

/// Reads the file as an instance does. `origin`: the option or variable that names it.
fn read_token(path: &Path, origin: &str) -> anyhow::Result<Secret> {
    let file = format!("{origin} {}", path.display());
    let content =
        files::read(path, FILE_BYTES_MAX).with_context(|| format!("cannot read {file}"))?;
    let text = encoding::text(&content).map_err(|wrong| anyhow!("{file} is {wrong}"))?;
    Secret::from_text(&text).map_err(|wrong| anyhow!("{file} {wrong}"))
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
            ca_file: self.ca_file.clone().or_else(|| global.ca_file.clone()),
            json: self.json || global.json,
            color: self.color.or(global.color),
        }
    }

    /// The first option given, for commands that cannot use any.
    pub(super) const fn first_given(&self) -> Option<&'static str> {
        match self {
            Self { admin: Some(_), .. } => Some("--admin"),
            Self { token_file: Some(_), .. } => Some("--token-file"),
            Self { ca_file: Some(_), .. } => Some("--ca-file"),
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
        let token = file.map(|path| read_token(&path, origin)).transpose()?;
        let ca_file = self.ca_file.clone().or_else(|| variable(CA_FILE_VARIABLE).map(Into::into));
        Ok(Client::new(&url, token)?.with_ca_file(ca_file))
    }

    pub(super) fn show<T: DeserializeOwned>(
        &self,
        response: &ApiResponse<T>,
        table: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        print_line(&self.text(response, table)?)
    }

    fn text<T: DeserializeOwned>(
        &self,
        response: &ApiResponse<T>,
        table: impl FnOnce(&T) -> String,
    ) -> Result<String, ClientError> {
        if self.json {
            let json = serde_json::to_string_pretty(&response.json);
            return Ok(terminal_safe(&json.map_err(ClientError::Unexpected)?));
        }
        Ok(table(&response.view()?).trim_end().to_owned())
    }
}

impl ViewArgs {
    /// Queries and prints once or repeatedly.
    pub(super) fn show<T: DeserializeOwned>(
        &self,
        global: &AdminArgs,
        fetch: impl Fn(&Client) -> Result<ApiResponse<T>, ClientError>,
        table: impl Fn(&T) -> String,
    ) -> anyhow::Result<()> {
        let admin = self.admin.or(global);
        let client = admin.client()?;
        self.watch.show(|| admin.text(&fetch(&client)?, &table))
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

/// The value of an environment variable, unless empty.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// `tidegate status`: fails if the instance is not ready, so that it can serve as a health check.
pub(super) fn status(args: &ViewArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    let mut obstacle = None;
    args.watch.show(|| match client.status() {
        // Health checks have no token, and may run as another user. Scripts that read the JSON rely
        // on all of its keys.
        Err(ClientError::Unauthorized(_) | ClientError::Refused { status: 403, .. })
            if !admin.json =>
        {
            let response = client.readiness()?;
            obstacle = readiness_obstacle(&response.view()?);
            admin.text(&response, readiness_table)
        }
        response => {
            let response = response?;
            obstacle = status_obstacle(&response.view()?);
            admin.text(&response, |status| {
                let problems = client.problems().and_then(|problems| problems.view());
                status_table(status, &problems.unwrap_or_default().problems)
            })
        }
    })?;
    match obstacle {
        Some(why) if !args.watch.is_on() => bail!("the instance is not ready: {why}"),
        _ => Ok(()),
    }
}

const AWAITS_CERTIFICATE: &str = "it is asking the other instances for the certificate";

/// Why the instance is not ready: its phase, its certificate, or the pools without an endpoint.
fn status_obstacle(status: &StatusView) -> Option<String> {
    let outage = |OutageView { pool, for_s }: &OutageView| {
        let since = span(*for_s);
        format!(
            "pool {pool} has had no healthy broker for {since}; `tidegate pools {pool}` shows why"
        )
    };
    (!status.ready).then(|| match status.phase.as_str() {
        "ready" if status.awaits_certificate => AWAITS_CERTIFICATE.to_owned(),
        "ready" if !status.outages.is_empty() => {
            status.outages.iter().map(outage).collect::<Vec<_>>().join("; ")
        }
        "ready" => "no broker is up".to_owned(),
        "" => "phase unknown".to_owned(),
        phase => format!("phase {phase}"),
    })
}

fn readiness_obstacle(readiness: &ReadinessView) -> Option<String> {
    let pools = terminal_safe(&json!(readiness.pools_without_endpoint));
    (!readiness.ready).then(|| match readiness.phase.as_str() {
        "ready" if readiness.awaits_certificate => AWAITS_CERTIFICATE.to_owned(),
        "ready" => format!("no broker is up in {pools}"),
        phase => format!("phase {phase}"),
    })
}

pub(super) fn pools(args: &PoolsArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let (view, style) = (&args.wide.view, args.wide.style(global));
    let admin = view.admin.or(global);
    let client = admin.client()?;
    let table = |pools: &[PoolView]| pools_table(pools, &pool_extras(&client), style);
    view.watch.show(|| match &args.name {
        Some(name) => admin.text(&client.pool(name)?, |pool| table(std::slice::from_ref(pool))),
        None => admin.text(&client.pools()?, |all| table(&all.pools)),
    })
}

/// Queries the tier's extra information about pools. Errors are ignored, because the table is worth
/// printing without it.
fn pool_extras(client: &Client) -> PoolExtras {
    fn fetch<T: DeserializeOwned + Default>(client: &Client, path: &str) -> T {
        client.get(path).ok().and_then(|json| T::deserialize(&json).ok()).unwrap_or_default()
    }
    PoolExtras {
        history: fetch(client, "/api/v1/history?tier&span=1m&points=6"),
        problems: fetch::<ProblemsView>(client, "/api/v1/problems?tier").problems,
    }
}

pub(super) fn members(args: &WideArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let style = args.style(global);
    args.view.show(global, Client::members, |members| members_table(members, style))
}

pub(super) fn drains(args: &ViewArgs, global: &AdminArgs) -> anyhow::Result<()> {
    args.show(global, Client::drains, drains_table)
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
    print_line(&change_lines(&found))
}

fn change_lines(changes: &[ChangeView]) -> String {
    let mut out = if changes.iter().any(needs_restart) {
        "a reload would be refused, and a restart would change (secrets are not compared):"
    } else {
        "a reload would change (secrets are not compared):"
    }
    .to_owned();
    for change in changes {
        let remark = if needs_restart(change) { "; this needs a restart" } else { "" };
        write!(out, "\n  {change}{remark}").ok();
    }
    out
}

#[cfg(test)]
mod tests {
    use crate::cli::output::view;
    use crate::cli::remote::*;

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
                "pool a has had no healthy broker for 1 min 15 s; `tidegate pools a` shows why",
            ),
            (json!({ "phase": "draining", "outages": [out("a", 75)] }), "phase draining"),
            (json!({ "phase": "ready" }), "no broker is up"),
            (json!({}), "phase unknown"),
        ] {
            assert_eq!(status_obstacle(&view(&response)).unwrap(), why);
        }
        let two = json!({ "phase": "ready", "outages": [out("a", 1), out("b", 2)] });
        assert!(status_obstacle(&view(&two)).unwrap().contains("; pool b"));
        let readiness = json!({ "phase": "ready", "pools_without_endpoint": ["a"] });
        assert_eq!(readiness_obstacle(&view(&readiness)).unwrap(), "no broker is up in [\"a\"]");
    }

    #[test]
    fn a_command_finds_the_token_that_an_instance_finds() {
        let folder = std::env::temp_dir().join(format!("tidegate-token-{}", std::process::id()));
        std::fs::create_dir(&folder).unwrap();
        let (config, token) = (folder.join("tidegate.toml"), folder.join("token"));
        let text = "admin.token_file = 'token'\nlisteners = [{ bind = '127.0.0.1:1' }]\npools.p.endpoints = ['127.0.0.1:2']";
        std::fs::write(&config, text).unwrap();
        for (content, expected) in [
            (&b"abc"[..], Some("abc")),
            (b"\xef\xbb\xbfabc\r\n", Some("abc")),
            (b"\n abc\t\r\r", Some("abc")),
            ("abc\u{a0}\n".as_bytes(), Some("abc")),
            (b"\xef\xbb\xbf\n", None),
            (b"abc\ndef\n", None),
            (b"a\0b\0c\0", None),
            (b"\xff\xfea\0", Some("a")),
            (b"abc\xe9", None),
        ] {
            std::fs::write(&token, content).unwrap();
            let of_instance =
                crate::config::load(&config).unwrap().admin.token.filter(|it| !it.is_withdrawn());
            let of_command = read_token(&token, "--token-file").ok();
            assert_eq!(of_instance.as_ref().map(|token| token.secret.expose()), expected);
            assert_eq!(of_command.as_ref().map(Secret::expose), expected, "{content:?}");
        }
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_comparison_announces_no_reload_that_would_be_refused() {
        let change = |key: &str| ChangeView {
            key: key.into(),
            from: Some("1".into()),
            to: Some("2".into()),
        };
        assert!(change_lines(&[change("drain.rate")]).starts_with("a reload would change"));
        let text = change_lines(&[change("drain.rate"), change("instance.workers")]);
        assert!(text.starts_with("a reload would be refused"), "{text}");
        let marked: Vec<_> = text.lines().map(|line| line.ends_with("needs a restart")).collect();
        assert_eq!(marked, [false, false, true]);
    }
}
