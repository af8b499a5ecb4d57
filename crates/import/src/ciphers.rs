//! Evaluates a cipher list by the rules of OpenSSL 3 (`ciphers(1)`): which of tidegate's suites it
//! allows, and whether it allows one with CBC or RSA key exchange, which tidegate does not have.

use crate::ledger::is_listed;

/// tidegate's suites of TLS 1.2.
pub(crate) const TLS12_SUITES: [&str; 6] = [
    "ECDHE-ECDSA-AES128-GCM-SHA256",
    "ECDHE-ECDSA-AES256-GCM-SHA384",
    "ECDHE-ECDSA-CHACHA20-POLY1305",
    "ECDHE-RSA-AES128-GCM-SHA256",
    "ECDHE-RSA-AES256-GCM-SHA384",
    "ECDHE-RSA-CHACHA20-POLY1305",
];

pub(crate) const TLS13_SUITES: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// OpenSSL's suites with CBC or RSA key exchange that a server can use with an RSA or an ECDSA
/// certificate. Only some builds have those with 3DES, RC4, SEED and IDEA.
const LEGACY_SUITES: &str = "\
    AES128-SHA AES256-SHA AES128-SHA256 AES256-SHA256 AES128-GCM-SHA256 AES256-GCM-SHA384 \
    AES128-CCM AES256-CCM AES128-CCM8 AES256-CCM8 ARIA128-GCM-SHA256 ARIA256-GCM-SHA384 \
    CAMELLIA128-SHA CAMELLIA256-SHA CAMELLIA128-SHA256 CAMELLIA256-SHA256 \
    DES-CBC3-SHA IDEA-CBC-SHA SEED-SHA RC4-MD5 RC4-SHA NULL-MD5 NULL-SHA NULL-SHA256 \
    DHE-RSA-AES128-SHA DHE-RSA-AES256-SHA DHE-RSA-AES128-SHA256 DHE-RSA-AES256-SHA256 \
    DHE-RSA-CAMELLIA128-SHA DHE-RSA-CAMELLIA256-SHA DHE-RSA-CAMELLIA128-SHA256 \
    DHE-RSA-CAMELLIA256-SHA256 DHE-RSA-DES-CBC3-SHA DHE-RSA-SEED-SHA \
    ECDHE-RSA-AES128-SHA ECDHE-RSA-AES256-SHA ECDHE-RSA-AES128-SHA256 ECDHE-RSA-AES256-SHA384 \
    ECDHE-RSA-CAMELLIA128-SHA256 ECDHE-RSA-CAMELLIA256-SHA384 ECDHE-RSA-DES-CBC3-SHA \
    ECDHE-ECDSA-AES128-SHA ECDHE-ECDSA-AES256-SHA ECDHE-ECDSA-AES128-SHA256 \
    ECDHE-ECDSA-AES256-SHA384 ECDHE-ECDSA-CAMELLIA128-SHA256 ECDHE-ECDSA-CAMELLIA256-SHA384 \
    ECDHE-ECDSA-DES-CBC3-SHA";

/// Aliases that select none of the suites above.
const OF_NONE: &str = "ADH AECDH DEFAULT DES DHEPSK DSA DSS ECDHEPSK EXP* GOST* KRB5 LOW PSK RC2 RSAPSK SRP SSLv2 TLSv1.1 TLSv1.3 \
    aDH aDSS aECDH aGOST* aNULL aPSK aSRP kDH kDHEPSK kDHd kDHr kECDH kECDHEPSK kECDHe kECDHr kGOST* kPSK kRSAPSK kSRP";

/// What the word `DEFAULT` stands for at the start of a list. Elsewhere, OpenSSL ignores it.
const DEFAULT: [&str; 2] = ["ALL", "!COMPLEMENTOFDEFAULT"];

/// What a list allows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CipherChoice<'a> {
    pub(crate) suites: Vec<&'static str>,
    /// Suites that it names and tidegate does not have.
    pub(crate) missing: Vec<&'a str>,
    /// It allows a suite with CBC or RSA key exchange, by name or by an alias.
    pub(crate) allows_legacy: bool,
    /// `@SECLEVEL=0`, without which OpenSSL 3 refuses TLS 1.0 and 1.1.
    pub(crate) allows_old_versions: bool,
}

