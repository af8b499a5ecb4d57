//! Limits at accept. At the instance's limit, clients wait in the kernel's queue; at a listener's
//! limits, they are accepted and closed.

use super::access::access_list::{AccessList, AddressAccess, AddressLists, BannedAddresses};
use super::connection_limit::{ConnectionLimit, ConnectionPermit};
use super::settings::Settings;
use super::source::{NameClaim, SourcePermit, SourcePolicy};
use crate::goodbye::BoxedPermit;
use crate::relay::records::RecordLimits;
use crate::relay::{self, Admission, CountedSource, NameLimitExceeded};
use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use tidegate_brokers::pool::SourceLimiter;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_wire::network::Network;

/// The limits of one listener, shared by the workers.
#[derive(Debug)]
pub struct ListenerLimits {
    pub(super) instance: Arc<ConnectionLimit>,
    access_list: Arc<AccessList>,
    connections: AtomicU32,
    connections_max: AtomicU32,
    addresses: Mutex<HashMap<IpAddr, u32>>,
    per_address_max: AtomicU32,
    sources: ArcSwapOption<SourcePolicy>,
    /// Whether `settings` list trusted proxies, so that a peer may be a load balancer in front of
    /// us.
    has_balancers: AtomicBool,
    settings: ArcSwap<relay::Settings>,
    /// Whether the kernel has refused the last socket filter of any worker.
    pub(super) is_filter_refused: AtomicBool,
}

/// No limit.
const UNLIMITED: u32 = u32::MAX;

impl ListenerLimits {
    /// `instance` and `banned` are shared by all listeners, `source_limiter` by those of the same
    /// pool.
    pub fn new(
        settings: &Settings,
        instance: Arc<ConnectionLimit>,
        banned: Arc<BannedAddresses>,
        source_limiter: &Arc<SourceLimiter>,
    ) -> Arc<Self> {
        let access_list = Arc::new(AccessList::new(banned));
        if settings.lists.paths().next().is_none() {
            access_list.replace_lists(AddressLists::default());
        }
        Self::with_access_list(settings, instance, access_list, source_limiter)
    }

    /// The limits of a listener that has moved to another socket, and keeps its address lists.
    pub fn with_access_list(
        settings: &Settings,
        instance: Arc<ConnectionLimit>,
        access_list: Arc<AccessList>,
        source_limiter: &Arc<SourceLimiter>,
    ) -> Arc<Self> {
        let limits = Self {
            instance,
            access_list,
            connections: AtomicU32::new(0),
            connections_max: AtomicU32::new(UNLIMITED),
            addresses: Mutex::default(),
            per_address_max: AtomicU32::new(UNLIMITED),
            sources: ArcSwapOption::empty(),
            has_balancers: AtomicBool::new(false),
            settings: ArcSwap::default(),
            is_filter_refused: AtomicBool::new(false),
        };
        limits.configure(settings, source_limiter);
        Arc::new(limits)
    }

    /// Applies other settings. Existing connections stay; if there was no limit per address before,
    /// they do not count for the new one.
    pub fn configure(&self, settings: &Settings, source_limiter: &Arc<SourceLimiter>) {
        let max = settings.max_connections.unwrap_or(UNLIMITED);
        self.connections_max.store(max, Relaxed);
        let max = settings.max_connections_per_address.unwrap_or(UNLIMITED);
        self.per_address_max.store(max, Relaxed);
        let sources = SourcePolicy::new(settings, source_limiter);
        self.sources.store(sources.map(Arc::new));
        self.settings.store(Arc::new(settings.relay.clone()));
        let ws = settings.relay.ws.as_ref();
        let has_balancers =
            !settings.relay.accept_proxy.is_empty() || ws.is_some_and(|ws| ws.forwarded.is_some());
        self.has_balancers.store(has_balancers, Relaxed);
    }

    /// The lists and bans by address.
    pub const fn access_list(&self) -> &Arc<AccessList> {
        &self.access_list
    }

