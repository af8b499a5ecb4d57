//! Clients: they choose an instance, are counted there, and reconnect when they lose their
//! connection.

use crate::instance::{endpoint, endpoint_index};
use crate::world::{Behaviour, Event, Task, World};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tidegate_tier::balance::{
    Pick, PickReason, PickRefusal, PickRequest, SILENT_AFTER, SlotKey, Ticket, Turn, WAIT_MAX,
};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ConnectFailure, PoolEvent};
use tidegate_tier::members::timing::CLAIM_WAIT;

const ATTEMPTS_MAX: usize = 5;

/// Interval at which an instance serves the clients that wait for capacity.
const TICK: Duration = Duration::from_millis(5);

/// Longest wait for an eligible endpoint.
const GRACE: Duration = Duration::from_secs(1);

/// Waiting clients try again at least this often.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How often a CONNECT at an endpoint that hangs is looked at.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A client that wants to connect.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempt {
    /// The instance; `None`: any running one.
    pub(crate) via: Option<usize>,
    pub(crate) excluded: Vec<EndpointId>,
    pub(crate) since: Option<Duration>,
}

/// A client that is counted on an endpoint.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) instance: usize,
    pub(crate) endpoint: usize,
    key: SlotKey,
    why: PickReason,
    /// Set while it waits for capacity there.
    ticket: Option<Ticket>,
    pending: bool,
    serial: u64,
    picked_at: Duration,
    /// The client has waited for [`SILENT_AFTER`].
    is_overdue: bool,
    attempt: Attempt,
}

/// All clients and their actual connections.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) connections: Vec<Option<Connection>>,
    free: Vec<usize>,
    serial: u64,
    /// Connections by instance and endpoint, including pending ones.
    pub(crate) held: Vec<Vec<u32>>,
    pub(crate) totals: Vec<u32>,
    pub(crate) live: usize,
    pub(crate) failed: u64,
    pub(crate) refused: u64,
    /// Clients that have waited for an answer for [`SILENT_AFTER`].
    pub(crate) overdue: u64,
    /// The longest wait for capacity or for an eligible endpoint.
    pub(crate) waited_max: Duration,
    /// Clients that are about to return, or wait for an endpoint.
    pub(crate) away: usize,
    /// The endpoint whose dispatches are recorded in `trace`.
    pub(crate) traced: Option<usize>,
    pub(crate) trace: Vec<Duration>,
}

impl Clients {
    pub(crate) fn new(instances: usize, endpoints: usize) -> Self {
        Self {
            held: vec![vec![0; endpoints]; instances],
            totals: vec![0; endpoints],
            ..Self::default()
        }
    }

    fn insert(&mut self, connection: Connection) -> usize {
        self.held[connection.instance][connection.endpoint] += 1;
        self.totals[connection.endpoint] += 1;
        self.live += 1;
        if let Some(at) = self.free.pop() {
            self.connections[at] = Some(connection);
            return at;
        }
        self.connections.push(Some(connection));
        self.connections.len() - 1
    }

    /// The connection at this index, if it is still the same one.
    fn get(&mut self, at: usize, serial: u64) -> Option<&mut Connection> {
        self.connections[at].as_mut().filter(|connection| connection.serial == serial)
    }

    pub(crate) fn remove(&mut self, at: usize) -> Option<Connection> {
        let connection = self.connections[at].take()?;
        self.free.push(at);
        self.held[connection.instance][connection.endpoint] -= 1;
        self.totals[connection.endpoint] -= 1;
        self.live -= 1;
        Some(connection)
    }

    /// The indices of matching connections.
    pub(crate) fn among(&self, wanted: impl Fn(&Connection) -> bool) -> Vec<usize> {
        let all = self.connections.iter().enumerate();
        all.filter(|(_, connection)| connection.as_ref().is_some_and(&wanted))
            .map(|(at, _)| at)
            .collect()
    }
}

impl World {
    pub(crate) fn connect(&mut self, via: usize) {
        self.attempt(Attempt { via: Some(via), ..Attempt::default() });
    }

    pub(crate) fn connect_anywhere(&mut self) {
        self.attempt(Attempt::default());
    }

    pub(crate) fn close_one(&mut self) {
        if self.clients.live == 0 {
            return;
        }
        loop {
            let at = self.rng.usize(..self.clients.connections.len());
            if self.clients.connections[at].is_some() {
                self.close(at);
                return;
            }
        }
    }

    pub(crate) fn attempt(&mut self, mut attempt: Attempt) {
        if attempt.since.is_none() {
            attempt.since = Some(self.now);
        } else {
            self.clients.away -= 1;
        }
        let alive = self.alive();
        let via = attempt.via.filter(|via| alive.contains(via));
        let Some(via) = via.or_else(|| self.rng.choice(alive)) else {
            return self.reject();
        };
        self.pick_or_wait(via, attempt);
    }

