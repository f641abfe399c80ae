//! Measures commit latency on the leader by sampling one entry at a time.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::NodeId;
use crate::core::Positions;

/// Tracks the entry whose commit latency is being measured.
#[derive(Default)]
pub(super) struct CommitTimer {
    /// The last log index at the previous check.
    newest: u64,
    /// Term and index of the entry, and when it was appended.
    measured: Option<(u64, u64, Instant)>,
}

impl CommitTimer {
    /// Checks the log positions after a driver turn. Returns the latency if the sampled entry is now committed.
    pub(super) fn look(&mut self, at: &Positions, node: NodeId, now: Instant) -> Option<Duration> {
        let appended = at.last > self.newest;
        self.newest = at.last;
        // In another term, the entry may have been replaced.
        let measured = self.measured.filter(|(term, _, _)| at.leader == node && at.term == *term);
        let took = measured.filter(|(_, index, _)| at.commit >= *index).map(|(_, _, since)| now - since);
        self.measured = measured.filter(|_| took.is_none());
        if self.measured.is_none() && at.leader == node && appended && at.commit < at.last {
            self.measured = Some((at.term, at.last, now));
        }
        took
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_measured_from_the_turn_that_appended_the_entry() {
        let start = Instant::now();
        let mut timer = CommitTimer::default();
        let mut look = |millis: u64, leader: NodeId, term: u64, commit: u64, last: u64| {
            let at = Positions { term, leader, snapshot: 0, applied: 0, core_applied: 0, commit, persisted: 0, last };
            timer.look(&at, 1, start + Duration::from_millis(millis)).map(|took| took.as_millis())
        };
        assert_eq!(look(0, 1, 2, 4, 5), None);
        assert_eq!(look(3, 1, 2, 4, 9), None, "a later entry does not move the beginning");
        assert_eq!(look(7, 1, 2, 5, 9), Some(7));
        assert_eq!(look(8, 1, 2, 6, 9), None, "nobody knows when entry 9 was appended");
        assert_eq!(look(9, 1, 2, 9, 9), None);
        assert_eq!(look(10, 1, 2, 9, 10), None);
        assert_eq!(look(11, 2, 3, 9, 9), None, "another node leads, and has replaced it");
        assert_eq!(look(12, 1, 4, 12, 12), None);
    }
}
