//! `tidegate level`: moves connections to the endpoints or instances that have too few.

use super::absent::require_all;
use super::api_client::{ApiResponse, Client};
use super::closing_notes::{note_wills, warn_of_rate};
use super::old_processes::require_reached;
use super::output::{
    affinity_line, instance_level_lines, kick_lines, left_out_lines, level_line, plain,
    reassigned_line, span,
};
use super::print_line;
use super::remote::AdminArgs;
use super::{counted, eprint_line};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tidegate_api::closing::{ClosingView, JobView};
use tidegate_api::orders::MemberCountView;
use tidegate_api::views::PoolView;
use tidegate_runtime::encoding::terminal_safe;
use tidegate_tier::closing::brake::FIRST_CLIENTS;
use tidegate_tier::closing::job::JobCause;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::old_processes::is_old_process;
use tidegate_tier::members::view::MemberState;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls for brokers that are coming back: 10 s. With the probes that `init` writes, a broker is up
/// at most 6 s after its start.
const POLLS_MAX: u32 = 40;

/// Polls for the first closed clients to come back: 15 s. Clients that reconnect at all do so
/// within this time.
const FIRST_CLIENTS_POLLS_MAX: u32 = 60;

/// Polls for a denied client to get a new token and try again: 10 s.
const RETRY_POLLS_MAX: u32 = 40;

/// Polls in a row that lack an answer. They are few, because each can take until its deadline.
const GAPS_MAX: u32 = 3;

const NOT_BACK: &str = "the first clients have not got in again yet, or have changed their ids";
const UNANSWERED: &str = "an instance has not answered whether its first clients got in again";

/// Which pool, and how fast.
#[derive(Debug, Args)]
pub(super) struct LevelArgs {
    /// Only this pool [default: all]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pool: Option<String>,
    /// Only show how many connections would move, and how long that takes
    #[arg(long)]
    dry_run: bool,
    /// Only move clients that their listener's rules now route to another pool
    #[arg(long)]
    rules: bool,
    /// Rebalance the instances instead of the brokers
    #[arg(long, conflicts_with_all = ["pool", "rules"])]
    instances: bool,
    /// Maximum number of connections closed per second, on the whole tier [default: level.rate of
    /// the pool, or drain.rate, capped by admission]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn level(args: &LevelArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    warn_of_rate(&client, args.rate, |pool| {
        args.rules || args.pool.as_ref().is_none_or(|name| *name == pool.name)
    });
    if args.instances {
        return level_instances(&client, args, &admin);
    }
    if !args.rules && !args.dry_run {
        await_returning_brokers(&client, args)?;
    }
    let pools = selected_pools(&client, args)?;
    let (mut responses, mut lines, mut members) = (Vec::new(), String::new(), Vec::new());
    let mut started = BTreeSet::new();
    if args.rules {
        let options = if args.dry_run { &["rules", "dry_run"][..] } else { &["rules"] };
        for pool in &pools {
            let name = &pool.view()?.name;
            let response = client.level(name, args.rate, options)?;
            if args.dry_run {
                lines += &reassigned_line(&response.view()?);
            } else {
                started.insert(name.clone());
                lines.extend(["pool ", name, ": ", &kick_lines(&response.view()?)]);
                members.extend(response.view()?.members);
            }
            responses.push(response.json);
        }
        report(&admin, &responses, &lines)?;
        conclude(&client, &members, args.dry_run)?;
        return await_first_clients(&client, JobCause::Rules, &started, &members);
    }
    let (count, mut obstacles) = (pools.len(), 0);
    for mut sent in pools {
        let mut pool = sent.view()?;
        if let Some(rate) = args.rate {
            pool.level.iter_mut().for_each(|level| level.rate = rate);
            sent.json["level"]["rate"] = rate.into();
        }
        let (name, level) = (&pool.name, pool.level.as_ref());
        let has_obstacle = level.is_some_and(|level| level.obstacle.is_some());
        // A pool that cannot be levelled does not block the others.
        let has_nothing = level.is_some_and(|level| level.connections == 0)
            && (!has_obstacle || args.pool.is_none());
        if args.dry_run || has_nothing {
            obstacles += usize::from(!args.dry_run && has_obstacle);
            lines += &level_line(&pool);
            responses.push(json!({ "pool": name, "level": sent.json["level"] }));
            continue;
        }
        let response = client.level(name, args.rate, &[])?;
        started.insert(name.clone());
        lines.extend(["pool ", name, ": ", &kick_lines(&response.view()?)]);
        lines.extend([affinity_line(&pool), left_out_lines(&pool)]);
        members.extend(response.view()?.members);
        responses.push(response.json);
    }
    report(&admin, &responses, &lines)?;
    conclude(&client, &members, args.dry_run)?;
    await_first_clients(&client, JobCause::Level, &started, &members)?;
    // The policy of some pools never allows levelling.
    anyhow::ensure!(obstacles == 0 || obstacles < count, "no pool can be levelled now");
    Ok(())
}

