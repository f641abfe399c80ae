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

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::Requests;
use super::accepted_forwards::AcceptedForwards;
use super::lost_leader::overwritten;
use super::operation::ProposalPayload;
use super::pending::{Departure, RequestState, Source};
use crate::actions::{Actions, PeerMessage};
use crate::admission::Candidate;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Committed, Error, ErrorCode, Result};
use crate::types::member_report::DepartureReport;
use crate::types::wire::{Forward, ForwardAnswer, ForwardedPlace, ForwardedProposal};

/// The size in bytes at which a forward is split, to keep messages small.
const FORWARD_BYTES: u64 = 4 << 20;
/// The time allowed per byte for a forward to reach the leader and its disk, in microseconds. This assumes
/// 250 kB/s on a busy machine.
const PATIENCE_PER_BYTE: Micros = 4;
/// The most departures in one report. Later reports have the rest, once the leader has answered these.
const MAX_REPORTED_DEPARTURES: usize = 8192;

/// A forward that is awaiting its response.
pub(crate) struct SentForward {
    sent_at: Micros,
    /// When it was sent, or when it became the oldest unanswered forward.
    at: Micros,
    /// The bytes of its commands.
    bytes: u64,
    pub(super) to: NodeId,
    pub message: Forward,
    /// Whether it may have been lost with a stream, and has not been repeated since.
    pub(super) needs_resend: bool,
    pub(super) was_resent: bool,
}

impl SentForward {
    pub(crate) fn requests(&self) -> impl Iterator<Item = u64> + '_ {
        self.message.proposals.iter().map(|proposal| proposal.sequence)
    }

    fn requests_with_clients(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.message.proposals.iter().map(|proposal| (proposal.sequence, proposal.client))
    }
}

/// A forward that the leader's prepare step holds.
pub(crate) struct HeldForward {
    /// When the leader last confirmed that it holds the forward.
    at: Micros,
    bytes: u64,
    term: u64,
    /// The requests without an answer, each with the number of its client. One that was answered may since have been
    /// retried in another forward, so a repeated answer must not affect it.
    requests: BTreeMap<u64, u32>,
}

#[derive(Default)]
pub(crate) struct Forwards {
    /// Forwards without an answer, by number.
    pub sent: BTreeMap<u64, SentForward>,
    /// Forwards that the leader's prepare step holds, by number. Each of their requests gets its own answer.
    held: BTreeMap<u64, HeldForward>,
    /// The requests of those forwards whose callers have gone.
    departures: BTreeMap<u64, Departure>,
    last_number: u64,
    /// How long the last answered forward has waited for its first answer.
    round_trip: Micros,
    pub accepted: AcceptedForwards,
}

pub(crate) fn check_forwarded_size(local: &Local, size: u64) -> Result<()> {
    if size > local.config.max_proposal_size {
        return Err(Error::not_done(
            ErrorCode::ProposalTooLarge,
            format!(
                "the command is {size} bytes, which exceeds the leader's max_proposal_size ({})",
                local.config.max_proposal_size
            ),
        ));
    }
    Ok(())
}

/// Describes a command from the node `from` for admission. Other proposals need none.
pub(crate) fn forwarded_candidate(from: NodeId, proposal: &ForwardedProposal) -> Option<Candidate> {
    EntryKind::from_number(proposal.kind).filter(|kind| kind.is_command())?;
    let session = proposal.place.map(|place| place.session);
    Some(Source::of(proposal).candidate(from, session, proposal.timeout()))
}

impl Forwards {
    /// Forgets this node's own forwards. One that it has accepted must still be recognised when it is repeated, or it
    /// would be rejected although it was appended.
    pub fn clear(&mut self) {
        self.sent.clear();
        self.held.clear();
    }

    pub(crate) fn has_unanswered(&self) -> bool {
        !self.sent.is_empty() || !self.held.is_empty()
    }

    /// Returns the requests that the leader may be holding, each with the number of its client.
    fn unanswered_requests(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        let held = self.held.values().flat_map(|held| &held.requests).map(|(request, client)| (*request, *client));
        self.sent.values().flat_map(SentForward::requests_with_clients).chain(held)
    }

