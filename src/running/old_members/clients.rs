//! Counts the clients that the old processes of 0.9.0 still serve, for the metrics and the history.
//!
//! In a cluster, each old process is a member and publishes its counts. Without one, an old process
//! reports nothing, so its clients are the connections that the kernel lists on the listeners, less
//! those of this process.

use super::predecessors::Predecessors;
use super::socket_table;
use crate::running::listeners::ActiveListeners;
use crate::running::phase::PhaseReceiver;
use crate::running::pool_set::PoolSet;
use parking_lot::Mutex;
use procfs::FromRead as _;
use procfs::process::Stat;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tidegate_relay::goodbye::Returns;
use tidegate_relay::relay::records::Keepers;
use tidegate_runtime::metrics::{
    Collector, DescriptorEncoder, Families, ListenerMetrics, LiveCollector, Metrics,
};
use tidegate_tier::members::incompatible::Incompatibility;
use tidegate_tier::members::predecessors::old_processes;
use tidegate_tier::members::view::MemberState;
use tokio::time::sleep;

/// The shortest pause between two reads of the kernel's table.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// A pause is at least this many times the CPU time of the read before it, so that a large table
/// takes a twentieth of a core. By the clock, a busy host would stretch the pause to minutes.
const PAUSE_PER_READ_TIME: u32 = 19;

/// The client connections of the old processes. Clones share the count.
#[derive(Clone)]
pub(crate) struct OldMemberClients {
    pools: PoolSet,
    listeners: ActiveListeners,
    counts: Arc<ListenerMetrics>,
    last_read: Arc<Mutex<SocketCount>>,
}

/// The connections on the listeners, at one read of the kernel's table.
#[derive(Clone, Copy, Debug, Default)]
struct SocketCount {
    all: u64,
    own: u64,
    /// Further connections that may be in `all`: those of this process that ended during the read,
    /// those of its former listeners, whose address a renamed one still has, and those that old
    /// processes have published.
    explained: u64,
}

impl SocketCount {
    /// The connections of other processes, now that this one has `own`. What it has gained since
    /// the read is taken to have come from them, so that a client which has moved never counts
    /// twice.
    fn of_others(self, own: u64) -> u64 {
        self.all.saturating_sub(self.own.max(own))
    }

    /// The connections of all old processes. What some of them have `published` is more exact,
    /// unless the kernel shows that another one runs.
    fn of_old_processes(self, published: Option<u64>, own: impl FnOnce() -> u64) -> u64 {
        match published {
            Some(published) if !self.proves_others() => published,
            _ => self.of_others(own()).max(published.unwrap_or(0)),
        }
    }

    /// Whether an unknown process must have some of the connections.
    const fn proves_others(self) -> bool {
        self.all > self.own + self.explained
    }
}

impl OldMemberClients {
    /// Registers the metric `tidegate_old_process_connections`.
    pub(crate) fn register(metrics: &Metrics, pools: PoolSet, listeners: ActiveListeners) -> Self {
        let counts = Arc::clone(&metrics.listeners);
        let old = Self { pools, listeners, counts, last_read: Arc::default() };
        let source = old.clone();
        metrics.collector(Box::new(LiveCollector(move || OldCollector(source.connections()))));
        old
    }

    pub(crate) fn connections(&self) -> u64 {
        let last_read = *self.last_read.lock();
        last_read.of_old_processes(self.published(), || self.own_connections())
    }

