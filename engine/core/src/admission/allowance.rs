//! The decision: which commands may enter the log now.

use std::collections::BTreeMap;

use super::AdmissionControl;
use super::backlog::{Caller, Traffic};
use super::estimates::Work;
use super::ramp::window_after;
use crate::clock::Micros;
use crate::types::request::{Group, NO_GROUP};

/// The next slice is admitted once less than this many are unapplied.
const REFILL_SLICES: f64 = 1.4;
/// A command is exempt from the ramp if its timeout is shorter than this many batches, which the ramp could use up.
const RAMP_BATCHES: u64 = 8;
/// The same for batches that wait as long for the application as the worst recent one, which most do not.
const STALLED_RAMP_BATCHES: u64 = 4;
/// An admitted command must meet its deadline even if the work takes this much longer than estimated.
const SAFETY_FACTOR: f64 = 1.5;
/// Renewals go first until their recent work reaches this, which is about half of the capacity.
const MAX_RENEWAL_USAGE: Work = 1_500_000.0;
/// Callers whose recent work differs by less than this are served in arrival order.
const USAGE_STEP: Work = 20_000.0;

/// A command that asks to be logged.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub caller: Caller,
    /// The time that it had when it reached the leader, and the time that it has left.
    pub timeout: Option<Micros>,
    pub time_left: Option<Micros>,
    pub group: Group,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Admit,
    /// This caller waits, and others may continue.
    CallerWaits,
    AllWait,
}

/// A caller's place in the order of turns. The least goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Turn {
    /// The rest of a group that already has a decision, or commands that are exempt.
    Decided,
    Renewals,
    Light,
    /// The caller's recent work, in steps.
    Heavy(u64),
}

struct CallerRoom {
    cost: Work,
    usage: Work,
    window_room: f64,
    /// The group of the last command that has taken room.
    group: Group,
}

/// The room in the log at one moment. Taking from it records nothing, because a command may still be rejected.
pub(crate) struct Allowance<'a> {
    control: &'a AdmissionControl,
    /// The work that comes before the next command's result.
    ahead: Work,
    work_room: Work,
    /// The number of commands that the majority has room for.
    majority_room: f64,
    /// The number of commands that the ramp's window for all callers has room for.
    window_room: f64,
    callers: BTreeMap<Caller, CallerRoom>,
}

impl AdmissionControl {
    /// Returns the room in a log that ends at `last_index`.
    pub fn allowance(&self, last_index: u64) -> Allowance<'_> {
        Allowance {
            control: self,
            ahead: if self.is_leader_slow { 0.0 } else { self.backlog.unapplied_work - self.excused_work },
            work_room: self.work_room(),
            majority_room: self.majority_room(last_index),
            window_room: self.window_room(Some(&self.backlog.total)),
            callers: BTreeMap::new(),
        }
    }

    /// A whole slice is replicated while the state machine applies the previous one. Smaller steps would each pay the
    /// fixed cost of a batch.
    fn work_room(&self) -> Work {
        let slice = self.slice() as Work;
        let is_supplied = self.backlog.unapplied_work - self.excused_work >= REFILL_SLICES * slice;
        if is_supplied && !self.is_leader_slow { 0.0 } else { slice - self.backlog.uncommitted_work }
    }

    fn majority_room(&self, last_index: u64) -> f64 {
        let period = self.report_period();
        let max_work = period.saturating_add(self.slice()) as Work;
        if self.is_leader_slow {
            self.majority.room_as_pacer(self.now, period, last_index, max_work)
        } else {
            self.majority.room_to_keep_up(self.now, last_index, max_work)
        }
    }

    /// The shortest timeout that leaves time for the ramp.
    fn time_for_ramp(&self) -> Micros {
        let usual = self.batch_delay(self.meter.usual_wait()).saturating_mul(RAMP_BATCHES);
        let stalled = self.batch_delay(self.meter.longest_wait()).saturating_mul(STALLED_RAMP_BATCHES);
        usual.max(stalled)
    }

    fn window_room(&self, traffic: Option<&Traffic>) -> f64 {
        match traffic {
            _ if self.is_leader_slow || self.excused_work > 0.0 => f64::INFINITY,
            Some(traffic) => traffic.window_room(self.now, self.ramp_period()),
            None => window_after(0.0),
        }
    }
}

impl Allowance<'_> {
    /// Whether nothing but renewals can be admitted.
    pub fn is_used_up(&self) -> bool {
        self.work_room <= 0.0 || self.majority_room <= 0.0
    }

    pub fn turn(&mut self, caller: Caller) -> Turn {
        let usage = self.room_of(caller).usage;
        match (usage / USAGE_STEP) as u64 {
            _ if caller == Caller::Renewals && usage < MAX_RENEWAL_USAGE => Turn::Renewals,
            0 => Turn::Light,
            steps => Turn::Heavy(steps),
        }
    }

    /// Decides on one command, and takes its room if it is admitted.
    pub fn take(&mut self, command: Candidate) -> Decision {
        let decision = self.decide(command);
        if decision == Decision::Admit {
            let room = self.room_of(command.caller);
            let cost = room.cost;
            room.usage += cost;
            room.window_room -= 1.0;
            room.group = command.group;

            self.ahead += cost;
            self.work_room -= cost;
            self.majority_room -= 1.0;
            self.window_room -= 1.0;
        }
        decision
    }

    /// Whether the work ahead of a command may make it miss its deadline. It then loses nothing by waiting in the queue,
    /// where it can still fail as not committed.
    fn may_be_late(&self, time_left: Option<Micros>, cost: Work) -> bool {
        let time_needed = self.control.backlog.commit_latency.get() as Work + SAFETY_FACTOR * (self.ahead + cost);
        self.ahead > 0.0 && time_left.is_some_and(|left| time_needed > left as Work)
    }

    fn decide(&mut self, command: Candidate) -> Decision {
        let Candidate { caller, timeout, time_left, group } = command;
        let CallerRoom { cost, window_room, group: last_group, .. } = *self.room_of(caller);
        if group != NO_GROUP && last_group == group {
            return Decision::Admit;
        }
        if let Some(decision) = self.control.groups.decision(caller, group) {
            // The queue fails the rest of a rejected group.
            return if decision.is_ok() { Decision::Admit } else { Decision::CallerWaits };
        }
        if caller == Caller::Renewals && self.turn(caller) == Turn::Renewals {
            return Decision::Admit;
        }

        let may_be_late = self.may_be_late(time_left, cost);
        let ramps = timeout.is_none_or(|timeout| timeout >= self.control.time_for_ramp());

        if self.is_used_up() || may_be_late || (ramps && self.window_room <= 0.0) {
            Decision::AllWait
        } else if ramps && window_room <= 0.0 {
            Decision::CallerWaits
        } else {
            Decision::Admit
        }
    }

    fn room_of(&mut self, caller: Caller) -> &mut CallerRoom {
        let control = self.control;
        self.callers.entry(caller).or_insert_with(|| CallerRoom {
            cost: control.backlog.cost(caller),
            usage: control.backlog.usage(control.now, caller),
            window_room: control.window_room(control.backlog.traffic(caller)),
            group: NO_GROUP,
        })
    }
}
