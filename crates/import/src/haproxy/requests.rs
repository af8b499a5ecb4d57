//! `tcp-request`, `http-request` and `redirect`: which clients are served.

use super::acl::AclTest;
use super::condition::{self, Acls, Alternative, Received};
use super::limits::CounterRules;
use super::section::Proxy;
use crate::access::{AccessRules, AccessVerdict, AddressMatch};
use crate::ledger::{Line, WordLedger, is_listed};
use crate::note::NoteLevel;
use crate::ranges::IpRangeSet;
use crate::sources::CopiedRanges;
use crate::time;
use crate::value::TomlTable;
use crate::websocket::{ACCESS_HEADERS, CHANGED_ACCESS_HEADER, CHANGED_HEADER};

/// Actions after which no broker gets the request.
const REFUSALS: &str = "auth deny redirect reject return silent-drop tarpit use-service";

/// Actions that affect only the log, or tests that are unknown anyway.
const NO_EFFECT: &str = "cache-use capture sc-* set-log-level set-nice unset-var wait-for-body";

const PATH_WITH_EXCEPTION: &str = "some clients are excepted from this rule, and could use other paths; ws.path is one path for all, or \"*\" for any";

/// The lists of rules in the order of their evaluation. An accepting rule skips only the rest of
/// its own list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Before a PROXY header is read.
    Connection,
    Session,
    Content,
    Http,
    Redirect,
}

/// What the rules of a frontend and its backends mean for one listener.
#[derive(Default)]
pub(super) struct RequestRules<'a> {
    pub(super) access: AccessRules,
    pub(super) settings: TomlTable,
    pub(super) limits: CounterRules<'a>,
    /// The addresses from which a PROXY header is expected.
    pub(super) balancers: Option<IpRangeSet>,
    /// Lines that refuse clients, by their stage.
    pub(super) refusals: Vec<(Stage, &'a Line<'a>)>,
    /// HAProxy has waited for data from all clients when it chooses a backend.
    pub(super) has_data: bool,
    /// Headers of the client that no broker gets, in lower case.
    pub(super) withheld_headers: Vec<String>,
}

/// The state within one list.
struct RuleList<'a, 'r> {
    found: &'r mut RequestRules<'a>,
    proxy: &'a Proxy<'a>,
    stage: Stage,
    copied_ranges: &'a CopiedRanges,
    /// Some addresses skip the rest of the list.
    has_accepted: bool,
    /// The tests of an accepting rule that tidegate cannot express. It matters only if a later
    /// rule refuses.
    exception: Option<String>,
}

fn stage_of(line: &Line<'_>) -> Option<(Stage, usize)> {
    match (line.keyword(), line.word(1)) {
        ("tcp-request", "connection") => Some((Stage::Connection, 2)),
        ("tcp-request", "session") => Some((Stage::Session, 2)),
        ("tcp-request", "content") => Some((Stage::Content, 2)),
        ("http-request", _) => Some((Stage::Http, 1)),
        ("redirect", _) => Some((Stage::Redirect, 0)),
        _ => None,
    }
}

impl<'a> RequestRules<'a> {
    /// Adds the rules of a section.
    pub(super) fn read(
        &mut self,
        proxy: &'a Proxy<'a>,
        ledger: &'a WordLedger<'a>,
        acls: &mut Acls<'a>,
    ) {
        let delay = ledger.last_named("tcp-request", "inspect-delay").and_then(|line| {
            let delay = time::haproxy(line.word(2))?;
            line.carry(0..3);
            Some(delay).filter(|delay| *delay > 0)
        });
        self.settings.set_time("preface_timeout", delay);
        let lines = ledger.all(&["tcp-request", "http-request", "redirect"]);
        for stage in
            [Stage::Connection, Stage::Session, Stage::Content, Stage::Http, Stage::Redirect]
        {
            let received = match stage {
                Stage::Connection => Received::Connection,
                Stage::Session => Received::Handshake,
                Stage::Content if delay.is_none() && !self.has_data => Received::Handshake,
                _ => Received::Data,
            };
            self.access.begin_list();
            let mut list = RuleList {
                found: self,
                proxy,
                stage,
                copied_ranges: acls.copied_ranges,
                has_accepted: false,
                exception: None,
            };
            // All conditions first: reading them is quick, and shows whether they are too large.
            let mut rules = Vec::new();
            for line in &lines {
                match stage_of(line).filter(|(own, _)| *own == stage) {
                    Some((Stage::Http | Stage::Redirect, _)) if !proxy.is_http() => line.ignore(),
                    Some((_, action)) => {
                        rules.push((*line, action, acls.condition(line, received)));
                    }
                    None => {}
                }
            }
            for (line, action, condition) in rules {
                if list.copied_ranges.is_exceeded() {
                    return;
                }
                let is_for_all = !list.has_accepted && list.exception.is_none();
                list.found.has_data |= condition.waits && received == Received::Data && is_for_all;
                let spares_some = !is_for_all || condition.tests_address;
                if condition.tests_path && spares_some && is_listed(REFUSALS, line.word(action)) {
                    line.note(NoteLevel::Todo, "path", PATH_WITH_EXCEPTION);
                }
                list.rule(line, action, &condition.alternatives);
            }
        }
    }
}

