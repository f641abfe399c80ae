//! The facts about this node that every feature reads: its identity, its settings, the time, and its cluster.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::clock::Micros;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::config::Config;
use crate::types::entry_context::Origin;
use crate::types::error::Error;
use crate::types::log_state::Identity;

/// Features get only a shared reference to it. Every change is made by [`Core`](crate::Core).
pub(crate) struct Local {
    pub id: NodeId,
    pub addr: String,
    /// The random number that identifies this run of the node.
    pub start: u64,
    pub config: Config,
    pub identity: Identity,
    /// The initial members; empty for a node that waits to be joined.
    pub initial: BTreeMap<NodeId, String>,
    /// The `peers` passed to this start.
    pub given: BTreeMap<NodeId, String>,
    /// The time at which this node was started.
    pub began: Micros,
    pub now: Micros,
    pub wall_us: u64,
    /// The index up to which the core has acted on the log: raft's applied cursor. The state
    /// machine has a cursor of its own, which may be behind (S14, two applied cursors).
    pub core_applied: u64,
    /// The cluster as of `core_applied`.
    pub cluster: Arc<ClusterState>,
    /// Recent cluster states, as (first index at which it applies, state), in ascending order; never empty.
    /// The list starts at the state machine's index, or at the stored configuration's index while older
    /// entries are replayed.
    pub cluster_history: VecDeque<(u64, Arc<ClusterState>)>,
    /// The leader's clock at the newest entry that the core has applied.
    pub time_us: u64,
    /// The reason given to callers once this node is no longer a member.
    pub removed: Option<String>,
    pub failed: Option<Error>,
}

impl Local {
    /// The origin of an entry for this node's request. `u64::MAX` stands for no request.
    pub(crate) fn origin(&self, sequence: u64) -> Origin {
        Origin { node: self.id, start: self.start, sequence }
    }
}
