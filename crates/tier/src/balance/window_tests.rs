//! Tests: generated logins and arrivals at one broker, through the picker and through a plain proxy, which sends each CONNECT at once.

use super::tests::{from, picker_of, settings};
use super::{Pick, Picker, PickerSettings, Ticket, Turn};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How long a broker takes for a login. All times are in milliseconds.
#[derive(Clone, Copy, Debug)]
enum Logins {
    /// Whatever the load is. The time rises to `ms` within `ramp_ms`, and varies by a part of itself.
    Independent { ms: u64, ramp_ms: u64, jitter: f64, slow_users: f64 },
    /// The slow users are checked one after the other, each for `each_ms`. All answers take `base_ms` more.
    Queue { each_ms: u64, base_ms: u64, slow_users: f64 },
}

#[derive(Clone, Debug)]
struct Scene {
    logins: Logins,
    /// When each client first comes.
    arrivals: Vec<u64>,
    /// After so long a client gives up, and tries again within five seconds.
    patience_ms: Option<u64>,
    seed: u64,
}

/// Logins are quick before this time, so that the picker has seen a healthy broker.
const SLOW_FROM_MS: u64 = 2000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Answer {
        attempt: usize,
    },
    GiveUp {
        attempt: usize,
    },
    /// tidegate waits a little longer for a client that has closed.
    Release {
        attempt: usize,
    },
    Arrive {
        client: usize,
    },
}

struct Attempt {
    client: usize,
    picked: Pick,
    sent_at: Option<u64>,
    has_left: bool,
    is_over: bool,
}

struct Run<'s> {
    scene: &'s Scene,
    start: Instant,
    picker: Picker,
    events: BTreeSet<(u64, Event)>,
    attempts: Vec<Attempt>,
    queued: BTreeMap<Ticket, usize>,
    queue_free_at: u64,
    /// From each client's first arrival to its CONNACK.
    waits: Vec<u64>,
}

impl Scene {
    /// Returns the sorted waits of the clients that got in within `ms`.
    fn play(&self, pending_max: Option<u32>, ms: u64) -> Vec<u64> {
        let start = Instant::now();
        let arrivals = self.arrivals.iter().enumerate();
        let mut run = Run {
            scene: self,
            start,
            picker: picker_of(1, PickerSettings { pending_max, ..settings() }, start),
            events: arrivals.map(|(client, at)| (*at, Event::Arrive { client })).collect(),
            attempts: Vec::new(),
            queued: BTreeMap::new(),
            queue_free_at: 0,
            waits: Vec::new(),
        };
        let mut now = 0;
        while now < ms && (!run.events.is_empty() || !run.queued.is_empty()) {
            run.step(now);
            let next = run.events.first().map(|(at, _)| *at);
            now = next.filter(|_| run.queued.is_empty()).unwrap_or(now + 1).max(now + 1);
        }
        run.waits.sort_unstable();
        run.waits
    }

    /// The same for each attempt of a client, and in both runs.
    fn chance(&self, client: usize, purpose: u64) -> f64 {
        fastrand::Rng::with_seed(self.seed << 32 ^ purpose << 24 ^ client as u64).f64()
    }
}

