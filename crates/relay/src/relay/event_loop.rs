//! The event loop of one worker: polls connections when something changes for them, runs the tasks
//! that accept new ones, and advances the worker's clock.
//!
//! Each turn first polls joined connections. All else waits in the [`Agenda`], because a handshake
//! costs a hundred times as much as a message. There is no async runtime here on purpose: its
//! registration would take 256 bytes per socket and 6 % of the cost of forwarding a message.

use super::admission::Admission;
use super::forward::Relay;
use super::inbox::{self, AcceptedConnection, Work, WorkerInbox};
use super::keepalive_pacer::KeepalivePacer;
use super::keeper::KeeperReport;
use super::memory_pressure::HoldingConnection;
use super::session::Session;
use super::ticker::Ticker;
use super::worker_clock::WorkerClock;
use crate::reactor::background::Background;
use crate::reactor::backlog::Backlog;
use crate::reactor::{EVENTS, Reactor, decode_event};
use rustix::event::epoll::{Event, EventFlags};
use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Wake as _, Waker};
use std::time::Duration;
use tidegate_runtime::allocator::release_thread_memory;
use tidegate_tier::storm::{Agenda, Step};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Once the events of a turn have taken this long, connections that end wait in the agenda.
const ENDS_WAIT_AFTER: Duration = Duration::from_micros(500);

/// A worker whose connections come or go returns its spare memory this often. It then takes some
/// page faults to get that memory again.
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);

/// Events of a socket that ends.
const ENDS: EventFlags = EventFlags::RDHUP.union(EventFlags::HUP).union(EventFlags::ERR);

/// The event loop with its connections. Dropping it ends them.
pub struct EventLoop<P> {
    reactor: Arc<Reactor>,
    inbox: Arc<WorkerInbox<P>>,
    /// Indexed by the key of the registry. Boxed, so that growing moves only pointers.
    sessions: Vec<Option<Box<Session<P>>>>,
    tasks: Vec<Task>,
    ticker: Ticker,
    now: Instant,
    /// The last tick in which the slow connections were checked.
    checked_slow_at: u32,
    /// When the worker returns its spare memory. `None`: no connection has begun or ended since.
    release_at: Option<Instant>,
    backlog: Backlog,
    events: Events,
    /// Keys that requested a poll themselves. Empty between turns, like `events`; kept to reuse
    /// its memory.
    scheduled: Vec<u32>,
    agenda: Agenda,
}

struct Events(Vec<Event>);

struct Task {
    shared: Arc<Background>,
    /// The task's future. `None` when it has ended.
    future: Option<inbox::LocalTask>,
    /// Whether the task waits in the agenda. It gets only one place there, or an accept loop would
    /// run ahead of the connections that it has accepted.
    is_in_agenda: bool,
}

