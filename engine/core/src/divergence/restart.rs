//! Restarting a node whose command outcomes differed from the majority's (S17 divergence).
//!
//! Such a node's log is intact; only its state is wrong. So it restarts from a state before the command at
//! which it diverged. It serves no reads and takes no snapshots until the command's new outcome is verified.
//! It does not start from a state that includes that command.

use super::compare::Judgement;
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::divergence::compare::Divergence;
use crate::local::Local;
use crate::types::cluster::NodeId;
use crate::types::error::{Committed, Error, ErrorCode, Result};
use crate::Core;

/// Whether a node that diverged at `diverged_at` may start. `applied` is the state machine's applied index,
/// `durable` says whether it keeps its own state, and `snapshot` is the index of the log's snapshot.
pub(crate) fn may_restart(diverged_at: u64, (applied, durable): (u64, bool), snapshot: u64) -> Result<()> {
    // A durable state machine may be before the command while the snapshot is after it. That snapshot would
    // be restored later, or sent to other nodes.
    let begins = applied.max(snapshot);
    if begins < diverged_at {
        return Ok(());
    }
    let text = format!(
        "the command at index {diverged_at} had a different outcome here than on the majority, and the state \
         that this node would start from (index {begins}) already includes it; {}",
        remedy(diverged_at, snapshot, durable)
    );
    Err(Error::new(ErrorCode::StateDiverged, Committed::No, text).with_index(diverged_at))
}

/// Returns the advice for repairing a node that diverged at `diverged_at`.
pub(crate) fn remedy(diverged_at: u64, snapshot: u64, durable: bool) -> &'static str {
    match (snapshot >= diverged_at, durable) {
        (true, true) => {
            "remove this member, and let it join again under a new id, with an empty directory and an empty store"
        }
        (true, false) => "remove this member, and let it join again under a new id, with an empty directory",
        (false, true) => {
            "restart it with an empty store (one whose applied_index is 0), which it rebuilds from its \
             snapshot and log"
        }
        (false, false) => "restart it, which rebuilds its state from its snapshot and log",
    }
}

impl Divergence {
    /// As a leader: ends the suspicion of divergence once a majority of the voters has the same outcomes.
    /// (A follower learns this from its leader.)
    pub(crate) fn judge_suspect(
        &self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
    ) -> Option<Judgement> {
        let index = pipeline.suspect?;
        if !consensus.is_leader() || pipeline.applied() < index {
            return None;
        }
        let compares = self.compares_in(consensus.term());
        let same = |id: &u64| *id == local.id || (compares && self.compared_upto(*id, index));
        let halves = [&local.cluster.voters, &local.cluster.voters_outgoing];
        halves.iter().all(|half| half.is_empty() || majority(half, same)).then_some(Judgement::Cleared)
    }
}

impl Core {
    /// Clears the suspicion of divergence, and answers the reads that waited for it. A state machine that
    /// starts empty reapplies the command on every start, so it becomes suspect again each time until a
    /// snapshot covers the command.
    pub(crate) fn clear_suspect(&mut self) {
        self.pipeline.suspect = None;
        self.out.suspicion_ended = self.pipeline.is_durable();
        self.reads.complete_applied_reads(&self.pipeline, &mut self.requests, &mut self.queries);
    }
}

pub(crate) fn majority(half: &[NodeId], of: impl Fn(&NodeId) -> bool) -> bool {
    half.iter().filter(|id| of(id)).count() > half.len() / 2
}
