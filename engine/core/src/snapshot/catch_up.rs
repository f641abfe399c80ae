//! Backups before a catch-up snapshot replaces a state that may be the right one (S33, catch-up backups).
//!
//! ```text
//!  offer during an alarm ─► reject ─► save a backup ─► report it ─► accept the next offer
//!                                                          └─► until an operator acknowledges it
//! ```

use crate::types::cluster::{ClusterState, NodeId};
use crate::types::verification::ReplacedState;

#[derive(Default)]
pub(crate) struct CatchUpBackups {
    /// The sender and index of the offered snapshot that waits for a backup.
    offer: Option<(NodeId, u64)>,
    /// Why the latest backup failed.
    pub failure: Option<String>,
    /// The saved states that no operator has acknowledged.
    pub replaced: Vec<ReplacedState>,
}

/// Whether an alarm leaves open that two members have different states. A member that was not compared is in no
/// group, so it may differ from all others. Differences from before a repair no longer count.
pub(crate) fn may_differ(cluster: &ClusterState, repair_index: u64, members: [NodeId; 2]) -> bool {
    let differences = cluster.checks.iter().flat_map(|record| &record.differences);
    differences
        .filter(|difference| difference.index > repair_index)
        .any(|difference| !difference.groups.iter().any(|group| members.iter().all(|id| group.nodes.contains(id))))
}

impl CatchUpBackups {
    /// Whether this node's state was replaced since the repair, in which case its group in an alarm may be outdated.
    pub(super) fn was_replaced_since(&self, repair_index: u64) -> bool {
        self.replaced.iter().any(|state| state.index >= repair_index)
    }

    /// Whether the state at `applied` is saved, so that the snapshot at `index` may replace it. If not, a backup
    /// becomes due.
    pub(crate) fn admits(&mut self, from: NodeId, index: u64, applied: u64) -> bool {
        let saved = self.has_saved(applied);
        self.offer = (!saved).then_some((from, index));
        saved
    }

    pub(crate) fn has_saved(&self, applied: u64) -> bool {
        self.replaced.iter().any(|state| state.index >= applied)
    }

    pub(crate) fn forget_offer(&mut self) {
        (self.offer, self.failure) = (None, None);
    }

    /// The sender of the snapshot that waits for a backup, unless the log has reached that snapshot meanwhile.
    pub(super) fn due(&self, applied: u64) -> Option<NodeId> {
        self.offer.filter(|(_, index)| applied < *index).map(|(from, _)| from)
    }

    pub(crate) fn saved(&mut self, state: ReplacedState) {
        self.forget_offer();
        self.replaced.push(state);
    }

    /// Explains why this node cannot catch up, if its backup fails.
    pub fn error(&self, applied: u64) -> Option<String> {
        let (from, reason) = self.due(applied).zip(self.failure.as_ref())?;
        Some(format!(
            "it cannot catch up, because its state may differ from that of node {from} and cannot be saved as a backup: \
             {reason}. Fix the cause, and the backup is retried automatically; or remove this member and let it join again \
             under a new id"
        ))
    }
}

#[cfg(test)]
#[path = "catch_up_tests.rs"]
mod tests;
