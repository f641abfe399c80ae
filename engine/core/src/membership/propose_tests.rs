//! Tests of membership changes on one leader.

use bytes::Bytes;
use raft::eraftpb::{ConfChangeType, EntryType, Message, MessageType};

use crate::Core;
use crate::test_cores::{leader, lone_leader, message};
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::entry_context::conf_change_of;
use crate::types::error::{Committed, ErrorCode};
use crate::types::request::{MemberChange, Request};

/// Returns the membership changes that go into the log. Every write is synced immediately.
fn changes(core: &mut Core) -> Vec<Vec<(i32, NodeId)>> {
    let mut found = Vec::new();
    loop {
        let writes = core.poll().writes;
        let Some(last) = writes.last().map(|write| write.number) else { return found };
        core.written(last);
        let entries = writes.iter().filter_map(|write| write.entries.as_ref()).flat_map(|entries| entries.iter());
        let changes = entries.filter(|e| e.entry_type != EntryType::EntryNormal as i32).filter_map(conf_change_of);
        found.extend(changes.map(|it| it.changes.iter().map(|one| (one.change_type, one.node_id)).collect()));
    }
}

fn acknowledge(core: &mut Core, peer: NodeId, index: u64) {
    core.receive(peer, Message { index, ..message(MessageType::MsgAppendResponse, peer, 3) });
}

fn add(core: &mut Core, id: NodeId) {
    let change = MemberChange::Add { id, addr: format!("h:{id}"), learner: true };
    core.submit(id, Request::ChangeMembers(vec![change]), None);
}

const LEARNS: i32 = ConfChangeType::AddLearnerNode as i32;
const VOTES: i32 = ConfChangeType::AddNode as i32;

/// Raft silently turns a change that comes too early into an empty entry.
#[test]
fn a_change_of_members_waits_for_the_one_before_and_for_an_entry_of_the_leaders_term() {
    let mut core = leader(3, false);
    add(&mut core, 4);
    add(&mut core, 5);
    assert!(changes(&mut core).is_empty(), "nothing of its term is committed");
    for (index, id) in [(10, 4), (11, 5)] {
        acknowledge(&mut core, 2, index);
        assert!(changes(&mut core).is_empty());
        core.tick();
        assert_eq!(changes(&mut core), [[(LEARNS, id)]]);
        core.tick();
        assert!(changes(&mut core).is_empty(), "the one of {id} is not committed");
    }
}

#[test]
fn a_change_of_members_waits_until_one_configuration_decides() {
    let mut core = leader(3, true);
    let mut cluster = core.cluster().clone();
    cluster.voters_outgoing = vec![1, 2];
    core.set_cluster(10, cluster);
    add(&mut core, 4);
    assert!(changes(&mut core).is_empty());
}

/// Node 4 is a learner whose promotion is asked for. While it lacks the log, it would not vote
/// (S11, cluster bootstrap).
#[test]
fn a_learner_votes_once_it_has_caught_up() {
    let mut core = leader(3, true);
    add(&mut core, 4);
    changes(&mut core);
    acknowledge(&mut core, 2, 11);
    changes(&mut core);
    core.submit(9, Request::ChangeMembers(vec![MemberChange::Promote { id: 4 }]), None);
    assert_eq!(changes(&mut core), [[(LEARNS, 4)]], "it is marked");
    acknowledge(&mut core, 2, 12);
    changes(&mut core);
    core.propose((100..1200).map(|token| (token, Bytes::from_static(b"x"))).collect(), None);
    changes(&mut core);
    for (at, active, promoted) in [(0, true, false), (50, true, false), (800, false, false), (800, true, true)] {
        let progress = core.consensus.raft().mut_prs().get_mut(4).unwrap();
        (progress.matched, progress.recent_active) = (at, active);
        core.promote_learners();
        let expected = if promoted { vec![vec![(VOTES, 4)]] } else { vec![] };
        assert_eq!(changes(&mut core), expected, "it has got to {at}, heard of: {active}");
    }
}

