//! ACLs and the conditions that are made of them (HAProxy's manual, section 7).

use crate::access::{AddressMatch, network_of_line};
use crate::sources::FileAccess;
use std::collections::HashMap;

const PATTERNS_MAX: usize = 10_000;

/// The test of an ACL, as far as tidegate can use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AclTest {
    Always(bool),
    Source(AddressMatch),
    /// The server name in the `ClientHello` of TLS passthrough.
    PassthroughSni(Vec<String>),
    /// A field by its key in `rules`: `client_id`, `username`, `cn`, `sni`.
    Field(&'static str, Globs),
    /// TLS at all, or enough data to decide about it.
    Tls,
    /// TLS is terminated at this port.
    TerminatedTls,
    ValidMqtt,
    /// A source has more than `count` connections, concurrently or within the period of its stick table.
    Above {
        counter: Counter,
        table: Option<String>,
        count: u64,
    },
    /// A backend has fewer than `count` usable servers.
    ServersBelow {
        backend: String,
        count: u64,
    },
    Percent(u64),
    Port(Vec<u16>),
    WebSocket,
    Path(Globs),
    Other(String),
}

/// Patterns with `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Globs {
    pub(super) patterns: Vec<String>,
    /// `-i`: HAProxy ignores case, which tidegate never does.
    pub(super) ignores_case: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counter {
    Rate,
    Current,
}

/// Holds if any of the tests matches or, if negated, if none does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Term {
    pub(super) is_negated: bool,
    pub(super) tests: Vec<AclTest>,
}

/// Joins tests of one kind: ACLs with the same name are often one list in several lines.
fn joined(tests: Vec<AclTest>) -> Vec<AclTest> {
    let mut joined: Vec<AclTest> = Vec::new();
    for test in tests {
        let is_done = joined.iter_mut().any(|known| match (known, &test) {
            (AclTest::Source(known), AclTest::Source(more))
                if !known.is_negated && !more.is_negated =>
            {
                known.networks.extend(&more.networks);
                known.files.extend(more.files.iter().cloned());
                true
            }
            (AclTest::Field(key, known), AclTest::Field(same, more)) if key == same => {
                known.add(more)
            }
            (AclTest::Path(known), AclTest::Path(more)) => known.add(more),
            (AclTest::PassthroughSni(known), AclTest::PassthroughSni(more)) => {
                known.extend(more.iter().cloned());
                true
            }
            (AclTest::Port(known), AclTest::Port(more)) => {
                known.extend(more);
                true
            }
            _ => false,
        });
        if !is_done {
            joined.push(test);
        }
    }
    joined
}

impl Globs {
    /// Appends the patterns of `more`. Returns `false` if they differ in case sensitivity.
    fn add(&mut self, more: &Self) -> bool {
        let is_same = self.ignores_case == more.ignores_case;
        if is_same {
            self.patterns.extend(more.patterns.iter().cloned());
        }
        is_same
    }
}

/// Alternatives (OR), each of which needs all of its terms (AND).
pub(super) type Condition = Vec<Vec<Term>>;

/// ACLs by name. ACLs with the same name are alternatives.
pub(super) type Acls = HashMap<String, Vec<AclTest>>;

/// Reads what follows `if` or `unless`. Without either, it always holds.
pub(super) fn condition(words: &[String], acls: &Acls, files: &dyn FileAccess) -> Condition {
    let always = || vec![Vec::new()];
    let Some(at) = words.iter().position(|word| word == "if" || word == "unless") else {
        return always();
    };
    let is_unless = words.get(at).is_some_and(|word| word == "unless");
    let mut condition = always();
    let mut is_negated = false;
    let mut rest = words.get(at + 1..).unwrap_or_default();
    while let Some((word, after)) = rest.split_first() {
        rest = after;
        let mut name = word.as_str();
        if name == "or" || name == "||" {
            condition.push(Vec::new());
            continue;
        }
        while let Some(positive) = name.strip_prefix('!') {
            is_negated = !is_negated;
            name = positive;
        }
        if name.is_empty() {
            continue;
        }
        let tests = if name == "{" {
            let end = rest.iter().position(|word| word == "}").unwrap_or(rest.len());
            let (inner, after) = rest.split_at(end);
            rest = after.get(1..).unwrap_or_default();
            vec![test(inner, files)]
        } else {
            acls.get(name).cloned().map_or_else(|| vec![predefined(name)], joined)
        };
        if let Some(terms) = condition.last_mut() {
            terms.push(Term { is_negated: std::mem::take(&mut is_negated), tests });
        }
    }
    if is_unless { negated(condition) } else { condition }
}

