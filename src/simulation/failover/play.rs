//! Plays a scenario once, and records what the invariants need to know.

use super::scenario::{Fault, FaultKind, LostPasswords, Order, Scenario};
use crate::simulation::brokers::{Link, LinkEnd, broker_at, endpoint};
use crate::simulation::devices::Device;
use crate::simulation::process::POOL;
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::World;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tidegate_api::closing::JobView;
use tidegate_tier::closing::job::{JobCause, JobPhase};
use tidegate_tier::event::PoolEvent;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::orders::Override;

pub(super) const SAMPLE_INTERVAL: Ms = 100;

/// Health checks and fallback have recovered this long after the faults.
const RECOVERY: Ms = 30_000;

/// How long the play goes on after its last order.
const AFTERMATH: Ms = 30_000;

/// A job that a fault has paused tries a client after one minute, and again after two.
const JOB_TIME_MAX: Ms = 120_000;

/// The jobs that need not run.
const OPTIONAL: [JobCause; 3] = [JobCause::Fallback, JobCause::Level, JobCause::Rules];

/// What has happened in a play. Processes have the numbers of their instances.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) devices: Vec<Device>,
    pub(super) links: Vec<Link>,
    /// When an instance has received the denial of a login, and for which device.
    pub(super) denials: Vec<(Ms, usize)>,
    /// When the first instance has started its fallback.
    pub(super) fallback_at: Option<Ms>,
    /// By process and broker: the samples in which that broker was down or drained.
    pub(super) out_of_service: BTreeMap<(usize, usize), Vec<Ms>>,
    /// By process and cause: the first and the last sample of the first job that need not run.
    pub(super) optional_jobs: BTreeMap<(usize, JobCause), RangeInclusive<Ms>>,
    /// The jobs that have clients left at the end.
    pub(super) unfinished_jobs: Vec<JobView>,
    /// When each broker was first named as one that accepts no login.
    pub(super) named_at: BTreeMap<usize, Ms>,
}

pub(super) fn play(scenario: &Scenario) -> Record {
    let scenario = scenario.clone();
    scenario.setup.clone().run(async move |world| {
        let fleet: Vec<_> = (0..scenario.devices).map(|id| (scenario.device(id), None)).collect();
        // More impatient devices at once would take over a minute to pass `admission`.
        for part in fleet.chunks(90) {
            world.populate(part.to_vec(), 1).await;
        }
        for number in 0..scenario.outsiders {
            world.arrive(scenario.outsider(number), None);
        }
        let mut record = Record::default();
        tokio::select! {
            biased;
            () = act(&scenario, &world) => {}
            () = observe(&world, &mut record) => {}
        }
        record.unfinished_jobs = unfinished_jobs(&world);
        let brokers = world.brokers.lock();
        Record {
            devices: brokers.devices.clone(),
            links: brokers.links.clone(),
            denials: brokers.denials.clone(),
            ..record
        }
    })
}

async fn act(scenario: &Scenario, world: &Arc<World>) {
    for fault in &scenario.faults {
        world.outside.spawn(suffer(Arc::clone(world), fault.clone()));
    }
    let faults_end = now_ms() + scenario.faults_end();
    let waves = async {
        while now_ms() < faults_end {
            (0..scenario.wave).for_each(|_| reconnect_one(world));
            sleep_ms(scenario.wave_gap.min(faults_end - now_ms())).await;
        }
    };
    let operator = async {
        sleep_ms(fastrand::u32(..scenario.faults_end())).await;
        give(world, scenario.order_during_faults).await;
    };
    tokio::join!(biased; waves, operator);

    let recovered_at = now_ms() + RECOVERY;
    match scenario.lost_passwords {
        LostPasswords::Nowhere => {}
        LostPasswords::AtFaultyBrokers => {
            scenario.faults.iter().for_each(|fault| lose_passwords(world, fault.broker));
        }
        LostPasswords::AfterTheReturn => {
            world.wait_until(RECOVERY, || !is_fallback_on(world)).await;
            (0..world.setup.brokers).for_each(|broker| lose_passwords(world, broker));
        }
    }
    sleep_ms(recovered_at.saturating_sub(now_ms())).await;
    give(world, scenario.order_after_faults).await;
    sleep_ms(AFTERMATH).await;
    if scenario.keeps_passwords() {
        world.wait_until(JOB_TIME_MAX, || unfinished_jobs(world).is_empty()).await;
    }
}

fn unfinished_jobs(world: &World) -> Vec<JobView> {
    let processes = world.running(None);
    let jobs = processes.iter().flat_map(|process| process.lifecycle.closer.jobs(""));
    jobs.filter(|job| job.left > 0).collect()
}

