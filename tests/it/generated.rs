//! Files generated from declarations in the program. The configuration keys give the reference, its
//! JSON Schema and the manual's page; the close reasons and the causes of problems give their
//! tables in the manual, and `--help` the list of commands.
//!
//! `UPDATE=1 cargo test --test it generated` writes them.

use crate::running::BINARY;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Command;
use tidegate::config::{Declaration, KeyDefault, ValueForm, declarations};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::problems::ProblemCause;

/// Tables in the order of the reference.
const TABLES: [&str; 14] = [
    "instance",
    "admin",
    "log",
    "limits",
    "drain",
    "goodbye",
    "dns",
    "tls",
    "acme",
    "cluster",
    "name_server",
    "bans",
    "listeners",
    "pools",
];

/// The tables that the manual's page puts before the others, because nearly every file has them.
const FIRST_TABLES: [&str; 4] = ["listeners", "pools", "cluster", "admin"];

/// The usual keys and tables of a table. They come first, in this order, and its keys for tuning
/// follow by the alphabet. A table that is not listed has only usual keys, in the order in which
/// they are read.
const USUAL: [(&str, &str); 19] = [
    ("instance", "name handover state_dir zone watch_files"),
    ("limits", "max_connections memory"),
    ("dns", "servers ttl_ceiling"),
    ("goodbye", "hold except"),
    ("cluster", "seeds keys_file bind advertise id"),
    ("name_server", "zone addresses name_servers bind ttl records"),
    ("bans", "refused_logins bad_connects tls_failures flaps limits_broken window lasts shadow"),
    (
        "listeners",
        "bind name protocol pool rules routes max_connections max_connections_per_address allow_file deny_file only_file ping_interval tls ws \
         accept_proxy trust_forwarded source mqtt",
    ),
    (
        "listeners.tls",
        "acme cert key client_ca client_auth crl on_revoked cert_dir certificates min_version alpn legacy_pool legacy_brokers_enforce",
    ),
    ("listeners.rules", "pool client_id username cn sni address percent"),
    ("listeners.tls.certificates", "cert key client_ca"),
    ("listeners.ws", "path origins health_path"),
    ("listeners.mqtt.deny", "versions client_ids empty_client_id will keep_alive_max keep_alive"),
    (
        "listeners.source",
        "connects_per_second concurrent client_id_connects_per_second username_connects_per_second username_concurrent shadow",
    ),
    (
        "pools",
        "discover endpoints proxy_protocol max_connections policy affinity fallback empty_evacuating_after empty_vanished_after transport \
         health tls admission level zones load ws",
    ),
    (
        "pools.health",
        "probe interval timeout fall username password password_file version port path",
    ),
    ("pools.admission", "connects_per_second max_wait mode"),
    ("pools.outlier", "enabled degrade"),
    ("pools.load", "token_file user password_file"),
];

/// Tables and keys that need another setting first, so that the reference shows them commented out,
/// defaults included.
const CONDITIONAL: [&str; 8] = [
    "listeners.tls.on_revoked",
    "listeners.ws",
    "pools.NAME.ws",
    "pools.NAME.health.port",
    "pools.NAME.health.path",
    "pools.NAME.health.fallback_path",
    "pools.NAME.health.expected_status",
    "pools.NAME.health.version",
];

/// The key that the reference shows, among several alternatives of which one is required.
const CHOSEN: &str = "pools.NAME.discover";

const REFERENCE: &str = "\
#:schema ./tidegate.schema.json
# Every configuration key of tidegate with its default. Generated: change the declarations in src/config/resolve.
#
# A setting without \"#\" shows its default: removing the line changes nothing. \"#key = value\" is an example. Only the bind address of a
# listener and the brokers of a pool have to be written; config/minimal.toml has nothing else.
#
# Durations are whole numbers with ms, s, m, h, d: \"250ms\", \"1m30s\". Sizes have B, KiB, MiB, GiB, or no unit for bytes. \"${NAME}\" in a
# string is the environment variable NAME, \"$${\" a plain \"${\". Paths are relative to this file's directory. `tidegate check -c FILE` names
# all errors at once. Editors that read the first line (Even Better TOML, taplo, tombi) complete and explain the keys.
";

