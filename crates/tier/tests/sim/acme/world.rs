//! The members of one tier for a year. Each does what `src/acme/rounds.rs` does: asks the others,
//! stores, decides and orders.

use super::ca::{Ca, CaFault};
use super::{DAY, HOUR, START};
use tidegate_tier::acme::attempt::{OrderAttempt, OrderFailure};
use tidegate_tier::acme::dates::CertificateDates;
use tidegate_tier::acme::schedule::{AcmeRoll, RenewalSchedule, RenewalStep};

/// How often a member asks the CA for its window.
const WINDOW_INTERVAL: u64 = 6 * HOUR;

/// How long the CA takes for a validation, and for a certificate.
const CA_STEP: u64 = 3;

/// How long a seed is awaited after a start.
const SEED_WAIT: u64 = 30;

#[derive(Clone, Default)]
pub(super) struct Disk {
    certificate: Option<CertificateDates>,
    account: Option<u64>,
    attempt: Option<OrderAttempt>,
}

#[derive(Clone, Copy)]
enum Ordering {
    Validating { ends: u64 },
    Downloading { ends: u64, issued: CertificateDates },
}

struct Process {
    schedule: RenewalSchedule,
    account: Option<u64>,
    started: u64,
    ordering: Option<Ordering>,
    window_at: u64,
}

#[derive(Default)]
pub(super) struct Host {
    name: String,
    process: Option<Process>,
    pub(super) disk: Disk,
    pub(super) is_disk_full: bool,
    /// Hosts of one part reach each other.
    pub(super) part: u8,
    pub(super) clock_ahead: i64,
    pub(super) lacks_way_to_ca: bool,
    /// The process crashes at the next step of an order, and starts again.
    pub(super) crashes_in_order: bool,
}

pub(super) struct World {
    pub(super) now: u64,
    pub(super) hosts: Vec<Host>,
    pub(super) ca: Ca,
    pub(super) random: fastrand::Rng,
    pub(super) attempts: u64,
}

impl World {
    pub(super) fn new(mut random: fastrand::Rng) -> Self {
        let lifetime = [90, 64, 45][random.usize(..3)] * DAY;
        let ca = Ca::new(lifetime, random.bool());
        let host = |number| Host { name: format!("lb-{number}"), ..Host::default() };
        let hosts = (0..random.usize(1..=5)).map(host).collect();
        let mut world = Self { now: START, hosts, ca, random, attempts: 0 };
        for at in 0..world.hosts.len() {
            world.start(at);
        }
        world
    }

    fn clock(&self, at: usize) -> u64 {
        self.now.saturating_add_signed(self.hosts[at].clock_ahead)
    }

    pub(super) fn start(&mut self, at: usize) {
        let clock = self.clock(at);
        let host = &mut self.hosts[at];
        let mut schedule = RenewalSchedule::new(&host.name, 1, clock);
        if let Some(stored) = host.disk.certificate {
            schedule.restore(stored, clock);
        }
        if let Some(attempt) = &host.disk.attempt {
            schedule.merge(attempt);
        }
        let (account, started) = (host.disk.account, self.now);
        host.process = Some(Process { schedule, account, started, ordering: None, window_at: 0 });
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.hosts[at].process = None;
    }

    pub(super) fn is_up(&self, at: usize) -> bool {
        self.hosts[at].process.is_some()
    }

    pub(super) fn served(&self, at: usize) -> Option<CertificateDates> {
        self.hosts[at].process.as_ref()?.schedule.certificate()
    }

    /// Members whose clocks differ do not understand each other.
    fn reaches(&self, from: usize, to: usize) -> bool {
        let [one, other] = [&self.hosts[from], &self.hosts[to]];
        self.is_up(to) && one.part == other.part && one.clock_ahead == other.clock_ahead
    }

    /// Whether an order of this host would succeed for sure, and reach all instances.
    pub(super) fn is_ca_reachable(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        matches!(self.ca.fault, None | Some(CaFault::AlwaysRenew))
            && host.clock_ahead == 0
            && !host.lacks_way_to_ca
            && !host.is_disk_full
            && (0..self.hosts.len()).all(|other| self.reaches(at, other))
    }

    fn process(&mut self, at: usize) -> &mut Process {
        self.hosts[at].process.as_mut().expect("the process runs")
    }

    fn tell(&mut self, from: usize, to: usize) {
        let clock = self.clock(to);
        let sender = self.process(from);
        let (certificate, account) = (sender.schedule.certificate(), sender.account);
        let attempt = sender.schedule.attempt().cloned();
        let receiver = self.process(to);
        if certificate.is_some_and(|offered| receiver.schedule.offer(offered, clock)) {
            receiver.account = account;
            receiver.window_at = 0;
        }
        if let Some(attempt) = attempt {
            receiver.schedule.merge(&attempt);
        }
        self.store(to);
    }

