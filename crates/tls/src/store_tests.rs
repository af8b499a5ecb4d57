//! What a store keeps in use when its files change.

use super::*;
use crate::ClientAuth;
use crate::testing::{
    Ca, CrlOptions, IN_2027, MemoryFolder, files_of, pair, settings, with_client_ca,
};
use std::time::Duration;

fn in_2027() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(IN_2027)
}

fn with_folder() -> ServerSettings {
    ServerSettings { pairs: Vec::new(), cert_dir: Some("certs".into()), ..settings() }
}

#[test]
fn a_good_pair_loads_and_knows_its_expiry() {
    let folder = MemoryFolder::with(&pair());
    let store = Store::load("mqtts", &settings(), &folder.files()).unwrap();
    let validity = store.current.load().certificates.first().leaf().validity;
    let validity = validity.unwrap();
    assert!(validity.1 > 1_700_000_000);
    assert_eq!(store.contents().certificates, 1);
    store.commit(store.prepare(&settings(), &folder.files()).unwrap());
}

#[test]
fn a_failed_reload_keeps_the_identity() {
    let mut folder = MemoryFolder::with(&pair());
    let store = Store::load("mqtts", &settings(), &folder.files()).unwrap();
    let before = store.server_config();
    folder.write("server.crt", "no certificate");
    let error = store.prepare(&settings(), &folder.files()).unwrap_err();
    assert!(error.to_string().contains("no PEM section"), "{error}");
    assert!(Arc::ptr_eq(&before, &store.server_config()));
}

#[test]
fn a_new_damaged_pair_does_not_block_the_renewal_of_others() {
    let (settings, mut folder) = (with_folder(), MemoryFolder::default());
    folder.write_pair("certs/a", &pair());
    let store = Store::load("mqtts", &settings, &folder.files()).unwrap();
    let renewed = pair();
    folder.write_pair("certs/a", &renewed);
    folder.write("certs/new.crt", "damaged");
    folder.write("certs/new.key", "damaged");
    let renewal = store.renew(&settings, &folder.files(), in_2027());
    assert_ne!(renewal.mistakes, []);
    let prepared = renewal.prepared.unwrap();
    assert!(store.differs(&prepared));
    store.commit(prepared);
    let identity = store.current.load();
    assert_eq!(identity.certificates.first().leaf().der, *renewed.cert.der());
    let watched = store.files();
    assert!(watched.contains(&"certs/new.key".into()), "it is mended in place");
}

#[test]
fn a_damaged_pair_in_a_formerly_ignored_layout_does_not_prevent_a_start() {
    let (settings, mut folder) = (with_folder(), MemoryFolder::default());
    folder.write_pair("certs/b", &pair());
    folder.write_pair("certs/archive/b", &pair());
    folder.write("certs/archive/b.key", "damaged");
    assert!(Store::load("mqtts", &settings, &folder.files()).is_ok());
    folder.write_pair("certs/a", &pair());
    folder.write("certs/a.key", "damaged");
    assert!(Store::load("mqtts", &settings, &folder.files()).is_err());
}

#[test]
fn a_new_pair_with_a_conflicting_client_ca_does_not_block_renewal() {
    let mut folder = MemoryFolder::with(&pair());
    let named = |name: &str| rcgen::generate_simple_self_signed(vec![name.into()]).unwrap();
    folder.write_pair("other", &named("other.example"));
    folder.write_pair("certs/a", &named("a.example"));
    folder.write("ca.crt", &Ca::new("devices").pem());
    folder.write("other-ca.crt", &Ca::new("others").pem());
    let mut settings = with_client_ca("ca.crt", ClientAuth::Required);
    settings.pairs.push(files_of("certificates[0]", "other"));
    settings.pairs[1].client_ca = Some("other-ca.crt".into());
    settings.cert_dir = Some("certs".into());
    let store = Store::load("mqtts", &settings, &folder.files()).unwrap();
    let renewed = pair();
    folder.write_pair("server", &renewed);
    folder.write_pair("certs/new", &named("other.example"));
    let renewal = store.renew(&settings, &folder.files(), in_2027());
    let mistakes = &renewal.mistakes;
    assert!(mistakes[0].to_string().contains("certs/new.crt"), "{mistakes:?}");
    store.commit(renewal.prepared.unwrap());
    let identity = store.current.load();
    let pairs = &identity.certificates.pairs;
    assert_eq!(pairs[0].leaf().der, *renewed.cert.der());
    assert_eq!(pairs.len(), 3, "without the newcomer");
    // A restart with these files would fail.
    Store::load("mqtts", &settings, &folder.files()).unwrap_err();
}

/// A store that accepts the clients of this CA, with its list.
fn with_list(authority: &Ca) -> (MemoryFolder, ServerSettings, Store) {
    let mut folder = MemoryFolder::with(&pair());
    folder.write("ca.crt", &authority.pem());
    folder.write("devices.crl", &authority.list(&[7]));
    let mut settings = with_client_ca("ca.crt", ClientAuth::Required);
    settings.clients.crl = vec!["devices.crl".into()];
    let store = Store::load("mqtts", &settings, &folder.files()).unwrap();
    (folder, settings, store)
}

