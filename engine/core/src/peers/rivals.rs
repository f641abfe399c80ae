//! Detects other clusters at the addresses where this node expects its peers (S11, cluster bootstrap). A *place* is
//! the address of a member or of a node in `peers`. A *rival* is another cluster that has a node at such an
//! address.
//!
//! ```text
//!  fresh founder ──(a cluster is there)──► barred: founds nothing, waits to be joined ──(recorded there)──► its founding is void ──(snapshot)──► member
//!        ▲                                    │
//!        └─────────(no longer there)──────────┘
//!  member ──(another cluster is there)──► there are two clusters, and the members of both say so
//! ```

use std::collections::BTreeMap;

use super::bootstrap::{founding_digest, is_fresh};
use super::table::{Elder, PeerTable, Rival};
use crate::actions::Actions;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::log_state::FOUNDING_INDEX;
use crate::types::wire::Hello;

/// How long after its last handshake a node is still reported as present. Running nodes dial each other once
/// a second.
const PATIENCE: Micros = 30_000_000;

/// The address at which this node expects another one: from the log, or else from the `peers`
/// of this start.
fn expected_at(local: &Local, id: NodeId) -> Option<&String> {
    let given = local.given.get(&id).filter(|_| !local.cluster.is_removed(id));
    local.cluster.member(id).map(|member| &member.addr).or(given).filter(|_| id != local.id)
}

/// The peer whose address the sender claims to have. The sender's id is not enough: every cluster has a
/// node 1.
pub(crate) fn place_of(local: &Local, hello: &Hello) -> Option<NodeId> {
    local
        .cluster
        .member_ids()
        .chain(local.given.keys().copied())
        .find(|id| expected_at(local, *id) == Some(&hello.addr))
}

/// Whether the sender's cluster has this initial member's `cluster_id`. Older directories do not store it.
/// In that case the cluster was most likely bootstrapped by one of the `peers` alone, which the bootstrap
/// digest reveals.
fn is_kin(local: &Local, hello: &Hello) -> bool {
    let ours = &local.identity.cluster_id;
    let hearsay = hello.incarnation.is_empty();
    let alone = |(id, addr): (&NodeId, &String)| {
        let founder = BTreeMap::from([(*id, addr.clone())]);
        founding_digest(ours, &ClusterState::founding(&founder)) == hello.digest
    };
    match hello.cluster_id.as_str() {
        _ if hearsay => hello.digest == 0,
        "" => local.initial.iter().any(alone),
        theirs => theirs == ours,
    }
}

/// Finds out which cluster was there first: the one whose log records the other node with a
/// directory that the other node no longer has.
fn elder(local: &Local, place: NodeId, hello: &Hello) -> Option<Elder> {
    if hello.node_id != place || local.digest() == 0 || hello.digest != local.digest() {
        return None;
    }
    let lost = |recorded: Option<Uid>, directory: Option<Uid>| recorded.is_some() && recorded != directory;
    let we = lost(Uid::from_bytes(&hello.recorded), Some(local.identity.directory));
    let they = lost(local.cluster.recorded_directory(place), Uid::from_bytes(&hello.directory));
    match (we, they) {
        (true, false) => Some(Elder::Theirs),
        (false, true) => Some(Elder::Ours),
        _ => None,
    }
}

/// Whether the log starts with the wrong membership, because this node abandoned its bootstrap. It then
/// needs a snapshot to learn the cluster's members.
pub(crate) fn lacks_membership(local: &Local, consensus: &Consensus) -> bool {
    local.cluster.members().is_empty() && consensus.last_index() == FOUNDING_INDEX
}

impl PeerTable {
    /// Handles a `Hello` from a peer's address, and records whether the sender belongs to another cluster.
    pub(crate) fn meet(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        out: &mut Actions,
        place: NodeId,
        hello: &Hello,
    ) {
        let Some(addr) = expected_at(local, place).cloned() else { return };
        let (ours, theirs) = (local.identity.incarnation, Uid::from_bytes(&hello.incarnation));
        if ours.is_none() && local.identity.digest == 0 {
            // This node is waiting to join anyway, and any cluster may add it.
            return;
        }
        if hello.node_id == place && theirs.is_none() {
            self.known_empty.insert(place);
        } else if theirs.is_some() {
            self.known_empty.remove(&place);
        }
        // A late initial member is recorded by the cluster that it was started to bootstrap. A cluster that
        // does not know its own bootstrap digest records it too.
        let lost = theirs.is_some_and(|theirs| local.cluster.was_recovered_from(theirs));
        let own = lost || theirs == ours || (ours.is_none() && [0, local.identity.digest].contains(&hello.digest));
        let found = Uid::from_bytes(&hello.found).filter(|_| ours.is_none() && theirs.is_none());
        // A node with a different `cluster_id` is intentionally in another cluster. Its rejection quotes both
        // ids.
        let rival = theirs.filter(|_| !own).or(found).filter(|_| !local.is_named_otherwise(hello));
        let before = self.stance(local, consensus);
        let (kin, elder) = (is_kin(local, hello), elder(local, place, hello));
        match rival {
            Some(cluster) => {
                let reported = self.rivals(local, consensus);
                let since = self.rivals.get(&place).map_or(local.now, |rival| rival.since);
                let hearsay = theirs.is_none();
                let known = self.rivals.get(&place).filter(|rival| (rival.hearsay, rival.elder) == (hearsay, elder));
                let next = self.rivals.values().map(|rival| rival.order + 1).max().unwrap_or(0);
                let (order, heard_at) = (known.map_or(next, |rival| rival.order), local.now);
                self.rivals.insert(place, Rival { cluster, addr, hearsay, kin, elder, order, since, heard_at });
                if !hearsay && self.rivals(local, consensus) != reported {
                    self.report_rivals(local, consensus, out, place);
                }
            }
            None => {
                self.rivals.remove(&place);
            }
        }
        if before != self.stance(local, consensus) {
            // This node may have been asking for votes.
            consensus.become_follower();
            // Whether this node counts as an initial member may have changed, so peers need its new `Hello`.
            out.hello_changed = true;
            self.disconnect_all(out);
        }
    }

