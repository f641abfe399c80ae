//! Finds the runs of entries in the segments of an incomplete copy.
//!
//! Any frames that follow from one another are a state that the log once had, even in a free segment. A copy breaks
//! that chain wherever it read a place before the node wrote to it, or after the node reused it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::chain::{End, Link, frames, head};
use super::entry_index::EntryLocations;
use super::frame::{Frame, HEADER, Record, begins_as_successor, records};
use super::reader::Block;
use super::replay::Replay;
use super::segment_file::SegmentFile;
use super::walk::Walk;
use crate::entry::{Entries, Entry};
use crate::error::Result;
use crate::log::files::{NumberFile, corrupt, missing_entry};
use crate::log::load::record_error;
use crate::log::record::{self, SmallRecords};
use crate::log::salvage::{Run, Salvage};

/// Segments by their generation.
type Segments = BTreeMap<u32, Arc<SegmentFile>>;

/// Where a chain of segments ends, and the small records at that point.
struct ChainEnd {
    file: Arc<SegmentFile>,
    end: End,
    small: SmallRecords,
}

pub(crate) fn read(log_dir: &Path) -> Result<Salvage> {
    let mut unread = Vec::new();
    for file in SegmentFile::list(log_dir, false)? {
        unread.extend(head(&file)?.map(|first| Link { file, first }));
    }
    unread.sort_by_key(|link| std::cmp::Reverse(link.first.generation));

    let mut runs = Vec::new();
    let mut ends = Vec::new();
    while let Some(oldest) = unread.pop() {
        ends.extend(read_chain(oldest, &mut unread, &mut runs)?);
    }
    ends.sort_by_key(|chain| chain.end.last.number);
    let Some(newest) = ends.pop() else { return Err(corrupt(log_dir, "it holds no intact frame")) };

    let header = newest.end.last;
    let clean = NumberFile::read(&NumberFile::clean(log_dir));
    let mut is_damaged = clean == header.number.checked_add(1) && newest.has_invalid_frame()?;
    for chain in ends.iter().chain([&newest]).filter(|chain| chain.end.last.generation >= header.oldest) {
        is_damaged |= chain.has_invalid_frame()? && chain.has_later_frame()?;
    }
    if is_damaged {
        return Err(corrupt(log_dir, "a frame that was completely written is damaged"));
    }

    let SmallRecords { identity: Some(identity), cluster: Some(cluster), snapshot } = newest.small else {
        return Err(corrupt(log_dir, "one of the log's own records is missing"));
    };
    let was_stopped = clean == Some(header.number);
    Ok(Salvage { identity, cluster, snapshot, term: header.term, last: header.last, was_stopped, runs })
}

/// Replays a segment, and those in `unread` that follow it.
fn read_chain(mut link: Link, unread: &mut Vec<Link>, runs: &mut Vec<Run>) -> Result<Option<ChainEnd>> {
    let mut replay = Replay::keeping_compacted();
    let mut segments = Segments::new();
    loop {
        let (generation, file) = (link.first.generation, Arc::new(link.file));
        segments.insert(generation, Arc::clone(&file));
        let end = frames(&file, |frame, offset| {
            // The copy may lack the snapshot that replaces these entries.
            if clears_log(frame) {
                runs.extend(run_of(&replay, &segments));
            }
            replay.frame(frame, offset).map_err(|fault| record_error(file.path(), None, fault))
        })?;
        let Ok(end) = end else { return Ok(None) };

        // A start rewrites the newest segment, so two may follow. The newer one comes first.
        let follows = |next: &Link| next.first.previous == generation && next.first.before == end.crc;
        match unread.iter().position(follows) {
            Some(next) => link = unread.remove(next),
            None => {
                runs.extend(run_of(&replay, &segments));
                return Ok(Some(ChainEnd { file, end, small: replay.small }));
            }
        }
    }
}

fn clears_log(frame: &Frame<'_>) -> bool {
    records(frame.body).any(|record| matches!(record, Ok(Record::Clear(_))))
}

fn run_of(replay: &Replay, segments: &Segments) -> Option<Run> {
    let header = replay.last.filter(|_| replay.locations.len() > 0)?;
    let (locations, segments) = (replay.locations.clone(), segments.clone());
    Some(Run {
        first: locations.first(),
        last: header.last,
        commit: header.commit,
        terms: replay.terms.clone(),
        read: Box::new(move |low, high| read_entries(&locations, &segments, low, high)),
    })
}

fn read_entries(locations: &EntryLocations, segments: &Segments, low: u64, high: u64) -> Result<Vec<Entry>> {
    let mut entries = Entries::default();
    let mut block = Block::new(u64::MAX);
    for (location, index) in locations.from(low).zip(low..high) {
        let Some(file) = segments.get(&location.segment) else { break };
        let value = block.value(file, location, index)?;
        record::gather_entry(index, value, &mut entries).map_err(|_| missing_entry(file.path(), index))?;
    }
    Ok(entries.whole())
}

impl ChainEnd {
    /// Whether the next frame was written, but is invalid. A copy that came too early sees older content instead.
    fn has_invalid_frame(&self) -> Result<bool> {
        let mut walk = Walk::new(&self.file);
        let header = walk.bytes(self.end.offset, HEADER as u64)?;
        Ok(header.is_some_and(|header| begins_as_successor(header, &self.end.last, self.end.crc)))
    }

    /// Whether this segment continues past the end of the chain, and has not been reused.
    fn has_later_frame(&self) -> Result<bool> {
        let last = &self.end.last;
        let mut walk = Walk::new(&self.file);
        let Some((offset, _)) = walk.successor(self.end.offset, last.directory, last.number)? else { return Ok(false) };
        Ok(walk.claim(offset)?.is_some_and(|claim| claim.generation == last.generation))
    }
}
