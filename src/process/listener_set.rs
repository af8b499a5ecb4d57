//! The listeners of the instance, across reloads.
//!
//! A socket belongs to its address: while a listener keeps its address, clients in the socket's
//! queue are kept, even if the listener's name changes. Reading order: [`prepare`], which may fail
//! and changes nothing, then [`ListenerSet::commit`], which does not fail.
//!
//! The sockets of a listener that awaits the certificate of `[acme]` are bound but do not listen,
//! so its clients are refused and try another instance. Some give up for good after a failed
//! handshake.

use super::handover::{InheritedSockets, OutgoingSockets, SocketRole};
use super::systemd::fd_store::FdStore;
use crate::config::{Config, Environment as _, PARSED_CRLS, System, files};
use crate::running::acme_exchange::ServedCertificate;
use crate::running::contexts::{ContextDependencies, tenants_by_pool};
use crate::running::listeners::{ActiveListener, ActiveListeners};
use crate::running::pool_set::PoolSet;
use arc_swap::ArcSwap;
use socket2::SockRef;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use tidegate_relay::goodbye::Goodbyes;
use tidegate_relay::listener::{
    self, AccessList, AddressLists, BannedAddresses, BindError, ConnectionLimit, Contexts,
    ListCollector, ListError, ListenerLimits, Settings, Workers,
};
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::{AbuseTracker, ListenerContext, MigratedConnection};
use tidegate_runtime::metrics::{LiveCollector, Metrics};
use tidegate_tls::{self as tls, CertificateError, Store};
use tokio_util::sync::CancellationToken;

/// Why a listener cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ListenerError {
    /// The listener's address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The listener's TLS files cannot be used.
    #[error("listener {listener}: tls")]
    Certificate {
        /// The listener's name.
        listener: String,
        /// The errors in the files.
        source: CertificateError,
    },
    /// The listener's address lists cannot be used.
    #[error("listener {listener}")]
    List {
        /// The listener's name.
        listener: String,
        /// The error in the lists.
        source: ListError,
    },
}

/// A listener after all steps that can fail.
struct PreparedListener {
    settings: Settings,
    /// New sockets; `None`: the listener at `kept` keeps its sockets.
    bound: Option<Vec<Arc<TcpListener>>>,
    /// Index among the currently accepting listeners.
    kept: Option<usize>,
    /// The address lists of its former socket, if the listener has moved.
    moved_lists: Option<Arc<AccessList>>,
    identity: Option<PreparedTls>,
    /// Empty if the files are known already.
    lists: AddressLists,
}

enum PreparedTls {
    Fresh(Arc<Store>),
    Renewed(Arc<Store>, Box<tls::PreparedIdentity>),
}

pub(crate) struct PreparedListeners(Vec<PreparedListener>);

/// Binds new addresses and reads all TLS files and address lists. Blocks.
///
/// # Errors
/// All errors. In this case nothing has changed.
pub(crate) fn prepare(
    before: &[ActiveListener],
    config: &Config,
    workers: usize,
    inherited: &mut InheritedSockets,
) -> Result<PreparedListeners, Vec<ListenerError>> {
    if config.uses_tls() {
        tls::seed_random_numbers();
    }
    let (mut prepared, mut errors) = (Vec::new(), Vec::new());
    let mut is_free = vec![true; before.len()];
    for settings in &config.listeners {
        let kept = before.iter().zip(&is_free).position(|(open, is_free)| {
            let same_name = open.settings.name == settings.name;
            // With port 0, several listeners may have the same address in the configuration.
            let is_same_socket =
                open.settings.bind == settings.bind && (settings.bind.port() != 0 || same_name);
            *is_free && is_same_socket
        });
        if let Some(kept) = kept {
            is_free[kept] = false;
        }
        // A listener that has moved is known by its name, unless another one has got its sockets.
        let moved = || {
            before.iter().find(|open| {
                open.settings.name == settings.name
                    && config.listeners.iter().all(|other| other.bind != open.settings.bind)
            })
        };
        let former = kept.map(|kept| &before[kept]).or_else(moved);
        let moved_lists = former.filter(|_| kept.is_none()).map(|one| Arc::clone(&one.access_list));
        let identity = identity(former, settings).unwrap_or_else(|error| {
            errors.push(error);
            None
        });
        let lists = known_lists(before, settings).map_or_else(
            || settings.lists.read(|path| System.read_long(path)),
            |_| Ok(AddressLists::default()),
        );
        let lists = lists.unwrap_or_else(|source| {
            let listener = settings.name.clone();
            errors.push(ListenerError::List { listener, source });
            AddressLists::default()
        });
        let bound = if kept.is_some() {
            None
        } else {
            match bind(before, settings, workers, inherited) {
                Ok(sockets) => Some(sockets),
                Err(error) => {
                    errors.push(error.into());
                    continue;
                }
            }
        };
        prepared.push(PreparedListener {
            settings: settings.clone(),
            bound,
            kept,
            moved_lists,
            identity,
            lists,
        });
    }
    if errors.is_empty() { Ok(PreparedListeners(prepared)) } else { Err(errors) }
}

