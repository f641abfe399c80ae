//! Repair: one member's state replaces that of all others (S26, repair). This file decides what a node still
//! has to do. `request` appends the entry, and `snapshot/repair.rs` handles the files.
//!
//! ```text
//!                 ┌─ source ──► applies up to R ─────► snapshot ────────────────────────────┐
//!  entry at R ────┤                                       │ any member that has finished    ├─► applies again
//!                 └─ others ──► apply up to R - 1 ─► backup ─► receive ─► log ─► restore ───┘
//! ```

pub(crate) mod request;

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::actions::{Actions, PeerMessage};
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::status::Event;
use crate::types::verification::{Repair, RepairNotice, RepairPhase, RepairStatus};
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

/// The latest repair, if the log's snapshot does not cover it yet.
pub(crate) fn pending_repair(local: &Local, consensus: &Consensus) -> Option<Repair> {
    local.cluster.repair.filter(|repair| repair.index > consensus.snapshot_index())
}

/// The earliest known repair whose state this node has yet to receive. A restart forgets all but the latest.
pub(crate) fn first_missed_repair(local: &Local, consensus: &Consensus, pipeline: &ApplyPipeline) -> Option<Repair> {
    let mut repairs = local.cluster_history.iter().filter_map(|(_, cluster)| cluster.repair);
    repairs.find(|repair| repair.index > consensus.snapshot_index() && !keeps_state(local, pipeline, *repair))
}

/// Whether this node's state is the one to keep. A durable state machine that is beyond the entry was
/// repaired before, and has only lost the snapshot file.
pub(crate) fn keeps_state(local: &Local, pipeline: &ApplyPipeline, repair: Repair) -> bool {
    repair.source == local.id || pipeline.applied() >= repair.index
}

/// The file in which this node saves its state before the repair at `index`.
pub(crate) fn backup_path(local: &Local, index: u64) -> PathBuf {
    local.config.log_dir.join(format!("node-{}/backups/before-repair-{index}.snapshot", local.id))
}

/// The latest repair that is both in the log's snapshot and in the state machine, or 0.
pub(crate) fn finished_repair(consensus: &Consensus, pipeline: &ApplyPipeline) -> u64 {
    let index = consensus.snapshot().map_or(0, |meta| meta.cluster.repair_index());
    Some(index).filter(|index| pipeline.applied_index() >= *index).unwrap_or(0)
}

pub(crate) fn send_notice(
    local: &Local,
    consensus: &Consensus,
    peers: &PeerTable,
    out: &mut Actions,
    to: NodeId,
    notice: RepairNotice,
) {
    if peers.listens_to(local, consensus, to) && peers.info(to).is_some_and(|info| info.connected && info.repairs) {
        out.send(to, PeerMessage::RepairNotice(notice));
    }
}

impl Repairs {
    /// The repair for which this node has to save a backup before its state may be replaced.
    pub(crate) fn backup_due(&self, local: &Local, consensus: &Consensus, pipeline: &ApplyPipeline) -> Option<u64> {
        let logged = pending_repair(local, consensus)
            .filter(|repair| !keeps_state(local, pipeline, *repair))
            .map_or(0, |repair| repair.index);
        let index = logged.max(self.offered_index);
        (index > consensus.snapshot_index().max(self.saved_index)).then_some(index)
    }

    pub(crate) fn backup_saved(&mut self, local: &Local, out: &mut Actions, index: u64) {
        (self.saved_index, self.failure, self.in_progress) = (index, None, true);
        out.events.push(Event::BackupSaved { index, path: backup_path(local, index).display().to_string() });
    }

    pub(crate) fn note_finished(&mut self, peer: NodeId, index: u64) {
        self.finished.insert(peer, index);
    }

    /// Reports a repair that this node has to carry out. Called at startup, and for each repair entry.
    pub(crate) fn announce(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions) {
        if let Some(Repair { index, source }) = pending_repair(local, consensus) {
            (self.failure, self.in_progress) = (None, true);
            out.events.push(Event::RepairStarted { index, source });
        }
    }

    /// Whether this member is known to have finished the latest repair. True if there has been none.
    pub(crate) fn has_finished(
        &self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        id: NodeId,
    ) -> bool {
        self.last_finished(local, consensus, pipeline, id) >= local.cluster.repair_index()
    }

