//! Checks that what the manual names exists: files, headings, tests, metrics, commands with their
//! options, and configurations.

use crate::rig::Rig;
use crate::running::BINARY;
use crate::support::certs::{Authority, Folder};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::health::snapshot::EndpointState;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// All pages, relative to the repository.
fn pages() -> Vec<String> {
    let mut pages =
        ["README.md", "CHANGELOG.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "deploy/README.md"]
            .map(str::to_owned)
            .to_vec();
    let relative = |path: PathBuf| path.strip_prefix(root()).unwrap().display().to_string();
    let is_page = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "md");
    pages.extend(files("docs").into_iter().filter(is_page).map(relative));
    assert!(pages.len() > 20, "{pages:?}");
    pages
}

fn code_spans(text: &str) -> Vec<&str> {
    let mut fenced = false;
    let mut spans = Vec::new();
    for line in text.lines() {
        if line.starts_with("```") {
            fenced = !fenced;
        } else if !fenced {
            spans.extend(line.split('`').skip(1).step_by(2));
        }
    }
    spans
}

fn blocks(text: &str, language: &str) -> Vec<String> {
    let start = format!("```{language}\n");
    text.split(start.as_str())
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap_or_default().to_owned())
        .collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

fn files(folder: &str) -> Vec<PathBuf> {
    let mut waiting = vec![root().join(folder)];
    let mut found = Vec::new();
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(&path).unwrap();
            waiting.extend(entries.map(|entry| entry.unwrap().path()));
        } else {
            found.push(path);
        }
    }
    found
}

fn rust_text(folders: &[&str]) -> String {
    folders
        .iter()
        .flat_map(|folder| files(folder))
        .filter(|path| path.extension().is_some_and(|ending| ending == "rs"))
        .map(|path| std::fs::read_to_string(path).unwrap())
        .collect()
}

fn rows<'t>(text: &'t str, heading: &str) -> Vec<Vec<&'t str>> {
    let section = text
        .split(&format!("\n{heading}\n"))
        .nth(1)
        .unwrap_or_else(|| panic!("no heading {heading:?}"));
    let section = section.split("\n#").next().unwrap_or_default();
    let rows: Vec<Vec<_>> = section
        .lines()
        .filter_map(|line| line.strip_prefix('|')?.strip_suffix('|'))
        .map(|row| row.split('|').map(str::trim).collect())
        .collect();
    assert!(!rows.is_empty(), "no table under {heading:?}");
    rows
}

fn first_column(text: &str, heading: &str) -> BTreeSet<String> {
    rows(text, heading).iter().flat_map(|row| code_spans(row[0])).map(str::to_owned).collect()
}

/// Whether a page has the heading that a link refers to, or keeps the anchor of a renamed one.
fn has_section(page: &Path, anchor: &str) -> bool {
    let anchor_of = |heading: &str| -> String {
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    };
    let text = std::fs::read_to_string(page).unwrap();
    let mut headings = text.lines().filter_map(|line| line.strip_prefix('#'));
    headings.any(|line| anchor_of(line.trim_start_matches('#').trim()) == anchor)
        || text.contains(&format!(r#"<a id="{anchor}"></a>"#))
}

fn assert_all(what: &str, missing: &[String]) {
    assert!(missing.is_empty(), "{what}:\n{}", missing.join("\n"));
}

#[tokio::test]
async fn every_metric_that_is_named_exists() {
    let rig = Rig::start(&["127.0.0.1:1".parse().unwrap()], "", "");
    let (status, scraped) = rig.get("/metrics").await;
    assert_eq!(status, 200);
    let scraped = scraped.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    // Some are only there with other members, DNS or signals.
    let contract = read("tests/fixtures/contract/metrics.txt");
    let known: BTreeSet<_> =
        scraped.chain(contract.lines()).filter_map(|line| line.split([' ', '{']).next()).collect();
    let source = rust_text(&["src", "crates"]);
    let mut missing = Vec::new();
    let mut seen = BTreeSet::new();
    for page in pages() {
        let text = read(&page);
        let is_name = |word: &&str| {
            word.strip_prefix("tidegate_")
                .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()))
        };
        for name in words(&text).filter(is_name) {
            seen.insert(name.to_owned());
            let sample =
                ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
            let is_known = known.contains(name)
                || sample.is_some_and(|histogram| known.contains(histogram))
                || source.contains(&format!("{name}::"));
            if !is_known {
                missing.push(format!("{page}: {name}"));
            }
        }
    }
    assert!(seen.len() > 30, "the walk finds only {seen:?}");
    assert_all("metrics that do not exist", &missing);
}

