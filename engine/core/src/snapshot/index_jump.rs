//! The jump of a recovered cluster's log to a higher index (S23, rebuilt clusters).
//!
//! The lost nodes may have used indexes beyond the recovered log, and indexes are fencing tokens. The
//! recovered entries must replay under their original indexes, and a Raft log has no gaps. So each
//! node first replays the log, then takes a snapshot labelled with `ClusterState::resume_index`, and
//! installs it as if a leader had sent it.
//!
//! Invariants:
//! - A node does not campaign before its jump, so no entry is ever appended below `resume_index`. It
//!   may vote, and may receive the snapshot from a leader that jumped first.
//! - All nodes start from the same committed log, so their snapshots hold the same state.

use std::sync::Arc;

use raft::eraftpb::{Snapshot, SnapshotMetadata};

use crate::apply::sessions::Sessions;
use crate::types::log_state::SnapshotMeta;
use crate::Core;

impl Core {
    /// Returns the index that the log still has to jump to, if any.
    pub(crate) fn pending_jump(&self) -> Option<u64> {
        Some(self.cluster.resume_index).filter(|index| *index > self.raw.raft.raft_log.last_index())
    }

    /// Replaces the log with the relabelled snapshot, unless a leader's snapshot came first.
    pub(super) fn jump(&mut self, meta: SnapshotMeta, mut sessions: Sessions) {
        let metadata =
            SnapshotMetadata { index: meta.index, term: meta.term, conf_state: Some(meta.cluster.conf_state()) };
        if self.pending_jump().is_some()
            && self.raw.raft.restore(Snapshot { metadata: Some(metadata), ..Snapshot::default() })
        {
            sessions.advance(meta.index);
            self.snapshots.received = Some((Arc::new(meta), sessions));
        }
    }

    /// Returns the status text for a jump whose snapshot has failed.
    pub(crate) fn jump_error(&self) -> Option<String> {
        let reason = self.snapshots.last_failure.as_ref().filter(|_| self.pending_jump().is_some())?;
        Some(format!(
            "a recovered cluster must take a snapshot before it serves, and that failed: {reason}. Fix the cause; the \
             snapshot is retried automatically"
        ))
    }
}
