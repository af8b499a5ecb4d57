//! The picker of one pool: own counts, the peers' records, one decision at a time.
//!
//! It is not thread safe and never blocks: `pool` holds it in a mutex for one pick. A pick
//! allocates only to grow buffers that it reuses, unless it has to place the waiting clients of
//! other members first (`placement::expect_claims`).

mod adoption;
mod choice;
mod news;

use super::claims::{ClaimedClients, DueClaim};
use super::least_connections::{Arrival, Choice, LeastConnections};
use super::ledger::EndpointTraffic;
use super::peers::{Activity, Peer, Peers};
use super::queue::{Ticket, Turn};
use super::rate::Rate;
use super::row::{Row, SILENT, SlotKey};
use super::table::RowTable;
use super::zone::OwnZone;
use super::{
    Affinity, Eligibility, Listing, PickReason, PickRefusal, PickRequest, PickerSettings,
    rendezvous,
};
use crate::endpoint::EndpointId;
use crate::event::{ClientKey, ConnectFailure};
use crate::health::served::CredentialsKey;
use crate::joining::budget::RetryBudget;
use crate::members::counts::ConnectionCounts;
use crate::members::peer::PeerCounts;
use choice::Strategy;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// Age in seconds at which the peers' activity is estimated again.
const OBSERVE_AFTER_S: f64 = 0.005;

/// Chooses endpoints for one pool.
#[derive(Debug)]
pub struct Picker {
    settings: PickerSettings,
    strategy: Strategy,
    epoch: Instant,
    table: RowTable,
    peers: Peers,
    activity: Activity,
    /// When `activity` was estimated. `None` after a change.
    observed_at: Option<f64>,
    least: LeastConnections,
    rate: Rate,
    answer_rate: Rate,
    /// For the retries after refusals.
    pub retry_budget: RetryBudget,
    /// When [`Picker::review_silence`] is due.
    review_at: f64,
    /// For [`Strategy::OwnZone`].
    zone: Option<OwnZone>,
    peak: rendezvous::Peak,
    /// See [`Picker::freeze`].
    is_frozen: bool,
    rng: fastrand::Rng,
}

/// A dispatch: counted on its endpoint until it fails or is released.
#[derive(Clone, Copy, Debug)]
pub struct Pick {
    /// Identifies the endpoint in later calls.
    pub key: SlotKey,
    /// Where to connect.
    pub endpoint: EndpointId,
    /// Why this endpoint.
    pub why: PickReason,
    /// The load when it was picked.
    pub context: PickContext,
    /// The client waits for capacity until [`Picker::serve`] returns its ticket. `None`: it may
    /// connect now and counts as pending.
    pub ticket: Option<Ticket>,
}

/// The load on the endpoints when one was picked, as far as this instance knew.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct PickContext {
    /// Connections of the whole tier on the picked endpoint, before this one.
    pub there: u32,
    /// Mean connections of the tier per endpoint.
    pub mean: f32,
}

impl Picker {
    /// A picker without endpoints. `now` is the origin of its clock; `seed` feeds the random
    /// policies.
    pub fn new(settings: PickerSettings, seed: u64, now: Instant) -> Self {
        let mut picker = Self {
            epoch: now,
            table: RowTable::new(&settings),
            strategy: Strategy::of(&settings),
            zone: None,
            settings,
            peers: Peers::default(),
            activity: Activity::default(),
            observed_at: None,
            least: LeastConnections::new(),
            rate: Rate::default(),
            answer_rate: Rate::default(),
            retry_budget: RetryBudget::default(),
            review_at: f64::INFINITY,
            peak: rendezvous::Peak::default(),
            is_frozen: false,
            rng: fastrand::Rng::with_seed(seed),
        };
        picker.configure_zone();
        picker
    }

    /// Applies new settings. The endpoints' own limits follow with the next
    /// [`Picker::set_endpoints`].
    pub fn configure(&mut self, settings: PickerSettings) {
        self.table.configure(&settings);
        self.strategy = Strategy::of(&settings);
        self.settings = settings;
        self.configure_zone();
    }

