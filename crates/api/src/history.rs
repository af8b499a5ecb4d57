//! `GET /api/v1/history`: query, response, and the joined response of all members.

use super::members::{AnsweredView, MemberResponse, QueryScope};
use super::url::parse_query;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;
use tidegate_runtime::units::parse_duration;
use tidegate_tier::members::old_processes::is_old_process;

/// The valid query keys, for error messages.
pub const QUERY: &str = "?tier&span=1h&points=120";

const SPAN_MAX: Duration = Duration::from_secs(24 * 60 * 60);

const HOUR: Duration = Duration::from_secs(60 * 60);

/// A day in steps of a minute.
const POINTS_MAX: usize = 1440;

/// The time span and the resolution of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    /// The time until now.
    pub span: Duration,
    /// The number of points, at most.
    pub points: usize,
}

/// Parses a query; the error is the part that is not understood.
pub fn parse(query: &str) -> Result<(QueryScope, HistoryQuery), &str> {
    let mut scope = QueryScope::default();
    let mut found = HistoryQuery { span: HOUR, points: 120 };
    parse_query(query, |key, value| {
        match (key, value) {
            ("tier", None) => scope.tier = true,
            ("span", Some(span)) => {
                found.span =
                    parse_duration(&span).filter(|span| !span.is_zero() && *span <= SPAN_MAX)?;
            }
            ("points", Some(points)) => {
                found.points = points.parse().ok().filter(|n| (1..=POINTS_MAX).contains(n))?;
            }
            _ => return None,
        }
        Some(())
    })?;
    Ok((scope, found))
}

/// A value for each point, the oldest first. `None`: there is no data for that time.
pub type Series<T> = Vec<Option<T>>;

/// Points at equal distances.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HistoryView {
    /// The end of the last point, in Unix milliseconds.
    pub until_ms: u64,
    /// Seconds of each point.
    #[cfg_attr(test, schemars(range(min = 1)))]
    pub step_s: u64,
    /// The instances. A series has a value for each point, the oldest first; null stands for an
    /// unknown one.
    pub instances: Vec<InstanceHistory>,
    /// The brokers of all pools.
    pub endpoints: Vec<EndpointHistory>,
    /// With `?tier`: the other members that were queried.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<AnsweredView>,
}

/// An instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct InstanceHistory {
    /// The instance's name.
    pub instance: String,
    /// Open client connections.
    pub connections: Series<u32>,
    /// Connections accepted per second.
    #[cfg_attr(test, schemars(inner(range(min = 0))))]
    pub connects_per_s: Series<f64>,
    /// Clients per second that got no broker.
    #[cfg_attr(test, schemars(inner(range(min = 0))))]
    pub refused_per_s: Series<f64>,
    /// Application bytes per second, both directions together.
    pub bytes_per_s: Series<u64>,
    /// CPU time; 100 is one core.
    #[cfg_attr(test, schemars(inner(range(min = 0))))]
    pub cpu_percent: Series<f64>,
    /// Resident memory in MiB.
    pub memory_mb: Series<u32>,
}

/// A broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct EndpointHistory {
    /// The broker's pool.
    pub pool: String,
    /// The broker's address.
    pub address: String,
    /// Connections of the whole tier.
    pub connections: Series<u32>,
    /// Clients per second that it answered.
    #[cfg_attr(test, schemars(inner(range(min = 0))))]
    pub connects_per_s: Series<f64>,
    /// Failed attempts per second.
    #[cfg_attr(test, schemars(inner(range(min = 0))))]
    pub failures_per_s: Series<f64>,
    /// Milliseconds from CONNECT to CONNACK, the median.
    pub connack_median_ms: Series<u16>,
    /// Milliseconds from CONNECT to CONNACK, the 99th percentile.
    pub connack_p99_ms: Series<u16>,
}

