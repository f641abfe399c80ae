//! The snapshots of a repair (S26, repair): the source's, the other members' backups, and the transfer between
//! them. Raft takes no part in that transfer, because the receiver's log already has the snapshot's entries.
//! The backups of `catch_up` are saved in the same way.

use std::path::PathBuf;
use std::sync::Arc;

use raft::eraftpb::Message;

use super::catch_up::may_differ;
use super::transfer::accepts_snapshot;
use super::{SnapshotInProgress, Snapshots};
use crate::actions::{Actions, SnapshotSend};
use crate::apply::pipeline::ApplyPipeline;
use crate::apply::sessions::Sessions;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::repair::{backup_path, keeps_state, pending_repair, Repairs};
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::MachineRequest;
use crate::types::status::Event;
use crate::types::verification::{Alarm, ReplacedState, TransferPurpose};
use crate::{Core, FOUNDING_INDEX};

/// The reason for a backup.
#[derive(Clone, Copy)]
pub(super) enum BackupFor {
    /// The repair at this index.
    Repair(u64),
    /// A snapshot from this member, whose state may differ.
    CatchUp(NodeId),
}

pub(super) fn backup_file(local: &Local, reason: BackupFor, index: u64) -> PathBuf {
    match reason {
        BackupFor::Repair(repair_index) => backup_path(local, repair_index),
        BackupFor::CatchUp(source) => backup_path(local, index).with_file_name(ReplacedState::file_name(index, source)),
    }
}

fn transfer_purpose(local: &Local, requested: bool) -> Option<TransferPurpose> {
    local.cluster.repair.map(|repair| TransferPurpose { repair_index: repair.index, requested, alarm: None })
}

impl Snapshots {
    /// Begins a due backup, or the snapshot that a repair needs, if it is time. Returns whether either is pending,
    /// in which case no other snapshot may be taken. `is_machine_waiting` means that the state machine has been given
    /// every entry that it may apply.
    pub(super) fn snapshot_for_repair(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &mut ApplyPipeline,
        repairs: &Repairs,
        out: &mut Actions,
        is_machine_waiting: bool,
    ) -> bool {
        let (repair, catch_up) = (pending_repair(local, consensus), &self.catch_up);
        let sender = catch_up.due(local.core_applied).filter(|_| repair.is_none());
        let backup =
            repairs.backup_due(local, consensus, pipeline).map(BackupFor::Repair).or(sender.map(BackupFor::CatchUp));
        if backup.is_none() && repair.is_none() {
            return false;
        }
        let at = pipeline.snapshot_index();
        let has_arrived = is_machine_waiting && pipeline.queued() >= pipeline.applied();
        let has_failed = repairs.failure.is_some() || (sender.is_some() && catch_up.failure.is_some());
        let retries = has_failed && local.now < self.not_before;
        if has_arrived && !retries && !pipeline.is_replaced() {
            match backup {
                Some(reason) => self.begin_backup(local, consensus, pipeline, out, at, reason),
                None if repair.is_some_and(|repair| at >= repair.index) => {
                    self.begin_snapshot(local, consensus, pipeline, out, at)
                }
                None => {}
            }
        }
        true
    }

    fn begin_backup(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &mut ApplyPipeline,
        out: &mut Actions,
        index: u64,
        reason: BackupFor,
    ) {
        let Some(term) = consensus.log().known_term(index) else { return };
        let mut cluster = local.cluster.for_backup_at(index);
        cluster.time_us = local.time_us;
        let id = pipeline.next_id();
        self.making = Some(SnapshotInProgress {
            id,
            index,
            jump_to: None,
            backup_for: Some(reason),
            term,
            cluster,
            asked: Vec::new(),
            result_digest: None,
            sessions: pipeline.sessions.clone(),
        });
        out.machine.push(MachineRequest::Snapshot { id, index, term });
    }

    /// Whether this node has saved its backup, and now needs the source's state.
    pub(crate) fn awaits_repair_snapshot(
        &self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        repairs: &Repairs,
    ) -> bool {
        self.is_idle()
            && repairs.backup_due(local, consensus, pipeline).is_none()
            && pending_repair(local, consensus).is_some_and(|repair| !keeps_state(local, pipeline, repair))
    }

    /// Whether a received snapshot will be restored as soon as the log's write is durable.
    pub(crate) fn is_recording_repair_snapshot(&self) -> bool {
        self.repairing.as_ref().is_some_and(|(index, _)| *index == self.naming_index)
    }

