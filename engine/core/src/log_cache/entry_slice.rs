//! Zero-copy views of log entries for sending. A command is not copied until it is encoded for a peer.

use std::sync::Arc;

use raft::eraftpb::Message;

use crate::types::entry::Entry;
use crate::types::incoming_message::IncomingMessage;

/// The part `from..to` of one of the log's chunks.
#[derive(Clone, Debug)]
struct Part {
    entries: Arc<Vec<Entry>>,
    from: usize,
    to: usize,
}

impl Part {
    fn slice(&self) -> &[Entry] {
        self.entries.get(self.from..self.to).unwrap_or(&[])
    }
}

/// Entries in order, with consecutive indexes.
#[derive(Clone, Debug, Default)]
pub struct EntrySlice {
    parts: Vec<Part>,
}

impl EntrySlice {
    /// Adds `from..to` of these entries. They must directly follow the entries added before.
    pub(crate) fn push(&mut self, entries: &Arc<Vec<Entry>>, from: usize, to: usize) {
        if from < to && to <= entries.len() {
            self.parts.push(Part { entries: Arc::clone(entries), from, to });
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Entry> + Clone + '_ {
        self.parts.iter().flat_map(|part| part.slice())
    }

    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub fn len(&self) -> usize {
        self.parts.iter().map(|part| part.slice().len()).sum()
    }

    /// Whether both hold the very same entries, in the same place in memory.
    pub fn is_same(&self, other: &EntrySlice) -> bool {
        let same = |(a, b): (&Part, &Part)| Arc::ptr_eq(&a.entries, &b.entries) && a.from == b.from && a.to == b.to;
        self.parts.len() == other.parts.len() && self.parts.iter().zip(&other.parts).all(same)
    }

    /// Takes entries off the front as long as they fit into `limit` bytes, and always at least one.
    fn split_off(&mut self, limit: u64) -> EntrySlice {
        let mut first = EntrySlice::default();
        let mut bytes = 0u64;
        while let Some(part) = self.parts.first_mut() {
            let mut to = part.from;
            for entry in part.entries.get(part.from..part.to).unwrap_or(&[]) {
                bytes = bytes.saturating_add(size(entry));
                if bytes > limit && !(first.is_empty() && to == part.from) {
                    break;
                }
                to = to.saturating_add(1);
            }
            first.push(&part.entries, part.from, to);
            part.from = to;
            if part.from < part.to {
                break;
            }
            self.parts.remove(0);
        }
        first
    }
}

/// The number of bytes that an entry takes in a message, roughly.
fn size(entry: &Entry) -> u64 {
    (entry.data.len() as u64).saturating_add(64)
}

/// An append to a peer: raft's message, and beside it the entries in `slice`.
#[derive(Clone, Debug)]
pub struct Append {
    /// Raft's message, without entries.
    pub head: Message,
    pub slice: EntrySlice,
}

impl Append {
    /// Returns the message as its receiver gets it.
    pub fn received(&self) -> IncomingMessage {
        IncomingMessage { head: self.head.clone(), entries: self.slice.iter().cloned().collect() }
    }

    /// Splits the append into consecutive messages of at most `limit` bytes. A larger entry gets a message of
    /// its own.
    pub(crate) fn split(self, limit: u64) -> Vec<Append> {
        if self.slice.iter().map(size).fold(0u64, u64::saturating_add) <= limit {
            return vec![self];
        }
        let Append { mut head, slice: mut rest } = self;
        let mut out = Vec::new();
        while !rest.is_empty() {
            let slice = rest.split_off(limit);
            let last = slice.iter().last().map(|e| (e.index, e.term));
            out.push(Append { head: head.clone(), slice });
            (head.index, head.log_term) = last.unwrap_or((head.index, head.log_term));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(pieces: &[(u64, u64)], bytes: usize) -> Append {
        let mut slice = EntrySlice::default();
        for (start, end) in pieces.iter().copied() {
            let entry = |index| Entry { index, term: index / 4, data: vec![0; bytes].into(), ..Entry::default() };
            // The chunk holds another entry on each side of the part.
            let chunk: Vec<Entry> = (start - 1..end + 1).map(entry).collect();
            slice.push(&Arc::new(chunk), 1, 1 + (end - start) as usize);
        }
        let index = pieces.first().map_or(0, |(start, _)| start - 1);
        Append { head: Message { index, log_term: index / 4, commit: 99, ..Message::default() }, slice }
    }

    fn shape(appends: &[Append]) -> Vec<(u64, u64, usize)> {
        appends.iter().map(|a| (a.head.index, a.head.log_term, a.slice.len())).collect()
    }

    #[test]
    fn a_message_that_is_too_large_goes_as_several_that_follow_on_each_other() {
        for (story, pieces, bytes, limit, expected) in [
            ("fits", vec![(5, 8)], 36, 300, vec![(4, 1, 3)]),
            ("two halves", vec![(5, 9)], 36, 200, vec![(4, 1, 2), (6, 1, 2)]),
            ("over the border of pieces", vec![(5, 8), (8, 11)], 36, 400, vec![(4, 1, 4), (8, 2, 2)]),
            ("each is too large", vec![(5, 6), (6, 8)], 100, 10, vec![(4, 1, 1), (5, 1, 1), (6, 1, 1)]),
            ("nothing", vec![], 0, 10, vec![(0, 0, 0)]),
        ] {
            let whole = append(&pieces, bytes);
            let expected_entries = whole.received().entries;
            let parts = whole.split(limit);
            assert_eq!(shape(&parts), expected, "{story}");
            let together: Vec<Entry> = parts.iter().flat_map(|a| a.received().entries).collect();
            assert_eq!(together, expected_entries, "{story}");
            assert!(parts.iter().all(|a| a.head.commit == 99), "{story}");
        }
    }

    #[test]
    fn the_same_entries_elsewhere_are_not_the_same_run() {
        let first = append(&[(5, 8)], 1);
        assert!(first.slice.is_same(&first.slice.clone()));
        assert!(!first.slice.is_same(&append(&[(5, 8)], 1).slice));
    }
}
