//! `health.routing.empty_after` and `empty_evacuating_after`: empties brokers that are cut off from
//! their cluster, or are being evacuated.

use super::closer::Closer;
use super::overdue::OverdueRule;
use super::selection::Selector;
use super::vanished::occupancies;
use std::sync::Arc;
use tidegate_brokers::pool::Pool;
use tidegate_runtime::clock::now;
use tidegate_tier::closing::job::{JobCause, JobKey};
use tidegate_tier::closing::unfit::{
    EvacuationKind, UnfitObstacle, cut_off_to_empty, unfit_to_empty,
};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::snapshot::EndpointSnapshot;
use tidegate_tier::members::old_processes::is_old_process;
use tidegate_tier::problems::{Problem, ProblemCause, Severity};

type Emptying = Result<Vec<EndpointId>, UnfitObstacle>;

impl Closer {
    pub(super) fn watch_unfit(&self) {
        let pools = self.pools.now();
        let endpoints = |pool: &Pool| cut_off(pool).unwrap_or_default();
        let rule = OverdueRule {
            cause: JobCause::CutOff,
            endpoints,
            selector: Selector::on_endpoint,
            log_end,
        };
        self.watch_overdue(pools.configured(), rule);
        let endpoints = |pool: &Pool| evacuating(pool).unwrap_or_default();
        let rule = OverdueRule {
            cause: JobCause::Evacuating,
            endpoints,
            selector: Selector::on_endpoint,
            log_end,
        };
        self.watch_overdue(pools.configured(), rule);
    }
}

/// Why a broker keeps its clients, although one of the two settings applies to it.
pub(crate) fn unfit_obstacle(pool: &Pool, view: &EndpointSnapshot) -> Option<String> {
    if view.cut_off_since.is_some() {
        return cut_off(pool).err().map(|obstacle| obstacle.to_string());
    }
    view.evacuating_since.and(pool.settings().empty_evacuating_after)?;
    if view.confirmed_evacuation(has_other_instances(pool)).is_none() {
        return Some("no other instance sees the evacuation".to_owned());
    }
    let kind = pool.evacuations.borrow().kinds.get(&view.id())?.clone();
    match kind {
        EvacuationKind::Evacuation => evacuating(pool).err().map(|obstacle| obstacle.to_string()),
        EvacuationKind::Rebalance => Some("it is a donor of a rebalance".to_owned()),
        EvacuationKind::Unknown(why) => {
            Some(format!("its API does not confirm the evacuation: {why}"))
        }
    }
}

/// The problem that `empty_evacuating_after` would not work, because the brokers' API refuses the
/// pool's key.
pub(crate) fn api_key_problem(pool: &Pool) -> Option<Problem> {
    let refusal = pool.evacuations.borrow().refused_key.clone()?;
    let text = format!(
        "empty_evacuating_after of pool {} cannot work: the brokers' API does not say why a node wants no clients ({refusal})",
        pool.name()
    );
    let advice = "check that EMQX has the API key in load.token_file; if your EMQX has scopes, status 403 means that it lacks the scope \
                  cluster_operations; until then, an evacuation moves no client and publishes all wills";
    let problem = Problem::new(ProblemCause::ApiKeyRefused, Severity::Warn, text, advice);
    Some(Problem { pool: Some(pool.name().to_owned()), ..problem })
}

fn cut_off(pool: &Pool) -> Emptying {
    let Some(grace) = pool.settings().empty_cut_off_after else {
        return Ok(Vec::new());
    };
    let routing = Arc::clone(&pool.snapshot().borrow().routing);
    cut_off_to_empty(&occupancies(pool, &pool.report()), &routing, grace, now())
}

fn evacuating(pool: &Pool) -> Emptying {
    let Some(grace) = pool.settings().empty_evacuating_after else {
        return Ok(Vec::new());
    };
    let has_peers = has_other_instances(pool);
    let since = |view: &EndpointSnapshot| {
        let is_evacuation =
            pool.evacuations.borrow().kinds.get(&view.id()) == Some(&EvacuationKind::Evacuation);
        view.confirmed_evacuation(has_peers).filter(|_| is_evacuation)
    };
    unfit_to_empty(&occupancies(pool, &pool.report()), since, grace, now())
}

/// Whether another instance could confirm an evacuation. Old processes have no vote.
fn has_other_instances(pool: &Pool) -> bool {
    pool.peers().iter().any(|peer| !is_old_process(&peer.id))
}

fn log_end(key: &JobKey, connections: usize) {
    let pool = key.pool.as_deref();
    let endpoint = key.target.as_deref().unwrap_or_default();
    let cause = key.cause.label();
    tracing::info!(pool, %endpoint, cause, connections, "moved the clients of a broker");
}
