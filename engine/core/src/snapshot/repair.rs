//! The snapshots of a repair (S26, repair): the source's, the other members' backups, and the transfer between
//! them. Raft takes no part in that transfer, because the receiver's log already has the snapshot's entries.
//! The backups of `catch_up` are saved in the same way.

use std::path::PathBuf;
use std::sync::Arc;

use raft::eraftpb::Message;

use super::catch_up::may_differ;
use super::{SnapshotInProgress, Snapshots};
use crate::actions::{Actions, SnapshotSend};
use crate::apply::pipeline::ApplyPipeline;
use crate::apply::sessions::Sessions;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::repair::{Repairs, backup_path, first_missed_repair, keeps_state, pending_repair};
use crate::replication::pending_writes::PendingWrites;
use crate::types::cluster::NodeId;
use crate::types::log_state::SnapshotMeta;
use crate::types::verification::{Alarm, ReplacedState, TransferPurpose};

/// The reason for a backup.
#[derive(Clone, Copy)]
pub(crate) enum BackupFor {
    /// The repair at this index.
    Repair(u64),
    /// A snapshot from this member, whose state may differ.
    CatchUp(NodeId),
}

pub(crate) fn backup_file(local: &Local, reason: BackupFor, index: u64) -> PathBuf {
    match reason {
        BackupFor::Repair(repair_index) => backup_path(local, repair_index),
        BackupFor::CatchUp(source) => backup_path(local, index).with_file_name(ReplacedState::file_name(index, source)),
    }
}

fn transfer_purpose(local: &Local, requested: bool) -> Option<TransferPurpose> {
    let repair_index = local.cluster.repair_index();
    (requested || repair_index != 0).then_some(TransferPurpose { repair_index, requested, alarm: None })
}

impl Snapshots {
    /// Begins a due backup, or the snapshot that a repair needs, if it is time. Returns whether either is pending,
    /// in which case no other snapshot may be taken. `is_machine_waiting` means that the state machine has been given
    /// every entry that it may apply.
    pub(crate) fn snapshot_for_repair(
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
        if has_arrived && !retries && self.disk.no_room.is_none() && !pipeline.is_replaced() {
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
        let making = SnapshotInProgress::request(pipeline, out, index, term, cluster);
        self.making = Some(SnapshotInProgress { backup_for: Some(reason), ..making });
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

    /// Issues the write that records the received snapshot of a repair in the log.
    pub(crate) fn record_repair(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        writes: &mut PendingWrites,
        meta: SnapshotMeta,
        sessions: Sessions,
    ) {
        self.repairing = Some((meta.index, sessions));
        self.bytes_at_making = self.bytes_since;
        self.name_snapshot(local, consensus, writes, Arc::new(meta), Vec::new());
    }

    /// The index at which the state machine has to wait for a pending repair.
    pub(crate) fn repair_barrier(&self, local: &Local, consensus: &Consensus, pipeline: &ApplyPipeline) -> Option<u64> {
        let repair = pending_repair(local, consensus)?;
        // A later repair must not move the state machine past a snapshot that it is about to restore.
        if self.repairing.as_ref().is_some_and(|(index, _)| *index == self.naming_index) {
            return Some(pipeline.queued());
        }
        if !keeps_state(local, pipeline, repair) {
            // The commands after an earlier repair need that repair's state, which this node may still lack.
            let first = first_missed_repair(local, consensus, pipeline).unwrap_or(repair);
            return (!known_bugs::on(Bug::AppliesPastRepair)).then_some(first.index.saturating_sub(1));
        }
        // After a restart, the members are known only from a later index on (S13, members at their index).
        let members_known = local.cluster_history.front().map_or(0, |(index, _)| *index);
        // That index may be between fragments, where no snapshot can be taken (S34, fragments).
        if pipeline.queued() >= members_known && pipeline.snapshot_index() < members_known {
            return Some(pipeline.queued().saturating_add(1));
        }
        Some(repair.index.max(members_known).max(pipeline.applied()))
    }

    /// The purpose of a snapshot that raft sends to a peer. It announces an alarm, because the peer
    /// and the snapshot may both be from before it.
    pub(super) fn catch_up_purpose(&self, local: &Local, to: NodeId) -> Option<TransferPurpose> {
        let repair_index = local.cluster.repair_index();
        let replaced = self.catch_up.was_replaced_since(repair_index);
        if !replaced && !may_differ(&local.cluster, repair_index, [local.id, to]) {
            return transfer_purpose(local, false);
        }
        Some(TransferPurpose { repair_index, requested: false, alarm: Some(Alarm { repair_index }) })
    }

    /// Sends a peer the snapshot that it has asked for. A leader leaves a peer to raft until the peer's log has reached
    /// the snapshot. The peer would reject it, and those attempts would keep raft's own snapshot from being sent.
    pub(crate) fn send_repair_snapshot(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions, to: NodeId) {
        if local.withholds_state() {
            return;
        }
        let busy = self.sending.contains_key(&to) || self.retries.is_pausing(to);
        let is_behind = |index| consensus.is_leader() && consensus.match_index(to) < index;
        if let Some(meta) = consensus.snapshot().filter(|meta| !busy && !is_behind(meta.index)) {
            self.sending.insert(to, meta.index);
            let purpose = transfer_purpose(local, true);
            out.snapshot_sends.push(SnapshotSend { to, meta, message: Message::default(), purpose });
        }
    }
}
