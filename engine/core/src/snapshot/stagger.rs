//! Staggers snapshots, so that members take theirs at different indexes.
//!
//! Members usually share the same interval, and would reach the same index at about the same time. Proposals
//! at that moment would then compete with snapshots for the disk and CPU on every machine. So each member
//! gets its own offset within the interval:
//!
//! ```text
//! index     0              100,000            200,000            300,000
//! member 1  ──────────────────S──────────────────S──────────────────S───
//! member 2  ────────────S──────────────────S──────────────────S─────────
//! member 3  ──────S··················S··················S···············
//! ```
//!
//! With an entry-based interval, staggering only moves a snapshot earlier, and never to less than half an
//! interval after a requested or received one. The same goes for a time-based interval: members that started
//! together count from the same moment, and other members are not aligned to begin with.
//!
//! With a size-based interval (`snapshot_bytes`, or the size of the last snapshot, S19 snapshot pace),
//! members have no common reference point. A member then reaches its offset by delaying one snapshot, after
//! it starts or receives a snapshot. When its interval grows, it delays again by as much as its offset has
//! moved:
//!
//! ```text
//! member 1  ───────S───────S───────S──────────S──────────S───
//! member 2  ─────────S───────S───────S───────────S───────────
//! member 3  ────────────S───────S───────S────────────S───────
//! ```

/// A member's position among all members, ordered by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotStagger {
    pub position: u64,
    pub members: u64,
}

impl SnapshotStagger {
    /// Whether a snapshot is due by entry count. The last snapshot is at `last`, and the state machine has
    /// reached `at`. Snapshots are due at the member's offset within each `interval`, but no sooner than half
    /// an interval after a requested or received one. The same rule is used for time.
    pub fn is_due(self, interval: u64, last: u64, at: u64) -> bool {
        let grown = at.saturating_sub(last);
        if interval == 0 || grown < interval.div_ceil(2) {
            return false;
        }
        grown >= interval || (self.members > 1 && self.own_indexes(interval, at) > self.own_indexes(interval, last))
    }

    /// Returns how many of this member's snapshot indexes lie at or below `index`.
    fn own_indexes(self, interval: u64, index: u64) -> u64 {
        let before = u128::from(interval) * u128::from(self.position) / u128::from(self.members.max(1));
        let before = u64::try_from(before).unwrap_or(u64::MAX);
        index.saturating_add(before).checked_div(interval).unwrap_or(0)
    }
}

/// A member's offset relative to the others, for size-based snapshots. The default is for startup, when all members may
/// take their first snapshot together.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByteStagger {
    /// The position of the member whose snapshots would coincide with ours without any delay.
    with: u64,
    /// The total delay so far, in bytes.
    late: u64,
    /// The snapshot that is due, as (byte count at which it is taken, delay in bytes).
    next: Option<(u64, u64)>,
}

impl ByteStagger {
    /// The state after receiving a snapshot taken by the member at position `with`.
    pub fn received(with: u64) -> Self {
        ByteStagger { with, ..ByteStagger::default() }
    }

    /// Whether it is time for the snapshot that is due, with this many bytes since the last one.
    pub fn is_time(&mut self, stagger: SnapshotStagger, bytes: u64) -> bool {
        let (until, _) = *self.next.get_or_insert_with(|| {
            let members = stagger.members.max(1);
            let behind = stagger.position.saturating_add(members).saturating_sub(self.with % members) % members;
            let place = u128::from(bytes) * u128::from(behind) / u128::from(members);
            let later = u64::try_from(place).unwrap_or(u64::MAX).saturating_sub(self.late);
            (bytes.saturating_add(later), later)
        });
        bytes >= until
    }

