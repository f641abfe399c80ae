//! Taking this node's own snapshots and backups (S6, snapshot before log).

use std::path::PathBuf;
use std::sync::Arc;

use super::Core;
use crate::repair::pending_repair;
use crate::snapshot::repair::{BackupFor, backup_file};
use crate::snapshot::{SnapshotFile, snapshot_info};
use crate::types::cluster::ClusterState;
use crate::types::error::{Error, ErrorCode};
use crate::types::log_state::SnapshotMeta;
use crate::types::request::Reply;
use crate::types::status::Event;
use crate::types::verification::ReplacedState;

impl Core {
    /// The snapshot that the log references, if any.
    pub fn snapshot(&self) -> Option<Arc<SnapshotMeta>> {
        self.consensus.snapshot()
    }

    /// Notes how far this node's archivers have read, and stores what it knows about all of them.
    pub(super) fn update_archive_position(&mut self) {
        let position = &mut self.snapshots.archive_position;
        let may_go_back = self.is_archiver_starting && position.needs_log(&self.consensus);
        if let Some(index) = self.archived_index.filter(|_| !may_go_back) {
            // A client can ask for any index.
            position.advance_to(index.min(self.consensus.commit_index()));
        }
        position.store_if_due(&mut self.local, &self.consensus, &mut self.writes);
    }

    /// Takes a snapshot if one is due: by entry count, size or time, because a member needs one, or on
    /// request.
    pub(crate) fn consider_snapshot(&mut self) {
        self.snapshots.end_turn();
        self.snapshots.archived_index = self.archived_index;
        if self.snapshots.is_storing() || self.local.removed.is_some() {
            return;
        }
        // Raft keeps asking while a snapshot is being made, which must not cause a second one.
        if self.consensus.log_mut().take_wanted_snapshot().is_some() {
            self.snapshots.schedule();
        }
        if !self.snapshots.is_idle() {
            return;
        }
        let is_machine_waiting = self.pipeline.queued() == self.applicable() && !self.program.lacks_version();
        let is_machine_stuck =
            self.pipeline.queued() == self.applicable() && (self.program.lacks_version() || self.is_sealed());
        let Core { local, consensus, pipeline, snapshots, repairs, requests, writes, out, .. } = self;
        if !snapshots.snapshot_for_repair(local, consensus, pipeline, repairs, out, is_machine_waiting)
            && pipeline.suspect.is_none()
            && !local.has_invalid_state()
        {
            if self.backup_wanted.is_none() || snapshots.is_urgent(local, consensus) {
                snapshots.compact_on_request(local, consensus, pipeline, writes);
                snapshots.snapshot_if_due(local, consensus, pipeline, requests, out);
                if is_machine_stuck {
                    snapshots.end_waits_for_replay(local, consensus, pipeline, requests);
                }
            }
            if let Some(index) = self.backup_wanted {
                snapshots.begin_stream(local, consensus, pipeline, out, index);
            }
        }
    }

    /// Whether snapshot request `id` is the one for [`Core::backup_wanted`].
    pub fn is_streamed(&self, id: u64) -> bool {
        self.snapshots.in_progress(id).is_some_and(|making| making.is_streamed)
    }

    /// Whether a stored snapshot, a repair or a restore is waiting.
    pub fn has_urgent_snapshot_work(&self) -> bool {
        let Core { local, consensus, pipeline, snapshots, .. } = self;
        snapshots.is_urgent(local, consensus) || pending_repair(local, consensus).is_some() || pipeline.restoring()
    }

    /// Returns the header of the snapshot in progress: index, term and cluster.
    pub fn snapshot_header(&self, id: u64) -> Option<(u64, u64, ClusterState)> {
        let making = self.snapshots.in_progress(id)?;
        Some((making.jump_to.unwrap_or(making.index), making.term, making.cluster.clone()))
    }

