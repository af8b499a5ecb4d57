//! Which clients a listener accepts: CAs that were renewed, expired or revoked, and lists in every
//! form.

use super::*;
use crate::files::facts::key_id_of;
use crate::testing::{Ca, CrlOptions, IN_2027, MemoryFolder, der_of, params, pem, with_client_ca};
use rcgen::{BasicConstraints, CrlScope, DnValue, IsCa, KeyIdMethod};
use rustls::pki_types::{CertificateDer, UnixTime};
use std::time::{Duration, UNIX_EPOCH};

/// A listener that requests client certificates.
pub(super) struct Fixture {
    pub(super) folder: MemoryFolder,
    pub(super) settings: ServerSettings,
    pub(super) clients: Option<ClientVerification>,
    pub(super) report: TlsReport,
}

impl Fixture {
    /// With these lists, each in a file that is named by its number.
    pub(super) fn new(bundle: &[&Ca], lists: &[String]) -> Self {
        let mut folder = MemoryFolder::default();
        folder.write("ca.crt", &bundle.iter().map(|ca| ca.pem()).collect::<String>());
        let mut settings = with_client_ca("ca.crt", ClientAuth::Required);
        for (index, list) in lists.iter().enumerate() {
            let name = format!("{index}.crl");
            folder.write(&name, list);
            settings.clients.crl.push(name.into());
        }
        let mut fixture = Self { folder, settings, clients: None, report: TlsReport::default() };
        fixture.read();
        fixture
    }

    /// Like [`Self::new`], with the default of `crl_missing`.
    pub(super) fn demanding(bundle: &[&Ca], lists: &[String]) -> Self {
        let mut fixture = Self::new(bundle, lists);
        fixture.settings.clients.crl_missing = CrlMissing::Refuse;
        fixture.read();
        fixture
    }

    /// With this text as `client_ca`.
    pub(super) fn with_file(text: &str) -> Self {
        let mut fixture = Self::new(&[], &[]);
        fixture.folder.write("ca.crt", text);
        fixture.read();
        fixture
    }

    /// As after a change of files.
    pub(super) fn read(&mut self) {
        let now = UNIX_EPOCH + Duration::from_secs(IN_2027);
        self.report = TlsReport::at(now);
        let policy = TlsPolicy::new(&self.settings);
        let before = self.clients.take();
        let former =
            before.as_ref().map(|clients| FormerVerification { clients, keeps_last_good: true });
        let files = self.folder.files();
        let report = &mut self.report;
        self.clients =
            ClientVerification::read("x", &self.settings, &files, &policy, former, report);
    }

    pub(super) fn verify(&self, chain: &[CertificateDer<'static>]) -> Result<(), String> {
        let (own, intermediates) = chain.split_first().unwrap();
        let trust = self.clients.as_ref().unwrap().trust(None).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(IN_2027));
        let verified = trust.verifier.verify_client_cert(own, intermediates, now);
        verified.map(drop).map_err(|error| format!("{error:?}"))
    }

    fn accepts(&self, client: &CertificateDer<'static>) -> bool {
        self.verify(std::slice::from_ref(client)).is_ok()
    }

    pub(super) fn mistakes(&self) -> Vec<String> {
        let mistakes = self.report.mistakes.iter();
        mistakes.map(|found| format!("{}: {found}", found.key)).collect()
    }

    pub(super) fn warnings(&self) -> String {
        let warnings = self.report.warnings.iter().map(ToString::to_string);
        warnings.collect::<Vec<_>>().join("\n")
    }
}

#[test]
fn a_list_with_a_wrong_signature_is_a_mistake_and_the_former_one_stays() {
    let [ours, forger] = ["devices", "devices"].map(Ca::new);
    let mut fixture = Fixture::new(&[&ours], &[ours.list(&[7])]);
    let [revoked, good] = [7, 8].map(|serial| ours.client(serial));
    let options = CrlOptions { key_id: Some(ours.key_id.clone()), ..CrlOptions::default() };
    let mut written = forger.list_with(2027, &[], &options);
    for _ in 0..2 {
        fixture.folder.write("0.crl", &written);
        fixture.read();
        assert!(!fixture.accepts(&revoked) && fixture.accepts(&good));
        let mistakes = fixture.mistakes();
        assert!(mistakes[0].starts_with("crl: 0.crl"), "{mistakes:?}");
        // With its own key identifier it is the list of another CA, and ours has none.
        written = forger.list(&[]);
    }
}

