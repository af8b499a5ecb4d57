//! What HAProxy and NGINX do without being told is carried over, and input without an end is
//! refused.

#![expect(clippy::unwrap_used, reason = "the helpers of a test")]

use std::fmt::Write as _;
use std::io;
use tidegate_import::{FileAccess, ImportOutput, ImportedTables, import};

/// Files with their texts, and variables as `$NAME`.
struct Folder<'a>(&'a [(&'a str, &'a str)]);

impl FileAccess for Folder<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        self.read(&format!("${name}")).ok()
    }

    fn read(&self, path: &str) -> io::Result<String> {
        let file = self.0.iter().find(|(name, _)| *name == path);
        file.map(|(_, text)| (*text).to_owned()).ok_or_else(|| io::Error::other("none"))
    }

    fn exists(&self, path: &str) -> bool {
        self.read(path).is_ok()
    }

    fn list(&self, _: &str) -> Option<Vec<String>> {
        None
    }
}

fn convert(text: &str) -> ImportOutput {
    import(&["f".to_owned()], &Folder(&[("f", text), ("stapled.pem.ocsp", "")])).unwrap()
}

/// The text or the list of the first key with this name, without quotes and commas.
fn value(result: &ImportOutput, key: &str) -> Option<String> {
    let start = [' ', '\n'].map(|before| format!("{before}{key} = "));
    let lines = result.text.lines().filter(|line| !line.starts_with('#'));
    let settings = lines.collect::<Vec<_>>().join("\n");
    let (_, rest) = start.iter().find_map(|start| settings.split_once(start))?;
    let end = if rest.starts_with('[') { ']' } else { '"' };
    Some(rest[1..].split(end).next().unwrap().replace(['"', ','], ""))
}

fn haproxy_websocket(bind: &str, line: &str) -> String {
    format!(
        "defaults\n mode http\nfrontend web\n bind :8083 {bind}\n use_backend ws if {{ path /mqtt }}\nbackend ws\n server a 10.0.0.1:8083\n {line}\n"
    )
}

fn nginx_websocket(line: &str) -> String {
    format!(
        "http {{ server {{ listen 8083; proxy_set_header Upgrade $http_upgrade; {line}\n location = /mqtt {{ proxy_pass http://10.0.0.1:8083; }} }} }}"
    )
}

#[test]
fn brokers_get_the_headers_of_a_client_that_they_got_before() {
    let haproxy = |line| haproxy_websocket("", line);
    let nginx = |words| nginx_websocket(&format!("proxy_set_header {words};"));
    for (text, headers, todos) in [
        (haproxy(""), "authorization cookie origin host user-agent", 0),
        (haproxy("http-request del-header Origin"), "authorization cookie host user-agent", 0),
        (haproxy("http-request set-header Host a"), "authorization cookie origin user-agent", 1),
        (nginx("X-Real-IP $remote_addr"), "authorization cookie origin user-agent", 0),
        (nginx("Host $host"), "authorization cookie host origin user-agent", 0),
        (nginx("Host a.example"), "authorization cookie origin user-agent", 1),
        (nginx("Origin ''"), "authorization cookie user-agent", 0),
        (nginx("Origin $http_origin"), "authorization cookie origin user-agent", 0),
        (nginx("Authorization 'Basic YTpi'"), "cookie origin user-agent", 1),
        (nginx("X-Key $http_x_key"), "authorization cookie origin user-agent x-key", 0),
    ] {
        let result = convert(&text);
        assert_eq!(value(&result, "headers").unwrap(), headers, "{}", result.text);
        assert_eq!((result.todos, result.closed.len()), (todos, 0), "{}", result.text);
    }
}

