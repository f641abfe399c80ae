//! Makes repeated handovers for speed or priority die out (S42, choice of leader).
//!
//! The levels belong to the cluster: the leader changes them, and every member stores the newest that it has seen.
//! Times are not stored, so a restart begins the current wait again.

use super::SLOW_FACTOR;
use crate::clock::Micros;
use crate::types::member_report::{BackoffCause, BackoffLevels};

/// The wait after one handover for speed. Each further one multiplies it by four.
const FIRST_SPEED_WAIT_US: Micros = 30_000_000;
const MAX_SPEED_LEVEL: u32 = 6;
const MAX_PRIORITY_LEVEL: u32 = 10;
/// The levels fall by one whenever a leader has had no reason to hand over for this long.
const DECAY_INTERVAL_US: Micros = 600_000_000;
/// A leader that stops sooner may be in a restart loop.
const PLANNED_STOP_AFTER_US: Micros = 30_000_000;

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

    pub(super) fn raise_for_speed(&mut self, now: Micros, mut cause: BackoffCause, mut delay_ms: u64) {
        // Otherwise two faults could take turns at being the worse one.
        if self.is_waiting(now) {
            cause = cause.max(self.levels.last_cause());
            delay_ms = delay_ms.max(self.levels.last_delay_ms);
        }
        self.levels.set_last_cause(cause);
        self.levels.last_delay_ms = delay_ms;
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

    /// The wait that leader-only work has caused must not protect a leader with a worse fault.
    pub(super) fn allows_speed_handover(&self, now: Micros, cause: BackoffCause, delay_ms: u64) -> bool {
        let is_much_slower = delay_ms > self.levels.last_delay_ms.saturating_mul(SLOW_FACTOR);
        cause > self.levels.last_cause() || is_much_slower || !self.is_waiting(now)
    }

    /// Forgets the handovers for priority if this leader has had no reason to hand over for a while.
    pub(super) fn reset_priority_if_calm(&mut self, now: Micros) {
        if self.levels.priority > 0 && now.saturating_sub(self.calm_since) >= PLANNED_STOP_AFTER_US {
            self.set(now, self.levels.speed, 0);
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
