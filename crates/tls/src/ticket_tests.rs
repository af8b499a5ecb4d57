//! Which keys open a ticket: on other instances, at other times, for other clients.

use super::*;
use rustls::pki_types::UnixTime;
use std::time::Duration;

/// A session of TLS 1.3 without a server name and without a client's certificate.
const SESSION: &[u8] = &[0, 3, 4, 0x13, 1, 2, 9, 9, 1, 0, 0, 0, 0, 7];

/// Stands still until it is set.
#[derive(Debug, Default)]
struct ManualClock(AtomicU64);

impl TimeProvider for ManualClock {
    fn current_time(&self) -> Option<UnixTime> {
        let now = Duration::from_secs(self.0.load(Relaxed));
        Some(UnixTime::since_unix_epoch(now))
    }
}

/// The keys of one instance, at the beginning of an hour.
fn instance(secrets: &[&str], listener: &str) -> (Keys, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock(AtomicU64::new(500_000 * EPOCH_SECONDS)));
    let secrets = secrets.iter().map(|secret| Secret::new((*secret).into()));
    let keys = Keys {
        secrets: secrets.collect(),
        of_tls12: None,
        bound_to: Fingerprint::of_listener(listener),
        expiry: SessionExpiry::default(),
        ring: ArcSwap::default(),
        clock: Arc::<ManualClock>::clone(&clock),
        unknown: Arc::default(),
    };
    (keys, clock)
}

#[test]
fn a_ticket_is_good_on_every_instance_for_three_hours() {
    let (one, _) = instance(&["tier"], "mqtts");
    let (other, clock) = instance(&["tier"], "mqtts");
    let begin = clock.0.load(Relaxed);
    let ticket = one.encrypt(SESSION).unwrap();
    for (now, opens) in [
        (begin - 1, true),
        (begin - EPOCH_SECONDS - 1, false),
        (begin, true),
        (begin + 3 * EPOCH_SECONDS - 1, true),
        (begin + 3 * EPOCH_SECONDS, false),
        (begin, true),
    ] {
        clock.0.store(now, Relaxed);
        let session = other.decrypt(&ticket);
        assert_eq!(session.as_deref(), opens.then_some(SESSION), "{now}");
    }
    assert_eq!(other.unknown.load(Relaxed), 2);
    assert_eq!(u64::from(one.lifetime()), 3 * EPOCH_SECONDS);
}

#[test]
fn by_default_the_secret_of_the_tier_opens_no_ticket_of_tls_12() {
    let of_tls12 = [&[0, 3, 3], &SESSION[3..]].concat();
    let process = |secret| {
        let of_tls12 = Some(Box::new(instance(&[secret], "mqtts").0));
        Keys { of_tls12, ..instance(&["tier"], "mqtts").0 }
    };
    let [own, other] = ["own", "other"].map(process);
    let (shared, _) = instance(&["tier"], "mqtts");
    for (session, is_shared) in [(SESSION, true), (&of_tls12, false)] {
        let ticket = own.encrypt(session).unwrap();
        let opened = [&own, &other, &shared].map(|keys| keys.decrypt(&ticket).is_some());
        assert_eq!(opened, [true, is_shared, is_shared]);
        assert_eq!(own.decrypt(&shared.encrypt(session).unwrap()).is_some(), is_shared);
    }
}

#[test]
fn keys_of_the_tier_change_without_a_full_handshake() {
    // As for datagrams: the new key is appended, then moved to the front, then the old one is
    // removed.
    let steps = [&["old"][..], &["old", "new"], &["new", "old"], &["new"]];
    for pair in steps.windows(2) {
        let [(before, _), (after, _)] = [instance(pair[0], "mqtts"), instance(pair[1], "mqtts")];
        for (from, to) in [(&before, &after), (&after, &before)] {
            let is_last = pair[1].len() == 1;
            let opened = to.decrypt(&from.encrypt(SESSION).unwrap());
            assert!(opened.is_some() || (is_last && from.secrets.len() == 2), "{pair:?}");
        }
    }
}

#[test]
fn foreign_and_forged_tickets_are_rejected() {
    let (keys, _) = instance(&["tier"], "mqtts");
    let ticket = keys.encrypt(SESSION).unwrap();
    for (secrets, listener) in [(&["other"][..], "mqtts"), (&["tier"], "other"), (&[], "mqtts")] {
        let (other, _) = instance(secrets, listener);
        assert_eq!(other.decrypt(&ticket), None);
        assert_eq!(other.enabled(), !secrets.is_empty());
    }
    for at in 0..ticket.len() {
        let mut forged = ticket.clone();
        forged[at] ^= 1;
        assert_eq!(keys.decrypt(&forged), None, "byte {at}");
        assert_eq!(keys.decrypt(&ticket[..at]), None, "{at} bytes");
    }
    let no_session = keys.encrypt(b"anything").unwrap();
    assert_eq!(keys.decrypt(&no_session), None);
}

#[test]
fn no_session_resumes_after_a_crl_has_expired() {
    let (mut keys, clock) = instance(&["tier"], "mqtts");
    let now = clock.0.load(Relaxed);
    keys.expiry.good_until = Some(now.cast_signed());
    let ticket = keys.encrypt(SESSION).unwrap();
    assert!(keys.decrypt(&ticket).is_some());
    clock.0.store(now + 1, Relaxed);
    assert!(keys.decrypt(&ticket).is_none());
}

#[test]
fn no_session_resumes_by_its_id_after_a_crl_has_expired() {
    for (good_until, resumes) in [(i64::MAX, true), (0, false)] {
        let expiry = SessionExpiry { good_until: Some(good_until), ..SessionExpiry::default() };
        let sessions = Sessions { cache: ServerSessionMemoryCache::new(8), expiry };
        sessions.put(b"id".to_vec(), SESSION.to_vec());
        assert_eq!([sessions.get(b"id").is_some(), sessions.take(b"id").is_some()], [resumes; 2]);
    }
}

#[test]
fn a_ticket_of_the_last_release_opens() {
    let mut words = include_str!("../../../tests/fixtures/released/ticket.txt").split_whitespace();
    let (keys, clock) = instance(&["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="], "mqtts");
    clock.0.store(words.next().unwrap().parse().unwrap(), Relaxed);
    let [secret, ticket] = [(); 2].map(|()| {
        let digits = words.next().unwrap();
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        (0..digits.len()).step_by(2).map(byte).collect::<Vec<u8>>()
    });
    assert!(
        keys.decrypt(&ticket).is_some_and(|session| session.windows(32).any(|part| part == secret)),
        "HOW TICKET KEYS ARE DERIVED IS RELEASED (secret, fingerprint of the clients' trust, hour): with another way, every client of \
         a tier that is rolled over makes a full handshake at each change of its instance."
    );
}
