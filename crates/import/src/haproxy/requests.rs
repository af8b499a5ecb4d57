//! `tcp-request` and `http-request`: access rules, and limits for each source.

use super::Port;
use super::condition::{self, AclTest, Counter, Term};
use super::fact::{self, Fact};
use super::proxy::Proxy;
use super::section::HaproxyLine;
use crate::access::{self, AccessRules, AccessVerdict, AddressMatch};
use crate::note::{Notes, SourcePos};
use crate::sources::FileAccess;
use crate::time;
use crate::value::{TomlTable, TomlValue};
use std::collections::BTreeMap;

/// Default of `preface_timeout` in milliseconds.
const PREFACE_TIMEOUT: u64 = 10_000;

/// What the rules of a section mean for one of its ports.
#[derive(Default)]
pub(super) struct RequestRules {
    pub(super) access: AccessRules,
    pub(super) settings: TomlTable,
    /// A rule needs the CONNECT.
    pub(super) reads_connect: bool,
    pub(super) notes: Notes,
}

/// Rules of one kind: for connections, sessions, contents, or HTTP. An accepting rule only skips the rules of its own kind.
#[derive(Default)]
struct RuleSet {
    access: AccessRules,
    /// Accepted addresses, to which later rules do not apply.
    accepted: Vec<AddressMatch>,
    /// Facts that hold for all clients that reach later rules, because the others were accepted.
    rest: Vec<Fact>,
    /// All clients are accepted, so no further rule is read.
    is_closed: bool,
}

struct Reader<'a, 's> {
    port: Port<'a, 's>,
    files: &'a dyn FileAccess,
    sets: BTreeMap<&'s str, RuleSet>,
    /// Limits for each source, with the addresses that they do not apply to.
    limits: Vec<(SourcePos, Vec<AddressMatch>)>,
    found: RequestRules,
}

pub(super) fn read(port: Port<'_, '_>, files: &dyn FileAccess) -> RequestRules {
    let (sets, limits, found) = (BTreeMap::new(), Vec::new(), RequestRules::default());
    let mut reader = Reader { port, files, sets, limits, found };
    for line in port.proxy.requests() {
        reader.line(line);
    }
    reader.finish()
}

/// Reports the rules of a backend, which would apply to only some clients of a listener.
pub(super) fn of_backend(proxy: &Proxy<'_>, notes: &mut Notes) {
    let pos = proxy.section.pos;
    // Inherited ones are read with the frontend.
    for line in proxy.requests().filter(|line| line.pos > pos) {
        let action = action(line);
        if is_refusal(action) || is_response(action) {
            let text =
                "rules of a backend are not converted: clients that they keep out are served now";
            notes.todo(line.pos, action, text);
        }
    }
}

/// Removes terms whose result is constant for a port. `None`: the condition can never hold.
pub(super) fn without_constant_terms(terms: &[Term], port: Port<'_, '_>) -> Option<Vec<Term>> {
    let mut left = Vec::new();
    for term in terms {
        let holds = match &*term.tests {
            [AclTest::Always(holds)] => Some(*holds),
            [AclTest::Port(ports)] => port.number().map(|port| ports.contains(&port)),
            [AclTest::TerminatedTls] => Some(port.bind.has_tls()),
            _ => None,
        };
        match holds {
            Some(holds) if holds == term.is_negated => return None,
            Some(_) => {}
            None => left.push(term.clone()),
        }
    }
    Some(left)
}

/// Index of the action: `tcp-request connection reject`, `http-request deny`, `redirect`.
fn action_at(line: &HaproxyLine) -> usize {
    match line.word(0) {
        "tcp-request" => 2,
        "http-request" => 1,
        _ => 0,
    }
}

fn action(line: &HaproxyLine) -> &str {
    line.word(action_at(line)).split('(').next().unwrap_or_default()
}

fn is_refusal(action: &str) -> bool {
    ["reject", "deny", "tarpit", "silent-drop"].contains(&action)
}

/// HAProxy responds itself, so that no broker gets the request.
fn is_response(action: &str) -> bool {
    ["auth", "redirect", "return"].contains(&action)
}

/// The kind of a rule. Rules of one kind are evaluated in sequence.
fn kind(line: &HaproxyLine) -> &str {
    if line.word(0) == "tcp-request" { line.word(1) } else { "http-request" }
}

