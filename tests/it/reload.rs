//! Reloads of the real binary: certificates checked, loaded at the start and at SIGHUP, and changes
//! of the configuration.

use crate::rig;
use crate::running::{RunningBinary, free_port};
use crate::support::certs::{Authority, Folder};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use crate::support::websocket::Gateway;
use rustix::process::Signal;
use rustls::{ClientConfig, HandshakeKind};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// `make.sh` there describes the files.
const FIXTURES: &str = "tests/fixtures/tls";

/// A `tidegate run` with one TLS listener, logging to a file. It ends with the test.
struct Process {
    running: RunningBinary,
    folder: Folder,
    mqtts: SocketAddr,
}

impl Process {
    /// `folder` contains `server.crt`, `server.key` and `devices.crt`.
    fn start(folder: Folder, broker: SocketAddr) -> Self {
        let mqtts = free_port();
        let text = format!(
            r#"
[instance]
workers = 1
[admin]
bind = "127.0.0.1:0"
[drain]
delay = "0s"
grace = "0s"
[[listeners]]
name = "mqtts"
bind = "{mqtts}"
tls = {{ cert = "server.crt", key = "server.key", client_ca = "devices.crt", client_auth = "optional" }}
[pools.brokers]
endpoints = ["{broker}"]
"#
        );
        Self::start_text(folder, mqtts, &text)
    }

    /// `text`: the configuration; `mqtts`: the address for clients.
    fn start_text(folder: Folder, mqtts: SocketAddr, text: &str) -> Self {
        let config = folder.write("tidegate.toml", text);
        let running = RunningBinary::start(&config);
        Self { running, folder, mqtts }
    }

    async fn wait_logged(&self, count: usize, text: &str) {
        self.running.wait_logged(count, text).await;
    }

    fn send_sighup(&self) {
        self.running.signal(Signal::HUP);
    }
}

fn copy(folder: &Folder, fixture: &str, name: &str) {
    let from = Path::new(FIXTURES).join(fixture);
    std::fs::copy(from, folder.path().join(name)).unwrap();
}

async fn is_resumed(addr: SocketAddr, config: &Arc<ClientConfig>) -> bool {
    let tcp = TcpStream::connect(addr).await.unwrap();
    let connector = TlsConnector::from(Arc::clone(config));
    let name = "localhost".try_into().unwrap();
    let mut tls = connector.connect(name, tcp).await.unwrap();
    let connect = Connect::new(Version::V5, "device").bytes();
    tls.write_all(&connect).await.unwrap();
    // In TLS 1.3 the ticket arrives with the CONNACK.
    assert_eq!(wait::within("more bytes", tls.read_u8()).await.unwrap(), 0x20);
    tls.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed)
}

#[tokio::test]
async fn sighup_of_unchanged_files_keeps_tickets_and_logs_what_was_read() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let authority = Authority::new();
    let identity = authority.listener(&["localhost"]);
    let folder = Folder::new();
    folder.write("server.crt", &(identity.cert_pem + &authority.cert_pem));
    folder.write("server.key", &identity.key_pem);
    copy(&folder, "two-cas-marked.crt", "devices.crt");
    let process = Process::start(folder, broker.addr());
    process.wait_logged(1, "started").await;
    let read = "certificates read listener=\"mqtts\" certificates=2 client_cas=2";
    process.wait_logged(1, read).await;
    let client = authority.client_config();
    assert!(!is_resumed(process.mqtts, &client).await);
    assert!(is_resumed(process.mqtts, &client).await);
    process.send_sighup();
    process.wait_logged(2, read).await;
    process.wait_logged(1, "reloaded").await;
    assert!(is_resumed(process.mqtts, &client).await, "the files are the same");
    copy(&process.folder, "two-cas-commented.crt", "devices.crt");
    process.send_sighup();
    process.wait_logged(2, "reloaded").await;
    assert!(!is_resumed(process.mqtts, &client).await, "an authority is gone");
}

