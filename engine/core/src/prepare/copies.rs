//! Copies of a client's command that is already in the log (S39, admission). They stay held until the leader has
//! applied it, and then get its result without an entry of their own.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::held::{Held, Ticket};
use super::{PrepareStep, has_prepare_format};
use crate::apply::pipeline::ApplyPipeline;
use crate::apply::sessions::{CommandName, EarlierApply, Forecast};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::requests::Requests;
use crate::types::entry_context::{Context, in_session, is_conf_change};
use crate::types::entry_kind::EntryKind;

/// A larger result is not sent between nodes, since each has it in its own session table.
const MAX_SENT_RESULT_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Copies {
    /// The retries that have entered the queue, and have yet to be looked up in the log.
    pub unchecked: Vec<Ticket>,
    /// The copies, by the index that the leader must apply first.
    by_index: BTreeMap<u64, Vec<Ticket>>,
}

impl PrepareStep {
    /// Leaves only the newest waiter with a command that is about to be logged at `index`.
    pub(super) fn keep_earlier_copies(&mut self, command: &mut Held, index: u64) {
        let waiters: Vec<_> = command.waiters.drain(..command.waiters.len().saturating_sub(1)).collect();
        if waiters.is_empty() {
            return;
        }
        if let Some(ticket) = self.held.add(Held { data: command.data.clone(), waiters, ..*command }) {
            self.await_original(ticket, index);
        }
    }

    fn await_original(&mut self, ticket: Ticket, index: u64) {
        self.held.take(ticket);
        self.copies.by_index.entry(index).or_default().push(ticket);
    }

    /// Takes the new retries out of the queue if the log already has their commands.
    pub(crate) fn find_copies(&mut self, consensus: &Consensus, pipeline: &ApplyPipeline) {
        let mut unknown: BTreeMap<CommandName, Ticket> = BTreeMap::new();
        for ticket in std::mem::take(&mut self.copies.unchecked) {
            let Some(place) = self.held.get(ticket).and_then(|command| command.place) else { continue };
            let name = (place.session, place.sequence);
            if pipeline.sessions.outcome(name).is_some() {
                self.await_original(ticket, pipeline.queued());
            } else {
                unknown.insert(name, ticket);
            }
        }
        if unknown.is_empty() || self.admission.is_leader_slow() {
            return;
        }

        consensus.log().for_each_in_chunk(pipeline.queued().saturating_add(1), consensus.last_index(), |chunk, at| {
            let Some(entry) = chunk.get(at).filter(|entry| !is_conf_change(entry)) else { return true };
            let is_command = Context::of(entry).is_some_and(|context| context.kind == EntryKind::CommandInSession);
            let place = in_session(entry).filter(|_| is_command);
            if let Some(ticket) = place.and_then(|place| unknown.remove(&(place.session, place.sequence))) {
                self.await_original(ticket, entry.index);
            }
            !unknown.is_empty()
        });
    }

    /// Answers the copies of applied commands. A slow or paused leader logs all copies, so that their nodes can answer.
    pub(super) fn answer_copies(&mut self, local: &Local, pipeline: &ApplyPipeline, requests: &Requests) {
        let is_slow = self.admission.is_leader_slow() || local.config.machine_paused;
        let due_index = if is_slow { u64::MAX } else { pipeline.applied_index() };
        while let Some(first) = self.copies.by_index.first_entry().filter(|first| *first.key() <= due_index) {
            let mut tickets = first.remove();
            tickets.retain(|ticket| self.held.is_awaited(*ticket, requests, self.term));
            for copy in self.held.remove_all(tickets) {
                self.answer_copy(local, pipeline, copy);
            }
        }
    }

    fn answer_copy(&mut self, local: &Local, pipeline: &ApplyPipeline, copy: Held) {
        let is_skipped = copy.place.is_some_and(|place| pipeline.sessions.forecast(place) == Forecast::Skipped);
        match copy.name().and_then(|name| pipeline.sessions.outcome(name)) {
            Some(EarlierApply::Known { index, term, result: Ok(data) })
                if term == self.term && data.len() <= MAX_SENT_RESULT_BYTES =>
            {
                copy.waiters.iter().for_each(|waiter| self.tell_result(*waiter, data.clone(), index));
            }
            // An answer cannot carry any other outcome. The sender's session table has it when it reaches this entry.
            _ if is_skipped && has_prepare_format(local) => {
                self.extra.push(Held { kind: EntryKind::Rejection, data: Bytes::new(), ..copy });
            }
            _ => self.extra.push(copy),
        }
    }
}