/// Serializes the response to another member. If it is too long, drops points first, then brokers.
pub fn fitted(
    history: impl Fn(HistoryQuery) -> HistoryView,
    mut query: HistoryQuery,
    bytes_max: usize,
) -> Option<String> {
    /// Enough for a small plot.
    const POINTS_MIN: usize = 30;
    loop {
        let mut view = history(query);
        let mut text = serde_json::to_string(&view).ok()?;
        if query.points > POINTS_MIN && text.len() > bytes_max {
            query.points /= 2;
            continue;
        }
        while text.len() > bytes_max {
            view.endpoints.truncate(view.endpoints.len().checked_sub(1)? * 3 / 4);
            let mut cut = serde_json::to_value(&view).ok()?;
            cut["is_cut"] = true.into();
            text = cut.to_string();
        }
        return Some(text);
    }
}

/// Merges the responses of all members.
pub fn merge(mut own: HistoryView, others: Vec<MemberResponse>) -> Value {
    let mut members = Vec::new();
    // For each broker, the connect rate of the member whose median is used.
    let rate = |endpoint: &EndpointHistory| endpoint.connects_per_s.clone();
    let mut median_of: Vec<_> = own.endpoints.iter().map(rate).collect();
    for other in others {
        let (reply, status) = other.read_listed(|reply: &HistoryReply| reply.is_cut);
        members.push(status);
        // Skip the old process of an upgrade, or it would count twice: its successor has inherited
        // its history, and counts its remaining clients.
        if let Some(HistoryReply { view, .. }) = reply.filter(|_| !is_old_process(&other.member)) {
            own.add(view, &mut median_of);
        }
    }
    let mut all = serde_json::to_value(own).unwrap_or_default();
    all["members"] = json!(members);
    all
}

impl HistoryView {
    /// The history of a broker.
    pub fn endpoint(&self, pool: &str, address: &str) -> Option<&EndpointHistory> {
        self.endpoints.iter().find(|one| one.pool == pool && one.address == address)
    }

    fn len(&self) -> usize {
        self.instances.first().map_or(0, |instance| instance.connections.len())
    }

    fn add(&mut self, other: Self, median_of: &mut Vec<Series<f64>>) {
        let indices = self.indices_in(&other);
        let Self { instances, endpoints, .. } = other;
        self.instances.extend(instances.into_iter().map(|instance| instance.at(&indices)));
        for endpoint in endpoints {
            let endpoint = endpoint.at(&indices);
            let is_same = |own: &EndpointHistory| {
                own.address == endpoint.address && own.pool == endpoint.pool
            };
            if let Some(index) = self.endpoints.iter().position(is_same) {
                self.endpoints[index].add(&endpoint, &mut median_of[index]);
            } else {
                median_of.push(endpoint.connects_per_s.clone());
                self.endpoints.push(endpoint);
            }
        }
    }

    /// For each own point, the index of the same time in `other`. Its steps may be longer, and its
    /// clock may differ a little.
    fn indices_in(&self, other: &Self) -> Vec<Option<usize>> {
        let (count, other_step_ms) = (self.len(), other.step_s.max(1) * 1000);
        // If the clocks differ by more than a step, one is wrong. Both have just responded, so both
        // end now.
        let is_near = self.until_ms.abs_diff(other.until_ms) <= (self.step_s + other.step_s) * 1000;
        let other_until_ms = if is_near { other.until_ms } else { self.until_ms };
        let other_index = |index: usize| {
            let ago_ms = (count - 1 - index) as u64 * self.step_s * 1000;
            let at_ms = self.until_ms.checked_sub(ago_ms + self.step_s * 500)?;
            let before = other_until_ms.saturating_sub(at_ms) / other_step_ms;
            other.len().checked_sub(1 + usize::try_from(before).ok()?)
        };
        (0..count).map(other_index).collect()
    }
}

fn at<T: Copy>(series: &Series<T>, indices: &[Option<usize>]) -> Series<T> {
    indices.iter().map(|index| *series.get((*index)?)?).collect()
}

