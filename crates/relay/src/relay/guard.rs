//! What a connection owns from accept to close: its entry in the registry and its counts. Every end
//! is counted and logged here.

use super::access_log;
use super::buffered::{BufferCharge, BufferedBytes};
use super::busiest::{EndedConnection, WINDOW};
use super::connection::Connection;
use super::connection_view::CloseRecord;
use super::context::ListenerContext;
use super::details::ConnectionOrigin;
use super::end::{ConnectionEnd, ProxyHeaderTimeout, panicked};
use super::identity::NameField;
use super::idle::{IdleTimeouts, NO_TIMEOUT, ZERO_TIMEOUT};
use super::keeper::KeeperReport;
use super::keeper::messages::{ClientRecord, RecordChange, RecordEnd};
use super::migration::{ConnectionState, FramedSides, MigratedConnection};
use super::name_bans::NameIsBanned;
use super::position::{DisconnectHint, RelayPosition};
use super::settings::AccessLog;
use super::worker_clock::WorkerClock;
use crate::reactor::Side;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};
use tidegate_brokers::pool::Slot;
use tidegate_brokers::pool::client_id_conflicts::ClosedConnection;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::error_chain::Chain;
use tidegate_tier::admission::violations::TargetPool;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tls::TlsState;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

/// A connection's entry in the registry. Dropping it ends the connection, by default with
/// `Shutdown`, because then the event loop has stopped.
#[derive(Debug)]
pub(super) struct ConnectionGuard {
    pub(super) context: Arc<ListenerContext>,
    pub(super) connection: Arc<Connection>,
    charge: BufferCharge,
    end: Option<ConnectionEnd>,
    stage: SetupStage,
    /// The client has sent something besides the TLS handshake.
    has_sent: bool,
    /// The connection has moved to another process, so this is no end.
    pub(super) has_migrated: bool,
}

/// How far the set-up of a connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetupStage {
    Accepted,
    /// The worker has answered its `ClientHello`.
    Signed,
    Joined,
}

impl ConnectionGuard {
    pub(super) fn open(
        context: Arc<ListenerContext>,
        client: SocketAddr,
        accepted: StdInstant,
    ) -> Self {
        let connection = context.registry.enter(|waker| {
            let origin = Arc::clone(&context.origin);
            Connection::new(waker, origin, client, accepted, &context.clock)
        });
        context.tallies.open.add(1);
        Self {
            context,
            connection,
            charge: BufferCharge::default(),
            end: None,
            stage: SetupStage::Accepted,
            has_sent: false,
            has_migrated: false,
        }
    }

    /// Takes over a connection that another process has joined to a broker.
    pub(super) fn adopt(context: &Arc<ListenerContext>, state: &ConnectionState) -> Self {
        let now = Instant::now().into_std();
        let accepted = now.checked_sub(state.age).unwrap_or(now);
        let context = context.for_adopted(state);
        let mut guard = Self::open(context, state.client, accepted);
        guard.release_rules();
        let connection = &guard.connection;
        let origin = connection.origin();
        if origin.pool != state.pool || state.rule.is_some() && origin.rule != state.rule {
            connection.set_origin(&Arc::new(ConnectionOrigin {
                listener: state.listener.clone(),
                pool: state.pool.clone(),
                rule: state.rule.clone(),
                instead_of: state.instead_of.clone(),
                keeper: None,
            }));
        }
        connection.restore_details(&state.details);
        if guard.context.pool.name() == state.pool {
            guard.count_by_zone();
        }
        let connection = &guard.connection;
        let quiet_ticks = WorkerClock::whole_ticks(state.quiet);
        connection.mark_client_active(guard.context.clock.now().wrapping_sub(quiet_ticks));
        connection.from_client.add(state.bytes.0);
        connection.to_client.add(state.bytes.1);
        guard.count_as_joined();
        guard.has_sent = true;
        // The other process may not enforce the ban, and the search for it here may be over.
        if guard.name_ban().is_some() {
            guard.connection.order_close(CloseReason::Banned);
        }
        guard
    }

    /// Stands for a connection of an old process.
    pub(super) fn of_record(context: Arc<ListenerContext>, record: &ClientRecord) -> Self {
        let mut guard = Self::open(context, record.peer, record.accepted.instant());
        record.restore(&guard.connection, &guard.context.clock);
        guard.has_sent = true;
        if record.is_joined {
            guard.count_as_joined();
        }
        guard
    }

