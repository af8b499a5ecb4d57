//! The listeners that accept clients now, and removed ones that still have clients. Their sockets
//! are in `process::listener_set`, because they pass from process to process.
//!
//! The clients of a moved or renamed listener follow its new settings. A removed listener gets no
//! more reloads: it keeps its `on_revoked`, the names of its revocation lists, and the entries of
//! its `allow_file`.

use arc_swap::{ArcSwap, Guard};
use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Instant;
use tidegate_relay::listener::{AccessList, Settings};
use tidegate_runtime::clock::now;
use tidegate_tier::members::access_control::{AccessDigest, ListenerAccessControl};
use tidegate_tls::{ClientSettings, ServerSettings, Store};
use tidegate_wire::network::Network;
use tokio::sync::watch;

#[derive(Clone, Debug)]
pub(crate) struct ActiveListener {
    pub(crate) settings: Settings,
    /// The actual address, for port 0 in the configuration.
    pub(crate) addr: SocketAddr,
    pub(crate) store: Option<Arc<Store>>,
    /// Stays with the listener when it is renamed or moved, so all its connections hold this one.
    pub(crate) access_list: Arc<AccessList>,
}

impl ActiveListener {
    /// Keeps bans and revocation working for the clients of this listener after a reload. `None`:
    /// an `active` listener goes on in its place. `before`: the listeners until now.
    fn retire(&self, before: &[Self], active: &[Self]) -> Option<RemovedListener> {
        let name = &self.settings.name;
        let next = active.iter().find(|other| Arc::ptr_eq(&other.access_list, &self.access_list));
        let namesake = active.iter().find(|other| other.settings.name == *name);
        let mut tls = None;
        if let (Some(store), Some(settings)) = (&self.store, &self.settings.tls) {
            match self.heir(store, [namesake, next], before) {
                Some(heir) if !Arc::ptr_eq(heir, store) => store.pass_on(Arc::clone(heir)),
                None if settings.clients.closes_revoked() => {
                    tls = Some((Arc::downgrade(store), Arc::new(settings.clone())));
                }
                _ => {}
            }
        }
        let goes_on = tls.is_none() && next.is_some_and(|next| next.settings.name == *name);
        let access_list = Arc::downgrade(&self.access_list);
        (!goes_on).then(|| RemovedListener {
            name: name.clone(),
            at: now(),
            access_list,
            allow_file: self.settings.lists.allow.clone(),
            store: self.store.as_ref().map(Arc::downgrade).unwrap_or_default(),
            tls,
        })
    }

    /// The store whose revocation lists apply to the connections of `store` from now on. A listener
    /// that only takes over the name or the port may have other clients, and lists that ignore
    /// ours.
    fn heir<'a>(
        &self,
        store: &Arc<Store>,
        candidates: [Option<&'a Self>; 2],
        before: &[Self],
    ) -> Option<&'a Arc<Store>> {
        let ranked = candidates.into_iter().flatten().filter_map(|other| {
            let other_store = other.store.as_ref()?;
            let name = &other.settings.name;
            let was_another = *name != self.settings.name
                && before.iter().any(|former| former.settings.name == *name);
            let rank = [
                Arc::ptr_eq(other_store, store),
                other.client_settings() == self.client_settings(),
                !was_another && other_store.shares_client_ca_with(store),
            ];
            rank.contains(&true).then_some((rank, other_store))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, store)| store)
    }

    fn client_settings(&self) -> Option<&ClientSettings> {
        self.settings.tls.as_ref().map(|tls| &tls.clients)
    }

    fn access_control(&self) -> ListenerAccessControl {
        ListenerAccessControl {
            certificates: self.store.as_ref().and_then(|store| store.client_digest()),
            has_allow_file: self.settings.lists.allow.is_some(),
            has_deny_file: self.settings.lists.deny.is_some(),
            has_only_file: self.settings.lists.only.is_some(),
        }
    }
}

/// A listener that a reload has removed or renamed. Its clients stay connected, and keep its parts
/// alive.
#[derive(Clone, Debug)]
pub(crate) struct RemovedListener {
    pub(crate) name: String,
    pub(crate) at: Instant,
    pub(crate) access_list: Weak<AccessList>,
    pub(crate) allow_file: Option<PathBuf>,
    /// The store of its connections.
    pub(crate) store: Weak<Store>,
    /// Set if the listener's own revocation lists still close its clients.
    pub(crate) tls: Option<(Weak<Store>, Arc<ServerSettings>)>,
}

impl RemovedListener {
    /// The store may also have the clients of earlier listeners, which were passed on to it.
    fn has_clients(&self) -> bool {
        self.access_list.strong_count() > 0
            || self.tls.as_ref().is_some_and(|(store, _)| store.strong_count() > 0)
    }
}

