//! Resumption of TLS sessions: tickets that every instance of the tier can open, and stored
//! sessions for clients without tickets.
//!
//! Keys are never sent. Each instance derives the same ones (HKDF, RFC 5869) from a shared secret,
//! the hour, and the [`Fingerprint`] of the client verification. So a ticket is invalid where other
//! clients are accepted, and survives a reload that only changes the server's certificate. No key
//! lives longer than a few hours, because a stolen one decrypts TLS 1.2 sessions with its tickets.
//! For the same reason, those tickets by default use a secret that is in no file.

use super::clients::trust::{ClientTrust, Fingerprint, SessionExpiry};
use super::session_value;
use super::settings::TicketKeys;
use super::subject::hexadecimal;
use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hkdf;
use rustls::server::{
    NoServerSessionStorage, ProducesTickets, ServerSessionMemoryCache, StoresServerSessions,
};
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tidegate_runtime::secret::Secret;

/// Stored sessions of TLS 1.2 clients that only support session ids; rustls' own default.
const SESSIONS_KEPT: usize = 256;

/// How long one key issues tickets.
const EPOCH_SECONDS: u64 = 3600;

/// How many epochs a ticket can be opened in, including its own. Tickets of the next epoch are also
/// accepted, because clocks differ.
const EPOCHS: u64 = 3;

/// Length of the key name at the beginning of a ticket.
const NAME_BYTES: usize = 16;

const KEY_BYTES: usize = 32;

#[derive(Clone, Debug)]
pub(super) struct SessionTickets {
    bound_to: Fingerprint,
    pub(super) keys: Arc<dyn ProducesTickets>,
    /// For TLS 1.2 clients without tickets.
    pub(super) sessions: Arc<dyn StoresServerSessions>,
    cache: Arc<ServerSessionMemoryCache>,
    unknown: Arc<AtomicU64>,
}

impl SessionTickets {
    /// For clients that `trust` verifies. Sessions of `earlier` are kept if the verification is the
    /// same.
    pub(super) fn bound_to(
        trust: &ClientTrust,
        key_source: &TicketKeys,
        earlier: Option<&Self>,
    ) -> Self {
        let local = || Arc::from([local_secret().clone()]);
        let (secrets, of_tls12) = match key_source {
            TicketKeys::SharedTls13(secrets) => (secrets.as_slice().into(), Some(local())),
            TicketKeys::Shared(secrets) => (secrets.as_slice().into(), None),
            TicketKeys::Local => (local(), None),
            TicketKeys::Off => ([].into(), None),
        };
        let of_same_trust = earlier.filter(|earlier| earlier.bound_to == trust.fingerprint);
        let cache = of_same_trust.map_or_else(
            || ServerSessionMemoryCache::new(SESSIONS_KEPT),
            |earlier| Arc::clone(&earlier.cache),
        );
        let sessions: Arc<dyn StoresServerSessions> = match key_source {
            TicketKeys::Off => Arc::new(NoServerSessionStorage {}),
            _ => Arc::new(Sessions { cache: Arc::clone(&cache), expiry: trust.expiry.clone() }),
        };
        let unknown = earlier.map_or_else(Arc::default, |earlier| Arc::clone(&earlier.unknown));
        let keys_of = |secrets| Keys {
            secrets,
            of_tls12: None,
            bound_to: trust.fingerprint,
            expiry: trust.expiry.clone(),
            ring: ArcSwap::default(),
            clock: Arc::new(DefaultTimeProvider),
            unknown: Arc::clone(&unknown),
        };
        let of_tls12 = of_tls12.map(|secrets| Box::new(keys_of(secrets)));
        let keys = Keys { of_tls12, ..keys_of(secrets) };
        Self { bound_to: trust.fingerprint, keys: Arc::new(keys), sessions, cache, unknown }
    }

    /// Tickets that no key opened, since the start: of another tier, too old, or of clients that
    /// were verified differently.
    pub(super) fn unknown(&self) -> u64 {
        self.unknown.load(Relaxed)
    }
}

/// The random secret of this process, the same for all listeners.
static LOCAL: OnceLock<Secret> = OnceLock::new();

/// The local secret, for the new process in a takeover, which then opens the tickets of this one.
///
/// # Panics
/// The system has no randomness.
pub fn local_secret() -> &'static Secret {
    LOCAL.get_or_init(|| {
        let mut bytes = [0; KEY_BYTES];
        getrandom::fill(&mut bytes).expect("the system has randomness for ticket keys");
        Secret::new(hexadecimal(&bytes))
    })
}

/// Uses the [`local_secret`] of the old process. It has no effect after a listener has been read.
pub fn inherit_local_secret(secret: Secret) {
    // If a secret is set already, the old process's tickets cannot be opened. Its clients then make
    // full handshakes, which only costs time.
    LOCAL.set(secret).ok();
}

fn now(clock: &dyn TimeProvider) -> u64 {
    clock.current_time().map_or(0, |time| time.as_secs())
}

struct Keys {
    /// The secrets that keys are derived from. The first issues tickets and all open them, so that
    /// a secret can be replaced without invalidating tickets.
    secrets: Arc<[Secret]>,
    /// Other keys for the sessions of TLS 1.2. `None`: these keys are for both versions.
    of_tls12: Option<Box<Self>>,
    bound_to: Fingerprint,
    expiry: SessionExpiry,
    ring: ArcSwap<Ring>,
    clock: Arc<dyn TimeProvider>,
    unknown: Arc<AtomicU64>,
}

