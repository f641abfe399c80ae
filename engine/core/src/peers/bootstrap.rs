//! Cluster bootstrap (S11, cluster bootstrap): which nodes a fresh initial member must have seen first, and the
//! entry that gives the cluster its incarnation. The code calls this *founding*, and an initial member a
//! *founder*.

use std::collections::BTreeMap;

use prost::Message as _;
use raft::eraftpb::HardState;

use super::table::PeerTable;
use crate::clock::micros;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::own_entries::OwnEntries;
use crate::rng::Rng;
use crate::types::cluster::{ClusterState, Member, NodeId, Uid};
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, Founding};
use crate::types::entry_kind::EntryKind;
use crate::types::log_state::{FOUNDING_INDEX, FOUNDING_TERM};
use crate::types::machine_version::{MachineVersion, knows, numbers};
use crate::types::wire::Hello;

/// The directories listed in a bootstrap entry.
pub(crate) fn founding_of(entry: &Entry) -> Option<BTreeMap<NodeId, Uid>> {
    if Context::of(entry)?.kind != EntryKind::Founding {
        return None;
    }
    let founding = Founding::decode(entry.data.as_ref()).ok()?;
    Some(founding.heard.iter().filter_map(|m| Some((m.id, Uid::from_bytes(&m.directory)?))).collect())
}

/// The digest of everything that initial members must agree on to bootstrap a cluster: FNV-1a over the
/// cluster id, the members, and which of them are learners.
pub fn founding_digest(cluster_id: &str, founding: &ClusterState) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325u64;
    let mut add = |bytes: &[u8]| {
        for byte in bytes.iter().chain(&[0xff]) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    };
    add(cluster_id.as_bytes());
    for member in founding.members() {
        add(&member.id.to_le_bytes());
        add(member.addr.as_bytes());
    }
    // Releases without initial learners computed the digest without this part.
    if !founding.learners.is_empty() {
        add(b"learners");
        founding.learners.iter().for_each(|id| add(&id.to_le_bytes()));
    }
    // A digest of 0 is reserved for nodes that are not initial members.
    hash.max(1)
}

/// Whether an initial member has not participated in any election or replication yet.
pub fn founder_is_fresh(hard_state: &HardState, last_index: u64) -> bool {
    hard_state.term <= FOUNDING_TERM && hard_state.vote == 0 && last_index <= FOUNDING_INDEX
}

/// Whether nothing was ever written here: no term, no vote, no entry.
pub(crate) fn is_fresh(local: &Local, consensus: &Consensus) -> bool {
    let hard_state = consensus.hard_state();
    if local.initial.is_empty() {
        return hard_state.term == 0 && consensus.last_index() == 0;
    }
    founder_is_fresh(&hard_state, consensus.last_index())
}

/// Returns the peer's cluster if this node bootstrapped it earlier from a different directory. A sole
/// initial member can bootstrap again without any other node, so all it can do is stop when it learns of
/// the earlier cluster (seed 6027491). Once other nodes have joined the new cluster, it is evidently in
/// use, and the node keeps running.
pub(crate) fn founded_before(local: &Local, hello: &Hello) -> Option<Uid> {
    let theirs = Uid::from_bytes(&hello.incarnation).filter(|theirs| Some(*theirs) != local.identity.incarnation)?;
    let recorded = Uid::from_bytes(&hello.recorded)?;
    // Members without a recorded directory do not count: an initial learner is a member even if it has
    // never connected.
    let alone = local.cluster.members().iter().all(|member| member.id == local.id || member.directory.is_empty());
    let born_alike = local.identity.digest != 0 && local.identity.digest == hello.digest;
    (alone && born_alike && hello.to == local.id && recorded != local.identity.directory).then_some(theirs)
}

