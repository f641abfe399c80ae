//! The snapshots of a repair (S26, repair): the source's, the other members' backups, and the transfer between
//! them. Raft takes no part in that transfer, because the receiver's log already has the snapshot's entries.
//! The backups of `catch_up` are saved in the same way.

use std::path::PathBuf;
use std::sync::Arc;

use raft::eraftpb::Message;

use super::catch_up::may_differ;
use super::SnapshotInProgress;
use crate::apply::sessions::Sessions;
use crate::known_bugs::{self, Bug};
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::MachineRequest;
use crate::types::status::Event;
use crate::types::verification::{Alarm, ReplacedState, TransferPurpose};
use crate::{Core, SnapshotSend, FOUNDING_INDEX};

/// The reason for a backup.
#[derive(Clone, Copy)]
pub(super) enum BackupFor {
    /// The repair at this index.
    Repair(u64),
    /// A snapshot from this member, whose state may differ.
    CatchUp(NodeId),
}

impl Core {
    /// Begins a due backup, or the snapshot that a repair needs, if it is time. Returns whether either is pending,
    /// in which case no other snapshot may be taken.
    pub(super) fn snapshot_for_repair(&mut self) -> bool {
        let (repair, catch_up) = (self.pending_repair(), &self.snapshots.catch_up);
        let sender = catch_up.due(self.core_applied).filter(|_| repair.is_none());
        let backup = self.backup_due().map(BackupFor::Repair).or(sender.map(BackupFor::CatchUp));
        if backup.is_none() && repair.is_none() {
            return false;
        }
        let at = self.pipeline.queued();
        let has_arrived = at == self.applicable() && at >= self.pipeline.applied();
        let has_failed = self.repairs.failure.is_some() || (sender.is_some() && catch_up.failure.is_some());
        let retries = has_failed && self.now < self.snapshots.not_before;
        if has_arrived && !retries && !self.pipeline.is_replaced() && !self.is_held_back() {
            match backup {
                Some(reason) => self.begin_backup(at, reason),
                None if repair.is_some_and(|repair| at >= repair.index) => self.begin_snapshot(at),
                None => {}
            }
        }
        true
    }

    fn begin_backup(&mut self, index: u64, reason: BackupFor) {
        let Some(term) = self.raw.store().known_term(index) else { return };
        let mut cluster = self.cluster.for_backup_at(index);
        cluster.time_us = self.time_us;
        let id = self.pipeline.next_id();
        self.snapshots.making = Some(SnapshotInProgress {
            id,
            index,
            jump_to: None,
            backup_for: Some(reason),
            term,
            cluster,
            asked: Vec::new(),
            result_digest: None,
            sessions: self.sessions.clone(),
        });
        self.out.machine.push(MachineRequest::Snapshot { id, index, term });
    }

    /// If snapshot request `id` is a backup, returns the path of its file. An existing file must be kept.
    pub fn backup_destination(&self, id: u64) -> Option<PathBuf> {
        let making = self.snapshots.making.as_ref().filter(|making| making.id == id)?;
        making.backup_for.map(|reason| self.backup_file(reason, making.index))
    }

    pub(super) fn backup_file(&self, reason: BackupFor, index: u64) -> PathBuf {
        match reason {
            BackupFor::Repair(repair_index) => self.backup_path(repair_index),
            BackupFor::CatchUp(source) => {
                self.backup_path(index).with_file_name(ReplacedState::file_name(index, source))
            }
        }
    }

    /// Reports a catch-up backup until it is acknowledged. At startup, call this for each unacknowledged one.
    pub fn report_replaced_state(&mut self, state: ReplacedState) {
        self.out.events.push(Event::StateReplaced(state.clone()));
        self.snapshots.catch_up.saved(state);
    }

    /// Whether this node has saved its backup, and now needs the source's state.
    pub(crate) fn awaits_repair_snapshot(&self) -> bool {
        let idle = self.snapshots.making.is_none() && self.snapshots.naming_index == 0;
        idle && self.backup_due().is_none() && self.pending_repair().is_some_and(|repair| !self.keeps_state(repair))
    }

    /// Whether a received snapshot will be restored as soon as the log's write is durable.
    pub(crate) fn is_recording_repair_snapshot(&self) -> bool {
        self.snapshots.repairing.as_ref().is_some_and(|(index, _)| *index == self.snapshots.naming_index)
    }

    fn transfer_purpose(&self, requested: bool) -> Option<TransferPurpose> {
        self.cluster.repair.map(|repair| TransferPurpose { repair_index: repair.index, requested, alarm: None })
    }