#[test]
fn names_of_cas_that_do_not_fit_into_a_handshake_are_not_sent() {
    let cas: Vec<_> = (0..66).map(|number| Ca::new(&format!("{number:0>1000}"))).collect();
    for (count, sent) in [(60, 60), (66, 0)] {
        let fixture = Fixture::new(&cas.iter().take(count).collect::<Vec<_>>(), &[]);
        let trust = fixture.clients.as_ref().unwrap().trust(None).unwrap();
        assert_eq!(trust.verifier.root_hint_subjects().len(), sent);
        assert_eq!(fixture.warnings().contains("64 KiB"), sent == 0);
        assert!(fixture.accepts(&cas[count - 1].client(1)));
    }
}

#[test]
fn a_broken_list_keeps_no_other_from_being_renewed() {
    let [a, b] = ["a", "b"].map(Ca::new);
    let mut fixture = Fixture::new(&[&a, &b], &[a.list(&[7]), b.list(&[7])]);
    fixture.folder.write("0.crl", "half of i");
    fixture.folder.write("1.crl", &b.list(&[7, 8]));
    fixture.read();
    assert!(!fixture.accepts(&a.client(7)) && fixture.accepts(&a.client(8)));
    assert!(!fixture.accepts(&b.client(8)) && fixture.accepts(&b.client(9)));
    assert_eq!(fixture.mistakes().len(), 1);
}

#[test]
fn a_renewed_ca_of_the_same_name_has_lists_of_its_own() {
    let [old, new] = ["devices", "devices"].map(Ca::new);
    for lists in [vec![old.list(&[7])], vec![new.list(&[8])], vec![old.list(&[7]), new.list(&[8])]]
    {
        let fixture = Fixture::new(&[&old, &new], &lists);
        assert_eq!(fixture.report.warnings.len(), 2 - lists.len(), "only of a CA without a list");
        assert!(fixture.accepts(&old.client(8)) && fixture.accepts(&new.client(7)));
        let revoked = [old.client(7), new.client(8)].map(|client| !fixture.accepts(&client));
        let count = revoked.into_iter().filter(|revoked| *revoked).count();
        assert_eq!(count, lists.len());
    }
    // The old CA is gone, and its list is still there.
    let fixture = Fixture::new(&[&new], &[old.list(&[7])]);
    assert!(fixture.accepts(&new.client(7)));
    assert!(fixture.warnings().contains("another CN=devices"), "{}", fixture.warnings());
}

#[test]
fn the_newer_list_of_a_ca_counts_in_either_order() {
    let ca = Ca::new("devices");
    let list = |year, serial| ca.list_with(year, &[serial], &CrlOptions::default());
    let [old, new] = [list(2025, 7), list(2026, 8)];
    for text in [format!("{old}{new}"), format!("{new}{old}")] {
        let fixture = Fixture::new(&[&ca], &[text]);
        assert_eq!(fixture.clients.as_ref().unwrap().revocation.count(), 1);
        assert!(fixture.accepts(&ca.client(7)) && !fixture.accepts(&ca.client(8)));
        assert!(fixture.warnings().contains("by the same CA"));
    }
}

#[test]
fn a_revoked_client_is_refused_whatever_the_distribution_point() {
    let ca = Ca::new("devices");
    for scope in [None, Some(CrlScope::UserCertsOnly)] {
        let options =
            CrlOptions { uri: Some("http://new.example/b.crl"), scope, ..CrlOptions::default() };
        let parts = [ca.list_with(2026, &[7], &options), ca.list(&[8])];
        let fixture = Fixture::new(&[&ca], &parts);
        assert!(fixture.verify(&[ca.client(7)]).unwrap_err().contains("Revoked"));
        assert!(!fixture.accepts(&ca.client(8)) && fixture.accepts(&ca.client(9)));
    }
}

