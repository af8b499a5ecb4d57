//! `tidegate report` of a busy tier: it contains no names, and still shows what happened.

use crate::cluster::Tier;
use crate::running::{BINARY, binary_after};
use crate::support::certs::{Authority, Folder};
use crate::support::client::{Client, Dialer};
use crate::support::dns::DnsServer;
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

/// Names of one tier. Any six letters of them would reveal them, so none has a common word.
const CLIENTS: [&str; 7] = [
    "quokka-77",
    "<b onclick=wombat()>",
    "\u{1b}[31mnumbat\u{7}",
    "867530912345678",
    "a \"dingoes\" \\ b='potoroo'",
    "\u{202e}ωombat-日本語-bettong",
    "bandicoot state=up reason=\"kicked\"",
];
const USERS: [&str; 2] = ["taipan@thylacine", "cassowary"];
const OTHERS: [&str; 13] = [
    "platypus of hall 9",
    "koala-0",
    "koala-1",
    "bilbies",
    "galahs",
    "galahs-tls",
    "kookaburra.test",
    "lorikeet.example",
    "brolga says so",
    "a disk for wallaby",
    "127.77.3.4",
    "127.77.3.0",
    "127.88.5.6",
];
const SECRETS: [&str; 3] = ["hunter-goanna", "jabiru-token", "magpie-password"];

/// Every form in which a name could be in the report: whole or cut, in other letters, escaped or
/// encoded.
fn forms(name: &str) -> Vec<String> {
    const PART: usize = 6;
    const COMMON: [&str; 8] =
        ["state", "reason", "kicked", "onclick", "example", "password", "token", "tidegate"];
    let chars: Vec<_> = name.chars().collect();
    let parts = chars.windows(PART.min(chars.len())).map(|part| part.iter().collect::<String>());
    // Only parts with five letters or digits in a row reveal a name, unless they belong to a word
    // that the report has anyway.
    let reveals = |part: &String| {
        let mut words = part.split(|c: char| !c.is_alphanumeric());
        words.any(|word| {
            word.chars().count() >= 5 && !COMMON.iter().any(|common| common.contains(word))
        })
    };
    let mut forms: Vec<_> = parts.filter(reveals).collect();
    for whole in [name.to_owned(), name.to_lowercase(), name.to_uppercase()] {
        forms.push(STANDARD.encode(&whole).trim_end_matches('=').to_owned());
        forms.push(URL_SAFE.encode(&whole).trim_end_matches('=').to_owned());
        forms.push(whole.bytes().fold(String::new(), |hex, byte| format!("{hex}{byte:02x}")));
        forms.push(whole.escape_debug().to_string());
        forms.push(whole.escape_unicode().to_string());
        forms.push(Value::from(whole.as_str()).to_string().trim_matches('"').to_owned());
        forms.push(whole);
    }
    // Base64 of a text that has the name in its middle.
    for before in ["x", "xx"] {
        let encoded = STANDARD.encode(format!("{before}{name}"));
        forms.push(encoded[4..encoded.len().saturating_sub(4).max(4)].to_owned());
    }
    forms.retain(|form| form.chars().count() >= 5);
    forms
}

