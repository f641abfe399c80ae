//! Handshakes (S11, cluster bootstrap): what nodes exchange before any other message is accepted, and which peers
//! this node listens to.
//!
//! ```text
//!  initial member: fresh ──(all voters have answered, none has an incarnation)──► takes part ──(first entry)──► incarnation
//!  latecomer:      fresh ──(its directory recorded by an entry)──► adopts the incarnation ──► takes part
//!  joiner:         waiting ──(ticket, or recorded by hand)──► adopts the incarnation ──► member by an entry
//!  barred:         fresh, but there is a cluster of other founders where its `peers` are ──► waits to be joined (`rivals`)
//!  wiped:          fresh, but its id is recorded with another directory ──► WrongDirectory
//!  lone founder:   bootstraps immediately; if wiped, it bootstraps another cluster, until a member of the first sends it a Hello ──► WrongDirectory
//! ```

use super::bootstrap::{founded_before, is_fresh};
use super::table::PeerTable;
use crate::compatibility::check_peer_format;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::types::cluster::{NodeId, Uid};
use crate::types::config::{Config, language_name};
use crate::types::log_state::FOUNDING_INDEX;
use crate::types::wire::{Hello, PROTOCOL_VERSION, Verdict};

/// The maximum number of characters of a peer's `cluster_id` to quote in an error.
const MAX_NAME: usize = 100;

/// Advice for a member that cannot continue with its data. It does not mention tickets, which `serve` and `run`
/// cannot take.
pub(crate) const REJOIN: &str = "let it join again under a new id: start it with that id and an empty directory, then run raftify_cli member \
     replace ADDR OLD-ID NEW-ID NEW-ADDR. That needs a leader: if a majority has lost its data, keep all \
     directories and see raftify_cli recover --help";

/// Returns the advice for a node whose directory differs from the recorded one.
pub(crate) fn wiped() -> String {
    format!("its data was wiped or moved. If it was moved, set log_dir to the new location. Otherwise {REJOIN}")
}

/// The message for a removed node, whether it learns of the removal from its log or from a member.
pub(crate) fn was_removed(id: NodeId) -> String {
    format!("node {id} was removed from its cluster; join again under a new id, with an empty directory")
}

/// The result of checking a peer's `Hello`.
pub(crate) enum Finding {
    Accepted,
    NotAccepted(Verdict, String),
    /// This node's directory is not the one that bootstrapped the peer's cluster.
    WrongDirectory(String),
    /// The peer is a member whose directory the log does not record yet.
    Unrecorded,
    /// The peer's cluster has recorded this node's directory.
    Recorded {
        incarnation: Uid,
        abandons_bootstrap: bool,
    },
    /// The peer's committed entries conflict with this node's.
    Parted,
    /// This node's directory is an older copy. The text says what it has lost.
    OlderCopy(String),
}

/// The rejection message for two nodes with different `cluster_id`s.
fn other_name(local: &Local, hello: &Hello) -> String {
    let theirs: String = hello.cluster_id.chars().take(MAX_NAME).collect();
    let mut named = [(local.id, local.cluster_id()), (hello.node_id, &theirs)];
    // Both nodes build this message, and each may receive the other's. Sorting makes the two identical,
    // so that each node reports it only once.
    named.sort_unstable();
    let [(one, its), (other, others)] = named;
    format!(
        "node {one} has the cluster_id {its:?} and node {other} has {others:?}, but one lists the other \
         as a peer; use the same cluster_id on both, or separate their peers"
    )
}

/// The rejection message for two nodes with different initial members. Each node reports both its own
/// message and the other's, so the lists can be compared.
fn other_founding(local: &Local) -> String {
    let members: Vec<String> = local.initial.iter().map(|(id, addr)| format!("{id} at {addr}")).collect();
    format!(
        "the initial members, their roles or the cluster_id differ: every initial member needs exactly \
         the same peers and the same cluster_id. Node {} was given {}",
        local.id,
        members.join(", ")
    )
}

/// Returns the reason why the peer's state machine cannot apply this cluster's commands, if there is one.
pub(crate) fn check_store(local: &Local, hello: &Hello) -> Option<String> {
    let format = || check_peer_format(local, hello.node_id, hello.format).err().map(|error| error.message);
    check_store_kind(&local.config, hello).or_else(format)
}

/// Whether to ignore the responding node, because it is at a member's old address from this start's
/// `peers` and the log has a different one. Only the member itself is trusted at that address: peer lists
/// go stale, and addresses get reassigned.
pub(crate) fn is_somebody_elsewhere(local: &Local, peer: NodeId, hello: &Hello) -> bool {
    let recorded = local.cluster.member(peer).filter(|_| local.identity.incarnation.is_some());
    let there = recorded.is_some_and(|m| m.addr != hello.addr) && local.given.get(&peer) == Some(&hello.addr);
    there && (hello.node_id != peer || !local.is_of_our_cluster(hello))
}

