//! What `tidegate import` says about ports whose protocol it does not know, or does not read. The
//! tests make the edits that its comment or the manual names, and run the result. Those with logins
//! and client certificates are in `scripts/testbed/acceptance/test_unread_ports.py`.

use crate::planned_close::{come_back, hold, kick, with_will};
use crate::running::{BINARY, RunningBinary, free_port};
use crate::support::certs::{Authority, Folder};
use crate::support::client::{Client, Dialer};
use crate::support::fake::{FakeBroker, Script};
use crate::support::packet::Version;
use crate::support::websocket::Gateway;
use crate::tls_terminator::TlsTerminator;
use std::net::SocketAddr;
use std::process::Command;

/// The addresses in the sources. A test replaces them with its own before it runs the result.
const FRONT: &str = "127.0.0.1";
const BROKER: &str = "127.0.0.2";

const STICK: &str = " stick-table type string len 32 size 1k\n stick on req.payload(0,0),mqtt_field_value(connect,client_identifier)\n";

fn haproxy(port: u16, broker_port: u16, more: &str) -> String {
    format!("listen m\n bind {FRONT}:{port}\n server a {BROKER}:{broker_port}\n{more}")
}

fn nginx(port: u16, broker_port: u16, more: &str) -> String {
    format!(
        "stream {{ server {{ listen {FRONT}:{port}; {more} proxy_pass {BROKER}:{broker_port}; }} }}"
    )
}

struct Imported {
    code: Option<i32>,
    text: String,
    /// The lines that are no comments.
    settings: String,
    /// The comments, each on one line.
    comments: Vec<String>,
}

impl Imported {
    fn of(source: &str) -> Self {
        let folder = Folder::new();
        let output =
            Command::new(BINARY).arg("import").arg(folder.write("source", source)).output();
        let output = output.unwrap();
        let text = String::from_utf8(output.stdout).unwrap().replace("\n#   ", " ");
        let (comments, settings): (Vec<_>, Vec<_>) =
            text.lines().map(str::to_owned).partition(|line| line.starts_with('#'));
        Self { code: output.status.code(), text, settings: settings.join("\n") + "\n", comments }
    }

    fn comment(&self, part: &str) -> Option<&str> {
        self.comments.iter().map(String::as_str).find(|comment| comment.contains(part))
    }

    fn has_todo(&self, part: &str) -> bool {
        self.comment(part).is_some_and(|comment| comment.starts_with("# TODO"))
    }

    /// The settings after the edits of the manual, for clients of the port `port`. `keeps_port`
    /// chooses between those for the pool.
    fn with_advice(&self, port: u16, keeps_port: bool) -> String {
        let comment = self.comment("cannot hold their wills").expect("the comment on the cost");
        assert!(comment.ends_with("docs/haproxy.md#ports-that-are-forwarded-unread"), "{comment}");
        let page = std::fs::read_to_string("docs/haproxy.md").unwrap();
        let section = between(&page, "## Ports that are forwarded unread", "\n## ");
        let (listener, pool) = self.settings.split_at(self.settings.find("[pools.").unwrap());
        let (mut listener, mut pool) = (without_key(listener, "protocol"), pool.to_owned());
        if listener.contains("\nroutes = ") {
            listener = without_key(&listener, "routes");
            listener.push_str("rules = [{ sni = 'localhost', pool = 'named' }]\n");
        }
        for (row, applies) in [("| TLS |", port != 8083), ("| WebSocket |", port != 8883)] {
            let (for_listener, for_pool) = between(section, row, "|\n").split_once('|').unwrap();
            if applies {
                listener = with_settings(&listener, for_listener);
            }
            if applies && keeps_port {
                pool = with_settings(&pool, for_pool);
            }
        }
        if !keeps_port {
            pool = pool.replace(&format!("{BROKER}:{port}"), &format!("{BROKER}:1883"));
        }
        (listener + &pool).replace("broker.internal", "localhost")
    }
}

fn between<'t>(text: &'t str, before: &str, after: &str) -> &'t str {
    let rest = text.split_once(before).unwrap_or_else(|| panic!("no {before} in {text}")).1;
    rest.split_once(after).unwrap_or_else(|| panic!("no {after} in {rest}")).0
}

fn without_key(table: &str, key: &str) -> String {
    table.split_inclusive('\n').filter(|line| !line.starts_with(&format!("{key} = "))).collect()
}

/// Sets each `key = value` that a cell of the manual quotes, in the last table of `text`.
fn with_settings(text: &str, cell: &str) -> String {
    let mut text = text.to_owned();
    for setting in cell.split('`').skip(1).step_by(2) {
        if let Some((key, _)) = setting.split_once(" = ") {
            text = [&without_key(&text, key), setting, "\n"].concat();
        }
    }
    text
}

/// A broker with the four usual ports of EMQX.
struct Site {
    authority: Authority,
    folder: Folder,
    broker: FakeBroker,
    websocket: Gateway,
    tls: TlsTerminator,
    websocket_tls: TlsTerminator,
}

