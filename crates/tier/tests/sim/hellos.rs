//! One worker in a storm of TLS clients that give up and try again. `Agenda` and `HelloQueue` are
//! production code. The kernel's queues, the cost of each step and the clients are modelled.

use crate::queue::Queue;
use crate::seeds::seeds;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tidegate_tier::storm::{Agenda, HelloQueue, HelloTicket, Step};

const CLIENTS: u32 = 62_500;

/// As in the event loop and the accept loop.
const EVENTS: usize = 256;
const ACCEPTS: usize = 16;
const BACKLOG: usize = 4096;
const ACCEPT_LOOP: u32 = u32::MAX;

const FETCH: Duration = Duration::from_micros(1);
const ACCEPT: Duration = Duration::from_micros(10);
const READ_OR_CLOSE: Duration = Duration::from_micros(8);
const JOIN: Duration = Duration::from_micros(150);

/// How long clients wait for an attempt.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Patience {
    Mixed,
    Seconds(u64),
}

impl Patience {
    pub(crate) fn draw(self, rng: &mut fastrand::Rng) -> Duration {
        Duration::from_secs(match self {
            Self::Mixed => [5, 10, 20, 30, 60][rng.usize(..5)],
            Self::Seconds(seconds) => seconds,
        })
    }
}

pub(crate) fn retry_pause(rng: &mut fastrand::Rng) -> Duration {
    Duration::from_micros(rng.u64(1_000_000..5_000_000))
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Accepted,
    Waiting(HelloTicket),
    Signed,
    Joined,
    Over,
}

#[derive(Clone, Copy)]
struct Device {
    patience: Duration,
    round_trip: Duration,
    /// The device is part of a flood: it never finishes its handshake, and never closes.
    is_mute: bool,
}

struct Attempt {
    device: Device,
    /// `None` in the kernel.
    stage: Option<Stage>,
    has_closed: bool,
}

#[derive(Clone, Copy)]
enum Event {
    Begin(Device),
    /// The attempt, and the time until a dropped SYN is sent again.
    Syn(u32, Duration),
    Finished(u32),
    GiveUp(u32),
    Ping,
}

struct Worker {
    rng: fastrand::Rng,
    zero: Instant,
    now: Duration,
    sign: Duration,
    future: Queue<Event>,
    attempts: Vec<Attempt>,
    backlog: VecDeque<u32>,
    /// The kernel's events. `Err`: a message that came at this time.
    ready: VecDeque<Result<u32, Duration>>,
    is_accepting: bool,
    agenda: Agenda,
    hellos: HelloQueue,
    signatures: u32,
    joined: u32,
    longest_pause: Duration,
}

impl Worker {
    fn new(seed: u64, sign: Duration) -> Self {
        let mut future = Queue::new();
        future.add(Duration::ZERO, Event::Ping);
        Self {
            rng: fastrand::Rng::with_seed(seed),
            #[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
            zero: Instant::now(),
            now: Duration::ZERO,
            sign,
            future,
            attempts: Vec::new(),
            backlog: VecDeque::new(),
            ready: VecDeque::new(),
            is_accepting: false,
            agenda: Agenda::default(),
            hellos: HelloQueue::default(),
            signatures: 0,
            joined: 0,
            longest_pause: Duration::ZERO,
        }
    }

    /// Round trips are up to `far` times the patience.
    fn add_clients(&mut self, count: u32, over: Duration, patience: Patience, far: f64) {
        for _ in 0..count {
            let patience = patience.draw(&mut self.rng);
            let round_trip = patience.mul_f64(far * self.rng.f64());
            let device = Device { patience, round_trip, is_mute: false };
            self.future.add(over.mul_f64(self.rng.f64()), Event::Begin(device));
        }
    }

    fn happen(&mut self, at: Duration, event: Event) {
        match event {
            Event::Begin(device) => {
                let key = u32::try_from(self.attempts.len()).expect("few attempts");
                self.attempts.push(Attempt { device, stage: None, has_closed: false });
                self.future.add(at + device.round_trip, Event::Syn(key, Duration::from_secs(1)));
                if !device.is_mute {
                    self.future.add(at + device.patience, Event::GiveUp(key));
                }
            }
            Event::Syn(key, _) if self.attempts[key as usize].has_closed => {}
            Event::Syn(key, pause) if self.backlog.len() >= BACKLOG => {
                self.future.add(at + pause, Event::Syn(key, 2 * pause));
            }
            Event::Syn(key, _) => self.backlog.push_back(key),
            Event::Finished(key) => self.ready.push_back(Ok(key)),
            Event::GiveUp(key) => {
                let attempt = &mut self.attempts[key as usize];
                if attempt.stage != Some(Stage::Joined) {
                    attempt.has_closed = true;
                    self.ready.extend(attempt.stage.map(|_| Ok(key)));
                    self.future.add(at + retry_pause(&mut self.rng), Event::Begin(attempt.device));
                }
            }
            Event::Ping => {
                self.ready.push_back(Err(at));
                self.future.add(at + Duration::from_millis(10), Event::Ping);
            }
        }
    }

