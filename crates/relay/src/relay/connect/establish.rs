//! Hands a client that a broker has accepted over to the forwarding.

use super::dialer::{BrokerAnswer, FoundBroker};
use super::pending_client::PendingClient;
use crate::relay::forward::JoinedStreams;
use crate::relay::forward::packets::PacketLimiter;
use crate::relay::forward::stream::Stream;
use crate::relay::guard::ConnectionGuard;
use crate::relay::idle;
use crate::relay::position::{Boundaries, DisconnectHint};
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::Framer;

/// Prepares both sides for forwarding. The CONNACK has been sent or is buffered.
pub(crate) fn establish(
    pending: PendingClient,
    found: FoundBroker<Stream>,
    guard: &ConnectionGuard,
) -> JoinedStreams {
    let PendingClient { stream: mut client, connect_info, mut leftover, .. } = pending;
    let FoundBroker { slot, link: mut broker, answer, .. } = found;
    let BrokerAnswer { reply, keep_alive_s, attached_bytes, .. } = answer;
    let settings = &guard.context.settings;
    let idle = match &connect_info {
        Some(connect_info) => idle::mqtt(settings, connect_info.keep_alive_s, keep_alive_s),
        None => idle::plain(settings),
    };
    let mut packets = PacketLimiter::of(guard);
    if let Some(packets) = &mut packets {
        let allowed = packets.check(&leftover, guard);
        leftover.truncate(allowed);
    }
    let mut boundaries = Boundaries::default();
    if connect_info.is_some() {
        let mut details = guard.connection.details();
        if let Some(seconds) = keep_alive_s {
            details.keep_alive_s = seconds;
        }
        boundaries = Boundaries::of(&details, &guard.context.goodbyes, broker.framing().is_some());
        let mut untracked = Framer::untracked();
        let client = boundaries.client.as_mut().unwrap_or(&mut untracked);
        if let Some(subscription) = client.pass_from_client(&leftover) {
            details.subscribe(subscription);
        }
    }
    if let Some(broker) = &mut boundaries.broker {
        broker.pass(&reply);
    }
    guard.count_from_client(leftover.len());
    let awaits_reply = !leftover.is_empty();
    let disconnect_hint = DisconnectHint::of(&leftover);
    if let Some(unsent @ [_, ..]) = leftover.get(attached_bytes..) {
        let backlog = PacketLimiter::backlog(packets.as_deref(), &client);
        // If the broker has closed, the next read reports it.
        let _gone =
            with_scratch(|scratch| broker.poll_send_read(unsent, backlog, &mut scratch.sealed));
    }
    drop(leftover);
    if !reply.is_empty() {
        // These are the first bytes for the client after the handshake, whose last flight may go
        // out with them. If it has gone, the forwarding still reads and delivers its last packets.
        let _gone = with_scratch(|scratch| {
            client.poll_send_read(&reply, broker.backlog(), &mut scratch.sealed)
        });
    }
    JoinedStreams { client, broker, slot, idle, awaits_reply, disconnect_hint, packets, boundaries }
}
