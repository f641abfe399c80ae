//! The reader of the segment log. It looks up entries in the index, reads them with pread, and verifies each
//! entry's checksum.
//!
//! Invariants: all entries in one result were in the log at the moment the first one was looked up. So a block read
//! after that moment contains every one of them that falls in its range. Segments are held during the read, so
//! their bytes still match the index.

use std::sync::Arc;

use crate::entry::{Entries, Entry};
use crate::error::Result;
use crate::log::load::record_error;
use crate::log::record::{self, ENTRY_HEADER, Fault};
use crate::log::traits::{LogReader, LostFile};
use crate::sys::open_files::loss_of;

use super::entry_index::EntryLocation;
use super::read_buffer;
use super::segment_file::SegmentFile;
use super::shared::SegmentShared;
use super::walk::first_claim;

/// How many locations are fetched from the index at a time. The thread yields after each batch.
const PART: usize = 512;
/// The minimum and maximum size of one read. The actual size depends on the size limit of the result.
const SMALLEST_BLOCK: u64 = 4 << 10;
const LARGEST_BLOCK: u64 = 1 << 20;

#[cfg(test)]
std::thread_local! {
    /// The bytes that this thread has read in blocks.
    pub(super) static READ: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

pub(crate) struct SegmentReader {
    shared: Arc<SegmentShared>,
}

impl SegmentReader {
    pub(crate) fn new(shared: Arc<SegmentShared>) -> Self {
        SegmentReader { shared }
    }
}

impl LogReader for SegmentReader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>> {
        let mut block = Block::new(max_bytes);
        let mut entries = Entries::default();
        let (mut next, mut high, mut cuts) = (low, high, None);
        while next < high {
            if next > low {
                std::thread::yield_now();
            }
            let part = self.shared.index.part(next, high, PART);
            if part.locations.is_empty() || *cuts.get_or_insert(part.cuts) != part.cuts {
                break;
            }
            high = high.min(part.next);
            for (location, file) in part.locations {
                block.must_give(max_bytes.saturating_sub(entries.bytes() as u64));
                let value = block.value(&file, location, next)?;
                let gathered = record::gather_entry(next, value, &mut entries);
                gathered.map_err(|fault| record_error(file.path(), Some(next), fault))?;
                next = next.saturating_add(1);
                if entries.bytes() as u64 > max_bytes {
                    return Ok(entries.whole());
                }
            }
        }
        Ok(entries.whole())
    }

    fn lost_file(&self) -> Option<LostFile> {
        let index = &self.shared.index;
        let mut below = u32::MAX;
        while let Some((generation, file)) = index.segment_below(below) {
            // The log itself may have freed and deleted the segment in the meantime.
            if let Some(reason) = loss_of_segment(&file, generation).filter(|_| index.is_live(generation)) {
                return Some(LostFile { path: file.path().into(), reason, is_active: below == u32::MAX });
            }
            below = generation;
        }
        None
    }
}

fn loss_of_segment(file: &SegmentFile, generation: u32) -> Option<&'static str> {
    loss_of(file.file(), file.path(), file.len()).or_else(|| {
        let claim = first_claim(file).ok()?;
        claim.is_none_or(|claim| claim.generation != generation).then_some("the file was overwritten")
    })
}

/// A buffered range of one segment, so that adjacent entries are fetched with a single read.
#[derive(Debug)]
pub(crate) struct Block {
    slot: u64,
    at: u64,
    bytes: Vec<u8>,
    size: u64,
}

impl Block {
    /// Creates an empty block for results of about `size` bytes.
    pub(crate) fn new(size: u64) -> Self {
        let mut block = Block { slot: 0, at: 0, bytes: Vec::new(), size: 0 };
        block.must_give(size);
        block
    }

    /// Sets how many more bytes of data the result needs. The next read fetches slightly more than that.
    fn must_give(&mut self, bytes: u64) {
        self.size = bytes.saturating_add(bytes / 8).clamp(SMALLEST_BLOCK, LARGEST_BLOCK);
    }

    /// Returns the complete value of entry `index`, after validating its header.
    pub(crate) fn value(&mut self, file: &SegmentFile, location: EntryLocation, index: u64) -> Result<&[u8]> {
        let at = u64::from(location.offset);
        let damage = |fault| record_error(file.path(), Some(index), fault);
        let header = self.bytes(file, at, ENTRY_HEADER as u64)?;
        let header = record::decode_entry_header(index, header).map_err(damage)?;
        let len = header.value_len();
        if at.saturating_add(len) > file.len() {
            return Err(damage(Fault::Damaged("it would extend beyond the end of its segment".into())));
        }
        self.bytes(file, at, len)
    }

    fn bytes(&mut self, file: &SegmentFile, at: u64, len: u64) -> Result<&[u8]> {
        let held = self.at..self.at.saturating_add(self.bytes.len() as u64);
        if self.slot != file.slot() || at < held.start || at.saturating_add(len) > held.end {
            let wanted = len.max(self.size.min(file.len().saturating_sub(at)));
            self.bytes.clear();
            read_buffer::resize(&mut self.bytes, wanted);
            (self.slot, self.at) = (file.slot(), at);
            #[cfg(test)]
            READ.set(READ.get().saturating_add(wanted));
            if let Err(error) = file.read(&mut self.bytes, at) {
                self.bytes.clear();
                return Err(error);
            }
        }
        let from = usize::try_from(at.saturating_sub(self.at)).unwrap_or(usize::MAX);
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        Ok(self.bytes.get(from..).and_then(|rest| rest.get(..len)).unwrap_or_default())
    }
}
