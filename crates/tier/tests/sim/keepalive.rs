//! Tests: the TCP keepalive probes of a fleet that falls silent at one moment, with a model of the
//! kernel's keepalive timer.

use crate::seeds::seeds;
use std::time::{Duration, Instant};
use tidegate_tier::closing::down::{HostReading, Unacknowledged};
use tidegate_tier::sockets::keepalive::{KeepaliveQueue, KeepaliveTiming, KeepaliveTurn};

const TIMING: KeepaliveTiming = KeepaliveTiming {
    idle: Duration::from_secs(60),
    interval: Duration::from_secs(10),
    user_timeout: Duration::from_secs(90),
};
const RUN: Duration = Duration::from_secs(200);

/// The slowest clock of a kernel. Probes that were started within one of its steps leave together.
const JIFFY_MS: usize = 10;

#[derive(Default)]
struct Peer {
    /// How many probes in a row get no answer.
    losses: u8,
    unanswered: u8,
    answered_at: Duration,
    closed_at: Option<Duration>,
}

impl Peer {
    fn take_turn(&mut self, now: Duration) -> Option<KeepaliveTurn> {
        let silent_for = now.saturating_sub(self.answered_at);
        let turn = TIMING
            .turn(HostReading { silent_for, unanswered: Unacknowledged::Probes(self.unanswered) });
        if !turn.is_probe {
            return Some(turn);
        }
        assert!(silent_for >= TIMING.idle + TIMING.interval * self.unanswered.into(), "too early");
        if self.unanswered > 0 && silent_for >= turn.user_timeout {
            self.closed_at = Some(now);
            return None;
        }
        self.unanswered += 1;
        if self.unanswered > self.losses {
            self.unanswered = 0;
            self.answered_at = now;
        }
        Some(turn)
    }
}

/// Plays one worker, and returns the most probes in a jiffy.
fn play(peers: &mut [Peer], workers: usize, rng: &mut fastrand::Rng) -> usize {
    #[expect(clippy::disallowed_methods, reason = "only the origin of the virtual time")]
    let zero = Instant::now();
    let mut queue = KeepaliveQueue::new(workers, zero);
    for socket in (0..).take(peers.len()) {
        queue.schedule(socket, Duration::ZERO, zero);
    }
    let jiffy =
        |at: Duration| usize::try_from(at.as_millis()).expect("the run is short") / JIFFY_MS;
    let mut probes = vec![0; jiffy(RUN * 2)];
    let mut now = zero;
    while now < zero + RUN {
        // Now and then the worker is busy with something else.
        let late_ms = if rng.u32(..1000) == 0 { 300 } else { 0 };
        now = now.max(queue.next_batch_at().expect("some peers live"))
            + Duration::from_millis(late_ms);
        queue.run_batch(now, |socket| {
            let turn = peers[socket as usize].take_turn(now - zero)?;
            probes[jiffy(now - zero)] += usize::from(turn.is_probe);
            Some(turn)
        });
    }
    probes.into_iter().max().unwrap_or(0)
}

#[test]
fn probes_fit_into_the_kernels_queue_and_close_only_dead_peers() {
    for seed in seeds(2).take(20) {
        let mut rng = fastrand::Rng::with_seed(seed);
        // The kernel alone closes after 90 to 95 s.
        for (connections, workers, closed_by_s) in
            [(1000, 1, 95), (10_000, 2, 98), (100_000, 8, 125), (1_000_000, 32, 130)]
        {
            let losses = |_| [1, 2, u8::MAX].get(rng.usize(..100)).copied().unwrap_or(0);
            let peers = (0..2 * connections / workers).map(losses);
            let mut peers: Vec<_> =
                peers.map(|losses| Peer { losses, ..Peer::default() }).collect();
            let burst = play(&mut peers, workers, &mut rng) * workers;
            assert!(burst < 1000, "seed {seed}: {burst} at once of {connections}");
            for Peer { losses, answered_at, closed_at, .. } in peers {
                assert_eq!(closed_at.is_some(), losses == u8::MAX, "seed {seed}");
                match closed_at {
                    Some(at) => {
                        assert!(at.as_secs() < closed_by_s, "seed {seed}: {at:?} of {connections}");
                    }
                    None => assert!(
                        answered_at.as_secs() + closed_by_s > RUN.as_secs(),
                        "seed {seed}: {answered_at:?}"
                    ),
                }
            }
        }
    }
}
