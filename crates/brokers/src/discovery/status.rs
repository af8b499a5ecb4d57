//! The status of a discovery task, and its metrics.

use crate::discovery::answer::OUTCOMES;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tidegate_runtime::metrics::Families;
use tidegate_tier::endpoint::Target;
use tokio::sync::watch;
use tokio::time::Instant;

/// How the last look-ups went.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The last time an answer was complete.
    pub last_success: Option<Instant>,
    /// Since when records in use are older than the last look-up; `None`: all are current.
    pub stale_since: Option<Instant>,
    /// Number of look-ups by outcome, in the order of [`OUTCOMES`].
    pub lookups: [u64; OUTCOMES.len()],
    /// The error of the last look-up; `None` if it succeeded.
    pub last_error: Option<String>,
    /// Number of endpoints sent to the pool.
    pub endpoints: usize,
    /// DNS has answered NXDOMAIN or NODATA, and no records since. Only set for a single name.
    pub(super) is_name_gone: bool,
    /// The last answer of each name, for discovery after a reload.
    pub(super) answers: BTreeMap<String, Arc<Vec<Target>>>,
}

/// The metrics of all pools' discovery. The names are complete: use a registry without a prefix.
#[derive(Debug)]
pub struct DiscoveryCollector(pub Vec<(String, watch::Receiver<Status>)>);

impl Status {
    /// Resets the status for new settings, and keeps the counters and last answers.
    pub fn reset(&mut self) {
        *self = Self {
            lookups: self.lookups,
            answers: std::mem::take(&mut self.answers),
            ..Self::default()
        };
    }
}

impl Collector for DiscoveryCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let families = &mut Families::new(encoder);
        let pools = self.0.iter().map(|(pool, status)| {
            // Copied, because a discovery task waits for a borrowed status.
            let status = status.borrow();
            let status = Status { last_error: None, answers: BTreeMap::new(), ..*status };
            ([("pool", &**pool)], status)
        });
        let pools: Vec<_> = pools.collect();
        let age = |since: Option<Instant>| since.map(|since| since.elapsed().as_secs_f64());
        families.counter(
            "tidegate_discovery_lookups",
            "DNS look-ups for a pool, by outcome",
            pools.iter().flat_map(|([pool], status)| {
                let counts = OUTCOMES.into_iter().zip(status.lookups);
                counts.map(|(outcome, count)| ([*pool, ("outcome", outcome)], count))
            }),
        )?;
        families.gauge(
            "tidegate_discovery_stale_seconds",
            "How long the endpoints have been used without confirmation by DNS; 0 if the last look-up succeeded",
            pools.iter().map(|(pool, status)| (*pool, age(status.stale_since).unwrap_or(0.0))),
        )?;
        families.gauge(
            "tidegate_discovery_last_success_age_seconds",
            "Time since the last successful look-up; absent before the first one",
            pools.iter().filter_map(|(pool, status)| Some((*pool, age(status.last_success)?))),
        )?;
        families.gauge(
            "tidegate_discovery_endpoints",
            "Endpoints found by discovery",
            pools.iter().map(|(pool, status)| (*pool, status.endpoints as f64)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::registry::Registry;

    #[tokio::test(start_paused = true)]
    async fn metrics_show_every_outcome_and_the_age() {
        let since = Instant::now();
        let status = Status {
            last_success: Some(since),
            stale_since: Some(since),
            lookups: [7, 0, 0, 0, 2, 0],
            last_error: None,
            endpoints: 3,
            is_name_gone: false,
            answers: BTreeMap::new(),
        };
        let (_fresh, fresh) = watch::channel(Status::default());
        let (_stale, stale) = watch::channel(status);
        let mut registry = Registry::default();
        registry.register_collector(Box::new(DiscoveryCollector(vec![
            ("fresh".into(), fresh),
            ("stale".into(), stale),
        ])));
        tokio::time::advance(std::time::Duration::from_secs(4)).await;
        let mut page = String::new();
        prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
        for line in [
            r#"tidegate_discovery_lookups_total{pool="stale",outcome="ok"} 7"#,
            r#"tidegate_discovery_lookups_total{pool="stale",outcome="timeout"} 2"#,
            r#"tidegate_discovery_lookups_total{pool="fresh",outcome="nxdomain"} 0"#,
            r#"tidegate_discovery_stale_seconds{pool="fresh"} 0.0"#,
            r#"tidegate_discovery_stale_seconds{pool="stale"} 4.0"#,
            r#"tidegate_discovery_last_success_age_seconds{pool="stale"} 4.0"#,
            r#"tidegate_discovery_endpoints{pool="stale"} 3.0"#,
        ] {
            assert!(page.lines().any(|found| found == line), "{line} in\n{page}");
        }
        assert!(!page.contains(r#"last_success_age_seconds{pool="fresh"}"#));
    }
}
