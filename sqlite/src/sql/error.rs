//! Why a request failed, in the terms of Python's `sqlite3` module.

use std::ffi::c_int;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rusqlite::ffi;

use super::msgpack::Encode;
use crate::storage;

pub type Result<T> = std::result::Result<T, Error>;
/// The encoded result of a request.
pub type Reply = std::result::Result<Vec<u8>, Failure>;

/// Converts a panic to an error.
pub fn catch<T>(body: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|payload| {
        let text = payload.downcast_ref::<&str>().copied().or(payload.downcast_ref::<String>().map(String::as_str));
        Err(Error::Internal(text.unwrap_or("a panic").into()))
    })
}

/// Why a call was stopped before its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Interrupt,
    Deadline,
    WriteTimeout,
    Memory,
    /// The node's memory pool is full, and this call is the largest.
    Pool,
    Bytes,
    Quota,
    /// The work is too slow for the event loop.
    NeedsThread,
    /// A user's collation has failed, which SQLite has no way to report.
    Collation,
}

#[derive(Debug)]
pub enum Error {
    /// SQLite's extended result code and message.
    Sqlite(c_int, String),
    /// The code and message of a `Refused`.
    Refused(&'static str, String),
    /// A result is too large. A write has already made its changes.
    LargeResult {
        limit: usize,
        has_written: bool,
    },
    Stopped(Stop),
    Storage(storage::Error),
    /// The transaction has been rolled back by an earlier call.
    Discarded,
    Closed,
    /// A fault of this library or of its binding.
    Internal(String),
}

/// An error, with what the caller of a write needs to know about it.
pub struct Failure {
    pub error: Error,
    pub statement: Option<usize>,
    pub in_transaction: Option<bool>,
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure { error: error.into(), statement: None, in_transaction: None }
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Self {
        match error.kind() {
            storage::ErrorKind::TooLarge => Error::Stopped(Stop::Bytes),
            storage::ErrorKind::OverQuota => Error::Stopped(Stop::Quota),
            _ => Error::Storage(error),
        }
    }
}

impl Error {
    pub fn programming(message: impl Into<String>) -> Self {
        Error::Refused("sqlite3.ProgrammingError", message.into())
    }

    pub fn operational(message: impl Into<String>) -> Self {
        Error::Refused("sqlite3.OperationalError", message.into())
    }

    pub fn not_supported(message: impl Into<String>) -> Self {
        Error::Refused("sqlite3.NotSupportedError", message.into())
    }

    /// Returns whether the error concerns only its statement, so that a transaction can continue.
    pub fn is_recoverable(&self) -> bool {
        match self {
            Error::Refused(..) | Error::LargeResult { has_written: false, .. } => true,
            Error::Sqlite(code, _) => matches!(
                code & 0xff,
                ffi::SQLITE_ERROR | ffi::SQLITE_CONSTRAINT | ffi::SQLITE_MISMATCH | ffi::SQLITE_TOOBIG
            ),
            _ => false,
        }
    }

