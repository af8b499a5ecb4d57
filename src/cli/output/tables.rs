//! The output of the commands about an instance, its pools and members.

use super::cell::{
    age, by_address, milliseconds, optional, plain, rate, rounded, span, warning_lines, yes_no,
};
use super::columns::{Columns, TableStyle, Width, labelled};
use super::levelling::{fallback, uneven};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use tidegate_api::closing::JobView;
use tidegate_api::closing::OldProcessView;
use tidegate_api::history::{EndpointHistory, HistoryView};
use tidegate_api::problems::ProblemView;
use tidegate_api::views::{
    DiscoveryView, EndpointView, MembersView, PoolView, ReadinessView, ReloadView, StatusView,
};
use tidegate_tier::sort::SharedSort as _;

/// What the whole tier knows about pools.
#[derive(Debug, Default)]
pub(crate) struct PoolExtras {
    /// The last minute.
    pub(crate) history: HistoryView,
    pub(crate) problems: Vec<ProblemView>,
}

/// `tidegate pools`: for each pool a summary line, a table of its brokers and its problems, sorted
/// by name and address.
pub(crate) fn pools_table(
    pools: &[PoolView],
    extras: &PoolExtras,
    style: impl Into<TableStyle>,
) -> String {
    let style = style.into();
    let mut pools = Vec::from_iter(pools);
    pools.order_by_key(|pool| &pool.name);
    let mut out = String::new();
    for pool in pools {
        if !out.is_empty() {
            out.push('\n');
        }
        let affinity = pool.affinity.as_ref().map(|key| format!(", affinity {}", plain(key)));
        let zone = pool.zone.as_ref().map(|zone| format!(", zone {}", plain(zone)));
        let line = format!(
            "pool {}: {}{}, {} here, {} over the tier, spread {}, {}{}\n",
            plain(&pool.name),
            plain(&pool.policy),
            affinity.unwrap_or_default(),
            pool.own_connections,
            pool.cluster_connections,
            spread(pool),
            discovery(&pool.discovery),
            zone.unwrap_or_default(),
        );
        out.extend([line, endpoints_table(pool, &extras.history, style), fallback(pool)]);
        let problems = extras.problems.iter().filter(|one| one.pool.as_ref() == Some(&pool.name));
        if !problems
            .clone()
            .any(|problem| LEVEL_OBSTACLES.split(' ').any(|cause| cause == problem.cause))
        {
            out += &uneven(pool);
        }
        out.extend(problems.map(problem_lines));
    }
    if out.is_empty() { "no pools\n".to_owned() } else { out }
}

/// With these problems, rebalancing would send clients to a broker that fails them.
const LEVEL_OBSTACLES: &str =
    "broker_fails broker_full job_paused logins_refused logins_time_out pool_blocked pool_full";

fn endpoints_table(pool: &PoolView, history: &HistoryView, style: TableStyle) -> String {
    let mut endpoints = Vec::from_iter(&pool.endpoints);
    endpoints.order_by_key(|endpoint| by_address(&endpoint.address));
    let recent = |one: &EndpointView| history.endpoint(&pool.name, &one.address.to_string());
    let has_names = style.width == Width::Wide || endpoints.iter().any(|one| !one.name.is_empty());
    let mut table = Columns::new(endpoints, style)
        .column("BROKER", |one| plain(&one.address))
        .column_if(has_names, "NAME", |one| plain(&one.name));
    if pool.endpoints.iter().any(|endpoint| endpoint.zone.is_some()) {
        table = table.if_different("ZONE", |one| optional(one.zone.as_ref()));
    }
    table
        .column("STATE", |one| plain(&one.state))
        .wide(
            "ELIGIBLE",
            |one| if one.last_resort { "last".to_owned() } else { yes_no(one.eligible) },
        )
        // Different priorities mean that some brokers are a fallback.
        .if_different(">PRIORITY", |one| plain(&one.priority))
        .if_different(">WEIGHT", |one| plain(&one.weight))
        .column(">CLIENTS", |one| plain(&one.cluster_connections))
        .column(">HERE", |one| plain(&one.own_connections))
        .wide(">PENDING", |one| plain(&one.own_pending))
        .wide(">MAX", |one| optional(one.max_connections))
        .wide(">CONNECTS/S", |one| {
            optional(recent(one).and_then(|past| *past.connects_per_s.last()?).map(rate))
        })
        .column(">FAILED/S", |one| {
            optional(recent(one).and_then(|past| *past.failures_per_s.last()?).map(rate))
        })
        .column(">CONNACK", |one| {
            optional(recent(one).and_then(EndpointHistory::connack_ms).map(milliseconds))
        })
        .column("WHY", |one| plain(&one.why))
        .print()
}

