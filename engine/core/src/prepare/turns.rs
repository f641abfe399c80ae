//! Chooses the held commands that go next (S39, admission), and logs them without a round if none needs a verdict.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::held::{Held, HeldCommands, Ticket};
use super::round::Judged;
use super::{PrepareStep, has_larger_queue, has_prepare_format};
use crate::admission::{AdmissionControl, Allowance, Arrival, Caller, Candidate, Decision, Turn};
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::disk::admission::Admission;
use crate::local::Local;
use crate::requests::Requests;
use crate::types::error::{Error, ErrorCode};
use crate::types::prepare::PrepareMode;

/// Whether a command does not wait, because its client or the member that it depends on is closing.
pub(super) fn is_exempt(control: &AdmissionControl, command: &Held) -> bool {
    command.is_detached || command.only_route().is_some_and(|member| control.is_exempt(member))
}

/// Whether a command's fate does not depend on the room in the log.
fn is_decided(control: &AdmissionControl, held: &HeldCommands, ticket: Ticket) -> bool {
    held.get(ticket).is_some_and(|command| {
        control.groups.decision(command.caller, command.source.group).is_some() || is_exempt(control, command)
    })
}

/// One pass over the queue. It takes out each command that it has decided on.
struct Selection<'a> {
    control: &'a AdmissionControl,
    allowance: Allowance<'a>,
    now: Micros,
    /// Whether commands run in the prepare step, and so must finish by its deadline.
    runs_in_step: bool,
    /// Looked up on demand, because that walks the queue.
    newest_third: OnceCell<Option<Arrival>>,
    /// The bytes that may still be logged before the next commit.
    byte_room: u64,
    admitted: Vec<Ticket>,
    too_late: Vec<Ticket>,
    abandoned: Vec<Ticket>,
}

impl Selection<'_> {
    /// Serves the callers with the least recent work first. `is_wanted` removes a command if it returns false.
    fn run(&mut self, held: &mut HeldCommands, is_wanted: impl Fn(&mut HeldCommands, Ticket) -> bool) {
        let with_turn = |(caller, ticket)| {
            let turn = if is_decided(self.control, held, ticket) { Turn::Decided } else { self.allowance.turn(caller) };
            Reverse((turn, ticket, caller))
        };
        let mut turns: BinaryHeap<_> = held.heads().map(with_turn).collect();

        while let Some(Reverse((turn, ticket, caller))) = turns.pop() {
            if is_wanted(held, ticket) {
                match self.decide(held, caller, ticket) {
                    Some(Decision::AllWait) => return,
                    Some(Decision::CallerWaits) => continue,
                    Some(Decision::Admit) | None => {}
                }
            }
            let Some(next) = held.head_of(caller) else { continue };
            let turn = match turn {
                Turn::Decided if is_decided(self.control, held, next) => Turn::Decided,
                // A heavy caller keeps its turn for this pass. Batches with few callers show what each one's commands cost.
                Turn::Heavy(_) => Turn::Heavy(0),
                _ => self.allowance.turn(caller),
            };
            turns.push(Reverse((turn, next, caller)));
        }
    }

    /// Decides on a caller's first command, and on those that must stay with it. Returns `None` if they have failed.
    fn decide(&mut self, held: &mut HeldCommands, caller: Caller, first: Ticket) -> Option<Decision> {
        let Some(command) = held.get(first) else { return Some(Decision::CallerWaits) };
        let arrival = command.arrival;
        let is_exempt = is_exempt(self.control, command);
        let group = command.source.group;
        let end = if self.runs_in_step { command.deadline } else { arrival.deadline() };

        if !self.runs_in_step && held.is_abandoned(command) {
            held.take(first);
            self.abandoned.push(first);
            return None;
        }

        let time_left = end.map(|end| end.saturating_sub(self.now));
        let candidate = Candidate { caller, timeout: arrival.timeout, time_left, group };
        let is_too_late = match self.control.groups.decision(caller, group) {
            Some(decision) => decision.is_err(),
            None if is_exempt => false,
            None => end.is_some_and(|end| self.is_too_late(held, caller, arrival, end)),
        };
        if is_too_late {
            self.too_late.extend(held.take_group(caller));
            return None;
        }

        if is_exempt {
            self.admitted.extend(held.take_group(caller));
            return Some(Decision::Admit);
        }

        if !self.has_byte_room(held, caller, first) {
            return Some(Decision::AllWait);
        }

        let decision = self.allowance.take(candidate);
        if decision == Decision::Admit {
            let group = held.take_group(caller);
            for _ in 1..group.len() {
                self.allowance.take(candidate);
            }
            self.byte_room = self.byte_room.saturating_sub(group.iter().map(|ticket| held.size_of(*ticket)).sum());
            self.admitted.extend(group);
        }
        Some(decision)
    }

    fn has_byte_room(&self, held: &HeldCommands, caller: Caller, ticket: Ticket) -> bool {
        let goes_alone = self.admitted.is_empty() && !self.control.has_uncommitted();
        held.size_of(ticket) <= self.byte_room
            || goes_alone
            || caller == Caller::Renewals
            || is_decided(self.control, held, ticket)
    }

    /// Whether to fail a command before its deadline. That rests on estimates, so it must gain something: either a
    /// third of the queue has later deadlines and can use the time, or the time for a lone burst is over.
    fn is_too_late(&self, held: &HeldCommands, caller: Caller, arrival: Arrival, end: Micros) -> bool {
        let cannot_finish = self.control.has_waited_long(arrival, end)
            && self.control.lacks_time(caller, held.group(caller).count(), arrival, end);
        let has_successors = || {
            let newer = self.newest_third.get_or_init(|| held.start_of_newest_third());
            newer.is_some_and(|newer| newer.outlasts(arrival))
        };
        cannot_finish && (self.now >= arrival.burst_deadline() || has_successors())
    }
}

