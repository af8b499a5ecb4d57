//! Decides when timers may fire while there are more events than fit into one turn.
//!
//! A timer waits for the events that came before it: after a pause of the process, the answer that it would give up on may be among them.
//! It must not wait for later ones, because a saturated worker never runs out of events. epoll reports events in the order in which they
//! came, so a marker in its queue separates the two.

use super::event_loop::EVENTS;
use super::{EventToken, Reactor};
use rustix::event::epoll::Event;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// When the marker was queued, if it has not been reported yet.
    marked_at: Option<Instant>,
}

impl Backlog {
    /// The time up to which all events have been fetched with `events`, which are those of the turn at `now`. `None`: timers have to wait.
    /// `next_tick` is the one timer that the reactor does not know.
    pub(super) fn fetched_until(
        &mut self,
        reactor: &Reactor,
        events: &[Event],
        now: Instant,
        next_tick: Instant,
    ) -> Option<Instant> {
        if events.len() < EVENTS {
            self.marked_at = None;
            return Some(now);
        }
        if self.marked_at.is_some() {
            return self.marked_at.take_if(|_| events.iter().any(is_marker));
        }
        if now >= next_tick || reactor.has_due_timer(now) {
            reactor.queue_marker();
            self.marked_at = Some(now);
        }
        None
    }
}

fn is_marker(event: &Event) -> bool {
    // The struct is packed, so copy the field before use.
    let data = event.data;
    data.u64() == EventToken::MARKER.pack()
}
