//! Conditions after `if` and `unless`, evaluated as far as they are the same for all clients of a
//! listener.

use super::ImportContext;
use super::acl::{self, AclTest};
use crate::access::AddressMatch;
use crate::ledger::{Line, WordLedger};
use crate::model::DraftProtocol;
use crate::ranges::IpRangeSet;
use crate::sources::{CopiedRanges, FileAccess};
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

/// Maximum number of alternatives that a condition is split into.
const ALTERNATIVES_MAX: usize = 100;

/// What holds for all clients that a listener serves.
#[derive(Clone, Copy)]
pub(super) struct ServedClients<'a> {
    pub(super) port: Option<u16>,
    /// `None` if the source does not look at the bytes.
    pub(super) protocol: Option<DraftProtocol>,
    pub(super) has_tls: bool,
    /// `verify` of the `bind` line.
    pub(super) verify: &'a str,
    /// The path of the WebSocket.
    pub(super) path: &'a str,
}

/// What HAProxy has received when it evaluates a rule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Received {
    /// Only the addresses.
    Connection,
    Handshake,
    Data,
}

/// Clients with these addresses, for which all tests have the given results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Alternative {
    pub(super) addresses: AddressMatch,
    pub(super) tests: Vec<(AclTest, bool)>,
}

impl Alternative {
    pub(super) fn is_always(&self) -> bool {
        self.tests.is_empty() && self.addresses.is_everyone()
    }

    /// The tests for a comment.
    pub(super) fn describe(&self) -> String {
        let names = self.tests.iter().map(|(test, _)| match test {
            AclTest::Unknown(what) => what.as_str(),
            AclTest::Field(key, _) => key,
            AclTest::Above(test) => &test.counter,
            AclTest::NoServer(_) => "nbsrv",
            _ => "rand",
        });
        let address = (!self.addresses.is_unconditional()).then_some("src");
        let mut seen = HashSet::new();
        names.chain(address).filter(|name| seen.insert(*name)).collect::<Vec<_>>().join(" and ")
    }
}

/// Holds if one of its alternatives does.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about its tests")]
pub(super) struct Condition {
    pub(super) alternatives: Vec<Alternative>,
    /// HAProxy waits for data from the client before it decides.
    pub(super) waits: bool,
    /// The condition tests the protocol, so clients that this listener refuses have another
    /// result.
    pub(super) tests_protocol: bool,
    /// The condition tests the path, which the alternatives take to be that of the listener.
    pub(super) tests_path: bool,
    pub(super) tests_address: bool,
}

/// The tests that read a file, by their words. A list may have a million lines, so it is read once
/// for all ports and sections.
#[derive(Default)]
pub(super) struct FileTests(RefCell<HashMap<Vec<String>, AclTest>>);

impl FileTests {
    fn test(&self, words: &[String], files: &dyn FileAccess) -> AclTest {
        if !words.iter().any(|word| word == "-f") {
            return acl::test(words, files);
        }
        self.0.borrow_mut().entry(words.to_vec()).or_insert_with(|| acl::test(words, files)).clone()
    }
}

/// The ACLs of a section.
pub(super) struct Acls<'a> {
    lines: HashMap<&'a str, Vec<&'a Line<'a>>>,
    read: HashMap<&'a str, Rc<[AclTest]>>,
    clients: ServedClients<'a>,
    files: &'a dyn FileAccess,
    file_tests: &'a FileTests,
    pub(super) copied_ranges: &'a CopiedRanges,
}

/// The index of `if` or `unless`, or else the number of words.
pub(super) fn start(line: &Line<'_>) -> usize {
    let at = line.words.iter().position(|word| word == "if" || word == "unless");
    at.unwrap_or(line.words.len())
}

impl<'a> Acls<'a> {
    pub(super) fn new(
        ledger: &'a WordLedger<'a>,
        clients: ServedClients<'a>,
        files: &'a dyn FileAccess,
        context: &'a ImportContext<'_>,
    ) -> Self {
        let mut lines: HashMap<_, Vec<_>> = HashMap::new();
        for line in ledger.all(&["acl"]) {
            lines.entry(line.word(1)).or_default().push(line);
        }
        let ImportContext { file_tests, copied_ranges, .. } = context;
        Self { lines, read: HashMap::new(), clients, files, file_tests, copied_ranges }
    }