/// The error is a word that may exclude clients in an unknown way.
pub(crate) fn evaluate(list: &str) -> Result<CipherChoice<'_>, &str> {
    let mut choice = CipherChoice::default();
    let mut banned = Vec::new();
    let (default, list) = match list.strip_prefix("DEFAULT") {
        Some(rest) => (DEFAULT.as_slice(), rest),
        None => ([].as_slice(), list),
    };
    let words = list.split([':', ',', ' ', ';']).flat_map(|word| {
        let (before, command) = word.split_at(word.find('@').unwrap_or(word.len()));
        [before, command]
    });
    for word in default.iter().copied().chain(words).filter(|word| !word.is_empty()) {
        match word.split_at_checked(1).unwrap_or(("", word)) {
            ("@", "SECLEVEL=0") => choice.allows_old_versions = true,
            // `+` only changes the order.
            ("@", "STRENGTH" | "SECLEVEL=1" | "SECLEVEL=2") | ("+", _) => {}
            ("@", _) => return Err(word),
            (sign @ ("!" | "-"), name) => {
                let removed = selected(name).ok_or(word)?;
                choice.suites.retain(|suite| !removed.contains(suite));
                if sign == "!" {
                    banned.extend(removed);
                    banned.sort_unstable();
                    banned.dedup();
                }
            }
            _ => {
                let mut added = selected(word).ok_or(word)?;
                if is_missing(word) {
                    choice.missing.push(word);
                }
                added.retain(|suite| !banned.contains(suite) && !choice.suites.contains(suite));
                choice.suites.extend(added);
            }
        }
    }
    choice.missing.retain(|name| choice.suites.contains(name) || !is_listed(LEGACY_SUITES, name));
    choice.allows_legacy = choice.suites.iter().any(|suite| !TLS12_SUITES.contains(suite));
    choice.suites.retain(|suite| TLS12_SUITES.contains(suite));
    Ok(choice)
}

/// Whether a word names a suite whose clients may have none of tidegate's.
fn is_missing(word: &str) -> bool {
    if word.starts_with("TLS") {
        // OpenSSL 3.2 and later also take the names of the RFCs. Those of TLS 1.3 have no effect.
        return word.starts_with("TLS_RSA_") || word.contains("_CBC_");
    }
    // The clients of DHE with GCM or ChaCha20 also have ECDHE.
    let is_replaced =
        word.starts_with("DHE-") && (word.contains("GCM") || word.contains("CHACHA20"));
    word.contains('-') && !TLS12_SUITES.contains(&word) && !is_replaced
}

/// The suites of a name, or of aliases with `+` between them. `None` if an alias is unknown.
fn selected(word: &str) -> Option<Vec<&'static str>> {
    let mut suites = Vec::new();
    for suite in TLS12_SUITES.into_iter().chain(LEGACY_SUITES.split(' ')) {
        let mut is_selected = true;
        for part in word.split('+') {
            is_selected &= selects(part, suite)?;
        }
        if is_selected {
            suites.push(suite);
        }
    }
    Some(suites)
}

