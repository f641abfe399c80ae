//! Storage problems that do not stop the node: a short disk, and a snapshot from the leader that could not be stored.

use super::Driver;
use crate::disk::DiskState;
use crate::error::{Error, ErrorCode};

impl Driver {
    pub(super) fn snapshot_not_stored(&mut self, index: u64, error: &Error) {
        // Other errors come from the sender or the network, and the next attempt may succeed.
        if matches!(error.code, ErrorCode::DiskFull | ErrorCode::Storage) {
            self.core.disk.snapshot_not_stored(index, error.message.clone());
        }
    }

    /// Logs when the disk becomes short or paused, and when that ends. Called with each tick.
    pub(super) fn log_disk_state(&mut self) {
        // A busy node often moves between low and ok.
        let state = self.core.disk.state().max(DiskState::Low);
        if std::mem::replace(&mut self.disk_state, state).max(DiskState::Low) == state {
            return;
        }
        match self.core.status().error.filter(|_| state > DiskState::Low) {
            Some(reason) => self.log(slog::Level::Error, "storage", || reason),
            None => self.log(slog::Level::Info, "storage", || "the disk has room again".into()),
        }
    }
}
