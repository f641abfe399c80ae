//! Tests of which commit indexes are sent at once, which wait, and which are never sent alone.

use raft::eraftpb::{Message, MessageType};

use crate::test_cores::{chosen, message};
use crate::types::cluster::NodeId;
use crate::types::request::Request;
use crate::types::wire::{Forward, ForwardedProposal};
use crate::{Core, PeerMessage};

/// Node 1, which leads term 3, and to which nodes 2 and 3 answer.
struct Leader {
    core: Core,
    now: u64,
}

impl Leader {
    fn elected() -> Self {
        let core = chosen();
        let mut leader = Leader { core, now: 1 };
        leader.sent();
        leader.core.receive(2, message(MessageType::MsgRequestVoteResponse, 2, 3));
        leader.sent();
        assert!(leader.core.is_leader());
        for peer in [2, 3] {
            leader.acknowledge(peer, 10);
        }
        leader.later(10_000);
        leader.sent();
        leader
    }

    /// Returns the appends that went to peers, as (peer, number of entries, commit index). Every
    /// write is synced at once.
    fn sent(&mut self) -> Vec<(NodeId, usize, u64)> {
        let mut appends = Vec::new();
        loop {
            let actions = self.core.poll();
            for message in actions.messages {
                if let PeerMessage::Append(append) = message.body {
                    appends.push((message.to, append.slice.len(), append.head.commit));
                }
            }
            match actions.writes.last() {
                Some(write) => self.core.written(write.number),
                None => return appends,
            }
        }
    }

    fn acknowledge(&mut self, peer: NodeId, index: u64) {
        let answer = Message { index, ..message(MessageType::MsgAppendResponse, peer, 3) };
        self.core.receive(peer, answer);
    }

    fn propose(&mut self) {
        self.core.submit(1, Request::Propose("x".into()), None);
    }

    fn later(&mut self, microseconds: u64) {
        self.now += microseconds;
        self.core.begin_turn(self.now, 1);
    }
}

#[test]
fn a_commit_waits_for_the_next_entries_and_goes_with_them() {
    let mut leader = Leader::elected();
    leader.propose();
    assert_eq!(leader.sent(), [(2, 1, 10), (3, 1, 10)]);
    leader.acknowledge(2, 11);
    assert_eq!(leader.sent(), [], "11 is committed: told with what comes next");
    leader.propose();
    assert_eq!(leader.sent(), [(2, 1, 11), (3, 1, 11)]);
    assert_eq!(leader.core.next_deadline(), None);
}

#[test]
fn a_commit_that_nothing_follows_is_told_when_its_time_is_over() {
    let mut leader = Leader::elected();
    leader.propose();
    leader.sent();
    leader.acknowledge(2, 11);
    leader.sent();
    let due = leader.core.next_deadline().unwrap();
    leader.acknowledge(3, 11);
    leader.later(due - leader.now - 1);
    assert_eq!(leader.sent(), []);
    leader.later(1);
    assert_eq!(leader.sent(), [(2, 0, 11), (3, 0, 11)]);
    assert_eq!((leader.core.next_deadline(), leader.sent()), (None, vec![]));
}

#[test]
fn a_commit_that_waits_is_not_put_off_by_the_next_one() {
    let mut leader = Leader::elected();
    leader.propose();
    leader.propose();
    leader.sent();
    leader.acknowledge(2, 11);
    leader.sent();
    let due = leader.core.next_deadline().unwrap();
    leader.later(1000);
    leader.acknowledge(2, 12);
    leader.sent();
    assert_eq!(leader.core.next_deadline(), Some(due));
    leader.later(due - leader.now);
    assert_eq!(leader.sent(), [(2, 0, 12), (3, 0, 12)]);
}

/// The caller may wait on any node, and members must know of each other.
#[test]
fn a_change_of_members_is_heard_of_by_all_at_once() {
    let mut leader = Leader::elected();
    let change = crate::types::request::MemberChange::UpdateAddress { id: 3, addr: "h:33".into() };
    leader.core.submit(1, Request::ChangeMembers(vec![change]), None);
    leader.sent();
    leader.acknowledge(2, 11);
    let mut told = leader.sent();
    told.sort_unstable();
    assert_eq!(told, [(2, 0, 11), (3, 0, 11)]);
}

#[test]
fn whoever_proposed_it_hears_of_its_commit_at_once() {
    let mut leader = Leader::elected();
    let proposals = vec![ForwardedProposal { sequence: 1, data: "x".into(), ..Default::default() }];
    leader.core.receive_forward(3, Forward { term: 3, start: 5, number: 1, proposals, to_start: 7 });
    assert_eq!(leader.sent(), [(2, 1, 10), (3, 1, 10)]);
    leader.acknowledge(2, 11);
    assert_eq!(leader.sent(), [(3, 0, 11)], "its caller waits there; nobody waits on node 2");
    // An earlier forwarded proposal does not make the next commit urgent.
    leader.propose();
    leader.sent();
    leader.acknowledge(2, 12);
    assert_eq!(leader.sent(), []);
}

#[test]
fn a_deposed_leader_tells_nothing_any_more() {
    let mut leader = Leader::elected();
    leader.propose();
    leader.sent();
    leader.acknowledge(2, 11);
    leader.sent();
    leader.core.receive(3, message(MessageType::MsgHeartbeat, 3, 4));
    leader.later(10_000);
    assert_eq!(leader.sent(), []);
    assert_eq!(leader.core.next_deadline(), None);
}
