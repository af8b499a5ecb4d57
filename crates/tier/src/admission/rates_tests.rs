//! Tests: one table under a flood, and several members that exchange reports.

#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use super::*;

const MS: Duration = Duration::from_millis(1);

#[test]
fn sources_are_limited_one_by_one_in_a_table_of_one_mebibyte() {
    let start = Instant::now();
    let rates = SourceRates::new(SLOTS, start);
    let buckets: usize = rates.shards.each().map(|shard| shard.buckets.len()).sum();
    assert_eq!(buckets * size_of::<[Slot; WAYS]>(), 1 << 20);
    let limit = SourceRateLimit { per_second: 2.0, burst: 3.0, members: 1 };
    let mut rng = fastrand::Rng::with_seed(1);
    let sources: Vec<u64> = (0..20_000).map(|_| rng.u64(..)).collect();
    let mut admitted = 0;
    for second in 0..4 {
        for attempt in 0..10 {
            let now = start + (second * 1000 + attempt * 100) * MS;
            let taken = sources.iter().filter(|source| rates.take(**source, &limit, now).is_ok());
            admitted += taken.count();
        }
    }
    // Three at once and two per second; one source in fifty lost its slot.
    let expected = 20_000 * (3 + 7);
    assert!((expected..expected * 102 / 100).contains(&admitted), "{admitted}");
}

#[test]
fn a_flood_of_new_sources_does_not_reset_a_limited_source() {
    let start = Instant::now();
    let rates = SourceRates::new(SLOTS, start);
    let limit = SourceRateLimit { per_second: 1.0, burst: 5.0, members: 1 };
    let mut rng = fastrand::Rng::with_seed(1);
    let mut admitted = 0;
    for ms in 0..10_000 {
        let now = start + ms * MS;
        admitted += u32::from(rates.take(1, &limit, now).is_ok());
        for _ in 0..50 {
            assert_eq!(rates.take(rng.u64(..), &limit, now), Ok(()), "a new one");
        }
    }
    assert!((14..=15).contains(&admitted), "{admitted}");
}

/// Clients of one source that a tier admits in each second, for a request rate per member.
fn tier(limit: &SourceRateLimit, seconds: u32, per_second: impl Fn(u32) -> f64) -> Vec<u32> {
    let start = Instant::now();
    let mut rng = fastrand::Rng::with_seed(1);
    let members: Vec<SourceRates> =
        (0..limit.members).map(|_| SourceRates::new(512, start)).collect();
    let mut reports: Vec<Vec<TopSource>> = vec![Vec::new(); members.len()];
    let mut admitted = vec![0; usize::try_from(seconds).unwrap()];
    for ms in 0..seconds * 1000 {
        let now = start + ms * MS;
        if ms % 100 == 0 {
            for (own, member) in members.iter().enumerate() {
                let others = reports.iter().enumerate().filter(|(other, _)| *other != own);
                member.apply_reports(others.flat_map(|(_, reports)| reports.clone()));
            }
            reports = members.iter().map(|member| member.report(now)).collect();
        }
        for (number, member) in (0..).zip(&members) {
            if rng.f64() < per_second(number) / 1000.0 {
                let taken = member.take(7, limit, now).is_ok();
                admitted[usize::try_from(ms / 1000).unwrap()] += u32::from(taken);
            }
        }
    }
    admitted
}

#[test]
fn a_source_gets_its_limit_over_the_tier_however_it_spreads() {
    let (per_second, seconds) = (50.0, 15);
    for (members, spread) in [(3, 1), (3, 3), (50, 1), (50, 25), (50, 50)] {
        let burst = SourceRateLimit::burst_of(per_second, members);
        let limit = SourceRateLimit { per_second, burst, members };
        let greedy = tier(&limit, seconds, |member| {
            let is_target = member < spread;
            f64::from(u8::from(is_target)) * 4.0 * per_second / f64::from(spread)
        });
        let settled: u32 = greedy.iter().skip(3).sum();
        let what = format!("{members} members, on {spread}: {greedy:?}");
        assert!((570..=630).contains(&settled), "{what}");
        let bursts = burst * f64::from(spread);
        assert!(f64::from(greedy[0]) <= 1.5 * per_second + bursts, "{what}");
        // The same on one member, and on all others exactly the rate that is not reported.
        let evasive = tier(&limit, seconds, |member| {
            if member == 0 { 4.0 * per_second } else { limit.unreported_rate() }
        });
        let settled: u32 = evasive.iter().skip(3).sum();
        // Plus one burst per member, saved up while it was quiet.
        let bursts = burst * f64::from(members);
        let most = 660.0 + bursts;
        assert!(f64::from(settled) <= most, "{members} members: {evasive:?}");
    }
}

#[test]
fn unverified_clients_do_not_use_up_the_share_of_the_name_they_claim() {
    let start = Instant::now();
    let [at_home, elsewhere] = [0; 2].map(|_| SourceRates::new(512, start));
    let limit =
        SourceRateLimit { per_second: 20.0, burst: SourceRateLimit::burst_of(20.0, 2), members: 2 };
    // More than the unreported rate: the shares settle once the other member knows.
    for ms in 0..10_000 {
        let now = start + ms * MS;
        if ms % 100 == 0 {
            let reports = [&at_home, &elsewhere].map(|member| member.report(now));
            at_home.apply_reports(reports[1].clone());
            elsewhere.apply_reports(reports[0].clone());
        }
        if ms % 60 == 0 {
            let taken = at_home.take(7, &limit, now);
            assert!(taken.is_ok() || ms < 3000, "after {ms} ms");
        }
        elsewhere.check(7, &limit, now);
    }
}
