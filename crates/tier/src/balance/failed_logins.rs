//! A broker at which logins keep failing gets no more than its even turn of the new clients.
//!
//! Such a broker stays the emptiest, so least connections would send it every client. It does not
//! matter how its logins fail: refused, denied, closed, or given up by the client. One accepted
//! client ends the limit.
//!
//! Wrong passwords fail at healthy brokers, too. So the threshold follows the number of logins that
//! a session usually takes in this pool. With a fixed threshold, a few bad devices kept an empty
//! broker from filling. The limit also holds if all brokers have it: otherwise wrong passwords
//! would mark the healthy brokers, and the faulty one would get every client again.
//!
//! The limit is a cheap guess. To name the broker in a problem takes more: see [`LoginEvidence`].
//!
//! The limit sends nobody to a backup, and does not apply with affinity. The evidence needs the
//! failed and the successful logins at one instance. Clients without a password count as having the
//! same one, and passwords that are never used twice give no evidence.
//!
//! A smaller part than the even turn would let more clients in at their first attempt, but it left
//! healthy brokers behind in the simulation.

use crate::event::ClientKey;
use crate::health::served::CredentialsKey;
use std::collections::BTreeSet;
use std::time::Instant;

/// The limit begins after this many times the usual logins of a session. With fewer, wrong
/// passwords reach it by chance, and slow the filling of an empty broker.
const THRESHOLD_FACTOR: f64 = 5.0;

/// How far each accepted client moves the usual number of logins.
const SMOOTHING: f64 = 0.25;

/// The most logins that one session counts for in the usual number, in multiples of the threshold.
/// Without this bound, the failures of an outage would look usual after its end.
const THRESHOLDS_MAX: f64 = 4.0;

/// A problem names a broker that would have accepted so many clients, if it were like the others.
const MISSED_SESSIONS_MIN: f64 = 5.0;

/// The number of clients that must have failed at a broker, with credentials that another broker
/// then accepted, before a problem names it. One or two clients may be denied for their ids or
/// certificates, with a password that others share.
const WRONGED_MIN: usize = 3;

/// How many failed logins of a broker are remembered, to compare with the logins that other brokers
/// accept.
const UNPROVEN_MAX: usize = 64;

/// The logins of one pool at one instance.
#[derive(Clone, Copy, Debug)]
pub(super) struct PoolLogins {
    /// A running mean of the logins that a broker needs for one session.
    usual: f64,
    failed: u64,
}

impl Default for PoolLogins {
    fn default() -> Self {
        Self { usual: 1.0, failed: 0 }
    }
}

/// The logins that have failed at one broker since it last accepted a client.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailedLogins {
    in_row: u32,
    is_limited: bool,
}

impl FailedLogins {
    /// Whether the broker gets only its even turn.
    pub(super) const fn is_limited(self) -> bool {
        self.is_limited
    }

    pub(super) fn record_failure(&mut self, pool: &mut PoolLogins) {
        pool.failed += 1;
        self.in_row = self.in_row.saturating_add(1);
        let threshold = (THRESHOLD_FACTOR * pool.usual).round();
        self.is_limited = f64::from(self.in_row) >= threshold;
    }

    pub(super) fn record_session(&mut self, pool: &mut PoolLogins) {
        let needed_max = THRESHOLDS_MAX * THRESHOLD_FACTOR * pool.usual;
        let needed = (f64::from(self.in_row) + 1.0).min(needed_max);
        pool.usual += (needed - pool.usual) * SMOOTHING;
        *self = Self::default();
    }
}

/// Shows that the failed logins at a limited broker are its own fault: fuller brokers accept the
/// same credentials afterwards. Counts alone would blame it for wrong passwords and expired tokens.
#[derive(Clone, Debug, Default)]
pub(super) struct LoginEvidence {
    /// The pool's failures before the first one here.
    failed_before: u64,
    failed_here: u64,
    accepted_elsewhere: u64,
    unproven: Vec<(Option<CredentialsKey>, ClientKey)>,
    wronged: BTreeSet<ClientKey>,
    proven_at: Option<Instant>,
}

impl LoginEvidence {
    pub(super) fn record_failure(
        &mut self,
        credentials: Option<CredentialsKey>,
        client: ClientKey,
        pool: &PoolLogins,
    ) {
        if self.failed_here == 0 {
            *self = Self { failed_before: pool.failed - 1, ..Self::default() };
        }
        self.failed_here += 1;
        // A full list drops its oldest entry only once in `UNPROVEN_MAX` failures. In a storm, a
        // client's entry would otherwise be gone before it logs in at another broker.
        if self.unproven.len() == UNPROVEN_MAX
            && self.failed_here.is_multiple_of(UNPROVEN_MAX as u64)
        {
            self.unproven.remove(0);
        }
        if self.unproven.len() < UNPROVEN_MAX && !self.unproven.contains(&(credentials, client)) {
            self.unproven.push((credentials, client));
        }
    }

    pub(super) fn record_session_elsewhere(
        &mut self,
        credentials: Option<CredentialsKey>,
        now: Instant,
    ) {
        self.accepted_elsewhere += 1;
        for (_, client) in self.unproven.extract_if(.., |(failed, _)| *failed == credentials) {
            self.wronged.extend((self.wronged.len() < WRONGED_MIN).then_some(client));
            self.proven_at = Some(now);
        }
    }

