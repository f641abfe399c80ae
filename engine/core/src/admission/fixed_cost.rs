//! Tells a cost per batch, such as a sync, from a cost per command.
//!
//! With one command in each batch, the two look the same. Mistaking the first for the second would keep batches small,
//! and so cause the overload that admission is meant to handle.

use super::estimates::{UsualDuration, Work};
use super::meter::Sample;
use crate::clock::Micros;

/// A batch counts as at least its duration divided by 4 to the power of this.
const MAX_CONFIDENCE: i32 = 2;

#[derive(Default)]
pub(super) struct FixedCost {
    single_duration: UsualDuration,
    /// Rises with each batch whose further commands took hardly any time, and falls with each longer batch.
    confidence: i32,
}

impl FixedCost {
    /// The usual duration of a batch with one command.
    pub fn single_duration(&self) -> Micros {
        self.single_duration.get()
    }

    /// Returns the part of a batch's duration that is due to its commands.
    pub fn work_of(&mut self, sample: &Sample) -> Work {
        let duration = sample.duration as Work;
        if duration >= 1.5 * self.single_duration() as Work {
            self.confidence = self.confidence.saturating_sub(1).max(0);
        } else if sample.count > 1 {
            self.confidence = self.confidence.saturating_add(1).min(MAX_CONFIDENCE);
        }

        match sample.count {
            1 => self.single_duration.add(sample.duration),
            _ => self.single_duration.limit_to(sample.latency),
        }
        (duration - self.single_duration() as Work).max(duration * 0.25f64.powi(self.confidence))
    }
}
