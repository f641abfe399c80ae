//! The voters in `peers` that a cluster of one has yet to add (S55, listed peers). Until they vote, a write would be on
//! one disk, although its operator expects it on several.

use super::table::PeerTable;
use crate::local::Local;
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode};
use crate::types::wire::Hello;

/// Returns the listed voters that were never members, or that have been added and await their promotion. There are
/// none unless the cluster has a single voter.
pub(crate) fn newcomers(local: &Local) -> impl Iterator<Item = (NodeId, &String)> + Clone {
    let cluster = &local.cluster;
    let has_one_voter = cluster.voters.len() == 1 && !cluster.is_joint() && !cluster.incarnation.is_empty();
    let listed = has_one_voter.then_some(&local.given).into_iter().flatten();
    listed.map(|(id, addr)| (*id, addr)).filter(|(id, addr)| is_newcomer(local, *id, addr))
}

fn is_newcomer(local: &Local, id: NodeId, addr: &str) -> bool {
    let cluster = &local.cluster;
    if id == local.id || cluster.is_removed(id) || local.config.initial_learners.contains(&id) {
        return false;
    }
    match cluster.member(id) {
        Some(member) => member.promote,
        // A node that has joined with a ticket may have another id than `peers` gives it.
        None => cluster.member_at(addr).is_none_or(|member| member.id == local.id),
    }
}

/// Whether this node is the only voter, and has newcomers.
pub(crate) fn is_growing(local: &Local) -> bool {
    local.cluster.is_voter(local.id) && newcomers(local).next().is_some()
}

/// Whether the sender has no data, and will bootstrap no cluster of its own.
pub(super) fn waits_to_be_added(local: &Local, hello: &Hello) -> bool {
    if !hello.fresh || hello.removed {
        return false;
    }
    if !hello.incarnation.is_empty() {
        return local.is_of_our_cluster(hello);
    }
    // An initial member takes a cluster without a digest, such as an imported one, for its own.
    (hello.digest == 0 || local.digest() == 0) && !local.is_named_otherwise(hello)
}

impl PeerTable {
    /// Whether this newcomer has answered at its listed address, and waits to be added.
    pub(crate) fn is_waiting_at(&self, id: NodeId, addr: &str) -> bool {
        self.info(id).is_some_and(|info| info.waits_to_be_added && info.addr == addr)
    }

    /// Explains why the cluster takes no commands, if it has newcomers. A learner can only tell if it is one itself.
    pub(crate) fn growth_notice(&self, local: &Local) -> Option<String> {
        let is_newcomer = local.cluster.member(local.id).is_some_and(|member| member.promote);
        if !is_growing(local) && !is_newcomer {
            return None;
        }
        let describe = |(id, addr): (NodeId, &String)| match self.refusal(id) {
            Some(reason) => format!("node {id} at {addr} ({reason})"),
            None => format!("node {id} at {addr}"),
        };
        let is_absent = |(id, _): &(NodeId, &String)| local.cluster.is_voter(local.id) && !self.is_connected(*id);
        let mut awaited: Vec<String> = newcomers(local).filter(is_absent).map(describe).collect();
        if awaited.is_empty() {
            awaited = newcomers(local).map(describe).collect();
        }
        let voter = local.cluster.voters.first().filter(|_| !awaited.is_empty())?;
        Some(format!(
            "node {voter} is the only voter, and rejects writes until it has added the others in its peers. It is \
             waiting for {}; start them with empty directories and the same peers. To continue without them, remove \
             them from peers, and restart node {voter}",
            awaited.join(", ")
        ))
    }

    /// The error for a command while the cluster has newcomers. Clients retry it until their deadline.
    pub(crate) fn growth_error(&self, local: &Local) -> Option<Error> {
        self.growth_notice(local).map(|notice| Error::not_done(ErrorCode::NoLeader, notice))
    }
}
