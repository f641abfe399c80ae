//! The state that the writer and the reader of an LMDB log share.

use std::path::PathBuf;
use std::sync::Arc;

use crate::log::lmdb::bounds::RecentBounds;
use crate::log::lmdb::env;
use crate::log::lock::DirectoryLock;

/// The database and its directory. Field order matters: the database is closed before the directory lock is
/// released.
pub(crate) struct LmdbShared {
    pub db: env::Opened,
    pub data_path: PathBuf,
    pub log_dir: PathBuf,
    pub bounds: RecentBounds,
    pub(super) _lock: Arc<DirectoryLock>,
}