#[tokio::test]
async fn sessions_of_an_instance_without_a_tier_resume_after_a_takeover() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let authority = Authority::new();
    let identity = authority.listener(&["localhost"]);
    let folder = Folder::new();
    folder.write("server.crt", &identity.cert_pem);
    folder.write("server.key", &identity.key_pem);
    let (mqtts, broker) = (free_port(), broker.addr());
    let text = format!(
        r#"
[instance]
workers = 1
handover = "next.sock"
handover_drain = "0s"
[admin]
bind = "127.0.0.1:0"
[[listeners]]
bind = "{mqtts}"
tls = {{ cert = "server.crt", key = "server.key" }}
[pools.brokers]
endpoints = ["{broker}"]
"#
    );
    let first = Process::start_text(folder, mqtts, &text);
    first.wait_logged(1, "started").await;
    let client = authority.client_config();
    assert!(!is_resumed(mqtts, &client).await);
    let log = first.folder.path().join("successor");
    let _new_process =
        RunningBinary::start_with_log(&first.folder.path().join("tidegate.toml"), &log);
    first.wait_logged(1, "new process took over").await;
    assert!(is_resumed(mqtts, &client).await);
}

#[tokio::test]
async fn a_reload_logs_an_expired_certificate_and_refuses_a_damaged_one() {
    let folder = Folder::new();
    copy(&folder, "chain.crt", "server.crt");
    copy(&folder, "server.key", "server.key");
    copy(&folder, "two-cas.crt", "devices.crt");
    let process = Process::start(folder, "127.0.0.1:9".parse().unwrap());
    process.wait_logged(1, "started").await;
    process.wait_logged(0, "WARN").await;
    copy(&process.folder, "expired.crt", "server.crt");
    copy(&process.folder, "expired.key", "server.key");
    process.send_sighup();
    process.wait_logged(1, "reloaded").await;
    let expired =
        "server.crt, line 1: certificate 1 of 1 (CN=expired.example) expired on 2021-04-01";
    process.wait_logged(1, expired).await;
    copy(&process.folder, "two-cas-joined.crt", "devices.crt");
    copy(&process.folder, "encrypted.key", "server.key");
    process.send_sighup();
    process.wait_logged(2, "reload refused").await;
    let (joined, encrypted) =
        ("devices.crt, line 1: a PEM section is damaged", "server.key, line 1: encrypted");
    process.wait_logged(1, joined).await;
    process.wait_logged(1, encrypted).await;
    process.wait_logged(1, "reloaded").await;
}

#[tokio::test]
async fn a_start_warns_of_what_check_warns_of() {
    let folder = Folder::new();
    copy(&folder, "expired.crt", "server.crt");
    copy(&folder, "expired.key", "server.key");
    copy(&folder, "two-cas-doubtful.crt", "devices.crt");
    let process = Process::start(folder, "127.0.0.1:9".parse().unwrap());
    process.wait_logged(1, "started").await;
    let checked = Command::new(env!("CARGO_BIN_EXE_tidegate"))
        .args(["check", "-c"])
        .arg(process.folder.path().join("tidegate.toml"))
        .output()
        .unwrap();
    assert_eq!(checked.status.code(), Some(0));
    let warnings = String::from_utf8(checked.stderr).unwrap();
    assert!(warnings.lines().count() >= 4, "{warnings}");
    for warning in warnings.lines() {
        let warning = warning.strip_prefix("warning: ").unwrap();
        process.wait_logged(1, &format!("warning={warning:?}")).await;
    }
    let found = String::from_utf8(checked.stdout).unwrap();
    assert!(
        found.contains("3 client CAs: CN=devices-a") && found.ends_with("ok: 1 listener, 1 pool\n"),
        "{found}"
    );
}

/// An instance whose configuration changes while clients are connected.
struct LiveInstance {
    process: Process,
    admin: SocketAddr,
    brokers: [FakeBroker; 2],
}

impl LiveInstance {
    /// `more` precedes the listeners.
    async fn start(more: &str, rest: impl FnOnce(&[FakeBroker; 2]) -> String) -> Self {
        let any = "127.0.0.1:0".parse().unwrap();
        let brokers = [
            FakeBroker::start(any, Script::Serve).await.unwrap(),
            FakeBroker::start(any, Script::Serve).await.unwrap(),
        ];
        let admin = free_port();
        let head = head(admin, more);
        let text = head + &rest(&brokers);
        let process = Process::start_text(Folder::new(), admin, &text);
        process.wait_logged(1, "started").await;
        Self { process, admin, brokers }
    }

