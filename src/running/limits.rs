//! Limits of the whole instance: connections, buffers for slow peers, and memory.

use super::memory::Memory;
use crate::config::{self, Config};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::Arc;
use std::{fmt, io};
use tidegate_relay::goodbye::GoodbyeHost;
use tidegate_relay::listener::{ConnectionLimit, LimitSettings};
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::{BufferBudget, ConnectionRegistry, WorkerClock};
use tidegate_runtime::local_ports::LocalPorts;
use tidegate_runtime::metrics::{Collector, DescriptorEncoder, Families};

/// The limits and their current use. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ResourceLimits {
    pub(crate) connection_limit: Arc<ConnectionLimit>,
    pub(crate) buffers: Arc<BufferBudget>,
    pub(crate) memory: Arc<Memory>,
}

impl ResourceLimits {
    pub(crate) fn of(config: &Config, workers: usize) -> Self {
        Self {
            connection_limit: ConnectionLimit::new(connections_max(config)),
            buffers: Arc::new(BufferBudget::new(buffers_max(config), workers)),
            memory: Arc::default(),
        }
    }

    /// Applies changed limits. Existing connections stay open.
    pub(crate) fn change(&self, config: &Config) {
        // `ListenerSet::commit` applies `handshakes_max`, and `Memory::watch` reads `memory` at
        // each use.
        let LimitSettings { max_connections: _, buffers_max: _, handshakes_max: _, memory: _ } =
            config.limits;
        self.connection_limit.set_max(connections_max(config));
        self.change_buffers(config);
    }

    pub(crate) fn change_buffers(&self, config: &Config) {
        self.buffers.set_max(buffers_max(config));
    }

    /// The slots of `count` workers, and that of the records.
    pub(crate) fn slots(&self, count: usize) -> io::Result<(Vec<WorkerSlot>, WorkerSlot)> {
        let slot =
            |registry| WorkerSlot { registry: Arc::new(registry), clock: WorkerClock::default() };
        let workers =
            (0..count).map(|_| ConnectionRegistry::new(Arc::clone(&self.buffers)).map(slot));
        Ok((
            workers.collect::<io::Result<_>>()?,
            slot(ConnectionRegistry::for_records(Arc::clone(&self.buffers))?),
        ))
    }

    /// The lower of `buffers_max` and `memory`, which both bound the buffers.
    fn buffers_limit(&self) -> usize {
        let memory_max = self.memory.usage().and_then(|(_, max)| usize::try_from(max).ok());
        self.buffers.max().min(memory_max.unwrap_or(usize::MAX))
    }
}

/// What the planned closes need to know about the workers.
pub(crate) fn goodbye_host(workers: Vec<WorkerSlot>, limit: Arc<ConnectionLimit>) -> GoodbyeHost {
    let permits = Arc::clone(&limit);
    let places = Arc::clone(&limit);
    GoodbyeHost {
        free_places: Box::new(move || places.max().saturating_sub(places.taken())),
        try_acquire_permit: Box::new(move || Some(Box::new(permits.try_acquire()?))),
        has_waiting_client: Box::new(move || limit.has_waiting()),
        scan_clients: Box::new(move |visit| {
            for WorkerSlot { registry, clock } in &workers {
                registry.scan_accepted(clock, visit);
            }
        }),
    }
}

fn buffers_max(config: &Config) -> usize {
    config.limits.buffers_max.unwrap_or(BufferBudget::UNLIMITED)
}

impl Collector for ResourceLimits {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut families = Families::new(encoder);
        let ports = LocalPorts::read();
        let kept_bytes: u64 = self.memory.keepers.all().iter().map(|one| one.buffered_bytes).sum();
        let kept_bytes = usize::try_from(kept_bytes).unwrap_or(0);
        let rows = [
            (
                "tidegate_connections_limit",
                "Maximum number of client connections on this instance",
                self.connection_limit.max(),
            ),
            (
                "tidegate_buffers_held_bytes",
                "Memory for data that slow clients and brokers have not read yet",
                self.buffers.held() + kept_bytes,
            ),
            (
                "tidegate_buffers_limit_bytes",
                "The lower of limits.buffers_max and limits.memory, at which slow connections are closed",
                self.buffers_limit(),
            ),
            (
                "tidegate_local_ports",
                "Local ports, the maximum number of connections to one broker from one address",
                ports.all as usize,
            ),
            (
                "tidegate_local_ports_fast",
                "Local ports that can be in use before connects become slow: all, or half of them before Linux 6.8",
                ports.fast as usize,
            ),
        ];
        for (name, help, value) in rows {
            families.gauge(name, help, [([], i64::try_from(value).unwrap_or(i64::MAX))])?;
        }
        if let Some((used, max)) = self.memory.usage() {
            let used_for = "Memory in use by the cgroup, or by this process and its sockets if no cgroup has a limit";
            families.gauge("tidegate_memory_used_bytes", used_for, [([], used)])?;
            let at_most = "New clients are refused above this";
            families.gauge("tidegate_memory_limit_bytes", at_most, [([], max)])?;
        }
        Ok(())
    }
}

