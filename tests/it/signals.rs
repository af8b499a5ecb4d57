//! Signals that arrive while a process starts or takes over.

use crate::running::{RunningBinary, free_port};
use crate::support::certs::Folder;
use crate::support::fake::{FakeBroker, Script};
use crate::support::wait;
use rustix::process::Signal;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};

/// A starting process, and the test's end of its connection to the old process, which it waits for.
struct Starting {
    process: RunningBinary,
    old: BufReader<UnixStream>,
    _broker: FakeBroker,
    _folder: Folder,
}

impl Starting {
    async fn new() -> Self {
        let broker =
            FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
        let (folder, mqtt, admin) = (Folder::new(), free_port(), free_port());
        let text = format!(
            r#"
instance = {{ workers = 1, handover = "old.sock" }}
admin = {{ bind = "{admin}" }}
drain = {{ delay = "0s", grace = "0s" }}
listeners = [{{ bind = "{mqtt}" }}]
pools.brokers.endpoints = ["{}"]
"#,
            broker.addr()
        );
        let socket = UnixListener::bind(folder.path().join("old.sock")).unwrap();
        socket.set_nonblocking(true).unwrap();
        let process = RunningBinary::start(&folder.write("tidegate.toml", &text));
        let mut accepted = None;
        wait::until("it looks for an old process", || {
            accepted = socket.accept().ok();
            accepted.is_some()
        })
        .await;
        let (stream, _) = accepted.unwrap();
        stream.set_read_timeout(Some(wait::DEADLINE)).unwrap();
        let mut old = BufReader::new(stream);
        old.read_line(&mut String::new()).unwrap();
        Self { process, old, _broker: broker, _folder: folder }
    }

    /// Waits for this state of the main thread, as /proc has it.
    async fn wait_state(&self, state: char) {
        let (path, state) = (format!("/proc/{}/stat", self.process.id()), format!(") {state} "));
        wait::until(&state, || std::fs::read_to_string(&path).unwrap().contains(&state)).await;
    }

    fn end_old_process(&self) {
        self.old.get_ref().shutdown(std::net::Shutdown::Both).unwrap();
    }
}

#[tokio::test]
async fn signals_during_the_start_take_effect_when_the_instance_serves() {
    let mut starting = Starting::new().await;
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
        starting.process.signal(signal);
    }
    starting.end_old_process();
    starting.process.wait_logged(2, "signal ignored").await;
    starting.process.wait_logged(1, "reloaded").await;
    assert_eq!(starting.process.ended(), None);
}

#[tokio::test]
async fn a_stop_during_the_start_ends_the_instance_in_order() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut starting = Starting::new().await;
        starting.process.signal(signal);
        starting.end_old_process();
        assert!(starting.process.wait_ended().await.success(), "{}", starting.process.log());
    }
}

#[tokio::test]
async fn a_new_process_that_is_stopped_does_not_take_over() {
    let mut starting = Starting::new().await;
    starting.process.signal(Signal::TERM);
    starting.old.get_mut().write_all(b"{\"Sockets\":[]}\n").unwrap();
    assert!(starting.process.wait_ended().await.success());
    starting.process.wait_logged(1, "the running instance continues").await;
    assert!(!starting.old.lines().map_while(Result::ok).any(|line| line.contains("Serving")));
}

#[tokio::test]
async fn a_takeover_continues_after_the_new_process_was_suspended() {
    let mut starting = Starting::new().await;
    starting.wait_state('S').await;
    starting.process.signal(Signal::STOP);
    starting.wait_state('T').await;
    starting.process.signal(Signal::CONT);
    starting
        .old
        .get_mut()
        .write_all(b"{\"Sockets\":[]}\n{\"Yours\":{\"release\":\"1.0.0\"}}\n")
        .unwrap();
    starting.process.wait_logged(1, "started").await;
    assert!(starting.old.lines().map_while(Result::ok).any(|line| line.contains("Serving")));
}
