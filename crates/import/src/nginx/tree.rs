//! Directives and blocks of nginx.conf, with the files that it includes.

use crate::note::{Notes, SourcePos};
use crate::sources::{ImportError, InputFiles, folder_of, join};
use std::iter::Peekable;
use std::str::Chars;
use tidegate_wire::mqtt::Pattern;

/// Maximum nesting depth of blocks; NGINX itself allows fewer.
const DEPTH_MAX: usize = 32;

/// Maximum nesting depth of includes.
const INCLUDES_MAX: usize = 16;

/// Included files that are irrelevant for an MQTT load balancer, and are rarely copied along.
const IGNORED_INCLUDES: [&str; 4] =
    ["mime.types", "_params", "modules-enabled/*.conf", "modules/*.conf"];

/// `name argument...;` or `name argument... { ... }`
#[derive(Clone, Debug, Default)]
pub(super) struct Directive {
    pub(super) pos: SourcePos,
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    /// Empty without a block.
    pub(super) block: Vec<Self>,
}

impl Directive {
    /// Empty if there is none.
    pub(super) fn argument(&self, index: usize) -> &str {
        self.arguments.get(index).map_or("", String::as_str)
    }

    /// The value of an argument such as `weight=5`.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        let mut arguments = self.arguments.iter();
        arguments.find_map(|argument| argument.strip_prefix(name)?.strip_prefix('='))
    }

    pub(super) fn has(&self, word: &str) -> bool {
        self.arguments.iter().any(|argument| argument == word)
    }
}

enum Token {
    Word(String),
    /// `;`
    End,
    Open,
    Close,
}

/// Reads a file and what it includes. `main` is the path of the file that NGINX is started with.
pub(super) fn read(
    main: &str,
    file: u32,
    text: &str,
    sources: &mut InputFiles<'_>,
    notes: &mut Notes,
) -> Result<Vec<Directive>, ImportError> {
    let folder = folder_of(main).to_owned();
    let mut reader = Reader { folder, open: vec![main.to_owned()], sources, notes };
    reader.file(file, text)
}

struct Reader<'a, 'f> {
    /// Included paths are relative to it, wherever they are included.
    folder: String,
    /// Files that are being read, from the outermost.
    open: Vec<String>,
    sources: &'a mut InputFiles<'f>,
    notes: &'a mut Notes,
}

impl Reader<'_, '_> {
    fn file(&mut self, file: u32, text: &str) -> Result<Vec<Directive>, ImportError> {
        let mut tokens = Tokens { chars: text.chars().peekable(), line: 1 };
        // Blocks that are open, with their directive; the first is the file.
        let mut blocks: Vec<(Directive, Vec<Directive>)> = vec![Default::default()];
        let mut words: Vec<String> = Vec::new();
        let mut start = SourcePos { file, line: 1 };
        loop {
            let token = tokens.next();
            let pos = SourcePos { file, line: tokens.line };
            let token = token.map_err(|what| self.sources.syntax(pos, what))?;
            let Some(token) = token else { break };
            match token {
                Token::Word(word) => {
                    if words.is_empty() {
                        let breaks = word.matches('\n').count();
                        let breaks = u32::try_from(breaks).unwrap_or_default();
                        start = SourcePos { line: pos.line.saturating_sub(breaks), ..pos };
                    }
                    words.push(word);
                }
                Token::End => {
                    let directive = directive(start, std::mem::take(&mut words));
                    let found = if directive.name == "include" {
                        self.include(&directive)?
                    } else if directive.name.is_empty() {
                        Vec::new()
                    } else {
                        vec![directive]
                    };
                    if let Some((_, block)) = blocks.last_mut() {
                        block.extend(found);
                    }
                }
                Token::Open => {
                    let directive = directive(start, std::mem::take(&mut words));
                    if blocks.len() >= DEPTH_MAX {
                        return Err(self
                            .sources
                            .syntax(start, "too many blocks within each other"));
                    }
                    if directive.name.ends_with("_by_lua_block") {
                        tokens.skip_block();
                    } else {
                        blocks.push((directive, Vec::new()));
                    }
                }
                Token::Close => {
                    if !words.is_empty() {
                        return Err(self.sources.syntax(start, "a directive without ; at its end"));
                    }
                    let closed = blocks.pop().filter(|_| !blocks.is_empty());
                    let Some((mut directive, block)) = closed else {
                        return Err(self.sources.syntax(pos, "a } without {"));
                    };
                    directive.block = block;
                    if let Some((_, outer)) = blocks.last_mut() {
                        outer.push(directive);
                    }
                }
            }
        }
        if !words.is_empty() {
            return Err(self.sources.syntax(start, "a directive without ; at its end"));
        }
        match (blocks.pop(), &*blocks) {
            (Some((_, directives)), []) => Ok(directives),
            (Some((open, _)), _) => Err(self.sources.syntax(open.pos, "a { without }")),
            (None, _) => Ok(Vec::new()),
        }
    }

