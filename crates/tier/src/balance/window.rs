//! How many unanswered CONNECTs an endpoint gets when `pending_max` is not set.
//!
//! If a broker checks its logins one after the other, a storm builds a queue there. Its clients give up before their turn, the broker still
//! checks their logins, and nobody gets in. A client that gives up in our queue costs nothing. So clients wait here, but only on evidence
//! of such a queue: hundreds have piled up within about a second, and the broker answers them in order and far more slowly than they were
//! sent.
//!
//! Slowness and silence are no such evidence. A broker whose logins each take six seconds serves any number of clients in six seconds, and
//! every limit would let fewer in. Without evidence it gets all its clients at once, as it would from a plain proxy.
//!
//! Rejected: a limit for a queue that grows over many seconds. It looks exactly like logins that become slower for another reason, and in
//! generated runs the limit then doubled the time to a CONNACK.

/// Unanswered CONNECTs that an endpoint with a queue gets at least, from all members together and from one. They keep it busy.
pub const PENDING_FLOOR: u32 = 64;
const MEMBER_FLOOR: u32 = 16;

/// Unanswered CONNECTs beyond [`PENDING_FLOOR`], from all members together, that are a storm. A broker with 50 logins a second answers fewer
/// before clients time out, so a limit would gain nothing.
const STORM: u32 = 384;

/// Seconds of answers that are judged together.
const SAMPLE_S: f64 = 0.1;

/// Answers show a queue if they take this many times as long as their CONNECTs took to be sent. Logins that only become slower
/// stretch them, too, but far less.
const STRETCH_MIN: f64 = 3.0;

/// An endpoint with a queue gets the CONNECTs that it answers in this many seconds. That keeps it busy only if a login itself takes less, so
/// the evidence must come from answers that took less.
const QUEUE_S: f64 = 1.0;

/// The limit ends if the endpoint answers nothing for so many seconds, or takes so many for a CONNECT that was sent under the limit. The
/// queue that was measured cannot explain that.
const PAUSE_MAX_S: f64 = 1.0;
const LATENCY_MAX_S: f64 = 3.0;

/// Seconds for which a limit outlasts the last client that it held back. Clients that gave up come back in further waves.
const REMEMBERED_S: f64 = 15.0;

/// The place of a client among those of its endpoint, which are sent in the order of their numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientNumber(u32);

impl ClientNumber {
    /// The clients from `earlier` to this one; 0 if this one is the earlier one. Numbers wrap around.
    fn since(self, earlier: Self) -> u32 {
        self.0.wrapping_sub(earlier.0).cast_signed().max(0).cast_unsigned()
    }
}

/// The clients of this member that an endpoint has not answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenClients {
    /// They have been sent.
    pub(super) pending: u32,
    /// They wait here.
    pub(super) queued: u32,
    /// Live instances, including this one.
    pub(super) members: u32,
}

impl OpenClients {
    fn floor(self) -> u32 {
        (PENDING_FLOOR / self.members.max(1)).max(MEMBER_FLOOR)
    }

    fn storm(self) -> u32 {
        PENDING_FLOOR + STORM / self.members.max(1)
    }
}

/// The limit of an endpoint that has a queue.
#[derive(Clone, Copy, Debug)]
struct Limit {
    pending: u32,
    /// Clients after this one were sent under the limit.
    since: ClientNumber,
    /// When it last held a client back.
    held_at: f64,
}

/// An answer, with times on the picker's clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TimedAnswer {
    pub(super) number: ClientNumber,
    pub(super) sent_at: f64,
    pub(super) at: f64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct PendingWindow {
    limit: Option<Limit>,
    last_number: ClientNumber,
    /// The answer to the latest client that has one.
    front: TimedAnswer,
    /// The answer with which the current sample began, and the number of answers since.
    sample: TimedAnswer,
    sampled: u32,
    /// Since when the endpoint has CONNECTs ahead, and has answered none of them.
    busy_since: f64,
}

impl PendingWindow {
    /// Numbers a new client, which `unanswered` does not count yet.
    pub(super) fn number(&mut self, unanswered: OpenClients, now: f64) -> ClientNumber {
        if self.ahead(unanswered) == 0 {
            self.busy_since = now;
        }
        self.limit.take_if(|limit| now - limit.held_at > REMEMBERED_S);
        self.last_number.0 = self.last_number.0.wrapping_add(1);
        self.last_number
    }

    /// The CONNECTs that the next one would wait for at the broker. Those that a later one has overtaken are in no queue before it: they are
    /// the slow logins of some users.
    fn ahead(&self, unanswered: OpenClients) -> u32 {
        let numbered = self.last_number.since(self.front.number);
        unanswered.pending.min(numbered.saturating_sub(unanswered.queued))
    }

    /// Whether the next client may be sent.
    pub(super) fn admits(&mut self, unanswered: OpenClients, now: f64) -> bool {
        let ahead = self.ahead(unanswered);
        let Some(limit) = self.limit.as_mut().filter(|limit| ahead >= limit.pending) else {
            return true;
        };
        limit.held_at = now;
        self.limit.take_if(|_| now - self.busy_since > PAUSE_MAX_S).is_some()
    }

    pub(super) fn record(&mut self, answer: TimedAnswer, unanswered: OpenClients) {
        self.sampled = self.sampled.saturating_add(1);
        if answer.number.since(self.front.number) == 0 {
            return;
        }
        self.front = answer;
        self.busy_since = answer.at;
        self.limit.take_if(|limit| {
            answer.number.since(limit.since) > 0 && answer.at - answer.sent_at > LATENCY_MAX_S
        });
        if answer.at - self.sample.at >= SAMPLE_S {
            self.judge_sample(unanswered);
            self.sample = answer;
            self.sampled = 0;
        }
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a count of clients; `as` saturates"
    )]
    fn judge_sample(&mut self, unanswered: OpenClients) {
        let took = self.front.at - self.sample.at;
        let answers = (f64::from(self.sampled) / took * QUEUE_S) as u32;
        let pending = answers.max(unanswered.floor());
        if let Some(limit) = &mut self.limit {
            // It never falls, because a lower rate may be the effect of the limit itself.
            limit.pending = limit.pending.max(pending);
            return;
        }
        let is_storm = self.ahead(unanswered) + unanswered.queued >= unanswered.storm();
        let is_stretched = took >= STRETCH_MIN * (self.front.sent_at - self.sample.sent_at);
        if is_storm && is_stretched && self.front.at - self.front.sent_at < QUEUE_S {
            let since = ClientNumber(self.last_number.0.wrapping_sub(unanswered.queued));
            self.limit = Some(Limit { pending, since, held_at: self.front.at });
        }
    }
}
