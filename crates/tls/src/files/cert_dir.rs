//! A folder of certificates and keys, as written by certbot, lego, acme.sh, Caddy, dehydrated,
//! cert-manager, HAProxy and mkcert.
//!
//! A pair is either two files whose names [`pair_names`](super::pair_names) knows, in the folder
//! itself or up to two folders below, or one file with both. Certificates and keys that belong to
//! no pair are reported. Server names come from the certificates, not from file names.

use super::TlsFiles;
use super::pair_names::{FolderListing, is_key, is_of_no_server, may_hold_both};
use super::report::{FileReport, TlsReport};
use crate::settings::{PairSettings, ServerSettings};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub(crate) const KEY: &str = "cert_dir";

/// Caddy has a folder per CA, and in it one per name.
const DEPTH_MAX: usize = 2;

/// Certificate and key.
type PairPaths = (PathBuf, PathBuf);

/// All pairs of the folder, sorted, with the name `default` first. `None`: the folder cannot be
/// read or has no pair, which has been reported. Half of a pair is left out, unless the pair is
/// `known`: then the other half is being written.
pub(crate) fn pairs<'k>(
    folder: &Path,
    files: &TlsFiles<'_>,
    known: &'k [PairSettings],
    report: &mut TlsReport,
) -> Option<Vec<PairSettings>> {
    let mut file = FileReport { key: KEY.to_owned(), path: folder, report };
    let entries = match files.list(folder) {
        Ok(entries) => entries,
        Err(error) => {
            return file.mistake(None, format_args!("cannot read the directory: {error}"));
        }
    };
    let by_files = |pair: &'k PairSettings| [(&*pair.cert, pair), (&*pair.key, pair)];
    let scan = FolderScan { files, known: known.iter().flat_map(by_files).collect() };
    let mut pairs = scan.folder(folder, &entries, 0, &mut file);
    if pairs.is_empty() {
        let advice = "no certificate with a key in it: NAME.crt and NAME.key, NAME/tls.crt and NAME/tls.key, \
                      NAME/fullchain.pem and NAME/privkey.pem, or NAME.pem with both";
        return file.mistake(None, advice);
    }
    let is_default = |(cert, _): &PairPaths| {
        let relative = cert.strip_prefix(folder).unwrap_or(cert);
        let first = relative.iter().next().map(Path::new);
        first.and_then(Path::file_stem) == Some("default".as_ref())
    };
    pairs.sort();
    pairs.dedup();
    // Clients that send no server name get the first pair, so the order must not change: the
    // default, the plain layouts, the others.
    pairs.sort_by_key(|pair| (!is_default(pair), !is_plain_in(folder, pair)));
    let pair =
        |(cert, key)| PairSettings { config_key: KEY.to_owned(), cert, key, client_ca: None };
    Some(pairs.into_iter().map(pair).collect())
}

/// Whether this pair has one of the plain layouts, such as `NAME.crt` with `NAME.key`.
pub(crate) fn is_plain(settings: &ServerSettings, pair: &PairSettings) -> bool {
    let folder = settings.cert_dir.as_deref().unwrap_or_else(|| Path::new(""));
    is_plain_in(folder, &(pair.cert.clone(), pair.key.clone()))
}

/// `NAME.crt`, `.cer` or `.pem` in the folder itself; one folder below, `tls.crt` with `tls.key` or
/// `fullchain.pem` with `privkey.pem`.
fn is_plain_in(folder: &Path, (cert, key): &PairPaths) -> bool {
    let within = |path: &Path| path.strip_prefix(folder).ok().map(Path::to_path_buf);
    let (Some(cert), Some(key)) = (within(cert), within(key)) else {
        return false;
    };
    let name = |path: &Path| path.file_name().map(ToOwned::to_owned);
    match cert.iter().count() {
        1 => ["crt", "cer", "pem"].iter().any(|form| cert.extension() == Some(form.as_ref())),
        2 => {
            [("tls.crt", "tls.key"), ("fullchain.pem", "privkey.pem")].iter().any(|(one, other)| {
                name(&cert) == Some((*one).into()) && name(&key) == Some((*other).into())
            })
        }
        _ => false,
    }
}

