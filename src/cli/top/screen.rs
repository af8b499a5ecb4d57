//! What is on the screen of `tidegate top`, and what the keys do. Neither knows the terminal: a
//! screen is a list of lines.

use super::history::plots;
use super::queries::{PollUpdate, TopQuery, TopResponses};
use super::sections::{PROBLEMS_SHOWN, TopSection, summary};
use crate::cli::api_client::ClientError;
use crate::cli::output::table::{StyledText, Table, Tone, clip, cut, display_width};
use crate::cli::output::{clock, plain};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use std::fmt::Write as _;
use tidegate_runtime::clock::wall_ms;

/// Lines, including the title, that each section gets before any gets more, in rounds. In a
/// terminal of 24 lines, the first three rounds fit: three brokers, three instances with an old
/// process, and three problems of two lines.
const ROUNDS: [[usize; 7]; 4] =
    [[1; 7], [3, 5, 6, 1, 1, 1, 1], [7, 5, 6, 1, 1, 1, 1], [7, 6, 7, 4, 3, 1, 1]];

/// With fewer lines only the chosen section is shown.
const HEIGHT_MIN: usize = 12;

const HELP: [&str; 13] = [
    "Tab, left, right   choose a section",
    "up, down, PgUp ... scroll in it",
    "Enter, 1 to 7      show it alone, with whole texts; again: all",
    "s                  sort it by the next column",
    "/                  show only rows with a text, in all sections",
    "p, space           pause: nothing changes, and nothing is asked",
    "?, h               this help",
    "q, Ctrl-C          quit",
    "",
    "Times are UTC. Rates are of the last 10 s.",
    "CONNACK is the median time of a login.",
    "`tidegate why CLIENT` has the history of a client.",
    "`tidegate pools --wide` has more about the brokers.",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyAction {
    Continue,
    Quit,
}

/// What the keys and the screen are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Sections,
    /// A text for the filter is typed.
    Filter,
    Help,
}

