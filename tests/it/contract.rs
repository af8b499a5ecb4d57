//! The interface that users rely on: commands with options and exit codes, configuration keys, API
//! fields, metrics with labels, alerts, fields of the access log, and the lines that log what
//! operators do. `tests/fixtures/contract` lists them, one a line. A line that the binary no longer
//! has is a breaking change. `UPDATE=1 cargo test --test it contract` adds new ones.

use crate::cluster::Tier;
use crate::live::connect;
use crate::name_server;
use crate::rig;
use crate::support::fake::{FakeBroker, Script};
use crate::support::wait;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

type Lines = BTreeSet<String>;

fn hold(name: &str, found: &Lines) {
    let path = format!("tests/fixtures/contract/{name}.txt");
    let known = std::fs::read_to_string(&path).unwrap_or_default();
    let known: Lines = known.lines().map(str::to_owned).collect();
    let missing: Vec<_> = known.difference(found).collect();
    assert!(missing.is_empty(), "{path}: users rely on {missing:#?}");
    let new: Vec<_> = found.difference(&known).collect();
    if std::env::var_os("UPDATE").is_some() {
        let lines = found.iter().map(|line| format!("{line}\n"));
        std::fs::write(&path, lines.collect::<String>()).unwrap();
    } else {
        assert!(new.is_empty(), "{path} lacks {new:#?}; UPDATE=1 adds them");
    }
}

fn run(words: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    for variable in ["TIDEGATE_ADMIN", "TIDEGATE_TOKEN_FILE", "TIDEGATE_CONFIG"] {
        command.env_remove(variable);
    }
    let output = command.args(words).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code(), text)
}

/// The first word of each line in a section of a help text, or the option with the name of its
/// value.
fn section(help: &str, name: &str) -> Vec<String> {
    let lines = help.lines().skip_while(|line| *line != name).skip(1);
    let lines = lines.take_while(|line| line.is_empty() || line.starts_with(' '));
    let names = lines.filter_map(|line| {
        let line = line.trim_start();
        let name = line.split("  ").next()?;
        let is_name = name.starts_with('-') || !name.contains(' ') && line.contains("  ");
        is_name.then(|| name.to_owned())
    });
    names.collect()
}

#[test]
fn commands_options_and_exit_codes_stay() {
    let (code, help) = run(&["--help"]);
    let mut found = Lines::new();
    found.insert(format!("--help: exit code {code:?}"));
    for command in section(&help, "Commands:") {
        let (_, help) = run(&[&command, "--help"]);
        found.insert(command.clone());
        for part in ["Arguments:", "Options:"] {
            let names = section(&help, part);
            found.extend(names.into_iter().map(|name| format!("{command} {name}")));
        }
    }
    for words in [
        &["check", "-c", "config/minimal.toml"][..],
        &["check", "-c", "tests/fixtures/config/invalid/units.toml"],
        &["check", "-c", "no-such-file.toml"],
        &["status", "--admin", "127.0.0.1:1"],
        &["no-such-command"],
    ] {
        let (code, _) = run(words);
        found.insert(format!("{}: exit code {code:?}", words.join(" ")));
    }
    hold("commands", &found);
}

fn properties(schema: &Value, path: &str, found: &mut Lines) {
    match schema {
        Value::Object(object) => {
            for (key, value) in object {
                if let ("properties" | "$defs", Value::Object(named)) = (key.as_str(), value) {
                    for (name, value) in named {
                        let path = format!("{path}.{name}");
                        properties(value, &path, found);
                        found.insert(path);
                    }
                } else {
                    properties(value, path, found);
                }
            }
        }
        Value::Array(all) => all.iter().for_each(|one| properties(one, path, found)),
        _ => {}
    }
}

/// `schema` checks that instances and configurations match these files.
#[test]
fn keys_of_the_configuration_and_fields_of_the_api_stay() {
    for (name, file) in
        [("configuration", "config/tidegate.schema.json"), ("api", "docs/api.schema.json")]
    {
        let schema = serde_json::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
        let mut found = Lines::new();
        properties(&schema, "", &mut found);
        assert!(found.len() > 50, "{file}");
        hold(name, &found);
    }
}

/// `name{label,label} type`, and each value of a label that has a fixed set of them.
fn metrics(text: &str) -> Lines {
    const FIXED: [&str; 5] = ["reason", "failure", "state", "phase", "kind"];
    let mut found = Lines::new();
    for line in text.lines() {
        if let Some(described) = line.strip_prefix("# TYPE ") {
            found.insert(described.to_owned());
        }
        let Some((name, rest)) = line.split_once('{').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let labels = rest.rsplit_once('}').unwrap().0;
        let labels: Vec<_> =
            labels.split("\",").filter_map(|label| label.split_once("=\"")).collect();
        let keys: Vec<_> = labels.iter().map(|(key, _)| *key).collect();
        found.insert(format!("{name}{{{}}}", keys.join(",")));
        let fixed = labels.iter().filter(|(key, _)| FIXED.contains(key));
        found
            .extend(fixed.map(|(key, value)| {
                format!("{name}{{{key}=\"{}\"}}", value.trim_end_matches('"'))
            }));
    }
    found
}