    /// For a record: its connection has ended, and is counted and logged on drop.
    pub(super) fn end_as_reported(&mut self, record: &ClientRecord, end: RecordEnd) {
        record.restore(&self.connection, &self.context.clock);
        self.has_sent = !end.was_silent;
        self.end = Some(ConnectionEnd { reason: end.reason(), cause: end.cause.map(Into::into) });
    }

    /// What the instance needs to know about the connection.
    pub(super) fn record(&self) -> ClientRecord {
        let is_joined = self.stage == SetupStage::Joined;
        ClientRecord { is_joined, ..ClientRecord::of(&self.connection, &self.context.clock) }
    }

    /// In an old process, tells its instance.
    pub(super) fn report(&self, change: RecordChange) -> bool {
        self.context.registry.report(|| KeeperReport::Changed(Arc::clone(&self.connection), change))
    }

    fn count_as_joined(&mut self) {
        self.stage = SetupStage::Joined;
        self.context.pool.source_limiter().enter();
        self.context.tallies.joined.add(1);
        if let Some(by_rule) = &self.context.by_rule {
            by_rule.joined.add(1);
        }
        if let Some(class) = self.connection.details().class() {
            self.context.tallies.clients[class.index()].add(1);
        }
    }

    /// The ban of one of the names that the client has shown so far.
    pub(super) fn name_ban(&self) -> Option<NameIsBanned> {
        self.context.registry.name_bans.find(|| self.connection.details())
    }

    /// Whether a ban by name has ended the connection. An order to close has no cause, so this adds
    /// it.
    fn attribute_to_name_ban(&self, end: &mut ConnectionEnd) -> bool {
        if end.reason != CloseReason::Banned {
            return false;
        }
        if end.cause.is_none() {
            end.cause = self.name_ban().map(Into::into);
        }
        end.cause.as_ref().is_some_and(|cause| cause.is::<NameIsBanned>())
    }

    pub(super) fn state(
        &self,
        position: RelayPosition,
        disconnect_hint: DisconnectHint,
        awaits_reply: bool,
        keep_alive_s: Option<u16>,
    ) -> ConnectionState {
        let connection = &self.connection;
        let now = Instant::now().into_std();
        let details = connection.details().clone();
        ConnectionState {
            listener: connection.origin().listener.clone(),
            pool: connection.origin().pool.clone(),
            instead_of: connection.origin().instead_of.clone(),
            rule: connection.origin().rule.clone(),
            client: details.client(connection.peer),
            counts_for: Vec::new(),
            age: now.saturating_duration_since(connection.accepted),
            quiet: connection.quiet_time(self.context.clock.now()),
            bytes: (connection.from_client.get(), connection.to_client.get()),
            details,
            idle: IdleTimeouts {
                patience: self.context.registry.idle_timeout(connection.waker.key),
                ask_after: keep_alive_s.map(|seconds| Duration::from_secs(seconds.into())),
            },
            tail: disconnect_hint,
            is_owed: awaits_reply,
            is_between_packets: position.packets.is_some() && position.is_between(),
            framed: FramedSides::from(&position),
            position,
        }
    }

    /// Sends the connection to another process. Returns it if the queue is full or closed.
    pub(super) fn migrate(&mut self, migrated: MigratedConnection) -> Option<MigratedConnection> {
        let mut back = match self.context.registry.migrate(migrated) {
            None => None,
            Some(TrySendError::Full(migrated)) => Some(migrated),
            Some(TrySendError::Closed(migrated)) => {
                self.connection.cancel_migration();
                Some(migrated)
            }
        };
        self.has_migrated = back.is_none();
        if let Some(counted) = back.as_mut().and_then(|back| back.counted.as_mut()) {
            counted.connection = None;
        }
        back
    }

    pub(super) fn record_answer(&mut self, slot: &Slot, endpoint: EndpointId, took: Duration) {
        self.connection.set_origin(&self.context.origin);
        let mut details = self.connection.details();
        details.endpoint = Some(endpoint);
        details.why = Some(slot.why());
        details.scene = slot.pick_context();
        details.join_ms = u32::try_from(took.as_millis()).unwrap_or(u32::MAX);
    }

