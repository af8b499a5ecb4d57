//! Bans of clients by common name, client id or user name: which names can be banned, whom a ban
//! hits, and which listeners cannot enforce it.
//!
//! Connections keep only the beginning of a long name. A ban of that beginning would hit every
//! client that shares it, so a longer name cannot be banned, and a name that was cut matches no ban.

use super::OrderContent;
use crate::rules::{NameDoubt, NameDoubts};
use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hasher};
use xxhash_rust::xxh3::xxh3_64;

/// Which of a client's names a ban applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BannedField {
    /// The common name of a verified certificate.
    CommonName,
    /// The client id that the broker knows, so after `mqtt.rewrite`.
    ClientId,
    /// The user name that the broker gets.
    Username,
}

impl BannedField {
    /// All fields, the one that is hardest to change first.
    pub const ALL: [Self; 3] = [Self::CommonName, Self::ClientId, Self::Username];

    /// The field's word in options, queries and stored orders.
    pub const fn label(self) -> &'static str {
        match self {
            Self::CommonName => "cn",
            Self::ClientId => "id",
            Self::Username => "username",
        }
    }

    /// The field with this label.
    pub fn of(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|field| field.label() == label)
    }

    /// The field in a sentence.
    pub const fn noun(self) -> &'static str {
        match self {
            Self::CommonName => "common name",
            Self::ClientId => "client id",
            Self::Username => "user name",
        }
    }

    /// The longest name that connections keep whole.
    pub const fn bytes_max(self) -> usize {
        match self {
            Self::ClientId => 256,
            Self::CommonName | Self::Username => 128,
        }
    }

    /// Whether a connection with these doubts has only the beginning of this name.
    pub const fn is_cut(self, doubts: NameDoubts) -> bool {
        doubts.has(match self {
            Self::CommonName => NameDoubt::CnCut,
            Self::ClientId => NameDoubt::ClientIdCut,
            Self::Username => NameDoubt::UsernameCut,
        })
    }
}

/// A name that is empty, or longer than connections keep it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("only a {} of 1 to {} bytes can be banned; ban another name of the client", .0.noun(), .0.bytes_max())]
pub struct NameLengthError(BannedField);

/// A name that can be banned. It may be any text, so it must be quoted wherever it is shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BannedName {
    field: BannedField,
    text: Box<str>,
}

impl BannedName {
    /// Checks the length of a name.
    ///
    /// # Errors
    /// [`NameLengthError`].
    pub fn new(field: BannedField, text: &str) -> Result<Self, NameLengthError> {
        if !(1..=field.bytes_max()).contains(&text.len()) {
            return Err(NameLengthError(field));
        }
        Ok(Self { field, text: text.into() })
    }

    /// Which of a client's names this is.
    pub const fn field(&self) -> BannedField {
        self.field
    }

    /// The name itself.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The subject of the stored order, such as `cn meter`.
    pub(super) fn subject(&self) -> String {
        format!("{} {}", self.field.label(), self.text)
    }

    /// `None`: a field of a later release.
    pub(super) fn of_subject(subject: &str) -> Option<Self> {
        let (label, text) = subject.split_once(' ')?;
        Self::new(BannedField::of(label)?, text).ok()
    }
}

/// An active ban of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameBan {
    /// The banned name.
    pub name: BannedName,
    /// The content of the order that set the ban.
    pub word: OrderContent,
}

/// The banned names, for the lookup of each client that connects.
#[derive(Clone, Debug, Default)]
pub struct NameBanSet([HashSet<Box<str>, BuildHasherDefault<NameHasher>>; 3]);

impl NameBanSet {
    /// Whether no name is banned.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(HashSet::is_empty)
    }

    /// The first banned name of a client. Reading a connection's names costs as much as the lookup,
    /// so `name_of` and `doubts` are only called when they matter.
    pub fn find<'a>(
        &self,
        name_of: impl Fn(BannedField) -> Option<&'a str>,
        doubts: impl Fn() -> NameDoubts,
    ) -> Option<(BannedField, &'a str)> {
        BannedField::ALL.into_iter().find_map(|field| {
            let banned = &self.0[field as usize];
            if banned.is_empty() {
                return None;
            }
            let name = name_of(field)?;
            (banned.contains(name) && !field.is_cut(doubts())).then_some((field, name))
        })
    }
}

