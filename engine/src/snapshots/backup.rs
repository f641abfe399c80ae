//! Backups: snapshot files stored outside any node's directory. A backup is a verbatim copy of a snapshot file, so
//! the format is the same.
//!
//! Invariant: a backup gets its final name only once it is complete, verified and synced.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::appender::Appender;
use super::file::MAGIC;
use super::reader::{SnapshotReader, read_meta};
use super::readers::{ReadGuard, Readers};
use super::{SnapshotDir, remove};
use crate::checksum;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;
use crate::log::files::{sync_parent, without_remedy};
use crate::sys::private;
use crate::sys::space::disk_space;

/// The file name suffix of a backup that is still being written.
const UNFINISHED: &str = ".part";

/// Opens a snapshot file at any path. Validates only its header and footer.
pub(crate) fn open_backup(path: &Path) -> Result<(SnapshotMeta, SnapshotReader)> {
    let opened = read_meta(path).and_then(|meta| {
        let reader = SnapshotReader::open(path, &meta, &Readers::default())?;
        Ok((meta, reader))
    });
    opened.map_err(without_remedy)
}

/// Whether these bytes are the magic number of a snapshot file.
pub(crate) fn begins_as_snapshot(bytes: &[u8; 8]) -> bool {
    *bytes == MAGIC
}

/// A backup in progress. Dropping it before [`finish`](Self::finish) deletes the partial file.
#[derive(Debug)]
pub struct BackupFile {
    path: PathBuf,
    unfinished: PathBuf,
    out: Appender,
    crc: u32,
    finished: bool,
}

impl BackupFile {
    /// Starts a backup at `path`, which must not exist. Overwriting could replace the user's only other backup with
    /// one from the wrong cluster.
    pub fn begin(path: &Path) -> Result<Self> {
        refuse_taken(path)?;
        let mut unfinished = path.as_os_str().to_owned();
        unfinished.push(UNFINISHED);
        let unfinished = PathBuf::from(unfinished);
        let file = take(&unfinished)?;
        // The file may be left over from an earlier release. Ignore errors, since some file systems do not support
        // permissions.
        let _ = file.set_permissions(std::fs::Permissions::from_mode(0o600));
        let begun = file.set_len(0).and_then(|()| Appender::new(file, &unfinished, 0));
        let out = begun.map_err(|e| unwritten(&unfinished, &e))?;
        Ok(BackupFile { path: path.to_path_buf(), unfinished, out, crc: 0, finished: false })
    }

    /// Appends the next bytes of the snapshot file. Must not be called again after an error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.crc = checksum::crc32c_append(self.crc, bytes);
        self.out.append(bytes).map_err(|e| unwritten(&self.unfinished, &e))
    }

    /// Syncs the backup, reads it back to verify every byte, and renames it to its final name. `crc` is the
    /// checksum of all bytes as computed by the sender.
    pub fn finish(mut self, crc: u32) -> Result<SnapshotMeta> {
        if crc != self.crc {
            let what = "the received data does not match its checksum, and was discarded; try again";
            return Err(Error::storage(ErrorCode::SnapshotFailed, &self.path, what));
        }
        self.out.sync().map_err(|e| unwritten(&self.unfinished, &e))?;
        let (meta, mut reader) = open_backup(&self.unfinished)?;
        reader.verify().map_err(without_remedy)?;
        refuse_taken(&self.path)?;
        std::fs::rename(&self.unfinished, &self.path).map_err(|e| unwritten(&self.path, &e))?;
        self.finished = true;
        sync_parent(&self.path)?;
        Ok(meta)
    }
}

impl Drop for BackupFile {
    fn drop(&mut self) {
        if !self.finished {
            self.out.forget();
            let _ = remove(&self.unfinished);
        }
    }
}

fn refuse_taken(path: &Path) -> Result<()> {
    match std::fs::symlink_metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(Error::io(path, "stat the backup's destination", &e)),
        Ok(_) => {
            let what = "the file already exists, and a backup never overwrites a file; choose another name";
            Err(Error::storage(ErrorCode::WrongDirectory, path, what))
        }
    }
}

/// Opens and locks the temporary file of a backup. A killed process may have left the file behind, but not its
/// lock.
fn take(path: &Path) -> Result<File> {
    loop {
        let opened = private::file().read(true).write(true).create(true).truncate(false).open(path);
        let file = opened.map_err(|e| unwritten(path, &e))?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK) {
            let what = "another backup is being written to this path; wait for it to finish, or choose another name";
            return Err(Error::storage(ErrorCode::DirectoryInUse, path, what));
        }
        // The file may have been renamed or removed before we acquired the lock.
        let about = file.metadata().map_err(|e| unwritten(path, &e))?;
        if std::fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (about.dev(), about.ino())) {
            return Ok(file);
        }
    }
}

fn unwritten(path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::storage(
            ErrorCode::DiskFull,
            path,
            format_args!(
                "cannot write the backup: {error}; the partial file was deleted; free space, or write to another disk"
            ),
        ),
        _ => Error::io(path, "write the backup", error),
    }
}

