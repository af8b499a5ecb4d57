//! Refuses new clients above `limits.memory`, so that the kernel does not kill the process and existing connections survive.
//!
//! The lowest limit binds, of the process's cgroup, its ancestors and the host. For a cgroup, all of its memory counts except caches that
//! the kernel drops when it needs room. That includes socket
//! buffers, which are most of the memory in a storm but not part of the process. On the host, only the process and its sockets count: other
//! programs that fill the memory are no reason to refuse clients.

use super::active_config::ConfigReceiver;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tidegate_relay::listener::{ConnectionLimit, MemoryMax};
use tidegate_runtime::files::{self, LIST_BYTES_MAX};
use tidegate_runtime::timers::sleep_about;

/// The polling interval, and the one above half of the limit. A storm of handshakes takes some hundred megabytes per second.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL_NEAR_LIMIT: Duration = Duration::from_millis(100);

/// The interval far from the limit while no clients come, because a reading opens a dozen files. The first client causes a reading.
const POLL_INTERVAL_WITHOUT_CLIENTS: Duration = Duration::from_secs(5);

/// More than a client takes in its TLS handshake, with its sockets. Memory is read again as soon as so many clients have come that they
/// could have used it up, because a small container fills between two polls.
const BYTES_PER_CLIENT_MAX: u64 = 64 * 1024;

/// Near the limit, memory is read after so many clients. A reading costs about as much as one handshake.
const CLIENTS_PER_READING_MIN: u64 = 16;

/// New clients are accepted again below this part of the limit.
const RESUME_BELOW: f64 = 0.95;

/// What the kernel takes for the two sockets of an idle connection (docs/performance.md). It is twelve times what the process takes.
/// Their buffers are left out: the kernel limits them to a tenth of the host's memory (`tcp_mem`).
const KERNEL_BYTES_PER_CONNECTION: u64 = 8000;

/// The inodes and directory entries of a connection's two sockets. The kernel lists them as reclaimable, but cannot drop them while the
/// sockets are open. They are a quarter of an idle connection, so without them the limit of the cgroup would come before ours.
const PINNED_SLAB_BYTES_PER_CONNECTION: u64 = 2048;

/// The share of a limit that replaces a size that the limit would never let the process reach.
const PERCENT_INSTEAD_OF_SIZE: u8 = 80;

#[derive(Debug, Default)]
pub(crate) struct Memory {
    used: AtomicU64,
    /// 0: no limit.
    max: AtomicU64,
    /// What the last check has found, so that it is logged once.
    obstacle: Mutex<Option<MemoryObstacle>>,
}

/// Memory is read again after this time, or after so many clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadingPace {
    interval: Duration,
    clients: u64,
}

/// Why `limits.memory` does not work as it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemoryObstacle {
    #[error(
        "limits.memory: this host or its cgroup has only {} MiB, so new clients are refused at {PERCENT_INSTEAD_OF_SIZE} % of that; \
         write a smaller size or a percentage",
        .limit >> 20
    )]
    Replaced { limit: u64 },
    #[error(
        "limits.memory has no effect, because the memory cannot be read in /proc or /sys/fs/cgroup"
    )]
    Unreadable,
}

/// A file of the kernel.
fn read_text(path: &Path) -> Option<String> {
    String::from_utf8(files::read(path, LIST_BYTES_MAX).ok()?).ok()
}

impl MemoryObstacle {
    /// The one that an instance on this host would log for a size.
    pub(crate) fn of_size(configured: MemoryMax) -> Option<Self> {
        MemorySource::find(read_text).replacement(configured)
    }
}

impl Memory {
    /// Bytes in use and the limit; `None` without a limit.
    pub(crate) fn usage(&self) -> Option<(u64, u64)> {
        let max = self.max.load(Relaxed);
        (max > 0).then(|| (self.used.load(Relaxed), max))
    }

