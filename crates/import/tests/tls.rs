//! A source whose TLS devices may notice the move gets a TODO, and no other one does.

#![expect(clippy::unwrap_used, reason = "the helpers of a test")]

use std::io;
use tidegate_import::{FileAccess, ImportOutput, import};

/// The first two are for mqtt.example.
const ECDSA: &str = include_str!("../../../tests/fixtures/tls/server.crt");
const RSA: &str = include_str!("../../../tests/fixtures/tls/rsa2048.crt");
const OTHER_NAME: &str = include_str!("../../../tests/fixtures/tls/other.crt");

const CERTIFICATES: [(&str, &str); 10] = [
    ("ecdsa.pem", ECDSA),
    ("rsa.pem", RSA),
    ("other.pem", OTHER_NAME),
    ("list.txt", "rsa.pem\necdsa.pem\n"),
    ("ordered.txt", "ecdsa.pem [acme le domains a.example,b.example]\n"),
    ("both/site.pem.ecdsa", ECDSA),
    ("both/site.pem.rsa", RSA),
    ("sites/a.pem", RSA),
    ("sites/a.pem.issuer", ECDSA),
    ("sites/b.pem", OTHER_NAME),
];

/// The text of the file `f`, beside the certificates.
struct Source<'a>(&'a str);

impl FileAccess for Source<'_> {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn read(&self, path: &str) -> io::Result<String> {
        let file = CERTIFICATES.into_iter().chain([("f", self.0)]).find(|(name, _)| *name == path);
        file.map(|(_, text)| text.to_owned()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn exists(&self, path: &str) -> bool {
        self.read(path).is_ok()
    }

    fn list(&self, folder: &str) -> Option<Vec<String>> {
        let paths = CERTIFICATES.iter().map(|(path, _)| (*path).to_owned());
        let inside: Vec<_> = paths.filter(|path| path.starts_with(&format!("{folder}/"))).collect();
        (!inside.is_empty()).then_some(inside)
    }
}

fn convert(text: &str) -> ImportOutput {
    import(&["f".to_owned()], &Source(text)).unwrap()
}

/// Two ports with the same parameters.
fn haproxy(global: &str, bind: &str) -> ImportOutput {
    let ports = format!(" bind :8883 ssl {bind}\n bind :8885 ssl {bind}\n");
    convert(&format!("global\n {global}\nlisten mqtt\n{ports} server a 10.0.0.1:1883\n"))
}

fn nginx(stream: &str, servers: &[&str]) -> ImportOutput {
    let servers =
        servers.iter().map(|own| format!("server {{ {own} proxy_pass 10.0.0.1:1883; }}\n"));
    convert(&format!("stream {{\n{stream}\n{}}}\n", servers.collect::<Vec<_>>().concat()))
}

fn pair(file: &str) -> String {
    format!("ssl_certificate {file}; ssl_certificate_key {file};")
}

#[track_caller]
fn assert_todos(result: &ImportOutput, word: &str, expected: usize) {
    let unwrapped = result.text.replace("\n#   ", " ");
    let found = (result.todos, unwrapped.matches(word).count(), result.closed.len());
    assert_eq!(found, (expected, expected, 0), "{}", result.text);
}

#[test]
fn haproxy_with_cbc_or_rsa_key_exchange_gets_one_todo() {
    let modern = "ssl-default-bind-ciphers ECDHE+AESGCM";
    for (global, bind, expected) in [
        ("", "", 1),
        ("", "ciphersuites TLS_AES_128_GCM_SHA256", 1),
        ("", "ciphers AESGCM", 1),
        ("ssl-default-bind-ciphers ECDH+AES", "", 1),
        (modern, "ciphers HIGH:AES128-SHA:AES256-SHA", 1),
        (modern, "ciphersuites TLS_AES_128_GCM_SHA256:TLS_AES_128_CCM_8_SHA256", 1),
        (modern, "", 0),
        ("ssl-default-bind-ciphers HIGH", "ciphers HIGH:!CBC:!kRSA", 0),
        ("", "ssl-min-ver TLSv1.3", 0),
        ("ssl-default-bind-options force-tlsv13", "ciphers AES128-SHA", 0),
    ] {
        assert_todos(&haproxy(global, &format!("crt ecdsa.pem {bind}")), "legacy_pool", expected);
    }
}

