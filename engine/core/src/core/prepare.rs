//! Runs the prepare step (S27, prepare step): appends what it accepts, and delivers its answers.

use super::Core;
use crate::prepare::held::Waiter;
use crate::requests::operation::Operation;
use crate::requests::INTERNAL_TOKEN;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode};
use crate::types::prepare::PrepareMode;
use crate::types::wire::ForwardAnswer;

impl Core {
    /// Resets the step if this node has gained or lost leadership.
    pub(super) fn follow_leadership(&mut self) {
        if self.prepare.follow_term(&self.consensus, &mut self.pipeline, &mut self.requests, &mut self.out) {
            self.deliver_held_answers();
        }
    }

    /// Advances the step as far as it can go without further input.
    pub(super) fn run_prepare_step(&mut self) {
        if self.local.config.prepare == PrepareMode::Never || self.local.failed.is_some() {
            return;
        }
        self.follow_leadership();
        if !self.consensus.is_leader() {
            return;
        }
        self.prepare.settle(&self.local, &self.peers, &self.pipeline, &self.requests);
        self.deliver_held_answers();
        if self.takes_proposals() {
            self.finish_round();
            if self.prepare.discard_abandoned(&mut self.pipeline, &mut self.out) {
                let mut entries = self.own_entries();
                entries.push(EntryKind::Fragment, Vec::new());
                self.append_own(entries);
            }
            let Core { local, consensus, peers, pipeline, program, prepare, requests, log_time, disk, out, .. } = self;
            if prepare.has_round_work(self.transfers.is_draining())
                && prepare.may_begin_round(local, consensus, peers, pipeline, program)
                && !disk.must_wait(local, prepare.next_room(pipeline), prepare.has_open_fragments())
            {
                prepare.begin_round(local, peers, pipeline, requests, log_time, out);
                self.deliver_held_answers();
            }
            self.finish_round();
        }
        self.transfers.finish_drain(&self.local, &mut self.consensus, self.prepare.is_busy(&self.pipeline));
    }

    /// Logs the accepted commands and queues the other answers, once the verdicts are known.
    fn finish_round(&mut self) {
        let Some(judged) = self.prepare.take_judged(&self.local, &self.peers, &mut self.pipeline, &mut self.out) else {
            return;
        };
        let (entries, mut last) = (judged.entries(&self.local), None);
        if !entries.is_empty() {
            let Some((first, _)) = self.append(entries) else {
                // Unreachable: a leader that takes proposals appends them. The state machine is now ahead of the log.
                let text = "raft rejected prepared commands; please report this bug";
                return self.fail(Error::unknown(ErrorCode::Internal, text));
            };
            self.prepare.round_logged(&judged, first);
            last = Some(self.consensus.last_index());
        }
        self.deliver_held_answers();
        if self.prepare.confirm_answers(last, self.requests.next_number()) {
            self.reads.accept_read(&self.local, &mut self.requests, INTERNAL_TOKEN, Operation::Read, None);
            self.reads.begin_round(&self.local, &mut self.consensus, &self.writes, &self.requests);
        }
    }

    /// Delivers the queued outcomes, the same way to this node as to any other.
    pub(super) fn deliver_held_answers(&mut self) {
        for (Waiter { origin, forward }, answer) in self.prepare.take_outbox() {
            let Some(number) = forward else {
                self.held_request_answered(origin.sequence, answer.term, answer);
                continue;
            };
            if answer.taken {
                self.commit_coalescer.note_proposer(&self.consensus, origin.node, answer.first_index);
            }
            let (start, sequence) = (origin.start, Some(origin.sequence));
            let answer = ForwardAnswer { start, number, sequence, held: true, ..answer };
            self.forwards.answer(&self.local, &mut self.out, origin.node, answer);
        }
    }
}