    pub(crate) async fn watch(
        self: Arc<Self>,
        mut active_config: ConfigReceiver,
        connection_limit: Arc<ConnectionLimit>,
    ) {
        let mut pace = ReadingPace { interval: POLL_INTERVAL, clients: 0 };
        loop {
            let configured = active_config.borrow_and_update().config.limits.memory;
            let interval = self.check(configured, &connection_limit, read_text);
            let have_clients_come = connection_limit.clients_until_reading() != pace.clients;
            pace = self.pace(interval, have_clients_come);
            connection_limit.set_clients_until_reading(pace.clients);
            tokio::select! {
                biased;
                () = connection_limit.memory_reading_due() => {}
                Ok(()) = active_config.changed() => {}
                () = sleep_about(pace.interval) => {}
            }
        }
    }

    /// `interval` is the result of the last check.
    fn pace(&self, interval: Duration, have_clients_come: bool) -> ReadingPace {
        if interval == POLL_INTERVAL && !have_clients_come {
            return ReadingPace { interval: POLL_INTERVAL_WITHOUT_CLIENTS, clients: 1 };
        }
        ReadingPace { interval, clients: self.clients_until_reading() }
    }

    /// Above the limit no client gets in, so refusing a flood causes no readings.
    fn clients_until_reading(&self) -> u64 {
        let room = self.usage().and_then(|(used, max)| max.checked_sub(used));
        room.map_or(u64::MAX, |room| (room / BYTES_PER_CLIENT_MAX).max(CLIENTS_PER_READING_MIN))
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
        let replacement = source.as_ref().and_then(|source| source.replacement(configured));
        let is_configured = source.is_some();
        let used = max.and(source).and_then(|source| {
            // Without a cgroup, operators have chosen their sizes for the process alone.
            let has_sockets =
                source.cgroup.is_some() || matches!(configured, MemoryMax::Percent(_));
            source.used(if has_sockets { connection_limit.taken() as u64 } else { 0 }, &read)
        });
        let is_unreadable = is_configured && used.is_none();
        self.log_obstacle(is_unreadable.then_some(MemoryObstacle::Unreadable).or(replacement));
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

    fn log_obstacle(&self, found: Option<MemoryObstacle>) {
        let before = std::mem::replace(&mut *self.obstacle.lock(), found);
        if let Some(obstacle) = found.filter(|_| found != before) {
            tracing::warn!("{obstacle}");
        }
    }
}

fn log_shortage(is_short: bool, used: u64, max: u64) {
    if is_short {
        tracing::warn!(used, max, "memory has reached limits.memory: refusing new clients");
    } else {
        tracing::info!(used, max, "memory below limits.memory: accepting new clients");
    }
}

/// The files of one version of cgroups.
#[derive(Debug, PartialEq, Eq)]
struct CgroupFiles {
    root: &'static str,
    limits: &'static [&'static str],
    used: &'static str,
    /// The keys in `memory.stat` of the file cache, which the kernel reclaims before it kills a process. `file` and `cache` would include tmpfs,
    /// which it cannot drop.
    reclaimable: &'static [&'static str],
}

const V2: CgroupFiles = CgroupFiles {
    root: "/sys/fs/cgroup",
    // Above `memory.high` the kernel throttles processes until they hardly run.
    limits: &["memory.max", "memory.high"],
    used: "memory.current",
    reclaimable: &["active_file ", "inactive_file "],
};

const V1: CgroupFiles = CgroupFiles {
    root: "/sys/fs/cgroup/memory",
    limits: &["memory.limit_in_bytes"],
    used: "memory.usage_in_bytes",
    reclaimable: &["total_active_file ", "total_inactive_file "],
};

