//! Tests: large fleets with holds, which cost the most. The large ones take minutes and need
//! optimisations, so only `scripts/sim.sh` runs them.
//!
//! No gate runs the tiers of a million, because their CPU costs are only modelled. Compare their
//! output before and after a change of holds or planned closes.

use super::devices::Device;
use super::judge::{Finding, Verdict, busiest_second, judge};
use super::process::POOL;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World, spread};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const BROKERS: usize = 12;

/// An `empty` of a million clients' twelfth takes three minutes at the default rate, and so does a
/// `level` afterwards.
const SETTLED_WITHIN: Ms = 3_600_000;

/// With more clients on each instance, a reconnect storm may arrive faster than four workers accept
/// it.
const CLIENTS_WITHOUT_QUEUE: usize = 100_000;

/// What delays a CONNECT in such a storm, and has nothing to do with holds.
const STORM_WAITS: [Finding; 2] = [Finding::ConnectQueued, Finding::ConnectPaced];

/// Measures what some events cost.
struct Meter {
    world: Arc<World>,
    since: Ms,
    first_link: usize,
    datagrams: super::network::DatagramCounts,
    longest_gap: Arc<Mutex<Ms>>,
}

impl Meter {
    fn start(world: &Arc<World>) -> Self {
        let longest_gap = Arc::<Mutex<Ms>>::default();
        world.outside.spawn(watch_heartbeats(Arc::clone(world), Arc::clone(&longest_gap)));
        Self {
            world: Arc::clone(world),
            since: now_ms(),
            first_link: world.brokers.lock().links.len(),
            datagrams: world.network.0.lock().counts,
            longest_gap,
        }
    }

    /// Waits until all is quiet, prints the figures since the last call, and returns the false
    /// wills.
    async fn report(&mut self, event: &str) -> usize {
        assert!(self.world.settle(SETTLED_WITHIN).await, "{event} ends");
        let (counts, datagrams) = (self.world.counts(), self.world.network.0.lock().counts);
        let brokers = self.world.brokers.lock();
        let moved = brokers.links.len() - self.first_link;
        let new_links = || brokers.links[self.first_link..].iter();
        let closed =
            brokers.links.iter().filter(|link| link.close.is_some_and(|(at, _)| at >= self.since));
        let false_wills =
            closed.filter(|link| link.will_at.is_some() && link.next.is_some()).count();
        println!(
            "{event:<24} {:>5} s {moved:>8} moved {false_wills:>7} false wills {:>6.1} datagrams each {:>8} overflowed {:>5} ms longest gap {:>7} spread {:>4} ms longest wait {:>5} ms longest queue",
            (now_ms() - self.since) / 1000,
            (datagrams.sent - self.datagrams.sent) as f64 / moved.max(1) as f64,
            datagrams.overflowed - self.datagrams.overflowed,
            std::mem::take(&mut *self.longest_gap.lock()),
            spread(&counts),
            new_links().map(|link| link.waited - link.queued).max().unwrap_or(0),
            new_links().map(|link| link.queued).max().unwrap_or(0),
        );
        (self.since, self.first_link, self.datagrams) = (now_ms(), brokers.links.len(), datagrams);
        false_wills
    }
}

/// Keeps the longest time between two heartbeats of any process, to 10 ms.
async fn watch_heartbeats(world: Arc<World>, longest: Arc<Mutex<Ms>>) {
    let mut last = BTreeMap::new();
    loop {
        sleep_ms(10).await;
        for process in world.running(None) {
            let sent = process.cluster().stats().heartbeats_sent();
            let (known, at) = last.entry(process.number).or_insert_with(|| (sent, now_ms()));
            let mut longest = longest.lock();
            *longest = (now_ms() - *at).max(*longest);
            // A process that is alone has nobody to send them to.
            if *known != sent || process.cluster().view().borrow().is_alone() {
                (*known, *at) = (sent, now_ms());
            }
        }
    }
}

/// The largest part of its clients that a stop has cut within one second, in percent.
fn steepest_stop(world: &World) -> f64 {
    let mut departures = BTreeMap::<_, Vec<_>>::new();
    for link in &world.brokers.lock().links {
        departures.entry(link.process).or_default().extend(link.left_at);
    }
    let processes = world.processes.lock();
    let parts = departures.into_iter().filter_map(|(process, mut times)| {
        let (signalled_at, clients) = processes[process].signal?;
        times.retain(|at| *at >= signalled_at);
        Some(100.0 * busiest_second(times).0 as f64 / clients as f64)
    });
    parts.fold(0.0, f64::max)
}