fn level_instances(client: &Client, args: &LevelArgs, admin: &AdminArgs) -> anyhow::Result<()> {
    let response = client.level_instances(args.rate, args.dry_run)?;
    admin.show(&response, |view| instance_level_lines(view, args.dry_run))?;
    let view = response.view()?;
    for member in client.members()?.view()?.members {
        let takes_part = view.members.iter().any(|load| load.member == member.id);
        if member.state == MemberState::Alive && !takes_part {
            let name = plain(&member.id);
            eprint_line(&format!("warning: {name} takes no clients now, and is left out"));
        }
        if is_old_process(&member.id) && member.connections > 0 && view.connections > 0 {
            let (name, clients) = (plain(&member.id), counted(member.connections, "client"));
            eprint_line(&format!(
                "warning: {name} keeps {clients}, counted for its instance; only SIGTERM moves those"
            ));
        }
    }
    if view.connections > 0 && !args.dry_run {
        note_wills(client);
    }
    let asked = view.members.into_iter().filter(|_| view.connections > 0 && !args.dry_run);
    let answers = asked.map(|load| MemberCountView {
        member: load.member,
        answered: load.started,
        connections: 0,
    });
    conclude(client, &answers.collect::<Vec<_>>(), args.dry_run)
}

fn selected_pools(client: &Client, args: &LevelArgs) -> anyhow::Result<Vec<ApiResponse<PoolView>>> {
    Ok(match &args.pool {
        Some(name) => vec![client.pool(name)?],
        None => client.pools()?.entries("pools"),
    })
}

/// A broker that has just been started is down until its next probes, and the command is meant for
/// that broker. Each member closes by its own view, so the broker has to be up for all of them. One
/// that stays down is left out.
fn await_returning_brokers(client: &Client, args: &LevelArgs) -> anyhow::Result<()> {
    let mut awaited = BTreeSet::new();
    for _ in 0..POLLS_MAX {
        let mut is_waiting = false;
        for pool in selected_pools(client, args)? {
            for broker in pool.view()?.endpoints.iter().filter(|broker| !broker.drain) {
                let address = plain(&broker.address);
                if broker.state == EndpointState::Down {
                    is_waiting = true;
                    if awaited.insert(address.clone()) {
                        let time = span((POLL_INTERVAL * POLLS_MAX).as_secs());
                        eprint_line(&format!("{address} is down; waiting up to {time} for it"));
                    }
                } else if awaited.contains(&address) {
                    is_waiting |= broker.seen_by.iter().any(|member| !member.healthy);
                }
            }
        }
        if !is_waiting {
            break;
        }
        // There is no runtime here that this could block.
        std::thread::park_timeout(POLL_INTERVAL);
    }
    Ok(())
}

/// Each instance first closes a few clients. Fails if those do not get in again, because the run
/// then pauses.
fn await_first_clients(
    client: &Client,
    cause: JobCause,
    pools: &BTreeSet<String>,
    counts: &[MemberCountView],
) -> anyhow::Result<()> {
    if pools.is_empty() {
        return Ok(());
    }
    let warning = follow(counts, |poll| {
        if poll > 0 {
            std::thread::park_timeout(POLL_INTERVAL);
        }
        let mut view = client.closing().unwrap_or_default();
        view.jobs.retain(|job| {
            job.cause == cause.label() && job.pool.as_ref().is_some_and(|pool| pools.contains(pool))
        });
        view
    })?;
    if let Some(warning) = warning {
        eprint_line(&format!("warning: {warning}; `tidegate status` shows how the run goes on"));
    }
    Ok(())
}

