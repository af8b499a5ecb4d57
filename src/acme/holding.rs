//! What this instance holds for its `[acme]`, and how certificates from the disk, from members and
//! from the CA get into it.

use super::keys::{AccountKey, CheckedKeys, TierKeys};
use super::now_s;
use super::stored::StoredCertificate;
use crate::running::acme_exchange::{AcmeExchange, AcmeStatus, ServedCertificate};
use parking_lot::Mutex;
use std::sync::Arc;
use tidegate_api::acme::AcmeView;
use tidegate_runtime::clock::utc;
use tidegate_tier::acme::challenges::Challenges;
use tidegate_tier::acme::schedule::RenewalSchedule;
use tidegate_tls::AcmeSubject;

pub(super) struct Holding {
    pub(super) subject: AcmeSubject,
    pub(super) schedule: RenewalSchedule,
    /// The certificate whose dates the schedule has.
    pub(super) held: Option<CheckedKeys>,
    /// The account for orders while `held` has no usable one.
    pub(super) first_account: Option<AccountKey>,
    /// What has been replaced as leaked, and is not revoked yet.
    pub(super) leaked: Option<TierKeys>,
    /// Why the last attempt to store has failed.
    pub(super) not_stored: Option<String>,
    /// The instance is not stopping, and has stored its file.
    pub(super) can_order: bool,
    /// All members have been asked since the start, as far as they can be found.
    pub(super) has_asked: bool,
}

impl Holding {
    pub(super) fn new(subject: AcmeSubject, name: &str) -> Self {
        Self {
            schedule: RenewalSchedule::new(name, subject.id(), now_s()),
            subject,
            held: None,
            first_account: None,
            leaked: None,
            not_stored: None,
            can_order: false,
            has_asked: false,
        }
    }

    pub(super) fn account(&self) -> Option<&AccountKey> {
        let of_held = self.held.as_ref().map(|held| &held.keys.account);
        of_held.into_iter().chain(&self.first_account).find(|account| account.is_usable())
    }

    /// Takes the keys of a member if they win. Returns whether they do.
    pub(super) fn offer(&mut self, keys: TierKeys, member: &str) -> bool {
        let checked = match keys.check(&self.subject) {
            Ok(checked) => checked,
            Err(why) => {
                tracing::warn!(member, why, "cannot use the certificate of another instance");
                return false;
            }
        };
        let wins = self.schedule.offer(checked.dates, now_s());
        if wins {
            let valid_until = utc(checked.dates.not_after);
            tracing::info!(member, valid_until, "certificate received from another instance");
            self.hold(checked);
        }
        wins
    }

    /// Call this when the schedule has taken the dates of these keys.
    pub(super) fn hold(&mut self, checked: CheckedKeys) {
        debug_assert_eq!(self.schedule.certificate(), Some(checked.dates));
        self.held = Some(checked);
        self.first_account = None;
    }

    /// Takes what is newer in the file. `is_first`: this is the first read since the start.
    pub(super) fn restore(&mut self, stored: &StoredCertificate, is_first: bool) {
        let held = self.held.as_ref().map(|held| &held.keys);
        if let Some(keys) = stored.keys.as_ref().filter(|keys| held != Some(*keys)) {
            match keys.clone().check(&self.subject) {
                Ok(checked) if self.schedule.restore(checked.dates, now_s()) => self.hold(checked),
                Ok(_) => {}
                Err(why) => tracing::warn!(why, "the stored certificate is damaged"),
            }
        }
        if let Some(attempt) = &stored.attempt {
            self.schedule.merge(attempt);
        }
        if is_first {
            self.first_account.clone_from(&stored.account);
            self.leaked.clone_from(&stored.leaked);
        }
    }

    pub(super) fn to_store(&self) -> StoredCertificate {
        let mut stored = StoredCertificate::empty(&self.subject);
        stored.keys = self.held.as_ref().map(|held| held.keys.clone());
        stored.account.clone_from(&self.first_account);
        stored.attempt = self.schedule.attempt().cloned();
        stored.leaked.clone_from(&self.leaked);
        stored
    }

    fn status(&self, now: u64) -> AcmeStatus {
        let attempt = self.schedule.attempt();
        let failed = attempt.filter(|_| self.schedule.is_due(now));
        let failure = failed.and_then(|attempt| attempt.failure.as_ref());
        let running = attempt.filter(|attempt| attempt.runs_until(now).is_some());
        let view = AcmeView {
            names: self.subject.names.clone(),
            expires_at: self.held.as_ref().map(|held| held.dates.not_after),
            next_attempt_at: Some(self.schedule.next_attempt_at(now).max(now)),
            ordering: running.map(|attempt| attempt.by.clone()),
            failed_attempts: failed.map_or(0, |attempt| attempt.failures),
            error_type: failure.map(|failure| failure.kind().to_owned()),
            error: failure.map(|failure| failure.text().to_owned()),
            not_stored: self.not_stored.clone(),
            not_revoked: self.leaked.is_some(),
            renewal: None,
        };
        AcmeStatus { view, has_nobody_one: self.has_asked && self.servable(now).is_none() }
    }

    /// An expired certificate fails most handshakes, so a start first tries to get its successor.
    /// After that it is served all the same, because some devices do not check the date.
    fn servable(&self, now: u64) -> Option<&CheckedKeys> {
        let has_failed = self.schedule.attempt().is_some_and(|attempt| attempt.failures > 0);
        let has_tried = self.has_asked && (has_failed || self.not_stored.is_some());
        self.held.as_ref().filter(|held| has_tried || !held.dates.is_expired(now))
    }
}

/// The holding, for the keeper and for the task that answers members.
pub(super) struct SharedHolding {
    /// `None` without `[acme]`.
    holding: Mutex<Option<Holding>>,
    /// They outlive a change of the subject.
    pub(super) challenges: Arc<Mutex<Challenges>>,
    pub(super) exchange: Arc<AcmeExchange>,
}

impl SharedHolding {
    pub(super) fn new(exchange: Arc<AcmeExchange>) -> Self {
        Self { holding: Mutex::default(), challenges: Arc::default(), exchange }
    }

    /// Begins with another subject, or with none. What is held for the same subject stays.
    pub(super) fn set_subject(&self, subject: Option<&AcmeSubject>, name: &str) {
        let mut holding = self.holding.lock();
        if holding.as_ref().map(|holding| &holding.subject) != subject {
            *holding = subject.map(|subject| Holding::new(subject.clone(), name));
            *self.exchange.status.lock() = AcmeStatus::default();
        }
    }

    /// Reads or changes the holding, and publishes the result. `None`: there is no `[acme]`.
    pub(super) fn try_with<T>(&self, change: impl FnOnce(&mut Holding) -> T) -> Option<T> {
        let mut holding = self.holding.lock();
        let holding = holding.as_mut()?;
        let result = change(holding);
        let now = now_s();
        *self.exchange.status.lock() = holding.status(now);
        if let Some(CheckedKeys { certificate, .. }) = holding.servable(now) {
            self.exchange.served.send_if_modified(|served| {
                let is_known = served.as_ref().is_some_and(|served| {
                    served.subject == holding.subject
                        && served.certificate.der() == certificate.der()
                });
                if !is_known {
                    let (subject, certificate) = (holding.subject.clone(), certificate.clone());
                    *served = Some(ServedCertificate { subject, certificate });
                }
                !is_known
            });
        }
        Some(result)
    }

    /// [`Self::try_with`] for the keeper, which only runs while there is a subject.
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut Holding) -> T) -> T {
        self.try_with(change).expect("the keeper has set the subject")
    }
}
