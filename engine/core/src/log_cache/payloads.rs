//! Entry payloads, stored outside raft. Raft orders header-only entries (kind, term and index), so a command
//! is never copied.
//!
//! ```text
//!  proposed, or received ─► header only ─► raft.step ─► Ready ─► attached ─► log cache, log writer
//!                                └─ payloads wait here ──────────────┘            │ (one copy)
//!                                                                                 └─► apply, peers
//! ```
//!
//! Invariants:
//!
//! - Header-only entries are marked, so a missing payload is detected and the entry is never written without
//!   it.
//! - Payloads are held only from a step until the next Ready, which contains all entries that raft has
//!   accepted.
//! - Index and term together identify an entry (Log Matching, Raft §5.3). If two payloads have the same index
//!   and term, the one that raft accepted first wins.

use raft::eraftpb;

use crate::types::entry::Entry;
use crate::types::entry_context::is_conf_change;

/// The payloads of entries that raft was given since its last Ready.
#[derive(Debug, Default)]
pub(crate) struct EntryPayloads {
    /// Batches of entries with consecutive indexes, each with its first index.
    batches: Vec<(u64, Vec<Entry>)>,
}

/// Returns the entry without its payload, which raft does not need. Only the data of a membership
/// change is copied: raft reads it when the change is proposed.
fn header_only(entry: &Entry) -> eraftpb::Entry {
    eraftpb::Entry {
        entry_type: entry.entry_type,
        term: entry.term,
        index: entry.index,
        data: if is_conf_change(entry) { entry.data.to_vec() } else { Vec::new() },
        context: Vec::new(),
        // Marks the entry as header-only. The field is free to use, because raft-rs has deprecated it.
        sync_log: true,
    }
}

/// Returns the header-only entries that raft is given in place of these.
pub(crate) fn headers_of(entries: &[Entry]) -> Vec<eraftpb::Entry> {
    entries.iter().map(header_only).collect()
}

/// Whether the payload of this entry is kept beside raft.
pub(crate) fn is_header_only(entry: &eraftpb::Entry) -> bool {
    entry.sync_log
}

fn joined(mut first: Vec<Entry>, mut second: Vec<Entry>) -> Vec<Entry> {
    first.append(&mut second);
    first
}

impl EntryPayloads {
    /// Keeps the payloads of entries whose headers raft has taken. Their indexes and terms are set.
    pub fn add(&mut self, entries: Vec<Entry>) {
        if let Some(first) = entries.first().map(|e| e.index) {
            self.batches.push((first, entries));
        }
    }

    /// Returns the entries of a Ready with their payloads. `Err` is the index of an entry whose
    /// payload is not here.
    pub fn attach(&mut self, ready: Vec<eraftpb::Entry>) -> Result<Vec<Entry>, u64> {
        if self.are_exactly(&ready) {
            return Ok(self.batches.drain(..).map(|(_, entries)| entries).reduce(joined).unwrap_or_default());
        }
        let mut near = 0usize;
        let mut whole = |entry: eraftpb::Entry| {
            if !is_header_only(&entry) {
                // Raft's own entries have no payload.
                return Ok(entry.into());
            }
            self.take(&entry, &mut near).ok_or(entry.index)
        };
        let entries = ready.into_iter().map(&mut whole).collect();
        self.batches.clear();
        entries
    }

    /// Whether the Ready contains exactly the entries stored here. This is the fast path, in which no entry
    /// needs to be touched.
    fn are_exactly(&self, ready: &[eraftpb::Entry]) -> bool {
        let payloads = self.batches.iter().flat_map(|(_, entries)| entries);
        let same = |(a, b): (&eraftpb::Entry, &Entry)| is_header_only(a) && (a.index, a.term) == (b.index, b.term);
        let count: usize = self.batches.iter().map(|(_, entries)| entries.len()).sum();
        count == ready.len() && ready.iter().zip(payloads).all(same)
    }

    /// Takes the payload of one entry. Entries come in order, so the payload is nearly always in
    /// the batch that the last one came from (`near`), or in the next.
    fn take(&mut self, wanted: &eraftpb::Entry, near: &mut usize) -> Option<Entry> {
        let count = self.batches.len();
        let order = (*near..count).chain(0..(*near).min(count));
        for batch in order {
            let found = self.batches.get_mut(batch).and_then(|(first, entries)| {
                let at = wanted.index.checked_sub(*first)?;
                entries.get_mut(usize::try_from(at).ok()?)
            });
            if let Some(payload) = found.filter(|b| b.index == wanted.index && b.term == wanted.term) {
                *near = batch;
                return Some(std::mem::take(payload));
            }
        }
        None
    }

