//! The exchange between two members, and the stored file.

use super::holding::SharedHolding;
use super::keys::{AccountKey, OneTimeKey, TierKeys};
use super::members::{AcmeQuery, reply_to};
use super::stored::{self, StoredContent};
use super::{certificate_for_start, now_s};
use rcgen::{CertificateParams, KeyPair};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tidegate_tier::acme::attempt::OrderFailure;
use tidegate_tier::acme::schedule::AcmeRoll;
use tidegate_tls::{AcmeKeyType, AcmeSubject};

const DAY: i64 = 24 * 3600;

fn subject(directory: &str, names: &[&str]) -> AcmeSubject {
    let names = names.iter().map(ToString::to_string).collect();
    AcmeSubject { directory: directory.to_owned(), names, key_type: AcmeKeyType::P256 }
}

fn usual() -> AcmeSubject {
    subject("https://ca.test", &["a.test"])
}

/// Keys for 90 days.
fn keys(subject: &AcmeSubject, age_days: i64) -> TierKeys {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut parameters = CertificateParams::new(subject.names.clone()).unwrap();
    let begin = now_s().cast_signed() - age_days * DAY;
    parameters.not_before = time::OffsetDateTime::from_unix_timestamp(begin).unwrap();
    parameters.not_after = time::OffsetDateTime::from_unix_timestamp(begin + 90 * DAY).unwrap();
    let chain = parameters.self_signed(&key).unwrap().pem();
    TierKeys { chain, key: key.serialize_pem(), account: AccountKey::generate().unwrap() }
}

fn member(subject: &AcmeSubject, keys: Option<&TierKeys>) -> SharedHolding {
    let shared = SharedHolding::new(Arc::default());
    shared.set_subject(Some(subject), "lb");
    if let Some(keys) = keys {
        assert!(shared.with(|holding| holding.offer(keys.clone(), "another")));
    }
    shared
}

fn holds(member: &SharedHolding, keys: &TierKeys) -> bool {
    member.with(|holding| holding.held.as_ref().is_some_and(|held| held.keys == *keys))
}

/// Returns what was sent.
fn exchange(asker: &SharedHolding, other: &SharedHolding) -> String {
    let query = AcmeQuery::new(asker);
    let reply = reply_to(&query.text, other).unwrap();
    query.read_reply("another", &reply, asker).unwrap();
    query.text + &reply
}

#[test]
fn a_member_gets_the_newer_keys_and_none_is_sent_in_clear_text() {
    let (older, newer) = (keys(&usual(), 2), keys(&usual(), 1));
    let (behind, ahead) = (member(&usual(), Some(&older)), member(&usual(), Some(&newer)));
    let sent = exchange(&ahead, &behind) + &exchange(&behind, &ahead);
    assert!(holds(&behind, &newer) && holds(&ahead, &newer));
    assert!(behind.exchange.served.borrow().is_some());
    let account = serde_json::to_string(&newer.account).unwrap();
    for secret in [newer.key.lines().nth(2).unwrap(), &account[60..120], "PRIVATE"] {
        assert!(!sent.contains(secret));
    }
}

#[test]
fn sealed_keys_open_only_with_the_key_of_their_query() {
    let [own, other] = [(); 2].map(|()| OneTimeKey::generate().unwrap());
    let keys = keys(&usual(), 1);
    let sealed = keys.seal(&own.public).unwrap();
    assert!(own.open(&sealed) == Some(keys.clone()));
    assert!(other.open(&sealed).is_none());
    assert!(keys.seal("no key").is_none());
}

#[test]
fn a_member_with_other_settings_takes_the_challenges_but_not_the_certificate() {
    let staging = subject("https://staging.test", &["a.test"]);
    let (one, other) = (member(&usual(), None), member(&staging, Some(&keys(&staging, 1))));
    let answers = ["token.print".to_owned()];
    one.challenges.lock().publish(&answers, now_s());
    exchange(&one, &other);
    assert!(other.challenges.lock().holds(&answers));
    assert!(one.with(|holding| holding.held.is_none()));
}

#[test]
fn keys_that_do_not_match_or_begin_tomorrow_are_not_taken() {
    let wrong_key = TierKeys { key: keys(&usual(), 1).key, ..keys(&usual(), 1) };
    for offered in
        [wrong_key, keys(&subject("https://ca.test", &["b.test"]), 1), keys(&usual(), -1)]
    {
        assert!(!member(&usual(), None).with(|holding| holding.offer(offered, "another")));
    }
}

