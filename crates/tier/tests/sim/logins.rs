//! Storms of clients that give up and try again, on brokers whose logins are the bottleneck. The pickers are production code, and exchange no
//! counts here. The reference is the same pickers with a limit that is never reached, which send every CONNECT at once like a plain proxy.

use crate::fuzz::seeds;
use crate::hellos::{Patience, retry_pause};
use crate::queue::Queue;
use crate::scenarios::spread;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tidegate_tier::balance::{
    Affinity, Eligibility, Listing, Pick, PickRequest, Picker, PickerSettings, Policy,
    SILENT_AFTER, Ticket, Turn,
};
use tidegate_tier::endpoint::EndpointId;

const BROKERS: u8 = 3;

/// A client that has closed in order still counts for this long.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Logins {
    /// Each of `threads` takes about this long for one, also if its client has gone.
    Queued { each: Duration, threads: usize },
    /// Any number at once. Each takes between these times.
    SideBySide(Duration, Duration),
}

#[derive(Clone, Copy, Debug)]
struct Storm {
    seed: u64,
    instances: usize,
    clients: u32,
    ramp: Duration,
    patience: Patience,
    logins: Logins,
    change: Option<Change>,
}

/// During the storm the brokers lose their queues, and further clients begin to arrive.
#[derive(Clone, Copy, Debug)]
struct Change {
    at: Duration,
    /// The time of each login from then on.
    latency: Duration,
    first_broker_hangs: bool,
}

/// The clients after a [`Change`]. One comes in each interval.
const LATER_CLIENTS: u32 = 1000;
const LATER_INTERVAL: Duration = Duration::from_millis(30);
const LATER_PATIENCE: Duration = Duration::from_millis(10_001);

struct Attempt {
    patience: Duration,
    instance: usize,
    /// `None` when it is no longer counted, or has joined.
    pick: Option<Pick>,
    sent_at: Option<Duration>,
    has_closed: bool,
    /// The endpoint, if the connection is kept for its late answer.
    watched: Option<EndpointId>,
}

enum Event {
    /// A client's patience and instance.
    Begin(Duration, usize),
    Answer(usize),
    Overdue(usize),
    GiveUp(usize),
    Release(usize),
    Tick,
}

struct Run {
    storm: Storm,
    rng: fastrand::Rng,
    zero: Instant,
    now: Duration,
    future: Queue<Event>,
    pickers: Vec<Picker>,
    attempts: Vec<Attempt>,
    queued: HashMap<(usize, Ticket), usize>,
    /// For each broker, when each of its threads is free.
    free_at: Vec<Vec<Duration>>,
    logins: u32,
    joined: Vec<u32>,
    /// Clients that had to wait for their turn.
    held: u32,
    /// Attempts of the later clients that were given up.
    later_timeouts: u32,
}

fn endpoint(index: u8) -> EndpointId {
    EndpointId(([10, 0, 0, 1], 1883 + u16::from(index)).into())
}

fn broker_of(pick: &Pick) -> usize {
    usize::from(pick.endpoint.addr().port() - 1883)
}

impl Run {
    fn play(storm: Storm, pending_max: Option<u32>, until: Duration) -> Self {
        #[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
        let zero = Instant::now();
        let settings = PickerSettings {
            policy: Policy::LeastConnections,
            affinity: Affinity::None,
            max_connections: None,
            pending_max,
            join_rate: 0,
            zone: None,
        };
        let listing = |index| Listing {
            id: endpoint(index),
            weight: 1,
            priority: 0,
            max_connections: None,
            eligibility: Eligibility::Open,
        };
        let mut pickers: Vec<_> =
            (0..storm.instances).map(|_| Picker::new(settings.clone(), storm.seed, zero)).collect();
        for picker in &mut pickers {
            picker.set_endpoints(&(0..BROKERS).map(listing).collect::<Vec<_>>());
        }
        let mut run = Self {
            storm,
            rng: fastrand::Rng::with_seed(storm.seed),
            zero,
            now: Duration::ZERO,
            future: Queue::new(),
            pickers,
            attempts: Vec::new(),
            queued: HashMap::new(),
            free_at: vec![Vec::new(); BROKERS.into()],
            logins: 0,
            joined: vec![0; BROKERS.into()],
            held: 0,
            later_timeouts: 0,
        };
        run.future.add(Duration::ZERO, Event::Tick);
        for _ in 0..storm.clients {
            let patience = storm.patience.draw(&mut run.rng);
            let instance = run.rng.usize(..storm.instances);
            run.future.add(storm.ramp.mul_f64(run.rng.f64()), Event::Begin(patience, instance));
        }
        let mut clients = storm.clients;
        if let Some(change) = storm.change {
            for client in 0..LATER_CLIENTS {
                let begin = Event::Begin(LATER_PATIENCE, run.rng.usize(..storm.instances));
                run.future.add(change.at + LATER_INTERVAL * client, begin);
            }
            clients += LATER_CLIENTS;
        }
        while run.all_joined() < clients
            && let Some((at, event)) = run.future.take(until)
        {
            run.now = at;
            run.happen(&event);
        }
        run
    }