impl<'s> Reader<'_, 's> {
    fn line(&mut self, line: &'s HaproxyLine) {
        if line.word(1) == "inspect-delay" {
            let time = time::haproxy(line.word(2)).filter(|time| *time != PREFACE_TIMEOUT);
            return self.found.settings.set_time("preface_timeout", time);
        }
        let action = action(line);
        let words = line.from(action_at(line) + 1);
        let condition = condition::condition(words, &self.port.proxy.acls, self.files);
        let alternatives =
            condition.iter().filter_map(|terms| without_constant_terms(terms, self.port));
        let alternatives: Vec<_> = alternatives.collect();
        match action {
            "accept" | "allow" => self.each(line, &alternatives, Self::accept),
            "expect-proxy" => self.expect_proxy(line, &alternatives),
            _ if is_refusal(action) => self.each(line, &alternatives, Self::refuse),
            _ if is_response(action) => {
                if !alternatives.is_empty() {
                    let text = "has no counterpart: clients that it keeps out are served now";
                    self.found.notes.todo(line.pos, action, text);
                }
            }
            _ if action.starts_with("track-sc") => self.prefix(line),
            // These only affect other rules, which are reported at their own lines.
            _ if action.starts_with("set-var") || action.starts_with("sc-") => {
                self.found.reads_connect |=
                    line.words.iter().any(|word| word.contains("mqtt_field_value"));
            }
            "normalize-uri" | "set-path" | "replace-path" | "set-pathq" | "replace-pathq"
            | "set-query" | "set-uri" | "replace-uri" => {
                let text = "brokers get one path for all clients: ws.path of the pool";
                self.found.notes.todo(line.pos, action, text);
            }
            "capture" | "unset-var" | "set-header" | "add-header" | "del-header"
            | "set-log-level" | "set-nice" | "set-tos" | "set-mark" | "set-fc-mark"
            | "set-fc-tos" | "replace-header" | "wait-for-body" | "cache-use" => {}
            _ => self.found.notes.todo(line.pos, action, "has no counterpart"),
        }
    }

    /// Calls a function with each combination of facts for which a rule holds.
    fn each(
        &mut self,
        line: &'s HaproxyLine,
        alternatives: &[Vec<Term>],
        decide: impl Fn(&mut Self, &'s HaproxyLine, &[Fact]),
    ) {
        for terms in alternatives {
            let too_many = || {
                let test = AclTest::Other("a condition with many alternatives".to_owned());
                vec![vec![Fact { is_negated: false, test }]]
            };
            for facts in fact::facts(terms).unwrap_or_else(too_many) {
                if !self.sets.entry(kind(line)).or_default().is_closed {
                    decide(self, line, &facts);
                }
            }
        }
    }

    fn accept(&mut self, line: &'s HaproxyLine, facts: &[Fact]) {
        self.found.reads_connect |= facts.iter().any(|fact| fact.test == AclTest::ValidMqtt);
        let set = self.sets.entry(kind(line)).or_default();
        match facts {
            [] => set.is_closed = true,
            [Fact { is_negated, test: AclTest::Source(addresses) }] => {
                let addresses = addresses.negated_if(*is_negated);
                set.access.push((AccessVerdict::Accept, addresses.clone()));
                set.accepted.push(addresses);
            }
            [fact] => set.rest.push(fact.negated()),
            facts => {
                let test = AclTest::Other(format!("({})", describe_all(facts)));
                set.rest.push(Fact { is_negated: true, test });
            }
        }
    }

    /// A rule without an exact equivalent becomes a comment, never a rule that refuses more clients.
    fn refuse(&mut self, line: &'s HaproxyLine, facts: &[Fact]) {
        let set = self.sets.entry(kind(line)).or_default();
        let (mut from, mut others) = (Vec::new(), Vec::new());
        for fact in facts.iter().chain(&set.rest) {
            match &fact.test {
                AclTest::Source(addresses) => from.push(addresses.negated_if(fact.is_negated)),
                _ => others.push(fact.clone()),
            }
        }
        let accepted = set.accepted.clone();
        let is_done = match &*others {
            [] => self.refuse_addresses(line, &from),
            [fact] => self.refuse_others(line, fact, &from, &accepted),
            _ => false,
        };
        if !is_done {
            let source = |addresses| Fact { is_negated: true, test: AclTest::Source(addresses) };
            let from = from.into_iter().map(|addresses| source(addresses).negated());
            let all = others.into_iter().chain(from).chain(accepted.into_iter().map(source));
            let all = describe_all(&all.collect::<Vec<_>>());
            let text = format!("has no counterpart: clients are served now if {all}");
            let keyword = format!("{} {}", line.word(1), line.word(2));
            let keyword = if line.word(0) == "tcp-request" { &*keyword } else { line.word(1) };
            self.found.notes.todo(line.pos, keyword, text);
        }
    }

    /// Refuses clients that have all of these addresses. `false` if a file cannot be read.
    fn refuse_addresses(&mut self, line: &'s HaproxyLine, from: &[AddressMatch]) -> bool {
        let Ok(refused) = access::intersection(from, self.files) else {
            return false;
        };
        if let (true, Some(file)) =
            (from.len() > 1, from.iter().flat_map(|addresses| &addresses.files).next())
        {
            let text = format!("with the addresses that {file} has now; later ones are missing");
            self.found.notes.explain(line.pos, action(line), text);
        }
        self.sets.entry(kind(line)).or_default().access.push((AccessVerdict::Refuse, refused));
        true
    }

    /// Refuses clients by something other than their address. `false` if tidegate has no such rule.
    fn refuse_others(
        &mut self,
        line: &'s HaproxyLine,
        fact: &Fact,
        from: &[AddressMatch],
        accepted: &[AddressMatch],
    ) -> bool {
        let is_for_all = from.is_empty() && accepted.is_empty();
        match (&fact.test, fact.is_negated) {
            (AclTest::Above { counter, table, count }, false) => {
                // `reject if TOO_MANY !OFFICE`
                if !from.iter().all(|addresses| addresses.is_negated)
                    || !self.limit(line, *counter, table.as_deref(), *count)
                {
                    return false;
                }
                let exempt = from.iter().map(|addresses| addresses.negated_if(true));
                self.limits.push((line.pos, accepted.iter().cloned().chain(exempt).collect()));
            }
            // A listener for MQTT or TLS refuses everything else.
            (AclTest::ValidMqtt | AclTest::Tls, true) => {
                self.found.reads_connect |= fact.test == AclTest::ValidMqtt;
                if !is_for_all {
                    let text = "other protocols are refused from all addresses, without exceptions";
                    self.found.notes.todo(line.pos, action(line), text);
                }
            }
            // A WebSocket listener has one path.
            (AclTest::Path(_) | AclTest::WebSocket, true) => {}
            (AclTest::Field("client_id", texts), false) if is_for_all => {
                self.found.reads_connect = true;
                self.deny_client_ids(&texts.patterns);
                if texts.ignores_case {
                    let text = "upper and lower case differ in mqtt.deny: client ids in another case than here are served now";
                    self.found.notes.todo(line.pos, "case", text);
                }
            }
            _ => return false,
        }
        true
    }

    fn deny_client_ids(&mut self, patterns: &[String]) {
        let settings = &mut self.found.settings;
        let (empty, others): (Vec<_>, Vec<_>) = patterns.iter().partition(|text| text.is_empty());
        if !empty.is_empty() {
            settings.set("mqtt.deny.empty_client_id", true);
        }
        let others = others.into_iter().map(|pattern| pattern.as_str().into());
        settings.append("mqtt.deny.client_ids", others.collect());
    }

    /// Joins the rules by address of all kinds.
    fn finish(mut self) -> RequestRules {
        let mut mixed = Vec::new();
        for (kind, set) in std::mem::take(&mut self.sets) {
            let mut access = set.access;
            // Rules after the last refusal have no effect.
            let last = access.iter().rposition(|(verdict, _)| *verdict == AccessVerdict::Refuse);
            access.truncate(last.map_or(0, |last| last + 1));
            if access.iter().all(|(verdict, _)| *verdict == AccessVerdict::Refuse) {
                // These apply even to clients that a rule of another kind accepts.
                self.found.access.splice(0..0, access);
            } else {
                mixed.push((kind, access));
            }
        }
        if let [_, (kind, _), ..] = &*mixed {
            let text = "there are two lists of rules, and tidegate has one: some addresses that the second one refuses are served now";
            self.found.notes.todo(self.port.proxy.section.pos, kind, text);
        }
        self.found.access.extend(mixed.into_iter().flat_map(|(_, access)| access));
        self.exempt();
        self.found
    }

    /// Adds the addresses without limits. `allow_file` exempts them from all limits.
    fn exempt(&mut self) {
        let Some((_, first)) = self.limits.first() else {
            return;
        };
        let is_common =
            |wanted: &&AddressMatch| self.limits.iter().all(|(_, all)| all.contains(wanted));
        let mut common: Vec<_> = first.iter().filter(is_common).cloned().collect();
        for (pos, _) in
            self.limits.iter().filter(|(_, all)| all.iter().any(|a| !common.contains(a)))
        {
            let text = "an address is exempt from all limits or from none: those that only some limits except are limited now";
            self.found.notes.todo(*pos, "reject", text);
        }
        for (verdict, addresses) in &mut self.found.access {
            if *verdict == AccessVerdict::Accept && common.contains(addresses) {
                *verdict = AccessVerdict::Exempt;
                common.retain(|known| known != addresses);
            }
        }
        self.found
            .access
            .extend(common.into_iter().map(|addresses| (AccessVerdict::Exempt, addresses)));
    }

    /// `conn_rate` and `conn_cur` of a source.
    fn limit(
        &mut self,
        line: &HaproxyLine,
        counter: Counter,
        table: Option<&str>,
        count: u64,
    ) -> bool {
        if counter == Counter::Current {
            self.found.settings.set("source.concurrent", count.max(1));
            return true;
        }
        let tracked = self.port.proxy.requests().find_map(|line| {
            let at = line.words.iter().position(|word| word == "table")?;
            line.words.get(at + 1).map(String::as_str)
        });
        let name = table.or(tracked).unwrap_or(&self.port.proxy.section.name);
        let period = self.port.context.tables.get(name).and_then(|table| {
            let words = table.words.join(" ");
            let (_, rest) =
                words.split_once("conn_rate(").or_else(|| words.split_once("sess_rate("))?;
            time::haproxy(rest.split(')').next()?)
        });
        let Some(period) = period.filter(|period| *period > 0) else {
            return false;
        };
        // Thousandths, which is the smallest rate.
        let rate = count.max(1).saturating_mul(1_000_000).div_ceil(period);
        let decimals = format!("{}.{:03}", rate / 1000, rate % 1000);
        let decimals = decimals.trim_end_matches('0').trim_end_matches('.');
        self.found
            .settings
            .set("source.connects_per_second", TomlValue::Number(decimals.to_owned()));
        if period > 1000 {
            let text = format!(
                "HAProxy allows {count} connections at once in {}; tidegate allows those of one second at once",
                time::format(period)
            );
            self.found.notes.explain(line.pos, "conn_rate", text);
        }
        true
    }

    /// `track-sc0 src,ipmask(24,64)` counts networks and not addresses.
    fn prefix(&mut self, line: &HaproxyLine) {
        let Some(mask) = line.words.iter().find_map(|word| word.split_once("ipmask(")) else {
            return;
        };
        let numbers = mask.1.trim_end_matches(')').split(',');
        for (key, number) in ["source.prefix_v4", "source.prefix_v6"].into_iter().zip(numbers) {
            if let Ok(prefix) = number.trim().parse::<u64>() {
                self.found.settings.set(key, prefix);
            }
        }
    }

    fn expect_proxy(&mut self, line: &HaproxyLine, alternatives: &[Vec<Term>]) {
        let mut from = Vec::new();
        for terms in alternatives {
            match &**terms {
                [] => from.extend(["0.0.0.0/0", "::/0"].map(str::to_owned)),
                [Term { is_negated: false, tests }] => {
                    for test in tests {
                        if let AclTest::Source(addresses) = test {
                            from.extend(addresses.networks.iter().map(ToString::to_string));
                        }
                    }
                }
                _ => {}
            }
        }
        if from.is_empty() {
            let text = "write the addresses of the balancers that send a PROXY header into accept_proxy.from";
            self.found.notes.todo(line.pos, "expect-proxy", text);
        } else {
            self.found.settings.set("accept_proxy.from", from);
        }
    }
}

