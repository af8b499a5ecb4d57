//! Lines and sections of all files, in the order in which HAProxy reads them.

use super::words::{self, SplitLine, VariableValue};
use crate::format;
use crate::ledger::{Doubt, Statement, is_listed};
use crate::note::{NoteLevel, SourcePos, sanitize};
use crate::sources::{ImportError, InputFiles, SyntaxError, limit_exceeded};
use std::collections::HashMap;

/// Maximum number of inherited lines, over all sections. No real configuration has more.
const INHERITED_MAX: usize = 5_000_000;

struct HaproxySection {
    /// The first line, with the others as its block.
    header: Statement,
    /// Index of the `defaults` section that it inherits from.
    defaults: Option<usize>,
    /// Number of its own and inherited lines.
    size: usize,
}

pub(super) struct HaproxySections {
    /// All sections in order. The first is an implicit `global` section, which holds what affects
    /// all the others.
    sections: Vec<HaproxySection>,
    /// The `.if` conditions that cannot be evaluated here, so that HAProxy may take another
    /// branch.
    pub(super) undecided: Vec<SourcePos>,
}

/// A `frontend`, `backend` or `listen` section.
pub(super) struct Proxy<'s> {
    pub(super) header: &'s Statement,
    /// The inherited lines first, so that its own prevail.
    pub(super) lines: Vec<&'s Statement>,
    by_keyword: HashMap<&'s str, &'s Statement>,
}

impl<'s> Proxy<'s> {
    pub(super) fn name(&self) -> &'s str {
        self.header.word(1)
    }

    pub(super) fn origin(&self) -> String {
        format!("{} {}", self.header.keyword(), self.name())
    }

    pub(super) fn last(&self, keyword: &str) -> Option<&'s Statement> {
        self.by_keyword.get(keyword).copied()
    }

    pub(super) fn is_http(&self) -> bool {
        self.last("mode").is_some_and(|line| line.word(1) == "http")
    }

    pub(super) fn is_disabled(&self) -> bool {
        self.last("disabled").map(|line| line.pos) > self.last("enabled").map(|line| line.pos)
    }

    /// The backend for clients that match no `use_backend`.
    pub(super) fn default_backend(&self) -> Option<&'s str> {
        let own = self.last("server").or_else(|| self.last("server-template")).map(|_| self.name());
        self.last("default_backend").map(|line| line.word(1)).or(own)
    }

    /// Whether a word of one of its rules contains this text.
    pub(super) fn mentions(&self, text: &str) -> bool {
        let has_rules =
            |line: &&&Statement| is_listed("acl tcp-request use_backend", line.keyword());
        self.lines
            .iter()
            .filter(has_rules)
            .flat_map(|line| &line.words)
            .any(|word| word.contains(text))
    }
}

impl HaproxySections {
    pub(super) fn all(&self) -> impl Iterator<Item = &Statement> {
        self.sections.iter().map(|section| &section.header)
    }

    pub(super) fn of_kind(&self, kind: &str) -> impl Iterator<Item = &Statement> {
        self.all().filter(move |header| header.keyword() == kind)
    }

    pub(super) fn proxies(&self) -> Vec<Proxy<'_>> {
        let proxies = self.sections.iter().filter(|section| is_proxy(section.header.keyword()));
        let proxy = |section| {
            let chain = std::iter::successors(Some(section), |section: &&HaproxySection| {
                self.sections.get(section.defaults?)
            });
            let chain: Vec<_> = chain.collect();
            let lines: Vec<_> =
                chain.into_iter().rev().flat_map(|section| &section.header.block).collect();
            let by_keyword = lines.iter().map(|line| (line.keyword(), *line)).collect();
            Proxy { header: &section.header, lines, by_keyword }
        };
        proxies.map(proxy).collect()
    }

    /// Whether a line is in a `defaults` section.
    pub(super) fn is_default(&self, pos: SourcePos) -> bool {
        let after = self.sections.partition_point(|section| section.header.pos <= pos);
        let section = after.checked_sub(1).and_then(|index| self.sections.get(index));
        section.is_some_and(|section| section.header.keyword() == "defaults")
    }
}

