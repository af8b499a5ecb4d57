//! Which policy chooses for a client: affinity first, then the zone or the configured policy.

use super::Picker;
use crate::balance::claims::{DueClaim, Entitlement};
use crate::balance::least_connections::{Arrival, Candidates, Choice};
use crate::balance::row::{Row, SlotKey};
use crate::balance::table::Survey;
use crate::balance::{
    Affinity, PickReason, PickRefusal, PickRequest, PickerSettings, Policy, random_two, rendezvous,
    round_robin,
};
use crate::health::unserved::FAILURE_COUNTS_FOR;
use crate::joining::failover::{Destination, Unreachable, prevents_fallback};
use std::ops::Range;
use std::time::{Duration, Instant};

/// What decides when affinity does not. One value, so that a pick without zones does not check for
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    LeastConnections,
    RoundRobin,
    RandomTwo,
    SourceHash,
    OwnZone,
}

impl Strategy {
    pub(super) const fn of(settings: &PickerSettings) -> Self {
        match (settings.policy, settings.affinity, &settings.zone) {
            (Policy::LeastConnections, Affinity::None, Some(_)) => Self::OwnZone,
            (Policy::LeastConnections, ..) => Self::LeastConnections,
            (Policy::RoundRobin, ..) => Self::RoundRobin,
            (Policy::RandomTwo, ..) => Self::RandomTwo,
            (Policy::SourceHash, ..) => Self::SourceHash,
        }
    }
}

impl Picker {
    pub(super) fn choose(
        &mut self,
        client: Arrival,
        now: f64,
        request: &PickRequest<'_>,
        survey: Survey,
    ) -> Result<(Choice, PickReason), PickRefusal> {
        if let Some((key, why)) = self.strict_key(request) {
            return Ok((Choice::Row(self.choose_sticky(key, request, survey)?), why));
        }
        self.choose_freely(client, now, request, survey).ok_or(PickRefusal::NoEndpoint)
    }

    /// The broker of the key among those that are up, or else among the last resorts.
    #[inline(never)]
    fn choose_sticky(
        &self,
        key: u64,
        request: &PickRequest<'_>,
        survey: Survey,
    ) -> Result<usize, PickRefusal> {
        let rows = self.table.listed();
        let allowed = rows.iter().filter(|row| !request.excluded.contains(&row.id));
        let best = allowed.filter_map(|row| row.priority_if_up).min();
        let index = rendezvous::choose(rows, key, |row| match best {
            Some(_) => row.priority_if_up == best && !request.excluded.contains(&row.id),
            None => row.belongs(survey.precedence),
        });
        let index = index.ok_or(PickRefusal::NoEndpoint)?;
        rows[index].evaluate(&[]).map(|_| index)
    }

    /// Chooses for a client that strict affinity does not bind to a broker. `None`: no endpoint has
    /// the surveyed precedence.
    fn choose_freely(
        &mut self,
        client: Arrival,
        now: f64,
        request: &PickRequest<'_>,
        survey: Survey,
    ) -> Option<(Choice, PickReason)> {
        let survey = if self.table.has_parts() { self.survey_before_backups(now)? } else { survey };
        let precedence = survey.precedence;
        if survey.eligible == 1 {
            let index = self.table.listed().iter().position(|row| row.belongs(precedence))?;
            return Some((Choice::Row(index), PickReason::OnlyOne));
        }
        self.choose_by_policy(client, now, request, precedence)
    }

    /// Surveys the endpoints again, without the guesses that must move nobody to a backup. While
    /// the main endpoints may only be stalling, the result is the same as if there were no backups.
    #[inline(never)]
    fn survey_before_backups(&self, now: f64) -> Option<Survey> {
        let rows = self.table.listed().iter();
        let best = rows.clone().map(|row| row.rank(now)).min()?;
        let precedence =
            rows.clone().filter(|row| row.rank(now) == best).map(|row| row.precedence).min()?;
        Some(Survey {
            precedence,
            eligible: rows.map(|row| u32::from(row.belongs(precedence))).sum(),
        })
    }

    /// Where the client would go if it left the broker that has `failed` it.
    pub fn destination_from(&self, failed: SlotKey, request: &PickRequest<'_>) -> Destination {
        let own = self.table.row(failed);
        let is_sticky = own.priority_if_up.is_some() && self.strict_key(request).is_some();
        let others = self.table.listed().iter().filter(|row| {
            row.key != failed && row.eligibility.is_good() && row.evaluate(request.excluded).is_ok()
        });
        Destination::of(is_sticky, own.priority(), others.map(Row::priority).min())
    }