    fn report_rivals(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions, place: NodeId) {
        if let Some(trouble) = self.rivals(local, consensus) {
            self.refuse_peer(local, out, place, trouble);
        }
    }

    /// Reports a cluster that this node knows of only second-hand, once it has had time to confirm it
    /// directly. Called on every tick.
    pub(crate) fn report_hearsay(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions) {
        if !self.is_barred(local, consensus) || self.found_itself(local, consensus).is_some() {
            return;
        }
        let patience = local.grace();
        let known = self.rivals.iter().find(|(_, rival)| rival.since.saturating_add(patience) < local.now);
        if let Some(place) = known.map(|(place, _)| *place) {
            self.report_rivals(local, consensus, out, place);
        }
    }

    /// Whether this node is barred from bootstrapping: it is a fresh initial member that knows of an existing
    /// cluster among its `peers`.
    pub(crate) fn is_barred(&self, local: &Local, consensus: &Consensus) -> bool {
        let founder = local.identity.incarnation.is_none() && local.identity.digest != 0;
        founder && !self.rivals.is_empty() && is_fresh(local, consensus)
    }

    /// Whether this barred node may join the cluster that it discovered. If that cluster has a different
    /// `cluster_id`, this node keeps its bootstrap digest and is rejected because of the id.
    pub(crate) fn is_barred_by_kin(&self, local: &Local, consensus: &Consensus) -> bool {
        self.is_barred(local, consensus) && self.rivals.values().any(|rival| rival.kin)
    }

    /// The parts of this node's `Hello` that depend on other clusters.
    fn stance(&self, local: &Local, consensus: &Consensus) -> (bool, bool, Option<Uid>) {
        (self.is_barred(local, consensus), self.is_barred_by_kin(local, consensus), self.found_itself(local, consensus))
    }

    /// Whether this node has reported that the peer belongs to another cluster, and what to do
    /// about it.
    pub(crate) fn is_known_rival(&self, local: &Local, peer: NodeId) -> bool {
        local.identity.incarnation.is_some() && self.rivals.get(&peer).is_some_and(|rival| !rival.hearsay)
    }

    /// The cluster that bars this node, if the node discovered it directly. Second-hand reports are not
    /// passed on, or they would circulate forever.
    pub(crate) fn found_itself(&self, local: &Local, consensus: &Consensus) -> Option<Uid> {
        let rival = self.rivals.values().find(|rival| !rival.hearsay);
        rival.filter(|_| self.is_barred(local, consensus)).map(|rival| rival.cluster)
    }

    /// A message that reports the other cluster and says what to do about it.
    pub(crate) fn rivals(&self, local: &Local, consensus: &Consensus) -> Option<String> {
        let (id, own_addr) = (local.id, &local.addr);
        // The message names the first peer that was met, until another one reveals more.
        let rank = |(_, rival): &(&NodeId, &Rival)| (rival.hearsay, rival.elder.is_none(), rival.order);
        if self.is_barred(local, consensus) {
            let (peer, Rival { addr, hearsay, .. }) = self.rivals.iter().min_by_key(rank)?;
            return Some(if *hearsay {
                format!(
                    "a cluster already exists: node {peer} at {addr} found it at the address of a peer. Node \
                     {id} is waiting to be added to it; raftify_cli status {addr} shows the command"
                )
            } else {
                format!(
                    "a cluster already exists, and node {peer} at {addr} belongs to it. Node {id} is waiting \
                     to be added to it: raftify_cli member add {addr} {id} {own_addr} (if it replaces a lost \
                     member, use member replace instead)"
                )
            });
        }
        let ours = local.identity.incarnation?;
        let is_there = |(id, rival): &(&NodeId, &Rival)| {
            expected_at(local, **id).is_some() && rival.heard_at.saturating_add(PATIENCE) > local.now
        };
        let (peer, Rival { cluster, addr, elder, .. }) = self.rivals.iter().filter(is_there).min_by_key(rank)?;
        let back = "To get that data back, stop all members of the new cluster, and start them with their previous \
             directories";
        match elder {
            Some(Elder::Theirs) => {
                return Some(format!(
                    "there are two clusters: node {id} and others were started without their data, and \
                 bootstrapped cluster {ours}; node {peer} at {addr} still has the data of cluster {cluster}. \
                 {back}. If those are permanently lost, stop all nodes and run raftify_cli recover on the \
                 directory of node {peer}"
                ));
            }
            Some(Elder::Ours) => {
                return Some(format!(
                    "there are two clusters: node {peer} at {addr} was started without its data, and belongs to \
                 the new cluster {cluster}; node {id} still has the data of cluster {ours}. {back}. If those \
                 are permanently lost, this cluster has lost its majority: stop all nodes and run raftify_cli \
                 recover on the directory of node {id}"
                ));
            }
            None => {}
        }
        Some(format!(
            "there are two clusters: node {peer} at {addr} belongs to {cluster}, and node {id} to {ours}. \
             Clients that know both may write to either. If they should be one cluster, keep the one that has \
             your data: stop the nodes of the other, move their directories away, and restart them. If node \
             {peer} is permanently gone, remove it from this cluster"
        ))
    }

    pub(crate) fn forget_rivals(&mut self) {
        self.rivals.clear();
    }
}
