//! The first page of `--help`, with the commands in groups. clap has only one list for them.

use clap::Command;
use std::fmt::Write as _;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Set up", &["init", "import", "check", "run", "reload", "renew", "retire", "keygen"]),
    ("Watch the tier", &["top", "status", "pools", "members", "name", "events"]),
    ("Clients, on the whole tier", &["clients", "why", "kick", "ban", "unban", "bans"]),
    (
        "Brokers, on the whole tier",
        &["drain", "empty", "undrain", "level", "weight", "max", "drains"],
    ),
    ("Troubleshoot", &["log", "report"]),
    ("About", &["version", "help"]),
];

const EXAMPLES: &str = "\
Aliases: brokers for pools, instances for members, rebalance for level.

Examples:
  tidegate init --help            how to write the files of a first instance or tier
  tidegate top                    is anything wrong?
  tidegate why meter-7            why does this client fail?
  tidegate empty 10.0.0.11        move the clients off a broker before its maintenance

TLS termination, mTLS, health checks, failover, sticky sessions, Last Will handling and
zero-downtime upgrades are set in the configuration file: see docs/configuration.md.
The guide begins at docs/guide/1-how-it-works.md.";

/// Replaces the list of commands in the help of `program`.
pub(super) fn grouped(program: Command) -> Command {
    let mut list = String::new();
    for (heading, names) in GROUPS {
        writeln!(list, "  {heading}").ok();
        for name in names {
            // clap adds `help` only when it parses.
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about =
                about.map_or_else(|| "Print the help of a command".into(), ToString::to_string);
            writeln!(list, "    {name:<9}{about}").ok();
        }
        list.push('\n');
    }
    program.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:\n{list}Options:\n{{options}}\n\n{EXAMPLES}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory as _;

    #[test]
    fn every_command_is_in_one_group_and_fits_a_line() {
        let mut program = Cli::command();
        program.build();
        let shown = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut shown: Vec<_> = shown.map(Command::get_name).collect();
        let mut listed = GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, shown);
        let help = grouped(Cli::command()).render_help().to_string();
        assert!(help.lines().all(|line| line.len() <= 100) && !help.contains("endpoint"), "{help}");
    }

    #[test]
    fn only_the_common_options_stand_under_a_heading_of_their_own() {
        for command in Cli::command().get_subcommands() {
            for argument in command.get_arguments().filter(|one| one.get_help_heading().is_some()) {
                let name = argument.get_id().as_str();
                let is_common = ["admin", "token_file", "ca_file", "json", "color"].contains(&name);
                assert!(is_common, "{} {name}", command.get_name());
            }
        }
    }
}
