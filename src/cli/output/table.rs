//! Rows of text in columns, for all commands. On the screen of `top`, a column that has no values
//! is left out, and those that matter least make room when the terminal is narrow.

use super::plain;
use ratatui::text::Span;
use std::cmp::Ordering;
use std::fmt::Display;
use tidegate_tier::sort::SharedSort as _;

/// Longer texts are cut here already: a client id may have 64 KB.
const CHARS_MAX: usize = 400;

/// Width from which a text may take space from other columns, except for the last column.
const WIDTH_MAX: usize = 32;

/// The last column is shown if it has at least this width.
const LAST_MIN: usize = 12;

/// What a value means. The text says the same: colours only make it quicker to find.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tone {
    #[default]
    Plain,
    Good,
    Warning,
    Bad,
    /// A column heading, or other static text.
    Heading,
    /// The title of a section.
    Title,
}

impl Tone {
    /// The tone for the state of an endpoint or a member. States of later releases are warnings.
    pub(crate) fn of_state(state: &impl Display) -> Self {
        match state.to_string().as_str() {
            "up" | "alive" => Self::Good,
            "down" | "ejected" | "lost" | "missing" | "deaf" => Self::Bad,
            "vanished" | "gone" | "removed" | "" => Self::Plain,
            _ => Self::Warning,
        }
    }
}

/// One value of a row.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) tone: Tone,
    /// For sorting.
    number: Option<f64>,
}

impl Cell {
    /// Text of any origin, without control characters.
    pub(crate) fn text(value: &(impl Display + ?Sized)) -> Self {
        let mut text = plain(value);
        if let Some((end, _)) = text.char_indices().nth(CHARS_MAX) {
            text.truncate(end);
            text.push('\u{2026}');
        }
        Self { text, tone: Tone::Plain, number: None }
    }

    /// Text that is not cut. It must have no control characters.
    pub(super) const fn uncut(text: String, tone: Tone) -> Self {
        Self { text, tone, number: None }
    }

    pub(crate) fn count(count: u64) -> Self {
        Self::whole(Some(count), |count| count.to_string())
    }

    /// [`Self::number`] for a whole number.
    pub(crate) fn whole(number: Option<u64>, written: impl FnOnce(u64) -> String) -> Self {
        let text = number.map_or_else(|| "-".to_owned(), written);
        Self { text, tone: Tone::Plain, number: number.map(|number| number as f64) }
    }

    /// `written` is what people read, `number` what rows are sorted by.
    pub(crate) fn number(number: Option<f64>, written: impl FnOnce(f64) -> String) -> Self {
        let text = number.map_or_else(|| "-".to_owned(), written);
        Self { text, tone: Tone::Plain, number }
    }

    pub(crate) fn with(self, tone: Tone) -> Self {
        Self { tone, ..self }
    }

    /// Numbers come before texts, the highest first.
    fn order(&self, other: &Self) -> Ordering {
        match (self.number, other.number) {
            (Some(one), Some(two)) => two.total_cmp(&one),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => self.text.cmp(&other.text),
        }
    }
}

/// `>` before the name aligns a column to the right.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    name: &'static str,
    /// Columns with the highest number are dropped first when the terminal is narrow; those with 0
    /// stay.
    drop_priority: u8,
}

impl Column {
    const fn is_right(self) -> bool {
        matches!(self.name.as_bytes(), [b'>', ..])
    }

    fn title(self) -> &'static str {
        self.name.trim_start_matches('>')
    }
}

/// Text in one tone.
pub(crate) type StyledText = (String, Tone);

/// The rows of one section.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
    /// Other columns make room until the last one has this width.
    last_width: usize,
}

