//! The test of one ACL (HAProxy's manual, section 7). A test is known only if all of its words are.

use crate::access::{AddressMatch, MatchOrigin};
use crate::ledger::is_listed;
use crate::ranges::IpRangeSet;
use crate::sources::{FileAccess, read_list};
use std::net::Ipv4Addr;
use tidegate_wire::mqtt::Pattern;
use tidegate_wire::network::{Network, NetworkBounds};

const PATTERNS_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AclTest {
    Always(bool),
    /// Holds as soon as the client has sent something, or when the inspect delay ends.
    HasData,
    Source(AddressMatch),
    /// The server name in a `ClientHello` that is passed through.
    PassthroughSni(Vec<String>),
    /// A key of `rules` with its patterns: `client_id`, `username`, `cn`, `sni`.
    Field(&'static str, Vec<String>),
    ClientHello,
    ValidMqtt,
    TerminatedTls,
    HasCertificate,
    /// The certificate, if there is one, has been verified.
    Verified,
    Above(CounterTest),
    /// This backend has no usable server.
    NoServer(String),
    Percent(u64),
    Port(Vec<u16>),
    /// A test of the request that opens a WebSocket, with its result.
    Upgrade(bool),
    /// Patterns of the path, and whether they are in lower case and stand for both cases.
    Path(Vec<String>, bool),
    /// What the ACL tests, for a comment.
    Unknown(String),
}

/// A source has more than `count` connections, concurrently or within the period of its stick
/// table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CounterTest {
    /// `conn_cur`, `conn_rate` or `sess_rate`.
    pub(super) counter: String,
    /// The N of `scN_`. `None` for `src_`.
    pub(super) tracker: Option<String>,
    pub(super) table: Option<String>,
    pub(super) count: u64,
}

/// A sample expression and what follows it: one word, although there may be spaces after its
/// commas.
pub(super) fn expression(words: &[String]) -> (String, &[String]) {
    let (mut text, mut rest, mut depth) = (String::new(), words, 0_usize);
    while let Some((word, after)) = rest.split_first() {
        text.push_str(word);
        rest = after;
        depth = (depth + word.matches('(').count()).saturating_sub(word.matches(')').count());
        let continues = rest.first().is_some_and(|next| next.starts_with(','));
        if depth == 0 && !text.ends_with(',') && !continues {
            break;
        }
    }
    (text, rest)
}

/// The key of a field of the CONNECT, if the expression begins with one, and the converters after
/// it.
pub(super) fn mqtt_field(text: &str) -> Option<(&'static str, &str)> {
    let rest = after_payload(text)?.strip_prefix("mqtt_field_value(")?;
    let (arguments, converters) = rest.split_once(')')?;
    match &*arguments.to_ascii_lowercase() {
        "connect,client_identifier" => Some(("client_id", converters)),
        "connect,username" => Some(("username", converters)),
        _ => None,
    }
}

fn after_payload(text: &str) -> Option<&str> {
    text.strip_prefix("req.").unwrap_or(text).strip_prefix("payload(0,0),")
}

/// The entries of a file with patterns, or of a map.
pub(super) fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The flags and patterns after an expression.
#[derive(Default)]
struct Patterns<'a> {
    method: Option<&'a str>,
    texts: Vec<&'a str>,
    files: Vec<&'a str>,
    ignores_case: bool,
}

impl<'a> Patterns<'a> {
    fn read(words: &'a [String]) -> Option<Self> {
        let mut patterns = Self::default();
        let mut words = words.iter().map(String::as_str).peekable();
        while let Some(flag) = words.next_if(|word| word.starts_with('-')) {
            match flag {
                "-i" => patterns.ignores_case = true,
                "-n" => {}
                "-m" => patterns.method = Some(words.next()?),
                "-f" => patterns.files.push(words.next()?),
                "--" => break,
                _ => return None,
            }
        }
        patterns.texts.extend(words);
        Some(patterns)
    }

    /// The patterns, if they are in the line and compared as usual.
    fn plain(&self) -> Option<&[&'a str]> {
        let is_usual = self.method.is_none_or(|method| method == "int");
        (is_usual && self.files.is_empty()).then_some(&self.texts)
    }

    /// Converts to patterns with `*`. `None` if the result would be inexact or incomplete.
    fn globs(&self, suffix: &str, files: &dyn FileAccess) -> Option<Vec<String>> {
        let mut texts: Vec<String> = self.texts.iter().map(|text| (*text).to_owned()).collect();
        for file in &self.files {
            texts.extend(
                entries(&read_list(files, file).ok()?).take(PATTERNS_MAX + 1).map(str::to_owned),
            );
        }
        let method = self.method.unwrap_or(suffix);
        let is_usable = (1..=PATTERNS_MAX).contains(&texts.len());
        texts.iter().map(|text| glob(text, method)).collect::<Option<_>>().filter(|_| is_usable)
    }

