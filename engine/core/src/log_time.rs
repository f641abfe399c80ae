//! The timestamps of entries (`Applied.time`). Log time follows the leader's clock and never goes backwards.
//!
//! If one leader's clock is far ahead, log time must not freeze until the other clocks catch up, or leases
//! would not expire. So while a later leader's clock is behind log time, log time advances at half speed
//! until the two meet.

use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::types::entry::EntryContext;
use crate::types::entry_context::{Context, Origin};
use crate::types::entry_kind::EntryKind;

const MIN_REPORTED_SECONDS: u64 = 5;

#[derive(Clone, Copy, Debug)]
pub(super) struct LogTime {
    /// The time of the newest entry, in microseconds since 1970.
    newest: u64,
    /// When this node first saw that timestamp, on its monotonic clock.
    at: Micros,
}

impl LogTime {
    pub fn new(newest: u64, now: Micros) -> Self {
        LogTime { newest, at: now }
    }

    /// Records the timestamp of an entry or a snapshot.
    pub fn observe(&mut self, time_us: u64, now: Micros) {
        if time_us > self.newest {
            *self = LogTime::new(time_us, now);
        }
    }

    /// Returns the time for this leader's next entry.
    pub fn next(&mut self, wall_us: u64, now: Micros) -> u64 {
        let passed = now.saturating_sub(self.at) / 2;
        let time_us = self.newest.saturating_add(passed).max(wall_us);
        // Update `at` only when the time advances, so that half microseconds are not lost to rounding.
        if time_us > self.newest {
            *self = LogTime::new(time_us, now);
        }
        time_us
    }

    /// Returns how far the next entry's time would be ahead of this node's clock, if that is worth a warning.
    pub fn seconds_ahead(mut self, local: &Local) -> Option<u64> {
        let seconds = self.next(local.wall_us, local.now).saturating_sub(local.wall_us) / 1_000_000;
        (local.wall_us > 0 && seconds >= MIN_REPORTED_SECONDS).then_some(seconds)
    }

    /// Returns the context of this leader's next entry. `frozen` is the time of the prepare step's round, if one is
    /// running. Log time advances immediately, because another entry may be created before raft appends this one.
    pub fn context(&mut self, local: &Local, frozen: Option<u64>, kind: EntryKind, origin: Origin) -> EntryContext {
        let newest = frozen.unwrap_or_else(|| self.next(local.wall_us, local.now));
        let time_us = if known_bugs::on(Bug::ClockGoesBack) { local.wall_us } else { newest };
        Context { kind, time_us, origin }.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_follows_the_clock_and_behind_one_that_was_ahead_goes_on_slowly_until_they_meet() {
        let second = 1_000_000;
        let mut time = LogTime::new(0, 0);
        for (story, now, wall, given) in [
            ("the leader's clock", 1, 1000, 1000),
            ("the same moment", 1, 1000, 1000),
            ("a clock that is set back by 8 s", 3, 994, 1001),
            ("it is still behind", 13, 1004, 1006),
            ("and has caught up", 19, 1010, 1010),
        ] {
            assert_eq!(time.next(wall * second, now * second), given * second, "{story}");
        }
        time.observe(2000 * second, 20 * second);
        assert_eq!(time.next(1011 * second, 20 * second), 2000 * second, "another leader's was an hour ahead");
        assert_eq!(time.next(1021 * second, 30 * second), 2005 * second);
        time.observe(1500 * second, 40 * second);
        assert_eq!(time.next(1031 * second, 40 * second), 2010 * second);
    }
}