const PAGE: &str = "\
# Configuration

Most files need only these keys. A single instance needs the first one, and `discover` or `endpoints`. The [glossary](glossary.md) explains the
words of this page.

| table | key | set it to |
|---|---|---|
";

/// The keys at the top of the page, each with what to write.
const COMMON: [(&str, &str); 12] = [
    ("listeners.bind", "the address and port for clients: `\"0.0.0.0:1883\"`"),
    ("listeners.protocol", "`\"mqtt-ws\"` for [WebSocket](websocket.md)"),
    ("listeners.tls.cert", "the [certificate](certificates.md) file, for TLS termination"),
    ("listeners.tls.key", "the file with its key"),
    ("pools.NAME.discover", "the brokers' name in DNS: `\"dns+a://emqx.internal:1883\"`"),
    ("pools.NAME.endpoints", "their addresses instead: `[\"10.0.0.11:1883\"]`"),
    ("pools.NAME.proxy_protocol", "`\"v2\"` if the [brokers](emqx.md) expect clients' addresses"),
    (
        "pools.NAME.health.probe",
        "`\"http\"` for EMQX, else `\"mqtt\"`, so health checks notice hung brokers",
    ),
    ("cluster.seeds", "some instances of the [tier](tier.md): `[\"10.0.0.5:7946\"]`"),
    ("cluster.keys_file", "a file from `tidegate keygen`, the same on all instances"),
    ("admin.bind", "the host's private address, to reach status page and metrics from other hosts"),
    ("admin.token_file", "the token file that this requires"),
];

const SYNTAX: &str = "
Durations are whole numbers with `ms`, `s`, `m`, `h` or `d`, such as `\"1m30s\"`; sizes have `B`, `KiB`, `MiB` or `GiB`. `\"${NAME}\"` in a string
is an environment variable. Paths are relative to the file's directory. `tidegate check FILE` reports all errors at once, but only one error of syntax.

All keys follow, the usual ones of each table first. This page, [the reference file](../config/tidegate.toml) and [its JSON Schema](../config/tidegate.schema.json) are
generated from the source.
";

/// A key with the keys of its table.
struct Node {
    declaration: Declaration,
    children: Vec<Self>,
    /// Few files need it: see [`USUAL`].
    is_tuning: bool,
}

impl Node {
    fn name(&self) -> &str {
        self.declaration.path.rsplit('.').next().unwrap()
    }

    /// Whether its keys have a header of their own in TOML: it is a table and nothing else, or a
    /// word instead of one.
    fn is_table(&self) -> bool {
        let is_table = |form: &ValueForm| *form == ValueForm::Table;
        !self.children.is_empty()
            && match &self.declaration.form {
                ValueForm::Table => true,
                ValueForm::Either(forms) => forms.iter().any(is_table),
                ValueForm::List(item) | ValueForm::Members(item) => {
                    is_table(item) && ["listeners", "pools"].contains(&self.name())
                }
                _ => false,
            }
    }
}

fn nodes(declared: &[Declaration], parent: &str) -> Vec<Node> {
    let is_child = |declaration: &&Declaration| {
        let path = declaration.path.replace(".NAME", "");
        path.rsplit_once('.').map_or("", |(table, _)| table) == parent
    };
    let children = declared.iter().filter(is_child).map(|declaration| Node {
        declaration: declaration.clone(),
        children: nodes(declared, &declaration.path.replace(".NAME", "")),
        is_tuning: false,
    });
    let mut children: Vec<_> = children.collect();
    let Some((_, usual)) = USUAL.iter().find(|(table, _)| *table == parent) else {
        return children;
    };
    let mut ordered = Vec::new();
    for name in usual.split(' ') {
        let index = children.iter().position(|child| child.name() == name);
        ordered.push(children.remove(index.unwrap_or_else(|| panic!("{parent} has no {name}"))));
    }
    children.sort_by(|one, other| one.name().cmp(other.name()));
    ordered.extend(children.into_iter().map(|child| Node { is_tuning: true, ..child }));
    ordered
}

fn tree() -> Vec<Node> {
    let mut tree = nodes(&declarations(), "");
    tree.sort_by_key(|node| TABLES.iter().position(|table| *table == node.name()));
    assert_eq!(tree.len(), TABLES.len());
    tree
}

