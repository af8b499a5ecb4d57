//! `/api/v1/acme`: the certificate that the tier gets by itself.

use serde::{Deserialize, Serialize};

/// `GET /api/v1/acme`. Times are seconds since the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AcmeView {
    /// The names of the certificate; empty without `[acme]`.
    pub names: Vec<String>,
    /// When this instance's certificate expires; none without a certificate.
    pub expires_at: Option<u64>,
    /// When the tier makes its next attempt to get a certificate.
    pub next_attempt_at: Option<u64>,
    /// The member that is ordering now.
    pub ordering: Option<String>,
    /// The attempts in a row that have failed, while a certificate is wanted.
    pub failed_attempts: u32,
    /// The type of the last failure, such as `connection` or `rateLimited`.
    pub error_type: Option<String>,
    /// The last failure in words.
    pub error: Option<String>,
    /// Why this instance cannot store the certificate, and so does not order.
    pub not_stored: Option<String>,
    /// `renew --leaked` at this instance has replaced a certificate, but not revoked it.
    pub not_revoked: bool,
    /// The last `renew` at this instance; none since its start.
    pub renewal: Option<RenewalView>,
}

/// The progress of `POST /api/v1/acme/renew`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RenewalView {
    /// The former certificate is also revoked, and its account closed.
    pub leaked: bool,
    /// The renewal has ended.
    pub done: bool,
    /// Why it has failed; none if it has not.
    pub error: Option<String>,
    /// The members that have not confirmed the new certificate.
    pub unconfirmed: Vec<String>,
}

/// Why a renewal has not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewalRefusal {
    /// There is no `[acme]`.
    #[error("this instance has no [acme]; certificates in files are used as soon as they change")]
    NotConfigured,
    /// The instance stops.
    #[error("this instance is shutting down; ask another one")]
    Stopping,
    /// Another renewal has not ended.
    #[error("a renewal is running at this instance already")]
    Running,
    /// The leaked gossip key may still be in force.
    #[error(
        "cluster.keys_file has several keys, and each yields the new certificate's key; finish the change of the gossip key first"
    )]
    SeveralKeys,
}
