//! Directives and blocks of nginx.conf, with the files that it includes.

use crate::ledger::Statement;
use crate::note::SourcePos;
use crate::sources::{ImportError, InputFiles, SyntaxError, folder_of, join};
use glob::{MatchOptions, Pattern};
use std::iter::Peekable;
use std::str::Chars;

/// Maximum nesting depth of blocks; NGINX itself allows fewer.
const DEPTH_MAX: usize = 32;

/// Maximum nesting depth of includes.
const INCLUDES_MAX: usize = 16;

/// Maximum number of paths that a pattern stands for.
const MATCHES_MAX: usize = 10_000;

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
) -> Result<Vec<Statement>, ImportError> {
    let folder = folder_of(main).to_owned();
    let mut reader = Reader { folder, open: vec![main.to_owned()], sources };
    reader.file(file, text)
}

struct Reader<'a, 'f> {
    /// The folder of the main file. Relative paths of `include` begin there, whichever file has
    /// the directive.
    folder: String,
    /// Files that are being read, from the outermost.
    open: Vec<String>,
    sources: &'a mut InputFiles<'f>,
}

impl Reader<'_, '_> {
    fn file(&mut self, file: u32, text: &str) -> Result<Vec<Statement>, ImportError> {
        let mut tokens = Tokens { chars: text.chars().peekable(), line: 1 };
        // Blocks that are open, with their directive; the first is the file.
        let mut blocks: Vec<(Statement, Vec<Statement>)> = vec![Default::default()];
        let mut words: Vec<String> = Vec::new();
        let mut start = SourcePos { file, line: 1 };
        loop {
            let token = tokens.next();
            let pos = SourcePos { file, line: tokens.line };
            let token = token.map_err(|what| self.sources.syntax(pos, what))?;
            let Some(token) = token else { break };
            match token {
                Token::Word(word) => {
                    self.sources.count_words(file, 1)?;
                    if words.is_empty() {
                        let breaks = u32::try_from(word.matches('\n').count()).unwrap_or(0);
                        start = SourcePos { line: pos.line.saturating_sub(breaks), ..pos };
                    }
                    words.push(word);
                }
                Token::End => {
                    let directive = Statement::new(start, std::mem::take(&mut words));
                    let found = if directive.keyword() == "include" {
                        self.include(&directive)?
                    } else if directive.words.is_empty() {
                        Vec::new()
                    } else {
                        vec![directive]
                    };
                    if let Some((_, block)) = blocks.last_mut() {
                        block.extend(found);
                    }
                }
                Token::Open => {
                    let directive = Statement::new(start, std::mem::take(&mut words));
                    self.check_block(&directive, blocks.len())?;
                    if directive.keyword().ends_with("_by_lua_block") {
                        tokens.skip_block();
                        if let Some((_, block)) = blocks.last_mut() {
                            block.push(directive);
                        }
                    } else {
                        blocks.push((directive, Vec::new()));
                    }
                }
                Token::Close => {
                    if !words.is_empty() {
                        return Err(self.sources.syntax(start, SyntaxError::Semicolon));
                    }
                    let closed = blocks.pop().filter(|_| !blocks.is_empty());
                    let Some((mut directive, block)) = closed else {
                        return Err(self.sources.syntax(pos, SyntaxError::ClosingBrace));
                    };
                    directive.block = block;
                    if let Some((_, outer)) = blocks.last_mut() {
                        outer.push(directive);
                    }
                }
            }
        }
        if !words.is_empty() {
            return Err(self.sources.syntax(start, SyntaxError::Semicolon));
        }
        match (blocks.pop(), &*blocks) {
            (Some((_, directives)), []) => Ok(directives),
            (Some((open, _)), _) => Err(self.sources.syntax(open.pos, SyntaxError::OpenBrace)),
            (None, _) => Ok(Vec::new()),
        }
    }

    fn check_block(&self, directive: &Statement, depth: usize) -> Result<(), ImportError> {
        if depth >= DEPTH_MAX {
            return Err(self.sources.syntax(directive.pos, SyntaxError::Depth));
        }
        if directive.words.is_empty() {
            return Err(self.sources.syntax(directive.pos, SyntaxError::NamelessBlock));
        }
        Ok(())
    }

