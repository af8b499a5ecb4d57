//! The commands that query a running instance, run as real processes: output and exit codes.

use crate::cluster::Tier;
use crate::rig::Rig;
use crate::support::certs::Folder;
use crate::support::client::Client;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::io::{BufRead as _, BufReader, Read as _, pipe};
use std::net::SocketAddr;
use std::process::{Child, Command, Output, Stdio};

/// The binary, without environment variables of this machine that it would read.
fn tidegate(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(args);
    for variable in ["TIDEGATE_ADMIN", "TIDEGATE_TOKEN_FILE", "TIDEGATE_CONFIG"] {
        command.env_remove(variable);
    }
    command
}

fn outcome(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

fn run_cli(admin: SocketAddr, args: &[&str]) -> (Option<i32>, String, String) {
    let mut command = tidegate(args);
    outcome(&command.env("TIDEGATE_ADMIN", admin.to_string()).output().unwrap())
}

async fn two_brokers() -> ([FakeBroker; 2], Rig) {
    let start = || FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve);
    let brokers = [start().await.unwrap(), start().await.unwrap()];
    let rig = Rig::start(&[brokers[0].addr(), brokers[1].addr()], "", "");
    rig.wait_eligible(2).await;
    (brokers, rig)
}

#[tokio::test]
async fn options_are_accepted_before_or_after_the_command_or_from_the_environment() {
    let (_brokers, rig) = two_brokers().await;
    let admin = rig.admin().to_string();
    let before = tidegate(&["--admin", &admin, "--json", "members"]);
    let behind = tidegate(&["members", "--admin", &admin, "--json"]);
    let both = tidegate(&["--admin", "127.0.0.1:1", "--json", "members", "--admin", &admin]);
    let mut from_environment = tidegate(&["members", "--json"]);
    from_environment.env("TIDEGATE_ADMIN", format!("http://{admin}"));
    let mut overriding = tidegate(&["members", "--json", "--admin", &admin]);
    overriding.env("TIDEGATE_ADMIN", "127.0.0.1:1");
    for mut command in [before, behind, both, from_environment, overriding] {
        let (code, stdout, error) = outcome(&command.output().unwrap());
        assert_eq!(code, Some(0), "{command:?} {error}");
        let response: serde_json::Value = serde_json::from_str(&stdout).unwrap();
        assert_eq!(response["members"][0]["id"], "rig");
    }
    let (code, _, error) = outcome(&tidegate(&["--admin", &admin, "version"]).output().unwrap());
    assert_eq!(code, Some(64));
    assert!(error.contains("--admin is only for commands that query"), "{error}");

    let (code, _, error) =
        outcome(&tidegate(&["--admin", "127.0.0.1:1", "pools"]).output().unwrap());
    assert_eq!(code, Some(1));
    assert!(error.contains("is an instance running") && error.contains("--admin URL"), "{error}");
    let mut no_file = tidegate(&["pools", "--admin", &admin]);
    let (code, _, error) =
        outcome(&no_file.env("TIDEGATE_TOKEN_FILE", "/nowhere").output().unwrap());
    assert_eq!(code, Some(1));
    assert!(error.contains("cannot read TIDEGATE_TOKEN_FILE /nowhere"), "{error}");
}

#[tokio::test]
async fn a_closed_stdout_is_not_an_error() {
    let (_brokers, rig) = two_brokers().await;
    for args in [&["pools"][..], &["pools", "--json"], &["version"], &["keygen"]] {
        let (reader, writer) = pipe().unwrap();
        drop(reader);
        let (mut errors, error_writer) = pipe().unwrap();
        let mut command = tidegate(args);
        let status = command
            .env("TIDEGATE_ADMIN", rig.admin().to_string())
            .stdout(writer)
            .stderr(error_writer)
            .status();
        // It holds the other end of the pipe.
        drop(command);
        let mut error = String::new();
        errors.read_to_string(&mut error).unwrap();
        assert_eq!((status.unwrap().code(), error.as_str()), (Some(0), ""), "{args:?}");
    }
}