fn is_proxy(kind: &str) -> bool {
    ["frontend", "backend", "listen"].contains(&kind)
}

/// Reads the files one after the other, as one.
pub(super) fn read(
    files: &[(u32, String)],
    sources: &InputFiles<'_>,
) -> Result<HaproxySections, ImportError> {
    let header = Statement::new(SourcePos::default(), vec!["global".to_owned()]);
    let mut reader = Reader {
        sources,
        sections: vec![HaproxySection { header, defaults: None, size: 0 }],
        inherited: 0,
        variables: HashMap::new(),
        defaults: HashMap::new(),
        branches: Vec::new(),
        undecided: Vec::new(),
        pending: Vec::new(),
    };
    for (file, text) in files {
        for (line, number) in text.lines().zip(1..) {
            reader.line(SourcePos { file: *file, line: number }, line)?;
        }
        if let Some(branch) = reader.branches.last() {
            return Err(sources.syntax(branch.pos, SyntaxError::OpenIf));
        }
    }
    if reader.inherited > INHERITED_MAX {
        return Err(limit_exceeded(sources.name(0), format!("{INHERITED_MAX} inherited lines")));
    }
    Ok(HaproxySections { sections: reader.sections, undecided: reader.undecided })
}

struct Reader<'a> {
    sources: &'a InputFiles<'a>,
    sections: Vec<HaproxySection>,
    inherited: usize,
    /// Set by `setenv` and `presetenv`; `None` by `unsetenv`.
    variables: HashMap<String, Option<VariableValue>>,
    /// `defaults` sections by name, and the last one, which sections without `from` use.
    defaults: HashMap<Option<String>, usize>,
    /// Open `.if` blocks.
    branches: Vec<Branch>,
    undecided: Vec<SourcePos>,
    /// Sections that the next line may belong to because of an unknown condition, unless it begins
    /// a section.
    pending: Vec<(usize, Statement)>,
}

/// An open `.if` block. Its fields include the effect of the blocks around it.
#[derive(Clone)]
struct Branch {
    pos: SourcePos,
    /// Index of the section before the `.if`.
    section: usize,
    is_active: bool,
    /// No later branch can be taken.
    is_done: bool,
    /// A condition that HAProxy may decide otherwise.
    unknown: Option<String>,
}

