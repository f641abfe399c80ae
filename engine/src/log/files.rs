//! The on-disk layout of a node's directory, and the small files stored next to the log.
//!
//! ```text
//! <node directory>/lock          held while the node runs (see `lock`)
//!                  log/data.mdb  the log kept by LMDB; log/lock.mdb is LMDB's own
//!                  log/*.seg     or the log kept in segments (see `segment`)
//!                  log/durable   number of the newest durable commit, unsynced (S8, checked pages)
//!                  log/clean     number of the commit at which the node was stopped in order
//!                  log/diverged, log/suspect, log/outcomes   see `outcome_files`
//!                  log.new/      a log that is just being made; renamed to log/ when whole
//!                  snapshots/    see `crate::snapshots`
//! ```
//! Invariants: `log/` appears only once its initial records are durable, so a partially created log is never
//! opened. A directory that has other files but no `log/` is assumed to belong to another application and is left
//! untouched.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::checksum;
use crate::config::LogEngine;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::log::lock::LOCK_FILE;
use crate::log::segment::is_segment_log;
use crate::sys::open_files::is_unlinked;
use crate::sys::private;

pub(crate) const LOG_DIR: &str = "log";
pub(crate) const NEW_LOG_DIR: &str = "log.new";
pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
pub(crate) const DATA_FILE: &str = "data.mdb";
const LMDB_LOCK_FILE: &str = "lock.mdb";
const DURABLE_FILE: &str = "durable";
const CLEAN_FILE: &str = "clean";

/// The advice appended to every corruption error.
pub(crate) const REMEDY: &str = "this node must not continue with it, so let it join again under a new id: start it with that id and an \
     empty directory, then run raftify_cli member replace ADDR OLD-ID NEW-ID NEW-ADDR. An older copy of the \
     directory is rejected, because it lacks later votes and acknowledgements. If a majority has lost its data, \
     keep the directory and see raftify_cli recover --help";

/// The advice for a log that has reached its quota. The node has already stopped, so it cannot take a snapshot.
pub(crate) const RAISE_QUOTA: &str = "raise disk_quota, then restart the node";

pub(crate) fn corrupt(path: &Path, what: impl std::fmt::Display) -> Error {
    Error::storage(ErrorCode::CorruptData, path, format_args!("{what}; {REMEDY}"))
}

pub(crate) fn missing_entry(path: &Path, index: u64) -> Error {
    corrupt(path, format_args!("entry {index} is missing")).with_index(index)
}

/// Returns the error for a write that breaks the log's rules, which is a bug in the caller.
pub(crate) fn contradiction(path: &Path, what: impl std::fmt::Display) -> Error {
    let what = format_args!("a write contradicts the log: {what}; the node has stopped; please report this");
    Error::storage(ErrorCode::Internal, path, what)
}

/// Strips the corruption advice from an error. Use it for files that do not belong to a running node.
pub(crate) fn without_remedy(mut error: Error) -> Error {
    if let Some(what) = error.message.strip_suffix(REMEDY) {
        error.message = what.trim_end_matches([';', ' ']).to_owned();
    }
    error
}

/// Returns the error for a directory that holds the files of two logs. `found` names them.
pub(crate) fn mixed_logs(log_dir: &Path, found: impl std::fmt::Display) -> Error {
    let what = format_args!(
        "it holds files of two different logs ({found}), probably because a restored or recovered directory was \
         copied over an old one. Nothing was changed. Move the node's whole directory away, then copy the new one \
         into its place"
    );
    Error::storage(ErrorCode::WrongDirectory, log_dir, what)
}

pub(crate) fn too_new(path: &Path, format: u32) -> Error {
    Error::storage(
        ErrorCode::FormatTooNew,
        path,
        format_args!("written in format {format} by a newer version; use that version, or a later one"),
    )
}

/// Builds the error for a failed write. The outcome is unknown, because any part of the write may have reached the
/// disk.
pub(crate) fn write_error(path: &Path, attempted: &str, source: &std::io::Error) -> Error {
    outcome_unknown(Error::io(path, attempted, source))
}

