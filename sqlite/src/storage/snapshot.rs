//! Reads the pages of one committed state while applying continues.

use super::database::Database;
use super::error::{Error, Result};
use super::page::{self, PAGE_BYTES, Page, Stamp, ZEROS};
use super::pager::{BUSY_TIMEOUT, Pager};

/// A read transaction on a connection of its own, so every page comes from the disk and not from a cache. The
/// write-ahead log cannot be reset until it is dropped.
pub struct Snapshot {
    pager: Pager,
    database: Database,
    stamp: Stamp,
    page_count: u32,
    /// How many pages `read` has returned, and the checksum of those.
    sent: u32,
    checksum: u64,
}

impl Snapshot {
    pub(super) fn pin(database: Database) -> Result<Self> {
        let pager = Pager::open(database.path(), BUSY_TIMEOUT)?;
        pager.db.execute_batch("PRAGMA cache_size = 16; BEGIN")?;
        let first = pager.first()?.unwrap_or(ZEROS);
        if database.status().mode != super::Mode::Pages {
            return Err(Error::misuse("the file is still statement-based"));
        }
        let stamp = Stamp::read(&first)?;
        if stamp.checksum.is_none() {
            return Err(Error::misuse("a snapshot is being restored"));
        }
        Ok(Snapshot { pager, database, stamp, page_count: page::page_count(&first), sent: 0, checksum: 0 })
    }

    pub fn applied(&self) -> u64 {
        self.stamp.applied
    }

    pub fn page_count(&self) -> u32 {
        self.page_count
    }

    /// Returns the next pages of the database file: at least one, and at most `max_bytes`. Returns none at the end.
    ///
    /// The last pages are returned only if all match the checksum, so a damaged snapshot is never complete.
    pub fn read(&mut self, max_bytes: usize) -> Result<Vec<u8>> {
        self.database.check()?;
        let count = (max_bytes / PAGE_BYTES).max(1).min((self.page_count - self.sent) as usize);
        let mut bytes = vec![0; count * PAGE_BYTES];
        let (mut sent, mut checksum) = (self.sent, self.checksum);
        for page in bytes.as_chunks_mut().0 {
            sent += 1;
            checksum ^= self.read_page(sent, page)?;
        }
        if sent == self.page_count && Some(checksum) != self.stamp.checksum {
            return Err(self.database.mark_damaged("the pages do not match their checksum"));
        }
        (self.sent, self.checksum) = (sent, checksum);
        Ok(bytes)
    }

    /// Returns the hashes of up to `count` pages, starting at `first`, for a state digest (S25). Pages are numbered from 1.
    ///
    /// They are equal on nodes with equal pages. A wrong one is not an error, because a digest never stops a node.
    pub fn page_hashes(&self, first: u32, count: u32) -> Result<Vec<u64>> {
        let mut page = ZEROS;
        (first.max(1)..=self.page_count).take(count as usize).map(|number| self.read_page(number, &mut page)).collect()
    }

    /// Returns the page's hash.
    fn read_page(&self, number: u32, page: &mut Page) -> Result<u64> {
        self.pager.read(number, page).map_err(|error| self.database.report(error))?;
        Ok(if number == 1 { page::hash(1, &page::canonical(page)) } else { page::hash(number, page) })
    }
}
