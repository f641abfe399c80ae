//! One round of the prepare step: choosing a batch, and acting on its verdicts.

use bytes::Bytes;

use super::held::{Held, Ticket, Waiter};
use super::rejection::Rejection;
use super::unlogged::Answer;
use crate::apply::sessions::Forecast;
use crate::known_bugs::{self, Bug};
use crate::log_cache::entry_context::{note_session, Context, EntryKind};
use crate::types::entry::{Entries, Entry};
use crate::types::error::{Error, ErrorCode};
use crate::types::machine::MachineRequest;
use crate::types::prepare::{PrepareBatch, PrepareMode, PrepareVerdict, Proposal, REWRITE_SLACK_BYTES};
use crate::Core;

/// The number of rounds whose answers may wait for confirmation. It bounds the memory of a partitioned leader.
const MAX_UNCONFIRMED_ROUNDS: usize = 8;

pub(super) struct Round {
    /// The request to the state machine. `None` if it is not asked.
    request: Option<u64>,
    pub time_us: u64,
    pub tickets: Vec<Ticket>,
    verdicts: Option<Vec<PrepareVerdict>>,
}

impl Core {
    /// Whether the state machine will have applied every earlier command when it gets to the next request. Near the
    /// quota it must have done so already, because the batch depends on the size that it reports.
    fn may_begin_round(&self) -> bool {
        let step = &self.prepare;
        let reached = match self.may_pass_quota(step.held.len(), step.held.bytes()) {
            true => self.pipeline.stands_at(),
            false => self.pipeline.queued(),
        };
        (reached >= step.state_index || known_bugs::on(Bug::PreparesBeforeApplied))
            && !self.pipeline.restoring()
            && !self.is_held_back()
            && self.pending_repair().is_none()
            && self.divergence.suspect.is_none()
            && step.unconfirmed.len() < MAX_UNCONFIRMED_ROUNDS
    }

    pub(super) fn begin_round(&mut self) {
        let step = &mut self.prepare;
        if step.round.is_some() {
            return;
        }
        if std::mem::take(&mut step.woken) {
            step.held.wake();
        }
        let has_work = step.held.has_ready() || !step.extra.is_empty() || !step.answers.is_empty();
        if !has_work || !self.may_begin_round() {
            return;
        }
        let room = self.quota_room();
        let full = room == Some(0);
        let asks = self.has_prepare_format() && (self.config.prepare == PrepareMode::Always || full);
        let (tickets, proposals) = self.take_batch(asks, room.filter(|_| !full));
        let time_us = self.log_time.next(self.wall_us, self.now);
        let request = (asks && !tickets.is_empty()).then(|| self.pipeline.next_id());
        let verdicts = request.is_none().then(|| vec![PrepareVerdict::Log; tickets.len()]);
        self.prepare.round = Some(Round { request, time_us, tickets, verdicts });
        let Some(id) = request else { return };
        self.prepare.dirty = true;
        self.out.machine.push(MachineRequest::Prepare(PrepareBatch {
            id,
            proposals,
            time_us,
            version: if self.config.versions.is_empty() { 0 } else { self.cluster.machine_version().number },
            format: self.cluster.format().number,
            full,
            waiting: self.prepare.held.waiting(),
        }));
    }

    /// Takes the oldest commands that fit into one batch, and into `room` bytes of state. If the state machine will be
    /// asked, commands whose outcome is already decided are answered instead.
    fn take_batch(&mut self, asks: bool, room: Option<u64>) -> (Vec<Ticket>, Vec<Proposal>) {
        self.prepare.unlogged.trim();
        // A session table that overflows evicts a session, which could be that of a later command in the batch.
        let max_count = self.config.machine_batch_entries.min(self.sessions.room());
        let (mut tickets, mut proposals, mut bytes) = (Vec::new(), Vec::new(), 0u64);
        while let Some((ticket, command)) = self.prepare.held.first_ready() {
            let term = self.prepare.term;
            command.waiters.retain(|it| it.forward.is_some() || self.requests.is_forwarded(it.origin.sequence, term));
            if command.waiters.is_empty() {
                self.prepare.held.remove(ticket);
                continue;
            }
            let timeout = command.deadline.map(|deadline| deadline.saturating_sub(self.now));
            let proposal = Proposal { data: command.data.clone(), timeout };
            let count = (tickets.len() as u64).saturating_add(1);
            let total = bytes.saturating_add(proposal.data.len() as u64);
            let fits = count <= max_count
                && total <= self.config.machine_batch_bytes
                && room.is_none_or(|room| self.prepare.growth.estimate(count, total) <= room);
            if !fits && !tickets.is_empty() {
                break;
            }
            if asks && self.answer_from_session() {
                continue;
            }
            self.prepare.held.take(ticket);
            tickets.push(ticket);
            proposals.push(proposal);
            bytes = total;
        }
        (tickets, proposals)
    }

