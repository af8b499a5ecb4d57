//! Finds what is wrong, for `GET /api/v1/problems`: the state of the instance, read as an operator would, in sentences with a remedy.

use super::InstanceBackend;
use crate::admin::AdminBackend as _;
use crate::admin::history::RecentActivity;
use crate::api::busiest::BusiestView;
use crate::api::problems::ProblemSection::{self, Brokers, Busiest, Instances, Listeners, Orders};
use crate::api::problems::{ProblemView, Severity, sort as sort_problems};
use crate::api::views::{EndpointView, MemberView, PoolView, StatusView};
use crate::clock::wall_time;
use crate::close_reason::CloseReason;
use crate::pool::Pool;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::view::{ClusterView, MemberState};

/// Connects of one client id to the tier in ten minutes, or refused connects of one address, that count as a reconnect loop.
const RECONNECT_LOOP: u64 = 30;

/// The lowest threshold for one instance, however many instances share [`RECONNECT_LOOP`].
const RECONNECT_LOOP_MIN: u64 = 10;

/// Most clients that are reported by name. One cause may put thousands into a loop.
const NAMED_CLIENTS_MAX: usize = 5;

/// Characters of a client id that are shown.
const ID_CHARS_MAX: usize = 64;

/// A client whose last connect is older than this has stopped looping.
const ONGOING_S: u64 = 60;

/// Clients per second that make a storm, if it is also [`STORM_TIMES`] as many as usual.
const STORM_PER_S: f64 = 20.0;
const STORM_TIMES: f64 = 5.0;

/// Waiting clients that count as a problem. A few always wait during the handshakes of others.
const WAITING_MIN: u64 = 20;

/// The fraction of a limit from which its use is a problem.
const NEAR_LIMIT: f64 = 0.9;

/// Wall clocks that differ by more make it hard to compare logs. Members that differ by far more do not understand each other.
const SKEW_MS: u64 = 2000;

pub(super) fn problem(
    level: Severity,
    section: ProblemSection,
    text: String,
    advice: impl Into<String>,
) -> ProblemView {
    ProblemView {
        instance: String::new(),
        level: level.into(),
        section: section.into(),
        pool: None,
        endpoint: None,
        text,
        advice: advice.into(),
        for_s: None,
    }
}

impl InstanceBackend {
    pub(super) fn find_problems(&self) -> Vec<ProblemView> {
        let status = self.status();
        let mut found = Vec::new();
        for pool in self.pools() {
            check_pool(&pool, &status, &mut found);
        }
        let pools = self.pools.load();
        let has_brokers = |name: &str| status.outages.iter().all(|outage| outage.pool != name);
        let pools = pools.configured().filter(|pool| has_brokers(pool.name()));
        found.extend(pools.filter_map(blocked_pool_problem));
        let recent = self.history.recent();
        self.check_storms(&recent, &mut found);
        check_instance(&status, &mut found);
        check_members(&self.members(), &mut found);
        if let Some(view) = self.view() {
            check_cluster(&view, &mut found);
        }
        self.check_name(&mut found);
        self.check_clients(&mut found);
        if let Some(error) = self.store_error.as_ref().and_then(|stored| stored.borrow().clone()) {
            // "FILE: No space left on device (os error 28); CONSEQUENCE". The file has another name on each instance.
            let cause = error.split_once(": ").map_or(error.as_str(), |(_, cause)| cause);
            let cause = cause.split([';', '(']).next().unwrap_or_default().trim_end();
            let text = format!("operators' orders and bans cannot be saved: {cause}");
            let advice = format!("they hold until all instances restart at once; {error}");
            found.push(problem(Severity::Warn, Orders, text, advice));
        }
        self.check_files(&mut found);
        check_refusals(&recent, !status.outages.is_empty(), &mut found);
        for problem in &mut found {
            problem.instance.clone_from(&self.name);
        }
        sort_problems(&mut found);
        found
    }

    /// Many clients that connect at once, and those that wait for their turn.
    fn check_storms(&self, recent: &RecentActivity, found: &mut Vec<ProblemView>) {
        let pools = self.pools.load();
        let counts = pools.configured().filter_map(Pool::intake_counts);
        let waiting: u64 = counts.map(|(waiting, _)| u64::from(waiting)).sum();
        let is_storm = recent.connects_per_s >= STORM_PER_S
            && recent.connects_per_s >= STORM_TIMES * recent.usual_connects_per_s;
        if !is_storm && waiting < WAITING_MIN {
            return;
        }
        let waits = if waiting >= WAITING_MIN {
            ", and some wait for their turn (`admission`)"
        } else {
            ""
        };
        let text = format!("many more clients connect than usual{waits}");
        let advice = "they come back after an outage or an update; it ends by itself";
        found.push(problem(Severity::Warn, Instances, text, advice));
    }

