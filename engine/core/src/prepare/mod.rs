//! The prepare step: the leader holds commands, and lets its state machine judge them before they are logged (S27,
//! prepare step). SQL runs its statements here, and the state quota rejects commands here (S28, state quota).
//!
//! ```text
//!  own requests ─┐            ┌───────── wait, discard ─────────┐
//!  forwards ─────┴─► held ◄───┘                                 │
//!                     └─► session check ─► state machine ─► verdicts ─┬─► log
//!                                                                     └─► confirmation ─► reply, rejection
//! ```
//!
//! A held request is in the state `Forwarded`, on the leader too. `routes` takes requests in and answers them, `round`
//! runs one batch, `fragments` lets a command span rounds, and `quota` decides how many commands fit. `calls` times
//! the command that the state machine is running.
//!
//! Commands that wait for admission use the same queue (S39, admission). `hold_or_log` decides which enter it. `turns`
//! chooses the next ones, which skip the round unless one needs a verdict. `copies` answers the retries of logged
//! commands, and `departures` handles those whose callers have gone.
//!
//! Invariants:
//! - At most one batch is prepared or uncommitted at a time.
//! - Between the start of a round and its end, no entry is appended that changes the state or the session table.
//! - Everything in [`PrepareStep`] belongs to one term of leadership, except `open_at`, `command_index` and a part of
//!   `admission`.

#[cfg(test)]
mod admission_tests;
pub(crate) mod calls;
mod copies;
pub(crate) mod departures;
mod fragments;
pub(crate) mod held;
pub(crate) mod hold_or_log;
pub(crate) mod quota;
pub(crate) mod round;
pub(crate) mod routes;
mod turns;
mod unlogged;
#[cfg(test)]
mod write_lock_tests;

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use crate::actions::Actions;
use crate::admission::AdmissionControl;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::compatibility::needs_switch;
use crate::consensus::Consensus;
use crate::disk::admission::room_for;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::requests::Requests;
use crate::types::cluster::NodeId;
use crate::types::disk::Room;
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, is_conf_change};
use crate::types::entry_kind::EntryKind;
use crate::types::machine::MachineRequest;
use crate::types::machine_version::PREPARE_FORMAT;
use crate::types::prepare::{PrepareBatch, PrepareMode};
use crate::types::wire::ForwardAnswer;
use copies::Copies;
use fragments::Spanning;
use held::{ForwardId, Held, HeldCommands, Waiter};
use quota::{Growth, enforced_quota};
use round::Round;
use routes::Unconfirmed;
use unlogged::{Answer, Unlogged};

#[derive(Default)]
pub(crate) struct PrepareStep {
    /// The term in which this node leads, or 0.
    term: u64,
    /// The log's last index when that term began. Entries up to here may add any amount to the state.
    inherited: u64,
    /// The last entry that may change the state or the session table.
    state_index: u64,
    /// The last entry that may change the library format.
    format_index: u64,
    held: HeldCommands,
    copies: Copies,
    pub admission: AdmissionControl,
    /// Entries that need no verdict. They follow the accepted commands of the current or next round.
    extra: Vec<Held>,
    /// Requests to close a session. They join `extra` after the detached commands of that session.
    closes: Vec<Held>,
    round: Option<Round>,
    spanning: Option<Spanning>,
    /// The answers of the current round.
    answers: Vec<(Waiter, Answer)>,
    unconfirmed: VecDeque<Unconfirmed>,
    /// The entries of the last batch that the state machine accepted.
    accepted: Option<RangeInclusive<u64>>,
    unlogged: Unlogged,
    /// Whether the state machine has asked for the waiting commands since the last round began.
    woken: bool,
    /// Whether the state machine may hold uncommitted work.
    dirty: bool,
    /// Whether the state machine has an open transaction (S36, transactions).
    in_transaction: bool,
    /// While this node does not lead, the latest leader's last index if it had an open transaction, and otherwise 0.
    open_at: u64,
    /// The latest command that was appended to this node's log.
    command_index: u64,
    /// Whether an open transaction was lost, and the state machine has not been told yet.
    interrupted: bool,
    /// Whether it has been told, and no writer has run since. The next leader must then wait for the replay too.
    awaits_replay: bool,
    /// Whether this leader is about to give up leadership, and so admits no new work.
    draining: bool,
    /// When to tell other nodes again that their forwards are still held.
    keepalive_at: Micros,
    /// The forwards that have arrived since the last tick, and have had no answer.
    unacknowledged: BTreeSet<ForwardId>,
    growth: Growth,
    /// The answers that `Core::deliver_held_answers` has yet to pass on.
    outbox: Vec<(Waiter, ForwardAnswer)>,
}

