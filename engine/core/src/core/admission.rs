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
        let status = &mut self.prepare.admission.status;
        let count = self.requests.take_overload_timeouts();
        if count > 0 {
            status.timeouts = status.timeouts.saturating_add(count);
            status.note_rejection(self.local.now);
        }
    }
}
