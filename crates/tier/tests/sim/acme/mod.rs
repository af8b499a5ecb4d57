//! Years of renewals under generated faults: splits, dead and replaced hosts, crashes in the middle
//! of an order, wrong clocks, full disks, and a CA that is away, limits or lies. Each seed is a year
//! of one to five members, in seconds. `world` has the members, and `ca` the CA.

mod ca;
mod world;

use crate::seeds::Seeds;
use ca::CaFault;
use std::collections::BTreeMap;
use tidegate_tier::acme::dates::CertificateDates;
use world::{Disk, World};

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const START: u64 = 1_800_000_000;
const END: u64 = START + 365 * DAY;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Ca(CaFault),
    Split,
    Dead(usize),
    /// The host comes back with an empty disk.
    Replaced(usize),
    AllRestart,
    CrashInOrder,
    Clock(usize, i64),
    DiskFull(usize),
    NoWayToCa(usize),
}

/// A fault, and for how long it lasts: from a minute to three weeks.
fn generate(world: &mut World) -> (Fault, u64) {
    let random = &mut world.random;
    let at = random.usize(..world.hosts.len());
    let lasts = [MINUTE, HOUR, DAY, 7 * DAY][random.usize(..4)];
    let lasts = random.u64(lasts..3 * lasts);
    let offset = [5 * MINUTE, 3 * HOUR, 50 * DAY, 3000 * DAY][random.usize(..4)].cast_signed();
    let fault = match random.u8(..13) {
        0 => Fault::Ca(CaFault::Away),
        1 => Fault::Ca(CaFault::Busy([MINUTE, 3 * HOUR, u64::MAX][random.usize(..3)])),
        2 => Fault::Ca(CaFault::WrongDates),
        3 => Fault::Ca(CaFault::AlwaysRenew),
        4 | 5 => Fault::Split,
        6 => Fault::Dead(at),
        7 => Fault::Replaced(at),
        8 => Fault::AllRestart,
        9 => Fault::CrashInOrder,
        10 => Fault::Clock(at, if random.bool() { offset } else { -offset }),
        11 => Fault::DiskFull(at),
        _ => Fault::NoWayToCa(at),
    };
    (fault, lasts)
}

fn switch(world: &mut World, fault: Fault, is_on: bool) {
    let all = 0..world.hosts.len();
    match fault {
        Fault::Ca(fault) => world.ca.fault = is_on.then_some(fault),
        Fault::Split => {
            for host in &mut world.hosts {
                host.part = if is_on { world.random.u8(..3) } else { 0 };
            }
        }
        Fault::Dead(at) | Fault::Replaced(at) if is_on => world.kill(at),
        Fault::Dead(at) => world.start(at),
        Fault::Replaced(at) => {
            world.hosts[at].disk = Disk::default();
            world.start(at);
        }
        Fault::AllRestart if is_on => {
            for at in all {
                if world.is_up(at) {
                    world.start(at);
                }
            }
        }
        Fault::CrashInOrder if is_on => {
            let at = world.random.usize(all);
            world.hosts[at].crashes_in_order = true;
        }
        Fault::AllRestart | Fault::CrashInOrder => {}
        Fault::Clock(at, offset) => world.hosts[at].clock_ahead = if is_on { offset } else { 0 },
        Fault::DiskFull(at) => world.hosts[at].is_disk_full = is_on,
        Fault::NoWayToCa(at) => world.hosts[at].lacks_way_to_ca = is_on,
    }
}

#[derive(Default)]
struct Year {
    violation: Option<String>,
    faults: u64,
    attempts: u64,
    issued: u64,
    /// Whether an instance has served an expired certificate, for want of a reachable CA.
    had_expired: bool,
}

/// For each host, since when it has been able to renew, and the certificate in whose last third it
/// has been so for a day.
#[derive(Clone, Copy, Default)]
struct Chance {
    since: Option<u64>,
    had_day_for: Option<CertificateDates>,
}

fn play(seed: u64) -> Year {
    let mut world = World::new(fastrand::Rng::with_seed(seed));
    let mut year = Year::default();
    let mut chances = vec![Chance::default(); world.hosts.len()];
    let mut ends = BTreeMap::new();
    let mut next_fault = START;
    // A CA that has asked for a pause is not reachable during it.
    let mut asked_to_wait_until = 0;
    let gap_max = [3, 10, 30][world.random.usize(..3)] * DAY;
    while world.now < END {
        let now = world.now;
        if now >= next_fault {
            let (fault, lasts) = generate(&mut world);
            switch(&mut world, fault, true);
            ends.insert((now + lasts, year.faults), fault);
            year.faults += 1;
            next_fault = now + world.random.u64(1..gap_max);
        }
        while let Some(ended) = ends.first_entry().filter(|entry| entry.key().0 <= now) {
            switch(&mut world, ended.remove(), false);
        }
        if let Some(CaFault::Busy(seconds)) = world.ca.fault {
            asked_to_wait_until = asked_to_wait_until.max(now + seconds.min(2 * DAY));
        }
        let next = world.step();
        for (at, chance) in chances.iter_mut().enumerate() {
            let is_reachable = world.is_ca_reachable(at) && now >= asked_to_wait_until;
            chance.since = is_reachable.then(|| chance.since.unwrap_or(now));
            let Some(served) = world.served(at) else { continue };
            let last_third = served.not_after - (served.not_after - served.not_before) / 3;
            if chance.since.is_some_and(|since| since.max(last_third) + DAY <= now) {
                chance.had_day_for = Some(served);
            }
            if served.is_expired(now) {
                year.had_expired = true;
                if chance.had_day_for == Some(served) {
                    year.violation = Some(format!("host {at} serves {served:?} at {now}"));
                }
            }
        }
        world.now = next.min(next_fault).min(ends.keys().next().map_or(END, |(end, _)| *end));
    }
    let violation = year.violation.or(world.ca.exceeded);
    Year { violation, attempts: world.attempts, issued: world.ca.issued, ..year }
}

#[test]
fn no_certificate_expires_while_the_ca_is_reachable_and_no_limit_is_exceeded() {
    let seeds = Seeds::of("acme", 1000);
    let years = seeds.play(play);
    let total = |part: fn(&Year) -> u64| years.values().map(part).sum::<u64>();
    println!(
        "{} years, {} faults, {} attempts, {} certificates; {} years with an expired one for want of a CA",
        years.len(),
        total(|year| year.faults),
        total(|year| year.attempts),
        total(|year| year.issued),
        total(|year| year.had_expired.into()),
    );
    let failed = years.iter().filter_map(|(seed, year)| Some((*seed, year.violation.as_ref()?)));
    let failed: BTreeMap<_, _> = failed.collect();
    assert!(failed.is_empty(), "{failed:#?}{}", seeds.replays(failed.keys().copied()));
    assert!(years.values().all(|year| year.issued > 0));
}
