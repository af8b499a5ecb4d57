//! Queries and closes live connections for operators. Reads the workers' registries, so it costs
//! nothing between queries.

use super::past::{self, unix_ms_before};
use crate::closing::{Closer, is_on, selects};
use crate::running::old_members::Predecessors;
use crate::running::pool_set::PoolSet;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tidegate_api::busiest::{BusiestView, busiest};
use tidegate_api::client_query::{ClientQuery, ClientSelector, ClientSort};
use tidegate_api::clients::{
    CLIENTS_BYTES_MAX, ClientView, ClientsView, EndView, REFUSED_MAX, RefusalView,
};
use tidegate_api::name_bans::BannedNameView;
use tidegate_brokers::pool::client_id_conflicts::OtherClient;
use tidegate_relay::relay::ConnectionView;
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::busiest::ConnectStats;
use tidegate_relay::relay::refusals::RefusalSummary;
use tidegate_runtime::client_class::ClientClass;
use tidegate_runtime::clock::now;
use tidegate_tier::dual_stack::Aliases;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::joining::report::FailedAttempt;
use tidegate_tier::problems::facts::NAMES_MAX;
use tidegate_tier::problems::shortened;
use tidegate_tier::sort::SharedSort as _;
use tidegate_tier::traffic::{ByteCount, TrafficReading, TrafficReadings};
use tidegate_wire::network::Network;

/// The live connections of this instance.
pub(crate) struct LiveClients {
    pub(crate) instance: String,
    pub(crate) worker_slots: Arc<[WorkerSlot]>,
    pub(crate) pools: PoolSet,
    pub(crate) closer: Arc<Closer>,
    pub(crate) predecessors: Predecessors,
    /// Only the walker's thread locks them.
    pub(crate) readings: Mutex<TrafficReadings>,
}

impl LiveClients {
    pub(crate) fn find(&self, query: &ClientQuery) -> ClientsView {
        if query.sort == ClientSort::Connects && query.selector.is_none() {
            return ClientsView { busiest: self.busiest(query.limit), ..ClientsView::default() };
        }
        let mut bytes_left = CLIENTS_BYTES_MAX;
        let mut view = match query.sort {
            ClientSort::None | ClientSort::Connects => self.first(query, &mut bytes_left),
            sort => self.top(query, sort, &mut bytes_left),
        };
        if query.selector.is_some() {
            let aliases = self.pools.load().aliases();
            let (ended, is_cut) = past::ended_clients(
                &self.worker_slots,
                query.limit.saturating_sub(view.clients.len()),
                |connection| matches_query(query, connection, &aliases),
                |connection| self.view(connection),
            );
            view.clients.extend(ended.into_iter().take_while(|client| {
                bytes_left = bytes_left.saturating_sub(client.response_bytes());
                bytes_left > 0
            }));
            view.is_cut |= is_cut;
            let missed_at = self.predecessors.missed_at();
            view.memory = vec![past::memory(&self.instance, &self.worker_slots, missed_at)];
            let stalled = self.stalled_addresses();
            for client in &mut view.clients {
                client.stalled = client.ended.is_none()
                    && stalled.iter().any(|address| client.address == *address);
                client.rival = self.other_client(client);
                client.split = self.split_of(client);
            }
        }
        view.refused = match &query.selector {
            Some(ClientSelector::At(network)) => self.refused(*network),
            Some(ClientSelector::Socket(client)) => {
                self.refused(Network::containing(client.ip(), 32, 128))
            }
            Some(ClientSelector::Id(_)) | None => Vec::new(),
        };
        view.is_cut |= bytes_left == 0;
        view
    }

    /// See [`crate::admin::WalkingBackend::prepare_rates`].
    pub(crate) fn prepare_rates(&self) -> Duration {
        let began = now();
        let wait = self.readings.lock().prepare(began, || {
            let mut reading = TrafficReading::new(self.worker_slots.len(), began);
            for (worker, WorkerSlot { registry, clock }) in self.worker_slots.iter().enumerate() {
                registry.scan(clock, 0, |connection| {
                    reading.record(worker, connection.key(), byte_count(connection));
                    true
                });
            }
            reading
        });
        wait.saturating_sub(now().saturating_duration_since(began))
    }

