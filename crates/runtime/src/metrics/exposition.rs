//! The text of a scrape, in the `OpenMetrics` format or the older Prometheus format.
//!
//! Several collectors may write the same family (one per pool, for example), but the format
//! requires each family once and in one piece, so they are merged.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::ops::Bound;

/// Content type of [`super::Metrics::encode`] (`OpenMetrics` 1.0).
pub const OPEN_METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Content type of [`plain_text`] (Prometheus text format 0.0.4).
pub const PLAIN_TEXT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Debug, PartialEq)]
struct Family<'t> {
    name: &'t str,
    help: &'t str,
    kind: &'t str,
    samples: Vec<&'t str>,
}

/// Splits a scrape into families, in the order of their first header. Samples follow their header,
/// as the encoder writes them.
fn families(text: &str) -> Vec<Family<'_>> {
    let mut families: Vec<Family<'_>> = Vec::new();
    let mut indices = HashMap::new();
    let mut current = None;
    for line in text.lines() {
        if let Some((name, help)) = header(line, "# HELP ") {
            let index = *indices.entry(name).or_insert_with(|| {
                families.push(Family { name, help, kind: "", samples: Vec::new() });
                families.len() - 1
            });
            current = Some(index);
        } else if let Some((_, kind)) = header(line, "# TYPE ") {
            let Some(family) = current.and_then(|index| families.get_mut(index)) else {
                continue;
            };
            if family.kind.is_empty() {
                family.kind = kind;
            } else if family.kind != kind {
                // Two collectors disagree on the type. The later one is dropped, so that the rest
                // of the scrape stays valid.
                crate::error!(family = family.name, kind, "metric family registered twice");
                current = None;
            }
        } else if !line.starts_with('#')
            && let Some(family) = current.and_then(|index| families.get_mut(index))
        {
            family.samples.push(line);
        }
    }
    families
}

fn header<'t>(line: &'t str, keyword: &str) -> Option<(&'t str, &'t str)> {
    let rest = line.strip_prefix(keyword)?;
    Some(rest.split_once(' ').unwrap_or((rest, "")))
}

/// The counters of the old process by series, so that they continue after a takeover.
#[derive(Debug, Default)]
pub(super) struct InheritedCounters(BTreeMap<String, f64>);

impl InheritedCounters {
    pub(super) fn read(scrape: &str) -> Self {
        let families = families(scrape).into_iter().filter(survives_takeover);
        let samples = families.flat_map(|family| family.samples);
        let series = samples.filter_map(|sample| {
            let (series, value) = sample.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        });
        Self(series.collect())
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        for (series, value) in &other.0 {
            if let Some(own) = self.0.get_mut(series) {
                *own -= value;
            }
        }
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "whole counts")]
    pub(super) fn sum(&self, prefix: &str) -> u64 {
        let from = self.0.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(|(series, _)| series.starts_with(prefix)).map(|(_, n)| *n as u64).sum()
    }

    fn add_to(&self, sample: &str) -> Option<String> {
        let (series, value) = sample.rsplit_once(' ')?;
        let inherited = self.0.get(series).filter(|inherited| **inherited > 0.0)?;
        let value: f64 = value.parse().ok()?;
        Some(format!("{series} {}", value + inherited))
    }
}

/// Whether the family continues after a takeover: tidegate's own counters and histograms do, those
/// of the process do not.
fn survives_takeover(family: &Family<'_>) -> bool {
    ["counter", "histogram"].contains(&family.kind) && family.name.starts_with("tidegate_")
}

/// Writes each family once, with all its samples, and the end mark.
pub(super) fn merged(text: &str, inherited: &InheritedCounters) -> String {
    let mut out = String::with_capacity(text.len() + 8);
    for mut family in families(text) {
        let sums: Vec<String>;
        if survives_takeover(&family) && !inherited.0.is_empty() {
            let sum = |sample: &&str| {
                let sum = inherited.add_to(sample);
                sum.unwrap_or_else(|| (*sample).to_owned())
            };
            sums = family.samples.iter().map(sum).collect();
            family.samples = sums.iter().map(String::as_str).collect();
        }
        write_family(&mut out, &family, family.name, family.kind);
    }
    out.push_str("# EOF\n");
    out
}