/// Polls the jobs of a run until its first clients are in. Returns a warning if that stays unknown.
fn follow(
    counts: &[MemberCountView],
    mut query: impl FnMut(u32) -> ClosingView,
) -> anyhow::Result<Option<&'static str>> {
    let mut failure = None;
    let (mut failing_polls, mut gaps) = (0, 0);
    for poll in 0.. {
        let ClosingView { jobs, members, .. } = query(poll);
        // A query that fails in whole or in part does not show that a failure is over.
        let has_gaps = members.is_empty()
            || members.iter().any(|one| !one.answered && one.state == MemberState::Alive.label());
        let reported = failure_of(&jobs);
        let is_known = reported.is_some() || !has_gaps;
        gaps = if is_known { 0 } else { gaps + 1 };
        if is_known {
            failure = reported;
        }
        failing_polls = if failure.is_some() { failing_polls + 1 } else { 0 };
        if let Some(failure) = &failure {
            anyhow::ensure!(
                failing_polls <= RETRY_POLLS_MAX && gaps < GAPS_MAX,
                "{}. `tidegate why CLIENT` shows the cause; correct it and run this command again, or call the move off (docs/operations.md#automatic-pause)",
                plain(&failure)
            );
        } else if !jobs.iter().any(|job| job.awaits_first_clients) {
            // Also a member that has been lost since it closed its clients.
            let is_missing = |count: &MemberCountView| {
                count.connections > 0
                    && !members.iter().any(|one| one.answered && one.member == count.member)
            };
            if is_known || gaps >= GAPS_MAX {
                return Ok(counts.iter().any(is_missing).then_some(UNANSWERED));
            }
        } else if poll >= FIRST_CLIENTS_POLLS_MAX {
            break;
        }
    }
    Ok(Some(NOT_BACK))
}

/// A run with few clients has closed them all before it can pause, so its clients count as well.
fn failure_of(jobs: &[JobView]) -> Option<String> {
    if let Some(JobView { pool: Some(pool), instance, why: Some(why), .. }) =
        jobs.iter().find(|job| job.why.is_some())
    {
        return Some(format!(
            "moving the clients of pool {pool} is paused on {instance}: {why}. It goes on by itself if they get in, and else tries one more client every few minutes"
        ));
    }
    let closed: usize = jobs.iter().map(|job| job.closed).sum();
    let first = jobs.iter().filter(|job| job.awaits_first_clients);
    let unserved: usize = first.map(|job| job.unserved).sum();
    (unserved >= closed.clamp(1, FIRST_CLIENTS))
        .then(|| format!("{unserved} of {closed} closed clients were denied or got no broker"))
}

/// Fails if a member or an old process was not reached. A dry run announces that.
fn conclude(client: &Client, answers: &[MemberCountView], is_dry_run: bool) -> anyhow::Result<()> {
    if answers.iter().any(|member| member.connections > 0) {
        note_wills(client);
    }
    match require_all(client, answers).and_then(|()| require_reached(client, answers)) {
        Err(error) if is_dry_run => {
            eprint_line(&format!("warning: the run would fail: {error}"));
            Ok(())
        }
        result => result,
    }
}

fn report(admin: &AdminArgs, responses: &[Value], lines: &str) -> anyhow::Result<()> {
    print_line(&if admin.json {
        terminal_safe(&json!(responses))
    } else {
        lines.trim_end().to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_of_all_instances_shows_that_the_first_clients_are_in() {
        let counts = [MemberCountView { member: "a".into(), answered: true, connections: 3 }];
        let view = |jobs, answered| json!({ "jobs": jobs, "members": [{ "member": "a", "state": "alive", "answered": answered }] });
        let lost = json!({ "members": [{ "member": "a", "state": "lost" }] });
        let job =
            |unserved| json!([{ "closed": 3, "unserved": unserved, "awaits_first_clients": true }]);
        let (waiting, denied) = (view(job(0), true), view(job(3), true));
        let (done, partial, failed) = (view(json!([]), true), view(json!([]), false), json!({}));
        for (first, later, outcome) in [
            (&waiting, &done, Ok(None)),
            (&waiting, &waiting, Ok(Some(NOT_BACK))),
            (&waiting, &partial, Ok(Some(UNANSWERED))),
            (&waiting, &failed, Ok(Some(UNANSWERED))),
            (&waiting, &lost, Ok(Some(UNANSWERED))),
            (&partial, &done, Ok(None)),
            (&failed, &denied, Err(())),
            (&denied, &done, Ok(None)),
            (&denied, &partial, Err(())),
            (&denied, &failed, Err(())),
        ] {
            let query = |poll| {
                assert!(later != &failed || poll <= GAPS_MAX, "it waits for too many deadlines");
                serde_json::from_value(if poll == 0 { first } else { later }.clone()).unwrap()
            };
            assert_eq!(follow(&counts, query).map_err(drop), outcome, "{first}, then {later}");
        }
    }

    #[test]
    fn a_small_run_fails_if_three_of_its_clients_do_or_all() {
        for (instances, fails) in [
            (&[(0, 0)][..], false),
            (&[(1, 1)], true),
            (&[(2, 1)], false),
            (&[(2, 2), (2, 0)], false),
            (&[(2, 2), (2, 1)], true),
        ] {
            let jobs = instances.iter().map(|&(closed, unserved)| JobView {
                closed,
                unserved,
                awaits_first_clients: true,
                ..JobView::default()
            });
            assert_eq!(failure_of(&jobs.collect::<Vec<_>>()).is_some(), fails, "{instances:?}");
        }
    }
}
