//! One round of the prepare step: choosing a batch, and acting on its verdicts.

use bytes::Bytes;

use super::fragments::{Spanning, check_fragments, exceeds_disk_quota};
use super::held::{Held, Ticket, Waiter};
use super::quota::{quota_exceeded, quota_room};
use super::unlogged::Answer;
use super::{PrepareStep, has_prepare_format};
use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::apply::sessions::Forecast;
use crate::clock::Micros;
use crate::compatibility::needs_switch;
use crate::consensus::Consensus;
use crate::disk::admission::{no_room, room_for};
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::machine_versions::Program;
use crate::peers::table::PeerTable;
use crate::repair::pending_repair;
use crate::requests::Requests;
use crate::types::entry::{Entries, Entry};
use crate::types::entry_context::{Context, note_session};
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine::MachineRequest;
use crate::types::prepare::{PrepareBatch, PrepareMode, PrepareVerdict, Proposal, REWRITE_SLACK_BYTES, RunningCall};
use crate::types::rejection::Rejection;
use crate::types::wire::ForwardAnswer;

/// The number of rounds whose answers may wait for confirmation. It bounds the memory of a partitioned leader.
const MAX_UNCONFIRMED_ROUNDS: usize = 8;
/// For how long a call that the state machine is running may keep its leader from counting as hung.
const MAX_RUN_TIME: Micros = 30_000_000;

pub(super) struct Round {
    /// The request to the state machine. `None` if it is not asked.
    request: Option<u64>,
    pub time_us: u64,
    began_at: Micros,
    /// Whether a transaction was open at that time.
    began_in_transaction: bool,
    pub tickets: Vec<Ticket>,
    /// The bytes of the commands that the state machine was given.
    pub bytes: u64,
    verdicts: Option<Vec<PrepareVerdict>>,
    /// The error for commands that add data, if the disks lack room for this batch (S38, disk space).
    no_room: Option<Rejection>,
}

/// The proposals that a round logs.
pub(crate) struct Judged {
    proposals: Vec<Held>,
    /// How many of the first ones the state machine has accepted.
    accepted: u64,
    /// Follows the proposals, which are then all accepted ones.
    fragment: Option<Bytes>,
    time_us: u64,
}

impl Judged {
    pub(super) fn without_verdicts(proposals: Vec<Held>, time_us: u64) -> Self {
        Judged { proposals, accepted: 0, fragment: None, time_us }
    }

    fn waiters(&self) -> impl Iterator<Item = (&Held, Waiter)> + Clone {
        self.proposals.iter().flat_map(|held| held.waiters.iter().map(move |waiter| (held, *waiter)))
    }

    /// Returns one entry for each waiter, and one for the fragment.
    pub(crate) fn entries(&self, local: &Local) -> Vec<Entry> {
        let mut entries = Entries::for_shared(self.waiters().map(|(held, _)| &held.data));
        for (held, waiter) in self.waiters() {
            let mut context = Context { kind: held.kind, time_us: self.time_us, origin: waiter.origin }.encode();
            if let Some(place) = held.place {
                note_session(&mut context, place);
            }
            entries.push_shared(Entry { context, ..Entry::default() }, &held.data);
        }
        let context = Context { kind: EntryKind::Fragment, time_us: self.time_us, origin: local.origin(u64::MAX) };
        let mut entries = entries.whole();
        entries.extend(self.fragment.clone().map(|data| Entry { data, context: context.encode(), ..Entry::default() }));
        entries
    }
}

impl PrepareStep {
    /// Whether the state machine will have applied every earlier command when it gets to the next request. Near the
    /// quota it must have done so already, because the batch depends on the size that it reports.
    pub(crate) fn may_begin_round(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        program: &Program,
    ) -> bool {
        let reached = match self.may_pass_quota(local, peers, pipeline, self.held.len(), self.held.bytes()) {
            true => pipeline.applied_index(),
            false => pipeline.queued(),
        };
        (reached >= self.state_index || known_bugs::on(Bug::PreparesBeforeApplied))
            && !pipeline.restoring()
            && !program.is_held_back()
            && !needs_switch(local)
            && !local.cluster.is_switching()
            && pending_repair(local, consensus).is_none()
            && pipeline.suspect.is_none()
            && self.unconfirmed.len() < MAX_UNCONFIRMED_ROUNDS
    }