/// Number of fingerprint digits shown; enough to tell two configurations apart.
const FINGERPRINT_SHOWN: usize = 8;

/// `tidegate members`: one line per member, sorted by id. A star marks the one that replied.
pub(crate) fn members_table(response: &MembersView, style: impl Into<TableStyle>) -> String {
    let style = style.into();
    let is_wide = style.width == Width::Wide;
    let rows = response.rows();
    let mut members = Vec::from_iter(&rows);
    members.order_by_key(|member| plain(&member.id));
    let reported = members.iter().map(|member| &member.listeners_fingerprint);
    let reported: BTreeSet<_> = reported.filter(|reported| !reported.is_empty()).collect();
    let shown = if is_wide { usize::MAX } else { FINGERPRINT_SHOWN };
    let fingerprint = |text: &str| plain(text).chars().take(shown).collect();
    Columns::new(members, style)
        .column("INSTANCE", |one| plain(&one.id) + if one.is_self { " *" } else { "" })
        .column("ADDRESS", |one| optional(one.address))
        .column("STATE", |one| plain(&one.shown_state()))
        .column(
            ">CONNECTIONS",
            |one| if one.uncounted { "?".into() } else { plain(&one.connections) },
        )
        .column(">AGE", |one| age(one.record_age_ms))
        .column("VERSION", |one| plain(&one.version))
        // The commit distinguishes builds of the same version.
        .if_different("COMMIT", |one| plain(&one.commit))
        .column("CONFIG", |one| fingerprint(&one.config_fingerprint))
        .column_if(is_wide || reported.len() > 1, "LISTENERS", |one| {
            fingerprint(&one.listeners_fingerprint)
        })
        .wide(">GENERATION", |one| plain(&one.generation))
        .print()
}

/// `tidegate status`: one value per line, then the problems.
pub(crate) fn status_table(status: &StatusView, problems: &[ProblemView]) -> String {
    let mut rows = vec![
        ("name", plain(&status.name)),
        ("version", plain(&status.version)),
        ("commit", plain(&status.commit)),
        ("phase", phase(&status.phase, status.ready)),
        ("ready", yes_no(status.ready)),
        ("uptime", span(status.uptime_s)),
        ("connections", plain(&status.connections)),
        ("limit", plain(&status.connections_limit)),
        ("joined", plain(&status.joined)),
        ("instances", plain(&status.members)),
        ("pools", plain(&status.pools)),
        ("config", plain(&status.config_fingerprint)),
    ];
    if status.config_file_differs {
        let value = "is not what is in force; tidegate reload --check says how it differs";
        rows.push(("file", value.to_owned()));
    }
    if status.short_of_memory {
        rows.push(("memory", "is at limits.memory: new clients are refused".to_owned()));
    }
    if status.name_taken {
        let value = "another instance has it too, and the others count one of the two; the log says where it is";
        rows.push(("twin", value.to_owned()));
    }
    for outage in &status.outages {
        let (pool, since) = (plain(&outage.pool), span(outage.for_s));
        rows.push(("outage", format!("pool {pool} has had no healthy broker for {since}")));
    }
    rows.extend(status.old_processes.iter().map(|old| ("old process", old_process_line(old))));
    rows.extend(status.closing.iter().map(|job| ("closing", job_line(job))));
    labelled(&rows) + &problems.iter().map(problem_lines).collect::<String>()
}

/// `tidegate status` without the right to read more.
pub(crate) fn readiness_table(readiness: &ReadinessView) -> String {
    labelled(&[
        ("phase", phase(&readiness.phase, readiness.ready)),
        ("ready", yes_no(readiness.ready)),
        ("more", "with the token of the admin API (--token-file); if it has none, see what `tidegate pools` advises".to_owned()),
    ])
}