    fn all_joined(&self) -> u32 {
        self.joined.iter().sum()
    }

    fn happen(&mut self, event: &Event) {
        let now = self.zero + self.now;
        match *event {
            Event::Begin(patience, instance) => {
                let number = self.attempts.len();
                self.attempts.push(Attempt {
                    patience,
                    instance,
                    pick: None,
                    sent_at: None,
                    has_closed: false,
                    watched: None,
                });
                self.future.add(self.now + patience, Event::GiveUp(number));
                self.choose(number);
            }
            Event::Answer(number) => self.answer(number),
            Event::GiveUp(number) => self.give_up(number),
            Event::Overdue(number) => {
                let Attempt { instance, pick, .. } = self.attempts[number];
                if let Some(pick) = pick {
                    self.pickers[instance].check_silence(
                        pick.endpoint,
                        now.checked_sub(SILENT_AFTER).expect("it was sent then"),
                    );
                }
            }
            Event::Release(number) => {
                let attempt = &mut self.attempts[number];
                if let Some(pick) = attempt.pick.take() {
                    let picker = &mut self.pickers[attempt.instance];
                    attempt.watched = picker.begin_watch(pick.key).then_some(pick.endpoint);
                    picker.release(pick.key, true);
                }
            }
            Event::Tick => {
                for instance in 0..self.storm.instances {
                    self.pickers[instance].review_silence(now);
                    self.serve(instance);
                }
                self.future.add(self.now + Duration::from_millis(50), Event::Tick);
            }
        }
    }

    fn choose(&mut self, number: usize) {
        let attempt = &mut self.attempts[number];
        let request = PickRequest {
            excluded: &[],
            source: [10, 9, 0, 1].into(),
            route_key: None,
            allows_last_resort: false,
        };
        let pick = self.pickers[attempt.instance]
            .pick(self.zero + self.now, &request)
            .expect("all are open");
        attempt.pick = Some(pick);
        if let Some(ticket) = pick.ticket {
            self.held += 1;
            self.queued.insert((attempt.instance, ticket), number);
        } else {
            self.send(number);
        }
    }

    fn send(&mut self, number: usize) {
        let attempt = &mut self.attempts[number];
        attempt.sent_at = Some(self.now);
        self.logins += 1;
        let broker = broker_of(&attempt.pick.expect("it is counted"));
        let mut answer_at = match self.storm.logins {
            Logins::SideBySide(least, most) => {
                self.now + least + most.saturating_sub(least).mul_f64(self.rng.f64())
            }
            Logins::Queued { each, threads } => {
                let all = &mut self.free_at[broker];
                all.resize(threads, Duration::ZERO);
                let free_at = all.iter_mut().min().expect("a broker has threads");
                *free_at = self.now.max(*free_at) + each.mul_f64(0.5 + self.rng.f64());
                *free_at
            }
        };
        if let Some(change) = self.storm.change.filter(|change| answer_at > change.at) {
            let hangs = change.first_broker_hangs && broker == 0;
            answer_at = self.now.max(change.at)
                + if hangs { Duration::from_secs(3600) } else { change.latency };
        }
        self.future.add(answer_at, Event::Answer(number));
        self.future.add(self.now + SILENT_AFTER, Event::Overdue(number));
    }

    fn answer(&mut self, number: usize) {
        let now = self.zero + self.now;
        let attempt = &mut self.attempts[number];
        if let Some(endpoint) = attempt.watched.take() {
            self.pickers[attempt.instance].end_watch(endpoint, Some(now));
        }
        let Some(pick) = attempt.pick.take() else {
            return;
        };
        let instance = attempt.instance;
        let picker = &mut self.pickers[instance];
        picker.record_latency(
            pick.key,
            self.now.saturating_sub(attempt.sent_at.expect("it was sent")),
            now,
        );
        picker.established(pick.key, now);
        if attempt.has_closed {
            picker.release(pick.key, false);
        } else {
            self.joined[broker_of(&pick)] += 1;
        }
        self.serve(instance);
    }

    fn give_up(&mut self, number: usize) {
        let attempt = &mut self.attempts[number];
        let Some(pick) = attempt.pick else {
            return;
        };
        attempt.has_closed = true;
        self.later_timeouts += u32::from(attempt.patience == LATER_PATIENCE);
        let picker = &mut self.pickers[attempt.instance];
        if let Some(sent_at) = attempt.sent_at {
            picker.record_departure(
                pick.key,
                self.now.saturating_sub(sent_at),
                self.zero + self.now,
            );
            self.future.add(self.now + HALF_CLOSED_WAIT, Event::Release(number));
        } else {
            let ticket = pick.ticket.expect("it waits");
            picker.leave(pick.key, ticket);
            self.queued.remove(&(attempt.instance, ticket));
            attempt.pick = None;
        }
        self.future.add(
            self.now + retry_pause(&mut self.rng),
            Event::Begin(attempt.patience, attempt.instance),
        );
    }

