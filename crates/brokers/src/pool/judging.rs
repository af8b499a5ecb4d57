//! Passes the reports of attempts to all that judges brokers. `tidegate_tier::joining::report` has
//! their meaning.

use super::Pool;
use super::slot::{Slot, SlotStage};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ClientKey, ConnectFailure, PoolEvent};
use tidegate_tier::health::served::CredentialsKey;
use tidegate_tier::joining::failover::AttemptEnd;
use tidegate_tier::joining::report::{
    Abandoned, AttemptFault, AttemptReport, AttemptResult, Progress,
};

/// Whose attempt it is.
#[derive(Clone, Copy, Debug)]
pub struct ReportedClient<'a> {
    /// Its address.
    pub address: IpAddr,
    /// Its client id. `None` on a `tcp` listener.
    pub id: Option<&'a str>,
    /// `None` without a password.
    pub credentials: Option<CredentialsKey>,
}

impl ReportedClient<'_> {
    fn key(&self) -> Option<ClientKey> {
        self.id.and_then(ClientKey::of)
    }
}

/// The failures of one client that count against their brokers only if another one accepts it.
/// Dropping them acquits those brokers.
#[derive(Debug, Default)]
pub struct Suspects(Vec<Suspicion>);

impl Slot {
    /// Takes the one report of the attempt. Returns the slot if its broker has answered.
    pub fn report(
        mut self,
        report: &AttemptReport,
        client: ReportedClient<'_>,
        suspects: &mut Suspects,
    ) -> Option<Self> {
        let at = now();
        let is_accepted = report.result == AttemptResult::Accepted;
        if report.is_failed_login {
            self.record_failed_login(client);
        }
        match report.login_took {
            Some(_) if is_accepted => self.pool.logins.lock().record_accepted(at),
            Some(took) => self.pool.logins.lock().record_failed(took, at),
            None => {}
        }
        let failure = match report.result {
            AttemptResult::Accepted | AttemptResult::Denied => {
                self.record_verdict(is_accepted, client, at);
                self.record_answer(report.took, at);
                if report.blames_earlier_brokers() {
                    suspects.0.drain(..).for_each(Suspicion::confirm);
                }
                return Some(self);
            }
            AttemptResult::RequestDenied => {
                self.pool.record_late_answer(report.endpoint);
                return None;
            }
            AttemptResult::Abandoned(how) => {
                self.record_abandoned(report, how, at);
                return None;
            }
            AttemptResult::Refused { failure, is_prompt, spends_retry } => {
                let mut picker = self.pool.picker.lock();
                if spends_retry {
                    picker.retry_budget.record_refused_retry();
                }
                if is_prompt {
                    picker.mark_refusal(self.key);
                }
                failure
            }
            AttemptResult::Failed(failure, end) => {
                if end == AttemptEnd::TcpRefused {
                    self.pool.stops.lock().record_closed_port(report.endpoint, report.started);
                }
                failure
            }
        };
        let mut suspicion = self.release_as_failed(report, failure, client, at);
        match report.fault {
            AttemptFault::Broker => suspicion.confirm(),
            AttemptFault::Unknown => {
                suspicion.show();
                suspects.0.push(suspicion);
            }
            AttemptFault::Client => suspects.0.push(suspicion),
        }
        None
    }

    /// Takes news of the attempt while it goes on.
    pub fn record_progress(&mut self, progress: Progress, client: ReportedClient<'_>) {
        let pool = &self.pool;
        match progress {
            Progress::Challenged(latency) => self.record_answer(latency, now()),
            Progress::Reached(started) => {
                let endpoint = self.endpoint();
                pool.stops.lock().record_reached(endpoint, started);
            }
            Progress::Unreachable(started) => {
                pool.picker.lock().record_unreachable(self.key, started..now());
            }
            Progress::Unanswered(sent_at) => {
                if pool.picker.lock().record_unanswered(self.key, sent_at) {
                    pool.traffic_changed.notify_one();
                }
            }
            Progress::Overdue => self.count_overdue(),
            Progress::OverdueAtLastBroker => {
                self.count_overdue();
                // The event is dated now. The attempt is still open, so it must not be discarded as
                // older than the endpoint's last ejection.
                let failure = ConnectFailure::ConnackTimeout;
                pool.send_event(PoolEvent::ConnectSuspected(self.endpoint(), failure, now()));
            }
            Progress::GivenUp => self.record_failed_login(client),
            Progress::ClosedInLogin(after) => pool.logins.lock().record_failed(after, now()),
        }
    }

