//! Converts first-match access rules by address to `allow_file` and `deny_file`.

use crate::AddressList;
use crate::model::{DraftConfig, DraftListener};
use crate::ranges::IpRangeSet;
use crate::sources::FileAccess;
use std::fmt::{self, Write as _};
use tidegate_wire::network::Network;

/// Maximum number of networks that are compared with each other.
const NETWORKS_MAX: usize = 1_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AddressMatch {
    pub(crate) networks: Vec<Network>,
    /// Files with an address or range in each line.
    pub(crate) files: Vec<String>,
    /// Matches all addresses except the listed ones.
    pub(crate) is_negated: bool,
}

impl AddressMatch {
    pub(crate) fn everyone() -> Self {
        Self { is_negated: true, ..Self::default() }
    }

    /// The complement if `is_negated`, otherwise a copy.
    pub(crate) fn negated_if(&self, is_negated: bool) -> Self {
        Self { is_negated: self.is_negated != is_negated, ..self.clone() }
    }

    fn is_everyone(&self) -> bool {
        self.is_negated && self.networks.is_empty() && self.files.is_empty()
    }

    /// The file, if it is the only entry.
    fn only_file(&self) -> Option<&str> {
        match (&*self.files, &*self.networks) {
            ([file], []) => Some(file),
            _ => None,
        }
    }

    pub(crate) fn texts(&self, files: &dyn FileAccess) -> Result<Vec<String>, String> {
        Ok(self.to_set(files)?.networks().iter().map(ToString::to_string).collect())
    }

    /// Reads the files. The error names the one that cannot be read.
    fn to_set(&self, files: &dyn FileAccess) -> Result<IpRangeSet, String> {
        let mut networks = self.networks.clone();
        for file in &self.files {
            let text = files.read(file).map_err(|why| format!("{file}: {why}"))?;
            networks.extend(text.lines().filter_map(network_of_line));
            if networks.len() > NETWORKS_MAX {
                return Err(format!("{file}: more than {NETWORKS_MAX} networks"));
            }
        }
        let set = IpRangeSet::new(networks);
        Ok(if self.is_negated { IpRangeSet::all().without(&set) } else { set })
    }
}

impl fmt::Display for AddressMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let networks = self.networks.iter().map(ToString::to_string);
        let all: Vec<_> = networks.chain(self.files.iter().cloned()).collect();
        match (self.is_negated, &*all) {
            (true, []) => f.write_str("all others"),
            (true, all) => write!(f, "all but {}", all.join(", ")),
            (false, all) => f.write_str(&all.join(", ")),
        }
    }
}

/// The addresses that all of them match. The error names a file that cannot be read.
pub(crate) fn intersection(
    all: &[AddressMatch],
    files: &dyn FileAccess,
) -> Result<AddressMatch, String> {
    match all {
        [] => return Ok(AddressMatch::everyone()),
        [one] => return Ok(one.clone()),
        _ => {}
    }
    let mut outside = IpRangeSet::default();
    for addresses in all {
        outside = outside.with(&addresses.negated_if(true).to_set(files)?);
    }
    let networks = IpRangeSet::all().without(&outside).networks();
    Ok(AddressMatch { networks, ..AddressMatch::default() })
}

/// The address at the beginning of a line, if it is not a comment.
pub(crate) fn network_of_line(line: &str) -> Option<Network> {
    line.split(['#', ';']).next()?.split_whitespace().next()?.parse().ok()
}

/// Whether the clients of a rule are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessVerdict {
    Accept,
    Refuse,
    /// Served, and not counted by the limits for each address.
    Exempt,
}

/// Rules in order of evaluation. A client that matches none is served.
pub(crate) type AccessRules = Vec<(AccessVerdict, AddressMatch)>;

/// The values of `allow_file` and `deny_file`.
#[derive(Default)]
struct AccessFiles {
    allow: Option<AccessFile>,
    deny: Option<AccessFile>,
}

enum AccessFile {
    File(String),
    New(Vec<Network>),
}

/// Sets `allow_file` and `deny_file`. `base` names the files that have to be written.
///
/// Addresses in `allow_file` are exempt from per-address limits, so it is only used without such limits, or if the source exempts them too.
pub(crate) fn apply(
    rules: &AccessRules,
    base: &str,
    listener: &mut DraftListener,
    config: &mut DraftConfig<'_>,
) {
    if rules.is_empty() {
        return;
    }
    let has_limits =
        listener.settings.has("source") || listener.settings.has("max_connections_per_address");
    let mut rules = rules.clone();
    if !has_limits {
        // There is nothing to exempt them from.
        for (verdict, _) in &mut rules {
            if *verdict == AccessVerdict::Exempt {
                *verdict = AccessVerdict::Accept;
            }
        }
    }
    let lists = match convert(&rules, has_limits, config.sources.files()) {
        Ok(lists) => lists,
        Err(why) => {
            // Without the key, tidegate would accept clients that the source refuses.
            listener.settings.set("deny_file", format!("{base}.deny.cidr"));
            let text = format!("write the addresses that are refused into {base}.deny.cidr; {why}");
            listener.notes.todo(listener.pos, "rules by address", text);
            return;
        }
    };
    for (verb, list) in [("allow", lists.allow), ("deny", lists.deny)] {
        let path = list.map(|list| match list {
            AccessFile::File(path) => path,
            AccessFile::New(networks) => {
                new_list(config, &format!("{base}.{verb}.cidr"), file_text(&networks, &rules))
            }
        });
        listener.settings.set_some(&format!("{verb}_file"), path);
    }
}

