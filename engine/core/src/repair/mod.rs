//! Repair: one member's state replaces that of all others (S26, repair). This file decides what a node still
//! has to do. `request` appends the entry, and `snapshot/repair.rs` handles the files.
//!
//! ```text
//!                 ┌─ source ──► applies up to R ─────► snapshot ────────────────────────────┐
//!  entry at R ────┤                                       │ any member that has finished    ├─► applies again
//!                 └─ others ──► apply up to R - 1 ─► backup ─► receive ─► log ─► restore ───┘
//! ```

mod request;

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::known_bugs::{self, Bug};
use crate::types::cluster::NodeId;
use crate::types::status::Event;
use crate::types::verification::{Repair, RepairNotice, RepairPhase, RepairStatus};
use crate::{Core, Outbound, PeerMessage};
use request::Draining;

#[derive(Default)]
pub(crate) struct Repairs {
    draining: Option<Draining>,
    /// The latest repair named in the header of a leader's snapshot. This node's log may never get its entry.
    pub offered_index: u64,
    /// The latest repair for which this process has saved a backup.
    saved_index: u64,
    /// Why the latest snapshot or backup for a repair failed.
    pub failure: Option<String>,
    /// The latest repair that each peer has reported as finished.
    finished: BTreeMap<NodeId, u64>,
    /// Whether this process has worked on a repair whose end it has not reported yet.
    in_progress: bool,
}

impl Core {
    /// The latest repair, if the log's snapshot does not cover it yet.
    pub(crate) fn pending_repair(&self) -> Option<Repair> {
        self.cluster.repair.filter(|repair| repair.index > self.snapshot_index())
    }

    /// Whether this node's state is the one to keep. A durable state machine that is beyond the entry was
    /// repaired before, and has only lost the snapshot file.
    pub(crate) fn keeps_state(&self, repair: Repair) -> bool {
        repair.source == self.id || self.pipeline.applied() >= repair.index
    }

    /// The index at which the state machine has to wait for a pending repair.
    pub(crate) fn repair_barrier(&self) -> Option<u64> {
        let repair = self.pending_repair()?;
        // A later repair must not move the state machine past a snapshot that it is about to restore.
        if self.is_recording_repair_snapshot() {
            return Some(self.pipeline.queued());
        }
        if !self.keeps_state(repair) {
            return Some(repair.index.saturating_sub(1)).filter(|_| !known_bugs::on(Bug::AppliesPastRepair));
        }
        // After a restart, the members are known only from a later index on (S13, members at their index).
        let members_known = self.versions.front().map_or(0, |(index, _)| *index);
        Some(repair.index.max(members_known).max(self.pipeline.applied()))
    }

    /// The repair for which this node has to save a backup before its state may be replaced.
    pub(crate) fn backup_due(&self) -> Option<u64> {
        let logged = self.pending_repair().filter(|repair| !self.keeps_state(*repair)).map_or(0, |repair| repair.index);
        let index = logged.max(self.repairs.offered_index);
        (index > self.snapshot_index().max(self.repairs.saved_index)).then_some(index)
    }

    /// The file in which this node saves its state before the repair at `index`.
    pub(crate) fn backup_path(&self, index: u64) -> PathBuf {
        self.config.log_dir.join(format!("node-{}/backups/before-repair-{index}.snapshot", self.id))
    }

    pub(crate) fn backup_saved(&mut self, index: u64) {
        (self.repairs.saved_index, self.repairs.failure, self.repairs.in_progress) = (index, None, true);
        self.out.events.push(Event::BackupSaved { index, path: self.backup_path(index).display().to_string() });
    }

    /// Reports a repair that this node has to carry out. Called at startup, and for each repair entry.
    pub(crate) fn announce_repair(&mut self) {
        if let Some(Repair { index, source }) = self.pending_repair() {
            (self.repairs.failure, self.repairs.in_progress) = (None, true);
            self.out.events.push(Event::RepairStarted { index, source });
        }
    }

    /// Whether this member is known to have finished the latest repair. True if there has been none.
    pub(crate) fn has_finished_repair(&self, id: NodeId) -> bool {
        let finished =
            if id == self.id { Some(self.finished_repair()) } else { self.repairs.finished.get(&id).copied() };
        finished.unwrap_or(0) >= self.cluster.repair_index()
    }

    /// The latest repair that is both in the log's snapshot and in the state machine, or 0.
    fn finished_repair(&self) -> u64 {
        let index = self.snapshot().map_or(0, |meta| meta.cluster.repair_index());
        Some(index).filter(|index| self.pipeline.stands_at() >= *index).unwrap_or(0)
    }

