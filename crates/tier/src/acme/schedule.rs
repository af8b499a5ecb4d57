//! Who orders, and when. There is no leader: each member decides from its certificate, the shared
//! record of the last attempt, and the members that it has just asked.
//!
//! The limits of Let's Encrypt shape the pauses. It allows five failed validations for a name, and
//! one more every 12 minutes; and five certificates for a set of names, and one more every 34 hours.

use super::attempt::{OrderAttempt, OrderFailure};
use super::dates::{CertificateDates, PAUSE_MAX_S, RenewalWindow};
use super::{CLOCK_SLACK_S, DAY_S, MINUTE_S};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The pause after the first failure. It doubles with each further one.
const PAUSE_FIRST_S: u64 = MINUTE_S;

/// The time in which Let's Encrypt allows one more failed validation.
const FAILURE_REFILL_S: u64 = 12 * MINUTE_S;

/// The longest `Retry-After` that is obeyed. The longest wait for a limit is 34 hours.
pub const RETRY_AFTER_MAX_S: u64 = 2 * DAY_S;

/// How long a member lets each one before it begin an order.
const TURN_S: u64 = 5 * MINUTE_S;

/// How long after its start a member waits for seeds at which no member was seen yet. They may
/// have a certificate, and the CA may ask them. The roster gives up as soon, or sooner.
const SEED_WAIT_S: u64 = 3 * MINUTE_S;

/// How long after its start a member waits for live members that do not answer. Those of a release
/// without ACME never do.
pub const SILENCE_WAIT_S: u64 = 30;

/// What a member has found by asking the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcmeRoll {
    /// The other members that are alive.
    pub live: Vec<String>,
    /// Those of them that want the same certificate, and are able to order it.
    pub candidates: Vec<String>,
    /// A live member has not answered, or the seeds have not been looked up yet.
    pub has_silent: bool,
    /// No member was seen yet at a seed, but one may still start.
    pub awaits_seeds: bool,
    /// How many instances are lost or missing. They may be ordering, too.
    pub missing: u64,
}

/// What a member is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalStep {
    /// Call [`RenewalSchedule::begin`], and order.
    Order,
    /// Ask again at this time, or when something changes.
    WaitUntil(u64),
}

/// One member's view of one certificate: that of one CA, set of names and key type.
#[derive(Clone, Debug)]
pub struct RenewalSchedule {
    own: String,
    /// A hash of the settings, so that the work for different certificates is spread.
    subject: u64,
    started: u64,
    certificate: Option<CertificateDates>,
    window: Option<RenewalWindow>,
    /// This part of the tier, and one for each instance that was missing at the last decision.
    parts: u64,
    attempt: Option<OrderAttempt>,
    /// Since when this member only waits for those before it.
    ready_since: Option<u64>,
}

impl RenewalSchedule {
    /// `own` is the member's name, and `subject` a hash of the settings.
    pub fn new(own: &str, subject: u64, now: u64) -> Self {
        Self {
            own: own.to_owned(),
            subject,
            started: now,
            certificate: None,
            window: None,
            parts: 1,
            attempt: None,
            ready_since: None,
        }
    }

    /// The certificate that this member holds.
    pub const fn certificate(&self) -> Option<CertificateDates> {
        self.certificate
    }

    /// The last attempt in the tier.
    pub const fn attempt(&self) -> Option<&OrderAttempt> {
        self.attempt.as_ref()
    }

    /// Takes another member's certificate if it wins. Returns whether it does.
    pub fn offer(&mut self, offered: CertificateDates, now: u64) -> bool {
        let wins = offered.replaces(self.certificate, now);
        if wins {
            self.hold(offered);
        }
        wins
    }

    /// Like [`Self::offer`], for a stored certificate. It is taken while there is no other, even if
    /// it seems to be ahead: the clock of a host may not be set yet.
    pub fn restore(&mut self, stored: CertificateDates, now: u64) -> bool {
        self.offer(stored, if self.certificate.is_none() { u64::MAX } else { now })
    }

    const fn hold(&mut self, certificate: CertificateDates) {
        self.certificate = Some(certificate);
        self.window = None;
        self.ready_since = None;
    }

