//! Evaluates a cipher list of OpenSSL (`ciphers(1)`) for the suites that tidegate has.

use crate::ledger::is_listed;

/// tidegate's suites of TLS 1.2, each with the OpenSSL aliases that select it. Aliases that select
/// all six are in `OF_ALL`.
const TLS12_SUITES: [(&str, &str); 6] = [
    ("ECDHE-ECDSA-AES128-GCM-SHA256", "ECDSA aECDSA AES AES128 AESGCM"),
    ("ECDHE-ECDSA-AES256-GCM-SHA384", "ECDSA aECDSA AES AES256 AESGCM"),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", "ECDSA aECDSA CHACHA20"),
    ("ECDHE-RSA-AES128-GCM-SHA256", "aRSA AES AES128 AESGCM"),
    ("ECDHE-RSA-AES256-GCM-SHA384", "aRSA AES AES256 AESGCM"),
    ("ECDHE-RSA-CHACHA20-POLY1305", "aRSA CHACHA20"),
];

/// OpenSSL aliases that select all of tidegate's TLS 1.2 suites.
const OF_ALL: &str = "ALL DEFAULT HIGH ECDH ECDHE EECDH kECDHE kEECDH TLSv1.2";

/// OpenSSL aliases that select none of tidegate's TLS 1.2 suites. `RSA` is the key exchange, and
/// `SHA256` a MAC, which these suites do not have.
const OF_NONE: &str = "3DES ADH AECDH AESCCM* ARIA* CAMELLIA* CBC COMPLEMENTOF* DES DH DHE DHEPSK DSA DSS ECDHEPSK EDH EXP* GOST* IDEA KRB5 \
    LOW MD5 MEDIUM NULL PSK RC2 RC4 RSA RSAPSK SEED SHA SHA1 SHA256 SHA384 SRP SSLv2 SSLv3 TLSv1 TLSv1.0 TLSv1.1 TLSv1.3 aDH aDSS aECDH \
    aGOST* aNULL aPSK aSRP eNULL kDH* kECDH kECDHEPSK kECDHe kECDHr kEDH kGOST* kPSK kRSA kRSAPSK kSRP";

pub(crate) const TLS13_SUITES: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// What a list allows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CipherChoice<'a> {
    pub(crate) suites: Vec<&'static str>,
    /// Suites that it names and tidegate does not have.
    pub(crate) missing: Vec<&'a str>,
    /// `@SECLEVEL=0`, without which OpenSSL 3 refuses TLS 1.0 and 1.1.
    pub(crate) allows_old_versions: bool,
}

pub(crate) fn tls12_suites() -> Vec<&'static str> {
    TLS12_SUITES.map(|(name, _)| name).into()
}

/// The error is a word that may exclude clients in an unknown way.
pub(crate) fn evaluate(list: &str) -> Result<CipherChoice<'_>, &str> {
    let mut choice = CipherChoice::default();
    let mut banned = Vec::new();
    let words = list.split([':', ',', ' ', ';']).flat_map(|word| {
        let (before, command) = word.split_at(word.find('@').unwrap_or(word.len()));
        [before, command]
    });
    for word in words.filter(|word| !word.is_empty()) {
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
                if added.is_empty() && word.contains('-') {
                    choice.missing.push(word);
                }
                added.retain(|suite| !banned.contains(suite) && !choice.suites.contains(suite));
                choice.suites.extend(added);
            }
        }
    }
    Ok(choice)
}

/// The suites of a name, or of aliases with `+` between them. `None` if an alias is unknown.
fn selected(word: &str) -> Option<Vec<&'static str>> {
    let mut suites = TLS12_SUITES.to_vec();
    for part in word.split('+').filter(|part| !is_listed(OF_ALL, part)) {
        let is_alias = TLS12_SUITES.iter().any(|(_, aliases)| is_listed(aliases, part));
        if !is_alias
            && !is_listed(OF_NONE, part)
            && !part.contains('-')
            && !part.starts_with("TLS_")
        {
            return None;
        }
        suites.retain(|(name, aliases)| *name == part || is_listed(aliases, part));
    }
    Some(suites.into_iter().map(|(name, _)| name).collect())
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
}
