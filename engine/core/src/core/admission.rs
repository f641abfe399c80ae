//! Passes the node's progress to admission control (S39, admission).

use super::Core;

impl Core {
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
        let count = self.requests.take_overload_timeouts();
        self.note_overload_timeouts(count);
    }

    /// Counts calls that have failed for overload, on this node or in one of its clients.
    pub fn note_overload_timeouts(&mut self, count: u64) {
        let status = &mut self.prepare.admission.status;
        if count > 0 {
            status.timeouts = status.timeouts.saturating_add(count);
            status.note_rejection(self.local.now);
        }
    }
}
