//! `tidegate init` as a real process, and instances that run with its files.
//! `scripts/testbed/acceptance/test_readme.py` adds real clients.

use crate::ports::Network;
use crate::running::{BINARY, RunningBinary};
use crate::support::certs::{Folder, trusting};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

/// Exit code, stdout and stderr.
pub(crate) fn outcome(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

pub(crate) fn init(
    within: &Folder,
    name: impl AsRef<OsStr>,
    options: &str,
) -> (Option<i32>, String, String) {
    let mut command = Command::new(BINARY);
    command.current_dir(within.path()).arg("init").args(options.split(' ')).arg("--").arg(name);
    outcome(&mut command)
}

fn contents(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
    let content = |path| fs::read(path).unwrap_or_default();
    entries.map(|entry| (entry.file_name().into_string().unwrap(), content(entry.path()))).collect()
}

#[test]
fn all_files_pass_check_without_a_warning_after_they_were_moved() {
    for (options, instances) in [
        ("--brokers localhost:1883", 1),
        ("--brokers emqx.internal.:1883 --tier 127.0.0.2", 1),
        ("--brokers emqx:1883 --tier 192.0.2.5,192.0.2.6,192.0.2.7 --name mqtt.example.com", 3),
        ("--brokers [2001:db8::11]:1883,b.example:1884 --tier 2001:db8::5,[2001:db8::6]", 2),
        ("--brokers a.example:1883,b.example:1883 --tier lb-1.example,192.0.2.6", 2),
    ] {
        let folder = Folder::new();
        let (code, _, error) = init(&folder, "new/tier", options);
        assert_eq!((code, error.as_str()), (Some(0), ""), "{options}");
        let moved = folder.path().join("moved");
        fs::rename(folder.path().join("new/tier"), &moved).unwrap();
        let mut files = contents(&moved);
        for secret in ["gossip.keys", "admin.token", "read.token", "server.key"] {
            let mode = moved.join(secret).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{secret}");
        }
        assert_ne!(files["gossip.keys"], files["admin.token"]);
        assert_ne!(files["read.token"], files["admin.token"]);
        files.retain(|name, _| Path::new(name).extension().is_some_and(|end| end == "toml"));
        assert_eq!(files.len(), instances, "{options}");
        for (name, content) in files {
            assert!(String::from_utf8(content).unwrap().lines().count() <= 30, "{name}");
            let mut check = Command::new(BINARY);
            let (code, _, error) =
                outcome(check.current_dir("/").arg("check").arg(moved.join(name)));
            assert_eq!((code, error.as_str()), (Some(0), ""), "{options}");
        }
    }
}

/// Loads a text as a file in the folder of `init`, where `check` has to accept it without a
/// warning.
fn checked_pool(folder: &Folder, text: &str) -> serde_json::Value {
    let file = folder.write("tier/edited.toml", text);
    let (code, _, error) = outcome(Command::new(BINARY).arg("check").arg(&file));
    assert_eq!((code, error.as_str()), (Some(0), ""), "{text}");
    let config = tidegate::config::load(&file).unwrap();
    config.redacted_json()["pools"]["brokers"].clone()
}

#[test]
fn keys_and_tables_of_the_pool_can_be_appended() {
    for options in ["--brokers emqx:1883", "--brokers emqx:1883 --emqx"] {
        let folder = Folder::new();
        assert_eq!(init(&folder, "tier", options).0, Some(0));
        let text = fs::read_to_string(folder.path().join("tier/tidegate.toml")).unwrap();
        let more = "affinity = \"client-id\"\n[pools.brokers.health.routing]\ntopic = \"probe\"\n";
        let pool = checked_pool(&folder, &(text + more));
        assert_eq!(pool["affinity"], "client-id");
        assert_eq!(pool["health"]["routing"]["topic"], "probe");
    }
}

#[test]
fn the_comments_for_emqx_work_alone_and_together_when_they_are_uncommented() {
    let folder = Folder::new();
    let (code, steps, _) =
        init(&folder, "tier", "--emqx --brokers emqx:1883 --tier 192.0.2.5,192.0.2.6");
    assert!(code == Some(0) && steps.contains("port 18083"), "{steps}");
    assert!(steps.contains("licence") && steps.contains("health.routing.topic"), "{steps}");
    for secret in ["probe.password", "emqx.token"] {
        let metadata = folder.path().join("tier").join(secret).metadata().unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "{secret}");
    }
    let text = fs::read_to_string(folder.path().join("tier/lb-2.toml")).unwrap();
    let as_written = checked_pool(&folder, &text);
    assert_eq!(as_written["health"]["probe"], "http");

    // The paragraph on evacuations asks for this.
    let text = format!("goodbye.hold = '30s'\n{text}");
    let setting = regex_lite::Regex::new(r"(?m)^#(\S)").unwrap();
    let paragraphs: Vec<_> = text.split("\n\n").filter(|part| setting.is_match(part)).collect();
    assert_eq!(paragraphs.len(), 5);
    for paragraph in paragraphs {
        let edited = text.replace(paragraph, &setting.replace_all(paragraph, "$1"));
        assert_ne!(checked_pool(&folder, &edited), as_written, "{paragraph}");
    }
    let all = checked_pool(&folder, &setting.replace_all(&text, "$1"));
    assert_eq!(all["health"]["routing"]["topic"], "tidegate/probe");
}

