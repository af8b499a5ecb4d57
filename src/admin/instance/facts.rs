//! Collects the facts of this instance, from which `tidegate_tier::problems` finds the problems of
//! the tier.

use super::InstanceBackend;
use super::ended::RecentEnds;
use super::views::accepts_settings;
use crate::admin::history::Baseline;
use crate::closing::{api_key_problem, vanished_obstacle};
use crate::running::pools::RunningPool;
use crate::running::watched_files::FileFault;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::{EndpointReport, Pool};
use tidegate_relay::relay::busiest::RefusedAddress;
use tidegate_runtime::clock::{now, wall_time};
use tidegate_runtime::close_reason::{ByReason, CloseReason};
use tidegate_tier::balance::SILENT_AFTER;
use tidegate_tier::event::{ConnectFailure, without_settings_hints};
use tidegate_tier::health::snapshot::FailureStreak;
use tidegate_tier::health::unserved::FAILURE_COUNTS_FOR;
use tidegate_tier::members::incompatible::Incompatibility;
use tidegate_tier::members::roster::SeedState;
use tidegate_tier::members::view::{Member, MemberState};
use tidegate_tier::problems::facts::{
    BrokerCondition, ClientCondition, ClientFailures, InstanceCondition, MemberFacts, MissingSeed,
    NAMES_MAX, PoolCondition, RECENT, RefusalCount, RefusalOrigin, TierCondition,
};
use tidegate_tier::problems::{Problem, ProblemCause, Severity, shortened};
use tidegate_tier::sort::SharedSort as _;

/// A broker that stays silent for so long with several clients fails them, and is not merely slow.
const HANGS_AFTER_S: u64 = 15;

fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

fn ms_since(at: Instant) -> u64 {
    ms(now().saturating_duration_since(at))
}

fn seconds_since(at: Instant) -> u64 {
    now().saturating_duration_since(at).as_secs()
}

impl InstanceBackend {
    pub(super) fn collect_facts(&self) -> MemberFacts {
        let totals = self.metrics.listeners.totals();
        let closed = |reason| totals.iter().map(|total| total.closed[reason]).sum();
        let closed = ByReason(CloseReason::ALL.map(closed));
        let baseline =
            self.history.baseline().unwrap_or_else(|| Baseline::at(closed.clone()).into());
        let closed = closed.since(&baseline.closed);
        let pools = self.pools.now();
        let ends = RecentEnds::read(&self.clients.worker_slots, &pools, &closed);
        let conflicts = pools.configured().flat_map(|pool| pool.conflicts().since(RECENT, now()));
        let conditions = pools.current.iter().map(|pool| pool_condition(pool, &baseline, &ends));
        let conditions: Vec<_> = conditions.collect();
        let answers: u64 =
            conditions.iter().flat_map(|pool| &pool.brokers).map(|one| one.answers).sum();
        let mut stated = self.file_problems();
        stated.extend(self.name_problems().into_iter().chain(self.store_problem()));
        stated.extend(
            self.files.faults.lock().iter().map(|(whose, fault)| fault_problem(whose, *fault)),
        );
        stated.extend(self.closer.problems().chain(self.acme_problems()));
        stated.extend(pools.configured().filter_map(api_key_problem));
        let hellos = totals.iter().map(|listener| listener.tls_waiting).sum();
        let mut workers = self.clients.worker_slots.iter();
        let has_long_queue = workers.any(|worker| worker.registry.has_long_hello_queue());
        let is_ending = !self.phase.borrow().is_ready();
        let configured_s = seconds_since(self.active_config.borrow().since);
        MemberFacts {
            name: self.name.clone(),
            is_ending,
            pools: conditions,
            instance: InstanceCondition {
                connections: totals.iter().map(|listener| listener.open).sum(),
                connections_max: self.connection_limit.max() as u64,
                is_memory_short: self.connection_limit.is_memory_short(),
                local_failures: ends.local_failures(),
                file_differs_s: self.file_differs.since().map(seconds_since),
                configured_s,
            },
            tier: self.tier_condition().unwrap_or_default(),
            clients: ClientCondition {
                accepted: answers.saturating_sub(closed[CloseReason::ConnectRefused]),
                answered_per_second: pools.configured().map(Pool::answer_rate).sum(),
                awaiting_handshake: if has_long_queue { hellos } else { 0 },
                awaiting_login: pools
                    .configured()
                    .map(|pool| u64::from(pool.awaiting_logins()))
                    .sum(),
                refusals: self.refusals(&closed, &ends),
                stalled: self.clients.stalled(),
                shared_ids: conflicts.take(NAMES_MAX).map(|id| shortened(&id)).collect(),
                dropped: ends.dropped(),
            },
            stated,
        }
    }