    /// Returns the command of this call, unless its round has ended or was discarded.
    pub(crate) fn ticket_of(&self, call: &RunningCall) -> Option<Ticket> {
        let round = self.round.as_ref().filter(|round| round.request == Some(call.batch))?;
        round.tickets.get(call.position).copied()
    }

    /// Returns for how long a call of the current round has counted as a hang. The count starts `hung_after` before
    /// its deadline, so that a hang is found at that deadline.
    pub(crate) fn overrun(&self, now: Micros, call: &RunningCall, hung_after: Micros) -> Option<Micros> {
        let command = self.held.get(self.ticket_of(call)?)?;
        let began_at = self.round.as_ref()?.began_at;
        let timeout = command.deadline.map_or(Micros::MAX, |deadline| deadline.saturating_sub(began_at));
        let allowed = timeout.saturating_sub(hung_after).min(MAX_RUN_TIME);
        Some(now.saturating_sub(began_at).saturating_sub(allowed))
    }

    /// Fails a command whose round was discarded. In a session, that takes an entry even for a first attempt, because
    /// its retry may be on its way to the next leader. `time_us` is `None` if this leader can append nothing.
    pub(crate) fn reject_finally(&mut self, ticket: Ticket, error: &Error, time_us: Option<u64>) -> Option<Judged> {
        let command = self.held.remove(ticket)?;
        let Some(time_us) = time_us.filter(|_| command.place.is_some()) else {
            self.fail_held(&command, error);
            return None;
        };
        let data = Rejection::new(error.code, &error.message).encode();
        Some(Judged::without_verdicts(vec![Held { kind: EntryKind::Rejection, data, ..command }], time_us))
    }

    /// Whether a new round has something to do. It wakes the waiting commands if the state machine has asked for them.
    pub(crate) fn has_round_work(&mut self, draining: bool) -> bool {
        self.draining = draining;
        if self.round.is_some() || (self.draining && !self.in_transaction && self.spanning.is_none()) {
            return false;
        }
        if std::mem::take(&mut self.woken) {
            self.held.wake();
        }
        self.held.has_ready() || !self.extra.is_empty() || !self.answers.is_empty()
    }

    pub(crate) fn begin_round(
        &mut self,
        local: &Local,
        peers: &PeerTable,
        pipeline: &mut ApplyPipeline,
        requests: &Requests,
        (last_index, time_us): (u64, u64),
        out: &mut Actions,
    ) {
        // The state machine has already admitted a command that has fragments.
        let continued = self.spanning.and_then(|spanning| spanning.ticket);
        let room = quota_room(local, peers, pipeline).filter(|_| continued.is_none());
        let full = room == Some(0);
        let sizes = self.held.iter().map(|command| command.data.len() as u64);
        let is_wanted = self.needs_verdicts(local, pipeline, self.held.len(), self.held.bytes(), sizes);
        let asks = has_prepare_format(local) && (full || is_wanted);
        let (tickets, proposals) = match continued {
            Some(ticket) => {
                self.held.take(ticket);
                (vec![ticket], self.held.get(ticket).map(|command| command.proposal(local.now)).into_iter().collect())
            }
            None => self.take_batch(local, pipeline, requests, last_index, asks, room.filter(|_| !full)),
        };
        let request = (asks && !tickets.is_empty()).then(|| pipeline.next_id());
        let verdicts = request.is_none().then(|| vec![PrepareVerdict::Log; tickets.len()]);
        let bytes = request.map_or(0, |_| proposals.iter().map(|proposal| proposal.data.len() as u64).sum());
        let is_short = room_for(pipeline, tickets.len() as u64, bytes).for_growth > local.disk_room().for_growth;
        let no_room = (is_short && !full && continued.is_none()).then(|| no_room(local));
        let full = full || no_room.is_some();
        self.round = Some(Round {
            request,
            time_us,
            began_at: local.now,
            began_in_transaction: self.in_transaction,
            tickets,
            bytes,
            verdicts,
            no_room,
        });
        let Some(id) = request else { return };
        self.dirty = true;
        self.awaits_replay |= self.interrupted;
        out.machine.push(MachineRequest::Prepare(PrepareBatch {
            id,
            proposals,
            time_us,
            version: if local.config.versions.is_empty() { 0 } else { local.cluster.machine_version().number },
            format: local.cluster.format().number,
            full,
            disk: local.disk.clone().filter(|_| local.config.prepare == PrepareMode::Always),
            draining: self.draining && self.in_transaction,
            interrupted: std::mem::take(&mut self.interrupted),
            waiting: if continued.is_some() { 0 } else { self.held.waiting() },
        }));
    }