/// The lists in force, if a listener has the same files. Those may be incomplete because they are
/// being written, so only the watch reads them again.
fn known_lists(before: &[ActiveListener], settings: &Settings) -> Option<AddressLists> {
    let known = before.iter().find(|open| open.settings.lists == settings.lists)?;
    Some(AddressLists::clone(&known.access_list.lists()))
}

/// New sockets, or those inherited from the old process.
fn bind(
    before: &[ActiveListener],
    settings: &Settings,
    workers: usize,
    inherited: &mut InheritedSockets,
) -> Result<Vec<Arc<TcpListener>>, BindError> {
    let failed =
        |source| BindError { listener: settings.name.clone(), addr: settings.bind, source };
    let sockets = inherited.listener(settings).map_err(failed)?;
    if !sockets.is_empty() {
        return Ok(sockets);
    }
    let shares_own_port = inherited.has_port(settings.bind)
        || before.iter().any(|open| listener::share_port(open.addr, settings.bind));
    let sockets = listener::bind_all(settings, workers, shares_own_port)?;
    Ok(sockets.into_iter().map(Arc::new).collect())
}

/// The TLS identity. A listener that keeps its name keeps its session tickets.
fn identity(
    former: Option<&ActiveListener>,
    settings: &Settings,
) -> Result<Option<PreparedTls>, ListenerError> {
    let Some(tls) = &settings.tls else {
        return Ok(None);
    };
    let files = files(&System);
    let identity = match former.and_then(|former| former.store.as_ref()) {
        Some(store) if store.name() == settings.name => store
            .prepare(tls, &files)
            .map(|prepared| PreparedTls::Renewed(Arc::clone(store), Box::new(prepared))),
        former => match former {
            Some(former) => former.renamed(&settings.name, tls, &files),
            None => Store::load(&settings.name, tls, &files),
        }
        .map(|store| PreparedTls::Fresh(Arc::new(store))),
    };
    identity
        .map(Some)
        .map_err(|source| ListenerError::Certificate { listener: settings.name.clone(), source })
}

impl PreparedTls {
    fn commit(self) -> Arc<Store> {
        let store = match self {
            Self::Fresh(store) => store,
            Self::Renewed(store, prepared) => {
                store.commit(*prepared);
                store
            }
        };
        if !store.awaits_certificate() {
            log_certificates(&store.contents());
        }
        store
    }
}

/// Logs how much was read, so that a missing part of a chain or bundle is noticed.
pub(crate) fn log_certificates(contents: &tls::IdentitySummary) {
    tracing::info!(
        listener = contents.listener,
        certificates = contents.certificates,
        client_cas = contents.client_cas,
        keys = contents.keys,
        revoked = contents.revoked,
        name = contents.name,
        valid_until = contents.valid_until,
        "certificates read"
    );
}

impl PreparedListeners {
    /// The name of a listener with `acme` that has inherited sockets at which clients are served.
    pub(crate) fn inheriting_with_acme(&self) -> Option<&str> {
        let mut with_acme = self.0.iter().filter(|listener| listener.settings.has_acme());
        let found =
            with_acme.find(|listener| listener.bound.iter().flatten().any(|it| is_listening(it)));
        found.map(|listener| listener.settings.name.as_str())
    }

    pub(crate) fn addrs(&self, before: &[ActiveListener]) -> Vec<SocketAddr> {
        let addr = |prepared: &PreparedListener| match (&prepared.bound, prepared.kept) {
            (Some(sockets), _) => address(sockets, &prepared.settings),
            (None, kept) => kept.map_or(prepared.settings.bind, |kept| before[kept].addr),
        };
        self.0.iter().map(addr).collect()
    }
}