    /// Whether all clients of this network are refused, and no balancer is in it.
    pub(super) fn refuses_all_of(&self, network: Network) -> bool {
        let has_balancer =
            self.has_balancers.load(Relaxed) && self.settings.load().has_trusted_proxy_in(network);
        !has_balancer && self.access_list.refuses_all_of(network)
    }

    /// Counts a connection that was admitted before, whatever the limits are now. `counts_for`: its
    /// sources at that time.
    pub(crate) fn readmit(
        self: &Arc<Self>,
        client: IpAddr,
        counts_for: &[CountedSource],
    ) -> AdmittedConnection {
        let client = client.to_canonical();
        self.connections.fetch_add(1, Relaxed);
        let mut admitted = AdmittedConnection {
            limits: Arc::clone(self),
            usage: None,
            balancer: None,
            _permit: self.instance.force_acquire(),
        };
        let is_exempt = self.access_list.classify(client) == Ok(AddressAccess::Exempt);
        if !is_exempt && self.per_address_max.load(Relaxed) != UNLIMITED {
            *self.addresses.lock().entry(client).or_insert(0) += 1;
            admitted.usage().address = Some(client);
        }
        if let Some(sources) = &*self.sources.load() {
            let client = Some(client).filter(|_| !is_exempt);
            for held in sources.readmit(client, counts_for) {
                admitted.hold(Some(held));
            }
        }
        admitted
    }

    /// Admits an accepted connection, or returns the limit that it exceeds. The caller checks the
    /// memory.
    pub fn admit(
        self: &Arc<Self>,
        client: IpAddr,
        permit: ConnectionPermit,
    ) -> Result<AdmittedConnection, CloseReason> {
        // Clients behind a balancer are checked when it has sent their addresses.
        let is_balancer =
            self.has_balancers.load(Relaxed) && self.settings.load().is_trusted_proxy(client);
        let access =
            if is_balancer { AddressAccess::Exempt } else { self.access_list.classify(client)? };
        if self.connections.fetch_add(1, Relaxed) >= self.connections_max.load(Relaxed) {
            self.connections.fetch_sub(1, Relaxed);
            return Err(CloseReason::ConnectionLimit);
        }
        let mut admitted = AdmittedConnection {
            limits: Arc::clone(self),
            usage: None,
            balancer: is_balancer.then(|| Box::new(client)),
            _permit: permit,
        };
        if access == AddressAccess::Limited {
            admitted.count(client)?;
        }
        Ok(admitted)
    }
}

impl RecordLimits for ListenerLimits {
    fn count(self: Arc<Self>, client: IpAddr, sources: &[CountedSource]) -> Box<dyn Send> {
        Box::new(self.readmit(client, sources))
    }
}

/// An admitted connection. Dropping it releases its counts in all limits.
#[derive(Debug)]
pub struct AdmittedConnection {
    limits: Arc<ListenerLimits>,
    /// The counts that this connection holds by address, source and name. `None`: nothing is
    /// limited.
    usage: Option<Box<Usage>>,
    /// The peer is this balancer, which has not sent the client's address yet.
    balancer: Option<Box<IpAddr>>,
    _permit: ConnectionPermit,
}

#[derive(Debug, Default)]
struct Usage {
    address: Option<IpAddr>,
    sources: Vec<SourcePermit>,
    /// The connection's claims on the limits per client id and user name. They become permits when
    /// a broker accepts the client.
    claims: Vec<NameClaim>,
}

impl Admission for AdmittedConnection {
    fn count_for(&mut self, client: IpAddr) -> Result<(), CloseReason> {
        let balancer = self.balancer.take();
        match self.limits.access_list.classify(client) {
            Ok(AddressAccess::Exempt) => Ok(()),
            Ok(AddressAccess::Limited) => self.count(client),
            // A balancer that names its own address is running a health check. An automatic ban
            // must not fail that check, or the balancer would send no more clients. Bans by
            // operators still apply.
            Err(CloseReason::Banned)
                if balancer.is_some_and(|own| *own == client)
                    && !self.limits.access_list.is_banned_by_operators(client) =>
            {
                Ok(())
            }
            Err(reason) => Err(reason),
        }
    }

