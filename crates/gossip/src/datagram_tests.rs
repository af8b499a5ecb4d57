//! Tests of sealed datagrams.
#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use super::*;
use crate::keyring::generate_key;
use proptest::prelude::*;

const NOW_MS: u64 = 1_700_000_000_000;

struct Fixture {
    keyring: Keyring,
    cluster: ClusterTag,
    replay: ReplayWindow,
    now: Instant,
}

impl Fixture {
    fn new() -> Self {
        Self {
            keyring: Keyring::new(&[generate_key().unwrap()]).unwrap(),
            cluster: ClusterTag::new("tier"),
            replay: ReplayWindow::default(),
            now: Instant::now(),
        }
    }

    fn seal(&self, counter: u64, body: &[u8]) -> Vec<u8> {
        let header = DatagramHeader {
            kind: DatagramKind::Push,
            part: 0,
            parts: 1,
            session: [3; 16],
            counter,
            unix_ms: NOW_MS,
        };
        seal(&self.keyring, &self.cluster, &header, body).unwrap()
    }

    fn open(&mut self, datagram: &[u8]) -> Result<Vec<u8>, RejectReason> {
        let mut copy = datagram.to_vec();
        open(&self.keyring, &self.cluster, &mut self.replay, NOW_MS, self.now, &mut copy)
            .map(|(_, body)| body.to_vec())
    }
}

#[test]
fn what_is_sealed_opens_once() {
    let mut fixture = Fixture::new();
    let datagram = fixture.seal(1, b"facts");
    assert_eq!(datagram.len(), 5 + OVERHEAD_BYTES);
    assert_eq!(fixture.open(&datagram), Ok(b"facts".to_vec()));
    assert_eq!(fixture.open(&datagram), Err(RejectReason::Replay));
}

#[test]
fn every_single_flipped_bit_is_refused() {
    let mut fixture = Fixture::new();
    let datagram = fixture.seal(1, b"facts");
    for bit in 0..datagram.len() * 8 {
        let mut altered = datagram.clone();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert!(fixture.open(&altered).is_err(), "bit {bit}");
    }
    assert!(fixture.open(&datagram).is_ok(), "and none of them used up the counter");
}

#[test]
fn each_mistake_has_its_reason() {
    let mut fixture = Fixture::new();
    let good = fixture.seal(1, b"facts");
    let altered = |at: usize| {
        let mut copy = good.clone();
        copy[at] ^= 1;
        copy
    };
    for (case, datagram, reason) in [
        ("empty", Vec::new(), RejectReason::Short),
        ("one byte short", good[..OVERHEAD_BYTES - 1].to_vec(), RejectReason::Short),
        ("truncated", good[..good.len() - 1].to_vec(), RejectReason::Auth),
        ("magic", altered(0), RejectReason::Version),
        ("format version", altered(1), RejectReason::Version),
        ("cluster tag", altered(8), RejectReason::Cluster),
        ("key id", altered(12), RejectReason::Key),
        ("timestamp moved within the window", altered(16), RejectReason::Auth),
        ("body", altered(HEADER_BYTES), RejectReason::Auth),
        ("kind", altered(2), RejectReason::Auth),
    ] {
        assert_eq!(fixture.open(&datagram), Err(reason), "{case}");
    }
    let other = Fixture::new();
    assert_eq!(fixture.open(&other.seal(1, b"facts")), Err(RejectReason::Key));
    fixture.cluster = ClusterTag::new("another tier");
    assert_eq!(fixture.open(&good), Err(RejectReason::Cluster));
}

/// A datagram without a body, with another byte in its header.
fn sealed_with(fixture: &Fixture, at: usize, byte: u8) -> Vec<u8> {
    let mut datagram = fixture.seal(1, b"");
    datagram.truncate(HEADER_BYTES);
    datagram[at] = byte;
    let associated = fixture.cluster.associated(&datagram);
    let nonce = field(&datagram, 24);
    let tag =
        fixture.keyring.sealing(|_, key| key.seal(&nonce, &associated, &mut []).unwrap()).unwrap();
    datagram.extend_from_slice(&tag);
    datagram
}