    fn tier_condition(&self) -> Option<TierCondition> {
        let (cluster, view) = (self.tier.cluster()?, self.view()?);
        let instances = || view.members.iter().filter(|member| !member.is_old_process());
        let in_state = |state| instances().filter(move |member| member.state == state);
        let name = |member: &Member| member.id.to_string();
        let differs = |member: &&Member| view.differing.iter().any(|(id, _)| *id == member.id);
        let attendance = cluster.attendance();
        let have_all_left = view.all_left() || attendance.have_all_others_stopped();
        let alone_since = view.alone_since.filter(|_| cluster.has_other_seeds() && !have_all_left);
        let missing = attendance.missing().map(|(seed, since)| MissingSeed {
            address: seed.address.to_string(),
            name: seed.name.as_deref().map(str::to_owned),
            for_s: seconds_since(since),
        });
        let accounted = attendance.expected.iter().filter(|seed| {
            matches!(seed.state, SeedState::Own | SeedState::Accounted | SeedState::Stopped)
        });
        let mut condition = TierCondition {
            alone_s: alone_since.map(seconds_since),
            has_peers: instances().any(|member| member.state.counts()),
            is_name_taken: view.duplicate.is_some(),
            lost: in_state(MemberState::Lost)
                .filter(|one| attendance.is_lacking(&one.id))
                .map(|one| (name(one), seconds_since(one.since)))
                .collect(),
            removed: attendance.removed.iter().map(ToString::to_string).collect(),
            missing: missing.take(NAMES_MAX).collect(),
            accounted: accounted.map(|seed| seed.address.to_string()).collect(),
            deaf: instances().filter(|member| member.is_deaf).map(name).collect(),
            indirect: in_state(MemberState::Indirect).map(name).collect(),
            differing: in_state(MemberState::Alive).filter(differs).map(name).collect(),
            clock_skew_ms: view.clock_skew_ms,
            ..TierCondition::default()
        };
        if let Some(own) = self.listeners.access_control() {
            let serving = in_state(MemberState::Alive).chain(in_state(MemberState::Indirect));
            let others = serving.filter_map(|member| Some((&*member.id, member.access_control()?)));
            condition.other_access_control =
                self.access_differences.lock().review(own, others, now());
        }
        for vacancy in attendance.forgotten(&view) {
            condition.lost.push((vacancy.name.to_string(), seconds_since(vacancy.since)));
            condition.removed.push(vacancy.name.to_string());
        }
        for (address, obstacle) in &*view.incompatible {
            let former = instances().find(|member| member.addr == *address);
            if former.is_none() && view.members.iter().any(|old| old.addr == *address) {
                continue;
            }
            let name = former.map_or_else(|| address.to_string(), name);
            match obstacle {
                Incompatibility::Key => condition.other_keys.push(name),
                _ => condition.incompatible.push((name, obstacle.to_string())),
            }
        }
        Some(condition)
    }

    fn refusals(&self, closed: &ByReason<u64>, ends: &RecentEnds) -> Vec<RefusalCount> {
        // The state of the pool says whether there is still no broker.
        let is_counted = |reason: &CloseReason| {
            reason.is_refusal() && *reason != CloseReason::NoEndpoint && closed[*reason] > 0
        };
        let reasons: Vec<_> = CloseReason::ALL.into_iter().filter(is_counted).collect();
        let sources = if reasons.is_empty() { Vec::new() } else { self.refused_addresses() };
        let count = |reason: CloseReason| {
            let sources = sources.iter().filter(|one| one.reason == reason);
            RefusalCount {
                reason: reason.label().to_owned(),
                summary: reason.summary().to_owned(),
                remedy: reason.remedy().to_owned(),
                origin: match reason {
                    CloseReason::Banned | CloseReason::AddressDenied => RefusalOrigin::Order,
                    CloseReason::ConnectFailed if ends.are_failures_of_strangers() => {
                        RefusalOrigin::Client
                    }
                    _ if reason.is_fault_of_client() => RefusalOrigin::Client,
                    _ => RefusalOrigin::Tier,
                },
                count: closed[reason],
                addresses: sources.take(NAMES_MAX).map(|one| one.name.clone()).collect(),
                served_before: ends.served_before(reason),
            }
        };
        reasons.into_iter().map(count).collect()
    }