#[test]
fn every_file_that_a_page_names_exists() {
    let mut missing = Vec::new();
    let mut seen = 0;
    for page in pages() {
        let text = read(&page);
        let beside = root().join(&page).parent().unwrap().to_owned();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("http")) {
            seen += 1;
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let path = if file.is_empty() { root().join(&page) } else { beside.join(file) };
            if !path.exists() || !anchor.is_empty() && !has_section(&path, anchor) {
                missing.push(format!("{page}: {link}"));
            }
        }
        for name in code_spans(&text) {
            // Names that begin with a slash are paths of the admin API or of a host.
            let first = name.trim_start_matches("./").split('/').next().unwrap();
            // ARCHITECTURE.md names files relative to the sources of a crate.
            let bases = ["", "src", "crates/brokers/src", "crates/relay/src", "crates/runtime/src"];
            let exists =
                |name: &str| bases.iter().any(|base| root().join(base).join(name).exists());
            let is_path = name.contains('/')
                && !name.starts_with('/')
                && !name.contains([' ', '*', '<', ':'])
                && exists(first);
            let is_file = [".rs", ".sh", ".md"].iter().any(|ending| name.ends_with(ending));
            if is_path || is_file && !name.contains(' ') {
                seen += 1;
                if !exists(name) {
                    missing.push(format!("{page}: {name}"));
                }
            }
        }
    }
    assert!(seen > 150, "the walk finds only {seen} names");
    assert_all("files that are not there", &missing);
}

/// The pages that a text names as `docs/PAGE.md`, each with its anchor if it has one.
fn manual_links(text: &str) -> Vec<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.#-_".contains(c));
    let links = words.filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches('.')));
    links.filter(|link| link.contains(".md")).collect()
}

#[test]
fn links_of_messages_alerts_and_the_last_release_lead_to_their_subject() {
    let released = read("tests/fixtures/released/manual.txt");
    let folders = ["src", "crates", "config", "deploy", "examples", "scripts"];
    let sources = folders.into_iter().flat_map(files);
    // Files that are no text, such as compiled Python, have no links.
    let mut texts: Vec<_> = sources.filter_map(|path| std::fs::read_to_string(path).ok()).collect();
    texts.push(released);
    let links: BTreeSet<_> = texts.iter().flat_map(|text| manual_links(text)).collect();
    assert!(links.len() > 35, "the walk finds only {links:?}");
    let is_broken = |link: &&str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let page = root().join(file);
        !page.exists() || !anchor.is_empty() && !has_section(&page, anchor)
    };
    let broken: Vec<_> = links.into_iter().filter(is_broken).map(str::to_owned).collect();
    assert_all("links that lead nowhere", &broken);
}

#[test]
fn the_index_lists_every_page() {
    let index = read("docs/README.md");
    let is_missing = |name: &&str| *name != "README.md" && !index.contains(&format!("]({name})"));
    let pages = pages();
    let names = pages.iter().filter_map(|page| page.strip_prefix("docs/"));
    let missing: Vec<_> = names.filter(is_missing).map(str::to_owned).collect();
    assert_all("pages that docs/README.md does not list", &missing);
}

#[test]
fn every_test_that_a_page_names_exists() {
    let source = rust_text(&["src", "crates", "tests"]);
    let mut missing = Vec::new();
    let is_for_contributors = |page: &String| {
        ["ARCHITECTURE", "CONTRIBUTING", "docs/contributors/"].iter().any(|at| page.starts_with(at))
    };
    for page in pages().into_iter().filter(is_for_contributors) {
        for name in code_spans(&read(&page)) {
            // Names of tests are recognised by their length.
            let is_test_name = name.matches('_').count() >= 4
                && !name.starts_with("tidegate_")
                && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
            if is_test_name && !source.contains(&format!("fn {name}(")) {
                missing.push(format!("{page}: {name}"));
            }
        }
    }
    assert_all("tests that are not there", &missing);
}

#[test]
fn every_close_reason_and_endpoint_state_is_explained() {
    let page = read("docs/troubleshooting.md");
    let reasons: BTreeSet<_> = CloseReason::ALL.map(|r| r.label().to_owned()).into();
    assert_eq!(first_column(&page, "## Close reasons"), reasons);
    let states: BTreeSet<_> = EndpointState::ALL.map(|s| s.label().to_owned()).into();
    assert_eq!(first_column(&page, "## Endpoint states"), states);
}