    /// Takes the next commands that fit into one batch, and into `room` bytes of state. If the state machine will be
    /// asked, commands whose outcome is already decided are answered instead.
    fn take_batch(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &Requests,
        last_index: u64,
        asks: bool,
        room: Option<u64>,
    ) -> (Vec<Ticket>, Vec<Proposal>) {
        self.unlogged.trim();
        // A session table that overflows evicts a session, which could be that of a later command in the batch.
        let max_count = local.config.machine_batch_entries.min(pipeline.sessions.room());
        let disk_room = local.disk_room().for_growth;
        let (mut tickets, mut proposals, mut bytes) = (Vec::new(), Vec::new(), 0u64);
        let term = self.term;
        let mut candidates = match self.offers_all() {
            true => self.held.take_ready(),
            false => {
                self.take_turns(local, requests, last_index, |held, ticket| held.is_awaited(ticket, requests, term))
            }
        }
        .into_iter();
        for ticket in candidates.by_ref() {
            if !self.held.is_awaited(ticket, requests, term) {
                continue;
            }
            let Some(proposal) = self.held.get(ticket).map(|command| command.proposal(local.now)) else { continue };
            let count = (tickets.len() as u64).saturating_add(1);
            let total = bytes.saturating_add(proposal.data.len() as u64);
            let fits = count <= max_count
                && total <= local.config.machine_batch_bytes
                && (disk_room == 0 || room_for(pipeline, count, total).for_growth <= disk_room)
                && room.is_none_or(|room| self.growth.estimate(count, total) <= room);
            if !fits && !tickets.is_empty() {
                self.held.put_back(ticket, false);
                break;
            }
            if asks && self.answer_from_session(pipeline, ticket) {
                continue;
            }
            tickets.push(ticket);
            proposals.push(proposal);
            bytes = total;
        }
        candidates.for_each(|ticket| self.held.put_back(ticket, false));
        (tickets, proposals)
    }

    /// Removes a command if its session has already decided its outcome. Returns whether it has.
    fn answer_from_session(&mut self, pipeline: &ApplyPipeline, ticket: Ticket) -> bool {
        let Some(place) = self.held.place_mut(ticket) else { return false };
        self.unlogged.advance(place);
        let forecast = pipeline.sessions.forecast(*place);
        let answer = self.unlogged.answer((place.session, place.sequence)).cloned();
        if (forecast == Forecast::Applied && answer.is_none()) || known_bugs::on(Bug::PreparesRetries) {
            return false;
        }
        let Some(command) = self.held.remove(ticket) else { return false };
        match (forecast, answer) {
            (Forecast::Applied, Some(answer)) => self.answer_unlogged(command, answer),
            (Forecast::BeyondWindow, _) => {
                let text = "too many commands of this session are in flight; wait for the oldest one";
                self.fail_held(&command, &Error::not_done(ErrorCode::Overloaded, text));
            }
            // The proposer's own session table answers when it reaches this entry, and ignores the data.
            _ => self.extra.push(Held { kind: EntryKind::Rejection, data: Bytes::new(), ..command }),
        }
        true
    }

    /// Records the state machine's verdicts. They are ignored if their round was discarded.
    pub(crate) fn prepared(
        &mut self,
        local: &Local,
        id: u64,
        verdicts: Vec<PrepareVerdict>,
        in_transaction: bool,
    ) -> Result<()> {
        let Some(round) = self.round.as_mut().filter(|round| round.request == Some(id)) else { return Ok(()) };
        let (expected, got) = (round.tickets.len(), verdicts.len());
        if got != expected {
            let text = format!("the state machine gave {got} verdicts for {expected} commands; give one for each");
            return Err(Error::unknown(ErrorCode::MachineFailed, text));
        }
        check_fragments(local, &verdicts)?;
        round.verdicts = Some(verdicts);
        self.in_transaction = in_transaction;
        self.awaits_replay &= !in_transaction;
        Ok(())
    }