/// Joins two series where both, or one of them, have a value.
fn join<T: Copy>(own: &mut Series<T>, other: &Series<T>, both: impl Fn(T, T) -> T) {
    for (own, other) in own.iter_mut().zip(other) {
        *own = match (*own, *other) {
            (Some(own), Some(other)) => Some(both(own, other)),
            (own, other) => own.or(other),
        };
    }
}

impl InstanceHistory {
    fn at(&self, indices: &[Option<usize>]) -> Self {
        Self {
            instance: self.instance.clone(),
            connections: at(&self.connections, indices),
            connects_per_s: at(&self.connects_per_s, indices),
            refused_per_s: at(&self.refused_per_s, indices),
            bytes_per_s: at(&self.bytes_per_s, indices),
            cpu_percent: at(&self.cpu_percent, indices),
            memory_mb: at(&self.memory_mb, indices),
        }
    }
}

impl EndpointHistory {
    /// The latency that commands and page show: the median of the last step with clients, within
    /// the last six.
    pub fn connack_ms(&self) -> Option<f64> {
        self.connack_median_ms.iter().rev().take(6).find_map(|ms| ms.map(f64::from))
    }

    fn at(&self, indices: &[Option<usize>]) -> Self {
        Self {
            pool: self.pool.clone(),
            address: self.address.clone(),
            connections: at(&self.connections, indices),
            connects_per_s: at(&self.connects_per_s, indices),
            failures_per_s: at(&self.failures_per_s, indices),
            connack_median_ms: at(&self.connack_median_ms, indices),
            connack_p99_ms: at(&self.connack_p99_ms, indices),
        }
    }

    /// Adds another member's history of this broker. Each member reports the connections of the
    /// whole tier, so the larger value counts. Attempts are each member's own, and are summed.
    fn add(&mut self, other: &Self, median_of: &mut Series<f64>) {
        let medians = self.connack_median_ms.iter_mut().zip(&other.connack_median_ms);
        let rates = median_of.iter_mut().zip(&other.connects_per_s);
        for ((own, other), (own_rate, other_rate)) in medians.zip(rates) {
            // Medians cannot be added, so use that of the member with the most connects.
            if own.is_none() || (other_rate > own_rate && other.is_some()) {
                (*own, *own_rate) = (*other, *other_rate);
            }
        }
        join(&mut self.connections, &other.connections, u32::max);
        join(&mut self.connects_per_s, &other.connects_per_s, sum);
        join(&mut self.failures_per_s, &other.failures_per_s, sum);
        join(&mut self.connack_p99_ms, &other.connack_p99_ms, u16::max);
    }
}

/// Adds numbers with three decimals, and rounds off the floating-point error.
fn sum(one: f64, other: f64) -> f64 {
    (1000.0 * (one + other)).round() / 1000.0
}