/// Reads the raw bytes of a snapshot file. The file stays readable even after newer snapshots replace it.
#[derive(Debug)]
pub struct SnapshotBytes {
    file: File,
    path: PathBuf,
    /// Declared last, so that it is dropped after the file is closed.
    _reading: ReadGuard,
}

impl SnapshotDir {
    /// Opens a snapshot file in this directory. Returns `None` if it has been removed.
    pub(crate) fn bytes_of(&self, path: &Path) -> Result<Option<SnapshotBytes>> {
        if path.parent() != Some(self.path.as_path()) {
            return Ok(None);
        }
        let reading = self.readers.begin(path);
        match File::open(path) {
            Ok(file) => Ok(Some(SnapshotBytes { file, path: path.to_path_buf(), _reading: reading })),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Error::io(path, "open the snapshot", &e)),
        }
    }
}

impl SnapshotBytes {
    /// Reads bytes starting at `offset`, and returns 0 at the end of the file. Fails if the file has been unlinked
    /// and the disk has no room for another of its size, since keeping it open would tie up that space.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let about = self.file.metadata()?;
        let full = || self.path.parent().and_then(disk_space).is_some_and(|(free, _)| free < about.len());
        if about.nlink() == 0 && full() {
            return Err(io::Error::other(
                "a newer snapshot has replaced it, and this node's disk has no room for both; try again",
            ));
        }
        self.file.read_at(buffer, offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ClusterState;

    fn snapshot(root: &Path, size: usize) -> (SnapshotDir, SnapshotMeta, Vec<u8>) {
        let dir = SnapshotDir::open(root).unwrap();
        let mut writer = dir.create(5, 2, &ClusterState::default()).unwrap();
        writer.write(&vec![7; size]).unwrap();
        let meta = writer.finish(b"").unwrap();
        let bytes = std::fs::read(dir.path(&meta)).unwrap();
        (dir, meta, bytes)
    }

    fn names(directory: &Path) -> Vec<String> {
        let listing = std::fs::read_dir(directory).unwrap();
        listing.map(|item| item.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_backup_has_its_name_once_it_is_whole_and_replaces_nothing() {
        let (root, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (_, meta, bytes) = snapshot(root.path(), 700_000);
        let path = into.path().join("kv.snapshot");
        let mut file = BackupFile::begin(&path).unwrap();
        file.write(&bytes[..300_000]).unwrap();
        assert_eq!(names(into.path()), ["kv.snapshot.part"]);
        assert_eq!(BackupFile::begin(&path).unwrap_err().code, ErrorCode::DirectoryInUse);
        drop(file);
        assert_eq!(names(into.path()), [""; 0]);
        // A process that is killed leaves the file, and the next backup of this name takes its place.
        std::fs::write(into.path().join("kv.snapshot.part"), vec![1; 900_000]).unwrap();
        let mut file = BackupFile::begin(&path).unwrap();
        bytes.chunks(100_000).for_each(|part| file.write(part).unwrap());
        assert_eq!(file.finish(crc32c::crc32c(&bytes)).unwrap(), meta);
        assert_eq!(names(into.path()), ["kv.snapshot"]);
        assert!(std::fs::read(&path).unwrap() == bytes);
        assert_eq!(BackupFile::begin(&path).unwrap_err().code, ErrorCode::WrongDirectory);
    }

    #[test]
    fn what_arrives_damaged_is_not_kept() {
        let (root, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (_, _, mut bytes) = snapshot(root.path(), 10_000);
        bytes[5000] ^= 1;
        for (crc, code) in [(crc32c::crc32c(&bytes), ErrorCode::CorruptData), (0, ErrorCode::SnapshotFailed)] {
            let mut file = BackupFile::begin(&into.path().join("kv.snapshot")).unwrap();
            file.write(&bytes).unwrap();
            let error = file.finish(crc).unwrap_err();
            assert_eq!(error.code, code, "{error}");
            assert!(!error.message.contains("join again"), "{error}");
            assert_eq!(names(into.path()), [""; 0]);
        }
    }

    #[test]
    fn a_snapshot_that_is_read_for_a_backup_is_read_to_its_end() {
        let root = tempfile::tempdir().unwrap();
        let (dir, meta, bytes) = snapshot(root.path(), 10_000);
        let file = dir.bytes_of(&dir.path(&meta)).unwrap().unwrap();
        let mut writer = dir.create(9, 2, &ClusterState::default()).unwrap();
        writer.write(b"newer").unwrap();
        let newer = writer.finish(b"").unwrap();
        dir.prune(&newer, 10).unwrap().give_back_aside();
        assert!(dir.bytes_of(&dir.path(&meta)).unwrap().is_none());
        let mut read = vec![0; bytes.len() + 1];
        assert_eq!(file.read_at(0, &mut read).unwrap(), bytes.len());
        assert!(read[..bytes.len()] == bytes);
        assert!(dir.bytes_of(&root.path().join("lock")).unwrap().is_none(), "only its own");
    }
}