    /// Changes the configuration and runs `tidegate reload`. Returns exit code and output.
    fn reload(&self, more: &str, rest: &str) -> (i32, String) {
        self.reload_text(&(head(self.admin, more) + rest), &[])
    }

    fn reload_text(&self, text: &str, options: &[&str]) -> (i32, String) {
        self.process.folder.write("tidegate.toml", text);
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(["reload", "--admin", &self.admin.to_string()]).args(options);
        let output = crate::running::final_output(&mut command);
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    }
}

fn head(admin: SocketAddr, more: &str) -> String {
    format!("[admin]\nbind = \"{admin}\"\n[drain]\ndelay = \"0s\"\ngrace = \"0s\"\n{more}\n")
}

fn listener(name: &str, bind: SocketAddr, pool: &str, more: &str) -> String {
    format!("[[listeners]]\nname = \"{name}\"\nbind = \"{bind}\"\npool = \"{pool}\"\n{more}\n")
}

fn pool(name: &str, endpoints: &[(SocketAddr, u16)]) -> String {
    let endpoint = |(addr, weight): &(SocketAddr, u16)| {
        format!("{{ address = \"{addr}\", weight = {weight} }}")
    };
    let endpoints: Vec<_> = endpoints.iter().map(endpoint).collect();
    format!("[pools.{name}]\nendpoints = [{}]\n", endpoints.join(", "))
}

struct Device(TcpStream);

impl Device {
    async fn connect(addr: SocketAddr, id: &str) -> Self {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        let connect = Connect::new(Version::V5, id).bytes();
        stream.write_all(&connect).await.unwrap();
        let mut connack = [0; 5];
        wait::within("a reply", stream.read_exact(&mut connack)).await.unwrap();
        assert_eq!(connack[0], 0x20, "{id}");
        Self(stream)
    }

    async fn is_served(&mut self) -> bool {
        let mut reply = [0; 2];
        self.0.write_all(&[0xc0, 0]).await.is_ok()
            && self.0.read_exact(&mut reply).await.is_ok()
            && reply == [0xd0, 0]
    }

    async fn wait_closed(&mut self) {
        let mut rest = Vec::new();
        let ended = self.0.read_to_end(&mut rest);
        let ended = wait::within("the connection ends", ended).await;
        assert_ne!(ended.map_err(|error| error.kind()), Err(ErrorKind::TimedOut));
    }
}

#[tokio::test]
async fn listeners_pools_and_weights_change_without_affecting_clients_of_remaining_pools() {
    let [first, second, third] = [free_port(), free_port(), free_port()];
    let live = LiveInstance::start("", |brokers| {
        listener("mqtt", first, "one", "")
            + &listener("old", second, "two", "")
            + &pool("one", &[(brokers[0].addr(), 1), (brokers[1].addr(), 1)])
            + &pool("two", &[(brokers[1].addr(), 1)])
    })
    .await;
    let [one, two] = [live.brokers[0].addr(), live.brokers[1].addr()];
    let mut stays = Device::connect(first, "stays").await;
    let mut leaves = Device::connect(second, "leaves").await;
    // Changes a weight and a limit, renames a listener, adds one, and removes a listener and a
    // pool.
    let rest = listener("devices", first, "one", "max_connections = 2")
        + &listener("new", third, "one", "")
        + &pool("one", &[(one, 3), (two, 1)]);
    let text = head(live.admin, "[log]\nlevel = \"debug\"") + &rest;
    // Unlike a reload, a check names the changes also when it is repeated.
    let (code, output) = live.reload_text(&text, &["--check"]);
    assert_eq!(code, 0, "{output}");
    for line in [
        format!("pools.one.endpoints.{one}.weight: 1 -> 3"),
        "log.level: \"info\" -> \"debug\"".to_owned(),
        "listeners.new: new: {".to_owned(),
        "listeners.old: gone, was {".to_owned(),
        "pools.two: gone, was {".to_owned(),
        "warning: pool two is gone, and its clients here are disconnected: 1".to_owned(),
    ] {
        assert!(output.contains(&line), "{line} in\n{output}");
    }
    let (code, output) = live.reload_text(&text, &[]);
    assert_eq!(code, 0, "{output}");
    live.process.wait_logged(1, " reloaded changes=").await;
    let log = live.process.running.log();
    let changes = log.lines().find(|line| line.contains(" reloaded changes=")).unwrap();
    assert!(["log.level", "listeners.new", "pools.two"].iter().all(|key| changes.contains(key)));
    assert!(stays.is_served().await);
    let _other = Device::connect(third, "by the new one").await;
    let _second = Device::connect(first, "by the old one").await;
    let mut refused = TcpStream::connect(first).await.unwrap();
    assert_eq!(refused.read(&mut [0]).await.unwrap_or(0), 0, "two are there");
    assert!(TcpStream::connect(second).await.is_err(), "the port is closed");
    leaves.wait_closed().await;
    live.process.wait_logged(1, "removed pool drained pool=\"two\"").await;
    assert!(stays.is_served().await);
    live.process.wait_logged(0, "ERROR").await;
    let (code, output) = live.reload_text(&text, &[]);
    assert!(code == 0 && output.contains("nothing else was new"), "{output}");
}