    /// Whether a broker has room and [prevents the fallback](prevents_fallback), which would begin
    /// `after` this time.
    pub fn has_working_broker(&self, after: Duration, now: Instant) -> bool {
        let rows = self.table.listed();
        let served_at = rows.iter().filter_map(|row| self.table.ledger(row.key).last_success).max();
        let mut open =
            rows.iter().filter(|row| row.eligibility.is_good() && row.evaluate(&[]).is_ok());
        open.any(|row| {
            let failed_at = self.table.ledger(row.key).failed_at;
            let has_failed =
                failed_at.is_some_and(|at| Some(at) > served_at && now < at + FAILURE_COUNTS_FOR);
            let stalled_for =
                Duration::from_secs_f64(row.backlog.stalled_for(self.seconds(now)).max(0.0));
            prevents_fallback(has_failed, stalled_for, after)
        })
    }

    /// A client has given up an attempt after a wait.
    pub fn record_given_up(&mut self, key: SlotKey, now: Instant) {
        self.table.ledger_mut(key).failed_at = Some(now);
    }

    /// Records an `attempt` that has not reached its broker.
    pub fn record_unreachable(&mut self, key: SlotKey, attempt: Range<Instant>) {
        let ledger = self.table.ledger_mut(key);
        let streak = Unreachable::add(ledger.unreachable, attempt, ledger.last_success);
        ledger.unreachable = Some(streak);
    }

    /// Since when no attempt had reached the broker, as of [`Picker::record_unreachable`].
    pub fn unreachable_since(&self, key: SlotKey) -> Option<Instant> {
        self.table.ledger(key).unreachable.map(|streak| streak.since)
    }

    fn strict_key(&self, request: &PickRequest<'_>) -> Option<(u64, PickReason)> {
        if !self.settings.is_affinity_strict {
            return None;
        }
        let by_affinity = self.affinity_key(request).map(|key| (key, PickReason::Affinity));
        by_affinity.or_else(|| match self.settings.policy {
            Policy::SourceHash => Some((rendezvous::hash_source(request.source), PickReason::Hash)),
            Policy::LeastConnections | Policy::RoundRobin | Policy::RandomTwo => None,
        })
    }

    fn choose_by_policy(
        &mut self,
        client: Arrival,
        now: f64,
        request: &PickRequest<'_>,
        precedence: u32,
    ) -> Option<(Choice, PickReason)> {
        let all = Candidates { precedence, only_near: false };
        if let Some(key) = self.affinity_key(request) {
            let (rows, unseen) = (self.table.listed(), self.activity.unseen);
            return match rendezvous::choose_bounded(rows, precedence, key, unseen, &self.peak) {
                Some(index) => Some((Choice::Row(index), PickReason::Affinity)),
                None => self.choose_least(Arrival::Urgent, now, all),
            };
        }
        let rows = self.table.listed_mut();
        let (index, why) = match self.strategy {
            Strategy::LeastConnections => return self.choose_least(client, now, all),
            Strategy::OwnZone => return self.choose_by_zone(client, now, all),
            Strategy::RoundRobin => (round_robin::choose(rows, precedence), PickReason::RoundRobin),
            Strategy::RandomTwo => {
                (random_two::choose(rows, precedence, &mut self.rng), PickReason::RandomTwo)
            }
            Strategy::SourceHash => {
                let key = rendezvous::hash_source(request.source);
                (rendezvous::choose(rows, key, |row| row.belongs(precedence)), PickReason::Hash)
            }
        };
        Some((Choice::Row(index?), why))
    }

    fn choose_least(
        &mut self,
        client: Arrival,
        now: f64,
        candidates: Candidates,
    ) -> Option<(Choice, PickReason)> {
        let choice = self.least.choose(&mut self.table, &self.peers, candidates, client, now)?;
        Some((choice, PickReason::LeastConnections))
    }

    #[inline(never)]
    fn choose_by_zone(
        &mut self,
        client: Arrival,
        now: f64,
        all: Candidates,
    ) -> Option<(Choice, PickReason)> {
        let near = Candidates { only_near: true, ..all };
        if let Some((choice, _)) = self.choose_least(client, now, near) {
            if choice.row().is_none_or(|index| self.has_room_in_zone(client, index)) {
                return Some((choice, PickReason::OwnZone));
            }
            // The answers may show that the other zones get as many clients.
            if self.least.claim(client, &self.peers, now) {
                return Some((Choice::Wait, PickReason::OwnZone));
            }
        }
        self.choose_least(client, now, all)
    }

    /// Whether the near endpoint at `index` may take this client without exceeding the bound of its
    /// zone. Call it after the choice of `index`, which updates what is expected there.
    fn has_room_in_zone(&self, client: Arrival, index: usize) -> bool {
        let rows = self.table.listed();
        let (known, expected) = match client {
            Arrival::Claimed(DueClaim {
                clients, entitlement: Entitlement::All { .. }, ..
            }) => (f64::from(clients) + self.peers.waiting_clients(), rows[index].expected),
            Arrival::Claimed(DueClaim { clients, .. }) => (clients.into(), 0.0),
            Arrival::New | Arrival::Urgent => (1.0, 0.0),
        };
        let coming = known + self.activity.unseen;
        self.zone.as_ref().is_some_and(|zone| zone.has_room(rows, index, coming, expected))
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
}