#[test]
fn the_files_hold_no_will_and_keep_the_clients_of_a_paused_host() {
    for options in ["--brokers emqx:1883", "--brokers emqx:1883 --emqx"] {
        let folder = Folder::new();
        assert_eq!(init(&folder, "tier", options).0, Some(0));
        let config = tidegate::config::load(&folder.path().join("tier/tidegate.toml")).unwrap();
        let shown = config.redacted_json();
        assert_eq!(shown["goodbye"]["hold"], "0s");
        assert_eq!(shown["pools"]["brokers"]["on_down"], "keep");
    }
}

#[test]
fn nothing_is_written_if_one_file_exists() {
    let folder = Folder::new();
    folder.write("lb-2.toml", "mine");
    symlink("elsewhere", folder.path().join("server.key")).unwrap();
    let before = contents(folder.path());
    let (code, stdout, error) = init(&folder, ".", "--brokers emqx:1883 --tier a,b");
    assert_eq!((code, stdout.as_str()), (Some(1), ""));
    assert!(error.contains("nothing was written: . has server.key, lb-2.toml already"), "{error}");
    assert_eq!(init(&folder, "lb-2.toml/tier", "--brokers emqx:1883").0, Some(1));
    assert_eq!(contents(folder.path()), before);
}

#[test]
fn invalid_arguments_are_usage_errors_and_write_nothing() {
    let folder = Folder::new();
    for (options, part) in [
        ("--tier a", "--brokers <NAME:PORT>"),
        ("--brokers emqx", "write NAME:PORT"),
        ("--brokers emqx:1883 --tier a:7946", "without a port"),
        ("--brokers emqx:1883 --tier a,,b", "write an IP address or a host name"),
        ("--brokers emqx:1883 --tier a,b,a", "a is named twice"),
        ("--brokers emqx:1883 --name a\"b", "write a DNS name"),
        ("--brokers emqx:1883 --acme *.example.com", "--acme <NAME>"),
        ("--brokers emqx:1883 --acme a.example.com,192.0.2.5", "--acme <NAME>"),
        ("--brokers emqx:1883 --acme a\"b.example.com", "--acme <NAME>"),
        ("--brokers emqx:1883 --acme a.example.com --name mqtt", "--name mqtt with --acme"),
        ("--brokers emqx:1883 --accept-terms", "--acme <NAME>"),
        ("--secrets-only --acme a.example.com", "cannot be used with"),
    ] {
        let (code, _, error) = init(&folder, "tier", options);
        assert!(code == Some(64) && error.contains(part), "{options}: {error}");
    }
    assert_eq!(contents(folder.path()).len(), 0);
}

fn toml_of(file: &Path) -> toml::Table {
    fs::read_to_string(file).unwrap().parse().unwrap()
}

