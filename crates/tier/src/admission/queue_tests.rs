//! Tests of the queue, some against a slow and simple model.

#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use super::*;
use proptest::prelude::*;
use std::collections::VecDeque;

#[derive(Default)]
struct Model {
    known: VecDeque<(u64, VecDeque<QueuedClient>)>,
    new_clients: VecDeque<(u64, VecDeque<QueuedClient>)>,
    known_served: usize,
}

impl Model {
    fn len(&self) -> usize {
        let lines = self.known.iter().chain(&self.new_clients);
        lines.map(|(_, line)| line.len()).sum()
    }

    fn remove(&mut self, id: u64) {
        for lines in [&mut self.known, &mut self.new_clients] {
            for (_, line) in lines.iter_mut() {
                line.retain(|client| client.id != id);
            }
            lines.retain(|(_, line)| !line.is_empty());
        }
    }

    fn push(&mut self, client: QueuedClient, max: usize) -> Result<Option<u64>, QueueFull> {
        self.remove(client.id);
        let mut displaced = None;
        if self.len() >= max {
            let longest = self.new_clients.iter();
            let longest = longest.max_by_key(|(prefix, line)| (line.len(), *prefix));
            let last = longest.and_then(|(_, line)| line.back());
            displaced = Some(last.filter(|_| client.is_known).ok_or(QueueFull)?.id);
            self.remove(displaced.unwrap());
        }
        let lines = if client.is_known { &mut self.known } else { &mut self.new_clients };
        match lines.iter_mut().find(|(prefix, _)| *prefix == client.prefix) {
            Some((_, line)) => line.push_back(client),
            None => lines.push_back((client.prefix, VecDeque::from([client]))),
        }
        Ok(displaced)
    }

    fn pop(&mut self, now: Instant, late: &mut Vec<u64>) -> Option<u64> {
        let order = [self.known_served < 9, self.known_served >= 9];
        for is_known in order {
            let lines = if is_known { &mut self.known } else { &mut self.new_clients };
            while let Some((prefix, mut line)) = lines.pop_front() {
                while let Some(client) = line.pop_front() {
                    if client.deadline <= now {
                        late.push(client.id);
                        continue;
                    }
                    if !line.is_empty() {
                        lines.push_back((prefix, line));
                    }
                    self.known_served = if is_known { self.known_served + 1 } else { 0 };
                    return Some(client.id);
                }
            }
        }
        None
    }
}

#[derive(Clone, Debug)]
enum Step {
    Push { id: u64, prefix: u64, is_known: bool, max_wait_s: u64 },
    Pop,
    Remove(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (0..60_u64, 0..6_u64, any::<bool>(), 1..200_u64).prop_map(
            |(id, prefix, is_known, max_wait_s)| Step::Push { id, prefix, is_known, max_wait_s }
        ),
        3 => Just(Step::Pop),
        1 => (0..60_u64).prop_map(Step::Remove),
    ]
}

proptest! {
    #[test]
    fn the_queue_does_what_a_plain_model_does(
        steps in prop::collection::vec(step(), 1..400),
        max in 1..40_usize,
    ) {
        let start = Instant::now();
        let (mut queue, mut model) = (FairQueue::new(max), Model::default());
        for (tick, step) in (0..).zip(steps) {
            let now = start + Duration::from_secs(tick);
            match step {
                Step::Push { id, prefix, is_known, max_wait_s } => {
                    let deadline = now + Duration::from_secs(max_wait_s);
                    let client = QueuedClient { id, prefix, is_known, deadline };
                    prop_assert_eq!(queue.push(client), model.push(client, max));
                }
                Step::Pop => {
                    let (mut late, mut expected) = (Vec::new(), Vec::new());
                    prop_assert_eq!(queue.pop(now, &mut late), model.pop(now, &mut expected));
                    prop_assert_eq!(late, expected);
                }
                Step::Remove(id) => {
                    let before = model.len();
                    model.remove(id);
                    prop_assert_eq!(queue.remove(id), model.len() < before);
                }
            }
            prop_assert_eq!(queue.len(), model.len());
        }
    }

    #[test]
    fn the_expected_wait_is_right_within_a_turn_of_each_prefix(
        waiting in prop::collection::vec((0..6_u64, any::<bool>()), 0..200),
        served in 0..20,
        prefix in 0..8_u64,
        is_known: bool,
    ) {
        let now = Instant::now();
        let deadline = now + Duration::from_secs(1);
        let mut queue = FairQueue::new(300);
        for (id, (prefix, is_known)) in (0..).zip(waiting) {
            queue.push(QueuedClient { id, prefix, is_known, deadline }).unwrap();
        }
        for _ in 0..served {
            queue.pop(now, &mut Vec::new());
        }
        let expected = queue.expected_wait(prefix, is_known, 1.0).as_secs();
        let id = 999;
        queue.push(QueuedClient { id, prefix, is_known, deadline }).unwrap();
        let order = std::iter::from_fn(|| queue.pop(now, &mut Vec::new()));
        let waited = u64::try_from(order.take_while(|served| *served != id).count()).unwrap() + 1;
        // Each further turn of a new client brings nine known clients.
        let slack = if is_known { 6 } else { 60 };
        prop_assert!(waited <= expected && expected <= waited + slack, "{} {}", waited, expected);
    }
}

fn client(id: u64, prefix: u64, is_known: bool) -> QueuedClient {
    let deadline = Instant::now() + Duration::from_secs(3600);
    QueuedClient { id, prefix, is_known, deadline }
}

#[test]
fn a_prefix_with_9990_entries_delays_the_only_one_of_another_by_one_turn() {
    for is_known in [true, false] {
        let mut queue = FairQueue::new(10_000);
        for id in 0..9990 {
            queue.push(client(id, 1, is_known)).unwrap();
        }
        queue.push(client(9_999, 2, is_known)).unwrap();
        let (now, mut late) = (Instant::now(), Vec::new());
        let first = [queue.pop(now, &mut late), queue.pop(now, &mut late)];
        assert_eq!(first, [Some(0), Some(9_999)]);
        let wait = queue.expected_wait(3, is_known, 100.0);
        assert_eq!(wait, Duration::from_millis(20));
        let wait = queue.expected_wait(1, is_known, 100.0);
        assert_eq!(wait, Duration::from_millis(99_900));
    }
}

#[test]
fn new_clients_get_every_tenth_turn_and_are_displaced_by_known_ones() {
    let mut queue = FairQueue::new(1000);
    for id in 0..1000 {
        queue.push(client(id, id % 7, false)).unwrap();
    }
    assert_eq!(queue.push(client(1000, 50, false)), Err(QueueFull));
    for id in 1000..1500 {
        let displaced = queue.push(client(id, 60, true)).unwrap();
        assert!(displaced.is_some_and(|id| id < 1000));
    }
    let now = Instant::now();
    let served: Vec<u64> = (0..500).filter_map(|_| queue.pop(now, &mut Vec::new())).collect();
    for ten in served.chunks(10) {
        let new_clients = ten.iter().filter(|id| **id < 1000).count();
        assert_eq!(new_clients, 1, "{ten:?}");
    }
}