/// Facts that all hold, for a comment.
fn describe_all(facts: &[Fact]) -> String {
    facts.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use crate::sources::tests::FakeFolder;

    /// Address lists and settings of a listener with these rules, and the number of TODO comments.
    fn converted(rules: &str) -> (String, usize) {
        let rules = rules.replace("; ", "\n tcp-request ");
        let text = format!(
            "listen mqtt
 bind :1883
 stick-table type ip size 1k store conn_rate(1s),conn_cur
 acl lan src 10.0.0.0/8
 acl lan src 192.168.0.0/16
 acl bad src 10.1.0.0/16 203.0.113.0/24
 acl root req.payload(0,0),mqtt_field_value(connect,client_identifier) root
 acl fast src_conn_rate gt 9
 acl many src_conn_cur gt 9
 tcp-request {rules}
 balance leastconn
 server a 10.0.0.1:1883
"
        );
        let imported =
            crate::import(&["haproxy.cfg".to_owned()], &FakeFolder(&[("haproxy.cfg", &text)]));
        let imported = imported.unwrap();
        let lists = imported.lists.iter().map(|list| {
            let name = list.name.trim_start_matches("mqtt.").trim_end_matches(".cidr");
            let lines = list.text.lines().filter(|line| !line.starts_with('#'));
            format!("{name} {}", lines.collect::<Vec<_>>().join(" "))
        });
        let settings = imported.text.lines().filter(|line| {
            ["mqtt = ", "source = "].iter().any(|beginning| line.starts_with(beginning))
        });
        let found: Vec<_> = lists.chain(settings.map(str::to_owned)).collect();
        (found.join("; "), imported.todos)
    }

    #[test]
    fn no_rule_refuses_more_clients_than_before() {
        let root = r#"mqtt = { deny = { client_ids = ["root"] } }"#;
        let fast = "source = { connects_per_second = 9 }";
        for (rules, expected, todos) in [
            ("content reject if root", root, 0),
            ("content reject if root !lan", "", 1),
            ("content reject if root lan", "", 1),
            ("content accept if lan; content reject if root", "", 1),
            ("connection accept if lan; content reject if root", root, 0),
            ("content accept; content reject if root", "", 0),
            ("content accept if root; content reject", "", 1),
            ("content accept if { req.payload(0,0),mqtt_is_valid }; content reject", "", 0),
            ("connection reject if bad", "deny 10.1.0.0/16 203.0.113.0/24", 0),
            ("connection reject if bad !lan", "deny 203.0.113.0/24", 0),
            ("connection reject if bad lan", "deny 10.1.0.0/16", 0),
            (
                "connection reject if !lan",
                "allow 10.0.0.0/8 192.168.0.0/16; deny 0.0.0.0/0 ::/0",
                0,
            ),
            (
                "connection accept if lan; connection reject if bad",
                "allow 10.0.0.0/8 192.168.0.0/16; deny 10.1.0.0/16 203.0.113.0/24",
                0,
            ),
            // An accepted connection still has to pass the content rules.
            (
                "connection accept if lan; content reject if bad",
                "deny 10.1.0.0/16 203.0.113.0/24",
                0,
            ),
            (
                "connection reject if fast !lan",
                &format!("allow 10.0.0.0/8 192.168.0.0/16; {fast}"),
                0,
            ),
            (
                "connection reject if bad; connection reject if fast !lan",
                &format!(
                    "allow 10.0.0.0/16 10.2.0.0/15 10.4.0.0/14 10.8.0.0/13 10.16.0.0/12 10.32.0.0/11 \
                     10.64.0.0/10 10.128.0.0/9 192.168.0.0/16; deny 10.1.0.0/16 203.0.113.0/24; {fast}"
                ),
                0,
            ),
            ("connection reject if fast lan", "", 1),
            (
                "connection reject if fast !lan; connection reject if many",
                "source = { connects_per_second = 9, concurrent = 9 }",
                1,
            ),
        ] {
            assert_eq!(converted(rules), (expected.to_owned(), todos), "{rules}");
        }
    }
}