#[test]
fn a_list_overwritten_by_that_of_another_ca_stays_in_use() {
    let [ours, others] = ["devices", "others"].map(Ca::new);
    let (mut folder, settings, store) = with_list(&ours);
    folder.write("devices.crl", &others.list(&[7]));
    let renewal = store.renew(&settings, &folder.files(), in_2027());
    let mistakes = &renewal.mistakes;
    assert!(mistakes[0].to_string().contains("is missing in this file"), "{mistakes:?}");
    store.commit(renewal.prepared.unwrap());
    let revoked = store.contents().revoked;
    assert_eq!(revoked, 2, "the former list stays beside the strangers'");
    folder.write("devices.crl", &ours.list_with(2027, &[8], &CrlOptions::default()));
    let renewal = store.renew(&settings, &folder.files(), in_2027());
    assert_eq!(renewal.mistakes, []);
}

#[test]
fn a_reload_is_refused_when_the_list_of_a_ca_is_lost() {
    let [ours, others] = ["devices", "others"].map(Ca::new);
    let (mut folder, mut settings, store) = with_list(&ours);
    folder.write("devices.crl", &others.list(&[7]));
    folder.write("others.crl", &others.list(&[7]));
    let refused = |settings: &ServerSettings| {
        let error = store.prepare(settings, &folder.files()).unwrap_err();
        let message = error.to_string();
        assert!(message.contains("put it back"), "{message}");
    };
    refused(&settings);
    // Also after the change was noticed, and with another file beside it.
    let renewal = store.renew(&settings, &folder.files(), in_2027());
    store.commit(renewal.prepared.unwrap());
    refused(&settings);
    settings.clients.crl.push("others.crl".into());
    refused(&settings);
    // Removing the file from the configuration shows intent.
    settings.clients.crl.remove(0);
    store.prepare(&settings, &folder.files()).unwrap();
    // Files that cannot be read are still a mistake.
    folder.write("ca.crt", "damaged");
    store.prepare(&settings, &folder.files()).unwrap_err();
}

#[test]
fn certificates_for_one_name_need_the_same_client_ca() {
    let mut folder = MemoryFolder::with(&pair());
    folder.write_pair("other", &pair());
    folder.write("ca.crt", &Ca::new("devices").pem());
    let mut settings = with_client_ca("ca.crt", ClientAuth::Required);
    settings.pairs.push(files_of("certificates[0]", "other"));
    Store::load("x", &settings, &folder.files()).unwrap();
    settings.clients.ca = None;
    settings.pairs[1].client_ca = Some("ca.crt".into());
    let error = Store::load("x", &settings, &folder.files()).unwrap_err();
    let message = error.to_string();
    assert!(message.contains("for one name"), "{message}");
}

#[test]
fn a_foreign_key_and_a_missing_file_are_named() {
    let mut folder = MemoryFolder::with(&pair());
    folder.write("server.key", &pair().signing_key.serialize_pem());
    let error = Store::load("x", &settings(), &folder.files()).unwrap_err();
    assert!(error.to_string().contains("does not match the certificate"), "{error}");
    let mut half = MemoryFolder::default();
    half.write("server.crt", folder.text("server.crt"));
    let error = Store::load("x", &settings(), &half.files()).unwrap_err().to_string();
    assert!(error.starts_with("server.key: cannot read"), "{error}");
}

#[test]
fn a_key_is_read_under_the_label_of_any_form_and_a_file_may_end_with_a_zero_byte() {
    let pair = pair();
    let mut folder = MemoryFolder::default();
    folder.write("server.crt", &(pair.cert.pem() + "\0"));
    for label in ["RSA PRIVATE KEY", "EC PRIVATE KEY"] {
        folder.write("server.key", &pair.signing_key.serialize_pem().replace("PRIVATE KEY", label));
        Store::load("mqtts", &settings(), &folder.files()).expect(label);
    }
}

#[test]
fn a_file_of_utf16_is_refused_if_a_section_was_appended_in_another_encoding() {
    let authority = Ca::new("devices");
    let newer = authority.list_with(2027, &[8], &CrlOptions::default());
    for (name, appended) in [
        ("server.crt", authority.pem().into_bytes()),
        ("ca.crt", Ca::new("others").pem().into_bytes()),
        ("devices.crl", crate::testing::der_of(&newer)),
        ("devices.crl", newer.clone().into_bytes()),
    ] {
        let (mut folder, settings, store) = with_list(&authority);
        let text = format!("\u{feff}{}", folder.text(name));
        let wide: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        folder.write_bytes(name, &wide);
        store.prepare(&settings, &folder.files()).expect(name);
        for padding in ["", "\n"] {
            folder.write_bytes(name, &[&wide, &appended, padding.as_bytes()].concat());
            let error = store.prepare(&settings, &folder.files()).unwrap_err().to_string();
            assert!(error.starts_with(name) && error.contains("another encoding"), "{error}");
        }
    }
}

#[test]
fn a_renewal_says_whether_its_mistakes_concern_the_clients() {
    for (name, concerns_clients) in [("server.key", false), ("ca.crt", true), ("devices.crl", true)]
    {
        let (mut folder, settings, store) = with_list(&Ca::new("devices"));
        folder.write(name, "damaged");
        let renewal = store.renew(&settings, &folder.files(), in_2027());
        assert_eq!(renewal.has_client_files(), !concerns_clients, "{name}");
    }
}
