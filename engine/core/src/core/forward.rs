//! Forwards (S15, three outcomes): the leader's handling of a forward, and the sender's handling of its answer.

use prost::Message as _;

use super::Core;
use super::propose::Proposed;
use crate::disk::admission::{Admission, room_for};
use crate::membership::change::Change;
use crate::peers::newcomers::is_growing;
use crate::prepare::departures::earlier_report;
use crate::prepare::routes::ForwardRoute;
use crate::requests::forward::{check_forwarded_size, forwarded_candidate};
use crate::requests::leader_transfer::Cause;
use crate::requests::operation::Operation;
use crate::types::budget::limit_for;
use crate::types::cluster::NodeId;
use crate::types::entry::{Entries, Entry};
use crate::types::entry_context::{Origin, note_session};
use crate::types::entry_kind::{AdminCommand, EntryKind, number_of};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::{InSession, Reply};
use crate::types::wire::{Forward, ForwardAnswer};

impl Core {
    /// Retries the requests of a forward that, according to the transport, never left this process.
    pub fn forward_not_sent(&mut self, number: u64) {
        self.forwards.forward_not_sent(&mut self.requests, number);
    }

    /// Whether the commands that this node accepts are reaching a leader, as far as it can tell.
    pub fn is_forwarding(&self) -> bool {
        let leader = self.peers.info(self.consensus.leader_id()).filter(|leader| leader.connected);
        self.is_leader()
            || leader.is_some_and(|leader| !self.forwards.is_answer_missing(&self.local, self.term(), leader.at))
    }

