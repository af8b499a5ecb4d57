//! Address lists of HAProxy: what happens when they change, and how often they are read.

#![expect(clippy::unwrap_used, reason = "the helpers of a test")]

use std::cell::Cell;
use std::io;
use tidegate_import::{FileAccess, ImportOutput, import};

/// A source with the lists `office`, `feed` and `empty`.
struct Source {
    text: String,
    list_reads: Cell<usize>,
}

impl Source {
    /// A frontend with more lines, which "; " separates, and the backends `a` and `b`.
    fn new(lines: &str) -> Self {
        let lines = lines.replace("; ", "\n ").replace("connection", "tcp-request connection");
        let text = format!(
            "frontend m\n bind :1883\n stick-table type ip size 1k store conn_cur\n {lines}\n\
             backend a\n server s 192.0.2.1:1883\nbackend b\n server s 192.0.2.2:1883\n"
        );
        Self { text, list_reads: Cell::new(0) }
    }

    /// The result, with each comment on one line.
    fn import(&self) -> ImportOutput {
        let result = import(&["f".to_owned()], self).unwrap();
        ImportOutput { text: result.text.replace("\n#   ", " "), ..result }
    }
}

impl FileAccess for Source {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn read(&self, path: &str) -> io::Result<String> {
        let list = match path {
            "f" => return Ok(self.text.clone()),
            "office" => "10.1.0.0/16\n",
            "feed" => "10.7.0.0/16\n",
            "empty" => "",
            "typo" => "10.0.0.7/0\n",
            _ => return Err(io::ErrorKind::NotFound.into()),
        };
        self.list_reads.set(self.list_reads.get() + 1);
        Ok(list.to_owned())
    }

    fn exists(&self, _: &str) -> bool {
        false
    }

    fn list(&self, _: &str) -> Option<Vec<String>> {
        None
    }
}

#[test]
fn a_rule_that_would_matter_after_a_change_of_a_list_gets_a_todo() {
    let feed = "connection reject if { src -f feed }";
    let office = "connection reject unless { src -f office }";
    for (lines, changing) in [
        (format!("{feed}; {office}"), None),
        (format!("connection accept if {{ src -f office }}; {feed}"), Some("feed")),
        (format!("connection reject if {{ src 10.7.0.9 }}; {feed}"), Some("feed")),
        // An accepting rule skips only the rules of its own stage.
        (format!("tcp-request session accept if {{ src 10.1.0.9 }}; {feed}"), None),
        (format!("{office}; use_backend b if {{ src -f office }}"), Some("office")),
        (
            format!(
                "{office}; connection accept if {{ src 10.1.0.0/16 }}; connection reject if {{ novel }}"
            ),
            Some("office"),
        ),
    ] {
        let result = Source::new(&format!("{lines}; default_backend a")).import();
        let todos: Vec<_> = result.text.lines().filter(|line| line.starts_with("# TODO")).collect();
        assert_eq!(todos.len(), usize::from(changing.is_some()), "{lines}\n{}", result.text);
        assert!(changing.is_none_or(|file| todos[0].contains(&format!("change of {file} can"))));
    }
}

#[test]
fn a_list_of_a_route_or_a_limit_is_named_as_copied() {
    for lines in [
        "use_backend b if { src -f office }",
        "connection track-sc0 src unless { src -f office }; connection reject if { sc0_conn_cur gt 5 }",
        "connection track-sc0 src; connection reject if { sc0_conn_cur gt 5 } !{ src -f office }",
    ] {
        let text = Source::new(&format!("{lines}; default_backend a")).import().text;
        assert!(text.contains("office: its addresses are copied"), "{text}");
    }
}

#[test]
fn routes_by_address_without_a_default_are_an_allowlist() {
    let one = Source::new("use_backend a if { src -f office }").import();
    assert_eq!((one.todos, one.closed.len()), (0, 0), "{}", one.text);
    assert!(one.text.contains("\nonly_file = \"office\"") && !one.text.contains("rules ="));

    let two = Source::new("use_backend a if { src 10.1.0.1 }; use_backend b if { src 10.2.0.1 }");
    let two = two.import();
    let routes = "\npool = \"b\"\nrules = [{ address = \"10.1.0.1\", pool = \"a\" }]\n";
    assert!(two.text.contains(routes), "{}", two.text);
    assert_eq!(two.lists[0].name, "m.only.cidr");
    assert_eq!(two.lists[0].text, "10.1.0.1\n10.2.0.1\n");

    let by_more = Source::new("use_backend a if { src 10.1.0.1 } { rand(100) lt 50 }").import();
    assert_eq!(by_more.closed.len(), 1, "{}", by_more.text);
}

#[test]
fn a_list_is_read_once_and_applies_to_each_port_that_its_rule_has() {
    let source = Source::new(
        "bind :2000-2019; connection reject unless { src -f office }; \
         connection reject if { src -f feed } { dst_port 2005 }; default_backend a",
    );
    let text = source.import().text;
    assert_eq!(source.list_reads.get(), 2);
    assert_eq!(text.matches("\nonly_file = \"office\"").count(), 21, "{text}");
    assert_eq!(text.matches("\ndeny_file = \"feed\"").count(), 1, "{text}");
}

#[test]
fn an_exception_for_an_empty_list_counts_like_one_for_a_list_with_entries() {
    let admin = "{ req.payload(0,0),mqtt_field_value(connect,client_identifier) -m beg admin }";
    for lines in [
        format!("tcp-request content accept if LIST; tcp-request content reject if {admin}"),
        format!("tcp-request content reject if {admin} !LIST"),
        "use_backend b if { nbsrv(a) eq 0 } !LIST".to_owned(),
    ] {
        for list in ["office", "empty"] {
            let lines = lines.replace("LIST", &format!("{{ src -f {list} }}"));
            let source = format!("tcp-request inspect-delay 5s; {lines}; default_backend a");
            let result = Source::new(&source).import();
            assert_eq!(result.closed.len(), 1, "{lines}\n{}", result.text);
        }
    }
}

#[test]
fn a_list_that_tidegate_would_refuse_is_copied() {
    let result = Source::new("connection reject if { src -f typo }; default_backend a").import();
    assert!(result.text.contains("deny_file = \"m.deny.cidr\""), "{}", result.text);
}
