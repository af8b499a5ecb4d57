//! `tidegate level --rules`: closes the clients that belong to another pool by now, so that they
//! reconnect to it.

use super::closer::{CloseJob, Closer};
use super::selection::{NextBatch, Selection};
use crate::running::listeners::ActiveListener;
use crate::running::pool_set::Pools;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tidegate_api::level_query::LevelQuery;
use tidegate_api::member_request::MemberRequest;
use tidegate_relay::listener::Settings;
use tidegate_relay::relay::{ConnectionView, LEGACY_RULE};
use tidegate_runtime::clock::now;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::rules::Rule;
use tidegate_wire::server_names::ServerNames;

/// Pools by the server name of TLS that is passed through.
type PoolsByServerName = ServerNames<Option<String>>;

/// Where the listeners send their clients at one moment.
struct Routing {
    listeners: Arc<Vec<ActiveListener>>,
    /// By the name of a listener: its index, and its routes.
    by_name: HashMap<String, (usize, PoolsByServerName)>,
}

impl Routing {
    fn new(listeners: Arc<Vec<ActiveListener>>) -> Self {
        let mut by_name = HashMap::new();
        for (index, ActiveListener { settings, .. }) in listeners.iter().enumerate() {
            let mut names = PoolsByServerName::default();
            for (name, pool) in settings.routes.iter().flatten() {
                *names.entry(name) = Some(pool.clone());
            }
            by_name.insert(settings.name.clone(), (index, names));
        }
        Self { listeners, by_name }
    }

    /// Whether this is a connection of `pool` whose client belongs to another pool. Connections of
    /// a listener that is gone belong nowhere else.
    fn is_misplaced(&self, connection: &ConnectionView<'_>, pool: &str, pools: &Pools) -> bool {
        let origin = connection.origin();
        origin.pool == pool
            && connection.endpoint().is_some()
            && self.by_name.get(&origin.listener).is_some_and(|(index, names)| {
                let settings = &self.listeners[*index].settings;
                !pools_of(connection, settings, names, pools).any(|one| one == pool)
            })
    }
}

impl Closer {
    /// Closes this instance's connections of a pool whose clients now belong to another one, and
    /// returns their number. In a dry run they are counted and stay.
    pub(crate) fn reassign(&self, pool: &str, rate: Option<u32>, is_dry_run: bool) -> usize {
        let pools = self.pools.now();
        let routing = Routing::new(self.listeners.load_full());
        let connections = self.select(|connection| routing.is_misplaced(connection, pool, &pools));
        if is_dry_run {
            return connections.len();
        }
        let key = JobKey::of_pool(JobCause::Rules, pool);
        // The operator may have corrected what has paused the last run.
        self.table.lock().forget(&key);
        let query = LevelQuery { rate, by_rules: true, is_dry_run };
        self.note_order(&key, MemberRequest::Level { pool: pool.to_owned(), query }, now());
        let is_called_off = Arc::new(AtomicBool::new(false));
        let watch = watch_for_rollback(routing, pool.to_owned(), Arc::clone(&is_called_off));
        let until = move |progress: &JobProgress| {
            JobPhase::closing_while(!progress.is_finished && !is_called_off.load(Relaxed)).into()
        };
        self.submit(CloseJob {
            key,
            selection: Selection::Watched(connections, watch),
            pace: JobPace::Braked(self.level_rate(pool, rate)),
            admission: AdmissionRule::of_command(rate),
            until: Box::new(until),
        })
    }
}

/// Sets `is_called_off` when a reload lets a client stay that `original` has selected. The job
/// would close it where it belongs, and a pause would never end. Other reloads leave the job
/// running.
fn watch_for_rollback(
    original: Routing,
    pool: String,
    is_called_off: Arc<AtomicBool>,
) -> NextBatch {
    let mut seen = Arc::clone(&original.listeners);
    Box::new(move |closer| {
        let listeners = closer.listeners.load_full();
        if Arc::ptr_eq(&listeners, &seen) {
            return None;
        }
        seen = Arc::clone(&listeners);
        let (current, pools) = (Routing::new(listeners), closer.pools.now());
        let mut may_stay = false;
        closer.visit(|_, connection| {
            may_stay = may_stay
                || original.is_misplaced(connection, &pool, &pools)
                    && !current.is_misplaced(connection, &pool, &pools)
                    && current.by_name.contains_key(&connection.origin().listener);
        });
        if may_stay && !is_called_off.swap(true, Relaxed) {
            tracing::info!(
                pool,
                "the move ends, because the new rules let some of its clients stay; `tidegate level --rules` applies them"
            );
        }
        None
    })
}

/// The pool that a new connection of the client would go to, and the fallbacks that replace it now.
fn pools_of<'a>(
    connection: &ConnectionView<'_>,
    settings: &'a Settings,
    names: &'a PoolsByServerName,
    pools: &'a Pools,
) -> impl Iterator<Item = &'a str> {
    let facts = connection.facts();
    let by_rule = settings.rules.iter().find(|rule: &&Rule| rule.matches(&facts));
    let by_name = || names.find(facts.sni?)?.as_deref();
    let is_legacy = connection.origin().rule.as_deref() == Some(LEGACY_RULE);
    let chosen = settings.legacy_pool().filter(|_| is_legacy);
    let chosen = chosen.or_else(|| Some(&by_rule?.pool)).or_else(by_name);
    let first = chosen.unwrap_or(&settings.pool);
    let next = move |name: &&'a str| {
        let running = pools.get(name)?;
        let fallback = running.settings.pool.fallback.as_ref()?;
        running.pool.fallback().is_on().then_some(fallback.pool.as_str())
    };
    std::iter::successors(Some(first), next)
}