    /// Records the unanswered requests whose callers have gone. Returns whether there are any.
    pub(crate) fn note_departures(&mut self, departure_of: impl Fn(u64, u32) -> Option<Departure>) -> bool {
        let with_departure = |(request, client)| Some((request, departure_of(request, client)?));
        let departures: Vec<_> = self.unanswered_requests().filter_map(with_departure).collect();
        self.departures.extend(departures.iter().copied());
        !departures.is_empty()
    }

    /// Forgets the departures that the leader has answered, and returns the others.
    pub(crate) fn departure_report(&mut self) -> Option<DepartureReport> {
        if self.departures.is_empty() {
            return None;
        }
        let unanswered: BTreeSet<u64> = self.unanswered_requests().map(|(request, _)| request).collect();
        self.departures.retain(|request, _| unanswered.contains(request));

        let mut report = DepartureReport::default();
        for (request, departure) in self.departures.iter().take(MAX_REPORTED_DEPARTURES) {
            match departure {
                Departure::Disconnected => report.disconnected.push(*request),
                _ => report.cancelled.push(*request),
            }
        }
        (!self.departures.is_empty()).then_some(report)
    }

    /// The number of the newest forward that is on its way to the leader of `term`, or awaits its answer.
    pub(crate) fn newest_unanswered(&self, term: u64) -> Option<u64> {
        let (number, sent) = self.sent.last_key_value()?;
        (sent.message.term == term && !sent.needs_resend).then_some(*number)
    }

    /// Whether the leader has sent other messages, long after it should have answered a forward.
    pub(crate) fn is_answer_missing(&self, local: &Local, term: u64, leader_heard_at: Micros) -> bool {
        let Some(oldest) = self.sent.values().find(|sent| sent.message.term == term) else { return false };
        let travel = micros(local.config.work_timeout() / 5).max(self.round_trip.saturating_mul(2));
        let transfer = oldest.bytes.saturating_mul(PATIENCE_PER_BYTE);
        // The leader acknowledges a held forward at its next tick.
        let limit = travel.saturating_add(transfer).saturating_add(micros(local.config.tick_interval));
        leader_heard_at.saturating_sub(oldest.at) > limit
    }

    /// Takes the forward that an answer belongs to, unless it has had an answer before.
    pub(crate) fn take_answered(&mut self, number: u64, now: Micros) -> Option<SentForward> {
        let was_oldest = self.sent.keys().next() == Some(&number);
        let sent = self.sent.remove(&number);
        if let Some(sent) = &sent {
            self.round_trip = now.saturating_sub(sent.sent_at);
        }
        if let Some(mut next) = self.sent.first_entry().filter(|_| was_oldest) {
            // It was queued behind the forward that was just answered, so restart its timeout.
            next.get_mut().at = now;
        }
        sent
    }

    pub(crate) fn forward_unsent(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        requests: &mut Requests,
        out: &mut Actions,
    ) {
        let (leader, term) = (consensus.leader_id(), consensus.term());
        // Nothing can be sent to a leader that has not accepted our stream yet.
        let Some(to_start) = peers.info(leader).and_then(|info| info.listener) else { return };
        // The leader ignores a forward that a later one has overtaken.
        if self.sent.values().any(|sent| sent.needs_resend && sent.message.term == term) {
            return;
        }
        // A client's next command must not pass one that waits for the next tick (S39, admission).
        if requests.has_put_off_session_command() {
            return;
        }
        while !requests.unsent.is_empty() {
            let mut proposals = Vec::new();
            let mut bytes = 0u64;
            while let Some(request) = requests.unsent.front().copied() {
                let pending = requests.pending.get_mut(request);
                let found = pending
                    .and_then(|it| Some((it.operation.proposal_payload(&requests.own, |data| data.clone())?, it)));
                let Some((payload, pending)) = found else {
                    requests.unsent.pop_front();
                    continue;
                };
                let alone = payload.goes_alone();
                let ProposalPayload { kind, data, place } = payload;
                bytes = bytes.saturating_add(data.len() as u64);
                if (alone || bytes > FORWARD_BYTES) && !proposals.is_empty() {
                    break;
                }
                requests.unsent.pop_front();
                pending.state = RequestState::Forwarded { term };
                let timeout_ms = pending.timeout_ms(local.now);
                let Source { client, group } = pending.source;
                let (kind, place) = (kind.to_number(), place.map(ForwardedPlace::from));
                proposals.push(ForwardedProposal { timeout_ms, sequence: request, data, kind, place, client, group });
                if alone {
                    break;
                }
            }
            if proposals.is_empty() {
                return;
            }
            self.last_number = self.last_number.saturating_add(1);
            let number = self.last_number;
            let bytes = proposals.iter().map(|proposal| proposal.data.len() as u64).sum();
            let message = Forward { term, start: local.start, number, proposals, to_start };
            out.send(leader, PeerMessage::Forward(message.clone()));
            let sent = SentForward {
                sent_at: local.now,
                at: local.now,
                bytes,
                to: leader,
                message,
                needs_resend: false,
                was_resent: false,
            };
            self.sent.insert(number, sent);
        }
    }

