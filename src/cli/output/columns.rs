//! Chooses the columns of a command's [`Table`], some of them for wide terminals only.

use super::table::{Cell, StyledText, Table, Tone};
use std::fmt::Write as _;

/// Which columns are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Width {
    /// The columns that fit a terminal of 80 characters, unless names and addresses are long.
    Narrow,
    /// All columns.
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
fn colored((text, tone): StyledText) -> String {
    let code = match tone {
        Tone::Good => 32,
        Tone::Warning => 33,
        Tone::Bad => 31,
        Tone::Plain | Tone::Heading | Tone::Title => return text,
    };
    format!("\x1b[{code}m{text}\x1b[0m")
}

/// A table of `rows`, built column by column.
pub(super) struct Columns<'r, T> {
    rows: Vec<&'r T>,
    style: TableStyle,
    table: Table,
}

impl<'r, T> Columns<'r, T> {
    pub(super) fn new(rows: impl IntoIterator<Item = &'r T>, style: impl Into<TableStyle>) -> Self {
        Self { rows: rows.into_iter().collect(), style: style.into(), table: Table::default() }
    }

    /// Adds a column. `>` before its heading aligns it to the right.
    pub(super) fn column(self, heading: &'static str, cell: impl Fn(&T) -> String) -> Self {
        self.column_if(true, heading, cell)
    }

    /// Adds a column to a wide table.
    pub(super) fn wide(self, heading: &'static str, cell: impl Fn(&T) -> String) -> Self {
        let is_wide = self.style.width == Width::Wide;
        self.column_if(is_wide, heading, cell)
    }

    /// Adds a column to a wide table, and to a narrow one unless all its values are equal.
    pub(super) fn if_different(self, heading: &'static str, cell: impl Fn(&T) -> String) -> Self {
        let differs = self.rows.windows(2).any(|pair| cell(pair[0]) != cell(pair[1]));
        let is_shown = differs || self.style.width == Width::Wide;
        self.column_if(is_shown, heading, cell)
    }

    pub(super) fn column_if(
        self,
        is_shown: bool,
        heading: &'static str,
        cell: impl Fn(&T) -> String,
    ) -> Self {
        if is_shown { self.with_column(heading, &cell) } else { self }
    }

    /// `dyn`, so that this is not compiled again for each column.
    fn with_column(mut self, heading: &'static str, cell: &dyn Fn(&T) -> String) -> Self {
        let is_colored = self.style.colors && heading == "STATE";
        let cells = self.rows.iter().map(|row| {
            let text = cell(row);
            let tone = if is_colored { Tone::of_state(&text) } else { Tone::Plain };
            Cell::uncut(text, tone)
        });
        self.table.column(heading, cells.collect());
        self
    }

    pub(super) fn print(&self) -> String {
        let mut out = String::new();
        for line in self.table.full_lines() {
            writeln!(out, "{}", line.into_iter().map(colored).collect::<String>().trim_end()).ok();
        }
        out
    }
}

/// A line for each label and its value, with the values aligned.
pub(super) fn labelled(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    let mut out = String::new();
    for (label, value) in rows {
        writeln!(out, "{label:<width$}  {}", value.trim_end()).ok();
    }
    out
}
