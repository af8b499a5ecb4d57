//! Whether to query a name server with EDNS (RFC 6891), which allows answers of more than 512 bytes.
//!
//! Old servers, mostly in home routers, do not know the OPT record and reject the whole query: with FORMERR or NOTIMP (RFC 6891 §7), with
//! SERVFAIL (allowed by RFC 2671 §5.3), without repeating the question, or by not answering. The query is then repeated without EDNS (RFC
//! 6891 §6.2.2), and for a while the next ones omit it from the start.

use std::time::{Duration, Instant};

/// How long a server gets queries without EDNS after it answered only those. If the server is replaced meanwhile, long answers need a TCP
/// connection.
const WITHOUT_EDNS_FOR: Duration = Duration::from_secs(15 * 60);

/// The result of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EdnsOutcome {
    /// An answer, with or without records.
    Answered,
    /// FORMERR or NOTIMP: the server did not understand the query.
    NotUnderstood,
    /// SERVFAIL, which has many causes, a time-out, or nothing readable.
    Failed,
    /// An error unrelated to EDNS, such as REFUSED.
    Other,
}

/// What is known about one server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EdnsMemory {
    supports_edns: bool,
    without_until: Option<Instant>,
}

impl EdnsMemory {
    /// Whether to use EDNS now.
    pub fn uses_edns(&self, now: Instant) -> bool {
        self.without_until.is_none_or(|until| now >= until)
    }

    /// Records the result of a query with EDNS. `true`: repeat it without.
    pub fn record_with_edns(&mut self, outcome: EdnsOutcome) -> bool {
        self.supports_edns |= outcome == EdnsOutcome::Answered;
        match outcome {
            EdnsOutcome::NotUnderstood => true,
            // The server supports EDNS, so the failure is about the name.
            EdnsOutcome::Failed => !self.supports_edns,
            EdnsOutcome::Answered | EdnsOutcome::Other => false,
        }
    }

    /// Records the result of the same query without EDNS. A failure both times says nothing about EDNS.
    pub fn record_without_edns(&mut self, outcome: EdnsOutcome, now: Instant) {
        if outcome == EdnsOutcome::Answered {
            *self = Self { supports_edns: false, without_until: Some(now + WITHOUT_EDNS_FOR) };
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use crate::discovery::edns::*;

    #[test]
    fn a_rejected_query_is_repeated_and_edns_stays_off_for_a_while() {
        let now = Instant::now();
        for refusal in [EdnsOutcome::NotUnderstood, EdnsOutcome::Failed] {
            let mut memory = EdnsMemory::default();
            assert!(memory.uses_edns(now));
            assert!(memory.record_with_edns(refusal), "{refusal:?}");
            memory.record_without_edns(EdnsOutcome::Answered, now);
            assert!(!memory.uses_edns(now + WITHOUT_EDNS_FOR / 2));
            assert!(memory.uses_edns(now + WITHOUT_EDNS_FOR));
        }
    }

    #[test]
    fn a_failure_with_and_without_edns_changes_nothing() {
        let now = Instant::now();
        let mut memory = EdnsMemory::default();
        assert!(memory.record_with_edns(EdnsOutcome::Failed));
        memory.record_without_edns(EdnsOutcome::Failed, now);
        assert_eq!(memory, EdnsMemory::default());
    }

    #[test]
    fn a_failed_query_is_not_repeated_if_the_server_supports_edns() {
        let mut memory = EdnsMemory::default();
        assert!(!memory.record_with_edns(EdnsOutcome::Answered));
        assert!(!memory.record_with_edns(EdnsOutcome::Failed));
        assert!(!memory.record_with_edns(EdnsOutcome::Other));
        assert!(
            memory.record_with_edns(EdnsOutcome::NotUnderstood),
            "another server may have taken its address"
        );
    }
}
