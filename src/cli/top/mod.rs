//! `tidegate top`: the state of the tier on a terminal. It has the same sections in the same order
//! as the page for browsers.
//!
//! Reading order: `queries` (polling), `sections` and `history` (responses as tables), `table`,
//! `screen` (what is shown, and the keys), `terminal`. It gives no orders: there are commands for
//! them.

mod history;
mod queries;
mod screen;
mod sections;
mod terminal;

use super::print_line;
use super::remote::AdminArgs;
use crate::cli::output::table::{StyledText, Tone};
use anyhow::bail;
use clap::Args;
use queries::TopResponses;
use sections::{PROBLEMS_SHOWN, TopSection, summary};
use serde_json::Value;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use tidegate_runtime::encoding::terminal_safe;

/// Rows of each section that `--once` prints.
const ROWS_MAX: usize = 20;

/// How to show it.
#[derive(Debug, Args)]
pub(super) struct TopArgs {
    /// Print it once as text, for scripts
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn top(args: &TopArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    if !args.once && !admin.json {
        if !(io::stdout().is_terminal() && io::stdin().is_terminal()) {
            bail!("this needs a terminal; --once prints it as text");
        }
        return terminal::run(client, admin.colors());
    }
    let fetched = queries::fetch_all(&client)?.into_iter();
    if admin.json {
        let by_name =
            fetched.map(|(query, response)| (format!("{query:?}").to_lowercase(), response));
        return print_line(&terminal_safe(&format_args!("{:#}", by_name.collect::<Value>())));
    }
    let mut responses = TopResponses::default();
    for (query, response) in fetched {
        responses.insert(query, &response)?;
    }
    print_line(text(&responses, admin.colors()).trim_end())
}

/// All sections, with whole texts.
fn text(responses: &TopResponses, colors: bool) -> String {
    let mut out = painted((summary(responses).0, summary(responses).1), colors) + "\n";
    for section in TopSection::ALL {
        let (title, nothing, table) = section.parts();
        let table = table(responses);
        let rows_max = if *section == TopSection::Problems { PROBLEMS_SHOWN } else { ROWS_MAX };
        out.push('\n');
        out.push_str(&painted((title.to_owned(), Tone::Title), colors));
        if table.len() == 0 {
            out.extend([": ", nothing]);
        }
        out.push('\n');
        for line in table.lines(None, 1).into_iter().take(1 + rows_max) {
            let line: String = line.into_iter().map(|piece| painted(piece, colors)).collect();
            out.push_str(line.trim_end());
            out.push('\n');
        }
        if table.len() > rows_max {
            writeln!(out, "and {} more", table.len() - rows_max).ok();
        }
    }
    out
}

/// The codes are those of ECMA-48 §8.3.117.
fn painted((text, tone): StyledText, colors: bool) -> String {
    let code = match tone {
        Tone::Good => "32",
        Tone::Warning => "33",
        Tone::Bad => "31",
        Tone::Title => "1",
        Tone::Plain | Tone::Heading => return text,
    };
    if colors { format!("\x1b[{code}m{text}\x1b[0m") } else { text }
}