    /// The number that a count has to exceed: `gt 5`, `ge 6`.
    fn above(&self) -> Option<u64> {
        match self.plain()? {
            ["gt", number] => number.parse().ok(),
            ["ge", number] => number.parse::<u64>().ok()?.checked_sub(1),
            _ => None,
        }
    }

    /// The number that a count has to stay below: `lt 2`, `le 1`, `eq 0`, `0`.
    fn below(&self) -> Option<u64> {
        match self.plain()? {
            ["lt", number] => number.parse().ok(),
            ["le", number] => number.parse::<u64>().ok()?.checked_add(1),
            ["eq", "0"] | ["0"] => Some(1),
            _ => None,
        }
    }

    fn numbers(&self) -> Option<Vec<u16>> {
        let texts = self.plain()?.iter().filter(|text| **text != "eq");
        texts.map(|text| text.parse().ok()).collect()
    }
}

/// A pattern of HAProxy as one of tidegate.
pub(super) fn glob(text: &str, method: &str) -> Option<String> {
    match method {
        // These are wildcards or variables in tidegate, but literal in HAProxy.
        _ if text.is_empty() || text.contains(['*', '?']) || text.contains("${") => None,
        "" | "str" => Some(text.to_owned()),
        "beg" => Some(format!("{text}*")),
        "end" => Some(format!("*{text}")),
        "sub" => Some(format!("*{text}*")),
        _ => None,
    }
}

/// The definition of an ACL without its name, or the words between braces.
pub(super) fn test(words: &[String], files: &dyn FileAccess) -> AclTest {
    let (text, rest) = expression(words);
    let known = Patterns::read(rest).and_then(|patterns| match &*text {
        "src" if patterns.method.is_none_or(|method| method == "ip") => Some(
            source(&patterns, files)
                .map_or_else(|error| AclTest::Unknown(error.to_string()), AclTest::Source),
        ),
        text => text_test(text, &patterns, files).or_else(|| number_test(text, &patterns)),
    });
    known.unwrap_or_else(|| {
        let hint = if text.contains('，') { " (which has full-width commas)" } else { "" };
        AclTest::Unknown(format!("{text}{hint}"))
    })
}

fn text_test(text: &str, patterns: &Patterns<'_>, files: &dyn FileAccess) -> Option<AclTest> {
    let lowered = text.strip_suffix(",lower");
    let fetch = lowered.unwrap_or(text);
    let (name, argument) = match fetch.strip_suffix(')').and_then(|fetch| fetch.split_once('(')) {
        Some((name, argument)) => (name, argument.to_ascii_lowercase()),
        None => (fetch, String::new()),
    };
    // `hdr_beg(host)` is another way to write `hdr(host) -m beg`.
    let split = name.rsplit_once('_').filter(|(_, suffix)| is_listed("beg end sub", suffix));
    let (name, suffix) = split.unwrap_or((name, ""));
    let globs = patterns.globs(suffix, files)?;
    let has = |is_wanted: fn(char) -> bool| globs.iter().any(|glob| glob.contains(is_wanted));
    if lowered.is_some() && !patterns.ignores_case && has(char::is_uppercase) {
        return None;
    }
    let ignores_case = patterns.ignores_case || lowered.is_some();
    let is_exact = !ignores_case || !has(char::is_alphabetic);
    let lower = || globs.iter().map(|glob| glob.to_ascii_lowercase()).collect::<Vec<_>>();
    if let Some((key, "")) = mqtt_field(fetch) {
        let inexact = || AclTest::Unknown(format!("{key} in upper or lower case"));
        return Some(if is_exact { AclTest::Field(key, globs) } else { inexact() });
    }
    let is_in_header = |value: &str| {
        let globs = if ignores_case { lower() } else { globs.clone() };
        // Only a match is a known result. A pattern that does not match this spelling may match a
        // client that sends the header in another case.
        matches_any(&globs, value).then_some(AclTest::Upgrade(true))
    };
    Some(match (name, &*argument) {
        ("req.ssl_sni" | "req_ssl_sni", "") => AclTest::PassthroughSni(globs),
        ("ssl_fc_sni", "") => AclTest::Field("sni", globs),
        ("ssl_c_s_dn", "cn") if is_exact => AclTest::Field("cn", globs),
        // The URL includes the query, so only its beginning is the same for all clients.
        ("url", _) if patterns.method.unwrap_or(suffix) != "beg" => return None,
        ("path" | "url", "") if ignores_case => AclTest::Path(lower(), true),
        ("path" | "url", "") => AclTest::Path(globs, false),
        ("hdr" | "req.hdr" | "req.fhdr", "upgrade") => is_in_header("websocket")?,
        ("hdr" | "req.hdr" | "req.fhdr", "connection") => {
            is_in_header("upgrade").or_else(|| is_in_header("Upgrade"))?
        }
        ("method", "") => AclTest::Upgrade(matches_any(&lower(), "get")),
        _ => return None,
    })
}