    /// Ends the round if its verdicts are known, and returns the proposals to log.
    pub(crate) fn take_judged(
        &mut self,
        local: &Local,
        peers: &PeerTable,
        pipeline: &mut ApplyPipeline,
        out: &mut Actions,
    ) -> Option<Judged> {
        if self.reject_oversized(local, pipeline) {
            self.discard_round(pipeline, out);
            return None;
        }
        let round = self.round.take_if(|round| round.verdicts.is_some())?;
        let asked = round.request.is_some();
        let mut logged = Vec::with_capacity(round.tickets.len());
        let mut answered = Vec::new();
        let mut fragment = None;
        for (ticket, verdict) in round.tickets.into_iter().zip(round.verdicts.unwrap_or_default()) {
            if let PrepareVerdict::Fragment(data) = verdict {
                self.spanning = Some(Spanning { ticket: Some(ticket), bytes: self.bytes_with(&data) });
                self.held.put_back(ticket, false);
                fragment = Some(data);
            } else if verdict == PrepareVerdict::Wait {
                self.held.put_back(ticket, true);
            } else if let Some(command) = self.held.remove(ticket) {
                let full = || round.no_room.clone().unwrap_or_else(|| quota_exceeded(local, peers, pipeline));
                // A state machine that knows only of its quota would blame that.
                let blames_quota = round.no_room.is_some() && local.config.prepare == PrepareMode::Quota;
                let verdict = match verdict {
                    PrepareVerdict::OverQuota(_) if blames_quota => PrepareVerdict::Full,
                    verdict => verdict,
                };
                let caller = command.caller;
                match self.follow_verdict(local, pipeline, command, verdict, asked, full) {
                    Some(command) => logged.push(command),
                    None => answered.push(caller),
                }
            }
        }
        if fragment.is_none() && self.spanning.is_some() {
            // The batch had only the command with the fragments.
            self.held.wake();
            match logged.is_empty() {
                true => self.abandon_fragments(),
                false => self.spanning = None,
            }
        }
        let accepted = if asked { (logged.len() as u64).saturating_add(u64::from(fragment.is_some())) } else { 0 };
        if round.began_in_transaction || self.in_transaction {
            self.admission.transaction_ran();
        } else if asked {
            self.admission.round_ended(round.began_at, logged.len() as u64, &answered);
        }
        if self.spanning.is_none() {
            logged.append(&mut self.extra);
        }
        Some(Judged { proposals: logged, accepted, fragment, time_us: round.time_us })
    }

    /// The size of a command's fragments once this one is logged.
    fn bytes_with(&self, fragment: &Bytes) -> u64 {
        self.spanning.map_or(0, |spanning| spanning.bytes).saturating_add(fragment.len() as u64)
    }

    /// Rejects the commands whose entries are more than the log or the disks accept. Returns whether there were any.
    fn reject_oversized(&mut self, local: &Local, pipeline: &ApplyPipeline) -> bool {
        let Some(Round { request, tickets, verdicts: Some(verdicts), .. }) = &self.round else { return false };
        let limit = local.config.max_proposal_size;
        let oversized = tickets.iter().zip(verdicts).filter_map(|(ticket, verdict)| match verdict {
            PrepareVerdict::Rewrite(data) | PrepareVerdict::Fragment(data)
                if data.len() as u64 > limit.saturating_add(REWRITE_SLACK_BYTES) =>
            {
                let text = format!(
                    "the command needs a log entry of {} bytes, which exceeds max_proposal_size ({limit}); split the command or \
                     raise the limit on every node",
                    data.len()
                );
                Some((*ticket, text))
            }
            PrepareVerdict::Fragment(data) => Some((*ticket, exceeds_disk_quota(local, self.bytes_with(data))?)),
            _ => None,
        });
        let oversized = oversized.map(|(ticket, text)| (ticket, Rejection::new(ErrorCode::ProposalTooLarge, &text)));
        let mut oversized: Vec<(Ticket, Rejection)> = oversized.collect();
        // A batch that was not judged fits, and may have retries of committed commands.
        // A snapshot may have begun while the command ran. Its further fragments then wait for the space that it frees.
        let judged = local.disk.as_ref().filter(|_| request.is_some());
        let mut room = judged.map_or(u64::MAX, |disk| disk.room.for_freeing.saturating_add(disk.being_freed));
        for (ticket, verdict) in tickets.iter().zip(verdicts) {
            let bytes = match verdict {
                PrepareVerdict::Rewrite(data) | PrepareVerdict::Fragment(data) => data.len(),
                PrepareVerdict::Log => self.held.get(*ticket).map_or(0, |command| command.data.len()),
                _ => continue,
            };
            match room.checked_sub(room_for(pipeline, 1, bytes as u64).for_freeing) {
                Some(left) => room = left,
                None => oversized.push((*ticket, no_room(local))),
            }
        }
        for (ticket, rejection) in &oversized {
            if let Some(command) = self.held.remove(*ticket) {
                self.answer_unlogged(command, Err(rejection.clone()));
            }
        }
        !oversized.is_empty()
    }