    /// From now on, counts what the connection forwards for the zone of its broker.
    fn count_by_zone(&mut self) {
        let endpoint = self.connection.details().endpoint;
        if let (Some(by_zone), Some(endpoint)) = (&self.context.by_zone, endpoint) {
            let context = Arc::clone(by_zone.of(endpoint));
            self.context.tallies.open.sub(1);
            context.tallies.open.add(1);
            self.context = context;
        }
    }

    /// Lets go of the listener's rules, which a client that has its pool no longer needs.
    fn release_rules(&mut self) {
        if let Some(context) = &self.context.without_rules {
            self.context = Arc::clone(context);
        }
    }

    pub(super) fn record_join(&mut self) {
        self.release_rules();
        self.count_by_zone();
        self.count_as_joined();
        if !self.context.registry.is_kept() {
            self.announce_join();
        }
    }

    /// Counts and logs a new client.
    pub(super) fn announce_join(&self) {
        if self.context.abuse_tracker.is_on() {
            let client = self.connection.details().client(self.connection.peer);
            self.context.abuse_tracker.record_success(client.ip(), self.context.pool.name());
        }
        if let Some(by_rule) = &self.context.by_rule {
            by_rule.connects.add(1);
        }
        if self.context.access == AccessLog::Joins {
            access_log::joined(&self.connection);
        }
    }

    pub(super) fn count_from_client(&self, bytes: usize) {
        self.connection.from_client.add(bytes as u64);
        self.context.tallies.bytes_from_clients.add(bytes as u64);
    }

    pub(super) fn count_to_client(&self, bytes: usize) {
        self.connection.to_client.add(bytes as u64);
        self.context.tallies.bytes_to_clients.add(bytes as u64);
    }

    pub(super) fn watch(&self, idle: &IdleTimeouts) {
        if let Some(first_check) = idle.first_check() {
            self.watch_for(idle.patience.map_or(NO_TIMEOUT, WorkerClock::ticks), first_check);
        }
    }

    /// From now on, closes the connection when it has been idle for `timeout`.
    pub(super) fn close_when_idle(&self, timeout: Duration) {
        self.watch_for(WorkerClock::ticks(timeout), timeout);
    }

    /// Closes the connection after `span`, idle or not.
    pub(super) fn close_after(&self, span: Duration) {
        self.watch_for(ZERO_TIMEOUT, span);
    }

    /// From now on, sends the client a ping whenever nothing was forwarded for `interval`.
    pub(super) fn watch_ping(&self, interval: Duration) {
        let ListenerContext { clock, registry, .. } = &*self.context;
        let key = self.connection.waker.key;
        registry.watch_ping(key, WorkerClock::ticks(interval), clock.now());
    }

    /// The client is not read for `span`, so its idle time counts from the end of that.
    pub(super) fn postpone_idle(&self, span: Duration) {
        let ListenerContext { clock, registry, .. } = &*self.context;
        let until = clock.now().saturating_add(WorkerClock::ticks(span));
        registry.postpone_idle(self.connection.waker.key, until);
        // The first check sets the kernel's timeouts, and must not be postponed beyond those of the
        // listener.
        if !self.connection.was_checked() {
            self.connection.request_check();
        }
    }

    fn watch_for(&self, timeout: u32, first_check: Duration) {
        let ListenerContext { clock, registry, .. } = &*self.context;
        self.connection.mark_active(clock);
        let at = clock.now().saturating_add(WorkerClock::ticks(first_check));
        registry.watch_idle(self.connection.waker.key, timeout, at);
    }

    /// Updates what is buffered for a slow peer. Called on every poll; does nothing if that has not
    /// changed.
    pub(super) fn charge(&mut self, buffered: BufferedBytes) {
        if buffered == self.charge.buffered() {
            return;
        }
        if buffered.pending < self.charge.buffered().pending {
            // The slow peer has read something, which counts as activity.
            self.connection.mark_active(&self.context.clock);
        }
        let ListenerContext { clock, registry, .. } = &*self.context;
        registry.charge(self.connection.waker.key, &mut self.charge, buffered, clock.now());
    }

    /// Updates what is buffered for a connection that has no broker yet. Small buffers, the usual
    /// case, are not counted.
    pub(super) fn charge_setup(&mut self, bytes: usize) {
        /// The most bytes that are not counted: enough for a `ClientHello`, or a CONNECT without a
        /// will or a token.
        const USUAL_BYTES: usize = 2048;
        self.has_sent |= bytes > 0;
        if bytes > USUAL_BYTES {
            self.charge(BufferedBytes::new(bytes, bytes));
        }
    }

