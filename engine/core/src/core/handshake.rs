//! Handshakes (S11, cluster bootstrap): building this node's `Hello`, and acting on what the features find in a peer's.

use super::Core;
use crate::compatibility::AnnouncedFormats;
use crate::peers::bootstrap::is_fresh;
use crate::peers::handshake::{Finding, REJOIN, check_store, is_somebody_elsewhere, was_removed};
use crate::peers::old_release::has_old_release;
use crate::peers::rivals::place_of;
use crate::peers::table::AnnouncedQuota;
use crate::repair::request::check_repairs;
use crate::types::cluster::{NodeId, Uid};
use crate::types::error::{Error, ErrorCode};
use crate::types::wire::{Hello, PROTOCOL_VERSION, RELEASE, Verdict, Welcome};

impl Core {
    /// The `Hello` that this node sends to the given peer.
    pub fn hello(&self, to: NodeId) -> Hello {
        let quota = AnnouncedQuota::of(&self.local);
        Hello {
            version: PROTOCOL_VERSION,
            node_id: self.local.id,
            to,
            addr: self.local.addr.clone(),
            directory: self.local.identity.directory.to_bytes(),
            // A barred initial member (see `rivals`) waits to join like any other node. It sends no digest,
            // so that the members record it.
            digest: if self.peers.is_barred_by_kin(&self.local, &self.consensus) { 0 } else { self.local.digest() },
            incarnation: self.local.identity.incarnation.map(Uid::to_bytes).unwrap_or_default(),
            fresh: is_fresh(&self.local, &self.consensus),
            recorded: self.local.cluster.recorded_directory(to).map(Uid::to_bytes).unwrap_or_default(),
            start: self.local.start,
            kind: 0,
            removed: self.local.removed.is_some(),
            found: self.peers.found_itself(&self.local, &self.consensus).map(Uid::to_bytes).unwrap_or_default(),
            cluster_id: self.local.cluster_id().to_owned(),
            history: self.roll_calls.history(&self.local, &self.consensus, to).map(Box::new),
            versions: self.program.announced_versions(&self.local),
            language: self.local.config.language.clone(),
            code: self.local.config.code.clone(),
            format: self.local.config.format,
            requested_format: AnnouncedFormats::of(&self.local).requested,
            switch_checked_index: self.local.config.switch_checked_index,
            switch_revision: self.announced_checks.revision,
            store_kind: self.local.config.store_kind.clone(),
            state_quota: quota.bytes,
            enforce_state_quota: quota.enforced,
            state_quota_is_derived: quota.derived,
            digest_version: self.local.config.digest_version,
            repairs: self.local.config.repairs,
            awaits_admission: true,
            sends_reports: true,
            release: RELEASE.to_owned(),
            left_behind: self.local.identity.past.left_behind.clone(),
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
                Finding::Accepted => self.hear_roll_calls(hello),
                finding => verdict = self.act_on(hello, finding),
            }
        }
        let unsupported = check_store(&self.local, hello)
            .or_else(|| check_repairs(&self.local, hello))
            .or_else(|| self.program.check_versions(&self.local, hello));
        unsupported.filter(|_| verdict.0 == Verdict::Accepted).map_or(verdict, |reason| (Verdict::Version, reason))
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
                if let Some(reason) = check_store(&self.local, hello) {
                    return (Verdict::Version, reason);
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
        // A probe has no release, and is addressed to no node.
        if hello.to == self.local.id && has_old_release(hello) {
            let reason = self.peers.refuse_old_release(&self.local, &mut self.out, hello);
            let own = Some(self.hello(hello.node_id));
            return Welcome { verdict: Verdict::Version as i32, reason, hello: own, ..Welcome::default() };
        }
        if let Some(refusal) = self.refusal_of_copy(hello) {
            return refusal;
        }
        self.review_move(hello);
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
            self.review_left_behind(hello);
            self.peers.remember_peer(&self.local, &self.consensus, &mut self.out, hello);
            self.roll_calls.schedule_check();
            self.member_ended(hello.node_id, Some(hello.start));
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
        Welcome { verdict: verdict as i32, reason, hello: Some(own), members, original_addr: String::new() }
    }

