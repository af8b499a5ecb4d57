//! The output of `tidegate name` and `tidegate level --instances`.

use super::cell::{plain, span};
use super::columns::Columns;
use crate::api::name::{InstanceLevelView, NameView};
use std::fmt::Write as _;
use std::net::IpAddr;

/// The TTL that is suggested for the records in the parent zone.
const DELEGATION_TTL_S: u32 = 3600;

fn safe(text: &str) -> String {
    plain(&text.into())
}

/// The answer, the state of each member, and the records for the parent zone.
pub(crate) fn name_lines(zone: &str, view: &NameView) -> String {
    let (zone, answer) = (safe(zone), view.answer.iter().map(IpAddr::to_string));
    let mut out =
        format!("{zone} has {}, TTL {} s\n", answer.collect::<Vec<_>>().join(" "), view.ttl_s);
    let mut table = Columns::bare(5);
    table.row(["MEMBER", "ADDRESS", "CONNECTIONS", "LISTED", "WHY"].map(str::to_owned));
    for entry in &view.members {
        table.row([
            safe(&entry.member),
            entry.address.map_or_else(|| "-".to_owned(), |address| address.to_string()),
            entry.connections.to_string(),
            if entry.listed { "yes" } else { "no" }.to_owned(),
            safe(entry.why.as_deref().unwrap_or_default()),
        ]);
    }
    out += &table.print();
    out += "\nThe parent zone needs:\n";
    for server in view.name_servers.iter().map(|server| safe(server)) {
        writeln!(out, "{zone} {DELEGATION_TTL_S} IN NS {server}").ok();
        // Members usually have the name of their host.
        let first_label = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
        let own =
            view.members.iter().filter(|entry| first_label(&entry.member) == first_label(&server));
        let addresses: Vec<_> = own.filter_map(|entry| entry.address).collect();
        if addresses.is_empty() {
            writeln!(out, "; and for {server} the address of an instance").ok();
        }
        for address in addresses {
            let kind = if address.is_ipv4() { "A" } else { "AAAA" };
            writeln!(out, "{server} {DELEGATION_TTL_S} IN {kind} {address}").ok();
        }
    }
    out
}

/// How many connections move, or would.
pub(crate) fn instance_level_lines(view: &InstanceLevelView, is_dry_run: bool) -> String {
    if view.connections == 0 {
        return "the instances are level".to_owned();
    }
    let mut table = Columns::bare(4);
    table.row(["MEMBER", "CONNECTIONS", "EXCESS", ""].map(str::to_owned));
    for load in &view.members {
        let remark = if load.started || is_dry_run { "" } else { "does not take part" };
        table.row([
            safe(&load.member),
            load.connections.to_string(),
            load.excess.to_string(),
            remark.to_owned(),
        ]);
    }
    let wait = (view.wait_s > 0).then(|| format!(", after {} for resolvers", span(view.wait_s)));
    let (verb, progress) = if is_dry_run {
        ("would move", "")
    } else {
        ("move", "; `tidegate status` shows the progress")
    };
    format!(
        "{}{} connections {verb}{}{progress}",
        table.print(),
        view.connections,
        wait.unwrap_or_default()
    )
}
