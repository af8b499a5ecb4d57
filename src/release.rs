//! The release of this program.

use std::sync::{LazyLock, OnceLock};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of this build. `main` passes it in, so that a new commit does not rebuild this
/// library.
static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Names the commit that the program was built from. Call it before anything else.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The commit the program was built from; empty if that is unknown.
pub(crate) fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or_default()
}

/// What `version` and `--version` print after the program's name. Scripts parse the first word.
pub(crate) fn description() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| match commit() {
        "" => format!("{VERSION} (commit unknown: built without git)"),
        commit => format!("{VERSION} (commit {commit})"),
    });
    &TEXT
}
