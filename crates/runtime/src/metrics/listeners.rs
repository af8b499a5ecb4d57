//! The counters of the data path, summed over the workers of each listener at the scrape.

use super::counters::NamedCounter;
use super::families::Families;
use super::tally::{
    JOIN_BUCKETS_S, ListenerCounts, ListenerTallies, TLS_GROUPS, TLS_VERSIONS, Tally, VERSIONS,
};
use crate::client_class::ClientClass;
use crate::close_reason::{ByReason, CloseReason};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::sort::SharedSort as _;
use tidegate_wire::websocket;

/// Totals of one listener over all workers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListenerTotals {
    /// The listener's name in the configuration.
    pub name: String,
    /// The pool of the listener.
    pub pool: String,
    /// The sums.
    pub counts: ListenerCounts<u64>,
}

impl Deref for ListenerTotals {
    type Target = ListenerCounts<u64>;

    fn deref(&self) -> &ListenerCounts<u64> {
        &self.counts
    }
}

/// The tallies of all listeners.
#[derive(Debug, Default)]
pub struct ListenerMetrics {
    listeners: Mutex<Vec<Listener>>,
    /// The byte counts of removed listeners.
    removed_bytes: Mutex<ZoneBytes>,
}

#[derive(Debug)]
struct Listener {
    name: String,
    pool: String,
    tallies: Vec<Arc<ListenerTallies>>,
    /// The tallies of connections to brokers in this instance's zone (`true`) and in others, by
    /// pool.
    by_zone: BTreeMap<(String, bool), Vec<Arc<ListenerTallies>>>,
}

/// Bytes to and from the brokers of a pool that are in this instance's zone (`true`), and of the
/// others.
type ZoneBytes = BTreeMap<(String, bool), [u64; 2]>;

impl ListenerMetrics {
    /// The tallies of one worker for a listener, to which only the worker's thread may write. A
    /// listener that existed before keeps its tallies, because a counter must not decrease.
    pub fn for_worker(&self, name: &str, pool: &str, worker: usize) -> Arc<ListenerTallies> {
        self.with(name, |listener| {
            // A reload may have changed the listener's pool.
            pool.clone_into(&mut listener.pool);
            worker_tallies(&mut listener.tallies, worker)
        })
    }

    /// A worker's tallies for a listener's connections to brokers of `pool` that are in this
    /// instance's zone, or in another one.
    pub fn for_zone(
        &self,
        name: &str,
        pool: &str,
        is_near: bool,
        worker: usize,
    ) -> Arc<ListenerTallies> {
        self.with(name, |listener| {
            let tallies = listener.by_zone.entry((pool.to_owned(), is_near)).or_default();
            worker_tallies(tallies, worker)
        })
    }

    /// Like [`Self::for_worker`], for connections that an earlier process has accepted. Their pool
    /// may not be the listener's any more.
    pub fn for_records(&self, name: &str, worker: usize) -> Arc<ListenerTallies> {
        self.with(name, |listener| worker_tallies(&mut listener.tallies, worker))
    }

    /// The counters that are not zero, summed over the workers.
    pub fn counters(&self) -> Vec<NamedCounter> {
        let mut all = Vec::new();
        for listener in &*self.listeners.lock() {
            let by_zone = listener.by_zone.iter().map(|(zone, tallies)| (Some(zone), tallies));
            for (zone, tallies) in by_zone.chain([(None, &listener.tallies)]) {
                let mut sums = BTreeMap::<String, u64>::new();
                for one in tallies {
                    one.visit_counters(|name, tally| {
                        if tally.get() > 0 {
                            *sums.entry(name.to_string()).or_default() += tally.get();
                        }
                    });
                }
                all.extend(sums.into_iter().map(|(name, value)| NamedCounter {
                    listener: listener.name.clone(),
                    zone: zone.cloned(),
                    name,
                    value,
                }));
            }
        }
        all
    }

