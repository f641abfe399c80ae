//! Writes, verifies, sends, receives and removes snapshot files. They are stored in `snapshots/` in the node's
//! directory.
//!
//! This module handles the files and their format. It does not decide when to take or send a snapshot, or which one
//! the log references.
//!
//! Invariants:
//!
//! - A file with its final name is complete and synced, and so is its directory entry (S6, snapshot before log).
//! - The name includes the size and checksum, so another snapshot at the same index never replaces the one that the
//!   log references.
//! - Every byte is verified when it is read.
//! - Only a few chunks are in memory at a time, never the entire state.
//! - The file that the log references is never removed.
//! - Only the most recently started transfer may write.

mod appender;
mod backup;
mod file;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod incoming;
mod reader;
mod readers;
pub(crate) mod replaced;
pub(crate) mod saved_states;
#[cfg(test)]
mod tests;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use readers::Readers;

pub use backup::{BackupFile, SnapshotBytes};
pub(crate) use backup::{begins_as_snapshot, open_backup};
pub use file::Stream;
pub use incoming::IncomingSnapshot;
pub use reader::SnapshotReader;
pub use writer::{Destination, SnapshotWriter};

use crate::cluster::ClusterState;
use crate::disk::Reserve;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;
use crate::log::files::{LOG_DIR, SNAPSHOTS_DIR, make_directory, sync_directory};
use crate::sys::locks::lock;
use crate::sys::removal::{Removed, remove_name};
use crate::sys::space::disk_space;
use crate::wire::SnapshotHeader;

/// The file extension of a complete snapshot.
const WHOLE: &str = "snapshot";
/// The extension of a snapshot that this node is writing. It is discarded after a crash.
const UNFINISHED: &str = "new";
/// The extension of a snapshot that is being received. A later transfer can resume it.
const PART: &str = "part";

/// Returns the header that is sent to a peer ahead of a snapshot's bytes.
pub fn wire_header(meta: &SnapshotMeta) -> SnapshotHeader {
    SnapshotHeader {
        index: meta.index,
        term: meta.term,
        size: meta.size,
        sessions: meta.sessions,
        crc: meta.crc,
        cluster: Some(meta.cluster.clone()),
        has_file: meta.has_file,
        result_digest: meta.result_digest,
        purpose: None,
    }
}

/// The snapshot directory of one node. It is cheap to clone and can be shared between threads. If several incoming
/// transfers overlap, only the most recently started one can finish.
#[derive(Clone, Debug)]
pub struct SnapshotDir {
    path: PathBuf,
    readers: Readers,
    /// The number of the most recent transfer. Removing that transfer's file increments it again, which cancels the
    /// transfer. All code that touches a partial file holds this lock, so transfers cannot interleave.
    transfer: Arc<Mutex<u64>>,
    /// The setting `disk_reserve`.
    reserve: u64,
}

impl SnapshotDir {
    /// Opens or creates `snapshots/` in a node's directory. The caller must hold the directory lock. Local
    /// snapshots left unfinished by a crash are removed, and partially received ones are kept.
    pub fn open(node_directory: &Path) -> Result<Self> {
        let dir = Self::beside(node_directory);
        make_directory(&dir.path)?;
        for (path, _) in dir.files(UNFINISHED)? {
            remove(&path)?;
        }
        // S5 (sync before trusting): make the directory entries durable before reading them.
        dir.sync()?;
        Ok(dir)
    }

    /// Returns a node's snapshot directory for read-only use. The node may be running.
    pub(crate) fn beside(node_directory: &Path) -> Self {
        let path = node_directory.join(SNAPSHOTS_DIR);
        SnapshotDir { path, readers: Readers::default(), transfer: Arc::default(), reserve: 0 }
    }

    /// Makes new files fail before they take the last part of this reserve (S38, disk space).
    pub fn with_reserve(self, reserve: u64) -> Self {
        SnapshotDir { reserve, ..self }
    }

    /// Checks that a file of `size` bytes may grow by `more`. It looks at the disk once for each chunk.
    fn check_room(&self, size: u64, more: usize) -> Result<()> {
        let chunk = file::CHUNK as u64;
        let begins_chunk = size.saturating_add(more as u64) / chunk > size / chunk;
        let Some((free, total)) = begins_chunk.then(|| disk_space(&self.path)).flatten() else { return Ok(()) };
        let kept = Reserve::new(self.reserve, total).below_snapshots();
        if free >= kept.saturating_add(chunk.max(more as u64)) {
            return Ok(());
        }
        let text = format_args!(
            "the snapshot does not fit: {free} bytes are free after {size} were written, and {kept} must stay free; free \
             space on this disk"
        );
        Err(Error::storage(ErrorCode::DiskFull, &self.path, text))
    }

