//! Keeps the log within its disk space. A low disk frees the trailing log and the fallback snapshot (S38, disk space),
//! and `disk_quota` applies backpressure.
//!
//! A follower that catches up receives entries faster than it can apply them and take snapshots. So it
//! accepts only as many entries as fit, and treats the rest as lost. The leader sends them again.
//!
//! Invariant: entries are held off only while work that does not depend on them is in progress: a write, or a
//! snapshot that frees space.

use super::Snapshots;
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::disk::{SnapshotAdvice, SnapshotWork};
use crate::local::Local;
use crate::log_cache::{entry_bytes, log_bytes};
use crate::replication::pending_writes::PendingWrites;
use crate::types::entry::Entry;

/// Whether snapshots are taken automatically.
pub(super) fn takes_snapshots(local: &Local) -> bool {
    let config = &local.config;
    config.snapshot_entries > 0 || config.snapshot_bytes > 0 || config.snapshot_interval.is_some()
}

impl Snapshots {
    /// Returns how many of these received entries the log has room for now.
    pub(crate) fn admit(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        entries: &[Entry],
    ) -> usize {
        let Some(quota) = local.config.disk_quota.filter(|_| takes_snapshots(local)) else { return entries.len() };
        let (snapshot, committed) = (consensus.snapshot_index(), consensus.commit_index());
        let can_compact = pipeline.snapshot_index_within(committed) > snapshot && pipeline.suspect.is_none();
        // The rest of the quota is for trailing entries, and for spare and partly filled segments.
        let limit = (quota / 8).saturating_mul(3);
        let log = consensus.log();
        let stored = log.bytes_after(snapshot);
        // One write must fit into a segment of the usual size: an oversized segment is freed only as a whole.
        let persisted = consensus.persisted_index();
        let unwritten = if persisted < log.last() { log.bytes_after(persisted) } else { 0 };
        for (count, entry) in entries.iter().enumerate() {
            let admitted = self.admitted_bytes.saturating_add(log_bytes(entry));
            if can_compact && stored.saturating_add(admitted) > limit {
                self.wanted |= self.is_idle() && pipeline.queued() >= committed;
                self.out_of_room = true;
                return count;
            }
            let writing = unwritten > 0 || self.admitted_bytes > 0;
            if writing && unwritten.saturating_add(admitted) > quota / 10 {
                return count;
            }
            self.admitted_bytes = admitted;
        }
        entries.len()
    }

    /// Records that the log cache now has the entries that were admitted in this turn.
    pub(crate) fn end_turn(&mut self) {
        self.admitted_bytes = 0;
    }

    pub(crate) fn work(&self, local: &Local, consensus: &Consensus, pipeline: &ApplyPipeline) -> SnapshotWork {
        let entries = pipeline.snapshot_index().saturating_sub(consensus.snapshot_index());
        let is_automatic = takes_snapshots(local);
        SnapshotWork {
            is_running: self.is_storing(),
            is_automatic,
            may_begin: is_automatic && entries > 0 && pipeline.suspect.is_none() && !local.has_invalid_state(),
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
