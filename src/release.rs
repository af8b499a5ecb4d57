//! The release of this program.

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit it was built from; empty if `build.rs` could not find it.
pub(crate) const COMMIT: &str = env!("TIDEGATE_COMMIT");
