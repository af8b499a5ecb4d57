//! Access by client address: the address lists of a listener, and the bans of the tier.
//!
//! The address is checked at accept, before a connection costs anything, or as soon as a balancer
//! in front has sent it.

use crate::listener::AddressSet;
use crate::listener::access::address_list::{self, InvalidList};
use arc_swap::ArcSwap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::encoding::text_lenient;
use tidegate_runtime::metrics::{self, DescriptorEncoder, Families};
use tidegate_wire::network::Network;
use tokio_util::sync::CancellationToken;

/// The list files of a listener, with one address or range per line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListFiles {
    /// `allow_file`: addresses that are accepted despite other lists, bans and limits per address.
    pub allow: Option<PathBuf>,
    /// `deny_file`: addresses that are refused.
    pub deny: Option<PathBuf>,
    /// `only_file`: all other addresses are refused, as if they were in `deny_file`.
    pub only: Option<PathBuf>,
}

/// The content of the list files.
#[derive(Clone, Debug, Default)]
pub struct AddressLists {
    allow: Arc<AddressSet>,
    deny: Arc<AddressSet>,
    /// Empty if the listener has no `only_file`, because [`read_list`] rejects an empty one.
    only: Arc<AddressSet>,
}

impl AddressLists {
    /// The addresses in one of the lists.
    pub fn get(&self, kind: ListKind) -> &AddressSet {
        match kind {
            ListKind::Allow => &self.allow,
            ListKind::Deny => &self.deny,
            ListKind::Only => &self.only,
        }
    }

    /// Whether `deny_file` or `only_file` refuses an address.
    fn denies(&self, client: IpAddr) -> bool {
        self.deny.contains(client) || (self.only.ranges() > 0 && !self.only.contains(client))
    }

    /// Whether `deny_file` or `only_file` alone refuses a whole network.
    fn denies_all_of(&self, network: Network) -> bool {
        self.deny.covers(network) || (self.only.ranges() > 0 && !self.only.touches(network))
    }
}

/// Which of a listener's address lists is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListKind {
    /// `allow_file`
    Allow,
    /// `deny_file`
    Deny,
    /// `only_file`
    Only,
}

impl ListKind {
    const ALL: [Self; 3] = [Self::Allow, Self::Deny, Self::Only];

    /// The key of the configuration.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Allow => "allow_file",
            Self::Deny => "deny_file",
            Self::Only => "only_file",
        }
    }
}

/// Why a list cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// The file does not exist or cannot be read.
    #[error("{}: cannot be read", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Some lines are neither an address nor a range, or there are too many.
    #[error("{}: {mistakes}", path.display())]
    Entries {
        /// The file.
        path: PathBuf,
        /// What is wrong with the lines.
        mistakes: InvalidList,
    },
    /// An `only_file` has no entry. That is what a failed download leaves, and it would lock out
    /// every client.
    #[error("{}: has no address, so every client would be refused; list those that may connect", path.display())]
    Empty {
        /// The file.
        path: PathBuf,
    },
}

impl ListFiles {
    /// The files that are configured.
    pub fn paths(&self) -> impl Iterator<Item = (ListKind, &PathBuf)> {
        ListKind::ALL.into_iter().filter_map(|kind| Some((kind, self.path(kind)?)))
    }

    const fn path(&self, kind: ListKind) -> Option<&PathBuf> {
        match kind {
            ListKind::Allow => self.allow.as_ref(),
            ListKind::Deny => self.deny.as_ref(),
            ListKind::Only => self.only.as_ref(),
        }
    }