    /// Removes the first ready command if its session has already decided its outcome. Returns whether it has.
    fn answer_from_session(&mut self) -> bool {
        let step = &mut self.prepare;
        let Some((ticket, Held { place: Some(place), .. })) = step.held.first_ready() else { return false };
        step.unlogged.advance(place);
        let forecast = self.sessions.forecast(*place);
        let answer = step.unlogged.answer((place.session, place.sequence)).cloned();
        if (forecast == Forecast::Applied && answer.is_none()) || known_bugs::on(Bug::PreparesRetries) {
            return false;
        }
        let Some(command) = step.held.remove(ticket) else { return false };
        match (forecast, answer) {
            (Forecast::Applied, Some(answer)) => self.answer_unlogged(command, answer),
            (Forecast::BeyondWindow, _) => {
                let text = "too many commands of this session are in flight; wait for the oldest one";
                self.fail_held(&command, &Error::not_done(ErrorCode::Overloaded, text));
            }
            // The proposer's own session table answers when it reaches this entry, and ignores the data.
            _ => step.extra.push(Held { kind: EntryKind::Rejection, data: Bytes::new(), ..command }),
        }
        true
    }

    /// Records the state machine's verdicts. They are ignored if their round was discarded.
    pub(crate) fn prepared(&mut self, id: u64, verdicts: Vec<PrepareVerdict>) {
        let Some(round) = self.prepare.round.as_mut().filter(|round| round.request == Some(id)) else { return };
        let (expected, got) = (round.tickets.len(), verdicts.len());
        if got == expected {
            round.verdicts = Some(verdicts);
        } else {
            let text = format!("the state machine gave {got} verdicts for {expected} commands; give one for each");
            self.fail(Error::unknown(ErrorCode::MachineFailed, text));
        }
    }

    /// Logs the accepted commands and queues the other answers, once the verdicts are known.
    pub(super) fn finish_round(&mut self) {
        if self.reject_oversized() {
            return self.discard_round();
        }
        let Some(round) = self.prepare.round.take_if(|round| round.verdicts.is_some()) else { return };
        let asked = round.request.is_some();
        let mut logged = Vec::with_capacity(round.tickets.len());
        for (ticket, verdict) in round.tickets.into_iter().zip(round.verdicts.unwrap_or_default()) {
            if verdict == PrepareVerdict::Wait {
                self.prepare.held.put_back(ticket, true);
            } else if let Some(command) = self.prepare.held.remove(ticket) {
                logged.extend(self.follow_verdict(command, verdict, asked));
            }
        }
        let accepted = logged.len() as u64;
        logged.append(&mut self.prepare.extra);
        let indexes = self.log_held(&logged, round.time_us);
        if asked && accepted > 0 {
            self.prepare.accepted = indexes.map(|(first, _)| first..=first.saturating_add(accepted).saturating_sub(1));
        }
        self.confirm_answers(indexes.map(|(_, last)| last));
    }

    /// Rejects the commands that were rewritten to more than the log accepts. Returns whether there were any.
    fn reject_oversized(&mut self) -> bool {
        let Some(Round { tickets, verdicts: Some(verdicts), .. }) = &self.prepare.round else { return false };
        let limit = self.config.max_proposal_size;
        let oversized = tickets.iter().zip(verdicts).filter_map(|(ticket, verdict)| match verdict {
            PrepareVerdict::Rewrite(data) if data.len() as u64 > limit.saturating_add(REWRITE_SLACK_BYTES) => {
                Some((*ticket, data.len()))
            }
            _ => None,
        });
        let oversized: Vec<(Ticket, usize)> = oversized.collect();
        for (ticket, bytes) in &oversized {
            let text = format!(
                "the command needs a log entry of {bytes} bytes, which exceeds max_proposal_size ({limit}); split the command or raise \
                 the limit on every node"
            );
            if let Some(command) = self.prepare.held.remove(*ticket) {
                self.answer_unlogged(command, Err(Rejection::new(ErrorCode::ProposalTooLarge, &text)));
            }
        }
        !oversized.is_empty()
    }

