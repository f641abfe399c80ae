//! Acts on the host's checks of the node's files (S51, own files).

use super::Core;
use crate::types::error::Error;

impl Core {
    /// Whether a snapshot request waits for a check that has not begun. See [`Core::checks_files`].
    pub fn awaits_file_check(&self) -> bool {
        self.snapshots.awaits_check()
    }

    /// Records that a check begins. Only one may run at a time.
    pub fn begin_file_check(&mut self) {
        self.snapshots.begin_check();
    }

    /// Lets the snapshot requests from before the check proceed, or fails them.
    pub fn end_file_check(&mut self, result: Result<(), Error>) {
        self.snapshots.end_check(&mut self.requests, result);
    }

    /// Schedules a new snapshot, because the file at `index` is missing or damaged. Returns false if the log already
    /// references another snapshot, or if the loss is known.
    pub fn snapshot_lost(&mut self, index: u64, reason: String) -> bool {
        let is_new = self.consensus.snapshot_index() == index && self.snapshots.lost.is_none();
        if is_new {
            self.snapshots.lost = Some(reason);
        }
        is_new
    }

    /// What is wrong with the file of the log's snapshot, until another one has replaced it.
    pub fn lost_snapshot(&self) -> Option<&str> {
        self.snapshots.lost.as_deref()
    }

    /// Tries to replace a lost snapshot now, even if the last attempt has just failed.
    pub fn retry_lost_snapshot(&mut self) {
        if self.snapshots.lost.is_some() {
            self.snapshots.end_backoff();
        }
    }

    /// Whether a lost snapshot is being replaced, or is about to be.
    pub fn is_replacing_snapshot(&self) -> bool {
        let Core { local, pipeline, snapshots, .. } = self;
        let is_member = local.removed.is_none() && local.failed.is_none();
        let has_valid_state = pipeline.suspect.is_none() && !local.has_invalid_state();
        let can_begin = is_member && has_valid_state && snapshots.may_succeed(local);
        snapshots.lost.is_some() && (snapshots.is_storing() || can_begin)
    }
}