    /// The tests of a name, of which one has to hold. Those of addresses are joined, because there
    /// may be many.
    fn named(&mut self, name: &'a str) -> Rc<[AclTest]> {
        let Some(lines) = self.lines.get(name) else {
            return [predefined(name)].into();
        };
        let read = || -> Rc<[AclTest]> {
            let (mut tests, mut sources) = (Vec::new(), Vec::new());
            for line in lines {
                // An unknown test is reported with the rules that depend on it.
                line.carry_all();
                if !self.copied_ranges.allow(sources.last().map_or(0, AddressMatch::ranges)) {
                    return Rc::default();
                }
                match (self.file_tests.test(line.from(2), self.files), tests.last_mut()) {
                    (AclTest::Source(addresses), _) => sources.push(addresses),
                    (AclTest::PassthroughSni(more), Some(AclTest::PassthroughSni(known))) => {
                        known.extend(more);
                    }
                    (AclTest::Field(key, more), Some(AclTest::Field(same, known)))
                        if key == *same =>
                    {
                        known.extend(more);
                    }
                    (test, _) => tests.push(test),
                }
            }
            if sources.len() > 1 {
                let files = sources.iter().flat_map(|source| source.files.clone()).collect();
                let set = IpRangeSet::union(sources.iter().map(|source| &source.set));
                sources = vec![AddressMatch { files, ..AddressMatch::new(set) }];
            }
            tests.into_iter().chain(sources.into_iter().map(AclTest::Source)).collect()
        };
        Rc::clone(self.read.entry(name).or_insert_with(read))
    }

    /// Whether the condition of a line may hold for a request with a path that no rule names.
    pub(super) fn holds_at_other_path(&mut self, line: &'a Line<'a>, received: Received) -> bool {
        // A pattern with a question mark is no known test, so none names this path.
        let own = std::mem::replace(&mut self.clients.path, "/?");
        let holds = !self.condition(line, received).alternatives.is_empty();
        self.clients.path = own;
        holds
    }

    /// Reads and carries over the condition of a line. Without one, it always holds. It never holds
    /// once the listener has copied too many addresses, which fails the import.
    pub(super) fn condition(&mut self, line: &'a Line<'a>, received: Received) -> Condition {
        let at = start(line);
        line.carry(at..usize::MAX);
        // `unless` swaps AND and OR, and negates each test.
        let is_if = line.word(at) != "unless";
        let mut condition = Condition::default();
        let (mut all, mut group) = (constant(!is_if), constant(is_if));
        let mut words = line.from(at + 1).iter();
        let mut wanted = is_if;
        while let Some(word) = words.next() {
            let name = word.trim_start_matches('!');
            wanted ^= (word.len() - name.len()) % 2 == 1;
            let tests = match name {
                "" => continue,
                _ if self.copied_ranges.is_exceeded() => return Condition::default(),
                "or" | "||" => {
                    all = join(all, std::mem::replace(&mut group, constant(is_if)), !is_if);
                    continue;
                }
                "{" => {
                    let inner: Vec<_> =
                        words.by_ref().take_while(|word| *word != "}").cloned().collect();
                    [self.file_tests.test(&inner, self.files)].into()
                }
                name => self.named(name),
            };
            let mut term = constant(!wanted);
            for test in &*tests {
                condition.tests_protocol |= is_about_protocol(test, self.clients);
                condition.tests_path |= matches!(test, AclTest::Path(globs, _) if globs != &["/*"]);
                condition.tests_address |= matches!(test, AclTest::Source(_));
                condition.waits |= needs(test) == Received::Data;
                term = join(term, literal(self.clients.evaluate(test, received), wanted), !wanted);
            }
            if !self.copied_ranges.allow(ranges_added(&group, &term)) {
                return Condition::default();
            }
            group = join(group, term, is_if);
            wanted = is_if;
        }
        Condition { alternatives: join(all, group, !is_if), ..condition }
    }
}

/// The most ranges of addresses by which `group` grows when `term` is joined to it. Each
/// alternative of one may get a copy of the other's addresses.
fn ranges_added(group: &[Alternative], term: &[Alternative]) -> usize {
    let ranges = |all: &[Alternative]| all.iter().map(|one| one.addresses.ranges()).sum::<usize>();
    ranges(term) * group.len().max(1) + ranges(group) * term.len().saturating_sub(1)
}

fn is_about_protocol(test: &AclTest, clients: ServedClients<'_>) -> bool {
    match test {
        AclTest::ClientHello | AclTest::ValidMqtt => true,
        AclTest::PassthroughSni(_) => clients.protocol != Some(DraftProtocol::Passthrough),
        _ => false,
    }
}

fn needs(test: &AclTest) -> Received {
    match test {
        AclTest::Field("cn" | "sni", _)
        | AclTest::TerminatedTls
        | AclTest::HasCertificate
        | AclTest::Verified => Received::Handshake,
        AclTest::HasData
        | AclTest::PassthroughSni(_)
        | AclTest::Field(..)
        | AclTest::ClientHello
        | AclTest::ValidMqtt
        | AclTest::Upgrade(_)
        | AclTest::Path(..) => Received::Data,
        _ => Received::Connection,
    }
}

