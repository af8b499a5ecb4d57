//! Messages between the instances: each runs its member protocol over the modelled network.
//!
//! Modelled as well: the rounds of the gossip library, and the rule that a datagram of an unknown
//! start is refused if the clocks differ too much.

use crate::instance::{addr, instance_at};
use crate::world::{Event, Task, World};
use std::rc::Rc;
use std::time::Duration;
use tidegate_tier::balance::CountNews;
use tidegate_tier::members::codec;
use tidegate_tier::members::gossiped::GossipedRecord;
use tidegate_tier::members::protocol::{AddressedMessage, Message, Receipt};
use tidegate_tier::members::push_schedule::Push;
use tidegate_tier::members::timing::{pace, prompt_pace};
use tidegate_tier::members::view::{ClusterView, Staleness};

/// Largest accepted difference between wall clocks at the first datagram.
const SKEW_MAX_MS: i64 = 30_000;

/// Interval between searches for members: alone, and in a cluster.
const FIND_EVERY: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) sent: u64,
    /// Datagrams other than heartbeats.
    pub(crate) non_heartbeats: u64,
    /// Bytes before encryption, if the setup counts them.
    pub(crate) bytes: u64,
}

fn encoded_size(message: &Message) -> u64 {
    let bytes = match message {
        Message::Push(update) | Message::Heartbeat(update) | Message::Reply(update) => {
            codec::encode(update, update.complete).expect("one pool fits")
        }
        Message::Query(query) => codec::encode_query(*query),
    };
    bytes.len() as u64
}

impl World {
    /// After a possible change: sends pending messages and sets the timers.
    pub(crate) fn flush(&mut self, index: usize) {
        let (peers, now) = (self.setup.peers, self.now);
        let instance = &mut self.instances[index];
        let (start, clock) = (instance.starts, &instance.clock);
        let Some(process) = &mut instance.process else {
            return;
        };
        if let Some(timer) = process.state.next_timer() {
            let at = now + clock.until(now, timer);
            if process.timer_at.is_none_or(|known| at < known) {
                process.timer_at = Some(at);
                self.queue.add(at, Event::Work { instance: index, start, task: Task::Timer });
            }
        }
        if !peers {
            return;
        }
        // A woken task runs a little later.
        let wake = Duration::from_micros(self.rng.u64(20..300));
        let due = process.protocol.next_wake(clock.at(now));
        let at = now + wake + clock.until(now, due);
        if process.wake_at.is_none_or(|known| at < known) {
            process.wake_at = Some(at);
            self.queue.add(at, Event::Work { instance: index, start, task: Task::Wake });
        }
        let messages = process.protocol.take_messages();
        let stale = process.protocol.take_stale();
        self.send_all(index, messages);
        if stale != Staleness::No {
            self.read_view(index);
        }
    }

    fn send_all(&mut self, from: usize, messages: Vec<AddressedMessage>) {
        let start = self.instances[from].starts;
        let sent_ms = self.instances[from].clock.wall_ms(self.now);
        for AddressedMessage { message, to } in messages {
            let is_heartbeat = matches!(message, Message::Heartbeat(_));
            let bytes = if self.setup.counts_bytes { encoded_size(&message) } else { 0 };
            let message = Rc::new(message);
            for to in to {
                self.traffic[from].sent += 1;
                self.traffic[from].bytes += bytes;
                self.traffic[from].non_heartbeats += u64::from(!is_heartbeat);
                let to = instance_at(to);
                if let Some(delay) = self.network.transit(from, to, &mut self.rng) {
                    let message = Rc::clone(&message);
                    let event = Event::Receive { from, start, sent_ms, to, message };
                    self.after(delay, event);
                }
            }
        }
    }

    /// Runs the member protocol when it is due.
    pub(crate) fn wake(&mut self, index: usize) {
        let now = self.now;
        let time = self.instances[index].time(now);
        let Some((process, at)) = self.process(index) else {
            return;
        };
        if process.wake_at != Some(now) {
            return;
        }
        process.wake_at = None;
        if process.protocol.send_heartbeat_if_due(time) {
            if process.picker.count_news() != CountNews::None && process.protocol.plans_no_push() {
                let reports = process.reports(at);
                process.protocol.push(Push::Deferred, reports, at);
            }
            if let Some(record) = process.protocol.take_gossip(at) {
                process.gossip.insert(index, Rc::new(record));
            }
        }
        if let Some(push) = process.protocol.take_push(at) {
            let reports = process.reports(at);
            process.protocol.push(push, reports, at);
        }
        self.flush(index);
    }

