//! Maximum throughput in one direction, and the latency of a small message next to it.

use super::engine::{BULK_PAYLOAD, TOPIC};
use super::neighbours::Neighbours;
use super::{Args, Bench, Window};
use crate::packet;
use rustix::event::epoll::EventFlags;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub(super) fn run(bench: &mut Bench, args: &Args<'_>) -> anyhow::Result<Value> {
    let prefix = match args.text("direction", "up") {
        "up" => "up-",
        "down" => "down-",
        "firmware" => "firmware-",
        other => anyhow::bail!("direction={other}"),
    };
    let up = prefix == "up-";
    let mut target = bench.target(args, prefix)?;
    target.is_edge_triggered = false;
    anyhow::ensure!(!target.is_websocket, "brokers pour no frames");
    let count = args.get("connections", 4)?;
    let beside = bench.target(args, "message-")?;
    let mut neighbours = Neighbours::open(bench, &beside, 1)?;
    let mut clients = bench.open(&target, count)?;
    for (number, client) in clients.iter().enumerate() {
        let flags = EventFlags::IN | if up { EventFlags::OUT } else { EventFlags::empty() };
        bench.engine.rewatch(client.fd(), u32::try_from(number)?, flags)?;
    }
    let chunk = packet::publish(TOPIC, false, BULK_PAYLOAD).repeat(8);
    let mut moved = 0_u64;
    let mut window = None;
    let warm = Instant::now() + Duration::from_secs_f64(args.get("warmup", 1.0)?);
    let end = warm + Duration::from_secs_f64(args.get("seconds", 3.0)?);
    let sunk_before = bench.engine.sunk;
    loop {
        let now = Instant::now();
        let total = moved + bench.engine.sunk - sunk_before;
        if now >= warm && window.is_none() {
            anyhow::ensure!(total > 0, "nothing came through");
            neighbours.begin();
            window = Some((Window::begin(args)?, total));
        }
        if now >= end
            && let Some((window, before)) = &window
        {
            let bytes = total - before;
            return Ok(window.end(bytes, json!({"latency_us": neighbours.json()})));
        }
        neighbours.turn(&mut bench.buffers, now)?;
        bench.engine.turn(Some(Duration::from_millis(100)))?;
        for at in 0..bench.engine.ready.len() {
            let ready = bench.engine.ready[at];
            let Some(client) = clients.get_mut(ready.client as usize) else {
                neighbours.receive(&mut bench.buffers, ready.client)?;
                continue;
            };
            if !up && ready.flags.contains(EventFlags::IN) {
                moved += client.discard(&mut bench.buffers)? as u64;
            }
            if up && ready.flags.contains(EventFlags::OUT) {
                client.flush()?;
                if client.all_sent() {
                    client.send(&mut bench.buffers, &chunk)?;
                }
            }
            anyhow::ensure!(
                !ready.flags.intersects(EventFlags::ERR | EventFlags::HUP),
                "a connection was closed"
            );
        }
    }
}