    fn check_clients(&self, found: &mut Vec<ProblemView>) {
        let now = tokio::time::Instant::now().into_std();
        let has_conflict = |client_id: &str| {
            let pools = self.pools.load();
            pools.configured().any(|pool| pool.conflicts().other_client(client_id, now).is_some())
        };
        // A client in a loop connects to all instances in turn.
        let connects_min =
            RECONNECT_LOOP.div_ceil(self.member_count().into()).max(RECONNECT_LOOP_MIN);
        let busiest = self.clients.busiest(usize::MAX, connects_min);
        let problems =
            busiest.iter().filter_map(|client| client_problem(client, connects_min, has_conflict));
        found.extend(problems.take(NAMED_CLIENTS_MAX));
    }

    /// Certificates and address lists.
    fn check_files(&self, found: &mut Vec<ProblemView>) {
        let now = i64::try_from(wall_time().as_secs()).unwrap_or(i64::MAX);
        for listener in &**self.listeners.load() {
            let name = &listener.settings.name;
            for which in listener.access_list.refused() {
                let text = format!("changed {} of listener {name} cannot be used", which.key());
                let advice = "the former list stays in force, but no reload or start succeeds; `tidegate check` names the mistakes";
                found.push(problem(Severity::Warn, Listeners, text, advice));
            }
            let Some(store) = &listener.store else {
                continue;
            };
            for (which, is_invalid, finding) in store.findings(now) {
                let level = if is_invalid { Severity::Error } else { Severity::Warn };
                let text = format!("{which} of listener {name} {finding}");
                let advice = "replace the files; they are read again within seconds";
                found.push(problem(level, Listeners, text, advice));
            }
            if store.mistake_count() > 0 {
                let text = format!("changed certificate files of listener {name} cannot be used");
                let advice =
                    "the former ones stay in use; `tidegate reload --check` names the mistakes";
                found.push(problem(Severity::Warn, Listeners, text, advice));
            }
        }
    }
}

/// A pool whose brokers seem to work but accept no client.
fn blocked_pool_problem(pool: &Pool) -> Option<ProblemView> {
    let (since, last) = pool.blocked()?;
    let name = pool.name().to_owned();
    let text = format!("no client gets through to a broker of pool {name}: {last}");
    let is_replaced = pool.fallback().status().is_some_and(|(_, since)| since.is_some());
    let level = if is_replaced { Severity::Warn } else { Severity::Error };
    let problem = problem(level, Brokers, text, last.hint());
    let for_s = tokio::time::Instant::now().into_std().saturating_duration_since(since).as_secs();
    Some(ProblemView { pool: Some(name), for_s: Some(for_s), ..problem })
}

fn check_pool(pool: &PoolView, status: &StatusView, found: &mut Vec<ProblemView>) {
    let name = &pool.name;
    let with_pool = |problem: ProblemView| ProblemView { pool: Some(name.clone()), ..problem };
    let is_known = !pool.endpoints.is_empty();
    let outage = status.outages.iter().find(|outage| outage.pool == *name);
    let fallback = pool.fallback.as_ref().filter(|fallback| fallback.on_for_s.is_some());
    if let Some(outage) = outage {
        let (level, consequence) = match fallback {
            Some(fallback) => {
                (Severity::Warn, format!("; pool {} serves its clients", fallback.pool))
            }
            None => (Severity::Error, ": its clients are refused".to_owned()),
        };
        let text = format!("pool {name} has no working broker{consequence}");
        let advice =
            if is_known { "the reason of each broker is below" } else { "no broker is known" };
        let problem = problem(level, Brokers, text, advice);
        found.push(with_pool(ProblemView { for_s: Some(outage.for_s), ..problem }));
    }
    let is_full = |endpoint: &EndpointView| {
        endpoint.max_connections.is_some_and(|max| endpoint.cluster_connections >= max.into())
    };
    let mut eligible = pool.endpoints.iter().filter(|endpoint| endpoint.eligible).peekable();
    if eligible.peek().is_some() && eligible.all(is_full) {
        let (level, consequence) = match fallback {
            Some(fallback) => {
                (Severity::Warn, format!("; pool {} serves new clients", fallback.pool))
            }
            None => (Severity::Error, ": new clients are refused".to_owned()),
        };
        let text = format!("all brokers of pool {name} are at max_connections{consequence}");
        let advice = "raise max_connections, or add a broker";
        found.push(with_pool(problem(level, Brokers, text, advice)));
    }
    if let Some(error) = &pool.discovery.last_error {
        let kept = if is_known { "; the brokers of the last answer stay in use" } else { "" };
        let text = format!("DNS fails for pool {name}: {error}{kept}");
        let advice = format!("check the name and the name servers: {}", pool.discovery.source);
        let level = if is_known { Severity::Warn } else { Severity::Error };
        found.push(with_pool(problem(level, Brokers, text, advice)));
    }
    let is_outage = outage.is_some();
    let endpoints =
        pool.endpoints.iter().filter_map(|endpoint| endpoint_problem(endpoint, is_outage));
    found.extend(endpoints.map(with_pool));
}

