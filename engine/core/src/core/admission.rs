//! Passes the node's progress to admission control (S39, admission).

use super::Core;
use crate::clock::Micros;
use crate::types::machine::BatchTime;

impl Core {
    /// Reports the times of a batch of commands. Call it just before passing on the answer to that batch.
    pub fn note_batch_time(&mut self, time: BatchTime) {
        self.prepare.admission.meter.note_batch_time(time);
    }

    pub(super) fn observe_load(&mut self) {
        let applied_index = self.applied();
        self.prepare.admission.observe(&self.local, self.consensus.commit_index(), applied_index);
    }

    pub(super) fn observe_members(&mut self) {
        if self.is_leader() {
            let applied_index = self.applied();
            self.prepare.admission.observe_members(&self.local, &self.consensus, &self.peers, applied_index);
        }
    }

    pub(super) fn count_overload_timeouts(&mut self) {
        for timeout in self.requests.take_overload_timeouts() {
            self.count_rejections(1, timeout);
        }
    }

    /// Counts calls that have failed for overload in one of this node's clients.
    pub fn note_overload_timeouts(&mut self, count: u64) {
        if count > 0 {
            self.count_rejections(count, None);
        }
    }

    fn count_rejections(&mut self, count: u64, timeout: Option<Micros>) {
        let status = &mut self.prepare.admission.status;
        status.timeouts = status.timeouts.saturating_add(count);
        status.note_rejection(self.local.now, timeout);
    }
}