#[test]
fn a_header_that_decides_about_access_and_is_changed_for_some_clients_closes_the_listener() {
    let second = "use_backend other if { path /mqtt } { src 10.0.0.0/8 }\n use_backend ws";
    let of_one_backend = "backend other\n server b 10.0.0.2:8083\n http-request del-header Origin";
    for text in [
        haproxy_websocket("", "http-request del-header Cookie unless { src 10.0.0.0/8 }"),
        haproxy_websocket("", "http-request replace-header Origin ^http: https:"),
        haproxy_websocket("", of_one_backend).replace("use_backend ws", second),
        nginx_websocket("proxy_set_header Origin $scheme://$host;"),
    ] {
        let result = convert(&text);
        let reasons = result.closed.iter().flat_map(|listener| &listener.reasons);
        assert!(reasons.collect::<Vec<_>>()[0].contains("by this header"), "{}", result.text);
    }
}

#[test]
fn brokers_that_nginx_reached_by_https_are_reached_by_tls() {
    let websocket = nginx_websocket("");
    let dashboard =
        "http { server { listen 80; location / { proxy_pass http://10.0.0.1:18083; } } }";
    for plain in [&websocket, dashboard] {
        // NGINX verifies no certificate unless it is told to.
        for (scheme, has_tls) in [("http://", false), ("https://", true)] {
            let result = convert(&plain.replace("http://", scheme));
            let (_, pool) = result.text.split_once("\n[pools.").unwrap();
            assert_eq!(pool.contains("\ntls = { verify = false }\n"), has_tls, "{}", result.text);
        }
    }
}

#[test]
fn a_websocket_may_have_requests_and_messages_as_large_as_before() {
    for (text, expected) in [
        (haproxy_websocket("", ""), "16KiB"),
        (haproxy_websocket("", "global\n tune.bufsize 32768"), "32KiB"),
        (nginx_websocket(""), "32KiB"),
        (nginx_websocket("large_client_header_buffers 2 4k;"), "8KiB"),
        (nginx_websocket("large_client_header_buffers 8 1m;"), "64KiB"),
    ] {
        let result = convert(&text);
        assert_eq!(value(&result, "headers_bytes_max").unwrap(), expected, "{text}");
        assert_eq!(value(&result, "message_bytes_max"), None);
    }
}

#[test]
fn an_mqtt_check_is_only_kept_with_a_login_but_always_shows_the_protocol() {
    let haproxy = |connect: &str| {
        format!(
            "listen m\n bind :5000\n option tcp-check\n tcp-check send-binary {connect}\n server a 10.0.0.1:5000 check\n"
        )
    };
    let nginx = "stream { upstream u { zone u 64k; server 10.0.0.1:5000; } server { listen 5000; proxy_pass u; health_check mqtt; } }";
    for (text, probe) in [
        (haproxy("100d00044d5154540402003c000161"), "tcp"),
        (haproxy("101000044d5154540482003c000161000175"), "mqtt"),
        (nginx.to_owned(), "tcp"),
    ] {
        let result = convert(&text);
        assert_eq!(value(&result, "probe").unwrap(), probe, "{text}");
        assert_eq!(value(&result, "protocol"), None, "{text}");
    }
}

#[test]
fn unwritten_defaults_become_settings() {
    let tcp = |line: &str| format!("listen m\n bind :5000\n server a 10.0.0.1:5000 {line}\n");
    let secured = |words: &str| {
        format!("listen m\n bind :8883 ssl crt a.pem {words}\n server a 10.0.0.1:1883\n")
    };
    let stream = |line: &str| {
        format!(
            "stream {{ server {{ listen 8883 ssl; ssl_certificate a; ssl_certificate_key a; proxy_pass 10.0.0.1:1883; {line} }} }}"
        )
    };
    for (text, key, expected) in [
        (haproxy_websocket("ssl crt a.pem", ""), "alpn", None),
        (haproxy_websocket("ssl crt a.pem alpn h2,http/1.1", ""), "alpn", None),
        (secured(""), "alpn", None),
        (secured("alpn mqtt"), "alpn", None),
        (secured("alpn own"), "alpn", Some("own")),
        (stream(""), "alpn", None),
        (stream("ssl_alpn mqtt;"), "alpn", Some("mqtt")),
        (tcp(""), "idle_timeout", None),
        (tcp("\n timeout client 1m"), "idle_timeout", Some("1m")),
        (tcp(""), "timeout", Some("2s")),
        (tcp("check"), "timeout", Some("2s")),
        (tcp("check inter 10s"), "timeout", Some("10s")),
        (tcp("check inter 10s\n timeout check 3s\n timeout connect 4s"), "timeout", Some("4s")),
        (tcp("check\n option httpchk\n timeout check 3s"), "timeout", Some("5s")),
        (
            tcp("check\n option httpchk\n timeout check 3s\n timeout connect 1s"),
            "timeout",
            Some("4s"),
        ),
        (tcp("check\n option httpchk\n timeout connect 1s"), "timeout", Some("2s")),
        (stream("proxy_protocol v2;"), "proxy_protocol", Some("v2")),
        (stream(""), "cipher_order", Some("client")),
        (stream("ssl_prefer_server_ciphers on;"), "cipher_order", None),
    ] {
        let result = convert(&text);
        assert_eq!(value(&result, key).as_deref(), expected, "{}", result.text);
    }
}

