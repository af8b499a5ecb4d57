//! What `tidegate import` says about ports whose clients are forwarded unread. The tests make the
//! edits in the words of its comment, and run the result.

use crate::planned_close::{come_back, kick, with_will};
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
        let text = String::from_utf8(output.unwrap().stdout).unwrap().replace("\n#   ", " ");
        let (comments, settings): (Vec<_>, Vec<_>) =
            text.lines().map(str::to_owned).partition(|line| line.starts_with('#'));
        Self { settings: settings.join("\n") + "\n", comments }
    }

    fn comment(&self, part: &str) -> Option<&str> {
        self.comments.iter().map(String::as_str).find(|comment| comment.contains(part))
    }

    fn has_todo(&self, part: &str) -> bool {
        self.comment(part).is_some_and(|comment| comment.starts_with("# TODO"))
    }

    /// The settings after the advised edits. `keeps_port` chooses between those for the pool.
    fn with_advice(&self, keeps_port: bool) -> String {
        let advice = self.comment("cannot hold their wills").expect("the comment on the cost");
        let for_listener = between(advice, "In the listener, ", ". In the pool");
        let (listener, pool) = self.settings.split_at(self.settings.find("[pools.").unwrap());
        let mut listener = with_settings(listener, for_listener);
        if for_listener.contains("remove protocol") {
            listener = without_key(&listener, "protocol");
        }
        if for_listener.contains("replace routes with") {
            listener = without_key(&listener, "routes").replace("POOL", "named");
        }
        let pool = if keeps_port {
            with_settings(pool, between(advice, "or keep the port and", ". Other listeners"))
        } else {
            let old = between(pool, BROKER, "\"");
            pool.replace(old, &format!(":{}", between(advice, "plain MQTT, usually ", ",")))
        };
        (listener + &pool).replace("NAME", "localhost")
    }
}

fn between<'t>(text: &'t str, before: &str, after: &str) -> &'t str {
    let rest = text.split_once(before).unwrap_or_else(|| panic!("no {before} in {text}")).1;
    rest.split_once(after).unwrap_or_else(|| panic!("no {after} in {rest}")).0
}

fn without_key(table: &str, key: &str) -> String {
    table.split_inclusive('\n').filter(|line| !line.starts_with(&format!("{key} = "))).collect()
}

/// Sets each `key = value` of a sentence in the last table of `text`.
fn with_settings(text: &str, mut sentence: &str) -> String {
    let mut text = text.to_owned();
    while let Some((before, rest)) = sentence.split_once(" = ") {
        let key = before.rsplit(' ').next().unwrap();
        let closing = match &rest[..1] {
            "{" => '}',
            "[" => ']',
            _ => '"',
        };
        let (value, after) = rest.split_at(rest[1..].find(closing).unwrap() + 2);
        text = [&without_key(&text, key), key, " = ", value, "\n"].concat();
        sentence = after;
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
        let running = RunningBinary::start(&self.folder.write("tidegate.toml", &text));
        running.wait_logged(1, "to=\"up\"").await;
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

#[tokio::test(flavor = "multi_thread")]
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
                let front = site.run(&imported.with_advice(keeps_port), port).await;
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
    let front = site.run(&imported.with_advice(false), 8883).await;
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
        assert_eq!(imported.comment("cannot hold their wills").is_some(), is_named, "{port}");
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