/// A running instance, whose only listener had the port `port` in the source.
struct Front {
    dialer: Dialer,
    admin: SocketAddr,
    _running: RunningBinary,
}

impl Site {
    async fn start() -> Self {
        let authority = Authority::new();
        let identity = authority.listener(&["localhost"]);
        let folder = Folder::new();
        folder.write("server.crt", &identity.cert_pem);
        folder.write("server.key", &identity.key_pem);
        folder.write("ca.crt", &authority.cert_pem);
        let broker =
            FakeBroker::start("127.0.0.1:0".parse().unwrap(), Script::Serve).await.unwrap();
        let websocket = Gateway::start(broker.addr()).await.unwrap();
        let tls = TlsTerminator::start(broker.addr(), &identity, None).await;
        let websocket_tls = TlsTerminator::start(websocket.addr(), &identity, None).await;
        Self { authority, folder, broker, websocket, tls, websocket_tls }
    }

    async fn run(&self, settings: &str, port: u16) -> Front {
        let (bind, admin) = (free_port(), free_port());
        let mut text = settings.replace(&format!("{FRONT}:{port}"), &bind.to_string());
        for (port, addr) in [
            (1883, self.broker.addr()),
            (8883, self.tls.addr),
            (8083, self.websocket.addr()),
            (8084, self.websocket_tls.addr),
        ] {
            text = text.replace(&format!("{BROKER}:{port}"), &addr.to_string());
        }
        let text = format!("admin.bind = \"{admin}\"\ninstance.workers = 1\n{text}");
        let text = format!("{text}\n{}", hold("30s"));
        let running = RunningBinary::start(&self.folder.write("tidegate.toml", &text));
        running.wait_logged(text.matches("\n[pools.").count(), "to=\"up\"").await;
        let mut dialer = match port {
            8083 => Dialer::plain(bind),
            _ => Dialer::tls(bind, "localhost", self.authority.client_config()),
        };
        if port != 8883 {
            dialer = dialer.websocket("/any/path", &[]);
        }
        Front { dialer, admin, _running: running }
    }

    /// Asserts that a client gets in, and that its will is cancelled after a planned close.
    async fn assert_holds(&self, front: &Front, client_id: &str) {
        let connect = with_will(Version::V311, client_id);
        let mut client = Client::connect(&front.dialer, &connect).await.unwrap();
        let is_own = |number: &usize| self.broker.received(*number) == connect.bytes();
        let old = (0..self.broker.accepted()).find(is_own).unwrap();
        kick(front.admin, client_id).await;
        client.closed().await.ok();
        come_back(&front.dialer, &connect, &self.broker, old).await;
    }
}