    /// Takes a record of another member or of the disk if it is newer. Returns whether it is.
    pub fn merge(&mut self, attempt: &OrderAttempt) -> bool {
        let is_newer = attempt.replaces(self.attempt.as_ref());
        if is_newer {
            self.attempt = Some(attempt.clone());
            self.ready_since = None;
        }
        is_newer
    }

    /// Takes the CA's window for a certificate, if that one is still held.
    pub fn set_window(&mut self, of: CertificateDates, window: RenewalWindow) {
        if self.certificate == Some(of) {
            self.window = Some(window);
        }
    }

    /// Whether a certificate is wanted.
    pub fn is_due(&self, now: u64) -> bool {
        self.certificate
            .is_none_or(|held| held.is_ahead(now) || now >= held.due_at(self.window, self.parts))
    }

    /// Whether a certificate is also wanted by the CA's clock. Ask this before an order: a host with
    /// a wrong clock finds each new certificate due, and would use up the limit of the whole tier.
    pub fn is_due_at_ca(&self, ca_now: u64) -> bool {
        self.is_due(ca_now.saturating_add(CLOCK_SLACK_S))
    }

    /// When the tier will make its next attempt. It may be in the past.
    pub fn next_attempt_at(&self, now: u64) -> u64 {
        let held = self.certificate.filter(|held| !held.is_ahead(now));
        let due_at = held.map_or(0, |held| held.due_at(self.window, self.parts));
        let last = self.attempt.as_ref().filter(|attempt| attempt.is_dated_right(now));
        due_at.max(last.map_or(0, |attempt| attempt.pause_until))
    }

    /// The longest pause after a failure.
    pub fn pause_max_s(&self) -> u64 {
        self.certificate.map_or(PAUSE_MAX_S, CertificateDates::pause_max_s)
    }

    /// Decides, for a member that is not ordering now. `is_forced`: an operator wants an order,
    /// which then only waits for one that is running.
    pub fn decide(&mut self, roll: &AcmeRoll, is_forced: bool, now: u64) -> RenewalStep {
        self.parts = roll.missing + 1;
        if self.is_own_attempt()
            && let Some(attempt) = &mut self.attempt
        {
            end_unfinished(attempt);
        }
        let running = self.attempt.as_ref().filter(|attempt| roll.live.contains(&attempt.by));
        let running_until = running.and_then(|attempt| attempt.runs_until(now)).unwrap_or(0);
        if is_forced {
            return step(running_until, now);
        }
        let ready_at = running_until.max(self.next_attempt_at(now)).max(self.settled_at(roll, now));
        if now < ready_at {
            self.ready_since = None;
            return RenewalStep::WaitUntil(ready_at);
        }
        // The clock may have been set back.
        let since = self.ready_since.map_or(now, |since| since.min(now));
        self.ready_since = Some(since);
        step(since + self.members_before(roll) * TURN_S.min(self.pause_max_s()), now)
    }

    /// When this member stops waiting for others that may have just started, too.
    fn settled_at(&mut self, roll: &AcmeRoll, now: u64) -> u64 {
        self.started = self.started.min(now);
        let wait_s = match (roll.awaits_seeds, roll.has_silent) {
            (true, _) => SEED_WAIT_S,
            (false, true) => SILENCE_WAIT_S,
            (false, false) => 0,
        };
        self.started + wait_s.min(self.pause_max_s())
    }

    /// The candidates take turns in the order of a hash. Each failure passes the first place on,
    /// because one host may be unable to reach the CA.
    fn members_before(&self, roll: &AcmeRoll) -> u64 {
        let rank = |name: &str| xxh3_64_with_seed(name.as_bytes(), self.subject);
        let own = (rank(&self.own), &self.own);
        let place = roll.candidates.iter().filter(|name| (rank(name), *name) < own).count() as u64;
        let count = roll.candidates.len() as u64 + 1;
        let failures = self.attempt.as_ref().map_or(0, |attempt| u64::from(attempt.failures));
        (place + count - failures % count) % count
    }

