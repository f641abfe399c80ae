//! The state that the writer and the reader of an LMDB log share.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use crate::log::lmdb::env;
use crate::log::lock::DirectoryLock;
use crate::log::record::Bounds;
use crate::sys::locks::lock;

/// The database and its directory. Field order matters: the database is closed before the directory lock is
/// released.
pub(crate) struct LmdbShared {
    pub db: env::Opened,
    pub data_path: PathBuf,
    pub log_dir: PathBuf,
    pub bounds: RecentBounds,
    pub(super) _lock: Arc<DirectoryLock>,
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
