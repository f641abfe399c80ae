//! Compares the leader's state machine with those of the other voters, from their reports.
//!
//! The leader goes by its own progress, with two exceptions. If it is slow, the majority sets the pace. And if the
//! majority needs longer to run the commands, the leader admits a little less than they can run.

use std::collections::BTreeMap;

use super::estimates::{RecentSum, Work};
use super::ramp::window_after;
use super::{CATCH_UP_SHARE, SLICE_US};
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::member_report::MemberReport;

/// The leader is slow once its commands have taken this many times as long as the majority's for [`SLOW_AFTER_US`].
const SLOW_FACTOR: f64 = 3.0;
const SLOW_AFTER_US: Micros = 2_000_000;
/// The interruptions by a voter's application count as run time up to this factor. So they slow the cluster down under
/// overload, but never to less than half of what that voter could run.
const MAX_STRETCH: f64 = 2.0 * (1.0 - CATCH_UP_SHARE);

/// How far a state machine has got, and how long its recent commands took on average.
#[derive(Clone, Copy, Default)]
pub(super) struct Pace {
    pub index: u64,
    /// Including the time for which the application interrupted their batches.
    pub duration: Work,
    pub run_time: Work,
}

impl Pace {
    fn of(report: &MemberReport) -> Pace {
        let duration = report.command_ns as Work / 1e3;
        let run_time = report.run_ns as Work / 1e3;
        Pace { index: report.applied_index, duration, run_time: duration.min(MAX_STRETCH * run_time) }
    }

    /// Returns the pace that at least half of these keep.
    fn median(mut paces: Vec<Pace>) -> Option<Pace> {
        let middle = paces.len() / 2;
        paces.sort_by_key(|pace| pace.index);
        let index = paces.get(middle)?.index;
        paces.sort_by(|a, b| b.duration.total_cmp(&a.duration));
        let duration = paces.get(middle)?.duration;
        paces.sort_by(|a, b| b.run_time.total_cmp(&a.run_time));
        Some(Pace { index, duration, run_time: paces.get(middle)?.run_time })
    }
}

/// Where the majority would be if it had done nothing but run commands. Time that it has lost to anything else is made
/// up from a share of its capacity, and delays no caller.
#[derive(Default)]
struct Schedule {
    index: f64,
    at: Micros,
}

impl Schedule {
    fn index_at(&self, now: Micros, run_time: Work) -> f64 {
        self.index + now.saturating_sub(self.at) as Work * (1.0 - CATCH_UP_SHARE) / run_time
    }
}

#[derive(Default)]
pub(super) struct Majority {
    pace: Pace,
    /// For each voter, its start number and the last index of the log when this leader first heard of that start.
    replay_ends: BTreeMap<NodeId, (u64, u64)>,
    applied_count: RecentSum,
    schedule: Schedule,
    is_behind_schedule: bool,
    faster_since: Option<Micros>,
}

impl Majority {
    /// `period` is the time within which a voter that keeps up applies an entry and reports it.
    pub fn observe(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, period: Micros, own: Pace) {
        let now = local.now;
        self.replay_ends.retain(|id, _| local.cluster.is_voter(*id));
        let paces = local.cluster.voters.iter().filter_map(|id| self.pace_of(local, consensus, peers, *id, own));
        let pace = Pace::median(paces.collect()).unwrap_or(own);

        let applied_count = pace.index.saturating_sub(self.pace.index);
        if self.pace.index > 0 {
            self.applied_count.add(now, period, applied_count as f64);
        }
        self.pace = pace;

        // Only the end of a batch shows what its commands have cost, so the schedule is provisional until then.
        let last_index = consensus.last_index();
        if applied_count > 0 || pace.index >= last_index {
            let index = self.schedule.index_at(now, pace.run_time).max(pace.index as f64);
            self.schedule = Schedule { index: index.min(last_index as f64), at: now };
        }
        let lag = own.index as f64 - self.schedule.index_at(now, pace.run_time);
        self.is_behind_schedule = lag * pace.run_time >= SLICE_US as Work;

        let is_faster = own.duration > SLOW_FACTOR * pace.duration;
        self.faster_since = is_faster.then(|| self.faster_since.unwrap_or(now));
    }

    /// Returns `None` for a voter that does not work. One that is paused, replays its log or has yet to report
    /// counts as no slower than the leader.
    fn pace_of(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        id: NodeId,
        own: Pace,
    ) -> Option<Pace> {
        if id == local.id {
            return Some(own);
        }
        if !peers.is_available(local, consensus, id) {
            return None;
        }
        let Some(report) = peers.report(id) else { return Some(own) };

        let (start, replay_end) = self.replay_ends.entry(id).or_default();
        if *start != report.start {
            (*start, *replay_end) = (report.start, consensus.last_index());
        }
        let is_timed = report.command_ns > 0 && report.applied_index > *replay_end;
        let pace = if is_timed { Pace::of(report) } else { Pace { index: own.index.max(report.applied_index), ..own } };
        report.can_serve.then_some(pace)
    }

    pub fn index(&self) -> u64 {
        self.pace.index
    }

    /// Whether the majority has needed longer than the leader to run the recent commands.
    pub fn is_behind_schedule(&self) -> bool {
        self.is_behind_schedule
    }

    pub fn is_much_faster(&self, now: Micros) -> bool {
        self.faster_since.is_some_and(|since| now.saturating_sub(since) >= SLOW_AFTER_US)
    }

    /// The number of commands that may follow `last_index` before the majority is `max_work` behind its schedule.
    pub fn room_to_keep_up(&self, now: Micros, last_index: u64, max_work: Work) -> f64 {
        if !self.is_behind_schedule {
            return f64::INFINITY;
        }
        let lag = last_index as f64 - self.schedule.index_at(now, self.pace.run_time);
        max_work / self.pace.run_time - lag.max(0.0)
    }

    /// The number of commands that may follow `last_index` if the majority's backlog replaces the leader's.
    pub fn room_as_pacer(&self, now: Micros, period: Micros, last_index: u64, max_work: Work) -> f64 {
        let max_count = window_after(self.applied_count.get(now, period)).min(max_work / self.pace.duration);
        max_count - last_index.saturating_sub(self.pace.index) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s39_the_interruptions_of_a_voter_lower_its_pace_to_half_of_its_capacity_at_most() {
        for (command_ns, run_ns, per_second) in [(5, 5, 175), (7, 5, 125), (300, 5, 100)] {
            let report =
                MemberReport { command_ns: command_ns * 1_000_000, run_ns: run_ns * 1_000_000, ..Default::default() };
            let count = Schedule::default().index_at(1_000_000, Pace::of(&report).run_time);
            assert_eq!(count as u64, per_second);
        }
    }
}
