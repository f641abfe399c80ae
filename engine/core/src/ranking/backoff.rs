//! Makes repeated handovers for speed or priority die out (S42, choice of leader).
//!
//! The levels belong to the cluster: the leader changes them, and every member stores the newest that it has seen.
//! Times are not stored, so a restart begins the current wait again.

use crate::clock::Micros;
use crate::types::member_report::{BackoffCause, BackoffLevels};

/// The wait after one handover for speed. Each further one multiplies it by four.
const FIRST_SPEED_WAIT_US: Micros = 30_000_000;
const MAX_SPEED_LEVEL: u32 = 6;
const MAX_PRIORITY_LEVEL: u32 = 10;
/// The levels fall by one whenever a leader has had no reason to hand over for this long.
const DECAY_INTERVAL_US: Micros = 600_000_000;

#[derive(Default)]
pub(crate) struct Backoff {
    levels: BackoffLevels,
    speed_raised_at: Micros,
    calm_since: Micros,
}

impl Backoff {
    pub fn levels(&self) -> BackoffLevels {
        self.levels
    }

    pub fn adopt_if_newer(&mut self, now: Micros, levels: BackoffLevels) {
        if levels <= self.levels {
            return;
        }
        if levels.speed > self.levels.speed || levels.speed >= MAX_SPEED_LEVEL {
            self.speed_raised_at = now;
        }
        (self.levels, self.calm_since) = (levels, now);
    }

    fn set(&mut self, now: Micros, speed: u32, priority: u32) {
        self.levels = BackoffLevels {
            revision: self.levels.revision.saturating_add(1),
            speed: speed.min(MAX_SPEED_LEVEL),
            priority: priority.min(MAX_PRIORITY_LEVEL),
            ..self.levels
        };
        self.calm_since = now;
    }

    pub(super) fn raise_for_speed(&mut self, now: Micros, cause: BackoffCause) {
        self.levels.set_last_cause(cause);
        self.set(now, self.levels.speed.saturating_add(1), self.levels.priority);
        self.speed_raised_at = now;
    }

    pub(super) fn raise_for_priority(&mut self, now: Micros) {
        self.levels.set_last_cause(BackoffCause::Priority);
        self.set(now, self.levels.speed, self.levels.priority.saturating_add(1));
    }

    /// Whether the last handover for speed is too recent for another handover.
    pub(super) fn is_waiting(&self, now: Micros) -> bool {
        let Some(repeats) = self.levels.speed.min(MAX_SPEED_LEVEL).checked_sub(1) else { return false };
        now.saturating_sub(self.speed_raised_at) < FIRST_SPEED_WAIT_US.saturating_mul(4u64.pow(repeats))
    }

    pub(super) fn allows_speed_handover(&self, now: Micros, cause: BackoffCause) -> bool {
        match (self.levels.last_cause(), cause) {
            // Otherwise a preferred node would stay although it is slow whenever it leads.
            (BackoffCause::Priority, _) => true,
            // Leader-only work must not protect a failing disk.
            (BackoffCause::SlowWork, BackoffCause::SlowDisk) => true,
            _ => !self.is_waiting(now),
        }
    }

    /// How many times longer than at first a preferred voter must be healthy.
    pub(super) fn priority_factor(&self) -> u64 {
        1 << self.levels.priority.min(MAX_PRIORITY_LEVEL)
    }

    pub(super) fn postpone_decay(&mut self, now: Micros) {
        self.calm_since = now;
    }

    pub(super) fn decay(&mut self, now: Micros) {
        let BackoffLevels { speed, priority, .. } = self.levels;
        if (speed, priority) != (0, 0) && now.saturating_sub(self.calm_since) >= DECAY_INTERVAL_US {
            self.set(now, speed.saturating_sub(1), priority.saturating_sub(1));
        }
    }
}