    pub(crate) fn receive(
        &mut self,
        (from, start, sent_ms): (usize, u64, u64),
        to: usize,
        message: &Message,
    ) {
        let time = self.instances[to].time(self.now);
        let Some((process, _)) = self.process(to) else {
            return;
        };
        let clock_ahead_ms = sent_ms.cast_signed() - time.wall_ms.cast_signed();
        if !process.sessions.contains(&(from, start)) {
            if clock_ahead_ms.abs() > SKEW_MAX_MS {
                return;
            }
            process.sessions.insert((from, start));
        }
        let receipt = Receipt { from: addr(from), clock_ahead_ms, lacks_list: false };
        process.protocol.receive(message.clone(), receipt, time);
        self.flush(to);
    }

    /// The gossip library finds unknown members that are reachable in both directions.
    pub(crate) fn find(&mut self, index: usize) {
        let view = self.instances[index].process.as_ref().map(|process| process.protocol.view());
        let counting = view.iter().flat_map(ClusterView::counting);
        let known: Vec<usize> = counting.map(|member| instance_at(member.addr)).collect();
        let mut unknown = self.alive();
        unknown.retain(|other| {
            let there = self.network.reaches(index, *other) && self.network.reaches(*other, index);
            *other != index && there && !known.contains(other)
        });
        let alone =
            self.instances[index].process.as_ref().is_some_and(|process| process.members() == 1);
        for other in unknown {
            if let Some((process, now)) = self.process(index) {
                process.protocol.contact(addr(other), now);
            }
        }
        self.gossip(index);
        self.flush(index);
        self.later(index, FIND_EVERY[usize::from(!alone)], Task::Find);
    }

    /// Exchanges records with three members. Separate random numbers choose them, so that a seed
    /// has the same clients with and without gossip.
    fn gossip(&mut self, index: usize) {
        let partners = self.alive().into_iter().filter(|other| {
            self.instances[*other].paused_until <= self.now
                && self.is_received(index, *other)
                && self.is_received(*other, index)
        });
        for partner in fastrand::Rng::with_seed(self.events).choose_multiple(partners, 3) {
            self.pass_gossip(index, partner);
            self.pass_gossip(partner, index);
        }
    }

    fn pass_gossip(&mut self, from: usize, to: usize) {
        let offered = self.process(from).map(|(process, _)| process.gossip.clone());
        let (process, now) = self.process(to).expect("it receives");
        let version =
            |record: &Rc<GossipedRecord>| (record.update.generation, record.update.sent_us);
        for (maker, record) in offered.into_iter().flatten() {
            if maker != to && process.gossip.get(&maker).map(version) < Some(version(&record)) {
                process.protocol.receive_gossip((*record).clone(), now);
                process.gossip.insert(maker, record);
            }
        }
    }

    /// Applies a changed view now, or later if the last one was applied just before.
    pub(crate) fn read_view(&mut self, instance: usize) {
        let now = self.now;
        let Some((process, _)) = self.process(instance) else {
            return;
        };
        let pace = if process.needs_prompt_news { prompt_pace } else { pace };
        match process.view_read_at.map(|at| at + pace(process.members())) {
            Some(next) if now < next => {
                if process.view_due_at.is_none_or(|due| next < due) {
                    process.view_due_at = Some(next);
                    self.later(instance, next.saturating_sub(now), Task::ReadView);
                }
            }
            _ => self.apply_view(instance),
        }
    }

    pub(crate) fn apply_view(&mut self, index: usize) {
        let now = self.now;
        let Some((process, at)) = self.process(index) else {
            return;
        };
        process.view_due_at = None;
        process.view_read_at = Some(now);
        let view = process.protocol.view();
        let events = process.read_view(&view, at);
        process.needs_prompt_news = process.picker.needs_prompt_news();
        self.count_false_deaths(index, &view);
        for event in events {
            self.apply_event(index, event);
        }
        self.serve_claims(index);
        if let Some((process, at)) = self.process(index)
            && process.protocol.owes_answers()
        {
            let reports = process.reports(at);
            process.protocol.answer(&reports, at);
        }
        self.flush(index);
    }
}