impl PrepareStep {
    /// Whether the state machine must see every command, because it alone knows which ones can end a wait.
    pub(crate) fn offers_all(&self) -> bool {
        self.in_transaction || self.interrupted || self.spanning.is_some() || self.held.waiting() > 0
    }

    /// Whether nothing can leave the queue until more of the log is committed or applied.
    pub(crate) fn awaits_room(&self, last_index: u64) -> bool {
        let has_other_work = !self.extra.is_empty() || !self.answers.is_empty() || self.offers_all();
        !has_other_work
            && self.held.head_of(Caller::Renewals).is_none()
            && self.admission.allowance(last_index).is_used_up()
            && !self.held.heads().any(|(_, ticket)| is_decided(&self.admission, &self.held, ticket))
    }

    /// Takes the commands that may go next out of the queue, and fails those whose turn has come too late.
    pub(super) fn take_turns(
        &mut self,
        local: &Local,
        requests: &Requests,
        last_index: u64,
        is_wanted: impl Fn(&mut HeldCommands, Ticket) -> bool,
    ) -> Vec<Ticket> {
        // The other half is for commands that find the queue empty, and would be rejected at the limit.
        let max_bytes = if has_larger_queue(local) { local.config.max_uncommitted_size / 2 } else { u64::MAX };
        let mut selection = Selection {
            control: &self.admission,
            allowance: self.admission.allowance(last_index),
            now: local.now,
            runs_in_step: local.config.prepare == PrepareMode::Always && has_prepare_format(local),
            newest_third: OnceCell::new(),
            byte_room: max_bytes.saturating_sub(requests.uncommitted_bytes()),
            admitted: Vec::new(),
            too_late: Vec::new(),
            abandoned: Vec::new(),
        };
        selection.run(&mut self.held, is_wanted);

        let Selection { admitted, too_late, abandoned, .. } = selection;
        for command in self.held.remove_all(too_late) {
            match self.admission.groups.decision(command.caller, command.source.group).cloned() {
                Some(Err(error)) => self.time_out(local, command, error),
                _ => self.reject_for_overload(local, command),
            }
        }
        for command in self.held.remove_all(abandoned) {
            let text = "the caller gave up the command while it waited on the leader";
            self.time_out(local, command, Error::not_done(ErrorCode::Timeout, text).lasting());
        }
        admitted
    }

    /// Returns the proposals to log now, while no command needs a verdict.
    pub(crate) fn admit(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &Requests,
        last_index: u64,
        time_us: u64,
    ) -> Judged {
        // A client may be between two attempts, and its command must not lose its place.
        let term = self.term;
        let tickets = self.take_turns(local, requests, last_index, |held, ticket| {
            held.get(ticket).is_some_and(Held::is_in_client_session) || held.is_awaited(ticket, requests, term)
        });

        let mut disk = Admission::near_limit(local, pipeline, self.held.len(), self.held.bytes());
        let mut logged = Vec::with_capacity(tickets.len());
        let mut index = last_index;
        for mut command in self.held.remove_all(tickets) {
            let fits = disk.as_mut().map_or(Ok(()), |disk| disk.check(command.kind, &command.data, command.is_retry()));
            if let Err(error) = fits {
                self.fail_held(&command, &error);
                continue;
            }
            index = index.saturating_add(1);
            self.keep_earlier_copies(&mut command, index);
            logged.push(command);
        }
        logged.append(&mut self.extra);
        Judged::without_verdicts(logged, time_us)
    }

    pub(super) fn reject_for_overload(&mut self, local: &Local, command: Held) {
        let reason = "the command waited behind other writes until shortly before its deadline, and was not logged; \
                      send less, or retry with backoff";
        self.admission.status.note_rejection(local.now, command.arrival.timeout);
        self.time_out_group(local, command, Error::overload_timeout(reason));
    }

    /// Fails a command that was not logged in time. The rest of its group follows, unless a part is already logged.
    pub(super) fn time_out_group(&mut self, local: &Local, command: Held, error: Error) {
        self.admission.groups.record(command.caller, command.source.group, Err(&error));
        self.time_out(local, command, error);
    }
}
