//! The engine-independent trait that `inspect` uses to read a log while its node may be writing.

use raft::eraftpb::HardState;

use crate::entry::Entry;
use crate::error::Result;
use crate::log_state::{ClusterRecord, Identity, SnapshotMeta};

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
