//! The commands that this leader has logged and not applied, and what it has learnt about their callers.

use std::collections::{BTreeMap, VecDeque};

use super::estimates::{MeanCost, RecentSum, UsualDuration, Work};
use super::ramp::{Ramp, is_as_expected};
use crate::clock::Micros;
use crate::types::cluster::NodeId;

/// The cost of a command until one has been measured.
const FIRST_COST: Work = 1000.0;
/// A caller's turn depends on its work in the last one to two of these periods.
const USAGE_PERIOD_US: Micros = 2_000_000;
/// The depth is only tracked for the logged commands of one caller.
const ANY_DEPTH: u64 = u64::MAX;
/// How often idle callers are forgotten.
const CLEANUP_INTERVAL_US: Micros = 30_000_000;

/// The commands of one caller keep their order, and callers take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Caller {
    /// The waiting renewals of all leases.
    Renewals,
    Session(u64),
    /// The commands without a session from one client of a node. Client 0 is the node's own application.
    Connection {
        node: NodeId,
        client: u32,
    },
}

/// What the leader knows about one caller's commands, or about all commands.
#[derive(Default)]
pub(super) struct Traffic {
    pub cost: MeanCost,
    usage: RecentSum,
    pub unapplied_count: u64,
    pub ramp: Ramp,
}

impl Traffic {
    pub fn usage(&self, now: Micros) -> Work {
        self.usage.get(now, USAGE_PERIOD_US)
    }

    /// How many more commands fit in the ramp's window.
    pub fn window_room(&self, now: Micros, period: Micros) -> f64 {
        self.ramp.window(now, period) - self.unapplied_count as f64
    }

    fn logged(&mut self, now: Micros, count: u64, work: Work) {
        self.unapplied_count = self.unapplied_count.saturating_add(count);
        self.usage.add(now, USAGE_PERIOD_US, work);
    }

    fn applied(&mut self, now: Micros, count: u64, work: Option<Work>) {
        self.unapplied_count = self.unapplied_count.saturating_sub(count);
        if let Some(work) = work {
            self.cost.add(now, work, count);
        }
    }
}

/// Consecutive entries of one caller, with the estimated cost of each.
#[derive(Clone, Copy)]
struct Run {
    caller: Caller,
    first_index: u64,
    count: u64,
    cost: Work,
    /// The caller's unapplied commands before the first entry, when that was logged.
    ahead: u64,
}

impl Run {
    fn work(&self) -> Work {
        self.cost * self.count as Work
    }
}

struct Append {
    last_index: u64,
    at: Micros,
    work: Work,
}

#[derive(Default)]
pub(super) struct Backlog {
    unapplied: VecDeque<Run>,
    uncommitted: VecDeque<Append>,
    callers: BTreeMap<Caller, Traffic>,
    cleanup_at: Micros,
    pub total: Traffic,
    pub unapplied_work: Work,
    pub uncommitted_work: Work,
    pub commit_latency: UsualDuration,
}

impl Backlog {
    pub fn traffic(&self, caller: Caller) -> Option<&Traffic> {
        self.callers.get(&caller)
    }

    /// The estimated cost of a caller's next command.
    pub fn cost(&self, caller: Caller) -> Work {
        let of_others = self.total.cost.get().filter(|_| caller != Caller::Renewals);
        self.traffic(caller).and_then(|traffic| traffic.cost.get()).or(of_others).unwrap_or(FIRST_COST)
    }

    /// The work that was recently admitted for a caller.
    pub fn usage(&self, now: Micros, caller: Caller) -> Work {
        self.traffic(caller).map_or(0.0, |traffic| traffic.usage(now))
    }

    pub fn has_uncommitted(&self) -> bool {
        !self.uncommitted.is_empty()
    }

    pub fn forget_usage(&mut self) {
        self.callers.values_mut().for_each(|traffic| traffic.usage = RecentSum::default());
    }

