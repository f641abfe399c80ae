//! Limits the number of unapplied commands, because new ones may cost far more than earlier ones.
//!
//! Commands that fill this window are a *trial*. If they cost about as much as expected, the window no longer applies
//! to the commands that have waited for them, unless round trips are short.

use super::estimates::{RecentMax, RecentSum, Work};
use crate::clock::Micros;

/// The window after idle time.
const MIN_WINDOW: f64 = 16.0;
/// How much each command widens it that was just in flight and applied.
const GROWTH: f64 = 2.0;
/// The first of those count twice, which saves a small burst a round trip without doubling a large window.
const STEEP_COUNT: f64 = 64.0;
/// What a trial may take beyond twice its estimate, for cold caches and scheduling.
const TRIAL_TOLERANCE: Work = 20_000.0;

pub(super) fn window_after(applied_count: f64) -> f64 {
    MIN_WINDOW + GROWTH * (applied_count + applied_count.min(STEEP_COUNT))
}

pub(super) fn is_as_expected(estimated: Work, measured: Work) -> bool {
    measured <= 2.0 * estimated + TRIAL_TOLERANCE
}

#[derive(Default)]
pub(super) struct Ramp {
    applied_count: RecentSum,
    /// The most commands that were in flight with one of those. Many sequential calls say little about a burst.
    depth: RecentMax,
    /// The window does not apply to commands that arrived before this time.
    pub trial_passed_at: Micros,
}

impl Ramp {
    pub fn window(&self, now: Micros, period: Micros) -> f64 {
        window_after(self.applied_count.get(now, period).min(self.depth.get(now, period)))
    }

    /// Records commands that were applied, and cost about as much as expected.
    pub fn widen(&mut self, now: Micros, period: Micros, count: u64, depth: u64) {
        self.applied_count.add(now, period, count as f64);
        self.depth.add(now, period, depth as f64);
    }
}
