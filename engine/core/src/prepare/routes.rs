//! How requests enter the prepare step, from this node or in a forward, and how they get their answers.
//!
//! Each proposal of a held forward gets its own [`ForwardAnswer`]. Until the last one, the leader regularly tells the
//! sender that it still has the forward.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::held::{Held, Waiter};
use super::rejection::Rejection;
use super::unlogged::Answer;
use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::log_cache::entry_context::{EntryKind, Origin};
use crate::requests::operation::{Operation, ProposalPayload};
use crate::requests::pending::RequestState;
use crate::requests::NOBODY;
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::{InSession, Reply};
use crate::types::wire::{Forward, ForwardAnswer};
use crate::Core;

/// The most time that is reserved for an error to reach its caller before the deadline.
const MAX_ANSWER_MARGIN_US: Micros = 500_000;

/// The proof that this node still led when the answers of a round were computed.
enum Confirmation {
    /// The entry at this index is applied.
    Entry(u64),
    /// This internal read request has completed.
    Read(u64),
}

pub(super) struct Unconfirmed {
    by: Confirmation,
    answers: Vec<(Waiter, Answer)>,
}

/// Whether the step holds proposals of this kind while it is on. Other kinds do not depend on the order of commands.
fn is_held(kind: EntryKind) -> bool {
    (kind.is_of_machine() && kind != EntryKind::Rejection) || kind == EntryKind::ReserveId
}

impl Core {
    fn check_held_limits(&self, count: u64, bytes: u64) -> Result<()> {
        let step = &self.prepare;
        let count = count.saturating_add(step.held.len()).saturating_add(step.extra.len() as u64);
        let bytes = bytes.saturating_add(step.held.bytes()).saturating_add(self.requests.uncommitted_bytes);
        if count <= self.config.max_pending_proposals && bytes <= self.config.max_uncommitted_size {
            return Ok(());
        }
        let text = format!("{count} commands with {bytes} bytes are waiting on the leader; retry with backoff");
        Err(Error::not_done(ErrorCode::Overloaded, text))
    }

    fn hold(&mut self, payload: ProposalPayload, timeout: Option<Micros>, waiter: Waiter) {
        let ProposalPayload { kind, data, place } = payload;
        let deadline =
            timeout.map(|left| self.now.saturating_add(left.saturating_sub((left / 4).min(MAX_ANSWER_MARGIN_US))));
        let held = Held { kind, data, place, deadline, waiters: vec![waiter] };
        match kind {
            EntryKind::Command | EntryKind::CommandInSession => self.prepare.held.add(held),
            _ => self.prepare.extra.push(held),
        }
    }

    /// Moves this node's unsent commands into the step. Other requests stay where they are.
    pub(crate) fn hold_unsent(&mut self) {
        for request in std::mem::take(&mut self.requests.unsent) {
            let Some(pending) = self.requests.pending.get_mut(request) else { continue };
            let payload = pending.operation.proposal_payload(&self.requests.own, |data| data.clone());
            let Some(payload) = payload.filter(|payload| is_held(payload.kind)) else {
                self.requests.unsent.push_back(request);
                continue;
            };
            let timeout = pending.time_left(self.now);
            pending.state = RequestState::Forwarded { term: self.prepare.term };
            let origin = Origin { node: self.id, start: self.start, sequence: request };
            match self.check_held_limits(1, payload.data.len() as u64) {
                Ok(()) => self.hold(payload, timeout, Waiter { origin, forward: None }),
                Err(error) => self.complete(request, Err(error)),
            }
        }
    }

    /// Whether this forward has to go through the step.
    pub(crate) fn holds_forward(&mut self, forward: &Forward) -> bool {
        let bytes = forward.proposals.iter().map(|proposal| proposal.data.len() as u64).sum();
        self.holds_commands(forward.proposals.len() as u64, bytes)
            && forward.proposals.iter().all(|proposal| EntryKind::from_number(proposal.kind).is_some_and(is_held))
    }

    /// Takes all proposals of a forward into the step. Returns false if the sender should retry later.
    pub(crate) fn hold_forward(&mut self, from: NodeId, forward: Forward) -> Result<bool> {
        if !self.has_prepare_format() {
            // The sender may run a release that expects a single answer.
            return Ok(false);
        }
        let sizes = || forward.proposals.iter().map(|proposal| proposal.data.len() as u64);
        self.check_forwarded_size(sizes().max().unwrap_or(0))?;
        self.check_held_limits(forward.proposals.len() as u64, sizes().sum())?;
        for proposal in forward.proposals {
            let Some(kind) = EntryKind::from_number(proposal.kind) else { continue };
            let place = proposal.place.map(InSession::from).unwrap_or_default();
            let place = (kind == EntryKind::CommandInSession).then_some(place);
            let timeout = (proposal.timeout_ms > 0).then(|| Micros::from(proposal.timeout_ms).saturating_mul(1000));
            let origin = Origin { node: from, start: forward.start, sequence: proposal.sequence };
            let waiter = Waiter { origin, forward: Some(forward.number) };
            self.hold(ProposalPayload { kind, data: proposal.data, place }, timeout, waiter);
        }
        Ok(true)
    }

    /// Delivers the outcome of one proposal, the same way to this node as to any other.
    fn tell(&mut self, Waiter { origin, forward }: Waiter, answer: ForwardAnswer) {
        let (start, sequence, term) = (origin.start, Some(origin.sequence), self.prepare.term);
        match forward {
            Some(number) => {
                self.answer_forward(origin.node, ForwardAnswer { start, number, sequence, term, held: true, ..answer });
            }
            None => self.held_request_answered(origin.sequence, term, answer),
        }
    }

