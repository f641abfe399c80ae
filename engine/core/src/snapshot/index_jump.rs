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

use super::Snapshots;
use crate::apply::sessions::Sessions;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::log_state::SnapshotMeta;

/// Returns the index that the log still has to jump to, if any.
pub(crate) fn pending_jump(local: &Local, consensus: &Consensus) -> Option<u64> {
    Some(local.cluster.resume_index).filter(|index| *index > consensus.last_index())
}

impl Snapshots {
    /// Replaces the log with the relabelled snapshot, unless a leader's snapshot came first.
    pub(super) fn jump(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        meta: SnapshotMeta,
        mut sessions: Sessions,
    ) {
        if pending_jump(local, consensus).is_some() && consensus.restore(&meta) {
            sessions.advance(meta.index);
            self.keep_received(meta, sessions);
        }
    }

    /// Returns the status text for a jump whose snapshot has failed.
    pub(crate) fn jump_error(&self, local: &Local, consensus: &Consensus) -> Option<String> {
        let reason = self.last_failure.as_ref().filter(|_| pending_jump(local, consensus).is_some())?;
        Some(format!(
            "a recovered cluster must take a snapshot before it serves, and that failed: {reason}. Fix the cause; the \
             snapshot is retried automatically"
        ))
    }
}
