//! Converts first-match access rules by address to `allow_file`, `deny_file` and `only_file`.

use crate::AddressList;
use crate::model::{DraftConfig, DraftListener};
use crate::note::NoteLevel;
use crate::ranges::{IpRangeSet, UndecidedRanges};
use crate::value::TomlTable;
use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::ops::Range;
use tidegate_wire::network::Network;

/// The addresses that a rule matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AddressMatch {
    pub(crate) set: IpRangeSet,
    /// Files that the addresses come from.
    pub(crate) files: Vec<String>,
    pub(crate) origin: MatchOrigin,
}

/// Whether a file of the operator can stay in use, so that later changes to it take effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MatchOrigin {
    #[default]
    Computed,
    /// The rule matches exactly the addresses of one file, which tidegate can read as it is.
    File,
    /// The rule matches all addresses that are not in one such file.
    OutsideOfFile,
}

impl AddressMatch {
    pub(crate) fn new(set: IpRangeSet) -> Self {
        Self { set, ..Self::default() }
    }

    pub(crate) fn everyone() -> Self {
        Self::new(IpRangeSet::all())
    }

    /// The number of its ranges of addresses.
    pub(crate) fn ranges(&self) -> usize {
        self.set.len()
    }

    pub(crate) fn is_everyone(&self) -> bool {
        self.set == IpRangeSet::all()
    }

    /// Whether the rule matches everyone, whatever a file has. An empty list may get entries.
    pub(crate) fn is_unconditional(&self) -> bool {
        self.files.is_empty() && self.is_everyone()
    }

    pub(crate) fn negated(&self) -> Self {
        let origin = match self.origin {
            MatchOrigin::Computed => MatchOrigin::Computed,
            MatchOrigin::File => MatchOrigin::OutsideOfFile,
            MatchOrigin::OutsideOfFile => MatchOrigin::File,
        };
        Self { set: self.set.complement(), files: self.files.clone(), origin }
    }

    pub(crate) fn and(&self, other: &Self) -> Self {
        match (self, other) {
            (all, one) | (one, all) if all.is_unconditional() => one.clone(),
            _ => self.combined(other, self.set.within(&other.set)),
        }
    }

    pub(crate) fn or(&self, other: &Self) -> Self {
        self.combined(other, IpRangeSet::union([&self.set, &other.set]))
    }

    fn combined(&self, other: &Self, set: IpRangeSet) -> Self {
        Self { files: [&*self.files, &*other.files].concat(), ..Self::new(set) }
    }
}

impl fmt::Display for AddressMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (inside, outside) = (self.set.texts(), self.set.complement().texts());
        match outside.len() {
            0 => f.write_str("all others"),
            count if count < inside.len() => write!(f, "all but {}", outside.join(", ")),
            _ => f.write_str(&inside.join(", ")),
        }
    }
}

/// Whether the clients of a rule are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessVerdict {
    Accept,
    Refuse,
}

/// Lists of rules. In each list the first match decides, and a client is served if no list refuses
/// it.
#[derive(Default)]
pub(crate) struct AccessRules {
    rules: Vec<(AccessVerdict, AddressMatch)>,
    /// The indices in `rules` at which a list begins.
    list_starts: Vec<usize>,
    /// The files of other rules, such as limits and routes, which get a copy of their addresses.
    pub(crate) other_files: Vec<String>,
    /// A rule that is not in `rules` is reached by no client today, but will be when a list grows.
    pub(crate) has_dormant_rule: bool,
    /// The addresses that no rule of the current list has matched.
    pub(crate) undecided: UndecidedRanges,
    /// Like `undecided`, with the addresses that only an allowlist has refused. They reach the
    /// later rules when that list grows.
    pub(crate) unnamed: UndecidedRanges,
    refused: Vec<IpRangeSet>,
    /// The part of `refused` that rules name, unlike those for "all others".
    refused_by_name: Vec<IpRangeSet>,
    /// The addresses that the limits for each address apply to. `None`: there are no such limits.
    pub(crate) limited: Option<IpRangeSet>,
    limit_rules: Vec<LimitRule>,
}

