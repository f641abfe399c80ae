//! Reads the frames of one segment through a large buffer, either sequentially or by scanning for them.

use memchr::memmem;

use crate::error::{Error, Result};
use crate::log::files::{corrupt, too_new};
use crate::log::record::Fault;

use super::frame::{self, ALIGN, Claim, Frame, HEADER, MAGIC};
use super::read_buffer;
use super::segment_file::SegmentFile;

/// The size of one read in bytes. Checking a block takes about 0.3 ms, and the thread yields between blocks.
const BLOCK: usize = 1 << 20;

#[cfg(test)]
std::thread_local! {
    /// The bytes that this thread has read in walks.
    pub(crate) static READ: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

pub(crate) struct Walk<'f> {
    file: &'f SegmentFile,
    block: Vec<u8>,
    /// The offset of the block in the segment.
    at: u64,
}

impl<'f> Walk<'f> {
    pub(crate) fn new(file: &'f SegmentFile) -> Self {
        Walk { file, block: Vec::new(), at: 0 }
    }

    /// Returns the `len` bytes at `offset`, or `None` if they extend past the end of the segment.
    pub(crate) fn bytes(&mut self, offset: u64, len: u64) -> Result<Option<&[u8]>> {
        let Some(end) = offset.checked_add(len).filter(|end| *end <= self.file.len()) else { return Ok(None) };
        if offset < self.at || end > self.at.saturating_add(self.block.len() as u64) {
            std::thread::yield_now();
            let wanted = len.max(BLOCK as u64).min(self.file.len().saturating_sub(offset));
            // Reuse the bytes that are already buffered.
            let before = offset.checked_sub(self.at).and_then(|before| usize::try_from(before).ok());
            self.block.drain(..before.unwrap_or(usize::MAX).min(self.block.len()));
            let held = self.block.len();
            self.at = offset;
            read_buffer::resize(&mut self.block, wanted);
            let missing = self.block.get_mut(held..).unwrap_or_default();
            #[cfg(test)]
            READ.set(READ.get().saturating_add(missing.len() as u64));
            if let Err(error) = self.file.read(missing, offset.saturating_add(held as u64)) {
                self.block.clear();
                return Err(error);
            }
        }
        let from = usize::try_from(offset.saturating_sub(self.at)).unwrap_or(usize::MAX);
        Ok(self.block.get(from..).and_then(|rest| rest.get(..usize::try_from(len).unwrap_or(usize::MAX))))
    }

    /// Returns the unvalidated header fields of the frame at `offset`, if one appears to start there.
    pub(crate) fn claim(&mut self, offset: u64) -> Result<Option<Claim>> {
        Ok(self.bytes(offset, HEADER as u64)?.and_then(Claim::of))
    }

    /// Returns the frame at `offset`. The inner error says why there is none.
    pub(crate) fn frame(&mut self, offset: u64) -> Result<Result<Frame<'_>, String>> {
        let Some(claim) = self.claim(offset)? else { return Ok(Err("no frame begins there".into())) };
        let path = self.file.path();
        let Some(bytes) = self.bytes(offset, claim.len)? else {
            return Ok(Err("it would extend beyond the end of the segment".into()));
        };
        match frame::decode(bytes) {
            Ok(frame) => Ok(Ok(frame)),
            Err(Fault::Damaged(what)) => Ok(Err(what)),
            Err(Fault::TooNew(format)) => Err(too_new(path, format.into())),
        }
    }

    /// Scans from offset `from` for an intact frame that belongs to `directory` and has a number greater than
    /// `above`. Returns its offset and number.
    pub(crate) fn successor(&mut self, from: u64, directory: u64, above: u64) -> Result<Option<(u64, u64)>> {
        let magic = MAGIC.to_le_bytes();
        let mut at = from.next_multiple_of(ALIGN as u64);
        while at < self.file.len() {
            let len = (BLOCK as u64).min(self.file.len().saturating_sub(at));
            let Some(block) = self.bytes(at, len)? else { break };
            let found: Vec<u64> = memmem::find_iter(block, &magic)
                .filter_map(|position| at.checked_add(position as u64))
                .filter(|offset| offset.is_multiple_of(ALIGN as u64))
                .collect();
            for offset in found {
                let claim = self.claim(offset)?.filter(|c| c.directory == directory && c.number > above);
                if let (Some(claim), Ok(_)) = (claim, self.frame(offset)?) {
                    return Ok(Some((offset, claim.number)));
                }
            }
            at = at.saturating_add(len);
        }
        Ok(None)
    }
}

/// Returns the unvalidated header fields of a segment's first frame, if any. Reads only the header.
pub(crate) fn first_claim(file: &SegmentFile) -> Result<Option<Claim>> {
    let mut header = [0; HEADER];
    if file.len() < HEADER as u64 {
        return Ok(None);
    }
    file.read(&mut header, 0)?;
    Ok(Claim::of(&header))
}

/// Returns the error for damage found at `offset` of a segment.
pub(crate) fn fault(file: &SegmentFile, offset: u64, what: impl std::fmt::Display) -> Error {
    corrupt(file.path(), format_args!("offset {offset}: {what}"))
}