/// The connection limit: the configured one, but no more than the descriptors allow. Each
/// connection needs two; without this limit, accepted clients would use all of them, and none could
/// be connected to a broker.
pub(crate) fn connections_max(config: &Config) -> usize {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let capacity = capacity(descriptors, config);
    let configured = u64::from(config.limits.max_connections);
    if configured > capacity {
        let reserved = reserved(config);
        tracing::warn!(
            configured,
            descriptors,
            taken = capacity,
            "limits.max_connections is too high for the limit of open files; raise LimitNOFILE= or ulimit -n to twice the connections plus {reserved}"
        );
    }
    usize::try_from(connections_with(descriptors, config)).unwrap_or(usize::MAX)
}

pub(crate) fn connections_with(descriptors: u64, config: &Config) -> u64 {
    let capacity = capacity(descriptors, config);
    match u64::from(config.limits.max_connections) {
        0 => capacity,
        configured => configured.min(capacity),
    }
}

/// Connections possible with this many descriptors.
fn capacity(descriptors: u64, config: &Config) -> u64 {
    descriptors.saturating_sub(reserved(config)).max(2) / 2
}

pub(crate) fn reserved(config: &Config) -> u64 {
    config::reserved(worker_count(config), config.listeners.len() as u64, &config.pools)
}

/// The soft limit exists for programs that use select(2). This one can use the hard limit.
pub(crate) fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum
        && let Err(error) =
            setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })
    {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

/// Has the kernel enlarge the table of open files for 64 000 connections, which takes a megabyte.
/// Later it does so when a descriptor does not fit, and stops that thread for 15 ms each time: in a
/// reconnect storm a worker, with the messages of all its clients.
pub(crate) fn reserve_descriptors() {
    const RESERVED: u64 = 1 << 17;
    let last = descriptors_max().min(RESERVED) - 1;
    // If no descriptor is free, the start fails later and reports that.
    if let (Ok(any), Ok(last)) = (eventfd(0, EventfdFlags::CLOEXEC), i32::try_from(last)) {
        fcntl_dupfd_cloexec(any, last).ok();
    }
}

pub(crate) fn descriptors_max() -> u64 {
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
}

pub(crate) fn is_out_of_descriptors(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| {
        let io = cause.downcast_ref::<io::Error>();
        io.is_some_and(|io| io.raw_os_error() == Some(Errno::MFILE.raw_os_error()))
    })
}

pub(crate) fn worker_count(config: &Config) -> usize {
    match config.instance.workers {
        0 => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        workers => workers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::running::test_setup::config_with;

    #[test]
    fn the_descriptor_table_is_enlarged_in_advance() {
        raise_descriptor_limit();
        reserve_descriptors();
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
        assert!(size.trim().parse::<u64>().unwrap() >= descriptors_max().min(1 << 17), "{size}");
    }

    #[test]
    fn a_connection_takes_two_of_the_descriptors_that_are_not_reserved() {
        // 256 are reserved, or 220 and three for each worker; and one for each of the two brokers.
        for (workers, configured, descriptors, expected) in [
            (1, 0, 1258, 500),
            (1, 0, 1257, 499),
            (1, 499, 1258, 499),
            (1, 501, 1258, 500),
            (1, 0, 100, 1),
            (100, 0, 1522, 500),
        ] {
            let keys = format!(
                "[instance]\nworkers = {workers}\n[limits]\nmax_connections = {configured}"
            );
            assert_eq!(connections_with(descriptors, &config_with("", &keys)), expected, "{keys}");
        }
    }

    #[test]
    fn a_reload_changes_the_limits_of_connections_and_buffers() {
        let config = |keys| config_with("", &format!("[instance]\nworkers = 1\n[limits]\n{keys}"));
        let limits = ResourceLimits::of(&config(""), 1);
        limits.change(&config("max_connections = 7\nbuffers_max = '1MiB'"));
        assert_eq!((limits.connection_limit.max(), limits.buffers_limit()), (7, 1 << 20));
        limits.change(&config(""));
        assert_eq!(limits.buffers.max(), BufferBudget::UNLIMITED);
    }
}
