//! Chooses the next query for a state machine that runs one at a time (S46, queries under overload).
//!
//! Callers take turns by time, so cheap queries pass expensive ones. The reruns of all watches together count as one
//! caller with shorter turns.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::machine::MachineQuery;
use super::query_line::{QueryLine, WaitLimit, WaitingQuery};
use crate::clock::Micros;

/// The length of a turn. A caller whose query takes longer misses further turns, but no more than `MAX_DEBT` is worth.
const TURN: Micros = 1000;
const MAX_DEBT: Micros = 1_000_000;
/// The time of a rerun counts this many times.
const RERUN_WEIGHT: u64 = 4;
const LATE_CHECK_INTERVAL: Micros = 10_000;
const MAX_COMMAND_DELAY: Micros = 250_000;

/// Returns when commands go first again, if queries start now and have been waiting for them `since`.
pub fn commands_resume_at(now: Micros, since: Micros) -> Micros {
    now.saturating_add(now.saturating_sub(since).min(MAX_COMMAND_DELAY))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Caller(u64),
    Watches,
}

#[derive(Default)]
struct Lane {
    line: QueryLine,
    /// The time that its queries have taken, less that of its past turns.
    debt: Micros,
}

#[derive(Debug, PartialEq, Eq)]
pub enum QueryStep {
    /// Run this query, and then call [`QueryTurns::finished`].
    Run(u64, Bytes),
    /// Skip this query, because it is late or was cancelled.
    Skip(u64),
}

#[derive(Default)]
pub struct QueryTurns {
    /// The queries that have neither started nor been cancelled.
    data: BTreeMap<u64, Bytes>,
    lanes: BTreeMap<Owner, Lane>,
    /// The keys of `lanes`. The first has the turn.
    turns: VecDeque<Owner>,
    skipped: Vec<u64>,
    next_late_check: Micros,
    started_at: Micros,
    served_at: Micros,
}

impl QueryTurns {
    pub fn push(&mut self, query: MachineQuery, now: Micros) {
        let owner = if query.is_watched { Owner::Watches } else { Owner::Caller(query.caller) };
        let lane = self.lanes.entry(owner).or_insert_with(|| {
            self.turns.push_back(owner);
            Lane::default()
        });
        lane.line.push(WaitingQuery::new(query.id, now, WaitLimit::within(now, query.start_within)));
        self.data.insert(query.id, query.data);
    }

    pub fn cancel(&mut self, id: u64) {
        self.data.remove(&id);
    }

    /// Returns what to do next. Every query appears in exactly one step.
    pub fn next_step(&mut self, now: Micros) -> Option<QueryStep> {
        if now >= self.next_late_check {
            self.next_late_check = now.saturating_add(LATE_CHECK_INTERVAL);
            self.skip_late(now);
        }
        if let Some(id) = self.skipped.pop() {
            return Some(QueryStep::Skip(id));
        }

        loop {
            let owner = *self.turns.front()?;
            let lane = self.lanes.get_mut(&owner)?;
            if lane.debt >= TURN {
                lane.debt = lane.debt.saturating_sub(TURN);
                self.turns.rotate_left(1);
            } else if let Some(WaitingQuery { id, .. }) = lane.line.pop(now) {
                self.started_at = now;
                return Some(self.data.remove(&id).map_or(QueryStep::Skip(id), |data| QueryStep::Run(id, data)));
            } else {
                self.lanes.remove(&owner);
                self.turns.pop_front();
            }
        }
    }

    /// Charges the query that has just run to its caller.
    pub fn finished(&mut self, now: Micros) {
        self.served_at = now;
        let Some(owner) = self.turns.front() else { return };
        let Some(lane) = self.lanes.get_mut(owner) else { return };
        let weight = if *owner == Owner::Watches { RERUN_WEIGHT } else { 1 };
        let cost = now.saturating_sub(self.started_at).max(1).saturating_mul(weight);
        lane.debt = lane.debt.saturating_add(cost).min(MAX_DEBT);
    }

    fn skip_late(&mut self, now: Micros) {
        for lane in self.lanes.values_mut() {
            lane.line.retain(|query| {
                let is_late = query.check_late(now, self.served_at);
                if is_late {
                    self.data.remove(&query.id);
                    self.skipped.push(query.id);
                }
                !is_late
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WATCHES: u64 = 0;

    fn query_of(caller: u64, id: u64) -> MachineQuery {
        let data = Bytes::from(vec![u8::try_from(caller).unwrap()]);
        MachineQuery { id, data, is_watched: caller == WATCHES, caller, start_within: None }
    }

    /// Runs `count` queries of callers that always have another one, and returns whose they were. `cost` gets the
    /// caller, and the number of queries so far.
    fn run(callers: u64, count: u64, cost: impl Fn(u64, u64) -> Micros) -> Vec<u64> {
        let mut turns = QueryTurns::default();
        let mut now = 0;
        (0..callers).for_each(|caller| turns.push(query_of(caller, caller), now));

        let mut order = Vec::new();
        for number in 0..count {
            let Some(QueryStep::Run(_, data)) = turns.next_step(now) else { panic!("no query runs") };
            let caller = u64::from(data[0]);
            now += cost(caller, number);
            turns.finished(now);
            turns.push(query_of(caller, callers + number), now);
            order.push(caller);
        }
        order
    }

    #[test]
    fn s46_callers_get_equal_time_and_watches_a_quarter_of_that() {
        let cost = |caller: u64| if caller == 2 { 10 * TURN } else { TURN };
        let order = run(3, 1080, |caller, _| cost(caller));

        let time_of = |caller| order.iter().filter(|one| **one == caller).count() as u64 * cost(caller) / TURN;
        assert_eq!([WATCHES, 1, 2].map(time_of), [200, 800, 800]);
    }

    #[test]
    fn s46_one_very_slow_query_costs_its_caller_a_limited_number_of_turns() {
        let order = run(2, 1500, |_, number| if number == 1 { 60 * MAX_DEBT } else { TURN });
        assert_eq!(order[1], 1);
        assert!(order[2..].contains(&1));
    }
}
