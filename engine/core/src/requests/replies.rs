//! Turns the outcomes of commands, and the verdicts of the session table, into the replies to this node's requests.

use super::Requests;
use super::pending::RequestState;
use super::watches::Changed;
use crate::apply::answers::{AppliedBatch, EarlyOutcome};
use crate::apply::batch::{BatchResult, DecidedRequest, SessionDecision};
use crate::apply::sessions::{EarlierApply, SessionVerdict};
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::types::budget::result_dropped;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::machine::Outcome;
use crate::types::request::Reply;

impl Requests {
    /// Records that the entries of these requests are on their way to the state machine, and answers the requests that
    /// the session table has decided.
    pub(crate) fn batch_built(&mut self, built: &mut BatchResult) {
        for &(index, term, request) in &built.wanted {
            self.set_state(request, RequestState::Appended { index, term, committed: true });
        }
        for DecidedRequest { request, index, term, how } in built.decided.drain(..) {
            let result = match how {
                // This entry is a retry, and an earlier one has had its outcome.
                _ if self.is_withheld(request) => continue,
                SessionDecision::Opened(session) if self.own_session_opened(request, session) => continue,
                SessionDecision::Opened(session) => Ok(Reply::Session(session)),
                SessionDecision::Closed => Ok(Reply::Done),
                // This node retried its command, but an earlier entry has already passed it to the state
                // machine, which will respond.
                SessionDecision::Passed(SessionVerdict::Again(_)) if self.is_with_machine(request) => continue,
                SessionDecision::Passed(SessionVerdict::Again(EarlierApply::Pending { index: before })) => {
                    // The command is on its way to the state machine, so it counts as committed, as it does
                    // for the original request.
                    self.set_state(request, RequestState::Appended { index, term, committed: true });
                    self.duplicates.entry(before).or_default().push(request);
                    continue;
                }
                SessionDecision::Passed(verdict) => not_applied_reply(index, verdict),
            };
            self.complete(request, result);
        }
    }

    /// Completes the requests of a batch. `told` means that the state machine's side has answered the callers itself.
    pub(crate) fn batch_applied(&mut self, local: &Local, batch: AppliedBatch, told: bool) {
        self.watches.batch_applied(batch.changed.as_deref().map_or(Changed::All, Changed::Answers), local.now);
        for &(index, term, _) in &batch.named {
            for request in self.duplicates.remove(&index).unwrap_or_default() {
                self.complete(request, applied_reply(index, term, batch.outcome(index).clone()));
            }
        }
        let mut outcomes = batch.outcomes.into_iter().peekable();
        for (index, term, request) in batch.wanted {
            while outcomes.next_if(|(at, _)| *at < index).is_some() {}
            let outcome = match outcomes.next_if(|(at, _)| *at == index) {
                Some((_, outcome)) => outcome,
                None if told && !batch.sets_version && !known_bugs::on(Bug::AnswersTwice) => {
                    self.forget(request);
                    continue;
                }
                None => Ok(Vec::new()),
            };
            self.complete(request, applied_reply(index, term, outcome));
        }
    }

    /// Completes the requests for one command, before its batch ends.
    pub(crate) fn command_applied(&mut self, local: &Local, EarlyOutcome { outcome, wanted, named }: EarlyOutcome) {
        let limit = usize::try_from(local.config.max_reply_bytes).unwrap_or(usize::MAX);
        let reply = |index, term, outcome: Result<Outcome, usize>| match outcome {
            Ok(outcome) => applied_reply(index, term, outcome),
            Err(bytes) => Err(result_dropped(Committed::Yes, bytes, limit).with_index(index).lasting()),
        };
        if let Some((index, term, _)) = named {
            for request in self.duplicates.remove(&index).unwrap_or_default() {
                self.complete(request, reply(index, term, outcome.clone()));
            }
        }
        if let Some((index, term, request)) = wanted {
            self.complete(request, reply(index, term, outcome));
        }
    }
}

/// Returns the answer to the proposer of a command that was applied.
fn applied_reply(index: u64, term: u64, outcome: Outcome) -> Result<Reply, Error> {
    match outcome {
        Ok(data) => Ok(Reply::Applied { index, term, data }),
        Err(text) => Err(Error::new(ErrorCode::ApplyFailed, Committed::Yes, text).with_index(index)),
    }
}

/// Returns the answer to the sender of a session's command whose entry at `index` was not applied.
fn not_applied_reply(index: u64, verdict: SessionVerdict) -> Result<Reply, Error> {
    Err(match verdict {
        SessionVerdict::Again(EarlierApply::Known { index, term, result }) => {
            return applied_reply(index, term, result.map(Vec::from));
        }
        SessionVerdict::Again(EarlierApply::Lost { index } | EarlierApply::Pending { index }) => {
            let text = "an earlier attempt was applied, but its result is no longer stored; a node keeps up to 16 MiB of results \
                 for retries until the next erasure, and drops a reply that does not fit in max_reply_bytes";
            Error::new(ErrorCode::ResultLost, Committed::Yes, text).with_index(index).lasting()
        }
        SessionVerdict::Again(EarlierApply::Rejected(rejection)) => rejection.error().with_index(index),
        SessionVerdict::Expired => {
            let text = "the client's session was closed or evicted; its next command opens a new session";
            Error::not_done(ErrorCode::SessionExpired, text).with_index(index).lasting()
        }
        SessionVerdict::Past | SessionVerdict::Apply => {
            let text = "the client has abandoned this command: the outcome is unknown";
            Error::unknown(ErrorCode::SessionExpired, text).with_index(index).lasting()
        }
        SessionVerdict::Beyond => {
            let text = "this session has too many commands in flight; wait for the oldest one";
            Error::not_done(ErrorCode::Overloaded, text).with_index(index)
        }
    })
}
