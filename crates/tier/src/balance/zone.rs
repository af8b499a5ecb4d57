//! Prefers endpoints of the own zone, because traffic between zones is slower and clouds charge for
//! it.
//!
//! A client gets the best endpoint of this instance's zone, unless that already has its share of
//! the tier's connections plus `above`. Then least connections chooses among all. So the tier stays
//! level within this bound, wherever the clients are.
//!
//! The bound applies to each endpoint and not to the zone, so one that has just been added gets
//! clients. In a burst, a client that would leave its zone waits for a claim, because the answers
//! may show that the bound is higher. A lower weight for distant endpoints would make them uneven,
//! and would not keep clients in their zone.

use super::peers::{Activity, Peers};
use super::row::Row;
use std::net::IpAddr;
use tidegate_wire::network::Network;

/// The zone of this instance.
#[derive(Clone, Debug, PartialEq)]
pub struct ZoneSettings {
    /// The networks of the zone, with the addresses of its instances and brokers.
    pub networks: Vec<Network>,
    /// How far above its share of the connections an endpoint may get because it is near: 0.05 for
    /// 5 %.
    pub above: f64,
}

impl ZoneSettings {
    /// Whether an address belongs to the zone.
    pub fn has(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(address))
    }
}

/// The state of the choice by zone.
#[derive(Debug)]
pub(super) struct OwnZone {
    above: f64,
    /// The activity of the peers in this zone.
    activity: Activity,
}

impl OwnZone {
    pub(super) fn new(above: f64) -> Self {
        Self { above, activity: Activity::default() }
    }

    /// Estimates the activity of the peers in this zone.
    pub(super) fn observe(&mut self, now: f64, peers: &Peers) {
        self.activity = peers.activity(now, |peer| peer.is_near);
    }

