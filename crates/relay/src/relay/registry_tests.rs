//! Scans of the registry, while connections come and go.

use super::*;
use tidegate_runtime::clock::now;

const COUNT: u16 = 200;

fn registry(workers: usize) -> ConnectionRegistry {
    ConnectionRegistry::new(Arc::new(BufferBudget::new(usize::MAX, workers))).unwrap()
}

fn enter(registry: &ConnectionRegistry, port: u16) -> u32 {
    let (peer, clock) = (([127, 0, 0, 1], port).into(), WorkerClock::default());
    let connection = |waker| Connection::new(waker, Arc::default(), peer, now(), &clock);
    registry.enter(connection).waker.key
}

fn enter_and_leave(registry: &ConnectionRegistry, port: u16) {
    let ending = CloseRecord { reason: CloseReason::ClientClosed, cause: None, at: now() };
    let keys = EndKeys { repetition: port.into(), address: port.into() };
    registry.leave(enter(registry, port), &mut BufferCharge::default(), Some((keys, ending)));
}

#[test]
fn a_scan_visits_each_connection_once_without_the_lock_of_the_table() {
    let (registry, clock) = (registry(1), WorkerClock::default());
    for port in 0..COUNT {
        enter(&registry, port);
    }
    let (mut ports, mut from) = (Vec::new(), Some(0));
    while let Some(position) = from {
        from = registry.scan(&clock, position, |connection| {
            assert!(!registry.table.is_locked());
            ports.push(connection.client().port());
            ports.len() % 70 != 0
        });
    }
    assert_eq!(ports, (0..COUNT).collect::<Vec<_>>());
}

#[test]
fn connections_that_end_during_a_scan_of_the_ended_cause_no_repetition() {
    let (registry, mut ports) = (registry(ENDED_MAX / 128), Vec::new());
    for port in 0..COUNT {
        enter_and_leave(&registry, port);
    }
    registry.scan_ended(&WorkerClock::default(), |connection| {
        assert!(!registry.table.is_locked());
        ports.push(connection.client().port());
        enter_and_leave(&registry, COUNT + u16::try_from(ports.len()).unwrap());
        true
    });
    // The oldest 65 are forgotten while the second piece is visited.
    assert_eq!(ports, (65..COUNT).rev().collect::<Vec<_>>());
}