/// Converts a scrape to the Prometheus text format 0.0.4, in which the name of a counter's family
/// has `_total` and there is no info type. For curl, promtool and agents that do not request
/// `OpenMetrics`.
pub fn plain_text(open_metrics: &str) -> String {
    let mut out = String::with_capacity(open_metrics.len());
    for family in families(open_metrics) {
        match family.kind {
            "counter" => {
                write_family(&mut out, &family, &format!("{}_total", family.name), "counter");
            }
            "info" => write_family(&mut out, &family, &format!("{}_info", family.name), "gauge"),
            "unknown" => write_family(&mut out, &family, family.name, "untyped"),
            kind => write_family(&mut out, &family, family.name, kind),
        }
    }
    out
}

fn write_family(out: &mut String, family: &Family<'_>, name: &str, kind: &str) {
    let wrote = writeln!(out, "# HELP {name} {}\n# TYPE {name} {kind}", family.help);
    debug_assert!(wrote.is_ok(), "a string takes everything");
    for sample in &family.samples {
        out.push_str(sample);
        out.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWICE: &str = "# HELP a A.\n# TYPE a counter\na_total{p=\"1\"} 1\n# HELP b B.\n# TYPE b gauge\nb 2\n\
                         # HELP a A.\n# TYPE a counter\na_total{p=\"2\"} 3\n# EOF\n";

    #[test]
    fn families_of_two_collectors_become_one() {
        assert_eq!(
            merged(TWICE, &InheritedCounters::default()),
            "# HELP a A.\n# TYPE a counter\na_total{p=\"1\"} 1\na_total{p=\"2\"} 3\n\
             # HELP b B.\n# TYPE b gauge\nb 2\n# EOF\n"
        );
    }

    #[test]
    fn counters_continue_from_those_of_the_old_process() {
        let scrape = |accepted, open, sum| {
            format!(
                "# HELP tidegate_a A.\n# TYPE tidegate_a counter\ntidegate_a_total{{l=\"x y\"}} {accepted}\n\
                 # HELP tidegate_g G.\n# TYPE tidegate_g gauge\ntidegate_g {open}\n\
                 # HELP tidegate_h H.\n# TYPE tidegate_h histogram\ntidegate_h_sum {sum}\n\
                 # HELP process_c C.\n# TYPE process_c counter\nprocess_c_total 1\n# EOF\n"
            )
        };
        let inherited = InheritedCounters::read(&scrape(9_007_199_254_740_000_u64, 5, 0.25));
        assert_eq!(merged(&scrape(7, 6, 1.5), &inherited), scrape(9_007_199_254_740_007, 6, 1.75));
    }

    #[test]
    fn family_of_two_kinds_keeps_the_first() {
        let text = "# HELP a A.\n# TYPE a counter\na_total 1\n# HELP a A.\n# TYPE a gauge\na 2\n";
        assert_eq!(
            merged(text, &InheritedCounters::default()),
            "# HELP a A.\n# TYPE a counter\na_total 1\n# EOF\n"
        );
    }

    #[test]
    fn plain_text_names_counters_with_total_and_infos_as_gauges() {
        let text = "# HELP a A.\n# TYPE a counter\na_total 1\n# HELP i I.\n# TYPE i info\ni_info{v=\"1\"} 1\n# EOF\n";
        assert_eq!(
            plain_text(text),
            "# HELP a_total A.\n# TYPE a_total counter\na_total 1\n\
             # HELP i_info I.\n# TYPE i_info gauge\ni_info{v=\"1\"} 1\n"
        );
    }
}
