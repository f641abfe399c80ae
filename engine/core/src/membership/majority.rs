//! Rejects a membership change after which the working voters would not be a majority. Such a change could never be
//! undone, because undoing it needs a leader.

use raft::eraftpb::{ConfChangeType, ConfChangeV2};

use super::change::Change;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::error::{Error, ErrorCode, Result};

/// Whether the leader can count on a voter after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outlook {
    Working,
    /// It is not available, but may be about to connect.
    Connecting,
    Unreachable,
    /// The change gives it the address `new`, but it has announced another one.
    CutOff {
        announced: String,
        new: String,
    },
}

/// Returns false if it is too early to tell, because voters may still be connecting.
pub(super) fn leaves_a_majority(
    local: &Local,
    consensus: &Consensus,
    peers: &PeerTable,
    change: &Change,
    planned: &ConfChangeV2,
) -> Result<bool> {
    let before = &local.cluster.voters;
    let after = voters_after(&local.cluster, planned);
    let has_majority = |voters: &[NodeId]| {
        let outlooks = voters.iter().map(|id| (*id, outlook(local, consensus, peers, change, *id)));
        is_majority(&outlooks.collect::<Vec<_>>())
    };

    // A sole voter needs no connection.
    if before.len() == 1 && *before == after {
        return Ok(true);
    }

    // The old voters decide too until a joint configuration has ended, and are already dialled at the new addresses.
    if before.iter().any(|id| wrong_address(local, peers, change, *id).is_some()) {
        return Ok(has_majority(&after)? && has_majority(before)?);
    }

    if before.iter().any(|id| !after.contains(id)) {
        return has_majority(&after);
    }
    Ok(true)
}

fn voters_after(cluster: &ClusterState, planned: &ConfChangeV2) -> Vec<NodeId> {
    let mut voters = cluster.voters.clone();
    for single in &planned.changes {
        voters.retain(|id| *id != single.node_id);
        if single.change_type == ConfChangeType::AddNode as i32 {
            voters.push(single.node_id);
        }
    }
    voters.sort_unstable();
    voters
}

/// The address that a member has stated for itself in its latest handshake.
fn announced_address<'a>(local: &'a Local, peers: &'a PeerTable, id: NodeId) -> Option<&'a str> {
    if id == local.id {
        return Some(&local.addr);
    }
    peers.info(id).map(|info| info.addr.as_str()).filter(|addr| !addr.is_empty())
}

/// Returns the announced and the new address of a member that this change moves to where it does not listen.
fn wrong_address<'a>(
    local: &'a Local,
    peers: &'a PeerTable,
    change: &'a Change,
    id: NodeId,
) -> Option<(&'a str, &'a str)> {
    let new = change.new_address(id, &local.cluster)?;
    let announced = announced_address(local, peers, id)?;
    (announced != new).then_some((announced, new))
}

fn outlook(local: &Local, consensus: &Consensus, peers: &PeerTable, change: &Change, id: NodeId) -> Outlook {
    let is_available = id == local.id || peers.is_available(local, consensus, id);
    if let Some((announced, new)) = wrong_address(local, peers, change, id) {
        if !is_available {
            return Outlook::Unreachable;
        }
        return Outlook::CutOff { announced: announced.to_owned(), new: new.to_owned() };
    }

    // Just after an earlier change of its address, the stream to the old one may still be open, and the new address may
    // yet prove to be another name for it.
    let is_dialled_elsewhere = announced_address(local, peers, id).is_some_and(|addr| addr != peers.addr_of(local, id));
    if is_dialled_elsewhere && local.is_within_work_timeout(local.members_changed_at) {
        return Outlook::Connecting;
    }
    if is_available {
        return Outlook::Working;
    }

    // A voter that is dialled at a wrong address keeps sending messages, but never connects.
    let heard_at = peers.info(id).map_or(local.began, |info| info.at);
    if local.is_within_work_timeout(heard_at) && !is_dialled_elsewhere {
        return Outlook::Connecting;
    }
    Outlook::Unreachable
}

/// Returns true if the working voters are a majority, and false if the connecting voters could complete one.
fn is_majority(voters: &[(NodeId, Outlook)]) -> Result<bool> {
    let count = |wanted: Outlook| voters.iter().filter(|(_, outlook)| *outlook == wanted).count();
    let working = count(Outlook::Working);
    let needed = voters.len() / 2 + 1;

    if working >= needed {
        return Ok(true);
    }
    if working.saturating_add(count(Outlook::Connecting)) >= needed {
        return Ok(false);
    }
    Err(Error::not_done(ErrorCode::Membership, explain(voters)))
}

fn explain(voters: &[(NodeId, Outlook)]) -> String {
    let all: Vec<NodeId> = voters.iter().map(|(id, _)| *id).collect();
    let mut down = Vec::new();
    let mut reasons = Vec::new();
    for (id, outlook) in voters {
        match outlook {
            Outlook::Working => {}
            Outlook::Connecting | Outlook::Unreachable => down.push(*id),
            Outlook::CutOff { announced, new } => reasons.push(format!("node {id} runs at {announced}, not at {new}")),
        }
    }

    if reasons.is_empty() {
        return format!(
            "the remaining voters would be {all:?}, but {down:?} cannot be reached, so there would be \
             no majority and no leader; remove, replace or start those voters first"
        );
    }
    if !down.is_empty() {
        reasons.push(format!("{down:?} cannot be reached"));
    }
    format!(
        "this change would leave the voters {all:?} without a majority and a leader, because {}; check the id and \
         the address. To move a node, restart it at its new address, and send this change to that address",
        reasons.join(", and ")
    )
}
