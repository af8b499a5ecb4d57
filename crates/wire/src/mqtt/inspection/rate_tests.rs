//! Rate limits in virtual time.

#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use super::*;
use std::num::NonZeroU32;

const MINUTE: Duration = Duration::from_secs(60);

/// Sends this read as often as allowed for a minute. Returns the number of reads.
fn reads_in_a_minute(limits: &PacketLimits, read: &[u8]) -> usize {
    let start = Instant::now();
    let (mut now, mut reads) = (start, 0);
    let mut inspector = PacketInspector::new(Version::V311, start);
    while now < start + MINUTE {
        reads += 1;
        let verdict = inspector.evaluate(limits, read, now);
        assert_eq!(verdict.pass, read.len());
        match verdict.action {
            InspectionAction::Continue => {}
            InspectionAction::Wait(wait) => now += wait,
            InspectionAction::Close(breach) => panic!("{breach:?}"),
        }
    }
    reads
}

#[test]
fn a_client_at_full_speed_gets_its_rate_and_a_burst_of_one_second() {
    for per_second in [1, 3, 1000, 7919] {
        for publishes in [1, 2, 50] {
            let limits = PacketLimits {
                publishes_per_second: NonZeroU32::new(per_second),
                ..PacketLimits::default()
            };
            let read = b"\x30\x03\0\x01a\xc0\0".repeat(publishes);
            let taken = reads_in_a_minute(&limits, &read) * publishes;
            let allowed = 61 * usize::try_from(per_second).unwrap();
            let over = taken.abs_diff(allowed);
            assert!(over <= publishes, "{taken} for {allowed} by {publishes}");
        }
    }
}

#[test]
fn all_bytes_count_and_the_longer_wait_applies() {
    for (publishes, bytes) in [(None, 10_000), (Some(1_000_000), 10_000), (Some(10), 10_000_000)] {
        let limits = PacketLimits {
            publishes_per_second: publishes.and_then(NonZeroU32::new),
            bytes_per_second: NonZeroU32::new(bytes),
            ..PacketLimits::default()
        };
        let read = [&b"\x30\xe5\x07"[..], &[0; 997]].concat();
        let taken = reads_in_a_minute(&limits, &read);
        assert!((609..=611).contains(&taken), "{taken} for {publishes:?}, {bytes}");
    }
}

#[test]
fn skipped_bytes_count_for_the_rate() {
    let now = Instant::now();
    let limits =
        PacketLimits { bytes_per_second: NonZeroU32::new(1000), ..PacketLimits::default() };
    let mut inspector = PacketInspector::new(Version::V5, now);
    inspector.evaluate(&limits, b"\x30\xff\xff\x7f", now);
    assert_eq!(inspector.skip(&limits, 996, now), InspectionAction::Continue);
    assert_eq!(
        inspector.skip(&limits, 10_000, now),
        InspectionAction::Wait(Duration::from_secs(10))
    );
}

#[test]
fn a_client_below_the_rate_never_waits() {
    let start = Instant::now();
    let limits =
        PacketLimits { publishes_per_second: NonZeroU32::new(10), ..PacketLimits::default() };
    let mut inspector = PacketInspector::new(Version::V5, start);
    for second in 0..100 {
        let now = start + Duration::from_secs(second);
        let verdict = inspector.evaluate(&limits, &b"\x30\x01a".repeat(10), now);
        assert_eq!(verdict.action, InspectionAction::Continue);
    }
}

#[test]
fn a_lower_limit_does_not_charge_for_earlier_traffic() {
    let now = Instant::now();
    let limits = |bytes| PacketLimits {
        bytes_per_second: NonZeroU32::new(bytes),
        ..PacketLimits::default()
    };
    let mut inspector = PacketInspector::new(Version::V5, now);
    let read = [&b"\x30\xff\xff\x7f"[..], &[0; 10_000]].concat();
    assert_eq!(
        inspector.evaluate(&limits(u32::MAX), &read, now).action,
        InspectionAction::Continue
    );
    let wait = InspectionAction::Wait(Duration::from_secs(1));
    assert_eq!(inspector.evaluate(&limits(10), &[0; 10], now).action, wait);
}

#[test]
fn waits_do_not_accumulate_in_shadow_mode() {
    let now = Instant::now();
    let limits = PacketLimits {
        publishes_per_second: NonZeroU32::new(2),
        shadow: true,
        ..PacketLimits::default()
    };
    let mut inspector = PacketInspector::new(Version::V5, now);
    inspector.evaluate(&limits, b"\x30\0\x30\0", now);
    for _ in 0..100 {
        let wait = InspectionAction::Wait(Duration::from_millis(500));
        assert_eq!(inspector.evaluate(&limits, b"\x30\0", now).action, wait);
    }
}
