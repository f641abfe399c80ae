//! Fetches: disk reads of entries that raft needs for lagging followers (S14, two applied cursors).
//!
//! Raft requests entries on every append or heartbeat response from a peer, and again after it receives some.
//! Requests for entries that are already being read share that read, and all waiting peers resume when it
//! completes.
//!
//! Raft also requests a peer's entire in-flight window in one go. Anything over the per-turn quota
//! ([`SendQuota`](crate::log_cache::send_quota::SendQuota)) is deferred to later turns.

use raft::GetEntriesContext;

use crate::actions::{Actions, Fetch};
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::log_cache::WantedEntries;
use crate::types::entry::Entry;

/// The maximum number of concurrent reads.
const MOST: usize = 64;
/// The maximum number of requests resumed after one read. Raft repeats the others when their peers next
/// respond.
const WAITING: usize = 8;

struct PendingFetch {
    id: u64,
    low: u64,
    /// The requests waiting for this read. Only raft knows which peer each is for, so there may be
    /// duplicates.
    waiting: Vec<GetEntriesContext>,
}

#[derive(Default)]
pub(crate) struct Fetches {
    under_way: Vec<PendingFetch>,
}

/// Starts a new turn and resumes deferred requests, oldest first.
pub(crate) fn resume_sending(local: &Local, consensus: &mut Consensus) {
    let (now, committed) = (local.now, consensus.commit_index());
    consensus.log_mut().begin_turn(now, committed);
    if local.failed.is_some() {
        return;
    }
    while let Some(context) = consensus.log_mut().quota_mut().next() {
        consensus.entries_fetched(context);
    }
}

impl Fetches {
    pub(crate) fn fetch_wanted(&mut self, consensus: &mut Consensus, pipeline: &mut ApplyPipeline, out: &mut Actions) {
        for WantedEntries { low, high, max_bytes, context } in consensus.log_mut().take_wanted() {
            if let Some(fetching) = self.under_way.iter_mut().find(|f| f.low == low) {
                if fetching.waiting.len() < WAITING {
                    fetching.waiting.push(context);
                }
                continue;
            }
            if self.under_way.len() >= MOST {
                // Raft asks again on the peer's next response.
                continue;
            }
            let id = pipeline.next_fetch();
            out.fetches.push(Fetch { id, low, high, max_bytes });
            self.under_way.push(PendingFetch { id, low, waiting: vec![context] });
        }
    }

    /// Passes the entries of a finished read to raft, or to the state machine's pipeline if the read was its own.
    pub(crate) fn finish(
        &mut self,
        consensus: &mut Consensus,
        pipeline: &mut ApplyPipeline,
        id: u64,
        entries: Vec<Entry>,
    ) {
        let Some(at) = self.under_way.iter().position(|fetch| fetch.id == id) else {
            return pipeline.machine_fetched(id, entries);
        };
        if entries.iter().all(|entry| consensus.log().known_term(entry.index) == Some(entry.term)) {
            consensus.log_mut().put_fetched(entries);
        }
        self.under_way.swap_remove(at).waiting.into_iter().for_each(|context| consensus.entries_fetched(context));
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Message, MessageType};

    use super::*;
    use crate::Core;
    use crate::test_cores::{chosen, command, message};
    use crate::types::cluster::NodeId;
    use crate::{Actions, PeerMessage};

    /// Returns the reads that the core asks for, and its appends as (peer, index before the entries, number of
    /// entries). Every write is synced immediately.
    fn settle(core: &mut Core) -> (Vec<Fetch>, Vec<(NodeId, u64, usize)>) {
        let (mut fetches, mut appends) = (Vec::new(), Vec::new());
        loop {
            let Actions { messages, fetches: more, writes, .. } = core.poll();
            fetches.extend(more);
            appends.extend(messages.into_iter().filter_map(|m| match m.body {
                PeerMessage::Append(append) => Some((m.to, append.head.index, append.slice.len())),
                _ => None,
            }));
            match writes.last() {
                Some(write) => core.written(write.number),
                None => return (fetches, appends),
            }
        }
    }