/// A rule that counts connections or tests the count.
#[derive(PartialEq, Eq)]
struct LimitRule {
    /// The access rules before it in its list, by their indices.
    earlier: Range<usize>,
    /// The addresses of its own condition.
    set: IpRangeSet,
}

/// Rules with their result, which the other ports of a section use again.
pub(crate) struct ConvertedAccess {
    rules: AccessRules,
    settings: TomlTable,
    serves_only_loopback: bool,
    /// The level, the subject and the text of each comment.
    notes: Vec<(NoteLevel, String, String)>,
}

#[derive(Debug, PartialEq, Eq)]
enum AccessFile {
    Kept(String),
    New(Vec<Network>),
}

impl AccessFile {
    /// A file to write, unless it would be empty.
    fn new(set: &IpRangeSet) -> Option<Self> {
        (!set.is_empty()).then(|| Self::New(set.networks()))
    }
}

impl AccessRules {
    /// Appends a rule. Returns whether it decides about any address.
    pub(crate) fn add(&mut self, verdict: AccessVerdict, addresses: AddressMatch) -> bool {
        let decided = self.undecided.take(&addresses.set);
        let has_effect = !decided.is_empty();
        match verdict {
            AccessVerdict::Refuse if !addresses.set.is_all_others() => {
                self.refused_by_name.push(self.unnamed.take(&addresses.set));
            }
            AccessVerdict::Refuse if !addresses.is_everyone() => {}
            _ => drop(self.unnamed.take(&addresses.set)),
        }
        if verdict == AccessVerdict::Refuse {
            self.refused.push(decided);
        }
        self.rules.push((verdict, addresses));
        has_effect
    }

    /// Appends a rule that counts or limits connections. Returns the addresses that reach it.
    pub(crate) fn add_limit(&mut self, addresses: &AddressMatch) -> IpRangeSet {
        let earlier = self.list_starts.last().copied().unwrap_or(0)..self.rules.len();
        self.limit_rules.push(LimitRule { earlier, set: addresses.set.clone() });
        self.other_files.extend_from_slice(&addresses.files);
        self.undecided.to_set().within(&addresses.set)
    }

    /// Adds a list that refuses all but these addresses. Without any, it adds nothing.
    pub(crate) fn add_allowlist(&mut self, accepted: &[AddressMatch]) {
        if accepted.is_empty() {
            return;
        }
        self.begin_list();
        for addresses in accepted {
            self.add(AccessVerdict::Accept, addresses.clone());
        }
        self.add(AccessVerdict::Refuse, AddressMatch::everyone());
    }

    pub(crate) fn begin_list(&mut self) {
        self.list_starts.push(self.rules.len());
        self.undecided = UndecidedRanges::default();
        self.unnamed = UndecidedRanges::default();
    }

    pub(crate) fn refused(&self) -> IpRangeSet {
        IpRangeSet::union(&self.refused)
    }

    /// Sets `allow_file`, `deny_file` and `only_file`. `base` names the files that have to be
    /// written.
    pub(crate) fn apply(
        self,
        base: &str,
        listener: &mut DraftListener,
        config: &mut DraftConfig<'_>,
    ) {
        let known = config.last_access.take().filter(|last| last.rules.is_like(&self));
        let converted = known.unwrap_or_else(|| self.convert(base, config));
        for (level, what, text) in &converted.notes {
            listener.notes.add(listener.pos, what, text.clone(), *level);
        }
        listener.settings.extend(converted.settings.clone());
        listener.serves_only_loopback = converted.serves_only_loopback;
        config.last_access = Some(converted);
    }

    /// Whether both give the same lists. The other fields follow from those that are compared.
    fn is_like(&self, other: &Self) -> bool {
        self.rules == other.rules
            && self.list_starts == other.list_starts
            && self.other_files == other.other_files
            && self.has_dormant_rule == other.has_dormant_rule
            && self.limited == other.limited
            && self.limit_rules == other.limit_rules
    }

