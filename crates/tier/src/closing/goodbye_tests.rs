//! What a planned close promises, for every input.

use super::*;
use FlowState::{Ended, Open, Over};
use PacketPosition::{AfterDisconnect, Between, Inside, Unknown};

fn all_connections() -> Vec<ClosingConnection> {
    let mut kinds = Vec::new();
    for flag in [false, true] {
        kinds.extend(
            [false, true].map(|has_unread| CloseKind::Plain { has_unread, is_urgent: flag }),
        );
        let stages = [HoldStage::Announcing, HoldStage::Announced, HoldStage::Gated];
        kinds.extend(stages.map(|stage| CloseKind::Held { stage, is_decided: flag }));
    }
    let positions = [Unknown, Inside, Between, AfterDisconnect];
    let flows = [Open, Ended, Over]
        .map(|state| positions.map(|position| Flow { state, position }))
        .concat();
    let mut all = Vec::new();
    for kind in kinds {
        for up in flows.iter().copied() {
            for down in flows.iter().copied() {
                all.extend([false, true].map(|has_backlog| ClosingConnection {
                    kind,
                    up,
                    down,
                    has_backlog,
                }));
            }
        }
    }
    assert_eq!(all.len(), 2880);
    all
}

/// The steps of one turn of the relay. The last one waits or ends.
fn steps(mut connection: ClosingConnection) -> Vec<CloseStep> {
    let mut steps = Vec::new();
    loop {
        let step = connection.next_step();
        assert!(!steps.contains(&step), "{connection:?} repeats {step:?}");
        steps.push(step);
        match (step, &mut connection.kind) {
            (CloseStep::Gate, CloseKind::Held { stage, .. }) => *stage = HoldStage::Gated,
            (CloseStep::Gate, CloseKind::Plain { .. }) => panic!("only a hold has gates"),
            (CloseStep::Notify, _) => connection.down.state = Ended,
            (CloseStep::CutOff, _) => connection.up.state = Ended,
            (CloseStep::Dismiss | CloseStep::Hold | CloseStep::Wait, _) => return steps,
        }
    }
}

#[test]
fn a_client_is_notified_as_soon_as_that_cuts_no_packet_and_loses_no_will() {
    for connection in all_connections() {
        let ClosingConnection { kind, up, down, has_backlog } = connection;
        let must_wait = match kind {
            CloseKind::Plain { has_unread, .. } => has_unread,
            CloseKind::Held { stage, .. } => {
                stage == HoldStage::Announcing || [Unknown, Inside].contains(&up.position)
            }
        };
        let is_possible = down.state == Open && down.position != Inside && !has_backlog;
        let is_notified = steps(connection).contains(&CloseStep::Notify);
        assert_eq!(is_notified, is_possible && !must_wait, "{connection:?}");
    }
}

#[test]
fn what_a_client_sends_reaches_its_broker_unless_it_was_notified_and_waiting_does_harm() {
    for connection in all_connections() {
        let steps = steps(connection);
        let is_notified = connection.down.state != Open || steps.contains(&CloseStep::Notify);
        let is_urgent = matches!(connection.kind, CloseKind::Plain { is_urgent: true, .. });
        let is_cut = is_urgent && is_notified && connection.up.state == Open;
        assert_eq!(steps.contains(&CloseStep::CutOff), is_cut, "{connection:?}");
    }
}

#[test]
fn a_client_is_dismissed_only_for_its_hold_or_after_its_brokers_last_byte() {
    for connection in all_connections() {
        let is_dismissed = match connection.kind {
            CloseKind::Held { is_decided, .. } => is_decided,
            CloseKind::Plain { is_urgent, .. } => {
                is_urgent && connection.down.state == Over && !connection.has_backlog
            }
        };
        assert_eq!(steps(connection).contains(&CloseStep::Dismiss), is_dismissed, "{connection:?}");
    }
}

#[test]
fn a_hold_begins_when_the_client_has_left_between_packets_and_without_a_disconnect() {
    for connection in all_connections() {
        let is_held = matches!(connection.kind, CloseKind::Held { is_decided: false, .. })
            && connection.up.state == Over
            && connection.up.position == Between;
        assert_eq!(steps(connection).contains(&CloseStep::Hold), is_held, "{connection:?}");
    }
}

#[test]
fn a_websocket_broker_closes_first_after_a_disconnect_and_at_each_planned_close() {
    for is_planned in [false, true] {
        assert_eq!(FirstClose::of(true, true, is_planned), FirstClose::BrokerAfterDisconnect);
        assert_eq!(FirstClose::of(false, true, is_planned), FirstClose::Tidegate);
        assert_eq!(FirstClose::of(false, false, is_planned), FirstClose::Tidegate);
    }
    assert_eq!(FirstClose::of(true, false, true), FirstClose::BrokerAfterCloseFrame);
    assert_eq!(FirstClose::of(true, false, false), FirstClose::Tidegate);
}
