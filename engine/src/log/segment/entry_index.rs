//! The in-memory index of entry locations on disk, shared by the writer and the reader. It takes eight bytes per
//! entry.
//!
//! Invariants: the locations belong to consecutive log indexes, and their segment generations never decrease. A
//! segment that was handed to a reader remains the same file, with the same content, until the reader releases it
//! (see `pool`). The lock is never held during disk I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::segment_file::SegmentFile;

/// The position on disk of an entry's encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryLocation {
    /// Generation of the segment.
    pub segment: u32,
    pub offset: u32,
}

/// The locations of consecutive entries, starting at index `first`.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryLocations {
    first: u64,
    locations: VecDeque<EntryLocation>,
}

impl EntryLocations {
    /// Returns the index that the next entry must have.
    pub(crate) fn next(&self) -> u64 {
        self.first.saturating_add(self.locations.len() as u64)
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn len(&self) -> usize {
        self.locations.len()
    }

    pub(crate) fn get(&self, index: u64) -> Option<EntryLocation> {
        self.locations.get(usize::try_from(index.checked_sub(self.first)?).ok()?).copied()
    }

    pub(crate) fn from(&self, index: u64) -> impl Iterator<Item = EntryLocation> + '_ {
        let skip = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX).min(self.locations.len());
        self.locations.range(skip..).copied()
    }

    /// Makes `index` the next index, removing all locations at or above it. If that would leave a gap, removes all
    /// locations.
    pub(crate) fn cut(&mut self, index: u64) {
        if index > self.next() || index < self.first {
            self.locations.clear();
            self.first = index;
        }
        let keep = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.locations.truncate(keep);
    }

    pub(crate) fn push(&mut self, location: EntryLocation) {
        self.locations.push_back(location);
    }

    /// Removes the locations of the entries below `first`.
    pub(crate) fn drop_below(&mut self, first: u64) {
        let gone = usize::try_from(first.saturating_sub(self.first)).unwrap_or(usize::MAX).min(self.locations.len());
        self.locations.drain(..gone);
        self.first = self.first.max(first);
        if self.locations.len() < self.locations.capacity() / 4 {
            self.locations.shrink_to(self.locations.len().saturating_mul(2));
        }
    }

    /// Returns the first index stored in `segment` or a later segment, or the next index if there is none.
    pub(crate) fn begin_of(&self, segment: u32) -> u64 {
        self.first.saturating_add(self.locations.partition_point(|location| location.segment < segment) as u64)
    }
}

/// A batch of locations handed to a reader.
#[derive(Debug, Default)]
pub(crate) struct Part {
    /// A counter that increases whenever entries are replaced. Parts with different counts must not be combined.
    pub cuts: u64,
    /// Index of the next entry that will be written.
    pub next: u64,
    pub locations: Vec<(EntryLocation, Arc<SegmentFile>)>,
}

#[derive(Debug)]
struct Inner {
    locations: EntryLocations,
    segments: BTreeMap<u32, Arc<SegmentFile>>,
    cuts: u64,
}

#[derive(Debug)]
pub(crate) struct EntryIndex(Mutex<Inner>);

impl EntryIndex {
    pub(crate) fn new(locations: EntryLocations, segments: BTreeMap<u32, Arc<SegmentFile>>) -> Self {
        EntryIndex(Mutex::new(Inner { locations, segments, cuts: 0 }))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Poisoning is safe to ignore: every update consists of a few steps that cannot panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn location(&self, index: u64) -> Option<EntryLocation> {
        self.lock().locations.get(index)
    }

    /// Returns the newest live segment below this generation, with its own generation.
    pub(crate) fn segment_below(&self, generation: u32) -> Option<(u32, Arc<SegmentFile>)> {
        self.lock().segments.range(..generation).next_back().map(|(generation, file)| (*generation, file.clone()))
    }

    pub(crate) fn is_live(&self, generation: u32) -> bool {
        self.lock().segments.contains_key(&generation)
    }

    /// Returns up to `limit` locations for `low..high`, or none if the log does not contain `low`.
    pub(crate) fn part(&self, low: u64, high: u64, limit: usize) -> Part {
        let inner = self.lock();
        let wanted = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX).min(limit);
        let mut part = Part { cuts: inner.cuts, next: inner.locations.next(), locations: Vec::new() };
        if inner.locations.get(low).is_none() {
            return part;
        }
        for location in inner.locations.from(low).take(wanted) {
            let Some(file) = inner.segments.get(&location.segment) else { break };
            part.locations.push((location, file.clone()));
        }
        part
    }

