//! The state that the writer and the reader of an LMDB log share.

use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use super::file::PageFile;
use crate::error::{Error, Result};
use crate::log::lmdb::env;
use crate::log::lock::DirectoryLock;
use crate::log::record::Bounds;
use crate::sys::locks::lock;

/// The data file that the log has now. The writer replaces it when it rewrites the log, and holds the lock meanwhile.
pub(crate) type CurrentFile = Arc<Mutex<Arc<LmdbShared>>>;

/// One data file and its directory. Field order matters: the database is closed before the directory lock is
/// released.
pub(crate) struct LmdbShared {
    pub db: env::Opened,
    pub data_file: File,
    /// The largest size that the data file has had. LMDB never shrinks it.
    pub max_len: AtomicU64,
    pub data_path: PathBuf,
    pub log_dir: PathBuf,
    pub bounds: RecentBounds,
    pub(super) lock: Arc<DirectoryLock>,
}

impl LmdbShared {
    /// `pages` is the file of `db`, and `bounds` are those of its newest commit.
    pub(super) fn new(
        db: env::Opened,
        pages: &PageFile,
        bounds: RecentBounds,
        lock: Arc<DirectoryLock>,
    ) -> Result<Self> {
        let data_path = pages.path().to_path_buf();
        let data_file = pages.file().try_clone().map_err(|e| Error::io(&data_path, "open the file", &e))?;
        let max_len = AtomicU64::new(data_file.metadata().map_or(0, |about| about.len()));
        let log_dir = data_path.parent().map(PathBuf::from).unwrap_or_default();
        Ok(LmdbShared { db, data_file, max_len, data_path, log_dir, bounds, lock })
    }
}

// Passes the log's bounds from the writer to the reader. They are stored outside the tree, so a read transaction
// cannot see them.

/// The bounds of the two newest commits, each with its LMDB transaction id. A reader sees one of the two.
pub(crate) struct RecentBounds(Mutex<[(u64, Bounds); 2]>);

impl RecentBounds {
    pub(crate) fn new(txn: u64, bounds: Bounds) -> Self {
        RecentBounds(Mutex::new([(txn, bounds); 2]))
    }

    /// Adds the bounds of a commit. The writer calls this before committing, so that any reader that sees the
    /// commit can find its bounds.
    pub(crate) fn add(&self, txn: u64, bounds: Bounds) {
        let mut recent = lock(&self.0);
        let [_, newest] = *recent;
        *recent = [newest, (txn, bounds)];
    }

    /// Returns the bounds of the commit `txn`; `None` if two newer commits have been added since.
    pub(crate) fn of(&self, txn: u64) -> Option<Bounds> {
        lock(&self.0).iter().rev().find(|(number, _)| *number == txn).map(|(_, bounds)| *bounds)
    }
}
