//! The end of an outage with real devices: all connect at once, give up after a while, and try
//! again 1 to 5 s later.

use super::client::{Client, Target};
use super::{Args, Bench, Window, idle};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::time::{Duration, Instant};

/// Attempts that begin or end between two turns, so that replies do not wait for thousands.
const AT_ONCE: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// A client begins an attempt.
    Begin,
    /// The attempt with this number ends, unless it has succeeded.
    GiveUp(u32),
}

struct Crowd {
    target: Target,
    patience: Duration,
    due: BinaryHeap<Reverse<(Instant, Due)>>,
    attempts: HashMap<u32, Client>,
    attempts_total: u32,
}

pub(super) fn run(bench: &mut Bench, args: &Args<'_>) -> anyhow::Result<Value> {
    anyhow::ensure!(bench.open_clients.is_empty(), "there is a crowd already");
    let count: usize = args.get("connections", 1000)?;
    let seconds: f64 = args.get("seconds", 60.0)?;
    let patience = Duration::from_secs(args.get("patience", 10)?);
    let window = Window::begin(args)?;
    let begun = Instant::now();
    let end = begun + Duration::from_secs_f64(seconds);
    let mut crowd = Crowd {
        target: bench.target(args, "impatient-")?,
        patience,
        due: vec![Reverse((begun, Due::Begin)); count].into(),
        attempts: HashMap::new(),
        attempts_total: 0,
    };
    while bench.open_clients.len() < count && Instant::now() < end {
        let has_more = crowd.follow_plan(bench)?;
        bench.engine.turn(Some(Duration::from_millis(if has_more { 0 } else { 5 })))?;
        crowd.advance(bench);
    }
    let more = json!({"attempts": crowd.attempts_total, "took_s": begun.elapsed().as_secs_f64()});
    let reply = window.end(bench.open_clients.len() as u64, more);
    drop(crowd);
    idle::close(bench)?;
    Ok(reply)
}

impl Crowd {
    /// Returns whether more is due.
    fn follow_plan(&mut self, bench: &Bench) -> anyhow::Result<bool> {
        let now = Instant::now();
        for _ in 0..AT_ONCE {
            let Some(&Reverse((_, due))) = self.due.peek().filter(|Reverse((at, _))| *at <= now)
            else {
                return Ok(false);
            };
            self.due.pop();
            match due {
                Due::GiveUp(number) => self.fail(number),
                Due::Begin => {
                    let number = self.attempts_total;
                    self.attempts_total += 1;
                    let client = Client::start(&bench.engine, &self.target, number)?;
                    self.attempts.insert(number, client);
                    self.due.push(Reverse((now + self.patience, Due::GiveUp(number))));
                }
            }
        }
        Ok(true)
    }

    fn advance(&mut self, bench: &mut Bench) {
        for ready in &bench.engine.ready {
            let Some(client) = self.attempts.get_mut(&ready.client) else { continue };
            match client.advance(&mut bench.buffers, ready.flags) {
                Ok(false) => {}
                Ok(true) => bench.open_clients.extend(self.attempts.remove(&ready.client)),
                Err(_) => self.fail(ready.client),
            }
        }
    }

    fn fail(&mut self, number: u32) {
        if self.attempts.remove(&number).is_some() {
            let pause = Duration::from_millis(fastrand::u64(1000..5000));
            self.due.push(Reverse((Instant::now() + pause, Due::Begin)));
        }
    }
}