    /// The purpose of the snapshot at `index` that raft sends to a peer. It announces an alarm, because the peer
    /// and the snapshot may both be from before it.
    pub(super) fn catch_up_purpose(&mut self, to: NodeId, index: u64) -> Option<TransferPurpose> {
        let repair_index = self.cluster.repair_index();
        let replaced = self.snapshots.catch_up.was_replaced_since(repair_index);
        if !replaced && !may_differ(&self.cluster, repair_index, [self.id, to]) {
            return self.transfer_purpose(false);
        }
        let (term, matched) = (self.term(), self.raw.raft.prs().get(to).map_or(0, |progress| progress.matched));
        let first = self.snapshots.catch_up.first_offer(to, term, index, matched);
        Some(TransferPurpose {
            repair_index: first.max(repair_index),
            requested: false,
            alarm: Some(Alarm { repair_index }),
        })
    }

    pub(crate) fn send_repair_snapshot(&mut self, to: NodeId) {
        let busy = self.snapshots.sending.contains_key(&to) || self.snapshots.retries.is_pausing(to);
        if let Some(meta) = self.present_snapshot().filter(|_| !busy) {
            self.snapshots.sending.insert(to, meta.index);
            let purpose = self.transfer_purpose(true);
            self.out.snapshot_sends.push(SnapshotSend { to, meta, message: Message::default(), purpose });
        }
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
        self.accepts_snapshot(from, index)?;
        // A node that has applied nothing has no state to save.
        let has_state = self.core_applied > FOUNDING_INDEX;
        if has_state && !known_bugs::on(Bug::ReplacesStateWithoutBackup) {
            self.repairs.offered_index = self.repairs.offered_index.max(repair_index);
        }
        if let Some(index) = self.backup_due() {
            return Err(format!("it first saves its state as a backup, for the repair at index {index}"));
        }
        // A repair that this node has yet to finish has its own backup.
        let repair_index = repair_index.max(self.cluster.repair_index());
        let needs_saving = has_state && self.config.repairs && repair_index <= self.snapshot_index();
        let mut known = cluster.into_iter().chain([&*self.cluster]);
        let differs = alarm.is_some() || known.any(|cluster| may_differ(cluster, repair_index, [self.id, from]));
        if needs_saving && differs && !self.snapshots.catch_up.admits(from, index, self.core_applied) {
            return Err("it first saves its state as a backup, because the members' states differ".into());
        }
        Ok(())
    }

    fn accepts_repair_snapshot(&self, from: NodeId, index: u64) -> Result<(), String> {
        if self.failed.is_some() || !self.listens_to(from) || !self.awaits_repair_snapshot() {
            return Err("it is not waiting for the snapshot of a repair".into());
        }
        match (self.cluster.repair_index()..=self.core_applied).contains(&index) {
            true => Ok(()),
            false => Err(format!(
                "it needs a snapshot between index {} and {}",
                self.cluster.repair_index(),
                self.core_applied
            )),
        }
    }

    /// Records the snapshot of a repair in the log. Its file is already verified, synced and in place (S6,
    /// snapshot before log). The state machine restores it once that write is durable.
    pub fn receive_repair_snapshot(&mut self, from: NodeId, meta: SnapshotMeta, sessions: &[u8]) {
        self.note_heard_from(from);
        let fits = meta.has_file
            && meta.cluster.repair == self.cluster.repair
            && self.raw.store().known_term(meta.index) == Some(meta.term);
        if !fits || self.accepts_repair_snapshot(from, meta.index).is_err() {
            return;
        }
        match Sessions::decode(sessions, self.config.max_sessions, meta.index) {
            Ok(sessions) => {
                self.snapshots.repairing = Some((meta.index, sessions));
                self.snapshots.bytes_at_making = self.snapshots.bytes_since;
                self.name_snapshot(Arc::new(meta), Vec::new());
            }
            Err(reason) => self.refuse_peer(from, format!("a snapshot was dropped: {reason}")),
        }
    }

    /// Restores the snapshot that the log now references, if it was received for a repair. Returns whether it was.
    pub(super) fn restore_repair_snapshot(&mut self, meta: &Arc<SnapshotMeta>) -> bool {
        let Some(received) = self.snapshots.repairing.take_if(|(index, _)| *index == meta.index) else { return false };
        self.snapshots.installing = Some(received);
        self.snapshot_installed(Arc::clone(meta));
        true
    }
}