#[tokio::test]
async fn a_removed_pool_waits_for_clients_that_are_still_connecting() {
    let [first, second, third] = [free_port(), free_port(), free_port()];
    let live = LiveInstance::start("", |brokers| {
        listener("mqtt", first, "one", "")
            + &listener("old", second, "two", "")
            + &listener("unused", third, "three", "")
            + &pool("one", &[(brokers[0].addr(), 1)])
            + &pool("two", &[(brokers[1].addr(), 1)])
            + &pool("three", &[(brokers[1].addr(), 1)])
    })
    .await;
    // Accepted, with half of the CONNECT sent.
    let mut late = TcpStream::connect(second).await.unwrap();
    let connect = Connect::new(Version::V5, "late").bytes();
    late.write_all(&connect[..5]).await.unwrap();
    let open = "tidegate_connections_open{listener=\"old\"}";
    let accepted = async {
        while rig::metric(live.admin, open).await < 0.5 {}
        Ok(())
    };
    wait::within("it is accepted", accepted).await.unwrap();
    let rest = listener("mqtt", first, "one", "") + &pool("one", &[(live.brokers[0].addr(), 1)]);
    let patient = head(live.admin, "").replace("grace = \"0s\"", "grace = \"30s\"") + &rest;
    let (code, output) = live.reload_text(&patient, &[]);
    assert_eq!(code, 0, "{output}");
    // Both pools are checked at the same times.
    let gone = |name: &str| format!("removed pool drained pool=\"{name}\"");
    live.process.wait_logged(1, &gone("three")).await;
    late.write_all(&connect[5..]).await.unwrap();
    let mut connack = [0; 5];
    let answered = wait::within("CONNACK", late.read_exact(&mut connack)).await;
    assert!(answered.is_ok() && connack[3] == 0, "{connack:?}");
    let mut late = Device(late);
    assert!(late.is_served().await);
    live.process.wait_logged(0, &gone("two")).await;
    drop(late);
    live.process.wait_logged(1, &gone("two")).await;
}

#[tokio::test]
async fn a_reload_with_any_mistake_changes_nothing() {
    let [first, taken] = [free_port(), free_port()];
    let _occupant = TcpListener::bind(taken).unwrap();
    // Another instance of this host, which shares its port among its workers.
    let beside = SocketAddr::from(([127, 0, 0, 2], first.port()));
    let other = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    other.set_reuse_port(true).unwrap();
    other.bind(&beside.into()).unwrap();
    other.listen(1).unwrap();
    let live = LiveInstance::start("", |brokers| {
        listener("mqtt", first, "one", "") + &pool("one", &[(brokers[0].addr(), 1)])
    })
    .await;
    let good = listener("mqtt", first, "one", "") + &pool("one", &[(live.brokers[1].addr(), 1)]);
    let half = &good[..good.len() - 20];
    for (more, rest, mistake) in [
        ("", half.to_owned(), "line"),
        ("", good.replace("endpoints", "endpoint"), "did you mean"),
        ("", listener("b", taken, "one", "") + &good, "in use"),
        ("", listener("b", beside, "one", "") + &good, "in use"),
        ("", good.replace("pool = \"one\"", "pool = \"two\""), "two"),
        ("[instance]\nworkers = 7", good.clone(), "instance.workers: 0 -> 7; this needs a restart"),
        ("", good.replace("pool =", "tls = { cert = \"a\", key = \"b\" }\npool ="), "cannot read"),
    ] {
        let (code, output) = live.reload(more, &rest);
        assert_eq!(code, 64, "{output}");
        assert!(output.contains(mistake), "{mistake} in\n{output}");
        assert!(output.ends_with("the running configuration was not changed\n"), "{output}");
    }
    let _client = Device::connect(first, "a").await;
    assert_eq!(live.brokers[1].accepted(), 0, "the pool is as it was");
    let (code, output) = live.reload("", &good);
    assert_eq!(code, 0, "{output}");
}

