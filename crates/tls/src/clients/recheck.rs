//! Decides whether a list revokes a client that was verified before that list was loaded.
//!
//! The verdict of a handshake would not do, because it also refuses an expired certificate, a
//! removed CA or an outdated list, none of which may close a fleet. A client is revoked if it has a
//! valid path, and an entry in a current list revokes each such path.

use super::authorities::{cut_off, with_issuers};
use super::revocation::{Revocation, RevocationRules, seconds};
use super::search::{INTERMEDIATES_MAX, PathSearch};
use super::trust::ClientTrust;
use crate::der;
use crate::distinguished_name::canonical;
use crate::files::facts::end_and_issuer_of;
use crate::files::validity::unix_time;
use crate::profile::TlsSide;
use crate::settings::CrlExpired;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::cell::Cell;
use std::collections::BTreeSet;
use webpki::Error;

#[derive(Debug)]
pub(crate) struct RevocationRecheck {
    /// One verifier for each file of CAs. They know no revocation list, so they also find the
    /// paths that lead through revoked CAs.
    verifiers: Vec<PathSearch>,
    revocation: Revocation,
    rules: RevocationRules,
    /// The canonical names of the revoked CAs in `client_ca`, which clients need not send.
    revoked_cas: BTreeSet<Vec<u8>>,
}

impl RevocationRecheck {
    pub(super) fn new(
        trusts: &[ClientTrust],
        revocation: Revocation,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let rules = RevocationRules { crl_expired: CrlExpired::Accept, algorithms };
        let mut verifiers = Vec::new();
        let mut revoked_cas = BTreeSet::new();
        for trust in trusts {
            let listed = with_issuers(&trust.authorities.iter().collect::<Vec<_>>(), &algorithms);
            let revoked = cut_off(&listed, &revocation).into_iter();
            revoked_cas.extend(revoked.map(|at| listed[at].facts.subject.clone()));
            // Ignore `client_intermediates_max`: a connected client may have been verified under a
            // higher limit, and must still be found if it is revoked.
            verifiers.push(PathSearch::new(TlsSide::Client, listed, algorithms, INTERMEDIATES_MAX));
        }
        Self { verifiers, revocation, rules, revoked_cas }
    }

