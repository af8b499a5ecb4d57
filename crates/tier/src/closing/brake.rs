//! The brake of a job whose clients could stay: it moves a few clients first, and pauses while
//! closed clients come back and do not get in.
//!
//! Such a job assumes that its clients are better off at another broker. That is wrong while EMQX
//! has not declared a split: the other nodes are healthy, and leave exactly these clients
//! unanswered. Only the clients themselves can show it, so the brake follows each of them by
//! its client id, on whichever member it comes back.
//!
//! A client that does not come back is no evidence. The brake waits for such clients for a limited
//! time in all, and never pauses for them. If that time ends while all clients that did come back
//! have failed, it closes one more client and waits again.
//!
//! A denied login counts only in a job that [need not run](JobCause::is_optional). In the others, a
//! few expired passwords would keep the whole fleet on a broker that is dead or cut off.
//!
//! A client is judged by its last login, because many renew an expired token only after a denial.
//!
//! The brake cannot follow clients that change their id or connect to a `tcp` listener. They count
//! as clients that stay away.
//!
//! Counts of connections would not do: a CONNECT that waits counts at its broker, and other clients
//! come and fail meanwhile. Levelling has a further brake for clients that stay away, because only
//! that job can stop without harm.

use super::job::JobCause;
use crate::wills::table::{EntryNumber, MOVE_TIME, MoveOutcome};
use crate::wills::{ComebackStage, WillKey};
use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// How many clients a job closes on one member before any of them has logged in again. A pause also
/// needs this many failed clients, because one or two may just be over a quota.
pub const FIRST_CLIENTS: usize = 3;

/// How many closed clients may be outstanding for each one that has logged in again. Four rounds of
/// this growth reach the default of `drain.rate`.
const GROWTH: usize = 4;

/// The brake judges by so many of the latest clients that came back. A job that has gone well for
/// long must still notice brokers that fill up.
const SAMPLE: usize = 64;

/// A pause is shown after this time. Shorter ones only mean that logins are slow, or that clients
/// renew their tokens.
const SHOWN_AFTER: Duration = Duration::from_secs(5);

/// A paused job closes one more client after this time, and again whenever the pause has doubled.
/// The clients that it waits for may have given up for good.
const FIRST_TRY_AFTER: Duration = Duration::from_secs(60);

/// The longest interval between two single closes of a paused job. A closed client is tracked only
/// for `MOVE_TIME`. With a longer interval, the job could miss that the brokers have recovered and
/// accepted the client that it closed last.
const TRY_INTERVAL_MAX: Duration = Duration::from_secs(MOVE_TIME.as_secs() * 4 / 5);

/// Why a job is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{unserved} of the last {returned} closed clients that came back {}",
    if *.has_denials { "were denied or got no broker" } else { "got no broker" }
)]
pub struct BrakePause {
    /// When the pause began.
    pub since: Instant,
    /// The clients among `returned` that were refused, or wait for an answer.
    pub unserved: usize,
    /// The latest clients that came back.
    pub returned: usize,
    /// Brokers have denied the logins of closed clients.
    pub has_denials: bool,
}

#[derive(Clone, Copy, Debug)]
struct Paused {
    since: Instant,
    next_try_after: Duration,
}

/// The brake of one job on one member. It outlives the job, which may end and begin again while its
/// clients are still locked out.
#[derive(Clone, Debug)]
pub struct MoveBrake {
    cause: JobCause,
    /// Clients whose denials count against the job.
    denied: usize,
    /// The brokers from which the job takes clients.
    pub(super) sources: BTreeSet<WillKey>,
    /// Clients that were denied, and then accepted by one of the `sources`. They count as
    /// successes only once any client has reached another broker. Until then the job has moved
    /// nobody, so their denials stand.
    readmitted: Vec<EntryNumber>,
    /// Clients that were closed and have not got in.
    under_way: usize,
    under_way_max: usize,
    /// The limit while no client has got in: [`FIRST_CLIENTS`], and one more for each wait that
    /// has shown only failures.
    first_clients: usize,
    arrived: usize,
    /// How much longer the job may wait for clients that have not come back.
    patience: Duration,
    /// The latest clients that came back, and whether each is in.
    returned: VecDeque<(EntryNumber, bool)>,
    /// The client that was closed last, and whether it has got in again.
    last: Option<(EntryNumber, bool)>,
    paused: Option<Paused>,
    is_try_due: bool,
    reviewed_at: Instant,
}