impl CgroupFiles {
    /// The files and the folder for a line of /proc/self/cgroup. `None`: it is about other controllers.
    fn of_line(line: &str) -> Option<(&'static Self, PathBuf)> {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let files = match controllers {
            "" => &V2,
            _ if controllers.split(',').any(|name| name == "memory") => &V1,
            _ => return None,
        };
        Some((files, Path::new(files.root).join(path.trim_start_matches('/'))))
    }

    fn limit(&self, folder: &Path, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let own =
            self.limits.iter().filter_map(|file| read(&folder.join(file))?.trim().parse().ok());
        // A container does not see the folders of its ancestors, but cgroup v1 reports their limit.
        let is_top = *self == V1 && folder == Path::new(self.root);
        let above = is_top.then(|| read(&folder.join("memory.stat"))).flatten();
        own.chain(above.and_then(|all| statistic(&all, "hierarchical_memory_limit "))).min()
    }
}

/// Where to read the memory in use, and its limit.
#[derive(Debug, PartialEq, Eq)]
struct MemorySource {
    /// The nearest cgroup with a limit, and its folder. An ancestor would count the memory of other programs. `None`: there is none.
    cgroup: Option<(&'static CgroupFiles, PathBuf)>,
    /// Bytes; `None`: unknown.
    limit: Option<u64>,
}

impl MemorySource {
    fn find(read: impl Fn(&Path) -> Option<String>) -> Self {
        let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let host = read(Path::new("/proc/meminfo")).and_then(|all| kilobytes(&all, "MemTotal:"));
        let mut lowest = Self { cgroup: None, limit: host };
        for (files, own) in groups.lines().filter_map(CgroupFiles::of_line) {
            for folder in own.ancestors().take_while(|folder| folder.starts_with(files.root)) {
                // Without a limit, cgroup v1 reports a number greater than any host's memory.
                if let Some(limit) = files.limit(folder, &read)
                    && lowest.limit.is_none_or(|lowest| limit < lowest)
                {
                    lowest.limit = Some(limit);
                    lowest.cgroup.get_or_insert_with(|| (files, folder.to_owned()));
                }
            }
        }
        lowest
    }

    fn replacement(&self, configured: MemoryMax) -> Option<MemoryObstacle> {
        let limit = self.limit?;
        let is_never_reached = matches!(configured, MemoryMax::Bytes(bytes) if bytes >= limit);
        is_never_reached.then_some(MemoryObstacle::Replaced { limit })
    }

    fn max(&self, configured: MemoryMax) -> Option<u64> {
        let share = |percent| self.limit.map(|limit| limit / 100 * u64::from(percent));
        match configured {
            MemoryMax::Any => None,
            MemoryMax::Bytes(bytes) if self.replacement(configured).is_none() => Some(bytes),
            MemoryMax::Bytes(_) => share(PERCENT_INSTEAD_OF_SIZE),
            MemoryMax::Percent(percent) => share(percent),
        }
    }