/// The content of a list file. A file that lists a complement begins with the original rules as a comment.
fn file_text(networks: &[Network], rules: &AccessRules) -> String {
    let is_inverted = networks.len()
        > rules.iter().map(|(_, addresses)| addresses.networks.len()).sum::<usize>() + 2;
    let mut text = String::new();
    if is_inverted {
        text.push_str("# In this order:\n");
        for (verdict, addresses) in rules {
            let verb = if *verdict == AccessVerdict::Refuse { "refuse" } else { "serve" };
            writeln!(text, "#   {verb} {addresses}").expect("a string takes every write");
        }
    }
    text.extend(networks.iter().map(|network| format!("{network}\n")));
    text
}

/// Returns the name of a file with this text. Listeners of the same source share it. An allow list and a deny list never share a file,
/// because an operator who adds an address means only one of them.
fn new_list(config: &mut DraftConfig<'_>, name: &str, text: String) -> String {
    let name: String = name
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' })
        .collect();
    let is_deny = |name: &str| name.ends_with(".deny.cidr");
    let is_same = |list: &&AddressList| list.text == text && is_deny(&list.name) == is_deny(&name);
    if let Some(list) = config.lists.iter().find(is_same) {
        return list.name.clone();
    }
    let mut free = name.clone();
    let mut number = 2;
    while config.lists.iter().any(|list| list.name == free) {
        free = format!("{number}-{name}");
        number += 1;
    }
    config.lists.push(AddressList { name: free.clone(), text });
    free
}

fn convert(
    rules: &AccessRules,
    has_limits: bool,
    files: &dyn FileAccess,
) -> Result<AccessFiles, String> {
    if let [(AccessVerdict::Refuse, denied)] = &**rules
        && denied.is_negated
        && !has_limits
        && let Some(file) = denied.only_file()
    {
        let allow = Some(AccessFile::File(file.to_owned()));
        return Ok(AccessFiles {
            allow,
            deny: Some(AccessFile::New(IpRangeSet::all().networks())),
        });
    }
    // The simple case: accepting rules precede refusing ones, as allow_file precedes deny_file.
    let served = rules.iter().take_while(|(verdict, _)| *verdict != AccessVerdict::Refuse).count();
    let (served, refused) = rules.split_at(served);
    let is_list = |addresses: &AddressMatch| !addresses.is_negated || addresses.is_everyone();
    let is_plain =
        refused.iter().all(|(verdict, a)| *verdict == AccessVerdict::Refuse && is_list(a))
            && served.iter().all(|(verdict, _)| *verdict == AccessVerdict::Exempt || !has_limits);
    if is_plain && (!refused.is_empty() || has_limits) {
        return Ok(AccessFiles { allow: list(served, files)?, deny: list(refused, files)? });
    }
    if let Some(lists) = exempt_last(rules, files)? {
        return Ok(lists);
    }
    let mut undecided = IpRangeSet::all();
    let mut denied = IpRangeSet::default();
    let mut exempt = IpRangeSet::default();
    for (verdict, addresses) in rules {
        let matched = addresses.to_set(files)?;
        // The addresses that no earlier rule has matched.
        let decided = matched.without(&IpRangeSet::all().without(&undecided));
        match verdict {
            AccessVerdict::Accept => {}
            AccessVerdict::Refuse => denied = denied.with(&decided),
            AccessVerdict::Exempt => exempt = exempt.with(&decided),
        }
        undecided = undecided.without(&matched);
    }
    let new = |set: &IpRangeSet| (!set.is_empty()).then(|| AccessFile::New(set.networks()));
    if denied.is_empty() || !exempt.is_empty() {
        return Ok(AccessFiles { allow: new(&exempt), deny: new(&denied) });
    }
    let refused = denied.networks();
    let served = IpRangeSet::all().without(&denied).networks();
    if has_limits || refused.len() <= served.len() || served.is_empty() {
        return Ok(AccessFiles { allow: None, deny: Some(AccessFile::New(refused)) });
    }
    let everyone = IpRangeSet::all().networks();
    Ok(AccessFiles { allow: Some(AccessFile::New(served)), deny: Some(AccessFile::New(everyone)) })
}

