//! Limits for each source: a `track-sc` rule, a stick table, and a rule that tests a counter in it.

use super::ImportContext;
use super::acl::{self, CounterTest};
use super::requests::Stage;
use crate::ledger::Line;
use crate::model::DraftListener;
use crate::note::NoteLevel;
use crate::ranges::IpRangeSet;
use crate::time;
use crate::value::TomlValue;

/// A `track-sc` rule.
struct Tracker<'a> {
    /// The N of `track-scN`.
    number: &'a str,
    key: String,
    table: &'a str,
    stage: Stage,
    /// The clients that it counts. `None` if that depends on more than the address.
    addresses: Option<IpRangeSet>,
}

struct Limit<'a> {
    line: &'a Line<'a>,
    test: CounterTest,
    section: &'a str,
    stage: Stage,
    addresses: IpRangeSet,
    /// The number of `track-sc` rules that HAProxy evaluates before this limit.
    earlier: usize,
}

#[derive(Default)]
pub(super) struct CounterRules<'a> {
    trackers: Vec<Tracker<'a>>,
    limits: Vec<Limit<'a>>,
}

/// A limit in the terms of tidegate.
struct Converted<'a> {
    table: &'a str,
    /// Whether `most` is a rate, in thousandths of a connection per second. Otherwise it is a
    /// number of concurrent connections.
    is_rate: bool,
    most: u64,
    prefixes: Vec<u64>,
    addresses: IpRangeSet,
}

impl<'a> CounterRules<'a> {
    /// `words`: `track-sc0 KEY [table NAME]`.
    pub(super) fn track(
        &mut self,
        words: &'a [String],
        section: &'a str,
        stage: Stage,
        addresses: Option<IpRangeSet>,
    ) {
        let Some((action, rest)) = words.split_first() else { return };
        let (key, rest) = acl::expression(rest);
        let (table, addresses) = match rest {
            [] => (section, addresses),
            [keyword, table] if keyword == "table" => (table.as_str(), addresses),
            _ => (section, None),
        };
        let number = action.trim_start_matches("track-sc");
        self.trackers.push(Tracker { number, key, table, stage, addresses });
    }

    pub(super) fn add(
        &mut self,
        line: &'a Line<'a>,
        test: &CounterTest,
        section: &'a str,
        stage: Stage,
        addresses: IpRangeSet,
    ) {
        let earlier = self.trackers.len();
        self.limits.push(Limit { line, test: test.clone(), section, stage, addresses, earlier });
    }

    /// Sets `source`, and returns the addresses that it applies to.
    pub(super) fn apply(
        &self,
        listener: &mut DraftListener,
        context: &ImportContext<'_>,
    ) -> Option<IpRangeSet> {
        let has_proxy = listener.settings.has("accept_proxy");
        let mut all: Vec<Converted<'_>> = Vec::new();
        for limit in &self.limits {
            let note = |level, text: &str| limit.line.note(level, &limit.test.counter, text);
            match (self.convert(limit, has_proxy, context), all.first()) {
                (Err(why), _) => note(NoteLevel::Closes, &why.to_string()),
                (Ok(next), Some(first)) if next.prefixes != first.prefixes => {
                    note(
                        NoteLevel::Closes,
                        "all limits of a listener count the same prefixes of addresses",
                    );
                }
                (Ok(next), first) => {
                    if first.is_some_and(|first| first.addresses != next.addresses) {
                        note(
                            NoteLevel::Todo,
                            "an address is exempt from all limits or from none: those that only some limits except are limited now",
                        );
                    }
                    all.push(next);
                }
            }
        }
        let lowest = |is_rate| {
            all.iter().filter(|limit| limit.is_rate == is_rate).map(|limit| limit.most).min()
        };
        if let Some(rate) = lowest(true) {
            let decimals = format!("{}.{:03}", rate / 1000, rate % 1000);
            let decimals = decimals.trim_end_matches('0').trim_end_matches('.');
            listener
                .settings
                .set("source.connects_per_second", TomlValue::Number(decimals.to_owned()));
        }
        listener.settings.set_some("source.concurrent", lowest(false));
        for (key, prefix) in
            ["source.prefix_v4", "source.prefix_v6"].into_iter().zip(&all.first()?.prefixes)
        {
            listener.settings.set(key, *prefix);
        }
        listener.counters.extend(all.iter().map(|limit| format!("stick-table {}", limit.table)));
        Some(IpRangeSet::union(all.iter().map(|limit| &limit.addresses)))
    }