    /// Reads the kernel's table for as long as an old process may run that is not received, and this
    /// process serves. The first read also finds old processes that have outlived a restart.
    pub(crate) async fn watch(
        self,
        predecessors: Predecessors,
        keepers: Keepers,
        returns: Arc<Returns>,
        phase: PhaseReceiver,
    ) {
        if self.pools.jobs().view().is_some() {
            // The first record of the old process is on its way, and makes the read needless.
            sleep(READ_INTERVAL).await;
        }
        // Until then, the clients of the keepers would look like those of an unknown process.
        while keepers.arrivals().is_none() {
            sleep(READ_INTERVAL).await;
        }
        while phase.borrow().is_ready() {
            if !returns.has_predecessor() {
                predecessors.record_unlinked();
            }
            let view = self.pools.jobs().view();
            let known = predecessors.running(view.as_deref());
            // The clients of a process that is not received would look like those of an unknown one.
            let are_received =
                old_processes(&known, view.as_deref(), false).iter().all(|old| old.is_received);
            let members = view.iter().flat_map(|view| view.old_processes_of(&view.own_id));
            let states: Vec<_> = members
                .map(|member| member.state)
                .filter(|state| *state != MemberState::Gone)
                .collect();
            let mut refused = view.iter().flat_map(|view| view.incompatible.iter());
            // A member that is lost may have been killed or cut off, and only the kernel can tell.
            // An old process of a release that is too old is no member at all.
            let is_unexplained = states.contains(&MemberState::Lost)
                || refused.any(|(_, cause)| *cause == Incompatibility::Format)
                || self.last_read.lock().proves_others();
            let (read, cpu_time) = if self.published().is_none() || is_unexplained {
                self.read_table().await
            } else {
                (Ok(SocketCount::default()), Duration::ZERO)
            };
            match read {
                Ok(count) => *self.last_read.lock() = count,
                // The process may be out of descriptors for a moment, so the last count stays.
                Err(error) => tracing::debug!(%error, "cannot count the old process's clients"),
            }
            let has_others = self.last_read.lock().proves_others();
            predecessors.set_other_clients(has_others && are_received);
            predecessors.recount(view.as_deref());
            if known.is_empty() && !has_others && states.is_empty() {
                break;
            }
            sleep(READ_INTERVAL.max(cpu_time * PAUSE_PER_READ_TIME)).await;
        }
        *self.last_read.lock() = SocketCount::default();
    }

    /// The count that the old processes publish. `None`: none of them is a member.
    fn published(&self) -> Option<u64> {
        self.pools.jobs().view()?.connections_of_old_processes()
    }

    /// Also returns the CPU time of the read.
    async fn read_table(&self) -> (io::Result<SocketCount>, Duration) {
        let addrs: Vec<_> = self.listeners.load().iter().map(|listener| listener.addr).collect();
        let closes_before = self.own_closes();
        let reading = tokio::task::spawn_blocking(move || {
            let began = thread_cpu_time();
            let all = socket_table::count_accepted(&addrs);
            (all, thread_cpu_time().saturating_sub(began))
        });
        let (all, cpu_time) =
            reading.await.unwrap_or_else(|error| (Err(io::Error::other(error)), Duration::ZERO));
        let own = self.own_connections();
        let closed = self.own_closes().saturating_sub(closes_before);
        let open: u64 = self.counts.totals().iter().map(|total| total.open).sum();
        let of_former_listeners = open.saturating_sub(own);
        let explained = closed + of_former_listeners + self.published().unwrap_or(0);
        (all.map(|all| SocketCount { all, own, explained }), cpu_time)
    }

    fn own_closes(&self) -> u64 {
        self.counts.totals().iter().flat_map(|total| total.closed.0).sum()
    }

    /// The connections of this process, without those of listeners that were removed or renamed.
    fn own_connections(&self) -> u64 {
        let listeners = self.listeners.load();
        let mut totals = self.counts.totals();
        totals.retain(|total| listeners.iter().any(|active| active.settings.name == total.name));
        totals.iter().map(|total| total.open).sum()
    }
}

/// Not by rustix's `clock_gettime`: its search for the vDSO crashes under valgrind, which counts the
/// instructions. Without /proc, there is no table of sockets either.
fn thread_cpu_time() -> Duration {
    let stat = Stat::from_file("/proc/thread-self/stat");
    let ticks = stat.map_or(0, |stat| stat.utime + stat.stime);
    Duration::from_millis(ticks * 1000 / procfs::ticks_per_second())
}

#[derive(Debug)]
struct OldCollector(u64);

impl Collector for OldCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        Families::new(encoder).gauge(
            "tidegate_old_process_connections",
            "Client connections of this instance's old processes that its other metrics leave out: those of release 0.9.0",
            [([], self.0)],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_has_moved_since_the_read_counts_once() {
        let read = SocketCount { all: 100, own: 30, explained: 0 };
        for (own, expected) in [(30, 70), (45, 55), (120, 0), (10, 70)] {
            assert_eq!(read.of_others(own), expected, "{own}");
        }
    }

    #[test]
    fn the_clients_of_an_old_process_that_is_no_member_count_beside_those_of_a_member() {
        for (all, expected) in [(0, 20), (50, 20), (57, 27)] {
            let read = SocketCount { all, own: 30, explained: 20 };
            assert_eq!(read.of_old_processes(Some(20), || 30), expected, "{all}");
        }
    }

    #[test]
    fn clients_that_have_left_during_the_read_prove_no_other_process() {
        let proves_others =
            |explained| SocketCount { all: 100, own: 98, explained }.proves_others();
        assert_eq!([1, 2].map(proves_others), [true, false]);
    }
}
