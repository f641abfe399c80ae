//! The result digest: a running checksum (the *sum*) of this node's command outcomes, for comparison with
//! other nodes (S17 divergence).
//!
//! ```text
//!   commands    1 2 3 4 | 5 6 7 8 9 | 10 11 …     windows of fixed indexes: each begins a new sum
//!   events          x           x                 a command that raised, or a result that counts
//!   sum         0 0 a a   0 0 0 b b   0  0        after each index
//! ```
//!
//! Nodes whose outcomes are the same have the same sums. The bytes of results count only with
//! `verify_results`. Otherwise a command that returned normally adds nothing, so a batch in which
//! none raised costs nothing.
//!
//! Each snapshot stores the sum. A node that skipped replay gets it from its notes. Without them, it does not
//! know its sum until the next window starts. See `recent_outcomes` for how that gap is compared.

pub(crate) mod notes;
mod recent_outcomes;

use std::collections::{BTreeMap, VecDeque};

use crate::types::machine::outcome_digest;
use notes::{DigestNotes, DigestPoint};
use recent_outcomes::RecentOutcomes;

/// The maximum numbers of events and of window ends that are remembered. They limit how far back a slow peer
/// can be compared.
const EVENTS: usize = 16_384;
const ENDS: usize = 4_096;
/// The number of window ends that are rebuilt from notes.
const ENDS_AGAIN: u64 = 64;
/// The number of recent sums in the notes for the next start. Several are needed because the state machine
/// may restart slightly before its latest state.
const NOTED: usize = 250;

pub(crate) struct ResultDigest {
    /// The number of indexes in one window. It is part of the protocol.
    window: u64,
    applied: u64,
    /// The sum after `applied`, or `None` if part of this window was not seen here.
    sum: Option<u64>,
    /// The sum after each remembered event, ascending by index.
    events: VecDeque<DigestPoint>,
    /// The index from which on `events` has every event.
    known_from: u64,
    /// The last index of each complete window → the sum there.
    ends: BTreeMap<u64, u64>,
    /// The index after which the sums are unknown, to the end of its window.
    gap_after: Option<u64>,
    recent: RecentOutcomes,
    /// The first outcome that is not compared yet, because it is in doubt.
    withheld_from: Option<u64>,
}

fn mix(sum: u64, index: u64, digest: u64) -> u64 {
    let mut word = sum ^ index.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ digest.rotate_left(32);
    for (shift, factor) in [(30, 0xBF58_476D_1CE4_E5B9), (27, 0x94D0_49BB_1331_11EB)] {
        word = (word ^ (word >> shift)).wrapping_mul(factor);
    }
    // 0 is the sum of a window without events.
    (word ^ (word >> 31)).max(1)
}

impl ResultDigest {
    /// Creates the sum for a state machine at `applied`. `sum` comes from its snapshot.
    pub fn new(window: u64, applied: u64, sum: Option<u64>) -> Self {
        let mut digest = ResultDigest {
            window: window.max(1),
            applied: 0,
            sum: None,
            events: VecDeque::new(),
            known_from: 0,
            ends: BTreeMap::new(),
            gap_after: None,
            recent: RecentOutcomes::default(),
            withheld_from: None,
        };
        digest.restored(applied, sum);
        digest
    }

    /// Creates the sum for a state machine that restarts with its own state. Returns `None` if the notes do
    /// not cover `applied`.
    pub fn resumed(window: u64, applied: u64, notes: &DigestNotes) -> Option<Self> {
        if applied < notes.known_from || notes.applied < applied {
            return None;
        }
        let mut digest = ResultDigest::new(window, applied, None);
        (digest.known_from, digest.gap_after) = (notes.known_from, None);
        digest.events = notes.events.iter().copied().filter(|mark| mark.index <= applied).collect();
        digest.sum = Some(digest.sum_after(applied));
        let now = digest.window_of(applied);
        for past in now.saturating_sub(ENDS_AGAIN)..now {
            let end = digest.window_end(past.saturating_mul(digest.window));
            if end >= digest.known_from {
                digest.ends.insert(end, digest.sum_after(end));
            }
        }
        Some(digest)
    }