#[tokio::test]
async fn a_change_of_the_file_is_reloaded_if_watched_and_logged_otherwise() {
    let [first, second] = [free_port(), free_port()];
    let watched = "[instance]\nwatch_files = true";
    let live = LiveInstance::start(watched, |brokers| {
        listener("mqtt", first, "one", "") + &pool("one", &[(brokers[0].addr(), 1)])
    })
    .await;
    let change = |more: &str, bind: SocketAddr| {
        let rest = listener("mqtt", bind, "one", "") + &pool("one", &[(live.brokers[0].addr(), 1)]);
        live.process.folder.write("tidegate.toml", &(head(live.admin, more) + &rest));
    };
    change("", second);
    live.process.wait_logged(1, "reloaded").await;
    let _client = Device::connect(second, "a").await;
    change("", first);
    live.process.wait_logged(1, "is not in force").await;
    live.process.wait_logged(1, "reloaded").await;
}

#[tokio::test]
async fn probes_follow_a_reloaded_websocket_path() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let (gateway, bind) = (Gateway::start(broker.addr()).await.unwrap(), free_port());
    let text = |path: &str| {
        let pool = format!(
            "[pools.one]\nendpoints = [\"{}\"]\ntransport = \"ws\"\nws = {{ path = \"{path}\" }}\n\
             health = {{ probe = \"mqtt\", interval = \"1s\", timeout = \"1s\" }}\n",
            gateway.addr()
        );
        listener("mqtt", bind, "one", "") + &pool
    };
    let is_probed = |path: &str| gateway.requests().iter().any(|request| request.uri() == path);
    let live = LiveInstance::start("", |_| text("/first")).await;
    wait::until("a probe of the first path", || is_probed("/first")).await;
    let (code, output) = live.reload("", &text("/second"));
    assert_eq!(code, 0, "{output}");
    wait::until("a probe of the second path", || is_probed("/second")).await;
}

#[tokio::test]
async fn clients_that_stay_keep_no_rules_alive_after_a_reload() {
    const WORKERS: &str = "[instance]\nworkers = 8";
    let bind = free_port();
    let rules: Vec<_> =
        (0..400).map(|n| format!("{{ username = \"tenant-{n}\", pool = \"other\" }}")).collect();
    let rules = format!("rules = [{}]", rules.join(", "));
    let file = |brokers: &[FakeBroker; 2]| {
        listener("a", bind, "own", &rules)
            + &pool("own", &[(brokers[0].addr(), 1)])
            + &pool("other", &[(brokers[1].addr(), 1)])
    };
    let live = LiveInstance::start(WORKERS, file).await;
    let mut devices = Vec::new();
    let mut sizes_kb = Vec::new();
    for reloads in 1..=16 {
        for _ in 0..16 {
            devices.push(Device::connect(bind, &format!("meter-{}", devices.len())).await);
        }
        // On a busy machine, so many rules take longer than `tidegate reload` waits.
        live.process.send_sighup();
        live.process.running.wait_logged_for_file(reloads, "reloaded").await;
        let size = live.process.running.status_field("RssAnon").unwrap();
        sizes_kb.push(size.trim_end_matches(" kB").parse::<u64>().unwrap());
    }
    // The rules of all workers take about 1 MB, and the first reloads fill the allocator's caches.
    assert!(sizes_kb[15] < sizes_kb[3] + 6000, "{sizes_kb:?}");
}
