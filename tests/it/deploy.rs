//! What `deploy/` assumes about the program: names of metrics, and messages to the service manager.
//! Also the files that are copies.

use crate::running::install_program;
use crate::support::certs::Folder;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::Path;
use std::process::{Command, Stdio};

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// The sections of the status page: its titles, which are the rows of the dashboard, and the ids
/// that alerts refer to.
const SECTIONS: [(&str, &str); 7] = [
    ("Problems", "problems"),
    ("Brokers", "brokers"),
    ("Instances", "instances"),
    ("Last 24 hours", "timeline"),
    ("Busiest clients", "busiest"),
    ("Overrides and bans", "orders"),
    ("Listeners", "listeners"),
];

/// Labels that Prometheus adds to every metric.
const TARGET_LABELS: [&str; 3] = ["instance", "job", "namespace"];

/// The labels of metrics that have no samples in the tier of `contract.rs`, which has no
/// certificates, zones or fallbacks.
const WITHOUT_SAMPLES: [(&str, &str); 10] = [
    ("tidegate_acme_failed_attempts", "error"),
    ("tidegate_acme_next_attempt_timestamp_seconds", ""),
    ("tidegate_certificate_expiry_timestamp_seconds", "listener,certificate"),
    ("tidegate_certificate_files_refused", "listener"),
    ("tidegate_certificate_not_before_timestamp_seconds", "listener,certificate"),
    ("tidegate_client_ca_expiry_timestamp_seconds", "listener"),
    ("tidegate_client_ca_not_before_timestamp_seconds", "listener"),
    ("tidegate_crl_expiry_timestamp_seconds", "listener"),
    ("tidegate_pool_fallback", "pool,fallback"),
    ("tidegate_zone_bytes_total", "pool,zone,direction"),
];

/// The metrics in `tests/fixtures/contract`: labels by name, and values as `name{label="value"}`
/// where a label has a fixed set.
struct KnownMetrics {
    labels: BTreeMap<String, BTreeSet<String>>,
    values: BTreeSet<String>,
}

impl KnownMetrics {
    fn read() -> Self {
        let split = |labels: &str| labels.split(',').map(str::to_owned).collect::<BTreeSet<_>>();
        let mut labels: BTreeMap<_, _> = WITHOUT_SAMPLES
            .iter()
            .map(|(name, labels)| ((*name).to_owned(), split(labels)))
            .collect();
        let mut values = BTreeSet::new();
        for line in read("tests/fixtures/contract/metrics.txt").lines() {
            if line.contains('"') {
                values.insert(line.to_owned());
            } else if let Some((name, rest)) = line.split_once('{') {
                labels.insert(name.to_owned(), split(rest.trim_end_matches('}')));
            } else if let Some((name, _)) = line.split_once(' ') {
                labels.entry(name.to_owned()).or_default();
            }
        }
        assert!(labels.len() > 50 && values.len() > 50, "is the fixture read right?");
        Self { labels, values }
    }

    /// The errors of a query, and the labels that its metrics have.
    fn faults(&self, query: &str) -> (Vec<String>, BTreeSet<String>) {
        let mut faults = Vec::new();
        let mut all: BTreeSet<_> = TARGET_LABELS.iter().map(|label| (*label).to_owned()).collect();
        for (name, conditions) in selectors(query) {
            let Some(labels) = self.labels.get(name) else {
                faults.push(format!("no metric {name}"));
                continue;
            };
            all.extend(labels.iter().cloned());
            for (label, value) in conditions {
                if !labels.contains(label) && !TARGET_LABELS.contains(&label) {
                    faults.push(format!("{name} has no label {label}"));
                }
                let prefix = format!("{name}{{{label}=\"");
                let is_fixed = self.values.iter().any(|known| known.starts_with(&prefix));
                let unknown = value
                    .split('|')
                    .filter(|one| is_fixed && !self.values.contains(&format!("{prefix}{one}\"}}")));
                faults.extend(unknown.map(|one| format!("{name} has no {label} {one:?}")));
            }
        }
        faults.extend(
            groups(query)
                .filter(|label| !all.contains(*label) && *label != "le")
                .map(|label| format!("no metric of the query has the label {label}")),
        );
        (faults, all)
    }
}

/// The metrics in a query, with the label and value of each condition.
fn selectors(query: &str) -> Vec<(&str, Vec<(&str, &str)>)> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let starts = query.match_indices(['t', 'p']).filter(|(at, _)| {
        let rest = &query[*at..];
        !query[..*at].ends_with(is_name)
            && (rest.starts_with("tidegate_") || rest.starts_with("process_"))
    });
    let selector = |(at, _): (usize, &str)| {
        let rest = &query[at..];
        let (name, rest) = rest.split_at(rest.find(|c: char| !is_name(c)).unwrap_or(rest.len()));
        let conditions = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let conditions = conditions.map_or("", |(conditions, _)| conditions).split(',');
        let conditions = conditions.filter_map(|condition| {
            let (label, value) = condition.split_once('=').or_else(|| condition.split_once('!'))?;
            Some((label.trim_end_matches('!'), value.trim_matches(['~', '"'])))
        });
        (name, conditions.collect())
    };
    starts.map(selector).collect()
}