/// Lists for rules that first refuse and then exempt: `allow_file` must not contain the refused addresses.
fn exempt_last(rules: &AccessRules, files: &dyn FileAccess) -> Result<Option<AccessFiles>, String> {
    let refused = rules.iter().take_while(|(verdict, _)| *verdict == AccessVerdict::Refuse).count();
    let (refused, exempt) = rules.split_at(refused);
    let is_plain = exempt.iter().all(|(verdict, _)| *verdict == AccessVerdict::Exempt)
        && refused.iter().all(|(_, addresses)| !addresses.is_negated);
    if !is_plain || refused.is_empty() || exempt.is_empty() {
        return Ok(None);
    }
    let allowed = union(exempt, files)?.without(&union(refused, files)?);
    let allow = (!allowed.is_empty()).then(|| AccessFile::New(allowed.networks()));
    Ok(Some(AccessFiles { allow, deny: list(refused, files)? }))
}

fn union(
    rules: &[(AccessVerdict, AddressMatch)],
    files: &dyn FileAccess,
) -> Result<IpRangeSet, String> {
    rules.iter().try_fold(IpRangeSet::default(), |all, (_, addresses)| {
        Ok(all.with(&addresses.to_set(files)?))
    })
}

/// Merges rules into one list. A single file of the operator stays in use, so that later changes to it take effect.
fn list(
    rules: &[(AccessVerdict, AddressMatch)],
    files: &dyn FileAccess,
) -> Result<Option<AccessFile>, String> {
    if let [(_, addresses)] = rules
        && !addresses.is_negated
        && let Some(file) = addresses.only_file()
    {
        return Ok(Some(AccessFile::File(file.to_owned())));
    }
    let all = union(rules, files)?;
    Ok((!all.is_empty()).then(|| AccessFile::New(all.networks())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::tests::FakeFolder;

    fn rules(text: &str) -> AccessRules {
        let rule = |rule: &str| {
            let (verdict, addresses) = rule.split_once(' ').unwrap();
            let verdict = match verdict {
                "allow" => AccessVerdict::Accept,
                "exempt" => AccessVerdict::Exempt,
                _ => AccessVerdict::Refuse,
            };
            let is_negated = addresses.starts_with('!') || addresses == "all";
            let mut found = AddressMatch { is_negated, ..AddressMatch::default() };
            for address in
                addresses.trim_start_matches('!').split(' ').filter(|word| *word != "all")
            {
                match address.parse() {
                    Ok(network) => found.networks.push(network),
                    Err(_) => found.files.push(address.to_owned()),
                }
            }
            (verdict, found)
        };
        text.split("; ").map(rule).collect()
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let show = |list: Option<AccessFile>| match list {
            None => "-".to_owned(),
            Some(AccessFile::File(path)) => format!("file {path}"),
            Some(AccessFile::New(networks)) => {
                networks.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
            }
        };
        let everyone = "0.0.0.0/0 ::/0";
        let files = FakeFolder(&[("office", "10.0.0.0/8 # ours\n\n")]);
        for (text, has_limits, allow, deny) in [
            ("deny 10.1.2.3", false, "-", "10.1.2.3"),
            ("deny blocked", false, "-", "file blocked"),
            ("allow office; deny blocked", false, "file office", "file blocked"),
            ("deny !office", false, "file office", everyone),
            ("deny !10.0.0.0/8", false, "10.0.0.0/8", everyone),
            ("allow 10.0.0.0/8; deny all", false, "10.0.0.0/8", everyone),
            ("exempt 10.0.0.1; deny blocked", true, "10.0.0.1", "file blocked"),
            ("deny 10.0.0.0/9; allow office; deny all", false, "10.128.0.0/9", everyone),
            ("allow 10.0.0.1; deny 10.0.0.0/31", false, "10.0.0.1", "10.0.0.0/31"),
            ("allow 10.0.0.1; deny 10.0.0.0/31", true, "-", "10.0.0.0"),
            ("allow 10.0.0.0/8", false, "-", "-"),
            ("allow 0.0.0.0/1 ::/0; deny all", true, "-", "128.0.0.0/1"),
            ("exempt office; deny 10.0.0.0/7", true, "file office", "10.0.0.0/7"),
            (
                "deny 10.0.0.1; exempt 10.0.0.0/31; deny 10.0.0.0/30",
                true,
                "10.0.0.0",
                "10.0.0.1 10.0.0.2/31",
            ),
            ("exempt office", true, "file office", "-"),
            ("deny office; exempt 10.0.0.0/7", true, "11.0.0.0/8", "file office"),
        ] {
            let lists = convert(&rules(text), has_limits, &files).unwrap();
            assert_eq!(
                (show(lists.allow).as_str(), show(lists.deny).as_str()),
                (allow, deny),
                "{text}"
            );
        }
        let unread = convert(&rules("allow x; deny 10.0.0.1; deny y"), false, &files);
        assert_eq!(unread.err().as_deref(), Some("y: none"));
    }
}
