//! The file with the certificate, its keys and the last attempt: `acme-ID.json` in the state folder.
//!
//! This is a stored format: each later release has to read it. The name has a hash of the subject
//! and not the instance's name, which changes with each start of a container. Instances may share
//! a folder, so each reads the file before it writes.

use super::keys::{AccountKey, TierKeys};
use super::now_s;
use crate::running::acme_exchange::ServedCertificate;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use tidegate_runtime::files::{self, FILE_BYTES_MAX};
use tidegate_tier::acme::attempt::OrderAttempt;
use tidegate_tls::{AcmeKeyType, AcmeSubject};

/// Only a change that an earlier release would misread raises it.
const VERSION: u32 = 1;

const PREFIX: &str = "acme-";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredCertificate {
    version: u32,
    directory: String,
    names: Vec<String>,
    key_type: String,
    pub(super) keys: Option<TierKeys>,
    /// The account for the next order, while `keys` has no usable one.
    pub(super) account: Option<AccountKey>,
    pub(super) attempt: Option<OrderAttempt>,
    /// What `renew --leaked` has replaced, until the CA has confirmed the revocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) leaked: Option<TierKeys>,
}

/// What a file has.
pub(super) enum StoredContent {
    Absent,
    Damaged,
    Readable(Box<StoredCertificate>),
}

impl StoredCertificate {
    pub(super) fn empty(subject: &AcmeSubject) -> Self {
        Self {
            version: VERSION,
            directory: subject.directory.clone(),
            names: subject.names.clone(),
            key_type: subject.key_type.word().to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        files::write_private(path, &serde_json::to_vec_pretty(self)?, true)
    }
}

pub(super) fn path(folder: &Path, subject: &AcmeSubject) -> PathBuf {
    folder.join(format!("{PREFIX}{:016x}.json", subject.id()))
}

/// Blocks. After an error the file must not be replaced, because it may be intact.
pub(super) fn read(path: &Path) -> io::Result<StoredContent> {
    #[derive(Deserialize)]
    struct Head {
        version: u32,
    }
    let content = match files::read(path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(StoredContent::Absent),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Vec::new(),
        content => content?,
    };
    if serde_json::from_slice(&content).is_ok_and(|head: Head| head.version > VERSION) {
        return Err(io::Error::other("it was written by a later release"));
    }
    // The parser's error is dropped, because it may quote a key.
    Ok(serde_json::from_slice(&content).map_or(StoredContent::Damaged, StoredContent::Readable))
}

/// The stored certificate with which listeners can begin, before any member is asked. Blocks.
///
/// Without one for this subject, it is the newest one of the same CA that shares a name. A restart
/// then keeps the former certificate after a change of `names`, as a reload does. An expired one is
/// only taken in an upgrade, since another member may have its successor.
pub(crate) fn certificate_for_start(
    folder: &Path,
    subject: &AcmeSubject,
    is_upgrade: bool,
) -> Option<ServedCertificate> {
    let paths = std::fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path());
    let paths = paths.filter(|path| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
            && path.extension().is_some_and(|extension| extension == "json")
    });
    let candidates = paths.filter_map(|path| {
        let StoredContent::Readable(stored) = read(&path).ok()? else {
            return None;
        };
        let StoredCertificate { directory, names, key_type, keys, .. } = *stored;
        let mut key_types = [AcmeKeyType::P256, AcmeKeyType::Rsa2048].into_iter();
        let key_type = key_types.find(|known| known.word() == key_type)?;
        let theirs = AcmeSubject { directory, names, key_type };
        let is_related = theirs.directory == subject.directory
            && theirs.names.iter().any(|name| subject.names.contains(name));
        let checked = keys.filter(|_| is_related)?.check(&theirs).ok()?;
        let rank = (theirs == *subject, checked.dates.not_before);
        (is_upgrade || !checked.dates.is_expired(now_s())).then_some((rank, checked.certificate))
    });
    let (_, certificate) = candidates.max_by_key(|(rank, _)| *rank)?;
    Some(ServedCertificate { subject: subject.clone(), certificate })
}
