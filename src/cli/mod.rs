//! The command line. This module has the commands that work alone: `run`, `check`, `keygen`,
//! `version`; `init` and `import` have their own. Those that query a running instance are in
//! `remote`, `reload`, `clients`, `orders` and `bans`.
//!
//! Exit codes: 0 success, 1 failure, 64 bad usage or configuration (`EX_USAGE` of sysexits.h).
//! Results go to stdout, errors and warnings to stderr.

mod absent;
mod api_client;
mod argument;
mod bans;
mod clients;
mod closing_notes;
mod empty;
mod help;
mod http;
mod import;
mod init;
mod level_command;
mod manual;
mod name;
mod old_processes;
mod orders;
pub(crate) mod output;
mod reload;
mod remote;
mod renew;
mod report;
mod retire;
mod service;
mod top;
mod wait;
mod watch;

pub use api_client::{ApiResponse, Client, ClientError};
pub use import::{Conversion, convert};

use crate::app;
use crate::config::memory_source::MemoryObstacle;
use crate::config::{self, ConfigErrors, Environment, LoadedConfig, System};
use crate::process::{self, Host};
use crate::release;
use anyhow::Context as _;
use clap::error::ErrorKind;
use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tidegate_gossip::generate_key;
use tidegate_tier::orders::CONNECTIONS_MAX;

const EXIT_USAGE: u8 = 64;

/// The configuration file if neither `-c` nor [`CONFIG_VARIABLE`] is set.
const CONFIG_DEFAULT: &str = "/etc/tidegate/tidegate.toml";

/// The environment variable for `-c`.
const CONFIG_VARIABLE: &str = "TIDEGATE_CONFIG";

/// Help text of `-c`. clap cannot name the variable of a default without its `env` feature.
const CONFIG_HELP: &str =
    "Configuration file\n[default: $TIDEGATE_CONFIG or /etc/tidegate/tidegate.toml]";

/// A clustered load balancer for MQTT.
#[derive(Debug, Parser)]
#[command(name = "tidegate", version = release::description())]
struct Cli {
    #[command(flatten)]
    admin: remote::AdminArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write configuration, keys and a test certificate for one instance or a tier
    #[command(after_help = init::EXAMPLES)]
    Init(init::InitArgs),
    /// Run an instance; SIGTERM starts a graceful shutdown
    Run(FileArgs),
    /// Check a configuration file and list all errors in it
    Check(CheckArgs),
    /// Convert a configuration of HAProxy, NGINX or ingress-nginx, and print the result
    Import(import::ImportArgs),
    /// Generate a gossip key or a token for the admin API
    Keygen {
        /// New file for the key, with mode 0600 [default: print the key]
        file: Option<PathBuf>,
    },
    #[command(flatten)]
    Remote(RemoteCommand),
    /// Print the version and the commit it was built from
    Version,
    /// Print completions for a shell
    #[command(hide = true)]
    Completions { shell: Shell },
    /// Write the manual pages into an existing directory
    #[command(hide = true)]
    Man { folder: PathBuf },
}

// Not a doc comment: clap would print it as the description of the program.
// Commands that query a running instance.
#[derive(Debug, Subcommand)]
enum RemoteCommand {
    /// Show the state of an instance; fails if it is not ready
    Status(remote::ViewArgs),
    /// Show problems, brokers, instances, events and the busiest clients, live
    Top(top::TopArgs),
    /// Show the brokers of each pool, with their health and connections
    #[command(visible_alias = "brokers")]
    Pools(remote::PoolsArgs),
    /// Show the instances of the tier
    #[command(visible_alias = "instances")]
    Members(remote::WideArgs),
    /// Show the records of the built-in DNS failover
    Name(name::NameArgs),
    /// Reload the configuration of one or all instances, and show what changed
    Reload(reload::ReloadArgs),
    /// Order a new automatic certificate for the tier now
    Renew(renew::RenewArgs),
    /// End the old processes that upgrades have left, on the whole tier
    Retire(retire::RetireArgs),
    /// List client connections
    Clients(clients::ClientsArgs),
    /// Show which broker a client is on and why, or how its last connection ended
    Why(clients::WhyArgs),
    /// Disconnect clients, at a limited rate
    Kick(clients::KickArgs),
    /// Show recent events of the tier: instances, brokers, drains, reloads
    Events(clients::EventsArgs),
    /// Set the log level of an instance until its next reload
    Log(clients::LogArgs),
    /// Stop sending new connections to a broker
    Drain(orders::DrainArgs),
    /// End a drain
    Undrain(orders::EndpointArgs),
    /// Drain a broker and move its clients to the others; then it can be stopped
    Empty(orders::EmptyArgs),
    /// Rebalance: move clients off brokers or instances that have more than their share
    #[command(visible_alias = "rebalance")]
    Level(level_command::LevelArgs),
    /// Change the weight of a broker
    Weight(orders::SetArgs<65_535>),
    /// Change the connection limit of a broker
    Max(orders::SetArgs<CONNECTIONS_MAX>),
    /// Show the brokers' runtime overrides: drains, weights and limits
    Drains(remote::ViewArgs),
    /// Refuse clients by address or by name, and close their connections
    Ban(bans::BanArgs),
    /// Lift a ban
    Unban(bans::UnbanArgs),
    /// Show the active bans
    Bans(remote::ViewArgs),
    /// Write a file for a bug report, without names, addresses and secrets
    Report(report::ReportArgs),
}