    fn store(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        if let Some(Process { schedule, account, .. }) = &host.process
            && !host.is_disk_full
        {
            let attempt = schedule.attempt().cloned();
            host.disk = Disk { certificate: schedule.certificate(), account: *account, attempt };
        }
    }

    fn ask(&mut self, at: usize) -> AcmeRoll {
        let mut roll = AcmeRoll::default();
        for other in (0..self.hosts.len()).filter(|other| *other != at) {
            if !self.reaches(at, other) {
                roll.missing += 1;
                roll.awaits_seeds |= self.now < self.process(at).started + SEED_WAIT;
                continue;
            }
            self.tell(at, other);
            self.tell(other, at);
            roll.live.push(self.hosts[other].name.clone());
            if !self.hosts[other].is_disk_full {
                roll.candidates.push(self.hosts[other].name.clone());
            }
        }
        self.store(at);
        roll
    }

    /// Lets each member act. Returns when one of them has to act again.
    pub(super) fn step(&mut self) -> u64 {
        let mut next = u64::MAX;
        for at in 0..self.hosts.len() {
            if self.is_up(at) {
                next = next.min(self.act(at));
            }
        }
        next.max(self.now + 1)
    }

    fn act(&mut self, at: usize) -> u64 {
        let (now, clock) = (self.now, self.clock(at));
        let roll = self.ask(at);
        if let Some(ordering) = self.process(at).ordering {
            return self.go_on(at, ordering, &roll);
        }
        if let Some(held) = self.served(at).filter(|_| now >= self.process(at).window_at) {
            self.process(at).window_at = now + WINDOW_INTERVAL;
            if let Some(window) = self.ca.window(held).filter(|_| !self.hosts[at].lacks_way_to_ca) {
                self.process(at).schedule.set_window(held, window);
            }
        }
        match self.process(at).schedule.decide(&roll, false, clock) {
            RenewalStep::Order if !self.hosts[at].is_disk_full => self.begin(at, &roll),
            RenewalStep::Order => now + WINDOW_INTERVAL,
            RenewalStep::WaitUntil(until) if roll.awaits_seeds => {
                now + SEED_WAIT.min(until - clock)
            }
            RenewalStep::WaitUntil(until) => now + WINDOW_INTERVAL.min(until - clock),
        }
    }

    fn begin(&mut self, at: usize, roll: &AcmeRoll) -> u64 {
        let (now, clock, account) = (self.now, self.clock(at), self.random.u64(..));
        self.attempts += 1;
        let process = self.process(at);
        process.account.get_or_insert(account);
        process.schedule.begin(roll, clock);
        self.ask(at);
        let is_due = self.process(at).schedule.is_due_at_ca(now);
        match self.ca.fault {
            _ if self.hosts[at].lacks_way_to_ca => self.fail(at, 0, roll),
            Some(CaFault::Away) => self.fail(at, 0, roll),
            Some(CaFault::Busy(seconds)) => self.fail(at, seconds, roll),
            _ if !is_due => self.fail(at, 0, roll),
            _ => {
                self.process(at).ordering = Some(Ordering::Validating { ends: now + CA_STEP });
                now + CA_STEP
            }
        }
    }

    fn go_on(&mut self, at: usize, ordering: Ordering, roll: &AcmeRoll) -> u64 {
        let (now, clock) = (self.now, self.clock(at));
        let (Ordering::Validating { ends } | Ordering::Downloading { ends, .. }) = ordering;
        if now < ends {
            return ends;
        }
        if self.hosts[at].crashes_in_order && self.random.bool() {
            self.hosts[at].crashes_in_order = false;
            self.start(at);
            return now;
        }
        self.process(at).ordering = None;
        if let Ordering::Downloading { issued, .. } = ordering {
            if self.process(at).schedule.receive(issued, now, clock).is_err() {
                return self.fail(at, 0, roll);
            }
            self.process(at).window_at = 0;
            self.ask(at);
            return now;
        }
        // All hosts stay in DNS, and the CA asks one of them.
        let asked = self.random.usize(..self.hosts.len());
        if !self.reaches(at, asked) {
            let account = self.process(at).account.expect("set at the beginning");
            self.ca.fail_validation(account, now);
            return self.fail(at, 0, roll);
        }
        let issued = self.ca.issue(self.random.u64(..), now);
        self.process(at).ordering = Some(Ordering::Downloading { ends: now + CA_STEP, issued });
        now + CA_STEP
    }

    fn fail(&mut self, at: usize, retry_after: u64, roll: &AcmeRoll) -> u64 {
        let clock = self.clock(at);
        self.process(at).schedule.fail(OrderFailure::new("other", ""), retry_after, roll, clock);
        self.ask(at);
        self.now
    }
}