impl Table {
    pub(crate) fn new<const N: usize>(columns: [(&'static str, u8); N]) -> Self {
        let columns = columns.map(|(name, drop_priority)| Column { name, drop_priority });
        Self { columns: columns.into(), rows: Vec::new(), last_width: LAST_MIN }
    }

    pub(crate) fn with_last_width(self, last_width: usize) -> Self {
        Self { last_width, ..self }
    }

    /// Keeps the first rows, and returns the number of the others.
    pub(crate) fn truncate(&mut self, rows: usize) -> usize {
        self.rows.drain(rows.min(self.rows.len())..).count()
    }

    /// Whether a value is bad.
    pub(crate) fn has_bad(&self) -> bool {
        self.rows.iter().flatten().any(|cell| cell.tone == Tone::Bad)
    }

    pub(crate) fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        debug_assert_eq!(N, self.columns.len());
        self.rows.push(cells.into());
    }

    /// Adds a column, with a cell for each row.
    pub(super) fn column(&mut self, name: &'static str, cells: Vec<Cell>) {
        self.columns.push(Column { name, drop_priority: 0 });
        self.rows.resize(cells.len(), Vec::new());
        for (row, cell) in self.rows.iter_mut().zip(cells) {
            row.push(cell);
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.rows.len()
    }

    /// Columns that have values, by which the rows can be sorted.
    pub(crate) fn names(&self) -> Vec<&'static str> {
        let names = self.columns.iter().map(|column| column.title());
        names
            .enumerate()
            .filter(|(index, _)| self.has_values(*index))
            .map(|(_, name)| name)
            .collect()
    }

    /// Rows that are equal in this column keep their order.
    pub(crate) fn sort(&mut self, name: &str) {
        let mut columns = self.columns.iter();
        if let Some(index) = columns.position(|column| column.title() == name) {
            self.rows.order_by(|one, other| one[index].order(&other[index]));
        }
    }

    /// Keeps the rows that contain this text, in lower case, in any column.
    pub(crate) fn filter(&mut self, text: &str) {
        if !text.is_empty() {
            let has = |cell: &Cell| cell.text.to_lowercase().contains(text);
            self.rows.retain(|row| row.iter().any(has));
        }
    }

    fn has_values(&self, column: usize) -> bool {
        self.rows.iter().any(|row| !matches!(row[column].text.as_str(), "-" | ""))
    }

    /// The heading and each row. `width`: of the terminal; none: as wide as the texts. The last
    /// column of a row takes up to `row_lines` lines before it is cut.
    pub(crate) fn lines(&self, width: Option<usize>, row_lines: usize) -> Vec<Vec<StyledText>> {
        if self.rows.is_empty() {
            return Vec::new();
        }
        let shown = self.fitted(width);
        let heading = self.heading();
        let rows = [&heading].into_iter().chain(&self.rows);
        rows.flat_map(|row| self.row_lines(row, &shown, width, row_lines)).collect()
    }

    /// The heading and each row, with all columns.
    pub(super) fn full_lines(&self) -> Vec<Vec<StyledText>> {
        let widths = (0..self.columns.len()).map(|index| (index, self.width_of(index)));
        let shown: Vec<_> = widths.collect();
        [&self.heading()]
            .into_iter()
            .chain(&self.rows)
            .map(|row| self.line(row, &shown, None))
            .collect()
    }

    fn heading(&self) -> Vec<Cell> {
        let cell = |column: &Column| Cell::uncut(column.title().to_owned(), Tone::Heading);
        self.columns.iter().map(cell).collect()
    }

    fn width_of(&self, column: usize) -> usize {
        let texts = self.rows.iter().map(|row| display_width(&row[column].text));
        texts.fold(self.columns[column].title().len(), usize::max)
    }

    fn row_lines(
        &self,
        row: &[Cell],
        shown: &[(usize, usize)],
        width: Option<usize>,
        lines_max: usize,
    ) -> Vec<Vec<StyledText>> {
        let mut lines = vec![self.line(row, shown, width)];
        let (Some((last, before)), Some(width), true) = (shown.split_last(), width, lines_max > 1)
        else {
            return lines;
        };
        let indent: usize = before.iter().map(|(_, widest)| widest + 2).sum();
        let available = width.saturating_sub(indent);
        let cell = &row[last.0];
        if available < LAST_MIN
            || display_width(&cell.text) <= available
            || self.columns[last.0].is_right()
        {
            return lines;
        }
        let mut parts = wrapped(&cell.text, available);
        if parts.len() > lines_max {
            let rest = parts.split_off(lines_max - 1).join(" ");
            parts.push(cut(&rest, available));
        }
        for (position, part) in parts.into_iter().enumerate() {
            if position > 0 {
                lines.push(vec![(" ".repeat(indent), Tone::Plain)]);
            }
            let line = lines.last_mut().expect("the first one is there");
            if position == 0 {
                line.pop();
            }
            line.push((part, cell.tone));
        }
        lines
    }

    /// The columns that fit, with their widths.
    fn fitted(&self, width: Option<usize>) -> Vec<(usize, usize)> {
        let last = self.columns.len().saturating_sub(1);
        let mut shown = Vec::new();
        for index in (0..self.columns.len()).filter(|index| self.has_values(*index)) {
            let widest = self.width_of(index);
            let is_limited = width.is_some() && index != last;
            shown.push((index, if is_limited { widest.min(WIDTH_MAX) } else { widest }));
        }
        let Some(width) = width else {
            return shown;
        };
        let needed = |shown: &[(usize, usize)]| -> usize {
            let widths = shown.iter().map(|(index, widest)| {
                2 + if *index == last { (*widest).min(self.last_width) } else { *widest }
            });
            widths.sum::<usize>().saturating_sub(2)
        };
        while needed(&shown) > width {
            let priorities = shown.iter().map(|(index, _)| self.columns[*index].drop_priority);
            match priorities.enumerate().max_by_key(|(_, drop_priority)| *drop_priority) {
                Some((position, drop_priority)) if drop_priority > 0 => shown.remove(position),
                _ => break,
            };
        }
        shown
    }

    fn line(
        &self,
        row: &[Cell],
        shown: &[(usize, usize)],
        width: Option<usize>,
    ) -> Vec<StyledText> {
        let mut available = width.unwrap_or(usize::MAX);
        let mut pieces = Vec::new();
        for (position, (index, widest)) in shown.iter().enumerate() {
            let is_last = position + 1 == shown.len();
            let cell = &row[*index];
            let is_right = self.columns[*index].is_right();
            let text = cut(
                &cell.text,
                if is_last && !is_right { available } else { *widest.min(&available) },
            );
            let blank = " ".repeat(widest.saturating_sub(display_width(&text)));
            let taken = display_width(&text) + blank.len();
            available = available.saturating_sub(taken + 2);
            if is_right {
                pieces.push((blank, Tone::Plain));
                pieces.push((text, cell.tone));
            } else {
                pieces.push((text, cell.tone));
                if !is_last {
                    pieces.push((blank, Tone::Plain));
                }
            }
            if !is_last {
                pieces.push(("  ".to_owned(), Tone::Plain));
            }
        }
        clip(&mut pieces, width.unwrap_or(usize::MAX));
        pieces
    }
}

/// Columns that a text takes on a terminal.
pub(crate) fn display_width(text: &str) -> usize {
    Span::raw(text).width()
}

/// Cuts a text that is wider than `width`, and marks it. It cuts between words, unless the first
/// one is too wide.
pub(crate) fn cut(text: &str, width: usize) -> String {
    if display_width(text) <= width {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut taken = 0;
    for c in text.chars() {
        taken += display_width(c.encode_utf8(&mut [0; 4]));
        if taken + 1 > width {
            if let Some(end) = out.trim_start().rfind(' ').filter(|_| c != ' ') {
                out.truncate(out.len() - out.trim_start().len() + end);
            }
            break;
        }
        out.push(c);
    }
    if width > 0 {
        out.push('\u{2026}');
    }
    out
}

/// Ends a line at the edge of the screen.
pub(crate) fn clip(line: &mut Vec<StyledText>, width: usize) {
    let mut available = width;
    for (text, _) in &mut *line {
        if display_width(text) > available {
            *text = cut(text, available);
        }
        available -= display_width(text).min(available);
    }
    line.retain(|(text, _)| !text.is_empty());
}

/// Lines of at most `width`, broken between words if there are any.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let mut word = word.to_owned();
        loop {
            let line = lines.last_mut().expect("it begins with one");
            let gap = usize::from(!line.is_empty());
            if display_width(line) + gap + display_width(&word) <= width {
                line.push_str(&" ".repeat(gap));
                line.push_str(&word);
                break;
            }
            if gap == 1 {
                lines.push(String::new());
                continue;
            }
            // A word that is wider than a line.
            let mut part = String::new();
            let mut rest = word.chars();
            while let Some(c) = rest.clone().next() {
                if display_width(&part) + display_width(c.encode_utf8(&mut [0; 4])) > width
                    && !part.is_empty()
                {
                    break;
                }
                part.push(c);
                rest.next();
            }
            word = rest.as_str().to_owned();
            line.push_str(&part);
            lines.push(String::new());
        }
    }
    if lines.last().is_some_and(String::is_empty) {
        lines.pop();
    }
    lines
}