#[test]
fn an_expired_certificate_is_served_only_after_an_attempt_has_failed() {
    let expired = member(&usual(), Some(&keys(&usual(), 91)));
    assert!(expired.exchange.served.borrow().is_none());
    expired.with(|holding| holding.has_asked = true);
    assert!(expired.exchange.served.borrow().is_none() && expired.exchange.has_nobody_one());
    expired.with(|holding| {
        holding.schedule.begin(&AcmeRoll::default(), now_s());
        holding.schedule.fail(OrderFailure::new("dns", ""), 0, &AcmeRoll::default(), now_s());
    });
    assert!(expired.exchange.served.borrow().is_some());
}

proptest::proptest! {
    #[test]
    fn a_damaged_message_changes_no_certificate(at in 0..4000_usize, byte in 32..127_u8) {
        let held = keys(&usual(), 1);
        let (asker, other) = (member(&usual(), None), member(&usual(), Some(&held)));
        let damaged = |text: &str| {
            let mut bytes = text.as_bytes().to_vec();
            bytes[at % text.len()] = byte;
            String::from_utf8(bytes).unwrap()
        };
        let query = AcmeQuery::new(&asker);
        reply_to(&damaged(&query.text), &other);
        query.read_reply("another", &damaged(&reply_to(&query.text, &other).unwrap()), &asker);
        assert!(holds(&other, &held));
        assert!(holds(&asker, &held) || asker.with(|holding| holding.held.is_none()));
    }
}

/// A folder that is removed at the end.
struct Folder(PathBuf);

impl Folder {
    fn new() -> Self {
        let path = std::env::temp_dir().join(format!("tidegate-acme-{:x}", fastrand::u64(..)));
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    fn store(&self, subject: &AcmeSubject, age_days: i64) -> Vec<u8> {
        let keys = keys(subject, age_days);
        let stored = member(subject, Some(&keys)).with(|holding| holding.to_store());
        stored.write(&stored::path(&self.0, subject)).unwrap();
        keys.check(subject).unwrap().certificate.der().to_vec()
    }

    fn for_start(&self, is_upgrade: bool) -> Option<Vec<u8>> {
        certificate_for_start(&self.0, &usual(), is_upgrade).map(|it| it.certificate.der().to_vec())
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).ok();
    }
}

#[test]
fn a_start_takes_its_own_certificate_or_else_one_of_the_same_ca_that_shares_a_name() {
    let folder = Folder::new();
    folder.store(&subject("https://staging.test", &["a.test"]), 1);
    folder.store(&subject("https://ca.test", &["b.test"]), 1);
    let expired = folder.store(&usual(), 91);
    assert_eq!([false, true].map(|is_upgrade| folder.for_start(is_upgrade)), [None, Some(expired)]);
    let related = folder.store(&subject("https://ca.test", &["a.test", "b.test"]), 1);
    assert_eq!(folder.for_start(false), Some(related));
    let own = folder.store(&usual(), 30);
    assert_eq!(folder.for_start(false), Some(own));
}

#[test]
fn a_damaged_file_may_be_replaced_but_not_one_of_a_later_release() {
    let folder = Folder::new();
    let path = stored::path(&folder.0, &usual());
    assert!(matches!(stored::read(&path), Ok(StoredContent::Absent)));
    for damaged in ["", "{\"version\": 1, \"keys", "\0\0\0"] {
        std::fs::write(&path, damaged).unwrap();
        assert!(matches!(stored::read(&path), Ok(StoredContent::Damaged)));
    }
    std::fs::write(&path, "{\"version\": 2}").unwrap();
    assert!(stored::read(&path).is_err());
}

#[test]
fn a_file_of_version_1_opens_whole() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/released/acme-1");
    let subject = subject("https://127.0.157.1:14000/dir", &["mqtt.example.test"]);
    let path = stored::path(&folder, &subject);
    let Ok(StoredContent::Readable(stored)) = stored::read(&path) else {
        panic!("{} cannot be read", path.display());
    };
    let restored = member(&subject, None).with(|holding| {
        holding.restore(&stored, true);
        assert!(holding.account().is_some());
        holding.to_store()
    });
    let written: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert!(serde_json::to_value(restored).unwrap() == written);
    assert!(stored.keys.is_some() && stored.attempt.is_some() && stored.leaked.is_some());
}