fn endpoint_problem(endpoint: &EndpointView, is_outage: bool) -> Option<ProblemView> {
    let (address, why) = (&endpoint.address, without_duration(&endpoint.why));
    let is_gone = endpoint.state == EndpointState::Vanished;
    let text = match endpoint.state.known() {
        Some(state @ (EndpointState::Down | EndpointState::Ejected | EndpointState::Degraded)) => {
            format!("broker {address} is {}: {why}", state.label().replace('_', " "))
        }
        _ if endpoint.failing => format!("broker {address} refuses or loses clients: {why}"),
        _ if is_gone && endpoint.cluster_connections > 0 && !endpoint.drain => {
            let left = endpoint.cluster_connections;
            format!("broker {address} is no longer in DNS and still has {left} connections")
        }
        _ => return None,
    };
    let level = if is_outage && !is_gone { Severity::Error } else { Severity::Warn };
    let advice = if is_gone {
        format!("if it is to be stopped: `tidegate empty {address}`")
    } else if endpoint.drain {
        "it is drained, so this may be intended".to_owned()
    } else {
        let others = if is_outage { "" } else { "; clients go to the others" };
        let is_refused = why.contains("refused");
        let remedy =
            if is_refused { "start it" } else { "look at its host and at the network between" };
        format!("{remedy}{others}")
    };
    let problem = problem(level, Brokers, text, advice);
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an age")]
    let for_s = (!endpoint.failing).then_some(endpoint.state_age_s as u64);
    Some(ProblemView { endpoint: Some(address.to_string()), for_s, ..problem })
}

/// `for 11 s: connect refused` without the beginning, which differs from member to member.
fn without_duration(why: &str) -> &str {
    why.split_once(": ").filter(|(span, _)| span.starts_with("for ")).map_or(why, |(_, why)| why)
}

fn check_instance(status: &StatusView, found: &mut Vec<ProblemView>) {
    let name = &status.name;
    let mut add = |level, text: String, advice: &str| {
        found.push(problem(level, Instances, text, advice));
    };
    if status.phase != "ready" {
        add(
            Severity::Warn,
            format!("instance {name} is {}: it takes no new clients", status.phase),
            "clients that it has go to the others",
        );
    }
    if status.short_of_memory {
        add(
            Severity::Error,
            format!("instance {name} has reached limits.memory: it refuses new clients"),
            "add an instance, or raise the limit",
        );
    }
    let (open, most) = (status.connections, status.connections_limit as u64);
    if open as f64 >= NEAR_LIMIT * most as f64 && most > 0 {
        let (level, consequence) = if open >= most {
            (Severity::Error, ": new clients wait until a connection closes")
        } else {
            (Severity::Warn, "")
        };
        add(
            level,
            format!("instance {name} has {open} of at most {most} connections{consequence}"),
            "add an instance, or raise limits.max_connections and the limit of open files",
        );
    }
    if status.name_taken {
        add(
            Severity::Error,
            format!("two instances are called {name}: the others count only one of them"),
            "give each its own instance.name",
        );
    }
    if status.config_file_differs {
        add(
            Severity::Warn,
            format!("the configuration file of {name} differs from the running configuration"),
            "`tidegate reload --check` shows the differences",
        );
    }
}

