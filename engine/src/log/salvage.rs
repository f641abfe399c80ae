//! What can still be read of a log whose files were copied while its node was writing (S23, rebuilt clusters).
//!
//! Such files come from different moments, and so may the parts of one file. They no longer form one log, but they
//! still hold runs of entries that were once in it.

use std::path::Path;

use super::files::engine_of;
use super::{lmdb, segment};
use crate::config::LogEngine;
use crate::entry::Entry;
use crate::error::Result;
use crate::log_state::{ClusterRecord, Identity, SnapshotMeta};

/// The newest records that were found, and all runs of entries.
pub(crate) struct Salvage {
    pub identity: Identity,
    pub cluster: ClusterRecord,
    pub snapshot: Option<SnapshotMeta>,
    /// The highest term and the last index that the log is known to have had.
    pub term: u64,
    pub last: u64,
    /// Whether the log ends with a graceful stop. Nothing was then writing to it, so a gap in it is damage.
    pub was_stopped: bool,
    pub runs: Vec<Run>,
}

/// Reads the entries `low..high` of a run.
pub(crate) type ReadEntries = Box<dyn Fn(u64, u64) -> Result<Vec<Entry>>>;

/// The entries `first..=last`, which provably belong to one history. It has at least one.
pub(crate) struct Run {
    pub first: u64,
    pub last: u64,
    /// That history is known to be the committed one up to this index.
    pub commit: u64,
    /// (index, term) at which each term begins, covering at least the whole run.
    pub terms: Vec<(u64, u64)>,
    pub read: ReadEntries,
}

impl Run {
    pub fn term(&self, index: u64) -> Option<u64> {
        let begun = self.terms.iter().rev().find(|(begin, _)| *begin <= index);
        begun.filter(|_| (self.first..=self.last).contains(&index)).map(|(_, term)| *term)
    }

    /// Whether this run provably has the entries that follow a snapshot.
    pub fn continues(&self, snapshot: &SnapshotMeta) -> bool {
        if snapshot.index.saturating_add(1) == self.first {
            // The entries of one term come from one leader, whose log only grows.
            return self.commit >= snapshot.index || self.term(self.first) == Some(snapshot.term);
        }
        self.term(snapshot.index) == Some(snapshot.term)
    }
}

/// Reads what is left of a log that is not being written. Fails with `CorruptData` if it has damage that copying does not
/// explain.
pub(crate) fn salvage(log_dir: &Path) -> Result<Salvage> {
    match engine_of(log_dir)? {
        LogEngine::Lmdb => lmdb::salvage::read(log_dir),
        LogEngine::Segment => segment::salvage::read(log_dir),
    }
}
