//! Tests of which changes of address a leader accepts.

use raft::eraftpb::{Message, MessageType};

use crate::Core;
use crate::test_cores::{leader, lone_leader, message, sent};
use crate::types::cluster::{NodeId, Uid};
use crate::types::error::{Committed, ErrorCode};
use crate::types::request::{MemberChange, Request};
use crate::types::wire::{Hello, PROTOCOL_VERSION, RELEASE};

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Logged,
    Waiting,
    Rejected(String),
}

fn moved(id: NodeId, addr: &str) -> MemberChange {
    MemberChange::UpdateAddress { id, addr: addr.into() }
}

/// Lets a member announce this address, and connects it.
fn connect(core: &mut Core, id: NodeId, addr: &str) {
    let hello = Hello {
        version: PROTOCOL_VERSION,
        release: RELEASE.into(),
        node_id: id,
        addr: addr.into(),
        directory: Uid(u128::from(id)).to_bytes(),
        incarnation: Uid(9).to_bytes(),
        ..Hello::default()
    };
    core.peers.remember_peer(&core.local, &core.consensus, &mut core.out, &hello);
    core.peers.set_connected(id, true);
}

/// Lets ten seconds pass, in which only these members send messages.
fn wait(core: &mut Core, speaking: &[NodeId]) {
    core.begin_turn(core.local.now + 10_000_000, 1);
    for id in speaking {
        core.peers.note_heard_from(&core.local, *id);
    }
}

/// Returns node 1 as the leader of this many voters. Voters that are not `down` run at their recorded addresses.
fn cluster(voters: NodeId, down: &[NodeId]) -> Core {
    let mut core = leader(voters, true);
    for id in 2..=voters {
        connect(&mut core, id, &format!("h:{id}"));
        core.peers.set_connected(id, !down.contains(&id));
    }
    let running: Vec<NodeId> = (2..=voters).filter(|id| !down.contains(id)).collect();
    wait(&mut core, &running);
    core
}

fn decide(core: &mut Core, changes: Vec<MemberChange>) -> Decision {
    let last_index = core.consensus.last_index();
    core.submit(last_index, Request::ChangeMembers(changes), None);
    let mut actions = core.poll();
    if let Some(write) = actions.writes.last() {
        core.written(write.number);
    }
    if core.consensus.last_index() > last_index {
        return Decision::Logged;
    }

    let Some(completion) = actions.completions.pop() else { return Decision::Waiting };
    let error = completion.result.unwrap_err();
    assert_eq!((error.code, error.committed), (ErrorCode::Membership, Committed::No));
    Decision::Rejected(error.message)
}

fn commit(core: &mut Core, follower: NodeId) {
    sent(core);
    let index = core.consensus.last_index();
    core.receive(follower, Message { index, ..message(MessageType::MsgAppendResponse, follower, 3) });
    sent(core);
}

#[test]
fn a_change_of_address_is_logged_only_if_a_working_majority_remains() {
    for voters in 2..=5 {
        let most_down = (voters - 1) / 2;
        for down_count in 0..=most_down {
            let down: Vec<NodeId> = (voters - down_count + 1..=voters).collect();
            for moved_ids in 1..1_u64 << voters {
                let is_moved = |id: &NodeId| moved_ids & (1 << (id - 1)) != 0;
                let changes = (1..=voters).filter(is_moved).map(|id| moved(id, &format!("typo:{id}"))).collect();
                let working = (1..=voters).filter(|id| !is_moved(id) && !down.contains(id)).count() as u64;

                let decision = decide(&mut cluster(voters, &down), changes);

                let case = format!("{voters} voters, {down:?} down, moved {moved_ids:b}: {decision:?}");
                assert_ne!(decision, Decision::Waiting, "{case}");
                assert_eq!(decision == Decision::Logged, working * 2 > voters, "{case}");
            }
        }
    }
}

#[test]
fn the_rejection_names_both_addresses_and_the_voters_that_are_down() {
    let decision = decide(&mut cluster(3, &[3]), vec![moved(2, "h:33")]);

    let Decision::Rejected(message) = decision else { panic!("{decision:?}") };
    assert!(message.contains("node 2 runs at h:2, not at h:33, and [3] cannot be reached"), "{message}");
}

#[test]
fn a_voter_that_already_runs_at_its_new_address_counts() {
    let mut core = cluster(3, &[3]);
    connect(&mut core, 2, "h:22");

    assert_eq!(decide(&mut core, vec![moved(2, "h:22")]), Decision::Logged);
}

#[test]
fn a_moved_voter_counts_before_the_log_has_its_address() {
    let mut core = cluster(3, &[]);
    connect(&mut core, 2, "h:22");

    assert_eq!(decide(&mut core, vec![moved(3, "h:33")]), Decision::Logged);
}

#[test]
fn a_sole_voter_can_change_its_address() {
    assert_eq!(decide(&mut lone_leader(), vec![moved(1, "h:11")]), Decision::Logged);
}

#[test]
fn a_voter_that_an_earlier_change_has_cut_off_does_not_count() {
    for second in [moved(3, "typo:3"), MemberChange::Remove { id: 3 }] {
        let cut_off = || {
            let mut core = cluster(3, &[]);
            assert_eq!(decide(&mut core, vec![moved(2, "typo:2")]), Decision::Logged);
            commit(&mut core, 3);
            core
        };
        assert_eq!(decide(&mut cut_off(), vec![second.clone()]), Decision::Waiting, "its old stream is still open");

        let mut core = cut_off();
        core.peers.set_connected(2, false);
        wait(&mut core, &[2, 3]);
        assert!(matches!(decide(&mut core, vec![second]), Decision::Rejected(_)));
        assert_eq!(decide(&mut core, vec![moved(2, "h:2")]), Decision::Logged, "the mistake can be undone");
    }
}

#[test]
fn a_voter_that_answers_under_another_name_counts() {
    let mut core = cluster(3, &[]);
    assert_eq!(decide(&mut core, vec![moved(2, "alias:2")]), Decision::Logged);
    commit(&mut core, 3);
    wait(&mut core, &[2, 3]);

    assert_eq!(decide(&mut core, vec![moved(3, "alias:3")]), Decision::Logged);
}

#[test]
fn a_joint_change_needs_a_majority_of_the_old_voters_too() {
    let mut core = cluster(5, &[4, 5]);
    let changes = vec![moved(2, "typo:2"), MemberChange::Remove { id: 4 }, MemberChange::Remove { id: 5 }];

    assert!(matches!(decide(&mut core, changes), Decision::Rejected(_)));
}