/// Whether a name or an alias selects a suite. `None` if the alias is unknown.
///
/// The name of a suite shows all its parts. One without a key exchange has that of RSA.
fn selects(alias: &str, suite: &str) -> Option<bool> {
    let has = |parts: &[&str]| parts.iter().any(|part| suite.contains(part));
    let is_aead = || has(&["GCM", "CCM", "POLY1305"]);
    let is_before_tls12 = suite.ends_with("-SHA") || suite.ends_with("-MD5");
    Some(match alias {
        "RSA" | "kRSA" => !has(&["DHE-"]),
        "DH" | "DHE" | "EDH" | "kDHE" | "kEDH" => suite.starts_with("DHE-"),
        "ECDH" | "ECDHE" | "EECDH" | "kECDHE" | "kEECDH" => has(&["ECDHE-"]),
        "aRSA" => !has(&["ECDSA"]),
        "ECDSA" | "aECDSA" => has(&["ECDSA"]),
        "AES" | "AES128" | "AES256" | "ARIA" | "ARIA128" | "ARIA256" | "CAMELLIA"
        | "CAMELLIA128" | "CAMELLIA256" | "CHACHA20" | "IDEA" | "MD5" | "RC4" | "SEED" => {
            has(&[alias])
        }
        "3DES" => has(&["DES-CBC3"]),
        "AESGCM" => has(&["AES128-GCM", "AES256-GCM"]),
        "AESCCM" => has(&["CCM"]),
        "AESCCM8" => has(&["CCM8"]),
        "ARIAGCM" => has(&["ARIA"]),
        "CBC" => !is_aead() && !has(&["RC4", "NULL"]),
        "NULL" | "eNULL" | "COMPLEMENTOFALL" => has(&["NULL"]),
        // These select by the MAC, which a suite with AEAD does not have.
        "SHA" | "SHA1" => suite.ends_with("-SHA"),
        "SHA256" | "SHA384" => suite.ends_with(alias) && !is_aead(),
        // The version that has introduced the suite.
        "SSLv3" => is_before_tls12 && !has(&["ECDHE-"]),
        "TLSv1" | "TLSv1.0" => is_before_tls12 && has(&["ECDHE-"]),
        "TLSv1.2" => !is_before_tls12,
        "ALL" => !has(&["NULL"]),
        "HIGH" => has(&["AES", "ARIA", "CAMELLIA", "CHACHA20"]),
        "MEDIUM" => has(&["DES-CBC3", "IDEA", "RC4", "SEED"]),
        "COMPLEMENTOFDEFAULT" => !has(&["AES", "CHACHA20"]) || has(&["CCM"]),
        _ if alias.contains('-') || alias.starts_with("TLS_") => alias == suite,
        _ if is_listed(OF_NONE, alias) => false,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected counts are those of `openssl ciphers LIST`.
    #[test]
    fn lists_select_the_suites_that_openssl_selects() {
        for (list, expected) in [
            ("HIGH:!aNULL:!MD5", Ok(6)),
            ("HIGH:!RSAPSK:!kECDHEPSK:!DSA:!aGOST:!TLSv1.1", Ok(6)),
            ("HIGH:!AES128", Ok(4)),
            ("HIGH:ECDHE", Ok(6)),
            ("AES128:+AES256:@STRENGTH:@SECLEVEL=2", Ok(2)),
            ("!AES128:HIGH:!RSA:!SHA256", Ok(4)),
            ("ALL:-AES:AES256", Ok(4)),
            ("ECDHE+AESGCM:!DSS", Ok(4)),
            ("EECDH+aRSA+CHACHA20", Ok(1)),
            ("AES128-SHA:DES-CBC3-SHA", Ok(0)),
            ("DEFAULT@SECLEVEL=3", Err("@SECLEVEL=3")),
            ("HIGH:!FIPS", Err("!FIPS")),
        ] {
            assert_eq!(evaluate(list).map(|choice| choice.suites.len()), expected, "{list}");
        }
        let mixed = evaluate("ECDHE-RSA-AES128-GCM-SHA256:AES128-SHA:@SECLEVEL=0").unwrap();
        assert_eq!((mixed.missing, mixed.allows_old_versions), (vec!["AES128-SHA"], true));
    }

    /// The expected values are those of `openssl ciphers LIST`.
    #[test]
    fn cbc_and_rsa_key_exchange_are_found_behind_aliases_and_exclusions() {
        for (list, expected) in [
            ("DEFAULT", true),
            ("HIGH:!aNULL:!MD5", true),
            ("ECDHE+AESGCM:RSA+AES", true),
            ("AESGCM", true),
            ("EECDH+AES256:!SHA1", true),
            ("EECDH+AESGCM:EDH+AES", true),
            ("HIGH:!CBC", true),
            ("HIGH:!kRSA", true),
            ("HIGH:-CBC:-RSA:AES128-SHA", true),
            ("DEFAULT:!CBC:!RSA+AESGCM", false),
            ("HIGH:!CBC:!RSA+AESGCM", true),
            ("HIGH:!CBC:!kRSA", false),
            ("HIGH:!RSA:!SHA1:!SHA256:!SHA384", false),
            ("EECDH+AESGCM:EDH+AESGCM:CHACHA20", false),
            ("ECDHE+AESGCM:+AES:DEFAULT", false),
            ("!SHA:ECDHE+AESGCM:ECDHE-RSA-AES128-SHA", false),
        ] {
            assert_eq!(evaluate(list).unwrap().allows_legacy, expected, "{list}");
        }
    }

    #[test]
    fn a_named_suite_is_missing_unless_it_is_excluded_or_has_a_replacement() {
        for (list, expected) in [
            (
                "ECDHE-ECDSA-AES128-CCM8:PSK-AES128-CBC-SHA",
                "ECDHE-ECDSA-AES128-CCM8 PSK-AES128-CBC-SHA",
            ),
            ("TLS_RSA_WITH_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_GCM_SHA256"),
            ("AES128-SHA:AES128-SHA256:!SHA1", "AES128-SHA256"),
            ("DHE-RSA-AES128-GCM-SHA256:DHE-RSA-CHACHA20-POLY1305", ""),
            ("TLS_AES_128_GCM_SHA256:TLS13-AES-256-GCM-SHA384", ""),
        ] {
            assert_eq!(evaluate(list).unwrap().missing.join(" "), expected, "{list}");
        }
    }
}
