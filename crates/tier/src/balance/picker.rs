//! The picker of one pool: own counts, the peers' records, one decision at a time.
//!
//! It is not thread safe and never blocks: `pool` holds it in a mutex for one pick, which allocates only to grow buffers that it reuses.

use super::echo::{Echo, EchoPeer};
use super::history::DispatchHistory;
use super::join_cap::JoinCap;
use super::queue::{Ticket, Turn};
use super::rate::Rate;
use super::row::{Row, SlotKey};
use super::table::{EndpointTraffic, RowTable, Survey};
use super::zone::OwnZone;
use super::{
    Affinity, Eligibility, Listing, PickReason, PickRefusal, PickRequest, PickerSettings, Policy,
    random_two, rendezvous, round_robin,
};
use crate::endpoint::EndpointId;
use crate::event::ConnectFailure;
use crate::members::counts::ConnectionCounts;
use crate::members::peer::PeerCounts;
use std::time::{Duration, Instant};

/// Chooses endpoints for one pool.
#[derive(Debug)]
pub struct Picker {
    settings: PickerSettings,
    strategy: Strategy,
    epoch: Instant,
    table: RowTable,
    echo: Echo,
    history: DispatchHistory,
    rate: Rate,
    join_cap: JoinCap,
    /// For [`Strategy::OwnZone`], whose caps replace `join_cap`.
    zone: Option<OwnZone>,
    peak: rendezvous::Peak,
    rng: fastrand::Rng,
}

/// What decides when affinity does not. One value, so that a pick without zones does not check for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Strategy {
    LeastConnections,
    RoundRobin,
    RandomTwo,
    SourceHash,
    OwnZone,
}

impl Strategy {
    const fn of(settings: &PickerSettings) -> Self {
        match (settings.policy, settings.affinity, &settings.zone) {
            (Policy::LeastConnections, Affinity::None, Some(_)) => Self::OwnZone,
            (Policy::LeastConnections, ..) => Self::LeastConnections,
            (Policy::RoundRobin, ..) => Self::RoundRobin,
            (Policy::RandomTwo, ..) => Self::RandomTwo,
            (Policy::SourceHash, ..) => Self::SourceHash,
        }
    }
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
    /// The client waits for capacity until [`Picker::serve`] returns its ticket. `None`: it may connect now and counts as pending.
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
    /// A client waits at least this long for a CONNACK before [`Picker::release_stranded`] is tried.
    pub const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

    /// A picker without endpoints. `now` is the origin of its clock; `seed` feeds the random policies.
    pub fn new(settings: PickerSettings, seed: u64, now: Instant) -> Self {
        let mut picker = Self {
            epoch: now,
            table: RowTable::new(&settings),
            strategy: Strategy::of(&settings),
            join_cap: JoinCap::new(0.0),
            zone: None,
            settings,
            echo: Echo::default(),
            history: DispatchHistory::default(),
            rate: Rate::default(),
            peak: rendezvous::Peak::default(),
            rng: fastrand::Rng::with_seed(seed),
        };
        picker.configure_caps();
        picker
    }

    /// Applies new settings. The endpoints' own limits follow with the next [`Picker::set_endpoints`].
    pub fn configure(&mut self, settings: PickerSettings) {
        let strategy = Strategy::of(&settings);
        let has_other_caps = settings.join_rate != self.settings.join_rate
            || settings.zone != self.settings.zone
            || strategy != self.strategy;
        self.table.configure(&settings);
        (self.settings, self.strategy) = (settings, strategy);
        if has_other_caps {
            self.configure_caps();
        }
    }

    fn configure_caps(&mut self) {
        let join_rate = self.settings.join_rate;
        let zone = self.settings.zone.as_ref().filter(|_| self.strategy == Strategy::OwnZone);
        self.zone = zone.map(|zone| OwnZone::new(zone.above, join_rate));
        let join_rate = if self.zone.is_some() { 0 } else { join_rate };
        self.join_cap.configure(join_rate, self.table.listed_mut());
        if let Some(zone) = &self.zone {
            self.table.listed_mut().iter_mut().for_each(|row| zone.fill(row));
        }
    }

