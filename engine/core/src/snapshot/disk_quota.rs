//! Backpressure that keeps a follower's log within `disk_quota`.
//!
//! A follower that catches up receives entries faster than it can apply them and take snapshots. So it
//! accepts only as many entries as fit, and treats the rest as lost. The leader sends them again.
//!
//! Invariant: entries are held off only while work that does not depend on them is in progress: a write, or a
//! snapshot that frees space.

use crate::log_cache::log_bytes;
use crate::types::entry::Entry;
use crate::Core;

impl Core {
    /// Whether snapshots are taken automatically.
    pub(super) fn takes_snapshots(&self) -> bool {
        let config = &self.config;
        config.snapshot_entries > 0 || config.snapshot_bytes > 0 || config.snapshot_interval.is_some()
    }

    /// Returns how many of these received entries the log has room for now.
    pub(crate) fn admit(&mut self, entries: &[Entry]) -> usize {
        let Some(quota) = self.config.disk_quota.filter(|_| self.takes_snapshots()) else { return entries.len() };
        let (snapshot, committed) = (self.snapshot_index(), self.raw.raft.raft_log.committed);
        let can_compact = committed > snapshot && self.divergence.suspect.is_none();
        // The rest of the quota is for trailing entries, and for spare and partly filled segments.
        let limit = (quota / 8).saturating_mul(3);
        let log = self.raw.store();
        let stored = log.bytes_after(snapshot);
        // One write must fit into a segment of the usual size: an oversized segment is freed only as a whole.
        let persisted = self.raw.raft.raft_log.persisted;
        let unwritten = if persisted < log.last() { log.bytes_after(persisted) } else { 0 };
        for (count, entry) in entries.iter().enumerate() {
            let admitted = self.snapshots.admitted_bytes.saturating_add(log_bytes(entry));
            if can_compact && stored.saturating_add(admitted) > limit {
                let idle = self.snapshots.making.is_none() && self.snapshots.naming_index == 0;
                self.snapshots.wanted |= idle && self.pipeline.queued() >= committed;
                self.snapshots.out_of_room = true;
                return count;
            }
            let writing = unwritten > 0 || self.snapshots.admitted_bytes > 0;
            if writing && unwritten.saturating_add(admitted) > quota / 10 {
                return count;
            }
            self.snapshots.admitted_bytes = admitted;
        }
        entries.len()
    }
}
