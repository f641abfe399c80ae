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

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft::eraftpb::{Message, MessageType};

use crate::clock::Micros;
use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::wire::Hello;
use crate::{founding_digest, Core, FOUNDING_INDEX};

/// How long after its last handshake a node is still reported as present. Running nodes dial each other once
/// a second.
const PATIENCE: Micros = 30_000_000;

/// Another cluster, seen at a peer's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rival {
    cluster: Uid,
    addr: String,
    /// Whether the node at that address has only discovered the cluster, and is not a member of it.
    hearsay: bool,
    /// Whether the cluster is known to have the same `cluster_id`.
    kin: bool,
    elder: Option<Elder>,
    since: Micros,
    heard_at: Micros,
}

/// Which cluster existed first. The members of the other one were restarted without their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Elder {
    Ours,
    Theirs,
}

impl Core {
    /// The address at which this node expects another one: from the log, or else from the `peers`
    /// of this start.
    fn expected_at(&self, id: NodeId) -> Option<&String> {
        let given = self.given.get(&id).filter(|_| !self.cluster.is_removed(id));
        self.cluster.member(id).map(|member| &member.addr).or(given).filter(|_| id != self.id)
    }

    /// The peer whose address the sender claims to have. The sender's id is not enough: every cluster has a
    /// node 1.
    pub(crate) fn place_of(&self, hello: &Hello) -> Option<NodeId> {
        let ids = self.cluster.members().iter().map(|member| member.id).chain(self.given.keys().copied());
        ids.into_iter().find(|id| self.expected_at(*id) == Some(&hello.addr))
    }

    /// Handles a `Hello` from a peer's address, and records whether the sender belongs to another cluster.
    pub(crate) fn meet(&mut self, place: NodeId, hello: &Hello) {
        let Some(addr) = self.expected_at(place).cloned() else { return };
        let (ours, theirs) = (self.identity.incarnation, Uid::from_bytes(&hello.incarnation));
        if ours.is_none() && self.identity.digest == 0 {
            // This node is waiting to join anyway, and any cluster may add it.
            return;
        }
        if hello.node_id == place {
            self.peers.spoken.insert(place);
        }
        // A late initial member is recorded by the cluster that it was started to bootstrap. A cluster that
        // does not know its own bootstrap digest records it too.
        let lost = theirs.is_some_and(|theirs| self.cluster.was_recovered_from(theirs));
        let own = lost || theirs == ours || (ours.is_none() && [0, self.identity.digest].contains(&hello.digest));
        let found = Uid::from_bytes(&hello.found).filter(|_| ours.is_none() && theirs.is_none());
        // A node with a different `cluster_id` is intentionally in another cluster. Its rejection quotes both
        // ids.
        let rival = theirs.filter(|_| !own).or(found).filter(|_| !self.is_named_otherwise(hello));
        let before = self.stance();
        let (kin, elder) = (self.is_kin(hello), self.elder(place, hello));
        match rival {
            Some(cluster) => {
                let rivals = &mut self.peers.rivals;
                let news = !rivals.values().any(|rival| rival.cluster == cluster && !rival.hearsay);
                let since = rivals.get(&place).map_or(self.now, |rival| rival.since);
                let hearsay = theirs.is_none();
                rivals.insert(place, Rival { cluster, addr, hearsay, kin, elder, since, heard_at: self.now });
                if news && !hearsay {
                    self.tell_of_rivals(place);
                }
            }
            None => {
                self.peers.rivals.remove(&place);
            }
        }
        if before != self.stance() {
            // This node may have been asking for votes.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
            // Whether this node counts as an initial member may have changed, so peers need its new `Hello`.
            self.out.hello_changed = true;
            self.disconnect_all();
        }
    }

    fn tell_of_rivals(&mut self, place: NodeId) {
        if let Some(trouble) = self.rivals() {
            self.refuse_peer(place, trouble);
        }
    }

    /// Reports a cluster that this node knows of only second-hand, once it has had time to confirm it
    /// directly. Called on every tick.
    pub(crate) fn tell_hearsay(&mut self) {
        if !self.is_barred() || self.found_itself().is_some() {
            return;
        }
        let patience = self.grace();
        let known = self.peers.rivals.iter().find(|(_, rival)| rival.since.saturating_add(patience) < self.now);
        if let Some(place) = known.map(|(place, _)| *place) {
            self.tell_of_rivals(place);
        }
    }

    /// Whether this node is barred from bootstrapping: it is a fresh initial member that knows of an existing
    /// cluster among its `peers`.
    pub(crate) fn is_barred(&self) -> bool {
        let founder = self.identity.incarnation.is_none() && self.identity.digest != 0;
        founder && !self.peers.rivals.is_empty() && self.is_fresh()
    }

    /// Whether this barred node may join the cluster that it discovered. If that cluster has a different
    /// `cluster_id`, this node keeps its bootstrap digest and is rejected because of the id.
    pub(crate) fn is_barred_by_kin(&self) -> bool {
        self.is_barred() && self.peers.rivals.values().any(|rival| rival.kin)
    }

    /// The parts of this node's `Hello` that depend on other clusters.
    fn stance(&self) -> (bool, bool, Option<Uid>) {
        (self.is_barred(), self.is_barred_by_kin(), self.found_itself())
    }

