//! Admission (S39): the leader logs only the commands that a majority can apply within a fraction of a second.
//!
//! This module measures and decides. The other commands wait in the queue of `prepare`.
//!
//! ```text
//!  meter ─── how long batches take ──► backlog ─── estimated work ──┬─► allowance: admit, or wait
//!  majority ─── the other voters' progress ─────────────────────────┘
//! ```
//!
//! Safety does not depend on an estimate. One that is too high makes batches smaller, until they have corrected it.
//! One that is too low lets in more work, up to the window of the `ramp`.

mod allowance;
mod backlog;
mod estimates;
mod fixed_cost;
mod groups;
mod majority;
mod meter;
mod overload;
mod ramp;

use std::collections::BTreeMap;

use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::request::Group;
pub(crate) use allowance::{Allowance, Candidate, Decision, Turn};
use backlog::Backlog;
pub(crate) use backlog::Caller;
use estimates::Work;
use fixed_cost::FixedCost;
use groups::Groups;
use majority::Majority;
use meter::{MachineMeter, Sample, stall_limit};
use overload::OverloadStatus;

/// The work that is admitted at a time, beyond what the fixed delays of a batch require.
const SLICE_US: Micros = 100_000;
/// The most commit latency that a slice makes up for. A longer one may itself be the result of overload.
const MAX_COVERED_LATENCY_US: Micros = 1_000_000;
/// The time that a command should have left after a long wait, since the costs of those before it vary.
const MIN_RESERVE: Work = 750_000.0;
/// The least share of its capacity with which a state machine makes up for lost time.
const CATCH_UP_SHARE: f64 = 0.125;

/// The start of a command's wait on the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub at: Micros,
    load_time: Micros,
    pub timeout: Option<Micros>,
}

impl Arrival {
    /// When the caller gives up.
    pub fn deadline(&self) -> Option<Micros> {
        self.timeout.map(|timeout| self.at.saturating_add(timeout))
    }

    /// When three quarters of the caller's timeout are over, of which a client keeps up to a tenth for itself. A lone
    /// burst that ends by then must succeed.
    pub fn burst_deadline(&self) -> Micros {
        self.timeout.map_or(Micros::MAX, |timeout| self.at.saturating_add((timeout / 6).saturating_mul(5)))
    }

    /// Whether this command can wait for clearly longer than `other`, and so belongs to another burst.
    pub fn outlasts(&self, other: Arrival) -> bool {
        let Some((deadline, timeout)) = other.deadline().zip(other.timeout) else { return false };
        self.deadline().is_none_or(|own| own > deadline.saturating_add(timeout / 4))
    }
}

#[derive(Default)]
pub(crate) struct AdmissionControl {
    pub meter: MachineMeter,
    pub status: OverloadStatus,
    pub groups: Groups,
    backlog: Backlog,
    majority: Majority,
    /// The time of the last observation.
    now: Micros,
    tick_interval: Micros,
    fixed_cost: FixedCost,
    /// A clock that runs while the state machines work through commands. Pauses, stalls and transactions stop it.
    load_time: Micros,
    /// Whether the majority is getting ahead of this leader, and so sets the pace alone.
    is_leader_slow: bool,
    /// The part of the backlog that is left from such a time.
    excused_work: Work,
    /// The time that the prepare step has spent on the unapplied commands, and on its last round.
    prepare_time: Micros,
    last_round_time: Micros,
    /// Whether the last round belonged to a transaction (S36, transactions).
    follows_transaction: bool,
    /// Until when the commands that depend on each member do not wait.
    exempt_until: BTreeMap<NodeId, Micros>,
}

impl AdmissionControl {
    /// Forgets what belongs to one term of leadership.
    pub fn for_next_term(self) -> Self {
        let AdmissionControl { meter, status, now, .. } = self;
        AdmissionControl { meter, status, now, ..AdmissionControl::default() }
    }