    fn used(&self, connections: u64, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let Some((files, folder)) = &self.cgroup else {
            let resident = kilobytes(&read(Path::new("/proc/self/status"))?, "VmRSS:")?;
            return Some(resident + connections * KERNEL_BYTES_PER_CONNECTION);
        };
        let used: u64 = read(&folder.join(files.used))?.trim().parse().ok()?;
        let all = read(&folder.join("memory.stat")).unwrap_or_default();
        let caches = files.reclaimable.iter().filter_map(|key| statistic(&all, key));
        // Only cgroup v2 reports it.
        let slab = statistic(&all, "slab_reclaimable ").unwrap_or(0);
        let free_slab = slab.saturating_sub(connections * PINNED_SLAB_BYTES_PER_CONNECTION);
        Some(caches.chain([free_slab]).fold(used, u64::saturating_sub))
    }
}

fn statistic(all: &str, key: &str) -> Option<u64> {
    all.lines().find_map(|line| line.strip_prefix(key))?.trim().parse().ok()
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
            assert_eq!(source.used(0, reader(files)), Some(used));
            assert_eq!(source.max(MemoryMax::Percent(50)), Some(limit / 100 * 50));
            assert_eq!(source.max(MemoryMax::Any), None);
        }
    }

    #[test]
    fn file_cache_does_not_count_but_shared_memory_does() {
        let v2 = [
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/memory.max", "1000"),
            ("/sys/fs/cgroup/memory.current", "990"),
            (
                "/sys/fs/cgroup/memory.stat",
                "file 850\nshmem 50\ninactive_file 100\nactive_file 700\nslab_reclaimable 40\n",
            ),
        ];
        let v1 = [
            ("/proc/self/cgroup", "4:memory:/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1000"),
            ("/sys/fs/cgroup/memory/memory.usage_in_bytes", "950"),
            (
                "/sys/fs/cgroup/memory/memory.stat",
                "active_file 1\ntotal_cache 850\ntotal_inactive_file 100\ntotal_active_file 700\n",
            ),
        ];
        for files in [v2, v1] {
            assert_eq!(MemorySource::find(reader(&files)).used(0, reader(&files)), Some(150));
        }
    }

    #[test]
    fn the_slab_of_open_sockets_is_no_cache() {
        let files = [
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/memory.max", "10000000"),
            ("/sys/fs/cgroup/memory.current", "9000000"),
            ("/sys/fs/cgroup/memory.stat", "slab_reclaimable 2548000\n"),
        ];
        let used =
            |connections| MemorySource::find(reader(&files)).used(connections, reader(&files));
        assert_eq!([1000, 2000].map(used), [Some(8_500_000), Some(9_000_000)]);
    }

    #[test]
    fn memory_is_read_again_before_new_clients_can_have_filled_it() {
        let mebibytes = |count: u64| AtomicU64::new(count << 20);
        for (used, max, clients) in
            [(5, 25, 320), (25, 25, 16), (26, 25, u64::MAX), (5, 0, u64::MAX)]
        {
            let memory = Memory { used: mebibytes(used), max: mebibytes(max), ..Memory::default() };
            assert_eq!(memory.clients_until_reading(), clients, "{used} of {max}");
        }
    }

    #[test]
    fn readings_become_rare_only_far_from_the_limit_and_until_the_next_client() {
        let memory = Memory { max: (1 << 30).into(), ..Memory::default() };
        let usual = |interval| ReadingPace { interval, clients: 16384 };
        let resting = ReadingPace { interval: POLL_INTERVAL_WITHOUT_CLIENTS, clients: 1 };
        assert_eq!(memory.pace(POLL_INTERVAL, false), resting);
        assert_eq!(memory.pace(POLL_INTERVAL, true), usual(POLL_INTERVAL));
        assert_eq!(memory.pace(POLL_INTERVAL_NEAR_LIMIT, false), usual(POLL_INTERVAL_NEAR_LIMIT));
    }

    #[test]
    fn a_host_without_readable_files_has_no_limit() {
        let source = MemorySource::find(|_| None);
        assert_eq!(source.max(MemoryMax::Percent(80)), None);
        assert_eq!(source.used(0, |_| None), None);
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

    #[test]
    fn the_lowest_limit_binds_with_the_memory_of_the_nearest_cgroup_that_has_one() {
        // max and high of the own cgroup, which uses 1, and of its parent, which uses 2.
        for (limits, expected) in [
            (["2000", "1000", "max", "max"], (1000, 1)),
            (["1000", "2000", "max", "max"], (1000, 1)),
            (["2000", "max", "1000", "max"], (1000, 1)),
            (["2000", "1500", "3000", "1000"], (1000, 1)),
            (["1000", "max", "2000", "max"], (1000, 1)),
            (["1000", "max", "1000", "max"], (1000, 1)),
            (["max", "max", "1000", "max"], (1000, 2)),
        ] {
            let files = [
                ("/proc/self/cgroup", "0::/a/b\n"),
                ("/sys/fs/cgroup/a/b/memory.max", limits[0]),
                ("/sys/fs/cgroup/a/b/memory.high", limits[1]),
                ("/sys/fs/cgroup/a/b/memory.current", "1"),
                ("/sys/fs/cgroup/a/memory.max", limits[2]),
                ("/sys/fs/cgroup/a/memory.high", limits[3]),
                ("/sys/fs/cgroup/a/memory.current", "2"),
            ];
            let source = MemorySource::find(reader(&files));
            assert_eq!(
                source.limit.zip(source.used(0, reader(&files))),
                Some(expected),
                "{limits:?}"
            );
        }
    }

    #[test]
    fn a_container_on_cgroup_v1_has_the_limit_of_an_ancestor_that_it_cannot_see() {
        let files = [
            ("/proc/self/cgroup", "4:memory:/docker/1\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "2000"),
            ("/sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 1000\n"),
        ];
        assert_eq!(MemorySource::find(reader(&files)).limit, Some(1000));
    }

    #[test]
    fn a_size_that_cannot_be_reached_gives_way_to_the_limit() {
        let source = MemorySource { cgroup: None, limit: Some(1000) };
        let max = |bytes| source.max(MemoryMax::Bytes(bytes)).unwrap();
        assert_eq!([900, 1000, 5000].map(max), [900, 800, 800]);
    }

    #[test]
    fn without_a_cgroup_the_sockets_of_the_connections_count_against_a_share() {
        let (memory, connection_limit) = (Memory::default(), ConnectionLimit::new(200));
        // 0.9 MB below 1 % of the host's memory.
        let files = [("/proc/self/status", "VmRSS: 83000 kB")];
        let mut permits = Vec::new();
        for (connections, is_short) in [(100, false), (130, true)] {
            permits.resize_with(connections, || connection_limit.try_acquire().unwrap());
            memory.check(MemoryMax::Percent(1), &connection_limit, reader(&files));
            assert_eq!(connection_limit.is_memory_short(), is_short, "{connections}");
        }
        memory.check(MemoryMax::Bytes(90_000_000), &connection_limit, reader(&files));
        assert!(!connection_limit.is_memory_short());
    }

    #[test]
    fn clients_are_refused_from_the_limit_until_the_use_is_a_twentieth_below_it() {
        let (memory, connection_limit) = (Memory::default(), ConnectionLimit::new(1));
        for (used_kb, is_short, next_check_ms) in [
            (500, false, 1000),
            (501, false, 100),
            (999, false, 100),
            (1000, true, 100),
            (951, true, 100),
            (949, false, 100),
            (999, false, 100),
            (1001, true, 100),
        ] {
            let status = format!("VmRSS: {used_kb} kB");
            let files = [("/proc/self/status", status.as_str())];
            let next = memory.check(MemoryMax::Bytes(1_024_000), &connection_limit, reader(&files));
            assert_eq!(connection_limit.is_memory_short(), is_short, "{used_kb}");
            assert_eq!(next, Duration::from_millis(next_check_ms), "{used_kb}");
            assert_eq!(memory.usage(), Some((used_kb * 1024, 1_024_000)));
        }
        memory.check(MemoryMax::Any, &connection_limit, reader(&[]));
        assert_eq!((connection_limit.is_memory_short(), memory.usage()), (false, None));
    }

    #[test]
    fn a_size_that_is_replaced_and_memory_that_cannot_be_read_are_obstacles() {
        let status = [("/proc/self/status", "VmRSS: 1024 kB\n")];
        let replaced = MemoryObstacle::Replaced { limit: 8 << 30 };
        for (configured, files, expected) in [
            (MemoryMax::Bytes(64 << 30), &status[..], Some(replaced)),
            (MemoryMax::Bytes(7 << 30), &status, None),
            (MemoryMax::Percent(80), &[], Some(MemoryObstacle::Unreadable)),
            (MemoryMax::Any, &[], None),
        ] {
            let memory = Memory::default();
            memory.check(configured, &ConnectionLimit::new(1), reader(files));
            assert_eq!(*memory.obstacle.lock(), expected, "{configured:?}");
        }
        assert!(replaced.to_string().contains("only 8192 MiB, so new clients are refused at 80 %"));
    }
}
