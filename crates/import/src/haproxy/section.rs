//! Lines and sections of all files, in the order in which HAProxy reads them.

use super::words;
use crate::format;
use crate::note::{Notes, SourcePos};
use crate::sources::{ImportError, InputFiles};
use std::collections::HashMap;

/// Maximum number of inherited lines, over all sections. No real configuration has more.
const INHERITED_MAX: usize = 5_000_000;

#[derive(Clone, Debug)]
pub(super) struct HaproxyLine {
    pub(super) pos: SourcePos,
    pub(super) words: Vec<String>,
}

impl HaproxyLine {
    /// Empty if there is none.
    pub(super) fn word(&self, index: usize) -> &str {
        self.words.get(index).map_or("", String::as_str)
    }

    pub(super) fn from(&self, index: usize) -> &[String] {
        self.words.get(index..).unwrap_or_default()
    }
}

#[derive(Debug)]
pub(super) struct HaproxySection {
    pub(super) pos: SourcePos,
    /// `frontend`
    pub(super) kind: String,
    pub(super) name: String,
    /// Index of the `defaults` section that it inherits from.
    defaults: Option<usize>,
    pub(super) lines: Vec<HaproxyLine>,
}

#[derive(Default)]
pub(super) struct HaproxySections(pub(super) Vec<HaproxySection>);

impl HaproxySections {
    /// The lines that apply to a section: those of its defaults first, so that its own prevail.
    pub(super) fn lines<'s>(&'s self, section: &'s HaproxySection) -> Vec<&'s HaproxyLine> {
        let mut chain = vec![&section.lines];
        let mut next = section.defaults;
        while let Some(defaults) = next.and_then(|index| self.0.get(index)) {
            chain.push(&defaults.lines);
            next = defaults.defaults;
        }
        chain.into_iter().rev().flatten().collect()
    }

    /// Whether a line is in a `defaults` section.
    pub(super) fn is_default(&self, pos: SourcePos) -> bool {
        let after = self.0.partition_point(|section| section.pos <= pos);
        let section = after.checked_sub(1).and_then(|index| self.0.get(index));
        section.is_some_and(|section| section.kind == "defaults")
    }

    fn check_size(&self, sources: &InputFiles<'_>) -> Result<(), ImportError> {
        let defaults = self.0.iter().filter_map(|section| self.0.get(section.defaults?));
        let inherited = defaults.map(|defaults| defaults.lines.len());
        if inherited.fold(0, usize::saturating_add) <= INHERITED_MAX {
            return Ok(());
        }
        let path = sources.name(0).to_owned();
        Err(ImportError::LimitExceeded { path, limit: format!("{INHERITED_MAX} inherited lines") })
    }
}

/// Reads the files one after the other, as one.
pub(super) fn read(
    files: &[(u32, String)],
    sources: &InputFiles<'_>,
    notes: &mut Notes,
) -> Result<HaproxySections, ImportError> {
    let mut reader = Reader {
        sources,
        notes,
        sections: HaproxySections::default(),
        variables: HashMap::new(),
        defaults: HashMap::new(),
        branches: Vec::new(),
    };
    for (file, text) in files {
        let mut joined = String::new();
        for (index, line) in text.lines().enumerate() {
            let pos = SourcePos { file: *file, line: u32::try_from(index + 1).unwrap_or(u32::MAX) };
            // Line continuation is not in HAProxy's manual, but some files use it.
            if let Some(begun) = line.trim_end().strip_suffix(" \\") {
                joined.push_str(begun);
                joined.push(' ');
                continue;
            }
            joined.push_str(line);
            reader.line(pos, &std::mem::take(&mut joined))?;
        }
    }
    reader.sections.check_size(sources)?;
    Ok(reader.sections)
}

struct Reader<'a> {
    sources: &'a InputFiles<'a>,
    notes: &'a mut Notes,
    sections: HaproxySections,
    /// Set by `setenv` and `presetenv`; `None` by `unsetenv`.
    variables: HashMap<String, Option<String>>,
    /// `defaults` sections by name, and the last one, which sections without `from` use.
    defaults: HashMap<Option<String>, usize>,
    /// Open `.if` blocks.
    branches: Vec<Branch>,
}

struct Branch {
    is_active: bool,
    /// One of its branches has been taken.
    was_active: bool,
}