#[test]
fn affinity_is_strict_unless_the_original_bounds_the_load() {
    let haproxy = |lines: &str| {
        let lines =
            lines.replace("ID", "req.payload(0,0),mqtt_field_value(connect,client_identifier)");
        format!("listen m\n bind :1883\n {lines}\n server a 10.0.0.1:1883 hash-key addr\n")
    };
    let nginx = |line: &str| {
        format!(
            "stream {{ upstream u {{ {line}; server 10.0.0.1:1883; }} server {{ listen 1883; proxy_pass u; }} }}"
        )
    };
    let by_name = "ssl_preread on; proxy_pass $p; } map $ssl_preread_server_name $p { a.example 10.0.0.2:8883; default u; }";
    let bounded = "balance source\n hash-type consistent\n hash-balance-factor 150";
    for (text, affinity, is_strict) in [
        (haproxy("stick on ID"), Some("client-id"), true),
        (haproxy("stick on src"), Some("source"), true),
        (haproxy("balance hash ID"), Some("client-id"), true),
        (haproxy("balance source"), Some("source"), true),
        (haproxy(bounded), Some("source"), false),
        (haproxy(&bounded.replace("150", "0")), Some("source"), true),
        (haproxy(&bounded.replace("consistent", "map-based")), Some("source"), true),
        (haproxy(&format!("{bounded}\n stick on ID")), Some("client-id"), true),
        (haproxy("stick on dst"), None, false),
        (nginx("hash $remote_addr consistent"), Some("source"), true),
        (nginx("ip_hash"), Some("source"), true),
        (nginx("hash $mqtt_preread_username"), Some("username"), true),
        // No CONNECT is read on a port with TLS passthrough.
        (nginx("hash $mqtt_preread_clientid").replace("proxy_pass u; }", by_name), None, false),
    ] {
        let result = convert(&text);
        assert_eq!(value(&result, "affinity").as_deref(), affinity, "{}", result.text);
        assert_eq!(result.text.contains("\naffinity_strict = true"), is_strict, "{}", result.text);
        assert_eq!(result.text.contains("switch"), affinity.is_some(), "{}", result.text);
        assert!(result.closed.is_empty(), "{}", result.text);
    }
}

#[test]
fn certificates_are_found_in_their_stores() {
    let stores = "global\n crt-base /c\n key-base /k\n dns-accept-family ipv4\n ssl-default-bind-ciphers ECDHE+AESGCM\ncrt-store web\n crt-base /web\n load crt a.crt key a.key alias a\n \
        load crt b.pem\ncrt-store\n load crt c.crt key c.key\n";
    for (lines, cert, key) in [
        ("ssl crt @web/a", "/web/a.crt", "/k/a.key"),
        ("ssl crt @web/b.pem", "/web/b.pem", "/web/b.pem"),
        ("ssl crt c.crt", "/c/c.crt", "/k/c.key"),
        ("ssl crt @/c.crt", "/c/c.crt", "/k/c.key"),
        ("ssl crt-list list", "/web/a.crt", "/k/a.key"),
        ("ssl\n bind :1883\n ssl-f-use crt @web/a", "/web/a.crt", "/k/a.key"),
        ("ssl curves X25519\n ssl-f-use crt d.crt key d.key curves X25519", "/c/d.crt", "/k/d.key"),
        ("\n default-server ssl verify none crt @web/a", "/web/a.crt", "/k/a.key"),
    ] {
        let text = format!("{stores}listen m\n bind :1884 {lines}\n server a 10.0.0.1:1883\n");
        let result =
            import(&["f".to_owned()], &Folder(&[("f", &text), ("list", "@web/a")])).unwrap();
        assert_eq!(result.todos, 0, "{}", result.text);
        assert_eq!(["cert", "key"].map(|name| value(&result, name).unwrap()), [cert, key]);
    }
}

