//! A tenant's pool is reached only under the tenant's CA, and under the name of the certificate.

use crate::legacy_pool::{RSA_AES_128_CBC, TLS_1_2, hello};
use crate::manual_broker::any;
use crate::rig::Rig;
use crate::running::{RunningBinary, free_port};
use crate::support::certs::{Authority, Folder, authority_params};
use crate::support::client::{Client, ConnectError, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::{Connect, Version};
use crate::support::wait;
use rustix::process::Signal;
use std::net::SocketAddr;
use tidegate::config::System;
use tidegate_tls::{OutboundSettings, OutboundTls, PairSettings, TlsReport};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// Certificates for `mqtt.example` and for the tenant's `*.b.example`, and a CA for the clients of
/// each.
struct Files {
    folder: Folder,
    ours: Authority,
    theirs: Authority,
}

impl Files {
    fn new() -> Self {
        let folder = Folder::new();
        let [ours, theirs] = ["ours", "theirs"].map(|name| Authority::root(authority_params(name)));
        for (file, name) in [("server", "mqtt.example"), ("tenant", "*.b.example")] {
            let identity = ours.listener(&[name]);
            folder.write(file, &(identity.cert_pem + &identity.key_pem));
        }
        folder.write("ours", &ours.cert_pem);
        folder.write("theirs", &theirs.cert_pem);
        Self { folder, ours, theirs }
    }

    /// Writes a new certificate and its key.
    fn renew(&self, file: &str, names: &[&str]) {
        let identity = self.ours.listener(names);
        self.folder.write(file, &(identity.cert_pem + &identity.key_pem));
    }

    /// In `keys`, `DIR` stands for the folder.
    fn listener(&self, keys: &str) -> String {
        let text = format!(
            "[[listeners]]\nname = 'edge'\nbind = '127.0.0.1:0'\ntls.cert = 'DIR/server'\ntls.key = 'DIR/server'\n\
             tls.certificates = [{{ cert = 'DIR/tenant', key = 'DIR/tenant', client_ca = 'DIR/theirs' }}]\n{keys}\n"
        );
        text.replace("DIR", self.folder.path().to_str().unwrap())
    }
}

/// What `check` says of a file: its errors, or else its warnings about tenants.
fn findings(files: &Files, text: &str) -> String {
    match tidegate::config::load_with(&files.folder.write("tidegate.toml", text), &System) {
        Err(errors) => format!("error: {errors}"),
        Ok(loaded) => {
            let warnings = loaded.warnings.iter().map(|warning| format!("warning: {warning}"));
            warnings.filter(|it| it.contains("reserves") || it.contains("reach pool")).collect()
        }
    }
}

/// `expected`: the kind of the finding and a part of its text.
#[track_caller]
fn assert_finding(found: &str, expected: Option<(&str, &str)>, case: &str) {
    match expected {
        Some((kind, part)) => {
            assert!(found.starts_with(kind) && found.contains(part), "{case}: {found}");
        }
        None => assert_eq!(found, "", "{case}"),
    }
}

const POOLS: &str =
    "[pools.tenant]\nendpoints = ['127.0.0.1:2']\n[pools.main]\nendpoints = ['127.0.0.1:1']\n";

const RULE: &str = "rules = [{ sni = '*.b.example', pool = 'tenant' }]";

#[test]
fn a_pool_that_is_reached_with_and_without_a_ca_is_an_error_unless_it_is_reserved() {
    let files = Files::new();
    let rule = |sni: &str| format!("rules = [{{ sni = '{sni}', pool = 'tenant' }}]");
    let refused = Some(("warning", "reserves pool tenant"));
    for (keys, of_main, expected) in [
        (String::new(), "", Some(("error", "reach pool main without a certificate"))),
        ("tls.client_auth = 'optional'".to_owned(), "", None),
        ("tls.client_ca = 'DIR/ours'".to_owned(), "", None),
        (rule("*.b.example"), "", None),
        (rule("x.b.example"), "", None),
        (rule("*.example"), "", refused),
        (rule("*.b.example"), "fallback = 'tenant'", refused),
        (
            "rules = [{ client_id = 'b-*', pool = 'tenant' }]".to_owned(),
            "",
            Some(("error", "reach pool tenant without a certificate")),
        ),
        (rule("*.b.example") + "\ntls.client_ca = 'DIR/ours'", "", None),
        (rule("*.example") + "\ntls.client_ca = 'DIR/ours'", "", refused),
        (
            rule("c.example") + "\ntls.client_ca = 'DIR/ours'",
            "",
            Some(("error", "matches no client")),
        ),
    ] {
        let listener = files.listener(&format!("pool = 'main'\n{keys}"));
        assert_finding(&findings(&files, &format!("{listener}{POOLS}{of_main}")), expected, &keys);
    }
}

#[test]
fn a_further_name_in_any_certificate_fails_no_reload_or_start() {
    for (file, names) in
        [("server", ["mqtt.example", "status.b.example"]), ("tenant", ["*.b.example", "b.example"])]
    {
        let files = Files::new();
        files.renew(file, &names);
        for ca in ["", "tls.client_ca = 'DIR/ours'"] {
            let listener = files.listener(&format!("pool = 'main'\n{RULE}\n{ca}"));
            let found = findings(&files, &format!("{listener}{POOLS}"));
            assert!(!found.starts_with("error"), "{file} {ca}: {found}");
        }
    }
}

#[test]
fn check_names_another_listener_that_leads_to_a_reserved_pool() {
    let files = Files::new();
    let tls = "tls.cert = 'server'\ntls.key = 'server'\n";
    let without_certificate = Some(("error", "without a certificate, which are all refused"));
    for (keys, expected) in [
        ("pool = 'main'".to_owned(), None),
        ("pool = 'tenant'".to_owned(), without_certificate),
        (format!("pool = 'main'\nprotocol = 'mqtt-ws'\n{tls}{RULE}"), without_certificate),
        (format!("pool = 'tenant'\n{tls}tls.client_ca = 'theirs'"), None),
        (format!("pool = 'tenant'\n{tls}tls.client_ca = 'ours'"), Some(("warning", "other CAs"))),
        (
            format!("pool = 'tenant'\n{tls}tls.client_ca = 'ours'\ntls.client_auth = 'optional'"),
            None,
        ),
    ] {
        let first = files.listener(&format!("pool = 'main'\n{RULE}"));
        let text = format!("{first}[[listeners]]\nbind = '127.0.0.1:3'\n{keys}\n{POOLS}");
        assert_finding(&findings(&files, &text), expected, &keys);
    }
}

#[test]
fn a_tenant_reaches_the_pool_of_another_only_by_a_pattern_of_its_own() {
    let files = Files::new();
    files.renew("second", &["*.c.example"]);
    files.folder.write("of-c", &Authority::root(authority_params("c")).cert_pem);
    files.folder.write("copy", &files.theirs.cert_pem);
    let each = "{ sni = '*.b.example', pool = 'b' }, { sni = '*.c.example', pool = 'c' }";
    let both = "{ sni = '*.?.example', pool = 'b' }";
    let refused = Some(("warning", "*.c.example are sent there, too, and are refused"));
    for (ca_of_c, rules, of_c, expected) in [
        ("of-c", each, "", None),
        ("of-c", each, "fallback = 'main'", None),
        ("of-c", each, "fallback = 'b'", refused),
        ("of-c", both, "", Some(("error", "match the names of several tenants"))),
        ("copy", both, "", None),
        ("of-c", "{ sni = '*.?.example', pool = 'main' }", "", None),
        ("of-c", "{ sni = ['*.b.example', '*.c.example'], pool = 'b' }", "", None),
        ("of-c", &format!("{{ sni = '*.c.example', pool = 'c' }}, {both}"), "", None),
        ("of-c", &format!("{{ sni = '*.b.example', pool = 'b' }}, {both}"), "", refused),
        (
            "of-c",
            "{ sni = 'mqtt.example', pool = 'main' }, { sni = '*.b.example', pool = 'b' }, { cn = 'b-*', pool = 'b' }",
            "",
            Some(("warning", "reserves pool b")),
        ),
    ] {
        let second = format!("{{ cert = 'second', key = 'second', client_ca = '{ca_of_c}' }}");
        let listener = files
            .listener(&format!("pool = 'main'\ntls.client_ca = 'DIR/ours'\nrules = [{rules}]"))
            .replace("certificates = [", &format!("certificates = [{second}, "));
        let text = format!(
            "{listener}[pools.main]\nendpoints = ['127.0.0.1:1']\n[pools.b]\nendpoints = ['127.0.0.1:2']\n\
             [pools.c]\nendpoints = ['127.0.0.1:3']\n{of_c}"
        );
        assert_finding(&findings(&files, &text), expected, &format!("{rules} {of_c}"));
    }
}

/// A process with a broker for the pool `tenant`, and the pool `main`, whose broker is down.
struct Process {
    files: Files,
    running: RunningBinary,
    broker: FakeBroker,
    /// The listener of the tenant's certificate.
    edge: SocketAddr,
}

impl Process {
    /// `keys`: of the first listener, and further listeners. `of_main`: keys of that pool.
    async fn start(files: Files, keys: &str, of_main: &str) -> Self {
        let broker = FakeBroker::start(any(), Script::Serve).await.unwrap();
        let edge = free_port();
        let listener =
            files.listener(&format!("pool = 'main'\ntls.client_ca = 'DIR/ours'\n{keys}"));
        let text = format!(
            "admin.bind = '127.0.0.1:0'\ninstance.workers = 1\n{}{}{of_main}",
            listener.replacen("127.0.0.1:0", &edge.to_string(), 1),
            POOLS.replace("127.0.0.1:2", &broker.addr().to_string())
        );
        let running = RunningBinary::start(&files.folder.write("tidegate.toml", &text));
        running.wait_logged(1, "started").await;
        Self { files, running, broker, edge }
    }

    /// A device of this CA. Its connections after the first one resume their session.
    fn device(&self, ca: &Authority, addr: SocketAddr, sni: &str) -> Dialer {
        Dialer::tls(addr, sni, self.files.ours.client_config_with(&ca.client("device")))
    }

    /// How many of two connections the tenant's broker accepts.
    async fn served(&self, dialer: &Dialer) -> usize {
        let logins = || {
            let connections = 0..self.broker.accepted();
            connections.filter(|number| !self.broker.received(*number).is_empty()).count()
        };
        let before = logins();
        for _ in 0..2 {
            Client::connect(dialer, &Connect::new(Version::V311, "device")).await.ok();
        }
        logins() - before
    }
}

#[tokio::test]
async fn a_renewal_with_a_name_of_the_tenant_neither_opens_its_pool_nor_locks_its_devices_out() {
    for (file, pattern) in [
        ("server", "*.b.example"),
        ("certs/new.pem", "*.b.example"),
        ("server", "status.b.example"),
    ] {
        let files = Files::new();
        std::fs::create_dir(files.folder.path().join("certs")).unwrap();
        files.renew("certs/first.pem", &["first.example"]);
        let keys = format!("tls.cert_dir = 'certs'\n{}", RULE.replace("*.b.example", pattern));
        let process = Process::start(files, &keys, "").await;
        let Files { ours, theirs, .. } = &process.files;
        let [stranger, member] =
            [ours, theirs].map(|ca| process.device(ca, process.edge, "status.b.example"));
        assert_eq!((process.served(&stranger).await, process.served(&member).await), (0, 2));

        process.files.renew(file, &["status.b.example"]);
        process.running.wait_logged_for_file(2, "certificates read").await;
        assert_eq!((process.served(&stranger).await, process.served(&member).await), (0, 2));

        process.running.signal(Signal::HUP);
        process.running.wait_logged(1, "reloaded").await;
        assert_eq!((process.served(&stranger).await, process.served(&member).await), (0, 2));
    }
}

#[tokio::test]
async fn other_listeners_lead_only_the_tenants_devices_to_its_pool() {
    let files = Files::new();
    files.folder.write("bundle", &format!("{}{}", files.ours.cert_pem, files.theirs.cert_pem));
    let [plain, websocket, bundle, optional] = [(); 4].map(|()| free_port());
    let tls = "tls.cert = 'server'\ntls.key = 'server'";
    let keys = format!(
        "{RULE}\n[[listeners]]\nbind = '{plain}'\npool = 'tenant'\n\
         [[listeners]]\nbind = '{websocket}'\npool = 'tenant'\nprotocol = 'mqtt-ws'\n{tls}\n\
         [[listeners]]\nbind = '{bundle}'\npool = 'tenant'\n{tls}\ntls.client_ca = 'bundle'\n\
         [[listeners]]\nbind = '{optional}'\npool = 'tenant'\n{tls}\ntls.client_ca = 'theirs'\ntls.client_auth = 'optional'"
    );
    let process = Process::start(files, &keys, "").await;
    let Files { ours, theirs, .. } = &process.files;
    let anybody = |addr| Dialer::tls(addr, "mqtt.example", ours.client_config());
    for (who, dialer, expected) in [
        ("plain", Dialer::plain(plain), 0),
        ("WebSocket", anybody(websocket).websocket("/mqtt", &[]), 0),
        ("stranger", process.device(ours, bundle, "mqtt.example"), 0),
        ("member", process.device(theirs, bundle, "mqtt.example"), 2),
        ("optional", anybody(optional), 2),
    ] {
        assert_eq!(process.served(&dialer).await, expected, "{who}");
    }
    let refused = Client::connect(&Dialer::plain(plain), &Connect::new(Version::V311, "a")).await;
    assert!(matches!(refused, Err(ConnectError::Refused(5))));
}

#[tokio::test]
async fn an_old_tls_client_is_only_passed_to_a_reserved_pool_whose_brokers_verify_it() {
    let [open, verified] = [(); 2].map(|()| free_port());
    let tls = "pool = 'main'\ntls.cert = 'server'\ntls.key = 'server'\ntls.legacy_pool = 'tenant'";
    let keys = format!(
        "{RULE}\n[[listeners]]\nbind = '{open}'\n{tls}\n[[listeners]]\nbind = '{verified}'\n{tls}\n\
         tls.client_ca = 'theirs'\ntls.legacy_brokers_enforce = true"
    );
    let process = Process::start(Files::new(), &keys, "").await;
    let send_hello = async |addr| {
        let mut client = TcpStream::connect(addr).await.unwrap();
        client.write_all(&hello(TLS_1_2, RSA_AES_128_CBC)).await.unwrap();
        client
    };
    let _refused = send_hello(open).await;
    process.running.wait_logged(1, "it has no certificate from that tenant's client_ca").await;
    drop(send_hello(verified).await);
    process.running.wait_logged(1, &format!("endpoint={} why", process.broker.addr())).await;
}

#[tokio::test]
async fn only_the_tenants_devices_fall_back_to_its_pool() {
    let files = Files::new();
    files.renew("tenant", &["*.b.example", "spare.example"]);
    let keys = format!("join_timeout = '1s'\n{RULE}");
    let process =
        Process::start(files, &keys, "fallback = 'tenant'\nfallback_after = '100ms'").await;
    let Files { ours, theirs, .. } = &process.files;
    let member = process.device(theirs, process.edge, "spare.example");
    wait::until_async("the fallback", async || process.served(&member).await == 2).await;
    assert_eq!(process.served(&process.device(ours, process.edge, "mqtt.example")).await, 0);
}

/// An instance with a broker for the tenant, and one for all others.
struct Site {
    files: Files,
    rig: Rig,
    tenant: FakeBroker,
    _others: FakeBroker,
}

impl Site {
    /// `keys`: of the listener. `pool_keys`: of the tenant's pool.
    async fn start(keys: &str, pool_keys: &str) -> Self {
        let files = Files::new();
        let start = || FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve);
        let others = start().await.unwrap();
        let tenant = start().await.unwrap();
        let listener =
            files.listener(&format!("pool = 'brokers'\ntls.client_ca = 'DIR/ours'\n{keys}"));
        let rest = format!(
            "{listener}[pools.tenant]\nendpoints = ['{}']\nhealth = {{ interval = '1h', fast_interval = '1h' }}\n{pool_keys}",
            tenant.addr()
        );
        let rig = Rig::start_with(&[others.addr()], "", "", &rest);
        rig.wait_eligible(2).await;
        // Only a probe with a PROXY header sends something, and so counts as a connection.
        if pool_keys.contains("proxy_protocol") {
            tenant.wait_probed().await;
        }
        Self { files, rig, tenant, _others: others }
    }

    /// Whether a device reaches the tenant's broker. It accepts any certificate of the listener.
    async fn reaches(&self, ca: &Authority, common_name: &str, sni: &str, client_id: &str) -> bool {
        let identity = ca.client(common_name);
        let file = self.files.folder.write("device", &(identity.cert_pem + &identity.key_pem));
        let pair = PairSettings {
            config_key: String::new(),
            cert: file.clone(),
            key: file,
            client_ca: None,
        };
        let settings =
            OutboundSettings { ca: None, server_name: None, pair: Some(pair), verify: false };
        let files = tidegate::config::files(&System);
        let tls = OutboundTls::load(&settings, &files, &mut TlsReport::default()).unwrap();
        let dialer = Dialer::tls(self.rig.addr("edge"), sni, tls.client_config());
        let before = self.tenant.accepted();
        let _client = Client::connect(&dialer, &Connect::new(Version::V311, client_id)).await;
        self.tenant.accepted() > before
    }
}