impl Reader<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        let own = self.variables.get(name).cloned();
        own.unwrap_or_else(|| self.sources.files().variable(name))
    }

    fn line(&mut self, pos: SourcePos, line: &str) -> Result<(), ImportError> {
        let words = words::split(line, &|name| self.variable(name));
        let words = words.map_err(|what| self.sources.syntax(pos, what))?;
        let Some(first) = words.first().map(String::as_str) else {
            return Ok(());
        };
        for name in words.iter().filter_map(|word| unset(word)) {
            let text = "not set here: addresses and paths get its value when tidegate starts, and numbers are left out";
            self.notes.todo(pos, name, text);
        }
        if first.starts_with('.') {
            self.condition(pos, &words);
            return Ok(());
        }
        if !self.branches.iter().all(|branch| branch.is_active) {
            return Ok(());
        }
        match first {
            _ if format::of_section(first).is_some() => self.section(pos, &words),
            "setenv" | "presetenv" => {
                if let [_, name, value, ..] = &*words
                    && (first == "setenv" || self.variable(name).is_none())
                {
                    self.variables.insert(name.clone(), Some(value.clone()));
                }
            }
            "unsetenv" => {
                let names = words.into_iter().skip(1);
                self.variables.extend(names.map(|name| (name, None)));
            }
            _ => {
                if let Some(section) = self.sections.0.last_mut() {
                    section.lines.push(HaproxyLine { pos, words });
                } else {
                    let text = "before the first section; HAProxy does not read it either";
                    self.notes.todo(pos, first, text);
                }
            }
        }
        Ok(())
    }

    fn section(&mut self, pos: SourcePos, words: &[String]) {
        let word = |index: usize| words.get(index).cloned().unwrap_or_default();
        let kind = word(0);
        let name = if word(1) == "from" { String::new() } else { word(1) };
        let from = words.iter().position(|word| word == "from").map(|at| word(at + 1));
        let is_proxy = ["defaults", "frontend", "backend", "listen"].contains(&&*kind);
        // A new defaults section inherits nothing.
        let inherits = is_proxy && (from.is_some() || kind != "defaults");
        let defaults = self.defaults.get(&from).copied().filter(|_| inherits);
        if let (Some(from), None, true) = (&from, defaults, inherits) {
            self.notes.todo(pos, from, "there is no defaults section with this name");
        }
        if kind == "defaults" {
            let index = self.sections.0.len();
            self.defaults.extend([(None, index), (Some(name.clone()), index)]);
        }
        self.sections.0.push(HaproxySection { pos, kind, name, defaults, lines: Vec::new() });
    }

    /// `.if`, `.elif`, `.else` and `.endif`. The others (`.notice` and the like) print something.
    fn condition(&mut self, pos: SourcePos, words: &[String]) {
        let first = words.first().map_or("", String::as_str);
        match first {
            ".if" => {
                let is_active = self.holds(pos, words);
                self.branches.push(Branch { is_active, was_active: is_active });
            }
            ".elif" | ".else" => {
                if let Some(Branch { was_active, .. }) = self.branches.pop() {
                    let is_active = !was_active && (first == ".else" || self.holds(pos, words));
                    self.branches.push(Branch { is_active, was_active: was_active || is_active });
                }
            }
            ".endif" => {
                self.branches.pop();
            }
            _ => {}
        }
    }

    fn holds(&mut self, pos: SourcePos, words: &[String]) -> bool {
        let condition = words.get(1..).unwrap_or_default().join(" ");
        holds(&condition, &|name| self.variable(name).is_some()).unwrap_or_else(|| {
            let text = "the condition is taken to hold; delete what does not apply";
            self.notes.todo(pos, words.first().map_or("", String::as_str), text);
            true
        })
    }
}

/// The first variable of a word that has no value.
fn unset(word: &str) -> Option<&str> {
    let at =
        word.match_indices("${").find(|(at, _)| !word.get(..*at).is_some_and(|w| w.ends_with('$')));
    word.get(at?.0 + 2..)?.split('}').next()
}

/// Whether a condition holds; `None` if it depends on more than variables. The program is taken to be a current HAProxy with all features.
fn holds(text: &str, is_set: &dyn Fn(&str) -> bool) -> Option<bool> {
    /// Limits the recursion: each operator is one call.
    const OPERATORS_MAX: usize = 100;
    let text = text.trim();
    if text.matches(['!', '|', '&']).nth(OPERATORS_MAX).is_some() {
        return None;
    }
    if let Some((left, right)) = text.split_once("||") {
        return Some(holds(left, is_set)? | holds(right, is_set)?);
    }
    if let Some((left, right)) = text.split_once("&&") {
        return Some(holds(left, is_set)? & holds(right, is_set)?);
    }
    if let Some(rest) = text.strip_prefix('!') {
        return holds(rest, is_set).map(|holds| !holds);
    }
    let Some((name, arguments)) = text.strip_suffix(')').and_then(|text| text.split_once('('))
    else {
        return match text {
            "" => Some(false),
            number => number.parse::<i64>().ok().map(|number| number != 0),
        };
    };
    let mut arguments = arguments.split(',').map(str::trim);
    let first = arguments.next().unwrap_or_default();
    let second = arguments.next().unwrap_or_default();
    match name {
        "defined" => Some(is_set(first)),
        "streq" => Some(first == second),
        "strneq" => Some(first != second),
        "feature" | "version_atleast" | "openssl_version_atleast" => Some(true),
        "version_before" | "openssl_version_before" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_without_a_value_are_found() {
        for (word, expected) in
            [("a", None), (":${PORT}", Some("PORT")), ("$${PORT}", None), ("$${A}${B}", Some("B"))]
        {
            assert_eq!(unset(word), expected, "{word}");
        }
    }

    #[test]
    fn conditions_are_decided_by_variables() {
        let is_set = |name: &str| name == "HOST";
        for (text, expected) in [
            ("", Some(false)),
            ("1", Some(true)),
            ("0", Some(false)),
            ("defined(HOST)", Some(true)),
            ("!defined(HOST) || streq(a,a)", Some(true)),
            ("defined(HOST) && strneq(a,a)", Some(false)),
            ("version_atleast(2.4)", Some(true)),
            ("enabled(POLL)", None),
        ] {
            assert_eq!(holds(text, &is_set), expected, "{text}");
        }
    }
}