fn is_listening(socket: &TcpListener) -> bool {
    SockRef::from(socket).is_listener().unwrap_or(true)
}

fn address(sockets: &[Arc<TcpListener>], settings: &Settings) -> SocketAddr {
    let bound = sockets.first().and_then(|socket| socket.local_addr().ok());
    bound.unwrap_or(settings.bind)
}

pub(crate) struct ListenerSet {
    pub(crate) workers: Workers,
    /// Those of the workers, and last that of the records.
    pub(crate) worker_slots: Vec<WorkerSlot>,
    pub(crate) goodbyes: Arc<Goodbyes>,
    pub(crate) metrics: Metrics,
    pub(crate) connection_limit: Arc<ConnectionLimit>,
    pub(crate) stop_accepting: CancellationToken,
    pub(crate) active: ActiveListeners,
    /// The latest certificate of `[acme]`.
    pub(crate) certificate: Option<ServedCertificate>,
    open: Vec<OpenListener>,
    banned: Arc<BannedAddresses>,
    abuse_tracker: Arc<AbuseTracker>,
    store: FdStore,
}

struct OpenListener {
    sockets: Vec<Arc<TcpListener>>,
    limits: Arc<ListenerLimits>,
    contexts: Contexts,
    /// Ends the accept loops. `None`: the listener awaits its certificate, and has none.
    stop: Option<CancellationToken>,
}

impl ListenerSet {
    pub(crate) fn new(
        (workers, records): (Workers, WorkerSlot),
        goodbyes: Arc<Goodbyes>,
        metrics: Metrics,
        connection_limit: Arc<ConnectionLimit>,
        stop_accepting: CancellationToken,
        store: FdStore,
    ) -> Self {
        let active = ActiveListeners::default();
        let accepting = Arc::clone(&active);
        metrics.collector(Box::new(LiveCollector(move || {
            let listeners = accepting.load();
            let access_list =
                |open: &ActiveListener| (open.settings.name.clone(), Arc::clone(&open.access_list));
            ListCollector(listeners.iter().map(access_list).collect())
        })));
        Self {
            worker_slots: workers.slots.iter().cloned().chain([records]).collect(),
            workers,
            goodbyes,
            metrics,
            connection_limit,
            stop_accepting,
            active,
            certificate: None,
            open: Vec::new(),
            banned: Arc::default(),
            abuse_tracker: Arc::default(),
            store,
        }
    }

    /// Makes exactly these listeners accept. New ones start first. Removed ones still serve the
    /// connections in the kernel's queue.
    pub(crate) fn commit(
        &mut self,
        mut prepared: PreparedListeners,
        config: &Config,
        pools: &PoolSet,
    ) {
        let violations = config.bans.as_ref().map(|bans| bans.violations.clone());
        self.abuse_tracker.configure(violations);
        self.goodbyes.configure(config.goodbye.clone());
        let before = self.active.load_full();
        // For all listeners first, because two of them may swap their files.
        for listener in &mut prepared.0 {
            if let Some(lists) = known_lists(&before, &listener.settings) {
                listener.lists = lists;
            }
        }
        let mut open: Vec<_> = self.open.drain(..).map(Some).collect();
        let mut active = Vec::with_capacity(prepared.0.len());
        let pools = pools.now();
        // For all listeners first, because one may lead to the pool of another one's tenant.
        let identities = prepared.0.iter_mut().map(|listener| listener.identity.take());
        let stores: Vec<_> = identities.map(|identity| identity.map(PreparedTls::commit)).collect();
        let tenants = tenants_by_pool(config, &stores.iter().flatten().collect::<Vec<_>>());
        for (prepared, store) in prepared.0.into_iter().zip(stores) {
            let settings = prepared.settings;
            let shared = ContextDependencies {
                worker_slots: &self.worker_slots,
                metrics: &self.metrics,
                abuse_tracker: &self.abuse_tracker,
                goodbyes: &self.goodbyes,
                config,
                pools: &pools,
                tenants: &tenants,
            };
            let contexts = shared.contexts(&settings, store.as_ref());
            let kept = prepared.kept.and_then(|kept| Some((kept, open[kept].take()?)));
            let (addr, open_listener) = if let Some((kept, mut open)) = kept {
                if store.as_ref().is_some_and(|store| store.awaits_certificate()) {
                    open.await_certificate();
                }
                open.change(contexts, &before[kept].settings, &settings);
                (before[kept].addr, open)
            } else {
                let sockets = prepared.bound.unwrap_or_default();
                let addr = address(&sockets, &settings);
                (addr, self.open_listener(sockets, contexts, &settings, prepared.moved_lists))
            };
            let access_list = Arc::clone(open_listener.limits.access_list());
            access_list.replace_lists(prepared.lists);
            self.open.push(open_listener);
            active.push(ActiveListener { settings, addr, store, access_list });
        }
        let names: Vec<_> = active.iter().map(|active| active.settings.name.as_str()).collect();
        // At the start, the others are those of an old process, whose connections are yet to come.
        if !before.is_empty() {
            self.metrics.listeners.retain(&names);
        }
        self.metrics.rules.retain(|[listener, rule, pool]| {
            let mut settings = active.iter().map(|active| &active.settings);
            settings.any(|settings| settings.name == *listener && settings.has_rule(rule, pool))
        });
        self.active.replace(active);
        self.serve_certificate();
        for (gone, active) in open.into_iter().zip(before.iter()) {
            if let Some(gone) = gone {
                tracing::info!(listener = %active.settings.name, addr = %active.addr, "listener closed");
                gone.stop_accepting();
            }
        }
        PARSED_CRLS.forget_unused();
    }