#[tokio::test]
async fn a_wildcard_rule_matches_no_name_that_the_tenants_certificate_lacks() {
    let site = Site::start("rules = [{ sni = '*.b.example', pool = 'tenant' }]", "").await;
    let Files { ours, theirs, .. } = &site.files;
    assert!(site.reaches(theirs, "member", "x.b.example", "a").await);
    for sni in ["x.b.example", "x.y.b.example"] {
        assert!(!site.reaches(ours, "stranger", sni, "b").await, "{sni}");
    }
}

#[tokio::test]
async fn a_long_client_id_does_not_pass_for_one_with_another_end() {
    let keys = "mqtt.rewrite.client_id = '{client_id}@{cn}'\nrules = [{ client_id = '*@b', pool = 'tenant' }]";
    let site = Site::start(keys, "").await;
    assert!(site.reaches(&site.files.ours, "b", "mqtt.example", &"x".repeat(254)).await);
    let forged = format!("{}@b", "x".repeat(254));
    assert!(!site.reaches(&site.files.ours, "a", "mqtt.example", &forged).await);
}

#[tokio::test]
async fn a_client_is_refused_if_the_proxy_header_cannot_carry_its_common_name() {
    let site =
        Site::start("rules = [{ client_id = 'b', pool = 'tenant' }]", "proxy_protocol = 'v2'")
            .await;
    for (name, is_served) in
        [("m".repeat(255), true), ("m".repeat(256), false), ("m\r".into(), false)]
    {
        assert_eq!(site.reaches(&site.files.ours, &name, "mqtt.example", "b").await, is_served);
    }
}
