//! The admin API's backend: collects what it shows from the rest of the instance.

mod acme;
pub(crate) mod clients;
mod ended;
mod facts;
mod name;
mod past;
mod ports;
pub(crate) mod views;

use super::history::MetricHistory;
use super::{AdminBackend, PendingFiles, PendingSave, WalkingBackend};
use crate::closing::Closer;
use crate::release::{self, VERSION};
use crate::running::active_config::{ConfigDrift, ConfigReceiver, ReloadRequest};
use crate::running::fingerprint::combine;
use crate::running::listeners::{ActiveListener, ActiveListeners};
use crate::running::old_processes::OldProcesses;
use crate::running::orders::file::StoreState;
use crate::running::phase::{InstancePhase, PhaseReceiver};
use crate::running::pool_set::PoolSet;
use crate::running::pools::RunningPool;
use crate::running::tier::Tier;
use crate::running::watched_files::FileWatchHandle;
use crate::running::{bans, member_queries, name_bans, orders};
use clients::LiveClients;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tidegate_api::acme::{AcmeView, RenewalRefusal};
use tidegate_api::bans::{BanChange, BanError, BanOrder, BanView};
use tidegate_api::client_query::{ClientQuery, ClientSelector};
use tidegate_api::clients::ClientsView;
use tidegate_api::closing::{ClosingMemberView, ClosingView, OldProcessView};
use tidegate_api::history::{HistoryQuery, HistoryView};
use tidegate_api::listeners::ListenerView;
use tidegate_api::member_reply::{BanCountReply, NameBanCountReply};
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::PendingResponses;
use tidegate_api::name::{InstanceLevelQuery, InstanceLevelView, NameView};
use tidegate_api::name_bans::{NameBanError, NameBanOrder, NameBanView};
use tidegate_api::orders::{OverrideError, ReloadOrder};
use tidegate_api::views::{
    DrainView, MemberView, MembersView, OutageView, PoolView, ReadinessView, ReloadView, StatusView,
};
use tidegate_brokers::pool::EndpointReport;
use tidegate_gossip::Cluster;
use tidegate_relay::listener::ConnectionLimit;
use tidegate_runtime::log::journal::Event;
use tidegate_runtime::log::{self, LogLevelError, recorder};
use tidegate_runtime::metrics::Metrics;
use tidegate_tier::closing::instances::InstanceObstacle;
use tidegate_tier::closing::level_plan::LevelObstacle;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::members::access_control::{AccessDifferences, AccessDigest};
use tidegate_tier::members::view::{ClusterView, Member, MemberState};
use tidegate_tier::orders::EndpointOrder;
use tidegate_tier::orders::name_bans::BannedName;
use tidegate_tier::orders::resolve::{HostDecision, OrderRequest};
use tidegate_tier::problems::facts::MemberFacts;
use tidegate_tier::sort::SharedSort as _;
use tidegate_wire::network::Network;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use views::{
    ban_view, compared_with, member_view, missing_views, name_ban_view, pool_view, vacancy_view,
};

/// What the API reads and changes. Once it is built, it is only reachable through an
/// [`super::AdminApi`].
pub(crate) struct InstanceBackend {
    pub(crate) name: String,
    pub(crate) active_config: ConfigReceiver,
    pub(crate) started: Instant,
    pub(crate) phase: PhaseReceiver,
    pub(crate) metrics: Metrics,
    pub(crate) pools: PoolSet,
    pub(crate) tier: Tier,
    /// Why orders could not be written to their file, updated after each attempt; `None`: there is
    /// no file.
    pub(crate) store_state: Option<watch::Receiver<StoreState>>,
    pub(crate) listeners: ActiveListeners,
    /// `None`: there is no file to reload.
    pub(crate) reloads: Option<mpsc::Sender<ReloadRequest>>,
    pub(crate) file_differs: ConfigDrift,
    pub(crate) files: FileWatchHandle,
    pub(crate) clients: LiveClients,
    pub(crate) closer: Arc<Closer>,
    pub(crate) connection_limit: Arc<ConnectionLimit>,
    pub(crate) history: Arc<MetricHistory>,
    pub(crate) old_processes: OldProcesses,
    /// The facts that were collected last.
    pub(crate) facts: Mutex<Option<(Instant, MemberFacts)>>,
    pub(crate) access_differences: Mutex<AccessDifferences>,
}

