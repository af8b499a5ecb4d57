//! Values on the command line that clap cannot check by itself.

use std::time::Duration;
use tidegate_runtime::units::parse_duration;
use tidegate_tier::orders::REASON_BYTES_MAX;

/// Why a value is invalid. clap puts the option and the value before the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ArgumentError {
    #[error("write a number with a unit, such as 30m, 2h or 1d")]
    Duration,
    #[error("write a period such as 10m or 2h, or a time of day in UTC such as 14:30")]
    Since,
    #[error("write more than 0")]
    ZeroDuration,
    #[error("write seconds, 0.1 to 86400, or put --watch last")]
    Pause,
    #[error("write the path of a module, such as tidegate::health")]
    Module,
    #[error("write an IP address, with or without a port")]
    Server,
    #[error("longer than {REASON_BYTES_MAX} bytes")]
    LongReason,
    #[error("write a number from 1 to {max}, or reset")]
    Setting { max: u32 },
    #[error("write a number from 1 to {max}, or reset; `tidegate drain` sends it no clients")]
    ZeroSetting { max: u32 },
}

/// Parses a duration, also as the tables print it: `1 h 10 min`.
pub(super) fn span_of(text: &str) -> Result<Duration, ArgumentError> {
    let words: Vec<_> = text.split(' ').collect();
    let splits_number = words.windows(2).any(|pair| {
        pair[0].ends_with(char::is_numeric) && !pair[1].starts_with(char::is_alphabetic)
    });
    let compact = words.concat();
    // "mins" would become milliseconds.
    if splits_number || compact.contains("mins") {
        return Err(ArgumentError::Duration);
    }
    match parse_duration(&compact.replace("min", "m")) {
        Some(span) if span.is_zero() => Err(ArgumentError::ZeroDuration),
        span => span.ok_or(ArgumentError::Duration),
    }
}

/// The Unix milliseconds at which a period began that ends now, or at which it last was a time of
/// day in UTC. Never 0, which stands for no period.
pub(super) fn start_of(text: &str, now_ms: u64) -> Result<u64, ArgumentError> {
    const DAY_MS: u64 = 86_400_000;
    let ago_ms = if let Some(seconds) = seconds_of_day(text) {
        (now_ms + DAY_MS - seconds * 1000) % DAY_MS
    } else {
        let period = span_of(text).or(Err(ArgumentError::Since))?;
        period.as_millis().try_into().unwrap_or(u64::MAX)
    };
    Ok(now_ms.saturating_sub(ago_ms).max(1))
}

/// Reads `14:30` and `14:30:05`.
fn seconds_of_day(text: &str) -> Option<u64> {
    let (hours, rest) = text.split_once(':')?;
    let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let below = |part: &str, limit: u64| part.parse::<u64>().ok().filter(|number| *number < limit);
    Some(below(hours, 24)? * 3600 + below(minutes, 60)? * 60 + below(seconds, 60)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_a_period_as_tables_print_it_or_the_last_such_time_of_day() {
        let noon_ms = (10 * 24 + 12) * 3_600_000;
        for (text, ago_s) in [
            ("10m", 600),
            ("10min", 600),
            ("1 h 10 min", 4200),
            ("11:30", 1800),
            ("11:59:55", 5),
            ("13:00", 23 * 3600),
        ] {
            assert_eq!(start_of(text, noon_ms), Ok(noon_ms - ago_s * 1000), "{text}");
        }
        for text in ["", "10", "0s", "1 0m", "10mins", "24:00", "9:60", "9:", "1:2:3:4"] {
            assert_eq!(start_of(text, noon_ms), Err(ArgumentError::Since), "{text}");
        }
    }
}