    /// Whether the current lists revoke a connected client. `chain` has the certificates that it
    /// has sent, its own first.
    pub(crate) fn revokes(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> bool {
        let chain = chain.get(..=INTERMEDIATES_MAX).unwrap_or(chain);
        let mut sent = chain.iter().filter_map(|certificate| serial_and_issuer(certificate));
        if !sent.any(|(serial, issuer)| self.may_revoke(serial, issuer)) {
            return false;
        }
        let verdicts = self.verifiers.iter().filter_map(|verifier| {
            let mut times = last_valid_times(verifier, chain, now).into_iter().rev();
            times.find_map(|at| self.judge(verifier, chain, unix_time(at), now))
        });
        // A client that the CAs of one server name still accept would only connect again.
        verdicts.reduce(|all, one| all && one).unwrap_or(false)
    }

    /// Rules out nearly all clients by serial number and issuer, without verifying a signature.
    pub(crate) fn may_revoke(&self, serial: &[u8], issuer: &[u8]) -> bool {
        let mut lists = self.revocation.lists().iter();
        lists.any(|list| list.has(serial))
            || (!self.revoked_cas.is_empty() && self.revoked_cas.contains(&canonical(issuer)))
    }

    /// Whether all paths that were valid `at` that time are revoked `now`. `None`: there is no
    /// path.
    fn judge(
        &self,
        verifier: &PathSearch,
        chain: &[CertificateDer<'_>],
        at: UnixTime,
        now: UnixTime,
    ) -> Option<bool> {
        let (own, intermediates) = chain.split_first()?;
        let lists = self.revocation.valid_at(now);
        let listed = verifier.listed();
        // Whether there is a path is recorded in the callback, and not read from the error: webpki
        // returns one error for all paths, and a client can provoke another one than `CertRevoked`.
        let has_path = Cell::new(false);
        let outcome = verifier.verify(own, intermediates, at, &|path, anchor| {
            has_path.set(true);
            let is_revoked = lists.check_path(path, &self.rules, now) == Err(Error::CertRevoked)
                || (self.revoked_cas.contains(&listed[anchor].facts.subject)
                    && cut_off(listed, &lists).contains(&anchor));
            if is_revoked { Err(Error::CertRevoked) } else { Ok(()) }
        });
        has_path.get().then(|| outcome.is_err())
    }
}

/// A connection outlives its certificates, so its path may only be valid at an earlier time. The
/// last such time is `now`, or the expiry of a certificate.
fn last_valid_times(
    verifier: &PathSearch,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
) -> BTreeSet<i64> {
    let sent = chain.iter().filter_map(|der| Some(end_and_issuer_of(der)?.0));
    let cas = verifier.listed().iter().filter(|one| one.facts.may_sign().is_ok());
    let ends = sent.chain(cas.filter_map(|one| Some(one.facts.validity?.1)));
    ends.map(|end| end.min(seconds(now))).collect()
}

/// The contents of these two fields of a certificate (RFC 5280 §4.1).
pub fn serial_and_issuer(certificate: &[u8]) -> Option<(&[u8], &[u8])> {
    const VERSION: u8 = 0xa0;
    let mut fields = der::contents(der::contents(certificate));
    if fields.first() == Some(&VERSION) {
        fields = der::first(fields)?.1;
    }
    let (serial, rest) = der::first(fields)?;
    let (_algorithm, issuer) = der::first(rest)?;
    Some((der::contents(serial), der::contents(issuer)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnRevoked;
    use crate::clients::tests::Fixture;
    use crate::testing::{Ca, CrlOptions, IN_2027, without_extensions};

    fn closing(cas: &[&Ca], lists: &[String]) -> Fixture {
        let mut fixture = Fixture::new(cas, lists);
        assert!(!fixture.clients.as_ref().unwrap().closes_revoked);
        fixture.settings.clients.on_revoked = OnRevoked::Close;
        fixture.settings.clients.crl_expired = CrlExpired::Refuse;
        fixture.read();
        fixture
    }

    fn revokes(fixture: &Fixture, chain: &[CertificateDer<'_>], year: i64) -> bool {
        let now = unix_time(IN_2027.cast_signed() + (year - 2027) * 365 * 86_400);
        fixture.clients.as_ref().unwrap().recheck.as_ref().unwrap().revokes(chain, now)
    }

    /// All combinations of listed CAs, sent intermediates and revoked certificates, with the
    /// handshake as the reference.
    #[test]
    fn a_connected_client_is_revoked_exactly_if_the_lists_now_refuse_its_handshake() {
        let root = Ca::new("root");
        let upper = Ca::until(2040, "upper", Some((&root, 7)));
        let lower = Ca::until(2040, "lower", Some((&upper, 7)));
        let cas = [&root, &upper, &lower];
        let chain = [&lower.chain(7)[..], &[upper.certificate.der().clone()]].concat();
        let mut verdicts = BTreeSet::new();
        for listed in 1..8 {
            let listed: Vec<_> =
                (0..3).filter(|at| listed >> at & 1 == 1).map(|at| cas[at]).collect();
            let before = Fixture::new(&listed, &[]);
            for revoker in 0..4 {
                let lists = [0, 1, 2].map(|at| cas[at].list(&[if at == revoker { 7 } else { 8 }]));
                let after = closing(&listed, &lists);
                for sent in (1..=3).map(|length| &chain[..length]) {
                    let expected = before.verify(sent).is_ok() && after.verify(sent).is_err();
                    assert_eq!(revokes(&after, sent, 2027), expected, "{revoker} {}", sent.len());
                    verdicts.insert(expected);
                }
            }
        }
        assert_eq!(verdicts.len(), 2);
    }

    /// The CAs expire in 2030 and 2040, and the lists in 2049.
    #[test]
    fn only_an_entry_in_a_current_list_counts_whatever_else_has_expired() {
        let root = Ca::new("root");
        let issuing = Ca::until(2030, "issuing", Some((&root, 1)));
        let revoked = Ca::until(2040, "revoked", Some((&root, 2)));
        let fixture = closing(&[&root, &revoked], &[root.list(&[2]), issuing.list(&[7])]);
        for (year, counts) in [(2027, true), (2035, true), (2045, true), (2050, false)] {
            assert_eq!(revokes(&fixture, &issuing.chain(7), year), counts, "{year}");
            assert_eq!(revokes(&fixture, &[revoked.client(8)], year), counts, "{year}");
            assert!(!revokes(&fixture, &issuing.chain(8), year), "{year}");
        }
    }

    #[test]
    fn a_forged_list_a_namesake_and_a_removed_ca_close_nobody() {
        let root = Ca::new("root");
        let [ours, twin] = [1, 2].map(|serial| Ca::until(2040, "issuing", Some((&root, serial))));
        let key_id = crate::files::facts::key_id_of(ours.certificate.der());
        let forged = CrlOptions {
            key_id: key_id.map(rcgen::KeyIdMethod::PreSpecified),
            ..CrlOptions::default()
        };
        for (ca, list) in [
            (&root, twin.list_with(2026, &[7], &forged)),
            (&root, twin.list(&[7])),
            (&twin, ours.list(&[7])),
        ] {
            assert!(!revokes(&closing(&[ca], &[list]), &ours.chain(7), 2027));
        }
    }

    #[test]
    fn neither_an_old_format_nor_further_intermediates_hide_a_revoked_client() {
        let root = Ca::new("root");
        let [issuing, expired] =
            [2040, 2020].map(|year| Ca::until(year, "issuing", Some((&root, 1))));
        let fixture = closing(&[&root], &[issuing.list(&[200])]);
        let [own, sent] = issuing.chain(200);
        let of_v1 = without_extensions(&own, issuing.issuer.key()).into();
        assert!(revokes(&fixture, &[of_v1, sent.clone()], 2027));
        let padded = [own, expired.certificate.der().clone(), sent, vec![0x30, 0].into()];
        assert!(revokes(&fixture, &padded, 2027));
        assert!(!revokes(&fixture, &[], 2027));
    }
}
