//! The log index and term at which a rebuilt cluster starts (S23, rebuilt clusters).
//!
//! Indexes and terms are fencing tokens, so the new cluster must start above every value that any
//! earlier cluster used. The source data cannot tell: it may be an old backup, or one that was
//! restored before. The wall clock can. The starting values grow with it faster than a running
//! cluster consumes them, so a later rebuild always starts above whatever an earlier one reached.
//!
//! Both values stay below 2^53, the limit for exact integers in JavaScript, until the year 2088.

use crate::error::{Error, Result};

/// 2025-01-01 00:00 UTC, in microseconds since 1970. An earlier clock is certainly wrong.
const EPOCH_US: u64 = 1_735_689_600_000_000;
/// The starting values at the epoch. They are above those of clusters that were never rebuilt, and of
/// clusters restored by releases that added 10^12 to the index and 10^6 to the term.
const BASE_INDEX: u64 = 1_000_000_000_000_000;
const BASE_TERM: u64 = 1_000_000_000_000;
/// More than twice the highest measured throughput.
const INDEXES_PER_US: u64 = 4;
const US_PER_TERM: u64 = 1000;
/// Indexes and terms stay below this, so that the kit can use higher numbers as markers.
const LIMIT: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Numbering {
    pub index: u64,
    pub term: u64,
    /// Whether the source data was ahead of the clock. The values are then above those of the source's
    /// own cluster, but a later rebuild from an older source may start below them.
    pub clock_behind: bool,
}

impl Numbering {
    /// Returns the starting values at the time `now_us`, for a source that has reached `index` and `term`.
    pub fn new(now_us: u64, index: u64, term: u64) -> Result<Self> {
        let Some(elapsed_us) = now_us.checked_sub(EPOCH_US) else {
            let why = "the system clock is set to a date before 2025, and the new cluster's fencing tokens are derived \
                       from it; set the clock and try again";
            return Err(Error::config("clock", why));
        };
        let (indexes, terms) = (elapsed_us.saturating_mul(INDEXES_PER_US), elapsed_us / US_PER_TERM);
        let clock_behind = index >= BASE_INDEX.saturating_add(indexes) || term >= BASE_TERM.saturating_add(terms);
        let (base_index, base_term) =
            if clock_behind { (index.max(BASE_INDEX), term.max(BASE_TERM)) } else { (BASE_INDEX, BASE_TERM) };
        let new = Numbering {
            index: base_index.saturating_add(indexes),
            term: base_term.saturating_add(terms),
            clock_behind,
        };
        if new.index >= LIMIT || new.term >= LIMIT {
            let why = format!(
                "the new cluster would start at index {} and term {}, which is out of range; check the system clock",
                new.index, new.term
            );
            return Err(Error::config("clock", why));
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const YEAR: u64 = 365 * 86_400 * SECOND;
    const NOW: u64 = EPOCH_US + YEAR;

    #[test]
    fn s23_a_later_rebuild_starts_above_all_that_an_earlier_one_reached() {
        let first = Numbering::new(NOW, 500, 3).unwrap();
        let (index, term) = (first.index + 3_999_999, first.term + 999);
        // An older backup, the same one, one restored twice by an earlier release, and the first cluster's own.
        for source in [(20, 1), (500, 3), (2_000_000_000_500, 2_000_003), (index, term)] {
            let next = Numbering::new(NOW + SECOND, source.0, source.1).unwrap();
            assert_eq!(next, Numbering { index: index + 1, term: term + 1, clock_behind: false });
        }
    }

    #[test]
    fn a_source_that_is_ahead_of_the_clock_is_exceeded_and_reported() {
        let ahead = Numbering::new(NOW + 10 * YEAR, 500, 3).unwrap();
        let first = Numbering::new(NOW, ahead.index, ahead.term).unwrap();
        assert!(first.clock_behind && first.index > ahead.index + YEAR && first.term > ahead.term + YEAR / SECOND);
        let again = Numbering::new(NOW + SECOND, ahead.index, ahead.term).unwrap();
        assert_eq!((again.index - first.index, again.term - first.term), (4_000_000, 1000));
    }

    #[test]
    fn an_unset_clock_and_values_out_of_range_are_rejected() {
        assert!(Numbering::new(0, 500, 3).unwrap_err().message.contains("set the clock"));
        assert!(Numbering::new(NOW, u64::MAX, 3).unwrap_err().message.contains("out of range"));
        assert!(Numbering::new(EPOCH_US + 63 * YEAR, 500, 3).unwrap().index < 1 << 53);
    }
}