    /// The member to get the snapshot from: the source if possible, and otherwise any that has finished.
    fn donor(&self, repair: Repair) -> Option<NodeId> {
        let members = self.cluster.members().iter().map(|member| member.id);
        let able = members.filter(|id| self.has_finished_repair(*id) && self.reachable_start(*id).is_some());
        able.min_by_key(|id| *id != repair.source)
    }

    /// Asks the members that have not finished how far they are, and a donor for its snapshot. Called on every
    /// tick, so a lost message costs one tick.
    pub(crate) fn tick_repair(&mut self) {
        let Some(repair) = self.cluster.repair.filter(|_| self.removed.is_none()) else { return };
        if self.repairs.in_progress && self.has_finished_repair(self.id) {
            (self.repairs.failure, self.repairs.in_progress) = (None, false);
            if self.divergence.suspect.is_some_and(|index| index < repair.index) {
                self.clear_suspect();
            }
            self.out.events.push(Event::RepairFinished { index: repair.index, source: repair.source });
        }
        let asked = self.donor(repair).filter(|_| self.awaits_repair_snapshot());
        let peers: Vec<NodeId> = self.cluster.members().iter().map(|member| member.id).collect();
        for peer in peers {
            if Some(peer) == asked || !self.has_finished_repair(peer) {
                self.send_notice(peer, true, if Some(peer) == asked { repair.index } else { 0 });
            }
        }
        // A leader that cannot save its backup applies nothing, so its clients would wait for ever.
        if self.repairs.failure.is_some() {
            let voters = self.cluster.voters.iter().copied();
            let unfinished: Vec<NodeId> = voters.filter(|id| !self.has_finished_repair(*id)).collect();
            self.hand_over(&unfinished);
        }
    }

    fn send_notice(&mut self, to: NodeId, asks: bool, wants: u64) {
        if self.listens_to(to) && self.peers.info(to).is_some_and(|info| info.connected && info.repairs) {
            let notice = RepairNotice { finished: self.finished_repair(), asks, wants };
            self.out.messages.push(Outbound { to, body: PeerMessage::RepairNotice(notice) });
        }
    }

    pub fn receive_repair_notice(&mut self, from: NodeId, notice: RepairNotice) {
        self.note_heard_from(from);
        if self.failed.is_some() || !self.listens_to(from) || self.cluster.member(from).is_none() {
            return;
        }
        self.repairs.finished.insert(from, notice.finished);
        if notice.asks {
            self.send_notice(from, false, 0);
        }
        if notice.wants != 0 && notice.wants == self.finished_repair() {
            self.send_repair_snapshot(from);
        }
    }

    /// Explains why this node cannot continue a repair, if it cannot.
    pub(crate) fn repair_error(&self) -> Option<String> {
        let failure = self.repairs.failure.as_ref();
        if let Some((index, reason)) = self.backup_due().zip(failure) {
            return Some(format!(
                "the repair at index {index} is paused, because this node cannot save its state as a backup: {reason}. Fix the cause, and the \
                 backup is retried automatically; or remove this member and let it join again"
            ));
        }
        let Repair { index, source } = self.pending_repair()?;
        let way_out = "or run `raftify_cli repair ADDR --from NODE` with another node";
        if let Some(reason) = failure {
            return Some(format!(
                "the repair at index {index} is paused, because its source cannot take a snapshot: {reason}. Fix the cause, and the snapshot \
                 is retried automatically; {way_out}"
            ));
        }
        let stranded = self.reachable_start(source).is_none() && self.donor(Repair { index, source }).is_none();
        stranded.then(|| {
            format!("the repair at index {index} is paused, because its source, node {source}, is not connected. Start that node, {way_out}")
        })
    }

    pub(crate) fn repair_status(&self) -> Option<RepairStatus> {
        let repair = self.cluster.repair?;
        let phase = match self.pending_repair() {
            _ if self.has_finished_repair(self.id) => RepairPhase::Done,
            Some(_) if self.keeps_state(repair) => RepairPhase::Snapshot,
            Some(_) if self.backup_due().is_some() => RepairPhase::Backup,
            _ => RepairPhase::Transfer,
        };
        let members = self.cluster.members().iter().map(|member| member.id);
        let saved = self.repairs.saved_index == repair.index;
        Some(RepairStatus {
            index: repair.index,
            source: repair.source,
            waiting_for: members.filter(|id| !self.has_finished_repair(*id)).collect(),
            phase,
            backup: saved.then(|| self.backup_path(repair.index).display().to_string()),
            error: self.repair_error(),
        })
    }
}