/// A sparkline. Its highest value fills the line; unknown values are spaces.
pub(crate) fn sparkline(values: &[Option<f64>], width: usize) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    if values.is_empty() || width == 0 {
        return String::new();
    }
    let highest = values.iter().flatten().copied().fold(0.0_f64, f64::max);
    let bar = |part: &[Option<f64>]| {
        let Some(value) = part.iter().flatten().copied().reduce(f64::max) else {
            return ' ';
        };
        // Steps of the height, so that any value above zero differs from zero.
        let step = BARS.iter().zip(1..=8_u8).rev();
        let mut step = step.filter(|(_, step)| value > highest * f64::from(step - 1) / 8.0);
        step.next().map_or(BARS[0], |(bar, _)| *bar)
    };
    values.chunks(values.len().div_ceil(width)).map(bar).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new([("NAME", 0), (">COUNT", 0), (">RATE", 2), ("NOTE", 1)]);
        for (name, count, rate, note) in
            [("b", 2.0, None, "short"), ("a", 10.0, None, "a note that is longer than the others")]
        {
            let whole = |value: f64| format!("{value:.0}");
            table.row([
                Cell::text(name),
                Cell::number(Some(count), whole),
                Cell::number(rate, whole),
                Cell::text(note),
            ]);
        }
        table
    }

    fn texts(table: &Table, width: Option<usize>) -> Vec<String> {
        let line = |pieces: Vec<StyledText>| pieces.into_iter().map(|(text, _)| text).collect();
        table.lines(width, 1).into_iter().map(line).collect()
    }

    #[test]
    fn columns_without_values_are_left_out_and_others_make_room() {
        let all = [
            "NAME  COUNT  NOTE",
            "b         2  short",
            "a        10  a note that is longer than the others",
        ];
        assert_eq!(texts(&table(), None), all);
        assert_eq!(texts(&table(), Some(28))[2], "a        10  a note that is…");
        assert_eq!(texts(&table(), Some(20)), ["NAME  COUNT", "b         2", "a        10"]);
        for width in 0..20 {
            for line in texts(&table(), Some(width)) {
                assert!(display_width(&line) <= 11.max(width), "{width}: {line}");
            }
        }
        assert!(texts(&Table::new([("A", 0)]), None).is_empty());
    }

    #[test]
    fn a_long_text_continues_below_its_column() {
        let line = |pieces: Vec<StyledText>| pieces.into_iter().map(|(text, _)| text).collect();
        let lines: Vec<String> =
            table().lines(Some(30), usize::MAX).into_iter().map(line).collect();
        assert_eq!(
            lines[2..],
            ["a        10  a note that is", "             longer than the", "             others"]
        );
        assert_eq!(wrapped("ab abcdefgh i", 3), ["ab", "abc", "def", "gh", "i"]);
        assert_eq!(wrapped("日本", 1), ["日", "本"]);
    }

    #[test]
    fn rows_are_sorted_by_number_or_text_and_filtered_by_any_column() {
        let first = |table: &Table| texts(table, None)[1].clone();
        let mut table = table();
        assert_eq!(table.names(), ["NAME", "COUNT", "NOTE"]);
        table.sort("COUNT");
        assert!(first(&table).starts_with("a "));
        table.sort("NOTE");
        assert!(first(&table).starts_with("a "));
        table.filter("shor");
        assert!(first(&table).starts_with("b ") && table.len() == 1);
    }

    #[test]
    fn hostile_text_is_short_and_harmless() {
        let id = format!("\u{1b}[2J<b>{}", "x".repeat(65_000));
        let cell = Cell::text(&id);
        assert!(cell.text.starts_with("\u{fffd}[2J<b>xxx") && cell.text.chars().count() == 401);
        assert_eq!(cut("日本語", 5), "日本…");
        assert_eq!(
            (cut("is down: refused", 14), cut("is down", 3)),
            ("is down:…".into(), "is…".into())
        );
        assert_eq!(
            (cut("abc", 3), cut("abc", 2), cut("abc", 0)),
            ("abc".into(), "a…".into(), String::new())
        );
    }

    #[test]
    fn a_sparkline_fits_its_width_and_shows_every_peak() {
        let values: Vec<_> = (0..=8).map(|value| Some(f64::from(value))).collect();
        assert_eq!(sparkline(&values, 9), "▁▁▂▃▄▅▆▇█");
        assert_eq!(sparkline(&[Some(0.0), None, Some(0.0)], 3), "▁ ▁");
        let peak: Vec<_> =
            (0..100).map(|index| Some(if index == 50 { 1.0 } else { 0.0 })).collect();
        assert_eq!(sparkline(&peak, 10).matches('█').count(), 1);
        assert_eq!(sparkline(&[], 10), "");
    }
}
