//! The directory lock, which ensures that only one node, in one process, uses a directory at a time.
//!
//! A POSIX record lock excludes other processes. Unlike a flock, it is not inherited by forked workers. It does not
//! exclude other nodes in the same process, so a per-process list (`locked_directories`) is checked first.
//!
//! Closing *any* descriptor for the file releases a POSIX lock, so nothing else in this crate may open the `lock`
//! file. The host application might, for example to back up its `log_dir`. The lock is therefore reacquired before
//! each write and on every tick ([`DirectoryLock::keep`]).

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::locked_directories::{DirectoryKey, turn};
use crate::error::{Error, ErrorCode, Result};
use crate::sys::descriptors::Inherited;
use crate::sys::private;

/// Name of the lock file in a node's directory.
pub(crate) const LOCK_FILE: &str = "lock";

/// The lock on one directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct DirectoryLock {
    /// `None` only during drop. The descriptor is unregistered (`Inherited`) before the file is closed.
    file: Option<(Inherited, File)>,
    key: DirectoryKey,
    path: PathBuf,
}

impl DirectoryLock {
    /// Locks an existing directory without blocking. If it is already locked, fails with a `DirectoryInUse` error
    /// that names the directory and, if known, the process.
    pub fn acquire(directory: &Path) -> Result<Self> {
        let meta = std::fs::metadata(directory).map_err(|e| Error::io(directory, "stat the directory", &e))?;
        let key = (meta.dev(), meta.ino());
        let path = directory.join(LOCK_FILE);
        let mut turn = turn();
        if turn.holds(key) {
            let advice = "close that node first, or restart the process if you have no reference to it";
            return Err(in_use(directory, "another node of this process", advice));
        }
        let file = private::file()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(|e| Error::io(&path, "open the lock file", &e))?;
        take(&file, directory)?;
        if turn.add(key) {
            return Ok(DirectoryLock { file: Some((Inherited::note(&file), file)), key, path });
        }
        Err(Error::storage(
            ErrorCode::Storage,
            directory,
            "this process has too many directories open; stop some of its nodes",
        ))
    }

    /// Reacquires the lock in case it was lost. `DirectoryInUse` means that another process now holds it, and
    /// nothing more may be written.
    pub fn keep(&self) -> Result<()> {
        match (&self.file, self.path.parent()) {
            (Some((_, file)), Some(directory)) => take(file, directory).map_err(|mut error| {
                if error.code == ErrorCode::DirectoryInUse {
                    error.message.push_str(
                        "; this process lost the lock by reading the file `lock`: exclude that file from backups",
                    );
                }
                error
            }),
            _ => Ok(()),
        }
    }

    /// The lock file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        let mut turn = turn();
        // Close the file before another node can lock the directory. Closing it later would release *that node's*
        // lock.
        self.file = None;
        turn.remove(self.key);
    }
}

/// Locks an open file without blocking. Does nothing if this process already holds the lock.
fn take(file: &File, directory: &Path) -> Result<()> {
    match rustix::fs::fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => {
            let holder = fcntl_getlk(file, &Flock::from(FlockType::WriteLock)).ok().flatten().and_then(|l| l.pid);
            let by = holder.map_or("another process".into(), |pid| format!("process {}", pid.as_raw_nonzero()));
            let advice = "stop that node first, or connect to it as a client, as the workers of a web server must";
            Err(in_use(directory, &by, advice))
        }
        Err(errno) => Err(Error::io(&directory.join(LOCK_FILE), "lock the directory", &errno.into())),
    }
}

fn in_use(directory: &Path, by: &str, advice: &str) -> Error {
    Error::storage(
        ErrorCode::DirectoryInUse,
        directory,
        format_args!("the directory is in use by {by}; {advice}. A separate node needs its own log_dir or id"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_held_once_under_any_name_and_free_after_the_drop() {
        let dir = tempfile::tempdir().unwrap();
        let other_name = dir.path().join("x");
        std::fs::create_dir(&other_name).unwrap();
        let lock = DirectoryLock::acquire(dir.path()).unwrap();
        for name in [dir.path().to_path_buf(), other_name.join("..")] {
            let error = DirectoryLock::acquire(&name).unwrap_err();
            assert_eq!((error.code, error.path.as_deref()), (ErrorCode::DirectoryInUse, Some(name.as_path())));
        }
        drop(lock);
        DirectoryLock::acquire(dir.path()).unwrap();
    }

    #[test]
    fn a_missing_or_unwritable_directory_is_a_storage_error() {
        let dir = tempfile::tempdir().unwrap();
        let error = DirectoryLock::acquire(&dir.path().join("absent")).unwrap_err();
        assert_eq!(error.code, ErrorCode::Storage);
    }
}
