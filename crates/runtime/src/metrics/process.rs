//! Metrics of this process, read from /proc/self at each scrape.
//!
//! The names are those of all Prometheus client libraries, so that existing dashboards work. Values
//! that cannot be read (another system, a hidden /proc) are omitted instead of reported as zero.

use super::families::Families;
use super::listeners::ListenerMetrics;
use procfs::WithCurrentSystemInfo as _;
use procfs::process::{Process, Stat};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

/// The most entries of /proc/self/fd that a scrape reads. Each takes up to 3 µs and nearly a
/// kilobyte of the kernel's memory, so a list of 300 000 connections takes seconds and 500 MB.
const LISTED_MAX: usize = 10_000;

/// What this process uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessUsage {
    /// User and system time since its start.
    pub cpu: Duration,
    /// Resident memory.
    pub resident_bytes: u64,
}

impl ProcessUsage {
    /// `None` without /proc.
    pub fn read() -> Option<Self> {
        own_stat().as_ref().map(Self::of)
    }

    fn of(stat: &Stat) -> Self {
        let cpu = Duration::from_secs_f64(seconds(stat.utime + stat.stime));
        Self { cpu, resident_bytes: stat.rss_bytes().get() }
    }
}

#[derive(Debug)]
pub(super) struct ProcessCollector(pub(super) Arc<ListenerMetrics>);

impl Collector for ProcessCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut families = Families::new(encoder);
        if let Some(stat) = own_stat() {
            let usage = ProcessUsage::of(&stat);
            families.counter(
                "process_cpu_seconds",
                "User and system CPU time spent in seconds",
                [([], usage.cpu.as_secs_f64())],
            )?;
            if let Ok(boot) = procfs::boot_time_secs() {
                families.gauge(
                    "process_start_time_seconds",
                    "Start time of the process since the unix epoch in seconds",
                    [([], boot as f64 + seconds(stat.starttime))],
                )?;
            }
            for (name, help, value) in [
                (
                    "process_resident_memory_bytes",
                    "Resident memory size in bytes",
                    usage.resident_bytes,
                ),
                ("process_virtual_memory_bytes", "Virtual memory size in bytes", stat.vsize),
                ("process_threads", "Threads of the process", stat.num_threads.unsigned_abs()),
            ] {
                families.gauge(name, help, [([], value)])?;
            }
        }
        if let Some(open) = open_files(&self.0) {
            families.gauge("process_open_fds", "Open file descriptors", [([], open)])?;
        }
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        if let Some(limit) = limit {
            families.gauge("process_max_fds", "Limit of open file descriptors", [([], limit)])?;
        }
        Ok(())
    }
}

/// The number of lines that the log has lost.
#[derive(Debug)]
pub struct LostLogLines(pub usize);

impl Collector for LostLogLines {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        Families::new(encoder).counter(
            "tidegate_log_lines_lost",
            "Lines of the log that standard output did not take, because it was blocked or its disk full",
            [([], self.0 as u64)],
        )
    }
}

fn own_stat() -> Option<Stat> {
    Process::myself().and_then(|process| process.stat()).ok()
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / procfs::ticks_per_second() as f64
}

/// The number of open file descriptors. Linux 6.2 and later report it as the size of
/// `/proc/self/fd`; on earlier kernels the entries are counted.
fn open_files(listeners: &ListenerMetrics) -> Option<u64> {
    let directory = fs::metadata("/proc/self/fd").ok()?;
    if directory.len() > 0 {
        return Some(directory.len());
    }
    let sockets = listeners.totals().iter().map(|total| total.open + total.joined).sum();
    Some(count_files(sockets, fs::read_dir("/proc/self/fd").ok()?))
}

/// Counts the `entries` of `/proc/self/fd`. With many connections that would take seconds, so the
/// number of their `sockets` is returned instead, which are nearly all of the files.
fn count_files(sockets: u64, entries: impl Iterator) -> u64 {
    if sockets >= LISTED_MAX as u64 {
        return sockets;
    }
    // Without the descriptor of this read itself.
    entries.skip(1).take(LISTED_MAX).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_files_are_counted_and_many_are_not_listed() {
        assert_eq!(count_files(20, 0..51), 50);
        assert_eq!(count_files(20, 0..), 10_000);
        let mut entries = 0..1_000_031;
        assert_eq!(count_files(1_000_000, &mut entries), 1_000_000);
        assert_eq!(entries.next(), Some(0));
    }
}
