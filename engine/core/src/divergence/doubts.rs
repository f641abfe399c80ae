//! Tracks this node's doubtful rejections. Their cause may be the process instead of the command, as with a
//! closed connection (S17, divergence).
//!
//! ```text
//!  open ─┬─► confirmed   the other voters rejected the command too      the caller gets the rejection
//!        ├─► refuted     a voter with the same code applied it          the node stops
//!        └─► undecided   other code applied it, or the time is up       the caller gets an unknown outcome
//! ```
//!
//! A majority's rejection is also undecided if only processes that started after the last confirmed one applied the command.
//!
//! An open doubt is left out of the comparison of outcomes, so it outvotes no node. No snapshot includes it, so a restart
//! applies the command again. The members ask each other in their reports, because the leader may be the one that stops.

use std::collections::{BTreeSet, VecDeque};

use super::votes::{self, MAX_QUESTIONS, Verdict, Vote, Witnesses};
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::result_digest::ResultDigest;
use crate::types::cluster::NodeId;
use crate::types::machine::Outcome;

/// Beyond this many open doubts, the oldest are undecided. The other voters remember fewer outcomes anyway.
const MAX_OPEN_DOUBTS: usize = 65_536;
/// How long a doubt stays open, and keeps snapshots waiting while a voter is unreachable.
const MAX_OPEN_TICKS: u64 = 300;
/// How long snapshots wait even for a confirmed rejection. If all processes are stopping, each may have caused its own.
/// They must then all apply the command again, so none may store the rejection.
const MIN_SNAPSHOT_DELAY_TICKS: u64 = 30;
/// A shorter tick does not shorten those times.
const MIN_TICK_US: Micros = 100_000;

#[derive(Clone, Copy)]
struct Doubt {
    index: u64,
    raised_at: Micros,
}

/// Keeps snapshots from including the command at `index`.
struct SnapshotDelay {
    index: u64,
    until: Micros,
}

pub(crate) struct Doubts {
    /// Advances with the ticks, so that a pause of the process uses up no wait.
    clock: Micros,
    /// The commands that the state machine has called doubtful, until their batch is answered.
    announced: BTreeSet<u64>,
    /// Ascending by index, and settled in that order.
    open: VecDeque<Doubt>,
    /// Ascending by index.
    snapshot_delays: VecDeque<SnapshotDelay>,
    /// Rejections up to this index have survived a restart, so another one would not heal them.
    recurring_upto: u64,
    /// The end of the log at this start.
    start_index: u64,
    witnesses: Witnesses,
}

fn ticks(local: &Local, count: u64) -> Micros {
    micros(local.config.tick_interval).max(MIN_TICK_US).saturating_mul(count)
}

impl Doubts {
    /// `stopped_at` is the command at which this node has diverged in an earlier run.
    pub fn new(stopped_at: Option<u64>, start_index: u64) -> Self {
        Doubts {
            clock: 0,
            announced: BTreeSet::new(),
            open: VecDeque::new(),
            snapshot_delays: VecDeque::new(),
            recurring_upto: stopped_at.unwrap_or(0),
            start_index,
            witnesses: Witnesses::default(),
        }
    }

    pub fn tick(&mut self, local: &Local) {
        self.clock = self.clock.saturating_add(micros(local.config.tick_interval));
        self.snapshot_delays.retain(|delay| self.clock < delay.until);
    }

    pub fn announce(&mut self, local: &Local, index: u64) {
        // No other member or earlier run can have acknowledged a new command of a single node.
        if local.cluster.members().len() > 1 || index <= self.start_index {
            self.announced.insert(index);
        }
    }

    /// Opens the doubts of the batch that ends at `last_index`, and returns their indexes.
    pub fn open_batch(&mut self, outcomes: &[(u64, Outcome)], last_index: u64) -> Vec<u64> {
        if self.announced.is_empty() {
            return Vec::new();
        }
        let later = self.announced.split_off(&last_index.saturating_add(1));
        let mut doubtful = std::mem::replace(&mut self.announced, later);
        let rejected: BTreeSet<u64> = outcomes.iter().filter(|(_, it)| it.is_err()).map(|(index, _)| *index).collect();
        doubtful.retain(|index| rejected.contains(index));

        if doubtful.first().is_some_and(|index| *index <= self.recurring_upto) {
            // Otherwise each of the following commands would cost another restart.
            self.recurring_upto = self.recurring_upto.max(self.start_index);
        }
        self.open.extend(doubtful.iter().map(|&index| Doubt { index, raised_at: self.clock }));
        doubtful.into_iter().collect()
    }

    pub fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The commands to ask the voters about.
    pub fn questions(&self) -> Vec<u64> {
        self.open.iter().take(MAX_QUESTIONS).map(|doubt| doubt.index).collect()
    }

    /// A repair makes earlier outcomes irrelevant (S26, repair).
    fn is_refutable(&self, local: &Local, index: u64) -> bool {
        index > self.recurring_upto.max(local.cluster.repair_index()) && !local.withholds_state()
    }

    /// The first command that the comparison of outcomes must leave out.
    pub fn first_refutable(&self, local: &Local) -> Option<u64> {
        let position = self.open.partition_point(|doubt| !self.is_refutable(local, doubt.index));
        self.open.get(position).map(|doubt| doubt.index)
    }

    /// Settles the oldest open doubt if possible, and returns its index and verdict.
    pub fn settle_next(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        digest: &ResultDigest,
    ) -> Option<(u64, Verdict)> {
        let Doubt { index, raised_at } = *self.open.front()?;
        let votes = votes::collect(local, peers, digest, &self.witnesses, index);
        let is_majority = |others: &[NodeId]| consensus.is_majority(|id| id == local.id || others.contains(&id));
        let deadline = raised_at.saturating_add(ticks(local, MAX_OPEN_TICKS));
        let must_end = self.clock >= deadline || self.open.len() > MAX_OPEN_DOUBTS;
        let verdict = votes::decide(&votes, self.is_refutable(local, index), is_majority);
        let verdict = verdict.or(must_end.then_some(Verdict::Undecided))?;
        self.open.pop_front();
        if verdict == Verdict::Confirmed {
            self.witnesses = Witnesses::of_confirmation(local, peers, &votes);
        }

        // An unreachable voter may have acknowledged the command.
        let until = match votes.values().any(|vote| *vote == Vote::Unreachable) {
            true => deadline,
            false => raised_at.saturating_add(ticks(local, MIN_SNAPSHOT_DELAY_TICKS)),
        };
        let is_covered = self.snapshot_delays.back().is_some_and(|earlier| earlier.until >= until);
        if self.clock < until && !is_covered {
            self.snapshot_delays.push_back(SnapshotDelay { index, until });
        }
        Some((index, verdict))
    }

    /// The first command that no snapshot may include yet.
    pub fn first_unstorable(&self) -> Option<u64> {
        let delayed = self.snapshot_delays.front().map(|delay| delay.index);
        delayed.or(self.open.front().map(|doubt| doubt.index))
    }

    /// Forgets everything, because the state was replaced. Returns the indexes of the doubts that were open.
    pub fn restored(&mut self) -> Vec<u64> {
        self.snapshot_delays.clear();
        self.open.drain(..).map(|doubt| doubt.index).collect()
    }
}