    /// Reads the lists. Fails with the first one that cannot be used.
    pub fn read(
        &self,
        read: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<AddressLists, ListError> {
        let one = |kind| match self.path(kind) {
            Some(path) => read_list(kind, path, &read).map(Arc::new),
            None => Ok(Arc::default()),
        };
        Ok(AddressLists {
            allow: one(ListKind::Allow)?,
            deny: one(ListKind::Deny)?,
            only: one(ListKind::Only)?,
        })
    }
}

/// Reads one list.
pub fn read_list(
    kind: ListKind,
    path: &Path,
    read: impl Fn(&Path) -> io::Result<Vec<u8>>,
) -> Result<AddressSet, ListError> {
    let unreadable = |source| ListError::Read { path: path.to_owned(), source };
    let content = read(path).map_err(unreadable)?;
    let text = text_lenient(&content).map_err(|error| unreadable(io::Error::other(error)))?;
    let addresses = address_list::parse(&text).map_err(|mistakes| {
        let path = path.to_owned();
        ListError::Entries { path, mistakes }
    })?;
    if kind == ListKind::Only && addresses.ranges() == 0 {
        return Err(ListError::Empty { path: path.to_owned() });
    }
    Ok(addresses)
}

/// The addresses that are banned on the whole tier now. All listeners share them.
#[derive(Debug, Default)]
pub struct BannedAddresses {
    all: ArcSwap<AddressSet>,
    by_operators: ArcSwap<AddressSet>,
}

impl BannedAddresses {
    /// Replaces all bans. `by_operators` are those ordered by operators, without the automatic
    /// ones.
    pub fn set(&self, all: AddressSet, by_operators: AddressSet) {
        self.all.store(Arc::new(all));
        self.by_operators.store(Arc::new(by_operators));
    }

    /// The addresses that operators have banned.
    pub fn by_operators(&self) -> Arc<AddressSet> {
        self.by_operators.load_full()
    }

    /// Whether an address is banned.
    pub fn contains(&self, client: IpAddr) -> bool {
        self.all.load().contains(client)
    }
}

/// Decides which addresses may connect to a listener.
#[derive(Debug)]
pub struct AccessList {
    lists: ArcSwap<AddressLists>,
    /// Changed files that cannot be used, by [`ListKind`].
    refused: [AtomicBool; ListKind::ALL.len()],
    banned: Arc<BannedAddresses>,
    /// Cancelled when the lists have been set for the first time.
    is_filled: CancellationToken,
}

/// Which limits apply to an address that may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressAccess {
    /// In `allow_file`: no limit per address applies.
    Exempt,
    Limited,
}

impl AccessList {
    pub(crate) fn new(banned: Arc<BannedAddresses>) -> Self {
        Self {
            lists: ArcSwap::default(),
            refused: Default::default(),
            banned,
            is_filled: CancellationToken::new(),
        }
    }

    /// Waits for the first [`Self::replace_lists`]. Until then the lists are empty, and would let
    /// every address in. Cancel-safe.
    pub(crate) async fn filled(&self) {
        self.is_filled.cancelled().await;
    }

    /// Replaces all lists. Existing connections stay.
    pub fn replace_lists(&self, lists: AddressLists) {
        self.lists.store(Arc::new(lists));
        for refused in &self.refused {
            refused.store(false, Relaxed);
        }
        self.is_filled.cancel();
    }

    /// The current lists.
    pub fn lists(&self) -> Arc<AddressLists> {
        self.lists.load_full()
    }

    /// Replaces one of the lists.
    pub fn replace_list(&self, kind: ListKind, addresses: AddressSet) {
        let addresses = Arc::new(addresses);
        self.lists.rcu(|lists| {
            let mut lists = AddressLists::clone(lists);
            *match kind {
                ListKind::Allow => &mut lists.allow,
                ListKind::Deny => &mut lists.deny,
                ListKind::Only => &mut lists.only,
            } = Arc::clone(&addresses);
            lists
        });
        self.refused[kind as usize].store(false, Relaxed);
    }

    /// Sets whether a changed file cannot be used. The previous list then stays active. Returns the
    /// former value.
    pub fn set_refused(&self, kind: ListKind, is_refused: bool) -> bool {
        self.refused[kind as usize].swap(is_refused, Relaxed)
    }

