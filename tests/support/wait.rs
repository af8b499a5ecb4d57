//! Waits for conditions instead of fixed times.

use std::fmt::Debug;
use std::io;
use std::time::Duration;

/// Longest wait for anything on loopback. It is only reached on a failure, so it does not slow down
/// passing tests. It must not exceed the default timeouts, which begin at 10 s: a test that
/// something does not wait for one of them could not fail.
pub const DEADLINE: Duration = Duration::from_secs(10);

/// Checks `condition` until it holds. Panics with `what` after [`DEADLINE`].
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    until_async(what, async || condition()).await;
}

/// Like [`until`], for a condition that needs I/O.
pub async fn until_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    for_value(what, async || condition().await, |holds| *holds).await;
}

/// Reads a value until it is as expected, and returns it. Panics with the last one after
/// [`DEADLINE`].
pub async fn for_value<T: Debug>(
    what: &str,
    read: impl AsyncFnMut() -> T,
    is: impl Fn(&T) -> bool,
) -> T {
    for_value_within(DEADLINE, what, read, is).await
}

/// Waits for the effect of a changed file. An instance waits up to 10 s until a file is complete,
/// and may need two checks.
pub async fn for_watched_file<T: Debug>(
    what: &str,
    read: impl AsyncFnMut() -> T,
    is: impl Fn(&T) -> bool,
) -> T {
    for_value_within(4 * DEADLINE, what, read, is).await
}

/// Waits for work that an instance limits to a share of a core. The sockets of the other tests make
/// it long, and a busy machine longer.
pub async fn for_paced_work<T: Debug>(
    what: &str,
    read: impl AsyncFnMut() -> T,
    is: impl Fn(&T) -> bool,
) -> T {
    for_value_within(12 * DEADLINE, what, read, is).await
}

async fn for_value_within<T: Debug>(
    deadline: Duration,
    what: &str,
    mut read: impl AsyncFnMut() -> T,
    is: impl Fn(&T) -> bool,
) -> T {
    let (mut last, mut pause) = (None, Duration::from_millis(2));
    let waiting = async {
        loop {
            let value = read().await;
            if is(&value) {
                return value;
            }
            last = Some(value);
            tokio::time::sleep(pause).await;
            // Long waits must not take the processor from what they wait for.
            pause = (pause * 2).min(Duration::from_millis(20));
        }
    };
    let waited = tokio::time::timeout(deadline, waiting).await;
    assert!(waited.is_ok(), "not within {deadline:?}: {what}; last: {last:?}");
    waited.expect("checked above")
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
