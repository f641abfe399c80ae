//! The order of one caller's waiting queries, and how long each may wait (S46, queries under overload).

use std::collections::VecDeque;

use crate::clock::Micros;

/// A query keeps this part of its time for running. With what a client keeps for the reply, that is at most a quarter.
const RUN_SHARE: u64 = 6;
const MAX_RUN_MARGIN: Micros = 1_000_000;

/// How long a query may wait for its turn. Both times are `Micros::MAX` without a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitLimit {
    /// From then on, its caller's newer queries go first. Otherwise every query of an overload would start at its last
    /// moment, and the slower ones would all finish too late.
    yields_at: Micros,
    start_by: Micros,
}

impl WaitLimit {
    pub const NONE: Self = WaitLimit { yields_at: Micros::MAX, start_by: Micros::MAX };

    /// Returns the limit of a query that must start within `wait`.
    pub fn within(now: Micros, wait: Option<Micros>) -> Self {
        let Some(wait) = wait else { return Self::NONE };
        WaitLimit { yields_at: now.saturating_add(wait / 2), start_by: now.saturating_add(wait) }
    }

    /// Returns the limit of a query whose caller gives up after `time_left`.
    pub fn before_deadline(now: Micros, time_left: Option<Micros>) -> Self {
        Self::within(now, time_left.map(|left| left.saturating_sub((left / RUN_SHARE).min(MAX_RUN_MARGIN))))
    }

    pub fn wait_left(&self, now: Micros) -> Option<Micros> {
        (self.start_by < Micros::MAX).then(|| self.start_by.saturating_sub(now))
    }

    /// Whether this query may wait for over twice as long as `other` could at first.
    fn outlasts(&self, other: WaitLimit, now: Micros) -> bool {
        let half_wait = other.start_by.saturating_sub(other.yields_at);
        self.start_by.saturating_sub(now) > half_wait.saturating_mul(4)
    }

    pub fn is_over(&self, now: Micros) -> bool {
        self.start_by <= now
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WaitingQuery {
    pub id: u64,
    limit: WaitLimit,
    since: Micros,
    /// The longest part of its wait in which no query has ended.
    longest_pause: Micros,
}

impl WaitingQuery {
    pub fn new(id: u64, now: Micros, limit: WaitLimit) -> Self {
        WaitingQuery { id, limit, since: now, longest_pause: 0 }
    }

    /// Returns whether it has used up its time behind other queries. `served_at` is when the last of those ended.
    ///
    /// Call it regularly, so that it notices pauses. One that makes up half of the wait is no overload.
    pub fn check_late(&mut self, now: Micros, served_at: Micros) -> bool {
        let pause = now.saturating_sub(served_at.max(self.since));
        self.longest_pause = self.longest_pause.max(pause);

        let waited = now.saturating_sub(self.since);
        self.limit.is_over(now) && self.longest_pause < waited / 2
    }

    /// Returns how long it may still wait in the next line. A pause lifts the limit, since that line has not seen it.
    pub fn start_within(&self, now: Micros) -> Option<Micros> {
        let was_paused = self.longest_pause > self.limit.start_by.saturating_sub(self.since) / 2;
        self.limit.wait_left(now).filter(|_| !was_paused)
    }
}

/// One caller's waiting queries, oldest first. Queries that have yielded come last, unless the others have far more time.
#[derive(Default)]
pub struct QueryLine {
    recent: VecDeque<WaitingQuery>,
    yielded: VecDeque<WaitingQuery>,
}

impl QueryLine {
    pub fn len(&self) -> usize {
        self.recent.len().saturating_add(self.yielded.len())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn push(&mut self, query: WaitingQuery) {
        self.recent.push_back(query);
    }

    pub fn push_front(&mut self, query: WaitingQuery) {
        self.recent.push_front(query);
    }

    /// Returns the queue whose first query goes next.
    fn next_queue(&mut self, now: Micros) -> &mut VecDeque<WaitingQuery> {
        while self.recent.front().is_some_and(|query| query.limit.yields_at <= now) {
            self.yielded.extend(self.recent.pop_front());
        }
        match (self.recent.front(), self.yielded.front()) {
            (Some(recent), Some(yielded)) if recent.limit.outlasts(yielded.limit, now) => &mut self.yielded,
            (Some(_), _) => &mut self.recent,
            (None, _) => &mut self.yielded,
        }
    }

    /// Returns the query that [`Self::pop`] would remove.
    pub fn peek(&mut self, now: Micros) -> Option<WaitingQuery> {
        self.next_queue(now).front().copied()
    }

    pub fn pop(&mut self, now: Micros) -> Option<WaitingQuery> {
        self.next_queue(now).pop_front()
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&mut WaitingQuery) -> bool) {
        self.yielded.retain_mut(&mut keep);
        self.recent.retain_mut(keep);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s46_a_query_yields_only_to_those_with_a_similar_deadline() {
        let mut line = QueryLine::default();
        for (id, since, wait) in [(1, 0, Some(10)), (2, 4, Some(10)), (3, 4, Some(100)), (4, 4, None)] {
            line.push(WaitingQuery::new(id, since, WaitLimit::within(since, wait)));
        }
        assert_eq!([(); 4].map(|()| line.pop(6).unwrap().id), [2, 1, 3, 4]);
    }
}
