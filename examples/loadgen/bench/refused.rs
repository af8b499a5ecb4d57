//! Connections that are refused, for the cost of a refusal.
//!
//! Any end counts: a reset, an alert, or a CONNACK with a code. Being accepted is a failure.

use super::client::{Client, Stage, Target};
use super::connects::slot_number;
use super::{Args, Bench, Window, tls};
use rustix::event::epoll::EventFlags;
use rustix::io::Errno;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub(super) fn run(bench: &mut Bench, args: &Args<'_>) -> anyhow::Result<Value> {
    let target = Target {
        first_bytes: match args.text("says", "connect") {
            "connect" => None,
            "old-hello" => Some(tls::OLD_HELLO),
            other => anyhow::bail!("says={other}"),
        },
        ..bench.target(args, "refused-")?
    };
    let slots = args.get("connections", 32)?;
    let mut number = 0;
    let mut clients = Vec::with_capacity(slots);
    for slot in 0..slots {
        clients.push(Client::start(&bench.engine, &target, slot as u32)?);
    }
    let (mut refused, mut received) = (0_u64, 0_u64);
    let mut window = None;
    let warm = Instant::now() + Duration::from_secs_f64(args.get("warmup", 1.0)?);
    let end = warm + Duration::from_secs_f64(args.get("seconds", 3.0)?);
    loop {
        let now = Instant::now();
        if now >= warm && window.is_none() {
            window = Some((Window::begin(args)?, refused));
        }
        if now >= end
            && let Some((window, before)) = &window
        {
            // Includes the warm-up, because lines of the log are counted from the beginning.
            let more = json!({"refused": refused, "received": received});
            return Ok(window.end(refused - before, more));
        }
        bench.engine.turn(Some(Duration::from_millis(100)))?;
        for at in 0..bench.engine.ready.len() {
            let ready = bench.engine.ready[at];
            let slot = ready.client as usize % slots;
            if !has_ended(bench, &mut clients[slot], ready.flags)? {
                continue;
            }
            refused += 1;
            received += clients[slot].received();
            let next = slot_number(&mut number, slot, slots);
            clients[slot] = Client::start(&bench.engine, &target, next)?;
        }
    }
}

fn has_ended(bench: &mut Bench, client: &mut Client, flags: EventFlags) -> anyhow::Result<bool> {
    let is_new = client.stage() == Stage::Connecting;
    let mut step = client.advance(&mut bench.buffers, flags);
    if is_new && matches!(step, Ok(false)) {
        // The refusal may have arrived before this first check, and then there is no second edge.
        step = client.advance(&mut bench.buffers, flags);
    }
    match step {
        Ok(is_joined) => {
            anyhow::ensure!(!is_joined, "let in");
            Ok(false)
        }
        Err(error) if error.downcast_ref() == Some(&Errno::CONNREFUSED) => Err(error),
        Err(_) => Ok(true),
    }
}
