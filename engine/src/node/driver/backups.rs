//! The clients that wait for a streamed backup, and the one that is receiving it.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use crate::core::{Core, SnapshotFile};
use crate::snapshots::Destination;
use crate::transport::types::backup_stream::{BackupControl, BackupRequest};

#[derive(Default)]
pub(super) struct Backups {
    waiting: VecDeque<BackupRequest>,
    /// The id of its snapshot request, and its index.
    running: Option<(u64, u64, BackupControl)>,
    /// The state machine's index at the last tick, if it had entries to apply then.
    busy_at: Option<u64>,
}

impl Backups {
    pub fn add(&mut self, core: &mut Core, request: BackupRequest) {
        self.waiting.push_back(request);
        self.ask(core);
    }

    fn ask(&self, core: &mut Core) {
        core.backup_wanted = self.waiting.front().map(|request| request.index);
    }

    /// Returns where the snapshot that the core has just requested goes.
    pub fn destination(&mut self, core: &mut Core, id: u64, index: u64) -> Destination {
        let Some(request) = core.is_streamed(id).then(|| self.waiting.pop_front()).flatten() else {
            return core.backup_destination(id).map_or(Destination::Stored, Destination::Backup);
        };
        self.ask(core);
        self.running = Some((id, index, request.control));
        Destination::Stream(Box::new(request.pipe))
    }

    /// Passes on the result of a snapshot request, and tells its client, if it has one.
    pub fn ended(&mut self, id: u64, result: Result<SnapshotFile, String>) -> Result<SnapshotFile, String> {
        if let Some((_, index, control)) = self.running.take_if(|(running, ..)| *running == id) {
            let _ = control.done.send(result.clone().map(|_| index));
        }
        result
    }

    /// Forgets the clients that have left, and tells the running backup whether other work waits for it. SQL stops
    /// applying while a snapshot keeps its write-ahead log full, and the push form does so during any snapshot.
    pub fn tick(&mut self, core: &mut Core) {
        self.waiting.retain(|request| !request.control.done.is_closed());
        if core.has_invalid_state() {
            for request in self.waiting.drain(..) {
                let _ = request.control.done.send(Err("this node's state is invalid; use another member".into()));
            }
        }
        self.ask(core);
        let Some((.., control)) = &self.running else { return };
        let at = core.positions();
        let busy_at = (at.applied < at.core_applied).then_some(at.applied);
        let is_stalled = std::mem::replace(&mut self.busy_at, busy_at) == busy_at && busy_at.is_some();
        let is_blocking = is_stalled || !self.waiting.is_empty() || core.has_urgent_snapshot_work();
        control.flags.is_blocking.store(is_blocking, Ordering::Relaxed);
    }
}