    /// The recently refused addresses of all workers, those with the most refusals first.
    fn refused_addresses(&self) -> Vec<RefusedAddress> {
        let mut all = Vec::new();
        for worker in &*self.clients.worker_slots {
            all.extend(worker.registry.refused_addresses(RECENT));
        }
        all.order_by(|a, b| (&a.name, a.reason as u8).cmp(&(&b.name, b.reason as u8)));
        all.dedup_by(|other, first| {
            let is_same = other.name == first.name && other.reason == first.reason;
            if is_same {
                first.refused = first.refused.saturating_add(other.refused);
            }
            is_same
        });
        all.order_by_key(|one| std::cmp::Reverse(one.refused));
        all
    }

    fn store_problem(&self) -> Option<Problem> {
        let state = self.store_state.as_ref()?.borrow().clone();
        if let Some(file) = state.unreadable.first() {
            let text =
                format!("runtime overrides and bans in {} cannot be read", file.path.display());
            let advice = format!(
                "repair the file and restart the instance, or move it away; it is not overwritten: {}",
                file.error
            );
            return Some(Problem::new(ProblemCause::OrdersUnsaved, Severity::Warn, text, &advice));
        }
        let error = state.error?;
        // "FILE: No space left on device (os error 28); CONSEQUENCE". The file has another name on
        // each instance.
        let cause = error.split_once(": ").map_or(error.as_str(), |(_, cause)| cause);
        let cause = cause.split([';', '(']).next().unwrap_or_default().trim_end();
        let text = format!("runtime overrides and bans cannot be saved: {cause}");
        let advice = format!("they hold until all instances restart at once; {error}");
        Some(Problem::new(ProblemCause::OrdersUnsaved, Severity::Warn, text, &advice))
    }

    /// Certificates and address lists.
    fn file_problems(&self) -> Vec<Problem> {
        let now = i64::try_from(wall_time().as_secs()).unwrap_or(i64::MAX);
        let mut found = Vec::new();
        for listener in &**self.listeners.load() {
            let name = &listener.settings.name;
            for which in listener.access_list.refused() {
                let text = format!("changed {} of listener {name} cannot be used", which.key());
                let advice = "the former list stays in force, but no reload or start succeeds; `tidegate check` names the errors";
                found.push(refused(text, advice));
            }
            if let Some(store) = &listener.store {
                found.extend(certificate_problems(&format!("listener {name}"), store, now));
            }
        }
        if let Some(tls) = &self.active_config.borrow().config.admin.tls {
            found.extend(certificate_problems("the admin API", &tls.store, now));
        }
        found
    }
}

fn refused(text: String, advice: &str) -> Problem {
    Problem::new(ProblemCause::FilesRefused, Severity::Warn, text.clone(), advice).about([text])
}

/// `now`: in seconds since the epoch.
fn certificate_problems(whose: &str, store: &tidegate_tls::Store, now: i64) -> Vec<Problem> {
    let mut found = Vec::new();
    for (which, is_invalid, finding) in store.findings(now) {
        let cause = if is_invalid {
            ProblemCause::CertificateInvalid
        } else {
            ProblemCause::CertificateExpires
        };
        let subject = format!("{which} of {whose}");
        let text = format!("{subject} {finding}");
        let advice = "replace the files; they are read again within seconds";
        let problem = Problem::new(cause, Severity::error_if(is_invalid), text, advice);
        found.push(problem.about([subject]));
    }
    for tidegate_tls::CasWithoutList { names, advice, .. } in store.cas_without_list() {
        let text = format!("{whose} has no revocation list of {names}");
        let advice = format!("all clients from there are refused; {advice}");
        let problem = Problem::new(ProblemCause::CrlMissing, Severity::Error, text, &advice);
        found.push(problem.about([format!("{names} of {whose}")]));
    }
    if store.mistake_count() > 0 {
        let text = format!("changed certificate files of {whose} cannot be used");
        let advice = "the former ones stay in use; `tidegate reload --check` names the errors";
        found.push(refused(text, advice));
    }
    found
}

fn fault_problem(whose: &str, fault: FileFault) -> Problem {
    let (cause, text, advice) = match fault {
        FileFault::UnusableToken => (
            ProblemCause::FilesRefused,
            format!("changed {whose} cannot be used"),
            "the former token is withdrawn after ten seconds; the log names the error",
        ),
        FileFault::WithdrawnToken => (
            ProblemCause::FilesRefused,
            format!("{whose} is missing, empty or unusable"),
            "its token is refused; write a new one with `tidegate keygen FILE`, and let the instance's user read the file",
        ),
        FileFault::UnusableBrokerTls => (
            ProblemCause::FilesRefused,
            format!("changed certificate files of {whose} cannot be used"),
            "the former ones stay in use; `tidegate reload --check` names the errors",
        ),
        FileFault::EmptiedDenyFile => (
            ProblemCause::DenyFileEmpty,
            format!("{whose} has become empty, and refuses nobody"),
            "restore the file, or confirm the change with `tidegate reload --all`",
        ),
    };
    Problem::new(cause, Severity::Warn, text, advice).about([whose])
}