    fn pause_s(&self, failures: u32, roll: &AcmeRoll, now: u64) -> u64 {
        let doubled_s = PAUSE_FIRST_S << failures.saturating_sub(1).min(20);
        // The parts of a split tier share one account, and its limit. A renewal has time.
        let has_time = self.certificate.is_some_and(|held| !held.is_expired(now));
        let parts = if has_time && roll.missing > 0 { roll.missing + 1 } else { 0 };
        doubled_s.max(parts * FAILURE_REFILL_S).min(self.pause_max_s())
    }

    /// Records an attempt of this member. Store and send the record before the CA is contacted.
    pub fn begin(&mut self, roll: &AcmeRoll, now: u64) {
        let mut last = self.attempt.take();
        if let Some(last) = last.as_mut().filter(|last| !last.has_ended) {
            end_unfinished(last);
        }
        let failures = last.as_ref().map_or(0, |last| last.failures);
        let held_from = self.certificate.map_or(0, |held| held.not_before);
        self.attempt = Some(OrderAttempt {
            after: held_from.max(last.as_ref().map_or(0, |last| last.after)),
            number: last.as_ref().map_or(0, |last| last.number).saturating_add(1),
            by: self.own.clone(),
            began: now,
            has_ended: false,
            failures,
            failure: last.and_then(|last| last.failure),
            pause_until: now + self.pause_s(failures.saturating_add(1), roll, now),
        });
        self.ready_since = None;
    }

    /// Whether the record is of a running attempt of this member. Otherwise that attempt has to
    /// give way: a CA hands both members the same order, and only one has its key.
    pub fn is_own_attempt(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.by == self.own && !attempt.has_ended)
    }

    /// Ends this member's attempt. `retry_after_s`: how long the CA wants to be left alone.
    pub fn fail(&mut self, failure: OrderFailure, retry_after_s: u64, roll: &AcmeRoll, now: u64) {
        if !self.is_own_attempt() {
            return;
        }
        let failures = self.attempt.as_ref().map_or(0, |it| it.failures).saturating_add(1);
        let pause_s = self.pause_s(failures, roll, now).max(retry_after_s.min(RETRY_AFTER_MAX_S));
        if let Some(attempt) = &mut self.attempt {
            attempt.has_ended = true;
            attempt.failures = failures;
            attempt.failure = Some(failure);
            attempt.pause_until = now + pause_s;
        }
    }

    /// Takes the certificate that this member has ordered, and ends the attempt. `ca_now` is the
    /// CA's time.
    ///
    /// # Errors
    /// The certificate is of no use, and nothing has changed. Call [`Self::fail`].
    pub fn receive(
        &mut self,
        issued: CertificateDates,
        ca_now: u64,
        now: u64,
    ) -> Result<(), OrderFailure> {
        let held = self.certificate.filter(|held| !held.is_ahead(ca_now));
        let fault = if issued.is_ahead(ca_now) {
            Some("the CA has sent a certificate that is not valid yet")
        } else if ca_now >= issued.due_at(None, 1) {
            Some("the CA has sent a certificate that is due for renewal already")
        } else if !issued.replaces(held, ca_now) {
            Some("the CA has sent a certificate that does not begin later than the current one")
        } else {
            None
        };
        if let Some(fault) = fault {
            return Err(OrderFailure::new(OrderFailure::BAD_CERTIFICATE, fault));
        }
        self.hold(issued);
        if let Some(attempt) = &mut self.attempt {
            attempt.after = attempt.after.max(issued.not_before);
            attempt.number = attempt.number.saturating_add(1);
            attempt.by.clone_from(&self.own);
            attempt.has_ended = true;
            attempt.failures = 0;
            attempt.failure = None;
            // Members that have not got the certificate yet must not order another one.
            attempt.pause_until = now + issued.pause_max_s();
        }
        Ok(())
    }
}

fn end_unfinished(attempt: &mut OrderAttempt) {
    attempt.has_ended = true;
    attempt.failures = attempt.failures.saturating_add(1);
    attempt.failure = Some(OrderFailure::interrupted(&attempt.by));
}

const fn step(at: u64, now: u64) -> RenewalStep {
    if now < at { RenewalStep::WaitUntil(at) } else { RenewalStep::Order }
}