#[tokio::test]
async fn an_undrain_of_what_is_not_drained_fails_by_name() {
    let (brokers, rig) = two_brokers().await;
    let [one, other] = [0, 1].map(|index: usize| brokers[index].addr().to_string());
    for args in [["undrain", "192.0.2.9:1"], ["drain", "192.0.2.9:1"]] {
        let (code, stdout, error) = run_cli(rig.admin(), &args);
        assert_eq!((code, stdout.as_str()), (Some(1), ""), "{args:?}");
        assert!(error.contains("there is no broker 192.0.2.9:1; try "), "{error}");
        assert!(error.contains(&one) && error.contains("tidegate pools"), "{error}");
    }
    let (code, _, error) = run_cli(rig.admin(), &["undrain", &one]);
    assert_eq!(code, Some(1));
    assert!(error.contains(&format!("{one} is not drained by an operator in brokers")), "{error}");
    let (code, _, error) = run_cli(rig.admin(), &["undrain", &one, "--pool", "other"]);
    assert_eq!(code, Some(1));
    assert!(error.contains("there is no pool other; try brokers"), "{error}");
    let (code, _, error) = run_cli(rig.admin(), &["drain", "127.0.0.1"]);
    assert_eq!(code, Some(1));
    assert!(error.contains("is the last broker of brokers"), "{error}");
    assert!(run_cli(rig.admin(), &["drains"]).1.starts_with("no drains"), "all ports or none");
    let (code, _, error) = run_cli(rig.admin(), &["weight", "127.0.0.1", "2"]);
    assert_eq!(code, Some(1));
    assert!(error.contains("127.0.0.1 can be any of 2 brokers"), "{error}");

    // An order takes effect before the next one.
    for _ in 0..5 {
        let drained = (Some(0), format!("{one} is draining in pool brokers\n"), String::new());
        assert_eq!(run_cli(rig.admin(), &["drain", &one]), drained);
        assert_eq!(run_cli(rig.admin(), &["drain", &one]), drained, "said twice");
        let back =
            (Some(0), format!("{one} is no longer drained in pool brokers\n"), String::new());
        assert_eq!(run_cli(rig.admin(), &["undrain", &one]), back);
        assert_eq!(run_cli(rig.admin(), &["undrain", &one]).0, Some(1), "once");
    }
    run_cli(rig.admin(), &["drain", &one]);
    let (code, stdout, error) = run_cli(rig.admin(), &["drain", &other]);
    assert_eq!((code, stdout.as_str()), (Some(1), ""));
    let expected = format!(
        "{other} is the last broker of brokers that takes clients: without it new ones are refused; try --force; see `tidegate pools`\n"
    );
    assert!(error.contains(&expected), "{error}");
    let (code, stdout, _) = run_cli(rig.admin(), &["drain", &other, "--force"]);
    assert_eq!(code, Some(0));
    assert!(stdout.contains("warning: no other broker of brokers takes clients"), "{stdout}");
}

#[tokio::test]
async fn status_names_the_pool_without_an_endpoint() {
    let (brokers, rig) = two_brokers().await;
    let (code, stdout, error) = run_cli(rig.admin(), &["status"]);
    assert_eq!((code, error.as_str()), (Some(0), ""), "{stdout}");
    assert!(!stdout.contains("outage"), "{stdout}");
    for broker in &brokers {
        let args = ["drain", "--force", &broker.addr().to_string()];
        assert_eq!(run_cli(rig.admin(), &args).0, Some(0));
    }
    rig.wait_eligible(0).await;
    let (code, stdout, error) = run_cli(rig.admin(), &["status"]);
    assert_eq!(code, Some(1));
    assert!(stdout.contains(" running\nready ") && !stdout.contains(" ready\n"), "{stdout}");
    assert!(stdout.contains("pool brokers has had no healthy broker for "), "{stdout}");
    assert!(
        error.contains("not ready: pool brokers has had")
            && error.contains("`tidegate pools brokers`"),
        "{error}"
    );
    let (code, stdout, _) = run_cli(rig.admin(), &["pools", "brokers"]);
    assert_eq!(code, Some(0));
    assert_eq!(stdout.matches("s: drained by an operator").count(), 2, "{stdout}");
}

