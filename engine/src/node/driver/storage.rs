//! Storage problems that do not stop the node, but belong in its status: a full disk, and a snapshot
//! from the leader that could not be stored.

use std::time::Duration;

use tokio::time::Instant;

use super::Driver;
use crate::error::{Error, ErrorCode};
use crate::log::files::{disk_reserve, disk_space};
use crate::node::open::directory;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct StorageWatch {
    checked_at: Option<Instant>,
    /// The index of the last snapshot that could not be stored, and the reason.
    not_stored: Option<(u64, String)>,
}

impl Driver {
    pub(super) fn snapshot_not_stored(&mut self, index: u64, error: &Error) {
        // Other errors come from the sender or the network, and the next attempt may succeed.
        if matches!(error.code, ErrorCode::DiskFull | ErrorCode::Storage) {
            self.storage.not_stored = Some((index, format!("it cannot catch up: {}", error.message)));
        }
    }

    /// Updates the storage error in the node's status. Called with each tick.
    pub(super) fn watch_storage(&mut self, now: Instant) {
        if self.storage.checked_at.is_some_and(|at| now.duration_since(at) < CHECK_INTERVAL) {
            return;
        }
        self.storage.checked_at = Some(now);
        let commit = self.core.positions().commit;
        self.storage.not_stored.take_if(|(index, _)| *index <= commit);
        let full = || {
            let path = directory(&self.options);
            let (free, _) = disk_space(&path).filter(|(free, size)| *free < disk_reserve(*size))?;
            Some(format!(
                "the disk of {} is full ({free} bytes free), and the node will stop when its log has to grow; \
                 free space on it",
                path.display()
            ))
        };
        let error = self.storage.not_stored.as_ref().map(|(_, reason)| reason.clone()).or_else(full);
        self.core.set_storage_error(error);
    }
}