    /// Returns the command if it is to be logged, and otherwise queues its answer.
    fn follow_verdict(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        mut command: Held,
        verdict: PrepareVerdict,
        asked: bool,
        full: impl Fn() -> Rejection,
    ) -> Option<Held> {
        let exempt = local.config.prepare == PrepareMode::Quota && local.config.is_reserved(&command.data);
        let limit = local.config.max_proposal_size;
        let is_immediate = matches!(verdict, PrepareVerdict::Immediate(_));
        let answer = match verdict {
            PrepareVerdict::Reply(data) | PrepareVerdict::Immediate(Ok(data)) if data.len() as u64 > limit => {
                let text = format!(
                    "the result has {} bytes, which exceeds max_proposal_size ({limit}); request less data at a time",
                    data.len()
                );
                Err(Rejection::new(ErrorCode::ResultLost, &text))
            }
            PrepareVerdict::Reply(data) | PrepareVerdict::Immediate(Ok(data)) => Ok(data),
            PrepareVerdict::Reject(text) | PrepareVerdict::Immediate(Err(text)) => {
                Err(Rejection::new(ErrorCode::ApplyFailed, &text))
            }
            PrepareVerdict::Full if !exempt => Err(full()),
            PrepareVerdict::OverQuota(text) if !exempt => Err(Rejection::new(ErrorCode::QuotaExceeded, &text)),
            accepted => {
                // Earlier copies get an entry without the command, which their session table answers.
                let copies: Vec<Waiter> = command.waiters.drain(..command.waiters.len().saturating_sub(1)).collect();
                match (asked, accepted) {
                    (false, _) => command.waiters.extend(copies),
                    (true, verdict) => {
                        let (kind, data) = (EntryKind::Rejection, Bytes::new());
                        let marker = Held { kind, data, deadline: None, waiters: copies, ..command };
                        self.extra.extend(Some(marker).filter(|marker| !marker.waiters.is_empty()));
                        if let PrepareVerdict::Rewrite(data) = verdict {
                            command.data = data;
                        }
                    }
                }
                return Some(command);
            }
        };
        let earlier = self.answers.len();
        self.answer_unlogged(command, answer);
        if is_immediate {
            let answers = self.answers.split_off(earlier);
            self.release(answers, pipeline.applied_index());
        }
        None
    }

    /// Queues the answer to a command that is not logged. The rejection of a retry goes into the log, so that it also
    /// holds for copies that are still in flight.
    pub(super) fn answer_unlogged(&mut self, command: Held, answer: Answer) {
        match answer {
            Err(rejection) if command.is_retry() && !known_bugs::on(Bug::RejectsRetriesUnlogged) => {
                self.extra.push(Held { kind: EntryKind::Rejection, data: rejection.encode(), ..command });
            }
            answer => {
                if let Some(name) = command.name() {
                    self.unlogged.remember(name, &answer);
                }
                self.answers.extend(command.waiters.into_iter().map(|waiter| (waiter, answer.clone())));
            }
        }
    }

    /// Records that a round's entries are in the log, from index `first` on.
    pub(crate) fn round_logged(&mut self, now: Micros, judged: &Judged, first: u64) {
        let commands = (first..).zip(judged.waiters()).filter(|(_, (held, _))| held.kind.is_command());
        self.admission.logged(now, commands.map(|(index, (held, _))| (index, held.caller, held.source.group)));
        for (index, (_, waiter)) in (first..).zip(judged.waiters()) {
            self.tell(waiter, ForwardAnswer { taken: true, first_index: index, ..ForwardAnswer::default() });
        }
        if let Some(more) = judged.accepted.checked_sub(1) {
            self.accepted = Some(first..=first.saturating_add(more));
        }
    }
}