impl PeerTable {
    /// Whether this node may campaign and vote.
    pub(crate) fn may_take_part(&self, local: &Local, consensus: &Consensus) -> bool {
        if self.has_unconfirmed_move {
            return false;
        }
        if local.identity.incarnation.is_some() {
            // A waiting node becomes a member by an entry or a snapshot, never by an election.
            return !local.cluster.voters.is_empty() || consensus.last_index() > FOUNDING_INDEX;
        }
        local.identity.digest != 0
            && (!is_fresh(local, consensus) || (self.founding_open && !self.is_barred(local, consensus)))
    }

    pub(crate) fn identify(&self, local: &Local, consensus: &Consensus, hello: &Hello) -> Finding {
        let peer = hello.node_id;
        let theirs = Uid::from_bytes(&hello.incarnation);
        let directory = Uid::from_bytes(&hello.directory);
        let mismatch = |text| Finding::NotAccepted(Verdict::ClusterMismatch, text);
        let later = |text| Finding::NotAccepted(Verdict::Later, text);
        let wrong_node = |text| Finding::NotAccepted(Verdict::WrongNode, text);
        if hello.version < PROTOCOL_VERSION {
            let text = format!(
                "protocol version {} is older than {PROTOCOL_VERSION}, the oldest that this node supports",
                hello.version
            );
            return Finding::NotAccepted(Verdict::Version, text);
        }
        if hello.to != local.id {
            return wrong_node(format!("this is node {}, not node {}", local.id, hello.to));
        }
        if peer == 0 || peer == local.id {
            return wrong_node(format!("node {peer} has the same id as this node; every node needs a unique id"));
        }
        if theirs.is_some_and(|theirs| local.cluster.was_recovered_from(theirs)) {
            let text = format!(
                "this cluster lost a majority, and was recovered without this directory of node {peer}. Data \
                 that exists only in that directory is not part of the cluster: keep a copy of it, move it \
                 away, and start the node with the directory that recover created for it. If there is none, add \
                 the node under a new id"
            );
            return Finding::NotAccepted(Verdict::Removed, text);
        }
        let same_cluster =
            local.identity.incarnation.is_none() || theirs.is_none() || local.identity.incarnation == theirs;
        if same_cluster && local.cluster.is_removed(peer) {
            return Finding::NotAccepted(Verdict::Removed, was_removed(peer));
        }
        if let Some(cluster) = founded_before(local, hello) {
            let id = local.id;
            let text = if local.initial.len() > 1 {
                format!(
                    "node {peer} belongs to cluster {cluster}, which records node {id} with a different \
                     directory: {}",
                    wiped()
                )
            } else {
                format!(
                    "node {peer} belongs to cluster {cluster}, which this node ({id}) bootstrapped from a \
                     different directory. That directory was wiped or moved, so this node started a new \
                     cluster. Set log_dir to its new location; or remove node {id} from the old cluster and \
                     add it under a new id, with an empty directory; or, to keep the new cluster, stop the old \
                     one's members or give the new one another cluster_id"
                )
            };
            return Finding::WrongDirectory(text);
        }
        match (local.identity.incarnation, theirs) {
            (Some(ours), Some(theirs)) if ours != theirs => {
                mismatch(format!("this node belongs to cluster {ours}, node {peer} to cluster {theirs}"))
            }
            (Some(_), theirs) => match (local.cluster.member(peer), local.cluster.recorded_directory(peer)) {
                (Some(_), Some(recorded)) if Some(recorded) != directory => Finding::NotAccepted(
                    Verdict::WrongDirectory,
                    format!("node {peer} is recorded with a different directory: {}", wiped()),
                ),
                (Some(_), Some(_)) if theirs.is_some() => Finding::Accepted,
                (Some(_), Some(_)) => later("recorded; adopt the cluster's id first".into()),
                // The bootstrap entry is in our log but not applied yet. Accept the nodes that it lists now:
                // no directory can be recorded until they have elected a leader and committed the entry. (The
                // peer may have lost that entry in a crash.)
                (Some(_), None) if self.is_named_by_founding(local, peer, directory) => Finding::Accepted,
                // Never record a node that was started to bootstrap another cluster, or it would count as one
                // of our members (S11, cluster bootstrap).
                (Some(_), None) if theirs.is_none() && local.is_named_otherwise(hello) => {
                    mismatch(other_name(local, hello))
                }
                (Some(_), None)
                    if theirs.is_none()
                        && hello.digest != 0
                        && local.digest() != 0
                        && hello.digest != local.digest() =>
                {
                    if hello.fresh && !hello.cluster_id.is_empty() {
                        // This node's `Hello` makes it give up its own bootstrap, and it then connects again.
                        return later(format!("node {peer} has yet to learn that its cluster already exists"));
                    }
                    mismatch(format!(
                        "node {peer} was started as an initial member with different peers or a different \
                             cluster_id; empty its directory, and start it with the same cluster_id and with the \
                             cluster's current members in its peers"
                    ))
                }
                // The peer was recorded by an entry that this node has not received yet.
                (Some(_), None) if theirs.is_some() && !consensus.is_leader() => Finding::Accepted,
                (Some(_), None) => Finding::Unrecorded,
                // This node may not have received the entry that adds the peer yet.
                (None, _) if theirs.is_some() => Finding::Accepted,
                (None, _) => later(format!("node {peer} is not a member")),
            },
            (None, Some(_)) if local.is_named_otherwise(hello) => mismatch(other_name(local, hello)),
            (None, Some(theirs)) => {
                let other_founding = local.identity.digest != 0 && hello.digest != local.identity.digest;
                if Uid::from_bytes(&hello.recorded) == Some(local.identity.directory) {
                    let abandons_bootstrap = other_founding && is_fresh(local, consensus);
                    if other_founding && !abandons_bootstrap && hello.digest != 0 {
                        let id = local.id;
                        let text = format!(
                            "node {id} has voted to bootstrap another cluster since it was recorded; remove \
                             node {id}, and let it join again under a new id, with an empty directory"
                        );
                        return mismatch(text);
                    }
                    Finding::Recorded { incarnation: theirs, abandons_bootstrap }
                } else if other_founding && hello.digest != 0 && !self.is_barred(local, consensus) {
                    mismatch("the initial members, their roles or the cluster_id differ".into())
                } else if local.identity.digest != 0 && !is_fresh(local, consensus) {
                    Finding::Accepted
                } else {
                    later(format!("node {} is not a member of that cluster yet", local.id))
                }
            }
            (None, None) if local.identity.digest == 0 => later(format!("node {} is waiting to be added", local.id)),
            (None, None) if hello.digest == 0 => later(format!("node {peer} is waiting to be added")),
            (None, None) if hello.digest != local.identity.digest => mismatch(other_founding(local)),
            (None, None) => Finding::Accepted,
        }
    }