#[test]
fn a_file_is_checked_with_and_without_the_option() {
    let folder = Folder::new();
    let file = folder.write(
        "tidegate.toml",
        "[[listeners]]\nbind = \"127.0.0.1:0\"\n[pools.p]\nendpoints = [\"127.0.0.1:1\"]\n",
    );
    let file = file.to_str().unwrap();
    for args in [&["check", file][..], &["check", "-c", file]] {
        let (code, stdout, error) = outcome(&tidegate(args).output().unwrap());
        assert_eq!(code, Some(0), "{error}");
        assert!(stdout.ends_with("ok: 1 listener, 1 pool\n"), "{stdout}");
    }
    let both = outcome(&tidegate(&["check", file, "-c", file]).output().unwrap());
    assert_eq!(both.0, Some(64));
    assert_eq!(outcome(&tidegate(&["run", file, "-c", file]).output().unwrap()).0, Some(64));
}

#[tokio::test]
async fn drain_waits_until_no_connection_is_left_or_the_timeout() {
    let (brokers, rig) = two_brokers().await;
    let connect = Connect::new(Version::V5, "meter");
    let client = Client::connect(&rig.plain(), &connect).await.unwrap();
    let counts = rig.connections().await;
    let mut addrs = [0, 1].map(|index: usize| brokers[index].addr());
    addrs.sort();
    let [one, other] = addrs.map(|addr| addr.to_string());
    let busy = if counts == [1, 0] { one } else { other };

    assert_eq!(run_cli(rig.admin(), &["drain", &busy, "--for", "2h"]).0, Some(0));
    let args = ["drain", &busy, "--wait", "--timeout", "50ms"];
    let (code, stdout, error) = run_cli(rig.admin(), &args);
    assert_eq!(code, Some(1), "{stdout}");
    assert!(
        stdout.starts_with(&format!("{busy} is draining in pool brokers\nwarning: this stays")),
        "{stdout}"
    );
    assert!(stdout.ends_with(&format!("\n1 connection left on {busy}\n")), "{stdout}");
    let late = format!("tidegate: 1 connection left on {busy} after 50ms; it stays drained");
    assert!(error.starts_with(&late), "{error}");

    // An undrain ends the wait, which would otherwise last forever.
    let mut waiting = wait_for(&rig, &busy);
    let mut lines = BufReader::new(waiting.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("1 connection left")));
    assert_eq!(run_cli(rig.admin(), &["undrain", &busy]).0, Some(0));
    let (code, _, error) = wait_outcome(waiting).await;
    assert_eq!(code, Some(1));
    let expected = "was ended while it still had 1 connection";
    assert!(error.contains(expected), "{error}");

    let waiting = wait_for(&rig, &busy);
    drop(client);
    let (code, stdout, error) = wait_outcome(waiting).await;
    assert_eq!(code, Some(0), "{error}");
    let last = format!("0 connections left on {busy}\n");
    assert!(stdout.ends_with(&last), "{stdout}");

    let (code, stdout, _) = run_cli(rig.admin(), &["kick", "127.0.0.1"]);
    assert!(
        code == Some(0) && stdout.contains("127.0.0.1 is a broker: `tidegate kick"),
        "{stdout}"
    );
}

fn spawn(command: &mut Command) -> Child {
    let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}

fn wait_for(rig: &Rig, endpoint: &str) -> Child {
    let admin = rig.admin().to_string();
    spawn(&mut tidegate(&["drain", endpoint, "--wait", "--admin", &admin]))
}

/// Waits on another thread, because the brokers run on this one.
async fn wait_outcome(child: Child) -> (Option<i32>, String, String) {
    let ended = tokio::task::spawn_blocking(|| child.wait_with_output());
    let output = wait::within("the end of the command", async { ended.await.unwrap() });
    outcome(&output.await.unwrap())
}

