//! Keeps the node within its disk space (S38, disk space).

use super::Core;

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