    /// Returns the notes for the next start. They are empty if the sum is unknown.
    pub fn notes(&self) -> DigestNotes {
        if self.sum.is_none() {
            return DigestNotes::default();
        }
        let (known_from, events) = self.remembered(NOTED);
        DigestNotes { known_from, applied: self.applied, events }
    }

    /// Returns the index from which the events are complete, and the newest events, at most `limit`.
    fn remembered(&self, limit: usize) -> (u64, Vec<DigestPoint>) {
        let cut = self.events.len().saturating_sub(limit);
        let kept: Vec<DigestPoint> = self.events.iter().skip(cut).copied().collect();
        let from = if cut == 0 { self.known_from } else { kept.first().map_or(self.applied, |mark| mark.index) };
        (from, kept)
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn withhold_from(&mut self, index: Option<u64>) {
        self.withheld_from = index;
    }

    /// The last index whose outcome may be compared with other nodes.
    pub fn comparable(&self) -> u64 {
        self.withheld_from.map_or(self.applied, |index| index.saturating_sub(1).min(self.applied))
    }

    /// Returns whether the command at this index raised, or `None` if that is not known yet, or not any more.
    pub fn was_rejected(&self, index: u64) -> Option<bool> {
        let (previous, rejection) = (index.checked_sub(1)?, outcome_digest(Err(())));
        if self.recent.complete_after() < index && index <= self.applied {
            return Some(self.recent.between(previous, index).any(|outcome| outcome.sum == rejection));
        }
        // The sums of a durable state machine reach back before this start.
        let before = if index == self.window_start(index) { 0 } else { self.sum_at(previous)? };
        Some(self.sum_at(index)? == mix(before, index, rejection))
    }

    pub fn gap_after(&self) -> Option<u64> {
        self.gap_after
    }

    pub fn recent(&self) -> &RecentOutcomes {
        &self.recent
    }

    fn window_of(&self, index: u64) -> u64 {
        index / self.window
    }

    /// Returns the first index of the window that `index` lies in.
    pub fn window_start(&self, index: u64) -> u64 {
        self.window_of(index).saturating_mul(self.window)
    }

    pub fn window_end(&self, index: u64) -> u64 {
        self.window_start(index).saturating_add(self.window - 1)
    }

    /// Resets the digest after the state machine's state was replaced, which invalidates everything known
    /// about the old one.
    pub fn restored(&mut self, index: u64, sum: Option<u64>) {
        self.events.clear();
        self.ends.clear();
        self.applied = index;
        self.sum = sum;
        self.known_from = index;
        self.gap_after = sum.is_none().then_some(index);
        self.recent = RecentOutcomes::starting_after(index);
        self.withheld_from = None;
        match sum {
            Some(sum) => self.events.push_back(DigestPoint { index, sum }),
            None => self.known_from = self.window_end(index).saturating_add(1),
        }
    }

    /// Adds the outcome of a command that raised, or whose result counts. Outcomes must come in ascending
    /// order; one that is out of order is ignored.
    pub fn add(&mut self, index: u64, digest: u64) {
        if index <= self.applied {
            return;
        }
        self.advance(index.saturating_sub(1));
        self.enter(index);
        self.applied = index;
        self.recent.add(index, digest);
        let Some(sum) = &mut self.sum else { return };
        *sum = mix(*sum, index, digest);
        self.events.push_back(DigestPoint { index, sum: *sum });
        if self.events.len() > EVENTS {
            self.events.pop_front();
            self.known_from = self.events.front().map_or(index, |mark| mark.index).max(self.known_from);
        }
    }

    /// Notes that every entry up to `to` is applied. Commands whose outcomes were not added
    /// returned normally.
    pub fn advance(&mut self, to: u64) {
        while self.window_of(self.applied) < self.window_of(to) {
            self.enter(self.window_end(self.applied).saturating_add(1));
        }
        self.applied = self.applied.max(to);
    }

    fn enter(&mut self, index: u64) {
        if self.window_of(index) == self.window_of(self.applied) {
            return;
        }
        if let Some(sum) = self.sum {
            self.ends.insert(self.window_end(self.applied), sum);
            if self.ends.len() > ENDS {
                self.ends.pop_first();
            }
        }
        self.sum = Some(0);
        self.applied = index;
    }

    /// Returns the sum after this index, or `None` if it is not known yet, or not any more.
    pub fn sum_at(&self, index: u64) -> Option<u64> {
        if index > self.applied {
            return None;
        }
        if index == self.applied {
            return self.sum;
        }
        if let Some(sum) = self.ends.get(&index) {
            return Some(*sum);
        }
        (index >= self.known_from).then(|| self.sum_after(index))
    }

    /// Returns the sum after this index from the events, which must reach back to there.
    fn sum_after(&self, index: u64) -> u64 {
        let after = self.events.partition_point(|mark| mark.index <= index);
        let last = after.checked_sub(1).and_then(|at| self.events.get(at));
        last.filter(|mark| mark.index >= self.window_start(index)).map_or(0, |mark| mark.sum)
    }

    /// Returns the sums that a follower reports: those at window ends after `from`, at most
    /// `limit`, and then the newest comparable one.
    pub fn marks_after(&self, from: u64, limit: usize) -> Vec<DigestPoint> {
        let ends =
            self.ends.range(from.saturating_add(1)..).map(|(index, sum)| DigestPoint { index: *index, sum: *sum });
        let newest = self.comparable();
        let mut marks: Vec<DigestPoint> = ends.take_while(|end| end.index <= newest).take(limit).collect();
        if let Some(sum) = self.sum_at(newest).filter(|_| newest > from && marks.len() < limit)
            && marks.last().is_none_or(|mark| mark.index < newest)
        {
            marks.push(DigestPoint { index: newest, sum });
        }
        marks
    }

    /// Returns the index from which the events are complete, and the events in the window of `index`, up to
    /// `index`.
    pub fn details(&self, index: u64) -> (u64, Vec<DigestPoint>) {
        let from = self.window_start(index).max(self.known_from);
        let marks = self.events.iter().filter(|mark| mark.index >= from && mark.index <= index).copied();
        (from, marks.collect())
    }

    /// Compares this node's sums with `theirs`, which are ascending and complete from `from` on.
    /// Returns the index from which on both nodes remember their sums, and the first index from
    /// there to `index` at which they differ.
    pub fn first_difference(&self, index: u64, from: u64, theirs: &[DigestPoint]) -> (u64, u64) {
        let (ours_from, ours) = self.details(index);
        let from = from.max(ours_from);
        let mut at: Vec<u64> = ours.iter().chain(theirs).map(|mark| mark.index).collect();
        at.sort_unstable();
        let sum_of_theirs = |index: u64| {
            let after = theirs.partition_point(|mark| mark.index <= index);
            after.checked_sub(1).and_then(|last| theirs.get(last)).map_or(0, |mark| mark.sum)
        };
        let differs = |at: &u64| self.sum_at(*at) != Some(sum_of_theirs(*at));
        (from, at.into_iter().filter(|at| *at >= from && *at <= index).find(differs).unwrap_or(index))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub const RAISED: u64 = 1;

    /// Returns the sum of a node that has applied 1 to `upto`, where the commands in `raised`
    /// raised.
    pub fn node(upto: u64, raised: &[u64]) -> ResultDigest {
        let mut digest = ResultDigest::new(10, 0, Some(0));
        raised.iter().for_each(|index| digest.add(*index, RAISED));
        digest.advance(upto);
        digest
    }

    #[test]
    fn the_sum_depends_on_what_raised_in_its_window_and_on_nothing_else() {
        let (plain, raised) = (node(25, &[]), node(25, &[3, 7, 21]));
        for (index, same) in [(2, true), (3, false), (9, false), (10, true), (20, true), (21, false), (25, false)] {
            assert_eq!(plain.sum_at(index) == raised.sum_at(index), same, "{index}");
        }
        assert_eq!(raised.sum_at(26), None, "not applied yet");
        // The sums do not depend on how the commands were batched.
        let mut cut = ResultDigest::new(10, 0, Some(0));
        for index in 1..=25 {
            if [3, 7, 21].contains(&index) {
                cut.add(index, RAISED);
            }
            cut.advance(index);
        }
        assert!((1..=25).all(|index| cut.sum_at(index) == raised.sum_at(index)));
        assert_eq!(cut.marks_after(0, 9), raised.marks_after(0, 9));
        assert_eq!(cut.marks_after(0, 9).iter().map(|mark| mark.index).collect::<Vec<_>>(), [9, 19, 25]);
    }

    #[test]
    fn whoever_restores_a_snapshot_goes_on_with_its_sum_and_who_skips_starts_with_the_next_window() {
        let whole = node(25, &[3, 7, 15, 21]);
        let mut restored = ResultDigest::new(10, 12, whole.sum_at(12));
        let mut skipped = ResultDigest::new(10, 12, None);
        for digest in [&mut restored, &mut skipped] {
            digest.add(15, RAISED);
            digest.add(21, RAISED);
            digest.advance(25);
        }
        assert_eq!(restored.sum_at(11), None);
        assert_eq!(skipped.sum_at(19), None);
        for index in 20..=25 {
            assert_eq!(skipped.sum_at(index), whole.sum_at(index), "{index}");
        }
        for index in 12..=25 {
            assert_eq!(restored.sum_at(index), whole.sum_at(index), "{index}");
        }
        assert_eq!(skipped.marks_after(0, 9).len(), 1);
    }

    #[test]
    fn the_first_difference_is_named() {
        let ours = node(19, &[12, 14, 17]);
        for (theirs, first) in [
            (vec![12, 14], 17),
            (vec![12, 14, 16, 17], 16),
            (vec![14, 17], 12),
            (vec![], 12),
            (vec![12, 14, 17, 18], 18),
        ] {
            let other = node(19, &theirs);
            assert_ne!(ours.sum_at(19), other.sum_at(19));
            let (from, marks) = other.details(19);
            assert_eq!(ours.first_difference(19, from, &marks), (10, first), "{theirs:?}");
            let (from, marks) = ours.details(19);
            assert_eq!(other.first_difference(19, from, &marks), (10, first), "{theirs:?}");
        }
    }

    #[test]
    fn withheld_outcomes_are_not_reported() {
        let mut digest = node(35, &[3, 24]);
        digest.withhold_from(Some(24));
        assert_eq!(digest.marks_after(0, 9), node(23, &[3]).marks_after(0, 9));
        assert_eq!(digest.marks_after(23, 9), []);
    }

    #[test]
    fn single_outcomes_are_known_after_a_restart_with_notes_but_not_before_a_snapshot() {
        let raised = [3, 10, 11, 19];
        let running = node(25, &raised);
        let resumed = ResultDigest::resumed(10, 25, &running.notes()).unwrap();
        let restored = ResultDigest::new(10, 25, running.sum_at(25));
        for index in 1..=26 {
            let expected = (index <= 25).then(|| raised.contains(&index));
            let found = [&running, &resumed, &restored].map(|digest| digest.was_rejected(index));
            assert_eq!(found, [expected, expected, None], "{index}");
        }
    }

    #[test]
    fn results_count_by_their_bytes() {
        assert_ne!(outcome_digest(Ok(b"a")), outcome_digest(Ok(b"b")));
        assert_ne!(outcome_digest(Ok(b"")), outcome_digest(Err(())));
        assert_eq!(outcome_digest(Ok(b"a")), outcome_digest(Ok(&[97])));
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut digest = ResultDigest::new(10, 0, Some(0));
        for index in 1..=100_000 {
            digest.add(index, RAISED);
        }
        assert_eq!((digest.events.len(), digest.ends.len()), (EVENTS, ENDS));
        assert!(digest.sum_at(99_995).is_some());
        assert_eq!(digest.sum_at(50_003), None, "forgotten, not wrong");
    }

    #[test]
    fn an_outcome_out_of_turn_changes_nothing() {
        let mut digest = node(15, &[12]);
        let before = digest.sum_at(15);
        digest.add(12, RAISED);
        digest.add(15, RAISED);
        assert_eq!(digest.sum_at(15), before);
    }
}
