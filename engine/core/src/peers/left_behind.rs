//! Decides which recorded addresses a moved node must not use (S50, running copies).
//!
//! If a node and its `peers` all have new addresses, either the cluster has moved, or this is a copy of it. In both
//! cases the node needs none of the recorded addresses, and in the second they lead to the original cluster. So it
//! *leaves them behind*: it neither dials them nor passes them on. The directory stores them, because the log keeps the
//! old address of a member for as long as that member is absent.

use std::collections::BTreeMap;

use super::bootstrap::founding_digest;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::log_state::Identity;
use crate::types::wire::Hello;

/// Limits on what a node adopts from its peers, and so on what they can make it store.
const MAX_ADDRESSES: usize = 128;
const MAX_ADDR_BYTES: usize = 300;

type Addresses = BTreeMap<NodeId, String>;

/// What a start of a node does about the addresses in its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Departure {
    /// The addresses to leave behind, including the node's own former one.
    pub left_behind: Addresses,
    /// Whether this start leaves the recorded addresses, as opposed to an earlier one.
    pub is_new: bool,
    /// The node's former address, if it must probe that before it contacts any member.
    pub probe: Option<String>,
}

impl Departure {
    /// Decides for node `id`, started at `addr` with the peers `given`. `earlier` are the peers of a previous start,
    /// and `stored` is what earlier starts have left behind.
    pub fn plan(
        id: NodeId,
        addr: &str,
        given: &Addresses,
        earlier: &Addresses,
        cluster: &ClusterState,
        stored: &Addresses,
    ) -> Self {
        let recorded = recorded_addresses(cluster);
        let Some(recorded_own) = recorded.get(&id) else {
            return Departure { left_behind: stored.clone(), ..Departure::default() };
        };
        let has_moved = recorded_own != addr;
        let names_any_of = |addresses: &Addresses| {
            given.iter().any(|(peer, peer_addr)| *peer != id && addresses.get(peer) == Some(peer_addr))
        };
        // An address that the node was given before is stale, not new, unless the node is still leaving because of it.
        let is_leaving = stored.get(&id) == Some(recorded_own);
        let names_a_new_address = given.iter().any(|(peer, peer_addr)| {
            *peer != id && recorded.contains_key(peer) && (is_leaving || earlier.get(peer) != Some(peer_addr))
        });
        if has_moved && names_a_new_address && !names_any_of(&recorded) {
            return Departure { left_behind: recorded, is_new: true, probe: None };
        }

        let former_own = stored.get(&id);
        let mut left_behind = stored.clone();
        let mut probe = (has_moved && recorded.len() > 1).then_some(recorded_own);
        if former_own.is_some_and(|former| former == addr) {
            // The node is back where it came from.
            left_behind.clear();
        } else if names_any_of(stored) {
            // The operator wants it to contact the members that it has left.
            left_behind.retain(|member, _| *member == id);
            probe = probe.or(former_own);
        } else if is_leaving && stored.len() > 1 {
            // This is a restart before the log has the node's new address.
            probe = None;
        }
        Departure { left_behind, is_new: false, probe: probe.cloned() }
    }
}

/// Returns the `peers` of a previous start of node `id`, or none if they are unknown.
///
/// A directory of release 0.7.0 has not stored them. But its digest shows whether `given` lists the initial members.
pub(crate) fn earlier_peers(id: NodeId, given: &Addresses, cluster: &ClusterState, identity: &Identity) -> Addresses {
    if identity.past.peers.keys().any(|peer| *peer != id) {
        return identity.past.peers.clone();
    }
    let mut initial = given.clone();
    initial.extend(cluster.member(id).map(|member| (id, member.addr.clone())));
    if founding_digest(&identity.cluster_id, &ClusterState::founding(&initial)) == identity.digest {
        return initial;
    }
    Addresses::new()
}

/// Returns what a node leaves behind after a peer's handshake.
pub(crate) fn after_handshake(stored: &Addresses, cluster: &ClusterState, hello: &Hello) -> Addresses {
    let mut left_behind = stored.clone();
    // A node that joins or lags has yet to receive the entries with these addresses.
    let is_unknown = |id: NodeId| cluster.member(id).is_none() && !cluster.is_removed(id);
    for (id, addr) in &hello.left_behind {
        if is_unknown(*id) && addr.len() <= MAX_ADDR_BYTES && left_behind.len() < MAX_ADDRESSES {
            left_behind.entry(*id).or_insert_with(|| addr.clone());
        }
    }
    // This member is still at its address, and belongs with this node.
    if left_behind.get(&hello.node_id) == Some(&hello.addr) {
        left_behind.remove(&hello.node_id);
    }
    left_behind
}

/// Whether the sender of this `Hello` has left behind the address that `cluster` records for the sender. It has then
/// either moved with its peers, or belongs to a copy of the cluster.
pub(crate) fn has_departed(cluster: &ClusterState, hello: &Hello) -> bool {
    let recorded = cluster.member(hello.node_id).map(|member| &member.addr);
    recorded.is_some() && hello.left_behind.get(&hello.node_id) == recorded
}

/// Like [`has_departed`], but also true if the sender has departed again since. It remembers only its last address then.
pub(crate) fn may_have_departed(cluster: &ClusterState, hello: &Hello) -> bool {
    let is_elsewhere = cluster.member(hello.node_id).is_some_and(|member| member.addr != hello.addr);
    has_departed(cluster, hello) || (is_elsewhere && hello.left_behind.contains_key(&hello.node_id))
}

pub(crate) fn recorded_addresses(cluster: &ClusterState) -> Addresses {
    let members = cluster.members().iter().filter(|member| !member.addr.is_empty());
    members.map(|member| (member.id, member.addr.clone())).collect()
}

/// Explains why a node does not dial a member's recorded address.
pub(crate) fn not_dialled(id: NodeId, recorded: &str) -> String {
    format!(
        "this node has moved together with its peers, so it no longer dials {recorded}; if node {id} is still there, \
         list it in peers with that address, and restart this node"
    )
}