    fn identify(
        &mut self,
        client_id: &[u8],
        username: Option<&[u8]>,
    ) -> Result<(), NameLimitExceeded> {
        let Some(sources) = self.limits.sources.load_full() else {
            return Ok(());
        };
        let claims = sources.identify(client_id, username)?;
        if !claims.is_empty() {
            self.usage().claims = claims;
        }
        Ok(())
    }

    fn try_acquire_permit(&self) -> Option<BoxedPermit> {
        let permit = self.limits.instance.try_acquire()?;
        Some(Box::new(permit))
    }

    fn pass_permit_on(&self) -> BoxedPermit {
        Box::new(self.limits.instance.force_acquire())
    }

    fn admits_to_memory(&self) -> bool {
        self.limits.instance.admits_to_memory()
    }

    fn is_memory_short(&self) -> bool {
        self.limits.instance.is_memory_short()
    }

    fn counts_for(&self) -> Vec<CountedSource> {
        let usage = self.usage.as_ref();
        let held = usage.map_or(&[][..], |usage| &usage.sources);
        held.iter().map(|held| held.counts_for).collect()
    }

    fn confirm_identity(&mut self) -> Result<(), NameLimitExceeded> {
        let claims = self.usage.as_mut().map(|all| std::mem::take(&mut all.claims));
        let Some(claims) = claims.filter(|claims| !claims.is_empty()) else {
            return Ok(());
        };
        if let Some(sources) = self.limits.sources.load_full() {
            for claim in &claims {
                let held = sources.confirm(claim)?;
                self.hold(held);
            }
        }
        Ok(())
    }
}

impl AdmittedConnection {
    fn count(&mut self, client: IpAddr) -> Result<(), CloseReason> {
        let is_counted = self.usage.is_some();
        if is_counted {
            return Ok(());
        }
        let client = client.to_canonical();
        let max = self.limits.per_address_max.load(Relaxed);
        if max != UNLIMITED {
            let mut addresses = self.limits.addresses.lock();
            let count = addresses.entry(client).or_insert(0);
            if *count >= max {
                return Err(CloseReason::AddressLimit);
            }
            *count += 1;
            drop(addresses);
            self.usage().address = Some(client);
        }
        let sources = self.limits.sources.load_full();
        let arrived = sources.map(|all| all.admit_address(client));
        self.hold(arrived.transpose()?.flatten());
        Ok(())
    }

    fn hold(&mut self, held: Option<SourcePermit>) {
        if let Some(held) = held {
            self.usage().sources.push(held);
        }
    }

    fn usage(&mut self) -> &mut Usage {
        self.usage.get_or_insert_default()
    }
}