    pub(crate) fn forward_not_sent(&mut self, requests: &mut Requests, number: u64) {
        if let Some(sent) = self.sent.get_mut(&number).filter(|sent| sent.was_resent) {
            // An earlier copy may have arrived, so the requests must not go into a new forward.
            sent.needs_resend = true;
        } else if let Some(sent) = self.sent.remove(&number) {
            sent.requests().for_each(|request| requests.try_again(request, sent.message.term));
        }
    }

    /// Times out forwards that got no response although the leader did not change. There is no way to tell whether
    /// they arrived (S15, three outcomes). Large forwards get extra time.
    pub(crate) fn give_up_overdue(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        requests: &mut Requests,
    ) {
        let (now, patience) = (local.now, micros(local.config.work_timeout()).saturating_mul(5));
        let is_overdue = |at: Micros, bytes: u64| {
            let until = at.saturating_add(patience).saturating_add(bytes.saturating_mul(PATIENCE_PER_BYTE));
            until <= now && !known_bugs::on(Bug::ForwardsWithoutEnd)
        };
        while let Some(oldest) = self.sent.first_entry().filter(|it| is_overdue(it.get().at, it.get().bytes)) {
            let sent = oldest.remove();
            requests.give_up_forward(local, consensus, peers, sent.message.term, sent.requests());
        }
        for (number, mut held) in std::mem::take(&mut self.held) {
            // The leader still holds the command of a request that has ended, until it hears of a departure.
            held.requests.retain(|it, _| requests.is_forwarded(*it, held.term) || requests.get(*it).is_none());
            if is_overdue(held.at, held.bytes) {
                requests.give_up_forward(local, consensus, peers, held.term, held.requests.into_keys());
            } else if !held.requests.is_empty() {
                self.held.insert(number, held);
            }
        }
        // Other nodes give up just as soon, and then need no answer.
        self.accepted.drop_answers_before(now.saturating_sub(patience));
    }

    pub(crate) fn answer(&mut self, local: &Local, out: &mut Actions, to: NodeId, answer: ForwardAnswer) {
        self.accepted.keep_answer(to, &answer, local.now);
        out.send(to, PeerMessage::ForwardAnswer(answer));
    }

    /// Handles an answer from the leader's prepare step. `sent` is the forward, if this is its first answer.
    /// Returns the request that it answers, and the term in which that was sent.
    pub(crate) fn take_held_request(
        &mut self,
        local: &Local,
        sent: Option<SentForward>,
        answer: &ForwardAnswer,
    ) -> Option<(u64, u64)> {
        if let Some(sent) = sent {
            let (bytes, term, requests) = (sent.bytes, sent.message.term, sent.requests_with_clients().collect());
            self.held.insert(answer.number, HeldForward { at: local.now, bytes, term, requests });
        }
        let held = self.held.get_mut(&answer.number)?;
        held.at = local.now;
        let request = answer.sequence.filter(|request| held.requests.remove(request).is_some())?;
        let term = held.term;
        if held.requests.is_empty() {
            self.held.remove(&answer.number);
        }
        Some((request, term))
    }
}

impl Requests {
    /// Whether the request is on its way to the leader of this term.
    pub(crate) fn is_forwarded(&self, request: u64, term: u64) -> bool {
        self.pending.get(request).is_some_and(|pending| pending.state == RequestState::Forwarded { term })
    }

