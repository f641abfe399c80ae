//! Handshakes (S11, cluster bootstrap): what nodes exchange before any other message is accepted, and which peers
//! this node listens to.
//!
//! ```text
//!  initial member: fresh ──(majority of the map seen fresh, none has an incarnation)──► takes part ──(first entry)──► incarnation
//!  latecomer:      fresh ──(its directory recorded by an entry)──► adopts the incarnation ──► takes part
//!  joiner:         waiting ──(ticket, or recorded by hand)──► adopts the incarnation ──► member by an entry
//!  barred:         fresh, but there is a cluster of other founders where its `peers` are ──► waits to be joined (`rivals`)
//!  wiped:          fresh, but its id is recorded with another directory ──► WrongDirectory
//!  lone founder:   bootstraps immediately; if wiped, it bootstraps another cluster, until a member of the first sends it a Hello ──► WrongDirectory
//! ```

use super::store_kind;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::library_format::{check_format, check_peer_format, AnnouncedFormats};
use crate::local::Local;
use crate::membership::plan::wiped;
use crate::peers::bootstrap::{founded_before, is_fresh};
use crate::peers::rivals::place_of;
use crate::peers::table::PeerTable;
use crate::repair::request::check_repairs;
use crate::types::cluster::{NodeId, Uid};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::Ticket;
use crate::types::wire::{Hello, Verdict, Welcome, PROTOCOL_VERSION};
use crate::{Core, FOUNDING_INDEX};

/// The maximum number of characters of a peer's `cluster_id` to quote in an error.
const MAX_NAME: usize = 100;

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

/// Checks that the peer's state machine can apply this cluster's commands.
fn check_store(local: &Local, hello: &Hello) -> (Verdict, String) {
    match store_kind::check(&local.config, hello) {
        (Verdict::Accepted, _) => check_format(local, hello),
        rejection => rejection,
    }
}

/// Whether to ignore the responding node, because it is at a member's old address from this start's
/// `peers` and the log has a different one. Only the member itself is trusted at that address: peer lists
/// go stale, and addresses get reassigned.
fn is_somebody_elsewhere(local: &Local, peer: NodeId, hello: &Hello) -> bool {
    let recorded = local.cluster.member(peer).filter(|_| local.identity.incarnation.is_some());
    let there = recorded.is_some_and(|m| m.addr != hello.addr) && local.given.get(&peer) == Some(&hello.addr);
    there && (hello.node_id != peer || !local.is_of_our_cluster(hello))
}

impl PeerTable {
    /// Whether this node may campaign and vote.
    pub(crate) fn may_take_part(&self, local: &Local, consensus: &Consensus) -> bool {
        if local.identity.incarnation.is_some() {
            // A waiting node becomes a member by an entry or a snapshot, never by an election.
            return !local.cluster.voters.is_empty() || consensus.last_index() > FOUNDING_INDEX;
        }
        local.identity.digest != 0
            && (!is_fresh(local, consensus) || (self.founding_open && !self.is_barred(local, consensus)))
    }