/// The labels in `by (...)` and `on (...)`.
fn groups(query: &str) -> impl Iterator<Item = &str> {
    let lists = ["by (", "on ("].into_iter().flat_map(move |word| query.split(word).skip(1));
    let labels = lists.flat_map(|rest| rest.split(')').next().unwrap_or_default().split(','));
    labels.map(str::trim).filter(|label| !label.is_empty())
}

#[test]
fn the_dashboard_queries_metrics_and_labels_that_exist() {
    let known = KnownMetrics::read();
    let dashboard: Value = serde_json::from_str(&read("deploy/grafana/tidegate.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let rows = panels.iter().filter(|panel| panel["type"] == "row");
    let rows: Vec<_> = rows.map(|row| row["title"].as_str().unwrap()).collect();
    assert_eq!(rows, SECTIONS.map(|(title, _)| title), "the rows are the sections of the page");
    let page = read("src/admin/page.html");
    for (title, id) in SECTIONS {
        let has_it = page.contains(&format!("<section id=\"{id}\"")) && page.contains(title);
        assert!(has_it, "the page has no section {title} with the id {id}");
    }
    let mut queries = 0;
    let mut faults = Vec::new();
    for panel in panels {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let (expr, legend) =
                (target["expr"].as_str().unwrap(), target["legendFormat"].as_str());
            let (mut found, labels) = known.faults(expr);
            let kept: BTreeSet<_> = groups(expr).map(str::to_owned).collect();
            let kept = if kept.is_empty() { labels } else { kept };
            let named = legend.unwrap_or_default().split("{{").skip(1);
            let named = named.filter_map(|rest| rest.split("}}").next());
            found.extend(
                named
                    .filter(|label| !kept.contains(*label))
                    .map(|label| format!("the legend names {label}, which the query drops")),
            );
            faults.extend(found.iter().map(|fault| format!("{}: {fault}", panel["title"])));
            queries += 1;
        }
    }
    for mark in dashboard["annotations"]["list"].as_array().unwrap() {
        faults.extend(known.faults(mark["expr"].as_str().unwrap()).0);
    }
    assert!(queries > 40, "{queries} queries: is the dashboard read right?");
    assert!(faults.is_empty(), "{faults:#?}");
}

/// The text of an annotation, or the anchor that it refers to.
fn annotation<'t>(rule: &'t str, anchors: &BTreeMap<&str, &'t str>, name: &str) -> Option<&'t str> {
    let text = rule.split(&format!("\n          {name}: ")).nth(1)?;
    let alias = text.strip_prefix('*').and_then(|rest| rest.lines().next());
    alias.map_or(Some(text), |alias| anchors.get(alias).copied())
}

#[test]
fn each_alert_uses_what_exists_and_says_what_to_do() {
    let known = KnownMetrics::read();
    let (rules, dashboard) =
        (read("deploy/prometheus/rules.yml"), read("deploy/grafana/tidegate.json"));
    let manual = read("docs/monitoring.md");
    let anchors = rules.split(": &").skip(1).filter_map(|rest| {
        let (name, _) = rest.split_once(' ')?;
        Some((name, rest.split("\n          manual:").next()?))
    });
    let anchors: BTreeMap<_, _> = anchors.collect();
    let alerts: Vec<_> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 20, "is the file read right?");
    let mut faults = Vec::new();
    for rule in alerts {
        let alert = rule.lines().next().unwrap();
        let mut miss = |fault: &str| faults.push(format!("{alert}: {fault}"));
        for fault in known.faults(rule).0 {
            miss(&fault);
        }
        for name in ["summary", "description"] {
            if annotation(rule, &anchors, name).is_none() {
                miss(&format!("has no {name}"));
            }
        }
        let page = annotation(rule, &anchors, "page").unwrap_or_default();
        let id = page.split('#').nth(1).unwrap_or_default();
        let id = id.split(|c: char| !c.is_ascii_lowercase()).next().unwrap_or_default();
        if !SECTIONS.iter().any(|(_, known)| *known == id) {
            miss(&format!("the page has no section {id:?}"));
        }
        let link = annotation(rule, &anchors, "manual").unwrap_or_default();
        let (file, section) =
            link.lines().next().unwrap_or_default().split_once('#').unwrap_or_default();
        if file.is_empty() || !headings(&read(file)).contains(section) {
            miss(&format!("{file} has no section {section:?}"));
        }
        let runbook = annotation(rule, &anchors, "runbook_url").unwrap_or_default();
        if !runbook.contains(&format!("}}}}/{file}#{section}{{{{")) {
            miss("has no runbook_url for the same section");
        }
        if !manual.contains(&format!("`{alert}`")) {
            miss("is not in docs/monitoring.md");
        }
        if !dashboard.contains(&format!("\"{alert}\": {{")) {
            miss("has no text in the table of the dashboard");
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// The anchors of a page's headings.
fn headings(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        let line = line.trim_start_matches('#').trim().to_lowercase();
        line.chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c))
            .collect::<String>()
            .replace(' ', "-")
    };
    headings.map(anchor).collect()
}