    /// Returns the command if it is to be logged, and otherwise queues its answer.
    fn follow_verdict(&mut self, mut command: Held, verdict: PrepareVerdict, asked: bool) -> Option<Held> {
        let prefix = &self.config.reserved_prefix;
        let exempt =
            self.config.prepare == PrepareMode::Quota && !prefix.is_empty() && command.data.starts_with(prefix);
        let limit = self.config.max_proposal_size;
        let answer = match verdict {
            PrepareVerdict::Reply(data) if data.len() as u64 > limit => {
                let text = format!(
                    "the result has {} bytes, which exceeds max_proposal_size ({limit}); request less data at a time",
                    data.len()
                );
                Err(Rejection::new(ErrorCode::ResultLost, &text))
            }
            PrepareVerdict::Reply(data) => Ok(data),
            PrepareVerdict::Reject(text) => Err(Rejection::new(ErrorCode::ApplyFailed, &text)),
            PrepareVerdict::Full if !exempt => Err(self.quota_exceeded()),
            accepted => {
                // Earlier copies get an entry without the command, which their session table answers.
                let copies: Vec<Waiter> = command.waiters.drain(..command.waiters.len().saturating_sub(1)).collect();
                match (asked, accepted) {
                    (false, _) => command.waiters.extend(copies),
                    (true, verdict) => {
                        let (kind, data) = (EntryKind::Rejection, Bytes::new());
                        let marker = Held { kind, data, place: command.place, deadline: None, waiters: copies };
                        self.prepare.extra.extend(Some(marker).filter(|marker| !marker.waiters.is_empty()));
                        if let PrepareVerdict::Rewrite(data) = verdict {
                            command.data = data;
                        }
                    }
                }
                return Some(command);
            }
        };
        self.answer_unlogged(command, answer);
        None
    }

    /// Queues the answer to a command that is not logged. The rejection of a retry goes into the log, so that it also
    /// holds for copies that are still in flight.
    pub(super) fn answer_unlogged(&mut self, command: Held, answer: Answer) {
        let step = &mut self.prepare;
        match answer {
            Err(rejection) if command.is_retry() && !known_bugs::on(Bug::RejectsRetriesUnlogged) => {
                step.extra.push(Held { kind: EntryKind::Rejection, data: rejection.encode(), ..command });
            }
            answer => {
                if let Some(name) = command.name() {
                    step.unlogged.remember(name, &answer);
                }
                step.answers.extend(command.waiters.into_iter().map(|waiter| (waiter, answer.clone())));
            }
        }
    }

    /// Appends one entry for each waiter of these proposals. Returns the first and last index, if there are any.
    fn log_held(&mut self, proposals: &[Held], time_us: u64) -> Option<(u64, u64)> {
        let waiters = || proposals.iter().flat_map(|held| held.waiters.iter().map(move |waiter| (held, *waiter)));
        // Copy the data, because the receive buffer of a forward may be much larger and entries are long-lived.
        let bytes = waiters().fold(0usize, |bytes, (held, _)| bytes.saturating_add(held.data.len()));
        let mut entries = Entries::with_capacity(proposals.len(), bytes);
        for (held, waiter) in waiters() {
            let mut context = Context { kind: held.kind, time_us, origin: waiter.origin }.encode();
            if let Some(place) = held.place {
                note_session(&mut context, place);
            }
            entries.push(Entry { context, ..Entry::default() }, &held.data);
        }
        let entries = Some(entries.whole()).filter(|entries| !entries.is_empty())?;
        let Some((first, _)) = self.append(entries) else {
            // Unreachable: a leader that takes proposals appends them. The state machine is now ahead of the log.
            self.fail(Error::unknown(ErrorCode::Internal, "raft rejected prepared commands; please report this bug"));
            return None;
        };
        for (index, (_, waiter)) in (first..).zip(waiters()) {
            self.tell_logged(waiter, index);
        }
        Some((first, self.raw.raft.raft_log.last_index()))
    }
}