fn has_prepare_format(local: &Local) -> bool {
    local.cluster.format().number >= PREPARE_FORMAT
}

/// Whether `max_pending_bytes` limits the held and uncommitted commands together, instead of `max_uncommitted_size`.
pub(crate) fn has_larger_queue(local: &Local) -> bool {
    local.config.prepare != PrepareMode::Always && local.config.max_pending_bytes > local.config.max_uncommitted_size
}

impl PrepareStep {
    pub fn next_deadline(&self) -> Option<Micros> {
        self.held.next_deadline()
    }

    /// The time for every entry that is appended during a round, so that log time never decreases.
    pub fn frozen_time(&self) -> Option<u64> {
        self.round.as_ref().map(|round| round.time_us)
    }

    pub fn has_held(&self) -> bool {
        self.held.len() > 0
    }

    pub fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// Whether the held commands that depend on a member would probably take at most `max_work`, and end before the
    /// last of their deadlines. False if there are none, since those on their way may be any amount.
    pub fn can_finish_commands_of(&self, member: NodeId, now: Micros, max_work: Micros) -> bool {
        let commands = || self.held.iter().filter(|command| command.only_route() == Some(member));
        let work = self.admission.work_of(commands().map(|command| (command.caller, 1)));
        let deadline = commands().map(|command| command.arrival.deadline().unwrap_or(Micros::MAX)).max();
        work <= max_work && deadline.is_some_and(|deadline| now.saturating_add(work) <= deadline)
    }

    /// The bytes of the commands that the state machine is judging.
    pub fn round_bytes(&self) -> u64 {
        self.round.as_ref().map_or(0, |round| round.bytes)
    }

    pub fn state_grew(&mut self, bytes: u64) {
        self.growth.grew(bytes);
    }

    pub fn wake(&mut self) {
        self.woken = true;
    }

    /// Returns what a heartbeat says about the open transaction: the log's last index, or 0 if there is none. An index
    /// stays meaningful if the heartbeat overtakes an append, or is overtaken by one (S36, transactions).
    pub(crate) fn open_transaction_index(&self, consensus: &Consensus) -> u64 {
        if self.in_transaction || self.interrupted || self.awaits_replay { consensus.last_index() } else { 0 }
    }

    /// Records the [`Self::open_transaction_index`] in a leader's heartbeat.
    pub(crate) fn note_open_transaction(&mut self, index: u64) {
        self.open_at = index;
    }

    /// Records an appended entry. A command shows that the transaction that was open before it has ended.
    pub(crate) fn note_entry(&mut self, kind: EntryKind, index: u64) {
        if matches!(kind, EntryKind::Command | EntryKind::CommandInSession) {
            (self.command_index, self.awaits_replay) = (index, false);
        }
    }

    /// Whether a change of leader now could roll back or repeat work that has begun.
    pub fn is_busy(&self, pipeline: &ApplyPipeline) -> bool {
        self.in_transaction
            || self.round.is_some()
            || self.spanning.is_some()
            || !self.unconfirmed.is_empty()
            || self.accepted.as_ref().is_some_and(|batch| pipeline.applied_index() < *batch.end())
    }

    /// The disk space that the next command needs, unless the state machine rewrites it.
    pub fn next_room(&self, pipeline: &ApplyPipeline) -> Room {
        room_for(pipeline, 1, self.held.oldest_ready().map_or(0, |command| command.data.len() as u64))
    }

    /// Whether only a part of the accepted batch is committed. The state machine should get it in one piece, so that
    /// it can commit the work that it has already done.
    pub fn is_partly_committed(&self, committed: u64) -> bool {
        self.accepted.as_ref().is_some_and(|batch| batch.contains(&committed) && committed < *batch.end())
    }

    /// Whether the accepted batch ends at or after this index.
    pub fn has_accepted_from(&self, index: u64) -> bool {
        self.accepted.as_ref().is_some_and(|batch| index <= *batch.end())
    }

    /// Returns all held commands and starts afresh, if this node has gained or lost leadership. Returns whether it has.
    pub(crate) fn follow_term(
        &mut self,
        consensus: &Consensus,
        pipeline: &mut ApplyPipeline,
        requests: &mut Requests,
        out: &mut Actions,
    ) -> bool {
        let term = if consensus.is_leader() { consensus.term() } else { 0 };
        if term == self.term {
            return false;
        }
        let open_at = self.open_at.max(self.open_transaction_index(consensus));
        self.discard_round(pipeline, out);
        self.return_held(requests);
        let last = consensus.last_index();
        let outbox = std::mem::take(&mut self.outbox);
        *self = PrepareStep {
            term,
            inherited: last,
            state_index: last,
            format_index: last,
            open_at: if term == 0 { open_at } else { 0 },
            command_index: self.command_index,
            interrupted: term != 0 && open_at != 0 && self.command_index <= open_at,
            outbox,
            admission: std::mem::take(&mut self.admission).for_next_term(),
            ..PrepareStep::default()
        };
        true
    }