/// What another member replies.
#[derive(Clone, Debug, Deserialize)]
struct HistoryReply {
    #[serde(flatten)]
    view: HistoryView,
    #[serde(default)]
    is_cut: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_with_any_invalid_part_is_rejected() {
        let hour = HistoryQuery { span: HOUR, points: 120 };
        assert_eq!(parse(""), Ok((QueryScope::default(), hour)));
        let (scope, query) = parse("tier&span=24h&points=1440").unwrap();
        assert!(scope.tier);
        assert_eq!(query, HistoryQuery { span: SPAN_MAX, points: POINTS_MAX });
        for bad in ["span=25h", "span=0s", "span=5", "points=0", "points=1441", "tier=1", "pool=a"]
        {
            assert_eq!(parse(bad), Err(bad), "{bad}");
        }
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "small numbers")]
    fn view(instance: &str, until_ms: u64, step_s: u64, connects: &[Option<f64>]) -> HistoryView {
        let count = |rate: &Option<f64>| rate.map(|_| 5);
        let endpoint = EndpointHistory {
            pool: "emqx".into(),
            address: "10.0.0.1:1883".into(),
            connections: connects.iter().map(count).collect(),
            connects_per_s: connects.to_vec(),
            failures_per_s: connects.to_vec(),
            connack_median_ms: connects.iter().map(|rate| rate.map(|rate| rate as u16)).collect(),
            connack_p99_ms: connects.iter().map(|rate| rate.map(|rate| rate as u16)).collect(),
        };
        let own = InstanceHistory {
            instance: instance.into(),
            connections: connects.iter().map(count).collect(),
            ..InstanceHistory::default()
        };
        HistoryView {
            until_ms,
            step_s,
            instances: vec![own],
            endpoints: vec![endpoint],
            members: Vec::new(),
        }
    }

    #[test]
    fn members_with_other_clocks_and_steps_are_added_at_the_right_time() {
        let own = view("lb-1", 1_000_000, 10, &[None, Some(1.0), Some(2.0), Some(0.1)]);
        let other = view("lb-2", 1_002_000, 20, &[Some(7.0), Some(0.2)]);
        let silent = MemberResponse { member: "lb-3".into(), response: None };
        let response = serde_json::to_value(other).unwrap();
        let other = MemberResponse { member: "lb-2".into(), response: Some(response) };
        let all = merge(own, vec![other, silent]);
        let endpoint = &all["endpoints"][0];
        assert_eq!(endpoint["connects_per_s"], json!([7.0, 8.0, 2.2, 0.3]));
        assert_eq!(endpoint["connections"], json!([5, 5, 5, 5]));
        assert_eq!(endpoint["connack_median_ms"], json!([7, 7, 2, 0]));
        assert_eq!(endpoint["connack_p99_ms"], json!([7, 7, 2, 0]));
        assert_eq!(all["instances"].as_array().unwrap().len(), 2);
        assert_eq!(all["members"][0]["answered"], true);
        assert_eq!(all["members"][1]["answered"], false);
    }

    #[test]
    fn the_median_is_that_of_the_member_with_most_clients() {
        let response = |rate| {
            let view = view("lb", 1_000_000, 10, &[Some(rate)]);
            MemberResponse { member: "lb".into(), response: serde_json::to_value(view).ok() }
        };
        let all =
            merge(view("lb-1", 1_000_000, 10, &[Some(5.0)]), vec![response(6.0), response(7.0)]);
        assert_eq!(all["endpoints"][0]["connack_median_ms"], json!([7]));
        assert_eq!(all["endpoints"][0]["connects_per_s"], json!([18.0]));
    }

    #[test]
    fn a_response_to_another_member_is_never_too_long() {
        let history = |query: HistoryQuery| {
            let mut all = view("lb-1", 1_000_000, 10, &vec![Some(1234.5); query.points]);
            all.endpoints = vec![all.endpoints[0].clone(); 200];
            all
        };
        let query = HistoryQuery { span: SPAN_MAX, points: 1440 };
        let text = fitted(history, query, 40_000).unwrap();
        assert!(text.len() <= 40_000 && text.len() > 20_000, "{}", text.len());
        let cut: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(cut["is_cut"], true);
        assert!(serde_json::from_value::<HistoryView>(cut).is_ok());
        assert_eq!(fitted(history, query, 10), None);
    }

    #[test]
    fn the_past_that_an_old_process_shares_with_its_successor_counts_once() {
        let past = view("lb-1", 1_000_000, 10, &[Some(5.0)]);
        let response = serde_json::to_value(&past).ok();
        let all = merge(past, vec![MemberResponse { member: "lb-1.old-40f1".into(), response }]);
        assert_eq!(all["instances"].as_array().unwrap().len(), 1);
        assert_eq!(all["endpoints"][0]["connects_per_s"], json!([5.0]));
        assert_eq!(all["members"][0]["answered"], true);
    }
}
