//! The transport's access to snapshot files, which happens only on blocking threads.

use std::path::Path;
use std::sync::Arc;

use crate::cluster::NodeId;
use crate::error::{Error, ErrorCode, Result};
use crate::wire::SnapshotHeader;

/// The place where received snapshots are stored. It is called on blocking threads.
pub trait SnapshotIntake: Send + Sync + 'static {
    /// Opens the file for this snapshot, and returns it with the number of bytes left from an earlier attempt (from
    /// 0 to `header.size`). It is not called again for the same sender until that file is dropped. It may be called
    /// for another sender, after which operations on the earlier file may fail. It is not called for a snapshot
    /// without a file.
    fn begin(&self, from: NodeId, header: &SnapshotHeader) -> Result<(Box<dyn IntakeFile>, u64)>;

    /// Opens one of this node's own snapshot files, to send it as a backup. Returns `None` if it has
    /// been removed.
    fn own(&self, _path: &Path) -> Result<Option<Arc<dyn SnapshotSource>>> {
        Ok(None)
    }
}

/// The file of a snapshot that is being received. If it is dropped unfinished, it may keep its
/// bytes for the next attempt.
pub trait IntakeFile: Send + 'static {
    /// Writes a chunk. Chunks come in order and without gaps, from the offset that
    /// [`SnapshotIntake::begin`] returned.
    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<()>;
    /// Checks the file against the header once all bytes are there, and makes it durable (S6,
    /// snapshot before log).
    fn finish(self: Box<Self>) -> Result<()>;
}

/// The source of a snapshot that is being sent. It is called on blocking threads.
pub trait SnapshotSource: Send + Sync + 'static {
    /// Fills `buf` from `offset` on, as far as the file goes. Returns the number of bytes read, 0
    /// at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> std::io::Result<usize>;
}

/// Reads up to `max_bytes` at `offset`. Returns no bytes at the end of the snapshot.
pub fn read_chunk(source: &dyn SnapshotSource, offset: u64, max_bytes: usize) -> Result<Vec<u8>> {
    let failed = |e| Error::not_done(ErrorCode::Storage, format!("cannot read the snapshot at {offset}: {e}"));
    let mut data = vec![0; max_bytes];
    let read = source.read_at(offset, &mut data).map_err(failed)?;
    data.truncate(read);
    Ok(data)
}

/// Runs `work` on a blocking thread. If it panics, only this snapshot fails.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|_| Err(Error::not_done(ErrorCode::Internal, "the thread that reads the snapshot file failed")))
}
