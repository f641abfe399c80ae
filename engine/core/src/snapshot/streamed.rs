//! Backups that go from the state machine straight to a client. They store nothing, and compact nothing.
//!
//! A node takes one snapshot at a time, and the client sets the pace of this kind. So the host ends it if it holds up
//! other work.

use super::disk::takes_snapshots;
use super::index_jump::pending_jump;
use super::{SnapshotInProgress, Snapshots, fills_quota, header_at, is_machine_ahead, trailing_bytes};
use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::local::Local;

impl Snapshots {
    /// Begins a streamed backup, if the state machine has been given everything up to `index`.
    pub(crate) fn begin_stream(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &mut ApplyPipeline,
        out: &mut Actions,
        index: u64,
    ) {
        let at = pipeline.snapshot_index();
        let is_settled = !is_machine_ahead(local, pipeline) && !pipeline.is_replaced();
        if at < index || !self.is_idle() || !is_settled || pending_jump(local, consensus).is_some() {
            return;
        }
        if let Some((term, cluster)) = header_at(local, consensus, at) {
            let making = SnapshotInProgress::request(pipeline, out, at, term, cluster);
            self.making = Some(SnapshotInProgress { is_streamed: true, ..making });
        }
    }

    /// Whether a snapshot is being written to the disk, or recorded.
    pub(crate) fn is_storing(&self) -> bool {
        self.making.as_ref().is_some_and(|making| !making.is_streamed) || self.naming_index != 0
    }

    /// Whether a stored snapshot is possible, and should not wait for a streamed one.
    pub(crate) fn is_urgent(&self, local: &Local, consensus: &Consensus) -> bool {
        let usual_bytes = trailing_bytes(local).max(consensus.snapshot().map_or(0, |meta| meta.size));
        let is_overdue = takes_snapshots(local) && self.bytes_since / 4 > usual_bytes;
        let is_wanted = self.wanted || !self.asked.is_empty() || self.catch_up.due(local.core_applied).is_some();
        let needs_room = self.disk.is_due || fills_quota(local, 0, self.bytes_since);
        // If a lost snapshot cannot be written, a backup is the only way to save the state.
        let is_lost = self.lost.is_some() && self.last_failure.is_none();
        self.disk.no_room.is_none() && (is_wanted || is_lost || needs_room || is_overdue)
    }
}
