//! Computes where the clients of the peers' claims go, so that this member can place its own after them.

use super::peers::Peers;
use super::row::Row;
use super::share::water_level;
use std::collections::BTreeMap;

/// Sets [`Row::expected`] to where the peers put the clients of the claims before `number`: the same choice that each of them makes.
/// `zone_limit`: they fill their own zones first, up to this many connections per weight. All other zones count as one.
pub(super) fn expect_claims(
    rows: &mut [Row],
    group: u32,
    peers: &Peers,
    number: u64,
    zone_limit: Option<f64>,
) {
    for row in rows.iter_mut() {
        row.expected = 0.0;
    }
    let mut claims: Vec<_> =
        peers.claims_before(number).filter(|(_, claim)| claim.clients > 0).collect();
    // Stable, so equal numbers stay in the order of the members.
    claims.sort_by_key(|(_, claim)| claim.number);
    let mut counts = BTreeMap::<&str, Vec<f64>>::new();
    for (peer, claim) in claims {
        let own = counts
            .entry(&peer.record.id)
            .or_insert_with(|| peer.by_row.iter().copied().map(f64::from).collect());
        let mut clients = f64::from(claim.clients);
        if let Some(limit) = zone_limit {
            let is_in_zone = |row: &Row| row.group() == group && row.is_near == peer.is_near;
            let room =
                |row: &Row| (limit * row.weight - row.total() - row.expected).max(0.0).floor();
            let staying = clients.min(rows.iter().filter(|row| is_in_zone(row)).map(room).sum());
            place(rows, is_in_zone, own, staying, claim.evens_member);
            clients -= staying;
        }
        place(rows, |row| row.group() == group, own, clients, claim.evens_member);
    }
}

/// The mean connections per weight when `own` clients of this member and all those of the peers' claims have their endpoints.
pub(super) fn final_level(rows: &[Row], group: u32, peers: &Peers, own: u32) -> f64 {
    let sharing = || rows.iter().filter(|row| row.group() == group);
    let all = sharing().map(Row::total).sum::<f64>() + peers.waiting_clients() + f64::from(own);
    all / sharing().map(|row| row.weight).sum::<f64>()
}

/// Adds clients of a member by least connections, to the rows and to its `own` counts.
fn place(
    rows: &mut [Row],
    is_included: impl Fn(&Row) -> bool,
    own: &mut [f64],
    clients: f64,
    evens_member: bool,
) {
    if clients < 1.0 {
        return;
    }
    let count = |row: &Row| row.total() + row.expected;
    let part = own.iter().sum::<f64>() / rows.iter().map(count).sum::<f64>().max(1.0);
    let sharing = rows.iter().filter(|row| is_included(row));
    let level = water_level(&sharing.map(|row| (count(row), row.weight)), clients);
    let mut left = clients;
    for (row, own) in rows.iter_mut().zip(&mut *own).filter(|(row, _)| is_included(row)) {
        let more = (level * row.weight - count(row)).max(0.0).floor();
        (row.expected, *own, left) = (row.expected + more, *own + more, left - more);
    }
    let load = |(row, own): &(&mut Row, &mut f64)| {
        if evens_member { row.shaped_load(**own, part) } else { row.load() }
    };
    // Rounding has left at most one for each endpoint.
    for _ in 0..super::whole(left).min(rows.len() as u64) {
        let sharing = rows.iter_mut().zip(&mut *own).filter(|(row, _)| is_included(row));
        let least = sharing.min_by(|a, b| load(a).total_cmp(&load(b)));
        if let Some((row, own)) = least {
            row.expected += 1.0;
            *own += 1.0;
        }
    }
}
