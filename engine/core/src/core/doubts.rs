//! Acts on this node's doubtful rejections, and answers the members' questions about theirs (S17, divergence).

use super::Core;
use crate::apply::answers::AppliedBatch;
use crate::divergence::votes::{self, Verdict};
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode};
use crate::types::member_report::DoubtReport;

impl Core {
    /// Must be called before the batch's requests are completed.
    pub(super) fn open_doubts(&mut self, batch: &AppliedBatch) {
        for index in self.doubts.open_batch(&batch.outcomes, self.pipeline.applied()) {
            self.requests.withhold_rejection(index);
            self.are_reports_due = true;
        }
        self.pipeline.result_digest.withhold_from(self.doubts.first_refutable(&self.local));
    }

    pub(super) fn settle_doubts(&mut self) {
        if !self.doubts.has_open() || self.local.failed.is_some() {
            return;
        }
        while let Some((index, verdict)) =
            self.doubts.settle_next(&self.local, &self.consensus, &self.peers, &self.pipeline.result_digest)
        {
            match verdict {
                Verdict::Confirmed => self.requests.confirm_rejection(index),
                Verdict::Undecided => self.requests.discard_rejection(index),
                Verdict::Refuted => {
                    return self.stop_as_diverged(index, refuted_text(index, self.pipeline.is_durable()));
                }
            }
            self.are_reports_due = true;
        }
        self.pipeline.result_digest.withhold_from(self.doubts.first_refutable(&self.local));
    }

    /// Ends the doubts about a state that was replaced.
    pub(super) fn drop_doubts(&mut self) {
        for index in self.doubts.restored() {
            self.requests.discard_rejection(index);
        }
    }

    fn questions_of(&self, member: NodeId) -> &[u64] {
        let report = self.peers.report(member).filter(|_| self.peers.is_connected(member));
        report.and_then(|it| it.doubts.as_deref()).map_or(&[], |doubts| &doubts.questions)
    }

    /// Sends the reports early if a member waits for an answer.
    pub(super) fn answer_doubts_soon(&mut self) {
        self.are_reports_due |= self.local.cluster.member_ids().any(|id| !self.questions_of(id).is_empty());
    }

    pub(super) fn doubt_report(&self, to: NodeId) -> DoubtReport {
        let is_stuck = self.program.is_held_back()
            || self.writes.hung()
            || self.disk.not_serving(&self.local, &self.consensus).is_some();
        let last_applicable = if is_stuck { self.pipeline.queued() } else { u64::MAX };

        let answers = votes::answers(&self.local, &self.pipeline.result_digest, last_applicable, self.questions_of(to));
        DoubtReport { questions: self.doubts.questions(), ..answers }
    }

    /// Whether the file of snapshot request `id` must not be completed yet, because it includes a doubtful rejection.
    /// The wait is bounded, and later rejections do not extend it.
    pub fn must_delay_snapshot(&self, id: u64) -> bool {
        let making = self.snapshots.in_progress(id);
        making.zip(self.doubts.first_unstorable()).is_some_and(|(making, index)| index <= making.index)
    }

    /// A graceful stop does not wait for such a snapshot, so that the next start applies the command again.
    pub(super) fn final_snapshot_error(&self) -> Option<Error> {
        let index = self.doubts.first_unstorable().filter(|_| self.shutdown.is_graceful())?;
        let text = format!(
            "this process may have caused the rejection of the command at index {index}, for example by closing a \
             connection before the node, so no snapshot may include it yet"
        );
        Some(Error::not_done(ErrorCode::SnapshotFailed, text).with_index(index))
    }
}

fn refuted_text(index: u64, is_durable: bool) -> String {
    let durable_remedy = match is_durable {
        true => "; if its store has saved a later index, restart it with an empty store",
        false => "",
    };
    format!(
        "the command at index {index} failed here, but succeeded on a voter with the same code, so this process caused \
         the error. Close the node before any connection, file or executor that its commands use. Restart the node, \
         which applies the command again{durable_remedy}"
    )
}