    fn convert(
        &self,
        limit: &Limit<'a>,
        has_proxy: bool,
        context: &ImportContext<'_>,
    ) -> Result<Converted<'a>, LimitError> {
        let test = &limit.test;
        let mut trackers =
            self.trackers.iter().enumerate().filter(|(_, tracker)| match &test.tracker {
                Some(number) => tracker.number == number,
                None => tracker.table == test.table.as_deref().unwrap_or(limit.section),
            });
        let (Some((index, tracker)), None) = (trackers.next(), trackers.next()) else {
            return Err(LimitError::NoTracker);
        };
        let is_counted = index < limit.earlier;
        let is_same_table = test.table.as_deref().is_none_or(|table| table == tracker.table);
        let prefixes =
            prefixes(&tracker.key).filter(|prefixes| prefixes.is_empty() || test.tracker.is_some());
        let (Some(prefixes), Some(sources)) = (prefixes, &tracker.addresses) else {
            return Err(LimitError::OtherKey);
        };
        if !is_same_table || (test.tracker.is_some() && !is_counted) {
            return Err(LimitError::NotCounted);
        }
        if has_proxy && [limit.stage, tracker.stage].contains(&Stage::Connection) {
            return Err(LimitError::BehindProxy);
        }
        let table = context.tables.get(tracker.table).and_then(|proxy| proxy.last("stick-table"));
        let mut words =
            table.iter().flat_map(|table| &table.words).flat_map(|word| word.split(','));
        let argument =
            words.find_map(|word| word.strip_prefix(&test.counter)).ok_or(LimitError::NotStored)?;
        // A test that comes before `track-sc` does not count the new connection yet, so HAProxy
        // lets one more in.
        let allowed = test.count.saturating_add(u64::from(!is_counted));
        let period = time::haproxy(argument.trim_matches(['(', ')'])).filter(|period| *period > 0);
        let most = period.map_or(allowed, |period| allowed.saturating_mul(1_000_000) / period);
        if most == 0 || period.is_some() != test.counter.ends_with("rate") {
            return Err(LimitError::Unsupported);
        }
        if let Some(period) = period.filter(|period| *period != 1000) {
            let comment = format!(
                "HAProxy allows {allowed} connections at once in {}; tidegate allows those of one second at once",
                time::format(period)
            );
            limit.line.note(NoteLevel::Todo, &test.counter, comment);
        }
        let addresses = limit.addresses.within(sources);
        Ok(Converted { table: tracker.table, is_rate: period.is_some(), most, prefixes, addresses })
    }
}

/// Why a limit has no counterpart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum LimitError {
    #[error("needs exactly one track-sc rule for its counter in the same section")]
    NoTracker,
    #[error("tidegate counts by address, but track-sc has another key or condition")]
    OtherKey,
    #[error("track-sc does not count this connection in this table before the test")]
    NotCounted,
    #[error(
        "counts the address of the balancer in front; tidegate counts that in the PROXY header"
    )]
    BehindProxy,
    #[error("its stick-table does not store this counter")]
    NotStored,
    #[error("tidegate has no such limit")]
    Unsupported,
}

/// The prefix lengths of `src,ipmask(24,64)`; none for `src`.
fn prefixes(key: &str) -> Option<Vec<u64>> {
    if key == "src" {
        return Some(Vec::new());
    }
    let numbers = key.strip_prefix("src,ipmask(")?.strip_suffix(')')?;
    numbers.split(',').map(|number| number.parse().ok()).collect()
}