    /// Returns node 1 as the leader of term 3. Its entries up to index 9 are only on the disk;
    /// entry 10 is in memory.
    fn leader() -> Core {
        let mut core = chosen();
        settle(&mut core);
        core.receive(2, message(MessageType::MsgRequestVoteResponse, 2, 3));
        settle(&mut core);
        assert!(core.is_leader());
        core
    }

    /// Lets this peer say that it has entries only up to `last`.
    fn lags(core: &mut Core, peer: NodeId, last: u64) {
        let answer = message(MessageType::MsgAppendResponse, peer, 3);
        core.receive(peer, Message { reject: true, index: 9, reject_hint: last, log_term: 2, ..answer });
    }

    #[test]
    fn what_is_being_read_is_not_read_again_and_all_who_wait_for_it_go_on() {
        let mut core = leader();
        for peer in [2, 3] {
            lags(&mut core, peer, 4);
        }
        let (fetches, appends) = settle(&mut core);
        assert_eq!(fetches.iter().map(|f| (f.low, f.high)).collect::<Vec<_>>(), [(5, 10)], "one read for both");
        assert_eq!(appends, []);
        // Raft asks again with each answer.
        for peer in [2, 3, 2, 3] {
            core.receive(peer, message(MessageType::MsgHeartbeatResponse, peer, 3));
        }
        assert_eq!(settle(&mut core), (vec![], vec![]));
        core.fetched(fetches[0].id, (5..=9).map(command).collect());
        let (fetches, mut appends) = settle(&mut core);
        appends.sort_unstable();
        appends.dedup();
        assert_eq!((fetches, appends), (vec![], vec![(2, 4, 5), (3, 4, 5)]));
    }

    #[test]
    fn a_read_that_finds_nothing_is_asked_for_again() {
        let mut core = leader();
        lags(&mut core, 3, 4);
        let (fetches, _) = settle(&mut core);
        core.fetched(fetches[0].id, vec![]);
        let (again, appends) = settle(&mut core);
        assert_eq!((again.len(), appends), (1, vec![]));
        assert!(again[0].id != fetches[0].id && again[0].low == 5);
    }

    #[test]
    fn what_was_overwritten_while_it_was_read_is_sent_to_nobody() {
        let mut core = leader();
        lags(&mut core, 3, 4);
        let (fetches, _) = settle(&mut core);
        core.fetched(fetches[0].id, (5..=9).map(|index| Entry { term: 1, ..command(index) }).collect());
        let (again, appends) = settle(&mut core);
        assert_eq!((again.iter().map(|f| f.low).collect::<Vec<_>>(), appends), (vec![5], vec![]));
        core.fetched(again[0].id, (5..=9).map(command).collect());
        assert_eq!(settle(&mut core).1, [(3, 4, 5)]);
    }

    /// Runs turns until no sends are deferred. Returns the appends of each turn, like `settle`.
    fn turns(core: &mut Core) -> Vec<Vec<(NodeId, u64, usize)>> {
        let mut turns = Vec::new();
        while turns.is_empty() || core.owes_entries() {
            assert!(turns.len() < 100);
            core.begin_turn(1, 1);
            turns.push(settle(core).1);
        }
        turns
    }