    /// The lists whose changed files cannot be used.
    pub fn refused(&self) -> impl Iterator<Item = ListKind> {
        ListKind::ALL.into_iter().filter(|kind| self.refused[*kind as usize].load(Relaxed))
    }

    /// Whether an operator has banned this address. Automatic bans do not count.
    pub(crate) fn is_banned_by_operators(&self, client: IpAddr) -> bool {
        self.banned.by_operators.load().contains(client)
    }

    /// Whether `allow_file` contains an address of this network.
    pub fn exempts_any_of(&self, network: Network) -> bool {
        self.lists.load().allow.touches(network)
    }

    /// Whether a ban of the addresses in `bans` applies to a client of this listener. This decides
    /// what a ban refuses, counts and closes.
    pub fn is_hit_by(&self, bans: &AddressSet, client: IpAddr) -> bool {
        bans.contains(client) && !self.lists.load().allow.contains(client)
    }

    /// Whether all addresses of this network are refused.
    pub(crate) fn refuses_all_of(&self, network: Network) -> bool {
        let lists = self.lists.load();
        !lists.allow.touches(network)
            && (lists.denies_all_of(network) || self.banned.all.load().covers(network))
    }

    pub(crate) fn classify(&self, client: IpAddr) -> Result<AddressAccess, CloseReason> {
        let lists = self.lists.load();
        if lists.allow.contains(client) {
            return Ok(AddressAccess::Exempt);
        }
        if lists.denies(client) {
            return Err(CloseReason::AddressDenied);
        }
        if self.is_hit_by(&self.banned.all.load(), client) {
            return Err(CloseReason::Banned);
        }
        Ok(AddressAccess::Limited)
    }
}

/// Reports the changed list files that cannot be used, per listener name.
#[derive(Debug)]
pub struct ListCollector(pub Vec<(String, Arc<AccessList>)>);

