//! The reader of the LMDB log. Each call uses one short read transaction, because an open transaction prevents LMDB
//! from reusing old pages.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::env::translate;
use super::shared::CurrentFile;
use crate::entry::{Entries, Entry};
use crate::error::Result;
use crate::log::files::missing_entry;
use crate::log::load::record_error;
use crate::log::record;
use crate::log::traits::{LogReader, LostFile};
use crate::sys::locks::lock;
use crate::sys::open_files::loss_of;

pub(crate) struct LmdbReader(pub(super) CurrentFile);

impl LogReader for LmdbReader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>> {
        let shared = Arc::clone(&lock(&self.0));
        let path = shared.data_path.as_path();
        let failed = |e| translate(path, "read the log", e);
        let records = &shared.db.records;
        let (txn, bounds) = loop {
            let txn = shared.db.env.read_txn().map_err(failed)?;
            // The bounds are gone if two commits happened since the transaction began. In that case, retry with the
            // newer state.
            if let Some(bounds) = shared.bounds.of(txn.id() as u64) {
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
        let shared = lock(&self.0);
        let len = shared.data_file.metadata().map_or(0, |about| about.len());
        let max_len = shared.max_len.fetch_max(len, Ordering::Relaxed).max(len);
        let reason = loss_of(&shared.data_file, &shared.data_path, max_len)?;
        Some(LostFile { path: shared.data_path.clone(), reason, is_active: true })
    }
}
