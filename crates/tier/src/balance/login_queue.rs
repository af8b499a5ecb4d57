//! Limits the unanswered CONNECTs of an endpoint whose logins wait in one queue, once clients give up there.
//!
//! Such a broker also checks the logins of clients that have gone. Their next attempts wait behind those, so nobody gets in any more. A
//! client that gives up in our queue costs nothing.
//!
//! But a broker whose logins merely take long serves any number of clients at once, and every limit would let fewer in. So a limit needs
//! evidence of both the queue and the harm: the broker answers without a pause, in order and ever later, and many clients have given up.
//! Silence is no such evidence, and patient clients never meet a limit. The limit predicts that answers become prompt again, and ends when
//! they do not.

/// An answer is prompt within these seconds, or within twice the time of the quickest. The sum of both would differ between the members,
/// and the one that accepts the longest wait would displace the others.
const PROMPT_S: f64 = 1.0;

/// A longer pause between two answers is a stall, or logins that have all become slower. An answer that is later than the quickest by less
/// than this can have the same cause.
const PAUSE_S: f64 = 2.0;

/// An answer that is this close to the quickest has met no queue.
const NOISE_S: f64 = 0.1;

/// Answers that show a rate and an order.
const ANSWERS_MIN: u32 = 32;

/// Clients that have given up and are not a few odd devices.
const LEFT_MIN: u32 = 16;

/// CONNECTs that keep a broker busy whose logins are quick.
const WINDOW_MIN: f64 = 2.0;

/// The change of the limit by one answer. A broker with a queue shows the effect only a second later, so larger steps overshoot.
const WINDOW_STEP: f64 = 0.25;

/// How long the limit outlasts the last prompt answer that clients waited for. They pause for some seconds between their attempts.
const LASTS_S: f64 = 15.0;

/// Each late answer lowers the limit. In a queue, a CONNECT that is sent this much later then waits about half as long.
const SHRINKS_WITHIN_S: f64 = 3.0;

/// Times are seconds on the picker's clock. `pending`: the endpoint's unanswered CONNECTs whose connections are still open.
#[derive(Clone, Debug, Default)]
pub(super) struct LoginQueue {
    run: Option<Run>,
    limit: Option<Limit>,
}

/// The answers since the last one that met no queue.
#[derive(Clone, Copy, Debug)]
struct Run {
    /// The least latency since the last pause.
    quickest: f64,
    since: f64,
    answered_at: f64,
    latency: f64,
    answers: u32,
    /// When the oldest and the newest CONNECT among the answered ones were sent.
    oldest_sent_at: f64,
    newest_sent_at: f64,
    /// Answers that came after that of a much newer CONNECT.
    overtaken: u32,
    /// Clients that have given up.
    left: u32,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    window: f64,
    /// What the broker answers in a second.
    per_second: f64,
    quickest: f64,
    since: f64,
    until: f64,
    /// The time and the latency of the late answer that later ones are compared with. `None`: the last answer was prompt.
    late: Option<(f64, f64)>,
}

impl Limit {
    /// Returns whether a lower limit has failed to make the answers quicker. They then do not wait for each other.
    fn record_late(&mut self, latency: f64, now: f64) -> bool {
        let keeps_busy = WINDOW_MIN + self.per_second * self.quickest;
        self.window = (self.window - WINDOW_STEP).max(keeps_busy);
        if now - latency < self.since {
            // The limit had no effect on this CONNECT.
            return false;
        }
        let Some((since, _)) = self.late.filter(|(_, before)| latency > 0.75 * before) else {
            self.late = Some((now, latency));
            return false;
        };
        now - latency > since + SHRINKS_WITHIN_S
    }
}

impl Run {
    const fn new(quickest: f64, latency: f64, now: f64) -> Self {
        Self {
            quickest,
            since: now,
            answered_at: now,
            latency,
            answers: 0,
            oldest_sent_at: now - latency,
            newest_sent_at: now - latency,
            overtaken: 0,
            left: 0,
        }
    }