/// The private keys in `cert_dir`, to check their permissions.
pub fn keys_in_folder(settings: &ServerSettings, files: &TlsFiles<'_>) -> Vec<PathBuf> {
    let found = settings.cert_dir.as_deref();
    // Mistakes in the folder are reported where the certificates are read.
    let found = found.and_then(|folder| pairs(folder, files, &[], &mut TlsReport::default()));
    found.into_iter().flatten().map(|pair| pair.key).collect()
}

struct FolderScan<'a, 'f> {
    files: &'a TlsFiles<'f>,
    /// The pairs that were found at the last reading, by the path of the certificate and by that
    /// of the key.
    known: HashMap<&'a Path, &'a PairSettings>,
}

/// The content of a file that belongs to no pair by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnpairedFile {
    Both,
    Key,
    /// The certificate of a server or a client.
    Certificate,
    /// A certificate or a key, under an unexpected name.
    OddName,
    Unreadable,
    Nothing,
}

impl UnpairedFile {
    const fn describe(self) -> &'static str {
        match self {
            Self::Key => "has no certificate beside it",
            Self::Certificate => "has no key beside it",
            Self::OddName => "is named neither like a certificate nor like a key",
            Self::Unreadable => "cannot be read",
            Self::Both | Self::Nothing => "is not needed",
        }
    }
}

impl FolderScan<'_, '_> {
    fn folder(
        &self,
        folder: &Path,
        entries: &[PathBuf],
        depth: usize,
        file: &mut FileReport<'_>,
    ) -> Vec<PairPaths> {
        let names = entries.iter().filter_map(|path| path.file_name()?.to_str());
        let names = FolderListing::new(names);
        let taken = names.pairs();
        let pairs = taken.iter();
        let pairs = pairs.map(|(cert, key)| (folder.join(cert), folder.join(key)));
        let mut pairs: Vec<_> = pairs.collect();
        if depth > 0 && !pairs.is_empty() {
            // The other files are other formats of the same pair, or former ones.
            return pairs;
        }
        let mut left_out = Vec::new();
        for name in &names.all {
            let is_taken = taken.contains_key(name) || names.certificate_of(name).is_some();
            if is_taken || is_of_no_server(name) || names.has_key(name) {
                continue;
            }
            let path = folder.join(name);
            if let Some(below) = self.below(&path, name, depth, file) {
                pairs.extend(below);
                continue;
            }
            if let Some(pair) = self.known.get(&*path) {
                pairs.push((pair.cert.clone(), pair.key.clone()));
                continue;
            }
            match self.classify(&path, name) {
                UnpairedFile::Both => pairs.push((path.clone(), path)),
                UnpairedFile::Nothing => {}
                kind => left_out.push((path, kind)),
            }
        }
        if depth == 0 || !pairs.is_empty() {
            for (path, kind) in left_out {
                let (name, why) = (path.display(), kind.describe());
                file.warning(None, format_args!("{name} {why} and is left out"));
            }
        } else if let Some((_, first)) = left_out.first() {
            let what = if left_out.iter().all(|(_, kind)| kind == first) {
                "half of a pair"
            } else {
                "certificates and keys that are no pair by their names,"
            };
            let name = folder.display();
            file.warning(None, format_args!("{name} has {what} and is left out"));
        }
        pairs
    }