#[test]
fn files_for_acme_have_no_test_certificate_and_pass_check() {
    for (options, file, bind) in [
        ("--brokers emqx:1883", "tidegate.toml", None),
        ("--brokers localhost:1883", "tidegate.toml", None),
        ("--brokers localhost:1883 --port-offset 20000", "tidegate.toml", Some("0.0.0.0:20080")),
        ("--brokers emqx:1883 --emqx --tier a.example,b.example", "lb-2.toml", None),
        ("--brokers emqx:1883 --tier 192.0.2.5,192.0.2.6", "lb-2.toml", Some("192.0.2.6:80")),
        ("--brokers emqx:1883 --tier 2001:db8::5", "lb-1.toml", Some("[2001:db8::5]:80")),
    ] {
        let folder = Folder::new();
        let options = format!("{options} --acme mqtt.example.com --accept-terms");
        let (code, steps, error) = init(&folder, "tier", &options);
        assert_eq!((code, error.as_str()), (Some(0), ""), "{options}");
        let tier = folder.path().join("tier");
        for name in ["server.key", "server.crt", "ca.crt"] {
            assert!(!tier.join(name).exists(), "{name}");
        }
        assert!(!steps.contains("server.key") && !steps.contains("/ca.crt"), "{steps}");
        assert_eq!(steps.contains("forward port 80 to port 20080"), options.contains("offset"));
        let written = toml_of(&tier.join(file));
        assert_eq!(written["acme"].get("bind").and_then(toml::Value::as_str), bind, "{options}");
        assert_eq!(written["listeners"][1]["tls"]["acme"].as_bool(), Some(true));
        let (code, _, error) = outcome(Command::new(BINARY).arg("check").arg(tier.join(file)));
        assert_eq!((code, error.as_str()), (Some(0), ""), "{options}");
    }
}

#[test]
fn the_terms_of_the_ca_are_not_accepted_unasked() {
    for source in ["--brokers emqx:1883", "--from haproxy.cfg"] {
        let folder = Folder::new();
        folder.write("haproxy.cfg", "listen mqtt\n bind *:1883\n server a 192.0.2.11:1883\n");
        let options = format!("{source} --tier 192.0.2.5 --acme mqtt.example.com");
        let (code, steps, error) = init(&folder, "tier", &options);
        assert_eq!(code, Some(0), "{error}");
        assert!(steps.contains("https://letsencrypt.org/repository/"), "{steps}");
        assert!(steps.contains("write accept_terms = true"), "{steps}");
        assert_eq!(steps.contains("keep their certificates"), source.contains("--from"));
        let file = folder.path().join("tier/lb-1.toml");
        let (code, _, error) = outcome(Command::new(BINARY).arg("check").arg(&file));
        assert!(code == Some(64) && error.contains("accept_terms"), "{error}");

        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace("accept_terms = false", "accept_terms = true")).unwrap();
        tidegate::config::load(&file).unwrap();
    }
}

#[test]
fn each_name_of_acme_gets_its_records_and_the_firewall_its_rules() {
    let folder = Folder::new();
    let options = "--brokers emqx:1883 --tier 10.0.0.5,10.0.0.6 --name c.example.com \
                   --acme A.example.com,b.example.com --acme a.example.com";
    let steps = init(&folder, "tier", options).1;
    let written = toml_of(&folder.path().join("tier/lb-1.toml"));
    let names = ["c.example.com", "a.example.com", "b.example.com"];
    assert_eq!(written["acme"]["names"], toml::Value::from(names.to_vec()));
    for name in names {
        assert_eq!(printed(&steps, &format!("{name}.  30  IN  A  ")).count(), 2, "{steps}");
    }
    for part in [
        "Remove each address without a running instance",
        "0 issue \"letsencrypt.org\"",
        "port 80/tcp of every instance, from anywhere",
        "port 443/tcp",
        "cannot reach a private address",
        "mosquitto_sub -d -h c.example.com ",
    ] {
        assert!(steps.contains(part), "{part} in\n{steps}");
    }
}