/// Marks an error as having interrupted a write: the outcome is unknown, and the node must stop (S10, stop
/// after a failed write).
pub(crate) fn outcome_unknown(mut error: Error) -> Error {
    error.committed = Committed::Unknown;
    if error.code == ErrorCode::Storage {
        error.message.push_str(
            "; the node has stopped, because a failed write cannot be retried safely: fix the cause and restart \
             the node",
        );
    }
    error
}

/// Checks that a file has not been unlinked. Call this after a sync and before acknowledging the write, because the
/// content of an unlinked file is lost when the process exits.
pub(crate) fn still_there(file: &File, path: &Path) -> Result<()> {
    if !is_unlinked(file, path).map_err(|e| write_error(path, "stat the file", &e))? {
        return Ok(());
    }
    let what = "was deleted while the node was using it, so acknowledged data is lost; start the node with a new id and an \
         empty directory, then run raftify_cli member replace ADDR OLD-ID NEW-ID NEW-ADDR";
    Err(Error { committed: Committed::Unknown, ..Error::storage(ErrorCode::WrongDirectory, path, what) })
}

/// Whether a log write has changed nothing, and can succeed once the disk has room. Waiting does not raise `disk_quota`.
pub fn awaits_room(error: &Error) -> bool {
    (error.code, error.committed) == (ErrorCode::DiskFull, Committed::No) && !error.message.ends_with(RAISE_QUOTA)
}

/// Detects the engine of the log in `log_dir` from its files. Settings are never consulted.
pub(crate) fn engine_of(log_dir: &Path) -> Result<LogEngine> {
    match (log_dir.join(DATA_FILE).is_file(), is_segment_log(log_dir)) {
        (true, false) => Ok(LogEngine::Lmdb),
        (false, true) => Ok(LogEngine::Segment),
        (true, true) => Err(mixed_logs(log_dir, "an LMDB log and a segment log")),
        (false, false) => Err(corrupt(log_dir, "the log file is missing")),
    }
}

/// Durably records a clean shutdown at commit `number`. Any later commit has a higher number, which invalidates the
/// marker.
pub(crate) fn mark_clean(log_dir: &Path, number: u64) -> Result<()> {
    NumberFile::write_durably(log_dir, CLEAN_FILE, number)
}

/// The state in which a node's directory was found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// The directory does not exist, or holds only a log that was never finished.
    Nothing,
    /// The directory holds a fully created log.
    Log,
}

/// Reports whether a directory holds a log, without modifying it. If it holds something else, fails with a
/// `WrongDirectory` error that describes the contents.
pub(crate) fn classify(directory: &Path) -> Result<Contents> {
    let listing = match std::fs::read_dir(directory) {
        Ok(listing) => listing,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Contents::Nothing),
        Err(e) => return Err(Error::io(directory, "list the directory", &e)),
    };
    let mut foreign = Vec::new();
    let mut snapshots = false;
    for item in listing {
        let item = item.map_err(|e| Error::io(directory, "list the directory", &e))?;
        let name = item.file_name();
        if name == LOG_DIR {
            return Ok(Contents::Log);
        } else if name == SNAPSHOTS_DIR {
            snapshots = std::fs::read_dir(item.path()).is_ok_and(|mut files| files.next().is_some());
        } else if name != LOCK_FILE && name != NEW_LOG_DIR && name != "lost+found" {
            foreign.push(name.to_string_lossy().into_owned());
        }
    }
    foreign.sort();
    let found = match foreign.as_slice() {
        _ if snapshots => "snapshots without their log".to_string(),
        [] => return Ok(Contents::Nothing),
        names if names.iter().any(|n| n == DATA_FILE) => {
            "an LMDB database of another application or of an older library".to_string()
        }
        [name] => format!("{name:?}"),
        [name, more @ ..] => format!("{name:?} and {} more", more.len()),
    };
    Err(Error::storage(
        ErrorCode::WrongDirectory,
        directory,
        format_args!(
            "not a node's directory: found {found}; nothing was changed; use another directory, or empty this one"
        ),
    ))
}

/// Creates a directory and any missing parents, syncing each new entry in its parent. If the directory already
/// exists, its entry is synced later, when the log is opened.
///
/// Only the owner can access the new directory. Parents get the default permissions, because other applications may
/// share them.
pub(crate) fn make_directory(directory: &Path) -> Result<()> {
    make_directory_with(directory, private::create_dir)
}