impl metrics::Collector for ListCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        Families::new(encoder).gauge(
            "tidegate_address_lists_refused",
            "Changed address lists that cannot be used; the previous ones stay in force",
            self.0.iter().map(|(listener, access_list)| {
                ([("listener", listener.as_str())], access_list.refused().count() as u64)
            }),
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::listener::access::access_list::*;

    fn set(text: &str) -> AddressSet {
        address_list::parse(text).unwrap()
    }

    #[test]
    fn a_listener_waits_for_its_first_lists() {
        let access_list = AccessList::new(Arc::default());
        let mut filled = std::pin::pin!(access_list.filled());
        let mut task = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(filled.as_mut().poll(&mut task).is_pending());
        access_list.replace_lists(AddressLists::default());
        assert!(filled.as_mut().poll(&mut task).is_ready());
    }

    #[test]
    fn the_allow_list_overrides_the_deny_list_and_bans() {
        let banned = Arc::new(BannedAddresses::default());
        let access_list = AccessList::new(Arc::clone(&banned));
        let classify = |client: &str| access_list.classify(client.parse().unwrap());
        assert_eq!(classify("10.0.0.1"), Ok(AddressAccess::Limited));
        banned.set(set("10.0.0.0/24\n2001:db8::/32"), AddressSet::default());
        access_list.replace_list(ListKind::Allow, set("10.0.0.1\n10.0.1.1"));
        access_list.replace_list(ListKind::Deny, set("10.0.1.0/24"));
        for (client, result) in [
            ("10.0.0.1", Ok(AddressAccess::Exempt)),
            ("10.0.1.1", Ok(AddressAccess::Exempt)),
            ("10.0.0.2", Err(CloseReason::Banned)),
            ("::ffff:10.0.1.2", Err(CloseReason::AddressDenied)),
            ("2001:db8::1", Err(CloseReason::Banned)),
            ("10.0.2.1", Ok(AddressAccess::Limited)),
        ] {
            assert_eq!(classify(client), result, "{client}");
        }
        for (network, is_refused) in [
            ("10.0.0.0/24", false),
            ("10.0.0.2", true),
            ("10.0.1.0/24", false),
            ("10.0.1.128/25", true),
            ("10.0.2.0/24", false),
            ("2001:db8:1::/48", true),
        ] {
            let result = access_list.refuses_all_of(network.parse().unwrap());
            assert_eq!(result, is_refused, "{network}");
        }
    }

    #[test]
    fn the_only_list_refuses_all_others_and_exempts_nobody() {
        let banned = Arc::new(BannedAddresses::default());
        banned.set(set("10.0.0.3"), AddressSet::default());
        let access_list = AccessList::new(banned);
        access_list.replace_list(ListKind::Only, set("10.0.0.0/24\n10.0.7.7\n2001:db8::7"));
        access_list.replace_list(ListKind::Deny, set("10.0.0.2"));
        access_list.replace_list(ListKind::Allow, set("10.0.8.8"));
        for (client, result) in [
            ("10.0.0.1", Ok(AddressAccess::Limited)),
            ("::ffff:10.0.0.1", Ok(AddressAccess::Limited)),
            ("2001:db8::7", Ok(AddressAccess::Limited)),
            ("10.0.8.8", Ok(AddressAccess::Exempt)),
            ("10.0.0.2", Err(CloseReason::AddressDenied)),
            ("10.0.0.3", Err(CloseReason::Banned)),
            ("10.0.1.0", Err(CloseReason::AddressDenied)),
            ("::ffff:10.0.1.0", Err(CloseReason::AddressDenied)),
            ("2001:db8::8", Err(CloseReason::AddressDenied)),
        ] {
            assert_eq!(access_list.classify(client.parse().unwrap()), result, "{client}");
        }
        // The kernel may drop a network only if no accepted address is in it.
        for (network, is_refused) in [
            ("10.0.1.0/24", true),
            ("10.0.7.0/24", false),
            ("10.0.8.0/24", false),
            ("2001:db8:0:1::/64", true),
            ("2001:db8::/64", false),
        ] {
            let result = access_list.refuses_all_of(network.parse().unwrap());
            assert_eq!(result, is_refused, "{network}");
        }
    }

    #[test]
    fn an_empty_list_is_rejected_as_only_file_and_accepted_as_any_other() {
        for content in ["", "\u{feff}\r\n", "# 10.0.0.0/8\n"] {
            for kind in ListKind::ALL {
                let read = read_list(kind, Path::new("list"), |_| Ok(content.into()));
                let is_rejected = matches!(read, Err(ListError::Empty { .. }));
                assert_eq!(is_rejected, kind == ListKind::Only, "{kind:?} {content:?}");
            }
        }
    }

    #[test]
    fn a_list_with_an_invalid_line_is_rejected_with_its_file_name() {
        let files = ListFiles { deny: Some("deny.cidr".into()), ..ListFiles::default() };
        let read = |content: &'static [u8]| files.read(move |_| Ok(content.to_vec()));
        let lists = read(b"10.0.0.0/8\n10.1.0.0/16").unwrap();
        assert_eq!((lists.allow.ranges(), lists.deny.ranges()), (0, 1));
        let error = read(b"10.0.0.0/8\n10.0\n\xff\n").unwrap_err().to_string();
        assert!(error.starts_with("deny.cidr: "), "{error}");
        assert!(error.contains("line 2 \"10.0\", line 3"), "{error}");
        let wide = read(b"\xff\xfe1\x000\0.\x000\0.\x000\0.\x001\0\r\0\n\0").unwrap();
        assert!(wide.deny.contains("10.0.0.1".parse().unwrap()));
        let missing = files.read(|_| Err(io::ErrorKind::NotFound.into()));
        assert!(matches!(missing, Err(ListError::Read { .. })));
    }
}
