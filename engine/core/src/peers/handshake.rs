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
use crate::known_bugs::{self, Bug};
use crate::library_format::AnnouncedFormats;
use crate::membership::plan::WIPED;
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

impl Core {
    /// Whether this node may campaign and vote.
    pub(crate) fn may_take_part(&self) -> bool {
        if self.identity.incarnation.is_some() {
            // A waiting node becomes a member by an entry or a snapshot, never by an election.
            return !self.cluster.voters.is_empty() || self.raw.raft.raft_log.last_index() > FOUNDING_INDEX;
        }
        self.identity.digest != 0 && (!self.is_fresh() || (self.peers.founding_open && !self.is_barred()))
    }

    /// The `Hello` that this node sends to the given peer.
    pub fn hello(&self, to: NodeId) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            node_id: self.id,
            to,
            addr: self.addr.clone(),
            directory: self.identity.directory.to_bytes(),
            // A barred initial member (see `rivals`) waits to join like any other node. It sends no digest,
            // so that members on an earlier release record it too.
            digest: if self.is_barred_by_kin() { 0 } else { self.digest() },
            incarnation: self.identity.incarnation.map(Uid::to_bytes).unwrap_or_default(),
            fresh: self.is_fresh(),
            recorded: self.cluster.recorded_directory(to).map(Uid::to_bytes).unwrap_or_default(),
            start: self.start,
            kind: 0,
            removed: self.removed.is_some(),
            found: self.found_itself().map(Uid::to_bytes).unwrap_or_default(),
            cluster_id: self.cluster_id().to_owned(),
            history: self.history().map(Box::new),
            versions: self.told_versions(),
            language: self.config.language.clone(),
            code: self.config.code.clone(),
            format: self.config.format,
            requested_format: AnnouncedFormats::of(&self.config).requested,
            store_kind: self.config.store_kind.clone(),
            state_quota: self.config.state_quota,
            enforce_state_quota: self.config.enforce_state_quota && self.config.state_quota > 0,
            digest_version: self.config.digest_version,
            repairs: self.config.repairs,
            release: crate::status::RELEASE.to_owned(),
        }
    }

    /// The rejection message for two nodes with different `cluster_id`s.
    fn other_name(&self, hello: &Hello) -> String {
        let theirs: String = hello.cluster_id.chars().take(MAX_NAME).collect();
        let mut named = [(self.id, self.cluster_id()), (hello.node_id, &theirs)];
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
    fn other_founding(&self) -> String {
        let members: Vec<String> = self.initial.iter().map(|(id, addr)| format!("{id} at {addr}")).collect();
        format!(
            "the initial members, their roles or the cluster_id differ: every initial member needs exactly \
             the same peers and the same cluster_id. Node {} was given {}",
            self.id,
            members.join(", ")
        )
    }

    fn check_hello(&mut self, hello: &Hello) -> (Verdict, String) {
        let checks = [
            Core::identify,
            Core::check_history,
            |core: &mut Core, hello: &Hello| core.check_store(hello),
            |core: &mut Core, hello: &Hello| core.check_repairs(hello),
            |core: &mut Core, hello: &Hello| core.check_versions(hello),
        ];
        let refusal =
            checks.into_iter().map(|check| check(self, hello)).find(|(verdict, _)| *verdict != Verdict::Accepted);
        refusal.unwrap_or((Verdict::Accepted, String::new()))
    }

    /// Checks that the peer's state machine can apply this cluster's commands.
    fn check_store(&self, hello: &Hello) -> (Verdict, String) {
        match store_kind::check(&self.config, hello) {
            (Verdict::Accepted, _) => self.check_format(hello),
            rejection => rejection,
        }
    }

    fn identify(&mut self, hello: &Hello) -> (Verdict, String) {
        let peer = hello.node_id;
        let theirs = Uid::from_bytes(&hello.incarnation);
        let directory = Uid::from_bytes(&hello.directory);
        if hello.version < PROTOCOL_VERSION {
            let text = format!(
                "protocol version {} is older than {PROTOCOL_VERSION}, the oldest that this node supports",
                hello.version
            );
            return (Verdict::Version, text);
        }
        if hello.to != self.id {
            return (Verdict::WrongNode, format!("this is node {}, not node {}", self.id, hello.to));
        }
        if peer == 0 || peer == self.id {
            return (
                Verdict::WrongNode,
                format!("node {peer} has the same id as this node; every node needs a unique id"),
            );
        }
        if theirs.is_some_and(|theirs| self.cluster.was_recovered_from(theirs)) {
            let text = format!(
                "this cluster lost a majority, and was recovered without this directory of node {peer}. Data \
                 that exists only in that directory is not part of the cluster: keep a copy of it, then start \
                 the node with an empty directory"
            );
            return (Verdict::Removed, text);
        }
        let same_cluster =
            self.identity.incarnation.is_none() || theirs.is_none() || self.identity.incarnation == theirs;
        if same_cluster && self.cluster.is_removed(peer) {
            return (Verdict::Removed, was_removed(peer));
        }
        if let Some(cluster) = self.founded_before(hello) {
            let id = self.id;
            let text = if self.initial.len() > 1 {
                format!(
                    "node {peer} belongs to cluster {cluster}, which records node {id} with a different \
                     directory: {WIPED}"
                )
            } else {
                format!(
                    "node {peer} belongs to cluster {cluster}, which this node ({id}) bootstrapped from a \
                     different directory. That directory was wiped or moved, so this node started a new \
                     cluster. Set log_dir to its new location; or remove node {id} from the old cluster and \
                     join it again with an empty directory; or, to keep the new cluster, stop the old one's \
                     members or give the new one another cluster_id"
                )
            };
            self.fail(Error::not_done(ErrorCode::WrongDirectory, text.clone()));
            return (Verdict::ClusterMismatch, text);
        }
        match (self.identity.incarnation, theirs) {
            (Some(ours), Some(theirs)) if ours != theirs => (
                Verdict::ClusterMismatch,
                format!("this node belongs to cluster {ours}, node {peer} to cluster {theirs}"),
            ),
            (Some(_), theirs) => match (self.cluster.member(peer), self.cluster.recorded_directory(peer)) {
                (Some(_), Some(recorded)) if Some(recorded) != directory => {
                    (Verdict::WrongDirectory, format!("node {peer} is recorded with a different directory: {WIPED}"))
                }
                (Some(_), Some(_)) if theirs.is_some() => (Verdict::Accepted, String::new()),
                (Some(_), Some(_)) => (Verdict::Later, "recorded; adopt the cluster's id first".into()),
                // The bootstrap entry is in our log but not applied yet. Accept the nodes that it lists now:
                // no directory can be recorded until they have elected a leader and committed the entry. (The
                // peer may have lost that entry in a crash.)
                (Some(_), None) if self.is_named_by_founding(peer, directory) => (Verdict::Accepted, String::new()),
                // Never record a node that was started to bootstrap another cluster, or it would count as one
                // of our members (S11, cluster bootstrap).
                (Some(_), None) if theirs.is_none() && self.is_named_otherwise(hello) => {
                    (Verdict::ClusterMismatch, self.other_name(hello))
                }
                (Some(_), None)
                    if theirs.is_none() && hello.digest != 0 && self.digest() != 0 && hello.digest != self.digest() =>
                {
                    (
                        Verdict::ClusterMismatch,
                        format!(
                            "node {peer} was started as an initial member with different peers or a different \
                             cluster_id; use the same values, or leave it out of its own peers so that it joins"
                        ),
                    )
                }
                // The peer was recorded by an entry that this node has not received yet.
                (Some(_), None) if theirs.is_some() && !self.is_leader() => (Verdict::Accepted, String::new()),
                // A late initial member with the wrong store or release stays unrecorded, so that it can
                // return with any directory (S24, library format).
                (Some(_), None) => {
                    if let rejection @ (Verdict::Version, _) = self.check_store(hello) {
                        return rejection;
                    }
                    if self.proposed_format <= (self.raw.raft.term, hello.format.max(1)) {
                        self.record_directory(peer, directory);
                    }
                    (Verdict::Later, format!("the directory of node {peer} is not recorded yet"))
                }
                // This node may not have received the entry that adds the peer yet.
                (None, _) if theirs.is_some() => (Verdict::Accepted, String::new()),
                (None, _) => (Verdict::Later, format!("node {peer} is not a member")),
            },
            (None, Some(_)) if self.is_named_otherwise(hello) => (Verdict::ClusterMismatch, self.other_name(hello)),
            (None, Some(theirs)) => {
                let other_founding = self.identity.digest != 0 && hello.digest != self.identity.digest;
                if Uid::from_bytes(&hello.recorded) == Some(self.identity.directory) {
                    if other_founding && self.is_fresh() {
                        self.give_up_founding();
                    } else if other_founding && hello.digest != 0 {
                        let id = self.id;
                        let text = format!(
                            "node {id} has voted to bootstrap another cluster since it was recorded; remove \
                             node {id}, and let it join again with an empty directory"
                        );
                        return (Verdict::ClusterMismatch, text);
                    }
                    self.adopt(theirs);
                    (Verdict::Accepted, String::new())
                } else if other_founding && hello.digest != 0 && !self.is_barred() {
                    (Verdict::ClusterMismatch, "the initial members, their roles or the cluster_id differ".into())
                } else if self.identity.digest != 0 && !self.is_fresh() {
                    (Verdict::Accepted, String::new())
                } else {
                    (Verdict::Later, format!("node {} is not a member of that cluster yet", self.id))
                }
            }
            (None, None) if self.identity.digest == 0 => {
                (Verdict::Later, format!("node {} is waiting to be added", self.id))
            }
            (None, None) if hello.digest == 0 => (Verdict::Later, format!("node {peer} is waiting to be added")),
            (None, None) if hello.digest != self.identity.digest => (Verdict::ClusterMismatch, self.other_founding()),
            (None, None) => (Verdict::Accepted, String::new()),
        }
    }

    /// Responds to the `Hello` of a peer that dialled this node. The response says whether the peer may send
    /// messages.
    pub fn receive_hello(&mut self, hello: &Hello) -> Welcome {
        if let Some(place) = self.place_of(hello) {
            self.meet(place, hello);
        }
        self.hear_versions(hello);
        let (verdict, reason) = match self.check_hello(hello) {
            (Verdict::Accepted, _) if self.is_to_be_called(hello) => {
                (Verdict::Later, format!("this start of node {} is not recorded in the log yet", hello.node_id))
            }
            other => other,
        };
        if matches!(verdict, Verdict::Accepted | Verdict::Later) {
            self.remember_peer(hello);
        } else if !matches!(verdict, Verdict::WrongNode) && !self.is_known_rival(hello.node_id) {
            self.refuse_peer(hello.node_id, reason.clone());
        }
        let members = if self.removed.is_some() { self.cluster.members().to_vec() } else { Vec::new() };
        let mut own = self.hello(hello.node_id);
        if Uid::from_bytes(&hello.incarnation).is_some_and(|theirs| self.cluster.was_recovered_from(theirs)) {
            // A node accepts its removal only from its own cluster. Respond on behalf of the lost cluster, so
            // that its members stop instead of running alongside the recovered one.
            own.incarnation.clone_from(&hello.incarnation);
        }
        Welcome { verdict: verdict as i32, reason, hello: Some(own), members }
    }

    /// Handles the response to this node's `Hello`. Returns whether this node may start sending.
    pub fn receive_welcome(&mut self, peer: NodeId, welcome: &Welcome) -> bool {
        if let Some(hello) = &welcome.hello {
            if self.is_somebody_elsewhere(peer, hello) {
                return false;
            }
            self.meet(peer, hello);
        }
        let Some(hello) = welcome.hello.as_ref().filter(|h| h.node_id == peer) else {
            self.refuse_peer(peer, format!("a different node responds at its address: {}", welcome.reason));
            return false;
        };
        self.learn_remaining_members(hello, &welcome.members);
        let told_none = self.told_versions().is_empty();
        self.hear_versions(hello);
        match Verdict::try_from(welcome.verdict) {
            Ok(Verdict::Accepted) => {
                let (ours, reason) = self.check_hello(hello);
                match ours {
                    Verdict::Accepted => {
                        self.remember_peer(hello);
                        if let Some(seen) = self.peers.infos.get_mut(&peer) {
                            seen.listener = Some(hello.start);
                        }
                        self.peers.refused.remove(&peer);
                        true
                    }
                    Verdict::Later => {
                        self.remember_peer(hello);
                        false
                    }
                    _ => {
                        self.refuse_peer(peer, reason);
                        false
                    }
                }
            }
            Ok(Verdict::Later | Verdict::WentBack | Verdict::Parted) => {
                // The peer's `Hello` may still be useful: this node may adopt the peer's cluster, or record
                // the peer's directory.
                let (ours, reason) = self.check_hello(hello);
                if matches!(ours, Verdict::Accepted | Verdict::Later) {
                    self.remember_peer(hello);
                } else {
                    self.refuse_peer(peer, reason);
                }
                false
            }
            Ok(Verdict::Removed) => {
                if self.is_of_our_cluster(hello) {
                    let told = Some(welcome.reason.clone()).filter(|reason| !reason.is_empty());
                    self.note_removed(told.unwrap_or_else(|| was_removed(self.id)));
                }
                false
            }
            Ok(Verdict::WrongDirectory) if self.identity.incarnation.is_none() => {
                let text = format!("node {peer} rejects this directory: {}", welcome.reason);
                self.fail(Error::not_done(ErrorCode::WrongDirectory, text));
                false
            }
            Ok(Verdict::ClusterMismatch) if self.is_known_rival(peer) => false,
            // The peer requires versions, and our next `Hello` will include them.
            Ok(Verdict::Version) if told_none && !hello.versions.is_empty() => false,
            _ => {
                self.refuse_peer(peer, welcome.reason.clone());
                false
            }
        }
    }

    /// Whether to ignore the responding node, because it is at a member's old address from this start's
    /// `peers` and the log has a different one. Only the member itself is trusted at that address: peer lists
    /// go stale, and addresses get reassigned.
    fn is_somebody_elsewhere(&self, peer: NodeId, hello: &Hello) -> bool {
        let recorded = self.cluster.member(peer).filter(|_| self.identity.incarnation.is_some());
        let there = recorded.is_some_and(|m| m.addr != hello.addr) && self.given.get(&peer) == Some(&hello.addr);
        there && (hello.node_id != peer || !self.is_of_our_cluster(hello))
    }

    /// Binds this directory to the given cluster. The change becomes durable before any later write.
    pub(crate) fn adopt(&mut self, incarnation: Uid) {
        if self.identity.incarnation.is_none() {
            self.identity.incarnation = Some(incarnation);
            let identity = self.identity.clone();
            self.writes.extra().identity = Some(identity);
            self.out.hello_changed = true;
            if self.cluster.incarnation.is_empty() {
                // Other nodes bootstrapped the cluster with an entry that this node lacks. If it remained the
                // leader, it would ignore all of them, indefinitely if check_quorum is off.
                self.step_down();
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
        match self.identity.incarnation {
            Some(ours) if ours != incarnation => Err(Error::not_done(
                ErrorCode::ClusterMismatch,
                format!(
                    "this directory belongs to cluster {ours}, but the ticket is for cluster {incarnation}; use \
                     the directory of that cluster, or an empty one"
                ),
            )),
            Some(_) => Ok(()),
            None if self.identity.digest != 0 && !self.is_barred() => Err(Error::not_done(
                ErrorCode::Membership,
                "this node was started as an initial member; to join a cluster, start it without listing it \
                 in its own peers",
            )
            .lasting()),
            None => {
                if self.identity.digest != 0 {
                    self.give_up_founding();
                }
                self.adopt(incarnation);
                Ok(())
            }
        }?;
        if self.cluster.members().is_empty() {
            // The cluster itself listed these nodes, so the limit on unknown peers does not apply.
            self.peers.unknown.retain(|id| !ticket.peers.contains_key(id));
            self.peers.learned_addrs.extend(ticket.peers.iter().map(|(id, addr)| (*id, addr.clone())));
            self.update_dialled_peers();
        }
        Ok(())
    }

    /// The identity of this node's directory, for the request to join.
    pub fn directory(&self) -> Uid {
        self.identity.directory
    }

    /// Whether this node handles that peer's messages, and sends it its own.
    pub(crate) fn listens_to(&self, peer: NodeId) -> bool {
        if peer == self.id || self.cluster.is_removed(peer) || self.roll_calls.has_parted(peer) {
            return false;
        }
        let info = self.peers.infos.get(&peer);
        // Its streams are being closed, but may still deliver entries until then (S24, library format).
        if info.is_some_and(|info| self.check_peer_format(peer, info.formats.supported).is_err()) {
            return false;
        }
        let seen = info.and_then(|s| s.directory);
        if !self.cluster.incarnation.is_empty() {
            return match self.cluster.member(peer) {
                // A leader accepts only members whose directory is recorded in its log. A follower may not
                // have received the entry that records its leader yet.
                Some(member) if member.directory.is_empty() => !self.is_leader() && self.shares_incarnation(peer),
                Some(member) => seen.is_none() || Uid::from_bytes(&member.directory) == seen,
                None => true,
            };
        }
        match &self.peers.founding_directories {
            Some(heard) => {
                let named = heard.get(&peer).is_some_and(|directory| seen.is_none_or(|s| s == *directory));
                // This node's bootstrap entry may have lost to another one. Listen to the nodes that have the
                // winning entry, so that they can overwrite it.
                named
                    || (!self.is_leader() && self.shares_incarnation(peer) && !known_bugs::on(Bug::GreetsFoundersOnce))
            }
            None => true,
        }
    }
}