impl<'a> FromIterator<&'a BannedName> for NameBanSet {
    fn from_iter<I: IntoIterator<Item = &'a BannedName>>(names: I) -> Self {
        let mut set = Self::default();
        for name in names {
            set.0[name.field as usize].insert(name.text.clone());
        }
        set
    }
}

/// Hashes one text, without the cost of a keyed hash. Only operators add names to the set, so
/// clients cannot fill it with collisions.
#[derive(Clone, Copy, Debug, Default)]
struct NameHasher(u64);

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= xxh3_64(bytes);
    }

    /// Skips the byte that ends every text.
    fn write_u8(&mut self, _: u8) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Where a listener gets verified common names from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommonNameSource {
    /// Every client needs a certificate.
    Required,
    /// Clients may send a certificate.
    Optional,
    /// The listener verifies none, but a balancer in front may report one.
    Balancer,
    /// The listener learns no common name.
    None,
}

/// What a listener learns about the names of its clients.
#[derive(Clone, Copy, Debug)]
pub struct ListenerSight {
    /// Where its common names come from.
    pub common_names: CommonNameSource,
    /// The listener reads CONNECT packets.
    pub reads_connect: bool,
    /// `tls.legacy_pool` passes some clients through.
    pub has_legacy_pool: bool,
    /// `mqtt.rewrite` replaces the name in question.
    pub rewrites_name: bool,
}

