//! Makes the record of a connection, and a connection of the record.

use super::messages::{ClientRecord, ClientTraffic, Moment, RecordEnd, WillFacts};
use crate::relay::connection::Connection;
use crate::relay::details::{
    ConnectionOrigin, Details, SessionAndWill, TlsVersion, WillRecord, WillTopic,
};
use crate::relay::end::ConnectionEnd;
use crate::relay::identity::ClientNames;
use crate::relay::worker_clock::WorkerClock;
use std::time::Duration;
use strum::VariantArray as _;
use tidegate_brokers::pool::{PickContext, PickReason};
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::error_chain::Chain;
use tidegate_tier::event::ConnectFailure;
use tidegate_tier::joining::report::FailedAttempt;
use tidegate_wire::websocket::CloseCode;

impl ClientRecord {
    /// Without what only the connection's worker knows.
    pub(in crate::relay) fn of(connection: &Connection, clock: &WorkerClock) -> Self {
        let ConnectionOrigin { listener, pool, rule, instead_of, .. } =
            ConnectionOrigin::clone(connection.origin());
        let details = connection.details();
        let PickContext { there, mean } = details.scene;
        let tried = details.tried.iter().flat_map(|tried| tried.iter());
        Self {
            listener,
            pool,
            rule,
            instead_of,
            peer: connection.peer,
            told_client: details.told_client.as_deref().copied(),
            accepted: connection.accepted.into(),
            traffic: ClientTraffic::of(connection, clock.at(now())),
            client_id: details.client_id.clone(),
            is_name_assigned: details.is_name_assigned,
            names: details.identity.0.clone(),
            mqtt_level: details.level,
            keep_alive_s: details.keep_alive_s,
            has_session: details.session_and_will.has_session(),
            will_delay_s: details.session_and_will.will_delay_s(),
            will: details.will.as_deref().map(WillFacts::of),
            tls: details.tls.map(|version| version.name().to_owned()),
            certificates: Vec::new(),
            endpoint: details.endpoint,
            pick: details.why.map(|why| (why.label().to_owned(), there, mean)),
            tried: tried.map(|one| (one.endpoint, one.failure.label().to_owned())).collect(),
            attempts: details.attempts,
            join_ms: details.join_ms,
            connack: details.connack,
            close_code: details.close_code.map(CloseCode::get),
            is_joined: false,
            is_new: false,
            has_slot: false,
            source: None,
            sources: Vec::new(),
            order: details.order.map(|reason| reason.label().to_owned()),
        }
    }

    pub(in crate::relay) fn origin(&self, keeper: Option<u32>) -> ConnectionOrigin {
        ConnectionOrigin {
            listener: self.listener.clone(),
            pool: self.pool.clone(),
            rule: self.rule.clone(),
            instead_of: self.instead_of.clone(),
            keeper,
        }
    }

    /// A reason that this release does not know is shown as the usual one.
    pub(in crate::relay) fn pick(&self) -> Option<(PickReason, PickContext)> {
        let (label, there, mean) = self.pick.as_ref()?;
        let why = PickReason::VARIANTS.iter().copied().find(|why| why.label() == label);
        Some((
            why.unwrap_or(PickReason::LeastConnections),
            PickContext { there: *there, mean: *mean },
        ))
    }

    /// Gives `connection` the record's details and counters.
    pub(in crate::relay) fn restore(&self, connection: &Connection, clock: &WorkerClock) {
        let attempt = |(endpoint, label): &(_, String)| {
            Some(FailedAttempt { endpoint: *endpoint, failure: ConnectFailure::of(label)? })
        };
        let tried: Vec<_> = self.tried.iter().filter_map(attempt).collect();
        let (why, scene) = self.pick().unzip();
        *connection.details() = Details {
            told_client: self.told_client.map(Box::new),
            client_id: self.client_id.clone(),
            is_name_assigned: self.is_name_assigned,
            level: self.mqtt_level,
            session_and_will: SessionAndWill::new(self.has_session, self.will_delay_s),
            will: self.will.as_ref().map(|will| Box::new(will.restored())),
            tls: self.tls.as_deref().map(TlsVersion::of),
            identity: ClientNames(self.names.clone()),
            endpoint: self.endpoint,
            why,
            scene: scene.unwrap_or_default(),
            tried: (!tried.is_empty()).then(|| Box::new(tried)),
            join_ms: self.join_ms,
            keep_alive_s: self.keep_alive_s,
            attempts: self.attempts,
            connack: self.connack,
            close_code: self.close_code.and_then(CloseCode::received),
            ..Details::default()
        };
        self.traffic.restore(connection, clock.now());
    }
}

impl WillFacts {
    fn of(will: &WillRecord) -> Self {
        let topic = will.topic.as_ref();
        Self {
            login: will.login,
            topic: topic.map(|topic| (topic.key, topic.text.clone())),
            is_retained: topic.is_some_and(|topic| topic.is_retained),
            has_delay: topic.is_some_and(|topic| topic.has_delay),
            is_known: will.is_known,
            is_held: will.is_held,
        }
    }

    fn restored(&self) -> WillRecord {
        let Self { login, is_retained, has_delay, is_known, is_held, .. } = *self;
        let topic =
            self.topic.clone().map(|(key, text)| WillTopic { key, text, is_retained, has_delay });
        // Only the keeper needs to know what a hold would lose.
        WillRecord {
            login,
            topic,
            is_known,
            may_have_subscribed: true,
            is_held,
            ordered_hold_ms: None,
        }
    }
}

impl ClientTraffic {
    /// `tick`: the current one of the connection's worker.
    pub(in crate::relay) fn of(connection: &Connection, tick: u32) -> Self {
        Self {
            bytes: [connection.from_client.get(), connection.to_client.get()],
            active: Moment::ago(WorkerClock::TICK * tick.saturating_sub(connection.active_at())),
            heard: Moment::ago(connection.quiet_time(tick)),
        }
    }

    pub(in crate::relay) fn restore(self, connection: &Connection, tick: u32) {
        for (tally, bytes) in
            [&connection.from_client, &connection.to_client].into_iter().zip(self.bytes)
        {
            tally.add(bytes.saturating_sub(tally.get()));
        }
        let tick_of =
            |moment: Moment| tick.saturating_sub(WorkerClock::whole_ticks(moment.elapsed()));
        connection.set_active_at(tick_of(self.active));
        connection.mark_client_active(tick_of(self.heard));
    }
}

impl RecordEnd {
    pub(in crate::relay) fn of(end: &ConnectionEnd, was_silent: bool) -> Self {
        Self {
            reason: end.reason.label().to_owned(),
            cause: end.cause.as_ref().map(|cause| Chain(cause.as_ref()).to_string()),
            at: Moment::ago(Duration::ZERO),
            was_silent,
        }
    }

    pub(in crate::relay) fn reason(&self) -> CloseReason {
        CloseReason::of(&self.reason).unwrap_or(CloseReason::Internal)
    }
}