impl MoveBrake {
    /// The brake of a job that has closed no client yet.
    pub const fn new(cause: JobCause, now: Instant) -> Self {
        Self {
            cause,
            denied: 0,
            sources: BTreeSet::new(),
            readmitted: Vec::new(),
            under_way: 0,
            under_way_max: FIRST_CLIENTS,
            first_clients: FIRST_CLIENTS,
            arrived: 0,
            patience: cause.patience(),
            returned: VecDeque::new(),
            last: None,
            paused: None,
            is_try_due: false,
            reviewed_at: now,
        }
    }

    /// Resets the brake when its job begins again, because earlier logins prove nothing about the
    /// brokers now. If the job was failing, the clients that are still locked out stay counted.
    /// Otherwise each restart would lock out more clients.
    pub fn restart(&mut self, now: Instant) {
        let was_going_well = self.is_going_well();
        let mut returned = std::mem::take(&mut self.returned);
        returned.retain(|(_, is_in)| !is_in && !was_going_well);
        let paused = self.paused.filter(|_| !returned.is_empty());
        *self = Self { under_way: returned.len(), returned, paused, ..Self::new(self.cause, now) };
    }

    /// When the job last ran.
    pub const fn reviewed_at(&self) -> Instant {
        self.reviewed_at
    }

    /// Records that the job closes `client`. Call it only for clients whose return can be
    /// recognised, or the brake would wait for them in vain.
    pub const fn record_close(&mut self, client: EntryNumber) {
        self.under_way += 1;
        self.last = Some((client, false));
        self.is_try_due = false;
    }

    /// A closed client has come back.
    pub fn record_return(&mut self, outcome: MoveOutcome) {
        let MoveOutcome { client, stage, before, broker, .. } = outcome;
        if stage == ComebackStage::Denied && !self.cause.is_optional() {
            self.under_way = self.under_way.saturating_sub(1);
            self.returned.retain(|(known, _)| *known != client);
            // A paused job closes single clients to test the brokers. A denial proves nothing in
            // this job, so if it hit that test client, another one is closed.
            self.is_try_due |= self.paused.is_some() && self.last == Some((client, false));
            return;
        }
        self.denied += usize::from(stage == ComebackStage::Denied);
        let was_denied = before == Some(ComebackStage::Denied);
        // In a job that is not optional, the branch above removed this client at its denial. Its
        // new attempt has to be counted again.
        let was_dropped = was_denied && !self.cause.is_optional();
        self.under_way += usize::from(was_dropped);
        // Each client enters the sample only once, or a few devices that are refused in a loop
        // would fill it.
        if before.is_none() || was_dropped {
            if self.returned.len() == SAMPLE {
                self.returned.pop_front();
            }
            self.returned.push_back((client, false));
        }
        match stage {
            ComebackStage::Accepted if was_denied => self.readmitted.push(client),
            ComebackStage::Accepted => self.record_arrival(client),
            _ => return,
        }
        if broker.is_none_or(|broker| !self.sources.contains(&broker)) {
            while let Some(client) = self.readmitted.pop() {
                self.denied = self.denied.saturating_sub(1);
                self.record_arrival(client);
            }
        }
    }

    fn record_arrival(&mut self, client: EntryNumber) {
        self.under_way = self.under_way.saturating_sub(1);
        self.arrived += 1;
        for known in self.returned.iter_mut().chain(&mut self.last) {
            known.1 |= known.0 == client;
        }
    }