/// The address lists for the connections that were accepted under a listener's name.
pub(crate) struct NamedAccessList {
    pub(crate) listener: String,
    /// When the listener gave up this name, which another one may have now.
    pub(crate) until: Option<Instant>,
    pub(crate) list: Arc<AccessList>,
}

/// The listeners of an instance, for the admin API, the closer and reloads.
#[derive(Debug, Default)]
pub(crate) struct ListenerTable {
    active: ArcSwap<Vec<ActiveListener>>,
    /// The latest comes last.
    removed: ArcSwap<Vec<RemovedListener>>,
    access_control: watch::Sender<Option<AccessDigest>>,
}

pub(crate) type ActiveListeners = Arc<ListenerTable>;

impl ListenerTable {
    /// The accepting listeners, for a short look.
    pub(crate) fn load(&self) -> Guard<Arc<Vec<ActiveListener>>> {
        self.active.load()
    }

    pub(crate) fn load_full(&self) -> Arc<Vec<ActiveListener>> {
        self.active.load_full()
    }

    /// Makes these the accepting listeners.
    pub(crate) fn replace(&self, active: Vec<ActiveListener>) {
        let mut removed = Vec::clone(&self.removed.load());
        removed.retain(RemovedListener::has_clients);
        let before = self.load_full();
        removed.extend(before.iter().filter_map(|former| former.retire(&before, &active)));
        self.removed.store(Arc::new(removed));
        self.active.store(Arc::new(active));
        self.announce_change();
    }

    /// The removed listeners that still have clients, the latest last.
    pub(crate) fn removed(&self) -> Vec<RemovedListener> {
        self.removed.load().iter().filter(|one| one.has_clients()).cloned().collect()
    }

    /// Adds a listener that only an old process has had.
    pub(crate) fn add_removed(&self, listener: RemovedListener) {
        self.removed.store(Arc::new([self.removed(), vec![listener]].concat()));
    }

    /// Call this when a listener has loaded a changed file.
    pub(crate) fn announce_change(&self) {
        let active = self.load();
        let access_control = active
            .iter()
            .map(|listener| (listener.settings.bind.port(), listener.access_control()));
        self.access_control.send_replace(Some(AccessDigest::of(access_control)));
    }

    /// What decides who gets in. `None`: the listeners have not started yet.
    pub(crate) fn access_control(&self) -> Option<AccessDigest> {
        *self.access_control.borrow()
    }

    /// Signals each reload, and each changed file that a listener has loaded.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<AccessDigest>> {
        self.access_control.subscribe()
    }

    /// The address lists of each listener that may have clients. Accepting listeners come last. A
    /// renamed listener is there under both names, with the same lists.
    pub(crate) fn access_lists(&self) -> Vec<NamedAccessList> {
        let mut lists = Vec::new();
        for RemovedListener { name, at, access_list, .. } in self.removed.load().iter() {
            if let Some(list) = access_list.upgrade() {
                lists.push(NamedAccessList { listener: name.clone(), until: Some(*at), list });
            }
        }
        for ActiveListener { settings, access_list, .. } in self.load().iter() {
            let list = Arc::clone(access_list);
            lists.push(NamedAccessList { listener: settings.name.clone(), until: None, list });
        }
        lists
    }

    /// The removed listeners whose revocation lists still have to be watched, by their names.
    pub(crate) fn removed_stores(&self) -> Vec<(String, Arc<Store>, Arc<ServerSettings>)> {
        let removed = self.removed.load();
        let stores = removed.iter().filter_map(|listener| {
            let (store, settings) = listener.tls.as_ref()?;
            Some((listener.name.clone(), store.upgrade()?, Arc::clone(settings)))
        });
        stores.collect()
    }

    /// Whether a listener that closes revoked clients has loaded lists since the last call.
    pub(crate) fn take_new_lists(&self) -> bool {
        let active = self.load();
        let removed = self.removed_stores().into_iter().map(|(_, store, _)| store);
        let stores = active.iter().filter_map(|listener| listener.store.clone()).chain(removed);
        stores.fold(false, |has_new, store| has_new | store.take_new_lists())
    }

    /// The listeners whose `allow_file` exempts some of these addresses from bans.
    pub(crate) fn exempting(&self, network: Network) -> Vec<String> {
        let mut seen = HashSet::new();
        let lists = self.access_lists().into_iter().rev();
        lists
            .filter(|one| one.list.exempts_any_of(network) && seen.insert(Arc::as_ptr(&one.list)))
            .map(|one| one.listener)
            .collect()
    }
}
