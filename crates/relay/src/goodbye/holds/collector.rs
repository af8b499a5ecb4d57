//! The metrics of held wills.

use super::Holds;
use std::fmt;
use std::sync::Arc;
use tidegate_runtime::metrics::{Collector, DescriptorEncoder, Families};
use tidegate_tier::wills::table::WillCounts;

/// The counts of each pool at one moment.
#[derive(Debug)]
pub struct WillCollector(Vec<(Arc<str>, WillCounts)>);

impl WillCollector {
    /// For the pools with these names.
    pub fn new<'a>(holds: &Holds, pools: impl Iterator<Item = &'a str>) -> Self {
        let counts = holds.returns.state.lock().table.counts().clone();
        let of_pool = |pool: &str| (pool.into(), counts.get(pool).copied().unwrap_or_default());
        Self(pools.map(of_pool).collect())
    }
}

impl Collector for WillCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut families = Families::new(encoder);
        families.gauge(
            "tidegate_held_wills",
            "Connections to brokers that are held after a planned close, so that the clients' wills are not published yet",
            self.0.iter().map(|(pool, counts)| ([("pool", &**pool)], counts.held as u64)),
        )?;
        families.counter(
            "tidegate_held_wills_ended",
            "Holds that ended: the will was cancelled for a client that came back (released) or that no broker then accepted (refused), it \
             was published (published), or the broker ended the connection first (lost)",
            self.0.iter().flat_map(|(pool, counts)| {
                let WillCounts { released, refused, published, lost, .. } = *counts;
                let ended = [("released", released), ("refused", refused), ("published", published), ("lost", lost)];
                ended.map(|(how, count)| ([("pool", &**pool), ("how", how)], count))
            }),
        )
    }
}
