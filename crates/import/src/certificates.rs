//! TLS settings that HAProxy and NGINX have in common: versions, cipher suites, groups.

use crate::note::{Notes, SourcePos};
use crate::value::{TomlTable, TomlValue};

/// Cipher suites that tidegate has for TLS 1.2, by their names in OpenSSL.
const TLS12_SUITES: [&str; 6] = [
    "ECDHE-ECDSA-AES128-GCM-SHA256",
    "ECDHE-ECDSA-AES256-GCM-SHA384",
    "ECDHE-ECDSA-CHACHA20-POLY1305",
    "ECDHE-RSA-AES128-GCM-SHA256",
    "ECDHE-RSA-AES256-GCM-SHA384",
    "ECDHE-RSA-CHACHA20-POLY1305",
];

/// The same for TLS 1.3.
const TLS13_SUITES: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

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

/// Sets `ciphers` if the two lists of the source allow only some of those that tidegate has.
pub(crate) fn ciphers(
    tls: &mut TomlTable,
    notes: &mut Notes,
    tls12: Option<(SourcePos, &str)>,
    tls13: Option<(SourcePos, &str)>,
) {
    // HIGH and the like are groups of suites that include all of ours.
    let is_group = |word: &str| {
        !word.starts_with(['!', '-', '+', '@']) && !word.contains('-') && !word.contains('_')
    };
    let chosen = |list: Option<(SourcePos, &str)>, known: &'static [&'static str]| {
        let words = list?.1.split([':', ',', ' ']).filter(|word| !word.is_empty());
        if words.clone().any(is_group) {
            return None;
        }
        let named =
            words.filter_map(|word| known.iter().find(|name| name.eq_ignore_ascii_case(word)));
        Some(named.copied().collect::<Vec<_>>())
    };
    if let (Some((pos, _)), Some([])) = (tls12, chosen(tls12, &TLS12_SUITES).as_deref()) {
        let text = "tidegate has none of these cipher suites; devices that support no other need a change (docs/certificates.md)";
        return notes.todo(pos, "ciphers", text);
    }
    let names = |list, known: &'static [&'static str]| {
        chosen(list, known).filter(|named| !named.is_empty()).unwrap_or_else(|| known.to_vec())
    };
    let (old, new) = (names(tls12, &TLS12_SUITES), names(tls13, &TLS13_SUITES));
    if old.len() < TLS12_SUITES.len() || new.len() < TLS13_SUITES.len() {
        tls.set("ciphers", new.into_iter().chain(old).collect::<Vec<_>>());
    }
}

pub(crate) fn groups(tls: &mut TomlTable, notes: &mut Notes, pos: SourcePos, text: &str) {
    let mut groups: Vec<&str> = Vec::new();
    for word in text.split([':', ',']) {
        let name = word.trim().to_ascii_lowercase();
        match GROUPS.iter().find(|(theirs, _)| *theirs == name) {
            Some((_, ours)) if !groups.contains(ours) => groups.push(ours),
            Some(_) => {}
            None if name == "auto" || name.is_empty() => return,
            None => {
                let text = "tidegate does not have this group for the key exchange";
                notes.explain(pos, word, text);
            }
        }
    }
    if !groups.is_empty() {
        tls.set("groups", groups);
    }
}

/// Reports TLS versions that the source accepts and tidegate does not.
pub(crate) fn report_old_versions(notes: &mut Notes, pos: SourcePos) {
    let text = "not supported; find out first whether devices still use them";
    notes.todo(pos, "TLS 1.0, TLS 1.1", text);
}

/// A certificate and its key.
pub(crate) fn pair(cert: impl Into<TomlValue>, key: impl Into<TomlValue>) -> TomlTable {
    let mut pair = TomlTable::default();
    pair.set("cert", cert);
    pair.set("key", key);
    pair
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ciphers_are_only_set_where_they_exclude_some_of_ours() {
        for (tls12, tls13, expected) in [
            ("HIGH:!aNULL:!MD5", "", None),
            ("ECDHE+AESGCM:!DSS", "", None),
            (
                "ECDHE-RSA-AES128-GCM-SHA256:AES128-SHA",
                "TLS_AES_128_GCM_SHA256",
                Some(r#"["TLS_AES_128_GCM_SHA256", "ECDHE-RSA-AES128-GCM-SHA256"]"#),
            ),
        ] {
            let (mut tls, mut notes) = (TomlTable::default(), Notes::default());
            let given = |text| {
                Some((SourcePos::default(), text)).filter(|(_, text): &(_, &str)| !text.is_empty())
            };
            ciphers(&mut tls, &mut notes, given(tls12), given(tls13));
            assert_eq!(tls.get("ciphers").map(ToString::to_string).as_deref(), expected, "{tls12}");
            assert_eq!(notes.sorted(), []);
        }
        let (mut tls, mut notes) = (TomlTable::default(), Notes::default());
        ciphers(
            &mut tls,
            &mut notes,
            Some((SourcePos::default(), "AES128-SHA:DES-CBC3-SHA")),
            None,
        );
        assert!(tls.is_empty() && notes.sorted()[0].is_todo);
    }
}
