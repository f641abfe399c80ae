//! Runs the prepare step (S27, prepare step): appends what it accepts, and delivers its answers.

use super::Core;
use crate::prepare::held::{Ticket, Waiter};
use crate::prepare::round::Judged;
use crate::requests::INTERNAL_TOKEN;
use crate::requests::operation::Operation;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode};
use crate::types::prepare::{RunningCall, SlowCall, SlowCallState};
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
        if self.local.failed.is_some() {
            return;
        }
        self.follow_leadership();
        if !self.consensus.is_leader() {
            return;
        }
        self.prepare.find_copies(&self.consensus, &self.pipeline);
        self.prepare.settle(&self.local, &self.peers, &self.pipeline, &self.requests);
        self.deliver_held_answers();
        if self.takes_proposals() {
            self.finish_round();
            self.end_abandoned_fragments();
            self.serve_queue();
            self.finish_round();
        }
        if let Some(target) = self.transfers.overdue_target(&self.local)
            && self.slow_command().is_some()
        {
            // An optional handover can wait until the call ends or counts as hung.
            if !self.transfers.is_requested() {
                return;
            }
            if self.peers.is_connected(target) {
                self.reject_slow_call();
            }
        }
        self.transfers.finish_drain(&self.local, &mut self.consensus, self.prepare.is_busy(&self.pipeline));
    }

    fn end_abandoned_fragments(&mut self) {
        if self.prepare.discard_abandoned(&mut self.pipeline, &mut self.out) {
            let mut entries = self.own_entries();
            entries.push(EntryKind::Fragment, Vec::new());
            self.append_own(entries);
        }
    }

    /// If the current round is blocked by a slow call, returns its command, and the error that would reject it.
    fn slow_command(&self) -> Option<(Ticket, Error)> {
        let (call, error) = self.calls.rejection(&self.local)?;
        Some((self.prepare.ticket_of(call)?, error))
    }

    /// Keeps a slow call from blocking the next leader too. Call it right before giving up leadership without waiting
    /// for the round. The round's other commands go to that leader.
    pub(super) fn reject_slow_call(&mut self) {
        let Some((ticket, error)) = self.slow_command() else { return };
        self.prepare.discard_round(&mut self.pipeline, &mut self.out);

        let mut time_us = None;
        if self.takes_proposals() {
            self.end_abandoned_fragments();
            time_us = Some(self.log_time.next(self.local.wall_us, self.local.now));
        }
        match self.prepare.reject_finally(ticket, &error, time_us) {
            Some(rejection) => self.log_held(&rejection),
            None => self.deliver_held_answers(),
        }
    }

    /// Reports the last call that the state machine has begun. Call it before each tick, and before
    /// [`Core::note_application_wait`].
    pub fn note_running_call(&mut self, call: Option<RunningCall>) {
        self.calls.tick(&self.local, call);
    }

    /// The call that is blocking this node, if it is slow.
    pub(super) fn running_slow_call(&self) -> Option<SlowCall> {
        self.calls.running_report(&self.local, self.transfers.ranking.is_application_hung(&self.local))
    }

    /// Returns this node's current and recent slow calls, and the stuck ones of the other members.
    pub fn slow_calls(&self) -> Vec<SlowCall> {
        let stuck_on = |node| {
            let report = self.peers.report(node).filter(|report| !report.stuck_call.is_empty())?;
            Some(SlowCall { node, name: report.stuck_call.clone(), state: SlowCallState::Stuck })
        };
        let own = self.running_slow_call().into_iter().chain(self.calls.ended_report(&self.local));
        own.chain(self.local.cluster.member_ids().filter_map(stuck_on)).collect()
    }

    /// Passes the next held commands to a round, or straight to the log (S39, admission).
    fn serve_queue(&mut self) {
        let Core { local, consensus, peers, pipeline, program, prepare, requests, log_time, disk, out, .. } = self;
        let last_index = consensus.last_index();
        if !prepare.has_round_work(self.transfers.is_draining()) || prepare.awaits_room(last_index) {
            return;
        }
        let needs_round = prepare.has_held_for_round(local, peers, pipeline);
        if (needs_round && !prepare.may_begin_round(local, consensus, peers, pipeline, program))
            || disk.must_wait(local, prepare.next_room(pipeline), prepare.has_open_fragments())
        {
            return;
        }

        let time_us = log_time.next(local.wall_us, local.now);
        if needs_round {
            prepare.begin_round(local, peers, pipeline, requests, (last_index, time_us), out);
            self.deliver_held_answers();
        } else {
            let admitted = prepare.admit(local, pipeline, requests, last_index, time_us);
            self.log_held(&admitted);
        }
    }

    /// Logs the accepted commands and queues the other answers, once the verdicts are known.
    fn finish_round(&mut self) {
        if let Some(judged) = self.prepare.take_judged(&self.local, &self.peers, &mut self.pipeline, &mut self.out) {
            self.log_held(&judged);
        }
    }

    fn log_held(&mut self, judged: &Judged) {
        let (entries, mut last) = (judged.entries(&self.local), None);
        if !entries.is_empty() {
            let Some((first, _)) = self.append(entries) else {
                // Unreachable: a leader that takes proposals appends them. The state machine is now ahead of the log.
                let text = "raft rejected prepared commands; please report this bug";
                return self.fail(Error::unknown(ErrorCode::Internal, text));
            };
            self.prepare.round_logged(self.local.now, judged, first);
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
        for (Waiter { origin, forward, .. }, answer) in self.prepare.take_outbox() {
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
