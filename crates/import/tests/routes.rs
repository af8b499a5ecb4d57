//! Routes of HAProxy that serve more clients than one listener can.

#![expect(clippy::unwrap_used, reason = "the helpers of a test")]

use std::io;
use tidegate_import::{FileAccess, ImportOutput, import};

/// The text of the only file.
struct Source<'a>(&'a str);

impl FileAccess for Source<'_> {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn read(&self, path: &str) -> io::Result<String> {
        if path == "f" { Ok(self.0.to_owned()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn exists(&self, _: &str) -> bool {
        false
    }

    fn list(&self, _: &str) -> Option<Vec<String>> {
        None
    }
}

fn convert(text: &str) -> ImportOutput {
    import(&["f".to_owned()], &Source(text)).unwrap()
}

#[test]
fn a_route_by_protocol_gets_a_todo_if_another_protocol_has_a_backend() {
    let (mqtt, tls) = ("{ req.payload(0,0),mqtt_is_valid }", "{ req.ssl_hello_type 1 }");
    let lan = "{ src 10.0.0.0/8 }";
    for (routes, has_todo) in [
        (format!("a if {mqtt}"), false),
        (format!("a if {lan} {mqtt}\n use_backend a if {{ src 11.0.0.1 }} {mqtt}"), false),
        (format!("a if {lan} {mqtt}\n use_backend b if {{ src 11.0.0.1 }} {tls}"), true),
        (format!("a if {lan} {mqtt}\n default_backend b"), true),
        (format!("b if {tls}\n use_backend a if {mqtt}"), true),
        (format!("b if {tls}\n use_backend a"), true),
        (format!("a if {mqtt}\n use_backend b"), true),
        (format!("a if {mqtt}\n use_backend a if {tls}"), true),
        (format!("a if {tls}\n use_backend a if {mqtt}"), true),
    ] {
        let text = format!(
            "frontend m\n bind :1883\n tcp-request inspect-delay 2s\n \
             tcp-request content accept if {{ req.len gt 0 }}\n use_backend {routes}\n\
             backend a\n server s 10.0.0.1:1883\nbackend b\n server s 10.0.0.1:8883\n"
        );
        let result = convert(&text).text;
        assert_eq!(result.contains("chooses by protocol"), has_todo, "{routes}\n{result}");
    }
}

#[test]
fn an_exception_from_the_route_by_path_gets_a_todo() {
    for (routes, todos) in [
        ("{ path /mqtt }", 0),
        ("{ path /mqtt } { src 10.0.0.9 }", 0),
        ("{ path_beg / } { hdr(upgrade) -i websocket }\n default_backend b", 0),
        ("{ path /mqtt } || { src 10.0.0.9 }", 1),
        ("{ path /mqtt } || { hdr(upgrade) -i websocket }", 1),
        ("{ path /mqtt }\n use_backend b if { src 10.0.0.9 }", 1),
        ("{ path /mqtt }\n default_backend b", 1),
    ] {
        let text = format!(
            "defaults\n mode http\nfrontend m\n bind :8083\n use_backend b if {routes}\n\
             backend b\n server a 10.0.0.1:8083\n"
        );
        let result = convert(&text);
        assert_eq!((result.todos, result.closed.len()), (todos, 0), "{routes}\n{}", result.text);
    }
}
