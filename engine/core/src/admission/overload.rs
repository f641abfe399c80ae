//! What a node reports about the calls that it has rejected for overload.

use crate::clock::Micros;

/// For how long a report stays after the last rejection, and for how long rejections must continue to be sustained.
const REPORT_US: Micros = 5_000_000;
/// A call with a shorter timeout can fail behind one slow command, on a cluster that is mostly idle. It is a little
/// below a second, because a call's timeout has shrunk by the time that it reaches the leader.
const MIN_ORDINARY_TIMEOUT_US: Micros = 800_000;
/// The longest pause between rejections that continue, if their timeout is unknown.
const DEFAULT_MAX_GAP_US: Micros = 500_000;

#[derive(Default)]
pub(crate) struct OverloadStatus {
    /// The calls on this node that have failed for overload.
    pub timeouts: u64,
    overloaded_until: Micros,
    /// When the current series of rejections began, and by when the next one must follow to belong to it.
    series_began_at: Micros,
    series_ends_at: Micros,
    sustained_until: Micros,
}

impl OverloadStatus {
    /// Records the rejection of a call. `timeout` is `None` if this node does not know it.
    pub fn note_rejection(&mut self, now: Micros, timeout: Option<Micros>) {
        self.overloaded_until = now.saturating_add(REPORT_US);

        // A call fails only after most of its timeout. If the next one follows within about that time, the node has
        // been busy for at least half of it.
        let max_gap = match timeout {
            Some(timeout) if timeout < MIN_ORDINARY_TIMEOUT_US => return,
            Some(timeout) => timeout.saturating_add(timeout / 2),
            None => DEFAULT_MAX_GAP_US,
        };
        if now >= self.series_ends_at {
            self.series_began_at = now;
        }
        self.series_ends_at = self.series_ends_at.max(now.saturating_add(max_gap));

        if now.saturating_sub(self.series_began_at) >= REPORT_US {
            self.sustained_until = self.overloaded_until;
        }
    }

    pub fn is_overloaded(&self, now: Micros) -> bool {
        now < self.overloaded_until
    }

    pub fn is_sustained(&self, now: Micros) -> bool {
        now < self.sustained_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Micros = 1000;

    /// Rejects one call in each interval for 20 s. Returns the times at which the overload counted as sustained.
    fn sustained_times(timeout: Option<Micros>, interval: Micros) -> Vec<Micros> {
        let mut status = OverloadStatus::default();
        let mut times = Vec::new();
        for now in (0..40_000 * MILLI).step_by(100 * MILLI as usize) {
            if now <= 20_000 * MILLI && now % interval == 0 {
                status.note_rejection(now, timeout);
                assert!(status.is_overloaded(now));
            }
            times.extend(status.is_sustained(now).then_some(now));
        }
        times
    }

    #[test]
    fn s39_overload_is_sustained_from_five_seconds_of_rejections_until_five_seconds_after_them() {
        for (timeout, interval) in [(Some(5000 * MILLI), 5000), (Some(950 * MILLI), 1000), (None, 200)] {
            let times = sustained_times(timeout, interval * MILLI);
            assert_eq!((times[0], times[times.len() - 1], times.len()), (5000 * MILLI, 24_900 * MILLI, 200));
        }
    }

    #[test]
    fn s39_short_timeouts_and_occasional_rejections_are_not_sustained_overload() {
        let cases = [(Some(200 * MILLI), 100), (Some(1000 * MILLI), 2000), (Some(5000 * MILLI), 10_000), (None, 1000)];
        for (timeout, interval) in cases {
            assert!(sustained_times(timeout, interval * MILLI).is_empty(), "{timeout:?} every {interval} ms");
        }
    }
}