    fn identify(&self, local: &Local, consensus: &Consensus, hello: &Hello) -> Finding {
        let peer = hello.node_id;
        let theirs = Uid::from_bytes(&hello.incarnation);
        let directory = Uid::from_bytes(&hello.directory);
        if hello.version < PROTOCOL_VERSION {
            let text = format!(
                "protocol version {} is older than {PROTOCOL_VERSION}, the oldest that this node supports",
                hello.version
            );
            return Finding::NotAccepted(Verdict::Version, text);
        }
        if hello.to != local.id {
            return Finding::NotAccepted(
                Verdict::WrongNode,
                format!("this is node {}, not node {}", local.id, hello.to),
            );
        }
        if peer == 0 || peer == local.id {
            return Finding::NotAccepted(
                Verdict::WrongNode,
                format!("node {peer} has the same id as this node; every node needs a unique id"),
            );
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
            (Some(ours), Some(theirs)) if ours != theirs => Finding::NotAccepted(
                Verdict::ClusterMismatch,
                format!("this node belongs to cluster {ours}, node {peer} to cluster {theirs}"),
            ),
            (Some(_), theirs) => match (local.cluster.member(peer), local.cluster.recorded_directory(peer)) {
                (Some(_), Some(recorded)) if Some(recorded) != directory => Finding::NotAccepted(
                    Verdict::WrongDirectory,
                    format!("node {peer} is recorded with a different directory: {}", wiped()),
                ),
                (Some(_), Some(_)) if theirs.is_some() => Finding::Accepted,
                (Some(_), Some(_)) => {
                    Finding::NotAccepted(Verdict::Later, "recorded; adopt the cluster's id first".into())
                }
                // The bootstrap entry is in our log but not applied yet. Accept the nodes that it lists now:
                // no directory can be recorded until they have elected a leader and committed the entry. (The
                // peer may have lost that entry in a crash.)
                (Some(_), None) if self.is_named_by_founding(local, peer, directory) => Finding::Accepted,
                // Never record a node that was started to bootstrap another cluster, or it would count as one
                // of our members (S11, cluster bootstrap).
                (Some(_), None) if theirs.is_none() && local.is_named_otherwise(hello) => {
                    Finding::NotAccepted(Verdict::ClusterMismatch, other_name(local, hello))
                }
                (Some(_), None)
                    if theirs.is_none()
                        && hello.digest != 0
                        && local.digest() != 0
                        && hello.digest != local.digest() =>
                {
                    Finding::NotAccepted(
                        Verdict::ClusterMismatch,
                        format!(
                            "node {peer} was started as an initial member with different peers or a different \
                             cluster_id; empty its directory, and start it with the same cluster_id and with the \
                             cluster's current members in its peers"
                        ),
                    )
                }
                // The peer was recorded by an entry that this node has not received yet.
                (Some(_), None) if theirs.is_some() && !consensus.is_leader() => Finding::Accepted,
                (Some(_), None) => Finding::Unrecorded,
                // This node may not have received the entry that adds the peer yet.
                (None, _) if theirs.is_some() => Finding::Accepted,
                (None, _) => Finding::NotAccepted(Verdict::Later, format!("node {peer} is not a member")),
            },
            (None, Some(_)) if local.is_named_otherwise(hello) => {
                Finding::NotAccepted(Verdict::ClusterMismatch, other_name(local, hello))
            }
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
                        return Finding::NotAccepted(Verdict::ClusterMismatch, text);
                    }
                    Finding::Recorded { incarnation: theirs, abandons_bootstrap }
                } else if other_founding && hello.digest != 0 && !self.is_barred(local, consensus) {
                    Finding::NotAccepted(
                        Verdict::ClusterMismatch,
                        "the initial members, their roles or the cluster_id differ".into(),
                    )
                } else if local.identity.digest != 0 && !is_fresh(local, consensus) {
                    Finding::Accepted
                } else {
                    Finding::NotAccepted(
                        Verdict::Later,
                        format!("node {} is not a member of that cluster yet", local.id),
                    )
                }
            }
            (None, None) if local.identity.digest == 0 => {
                Finding::NotAccepted(Verdict::Later, format!("node {} is waiting to be added", local.id))
            }
            (None, None) if hello.digest == 0 => {
                Finding::NotAccepted(Verdict::Later, format!("node {peer} is waiting to be added"))
            }
            (None, None) if hello.digest != local.identity.digest => {
                Finding::NotAccepted(Verdict::ClusterMismatch, other_founding(local))
            }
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

