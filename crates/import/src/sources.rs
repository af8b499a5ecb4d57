//! The files that are read: limits for all of them together, and their names in comments.

use crate::note::SourcePos;
use std::cell::Cell;
use std::collections::HashMap;
use std::io;

/// All files together, in bytes. Large configurations have a few megabytes, mostly of servers and
/// maps.
const BYTES_MAX: usize = 64 << 20;

/// Number of files. A folder that was named by mistake can have any number.
const FILES_MAX: usize = 10_000;

/// Words in all files together, and lines of one list. Each takes some hundred bytes of memory,
/// however short it is.
const WORDS_MAX: usize = 2_000_000;

/// Addresses with ports that the source listens on. A configuration of tidegate has no room for
/// more listeners.
const PORTS_MAX: usize = 20_000;

/// Ranges of addresses that the rules of one listener may copy: the longest list twice. Each takes
/// up to a hundred bytes.
const RANGES_MAX: usize = 5_000_000;

/// Files and environment variables.
pub trait FileAccess {
    /// The value of an environment variable.
    fn variable(&self, name: &str) -> Option<String>;

    /// The text of a file. Operators read the error, which need not name the path.
    fn read(&self, path: &str) -> io::Result<String>;

    /// Whether there is a file at this path.
    fn exists(&self, path: &str) -> bool;

    /// The paths in a folder; `None` if it is no folder, or cannot be read.
    fn list(&self, folder: &str) -> Option<Vec<String>>;
}

/// Why an import fails as a whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// A file that the command line names.
    #[error("{path}: {why}")]
    Unreadable {
        /// The path of the file, as it was named.
        path: String,
        /// The error of the system or the decoder.
        why: String,
    },
    /// None of the formats.
    #[error(
        "{0}: not recognised; `tidegate import` reads haproxy.cfg (also in a ConfigMap), nginx.conf, and the ConfigMap tcp-services of ingress-nginx as YAML or JSON"
    )]
    UnknownFormat(String),
    /// The folder has no file that its program would read.
    #[error("{0}: a directory without *.cfg, nginx.conf, *.conf or *.yaml; name a file")]
    EmptyFolder(String),
    /// Quotes or braces do not match, so what follows would be misread.
    #[error("{path}:{line}: {what}")]
    Syntax {
        /// The file.
        path: String,
        /// From 1.
        line: u32,
        /// What is wrong there.
        what: SyntaxError,
    },
    /// The file is neither YAML nor JSON.
    #[error(
        "{path}:{line}: {what}; if this is a template, import what `helm template` makes of it"
    )]
    Yaml {
        /// The file.
        path: String,
        /// From 1.
        line: u32,
        /// The key in that line, and the message of the parser.
        what: String,
    },
    /// The file has nothing but comments and white space.
    #[error("{0}: the file is empty, or has only comments")]
    Empty(String),
    /// The input is larger than any real configuration of a balancer.
    #[error("{path}: more than {limit}; name only the files of the balancer")]
    LimitExceeded {
        /// The file at which the limit was exceeded.
        path: String,
        /// The limit and what it counts.
        limit: String,
    },
    /// The rules of a section in this file would take gigabytes.
    #[error(
        "{0}: the rules of one section test more than {RANGES_MAX} address ranges, where each rule counts its lists, and each limit the addresses of the rules before it; join rules that have the same action"
    )]
    TooManyRanges(String),
}

/// Why the rest of a file cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the message describes each variant")]
pub enum SyntaxError {
    #[error("a single quote without an end")]
    SingleQuote,
    #[error("a double quote without an end")]
    DoubleQuote,
    #[error("a quote without an end")]
    Quote,
    #[error("a variable without }}")]
    Variable,
    #[error("an .if without .endif")]
    OpenIf,
    #[error("an unknown directive, or one without .if")]
    Conditional,
    #[error("a directive without ; at its end")]
    Semicolon,
    #[error("a }} without {{")]
    ClosingBrace,
    #[error("a {{ without }}")]
    OpenBrace,
    #[error("a {{ without a directive")]
    NamelessBlock,
    #[error("too many blocks within each other")]
    Depth,
    #[error("a line of more than 1 MiB, with its variables")]
    LongLine,
}