#[derive(Debug, Args)]
struct ConfigArgs {
    #[arg(short, long = "config", value_name = "FILE", help = CONFIG_HELP)]
    config: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct FileArgs {
    #[arg(value_name = "FILE", conflicts_with = "config", help = CONFIG_HELP)]
    file: Option<PathBuf>,
    #[command(flatten)]
    config: ConfigArgs,
}

#[derive(Debug, Args)]
struct CheckArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Show the differences to the configuration of a running instance
    #[arg(long)]
    against_running: bool,
    /// Also check this host: its limits, addresses and clock, and the network to the other
    /// instances
    #[arg(long)]
    host: bool,
    #[command(flatten)]
    admin: remote::AdminArgs,
}

impl ConfigArgs {
    fn path(self) -> PathBuf {
        self.config
            .or_else(|| {
                std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
            })
            .unwrap_or_else(|| CONFIG_DEFAULT.into())
    }
}

type ConfigReader = fn(&Path, &dyn Environment) -> Result<LoadedConfig, ConfigErrors>;

impl FileArgs {
    fn load(self, read: ConfigReader) -> Result<(PathBuf, LoadedConfig), CliError> {
        let path = self.file.unwrap_or_else(|| self.config.path());
        let errors = match read(&path, &System) {
            Ok(loaded) => return Ok((path, loaded)),
            Err(errors) => errors,
        };
        let mut lines = vec![errors.to_string()];
        if path == Path::new(CONFIG_DEFAULT) && matches!(path.try_exists(), Ok(false)) {
            lines.push(
                "name another file after the command, or write one with `tidegate init`".into(),
            );
        }
        Err(CliError::Refused(lines))
    }
}

enum CliError {
    /// Errors in the configuration.
    Refused(Vec<String>),
    Other(anyhow::Error),
}

impl From<anyhow::Error> for CliError {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}

/// Runs the command line.
pub fn main() -> ExitCode {
    let matches = help::grouped(Cli::command()).try_get_matches();
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return usage(&error),
    };
    let (queries, given) = match &cli.command {
        Command::Remote(_) => (true, None),
        Command::Check(args) => (args.against_running, args.admin.first_given()),
        _ => (false, None),
    };
    if let (Some(option), false) = (cli.admin.first_given().or(given), queries) {
        let message = format!("{option} is only for commands that query a running instance");
        return usage(&Cli::command().error(ErrorKind::ArgumentConflict, message));
    }
    match execute(cli.command, &cli.admin) {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError::Refused(mistakes)) => {
            eprint_line(&mistakes.join("\n"));
            ExitCode::from(EXIT_USAGE)
        }
        Err(CliError::Other(error)) => {
            eprint_line(&format!("tidegate: {error:#}"));
            match error.downcast_ref() {
                // The URL comes from the environment: an invalid option is rejected earlier.
                Some(ClientError::Url(_)) => ExitCode::from(EXIT_USAGE),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

/// clap exits with 2 on bad usage, but the documented code is 64. Help and version are successes.
fn usage(error: &clap::Error) -> ExitCode {
    // If stdout or stderr is closed, there is nowhere to report the error.
    error.print().ok();
    if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS }
}

/// Prints a line to stderr. Errors are ignored: if stderr is closed, there is nowhere to report
/// them.
fn eprint_line(text: &str) {
    writeln!(io::stderr(), "{text}").ok();
}

/// Prints a line to stdout. It is not an error if the reader has closed the pipe (`| head`).
fn print_line(text: &str) -> anyhow::Result<()> {
    try_print_line(text).map(drop)
}

/// Like [`print_line`]; `false` if the reader has closed the pipe.
fn try_print_line(text: &str) -> anyhow::Result<bool> {
    let mut stdout = io::stdout();
    match writeln!(stdout, "{text}").and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        result => result.map(|()| true).context("cannot write to stdout"),
    }
}