#[derive(Default)]
pub(super) struct Screen {
    responses: TopResponses,
    /// The query that failed, and why.
    failure: Option<(TopQuery, String)>,
    chosen: usize,
    is_alone: bool,
    scrolled: [usize; 7],
    sorts: [Option<&'static str>; 7],
    filter: String,
    mode: Mode,
    is_paused: bool,
}

impl Screen {
    pub(super) const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Returns the error if a retry cannot fix it.
    pub(super) fn apply(&mut self, update: PollUpdate) -> Result<(), ClientError> {
        match update {
            PollUpdate::Response(query, response) => {
                if self.failure.as_ref().is_some_and(|(failed, _)| *failed == query) {
                    self.failure = None;
                }
                if let Err(error) = self.responses.insert(query, &response) {
                    self.failure = Some((query, format!("{:#}", anyhow::Error::from(error))));
                }
            }
            PollUpdate::NoResponse(query, why) => self.failure = Some((query, why)),
            PollUpdate::Fatal(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn press(&mut self, key: KeyEvent) -> KeyAction {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return if key.code == KeyCode::Char('c') {
                KeyAction::Quit
            } else {
                KeyAction::Continue
            };
        }
        if self.mode == Mode::Filter {
            self.edit_filter(key.code);
            return KeyAction::Continue;
        }
        let sections = TopSection::ALL.len();
        let scrolled = &mut self.scrolled[self.chosen];
        match key.code {
            KeyCode::Char('q') => return KeyAction::Quit,
            KeyCode::Char('?' | 'h') | KeyCode::Esc if self.mode == Mode::Help => {
                self.mode = Mode::Sections;
            }
            KeyCode::Char('?' | 'h') => self.mode = Mode::Help,
            KeyCode::Char('p' | ' ') => self.is_paused = !self.is_paused,
            KeyCode::Char('/') => self.mode = Mode::Filter,
            KeyCode::Char('s') => self.sort(),
            KeyCode::Char(digit @ '1'..='7') => {
                let chosen = usize::from(digit as u8 - b'1');
                self.is_alone = !(self.is_alone && self.chosen == chosen);
                self.chosen = chosen;
            }
            KeyCode::Tab | KeyCode::Right => self.chosen = (self.chosen + 1) % sections,
            KeyCode::BackTab | KeyCode::Left => {
                self.chosen = (self.chosen + sections - 1) % sections;
            }
            KeyCode::Enter => self.is_alone = !self.is_alone,
            KeyCode::Esc if self.is_alone => self.is_alone = false,
            KeyCode::Esc => self.filter.clear(),
            KeyCode::Up => *scrolled = scrolled.saturating_sub(1),
            KeyCode::Down => *scrolled += 1,
            KeyCode::PageUp => *scrolled = scrolled.saturating_sub(10),
            KeyCode::PageDown => *scrolled += 10,
            KeyCode::Home => *scrolled = 0,
            KeyCode::End => *scrolled = usize::MAX / 2,
            _ => {}
        }
        KeyAction::Continue
    }

    fn edit_filter(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(c) if self.filter.len() < 200 => self.filter.push(c),
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Enter => self.mode = Mode::Sections,
            KeyCode::Esc => {
                self.filter.clear();
                self.mode = Mode::Sections;
            }
            _ => {}
        }
    }

    /// After the last column, the order is that of the instance again.
    fn sort(&mut self) {
        let names = TopSection::ALL[self.chosen].table(&self.responses).names();
        let sort = &mut self.sorts[self.chosen];
        let next = match *sort {
            None => 0,
            Some(sort) => {
                names.iter().position(|name| *name == sort).map_or(0, |offset| offset + 1)
            }
        };
        *sort = names.get(next).copied();
    }

    /// At most `height` lines of `width` columns.
    pub(super) fn lines(&mut self, width: usize, height: usize) -> Vec<Vec<StyledText>> {
        let mut lines = vec![self.heading(width)];
        if let Some((_, why)) = &self.failure {
            let message = format!("NO ANSWER, trying again: {}", plain(why));
            lines.push(vec![(cut(&message, width), Tone::Bad)]);
        }
        let footer = self.footer(width);
        let has_footer = self.mode == Mode::Filter || height >= HEIGHT_MIN;
        let available = height.saturating_sub(lines.len() + usize::from(has_footer));
        if self.mode == Mode::Help {
            let help = HELP.iter().map(|line| vec![(cut(line, width), Tone::Plain)]);
            lines.extend(help.take(available));
        } else {
            lines.extend(self.sections(width, available));
        }
        if has_footer {
            lines.resize(height.saturating_sub(1).max(1), Vec::new());
            lines.push(footer);
        }
        lines.truncate(height);
        for line in &mut lines {
            clip(line, width);
        }
        lines
    }

    fn heading(&self, width: usize) -> Vec<StyledText> {
        let (state, tone) = summary(&self.responses);
        let at = clock(wall_ms());
        let at = at.get(11..19).unwrap_or_default();
        let at = if self.is_paused { "PAUSED".to_owned() } else { format!("{at} UTC") };
        let state = cut(&state, width);
        let available = width.saturating_sub(display_width(&state));
        if available <= display_width(&at) {
            return vec![(state, tone)];
        }
        let blank = " ".repeat(available - display_width(&at));
        vec![(state, tone), (blank, Tone::Plain), (at, Tone::Plain)]
    }

    fn footer(&self, width: usize) -> Vec<StyledText> {
        let text = if self.mode == Mode::Filter {
            format!("rows with: {}_   Enter keeps it, Esc clears it", self.filter)
        } else if self.filter.is_empty() {
            "q quit  ? help  Tab choose  Enter alone  s sort  / filter  p pause".to_owned()
        } else {
            format!("only rows with \"{}\"  Esc shows all  ? help", self.filter)
        };
        vec![(cut(&text, width), Tone::Heading)]
    }

    fn sections(&mut self, width: usize, height: usize) -> Vec<Vec<StyledText>> {
        let is_alone = self.is_alone || height + 2 < HEIGHT_MIN;
        let mut parts = Vec::new();
        for (index, section) in TopSection::ALL.iter().enumerate() {
            if is_alone && index != self.chosen {
                continue;
            }
            let mut table = section.table(&self.responses);
            table.filter(&self.filter.to_lowercase());
            if let Some(sort) = self.sorts[index] {
                table.sort(sort);
            }
            let (left_out, row_lines) = match section {
                _ if is_alone => (0, usize::MAX),
                TopSection::Problems => (table.truncate(PROBLEMS_SHOWN), 2),
                _ => (0, 1),
            };
            let mut lines = table.lines(Some(width), row_lines);
            // These sections need no column names, and space is scarce.
            let has_names =
                is_alone || !matches!(section, TopSection::Problems | TopSection::Timeline);
            if !has_names && !lines.is_empty() {
                lines.remove(0);
            }
            let plots = match section {
                TopSection::Timeline => plots(&self.responses.day, width),
                _ => Vec::new(),
            };
            parts.push(SectionLayout { index, table, left_out, lines, has_names, plots });
        }
        let wanted = parts.iter().map(|part| (part.index, part.height()));
        let shares = shares(height, &wanted.collect::<Vec<_>>(), self.chosen);
        let parts = parts.into_iter().zip(shares);
        parts.flat_map(|(part, share)| self.part(part, width, share)).collect()
    }

    /// Title, plots if there is room for events as well, column names, and the rows that fit.
    fn part(&mut self, part: SectionLayout, width: usize, share: usize) -> Vec<Vec<StyledText>> {
        let SectionLayout { index, table, left_out, mut lines, has_names, plots } = part;
        if share == 0 {
            return Vec::new();
        }
        let plots = if share >= plots.len() + 4 || lines.is_empty() { plots } else { Vec::new() };
        let available = share - 1;
        let names = (has_names && !lines.is_empty()).then(|| lines.remove(0));
        let shown = available.saturating_sub(plots.len() + usize::from(names.is_some()));
        let scrolled = &mut self.scrolled[index];
        *scrolled = (*scrolled).min(lines.len().saturating_sub(shown));
        let hidden = lines.len().saturating_sub(shown) + left_out;
        let mut out = vec![self.title(index, &table, hidden, width)];
        out.extend(plots);
        out.extend(names);
        out.extend(lines.into_iter().skip(self.scrolled[index]).take(shown));
        out.truncate(share);
        out
    }

    fn title(&self, index: usize, table: &Table, hidden: usize, width: usize) -> Vec<StyledText> {
        let section = TopSection::ALL[index];
        let mark = if index == self.chosen { '>' } else { ' ' };
        let (name, nothing, _) = section.parts();
        let mut title = format!("{mark}{} {name}", index + 1);
        if table.len() == 0 {
            let nothing = if self.filter.is_empty() { nothing } else { "no such rows" };
            title.extend([": ", nothing]);
        }
        if let Some(sort) = self.sorts[index] {
            title.extend([", by ", sort]);
        }
        if hidden > 0 {
            write!(title, ", {hidden} more").ok();
        }
        let title = cut(&title, width);
        let rest = width.saturating_sub(display_width(&title) + 1);
        let tone = match section {
            TopSection::Problems if table.has_bad() => Tone::Bad,
            TopSection::Problems if table.len() > 0 => Tone::Warning,
            _ => Tone::Title,
        };
        vec![(title, tone), (" ".to_owned(), Tone::Plain), ("─".repeat(rest), Tone::Heading)]
    }
}

/// A section before it is known how many lines it gets.
struct SectionLayout {
    index: usize,
    table: Table,
    /// Rows that only the section alone shows.
    left_out: usize,
    lines: Vec<Vec<StyledText>>,
    /// Whether the first line has the names of the columns.
    has_names: bool,
    plots: Vec<Vec<StyledText>>,
}

impl SectionLayout {
    fn height(&self) -> usize {
        1 + self.lines.len() + self.plots.len()
    }
}

/// How many lines each section gets. `wanted`: number and height of each. After the [`ROUNDS`]
/// follow the chosen one, and one line each in turn, so that a long list leaves room for the next.
fn shares(height: usize, wanted: &[(usize, usize)], chosen: usize) -> Vec<usize> {
    let mut left = height;
    let mut take = |wanted: usize| {
        let taken = wanted.min(left);
        left -= taken;
        taken
    };
    let mut shares = vec![0; wanted.len()];
    for round in ROUNDS {
        for (share, (index, wanted)) in shares.iter_mut().zip(wanted) {
            *share += take((*wanted).min(round[*index]) - *share);
        }
    }
    for (share, (index, wanted)) in shares.iter_mut().zip(wanted) {
        if *index == chosen {
            *share += take(wanted - *share);
        }
    }
    loop {
        let mut has_grown = false;
        for (share, (_, wanted)) in shares.iter_mut().zip(wanted) {
            if *share < *wanted && take(1) == 1 {
                *share += 1;
                has_grown = true;
            }
        }
        if !has_grown {
            return shares;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// A tier as the API describes it, with hostile names.
    fn screen() -> Screen {
        let mut screen = Screen::default();
        let endpoint = |last: u8, state: &str| {
            json!({ "address": format!("10.0.0.{last}:1883"), "state": state, "cluster_connections": 270, "why": "connection refused",
                    "latency_ms": 0.4 })
        };
        let curve = |value: f64| vec![value; 60];
        let evil = "\u{1b}]0;owned\u{7}<script>";
        let responses = [
            (
                TopQuery::Status,
                json!({ "name": "lb-1", "ready": true, "phase": "ready", "members": 2 }),
            ),
            (
                TopQuery::Pools,
                json!({ "pools": [{ "name": "emqx", "endpoints": [endpoint(1, "up"), endpoint(2, "down"), endpoint(3, "up")] }] }),
            ),
            (
                TopQuery::Members,
                json!({ "members": [
                    { "id": "lb-1", "state": "alive", "connections": 500, "self": true, "version": "0.1.0", "config_fingerprint": "a" },
                    { "id": "lb-2", "state": "lost", "connections": 312, "self": false, "version": "0.1.0", "config_fingerprint": "a" },
                ] }),
            ),
            (
                TopQuery::Problems,
                json!({ "problems": [{ "instance": "lb-1, lb-2", "level": "error", "for_s": 42, "advice": "look at its log",
                    "text": "broker 10.0.0.2:1883 is down: connection refused" }] }),
            ),
            (
                TopQuery::Recent,
                json!({ "instances": [{ "instance": "lb-1", "connects_per_s": curve(3.2), "refused_per_s": curve(0.0),
                    "cpu_percent": curve(1.2), "memory_mb": vec![31; 60] }],
                    "endpoints": [{ "pool": "emqx", "address": "10.0.0.2:1883", "connects_per_s": curve(0.0),
                    "failures_per_s": curve(2.0), "connack_median_ms": vec![2; 60], "connack_p99_ms": [8, null] }] }),
            ),
            (
                TopQuery::Day,
                json!({ "instances": [{ "connections": [1, 5, 3] }, { "connections": [null, 5, 3] }] }),
            ),
            (
                TopQuery::Events,
                json!({ "events": [{ "at_ms": 1, "instance": "lb-1", "level": "info", "text": "first" },
                                   { "at_ms": 2, "instance": "lb-1", "level": "warn", "text": evil }] }),
            ),
            (
                TopQuery::Busiest,
                json!({ "busiest": [{ "kind": "client_id", "name": evil.repeat(4000), "connects": 118, "refused": 2, "bytes": 20321,
                    "last_reason": "endpoint_closed", "last_ago_s": 3, "instances": ["lb-1"] }] }),
            ),
        ];
        for (query, response) in responses {
            screen.apply(PollUpdate::Response(query, response)).unwrap();
        }
        screen
    }

    fn texts(screen: &mut Screen, width: usize, height: usize) -> Vec<String> {
        let line = |pieces: Vec<StyledText>| pieces.into_iter().map(|(text, _)| text).collect();
        screen.lines(width, height).into_iter().map(line).collect()
    }

    fn press(screen: &mut Screen, key: char) -> KeyAction {
        screen.press(KeyCode::Char(key).into())
    }

    #[test]
    fn a_terminal_of_80_columns_and_24_lines_shows_all_sections_in_order() {
        let lines = texts(&mut screen(), 80, 24);
        assert_eq!(lines.len(), 24);
        let text = lines.join("\n");
        let mut offset = 0;
        for part in [
            "lb-1 ready, instances 2, clients 500",
            "1 Problems",
            "error",
            "connection refused; look",
            "2 Brokers",
            "10.0.0.2:1883",
            "down",
            "3 Instances",
            "lb-1 *",
            "4 Last 24 hours",
            "warn",
            "5 Busiest clients",
            "118",
            "6 Overrides and bans: no drains",
            "7 Listeners",
            "q quit",
        ] {
            let found = text[offset..].find(part);
            offset += found.unwrap_or_else(|| panic!("{part} in order in\n{text}"));
        }
        assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
    }

    #[test]
    fn many_problems_leave_room_for_a_tier_of_three_and_no_word_is_cut() {
        let mut screen = screen();
        let member = |id| json!({ "id": id, "state": "alive" });
        let members = json!({ "members": (["lb-1", "lb-2", "lb-2.old-d35b", "lb-3"].map(member)) });
        let problem = |number| json!({ "level": "warn", "text": format!("problem-{number}"), "advice": "unbroken ".repeat(40) });
        let problems = json!({ "problems": (1..=14).map(problem).collect::<Vec<_>>() });
        screen.apply(PollUpdate::Response(TopQuery::Members, members)).unwrap();
        screen.apply(PollUpdate::Response(TopQuery::Problems, problems)).unwrap();
        let text = texts(&mut screen, 80, 24).join("\n");
        for part in [
            "Problems, 11 more",
            "problem-3",
            "10.0.0.1:",
            "10.0.0.2:",
            "10.0.0.3:",
            "lb-3",
            "unbroken…",
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        assert!(!text.contains("problem-4"), "{text}");
        assert_eq!(text.matches(" un").count(), text.matches(" unbroken").count(), "{text}");
    }

    #[test]
    fn any_size_is_filled_and_never_exceeded() {
        let mut screen = screen();
        for key in ["", "2", "?", "?/x"] {
            for c in key.chars() {
                press(&mut screen, c);
            }
            let widths = [0, 1, 2, 5, 13, 20, 37, 60, 80, 200];
            let sizes =
                widths.map(|width| [0, 1, 2, 3, 5, 11, 12, 24, 60].map(|height| (width, height)));
            for (width, height) in sizes.into_iter().flatten() {
                let lines = texts(&mut screen, width, height);
                assert!(lines.len() <= height, "{width}x{height}");
                for line in lines {
                    assert!(display_width(&line) <= width, "{width}x{height}: {line}");
                }
            }
        }
        let mut screen = Screen::default();
        assert!(texts(&mut screen, 20, 5)[0].starts_with("no answer yet"));
    }

    #[test]
    fn keys_choose_sort_filter_and_pause() {
        let mut screen = screen();
        press(&mut screen, '2');
        let lines = texts(&mut screen, 100, 24);
        assert!(
            lines[1].starts_with(">2 Brokers ") && lines[3].contains("10.0.0.2:1883"),
            "{lines:#?}"
        );
        press(&mut screen, 's');
        let lines = texts(&mut screen, 100, 24);
        assert!(lines[1].contains("by BROKER") && lines[3].contains("10.0.0.1:1883"), "{lines:#?}");
        press(&mut screen, '2');
        for c in "/10.0.0.2".chars() {
            press(&mut screen, c);
        }
        assert_eq!(screen.press(KeyCode::Enter.into()), KeyAction::Continue);
        let lines = texts(&mut screen, 100, 30).join("\n");
        assert!(
            lines.contains("broker 10.0.0.2:1883 is down") && !lines.contains("10.0.0.3"),
            "{lines}"
        );
        screen.press(KeyCode::Esc.into());
        assert!(texts(&mut screen, 100, 30).join("\n").contains("10.0.0.3"));
        press(&mut screen, 'p');
        assert!(screen.is_paused() && texts(&mut screen, 80, 24)[0].ends_with("PAUSED"));
        let control_c = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        assert_eq!(screen.press(control_c), KeyAction::Quit);
        assert_eq!(press(&mut screen, 'q'), KeyAction::Quit);
    }

    #[test]
    fn a_failure_is_shown_above_the_last_data_until_the_next_response() {
        let mut screen = screen();
        screen.apply(PollUpdate::NoResponse(TopQuery::Status, "cannot connect".into())).unwrap();
        let lines = texts(&mut screen, 80, 24);
        assert!(lines[1].starts_with("NO ANSWER, trying again: cannot connect"), "{lines:#?}");
        assert!(lines.join("\n").contains("10.0.0.2:1883"));
        let status = json!({ "name": "lb-1", "ready": false, "phase": "draining" });
        screen.apply(PollUpdate::Response(TopQuery::Status, status)).unwrap();
        let lines = texts(&mut screen, 80, 24);
        assert!(
            lines[0].starts_with("lb-1 NOT READY: draining") && !lines[1].contains("NO ANSWER")
        );
    }

    #[test]
    fn an_instance_that_refuses_some_queries_is_shown_with_the_data_of_the_others() {
        let mut screen = screen();
        for query in [TopQuery::Problems, TopQuery::Recent, TopQuery::Day] {
            screen.apply(PollUpdate::Response(query, Value::Null)).unwrap();
        }
        let text = texts(&mut screen, 80, 30).join("\n");
        for part in ["broker 10.0.0.2:1883 is down", "instance lb-2 is lost", "270"] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
    }

    #[test]
    fn a_long_list_leaves_room_for_the_others() {
        let wanted: Vec<_> = [2, 100, 4, 200, 50, 1, 3].into_iter().enumerate().collect();
        let shares = shares(22, &wanted, 0);
        assert_eq!(shares.iter().sum::<usize>(), 22);
        assert_eq!((shares[0], shares[2]), (2, 4));
        assert!(shares[1] >= 4 && shares[3] >= 4 && shares[4] >= 3);
        assert_eq!(super::shares(0, &wanted, 1), [0; 7]);
    }

    #[test]
    fn the_help_fits_80_columns() {
        assert!(HELP.iter().all(|line| display_width(line) <= 80));
    }
}