    /// Returns the bytes of the complete snapshots, oldest first, and the total of the unfinished ones.
    pub(crate) fn sizes(&self) -> (Vec<u64>, u64) {
        let sizes = |kind| {
            let mut files = self.files(kind).unwrap_or_default();
            files.sort_by_key(|(_, index)| *index);
            files.into_iter().map(|(path, _)| std::fs::metadata(path).map_or(0, |file| file.len()))
        };
        (sizes(WHOLE).collect(), sizes(UNFINISHED).chain(sizes(PART)).sum())
    }

    /// Creates `snapshots/` again if another program has deleted it (S51, own files). If the log is gone too, the node's
    /// whole directory is being removed, and must not reappear.
    fn recreate(&self) -> Result<()> {
        let is_deleted = !self.path.exists() && self.path.with_file_name(LOG_DIR).is_dir();
        if is_deleted {
            make_directory(&self.path)?;
        }
        Ok(())
    }

    /// Makes the file names durable.
    fn sync(&self) -> Result<()> {
        #[cfg(test)]
        crate::sys::faults::due(crate::sys::faults::Fault::SyncDirectory)
            .map_err(|e| Error::io(&self.path, "sync the directory", &e))?;
        sync_directory(&self.path)
    }

    /// Starts writing a snapshot of the state at exactly `index`. `cluster` must be the cluster state at that index
    /// (S13, members at their index).
    pub fn create(&self, index: u64, term: u64, cluster: &ClusterState) -> Result<SnapshotWriter> {
        SnapshotWriter::begin(self.clone(), index, term, cluster, Destination::Stored)
    }

    /// Opens a snapshot for reading. Fails with `CorruptData` if the file is missing, is corrupt, or contains a
    /// different snapshot.
    pub fn open_reader(&self, meta: &SnapshotMeta) -> Result<SnapshotReader> {
        SnapshotReader::open(&self.path(meta), meta, &self.readers)
    }

    /// Returns the table of client sessions in a snapshot. It is empty for a snapshot without a
    /// file.
    pub fn sessions(&self, meta: &SnapshotMeta) -> Result<Vec<u8>> {
        if !meta.has_file || meta.sessions == 0 {
            return Ok(Vec::new());
        }
        self.open_reader(meta)?.sessions()
    }