/// If the only voter were removed together with the other node's promotion, it would stop before that
/// node learns that it can elect itself. If one request did it in two steps, its outcome could not be
/// reported.
#[test]
fn the_only_voter_is_not_removed_before_another_one_can_take_over() {
    let mut core = lone_leader();
    add(&mut core, 2);
    changes(&mut core);
    let mut cluster = core.cluster().clone();
    cluster.member_mut(2).unwrap().directory = crate::types::cluster::Uid(2).to_bytes();
    core.set_cluster(core.local.core_applied, cluster);
    let last = core.consensus.last_index();
    let progress = core.consensus.raft().mut_prs().get_mut(2).unwrap();
    (progress.matched, progress.recent_active) = (last, true);
    core.submit(9, Request::ChangeMembers(vec![MemberChange::Promote { id: 2 }, MemberChange::Remove { id: 1 }]), None);
    let refused = core.poll().completions.remove(0).result.unwrap_err();
    assert_eq!((refused.code, refused.committed, refused.lasting), (ErrorCode::Membership, Committed::No, true));
    core.submit(10, Request::ChangeMembers(vec![MemberChange::Promote { id: 2 }]), None);
    assert_eq!(changes(&mut core), [[(VOTES, 2)]]);
    acknowledge(&mut core, 2, last + 1);
    changes(&mut core);
    core.submit(11, Request::ChangeMembers(vec![MemberChange::Remove { id: 1 }]), None);
    assert!(changes(&mut core).is_empty());
    assert_eq!(core.consensus.transferee(), Some(2));
}

/// Node 3 is dead. A mistyped id must not end the cluster by the removal of another node.
#[test]
fn nobody_is_removed_without_whom_those_that_are_up_are_no_majority() {
    for (gone, refused) in [(2, true), (3, false), (1, true)] {
        let mut core = leader(3, true);
        core.consensus.raft().mut_prs().get_mut(3).unwrap().recent_active = false;
        core.submit(1, Request::ChangeMembers(vec![MemberChange::Remove { id: gone }]), None);
        let ended = core.poll().completions;
        assert!(ended.is_empty(), "it may just be connecting");
        core.begin_turn(core.local.now + 10_000_000, 1);
        core.consensus.raft().mut_prs().get_mut(3).unwrap().recent_active = false;
        core.tick();
        let ended = core.poll().completions;
        let error = ended.first().and_then(|end| end.result.as_ref().err());
        // Node 1 leads, so it would hand over first, and the next leader refuses.
        let says = error.is_some_and(|error| error.message.contains("[3] cannot be reached"));
        assert_eq!(says, refused && gone != 1, "{gone}: {error:?}");
    }
}

/// Without this answer, a request without a deadline would wait for ever.
#[test]
fn whoever_waits_for_a_voter_that_is_removed_again_hears_of_it() {
    let mut core = leader(3, true);
    let add = || vec![MemberChange::Add { id: 4, addr: "h:4".into(), learner: false }];
    core.submit(1, Request::ChangeMembers(add()), None);
    changes(&mut core);
    acknowledge(&mut core, 2, 11);
    changes(&mut core);
    // Node 4 is already on its way to be a voter.
    core.submit(2, Request::ChangeMembers(add()), None);
    core.submit(3, Request::ChangeMembers(vec![MemberChange::Remove { id: 4 }]), None);
    assert_eq!(changes(&mut core).len(), 1);
    acknowledge(&mut core, 2, 12);
    let mut ended = Vec::new();
    loop {
        let actions = core.poll();
        ended.extend(actions.completions.into_iter().map(|end| (end.token, end.result.map_err(|e| e.code).err())));
        let Some(write) = actions.writes.last() else { break };
        core.written(write.number);
    }
    ended.sort_unstable_by_key(|(token, _)| *token);
    let overtaken = Some(ErrorCode::Membership);
    assert_eq!(ended, [(1, overtaken), (2, overtaken), (3, None)]);
}

#[test]
fn a_leader_that_votes_no_more_leads_no_more() {
    for change_type in [ConfChangeType::RemoveNode as i32, LEARNS] {
        let mut core = leader(3, true);
        let change = raft::eraftpb::ConfChangeSingle { change_type, node_id: 1 };
        let change = raft::eraftpb::ConfChangeV2 { changes: vec![change], ..Default::default() };
        let data = prost_raft::Message::encode_to_vec(&change).into();
        core.append(vec![Entry { entry_type: EntryType::EntryConfChangeV2 as i32, data, ..Entry::default() }]);
        changes(&mut core);
        for peer in [2, 3] {
            acknowledge(&mut core, peer, 11);
        }
        changes(&mut core);
        assert_eq!((core.cluster().voters.as_slice(), core.is_leader()), (&[2, 3][..], false));
    }
}