/// The initial version of a new cluster: the newest one that this node and the other initial members
/// support. `None` if there is none, in which case the cluster cannot be bootstrapped.
pub(crate) fn founding_version<'a>(
    local: &Local,
    peers: &PeerTable,
    others: impl Iterator<Item = &'a NodeId> + Clone,
) -> Option<MachineVersion> {
    let told = |id: &NodeId| peers.info(*id).map_or(&[][..], |info| &info.versions);
    let common = |version: &&MachineVersion| others.clone().all(|id| *id == local.id || knows(told(id), version));
    let own = match local.config.versions.as_slice() {
        [] => &[MachineVersion::FIRST],
        known => known,
    };
    own.iter().rev().find(common).copied()
}

/// Explains why the bootstrap is stuck, if the initial members are connected but have no state machine
/// version in common.
pub(crate) fn founders_without_version(local: &Local, peers: &PeerTable) -> Option<String> {
    let unfounded = !local.initial.is_empty() && local.cluster.incarnation.is_empty();
    let heard = || peers.founders_heard(local).map(|(id, _)| id);
    if !unfounded || founding_version(local, peers, heard()).is_some() {
        return None;
    }
    let known = |id: &NodeId| peers.info(*id).map_or(&local.config.versions, |info| &info.versions);
    let named: Vec<String> = heard().map(|id| format!("node {id} supports version {}", numbers(known(id)))).collect();
    Some(format!(
        "cannot bootstrap the cluster: the initial members have no version of the state machine in common \
         (this node supports version {}, {}); run the same application on all of them",
        numbers(&local.config.versions),
        named.join(", ")
    ))
}

