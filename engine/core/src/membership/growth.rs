//! The changes by which a cluster of one adds the voters in its `peers` (S55, listed peers).
//!
//! ```text
//!  listed ──(it waits to be added)──► learner, marked `promote` ──(all have caught up)──► voters, in one change
//! ```
//!
//! Promoting them one at a time would pass through a cluster of two, which accepts writes and needs both of its nodes.
//! The log holds all progress, so a restart continues where it left off.

use std::collections::BTreeSet;

use super::change::{Change, Goal};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::newcomers::{is_growing, newcomers};
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::request::MemberChange;

#[derive(Default)]
pub(crate) struct Growth {
    /// The listed nodes that a caller has asked to make voters. That caller waits, and may start the next node only
    /// afterwards.
    requested: BTreeSet<NodeId>,
}

impl Growth {
    pub fn note_request(&mut self, local: &Local, change: &Change) {
        let voters = change.goals().filter(|(id, goal)| *goal == Goal::Voter && local.given.contains_key(id));
        self.requested.extend(voters.map(|(id, _)| id));
    }

    /// Whether this learner must not be promoted on its own.
    pub fn defers(&self, local: &Local, id: NodeId) -> bool {
        !self.requested.contains(&id) && newcomers(local).any(|(newcomer, _)| newcomer == id)
    }
}

/// Returns the leader's next change, if one is due.
pub(crate) fn next_change(local: &Local, consensus: &Consensus, peers: &PeerTable) -> Option<Change> {
    if !is_growing(local) {
        return None;
    }

    let is_due = |(id, addr): &(NodeId, &String)| local.cluster.member(*id).is_none() && peers.is_waiting_at(*id, addr);
    if let Some((id, addr)) = newcomers(local).find(is_due) {
        return Some(Change::of(&[MemberChange::Add { id, addr: addr.clone(), learner: false }]));
    }

    let ids = newcomers(local).map(|(id, _)| id);
    if !ids.clone().all(|id| local.cluster.is_learner(id) && peers.has_caught_up(local, consensus, id)) {
        return None;
    }
    let promotions: Vec<MemberChange> = ids.map(|id| MemberChange::Promote { id }).collect();
    Some(Change::of(&promotions))
}