    /// Decides what the job may do in this step.
    pub fn review(&mut self, now: Instant) {
        let step = now.saturating_duration_since(std::mem::replace(&mut self.reviewed_at, now));
        if !self.is_going_well() {
            let paused =
                self.paused.get_or_insert(Paused { since: now, next_try_after: FIRST_TRY_AFTER });
            let lasted = now.saturating_duration_since(paused.since);
            if lasted >= paused.next_try_after {
                paused.next_try_after = lasted + lasted.min(TRY_INTERVAL_MAX);
                self.is_try_due = true;
            }
            return;
        }
        self.paused = None;
        if self.arrived >= FIRST_CLIENTS && is_most(self.arrived, self.arrived + self.under_way) {
            self.under_way_max = self.under_way_max.max(GROWTH * self.arrived);
        }
        if self.under_way >= self.under_way_max {
            self.patience = self.patience.saturating_sub(step);
        }
        // A client whose login was still under way counted as failed, and has not failed after all.
        if self.first_clients > FIRST_CLIENTS && self.unserved() == 0 {
            self.patience = Duration::ZERO;
        }
        if self.patience.is_zero() && self.under_way_max != usize::MAX {
            self.end_wait();
        }
    }

    /// Ends the wait for clients that have not come back, and lifts the limit on outstanding
    /// clients. But if all that did come back have failed, too few for a pause, only one more close
    /// is allowed and the wait begins again. Lifting the limit then could lock the whole fleet out.
    fn end_wait(&mut self) {
        if self.arrived == 0 && self.unserved() > 0 {
            self.first_clients += 1;
            self.under_way_max = self.first_clients;
            self.patience = self.cause.patience();
        } else {
            self.under_way_max = usize::MAX;
        }
    }

    /// Whether the job may close one more client. In a pause, it still goes on one by one for as
    /// long as each gets in.
    pub fn allows_close(&self) -> bool {
        if self.paused.is_none() {
            return self.under_way < self.under_way_max;
        }
        let is_last_in = self.last.is_some_and(|(_, is_in)| is_in);
        is_last_in || self.is_try_due
    }

    /// Whether the job closes nobody until closed clients have got in, although no pause is shown.
    pub fn is_waiting(&self) -> bool {
        !self.allows_close() && self.pause().is_none()
    }

    /// The pause, if it has lasted long enough to be shown.
    pub fn pause(&self) -> Option<BrakePause> {
        let since = self.paused?.since;
        (self.reviewed_at >= since + SHOWN_AFTER).then(|| BrakePause {
            since,
            unserved: self.unserved(),
            returned: self.returned.len(),
            has_denials: self.denied > 0,
        })
    }

    /// Whether the first clients have yet to show that they get in.
    pub const fn awaits_first_clients(&self) -> bool {
        self.under_way_max == self.first_clients
            && (self.arrived < FIRST_CLIENTS || self.denied > 0)
    }

    /// Whether a job with so few clients that all were among the first still waits for their
    /// logins.
    pub(super) fn awaits_verdict(&self, closed_at: Instant) -> bool {
        let is_recent = self.reviewed_at < closed_at + self.cause.patience();
        self.awaits_first_clients() && self.under_way > 0 && is_recent
    }

    fn is_going_well(&self) -> bool {
        self.unserved() < FIRST_CLIENTS
            || is_most(self.returned.len() - self.unserved(), self.returned.len())
    }

    pub(super) fn unserved(&self) -> usize {
        self.returned.iter().filter(|(_, is_in)| !is_in).count()
    }
}

/// Whether `part` is three quarters of `all` or more. While an EMQX cluster is split and has not
/// detected that yet, a quarter of the clients still logs in. Two of the first three could do so by
/// chance, so a mere majority would mislead.
const fn is_most(part: usize, all: usize) -> bool {
    4 * part >= 3 * all
}

#[cfg(test)]
#[path = "brake_tests.rs"]
mod tests;
