//! Which pools the clients of a server go to: `proxy_pass`, and the `set`, `map`, `geo` or
//! `split_clients` behind its variable.

use super::scope::Definitions;
use super::{listen, upstream};
use crate::ledger::{Line, Statement, WordLedger};
use crate::model::{DraftConfig, DraftListener, GUESS_PREFIX};
use crate::note::NoteLevel;
use crate::value::{TomlTable, TomlValue};
use std::collections::HashMap;
use tidegate_wire::network::NetworkBounds;

/// What NGINX has read of a client when it chooses.
#[derive(Clone, Copy)]
pub(super) struct Readable {
    pub(super) connect: bool,
    /// The `ClientHello` of TLS that is passed through.
    pub(super) hello: bool,
    /// NGINX has terminated TLS.
    pub(super) tls: bool,
}

pub(super) struct UpstreamChooser<'a, 'f> {
    pub(super) ledger: &'a WordLedger<'a>,
    pub(super) definitions: &'a Definitions<'a>,
    /// The settings that all pools of this server get.
    pub(super) settings: &'a TomlTable,
    pub(super) readable: Readable,
    pub(super) config: &'a mut DraftConfig<'f>,
}

/// An entry of a map as a condition of `rules`. NGINX prefers the one with the lowest rank,
/// wherever it is.
struct Branch<'t> {
    rank: (u8, u128),
    condition: TomlValue,
    value: &'t str,
}

/// The first variable of a text with its dollar sign, and what is around it.
fn split(text: &str) -> Option<(&str, String, &str)> {
    let (before, rest) = text.split_once('$')?;
    let (name, after) = match rest.strip_prefix('{') {
        Some(rest) => rest.split_once('}')?,
        None => rest.split_at(
            rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len()),
        ),
    };
    Some((before, format!("${name}"), after))
}

/// Replaces the variables that `set` defines, from the last one backwards.
pub(super) fn substitute(text: &str, ledger: &WordLedger<'_>) -> String {
    /// The longest result of a substitution, which is longer than any host name. Variables that
    /// repeat each other would otherwise grow without bounds.
    const BYTES_MAX: usize = 1024;
    let mut text = text.to_owned();
    for line in ledger.all(&["set"]).into_iter().rev() {
        let (mut done, mut rest) = (String::new(), &*text);
        while let Some((before, name, after)) = split(rest).filter(|_| done.len() < BYTES_MAX) {
            if name == line.word(1) {
                line.carry(0..3);
                done.extend([before, line.word(2)]);
            } else {
                done.push_str(rest.get(..rest.len() - after.len()).unwrap_or_default());
            }
            rest = after;
        }
        text = done + rest;
    }
    text
}

impl UpstreamChooser<'_, '_> {
    pub(super) fn choose(self, listener: &mut DraftListener) {
        if let Some(pass) = self.ledger.last("proxy_pass") {
            self.choose_for(pass, pass.value(), listener);
        }
    }

    pub(super) fn choose_for(
        mut self,
        pass: &Line<'_>,
        target: &str,
        listener: &mut DraftListener,
    ) {
        let target = substitute(target, self.ledger);
        let Some((before, name, after)) = split(&target) else {
            listener.pool = self.pool(pass, &target, listener.is_guess);
            return;
        };
        let variables = &self.definitions.variables;
        let definition = variables.get(&*name).copied();
        let Some((definition, key)) =
            definition.and_then(|definition| Some((definition, self.key(definition)?)))
        else {
            let text = "tidegate cannot choose a pool by this variable; write rules, or a listener for each pool";
            return pass.note(NoteLevel::Closes, &name, text);
        };
        if key == "address"
            && definition.keyword() == "map"
            && listen::has_both_families(self.ledger)
        {
            let text = "with ipv6only=off, IPv4 clients have an address such as ::ffff:192.0.2.1 in NGINX, and match no IPv4 entry of this map; they would in tidegate";
            listener.notes.add(definition.pos, "map", text.to_owned(), NoteLevel::Closes);
        }
        let entries = WordLedger::new([definition].into_iter().chain(&definition.block));
        let (branches, default) = branches(&entries, key);
        let mut pools: HashMap<&str, String> = HashMap::new();
        let is_guess = listener.is_guess;
        let mut pool = |value| {
            pools
                .entry(value)
                .or_insert_with(|| self.pool(pass, &format!("{before}{value}{after}"), is_guess))
                .clone()
        };
        listener.pool = default.map(&mut pool).unwrap_or_default();
        for Branch { condition, value, .. } in branches {
            let mut rule = TomlTable::default();
            rule.set(key, condition);
            rule.set("pool", pool(value));
            listener.rules.push(rule);
        }
        if default.is_none() {
            let text = "has no default, so NGINX refuses all other clients; tidegate needs a pool for them";
            listener.notes.add(
                definition.pos,
                definition.keyword(),
                text.to_owned(),
                NoteLevel::Closes,
            );
        }
        listener.notes.extend(entries.finish(&mut self.config.left_out));
    }

