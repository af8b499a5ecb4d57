//! An endpoint that has answered nobody since a CONNECT that is [`SILENT_AFTER`] old is *silent*: a last resort until it answers.
//!
//! Its open CONNECTs are its trial. But a healthy broker may never answer one particular login, and would then get no client that could
//! clear it. So unless many clients wait for it, it gets a further one from time to time: one only, because as the emptiest endpoint it
//! would otherwise get all clients for seconds.

use std::time::Duration;

/// Shorter stalls change nothing, because clients that miss a broker leave it emptier than the others for weeks.
pub const SILENT_AFTER: Duration = Duration::from_secs(5);

/// Seconds after its last CONNECT at which a silent endpoint gets a further one. Slow logins have ended by then.
const TRIALS_APART_S: f64 = 15.0;

/// So many clients that wait at the same time are not one device that retries.
const WAITING_MANY: u32 = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Answering,
    Silent,
    /// It has not answered, and the next client is its trial.
    TrialDue,
}

/// All methods that take `pending` need the endpoint's unanswered CONNECTs whose clients still wait.
#[derive(Clone, Debug, Default)]
pub(super) struct Silence {
    state: State,
    /// A CONNECT that its client has left is kept, so the endpoint can still answer it.
    is_watched: bool,
    /// CONNECTs since the last answer, and when the last one was sent.
    sent: u32,
    sent_at: f64,
}

impl Silence {
    /// Whether clients avoid the endpoint.
    pub(super) fn is_avoided(&self) -> bool {
        self.state == State::Silent
    }

    /// Whether operators see it as silent. Between two trials that takes more than one unanswered CONNECT, and one that is still open.
    pub(super) fn is_shown(&self, pending: u32) -> bool {
        match self.state {
            State::Answering => false,
            State::Silent => true,
            State::TrialDue => self.sent > 1 && self.can_answer(pending),
        }
    }

    const fn can_answer(&self, pending: u32) -> bool {
        pending > 0 || self.is_watched
    }

    pub(super) fn record_sent(&mut self, now: f64) {
        self.sent = self.sent.saturating_add(1);
        self.sent_at = now;
        if self.state == State::TrialDue {
            self.state = State::Silent;
        }
    }

    /// The endpoint has answered, or has lost its CONNECTs. Returns whether it was avoided.
    pub(super) fn end(&mut self) -> bool {
        self.sent = 0;
        std::mem::take(&mut self.state) == State::Silent
    }

    /// A CONNECT is overdue. Returns whether that makes the endpoint silent.
    pub(super) fn begin(&mut self, pending: u32) -> bool {
        let begins = self.state == State::Answering && self.can_answer(pending);
        if begins {
            self.state = State::Silent;
        }
        begins
    }

    /// Returns whether no other CONNECT is watched.
    pub(super) const fn begin_watch(&mut self) -> bool {
        !std::mem::replace(&mut self.is_watched, true)
    }

    pub(super) fn end_watch(&mut self, pending: u32) {
        self.is_watched = false;
        self.record_left(pending);
    }

    /// A CONNECT has ended without an answer. Without any other, the endpoint would stay silent for ever.
    pub(super) fn record_left(&mut self, pending: u32) {
        if self.is_avoided() && !self.can_answer(pending) {
            self.state = State::TrialDue;
        }
    }

    /// Applies the passing of time.
    pub(super) fn review(&mut self, pending: u32, now: f64) {
        if self.is_avoided() && pending < WAITING_MANY && now - self.sent_at >= TRIALS_APART_S {
            self.state = State::TrialDue;
        }
    }
}