/// Guarantee 4 gives way to load. Its misses are in the figures.
fn assert_first_three_guarantees(mut verdict: Verdict) {
    let (false_wills, _) = verdict.0.remove(&Finding::FalseWill).unwrap_or_default();
    println!("{false_wills} false wills were for clients that were back before their holder ended");
    assert!(verdict.broken().is_empty(), "{}", verdict.broken().join("\n"));
}

/// Every other device has a will.
fn fleet(clients: u32) -> impl Iterator<Item = (Device, Option<usize>)> {
    (0..clients)
        .map(|id| (if id % 2 == 0 { Device::with_will(id) } else { Device::plain(id) }, None))
}

fn play_all_events(clients: u32, instances: usize) {
    Setup::new(1, instances, BROKERS).holding().run(move |world| async move {
        println!("{clients} clients on {instances} instances");
        let mut meter = Meter::start(&world);
        world.populate(fleet(clients), 50).await;
        meter.report("all connect").await;
        world.order_for(0, "empty").await;
        meter.report("empty").await;
        world.order_for(0, "undrain").await;
        assert!(world.wait_until(10_000, || world.is_whole()).await);
        let (status, body) = world.order(0, &format!("pools/{POOL}/level")).await.unwrap();
        assert!(status.is_success(), "{body}");
        meter.report("level").await;
        let may_queue = clients as usize / instances > CLIENTS_WITHOUT_QUEUE;
        // Nothing has stopped or died so far.
        assert!(!may_queue || !judge(&world).0.keys().any(|one| STORM_WAITS.contains(one)));
        for instance in 0..instances {
            world.stop(instance).await;
            world.start(instance).await;
            assert!(world.wait_until(10_000, || world.is_whole()).await);
        }
        meter.report("rolling restart").await;
        world.kill(0);
        meter.report("an instance dies").await;
        world.kill_brokers(0..BROKERS / 3);
        meter.report("a third of brokers dies").await;
        let steepest = steepest_stop(&world);
        println!("the steepest stop cut {steepest:.1} % of its clients in one second");
        let mut verdict = judge(&world);
        if may_queue {
            let [queued, paced] =
                STORM_WAITS.map(|finding| verdict.0.remove(&finding).unwrap_or_default().0);
            println!("{queued} CONNECTs were late by the workers' queue, and {paced} by join_rate");
        }
        assert_first_three_guarantees(verdict);
        // A small instance may use the whole of `drain.rate`.
        assert!(steepest <= 5.0 || clients as usize / instances < 20 * 550);
    });
}

#[test]
#[ignore = "long: the release gate runs it"]
fn hundred_thousand_on_4() {
    play_all_events(100_000, 4);
}

#[test]
#[ignore = "long: the release gate runs it"]
fn hundred_thousand_on_20() {
    play_all_events(100_000, 20);
}

#[test]
#[ignore = "a measurement: scripts/sim.sh 1 million"]
fn million_on_4() {
    play_all_events(1_000_000, 4);
}

#[test]
#[ignore = "a measurement: scripts/sim.sh 1 million"]
fn million_on_20() {
    play_all_events(1_000_000, 20);
}

/// Twelve instances that have a twenty-fifth of a core each. All clients have wills.
#[test]
#[ignore = "long: the release gate runs it"]
fn starved_tier() {
    Setup { slowness: 25.0, workers: 1, ..Setup::new(1, 12, BROKERS) }.holding().run(
        |world| async move {
            let device =
                |id| (Device { absence: Some((1000, 2000)), ..Device::with_will(id) }, None);
            world.populate((0..96_000).map(device), 2).await;
            let mut meter = Meter::start(&world);
            world.order_for(0, "empty").await;
            meter.report("empty").await;
            world.order_for(0, "undrain").await;
            world.wait_until(10_000, || world.is_whole()).await;
            world.order(0, &format!("pools/{POOL}/level")).await.unwrap();
            meter.report("level").await;
            world.stop(1).await;
            meter.report("stop").await;
            assert_first_three_guarantees(judge(&world));
        },
    );
}

/// The proportion of 500 000 clients to the default rate.
#[test]
fn a_stop_that_would_miss_its_deadline_is_spread_and_holds_all_wills() {
    let settings = "drain.rate = 1".to_owned();
    Setup { settings, ..Setup::new(1, 2, 2) }.holding().run(|world| async move {
        world.populate((0..1000).map(|id| (Device::with_will(id), Some(0))), 50).await;
        let mut meter = Meter::start(&world);
        world.stop(0).await;
        assert_eq!(meter.report("stop").await, 0);
        assert!(steepest_stop(&world) <= 5.0, "{}", steepest_stop(&world));
    });
}
