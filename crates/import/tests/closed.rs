//! What the importer does not understand closes the listener that it applies to, and only that one.

#![expect(clippy::unwrap_used, reason = "the helpers of a test")]

use std::fmt::Write as _;
use std::io;
use tidegate_import::{FileAccess, ImportOutput, ImportedTables, import};

/// Files with their texts. The first one is imported.
struct Folder<'a>(&'a [(&'a str, &'a str)]);

impl FileAccess for Folder<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        (name == "SET").then(|| "10.0.0.1".to_owned())
    }

    fn read(&self, path: &str) -> io::Result<String> {
        let file = self.0.iter().find(|(name, _)| *name == path);
        file.map(|(_, text)| (*text).to_owned()).ok_or_else(|| io::Error::other("none"))
    }

    fn exists(&self, path: &str) -> bool {
        self.read(path).is_ok()
    }

    fn list(&self, folder: &str) -> Option<Vec<String>> {
        let folder = format!("{}/", folder.trim_end_matches('/'));
        let names =
            self.0.iter().filter_map(|(name, _)| name.strip_prefix(&folder)?.split('/').next());
        let paths: Vec<_> = names.map(|name| format!("{folder}{name}")).collect();
        (!paths.is_empty()).then_some(paths)
    }
}

fn convert(files: &[(&str, &str)]) -> ImportOutput {
    import(&[files[0].0.to_owned()], &Folder(files)).unwrap()
}

const HAPROXY: &str = "global
 ssl-default-bind-options ssl-min-ver TLSv1.2
 ssl-default-bind-ciphers ECDHE+AESGCM
defaults
 mode tcp
frontend mqtt
 bind :8883 ssl crt a.pem ca-file ca.crt verify required
 acl lan src 10.0.0.0/8
 tcp-request connection accept if lan
 tcp-request connection reject if { src 192.0.2.0/24 } || !lan
 use_backend two if { ssl_fc_sni a.example } { src 10.1.0.0/16 }
 default_backend one
backend one
 default-server maxconn 5
 server a 10.0.0.1:1883 check
backend two
 server a 10.0.0.2:1883
";

const NGINX: &str = "stream {
 ssl_protocols TLSv1.2 TLSv1.3 ;
 ssl_ciphers ECDHE+AESGCM ;
 limit_conn_zone $remote_addr zone=z:1m;
 geo $pool {
 default one ;
 10.0.0.0/8 one ;
 }
 upstream one {
 server 10.0.0.1:1883 weight=2 ;
 }
 server {
 listen 8883 ssl ;
 ssl_certificate a.pem ;
 ssl_certificate_key a.pem ;
 ssl_client_certificate ca.crt ;
 ssl_verify_client on ;
 limit_conn z 5 ;
 deny 192.0.2.0/24 ;
 proxy_pass $pool ;
 }
}
http {
 server {
 listen 8083 ;
 location = /mqtt {
 proxy_set_header Upgrade $http_upgrade;
 proxy_pass http://10.0.0.1:8083 ;
 }
 }
}";

#[test]
fn an_unknown_word_in_any_line_closes_a_listener() {
    for (text, end) in [(HAPROXY, ""), (NGINX, " ;")] {
        assert_eq!(convert(&[("f", text)]).todos, 0, "{text}");
        let lines: Vec<_> = text.lines().collect();
        for (index, line) in lines.iter().enumerate().filter(|(_, line)| line.trim() != "}") {
            let mut changes = vec![format!("{line}\n novel{end}")];
            let arguments = line.strip_suffix(end).filter(|_| line.starts_with(' '));
            changes.extend(arguments.map(|start| format!("{start} novel{end}")));
            for change in changes {
                let mut file = lines.clone();
                file[index] = &change;
                let result = convert(&[("f", &file.join("\n"))]);
                assert!(!result.closed.is_empty(), "{change}\n{}", result.text);
            }
        }
    }
}