    fn configure_zone(&mut self) {
        self.observed_at = None;
        let zone = self.settings.zone.as_ref().filter(|_| self.strategy == Strategy::OwnZone);
        self.least.set_zone_bound(zone.map(|zone| 1.0 + zone.above));
        self.zone = zone.map(|zone| OwnZone::new(zone.above));
    }

    /// Applies discovery's answer with the verdicts. Missing endpoints take no new connections and
    /// are counted until their last one ends.
    pub fn set_endpoints(&mut self, listings: &[Listing]) {
        if self.table.list(listings, &self.settings) {
            self.peers.arrange(self.table.listed_mut());
        }
        self.least.invalidate();
        self.review_drift();
    }

    /// Applies the last records of all live peers. `own_id` is this member's id, which determines
    /// its rank. Call [`Picker::serve_claims`] after it.
    pub fn set_peers(&mut self, own_id: &str, records: Vec<PeerCounts>) {
        self.record_peak();
        let zone = self.settings.zone.as_ref();
        let peers = records.into_iter().map(|record| Peer {
            is_near: zone.is_some_and(|zone| zone.has(record.address)),
            taken_at: self.seconds(record.taken_at),
            record,
            dispatched_at: f64::NEG_INFINITY,
            by_row: Vec::new(),
            has_all_rows: false,
        });
        self.peers.set(own_id, peers.collect(), self.table.listed_mut());
        self.table.share_between(self.peers.members());
        self.least.invalidate();
        self.observed_at = None;
        self.review_drift();
    }

    /// Chooses an endpoint now and counts the connection there. Capacity for another unanswered
    /// CONNECT does not affect the choice: see [`Pick::ticket`].
    ///
    /// # Errors
    /// The [`PickRefusal`] that ends soonest.
    pub fn pick(&mut self, now: Instant, request: &PickRequest<'_>) -> Result<Pick, PickRefusal> {
        let now = self.seconds(now);
        self.least.arrive(&mut self.table, &self.peers, now);
        self.pick_for(Arrival::Urgent, now, request)?.ok_or(PickRefusal::NoEndpoint)
    }

    /// Chooses like [`Picker::pick`], for a client that may wait for the peers' news. `None`: it
    /// waits, and [`Picker::serve_claims`] returns its result within
    /// [`CLAIM_WAIT`](crate::members::timing::CLAIM_WAIT). A client that an endpoint has failed
    /// does not wait.
    ///
    /// # Errors
    /// The [`PickRefusal`] that ends soonest.
    pub fn pick_or_claim(
        &mut self,
        now: Instant,
        request: &PickRequest<'_>,
    ) -> Result<Option<Pick>, PickRefusal> {
        let now = self.seconds(now);
        self.least.arrive(&mut self.table, &self.peers, now);
        let client = if request.excluded.is_empty() { Arrival::New } else { Arrival::Urgent };
        self.pick_for(client, now, request)
    }

    /// Chooses for the clients whose claim is answered or over, and appends the results in the
    /// order of their arrival. Call it after [`Picker::set_peers`], and when a client has
    /// waited its time. It may make a new claim.
    pub fn serve_claims(&mut self, now: Instant, served: &mut Vec<Result<Pick, PickRefusal>>) {
        let now = self.seconds(now);
        // Only least connections makes claims, and it needs no address or key of a client. If a
        // reload has just switched to a hash, these few clients all get the same one.
        let source = Ipv4Addr::UNSPECIFIED.into();
        let request =
            PickRequest { excluded: &[], source, route_key: None, allows_last_resort: false };
        while let Some(claim) = self.least.claims.take_due(&self.peers, now) {
            for clients in (1..=claim.clients).rev() {
                let picked =
                    self.pick_for(Arrival::Claimed(DueClaim { clients, ..claim }), now, &request);
                served.push(picked.and_then(|picked| picked.ok_or(PickRefusal::NoEndpoint)));
            }
        }
        self.least.claims.retry_after_stall(&self.peers, now);
    }

    /// The clients that have waited for a claim so far.
    pub const fn claimed_clients(&self) -> ClaimedClients {
        self.least.claims.served
    }

