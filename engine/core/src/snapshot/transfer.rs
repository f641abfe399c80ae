//! Snapshots between nodes: sending one to a peer, and replacing this node's log with one that it has received (S6
//! snapshot before log, S19 snapshot pace).

use std::sync::Arc;

use raft::eraftpb::{Message, MessageType, Snapshot};
use raft::SnapshotStatus;

use super::stagger::ByteStagger;
use super::{position, Snapshots};
use crate::actions::{Actions, SnapshotSend};
use crate::apply::sessions::Sessions;
use crate::consensus::{validate, Consensus};
use crate::library_format::check_own_format;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode};
use crate::types::incoming_message::IncomingMessage;
use crate::types::log_state::SnapshotMeta;
use crate::types::status::Event;
use crate::Core;

/// Whether to accept a snapshot that a peer offers. This is decided before any of its data is sent.
///
/// A leader that underestimates this node's progress is corrected, just as raft corrects the sender of an
/// old snapshot. Its log may start after the index that it believes this node to have, so it would
/// otherwise resend the same snapshot forever.
pub(super) fn accepts_snapshot(
    local: &Local,
    consensus: &mut Consensus,
    peers: &PeerTable,
    from: NodeId,
    index: u64,
) -> Result<(), String> {
    if !peers.listens_to(local, consensus, from) {
        return Err(format!("messages from node {from} are ignored"));
    }
    let commit = consensus.commit_index();
    if index < commit {
        if from == consensus.leader_id() && local.failed.is_none() {
            consensus.decline_old_snapshot(index);
        }
        return Err(format!("this node's log has already reached index {commit}"));
    }
    Ok(())
}

impl Snapshots {
    /// Cancels transfers of snapshots that the log no longer continues from. The log was retained for their
    /// recipients up to its limit, but now starts after those snapshots, so they need a newer one (S19
    /// snapshot pace).
    pub(super) fn end_useless_sends(&self, out: &mut Actions, compact_to: u64) {
        for (peer, index) in self.sending.iter().filter(|(_, index)| **index < compact_to) {
            out.cancel_sends.push(*peer);
            out.events.push(Event::SnapshotNotSent {
                peer: *peer,
                index: *index,
                reason: format!(
                    "it took so long that the log reached its limit, and now starts after index {compact_to}; \
                     a newer snapshot will be taken"
                ),
            });
        }
    }

    /// Sends a peer this node's snapshot, because raft wants the peer to have it instead of
    /// entries.
    pub(crate) fn send_snapshot(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        out: &mut Actions,
        message: Message,
    ) {
        let to = message.to;
        if self.sending.contains_key(&to) || self.retries.is_pausing(to) {
            // A snapshot from this node's earlier term as leader is still in flight, or waiting for a retry.
            // Raft is told how that ends, and continues from there (S19 snapshot pace).
            return;
        }
        let index = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref()).map_or(0, |m| m.index);
        match consensus.snapshot().filter(|meta| meta.index == index && peers.listens_to(local, consensus, to)) {
            Some(meta) => {
                self.sending.insert(to, index);
                let purpose = self.catch_up_purpose(local, consensus, to, index);
                out.snapshot_sends.push(SnapshotSend { to, meta, message, purpose });
            }
            None => consensus.not_sent(to, MessageType::MsgSnapshot),
        }
    }

    pub(crate) fn snapshot_sent(&mut self, local: &Local, consensus: &mut Consensus, to: NodeId, delivered: bool) {
        self.sending.remove(&to);
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        if delivered {
            self.retries.delivered(to);
        } else if !self.retries.failed(to, local.now) {
            return;
        }
        consensus.report_snapshot(to, status);
    }

    /// Lets raft retry failed snapshot transfers whose backoff has elapsed. Called on every tick.
    pub(crate) fn retry_transfers(&mut self, local: &Local, consensus: &mut Consensus) {
        let cluster = &local.cluster;
        self.retries.keep(|peer| cluster.member(peer).is_some());
        for peer in self.retries.over(local.now) {
            consensus.report_snapshot(peer, SnapshotStatus::Failure);
        }
    }
}

impl Core {
    /// Reports the result of a snapshot transfer to raft.
    pub fn snapshot_sent(&mut self, to: NodeId, delivered: bool) {
        self.snapshots.snapshot_sent(&self.local, &mut self.consensus, to, delivered);
    }