fn report(tier: &Tier, file: &str, more: &[&str]) -> Output {
    let config = tier.folder().path().join("lb-0.toml");
    let mut command = Command::new(BINARY);
    command.args(["report", file, "--admin", &tier.admin(0).to_string(), "-c"]).arg(config);
    command.args(more).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Two instances with TLS for clients, a DNS name, zones and secrets.
async fn busy_tier(
    broker: &FakeBroker,
    dns: &DnsServer,
    authority: &Authority,
    tls_port: u16,
) -> Tier {
    let port = broker.addr().port();
    let pool = format!(
        "discover = \"dns+a://kookaburra.test:{port}\"\n\
         health = {{ probe = \"mqtt\", username = \"cassowary\", password = \"hunter-goanna\", client_id = \"probe-quokka\" }}\n"
    );
    let mut tier = Tier::new(&pool);
    let identity = authority.listener(&["lorikeet.example"]);
    tier.folder().write("galahs.crt", &identity.cert_pem);
    tier.folder().write("galahs.key", &identity.key_pem);
    tier.folder().write("ca.crt", &authority.cert_pem);
    for index in 0..2 {
        let ip = tier.ip(index);
        let dns = dns.addr();
        let listener = format!(
            "name = \"galahs\"\nprotocol = \"mqtt\"\npool = \"bilbies\"\n\
             [[listeners]]\nname = \"galahs-tls\"\nbind = \"{ip}:{tls_port}\"\nprotocol = \"mqtt\"\npool = \"bilbies\"\n\
             tls = {{ cert = \"galahs.crt\", key = \"galahs.key\", client_ca = \"ca.crt\", client_auth = \"optional\" }}\n\
             mqtt = {{ rewrite = {{ password = \"magpie-password\" }} }}\n"
        );
        tier.spawn(index, |text| {
            *text = text
                .replace(&format!("name = \"lb-{index}\""), &format!("name = \"koala-{index}\""));
            *text = text.replace(
                "protocol = \"mqtt\"\n[pools.brokers]",
                &format!("{listener}[pools.bilbies]"),
            );
            text.insert_str(
                0,
                &format!("dns = {{ servers = [\"{dns}\"] }}\nbans = {{ refused_logins = 10 }}\n"),
            );
        });
    }
    for index in 0..2 {
        tier.wait_members(index, 2).await;
        tier.wait_eligible(index, 1).await;
    }
    tier
}

/// Connects, and returns the client if it was accepted.
async fn connect(dialer: &Dialer, id: &str, user: &str) -> Option<Client> {
    let mut connect = Connect::new(Version::V311, id);
    connect.username = Some(user.to_owned());
    connect.password = Some(b"jabiru-token".to_vec());
    Client::connect(dialer, &connect).await.ok()
}

fn order(tier: &Tier, args: &[&str]) {
    let (good, output) = crate::live::run_cli(tier, 0, args);
    assert!(good, "{args:?}: {output}");
}

/// Causes every kind of activity that records names.
async fn generate_activity(
    tier: &Tier,
    broker: &FakeBroker,
    authority: &Authority,
    tls_port: u16,
) -> Vec<Client> {
    let plain = tier.dialer(0);
    let mut clients = Vec::new();
    for (number, id) in CLIENTS.into_iter().enumerate() {
        let dialer = plain.clone().from(IpAddr::from([127, 88, 5, 6]));
        clients.extend(connect(&dialer, id, USERS[number % 2]).await);
    }
    assert!(clients.len() >= 5, "{}", clients.len());
    let identity = authority.client("platypus of hall 9");
    let tls = authority.client_config_with(&identity);
    let dialer = Dialer::tls((tier.ip(0), tls_port).into(), "lorikeet.example", tls);
    clients.extend(connect(&dialer, "quokka-tls", "cassowary").await);

    // Two clients use the same client id.
    broker.set(Script::ServeOne);
    for _ in 0..6 {
        let client = connect(&plain, "quokka-77", "cassowary").await.unwrap();
        clients.push(client);
    }
    wait::until("it is named", || tier.log(0).contains("two clients use the same client id")).await;
    broker.set(Script::Connack(5));
    let guesser = plain.from(IpAddr::from([127, 77, 9, 9]));
    for _ in 0..12 {
        connect(&guesser, "quokka-guess", "taipan@thylacine").await;
    }
    wait::until("it is banned", || tier.log(0).contains("banned network")).await;
    broker.set(Script::Serve);
    order(tier, &["ban", "127.77.3.0/24", "--reason", "brolga says so"]);
    let endpoint = broker.addr().to_string();
    order(tier, &["weight", &endpoint, "3", "--reason", "a disk for wallaby"]);
    order(tier, &["kick", "--id", CLIENTS[3]]);
    order(tier, &["kick", "--id", CLIENTS[4]]);
    order(tier, &["ban", "--id", CLIENTS[4], "--reason", "brolga says so"]);
    order(tier, &["ban", "--cn", "platypus of hall 9"]);
    clients
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_tier_is_reported_without_a_name_and_with_all_that_happened() {
    let broker = FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
    let dns = DnsServer::start(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    dns.set_a("kookaburra.test", vec![[127, 0, 0, 1].into()], 60);
    let authority = Authority::new();
    let tls_port = crate::ports::claim();
    let tier = busy_tier(&broker, &dns, &authority, tls_port).await;
    let _clients = generate_activity(&tier, &broker, &authority, tls_port).await;

    let output = report(&tier, "-", &[]);
    let (found, stderr) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{stderr}");
    let keys = std::fs::read_to_string(tier.folder().path().join("gossip.keys")).unwrap();
    let folder = tier.folder().path().display().to_string();
    let members = [tier.ip(0).to_string(), tier.ip(1).to_string()];
    let more = [
        keys.trim(),
        &folder,
        &members[0],
        &members[1],
        "quokka-guess",
        "probe-quokka",
        "127.77.9.9",
    ];
    let names = CLIENTS.iter().chain(&USERS).chain(&OTHERS).chain(&SECRETS).copied().chain(more);
    for name in names {
        for form in forms(name) {
            assert!(!found.contains(&form), "{form:?} of {name:?} is in\n{found}");
        }
        assert!(!stderr.contains(name), "{name:?} in {stderr}");
    }
    assert_useful(&found);
    for part in
        ["the report has ", "KB of JSON with: host, ", "events", "metrics", "client ", "address "]
    {
        assert!(stderr.contains(part), "{part} in\n{stderr}");
    }
}

/// Checks that a maintainer can see what happened, and in which order.
fn assert_useful(report: &str) {
    assert!(report.starts_with("{\n\"about\": {"), "{}", &report[..200]);
    let parsed: Value = serde_json::from_str(report).unwrap();
    let at =
        |pointer: &str| parsed.pointer(pointer).unwrap_or_else(|| panic!("{pointer} in\n{report}"));
    assert_eq!(at("/status/phase"), "ready");
    assert_eq!(at("/status/version"), env!("CARGO_PKG_VERSION"));
    assert_eq!(at("/pools/0/endpoints/0/state"), "up");
    assert_eq!(at("/members").as_array().unwrap().len(), 2);
    assert_eq!(at("/drains/0/order"), "weight 3");
    assert_eq!(at("/config/cluster/keys_file").as_str().unwrap().split('-').next(), Some("path"));
    assert_eq!(at("/config/pools/pool-1/policy"), "least-connections");
    let bans = at("/bans").as_array().unwrap();
    assert!(
        bans.iter().any(|ban| ban["reason"] == "reason-1" || ban["reason"] == "reason-2"),
        "{bans:?}"
    );
    assert!(!at("/host_limits/findings").as_array().unwrap().is_empty());
    let metrics = at("/metrics").as_array().unwrap();
    let refused = "reason=\"connect_refused\"} ";
    let is_refused = |line: &&Value| {
        line.as_str().is_some_and(|line| line.contains(refused) && !line.ends_with(" 0"))
    };
    assert!(metrics.iter().any(|line| is_refused(&line)), "{metrics:#?}");

    let events: Vec<_> = at("/events")
        .as_array()
        .unwrap()
        .iter()
        .map(|event| event["text"].as_str().unwrap())
        .collect();
    let position = |part: &str| {
        events
            .iter()
            .position(|text| text.contains(part))
            .unwrap_or_else(|| panic!("{part} in\n{events:#?}"))
    };
    let positions = [
        "started instance=member-",
        "two clients use the same client id",
        "banned network=address-",
        "operator changed a ban network=address-",
        "operator changed an endpoint endpoint=address-",
        "operator closes connections peer=address-",
    ]
    .map(position);
    assert!(positions.is_sorted(), "{positions:?}");
    // A client has the same pseudonym everywhere.
    let conflicting_id =
        events[positions[1]].split("client_id=").nth(1).unwrap().split(' ').next().unwrap();
    assert!(conflicting_id.starts_with("client-"), "{conflicting_id}");
}

#[tokio::test]
async fn the_file_is_new_private_and_whole() {
    let tier = Tier::start("endpoints = [\"127.0.0.1:9\"]", 0).await;
    let folder = Folder::new();
    let path = folder.path().join("report.json");
    let file = path.to_str().unwrap();
    let output = report(&tier, file, &[]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let first = std::fs::read_to_string(&path).unwrap();
    assert!(serde_json::from_str::<Value>(&first).is_ok());
    let output = report(&tier, file, &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("exists; --force replaces it"));
    assert!(report(&tier, file, &["--force"]).status.success());

    // A disk with 1 KB free. The signal for this limit would end the process before it can print an
    // error.
    let full = folder.path().join("full.json");
    let config = tier.folder().path().join("lb-0.toml");
    let mut command = binary_after("trap '' XFSZ; ulimit -f 2");
    command.arg("report").arg(&full).args(["--admin", &tier.admin(0).to_string()]);
    let output = command.arg("-c").arg(&config).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("nothing was written") && stderr.contains("File too large"),
        "{stderr}"
    );
    let left = std::fs::read_dir(folder.path()).unwrap();
    assert_eq!(left.count(), 1, "only the first report is there");
}

#[test]
fn without_an_instance_it_has_the_host_and_the_file() {
    let folder = Folder::new();
    let config = folder.write(
        "quokka.toml",
        "[[listeners]]\nbind = \"127.0.0.1:0\"\nname = \"galahs\"\n[pools.bilbies]\nendpoints = [\"127.0.0.1:1\"]\n",
    );
    let run_report = |config: &Path| {
        let mut command = Command::new(BINARY);
        command.args(["report", "-", "--admin", "127.0.0.1:1", "-c"]).arg(config).output().unwrap()
    };
    let output = run_report(&config);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let found = text(&output.stdout);
    let parsed: Value = serde_json::from_str(&found).unwrap();
    assert_eq!(parsed["config"]["listeners"][0]["protocol"], "mqtt");
    assert!(
        parsed["missing"]["error"][0]
            .as_str()
            .unwrap()
            .starts_with("status: no answer: cannot connect to address-")
    );
    assert!(!["quokka", "galahs", "bilbies"].iter().any(|name| found.contains(name)), "{found}");

    let broken = folder.write("numbat.toml", "[[listeners]]\nbind = \"quokka\"\nnumbat = 5\n");
    let found = text(&run_report(&broken).stdout);
    assert!(
        found.contains("unknown key") && !found.contains("numbat") && !found.contains("quokka"),
        "{found}"
    );
}
