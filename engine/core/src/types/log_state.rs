//! The writes that a log accepts, and the state that it reports when opened. They are the same for every log
//! engine.

use std::sync::Arc;

use raft::eraftpb::HardState;

use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::entry::Entry;
use crate::types::erasure::ErasureStep;
use crate::types::member_report::BackoffLevels;
use crate::types::releases::ReleaseRecord;
use crate::types::roll_call::Past;

/// The index of the bootstrap snapshot. A new cluster's log starts after it, so a node that joins later
/// always learns the membership from a snapshot, never by replay.
pub const FOUNDING_INDEX: u64 = 1;
pub const FOUNDING_TERM: u64 = 1;

/// The identity of a directory, written when it is created. Later, `incarnation` changes once, from `None` to
/// a cluster (S11, cluster bootstrap), and `past` changes with each start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub node_id: NodeId,
    /// The directory's random identifier, chosen when it was created.
    pub directory: Uid,
    /// The digest of `cluster_id` and the initial members; 0 for a node that waits to be joined.
    pub digest: u64,
    /// The `cluster_id` that the directory was created with; empty if unknown.
    pub cluster_id: String,
    /// The cluster that this directory has become part of.
    pub incarnation: Option<Uid>,
    /// The starts of this directory, which show whether it is an older copy (S21, older copies).
    pub past: Past,
    /// An index that an archiver of the cluster has read, or 0. It may lag a little (S43, cheaper catch-up).
    pub archive_position: u64,
    /// The latest erasure that this directory has finished, or 0 (S58, erasure).
    pub erased_index: u64,
    /// The cluster's backoff for handovers (S42, choice of leader).
    pub backoff: BackoffLevels,
    /// The application's releases, and whether one has made the state invalid (S48, canary).
    pub releases: ReleaseRecord,
}

/// The description of a snapshot. The log continues right after its index.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotMeta {
    pub index: u64,
    pub term: u64,
    /// The cluster at exactly `index` (S13, members at their index).
    pub cluster: ClusterState,
    /// The length of the content: the state, followed by the client session table. The file is longer,
    /// because it also has headers and checksums. 0 for the bootstrap snapshot, which has no file.
    pub size: u64,
    /// The length of the table of client sessions at the end of the content. `size` includes it.
    pub sessions: u64,
    /// The CRC-32C checksum of the whole content.
    pub crc: u32,
    /// Whether there is a file. The bootstrap snapshot at index 1 has none, since there is nothing to
    /// restore.
    pub has_file: bool,
    /// The running sum of outcomes at `index`; `None` if it is not known (S17, divergence).
    pub result_digest: Option<u64>,
}

impl SnapshotMeta {
    /// Describes a snapshot that has no file, because there is nothing to restore.
    pub fn without_file(index: u64, term: u64, cluster: ClusterState) -> Self {
        SnapshotMeta { index, term, cluster, size: 0, sessions: 0, crc: 0, has_file: false, result_digest: None }
    }

    /// The length of the state machine's own part of the content.
    pub fn state_size(&self) -> u64 {
        self.size.saturating_sub(self.sessions)
    }
}

/// The cluster's configuration with its index (S13, members at their index). It holds for every
/// index from that of its last change up to `index`.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterRecord {
    pub index: u64,
    pub cluster: ClusterState,
}

/// An atomic change of the log. Several may be merged into one transaction, in order.
#[derive(Clone, Debug, Default)]
pub struct LogWrite {
    /// The number of the write, which is reported back once it is durable. Numbers are strictly increasing.
    pub number: u64,
    /// Entries to append. Existing entries from the first one's index on are removed first (a
    /// conflicting suffix).
    pub entries: Option<Arc<Vec<Entry>>>,
    pub hard_state: Option<HardState>,
    /// The cluster as of an applied index. Afterwards, `hard_state.commit` on disk is never below
    /// that index.
    pub cluster: Option<Arc<ClusterRecord>>,
    pub identity: Option<Identity>,
    /// A snapshot to record in the log. Its file is complete and synced. With `reset`, all entries are
    /// removed and the log restarts after the snapshot.
    pub snapshot: Option<Arc<SnapshotMeta>>,
    pub reset: bool,
    /// Entries up to and including this index may be deleted. It never exceeds the index of the log's
    /// snapshot.
    pub compact_to: Option<u64>,
    /// A step to take once this write is durable. Its result is reported separately.
    pub erasure_step: Option<ErasureStep>,
}

/// The state of a log that was opened.
#[derive(Clone, Debug)]
pub struct LogState {
    pub identity: Identity,
    pub hard_state: HardState,
    /// The newest stored configuration, and the index up to which it holds.
    pub cluster: ClusterRecord,
    /// The snapshot that the log references. Every log has one: the bootstrap snapshot if there is no other.
    pub snapshot: Option<SnapshotMeta>,
    /// The first index that can be read. It is `snapshot.index + 1`, or lower where entries before
    /// the snapshot are kept.
    pub first_index: u64,
    /// The term of the entry before `first_index`.
    pub prev_term: u64,
    /// The index of the last entry; `first_index - 1` when the log is empty.
    pub last_index: u64,
    /// The first entry of each term as (index, term), ascending. They cover
    /// `first_index..=last_index`.
    pub terms: Vec<(u64, u64)>,
    /// The bytes of all entries' data.
    pub bytes: u64,
}

impl LogState {
    /// Returns the term of the entry at `index`, which may be any held entry or the one before the
    /// first of them.
    pub fn term(&self, index: u64) -> Option<u64> {
        if index.saturating_add(1) == self.first_index {
            return Some(self.prev_term);
        }
        let held = self.first_index <= index && index <= self.last_index;
        let begun = self.terms.iter().take_while(|(start, _)| *start <= index).last();
        begun.filter(|_| held).map(|(_, term)| *term)
    }

    /// Whether this older snapshot can substitute for the one that the log references (S6, snapshot before
    /// log). It can if the log continues from it without a gap, so that together they hold everything.
    /// A snapshot from before this node was healed may be invalid (S48, canary).
    pub fn goes_on_from(&self, older: &SnapshotMeta) -> bool {
        self.snapshot.as_ref().is_some_and(|named| {
            older.index < named.index
                && older.index >= self.identity.releases.healed_index
                && self.term(older.index) == Some(older.term)
                && older.cluster.incarnation() == named.cluster.incarnation()
        })
    }
}