impl InstanceBackend {
    /// The endpoints that are drained in any pool.
    fn drained(&self) -> BTreeSet<EndpointId> {
        self.tier.orders.now().drained_in_any_pool()
    }

    fn old_processes(&self) -> Vec<OldProcessView> {
        self.old_processes.views(&self.name, self.view().as_deref())
    }

    /// Adds what earlier processes have counted, as the metrics do.
    fn continue_totals(&self, pool: &mut PoolView) {
        for endpoint in &mut pool.endpoints {
            let labels =
                format!("_total{{pool=\"{}\",endpoint=\"{}\"", pool.name, endpoint.address);
            let inherited =
                |family| self.metrics.inherited(&format!("tidegate_endpoint_{family}{labels}"));
            endpoint.picks_total += inherited("picks");
            endpoint.failures_total += inherited("connect_failures");
            endpoint.ejections_total += inherited("ejections");
        }
    }

    fn view(&self) -> Option<Arc<ClusterView>> {
        let cluster = self.tier.cluster();
        cluster.map(|cluster| Arc::clone(&cluster.view().borrow()))
    }

    fn describe_cluster(&self) -> String {
        let Some(view) = self.view() else {
            return "off".to_owned();
        };
        let membership = view.alone_since.map_or_else(
            || format!("joined: {} members", view.instances()),
            |since| {
                let alone = Instant::now().into_std().saturating_duration_since(since);
                // This is readable without a token, so it names no addresses. They are in the log.
                let why = view.incompatible.first().map_or_else(
                    || "no other member answers".to_owned(),
                    |(_, obstacle)| format!("another instance is there, but {obstacle}"),
                );
                format!("alone for {} s: {why}", alone.as_secs())
            },
        );
        match view.duplicate {
            Some(_) => format!("{membership}; another instance has this one's name"),
            None => membership,
        }
    }

    /// Uses the current endpoint states, because the task that dates outages may not have seen the
    /// last change.
    fn outages(&self) -> Vec<OutageView> {
        let serves = |report: &EndpointReport| report.view.serves();
        let is_out = |running: &&RunningPool| !running.pool.report().iter().any(serves);
        let pools = self.pools.load();
        let outages = pools.current.iter().filter(is_out);
        outages
            .map(|running| OutageView {
                pool: running.pool.name().to_owned(),
                for_s: running.outage.borrow().map_or(0, |since| since.elapsed().as_secs()),
            })
            .collect()
    }
}

impl AdminBackend for InstanceBackend {
    fn name(&self) -> &str {
        &self.name
    }

    fn status(&self) -> StatusView {
        let totals = self.metrics.listeners.totals();
        // `ready` also returns the phase, whose lock must not be taken twice at the same time.
        let ReadinessView { ready, phase, awaits_certificate, .. } = self.ready();
        let old_processes = self.old_processes();
        StatusView {
            name: self.name.clone(),
            version: VERSION.to_owned(),
            commit: release::commit().to_owned(),
            phase,
            ready,
            awaits_certificate,
            pools: self.pools.load().current.len(),
            outages: self.outages(),
            uptime_s: self.started.elapsed().as_secs(),
            connections: totals.iter().map(|listener| listener.open).sum(),
            connections_limit: self.connection_limit.max(),
            joined: totals.iter().map(|listener| listener.joined).sum(),
            members: self.view().map_or(1, |view| view.instances()),
            config_fingerprint: self.active_config.borrow().fingerprint.clone(),
            config_file_differs: self.file_differs.get(),
            short_of_memory: self.connection_limit.is_memory_short(),
            name_taken: self.view().is_some_and(|view| view.duplicate.is_some()),
            old_process_unreachable: old_processes.iter().any(|old| old.silent),
            old_processes,
            closing: self.closer.jobs(&self.name),
            // The route knows the token of the request.
            may_write: false,
        }
    }

