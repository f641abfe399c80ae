//! Passes incoming messages to raft. The payloads of appended entries are kept outside raft.

use raft::eraftpb::{Message, MessageType};

use super::Core;
use crate::actions::PeerMessage;
use crate::consensus::validate;
use crate::known_bugs::{self, Bug};
use crate::peers::rivals::lacks_membership;
use crate::types::cluster::NodeId;
use crate::types::incoming_message::IncomingMessage;

impl Core {
    /// Handles a message from a peer's stream. Invalid messages are dropped and reported (S16, checked
    /// messages).
    pub fn receive(&mut self, from: NodeId, received: impl Into<IncomingMessage>) {
        self.peers.note_heard_from(&self.local, from);
        if self.local.failed.is_some() {
            return;
        }
        if !self.peers.listens_to(&self.local, &self.consensus, from) {
            return self.peers.repeat_handshake(&self.local, &mut self.out, from);
        }
        let mut received: IncomingMessage = received.into();
        let kind = received.head.msg_type;
        if kind == MessageType::MsgReadIndex as i32 && (!self.consensus.is_leader() || self.writes.hung()) {
            // Raft would forward the ReadIndex request on the sender's behalf. Drop it instead: the sender
            // will soon retry, with the right node if the leader has changed (S16, reads).
            return;
        }
        if kind == MessageType::MsgTimeoutNow as i32 && !self.may_take_over() {
            return;
        }
        if let Err(reason) = self.consensus.with_position(|at| validate::check(&received, from, at)) {
            if reason == validate::CONTRADICTS
                && self.local.identity.incarnation.is_some()
                && self.peers.may_take_part(&self.local, &self.consensus)
            {
                let text = self.part_from(from, true);
                return self.peers.refuse_peer(&self.local, &mut self.out, from, text);
            }
            let text = format!("a message of kind {kind} was dropped: {reason}");
            return self.peers.refuse_peer(&self.local, &mut self.out, from, text);
        }
        if let Some(index) = self.consensus.with_position(|at| validate::acknowledged_and_lost(&received.head, at)) {
            if self.local.identity.incarnation.is_some() && self.peers.may_take_part(&self.local, &self.consensus) {
                let (id, last) = (self.local.id, self.consensus.last_index());
                self.stop_as_older_copy(&format!(
                    "node {id} acknowledged the log up to index {index} to node {from}, but its log ends at \
                     {last}"
                ));
                return;
            }
            // This node's directory was wiped, which its handshakes will reveal (S11, cluster bootstrap). The
            // message was already in flight before that (seed 228012079).
            let text =
                format!("a message of kind {kind} was dropped: its commit index is beyond the end of the local log");
            return self.peers.refuse_peer(&self.local, &mut self.out, from, text);
        }
        if !self.peers.may_take_part(&self.local, &self.consensus)
            && !matches!(MessageType::from_i32(kind), Some(MessageType::MsgAppend | MessageType::MsgHeartbeat))
        {
            return;
        }
        let head = &received.head;
        let candidate = [MessageType::MsgRequestVote as i32, MessageType::MsgRequestPreVote as i32].contains(&kind);
        if candidate && !self.older_copies.may_lead_copies(&self.local, &self.peers, (head.log_term, head.index)) {
            return;
        }
        if kind == MessageType::MsgAppend as i32 && lacks_membership(&self.local, &self.consensus) {
            // Answer as if the log were empty, so that the leader sends a snapshot instead.
            self.consensus.follow_sender(&received.head);
            return self.reject(MessageType::MsgAppendResponse, from, received.head.term, received.head.index);
        }
        if let Some(stop) = self.shutdown.graceful_stop_mut().filter(|_| kind == MessageType::MsgAppend as i32) {
            // Even if no entry is left, the message still brings the commit index.
            received.entries.truncate(stop.admit(&self.consensus, received.head.term, &received.entries));
        }
        if kind == MessageType::MsgAppend as i32 && !received.entries.is_empty() {
            let admitted = self.snapshots.admit(&self.local, &self.consensus, &self.pipeline, &received.entries);
            received.entries.truncate(admitted);
            received.entries.truncate(self.disk.admit(&self.consensus, &self.pipeline, &received));
            return self.consensus.step_append(received);
        }
        let mut message = Message::from(received);
        let has_newer_log = message.log_term > self.consensus.last_term();
        if candidate && (has_newer_log || message.context == raft::CAMPAIGN_TRANSFER || self.campaigns_last()) {
            // Raft applies priorities even if the candidate's log is newer, if leadership was transferred to it, or if
            // this node should not lead. That could leave the cluster without a leader, so give such a candidate the
            // highest priority.
            message.priority = i64::MAX;
        }
        if kind == MessageType::MsgRequestVote as i32 && message.term < self.consensus.term() {
            // Tell the candidate the current term (Raft paper, figure 2; raft-rs itself does not respond). Otherwise
            // two nodes that need each other's vote and campaign out of step could keep failing for a long time, each
            // in turn a term behind the other (found by seed 330254).
            return self.reject(MessageType::MsgRequestVoteResponse, from, self.consensus.term(), 0);
        }
        if kind == MessageType::MsgHeartbeat as i32 && message.term >= self.consensus.term() {
            self.prepare.note_open_transaction(message.index);
        }
        if kind == MessageType::MsgReadIndex as i32 && self.consensus.answer_read_index(&message) {
            return;
        }
        if kind == MessageType::MsgRequestPreVote as i32 {
            return self.failover.step_pre_vote(&self.local, &mut self.consensus, message);
        }
        if kind == MessageType::MsgTimeoutNow as i32 {
            self.transfers.note_cause(&message);
        }
        if let Some(last_index) = self.consensus.resumes_after(&message) {
            let Core { local, consensus, peers, pipeline, snapshots, .. } = self;
            // The member may have been away since before the archiver's first run.
            if !snapshots.archive_position.needs_log(consensus) {
                snapshots.cheaper_catch_up.choose(local, consensus, peers, pipeline, from, last_index);
            }
        }
        self.consensus.step(message);
    }

