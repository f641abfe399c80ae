//! Randomises the delay before a retry.

use std::time::Duration;

/// Returns a random time between half of `span` and all of it.
pub fn jitter(span: Duration) -> Duration {
    let part = getrandom::u32().unwrap_or(0) % 1024;
    span / 2 + span / 2 * part / 1024
}
