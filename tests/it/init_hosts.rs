//! What `tidegate init --from` reports about a move to other hosts: the ports that it leaves out,
//! what belongs to the old host, and what the tier cannot do yet.

use crate::init::{init, outcome};
use crate::running::BINARY;
use crate::support::certs::Folder;
use std::fs;
use std::process::Command;

const TIER: &str = "--tier 10.0.0.5,10.0.0.6";
const MQTT: &str = "listen mqtt\n bind *:1883\n server a 10.0.0.11:1883 check\n";

/// The result of a command that has succeeded.
struct Written {
    output: String,
    /// The file of the first instance, with each comment on one line.
    text: String,
}

impl Written {
    fn of(source: &str, options: &str) -> Self {
        let folder = Folder::new();
        folder.write("source", source);
        let (code, output, errors) = init(&folder, "tier", &format!("--from source {options}"));
        assert_eq!(code, Some(0), "{source}\n{errors}");
        let text = fs::read_to_string(folder.path().join("tier/lb-1.toml")).unwrap();
        Self { output, text: text.replace("\n#   ", " ") }
    }

    fn todos(&self) -> Vec<&str> {
        self.text.lines().filter(|line| line.starts_with("# TODO ")).collect()
    }

    fn lines(&self, start: &str) -> Vec<&str> {
        self.output.lines().filter(|line| line.starts_with(start)).collect()
    }
}

#[test]
fn each_port_without_a_listener_is_named_and_has_a_todo_if_it_may_be_for_mqtt() {
    let haproxy = |name: &str, lines: &str| {
        format!(
            "{MQTT}frontend {name}\n mode http\n bind *:4711\n {lines}\nbackend b\n mode http\n server a 10.0.0.11:8080\n"
        )
    };
    let nginx = |more: &str| {
        format!("stream {{ server {{ listen 1883; proxy_pass 10.0.0.11:1883; }} }}\n{more}")
    };
    let websocket = "proxy_set_header Upgrade $http_upgrade; proxy_pass http://10.0.0.11:8080;";
    for (source, todos) in [
        (haproxy("site", "default_backend b"), 0),
        (haproxy("site", "stats enable"), 0),
        (haproxy("mqtt_ws", "default_backend b"), 1),
        (haproxy("site", "use_backend b if { hdr(Upgrade) -i websocket }"), 1),
        (format!("{MQTT} bind quic4@:4711\n"), 1),
        (format!("global\n stats socket /run/a\n stats socket ipv4@10.0.0.1:4711\n{MQTT}"), 0),
        (format!("{MQTT}peers p\n bind 10.0.0.1:4711\n server a\n server b 10.0.0.2:4712\n"), 0),
        (format!("{MQTT}peers p\n peer a 10.0.0.1:4711\n peer b 10.0.0.2:4711\n"), 0),
        (format!("{MQTT}log-forward l\n bind :4711\n dgram-bind :4711\n"), 0),
        (nginx("http { server { listen 4711; root /srv; } }"), 0),
        (nginx(&format!("http {{ server {{ listen 4711; location / {{ {websocket} }} }} }}")), 1),
        (nginx("mail { server { listen 4711; } }"), 1),
    ] {
        let written = Written::of(&source, TIER);
        let named = written.lines("Left out: ");
        assert!(matches!(named[..], [line] if line.contains(":4711 (source:")), "{named:?}");
        assert_eq!(written.todos().len(), todos, "{}", written.text);

        let folder = Folder::new();
        folder.write("source", &source);
        let mut import = Command::new(BINARY);
        let (code, _, errors) =
            outcome(import.current_dir(folder.path()).args(["import", "source"]));
        assert_eq!((code, errors.lines().next()), (Some(0), Some(named[0])));
    }
}

#[test]
fn a_port_for_mqtt_that_inherits_mode_http_is_told_so() {
    let apart = "frontend f\n mode tcp\n bind *:1883\n default_backend b\nbackend b\n server a 10.0.0.11:1883\n";
    for sections in [MQTT, apart] {
        let folder = Folder::new();
        folder.write("source", &format!("defaults\n mode http\n{sections}"));
        let (code, _, errors) = init(&folder, "tier", &format!("--from source {TIER}"));
        assert_eq!(code, Some(64));
        assert!(errors.contains("inherits mode http from defaults"), "{errors}");
        assert!(sections == apart || !errors.contains("sudo"), "{errors}");
    }
}