    /// Records the commands of one append, with their indexes.
    pub fn logged(&mut self, now: Micros, commands: impl Iterator<Item = (u64, Caller)>) {
        let mut commands = commands.peekable();
        let mut append = Append { last_index: 0, at: now, work: 0.0 };
        while let Some((first_index, caller)) = commands.next() {
            let ahead = self.traffic(caller).map_or(0, |traffic| traffic.unapplied_count);
            let mut run = Run { caller, first_index, count: 1, cost: self.cost(caller), ahead };
            while commands.next_if_eq(&(first_index.saturating_add(run.count), caller)).is_some() {
                run.count = run.count.saturating_add(1);
            }

            for traffic in [self.callers.entry(caller).or_default(), &mut self.total] {
                traffic.logged(now, run.count, run.work());
            }
            self.unapplied.push_back(run);
            append.last_index = first_index.saturating_add(run.count).saturating_sub(1);
            append.work += run.work();
        }

        if append.last_index > 0 {
            self.unapplied_work += append.work;
            self.uncommitted_work += append.work;
            self.uncommitted.push_back(append);
        }
    }

    /// Records a command that the state machine has answered without an entry.
    pub fn answered(&mut self, now: Micros, period: Micros, caller: Caller, work: Work) {
        for traffic in [self.callers.entry(caller).or_default(), &mut self.total] {
            traffic.logged(now, 1, work);
            traffic.applied(now, 1, Some(work));
            traffic.ramp.widen(now, period, 1, ANY_DEPTH);
        }
        self.forget_idle_callers(now);
    }

    pub fn committed(&mut self, now: Micros, index: u64) {
        let count = self.uncommitted.partition_point(|append| append.last_index <= index);
        let mut appended_at = None;
        for append in self.uncommitted.drain(..count) {
            self.uncommitted_work -= append.work;
            appended_at = Some(append.at);
        }
        if let Some(at) = appended_at {
            self.commit_latency.add(now.saturating_sub(at));
        }
    }

    /// Removes the commands up to `index`, and divides the `measured` work among their callers. `period` is that of
    /// the ramp. Returns the work that had been estimated.
    pub fn applied(&mut self, now: Micros, period: Micros, index: u64, measured: Option<Work>) -> Work {
        let runs = self.take_runs(index);
        if runs.is_empty() {
            return 0.0;
        }
        let estimated: Work = runs.iter().map(Run::work).sum();
        let is_expected = measured.is_none_or(|measured| is_as_expected(estimated, measured));

        for run in runs {
            let share = measured.map(|measured| measured * run.work() / estimated);
            let depth = run.ahead.saturating_add(run.count);
            for (traffic, depth) in [(self.callers.entry(run.caller).or_default(), depth), (&mut self.total, ANY_DEPTH)]
            {
                traffic.applied(now, run.count, share);
                if is_expected {
                    traffic.ramp.widen(now, period, run.count, depth);
                }
            }
        }
        self.unapplied_work = if self.unapplied.is_empty() { 0.0 } else { self.unapplied_work - estimated };
        self.forget_idle_callers(now);
        estimated
    }

    fn take_runs(&mut self, index: u64) -> Vec<Run> {
        let mut taken = Vec::new();
        while let Some(run) = self.unapplied.front_mut().filter(|run| run.first_index <= index) {
            let count = run.count.min(index.saturating_sub(run.first_index).saturating_add(1));
            taken.push(Run { count, ..*run });

            run.first_index = run.first_index.saturating_add(count);
            run.ahead = run.ahead.saturating_add(count);
            run.count = run.count.saturating_sub(count);
            if run.count == 0 {
                self.unapplied.pop_front();
            }
        }
        taken
    }

    fn forget_idle_callers(&mut self, now: Micros) {
        if now >= self.cleanup_at {
            self.cleanup_at = now.saturating_add(CLEANUP_INTERVAL_US);
            self.callers.retain(|_, it| it.unapplied_count > 0 || it.usage(now) > 0.0);
        }
    }
}
