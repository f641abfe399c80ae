//! Compares the leader's state machine with those of the other voters, from their reports.
//!
//! Reports are up to a tick old. So the leader goes by its own progress, unless the majority's clearly differs.

use super::estimates::{RecentSum, Work};
use super::SLICE_US;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;

/// The leader is slow once its commands have cost this many times the majority's for [`STEADY_US`].
const SLOW_FACTOR: f64 = 3.0;
/// How long that takes, and for how long a majority that has fallen behind sets the pace.
const STEADY_US: Micros = 2_000_000;
/// Costs within this factor count as equal.
const SIMILAR_FACTOR: f64 = 1.5;

/// How far a state machine has got, and the mean cost of its commands.
#[derive(Clone, Copy, Default)]
pub(super) struct Pace {
    pub index: u64,
    pub cost: Work,
}

impl Pace {
    /// Returns the pace that at least half of the working voters keep. One that is paused or on an older release counts
    /// as no slower than the leader, so a single slow follower never sets the pace.
    pub fn of_majority(local: &Local, consensus: &Consensus, peers: &PeerTable, own: Pace) -> Pace {
        let pace_of = |id| match peers.report(id) {
            _ if id == local.id => Some(own),
            _ if !peers.is_available(local, consensus, id) => None,
            None => Some(own),
            Some(report) if !report.can_serve => None,
            Some(report) if report.command_ns == 0 => Some(Pace { index: own.index.max(report.applied_index), ..own }),
            Some(report) => Some(Pace { index: report.applied_index, cost: report.command_ns as Work / 1000.0 }),
        };
        let mut paces: Vec<Pace> = local.cluster.voters.iter().copied().filter_map(pace_of).collect();
        let middle = paces.len() / 2;

        paces.sort_by_key(|pace| pace.index);
        let index = paces.get(middle).unwrap_or(&own).index;
        paces.sort_by(|a, b| b.cost.total_cmp(&a.cost));
        Pace { index, cost: paces.get(middle).unwrap_or(&own).cost }
    }
}

#[derive(Default)]
pub(super) struct Majority {
    pub pace: Pace,
    pub applied_count: RecentSum,
    /// An index that the leader has applied, and when the majority must have reported it.
    due: (u64, Micros),
    behind_until: Micros,
    faster_since: Option<Micros>,
}

impl Majority {
    /// `period` is the time within which a voter that keeps up applies an entry and reports it.
    pub fn update(&mut self, now: Micros, period: Micros, pace: Pace, own: Pace) {
        if self.pace.index > 0 {
            self.applied_count.add(now, period, pace.index.saturating_sub(self.pace.index) as f64);
        }
        self.pace = pace;

        // Slower voters report in time while they set the pace, so that does not show that they would keep up.
        let lag = own.index.saturating_sub(pace.index) as Work * pace.cost;
        if self.is_behind(now) && pace.cost > own.cost && lag >= SLICE_US as Work {
            self.behind_until = now.saturating_add(STEADY_US);
        }

        // Voters that have caught up and are no slower only seemed behind, because they report whole batches.
        if pace.index >= own.index && pace.cost <= SIMILAR_FACTOR * own.cost {
            self.behind_until = 0;
        }

        let (due_index, due_at) = self.due;
        if pace.index >= due_index {
            self.due = (own.index, now.saturating_add(period));
        } else if now >= due_at {
            self.behind_until = now.saturating_add(STEADY_US);
        }

        let is_faster = own.cost > SLOW_FACTOR * pace.cost;
        self.faster_since = is_faster.then(|| self.faster_since.unwrap_or(now));
    }

    pub fn is_behind(&self, now: Micros) -> bool {
        now < self.behind_until
    }

    pub fn is_much_faster(&self, now: Micros) -> bool {
        self.faster_since.is_some_and(|since| now.saturating_sub(since) >= STEADY_US)
    }
}
