//! Decides whether a start at a new address needs an operator's confirmation (S55, listed peers).
//!
//! If its `peers` name no other member, only the log connects the node with its cluster. That is what a copy on a staging
//! machine looks like, so the node contacts no member, and gives their addresses to no client.

use super::table::PeerTable;
use crate::local::Local;
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::entry_context::{conf_change_of, is_conf_change};
use crate::types::request::MemberChange;
use crate::types::wire::Hello;

/// The nodes that the membership changes among these entries name.
pub(crate) fn changed_members(entries: &[Entry]) -> Vec<NodeId> {
    let changes = entries.iter().filter(|entry| is_conf_change(entry)).filter_map(conf_change_of);
    changes.flat_map(|change| change.changes).map(|single| single.node_id).collect()
}

/// Whether this start must wait for a confirmation. `changed` are the nodes that the log names after the stored membership.
fn needs_confirmation(local: &Local, changed: &[NodeId]) -> bool {
    let Some(own) = local.cluster.member(local.id).filter(|_| local.identity.incarnation.is_some()) else {
        return false;
    };
    // The log may have another name for the address at which the node last ran.
    if own.addr == local.addr || local.identity.past.peers.get(&local.id) == Some(&local.addr) {
        return false;
    }

    let members = local.cluster.member_ids().chain(changed.iter().copied());
    let others: Vec<NodeId> = members.filter(|id| *id != local.id).collect();
    !others.is_empty() && !others.iter().any(|id| local.given.contains_key(id))
}

/// Whether a member has dialled this node at its new address. It can only have that from an operator.
pub(crate) fn is_confirmed_by_member(local: &Local, hello: &Hello) -> bool {
    hello.to == local.id && hello.node_id != local.id && local.is_of_our_cluster(hello)
}

/// Whether a caller asks this node itself to record its new address. That works even if no leader can be elected without it.
pub(crate) fn is_confirmed_by_request(local: &Local, changes: &[MemberChange]) -> bool {
    changes.iter().any(
        |change| matches!(change, MemberChange::UpdateAddress { id, addr } if *id == local.id && *addr == local.addr),
    )
}

impl PeerTable {
    /// Called once, at the start. See [`needs_confirmation`].
    pub(crate) fn check_move(&mut self, local: &Local, changed: &[NodeId]) {
        self.has_unconfirmed_move = needs_confirmation(local, changed);
    }

    pub(crate) fn has_unconfirmed_move(&self) -> bool {
        self.has_unconfirmed_move
    }

    /// Returns whether the move was waiting for this.
    pub(crate) fn confirm_move(&mut self) -> bool {
        std::mem::take(&mut self.has_unconfirmed_move)
    }

    /// Explains why this node waits, if its move is not confirmed.
    pub(crate) fn move_notice(&self, local: &Local) -> Option<String> {
        let recorded = &local.cluster.member(local.id).filter(|_| self.has_unconfirmed_move)?.addr;
        let (id, addr) = (local.id, &local.addr);
        Some(format!(
            "node {id} runs at {addr}, but its cluster knows it at {recorded}, and its peers list no other member. It \
             may be a copy, so it neither votes nor serves. If it has moved, confirm that: raftify_cli member \
             update-address {addr} {id} {addr}. If other members have moved too, list all current addresses in its \
             peers. Never confirm a copy, which would join the original's cluster; restore a backup instead"
        ))
    }
}
