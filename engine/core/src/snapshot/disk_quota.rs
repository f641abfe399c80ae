//! Backpressure that keeps a follower's log within `disk_quota`.
//!
//! A follower that catches up receives entries faster than it can apply them and take snapshots. So it
//! accepts only as many entries as fit, and treats the rest as lost. The leader sends them again.
//!
//! Invariant: entries are held off only while work that does not depend on them is in progress: a write, or a
//! snapshot that frees space.

use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::log_cache::log_bytes;
use crate::snapshot::Snapshots;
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
}
