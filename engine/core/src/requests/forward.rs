//! Forwards: proposals that a non-leader sends to the leader. Each request in a forward has exactly one
//! outcome (S15, three outcomes).
//!
//! ```text
//!                        ┌─ never left this process ──────────────► Unsent again, with the next tick
//!                        ├─ refused: leads no longer, or not now ─► Unsent again, with the next tick
//!   Unsent ─► Forwarded ─┼─ refused for a reason ─────────────────► certainly not done
//!                        ├─ taken at (index, term) ───────────────► Appended; if the core has applied it already, the entry there decides
//!                        ├─ held by the prepare step ─────────────► one of these, or a result, for each request
//!                        ├─ its stream, or the answer's, ended ───► repeated on the next stream (`resend`)
//!                        ├─ no answer all the same ───────────────► outcome unknown, after a patience
//!                        └─ the leader lost meanwhile ────────────► outcome unknown, after a grace (`lost_leader`)
//! ```
//!
//! A forward carries its number, the intended leader's term, and the start number of the leader process that
//! our stream is connected to. Only that process responds, and only once per number. A duplicate, or a
//! forward that reaches another process, gets no response: an earlier process may have accepted it, so no
//! other can report it as rejected.

use std::collections::BTreeSet;

use prost::Message as _;

use super::operation::{Operation, ProposalPayload};
use super::pending::RequestState;
use super::propose::Proposed;
use super::{micros, Requests};
use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::log_cache::entry_context::{note_session, EntryKind, Origin};
use crate::membership::change::{AwaitedGoals, Change};
use crate::prepare::quota::quota_of;
use crate::types::cluster::NodeId;
use crate::types::entry::{Entries, Entry};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine_version::MachineVersion;
use crate::types::prepare::PrepareMode;
use crate::types::request::InSession;
use crate::types::wire::{Forward, ForwardAnswer, ForwardedPlace, ForwardedProposal};
use crate::{Core, Outbound, PeerMessage};

/// The size in bytes at which a forward is split, to keep messages small.
const FORWARD_BYTES: u64 = 4 << 20;
/// The time allowed per byte for a forward to reach the leader and its disk, in microseconds. This assumes
/// 250 kB/s on a busy machine.
const PATIENCE_PER_BYTE: Micros = 4;

/// A forward that is awaiting its response.
pub(crate) struct SentForward {
    /// When it was sent, or when it became the oldest unanswered forward.
    at: Micros,
    /// The bytes of its commands.
    bytes: u64,
    pub(super) to: NodeId,
    pub(super) message: Forward,
    /// Whether it may have been lost with a stream, and has not been repeated since.
    pub(super) needs_resend: bool,
    pub(super) was_resent: bool,
}

impl SentForward {
    pub(super) fn requests(&self) -> impl Iterator<Item = u64> + '_ {
        self.message.proposals.iter().map(|proposal| proposal.sequence)
    }
}

/// A forward that the leader's prepare step holds.
pub(crate) struct HeldForward {
    /// When the leader last said so.
    at: Micros,
    bytes: u64,
    term: u64,
    /// The requests without an answer. One that was answered may since have been retried in another forward, so a
    /// repeated answer must not affect it.
    requests: BTreeSet<u64>,
}

impl Requests {
    /// Whether the request is on its way to the leader of this term.
    pub(crate) fn is_forwarded(&self, request: u64, term: u64) -> bool {
        self.pending.get(request).is_some_and(|pending| pending.state == RequestState::Forwarded { term })
    }
}