async fn suffer(world: Arc<World>, Fault { broker, kind, during }: Fault) {
    sleep_ms(during.start).await;
    let lasts = during.end - during.start;
    {
        let mut brokers = world.brokers.lock();
        brokers.desks.entry(broker).or_default().conduct = kind.conduct(now_ms()..now_ms() + lasts);
        match kind {
            FaultKind::Dies => brokers.kill(broker),
            FaultKind::Unreachable => drop(brokers.unreachable.insert(broker)),
            _ => {}
        }
    }
    if kind == FaultKind::Limited {
        set_limit(&world, broker, Some(1)).await;
    }
    sleep_ms(lasts).await;
    set_limit(&world, broker, None).await;
    let mut brokers = world.brokers.lock();
    brokers.down.remove(&broker);
    brokers.unreachable.remove(&broker);
}

async fn set_limit(world: &World, broker: usize, max_connections: Option<u32>) {
    for process in world.running(None) {
        let limit = Override { max_connections, ..Override::default() };
        process.pool().events().send(PoolEvent::Set(endpoint(broker), limit)).await.unwrap();
    }
}

fn lose_passwords(world: &World, broker: usize) {
    world.brokers.lock().desks.entry(broker).or_default().conduct =
        FaultKind::Denies.conduct(now_ms()..Ms::MAX);
}

/// A device that has been connected for a second loses its connection, and comes back.
fn reconnect_one(world: &World) {
    let mut brokers = world.brokers.lock();
    let settled: Vec<_> = (brokers.links.iter().enumerate())
        .filter(|(_, link)| link.end.is_none() && link.accepted_at + 1000 <= now_ms())
        .map(|(number, _)| number)
        .collect();
    if let Some(number) = fastrand::choice(settled) {
        brokers.end_by_broker(number, LinkEnd::InOrder);
    }
}

/// The instance may refuse the order, as it does for its last working broker.
async fn give(world: &World, order: Option<Order>) {
    let route = match order {
        None => return,
        Some(Order::Level) => format!("pools/{POOL}/level"),
        Some(Order::Empty { broker }) => format!("endpoints/{}/empty", endpoint(broker)),
        // The closes of two jobs could not be told apart.
        Some(Order::Migrate { .. })
            if is_fallback_on(world) || !unfinished_jobs(world).is_empty() =>
        {
            return;
        }
        Some(Order::Migrate { has_passwords }) => {
            if !has_passwords {
                lose_passwords(world, world.setup.brokers);
            }
            for process in world.running(None) {
                process.migrate();
            }
            format!("pools/{POOL}/level?rules")
        }
    };
    world.order(0, &route).await;
}

fn is_fallback_on(world: &World) -> bool {
    world.running(None).iter().any(|process| process.pool().fallback().is_on())
}

/// Never returns.
async fn observe(world: &World, record: &mut Record) {
    loop {
        sleep_ms(SAMPLE_INTERVAL).await;
        if is_fallback_on(world) {
            record.fallback_at.get_or_insert_with(now_ms);
        }
        for process in world.running(None) {
            for view in &process.pool().snapshot().borrow().endpoints {
                if matches!(view.state, EndpointState::Down | EndpointState::Draining) {
                    let key = (process.number, broker_at(view.id()));
                    record.out_of_service.entry(key).or_default().push(now_ms());
                }
            }
            for report in process.pool().report() {
                if report.traffic.logins_failed_at.is_some() {
                    record.named_at.entry(broker_at(report.view.id())).or_insert_with(now_ms);
                }
            }
            for job in process.lifecycle.closer.jobs("") {
                record.saw_job(process.number, &job);
            }
        }
    }
}

impl Record {
    fn saw_job(&mut self, process: usize, job: &JobView) {
        let Some(cause) = OPTIONAL.into_iter().find(|cause| cause.label() == job.cause) else {
            return;
        };
        // A job that only waits for its clients closes none, but another one may.
        if job.phase == JobPhase::AwaitingClients.label() || job.phase == JobPhase::Resting.label()
        {
            return;
        }
        let during =
            self.optional_jobs.entry((process, cause)).or_insert_with(|| now_ms()..=now_ms());
        // A second `level` replaces a paused run without a gap.
        let is_same = u64::from(now_ms() - during.start()) / 1000 <= job.age_s;
        if is_same && *during.end() + SAMPLE_INTERVAL == now_ms() {
            *during = *during.start()..=now_ms();
        }
    }
}