    /// Drops the remaining payloads. Called once raft has handed over all its entries, so these belong to
    /// entries that it did not accept.
    pub fn forget(&mut self) {
        self.batches.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::EntryType;

    fn batch(range: std::ops::Range<u64>, term: u64, says: u8) -> Vec<Entry> {
        range
            .map(|index| Entry {
                index,
                term,
                data: vec![says].into(),
                context: vec![says; 2].into(),
                ..Entry::default()
            })
            .collect()
    }

    fn said(entries: &[Entry]) -> Vec<(u64, u64, u8)> {
        entries.iter().map(|e| (e.index, e.term, e.data[0])).collect()
    }

    #[test]
    fn raft_is_given_no_bytes_but_those_of_changes_of_members() {
        let mut change = batch(5..6, 1, 7);
        change[0].entry_type = EntryType::EntryConfChangeV2 as i32;
        let entries = [batch(3..5, 1, 7), change].concat();
        let headers = headers_of(&entries);
        assert!(headers.iter().all(|e| is_header_only(e) && e.context.is_empty()));
        assert_eq!(headers.iter().map(|e| e.data.len()).collect::<Vec<_>>(), [0, 0, 1]);
        assert_eq!(headers.iter().map(|e| (e.index, e.term)).collect::<Vec<_>>(), [(3, 1), (4, 1), (5, 1)]);
    }

    #[test]
    fn what_raft_hands_over_is_whole_again_and_nothing_stays() {
        let mut payloads = EntryPayloads::default();
        payloads.add(batch(3..6, 1, 1));
        payloads.add(batch(6..7, 1, 2));
        // A new leader overwrites from 5 on.
        payloads.add(batch(5..8, 2, 3));
        let kept = [batch(3..5, 1, 0), batch(5..8, 2, 0)].concat();
        let mut ready = headers_of(&kept);
        // An entry of raft's own has no payload.
        ready.push(eraftpb::Entry { index: 8, term: 2, ..Default::default() });
        let whole = payloads.attach(ready).unwrap();
        assert_eq!(said(&whole[..5]), [(3, 1, 1), (4, 1, 1), (5, 2, 3), (6, 2, 3), (7, 2, 3)]);
        assert_eq!(whole[5], Entry { index: 8, term: 2, ..Entry::default() });
        assert_eq!(payloads.attach(headers_of(&batch(3..4, 1, 0))), Err(3));
    }

    #[test]
    fn what_raft_takes_as_it_came_is_not_touched() {
        let mut payloads = EntryPayloads::default();
        for (story, came) in [
            ("nothing", vec![]),
            ("one run", vec![batch(3..6, 1, 1)]),
            ("several", vec![batch(3..6, 1, 1), batch(6..7, 1, 2), batch(7..9, 2, 3)]),
        ] {
            let all = came.concat();
            let at = came.first().map(|entries| entries[0].data.as_ptr());
            came.into_iter().for_each(|entries| payloads.add(entries));
            let whole = payloads.attach(headers_of(&all)).unwrap();
            assert_eq!(whole, all, "{story}");
            assert_eq!(whole.first().map(|entry| entry.data.as_ptr()), at, "{story}");
            assert!(payloads.batches.is_empty(), "{story}");
        }
    }

    #[test]
    fn a_body_is_missing_for_another_term_and_after_it_was_forgotten() {
        let mut payloads = EntryPayloads::default();
        payloads.add(batch(3..6, 1, 1));
        assert_eq!(payloads.attach(headers_of(&batch(4..5, 2, 0))), Err(4));
        payloads.add(batch(3..6, 1, 1));
        payloads.forget();
        assert_eq!(payloads.attach(headers_of(&batch(3..4, 1, 0))), Err(3));
    }

    #[test]
    fn of_two_that_claim_the_same_the_first_counts() {
        let mut payloads = EntryPayloads::default();
        payloads.add(batch(3..5, 1, 1));
        payloads.add(batch(3..6, 1, 9));
        let whole = payloads.attach(headers_of(&batch(3..6, 1, 0))).unwrap();
        assert_eq!(said(&whole), [(3, 1, 1), (4, 1, 1), (5, 1, 9)]);
    }
}