    /// Returns the client session table, which follows the state at the end of the file. Called once the
    /// state machine has answered all earlier requests.
    pub fn snapshot_sessions(&self, id: u64) -> Option<Vec<u8>> {
        self.snapshots.in_progress(id).map(|m| m.sessions.encode())
    }

    /// Records a snapshot in the log, once its file is complete and synced.
    pub fn snapshot_made(&mut self, id: u64, file: SnapshotFile) {
        let Some(making) = self.snapshots.take_in_progress(id).filter(|making| !making.is_streamed) else { return };
        match making.backup_for {
            Some(BackupFor::Repair(index)) => self.repairs.backup_saved(&self.local, &mut self.out, index),
            Some(reason @ BackupFor::CatchUp(source)) => {
                let backup = backup_file(&self.local, reason, making.index).display().to_string();
                self.report_replaced_state(ReplacedState { index: making.index, source, backup });
            }
            None => {
                let Core { local, consensus, writes, requests, snapshots, .. } = self;
                snapshots.record_snapshot(local, consensus, writes, requests, making, file);
            }
        }
    }

    pub fn snapshot_failed(&mut self, id: u64, reason: String) {
        let Some(making) = self.snapshots.take_in_progress(id).filter(|making| !making.is_streamed) else { return };
        self.snapshots.note_failure(&self.local, &reason);
        if let Some(BackupFor::CatchUp(_)) = making.backup_for {
            self.snapshots.catch_up.failure = Some(reason.clone());
        } else if making.backup_for.is_some()
            || pending_repair(&self.local, &self.consensus).is_some_and(|repair| repair.index <= making.index)
        {
            self.repairs.failure = Some(reason.clone());
        }
        for request in making.asked {
            let error = Error::not_done(ErrorCode::SnapshotFailed, reason.clone());
            self.requests.complete(request, Err(error.with_index(making.index)));
        }
        self.out.events.push(Event::SnapshotFailed { index: making.index, reason });
    }

    /// Deletes old log entries and files, now that the write that records the snapshot is durable (S6
    /// snapshot before log).
    pub(crate) fn snapshot_named(&mut self, meta: Arc<SnapshotMeta>, compact_to: u64) {
        let asked = self.snapshots.finish_naming();
        if self.snapshots.is_wanted_by_log(&self.consensus, meta.index)
            && self.snapshots.compact(&mut self.consensus, &mut self.out, &meta, compact_to)
        {
            self.snapshot_installed(Arc::clone(&meta));
        }
        for request in asked {
            self.requests.complete(request, Ok(Reply::Snapshot(snapshot_info(&meta))));
        }
    }

    /// If snapshot request `id` is a backup, returns the path of its file. An existing file must be kept.
    pub fn backup_destination(&self, id: u64) -> Option<PathBuf> {
        let making = self.snapshots.in_progress(id)?;
        making.backup_for.map(|reason| backup_file(&self.local, reason, making.index))
    }

    /// Reports a catch-up backup until it is acknowledged. At startup, call this for each unacknowledged one.
    pub fn report_replaced_state(&mut self, state: ReplacedState) {
        self.out.events.push(Event::StateReplaced(state.clone()));
        self.snapshots.catch_up.saved(state);
    }
}

// Keeps the node within its disk space (S38, disk space).

impl Core {
    /// Updates the room, and frees space if that is short. The log cache must have every accepted entry.
    pub(super) fn manage_disk(&mut self) {
        let Core { local, consensus, peers, pipeline, snapshots, writes, requests, disk, out, .. } = self;
        if !disk.needs_update(consensus, snapshots.is_storing()) {
            return;
        }
        let was_behind = disk.was_behind();
        let work = snapshots.work(local, consensus, pipeline);
        local.disk = disk.update(local, consensus, peers, pipeline, work, out);
        snapshots.free_space(consensus, pipeline, writes, disk.snapshot_advice());
        if let Some(error) = disk.not_serving(local, consensus).filter(|_| !was_behind) {
            requests.end_calls_from(consensus.last_index().saturating_add(1), &error);
        }
    }
}
