//! Keys with plain values in YAML and JSON, with the line and the keys around them.
//!
//! Enough for a `ConfigMap`, whose values are strings. Anchors, tags and multi-line strings are skipped: no library for YAML is worth
//! its dependencies for a list of ports.

/// Maximum nesting depth of tables and lists.
const DEPTH_MAX: usize = 32;

/// A key with a plain value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct YamlEntry {
    /// The keys from the outside in; `[0]` for the first item of a list.
    pub(crate) path: Vec<String>,
    pub(crate) value: String,
    /// From 1.
    pub(crate) line: u32,
}

/// Reads all documents of a file. Those after the first have their number as the first key.
pub(crate) fn read(text: &str) -> Vec<YamlEntry> {
    let mut reader = Reader::default();
    let lines: Vec<&str> = text.lines().collect();
    let mut at = 0;
    while let Some(line) = lines.get(at) {
        at = reader.line(line, at, &lines);
    }
    reader.entries
}

/// A key whose value is below it.
struct Level {
    /// Twice the number of spaces.
    indent: usize,
    key: String,
    /// Items of a list so far.
    items: usize,
}

#[derive(Default)]
struct Reader {
    entries: Vec<YamlEntry>,
    document: usize,
    levels: Vec<Level>,
}

impl Reader {
    /// Reads a line and what belongs to it. Returns the position of the next one.
    fn line(&mut self, line: &str, at: usize, lines: &[&str]) -> usize {
        let mut content = line.trim_start_matches([' ', '\t']);
        let mut indent = line.len() - content.len();
        if content.is_empty() || content.starts_with('#') {
            return at + 1;
        }
        if line.starts_with("---") {
            self.document += 1;
            self.levels.clear();
            return at + 1;
        }
        if content.starts_with(['{', '[']) {
            return self.flow(content, at, lines);
        }
        // An item of a list may have the same indentation as the key of the list, so it counts as half a step deeper.
        for _ in 0..DEPTH_MAX {
            let Some(item) = content.strip_prefix("- ") else { break };
            self.item(2 * indent + 1);
            let inner = item.trim_start();
            indent += content.len() - inner.len();
            content = inner;
        }
        self.levels.retain(|level| level.indent < 2 * indent);
        let Some((key, value)) = split(content) else {
            return at + 1;
        };
        let value = value.trim();
        if value.starts_with(['|', '>']) {
            return skip_block(indent, at, lines);
        }
        self.levels.truncate(DEPTH_MAX);
        self.levels.push(Level { indent: 2 * indent, key, items: 0 });
        if value.starts_with(['{', '[']) {
            return self.flow(value, at, lines);
        }
        let value = scalar(value);
        if !value.is_empty() {
            self.add(&[], value, at);
            self.levels.pop();
        }
        at + 1
    }

    fn item(&mut self, indent: usize) {
        self.levels.retain(|level| level.indent <= indent);
        match self.levels.last_mut().filter(|level| level.indent == indent) {
            Some(level) => {
                level.key = format!("[{}]", level.items);
                level.items += 1;
            }
            None => self.levels.push(Level { indent, key: "[0]".to_owned(), items: 1 }),
        }
    }

    fn add(&mut self, inner: &[String], value: String, at: usize) {
        let document = (self.document > 1).then(|| self.document.to_string());
        let outer = self.levels.iter().map(|level| level.key.clone());
        let path = document.into_iter().chain(outer).chain(inner.iter().cloned()).collect();
        self.entries.push(YamlEntry {
            path,
            value,
            line: u32::try_from(at + 1).unwrap_or(u32::MAX),
        });
    }

    /// `{ "key": "value", ... }`, which may span several lines.
    fn flow(&mut self, first: &str, at: usize, lines: &[&str]) -> usize {
        let mut path: Vec<(String, usize)> = Vec::new();
        let mut key: Option<String> = None;
        let mut text = first;
        let mut at = at;
        loop {
            text = text.trim_start();
            if text.is_empty() || text.starts_with('#') {
                at += 1;
                match lines.get(at) {
                    Some(line) => text = line,
                    None => return at,
                }
                continue;
            }
            let (token, rest) = flow_token(text);
            text = rest;
            match token {
                "{" | "[" => {
                    if path.len() >= DEPTH_MAX {
                        return lines.len();
                    }
                    let items = path.last_mut().map_or(0, |(_, items)| {
                        *items += 1;
                        *items - 1
                    });
                    path.push((key.take().unwrap_or_else(|| format!("[{items}]")), 0));
                }
                "}" | "]" => {
                    self.flow_value(&path, key.take(), "", at);
                    path.pop();
                    if path.is_empty() {
                        return at + 1;
                    }
                }
                "," => key = None,
                ":" => {}
                token if key.is_none() => key = Some(scalar(token)),
                token => self.flow_value(&path, key.take(), token, at),
            }
        }
    }

