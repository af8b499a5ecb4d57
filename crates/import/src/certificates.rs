//! TLS settings that HAProxy and NGINX have in common: versions, cipher suites, groups, revocation.

use crate::ciphers::{self, CipherChoice, TLS12_SUITES, TLS13_SUITES};
use crate::differences::LEGACY_SUITES;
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
    /// The line that turns TLS on.
    pub(crate) port: &'a Line<'a>,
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
        let choice = self.choice_before_tls13();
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
        let mut old = choice.map_or_else(|| TLS12_SUITES.to_vec(), |choice| choice.suites);
        old.retain(|_| self.has_tls12);
        let mut new = TLS13_SUITES.to_vec();
        if let Some((line, list)) = self.tls13_suites.filter(|_| self.has_tls13) {
            new.retain(|suite| list.split(':').any(|word| word == *suite));
            for name in list.split(':').filter(|name| name.contains("_CCM_")) {
                line.note(NoteLevel::Todo, name, LEGACY_SUITES);
            }
        }
        new.retain(|_| self.has_tls13);
        if old.is_empty() && new.is_empty() {
            let text = "tidegate has none of the versions and cipher suites that are allowed here";
            return self.line.note(NoteLevel::Closes, "TLS", text);
        }
        if new.len() < TLS13_SUITES.len() || (!old.is_empty() && old.len() < TLS12_SUITES.len()) {
            tls.set("ciphers", [&*new, &*old].concat());
        }
        if old.is_empty() {
            tls.set("min_version", "1.3");
        }
    }

    /// Evaluates the suites of TLS 1.2 and older, and reports those that tidegate lacks. `None`: the
    /// source has no such version, no list, or one with an unknown effect.
    fn choice_before_tls13(&self) -> Option<CipherChoice<'_>> {
        if !self.has_tls12 && !self.has_old_versions {
            return None;
        }
        let Some((line, list)) = self.tls12_suites else {
            // The defaults of both proxies have CBC and RSA key exchange.
            self.port.note(NoteLevel::Todo, "ssl without a cipher list", LEGACY_SUITES);
            return None;
        };
        let choice = match ciphers::evaluate(list) {
            Ok(choice) => choice,
            Err(word) => {
                let text = "its effect on the cipher suites is unknown; write ciphers";
                line.note(NoteLevel::Closes, word, text);
                line.note(NoteLevel::Todo, "ciphers", LEGACY_SUITES);
                return None;
            }
        };
        for name in &choice.missing {
            line.note(NoteLevel::Todo, name, LEGACY_SUITES);
        }
        if choice.missing.is_empty() && (choice.allows_legacy || choice.suites.is_empty()) {
            line.note(NoteLevel::Todo, "ciphers", LEGACY_SUITES);
        }
        Some(choice)
    }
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