    fn ready(&self) -> ReadinessView {
        let phase = *self.phase.borrow();
        let without: Vec<_> = self.outages().into_iter().map(|out| out.pool).collect();
        let awaits_certificate = self.awaits_certificate() && !self.pools.acme().has_nobody_one();
        ReadinessView {
            awaits_certificate,
            // One working pool is enough to be ready. Without any, this instance could only refuse
            // clients.
            ready: phase == InstancePhase::Ready
                && !awaits_certificate
                && without.len() < self.pools.load().current.len(),
            phase: phase.label().to_owned(),
            pools_without_endpoint: without,
            cluster: self.describe_cluster(),
        }
    }

    fn acme(&self) -> AcmeView {
        self.pools.acme().view()
    }

    fn renew(&self, is_leaked: bool) -> Result<(), RenewalRefusal> {
        self.request_renewal(is_leaked)
    }

    fn holds_wills(&self) -> bool {
        self.closer.goodbyes.holds_wills()
    }

    fn pools(&self) -> Vec<PoolView> {
        let (view, orders) = (self.view(), self.tier.orders.now());
        let pools = self.pools.load();
        let view = |running| pool_view(running, &self.closer, &orders, view.as_deref());
        let mut views: Vec<_> = pools.current.iter().map(view).collect();
        for pool in &mut views {
            self.continue_totals(pool);
        }
        views
    }

    fn members(&self) -> MembersView {
        let view = self.view();
        let pools = self.pools.now();
        let reports = pools.counted().flat_map(|running| running.pool.report());
        let access_control = self.listeners.access_control();
        let listeners = pools.counted().map(|running| running.listeners);
        let own = MemberView {
            id: self.name.clone(),
            address: self.tier.cluster().map(Cluster::addr),
            generation: view.as_ref().map_or(0, |view| view.own_generation).to_string(),
            state: MemberState::Alive.into(),
            record_age_ms: 0,
            version: VERSION.to_owned(),
            commit: release::commit().to_owned(),
            config_fingerprint: self.active_config.borrow().fingerprint.clone(),
            listeners_fingerprint: combine(
                listeners.chain(access_control.map(AccessDigest::fingerprint)),
            ),
            connections: reports.map(|report| u64::from(report.traffic.own)).sum(),
            is_self: true,
            ..MemberView::default()
        };
        let now = Instant::now().into_std();
        let attendance = self.tier.cluster().map(Cluster::attendance).unwrap_or_default();
        let others = view.iter().flat_map(|view| &view.members);
        let others = others.map(|member| {
            let has_other_access_control = access_control
                .zip(member.access_control())
                .is_some_and(|(own, other)| own.differs(other));
            compared_with(&own, member_view(member, &attendance, now), has_other_access_control)
        });
        let mut members: Vec<_> = others.collect();
        let forgotten = view.iter().flat_map(|view| attendance.forgotten(view));
        members.extend(forgotten.map(|vacancy| vacancy_view(vacancy, now)));
        members.push(own);
        members.order_by(|a, b| a.id.cmp(&b.id));
        let awaited = attendance.awaited().map(|address| address.to_string()).collect();
        MembersView { members, missing: missing_views(&attendance, now), awaited }
    }

    fn own_name(&self) -> NameView {
        self.name_view()
    }

    fn listeners(&self) -> Vec<ListenerView> {
        let totals = self.metrics.listeners.totals();
        let listeners = self.listeners.load();
        let mut views: Vec<_> = listeners
            .iter()
            .filter_map(|ActiveListener { settings, addr, .. }| {
                let totals = totals.iter().find(|totals| totals.name == settings.name)?.clone();
                let protocol = serde_json::to_value(settings.protocol).ok()?.as_str()?.to_owned();
                Some(ListenerView {
                    bind: (*addr).into(),
                    protocol,
                    tls: settings.tls.is_some(),
                    max_connections: settings.max_connections,
                    name: totals.name,
                    pool: totals.pool,
                    counts: totals.counts.into(),
                })
            })
            .collect();
        views.order_by(|a, b| a.name.cmp(&b.name));
        views
    }

    fn config(&self) -> serde_json::Value {
        self.active_config.borrow().config.redacted_json()
    }

    fn history(&self, query: HistoryQuery) -> HistoryView {
        self.history.view(&self.name, query)
    }

