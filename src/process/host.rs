//! Compares the host's limits with what the configuration needs, for `tidegate check --host` and a
//! log line at start. It does not change them: these settings belong to the whole machine, or to a
//! container's network.

use crate::config::Config;
use crate::running::limits::{
    connections_with, raise_descriptor_limit, reserve_descriptors, reserved,
};
use rustix::process::{Resource, getrlimit};
use std::fmt;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use tidegate_runtime::local_ports::LocalPorts;
use tidegate_tier::closing::admission::shown_rate;
use tidegate_tier::closing::stop::Stop;

/// Assumes that clients are spread over at least this many brokers. Each broker has its own range
/// of local ports.
const BROKERS_MIN: u64 = 2;

/// The host's limits. `None`: not readable, as in some containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Host {
    descriptors: u64,
    local_ports: LocalPorts,
    somaxconn: Option<u64>,
    syn_backlog: Option<u64>,
    tracked_max: Option<u64>,
    files_max: Option<u64>,
    watches_max: Option<u64>,
    time_wait_reuse: Option<u64>,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFinding {
    /// The current value, and what it is enough for.
    pub description: String,
    /// What to change. `None`: nothing.
    pub advice: Option<String>,
}

impl Host {
    /// Reads the limits of this host.
    pub fn read() -> Self {
        Self {
            descriptors: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
            local_ports: LocalPorts::read(),
            somaxconn: setting("net/core/somaxconn"),
            syn_backlog: setting("net/ipv4/tcp_max_syn_backlog"),
            tracked_max: setting("net/netfilter/nf_conntrack_max"),
            files_max: setting("fs/file-max"),
            watches_max: setting("fs/epoll/max_user_watches"),
            time_wait_reuse: setting("net/ipv4/tcp_tw_reuse"),
        }
    }

    /// Compares the limits with this configuration.
    pub fn evaluate(&self, config: &Config) -> Vec<HostFinding> {
        /// Conntrack entries per client: one for its connection, one for the broker's, and as many
        /// again for connections that have just ended.
        const CONNTRACK_PER_CLIENT: u64 = 4;
        let connections = connections_with(self.descriptors, config);
        let wanted = u64::from(config.limits.max_connections);
        let reserved = reserved(config);
        let addresses = config.pools.iter().map(|pool| per_family(&pool.pool.source_addresses));
        let addresses = addresses.min().unwrap_or(1);
        let per_broker = connections / BROKERS_MIN;
        let backlog = config.listeners.iter().map(|listener| u64::from(listener.backlog));
        let backlog = backlog.max().unwrap_or(0);
        let mut findings = vec![
            HostFinding {
                description: format!("{} descriptors: {connections} connections", self.descriptors),
                advice: match wanted {
                    0 if self.descriptors < 2 * reserved => Some(format!(
                        "set LimitNOFILE= (or ulimit -Hn) to {reserved} and two per client"
                    )),
                    wanted if wanted > connections => Some(format!(
                        "set LimitNOFILE={} (or ulimit -Hn) for limits.max_connections = {wanted}",
                        2 * wanted + reserved
                    )),
                    _ => None,
                },
            },
            self.ports(addresses, per_broker),
        ];
        findings.extend(self.time_wait(addresses, per_broker));
        let sockets = 2 * connections + reserved;
        let tracked = (CONNTRACK_PER_CLIENT * connections).min(u64::from(u32::MAX));
        for (name, value, needed, description) in [
            ("net.core.somaxconn", self.somaxconn, backlog, "clients that wait to be accepted"),
            ("net.ipv4.tcp_max_syn_backlog", self.syn_backlog, 1024, "TCP handshakes under way"),
            (
                "net.netfilter.nf_conntrack_max",
                self.tracked_max,
                tracked,
                "tracked connections, of which each client needs several; or no tracking for these ports",
            ),
            ("fs.file-max", self.files_max, sockets, "open files of all processes"),
            ("fs.epoll.max_user_watches", self.watches_max, sockets, "sockets of one user"),
        ] {
            findings.extend(value.map(|value| HostFinding {
                description: format!("{name} = {value}: {description}"),
                advice: (value < needed).then(|| format!("set {name} = {needed}")),
            }));
        }
        findings.push(stop_in_order(config));
        findings
    }