/// `admin`: the options before the command.
fn execute(command: Command, admin: &remote::AdminArgs) -> Result<(), CliError> {
    match command {
        Command::Init(args) => init::init(&args),
        Command::Run(args) => {
            let handlers =
                process::SignalHandlers::install().context("cannot listen for signals")?;
            let (path, loaded) = args.load(config::load_for_start)?;
            app::run(&loaded, path, handlers).map_err(|error| match error.downcast_ref() {
                Some(refusal @ app::StartError::Lockouts(_)) => {
                    CliError::Refused(vec![refusal.to_string()])
                }
                _ => error.into(),
            })
        }
        Command::Check(args) => check(args, admin),
        Command::Import(args) => import::import(&args),
        Command::Keygen { file } => Ok(keygen(file.as_deref())?),
        Command::Remote(command) => command.execute(admin),
        Command::Version => Ok(print_line(Cli::command().render_version().trim_end())?),
        Command::Completions { shell } => Ok(manual::completions(shell)?),
        Command::Man { folder } => Ok(manual::man(&folder)?),
    }
}

impl RemoteCommand {
    fn execute(self, admin: &remote::AdminArgs) -> Result<(), CliError> {
        let done = match self {
            Self::Status(args) => remote::status(&args, admin),
            Self::Top(args) => top::top(&args, admin),
            Self::Report(args) => report::report(args, admin),
            Self::Pools(args) => remote::pools(&args, admin),
            Self::Members(args) => remote::members(&args, admin),
            Self::Name(args) => name::name(&args, admin),
            Self::Reload(args) => return reload::reload(&args, admin),
            Self::Retire(args) => retire::retire(&args, admin),
            Self::Renew(args) => renew::renew(&args, admin),
            Self::Clients(args) => clients::clients(&args, admin),
            Self::Why(args) => clients::why(&args, admin),
            Self::Kick(args) => clients::kick(&args, admin),
            Self::Events(args) => clients::events(&args, admin),
            Self::Log(args) => clients::log(&args, admin),
            Self::Drain(args) => orders::drain(&args, admin),
            Self::Undrain(args) => orders::undrain(&args, admin),
            Self::Empty(args) => orders::empty(&args, admin),
            Self::Level(args) => level_command::level(&args, admin),
            Self::Weight(args) => orders::set("weight", &args, admin),
            Self::Max(args) => orders::set("max", &args, admin),
            Self::Drains(args) => remote::drains(&args, admin),
            Self::Ban(args) => bans::ban(&args, admin),
            Self::Unban(args) => bans::unban(&args, admin),
            Self::Bans(args) => bans::bans(&args, admin),
        };
        Ok(done?)
    }
}

/// Prints warnings to stderr; notes and the result go to stdout.
fn check(args: CheckArgs, admin: &remote::AdminArgs) -> Result<(), CliError> {
    let (path, loaded) = args.file.load(config::load_with)?;
    for warning in &loaded.warnings {
        eprint_line(&format!("warning: {warning}"));
    }
    if let Some(obstacle) = MemoryObstacle::of_size(loaded.config.limits.memory) {
        eprint_line(&format!("warning: {obstacle}"));
    }
    for note in &loaded.notes {
        print_line(&note.to_string())?;
    }
    let config = loaded.config;
    let listeners = counted(config.listeners.len() as u64, "listener");
    let pools = counted(config.pools.len() as u64, "pool");
    print_line(&format!("{}: ok: {listeners}, {pools}", path.display()))?;
    if args.host {
        let mut findings = Host::read().evaluate(&config);
        findings.extend(process::foreign_addresses(&config));
        for finding in findings.into_iter().chain(process::check_peers(&config)) {
            print_line(&finding.to_string())?;
        }
    }
    if args.against_running {
        remote::compare(&config, &args.admin, admin)?;
    }
    Ok(())
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Prints a new key, or writes it to a new file.
fn keygen(file: Option<&Path>) -> anyhow::Result<()> {
    let key = generate_key().context("cannot make a key")?;
    let Some(path) = file else {
        return print_line(key.expose());
    };
    // Never overwrites a file: the other members use the key in it, and its mode may be too open.
    let mut options = std::fs::OpenOptions::new();
    let opened = options.write(true).create_new(true).mode(0o600).open(path);
    let mut written = opened.with_context(|| format!("cannot create {}", path.display()))?;
    writeln!(written, "{}", key.expose())
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn counted_nouns_have_the_right_plural() {
        assert_eq!(counted(1, "pool"), "1 pool");
        assert_eq!(counted(0, "pool"), "0 pools");
    }

    #[test]
    fn the_words_of_the_manual_are_commands() {
        for (alias, name) in
            [("brokers", "pools"), ("instances", "members"), ("rebalance", "level")]
        {
            let matches =
                Cli::command().try_get_matches_from(["tidegate", alias, "--json"]).unwrap();
            assert_eq!(matches.subcommand_name(), Some(name));
        }
    }
}