    /// Whether the near endpoint at `index` may get another client. `coming`: clients that are in
    /// no counts yet, this one included. `expected`: those of them that earlier claims put
    /// there.
    pub(super) fn has_room(&self, rows: &[Row], index: usize, coming: f64, expected: f64) -> bool {
        let row = &rows[index];
        let (mut all, mut weights, mut near_weights) = (coming, 0.0, 0.0);
        for other in rows.iter().filter(|other| other.belongs(row.precedence)) {
            all += other.total();
            weights += other.weight;
            near_weights += if other.is_near { other.weight } else { 0.0 };
        }
        // The peers of this zone prefer the same endpoints.
        let there = row.total() + expected + self.activity.unseen * row.weight / near_weights;
        there <= all * row.weight / weights * (1.0 + self.above)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
#[expect(clippy::similar_names, reason = "what a picker picked")]
mod tests {
    use crate::balance::tests::{
        endpoint, from, index_of, join, listing, own, picker_of, settings,
    };
    use crate::balance::{
        Affinity, Eligibility, Listing, PickReason, PickRequest, Picker, PickerSettings, Policy,
        ZoneSettings,
    };
    use crate::health::slowness::ShareFactor;
    use std::time::{Duration, Instant};

    /// The first two endpoints are near.
    fn with_zone() -> PickerSettings {
        let networks = [0, 1].map(|index| endpoint(index).addr().ip().to_string().parse().unwrap());
        let zone = ZoneSettings { networks: networks.to_vec(), above: 0.1 };
        PickerSettings { zone: Some(zone), join_rate: 0, pending_max: Some(60_000), ..settings() }
    }

    /// Why each of `count` clients got its endpoint, and which.
    fn picks(picker: &mut Picker, now: Instant, count: u8) -> Vec<(usize, PickReason)> {
        let pick = |client: u8| {
            let key = [client];
            let request = PickRequest { route_key: Some(&key), ..from(client) };
            let picked = join(picker, now, &request);
            picker.check_invariants();
            (index_of(picked.endpoint), picked.why)
        };
        (0..count).map(pick).collect()
    }

    #[test]
    fn near_endpoints_get_their_share_and_the_bound_and_the_others_the_rest() {
        let now = Instant::now();
        let mut picker = picker_of(5, with_zone(), now);
        for _ in 0..8 {
            picks(&mut picker, now, 250);
        }
        let counts = own(&picker);
        // 2000 clients: a share is 400, and 440 with the bound.
        assert!(counts[..2].iter().all(|count| (439..=441).contains(count)), "{counts:?}");
        assert!(counts[2..].iter().all(|count| (373..=374).contains(count)), "{counts:?}");
    }

    #[test]
    fn shares_follow_weights_and_leave_out_endpoints_that_take_no_clients() {
        let now = Instant::now();
        let mut picker = picker_of(0, with_zone(), now);
        let heavy = Listing { weight: 3, ..listing(0) };
        let closed = Listing { eligibility: Eligibility::Closed, ..listing(1) };
        let backup = Listing { priority: 1, ..listing(4) };
        picker.set_endpoints(&[heavy, closed, listing(2), backup]);
        for _ in 0..4 {
            picks(&mut picker, now, 250);
        }
        let counts = own(&picker);
        assert!(counts[0].abs_diff(825) <= 2 && counts[1] == 0 && counts[3] == 0, "{counts:?}");
    }

    #[test]
    fn without_a_near_endpoint_the_choice_is_the_same_as_without_zones() {
        let now = Instant::now();
        let plain = PickerSettings { zone: None, ..with_zone() };
        let mut pickers = [with_zone(), plain].map(|settings| picker_of(5, settings, now));
        let [zone, none] = &mut pickers;
        for picker in [&mut *zone, &mut *none] {
            let far: Vec<_> = (2..5).map(listing).collect();
            picker.set_endpoints(&far);
        }
        assert_eq!(picks(zone, now, 100), picks(none, now, 100));
    }

    #[test]
    fn affinity_and_other_policies_know_no_zones() {
        let now = Instant::now();
        let of = |policy, affinity| PickerSettings { policy, affinity, ..with_zone() };
        for settings in [
            of(Policy::RoundRobin, Affinity::None),
            of(Policy::RandomTwo, Affinity::None),
            of(Policy::SourceHash, Affinity::None),
            of(Policy::LeastConnections, Affinity::ClientId),
            of(Policy::LeastConnections, Affinity::Source),
        ] {
            let plain = PickerSettings { zone: None, ..settings.clone() };
            let [zone, none] =
                [settings, plain].map(|settings| picks(&mut picker_of(5, settings, now), now, 200));
            assert_eq!(zone, none);
        }
    }

    #[test]
    fn a_reload_adds_a_zone_and_removes_it() {
        let now = Instant::now();
        let plain = PickerSettings { zone: None, join_rate: 1000, ..with_zone() };
        let mut picker = picker_of(5, plain.clone(), now);
        let listings: Vec<_> = (0..5).map(listing).collect();
        let first = |picker: &mut Picker, now| picks(picker, now, 1)[0].1;
        assert_eq!(first(&mut picker, now), PickReason::LeastConnections);
        picker.configure(with_zone());
        picker.set_endpoints(&listings);
        assert_eq!(first(&mut picker, now + Duration::from_secs(1)), PickReason::OwnZone);
        picker.configure(plain);
        picker.set_endpoints(&listings);
        assert_eq!(first(&mut picker, now + Duration::from_secs(2)), PickReason::LeastConnections);
    }

    #[test]
    fn a_degraded_endpoint_gets_its_part_of_what_its_zone_gets() {
        let mut now = Instant::now();
        let mut picker = picker_of(5, with_zone(), now);
        // Enough connections elsewhere, so that all clients stay in the zone.
        for index in 2..5 {
            for _ in 0..10_000 {
                picker.adopt(endpoint(index));
            }
        }
        let eligibility = Eligibility::Degraded(ShareFactor::quarters(2));
        let mut listings: Vec<_> = (0..5).map(listing).collect();
        listings[0].eligibility = eligibility;
        picker.set_endpoints(&listings);
        for _ in 0..4 {
            now += Duration::from_millis(10);
            picks(&mut picker, now, 250);
        }
        let counts = own(&picker);
        assert!(counts[0].abs_diff(250) <= 3 && counts[1].abs_diff(750) <= 3, "{counts:?}");
    }
}
