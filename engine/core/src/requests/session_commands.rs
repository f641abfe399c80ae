//! Sends and retries the commands of this node's own session. `own_session` has the invariants.

use bytes::Bytes;

use super::operation::Operation;
use super::pending::{Pending, RequestState};
use super::{INTERNAL_TOKEN, Requests};
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::request::{ACKNOWLEDGEMENT_INTERVAL, InSession, late_for_window};

/// Whether the request was sent to a leader before this term and has not appeared in the log yet.
fn is_unsettled(pending: &Pending, term: u64) -> bool {
    match pending.state {
        RequestState::Forwarded { term: sent } => sent < term,
        RequestState::Appended { term: at, committed, .. } => at < term && !committed,
        RequestState::Unsent | RequestState::Queued | RequestState::AwaitingEffect | RequestState::Withheld => false,
    }
}

fn needs_number(pending: &Pending) -> bool {
    matches!(&pending.operation, Operation::InOwnSession(command) if command.name.is_none())
}

impl Requests {
    /// Records that the leader did not log this request's current attempt, so no snapshot includes it.
    pub(crate) fn not_logged(&mut self, request: u64) {
        if let Some(Pending { operation: Operation::InOwnSession(command), .. }) = self.pending.get_mut(request) {
            command.overtaken = false;
        }
    }

