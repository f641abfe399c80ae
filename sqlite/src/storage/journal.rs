//! The rollback journals of the write connection: one for the transaction, and one for its savepoints.
//!
//! SQLite saves every page before it changes it, including each page that it erases. The overlay still has those pages,
//! so a large journal keeps only their numbers. Otherwise `DROP TABLE` would need disk space for a copy of the table.

use std::io;

use super::database::Database;
use super::error::{Error, Result};
use super::page::{PAGE_BYTES, ZEROS};
use super::scratch::Scratch;

const PAGE: u64 = PAGE_BYTES as u64;

pub(super) struct Journal {
    /// The journal without the omitted pages.
    stored: Scratch,
    /// The offset and number of each omitted page, in ascending order of offsets.
    omitted: Vec<(u64, u32)>,
    /// The latest write of four bytes. SQLite writes a page's number just before the page.
    number: u32,
}

impl Journal {
    pub(super) fn new(stored: Scratch) -> Self {
        Journal { stored, omitted: Vec::new(), number: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.stored.len() + self.omitted.len() as u64 * PAGE
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.stored.len()
    }

    /// Returns how many omitted pages end at or before this offset.
    fn omitted_before(&self, offset: u64) -> usize {
        self.omitted.partition_point(|(start, _)| start + PAGE <= offset)
    }

    /// Returns where a range is stored. SQLite never changes a part of a page that it has saved.
    fn stored_offset(&self, offset: u64, length: usize) -> Result<u64> {
        let before = self.omitted_before(offset);
        if self.omitted.get(before).is_some_and(|(start, _)| *start < offset + length as u64) {
            return Err(Error::misuse("a saved page of the rollback journal cannot be changed"));
        }
        Ok(offset - before as u64 * PAGE)
    }

    pub(super) fn write(&mut self, database: &Database, offset: u64, bytes: &[u8]) -> Result<()> {
        let is_large = offset > database.spill().memory_bytes as u64 / 2;
        if let Ok(number) = bytes.try_into() {
            self.number = u32::from_be_bytes(number);
        } else if is_large
            && offset == self.len()
            && database.use_layers(|file, layers| layers.is_in_base(file, self.number, bytes))?
        {
            self.omitted.push((offset, self.number));
            return Ok(());
        }
        Ok(self.stored.write(self.stored_offset(offset, bytes.len())?, bytes)?)
    }

    pub(super) fn truncate(&mut self, len: u64) -> Result<()> {
        let len = len.min(self.len());
        self.stored.set_len(self.stored_offset(len, 0)?)?;
        self.omitted.truncate(self.omitted_before(len));
        Ok(())
    }

    /// Fills the buffer. The bytes must have been written.
    pub(super) fn read(&self, database: &Database, mut offset: u64, mut buffer: &mut [u8]) -> Result<()> {
        while !buffer.is_empty() {
            let before = self.omitted_before(offset);
            let (start, number) = self.omitted.get(before).copied().unwrap_or((u64::MAX, 0));
            let end = if offset < start { start } else { start + PAGE };
            let length = (end - offset).min(buffer.len() as u64);
            let part = buffer.split_off_mut(..length as usize).unwrap_or_default();
            if offset < start {
                self.stored.read(offset - before as u64 * PAGE, part)?;
            } else {
                let mut page = ZEROS;
                database.use_layers(|file, layers| layers.read_base(file, number, &mut page))?;
                io::Read::read_exact(&mut page.get((offset - start) as usize..).unwrap_or_default(), part)?;
            }
            offset += length;
        }
        Ok(())
    }
}
