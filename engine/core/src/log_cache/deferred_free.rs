//! Frees evicted log cache entries incrementally.
//!
//! Freeing all entries that a snapshot covers in one go took 20 ms and more. Freeing a sixteenth of
//! them in each turn still took 2 ms.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::types::entry::Entry;

/// The minimum number of entries freed per call. This takes about 50 µs.
const LEAST: usize = 512;

#[derive(Default)]
pub(crate) struct DeferredFree {
    /// The chunks that are still to be freed, the oldest first.
    chunks: VecDeque<Arc<Vec<Entry>>>,
    /// The number of entries in `chunks`.
    entries: usize,
    /// The number of entries that were appended since something was last freed.
    appended: usize,
}

impl DeferredFree {
    pub fn push(&mut self, chunk: Arc<Vec<Entry>>) {
        self.entries = self.entries.saturating_add(chunk.len());
        self.chunks.push_back(chunk);
    }

    pub fn note_appended(&mut self, entries: usize) {
        self.appended = self.appended.saturating_add(entries);
    }

    /// Frees two entries for each one appended since the last call, and at least `LEAST`. This keeps up with
    /// any append rate without stalling a turn. Chunks are freed whole.
    pub fn free_some(&mut self) {
        let came = std::mem::take(&mut self.appended);
        let kept = self.entries.saturating_sub(came.saturating_mul(2).max(LEAST));
        while self.entries > kept {
            let Some(chunk) = self.chunks.pop_front() else { return };
            self.entries = self.entries.saturating_sub(chunk.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_left_memory_is_freed_little_by_little_and_does_not_pile_up() {
        let mut deferred = DeferredFree::default();
        (0..90).for_each(|_| deferred.push(Arc::new(vec![Entry::default(); 100])));
        for (came, left) in [(0, 8400), (100, 7800), (1000, 5800), (0, 5200), (10_000, 0), (0, 0)] {
            deferred.note_appended(came);
            deferred.free_some();
            assert_eq!((deferred.entries, deferred.chunks.len()), (left, left / 100), "{came} came");
        }
    }
}