impl ListenerSight {
    /// Why a client may get past a ban of this field here, as the rest of a sentence that begins
    /// with the listener. `None`: none can.
    pub const fn blind_spot(self, field: BannedField) -> Option<&'static str> {
        let is_common_name = matches!(field, BannedField::CommonName);
        Some(match self.common_names {
            CommonNameSource::None if is_common_name => {
                "cannot see that name, because it verifies no client certificates"
            }
            CommonNameSource::Balancer if is_common_name => {
                "sees that name only if its balancer reports a verified certificate"
            }
            CommonNameSource::Optional if is_common_name => {
                "cannot see that name if the client leaves out its certificate"
            }
            _ if !is_common_name && !self.reads_connect => {
                "cannot see that name, because it does not read MQTT"
            }
            _ if self.has_legacy_pool => "cannot see that name for the clients of tls.legacy_pool",
            _ if self.rewrites_name => "sees that name only as mqtt.rewrite has changed it",
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::BannedField::{ClientId, CommonName, Username};
    use super::*;
    use crate::orders::{
        BANS_MAX, NAME_BAN, Order, OrderEntry, OrderLimitError, OrderSubject, OrderTable,
    };
    use std::time::Duration;

    fn name(field: BannedField, text: &str) -> BannedName {
        BannedName::new(field, text).unwrap()
    }

    fn entry(name: BannedName, on: bool, lasts: Option<Duration>) -> OrderEntry {
        OrderEntry { subject: OrderSubject::NameBan(name), on, lasts, reason: String::new() }
    }

    #[test]
    fn a_ban_hits_only_the_whole_name_in_its_own_field() {
        let set = NameBanSet::from_iter(&[name(ClientId, "meter"), name(Username, "a b")]);
        let whole = NameDoubts::default();
        for (field, text, doubts, is_hit) in [
            (ClientId, "meter", whole, true),
            (ClientId, "meter", whole.with(NameDoubt::UsernameCut, true), true),
            (ClientId, "meter", whole.with(NameDoubt::ClientIdCut, true), false),
            (ClientId, "Meter", whole, false),
            (ClientId, "meter ", whole, false),
            (ClientId, "mete", whole, false),
            (Username, "meter", whole, false),
            (CommonName, "meter", whole, false),
            (Username, "a b", whole, true),
            (Username, "a b", whole.with(NameDoubt::UsernameCut, true), false),
        ] {
            let found = set.find(|asked| (asked == field).then_some(text), || doubts);
            assert_eq!(found, is_hit.then_some((field, text)), "{field:?} {text:?} {doubts:?}");
        }
    }

    #[test]
    fn any_text_that_connections_keep_whole_can_be_banned_and_stored() {
        for field in BannedField::ALL {
            let longest = "x".repeat(field.bytes_max());
            for text in [" ", " a  b ", "-x/../\n\u{1b}\u{fc}", "10.0.0.1", &longest] {
                let name = name(field, text);
                assert_eq!(BannedName::of_subject(&name.subject()), Some(name));
            }
            for text in [String::new(), longest + "x"] {
                assert_eq!(BannedName::new(field, &text), Err(NameLengthError(field)));
            }
        }
        assert_eq!(BannedName::of_subject("serial 7A"), None);
    }

    #[test]
    fn a_ban_by_name_expires_can_be_lifted_and_is_no_other_order() {
        let mut table = OrderTable::default();
        let lasts = Some(Duration::from_secs(1));
        table.write(&entry(name(ClientId, "10.0.0.1"), true, lasts), 1, "a").unwrap();
        let order = table.write(&entry(name(CommonName, "meter"), true, None), 1, "a").unwrap();
        assert_eq!((order.kind, &*order.subject), (6, "cn meter"));
        assert_eq!(order.to_string(), "ban by name");
        assert_eq!([1, 1001].map(|wall_ms| table.name_bans(wall_ms).len()), [2, 1]);
        assert!(table.bans(1).is_empty() && table.of_endpoints(1).is_empty());
        table.write(&entry(name(CommonName, "meter"), false, None), 2, "a").unwrap();
        assert_eq!(table.name_bans(1001), []);
    }

    /// To 0.9.0, bans by name are what the kind after them is to this release.
    #[test]
    fn a_member_that_does_not_know_bans_by_name_stores_the_same_ones() {
        let (mut own, mut unaware) = (OrderTable::default(), OrderTable::default());
        let numbered = |number: usize| entry(name(ClientId, &number.to_string()), true, None);
        let unknown = |order: Order| Order { kind: NAME_BAN + 100, ..order };
        for number in 0..BANS_MAX {
            unaware.merge(unknown(own.write(&numbered(number), 1, "a").unwrap()), 1);
        }
        assert_eq!(own.write(&numbered(BANS_MAX), 1, "a"), Err(OrderLimitError(BANS_MAX)));
        // From a part of the tier that was cut off.
        let further = OrderTable::default().write(&numbered(BANS_MAX), 5000, "b").unwrap();
        own.merge(further.clone(), 5000);
        unaware.merge(unknown(further), 5000);
        assert_eq!(own.name_bans(5000).len(), BANS_MAX);
        assert_eq!(own.orders().into_iter().map(unknown).collect::<Vec<_>>(), unaware.orders());
    }

    #[test]
    fn a_listener_is_named_if_a_client_can_get_past_the_ban_there() {
        let full = ListenerSight {
            common_names: CommonNameSource::Required,
            reads_connect: true,
            has_legacy_pool: false,
            rewrites_name: false,
        };
        let with = |common_names| ListenerSight { common_names, ..full };
        for (sight, expected) in [
            (full, [false, false]),
            (with(CommonNameSource::Optional), [true, false]),
            (with(CommonNameSource::Balancer), [true, false]),
            (with(CommonNameSource::None), [true, false]),
            (ListenerSight { reads_connect: false, ..full }, [false, true]),
            (ListenerSight { has_legacy_pool: true, ..full }, [true, true]),
        ] {
            let found = [CommonName, ClientId].map(|field| sight.blind_spot(field).is_some());
            assert_eq!(found, expected, "{sight:?}");
        }
        assert!(ListenerSight { rewrites_name: true, ..full }.blind_spot(Username).is_some());
    }
}
