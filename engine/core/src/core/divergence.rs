//! Acts on the comparison of outcomes between nodes (S17, divergence).

use super::Core;
use crate::canary::record_divergence;
use crate::divergence::compare::Judgement;
use crate::divergence::restart::remedy;
use crate::peers::languages::languages;
use crate::types::cluster::NodeId;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::status::Event;
use crate::types::wire::{DigestAnswer, DigestReport};

impl Core {
    pub fn receive_digest_report(&mut self, from: NodeId, report: &DigestReport) {
        if self.hears(from) {
            let Core { local, consensus, pipeline, divergence, out, .. } = self;
            let judgement = divergence.compare_report(local, consensus, pipeline, out, from, report);
            self.follow_judgement(judgement);
        }
    }

    pub fn receive_digest_answer(&mut self, from: NodeId, answer: &DigestAnswer) {
        if self.hears(from) {
            let Core { local, consensus, pipeline, divergence, out, .. } = self;
            let judgement = divergence.follow_answer(local, consensus, pipeline, out, from, answer);
            self.follow_judgement(judgement);
        }
    }

    pub(super) fn follow_judgement(&mut self, judgement: Option<Judgement>) {
        let (index, reason) = match judgement {
            Some(Judgement::Diverged { index, reason }) => (index, reason),
            Some(Judgement::Cleared) => return self.clear_suspect(),
            None => return,
        };
        // A canary is held back instead, so that it keeps voting and a rollback heals it (S48, canary). An outvoted
        // node is expected to differ, and needs to run for its repair.
        self.set_releases(record_divergence(&self.local, &self.peers, index));
        if self.local.withholds_state() {
            return;
        }
        let languages = languages(&self.local, &self.peers).map_or_else(String::new, |them| {
            format!(". A possible cause is that {them}: start all members with the same version")
        });
        let text = format!(
            "{reason} for the command at index {index}, so this node's state has diverged. Find out why `apply` \
             is not deterministic (time, randomness, a file, a version), then {}{languages}",
            remedy(index, self.consensus.snapshot_index(), self.pipeline.is_durable())
        );
        self.stop_as_diverged(index, text);
    }

    pub(super) fn stop_as_diverged(&mut self, index: u64, text: String) {
        self.consensus.step_down();
        self.out.events.push(Event::StateDiverged { node_id: self.local.id, index });
        self.fail(Error::new(ErrorCode::StateDiverged, Committed::Unknown, text).with_index(index));
    }

    /// Clears the suspicion of divergence, and answers the reads that waited for it. A state machine that
    /// starts empty reapplies the command on every start, so it becomes suspect again each time until a
    /// snapshot covers the command.
    pub(super) fn clear_suspect(&mut self) {
        self.pipeline.suspect = None;
        self.out.suspicion_ended = self.pipeline.is_durable();
        self.reads.complete_applied_reads(&self.pipeline, &mut self.requests, &mut self.queries);
    }

    /// Returns the notes to be kept for the next start, or `None` for a machine that starts empty.
    pub fn digest_notes(&self) -> Option<Vec<u8>> {
        self.pipeline.digest_notes()
    }
}