    /// When the last failure turned out to be this broker's fault, if enough have.
    pub(super) fn proven_at(&self, pool: &PoolLogins) -> Option<Instant> {
        let accepted = self.accepted_elsewhere as f64;
        let of_others = accepted + (pool.failed - self.failed_before - self.failed_here) as f64;
        let missed = accepted.min(self.failed_here as f64 * accepted / of_others);
        self.proven_at
            .filter(|_| self.wronged.len() >= WRONGED_MIN && missed >= MISSED_SESSIONS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::tests::{from, index_of, listing, picker_of, settings};
    use crate::balance::{Affinity, Listing, Picker, PickerSettings};
    use crate::fixtures::start;

    fn failures_until_limited(pool: &mut PoolLogins) -> u32 {
        let mut broker = FailedLogins::default();
        while !broker.is_limited() {
            broker.record_failure(pool);
        }
        broker.in_row
    }

    fn session_after(failures: u32, pool: &mut PoolLogins) {
        let mut broker = FailedLogins::default();
        (0..failures).for_each(|_| broker.record_failure(pool));
        broker.record_session(pool);
        assert!(!broker.is_limited());
    }

    #[test]
    fn the_threshold_is_five_times_the_usual_logins_and_an_outage_counts_little() {
        let mut pool = PoolLogins::default();
        assert_eq!(failures_until_limited(&mut pool), 5);
        session_after(100_000, &mut pool);
        assert_eq!(failures_until_limited(&mut pool), 29);
        (0..50).for_each(|_| session_after(3, &mut pool));
        assert_eq!(failures_until_limited(&mut pool), 20);
        (0..50).for_each(|_| session_after(0, &mut pool));
        assert_eq!(failures_until_limited(&mut pool), 5);
    }

    /// Clients come one by one. `is_accepted` gets the number of each, and its broker. Returns how
    /// many each broker was sent.
    fn arrive(
        picker: &mut Picker,
        clients: usize,
        is_accepted: impl FnMut(usize, usize) -> bool,
    ) -> [usize; 3] {
        arrive_with(picker, clients, |_| None, is_accepted)
    }

    fn password(number: usize) -> Option<CredentialsKey> {
        CredentialsKey::of(None, Some(&number.to_le_bytes()))
    }

    fn arrive_with(
        picker: &mut Picker,
        clients: usize,
        credentials: fn(usize) -> Option<CredentialsKey>,
        mut is_accepted: impl FnMut(usize, usize) -> bool,
    ) -> [usize; 3] {
        let mut sent = [0; 3];
        for client in 0..clients {
            let pick = picker.pick(start(), &from(1)).unwrap();
            let broker = index_of(pick.endpoint);
            sent[broker] += 1;
            if is_accepted(client, broker) {
                picker.record_session(pick.key, credentials(client), start());
                picker.established(pick.key, start());
            } else {
                let id = ClientKey::of(&client.to_string()).unwrap();
                picker.record_failed_login(pick.key, credentials(client), id);
                picker.release(pick.key, true);
            }
        }
        sent
    }

    fn named(picker: &Picker) -> Vec<usize> {
        let mut traffic = Vec::new();
        picker.traffic(&mut traffic);
        let failing = traffic.iter().filter(|one| one.logins_failed_at.is_some());
        failing.map(|one| index_of(one.id)).collect()
    }

    fn unpaced() -> PickerSettings {
        PickerSettings { join_rate: 0, ..settings() }
    }

    #[test]
    fn a_broker_that_denies_everyone_gets_its_turn_is_named_and_fills_when_it_works() {
        let mut picker = picker_of(3, unpaced(), start());
        let sent = arrive(&mut picker, 305, |_, broker| broker != 0);
        assert!((100..=106).contains(&sent[0]), "{sent:?}");
        assert_eq!(named(&picker), [0]);
        assert!(arrive(&mut picker, 90, |_, _| true)[0] >= 87);
        assert_eq!(named(&picker), [0; 0]);
    }

    #[test]
    fn the_limit_sends_nobody_to_a_backup_and_does_not_apply_with_affinity() {
        let mut picker = picker_of(0, unpaced(), start());
        let backup = |index| Listing { priority: 1, ..listing(index) };
        picker.set_endpoints(&[listing(0), backup(1), backup(2)]);
        assert_eq!(arrive(&mut picker, 100, |_, _| false), [100, 0, 0]);

        let sticky = PickerSettings { affinity: Affinity::Source, ..unpaced() };
        let mut picker = picker_of(3, sticky, start());
        assert!(arrive(&mut picker, 100, |_, _| false).contains(&100));
    }

    #[test]
    fn wrong_passwords_get_no_healthy_broker_named() {
        for good_percent in [0, 1, 10, 50, 90] {
            let mut rng = fastrand::Rng::with_seed(good_percent.into());
            let mut picker = picker_of(3, unpaced(), start());
            let false_alarms = (0..3000)
                .filter(|_| {
                    arrive(&mut picker, 1, |_, _| rng.u8(..100) < good_percent);
                    !named(&picker).is_empty()
                })
                .count();
            assert_eq!(false_alarms, 0, "with {good_percent} % good clients");
        }
    }

    #[test]
    fn a_broker_is_named_only_for_passwords_that_work_elsewhere() {
        let mut picker = picker_of(3, unpaced(), start());
        arrive_with(&mut picker, 300, password, |_, broker| broker != 0);
        assert_eq!(named(&picker), [0; 0], "each of them may have been wrong");
        arrive_with(&mut picker, 300, |client| password(client / 2), |_, broker| broker != 0);
        assert_eq!(named(&picker), [0]);
    }

    #[test]
    fn a_new_broker_that_gets_all_good_clients_gets_no_other_one_named() {
        let mut picker = picker_of(2, unpaced(), start());
        arrive(&mut picker, 100, |_, _| true);
        arrive(&mut picker, 60, |_, _| false);
        picker.set_endpoints(&[listing(0), listing(1), listing(2)]);
        assert_eq!(arrive(&mut picker, 45, |_, _| true), [0, 0, 45]);
        assert_eq!(named(&picker), [0; 0]);
    }
}
