//! Waits for conditions instead of fixed times.

use std::io;
use std::time::Duration;

/// Longest wait for anything on loopback. It is only reached on a failure, so it does not slow down passing tests.
pub const DEADLINE: Duration = Duration::from_secs(10);

/// Checks `condition` every 2 ms until it holds. Panics with `what` after [`DEADLINE`].
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    until_async(what, async || condition()).await;
}

/// Like [`until`], for a condition that needs I/O.
pub async fn until_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let waited = tokio::time::timeout(DEADLINE, waiting).await;
    assert!(waited.is_ok(), "not within {DEADLINE:?}: {what}");
}

/// Limits an operation to [`DEADLINE`]; the error names it.
pub async fn within<T>(
    what: &str,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    match tokio::time::timeout(DEADLINE, operation).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{what}: nothing within {DEADLINE:?}"),
        )),
    }
}
