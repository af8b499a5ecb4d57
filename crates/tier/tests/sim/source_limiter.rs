//! Limits per source over the tier: connection rate and open connections. Connections counted here have no endpoint.
//!
//! Modelled on `pool::SourceLimiter`, which uses the clock of its runtime.

use crate::world::{Task, World};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tidegate_tier::admission::{
    OpenConnections, OpenLimit, SourceRateLimit, SourceRates, TopSource,
};
use tidegate_tier::members::peer::SourceUsage;

/// Interval between reports of busy sources.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The simulation has few sources.
const SLOTS: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct SourceLimiter {
    rates: Option<SourceRates>,
    open: OpenConnections,
    /// Live members, including this one.
    members: u32,
    /// Whether the last report that was sent, or received, had any content.
    has_sent: bool,
    has_received: bool,
    /// The next [`Task::ReportSources`] is scheduled.
    is_watched: bool,
    /// The actual connections by source.
    held_by_source: BTreeMap<u64, u32>,
}

impl SourceLimiter {
    fn members(&self) -> u32 {
        self.members.max(1)
    }

    fn arrive(&mut self, source: u64, per_second: f64, now: Instant) -> bool {
        let members = self.members();
        let limit = SourceRateLimit {
            per_second,
            burst: (per_second / f64::from(members)).max(1.0),
            members,
        };
        let rates = self.rates.get_or_insert_with(|| SourceRates::new(SLOTS, now));
        rates.take(source, &limit, now).is_ok()
    }

    fn open(&mut self, source: u64, max: u32) -> bool {
        let members = self.members();
        let is_open = self.open.open(source, OpenLimit { max, members });
        if is_open {
            *self.held_by_source.entry(source).or_default() += 1;
        }
        is_open
    }

    fn close(&mut self, source: u64) {
        if let Some(held) = self.held_by_source.get_mut(&source).filter(|held| **held > 0) {
            *held -= 1;
            self.open.close(source);
        }
    }

    pub(crate) fn report(&self, now: Instant) -> SourceUsage {
        let is_used = self.rates.is_some() || !self.held_by_source.is_empty();
        if self.members() < 2 || !is_used {
            return SourceUsage::default();
        }
        let rates = self.rates.as_ref();
        SourceUsage {
            connect_rate: rates.map_or_else(Vec::new, |rates| rates.report(now)),
            connections: self.open.report(self.members()),
            ..SourceUsage::default()
        }
    }

    pub(crate) fn receive(&mut self, members: u32, reports: &[&SourceUsage], now: Instant) {
        self.members = members;
        let has_content = reports.iter().any(|report| !report.is_empty());
        if !std::mem::replace(&mut self.has_received, has_content) && !has_content {
            return;
        }
        let all = |of: fn(&SourceUsage) -> &Vec<TopSource>| {
            let reports = reports.iter();
            reports.flat_map(move |report| of(report)).copied()
        };
        let rates = self.rates.get_or_insert_with(|| SourceRates::new(SLOTS, now));
        rates.apply_reports(all(|report| &report.connect_rate));
        self.open.apply_reports(all(|report| &report.connections));
    }
}

impl World {
    /// A client of this source arrives at a member. Returns whether it is admitted.
    pub(crate) fn arrive(&mut self, via: usize, source: u64, per_second: f64) -> bool {
        let Some((process, now)) = self.process(via) else {
            return false;
        };
        let is_admitted = process.source_limiter.arrive(source, per_second, now);
        if !is_admitted {
            self.watch_sources(via);
        }
        is_admitted
    }

    /// The source opens a connection at a member. Returns whether it is admitted.
    pub(crate) fn hold(&mut self, via: usize, source: u64, max: u32) -> bool {
        let Some((process, _)) = self.process(via) else {
            return false;
        };
        let is_open = process.source_limiter.open(source, max);
        self.watch_sources(via);
        is_open
    }

    /// The source closes one of its connections there, if it has any.
    pub(crate) fn release(&mut self, via: usize, source: u64) {
        if let Some((process, _)) = self.process(via) {
            process.source_limiter.close(source);
        }
    }

    pub(crate) fn held_by(&self, source: u64) -> Vec<u32> {
        let held = self.instances.iter().map(|instance| {
            let process = instance.process.as_ref()?;
            process.source_limiter.held_by_source.get(&source).copied()
        });
        held.map(Option::unwrap_or_default).collect()
    }

    fn watch_sources(&mut self, instance: usize) {
        let Some((process, _)) = self.process(instance) else {
            return;
        };
        let source_limiter = &mut process.source_limiter;
        if source_limiter.members() > 1 && !std::mem::replace(&mut source_limiter.is_watched, true)
        {
            self.schedule(instance, Duration::ZERO, Task::ReportSources);
        }
    }

    /// Sends reports while there is something to report, and once afterwards.
    pub(crate) fn report_sources(&mut self, instance: usize) {
        let Some((process, now)) = self.process(instance) else {
            return;
        };
        let has_content = !process.source_limiter.report(now).is_empty();
        let has_sent = std::mem::replace(&mut process.source_limiter.has_sent, has_content);
        process.source_limiter.is_watched = has_content;
        if has_content || has_sent {
            self.changed(instance);
        }
        if has_content {
            self.schedule(instance, REPORT_INTERVAL, Task::ReportSources);
        }
    }
}