    pub(super) fn tell_logged(&mut self, waiter: Waiter, index: u64) {
        if waiter.forward.is_some() {
            self.note_proposer(waiter.origin.node, index);
        }
        self.tell(waiter, ForwardAnswer { taken: true, first_index: index, ..ForwardAnswer::default() });
    }

    fn tell_failed(&mut self, waiter: Waiter, error: Error) {
        let Error { code, message, lasting, .. } = error;
        self.tell(waiter, ForwardAnswer { code: code as i32, message, lasting, ..ForwardAnswer::default() });
    }

    /// Fails these copies of a command for a reason that does not depend on the state.
    pub(super) fn fail_held(&mut self, command: &Held, error: &Error) {
        for waiter in &command.waiters {
            self.tell_failed(*waiter, error.clone());
        }
    }

    /// Handles the outcome of a request that the leader of `term` has held.
    pub(crate) fn held_request_answered(&mut self, request: u64, term: u64, answer: ForwardAnswer) {
        if !self.requests.is_forwarded(request, term) {
            return;
        }
        if answer.taken {
            self.forward_appended_at(request, answer.first_index, term, 0);
        } else if let Some(data) = answer.result {
            self.complete(request, Ok(Reply::Applied { index: answer.already_at, term, data: data.into() }));
        } else {
            self.requests.not_logged(request);
            self.forward_rejected(request, term, &answer);
        }
    }

    /// Starts the confirmation of this round's answers. `last` is the round's last entry, if it has any.
    pub(super) fn confirm_answers(&mut self, last: Option<u64>) {
        let answers = std::mem::take(&mut self.prepare.answers);
        if answers.is_empty() {
            return;
        }
        let by = match last {
            _ if known_bugs::on(Bug::AnswersUnconfirmed) => Confirmation::Entry(0),
            Some(index) => Confirmation::Entry(index),
            None => {
                let request = self.requests.pending.next();
                self.accept(NOBODY, Operation::Read, None);
                self.begin_read_round();
                Confirmation::Read(request)
            }
        };
        self.prepare.unconfirmed.push_back(Unconfirmed { by, answers });
    }

    pub(super) fn release_confirmed(&mut self) {
        let applied = self.pipeline.stands_at();
        while self.prepare.unconfirmed.front().is_some_and(|round| match round.by {
            Confirmation::Entry(index) => index <= applied,
            Confirmation::Read(request) => !self.requests.pending.contains(request),
        }) {
            for (waiter, answer) in self.prepare.unconfirmed.pop_front().into_iter().flat_map(|round| round.answers) {
                match answer {
                    Ok(data) => self.tell_result(waiter, data, applied),
                    Err(rejection) => self.tell_failed(waiter, rejection.error()),
                }
            }
        }
    }

    fn tell_result(&mut self, waiter: Waiter, data: Bytes, applied: u64) {
        self.tell(waiter, ForwardAnswer { result: Some(data), already_at: applied, ..ForwardAnswer::default() });
    }

    /// Fails the commands that are still queued at their deadline.
    pub(super) fn expire_held(&mut self) {
        const TEXT: &str =
            "the command timed out while it waited on the leader behind other writes, and was not committed";
        while let Some(command) = self.prepare.held.pop_expired(self.now) {
            if command.is_retry() && self.has_prepare_format() {
                self.answer_unlogged(command, Err(Rejection::new(ErrorCode::Timeout, TEXT)));
            } else {
                // A client would otherwise use its last moments for a retry, and end with an unknown outcome.
                let error = Error { lasting: command.place.is_some(), ..Error::not_done(ErrorCode::Timeout, TEXT) };
                self.fail_held(&command, &error);
            }
        }
    }

    fn waiters(&self) -> impl Iterator<Item = Waiter> + '_ {
        let step = &self.prepare;
        let held = step.held.iter().chain(&step.extra).flat_map(|held| held.waiters.iter().copied());
        let answers = step.unconfirmed.iter().flat_map(|round| &round.answers).chain(&step.answers);
        answers.map(|(waiter, _)| *waiter).chain(held)
    }

    /// Tells every waiter that its request was not logged, and can be sent to the next leader.
    pub(crate) fn return_held(&mut self) {
        for waiter in self.waiters().collect::<Vec<_>>() {
            self.tell(waiter, ForwardAnswer::default());
        }
        for round in std::mem::take(&mut self.prepare.unconfirmed) {
            if let Confirmation::Read(request) = round.by {
                self.forget(request);
            }
        }
        let step = &mut self.prepare;
        (step.held, step.extra, step.answers) = Default::default();
    }

    /// Keeps the senders of held forwards from giving them up. Called on every tick.
    pub(crate) fn tick_held_forwards(&mut self) {
        if self.now < self.prepare.keepalive_at {
            return;
        }
        self.prepare.keepalive_at = self.now.saturating_add(self.grace() / 2);
        let forwards = self.waiters().filter_map(|it| Some((it.origin.node, it.origin.start, it.forward?)));
        for (node, start, number) in forwards.collect::<BTreeSet<_>>() {
            self.answer_forward(node, ForwardAnswer { start, number, held: true, ..ForwardAnswer::default() });
        }
    }
}