    /// Passes a received snapshot to raft. Its file is already verified, synced and in place (S6 snapshot
    /// before log). `sessions` is the client session table from the end of the file.
    pub fn receive_snapshot(&mut self, from: NodeId, mut message: Message, meta: SnapshotMeta, sessions: &[u8]) {
        if !self.hears(from) {
            return;
        }
        if from == self.consensus.leader_id() {
            // The leader may have been re-elected during the transfer, which can take hours. Raft would
            // ignore a message from an older term, so use the current one. This is safe because committed
            // entries stay committed.
            message.term = message.term.max(self.consensus.term());
        }
        let received = IncomingMessage::from(message);
        if let Err(reason) = self.consensus.with_position(|at| validate::check_snapshot(&received, from, at)) {
            self.peers.refuse_peer(&self.local, &mut self.out, from, format!("a snapshot was dropped: {reason}"));
            return;
        }
        let named = received.head.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
        let agrees = named.is_some_and(|m| {
            (m.index, m.term) == (meta.index, meta.term) && m.conf_state.as_ref() == Some(&meta.cluster.conf_state())
        });
        if !agrees {
            self.peers.refuse_peer(&self.local, &mut self.out, from, "its snapshot does not match its message".into());
            return;
        }
        if let Err(error) = check_own_format(&self.local, &meta.cluster) {
            return self.fail(error);
        }
        let sessions = match Sessions::decode(sessions, self.local.config.max_sessions, meta.index) {
            Ok(sessions) => sessions,
            Err(reason) => {
                return self.peers.refuse_peer(
                    &self.local,
                    &mut self.out,
                    from,
                    format!("a snapshot was dropped: {reason}"),
                )
            }
        };
        self.consensus.step(received.into());
        // Raft may have rejected this snapshot, and may still hold one that arrived just before.
        if self.consensus.accepted_snapshot_index() == Some(meta.index) {
            self.snapshots.received = Some((Arc::new(meta), sessions));
        }
    }

    /// Resets the log to start after a received snapshot that raft has accepted.
    pub(crate) fn install_snapshot(&mut self, snapshot: &Snapshot) -> Option<Arc<SnapshotMeta>> {
        let index = snapshot.metadata.as_ref().map_or(0, |m| m.index);
        let Some((meta, sessions)) = self.snapshots.received.take().filter(|(m, _)| m.index == index) else {
            self.fail(Error::unknown(
                ErrorCode::Internal,
                format!("raft accepted a snapshot at {index} that was never received"),
            ));
            return None;
        };
        self.snapshots.installing = Some((index, sessions));
        self.consensus.log_mut().reset(&meta);
        self.local.core_applied = meta.index;
        self.local.time_us = self.local.time_us.max(meta.cluster.time_us);
        self.log_time.observe(meta.cluster.time_us, self.local.now);
        self.local.cluster_history.clear();
        self.pipeline.overtake();
        self.snapshots.bytes_since = 0;
        self.snapshots.naming_index = 0;
        let asked = std::mem::take(&mut self.snapshots.naming);
        self.snapshots.asked.extend(asked);
        self.set_cluster(meta.index, meta.cluster.clone());
        self.roll_calls.overwritten_from(0);
        self.program.overwritten_from(0);
        self.older_copies.settled();
        self.roll_calls.disconnect_older_copies(&self.local, &mut self.peers, &mut self.out);
        self.snapshots.put_off = false;
        self.snapshots.byte_stagger = ByteStagger::received(position(&self.local, self.consensus.leader_id()));
        if let Some(incarnation) = meta.cluster.incarnation() {
            self.adopt(incarnation);
        }
        Some(meta)
    }

    /// Has the state machine restore a received snapshot, now that the write that records it is durable.
    pub(crate) fn snapshot_installed(&mut self, meta: Arc<SnapshotMeta>) {
        if meta.index > self.consensus.applied_index() {
            self.consensus.advance_applied(meta.index);
        }
        // If a later snapshot is already durable or being written, the state machine waits for that one.
        if meta.index == self.consensus.snapshot_index() {
            if let Some((_, sessions)) = self.snapshots.installing.take_if(|(index, _)| *index == meta.index) {
                self.pipeline.sessions = sessions;
            }
            if meta.has_file {
                self.pipeline.restore_received(&self.local, &mut self.out, &meta);
            }
            self.pipeline.resume_after(meta.index);
            self.program.check_support(&self.local, &self.pipeline, &mut self.requests, &mut self.out);
        }
        self.requests.end_overtaken(&self.pipeline, meta.index);
        self.snapshots.prune = Some(Arc::clone(&meta));
        self.out.events.push(Event::SnapshotInstalled { index: meta.index, size: meta.state_size() });
    }
}