/// Wraps text into comment lines.
fn comment(out: &mut String, indent: &str, text: &str) {
    let mut line = String::new();
    for word in text.split_whitespace() {
        if line.len() + word.len() + indent.len() > 117 {
            writeln!(out, "# {indent}{}", line.trim_end()).unwrap();
            line.clear();
        }
        line += word;
        line += " ";
    }
    writeln!(out, "# {indent}{}", line.trim_end()).unwrap();
}

/// The description and allowed values of a key, for the reference.
fn described(declaration: &Declaration) -> String {
    let allowed = declaration.form.allowed();
    let omits_values = allowed.is_empty() || declaration.form == ValueForm::Boolean;
    let required = match declaration.absent {
        KeyDefault::Required(_) => " Required.",
        _ => "",
    };
    if omits_values {
        format!("{}{required}", declaration.text)
    } else {
        format!("{} Values: {allowed}.{required}", declaration.text)
    }
}

fn written(absent: &KeyDefault) -> (&str, bool) {
    match absent {
        KeyDefault::Default(value) => (value, true),
        KeyDefault::Example(value) => (value, false),
        KeyDefault::Required(value) => (value, true),
        KeyDefault::Table(_) => ("{}", false),
    }
}

fn table(out: &mut String, node: &Node, header: &str, is_active: bool) {
    let (keys, tables): (Vec<_>, Vec<_>) = node.children.iter().partition(|node| !node.is_table());
    for key in keys {
        out.push('\n');
        comment(out, "", &described(&key.declaration));
        for child in &key.children {
            comment(out, "  ", &format!("{}: {}", child.name(), described(&child.declaration)));
        }
        let (value, is_shown) = written(&key.declaration.absent);
        let is_conditional = CONDITIONAL.contains(&key.declaration.path.as_str());
        let is_shown = is_shown || key.declaration.path == CHOSEN;
        let mark = if is_active && is_shown && !is_conditional { "" } else { "#" };
        writeln!(out, "{mark}{} = {value}", key.name()).unwrap();
    }
    for part in tables {
        let header = format!("{header}.{}", part.name());
        let is_conditional = CONDITIONAL.contains(&part.declaration.path.as_str());
        let is_on = matches!(part.declaration.absent, KeyDefault::Table(true)) && !is_conditional;
        let is_active = is_active && is_on;
        out.push('\n');
        comment(out, "", part.declaration.text);
        let mark = if is_active { "" } else { "#" };
        writeln!(out, "{mark}[{header}]").unwrap();
        table(out, part, &header, is_active);
    }
}

fn reference() -> String {
    let mut out = REFERENCE.to_owned();
    for node in tree() {
        writeln!(out, "\n# {}", "-".repeat(117)).unwrap();
        comment(&mut out, "", node.declaration.text);
        let (header, shown, is_active) = match node.name() {
            "listeners" => ("listeners", "[[listeners]]".to_owned(), true),
            "pools" => ("pools.emqx", "[pools.emqx]".to_owned(), true),
            name => {
                let is_active = matches!(node.declaration.absent, KeyDefault::Table(true));
                (name, format!("[{name}]"), is_active)
            }
        };
        let mark = if is_active { "" } else { "#" };
        writeln!(out, "{mark}{shown}").unwrap();
        table(&mut out, &node, header, is_active);
    }
    out
}

/// The schema of a form, with `object` for the table in it.
fn schema(form: &ValueForm, object: &Value) -> Value {
    match form {
        ValueForm::Table => object.clone(),
        ValueForm::List(item) => json!({ "type": "array", "items": schema(item, object) }),
        ValueForm::Members(value) => {
            json!({ "type": "object", "additionalProperties": schema(value, object) })
        }
        ValueForm::Either(forms) => {
            let forms: Vec<_> = forms.iter().map(|form| schema(form, object)).collect();
            json!({ "anyOf": forms })
        }
        plain => plain.schema(),
    }
}