/// The phase `ready` only means that the instance is not stopping. Without a broker, the word would
/// contradict the next row.
fn phase(phase: &str, is_ready: bool) -> String {
    plain(if phase == "ready" && !is_ready { "running" } else { phase })
}

fn job_line(job: &JobView) -> String {
    let JobView { cause, pool, target, why, left, closed, age_s, .. } = job;
    let target = target.as_ref().map(|target| format!(" {target}")).unwrap_or_default();
    let pool = pool.as_ref().map(|pool| format!(" in pool {pool}")).unwrap_or_default();
    let pace = job_pace(job);
    let age = span(*age_s);
    let why = why.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
    plain(&format!("{cause}{target}{pool}: {closed} closed, {left} left, {pace}, for {age}{why}"))
}

/// The rate of a job, or what holds it up.
fn job_pace(job: &JobView) -> String {
    const WAITING: &str = "waiting for closed clients to get in again";
    match (job.is_waiting, job.unserved) {
        (true, 0) => WAITING.to_owned(),
        (true, unserved) => format!("{WAITING} ({unserved} tried and failed)"),
        (false, _) if job.phase == "closing" => format!("up to {} a second", job.rate),
        (false, _) => job.phase.clone(),
    }
}

/// A line for the problem, and one for its remedy.
fn problem_lines(problem: &ProblemView) -> String {
    let since = problem.for_s.map(|seconds| format!(", for {}", span(seconds))).unwrap_or_default();
    let mut out = format!("{}: {}{since}\n", plain(&problem.level), plain(&problem.text));
    if !problem.advice.is_empty() {
        writeln!(out, "  {}", plain(&problem.advice)).ok();
    }
    out
}

/// `tidegate reload`: the changed keys.
pub(crate) fn reload_lines(response: &ReloadView) -> String {
    let heading = match (response.taken, response.changes.is_empty()) {
        (true, true) => {
            "reloaded; certificates, keys and lists were checked for changes, nothing else was new"
        }
        (true, false) => "reloaded; it has changed:",
        (false, true) => "nothing would change",
        (false, false) => "this would change:",
    };
    let mut out = format!("{heading}\n");
    for change in &response.changes {
        let what = match (&change.from, &change.to) {
            (Some(from), Some(to)) => format!("{} -> {}", plain(from), plain(to)),
            (None, Some(to)) => format!("new: {}", plain(to)),
            (Some(from), None) => format!("gone, was {}", plain(from)),
            (None, None) => "another secret".to_owned(),
        };
        writeln!(out, "  {}: {what}", plain(&change.key)).ok();
    }
    out + &warning_lines(&response.warnings)
}

/// Mean number of connections per endpoint from which the percentage is meaningful.
const MEAN_SHOWN: u64 = 10;

/// Largest minus smallest number of connections per weight, and the percentage of the mean unless
/// the mean is small.
fn spread(pool: &PoolView) -> String {
    let apart = rounded(pool.spread.connections);
    match pool.cluster_connections {
        0 => "-".to_owned(),
        total if total < MEAN_SHOWN * pool.endpoints.len() as u64 => apart,
        _ => format!("{apart} ({:.1} %)", pool.spread.ratio * 100.0),
    }
}

fn discovery(discovery: &DiscoveryView) -> String {
    let mut out = plain(&discovery.source);
    if discovery.stale {
        out.push_str(" (stale)");
    }
    if let Some(error) = &discovery.last_error {
        write!(out, ", last error: {}", plain(error)).ok();
    }
    out
}