    /// Gives [`Self::certificate`] to the listeners that it is for, and starts each listener that
    /// awaits none.
    pub(crate) fn serve_certificate(&mut self) {
        let active = self.active.load_full();
        for (open, ActiveListener { settings, addr, store, .. }) in
            self.open.iter_mut().zip(active.iter())
        {
            if let (Some(store), Some(served)) = (store, &self.certificate)
                && store.install(&served.subject, &served.certificate)
            {
                log_certificates(&store.contents());
            }
            if open.stop.is_some() || store.as_ref().is_some_and(|it| it.awaits_certificate()) {
                continue;
            }
            let listener = &settings.name;
            let mut sockets = open.sockets.iter();
            if let Err(error) = sockets.try_for_each(|socket| listener::listen(socket, settings)) {
                tracing::error!(%listener, %addr, %error, "cannot listen; free the port, and reload");
                continue;
            }
            tracing::info!(%listener, %addr, workers = self.workers.slots.len(), "listening");
            open.accept(&self.workers, &self.stop_accepting);
        }
    }

    /// The slot of the records.
    pub(crate) fn records(&self) -> &WorkerSlot {
        &self.worker_slots[self.workers.slots.len()]
    }

    /// Where the records of the listener with this index in [`Self::active`] belong.
    pub(crate) fn record_place(&self, index: usize) -> (Arc<ListenerContext>, Arc<ListenerLimits>) {
        let OpenListener { limits, contexts, .. } = &self.open[index];
        let context = Arc::clone(&contexts.load()[self.workers.slots.len()]);
        (context, Arc::clone(limits))
    }

    pub(crate) const fn banned(&self) -> &Arc<BannedAddresses> {
        &self.banned
    }

    pub(crate) const fn abuse_tracker(&self) -> &Arc<AbuseTracker> {
        &self.abuse_tracker
    }

    /// Has systemd keep the sockets, so that clients wait for the next process if this one crashes.
    /// Call this only after the old process has stopped accepting, because it removes all other
    /// sockets from systemd.
    pub(crate) fn store_in_systemd(&mut self) {
        let active = self.active.load();
        let open = self.open.iter().zip(active.iter()).filter(|(open, _)| open.stop.is_some());
        let sockets = open.map(|(open, active)| (active.addr, &open.sockets[..]));
        self.store.keep(sockets);
    }

    pub(crate) fn copy_sockets_to(&self, outgoing: &mut OutgoingSockets) -> io::Result<()> {
        for (open, active) in self.open.iter().zip(self.active.load().iter()) {
            // A new process that fails may have made a socket listen, which nobody would serve.
            for socket in open.sockets.iter().filter(|socket| is_listening(socket)) {
                outgoing.add(SocketRole::Listener, active.settings.bind, socket)?;
            }
        }
        Ok(())
    }

    /// Stops accepting until [`Self::resume`].
    pub(crate) fn pause(&self) {
        for open in &self.open {
            open.stop_accepting();
        }
    }

