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
//! runs one batch, and `quota` decides how many commands fit.
//!
//! Invariants:
//! - At most one batch is prepared or uncommitted at a time.
//! - Between the start of a round and its end, no entry is appended that changes the state or the session table.
//! - Everything in [`PrepareStep`] belongs to one term of leadership.

mod held;
pub(crate) mod quota;
pub(crate) mod rejection;
mod round;
mod routes;
mod unlogged;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use crate::clock::Micros;
use crate::log_cache::entry_context::{is_conf_change, Context, EntryKind};
use crate::types::entry::Entry;
use crate::types::machine::MachineRequest;
use crate::types::prepare::{PrepareBatch, PrepareMode};
use crate::Core;
use held::{Held, HeldCommands, Waiter};
use quota::Growth;
use round::Round;
use routes::Unconfirmed;
use unlogged::{Answer, Unlogged};

/// The first library format that has the step's entries and messages.
pub const PREPARE_FORMAT: u32 = 2;

#[derive(Default)]
pub(crate) struct PrepareStep {
    /// The term in which this node leads, or 0.
    term: u64,
    /// The last index when that term began.
    inherited: u64,
    /// The last entry that may change the state or the session table.
    state_index: u64,
    /// The last entry that may change the library format.
    format_index: u64,
    held: HeldCommands,
    /// Entries that need no verdict. They follow the accepted commands of the current or next round.
    extra: Vec<Held>,
    round: Option<Round>,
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
    /// When to tell other nodes again that their forwards are still held.
    keepalive_at: Micros,
    growth: Growth,
}

impl PrepareStep {
    pub fn next_deadline(&self) -> Option<Micros> {
        self.held.next_deadline()
    }

    /// The time for every entry that is appended during a round, so that log time never decreases.
    pub fn frozen_time(&self) -> Option<u64> {
        self.round.as_ref().map(|round| round.time_us)
    }

    pub fn wake(&mut self) {
        self.woken = true;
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
}

/// Whether an entry of this kind may be appended while a batch is being prepared.
fn keeps_state(kind: EntryKind) -> bool {
    matches!(
        kind,
        EntryKind::RollCall
            | EntryKind::RecordDirectory
            | EntryKind::ReserveId
            | EntryKind::SetQuota
            | EntryKind::Slice
            | EntryKind::CheckReport
            | EntryKind::Verify
    )
}

impl Core {
    /// Resets the step if this node has gained or lost leadership.
    pub(crate) fn follow_leadership(&mut self) {
        let term = if self.is_leader() { self.raw.raft.term } else { 0 };
        if term == self.prepare.term {
            return;
        }
        self.discard_round();
        self.return_held();
        let last = self.raw.raft.raft_log.last_index();
        self.prepare =
            PrepareStep { term, inherited: last, state_index: last, format_index: last, ..PrepareStep::default() };
    }

    /// Records entries that this leader has just appended.
    pub(crate) fn note_own_entries(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last().filter(|_| self.config.prepare != PrepareMode::Never) else { return };
        self.follow_leadership();
        let kinds = entries.iter().filter(|entry| !is_conf_change(entry)).filter_map(Context::of);
        let Some(kind) = kinds.map(|context| context.kind).find(|kind| !keeps_state(*kind)) else { return };
        self.prepare.state_index = last.index;
        if kind == EntryKind::SetFormat {
            self.prepare.format_index = last.index;
        }
        match kind.is_of_machine() {
            true => self.prepare.growth.appended(last.index, entries),
            false => self.discard_round(),
        }
    }

    fn has_prepare_format(&self) -> bool {
        self.cluster.format().number >= PREPARE_FORMAT
    }

    /// Whether an entry in this leader's log may still activate the step's format.
    fn awaits_format(&self) -> bool {
        !self.has_prepare_format() && self.core_applied < self.prepare.format_index
    }

    /// Whether this leader must hold the next `count` commands, of this total size, instead of appending them.
    pub(crate) fn holds_commands(&mut self, count: u64, bytes: u64) -> bool {
        if self.config.prepare == PrepareMode::Never {
            return false;
        }
        self.follow_leadership();
        let step = &self.prepare;
        let always = self.config.prepare == PrepareMode::Always && (self.has_prepare_format() || self.awaits_format());
        always || step.held.len() > 0 || !step.extra.is_empty() || self.may_pass_quota(count, bytes)
    }

    /// Puts the commands of the current round back, and tells the state machine to drop its uncommitted work.
    fn discard_round(&mut self) {
        let step = &mut self.prepare;
        for ticket in step.round.take().into_iter().flat_map(|round| round.tickets) {
            step.held.put_back(ticket, false);
        }
        step.held.wake();
        step.accepted = None;
        if std::mem::take(&mut step.dirty) {
            let id = self.pipeline.next_id();
            self.out.machine.push(MachineRequest::Prepare(PrepareBatch { id, ..PrepareBatch::default() }));
        }
    }

    /// Advances the step as far as it can go without further input.
    pub(crate) fn run_prepare_step(&mut self) {
        if self.config.prepare == PrepareMode::Never || self.failed.is_some() {
            return;
        }
        self.follow_leadership();
        if self.prepare.term == 0 {
            return;
        }
        self.prepare.growth.applied(self.pipeline.stands_at(), self.enforced_quota());
        self.release_confirmed();
        self.expire_held();
        if self.takes_proposals() {
            self.finish_round();
            self.begin_round();
            self.finish_round();
        }
    }
}