    pub(crate) fn pick_or_wait(&mut self, via: usize, attempt: Attempt) {
        if let Err((refusal, attempt)) = self.try_pick(via, attempt) {
            self.wait(via, refusal, attempt);
        }
    }

    fn try_pick(&mut self, via: usize, attempt: Attempt) -> Result<(), (PickRefusal, Attempt)> {
        let request = PickRequest {
            excluded: &attempt.excluded,
            source: IpAddr::V4(Ipv4Addr::LOCALHOST),
            route_key: None,
            allows_last_resort: false,
        };
        let Some((process, now)) = self.process(via) else {
            return Err((PickRefusal::Excluded, attempt));
        };
        let mut result = process.picker.pick_or_claim(now, &request);
        if matches!(result, Err(PickRefusal::Excluded)) {
            // As in `joining::join`: all good endpoints have failed this client.
            let request = PickRequest { allows_last_resort: true, ..request };
            result = process.picker.pick_or_claim(now, &request);
        }
        if process.picker.take_new_claim() {
            process.hurry(now);
        }
        let Some(result) = result.transpose() else {
            process.claiming.push_back(attempt);
            self.clients.away += 1;
            self.after(CLAIM_WAIT, Event::ClaimOver { instance: via });
            self.flush(via);
            return Ok(());
        };
        if self.setup.strict {
            self.check_pick(via, &attempt.excluded, &result);
        }
        match result {
            Ok(picked) => self.dispatch(via, picked, attempt),
            Err(refusal) => return Err((refusal, attempt)),
        }
        Ok(())
    }

    /// Clients whose claim is answered or over get their endpoints.
    pub(crate) fn serve_claims(&mut self, instance: usize) {
        let Some((process, now)) = self.process(instance) else {
            return;
        };
        let mut served = Vec::new();
        process.picker.serve_claims(now, &mut served);
        if process.picker.take_new_claim() {
            process.hurry(now);
        }
        let attempts: Vec<_> = process.claiming.drain(..served.len()).collect();
        self.clients.away -= attempts.len();
        for (result, attempt) in served.into_iter().zip(attempts) {
            match result {
                Ok(picked) => {
                    if self.setup.strict {
                        self.check_pick(instance, &[], &result);
                    }
                    self.dispatch(instance, picked, attempt);
                }
                Err(refusal) => self.wait(instance, refusal, attempt),
            }
        }
    }

    /// Counts a client on the endpoint that was picked for it.
    fn dispatch(&mut self, via: usize, picked: Pick, attempt: Attempt) {
        self.clients.serial += 1;
        let serial = self.clients.serial;
        let index = endpoint_index(picked.endpoint);
        let connection = self.clients.insert(Connection {
            instance: via,
            endpoint: index,
            key: picked.key,
            why: picked.why,
            ticket: picked.ticket,
            pending: true,
            serial,
            picked_at: self.now,
            is_overdue: false,
            attempt,
        });
        if let Some(ticket) = picked.ticket {
            let Some((process, _)) = self.process(via) else {
                unreachable!("it has just picked");
            };
            process.queued.insert(ticket, connection);
            if process.queued.len() == 1 {
                self.schedule(via, TICK, Task::ServeQueue);
            }
        } else {
            self.send_connect(connection);
        }
        self.counts_changed(via);
    }

    /// Sends the CONNECT to the endpoint.
    fn send_connect(&mut self, at: usize) {
        let now = self.now;
        let Some(connection) = self.clients.connections[at].as_mut() else {
            unreachable!("it is counted there");
        };
        (connection.ticket, connection.picked_at) = (None, now);
        let (via, index, serial) = (connection.instance, connection.endpoint, connection.serial);
        let since = connection.attempt.since.unwrap_or(now);
        let waited = now.saturating_sub(since);
        self.clients.waited_max = self.clients.waited_max.max(waited);
        if self.clients.traced == Some(index) {
            self.clients.trace.push(now);
        }
        let wait = match (self.behaviour(via, index), self.latencies.get(&index)) {
            (Behaviour::Silent, _) => HANG_POLL_INTERVAL,
            (Behaviour::Healthy, Some(latency)) => {
                let latency = u64::try_from(latency.as_micros()).expect("seconds");
                self.random_us(latency * 9 / 10..latency * 11 / 10 + 1)
            }
            (Behaviour::Slow, _) => self.random_us(900_000..1_100_000),
            _ => self.random_us(200..2000),
        };
        self.after(wait, Event::Answer { connection: at, serial });
    }

