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
    ] {
        let moved = Written::of(&source, TIER);
        assert!(matches!(moved.todos()[..], [todo] if todo.contains(named)), "{}", moved.text);
        assert!(moved.output.contains("with 1 TODO."), "{}", moved.output);
        let beside = Written::of(&source, "--tier 127.0.0.2 --port-offset 10000");
        assert!(beside.todos().is_empty(), "{}", beside.text);
    }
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