impl PeerTable {
    /// The initial members that have not told this node that they belong to no cluster. They may hold any data.
    fn silent_founders<'a>(&'a self, local: &'a Local) -> impl Iterator<Item = (&'a NodeId, &'a String)> {
        local.initial.iter().filter(|(id, _)| **id != local.id && !self.known_empty.contains(id))
    }

    /// Whether an initial member belongs to a cluster, which will record this node or reject it.
    fn knows_founded_cluster(&self, local: &Local) -> bool {
        let mut others = local.initial.keys().filter(|id| **id != local.id).filter_map(|id| self.infos.get(id));
        others.any(|info| info.incarnation.is_some())
    }

    /// The initial voters whose answer this node needs before it bootstraps a cluster.
    pub(crate) fn missing_founders<'a>(
        &'a self,
        local: &'a Local,
        consensus: &Consensus,
    ) -> impl Iterator<Item = (NodeId, &'a String)> + use<'a> {
        let is_waiting = local.identity.incarnation.is_none()
            && local.removed.is_none()
            && !self.founding_open
            && is_fresh(local, consensus)
            && !self.is_barred(local, consensus)
            && !self.knows_founded_cluster(local);
        let silent = is_waiting.then(|| self.silent_founders(local)).into_iter().flatten();
        silent.map(|(id, addr)| (*id, addr)).filter(|(id, _)| local.cluster.is_voter(*id))
    }

    /// Names the missing initial voters, and says how to start without them. `failures` has the connection errors.
    pub(crate) fn bootstrap_notice(
        &self,
        local: &Local,
        consensus: &Consensus,
        failures: &BTreeMap<NodeId, String>,
    ) -> Option<String> {
        let describe = |(id, addr): (NodeId, &String)| format!("node {id} at {addr}");
        let missing: Vec<String> = self.missing_founders(local, consensus).map(describe).collect();
        if missing.is_empty() {
            return None;
        }
        let mut notice = format!(
            "node {} is waiting for {}, because a new cluster starts only when all its initial voters have answered. \
             Start the missing nodes, or check their addresses. If they hold no data, you can instead remove them from \
             peers on the other nodes, and restart those",
            local.id,
            missing.join(" and ")
        );
        for id in local.initial.keys() {
            if let Some(reason) = self.refusal(*id) {
                notice.push_str(&format!("; the handshake with node {id} failed: {reason}"));
            } else if let Some(failure) = failures.get(id) {
                notice.push_str(&format!("; cannot connect to node {id} ({failure})"));
            }
        }
        Some(notice)
    }

    /// Allows a fresh initial member to participate. Every initial voter must have answered that it belongs to no
    /// cluster, and a majority of them, including this node, must agree on the new one. The initial learners get
    /// some time to answer too.
    ///
    /// An initial member that was removed before it ever participated does not count: a node that sees it may
    /// have lost a directory from the cluster that removed it (found by seed 7004465).
    pub(crate) fn allow_bootstrap(&mut self, local: &Local, consensus: &Consensus) {
        let founded = local.initial.is_empty() || local.identity.incarnation.is_some();
        if founded || self.founding_open || self.is_barred(local, consensus) {
            return;
        }
        if self.knows_founded_cluster(local) {
            return;
        }
        // No entry has been applied yet, so these are the initial voters.
        let voters = &local.cluster.voters;
        let founders = |id: &&NodeId| **id == local.id || self.infos.get(id).is_some_and(|info| info.founder);
        let fresh = voters.iter().filter(founders).count();
        if fresh <= voters.len() / 2 && !known_bugs::on(Bug::FreshDirectoriesVote) {
            self.majority_since = None;
            return;
        }
        let since = *self.majority_since.get_or_insert(local.now);
        if local.config.awaits_all_voters && self.missing_founders(local, consensus).next().is_some() {
            return;
        }
        let patience = micros(local.config.founding_wait);
        if self.silent_founders(local).next().is_none() || local.now >= since.saturating_add(patience) {
            self.founding_open = true;
        }
    }

    /// The other initial members that have sent a handshake and belong to no cluster yet, with their
    /// directories.
    pub(crate) fn founders_heard<'a>(&'a self, local: &'a Local) -> impl Iterator<Item = (&'a NodeId, Uid)> + Clone {
        self.infos.iter().filter_map(|(id, info)| {
            let fresh = info.incarnation.is_none() && info.founder && local.initial.contains_key(id);
            Some((id, info.directory.filter(|_| fresh)?))
        })
    }

    /// Appends the bootstrap entry, if this node leads and there is none yet. The entry fixes the cluster's
    /// incarnation and the directories seen so far (S11, cluster bootstrap). It is not appended while the initial
    /// members have no state machine version in common (S22, versions).
    pub(crate) fn bootstrap(&mut self, local: &Local, consensus: &Consensus, rng: &mut Rng, entries: &mut OwnEntries) {
        if !consensus.is_leader() || !local.cluster.incarnation.is_empty() || self.founding_directories.is_some() {
            return;
        }
        let mut heard: BTreeMap<NodeId, Uid> =
            self.founders_heard(local).map(|(id, directory)| (*id, directory)).collect();
        let Some(version) = founding_version(local, self, heard.keys()) else { return };
        heard.insert(local.id, local.identity.directory);
        let incarnation = Uid((u128::from(rng.next()) << 64) | u128::from(rng.next()));
        let founding = Founding {
            incarnation: incarnation.to_bytes(),
            heard: heard
                .iter()
                .map(|(id, directory)| Member { id: *id, directory: directory.to_bytes(), ..Default::default() })
                .collect(),
            verify_results: local.config.verify_results,
            digest: local.identity.digest,
            cluster_id: local.cluster_id().to_owned(),
            version: (version.number > 1).then_some(version),
        };
        let index = entries.next_index();
        if entries.push(EntryKind::Founding, founding.encode_to_vec()) {
            self.note_founding(index, heard);
        }
    }

    /// Whether a bootstrap entry that is in the log but not yet applied lists this directory for the peer.
    pub(crate) fn is_named_by_founding(&self, local: &Local, peer: NodeId, directory: Option<Uid>) -> bool {
        let heard = self.founding_directories.as_ref().filter(|_| local.cluster.incarnation.is_empty());
        directory.is_some() && heard.and_then(|heard| heard.get(&peer).copied()) == directory
    }
}