    /// Returns the kind by which `library.py` chooses an exception, and the message.
    fn describe(&self) -> (&'static str, String) {
        match self {
            Error::Sqlite(code, message) => (class_of(*code), message.clone()),
            Error::Refused(code, message) => (code, message.clone()),
            Error::LargeResult { limit, .. } => (
                "sqlite3.DataError",
                format!(
                    "the answer has more than {} MB; ask for less at a time, with LIMIT or query() for many rows, or \
                     with substr() for one large value",
                    limit >> 20
                ),
            ),
            Error::Stopped(stop) => {
                let (kind, reason) = match stop {
                    Stop::Interrupt => ("stopped", "interrupt"),
                    Stop::Deadline => ("stopped", "deadline"),
                    Stop::WriteTimeout => ("stopped", "write_timeout"),
                    Stop::Memory => ("stopped", "max_write_memory"),
                    Stop::Pool => ("stopped", "max_pool_memory"),
                    Stop::Bytes => ("stopped", "max_write_bytes"),
                    Stop::Quota => ("stopped", "quota"),
                    Stop::NeedsThread => ("needs_thread", "this SQL is too slow for the event loop"),
                    Stop::Collation => ("sqlite3.OperationalError", "user-defined collation raised exception"),
                };
                (kind, reason.into())
            }
            Error::Storage(error) => {
                let kind = match error.kind() {
                    storage::ErrorKind::Damaged => "damaged",
                    storage::ErrorKind::Malformed => "malformed",
                    storage::ErrorKind::InUse => "in_use",
                    storage::ErrorKind::Foreign => "foreign",
                    storage::ErrorKind::DiskFull => "disk_full",
                    storage::ErrorKind::Discarded => "discarded",
                    storage::ErrorKind::Misuse => "internal",
                    storage::ErrorKind::Storage
                    | storage::ErrorKind::SyncFailed
                    | storage::ErrorKind::TooLarge
                    | storage::ErrorKind::OverQuota => "storage",
                };
                (kind, error.to_string())
            }
            Error::Discarded => ("discarded", "the transaction has been rolled back".into()),
            Error::Closed => ("closed", "the database is closed, or was opened before a fork".into()),
            Error::Internal(message) => ("internal", format!("internal error: {message}; please report it")),
        }
    }
}

impl Failure {
    /// Encodes `[kind, message, data]`.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, message) = self.error.describe();
        let code = if let Error::Sqlite(code, _) = self.error { Some(code) } else { None };
        let mut out = Vec::new();
        out.array(3).text(kind).text(&message);
        out.map(
            2 * usize::from(code.is_some())
                + usize::from(self.statement.is_some())
                + usize::from(self.in_transaction.is_some()),
        );
        if let Some(code) = code {
            out.text("sqlite_errorcode").integer(code.into()).text("sqlite_errorname").text(name_of(code));
        }
        if let Some(position) = self.statement {
            out.text("statement").unsigned(position as u64);
        }
        if let Some(is_open) = self.in_transaction {
            out.text("in_transaction").boolean(is_open);
        }
        out
    }
}

fn class_of(code: c_int) -> &'static str {
    match code & 0xff {
        ffi::SQLITE_INTERNAL | ffi::SQLITE_NOTFOUND => "sqlite3.InternalError",
        ffi::SQLITE_TOOBIG => "sqlite3.DataError",
        ffi::SQLITE_CONSTRAINT | ffi::SQLITE_MISMATCH => "sqlite3.IntegrityError",
        ffi::SQLITE_MISUSE | ffi::SQLITE_RANGE => "sqlite3.ProgrammingError",
        ffi::SQLITE_CORRUPT | ffi::SQLITE_NOLFS | ffi::SQLITE_AUTH | ffi::SQLITE_NOTADB => "sqlite3.DatabaseError",
        _ => "sqlite3.OperationalError",
    }
}

/// Returns the name of a result code. The extended codes of system errors get the name of their primary code.
fn name_of(code: c_int) -> &'static str {
    macro_rules! names {
        ($($name:ident)*) => { &[$((ffi::$name, stringify!($name))),*] };
    }
    const NAMES: &[(c_int, &str)] = names! {
        SQLITE_ERROR SQLITE_INTERNAL SQLITE_PERM SQLITE_ABORT SQLITE_BUSY SQLITE_LOCKED SQLITE_NOMEM SQLITE_READONLY
        SQLITE_INTERRUPT SQLITE_IOERR SQLITE_CORRUPT SQLITE_NOTFOUND SQLITE_FULL SQLITE_CANTOPEN SQLITE_PROTOCOL
        SQLITE_SCHEMA SQLITE_TOOBIG SQLITE_CONSTRAINT SQLITE_MISMATCH SQLITE_MISUSE SQLITE_AUTH SQLITE_RANGE
        SQLITE_NOTADB SQLITE_ERROR_MISSING_COLLSEQ SQLITE_ERROR_RETRY SQLITE_ABORT_ROLLBACK SQLITE_LOCKED_VTAB
        SQLITE_CORRUPT_VTAB SQLITE_CORRUPT_SEQUENCE SQLITE_CORRUPT_INDEX SQLITE_CONSTRAINT_CHECK
        SQLITE_CONSTRAINT_COMMITHOOK SQLITE_CONSTRAINT_FOREIGNKEY SQLITE_CONSTRAINT_FUNCTION SQLITE_CONSTRAINT_NOTNULL
        SQLITE_CONSTRAINT_PRIMARYKEY SQLITE_CONSTRAINT_TRIGGER SQLITE_CONSTRAINT_UNIQUE SQLITE_CONSTRAINT_VTAB
        SQLITE_CONSTRAINT_ROWID SQLITE_CONSTRAINT_PINNED SQLITE_CONSTRAINT_DATATYPE
    };
    let find = |wanted: c_int| NAMES.iter().find(|(code, _)| *code == wanted).map(|(_, name)| *name);
    find(code).or_else(|| find(code & 0xff)).unwrap_or("unknown")
}