/// Originals and their copies. Symbolic links would become short text files in a checkout on
/// Windows.
const COPIES: [(&str, &str); 4] = [
    ("deploy/grafana/tidegate.json", "deploy/helm/tidegate/files/dashboard.json"),
    ("deploy/prometheus/rules.yml", "deploy/helm/tidegate/files/rules.yml"),
    ("crates/tier/clippy.toml", "crates/import/clippy.toml"),
    ("crates/tier/clippy.toml", "crates/wire/clippy.toml"),
];

#[test]
fn copies_equal_their_originals() {
    for (original, copy) in COPIES {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(copy);
        assert!(!path.is_symlink(), "{copy} is a symbolic link");
        if read(copy) != read(original) {
            assert!(
                std::env::var_os("UPDATE").is_some(),
                "{copy} differs from {original}; edit that one, and run UPDATE=1 cargo test --test it deploy::"
            );
            std::fs::write(path, read(original)).unwrap();
        }
    }
}

#[test]
fn a_package_says_what_to_do_when_the_running_version_stays() {
    let folder = Folder::new();
    let bin = folder.path().join("bin");
    std::fs::create_dir_all(&bin).unwrap();
    std::fs::create_dir_all(folder.path().join("systemd/system")).unwrap();
    std::fs::create_dir_all(folder.path().join("tidegate")).unwrap();
    // Only `systemctl reload` fails.
    for (name, body) in [("systemctl", "[ \"$1\" != reload ]"), ("getent", "true")] {
        let text = folder.path().join(name);
        std::fs::write(&text, format!("#!/bin/sh\n{body}\n")).unwrap();
        install_program(&text, &bin.join(name));
    }
    let script =
        read("deploy/debian/postinst").replace("/run/", &format!("'{}'/", folder.path().display()));
    let configure = || {
        let output = Command::new("/bin/sh")
            .args(["-c", &script, "postinst", "configure", "0.1.0"])
            .env("PATH", &bin)
            .output()
            .unwrap();
        assert!(output.status.success(), "dpkg would call the package broken");
        String::from_utf8(output.stderr).unwrap()
    };
    let stderr = configure();
    assert!(stderr.contains("systemctl restart tidegate` once"), "{stderr}");
    let _socket = UnixListener::bind(folder.path().join("tidegate/reload.sock")).unwrap();
    let stderr = configure();
    assert!(stderr.contains("journalctl --unit tidegate"), "{stderr}");
    assert!(
        stderr.contains("systemctl reload") && !stderr.contains("systemctl restart"),
        "{stderr}"
    );
}

fn wait_notified(manager: &UnixDatagram, wanted: &str) {
    let mut buffer = [0; 256];
    loop {
        let length = manager
            .recv(&mut buffer)
            .unwrap_or_else(|error| panic!("never told {wanted}: {error}"));
        if std::str::from_utf8(&buffer[..length]).unwrap().trim() == wanted {
            return;
        }
    }
}

#[test]
fn the_service_manager_is_notified_of_ready_watchdog_and_stopping() {
    let folder = Folder::new();
    let text = "[admin]\nbind = \"127.0.0.1:0\"\n[drain]\ndelay = \"0s\"\n\
                [[listeners]]\nbind = \"127.0.0.1:0\"\n[pools.p]\nendpoints = [\"127.0.0.1:9\"]\n";
    let config = folder.write("tidegate.toml", text);
    let socket = config.with_file_name("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(crate::support::wait::DEADLINE)).unwrap();
    let mut child = Command::new(env!("CARGO_BIN_EXE_tidegate"))
        .args(["run", "-c"])
        .arg(&config)
        .env("NOTIFY_SOCKET", &socket)
        .env("WATCHDOG_USEC", "200000")
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    wait_notified(&manager, "READY=1");
    wait_notified(&manager, "WATCHDOG=1");
    wait_notified(&manager, "WATCHDOG=1");
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    wait_notified(&manager, "STOPPING=1");
    assert!(child.wait().unwrap().success());
}