    /// A connection that this side closes first keeps its port for a minute. So clients that all
    /// reconnect need their ports twice.
    fn time_wait(&self, addresses: u64, per_broker: u64) -> Option<HostFinding> {
        let value = self.time_wait_reuse?;
        // The default, 2, only applies to loopback.
        let reuses = value == 1;
        let wait = if reuses { "a second" } else { "a minute" };
        let is_short = !reuses && u64::from(self.local_ports.fast) * addresses < 2 * per_broker;
        Some(HostFinding {
            description: format!(
                "net.ipv4.tcp_tw_reuse = {value}: the port of a closed connection is free after {wait}"
            ),
            advice: is_short.then(|| "set net.ipv4.tcp_tw_reuse = 1".to_owned()),
        })
    }

    fn ports(&self, addresses: u64, per_broker: u64) -> HostFinding {
        /// A little less than the advised range, of which some ports may be reserved.
        const WIDE_RANGE: u32 = 50_000;
        let all = u64::from(self.local_ports.all) * addresses;
        let fast = u64::from(self.local_ports.fast) * addresses;
        let description = if fast == all {
            format!("{all} local ports: as many connections to one broker")
        } else {
            format!(
                "{all} local ports: {fast} connections to one broker; more are slow without IP_LOCAL_PORT_RANGE of Linux 6.8"
            )
        };
        let advice = if self.local_ports.all < WIDE_RANGE {
            "set net.ipv4.ip_local_port_range = 10240 65535, or more source_addresses"
        } else {
            "add source_addresses if a broker needs more connections"
        };
        HostFinding { description, advice: (fast < per_broker).then(|| advice.to_owned()) }
    }
}

/// How many source addresses a broker can count on. It is only reached by those of its own family.
fn per_family(addresses: &[IpAddr]) -> u64 {
    let v4 = addresses.iter().filter(|address| address.is_ipv4()).count();
    [v4, addresses.len() - v4].into_iter().filter(|count| *count > 0).min().unwrap_or(1) as u64
}

/// The addresses that an instance could not bind here. `check` alone accepts them, because the file
/// may be for another host.
pub fn foreign_addresses(config: &Config) -> Vec<HostFinding> {
    let listeners = config.listeners.iter().map(|listener| ("listeners.bind", listener.bind));
    let gossip = config.cluster.iter().map(|cluster| ("cluster.bind", cluster.bind));
    let names = config.name_server.iter().flat_map(|settings| &settings.bind);
    let names = names.map(|bind| ("name_server.bind", *bind));
    let all = listeners.chain([("admin.bind", config.admin.bind)]).chain(gossip).chain(names);
    let of_acme = config.acme.iter().flat_map(|settings| &settings.bind);
    let of_acme = of_acme.filter(|bind| !bind.ip().is_unspecified());
    let all = all.chain(of_acme.map(|bind| ("acme.bind", *bind)));
    let finding = |(key, bind): (&str, SocketAddr)| {
        // Any port, because a running instance has the configured one.
        let mut trial = bind;
        trial.set_port(0);
        let error = UdpSocket::bind(trial).err()?;
        Some(HostFinding {
            description: format!("{key}: this host cannot bind {bind}: {error}"),
            advice: Some(
                "write an address of this host, or the instance does not start".to_owned(),
            ),
        })
    };
    all.filter_map(finding).collect()
}

/// Gives no advice, because the number of clients is not known, and a larger stop only becomes
/// faster.
fn stop_in_order(config: &Config) -> HostFinding {
    let drain = &config.drain;
    let admissions = config.pools.iter().filter_map(|pool| pool.pool.admission);
    let limits = admissions.map(|admission| shown_rate(admission.close_rates_max().lowest()));
    let stop = Stop {
        connections: 0,
        rate: limits.fold(drain.rate, u32::min),
        time: drain.timeout.saturating_sub(drain.delay + drain.grace),
        hold: config.goodbye.hold,
    };
    let clients = stop.connections_in_order();
    let description = if stop.hold.is_zero() {
        format!(
            "a stop closes {clients} clients at its usual rate; more need a longer drain.timeout"
        )
    } else {
        format!(
            "a stop gives {clients} clients a whole goodbye.hold to come back; more need a longer drain.timeout"
        )
    };
    HostFinding { description, advice: None }
}