    /// Returns the commands of this node's session, and the request that opens it, that were handed
    /// to a leader of an earlier term than this and have not turned up in the log.
    fn unsettled(&self, term: u64) -> impl Iterator<Item = u64> + '_ {
        let ours = move |request: &u64, pending: &Pending| {
            matches!(pending.operation, Operation::InOwnSession(_)) || self.own.opening == Some(*request)
        };
        let pending = self.pending.iter();
        pending.filter(move |(request, p)| is_unsettled(p, term) && ours(request, p)).map(|(request, _)| request)
    }

    /// The number of this node's session, once it is open.
    pub(crate) fn own_session(&self) -> Option<u64> {
        self.own.session
    }

    /// Whether this node's session has a command to send, or an outcome to resolve.
    pub(crate) fn has_session_commands(&self) -> bool {
        !self.own.waiting.is_empty() || !self.own.again.is_empty() || self.own.unsettled.is_some()
    }

    /// Acknowledges the results of this node's session, if it is idle and the session table still has them.
    pub(crate) fn acknowledge_results(&mut self, local: &Local, pipeline: &ApplyPipeline) {
        let (own, interval) = (&mut self.own, micros(ACKNOWLEDGEMENT_INTERVAL));
        let Some(session) = own.session.filter(|_| local.now >= own.next_check) else { return };
        own.next_check = local.now.saturating_add(interval);

        let has_advanced = std::mem::replace(&mut own.checked_first_open, own.first_open) != own.first_open;
        if !has_advanced && own.open.is_empty() && pipeline.sessions.has_commands_below(session, own.first_open) {
            let operation = Operation::InSession(InSession::acknowledgement(session, own.first_open), Bytes::new());
            self.accept(local, INTERNAL_TOKEN, operation, Some(interval));
        }
    }

    /// Assigns sequence numbers to waiting commands and queues them for sending, oldest first. The first
    /// command opens the session. Returns whether there is anything to send.
    pub(crate) fn release_session_commands(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
    ) -> bool {
        self.settle_session_commands(consensus, pipeline);
        if !self.own.again.is_empty() || self.own.unsettled.is_some() {
            self.recall_unsent_session_commands();
        }

        let Requests { own, pending, unsent, .. } = self;
        if own.paused || own.unsettled.is_some() {
            return false;
        }
        if !own.again.is_empty() {
            own.waiting.extend(own.again.drain(..));
            // A command that has lost its number may have to wait for the window, which only numbered ones can free.
            let order = |request: &u64| (pending.get(*request).is_some_and(needs_number), *request);
            own.waiting.make_contiguous().sort_by_key(order);
        }
        let before = unsent.len();
        let mut too_late = Vec::new();
        while let Some(request) = own.waiting.front().copied() {
            let is_late = own.is_backed_up && pending.get(request).is_some_and(|it| it.is_near_deadline(local.now));
            // The request may have finished in the meantime, or appeared in the log after all.
            if let Some(Pending { operation: Operation::InOwnSession(command), state: RequestState::Unsent, .. }) =
                pending.get_mut(request)
            {
                if command.name.is_none() {
                    if is_late && !own.is_window_full() {
                        too_late.extend(own.waiting.pop_front());
                        continue;
                    }
                    let Some(name) = own.take() else { break };
                    command.name = Some(name);
                }
                unsent.push_back(request);
            }
            own.waiting.pop_front();
        }
        own.is_backed_up = !own.waiting.is_empty() && own.is_window_full();
        if !own.waiting.is_empty() && own.session.is_none() && own.opening.is_none() {
            own.opening = Some(pending.next());
            self.accept(local, INTERNAL_TOKEN, Operation::OpenSession, None);
        }
        for request in too_late {
            self.end(request, Err(late_for_window()));
        }
        self.unsent.len() > before
    }

    /// Takes back the commands that are queued for sending, so that they cannot pass an earlier one that is retried
    /// (S39, admission).
    fn recall_unsent_session_commands(&mut self) {
        let Requests { own, pending, unsent, .. } = self;
        unsent.retain(|request| {
            let is_own = pending.get(*request).is_some_and(|it| matches!(it.operation, Operation::InOwnSession(_)));
            if is_own {
                own.again.push(*request);
            }
            !is_own
        });
    }

    /// Retries the commands that were sent to an earlier leader but never reached the log. Once an entry from
    /// the current term is queued for the state machine, no entry from an earlier term can follow. A command
    /// that has not appeared by then never will.
    fn settle_session_commands(&mut self, consensus: &Consensus, pipeline: &ApplyPipeline) {
        let Some(term) = self.own.unsettled else { return };
        if consensus.log().known_term(pipeline.queued()).is_none_or(|reached| reached < term) {
            return;
        }
        self.own.unsettled = None;
        let lost: Vec<u64> = self.unsettled(term).collect();
        for request in lost {
            if self.own.opening == Some(request) {
                self.own.opening = None;
                self.forget(request);
            } else {
                self.retry_session_command(request);
            }
        }
    }

    fn retry_session_command(&mut self, request: u64) {
        if let Some(pending) = self.pending.get_mut(request) {
            if let Operation::InOwnSession(command) = &mut pending.operation {
                command.end_attempt();
            }
            pending.state = RequestState::Unsent;
            self.own.again.push(request);
        }
    }

    /// Notes that another leader is known.
    pub(crate) fn own_session_changes_leader(&mut self, consensus: &Consensus) {
        let (term, leader) = (consensus.term(), consensus.leader_id());
        if leader != 0 {
            let unsettled = self.unsettled(term).next().is_some();
            self.own.unsettled = unsettled.then_some(term);
        }
    }

    /// Records that a snapshot replaced entries that this node never saw. They may have included any command
    /// in flight.
    pub(crate) fn own_session_overtaken(&mut self) {
        for pending in self.pending.values_mut() {
            if let Operation::InOwnSession(command) = &mut pending.operation {
                command.overtaken |= pending.state != RequestState::Unsent;
            }
        }
    }

    /// Records that the session is open. Returns false if the request is not the one that opens this node's
    /// session.
    pub(crate) fn own_session_opened(&mut self, request: u64, session: u64) -> bool {
        let own = &mut self.own;
        if own.opening != Some(request) {
            return false;
        }
        (own.opening, own.session, own.first_open) = (None, Some(session), 1);
        own.open.clear();
        self.forget(request);
        true
    }

    /// Requeues a command that the leader definitely rejected. Returns false if the request is not part of
    /// this node's session.
    pub(crate) fn own_command_refused(&mut self, request: u64) -> bool {
        let ours = self.pending.get(request).is_some_and(|p| matches!(p.operation, Operation::InOwnSession(_)));
        if ours {
            self.retry_session_command(request);
            self.own.paused = true;
        }
        ours
    }

    /// Handles one failed attempt. Returns `None` if the command will be retried. Otherwise returns the error
    /// for the caller, whose outcome accounts for all attempts.
    pub(crate) fn attempt_failed(&mut self, request: u64, error: Error) -> Option<Error> {
        let Requests { own, pending, .. } = self;
        if own.opening == Some(request) {
            // The next waiting command opens another session, after a pause.
            (own.opening, own.paused) = (None, true);
            return Some(error);
        }
        let Some(Pending { operation: Operation::InOwnSession(command), .. }) = pending.get_mut(request) else {
            return Some(error);
        };
        command.end_attempt();
        let all = error.committed_after(command.earlier);
        let again = match error.code {
            ErrorCode::LeadershipLost | ErrorCode::ConnectionFailed => true,
            ErrorCode::ResultLost => !error.lasting,
            // If the command was definitely not committed, fail immediately, as for any other proposal.
            ErrorCode::Overloaded => command.earlier != Committed::No,
            ErrorCode::SessionExpired => {
                let name = command.name.take_if(|_| all == Committed::No);
                if own.session.is_some() && own.session == name.map(|(session, _)| session) {
                    own.session = None;
                }
                name.is_some()
            }
            _ => false,
        };
        if again {
            command.earlier = all;
            own.paused |= !matches!(error.code, ErrorCode::LeadershipLost | ErrorCode::ResultLost);
            self.retry_session_command(request);
            return None;
        }
        Some(error.after_attempts(command.earlier))
    }
}