    /// Adds the counts of another process to the tallies of `worker`, on that worker's thread.
    pub fn add(&self, counters: &[NamedCounter], worker: usize) {
        for group in counters.chunk_by(|a, b| (&a.listener, &a.zone) == (&b.listener, &b.zone)) {
            let NamedCounter { listener, zone, .. } = &group[0];
            let tallies = match zone {
                Some((pool, is_near)) => self.for_zone(listener, pool, *is_near, worker),
                None => self.for_records(listener, worker),
            };
            tallies.visit_counters(|name, tally| {
                let name = name.to_string();
                tally.add(group.iter().filter(|one| one.name == name).map(|one| one.value).sum());
            });
        }
    }

    /// Metrics that have only these counters.
    pub(super) fn of(counters: &[NamedCounter]) -> Self {
        let metrics = Self::default();
        metrics.add(counters, 0);
        metrics
    }

    /// A copy that no worker changes, and its counters.
    pub(super) fn snapshot(&self) -> (Self, Vec<NamedCounter>) {
        let counters = self.counters();
        let copy = Self::of(&counters);
        copy.removed_bytes.lock().clone_from(&self.removed_bytes.lock());
        for listener in &*self.listeners.lock() {
            copy.with(&listener.name, |copied| {
                for zone in listener.by_zone.keys() {
                    copied.by_zone.entry(zone.clone()).or_default();
                }
            });
        }
        (copy, counters)
    }

    fn with<T>(&self, name: &str, update: impl FnOnce(&mut Listener) -> T) -> T {
        let mut listeners = self.listeners.lock();
        let known = listeners.iter().position(|listener| listener.name == name);
        let index = known.unwrap_or_else(|| {
            listeners.push(Listener {
                name: name.to_owned(),
                pool: String::new(),
                tallies: Vec::new(),
                by_zone: BTreeMap::new(),
            });
            listeners.len() - 1
        });
        update(&mut listeners[index])
    }

    /// Removes listeners that are neither in `names` nor have open connections.
    pub fn retain(&self, names: &[&str]) {
        let mut listeners = self.listeners.lock();
        let mut removed_bytes = self.removed_bytes.lock();
        listeners.retain(|listener| {
            let stays =
                names.contains(&listener.name.as_str()) || listener.sum(|one| &one.open) > 0;
            if !stays {
                // Other listeners use the same pools, whose counters must not decrease.
                listener.add_zone_bytes(&mut removed_bytes);
            }
            stays
        });
    }

    fn zone_bytes(&self) -> ZoneBytes {
        let listeners = self.listeners.lock();
        let mut bytes = self.removed_bytes.lock().clone();
        listeners.iter().for_each(|listener| listener.add_zone_bytes(&mut bytes));
        bytes
    }

    /// The totals of each listener, sorted by name.
    pub fn totals(&self) -> Vec<ListenerTotals> {
        let listeners = self.listeners.lock();
        let mut totals: Vec<ListenerTotals> = listeners.iter().map(Listener::total).collect();
        totals.order_by(|a, b| a.name.cmp(&b.name));
        totals
    }
}

fn worker_tallies(tallies: &mut Vec<Arc<ListenerTallies>>, worker: usize) -> Arc<ListenerTallies> {
    let count = tallies.len().max(worker + 1);
    tallies.resize_with(count, Arc::default);
    Arc::clone(&tallies[worker])
}

impl Listener {
    fn all(&self) -> impl Iterator<Item = &Arc<ListenerTallies>> {
        self.tallies.iter().chain(self.by_zone.values().flatten())
    }

    fn sum(&self, field: fn(&ListenerTallies) -> &Tally) -> u64 {
        self.all().fold(0, |sum, one| sum.wrapping_add(field(one).get()))
    }

    fn add_zone_bytes(&self, bytes: &mut ZoneBytes) {
        for (zone, tallies) in &self.by_zone {
            let sums = bytes.entry(zone.clone()).or_default();
            for one in tallies {
                let [to_brokers, from_brokers] = sums;
                *to_brokers = to_brokers.wrapping_add(one.bytes_from_clients.get());
                *from_brokers = from_brokers.wrapping_add(one.bytes_to_clients.get());
            }
        }
    }