impl fmt::Display for HostFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.advice {
            None => write!(f, "ok   {}", self.description),
            Some(advice) => write!(f, "look {}; {advice}", self.description),
        }
    }
}

fn setting(path: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/sys/{path}")).ok()?;
    text.trim().parse().ok()
}

/// Raises the limit of open files, enlarges the descriptor table, and logs which host limits are
/// too low.
pub(crate) fn prepare(config: &Config) {
    raise_descriptor_limit();
    reserve_descriptors();
    let low = Host::read().evaluate(config);
    let low: Vec<_> = low.iter().filter_map(|finding| finding.advice.as_deref()).collect();
    if !low.is_empty() {
        let advice = low.join("; ");
        tracing::info!(
            advice,
            "the host's limits are too low for this configuration; see `tidegate check --host`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_kernel_has_half_of_the_ports_of_each_address() {
        let host = |fast| Host { local_ports: LocalPorts { all: 55_296, fast }, ..Host::default() };
        assert_eq!(host(55_296).ports(2, 100_000).advice, None);
        let older = host(27_648).ports(2, 100_000);
        assert!(older.description.starts_with("110592 local ports: 55296 connections"), "{older}");
        assert!(older.advice.unwrap().starts_with("add source_addresses"));
        let addresses = ["10.0.0.5", "10.0.0.6", "fd00::5"].map(|text| text.parse().unwrap());
        assert_eq!([0, 2, 3].map(|count| per_family(&addresses[..count])), [1, 2, 1]);
    }

    #[test]
    fn only_limits_that_are_too_low_get_advice() {
        let path = std::env::temp_dir().join(format!("tidegate-host-{}.toml", std::process::id()));
        // By default there is a worker for each core, and many workers need more descriptors.
        let text = "instance.workers = 1\n[[listeners]]\nbind = '127.0.0.1:0'\n[pools.p]\nendpoints = ['127.0.0.1:1']";
        std::fs::write(&path, text).unwrap();
        let config = crate::config::load(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        let good = Host {
            descriptors: 1 << 20,
            local_ports: LocalPorts { all: 1 << 20, fast: 1 << 20 },
            somaxconn: Some(4096),
            syn_backlog: Some(8192),
            tracked_max: Some(u64::from(u32::MAX)),
            files_max: Some(1 << 20),
            watches_max: Some(1 << 20),
            time_wait_reuse: Some(1),
        };
        let low = |host: Host| -> Vec<String> {
            let findings = host.evaluate(&config);
            findings.into_iter().filter_map(|finding| finding.advice).collect()
        };
        assert_eq!(low(good), Vec::<String>::new());
        let stop = good.evaluate(&config).pop().unwrap().description;
        assert!(stop.starts_with("a stop closes 26000 clients"), "{stop}");
        let stock = Host { time_wait_reuse: Some(2), ..good };
        let local_ports = LocalPorts { all: 300_000, fast: 300_000 };
        assert_eq!(low(stock), Vec::<String>::new());
        assert_eq!(low(Host { local_ports, ..stock }), ["set net.ipv4.tcp_tw_reuse = 1"]);
        assert_eq!(
            low(Host { files_max: Some(100_000), watches_max: Some(200_000), ..good }),
            ["set fs.file-max = 1048575", "set fs.epoll.max_user_watches = 1048575"]
        );
        let poor = Host {
            local_ports: LocalPorts { all: 1, fast: 1 },
            somaxconn: Some(128),
            syn_backlog: None,
            tracked_max: Some(1),
            ..good
        };
        let advice = low(poor);
        assert!(advice[0].contains("ip_local_port_range"), "{advice:?}");
        let advice_for_files = low(Host { descriptors: 64, ..good });
        assert_eq!(
            advice_for_files,
            ["set LimitNOFILE= (or ulimit -Hn) to 257 and two per client"]
        );
        assert_eq!(advice[1], "set net.core.somaxconn = 4096");
        assert!(advice[2].starts_with("set net.netfilter.nf_conntrack_max = "), "{advice:?}");
    }
}