    /// Applies discovery's answer with the verdicts. Missing endpoints take no new connections and are counted until their last one ends.
    pub fn set_endpoints(&mut self, listings: &[Listing]) {
        let Some(origins) = self.table.list(listings, &self.settings) else {
            return;
        };
        self.history.remap(&origins);
        for (row, origin) in self.table.listed_mut().iter_mut().zip(origins) {
            if origin.is_none() {
                self.join_cap.fill(row);
                if let Some(zone) = &self.zone {
                    zone.fill(row);
                }
                row.turn = 0.0;
            }
        }
        self.echo.sum(self.table.listed_mut());
    }

    /// Applies the last records of all live peers. `own_id` is this member's id, which determines its rank.
    pub fn set_peers(&mut self, own_id: &str, peers: Vec<PeerCounts>) {
        self.record_peak();
        let zone = self.settings.zone.as_ref();
        let peers = peers.into_iter().map(|peer| EchoPeer {
            is_near: zone.is_some_and(|zone| zone.has(peer.address)),
            taken_at: self.seconds(peer.taken_at),
            id: peer.id,
            rate: peer.rate,
            counts: peer.counts,
            is_indirect: peer.is_indirect,
            is_unresponsive: peer.is_unresponsive,
        });
        self.echo.set_peers(own_id, peers.collect(), self.table.listed_mut());
        self.table.share_between(self.echo.members());
    }

    /// Chooses an endpoint and counts the connection there. Capacity for another unanswered CONNECT does not affect the choice: see
    /// [`Pick::ticket`].
    ///
    /// # Errors
    /// The [`PickRefusal`] that ends soonest.
    pub fn pick(&mut self, now: Instant, request: &PickRequest<'_>) -> Result<Pick, PickRefusal> {
        let now = self.seconds(now);
        if self.echo.rebuild_if_due(now, &mut self.table, &self.history, &self.rate) {
            let members = self.echo.members();
            self.join_cap.share_by_rate(self.rate.at(now), self.echo.rates, members);
        }
        self.join_cap.refill(now, self.table.listed_mut());
        self.peak.turn(now);
        let chosen = self
            .table
            .survey(request.excluded, request.allows_last_resort)
            .map(|survey| self.choose(request, survey));
        self.table.readmit(request.excluded);
        let (index, why) = chosen?.ok_or(PickRefusal::NoEndpoint)?;
        self.rate.count(now);
        self.history.record(now, index);
        self.record_peak();
        let context = self.context(index);
        let (row, ticket) = self.table.dispatch(index, now);
        let (key, endpoint) = (row.key, row.id);
        let why = match row.eligibility {
            Eligibility::Unproven => PickReason::Unproven,
            Eligibility::Trial => PickReason::HalfOpen,
            Eligibility::LastResort => PickReason::LastResort,
            Eligibility::Open | Eligibility::Degraded(_) | Eligibility::Closed => why,
        };
        self.table.earn();
        Ok(Pick { key, endpoint, why, context, ticket })
    }

    /// Clients that wait for capacity at their endpoint.
    pub const fn queued(&self) -> u32 {
        self.table.queued()
    }

    /// Appends clients whose turn has come to `ready`. Call it when capacity may be free, and every few milliseconds while clients wait.
    pub fn serve(&mut self, now: Instant, ready: &mut Vec<(Ticket, Turn)>) {
        let now = self.seconds(now);
        self.join_cap.refill(now, self.table.listed_mut());
        self.refill_by_zone();
        self.table.serve(now, ready);
    }

    /// Removes a waiting client that gives up or has to choose again. True if it was the last one of a vanished endpoint.
    pub fn leave(&mut self, key: SlotKey, ticket: Ticket) -> bool {
        self.table.leave(key, ticket)
    }

    /// Removes a client that has waited for at least [`Picker::BUSY_TIMEOUT`], if its endpoint answers no client while others do. Try
    /// another endpoint; this one is not blamed yet. Returns whether it was the last one of a vanished endpoint; `None`: it keeps waiting.
    pub fn release_stranded(&mut self, key: SlotKey, now: Instant) -> Option<bool> {
        let now = self.seconds(now);
        let released = self.table.release_stranded(key, now)?;
        self.count_overdue(key);
        Some(released)
    }

    /// Counts a CONNECT that the endpoint has not answered in time.
    pub fn count_overdue(&mut self, key: SlotKey) {
        self.table.ledger_mut(key).failures_total[ConnectFailure::ConnackTimeout.index()] += 1;
    }