#[test]
fn a_revoked_intermediate_in_the_bundle_is_no_ca_any_more() {
    let root = Ca::new("root");
    let [good, revoked] = [1, 2].map(|serial| Ca::until(2040, "inter", Some((&root, serial))));
    let below = Ca::until(2040, "below", Some((&revoked, 1)));
    let fixture = Fixture::new(&[&root, &good, &revoked, &below], &[root.list(&[2])]);
    let warnings = fixture.warnings();
    assert!(warnings.contains("CN=inter is revoked"), "{warnings}");
    assert!(warnings.contains("CN=below is revoked"), "{warnings}");
    assert!(fixture.accepts(&good.client(1)));
    for ca in [&revoked, &below] {
        assert!(!fixture.accepts(&ca.client(1)));
        let chain = [ca, &revoked].map(|ca| ca.certificate.der().clone());
        let chain = [&[ca.client(1)][..], &chain].concat();
        assert!(fixture.verify(&chain).unwrap_err().contains("Revoked"));
    }
}

#[test]
fn the_list_of_an_intermediate_is_verified_when_a_client_sends_the_intermediate() {
    let root = Ca::new("root");
    let [ours, twin] = [1, 2].map(|serial| Ca::until(2040, "inter", Some((&root, serial))));
    let fixture = Fixture::new(&[&root], &[ours.list(&[7])]);
    assert!(fixture.warnings().contains("not in client_ca"));
    for _ in 0..2 {
        fixture.verify(&twin.chain(7)).unwrap();
        fixture.verify(&ours.chain(8)).unwrap();
        fixture.verify(&ours.chain(7)).unwrap_err();
    }
}

#[test]
fn cas_that_have_signed_each_other_hide_no_revocation() {
    let root = Ca::new("root");
    let one = Ca::until(2040, "one", Some((&root, 1)));
    let two = Ca::until(2040, "two", Some((&one, 2)));
    let mut again = params("one");
    again.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = again.signed_by(one.issuer.key(), &two.issuer).unwrap();
    let crossed = Ca { certificate, ..Ca::new("unused") };
    for (revoked, gets_in) in [(9, true), (1, false)] {
        let fixture = Fixture::new(&[&root, &one, &two, &crossed], &[root.list(&[revoked])]);
        assert_eq!([&one, &two].map(|ca| fixture.accepts(&ca.client(7))), [gets_in; 2]);
    }
}

#[test]
fn a_revoked_client_is_refused_under_a_reissued_intermediate() {
    let root = Ca::new("root");
    let inter = Ca::until(2040, "inter", Some((&root, 1)));
    let mut params = params("inter");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_identifier_method = KeyIdMethod::PreSpecified(b"another tool".to_vec());
    let reissued = params.signed_by(inter.issuer.key(), &root.issuer).unwrap();
    let options =
        CrlOptions { key_id: Some(params.key_identifier_method), ..CrlOptions::default() };
    for list in [inter.list(&[7]), inter.list_with(2026, &[7], &options)] {
        for certificate in [&inter.certificate, &reissued] {
            let fixture = Fixture::new(&[&root], std::slice::from_ref(&list));
            let chain = |serial| [inter.client(serial), certificate.der().clone()];
            fixture.verify(&chain(8)).unwrap();
            assert!(fixture.verify(&chain(7)).unwrap_err().contains("Revoked"));
        }
    }
}

#[test]
fn a_forged_list_of_an_intermediate_refuses_its_clients() {
    let root = Ca::new("root");
    let [ours, twin] = [1, 2].map(|serial| Ca::until(2040, "inter", Some((&root, serial))));
    let key_id = key_id_of(ours.certificate.der()).unwrap();
    let options =
        CrlOptions { key_id: Some(KeyIdMethod::PreSpecified(key_id)), ..CrlOptions::default() };
    let forged = twin.list_with(2027, &[], &options);
    let fixture = Fixture::new(&[&root], &[ours.list(&[7]), forged]);
    for _ in 0..2 {
        let error = fixture.verify(&ours.chain(7)).unwrap_err();
        assert!(error.contains("InvalidCrlSignature"), "{error}");
    }
}

