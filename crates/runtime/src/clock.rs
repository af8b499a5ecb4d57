//! Wall time, for what people read and for timestamps that other hosts read. Everything else is
//! monotonic.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The monotonic time, which is virtual in tests that pause it.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Reads the wall clock as time since the Unix epoch. A parameter, so that tests have clocks that
/// are wrong.
pub type WallClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The system's clock.
pub fn system_clock() -> WallClock {
    Arc::new(wall_time)
}

/// A wall clock that follows the paused clock of a test.
#[cfg(any(test, feature = "simulation"))]
pub fn paused_clock() -> WallClock {
    let (wall, begun) = (wall_time(), now());
    Arc::new(move || wall + (now() - begun))
}

#[cfg(any(test, feature = "simulation"))]
thread_local! {
    /// While it is set, this thread's wall time follows its paused clock, and is the same in every run.
    pub static SIMULATION_START: std::cell::Cell<Option<Instant>> = const { std::cell::Cell::new(None) };
}

/// The system's time since the Unix epoch.
pub fn wall_time() -> Duration {
    #[cfg(any(test, feature = "simulation"))]
    if let Some(start) = SIMULATION_START.get() {
        return Duration::from_secs(1_800_000_000) + now().duration_since(start);
    }
    #[expect(clippy::disallowed_methods, reason = "the one place that reads wall time")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The wall time, in Unix milliseconds.
pub fn wall_ms() -> u64 {
    ms(wall_time())
}

/// Unix milliseconds.
pub fn unix_ms(clock: &WallClock) -> u64 {
    ms(clock())
}

/// Unix nanoseconds, which last until the year 2554.
pub fn unix_nanos(clock: &WallClock) -> u64 {
    u64::try_from(clock().as_nanos()).unwrap_or(u64::MAX)
}

fn ms(since_epoch: Duration) -> u64 {
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// Seconds since the epoch for operators, as in `2027-01-09 21:20:00 UTC`.
pub fn utc(unix_s: u64) -> String {
    let at =
        i64::try_from(unix_s).ok().and_then(|s| time::UtcDateTime::from_unix_timestamp(s).ok());
    let at = at.unwrap_or(time::UtcDateTime::MAX);
    format!("{} {:02}:{:02}:{:02} UTC", at.date(), at.hour(), at.minute(), at.second())
}