/// Reads files, and remembers their names.
pub(crate) struct InputFiles<'f> {
    files: &'f dyn FileAccess,
    names: Vec<String>,
    numbers: HashMap<String, u32>,
    /// Files read, also those that were read several times.
    reads: usize,
    /// The bytes read, including text that is made from the files, such as the values of
    /// variables.
    bytes: Cell<usize>,
    words: Cell<usize>,
    ports: usize,
}

impl<'f> InputFiles<'f> {
    pub(crate) fn new(files: &'f dyn FileAccess) -> Self {
        Self {
            files,
            names: Vec::new(),
            numbers: HashMap::new(),
            reads: 0,
            bytes: Cell::new(0),
            words: Cell::new(0),
            ports: 0,
        }
    }

    pub(crate) fn files(&self) -> &'f dyn FileAccess {
        self.files
    }

    /// Replaces folders by the files in them that the program would read.
    pub(crate) fn expand(&self, paths: &[String]) -> Result<Vec<String>, ImportError> {
        let mut expanded = Vec::new();
        for path in paths {
            let Some(mut inside) = self.files.list(path) else {
                expanded.push(path.clone());
                continue;
            };
            // HAProxy reads *.cfg of a folder in this order, and NGINX begins with nginx.conf.
            inside.sort();
            let of = |ending: &str| -> Vec<String> {
                inside.iter().filter(|path| path.ends_with(ending)).cloned().collect()
            };
            let kinds = [".cfg", "/nginx.conf", ".conf", ".yaml", ".yml"].map(of);
            let Some(found) = kinds.into_iter().find(|found| !found.is_empty()) else {
                return Err(ImportError::EmptyFolder(path.clone()));
            };
            expanded.extend(found);
        }
        Ok(expanded)
    }

    pub(crate) fn is_read(&self, path: &str) -> bool {
        self.numbers.contains_key(path)
    }

    /// Reads a file. The number stands for it in [`SourcePos`].
    pub(crate) fn read(&mut self, path: &str) -> Result<(u32, String), ImportError> {
        self.reads += 1;
        if self.reads > FILES_MAX {
            return Err(limit_exceeded(path, format!("{FILES_MAX} files")));
        }
        let text = self.files.read(path).map_err(|error| ImportError::Unreadable {
            path: path.to_owned(),
            why: error.to_string(),
        })?;
        Ok((self.add(path, &text)?, text))
    }

    /// Counts a file that has been read, and returns its number.
    pub(crate) fn add(&mut self, path: &str, text: &str) -> Result<u32, ImportError> {
        let number = *self.numbers.entry(path.to_owned()).or_insert_with(|| {
            self.names.push(path.to_owned());
            u32::try_from(self.names.len() - 1).unwrap_or(u32::MAX)
        });
        self.count_bytes(number, text.len())?;
        Ok(number)
    }

    /// Counts text of a file, or text that is made from it, towards the limit.
    pub(crate) fn count_bytes(&self, file: u32, bytes: usize) -> Result<(), ImportError> {
        self.bytes.set(self.bytes.get().saturating_add(bytes));
        if self.bytes.get() > BYTES_MAX {
            let limit = format!("{} MiB in all files", BYTES_MAX >> 20);
            return Err(limit_exceeded(self.name(file), limit));
        }
        Ok(())
    }

    pub(crate) fn count_words(&self, file: u32, words: usize) -> Result<(), ImportError> {
        self.words.set(self.words.get().saturating_add(words));
        if self.words.get() > WORDS_MAX {
            return Err(limit_exceeded(self.name(file), format!("{WORDS_MAX} words in all files")));
        }
        Ok(())
    }

    /// Counts ports of a section with this many lines. These count as words, because they are
    /// converted again for each port.
    pub(crate) fn count_ports(
        &mut self,
        file: u32,
        ports: usize,
        lines: usize,
    ) -> Result<(), ImportError> {
        self.ports += ports;
        if self.ports > PORTS_MAX {
            return Err(limit_exceeded(self.name(file), format!("{PORTS_MAX} ports")));
        }
        self.count_for_port(file, ports.saturating_mul(lines), 0)
    }

    /// Counts words that are converted again for a port. Fails also if there is no room for as many
    /// for each of `ports_left`.
    pub(crate) fn count_for_port(
        &self,
        file: u32,
        words: usize,
        ports_left: usize,
    ) -> Result<(), ImportError> {
        self.words.set(self.words.get().saturating_add(words));
        if self.words.get().saturating_add(words.saturating_mul(ports_left)) > WORDS_MAX {
            let limit = format!("{WORDS_MAX} words and lines for all ports");
            return Err(limit_exceeded(self.name(file), limit));
        }
        Ok(())
    }

    pub(crate) fn name(&self, file: u32) -> &str {
        self.names.get(file as usize).map_or("", String::as_str)
    }

    pub(crate) fn syntax(&self, pos: SourcePos, what: SyntaxError) -> ImportError {
        ImportError::Syntax { path: self.name(pos.file).to_owned(), line: pos.line, what }
    }

    /// `haproxy.cfg:12, 14 and 3 more`
    pub(crate) fn format_positions(&self, format_positions: &[SourcePos]) -> String {
        const SHOWN_MAX: usize = 6;
        let mut file = None;
        let shown = format_positions.iter().take(SHOWN_MAX).map(|pos| {
            if file.replace(pos.file) == Some(pos.file) {
                pos.line.to_string()
            } else {
                format!("{}:{}", self.name(pos.file), pos.line)
            }
        });
        let shown = shown.collect::<Vec<_>>().join(", ");
        match format_positions.len().checked_sub(SHOWN_MAX) {
            Some(more @ 1..) => format!("{shown} and {more} more"),
            _ => shown,
        }
    }
}

