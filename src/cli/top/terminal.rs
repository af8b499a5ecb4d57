//! The terminal of `tidegate top`: draws the screen, reads keys, and restores the terminal, also
//! after a panic, SIGTERM or the end of an ssh connection.

use super::queries::Poller;
use super::screen::{KeyAction, Screen};
use crate::cli::api_client::Client;
use crate::cli::output::table::{StyledText, Tone};
use anyhow::{Context as _, bail};
use ratatui::Frame;
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use ratatui::crossterm::style::force_color_output;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use rustix::termios::tcgetwinsize;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::TryRecvError;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

/// How long to wait for a key before responses are processed.
const KEY_TIMEOUT: Duration = Duration::from_millis(200);

/// How often the time and the responses are redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// How long the program may take to end after a signal. Reading from a terminal that is gone never
/// returns.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Restores the terminal on drop.
struct RestoreGuard;

impl Drop for RestoreGuard {
    fn drop(&mut self) {
        // After a panic the hook of ratatui has done it, and the message is on the screen.
        if !std::thread::panicking() {
            // If this fails, the terminal is gone.
            ratatui::try_restore().ok();
        }
    }
}

pub(super) fn run(client: Client, colors: bool) -> anyhow::Result<()> {
    let is_ending = watch_signals().context("cannot listen for signals")?;
    let poller = Poller::start(client).context("cannot start a thread")?;
    // The library would follow NO_COLOR even with `--color always`.
    force_color_output(colors);
    let _guard = RestoreGuard;
    let mut terminal = ratatui::try_init().context("cannot use the terminal")?;
    let mut screen = Screen::default();
    let (mut drawn, mut is_new) = (Instant::now(), true);
    while !is_ending.load(Ordering::Relaxed) {
        loop {
            match poller.updates.try_recv() {
                Ok(update) => screen.apply(update)?,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    bail!("internal error: the polling thread has ended")
                }
            }
        }
        if is_new || drawn.elapsed() >= REDRAW_INTERVAL {
            terminal.draw(|frame| draw(frame, &mut screen, colors))?;
            (drawn, is_new) = (Instant::now(), false);
        }
        if !event::poll(KEY_TIMEOUT)? {
            continue;
        }
        is_new = true;
        match event::read()? {
            Event::Key(key) if key.kind != KeyEventKind::Release => {
                if screen.press(key) == KeyAction::Quit {
                    break;
                }
                poller.pause(screen.is_paused());
            }
            // `clear` would ask the terminal for its cursor, and fail over a slow connection.
            Event::Resize(width, height) => terminal.resize(Rect::new(0, 0, width, height))?,
            _ => {}
        }
    }
    Ok(())
}

fn draw(frame: &mut Frame<'_>, screen: &mut Screen, colors: bool) {
    let area = frame.area();
    let lines = screen.lines(area.width.into(), area.height.into());
    for (line, y) in lines.into_iter().zip(area.top()..area.bottom()) {
        let line: Line<'_> = line.into_iter().map(|piece| span(piece, colors)).collect();
        frame.buffer_mut().set_line(area.left(), y, &line, area.width);
    }
}

fn span((text, tone): StyledText, colors: bool) -> Span<'static> {
    let style = Style::new();
    let (color, modifier) = match tone {
        Tone::Plain => (None, Modifier::empty()),
        Tone::Good => (Some(Color::Green), Modifier::empty()),
        Tone::Warning => (Some(Color::Yellow), Modifier::empty()),
        Tone::Bad => (Some(Color::Red), Modifier::BOLD),
        Tone::Heading => (Some(Color::Cyan), Modifier::empty()),
        Tone::Title => (None, Modifier::BOLD),
    };
    let style = style.add_modifier(modifier);
    Span::styled(text, color.filter(|_| colors).map_or(style, |color| style.fg(color)))
}

/// Whether the program has to end: for a signal, or because the terminal is gone. Ctrl-C is a key
/// here.
fn watch_signals() -> io::Result<Arc<AtomicBool>> {
    let is_ending = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_ending);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let signals = {
        let _entered = runtime.enter();
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
                _ = interrupt.recv() => {}
                // Not every program that ends a terminal sends a signal.
                () = terminal_closed() => {}
            }
        }
    };
    let thread = std::thread::Builder::new().name("tidegate-signals".to_owned());
    thread.spawn(move || {
        runtime.block_on(signals);
        flag.store(true, Ordering::Relaxed);
        let signalled = Instant::now();
        while signalled.elapsed() < EXIT_TIMEOUT {
            std::thread::park_timeout(EXIT_TIMEOUT);
        }
        ratatui::try_restore().ok();
        #[expect(
            clippy::exit,
            reason = "the main thread hangs in a read from a terminal that is gone"
        )]
        std::process::exit(1);
    })?;
    Ok(is_ending)
}

async fn terminal_closed() {
    while tcgetwinsize(io::stdin()).is_ok() {
        tokio::time::sleep(EXIT_TIMEOUT).await;
    }
}