impl Reader<'_> {
    fn variable(&self, name: &str) -> Option<VariableValue> {
        let of_shell = || {
            // HAProxy does not expand a value again, and neither must tidegate.
            let text = self.sources.files().variable(name)?.replace("${", "$${");
            Some(VariableValue { text, is_guess: false })
        };
        self.variables.get(name).cloned().unwrap_or_else(of_shell)
    }

    fn line(&mut self, pos: SourcePos, line: &str) -> Result<(), ImportError> {
        let split = words::split(line, &|name| self.variable(name));
        let split = split.map_err(|what| self.sources.syntax(pos, what))?;
        self.sources.count_bytes(pos.file, split.added_bytes)?;
        self.sources.count_words(pos.file, split.words.len() + split.guesses.len())?;
        let Some(first) = split.words.first().map(String::as_str) else {
            return Ok(());
        };
        if first.starts_with('.') && !is_listed(".diag .notice .warning .alert", first) {
            return self.condition(pos, &split);
        }
        let branch = self.branches.last().cloned();
        let unknown = branch.as_ref().and_then(|branch| branch.unknown.clone());
        let is_active = branch.is_none_or(|branch| branch.is_active);
        let is_section = format::of_section(first).is_some();
        if !first.starts_with('.') {
            for (section, doubt) in
                std::mem::take(&mut self.pending).into_iter().filter(|_| !is_section)
            {
                self.push_to(section, doubt);
            }
        }
        if is_listed("global defaults setenv presetenv unsetenv", first)
            && let Some(condition) = &unknown
        {
            self.push_to(0, undecided(pos, condition));
        }
        if !is_active || first.starts_with('.') {
            return Ok(());
        }
        if is_section {
            self.section(pos, split.words);
            if let Some(condition) = &unknown {
                self.push(undecided(pos, condition));
            }
        } else if !self.set_variable(&split) {
            let doubts = doubts(&split);
            let mut statement = Statement::new(pos, split.words);
            statement.doubts = doubts;
            if self.sections.len() == 1 {
                let text = "before the first section; import the files in the order in which HAProxy reads them";
                statement = Statement::unread(pos, ".line", statement.label(), text.to_owned());
            }
            self.push(statement);
        }
        Ok(())
    }

    fn push(&mut self, statement: Statement) {
        self.push_to(self.sections.len() - 1, statement);
    }

    fn push_to(&mut self, index: usize, statement: Statement) {
        if let Some(section) = self.sections.get_mut(index) {
            section.header.block.push(statement);
            section.size += 1;
        }
    }

    /// Applies a line that sets or unsets environment variables. `false`: it is another line.
    fn set_variable(&mut self, split: &SplitLine) -> bool {
        match &*split.words {
            [keyword, name, value] if keyword == "setenv" || keyword == "presetenv" => {
                let is_default = keyword == "presetenv";
                if !is_default || self.variable(name).is_none() {
                    let is_guess = is_default || !split.guesses.is_empty();
                    self.variables.insert(
                        name.clone(),
                        Some(VariableValue { text: value.clone(), is_guess }),
                    );
                }
            }
            [keyword, names @ ..] if keyword == "unsetenv" => {
                self.variables.extend(names.iter().map(|name| (name.clone(), None)));
            }
            _ => return false,
        }
        true
    }

    fn section(&mut self, pos: SourcePos, mut words: Vec<String>) {
        let at = words.iter().position(|word| word == "from");
        let from = at.map(|at| words.split_off(at).get(1).cloned().unwrap_or_default());
        let rest = words.split_off(words.len().min(2));
        let mut header = Statement::new(pos, words);
        let is_defaults = header.keyword() == "defaults";
        // A new defaults section inherits nothing.
        let inherits = is_proxy(header.keyword()) || (is_defaults && from.is_some());
        let defaults = self.defaults.get(&from).copied().filter(|_| inherits);
        if let (Some(from), None, true) = (from, defaults, inherits) {
            let text = "there is no defaults section with this name".to_owned();
            header.block.push(Statement::unread(pos, ".from", from, text));
        }
        if !rest.is_empty() {
            // Before HAProxy 1.6, an address could follow the name.
            header.block.push(Statement::new(pos, [vec!["bind".to_owned()], rest].concat()));
        }
        if is_defaults {
            let index = self.sections.len();
            self.defaults.extend([(None, index), (Some(header.word(1).to_owned()), index)]);
        }
        let size = defaults
            .and_then(|index| self.sections.get(index))
            .map_or(0, |defaults| defaults.size + 1);
        self.inherited = self.inherited.saturating_add(size);
        self.sections.push(HaproxySection { header, defaults, size });
    }

    /// `.if`, `.elif`, `.else` and `.endif`.
    fn condition(&mut self, pos: SourcePos, split: &SplitLine) -> Result<(), ImportError> {
        let (keyword, rest) =
            split.words.split_first().map_or(("", &[][..]), |(first, rest)| (first, rest));
        let mut branch = match (keyword, self.branches.last().cloned()) {
            (".if", outer) => Branch {
                pos,
                section: self.sections.len() - 1,
                is_active: false,
                is_done: outer.as_ref().is_some_and(|outer| !outer.is_active),
                unknown: outer.and_then(|outer| outer.unknown),
            },
            (".elif" | ".else" | ".endif", Some(branch)) => {
                self.branches.pop();
                branch
            }
            _ => return Err(self.sources.syntax(pos, SyntaxError::Conditional)),
        };
        if keyword == ".endif" {
            self.doubt_next_line(&branch);
            return Ok(());
        }
        branch.is_active = !branch.is_done;
        if keyword != ".else" && !branch.is_done {
            let condition = rest.join(" ");
            let is_set =
                |name: &str| self.variable(name).is_some() || self.variables.contains_key(name);
            let defined = |name: &str| is_set(name).then(|| self.variable(name).is_some());
            let result = holds(&condition, &defined).filter(|_| split.guesses.is_empty());
            // If the result is unknown, the affected listeners are written commented out, but one
            // branch still has to be chosen. Assume that unknown variables are not set, and that
            // HAProxy has all features.
            let guess =
                || holds(&condition, &|name| Some(self.variable(name).is_some())).unwrap_or(true);
            branch.is_active = result.unwrap_or_else(guess);
            if result.is_none() {
                self.undecided.push(pos);
                branch.unknown = Some(sanitize(&condition));
            }
        }
        branch.is_done |= branch.is_active;
        self.doubt_next_line(&branch);
        self.branches.push(branch);
        Ok(())
    }

    fn doubt_next_line(&mut self, branch: &Branch) {
        let doubt = branch.unknown.as_ref().map(|condition| undecided(branch.pos, condition));
        self.pending.extend(doubt.map(|doubt| (branch.section, doubt)));
    }
}