fn check_members(members: &[MemberView], found: &mut Vec<ProblemView>) {
    let own = members.iter().find(|member| member.is_self);
    for member in members {
        let id = &member.id;
        let age = Some(member.record_age_ms / 1000);
        let (text, advice) = match member.state.known() {
            Some(MemberState::Lost) => (
                format!("instance {id} is silent: it has stopped, or the network between is cut"),
                "look at its host and its cluster.keys_file; its connections are not counted, so brokers may fill unevenly",
            ),
            Some(MemberState::Indirect) => (
                format!("messages of instance {id} arrive only through others"),
                "check the UDP port between the two",
            ),
            Some(MemberState::Alive | MemberState::Leaving | MemberState::Gone) | None => {
                let differs = own.is_some_and(|own| {
                    !member.config_fingerprint.is_empty()
                        && member.config_fingerprint != own.config_fingerprint
                });
                if differs && member.state == MemberState::Alive {
                    let text = "the pools are not configured alike on all instances".to_owned();
                    let advice = "`tidegate members` shows which differ; `tidegate reload` reads the file again";
                    if !found.iter().any(|problem| problem.text == text) {
                        found.push(problem(Severity::Warn, Instances, text, advice));
                    }
                }
                continue;
            }
        };
        let problem = problem(Severity::Warn, Instances, text, advice);
        found.push(ProblemView { for_s: age, ..problem });
    }
}

fn check_cluster(view: &ClusterView, found: &mut Vec<ProblemView>) {
    for (address, obstacle) in &*view.incompatible {
        let text = format!("the instance at {address} does not count here: {obstacle}");
        found.push(problem(Severity::Warn, Instances, text, ""));
    }
    if let Some(since) = view.alone_since.filter(|_| !view.all_left()) {
        let now = tokio::time::Instant::now().into_std();
        let name = &view.own_id;
        let text = format!("instance {name} is alone: no other member answers it");
        let advice = "check cluster.seeds, the keys, and UDP between the hosts; it balances by its own counts";
        let problem = problem(Severity::Warn, Instances, text, advice);
        let for_s = Some(now.saturating_duration_since(since).as_secs());
        found.push(ProblemView { for_s, ..problem });
    }
    if view.clock_skew_ms.unsigned_abs() > SKEW_MS {
        let (name, seconds) = (&view.own_id, view.clock_skew_ms.unsigned_abs() / 1000);
        let side = if view.clock_skew_ms > 0 { "behind" } else { "ahead of" };
        let text =
            format!("the clock of instance {name} is {seconds} s {side} those of the others");
        found.push(problem(Severity::Warn, Instances, text, "set it (NTP)"));
    }
}

fn client_problem(
    client: &BusiestView,
    connects_min: u64,
    has_conflict: impl Fn(&str) -> bool,
) -> Option<ProblemView> {
    let BusiestView { kind, name, connects, refused, last_reason, last_refusal, .. } = client;
    if client.last_ago_s > ONGOING_S {
        return None;
    }
    // Clients may have ids of any length.
    let shown: String = name.chars().take(ID_CHARS_MAX).collect();
    let shows_more = if is_literal(name) {
        format!("`tidegate why {name}` shows more")
    } else {
        "`tidegate clients --sort connects` shows more".to_owned()
    };
    let refusal = last_refusal.as_deref().and_then(CloseReason::of);
    // A refused client retries, and is reported by its address.
    let is_served = 2 * refused < *connects;
    let (text, advice) = match (kind.as_str(), refusal) {
        ("client_id", _) if *connects >= connects_min && has_conflict(name) => {
            (format!("two clients use client id {shown} and disconnect each other"), shows_more)
        }
        ("client_id", _) if *connects >= connects_min && is_served => (
            format!("client {shown} connects again and again{}", describe_close(last_reason)),
            shows_more,
        ),
        ("address", Some(reason)) if *refused >= connects_min && reason.is_fault_of_client() => (
            format!("{shown} is refused again and again: {}", describe_refusal(reason)),
            format!("{shows_more}; a ban would also keep out all others behind this address"),
        ),
        _ => return None,
    };
    Some(problem(Severity::Warn, Busiest, text, advice))
}

fn describe_close(reason: &str) -> String {
    match CloseReason::of(reason) {
        Some(CloseReason::ClientClosed | CloseReason::ClientError) => {
            ", and hangs up itself".to_owned()
        }
        Some(CloseReason::EndpointClosed) => ", and the broker closes its connections".to_owned(),
        _ => format!(", and its connections end with {reason}"),
    }
}

