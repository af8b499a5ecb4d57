//! Variables that choose a pool: `map`, `geo`, `split_clients` and `set`.

use super::tree::Directive;
use crate::note::{Notes, SourcePos};
use std::collections::HashMap;

/// Maximum length of a chain of variables.
const DEPTH_MAX: usize = 8;

/// Maximum number of values that are resolved for one target: nested maps multiply.
const VALUES_MAX: usize = 100_000;

/// Definitions by name, without the dollar sign.
#[derive(Default)]
pub(super) struct Variables<'t>(HashMap<&'t str, &'t Directive>);

/// The property of a client that selects a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MapKey {
    /// The server name in TLS passthrough.
    PassthroughSni,
    /// A key of `rules`.
    Field(&'static str),
    Percent,
    Other(String),
}

/// The destination of `proxy_pass`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProxyTarget {
    /// An upstream, or a host with a port.
    One(String),
    Several {
        pos: SourcePos,
        key: MapKey,
        branches: Vec<(String, Self)>,
        default: Option<Box<Self>>,
    },
}

impl<'t> Variables<'t> {
    pub(super) fn add(&mut self, directives: &'t [Directive]) {
        for directive in directives {
            let name = match &*directive.name {
                "map" | "split_clients" => directive.argument(1),
                // `geo [$source] $name`
                "geo" => directive.arguments.last().map_or("", String::as_str),
                "set" | "js_set" | "js_var" => directive.argument(0),
                _ => continue,
            };
            self.0.insert(name.trim_start_matches('$'), directive);
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&'t Directive> {
        self.0.get(name.trim_start_matches('$')).copied()
    }

    /// Resolves the argument of `proxy_pass`.
    pub(super) fn target(&self, text: &str, notes: &mut Notes) -> ProxyTarget {
        let mut values = 0;
        self.resolve(text, DEPTH_MAX, &mut values, notes)
    }

    fn resolve(
        &self,
        text: &str,
        depth: usize,
        values: &mut usize,
        notes: &mut Notes,
    ) -> ProxyTarget {
        let one = || ProxyTarget::One(text.to_owned());
        let Some((before, name, after)) = split(text) else {
            return one();
        };
        let Some(definition) = self.get(name).filter(|_| depth > 0 && *values < VALUES_MAX) else {
            return one();
        };
        let put = |value: &str| format!("{before}{value}{after}");
        if definition.name == "set" {
            return self.resolve(&put(definition.argument(1)), depth - 1, values, notes);
        }
        let key = match &*definition.name {
            "map" => key_of(definition.argument(0)),
            "geo" if definition.arguments.len() > 1 => key_of(definition.argument(0)),
            "geo" => MapKey::Field("address"),
            "split_clients" => {
                let by = definition.argument(0);
                if key_of(by) != MapKey::Field("client_id") {
                    let text = format!(
                        "a share of the client ids, the same ones each time; NGINX divides by {by}"
                    );
                    notes.explain(definition.pos, "split_clients", text);
                }
                MapKey::Percent
            }
            _ => return one(),
        };
        let mut branches = Vec::new();
        let mut default = None;
        for entry in &definition.block {
            if ["hostnames", "volatile", "ranges", "proxy_recursive"].contains(&&*entry.name) {
                continue;
            }
            *values += 1;
            let target = self.resolve(&put(entry.argument(0)), depth - 1, values, notes);
            let is_default =
                entry.name == "default" || (key == MapKey::Percent && entry.name == "*");
            if is_default {
                default = Some(Box::new(target));
            } else if entry.name.starts_with('~') {
                let text = "regular expressions are not supported; write the names";
                notes.todo(entry.pos, "map", text);
            } else {
                branches.push((entry.name.clone(), target));
            }
        }
        ProxyTarget::Several { pos: definition.pos, key, branches, default }
    }
}

/// The first variable of a text, with what is around it.
fn split(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once('$')?;
    if let Some(rest) = rest.strip_prefix('{') {
        let (name, after) = rest.split_once('}')?;
        return Some((before, name, after));
    }
    let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
    let (name, after) = rest.split_at(end);
    Some((before, name, after))
}

/// The property of a client that a variable of NGINX holds.
pub(super) fn key_of(variable: &str) -> MapKey {
    match variable.trim_start_matches('$').trim_matches(['{', '}']) {
        "ssl_preread_server_name" => MapKey::PassthroughSni,
        "ssl_server_name" => MapKey::Field("sni"),
        "mqtt_preread_clientid" => MapKey::Field("client_id"),
        "mqtt_preread_username" => MapKey::Field("username"),
        "remote_addr" | "binary_remote_addr" | "realip_remote_addr" => MapKey::Field("address"),
        other => MapKey::Other(format!("${other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directive(name: &str, arguments: &[&str], block: Vec<Directive>) -> Directive {
        let arguments = arguments.iter().map(|text| (*text).to_owned()).collect();
        Directive { name: name.to_owned(), arguments, block, ..Directive::default() }
    }

    #[test]
    fn variables_lead_to_their_upstreams() {
        let directives = [
            directive("set", &["$host_name", "emqx.internal"], Vec::new()),
            directive("set", &["$loop", "$loop"], Vec::new()),
            directive(
                "map",
                &["$ssl_preread_server_name", "$pool"],
                vec![
                    directive("hostnames", &[], Vec::new()),
                    directive("a.example", &["one"], Vec::new()),
                    directive("default", &["$host_name"], Vec::new()),
                ],
            ),
        ];
        let mut variables = Variables::default();
        variables.add(&directives);
        let one = |text: &str| ProxyTarget::One(text.to_owned());
        let several = ProxyTarget::Several {
            pos: SourcePos::default(),
            key: MapKey::PassthroughSni,
            branches: vec![("a.example".to_owned(), one("one:1883"))],
            default: Some(Box::new(one("emqx.internal:1883"))),
        };
        for (text, expected) in [
            ("emqx", one("emqx")),
            ("${host_name}:1883", one("emqx.internal:1883")),
            ("$loop", one("$loop")),
            ("$unknown", one("$unknown")),
            ("$pool:1883", several),
        ] {
            assert_eq!(variables.target(text, &mut Notes::default()), expected, "{text}");
        }
    }
}