    fn total(&self) -> ListenerTotals {
        let sum = |field| self.sum(field);
        let counts = ListenerCounts {
            accepted: sum(|one| &one.accepted),
            open: sum(|one| &one.open),
            joined: sum(|one| &one.joined),
            closed: ByReason(self.sums(|one| &one.closed.0)),
            silent_drops: sum(|one| &one.silent_drops),
            accept_errors: sum(|one| &one.accept_errors),
            handed_over: sum(|one| &one.handed_over),
            bytes_from_clients: sum(|one| &one.bytes_from_clients),
            bytes_to_clients: sum(|one| &one.bytes_to_clients),
            connects: self.sums(|one| &one.connects),
            clients: self.sums(|one| &one.clients),
            retries: sum(|one| &one.retries),
            tls_full: sum(|one| &one.tls_full),
            tls_resumed: sum(|one| &one.tls_resumed),
            tls_waiting: sum(|one| &one.tls_waiting),
            tls_wasted: sum(|one| &one.tls_wasted),
            tls_negotiated: self.sums(|one| &one.tls_negotiated),
            packets_delayed: sum(|one| &one.packets_delayed),
            packets_excused: sum(|one| &one.packets_excused),
            ws_refused: self.sums(|one| &one.ws_refused),
            ws_frames: sum(|one| &one.ws_frames),
            ws_pings_received: sum(|one| &one.ws_pings_received),
            ws_pings_sent: sum(|one| &one.ws_pings_sent),
            join_micros_sum: sum(|one| &one.join_micros_sum),
            join_seconds: self.sums(|one| &one.join_seconds),
        };
        ListenerTotals { name: self.name.clone(), pool: self.pool.clone(), counts }
    }

    fn sums<const N: usize>(&self, field: fn(&ListenerTallies) -> &[Tally; N]) -> [u64; N] {
        let mut sums = [0u64; N];
        for one in self.all() {
            for (sum, tally) in sums.iter_mut().zip(field(one)) {
                *sum = sum.wrapping_add(tally.get());
            }
        }
        sums
    }
}

type CounterFamily = (&'static str, &'static str, fn(&ListenerTotals) -> u64);

const COUNTERS: [CounterFamily; 9] = [
    (
        "tidegate_packets_delayed",
        "Pauses in reading from a client that sends more than mqtt.limits allows",
        |total| total.packets_delayed,
    ),
    (
        "tidegate_packets_excused",
        "Pauses and closed connections that mqtt.limits would have caused without shadow mode",
        |total| total.packets_excused,
    ),
    ("tidegate_connections_accepted", "Client connections accepted", |total| total.accepted),
    (
        "tidegate_connections_handed_over",
        "Accepted connections handed to a less loaded worker",
        |total| total.handed_over,
    ),
    (
        "tidegate_silent_drops",
        "Networks refused so often that the kernel now drops 15 of 16 of their connections",
        |total| total.silent_drops,
    ),
    ("tidegate_accept_errors", "Errors of the accept call", |total| total.accept_errors),
    (
        "tidegate_client_received_bytes",
        "Application bytes received from clients, after TLS",
        |total| total.bytes_from_clients,
    ),
    ("tidegate_client_sent_bytes", "Application bytes sent to clients, before TLS", |total| {
        total.bytes_to_clients
    }),
    (
        "tidegate_connect_retries",
        "Further endpoints tried for a client after one failed",
        |total| total.retries,
    ),
];