    fn record(&mut self, latency: f64, now: f64) {
        if now - self.answered_at > PAUSE_S {
            *self = Self::new(latency, latency, now);
        } else if latency < self.quickest + NOISE_S {
            *self = Self::new(self.quickest.min(latency), latency, now);
        } else {
            let sent_at = now - latency;
            self.oldest_sent_at = self.oldest_sent_at.min(sent_at);
            // Not by a little, because several threads may work on one queue.
            let is_overtaken =
                self.newest_sent_at - sent_at > (self.newest_sent_at - self.oldest_sent_at) / 8.0;
            self.overtaken = self.overtaken.saturating_add(is_overtaken.into());
            self.answers = self.answers.saturating_add(1);
            self.newest_sent_at = self.newest_sent_at.max(sent_at);
            self.answered_at = now;
            self.latency = latency;
        }
    }

    fn shows_harmful_queue(&self, now: f64) -> bool {
        self.left >= LEFT_MIN
            && self.answers >= ANSWERS_MIN
            && self.overtaken < self.answers / 4
            && self.latency > 2.0 * self.quickest + PAUSE_S
            && now - self.answered_at <= PAUSE_S
    }

    fn limit(&self, pending: u32, now: f64) -> Limit {
        let per_second = f64::from(self.answers) / (self.answered_at - self.since);
        let backlog_s = f64::from(pending.saturating_add(self.left)) / per_second;
        Limit {
            window: WINDOW_MIN + per_second * self.quickest,
            per_second,
            quickest: self.quickest,
            since: now,
            // The broker first works off what it has, and its answers to clients that have gone are not seen.
            until: now + 2.0 * backlog_s + PAUSE_S,
            late: None,
        }
    }
}

impl LoginQueue {
    /// How many CONNECTs the endpoint may leave unanswered. `None`: any number.
    #[inline]
    pub(super) fn window(&self, now: f64) -> Option<f64> {
        self.limit.filter(|limit| now < limit.until).map(|limit| limit.window)
    }

    /// The broker has answered a CONNECT. `has_waiting`: clients wait for their turn.
    pub(super) fn record_answer(
        &mut self,
        latency: f64,
        pending: u32,
        has_waiting: bool,
        now: f64,
    ) {
        self.limit.take_if(|limit| now >= limit.until);
        let Some(limit) = &mut self.limit else {
            match &mut self.run {
                Some(run) => run.record(latency, now),
                None => self.run = Some(Run::new(latency, latency, now)),
            }
            return self.review(pending, now);
        };
        limit.quickest = limit.quickest.min(latency);
        if now - latency > limit.since {
            // The broker has worked off what it had, so only prompt answers can still justify the limit.
            limit.until = limit.until.min(now + LASTS_S);
        }
        if latency > PROMPT_S.max(2.0 * limit.quickest) {
            if limit.record_late(latency, now) {
                self.limit = None;
            }
            return;
        }
        limit.late = None;
        if has_waiting {
            limit.window += WINDOW_STEP;
            limit.until = now + LASTS_S;
        }
    }

    /// A client has closed after it had waited for its answer for `waited` seconds.
    pub(super) fn record_departure(&mut self, waited: f64, pending: u32, now: f64) {
        // A sensor that closes right after its CONNECT has not given up.
        if let Some(run) = self.run.as_mut().filter(|_| waited > PROMPT_S) {
            run.left = run.left.saturating_add(1);
            self.review(pending, now);
        }
    }