    /// Handles proposals from a node that considers this node the leader.
    pub fn receive_forward(&mut self, from: NodeId, forward: Forward) {
        self.peers.note_heard_from(&self.local, from);
        if !self.peers.listens_to(&self.local, &self.consensus, from) {
            return;
        }
        self.transfers.ranking.traffic.forward_received(from, &forward);
        if forward.to_start != self.local.start {
            // The forward was meant for an earlier process of this node, which may have accepted it. Only
            // that process could report otherwise (S15, three outcomes; seed 700489).
            return;
        }
        if !self.forwards.accepted.accept(from, &forward) {
            // A duplicate. It was already answered, and must not be appended twice (S15, three outcomes).
            return;
        }
        let mut answer = ForwardAnswer { start: forward.start, number: forward.number, ..Default::default() };
        let mut kinds = forward.proposals.iter().filter_map(|proposal| EntryKind::from_number(proposal.kind));
        let awaits_growth = is_growing(&self.local) && kinds.any(EntryKind::is_command);
        let is_serving = self.takes_proposals() && self.local.not_serving().is_none();
        if !is_serving || awaits_growth || forward.term != self.consensus.term() {
            self.forwards.answer(&self.local, &mut self.out, from, answer);
            return;
        }
        self.follow_leadership();
        let waiting = self.requests.uncommitted_bytes().saturating_add(self.prepare.held_bytes());
        self.observe_load();
        let route =
            self.prepare.route_forward(&self.local, &self.peers, &self.pipeline, self.log_end(), from, &forward);
        let outcome = match route {
            _ if self.is_over_budget && waiting >= self.local.config.max_proposal_size => Err(Error::not_done(
                ErrorCode::Overloaded,
                format!(
                    "commands of {waiting} bytes are waiting on the leader, and its max_buffer_bytes is full; try again later"
                ),
            )),
            ForwardRoute::Queue => match self.queue_forwarded(from, forward) {
                Ok(()) => return,
                Err(error) => Err(error),
            },
            ForwardRoute::Later => Ok(None),
            ForwardRoute::Log => self.append_forwarded(from, forward),
        };
        match outcome {
            Ok(Some((first_index, term))) => {
                answer.taken = true;
                answer.first_index = first_index;
                answer.already_at = if first_index == 0 { self.local.core_applied } else { 0 };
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
        self.forwards.answer(&self.local, &mut self.out, from, answer);
    }

    fn queue_forwarded(&mut self, from: NodeId, forward: Forward) -> Result<()> {
        let (start, departures) = (forward.start, earlier_report(&self.peers, from, &forward).cloned());
        self.prepare.hold_forward(&self.local, &self.requests, from, forward)?;
        if let Some(departures) = departures {
            self.receive_departures(from, start, &departures);
        }
        Ok(())
    }

    fn append_forwarded(&mut self, from: NodeId, forward: Forward) -> Result<Option<(u64, u64)>> {
        let count = forward.proposals.len() as u64;
        let size = forward.proposals.iter().map(|proposal| proposal.data.len() as u64).sum();
        if let Some(mut admission) = Admission::near_limit(&self.local, &self.pipeline, count, size) {
            if self.disk.must_wait(&self.local, room_for(&self.pipeline, count, size), false) {
                return Ok(None);
            }
            admission.check_forward(&forward)?;
        }
        let mut entries = Entries::for_shared(forward.proposals.iter().map(|proposal| &proposal.data));
        let mut bytes = self.requests.uncommitted_bytes();
        let behind = self.consensus.committed_entries_after(self.pipeline.applied());
        for proposal in &forward.proposals {
            bytes = bytes.saturating_add(proposal.data.len() as u64);
            check_forwarded_size(&self.local, proposal.data.len() as u64)?;
            let limit = limit_for(proposal.data.len() as u64, self.local.config.max_uncommitted_size);
            if bytes > limit || behind > self.local.config.max_unapplied_entries {
                let text = format!(
                    "the leader has too many requests in progress, with {bytes} uncommitted bytes (max_uncommitted_size) \
                     and {behind} unapplied entries (max_unapplied_entries); try again later"
                );
                return Err(Error::not_done(ErrorCode::Overloaded, text));
            }
            let origin = Origin { node: from, start: forward.start, sequence: proposal.sequence };
            match EntryKind::from_number(proposal.kind) {
                Some(kind) if kind.is_batched() => {
                    let mut context = self.log_time.context(&self.local, self.prepare.frozen_time(), kind, origin);
                    if kind == EntryKind::CommandInSession {
                        note_session(&mut context, proposal.place.map(InSession::from).unwrap_or_default());
                    }
                    entries.push_shared(Entry { context, ..Entry::default() }, &proposal.data);
                }
                kind => {
                    return Ok(match self.propose_forwarded(kind, &proposal.data, origin)? {
                        Proposed::At(index, term) => Some((index, term)),
                        // Index 0 means that there was nothing to append.
                        Proposed::Already => Some((0, self.consensus.term())),
                        Proposed::Later => None,
                    });
                }
            }
        }
        let entries = entries.whole();
        let count = entries.len() as u64;
        let at = if entries.is_empty() { None } else { self.append(entries) };
        if let Some((first, _)) = at {
            let now = self.local.now;
            let command =
                |(index, proposal)| forwarded_candidate(from, proposal).map(|it| (index, it.caller, it.group));
            self.prepare.admission.logged(now, (first..).zip(&forward.proposals).filter_map(command));
            self.commit_coalescer.note_proposer(&self.consensus, from, first.saturating_add(count).saturating_sub(1));
        }
        Ok(at)
    }

    /// Proposes a forwarded membership change, admin command or leader transfer.
    fn propose_forwarded(&mut self, kind: Option<EntryKind>, data: &[u8], origin: Origin) -> Result<Proposed> {
        let invalid = |text: String| Error::not_done(ErrorCode::InvalidArgument, text);
        match (kind, kind.and_then(|kind| AdminCommand::decode(kind, data))) {
            (_, Some(command)) => self.propose_admin(command, origin),
            (Some(EntryKind::ChangeMembers), _) => {
                let change = Change::decode(data).map_err(|e| invalid(format!("the change cannot be read: {e}")))?;
                self.propose_requested_change(&change, origin)
            }
            (Some(EntryKind::TransferLeader), _) => self
                .transfers
                .transfer_leadership(&self.local, &mut self.consensus, &self.peers, number_of(data), Cause::Request)
                .map(|_| Proposed::Already),
            _ => Err(invalid("the leader does not support this kind of proposal; upgrade it".into())),
        }
    }

    /// Handles the leader's response to one of our forwards.
    pub fn receive_forward_answer(&mut self, from: NodeId, answer: ForwardAnswer) {
        self.peers.note_heard_from(&self.local, from);
        if answer.start != self.local.start {
            return;
        }
        let sent = self.forwards.take_answered(answer.number, self.local.now);
        if answer.held {
            if let Some((request, term)) = self.forwards.take_held_request(&self.local, sent, &answer) {
                self.held_request_answered(request, term, answer);
            }
            return;
        }
        let Some(sent) = sent else { return };
        let term = sent.message.term;
        if !answer.taken {
            return sent.requests().for_each(|request| {
                self.requests.forward_rejected(&self.local, &self.consensus, &self.peers, request, term, &answer)
            });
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

    fn forward_appended_at(&mut self, request: u64, index: u64, term: u64, already_at: u64) {
        let Some(pending) = self.requests.get(request) else { return };
        match pending.operation {
            Operation::Transfer(to) => {
                self.transfers.await_transfer(&self.local, &self.consensus, &mut self.requests, request, to, true)
            }
            _ if index == 0 => self.taken_without_entry(request, term, already_at),
            _ => {
                self.requests.await_forwarded_entry(&self.local, &self.consensus, &self.pipeline, request, index, term)
            }
        }
    }

    /// Handles the outcome of a request that the leader of `term` has held.
    pub(super) fn held_request_answered(&mut self, request: u64, term: u64, answer: ForwardAnswer) {
        if !self.requests.is_forwarded(request, term) {
            return;
        }
        if answer.taken {
            self.forward_appended_at(request, answer.first_index, term, 0);
        } else if let Some(data) = answer.result {
            self.requests.complete(request, Ok(Reply::Applied { index: answer.already_at, term, data: data.into() }));
        } else {
            self.requests.not_logged(request);
            self.requests.forward_rejected(&self.local, &self.consensus, &self.peers, request, term, &answer);
        }
    }
}