    pub(crate) fn forget_unused_readings(&self) {
        self.readings.lock().forget_unused(now());
    }

    /// The clients that connected most often lately.
    fn busiest(&self, limit: usize) -> Vec<BusiestView> {
        let visits =
            self.worker_slots.iter().flat_map(|worker_slot| worker_slot.registry.connect_stats());
        let view = |visits: ConnectStats| BusiestView {
            kind: visits.kind.label().to_owned(),
            name: visits.name,
            connects: visits.connects.into(),
            refused: visits.refused.into(),
            bytes: visits.bytes,
            last_reason: visits.last_reason.label().to_owned(),
            last_ago_s: visits.last_ago.as_secs(),
            last_refusal: visits.last_refusal.map(|reason| reason.label().to_owned()),
            instances: vec![self.instance.clone()],
        };
        busiest(visits.map(view), limit)
    }

    fn stalled_addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for WorkerSlot { registry, clock } in &*self.worker_slots {
            registry.scan_stalled(clock, |connection| addresses.push(connection.client()));
        }
        addresses
    }

    /// Some clients that do not read, by client id or else by address.
    pub(crate) fn stalled(&self) -> Vec<String> {
        let mut names = Vec::new();
        for WorkerSlot { registry, clock } in &*self.worker_slots {
            registry.scan_stalled(clock, |connection| {
                let id = connection.client_id().filter(|id| !id.is_empty());
                names.push(id.map_or_else(|| connection.client().to_string(), shortened));
            });
        }
        names.truncate(NAMES_MAX);
        names
    }

    /// Clients of a network that any worker refused lately.
    fn refused(&self, network: Network) -> Vec<RefusalView> {
        let mut sources: BTreeMap<IpAddr, RefusalSummary> = BTreeMap::new();
        for WorkerSlot { registry, .. } in &*self.worker_slots {
            for refusal in registry.refused(network) {
                let known = sources.entry(refusal.client);
                known.and_modify(|known| known.add(&refusal)).or_insert(refusal);
            }
        }
        let mut refused: Vec<_> = sources.into_values().collect();
        refused.order_by_key(|refusal| refusal.last);
        refused.truncate(REFUSED_MAX);
        let view = |refusal: RefusalSummary| RefusalView {
            instance: self.instance.clone(),
            address: refusal.client.into(),
            listener: refusal.listener,
            reason: refusal.reason.label().into(),
            count: refusal.count,
            first_ago_s: refusal.first.as_secs(),
            last_ago_s: refusal.last.as_secs(),
            last_at_ms: Some(unix_ms_before(refusal.last)),
            ban: None,
        };
        refused.into_iter().map(view).collect()
    }

    /// Do not call this while visiting a connection, because its worker may be waiting for that
    /// lock.
    fn other_client(&self, client: &ClientView) -> Option<String> {
        let pools = self.pools.load();
        let pool = &pools.get(&client.pool)?.pool;
        let OtherClient { client, member } =
            pool.conflicts().other_client(&client.client_id, now())?;
        let member = member.as_deref().unwrap_or(&self.instance);
        Some(format!("{client} on {member}"))
    }

    /// Clients in the order of the registries, from the cursor on. `bytes_left`: of the response.
    fn first(&self, query: &ClientQuery, bytes_left: &mut usize) -> ClientsView {
        let (mut clients, aliases) = (Vec::new(), self.pools.load().aliases());
        let (first, mut position) = query.cursor;
        for (worker, WorkerSlot { registry, clock }) in
            self.worker_slots.iter().enumerate().skip(first)
        {
            let more = registry.scan(clock, position, |connection| {
                if matches_query(query, connection, &aliases) {
                    let client = self.view(connection);
                    *bytes_left = bytes_left.saturating_sub(client.response_bytes());
                    clients.push(client);
                }
                clients.len() < query.limit && *bytes_left > 0
            });
            if let Some(position) = more {
                let cursor = Some(format!("{worker}.{position}"));
                return ClientsView { clients, cursor, ..ClientsView::default() };
            }
            position = 0;
        }
        ClientsView { clients, ..ClientsView::default() }
    }

    /// The first clients in the given order. Keeps no more than `query.limit` of them while it
    /// visits all connections.
    fn top(&self, query: &ClientQuery, sort: ClientSort, bytes_left: &mut usize) -> ClientsView {
        let (mut kept, aliases) = (BTreeMap::new(), self.pools.load().aliases());
        let mut number = 0_usize;
        let mut is_cut = false;
        let readings = self.readings.lock();
        let baseline = readings.baseline().filter(|_| sort == ClientSort::Rate);
        let began = now();
        let span_ms = baseline.and_then(|reading| reading.age(began).as_millis().try_into().ok());
        for (worker, WorkerSlot { registry, clock }) in self.worker_slots.iter().enumerate() {
            registry.scan(clock, 0, |connection| {
                let rate = baseline.and_then(|reading| {
                    reading.rate(worker, connection.key(), byte_count(connection), began)
                });
                let rank = rate.unwrap_or_else(|| rank(sort, connection));
                let is_full = kept.len() >= query.limit;
                let is_least = kept.first_key_value().is_some_and(|((least, _), _)| rank <= *least);
                // One match beyond the limit shows that the list is cut. After it, only higher
                // ranks matter.
                if !(is_cut && is_least) && matches_query(query, connection, &aliases) {
                    number += 1;
                    let mut client = self.view(connection);
                    if let Some(rate) = rate {
                        client.bytes_per_s = rate;
                        client.rate_span_ms = span_ms;
                    }
                    kept.insert((rank, Reverse(number)), client);
                    if is_full {
                        kept.pop_first();
                        is_cut = true;
                    }
                }
                true
            });
        }
        let clients = kept.into_values().rev();
        let is_within_limit = |client: &ClientView| {
            *bytes_left = bytes_left.saturating_sub(client.response_bytes());
            *bytes_left > 0
        };
        ClientsView {
            clients: clients.take_while(is_within_limit).collect(),
            is_cut,
            ..ClientsView::default()
        }
    }

    fn split_of(&self, client: &ClientView) -> Option<String> {
        let broker = client.endpoint.filter(|_| client.ended.is_none())?;
        self.pools.load().get(&client.pool)?.split_at(broker.into())
    }

    /// The zone of the client's broker, if the pool has zones, and that of this instance if it is
    /// another one.
    fn zone_of(&self, connection: &ConnectionView<'_>) -> Option<String> {
        let pools = self.pools.load();
        let settings = pools.get(&connection.origin().pool)?.pool.settings();
        let zones = settings.zones.as_ref()?;
        let zone = zones.of(connection.endpoint()?.addr().ip())?;
        Some(match zones.own.as_deref() {
            Some(own) if own != zone => format!("; in zone {zone}, this instance is in {own}"),
            _ => format!("; in zone {zone}"),
        })
    }

    fn banned_name(&self, connection: &ConnectionView<'_>) -> Option<BannedNameView> {
        // All workers have the same bans.
        let banned = self.worker_slots.first()?.registry.name_bans.get();
        let (field, name) = connection.banned_name(&banned)?;
        Some(BannedNameView::new(field, name))
    }

    fn view(&self, connection: &ConnectionView<'_>) -> ClientView {
        let (from_client_bytes, to_client_bytes) = connection.bytes();
        let age = connection.age();
        let certificate = connection.certificate();
        let ago = |at| now().saturating_duration_since(at);
        let text = |text: Option<&str>| text.map(str::to_owned);
        let tried = |tried: &FailedAttempt| format!("{}:{}", tried.endpoint, tried.failure.label());
        ClientView {
            instance: self.instance.clone(),
            client_id: connection.client_id().unwrap_or_default().to_owned(),
            address: connection.client().into(),
            user: text(connection.facts().username),
            common_name: text(certificate.common_name),
            ban: self.banned_name(connection),
            serial: text(certificate.serial),
            unverified_common_name: text(certificate.unverified_common_name),
            unverified_serial: text(certificate.unverified_serial),
            server_name: text(connection.facts().sni),
            protocol: connection.level().and_then(protocol).map(Into::into),
            session: connection.class().map(ClientClass::session).map(Into::into),
            will: connection.class().map(ClientClass::will).map(Into::into),
            tls: connection.tls().map(Into::into),
            listener: connection.origin().listener.clone(),
            pool: connection.origin().pool.clone(),
            rule: connection.origin().rule.clone(),
            instead_of: connection.origin().instead_of.clone(),
            endpoint: connection.endpoint().map(EndpointId::addr),
            why: connection.pick_reason().map(|(why, context)| {
                let (there, mean) = (context.there, context.mean);
                let zone = self.zone_of(connection).unwrap_or_default();
                let noun = if there == 1 { "connection" } else { "connections" };
                format!("{}: {there} {noun} there, {mean:.1} on average{zone}", why.label())
            }),
            tried: connection.tried().iter().map(tried).collect(),
            connack: connection.connack(),
            join_ms: connection.join_ms(),
            began_at_ms: Some(unix_ms_before(ago(connection.accepted()))),
            age_s: age.as_secs(),
            from_client_bytes,
            to_client_bytes,
            bytes_per_s: per_second(from_client_bytes + to_client_bytes, age),
            rate_span_ms: None,
            quiet_s: connection.quiet_time().as_secs(),
            last_byte_at_ms: (from_client_bytes > 0)
                .then(|| unix_ms_before(connection.quiet_time())),
            stalled: false,
            keep_alive_s: connection.keep_alive_s(),
            rival: None,
            split: None,
            ended: connection.ending().map(|ending| EndView {
                will_in_s: connection
                    .will_held_for(&self.closer.goodbyes.holds)
                    .map(|span| span.as_secs()),
                reason: ending.reason.label().into(),
                error: text(ending.cause.as_deref()),
                ago_s: ago(ending.at).as_secs(),
                at_ms: Some(unix_ms_before(ago(ending.at))),
            }),
        }
    }
}