fn make_directory_with(directory: &Path, create: fn(&Path) -> std::io::Result<()>) -> Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    if let Some(parent) = directory.parent().filter(|p| !p.as_os_str().is_empty()) {
        if parent.is_dir() {
            sync_name(parent)?;
        } else {
            make_directory_with(parent, |path| std::fs::create_dir(path))?;
        }
    }
    match create(directory) {
        Ok(()) => sync_parent(directory),
        Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists && directory.is_dir() => Ok(()),
        Err(e) => Err(Error::io(directory, "create the directory", &e)),
    }
}

/// Syncs a directory's entries. Some file systems, such as the shared folders of virtual machines, reject this with
/// `EINVAL`. That error is ignored, since nothing more can be done.
pub(crate) fn sync_directory(directory: &Path) -> Result<()> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    match File::open(directory).and_then(|d| d.sync_all()) {
        Err(e) if e.kind() != ErrorKind::InvalidInput => Err(Error::io(directory, "sync the directory", &e)),
        _ => Ok(()),
    }
}

pub(crate) fn sync_parent(path: &Path) -> Result<()> {
    path.parent().map_or(Ok(()), sync_directory)
}

/// Syncs the entry of an existing directory in its parent (S5, sync before trusting). An earlier process may have
/// created this directory and been killed before syncing the entry, in which case it created no further
/// directories. If the parent is unreadable or read-only, it belongs to another owner, who is responsible for the
/// entry.
fn sync_name(directory: &Path) -> Result<()> {
    let Some(above) = directory.parent() else { return Ok(()) };
    let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
    let synced = File::open(above).and_then(|directory| directory.sync_all());
    synced.or_else(|e| match e.kind() {
        // A read-only file system rejects every sync.
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::InvalidInput => Ok(()),
        _ => Err(Error::io(above, "sync the directory", &e)),
    })
}

/// Syncs a file so that reads reflect what is actually on disk (S5, sync before trusting). Set `forget_cache`
/// after an unclean shutdown to also drop the cached pages: a sync that failed before the crash can leave data in
/// the page cache that never reached the disk.
#[cfg_attr(target_vendor = "apple", allow(unused_variables))]
pub(crate) fn settle(file: &File, path: &Path, forget_cache: bool) -> Result<()> {
    file.sync_all().map_err(|e| Error::io(path, "sync the file", &e))?;
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    if forget_cache {
        // This is only a hint. If the kernel ignores it, the check reads from the cache, as it does on other
        // platforms.
        let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    }
    Ok(())
}

/// Fully writes LMDB's lock file before LMDB opens it. LMDB maps the file writable, so a hole in it would cause a
/// SIGBUS on a full disk.
pub(crate) fn prepare_lmdb_lock(log_dir: &Path) -> Result<()> {
    /// The size that LMDB asks for with its default number of readers.
    const SIZE: usize = 8192;
    let path = log_dir.join(LMDB_LOCK_FILE);
    let write = || -> std::io::Result<()> {
        let file = private::file().write(true).create(true).truncate(false).open(&path)?;
        // We hold the directory lock, so no other process has this file open. As its only user, LMDB reinitializes
        // the content.
        file.write_all_at(&[0; SIZE], 0)?;
        file.set_len(SIZE as u64)
    };
    write().map_err(|e| Error::io(&path, "prepare LMDB's lock file", &e))
}

/// A file that stores one commit number, such as `durable` or `clean`. Each write is a small in-place overwrite. A
/// torn write leaves no valid number.
#[derive(Debug)]
pub(crate) struct NumberFile {
    file: File,
    path: PathBuf,
}

impl NumberFile {
    const SIZE: usize = 16;

    pub(crate) fn durable(log_dir: &Path) -> PathBuf {
        log_dir.join(DURABLE_FILE)
    }

    pub(crate) fn clean(log_dir: &Path) -> PathBuf {
        log_dir.join(CLEAN_FILE)
    }

    /// Returns the newest durable commit number recorded in either file.
    pub(crate) fn newest(log_dir: &Path) -> Option<u64> {
        Self::read(&Self::durable(log_dir)).max(Self::read(&Self::clean(log_dir)))
    }