/// Not (a and b) is (not a) or (not b).
fn negated(condition: Condition) -> Condition {
    let flip = |mut term: Term| {
        term.is_negated = !term.is_negated;
        term
    };
    if let [_] = &*condition {
        return condition.into_iter().flatten().map(|term| vec![flip(term)]).collect();
    }
    if condition.iter().all(|terms| terms.len() == 1) {
        return vec![condition.into_iter().flatten().map(flip).collect()];
    }
    let other = AclTest::Other("a combination of conditions".to_owned());
    vec![vec![Term { is_negated: false, tests: vec![other] }]]
}

fn predefined(name: &str) -> AclTest {
    match name {
        "TRUE" | "WAIT_END" | "REQ_CONTENT" => AclTest::Always(true),
        "FALSE" => AclTest::Always(false),
        "LOCALHOST" => {
            let networks = ["127.0.0.0/8", "::1"].into_iter().filter_map(|text| text.parse().ok());
            AclTest::Source(AddressMatch {
                networks: networks.collect(),
                ..AddressMatch::default()
            })
        }
        name => AclTest::Other(name.to_owned()),
    }
}

/// A sample expression and what follows it: one word, although there may be spaces after its commas.
pub(super) fn expression(words: &[String]) -> (String, &[String]) {
    let mut text = String::new();
    let mut rest = words;
    while let Some((word, after)) = rest.split_first() {
        text.push_str(word);
        rest = after;
        let is_open = text.matches('(').count() > text.matches(')').count();
        let continues = rest.first().is_some_and(|next| next.starts_with(','));
        if !is_open && !text.ends_with(',') && !continues {
            break;
        }
    }
    (text, rest)
}

/// How patterns are compared.
#[derive(Default)]
struct Patterns {
    method: Option<String>,
    texts: Vec<String>,
    files: Vec<String>,
    ignores_case: bool,
}

impl Patterns {
    fn read(mut words: &[String]) -> Self {
        let mut patterns = Self::default();
        while let Some((word, rest)) = words.split_first() {
            words = rest;
            match &**word {
                "-i" => patterns.ignores_case = true,
                "-n" | "-u" | "-M" => {}
                "-m" | "-f" => {
                    if let Some((value, rest)) = words.split_first() {
                        words = rest;
                        match &**word {
                            "-m" => patterns.method = Some(value.clone()),
                            _ => patterns.files.push(value.clone()),
                        }
                    }
                }
                "--" => {
                    patterns.texts.extend(words.iter().cloned());
                    break;
                }
                text => patterns.texts.push(text.to_owned()),
            }
        }
        patterns
    }

    /// Converts to patterns with `*`. `None` if the result would be inexact or incomplete.
    fn globs(&self, suffix: &str, files: &dyn FileAccess) -> Option<Globs> {
        let mut texts = self.texts.clone();
        for file in &self.files {
            let text = files.read(file).ok()?;
            let lines = text.lines().map(str::trim);
            let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
            texts.extend(lines.take(PATTERNS_MAX + 1).map(str::to_owned));
        }
        if texts.is_empty() || texts.len() > PATTERNS_MAX {
            return None;
        }
        let has_letters =
            texts.iter().any(|text| text.bytes().any(|byte| byte.is_ascii_alphabetic()));
        let glob = |text: String| match self.method.as_deref().unwrap_or(suffix) {
            // These are wildcards in tidegate, but literal in HAProxy.
            _ if text.contains(['*', '?']) => None,
            "" | "str" => Some(text),
            "beg" => Some(format!("{text}*")),
            "end" => Some(format!("*{text}")),
            "sub" => Some(format!("*{text}*")),
            _ => None,
        };
        let patterns = texts.into_iter().map(glob).collect::<Option<_>>()?;
        Some(Globs { patterns, ignores_case: self.ignores_case && has_letters })
    }

    /// The number that a count has to exceed: `gt 5`, `ge 6`.
    fn above(&self) -> Option<u64> {
        let number = self.texts.get(1)?.parse::<u64>().ok()?;
        match &**self.texts.first()? {
            "gt" => Some(number),
            "ge" => number.checked_sub(1),
            _ => None,
        }
    }

    /// The number that a count has to stay below: `lt 2`, `le 1`, `eq 0`, `0`.
    fn below(&self) -> Option<u64> {
        let number = |index: usize| self.texts.get(index)?.parse::<u64>().ok();
        match &**self.texts.first()? {
            "lt" => number(1),
            "le" => number(1)?.checked_add(1),
            "eq" if number(1) == Some(0) => Some(1),
            "0" => Some(1),
            _ => None,
        }
    }
}

