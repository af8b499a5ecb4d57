//! The log: levels, formats and the thread that writes to standard output.

mod batches;
mod fields;
pub mod journal;
pub mod limiter;
mod line;
pub mod recorder;
pub mod repeats;
pub mod split;
mod target;

pub use line::AccessLine;
pub use target::LogTarget;
#[doc(hidden)]
pub use tracing;
pub use tracing::field::display;

use crate::clock::wall_time;
use batches::Batches;
use fields::QuotedFields;
use recorder::EventRecorder;
use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::RefCell;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// `log.format`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One object per line.
    Json,
}

/// Lines that may wait for a slow output. Further ones are dropped, because a stuck terminal must
/// not stop a worker.
const QUEUE_LINES: usize = 32 * 1024;

type FormatLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// The changeable parts of the global subscriber.
struct Controls {
    filter: reload::Handle<EnvFilter, Registry>,
    format: reload::Handle<FormatLayer, Registry>,
    writer: NonBlocking,
    refused_lines: Arc<AtomicUsize>,
    /// Whether the filter lets the access log through. [`access`] bypasses the subscriber, so it
    /// needs this copy, and that of the format in `is_json`.
    logs_access: AtomicBool,
    is_json: AtomicBool,
    instance: String,
}

impl Controls {
    fn set_filter(&self, filter: EnvFilter) {
        self.logs_access.store(logs_access(&filter), Relaxed);
        // This only fails when the subscriber is gone.
        self.filter.reload(filter).ok();
    }
}

/// Empty if the process has another subscriber.
static CONTROLS: OnceLock<Controls> = OnceLock::new();

/// Installs the global subscriber, unless the process has one already (tests, the demo). Dropping
/// the guard flushes the log. `instance` is the name in the access log.
pub fn start(level: &str, lines: LogFormat, instance: &str) -> WorkerGuard {
    let refused_lines = Arc::default();
    let (writer, guard) = NonBlockingBuilder::default()
        .buffered_lines_limit(QUEUE_LINES)
        .lossy(true)
        .thread_name("tidegate-log")
        .finish(Batches::new(std::io::stdout(), Arc::clone(&refused_lines)));
    let logs_access = AtomicBool::new(logs_access(&filter(level)));
    let is_json = AtomicBool::new(lines == LogFormat::Json);
    let (format, format_handle) = reload::Layer::new(format(lines, writer.clone()));
    let (filter, filter_handle) = reload::Layer::new(filter(level));
    let lines = format.with_filter(filter);
    let recorder = EventRecorder.with_filter(filter_fn(recorder::is_recorded));
    // `Err`: there is a subscriber already, and it stays.
    if Registry::default().with(lines).with(recorder).try_init().is_ok() {
        let controls = Controls {
            filter: filter_handle,
            format: format_handle,
            writer,
            refused_lines,
            logs_access,
            is_json,
            instance: instance.to_owned(),
        };
        // This can only happen once, because there is one global subscriber.
        let _first = CONTROLS.set(controls);
    }
    guard
}

/// The name of the instance, for the lines of the access log that [`access`] does not write.
pub fn instance() -> Option<impl tracing::Value> {
    CONTROLS.get().map(|controls| display(&controls.instance))
}

/// Lines that found the queue full, or that the output has refused.
pub fn lost_lines() -> usize {
    CONTROLS.get().map_or(0, |controls| {
        controls.writer.error_counter().dropped_lines() + controls.refused_lines.load(Relaxed)
    })
}

const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];

