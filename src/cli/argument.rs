//! Values on the command line that clap cannot check by itself.

use std::time::Duration;
use tidegate_runtime::units::parse_duration;
use tidegate_tier::orders::REASON_BYTES_MAX;

/// Why a value is invalid. clap puts the option and the value before the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ArgumentError {
    #[error("write a number with a unit, such as 30m, 2h or 1d")]
    Duration,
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

pub(super) fn span_of(text: &str) -> Result<Duration, ArgumentError> {
    match parse_duration(text) {
        Some(span) if span.is_zero() => Err(ArgumentError::ZeroDuration),
        span => span.ok_or(ArgumentError::Duration),
    }
}
