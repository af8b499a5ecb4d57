//! `GET /api/v1/clients?sort=connects`: the clients that connected most often lately.

use super::member_reply::ClientsReply;
use super::members::MemberResponse;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::cmp::Reverse;
use tidegate_tier::sort::SharedSort as _;

/// The connections of one client id, user name or address in the last ten minutes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BusiestView {
    /// What the name is. `unverified_cn` is the common name of a certificate that was refused.
    #[cfg_attr(test, schemars(extend("enum" = ["client_id", "user", "address", "unverified_cn"])))]
    pub kind: String,
    /// The client id, user name, address or common name.
    pub name: String,
    /// Connections that ended or were refused in the last ten minutes, at least.
    #[cfg_attr(test, schemars(range(min = 1)))]
    pub connects: u64,
    /// The connections among `connects` that got no broker.
    pub refused: u64,
    /// The application bytes of the connections in `connects`, both directions together.
    pub bytes: u64,
    /// How the last one ended, as in the access log.
    pub last_reason: String,
    /// Seconds since then.
    pub last_ago_s: u64,
    /// Why the last one that got no broker got none.
    pub last_refusal: Option<String>,
    /// The instances that the client connected to.
    pub instances: Vec<String>,
}

/// Adds up the entries of several workers or members for the same name, and returns the first
/// `limit` by connections, by refused ones, and by bytes.
pub fn busiest(all: impl IntoIterator<Item = BusiestView>, limit: usize) -> Vec<BusiestView> {
    let mut all: Vec<_> = all.into_iter().collect();
    all.order_by(|a, b| (&a.kind, &a.name, a.last_ago_s).cmp(&(&b.kind, &b.name, b.last_ago_s)));
    all.dedup_by(|other, first| {
        let is_same = (&other.kind, &other.name) == (&first.kind, &first.name);
        if is_same {
            first.connects += other.connects;
            first.refused += other.refused;
            first.bytes += other.bytes;
            first.last_refusal = first.last_refusal.take().or_else(|| other.last_refusal.take());
            first.instances.append(&mut other.instances);
        }
        is_same
    });
    for one in &mut all {
        one.instances.sort();
        one.instances.dedup();
    }
    // Keep the top `limit` by each of the three measures, because the clients that are refused most
    // or send most may connect less often than others.
    let orders: [fn(&BusiestView) -> u64; 3] =
        [|one| one.bytes, |one| one.refused, |one| one.connects];
    let mut best_ranks = vec![usize::MAX; all.len()];
    for order in orders {
        let mut ranks: Vec<_> = (0..all.len()).collect();
        ranks.order_by_key(|index| Reverse(order(&all[*index])));
        for (rank, index) in ranks.into_iter().enumerate() {
            best_ranks[index] = best_ranks[index].min(rank);
        }
    }
    let mut best_ranks = best_ranks.into_iter();
    all.retain(|_| best_ranks.next().is_some_and(|rank| rank < limit));
    all.order_by_key(|one| Reverse(one.connects));
    all
}

/// Adds the lists of the other members.
pub fn merge(own: &mut Value, others: &[MemberResponse], limit: usize) {
    let replies = others.iter().filter_map(MemberResponse::read::<ClientsReply>);
    let all = replies
        .flat_map(|reply| reply.busiest)
        .chain(own["busiest"].as_array().cloned().unwrap_or_default());
    let all = all.filter_map(|one| BusiestView::deserialize(one).ok());
    own["busiest"] = serde_json::to_value(busiest(all, limit)).unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn one(kind: &str, name: &str, connects: u64, last_ago_s: u64, instance: &str) -> BusiestView {
        BusiestView {
            kind: kind.into(),
            name: name.into(),
            connects,
            refused: 1,
            bytes: 10,
            last_reason: format!("of {instance}"),
            last_ago_s,
            last_refusal: None,
            instances: vec![instance.into()],
        }
    }

    #[test]
    fn members_add_up_and_the_last_end_is_the_latest() {
        let other = json!({ "busiest": [one("client_id", "loop", 50, 1, "lb-2"), one("user", "loop", 9, 1, "lb-2")] });
        let others = [
            MemberResponse { member: "lb-2".into(), response: Some(other) },
            MemberResponse { member: "lb-3".into(), response: Some(json!({ "clients": [] })) },
            MemberResponse { member: "lb-4".into(), response: None },
        ];
        let mut own = json!({ "busiest": [one("client_id", "b", 60, 0, "lb-1"), one("client_id", "loop", 40, 5, "lb-1")] });
        merge(&mut own, &others, 2);
        let all = own["busiest"].as_array().unwrap();
        assert_eq!(all.len(), 2);
        let expected = BusiestView {
            connects: 90,
            refused: 2,
            bytes: 20,
            instances: vec!["lb-1".into(), "lb-2".into()],
            ..one("client_id", "loop", 0, 1, "lb-2")
        };
        assert_eq!(all[0], serde_json::to_value(expected).unwrap());
        assert_eq!(all[1]["name"], "b");
    }
}
