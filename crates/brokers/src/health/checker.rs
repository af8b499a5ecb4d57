//! One task per endpoint: probe, send the result to the pool, wait.

use super::outcome::{OutcomeKind, ProbeOutcome};
use super::pace::ProbePace;
use super::prober::Prober;
use super::stats::ProbeStats;
use futures_util::FutureExt as _;
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::timers::{sleep_until, sleep_until_latest};
use tidegate_tier::endpoint::Target;
use tidegate_tier::event::{PoolEvent, ProbeResult};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) struct Checker<P> {
    pub(super) pool: String,
    pub(super) target: Target,
    pub(super) prober: Arc<P>,
    pub(super) timeout: Duration,
    /// Replaces `timeout` for the next probe.
    pub(super) first_timeout: Option<Duration>,
    pub(super) pace: ProbePace,
    pub(super) events: mpsc::Sender<PoolEvent>,
    /// Holds one permit at most: any number of requests during a probe cause one more probe.
    pub(super) recheck: Arc<Notify>,
    pub(super) stats: Arc<ProbeStats>,
}

impl<P: Prober> Checker<P> {
    /// Probes until cancelled. A probe under way is then abandoned without a result.
    pub(super) async fn run(self, cancel: CancellationToken) {
        // `None`: cancelled. `Some`: the pool is gone.
        cancel.run_until_cancelled(self.check_for_ever()).await.unwrap_or(());
    }

    async fn check_for_ever(mut self) {
        let mut logged = None;
        loop {
            let started = Instant::now();
            let timeout = self.first_timeout.take().unwrap_or(self.timeout);
            let outcome = self.prober.probe(&self.target, timeout).await;
            let ended = Instant::now();
            let kind = OutcomeKind::of(&outcome);
            self.stats.record(self.target.id, kind, ended - started);
            if !matches!(kind, OutcomeKind::Down | OutcomeKind::Local) {
                self.stats.record_answer(started.into_std());
            }
            if let Some((message, reason)) = new_warning(&outcome, &mut logged) {
                tidegate_runtime::warn!(pool = self.pool, endpoint = %self.target.id, reason, "{message}");
            }
            let is_refused =
                matches!(outcome, ProbeOutcome::Verdict { result: ProbeResult::Refused, .. });
            if let ProbeOutcome::Verdict { result, .. } = outcome {
                tidegate_runtime::debug!(pool = self.pool, endpoint = %self.target.id, ?result, "probed");
                // When the queue is full the checker waits, so that it probes no faster than the
                // pool processes results.
                if self.events.send(PoolEvent::Probed(self.target.id, result)).await.is_err() {
                    return;
                }
            }
            let due = (started + self.pace.after(kind)).into_std();
            let earliest = (ended + self.pace.pause(is_refused)).into_std();
            let next = earliest.max(due);
            tokio::select! {
                biased;
                () = sleep_until_latest(next, self.pace.leeway().min(next - earliest)) => {}
                () = self.recheck.notified() => {
                    sleep_until(earliest).await;
                    // The probe that follows also serves the requests during the pause.
                    self.recheck.notified().now_or_never();
                }
            }
        }
    }
}

/// The problem that the operator should fix, if it is new or differs from the last one.
fn new_warning<'a>(
    outcome: &'a ProbeOutcome,
    logged: &mut Option<String>,
) -> Option<(&'static str, &'a str)> {
    let (message, now) = match outcome {
        ProbeOutcome::Verdict { advice, .. } => ("probe credentials refused", advice.as_deref()),
        ProbeOutcome::Local(reason) => ("probe not made", Some(reason.as_str())),
    };
    if now == logged.as_deref() {
        return None;
    }
    *logged = now.map(str::to_owned);
    now.map(|reason| (message, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_logged_once_until_it_changes_or_comes_back() {
        let outcome = |advice: Option<&str>| ProbeOutcome::Verdict {
            result: ProbeResult::Up(Duration::ZERO),
            advice: advice.map(str::to_owned),
        };
        let mut logged = None;
        for (outcome, expected) in [
            (outcome(None), None),
            (outcome(Some("0x86")), Some("0x86")),
            (outcome(Some("0x86")), None),
            (outcome(Some("0x87")), Some("0x87")),
            (outcome(None), None),
            (outcome(Some("0x87")), Some("0x87")),
            (ProbeOutcome::Local("no port".to_owned()), Some("no port")),
            (ProbeOutcome::Local("no port".to_owned()), None),
        ] {
            assert_eq!(new_warning(&outcome, &mut logged).map(|(_, reason)| reason), expected);
        }
    }
}
