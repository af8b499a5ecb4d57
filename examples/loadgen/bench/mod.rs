//! Loads for measuring a proxy. Clients and brokers are one process, so that they fit on one core
//! next to the proxy.
//!
//! | command | does | reply, one line of JSON |
//! |---|---|---|
//! | `qos1 ...` | PUBLISH and PUBACK on many connections; `rate=0`: closed loop, otherwise messages per second | per message |
//! | `bulk direction=up ...` | continuous QoS 0 messages, `up`, `down` or `firmware` (down, and large), with an occasional QoS 1 message | per byte |
//! | `downloads ...` | large messages to clients that read `rate` bytes per second on average | per byte |
//! | `connects ...` | connect, CONNECT, CONNACK, close; at `rate`, or with QoS 1 messages at `beside=ADDRESS:PORT` | per connection |
//! | `storm ... tickets=ADDRESS:PORT` | `connections` clients at once, which stay; half of them resume a session from there | per connection |
//! | `impatient ...` | the same with retries after `patience=SECONDS` | per client that got in |
//! | `refused ...` | connects, sends `says=connect` or `old-hello` (TLS 1.1), and waits for the end | per connection |
//! | `flood ...` | connects at `rate` per second without waiting for the refusals | per connection |
//! | `open ...` | opens connections, which stay | |
//! | `burst` | 4 KiB up and down on each of them | |
//! | `close` | closes them | |
//!
//! Arguments are `name=value`: `target=ADDRESS:PORT`, `tls=off|full|hybrid|resumed`,
//! `transport=tcp|ws`, `pids=1,2` (measure their CPU time), `connections`, `payload`, `rate`,
//! `seconds`, `warmup`, `read` (the most bytes that a client reads at once), `logins=bare|mixed`,
//! and `identity=FILE` (client certificate and key). The reply to an invalid line or a failed load
//! is `{"error": ...}`. Reading order: `engine`, `client`, then the loads.

mod bulk;
mod client;
mod connects;
mod cpu;
mod downloads;
mod engine;
mod flood;
mod histogram;
mod idle;
mod impatient;
mod messages;
mod neighbours;
mod refused;
mod storm;
pub(crate) mod tls;
mod websocket;

use client::{Buffers, Client, Target};
use engine::{Engine, RECEIVE_BYTES};
use rustls::ClientConfig;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::Read as _;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tls::TlsOptions;

/// Concurrent handshakes while connections are opened.
const OPENING: usize = 64;
/// A load fails if its connections are not open after this time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn run(addrs: &[SocketAddr]) -> anyhow::Result<()> {
    let mut bench = Bench {
        engine: Engine::new(addrs)?,
        buffers: Buffers::new(),
        full: tls::config(&TlsOptions::default())?,
        open_clients: Vec::new(),
    };
    println!("ready");
    let mut unread = Vec::new();
    let mut input = [0; 4096];
    loop {
        bench.engine.turn(None)?;
        if !std::mem::take(&mut bench.engine.input) {
            continue;
        }
        let length = std::io::stdin().read(&mut input)?;
        if length == 0 {
            return Ok(());
        }
        unread.extend_from_slice(&input[..length]);
        while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = unread.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            let reply = bench
                .execute(line.trim())
                .unwrap_or_else(|error| json!({"error": format!("{line}: {error:#}")}));
            println!("{reply}");
        }
    }
}

struct Bench {
    engine: Engine,
    buffers: Buffers,
    full: Arc<ClientConfig>,
    open_clients: Vec<Client>,
}

/// The `name=value` arguments of a command.
struct Args<'a>(HashMap<&'a str, &'a str>);

impl<'a> Args<'a> {
    fn get<T: FromStr>(&self, name: &str, default: T) -> anyhow::Result<T> {
        match self.0.get(name) {
            None => Ok(default),
            Some(text) => text.parse().map_err(|_| anyhow::anyhow!("{name}={text} is no number")),
        }
    }

