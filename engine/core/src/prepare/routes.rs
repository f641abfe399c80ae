//! How requests enter the prepare step, from this node or in a forward, and how they get their answers.
//!
//! Each proposal of a held forward gets its own [`ForwardAnswer`]. Until the last one, the leader tells the sender
//! that it still has the forward: at the next tick, and then regularly.

use bytes::Bytes;

use super::departures::has_disconnected_session;
use super::held::{Held, Waiter};
use super::hold_or_log::{HoldReason, LogEnd};
use super::turns::is_exempt;
use super::unlogged::Answer;
use super::{PrepareStep, has_larger_queue, has_prepare_format};
use crate::admission::Caller;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::{Micros, answer_margin, micros};
use crate::graceful_stop::stopping_error;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::requests::Requests;
use crate::requests::forward::{check_forwarded_size, forwarded_candidate};
use crate::requests::operation::ProposalPayload;
use crate::requests::pending::Source;
use crate::requests::propose::{NewProposals, max_pending_with_reserve};
use crate::types::budget::{fits_light_reserve, limit_for};
use crate::types::cluster::NodeId;
use crate::types::entry_context::Origin;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::prepare::PrepareMode;
use crate::types::rejection::Rejection;
use crate::types::request::InSession;
use crate::types::wire::{Forward, ForwardAnswer, ForwardedProposal};

pub(crate) enum ForwardRoute {
    Log,
    Queue,
    /// The sender must try again.
    Later,
}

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

fn caller_of(local: &Local, node: NodeId, source: Source, session: Option<u64>, command: &[u8]) -> Caller {
    match local.is_renewal(command) {
        true => Caller::Renewals,
        false => source.caller(node, session),
    }
}

/// Returns the name and the value of the setting that limits the held and uncommitted commands together.
fn queue_setting(local: &Local) -> (&'static str, u64) {
    match has_larger_queue(local) {
        true => ("max_pending_bytes", local.config.max_pending_bytes),
        false => ("max_uncommitted_size", local.config.max_uncommitted_size),
    }
}

impl PrepareStep {
    /// Decides whether `count` commands from one source may enter the queue. The decision on the first commands of a
    /// member's group holds for the rest, which that member's `max_pending_bytes` bounds.
    fn decide_room(
        &mut self,
        local: &Local,
        uncommitted_bytes: u64,
        caller: Caller,
        source: Source,
        count: u64,
        bytes: u64,
    ) -> Result<()> {
        let Some(group) = source.member_group() else {
            return self.check_held_limits(local, uncommitted_bytes, caller, count, bytes);
        };
        if let Some(decision) = self.admission.groups.decision(caller, group) {
            return decision.clone();
        }
        if self.held.newest_of(caller).is_some_and(|command| command.source.group == group) {
            return Ok(());
        }
        self.check_held_limits(local, uncommitted_bytes, caller, count, bytes)
            .inspect_err(|error| self.admission.groups.record(caller, group, Err(error)))
    }

    /// Checks that the queue has room for `count` more commands of one caller.
    fn check_held_limits(
        &self,
        local: &Local,
        uncommitted_bytes: u64,
        caller: Caller,
        count: u64,
        bytes: u64,
    ) -> Result<()> {
        let (name, setting) = queue_setting(local);
        let limit = limit_for(bytes, setting);
        let used = self.held.bytes().saturating_add(uncommitted_bytes);
        let own = self.held.bytes_of(caller).saturating_add(bytes);
        let is_light = own.saturating_add(uncommitted_bytes) <= limit && fits_light_reserve(own, used, setting);

        let others = self.extra.len().saturating_add(self.closes.len());
        let count = count.saturating_add(self.held.len()).saturating_add(others as u64);
        let bytes = bytes.saturating_add(used);
        // Each member may have that many, so that a full one does not shut out the others.
        let per_member = max_pending_with_reserve(local);
        let max_count = per_member.saturating_mul(local.cluster.members().len() as u64);
        if count <= max_count && (bytes <= limit || is_light) {
            return Ok(());
        }
        let text = format!(
            "{count} commands with {bytes} bytes are waiting on the leader, which exceeds max_pending_proposals or \
             {name}; retry with backoff"
        );
        Err(Error::not_done(ErrorCode::Overloaded, text))
    }