#[test]
fn acme_is_refused_with_too_many_names_or_an_imported_listener_on_its_port() {
    let folder = Folder::new();
    folder.write("haproxy.cfg", "listen mqtt\n bind *:80\n server a 192.0.2.11:1883\n");
    let names: Vec<_> = (0..=25).map(|number| format!("n{number}.example.com")).collect();
    for (options, part) in [
        (format!("--brokers emqx:1883 --acme {}", names.join(",")), "at most 25 names"),
        ("--from haproxy.cfg --acme mqtt.example.com".to_owned(), "challenges need port 80"),
    ] {
        let (code, _, error) = init(&folder, "tier", &options);
        assert!(code == Some(64) && error.contains(part), "{error}");
        assert!(!folder.path().join("tier").exists());
    }
}

/// Addresses on which no other test takes the ports that `init` has found free.
fn own_hosts<const COUNT: usize>() -> [Ipv4Addr; COUNT] {
    let network = Network::claim();
    std::array::from_fn(|index| network.host(u8::try_from(index).unwrap() + 1))
}

/// The printed line that begins with `start`.
fn printed<'t>(text: &'t str, start: &str) -> impl Iterator<Item = &'t str> {
    text.lines().map(str::trim).filter(move |line| line.starts_with(start))
}

#[tokio::test]
async fn the_printed_commands_start_a_tier_and_reach_it_from_a_folder_with_an_odd_name() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let (folder, name) = (Folder::new(), OsStr::from_bytes(b"-it's: ${a} \"tier\"\n\xff"));
    let [first, second] = own_hosts();
    let options = format!("--brokers {} --tier {first},{second} --name mqtt.test", broker.addr());
    let (code, steps, error) = init(&folder, name, &options);
    assert_eq!(code, Some(0), "{error}");
    let shell = |script: &str| {
        let mut command = Command::new("bash");
        command.current_dir(folder.path()).env("BINARY", BINARY);
        command.arg("-c").arg(format!("tidegate() {{ exec \"$BINARY\" \"$@\"; }}\n{script}"));
        command
    };
    let start = |(line, index): (&str, u8)| {
        let log = folder.path().join(format!("{index}.log"));
        RunningBinary::spawn(&mut shell(line.trim_end_matches('&')), &log)
    };
    let instances: Vec<_> = printed(&steps, "tidegate run ").zip(0..).map(start).collect();
    let page = steps.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
    instances[0].wait_logged(1, &format!("page={page}")).await;
    instances[1].wait_logged(1, &format!("page=http://{second}:")).await;

    let export = printed(&steps, "export ").next().unwrap();
    let members = || outcome(&mut shell(&format!("cd /; {export}; tidegate members"))).1;
    wait::until("both are members", || members().matches(" alive ").count() == 2).await;

    let subscribe = printed(&steps, "mosquitto_sub ").next().unwrap();
    let port: u16 =
        subscribe.split(' ').skip_while(|word| *word != "-p").nth(1).unwrap().parse().unwrap();
    let tls = trusting(&fs::read_to_string(folder.path().join(name).join("ca.crt")).unwrap());
    for (server_name, is_valid) in
        [(second.to_string().as_str(), true), ("mqtt.test", true), ("other.test", false)]
    {
        let dialer = Dialer::tls((second, port).into(), server_name, std::sync::Arc::clone(&tls));
        let client = Client::connect(&dialer, &Connect::new(Version::V5, "meter")).await;
        assert_eq!(client.is_ok(), is_valid, "{server_name}");
    }
}

/// Starts each printed `tidegate run`. `round` tells the logs apart.
async fn run_printed(folder: &Folder, steps: &str, round: &str) -> Vec<RunningBinary> {
    let mut instances = Vec::new();
    for (index, line) in printed(steps, "tidegate run ").enumerate() {
        let mut command = Command::new(BINARY);
        command.current_dir(folder.path()).args(line.split(' ').skip(1).take(2));
        let log = folder.path().join(format!("{round}-{index}.log"));
        let instance = RunningBinary::spawn(&mut command, &log);
        instance.wait_logged(1, " started instance").await;
        instances.push(instance);
    }
    instances
}

/// The address of the listener without TLS in a file.
fn plain_address(file: &Path) -> SocketAddr {
    tidegate::config::load(file).unwrap().listeners[0].bind
}