    /// The latest repair that this member is known to have finished, or 0.
    pub(crate) fn last_finished(
        &self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        id: NodeId,
    ) -> u64 {
        match id == local.id {
            true => finished_repair(consensus, pipeline),
            false => self.finished.get(&id).copied().unwrap_or(0),
        }
    }

    /// Whether this node needs the snapshot of a repair, and is connected to no member that has it or can take it.
    pub(crate) fn is_stranded(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
    ) -> bool {
        pending_repair(local, consensus).is_some_and(|repair| {
            peers.reachable_start(local, consensus, repair.source).is_none()
                && self.donor(local, consensus, peers, pipeline, repair).is_none()
        })
    }

    /// The member to get the snapshot from: the source if possible, and otherwise any that has finished.
    pub(crate) fn donor(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        repair: Repair,
    ) -> Option<NodeId> {
        let able = local.cluster.member_ids().filter(|id| {
            self.has_finished(local, consensus, pipeline, *id)
                && peers.reachable_start(local, consensus, *id).is_some()
                && !peers.has_invalid_state(*id)
        });
        able.min_by_key(|id| *id != repair.source)
    }

    /// Reports the end of a repair that this process has worked on. Returns whether it has just ended.
    pub(crate) fn report_finished(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        out: &mut Actions,
        Repair { index, source }: Repair,
    ) -> bool {
        let has_ended = self.in_progress && self.has_finished(local, consensus, pipeline, local.id);
        if has_ended {
            (self.failure, self.in_progress) = (None, false);
            out.events.push(Event::RepairFinished { index, source });
        }
        has_ended
    }

    /// Asks the members that have not finished how far they are, and the donor for its snapshot.
    pub(crate) fn ask_members(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        out: &mut Actions,
        donor: Option<NodeId>,
    ) {
        for peer in local.cluster.member_ids() {
            if Some(peer) == donor || !self.has_finished(local, consensus, pipeline, peer) {
                let wants = if Some(peer) == donor { local.cluster.repair_index() } else { 0 };
                let finished = finished_repair(consensus, pipeline);
                let notice = RepairNotice { finished, asks: true, wants, wants_index: 0 };
                send_notice(local, consensus, peers, out, peer, notice);
            }
        }
    }

    /// Explains why this node cannot continue a repair, if it cannot.
    pub(crate) fn error(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
    ) -> Option<String> {
        let failure = self.failure.as_ref();
        if let Some((index, reason)) = self.backup_due(local, consensus, pipeline).zip(failure) {
            return Some(format!(
                "the repair at index {index} is paused, because this node cannot save its state as a backup: {reason}. Fix the cause, and the \
                 backup is retried automatically; or remove this member and let it join again under a new id"
            ));
        }
        let Repair { index, source } = pending_repair(local, consensus)?;
        let way_out = "or run `raftify_cli repair ADDR --from NODE` with another node";
        if let Some(reason) = failure {
            return Some(format!(
                "the repair at index {index} is paused, because its source cannot take a snapshot: {reason}. Fix the cause, and the snapshot \
                 is retried automatically; {way_out}"
            ));
        }
        self.is_stranded(local, consensus, peers, pipeline).then(|| {
            format!("the repair at index {index} is paused, because its source, node {source}, is not connected. Start that node, {way_out}")
        })
    }

    pub(crate) fn status(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
    ) -> Option<RepairStatus> {
        let repair = local.cluster.repair?;
        let phase = match pending_repair(local, consensus) {
            _ if self.has_finished(local, consensus, pipeline, local.id) => RepairPhase::Done,
            Some(_) if keeps_state(local, pipeline, repair) => RepairPhase::Snapshot,
            Some(_) if self.backup_due(local, consensus, pipeline).is_some() => RepairPhase::Backup,
            _ => RepairPhase::Transfer,
        };
        let saved = self.saved_index == repair.index;
        Some(RepairStatus {
            index: repair.index,
            source: repair.source,
            waiting_for: local
                .cluster
                .member_ids()
                .filter(|id| !self.has_finished(local, consensus, pipeline, *id))
                .collect(),
            phase,
            backup: saved.then(|| backup_path(local, repair.index).display().to_string()),
            error: self.error(local, consensus, peers, pipeline),
        })
    }
}