    fn pick_for(
        &mut self,
        client: Arrival,
        now: f64,
        request: &PickRequest<'_>,
    ) -> Result<Option<Pick>, PickRefusal> {
        self.observe(now);
        self.peak.turn(now);
        let chosen = self
            .table
            .survey(request.excluded, request.allows_last_resort)
            .and_then(|survey| self.choose(client, now, request, survey));
        self.table.readmit(request.excluded);
        let (choice, why) = chosen?;
        let Some(index) = choice.row() else {
            return Ok(None);
        };
        match choice {
            Choice::Row(_) => self.table.take_turn(index),
            Choice::Early(_) => self.table.take_turn_early(index),
            Choice::OutOfTurn(_) | Choice::Wait => {}
        }
        self.rate.add(1.0, now);
        self.table.drift.record_rate(self.rate.at(now));
        if request.excluded.is_empty() {
            self.retry_budget.record_first_attempt();
        }
        self.record_peak();
        let context = self.context(index);
        let is_silent = self.table.listed()[index].is_silent();
        let (row, ticket) = self.table.dispatch(index, now);
        let (key, endpoint) = (row.key, row.id);
        let why = match row.eligibility {
            Eligibility::Trial => PickReason::HalfOpen,
            _ if is_silent => PickReason::LastResort,
            Eligibility::Unproven => PickReason::Unproven,
            Eligibility::LastResort => PickReason::LastResort,
            Eligibility::Open | Eligibility::Degraded(_) | Eligibility::Closed => why,
        };
        self.table.earn();
        Ok(Some(Pick { key, endpoint, why, context, ticket }))
    }

    /// Estimates the peers' activity.
    fn observe(&mut self, now: f64) {
        if self.observed_at.is_some_and(|at| self.peers.is_empty() || now - at <= OBSERVE_AFTER_S) {
            return;
        }
        self.observed_at = Some(now);
        self.activity = self.peers.activity(now, |_| true);
        if let Some(zone) = &mut self.zone {
            zone.observe(now, &self.peers);
        }
    }

    /// Clients that wait for capacity at their endpoint.
    pub const fn queued(&self) -> u32 {
        self.table.queued()
    }

    /// Appends clients whose turn has come to `ready`. Call it when capacity may be free, and every
    /// few milliseconds while clients wait.
    pub fn serve(&mut self, now: Instant, ready: &mut Vec<(Ticket, Turn)>) {
        let now = self.seconds(now);
        self.table.serve(now, ready);
    }

    /// Removes a waiting client that gives up or has to choose again. True if it was the last one
    /// of a vanished endpoint.
    pub fn leave(&mut self, key: SlotKey, ticket: Ticket) -> bool {
        self.table.leave(key, ticket)
    }

    /// Whether the endpoint has answered a client since then, if only with a refusal. One that is
    /// no longer known counts as answering.
    pub fn has_answered_since(&self, id: EndpointId, since: Instant) -> bool {
        self.table
            .key_of(id)
            .is_none_or(|key| self.table.row(key).backlog.answered_at >= self.seconds(since))
    }

    /// A CONNECT from `sent_at` has no answer yet. Call it once, whether its client waits or has
    /// left. Returns whether [`Picker::review_silence`] is due sooner than it has said.
    pub fn record_unanswered(&mut self, key: SlotKey, sent_at: Instant) -> bool {
        let sent_s = self.seconds(sent_at);
        let backlog = &mut self.table.row_mut(key).backlog;
        if backlog.answered_at >= sent_s {
            return false;
        }
        backlog.silence.record_unanswered(sent_s);
        let before = self.review_at;
        self.review_at = before.min(backlog.silence.next_halving());
        let unanswered_at = &mut self.table.ledger_mut(key).unanswered_at;
        *unanswered_at = Some(sent_at).max(*unanswered_at);
        self.review_at < before
    }

    /// The endpoint has answered a CONNECT that its client had left.
    pub fn record_late_answer(&mut self, id: EndpointId, now: Instant) {
        if let Some(key) = self.table.key_of(id) {
            self.table.record_answer(key, self.seconds(now));
        }
    }

    /// Reduces the parts of the new clients that silent endpoints get, as their CONNECTs become
    /// overdue. Returns when to call it again.
    pub fn review_silence(&mut self, now: Instant) -> Option<Instant> {
        self.review_at = self.table.review_silence(self.seconds(now));
        // A little later, so that rounding cannot make the call come too early.
        let after = Duration::try_from_secs_f64(self.review_at).ok()? + Duration::from_micros(1);
        Some(self.epoch + after)
    }

