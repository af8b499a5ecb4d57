//! Packet limits: the result does not depend on how reads split the stream. The accepted part ends
//! at a packet boundary, and bytes may bypass the inspector when it allows that.
//!
//! The first byte of the input selects the version and the limits, the second one the size of the
//! reads.

#![no_main]
#![allow(clippy::disallowed_methods, reason = "any instant does as a beginning")]

use libfuzzer_sys::fuzz_target;
use std::num::NonZeroU32;
use std::time::Instant;
use tidegate_wire::mqtt::{
    Breach, Decoded, EarlyPacket, FixedHeader, InspectionAction, PacketInspector, PacketLimits,
    Version,
};

fuzz_target!(|input: &[u8]| {
    let [choice, size, stream @ ..] = input else {
        return;
    };
    let (limits, size) = (limits(*choice), usize::from(*size).max(1));
    let version = [Version::V5, Version::V311][usize::from(choice & 1)];
    let early = EarlyPacket::find(&stream[..size.min(stream.len())]);
    assert!(early <= EarlyPacket::find(stream), "later bytes take nothing away");
    assert_eq!(EarlyPacket::find(EarlyPacket::whole(stream)), EarlyPacket::find(stream));
    let now = Instant::now();
    let start = (PacketInspector::new(version, now), now);
    let whole = judge(start, &limits, stream, usize::MAX, false);
    let tried = PacketLimits { shadow: true, ..limits.clone() };
    let told = judge(start, &tried, stream, usize::MAX, false);
    assert_eq!(whole.breaches.is_empty(), told.breaches.is_empty());
    assert!(whole.breaches.iter().all(|end| told.breaches.contains(end)));
    for skips in [false, true] {
        let cut = judge(start, &limits, stream, size, skips);
        assert_eq!(cut.breaches, whole.breaches);
        if whole.breaches.is_empty() {
            assert_eq!(cut, whole);
        } else {
            check_end(stream, whole.passed, cut.passed);
        }
        let cut = judge(start, &tried, stream, size, skips);
        assert_eq!(cut, told);
    }
});

/// Without splitting, the stream ends at a packet boundary; with it, within that packet.
fn check_end(stream: &[u8], whole: usize, cut: usize) {
    let mut begin = 0;
    let length = loop {
        let header = FixedHeader::decode(&stream[begin..]).map(Decoded::value);
        let length = header.map(|header| header.map(|header| header.packet_length()));
        if begin == whole {
            // An endless length is detected by its fifth byte.
            break length.map_or(5, |length| length.expect("was read"));
        }
        begin += length.expect("has an end").expect("is complete");
        assert!(begin <= whole);
    };
    assert!((begin..begin + length).contains(&cut));
}

#[derive(Debug, PartialEq)]
struct Judged {
    passed: usize,
    /// Sorted.
    breaches: Vec<Breach>,
    inspector: PacketInspector,
}

fn judge(
    (mut inspector, now): (PacketInspector, Instant),
    limits: &PacketLimits,
    mut stream: &[u8],
    size: usize,
    skips: bool,
) -> Judged {
    let (mut passed, mut breaches) = (0, Vec::new());
    // In shadow mode each read reports one breach. The empty reads at the end report the remaining
    // ones.
    let mut empty = if limits.shadow { Breach::ALL.len() } else { 0 };
    while !stream.is_empty() || empty > 0 {
        let size = size.min(stream.len());
        let unseen = inspector.skippable().min(size);
        if skips && unseen > 0 {
            assert_eq!(inspector.skip(limits, unseen, now), InspectionAction::Continue);
            passed += unseen;
            stream = &stream[unseen..];
            continue;
        }
        empty -= usize::from(stream.is_empty());
        let verdict = inspector.evaluate(limits, &stream[..size], now);
        passed += verdict.pass;
        match verdict.action {
            InspectionAction::Continue => {}
            InspectionAction::Wait(wait) => panic!("waits {wait:?}"),
            InspectionAction::Close(breach) => breaches.push(breach),
        }
        if !limits.shadow && !breaches.is_empty() {
            break;
        }
        assert_eq!(verdict.pass, size);
        stream = &stream[size..];
    }
    breaches.sort_unstable_by_key(|breach| breach.label());
    Judged { passed, breaches, inspector }
}

fn limits(choice: u8) -> PacketLimits {
    let has = |bit: u8| choice >> bit & 1 == 1;
    PacketLimits {
        packet_bytes_max: has(1).then_some(100),
        // So high that nothing is delayed; only the computed delay is compared.
        publishes_per_second: NonZeroU32::new(u32::MAX),
        bytes_per_second: NonZeroU32::new(u32::MAX),
        topic_bytes_max: has(2).then_some(8),
        topic_levels_max: has(3).then_some(3),
        topic_alias_max: has(4).then_some(5),
        retain: !has(5),
        qos_max: if has(6) { 1 } else { 2 },
        shadow: false,
    }
}