/// The definition of an ACL without its name, or the words between braces.
pub(super) fn test(words: &[String], files: &dyn FileAccess) -> AclTest {
    let (text, rest) = expression(words);
    known_test(&text, Patterns::read(rest), files).unwrap_or(AclTest::Other(text))
}

fn known_test(text: &str, mut patterns: Patterns, files: &dyn FileAccess) -> Option<AclTest> {
    let (fetch, converters) = first_part(text);
    let (name, argument) = fetch.split_once('(').unwrap_or((fetch, ""));
    let argument = argument.trim_end_matches(')');
    if text.contains("mqtt_is_valid") {
        return Some(AclTest::ValidMqtt);
    }
    let field = mqtt_field(converters);
    let after = match field {
        Some(_) => {
            converters.split_once("mqtt_field_value(")?.1.split_once(')').unwrap_or_default().1
        }
        None => converters,
    };
    match after.trim_start_matches(',') {
        "" => {}
        "lower" | "upper" => patterns.ignores_case = true,
        _ => return None,
    }
    if let Some(key) = field {
        return Some(AclTest::Field(key, patterns.globs("", files)?));
    }
    if let Some(counter) = counter(name) {
        let is_table = |part: &&str| part.parse::<u8>().is_err() && !part.is_empty();
        let table = argument.split(',').rfind(is_table).map(|table| table.trim().to_owned());
        return Some(AclTest::Above { counter, table, count: patterns.above()? });
    }
    // `hdr_beg(host)` is another way to write `hdr(host) -m beg`.
    let suffixes = ["beg", "end", "sub", "reg", "dom", "dir"];
    let split = name.rsplit_once('_').filter(|(_, suffix)| suffixes.contains(suffix));
    let (name, suffix) = split.unwrap_or((name, ""));
    let globs = || patterns.globs(suffix, files);
    Some(match name {
        "src" if converters.is_empty() => AclTest::Source(source(&patterns)?),
        "req.ssl_sni" | "req_ssl_sni" => AclTest::PassthroughSni(globs()?.patterns),
        // Case never matters in server names.
        "ssl_fc_sni" => AclTest::Field("sni", Globs { ignores_case: false, ..globs()? }),
        "ssl_c_s_dn" if argument == "CN" => AclTest::Field("cn", globs()?),
        "req.ssl_hello_type" | "req_ssl_hello_type" | "req.ssl_ver" | "req_ssl_ver" => AclTest::Tls,
        "ssl_fc" => AclTest::TerminatedTls,
        "nbsrv" => AclTest::ServersBelow { backend: argument.to_owned(), count: patterns.below()? },
        "rand" => AclTest::Percent(percent(argument, &patterns)?),
        "dst_port" => AclTest::Port(ports(&patterns)?),
        "path" | "url" => AclTest::Path(globs()?),
        "hdr" | "req.hdr" | "req.fhdr" => match &*argument.to_ascii_lowercase() {
            "upgrade" | "connection" => AclTest::WebSocket,
            _ => return None,
        },
        "always_true" => AclTest::Always(true),
        "always_false" => AclTest::Always(false),
        _ => return None,
    })
}

/// The expression up to its first comma outside of parentheses, and the rest.
pub(super) fn first_part(text: &str) -> (&str, &str) {
    let mut depth = 0_i32;
    for (at, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => return text.split_at_checked(at).unwrap_or((text, "")),
            _ => {}
        }
    }
    (text, "")
}

/// The key of a field of the CONNECT.
pub(super) fn mqtt_field(text: &str) -> Option<&'static str> {
    let (_, rest) = text.split_once("mqtt_field_value(")?;
    let (packet, rest) = rest.split_once(',')?;
    let field = rest.split(')').next()?.trim();
    match (packet.trim(), field) {
        ("connect", "client_identifier") => Some("client_id"),
        ("connect", "username") => Some("username"),
        _ => None,
    }
}

fn counter(name: &str) -> Option<Counter> {
    let what = name.strip_prefix("src_").or_else(|| {
        let rest = name.strip_prefix("sc")?;
        let rest = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        rest.strip_prefix('_')
    })?;
    match what {
        "conn_rate" | "sess_rate" => Some(Counter::Rate),
        "conn_cur" => Some(Counter::Current),
        _ => None,
    }
}

fn source(patterns: &Patterns) -> Option<AddressMatch> {
    let networks = patterns.texts.iter().map(|text| network_of_line(text));
    Some(AddressMatch {
        networks: networks.collect::<Option<_>>()?,
        files: patterns.files.clone(),
        is_negated: false,
    })
}

fn ports(patterns: &Patterns) -> Option<Vec<u16>> {
    let texts = patterns.texts.iter().filter(|text| *text != "eq");
    texts.map(|text| text.parse().ok()).collect()
}

