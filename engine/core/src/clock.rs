//! The core's time, which comes in as an input.

use std::time::Duration;

/// Microseconds of the monotonic clock.
pub type Micros = u64;

pub(crate) fn micros(span: Duration) -> Micros {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
