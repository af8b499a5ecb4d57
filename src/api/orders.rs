//! Requests that change an instance, and why they fail.

use tidegate_tier::orders::resolve::OrderRefusal;

/// What to do with the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadOrder {
    /// Apply it.
    Take,
    /// Report what would change.
    Check,
}

/// Why an order for an endpoint was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverrideError {
    /// The order is invalid.
    #[error(transparent)]
    Refused(#[from] OrderRefusal),
    /// The limit of stored orders is reached.
    #[error("drain limit reached ({0}); `tidegate drains` lists them")]
    TooMany(usize),
}