fn undecided(pos: SourcePos, condition: &str) -> Statement {
    let text = "depends on a variable that is not set here, or on the build of HAProxy; set the variable, or delete the branches that do not apply";
    Statement::unread(pos, ".if", format!(".if {condition}"), text.to_owned())
}

/// A doubt for each variable that may have another value where HAProxy runs.
fn doubts(split: &SplitLine) -> Vec<Doubt> {
    let keyword = split.words.first().map_or("", String::as_str);
    let doubts = split.guesses.iter().map(|guess| {
        let is_address = match keyword {
            "server" | "nameserver" => guess.word <= 2,
            "server-template" => guess.word <= 3,
            "bind" => guess.word == 1 && !guess.has_value,
            _ => false,
        };
        let is_harmless = is_address || is_listed("timeout maxconn nbthread http-check tcp-check", keyword);
        let text = if guess.has_value {
            "not set here, so its default is used; set it as for HAProxy, and import again"
        } else {
            "not set here: addresses get its value when tidegate starts; for anything else, set it and import again"
        };
        let level = if is_harmless { NoteLevel::Todo } else { NoteLevel::Closes };
        Doubt { word: guess.word, level, what: guess.name.clone(), text: text.to_owned() }
    });
    doubts.collect()
}

/// Whether a condition holds; `None` if that is unknown.
fn holds(text: &str, defined: &dyn Fn(&str) -> Option<bool>) -> Option<bool> {
    /// Limits the recursion: each operator is one call.
    const OPERATORS_MAX: usize = 100;
    let text = text.trim();
    if text.matches(['!', '|', '&']).nth(OPERATORS_MAX).is_some() {
        return None;
    }
    if let Some((left, right)) = text.split_once("||") {
        return Some(holds(left, defined)? | holds(right, defined)?);
    }
    if let Some((left, right)) = text.split_once("&&") {
        return Some(holds(left, defined)? & holds(right, defined)?);
    }
    if let Some(rest) = text.strip_prefix('!') {
        return holds(rest, defined).map(|holds| !holds);
    }
    let Some((name, arguments)) = text.strip_suffix(')').and_then(|text| text.split_once('('))
    else {
        return match text {
            "" => Some(false),
            number => number.parse::<i64>().ok().map(|number| number != 0),
        };
    };
    match (name, arguments.split_once(',')) {
        ("defined", None) => defined(arguments),
        ("streq", Some((first, second))) => Some(first == second),
        ("strneq", Some((first, second))) => Some(first != second),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_decided_only_by_variables_that_are_set() {
        let defined = |name: &str| (name == "HOST").then_some(true);
        for (text, expected) in [
            ("", Some(false)),
            ("1", Some(true)),
            ("0", Some(false)),
            ("defined(HOST)", Some(true)),
            ("defined(OTHER)", None),
            ("!defined(HOST) || streq(a,a)", Some(true)),
            ("defined(HOST) && strneq(a,a)", Some(false)),
            ("(1 || 0) && 0", None),
            ("version_atleast(2.4)", None),
        ] {
            assert_eq!(holds(text, &defined), expected, "{text}");
        }
    }
}