    /// The work of a TLS handshake begins. It is wasted unless a broker accepts the client.
    pub(super) const fn record_signature(&mut self) {
        self.stage = SetupStage::Signed;
    }

    /// All that the client has sent so far belonged to the TLS handshake.
    pub(super) const fn record_handshake(&mut self) {
        self.has_sent = false;
    }

    /// Whether a peer has not read any buffered data for `span`.
    pub(super) fn is_slow_for(&self, span: Duration) -> bool {
        let now = self.context.clock.now();
        self.charge
            .slow_since()
            .is_some_and(|since| now.wrapping_sub(since) >= WorkerClock::ticks(span))
    }

    /// Whether nothing was forwarded in either direction for `span`.
    pub(super) fn is_idle_for(&self, span: Duration) -> bool {
        let now = self.context.clock.now();
        now.wrapping_sub(self.connection.active_at()) >= WorkerClock::ticks(span)
    }

    pub(super) fn moved_from_client(&self, bytes: usize) {
        self.connection.mark_active(&self.context.clock);
        self.connection.mark_client_active(self.context.clock.now());
        self.count_from_client(bytes);
    }

    pub(super) fn moved_to_client(&self, bytes: usize) {
        self.connection.mark_active(&self.context.clock);
        self.count_to_client(bytes);
    }

    /// Checks the client's certificate against the current revocation lists, if that was requested.
    pub(super) fn serve_recheck(&self, client: Option<&TlsState>) {
        self.connection.serve_recheck(|| {
            let tls = self.context.tls.as_ref().zip(client);
            tls.is_some_and(|(store, tls)| store.closes(tls.certificates()))
        });
    }

    /// The broker closed first: perhaps another client has connected with the same client id.
    pub(super) fn closed_by_broker(&self) {
        if self.report(RecordChange::ClosedByBroker) {
            return;
        }
        let details = self.connection.details();
        let closed = ClosedConnection {
            client: details.client(self.connection.peer),
            accepted: self.connection.accepted,
            at: Instant::now().into_std(),
        };
        if let Some(client_id) = details.client_id.as_deref() {
            self.context.pool.conflicts().closed(client_id, closed);
        }
    }

    /// Sets the end that is counted and logged on drop.
    pub(super) fn end_with(&mut self, end: ConnectionEnd) {
        self.end = Some(end);
    }

    pub(super) const fn has_end(&self) -> bool {
        self.end.is_some()
    }

    pub(super) const fn take_end(&mut self) -> Option<ConnectionEnd> {
        self.end.take()
    }

    fn record_violation(&self, end: &ConnectionEnd) {
        // Limits by name are no evidence against the address: any client can send any name.
        let is_by_name = matches!(end.reason, CloseReason::SourceRate | CloseReason::SourceLimit);
        if is_by_name || !self.context.abuse_tracker.is_on() {
            return;
        }
        let details = self.connection.details();
        let client = details.client(self.connection.peer).ip();
        // A balancer's own connections are health checks. They send nothing, or end before a client
        // would send its CONNECT.
        let settings = &self.context.settings;
        let is_balancers_own = details.told_client.is_none() && settings.is_trusted_proxy(client);
        if is_balancers_own || settings.is_forwarder(client) {
            return;
        }
        let served = (self.stage == SetupStage::Joined).then(|| {
            let now = Instant::now().into_std();
            now.saturating_duration_since(self.connection.accepted)
        });
        let ListenerContext { abuse_tracker, pool, .. } = &*self.context;
        let target =
            TargetPool { pool: pool.name(), has_clients: pool.source_limiter().has_clients() };
        if end.reason == CloseReason::PrefaceTimeout && self.was_silent(end) {
            abuse_tracker.record_silence(client, target);
        } else {
            abuse_tracker.record_end(client, end.reason, details.connack, served, target);
        }
    }

    /// The client sent no byte. Balancers and kubelets probe ports like this every few seconds, and
    /// some wait until they are closed.
    fn was_silent(&self, end: &ConnectionEnd) -> bool {
        match end.reason {
            CloseReason::ClientGone => !self.has_sent,
            CloseReason::PrefaceTimeout => !self.has_sent && !self.is_inside_header(end),
            _ => false,
        }
    }