#[test]
fn tls13_is_on_without_ssl_protocols_if_the_release_of_nginx_is_known_to_have_it() {
    for (version, line, has_tls13, todos) in [
        ("", "", false, 1),
        ("1.23.3", "", false, 0),
        ("1.23.4", "", true, 0),
        ("1.28.0-1", "", true, 0),
        ("1.28.0", "ssl_protocols TLSv1.2;", false, 0),
        ("", "proxy_protocol v2;", true, 0),
    ] {
        let text = format!(
            "stream {{ server {{ listen 8883 ssl; ssl_certificate a; ssl_certificate_key a; ssl_ciphers ECDHE+AESGCM:ECDHE+CHACHA20; proxy_pass 10.0.0.1:1883; {line} }} }}"
        );
        let files = [("f", &*text), ("$NGINX_VERSION", version)];
        let result = import(&["f".to_owned()], &Folder(&files)).unwrap();
        assert_eq!(value(&result, "ciphers").is_none(), has_tls13, "{}", result.text);
        assert_eq!(result.todos, todos, "{}", result.text);
    }
}

#[test]
fn a_stapled_response_beside_a_certificate_gets_a_todo() {
    for (bind, todos) in [("ssl crt a.pem", 0), ("ssl crt stapled.pem", 1)] {
        let bind = format!("{bind} ciphers ECDHE+AESGCM");
        assert_eq!(convert(&haproxy_websocket(&bind, "")).todos, todos, "{bind}");
    }
}

#[test]
fn names_are_looked_up_as_often_as_before() {
    let haproxy = |lines: &str, host: &str| {
        format!("resolvers r\n {lines}\nlisten m\n bind :1883\n server a {host}:1883 resolvers r\n")
    };
    let nginx = |words: &str| {
        format!(
            "stream {{ resolver 10.0.0.53 {words}; server {{ listen 1883; set $b b:1883; proxy_pass $b; }} }}"
        )
    };
    for (text, ceiling, floor) in [
        (haproxy("nameserver n 10.0.0.53:53\n hold valid 10s", "a"), Some("1s"), None),
        (haproxy("parse-resolv-conf\n timeout resolve 5s", "a"), Some("5s"), None),
        (haproxy("parse-resolv-conf\n timeout resolve 10ms", "a"), Some("100ms"), Some("100ms")),
        (haproxy("parse-resolv-conf\n timeout resolve 5m", "a"), None, None),
        (haproxy("parse-resolv-conf", "10.0.0.1"), None, None),
        (nginx("valid=2s ipv6=off"), Some("2s"), None),
        (nginx(""), None, None),
    ] {
        let result = convert(&text);
        let found = ["ttl_ceiling", "ttl_floor"].map(|key| value(&result, key));
        assert_eq!(found.each_ref().map(Option::as_deref), [ceiling, floor], "{}", result.text);
    }
}

#[test]
fn a_line_that_one_port_needs_is_not_called_unneeded() {
    let result = convert(&nginx_websocket(
        "listen 443 ssl;\n ssl_certificate a;\n ssl_certificate_key a;\n ssl_session_cache off;",
    ));
    let (_, left_out) = result.text.split_once("# Left out").unwrap();
    assert!(left_out.contains("ssl_session_cache"), "{left_out}");
    assert!(!left_out.contains("ssl_certificate"), "{left_out}");
}

