//! Finds the files of a certificate: by its path, or by the name that a `crt-store` section gives
//! it.

use super::parameters::Parameters;
use crate::certificates::pair;
use crate::differences::NO_STAPLING;
use crate::ledger::{Difference, Line, Statement, WordLedger};
use crate::note::{LeftOutLines, NoteLevel, Notes};
use crate::sources::{FileAccess, join};
use crate::value::TomlTable;
use std::collections::HashMap;

pub(super) const NOT_STORED: &str = "no crt-store loads this certificate; write cert and key";

/// Parameters that `load` and `ssl-f-use` have in common.
pub(super) const FILE_PARAMETERS: &str = "acme alias crt domains issuer key ocsp ocsp-update sctl";

/// Parameters of a certificate that HAProxy orders itself.
pub(super) const ACME_PARAMETERS: &str = "acme domains";

/// The TODO for those parameters and for an `acme` section. Only the operator can accept the CA's
/// terms, so the import writes no table.
pub(super) const ACME: &str = "not converted, so nothing renews the files that HAProxy has ordered. Write a table [acme] with the domains as names, and acme = true in place of cert and key in the listener's tls. Wildcards, DNS challenges and external accounts need lego instead (docs/acme.md)";

const DIFFERENCES: [Difference; 3] = [
    ("ocsp", NoteLevel::Todo, NO_STAPLING),
    ("sctl", NoteLevel::Todo, "tidegate sends only the timestamps that are in the certificate"),
    (ACME_PARAMETERS, NoteLevel::Todo, ACME),
];

/// `crt-base` and `key-base`.
#[derive(Clone, Copy)]
pub(super) struct BaseFolders<'s> {
    pub(super) certificates: &'s str,
    pub(super) keys: &'s str,
}

impl BaseFolders<'_> {
    /// `cert` and `key` for the parameters of `load` or `ssl-f-use`.
    fn load(self, parameters: &Parameters<'_>, files: &dyn FileAccess) -> Option<TomlTable> {
        parameters.report_all(&DIFFERENCES);
        if parameters.take("ocsp-update") == Some("on") {
            parameters.report("ocsp-update", NoteLevel::Todo, NO_STAPLING);
        }
        parameters.ignore("issuer");
        let path = join(self.certificates, parameters.take("crt")?);
        Some(match parameters.take("key") {
            Some(key) => pair(path, join(self.keys, key)),
            None => file(&path, files),
        })
    }
}

/// The certificates of all `crt-store` sections.
pub(super) struct CertificateStores<'s> {
    /// The base folders that the `global` section sets.
    folders: BaseFolders<'s>,
    /// `cert` and `key`, by the name that `crt` uses.
    pairs: HashMap<String, TomlTable>,
}

impl<'s> CertificateStores<'s> {
    pub(super) fn new(folders: BaseFolders<'s>) -> Self {
        Self { folders, pairs: HashMap::new() }
    }

    /// Adds the certificates of a section, and returns the comments about it.
    pub(super) fn read(
        &mut self,
        section: &'s Statement,
        files: &dyn FileAccess,
        left_out: &mut LeftOutLines,
    ) -> Notes {
        let ledger = WordLedger::new([section].into_iter().chain(&section.block));
        let store = ledger.value("crt-store").unwrap_or_default();
        let mut folders = self.folders;
        for line in ledger.lines() {
            match line.keyword() {
                "crt-base" => folders.certificates = line.value(),
                "key-base" => folders.keys = line.value(),
                "load" => {
                    let parameters = parameters(line);
                    let name = parameters.take("alias").or_else(|| parameters.take("crt"));
                    if let Some((name, pair)) = name.zip(folders.load(&parameters, files)) {
                        if store.is_empty() {
                            self.pairs.insert(name.to_owned(), pair.clone());
                        }
                        self.pairs.insert(format!("@{store}/{name}"), pair);
                    }
                }
                _ => {}
            }
        }
        ledger.finish(left_out)
    }

    /// The path for a value of `crt`. `None` if the value refers to a store.
    pub(super) fn path(&self, name: &str) -> Option<String> {
        let is_stored = name.starts_with('@') || self.pairs.contains_key(name);
        (!is_stored).then(|| join(self.folders.certificates, name))
    }

    pub(super) fn stored(&self, name: &str) -> Option<TomlTable> {
        self.pairs.get(name).cloned()
    }

    /// `cert` and `key` for a value of `crt` that is no folder. `None` if its store lacks it.
    pub(super) fn find(&self, name: &str, files: &dyn FileAccess) -> Option<TomlTable> {
        self.path(name).map(|path| file(&path, files)).or_else(|| self.stored(name))
    }

    /// Finds the certificate of an `ssl-f-use` line, which can also name the file of the key.
    pub(super) fn find_or_load(
        &self,
        parameters: &Parameters<'_>,
        files: &dyn FileAccess,
    ) -> Option<TomlTable> {
        let loaded = self.folders.load(parameters, files);
        let name = parameters.take("crt")?;
        if self.path(name).is_some() { loaded } else { self.stored(name) }
    }
}

/// Carries over the keyword `load` or `ssl-f-use`, and returns what follows it.
pub(super) fn parameters<'a>(line: &'a Line<'a>) -> Parameters<'a> {
    line.carry(0..1);
    let mut parameters = Parameters::default();
    parameters.read(line, 1);
    parameters
}

/// A file with certificate and key, or with the key in `PATH.key`.
fn file(path: &str, files: &dyn FileAccess) -> TomlTable {
    let beside = format!("{path}.key");
    pair(path, if files.exists(&beside) { &beside } else { path })
}