    /// The key in `rules` for what a definition looks at.
    fn key(&self, definition: &Statement) -> Option<&'static str> {
        let source = if definition.words.len() > 2 { definition.word(1) } else { "$remote_addr" };
        match (definition.keyword(), source) {
            ("split_clients", _) => Some("percent"),
            ("geo" | "map", "$remote_addr") => Some("address"),
            ("map", "$ssl_preread_server_name") if self.readable.hello => Some("sni"),
            ("map", "$ssl_server_name") if self.readable.tls => Some("sni"),
            ("map", "$mqtt_preread_clientid") if self.readable.connect => Some("client_id"),
            ("map", "$mqtt_preread_username") if self.readable.connect => Some("username"),
            _ => None,
        }
    }

    /// Adds the pool for a target. If there is none, the name is empty and the listener is closed.
    fn pool(&mut self, pass: &Line<'_>, target: &str, is_guess: bool) -> String {
        match upstream::pool(target, pass.pos, self.definitions, &mut self.config.left_out) {
            Ok(mut pool) => {
                pool.settings.extend(self.settings.clone());
                // With a variable, NGINX looks the host up for each client.
                if pass.word(1).contains('$') && !self.definitions.upstreams.contains_key(target) {
                    pool.endpoints.iter_mut().for_each(|endpoint| endpoint.uses_resolver = true);
                }
                // By default, NGINX expects the name of the upstream in the brokers' certificates.
                let verifies = pool.settings.has("tls.ca") && !pool.settings.has("tls.server_name");
                if verifies && self.definitions.upstreams.contains_key(target) {
                    pool.settings.set("tls.server_name", target);
                }
                let prefix = if is_guess { GUESS_PREFIX } else { "" };
                pool.name.insert_str(0, prefix);
                // No target has a space, so a guess shares its pool with no other listener.
                self.config.add_pool(&format!("{prefix} {target}"), pool)
            }
            Err(why) => {
                pass.note(NoteLevel::Closes, &format!("proxy_pass {target}"), why.to_string());
                String::new()
            }
        }
    }
}

/// The entries of a definition, which is the first line, in the order in which NGINX prefers them;
/// and its default.
fn branches<'t>(entries: &WordLedger<'t>, key: &str) -> (Vec<Branch<'t>>, Option<&'t str>) {
    let (mut branches, mut default) = (Vec::new(), None);
    let Some((definition, lines)) = entries.lines().split_first() else {
        return (branches, default);
    };
    definition.carry_all();
    if key == "percent" && definition.word(1) != "$mqtt_preread_clientid" {
        let text = format!(
            "a share of the client ids, the same ones each time; NGINX divides by {}",
            definition.word(1)
        );
        definition.note(NoteLevel::Explains, "split_clients", text);
    }
    let mut has_wildcards = false;
    for line in lines.iter().filter(|line| line.doubts.is_empty()) {
        match (line.keyword(), line.words.len()) {
            ("hostnames", 1) => has_wildcards = true,
            ("volatile", 1) => {}
            ("default", 2) => default = Some(line.value()),
            ("*", 2) if key == "percent" => default = Some(line.value()),
            (text, 2) => {
                let Some((rank, condition)) =
                    condition(text, key, definition.keyword(), has_wildcards)
                else {
                    line.close(text, "no rule of tidegate matches exactly the same clients; regular expressions and both cases are not supported");
                    continue;
                };
                branches.push(Branch { rank, condition, value: line.value() });
            }
            _ => continue,
        }
        line.carry(0..1);
    }
    // Of two equal ranges, `geo` takes the last.
    if key == "address" {
        let mut last: HashMap<String, &str> =
            branches.iter().map(|branch| (branch.condition.to_string(), branch.value)).collect();
        branches.retain_mut(|branch| {
            last.remove(&branch.condition.to_string()).map(|value| branch.value = value).is_some()
        });
    }
    branches.sort_by_key(|branch| branch.rank);
    (branches, default)
}

fn condition(
    text: &str,
    key: &str,
    keyword: &str,
    has_wildcards: bool,
) -> Option<((u8, u128), TomlValue)> {
    let is_plain = |text: &str| !text.is_empty() && !text.contains(['*', '?', '~', '\\', '$']);
    let longest_first = u128::MAX - text.len() as u128;
    match key {
        "percent" => {
            let share = text
                .strip_suffix('%')?
                .parse::<f64>()
                .ok()
                .filter(|share| (0.0..=100.0).contains(share))?;
            Some(((0, 0), TomlValue::Number(share.to_string())))
        }
        "address" => {
            let network = listen::network(text).filter(|network| {
                keyword == "geo" || (network.to_string() == text && !text.contains('/'))
            })?;
            let size = match network.bounds() {
                NetworkBounds::V4(first, last) => u128::from(last - first),
                NetworkBounds::V6(first, last) => last - first,
            };
            Some(((0, size), network.to_string().into()))
        }
        "sni" if has_wildcards && text.starts_with('.') && is_plain(text) => {
            Some(((1, longest_first), vec![text.get(1..)?.to_owned(), format!("*{text}")].into()))
        }
        "sni" if has_wildcards && text.strip_prefix("*.").is_some_and(is_plain) => {
            Some(((1, longest_first + 1), text.into()))
        }
        "sni" if has_wildcards && text.strip_suffix(".*").is_some_and(is_plain) => {
            Some(((2, longest_first), text.into()))
        }
        // NGINX ignores case, and tidegate does only in server names.
        _ => (is_plain(text) && (key == "sni" || !text.contains(char::is_alphabetic)))
            .then(|| ((0, 0), text.into())),
    }
}