pub(super) fn matches_any(globs: &[String], text: &str) -> bool {
    globs.iter().any(|glob| Pattern::new(glob.clone()).matches(text.as_bytes()))
}

fn number_test(text: &str, patterns: &Patterns<'_>) -> Option<AclTest> {
    let call = text.strip_suffix(')').and_then(|text| text.split_once('('));
    let (name, argument) =
        call.filter(|(_, argument)| !argument.contains('(')).unwrap_or((text, ""));
    Some(match (name, patterns.plain()?) {
        (_, []) if after_payload(text) == Some("mqtt_is_valid") => AclTest::ValidMqtt,
        ("always_true", []) => AclTest::Always(true),
        ("always_false", []) => AclTest::Always(false),
        ("ssl_fc", []) => AclTest::TerminatedTls,
        ("ssl_c_used" | "ssl_fc_has_crt", [] | ["1"]) => AclTest::HasCertificate,
        ("ssl_c_verify", ["0"] | ["eq", "0"]) => AclTest::Verified,
        ("wait_end", []) | ("req.len" | "req_len", ["gt", "0"] | ["ge", "1"]) => AclTest::HasData,
        ("req.ssl_hello_type" | "req_ssl_hello_type", ["1"] | ["eq", "1"])
        | ("req.ssl_ver" | "req_ssl_ver", ["gt", "0"]) => AclTest::ClientHello,
        ("nbsrv", _) if patterns.below()? == 1 => AclTest::NoServer(argument.to_owned()),
        ("rand", _) => {
            let share = patterns.below()?.checked_mul(100)?.checked_div(argument.parse().ok()?)?;
            AclTest::Percent(Some(share).filter(|share| (1..=100).contains(share))?)
        }
        ("dst_port", _) => AclTest::Port(patterns.numbers()?),
        _ => AclTest::Above(counter(name, argument, patterns.above()?)?),
    })
}

/// Parses the test of a stick table's counter: `src_conn_cur(TABLE)`, `sc0_conn_cur(TABLE)` or
/// `sc_conn_cur(0,TABLE)`, and likewise `conn_rate` and `sess_rate`.
fn counter(name: &str, argument: &str, count: u64) -> Option<CounterTest> {
    let (prefix, counter) = name.split_once('_')?;
    let mut arguments = argument.split(',').filter(|text| !text.is_empty()).map(str::to_owned);
    let tracker = match prefix {
        "src" => None,
        "sc" => Some(arguments.next()?),
        _ => Some(prefix.strip_prefix("sc")?.to_owned()),
    };
    let test = CounterTest { counter: counter.to_owned(), tracker, table: arguments.next(), count };
    is_listed("conn_cur conn_rate sess_rate", counter).then_some(test)
}

/// The address or the file of a `src` test that cannot be read. Each message completes a note of
/// the import, such as "tidegate cannot refuse clients by ...".
#[derive(Debug, thiserror::Error)]
enum AddressError {
    #[error("the address {0}")]
    Invalid(String),
    #[error("the file {0} ({1})")]
    Unreadable(String, std::io::Error),
    #[error("the file {0}, which has an entry that is no address")]
    InvalidEntry(String),
}

fn source(patterns: &Patterns<'_>, files: &dyn FileAccess) -> Result<AddressMatch, AddressError> {
    let mut networks = Vec::new();
    for text in &patterns.texts {
        add_network(&mut networks, text)
            .ok_or_else(|| AddressError::Invalid((*text).to_owned()))?;
    }
    let mut can_stay = networks.is_empty() && patterns.files.len() == 1;
    for file in &patterns.files {
        let text = read_list(files, file)
            .map_err(|why| AddressError::Unreadable((*file).to_owned(), why))?;
        for entry in entries(&text) {
            let (before, address) =
                (networks.len(), entry.split('#').next().unwrap_or_default().trim());
            add_network(&mut networks, address)
                .ok_or_else(|| AddressError::InvalidEntry((*file).to_owned()))?;
            can_stay &= networks.len() == before + 1
                && address.parse::<Network>().is_ok()
                && !Network::is_host_with_prefix_zero(address);
        }
        // A file with a lone CR cannot stay in use. tidegate ends a line there, and would read the
        // rest of a comment as an entry.
        can_stay &= !text.replace("\r\n", "").contains('\r');
    }
    Ok(AddressMatch {
        set: IpRangeSet::new(networks),
        files: patterns.files.iter().map(|file| (*file).to_owned()).collect(),
        origin: if can_stay { MatchOrigin::File } else { MatchOrigin::Computed },
    })
}