    /// Counts a failure for [`EndpointTraffic::failures_total`].
    pub fn count_failure(&mut self, id: EndpointId, failure: ConnectFailure) {
        if let Some(key) = self.table.key_of(id) {
            self.table.ledger_mut(key).failures_total[failure.index()] += 1;
        }
    }

    /// Records a login that has ended without a session, in whatever way. It is ignored with
    /// affinity or `source_hash`, where a failing broker attracts no further clients.
    pub fn record_failed_login(
        &mut self,
        key: SlotKey,
        credentials: Option<CredentialsKey>,
        client: ClientKey,
    ) {
        if self.settings.affinity == Affinity::None && !self.settings.policy.is_sticky() {
            self.table.record_failed_login(key, credentials, client);
        }
    }

    /// The endpoint has accepted a login.
    pub fn record_session(
        &mut self,
        key: SlotKey,
        credentials: Option<CredentialsKey>,
        now: Instant,
    ) {
        self.table.record_session(key, credentials, now);
    }

    /// The endpoint has refused a client promptly.
    pub fn mark_refusal(&mut self, key: SlotKey) {
        self.table.ledger_mut(key).has_refused = true;
    }

    /// Adds the endpoints that the one retry of a refused client passes over: silent ones that have
    /// had their part, and those that have refused their last client. Full brokers are the
    /// emptiest, and two of them would get both attempts of every client.
    ///
    /// When all have refused, that is forgotten. The retries then go round, and find the one broker
    /// that has only refused a bad client.
    pub fn aim_retry(&mut self, excluded: &mut Vec<EndpointId>) {
        let rows = self.table.listed();
        let spent = rows.iter().filter(|row| row.is_silent() && row.precedence >= SILENT);
        excluded.extend(spent.map(|row| row.id));
        let is_good =
            |row: &&Row| row.evaluate(excluded).is_ok_and(|precedence| precedence < SILENT);
        let good: Vec<_> = rows.iter().filter(is_good).map(|row| row.key).collect();
        if good.iter().all(|key| self.table.ledger(*key).has_refused) {
            for key in good {
                self.table.ledger_mut(key).has_refused = false;
            }
        } else {
            let refusing = good.into_iter().filter(|key| self.table.ledger(*key).has_refused);
            excluded.extend(refusing.map(|key| self.table.row(key).id));
        }
    }

    /// Whether another endpoint than that of `key` and the `excluded` ones can be picked, if only
    /// as a last resort. One that has left its own clients unanswered for `stalled_after` does
    /// not count: when a whole cluster stalls, a second node gains nothing.
    pub fn has_alternative(
        &self,
        key: SlotKey,
        excluded: &[EndpointId],
        stalled_after: Duration,
        now: Instant,
    ) -> bool {
        let now = self.seconds(now);
        let mut others = self.table.listed().iter().filter(|row| row.key != key);
        others.any(|row| {
            row.evaluate(excluded).is_ok()
                && !row.is_silent()
                && row.backlog.stalled_for(now) < stalled_after.as_secs_f64()
        })
    }