    /// Catches up with the state machine and the clock: releases confirmed answers, and fails overdue commands.
    pub(crate) fn settle(&mut self, local: &Local, peers: &PeerTable, pipeline: &ApplyPipeline, requests: &Requests) {
        self.growth.applied(pipeline.applied_index(), enforced_quota(local, peers).or(local.config.prepare_room));
        self.release_confirmed(pipeline, requests);
        self.answer_copies(local, pipeline, requests);
        self.expire_held(local);
        self.release_closes(local);
    }

    /// Whether a round is under way, or a command has further fragments.
    pub(crate) fn is_running_command(&self) -> bool {
        self.round.is_some() || self.spanning.is_some()
    }

    pub(crate) fn take_outbox(&mut self) -> Vec<(Waiter, ForwardAnswer)> {
        std::mem::take(&mut self.outbox)
    }

    /// Records entries that this leader has just appended.
    pub(crate) fn note_own_entries(
        &mut self,
        local: &Local,
        pipeline: &mut ApplyPipeline,
        out: &mut Actions,
        entries: &[Entry],
    ) {
        let Some(last) = entries.last().filter(|_| local.config.prepare != PrepareMode::Never) else { return };
        let kinds = entries.iter().filter(|entry| !is_conf_change(entry)).filter_map(Context::of);
        let Some(kind) = kinds.map(|context| context.kind).find(|kind| !kind.keeps_state()) else { return };
        self.state_index = last.index;
        if kind == EntryKind::SetFormat {
            self.format_index = last.index;
        }
        match kind.is_of_machine() {
            true => self.growth.appended(last.index, entries),
            false => self.discard_round(pipeline, out),
        }
    }

    /// Whether an entry in this leader's log may still activate the step's format.
    fn awaits_format(&self, local: &Local) -> bool {
        !has_prepare_format(local) && local.core_applied < self.format_index
    }

    /// Whether the state machine wants to judge these commands, even if the state has not reached its quota.
    fn needs_verdicts(
        &self,
        local: &Local,
        pipeline: &ApplyPipeline,
        count: u64,
        bytes: u64,
        mut sizes: impl Iterator<Item = u64>,
    ) -> bool {
        let config = &local.config;
        config.prepare == PrepareMode::Always
            || room_for(pipeline, count, bytes).for_growth > local.disk_room().for_growth
            // An inherited entry may set a limit that the state machine has yet to report.
            || pipeline.applied_index() < self.inherited
            || config.prepare_room.is_some_and(|room| self.may_fill(pipeline, room, count, bytes))
            || config.prepare_command_size.is_some_and(|large| bytes >= large && sizes.any(|size| size >= large))
    }

    /// Whether this leader must pass the next `count` commands through a round. `bytes` is at least the sum
    /// of their `sizes`.
    fn needs_round(
        &self,
        local: &Local,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        count: u64,
        bytes: u64,
        sizes: impl Iterator<Item = u64>,
    ) -> bool {
        if local.config.prepare == PrepareMode::Never {
            return false;
        }
        let can_ask = has_prepare_format(local) || self.awaits_format(local);
        (can_ask && self.needs_verdicts(local, pipeline, count, bytes, sizes))
            || needs_switch(local)
            || self.round.is_some()
            || self.offers_all()
            || self.may_pass_quota(local, peers, pipeline, count, bytes)
    }

    /// Whether the held commands must pass through a round.
    pub(crate) fn has_held_for_round(&self, local: &Local, peers: &PeerTable, pipeline: &ApplyPipeline) -> bool {
        let sizes = self.held.iter().map(|command| command.data.len() as u64);
        self.needs_round(local, peers, pipeline, self.held.len(), self.held.bytes(), sizes)
    }

    /// Puts the commands of the current round back, and tells the state machine to drop its uncommitted work.
    pub(crate) fn discard_round(&mut self, pipeline: &mut ApplyPipeline, out: &mut Actions) {
        for ticket in self.round.take().into_iter().flat_map(|round| round.tickets) {
            self.held.put_back(ticket, false);
        }
        self.held.wake();
        self.abandon_fragments();
        self.accepted = None;
        self.interrupted |= std::mem::take(&mut self.in_transaction);
        if std::mem::take(&mut self.dirty) {
            let id = pipeline.next_id();
            out.machine.push(MachineRequest::Prepare(PrepareBatch { id, ..PrepareBatch::default() }));
        }
    }
}
