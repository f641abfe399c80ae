//! A node's file, as an application on the same host reads it (S40, local reads).

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use super::damage::with_suffix;
use super::disk::Disk;
use super::error::{Error, ErrorKind, Result};
use super::locks::Claim;
use super::pager::connect;

/// The caller's thread cannot be interrupted while it waits for a lock, and the network is there as a fallback.
const BUSY_TIMEOUT: Duration = Duration::from_millis(100);

/// What a read-only connection needs besides itself. Drop it after the connection.
pub struct LocalFile {
    disk: Arc<Disk>,
    _claim: Claim,
}

impl LocalFile {
    /// Opens the file, unless the path no longer names the one with this device and inode.
    pub fn open(path: &Path, id: (u64, u64), reserve_bytes: u64) -> Result<(Self, Connection)> {
        let open = || {
            let file = LocalFile {
                disk: Disk::new(path.parent().unwrap_or(path).into(), reserve_bytes),
                _claim: Claim::shared(path)?,
            };
            // A node removes these when it stops. SQLite would create them again, perhaps for another user.
            for suffix in ["-wal", "-shm"] {
                fs::metadata(with_suffix(path, suffix))?;
            }
            let connection = connect(path, OpenFlags::SQLITE_OPEN_READ_ONLY, BUSY_TIMEOUT)?;
            connection.query_row("PRAGMA schema_version", [], |_| Ok(()))?; // this opens the other two files
            let found = fs::metadata(path)?;
            if (found.dev(), found.ino()) != id {
                return Err(Error::new(ErrorKind::Foreign, "the file has been replaced"));
            }
            file.disk.database_bytes.store(found.len(), Relaxed);
            Ok((file, connection))
        };
        // The advice of the other kinds is for a node.
        open().map_err(|error: Error| Error::new(ErrorKind::Foreign, error.reason()).at(path))
    }

    pub fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }
}