impl Collector for ListenerMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let totals = self.totals();
        let mut families = Families::new(encoder);
        for (name, help, field) in COUNTERS {
            let rows = totals.iter().map(|total| ([("listener", &*total.name)], field(total)));
            families.counter(name, help, rows)?;
        }
        families.gauge(
            "tidegate_connections_open",
            "Client connections open now",
            totals.iter().map(|total| ([("listener", &*total.name)], total.open)),
        )?;
        families.gauge(
            "tidegate_connections_joined",
            "Client connections joined to an endpoint now",
            totals.iter().map(|total| ([("listener", &*total.name)], total.joined)),
        )?;
        families.counter(
            "tidegate_connections_closed",
            "Client connections that ended, by reason",
            by_label(&totals, "reason", |total| {
                CloseReason::ALL.map(|reason| (reason.label(), total.closed[reason]))
            }),
        )?;
        families.counter(
            "tidegate_connects",
            "CONNECT packets read, by MQTT version",
            by_label(&totals, "version", |total| VERSIONS.into_iter().zip(total.connects)),
        )?;
        families.gauge(
            "tidegate_clients",
            "MQTT clients joined to an endpoint now, by what a disconnect means for them",
            ClientClass::all().map(|class| {
                let counts = totals.iter().map(|total| total.clients[class.index()]);
                let labels = [
                    ("version", class.version()),
                    ("session", class.session()),
                    ("will", class.will()),
                ];
                (labels, counts.fold(0, u64::wrapping_add))
            }),
        )?;
        encode_zones(&self.zone_bytes(), &mut families)?;
        encode_tls(&totals, &mut families)?;
        encode_websocket(&totals, &mut families)?;
        families.histogram(
            "tidegate_join_duration_seconds",
            "Time from the complete CONNECT to the forwarded CONNACK",
            &JOIN_BUCKETS_S,
            totals.iter().map(|total| {
                let sum = Duration::from_micros(total.join_micros_sum).as_secs_f64();
                ([("listener", &*total.name)], sum, &total.join_seconds[..])
            }),
        )
    }
}

/// The counts of each listener by the values of another label.
fn by_label<'t, R: IntoIterator<Item = (&'static str, u64)>>(
    totals: impl IntoIterator<Item = &'t ListenerTotals>,
    label: &'static str,
    counts: impl Fn(&ListenerTotals) -> R,
) -> impl Iterator<Item = ([(&'static str, &'t str); 2], u64)> {
    totals.into_iter().flat_map(move |total| {
        let counts = counts(total).into_iter();
        counts.map(move |(value, count)| ([("listener", &*total.name), (label, value)], count))
    })
}

/// Encodes the bytes by zone, which exist only for pools with zones, on instances that have one.
fn encode_zones(bytes: &ZoneBytes, families: &mut Families<'_>) -> fmt::Result {
    families.counter(
        "tidegate_zone_bytes",
        "Application bytes forwarded to and from brokers in the zone of this instance (own) and in others (other)",
        bytes.iter().flat_map(|((pool, is_near), [to_brokers, from_brokers])| {
            let zone = if *is_near { "own" } else { "other" };
            [("to_brokers", *to_brokers), ("from_brokers", *from_brokers)].map(|(direction, count)| {
                ([("pool", pool.as_str()), ("zone", zone), ("direction", direction)], count)
            })
        }),
    )
}

fn encode_tls(totals: &[ListenerTotals], families: &mut Families<'_>) -> fmt::Result {
    families.counter(
        "tidegate_tls_handshakes",
        "TLS handshakes completed with clients, in full or by resumption",
        by_label(totals, "kind", |total| {
            [("full", total.tls_full), ("resumed", total.tls_resumed)]
        }),
    )?;
    families.gauge(
        "tidegate_tls_handshakes_waiting",
        "Clients that wait for a worker to begin their TLS handshake",
        totals.iter().map(|total| ([("listener", &*total.name)], total.tls_waiting)),
    )?;
    families.counter(
        "tidegate_tls_handshakes_wasted",
        "TLS handshakes that were computed for clients and did not end in a connection to a broker",
        totals.iter().map(|total| ([("listener", &*total.name)], total.tls_wasted)),
    )?;
    families.counter(
        "tidegate_tls_negotiated",
        "TLS handshakes with clients, by version and key exchange group",
        totals.iter().flat_map(|total| {
            let kinds = TLS_VERSIONS
                .into_iter()
                .flat_map(|version| TLS_GROUPS.map(|group| (version, group)));
            let counts = kinds.zip(total.tls_negotiated);
            // Most combinations never occur.
            let seen = counts.filter(|(_, count)| *count > 0);
            seen.map(|((version, group), count)| {
                let labels = [("listener", &*total.name), ("version", version), ("group", group)];
                (labels, count)
            })
        }),
    )
}