#[test]
fn an_authentic_datagram_of_an_unknown_kind_has_its_own_reason() {
    let mut fixture = Fixture::new();
    let datagram = sealed_with(&fixture, 2, 9);
    assert_eq!(fixture.open(&datagram), Err(RejectReason::Kind));
}

#[test]
fn a_sender_with_a_key_is_recognized_in_a_later_format() {
    let mut fixture = Fixture::new();
    let mut datagram = sealed_with(&fixture, 1, 2);
    assert_eq!(fixture.open(&datagram), Err(RejectReason::Version));
    let mut altered = datagram.clone();
    altered[16] ^= 1;
    let identified = |datagram: &mut Vec<u8>| {
        let found = identify(&fixture.keyring, &fixture.cluster, datagram)?;
        Some((found.has_our_format, found.kind, found.unix_ms))
    };
    assert_eq!(identified(&mut altered), None);
    let found = Some((false, Some(DatagramKind::Push), NOW_MS));
    assert_eq!(identified(&mut datagram), found);
}

#[test]
fn a_cluster_id_with_the_same_tag_still_does_not_open() {
    let mut fixture = Fixture::new();
    let good = fixture.seal(1, b"facts");
    fixture.cluster = ClusterTag { id: (*b"other").into(), tag: fixture.cluster.tag };
    assert_eq!(fixture.open(&good), Err(RejectReason::Auth));
}

#[test]
fn the_time_window_is_thirty_seconds_both_ways() {
    for (shift_ms, expected) in [(-30_001, false), (-30_000, true), (30_000, true), (30_001, false)]
    {
        let mut fixture = Fixture::new();
        let mut datagram = fixture.seal(1, b"facts");
        let at = NOW_MS.checked_add_signed(shift_ms).unwrap();
        let opened = open(
            &fixture.keyring,
            &fixture.cluster,
            &mut fixture.replay,
            at,
            fixture.now,
            &mut datagram,
        );
        assert_eq!(opened.is_ok(), expected, "{shift_ms}");
        if !expected {
            assert_eq!(opened.unwrap_err(), RejectReason::Stale);
        }
    }
}

#[test]
fn a_clock_step_does_not_cut_off_a_known_session() {
    let mut fixture = Fixture::new();
    let (first, second) = (fixture.seal(1, b"facts"), fixture.seal(2, b"facts"));
    assert!(fixture.open(&first).is_ok());
    let mut open_later = |datagram: &[u8]| {
        let hour_later = NOW_MS + 3_600_000;
        let (keyring, cluster) = (&fixture.keyring, &fixture.cluster);
        let mut copy = datagram.to_vec();
        let now = fixture.now;
        open(keyring, cluster, &mut fixture.replay, hour_later, now, &mut copy).map(|_| ())
    };
    assert_eq!(open_later(&second), Ok(()));
    assert_eq!(open_later(&first), Err(RejectReason::Replay));
}

#[test]
fn labels_are_in_the_order_of_the_index() {
    for (index, (reason, label)) in RejectReason::ALL.into_iter().enumerate() {
        assert_eq!((reason.index(), reason.label()), (index, label));
    }
    for (index, (kind, label)) in DatagramKind::ALL.into_iter().enumerate() {
        assert_eq!(kind.index(), index, "{label}");
        assert_eq!(DatagramKind::from_code(kind as u8), Some(kind));
    }
}

proptest! {
    #[test]
    fn noise_never_opens(mut noise in proptest::collection::vec(any::<u8>(), 0..200), prefix in any::<bool>()) {
        let mut fixture = Fixture::new();
        if prefix {
            // Noise with the clear part of a valid header.
            let good = fixture.seal(1, b"");
            for (byte, known) in noise.iter_mut().zip(&good[..24]) {
                *byte = *known;
            }
        }
        prop_assert!(fixture.open(&noise).is_err());
    }
}