/// Such as `4711: release 0.10.0, replaced 3h ago, 120 clients`.
fn old_process_line(old: &OldProcessView) -> String {
    let member = old.member.as_ref().map(|name| format!(" ({})", plain(name))).unwrap_or_default();
    let pid = old.pid.map_or_else(|| "with an unknown id".to_owned(), |pid| pid.to_string());
    let facts = [
        old.version.as_ref().map(|version| format!("release {}", plain(version))),
        old.age_s.map(|age_s| format!("replaced {} ago", span(age_s))),
        old.connections.map(|connections| crate::cli::counted(connections, "client")),
        old.retiring.then(|| "retiring".to_owned()),
        old.silent.then(|| {
            let is_no_member = old.apart && old.member.is_none();
            if is_no_member { "only `tidegate retire` reaches it" } else { "does not answer" }
                .to_owned()
        }),
    ];
    let facts: Vec<_> = facts.into_iter().flatten().collect();
    format!("{pid}{member}{}{}", if facts.is_empty() { "" } else { ": " }, facts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::view;
    use serde_json::{Value, json};

    #[test]
    fn a_job_that_waits_shows_that_in_place_of_its_rate() {
        for (is_waiting, unserved, expected) in [
            (false, 1, "up to 500 a second"),
            (true, 0, "waiting for closed clients to get in again"),
            (true, 1, "waiting for closed clients to get in again (1 tried and failed)"),
        ] {
            let job = json!({ "cause": "level", "phase": "closing", "rate": 500, "closed": 6, "left": 34,
                              "age_s": 9, "is_waiting": is_waiting, "unserved": unserved });
            assert_eq!(
                job_line(&view(&job)),
                format!("level: 6 closed, 34 left, {expected}, for 9 s")
            );
        }
    }

    fn pools_table(response: &Value, style: impl Into<TableStyle>) -> String {
        let history = json!({ "endpoints": [
            { "pool": "emqx", "address": "10.0.0.9:1883", "failures_per_s": [3.0, 0.5], "connack_median_ms": [7, 1966, null] },
        ] });
        let extras = PoolExtras {
            history: view(&history),
            problems: view(&json!([{ "pool": "z", "level": "error", "text": "no broker" }])),
        };
        super::pools_table(&view::<Vec<_>>(&response["pools"]), &extras, style)
    }

    fn endpoint(address: &str, count: u32, why: &str) -> Value {
        json!({ "address": address, "state": "up", "eligible": true, "weight": 1, "priority": 0,
                "own_connections": count, "own_pending": 0, "cluster_connections": 30, "max_connections": null,
                "latency_ms": 0.4, "picks_total": 12, "failures_total": 0, "why": why })
    }

    fn pools() -> Value {
        json!({ "pools": [
            { "name": "z", "endpoints": [] },
            { "name": "emqx", "policy": "least-connections", "own_connections": 110, "cluster_connections": 60,
              "spread": 0.014, "spread_connections": 2.0,
              "discovery": { "source": "fixed", "stale": false, "last_error": null },
              "endpoints": [endpoint("10.0.0.10:1883", 100, ""), endpoint("10.0.0.9:1883", 10, "\u{1b}[31mred")] },
        ]})
    }

    #[test]
    fn pools_are_sorted_aligned_and_free_of_escapes() {
        assert_eq!(
            pools_table(&pools(), Width::Narrow),
            "pool emqx: least-connections, 110 here, 60 over the tier, spread 2 (1.4 %), fixed\n\
             BROKER          STATE  CLIENTS  HERE  FAILED/S  CONNACK  WHY\n\
             10.0.0.9:1883   up          30    10       0.5  1966 ms  \u{fffd}[31mred\n\
             10.0.0.10:1883  up          30   100         -        -  -\n\
             \npool z: -, 0 here, 0 over the tier, spread -, -\n\
             BROKER  STATE  CLIENTS  HERE  FAILED/S  CONNACK  WHY\n\
             error: no broker\n"
        );
        let wide = pools_table(&pools(), Width::Wide);
        let heading = wide.lines().nth(1).unwrap();
        assert_eq!(
            heading.split_whitespace().collect::<Vec<_>>(),
            [
                "BROKER",
                "NAME",
                "STATE",
                "ELIGIBLE",
                "PRIORITY",
                "WEIGHT",
                "CLIENTS",
                "HERE",
                "PENDING",
                "MAX",
                "CONNECTS/S",
                "FAILED/S",
                "CONNACK",
                "WHY"
            ]
        );
    }

    #[test]
    fn brokers_that_have_names_are_shown_with_them() {
        let mut response = pools();
        response["pools"][1]["endpoints"][0]["name"] = "emqx-0".into();
        let table = pools_table(&response, Width::Narrow);
        assert!(table.contains("10.0.0.10:1883  emqx-0  up"), "{table}");
    }

    #[test]
    fn colours_change_no_column() {
        let mut response = pools();
        response["pools"][1]["endpoints"][0]["state"] = "draining".into();
        response["pools"][1]["endpoints"][1]["state"] = "down".into();
        // Clients and brokers control the text of this column, so it is not coloured.
        response["pools"][1]["endpoints"][1]["why"] = "down".into();
        let style = |colors| TableStyle { width: Width::Narrow, colors };
        let colored = pools_table(&response, style(true));
        for state in ["\x1b[33mdraining\x1b[0m  ", "\x1b[31mdown\x1b[0m      "] {
            assert!(colored.contains(state), "{colored}");
        }
        let bare = ["31", "33", "0"]
            .iter()
            .fold(colored, |text, code| text.replace(&format!("\x1b[{code}m"), ""));
        assert_eq!(bare, pools_table(&response, style(false)));
    }

    #[test]
    fn a_backup_broker_does_not_look_like_the_others() {
        let mut response = pools();
        response["pools"][1]["endpoints"][0]["priority"] = 10.into();
        let table = pools_table(&response, Width::Narrow);
        assert!(table.contains("STATE  PRIORITY  CLIENTS"), "{table}");
        response["pools"][1]["endpoints"][0]["weight"] = 2.into();
        let table = pools_table(&response, Width::Narrow);
        assert!(table.contains("PRIORITY  WEIGHT  CLIENTS"), "{table}");
    }

    #[test]
    fn spread_has_a_percentage_only_when_the_mean_is_large_enough() {
        let check = |total: u64, endpoints: usize, apart: f64, expected: &str| {
            let endpoints = vec![endpoint("10.0.0.1:1", 0, ""); endpoints];
            let pool = json!({ "cluster_connections": total, "spread": apart * endpoints.len() as f64 / total.max(1) as f64,
                               "spread_connections": apart, "endpoints": endpoints });
            assert_eq!(spread(&view(&pool)), expected, "{pool}");
        };
        check(1, 4, 1.0, "1");
        check(110, 3, 40.0, "40 (109.1 %)");
        check(30, 3, 0.0, "0 (0.0 %)");
        check(29, 3, 1.0, "1");
        check(29, 3, 0.5, "0.5");
        check(0, 3, 0.0, "-");
    }

    #[test]
    fn members_are_sorted_and_the_answering_one_is_marked() {
        let fingerprint = "700e1f51b34ea2cd";
        let response = json!({ "members": [
            { "id": "lb-2", "address": "10.0.0.2:7946", "generation": "7", "state": "lost", "record_age_ms": 12,
              "version": "0.1.0", "config_fingerprint": fingerprint, "connections": 5, "self": false },
            { "id": "lb-1", "address": null, "generation": "7", "state": "alive", "record_age_ms": 0,
              "version": "0.1.0", "config_fingerprint": fingerprint, "connections": 10, "self": true },
        ]});
        assert_eq!(
            members_table(&view(&response), Width::Narrow),
            "INSTANCE  ADDRESS        STATE  CONNECTIONS    AGE  VERSION  CONFIG\n\
             lb-1 *    -              alive           10   0 ms  0.1.0    700e1f51\n\
             lb-2      10.0.0.2:7946  lost             5  12 ms  0.1.0    700e1f51\n"
        );
        let mut two_builds = response.clone();
        two_builds["members"][0]["commit"] = "0123456789ab".into();
        let table = members_table(&view(&two_builds), Width::Narrow);
        assert!(table.contains("VERSION  COMMIT        CONFIG\n"), "{table}");
        assert!(table.contains("0.1.0    0123456789ab  "), "{table}");
        let wide = members_table(&view(&response), Width::Wide);
        assert_eq!(wide.matches(fingerprint).count(), 2);
        assert!(wide.contains("GENERATION\n"), "{wide}");
        let mut differing = response;
        for (index, reported) in ["0123456789ab", "ba9876543210"].into_iter().enumerate() {
            differing["members"][index]["listeners_fingerprint"] = reported.into();
        }
        let table = members_table(&view(&differing), Width::Narrow);
        assert!(table.contains("LISTENERS\n") && table.contains("01234567\n"), "{table}");
    }

    #[test]
    fn tables_of_a_usual_tier_fit_80_columns() {
        let mut response = pools();
        response["pools"][1]["endpoints"][0] = json!({ "address": "192.168.100.101:1883", "state": "half_open", "weight": 1, "priority": 0,
            "own_connections": 10_000, "cluster_connections": 30_000, "latency_ms": 0.4, "picks_total": 99_999,
            "failures_total": 0, "why": "" });
        let member = json!({ "members": [
            { "id": "lb-1", "address": "192.168.100.101:7946", "generation": "1795466502235135509", "state": "leaving",
              "record_age_ms": 128, "version": "0.1.0", "config_fingerprint": "700e1f51b34ea2cd", "connections": 10_000,
              "self": true },
        ]});
        let tables =
            pools_table(&response, Width::Narrow) + &members_table(&view(&member), Width::Narrow);
        for line in tables.lines().filter(|line| !line.starts_with("pool ")) {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }

    #[test]
    fn the_status_is_printed_as_lines() {
        let response = json!({ "name": "lb-1", "version": "0.1.0", "phase": "ready", "ready": true, "uptime_s": 3_700,
                             "connections": 3, "joined": 2, "members": 1, "pools": 5,
                             "outages": [{ "pool": "b", "for_s": 75 }] });
        let table = status_table(&view(&response), &[]);
        assert!(table.contains("uptime       1 h 1 min\n"), "{table}");
        assert!(table.contains("ready        yes\n"), "{table}");
        assert!(table.contains("config       -\n"), "{table}");
        let outage = "outage       pool b has had no healthy broker for 1 min 15 s\n";
        assert!(table.contains(outage), "{table}");
    }

    #[test]
    fn fields_and_words_of_a_later_release_are_tolerated() {
        let mut response = pools();
        response["pools"][1]["colour"] = "blue".into();
        response["pools"][1]["endpoints"][0]["state"] = "asleep".into();
        let table = pools_table(&response, Width::Narrow);
        assert!(table.contains("10.0.0.10:1883  asleep"), "{table}");
        let problems =
            json!([{ "level": "notice", "section": "weather", "text": "rain", "for_s": 5 }]);
        let table = status_table(&view(&json!({})), &view::<Vec<_>>(&problems));
        assert!(
            table.ends_with(
                "
notice: rain, for 5 s
"
            ),
            "{table}"
        );
    }

    #[test]
    fn empty_responses_have_a_text() {
        let nothing = json!({});
        assert_eq!(
            super::pools_table(&[], &PoolExtras::default(), Width::Narrow),
            "no pools
"
        );
        assert!(members_table(&view(&nothing), Width::Wide).starts_with("INSTANCE"));
    }

    #[test]
    fn a_problem_is_one_line_with_its_level_and_age() {
        let problems = json!([
            { "level": "error", "text": "b", "advice": "", "for_s": 5 },
            { "level": "warn", "text": "a", "advice": "", "for_s": null },
        ]);
        let lines: String = view::<Vec<_>>(&problems).iter().map(problem_lines).collect();
        assert_eq!(lines, "error: b, for 5 s\nwarn: a\n");
    }

    #[test]
    fn rebalancing_is_not_advised_while_a_broker_of_that_pool_fails_clients() {
        let pools: Vec<_> = view(&json!([{ "name": "a", "level": { "connections": 30 } }]));
        for (pool, cause, is_advised) in
            [("a", "broker_fails", false), ("a", "broker_down", true), ("b", "broker_fails", true)]
        {
            let problems = view(&json!([{ "pool": pool, "cause": cause }]));
            let extras = PoolExtras { problems, history: HistoryView::default() };
            let table = super::pools_table(&pools, &extras, Width::Narrow);
            assert_eq!(table.contains("tidegate level"), is_advised, "{table}");
        }
        assert!(include_str!("../../admin/page/brokers.js").contains(LEVEL_OBSTACLES));
    }
}