    /// The pairs of a subfolder. `None`: it is a file.
    fn below(
        &self,
        path: &Path,
        name: &str,
        depth: usize,
        file: &mut FileReport<'_>,
    ) -> Option<Vec<PairPaths>> {
        if may_hold_both(name) || is_key(name) {
            return None;
        }
        match self.files.list(path) {
            Ok(entries) if depth < DEPTH_MAX => Some(self.folder(path, &entries, depth + 1, file)),
            Ok(_) => Some(Vec::new()),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotADirectory | ErrorKind::NotFound) =>
            {
                None
            }
            Err(error) => {
                let name = path.display();
                file.warning(None, format_args!("{name} cannot be read and is left out: {error}"));
                Some(Vec::new())
            }
        }
    }

    fn classify(&self, path: &Path, name: &str) -> UnpairedFile {
        if is_key(name) {
            return UnpairedFile::Key;
        }
        let is_well_named = may_hold_both(name);
        let Ok(content) = self.files.read(path) else {
            return if is_well_named { UnpairedFile::Unreadable } else { UnpairedFile::Nothing };
        };
        let has = |mark: &[u8]| content.windows(mark.len()).any(|bytes| bytes == mark);
        match (has(b"BEGIN CERTIFICATE-----"), has(b"PRIVATE KEY-----")) {
            (false, false) => UnpairedFile::Nothing,
            (true, false) if is_ca_certificate(&content) => UnpairedFile::Nothing,
            _ if !is_well_named => UnpairedFile::OddName,
            (true, true) => UnpairedFile::Both,
            (true, false) => UnpairedFile::Certificate,
            (false, true) => UnpairedFile::Key,
        }
    }
}

/// Whether the first certificate is a CA's, which belongs to no server.
fn is_ca_certificate(content: &[u8]) -> bool {
    let Ok(der) = CertificateDer::from_pem_slice(content) else {
        return false;
    };
    x509_parser::parse_x509_certificate(&der).is_ok_and(|(_, certificate)| certificate.is_ca())
}

#[cfg(test)]
mod tests {
    use crate::files::cert_dir::*;
    use crate::testing::{Ca, MemoryFolder, pair};

    const KEY: &str = "-----BEGIN PRIVATE KEY-----";

    fn found(names: &[&str]) -> (Vec<String>, TlsReport) {
        let both = format!("{}{KEY}", pair().cert.pem());
        let authority = Ca::new("issuer").pem();
        let mut folder = MemoryFolder::default();
        for name in names {
            // A mark before the name gives the content, if the name does not.
            let (name, content) = match name.split_at(1) {
                ("+", name) => (name, &*both),
                ("^", name) => (name, &*authority),
                ("-", name) => (name, "something else"),
                _ if is_key(name) || name.contains("key.pem") => (*name, KEY),
                _ => (*name, both.strip_suffix(KEY).unwrap()),
            };
            folder.write(&format!("certs/{name}"), content);
        }
        let mut report = TlsReport::default();
        let pairs = pairs(Path::new("certs"), &folder.files(), &[], &mut report);
        let shown = |pair: PairSettings| {
            let path = |path: PathBuf| path.strip_prefix("certs").unwrap().display().to_string();
            format!("{} {}", path(pair.cert), path(pair.key))
        };
        let pairs = pairs.unwrap_or_default().into_iter().map(shown);
        (pairs.collect(), report)
    }

    fn warnings(report: &TlsReport) -> Vec<&str> {
        let warnings = report.warnings.iter();
        warnings.map(|warning| warning.message.as_str()).collect()
    }