fn client_failures(since: Instant, last: ConnectFailure) -> ClientFailures {
    ClientFailures {
        last: last.to_string(),
        kind: last.into(),
        hint: last.hint().to_owned(),
        for_s: seconds_since(since),
    }
}

/// Whether a broker is silent, and clients wait there or did so recently. Only an answer to a
/// client ends a silence, and no client may come, so without recent evidence the problem would
/// never end.
fn leaves_clients_waiting(report: &EndpointReport) -> bool {
    let is_recent = |sent_at| now() < sent_at + SILENT_AFTER + RECENT;
    report.view.is_silent
        && !report.view.is_silence_disputed
        && (report.traffic.pending > 0 || report.traffic.unanswered_at.is_some_and(is_recent))
}

fn pool_condition(running: &RunningPool, baseline: &Baseline, ends: &RecentEnds) -> PoolCondition {
    let (pool, reports) = (&running.pool, running.pool.report());
    let pool_max = pool.settings().max_connections;
    let broker = |report: &EndpointReport| {
        let (view, recent) = (&report.view, baseline.added(pool.name(), report));
        let failing = view.failing.filter(FailureStreak::is_certain);
        let failing = failing.map(|failing| client_failures(failing.since, failing.last));
        let is_silent = leaves_clients_waiting(report);
        let hangs =
            is_silent && report.traffic.overdue > 1 && seconds_since(view.since) >= HANGS_AFTER_S;
        let max = view.target.max_connections.or(pool_max);
        BrokerCondition {
            address: view.id().to_string(),
            name: view.target.name.clone(),
            state: Some(view.state),
            why: if accepts_settings(pool, report) {
                without_settings_hints(&view.why)
            } else {
                view.why.clone()
            },
            failure: view.failure,
            was_never_up: view.first_up_at.is_none(),
            for_s: seconds_since(view.since),
            priority: view.target.priority,
            is_elsewhere: report.is_elsewhere,
            is_drained: view.drain,
            is_full: max.is_some_and(|max| report.cluster >= max.into()),
            is_silent,
            fails_logins: (report.traffic.logins_failed_at)
                .is_some_and(|at| seconds_since(at) < FAILURE_COUNTS_FOR.as_secs()),
            connections: report.cluster,
            failing: failing.or_else(|| {
                hangs.then(|| client_failures(view.since, ConnectFailure::ConnackTimeout))
            }),
            refusal_at_limit: view.refusal_at_limit.map(|last| client_failures(view.since, last)),
            answered_ago_ms: report.traffic.last_success.map(ms_since),
            answers: recent.answer_times.count().into(),
            connack_ms: recent.answer_times.quantile(0.5).map_or(0, ms),
            failures: recent.failures,
            refused: ends.refused_by(pool.name(), view.id()),
        }
    };
    let out_since = *running.outage.borrow();
    let is_out = !reports.iter().any(|report| report.view.serves());
    let fallback = pool.fallback().status().filter(|(_, since)| since.is_some());
    let error = running.discovery.borrow().last_error.clone();
    let gone = pool.departures.lock().unreplaced(now()).into_iter().take(NAMES_MAX);
    PoolCondition {
        name: pool.name().to_owned(),
        outage_s: is_out.then(|| out_since.map_or(0, |since| since.elapsed().as_secs())),
        fallback: fallback.map(|(settings, _)| settings.pool.clone()),
        denies_trial: pool.fallback().is_trial_denied(),
        blocked: pool.blocked().map(|(since, last)| client_failures(since, last)),
        discovery_error: error.map(|error| (running.source(), error)),
        vanished_obstacle: vanished_obstacle(pool).map(|obstacle| obstacle.to_string()),
        failing_logins: pool.failing_logins(),
        waiting: pool.intake_counts().map_or(0, |(waiting, _)| waiting.into()),
        accepted_ago_ms: pool.accepted_at().map(ms_since),
        proof: pool.settings_proof(),
        unserved: ends.unserved(pool.name()),
        split: running.split(),
        routing_obstacle: running.routing_obstacle(),
        gone: gone.map(|(at, broker)| (broker.to_string(), seconds_since(at))).collect(),
        brokers: reports.iter().map(broker).collect(),
    }
}
