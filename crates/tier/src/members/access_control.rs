//! Whether members let the same clients in. A listener's *access control* is its client CAs,
//! its revoked certificates, and whether it has address lists.
//!
//! Unlike the fingerprints of a configuration, the digest holds no defaults, so members of
//! different releases compare it. The digest of settings that a release has must therefore never
//! change.
//!
//! The digest leaves out the entries of address lists, paths, server certificates, and the dates of
//! revocation lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// What decides who gets in at one listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenerAccessControl {
    /// A digest of how client certificates are verified. `None`: none are requested.
    pub certificates: Option<u64>,
    /// Only the presence of a list counts, because its entries may differ between hosts.
    pub has_allow_file: bool,
    /// See `has_allow_file`.
    pub has_deny_file: bool,
    /// See `has_allow_file`.
    pub has_only_file: bool,
}

impl ListenerAccessControl {
    fn bytes(self) -> impl Iterator<Item = u8> {
        // `only_file` takes a spare bit. Another byte would change the digest of every listener.
        let refusing = u8::from(self.has_deny_file) | u8::from(self.has_only_file) << 1;
        let lists = [u8::from(self.has_allow_file), refusing];
        self.certificates.unwrap_or(0).to_be_bytes().into_iter().chain(lists)
    }
}

/// The access control of all listeners of a member. The default stands for a member without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessDigest {
    ports: u32,
    controls: u32,
    controls_by_port: u32,
}

impl AccessDigest {
    /// The digest of listeners with these ports and access control.
    pub fn of(listeners: impl IntoIterator<Item = (u16, ListenerAccessControl)>) -> Self {
        let listeners = BTreeSet::from_iter(listeners);
        let (ports, controls): (BTreeSet<_>, BTreeSet<_>) = listeners.iter().copied().unzip();
        if controls.iter().all(|one| *one == ListenerAccessControl::default()) {
            return Self::default();
        }
        let by_port =
            listeners.into_iter().flat_map(|(port, one)| one.bytes().chain(port.to_be_bytes()));
        Self {
            ports: hash(ports.into_iter().flat_map(u16::to_be_bytes)),
            controls: hash(controls.into_iter().flat_map(ListenerAccessControl::bytes)),
            controls_by_port: hash(by_port),
        }
    }

    /// Whether any listener has access control.
    pub fn is_any(self) -> bool {
        self != Self::default()
    }

    /// Whether two members let different clients in. Members on one host have different ports,
    /// which alone is no difference.
    pub const fn differs(self, other: Self) -> bool {
        if self.ports == other.ports {
            self.controls_by_port != other.controls_by_port
        } else {
            self.controls != other.controls
        }
    }

    /// The number to add to the hash of a member's listener settings, which operators compare
    /// between members. It is in the upper 32 bits, because the table of members shows only the
    /// first eight hex digits of that hash by default.
    pub fn fingerprint(self) -> u64 {
        u64::from(self.controls_by_port) << 32
    }

    /// The section of a record. It is empty without access control, so that it costs no allocation.
    pub(super) fn encode(self) -> Vec<u8> {
        let parts = [self.ports, self.controls, self.controls_by_port];
        if self.is_any() { parts.map(u32::to_be_bytes).concat() } else { Vec::new() }
    }

    /// A later release may append more.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let [ports, controls, controls_by_port] =
            bytes.as_chunks().0.first_chunk()?.map(u32::from_be_bytes);
        Some(Self { ports, controls, controls_by_port })
    }
}

fn hash(bytes: impl Iterator<Item = u8>) -> u32 {
    u32::try_from(xxh3_64(&bytes.collect::<Vec<_>>()) >> 32).unwrap_or(0)
}

/// Since when other members have had other access control than this one, by their names.
#[derive(Debug, Default)]
pub struct AccessDifferences(BTreeMap<String, Instant>);

impl AccessDifferences {
    /// Returns the `others` that differ from `own`, each with the seconds since the first review in
    /// a row that found it so.
    pub fn review<'m>(
        &mut self,
        own: AccessDigest,
        others: impl Iterator<Item = (&'m str, AccessDigest)>,
        now: Instant,
    ) -> Vec<(String, u64)> {
        let former = std::mem::take(&mut self.0);
        let mut differing = Vec::new();
        for (name, _) in others.filter(|(_, access_control)| access_control.differs(own)) {
            let since = former.get(name).copied().unwrap_or(now);
            self.0.insert(name.to_owned(), since);
            differing.push((name.to_owned(), now.saturating_duration_since(since).as_secs()));
        }
        differing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const OPEN: ListenerAccessControl = ListenerAccessControl {
        certificates: None,
        has_allow_file: false,
        has_deny_file: false,
        has_only_file: false,
    };
    const MTLS: ListenerAccessControl = ListenerAccessControl { certificates: Some(1), ..OPEN };

    #[test]
    fn members_differ_in_their_access_control_but_not_in_ports_alone() {
        let own = AccessDigest::of([(1883, OPEN), (8883, MTLS)]);
        for (other, differs) in [
            ([(8883, MTLS), (1883, OPEN)], false),
            ([(1884, OPEN), (8884, MTLS)], false),
            ([(1883, OPEN), (8883, OPEN)], true),
            ([(1883, MTLS), (8883, OPEN)], true),
            ([(1884, MTLS), (8884, MTLS)], true),
            ([(1883, OPEN), (8883, ListenerAccessControl { certificates: Some(2), ..OPEN })], true),
            ([(1883, OPEN), (8883, ListenerAccessControl { has_allow_file: true, ..MTLS })], true),
            ([(1883, OPEN), (8883, ListenerAccessControl { has_deny_file: true, ..MTLS })], true),
            ([(1883, OPEN), (8883, ListenerAccessControl { has_only_file: true, ..MTLS })], true),
        ] {
            let received = AccessDigest::decode(&AccessDigest::of(other).encode()).unwrap();
            assert_eq!(own.differs(received), differs, "{other:?}");
        }
        assert_eq!(AccessDigest::decode(&[1; 11]), None);
    }

    #[test]
    fn each_combination_of_lists_has_its_own_digest() {
        let digests = (0..8).map(|bits: u8| {
            let lists = ListenerAccessControl {
                has_allow_file: bits & 1 != 0,
                has_deny_file: bits & 2 != 0,
                has_only_file: bits & 4 != 0,
                ..OPEN
            };
            AccessDigest::of([(1883, lists)]).encode()
        });
        assert_eq!(digests.collect::<BTreeSet<_>>().len(), 8);
    }

    #[test]
    fn the_digest_is_a_contract_between_releases() {
        assert_eq!(
            AccessDigest::of([(1883, OPEN), (8883, MTLS)]).encode(),
            [174, 96, 115, 113, 227, 28, 139, 175, 128, 15, 107, 16]
        );
        let lists = ListenerAccessControl { has_allow_file: true, has_deny_file: true, ..MTLS };
        assert!(lists.bytes().eq([0, 0, 0, 0, 0, 0, 0, 1, 1, 1]));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
    fn a_difference_lasts_until_the_members_agree() {
        let mut differences = AccessDifferences::default();
        let mut now = Instant::now();
        for (access_control, expected) in
            [(MTLS, Some(0)), (MTLS, Some(9)), (OPEN, None), (MTLS, Some(0))]
        {
            let others = [("lb-2", AccessDigest::of([(1883, access_control)]))].into_iter();
            let found = differences.review(AccessDigest::default(), others, now);
            assert_eq!(found.first().map(|(_, for_s)| *for_s), expected);
            now += Duration::from_secs(9);
        }
    }
}
