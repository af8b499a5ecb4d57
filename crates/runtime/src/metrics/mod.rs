//! The registry and the counters. The modules that count register here; the admin API returns the
//! text.
//!
//! Reading order: `tally` (written by the data path), `listeners` and `rules` (its sums),
//! `registry` and `exposition` (the scrape), `families` (for collectors), `process`, `counters`
//! (between processes). Names are
//! `tidegate_<noun>_<unit>[_total]`, the number of label sets is bounded, and a client id
//! is never a label.

mod counters;
mod exposition;
mod families;
mod listeners;
mod process;
mod registry;
mod rules;
mod tally;

pub use counters::NamedCounter;
pub use exposition::{OPEN_METRICS_TYPE, PLAIN_TEXT_TYPE, plain_text};
pub use families::Families;
pub use listeners::{ListenerMetrics, ListenerTotals};
pub use process::{LostLogLines, ProcessUsage};
/// Implemented by modules that have metrics; see [`Metrics::collector`].
pub use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
pub use registry::Metrics;
pub use rules::{RuleMetrics, RuleTallies};
pub use tally::{
    JOIN_BUCKETS_S, ListenerCounts, ListenerTallies, LiveCollector, Tally, VERSIONS, tls_index,
};