/// HAProxy also takes a netmask, and compares IPv4 clients with IPv6 ranges by their mapped
/// address.
fn add_network(networks: &mut Vec<Network>, text: &str) -> Option<()> {
    let mask = text
        .split_once('/')
        .and_then(|(address, mask)| Some((address, mask.parse::<Ipv4Addr>().ok()?)));
    let network: Network = match mask.map(|(address, mask)| (address, mask.to_bits())) {
        Some((address, mask)) if mask.leading_ones() == mask.count_ones() => {
            format!("{address}/{}", mask.count_ones()).parse().ok()?
        }
        _ => text.parse().ok()?,
    };
    networks.push(network);
    if let NetworkBounds::V6(first, last) = network.bounds()
        && (first..=last).contains(&Ipv4Addr::UNSPECIFIED.to_ipv6_mapped().to_bits())
    {
        networks.push("0.0.0.0/0".parse().ok()?);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::tests::FakeFolder;

    fn check(text: &str) -> AclTest {
        let words: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
        test(
            &words,
            &FakeFolder(&[("good", "# ours\n10.0.0.1\n"), ("bad", "10.0.0.1\n010.0.0.2\n")]),
        )
    }

    const CLIENT_ID: &str = "req.payload(0,0),mqtt_field_value(connect,client_identifier)";

    #[test]
    fn tests_are_known_in_all_their_spellings() {
        let texts = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let addresses = |text| {
            let networks = texts(text).into_iter().map(|text| text.parse().unwrap());
            AclTest::Source(AddressMatch::new(IpRangeSet::new(networks)))
        };
        let rate = CounterTest {
            counter: "conn_rate".to_owned(),
            tracker: Some("0".to_owned()),
            table: Some("limits".to_owned()),
            count: 10,
        };
        for (text, expected) in [
            ("req.payload(0,0), mqtt_is_valid", AclTest::ValidMqtt),
            (
                &format!("{CLIENT_ID} -m beg canary-"),
                AclTest::Field("client_id", texts("canary-*")),
            ),
            (&format!("{CLIENT_ID} -i 007"), AclTest::Field("client_id", texts("007"))),
            (
                "req_ssl_sni -i a.example b.example",
                AclTest::PassthroughSni(texts("a.example b.example")),
            ),
            ("ssl_fc_sni_end .example", AclTest::Field("sni", texts("*.example"))),
            ("sc_conn_rate(0,limits) ge 11", AclTest::Above(rate)),
            ("nbsrv(emqx) eq 0", AclTest::NoServer("emqx".to_owned())),
            ("rand(200) lt 20", AclTest::Percent(10)),
            ("path_beg /mqtt", AclTest::Path(texts("/mqtt*"), false)),
            ("src 10.1.0.0/255.255.0.0", addresses("10.1.0.0/16")),
            ("url_beg /mqtt", AclTest::Path(texts("/mqtt*"), false)),
            ("src ::/0", addresses("0.0.0.0/0 ::/0")),
        ] {
            assert_eq!(check(text), expected, "{text}");
        }
    }

    #[test]
    fn a_test_with_one_unknown_word_is_unknown() {
        for text in [
            "src 10.0.0.1 office.example",
            "src 10.0.0.0/255.0.255.0",
            "src -f good -f bad",
            "src -f gone",
            "src,ipmask(24) 10.0.0.0",
            "src -M -f good",
            "ssl_fc eq 0",
            "nbsrv(emqx) lt 2",
            "req.ssl_hello_type 2",
            "req.ssl_sni -m reg ^a",
            "req.payload(0,0),mqtt_is_valid,not",
            "hdr(upgrade) -i h2c",
            "url_sub tenant=old",
            "url /mqtt",
            &format!("{CLIENT_ID} -m str -i root"),
            &format!("{CLIENT_ID} -m sub a*b"),
            &format!("{CLIENT_ID},field(1,-) a"),
        ] {
            assert!(matches!(check(text), AclTest::Unknown(_)), "{text}");
        }
    }
}
