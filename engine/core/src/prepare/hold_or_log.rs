//! Decides whether commands that have just reached the leader go straight into the log (S39, admission).

use super::PrepareStep;
use crate::admission::{Candidate, Decision};
use crate::apply::pipeline::ApplyPipeline;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::requests::propose::NewProposals;

/// The end of the leader's log.
#[derive(Clone, Copy)]
pub(crate) struct LogEnd {
    pub last_index: u64,
    pub uncommitted_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoldReason {
    /// The state machine must judge them (S27, prepare step).
    Verdict,
    /// The log has no room for their work, or other commands are waiting.
    Admission,
    /// One may be in the log already.
    Retry,
    /// `max_uncommitted_size` could split a group.
    GroupSize,
}

impl PrepareStep {
    /// Returns why these proposals must enter the queue, or `None` if they can all be appended.
    pub(crate) fn reason_to_hold(
        &self,
        local: &Local,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        log: LogEnd,
        new: NewProposals<impl Iterator<Item = u64>, impl Iterator<Item = Candidate>>,
    ) -> Option<HoldReason> {
        let exceeds_size_limit = log.uncommitted_bytes.saturating_add(new.bytes) > local.config.max_uncommitted_size;

        if self.needs_round(local, peers, pipeline, new.count, new.bytes, new.sizes) {
            Some(HoldReason::Verdict)
        } else if !self.admits_all(log.last_index, new.commands) {
            Some(HoldReason::Admission)
        } else if new.has_retry {
            Some(HoldReason::Retry)
        } else if new.has_member_group && exceeds_size_limit {
            Some(HoldReason::GroupSize)
        } else {
            None
        }
    }

    fn admits_all(&self, last_index: u64, mut commands: impl Iterator<Item = Candidate>) -> bool {
        let mut allowance = self.admission.allowance(last_index);
        self.held.len() == 0
            && self.extra.is_empty()
            && commands.all(|command| allowance.take(command) == Decision::Admit)
    }
}