#[test]
fn intermediates_of_one_name_need_no_key_id_in_their_lists() {
    let root = Ca::new("root");
    let [old, new] = [1, 2].map(|serial| Ca::until(2040, "inter", Some((&root, serial))));
    let lists = [old.list_without_key_id(2025, &[7]), new.list_without_key_id(2026, &[8])];
    let fixture = Fixture::new(&[&root], &lists);
    for _ in 0..2 {
        fixture.verify(&old.chain(8)).unwrap();
        assert!(fixture.verify(&old.chain(7)).unwrap_err().contains("Revoked"));
        fixture.verify(&new.chain(7)).unwrap();
        assert!(fixture.verify(&new.chain(8)).unwrap_err().contains("Revoked"));
    }
    // The old CA has revoked nothing.
    let fixture = Fixture::new(&[&root], &lists[1..]);
    fixture.verify(&old.chain(8)).unwrap();
}

#[test]
fn the_newer_list_of_an_intermediate_counts_in_either_order() {
    let root = Ca::new("root");
    let inter = Ca::until(2040, "inter", Some((&root, 1)));
    let [old, new] = [(2025, 7), (2026, 8)].map(|(year, serial)| {
        let with_key_id = inter.list_with(year, &[serial], &CrlOptions::default());
        [inter.list_without_key_id(year, &[serial]), with_key_id]
    });
    for (old, new) in old.iter().zip(&new) {
        for text in [format!("{old}{new}"), format!("{new}{old}")] {
            let fixture = Fixture::new(&[&root], &[text]);
            fixture.verify(&inter.chain(7)).unwrap();
            assert!(fixture.verify(&inter.chain(8)).unwrap_err().contains("Revoked"));
        }
    }
}

#[test]
fn a_path_with_more_intermediates_than_allowed_is_refused() {
    let root = Ca::new("root");
    let inter = Ca::until(2040, "inter", Some((&root, 1)));
    let mut fixture = Fixture::new(&[&root], &[]);
    for (most, is_accepted) in [(1, true), (0, false)] {
        fixture.settings.clients.intermediates_max = Some(most);
        fixture.clients = None;
        fixture.read();
        assert_eq!(fixture.verify(&inter.chain(1)).is_ok(), is_accepted);
        assert!(fixture.accepts(&root.client(2)));
    }
}

#[test]
fn at_most_six_intermediates_of_a_chain_are_used() {
    let root = Ca::new("root");
    let inter = Ca::until(2040, "inter", Some((&root, 1)));
    let fixture = Fixture::new(&[&root], &[]);
    let unrelated = Ca::new("strange").certificate.der().clone();
    for (before, is_found) in [(5, true), (6, false)] {
        let mut chain = vec![unrelated.clone(); before + 1];
        chain[0] = inter.client(1);
        chain.push(inter.certificate.der().clone());
        assert_eq!(fixture.verify(&chain).is_ok(), is_found);
    }
}

#[test]
fn intermediates_of_one_name_do_not_exhaust_path_building() {
    let root = Ca::new("root");
    let [old, new] = [1, 2].map(|serial| Ca::until(2040, "inter", Some((&root, serial))));
    let fixture = Fixture::new(&[&root], &[]);
    for ca in [&old, &new] {
        let both = [&old, &new].map(|ca| ca.certificate.der().clone());
        fixture.verify(&[&[ca.client(1)][..], &both].concat()).unwrap();
    }
    // Each may have signed any other, and the CA any of them: webpki gives up after a hundred
    // signatures.
    let maze: Vec<_> = (0..6).map(|_| Ca::new("root")).collect();
    let mut chain = vec![maze[0].client(1)];
    chain.extend(maze[1..].iter().map(|ca| ca.certificate.der().clone()));
    chain.push(old.certificate.der().clone());
    let error = fixture.verify(&chain).unwrap_err();
    assert!(error.contains("BadSignature"), "{error}");
}

#[test]
fn clients_of_an_expired_ca_are_refused_until_it_is_renewed() {
    let [old, new] = [2026, 2040].map(|year| Ca::until(year, "devices", None));
    let fixture = Fixture::new(&[&old, &new], &[]);
    assert!(fixture.warnings().contains("its clients are refused"));
    let error = fixture.verify(&[old.client(1)]).unwrap_err();
    assert!(error.contains("AuthorityExpired"), "{error}");
    assert!(fixture.accepts(&new.client(1)));
    // The same key, signed anew.
    let mut params = params("devices");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let renewed = params.self_signed(old.issuer.key()).unwrap();
    let mut fixture = Fixture::new(&[&old], &[]);
    fixture.folder.write("ca.crt", &(old.pem() + &renewed.pem()));
    fixture.read();
    assert!(fixture.accepts(&old.client(1)));
}

