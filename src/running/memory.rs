//! Refuses new clients above `limits.memory`, so that the kernel does not kill the process and existing connections survive. In a cgroup
//! with a limit, the cgroup's memory counts. It includes socket buffers, which are most of the memory in a storm but not part of the
//! process. Otherwise, the resident memory of the process is compared with the memory of the host.

use super::active_config::ConfigReceiver;
use crate::listener::{ConnectionLimit, MemoryMax};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The polling interval, and the one above half of the limit. A storm of handshakes takes some hundred megabytes per second.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL_NEAR_LIMIT: Duration = Duration::from_millis(100);

/// New clients are accepted again below this part of the limit.
const RESUME_BELOW: f64 = 0.95;

#[derive(Debug, Default)]
pub(crate) struct Memory {
    used: AtomicU64,
    /// 0: no limit.
    max: AtomicU64,
}

impl Memory {
    /// Bytes in use and the limit; `None` without a limit.
    pub(crate) fn usage(&self) -> Option<(u64, u64)> {
        let max = self.max.load(Relaxed);
        (max > 0).then(|| (self.used.load(Relaxed), max))
    }

    pub(crate) async fn watch(
        self: Arc<Self>,
        active_config: ConfigReceiver,
        connection_limit: Arc<ConnectionLimit>,
    ) {
        loop {
            let configured = active_config.borrow().config.limits.memory;
            let read = |path: &Path| std::fs::read_to_string(path).ok();
            tokio::time::sleep(self.check(configured, &connection_limit, read)).await;
        }
    }

    /// Compares the memory in use with the limit, and returns the time until the next check. The limit is read each time, because
    /// Kubernetes, Docker and systemd change it for a running process.
    fn check(
        &self,
        configured: MemoryMax,
        connection_limit: &ConnectionLimit,
        read: impl Fn(&Path) -> Option<String>,
    ) -> Duration {
        let source = (configured != MemoryMax::Any).then(|| MemorySource::find(&read));
        let max = source.as_ref().and_then(|source| source.max(configured));
        let used = max.and(source).and_then(|source| source.used(&read));
        self.max.store(max.unwrap_or(0), Relaxed);
        let (Some(max), Some(used)) = (max, used) else {
            connection_limit.set_memory_short(false);
            return POLL_INTERVAL;
        };
        self.used.store(used, Relaxed);
        let is_short = if connection_limit.is_memory_short() {
            used as f64 > max as f64 * RESUME_BELOW
        } else {
            used >= max
        };
        if connection_limit.set_memory_short(is_short) != is_short {
            log_shortage(is_short, used, max);
        }
        if used > max / 2 { POLL_INTERVAL_NEAR_LIMIT } else { POLL_INTERVAL }
    }
}

fn log_shortage(is_short: bool, used: u64, max: u64) {
    if is_short {
        tracing::warn!(used, max, "memory has reached limits.memory: refusing new clients");
    } else {
        tracing::info!(used, max, "memory below limits.memory: accepting new clients");
    }
}

/// Where to read the memory in use, and its limit.
#[derive(Debug, PartialEq, Eq)]
struct MemorySource {
    /// For a cgroup with a limit: the files with its memory and its statistics, and the key of the reclaimable part.
    cgroup: Option<(PathBuf, PathBuf, &'static str)>,
    /// Bytes; `None`: unknown.
    limit: Option<u64>,
}

impl MemorySource {
    /// Finds the process's cgroup or its nearest ancestor with a limit. Without one, the host's memory is the limit.
    fn find(read: impl Fn(&Path) -> Option<String>) -> Self {
        let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let host = read(Path::new("/proc/meminfo")).and_then(|all| kilobytes(&all, "MemTotal:"));
        let number = |path: PathBuf| read(&path)?.trim().parse::<u64>().ok();
        for line in groups.lines() {
            let mut parts = line.splitn(3, ':').skip(1);
            let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
                continue;
            };
            let is_v2 = controllers.is_empty();
            if !is_v2 && !controllers.split(',').any(|name| name == "memory") {
                continue;
            }
            let (root, max, current, reclaimable) = if is_v2 {
                (
                    "/sys/fs/cgroup",
                    // Above `memory.high` the kernel throttles processes until they hardly run.
                    &["memory.max", "memory.high"][..],
                    "memory.current",
                    "inactive_file ",
                )
            } else {
                (
                    "/sys/fs/cgroup/memory",
                    &["memory.limit_in_bytes"][..],
                    "memory.usage_in_bytes",
                    "total_inactive_file ",
                )
            };
            let own = Path::new(root).join(path.trim_start_matches('/'));
            for folder in own.ancestors().take_while(|folder| folder.starts_with(root)) {
                // Without a limit, cgroup v1 reports a number greater than any host's memory.
                let mut limits = max.iter().filter_map(|max| number(folder.join(max)));
                let limit = limits.find(|limit| host.is_none_or(|host| *limit < host));
                if limit.is_some() {
                    let files = (folder.join(current), folder.join("memory.stat"), reclaimable);
                    let cgroup = Some(files);
                    return Self { cgroup, limit };
                }
            }
        }
        Self { cgroup: None, limit: host }
    }

