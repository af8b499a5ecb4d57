//! Reads the files of a listener: from a disk with a limit on their size, or from a table in tests.

pub(super) mod cert_dir;
pub(super) mod crl_content;
pub(super) mod crl_file;
pub(super) mod crl_scope;
pub(super) mod facts;
pub(super) mod key_kind;
pub(super) mod pair;
pub(super) mod pair_names;
pub(super) mod pem_file;
pub(super) mod pem_sections;
pub(super) mod report;
mod signature_checks;
pub(super) mod validity;

use crl_file::ParsedCrls;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_64;

/// Reads files and folders, and remembers which ones.
pub struct TlsFiles<'a> {
    read: Box<ReadFn<'a>>,
    read_long: Box<ReadFn<'a>>,
    list: Box<ListFn<'a>>,
    systems_cas: Option<PathBuf>,
    parsed_crls: Option<&'a ParsedCrls>,
    check_room: Box<CheckRoomFn<'a>>,
    digests: RefCell<FileDigests>,
}

/// Files and folders that were read, with a digest of their content. `None`: it could not be read.
pub(super) type FileDigests = BTreeMap<PathBuf, Option<u64>>;

type ReadFn<'a> = dyn Fn(&Path) -> io::Result<Vec<u8>> + 'a;
type CheckRoomFn<'a> = dyn Fn(u64) -> io::Result<()> + 'a;
type ListFn<'a> = dyn Fn(&Path) -> io::Result<Vec<PathBuf>> + 'a;

impl<'a> TlsFiles<'a> {
    /// `read` returns a file, or an error if it is implausibly large, `read_long` also larger ones,
    /// `list` the paths in a folder.
    pub fn new(
        read: impl Fn(&Path) -> io::Result<Vec<u8>> + 'a,
        read_long: impl Fn(&Path) -> io::Result<Vec<u8>> + 'a,
        list: impl Fn(&Path) -> io::Result<Vec<PathBuf>> + 'a,
    ) -> Self {
        Self {
            read: Box::new(read),
            read_long: Box::new(read_long),
            list: Box::new(list),
            systems_cas: None,
            parsed_crls: None,
            check_room: Box::new(|_| Ok(())),
            digests: RefCell::default(),
        }
    }

    /// Adds a file to the system's CAs, if the environment names one (`SSL_CERT_FILE`).
    #[must_use]
    pub fn with_systems_cas(mut self, path: Option<PathBuf>) -> Self {
        self.systems_cas = path;
        self
    }

    /// Takes unchanged revocation lists from `parsed`, and puts new ones there.
    #[must_use]
    pub const fn with_parsed_crls(mut self, parsed: &'a ParsedCrls) -> Self {
        self.parsed_crls = Some(parsed);
        self
    }

    /// Calls `check` with the size that the lists in a file of revocation lists have as PEM, before
    /// they are parsed. An error refuses the file.
    #[must_use]
    pub fn with_room_check(mut self, check: impl Fn(u64) -> io::Result<()> + 'a) -> Self {
        self.check_room = Box::new(check);
        self
    }

    /// Whether there is memory to parse this file. Otherwise it counts as unread, so that it is a
    /// change when a later attempt succeeds.
    fn check_room(&self, path: &Path, bytes: usize) -> io::Result<()> {
        (self.check_room)(bytes as u64).inspect_err(|_| {
            self.digests.borrow_mut().insert(path.to_owned(), None);
        })
    }

    pub(super) fn systems_cas(&self) -> Option<&Path> {
        self.systems_cas.as_deref()
    }

    pub(super) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_and_record(&self.read, path)
    }

    /// Reads a file with the higher size limit, for files that grow with the number of clients,
    /// such as revocation lists.
    pub(super) fn read_long(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_and_record(&self.read_long, path)
    }

    fn read_and_record(&self, read: &ReadFn<'a>, path: &Path) -> io::Result<Vec<u8>> {
        let content = read(path);
        let digest = content.as_deref().ok().map(xxh3_64);
        self.digests.borrow_mut().insert(path.to_owned(), digest);
        content
    }

    /// The digest of a file as it was last read.
    fn digest_of(&self, path: &Path) -> Option<u64> {
        *self.digests.borrow().get(path)?
    }

    /// The paths in a folder, sorted.
    pub(super) fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let listed = (self.list)(folder).map(|mut paths| {
            paths.sort();
            paths
        });
        let digest = listed.as_ref().ok().map(|paths| {
            let names = paths.iter();
            let names = names.map(|path| path.as_os_str().as_encoded_bytes());
            xxh3_64(&names.collect::<Vec<_>>().join(&0))
        });
        self.digests.borrow_mut().insert(folder.to_owned(), digest);
        listed
    }

    /// All files and folders that were requested, whether they exist or not. If one of them
    /// changes, the files have to be read again.
    pub(super) fn take_digests(&self) -> FileDigests {
        self.digests.take()
    }
}
