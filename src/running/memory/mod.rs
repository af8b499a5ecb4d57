//! Keeps the instance near `limits.memory`, so that the kernel does not kill the process and idle
//! connections survive.
//!
//! Above the limit, new clients are refused. [`tidegate_tier::sockets::memory`] decides what
//! happens to the buffers of connected ones.

mod buffers;

pub(crate) use buffers::BufferWatch;

use super::active_config::ConfigReceiver;
use crate::config::memory_source::{MemoryObstacle, MemorySource, read_text};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tidegate_relay::listener::{ConnectionLimit, MemoryMax};
use tidegate_relay::relay::records::Keepers;
use tidegate_runtime::timers::sleep_about;
use tidegate_tier::sockets::memory::MemoryUse;

/// The polling interval, and the one above half of the limit. A storm of handshakes takes some
/// hundred megabytes per second.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL_NEAR_LIMIT: Duration = Duration::from_millis(100);

/// The interval far from the limit while no clients come, because a reading opens a dozen files.
/// The first client causes a reading, and so does much traffic.
const POLL_INTERVAL_WITHOUT_CLIENTS: Duration = Duration::from_secs(5);

/// More than a client takes in its TLS handshake, with its sockets. Memory is read again as soon as
/// so many clients have come that they could have used it up, because a small container fills
/// between two polls.
const BYTES_PER_CLIENT_MAX: u64 = 64 * 1024;

/// Near the limit, memory is read after so many clients. A reading costs about as much as one
/// handshake.
const CLIENTS_PER_READING_MIN: u64 = 16;

/// New clients are accepted again below this part of the limit.
const RESUME_BELOW: f64 = 0.95;

#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// The old processes, whose memory belongs to the instance.
    pub(crate) keepers: Keepers,
    used: AtomicU64,
    /// 0: no limit.
    max: AtomicU64,
    /// The last reading, without the buffers of the process. `None`: there is no limit, or it was
    /// unreadable.
    reading: Mutex<Option<MemoryUse>>,
    /// What the last check has found, so that it is logged once.
    obstacle: Mutex<Option<MemoryObstacle>>,
}

/// Memory is read again after this time, or after so many clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadingPace {
    interval: Duration,
    clients: u64,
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
        mut buffers: BufferWatch,
    ) {
        let mut pace = ReadingPace { interval: POLL_INTERVAL, clients: 0 };
        loop {
            let configured = active_config.borrow_and_update().config.limits.memory;
            let mut interval = POLL_INTERVAL;
            let reading = buffers.measure(|| {
                interval = self.check(configured, &connection_limit, read_text);
                *self.reading.lock()
            });
            let have_clients_come = connection_limit.clients_until_reading() != pace.clients;
            pace = self.pace(interval, have_clients_come);
            connection_limit.set_clients_until_reading(pace.clients);
            let read_again = || {
                self.check(configured, &connection_limit, read_text);
                *self.reading.lock()
            };
            buffers.act_on(reading, read_again).await;
            tokio::select! {
                biased;
                () = connection_limit.memory_reading_due() => {}
                () = buffers.reading_due() => {}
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

    /// Compares the memory in use with the limit, and returns the time until the next check. The
    /// limit is read each time, because Kubernetes, Docker and systemd change it for a running
    /// process.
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
        let used = max.and(source.as_ref()).and_then(|source| {
            // Without a cgroup, operators have chosen their sizes for the process alone.
            let has_sockets =
                source.cgroup.is_some() || matches!(configured, MemoryMax::Percent(_));
            let own = source
                .used(if has_sockets { connection_limit.taken() as u64 } else { 0 }, &read)?;
            // A cgroup includes the old processes, unless they have limits of their own.
            let keepers = self.keepers.all().into_iter().filter(|_| source.cgroup.is_none());
            Some(own + keepers.map(|keeper| keeper.resident_bytes).sum::<u64>())
        });
        let is_unreadable = is_configured && used.is_none();
        self.log_obstacle(is_unreadable.then_some(MemoryObstacle::Unreadable).or(replacement));
        self.max.store(max.unwrap_or(0), Relaxed);
        let (Some(source), Some(max), Some(used)) = (source, max, used) else {
            *self.reading.lock() = None;
            connection_limit.set_memory_short(false);
            return POLL_INTERVAL;
        };
        self.used.store(used, Relaxed);
        let buffers = source.socket_buffers(&read).unwrap_or(0);
        let fatal = source.limit.unwrap_or(u64::MAX);
        *self.reading.lock() = Some(MemoryUse { used, buffers, max, fatal });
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::memory_source::tests::reader;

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