    fn convert(self, base: &str, config: &mut DraftConfig<'_>) -> ConvertedAccess {
        let lists = self.lists();
        let kept = kept_files(&lists);
        let mut notes = Vec::new();
        let files = self.rules.iter().flat_map(|(_, addresses)| &addresses.files);
        for file in files.chain(&self.other_files).filter(|file| !kept.contains(&file.as_str())) {
            let text = "its addresses are copied, as far as they decide anything today; later changes to this file have no effect";
            notes.push((NoteLevel::Explains, file.clone(), text.to_owned()));
        }
        if !self.follows_changes(&lists) {
            let text = format!(
                "this listener serves the same clients now, but a change of {} can have another effect than in HAProxy. Compare its files with the rules: allow_file prevails over deny_file, and deny_file over only_file (docs/access-control.md)",
                kept.join(" or ")
            );
            notes.push((NoteLevel::Todo, "access rules".to_owned(), text));
        }
        if let [Some(_), ..] = lists {
            let text = "its addresses are exempt from all limits per address, and from bans (docs/storms-and-bans.md)";
            notes.push((NoteLevel::Explains, "allow_file".to_owned(), text.to_owned()));
        }
        let mut settings = TomlTable::default();
        for (verb, list) in ["allow", "deny", "only"].into_iter().zip(lists) {
            let path = list.map(|list| match list {
                AccessFile::Kept(path) => path,
                AccessFile::New(networks) => {
                    new_list(config, &format!("{base}.{verb}.cidr"), self.file_text(&networks))
                }
            });
            settings.set_some(&format!("{verb}_file"), path);
        }
        let serves_only_loopback = self.refused().complement().is_loopback();
        ConvertedAccess { rules: self, settings, serves_only_loopback, notes }
    }

    /// The contents of `allow_file`, `deny_file` and `only_file`, in that order. `allow_file` gets
    /// only the addresses that the source exempts from its limits.
    fn lists(&self) -> [Option<AccessFile>; 3] {
        let refused = self.refused();
        let served = refused.complement();
        let exempt = self.limited.as_ref().map(|limited| served.without(limited));
        let allow = exempt.as_ref().and_then(|exempt| {
            self.kept(AccessVerdict::Accept, |set| set == exempt)
                .or_else(|| AccessFile::new(exempt))
        });
        let exempt = exempt.unwrap_or_default();
        let deny = self.kept(AccessVerdict::Refuse, |set| set.without(&exempt) == refused);
        let named = IpRangeSet::union(&self.refused_by_name);
        // An `only_file` cannot be empty, so it cannot refuse everybody.
        if deny.is_some() || named == refused || served.is_empty() {
            return [allow, deny.or_else(|| AccessFile::new(&refused)), None];
        }
        let limited = served.without(&exempt);
        let is_exact = |only: &IpRangeSet, deny: &IpRangeSet| {
            !only.is_empty() && only.without(deny).without(&exempt) == limited
        };
        let kept = self.kept_with_set(AccessVerdict::Accept, |set| is_exact(set, &named));
        let kept = kept.filter(|_| self.has_one_allowlist());
        let (only, accepted) = kept.unwrap_or_else(|| {
            let set = Some(self.listed()).filter(|set| is_exact(set, &named)).unwrap_or(served);
            (AccessFile::New(set.networks()), set)
        });
        let deny = self.kept(AccessVerdict::Refuse, |set| {
            is_exact(&accepted, set) && named.without(set).is_empty()
        });
        [allow, deny.or_else(|| AccessFile::new(&named)), Some(only)]
    }