#[test]
fn a_list_that_cannot_be_used_is_named_with_its_file_and_line() {
    let ca = Ca::new("devices");
    let list = ca.list(&[7]);
    let mut der = der_of(&list);
    // `cRLNumber` becomes `deltaCRLIndicator`.
    let number = der.windows(5).position(|id| id == [6, 3, 0x55, 0x1d, 20]);
    der[number.unwrap() + 4] = 27;
    let fixture = Fixture::new(&[&ca], &[list, format!("\n{}", pem("X509 CRL", &der))]);
    assert!(fixture.clients.is_none());
    let mistakes = fixture.mistakes();
    let expected = "crl[1]: 1.crl, line 2: only what has changed since another list";
    assert!(mistakes[0].starts_with(expected), "{mistakes:?}");
}

#[test]
fn the_list_of_another_server_names_ca_causes_no_warning() {
    let [ours, others] = ["ours", "others"].map(Ca::new);
    let mut fixture = Fixture::new(&[&ours], &[ours.list(&[7]), others.list(&[7])]);
    assert!(fixture.warnings().contains("not in client_ca"));
    fixture.folder.write("others.crt", &others.pem());
    let mut pair = fixture.settings.pairs[0].clone();
    pair.client_ca = Some("others.crt".into());
    fixture.settings.pairs.push(pair);
    fixture.read();
    assert_eq!(fixture.warnings(), "");
}

#[test]
fn a_list_is_read_with_the_larger_size_limit() {
    let ca = Ca::new("devices");
    let fixture = Fixture::new(&[&ca], &[ca.list(&[7])]);
    let short = |path: &Path| match path.extension() {
        Some(extension) if extension == "crl" => Err(std::io::ErrorKind::FileTooLarge.into()),
        _ => Ok(fixture.folder.text(path.to_str().unwrap()).into()),
    };
    let long = |path: &Path| Ok(fixture.folder.text(path.to_str().unwrap()).into());
    let files = TlsFiles::new(short, long, |_| Ok(Vec::new()));
    let policy = TlsPolicy::new(&fixture.settings);
    let mut report = TlsReport::default();
    let read = ClientVerification::read("x", &fixture.settings, &files, &policy, None, &mut report);
    assert_eq!(read.unwrap().revocation.count(), 1);
}

/// Names that are the same as "Device CA" (RFC 5280 §7.1).
fn spellings() -> [DnValue; 3] {
    let printable = |text: &str| DnValue::PrintableString(text.try_into().unwrap());
    [printable("Device CA"), printable("device  ca"), " DEVICE CA".into()]
}

#[test]
fn a_list_is_matched_to_its_ca_by_signature_and_not_by_name() {
    let ca = Ca::new("Device CA");
    let names = spellings().into_iter().chain(["Former name".into()]);
    for name in names {
        let called = ca.renamed(name.clone());
        for list in [called.list(&[7]), called.list_without_key_id(2026, &[7])] {
            let fixture = Fixture::new(&[&ca], &[list]);
            assert!(!fixture.accepts(&ca.client(7)), "{name:?}");
            assert!(fixture.accepts(&ca.client(8)), "{name:?}");
            assert_eq!(fixture.warnings(), "");
        }
    }
}

#[test]
fn a_ca_of_two_names_has_a_list_for_each() {
    let ca = Ca::new("New CA");
    let former = ca.renamed("Old CA");
    for years in [[2025, 2026], [2026, 2025]] {
        let lists = [
            ca.list_with(years[0], &[7], &CrlOptions::default()),
            former.list_with(years[1], &[8], &CrlOptions::default()),
        ];
        let fixture = Fixture::new(&[&ca], &lists);
        assert!(!fixture.accepts(&ca.client(7)) && fixture.accepts(&ca.client(8)));
        // Without a list of its own name, that of the other name counts.
        let fixture = Fixture::new(&[&ca], &lists[1..]);
        assert!(fixture.accepts(&ca.client(7)) && !fixture.accepts(&ca.client(8)));
    }
}