    fn hold(
        &mut self,
        local: &Local,
        payload: ProposalPayload,
        source: Source,
        caller: Caller,
        timeout: Option<Micros>,
        waiter: Waiter,
    ) {
        let ProposalPayload { kind, data, place } = payload;
        let deadline = timeout.map(|left| local.now.saturating_add(left.saturating_sub(answer_margin(left))));
        let arrival = self.admission.arrival(local.now, timeout);
        let held =
            Held { kind, data, place, caller, source, arrival, is_detached: false, deadline, waiters: vec![waiter] };
        if kind == EntryKind::CloseSession {
            return self.closes.push(held);
        }
        if !kind.is_command() {
            return self.extra.push(held);
        }

        // A state machine that judges every command never sees a copy, because its rounds ask the session table.
        let is_judged = local.config.prepare == PrepareMode::Always;
        let may_be_logged = held.is_retry() && held.is_in_client_session() && !is_judged;
        let ticket = self.held.add(held);
        self.copies.unchecked.extend(ticket.filter(|_| may_be_logged));
    }

    /// Moves this node's unsent commands into the step. Other requests stay where they are.
    pub(crate) fn hold_unsent(&mut self, local: &Local, requests: &mut Requests) {
        let uncommitted_bytes = requests.uncommitted_bytes();
        requests.hand_over_unsent(local, self.term, |request, payload, source, timeout| {
            let caller = caller_of(local, local.id, source, payload.place.map(|place| place.session), &payload.data);
            self.decide_room(local, uncommitted_bytes, caller, source, 1, payload.data.len() as u64)?;
            let waiter = Waiter { origin: local.origin(request), forward: None, client: source.client };
            self.hold(local, payload, source, caller, timeout, waiter);
            Ok(())
        });
    }

    /// Decides where the proposals of a forward go.
    pub(crate) fn route_forward(
        &self,
        local: &Local,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        log: LogEnd,
        from: NodeId,
        forward: &Forward,
    ) -> ForwardRoute {
        let proposals = &forward.proposals;
        if !proposals.iter().all(|it| EntryKind::from_number(it.kind).is_some_and(EntryKind::is_batched)) {
            return ForwardRoute::Log;
        }

        let sizes = proposals.iter().map(|proposal| proposal.data.len() as u64);
        let new = NewProposals {
            count: proposals.len() as u64,
            bytes: sizes.clone().sum(),
            sizes,
            commands: proposals.iter().filter_map(|proposal| forwarded_candidate(from, proposal)),
            has_retry: proposals.iter().any(|it| it.place.is_some_and(|place| place.retry)),
            has_member_group: proposals.iter().any(|it| Source::of(it).member_group().is_some()),
        };

        match self.reason_to_hold(local, peers, pipeline, log, new) {
            // The queue may be empty only because the earlier commands of that session were dropped.
            None if has_disconnected_session(peers, from, forward) => ForwardRoute::Queue,
            None => ForwardRoute::Log,
            // No round can begin until the format is active.
            Some(HoldReason::Verdict) if !has_prepare_format(local) => ForwardRoute::Later,
            Some(_) => ForwardRoute::Queue,
        }
    }

    /// Takes the proposals of a forward into the queue, except those of callers for which it has no room.
    pub(crate) fn hold_forward(
        &mut self,
        local: &Local,
        requests: &Requests,
        from: NodeId,
        forward: Forward,
    ) -> Result<()> {
        let size = |proposal: &ForwardedProposal| proposal.data.len() as u64;
        check_forwarded_size(local, forward.proposals.iter().map(size).max().unwrap_or(0))?;
        self.unacknowledged.insert((from, forward.start, forward.number));

        let caller_of = |proposal: &ForwardedProposal| {
            caller_of(local, from, Source::of(proposal), proposal.place.map(|place| place.session), &proposal.data)
        };
        for run in forward.proposals.chunk_by(|a, b| caller_of(a) == caller_of(b) && a.group == b.group) {
            let Some(first) = run.first() else { continue };
            let (caller, source) = (caller_of(first), Source::of(first));
            let bytes = if source.member_group().is_some() { size(first) } else { run.iter().map(size).sum() };
            let room = self.decide_room(local, requests.uncommitted_bytes(), caller, source, run.len() as u64, bytes);
            for proposal in run {
                let origin = Origin { node: from, start: forward.start, sequence: proposal.sequence };
                let waiter = Waiter { origin, forward: Some(forward.number), client: proposal.client };
                match &room {
                    Ok(()) => self.hold_forwarded(local, proposal, caller, waiter),
                    Err(error) => self.tell_failed(waiter, error.clone()),
                }
            }
        }
        Ok(())
    }

