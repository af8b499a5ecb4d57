//! The tier's automatic certificate, for operators: its problems, and `renew`.

use super::InstanceBackend;
use tidegate_api::acme::{AcmeView, RenewalRefusal};
use tidegate_runtime::clock::{utc, wall_time};
use tidegate_tier::problems::{Problem, ProblemCause, Severity};

impl InstanceBackend {
    /// Whether a listener takes no clients for want of the certificate.
    pub(super) fn awaits_certificate(&self) -> bool {
        let listeners = self.listeners.load();
        listeners.iter().filter_map(|it| it.store.as_ref()).any(|it| it.awaits_certificate())
    }

    pub(super) fn request_renewal(&self, is_leaked: bool) -> Result<(), RenewalRefusal> {
        let active = self.active_config.borrow();
        let gossip_keys = active.config.cluster.as_ref().map_or(0, |cluster| cluster.keys.len());
        if active.config.acme.is_none() {
            Err(RenewalRefusal::NotConfigured)
        } else if !self.phase.borrow().is_ready() {
            Err(RenewalRefusal::Stopping)
        } else if is_leaked && gossip_keys > 1 {
            Err(RenewalRefusal::SeveralKeys)
        } else {
            self.pools.acme().request_renewal(is_leaked)
        }
    }

    pub(super) fn acme_problems(&self) -> impl Iterator<Item = Problem> {
        let view = self.pools.acme().view();
        let unstored = view.not_stored.as_ref().map(|error| {
            let text = format!("the automatic certificate cannot be stored: {error}");
            let advice = "this instance orders none, and has none after a restart; free disk space, or set instance.state_dir";
            Problem::new(ProblemCause::CertificateUnstored, Severity::Warn, text, advice)
        });
        let is_renewing = view.renewal.as_ref().is_some_and(|renewal| !renewal.done);
        let unrevoked = (view.not_revoked && !is_renewing).then(|| {
            let text = "the leaked certificate is not revoked yet".to_owned();
            let advice = "repeat `tidegate renew --leaked` at this instance";
            Problem::new(ProblemCause::CertificateOrder, Severity::Warn, text, advice)
        });
        let now = wall_time().as_secs();
        order_problem(&view, self.awaits_certificate(), now)
            .into_iter()
            .chain(unstored)
            .chain(unrevoked)
    }
}

/// `is_refusing`: a listener has no certificate at all.
fn order_problem(view: &AcmeView, is_refusing: bool, now: u64) -> Option<Problem> {
    let name = view.names.first()?;
    let state = match view.expires_at {
        Some(_) if view.failed_attempts == 0 => return None,
        Some(_) => format!("the certificate for {name} is not renewed"),
        None if is_refusing => {
            format!("no certificate for {name} yet, so its listeners are closed")
        }
        None => format!("no certificate for {name} yet"),
    };
    let next = match (&view.ordering, view.next_attempt_at.filter(|at| *at > now)) {
        (Some(member), _) => format!("{member} is ordering now"),
        (None, Some(at)) => format!("next attempt at {}", utc(at)),
        (None, None) if view.not_stored.is_some() => "this instance cannot order".to_owned(),
        (None, None) => "an order is about to begin".to_owned(),
    };
    let error = view.error.as_ref().map(|error| format!("; last error: {error}"));
    let text = format!("{state}; {next}{}", error.unwrap_or_default());
    let is_unserved = is_refusing || view.expires_at.is_some_and(|end| end < now);
    let level = Severity::error_if(is_unserved && view.failed_attempts > 0);
    let problem = Problem::new(ProblemCause::CertificateOrder, level, text, advice(view));
    Some(problem.about([name]))
}

fn advice(view: &AcmeView) -> &'static str {
    match view.error_type.as_deref() {
        None => {
            "a first order waits up to three minutes for the other instances; `tidegate renew` orders now"
        }
        Some("connection" | "unauthorized" | "incorrectResponse") => {
            "each address of the name must lead to port 80 of a running instance with [acme]; then run `tidegate renew`"
        }
        Some("dns" | "caa") => {
            "check the A, AAAA and CAA records of the name; then run `tidegate renew`"
        }
        Some("rateLimited") => "wait: the next attempt is at the time that the CA has named",
        Some("caUnreachable") => {
            "check acme.directory and acme.ca_file, and that each instance can reach the CA by HTTPS"
        }
        Some("clock") => "set the clock (NTP)",
        Some(_) => "see docs/acme.md; `tidegate renew` tries again now",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_order_is_an_error_only_while_clients_suffer() {
        for (expires_at, failed_attempts, is_refusing, expected) in [
            (Some(200), 0, false, None),
            (Some(200), 3, false, Some(Severity::Warn)),
            (Some(99), 3, false, Some(Severity::Error)),
            (None, 0, true, Some(Severity::Warn)),
            (None, 1, false, Some(Severity::Warn)),
            (None, 1, true, Some(Severity::Error)),
        ] {
            let names = vec!["a.test".to_owned()];
            let view = AcmeView { names, expires_at, failed_attempts, ..AcmeView::default() };
            assert_eq!(order_problem(&view, is_refusing, 100).map(|it| it.level), expected);
        }
        assert_eq!(order_problem(&AcmeView::default(), false, 100), None);
    }
}