#[test]
fn a_client_is_accepted_however_its_certificate_spells_its_issuer() {
    let root = Ca::new("Device CA");
    let other_ca = Ca::new("Device CA");
    for name in spellings() {
        let inter = Ca::until(2040, "Device CA", Some((&root.renamed(name.clone()), 3)));
        let below = inter.renamed(name.clone());
        let fixture = Fixture::new(&[&root], &[root.list(&[7]), inter.list(&[7])]);
        let direct = root.renamed(name.clone());
        assert!(fixture.accepts(&direct.client(8)), "{name:?}");
        let error = fixture.verify(&[direct.client(7)]).unwrap_err();
        assert!(error.contains("Revoked"), "{error}");
        fixture.verify(&below.chain(8)).unwrap();
        let error = fixture.verify(&below.chain(7)).unwrap_err();
        assert!(error.contains("Revoked"), "{error}");
        assert!(!fixture.accepts(&other_ca.renamed(name).client(8)));
    }
}

#[test]
fn a_name_respelt_after_signing_fails_the_signature() {
    let ca = Ca::new("Device CA");
    let signed = ca.renamed("device ca").client(8);
    let mut forged = signed.to_vec();
    // The subject, by which a broker may grant other rights.
    let at = forged.windows(8).position(|bytes| bytes == b"\x0c\x06device");
    let at = at.unwrap() + 2;
    forged[at..at + 6].copy_from_slice(b"DEVICE");
    let fixture = Fixture::new(&[&ca], &[]);
    assert!(fixture.accepts(&signed));
    for chain in [vec![forged.clone().into()], vec![forged.into(), signed]] {
        let error = fixture.verify(&chain).unwrap_err();
        assert!(error.contains("BadSignature"), "{error}");
    }
}

#[test]
fn the_digest_covers_cas_and_revoked_clients_but_no_paths_orders_or_dates() {
    let [a, b] = ["a", "b"].map(Ca::new);
    let digest = |cas: &[&Ca], lists: &[String]| Fixture::new(cas, lists).clients.unwrap().digest;
    let own = digest(&[&a, &b], &[a.list(&[7, 8]) + &b.list(&[])]);
    let reissued = a.list_with(2027, &[8, 7], &CrlOptions::default());
    assert_eq!(digest(&[&b, &a, &a], &[b.list(&[]), reissued]), own);
    assert_ne!(digest(&[&a], &[a.list(&[7, 8])]), own);
    assert_ne!(digest(&[&a, &b], &[a.list(&[7]), b.list(&[])]), own);
    assert_ne!(digest(&[&a, &b], &[a.list(&[7]), b.list(&[8])]), own);
}

/// All combinations of listed CAs and of lists, for a device that sends both intermediates.
#[test]
fn a_client_needs_a_list_of_each_ca_on_its_path_and_check_names_the_listed_ones() {
    let root = Ca::new("root");
    let upper = Ca::until(2040, "upper", Some((&root, 1)));
    let lower = Ca::until(2040, "lower", Some((&upper, 1)));
    let cas = [("CN=root", &root), ("CN=upper", &upper), ("CN=lower", &lower)];
    let chain = [&lower.chain(7)[..], &[upper.certificate.der().clone()]].concat();
    for listed in 1..=3 {
        for without in 0..=3 {
            let others = cas.iter().enumerate().filter(|(at, _)| *at != without);
            let lists: Vec<_> = others.map(|(_, (_, ca))| ca.list(&[])).collect();
            let bundle: Vec<_> = cas[..listed].iter().map(|(_, ca)| *ca).collect();
            Fixture::new(&bundle, &lists).verify(&chain).unwrap();
            let fixture = Fixture::demanding(&bundle, &lists);
            assert_eq!(fixture.report.lockouts.len(), usize::from(without < listed));
            match cas.get(without) {
                None => fixture.verify(&chain).unwrap(),
                Some((name, _)) => {
                    let refusal = fixture.verify(&chain).unwrap_err();
                    assert!(refusal.contains(name) && refusal.contains("NoList"), "{refusal}");
                }
            }
        }
    }
}