/// The keys that are valid in one epoch. The first one issues tickets.
#[derive(Default)]
struct Ring {
    epoch: u64,
    keys: Vec<Key>,
}

struct Key {
    name: [u8; NAME_BYTES],
    cipher: RandomizedNonceKey,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Keys {
    /// The keys of this epoch, which are derived once.
    fn ring(&self, now: u64) -> Arc<Ring> {
        let epoch = now / EPOCH_SECONDS;
        let ring = self.ring.load();
        if ring.epoch == epoch && !ring.keys.is_empty() {
            return Arc::clone(&ring);
        }
        let epochs = (epoch.saturating_sub(EPOCHS - 1)..=epoch + 1).rev();
        // This epoch's key from the first secret has to come first.
        let others = epochs.filter(|other| *other != epoch);
        let epochs = std::iter::once(epoch).chain(others);
        let keys = epochs.flat_map(|epoch| {
            let derive = move |secret| Key::derive(secret, &self.bound_to, epoch);
            self.secrets.iter().filter_map(derive)
        });
        let ring = Arc::new(Ring { epoch, keys: keys.collect() });
        self.ring.store(Arc::clone(&ring));
        ring
    }

    /// The keys that may seal this session.
    fn of_session(&self, session: &[u8]) -> &Self {
        self.of_tls12.as_deref().filter(|_| !session_value::is_tls13(session)).unwrap_or(self)
    }

    /// A session of TLS 1.2 under a shared key is not resumed if it should have another: the new
    /// connection would keep the secret that this key reveals.
    fn open_by_version(&self, ticket: &[u8], now: u64) -> Option<Vec<u8>> {
        let mut all = std::iter::once(self).chain(self.of_tls12.as_deref());
        all.find_map(|keys| {
            keys.open(ticket, now).filter(|session| std::ptr::eq(self.of_session(session), keys))
        })
    }

    fn open(&self, ticket: &[u8], now: u64) -> Option<Vec<u8>> {
        let (name, rest) = ticket.split_first_chunk::<NAME_BYTES>()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let ring = self.ring(now);
        let key = ring.keys.iter().find(|key| key.name == *name)?;
        let mut session = sealed.to_vec();
        let opened = key.cipher.open_in_place(Nonce::from(nonce), Aad::from(name), &mut session);
        let length = opened.ok()?.len();
        session.truncate(length);
        Some(session)
    }
}

impl Key {
    fn derive(secret: &Secret, bound_to: &Fingerprint, epoch: u64) -> Option<Self> {
        let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"tidegate session tickets, 1");
        let root = salt.extract(secret.expose().as_bytes());
        let mut bytes = [0; KEY_BYTES + NAME_BYTES];
        let info = [bound_to.as_bytes(), &epoch.to_be_bytes()];
        root.expand(&info, Length(bytes.len())).and_then(|key| key.fill(&mut bytes)).ok()?;
        let (key, name) = bytes.split_first_chunk::<KEY_BYTES>()?;
        Some(Self {
            name: name.try_into().ok()?,
            cipher: RandomizedNonceKey::new(&AES_256_GCM, key).ok()?,
        })
    }
}

struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

impl ProducesTickets for Keys {
    fn enabled(&self) -> bool {
        !self.secrets.is_empty()
    }

    fn lifetime(&self) -> u32 {
        u32::try_from(EPOCHS * EPOCH_SECONDS).unwrap_or(u32::MAX)
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        let ring = self.of_session(session).ring(now(&*self.clock));
        let key = ring.keys.first()?;
        let mut sealed = session.to_vec();
        let nonce = key.cipher.seal_in_place_append_tag(Aad::from(&key.name), &mut sealed).ok()?;
        Some([&key.name[..], nonce.as_ref(), &sealed].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let now = now(&*self.clock);
        let session = self.open_by_version(ticket, now);
        if session.is_none() {
            self.unknown.fetch_add(1, Relaxed);
        }
        session.filter(|session| may_resume(session, &self.expiry, now))
    }
}

/// Whether a client may resume without a new verification of its certificate.
fn may_resume(session: &[u8], expiry: &SessionExpiry, now: u64) -> bool {
    let is_expired = expiry.good_until.is_some_and(|until| now.cast_signed() > until);
    !is_expired && session_value::is_valid_at(session, now, &expiry.authorities)
}

/// The session store of rustls, without sessions that may no longer resume.
#[derive(Debug)]
struct Sessions {
    cache: Arc<ServerSessionMemoryCache>,
    expiry: SessionExpiry,
}

impl Sessions {
    fn filter_resumable(&self, session: Option<Vec<u8>>) -> Option<Vec<u8>> {
        session.filter(|session| may_resume(session, &self.expiry, now(&DefaultTimeProvider)))
    }
}

impl StoresServerSessions for Sessions {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.cache.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.filter_resumable(self.cache.get(key))
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.filter_resumable(self.cache.take(key))
    }

    fn can_cache(&self) -> bool {
        self.cache.can_cache()
    }
}

#[cfg(test)]
#[path = "ticket_tests.rs"]
mod tests;
