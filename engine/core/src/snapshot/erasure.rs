//! The snapshot and the compaction that an erasure needs (S58, erasure).

use super::Snapshots;
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::replication::pending_writes::PendingWrites;

impl Snapshots {
    /// Schedules a snapshot, once it would include `index`.
    pub(crate) fn schedule_at(&mut self, pipeline: &ApplyPipeline, index: u64) {
        self.wanted |= self.is_idle() && pipeline.snapshot_index() >= index;
    }

    /// Why no snapshot can be taken, if that is known.
    pub(crate) fn obstacle(&self) -> Option<&String> {
        self.disk.no_room.as_ref().or(self.last_failure.as_ref())
    }

    /// Whether an archiver, running or not, has yet to read the entry at `index` from this log.
    pub(crate) fn archiver_needs(&self, consensus: &Consensus, index: u64) -> bool {
        let position = self.archive_position.needs_log(consensus).then(|| self.archive_position.index());
        let mut positions = position.into_iter().chain(self.archived_index);
        index >= consensus.log().first() && positions.any(|read| read < index)
    }

    /// Drops the entries up to `index`, which the log's snapshot includes. Returns false while this node may need them, or
    /// an older snapshot.
    pub(crate) fn compact_through(
        &mut self,
        consensus: &mut Consensus,
        pipeline: &ApplyPipeline,
        writes: &mut PendingWrites,
        index: u64,
    ) -> bool {
        let is_settled = self.naming_index == 0 && self.installing.is_none() && self.lost.is_none();
        // A received snapshot may have overtaken this node's own.
        let writes_older = self.making.as_ref().is_some_and(|making| making.index < index);
        let has_applied = !pipeline.restoring() && pipeline.applied_index().min(pipeline.queued()) >= index;
        if !is_settled || writes_older || !has_applied {
            return false;
        }
        if index >= consensus.log().first() {
            consensus.log_mut().compact(index);
            writes.compact(index);
        }
        true
    }
}
