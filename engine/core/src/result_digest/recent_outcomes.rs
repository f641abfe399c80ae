//! The outcomes that this node has seen itself, for comparisons that the sums cannot make (S17 divergence).
//!
//! A sum depends on every earlier outcome of its window. A durable state machine that stopped while it applied a
//! batch is ahead of its notes, so its node has a *gap*: it knows no sum until the window ends. The same goes for
//! a node that restores a snapshot without a sum. If a follower or its leader has a gap, the follower lists its
//! outcomes there one by one.

use std::collections::VecDeque;

use crate::types::wire::DigestMark;

/// The maximum number of outcomes that are remembered.
const MAX_OUTCOMES: usize = 16_384;

/// The outcomes that count: exceptions, and results if the cluster verifies them. Each `sum` is the digest of that
/// outcome alone.
#[derive(Default)]
pub(crate) struct RecentOutcomes {
    /// `outcomes` is complete after this index.
    after: u64,
    outcomes: VecDeque<DigestMark>,
}

impl RecentOutcomes {
    pub fn starting_after(index: u64) -> Self {
        RecentOutcomes { after: index, outcomes: VecDeque::new() }
    }

    pub fn complete_after(&self) -> u64 {
        self.after
    }

    pub fn add(&mut self, index: u64, digest: u64) {
        self.outcomes.push_back(DigestMark { index, sum: digest });
        if self.outcomes.len() > MAX_OUTCOMES {
            self.after = self.outcomes.pop_front().map_or(self.after, |oldest| oldest.index);
        }
    }

    /// Returns the outcomes after index `after`, up to `upto`.
    pub fn between(&self, after: u64, upto: u64) -> impl Iterator<Item = DigestMark> + '_ {
        let first = self.outcomes.partition_point(|outcome| outcome.index <= after);
        self.outcomes.range(first..).copied().take_while(move |outcome| outcome.index <= upto)
    }

    /// Returns the first index after `after` and up to `upto` at which `theirs`, in ascending order, differ.
    pub fn first_difference(&self, after: u64, upto: u64, theirs: &[DigestMark]) -> Option<u64> {
        let mut ours = self.between(after, upto);
        let mut theirs = theirs.iter().copied().filter(|outcome| after < outcome.index && outcome.index <= upto);
        loop {
            let (own, other) = (ours.next(), theirs.next());
            if own != other || own.is_none() {
                return own.into_iter().chain(other).map(|outcome| outcome.index).min();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_differing_outcome_in_the_range_is_found() {
        let mut ours = RecentOutcomes::starting_after(10);
        [12, 15].into_iter().for_each(|index| ours.add(index, 1));
        for (theirs, first) in [
            (&[(12, 1), (15, 1)][..], None),
            (&[(10, 1), (12, 1), (15, 1), (21, 1)], None),
            (&[], Some(12)),
            (&[(12, 1)], Some(15)),
            (&[(12, 1), (14, 1), (15, 1)], Some(14)),
            (&[(12, 1), (15, 2)], Some(15)),
            (&[(12, 1), (15, 1), (20, 1)], Some(20)),
        ] {
            let theirs: Vec<_> = theirs.iter().map(|&(index, sum)| DigestMark { index, sum }).collect();
            assert_eq!(ours.first_difference(10, 20, &theirs), first, "{theirs:?}");
        }
    }

    #[test]
    fn forgotten_outcomes_are_outside_the_complete_range() {
        let mut outcomes = RecentOutcomes::starting_after(0);
        (1..=20_000).for_each(|index| outcomes.add(index, 1));
        assert_eq!(outcomes.complete_after(), 20_000 - MAX_OUTCOMES as u64);
        assert_eq!(outcomes.between(outcomes.complete_after(), 20_000).count(), MAX_OUTCOMES);
    }
}
