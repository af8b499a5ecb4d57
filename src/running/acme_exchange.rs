//! Connects the ACME client with the cluster, the listeners and the admin API, none of which knows
//! it.

use parking_lot::Mutex;
use std::fmt;
use std::sync::{Arc, OnceLock};
use tidegate_api::acme::{AcmeView, RenewalRefusal, RenewalView};
use tidegate_gossip::Inquiry;
use tidegate_runtime::metrics::{Collector, DescriptorEncoder, Families};
use tidegate_tls::{AcmeSubject, IssuedCertificate};
use tokio::sync::{Notify, mpsc, watch};

/// How the queries of the members' ACME clients begin. 0.9.0 ignores them.
pub(crate) const ACME_QUERY: &str = "acme ";

/// The certificate for the listeners with this subject.
#[derive(Clone, Debug)]
pub(crate) struct ServedCertificate {
    pub(crate) subject: AcmeSubject,
    pub(crate) certificate: IssuedCertificate,
}

/// What the ACME client publishes for operators.
#[derive(Clone, Debug, Default)]
pub(crate) struct AcmeStatus {
    pub(crate) view: AcmeView,
    /// The members have been asked, and none has a certificate to serve.
    pub(crate) has_nobody_one: bool,
}

/// Empty on an instance without `[acme]`.
#[derive(Debug, Default)]
pub(crate) struct AcmeExchange {
    pub(crate) served: watch::Sender<Option<ServedCertificate>>,
    pub(crate) status: Mutex<AcmeStatus>,
    /// Has the ACME client ask the members and decide again.
    pub(crate) news: Notify,
    pub(crate) queries: OnceLock<mpsc::Sender<Inquiry>>,
    renewal: Mutex<Option<RenewalView>>,
}

impl AcmeExchange {
    /// Takes the queries of other ACME clients, and returns all others.
    pub(crate) fn take(&self, inquiry: Inquiry) -> Option<Inquiry> {
        if !inquiry.text.starts_with(ACME_QUERY) {
            return Some(inquiry);
        }
        // Members ask again and again, so a query that finds no room is dropped.
        self.queries.get()?.try_send(inquiry).ok();
        None
    }

    pub(crate) fn view(&self) -> AcmeView {
        // In this order, so that a renewal that is done comes with its certificate.
        let renewal = self.renewal.lock().clone();
        AcmeView { renewal, ..self.status.lock().view.clone() }
    }

    /// An instance without a certificate is ready then, because the CA has to reach it.
    pub(crate) fn has_nobody_one(&self) -> bool {
        self.status.lock().has_nobody_one
    }

    pub(crate) fn request_renewal(&self, leaked: bool) -> Result<(), RenewalRefusal> {
        let mut renewal = self.renewal.lock();
        if renewal.as_ref().is_some_and(|renewal| !renewal.done) {
            return Err(RenewalRefusal::Running);
        }
        *renewal = Some(RenewalView { leaked, ..RenewalView::default() });
        self.news.notify_one();
        Ok(())
    }

    /// The renewal that an operator waits for.
    pub(crate) fn requested_renewal(&self) -> Option<RenewalView> {
        self.renewal.lock().clone().filter(|renewal| !renewal.done)
    }

    /// Ends the requested renewal, if any. `Ok` has the members that lack the certificate.
    pub(crate) fn end_renewal(&self, result: Result<Vec<String>, String>) {
        if let Some(renewal) = self.renewal.lock().as_mut().filter(|renewal| !renewal.done) {
            renewal.done = true;
            match result {
                Ok(unconfirmed) => renewal.unconfirmed = unconfirmed,
                Err(error) => renewal.error = Some(error),
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct AcmeCollector(pub(crate) Arc<AcmeExchange>);

impl Collector for AcmeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let view = self.0.view();
        if view.names.is_empty() {
            return Ok(());
        }
        let mut families = Families::new(encoder);
        families.gauge(
            "tidegate_acme_certificate_expiry_timestamp_seconds",
            "Expiry time of the automatic certificate, in seconds since the epoch; 0 without one",
            [([], view.expires_at.unwrap_or(0))],
        )?;
        families.gauge(
            "tidegate_acme_failed_attempts",
            "Failed attempts in a row to get the automatic certificate, by the last error",
            [([("error", view.error_type.as_deref().unwrap_or("none"))], view.failed_attempts)],
        )?;
        families.gauge(
            "tidegate_acme_next_attempt_timestamp_seconds",
            "Time of the tier's next attempt to get a certificate, in seconds since the epoch",
            [([], view.next_attempt_at.unwrap_or(0))],
        )?;
        families.gauge(
            "tidegate_acme_unstored",
            "1 while the automatic certificate cannot be stored, so that this instance orders none",
            [([], u64::from(view.not_stored.is_some()))],
        )
    }
}