/// Counts the ranges of addresses that the rules of a listener copy. A rule copies each list that
/// it names, and a limit the addresses that reach it, so a short source can take gigabytes.
#[derive(Default)]
pub(crate) struct CopiedRanges(Cell<usize>);

impl CopiedRanges {
    /// Counts ranges that are about to be copied. `false`: they are too many, so leave them out.
    /// [`Self::finish_listener`] then fails.
    pub(crate) fn allow(&self, ranges: usize) -> bool {
        self.0.set(self.0.get().saturating_add(ranges));
        !self.is_exceeded()
    }

    /// Whether the import will fail, so that further work on this listener is wasted.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.0.get() > RANGES_MAX
    }

    /// Ends the count for a listener of the file `path`.
    pub(crate) fn finish_listener(&self, path: &str) -> Result<(), ImportError> {
        if self.0.take() > RANGES_MAX {
            return Err(ImportError::TooManyRanges(path.to_owned()));
        }
        Ok(())
    }
}

pub(crate) fn limit_exceeded(path: &str, limit: String) -> ImportError {
    ImportError::LimitExceeded { path: path.to_owned(), limit }
}

/// The text of a file with an entry in each line, such as a map.
pub(crate) fn read_list(files: &dyn FileAccess, path: &str) -> io::Result<String> {
    let text = files.read(path)?;
    if text.lines().nth(WORDS_MAX).is_some() {
        return Err(io::Error::other(format!("more than {WORDS_MAX} lines")));
    }
    Ok(text)
}

/// The folder of a file, with a slash at the end; empty for the current one.
pub(crate) fn folder_of(path: &str) -> &str {
    path.rfind('/').map_or("", |end| path.get(..=end).unwrap_or_default())
}

/// A path as seen from a folder.
pub(crate) fn join(folder: &str, path: &str) -> String {
    if path.starts_with('/') || folder.is_empty() {
        return path.to_owned();
    }
    let slash = if folder.ends_with('/') { "" } else { "/" };
    format!("{folder}{slash}{}", path.strip_prefix("./").unwrap_or(path))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::FileAccess;
    use std::io;

    /// Files with their texts.
    pub(crate) struct FakeFolder<'a>(pub(crate) &'a [(&'a str, &'a str)]);

    impl FileAccess for FakeFolder<'_> {
        fn variable(&self, _: &str) -> Option<String> {
            None
        }
        fn read(&self, path: &str) -> io::Result<String> {
            let file = self.0.iter().find(|(name, _)| *name == path);
            file.map(|(_, text)| (*text).to_owned()).ok_or_else(|| io::Error::other("none"))
        }
        fn exists(&self, path: &str) -> bool {
            self.read(path).is_ok()
        }
        fn list(&self, _: &str) -> Option<Vec<String>> {
            None
        }
    }
}