    fn has_put_off_session_command(&self) -> bool {
        let mut put_off = self.later.iter().filter_map(|request| self.pending.get(*request));
        put_off.any(|pending| pending.operation.is_in_session())
    }

    fn give_up_forward(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        term: u64,
        requests: impl Iterator<Item = u64>,
    ) {
        for request in requests {
            if known_bugs::on(Bug::SendsForwardsAgain) {
                self.try_again(request, term);
            } else if self.is_forwarded(request, term) {
                let error = Error::unknown(
                    ErrorCode::ConnectionFailed,
                    "it was forwarded to the leader, which has not replied: the outcome is unknown",
                );
                self.complete(request, Err(error.with_leader(peers.leader_hint(local, consensus))));
            }
        }
    }

    fn try_again(&mut self, request: u64, term: u64) {
        if !self.is_forwarded(request, term) || self.own_command_refused(request) {
            return;
        }
        self.set_state(request, RequestState::Unsent);
        self.retry_later(request);
    }

    /// Fails or retries a request that the leader of `term` did not log.
    pub(crate) fn forward_rejected(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        request: u64,
        term: u64,
        answer: &ForwardAnswer,
    ) {
        // A leader on a newer release may send an error code that this release does not know.
        match ErrorCode::from_i32(answer.code).or((answer.code != 0).then_some(ErrorCode::Internal)) {
            // The request has since been sent to a later leader.
            Some(_) if !self.is_forwarded(request, term) => {}
            // The leader has taken the request's caller for gone.
            Some(ErrorCode::ConnectionFailed) => self.try_again(request, term),
            Some(code) => {
                let mut error = Error::decoded(code, Committed::No, answer.message.clone());
                error.leader = peers.leader_hint(local, consensus);
                error.lasting = answer.lasting;
                error.field = Some(answer.field.clone()).filter(|field| !field.is_empty());
                self.complete(request, Err(error));
            }
            None => self.try_again(request, term),
        }
    }

    /// Makes a request wait for the entry that the leader has appended for it.
    pub(crate) fn await_forwarded_entry(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        request: u64,
        index: u64,
        term: u64,
    ) {
        self.await_goals(request, u64::MAX, None);
        if index > local.core_applied {
            self.mark_appended(request, index, term);
            return;
        }
        // The core applied this index before the response arrived, so the entry at that index decides the
        // outcome.
        match consensus.term_at(index) {
            Some(here) if here != term => self.complete(request, Err(overwritten())),
            Some(_) => {
                if let Some(pending) = self.pending.get_mut(request) {
                    let committed = !pending.operation.is_in_session();
                    pending.state = RequestState::Appended { index, term, committed };
                }
                // Only a future batch can deliver the result. Earlier batches were built without knowing that
                // this node is waiting for it.
                if index <= pipeline.queued() {
                    self.result_lost(request, index);
                }
            }
            None => self.result_lost(request, index),
        }
    }

    /// Fails a request whose result is lost. Either a snapshot overtook its entry, or the result was produced
    /// before this node could match it to the request.
    pub(crate) fn result_lost(&mut self, request: u64, index: u64) {
        let committed = self.is_with_machine(request);
        let error = if known_bugs::on(Bug::OvertakenMeansNotDone) && !committed {
            Error::not_done(ErrorCode::LeadershipLost, "this node skipped it by installing a snapshot")
        } else if committed {
            Error::new(
                ErrorCode::ResultLost,
                Committed::Yes,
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

    /// Fails the requests whose entries a received snapshot at this index has replaced.
    pub(crate) fn end_overtaken(&mut self, pipeline: &ApplyPipeline, snapshot_index: u64) {
        self.own_session_overtaken();
        // The machine will never answer these requests. Their entries were not applied by the core
        // yet, or were applied and are in no batch.
        let answering: HashSet<u64> = pipeline.answering().chain(self.duplicates.values().flatten().copied()).collect();
        let overtaken = self.pending.iter().filter_map(|(request, pending)| match pending.state {
            RequestState::Appended { index, .. } if index <= snapshot_index => Some((index, request)),
            _ => None,
        });
        let overtaken: BTreeSet<(u64, u64)> = overtaken.filter(|(_, request)| !answering.contains(request)).collect();
        for (index, request) in overtaken {
            self.result_lost(request, index);
        }
    }
}