#[tokio::test]
async fn watch_repeats_until_stdout_closes_and_survives_a_restart_of_the_instance() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve);
    let broker = broker.await.unwrap();
    let mut tier = Tier::start(&format!("endpoints = [\"{}\"]", broker.addr()), 1).await;
    let admin = tier.admin(2).to_string();
    let args = ["members", "--watch", "0.1", "--admin", &admin];
    let mut watching = spawn(&mut tidegate(&args));
    let mut frames = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut errors = BufReader::new(watching.stderr.take().unwrap()).lines();
    let mut next_frame = || frames.any(|line| line.unwrap().starts_with("INSTANCE "));
    assert!(next_frame() && next_frame());
    tier.kill(2);
    let error = errors.next().unwrap().unwrap();
    assert!(error.ends_with("; retrying"), "{error}");
    tier.spawn(2, |_| {});
    // Some frames may have been in the pipe.
    for _ in 0..20 {
        assert!(next_frame());
    }
    drop(frames);
    let (code, _, _) = wait_outcome(watching).await;
    assert_eq!(code, Some(0));

    // The first query has to succeed: a mistyped address would be polled forever.
    let (code, _, _) =
        outcome(&tidegate(&["status", "--watch", "--admin", "127.0.0.1:1"]).output().unwrap());
    assert_eq!(code, Some(1));
}

#[test]
fn invalid_arguments_are_usage_errors() {
    let endpoint = "10.0.0.1:1883";
    for (args, part) in [
        (&["weight", endpoint, "70000"][..], "write a number from 1 to 65535, or reset"),
        (&["weight", endpoint, "0"], "write a number"),
        (&["max", endpoint, "100000001"], "write a number from 1 to 100000000, or reset"),
        (&["log", "loud"], "possible values: error, warn, info, debug, trace, off"),
        (&["log", "info", "a=b"], "write the path of a module"),
        (&["clients", "--address", "foo"], "write an address such as 10.0.0.5"),
        (&["clients", "--idle-over", "5"], "write a number with a unit"),
        (&["clients", "--user", ""], "--user"),
        (&["clients", "--sort", "size"], "possible values: bytes, age, rate"),
        (&["events", "--limit", "0"], "--limit"),
        (&["kick", "a", "--rate", "0"], "--rate"),
        (&["drain", ""], "<ENDPOINT>"),
        (&["drain", endpoint, "--pool", ""], "--pool"),
        (&["drain", endpoint, "--for", "2"], "write a number with a unit"),
        (&["drain", endpoint, "--timeout", "2s"], "--wait"),
        (&["pools", ""], "[NAME]"),
        (&["pools", "--watch", "emqx"], "put --watch last"),
        (&["status", "--admin", "ftp://lb-1"], "or https://HOST:PORT"),
        (&["--admin", "a b", "status"], "write http://HOST:PORT"),
        (&["completions", "cmd"], "possible values: bash"),
    ] {
        let (code, stdout, error) = outcome(&tidegate(args).output().unwrap());
        assert_eq!((code, stdout.as_str()), (Some(64), ""), "{args:?} {error}");
        assert!(error.starts_with("error: ") && error.contains(part), "{args:?} {error}");
    }
    let mut by_environment = tidegate(&["status"]);
    let output = by_environment.env("TIDEGATE_ADMIN", "ftp://lb-1").output();
    assert_eq!(output.unwrap().status.code(), Some(64));
}

#[test]
fn every_command_has_a_manual_page_and_is_completed() {
    let folder = Folder::new();
    let target = folder.path().to_str().unwrap();
    let (code, _, error) = outcome(&tidegate(&["man", target]).output().unwrap());
    assert_eq!(code, Some(0), "{error}");
    let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
    let first = read("tidegate.1");
    for part in ["EXIT STATUS", "TIDEGATE_ADMIN", "/etc/tidegate/tidegate.toml"] {
        assert!(first.contains(part), "{first}");
    }
    assert!(read("tidegate-drain.1").contains(r"\-\-wait"));
    let (_, help, _) = outcome(&tidegate(&["--help"]).output().unwrap());
    let commands = help.split("Commands:").nth(1).unwrap();
    let commands = commands.split("Options:").next().unwrap().lines();
    let commands = commands.filter(|line| line.starts_with("    "));
    let names: Vec<_> = commands.filter_map(|line| line.split_whitespace().next()).collect();
    assert!(names.len() > 15, "{names:?}");
    for shell in ["bash", "zsh", "fish"] {
        let (code, script, _) = outcome(&tidegate(&["completions", shell]).output().unwrap());
        assert_eq!(code, Some(0));
        for name in &names {
            assert!(script.contains(name), "{name} for {shell}");
        }
    }
    for name in names.iter().filter(|name| **name != "help") {
        read(&format!("tidegate-{name}.1"));
    }
}