    /// Whether `lists` still serve and limit the same clients as the rules after any change of the
    /// files that stay in use. For one address, it only matters which of the files have it, so it is enough to
    /// try each file empty and with all addresses.
    fn follows_changes(&self, lists: &[Option<AccessFile>; 3]) -> bool {
        let kept = kept_files(lists);
        if kept.is_empty() {
            return true;
        }
        let matches = self.rules.iter().map(|(_, addresses)| addresses);
        let computed = matches.filter(|addresses| addresses.origin == MatchOrigin::Computed);
        let mut copied = computed.flat_map(|addresses| &addresses.files).chain(&self.other_files);
        if self.has_dormant_rule || copied.any(|file| kept.contains(&file.as_str())) {
            return false;
        }
        (0..1_u8 << kept.len()).all(|full_files| {
            let content = |file: &str| {
                let is_full = full_files >> kept.iter().position(|kept| *kept == file)? & 1 == 1;
                Some(if is_full { IpRangeSet::all() } else { IpRangeSet::default() })
            };
            let [allow, deny, only] = lists.each_ref().map(|list| match list.as_ref()? {
                AccessFile::Kept(file) => content(file),
                AccessFile::New(networks) => Some(IpRangeSet::new(networks.iter().copied())),
            });
            let listed = only.unwrap_or_else(IpRangeSet::all).without(&deny.unwrap_or_default());
            let exempt = allow.unwrap_or_default();
            let changed = self.with_files(content);
            let served = changed.refused().complement();
            served == IpRangeSet::union([&listed, &exempt])
                && changed.limited.is_none_or(|limited| served.without(&limited) == exempt)
        })
    }

    /// The rules as they would be if some files had another `content`.
    fn with_files(&self, content: impl Fn(&str) -> Option<IpRangeSet>) -> Self {
        let mut changed = Self::default();
        for (index, (verdict, addresses)) in self.rules.iter().enumerate() {
            if self.list_starts.binary_search(&index).is_ok() {
                changed.begin_list();
            }
            let set = match addresses.files.first().and_then(|file| content(file)) {
                Some(set) if addresses.origin == MatchOrigin::OutsideOfFile => set.complement(),
                Some(set) => set,
                None => addresses.set.clone(),
            };
            changed.add(*verdict, AddressMatch::new(set));
        }
        let mut limited = IpRangeSet::all();
        for LimitRule { earlier, set } in &self.limit_rules {
            let earlier = changed.rules.get(earlier.clone()).unwrap_or_default();
            let decided = IpRangeSet::union(earlier.iter().map(|(_, addresses)| &addresses.set));
            limited = limited.within(set).without(&decided);
        }
        Self { limited: self.limited.is_some().then_some(limited), ..changed }
    }

    /// Whether only one rule refuses "all others". A second one would set bounds to the growth of a
    /// file that stays in use, which `only_file` cannot.
    fn has_one_allowlist(&self) -> bool {
        let mut refusals = self.rules.iter().filter(|(verdict, addresses)| {
            *verdict == AccessVerdict::Refuse && addresses.set.is_all_others()
        });
        let first = refusals.next();
        refusals.all(|rule| Some(rule) == first && rule.1.origin == MatchOrigin::OutsideOfFile)
    }

    /// The addresses that the rules list as accepted. Other rules may refuse some of them.
    fn listed(&self) -> IpRangeSet {
        let sets =
            self.rules.iter().filter_map(|(verdict, AddressMatch { set, .. })| match verdict {
                AccessVerdict::Accept => (!set.is_all_others()).then(|| set.clone()),
                AccessVerdict::Refuse => set.is_all_others().then(|| set.complement()),
            });
        IpRangeSet::union(&sets.collect::<Vec<_>>())
    }

    /// A file of the operator that lists addresses with this verdict, and whose content fits.
    fn kept(
        &self,
        wanted: AccessVerdict,
        fits: impl Fn(&IpRangeSet) -> bool,
    ) -> Option<AccessFile> {
        self.kept_with_set(wanted, fits).map(|(file, _)| file)
    }

    /// Like [`Self::kept`], with the addresses in the file.
    fn kept_with_set(
        &self,
        wanted: AccessVerdict,
        fits: impl Fn(&IpRangeSet) -> bool,
    ) -> Option<(AccessFile, IpRangeSet)> {
        self.rules.iter().find_map(|(verdict, addresses)| {
            let set = match addresses.origin {
                MatchOrigin::File if *verdict == wanted => addresses.set.clone(),
                MatchOrigin::OutsideOfFile if *verdict != wanted => addresses.set.complement(),
                _ => return None,
            };
            let file = addresses.files.first().filter(|_| fits(&set))?;
            Some((AccessFile::Kept(file.clone()), set))
        })
    }