    fn review(&mut self, pending: u32, now: f64) {
        if let Some(run) = self.run.take_if(|run| run.shows_harmful_queue(now)) {
            self.limit = Some(run.limit(pending, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENTS: u32 = 1000;
    const PATIENCE_S: f64 = 10.0;

    /// The clients come within 0.1 s, and `latency` gives the time of each one's login. Returns the state when the rest has given up.
    fn after_burst(mut latency: impl FnMut(u32) -> f64) -> LoginQueue {
        let mut queue = LoginQueue::default();
        let sent_at = |client| f64::from(client) * 0.1 / f64::from(CLIENTS);
        let mut answers: Vec<_> =
            (0..CLIENTS).map(|client| (sent_at(client), latency(client))).collect();
        answers.retain(|(_, latency)| *latency < PATIENCE_S);
        answers.sort_by(|a, b| (a.0 + a.1).total_cmp(&(b.0 + b.1)));
        let mut pending = CLIENTS;
        for (sent_at, latency) in answers {
            queue.record_answer(latency, pending, false, sent_at + latency);
            pending -= 1;
        }
        assert_eq!(queue.window(PATIENCE_S), None, "no client has given up");
        for _ in 0..pending {
            queue.record_departure(PATIENCE_S, pending, PATIENCE_S + 0.1);
        }
        queue
    }

    /// 50 logins a second, so the rest of the burst takes another 10 s.
    fn one_by_one(client: u32) -> f64 {
        f64::from(client + 1) * 0.02
    }

    #[test]
    fn only_a_queue_in_which_clients_give_up_is_limited() {
        let mut random = fastrand::Rng::with_seed(1);
        let is_limited = |queue: LoginQueue| queue.window(11.0).is_some();
        assert!(is_limited(after_burst(one_by_one)));
        assert!(
            is_limited(after_burst(|client| f64::from(client / 8 + 1) * 0.2)),
            "eight at a time"
        );
        assert!(!is_limited(after_burst(|_| 12.0)), "all are slow");
        assert!(!is_limited(after_burst(|_| 20.0 * random.f64())), "each takes its own time");
        assert!(
            !is_limited(after_burst(|client| [0.01, 9.0, 12.0][client as usize % 3])),
            "some are slow"
        );
        assert!(!is_limited(after_burst(|client| one_by_one(client) + 8.0)), "it has stalled");
        assert!(
            !is_limited(after_burst(|client| if client < 200 { one_by_one(client) } else { 99.0 })),
            "it hangs"
        );
    }

    #[test]
    fn a_limit_ends_if_no_answer_comes_when_the_backlog_should_be_gone() {
        let queue = after_burst(one_by_one);
        assert!(queue.window(30.0).is_some_and(|window| window < 4.0));
        assert_eq!(queue.window(34.0), None);
    }

    #[test]
    fn a_limit_ends_if_the_answers_after_the_backlog_are_not_prompt() {
        let mut queue = after_burst(|client| 0.01 + f64::from(client) * 0.2);
        queue.record_answer(20.0, 3, true, 20.0);
        assert!(queue.window(300.0).is_some(), "that CONNECT was part of the backlog");
        queue.record_answer(1.5, 3, true, 25.0);
        queue.record_answer(1.1, 3, true, 39.0);
        assert!(queue.window(39.0).is_some());
        assert_eq!(queue.window(40.0), None);
    }

    #[test]
    fn a_limit_ends_soon_if_lowering_it_does_not_make_the_answers_quicker() {
        for (latencies, lasts) in
            [([1.5, 1.5, 1.5], false), ([3.0, 2.0, 1.4], true), ([1.5, 0.9, 1.5], true)]
        {
            let mut queue = after_burst(one_by_one);
            for (at, latency) in [25.0, 27.0, 30.0].into_iter().zip(latencies) {
                assert!(queue.window(at).is_some());
                queue.record_answer(latency, 3, true, at);
            }
            assert_eq!(queue.window(30.0).is_some(), lasts, "{latencies:?}");
        }
    }

    #[test]
    fn a_limit_grows_with_prompt_answers_and_ends_when_no_client_waits_for_it() {
        let mut queue = after_burst(one_by_one);
        for _ in 0..100 {
            queue.record_answer(0.5, 3, true, 30.0);
        }
        queue.record_answer(0.5, 3, false, 44.0);
        assert!(queue.window(44.0).is_some_and(|window| window > 25.0));
        assert_eq!(queue.window(45.0), None);
    }
}
