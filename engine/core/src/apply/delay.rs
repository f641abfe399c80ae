//! On a follower, briefly delays committed entries that no caller is waiting for, so that they reach the
//! state machine in larger batches.
//!
//! A follower learns of commits in every round. Passing entries on one by one would wake the state machine's
//! thread each time, and its response would wake the driver again, just when the node should be writing the
//! next entries that the leader is waiting for.
//!
//! ```text
//!  committed ─► waits ─┬─► handed on: a request is pending here (a read, a proposal, a snapshot)
//!                      ├─► handed on: so many have come together, or no leader sends any more
//!                      └─► handed on: `MAX_DELAY_US` is over
//! ```
//!
//! Safety does not depend on this delay: it is indistinguishable from a slow state machine.

use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;

/// The maximum delay of the first waiting entry. It spans several sequential writes, which can then share one
/// SQLite transaction. Stale reads are older by this much, on top of the message latency.
const MAX_DELAY_US: Micros = 10_000;
/// The number of waiting entries that ends the delay. At this batch size, the cost of waking a thread is
/// negligible, even if it runs Python.
const ENTRIES: u64 = 512;
/// The approximate size of the log from the first waiting entry on that ends the delay. Waiting entries stay
/// in memory.
const BYTES: u64 = 256 << 10;

#[derive(Default)]
pub(crate) struct ApplyDelay {
    due: Option<Micros>,
}

impl ApplyDelay {
    pub fn next_due(&self) -> Option<Micros> {
        self.due
    }

    /// Ends the delay, because no entry waits.
    pub fn reset(&mut self) {
        self.due = None;
    }

    /// Whether to keep delaying the committed entries from `low` on. Call it only while no request is pending.
    pub fn continues(&mut self, local: &Local, consensus: &Consensus, low: u64) -> bool {
        let leader = consensus.leader_id();
        leader != raft::INVALID_ID
            && leader != local.id
            && local.core_applied.saturating_sub(low) < ENTRIES
            && consensus.log().index_before_bytes(BYTES) < low
            && local.now < *self.due.get_or_insert(local.now.saturating_add(MAX_DELAY_US))
    }
}

#[cfg(test)]
mod tests {
    use crate::IncomingMessage;
    use crate::types::entry::Entry;
    use raft::eraftpb::{Message, MessageType};

    use super::*;
    use crate::test_cores::{chosen, command, follow, message};
    use crate::types::machine::{MachineAnswer, MachineRequest};
    use crate::types::request::Request;
    use crate::{Core, Fetch};

    const NONE: [Vec<u64>; 0] = [];

    /// Returns node 1, which follows node 2 in term 3 and has applied 9. Node 2 has sent commands
    /// of this many bytes each, up to `last`.
    fn follower(last: u64, bytes: usize) -> Core {
        let mut core = chosen();
        heard(&mut core);
        follow(&mut core, 9);
        let entries =
            (10..=last).map(|index| Entry { term: 3, data: vec![0; bytes].into(), ..command(index) }).collect();
        let head = Message { index: 9, log_term: 2, ..message(MessageType::MsgAppend, 2, 3) };
        core.receive(2, IncomingMessage { head, entries });
        heard(&mut core);
        core.begin_turn(10_000, 1);
        assert_eq!((core.applied(), heard(&mut core)), (9, vec![]));
        core
    }

    fn commits(core: &mut Core, commit: u64) {
        core.receive(2, Message { commit, ..message(MessageType::MsgHeartbeat, 2, 3) });
    }

    /// Returns the indexes passed to the state machine, one list per batch. Writes are synced immediately.
    fn heard(core: &mut Core) -> Vec<Vec<u64>> {
        let mut heard = Vec::new();
        loop {
            let actions = core.poll();
            let before = heard.len();
            for request in actions.machine {
                if let MachineRequest::Apply(batch) = request {
                    heard.push(batch.entries.iter().map(|e| e.index).collect());
                    core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() });
                }
            }
            let fetched = !actions.fetches.is_empty();
            for Fetch { id, low, high, .. } in actions.fetches {
                core.fetched(id, (low..high).map(command).collect());
            }
            match actions.writes.last() {
                Some(write) => core.written(write.number),
                None if !fetched && heard.len() == before => return heard,
                None => {}
            }
        }
    }

    #[test]
    fn what_nobody_waits_for_comes_together() {
        let mut core = follower(20, 1);
        commits(&mut core, 10);
        assert_eq!(heard(&mut core), NONE);
        assert_eq!(core.next_deadline(), Some(10_000 + MAX_DELAY_US));
        core.begin_turn(10_000 + MAX_DELAY_US - 1, 1);
        commits(&mut core, 12);
        assert_eq!(heard(&mut core), NONE, "the first one's time is not over");
        core.begin_turn(10_000 + MAX_DELAY_US, 1);
        assert_eq!(heard(&mut core), [[10, 11, 12]]);
        assert_eq!(core.next_deadline(), None, "and nobody is woken for nothing");
        // The next entry starts a new delay.
        commits(&mut core, 13);
        assert_eq!(heard(&mut core), NONE);
        assert_eq!(core.next_deadline(), Some(10_000 + 2 * MAX_DELAY_US));
    }

    #[test]
    fn many_or_large_ones_do_not_wait() {
        for (last, bytes) in [(10 + ENTRIES, 1), (13, BYTES as usize)] {
            let mut core = follower(last, bytes);
            commits(&mut core, last);
            assert_eq!(heard(&mut core).concat(), (10..=last).collect::<Vec<_>>(), "{bytes} bytes");
        }
    }

    #[test]
    fn whoever_waits_here_hears_of_them_at_once() {
        let mut core = follower(20, 1);
        commits(&mut core, 10);
        assert_eq!(heard(&mut core), NONE);
        core.submit(1, Request::Read, None);
        assert_eq!(heard(&mut core), [[10]]);
        commits(&mut core, 11);
        assert_eq!(heard(&mut core), [[11]], "as long as it waits");
    }

    #[test]
    fn without_a_leader_nothing_more_comes() {
        let mut core = follower(20, 1);
        commits(&mut core, 10);
        assert_eq!(heard(&mut core), NONE);
        let term = core.term();
        core.consensus.raft().become_follower(term, raft::INVALID_ID);
        assert_eq!(heard(&mut core), [[10]]);
    }
}
