//! Marks a damaged file, and saves it as a backup before it is rebuilt.
//!
//! The mark is a separate, empty file, because SQLite may be unable to write to the damaged one.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::disk::{Disk, Purpose};
use super::error::{Error, ErrorKind, Result};
use super::file::CommittedFile;
use super::locks;
use super::pager::Pager;

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Creates a file that only its owner can access. SQLite gives the write-ahead log the permissions of the database.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

pub(super) fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn marker(path: &Path) -> PathBuf {
    with_suffix(path, "-rebuild")
}

/// A failure is harmless: without the mark, the node finds the damage again.
pub(super) fn mark(path: &Path) {
    let _ = create_private(&marker(path)).and_then(|_| sync_directory_of(path));
}

pub(super) fn is_marked(path: &Path) -> bool {
    marker(path).exists()
}

/// Saves a marked file and empties it. Returns the empty file, and the path of the backup.
pub(super) fn rebuild(path: &Path, disk: &Disk, timeout: Duration) -> Result<(CommittedFile, PathBuf)> {
    let lock = || CommittedFile::lock(Pager::open(path, timeout)?, timeout);
    let locked = match lock() {
        Err(error) if error.kind() == ErrorKind::InUse => return Err(error),
        locked => locked,
    };
    let backup = save(path, disk).map_err(|error| {
        let error = Error::from(error);
        Error::new(error.kind(), format!("the file is damaged, and could not be saved as a backup: {}", error.reason()))
    })?;
    // If SQLite can still write to the file, it stays in place, so other processes that have it open see the new data.
    let file = match locked.and_then(|mut file| file.clear().map(|()| file)) {
        Ok(file) => file,
        Err(_) => {
            for suffix in ["-wal", "-shm", ""] {
                remove(&with_suffix(path, suffix))?;
            }
            create_private(path)?;
            let mut file = lock()?;
            file.clear()?;
            file
        }
    };
    file.pager.sync_wal()?;
    remove(&marker(path))?;
    Ok((file, backup))
}

/// Keeps the first backup and the latest one, so that a node that restarts in a loop cannot fill the disk.
fn save(path: &Path, disk: &Disk) -> io::Result<PathBuf> {
    let first = with_suffix(path, ".damaged");
    let backup = if first.exists() { with_suffix(path, ".damaged-latest") } else { first };
    let partial = with_suffix(path, ".damaged-partial");
    // The log comes first, because it stays valid if a checkpoint changes the database meanwhile.
    for suffix in ["-wal", ""] {
        let (source, target) = (with_suffix(path, suffix), with_suffix(&backup, suffix));
        remove(&partial)?;
        remove(&target)?;
        if source.exists() {
            disk.require(source.metadata()?.len(), Purpose::Apply)?;
            copy(&source, &partial).inspect_err(|_| drop(remove(&partial)))?;
            fs::rename(&partial, target)?;
        }
    }
    sync_directory_of(path)?;
    Ok(backup)
}

fn copy(source: &Path, target: &Path) -> io::Result<()> {
    let mut target = create_private(target)?;
    let mut source = File::open(source)?;
    let copied = io::copy(&mut source, &mut target);
    locks::close(source);
    copied?;
    target.sync_all()
}
