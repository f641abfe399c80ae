//! Frees the trailing log and the fallback snapshot when the disk is low (S38, disk space).

use super::disk_quota::takes_snapshots;
use super::Snapshots;
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::disk::{SnapshotAdvice, SnapshotWork};
use crate::local::Local;
use crate::log_cache::entry_bytes;
use crate::replication::pending_writes::PendingWrites;

impl Snapshots {
    pub(crate) fn work(&self, local: &Local, consensus: &Consensus, pipeline: &ApplyPipeline) -> SnapshotWork {
        let entries = pipeline.snapshot_index().saturating_sub(consensus.snapshot_index());
        let is_automatic = takes_snapshots(local);
        SnapshotWork {
            is_running: !self.is_idle(),
            is_automatic,
            may_begin: is_automatic && entries > 0 && pipeline.suspect.is_none(),
            is_backing_off: local.now < self.not_before,
            has_failed: self.last_failure.is_some(),
            log_bytes: entry_bytes(entries, self.bytes_since.saturating_sub(pipeline.staged_bytes())),
        }
    }

    pub(crate) fn free_space(
        &mut self,
        consensus: &mut Consensus,
        pipeline: &ApplyPipeline,
        writes: &mut PendingWrites,
        advice: SnapshotAdvice,
    ) {
        self.disk = advice;
        let is_settled = self.naming_index == 0 && self.installing.is_none() && !pipeline.is_replaced();
        let Some(snapshot) = consensus.snapshot().filter(|_| is_settled) else { return };
        // A durable state machine may still need entries before the snapshot, and so may the recipient of an older one.
        let needed = self.sending.values().copied().chain([pipeline.applied(), pipeline.queued()]);
        let compact_to = needed.fold(snapshot.index, u64::min);
        let compacts = self.disk.drops_trailing && compact_to >= consensus.log().first();
        if compacts {
            consensus.log_mut().compact(compact_to);
            writes.compact(compact_to);
        }
        if compacts || self.disk.drops_older {
            self.prune = Some(snapshot);
        }
    }

    pub(crate) fn drops_fallback(&self) -> bool {
        self.disk.drops_older
    }
}