    /// The content of a list file. One that is much longer than the rules begins with them as a
    /// comment.
    fn file_text(&self, networks: &[Network]) -> String {
        let size = |set: &IpRangeSet| set.networks().len().min(set.complement().networks().len());
        let mut written = 2;
        let is_longer = self.rules.iter().all(|(_, addresses)| {
            written += size(&addresses.set);
            written < networks.len()
        });
        let mut text = String::new();
        if is_longer && !self.rules.is_empty() {
            text.push_str("# In this order:\n");
            for (verdict, addresses) in &self.rules {
                let verb = if *verdict == AccessVerdict::Refuse { "refuse" } else { "serve" };
                writeln!(text, "#   {verb} {addresses}").expect("a string takes every write");
            }
        }
        text.extend(networks.iter().map(|network| format!("{network}\n")));
        text
    }
}

/// The operator's files among the lists, each once.
fn kept_files(lists: &[Option<AccessFile>; 3]) -> Vec<&str> {
    let files = lists.iter().flatten().filter_map(|list| match list {
        AccessFile::Kept(file) => Some(file.as_str()),
        AccessFile::New(_) => None,
    });
    files.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the name of a file with this text. Listeners of the same source share it. Lists for
/// different keys never share a file, because an operator who adds an address means only one of
/// them.
fn new_list(config: &mut DraftConfig<'_>, name: &str, text: String) -> String {
    let name: String = name
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' })
        .collect();
    let verb = name.rsplit('.').nth(1);
    let is_same = |list: &&AddressList| list.text == text && list.name.rsplit('.').nth(1) == verb;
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A rule such as `deny 10.0.0.1`, `allow all` or `deny !office`, where `office` is a file with
    /// 10.0.0.0/8, and `empty` one without entries. `@11.0.0.1` is a file with that address.
    fn add(rules: &mut AccessRules, rule: &str) {
        let (verb, addresses) = rule.split_once(' ').unwrap();
        let set = |text: &str| IpRangeSet::new([text.parse().unwrap()]);
        let found = match addresses.trim_start_matches('!') {
            "all" => AddressMatch::everyone(),
            "office" => AddressMatch {
                set: set("10.0.0.0/8"),
                files: vec!["office".to_owned()],
                origin: MatchOrigin::File,
            },
            "empty" => AddressMatch {
                set: IpRangeSet::default(),
                files: vec!["empty".to_owned()],
                origin: MatchOrigin::File,
            },
            file if file.starts_with('@') => AddressMatch {
                set: set(file.trim_start_matches('@')),
                files: vec![file.to_owned()],
                origin: MatchOrigin::File,
            },
            text => AddressMatch::new(set(text)),
        };
        let found = if addresses.starts_with('!') { found.negated() } else { found };
        match verb {
            "limit" => rules.limited = Some(rules.add_limit(&found)),
            "allow" => drop(rules.add(AccessVerdict::Accept, found)),
            _ => drop(rules.add(AccessVerdict::Refuse, found)),
        }
    }

    #[test]
    fn an_allowlist_is_as_long_as_its_source() {
        let hosts = (1..=10_000).map(|host| format!("{host:x}::1").parse().unwrap());
        let mut rules = AccessRules::default();
        rules.add(AccessVerdict::Accept, AddressMatch::new(IpRangeSet::new(hosts)));
        add(&mut rules, "deny all");
        let [None, None, Some(AccessFile::New(only))] = rules.lists() else {
            panic!("not only_file alone");
        };
        assert_eq!(only.len(), 10_000);
    }

    #[test]
    fn a_file_that_stays_in_use_is_exact_only_if_the_lists_represent_the_rules_beside_it() {
        for (text, is_exact) in [
            ("deny office", true),
            ("deny !office; deny @11.0.0.1", true),
            ("deny 11.0.0.1; allow office; deny all", true),
            ("deny office; allow 11.0.0.1", true),
            ("allow 10.0.0.1; deny office; limit all", true),
            ("allow 11.0.0.1; deny 12.0.0.1", true),
            ("allow office; limit all", true),
            ("allow 11.0.0.1; deny !office; limit all", true),
            // The file may get the accepted address, or lose the refused one.
            ("allow 11.0.0.1; deny office", false),
            ("deny 10.0.0.1; deny office", false),
            ("allow 10.0.0.1; deny !office", false),
            ("allow office; deny 11.0.0.1; deny all", false),
            ("deny 11.0.0.1; allow office; limit all", false),
            ("deny office; limit !10.0.0.0/7", false),
            // The file may get an address that the limit spares, or one that it does not.
            ("deny !office; allow 11.0.0.1; limit all", false),
            ("deny !empty; limit all", false),
        ] {
            let mut rules = AccessRules::default();
            text.split("; ").for_each(|rule| add(&mut rules, rule));
            assert_eq!(rules.follows_changes(&rules.lists()), is_exact, "{text}");
        }
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        for (text, expected) in [
            ("deny 10.1.2.3", ["-", "10.1.2.3", "-"]),
            ("deny office", ["-", "file office", "-"]),
            ("deny !office", ["-", "-", "file office"]),
            ("allow office; deny all", ["-", "-", "file office"]),
            ("allow !office; deny all", ["-", "file office", "-"]),
            ("allow 10.0.0.0/8; deny all", ["-", "-", "10.0.0.0/8"]),
            ("allow 11.0.0.1; deny !office", ["-", "-", "10.0.0.0/8 11.0.0.1"]),
            ("deny !10.0.0.0/9; deny !office", ["-", "-", "10.0.0.0/9"]),
            ("deny 10.0.0.0/9; allow office; deny all", ["-", "10.0.0.0/9", "file office"]),
            // These refuse nobody more today, but will when the allowlist grows.
            ("deny 11.0.0.1; deny !office", ["-", "11.0.0.1", "file office"]),
            ("deny empty; deny !office", ["-", "file empty", "file office"]),
            ("deny !office; deny 11.0.0.1", ["-", "11.0.0.1", "file office"]),
            ("deny !office; deny @11.0.0.1", ["-", "file @11.0.0.1", "file office"]),
            ("deny !office; allow 11.0.0.1; deny 11.0.0.0/31", ["-", "11.0.0.0", "file office"]),
            (
                "deny @11.0.0.1; deny @12.0.0.1; deny !office",
                ["-", "11.0.0.1 12.0.0.1", "file office"],
            ),
            ("deny !10.0.0.0/7; deny !office", ["-", "-", "10.0.0.0/8"]),
            ("deny !office; deny !office", ["-", "-", "file office"]),
            // NGINX has no negation, and nothing gets past its `deny all`.
            ("allow 10.0.0.0/8; deny 11.0.0.1; deny all", ["-", "11.0.0.1", "10.0.0.0/8"]),
            ("allow 10.0.0.0/8; deny all; deny 11.0.0.1", ["-", "-", "10.0.0.0/8"]),
            ("deny all", ["-", "0.0.0.0/0 ::/0", "-"]),
            ("deny !empty", ["-", "0.0.0.0/0 ::/0", "-"]),
            ("allow 10.0.0.1; deny 10.0.0.0/31", ["-", "10.0.0.0", "-"]),
            ("allow office", ["-", "-", "-"]),
            ("allow 10.0.0.1; deny office; limit all", ["10.0.0.1", "file office", "-"]),
            ("deny 128.0.0.0/1; limit all", ["-", "128.0.0.0/1", "-"]),
            ("deny !office; limit all", ["-", "-", "file office"]),
            ("allow 11.0.0.1; deny !office; limit all", ["11.0.0.1", "-", "file office"]),
            ("allow office; limit all", ["file office", "-", "-"]),
            ("deny office; limit !10.0.0.0/7", ["11.0.0.0/8", "file office", "-"]),
        ] {
            let mut rules = AccessRules::default();
            text.split("; ").for_each(|rule| add(&mut rules, rule));
            let shown = rules.lists().map(|list| match list {
                None => "-".to_owned(),
                Some(AccessFile::Kept(path)) => format!("file {path}"),
                Some(AccessFile::New(networks)) => IpRangeSet::new(networks).texts().join(" "),
            });
            assert_eq!(shown, expected, "{text}");
        }
    }
}