    /// A PROXY header has begun and is incomplete. Its bytes are the balancer's, not the client's.
    fn is_inside_header(&self, end: &ConnectionEnd) -> bool {
        let cause = end.cause.as_ref();
        let is_of_header = cause.is_some_and(|cause| cause.is::<ProxyHeaderTimeout>());
        is_of_header && self.connection.readiness(Side::Client).has_received()
    }

    /// Counts the connection for the busiest clients, unless it lasted longer than the window: such
    /// a client does not connect often.
    fn record_ended(&self, reason: CloseReason, now: StdInstant) {
        let connection = &*self.connection;
        if now.saturating_duration_since(connection.accepted) > WINDOW {
            return;
        }
        let details = connection.details();
        let ended = EndedConnection {
            client_id: details.client_id.as_deref(),
            user: details.identity.get(NameField::User),
            unverified_cn: details.identity.get(NameField::UnverifiedCertificate),
            address: details.client(connection.peer).ip(),
            reason,
            bytes: connection.from_client.get() + connection.to_client.get(),
        };
        self.context.registry.record_ended(ended, now);
    }

    fn log(&self, end: &ConnectionEnd, now: StdInstant) {
        let in_order = match end.reason {
            CloseReason::ClientClosed | CloseReason::EndpointClosed | CloseReason::HealthCheck => {
                true
            }
            reason => reason.is_planned() || self.was_silent(end),
        };
        match self.context.access {
            AccessLog::Off => return,
            AccessLog::Errors if in_order => return,
            AccessLog::All | AccessLog::Errors | AccessLog::Joins => {}
        }
        let quiet = self.connection.quiet_time(self.context.clock.now());
        access_log::closed(&self.connection, end, quiet, now);
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let context = Arc::clone(&self.context);
        self.connection.set_origin(&context.origin);
        context.tallies.open.sub(1);
        if self.stage == SetupStage::Joined {
            context.tallies.joined.sub(1);
            if let Some(by_rule) = &context.by_rule {
                by_rule.joined.sub(1);
            }
            context.pool.source_limiter().leave();
            let details = self.connection.details();
            if let Some(class) = details.class() {
                context.tallies.clients[class.index()].sub(1);
            }
            let client = details.client(self.connection.peer).ip();
            context.pool.remember(client, details.client_id.as_deref());
        } else if self.stage == SetupStage::Signed {
            context.tallies.tls_wasted.add(1);
        }
        let key = self.connection.waker.key;
        if self.has_migrated {
            context.registry.leave(key, &mut self.charge, None);
            return;
        }
        let mut end = self.end.take().unwrap_or_else(|| match self.connection.order() {
            _ if std::thread::panicking() => panicked(),
            Some(reason) => reason.into(),
            None => CloseReason::Shutdown.into(),
        });
        let is_reported = context.registry.report(|| {
            let end = RecordEnd::of(&end, self.was_silent(&end));
            KeeperReport::Ended(Arc::clone(&self.connection), Box::new((self.record(), end)))
        });
        if is_reported {
            context.registry.leave(key, &mut self.charge, None);
            return;
        }
        let is_name_banned = self.attribute_to_name_ban(&mut end);
        // Probes of balancers would push all others out of the list of ended connections.
        let should_record = end.reason != CloseReason::HealthCheck && !self.was_silent(&end);
        self.record_violation(&end);
        let listener = &self.connection.origin().listener;
        let details = self.connection.details();
        let client = details.client(self.connection.peer).ip();
        let broker = details.endpoint.filter(|_| self.stage == SetupStage::Joined);
        let keys = details.end_keys(self.connection.peer, end.reason);
        drop(details);
        // The address of a banned name is not refused, and many others may use it.
        if !is_name_banned {
            context.registry.record_refusal(client, end.reason, listener);
        }
        let now = Instant::now().into_std();
        if let Some(broker) = broker {
            let is_cut =
                matches!(end.reason, CloseReason::EndpointClosed | CloseReason::EndpointError);
            context.pool.departures.lock().record_end(broker, is_cut, now);
        }
        if should_record {
            self.record_ended(end.reason, now);
        }
        let ending = should_record.then(|| CloseRecord {
            reason: end.reason,
            cause: end.cause.as_ref().map(|cause| Chain(cause.as_ref()).to_string().into()),
            at: now,
        });
        context.registry.leave(key, &mut self.charge, ending.map(|ending| (keys, ending)));
        context.tallies.closed[end.reason].add(1);
        self.log(&end, now);
    }
}
