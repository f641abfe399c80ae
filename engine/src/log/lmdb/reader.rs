//! The reader of the LMDB log. Each call uses one short read transaction, because an open transaction prevents LMDB
//! from reusing old pages.

use std::cell::Cell;
use std::fs::File;
use std::ops::Bound;
use std::sync::Arc;

use super::env::translate;
use super::shared::LmdbShared;
use crate::entry::{Entries, Entry};
use crate::error::Result;
use crate::log::files::missing_entry;
use crate::log::load::record_error;
use crate::log::record;
use crate::log::traits::{LogReader, LostFile};
use crate::sys::open_files::loss_of;

pub(crate) struct LmdbReader {
    shared: Arc<LmdbShared>,
    data_file: File,
    /// The largest size that the data file has had. LMDB never shrinks it.
    max_len: Cell<u64>,
}

impl LmdbReader {
    pub(crate) fn new(shared: Arc<LmdbShared>, data_file: File) -> Self {
        let max_len = Cell::new(data_file.metadata().map_or(0, |about| about.len()));
        LmdbReader { shared, data_file, max_len }
    }
}

impl LogReader for LmdbReader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>> {
        let path = self.shared.data_path.as_path();
        let failed = |e| translate(path, "read the log", e);
        let records = &self.shared.db.records;
        let (txn, bounds) = loop {
            let txn = self.shared.db.env.read_txn().map_err(failed)?;
            // The bounds are gone if two commits happened since the transaction began. In that case, retry with the
            // newer state.
            if let Some(bounds) = self.shared.bounds.of(txn.id() as u64) {
                break (txn, bounds);
            }
        };
        let high = high.min(bounds.last.saturating_add(1));
        if low < bounds.first || low >= high {
            return Ok(Vec::new());
        }
        let mut entries = Entries::default();
        let (from, to) = (record::entry_key(low), record::entry_key(high));
        let range: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Included(&from), Bound::Excluded(&to));
        let mut expected = low;
        for item in records.range(&txn, &range).map_err(failed)? {
            let (key, value) = item.map_err(failed)?;
            if key != record::entry_key(expected) {
                break;
            }
            record::gather_entry(expected, value, &mut entries).map_err(|f| record_error(path, Some(expected), f))?;
            expected = expected.saturating_add(1);
            if entries.bytes() as u64 > max_bytes {
                return Ok(entries.whole());
            }
        }
        if expected < high {
            return Err(missing_entry(path, expected));
        }
        Ok(entries.whole())
    }

    fn lost_file(&self) -> Option<LostFile> {
        let len = self.data_file.metadata().map_or(0, |about| about.len());
        self.max_len.set(self.max_len.get().max(len));
        let reason = loss_of(&self.data_file, &self.shared.data_path, self.max_len.get())?;
        Some(LostFile { path: self.shared.data_path.clone(), reason, is_active: true })
    }
}