/// Encodes the WebSocket metrics, only for listeners that have had such requests or frames.
fn encode_websocket(totals: &[ListenerTotals], families: &mut Families<'_>) -> fmt::Result {
    families.counter(
        "tidegate_websocket_upgrades_refused",
        "Refused WebSocket upgrade requests, by reason",
        by_label(totals, "reason", |total| {
            let reasons = websocket::UpgradeRefusal::ALL.map(websocket::UpgradeRefusal::label);
            reasons.into_iter().zip(total.ws_refused).filter(|(_, count)| *count > 0)
        }),
    )?;
    let with_frames = || totals.iter().filter(|total| total.ws_frames > 0);
    families.counter(
        "tidegate_websocket_frames",
        "WebSocket frames received from clients",
        with_frames().map(|total| ([("listener", &*total.name)], total.ws_frames)),
    )?;
    families.counter(
        "tidegate_websocket_pings",
        "WebSocket pings, by sender",
        by_label(with_frames(), "from", |total| {
            [("client", total.ws_pings_received), ("tidegate", total.ws_pings_sent)]
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_of_one_listener_are_summed_and_listeners_are_kept_apart() {
        let listeners = ListenerMetrics::default();
        let (one, two) =
            (listeners.for_worker("mqtt", "emqx", 0), listeners.for_worker("mqtt", "emqx", 1));
        let other = listeners.for_worker("mqtts", "emqx", 0);
        one.accepted.add(2);
        two.accepted.add(3);
        other.accepted.add(7);
        two.closed[CloseReason::NotMqtt].add(1);
        two.connects[2].add(5);
        one.observe_join(Duration::from_millis(3));
        two.observe_join(Duration::from_secs(60));
        let totals = listeners.totals();
        assert_eq!(totals.len(), 2);
        assert_eq!((totals[0].name.as_str(), totals[0].accepted), ("mqtt", 5));
        assert_eq!((totals[1].name.as_str(), totals[1].accepted), ("mqtts", 7));
        assert_eq!(totals[0].closed[CloseReason::NotMqtt], 1);
        assert_eq!(totals[0].connects, [0, 0, 5]);
        assert_eq!(totals[0].join_seconds.iter().sum::<u64>(), 2);
        assert_eq!(totals[0].join_seconds[JOIN_BUCKETS_S.len()], 1);
        assert_eq!(totals[0].join_micros_sum, 60_003_000);
    }

    #[test]
    fn counters_survive_a_worker_that_is_gone_and_a_new_pool() {
        let listeners = ListenerMetrics::default();
        listeners.for_worker("mqtt", "emqx", 0).accepted.add(4);
        listeners.for_worker("mqtt", "other", 0).accepted.add(1);
        let totals = listeners.totals();
        assert_eq!((totals[0].accepted, totals[0].pool.as_str()), (5, "other"));
    }

    #[test]
    fn a_connection_that_has_a_broker_is_counted_by_zone_and_still_once() {
        let listeners = ListenerMetrics::default();
        let plain = listeners.for_worker("mqtt", "emqx", 0);
        let near = listeners.for_zone("mqtt", "emqx", true, 0);
        let far = listeners.for_zone("mqtts", "emqx", false, 1);
        plain.open.add(1);
        near.open.add(1);
        near.bytes_from_clients.add(10);
        far.bytes_to_clients.add(7);
        let totals = listeners.totals();
        assert_eq!((totals[0].open, totals[0].bytes_from_clients), (2, 10));
        let bytes = |is_near| listeners.zone_bytes()[&("emqx".to_owned(), is_near)];
        assert_eq!((bytes(true), bytes(false)), ([10, 0], [0, 7]));
        plain.open.sub(1);
        listeners.retain(&[]);
        assert_eq!(listeners.totals().len(), 1, "a connection is open");
        near.open.sub(1);
        listeners.retain(&["mqtt"]);
        assert_eq!(listeners.totals().len(), 1, "it is configured");
        listeners.retain(&[]);
        assert!(listeners.totals().is_empty());
        assert_eq!((bytes(true), bytes(false)), ([10, 0], [0, 7]), "a counter does not decrease");
    }
}