    fn serve(&mut self, instance: usize) {
        let mut ready = Vec::new();
        self.pickers[instance].serve(self.zero + self.now, &mut ready);
        for (ticket, turn) in ready {
            let number = self.queued.remove(&(instance, ticket)).expect("it waits");
            if turn == Turn::Connect {
                self.send(number);
            } else {
                self.pickers[instance]
                    .leave(self.attempts[number].pick.expect("it is counted").key, ticket);
                self.choose(number);
            }
        }
    }
}

fn generate(seed: u64, logins: impl Fn(&mut fastrand::Rng) -> Logins) -> Storm {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x0106_1115);
    Storm {
        seed,
        instances: rng.usize(1..=4),
        clients: 6000,
        ramp: Duration::from_millis(200 << rng.u32(..=6)),
        patience: [Patience::Mixed, Patience::Seconds(10), Patience::Seconds(5)][rng.usize(..3)],
        logins: logins(&mut rng),
        change: None,
    }
}

fn queued(rng: &mut fastrand::Rng) -> Logins {
    let threads = 1 << rng.u32(..=3);
    Logins::Queued { each: Duration::from_millis(rng.u64(15..=40) * threads as u64), threads }
}

#[test]
fn a_storm_on_brokers_with_a_queue_of_logins_ends_and_leaves_them_level() {
    let mut collapses = 0;
    for seed in seeds(12) {
        let storm = generate(seed, queued);
        let Logins::Queued { each, threads } = storm.logins else { unreachable!() };
        let work = each * storm.clients / u32::from(BROKERS) / u32::try_from(threads).unwrap();
        // The first wave reaches the brokers before anybody has given up, so most logins are checked twice.
        let deadline = work.mul_f64(2.3) + Duration::from_secs(20);
        let ours = Run::play(storm, None, deadline);
        let plain = Run::play(storm, Some(u32::MAX), deadline);
        let outcome = format!(
            "{storm:?}: {:?} in after {:.0?} for {work:.0?} of work, with {} logins; plain: {}",
            ours.joined,
            ours.now,
            ours.logins,
            plain.all_joined()
        );
        assert_eq!(ours.all_joined(), storm.clients, "{outcome}");
        assert!(spread(&ours.joined) <= storm.clients / 100, "{outcome}");
        collapses += u32::from(plain.all_joined() < storm.clients);
    }
    assert!(collapses > 0 || seeds(12).count() == 1, "the storms are too small");
}

#[test]
fn no_client_waits_for_logins_that_are_merely_slow() {
    for seed in seeds(12) {
        let storm = generate(seed, |rng| {
            let least = Duration::from_millis(rng.u64(0..12_000) * rng.u64(0..=1));
            Logins::SideBySide(least, least + Duration::from_millis(100 << rng.u32(..=8)))
        });
        assert_eq!(Run::play(storm, None, Duration::from_secs(60)).held, 0, "{storm:?}");
    }
}

/// Returns the later clients' timeouts, with limits and without.
fn timeouts_after(seed: u64, latency: Duration, first_broker_hangs: bool) -> [u32; 2] {
    let at = Duration::from_secs(fastrand::Rng::with_seed(seed).u64(12..70));
    let change = Some(Change { at, latency, first_broker_hangs });
    let storm = Storm { change, ..generate(seed, queued) };
    [None, Some(u32::MAX)].map(|pending_max| {
        let run = Run::play(storm, pending_max, at + Duration::from_secs(120));
        run.later_timeouts
    })
}

fn arrivals_in(span: Duration) -> u32 {
    u32::try_from(span.as_millis() / LATER_INTERVAL.as_millis()).expect("spans are short")
}

#[test]
fn a_limit_ties_no_client_to_a_broker_that_hangs() {
    for seed in seeds(12) {
        let [ours, unlimited] = timeouts_after(seed, Duration::from_millis(3), true);
        assert!(ours <= unlimited + arrivals_in(SILENT_AFTER), "{seed}: {ours}, not {unlimited}");
    }
}

#[test]
fn a_limit_ends_with_the_queue_although_logins_stay_slow() {
    let mut extra = Vec::new();
    for seed in seeds(12) {
        let latency = Duration::from_millis(fastrand::Rng::with_seed(!seed).u64(500..3000));
        let [ours, unlimited] = timeouts_after(seed, latency, false);
        // Two late answers have to show it, or the limit has to grow with prompt ones.
        assert!(ours <= unlimited + arrivals_in(Duration::from_secs(10)), "{seed}: {ours}");
        extra.push(ours.saturating_sub(unlimited));
    }
    let mean = extra.iter().sum::<u32>() / u32::try_from(extra.len()).unwrap();
    assert!(mean <= arrivals_in(Duration::from_secs(3)) || extra.len() == 1, "{extra:?}");
}
