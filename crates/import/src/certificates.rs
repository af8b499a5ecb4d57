//! TLS settings that HAProxy and NGINX have in common: versions, cipher suites, groups, revocation.

use crate::ciphers::{self, CipherChoice, TLS13_SUITES};
use crate::ledger::Line;
use crate::note::NoteLevel;
use crate::value::{TomlTable, TomlValue};

/// Key exchange groups: the name in OpenSSL, and the name in tidegate.
const GROUPS: [(&str, &str); 9] = [
    ("x25519", "X25519"),
    ("p-256", "P-256"),
    ("prime256v1", "P-256"),
    ("secp256r1", "P-256"),
    ("p-384", "P-384"),
    ("secp384r1", "P-384"),
    ("p-521", "P-521"),
    ("secp521r1", "P-521"),
    ("x25519mlkem768", "X25519MLKEM768"),
];

/// A value that has been carried over, and its line for comments.
pub(crate) type LineValue<'a> = (&'a Line<'a>, &'a str);

/// What the source lets a handshake negotiate.
pub(crate) struct Negotiable<'a> {
    /// The line for comments about versions.
    pub(crate) line: &'a Line<'a>,
    /// TLS 1.0 or 1.1.
    pub(crate) has_old_versions: bool,
    pub(crate) has_tls12: bool,
    pub(crate) has_tls13: bool,
    pub(crate) tls12_suites: Option<LineValue<'a>>,
    pub(crate) tls13_suites: Option<LineValue<'a>>,
}

impl Negotiable<'_> {
    /// Sets `ciphers` and `min_version`. tidegate does not offer a version for which `ciphers` has
    /// no suite.
    pub(crate) fn apply(&self, tls: &mut TomlTable) {
        let all = ciphers::tls12_suites();
        let choice = self.tls12_suites.filter(|_| self.has_tls12).and_then(tls12_choice);
        if self.has_old_versions {
            let allows = choice.as_ref().is_some_and(|choice| choice.allows_old_versions);
            let (level, text) = if allows {
                (NoteLevel::Todo, "not supported; find out first whether devices still use them")
            } else {
                (
                    NoteLevel::Explains,
                    "not supported; OpenSSL 3 refuses them as well, but older releases do not",
                )
            };
            self.line.note(level, "TLS 1.0, TLS 1.1", text);
        }
        let mut old = choice.map_or_else(|| all.clone(), |choice| choice.suites);
        old.retain(|_| self.has_tls12);
        let mut new = TLS13_SUITES.to_vec();
        if let Some((_, list)) = self.tls13_suites {
            new.retain(|suite| list.split(':').any(|word| word == *suite));
        }
        new.retain(|_| self.has_tls13);
        if old.is_empty() && new.is_empty() {
            let text = "tidegate has none of the versions and cipher suites that are allowed here";
            return self.line.note(NoteLevel::Closes, "TLS", text);
        }
        if new.len() < TLS13_SUITES.len() || (!old.is_empty() && old.len() < all.len()) {
            tls.set("ciphers", [&*new, &*old].concat());
        }
        if old.is_empty() {
            tls.set("min_version", "1.3");
        }
    }
}

fn tls12_choice((line, list): LineValue<'_>) -> Option<CipherChoice<'_>> {
    let unknown = |word: &&str| {
        line.note(
            NoteLevel::Closes,
            word,
            "its effect on the cipher suites is unknown; write ciphers",
        );
    };
    let choice = ciphers::evaluate(list).inspect_err(unknown).ok()?;
    // A missing DHE suite with GCM or ChaCha20 needs no TODO, because its clients also have ECDHE.
    // Clients with CBC suites often have nothing else.
    let is_replaced = |name: &str| {
        name.starts_with("DHE-") && (name.contains("GCM") || name.contains("CHACHA20"))
    };
    let text = "tidegate does not have these cipher suites; devices that support no other need a change (docs/certificates.md)";
    for name in choice.missing.iter().filter(|name| !is_replaced(name)) {
        line.note(NoteLevel::Todo, name, text);
    }
    if choice.suites.is_empty() {
        line.note(NoteLevel::Todo, "ciphers", text);
    }
    Some(choice)
}

pub(crate) fn groups(tls: &mut TomlTable, (line, list): LineValue<'_>) {
    if list == "auto" {
        return;
    }
    let mut groups: Vec<&str> = Vec::new();
    for word in list.split([':', ',']) {
        match GROUPS.iter().find(|(theirs, _)| theirs.eq_ignore_ascii_case(word.trim())) {
            Some((_, ours)) if groups.contains(ours) => {}
            Some((_, ours)) => groups.push(ours),
            None => line.note(
                NoteLevel::Todo,
                word,
                "tidegate does not have this group for the key exchange",
            ),
        }
    }
    if groups.is_empty() {
        line.note(NoteLevel::Closes, "groups", "tidegate has none of these groups");
    } else {
        tls.set("groups", groups);
    }
}

/// Sets `crl`. OpenSSL refuses a client unless each CA on its path has a list that is still valid.
pub(crate) fn revocation(tls: &mut TomlTable, path: &str) {
    tls.set("crl", path);
    tls.set("crl_expired", "refuse");
}

/// A certificate and its key.
pub(crate) fn pair(cert: impl Into<TomlValue>, key: impl Into<TomlValue>) -> TomlTable {
    let mut pair = TomlTable::default();
    pair.set("cert", cert);
    pair.set("key", key);
    pair
}