impl ServedClients<'_> {
    /// Replaces a test by its result where that is known.
    fn evaluate(&self, test: &AclTest, received: Received) -> AclTest {
        use DraftProtocol::{Mqtt, MqttWs, Passthrough};
        let unknown = |what: &str| AclTest::Unknown(what.to_owned());
        if needs(test) > received {
            return unknown(
                "data that HAProxy does not wait for at this point (see tcp-request inspect-delay)",
            );
        }
        let asks_certificate = ["required", "optional"].contains(&self.verify);
        AclTest::Always(match (test, self.protocol) {
            (AclTest::HasData, _)
            | (AclTest::ValidMqtt, Some(Mqtt))
            | (AclTest::ClientHello, Some(Passthrough)) => true,
            (AclTest::PassthroughSni(names), Some(Passthrough)) => {
                return AclTest::Field("sni", names.clone());
            }
            (AclTest::PassthroughSni(_) | AclTest::ClientHello, Some(Mqtt | MqttWs)) => false,
            (AclTest::PassthroughSni(_) | AclTest::ClientHello, _) if self.has_tls => false,
            (AclTest::Field("sni", _), _) if !self.has_tls => false,
            (AclTest::Field("cn", _) | AclTest::HasCertificate, _) if !asks_certificate => false,
            (AclTest::Field("sni" | "cn", _), _) | (AclTest::Field(..), Some(Mqtt)) => {
                return test.clone();
            }
            (AclTest::HasCertificate, _) if self.verify == "required" => true,
            (AclTest::HasCertificate, _) => return unknown("ssl_c_used"),
            (AclTest::TerminatedTls | AclTest::Verified, _) => self.has_tls,
            (AclTest::Port(ports), _) => match self.port {
                Some(port) => ports.contains(&port),
                None => return unknown("dst_port"),
            },
            (AclTest::Upgrade(holds), Some(MqttWs)) => *holds,
            (AclTest::Path(globs, true), Some(MqttWs)) => {
                acl::matches_any(globs, &self.path.to_ascii_lowercase())
            }
            (AclTest::Path(globs, false), Some(MqttWs)) => acl::matches_any(globs, self.path),
            _ if needs(test) == Received::Data => {
                return unknown("data of another protocol than this listener's");
            }
            _ => return test.clone(),
        })
    }
}

fn predefined(name: &str) -> AclTest {
    match name {
        "TRUE" => AclTest::Always(true),
        "FALSE" => AclTest::Always(false),
        "WAIT_END" | "REQ_CONTENT" => AclTest::HasData,
        "HTTP" | "HTTP_1.1" | "METH_GET" => AclTest::Upgrade(true),
        "LOCALHOST" => {
            let networks = ["127.0.0.0/8", "::1"].into_iter().filter_map(|text| text.parse().ok());
            AclTest::Source(AddressMatch::new(IpRangeSet::new(networks)))
        }
        name => AclTest::Unknown(name.to_owned()),
    }
}

fn constant(holds: bool) -> Vec<Alternative> {
    let always = Alternative { addresses: AddressMatch::everyone(), tests: Vec::new() };
    if holds { vec![always] } else { Vec::new() }
}

/// The clients for which a test has the result `wanted`.
fn literal(test: AclTest, wanted: bool) -> Vec<Alternative> {
    let (addresses, tests) = match test {
        AclTest::Always(holds) => return constant(holds == wanted),
        AclTest::Source(addresses) => {
            (if wanted { addresses } else { addresses.negated() }, Vec::new())
        }
        test => (AddressMatch::everyone(), vec![(test, wanted)]),
    };
    vec![Alternative { addresses, tests }]
}

/// `left AND right`, or else `left OR right`.
fn join(left: Vec<Alternative>, right: Vec<Alternative>, is_and: bool) -> Vec<Alternative> {
    let both = |one: &Alternative, other: &Alternative| Alternative {
        addresses: one.addresses.and(&other.addresses),
        tests: [&*one.tests, &*other.tests].concat(),
    };
    let all: Vec<_> = if is_and {
        left.iter().flat_map(|one| right.iter().map(|other| both(one, other))).collect()
    } else {
        left.into_iter().chain(right).collect()
    };
    let mut joined: Vec<Alternative> = Vec::new();
    for next in all {
        match joined.iter_mut().find(|known| known.tests == next.tests) {
            Some(known) => known.addresses = known.addresses.or(&next.addresses),
            None => joined.push(next),
        }
        if joined.len() > ALTERNATIVES_MAX
            || joined.last().is_some_and(|last| last.tests.len() > ALTERNATIVES_MAX)
        {
            return literal(AclTest::Unknown("so many tests".to_owned()), true);
        }
    }
    if joined.iter().any(Alternative::is_always) {
        joined.retain(Alternative::is_always);
    }
    // Drop alternatives that match no address, unless they come from a file: an empty file may get
    // addresses later.
    joined.retain(|known| !known.addresses.set.is_empty() || !known.addresses.files.is_empty());
    joined
}