    fn flow_value(
        &mut self,
        path: &[(String, usize)],
        key: Option<String>,
        token: &str,
        at: usize,
    ) {
        if let Some(key) = key.filter(|_| !token.is_empty()) {
            // The outermost has no key of its own.
            let outer = path.iter().skip(1).map(|(key, _)| key.clone());
            let inner: Vec<_> = outer.chain([key]).collect();
            self.add(&inner, scalar(token), at);
        }
    }
}

/// The first token of a flow collection: a bracket, a comma, a colon, or a scalar.
fn flow_token(text: &str) -> (&str, &str) {
    let first = text.chars().next().unwrap_or(' ');
    let end = match first {
        '{' | '}' | '[' | ']' | ',' | ':' => 1,
        '"' | '\'' => quoted_end(text),
        _ => {
            let ends = |c: char| ",[]{}".contains(c);
            // A colon only ends a key if a space follows: `emqx/emqx:1883` is one word.
            let colon = text.find(": ").unwrap_or(text.len());
            text.find(ends).unwrap_or(text.len()).min(colon)
        }
    };
    text.split_at_checked(end.max(1)).unwrap_or((text, ""))
}

/// The offset after the closing quote.
fn quoted_end(text: &str) -> usize {
    let quote = text.chars().next();
    let mut is_escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        if is_escaped {
            is_escaped = false;
        } else if c == '\\' && quote == Some('"') {
            is_escaped = true;
        } else if Some(c) == quote {
            return at + 1;
        }
    }
    text.len()
}

/// `key: value`
fn split(content: &str) -> Option<(String, &str)> {
    let end = if content.starts_with(['"', '\'']) {
        let end = quoted_end(content);
        content.get(end..)?.trim_start().starts_with(':').then_some(end)?
    } else {
        let is_end = |(at, _): &(usize, &str)| {
            content
                .get(at + 1..)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t']))
        };
        content.match_indices(':').find(is_end)?.0
    };
    let (key, rest) = content.split_at_checked(end)?;
    Some((scalar(key), rest.trim_start().strip_prefix(':')?))
}

/// A plain or quoted text, without a comment behind it.
fn scalar(text: &str) -> String {
    let text = text.trim();
    if text.starts_with(['"', '\'']) {
        let inner = text.get(1..quoted_end(text).saturating_sub(1).max(1)).unwrap_or_default();
        return inner.replace("\\\"", "\"").replace("''", "'");
    }
    text.split(" #").next().unwrap_or_default().trim_end().to_owned()
}

/// The first line that is not indented more than the key of a block.
fn skip_block(indent: usize, at: usize, lines: &[&str]) -> usize {
    let is_inside = |line: &&&str| {
        let content = line.trim_start();
        content.is_empty() || line.len() - content.len() > indent
    };
    at + 1 + lines.get(at + 1..).unwrap_or_default().iter().take_while(is_inside).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[(&str, &str, u32)]) {
        let found: Vec<_> = read(text)
            .into_iter()
            .map(|entry| (entry.path.join("."), entry.value, entry.line))
            .collect();
        let found: Vec<_> = found
            .iter()
            .map(|(path, value, line)| (path.as_str(), value.as_str(), *line))
            .collect();
        assert_eq!(found, expected, "{text}");
    }

    #[test]
    fn an_entry_has_the_path_of_its_parent_keys() {
        check(
            "# ours\nkind: ConfigMap\nmetadata:\n  name: tcp  # TCP\n  note: |\n    a: b\n\n    c: d\ndata:\n  \"1883\": 'ns/emqx:1883'\n  8883: ns/emqx:8883\n---\nkind: Other\n",
            &[
                ("kind", "ConfigMap", 2),
                ("metadata.name", "tcp", 4),
                ("data.1883", "ns/emqx:1883", 10),
                ("data.8883", "ns/emqx:8883", 11),
                ("kind", "Other", 13),
            ],
        );
        check(
            "items:\n- data:\n    a: 1\n  kind: x\n- data:\n    a: 2\nlast: 3\n",
            &[
                ("items.[0].data.a", "1", 3),
                ("items.[0].kind", "x", 4),
                ("items.[1].data.a", "2", 6),
                ("last", "3", 7),
            ],
        );
    }

    #[test]
    fn json_is_read_as_well() {
        check(
            "{\"data\": {\n  \"1883\": \"ns/emqx:1883\"\n}, \"n\": 5, \"l\": [{\"a\": \"b\"}]}",
            &[("data.1883", "ns/emqx:1883", 2), ("n", "5", 3), ("l.[0].a", "b", 3)],
        );
        check(
            "data: { 1883: ns/emqx:1883, b: \"}\" }\nc: d",
            &[("data.1883", "ns/emqx:1883", 1), ("data.b", "}", 1), ("c", "d", 2)],
        );
    }

    #[test]
    fn parsing_malformed_input_terminates() {
        for text in ["{", "[[[[", "{\"a", "a: {", "- - - a: b", "\"a\" b", "'", "\t: :", "é: \"é"]
        {
            read(text);
        }
        read(&"[".repeat(100_000));
        read(&"- ".repeat(100_000));
    }
}
