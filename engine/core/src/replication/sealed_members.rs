//! Keeps a leader from resending commands to members that have sealed their logs (S41, graceful stop).

use std::collections::BTreeSet;

use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;

#[derive(Default)]
pub(crate) struct SealedMembers {
    suspended: BTreeSet<NodeId>,
}

/// Whether a member has dropped this leader's next entry, and knows that the earlier ones are committed. Until then it
/// may need appends, such as the first entry of a new leader.
fn needs_nothing_more(consensus: &Consensus, peers: &PeerTable, id: NodeId) -> bool {
    let (Some(report), Some(progress)) = (peers.report(id), consensus.progress(id)) else { return false };
    report.dropped_in_term == consensus.term()
        && report.dropped_index == progress.matched.saturating_add(1)
        && progress.committed_index >= progress.matched
}

impl SealedMembers {
    /// Suspends replication to sealed members, and resumes it for those that have disconnected or restarted.
    pub fn update(&mut self, local: &Local, consensus: &mut Consensus, peers: &PeerTable) {
        if !consensus.is_leader() {
            return self.suspended.clear();
        }

        for id in local.cluster.member_ids() {
            if needs_nothing_more(consensus, peers, id) && peers.is_connected(id) {
                self.suspended.insert(id);
                consensus.suspend_replication(id);
            } else if self.suspended.remove(&id) {
                consensus.resume_replication(id);
            }
        }
    }
}