    /// Serves the clients that wait for capacity: they connect or choose again.
    pub(crate) fn serve_queue(&mut self, instance: usize) {
        let Some((process, now)) = self.process(instance) else {
            return;
        };
        if process.queued.is_empty() {
            return;
        }
        let mut called = Vec::new();
        process.picker.serve(now, &mut called);
        for (ticket, turn) in called {
            let queued =
                self.process(instance).and_then(|(process, _)| process.queued.remove(&ticket));
            let at = queued.expect("an admitted client was waiting");
            if turn == Turn::Connect {
                self.send_connect(at);
            } else if let Some(attempt) = self.leave_queue(at, ticket) {
                self.pick_or_wait(instance, attempt);
            }
        }
    }

    /// Serves the queue of an instance, and refuses clients that have waited too long.
    pub(crate) fn tick_queue(&mut self, instance: usize) {
        self.serve_queue(instance);
        while let Some((process, _)) = self.process(instance)
            && let Some((ticket, at)) = process.queued.first_key_value()
        {
            let (ticket, at) = (*ticket, *at);
            let since = self.clients.connections[at].as_ref().and_then(|one| one.attempt.since);
            if self.now.saturating_sub(since.unwrap_or(self.now)) < WAIT_MAX {
                return self.schedule(instance, TICK, Task::ServeQueue);
            }
            if let Some((process, _)) = self.process(instance) {
                process.queued.remove(&ticket);
            }
            if self.leave_queue(at, ticket).is_some() {
                self.reject();
            }
        }
    }

    fn leave_queue(&mut self, at: usize, ticket: Ticket) -> Option<Attempt> {
        let connection = self.clients.remove(at)?;
        let instance = connection.instance;
        if let Some((process, now)) = self.process(instance)
            && process.picker.leave(connection.key, ticket)
        {
            process.tick(now);
        }
        self.counts_changed(instance);
        Some(connection.attempt)
    }

    /// The instance's counts may have changed.
    fn counts_changed(&mut self, instance: usize) {
        if let Some((process, now)) = self.process(instance) {
            process.announce_counts(now);
        }
        self.flush(instance);
    }

    /// Schedules a push: something changed that is reported to peers.
    pub(crate) fn changed(&mut self, instance: usize) {
        if let Some((process, now)) = self.process(instance) {
            process.protocol.change(now);
        }
        self.flush(instance);
    }

    /// No endpoint is available for this client now.
    fn wait(&mut self, via: usize, refusal: PickRefusal, attempt: Attempt) {
        let waited = self.now.saturating_sub(attempt.since.unwrap_or(self.now));
        let timeout = match refusal {
            PickRefusal::Excluded => Duration::ZERO,
            PickRefusal::NoEndpoint | PickRefusal::Full => GRACE,
        };
        if waited >= timeout {
            return self.reject();
        }
        if let Some((process, _)) = self.process(via) {
            let first = process.waiting.is_empty();
            process.waiting.push_back(attempt);
            self.clients.away += 1;
            if first {
                self.later(via, RETRY_INTERVAL, Task::RetryWaiting);
            }
        }
    }

    /// Refuses a client. It returns later through any instance.
    fn reject(&mut self) {
        self.clients.refused += 1;
        self.reconnect_later();
    }

    /// Lets a disconnected client return after a while.
    pub(crate) fn reconnect_later(&mut self) {
        self.clients.away += 1;
        let delay = &self.setup.reconnect_ms;
        let wait = self.random_us(delay.start * 1000..delay.end * 1000);
        let attempt = Attempt { since: Some(self.now + wait), ..Attempt::default() };
        self.after(wait, Event::Attempt(attempt));
    }

    /// All clients that wait for an endpoint try again.
    pub(crate) fn retry_all_waiting(&mut self, instance: usize) {
        let Some((process, _)) = self.process(instance) else {
            return;
        };
        for attempt in std::mem::take(&mut process.waiting) {
            self.clients.away -= 1;
            self.pick_or_wait(instance, attempt);
        }
    }

    /// Lets waiting clients try again in order, until one fails, because there may be capacity.
    pub(crate) fn retry_waiting(&mut self, instance: usize) {
        self.serve_queue(instance);
        while let Some((process, _)) = self.process(instance) {
            let Some(attempt) = process.waiting.pop_front() else {
                return;
            };
            self.clients.away -= 1;
            if let Err((_, attempt)) = self.try_pick(instance, attempt) {
                self.clients.away += 1;
                if let Some((process, _)) = self.process(instance) {
                    process.waiting.push_front(attempt);
                }
                return;
            }
        }
    }