    /// Sends a rejection in raft's place, if `term` is the current one and is durable (S1, persist before send).
    /// Otherwise the peer asks again.
    fn reject(&mut self, kind: MessageType, to: NodeId, term: u64, index: u64) {
        if self.consensus.term() == term && self.writes.durable_term() == term {
            let (msg_type, from) = (kind as i32, self.local.id);
            self.send_now(Message { msg_type, from, to, term, index, reject: true, ..Message::default() });
        }
    }

    /// Notes that a message has come from a peer, and returns whether this node handles it.
    pub(super) fn hears(&mut self, from: NodeId) -> bool {
        self.peers.note_heard_from(&self.local, from);
        self.local.failed.is_none() && self.peers.listens_to(&self.local, &self.consensus, from)
    }

    /// Notes that the stream to a peer is up, or down. On a new stream, this node repeats what the peer may have
    /// missed (`requests::resend`).
    pub fn connected(&mut self, peer: NodeId, connected: bool) {
        self.peers.set_connected(peer, connected);
        if peer == self.consensus.leader_id() {
            self.transfers.ranking.traffic.sent_forward = 0;
        }
        self.snapshots.cheaper_catch_up.stream_changed(peer);
        self.are_reports_due = true;
        let repeats = !known_bugs::on(Bug::WaitsAfterReset);
        if !connected {
            if repeats {
                self.forwards.stream_ended(peer);
            }
            self.unreachable(peer);
            if known_bugs::on(Bug::TakesResetsForDeaths) {
                self.connection_refused(peer);
            }
        } else if repeats {
            self.forwards.resend(&self.local, &self.consensus, &self.peers, &self.requests, &mut self.out);
            self.forwards.resend_answers(&mut self.out, peer);
            if let Some(digest) = self.checks.digest_sent_to(peer) {
                self.out.send(peer, PeerMessage::SliceDigest(digest));
            }
            if peer == self.consensus.leader_id() {
                self.reads.restart(&self.requests);
            }
        }
    }

    /// Tells raft that a peer is unreachable. Raft then switches from streaming entries to probing.
    pub fn unreachable(&mut self, peer: NodeId) {
        self.consensus.report_unreachable(peer);
    }
}
