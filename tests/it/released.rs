//! Compatibility with released programs: their stored orders, and their protocol on the reload
//! socket. They wrote the fixtures in `tests/fixtures/released`. Unit tests cover their messages to
//! members and processes.

use crate::running::{BINARY, RunningBinary, free_port};
use crate::support::certs::Folder;
use crate::support::wait;
use serde_json::Value;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::{Command, Output};

const FIXTURES: &str = "tests/fixtures/released";

/// An instance with the name, the pool and the brokers of the fixtures.
struct Instance {
    running: RunningBinary,
    admin: SocketAddr,
    folder: Folder,
    /// The order file, written by a release and then by this one.
    orders: PathBuf,
}

impl Instance {
    async fn start(state: &str) -> Self {
        let folder = Folder::new();
        let (mqtt, admin) = (free_port(), free_port());
        let text = format!(
            "instance = {{ name = \"lb-1\", workers = 1 }}\nadmin = {{ bind = \"{admin}\" }}\ndrain = {{ delay = \"0s\", grace = \"0s\" }}\n\
             [[listeners]]\nbind = \"{mqtt}\"\n[pools.emqx]\nendpoints = [\"127.0.71.9:1883\", \"127.0.71.8:1883\"]\n"
        );
        let file = folder.write("tidegate.toml", &text);
        let orders = folder.path().join("lb-1.orders.json");
        for stored in std::fs::read_dir(format!("{FIXTURES}/{state}")).unwrap().flatten() {
            std::fs::copy(stored.path(), folder.path().join(stored.file_name())).unwrap();
        }
        let mut command = Command::new(BINARY);
        command.args(["run", "-c"]).arg(&file);
        command.env("RUNTIME_DIRECTORY", folder.path()).env_remove("STATE_DIRECTORY");
        let running = RunningBinary::spawn(&mut command, &file.with_extension("log"));
        let instance = Self { running, admin, folder, orders };
        let reload_socket = instance.folder.path().join("reload.sock");
        wait::until("the instance runs", || UnixStream::connect(&reload_socket).is_ok()).await;
        wait::until("its API answers", || instance.run_cli(&["pools"]).status.success()).await;
        instance
    }

