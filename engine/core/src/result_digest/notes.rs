//! Notes on a node's outcomes, saved for its next start. They let a node with a durable state machine be
//! compared after a restart as if it had never stopped (S17 divergence). If the state machine is ahead
//! of the last notes, the rest of that window is compared through `recent_outcomes`.
//!
//! The notes are one page, written on a tick and not synced. They are still guaranteed to describe the state
//! machine's current state: they make no claim about entries after their end, and at startup they are durably
//! truncated to the state machine's starting index before it receives anything.

/// The number of bytes that a node's directory has for the notes.
pub const MAX_NOTES: usize = 4088;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DigestNotes {
    /// The first and the last index that the notes cover completely.
    pub known_from: u64,
    pub applied: u64,
    /// The sums after each event, ascending by index.
    pub events: Vec<DigestPoint>,
}

impl DigestNotes {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let events = self.events.iter().flat_map(|mark| [mark.index, mark.sum]);
        [self.known_from, self.applied].into_iter().chain(events).flat_map(u64::to_le_bytes).collect()
    }

    /// Reads notes. Those that cannot be read count as empty, which is also right for a machine
    /// that has applied nothing.
    pub fn decode(bytes: &[u8]) -> Self {
        let mut words = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let (Some(known_from), Some(applied)) = (words.next(), words.next()) else { return DigestNotes::default() };
        let mut events = Vec::new();
        while let (Some(index), Some(sum)) = (words.next(), words.next()) {
            events.push(DigestPoint { index, sum });
        }
        DigestNotes { known_from, applied, events }
    }
}

/// Returns the index up to which a durable machine had applied its commands when it wrote these
/// notes; 0 if they do not say it.
pub fn noted_applied(notes: &[u8]) -> u64 {
    DigestNotes::decode(notes).applied
}

/// The sum after the entry at this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DigestPoint {
    pub index: u64,
    pub sum: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result_digest::ResultDigest;
    use crate::result_digest::tests::{RAISED, node};

    #[test]
    fn whoever_comes_back_goes_on_with_the_sum_of_where_it_begins() {
        let raised = [3, 7, 14, 21];
        let whole = node(40, &raised);
        let notes = DigestNotes::decode(&node(25, &raised).notes().encode());
        for at in 0..30 {
            let Some(mut again) = ResultDigest::resumed(10, at, &notes) else {
                assert!(at > 25, "{at}");
                continue;
            };
            assert!(at <= 25, "nobody knows what came behind it");
            raised.iter().filter(|index| **index > at).for_each(|index| again.add(*index, RAISED));
            again.advance(40);
            assert!((0..=40).all(|index| again.sum_at(index) == whole.sum_at(index)), "{at}");
            assert_eq!(again.marks_after(0, 99), whole.marks_after(0, 99), "{at}");
        }
    }

    #[test]
    fn what_is_not_known_is_not_noted_and_what_is_noted_is_bounded() {
        let mut skipped = ResultDigest::new(10, 12, None);
        skipped.advance(15);
        assert_eq!(skipped.notes(), DigestNotes::default());
        let raised: Vec<u64> = (1..1000).collect();
        let notes = node(1003, &raised).notes();
        assert_eq!((notes.known_from, notes.applied, notes.events.len()), (750, 1003, 250));
        assert!(notes.encode().len() <= MAX_NOTES);
        assert!(ResultDigest::resumed(10, 749, &notes).is_none());
        assert!(ResultDigest::resumed(10, 750, &notes).is_some());
        for bytes in [&[][..], &[1, 2, 3], &[0; 15]] {
            assert_eq!(DigestNotes::decode(bytes), DigestNotes::default());
        }
    }
}