/// Whether a shell takes it literally. Operators copy commands, and clients choose their ids.
fn is_literal(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._:/@%+,-".contains(&byte);
    !name.is_empty()
        && name.len() <= ID_CHARS_MAX
        && !name.starts_with('-')
        && name.bytes().all(is_plain)
}

/// The reason in plain words, with its label in the access log.
fn describe_refusal(reason: CloseReason) -> String {
    format!("{} ({})", reason.summary(), reason.label())
}

/// Reports clients of any address that got no broker, if there are many. Causes that the operator can fix come before client errors.
fn check_refusals(recent: &RecentActivity, has_outage: bool, found: &mut Vec<ProblemView>) {
    const MANY: u64 = 10;
    let count = |reason: CloseReason| recent.closed[reason];
    // Half of the clients that connected within the minute.
    let is_most = |reason| count(reason) as f64 > 30.0 * recent.connects_per_s;
    let is_of_interest = |reason: &CloseReason| match reason {
        // These refusals are intended, unless they hit most clients.
        CloseReason::Banned | CloseReason::AddressDenied => is_most(*reason),
        // Without an outage, the brokers have recovered.
        CloseReason::NoEndpoint => has_outage,
        _ => true,
    };
    let reasons = CloseReason::ALL.into_iter().filter(|reason| reason.is_refusal());
    let is_over = |reason| recent.closed_lately[reason] == 0;
    let reasons = reasons
        .filter(|reason| count(*reason) >= MANY && !is_over(*reason) && is_of_interest(reason));
    let Some(reason) = reasons.max_by_key(|reason| (!reason.is_fault_of_client(), count(*reason)))
    else {
        return;
    };
    let is_most = is_most(reason);
    let level =
        if reason.is_fault_of_client() && !is_most { Severity::Warn } else { Severity::Error };
    let share = if is_most { "most" } else { "some" };
    let text = format!("{share} clients are refused: {}", describe_refusal(reason));
    let advice = match reason {
        CloseReason::Banned => "`tidegate bans` lists the bans, `tidegate unban` ends one",
        _ => "`tidegate clients --sort connects` says who they are",
    };
    found.push(problem(level, Listeners, text, advice));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(kind: &str, name: &str, connects: u64, refused: u64, refusal: &str) -> BusiestView {
        BusiestView {
            kind: kind.into(),
            name: name.into(),
            connects,
            refused,
            bytes: 0,
            last_reason: "client_closed".into(),
            last_ago_s: 1,
            last_refusal: Some(refusal.to_owned()).filter(|refusal| !refusal.is_empty()),
            instances: Vec::new(),
        }
    }

    #[test]
    fn a_client_that_connects_too_often_is_reported_once_with_the_cause() {
        let text = |client: &BusiestView, has_conflict| {
            client_problem(client, 30, |_| has_conflict).map(|problem| problem.text)
        };
        let looping = busy("client_id", "a", 30, 0, "");
        assert!(text(&looping, false).unwrap().contains("client a connects again and again"));
        assert!(text(&looping, true).unwrap().contains("two clients use client id a"));
        let guessing = busy("address", "10.0.0.5", 40, 40, "connect_refused");
        assert!(text(&guessing, false).unwrap().contains("wrong password"));
        for client in [
            busy("client_id", "a", 29, 0, ""),
            // It is reported by its address.
            busy("client_id", "a", 40, 40, "connect_refused"),
            // In a storm the clients are not to blame.
            busy("address", "10.0.0.5", 90, 80, "overloaded"),
            busy("address", "10.0.0.5", 900, 0, ""),
            BusiestView { last_ago_s: 61, ..busy("client_id", "a", 90, 0, "") },
        ] {
            assert_eq!(text(&client, false), None, "{client:?}");
        }
    }

    #[test]
    fn an_id_that_a_shell_would_interpret_is_in_no_command() {
        for name in ["$(reboot)", "a; reboot", "a` b `c", "--force", "", &"a".repeat(65)] {
            assert!(!is_literal(name), "{name}");
            let problem =
                client_problem(&busy("client_id", name, 90, 0, ""), 30, |_| false).unwrap();
            assert_eq!(problem.advice, "`tidegate clients --sort connects` shows more");
        }
        assert!(["meter-7", "10.0.0.5", "2001:db8::/64"].into_iter().all(is_literal));
    }

    #[test]
    fn the_same_reason_reads_the_same_on_each_member() {
        assert_eq!(without_duration("for 11 s: connect refused"), "connect refused");
        assert_eq!(without_duration("full: 3 connections"), "full: 3 connections");
    }
}