    fn record_verdict(&self, is_accepted: bool, client: ReportedClient<'_>, at: Instant) {
        let pool = &self.pool;
        if is_accepted {
            pool.picker.lock().record_session(self.key, client.credentials, at);
            pool.service.lock().record_accepted(at);
        }
        match client.credentials {
            Some(key) if is_accepted => pool.served.lock().record_login(key, at),
            Some(key) => pool.served.lock().record_refusal(key, client.address, client.id, at),
            None => {}
        }
    }

    /// The broker's first answer makes the connection an established one.
    fn record_answer(&mut self, latency: Duration, at: Instant) {
        if std::mem::replace(&mut self.stage, SlotStage::Established) != SlotStage::Pending {
            return;
        }
        let mut picker = self.pool.picker.lock();
        picker.record_latency(self.key, latency, at);
        let (endpoint, is_calm) = (picker.endpoint(self.key), picker.is_calm());
        let has_passed = picker.established(self.key, at).is_passed_by(self.why());
        drop(picker);
        if has_passed {
            self.pool.send_event(PoolEvent::TrialPassed(endpoint));
        }
        self.pool.wake_waiting();
        self.pool.intake.record_answer(Some(latency));
        // In a storm, how fast an endpoint answers is chance.
        if is_calm {
            self.pool.comparison.record_answer(endpoint, latency);
        }
    }

    fn record_failed_login(&self, client: ReportedClient<'_>) {
        if let Some(key) = client.key().or_else(|| ClientKey::of(&client.address.to_string())) {
            self.pool.picker.lock().record_failed_login(self.key, client.credentials, key);
        }
    }

    fn record_abandoned(&self, report: &AttemptReport, how: Abandoned, at: Instant) {
        if how == Abandoned::Acknowledged {
            self.pool.record_late_answer(report.endpoint);
        }
        if report.fault != AttemptFault::Client {
            self.pool.picker.lock().record_given_up(self.key, at);
            // Nothing else counts a wait for TCP or TLS.
            if how == Abandoned::Connecting {
                self.count_overdue();
            }
        }
    }

    fn count_overdue(&self) {
        let endpoint = self.endpoint();
        self.pool.picker.lock().count_failure(endpoint, ConnectFailure::ConnackTimeout);
        self.pool.intake.record_answer(None);
    }

    fn release_as_failed(
        mut self,
        report: &AttemptReport,
        failure: ConnectFailure,
        client: ReportedClient<'_>,
        failed_at: Instant,
    ) -> Suspicion {
        self.stage = SlotStage::Over;
        let emptied = self.pool.picker.lock().suspected(self.key, failure, failed_at);
        self.pool.freed(emptied);
        // It may show adaptive admission how much the brokers can take.
        if failure.is_busy() || failure.is_slowness() {
            self.pool.intake.record_answer(None);
        }
        Suspicion {
            pool: Arc::clone(&self.pool),
            endpoint: report.endpoint,
            failure,
            started: report.started,
            failed_at,
            client: client.key(),
            standing: Standing::Hidden,
        }
    }
}

/// A failed attempt. The pool's actor learns of it when this is dropped.
#[derive(Debug)]
struct Suspicion {
    pool: Arc<Pool>,
    endpoint: EndpointId,
    failure: ConnectFailure,
    started: Instant,
    failed_at: Instant,
    client: Option<ClientKey>,
    standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// It is no failure of the endpoint at all.
    Hidden,
    /// It counts in the metrics, and in the streak of failures that operators see.
    Shown,
    /// It also counts against the endpoint.
    Confirmed,
}

impl Suspicion {
    fn show(&mut self) {
        if std::mem::replace(&mut self.standing, Standing::Shown) == Standing::Hidden {
            self.pool.picker.lock().count_failure(self.endpoint, self.failure);
        }
    }

    fn confirm(mut self) {
        self.show();
        if self.failure != ConnectFailure::Local
            && self.pool.picker.lock().blame(self.endpoint, self.failed_at)
        {
            self.standing = Standing::Confirmed;
        }
    }
}

impl Drop for Suspicion {
    fn drop(&mut self) {
        let Self { endpoint, failure, started, client, .. } = *self;
        self.pool.send_event(match self.standing {
            _ if failure == ConnectFailure::Local => return,
            Standing::Hidden => return,
            Standing::Shown => PoolEvent::ConnectSuspected(endpoint, failure, started),
            Standing::Confirmed => PoolEvent::ConnectFailed(endpoint, failure, started, client),
        });
    }
}
