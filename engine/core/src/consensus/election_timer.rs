//! The election timeout: how long a node waits for a leader before it campaigns, and when the timer is
//! paused.
//!
//! A sole voter campaigns immediately at startup, because its election is uncontested. But if the log or this
//! start's `peers` mention another node, that node gets time to connect first: it may know that this node's
//! directory is an older copy.
//!
//! Raft draws election timeouts from the thread's random generator. We derive them from the core's seed
//! instead, and draw a new one whenever raft restarts its timer.

use std::collections::BTreeMap;
use std::ops::Range;

use raft::eraftpb::EntryType;
use raft::StateRole;

use crate::rng::Rng;
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::log_state::LogState;

#[derive(Default)]
pub(crate) struct ElectionTimer {
    /// The term, role and leader for which the timeout was drawn. A change to any of them starts a new
    /// timeout.
    epoch: Option<(u64, StateRole, NodeId)>,
    ticks: usize,
    /// Whether the node campaigns as soon as it may, without a wait.
    pub(super) is_immediate: bool,
}

/// Whether this node is the only one named by its log, committed or not, and by the `peers` of this
/// start.
fn is_alone(log: &LogState, entries: &[Entry], given: &BTreeMap<NodeId, String>) -> bool {
    let (id, cluster) = (log.identity.node_id, &log.cluster.cluster);
    let known = cluster.members().iter().map(|member| &member.id).chain(given.keys());
    log.identity.incarnation.is_some()
        && cluster.voters == [id]
        && cluster.voters_outgoing.is_empty()
        && known.into_iter().all(|known| *known == id)
        && entries.iter().all(|entry| entry.entry_type == EntryType::EntryNormal as i32)
}

impl ElectionTimer {
    pub fn new(log: &LogState, entries: &[Entry], given: &BTreeMap<NodeId, String>) -> Self {
        ElectionTimer { is_immediate: is_alone(log, entries, given), ..ElectionTimer::default() }
    }

    /// Lets the next tick draw a new election timeout.
    pub(super) fn restart(&mut self) {
        self.epoch = None;
    }

    /// Returns the timeout for this term, role and leader, in ticks.
    pub(super) fn ticks(&mut self, epoch: (u64, StateRole, NodeId), range: Range<u64>, rng: &mut Rng) -> usize {
        if self.epoch.replace(epoch) != Some(epoch) {
            self.ticks = rng.range(range.start, range.end) as usize;
        }
        self.ticks
    }
}