impl Run<'_> {
    fn step(&mut self, now: u64) {
        let instant = self.start + Duration::from_millis(now);
        while let Some((_, event)) = self.events.first().copied().filter(|(at, _)| *at <= now) {
            self.events.pop_first();
            match event {
                Event::Arrive { client } => self.arrive(client, now, instant),
                Event::Answer { attempt } => self.answer(attempt, now, instant),
                Event::GiveUp { attempt } => self.give_up(attempt, now),
                Event::Release { attempt } => self.release(attempt),
            }
        }
        let mut ready = Vec::new();
        self.picker.serve(instant, &mut ready);
        for (ticket, turn) in ready {
            assert_eq!(turn, Turn::Connect);
            let attempt = self.queued.remove(&ticket).unwrap();
            self.send(attempt, now);
        }
    }

    fn arrive(&mut self, client: usize, now: u64, instant: Instant) {
        let picked = self.picker.pick(instant, &from(1)).unwrap();
        let attempt = self.attempts.len();
        self.attempts.push(Attempt {
            client,
            picked,
            sent_at: None,
            has_left: false,
            is_over: false,
        });
        self.events.extend(self.scene.patience_ms.map(|ms| (now + ms, Event::GiveUp { attempt })));
        match picked.ticket {
            Some(ticket) => drop(self.queued.insert(ticket, attempt)),
            None => self.send(attempt, now),
        }
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "milliseconds")]
    fn send(&mut self, attempt: usize, now: u64) {
        let client = self.attempts[attempt].client;
        self.attempts[attempt].sent_at = Some(now);
        let is_slow = |part| now >= SLOW_FROM_MS && self.scene.chance(client, 1) < part;
        let at = match self.scene.logins {
            Logins::Independent { ms, ramp_ms, jitter, slow_users } if is_slow(slow_users) => {
                let risen = ((now - SLOW_FROM_MS + 1) as f64 / ramp_ms as f64).min(1.0);
                now + (ms as f64 * risen * (1.0 - jitter * self.scene.chance(client, 2))) as u64
            }
            Logins::Queue { each_ms, base_ms, slow_users } if is_slow(slow_users) => {
                self.queue_free_at = self.queue_free_at.max(now) + each_ms;
                self.queue_free_at + base_ms
            }
            _ => now,
        };
        self.events.insert((at + 2, Event::Answer { attempt }));
    }

    fn answer(&mut self, attempt: usize, now: u64, instant: Instant) {
        let Attempt { client, picked, sent_at, has_left, is_over } = &mut self.attempts[attempt];
        if !std::mem::replace(is_over, true) {
            let latency = Duration::from_millis(now - sent_at.unwrap());
            self.picker.record_latency(picked.key, picked.number, latency, instant);
            self.picker.established(picked.key, instant);
            if !*has_left {
                self.waits.push(now - self.scene.arrivals[*client]);
            }
        }
    }

    fn give_up(&mut self, attempt: usize, now: u64) {
        let Attempt { client, picked, sent_at, has_left, is_over } = &mut self.attempts[attempt];
        if *is_over {
            return;
        }
        *has_left = true;
        if let Some(ticket) = picked.ticket.filter(|_| sent_at.is_none()) {
            self.queued.remove(&ticket);
            self.picker.leave(picked.key, ticket);
        } else {
            self.events.insert((now + 5000, Event::Release { attempt }));
        }
        let pause = fastrand::Rng::with_seed(attempt as u64).u64(1000..5000);
        self.events.insert((now + pause, Event::Arrive { client: *client }));
    }

    fn release(&mut self, attempt: usize) {
        let Attempt { picked, is_over, .. } = &mut self.attempts[attempt];
        if !std::mem::replace(is_over, true) {
            self.picker.release(picked.key, true);
        }
    }
}

const PLAIN_PROXY: Option<u32> = Some(u32::MAX);

/// Steady arrivals, and up to two bursts.
fn generate(seed: u64) -> Scene {
    let mut rng = fastrand::Rng::with_seed(seed);
    let slow_users = [1.0, 1.0, 0.9, 0.3][rng.usize(..4)];
    let logins = if rng.bool() {
        let ms = [rng.u64(..1500), rng.u64(..12_000)][rng.usize(..2)];
        let ramp_ms = [1, 1, 3000, 20_000][rng.usize(..4)];
        Logins::Independent {
            ms,
            ramp_ms,
            jitter: [0.0, 0.0, 0.3, 1.0][rng.usize(..4)],
            slow_users,
        }
    } else {
        let base_ms = [0, 20, rng.u64(..6000)][rng.usize(..3)];
        Logins::Queue { each_ms: rng.u64(1..30), base_ms, slow_users }
    };
    let per_second = [1, 20, 100, 300][rng.usize(..4)];
    let mut arrivals: Vec<u64> = (0..per_second * 20).map(|_| rng.u64(..20_000)).collect();
    for _ in 0..rng.usize(..=2) {
        let from = rng.u64(SLOW_FROM_MS..20_000);
        let over = [1, 200, 2000][rng.usize(..3)];
        arrivals.extend((0..rng.u32(100..3000)).map(|_| from + rng.u64(..over)));
    }
    Scene { logins, arrivals, patience_ms: None, seed }
}

#[test]
fn patient_clients_get_in_as_soon_as_behind_a_plain_proxy() {
    for seed in 0..100 {
        let scene = generate(seed);
        let [ours, plain] = [None, PLAIN_PROXY].map(|limit| scene.play(limit, 1_000_000));
        assert_eq!(ours.len(), scene.arrivals.len());
        for percent in [50, 99] {
            let [ours, plain] = [&ours, &plain].map(|waits| waits[waits.len() * percent / 100]);
            assert!(ours <= plain + 300, "seed {seed}, p{percent}: {ours} ms, not {plain} ms");
        }
    }
}

#[test]
fn a_storm_of_impatient_clients_ends_although_the_broker_checks_logins_in_one_queue() {
    for (clients, over_ms) in [(2000, 500), (2000, 3000)] {
        let scene = Scene {
            logins: Logins::Queue { each_ms: 14, base_ms: 0, slow_users: 1.0 },
            arrivals: (0..clients)
                .map(|client| SLOW_FROM_MS + client * over_ms / clients)
                .collect(),
            patience_ms: Some(10_000),
            seed: 0,
        };
        let [ours, plain] = [None, PLAIN_PROXY].map(|limit| scene.play(limit, 70_000).len());
        assert!(
            ours == 2000 && plain < 1000,
            "over {over_ms} ms: {ours}, and {plain} without a limit"
        );
    }
}