#[tokio::test]
async fn what_a_running_tier_says_keeps_its_names() {
    let any = "127.0.0.1:0".parse().unwrap();
    let broker = FakeBroker::start(any, Script::Serve).await.unwrap();
    let pool = format!(
        "endpoints = [\"{}\"]\nadmission = {{ connects_per_second = 1000 }}",
        broker.addr()
    );
    let mut tier = Tier::new(&pool);
    for index in 0..2 {
        let name_server = name_server::table(&tier, index, "")
            + &crate::acme::table(&tier, (tier.ip(index), 0).into());
        tier.spawn(index, |text| {
            text.insert_str(0, &name_server);
            *text = text.replace("access = \"off\"", "access = \"all\", format = \"json\"");
            text.insert_str(0, "bans = { refused_logins = 20 }\n");
        });
    }
    for index in 0..2 {
        tier.wait_members(index, 2).await;
        tier.wait_eligible(index, 1).await;
    }
    let (client, code) = connect(&tier, 0, "meter-7").await;
    assert_eq!(code, 0);
    let (leaves, _) = connect(&tier, 0, "meter-8").await;
    drop(leaves);
    let admin = tier.admin(0);
    // Memory is first measured some time after the start.
    let page = async {
        loop {
            let (_, page) = rig::get(admin, "/metrics").await;
            if page.contains("tidegate_memory_used_bytes") {
                break Ok(page);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let page = wait::within("memory is on the page", page).await.unwrap();
    hold("metrics", &metrics(&page));
    drop(client);
    wait::until("both ends are logged", || tier.log(0).matches("connection closed").count() >= 2)
        .await;
    let mut log = Lines::new();
    for line in tier.log(0).lines().filter(|line| line.contains("meter-")) {
        let line: Value = serde_json::from_str(line).unwrap();
        let Value::Object(fields) = line else {
            panic!("{line}");
        };
        log.extend(fields.into_iter().map(|(name, _)| name));
    }
    hold("access-log", &log);
}

/// Routes and silences match the names.
#[test]
fn alerts_keep_their_names() {
    let rules = std::fs::read_to_string("deploy/prometheus/rules.yml").unwrap();
    let names = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    hold("alerts", &names.map(str::to_owned).collect());
}

/// `message: field` for each field of the lines about operators' requests.
fn audit_lines(log: &str) -> Lines {
    let mut found = Lines::new();
    // The last line may be incomplete.
    for line in log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let message = line["message"].as_str().unwrap_or_default();
        if message.starts_with("operator ") {
            let fields = line.as_object().unwrap().keys();
            found.extend(fields.map(|field| format!("{message}: {field}")));
        }
    }
    found
}

#[tokio::test]
async fn the_audit_log_keeps_its_messages() {
    let any = "127.0.0.1:0".parse().unwrap();
    let broker = FakeBroker::start(any, Script::Serve).await.unwrap();
    let endpoint = broker.addr();
    let mut tier = Tier::new(&format!("endpoints = [\"{endpoint}\"]"));
    for index in 0..2 {
        tier.spawn(index, |text| *text = text.replace("access = \"off\"", "format = \"json\""));
    }
    tier.wait_members(0, 2).await;
    tier.wait_eligible(0, 1).await;
    // Instances are only levelled if they are uneven.
    let mut clients = Vec::new();
    for number in 0..20 {
        clients.push(connect(&tier, 0, &format!("meter-{number}")).await);
    }
    let admin = tier.admin(0);
    let post =
        async |path: &str| rig::http_request(admin, "POST", &format!("/api/v1/{path}")).await;
    wait::until_async("the instances are being levelled", async || {
        post("members/level").await;
        tier.log(0).contains("operator levels the instances")
    })
    .await;
    for path in [
        "pools/brokers/level?rate=10",
        "clients/meter-0/kick?rate=10",
        "bans?cidr=203.0.113.7&for=1h&reason=test",
        "banned-names?cn=a&for=1h&reason=test",
        "banned-names?id=a",
        "banned-names?username=a",
        &format!("endpoints/{endpoint}/weight?value=2&for=1h&reason=test"),
        &format!("endpoints/{endpoint}/drain?force&for=1h&reason=test"),
        "acme/renew",
        "reload?check",
        "log/info?module=tidegate::health",
    ] {
        post(path).await;
    }
    wait::until("the last request is logged", || {
        audit_lines(&tier.log(0)).iter().any(|line| line.ends_with(": module"))
    })
    .await;
    hold("audit-log", &audit_lines(&tier.log(0)));
}
