//! The sections other than `defaults`, `frontend`, `backend` and `listen`.

use super::section::HaproxySections;
use super::store::{ACME, BaseFolders, CertificateStores};
use super::{bind, keywords};
use crate::differences::{BROKER_TLS, ONLY_IPV6, RECORD_SIZE, SESSION_LIFETIME, SOCKET_BUFFERS};
use crate::ledger::{Difference, Line, Statement, WordLedger, is_listed};
use crate::model::{DraftConfig, ListenError};
use crate::note::{NoteLevel, Notes};
use crate::ports::UnconvertedPort;
use crate::resolver::DraftResolver;
use crate::sources::join;
use crate::value::size;
use std::collections::HashSet;

/// Keywords about the process of HAProxy.
const NO_EFFECT: &str = "acme.scheduler busy-polling chroot cluster-secret cpu-* daemon debug description expose-* external-check fd-hard-limit gid grace group \
    h1-* httpclient.* insecure-* issuers-chain-path limited-quic localpeer log log-* master-worker max-spread-checks maxcomp* maxpipes maxzlibmem \
    mworker-max-reloads nbproc no no-quic node noepoll nogetaddrinfo nokqueue nopoll noreuseport nosplice numa-cpu-mapping \
    ocsp-update.* pidfile pp2-never-send-local profiling.* quiet server-state-* set-dumpable setcap \
    spread-checks ssl-default-server-* ssl-dh-param-file ssl-engine ssl-load-extra-* ssl-mode-async ssl-provider* ssl-skip-self-issued-ca \
    stats-file strict-limits \
    thread-group* tune.* uid ulimit-n unix-bind user zero-warning";

/// Keywords for TLS, which matter only to a listener that has it. They take precedence over
/// [`NO_EFFECT`].
const TLS_DIFFERENCES: [Difference; 4] = [
    (
        "issuers-chain-path",
        NoteLevel::Todo,
        "tidegate sends the chain that is in the file of the certificate; append the issuers to it",
    ),
    (
        "ssl-engine ssl-provider*",
        NoteLevel::Todo,
        "tidegate does not use OpenSSL, and reads keys only from files",
    ),
    ("tune.ssl.maxrecord tune.ssl.hard-maxrecord", NoteLevel::Todo, RECORD_SIZE),
    ("tune.ssl.lifetime tune.ssl.cachesize", NoteLevel::Explains, SESSION_LIFETIME),
];

const DIFFERENCES: [Difference; 2] = [
    ("tune.rcvbuf.* tune.sndbuf.*", NoteLevel::Explains, SOCKET_BUFFERS),
    (
        "hard-stop-after close-spread-time",
        NoteLevel::Explains,
        "not converted: a reload closes nothing; drain.timeout limits a stop, and instance.handover_drain an upgrade",
    ),
];

/// Sections that have no effect unless a line of a proxy refers to them, which is then reported.
const SECTIONS_WITHOUT_EFFECT: &str =
    "userlist mailers program http-errors ring cache fcgi-app log-forward log-profile traces";

const ONLY_IPV4: &str =
    "tidegate prefers IPv4, but uses the IPv6 addresses of a name when no IPv4 address answers";

/// The default of `tune.bufsize`.
const BUFFER_BYTES: u64 = 16_384;

/// The default of `timeout resolve`. HAProxy looks names up this often, whatever their TTL.
const RESOLVE_MS: u64 = 1000;

/// What `bind` and `server` lines get from `global`.
pub(super) struct Global<'s> {
    pub(super) certificates: CertificateStores<'s>,
    authority_base: &'s str,
    pub(super) verifies_servers: bool,
    /// `tune.bufsize`, which limits a request.
    pub(super) buffer_bytes: u64,
    /// Lines that go into the ledger of each listener with TLS.
    pub(super) tls_lines: Vec<&'s Statement>,
    /// Comments that close all listeners.
    pub(super) closers: Notes,
}

impl<'s> Global<'s> {
    /// Path of a file with CAs or revoked certificates.
    pub(super) fn authority(&self, path: &str) -> String {
        join(self.authority_base, path)
    }

    pub(super) fn read(sections: &'s HaproxySections, config: &mut DraftConfig<'_>) -> Self {
        let lines = sections.of_kind("global").flat_map(|section| &section.block);
        let is_for_tls = |line: &&Statement| {
            let keyword = line.keyword();
            keyword.starts_with("ssl-")
                && keyword != "ssl-server-verify"
                && !is_listed(NO_EFFECT, keyword)
        };
        let (tls_lines, others): (Vec<_>, Vec<_>) = lines.partition(is_for_tls);
        let ledger = WordLedger::new(others);
        if has_parameter(sections, "bind", "ssl") {
            ledger.report(&TLS_DIFFERENCES);
        }
        if has_parameter(sections, "server", "ssl") {
            ledger.report(&[("ssl-default-server-*", NoteLevel::Todo, BROKER_TLS)]);
        }
        let buffer_bytes = ledger.all(&["tune.bufsize"]).pop().and_then(|line| size(line.word(1)));
        let buffer_bytes = buffer_bytes.unwrap_or(BUFFER_BYTES);
        convert(&ledger, config);
        let mut certificates = CertificateStores::new(BaseFolders {
            certificates: ledger.value("crt-base").unwrap_or_default(),
            keys: ledger.value("key-base").unwrap_or_default(),
        });
        let authority_base = ledger.value("ca-base").unwrap_or_default();
        let verifies_servers = ledger.value("ssl-server-verify") != Some("none");
        let mut notes = ledger.finish(&mut config.left_out);
        for section in sections.of_kind("crt-store") {
            notes.extend(certificates.read(section, config.sources.files(), &mut config.left_out));
        }
        let closers = notes.split_off(|note, _| note.level == NoteLevel::Closes);
        config.notes.extend(notes);
        sections.of_kind("global").for_each(Statement::settle);
        other_sections(sections, config);
        config.unconverted.extend(own_ports(sections));
        Self { certificates, authority_base, verifies_servers, buffer_bytes, tls_lines, closers }
    }
}

