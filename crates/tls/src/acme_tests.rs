//! A listener with `acme`, through renewals and reloads.

use super::*;
use crate::testing::{Ca, MemoryFolder, files_of, pair, settings};
use crate::{ServerSettings, Store};

fn subject(name: &str) -> AcmeSubject {
    let directory = "https://ca.test/dir".to_owned();
    AcmeSubject { directory, names: vec![name.to_owned()], key_type: AcmeKeyType::P256 }
}

fn with_acme(name: &str) -> ServerSettings {
    ServerSettings { acme: Some(subject(name)), pairs: Vec::new(), ..settings() }
}

fn pems(subject: &AcmeSubject) -> (String, Secret) {
    let key = subject.key_type.generate().unwrap();
    let chain = subject.parameters().unwrap().self_signed(&key).unwrap().pem();
    (chain, Secret::new(key.serialize_pem()))
}

fn issued(name: &str) -> IssuedCertificate {
    let (chain, key) = pems(&subject(name));
    IssuedCertificate::parse(&subject(name), &chain, &key).unwrap()
}

fn serves(store: &Store, issued: &IssuedCertificate) -> bool {
    store.first_certificate() == *issued.der()
}

#[test]
fn a_certificate_needs_the_names_the_key_and_the_kind_of_key_of_its_subject() {
    let wanted = subject("a.test");
    let (chain, key) = pems(&wanted);
    let rsa = pems(&AcmeSubject { key_type: AcmeKeyType::Rsa2048, ..wanted.clone() });
    for ((chain, key), error) in [
        (pems(&subject("b.test")), "other names"),
        ((chain, pems(&wanted).1), "does not match"),
        (rsa, "another kind of key"),
        (("<html>".to_owned(), key), "the certificate"),
    ] {
        let found = IssuedCertificate::parse(&wanted, &chain, &key).unwrap_err();
        assert!(found.contains(error), "{found}");
    }
}

#[test]
fn a_listener_awaits_the_certificate_of_its_own_subject() {
    let mut folder = MemoryFolder::default();
    folder.write_pair("other", &pair());
    let pairs = vec![files_of("certificates[0]", "other")];
    let settings = ServerSettings { pairs, ..with_acme("a.test") };
    let store = Store::load("mqtts", &settings, &folder.files()).unwrap();
    store.commit(store.prepare(&settings, &folder.files()).unwrap());
    assert!(!store.install(&subject("b.test"), &issued("b.test")));
    assert!(store.awaits_certificate());

    let own = issued("a.test");
    assert!(store.install(&subject("a.test"), &own));
    assert!(!store.install(&subject("a.test"), &own));
    assert!(serves(&store, &own) && !store.awaits_certificate());
    assert_eq!(store.contents().keys, 2);
}

#[test]
fn a_reload_keeps_the_former_certificate_until_the_new_one_is_there() {
    let former = pair();
    let folder = MemoryFolder::with(&former);
    let store = Store::load("mqtts", &settings(), &folder.files()).unwrap();
    for name in ["a.test", "b.test"] {
        store.commit(store.prepare(&with_acme(name), &folder.files()).unwrap());
        assert_eq!(store.first_certificate(), *former.cert.der());
    }
    let own = issued("b.test");
    store.install(&subject("b.test"), &own);
    assert!(serves(&store, &own));

    store.commit(store.prepare(&settings(), &folder.files()).unwrap());
    assert_eq!(store.first_certificate(), *former.cert.der());
}

#[test]
fn files_that_were_read_before_a_renewal_do_not_undo_it() {
    let (folder, settings) = (MemoryFolder::default(), with_acme("a.test"));
    let store = Store::load("mqtts", &settings, &folder.files()).unwrap();
    for _ in 0..2 {
        let prepared = store.prepare(&settings, &folder.files()).unwrap();
        let renewed = issued("a.test");
        store.install(&subject("a.test"), &renewed);
        store.commit(prepared);
        assert!(serves(&store, &renewed));
    }
}

#[test]
fn an_expired_certificate_replaces_only_the_stand_in() {
    let key = AcmeKeyType::P256.generate().unwrap();
    let mut parameters = subject("a.test").parameters().unwrap();
    parameters.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let chain = parameters.self_signed(&key).unwrap().pem();
    let key = Secret::new(key.serialize_pem());
    let expired = IssuedCertificate::parse(&subject("a.test"), &chain, &key).unwrap();
    let store =
        Store::load("mqtts", &with_acme("a.test"), &MemoryFolder::default().files()).unwrap();
    let installed =
        [&expired, &issued("a.test"), &expired].map(|it| store.install(&subject("a.test"), it));
    assert_eq!(installed, [true, true, false]);
}

#[test]
fn a_listener_with_only_tenants_serves_them_until_the_certificate_is_there() {
    let mut folder = MemoryFolder::default();
    folder.write_pair("tenant", &pair());
    folder.write("tenant-ca.crt", &Ca::new("tenant").pem());
    let client_ca = Some("tenant-ca.crt".into());
    let pairs = vec![PairSettings { client_ca, ..files_of("certificates[0]", "tenant") }];
    let before = ServerSettings { pairs: pairs.clone(), ..settings() };
    let store = Store::load("mqtts", &before, &folder.files()).unwrap();
    let after = ServerSettings { pairs, ..with_acme("a.test") };
    store.commit(store.prepare(&after, &folder.files()).unwrap());
    assert!(!store.awaits_certificate());
    assert!(store.install(&subject("a.test"), &issued("a.test")));
    assert_eq!(store.contents().keys, 2);
}