    /// Syncs a snapshot file, so that later reads return only durable data, even if the file was copied there by
    /// hand (S5, sync before trusting). A missing file is not an error here; it is reported on read.
    pub fn settle(&self, meta: &SnapshotMeta) -> Result<()> {
        let path = self.path(meta);
        #[cfg(test)]
        crate::sys::faults::due(crate::sys::faults::Fault::Sync)
            .map_err(|e| Error::io(&path, "sync the snapshot", &e))?;
        match std::fs::File::open(&path).and_then(|file| file.sync_all()) {
            Err(error) if meta.has_file && error.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::io(&path, "sync the snapshot", &error))
            }
            _ => Ok(()),
        }
    }

    /// Reads and verifies every byte of a snapshot. A snapshot without a file always passes.
    pub fn verify(&self, meta: &SnapshotMeta) -> Result<()> {
        if meta.has_file {
            self.open_reader(meta)?.verify()?;
        }
        Ok(())
    }

    /// Starts receiving a snapshot, or resumes an earlier transfer of the same one. Partial files of other
    /// snapshots are removed. Any transfer still in progress is cancelled, because its sender may be dead and must
    /// not block a live one.
    pub fn receive(&self, header: &SnapshotHeader) -> Result<IncomingSnapshot> {
        self.recreate()?;
        IncomingSnapshot::begin(self.clone(), header)
    }

    /// Returns all complete snapshots with a valid header and footer, newest first.
    pub fn list(&self) -> Result<Vec<SnapshotMeta>> {
        let mut found: Vec<_> =
            self.files(WHOLE)?.iter().filter_map(|(path, _)| reader::read_meta(path).ok()).collect();
        found.sort_by_key(|meta| std::cmp::Reverse((meta.index, meta.term)));
        Ok(found)
    }

    /// Removes the snapshots older than `keep`, and partially received ones that are not newer than `keep`.
    ///
    /// One older snapshot is kept as a fallback in case `keep` is corrupt: the newest one from which a log starting
    /// at `first_index` continues without a gap (S6, snapshot before log). Newer snapshots are kept too, because
    /// the log may be about to reference one.
    ///
    /// A file that this process is reading remains readable to its end. The disk space of the other files is freed
    /// later, through the returned value.
    pub fn prune(&self, keep: &SnapshotMeta, first_index: u64) -> Result<Removed> {
        let kept = self.path(keep);
        let mut older: Vec<_> =
            self.files(WHOLE)?.into_iter().filter(|(path, index)| *index <= keep.index && *path != kept).collect();
        let continued = |index: u64| index < keep.index && index.saturating_add(1) >= first_index;
        let spare = older.iter().map(|(_, index)| *index).filter(|index| continued(*index)).max();
        older.retain(|(_, index)| Some(*index) != spare);
        let mut removed = Removed::default();
        for (path, _) in older {
            self.remove_file(&path, &mut removed)?;
        }
        self.prune_received(keep.index, &mut removed)?;
        Ok(removed)
    }

    /// Durably removes every snapshot from before `index`, complete or not (S58, erasure).
    pub fn remove_before(&self, index: u64) -> Result<Removed> {
        let mut removed = Removed::default();
        let files = self.files(WHOLE)?.into_iter().chain(self.files(UNFINISHED)?);
        for (path, _) in files.filter(|(_, of)| *of < index) {
            self.remove_file(&path, &mut removed)?;
        }
        self.prune_received(index.saturating_sub(1), &mut removed)?;
        self.sync()?;
        Ok(removed)
    }

    /// Removes a file. Its readers can finish.
    fn remove_file(&self, path: &Path, removed: &mut Removed) -> Result<()> {
        let done = self.readers.while_none_begins(path, |read| match read {
            true => remove_name(path),
            false => removed.take(path),
        });
        done.map_err(|e| not_removed(path, &e))
    }

    /// Removes partly received snapshots that are not newer than `index`.
    fn prune_received(&self, index: u64, removed: &mut Removed) -> Result<()> {
        let useless = || Ok(self.files(PART)?.into_iter().filter(move |(_, of)| *of <= index));
        if useless()?.next().is_none() {
            // Nothing to remove, so avoid waiting for the lock of a running transfer.
            return Ok(());
        }
        let mut newest = lock(&self.transfer);
        for (path, _) in useless()? {
            // The only partial file belongs to the latest transfer. Cancel that transfer in case it is still
            // running.
            *newest = newest.saturating_add(1);
            removed.take(&path).map_err(|e| not_removed(&path, &e))?;
        }
        Ok(())
    }

    /// Returns the path of a snapshot that has a file.
    pub fn path(&self, meta: &SnapshotMeta) -> PathBuf {
        self.path.join(format!("{}.{WHOLE}", name(meta.index, meta.term, meta.size, meta.crc)))
    }

    fn part_path(&self, header: &SnapshotHeader) -> PathBuf {
        self.path.join(format!("{}.{PART}", name(header.index, header.term, header.size, header.crc)))
    }

    /// Lists the files with this extension, with the index from each name.
    fn files(&self, kind: &str) -> Result<Vec<(PathBuf, u64)>> {
        let listed = std::fs::read_dir(&self.path).and_then(|listing| listing.collect::<std::io::Result<Vec<_>>>());
        let listed = listed.map_err(|e| Error::io(&self.path, "list the snapshots", &e))?;
        let index_of = |path: &Path| {
            let name = path.file_name()?.to_str()?.strip_suffix(kind)?.strip_suffix('.')?.to_string();
            name.split('-').next()?.parse().ok()
        };
        Ok(listed.into_iter().filter_map(|item| Some((item.path(), index_of(&item.path())?))).collect())
    }
}

/// Returns a snapshot's file name without its extension. The index comes first and has a fixed
/// width, so names sort by age.
fn name(index: u64, term: u64, size: u64, crc: u32) -> String {
    format!("{index:020}-{term}-{size}-{crc:08x}")
}

fn not_removed(path: &Path, error: &std::io::Error) -> Error {
    Error::io(path, "remove the file", error)
}

/// Removes a file that has no readers.
fn remove(path: &Path) -> Result<()> {
    let mut removed = Removed::default();
    removed.take(path).map_err(|e| not_removed(path, &e))?;
    removed.give_back_aside();
    Ok(())
}