fn convert(ledger: &WordLedger<'_>, config: &mut DraftConfig<'_>) {
    let number = |keyword| ledger.last(keyword)?.number();
    config.global.set_some("limits.max_connections", number("maxconn"));
    config.global.set_some("instance.workers", number("nbthread").map(|count| count.min(1024)));
    for line in ledger.lines() {
        let keyword = line.keyword();
        match keyword {
            "stats" => line.explain(
                keyword,
                "the statistics and commands are at admin.bind (docs/commands.md)",
            ),
            "maxconnrate" | "maxsessrate" | "maxsslrate" => {
                line.todo(keyword, "not converted; pools.NAME.admission limits new connections, over the whole tier (docs/storms-and-bans.md)");
            }
            "dns-accept-family" => match line.word(1) {
                "ipv6" => line.todo(keyword, ONLY_IPV6),
                "ipv4" => line.explain(keyword, ONLY_IPV4),
                _ => line.ignore(),
            },
            "maxsslconn" => {
                line.todo(keyword, "not converted; max_connections limits each listener");
            }
            _ if is_listed("lua-* set-var*", keyword) => {
                line.todo(
                    keyword,
                    "there are no scripts and no variables; rules that use them are reported",
                );
            }
            _ => {}
        }
    }
    ledger.report(&DIFFERENCES);
    ledger.ignore(|line| is_listed(NO_EFFECT, line.keyword()));
}

/// The lines whose keyword contains `kind`, such as `server` and `default-server`.
fn lines_of<'s>(
    sections: &'s HaproxySections,
    kind: &'s str,
) -> impl Iterator<Item = &'s Statement> {
    let lines = sections.all().flat_map(|section| &section.block);
    lines.filter(move |line| line.keyword().contains(kind))
}

fn has_parameter(sections: &HaproxySections, kind: &str, name: &str) -> bool {
    lines_of(sections, kind).any(|line| line.words.iter().any(|word| word == name))
}

fn resolvers(section: &Statement, config: &mut DraftConfig<'_>) {
    let ledger = WordLedger::new(&section.block);
    let interval = keywords::timeout(&ledger, "resolve");
    let refresh_ms = Some(interval.map_or(RESOLVE_MS, |(_, time)| time));
    let resolver =
        |servers| DraftResolver { pos: section.pos, keyword: "resolvers", servers, refresh_ms };
    let address = |line: &Line<'_>| {
        line.carry(0..3);
        line.word(2).rsplit('@').next().unwrap_or_default().to_owned()
    };
    config.resolvers.push(resolver(ledger.all(&["nameserver"]).into_iter().map(address).collect()));
    if ledger.value("parse-resolv-conf").is_some() {
        config.resolvers.push(resolver(Vec::new()));
    }
    let text = "not converted: while look-ups fail, tidegate keeps the last answer, and probes decide about its brokers";
    ledger.report(&[("hold", NoteLevel::Explains, text)]);
    ledger
        .ignore(|line| is_listed("accepted_payload_size resolve_retries timeout", line.keyword()));
    config.notes.extend(ledger.finish(&mut config.left_out));
    section.settle();
}

/// The ports on which HAProxy serves no proxy, but its commands, its peers or log messages.
fn own_ports(sections: &HaproxySections) -> Vec<UnconvertedPort> {
    const PEERS: &str = "for the peers of HAProxy";
    let mut ports = Vec::new();
    for section in sections.all() {
        for line in &section.block {
            let (texts, why) = match (section.keyword(), line.keyword()) {
                ("global", "stats") if line.word(1) == "socket" => {
                    (line.word(2).to_owned(), "for the commands of HAProxy")
                }
                ("log-forward", "bind" | "dgram-bind") => {
                    (line.word(1).to_owned(), "for log messages")
                }
                ("peers", "bind") => (line.word(1).to_owned(), PEERS),
                // The peer with the name of the host is the local one, and that name is unknown.
                ("peers", "peer") => match line.word(2).rsplit_once(':') {
                    Some((_, port)) => (format!(":{port}"), PEERS),
                    None => continue,
                },
                _ => continue,
            };
            for text in texts.split(',') {
                let addresses = match bind::address(text, true) {
                    Ok(addresses) => addresses,
                    Err(ListenError::NotIp | ListenError::NoPort) => continue,
                    Err(_) => vec![text.to_owned()],
                };
                let port = |address: &String| UnconvertedPort::unsupported(line.pos, address, why);
                ports.extend(addresses.iter().map(port));
            }
        }
    }
    ports
}

fn other_sections(sections: &HaproxySections, config: &mut DraftConfig<'_>) {
    let pairs = lines_of(sections, "server").flat_map(|line| line.words.windows(2));
    let used: HashSet<_> =
        pairs.filter(|pair| pair[0] == "resolvers").map(|pair| &*pair[1]).collect();
    for section in sections.all() {
        match section.keyword() {
            "resolvers" if used.contains(section.word(1)) => resolvers(section, config),
            "peers" => {
                let text = "the instances share their counts with a [cluster] table (docs/tier.md)";
                config.notes.explain(section.pos, "peers", text);
                section.settle();
            }
            "acme" => {
                config.notes.todo(section.pos, "acme", ACME);
                section.settle();
            }
            kind if kind == "resolvers" || is_listed(SECTIONS_WITHOUT_EFFECT, kind) => {
                section.leave_out(&mut config.left_out);
            }
            _ => {}
        }
    }
}