impl<P: Admission + 'static> EventLoop<P> {
    /// Starts without connections and tasks: the inbox brings both.
    pub fn new(inbox: Arc<WorkerInbox<P>>, clock: WorkerClock) -> Self {
        let now = Instant::now();
        Self {
            reactor: Arc::clone(inbox.registry().reactor()),
            inbox,
            sessions: Vec::new(),
            tasks: Vec::new(),
            ticker: Ticker::new(clock, now),
            now,
            checked_slow_at: 0,
            release_at: None,
            backlog: Backlog::default(),
            events: Events(Vec::with_capacity(EVENTS)),
            scheduled: Vec::new(),
            agenda: Agenda::default(),
        }
    }

    /// Runs a task beside the connections. It may take the index of one that has ended, whose late
    /// wake-ups only cause an extra poll.
    fn spawn(&mut self, make: impl FnOnce(Arc<Background>) -> inbox::LocalTask) {
        let ended = self.tasks.iter().position(|task| task.future.is_none());
        let index = ended.unwrap_or(self.tasks.len());
        let shared = Arc::new(Background::new(Arc::clone(&self.reactor), index));
        let future = Some(make(Arc::clone(&shared)));
        Arc::clone(&shared).wake();
        let task = Task { shared, future, is_in_agenda: false };
        match self.tasks.get_mut(index) {
            Some(slot) => *slot = task,
            None => self.tasks.push(task),
        }
    }

    /// Runs until `stop`. Fails if the system cannot wait for events.
    pub fn run(&mut self, stop: &CancellationToken) -> io::Result<()> {
        // A task waits for the token, because asking it in every turn would take a lock.
        let is_stopped = Rc::new(Cell::new(false));
        let (stopped, flag) = (stop.clone().cancelled_owned(), Rc::clone(&is_stopped));
        self.spawn(|_| {
            Box::pin(async move {
                stopped.await;
                flag.set(true);
            })
        });
        while !is_stopped.get() {
            self.turn()?;
        }
        Ok(())
    }

    fn turn(&mut self) -> io::Result<()> {
        let until = self.ticker.wake_at(self.inbox.registry().first_check());
        let until = self.release_at.map_or(until, |at| at.min(until));
        let mut timeout = self.reactor.park(self.now, until);
        if !self.inbox.is_empty() || !self.agenda.is_empty() {
            timeout = Duration::ZERO;
        }
        self.reactor.wait(&mut self.events.0, timeout)?;
        self.now = Instant::now();
        self.ticker.advance(self.now);
        let has_hellos = self.reactor.unpark(&mut self.scheduled);
        let fetched_until =
            self.backlog.fetched_until(&self.reactor, &self.events.0, self.now, until);
        if let Some(at) = fetched_until {
            self.reactor.take_due_timers(at, &mut self.scheduled);
        }
        self.poll_ready();
        if fetched_until.is_some() && self.now >= until {
            self.check_connections();
            if self.release_at.take_if(|at| *at <= self.now).is_some() {
                release_thread_memory();
            }
        }
        self.poll_scheduled();
        if has_hellos || !self.agenda.is_empty() {
            self.follow_agenda(has_hellos);
        }
        while let Some(work) = self.inbox.pop() {
            self.take_work(work);
        }
        Ok(())
    }

    #[inline(never)]
    fn take_work(&mut self, work: Work<P>) {
        match work {
            Work::Serve(AcceptedConnection { context, socket, client, admitted }) => {
                let (key, session) = Session::new(context, socket, client, admitted);
                self.begin(key, session);
            }
            Work::Adopt(adopted) => match Session::adopt(*adopted) {
                Ok((key, session)) => self.begin(key, session),
                Err(error) => {
                    tidegate_runtime::warn!(%error, "cannot take over a connection from another process");
                }
            },
            Work::Run(make) => self.spawn(make),
            Work::FindHolders(reply) => {
                let relays = self.sessions.iter().flatten().filter_map(|session| session.relay());
                let _gone = reply.send(relays.filter_map(Relay::buffer_holder).collect());
            }
            Work::Shed(connections, reply) => {
                for HoldingConnection(connection) in connections {
                    self.inbox.registry().shed(&connection);
                    self.poll(connection.waker.key);
                }
                let _gone = reply.send(());
            }
            Work::Report(keys, reply) => {
                let sessions = self.sessions.iter().take(keys.end).skip(keys.start);
                sessions.flatten().for_each(|session| session.report());
                let _gone = reply.send(keys.end < self.sessions.len());
            }
            Work::Chain(connection) => {
                let relay = self.session(connection.waker.key).and_then(Session::relay);
                if let Some(relay) = relay.filter(|one| Arc::ptr_eq(one.connection(), &connection))
                {
                    self.inbox.registry().report(|| KeeperReport::Chain(connection, relay.chain()));
                }
            }
        }
    }

    fn poll_ready(&mut self) {
        let events = std::mem::take(&mut self.events.0);
        for (token, flags) in events.iter().filter_map(decode_event) {
            let key = token.key;
            if let Some(task) = Background::index(key).and_then(|index| self.tasks.get(index)) {
                task.shared.readiness().on_event(token.number, flags);
            } else if let Some(session) = self.session(key)
                && let Some(connection) = session.connection()
            {
                connection.readiness(token.side).on_event(token.number, flags);
                if connection.is_scheduled() {
                    // The connection has yielded, or is in the agenda, and is polled from there. An
                    // extra poll here would delay connections with messages.
                    continue;
                }
                // Ends are only deferred in a long turn: the last messages of these clients are
                // among the events.
                let may_wait = flags.intersects(ENDS) && self.now.elapsed() > ENDS_WAIT_AFTER;
                if session.is_joined() && !may_wait {
                    self.poll(key);
                    continue;
                }
            }
            self.defer(key);
        }
        self.events.0 = events;
    }

    /// Long transfers yield, and continue in every turn.
    fn poll_scheduled(&mut self) {
        let mut scheduled = std::mem::take(&mut self.scheduled);
        for key in scheduled.drain(..) {
            let joined = self.session(key).filter(|session| session.is_joined());
            // Thousands may be ordered to close at once.
            if joined.and_then(Session::connection).is_some_and(|one| !one.has_close_order()) {
                self.poll_woken(key);
            } else if key == KeepalivePacer::KEY {
                self.start_probes();
            } else {
                self.defer(key);
            }
        }
        self.scheduled = scheduled;
    }

    #[cold]
    #[inline(never)]
    fn start_probes(&self) {
        let pacer = &self.inbox.registry().keepalive;
        pacer.run_batch(|key, side| self.session(key)?.relay()?.take_keep_alive_turn(side));
    }

    fn defer(&mut self, key: u32) {
        if let Some(task) = Background::index(key).and_then(|index| self.tasks.get_mut(index)) {
            if std::mem::replace(&mut task.is_in_agenda, true) {
                return;
            }
        } else if let Some(connection) = self.session(key).and_then(Session::connection) {
            connection.mark_scheduled();
        } else {
            return;
        }
        self.agenda.push(key, self.now.into_std());
    }

    fn follow_agenda(&mut self, has_hellos: bool) {
        let has_more_events = self.events.0.len() == EVENTS;
        if !has_hellos
            && !has_more_events
            && let Some(step) = self.agenda.take_lone_poll()
        {
            return self.take_step(step);
        }
        let mut began = Instant::now();
        self.agenda.begin_turn(began - self.now, has_more_events, has_hellos);
        self.reactor.set_busy(true);
        while let Some(step) = self.agenda.next_step() {
            self.take_step(step);
            let ended = Instant::now();
            self.agenda.record(step, ended - began);
            began = ended;
        }
        self.reactor.set_busy(false);
    }

    fn take_step(&mut self, step: Step) {
        let now = self.now.into_std();
        match step {
            Step::Poll { key, since } if since == now => self.poll_woken(key),
            Step::Poll { key, since } => {
                self.reactor.set_lag(now.saturating_duration_since(since));
                self.poll_woken(key);
                self.reactor.set_lag(Duration::ZERO);
            }
            Step::Sign => {
                for _ in 0..self.reactor.hellos_in_row() {
                    let Some(key) = self.reactor.hellos().pop(now) else {
                        break;
                    };
                    self.poll(key);
                }
            }
        }
    }

    fn poll_woken(&mut self, key: u32) {
        if let Some(index) = Background::index(key) {
            self.poll_task(index);
        } else if let Some(connection) = self.session(key).and_then(Session::connection) {
            // If the connection has ended and another one has its key, that gets an extra poll.
            connection.clear_scheduled();
            self.poll(key);
        }
    }

    /// Checks slow connections and closes idle ones. Call it after the events of a turn, which may
    /// show that a connection is not idle.
    fn check_connections(&mut self) {
        let (registry, tick) = (self.inbox.registry(), self.ticker.tick());
        if std::mem::replace(&mut self.checked_slow_at, tick) != tick {
            registry.check_slow();
        }
        registry.close_idle(tick);
    }

    fn begin(&mut self, key: u32, session: Session<P>) {
        let index = key as usize;
        if self.sessions.len() <= index {
            self.sessions.resize_with(index + 1, || None);
        }
        self.sessions[index] = Some(Box::new(session));
        self.schedule_release();
        self.poll(key);
    }

    fn schedule_release(&mut self) {
        self.release_at.get_or_insert_with(|| self.now + RELEASE_INTERVAL);
    }

    fn session(&self, key: u32) -> Option<&Session<P>> {
        self.sessions.get(key as usize)?.as_deref()
    }

    fn poll(&mut self, key: u32) {
        self.poll_one(key);
        while let Some(key) = self.inbox.registry().next_shed() {
            self.poll_one(key);
        }
    }

    fn poll_one(&mut self, key: u32) {
        let Some(slot) = self.sessions.get_mut(key as usize) else {
            return;
        };
        let Some(session) = slot else {
            return;
        };
        // A panic in one connection ends only that one.
        let polled = catch_unwind(AssertUnwindSafe(|| session.poll()));
        match polled {
            Ok(poll) if poll.is_pending() => return,
            Ok(_ready) => {}
            Err(_panic) => session.fail(),
        }
        *slot = None;
        self.schedule_release();
    }

    fn poll_task(&mut self, index: usize) {
        let Some(task) = self.tasks.get_mut(index) else {
            return;
        };
        task.is_in_agenda = false;
        let Some(future) = &mut task.future else {
            return;
        };
        let waker = Waker::from(Arc::clone(&task.shared));
        if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            task.future = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::AdmittedConnection;
    use crate::reactor::{EventToken, Side};
    use crate::relay::connection::Connection;
    use crate::relay::{BufferBudget, ConnectionRegistry};
    use rustix::event::{EventfdFlags, eventfd};
    use std::os::fd::OwnedFd;

    /// Turns that fetch an event of each source.
    const TURNS_FOR_ALL: usize = 2;

    /// An event loop with more sources of events than fit into one turn.
    struct Saturated {
        event_loop: EventLoop<AdmittedConnection>,
        sources: Vec<OwnedFd>,
    }

    impl Saturated {
        fn new() -> Self {
            let registry =
                ConnectionRegistry::new(Arc::new(BufferBudget::new(1 << 20, 1))).unwrap();
            let inbox = Arc::new(WorkerInbox::new(Arc::new(registry)));
            let event_loop = EventLoop::new(inbox, WorkerClock::default());
            let source = |_| {
                let source = eventfd(0, EventfdFlags::CLOEXEC).unwrap();
                let token = EventToken { key: 0, side: Side::Client, number: 0 };
                event_loop.reactor.watch(&source, token).unwrap();
                source
            };
            Self { sources: (0..EVENTS + 8).map(source).collect(), event_loop }
        }

        /// One turn in which every source has an event.
        fn turn(&mut self) {
            for source in &self.sources {
                rustix::io::write(source, &1_u64.to_ne_bytes()).unwrap();
            }
            self.event_loop.turn().unwrap();
            assert_eq!(self.event_loop.events.0.len(), EVENTS);
            if self.event_loop.agenda.is_empty() {
                // A poll in which the thread was preempted would delay the next one for as long,
                // whatever its timer does.
                self.event_loop.agenda = Agenda::default();
            }
        }

        /// Starts a task that counts how often it is polled.
        fn count_polls(&mut self) -> (u32, Rc<Cell<u32>>) {
            let polls = Rc::new(Cell::new(0));
            let counted = Rc::clone(&polls);
            self.event_loop.spawn(|_| {
                Box::pin(std::future::poll_fn(move |_| {
                    counted.set(counted.get() + 1);
                    std::task::Poll::Pending
                }))
            });
            let mut keys = Vec::new();
            self.event_loop.reactor.unpark(&mut keys);
            (keys[0], polls)
        }
    }

    #[test]
    fn a_timer_of_a_saturated_worker_waits_for_earlier_events_and_not_for_later_ones() {
        for has_earlier_wakeup in [false, true] {
            let mut saturated = Saturated::new();
            let (key, polls) = saturated.count_polls();
            for fired in 0..5 {
                if has_earlier_wakeup {
                    saturated.event_loop.reactor.queue_wakeup();
                }
                saturated.event_loop.reactor.set_timer(Instant::now(), key);
                saturated.turn();
                assert_eq!(polls.get(), fired, "earlier events are left");
                for _ in 0..TURNS_FOR_ALL * 3 {
                    saturated.turn();
                }
                assert_eq!(polls.get(), fired + 1);
            }
        }
    }

    #[test]
    fn a_panic_ends_only_its_own_connection() {
        let budget = Arc::new(BufferBudget::new(1 << 20, 1));
        let registry = Arc::new(ConnectionRegistry::new(budget).unwrap());
        let inbox = Arc::new(WorkerInbox::<AdmittedConnection>::new(Arc::clone(&registry)));
        let mut event_loop = EventLoop::new(inbox, WorkerClock::default());
        let (peer, clock) = (([127, 0, 0, 1], 0).into(), WorkerClock::default());
        let now = Instant::now().into_std();
        let keys = [true, false, true].map(|is_sound| {
            let connection =
                registry.enter(|waker| Connection::new(waker, Arc::default(), peer, now, &clock));
            let set_up = Box::pin(async move {
                assert!(is_sound, "a fault in one connection");
                std::future::pending().await
            });
            let key = connection.waker.key;
            event_loop.begin(key, Session::with_set_up(set_up, connection));
            key
        });
        assert_eq!(keys.map(|key| event_loop.session(key).is_some()), [true, false, true]);
    }

    #[test]
    fn a_saturated_worker_checks_its_connections() {
        let mut saturated = Saturated::new();
        let registry = Arc::clone(saturated.event_loop.inbox.registry());
        registry.watch_idle(7, 1, 0);
        assert_eq!(registry.first_check(), 0);
        for _ in 0..TURNS_FOR_ALL * 4 {
            saturated.turn();
        }
        assert_eq!(registry.first_check(), crate::relay::ticker::NEVER);
    }
}