impl Core {
    pub(crate) fn forward_unsent(&mut self) {
        let (leader, term) = (self.leader_id(), self.raw.raft.term);
        // Nothing can be sent to a leader that has not accepted our stream yet.
        let Some(to_start) = self.peers.info(leader).and_then(|info| info.listener) else { return };
        // The leader ignores a forward that a later one has overtaken.
        if self.requests.forwards.values().any(|sent| sent.needs_resend && sent.message.term == term) {
            return;
        }
        while !self.requests.unsent.is_empty() {
            let mut proposals = Vec::new();
            let mut bytes = 0u64;
            while let Some(request) = self.requests.unsent.front().copied() {
                let Some(pending) = self.requests.pending.get_mut(request) else {
                    self.requests.unsent.pop_front();
                    continue;
                };
                let Some(payload) = pending.operation.proposal_payload(&self.requests.own, |data| data.clone()) else {
                    self.requests.unsent.pop_front();
                    continue;
                };
                let alone = payload.goes_alone();
                let ProposalPayload { kind, data, place } = payload;
                bytes = bytes.saturating_add(data.len() as u64);
                if (alone || bytes > FORWARD_BYTES) && !proposals.is_empty() {
                    break;
                }
                self.requests.unsent.pop_front();
                pending.state = RequestState::Forwarded { term };
                proposals.push(ForwardedProposal {
                    timeout_ms: if self.config.prepare == PrepareMode::Never {
                        0
                    } else {
                        pending.timeout_ms(self.now)
                    },
                    sequence: request,
                    data,
                    kind: kind.to_number(),
                    place: place.map(ForwardedPlace::from),
                });
                if alone {
                    break;
                }
            }
            if proposals.is_empty() {
                return;
            }
            self.requests.next_forward = self.requests.next_forward.saturating_add(1);
            let number = self.requests.next_forward;
            let bytes = proposals.iter().map(|proposal| proposal.data.len() as u64).sum();
            let message = Forward { term, start: self.start, number, proposals, to_start };
            self.out.messages.push(Outbound { to: leader, body: PeerMessage::Forward(message.clone()) });
            let sent = SentForward { at: self.now, bytes, to: leader, message, needs_resend: false, was_resent: false };
            self.requests.forwards.insert(number, sent);
        }
    }

    /// Retries the requests of a forward that, according to the transport, never left this process.
    pub fn forward_not_sent(&mut self, number: u64) {
        if let Some(sent) = self.requests.forwards.get_mut(&number).filter(|sent| sent.was_resent) {
            // An earlier copy may have arrived, so the requests must not go into a new forward.
            sent.needs_resend = true;
        } else if let Some(sent) = self.requests.forwards.remove(&number) {
            sent.requests().for_each(|request| self.try_again(request, sent.message.term));
        }
    }

    /// Times out forwards that got no response although the leader did not change. There is no way to tell whether
    /// they arrived (S15, three outcomes). Large forwards get extra time.
    pub(crate) fn give_up_forwards(&mut self) {
        let (now, patience) = (self.now, micros(self.config.election_timeout()).saturating_mul(5));
        let is_overdue = |at: Micros, bytes: u64| {
            let until = at.saturating_add(patience).saturating_add(bytes.saturating_mul(PATIENCE_PER_BYTE));
            until <= now && !known_bugs::on(Bug::ForwardsWithoutEnd)
        };
        while let Some(oldest) =
            self.requests.forwards.first_entry().filter(|it| is_overdue(it.get().at, it.get().bytes))
        {
            let sent = oldest.remove();
            self.give_up_forward(sent.message.term, sent.requests());
        }
        for (number, mut held) in std::mem::take(&mut self.requests.held_forwards) {
            held.requests.retain(|request| self.requests.is_forwarded(*request, held.term));
            if is_overdue(held.at, held.bytes) {
                self.give_up_forward(held.term, held.requests.into_iter());
            } else if !held.requests.is_empty() {
                self.requests.held_forwards.insert(number, held);
            }
        }
        // Other nodes give up just as soon, and then need no answer.
        self.requests.accepted_forwards.drop_answers_before(now.saturating_sub(patience));
    }

    fn give_up_forward(&mut self, term: u64, requests: impl Iterator<Item = u64>) {
        for request in requests {
            if known_bugs::on(Bug::SendsForwardsAgain) {
                self.try_again(request, term);
            } else if self.requests.is_forwarded(request, term) {
                let error = Error::unknown(
                    ErrorCode::ConnectionFailed,
                    "it was forwarded to the leader, which has not replied: the outcome is unknown",
                );
                self.complete(request, Err(error.with_leader(self.leader_hint())));
            }
        }
    }