    fn text(&self, name: &str, default: &'a str) -> &'a str {
        self.0.get(name).copied().unwrap_or(default)
    }
}

impl Bench {
    fn execute(&mut self, line: &str) -> anyhow::Result<Value> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let args = rest.split_whitespace().map(|word| word.split_once('=').unwrap_or((word, "")));
        let args = Args(args.collect());
        match verb {
            "qos1" => messages::run(self, &args),
            "bulk" => bulk::run(self, &args),
            "connects" if args.0.contains_key("rate") => connects::paced(self, &args),
            "connects" => connects::run(self, &args),
            "downloads" => downloads::run(self, &args),
            "storm" => storm::run(self, &args),
            "impatient" => impatient::run(self, &args),
            "refused" => refused::run(self, &args),
            "flood" => flood::run(self, &args),
            "open" => idle::open(self, &args),
            "burst" => idle::burst(self),
            "close" => idle::close(self),
            _ => anyhow::bail!("unknown command"),
        }
    }

    fn target(&self, args: &Args<'_>, prefix: &'static str) -> anyhow::Result<Target> {
        let addr = args.text("target", "");
        Ok(Target {
            addr: addr.parse().map_err(|_| anyhow::anyhow!("target={addr} is no address"))?,
            tls: match args.text("tls", "off") {
                "off" => None,
                "full" if !args.0.contains_key("identity") => Some(Arc::clone(&self.full)),
                // A separate session store, because tickets of another contender are invalid.
                kind @ ("full" | "hybrid" | "resumed") => Some(tls::config(&TlsOptions {
                    resumes: kind == "resumed",
                    is_hybrid: kind == "hybrid",
                    identity: args.0.get("identity").copied(),
                })?),
                other => anyhow::bail!("tls={other}"),
            },
            is_websocket: match args.text("transport", "tcp") {
                "tcp" => false,
                "ws" => true,
                other => anyhow::bail!("transport={other}"),
            },
            prefix,
            has_mixed_logins: match args.text("logins", "bare") {
                "bare" => false,
                "mixed" => true,
                other => anyhow::bail!("logins={other}"),
            },
            read_bytes: args.get("read", RECEIVE_BYTES)?.min(RECEIVE_BYTES),
            first_bytes: None,
            is_edge_triggered: true,
        })
    }

    /// Opens connections, a few at a time, and waits for all CONNACKs.
    fn open(&mut self, target: &Target, count: usize) -> anyhow::Result<Vec<Client>> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        let mut clients = Vec::with_capacity(count);
        let mut joined = 0;
        while joined < count {
            while clients.len() < count && clients.len() - joined < OPENING {
                let number = u32::try_from(clients.len())?;
                clients.push(Client::start(&self.engine, target, number)?);
            }
            self.engine.turn(Some(Duration::from_millis(100)))?;
            for ready in &self.engine.ready {
                let client = &mut clients[ready.client as usize];
                if client.stage() != client::Stage::Joined
                    && client.advance(&mut self.buffers, ready.flags)?
                {
                    joined += 1;
                }
            }
            anyhow::ensure!(Instant::now() < deadline, "{joined} of {count} connections open");
        }
        Ok(clients)
    }
}

struct Window {
    pids: Vec<u32>,
    since: Instant,
    measured: f64,
    own: f64,
}

impl Window {
    fn begin(args: &Args<'_>) -> anyhow::Result<Self> {
        let pids = args
            .text("pids", "")
            .split(',')
            .filter(|pid| !pid.is_empty())
            .map(str::parse)
            .collect::<Result<Vec<u32>, _>>()?;
        Ok(Self {
            measured: cpu::seconds(&pids),
            own: cpu::seconds(&[std::process::id()]),
            since: Instant::now(),
            pids,
        })
    }

    /// `units`: the work done since [`Window::begin`].
    fn end(&self, units: u64, more: Value) -> Value {
        let seconds = self.since.elapsed().as_secs_f64();
        let measured = cpu::seconds(&self.pids) - self.measured;
        let own = cpu::seconds(&[std::process::id()]) - self.own;
        let mut reply = json!({
            "units": units,
            "seconds": seconds,
            "rate": units as f64 / seconds,
            "cpu_seconds": measured,
            "cpu_us_per_unit": measured * 1e6 / (units.max(1) as f64),
            "cpu_share": measured / seconds,
            "load_cpu_share": own / seconds,
        });
        if let (Value::Object(reply), Value::Object(more)) = (&mut reply, more) {
            reply.extend(more);
        }
        reply
    }
}
