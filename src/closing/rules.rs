//! `tidegate level --rules`: closes the clients that belong to another pool by now, so that they reconnect to it.

use super::closer::{CloseJob, Closer};
use super::selection::Selection;
use crate::running::listeners::ActiveListener;
use crate::running::pool_set::Pools;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tidegate_relay::listener::Settings;
use tidegate_relay::relay::{ConnectionView, LEGACY_RULE};
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::rules::Rule;
use tidegate_wire::server_names::ServerNames;

/// Pools by the server name of TLS that is passed through.
type PoolsByServerName = ServerNames<Option<String>>;

impl Closer {
    /// Closes this instance's connections of a pool whose clients now belong to another one, and returns their number. In a dry run they
    /// are counted and stay.
    pub(crate) fn reassign(&self, pool: &str, rate: Option<u32>, is_dry_run: bool) -> usize {
        let pools = self.pools.now();
        let of_listener = |active: &ActiveListener| {
            let mut names = PoolsByServerName::default();
            for (name, pool) in active.settings.routes.iter().flatten() {
                *names.entry(name) = Some(pool.clone());
            }
            (active.settings.name.clone(), (active.settings.clone(), names))
        };
        let mut listeners: HashMap<_, _> = self.listeners.load().iter().map(of_listener).collect();
        let is_selected = |connection: &ConnectionView<'_>| {
            let origin = connection.origin();
            // Connections of a listener that is gone belong nowhere else.
            let belongs = |(settings, names)| {
                pools_of(connection, settings, names, &pools).any(|one| one == pool)
            };
            origin.pool == pool
                && connection.endpoint().is_some()
                && listeners
                    .get(&origin.listener)
                    .is_some_and(|(settings, names)| !belongs((settings, names)))
        };
        let selected_listeners = RefCell::new(BTreeSet::new());
        let connections = self.select(JobCause::Rules, |connection| {
            let is_selected = is_selected(connection);
            let listener = &connection.origin().listener;
            if is_selected && !selected_listeners.borrow().contains(listener) {
                selected_listeners.borrow_mut().insert(listener.clone());
            }
            is_selected
        });
        if is_dry_run {
            return connections.len();
        }
        let key = JobKey::of_pool(JobCause::Rules, pool);
        // The operator may have corrected what has paused the last run.
        self.table.lock().forget(&key);
        // The selection only holds for the rules that made it. After a rollback, the job would close
        // clients that are where they belong, and a pause would never end.
        listeners.retain(|name, _| selected_listeners.borrow().contains(name));
        let (active, pool_name) = (Arc::clone(&self.listeners), pool.to_owned());
        let until = move |progress: &JobProgress| {
            let is_rerouted =
                active.load().iter().any(|ActiveListener { settings: new, .. }| {
                    listeners.get(&new.name).is_some_and(|(old, _)| {
                        old.pool != new.pool || old.rules != new.rules || old.routes != new.routes
                    })
                });
            if is_rerouted && progress.left > 0 {
                tracing::info!(
                    pool = pool_name,
                    connections = progress.left,
                    "the rules have changed, so the move ends; `tidegate level --rules` applies the new ones"
                );
            }
            JobPhase::closing_while(!progress.is_finished && !is_rerouted).into()
        };
        self.submit(CloseJob {
            key,
            selection: Selection::Once(connections),
            pace: JobPace::Braked(self.level_rate(pool, rate)),
            admission: AdmissionRule::of_command(rate),
            until: Box::new(until),
        })
    }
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