impl Drop for AdmittedConnection {
    fn drop(&mut self) {
        self.limits.connections.fetch_sub(1, Relaxed);
        let address = self.usage.as_ref().and_then(|usage| usage.address);
        if let Some(client) = address
            && let Entry::Occupied(mut entry) = self.limits.addresses.lock().entry(client)
        {
            *entry.get_mut() -= 1;
            // The table only holds connected addresses, so it cannot outgrow the connection limit.
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::AddressSet;

    fn limits(connections: Option<u32>, per_address: Option<u32>) -> Arc<ListenerLimits> {
        let settings = settings(connections, per_address);
        ListenerLimits::new(&settings, ConnectionLimit::new(10), Arc::default(), &Arc::default())
    }

    fn settings(max_connections: Option<u32>, per_address: Option<u32>) -> Settings {
        Settings {
            max_connections,
            max_connections_per_address: per_address,
            ..Settings::on("127.0.0.1:0".parse().unwrap())
        }
    }

    fn admit(
        limits: &Arc<ListenerLimits>,
        client: &str,
    ) -> Result<AdmittedConnection, CloseReason> {
        let permit = limits.instance.try_acquire().unwrap();
        limits.admit(client.parse().unwrap(), permit)
    }

    #[test]
    fn limits_are_per_listener_and_per_address_and_a_close_frees_capacity() {
        let limits = limits(Some(3), Some(2));
        let first = admit(&limits, "127.0.0.1").unwrap();
        let _second = admit(&limits, "127.0.0.1").unwrap();
        assert_eq!(admit(&limits, "127.0.0.1").unwrap_err(), CloseReason::AddressLimit);
        let _third = admit(&limits, "127.0.0.2").unwrap();
        assert_eq!(admit(&limits, "127.0.0.3").unwrap_err(), CloseReason::ConnectionLimit);
        drop(first);
        let _fourth = admit(&limits, "127.0.0.1").unwrap();
        limits.configure(&settings(Some(2), None), &Arc::default());
        assert_eq!(
            admit(&limits, "127.0.0.4").unwrap_err(),
            CloseReason::ConnectionLimit,
            "three are there of two"
        );
        limits.configure(&settings(None, None), &Arc::default());
        let _fifth = admit(&limits, "127.0.0.1").unwrap();
    }

    #[test]
    fn a_readmitted_connection_may_exceed_the_limits_and_is_counted() {
        let limits = limits(Some(1), Some(1));
        let _first = admit(&limits, "127.0.0.1").unwrap();
        let again = limits.readmit("127.0.0.1".parse().unwrap(), &[]);
        assert_eq!(limits.connections.load(Relaxed), 2);
        assert_eq!(limits.addresses.lock().values().sum::<u32>(), 2);
        drop(again);
        assert_eq!(limits.addresses.lock().values().sum::<u32>(), 1);
    }

    #[test]
    fn a_network_with_a_balancer_in_it_is_never_refused_as_a_whole() {
        let (banned, text) = (Arc::new(BannedAddresses::default()), "10.0.0.0/16");
        banned.set([text.parse().unwrap()].into_iter().collect(), AddressSet::default());
        let mut settings = settings(None, None);
        settings.relay.accept_proxy = vec!["10.0.7.0/24".parse().unwrap()];
        let limits =
            ListenerLimits::new(&settings, ConnectionLimit::new(1), banned, &Arc::default());
        for (network, is_refused) in [
            ("10.0.0.0/16", false),
            ("10.0.7.0/24", false),
            ("10.0.7.7", false),
            ("10.0.6.0/24", true),
            ("10.1.0.0/24", false),
        ] {
            let result = limits.refuses_all_of(network.parse().unwrap());
            assert_eq!(result, is_refused, "{network}");
        }
    }

    #[test]
    fn an_automatic_ban_refuses_the_clients_of_a_balancer_but_not_its_health_checks() {
        let banned = Arc::new(BannedAddresses::default());
        let by_operators = ["10.0.3.0/24".parse().unwrap()].into_iter().collect();
        banned.set(["10.0.0.0/16".parse().unwrap()].into_iter().collect(), by_operators);
        let mut settings = settings(None, None);
        settings.relay.accept_proxy = vec!["10.0.0.0/8".parse().unwrap()];
        let limits =
            ListenerLimits::new(&settings, ConnectionLimit::new(9), banned, &Arc::default());
        let mut check = admit(&limits, "10.0.0.1").unwrap();
        assert_eq!(check.count_for("10.0.0.1".parse().unwrap()), Ok(()));
        let mut ordered = admit(&limits, "10.0.3.1").unwrap();
        let by_an_operator = ordered.count_for("10.0.3.1".parse().unwrap());
        assert_eq!(by_an_operator, Err(CloseReason::Banned));
        let mut proxied = admit(&limits, "10.0.0.1").unwrap();
        let client = "10.0.0.2".parse().unwrap();
        assert_eq!(proxied.count_for(client), Err(CloseReason::Banned));
    }

    #[test]
    fn addresses_that_left_are_forgotten() {
        let limits = limits(None, Some(1));
        for last in 1..=100 {
            drop(admit(&limits, &format!("127.0.0.{last}")).unwrap());
        }
        assert!(limits.addresses.lock().is_empty());
        assert_eq!(limits.connections.load(Relaxed), 0);
    }
}
