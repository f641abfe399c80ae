//! Limits the number of unapplied commands, because new ones may cost far more than earlier ones.
//!
//! The window grows only in proportion to the commands that have cost about as much as expected. That takes a burst a
//! few round trips, but the cheap start of a burst says nothing about its rest, and renewals wait for all that is logged.

use super::estimates::{RecentMax, RecentSum, Work};
use crate::clock::Micros;

/// The window after idle time.
const MIN_WINDOW: f64 = 16.0;
/// How much each command widens it that was just in flight and applied.
const GROWTH: f64 = 2.0;
/// The first of those count twice, which saves a small burst a round trip without doubling a large window.
const STEEP_COUNT: f64 = 64.0;
/// What a batch may take beyond twice its estimate, for cold caches and scheduling.
const COST_TOLERANCE: Work = 20_000.0;

pub(super) fn window_after(applied_count: f64) -> f64 {
    MIN_WINDOW + GROWTH * (applied_count + applied_count.min(STEEP_COUNT))
}

pub(super) fn is_as_expected(estimated: Work, measured: Work) -> bool {
    measured <= 2.0 * estimated + COST_TOLERANCE
}

#[derive(Default)]
pub(super) struct Ramp {
    applied_count: RecentSum,
    /// The most commands that were in flight with one of those. Many sequential calls say little about a burst.
    depth: RecentMax,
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