/// Why the level of the log was not changed.
#[derive(Debug, thiserror::Error)]
pub enum LogLevelError {
    /// The instance is embedded in a program with its own subscriber.
    #[error("the log is that of another program")]
    Embedded,
    /// No log level has this name.
    #[error("{0:?} is no level; one of {levels}", levels = LEVELS.join(", "))]
    Level(String),
    /// The name of the module is invalid.
    #[error(transparent)]
    Module(#[from] tracing_subscriber::filter::ParseError),
}

/// Sets the level of one module or of all, until the next reload.
pub fn set_level(level: &str, module: Option<&str>) -> Result<(), LogLevelError> {
    let controls = CONTROLS.get().ok_or(LogLevelError::Embedded)?;
    let level = level.to_ascii_lowercase();
    if !LEVELS.contains(&level.as_str()) {
        return Err(LogLevelError::Level(level));
    }
    let directives = match module {
        None => directives(&level).to_owned(),
        Some(module) => {
            let now = controls.filter.with_current(ToString::to_string).unwrap_or_default();
            format!("{now},{module}={level}")
        }
    };
    controls.set_filter(EnvFilter::try_new(&directives)?);
    Ok(())
}

/// Applies the level and the format of a reload.
pub fn change(level: &str, lines: LogFormat) {
    let Some(controls) = CONTROLS.get() else {
        return;
    };
    controls.set_filter(filter(level));
    controls.is_json.store(lines == LogFormat::Json, Relaxed);
    // This only fails when the subscriber is gone.
    controls.format.reload(format(lines, controls.writer.clone())).ok();
}

/// Writes a line of the access log, whose fields `add_fields` adds. A program with its own
/// subscriber gets none.
pub fn access(message: &str, add_fields: impl FnOnce(&mut AccessLine)) {
    thread_local! {
        static LINE: RefCell<AccessLine> = RefCell::default();
    }
    let Some(controls) = CONTROLS.get().filter(|controls| controls.logs_access.load(Relaxed))
    else {
        return;
    };
    let format = if controls.is_json.load(Relaxed) { LogFormat::Json } else { LogFormat::Text };
    LINE.with_borrow_mut(|line| {
        line.begin(format, wall_time(), message);
        line.word("instance", &controls.instance);
        add_fields(line);
        // A full queue drops the line, and reports no error.
        controls.writer.make_writer().write_all(line.end()).ok();
    });
}

/// Whether `filter` enables the access log. Directives for spans and fields are ignored, because
/// its lines bypass the subscriber.
fn logs_access(filter: &EnvFilter) -> bool {
    let directives = filter.to_string();
    let plain = directives.split(',').filter(|one| !one.is_empty() && !one.contains(['[', ']']));
    let targets = plain.collect::<Vec<_>>().join(",").parse::<Targets>();
    targets.is_ok_and(|targets| targets.would_enable(line::TARGET, &tracing::Level::INFO))
}

fn format<W>(format: LogFormat, writer: W) -> FormatLayer
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    let lines = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(false);
    match format {
        LogFormat::Text => lines.fmt_fields(QuotedFields).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    }
}

fn filter(level: &str) -> EnvFilter {
    EnvFilter::try_new(directives(level)).unwrap_or_else(|_invalid| EnvFilter::new("info"))
}

/// Logs panics like other errors. The standard library's hook writes to stderr on the panicking
/// thread, and would block a worker forever if stderr is a pipe that is not read.
pub fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let location = panic.location().map(ToString::to_string);
        let backtrace = Backtrace::capture();
        crate::error!(
            thread = thread.name().unwrap_or("unnamed"),
            location = location.as_deref().unwrap_or("unknown"),
            message = message(panic.payload()),
            backtrace = (backtrace.status() == BacktraceStatus::Captured)
                .then(|| tracing::field::display(&backtrace)),
            "internal error: task panicked"
        );
    }));
}

fn message(payload: &dyn Any) -> &str {
    let formatted = || payload.downcast_ref::<String>().map(String::as_str);
    let text = payload.downcast_ref::<&str>().copied();
    text.or_else(formatted).unwrap_or("no message")
}

/// The filter for `log.level`. A plain `debug` or `trace` only applies to tidegate: its
/// dependencies log whole DNS messages and every round of gossip. To see these, name the modules.
fn directives(level: &str) -> &str {
    match level.trim() {
        "debug" => "info,tidegate=debug",
        "trace" => "info,tidegate=trace",
        others => others,
    }
}

#[cfg(test)]
mod tests {
    use crate::log::*;
    use tracing_subscriber::filter::LevelFilter;

    #[test]
    fn the_level_and_its_modules_decide_on_the_access_log() {
        for (level, expected) in [
            ("info", true),
            ("debug", true),
            ("warn", false),
            ("off", false),
            ("hickory_proto=debug", false),
            ("warn,tidegate=info", true),
            ("warn,tidegate::access=info", true),
            ("info,tidegate::access=off", false),
            ("info,[probe{a=1}]=trace", true),
        ] {
            assert_eq!(logs_access(&filter(level)), expected, "{level}");
        }
    }

    #[test]
    fn a_single_level_applies_to_tidegate_and_a_list_is_used_unchanged() {
        for (level, expected) in [
            ("debug", "tidegate=debug,info"),
            (" trace ", "tidegate=trace,info"),
            ("warn", "warn"),
            ("off", "off"),
            ("debug,tidegate=debug", "tidegate=debug,debug"),
            ("info,hickory_proto=debug", "hickory_proto=debug,info"),
        ] {
            let filter = EnvFilter::try_new(directives(level)).unwrap();
            assert_eq!(filter.to_string(), expected, "{level}");
        }
        let filter = EnvFilter::new(directives("debug"));
        assert_eq!(filter.max_level_hint(), Some(LevelFilter::DEBUG));
    }
}