fn object(children: &[Node]) -> Value {
    let mut properties = Map::new();
    for child in children {
        let inner = object(&child.children);
        let mut part = schema(&child.declaration.form, &inner);
        if !child.declaration.text.is_empty() {
            part["description"] = child.declaration.text.into();
        }
        if let KeyDefault::Default(value) = &child.declaration.absent {
            let document: Value = toml::from_str(&format!("value = {value}")).unwrap();
            part["default"] = document["value"].clone();
        }
        properties.insert(child.name().to_owned(), part);
    }
    let required =
        children.iter().filter(|child| matches!(child.declaration.absent, KeyDefault::Required(_)));
    let required: Vec<_> = required.map(Node::name).collect();
    let mut object = json!({
        "type": "object",
        "additionalProperties": false,
        "properties": properties,
    });
    if !required.is_empty() {
        object["required"] = required.into();
    }
    object
}

fn json_schema() -> String {
    let mut root = object(&tree());
    root["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    root["title"] = "Configuration of tidegate".into();
    root["description"] =
        "Generated from the program. `tidegate check` reports more errors than this schema can."
            .into();
    // A listener's own certificate is not needed beside others.
    let tls = &mut root["properties"]["listeners"]["items"]["properties"]["tls"]["anyOf"];
    let tls = tls.as_array_mut().unwrap().iter_mut();
    for table in tls.filter(|form| form["type"] == "object") {
        table["anyOf"] = json!([{ "required": ["cert", "key"] }, { "required": ["certificates"] }, { "required": ["cert_dir"] }]);
    }
    serde_json::to_string_pretty(&root).unwrap() + "\n"
}

fn rows(out: &mut String, nodes: &[&Node], prefix: &str) {
    for node in nodes {
        let declaration = &node.declaration;
        let without = match &declaration.absent {
            KeyDefault::Default(value) => format!("`{value}`"),
            KeyDefault::Required(_) => "required".to_owned(),
            KeyDefault::Example(_) | KeyDefault::Table(_) => String::new(),
        };
        let cell = |text: &str| text.replace('|', "\\|");
        let (name, text) = (node.name(), cell(declaration.text));
        // The default of a switch shows its values.
        let is_switch = declaration.form == ValueForm::Boolean;
        let allowed = if is_switch { String::new() } else { cell(&declaration.form.allowed()) };
        writeln!(out, "| `{prefix}{name}` | {allowed} | {without} | {text} |").unwrap();
        let inner: Vec<_> = node.children.iter().collect();
        rows(out, &inner, &format!("{prefix}{name}."));
    }
}

/// `printed` has the title of each table by its rows, so that equal rows are printed once.
fn page_table(out: &mut String, node: &Node, header: &str, printed: &mut BTreeMap<String, String>) {
    let title = match &node.declaration.form {
        ValueForm::List(_) => format!("[[{header}]]"),
        _ => format!("[{header}]"),
    };
    let level = "#".repeat(2 + header.replace(".NAME", "").matches('.').count());
    write!(out, "\n{level} `{title}`\n\n{}\n", node.declaration.text).unwrap();
    let (keys, tables): (Vec<_>, Vec<_>) = node.children.iter().partition(|node| !node.is_table());
    let (tuning, usual): (Vec<_>, Vec<_>) = keys.iter().partition(|node| node.is_tuning);
    let mut text = String::new();
    rows(&mut text, &usual, "");
    if !tuning.is_empty() {
        text += "| **for tuning** |\n";
        rows(&mut text, &tuning, "");
    }
    if let Some(earlier) = printed.get(&text) {
        writeln!(out, "\nIts keys are those of `{earlier}`.").unwrap();
    } else if !keys.is_empty() {
        write!(out, "\n| key | values | default | what it does |\n|---|---|---|---|\n{text}")
            .unwrap();
        printed.insert(text, title);
    }
    for part in tables {
        page_table(out, part, &format!("{header}.{}", part.name()), printed);
    }
}

fn page() -> String {
    let mut out = PAGE.to_owned();
    let declared = declarations();
    for (path, value) in COMMON {
        assert!(declared.iter().any(|declaration| declaration.path == path), "no key {path}");
        let (table, key) = path.rsplit_once('.').unwrap();
        writeln!(
            out,
            "| [`{table}`](#{}) | `{key}` | {value} |",
            table.replace('.', "").to_lowercase()
        )
        .unwrap();
    }
    out += SYNTAX;
    let mut printed = BTreeMap::new();
    let mut tables = tree();
    let rank = |node: &Node| FIRST_TABLES.iter().position(|table| *table == node.name());
    tables.sort_by_key(|node| rank(node).unwrap_or(FIRST_TABLES.len()));
    for node in tables {
        let header = match node.name() {
            "pools" => "pools.NAME",
            name => name,
        };
        page_table(&mut out, &node, header, &mut printed);
    }
    out
}

/// A page of the manual, with new rows in the table that has this header.
fn with_rows(page: &str, header: &str, rows: &[String]) -> String {
    let held = std::fs::read_to_string(page).unwrap();
    let (before, table) = held.split_once(header).unwrap();
    let (_, after) = table.split_once("\n\n").unwrap();
    [before, header, &rows.concat(), "\n", after].concat()
}

/// A comment of several lines would end the row.
fn in_one_line(comment: &str) -> String {
    comment.trim().replace('\n', " ")
}

fn troubleshooting() -> String {
    let rows = CloseReason::ALL.map(|reason| {
        let sentence = in_one_line(reason.sentence());
        format!("| `{}` | {sentence} | {} |\n", reason.label(), reason.remedy())
    });
    let header = "| reason | what happened | what to do |\n|---|---|---|\n";
    with_rows("docs/troubleshooting.md", header, &rows)
}

fn monitoring() -> String {
    let row = |cause: &ProblemCause| {
        let name = serde_json::to_value(cause).unwrap();
        format!("| `{}` | {} |\n", name.as_str().unwrap(), in_one_line(cause.sentence()))
    };
    let rows: Vec<_> = ProblemCause::ALL.iter().map(row).collect();
    with_rows("docs/monitoring.md", "| cause | meaning |\n|---|---|\n", &rows)
}

/// What `-h` prints for a command, or for the program.
fn help(command: Option<&str>) -> String {
    let output = Command::new(BINARY).args(command).arg("-h").output().unwrap();
    assert!(output.status.success(), "{command:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The manual's page on commands, which ends with a table of all commands and their purposes.
fn commands() -> String {
    const HEADER: &str = "| command | what it does |\n|---|---|\n";
    let held = std::fs::read_to_string("docs/commands.md").unwrap();
    let (before, _) = held.split_once(HEADER).unwrap();
    let mut out = [before, HEADER].concat();
    let program = help(None);
    let (list, _) = program.split_once("\nOptions:").unwrap();
    let names = list.lines().filter_map(|line| line.strip_prefix("    ")?.split(' ').next());
    for name in names.filter(|name| *name != "help") {
        let text = help(Some(name));
        let (purpose, _) = text.split_once("\n\nUsage: ").unwrap();
        writeln!(out, "| `{name}` | {purpose}. |").unwrap();
    }
    out
}

#[test]
fn generated_files_are_fresh() {
    for (file, text) in [
        ("config/tidegate.toml", reference()),
        ("config/tidegate.schema.json", json_schema()),
        ("docs/configuration.md", page()),
        ("docs/commands.md", commands()),
        ("docs/troubleshooting.md", troubleshooting()),
        ("docs/monitoring.md", monitoring()),
    ] {
        // Other tests read these files at the same time, so a fresh one is not written again.
        let is_fresh = std::fs::read_to_string(file).is_ok_and(|held| held == text);
        if !is_fresh && std::env::var_os("UPDATE").is_some() {
            std::fs::write(file, &text).unwrap();
        }
        let held = std::fs::read_to_string(file).unwrap_or_default();
        assert!(
            held == text,
            "{file} is not what the declarations say; run UPDATE=1 cargo test --test it generated"
        );
    }
}

#[test]
fn every_key_has_a_text_and_a_value() {
    let declared = declarations();
    assert!(declared.len() > 150, "{}", declared.len());
    for declaration in declared {
        let path = &declaration.path;
        assert!(!declaration.text.is_empty(), "{path} has no text");
        let (value, _) = written(&declaration.absent);
        let document = format!("value = {value}");
        let is_table = ["listeners", "pools"].contains(&path.as_str());
        assert!(is_table || toml::from_str::<Value>(&document).is_ok(), "{path}: {document}");
    }
}