    /// Whether the sender's cluster has this initial member's `cluster_id`. Earlier releases do not send it.
    /// In that case the cluster was most likely bootstrapped by one of the `peers` alone, which the bootstrap
    /// digest reveals.
    fn is_kin(&self, hello: &Hello) -> bool {
        let ours = &self.identity.cluster_id;
        let hearsay = hello.incarnation.is_empty();
        let alone = |(id, addr): (&NodeId, &String)| {
            let founder = BTreeMap::from([(*id, addr.clone())]);
            founding_digest(ours, &ClusterState::founding(&founder)) == hello.digest
        };
        match hello.cluster_id.as_str() {
            _ if hearsay => hello.digest == 0,
            "" => self.initial.iter().any(alone),
            theirs => theirs == ours,
        }
    }

    /// Finds out which cluster was there first: the one whose log records the other node with a
    /// directory that the other node no longer has.
    fn elder(&self, place: NodeId, hello: &Hello) -> Option<Elder> {
        if hello.node_id != place || self.digest() == 0 || hello.digest != self.digest() {
            return None;
        }
        let lost = |recorded: Option<Uid>, directory: Option<Uid>| recorded.is_some() && recorded != directory;
        let we = lost(Uid::from_bytes(&hello.recorded), Some(self.identity.directory));
        let they = lost(self.cluster.recorded_directory(place), Uid::from_bytes(&hello.directory));
        match (we, they) {
            (true, false) => Some(Elder::Theirs),
            (false, true) => Some(Elder::Ours),
            _ => None,
        }
    }

    /// Whether this node has reported that the peer belongs to another cluster, and what to do
    /// about it.
    pub(crate) fn is_known_rival(&self, peer: NodeId) -> bool {
        self.identity.incarnation.is_some() && self.peers.rivals.get(&peer).is_some_and(|rival| !rival.hearsay)
    }

    /// The cluster that bars this node, if the node discovered it directly. Second-hand reports are not
    /// passed on, or they would circulate forever.
    pub(crate) fn found_itself(&self) -> Option<Uid> {
        let rival = self.peers.rivals.values().find(|rival| !rival.hearsay);
        rival.filter(|_| self.is_barred()).map(|rival| rival.cluster)
    }

    /// A message that reports the other cluster and says what to do about it.
    pub(crate) fn rivals(&self) -> Option<String> {
        let (id, own_addr) = (self.id, &self.addr);
        if self.is_barred() {
            let rivals = || self.peers.rivals.iter();
            let (peer, Rival { addr, hearsay, .. }) = rivals().find(|(_, r)| !r.hearsay).or(rivals().next())?;
            return Some(if *hearsay {
                format!(
                    "a cluster already exists: node {peer} at {addr} found it at the address of a peer. Node \
                     {id} is waiting to be added to it; raftify_cli status {addr} shows the command"
                )
            } else {
                format!(
                    "a cluster already exists, and node {peer} at {addr} belongs to it. Node {id} is waiting \
                     to be added to it: raftify_cli member add {addr} {id} {own_addr}"
                )
            });
        }
        let ours = self.identity.incarnation?;
        let is_there = |(id, rival): &(&NodeId, &Rival)| {
            self.expected_at(**id).is_some() && rival.heard_at.saturating_add(PATIENCE) > self.now
        };
        let (peer, Rival { cluster, addr, elder, .. }) = self.peers.rivals.iter().find(is_there)?;
        let back = "To get that data back, stop all members of the new cluster, and start them with their previous \
             directories";
        match elder {
            Some(Elder::Theirs) => {
                return Some(format!(
                    "there are two clusters: node {id} and others were started without their data, and \
                 bootstrapped cluster {ours}; node {peer} at {addr} still has the data of cluster {cluster}. \
                 {back}. If those are permanently lost, stop all nodes and run raftify_cli recover on the \
                 directory of node {peer}"
                ))
            }
            Some(Elder::Ours) => {
                return Some(format!(
                    "there are two clusters: node {peer} at {addr} was started without its data, and belongs to \
                 the new cluster {cluster}; node {id} still has the data of cluster {ours}. {back}. If those \
                 are permanently lost, this cluster has lost its majority: stop all nodes and run raftify_cli \
                 recover on the directory of node {id}"
                ))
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

    /// Abandons this node's own bootstrap, because a cluster with different initial members has recorded it.
    /// This node has never voted, and the initial membership in its log is discarded.
    pub(crate) fn give_up_founding(&mut self) {
        self.identity.digest = 0;
        self.initial.clear();
        self.peers.rivals.clear();
        self.cluster = Arc::new(ClusterState::default());
        self.versions = VecDeque::from([(self.core_applied, Arc::clone(&self.cluster))]);
        self.writes.cluster_changed();
        self.update_dialled_peers();
    }

    /// Whether the log starts with the wrong membership, because this node abandoned its bootstrap. It then
    /// needs a snapshot to learn the cluster's members.
    pub(crate) fn begins_elsewhere(&self) -> bool {
        self.cluster.members().is_empty() && self.raw.raft.raft_log.last_index() == FOUNDING_INDEX
    }

    /// Answers an append as if the log were empty, so that the leader sends a snapshot instead.
    pub(crate) fn ask_for_snapshot(&mut self, append: &Message) {
        let Message { from, to, term, index, .. } = *append;
        // A heartbeat makes raft follow the leader and reset its election timer.
        let kind = MessageType::MsgHeartbeat as i32;
        let _ = self.raw.step(Message { msg_type: kind, from, to, term, ..Message::default() });
        // The answer carries a term, so it waits until that term is on disk (S1,
        // persist-before-send). The leader asks again.
        if self.raw.raft.term == term && self.writes.durable_term() == term {
            let kind = MessageType::MsgAppendResponse as i32;
            self.send_now(Message {
                msg_type: kind,
                from: to,
                to: from,
                term,
                index,
                reject: true,
                ..Message::default()
            });
        }
    }
}