#[test]
fn rules_of_haproxy_are_exact_or_close_their_listener() {
    let root = "{ req.payload(0,0),mqtt_field_value(connect,client_identifier) root }";
    for (rules, expected) in [
        ("content reject if ROOT", Some(r#"client_ids = ["root"]"#)),
        ("connection accept if lan; content reject if ROOT", Some(r#"client_ids = ["root"]"#)),
        ("content reject if ROOT !lan", None),
        ("content accept if lan; content reject if ROOT", None),
        ("content accept if ROOT; content reject", None),
        ("content accept if { novel }", Some("bind")),
        ("connection reject if ROOT", None),
        ("connection reject unless lan || { src 0.0.0.0/1 }", Some("\n0.0.0.0/1\n")),
        (
            "connection accept if lan; content reject if { src 10.1.0.0/16 }",
            Some("\n10.1.0.0/16\n"),
        ),
        ("connection reject if { src \"$SET\" }", Some("\n10.0.0.1\n")),
        ("connection reject if { src \"${SET[*]}\" }", Some("\n10.0.0.1\n")),
        ("connection reject if { src \"${UNSET-10.0.0.1}\" }", None),
        (
            "connection expect-proxy layer4 if lan; session reject if { src 1.1.1.1 }",
            Some("\n1.1.1.1\n"),
        ),
        ("connection expect-proxy layer4 if lan; connection reject if { src 1.1.1.1 }", None),
        (
            "connection track-sc0 src; connection reject if { sc0_conn_cur ge 3 }",
            Some("concurrent = 2"),
        ),
        (
            "connection reject if { src_conn_cur ge 3 }; connection track-sc0 src",
            Some("concurrent = 3"),
        ),
        (
            "connection track-sc0 src if !lan; connection reject if { sc0_conn_rate gt 9 }",
            Some("\n10.0.0.0/8\n"),
        ),
        ("connection track-sc0 dst; connection reject if { sc0_conn_cur gt 2 }", None),
        ("connection set-src ipv4(10.0.0.1)", None),
    ] {
        let rules = rules.replace("ROOT", root).replace("; ", "\n tcp-request ");
        let text = format!(
            "listen other\n bind :1884\n server a 10.0.0.1:1883\nlisten mqtt\n bind :1883\n acl lan src 10.0.0.0/8\n \
             stick-table type ip size 1k store conn_rate(1s),conn_cur\n tcp-request inspect-delay 5s\n tcp-request {rules}\n \
             server a 10.0.0.1:1883\n"
        );
        let result = convert(&[("f", &text)]);
        let closed: Vec<_> = result.closed.iter().map(|listener| &*listener.name).collect();
        assert_eq!(closed, Vec::from_iter(expected.is_none().then_some("mqtt")), "{rules}");
        let all = result.lists.iter().fold(result.text, |all, list| all + "\n" + &list.text);
        assert!(all.contains(expected.unwrap_or("#[[listeners]]")), "{rules}\n{all}");
    }
}

#[test]
fn a_refusal_behind_an_allowlist_stays_although_no_client_reaches_it() {
    for between in ["", " tcp-request connection accept if { src 10.1.0.0/16 }\n"] {
        let text = format!(
            "listen mqtt\n bind :1883\n tcp-request connection reject unless {{ src -f office }}\n{between} \
             tcp-request connection reject if {{ src 10.2.0.9 }}\n server a 10.0.0.1:1883\n"
        );
        let result = convert(&[("f", &text), ("office", "10.1.0.0/16\n")]);
        let lists: Vec<_> = result.lists.iter().map(|list| (&*list.name, &*list.text)).collect();
        assert_eq!(lists, [("mqtt.deny.cidr", "10.2.0.9\n")], "{text}");
    }
}

#[test]
fn an_include_is_read_or_closes_the_listener() {
    for (pattern, is_read) in [
        ("a/b/1_params", true),
        ("a/*/1_params", true),
        ("a/b/[0-9]_*", true),
        ("a/b/gone_params", false),
        ("gone/*.conf", false),
        ("a/b/[[:digit:]]*", false),
    ] {
        let text = format!(
            "stream {{ server {{ listen 1883; include {pattern}; proxy_pass 10.0.0.1:1883; }} }}"
        );
        let result = convert(&[("f", &text), ("a/b/1_params", "deny 10.0.0.9;")]);
        assert_eq!(
            (result.lists.len() == 1, result.closed.is_empty()),
            (is_read, is_read),
            "{pattern}"
        );
        assert_eq!(has_todo(&result, "create it empty"), pattern == "gone/*.conf", "{pattern}");
    }
}

#[test]
fn a_wildcard_address_does_not_take_the_clients_of_a_closed_listener() {
    let text = "stream { server { listen 1883; proxy_pass 10.0.0.1:1883; } server { listen 10.0.0.5:1883; return no; } }";
    assert_eq!(convert(&[("f", text)]).closed.len(), 1);
}

#[test]
fn every_entry_of_an_ingress_table_is_a_listener_or_a_comment() {
    let text = "x: &svc iot/a:1883\ntcp:\n  1883: *svc\n  1884: >-\n    iot/a:1883\n  1885:\n    iot/a:1883\n  1886: ${NS}/a:1883\n  \
                1887: iot/a:1883:YES\n  mqtt: iot/a:1883\n---\nmetadata: {name: udp-services}\ndata: {53: kube/dns:53}\n";
    let result = convert(&[("f.yaml", text)]).text;
    let binds: Vec<_> =
        result.lines().filter_map(|line| line.strip_prefix("bind = \"0.0.0.0:")).collect();
    assert_eq!(binds, ["1883\"", "1884\"", "1885\""]);
    for expected in
        ["TODO f.yaml:8: 1886", "TODO f.yaml:9: 1887", "TODO f.yaml:10: mqtt", "f.yaml:13: 53: UDP"]
    {
        assert!(result.contains(expected), "{expected}\n{result}");
    }
}

#[test]
fn files_within_yaml_keep_their_line_numbers() {
    let haproxy = "kind: ConfigMap\ndata:\n  haproxy.cfg: |\n    listen a\n      bind :1883\n      server a 10.0.0.1:1883\n";
    assert!(convert(&[("f.yaml", haproxy)]).text.contains("# f.yaml:5: listen a\n[[listeners]]"));
    let values = "spec:\n  valuesContent: |-\n    tcp:\n      1883: iot/a:1883\n";
    assert!(convert(&[("f.yaml", values)]).text.contains("# f.yaml:4: port 1883\n[[listeners]]"));
}

/// With a quadratic algorithm, this takes many minutes.
#[test]
#[ignore = "long: the release gate runs it"]
fn a_hundred_thousand_address_rules_are_converted() {
    let (mut nginx, mut haproxy) = (String::new(), String::new());
    for number in 0..100_000_u32 {
        let address = std::net::Ipv4Addr::from(0x0a00_0000 + 2 * number);
        writeln!(nginx, "deny {address};").unwrap();
        writeln!(haproxy, " tcp-request connection reject if {{ src {address} }}").unwrap();
    }
    let nginx = format!(
        "stream {{ server {{ listen 1883; {nginx} allow all; proxy_pass 10.0.0.1:1883; }} }}"
    );
    let haproxy = format!("listen a\n bind :1883\n{haproxy} server a 10.0.0.1:1883\n");
    for text in [nginx, haproxy] {
        assert_eq!(convert(&[("f", &text)]).lists[0].text.lines().count(), 100_000);
    }
}

#[test]
fn an_unknown_condition_closes_the_sections_whose_lines_it_may_change() {
    let listen =
        |name: &str, port: u16| format!("listen {name}\n bind :{port}\n server a 10.0.0.1:1883\n");
    let (a, b) = (listen("a", 1883), listen("b", 1884));
    for (text, expected) in [
        (format!("{a}.if defined(SET)\n maxconn 1\n.endif\n{b}"), ""),
        (format!("{a}.if defined(X)\n tcp-request connection reject\n.endif\n{b}"), "a"),
        (format!("{a}.if !defined(X)\n{b}.endif\n"), "b"),
        (format!("{a}.if !defined(X)\n{b}.endif\n tcp-request connection reject\n"), "a b"),
        (format!(".if defined(X)\ndefaults\n maxconn 1\n.endif\n{a}{b}"), "a b"),
    ] {
        let closed: Vec<_> =
            convert(&[("f", &text)]).closed.into_iter().map(|listener| listener.name).collect();
        assert_eq!(closed.join(" "), expected, "{text}");
    }
}

#[test]
fn a_backend_for_http_closes_a_listener_for_mqtt() {
    for (port, closed) in [(1883, 1), (8883, 1), (8083, 0)] {
        let text = format!(
            "defaults\n mode http\nfrontend a\n mode tcp\n bind :{port}\n default_backend b\nbackend b\n server a 10.0.0.1:{port}\n"
        );
        assert_eq!(convert(&[("f", &text)]).closed.len(), closed, "{port}");
    }
}

/// A server with a location for MQTT over WebSocket.
fn websocket(beside: &str, upgrade: &str) -> ImportOutput {
    let text = format!(
        "map $remote_addr $by_address {{ 10.0.0.1 websocket; }} map $http_upgrade $by_header {{ default websocket; }} \
         server {{ listen 80; {beside} location /mqtt {{ proxy_set_header Upgrade {upgrade}; proxy_pass http://10.0.0.1:8083; }} }}"
    );
    let result = convert(&[("f", &text)]);
    assert!(result.text.contains("[[listeners]]"), "{}", result.text);
    result
}

#[test]
fn a_regular_expression_closes_the_listener_if_it_may_match_the_path() {
    let harmless = [r"/\.ht", r"\.php$", r"^.+\.(css|js)$", r"/\.(?!well-known).*"];
    let in_doubt = [
        "^/mq",
        r"\.php$|mqtt",
        r"\.(a|b)|mqtt",
        r"mqtt|\.a",
        r"\.?mqtt",
        r"[^\.]$",
        r"mqtt(\.a)?",
    ];
    for (patterns, closed) in [(&harmless[..], 0), (&in_doubt[..], 1)] {
        for pattern in patterns {
            let result =
                websocket(&format!("location ~ {pattern} {{ deny all; }}"), "$http_upgrade");
            assert_eq!(result.closed.len(), closed, "{pattern}");
        }
    }
}

#[test]
fn an_upgrade_for_only_some_clients_closes_the_listener() {
    for (value, closed) in
        [("websocket", 0), ("$by_header", 0), ("$by_address", 1), ("$unknown", 1), ("''", 1)]
    {
        assert_eq!(websocket("", value).closed.len(), closed, "{value}");
    }
}

#[test]
fn a_web_application_on_port_8000_is_not_taken_for_mqtt() {
    for (host, is_mqtt) in [("127.0.0.1", false), ("localhost", false), ("hivemq", true)] {
        let text = format!(
            "server {{ listen 80; location / {{ proxy_set_header Upgrade $http_upgrade; proxy_pass http://{host}:8000; }} }}"
        );
        assert_eq!(convert(&[("f", &text)]).text.contains("\n[[listeners]]"), is_mqtt, "{host}");
    }
}

/// The comments of a result, each on one line.
fn comments(result: &ImportOutput) -> Vec<String> {
    let text = result.text.replace("\n#   ", " ");
    text.lines().filter(|line| line.starts_with("# ")).map(str::to_owned).collect()
}

fn has_todo(result: &ImportOutput, part: &str) -> bool {
    comments(result).iter().any(|line| line.starts_with("# TODO") && line.contains(part))
}

/// A configuration of each program, with the places for more words.
const PLACES: [(&str, &str); 2] = [
    (
        "haproxy",
        "global\n ssl-default-bind-ciphers ECDHE+AESGCM\n <global>\nlisten m\n bind :8883 ssl crt a.pem <bind>\n <line>\n server a 10.0.0.1:8883 ssl verify none <server>\n",
    ),
    (
        "nginx",
        "stream { upstream u { server 10.0.0.1:8883 <server>; } server { listen 8883 ssl <bind>; ssl_certificate a; ssl_certificate_key a; ssl_protocols TLSv1.3; proxy_ssl on; proxy_pass u; <line> } }",
    ),
];

fn with_words(program: &str, place: &str, words: &str) -> ImportOutput {
    let (_, text) = PLACES.iter().find(|(name, _)| *name == program).unwrap();
    let mut text = text.replace(&format!("<{place}>"), words);
    for other in ["<global>", "<bind>", "<line>", "<server>"] {
        text = text.replace(other, "");
    }
    convert(&[("f", &text)])
}

#[test]
fn a_word_that_changes_behaviour_gets_a_todo_and_closes_nothing() {
    for (program, place, words, name) in [
        ("haproxy", "global", "issuers-chain-path /etc/chains", "issuers-chain-path"),
        ("haproxy", "global", "tune.ssl.maxrecord 1400", "tune.ssl.maxrecord"),
        ("haproxy", "global", "ssl-default-server-options no-tlsv12", "ssl-default-server-options"),
        ("haproxy", "global", "ssl-engine pkcs11", "ssl-engine"),
        ("haproxy", "bind", "mss 1300", "mss"),
        ("haproxy", "bind", "tcp-ut 20s", "tcp-ut"),
        ("haproxy", "bind", "no-ca-names", "no-ca-names"),
        ("haproxy", "line", "clitcpka-idle 20", "clitcpka-idle"),
        ("haproxy", "line", "cookie S insert", "cookie"),
        ("haproxy", "line", "tcp-request connection set-mark 7", "set-mark"),
        (
            "haproxy",
            "line",
            "server b 10.0.0.2:1 backup\n server c 10.0.0.3:1 backup",
            "first backup",
        ),
        ("haproxy", "server", "slowstart 60s", "slowstart"),
        ("haproxy", "server", "on-marked-up shutdown-backup-sessions", "on-marked-up"),
        ("haproxy", "server", "send-proxy-v2 proxy-v2-options crc32c", "proxy-v2-options"),
        ("haproxy", "server", "init-addr libc,10.0.0.9", "init-addr"),
        ("haproxy", "server", "resolve-prefer ipv6", "resolve-prefer"),
        ("haproxy", "server", "track checks/a", "track"),
        ("haproxy", "global", "dns-accept-family ipv6", "dns-accept-family"),
        ("haproxy", "global", "crt-store\n load crt a.pem acme le domains a.example", "acme"),
        ("haproxy", "line", "ssl-f-use crt b.pem ocsp-update on", "ocsp-update"),
        ("haproxy", "line", "ssl-f-use crt b.pem alpn mqtt", "alpn"),
        ("nginx", "line", "proxy_ssl_alpn mqtt;", "proxy_ssl_alpn"),
        ("nginx", "bind", "so_keepalive=off", "so_keepalive"),
        ("nginx", "line", "ssl_stapling on;", "ssl_stapling"),
        ("nginx", "line", "ssl_buffer_size 4k;", "ssl_buffer_size"),
        ("nginx", "line", "proxy_ssl_protocols TLSv1.3;", "proxy_ssl_protocols"),
        ("nginx", "server", "slow_start=30s", "slow_start"),
    ] {
        let result = with_words(program, place, words);
        assert!(has_todo(&result, name) && result.closed.is_empty(), "{words}\n{}", result.text);
    }
}

#[test]
fn a_parameter_without_effect_is_named_in_the_last_comment() {
    for (program, place, words, names) in [
        ("haproxy", "bind", "tfo nice 5", "(nice, tfo)"),
        ("haproxy", "server", "maxconn 5 strict-maxconn", "(strict-maxconn)"),
        ("haproxy", "server", "id 7", "(id)"),
        ("nginx", "bind", "reuseport fastopen=9", "(fastopen, reuseport)"),
    ] {
        let last = comments(&with_words(program, place, words)).pop().unwrap();
        assert!(last.ends_with(&format!("parameters {names}")), "{last}");
    }
}

#[test]
fn a_certificate_that_is_missing_or_has_rules_of_its_own_closes_the_listener() {
    for (place, words) in [
        ("bind", "crt @web/a"),
        ("line", "ssl-f-use crt @web/a"),
        ("line", "ssl-f-use crt b.pem verify required ca-file ca.pem"),
        ("line", "ssl-f-use crt b.pem no-alpn ssl-min-ver TLSv1.3"),
        ("line", "ssl-f-use crt b.pem unknown hunter2"),
        ("global", "crt-store\n load crt a.pem unknown hunter2"),
    ] {
        let result = with_words("haproxy", place, words);
        assert_eq!(result.closed.len(), 1, "{}", result.text);
        assert!(!result.text.contains("hunter2"), "{}", result.text);
    }
}

#[test]
fn session_tickets_stay_off() {
    let second = "bind :8884 ssl crt a.pem no-tls-tickets";
    for (program, place, words, is_off, todos) in [
        ("haproxy", "global", "ssl-default-bind-options no-tls-tickets", true, 0),
        ("haproxy", "bind", "no-tls-tickets", true, 0),
        ("haproxy", "line", second, true, 1),
        ("haproxy", "server", "no-tls-tickets", false, 0),
        ("nginx", "line", "ssl_session_tickets off;", true, 0),
        ("nginx", "line", "ssl_session_tickets on;", false, 0),
    ] {
        let result = with_words(program, place, words);
        let found = (result.text.contains("[tls]\ntickets = \"off\"\n"), result.todos);
        assert_eq!(found, (is_off, todos), "{}", result.text);
    }
}

#[test]
fn name_servers_are_carried_over_only_if_no_broker_needs_the_system() {
    let haproxy = |more: &str, servers: &str| {
        format!(
            "resolvers r\n nameserver n 10.0.0.53:53\n {more}\nlisten m\n bind :1883\n {servers}\n"
        )
    };
    let nginx = |upstream: &str, target: &str| {
        format!(
            "stream {{ resolver 10.0.0.53:53; upstream u {{ {upstream} }} server {{ listen 1883; set $b b:1883; proxy_pass {target}; }} }}"
        )
    };
    for (text, is_carried, has_comment) in [
        (haproxy("", "server a a:1883 resolvers r\n server b 10.0.0.2:1883"), true, false),
        (haproxy("", "server-template a 3 a:1883 resolvers r"), true, false),
        (haproxy("", "server a a:1883"), false, false),
        (haproxy("", "server a a:1883 resolvers r\n server b b:1883"), false, true),
        (haproxy("", "server a Listed:1883 resolvers r"), false, true),
        (haproxy("parse-resolv-conf", "server a a:1883 resolvers r"), false, true),
        (nginx("server a:1883;", "u"), false, false),
        (nginx("server a:1883;", "a:1883"), false, false),
        (nginx("server a:1883;", "$b"), true, false),
        (nginx("server a:1883 resolve;", "u"), true, false),
        (nginx("server a:1883 resolve; server b:1883;", "u"), false, true),
        (nginx("resolver 10.0.0.54; server a:1883 resolve;", "u"), false, true),
    ] {
        let result = convert(&[("f", &text), ("/etc/hosts", "10.0.0.1 listed # a\n")]);
        let found =
            (result.text.contains("servers = [\"10.0.0.53:53\"]"), has_todo(&result, "resolver"));
        assert_eq!(found, (is_carried, has_comment), "{text}\n{}", result.text);
    }
}

#[test]
fn a_dashboard_is_forwarded_unless_it_has_rules() {
    let haproxy = |line: &str| {
        format!(
            "frontend d\n mode http\n bind :443 ssl crt a.pem alpn h2,http/1.1\n {line}\n default_backend d\nbackend d\n mode http\n server a 10.0.0.1:18083\n"
        )
    };
    let nginx = |line: &str, more: &str| {
        format!(
            "http {{ server {{ listen 80; location / {{ {line} proxy_pass http://10.0.0.1:18083; }} {more} }} }}"
        )
    };
    for (text, is_forwarded) in [
        (haproxy("option forwardfor"), true),
        (haproxy("http-request set-header X-Forwarded-Proto https"), true),
        (haproxy("http-request auth unless { http_auth(admins) }"), false),
        (haproxy("http-request deny if { path_beg /api }"), false),
        (haproxy("use_backend other if { hdr(host) a.example }"), false),
        (haproxy("novel"), false),
        (nginx("proxy_set_header Host $host;", ""), true),
        (nginx("auth_basic admins;", ""), false),
        (nginx("allow 10.0.0.0/8; deny all;", ""), false),
        (nginx("proxy_set_header Authorization a;", ""), false),
        (nginx("", "location /api { return 403; }"), false),
        (nginx("", "} server { listen 80; server_name other;"), false),
        (nginx("", "").replace(":18083", ":18083/public/"), false),
    ] {
        let result = convert(&[("f", &text)]);
        let has_listener = result.text.contains("\nprotocol = \"tcp\"\n");
        assert_eq!(has_listener, is_forwarded, "{text}\n{}", result.text);
        assert!(has_todo(&result, "dashboard") && result.closed.is_empty(), "{}", result.text);
        assert!(!result.text.contains("h2"), "{}", result.text);
    }
}

#[test]
fn on_a_socket_for_both_families_ipv6_rules_of_nginx_can_refuse_ipv4_clients() {
    for (listen, rules, expected) in [
        ("[::]:1883 ipv6only=off", "allow ::1; deny ::/0;", "only ::1\n"),
        ("[::]:1883 ipv6only=off", "deny ::/8;", "deny 0.0.0.0/0\n::/8\n"),
        ("[::]:1883 ipv6only=off", "deny fd00::/8;", "deny fd00::/8\n"),
        ("[::]:1883 ipv6only=off", "deny ::/8; deny 10.0.0.1;", "deny 10.0.0.1\n::/8\n"),
        ("1883", "deny ::/8;", "deny ::/8\n"),
    ] {
        let text =
            format!("stream {{ server {{ listen {listen}; {rules} proxy_pass 10.0.0.1:1883; }} }}");
        let lists = convert(&[("f", &text)]).lists.into_iter();
        let lists: Vec<_> = lists.map(|list| format!("{} {}", list.name, list.text)).collect();
        assert_eq!(lists, [format!("mqtt.{}", expected.replacen(' ', ".cidr ", 1))], "{text}");
    }
    let by_map = "stream { map $remote_addr $pool { 10.0.0.9 10.0.0.2:1883; default 10.0.0.1:1883; } \
                  server { listen [::]:1883 ipv6only=off; proxy_pass $pool; } }";
    assert_eq!(convert(&[("f", by_map)]).closed.len(), 2);
}

#[test]
fn an_unknown_route_closes_the_listener_unless_it_changes_no_backend() {
    let unknown = "if { path /a } { path /b }";
    for (routes, is_closed) in [
        (format!("use_backend a {unknown}"), false),
        (format!("use_backend b if {{ src 10.0.0.9 }}\n use_backend a {unknown}"), false),
        (format!("use_backend a {unknown}\n use_backend b if {{ src 10.0.0.9 }}"), true),
        (format!("use_backend b {unknown}"), true),
    ] {
        let text = format!(
            "frontend m\n bind :1883\n {routes}\n default_backend a\n\
             backend a\n server s 10.0.0.1:1883\nbackend b\n server s 10.0.0.2:1883\n"
        );
        let closed = convert(&[("f", &text)]).closed;
        let reasons: String = closed.into_iter().flat_map(|listener| listener.reasons).collect();
        assert_eq!(
            reasons.matches("does not wait for").count(),
            usize::from(is_closed),
            "{routes}"
        );
    }
}

#[test]
fn a_broker_that_only_the_hosts_file_names_belongs_to_the_old_host() {
    for (name, todos) in [("Listed", 1), ("other", 0)] {
        let text = format!("listen m\n bind :1883\n server a {name}:1883\n");
        let folder = Folder(&[("f", &text), ("/etc/hosts", "127.0.1.1 listed # other\n")]);
        let mut tables = ImportedTables::read(&["f".to_owned()], &folder).unwrap();
        tables.report_old_host();
        assert_eq!(tables.output().todos, todos, "{name}");
    }
}

#[test]
fn an_exception_from_the_rule_for_the_path_gets_a_todo() {
    for (rules, todos) in [
        ("deny unless { path /mqtt }", 0),
        ("deny unless { path /mqtt }\n http-request allow if { src 10.0.0.9 }", 0),
        ("allow if { src 10.0.0.9 }\n http-request deny unless { path /mqtt }", 1),
        ("deny unless { path /mqtt } || { src 10.0.0.9 }", 1),
    ] {
        let text = format!(
            "listen m\n mode http\n bind :8083\n http-request {rules}\n server a 10.0.0.1:8083\n"
        );
        let result = convert(&[("f", &text)]);
        assert_eq!((result.todos, result.closed.len()), (todos, 0), "{}", result.text);
    }
}