    /// Handles the response to this node's `Hello`. Returns whether this node may start sending.
    pub fn receive_welcome(&mut self, peer: NodeId, welcome: &Welcome) -> bool {
        if let Some(hello) = &welcome.hello {
            if hello.node_id == peer && has_old_release(hello) {
                self.peers.refuse_old_release(&self.local, &mut self.out, hello);
                return false;
            }
            if self.refusal_of_copy(hello).is_some() || is_somebody_elsewhere(&self.local, peer, hello) {
                return false;
            }
            self.peers.meet(&self.local, &mut self.consensus, &mut self.out, peer, hello);
        }
        let Some(hello) = welcome.hello.as_ref().filter(|h| h.node_id == peer) else {
            let reason = format!("a different node responds at its address: {}", welcome.reason);
            self.peers.refuse_peer(&self.local, &mut self.out, peer, reason);
            return false;
        };
        self.peers.learn_members(&self.local, &mut self.out, hello, &welcome.members);
        let announced_none = self.program.announced_versions(&self.local).is_empty();
        self.program.hear_versions(&self.local, &mut self.out, hello);
        match Verdict::try_from(welcome.verdict) {
            Ok(Verdict::Copy | Verdict::WentBack) if !welcome.original_addr.is_empty() => {
                self.refused_as_copy(hello, &welcome.original_addr);
                false
            }
            Ok(theirs @ (Verdict::Accepted | Verdict::Later | Verdict::WentBack | Verdict::Parted)) => {
                // Even if the peer has not accepted us, its `Hello` may be useful: this node may adopt the peer's
                // cluster, or record the peer's directory.
                let (ours, reason) = self.check_hello(hello);
                if !matches!(ours, Verdict::Accepted | Verdict::Later) {
                    self.peers.refuse_peer(&self.local, &mut self.out, peer, reason);
                    return false;
                }
                self.review_left_behind(hello);
                self.peers.remember_peer(&self.local, &self.consensus, &mut self.out, hello);
                self.roll_calls.schedule_check();
                let may_send = theirs == Verdict::Accepted && ours == Verdict::Accepted;
                if may_send {
                    self.peers.stream_accepted(peer, hello.start);
                }
                may_send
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
            Ok(Verdict::Version) if announced_none && !hello.versions.is_empty() => false,
            _ => {
                self.peers.refuse_peer(&self.local, &mut self.out, peer, welcome.reason.clone());
                false
            }
        }
    }

    /// The identity of this node's directory, for the request to join.
    pub fn directory(&self) -> Uid {
        self.local.identity.directory
    }

    /// Stops this node permanently, because its directory is an older copy (S21, older copies). There is no
    /// way to know what it has forgotten, such as a vote, so it must never participate again, even after a
    /// restart (S10, stop after a failed write).
    pub(super) fn stop_as_older_copy(&mut self, lost: &str) -> String {
        let text = format!(
            "{lost}: this is an older copy of its directory, or the disk lost synced data. The node has \
             forgotten votes and acknowledgements, so it can no longer participate: {REJOIN}. (If no majority \
             is possible without such members, start all members once with accept_older_copy, within a minute \
             of each other. Anything missing from the newest of their directories is lost.)"
        );
        self.stop_for_good(text.clone());
        text
    }

    /// Stops this node, and marks its directory so that later starts fail with the same message.
    pub(super) fn stop_for_good(&mut self, text: String) {
        if self.local.failed.is_none() {
            self.local.identity.past.went_back.clone_from(&text);
            self.writes.extra().identity = Some(self.local.identity.clone());
            self.writes.write_extra(&self.local, &self.consensus, &mut self.out);
        }
        let next = self.consensus.last_index().saturating_add(1);
        self.fail(Error::unknown(ErrorCode::CorruptData, text).with_index(next));
    }

    /// Separates this node from a member whose committed entries conflict with ours: each log lacks entries
    /// that the other node knows to be committed. The two ignore each other from now on, and the side with a
    /// majority continues.
    ///
    /// A node that is left without a majority, or that hears from a leader of the other side (`leads`), stops without
    /// overwriting anything.
    pub(super) fn part_from(&mut self, peer: NodeId, leads: bool) -> String {
        if let Err(error) = self.peers.part_from(&self.local, &self.consensus, peer, leads) {
            self.fail(error);
        }
        format!(
            "the committed entries of node {peer} and node {} conflict: a member restarted with an older copy \
             of its directory, and history was lost. The two nodes now ignore each other",
            self.local.id
        )
    }

    /// Whether this node is a leader that must record the peer's start in the log before accepting it. A
    /// start counts once it is durable in the leader's log. As a result, every node that has an entry
    /// committed with that start's help also knows of the start.
    ///
    /// Votes are cast before there is a leader, so a new leader's first roll call accompanies its first
    /// entry.
    pub fn is_to_be_called(&self, hello: &Hello) -> bool {
        self.roll_calls.is_to_be_called(&self.local, &self.consensus, hello)
    }
}
