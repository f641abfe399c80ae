//! Accepting and installing the snapshots of other nodes (S6, snapshot before log; S26, repair).

use std::sync::Arc;

use raft::eraftpb::{Message, Snapshot};

use super::Core;
use crate::apply::sessions::Sessions;
use crate::compatibility::check_own_format;
use crate::consensus::validate;
use crate::known_bugs::{self, Bug};
use crate::snapshot::catch_up::may_differ;
use crate::snapshot::transfer::accepts_snapshot;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::error::{Error, ErrorCode};
use crate::types::incoming_message::IncomingMessage;
use crate::types::log_state::{FOUNDING_INDEX, SnapshotMeta};
use crate::types::status::Event;
use crate::types::verification::TransferPurpose;

impl Core {
    /// Whether to accept the snapshot at `index`, of `size` bytes, that a peer offers. This is decided before any data is
    /// sent. `cluster` is from the snapshot's header.
    pub fn accepts_transfer(
        &mut self,
        from: NodeId,
        (index, size): (u64, u64),
        cluster: Option<&ClusterState>,
        purpose: Option<TransferPurpose>,
    ) -> Result<(), String> {
        let TransferPurpose { repair_index, requested, alarm } = purpose.unwrap_or_default();
        let repair_index = alarm.map_or(repair_index, |alarm| alarm.repair_index);
        if requested {
            self.accepts_repair_snapshot(from, index)?;
            return self.disk.admit_snapshot(&self.local, &self.consensus, &self.pipeline, index, size);
        }
        accepts_snapshot(&self.local, &mut self.consensus, &self.peers, from, index)?;
        // A node that has applied nothing has no state to save.
        let has_state = self.local.core_applied > FOUNDING_INDEX;
        if has_state && !known_bugs::on(Bug::ReplacesStateWithoutBackup) {
            self.repairs.offered_index = self.repairs.offered_index.max(repair_index);
        }
        if let Some(index) = self.repairs.backup_due(&self.local, &self.consensus, &self.pipeline) {
            return Err(format!("it first saves its state as a backup, for the repair at index {index}"));
        }
        // A repair that this node has yet to finish has its own backup.
        let repair_index = repair_index.max(self.local.cluster.repair_index());
        // Raft ignores a snapshot at an index that this node has applied, so it replaces nothing.
        let replaces_state = has_state && index > self.local.core_applied;
        let needs_saving =
            replaces_state && self.local.config.repairs && repair_index <= self.consensus.snapshot_index();
        let mut known = cluster.into_iter().chain([&*self.local.cluster]);
        let is_invalid = self.local.has_invalid_state();
        let differs = self.local.withholds_state()
            || alarm.is_some()
            || known.any(|cluster| may_differ(cluster, repair_index, [self.local.id, from]));
        let last_applied = if is_invalid { self.applicable() } else { self.local.core_applied };
        let state_index = self.pipeline.snapshot_index_within(last_applied);
        if needs_saving && differs && !self.snapshots.catch_up.admits(from, index, state_index) {
            return Err("it first saves its state as a backup, because the members' states differ".into());
        }
        self.disk.admit_snapshot(&self.local, &self.consensus, &self.pipeline, index, size)
    }

    fn accepts_repair_snapshot(&self, from: NodeId, index: u64) -> Result<(), String> {
        let Core { local, consensus, peers, pipeline, snapshots, repairs, .. } = self;
        let lowest = match snapshots.awaits_repair_snapshot(local, consensus, pipeline, repairs) {
            true => Some(local.cluster.repair_index()),
            false => self.healing_index_from(from),
        };
        let Some(lowest) = lowest.filter(|_| local.failed.is_none() && peers.listens_to(local, consensus, from)) else {
            return Err("it is not waiting for the snapshot of a repair".into());
        };
        match (lowest..=local.core_applied).contains(&index) {
            true => Ok(()),
            false => Err(format!("it needs a snapshot between index {lowest} and {}", local.core_applied)),
        }
    }

    /// Records the snapshot of a repair or a healing in the log. Its file is already verified, synced and in place (S6,
    /// snapshot before log). The state machine restores it once that write is durable.
    pub fn receive_repair_snapshot(&mut self, from: NodeId, meta: SnapshotMeta, sessions: &[u8]) {
        self.peers.note_heard_from(&self.local, from);
        let fits = meta.has_file
            && meta.cluster.repair == self.local.cluster.repair
            && self.consensus.log().known_term(meta.index) == Some(meta.term);
        if !fits || self.accepts_repair_snapshot(from, meta.index).is_err() {
            return;
        }
        match Sessions::decode(sessions, self.local.config.max_sessions, meta.index) {
            Ok(sessions) => {
                self.canary.received_index = self.local.has_invalid_state().then_some(meta.index);
                self.snapshots.record_repair(&self.local, &self.consensus, &mut self.writes, meta, sessions)
            }
            Err(reason) => {
                self.peers.refuse_peer(&self.local, &mut self.out, from, format!("a snapshot was dropped: {reason}"))
            }
        }
    }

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
                let text = format!("a snapshot was dropped: {reason}");
                return self.peers.refuse_peer(&self.local, &mut self.out, from, text);
            }
        };
        self.consensus.step(received.into());
        // Raft may have rejected this snapshot, and may still hold one that arrived just before.
        if self.consensus.accepted_snapshot_index() == Some(meta.index) {
            self.snapshots.keep_received(meta, sessions);
        }
    }

    /// Resets the log to start after a received snapshot that raft has accepted.
    pub(super) fn install_snapshot(&mut self, snapshot: &Snapshot) -> Option<Arc<SnapshotMeta>> {
        let index = snapshot.metadata.as_ref().map_or(0, |m| m.index);
        let Some(meta) = self.snapshots.begin_install(index) else {
            let text = format!("raft accepted a snapshot at {index} that was never received");
            self.fail(Error::unknown(ErrorCode::Internal, text));
            return None;
        };
        self.consensus.log_mut().reset(&meta);
        self.local.core_applied = meta.index;
        self.local.time_us = self.local.time_us.max(meta.cluster.time_us);
        self.log_time.observe(meta.cluster.time_us, self.local.now);
        self.local.cluster_history.clear();
        self.pipeline.overtake();
        self.note_received_state(meta.index);
        self.set_cluster(meta.index, meta.cluster.clone());
        self.roll_calls.overwritten_from(0);
        self.program.overwritten_from(0);
        self.older_copies.settled();
        self.roll_calls.disconnect_older_copies(&self.local, &mut self.peers, &mut self.out);
        self.snapshots.stagger_after_leader(&self.local, self.consensus.leader_id());
        if let Some(incarnation) = meta.cluster.incarnation() {
            self.adopt(incarnation);
        }
        Some(meta)
    }

    /// Has the state machine restore a received snapshot, now that the write that records it is durable.
    pub(super) fn snapshot_installed(&mut self, meta: Arc<SnapshotMeta>) {
        if meta.index > self.consensus.applied_index() {
            self.consensus.advance_applied(meta.index);
        }
        // If a later snapshot is already durable or being written, the state machine waits for that one.
        if meta.index == self.consensus.snapshot_index() {
            if let Some(sessions) = self.snapshots.finish_install(meta.index) {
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