#[test]
fn what_is_on_loopback_gets_a_todo_unless_the_tier_is_there_too() {
    let broker = |host: &str| MQTT.replace("10.0.0.11:1883", &format!("{host}:1884"));
    let discovered = MQTT.replace("10.0.0.11:1883", "broker.example:1883 resolvers r");
    for (source, named) in [
        (broker("127.0.0.1"), "127.0.0.1:1884"),
        (broker("LocalHost"), "LocalHost:1884"),
        (broker("[::1]"), "[::1]:1884"),
        (
            "stream { server { listen 1883; proxy_pass localhost:1884; } }".to_owned(),
            "127.0.0.1:1884",
        ),
        (format!("resolvers r\n nameserver n 127.0.0.11:53\n{discovered}"), "127.0.0.11:53"),
        (format!("{MQTT} bind 127.0.0.1:1885\n"), "127.0.0.1:1885"),
        (format!("{MQTT} tcp-request connection reject unless LOCALHOST\n"), "access rules"),
        (
            format!("{MQTT} tcp-request connection expect-proxy layer4 if {{ src 127.0.0.1 }}\n"),
            "accept_proxy.from",
        ),
        (
            format!("{MQTT} use_backend b if LOCALHOST\nbackend b\n server a 10.0.0.12:1883\n"),
            "a rule is only for",
        ),
    ] {
        let moved = Written::of(&source, TIER);
        assert!(matches!(moved.todos()[..], [todo] if todo.contains(named)), "{}", moved.text);
        assert!(moved.todos()[0].contains("If you keep this host"), "{}", moved.text);
        assert!(moved.output.contains("with 1 TODO."), "{}", moved.output);
        let beside = Written::of(&source, "--tier 127.0.0.2 --port-offset 10000");
        assert!(beside.todos().is_empty(), "{}", beside.text);
    }
    let wider =
        format!("{MQTT} tcp-request connection reject unless {{ src 127.0.0.1 10.0.1.9 }}\n");
    assert!(Written::of(&wider, TIER).todos().is_empty());
}

#[test]
fn emqx_nodes_on_one_host_do_not_get_one_check_of_the_api() {
    let source = format!("{MQTT} server b 10.0.0.11:1884 check\n");
    let imported = Written::of(&source, &format!("--emqx {TIER}"));
    assert!(imported.output.contains("Pool mqtt keeps the check"), "{}", imported.output);

    let folder = Folder::new();
    let (code, _, errors) = init(&folder, "tier", "--emqx --brokers a.test:1883,a.test:1884");
    assert!(code == Some(0) && errors.contains("share a host"), "{errors}");
    let file = folder.path().join("tier/tidegate.toml");
    let (code, _, errors) = outcome(Command::new(BINARY).arg("check").arg(&file));
    assert_eq!((code, &*errors), (Some(0), ""));

    for text in [imported.text, fs::read_to_string(file).unwrap()] {
        let todo = text.lines().find(|line| line.starts_with("# TODO "));
        assert!(todo.is_some_and(|todo| todo.contains("share a host")), "{text}");
        assert!(!text.contains("\nhealth.probe = \"http\"") && !text.contains("load."), "{text}");
        assert!(text.contains("\n#health.routing.topic"), "{text}");
    }
}

#[test]
fn an_emqx_node_and_its_fallback_on_one_host_do_not_get_one_check_of_the_api() {
    for (spare, todos) in [("10.0.0.11:1884", 2), ("10.0.0.12:1884", 0), ("10.0.0.11:1883", 0)] {
        let source = format!(
            "{MQTT} use_backend spare if {{ nbsrv(mqtt) eq 0 }}\nbackend spare\n server b {spare} check\n"
        );
        let written = Written::of(&source, &format!("--emqx {TIER}"));
        assert_eq!(written.todos().len(), todos, "{}", written.text);
        assert_eq!(written.text.contains("\nhealth.probe = \"http\""), todos == 0);
    }
}