#[test]
fn pinned_devices_and_cas_without_clients_need_no_list() {
    let root = Ca::new("root");
    let retired = Ca::until(2020, "retired", None);
    let revoked = Ca::until(2040, "revoked", Some((&root, 1)));
    let key = rcgen::KeyPair::generate().unwrap();
    let pinned = params("pinned").self_signed(&key).unwrap();
    let mut fixture = Fixture::demanding(&[&root], &[root.list(&[1])]);
    fixture
        .folder
        .write("ca.crt", &[root.pem(), retired.pem(), revoked.pem(), pinned.pem()].concat());
    fixture.read();
    assert_eq!(fixture.report.lockouts, []);
    assert!(fixture.accepts(pinned.der()) && fixture.accepts(&root.client(2)));
}

/// A self-signed certificate with the name and key of `ca`, without basicConstraints. Without
/// `usages`, it is of X.509 v1.
fn unmarked(ca: &Ca, name: &str, usages: &[rcgen::KeyUsagePurpose]) -> CertificateDer<'static> {
    let key = ca.issuer.key();
    let mut own = params(name);
    own.key_usages = usages.to_vec();
    let der = own.self_signed(key).unwrap().der().clone();
    if usages.is_empty() { crate::testing::without_extensions(&der, key).into() } else { der }
}

#[test]
fn a_pinned_device_that_counts_as_a_ca_needs_no_list_and_then_signs_for_nobody() {
    use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign};
    let [root, device] = ["root", "device"].map(Ca::new);
    for usages in [&[][..], &[DigitalSignature, KeyCertSign]] {
        let pinned = unmarked(&device, "device", usages);
        let mut fixture = Fixture::demanding(&[&root], &[root.list(&[])]);
        fixture.folder.write("ca.crt", &(root.pem() + &pem("CERTIFICATE", &pinned)));
        fixture.read();
        assert_eq!(fixture.report.lockouts, []);
        assert!(fixture.warnings().contains("no list of CN=device; a device with that very"));
        assert!(fixture.accepts(&pinned) && !fixture.accepts(&device.client(1)));
    }
}

#[test]
fn a_root_without_basic_constraints_needs_a_list_where_the_files_show_that_it_is_one() {
    let [other, old, namesake] = ["other", "old", "old"].map(Ca::new);
    let issuing = Ca::until(2040, "issuing", Some((&old, 1)));
    let version_1 = pem("CERTIFICATE", &unmarked(&old, "old", &[]));
    let only_signs = unmarked(&old, "old", &[rcgen::KeyUsagePurpose::KeyCertSign]);
    for (cas, lists) in [
        (other.pem() + &pem("CERTIFICATE", &only_signs), other.list(&[])),
        (issuing.pem() + &version_1, issuing.list(&[])),
        (version_1.clone(), issuing.list(&[])),
        (namesake.pem() + &version_1, namesake.list(&[])),
    ] {
        let mut fixture = Fixture::demanding(&[], &[]);
        fixture.folder.write("ca.crt", &cas);
        fixture.folder.write("0.crl", &lists);
        fixture.settings.clients.crl.push("0.crl".into());
        fixture.read();
        assert_eq!(fixture.report.lockouts.len(), 1, "{}", fixture.warnings());
    }
}

#[test]
fn no_session_of_a_ca_without_a_list_resumes_once_lists_are_demanded() {
    let [a, b] = ["a", "b"].map(Ca::new);
    let [lenient, demanding] = [Fixture::new, Fixture::demanding]
        .map(|fixture| fixture(&[&a, &b], &[a.list(&[])]).clients.unwrap());
    assert_ne!(lenient.trusts[0].1.fingerprint, demanding.trusts[0].1.fingerprint);
    assert_ne!(lenient.digest, demanding.digest);
}

#[test]
fn a_root_that_is_added_without_its_list_is_not_taken_until_that_has_come() {
    let root = Ca::new("root");
    let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
    let mut fixture = Fixture::demanding(&[&issuing], &[issuing.list(&[])]);
    fixture.folder.write("ca.crt", &[issuing.pem(), root.pem()].concat());
    fixture.folder.write("0.crl", &issuing.list(&[7]));
    fixture.read();
    assert_eq!(fixture.mistakes().len(), 1);
    assert!(fixture.accepts(&issuing.client(8)) && !fixture.accepts(&issuing.client(7)));
    fixture.folder.write("0.crl", &[issuing.list(&[7]), root.list(&[])].concat());
    fixture.read();
    assert!(fixture.mistakes().is_empty());
    assert!(fixture.accepts(&issuing.client(8)) && fixture.accepts(&root.client(2)));
}