    pub(crate) async fn stopped(&self) {
        self.stop_accepting.cancelled().await;
    }

    pub(crate) fn resume(&mut self) {
        for open in self.open.iter_mut().filter(|open| open.stop.is_some()) {
            open.copy_sockets();
            open.accept(&self.workers, &self.stop_accepting);
        }
    }

    /// For connections that already have a broker, from this process or the old one.
    pub(crate) fn adopter(&self) -> Adopter {
        let active = self.active.load();
        let names = active.iter().map(|active| active.settings.name.clone());
        let listeners = names.zip(&self.open).map(|(name, open)| {
            let (limits, contexts) = (Arc::clone(&open.limits), Arc::clone(&open.contexts));
            (name, limits, contexts)
        });
        Adopter { workers: self.workers.clone(), listeners: listeners.collect() }
    }

    /// Closes all sockets for good, so that new clients are refused and connect elsewhere.
    pub(crate) fn close_permanently(&mut self) {
        self.store.keep(std::iter::empty());
        self.close();
    }

    /// Closes this process's copies of the sockets after a takeover.
    pub(crate) fn close(&mut self) {
        self.open.clear();
    }

    fn open_listener(
        &self,
        sockets: Vec<Arc<TcpListener>>,
        contexts: Vec<Arc<ListenerContext>>,
        settings: &Settings,
        moved_lists: Option<Arc<AccessList>>,
    ) -> OpenListener {
        let instance = Arc::clone(&self.connection_limit);
        let limiter = contexts[0].pool.source_limiter();
        let limits = match moved_lists {
            Some(lists) => ListenerLimits::with_access_list(settings, instance, lists, limiter),
            None => ListenerLimits::new(settings, instance, Arc::clone(&self.banned), limiter),
        };
        let contexts = Arc::new(ArcSwap::from_pointee(contexts));
        OpenListener { sockets, limits, contexts, stop: None }
    }
}

/// Passes connections that already have a broker to the workers.
#[derive(Clone, Debug)]
pub(crate) struct Adopter {
    workers: Workers,
    listeners: Vec<(String, Arc<ListenerLimits>, Contexts)>,
}

impl Adopter {
    pub(crate) fn has(&self, listener: &str) -> bool {
        self.listeners.iter().any(|(name, ..)| name == listener)
    }

    /// Passes the connection to a worker, if [`Self::has`] is true for its listener.
    pub(crate) fn adopt(&self, migrated: MigratedConnection) {
        let mut listeners = self.listeners.iter();
        let listener = listeners.find(|(name, ..)| *name == migrated.state.listener);
        if let Some((_, limits, contexts)) = listener {
            self.workers.adopt(limits, contexts, migrated);
        }
    }
}

impl OpenListener {
    fn accept(&mut self, workers: &Workers, parent: &CancellationToken) {
        let stop = self.stop.insert(parent.child_token());
        workers.listen(&self.sockets, &self.limits, &self.contexts, stop);
    }

    fn stop_accepting(&self) {
        if let Some(stop) = &self.stop {
            stop.cancel();
        }
    }

    /// Accept loops that are still ending use the old descriptors, and epoll accepts each
    /// descriptor only once.
    fn copy_sockets(&mut self) {
        for socket in &mut self.sockets {
            if let Ok(copy) = socket.try_clone() {
                *socket = Arc::new(copy);
            }
        }
    }

    /// For a listener that has had no TLS. Its sockets go on listening, so new clients wait in the
    /// kernel's queue. Those that are there already get the former settings.
    fn await_certificate(&mut self) {
        if let Some(stop) = self.stop.take() {
            stop.cancel();
            self.copy_sockets();
            self.contexts = Arc::new(ArcSwap::new(self.contexts.load_full()));
        }
    }

    fn change(&self, contexts: Vec<Arc<ListenerContext>>, before: &Settings, settings: &Settings) {
        self.limits.configure(settings, contexts[0].pool.source_limiter());
        self.contexts.store(Arc::new(contexts));
        // Setting the same options again does no harm, and a list of them could miss one.
        if before == settings || self.stop.is_none() {
            return;
        }
        for socket in &self.sockets {
            if let Err(error) = listener::listen(socket, settings) {
                let listener = &settings.name;
                tracing::warn!(%listener, %error, "cannot apply backlog, tcp_keepalive or socket_buffer to the open socket");
            }
        }
    }
}