    /// Handles the endpoint's answer to a pending connection.
    pub(crate) fn on_answer(&mut self, at: usize, serial: u64) {
        let Some(connection) = self.clients.get(at, serial) else {
            return;
        };
        let (index, instance) = (connection.endpoint, connection.instance);
        let (key, why) = (connection.key, connection.why);
        let picked_at = connection.picked_at;
        let failure = match self.behaviour(instance, index) {
            Behaviour::Healthy | Behaviour::Slow | Behaviour::Evacuating => None,
            Behaviour::Dead => Some(ConnectFailure::TcpRefused),
            Behaviour::Silent => return self.wait_for_answer(at, serial),
            Behaviour::Full => Some(ConnectFailure::ClosedBeforeConnack),
        };
        if let Some(failure) = failure {
            return self.fail(at, failure);
        }
        if let Some(connection) = self.clients.get(at, serial) {
            connection.pending = false;
        }
        let latency = self.now.saturating_sub(picked_at);
        let Some((process, now)) = self.process(instance) else {
            return;
        };
        if let Some(slowness) = &mut process.slowness {
            slowness.record_answer(endpoint(index), latency);
        }
        process.picker.record_latency(key, latency, now);
        if process.picker.established(key, now).is_passed_by(why) {
            self.apply_event(instance, PoolEvent::TrialPassed(endpoint(index)));
        }
        self.counts_changed(instance);
        self.retry_waiting(instance);
    }

    /// Like `joining::join`, for a client whose endpoint hangs.
    fn wait_for_answer(&mut self, at: usize, serial: u64) {
        let timeout = self.setup.connack_timeout;
        let Some(connection) = self.clients.get(at, serial) else {
            return;
        };
        let waited = self.now.saturating_sub(connection.picked_at);
        if timeout != SILENT_AFTER && waited >= timeout {
            return self.fail(at, ConnectFailure::ConnackTimeout);
        }
        if waited >= SILENT_AFTER && !std::mem::replace(&mut connection.is_overdue, true) {
            let instance = connection.instance;
            let key = connection.key;
            self.clients.overdue += 1;
            if let Some((process, now)) = self.process(instance) {
                process.picker.record_unanswered(key, now.checked_sub(waited).unwrap_or(now));
                process.tick(now);
                self.retry_waiting(instance);
            }
        }
        self.after(HANG_POLL_INTERVAL, Event::Answer { connection: at, serial });
    }

    /// A pending connection failed: tries another endpoint.
    fn fail(&mut self, at: usize, failure: ConnectFailure) {
        let Some(connection) = &self.clients.connections[at] else {
            return;
        };
        let (instance, key) = (connection.instance, connection.key);
        let (id, waited) =
            (endpoint(connection.endpoint), self.now.saturating_sub(connection.picked_at));
        if let Some((_, now)) = self.process(instance) {
            let started = now.checked_sub(waited).unwrap_or(now);
            self.apply_event(instance, PoolEvent::ConnectFailed(id, failure, started, None));
        }
        if let Some((process, now)) = self.process(instance) {
            process.picker.failed(key, failure, now);
        }
        let Some(connection) = self.clients.remove(at) else {
            return;
        };
        self.clients.failed += 1;
        let Connection { instance, endpoint: index, mut attempt, .. } = connection;
        self.counts_changed(instance);
        self.retry_waiting(instance);
        attempt.excluded.push(endpoint(index));
        if attempt.excluded.len() >= ATTEMPTS_MAX {
            self.reject();
        } else {
            self.pick_or_wait(instance, attempt);
        }
    }

    pub(crate) fn close(&mut self, at: usize) {
        if let Some(connection) = &self.clients.connections[at]
            && let Some(ticket) = connection.ticket
        {
            let instance = connection.instance;
            if let Some((process, _)) = self.process(instance) {
                process.queued.remove(&ticket);
            }
            self.leave_queue(at, ticket);
            return self.retry_waiting(instance);
        }
        let Some(connection) = self.clients.remove(at) else {
            return;
        };
        let instance = connection.instance;
        if let Some((process, now)) = self.process(instance)
            && process.picker.release(connection.key, connection.pending)
        {
            process.tick(now);
        }
        self.counts_changed(instance);
        self.retry_waiting(instance);
    }

    /// Closes a connection whose endpoint has died. The client comes back.
    pub(crate) fn close_if(&mut self, at: usize, serial: u64) {
        let Some(connection) = self.clients.get(at, serial) else {
            return;
        };
        if connection.ticket.is_some() {
            return;
        }
        if connection.pending {
            return self.fail(at, ConnectFailure::ClosedBeforeConnack);
        }
        self.close(at);
        self.reconnect_later();
    }

    pub(crate) fn serial(&self, at: usize) -> Option<u64> {
        self.clients.connections[at].as_ref().map(|connection| connection.serial)
    }
}
