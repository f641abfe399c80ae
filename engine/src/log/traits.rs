//! The writer and reader traits that every log engine implements.

use std::path::PathBuf;

use raft::eraftpb::HardState;

use crate::entry::Entry;
use crate::error::{Error, Result};
use crate::log_state::{ClusterRecord, Identity, LogWrite, SnapshotMeta};

/// The writing half of a log. Only the writer thread owns it.
pub trait LogWriter: Send {
    /// Makes all writes durable in one transaction with one sync.
    ///
    /// After an error, every later write fails with the same error (S10, stop after a failed write). The one
    /// exception is `DiskFull` with `committed` set to `No`, which is detected before anything is written. In that
    /// case the batch can be retried, and writes without entries, such as compactions, still succeed.
    fn write(&mut self, writes: &[LogWrite]) -> Result<(), Error>;

    /// Prepares [`Self::purge`], and returns the index up to which the log must be compacted before that.
    fn seal(&mut self) -> Result<u64>;

    /// Removes every byte of the entries that were compacted or replaced from the log's files (S58, erasure). Entries
    /// that were appended after the seal may remain.
    ///
    /// If either step fails for lack of room, the log stays usable. An error that leaves it in doubt also fails every
    /// later write.
    fn purge(&mut self) -> Result<()>;

    /// The size of the compacted files that could not be deleted. They remain until the log is opened again.
    fn undeleted_bytes(&self) -> u64 {
        0
    }
}

/// The reading half of a log. Only the reader thread owns it. It sees everything that has been
/// written.
pub trait LogReader: Send {
    /// Returns the entries `low..high` in order. Stops after the entry that takes the total data size above
    /// `max_bytes`, so the limit never makes the result empty. If the log does not contain the entries, or no
    /// longer does, returns `Ok` with fewer entries or none.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, Error>;

    /// Returns the newest file that the log needs and that is no longer in place (S51, own files).
    fn lost_file(&self) -> Option<LostFile>;
}

/// A file of an open log that another program has removed or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostFile {
    pub path: PathBuf,
    pub reason: &'static str,
    /// Whether the next write goes to this file.
    pub is_active: bool,
}

impl std::fmt::Display for LostFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.reason)
    }
}

// The engine-independent trait that `inspect` uses to read a log while its node may be writing.

/// The small records of a log, and the first and last index that can be read.
pub(crate) struct Small {
    pub identity: Identity,
    pub hard_state: HardState,
    pub cluster: ClusterRecord,
    pub snapshot: Option<SnapshotMeta>,
    pub first: u64,
    pub last: u64,
}

/// A read-only view of a log that may be written concurrently.
pub(crate) trait View {
    fn small(&mut self) -> Result<Small>;

    /// Returns the entries `low..high`, or none if they have since been compacted.
    fn entries(&mut self, low: u64, high: u64) -> Result<Vec<Entry>>;
}
