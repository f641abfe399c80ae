//! Passes incoming messages to raft. The payloads of appended entries are kept outside raft.

use raft::eraftpb::{Message, MessageType};

use super::validate;
use crate::log_cache::payloads;
use crate::types::cluster::NodeId;
use crate::types::incoming_message::IncomingMessage;
use crate::Core;

impl Core {
    /// Handles a message from a peer's stream. Invalid messages are dropped and reported (S16, checked
    /// messages).
    pub fn receive(&mut self, from: NodeId, received: impl Into<IncomingMessage>) {
        self.note_heard_from(from);
        if self.failed.is_some() {
            return;
        }
        if !self.listens_to(from) {
            return self.greet_anew(from);
        }
        let received: IncomingMessage = received.into();
        let kind = received.head.msg_type;
        let log = &self.raw.raft.raft_log;
        let persisted = log.last_index() == log.persisted;
        if kind == MessageType::MsgReadIndex as i32 && (!self.is_leader() || self.writes.hung()) {
            // Raft would forward the ReadIndex request on the sender's behalf. Drop it instead: the sender
            // will soon retry, with the right node if the leader has changed (S16, reads).
            return;
        }
        if kind == MessageType::MsgTimeoutNow as i32 && (!persisted || self.writes.hung()) {
            return;
        }
        if let Err(reason) = self.with_raft_position(|at| validate::check(&received, from, at)) {
            if reason == validate::CONTRADICTS && self.identity.incarnation.is_some() && self.may_take_part() {
                let text = self.part_from(from, true);
                return self.refuse_peer(from, text);
            }
            self.refuse_peer(from, format!("a message of kind {kind} was dropped: {reason}"));
            return;
        }
        if let Some(index) = self.with_raft_position(|at| validate::acknowledged_and_lost(&received.head, at)) {
            if self.identity.incarnation.is_some() && self.may_take_part() {
                let (id, last) = (self.id, self.raw.raft.raft_log.last_index());
                self.stop_as_older_copy(&format!(
                    "node {id} acknowledged the log up to index {index} to node {from}, but its log ends at \
                     {last}"
                ));
                return;
            }
            // This node's directory was wiped, which its handshakes will reveal (S11, cluster bootstrap). The
            // message was already in flight before that (seed 228012079).
            return self.refuse_peer(
                from,
                format!("a message of kind {kind} was dropped: its commit index is beyond the end of the local log"),
            );
        }
        if !self.may_take_part()
            && !matches!(MessageType::from_i32(kind), Some(MessageType::MsgAppend | MessageType::MsgHeartbeat))
        {
            return;
        }
        let head = &received.head;
        let candidate = [MessageType::MsgRequestVote as i32, MessageType::MsgRequestPreVote as i32].contains(&kind);
        if candidate && !self.may_lead_copies((head.log_term, head.index)) {
            return;
        }
        if kind == MessageType::MsgAppend as i32 && self.begins_elsewhere() {
            return self.ask_for_snapshot(&received.head);
        }
        if kind == MessageType::MsgAppend as i32 && !received.entries.is_empty() {
            return self.step_append(received);
        }
        let mut message = Message::from(received);
        if message.log_term > self.raw.raft.raft_log.last_term() || message.context == raft::CAMPAIGN_TRANSFER {
            // Raft applies priorities even if the candidate's log is newer, or if this node has transferred
            // leadership to it. That could leave the cluster without a leader, so give such a candidate the
            // highest priority.
            message.priority = i64::MAX;
        }
        if kind == MessageType::MsgRequestVote as i32 && message.term < self.raw.raft.term {
            return self.refuse_old_candidate(from);
        }
        if kind == MessageType::MsgReadIndex as i32 && self.answer_read_index(&message) {
            return;
        }
        if kind == MessageType::MsgRequestPreVote as i32 {
            return self.step_pre_vote(message);
        }
        // The only possible error is a response from an unknown sender, which can be ignored.
        let _ = self.raw.step(message);
    }

    /// Calls `show` with the present position of this node's raft.
    pub(crate) fn with_raft_position<T>(&self, show: impl FnOnce(&validate::RaftPosition<'_>) -> T) -> T {
        let log = &self.raw.raft.raft_log;
        show(&validate::RaftPosition {
            id: self.id,
            term: self.raw.raft.term,
            commit: log.committed,
            last_index: log.last_index(),
            leads: self.is_leader(),
            log: log.store(),
            term_at: &|index| log.term(index).ok().filter(|t| *t != 0),
        })
    }

    /// Passes an append to raft with entry headers only, which is enough for it to place them in the log. If
    /// it accepts the entries, their payloads are stored separately.
    fn step_append(&mut self, IncomingMessage { head, mut entries }: IncomingMessage) {
        entries.truncate(self.admit(&entries));
        if entries.is_empty() {
            return;
        }
        let last = entries.last().map(|e| (e.index, e.term));
        let _ = self.raw.step(Message { entries: payloads::headers_of(&entries), ..head });
        if last.is_some_and(|(index, term)| self.raw.raft.raft_log.term(index).is_ok_and(|t| t == term)) {
            self.payloads.add(entries);
        }
    }

    /// Rejects a candidate from an earlier term and tells it the current term (Raft paper, figure 2; raft-rs
    /// itself does not respond). Otherwise two nodes that need each other's vote and campaign out of step
    /// could keep failing for a long time, each in turn a term behind the other (found by seed 330254).
    fn refuse_old_candidate(&mut self, candidate: NodeId) {
        let term = self.raw.raft.term;
        // S1, persist before send: a message that carries a term waits until the term is durable.
        // The candidate asks again.
        if self.writes.durable_term() == term {
            self.send_now(Message {
                msg_type: MessageType::MsgRequestVoteResponse as i32,
                from: self.id,
                to: candidate,
                term,
                reject: true,
                ..Message::default()
            });
        }
    }
}