    /// Whether this node handles that peer's messages, and sends it its own.
    pub(crate) fn listens_to(&self, local: &Local, consensus: &Consensus, peer: NodeId) -> bool {
        if peer == local.id || local.cluster.is_removed(peer) || self.parted.contains(&peer) {
            return false;
        }
        let info = self.infos.get(&peer);
        // Its streams are being closed, but may still deliver entries until then (S24, library format).
        if info.is_some_and(|info| check_peer_format(local, peer, info.formats.supported).is_err()) {
            return false;
        }
        let seen = info.and_then(|s| s.directory);
        if !local.cluster.incarnation.is_empty() {
            return match local.cluster.member(peer) {
                // A leader accepts only members whose directory is recorded in its log. A follower may not
                // have received the entry that records its leader yet.
                Some(member) if member.directory.is_empty() => {
                    !consensus.is_leader() && self.shares_incarnation(local, peer)
                }
                Some(member) => seen.is_none() || Uid::from_bytes(&member.directory) == seen,
                None => true,
            };
        }
        match &self.founding_directories {
            Some(heard) => {
                let named = heard.get(&peer).is_some_and(|directory| seen.is_none_or(|s| s == *directory));
                // This node's bootstrap entry may have lost to another one. Listen to the nodes that have the
                // winning entry, so that they can overwrite it.
                named
                    || (!consensus.is_leader()
                        && self.shares_incarnation(local, peer)
                        && !known_bugs::on(Bug::GreetsFoundersOnce))
            }
            None => true,
        }
    }
}

// The check that two nodes run the same kind of state machine, such as a database and not a counter.

/// Rejects a peer that announces another `store_kind`. A node that announces none is compatible with any.
fn check_store_kind(config: &Config, hello: &Hello) -> Option<String> {
    let (ours, theirs) = (config.store_kind.as_str(), hello.store_kind.as_str());
    if ours == theirs || ours.is_empty() || theirs.is_empty() {
        return None;
    }
    // Sorting gives both nodes the same message, so that each reports it only once.
    let mut named = [(hello.to, language_name(ours)), (hello.node_id, language_name(theirs))];
    named.sort_unstable();
    let [(one, its), (other, others)] = named;
    Some(format!(
        "node {one} runs {its}, but node {other} runs {others}; give every member the same `store` argument, or \
         with raftify_cli serve, use --sql on every node or on none"
    ))
}
