//! Writes a snapshot of this node's own state machine.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::file::{ChunkWriter, HeaderBody, Stream};
use super::{SnapshotDir, UNFINISHED, remove, replaced};
use crate::cluster::ClusterState;
use crate::error::{Error, Result};
use crate::log::SnapshotMeta;
use crate::log::files::{make_directory, sync_parent};
use crate::sys::private;

/// A counter that gives this process's temporary files unique names.
static NUMBER: AtomicU64 = AtomicU64::new(0);

/// Where a snapshot goes.
pub enum Destination {
    /// Among the node's snapshots.
    Stored,
    /// To this path. An existing file is kept instead, because it has the state from before a crash (S26, repair).
    Backup(PathBuf),
    Stream(Box<dyn Stream>),
}

/// Writes the bytes of the state in order. Dropping it before [`finish`](Self::finish) deletes the partial file.
#[derive(Debug)]
pub struct SnapshotWriter {
    dir: SnapshotDir,
    body: HeaderBody,
    chunks: ChunkWriter,
    /// The temporary file; `None` once it has its final name, and for a stream.
    unfinished: Option<PathBuf>,
    /// The final name, if the file is a backup.
    backup: Option<PathBuf>,
}

impl SnapshotWriter {
    pub fn begin(dir: SnapshotDir, index: u64, term: u64, cluster: &ClusterState, to: Destination) -> Result<Self> {
        let body = HeaderBody { index, term, cluster: Some(cluster.clone()) };
        let backup = match to {
            Destination::Stored => None,
            Destination::Backup(path) => Some(path),
            Destination::Stream(stream) => {
                let chunks = ChunkWriter::streaming(stream, &body)?;
                return Ok(SnapshotWriter { dir, body, chunks, unfinished: None, backup: None });
            }
        };
        dir.recreate()?;
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = dir.path.join(format!("{index:020}-{term}-{number}.{UNFINISHED}"));
        let file = private::file()
            .write(true)
            .create_new(true)
            .open(&path)
            .map_err(|e| Error::io(&path, "create the snapshot", &e))?;
        let chunks = ChunkWriter::begin(file, path.clone(), &body);
        match chunks {
            Ok(chunks) => Ok(SnapshotWriter { dir, body, chunks, unfinished: Some(path), backup }),
            Err(error) => {
                let _ = remove(&path);
                Err(error)
            }
        }
    }

    /// Returns the number of state bytes written so far.
    pub fn size(&self) -> u64 {
        self.chunks.size()
    }

    /// Makes [`write`](Self::write) use the page cache instead of waiting for the disk. Use this when the caller is
    /// blocking other work. [`finish`](Self::finish) then waits for all of the data.
    pub fn through_cache(&mut self) {
        self.chunks.through_cache();
    }

    /// Appends the next bytes of the state. After an error, every call fails with the same error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        if self.unfinished.is_some() {
            self.dir.check_room(self.size(), bytes.len()).map_err(|error| self.chunks.fail(error))?;
        }
        self.chunks.write(bytes)
    }

    /// Appends the client session table and makes the file durable under its final name (S6, snapshot before log).
    /// The log may then reference the returned snapshot.
    pub fn finish(mut self, sessions: &[u8]) -> Result<SnapshotMeta> {
        self.chunks.write(sessions)?;
        let footer = self.chunks.finish(sessions.len() as u64)?;
        let meta = self.body.clone().into_meta(footer);
        if let Some((unfinished, backup)) = self.unfinished.as_ref().zip(self.backup.as_ref()) {
            // Dropping the writer removes the temporary file if it was not renamed.
            return keep_backup(unfinished, backup).map(|()| meta);
        }
        if let Some(unfinished) = self.unfinished.as_ref() {
            let path = self.dir.path(&meta);
            std::fs::rename(unfinished, &path).map_err(|e| Error::io(&path, "move the snapshot into place", &e))?;
            self.unfinished = None;
            self.dir.sync()?;
        }
        Ok(meta)
    }
}

/// Gives a finished backup its final name, unless that name is taken.
fn keep_backup(unfinished: &Path, backup: &Path) -> Result<()> {
    backup.parent().map_or(Ok(()), make_directory)?;
    if !backup.is_file() {
        std::fs::rename(unfinished, backup).map_err(|e| Error::io(backup, "save the backup", &e))?;
    }
    sync_parent(backup)?;
    replaced::mark(backup)
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if let Some(path) = &self.unfinished {
            let _ = remove(path);
        }
    }
}