    fn hold_forwarded(&mut self, local: &Local, proposal: &ForwardedProposal, caller: Caller, waiter: Waiter) {
        let Some(kind) = EntryKind::from_number(proposal.kind) else { return };
        let place = proposal.place.map(InSession::from).unwrap_or_default();
        let place = (kind == EntryKind::CommandInSession).then_some(place);

        // A command in the reserve must not keep the rejected rest of its frame in memory.
        let (_, limit) = queue_setting(local);
        let is_nearly_full = self.held.bytes() > limit / 2;
        let data = if is_nearly_full { Bytes::copy_from_slice(&proposal.data) } else { proposal.data.clone() };
        let payload = ProposalPayload { kind, data, place };
        self.hold(local, payload, Source::of(proposal), caller, proposal.timeout(), waiter);
    }

    /// Queues the outcome of one proposal.
    pub(super) fn tell(&mut self, waiter: Waiter, answer: ForwardAnswer) {
        if let Some(forward) = waiter.forward_id() {
            self.unacknowledged.remove(&forward);
        }
        self.outbox.push((waiter, ForwardAnswer { term: self.term, ..answer }));
    }

    pub(super) fn tell_failed(&mut self, waiter: Waiter, error: Error) {
        let Error { code, message, lasting, .. } = error;
        self.tell(waiter, ForwardAnswer { code: code as i32, message, lasting, ..ForwardAnswer::default() });
    }

    /// Fails these copies of a command for a reason that does not depend on the state.
    pub(super) fn fail_held(&mut self, command: &Held, error: &Error) {
        for waiter in &command.waiters {
            self.tell_failed(*waiter, error.clone());
        }
    }

    /// Starts the confirmation of this round's answers. `last` is the round's last entry, if it has any. Otherwise a
    /// read confirms them: if this returns true, the caller must submit one as request `next_request`.
    pub(crate) fn confirm_answers(&mut self, last: Option<u64>, next_request: u64) -> bool {
        let answers = std::mem::take(&mut self.answers);
        if answers.is_empty() {
            return false;
        }
        let entry = if known_bugs::on(Bug::AnswersUnconfirmed) { Some(0) } else { last };
        let by = entry.map_or(Confirmation::Read(next_request), Confirmation::Entry);
        self.unconfirmed.push_back(Unconfirmed { by, answers });
        entry.is_none()
    }

    pub(super) fn release_confirmed(&mut self, pipeline: &ApplyPipeline, requests: &Requests) {
        let applied = pipeline.applied_index();
        while self.unconfirmed.front().is_some_and(|round| match round.by {
            Confirmation::Entry(index) => index <= applied,
            Confirmation::Read(request) => requests.get(request).is_none(),
        }) {
            let answers = self.unconfirmed.pop_front().map(|round| round.answers);
            self.release(answers.unwrap_or_default(), applied);
        }
    }

    pub(super) fn release(&mut self, answers: Vec<(Waiter, Answer)>, applied: u64) {
        for (waiter, answer) in answers {
            match answer {
                Ok(data) => self.tell_result(waiter, data, applied),
                Err(rejection) => self.tell_failed(waiter, rejection.error()),
            }
        }
    }

    pub(super) fn tell_result(&mut self, waiter: Waiter, data: Bytes, applied: u64) {
        self.tell(waiter, ForwardAnswer { result: Some(data), already_at: applied, ..ForwardAnswer::default() });
    }