#[test]
fn the_output_names_what_prevents_the_gain_and_the_edits_of_the_guide_bring_it() {
    let servers = |port: u16| format!(" server a 10.0.0.11:{port}\n server b 10.0.0.12:{port}\n");
    let source = format!(
        "defaults\n timeout client 240s\n timeout server 240s\n\
         frontend mqtt\n bind *:1883\n default_backend mqtt_backend\n\
         frontend ws\n bind *:8083\n default_backend mqtt_ws_backend\n\
         frontend wss\n bind *:8084\n default_backend mqtt_ws_backend\n\
         backend mqtt_backend\n stick-table type string len 32 size 100k\n \
         stick on req.payload(0,0),mqtt_field_value(connect,client_identifier)\n{}\
         backend mqtt_ws_backend\n balance roundrobin\n{}",
        servers(1883),
        servers(8083)
    );
    let folder = Folder::new();
    folder.write("source", &source);
    let (_, output, _) = init(&folder, "tier", &format!("--from source --emqx {TIER}"));
    let advice: Vec<_> = output.lines().filter_map(|line| line.split_once(": see docs/")).collect();
    let subjects: Vec<_> = advice.iter().map(|(subject, _)| *subject).collect();
    assert_eq!(
        subjects,
        [
            "Pool mqtt_backend has sticky sessions, and does not count connections",
            "Listener ws forwards clients unread, and knows neither their ids nor their sessions",
            "Listener wss forwards clients unread, and knows neither their ids nor their sessions"
        ]
    );
    assert!(output.contains("with 0 TODOs"), "{output}");

    let (page, heading) = advice[0].1.split_once('#').unwrap();
    let page = fs::read_to_string(format!("docs/{page}")).unwrap();
    let is_linked = |section: &&str| section.to_lowercase().replace(' ', "-").starts_with(heading);
    let section = page.split("\n## ").find(is_linked).unwrap();
    let diff = section.split("```").nth(1).unwrap().strip_prefix("diff").unwrap();
    let file = folder.path().join("tier/lb-1.toml");
    fs::write(&file, patched(&fs::read_to_string(&file).unwrap(), diff)).unwrap();
    let loaded = tidegate::config::load(&file).unwrap_or_else(|errors| panic!("{errors}"));
    let settings = loaded.redacted_json();
    assert_eq!(settings["listeners"][1]["protocol"], "mqtt-ws");
    assert_eq!(settings["listeners"][2]["protocol"], "mqtt-ws");
    assert_eq!(settings["pools"]["mqtt_ws_backend"]["transport"], "ws");
    for pool in settings["pools"].as_object().unwrap().values() {
        assert_eq!([&pool["policy"], &pool["affinity"]], ["least-connections", "none"]);
    }
}

#[test]
fn a_listener_of_another_service_gets_no_advice_about_wills() {
    for (port, server_port, lines) in
        [(5672, 5672, 0), (6379, 6380, 0), (9092, 8883, 1), (4711, 4711, 1)]
    {
        let source =
            format!("{MQTT}listen other\n bind *:{port}\n server a 10.0.0.11:{server_port}\n");
        assert_eq!(Written::of(&source, TIER).lines("Listener other ").len(), lines, "{source}");
    }
}

/// Applies a diff without line numbers, which may skip lines of the text.
fn patched(text: &str, diff: &str) -> String {
    let mut lines: Vec<_> = text.lines().collect();
    let mut next = 0;
    for (sign, line) in diff.lines().filter(|line| !line.is_empty()).map(|line| line.split_at(1)) {
        if sign == "+" {
            lines.insert(next, line);
        } else {
            next += lines[next..].iter().position(|old| *old == line).expect(line);
        }
        if sign == "-" {
            lines.remove(next);
        } else {
            next += 1;
        }
    }
    lines.join("\n")
}

#[test]
fn the_examples_of_the_help_work() {
    let (_, help, _) = outcome(Command::new(BINARY).args(["init", "--help"]));
    let examples: Vec<_> =
        help.lines().filter_map(|line| line.strip_prefix("  tidegate init tier ")).collect();
    assert_eq!(examples.len(), 3, "{help}");
    for options in examples {
        let folder = Folder::new();
        folder.write("haproxy.cfg", MQTT);
        let (code, _, errors) = init(&folder, "tier", options);
        assert_eq!((code, &*errors), (Some(0), ""), "{options}");
    }
}