impl<'a> RuleList<'a, '_> {
    /// `at`: the index of the action.
    fn rule(&mut self, line: &'a Line<'a>, at: usize, alternatives: &[Alternative]) {
        let action = line.word(at).split('(').next().unwrap_or_default();
        if alternatives.is_empty() || self.found.access.undecided.is_empty() {
            self.keep_for_later(action, alternatives);
            return line.carry_all();
        }
        match action {
            // Setting a variable needs no counterpart. The lines that read it look its expression
            // up.
            "set-var" | "set-var-fmt" => line.carry_all(),
            _ if is_listed(NO_EFFECT, action) => line.ignore(),
            _ if is_listed("set-fc-* set-mark set-tos", action) => {
                line.todo(action, "tidegate does not mark packets; let the firewall do that if routing or priorities depend on it");
            }
            "accept" | "allow" => {
                line.carry(0..at + 1);
                for alternative in alternatives {
                    self.accept(alternative);
                }
            }
            _ if is_listed(REFUSALS, action) => {
                // The arguments only describe the response.
                line.carry_all();
                self.found.refusals.push((self.stage, line));
                for alternative in alternatives {
                    self.refuse(line, action, alternative);
                }
            }
            _ if is_listed("expect-proxy track-sc*", action) && !self.may_copy_undecided() => {}
            "expect-proxy" if line.word(at + 1) == "layer4" => {
                if let Some(addresses) = self.by_address(alternatives) {
                    self.found.access.other_files.extend_from_slice(&addresses.files);
                    let from = self.found.access.undecided.to_set().within(&addresses.set);
                    line.carry(0..at + 2);
                    let known = self.found.balancers.take().unwrap_or_default();
                    self.found.balancers = Some(IpRangeSet::union([&known, &from]));
                }
            }
            _ if action.starts_with("track-sc") => {
                let addresses =
                    self.by_address(alternatives).map(|found| self.found.access.add_limit(found));
                let words = line.words.get(at..condition::start(line)).unwrap_or_default();
                // A `track-sc` rule refuses nobody by itself. Each limit that depends on it checks
                // whether it can be converted.
                line.carry_all();
                self.found.limits.track(words, self.proxy.name(), self.stage, addresses);
            }
            "set-header" | "add-header" | "del-header" | "replace-header" => {
                self.change_header(line, at, alternatives);
            }
            _ => line.close(action, "has no counterpart, and may decide which clients are served"),
        }
    }

    /// Counts a copy of the addresses that reach a rule. `false`: the import fails for its size.
    fn may_copy_undecided(&self) -> bool {
        self.copied_ranges.allow(self.found.access.undecided.len())
    }

    fn change_header(&mut self, line: &Line<'_>, at: usize, alternatives: &[Alternative]) {
        let (action, name) = (line.word(at), line.word(at + 1).to_ascii_lowercase());
        let is_for_all =
            alternatives.iter().any(|one| one.tests.is_empty() && one.addresses.is_unconditional())
                && !self.has_accepted
                && self.exception.is_none();
        let withholds = is_for_all && is_listed("del-header set-header", action);
        if is_listed("x-forwarded-* x-real-ip", &name) {
            line.ignore();
        } else if !withholds && ACCESS_HEADERS.contains(&&*name) {
            line.close(action, CHANGED_ACCESS_HEADER);
        } else if action == "del-header" && ACCESS_HEADERS.contains(&&*name) {
            line.carry_all();
        } else if !is_listed("upgrade connection", &name) {
            line.todo(action, CHANGED_HEADER);
        }
        if withholds {
            self.found.withheld_headers.push(name);
        }
    }

    /// Records a rule that no client reaches today, but will when an allowlist grows.
    fn keep_for_later(&mut self, action: &str, alternatives: &[Alternative]) {
        let verdict = match action {
            "accept" | "allow" => Some(AccessVerdict::Accept),
            _ if is_listed(REFUSALS, action) => Some(AccessVerdict::Refuse),
            _ if is_listed(NO_EFFECT, action) => return,
            _ => None,
        };
        let access = &mut self.found.access;
        for alternative in alternatives {
            match verdict.filter(|_| alternative.tests.is_empty()) {
                _ if access.unnamed.is_empty() => {}
                Some(verdict) => drop(access.add(verdict, alternative.addresses.clone())),
                None => access.has_dormant_rule = true,
            }
        }
    }

    /// The addresses of a rule's condition. `None` if its effect depends on more than the address.
    fn by_address<'c>(&self, alternatives: &'c [Alternative]) -> Option<&'c AddressMatch> {
        match alternatives {
            [one] if one.tests.is_empty() && self.exception.is_none() => Some(&one.addresses),
            _ => None,
        }
    }

    fn accept(&mut self, alternative: &Alternative) {
        if alternative.tests.is_empty() {
            // An empty list makes no exception today, but will when it grows.
            self.has_accepted |= !alternative.addresses.files.is_empty();
            self.has_accepted |=
                self.found.access.add(AccessVerdict::Accept, alternative.addresses.clone());
        } else {
            self.exception = Some(alternative.describe());
        }
    }

    fn refuse(&mut self, line: &'a Line<'a>, action: &str, alternative: &Alternative) {
        let close = |by: &str| {
            line.note(NoteLevel::Closes, action, format!("tidegate cannot refuse clients by {by}"));
        };
        if let Some(exception) = &self.exception {
            return close(&format!("a rule with an earlier exception for {exception}"));
        }
        match &*alternative.tests {
            [] => {
                self.found.access.add(AccessVerdict::Refuse, alternative.addresses.clone());
            }
            [(AclTest::Above(_), true)] if !self.may_copy_undecided() => {}
            [(AclTest::Above(test), true)] => {
                let addresses = self.found.access.add_limit(&alternative.addresses);
                self.found.limits.add(line, test, self.proxy.name(), self.stage, addresses);
            }
            [(AclTest::Field("client_id", patterns), true)]
                if alternative.addresses.is_unconditional() =>
            {
                if self.has_accepted {
                    return close("client_id with an earlier exception for some addresses");
                }
                let patterns = patterns.iter().map(|pattern| pattern.as_str().into());
                self.found.settings.append("mqtt.deny.client_ids", patterns.collect());
            }
            _ => close(&alternative.describe()),
        }
    }
}