    /// The purpose of the snapshot at `index` that raft sends to a peer. It announces an alarm, because the peer
    /// and the snapshot may both be from before it.
    pub(super) fn catch_up_purpose(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        to: NodeId,
        index: u64,
    ) -> Option<TransferPurpose> {
        let repair_index = local.cluster.repair_index();
        let replaced = self.catch_up.was_replaced_since(repair_index);
        if !replaced && !may_differ(&local.cluster, repair_index, [local.id, to]) {
            return transfer_purpose(local, false);
        }
        let (term, matched) = (consensus.term(), consensus.match_index(to));
        let first = self.catch_up.first_offer(to, term, index, matched);
        Some(TransferPurpose {
            repair_index: first.max(repair_index),
            requested: false,
            alarm: Some(Alarm { repair_index }),
        })
    }

    /// Sends a peer the snapshot that it has asked for. A leader leaves a peer to raft until the peer's log has reached
    /// the snapshot. The peer would reject it, and those attempts would keep raft's own snapshot from being sent.
    pub(crate) fn send_repair_snapshot(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions, to: NodeId) {
        let busy = self.sending.contains_key(&to) || self.retries.is_pausing(to);
        let is_behind = |index| consensus.is_leader() && consensus.match_index(to) < index;
        if let Some(meta) = consensus.snapshot().filter(|meta| !busy && !is_behind(meta.index)) {
            self.sending.insert(to, meta.index);
            let purpose = transfer_purpose(local, true);
            out.snapshot_sends.push(SnapshotSend { to, meta, message: Message::default(), purpose });
        }
    }
}

impl Core {
    /// If snapshot request `id` is a backup, returns the path of its file. An existing file must be kept.
    pub fn backup_destination(&self, id: u64) -> Option<PathBuf> {
        let making = self.snapshots.making.as_ref().filter(|making| making.id == id)?;
        making.backup_for.map(|reason| backup_file(&self.local, reason, making.index))
    }

    /// Reports a catch-up backup until it is acknowledged. At startup, call this for each unacknowledged one.
    pub fn report_replaced_state(&mut self, state: ReplacedState) {
        self.out.events.push(Event::StateReplaced(state.clone()));
        self.snapshots.catch_up.saved(state);
    }

    /// Whether to accept the snapshot at `index` that a peer offers. This is decided before any data is sent.
    /// `cluster` is from the snapshot's header.
    pub fn accepts_transfer(
        &mut self,
        from: NodeId,
        index: u64,
        cluster: Option<&ClusterState>,
        purpose: Option<TransferPurpose>,
    ) -> Result<(), String> {
        let TransferPurpose { repair_index, requested, alarm } = purpose.unwrap_or_default();
        let repair_index = alarm.map_or(repair_index, |alarm| alarm.repair_index);
        if requested {
            return self.accepts_repair_snapshot(from, index);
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
        let needs_saving = has_state && self.local.config.repairs && repair_index <= self.consensus.snapshot_index();
        let mut known = cluster.into_iter().chain([&*self.local.cluster]);
        let differs = alarm.is_some() || known.any(|cluster| may_differ(cluster, repair_index, [self.local.id, from]));
        let state_index = self.pipeline.snapshot_index_within(self.local.core_applied);
        if needs_saving && differs && !self.snapshots.catch_up.admits(from, index, state_index) {
            return Err("it first saves its state as a backup, because the members' states differ".into());
        }
        Ok(())
    }

    fn accepts_repair_snapshot(&self, from: NodeId, index: u64) -> Result<(), String> {
        if self.local.failed.is_some()
            || !self.peers.listens_to(&self.local, &self.consensus, from)
            || !self.snapshots.awaits_repair_snapshot(&self.local, &self.consensus, &self.pipeline, &self.repairs)
        {
            return Err("it is not waiting for the snapshot of a repair".into());
        }
        match (self.local.cluster.repair_index()..=self.local.core_applied).contains(&index) {
            true => Ok(()),
            false => Err(format!(
                "it needs a snapshot between index {} and {}",
                self.local.cluster.repair_index(),
                self.local.core_applied
            )),
        }
    }

    /// Records the snapshot of a repair in the log. Its file is already verified, synced and in place (S6,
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
                self.snapshots.repairing = Some((meta.index, sessions));
                self.snapshots.bytes_at_making = self.snapshots.bytes_since;
                let Core { local, consensus, writes, snapshots, .. } = self;
                snapshots.name_snapshot(local, consensus, writes, Arc::new(meta), Vec::new());
            }
            Err(reason) => {
                self.peers.refuse_peer(&self.local, &mut self.out, from, format!("a snapshot was dropped: {reason}"))
            }
        }
    }
}