    fn try_again(&mut self, request: u64, term: u64) {
        if !self.requests.is_forwarded(request, term) || self.own_command_refused(request) {
            return;
        }
        if let Some(pending) = self.requests.pending.get_mut(request) {
            pending.state = RequestState::Unsent;
            self.requests.later.push(request);
        }
    }

    /// Handles proposals from a node that considers this node the leader.
    pub fn receive_forward(&mut self, from: NodeId, forward: Forward) {
        self.note_heard_from(from);
        if !self.listens_to(from) {
            return;
        }
        if forward.to_start != self.start {
            // The forward was meant for an earlier process of this node, which may have accepted it. Only
            // that process could report otherwise (S15, three outcomes; seed 700489).
            return;
        }
        if !self.requests.accepted_forwards.accept(from, &forward) {
            // A duplicate. It was already answered, and must not be appended twice (S15, three outcomes).
            return;
        }
        let mut answer = ForwardAnswer { start: forward.start, number: forward.number, ..Default::default() };
        if !self.takes_proposals() || forward.term != self.raw.raft.term || self.not_serving().is_some() {
            self.answer_forward(from, answer);
            return;
        }
        let outcome = match self.holds_forward(&forward) {
            true => match self.hold_forward(from, forward) {
                Ok(true) => return,
                refused => refused.map(|_| None),
            },
            false => self.append_forwarded(from, forward),
        };
        match outcome {
            Ok(Some((first_index, term))) => {
                answer.taken = true;
                answer.first_index = first_index;
                answer.already_at = if first_index == 0 { self.core_applied } else { 0 };
                answer.term = term;
            }
            Ok(None) => {}
            Err(error) => {
                answer.code = error.code as i32;
                answer.lasting = error.lasting;
                answer.message = error.message;
                answer.field = error.field.unwrap_or_default();
            }
        }
        self.answer_forward(from, answer);
    }

    pub(crate) fn answer_forward(&mut self, to: NodeId, answer: ForwardAnswer) {
        self.requests.accepted_forwards.keep_answer(to, &answer, self.now);
        self.out.messages.push(Outbound { to, body: PeerMessage::ForwardAnswer(answer) });
    }

    pub(crate) fn check_forwarded_size(&self, size: u64) -> Result<()> {
        if size > self.config.max_proposal_size {
            return Err(Error::not_done(
                ErrorCode::ProposalTooLarge,
                format!(
                    "the command is {size} bytes, which exceeds the leader's max_proposal_size ({})",
                    self.config.max_proposal_size
                ),
            ));
        }
        Ok(())
    }