    fn record_peak(&mut self) {
        self.peak.record(super::float(self.table.own_sum()) + self.peers.sum());
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "counts of connections"
    )]
    fn context(&self, index: usize) -> PickContext {
        let rows = self.table.listed();
        let sum = super::float(self.table.own_sum()) + self.peers.sum();
        PickContext { there: rows[index].total() as u32, mean: (sum / rows.len() as f64) as f32 }
    }

    /// The broker accepted the client. Returns the endpoint's eligibility, from which the caller
    /// sees whether a trial is passed.
    pub fn established(&mut self, key: SlotKey, now: Instant) -> Eligibility {
        self.table.ledger_mut(key).last_success = Some(now);
        let now = self.seconds(now);
        self.table.succeeded(key, now)
    }

    /// Records the latency of the client that is established next.
    pub fn record_latency(&mut self, key: SlotKey, latency: Duration, now: Instant) {
        self.table.ledger_mut(key).answer_times.record(latency);
        self.answer_rate.add(1.0, self.seconds(now));
    }

    /// Clients that wait for their logins, at endpoints that have a long queue for `pending_max`.
    pub fn awaiting_logins(&self, now: Instant) -> u32 {
        self.table.awaiting_logins(self.seconds(now))
    }

    /// Clients that the endpoints answer each second.
    pub fn answer_rate(&self, now: Instant) -> u64 {
        super::whole(self.answer_rate.at(self.seconds(now)).round())
    }

    /// Whether at least one endpoint has few waiting clients. In a storm all have many, and how
    /// fast one answers is chance.
    pub fn is_calm(&self) -> bool {
        self.table.listed().iter().any(Row::is_calm)
    }

    /// A pending connection failed. True if it was the last one of a vanished endpoint.
    pub fn failed(&mut self, key: SlotKey, failure: ConnectFailure, now: Instant) -> bool {
        if failure != ConnectFailure::Local {
            self.table.record_failure(key);
        }
        self.table.ledger_mut(key).failures_total[failure.index()] += 1;
        self.suspected(key, failure, now)
    }

    /// An attempt failed in a way that the client may have caused: it is neither counted until
    /// [`Picker::count_failure`], nor held against the endpoint until [`Picker::blame`].
    /// Returns the same as [`Picker::failed`].
    pub fn suspected(&mut self, key: SlotKey, failure: ConnectFailure, now: Instant) -> bool {
        self.table.ledger_mut(key).failed_at = Some(now);
        if failure != ConnectFailure::Local && !failure.is_slowness() {
            let now = self.seconds(now);
            self.table.record_answer(key, now);
        }
        self.table.release(key, true)
    }

    /// Counts a suspected failure against its endpoint, because another endpoint has accepted the
    /// same client. Returns `false`, and counts nothing, if the endpoint has answered a client
    /// since `failed_at`. When a common outage ends, all refusals of its last moment would
    /// otherwise eject their brokers.
    pub fn blame(&mut self, id: EndpointId, failed_at: Instant) -> bool {
        let is_current = |key: &SlotKey| self.table.ledger(*key).last_success <= Some(failed_at);
        let key = self.table.key_of(id).filter(is_current);
        key.inspect(|key| self.table.record_failure(*key)).is_some()
    }

    /// A connection ended, or was given up while `pending`. True if it was the last one of a
    /// vanished endpoint.
    pub fn release(&mut self, key: SlotKey, pending: bool) -> bool {
        self.record_peak();
        (pending || !self.is_frozen) && self.table.release(key, pending)
    }

    /// The endpoint that a live connection is counted on.
    pub fn endpoint(&self, key: SlotKey) -> EndpointId {
        self.table.row(key).id
    }

    /// Counts an ejection for [`EndpointTraffic::ejections_total`].
    pub fn count_ejection(&mut self, id: EndpointId) {
        if let Some(key) = self.table.key_of(id) {
            self.table.ledger_mut(key).ejections_total += 1;
        }
    }

    /// Appends the counts per endpoint: listed ones sorted by id, then vanished ones.
    pub fn traffic(&self, into: &mut Vec<EndpointTraffic>) {
        self.table.traffic(into);
    }

    /// Own connections that an endpoint has accepted.
    pub fn established_at(&self, id: EndpointId) -> u32 {
        let row = self.table.key_of(id).map(|key| self.table.row(key));
        row.map_or(0, |row| row.own.saturating_sub(row.backlog.clients()))
    }

    /// Own connections per endpoint.
    pub fn counts(&self) -> ConnectionCounts {
        self.table.counts()
    }

    /// The record of each live peer, including endpoints that are not listed here.
    pub fn peers(&self) -> impl Iterator<Item = &PeerCounts> {
        self.peers.records()
    }

    /// Own dispatches per second.
    pub fn rate(&self, now: Instant) -> f64 {
        self.rate.at(self.seconds(now))
    }

    /// Asserts what must hold between two calls, in debug builds.
    pub fn check_invariants(&self) {
        self.table.check_invariants();
    }

    /// Seconds on the picker's clock. Only old records are older than the picker, and therefore
    /// negative.
    fn seconds(&self, at: Instant) -> f64 {
        match at.checked_duration_since(self.epoch) {
            Some(after) => after.as_secs_f64(),
            None => -self.epoch.duration_since(at).as_secs_f64(),
        }
    }
}
