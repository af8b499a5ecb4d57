//! Rates and plots from the responses of `/api/v1/history`.

use crate::cli::output::rate;
use crate::cli::output::table::{Cell, StyledText, Tone, display_width, sparkline};
use tidegate_api::history::{HistoryView, InstanceHistory, Series};

/// Width of a plot in a table.
const SPARKLINE_WIDTH: usize = 10;

/// The value of the last step, which is the present.
pub(super) fn last(series: &[Option<f64>]) -> Cell {
    Cell::number(series.last().copied().flatten(), rate)
}

/// For values that a step without new clients does not have.
pub(super) fn last_known<T: Copy + Into<f64>>(series: &[Option<T>]) -> Option<f64> {
    series.iter().flatten().next_back().copied().map(Into::into)
}

/// A plot that fits a table.
pub(super) fn small_plot(series: &[Option<f64>]) -> Cell {
    // A flat line at zero has no information.
    if series.iter().flatten().all(|value| *value == 0.0) {
        return Cell::text("-");
    }
    Cell::text(&sparkline(series, SPARKLINE_WIDTH))
}

/// A day of the whole tier as plots over the width of the screen, with the highest and the last
/// value.
pub(super) fn plots(day: &HistoryView, width: usize) -> Vec<Vec<StyledText>> {
    let mut lines = Vec::new();
    for (name, values) in [
        ("clients", sum(day, |instance| &instance.connections)),
        ("connects/s", sum(day, |instance| &instance.connects_per_s)),
        ("refused/s", sum(day, |instance| &instance.refused_per_s)),
    ] {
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
fn sum<T: Copy + Into<f64>>(
    history: &HistoryView,
    series: fn(&InstanceHistory) -> &Series<T>,
) -> Series<f64> {
    let mut sums: Vec<Option<f64>> = Vec::new();
    for instance in &history.instances {
        for (index, value) in series(instance).iter().map(|value| value.map(Into::into)).enumerate()
        {
            match (sums.get_mut(index), value) {
                (None, _) => sums.push(value),
                (Some(sum), Some(value)) => *sum = Some(sum.unwrap_or(0.0) + value),
                (Some(_), None) => {}
            }
        }
    }
    sums
}