    fn run_cli(&self, args: &[&str]) -> Output {
        let mut command = Command::new(BINARY);
        command.args(args).arg("--admin").arg(self.admin.to_string());
        command.output().unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        let output = self.run_cli(&[args, &["--json"]].concat());
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

fn orders(text: &str) -> Vec<Value> {
    let file: Value = serde_json::from_str(text).unwrap();
    assert!(file["saved_ms"].is_u64() && file.get("cluster").is_some(), "{file}");
    file["orders"].as_array().unwrap().clone()
}

#[tokio::test]
async fn orders_that_a_release_stored_hold_and_are_stored_as_it_reads_them() {
    for state in ["state-0.1.0", "state-0.8.0", "state-0.9.0"] {
        assert_orders_hold(state).await;
    }
}

async fn assert_orders_hold(state: &str) {
    const RULE: &str = "WHAT OPERATORS SAID IS STORED in a released format: an upgrade, and the way back, must not lose a \
        drain or a ban. Keys keep their names and meanings; new ones are optional. The fixture is never written anew.";
    let instance = Instance::start(state).await;
    let drains = instance.json(&["drains"]);
    let shown = |order: &Value| {
        let keys = ["order", "pool", "endpoint", "by", "reason"];
        keys.map(|key| order[key].as_str().unwrap().to_owned())
    };
    let mut drains: Vec<_> = drains["drains"].as_array().unwrap().iter().map(shown).collect();
    // A unit test has the drain by name, and the bans that have ended by now.
    drains.retain(|[_, _, endpoint, ..]| endpoint != "127.0.71.7:1883");
    drains.sort();
    let expected = [
        ["drain", "emqx", "127.0.71.9:1883", "lb-1", "disk \"full\""],
        ["max 1000", "emqx", "127.0.71.8:1883", "lb-1", "small host"],
        ["weight 5", "emqx", "127.0.71.8:1883", "lb-1", ""],
    ];
    assert_eq!(drains, expected, "{RULE}");
    let bans = instance.json(&["bans"]);
    let bans: Vec<_> =
        bans["bans"].as_array().unwrap().iter().filter(|ban| ban["left_s"].is_null()).collect();
    assert_eq!(bans.len(), 1, "the other one was taken back: {bans:?}. {RULE}");
    assert_eq!(
        (&bans[0]["cidr"], &bans[0]["reason"]),
        (&"192.0.2.0/24".into(), &"scanner".into()),
        "{RULE}"
    );

    // Another ban makes the current code write the file.
    assert!(instance.run_cli(&["ban", "198.51.100.7"]).status.success());
    let stored = || std::fs::read_to_string(&instance.orders).unwrap();
    wait::until("the new ban is stored", || stored().contains("198.51.100.7")).await;
    let (today, text) = (
        orders(&stored()),
        std::fs::read_to_string(format!("{FIXTURES}/{state}/lb-1.orders.json")),
    );
    for released in orders(&text.unwrap()) {
        // Orders are deleted some time after their end.
        if released["word"]["on"] == false || !released["word"]["until_ms"].is_null() {
            continue;
        }
        // The release reads these keys and ignores others.
        let is_same = |order: &&Value| {
            let word = released["word"].as_object().unwrap();
            (&order["kind"], &order["subject"]) == (&released["kind"], &released["subject"])
                && word.iter().all(|(key, value)| order["word"].get(key) == Some(value))
        };
        assert!(
            today.iter().any(|order| is_same(&order)),
            "{released} is not in {today:?}. {RULE}"
        );
    }
}

const RELOAD_RULE: &str = "THE RELOAD SOCKET IS RELEASED: after an upgrade, `systemctl reload` runs the new command beside the old process. \
    The process says its number in a line, hears a byte, and answers with the JSON of `POST /api/v1/reload`, whose keys stay.";

#[tokio::test]
async fn the_reload_socket_sends_what_the_last_releases_command_reads() {
    let instance = Instance::start("state-0.9.0").await;
    let mut reload_socket =
        BufReader::new(UnixStream::connect(instance.folder.path().join("reload.sock")).unwrap());
    let mut pid = String::new();
    reload_socket.read_line(&mut pid).unwrap();
    assert_eq!(pid, format!("{}\n", instance.running.id()), "{RELOAD_RULE}");
    reload_socket.get_mut().write_all(b"r").unwrap();
    let mut response = String::new();
    reload_socket.read_to_string(&mut response).unwrap();
    let today: Value = serde_json::from_str(&response).unwrap();
    for line in std::fs::read_to_string(format!("{FIXTURES}/reload.jsonl")).unwrap().lines() {
        let released: Value = serde_json::from_str(line).unwrap();
        for (key, value) in released.as_object().unwrap() {
            let is_same = match value {
                Value::Bool(_) => today[key].is_boolean(),
                _ => today[key].is_array(),
            };
            assert!(is_same, "{key} in {today}. {RELOAD_RULE}");
        }
    }
}

#[test]
fn the_reload_command_understands_the_released_responses() {
    let number = std::process::id();
    let file = std::fs::metadata(BINARY).unwrap();
    let folder = Folder::new();
    let socket = UnixListener::bind(folder.path().join("reload.sock")).unwrap();
    let responses = std::fs::read_to_string(format!("{FIXTURES}/reload.jsonl")).unwrap();
    let expected = [(0, "pools.emqx.policy"), (64, "did you mean \"round-robin\"?")];
    assert_eq!(responses.lines().count(), expected.len());
    for (response, (code, message)) in responses.lines().zip(expected) {
        let (released, response) = (socket.try_clone().unwrap(), response.to_owned());
        let program = serde_json::json!({ "file": [file.dev(), file.ino()], "arguments": [] });
        let process = std::thread::spawn(move || {
            // A client that sends nothing wants to know the program.
            loop {
                let mut stream = released.accept().unwrap().0;
                writeln!(stream, "{number}").unwrap();
                if stream.read_exact(&mut [0]).is_ok() {
                    return stream.write_all(response.as_bytes()).unwrap();
                }
                write!(stream, "{program}").unwrap();
            }
        });
        let mut command = Command::new(BINARY);
        command.args(["reload", "--service"]);
        let output = command.env("RUNTIME_DIRECTORY", folder.path()).output();
        let output = output.unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{printed}. {RELOAD_RULE}");
        assert!(printed.contains(message), "{printed}. {RELOAD_RULE}");
        process.join().unwrap();
    }
}
