//! Rates and plots from the responses of `/api/v1/history`.

use super::queries::{TopQuery, TopResponses};
use super::sections::{rate, rows};
use super::table::{Cell, StyledText, Tone, display_width, sparkline};
use serde_json::Value;

/// Width of a plot in a table.
const SPARKLINE_WIDTH: usize = 10;

/// One entry of a history: an array for each quantity, the latest value last.
pub(super) struct HistoryEntry<'a>(&'a Value);

pub(super) fn endpoint_rates<'a>(
    history: &'a Value,
    pool: &Value,
    address: &Value,
) -> HistoryEntry<'a> {
    let mut all = rows(history, "endpoints");
    HistoryEntry(
        all.find(|one| one["pool"] == *pool && one["address"] == *address).unwrap_or(&Value::Null),
    )
}

pub(super) fn instance_rates<'a>(history: &'a Value, instance: &Value) -> HistoryEntry<'a> {
    let mut all = rows(history, "instances");
    HistoryEntry(all.find(|one| one["instance"] == *instance).unwrap_or(&Value::Null))
}

impl HistoryEntry<'_> {
    fn values(&self, key: &str) -> Vec<Option<f64>> {
        rows(self.0, key).map(Value::as_f64).collect()
    }

    /// The value of the last step, which is the present.
    pub(super) fn last(&self, key: &str) -> Cell {
        Cell::number(self.values(key).last().copied().flatten(), rate)
    }

    /// For values that a step without new clients does not have.
    pub(super) fn last_known(&self, key: &str) -> Option<f64> {
        self.values(key).into_iter().flatten().next_back()
    }

    pub(super) fn sparkline(&self, key: &str) -> String {
        let values = self.values(key);
        // A flat line at zero has no information.
        if values.iter().flatten().all(|value| *value == 0.0) {
            return "-".to_owned();
        }
        sparkline(&values, SPARKLINE_WIDTH)
    }
}

/// A day of the whole tier as plots over the width of the screen, with the highest and the last value.
pub(super) fn plots(responses: &TopResponses, width: usize) -> Vec<Vec<StyledText>> {
    const NAMES: [(&str, &str); 3] = [
        ("connections", "clients"),
        ("connects_per_s", "connects/s"),
        ("refused_per_s", "refused/s"),
    ];
    let history = responses.get(TopQuery::Day);
    let mut lines = Vec::new();
    for (key, name) in NAMES {
        let values = sum(history, key);
        let known = || values.iter().flatten().copied();
        let (Some(highest), Some(last)) = (known().reduce(f64::max), known().next_back()) else {
            continue;
        };
        if highest == 0.0 {
            continue;
        }
        let before = format!("{name:<11}");
        let after = format!(" now {}, most {}", rate(last), rate(highest));
        let available = width.saturating_sub(display_width(&before) + display_width(&after));
        lines.push(vec![
            (before, Tone::Heading),
            (sparkline(&values, available), Tone::Plain),
            (after, Tone::Plain),
        ]);
    }
    lines
}

/// The sum over the instances, for each step.
fn sum(history: &Value, key: &str) -> Vec<Option<f64>> {
    let mut sums: Vec<Option<f64>> = Vec::new();
    for instance in rows(history, "instances") {
        for (index, value) in rows(instance, key).map(Value::as_f64).enumerate() {
            match (sums.get_mut(index), value) {
                (None, _) => sums.push(value),
                (Some(sum), Some(value)) => *sum = Some(sum.unwrap_or(0.0) + value),
                (Some(_), None) => {}
            }
        }
    }
    sums
}