    fn append_forwarded(&mut self, from: NodeId, forward: Forward) -> Result<Option<(u64, u64)>> {
        // Copy the entries into their own allocation. The receive buffer may be much larger, and log entries
        // are long-lived.
        let data_len = forward.proposals.iter().map(|proposal| proposal.data.len()).fold(0usize, usize::saturating_add);
        let mut entries = Entries::with_capacity(forward.proposals.len(), data_len);
        let mut bytes = self.requests.uncommitted_bytes;
        let behind = self.raw.raft.raft_log.committed.saturating_sub(self.pipeline.applied());
        for proposal in forward.proposals {
            bytes = bytes.saturating_add(proposal.data.len() as u64);
            self.check_forwarded_size(proposal.data.len() as u64)?;
            if bytes > self.config.max_uncommitted_size || behind > self.config.max_unapplied_entries {
                return Err(Error::not_done(
                    ErrorCode::Overloaded,
                    "the leader has too many requests in progress; try again later",
                ));
            }
            match EntryKind::from_number(proposal.kind) {
                Some(
                    kind @ (EntryKind::Command
                    | EntryKind::CommandInSession
                    | EntryKind::OpenSession
                    | EntryKind::CloseSession
                    | EntryKind::ReserveId),
                ) => {
                    let mut context = self.context(kind, from, forward.start, proposal.sequence);
                    if kind == EntryKind::CommandInSession {
                        note_session(&mut context, proposal.place.map(InSession::from).unwrap_or_default());
                    }
                    entries.push(Entry { context, ..Entry::default() }, &proposal.data);
                }
                Some(EntryKind::ChangeMembers) => {
                    let change = Change::decode(proposal.data).map_err(|e| {
                        Error::not_done(ErrorCode::InvalidArgument, format!("the change cannot be read: {e}"))
                    })?;
                    return Ok(match self.propose_change(&change, from, forward.start, proposal.sequence)? {
                        Proposed::At(index, term) => Some((index, term)),
                        // Index 0 means that there was nothing to append: the cluster is already in the
                        // requested state.
                        Proposed::Already => Some((0, self.raw.raft.term)),
                        Proposed::Later => None,
                    });
                }
                Some(EntryKind::SetVersion) => {
                    let number = MachineVersion::decode(proposal.data).map_or(0, |version| version.number);
                    return Ok(match self.propose_version(number, from, forward.start, proposal.sequence)? {
                        Proposed::At(index, term) => Some((index, term)),
                        Proposed::Already => Some((0, self.raw.raft.term)),
                        Proposed::Later => None,
                    });
                }
                Some(EntryKind::SetQuota) => {
                    let bytes = quota_of(&proposal.data);
                    return Ok(match self.propose_quota(bytes, from, forward.start, proposal.sequence)? {
                        Proposed::At(index, term) => Some((index, term)),
                        Proposed::Already | Proposed::Later => None,
                    });
                }
                Some(kind @ (EntryKind::Verify | EntryKind::Repair)) => {
                    let origin = Origin { node: from, start: forward.start, sequence: proposal.sequence };
                    let source = proposal.data.as_ref().try_into().map_or(0, u64::from_le_bytes);
                    let proposed = match kind {
                        EntryKind::Repair => self.propose_repair(source, origin)?,
                        _ => self.propose_verify(origin)?,
                    };
                    return Ok(match proposed {
                        Proposed::At(index, term) => Some((index, term)),
                        Proposed::Already => Some((0, self.raw.raft.term)),
                        Proposed::Later => None,
                    });
                }
                Some(EntryKind::TransferLeader) => {
                    let to = proposal.data.as_ref().try_into().map(u64::from_le_bytes).unwrap_or(0);
                    self.transfer_leadership(to)?;
                    return Ok(Some((0, self.raw.raft.term)));
                }
                _ => {
                    return Err(Error::not_done(
                        ErrorCode::InvalidArgument,
                        "the leader does not support this kind of proposal; upgrade it",
                    ))
                }
            }
        }
        let entries = entries.whole();
        let count = entries.len() as u64;
        let at = if entries.is_empty() { None } else { self.append(entries) };
        if let Some((first, _)) = at {
            self.note_proposer(from, first.saturating_add(count).saturating_sub(1));
        }
        Ok(at)
    }

    /// Handles the leader's response to one of our forwards.
    pub fn receive_forward_answer(&mut self, from: NodeId, answer: ForwardAnswer) {
        self.note_heard_from(from);
        if answer.start != self.start {
            return;
        }
        let was_oldest = self.requests.forwards.keys().next() == Some(&answer.number);
        let sent = self.requests.forwards.remove(&answer.number);
        if let Some(mut next) = self.requests.forwards.first_entry().filter(|_| was_oldest) {
            // It was queued behind the forward that was just answered, so restart its timeout.
            next.get_mut().at = self.now;
        }
        if answer.held {
            return self.receive_held_answer(sent, answer);
        }
        let Some(sent) = sent else { return };
        let term = sent.message.term;
        if !answer.taken {
            return sent.requests().for_each(|request| self.forward_rejected(request, term, &answer));
        }
        for (offset, request) in (0u64..).zip(sent.requests()) {
            if !self.requests.is_forwarded(request, term) {
                // The request's entry arrived before this response, or the request has since been sent to a
                // later leader.
                continue;
            }
            let index = if answer.first_index == 0 { 0 } else { answer.first_index.saturating_add(offset) };
            self.forward_appended_at(request, index, answer.term, answer.already_at);
        }
    }