    /// The directives of the included files. For each that cannot be read there is one that closes
    /// the listeners around it.
    fn include(&mut self, directive: &Statement) -> Result<Vec<Statement>, ImportError> {
        let unread = |path: &str, why: &str| {
            let text = format!("{path}: {why}; what it contains is missing here");
            Statement::unread(directive.pos, "include", "include".to_owned(), text)
        };
        let pattern = directive.word(1);
        let paths = match self.matching(pattern) {
            Ok(paths) if directive.words.len() == 2 => paths,
            Ok(_) => return Ok(vec![unread(pattern, "more than one argument")]),
            // These folders may be missing: their files only load modules, and are rarely copied
            // along with the configuration.
            Err(_)
                if pattern.ends_with("modules-enabled/*.conf")
                    || pattern.ends_with("modules/*.conf") =>
            {
                return Ok(vec![Statement::new(directive.pos, vec!["load_module".to_owned()])]);
            }
            Err(why @ PatternError::NoFolder) => {
                let text = format!(
                    "{pattern}: {why}. NGINX then includes nothing, but on its host the directory may have access rules. If it is missing there, too, create it empty"
                );
                return Ok(vec![Statement::unread(
                    directive.pos,
                    "include",
                    "include".to_owned(),
                    text,
                )]);
            }
            Err(why) => return Ok(vec![unread(pattern, &why.to_string())]),
        };
        let mut found = Vec::new();
        for path in paths {
            if self.open.contains(&path) || self.open.len() >= INCLUDES_MAX {
                found.push(unread(&path, "includes itself, or too many others"));
                continue;
            }
            match self.sources.read(&path) {
                Ok((file, text)) => {
                    self.open.push(path);
                    found.extend(self.file(file, &text)?);
                    self.open.pop();
                }
                // `mime.types` may be missing, because it only has a `types` block.
                Err(ImportError::Unreadable { .. })
                    if path.rsplit('/').next() == Some("mime.types") =>
                {
                    found.push(Statement::new(directive.pos, vec!["types".to_owned()]));
                }
                Err(ImportError::Unreadable { path, why }) => found.push(unread(&path, &why)),
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The files that a pattern stands for, in NGINX's order.
    fn matching(&self, pattern: &str) -> Result<Vec<String>, PatternError> {
        let Some(first) = pattern.find(['*', '?', '[']) else {
            return Ok(vec![join(&self.folder, pattern)]);
        };
        let (fixed, rest) =
            pattern.split_at(folder_of(pattern.get(..first).unwrap_or_default()).len());
        let start = join(&self.folder, fixed);
        let mut paths = vec![if start.is_empty() { ".".to_owned() } else { start }];
        let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
        let files = self.sources.files();
        for (depth, part) in rest.split('/').filter(|part| !["", "."].contains(part)).enumerate() {
            let wanted = Pattern::new(&part.replace("[^", "[!")).ok();
            let wanted =
                wanted.filter(|_| !part.contains("[:") && !part.contains('\\') && part != "..");
            let wanted = wanted.ok_or(PatternError::Unsupported)?;
            let mut inside = Vec::new();
            for folder in paths {
                match files.list(&folder) {
                    Some(listed) => inside.extend(listed),
                    None if depth > 0 && files.exists(&folder) => {}
                    None => return Err(PatternError::NoFolder),
                }
            }
            inside.retain(|path| {
                wanted.matches_with(path.rsplit('/').next().unwrap_or_default(), options)
            });
            if inside.len() > MATCHES_MAX {
                return Err(PatternError::TooManyFiles);
            }
            paths = inside;
        }
        paths.sort();
        Ok(paths)
    }
}

/// Why the files of an `include` are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum PatternError {
    #[error("a pattern that is not supported")]
    Unsupported,
    #[error("a directory that is missing or cannot be read")]
    NoFolder,
    #[error("too many files")]
    TooManyFiles,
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

    fn next(&mut self) -> Result<Option<Token>, SyntaxError> {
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

    fn quoted(&mut self, quote: char) -> Result<String, SyntaxError> {
        let mut word = String::new();
        loop {
            match self.take() {
                None => return Err(SyntaxError::Quote),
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