/// On one thread, because the gateway closes a WebSocket before its broker has read the DISCONNECT.
/// With several threads, the next CONNECT could overtake that.
#[tokio::test]
async fn after_the_advised_edits_clients_of_tls_and_websocket_get_in_and_are_held() {
    let site = Site::start().await;
    for port in [8883, 8083, 8084] {
        for (name, source) in [
            ("haproxy", haproxy(port, port, "")),
            ("sticky", haproxy(port, port, STICK)),
            ("nginx", nginx(port, port, "")),
        ] {
            let imported = Imported::of(&source);
            for keeps_port in [false, true] {
                let front = site.run(&imported.with_advice(port, keeps_port), port).await;
                site.assert_holds(&front, &format!("{name}-{port}-{keeps_port}")).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_for_passthrough_keeps_the_routing_by_server_name() {
    let site = Site::start().await;
    let source = format!(
        "frontend f\n bind {FRONT}:8883\n tcp-request inspect-delay 5s\n \
         tcp-request content accept if {{ req.ssl_hello_type 1 }}\n \
         use_backend named if {{ req.ssl_sni -i localhost }}\n default_backend named\n\
         backend named\n server a {BROKER}:8883\n"
    );
    let imported = Imported::of(&source);
    assert!(imported.settings.contains("\nroutes = "), "{}", imported.settings);
    let front = site.run(&imported.with_advice(8883, false), 8883).await;
    site.assert_holds(&front, "routed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stick_line_that_had_no_effect_refuses_no_client_and_gets_a_todo() {
    let site = Site::start().await;
    for port in [8883, 8083, 8084] {
        let imported = Imported::of(&haproxy(port, port, STICK));
        assert!(imported.has_todo(&format!("the brokers' port {port} is usually")), "{port}");
        let front = site.run(&imported.settings, port).await;
        Client::connect(&front.dialer, &with_will(Version::V311, "meter")).await.unwrap();
    }
}

#[test]
fn only_a_port_of_the_brokers_that_contradicts_plain_mqtt_gets_a_todo() {
    let only_mqtt = " tcp-request inspect-delay 5s\n tcp-request content reject unless { req.payload(0,0),mqtt_is_valid }\n";
    let to_tls = haproxy(1883, 8883, STICK).replace(":8883", ":8883 ssl verify none");
    for (source, is_contradicted) in [
        (haproxy(8883, 8883, only_mqtt), true),
        (haproxy(1883, 9001, STICK), true),
        (nginx(8883, 8883, "mqtt_preread on;"), true),
        (nginx(8083, 8083, "mqtt_preread on;"), true),
        (haproxy(1883, 1883, STICK), false),
        (to_tls, false),
    ] {
        let imported = Imported::of(&source);
        assert_eq!(imported.has_todo("is usually one for"), is_contradicted, "{source}");
        assert!(!imported.settings.contains("protocol = "), "{source}");
    }
}

#[test]
fn the_cost_is_named_for_each_unread_port_but_that_of_the_dashboard() {
    for (port, broker_port, is_named) in
        [(11883, 11884, true), (1883, 8883, true), (18083, 18083, false), (1883, 1883, false)]
    {
        let imported = Imported::of(&haproxy(port, broker_port, ""));
        let comment = imported.comment("cannot hold their wills");
        assert_eq!(comment.is_some(), is_named, "{port}");
        assert!(comment.is_none_or(|text| text.contains("logins") && !text.contains(" = ")));
    }
}

#[test]
fn the_todo_for_limit_req_names_the_nearest_key() {
    let imported = Imported::of(&format!(
        "http {{ server {{ listen 8083; location /mqtt {{ limit_req zone=one;\n\
         proxy_set_header Upgrade $http_upgrade; proxy_pass http://{BROKER}:8083; }} }} }}"
    ));
    assert!(imported.has_todo("source.connects_per_second"), "{:?}", imported.comments);
    assert!(!imported.settings.contains("[[listeners]]"), "{}", imported.settings);
}

/// A server of NGINX that passes a WebSocket at `location` to a port that says nothing.
fn unknown_websocket(location: &str, more: &str) -> String {
    format!(
        "http {{ server {{ listen {FRONT}:8083; {more} location {location} {{\n\
         proxy_set_header Upgrade $http_upgrade; proxy_pass http://{BROKER}:4711; }} }} }}\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_to_an_unusual_port_is_commented_out_and_works_once_it_is_enabled() {
    let site = Site::start().await;
    let setting = regex_lite::Regex::new(r"(?m)^#(\S)").unwrap();
    let plain = nginx(1883, 1883, "").replace(&format!("{FRONT}:1883"), &free_port().to_string());
    for (location, beside, code) in [("/", "", 64), ("/any/path", "", 64), ("/", &*plain, 0)] {
        let imported = Imported::of(&(unknown_websocket(location, "") + beside));
        assert_eq!(imported.code, Some(code), "{}", imported.text);
        assert!(imported.has_todo("If its clients speak MQTT, enable"), "{}", imported.text);
        assert!(!imported.settings.contains("mqtt-ws"), "{}", imported.text);
        let enabled = setting.replace_all(&imported.text, "$1").replace(":4711\"", ":8083\"");
        let front = site.run(&enabled, 8083).await;
        site.assert_holds(&front, &format!("meter{location}{code}")).await;
    }
    let named = unknown_websocket("/", "")
        .replace("proxy_pass", "proxy_set_header Sec-WebSocket-Protocol mqtt; proxy_pass");
    assert_eq!(Imported::of(&named).code, Some(0));
}

#[test]
fn a_web_application_takes_no_name_and_hides_no_dashboard() {
    let dashboard = format!("location / {{ proxy_pass http://{BROKER}:18083; }}");
    let web = unknown_websocket("/socket.io", &dashboard).replace(":8083;", ":80;");
    let websocket = unknown_websocket("/mqtt", "");
    for mqtt in [nginx(1883, 1883, ""), websocket] {
        let settings = |imported: &Imported| {
            let settings = without_key(&imported.settings, "pool");
            settings.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        let both = Imported::of(&format!("{web}{mqtt}"));
        assert_eq!(settings(&both), settings(&Imported::of(&mqtt)));
        assert!(both.has_todo("leads to the brokers' dashboard"), "{}", both.text);
    }
}

#[test]
fn a_web_application_with_a_websocket_changes_no_setting_of_the_mqtt_ports() {
    let tls = "ssl_certificate a.crt; ssl_certificate_key a.key; ssl_session_tickets off;";
    let web = unknown_websocket("/", tls).replace(":8083;", ":443 ssl;").replace(BROKER, "app");
    let mqtt = "stream { resolver 127.0.0.53; upstream b { zone b 64k; server emqx:1883 resolve; }\n\
                server { listen 1883; proxy_pass b; } }\n";
    let settings = |source: &str| {
        let settings = without_key(&Imported::of(source).settings, "pool");
        settings.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert!(settings(mqtt).contains("[dns]"));
    assert_eq!(settings(&format!("{mqtt}{web}")), settings(mqtt));
}