    /// Handles an answer from the leader's prepare step. `sent` is the forward, if this is its first answer.
    fn receive_held_answer(&mut self, sent: Option<SentForward>, answer: ForwardAnswer) {
        let held_forwards = &mut self.requests.held_forwards;
        if let Some(sent) = sent {
            let (bytes, term, requests) = (sent.bytes, sent.message.term, sent.requests().collect());
            held_forwards.insert(answer.number, HeldForward { at: self.now, bytes, term, requests });
        }
        let Some(held) = held_forwards.get_mut(&answer.number) else { return };
        held.at = self.now;
        let Some(request) = answer.sequence.filter(|request| held.requests.remove(request)) else { return };
        let term = held.term;
        if held.requests.is_empty() {
            held_forwards.remove(&answer.number);
        }
        self.held_request_answered(request, term, answer);
    }

    /// Fails or retries a request that the leader of `term` did not log.
    pub(crate) fn forward_rejected(&mut self, request: u64, term: u64, answer: &ForwardAnswer) {
        // A leader on a newer release may send an error code that this release does not know.
        match ErrorCode::from_i32(answer.code).or((answer.code != 0).then_some(ErrorCode::Internal)) {
            // The request has since been sent to a later leader.
            Some(_) if !self.requests.is_forwarded(request, term) => {}
            Some(code) => {
                let mut error = Error::not_done(code, answer.message.clone()).with_leader(self.leader_hint());
                error.lasting = answer.lasting;
                error.field = Some(answer.field.clone()).filter(|field| !field.is_empty());
                self.complete(request, Err(error));
            }
            None => self.try_again(request, term),
        }
    }

    pub(crate) fn forward_appended_at(&mut self, request: u64, index: u64, term: u64, already_at: u64) {
        let Some(pending) = self.requests.pending.get_mut(request) else { return };
        if let Operation::Change(change) = &pending.operation {
            let since = if index == 0 { already_at } else { u64::MAX };
            self.requests.goals.insert(request, AwaitedGoals { since, goals: change.goals().collect() });
        }
        if let Operation::Transfer(to) = pending.operation {
            self.await_transfer(request, to, true);
            return;
        }
        if index == 0 && matches!(pending.operation, Operation::SetVersion(_)) {
            return self.await_machine(request, already_at);
        }
        if index == 0 && matches!(pending.operation, Operation::Repair(_)) {
            // The leader appends the entry later. The request completes when this node applies it.
            return;
        }
        if index == 0 {
            pending.state = RequestState::AwaitingEffect;
            self.check_goals();
            return;
        }
        if index > self.core_applied {
            self.mark_appended(request, index, term);
            return;
        }
        // The core applied this index before the response arrived, so the entry at that index decides the
        // outcome.
        let here = self.raw.raft.raft_log.term(index).ok().filter(|t| *t != 0);
        match here {
            Some(here) if here != term => {
                let error =
                    Error::not_done(ErrorCode::LeadershipLost, "a new leader overwrote the entry; retry the request");
                self.complete(request, Err(error));
            }
            Some(_) => {
                if let Some(pending) = self.requests.pending.get_mut(request) {
                    let committed = !pending.operation.is_in_session();
                    pending.state = RequestState::Appended { index, term, committed };
                }
                // Only a future batch can deliver the result. Earlier batches were built without knowing that
                // this node is waiting for it.
                if index <= self.pipeline.queued() {
                    self.result_lost(request, index);
                }
            }
            None => self.result_lost(request, index),
        }
    }

    /// Fails a request whose result is lost. Either a snapshot overtook its entry, or the result was produced
    /// before this node could match it to the request.
    pub(crate) fn result_lost(&mut self, request: u64, index: u64) {
        let committed = match self.requests.pending.get(request).map(|p| p.state) {
            Some(RequestState::Appended { committed: true, .. }) => true,
            Some(_) | None => false,
        };
        let error = if known_bugs::on(Bug::OvertakenMeansNotDone) && !committed {
            Error::not_done(ErrorCode::LeadershipLost, "this node skipped it by installing a snapshot")
        } else if committed {
            Error::new(
                ErrorCode::ResultLost,
                crate::Committed::Yes,
                "it is committed, but its result is unavailable because this node installed a snapshot",
            )
        } else {
            Error::unknown(
                ErrorCode::LeadershipLost,
                "this node installed a snapshot while it waited: the outcome is unknown",
            )
        };
        self.complete(request, Err(error.with_index(index)));
    }
}