    #[test]
    fn the_layouts_of_the_usual_tools_are_known() {
        let (pairs, report) = found(&[
            // lego
            "b.example.crt",
            "b.example.key",
            "^b.example.issuer.crt",
            "-b.example.json",
            "+b.example.pem",
            // Kubernetes
            "c/tls.crt",
            "c/tls.key",
            "^c/ca.crt",
            "+c/tls-combined.pem",
            "..data/tls.crt",
            "..data/tls.key",
            // certbot
            "d.example/fullchain.pem",
            "d.example/privkey.pem",
            "d.example/cert.pem",
            "-README",
            // HAProxy
            "+e.pem",
            "+e.pem.ecdsa",
            "+e.pem.rsa",
            "-e.pem.ocsp",
            "^e.pem.issuer",
            "f.example.pem",
            "f.example.pem.key",
            // acme.sh
            "g.example_ecc/fullchain.cer",
            "g.example_ecc/g.example.cer",
            "g.example_ecc/g.example.key",
            "^g.example_ecc/ca.cer",
            // Caddy
            "h-directory/h.example/h.example.crt",
            "h-directory/h.example/h.example.key",
            // dehydrated
            "i.example/cert-17.pem",
            "i.example/fullchain-17.pem",
            "i.example/fullchain.pem",
            "i.example/privkey-17.pem",
            "i.example/privkey.pem",
            "default.key",
            "default.crt",
        ]);
        let expected = [
            "default.crt default.key",
            "b.example.crt b.example.key",
            "c/tls.crt c/tls.key",
            "d.example/fullchain.pem d.example/privkey.pem",
            "e.pem e.pem",
            "f.example.pem f.example.pem.key",
            "i.example/fullchain.pem i.example/privkey.pem",
            "e.pem.ecdsa e.pem.ecdsa",
            "e.pem.rsa e.pem.rsa",
            "g.example_ecc/fullchain.cer g.example_ecc/g.example.key",
            "h-directory/h.example/h.example.crt h-directory/h.example/h.example.key",
        ];
        assert_eq!(pairs, expected);
        assert_eq!(report, TlsReport::default());
    }

    #[test]
    fn half_of_a_pair_is_reported() {
        let (pairs, report) = found(&["a.key", "b.crt", "c/tls.key", "d.crt", "d.key"]);
        assert_eq!(pairs, ["d.crt d.key"]);
        let expected = [
            "certs/a.key has no certificate beside it and is left out",
            "certs/b.crt has no key beside it and is left out",
            "certs/c has half of a pair and is left out",
        ];
        assert_eq!(sorted(warnings(&report)), expected);
        let (pairs, report) = found(&["-README"]);
        assert!(pairs.is_empty() && report.mistakes.len() == 1);
    }

    #[test]
    fn certificates_and_keys_with_unexpected_names_are_reported() {
        let (pairs, report) = found(&[
            "a.crt",
            "a.key",
            "a.crt.bak",
            "a.crt~",
            "b/one.pem",
            "b/other.key",
            "c.pem",
            "^d/root.pem",
            "^root.pem",
            "-dhparam.pem",
            "-notes.txt",
        ]);
        assert_eq!(pairs, ["a.crt a.key"]);
        let expected = [
            "certs/a.crt.bak is named neither like a certificate nor like a key and is left out",
            "certs/a.crt~ is named neither like a certificate nor like a key and is left out",
            "certs/b has certificates and keys that are no pair by their names, and is left out",
            "certs/c.pem has no key beside it and is left out",
        ];
        assert_eq!(sorted(warnings(&report)), expected);
    }

    #[test]
    fn half_of_a_known_pair_is_being_written_and_stays() {
        let mut folder = MemoryFolder::default();
        folder.write("certs/a.crt", "new");
        folder.write("certs/b/privkey.pem", KEY);
        let known = |cert: &str, key: &str| PairSettings {
            config_key: super::KEY.to_owned(),
            cert: cert.into(),
            key: key.into(),
            client_ca: None,
        };
        let known = [
            known("certs/a.crt", "certs/a.key"),
            known("certs/b/fullchain.pem", "certs/b/privkey.pem"),
            known("certs/gone.crt", "certs/gone.key"),
        ];
        let mut report = TlsReport::default();
        let pairs = pairs(Path::new("certs"), &folder.files(), &known, &mut report);
        assert_eq!(pairs.unwrap(), known[..2]);
        assert_eq!(report, TlsReport::default());
    }

    fn sorted(mut messages: Vec<&str>) -> Vec<&str> {
        messages.sort_unstable();
        messages
    }
}