    fn turn(&mut self) {
        let is_idle = self.ready.is_empty()
            && self.backlog.is_empty()
            && self.agenda.is_empty()
            && self.hellos.is_empty();
        if is_idle && let Some((at, event)) = self.future.take(Duration::MAX) {
            self.now = self.now.max(at);
            self.happen(at, event);
        }
        while let Some((at, event)) = self.future.take(self.now) {
            self.happen(at, event);
        }
        let now = self.zero + self.now;
        let count = self.ready.len().min(EVENTS);
        for event in self.ready.drain(..count) {
            match event {
                Ok(key) => self.agenda.push(key, now),
                Err(at) => self.longest_pause = self.longest_pause.max(self.now.saturating_sub(at)),
            }
        }
        if !self.backlog.is_empty() && !std::mem::replace(&mut self.is_accepting, true) {
            self.agenda.push(ACCEPT_LOOP, now);
        }
        let fetching = FETCH + FETCH * u32::try_from(count).expect("few events") / 5;
        self.now += fetching;
        if self.hellos.is_empty()
            && count < EVENTS
            && let Some(step) = self.agenda.take_lone_poll()
        {
            let took = self.take_step(step, now, true);
            self.now += took;
            return;
        }
        self.agenda.begin_turn(fetching, count == EVENTS, !self.hellos.is_empty());
        while let Some(step) = self.agenda.next_step() {
            let took = self.take_step(step, now, false);
            self.now += took;
            self.agenda.record(step, took);
        }
    }

    fn take_step(&mut self, step: Step, now: Instant, is_alone: bool) -> Duration {
        match step {
            Step::Poll { key: ACCEPT_LOOP, .. } => self.accept(),
            Step::Poll { key, .. } => self.poll(key, now, is_alone),
            Step::Sign => self.hellos.pop(now).map_or(FETCH, |key| self.answer(key)),
        }
    }

    fn accept(&mut self) -> Duration {
        self.is_accepting = false;
        let mut took = FETCH;
        for key in self.backlog.drain(..self.backlog.len().min(ACCEPTS)) {
            self.attempts[key as usize].stage = Some(Stage::Accepted);
            self.ready.push_back(Ok(key));
            took += ACCEPT;
        }
        took
    }

    fn poll(&mut self, key: u32, now: Instant, is_alone: bool) -> Duration {
        let attempt = &mut self.attempts[key as usize];
        match attempt.stage {
            stage if attempt.has_closed => {
                if let Some(Stage::Waiting(ticket)) = stage {
                    self.hellos.leave(ticket);
                }
                attempt.stage = Some(Stage::Over);
            }
            Some(Stage::Accepted) if is_alone => return self.answer(key),
            Some(Stage::Accepted) => {
                attempt.stage = Some(Stage::Waiting(self.hellos.push(key, now)));
            }
            Some(Stage::Signed) => {
                attempt.stage = Some(Stage::Joined);
                self.joined += 1;
                return JOIN;
            }
            _ => {}
        }
        READ_OR_CLOSE
    }

    fn answer(&mut self, key: u32) -> Duration {
        let attempt = &mut self.attempts[key as usize];
        if attempt.has_closed {
            return READ_OR_CLOSE;
        }
        attempt.stage = Some(Stage::Signed);
        self.signatures += 1;
        if !attempt.device.is_mute {
            self.future.add(self.now + self.sign + attempt.device.round_trip, Event::Finished(key));
        }
        self.sign
    }
}

#[test]
fn a_storm_ends_with_few_wasted_signatures_and_never_pauses_a_message_for_long() {
    for seed in seeds(6).take(200) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (patience, useful_min) =
            [(Patience::Mixed, 0.85), (Patience::Seconds(10), 0.7), (Patience::Seconds(5), 0.6)]
                [usize::try_from(seed % 3).unwrap()];
        // From P-256 to RSA-4096, which is 25 times the work that fits into 10 s.
        let sign = Duration::from_micros(125 << rng.u32(..=5));
        let far = [0.001, 0.03, 0.25][rng.usize(..3)];
        let ramp = Duration::from_millis(100 << rng.u32(..=6));
        let mut worker = Worker::new(seed, sign);
        worker.add_clients(CLIENTS, ramp, patience, far);
        let work = (sign + JOIN) * CLIENTS;
        // The last clients may have just been dropped by the kernel, and then wait for a round trip
        // or two.
        let deadline = 2 * work + Duration::from_secs(120);
        while worker.joined < CLIENTS && worker.now < deadline {
            worker.turn();
        }
        let useful = f64::from(worker.joined) / f64::from(worker.signatures);
        let outcome = format!(
            "seed {seed}, {patience:?}, signature {sign:?}, round trips {far}: {} in after {:.0?} for {work:.0?} of work, useful {useful:.2}, pause {:.1?}",
            worker.joined, worker.now, worker.longest_pause
        );
        println!("{outcome}");
        assert!(worker.joined == CLIENTS && useful >= useful_min, "{outcome}");
        assert!(worker.longest_pause <= sign + Duration::from_millis(2), "{outcome}");
    }
}

#[test]
fn clients_get_in_beside_hellos_that_never_finish() {
    const REAL: u32 = 1000;
    let sign = Duration::from_millis(2);
    let mut worker = Worker::new(1, sign);
    let mute = Device { patience: Duration::MAX, round_trip: Duration::ZERO, is_mute: true };
    for number in 0..70_000 {
        worker.future.add(sign / 2 * number, Event::Begin(mute));
    }
    worker.add_clients(REAL, Duration::from_secs(10), Patience::Seconds(10), 0.03);
    while worker.now < Duration::from_secs(70) {
        worker.turn();
    }
    assert!(worker.joined >= REAL * 9 / 10, "{}", worker.joined);
}