impl Core {
    /// The `Hello` that this node sends to the given peer.
    pub fn hello(&self, to: NodeId) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            node_id: self.local.id,
            to,
            addr: self.local.addr.clone(),
            directory: self.local.identity.directory.to_bytes(),
            // A barred initial member (see `rivals`) waits to join like any other node. It sends no digest,
            // so that members on an earlier release record it too.
            digest: if self.peers.is_barred_by_kin(&self.local, &self.consensus) { 0 } else { self.local.digest() },
            incarnation: self.local.identity.incarnation.map(Uid::to_bytes).unwrap_or_default(),
            fresh: is_fresh(&self.local, &self.consensus),
            recorded: self.local.cluster.recorded_directory(to).map(Uid::to_bytes).unwrap_or_default(),
            start: self.local.start,
            kind: 0,
            removed: self.local.removed.is_some(),
            found: self.peers.found_itself(&self.local, &self.consensus).map(Uid::to_bytes).unwrap_or_default(),
            cluster_id: self.local.cluster_id().to_owned(),
            history: self.roll_calls.history(&self.local, &self.consensus).map(Box::new),
            versions: self.program.told_versions(&self.local),
            language: self.local.config.language.clone(),
            code: self.local.config.code.clone(),
            format: self.local.config.format,
            requested_format: AnnouncedFormats::of(&self.local).requested,
            switch_checked_index: self.local.config.switch_checked_index,
            switch_revision: self.announced_checks.revision,
            store_kind: self.local.config.store_kind.clone(),
            state_quota: self.local.config.state_quota,
            enforce_state_quota: self.local.config.enforce_state_quota && self.local.config.state_quota > 0,
            digest_version: self.local.config.digest_version,
            repairs: self.local.config.repairs,
            release: crate::status::RELEASE.to_owned(),
        }
    }

    fn check_hello(&mut self, hello: &Hello) -> (Verdict, String) {
        let identity = self.peers.identify(&self.local, &self.consensus, hello);
        let mut verdict = self.act_on(hello, identity);
        // A member that must retry is checked too. A roll call would otherwise record the start of an older copy,
        // and replace the record that exposes it (seed 1798353430).
        let is_recorded = self.local.cluster.recorded_directory(hello.node_id).is_some();
        if verdict.0 == Verdict::Accepted || (verdict.0 == Verdict::Later && is_recorded) {
            match self.roll_calls.check_history(&self.local, &self.consensus, &mut self.peers, hello) {
                Finding::Accepted => {}
                finding => verdict = self.act_on(hello, finding),
            }
        }
        let others = [
            check_store(&self.local, hello),
            check_repairs(&self.local, hello),
            self.program.check_versions(&self.local, hello),
        ];
        let refusal = [verdict].into_iter().chain(others).find(|(verdict, _)| *verdict != Verdict::Accepted);
        refusal.unwrap_or((Verdict::Accepted, String::new()))
    }

    /// Acts on what a peer's `Hello` has revealed, and returns the verdict for it.
    fn act_on(&mut self, hello: &Hello, finding: Finding) -> (Verdict, String) {
        let peer = hello.node_id;
        match finding {
            Finding::Accepted => (Verdict::Accepted, String::new()),
            Finding::NotAccepted(verdict, text) => (verdict, text),
            Finding::WrongDirectory(text) => {
                self.fail(Error::not_done(ErrorCode::WrongDirectory, text.clone()));
                (Verdict::ClusterMismatch, text)
            }
            Finding::Unrecorded => {
                // A late initial member with the wrong store or release stays unrecorded, so that it can
                // return with any directory (S24, library format).
                if let rejection @ (Verdict::Version, _) = check_store(&self.local, hello) {
                    return rejection;
                }
                if !self.format_proposal.excludes(self.consensus.term(), hello.format) {
                    let mut entries = self.own_entries();
                    self.peers.record_directory(&self.consensus, peer, Uid::from_bytes(&hello.directory), &mut entries);
                    self.append_own(entries);
                }
                (Verdict::Later, format!("the directory of node {peer} is not recorded yet"))
            }
            Finding::Recorded { incarnation, abandons_bootstrap } => {
                if abandons_bootstrap {
                    self.abandon_bootstrap();
                }
                self.adopt(incarnation);
                (Verdict::Accepted, String::new())
            }
            Finding::Parted => (Verdict::Parted, self.part_from(peer, false)),
            Finding::OlderCopy(lost) => (Verdict::Later, self.stop_as_older_copy(&lost)),
        }
    }

    /// Responds to the `Hello` of a peer that dialled this node. The response says whether the peer may send
    /// messages.
    pub fn receive_hello(&mut self, hello: &Hello) -> Welcome {
        if let Some(place) = place_of(&self.local, hello) {
            self.peers.meet(&self.local, &mut self.consensus, &mut self.out, place, hello);
        }
        self.program.hear_versions(&self.local, &mut self.out, hello);
        let (verdict, reason) = match self.check_hello(hello) {
            (Verdict::Accepted, _) if self.is_to_be_called(hello) => {
                (Verdict::Later, format!("this start of node {} is not recorded in the log yet", hello.node_id))
            }
            other => other,
        };
        if matches!(verdict, Verdict::Accepted | Verdict::Later) {
            self.peers.remember_peer(&self.local, &self.consensus, &mut self.out, hello);
            self.roll_calls.look();
        } else if !matches!(verdict, Verdict::WrongNode) && !self.peers.is_known_rival(&self.local, hello.node_id) {
            self.peers.refuse_peer(&self.local, &mut self.out, hello.node_id, reason.clone());
        }
        let names_members = verdict == Verdict::Accepted || self.local.removed.is_some();
        let members = if names_members { self.peers.members_at_known_addrs(&self.local) } else { Vec::new() };
        let mut own = self.hello(hello.node_id);
        if Uid::from_bytes(&hello.incarnation).is_some_and(|theirs| self.local.cluster.was_recovered_from(theirs)) {
            // A node accepts its removal only from its own cluster. Respond on behalf of the lost cluster, so
            // that its members stop instead of running alongside the recovered one.
            own.incarnation.clone_from(&hello.incarnation);
        }
        Welcome { verdict: verdict as i32, reason, hello: Some(own), members }
    }

    /// Handles the response to this node's `Hello`. Returns whether this node may start sending.
    pub fn receive_welcome(&mut self, peer: NodeId, welcome: &Welcome) -> bool {
        if let Some(hello) = &welcome.hello {
            if is_somebody_elsewhere(&self.local, peer, hello) {
                return false;
            }
            self.peers.meet(&self.local, &mut self.consensus, &mut self.out, peer, hello);
        }
        let Some(hello) = welcome.hello.as_ref().filter(|h| h.node_id == peer) else {
            self.peers.refuse_peer(
                &self.local,
                &mut self.out,
                peer,
                format!("a different node responds at its address: {}", welcome.reason),
            );
            return false;
        };
        self.peers.learn_members(&self.local, &mut self.out, hello, &welcome.members);
        let told_none = self.program.told_versions(&self.local).is_empty();
        self.program.hear_versions(&self.local, &mut self.out, hello);
        match Verdict::try_from(welcome.verdict) {
            Ok(Verdict::Accepted) => {
                let (ours, reason) = self.check_hello(hello);
                match ours {
                    Verdict::Accepted => {
                        self.peers.remember_peer(&self.local, &self.consensus, &mut self.out, hello);
                        self.roll_calls.look();
                        if let Some(seen) = self.peers.infos.get_mut(&peer) {
                            seen.listener = Some(hello.start);
                        }
                        self.peers.refused.remove(&peer);
                        true
                    }
                    Verdict::Later => {
                        self.peers.remember_peer(&self.local, &self.consensus, &mut self.out, hello);
                        self.roll_calls.look();
                        false
                    }
                    _ => {
                        self.peers.refuse_peer(&self.local, &mut self.out, peer, reason);
                        false
                    }
                }
            }
            Ok(Verdict::Later | Verdict::WentBack | Verdict::Parted) => {
                // The peer's `Hello` may still be useful: this node may adopt the peer's cluster, or record
                // the peer's directory.
                let (ours, reason) = self.check_hello(hello);
                if matches!(ours, Verdict::Accepted | Verdict::Later) {
                    self.peers.remember_peer(&self.local, &self.consensus, &mut self.out, hello);
                    self.roll_calls.look();
                } else {
                    self.peers.refuse_peer(&self.local, &mut self.out, peer, reason);
                }
                false
            }
            Ok(Verdict::Removed) => {
                if self.local.is_of_our_cluster(hello) {
                    let told = Some(welcome.reason.clone()).filter(|reason| !reason.is_empty());
                    self.note_removed(told.unwrap_or_else(|| was_removed(self.local.id)));
                }
                false
            }
            Ok(Verdict::WrongDirectory) if self.local.identity.incarnation.is_none() => {
                let text = format!("node {peer} rejects this directory: {}", welcome.reason);
                self.fail(Error::not_done(ErrorCode::WrongDirectory, text));
                false
            }
            Ok(Verdict::ClusterMismatch) if self.peers.is_known_rival(&self.local, peer) => false,
            // The peer requires versions, and our next `Hello` will include them.
            Ok(Verdict::Version) if told_none && !hello.versions.is_empty() => false,
            _ => {
                self.peers.refuse_peer(&self.local, &mut self.out, peer, welcome.reason.clone());
                false
            }
        }
    }

    /// Binds this directory to the given cluster. The change becomes durable before any later write.
    pub(crate) fn adopt(&mut self, incarnation: Uid) {
        if self.local.identity.incarnation.is_none() {
            self.local.identity.incarnation = Some(incarnation);
            let identity = self.local.identity.clone();
            self.writes.extra().identity = Some(identity);
            self.out.hello_changed = true;
            if self.local.cluster.incarnation.is_empty() {
                // Other nodes bootstrapped the cluster with an entry that this node lacks. If it remained the
                // leader, it would ignore all of them, indefinitely if check_quorum is off.
                self.consensus.step_down();
            }
        }
    }

    pub(crate) fn use_ticket(&mut self, ticket: &Ticket) -> Result<()> {
        let incarnation = u128::from_str_radix(&ticket.incarnation, 16).map(Uid).map_err(|_| {
            Error::not_done(
                ErrorCode::InvalidArgument,
                "the ticket has no cluster id; request a new one with request_id",
            )
        })?;
        match self.local.identity.incarnation {
            Some(ours) if ours != incarnation => Err(Error::not_done(
                ErrorCode::ClusterMismatch,
                format!(
                    "this directory belongs to cluster {ours}, but the ticket is for cluster {incarnation}; use \
                     the directory of that cluster, or an empty one"
                ),
            )),
            Some(_) => Ok(()),
            None if self.local.identity.digest != 0 && !self.peers.is_barred(&self.local, &self.consensus) => {
                Err(Error::not_done(
                    ErrorCode::Membership,
                    "this node was started as an initial member; to join a cluster, start it without listing it \
                 in its own peers",
                )
                .lasting())
            }
            None => {
                if self.local.identity.digest != 0 {
                    self.abandon_bootstrap();
                }
                self.adopt(incarnation);
                Ok(())
            }
        }?;
        if self.local.cluster.members().is_empty() {
            // The cluster itself listed these nodes, so the limit on unknown peers does not apply.
            self.peers.unknown.retain(|id| !ticket.peers.contains_key(id));
            self.peers.learned_addrs.extend(ticket.peers.iter().map(|(id, addr)| (*id, addr.clone())));
            self.peers.update_dialled_peers(&self.local, &mut self.out);
        }
        Ok(())
    }

    /// The identity of this node's directory, for the request to join.
    pub fn directory(&self) -> Uid {
        self.local.identity.directory
    }
}