    fn drains(&self) -> Vec<DrainView> {
        let (view, wall_ms) = (self.tier.orders.now(), self.tier.orders.wall_ms());
        let pools = self.pools.load();
        // An order is stored for each address of its broker, and shown once.
        let is_copy = |drain: &EndpointOrder| {
            let aliases = pools.get(&drain.pool).map(|running| running.pool.dual_stack.aliases());
            let broker = aliases.map_or(drain.endpoint, |aliases| aliases.broker(drain.endpoint));
            let is_original = |other: &EndpointOrder| {
                (other.endpoint, other.action, &other.pool) == (broker, drain.action, &drain.pool)
            };
            broker != drain.endpoint && view.of_endpoints.iter().any(is_original)
        };
        view.of_endpoints
            .iter()
            .filter(|drain| !is_copy(drain))
            .map(|drain| {
                let has = |running: &RunningPool| {
                    let snapshot = Arc::clone(&running.pool.snapshot().borrow());
                    let aliases = running.pool.dual_stack.aliases();
                    let broker = aliases.broker(drain.endpoint);
                    snapshot.endpoints.iter().any(|view| view.id() == broker)
                        || aliases.unused().contains(&broker)
                };
                let until_ms = drain.word.until_ms;
                DrainView {
                    order: drain.action.to_string(),
                    pool: drain.pool.clone(),
                    endpoint: drain.endpoint.into(),
                    by_name: drain.name().is_some(),
                    name: pools
                        .get(&drain.pool)
                        .and_then(|running| drain.name_in(&running.pool.snapshot().borrow())),
                    by: drain.word.by.clone(),
                    age_s: wall_ms.saturating_sub(drain.word.stamp_ms) / 1000,
                    left_s: until_ms.map(|until_ms| until_ms.saturating_sub(wall_ms) / 1000),
                    reason: drain.word.reason.clone(),
                    known: pools.get(&drain.pool).is_some_and(has),
                }
            })
            .collect()
    }

    fn bans(&self) -> Vec<BanView> {
        let (view, wall_ms) = (self.tier.orders.now(), self.tier.orders.wall_ms());
        let bans = view.bans.iter();
        bans.map(|ban| ban_view(ban, self.listeners.exempting(ban.network), wall_ms)).collect()
    }

    fn ban(&self, order: &BanOrder) -> Result<BanChange, BanError> {
        bans::order(&self.tier.orders, order)
    }

    fn name_bans(&self) -> Vec<NameBanView> {
        let wall_ms = self.tier.orders.wall_ms();
        self.tier.orders.now().name_bans.iter().map(|ban| name_ban_view(ban, wall_ms)).collect()
    }

    fn ban_name(&self, order: &NameBanOrder) -> Result<(), NameBanError> {
        name_bans::order(&self.tier.orders, order)
    }

    fn save_result(&self) -> PendingSave {
        /// A request does not wait longer than this for a disk that hangs.
        const TIMEOUT: Duration = Duration::from_secs(1);
        let mut store_state = self.store_state.clone();
        // Only the next attempt to write the file includes this order.
        if let Some(store_state) = &mut store_state {
            store_state.borrow_and_update();
        }
        Box::pin(async move {
            let mut store_state = store_state?;
            tokio::time::timeout(TIMEOUT, store_state.changed()).await.ok();
            store_state.borrow().error.clone()
        })
    }

    fn resolve(&self, order: &OrderRequest<'_>) -> Result<HostDecision, OverrideError> {
        orders::resolve(&self.tier.orders, &self.pools, order)
    }

    fn order(&self, order: &OrderRequest<'_>) -> Result<HostDecision, OverrideError> {
        orders::write(&self.tier.orders, &self.pools, order)
    }

    fn level_instances(
        &self,
        query: InstanceLevelQuery,
    ) -> Result<InstanceLevelView, InstanceObstacle> {
        self.start_levelling(query)
    }

    fn closing(&self) -> ClosingView {
        let sessions = self.closer.sessions(&self.name, &self.drained());
        let jobs = self.closer.jobs(&self.name);
        let port_shortages = ports::shortages(&self.name, &self.pools.load(), &jobs);
        let (old_processes, working_old_processes) =
            self.old_processes().into_iter().partition(|old| old.apart || old.silent);
        ClosingView {
            jobs,
            sessions,
            port_shortages,
            old_processes,
            working_old_processes,
            ..ClosingView::default()
        }
    }

