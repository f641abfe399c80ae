//! Creates or opens a node's log. These are the steps common to both engines, in the order required by S5 (sync
//! before trusting).
//!
//! Opening a log inspects the directory, locks it, detects the engine, and has that engine sync and validate the
//! log. A new log is created under a temporary name and renamed once all of it is durable.

use std::path::Path;
use std::sync::{Arc, Weak};

use raft::eraftpb::HardState;

use super::files::{self, Contents};
use super::lock::DirectoryLock;
use super::options::{EngineLog, LogOptions};
use super::record::{self, Bounds, Meta};
use super::traits::{LogReader, LogWriter};
use super::{lmdb, segment};
use crate::config::LogEngine;
use crate::core::SessionNotes;
use crate::error::{Error, ErrorCode, Result};
use crate::log_state::{ClusterRecord, Identity, LogState, SnapshotMeta};

/// The initial records of a new log.
#[derive(Clone, Debug)]
pub struct NewLog {
    pub identity: Identity,
    pub cluster: ClusterRecord,
    /// The hard state, whose commit index is raised to the snapshot's index.
    pub hard_state: HardState,
    /// The bootstrap snapshot of an initial member; the log starts right after it. `None` for a node that is
    /// waiting to join a cluster.
    pub snapshot: Option<SnapshotMeta>,
}

/// An open log: its state, writer and reader. The directory stays locked until both the writer and the reader are
/// dropped.
pub struct OpenedLog {
    pub state: LogState,
    pub writer: Box<dyn LogWriter>,
    pub reader: Box<dyn LogReader>,
    /// The directory lock. The node renews it with [`DirectoryLock::keep`] even when it is not writing.
    pub lock: Weak<DirectoryLock>,
    /// Whether this call created the log.
    pub created: bool,
    /// Whether the node last shut down gracefully, as opposed to crashing, being killed or losing power.
    pub clean: bool,
    /// Notes on the session entries up to [`LogOptions::machine_applied`]. Always `None` for an LMDB log.
    pub session_notes: Option<SessionNotes>,
}

impl std::fmt::Debug for OpenedLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenedLog").field("state", &self.state).field("clean", &self.clean).finish_non_exhaustive()
    }
}

/// Opens the log in `directory`. If there is none, calls `new` and creates one. Blocks on disk I/O and validation.
///
/// Fails with `WrongDirectory` if the directory belongs to another node or contains something else. Other errors
/// are `DirectoryInUse`, `CorruptData`, `FormatTooNew`, `DiskFull`, `Storage`, and any error from `new`.
pub fn open_or_create(
    directory: &Path,
    options: &LogOptions,
    new: impl FnOnce() -> Result<NewLog>,
) -> Result<OpenedLog> {
    // Inspect the directory first, so that we never create a lock file in another application's directory.
    files::classify(directory)?;
    files::make_directory(directory)?;
    let lock = Arc::new(DirectoryLock::acquire(directory)?);
    let held = Arc::downgrade(&lock);
    let created = files::classify(directory)? == Contents::Nothing;
    if created {
        create(directory, options, &new()?)?;
    }
    let log = match files::engine_of(&directory.join(files::LOG_DIR))? {
        LogEngine::Lmdb => lmdb::open(directory, options, lock)?,
        LogEngine::Segment => segment::open(directory, options, lock)?,
    };
    let EngineLog { state, writer, reader, clean, session_notes } = log;
    Ok(OpenedLog { state, writer, reader, lock: held, created, clean, session_notes })
}

/// Builds the log under a temporary name, and renames it once all of it is durable.
fn create(directory: &Path, options: &LogOptions, new: &NewLog) -> Result<()> {
    let fresh = directory.join(files::NEW_LOG_DIR);
    match std::fs::remove_dir_all(&fresh) {
        // An earlier process left this log unfinished, so it was never used.
        Ok(()) => {}
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
        Err(e) => return Err(Error::io(&fresh, "remove an unfinished log", &e)),
    }
    files::make_directory(&fresh)?;
    let (index, term) = new.snapshot.as_ref().map_or((0, 0), |s| (s.index, s.term));
    let first = index.saturating_add(1);
    let bounds = Bounds { number: FIRST_COMMIT, first, prev_term: term, last: index, floor: first };
    let mut hard_state = new.hard_state.clone();
    hard_state.commit = hard_state.commit.max(index);
    match options.engine {
        LogEngine::Lmdb => {
            let mut records = vec![
                (Meta::Identity, record::encode_identity(&new.identity)),
                (Meta::Cluster, record::encode_cluster(&new.cluster)),
            ];
            records.extend(new.snapshot.as_ref().map(|s| (Meta::Snapshot, record::encode_snapshot(s))));
            lmdb::create(&fresh, &records, bounds, &hard_state)?;
        }
        LogEngine::Segment => segment::create(&fresh, options, new, &hard_state, &bounds)?,
    }
    files::mark_clean(&fresh, FIRST_COMMIT)?;
    let log_dir = directory.join(files::LOG_DIR);
    std::fs::rename(&fresh, &log_dir).map_err(|e| Error::io(&log_dir, "move the new log into place", &e))?;
    files::sync_directory(directory)
}

const FIRST_COMMIT: u64 = 1;

/// Verifies the log in `directory`, including every payload, and returns its state. `raftify_cli import` uses this
/// to verify its output. The node must not be running. Only the lock file is written.
pub fn check(directory: &Path) -> Result<LogState> {
    if files::classify(directory)? == Contents::Nothing {
        return Err(Error::storage(ErrorCode::WrongDirectory, directory, "there is no log in this directory"));
    }
    let _lock = DirectoryLock::acquire(directory)?;
    let log_dir = directory.join(files::LOG_DIR);
    match files::engine_of(&log_dir)? {
        LogEngine::Lmdb => lmdb::check(&log_dir),
        LogEngine::Segment => segment::check(&log_dir),
    }
}