#[test]
fn input_that_would_fill_the_memory_is_refused() {
    let doubling = |times| format!("global\n setenv A 1\n{}", " setenv A \"$A$A\"\n".repeat(times));
    let mut embedded = "data:\n".to_owned() + &"\n".repeat(1_000_000);
    for number in 0..100 {
        writeln!(embedded, "  f{number}: \"global\\n daemon\"").unwrap();
    }
    for (text, expected) in [
        (doubling(40), "f:22: a line of more than 1 MiB"),
        (doubling(19) + &" log \"$A\"\n".repeat(200), "f: more than 64 MiB"),
        (
            "global\n".to_owned() + &"a b c d e f g h\n".repeat(250_000),
            "f: more than 2000000 words",
        ),
        ("a b c d e f g h;".repeat(250_001), "f: more than 2000000 words"),
        ("listen a\n".to_owned() + &" bind :1-64\n".repeat(4000), "f: more than 2000000 words and"),
        ("server { listen 1-64; }".repeat(400), "f: more than 20000 ports"),
        ("a:\n".to_owned() + &"- ".repeat(1_000_000), "f:2: not YAML: too many"),
        (embedded, "f: more than 64 MiB"),
    ] {
        let error = import(&["f".to_owned()], &Folder(&[("f", &text)])).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn rules_that_would_copy_gigabytes_of_addresses_are_refused() {
    let hosts = || (0..10_000).map(|host| format!("10.{}.{}.1", host / 256, host % 256));
    let list = hosts().collect::<Vec<_>>().join("\n");
    let each = |line: &str| hosts().map(|host| line.replace("HOST", &host)).collect::<String>();
    let section = |binds: &str, lines: &str| {
        format!(
            "listen a\n{binds}{lines} server s 192.0.2.1:1883\nbackend b\n server s 192.0.2.2:1883\n"
        )
    };
    let one_port = |lines: &str| section(" bind :1883\n", lines);
    let accept = " tcp-request connection accept if { src HOST }\n";
    let ranges = "f: the rules of one section test more than 5000000 address ranges";
    let words = "f: more than 2000000 words and lines for all ports";
    let ports = || (0..10).map(|range| (1000 + 100 * range, 1049 + 100 * range));
    let binds: Vec<_> = ports().map(|(first, last)| format!(" bind :{first}-{last}\n")).collect();
    let listens: Vec<_> = ports().map(|(first, last)| format!("listen {first}-{last};")).collect();
    for (text, expected) in [
        (one_port(&each(&format!("{accept} tcp-request connection track-sc0 src\n"))), ranges),
        (one_port(&each(" tcp-request connection reject if { src -f list }\n")), ranges),
        (one_port(&each(" use_backend b if { src -f list }\n")), ranges),
        (one_port(&(each(" acl many src -f list\n") + " use_backend b if many\n")), ranges),
        (
            section(&binds.concat(), " use_backend b if { src -f list }\n default_backend a\n"),
            words,
        ),
        (
            format!(
                "stream {{ geo $to {{ default a; {} }} upstream a {{ server 192.0.2.1:1883; }}
                 upstream b {{ server 192.0.2.2:1883; }} server {{ {} proxy_pass $to; }} }}",
                each("HOST b;\n"),
                listens.concat()
            ),
            words,
        ),
    ] {
        let files = Folder(&[("f", &text), ("list", &list)]);
        let error = import(&["f".to_owned()], &files).map(drop).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

fn nginx_root(url: &str, line: &str) -> String {
    format!(
        "http {{ server {{ listen 80; proxy_set_header Upgrade $http_upgrade; {line}\n location / {{ proxy_pass {url}; }} }} }}"
    )
}

fn haproxy_root(port: u16, front: &str, back: &str) -> String {
    format!(
        "defaults\n mode http\nfrontend web\n bind :80\n {front}\n default_backend ws\nbackend ws\n {back}\n server a 10.0.0.1:{port}\n"
    )
}

#[test]
fn any_path_is_accepted_only_where_the_original_forwards_all() {
    let deny = "http-request deny if { path_beg /internal }";
    for (text, path) in [
        (nginx_root("http://10.0.0.1:9001", ""), "*"),
        (nginx_root("http://10.0.0.1:9001/", ""), "*"),
        (nginx_root("http://10.0.0.1:9001/tenant/", ""), "/mqtt"),
        (nginx_root("http://10.0.0.1:9001", "location /internal { deny all; }"), "/mqtt"),
        (haproxy_root(9001, "", ""), "*"),
        (haproxy_root(9001, "use_backend ws if { path_beg / }", ""), "*"),
        (haproxy_root(9001, deny, ""), "/mqtt"),
        (haproxy_root(9001, "", deny), "/mqtt"),
    ] {
        let result = convert(&text);
        assert_eq!(value(&result, "path").as_deref(), Some(path), "{}", result.text);
        assert_eq!(result.text.contains("\n# TODO "), path != "*", "{}", result.text);
    }
}

#[test]
fn the_subprotocol_shows_mqtt_on_an_unusual_port() {
    for (name, is_mqtt) in [("mqtt", true), ("wamp", false)] {
        let header = format!("Sec-WebSocket-Protocol {name}");
        let other_port = "listen plain\n mode tcp\n bind :1883\n server a 10.0.0.1:1883\n";
        let stream = "\nstream { server { listen 1883; proxy_pass 10.0.0.1:1883; } }";
        for text in [
            nginx_root("http://10.0.0.1:7000", &format!("proxy_set_header {header};")) + stream,
            haproxy_root(7000, "", &format!("http-request set-header {header}")) + other_port,
        ] {
            let result = convert(&text);
            assert_eq!(result.text.contains("\nprotocol = \"mqtt-ws"), is_mqtt, "{}", result.text);
        }
    }
}

#[test]
fn bytes_are_only_forwarded_between_ports_that_suggest_different_protocols() {
    for (front, back, protocol) in [
        (8883, 1883, Some("tcp")),
        (443, 1883, Some("tcp")),
        (1883, 8883, Some("tcp")),
        (1884, 1883, None),
        (8883, 8883, None),
    ] {
        for text in [
            format!("listen l\n bind :{front}\n server a 10.0.0.1:{back}\n"),
            format!("stream {{ server {{ listen {front}; proxy_pass 10.0.0.1:{back}; }} }}"),
        ] {
            assert_eq!(value(&convert(&text), "protocol").as_deref(), protocol, "{text}");
        }
    }
    let terminated = convert("listen l\n bind :8883 ssl crt a.pem\n server a 10.0.0.1:1883\n");
    assert_eq!(value(&terminated, "protocol"), None);
    let awaits_hello = convert(
        "listen l\n bind :8883\n tcp-request inspect-delay 5s\n tcp-request content accept if { req.ssl_hello_type 1 }\n server a 10.0.0.1:1883\n",
    );
    assert_eq!(value(&awaits_hello, "tls").as_deref(), Some("passthrough"));
}

#[test]
fn servers_in_turn_become_least_connections() {
    for method in ["roundrobin", "static-rr"] {
        let result = convert(&format!(
            "listen m\n bind :1883\n balance {method}\n server a 10.0.0.1:1883\n server b 10.0.0.2:1883\n"
        ));
        assert_eq!((value(&result, "policy"), result.todos), (None, 0), "{}", result.text);
        assert!(result.text.contains(&format!("# f:3: {method}: ")), "{}", result.text);
    }
}

#[test]
fn a_variable_in_an_acl_is_expanded_only_in_double_quotes() {
    for (word, pattern) in [("$SET", "$SET*"), ("\"$SET\"", "10.0.0.1*")] {
        let text = format!(
            "listen m\n bind :1883\n tcp-request inspect-delay 5s\n tcp-request content reject if \
             {{ req.payload(0,0),mqtt_field_value(connect,client_identifier) -m beg {word} }}\n \
             server a $SET:1883\n"
        );
        let files = Folder(&[("f", &text), ("$SET", "10.0.0.1")]);
        let result = import(&["f".to_owned()], &files).unwrap().text;
        assert!(result.contains(&format!("client_ids = [\"{pattern}\"]")), "{result}");
        assert!(result.contains("endpoints = [\"10.0.0.1:1883\"]"), "{result}");
    }
}

#[test]
fn each_spelling_of_a_socket_for_both_families_has_the_same_result() {
    let nginx =
        "stream { server { listen ANY:1883 ipv6only=off; deny ::/0; proxy_pass 10.0.0.1:1883; } }";
    let haproxy = "listen m\n bind ANY:1883\n server a 10.0.0.1:1883\n";
    for (source, any) in [(nginx, "[::0]"), (haproxy, "[0::0]"), (haproxy, "ipv6@")] {
        let usual = convert(&source.replace("ANY", "[::]"));
        let other = convert(&source.replace("ANY", any));
        assert_eq!((other.text.replace(any, "[::]"), other.lists), (usual.text, usual.lists));
    }
}

#[test]
fn a_changed_method_is_explained_for_one_name_of_several_brokers() {
    let text = "listen m\n bind :1883\n balance roundrobin\n server-template e 3 emqx.test:1883\n";
    let result = convert(text).text;
    assert!(result.contains("roundrobin: HAProxy takes the servers in turn"), "{result}");
}

#[test]
fn a_name_that_only_a_container_may_know_gets_a_todo() {
    let by = |server| format!("a:1883 resolvers r\nresolvers r\n nameserver n {server}:53");
    for (server, todos) in [
        ("node1:1883", 1),
        ("Node1.:1883", 1),
        ("host.docker.internal:1883", 1),
        ("emqx.mqtt.svc.cluster.local:1883", 1),
        ("tasks.emqx:1883", 1),
        ("site-emqx-1.site_default:1883", 1),
        ("emqx-1.emqx-headless:1883", 1),
        ("emqx.default:1883", 1),
        ("tasks.example.xn--p1ai:1883", 0),
        (&by("127.0.0.11"), 1),
        (&by("10.0.0.53"), 0),
        ("emqx1-cluster.emqx.io:1883", 0),
        ("[2001:db8::1]:1883", 0),
        // Whether these two work depends on the host.
        ("listed:1883", 0),
        ("localhost:1883", 0),
    ] {
        let text = format!("listen m\n bind :1883\n server a {server}\n");
        let folder = Folder(&[("f", &text), ("/etc/hosts", "10.0.0.1 listed\n")]);
        let mut tables = ImportedTables::read(&["f".to_owned()], &folder).unwrap();
        tables.report_container_names();
        assert_eq!(tables.output().todos, todos, "{server}");
    }
}

#[test]
fn a_listener_that_ends_tls_is_mqtt_if_another_one_of_its_brokers_is() {
    let haproxy = |first: &str, second: &str, port: u16| {
        format!(
            "defaults\n timeout client 1m\nfrontend a\n bind :{first}\n default_backend one\n\
             frontend b\n bind :{second}\n default_backend one\nbackend one\n server s 10.0.0.1:{port}\n"
        )
    };
    let nginx = "stream { ssl_protocols TLSv1.3; upstream one { server 10.0.0.1:1884; }
        server { listen 443 ssl; ssl_certificate a.pem; ssl_certificate_key a.pem; proxy_pass one; }
        server { listen 1883; proxy_pass one; } }";
    let tls = "8884 ssl crt a.pem";
    for (text, unread) in [
        (haproxy("1883", tls, 1884), 0),
        (haproxy(tls, "1883", 1884), 0),
        (nginx.to_owned(), 0),
        // Without TLS here, its clients may speak TLS with the brokers.
        (haproxy("1883", "8884", 1884), 1),
        (haproxy("1885", tls, 1884), 2),
        (haproxy("1883", tls, 1884).replace("10.0.0.1:1884", "10.0.0.1"), 1),
    ] {
        let result =
            import(&["f".to_owned()], &Folder(&[("f", &text), ("a.pem", "")])).unwrap().text;
        assert_eq!(result.matches("\nprotocol = \"tcp\"").count(), unread, "{text}\n{result}");
        assert!(unread > 0 || !result.contains("\nidle_timeout"), "{result}");
    }
}