#[test]
fn every_command_and_option_that_is_named_exists() {
    let help = |command: &str| {
        let args = [command, "--help"];
        let args = args.iter().filter(|word| !word.is_empty());
        let output = Command::new(BINARY).args(args).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    let mut helps = BTreeMap::new();
    let mut missing = Vec::new();
    let mut seen = 0;
    for page in pages() {
        let text = read(&page);
        let examples = blocks(&text, "sh").join("\n");
        let sessions = blocks(&text, "console").join("\n");
        let typed = sessions.lines().filter_map(|line| line.strip_prefix("$ "));
        for line in examples.lines().chain(typed).chain(code_spans(&text)) {
            let line = line.split(" # ").next().unwrap_or_default();
            let Some(call) = line.split(['|', ';', '&']).find_map(|part| {
                part.trim()
                    .trim_start_matches("sudo ")
                    .trim_start_matches("./")
                    .strip_prefix("tidegate ")
            }) else {
                continue;
            };
            seen += 1;
            let command = call.split(' ').next().unwrap_or_default();
            let command = if command.starts_with('-') { "" } else { command };
            let known = helps.entry(command.to_owned()).or_insert_with(|| help(command));
            let Some(help) = known else {
                missing.push(format!("{page}: {line}"));
                continue;
            };
            let options = call.split([' ', '=', '[', ']']).filter(|word| word.starts_with("--"));
            missing.extend(
                options.filter(|option| !help.contains(*option)).map(|_| format!("{page}: {line}")),
            );
        }
    }
    assert!(seen > 100, "the walk finds only {seen} commands");
    assert_all("commands or options that the program does not have", &missing);
}

/// Examples may be parts of a file, made of whole tables. Those of the guide's EMQX page are keys
/// of the pool that `init --emqx` writes.
#[test]
fn every_configuration_in_the_manual_is_accepted() {
    let folder = Folder::new();
    let authority = Authority::new();
    let identity = authority.listener(&["localhost"]);
    for name in ["certs", "secrets"] {
        std::fs::create_dir(folder.path().join(name)).unwrap();
    }
    for name in ["server", "certs/other", "secrets/server"] {
        folder.write(&format!("{name}.crt"), &identity.cert_pem);
        folder.write(&format!("{name}.key"), &identity.key_pem);
    }
    folder.write("server.pem", &format!("{}{}", identity.cert_pem, identity.key_pem));
    for name in ["devices.crt", "brokers.crt"] {
        folder.write(name, &authority.cert_pem);
    }
    let tenant = authority.listener(&["*.b.example"]);
    folder.write("b.crt", &tenant.cert_pem);
    folder.write("b.key", &tenant.key_pem);
    folder.write("b-devices.crt", &Authority::new().cert_pem);
    folder.write("devices.crl", &authority.revocation_list(&[7]));
    for name in ["admin.token", "read.token", "write.token", "emqx.secret", "probe.password"] {
        folder.write(name, name);
    }
    folder.write("emqx.token", "key:secret");
    folder.write("allow.cidr", "203.0.113.0/24\n");
    folder.write("only.cidr", "10.0.0.0/8\n");
    folder.write("deny.cidr", "198.51.100.7\n");
    for name in ["gossip.keys", "secrets/gossip.keys"] {
        folder.write(name, tidegate_gossip::generate_key().unwrap().expose());
    }
    let mut seen = 0;
    for page in pages() {
        for example in blocks(&read(&page), "toml") {
            seen += 1;
            let mut text = example.clone();
            if page == "docs/guide/5-emqx.md" {
                let has_brokers = text.contains("discover =");
                let brokers = if has_brokers { "" } else { "discover = \"dns+a://emqx:1883\"\n" };
                text = format!("[pools.brokers]\nhealth.probe = \"http\"\n{brokers}{text}");
            }
            if !text.contains("[[listeners]]") {
                text.push_str("\n[[listeners]]\nbind = \"127.0.0.1:1883\"\n");
            }
            if !text.contains("[pools.") {
                text.push_str("\n[pools.emqx]\nendpoints = [\"127.0.0.1:1884\"]\n");
            }
            let path = folder.write("tidegate.toml", &text);
            if let Err(mistakes) = tidegate::config::load(&path) {
                panic!("{page}:\n{example}\n{mistakes}");
            }
        }
    }
    assert!(seen > 20, "only {seen} examples");
}

#[test]
fn every_alert_is_listed_under_its_highest_severity() {
    let rules = read("deploy/prometheus/rules.yml");
    let mut all = BTreeSet::new();
    let mut critical = BTreeSet::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap().trim().to_owned();
        let labels = rule.lines().find(|line| line.contains("labels: {severity: ")).unwrap();
        if labels.contains("critical") {
            critical.insert(name.clone());
        }
        all.insert(name);
    }
    let page = read("docs/monitoring.md");
    let (_, alerts) = page.split_once("`severity: critical`").unwrap();
    let (urgent, rest) = alerts.split_once("`severity: warning`").unwrap();
    let named = |text: &str| -> BTreeSet<String> {
        words(text).filter(|word| word.starts_with("Tidegate")).map(str::to_owned).collect()
    };
    assert_eq!(named(urgent), critical);
    assert_eq!(named(rest.split("\n#").next().unwrap()), &all - &critical);
}

/// A broker may block the address of an instance whose health checks fail to log in.
#[test]
fn nothing_that_we_ship_has_the_mqtt_check_without_a_login() {
    let pages = pages().into_iter();
    let shipped = ["config", "deploy", "examples", "src/cli/init"].into_iter().flat_map(files);
    let mut found = 0;
    for path in pages.map(|page| root().join(page)).chain(shipped) {
        let text = String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
        for passage in text.split("\n\n").flat_map(|paragraph| paragraph.split("\n|")) {
            if passage.contains("probe = \"mqtt\"") || passage.contains("probe: mqtt") {
                assert!(passage.contains("username"), "{}: {passage}", path.display());
                found += 1;
            }
        }
    }
    assert!(found > 0, "the manual shows that check");
}