    fn catch_up(&self, with_traffic: bool) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(self.old_processes.keepers.ask(with_traffic))
    }

    fn retire(&self, rate: Option<u32>) -> usize {
        let connections = self.old_processes.retire(rate, self.view().as_deref());
        usize::try_from(connections).unwrap_or(usize::MAX)
    }

    fn closing_members(&self) -> Vec<ClosingMemberView> {
        self.closer.members(&self.name, &self.drained())
    }

    fn query_members(&self, request: &MemberRequest) -> PendingResponses {
        member_queries::query(self.tier.cluster(), request)
    }

    fn query_members_since(
        &self,
        request: &MemberRequest,
        begun: std::time::Instant,
    ) -> PendingResponses {
        member_queries::query_some(self.tier.cluster(), request, Some(begun), |_| true)
    }

    fn query_member(&self, name: &str, request: &MemberRequest) -> PendingResponses {
        member_queries::query_some(self.tier.cluster(), request, None, |member| member == name)
    }

    fn events(&self, after: u64, limit: usize) -> Vec<Event> {
        recorder::after(after, limit)
    }

    fn set_log(&self, level: &str, module: Option<&str>) -> Result<(), LogLevelError> {
        log::set_level(level, module)
    }

    fn has_access_control(&self) -> bool {
        let view = self.view();
        let others =
            view.iter().flat_map(|view| view.counting()).filter_map(Member::access_control);
        others.chain(self.listeners.access_control()).any(AccessDigest::is_any)
    }

    fn load_files(&self) -> PendingFiles {
        Box::pin(self.files.clone().load())
    }

    fn reload(&self, order: ReloadOrder) -> Option<oneshot::Receiver<ReloadView>> {
        let (reply, view) = oneshot::channel();
        let request = ReloadRequest { order, reply };
        self.reloads.as_ref()?.try_send(request).ok()?;
        Some(view)
    }
}

impl WalkingBackend for InstanceBackend {
    fn facts(&self) -> MemberFacts {
        /// How long the facts are cached, so that ten open pages cost as much as one.
        const CACHE_TTL: Duration = Duration::from_secs(1);
        let mut last = self.facts.lock();
        match &*last {
            Some((at, facts)) if at.elapsed() < CACHE_TTL => facts.clone(),
            _ => {
                let facts = self.collect_facts();
                *last = Some((Instant::now(), facts.clone()));
                facts
            }
        }
    }

    fn fresh_facts(&self) -> MemberFacts {
        // This runs every few seconds, also when no operator asks.
        self.clients.forget_unused_readings();
        self.collect_facts()
    }

    fn metrics(&self) -> String {
        self.metrics.encode()
    }

    fn count_banned(&self, network: Network) -> BanCountReply {
        BanCountReply {
            connections: self.closer.count_banned(network),
            exempt_on: self.listeners.exempting(network),
        }
    }

    fn count_name_banned(&self, name: &BannedName) -> NameBanCountReply {
        let blind_spots = name_bans::blind_spots(&self.listeners, name.field());
        NameBanCountReply { blind_spots, ..self.closer.count_name_banned(name) }
    }

    fn prepare_rates(&self) -> Duration {
        self.clients.prepare_rates()
    }

    fn clients(&self, query: &ClientQuery) -> ClientsView {
        let mut found = self.clients.find(query);
        let bans = Arc::clone(&self.tier.orders.now().bans);
        for refusal in &mut found.refused {
            let mut bans = bans.iter();
            let ban = bans.find(|ban| {
                refusal.address.known().is_some_and(|address| ban.network.contains(address))
            });
            refusal.ban = ban.map(|ban| ban.network.to_string());
        }
        found
    }

    fn kick(&self, selector: &ClientSelector, rate: Option<u32>) -> usize {
        self.closer.kick(selector, rate, Instant::now().into_std())
    }

    fn empty(&self, endpoint: EndpointId, pool: Option<&str>, rate: Option<u32>) -> usize {
        self.closer.empty(endpoint, pool, rate)
    }

    fn level(&self, pool: &str, rate: Option<u32>) -> Result<usize, LevelObstacle> {
        self.closer.level(pool, rate)
    }

    fn reassign(&self, pool: &str, rate: Option<u32>, is_dry_run: bool) -> usize {
        self.closer.reassign(pool, rate, is_dry_run)
    }
}
