//! Routes the steps of an erasure between the host and its feature (S58, erasure).

use prost::Message as _;

use super::Core;
use crate::types::entry::Entry;
use crate::types::erasure::{ErasureOptions, ErasureReport};

impl Core {
    pub(super) fn apply_erasure(&mut self, entry: &Entry) {
        let options = ErasureOptions::decode(entry.data.as_ref()).unwrap_or_default();
        let erasure = self.local.cluster.erasure.unwrap_or_default().followed_by(entry.index, options);
        self.change_cluster(entry.index, |cluster| cluster.erasure = Some(erasure));
    }

    /// Must precede every snapshot. It also follows a finished erasure, because the table may have been replaced.
    pub(super) fn erase_results(&mut self) {
        if let Some(erasure) = self.local.cluster.erasure {
            self.pipeline.sessions.erase_results(erasure.index);
        }
    }

    pub(super) fn advance_erasure(&mut self) {
        let Core { local, consensus, peers, pipeline, snapshots, writes, erasures, .. } = self;
        erasures.advance(local, consensus, peers, pipeline, snapshots, writes);
    }

    /// Ends the step `Seal`. The log's older files have no entry after `last_index`.
    pub fn log_sealed(&mut self, last_index: u64) {
        self.erasures.sealed(&self.local, last_index);
    }

    /// Ends the step `Purge`. `saved_states` are the paths of the saved states that remain.
    pub fn files_purged(&mut self, saved_states: Vec<String>) {
        if let Some(index) = self.erasures.purged(saved_states) {
            self.local.identity.erased_index = index;
            self.writes.extra().identity = Some(self.local.identity.clone());
            self.are_reports_due = true;
        }
    }

    /// Ends either step. The erasure is retried.
    pub fn erasure_step_failed(&mut self, reason: String) {
        self.erasures.failed(&self.local, reason);
    }

    /// Notes the paths of the saved states at startup.
    pub fn report_saved_states(&mut self, saved_states: Vec<String>) {
        self.erasures.saved_states = saved_states;
    }

    pub(super) fn erasure_report(&self) -> ErasureReport {
        let Core { local, consensus, snapshots, .. } = self;
        let pause = || self.disk.not_serving(local, consensus).map(|error| error.message);
        self.erasures.report(local, consensus, snapshots, self.program.held_back_because(local).or_else(pause))
    }
}
