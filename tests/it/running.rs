//! A running `tidegate` that logs to a file and ends with the test.

use crate::ports::{self, Network};
use crate::support::wait;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output};

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_tidegate");

/// Copies a program in another process. If this one had it open for writing, so would any child
/// that another test starts meanwhile, and the program could not be executed ("text file busy").
pub(crate) fn install_program(from: &Path, to: &Path) {
    assert!(Command::new("install").args([from, to]).status().unwrap().success());
}

/// The binary, started by a shell that first runs `setup`, such as a `ulimit`. The shell sees no
/// path, so a path may have spaces.
pub(crate) fn binary_after(setup: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{setup}\nexec \"$@\""), "sh", BINARY]);
    shell
}

/// Runs a command of the binary. On a busy machine, a reload can take longer than the instance waits
/// for its result. It is then ordered again, which finds the same mistakes, but no more changes.
pub(crate) fn final_output(command: &mut Command) -> Output {
    let is_final = |output: &Output| {
        let text = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        !text.concat().contains(" log for the result")
    };
    let mut outputs = std::iter::repeat_with(|| command.output().unwrap()).take(20);
    outputs.find(is_final).expect("a reload that ends")
}

pub(crate) struct RunningBinary {
    child: Child,
    log: PathBuf,
}

/// An address of this host that nothing listens on. Its port is free on all other addresses, too.
pub(crate) fn free_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], ports::claim()))
}

/// Any port of an address that no other test uses, so that nobody takes the port while its test has
/// closed it.
pub(crate) fn reserved() -> SocketAddr {
    SocketAddr::from((Network::claim().host(1), 0))
}

impl RunningBinary {
    /// `tidegate run` with this configuration file, and a log file beside it.
    pub(crate) fn start(config: &Path) -> Self {
        Self::start_with_log(config, &config.with_extension("log"))
    }

    pub(crate) fn start_with_log(config: &Path, log: &Path) -> Self {
        Self::spawn(Command::new(BINARY).args(["run", "-c"]).arg(config), log)
    }

    pub(crate) fn spawn(command: &mut Command, log: &Path) -> Self {
        let child = command.stdout(File::create(log).unwrap()).spawn().unwrap();
        Self { child, log: log.to_owned() }
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// A value in /proc/PID/status. `None`: this kernel does not have it.
    pub(crate) fn status_field(&self, name: &str) -> Option<String> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap();
        let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.map(|value| value.trim().to_owned())
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until exactly `count` lines of the log contain `words`.
    pub(crate) async fn wait_logged(&self, count: usize, text: &str) {
        let logged = || self.log().lines().filter(|line| line.contains(text)).count();
        let what = format!("{count} lines with {text:?}");
        wait::until(&what, || logged() >= count).await;
        assert_eq!(logged(), count, "{}", self.log());
    }

    /// Waits until exactly `count` lines of the log contain `text`, for as long as a changed file
    /// may take to be loaded.
    pub(crate) async fn wait_logged_for_file(&self, count: usize, text: &str) {
        let logged = async || self.log().lines().filter(|line| line.contains(text)).count();
        let found = wait::for_watched_file(text, logged, |found| *found >= count).await;
        assert_eq!(found, count, "{}", self.log());
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).unwrap();
        // On a busy machine, other threads run on until the one that got the signal is scheduled.
        if signal == Signal::STOP {
            let changes = WaitIdOptions::STOPPED | WaitIdOptions::EXITED;
            waitid(WaitId::Pid(pid), changes | WaitIdOptions::NOWAIT).unwrap();
        }
    }

    /// `None`: it still runs.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub(crate) async fn wait_ended(&mut self) -> ExitStatus {
        let mut status = None;
        wait::until("the process ends", || {
            status = self.ended();
            status.is_some()
        })
        .await;
        status.unwrap()
    }
}

impl Drop for RunningBinary {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