#[test]
fn nginx_with_cbc_or_rsa_key_exchange_gets_one_todo() {
    for (stream, own, expected) in [
        ("", "", 1),
        ("ssl_ciphers HIGH:!aNULL:!MD5;", "", 1),
        ("ssl_ciphers EECDH+AESGCM;", "ssl_ciphers EECDH+AES;", 1),
        ("ssl_ciphers EECDH+AESGCM:EDH+AESGCM;", "", 0),
        ("", "ssl_protocols TLSv1.3;", 0),
    ] {
        let stream = format!("ssl_protocols TLSv1.2 TLSv1.3; {} {stream}", pair("ecdsa.pem"));
        let servers = [format!("listen 8883 ssl; {own}"), format!("listen 8885 ssl; {own}")];
        assert_todos(&nginx(&stream, &[&servers[0], &servers[1]]), "legacy_pool", expected);
    }
}

#[test]
fn a_cipher_list_with_an_unknown_effect_gets_the_todo_too() {
    let result = haproxy("", "crt ecdsa.pem ciphers PROFILE=SYSTEM");
    let found = (result.text.matches("legacy_pool").count(), result.closed.len());
    assert_eq!(found, (1, 2), "{}", result.text);
}

#[test]
fn several_certificates_for_the_same_clients_get_one_todo() {
    for (bind, expected) in [
        ("crt rsa.pem crt ecdsa.pem", 1),
        ("crt-list list.txt", 1),
        ("crt both", 1),
        ("crt ecdsa.pem crt sites", 1),
        ("crt rsa.pem crt other.pem", 0),
        ("crt rsa.pem crt sites", 0),
    ] {
        let result = haproxy("ssl-default-bind-options force-tlsv13", bind);
        assert_todos(&result, "of RSA and ECDSA", expected);
    }
}

#[test]
fn a_certificate_that_haproxy_orders_gets_a_todo_that_names_the_table() {
    let global = "global\n ssl-default-bind-options force-tlsv13\n acme.scheduler auto\n";
    let section = "acme le\n directory https://ca.example/dir\n challenge http-01\n keytype RSA\n";
    let store = "crt-store\n load crt ecdsa.pem acme le domains \"a.example,b.example\"\n";
    for (sections, bind) in [
        (section.to_owned(), "crt ecdsa.pem"),
        (store.to_owned(), "crt ecdsa.pem"),
        (format!("{section}{store}"), "crt ecdsa.pem"),
        (String::new(), "crt-list ordered.txt"),
        (String::new(), "\n ssl-f-use crt ecdsa.pem acme le domains a.example"),
    ] {
        let proxy = format!("listen mqtt\n bind :8883 ssl {bind}\n server a 10.0.0.1:1883\n");
        assert_todos(&convert(&format!("{global}{sections}{proxy}")), "[acme]", 1);
    }
}

#[test]
fn nginx_chooses_by_cipher_suite_within_a_server_and_by_name_among_servers() {
    let server = |files: &[&str]| {
        format!("listen 8883 ssl; {}", files.iter().map(|file| pair(file)).collect::<String>())
    };
    let stream = "ssl_protocols TLSv1.3;";
    assert_todos(&nginx(stream, &[&server(&["rsa.pem", "other.pem"])]), "trust or pin", 1);
    let rsa = server(&["rsa.pem"]);
    assert_todos(&nginx(stream, &[&rsa, &server(&["ecdsa.pem"])]), "trust or pin", 1);
    assert_todos(&nginx(stream, &[&rsa, &server(&["other.pem"])]), "trust or pin", 0);
}

#[test]
fn clients_without_a_server_name_keep_their_certificate_or_get_a_todo() {
    let first = format!("listen 8883 ssl; {}", pair("rsa.pem"));
    let default = format!("listen 8883 ssl default_server; {}", pair("other.pem"));
    let text = nginx("ssl_protocols TLSv1.3;", &[&first, &default]).text;
    assert!(text.find("\"other.pem\"").unwrap() < text.find("\"rsa.pem\"").unwrap(), "{text}");

    let result = haproxy("ssl-default-bind-options force-tlsv13", "crt sites crt rsa.pem");
    assert_todos(&result, "without a known server name", 2);
}