    /// Returns `None` if there is no such file, or no valid number in it.
    pub(crate) fn read(path: &Path) -> Option<u64> {
        let bytes = std::fs::read(path).ok()?;
        let number: [u8; 8] = bytes.get(..8)?.try_into().ok()?;
        let crc: [u8; 4] = bytes.get(8..12)?.try_into().ok()?;
        (checksum::crc32c(&number) == u32::from_le_bytes(crc)).then(|| u64::from_le_bytes(number))
    }

    pub(crate) fn open(path: PathBuf) -> Result<Self> {
        match private::file().write(true).create(true).truncate(false).open(&path) {
            Ok(file) => Ok(NumberFile { file, path }),
            Err(e) => Err(Error::io(&path, "open the file", &e)),
        }
    }

    pub(crate) fn write(&self, number: u64) -> Result<()> {
        let number = number.to_le_bytes();
        let mut bytes = [0; Self::SIZE];
        let parts = number.into_iter().chain(checksum::crc32c(&number).to_le_bytes());
        bytes.iter_mut().zip(parts).for_each(|(byte, part)| *byte = part);
        self.file.write_all_at(&bytes, 0).map_err(|e| Error::io(&self.path, "write the file", &e))
    }

    /// Writes a number to the file `name`, and syncs both the file and its directory.
    pub(crate) fn write_durably(log_dir: &Path, name: &str, number: u64) -> Result<()> {
        let marker = Self::open(log_dir.join(name))?;
        marker.write(number)?;
        marker.file.sync_all().map_err(|e| Error::io(&marker.path, "sync the file", &e))?;
        sync_directory(log_dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `/proc` is such a file system: it tells no size, and cannot sync a directory.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_that_tells_no_size_or_syncs_no_directory_is_neither_full_nor_broken() {
        let without = Path::new("/proc");
        assert_eq!(File::open(without).unwrap().sync_all().unwrap_err().kind(), ErrorKind::InvalidInput);
        assert_eq!(crate::sys::space::disk_space(without), None);
        sync_directory(without).unwrap();
    }

    #[test]
    fn only_a_directory_without_strangers_counts_as_empty() {
        let table: &[(&[&str], Option<&str>)] = &[
            (&[], None),
            (&["lock"], None),
            (&["lock", "log.new/data.mdb", "lost+found/"], None),
            (&["snapshots/"], None),
            (&["notes.txt"], Some("\"notes.txt\"")),
            (&["a", "b", "c"], Some("\"a\" and 2 more")),
            (&["data.mdb", "lock.mdb"], Some("an LMDB database of another application")),
            (&["lock", "snapshots/1"], Some("snapshots without their log")),
        ];
        for (names, found) in table {
            let dir = tempfile::tempdir().unwrap();
            for name in *names {
                let path = dir.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                if name.ends_with('/') {
                    std::fs::create_dir_all(path).unwrap();
                } else {
                    std::fs::write(path, b"").unwrap();
                }
            }
            match (classify(dir.path()), found) {
                (Ok(Contents::Nothing), None) => {}
                (Err(e), Some(found)) if e.code == ErrorCode::WrongDirectory => {
                    assert!(e.message.contains(found), "{}", e.message);
                }
                (other, _) => panic!("{names:?}: {other:?}"),
            }
        }
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        std::fs::write(dir.path().join("notes.txt"), b"").unwrap();
        assert_eq!(classify(dir.path()), Ok(Contents::Log));
        assert_eq!(classify(&dir.path().join("absent")), Ok(Contents::Nothing));
    }

    #[test]
    fn a_number_file_holds_the_last_number_or_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n");
        assert_eq!(NumberFile::read(&path), None);
        let file = NumberFile::open(path.clone()).unwrap();
        for number in [0, 7, u64::MAX] {
            file.write(number).unwrap();
            assert_eq!(NumberFile::read(&path), Some(number));
        }
        for at in 0..12 {
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[at] ^= 4;
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(NumberFile::read(&path), None);
            bytes[at] ^= 4;
            std::fs::write(&path, &bytes).unwrap();
        }
    }

    #[test]
    fn directories_are_made_with_their_parents() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b/c");
        make_directory(&deep).unwrap();
        make_directory(&deep).unwrap();
        assert!(deep.is_dir());
        std::fs::write(dir.path().join("f"), b"").unwrap();
        let error = make_directory(&dir.path().join("f/g")).unwrap_err();
        assert_eq!(error.code, ErrorCode::Storage);
    }
}
