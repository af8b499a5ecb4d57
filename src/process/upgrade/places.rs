//! The listeners of the connections that stay in old processes. The new process may lack some, or
//! have them under other names. Their clients then fare as after a reload with that difference:
//! see [`crate::running::listeners`].

use crate::config::{Environment as _, System, files};
use crate::process::handover::{InheritedListener, ListenerKey};
use crate::process::listener_set::ListenerSet;
use crate::running::listeners::{ActiveListener, ListenerTable, RemovedListener};
use crate::running::pool_set::PoolSet;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tidegate_brokers::pool::Pool;
use tidegate_relay::listener::{ListFiles, ListenerLimits, Settings, SourceLimits};
use tidegate_relay::relay::records::{RecordPlace, RecordPlaces};
use tidegate_relay::relay::{ConnectionOrigin, ListenerContext};
use tidegate_runtime::clock::{now, wall_ms};
use tidegate_runtime::error_chain::Chain;
use tidegate_runtime::metrics::Metrics;
use tidegate_tls::{RevocationFiles, ServerSettings, Store};

/// The listeners of this process that may have clients, for the next one.
pub(super) fn export(table: &ListenerTable) -> Vec<InheritedListener> {
    let (active, removed) = (table.load(), table.removed());
    let key = |one: &ActiveListener| (one.settings.name.clone(), one.settings.bind);
    let revocation = |one: &ActiveListener| RevocationFiles::of(one.settings.tls.as_ref()?);
    let former = removed.iter().map(|listener| {
        let store = listener.store.upgrade().map(|store| Arc::as_ptr(store.last_successor()));
        let heir = active
            .iter()
            .find(|one| store.is_some() && one.store.as_ref().map(Arc::as_ptr) == store);
        let mut own_lists = removed.iter().filter_map(|one| one.tls.as_ref());
        let own_lists = own_lists.find(|(own, _)| Some(own.as_ptr()) == store);
        let successor = active
            .iter()
            .find(|one| Arc::as_ptr(&one.access_list) == listener.access_list.as_ptr());
        let ago_ms = u64::try_from((now() - listener.at).as_millis()).unwrap_or(u64::MAX);
        InheritedListener {
            name: listener.name.clone(),
            removed_at_ms: Some(wall_ms().saturating_sub(ago_ms)),
            successor: successor.map(key),
            heir: heir.map(key),
            allow_file: successor
                .map_or(&listener.allow_file, |one| &one.settings.lists.allow)
                .clone(),
            revocation: heir.map_or_else(|| RevocationFiles::of(&own_lists?.1), revocation),
        }
    });
    let current = active.iter().map(|one| InheritedListener {
        name: one.settings.name.clone(),
        removed_at_ms: None,
        successor: Some(key(one)),
        heir: one.store.is_some().then(|| key(one)),
        allow_file: one.settings.lists.allow.clone(),
        revocation: revocation(one),
    });
    former.chain(current).collect()
}

/// A listener of an old process, with the parts of this process that stand for it.
struct FormerListener {
    name: String,
    /// Later connections under this name belong to another listener.
    until: Option<Instant>,
    context: Arc<ListenerContext>,
    limits: Arc<ListenerLimits>,
    store: Option<Arc<Store>>,
}

#[derive(Default)]
struct KnownPlaces {
    listeners: Vec<FormerListener>,
    /// By the index of the listener, and the origin.
    found: HashMap<(usize, ConnectionOrigin), RecordPlace>,
}

pub(super) struct Places {
    known: Mutex<KnownPlaces>,
    pools: PoolSet,
    metrics: Metrics,
    /// The index of the records among the workers.
    worker: usize,
}

impl Places {
    /// Reads the files of the listeners that this process lacks.
    pub(super) fn new(
        inherited: Vec<InheritedListener>,
        set: &ListenerSet,
        pools: PoolSet,
    ) -> Self {
        let listeners = inherited.into_iter().map(|one| FormerListener::of(one, set)).collect();
        Self {
            known: Mutex::new(KnownPlaces { listeners, found: HashMap::new() }),
            pools,
            metrics: set.metrics.clone(),
            worker: set.workers.slots.len(),
        }
    }
}

impl RecordPlaces for Places {
    fn place(&self, origin: ConnectionOrigin, accepted: Instant) -> Option<RecordPlace> {
        let KnownPlaces { listeners, found } = &mut *self.known.lock();
        let is_own = |one: &FormerListener| {
            one.name == origin.listener && one.until.is_none_or(|until| accepted <= until)
        };
        // The name is unknown if the listener had only a login left at the upgrade.
        let index = listeners.iter().position(is_own).or_else(|| listeners.len().checked_sub(1))?;
        let FormerListener { context, limits, store, .. } = &listeners[index];
        let place = found.entry((index, origin)).or_insert_with_key(|(_, origin)| {
            let context = ListenerContext {
                pool: self.pool(&origin.pool).unwrap_or_else(|| Arc::clone(&context.pool)),
                tls: store.clone(),
                tallies: self.metrics.listeners.for_records(&origin.listener, self.worker),
                by_rule: origin.rule.clone().map(|rule| {
                    let pool = origin.instead_of.as_ref().unwrap_or(&origin.pool).clone();
                    self.metrics
                        .rules
                        .for_worker([origin.listener.clone(), rule, pool], self.worker)
                }),
                ..context.for_records(origin.clone())
            };
            RecordPlace { context: Arc::new(context), limits: Arc::<ListenerLimits>::clone(limits) }
        });
        Some(place.clone())
    }

