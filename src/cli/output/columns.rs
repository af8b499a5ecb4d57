//! Text in aligned columns, some of them for wide terminals only.

use serde_json::Value;
use std::fmt::Write as _;

/// Which columns are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Width {
    /// Those that fit a terminal of 80 columns, unless names and addresses are long.
    Narrow,
    /// All.
    Wide,
}

/// Layout of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableStyle {
    /// Which columns are shown.
    pub width: Width,
    /// Colour the states, for a terminal.
    pub colors: bool,
}

impl From<Width> for TableStyle {
    fn from(width: Width) -> Self {
        Self { width, colors: false }
    }
}

/// Green: no action needed; yellow: check it; red: act. The codes are those of ECMA-48 §8.3.117.
fn color(state: &str) -> Option<&'static str> {
    match state {
        "up" | "alive" => Some("32"),
        "unproven" | "degraded" | "half_open" | "draining" | "full" | "indirect" | "leaving" => {
            Some("33")
        }
        "down" | "ejected" | "lost" => Some("31"),
        _ => None,
    }
}

/// Aligned columns. Widths are counted in characters, so wide glyphs would be misaligned; names contain none.
pub(super) struct Columns {
    right: Vec<bool>,
    shown: Vec<bool>,
    rows: Vec<Vec<String>>,
    /// The column to colour.
    states: Option<usize>,
}

impl Columns {
    /// A table with these rows. A column has a heading, which `>` aligns to the right, a minimum width, and the key of its values, which
    /// `cell` formats.
    pub(super) fn new(
        columns: &[(&str, Width, &str)],
        style: impl Into<TableStyle>,
        rows: &[&Value],
        cell: impl Fn(&Value, &str) -> String,
    ) -> Self {
        let TableStyle { width, colors } = style.into();
        let columns = || columns.iter();
        let names = columns().map(|(heading, ..)| heading.trim_start_matches('>').to_owned());
        let names: Vec<_> = names.collect();
        let cells = rows.iter().map(|row| columns().map(|(.., key)| cell(row, key)).collect());
        Self {
            right: columns().map(|(heading, ..)| heading.starts_with('>')).collect(),
            shown: columns()
                .map(|(_, min_width, _)| width == Width::Wide || *min_width == Width::Narrow)
                .collect(),
            states: names.iter().position(|name| colors && name == "STATE"),
            rows: [names].into_iter().chain(cells).collect(),
        }
    }

    pub(super) fn bare(columns: usize) -> Self {
        Self {
            right: vec![false; columns],
            shown: vec![true; columns],
            rows: Vec::new(),
            states: None,
        }
    }

    /// Leaves out a column that has no values, in wide tables as well.
    pub(super) fn hide(&mut self, heading: &str) {
        let names = self.rows.first().into_iter().flatten();
        for (shown, _) in self.shown.iter_mut().zip(names).filter(|(_, name)| *name == heading) {
            *shown = false;
        }
    }

    pub(super) fn row<const N: usize>(&mut self, cells: [String; N]) {
        debug_assert_eq!(N, self.right.len());
        self.rows.push(cells.into());
    }

    pub(super) fn print(&self) -> String {
        let width = |column: usize| {
            self.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.right.len()).map(width).collect();
        let mut out = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                if !self.shown[column] {
                    continue;
                }
                // Escape sequences take no space, so the padding is computed from the plain text.
                let padding = " ".repeat(widths[column] - cell.chars().count());
                let color = color(cell).filter(|_| self.states == Some(column));
                let cell = match color {
                    Some(code) => format!("\x1b[{code}m{cell}\x1b[0m"),
                    None => cell.clone(),
                };
                let wrote = if self.right[column] {
                    write!(line, "{padding}{cell}  ")
                } else {
                    write!(line, "{cell}{padding}  ")
                };
                debug_assert!(wrote.is_ok(), "a string takes everything");
            }
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }
}