    /// Catches up with the clock, the log and this node's state machine.
    pub fn observe(&mut self, local: &Local, commit_index: u64, applied_index: u64) {
        let now = local.now;
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.now, now));
        let own_load = self.meter.advance(now, local.config.machine_paused);
        self.meter.note_progress(local.config.machine_progress);
        if !self.follows_transaction {
            let load = if self.majority.is_behind_schedule() { elapsed } else { own_load };
            self.load_time = self.load_time.saturating_add(load);
        }

        self.backlog.committed(now, commit_index);
        let measured = self.take_sample(applied_index).map(|sample| self.fixed_cost.work_of(&sample));
        let applied_work = self.backlog.applied(now, self.ramp_period(), applied_index, measured);

        let majority_index = self.majority.index();
        let has_stalled =
            self.meter.overdue_index(self.slice().saturating_mul(2)).is_some_and(|at| at <= majority_index);
        let is_slow = has_stalled || local.config.machine_paused || self.majority.is_much_faster(now);
        self.is_leader_slow = is_slow && majority_index > applied_index;

        let excess = self.backlog.unapplied_work - 2.0 * self.slice() as Work;
        let excused = if self.is_leader_slow { excess } else { self.excused_work - applied_work * CATCH_UP_SHARE };
        self.excused_work = excused.min(self.backlog.unapplied_work).max(0.0);
    }

    /// Catches up with the members' reports, on a leader.
    pub fn observe_members(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, applied_index: u64) {
        self.tick_interval = micros(local.config.tick_interval);
        self.majority.observe(local, consensus, peers, self.report_period(), self.meter.pace(applied_index));
    }

    /// Returns the batches that the state machine has just finished, including their time in the prepare step.
    fn take_sample(&mut self, applied_index: u64) -> Option<Sample> {
        let mut sample = self.meter.take_applied(self.now, applied_index)?;
        let prepare_time = std::mem::take(&mut self.prepare_time);
        sample.duration = sample.duration.saturating_add(prepare_time);
        sample.latency = sample.latency.saturating_add(prepare_time);
        Some(sample)
    }

    /// Records the commands of one append, with their indexes.
    pub fn logged(&mut self, now: Micros, commands: impl Iterator<Item = (u64, Caller, Group)>) {
        let commands = commands.map(|(index, caller, group)| {
            self.groups.record(caller, group, Ok(()));
            (index, caller)
        });
        self.backlog.logged(now, commands);
    }

    /// Admits all commands that depend on a member for a while.
    pub fn exempt(&mut self, member: NodeId, until: Micros) {
        self.exempt_until.insert(member, until);
    }

    pub fn is_exempt(&self, member: NodeId) -> bool {
        self.exempt_until.get(&member).is_some_and(|until| self.now < *until)
    }

    /// Notes that a logged command has missed its deadline on this leader. That is overload if too much was admitted.
    pub fn note_late_result(&mut self, now: Micros) {
        if self.meter.has_many_costly_commands() && !self.is_leader_slow {
            self.status.note_rejection(now, None);
        }
    }

    /// Records a round outside a transaction. `answered` has the caller of each command that needed no entry.
    pub fn round_ended(&mut self, began_at: Micros, accepted: u64, answered: &[Caller]) {
        let count = accepted.saturating_add(answered.len() as u64);
        if count == 0 {
            return;
        }
        let elapsed = self.now.saturating_sub(began_at.max(self.meter.finished_at()));
        let duration = elapsed.min(stall_limit(count, self.last_round_time));
        self.last_round_time = elapsed;

        let cost = duration as Work / count as Work;
        for caller in answered {
            self.backlog.answered(self.now, self.ramp_period(), *caller, cost);
        }
        self.prepare_time = self.prepare_time.saturating_add((cost * accepted as Work) as Micros);
        self.load_time = self.load_time.saturating_add(duration);
        self.follows_transaction = false;
    }

    /// Records a round of a transaction. A wait for its lock is no overload, and ends in arrival order.
    pub fn transaction_ran(&mut self) {
        self.backlog.forget_usage();
        self.follows_transaction = true;
    }

    /// The estimated time to apply this many commands of each caller.
    pub fn work_of(&self, counts: impl Iterator<Item = (Caller, usize)>) -> Micros {
        // A new leader knows only what commands have cost it as a follower.
        let inherited = self.meter.cost().filter(|_| self.backlog.total.cost.get().is_none());
        let cost = |caller| inherited.unwrap_or_else(|| self.backlog.cost(caller));
        counts.map(|(caller, count)| cost(caller) * count as Work).sum::<Work>() as Micros
    }

    /// The estimated time to apply the commands that are already logged.
    pub fn unapplied_work(&self) -> Micros {
        self.backlog.unapplied_work as Micros
    }

    pub fn has_measured_cost(&self) -> bool {
        self.backlog.total.cost.get().is_some()
    }

    /// Whether no other caller has an unapplied command.
    pub fn is_alone_in_log(&self, caller: Caller) -> bool {
        self.backlog.traffic(caller).map_or(0, |traffic| traffic.unapplied_count) == self.backlog.total.unapplied_count
    }

    pub fn has_uncommitted(&self) -> bool {
        self.backlog.has_uncommitted()
    }

    pub fn is_leader_slow(&self) -> bool {
        self.is_leader_slow
    }

    pub fn arrival(&self, now: Micros, timeout: Option<Micros>) -> Arrival {
        Arrival { at: now, load_time: self.load_time, timeout }
    }

    /// Whether other commands account for a good part of this command's wait.
    pub fn has_waited_for_load(&self, arrival: Arrival) -> bool {
        self.load_time.saturating_sub(arrival.load_time) > self.now.saturating_sub(arrival.at) / 3
    }

    /// Whether a command has spent over half of its time until `end` behind other commands.
    pub fn has_waited_long(&self, arrival: Arrival, end: Micros) -> bool {
        self.now.saturating_sub(arrival.at) > end.saturating_sub(self.now) && self.has_waited_for_load(arrival)
    }

    /// Whether `count` commands would probably not finish by `end`. Without this, a queue that is never empty would
    /// start each command just before its deadline.
    pub fn lacks_time(&self, caller: Caller, count: usize, arrival: Arrival, end: Micros) -> bool {
        let work = (self.backlog.cost(caller) * count as Work).max(self.fixed_cost.single_duration() as Work);
        let duration = work + self.backlog.commit_latency.get() as Work;

        // The reserve leaves room for a whole batch.
        let spare = end.saturating_sub(arrival.burst_deadline()) as Work;
        let reserve = spare.min(MIN_RESERVE.max(2.0 * duration));
        1.25 * duration + reserve > end.saturating_sub(self.now) as Work
    }

    /// The work that is admitted at a time. It exceeds the fixed delays of a batch, or batches could never grow.
    fn slice(&self) -> Micros {
        let latency = self.backlog.commit_latency.get().min(MAX_COVERED_LATENCY_US);
        SLICE_US.saturating_add(latency).saturating_add(self.fixed_cost.single_duration())
    }

    /// For how long an applied command counts towards the ramp.
    fn ramp_period(&self) -> Micros {
        self.slice().saturating_add(self.batch_delay(self.meter.longest_wait()))
    }

    /// The time to commit and apply one command, if it waits this long for the application.
    fn batch_delay(&self, application_wait: Micros) -> Micros {
        let applying = application_wait.saturating_add(self.fixed_cost.single_duration());
        self.backlog.commit_latency.get().saturating_add(applying)
    }

    /// The time within which a voter that keeps up applies an entry and reports it.
    fn report_period(&self) -> Micros {
        self.slice().saturating_add(self.tick_interval.saturating_mul(2))
    }
}
