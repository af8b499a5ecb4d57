//! Explains why an instance has not started.

use crate::running::limits;
use std::io;

/// Adds hints. The kernel reports "too many open files" for the last file, but the sum is the
/// problem. And an address in use is often an upgrade in place with a file that lacks the key for
/// it.
pub(crate) fn start_failure(
    error: impl std::error::Error + Send + Sync + 'static,
) -> anyhow::Error {
    let hint = limits::is_out_of_descriptors(&error).then(|| {
        format!(
            "cannot start with {} open files (ulimit -Hn, LimitNOFILE): each worker takes two and one per listener; \
             raise the limit or lower instance.workers",
            limits::descriptors_max()
        )
    });
    let hint = hint.unwrap_or_else(|| "cannot start".to_owned());
    let error = anyhow::Error::new(error).context(hint);
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    if causes.any(|cause| cause.kind() == io::ErrorKind::AddrInUse) {
        return anyhow::anyhow!(
            "{error:#}; to take over from a running tidegate, both need the same instance.handover from their start"
        );
    }
    error
}
