//! Test: in every kind of pool, failover moves no client that is better off where it is.
//!
//! Each seed is one pool, with or without backups, affinity and a fallback, and the faults of its
//! brokers. Reading order: `scenario`, `play`, `invariants`. No seed may fail.

mod invariants;
mod play;
mod scenario;

use super::devices::Device;
use super::logins::{Conduct, Refusal};
use super::seeds::{Seeds, Selection};
use super::threads::{Ms, sleep_ms};
use super::world::Setup;
use invariants::{INVARIANTS, Verdict};
use scenario::{FaultKind, Scenario};
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

const SEEDS: u64 = 100;

/// The result of one seed.
struct Judged {
    verdicts: [Verdict; INVARIANTS.len()],
    has_used_fallback: bool,
    has_named_broker: bool,
    /// A hash of all connections. Two builds with equal hashes have behaved alike.
    digest: u64,
}

fn digest(value: impl std::hash::Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn judge(seed: u64) -> Judged {
    let scenario = Scenario::generate(seed);
    let record = play::play(&scenario);
    Judged {
        verdicts: INVARIANTS.map(|(_, invariant)| invariant(&scenario, &record)),
        has_used_fallback: record.fallback_at.is_some(),
        has_named_broker: !record.named_at.is_empty(),
        digest: digest((&record.links, &record.denials, record.fallback_at)),
    }
}

/// Each device gives up before the wait for a restart would be over.
#[test]
fn impatient_devices_get_past_a_full_main_broker_to_the_backup() {
    Setup { backups: 1, ..Setup::new(1, 1, 2) }.run(async |world| {
        world.brokers.lock().desks.entry(0).or_default().conduct =
            FaultKind::Full(Refusal::CloseUnread).conduct(0..Ms::MAX);
        for id in 0..20 {
            world.arrive(Device { patience: Some(3000), ..Device::plain(id) }, None);
        }
        sleep_ms(3000).await;
        assert_eq!(world.counts(), [[0, 0]], "the main broker may only be restarting");
        sleep_ms(2000).await;
        assert_eq!(world.counts(), [[0, 20]]);
    });
}

/// The health checks see none of these faults. One device comes each second.
#[test]
fn the_fallback_starts_when_every_broker_fails_its_clients() {
    const BROKERS: usize = 4;
    let full = [Refusal::CloseUnread, Refusal::Close, Refusal::Connack(0x89)].map(FaultKind::Full);
    for kind in
        [FaultKind::Stalls, FaultKind::LoginsHang, FaultKind::RefusesLate].into_iter().chain(full)
    {
        for patience in [None, Some(3000)] {
            Setup { has_fallback: true, ..Setup::new(1, 1, BROKERS) }.run(async move |world| {
                world.populate((0..40).map(|id| (Device::plain(id), None)), 1).await;
                for broker in 0..BROKERS {
                    world.brokers.lock().desks.entry(broker).or_default().conduct =
                        kind.conduct(0..100_000);
                }
                let mut seconds = 0;
                while !world.process(0).pool().fallback().is_on() && seconds < 60 {
                    world.arrive(Device { patience, ..Device::plain(40 + seconds) }, None);
                    sleep_ms(1000).await;
                    seconds += 1;
                }
                println!("{kind:?}, patience {patience:?}: the fallback starts after {seconds} s");
                assert!(seconds <= 20);
                assert!(world.settle(10_000).await, "all devices get in");
            });
        }
    }
}

/// The first device has no will, so it is the first to try the pool.
#[test]
fn one_denied_client_does_not_keep_the_fleet_at_the_fallback() {
    let pool_settings = "fallback_return = '3s'".to_owned();
    Setup { has_fallback: true, pool_settings, ..Setup::new(1, 1, 1) }.run(async |world| {
        world.kill_brokers(0..1);
        let fleet = std::iter::once(Device::plain(0)).chain((1..=30).map(Device::with_will));
        world.populate(fleet.map(|device| (device, None)), 1).await;
        world.brokers.lock().desks.entry(0).or_default().conduct =
            Conduct { during: 0..Ms::MAX, denies_device: Some(0), ..Conduct::default() };
        world.revive_brokers();
        assert!(world.wait_until(90_000, || world.brokers.lock().connections(0) == 30).await);
    });
}

#[test]
fn no_failover_does_harm_in_any_kind_of_pool() {
    let seeds = Seeds::of("no_failover", SEEDS);
    let all = seeds.play(judge);
    let is_replay = seeds.selection == Selection::Replay;
    let mut failed = BTreeSet::new();
    for (index, (name, _)) in INVARIANTS.iter().enumerate() {
        let held = all.values().filter(|one| one.verdicts[index] == Verdict::Held).count();
        let mut broken = 0;
        for (seed, one) in &all {
            if let Verdict::Broken(how) = &one.verdicts[index] {
                println!("seed {seed} breaks \"{name}\": {how}\n  {:?}", Scenario::generate(*seed));
                failed.insert(*seed);
                broken += 1;
            }
        }
        println!("\"{name}\" holds in {held} seeds, and is broken in {broken}");
        assert!(is_replay || all.len() < 100 || held + broken > 0, "no seed tests \"{name}\"");
    }
    let fallbacks = all.values().filter(|one| one.has_used_fallback).count();
    let named = all.values().filter(|one| one.has_named_broker).count();
    let digests: Vec<_> = all.values().map(|one| one.digest).collect();
    println!(
        "seeds {:?}: {fallbacks} use the fallback, {named} name a broker; digest {:016x}",
        seeds.range(),
        digest(digests)
    );
    assert!(is_replay || all.len() < 100 || fallbacks > 0, "the fallback never starts");
    seeds.assert_none_fails(&failed);
}