    /// Whether another endpoint than that of `key` and the `excluded` ones can be picked, if only as a last resort. One that has left its
    /// own clients unanswered for half of `connack_timeout` does not count: when a whole cluster stalls, a CONNECT at a second node gains
    /// nothing, and is a takeover.
    pub fn has_alternative(&self, key: SlotKey, excluded: &[EndpointId], now: Instant) -> bool {
        let (now, span) = (self.seconds(now), self.settings.connack_timeout.as_secs_f64() / 2.0);
        let mut others = self.table.listed().iter().filter(|row| row.key != key);
        others.any(|row| row.evaluate(excluded).is_ok() && !row.is_stalled(now, span))
    }

    fn record_peak(&mut self) {
        self.peak.record(super::float(self.table.own_sum()) + self.echo.peers_sum);
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "counts of connections"
    )]
    fn context(&self, index: usize) -> PickContext {
        let rows = self.table.listed();
        let sum = super::float(self.table.own_sum()) + self.echo.peers_sum;
        PickContext { there: rows[index].total() as u32, mean: (sum / rows.len() as f64) as f32 }
    }

    fn choose(&mut self, request: &PickRequest<'_>, survey: Survey) -> Option<(usize, PickReason)> {
        let precedence = survey.precedence;
        if survey.eligible == 1 {
            JoinCap::cancel_debt(self.table.listed_mut(), precedence);
            let index = self.table.listed().iter().position(|row| row.belongs(precedence));
            return index.map(|index| (index, PickReason::OnlyOne));
        }
        let chosen = self.choose_within_cap(request, precedence);
        let is_paid = |(index, _): &(usize, _)| self.table.listed()[*index].tokens >= 1.0;
        if chosen.as_ref().is_some_and(is_paid) {
            return chosen;
        }
        let is_beyond = JoinCap::cancel_debt(self.table.listed_mut(), precedence);
        let (index, why) = match chosen {
            Some(chosen) => chosen,
            None => self.choose_within_cap(request, precedence)?,
        };
        let why = if is_beyond { PickReason::JoinCapped } else { why };
        Some((index, why))
    }

    fn choose_within_cap(
        &mut self,
        request: &PickRequest<'_>,
        precedence: u32,
    ) -> Option<(usize, PickReason)> {
        if let Some(key) = self.affinity_key(request) {
            let unseen = self.echo.unseen;
            let sticky = rendezvous::choose_bounded(
                self.table.listed(),
                precedence,
                key,
                unseen,
                &self.peak,
            );
            if let Some(index) = sticky {
                return Some((index, PickReason::Affinity));
            }
            let index = self.echo.choose(&self.table, precedence)?;
            return Some((index, PickReason::LeastConnections));
        }
        let (index, why) = match self.strategy {
            Strategy::LeastConnections => {
                (self.echo.choose(&self.table, precedence), PickReason::LeastConnections)
            }
            Strategy::OwnZone => self.choose_by_zone(precedence),
            Strategy::RoundRobin => {
                (round_robin::choose(self.table.listed_mut(), precedence), PickReason::RoundRobin)
            }
            Strategy::RandomTwo => (
                random_two::choose(self.table.listed(), precedence, &mut self.rng),
                PickReason::RandomTwo,
            ),
            Strategy::SourceHash => {
                let key = rendezvous::hash_source(request.source);
                (
                    rendezvous::choose(self.table.listed(), precedence, key, |_| true),
                    PickReason::Hash,
                )
            }
        };
        index.map(|index| (index, why))
    }

    #[inline(never)]
    fn choose_by_zone(&mut self, precedence: u32) -> (Option<usize>, PickReason) {
        self.refill_by_zone();
        let near =
            self.zone.as_ref().and_then(|zone| zone.choose(&self.echo, &self.table, precedence));
        if near.is_some() {
            return (near, PickReason::OwnZone);
        }
        OwnZone::cancel_far_debt(self.table.listed_mut(), precedence);
        (self.echo.choose(&self.table, precedence), PickReason::LeastConnections)
    }

    fn refill_by_zone(&mut self) {
        if let Some(zone) = &mut self.zone {
            let now = self.join_cap.refilled_at;
            zone.refill(now, self.rate.at(now), &self.echo, self.table.listed_mut());
        }
    }

    fn affinity_key(&self, request: &PickRequest<'_>) -> Option<u64> {
        match self.settings.affinity {
            Affinity::None => None,
            Affinity::Source => Some(rendezvous::hash_source(request.source)),
            Affinity::ClientId | Affinity::Username => {
                request.route_key.filter(|key| !key.is_empty()).map(rendezvous::hash_key)
            }
        }
    }

    /// Counts a connection that another process established to a known endpoint: neither a dispatch nor a success.
    pub fn adopt(&mut self, id: EndpointId) -> Option<SlotKey> {
        self.table.adopt(id)
    }

    /// The broker accepted the client. Returns the endpoint's eligibility, from which the caller sees whether a trial is passed.
    pub fn established(&mut self, key: SlotKey, now: Instant) -> Eligibility {
        self.table.ledger_mut(key).last_success = Some(now);
        let now = self.seconds(now);
        self.table.succeeded(key, now)
    }

    /// Records the latency of the client that is established next.
    pub fn record_latency(&mut self, key: SlotKey, latency: Duration) {
        self.table.row_mut(key).record_latency(latency.as_secs_f64());
        self.table.ledger_mut(key).answer_times.record(latency);
    }

    /// Whether at least one endpoint has few waiting clients. In a storm all have many, and how fast one answers is chance.
    pub fn is_calm(&self) -> bool {
        self.table.listed().iter().any(Row::is_calm)
    }

    /// When the endpoint of a live connection last accepted a client.
    pub fn last_success(&mut self, key: SlotKey) -> Option<Instant> {
        self.table.ledger_mut(key).last_success
    }

    /// A pending connection failed. True if it was the last one of a vanished endpoint.
    pub fn failed(&mut self, key: SlotKey, failure: ConnectFailure) -> bool {
        self.table.ledger_mut(key).failures_total[failure.index()] += 1;
        if failure != ConnectFailure::Local {
            self.table.record_failure(key);
        }
        self.table.release(key, true)
    }

    /// An attempt failed in a way that the client may have caused: it is counted, but not held against the endpoint until
    /// [`Picker::blame`]. Returns the same as [`Picker::failed`].
    pub fn suspected(&mut self, key: SlotKey, failure: ConnectFailure) -> bool {
        self.table.ledger_mut(key).failures_total[failure.index()] += 1;
        self.table.release(key, true)
    }

    /// Another endpoint accepted the same client, so the suspected one was at fault.
    pub fn blame(&mut self, id: EndpointId) {
        if let Some(key) = self.table.key_of(id) {
            self.table.record_failure(key);
        }
    }

    /// A connection ended, or was given up while `pending`. True if it was the last one of a vanished endpoint.
    pub fn release(&mut self, key: SlotKey, pending: bool) -> bool {
        self.record_peak();
        self.table.release(key, pending)
    }

    /// The endpoint that a live connection is counted on.
    pub fn endpoint(&self, key: SlotKey) -> EndpointId {
        self.table.row(key).id
    }

    /// Whether the endpoint of a live connection is on trial after an ejection.
    pub fn is_on_trial(&self, key: SlotKey) -> bool {
        self.table.row(key).eligibility == Eligibility::Trial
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

    /// Own connections per endpoint, for the record sent to peers.
    pub fn counts(&self) -> ConnectionCounts {
        self.table.all().iter().map(|row| (row.id, row.own)).collect()
    }

    /// The counts of each live peer, including endpoints that are not listed here.
    pub fn peers_counts(&self) -> Vec<ConnectionCounts> {
        self.echo.counts().cloned().collect()
    }

    /// Own dispatches per second.
    pub fn rate(&self, now: Instant) -> f64 {
        self.rate.at(self.seconds(now))
    }

    /// Asserts what must hold between two calls, in debug builds.
    pub fn check_invariants(&self) {
        self.table.check_invariants();
    }

    /// Seconds on the picker's clock. Only old records are older than the picker, and therefore negative.
    fn seconds(&self, at: Instant) -> f64 {
        match at.checked_duration_since(self.epoch) {
            Some(after) => after.as_secs_f64(),
            None => -self.epoch.duration_since(at).as_secs_f64(),
        }
    }
}