    fn max(&self, configured: MemoryMax) -> Option<u64> {
        match configured {
            MemoryMax::Any => None,
            MemoryMax::Bytes(bytes) => Some(bytes),
            MemoryMax::Percent(percent) => self.limit.map(|limit| limit / 100 * u64::from(percent)),
        }
    }

    fn used(&self, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let Some((current, stat, reclaimable)) = &self.cgroup else {
            return kilobytes(&read(Path::new("/proc/self/status"))?, "VmRSS:");
        };
        let used: u64 = read(current)?.trim().parse().ok()?;
        // Inactive file cache. The kernel reclaims it before it kills a process.
        let stat = read(stat).unwrap_or_default();
        let reclaimable = stat.lines().find_map(|line| line.strip_prefix(reclaimable));
        let reclaimable = reclaimable.and_then(|bytes| bytes.trim().parse().ok());
        Some(used.saturating_sub(reclaimable.unwrap_or(0)))
    }
}

fn kilobytes(file: &str, key: &str) -> Option<u64> {
    let line = file.lines().find_map(|line| line.strip_prefix(key))?;
    let number: u64 = line.split_ascii_whitespace().next()?.parse().ok()?;
    number.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host of 8 GiB with these files.
    fn reader<'a>(files: &'a [(&str, &str)]) -> impl Fn(&Path) -> Option<String> + 'a {
        move |path| {
            let path = path.to_str()?;
            if path == "/proc/meminfo" {
                return Some("MemTotal:        8388608 kB\nMemFree: 1 kB\n".into());
            }
            let mut files = files.iter();
            let (_, content) = files.find(|(name, _)| *name == path)?;
            Some((*content).into())
        }
    }

    #[test]
    fn the_limit_is_that_of_the_cgroup_or_of_one_above_it_or_of_the_host() {
        let gib = 1_u64 << 30;
        let v2 = [
            ("/proc/self/cgroup", "0::/kubepods/pod1/c1\n"),
            ("/sys/fs/cgroup/kubepods/pod1/c1/memory.max", "max\n"),
            ("/sys/fs/cgroup/kubepods/pod1/memory.max", "1073741824\n"),
            ("/sys/fs/cgroup/kubepods/pod1/memory.current", "800000000\n"),
            ("/sys/fs/cgroup/kubepods/pod1/memory.stat", "anon 5\ninactive_file 300000000\n"),
        ];
        let v1 = [
            ("/proc/self/cgroup", "5:cpu:/a\n4:hugetlb,memory:/a\n"),
            ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "1073741824"),
            ("/sys/fs/cgroup/memory/a/memory.usage_in_bytes", "500000000"),
        ];
        let slowed = [
            ("/proc/self/cgroup", "0::/a\n"),
            ("/sys/fs/cgroup/a/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/memory.high", "1073741824\n"),
            ("/sys/fs/cgroup/a/memory.current", "500000000\n"),
        ];
        let unlimited = [
            ("/proc/self/cgroup", "4:memory:/a\n"),
            ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "9223372036854771712"),
            ("/proc/self/status", "VmRSS:\t    1000 kB\n"),
        ];
        for (files, limit, used) in [
            (&v2[..], gib, 500_000_000),
            (&v1, gib, 500_000_000),
            (&slowed, gib, 500_000_000),
            (&unlimited, 8 * gib, 1_024_000),
        ] {
            let source = MemorySource::find(reader(files));
            assert_eq!(source.limit, Some(limit));
            assert_eq!(source.used(reader(files)), Some(used));
            assert_eq!(source.max(MemoryMax::Percent(50)), Some(limit / 100 * 50));
            assert_eq!(source.max(MemoryMax::Any), None);
        }
    }

    #[test]
    fn a_host_without_readable_files_has_no_limit() {
        let source = MemorySource::find(|_| None);
        assert_eq!(source.max(MemoryMax::Percent(80)), None);
        assert_eq!(source.used(|_| None), None);
    }

    #[test]
    fn a_limit_that_appears_changes_or_goes_applies_from_the_next_check() {
        let v2 = ("0::/a", "/sys/fs/cgroup/a", "memory.max", "memory.current", "max");
        let v1 = (
            "4:memory:/a",
            "/sys/fs/cgroup/memory/a",
            "memory.limit_in_bytes",
            "memory.usage_in_bytes",
            "9223372036854771712",
        );
        for (groups, folder, max, current, none) in [v2, v1] {
            let (memory, connection_limit) = (Memory::default(), ConnectionLimit::new(1));
            let (max, current) = (format!("{folder}/{max}"), format!("{folder}/{current}"));
            for (limit, is_short) in
                [(none, false), ("1000", true), ("2000", false), ("1100", true), (none, false)]
            {
                let files = [
                    ("/proc/self/cgroup", groups),
                    ("/proc/self/status", "VmRSS: 1 kB"),
                    (&max, limit),
                    (&current, "900"),
                ];
                memory.check(MemoryMax::Percent(80), &connection_limit, reader(&files));
                assert_eq!(connection_limit.is_memory_short(), is_short, "{max} = {limit}");
            }
        }
    }
}