fn matches_query(
    query: &ClientQuery,
    connection: &ConnectionView<'_>,
    aliases: &[Arc<Aliases>],
) -> bool {
    let ClientQuery { selector, address, user, common_name, listener, pool, idle_over, .. } = query;
    selector.as_ref().is_none_or(|selector| {
        selects(selector, connection, aliases)
            || query.by_certificate
                && matches!(selector, ClientSelector::Id(name) if connection.certificate().is_named(name))
    })
        && query.endpoint.is_none_or(|wanted| is_on(wanted, connection, aliases))
        && address.is_none_or(|network| network.contains(connection.client().ip()))
        && user.as_deref().is_none_or(|user| connection.facts().username == Some(user))
        && common_name.as_deref().is_none_or(|name| connection.facts().cn == Some(name))
        && listener.as_ref().is_none_or(|name| connection.origin().listener == *name)
        && pool.as_ref().is_none_or(|name| connection.origin().pool == *name)
        && idle_over.is_none_or(|span| connection.idle_time() > span)
}

fn byte_count(connection: &ConnectionView<'_>) -> ByteCount {
    let (from_client, to_client) = connection.bytes();
    ByteCount { accepted: connection.accepted(), bytes: from_client + to_client }
}

/// The rate is the average, for a connection whose current one is unknown.
fn rank(sort: ClientSort, connection: &ConnectionView<'_>) -> u64 {
    let (from_client, to_client) = connection.bytes();
    match sort {
        ClientSort::None | ClientSort::Connects => 0,
        ClientSort::Bytes => from_client + to_client,
        ClientSort::Age => u64::try_from(connection.age().as_millis()).unwrap_or(u64::MAX),
        ClientSort::Rate => per_second(from_client + to_client, connection.age()),
    }
}

/// Connections younger than a second count as one second old.
fn per_second(bytes: u64, age: Duration) -> u64 {
    bytes / age.as_secs().max(1)
}

/// The name of an MQTT protocol level. Bridges set the highest bit.
const fn protocol(level: u8) -> Option<&'static str> {
    match level & 0x7f {
        3 => Some("3.1"),
        4 => Some("3.1.1"),
        5 => Some("5.0"),
        _ => None,
    }
}