    fn include(&mut self, directive: &Directive) -> Result<Vec<Directive>, ImportError> {
        let pattern = directive.argument(0);
        let pos = directive.pos;
        if IGNORED_INCLUDES.iter().any(|ending| pattern.ends_with(ending)) {
            return Ok(Vec::new());
        }
        let pattern = join(&self.folder, pattern);
        let mut found = Vec::new();
        for path in self.matching(&pattern) {
            if self.open.contains(&path) {
                self.notes.todo(pos, &path, "includes itself, and is read once");
                continue;
            }
            if self.open.len() >= INCLUDES_MAX {
                self.notes.todo(pos, &path, "not read: too many files include each other");
                continue;
            }
            match self.sources.read(&path) {
                Ok((file, text)) => {
                    self.open.push(path);
                    found.extend(self.file(file, &text)?);
                    self.open.pop();
                }
                Err(ImportError::Unreadable { path, why }) => {
                    let text = format!("{path}: {why}; what it contains is missing here");
                    self.notes.todo(pos, "include", text);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The files that a pattern stands for, in NGINX's order. Wildcards are only looked up in the last part.
    fn matching(&self, pattern: &str) -> Vec<String> {
        if !pattern.contains(['*', '?', '[']) {
            return vec![pattern.to_owned()];
        }
        let folder = folder_of(pattern);
        let listed = if folder.is_empty() { "." } else { folder };
        let mut paths = self.sources.files().list(listed).unwrap_or_default();
        paths.sort();
        let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
        let wanted = Pattern::new(name(pattern));
        let is_hidden = |name: &str| name.starts_with('.') && !wanted.as_str().starts_with('.');
        paths.retain(|path| !is_hidden(&name(path)) && wanted.matches(name(path).as_bytes()));
        paths
    }
}

fn directive(pos: SourcePos, words: Vec<String>) -> Directive {
    let mut words = words.into_iter();
    let name = words.next().unwrap_or_default();
    Directive { pos, name, arguments: words.collect(), block: Vec::new() }
}

struct Tokens<'t> {
    chars: Peekable<Chars<'t>>,
    /// From 1.
    line: u32,
}

impl Tokens<'_> {
    fn take(&mut self) -> Option<char> {
        let c = self.chars.next()?;
        self.line += u32::from(c == '\n');
        Some(c)
    }

    fn next(&mut self) -> Result<Option<Token>, &'static str> {
        loop {
            match self.chars.peek() {
                None => return Ok(None),
                Some(c) if c.is_whitespace() => {
                    self.take();
                }
                Some('#') => while self.take().is_some_and(|c| c != '\n') {},
                Some(_) => break,
            }
        }
        let Some(first) = self.take() else {
            return Ok(None);
        };
        Ok(Some(match first {
            ';' => Token::End,
            '{' => Token::Open,
            '}' => Token::Close,
            '"' | '\'' => Token::Word(self.quoted(first)?),
            first => Token::Word(self.plain(first)),
        }))
    }

    fn quoted(&mut self, quote: char) -> Result<String, &'static str> {
        let mut word = String::new();
        loop {
            match self.take() {
                None => return Err("a quote without an end"),
                Some(c) if c == quote => return Ok(word),
                Some('\\') => self.escaped(&mut word),
                Some(c) => word.push(c),
            }
        }
    }

    fn plain(&mut self, first: char) -> String {
        let mut word = String::new();
        let mut before = first;
        if first == '\\' {
            self.escaped(&mut word);
        } else {
            word.push(first);
        }
        while let Some(c) = self.chars.peek().copied() {
            // `${name}` is a part of the word.
            let is_variable = c == '{' && before == '$';
            if c.is_whitespace() || c == ';' || (c == '{' && !is_variable) {
                break;
            }
            self.take();
            before = c;
            if c == '\\' {
                self.escaped(&mut word);
            } else {
                word.push(c);
            }
        }
        word
    }

    /// What follows a backslash. Regular expressions keep theirs.
    fn escaped(&mut self, word: &mut String) {
        match self.take() {
            None => {}
            Some('t') => word.push('\t'),
            Some('r') => word.push('\r'),
            Some('n') => word.push('\n'),
            Some(c @ ('"' | '\'' | '\\')) => word.push(c),
            Some(c) => {
                word.push('\\');
                word.push(c);
            }
        }
    }

    /// The rest of a block in another language, whose braces match.
    fn skip_block(&mut self) {
        let mut depth = 1;
        while let Some(c) = self.take().filter(|_| depth > 0) {
            match c {
                '{' => depth += 1,
                '}' => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_end_where_nginx_ends_them() {
        let text = "map $a ${b}c{ \"x;\\\"y\" '#'; # no\n~^a\\.b$ 1;}a#b c;";
        let mut tokens = Tokens { chars: text.chars().peekable(), line: 1 };
        let mut shown = String::new();
        while let Some(token) = tokens.next().unwrap() {
            match token {
                Token::Word(word) => shown.extend(["<", &word, ">"]),
                Token::End => shown.push(';'),
                Token::Open => shown.push('{'),
                Token::Close => shown.push('}'),
            }
        }
        assert_eq!(shown, "<map><$a><${b}c>{<x;\"y><#>;<~^a\\.b$><1>;}<a#b><c>;");
        assert_eq!(tokens.line, 2);
    }
}
