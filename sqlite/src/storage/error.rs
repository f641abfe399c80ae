//! The errors of the storage layer.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use raftify_engine::error::{RAISE_DESCRIPTOR_LIMIT, is_out_of_descriptors};
use rusqlite::{ErrorCode, ffi};

use super::damage;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The file does not match the log. It has been marked, so the next open saves it and starts empty.
    Damaged,
    /// An entry or a snapshot is invalid.
    Malformed,
    /// Another node or program writes to the file.
    InUse,
    /// The file is not a node's database.
    Foreign,
    DiskFull,
    /// A sync has failed. The file has been marked like a damaged one.
    SyncFailed,
    /// Any other failure of the disk or of SQLite.
    Storage,
    /// The command wrote more bytes than it may.
    TooLarge,
    /// The command would make the database larger than it may be.
    OverQuota,
    /// The overlay was dropped while a transaction was open.
    Discarded,
    /// The call is not valid in this state.
    Misuse,
}

#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    reason: String,
    path: Option<Arc<Path>>,
    /// Replaces the next step that the kind has.
    next_step: Option<&'static str>,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Error { kind, reason: reason.into(), path: None, next_step: None }
    }

    pub(super) fn damaged(reason: impl Into<String>) -> Self {
        Error::new(ErrorKind::Damaged, reason)
    }

    pub(super) fn misuse(reason: &str) -> Self {
        Error::new(ErrorKind::Misuse, reason)
    }

    /// Names the file that the error is about.
    pub(super) fn at(mut self, path: &Path) -> Self {
        self.path.get_or_insert_with(|| path.into());
        self
    }

    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// After a failed sync, the page cache can hold pages that never reach the disk, and a later sync still succeeds.
    pub(super) fn needs_rebuild(&self) -> bool {
        matches!(self.kind, ErrorKind::Damaged | ErrorKind::SyncFailed)
    }

    /// Returns the message without the file and the next step.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(path) = &self.path {
            write!(f, "{}: ", path.display())?;
        }
        let next_step = match self.kind {
            ErrorKind::Damaged => "; restart the node, which saves the file as a backup and rebuilds it",
            ErrorKind::InUse => "; give each node its own file, which others may only read",
            ErrorKind::DiskFull => "; free some disk space",
            ErrorKind::SyncFailed => "; check the disk, and restart the node, which rebuilds the file",
            ErrorKind::Storage => "; check the disk, and that the file's directory is writable",
            ErrorKind::TooLarge => "; split the transaction, or raise max_write_bytes",
            ErrorKind::OverQuota => "; delete data, or raise the state quota",
            ErrorKind::Discarded => "; run the transaction again",
            ErrorKind::Malformed | ErrorKind::Foreign | ErrorKind::Misuse => "",
        };
        write!(f, "{}{}", self.reason, self.next_step.unwrap_or(next_step))
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        let kind = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
                ErrorKind::DiskFull
            }
            _ => ErrorKind::Storage,
        };
        let next_step = is_out_of_descriptors(&error).then_some(RAISE_DESCRIPTOR_LIMIT);
        Error { next_step, ..Error::new(kind, error.to_string()) }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        if error.sqlite_error().is_some_and(|error| error.extended_code.get() == ffi::SQLITE_IOERR_FSYNC) {
            return Error::new(ErrorKind::SyncFailed, "a sync has failed, so the disk may have lost some writes");
        }
        if error.sqlite_error().is_some_and(|error| error.extended_code.get() == ffi::SQLITE_IOERR_SHMSIZE) {
            return Error::new(ErrorKind::DiskFull, "the index of the write-ahead log cannot grow");
        }
        let kind = match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy) => {
                return Error::new(ErrorKind::InUse, "another program writes to this file");
            }
            // SQLite does not say why.
            Some(ErrorCode::CannotOpen) => {
                let next_step =
                    "; check that the file's directory is writable, and the limit on open files (ulimit -n)";
                return Error { next_step: Some(next_step), ..Error::new(ErrorKind::Storage, error.to_string()) };
            }
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => ErrorKind::Damaged,
            Some(ErrorCode::DiskFull) => ErrorKind::DiskFull,
            _ => ErrorKind::Storage,
        };
        Error::new(kind, error.to_string())
    }
}

// The error that has stopped a database. The thread for checkpoints shares it with the database's users.

pub(super) struct Failure {
    path: PathBuf,
    first: OnceLock<Error>,
}

impl Failure {
    pub(super) fn new(path: PathBuf) -> Self {
        Failure { path, first: OnceLock::new() }
    }

    pub(super) fn check(&self) -> Result<()> {
        self.first.get().cloned().map_or(Ok(()), Err)
    }

    /// Stops the database, and returns the error with the file's path.
    pub(super) fn stop(&self, error: Error) -> Error {
        let error = error.at(&self.path);
        if error.needs_rebuild() {
            damage::mark(&self.path);
        }
        self.first.get_or_init(|| error.clone());
        error
    }
}