#[tokio::test]
async fn a_tier_from_init_is_upgraded_without_cutting_a_plain_client() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    // Too long for the address of a Unix socket.
    let (folder, name) = (Folder::new(), "tier".repeat(30));
    let [first, second, third] = own_hosts();
    let options = format!("--brokers {} --tier {first},{second},{third}", broker.addr());
    let (code, steps, error) = init(&folder, &name, &options);
    assert_eq!(code, Some(0), "{error}");
    let mut old = run_printed(&folder, &steps, "old").await;
    assert_eq!(old.len(), 3);
    let file = |number| folder.path().join(&name).join(format!("lb-{number}.toml"));
    let dialers = [1, 2, 3].map(|number| Dialer::plain(plain_address(&file(number))));
    let mut clients = Vec::new();
    for (number, dialer) in dialers.iter().cycle().take(30).enumerate() {
        let connect = Connect::new(Version::V5, &format!("meter-{number}"));
        clients.push(Client::connect(dialer, &connect).await.unwrap());
    }

    let _new = run_printed(&folder, &steps, "new").await;

    for process in &mut old {
        assert!(process.wait_ended().await.success(), "{}", process.log());
    }
    for client in &mut clients {
        client.ping().await.unwrap();
    }
    for dialer in &dialers {
        Client::connect(dialer, &Connect::new(Version::V5, "later")).await.unwrap();
    }
}

#[tokio::test]
async fn the_health_check_of_an_unknown_broker_tries_no_login() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Mute).await.unwrap();
    let folder = Folder::new();
    let [host] = own_hosts();
    let options = format!("--brokers {} --tier {host}", broker.addr());
    let instances = run_printed(&folder, &init(&folder, "tier", &options).1, "only").await;
    // A check that sends a CONNECT would never get its answer.
    instances[0].wait_logged(1, "to=\"up\"").await;
}

#[test]
fn the_printed_name_server_table_completes_a_file() {
    let folder = Folder::new();
    let options = "--brokers emqx:1883 --tier 192.0.2.5,192.0.2.6 --name mqtt.example.com";
    let steps = init(&folder, "tier", options).1;
    let table = steps.lines().skip_while(|line| *line != "  [name_server]");
    let table: Vec<_> = table.take_while(|line| line.starts_with("  ")).collect();
    let file = folder.path().join("tier/lb-1.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap() + &table.join("\n")).unwrap();
    let settings = tidegate::config::load(&file).unwrap().name_server.unwrap();
    assert_eq!(settings.zone.to_ascii(), "mqtt.example.com.");
    assert_eq!(settings.bind, ["192.0.2.5:53".parse().unwrap()]);
    assert_eq!(settings.name_servers.len(), 2);
}

#[test]
fn secrets_alone_are_written_once_and_never_completed() {
    let folder = Folder::new();
    let secrets = folder.path().join("secrets");
    let run = || init(&folder, "secrets", "--secrets-only --name tidegate");
    assert_eq!(run().0, Some(0));
    let written = contents(&secrets);
    let names = ["admin.token", "ca.crt", "gossip.keys", "read.token", "server.crt", "server.key"];
    assert!(written.keys().eq(names), "{:?}", written.keys());

    let (code, output, _) = run();
    assert_eq!(code, Some(0));
    assert!(output.starts_with("Kept in secrets: "), "{output}");
    assert_eq!(run().2, "");
    for (option, name) in [("name", "tier.example"), ("tier", "10.0.0.9")] {
        let (code, _, warning) =
            init(&folder, "secrets", &format!("--secrets-only --{option} {name}"));
        assert!(
            code == Some(0) && warning.contains(&format!("is not valid for {name}")),
            "{warning}"
        );
    }
    assert_eq!(contents(&secrets), written);

    // A new key would not fit the certificate.
    fs::remove_file(secrets.join("server.key")).unwrap();
    let (code, _, error) = run();
    assert_ne!(code, Some(0));
    assert!(error.contains("nothing was written"), "{error}");
    assert!(!secrets.join("server.key").exists());
}