    #[test]
    fn what_a_peer_lacks_is_given_turn_by_turn_and_peers_take_turns() {
        let mut core = leader();
        for peer in [2, 3] {
            // The peers lack only entries that are in memory, and that no other node has yet.
            lags(&mut core, peer, 9);
        }
        settle(&mut core);
        // Each command is 100 KiB, so a turn sends two and defers the rest.
        let proposals = (1..=8).map(|token| (token, vec![0; 100 << 10].into())).collect();
        core.propose(proposals, None);
        let _lost = settle(&mut core);
        for peer in [2, 3] {
            core.unreachable(peer);
            core.receive(peer, Message { index: 10, ..message(MessageType::MsgAppendResponse, peer, 3) });
        }
        let turns = turns(&mut core);
        let sent = |peer| turns.iter().flatten().filter(move |(to, ..)| *to == peer);
        for peer in [2, 3] {
            assert_eq!(sent(peer).map(|(_, _, entries)| entries).sum::<usize>(), 8, "{turns:?}");
            // Each append continues where the previous one ended.
            let mut next = 10;
            for (_, from, entries) in sent(peer) {
                assert_eq!(*from, next, "{turns:?}");
                next += *entries as u64;
            }
        }
        // A turn that has not used up its quota gives one more message.
        assert!(turns.iter().all(|turn| turn.iter().map(|(_, _, entries)| entries).sum::<usize>() <= 4), "{turns:?}");
        assert!(turns.len() >= 4, "{turns:?}");
        // The peer that has waited longest goes first: neither waits until the other has
        // everything.
        let first = turns.iter().flatten().take(3).map(|(to, ..)| *to).collect::<std::collections::BTreeSet<_>>();
        assert_eq!(first.len(), 2, "{turns:?}");
    }

    /// Returns a leader whose peer 3 lacks ten commands of 256 KiB that peer 2 has, and the number
    /// of entries that peer 3 was sent since it is back.
    fn leads_while_one_is_far_behind() -> (Core, usize) {
        let mut core = leader();
        lags(&mut core, 2, 9);
        settle(&mut core);
        core.begin_turn(1000, 1);
        let proposals = (1..=10).map(|token| (token, vec![0; 256 << 10].into())).collect();
        core.propose(proposals, None);
        turns_until_quiet(&mut core, 1000);
        // The commands are committed now, and the next turn takes note of it.
        core.receive(2, Message { index: 20, ..message(MessageType::MsgAppendResponse, 2, 3) });
        settle(&mut core);
        core.unreachable(3);
        core.begin_turn(2000, 1);
        core.receive(3, Message { index: 10, ..message(MessageType::MsgAppendResponse, 3, 3) });
        let sent = turns_until_quiet(&mut core, 2000);
        (core, sent)
    }

    /// Runs turns without advancing the clock until no sends are deferred. Returns the number of entries sent
    /// to peer 3.
    fn turns_until_quiet(core: &mut Core, now: u64) -> usize {
        let mut sent = 0;
        for _ in 0..100 {
            core.begin_turn(now, 1);
            sent += settle(core).1.iter().filter(|(to, ..)| *to == 3).map(|(_, _, entries)| entries).sum::<usize>();
            if !core.owes_entries() {
                return sent;
            }
        }
        panic!("it never rests");
    }

    #[test]
    fn one_far_behind_is_given_a_measure_and_a_rest_as_long_as_others_get_on() {
        let (mut core, first) = leads_while_one_is_far_behind();
        assert!((1..=2).contains(&first), "{first}");
        // Peer 3 gets nothing more for now, but stays queued.
        assert_eq!(turns_until_quiet(&mut core, 2001), 0);
        core.commit_coalescer.take_due_commits(&core.local, &core.consensus);
        turns_until_quiet(&mut core, 5999);
        core.commit_coalescer.take_due_commits(&core.local, &core.consensus);
        assert_eq!(core.next_deadline(), Some(6000));
        assert!((1..=2).contains(&turns_until_quiet(&mut core, 6000)), "the rest is over");
        // After ten milliseconds without a commit, peer 3 gets everything at once.
        assert!(turns_until_quiet(&mut core, 20_000) >= 4);
        core.commit_coalescer.take_due_commits(&core.local, &core.consensus);
        assert_eq!(core.next_deadline(), None);
    }

    #[test]
    fn one_far_behind_gets_twice_what_others_propose() {
        let (mut core, _) = leads_while_one_is_far_behind();
        core.propose(vec![(11, vec![0; 100 << 10].into())], None);
        assert_eq!(turns_until_quiet(&mut core, 2001), 0, "not half of a measure");
        core.propose(vec![(12, vec![0; 200 << 10].into())], None);
        settle(&mut core);
        assert!(turns_until_quiet(&mut core, 2002) > 0, "half of a measure came");
    }
}