    /// Fails the commands that are still queued at their deadline.
    pub(super) fn expire_held(&mut self, local: &Local) {
        while let Some((ticket, command)) = self.held.pop_expired(local.now) {
            let is_admitted =
                matches!(self.admission.groups.decision(command.caller, command.source.group), Some(Ok(())));
            let text = match self.spanning.is_some_and(|spanning| spanning.ticket == Some(ticket)) {
                true => {
                    "the command timed out while its changes were replicated, and was not committed; raise its timeout"
                }
                false if !is_admitted && self.admission.has_waited_for_load(command.arrival) => {
                    self.reject_for_overload(local, command);
                    continue;
                }
                false => {
                    "the command timed out while it waited on the leader behind other writes, and was not committed"
                }
            };
            // A client would otherwise use its last moments for a retry, and end with an unknown outcome.
            let error = Error { lasting: command.place.is_some(), ..Error::not_done(ErrorCode::Timeout, text) };
            self.time_out_group(local, command, error);
        }
    }

    /// Fails the commands of closing members that are neither exempt nor admitted in time. Such a member waits for a
    /// work timeout, and would then have to report an unknown outcome. Called on every tick.
    pub(crate) fn reject_held_of_stopping(&mut self, local: &Local, peers: &PeerTable) {
        let stopping_start = |id| peers.report(id).filter(|report| report.is_leaving()).map(|report| report.start);
        if !local.cluster.member_ids().any(|id| stopping_start(id).is_some()) {
            return;
        }

        let arrived_by = local.now.saturating_sub(micros(local.config.work_timeout() / 2));
        let running = self.spanning.and_then(|spanning| spanning.ticket);
        let is_stopping = |waiter: &Waiter| stopping_start(waiter.origin.node) == Some(waiter.origin.start);
        let due = self.held.queued().filter(|(ticket, command)| {
            let goes_next = Some(*ticket) == running || (is_exempt(&self.admission, command) && !self.offers_all());
            command.arrival.at <= arrived_by && !goes_next && command.waiters.iter().all(is_stopping)
        });
        let tickets = due.map(|(ticket, _)| ticket).collect();
        for waiter in self.held.remove_all(tickets).into_iter().flat_map(|command| command.waiters) {
            self.tell_failed(waiter, stopping_error(waiter.origin.node));
        }
    }

    /// Fails a command that was not logged in time. For a retry, only an entry makes that final. Without the format
    /// for it, the error describes this attempt alone, and the caller's outcome stays unknown.
    pub(super) fn time_out(&mut self, local: &Local, command: Held, error: Error) {
        if command.is_retry() && has_prepare_format(local) {
            self.answer_unlogged(command, Err(Rejection::new(error.code, &error.message)));
        } else {
            self.fail_held(&command, &error);
        }
    }

    fn waiters(&self) -> impl Iterator<Item = Waiter> + '_ {
        let held =
            self.held.iter().chain(&self.extra).chain(&self.closes).flat_map(|held| held.waiters.iter().copied());
        let answers = self.unconfirmed.iter().flat_map(|round| &round.answers).chain(&self.answers);
        answers.map(|(waiter, _)| *waiter).chain(held)
    }

    /// Tells every waiter that its request was not logged, and can be sent to the next leader.
    pub(crate) fn return_held(&mut self, requests: &mut Requests) {
        for waiter in self.waiters().collect::<Vec<_>>() {
            self.tell(waiter, ForwardAnswer::default());
        }
        for round in std::mem::take(&mut self.unconfirmed) {
            if let Confirmation::Read(request) = round.by {
                requests.forget(request);
            }
        }
        (self.held, self.copies, self.extra, self.closes, self.answers) = Default::default();
    }

    /// Returns the answers that keep the senders of held forwards from giving them up. Called on every tick.
    pub(crate) fn keepalives(&mut self, local: &Local) -> Vec<(NodeId, ForwardAnswer)> {
        let mut forwards = std::mem::take(&mut self.unacknowledged);
        if local.now >= self.keepalive_at {
            self.keepalive_at = local.now.saturating_add(local.grace() / 2);
            forwards.extend(self.waiters().filter_map(Waiter::forward_id));
        }
        let keepalive =
            |(node, start, number)| (node, ForwardAnswer { start, number, held: true, ..Default::default() });
        forwards.into_iter().map(keepalive).collect()
    }
}
