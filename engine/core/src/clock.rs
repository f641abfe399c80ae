//! The core's time, which comes in as an input.

use std::time::Duration;

/// Microseconds of the monotonic clock.
pub type Micros = u64;

pub(crate) fn micros(span: Duration) -> Micros {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// The most time that is reserved for an answer to reach its caller before the deadline.
const MAX_ANSWER_MARGIN_US: Micros = 500_000;

/// How long before its deadline a call stops waiting for its turn, if it had `timeout` left when it arrived.
pub fn answer_margin(timeout: Micros) -> Micros {
    (timeout / 4).min(MAX_ANSWER_MARGIN_US)
}
