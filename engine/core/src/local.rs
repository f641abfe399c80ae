//! The facts about this node that every feature reads: its identity, its settings, the time, and its cluster.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::clock::{Micros, micros};
use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::config::Config;
use crate::types::disk::{DiskRoom, Room};
use crate::types::entry_context::Origin;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::log_state::Identity;
use crate::types::wire::Hello;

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
    /// Whether this node has known a leader since then.
    pub has_had_leader: bool,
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
    /// When this node last applied a change of the members or of their addresses.
    pub members_changed_at: Micros,
    /// The leader's clock at the newest entry that the core has applied.
    pub time_us: u64,
    /// The reason given to callers once this node is no longer a member.
    pub removed: Option<String>,
    pub failed: Option<Error>,
    /// The disk space for the commands that this node appends as a leader, once it is measured (S38, disk space).
    pub disk: Option<DiskRoom>,
}

impl Local {
    pub(crate) fn disk_room(&self) -> Room {
        self.disk.as_ref().map_or(Room::UNLIMITED, |disk| disk.room)
    }

    /// Whether this node must neither use nor pass on its state and its snapshots (S48, canary).
    pub(crate) fn has_invalid_state(&self) -> bool {
        self.identity.releases.is_invalid()
    }

    /// Whether this node must neither serve nor send its state, because that is invalid or outvoted (S25, state digests).
    pub(crate) fn withholds_state(&self) -> bool {
        self.identity.releases.withholds_state()
    }

    /// The state before this index is neither served nor stored (S47, checked replay).
    pub(crate) fn replay_check_index(&self, last_index: u64) -> u64 {
        self.config.code_checked_at.min(last_index)
    }

    /// The origin of an entry for this node's request. `u64::MAX` stands for no request.
    pub(crate) fn origin(&self, sequence: u64) -> Origin {
        Origin { node: self.id, start: self.start, sequence }
    }

    pub(crate) fn patience_for_leader(&self) -> Micros {
        micros(self.config.conf_change_request_timeout)
    }

    /// Returns the time in which a lost leader is usually replaced, and its successor is at work: two election
    /// timeouts, with the lower bound of [`Config::work_timeout`].
    pub(crate) fn grace(&self) -> Micros {
        micros(self.config.work_timeout().saturating_mul(2))
    }

    /// Returns after how long a connection on which nothing passes counts as blocked. A short election timeout does not
    /// make TCP retransmit sooner.
    pub(crate) fn stall_timeout(&self) -> Micros {
        micros(self.config.election_timeout().saturating_mul(3)).max(3_000_000)
    }

    /// Returns why this node rejects requests, or `None` if it accepts them.
    pub(crate) fn not_serving(&self) -> Option<Error> {
        if let Some(error) = &self.failed {
            return Some(Error { committed: Committed::No, ..error.clone() });
        }
        self.removed.as_ref().map(|reason| Error::not_done(ErrorCode::Removed, reason.clone()))
    }

    /// Whether the peer belongs to this node's cluster. An initial member that was wiped, or removed before
    /// it ever participated, recognises its cluster by the bootstrap digest alone.
    pub(crate) fn is_of_our_cluster(&self, hello: &Hello) -> bool {
        let Some(theirs) = Uid::from_bytes(&hello.incarnation) else { return false };
        match self.identity.incarnation {
            Some(ours) => ours == theirs,
            None => self.identity.digest != 0 && hello.digest == self.identity.digest,
        }
    }

    /// The bootstrap digest of the cluster that this node was started to create, or has joined; 0 if unknown.
    pub(crate) fn digest(&self) -> u64 {
        match self.identity.digest {
            0 => self.cluster.founding_digest,
            own => own,
        }
    }

    /// The `cluster_id` that this cluster's initial members were started with, or empty if unknown. This
    /// node's own setting counts only if it is an initial member, because a joining node may have any.
    pub(crate) fn cluster_id(&self) -> &str {
        match self.cluster.cluster_id.as_str() {
            "" if self.identity.digest != 0 => &self.identity.cluster_id,
            known => known,
        }
    }

    /// Whether both nodes state a `cluster_id`, and the two differ.
    pub(crate) fn is_named_otherwise(&self, hello: &Hello) -> bool {
        ![self.cluster_id(), hello.cluster_id.as_str()].contains(&"") && hello.cluster_id != self.cluster_id()
    }

    /// Whether a node is unknown: no entry has added it, and it is not an initial member.
    pub(crate) fn is_unknown(&self, id: NodeId) -> bool {
        self.cluster.member(id).is_none() && !self.initial.contains_key(&id)
    }

    /// Like [`Self::is_recent`], for waits that include a sync or a new connection.
    pub(crate) fn is_within_work_timeout(&self, at: Micros) -> bool {
        self.now.saturating_sub(at) <= micros(self.config.work_timeout())
    }

    /// Whether this command renews a lease (S39, admission).
    pub(crate) fn is_renewal(&self, command: &[u8]) -> bool {
        self.config.renewal_prefixes.iter().any(|prefix| command.starts_with(prefix))
    }

    /// Whether at most one election timeout has passed since `at`.
    pub(crate) fn is_recent(&self, at: Micros) -> bool {
        self.now.saturating_sub(at) <= micros(self.config.election_timeout())
    }
}