    /// Updates the index with the entries and bounds of a durable frame. Returns the segments that became free.
    pub(crate) fn apply(&self, change: &Change<'_>) -> Vec<Arc<SegmentFile>> {
        let mut inner = self.lock();
        inner.segments.entry(change.generation).or_insert_with(|| change.file.clone());
        for (index, at) in change.entries {
            if *index != inner.locations.next() {
                inner.locations.cut(*index);
                inner.cuts = inner.cuts.saturating_add(1);
            }
            inner
                .locations
                .push(EntryLocation { segment: change.generation, offset: change.offset.saturating_add(*at) });
        }
        if inner.locations.next() != change.last.saturating_add(1) {
            inner.locations.cut(change.last.saturating_add(1));
            inner.cuts = inner.cuts.saturating_add(1);
        }
        inner.locations.drop_below(change.first);
        let needed = inner.segments.split_off(&change.oldest);
        std::mem::replace(&mut inner.segments, needed).into_values().collect()
    }
}

/// The parts of a durable frame that the index needs.
#[derive(Debug)]
pub(crate) struct Change<'b> {
    pub generation: u32,
    pub file: &'b Arc<SegmentFile>,
    /// The offset of the frame in its segment.
    pub offset: u32,
    pub entries: &'b [(u64, u32)],
    pub first: u64,
    pub last: u64,
    pub oldest: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locations(first: u64, segments: &[u32]) -> EntryLocations {
        let mut locations = EntryLocations::default();
        locations.cut(first);
        segments
            .iter()
            .zip(0..)
            .for_each(|(segment, offset)| locations.push(EntryLocation { segment: *segment, offset }));
        locations
    }

    #[test]
    fn places_are_cut_behind_and_before() {
        let table: &[(u64, &[u64])] =
            &[(15, &[10, 11, 12, 13, 14]), (13, &[10, 11, 12]), (10, &[]), (9, &[]), (16, &[]), (99, &[])];
        for (cut, left) in table {
            let mut locations = locations(10, &[1, 1, 2, 2, 3]);
            locations.cut(*cut);
            let found: Vec<u64> = (0..200).filter(|i| locations.get(*i).is_some()).collect();
            assert_eq!(&found, left, "{cut}");
            assert_eq!(locations.next(), *cut);
        }
        for (first, left) in [(9, 5), (10, 5), (12, 3), (15, 0), (40, 0)] {
            let mut locations = locations(10, &[1, 1, 2, 2, 3]);
            locations.drop_below(first);
            assert_eq!((locations.len(), locations.first()), (left, first.max(10)), "{first}");
        }
    }

    #[test]
    fn the_begin_of_a_segment_is_its_first_entry() {
        let locations = locations(10, &[1, 1, 3, 3]);
        for (segment, begin) in [(0, 10), (1, 10), (2, 12), (3, 12), (4, 14)] {
            assert_eq!(locations.begin_of(segment), begin, "{segment}");
        }
    }

    #[test]
    fn a_million_entries_take_less_than_20_megabytes() {
        let mut locations = EntryLocations::default();
        (0..1_000_000).for_each(|offset| locations.push(EntryLocation { segment: 1, offset }));
        assert!(locations.locations.capacity() * size_of::<EntryLocation>() < 20_000_000);
        locations.drop_below(999_000);
        assert!(locations.locations.capacity() < 10_000);
    }
}
