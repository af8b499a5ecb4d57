//! Idle connections, for their memory.

use super::engine::{BURST_BYTES, TOPIC};
use super::{Args, Bench};
use crate::packet;
use rustix::event::epoll::EventFlags;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn open(bench: &mut Bench, args: &Args<'_>) -> anyhow::Result<Value> {
    anyhow::ensure!(bench.open_clients.is_empty(), "there is a crowd already");
    let target = bench.target(args, "burst-")?;
    let begun = Instant::now();
    bench.open_clients = bench.open(&target, args.get("connections", 1000)?)?;
    // By then, the messages that follow a TLS handshake have been read.
    settle(bench, Duration::from_millis(300), |_| Ok(()))?;
    Ok(
        json!({"connections": bench.open_clients.len(), "served": bench.engine.served(), "seconds": begun.elapsed().as_secs_f64()}),
    )
}

/// Sends 4 KiB up and 4 KiB down on every connection at once.
pub(super) fn burst(bench: &mut Bench) -> anyhow::Result<Value> {
    let headers = packet::publish(TOPIC, true, BURST_BYTES).len() - BURST_BYTES;
    let mut publish = packet::publish(TOPIC, true, BURST_BYTES - headers);
    let id_at = packet::publish_id_at(&publish, TOPIC);
    publish[id_at + 1] = 1;
    for client in &mut bench.open_clients {
        client.send(&mut bench.buffers, &publish)?;
    }
    // A PUBLISH of the same size and a PUBACK.
    let wanted = (BURST_BYTES + 4) * bench.open_clients.len();
    let mut got = 0;
    let begun = Instant::now();
    while got < wanted {
        anyhow::ensure!(begun.elapsed() < TIMEOUT, "{got} of {wanted} bytes");
        settle(bench, Duration::ZERO, |length| {
            got += length;
            Ok(())
        })?;
    }
    anyhow::ensure!(got == wanted, "{got} instead of {wanted} bytes");
    Ok(json!({"bytes": got}))
}

pub(super) fn close(bench: &mut Bench) -> anyhow::Result<Value> {
    let count = bench.open_clients.len();
    for client in bench.open_clients.drain(..) {
        client.close(&mut bench.buffers);
    }
    let begun = Instant::now();
    // Waits until the measured proxy has also closed its side. A few probes remain.
    while bench.engine.served() > 100 {
        anyhow::ensure!(begun.elapsed() < TIMEOUT, "brokers still have connections");
        bench.engine.turn(Some(Duration::from_millis(100)))?;
    }
    Ok(json!({"closed": count}))
}

/// Runs the loop for `time`, at least once, and reports the received bytes to `on_received`.
fn settle(
    bench: &mut Bench,
    time: Duration,
    mut on_received: impl FnMut(usize) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let end = Instant::now() + time;
    loop {
        bench.engine.turn(Some(Duration::from_millis(10)))?;
        for at in 0..bench.engine.ready.len() {
            let ready = bench.engine.ready[at];
            let client = &mut bench.open_clients[ready.client as usize];
            client.flush()?;
            if ready.flags.contains(EventFlags::IN) {
                client.receive(&mut bench.buffers)?;
                on_received(bench.buffers.plain.len())?;
            }
        }
        if Instant::now() >= end {
            return Ok(());
        }
    }
}