    fn pool(&self, name: &str) -> Option<Arc<Pool>> {
        self.pools.load().find(name).map(|running| Arc::clone(&running.pool))
    }

    fn settle(&self) {
        self.pools.load().counted().for_each(|running| running.pool.end_reservations());
    }

    fn clear(&self) {
        *self.known.lock() = KnownPlaces::default();
    }
}

/// The indices of the listener with this address, and of that with this name.
fn find(active: &[ActiveListener], key: Option<&ListenerKey>) -> [Option<usize>; 2] {
    let Some((name, bind)) = key else { return [None; 2] };
    let has_socket = |one: &ActiveListener| {
        one.settings.bind == *bind && (bind.port() != 0 || one.settings.name == *name)
    };
    [active.iter().position(has_socket), active.iter().position(|one| one.settings.name == *name)]
}

impl FormerListener {
    fn of(inherited: InheritedListener, set: &ListenerSet) -> Self {
        let active = set.active.load_full();
        let [by_address, by_name] = find(&active, inherited.successor.as_ref());
        let successor = by_address.or(by_name);
        let (context, mut limits) = set.record_place(successor.unwrap_or(0));
        if successor.is_none() {
            limits = limits_of_removed(&inherited, &active[0].settings, set);
        }
        let (store, own_settings) = store_of(&inherited, &active);
        let ago =
            inherited.removed_at_ms.map(|at| Duration::from_millis(wall_ms().saturating_sub(at)));
        let until = ago.map(|ago| now().checked_sub(ago).unwrap_or_else(now));
        let goes_on = until.is_none()
            && own_settings.is_none()
            && successor.is_some()
            && successor == by_name;
        if !goes_on {
            let weak_store = store.as_ref().map(Arc::downgrade).unwrap_or_default();
            set.active.add_removed(RemovedListener {
                name: inherited.name.clone(),
                at: until.unwrap_or_else(now),
                access_list: Arc::downgrade(limits.access_list()),
                allow_file: inherited.allow_file,
                tls: own_settings.map(|settings| (Weak::clone(&weak_store), Arc::new(settings))),
                store: weak_store,
            });
        }
        Self { name: inherited.name, until, context, limits, store }
    }
}

/// Limits that only have the exemptions of `allow_file`. `any`: the settings of another listener.
fn limits_of_removed(
    inherited: &InheritedListener,
    any: &Settings,
    set: &ListenerSet,
) -> Arc<ListenerLimits> {
    let settings = Settings {
        lists: ListFiles { allow: inherited.allow_file.clone(), ..ListFiles::default() },
        max_connections_per_address: None,
        source: SourceLimits::default(),
        ..any.clone()
    };
    let limits = ListenerLimits::new(
        &settings,
        Arc::clone(&set.connection_limit),
        Arc::clone(set.banned()),
        &Arc::default(),
    );
    // An operator may have deleted the file with its listener.
    limits
        .access_list()
        .replace_lists(settings.lists.read(|path| System.read_long(path)).unwrap_or_default());
    limits
}

/// The store whose lists close the listener's clients, and its settings if no listener has it.
fn store_of(
    inherited: &InheritedListener,
    active: &[ActiveListener],
) -> (Option<Arc<Store>>, Option<ServerSettings>) {
    let candidates = find(active, inherited.heir.as_ref());
    let [by_address, by_name] = candidates.map(|index| active[index?].store.clone());
    let has_stayed =
        by_name.is_some() && (candidates[0].is_none() || candidates[0] == candidates[1]);
    let Some(settings) =
        inherited.revocation.as_ref().filter(|_| !has_stayed).map(RevocationFiles::settings)
    else {
        return (if has_stayed { by_name } else { by_address.or(by_name) }, None);
    };
    match Store::load(&inherited.name, &settings, &files(&System)) {
        Ok(own) => match [by_address, by_name]
            .into_iter()
            .flatten()
            .find(|other| other.shares_client_ca_with(&own))
        {
            Some(heir) => (Some(heir), None),
            None => (Some(Arc::new(own)), Some(settings)),
        },
        Err(error) => {
            tracing::warn!(
                listener = inherited.name,
                error = %Chain(&error),
                "cannot read the revocation lists of a removed listener, so they close none of its clients; `tidegate retire` closes all"
            );
            (by_address.or(by_name), None)
        }
    }
}