    /// Records that the snapshot was taken. One taken `out_of_turn`, rather than on schedule, does not count
    /// towards the offset.
    pub fn taken(&mut self, out_of_turn: bool) {
        if let Some((_, later)) = self.next.take().filter(|_| !out_of_turn) {
            self.late = self.late.saturating_add(later);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ByteStagger, SnapshotStagger};

    /// Returns the indexes at which snapshots are taken while the log grows by `step` entries at a
    /// time.
    fn taken(stagger: SnapshotStagger, interval: u64, from: u64, to: u64, step: usize) -> Vec<u64> {
        let mut last = from;
        let mut taken = Vec::new();
        for at in (from..=to).step_by(step) {
            if stagger.is_due(interval, last, at) {
                taken.push(at);
                last = at;
            }
        }
        taken
    }

    const fn of(position: u64, members: u64) -> SnapshotStagger {
        SnapshotStagger { position, members }
    }

    #[test]
    fn each_member_has_indexes_of_its_own() {
        for (stagger, expected) in [
            (of(0, 1), vec![100, 200, 300, 400]),
            (of(0, 3), vec![100, 200, 300, 400]),
            (of(1, 3), vec![67, 167, 267, 367]),
            // Index 34 would come after less than half an interval. So the first snapshot is later,
            // and the next ones are in their place.
            (of(2, 3), vec![50, 134, 234, 334]),
            (of(4, 5), vec![50, 120, 220, 320]),
        ] {
            assert_eq!(taken(stagger, 100, 0, 400, 1), expected, "{stagger:?}");
        }
    }

    #[test]
    fn large_batches_do_not_bring_them_together() {
        let together: Vec<_> = (0..3).map(|i| taken(of(i, 3), 100_000, 0, 3_000_000, 777)).collect();
        for (i, mine) in together.iter().enumerate() {
            assert!(mine.windows(2).all(|pair| pair[1] - pair[0] <= 100_000 + 777), "{mine:?}");
            for other in together.iter().skip(i + 1) {
                let nearest = mine.iter().flat_map(|a| other.iter().map(move |b| a.abs_diff(*b))).min().unwrap();
                assert!(nearest >= 16_000, "{nearest} between {mine:?} and {other:?}");
            }
        }
    }

    #[test]
    fn one_taken_out_of_turn_is_not_followed_at_once_by_the_next() {
        assert_eq!(taken(of(0, 3), 100, 95, 400, 1), [145, 200, 300, 400]);
        assert_eq!(taken(of(0, 3), 100, 40, 400, 1), [100, 200, 300, 400]);
        assert_eq!(taken(of(0, 1), 100, 40, 400, 1), [140, 240, 340], "nobody to keep apart from");
    }

    /// Returns the sizes of the log at which a member takes its snapshots. `interval` says how many
    /// bytes have to come after the last snapshot, given the size of the log at that snapshot.
    fn taken_by_bytes(
        stagger: SnapshotStagger,
        mut place: ByteStagger,
        interval: fn(u64) -> u64,
        upto: u64,
    ) -> Vec<u64> {
        let mut last = 0;
        let mut taken = Vec::new();
        for at in 0..=upto {
            let bytes = at - last;
            if bytes >= interval(last) && place.is_time(stagger, bytes) {
                place.taken(false);
                taken.push(at);
                last = at;
            }
        }
        taken
    }

    #[test]
    fn who_is_late_once_by_bytes_is_not_together_with_the_others_again() {
        for (stagger, place, expected) in [
            (of(0, 3), ByteStagger::default(), [100, 200, 300]),
            (of(1, 3), ByteStagger::default(), [133, 233, 333]),
            (of(2, 3), ByteStagger::default(), [166, 266, 366]),
            (of(0, 1), ByteStagger::default(), [100, 200, 300]),
            // The snapshot is from a leader in second position. Each member goes from there to its
            // own place.
            (of(0, 3), ByteStagger::received(1), [166, 266, 366]),
            (of(1, 3), ByteStagger::received(1), [100, 200, 300]),
            (of(2, 3), ByteStagger::received(1), [133, 233, 333]),
            // The sender has left since, and its position with it.
            (of(1, 3), ByteStagger::received(4), [100, 200, 300]),
        ] {
            let case = format!("{stagger:?} {place:?}");
            assert_eq!(taken_by_bytes(stagger, place, |_| 100, 399), expected, "{case}");
        }
    }

    #[test]
    fn whose_interval_grows_with_the_state_is_late_by_as_much_more() {
        let all: Vec<Vec<u64>> =
            (0..3).map(|i| taken_by_bytes(of(i, 3), ByteStagger::default(), |state| 100 + state / 4, 20_000)).collect();
        for mine in &all {
            let &[.., before, at, _] = mine.as_slice() else { panic!("{all:?}") };
            for theirs in all.iter().filter(|theirs| *theirs != mine) {
                let nearest = theirs.iter().map(|theirs| theirs.abs_diff(at)).min().unwrap();
                assert!(nearest * 8 > at - before, "{nearest}: {all:?}");
            }
        }
    }

    #[test]
    fn one_that_was_asked_for_is_no_step_to_its_place() {
        let mut place = ByteStagger::default();
        assert!(!place.is_time(of(1, 2), 100));
        place.taken(true);
        assert!(!place.is_time(of(1, 2), 100));
        assert!(place.is_time(of(1, 2), 150));
        place.taken(false);
        assert!(place.is_time(of(1, 2), 100));
    }

    #[test]
    fn numbers_at_their_limits_are_taken_as_they_are() {
        assert!(!of(1, 3).is_due(0, 0, u64::MAX), "0 is never");
        assert!(of(1, 3).is_due(u64::MAX, 0, u64::MAX));
        assert!(of(0, 0).is_due(1, 4, 5));
        assert!(!of(0, 3).is_due(1, 5, 5));
        assert!(!of(2, 3).is_due(10, 9, 5), "a machine behind the snapshot");
        assert!(ByteStagger::received(u64::MAX).is_time(of(0, 0), u64::MAX));
        assert!(ByteStagger::default().is_time(of(2, 3), u64::MAX));
    }
}
