//! Reads an LMDB log that may be written concurrently, using only pread.
//!
//! Results are consistent without using LMDB's reader table ([`PageFile::consistent`]). The log must reach the
//! commit that the number files recorded before the read began (S8, LMDB pages are checked).

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::file::PageFile;
use super::pages;
use super::proof::Newest;
use crate::entry::{Entries, Entry};
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::{self, NumberFile, corrupt, missing_entry};
use crate::log::lmdb;
use crate::log::load::record_error;
use crate::log::record::{self, Key, SmallRecords};
use crate::log::traits::{Small, View};
use crate::sys::open_files::is_unlinked;

pub(crate) struct LmdbView {
    log_dir: PathBuf,
    pages: PageFile,
}

impl LmdbView {
    pub(crate) fn open(log_dir: &Path) -> Result<Self> {
        let pages = PageFile::open(&log_dir.join(files::DATA_FILE))?;
        Ok(LmdbView { log_dir: log_dir.to_path_buf(), pages })
    }

    /// Reads from the newest proven commit, retrying until no later commit can have overwritten the pages during
    /// the read.
    fn consistent<T>(&mut self, mut read: impl FnMut(&PageFile, &Newest) -> Result<T>) -> Result<(Newest, T)> {
        loop {
            let found = self.consistent_in_file(&mut read);
            // An erasure may have replaced the file.
            if found.is_ok() || !is_unlinked(self.pages.file(), self.pages.path()).unwrap_or(false) {
                return found;
            }
            *self = Self::open(&self.log_dir)?;
        }
    }

    fn consistent_in_file<T>(&self, mut read: impl FnMut(&PageFile, &Newest) -> Result<T>) -> Result<(Newest, T)> {
        let pages = &self.pages;
        let found = pages.consistent(|_| {
            // Read the number before finding the newest commit. It only increases, and the writer records a commit
            // only once it is fully readable.
            let durable = NumberFile::newest(&self.log_dir);
            let newest = Newest::find(pages)?;
            lmdb::must_be_the_last(&newest, pages, durable)?;
            let part = read(pages, &newest)?;
            Ok((newest.root.txn, (newest, part)))
        })?;
        found.ok_or_else(|| {
            Error::storage(
                ErrorCode::Overloaded,
                pages.path(),
                "the running node changes the log faster than it can be read; try again",
            )
        })
    }
}

impl View for LmdbView {
    fn small(&mut self) -> Result<Small> {
        let (newest, SmallRecords { identity, cluster, snapshot }) = self.consistent(small_records)?;
        let Newest { hard_state, bounds, .. } = newest;
        let (Some(identity), Some(cluster)) = (identity, cluster) else {
            return Err(corrupt(self.pages.path(), "one of the log's own records is missing"));
        };
        Ok(Small { identity, hard_state, cluster, snapshot, first: bounds.first, last: bounds.last })
    }

    fn entries(&mut self, low: u64, high: u64) -> Result<Vec<Entry>> {
        Ok(self.consistent(|pages, newest| some_entries(pages, newest, low, high))?.1)
    }
}

fn small_records(pages: &PageFile, newest: &Newest) -> Result<SmallRecords> {
    let mut records = SmallRecords::default();
    pages::scan(pages, &newest.root.main, &[], &mut |key, value| {
        let Some(Key::Meta(meta)) = record::parse_key(key) else { return Ok(ControlFlow::Break(())) };
        records.decode(meta, &pages.whole(value)?).map_err(|fault| record_error(pages.path(), None, fault))?;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(records)
}

/// Returns the entries `low..high`, or none if they have since been compacted.
pub(super) fn some_entries(pages: &PageFile, newest: &Newest, low: u64, high: u64) -> Result<Vec<Entry>> {
    let mut entries = Entries::default();
    let mut expected = low;
    pages::scan(pages, &newest.root.main, &record::entry_key(low), &mut |key, value| {
        if expected >= high || record::parse_key(key) != Some(Key::Entry(expected)) {
            return Ok(ControlFlow::Break(()));
        }
        let value = pages.whole(value)?;
        let gathered = record::gather_entry(expected, &value, &mut entries);
        gathered.map_err(|fault| record_error(pages.path(), Some(expected), fault))?;
        expected = expected.saturating_add(1);
        Ok(ControlFlow::Continue(()))
    })?;
    // The log contains every entry within its bounds, so a missing one means corruption, not compaction.
    if low >= newest.bounds.first && expected < high.min(newest.bounds.last.saturating_add(1)) {
        return Err(missing_entry(pages.path(), expected));
    }
    let entries = entries.whole();
    match entries.last() {
        Some(last) if last.index >= high => Err(corrupt(pages.path(), "entries out of order")),
        _ => Ok(entries),
    }
}
