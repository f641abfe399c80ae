//! Snapshots between nodes: sending one to a peer, and replacing this node's log with one that it has received (S6
//! snapshot before log, S19 snapshot pace).

use std::sync::Arc;

use raft::SnapshotStatus;
use raft::eraftpb::{Message, MessageType};

use super::stagger::ByteStagger;
use super::{Snapshots, position};
use crate::actions::{Actions, SnapshotSend};
use crate::apply::sessions::Sessions;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::requests::Requests;
use crate::types::cluster::NodeId;
use crate::types::error::Error;
use crate::types::log_state::SnapshotMeta;
use crate::types::status::Event;

/// Whether to accept a snapshot that a peer offers. This is decided before any of its data is sent.
///
/// A leader that underestimates this node's progress is corrected, just as raft corrects the sender of an
/// old snapshot. Its log may start after the index that it believes this node to have, so it would
/// otherwise resend the same snapshot forever.
pub(crate) fn accepts_snapshot(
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

    /// Ends the transfers, because this node withholds its state from now on.
    pub(crate) fn cancel_sends(&self, out: &mut Actions) {
        out.cancel_sends.extend(self.sending.keys());
    }

    /// Ends the requests for a snapshot, because the state has turned out to be invalid (S48, canary).
    pub(crate) fn cancel_requests(&mut self, requests: &mut Requests, error: &Error) {
        let waiting = self.asked.drain(..).chain(self.unchecked.drain());
        let running = self.making.iter_mut().flat_map(|making| making.asked.drain(..));
        for request in waiting.chain(self.naming.drain(..)).chain(running) {
            requests.complete(request, Err(error.clone()));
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
        // Raft would keep the request if the peer's acknowledgement arrives before the result of the transfer.
        consensus.request_snapshot_for(to, None);
        if self.sending.contains_key(&to) || self.retries.is_pausing(to) {
            // A snapshot from this node's earlier term as leader is still in flight, or waiting for a retry.
            // Raft is told how that ends, and continues from there (S19 snapshot pace).
            return;
        }
        let index = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref()).map_or(0, |m| m.index);
        let may_send = peers.listens_to(local, consensus, to) && !local.withholds_state();
        match consensus.snapshot().filter(|meta| meta.index == index && may_send) {
            Some(meta) => {
                self.sending.insert(to, index);
                let purpose = self.catch_up_purpose(local, to);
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
        self.retries.keep(|peer| local.cluster.member(peer).is_some());
        for peer in self.retries.over(local.now) {
            consensus.report_snapshot(peer, SnapshotStatus::Failure);
        }
    }

    /// Keeps a snapshot that raft has accepted, until a Ready installs it.
    pub(crate) fn keep_received(&mut self, meta: SnapshotMeta, sessions: Sessions) {
        self.received = Some((Arc::new(meta), sessions));
    }

    /// Takes the received snapshot at `index`, which now replaces the log and the snapshot that was being recorded.
    pub(crate) fn begin_install(&mut self, index: u64) -> Option<Arc<SnapshotMeta>> {
        let (meta, sessions) = self.received.take().filter(|(meta, _)| meta.index == index)?;
        self.installing = Some((index, sessions));
        self.lost = None;
        (self.bytes_since, self.put_off) = (0, false);
        let asked = self.finish_naming();
        self.asked.extend(asked);
        Some(meta)
    }

    /// Staggers this node's next snapshot against those of the leader, whose snapshot it has just received.
    pub(crate) fn stagger_after_leader(&mut self, local: &Local, leader: NodeId) {
        self.byte_stagger = ByteStagger::received(position(local, leader));
    }

    /// Takes the session table of the received snapshot at `index`, whose write is now durable.
    pub(crate) fn finish_install(&mut self, index: u64) -> Option<Sessions> {
        self.installing.take_if(|(at, _)| *at == index).map(|(_, sessions)| sessions)
    }
}
