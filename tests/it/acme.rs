//! `[acme]` on a tier of real processes whose CA is away. The certificate is a stored one.
//! `scripts/testbed/acceptance/test_automatic_certificate.py` has the orders, with a real CA.

use crate::cluster::Tier;
use crate::rig;
use crate::support::certs::trusting;
use crate::support::client::Dialer;
use crate::support::fake::{FakeBroker, Script};
use crate::support::wait;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const NAME: &str = "mqtt.example.test";
const FIXTURES: &str = "tests/fixtures/released/acme-1";

async fn tier() -> (Tier, FakeBroker) {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    (Tier::new(&format!("endpoints = [\"{}\"]", broker.addr())), broker)
}

fn state(tier: &Tier, index: usize) -> PathBuf {
    let folder = tier.folder().path().join(format!("state-{index}"));
    std::fs::create_dir_all(&folder).unwrap();
    folder
}

fn stored(folder: &Path) -> PathBuf {
    let mut paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.find(|path| path.extension().is_some_and(|extension| extension == "json")).unwrap()
}

fn root() -> String {
    std::fs::read_to_string(format!("{FIXTURES}/root.crt")).unwrap()
}

/// The table for one instance, as the first line of its file. Nothing listens at its directory.
pub(crate) fn table(tier: &Tier, bind: SocketAddr) -> String {
    // An instance that has just started may be reading it.
    if !tier.folder().path().join("root.crt").exists() {
        tier.folder().write("root.crt", &root());
    }
    format!(
        "acme = {{ names = ['{NAME}'], accept_terms = true, directory = 'https://127.0.157.1:14000/dir', ca_file = 'root.crt', bind = '{bind}' }}\n"
    )
}

/// The challenges are answered on the port that a name server would have.
fn spawn(tier: &mut Tier, index: usize) {
    let table = table(tier, tier.name_server(index));
    let state = format!("workers = 1, state_dir = '{}'", state(tier, index).display());
    tier.spawn(index, |text| {
        let with_tls = text.replace("protocol = \"mqtt\"", "tls = { acme = true }");
        *text = table + &with_tls.replace("workers = 1", &state);
    });
}

async fn wait_served(tier: &Tier, index: usize) {
    let dialer = Dialer::tls(tier.mqtt(index), NAME, trusting(&root()));
    wait::until_async("the port is open", async || {
        TcpStream::connect(tier.mqtt(index)).await.is_ok()
    })
    .await;
    // A handshake must never fail, so there is no second try.
    dialer.open().await.unwrap();
}

#[tokio::test]
async fn a_listener_refuses_until_a_member_brings_the_certificate_and_then_needs_nobody() {
    let (mut tier, _broker) = tier().await;
    spawn(&mut tier, 0);
    // Nobody has a certificate, and the CA has to reach the instance.
    let is_ready = async || tier.json(0, "/readyz").await["ready"] == true;
    wait::until_async("the instance is ready", is_ready).await;
    let refused = TcpStream::connect(tier.mqtt(0)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    let problems = tier.json(0, "/api/v1/problems").await.to_string();
    assert!(problems.contains(&format!("no certificate for {NAME} yet")), "{problems}");

    let fixture = stored(Path::new(FIXTURES));
    std::fs::copy(&fixture, state(&tier, 1).join(fixture.file_name().unwrap())).unwrap();
    spawn(&mut tier, 1);
    wait_served(&tier, 1).await;
    wait_served(&tier, 0).await;
    let file = stored(&state(&tier, 0));
    let is_stored = || std::fs::read_to_string(&file).unwrap().contains("PRIVATE KEY");
    wait::until("the certificate is stored", is_stored).await;
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!(tier.log(0) + &tier.log(1)).contains("PRIVATE KEY"));

    tier.kill(0);
    std::fs::write(&file, "{\"version\": 1, \"dire").unwrap();
    spawn(&mut tier, 0);
    wait_served(&tier, 0).await;
    wait::until("the damaged file is replaced", is_stored).await;

    tier.kill(0);
    tier.kill(1);
    spawn(&mut tier, 0);
    wait_served(&tier, 0).await;
}

#[tokio::test]
async fn renew_reports_a_ca_that_is_away_and_so_do_the_problems_and_the_metrics() {
    let (mut tier, _broker) = tier().await;
    spawn(&mut tier, 0);
    tier.wait_eligible(0, 1).await;
    let output = tier.output(0, &["renew"]).await;
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(error.contains("no certificate: 127.0.157.1: "), "{error}");
    let view = tier.json(0, "/api/v1/acme").await;
    assert_eq!(view["error_type"], "caUnreachable");
    let sample = "tidegate_acme_failed_attempts{error=\"caUnreachable\"}";
    assert!(rig::metric(tier.admin(0), sample).await >= 1.0);
    let (_, problems) = rig::get(tier.admin(0), "/api/v1/problems").await;
    assert!(problems.contains("next attempt at 2"), "{problems}");
}

#[tokio::test]
async fn the_port_for_challenges_answers_beside_idle_strangers_and_limits_a_request() {
    let (mut tier, _broker) = tier().await;
    spawn(&mut tier, 0);
    tier.wait_eligible(0, 1).await;
    let port = tier.name_server(0);
    let mut idle = Vec::new();
    for _ in 0..200 {
        idle.push(TcpStream::connect(port).await.unwrap());
    }
    let long = format!("GET / HTTP/1.1\r\nhost: {}", "x".repeat(8192 - 22));
    for (request, status) in [
        ("GET /.well-known/acme-challenge/unknown HTTP/1.1\r\n\r\n", "404"),
        ("GET /api/v1/status HTTP/1.1\r\n\r\n", "404"),
        ("\x16\x03\x01 garbage\r\n\r\n", "400"),
        (&long, "431"),
    ] {
        let mut stream = TcpStream::connect(port).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = [0; 12];
        wait::within("a response", stream.read_exact(&mut head)).await.unwrap();
        assert_eq!(head, *format!("HTTP/1.1 {status}").as_bytes());
    }
    assert_eq!(wait::within("the oldest is closed", idle[0].read(&mut [0])).await.unwrap(), 0);
}