/// `rand(100) lt 10` holds for 10 %.
fn percent(argument: &str, patterns: &Patterns) -> Option<u64> {
    let of = if argument.is_empty() { 100 } else { argument.parse::<u64>().ok()? };
    let share = patterns.below()?.checked_mul(100)?.checked_div(of)?;
    (1..=100).contains(&share).then_some(share)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::tests::FakeFolder;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn tests_are_known_in_all_their_spellings() {
        let names =
            |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let texts = |texts| Globs { patterns: names(texts), ignores_case: false };
        let any_case = |texts| Globs { patterns: names(texts), ignores_case: true };
        let client_id = "req.payload(0,0),mqtt_field_value(connect,client_identifier)";
        for (text, expected) in [
            ("req.payload(0,0), mqtt_is_valid", AclTest::ValidMqtt),
            (
                "req.payload(0,0), mqtt_field_value(connect, client_identifier) -m beg canary-",
                AclTest::Field("client_id", texts(&["canary-*"])),
            ),
            (
                "req_ssl_sni -i a.example b.example",
                AclTest::PassthroughSni(names(&["a.example", "b.example"])),
            ),
            ("ssl_fc_sni_end .example", AclTest::Field("sni", texts(&["*.example"]))),
            (
                "sc_conn_rate(0,limits) ge 11",
                AclTest::Above {
                    counter: Counter::Rate,
                    table: Some("limits".to_owned()),
                    count: 10,
                },
            ),
            (
                "sc1_conn_cur gt 5",
                AclTest::Above { counter: Counter::Current, table: None, count: 5 },
            ),
            ("nbsrv(emqx) lt 1", AclTest::ServersBelow { backend: "emqx".to_owned(), count: 1 }),
            ("nbsrv(emqx) eq 0", AclTest::ServersBelow { backend: "emqx".to_owned(), count: 1 }),
            ("rand(200) lt 20", AclTest::Percent(10)),
            ("path_beg /mqtt", AclTest::Path(texts(&["/mqtt*"]))),
            ("src_get_gpc0 gt 0", AclTest::Other("src_get_gpc0".to_owned())),
            ("req.ssl_sni -m reg ^a", AclTest::Other("req.ssl_sni".to_owned())),
            (
                &format!("{client_id} -m str -i root"),
                AclTest::Field("client_id", any_case(&["root"])),
            ),
            (
                &format!("{client_id},lower -m beg root"),
                AclTest::Field("client_id", any_case(&["root*"])),
            ),
            (&format!("{client_id} -i 007"), AclTest::Field("client_id", texts(&["007"]))),
            // These cannot be converted without changing the rule.
            (&format!("{client_id} -m sub a*b"), AclTest::Other(client_id.to_owned())),
            (&format!("{client_id} -m found"), AclTest::Other(client_id.to_owned())),
            (
                &format!("{client_id},field(1,-) a"),
                AclTest::Other(format!("{client_id},field(1,-)")),
            ),
            ("ssl_fc_sni -i North.example", AclTest::Field("sni", texts(&["North.example"]))),
        ] {
            assert_eq!(test(&words(text), &FakeFolder(&[])), expected, "{text}");
        }
    }

    #[test]
    fn conditions_are_alternatives_of_terms() {
        let ports = vec![AclTest::Port(vec![1]), AclTest::Port(vec![2])];
        let acls: Acls = [("a", vec![AclTest::Tls]), ("b", vec![AclTest::WebSocket]), ("c", ports)]
            .map(|(name, tests)| (name.to_owned(), tests))
            .into();
        let show = |text: &str| {
            let terms = |terms: Vec<Term>| {
                let term = |term: &Term| {
                    format!("{}{:?}", if term.is_negated { "!" } else { "" }, term.tests)
                };
                terms.iter().map(term).collect::<Vec<_>>().join(" ")
            };
            let condition = condition(&words(text), &acls, &FakeFolder(&[]));
            condition.into_iter().map(terms).collect::<Vec<_>>().join(" | ")
        };
        for (text, expected) in [
            ("", ""),
            ("if a b", "[Tls] [WebSocket]"),
            ("if a !b || ! a", "[Tls] ![WebSocket] | ![Tls]"),
            ("if !{ always_true } or { dst_port 1 }", "![Always(true)] | [Port([1])]"),
            ("unless a", "![Tls]"),
            ("unless a b", "![Tls] | ![WebSocket]"),
            ("unless a or b", "![Tls] ![WebSocket]"),
            ("if !c", "![Port([1, 2])]"),
        ] {
            assert_eq!(show(text), expected, "{text}");
        }
    }
}
