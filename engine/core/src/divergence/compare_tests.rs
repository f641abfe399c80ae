//! Tests of whose word counts when outcomes are compared, and of which results come to the core to
//! be compared (S17 divergence).

use raft::eraftpb::{Message, MessageType};

use super::majority;
use crate::test_cores::{chosen, command, follow, message, sent};
use crate::types::error::ErrorCode;
use crate::types::machine::{ApplyBatch, MachineAnswer, MachineRequest};
use crate::types::request::Request;
use crate::types::wire::{DigestAnswer, DigestMark, DigestReport};
use crate::{Core, PeerMessage};

#[test]
fn half_of_the_voters_are_no_majority() {
    for (voters, differ, found) in
        [(0, 0, false), (1, 0, false), (1, 1, true), (2, 1, false), (3, 2, true), (4, 2, false), (4, 3, true)]
    {
        let half: Vec<u64> = (1..=voters).collect();
        assert_eq!(majority(&half, |id| *id <= differ), found, "{differ} of {voters}");
    }
}

#[test]
fn s17_a_follower_stops_at_the_word_of_its_leader_in_this_term_alone() {
    for (story, from, term, stops) in [
        ("its leader", 2, 3, true),
        ("its leader, in a term before", 2, 2, false),
        ("its leader, in a term to come", 2, 4, false),
        ("somebody else", 3, 3, false),
    ] {
        let mut core = chosen();
        sent(&mut core);
        follow(&mut core, 9);
        let state = core.divergence.state;
        core.receive_digest_answer(from, &DigestAnswer { term, state, diverged_at: 5, ..DigestAnswer::default() });
        let stop = core.poll().stop;
        assert_eq!(stop.is_some(), stops, "{story}");
        assert!(stop.into_iter().all(|end| end.unwrap_err().code == ErrorCode::StateDiverged));
    }
}

/// Has the machine apply what it is given until nothing more comes, and returns its batches.
fn applied(core: &mut Core) -> Vec<ApplyBatch> {
    let mut batches = Vec::new();
    for _ in 0..10 {
        let actions = core.poll();
        for fetch in actions.fetches {
            core.fetched(fetch.id, (fetch.low..fetch.high).map(command).collect());
        }
        for request in actions.machine {
            if let MachineRequest::Apply(batch) = request {
                core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() });
                batches.push(batch);
            }
        }
        actions.writes.last().into_iter().for_each(|write| core.written(write.number));
    }
    batches
}

/// Returns node 1, which leads term 3 and has applied what is committed, up to 10.
fn leading() -> Core {
    let mut core = chosen();
    applied(&mut core);
    for (kind, index) in [(MessageType::MsgRequestVoteResponse, 0), (MessageType::MsgAppendResponse, 10)] {
        core.receive(2, Message { index, ..message(kind, 2, 3) });
        applied(&mut core);
    }
    assert_eq!((core.is_leader(), core.applied()), (true, 10));
    core
}

fn answered(core: &mut Core, report: &DigestReport) -> Option<DigestAnswer> {
    core.receive_digest_report(2, report);
    core.poll().messages.into_iter().find_map(|message| match message.body {
        PeerMessage::DigestAnswer(answer) => Some(answer),
        _ => None,
    })
}

#[test]
fn s17_a_leader_compares_what_it_has_applied_in_its_own_term() {
    let report =
        |term, index| DigestReport { term, sums: vec![DigestMark { index, sum: 0 }], ..DigestReport::default() };
    for (term, index, upto) in [(3, 10, Some(10)), (3, 11, Some(0)), (2, 10, None), (4, 10, None)] {
        let mut core = leading();
        let answer = answered(&mut core, &report(term, index));
        assert_eq!(answer.map(|answer| answer.upto), upto, "index {index} of term {term}: the others come again");
    }
}

#[test]
fn s17_a_result_that_is_compared_comes_here_whoever_waits_for_it() {
    for (since, ours, wanted, token) in
        [(0, true, true, 5), (0, false, false, 0), (10, true, true, 0), (10, false, true, 0)]
    {
        let mut core = leading();
        let mut cluster = core.cluster().clone();
        cluster.verify_results_after = since;
        core.set_cluster(10, cluster);
        core.submit(5, Request::Propose("x".into()), None);
        sent(&mut core);
        if !ours {
            core.forget_calls(&[5].into());
        }
        core.receive(2, Message { index: 11, ..message(MessageType::MsgAppendResponse, 2, 3) });
        let told = applied(&mut core);
        let [batch] = told.as_slice() else { panic!("{told:?}") };
        let command = &batch.entries[0];
        assert_eq!((command.wanted, command.token), (wanted, token), "compared after {since}, waited for: {ours}");
    }
}

/// Node 2 had another outcome at index 10, and node 3 says nothing.
#[test]
fn s17_who_does_not_answer_in_time_is_not_waited_for() {
    let mut core = leading();
    let sums = vec![DigestMark { index: 10, sum: 5 }];
    let report = DigestReport { term: 3, sums: sums.clone(), ..DigestReport::default() };
    assert_eq!(answered(&mut core, &report).unwrap().details_for, 10);
    let details = DigestReport { details_for: 10, details_from: 0, details: sums, ..report };
    let patience = u64::try_from(core.local.config.election_timeout().as_micros()).unwrap() * 2;
    for (now, diverged_at) in [(1000, 0), (1000 + patience, 0), (1001 + patience, 10)] {
        core.begin_turn(now, 1);
        assert_eq!(answered(&mut core, &details).unwrap().diverged_at, diverged_at, "{now}");
    }
}

/// Has member `from` report another outcome than the leader's at `index`, and returns what the
/// member is told.
fn differs_at(core: &mut Core, from: u64, index: u64, state: u64) -> Option<DigestAnswer> {
    let event = DigestMark { index, sum: 5 };
    let report =
        DigestReport { term: 3, sums: vec![DigestMark { index: 10, sum: 5 }], state, ..DigestReport::default() };
    core.receive_digest_report(from, &report);
    core.poll();
    core.receive_digest_report(from, &DigestReport { details_for: 10, details: vec![event], ..report });
    answer_to(core, from)
}

fn answer_to(core: &mut Core, to: u64) -> Option<DigestAnswer> {
    core.poll().messages.into_iter().filter(|message| message.to == to).find_map(|message| match message.body {
        PeerMessage::DigestAnswer(answer) => Some(answer),
        _ => None,
    })
}

#[test]
fn s17_members_that_went_wrong_at_different_commands_make_no_minority_of_their_leader() {
    let mut core = leading();
    assert_eq!(differs_at(&mut core, 2, 8, 1).unwrap().diverged_at, 0, "nobody else has spoken");
    assert_eq!(differs_at(&mut core, 3, 10, 1).unwrap().diverged_at, 0, "one against one");
    assert!(core.local.failed.is_none());
    core.tick();
    assert_eq!(differs_at(&mut core, 2, 8, 1).unwrap().diverged_at, 8, "the leader and node 3 came to the same there");
    // Members that went wrong at the same command are the majority.
    let mut core = leading();
    differs_at(&mut core, 2, 8, 1);
    core.receive_digest_report(3, &DigestReport { term: 3, ..DigestReport::default() });
    assert!(differs_at(&mut core, 3, 8, 1).is_none());
    assert_eq!(
        core.local.failed.as_ref().map(|error| (error.code, error.index)),
        Some((ErrorCode::StateDiverged, Some(8)))
    );
}

#[test]
fn s17_what_a_member_came_to_before_a_start_or_a_restore_says_nothing_of_what_it_comes_to_now() {
    let mut core = leading();
    differs_at(&mut core, 2, 8, 1);
    differs_at(&mut core, 3, 10, 1);
    assert_eq!(differs_at(&mut core, 2, 8, 1).unwrap().diverged_at, 8);
    let sums = vec![DigestMark { index: 10, sum: 0 }];
    core.receive_digest_report(2, &DigestReport { term: 3, sums, state: 2, ..DigestReport::default() });
    let answer = answer_to(&mut core, 2).unwrap();
    assert_eq!((answer.diverged_at, answer.upto, answer.state), (0, 10, 2));

    let mut core = chosen();
    sent(&mut core);
    follow(&mut core, 9);
    let ours = core.divergence.state;
    for (state, stops) in [(ours ^ 1, false), (ours, true)] {
        core.receive_digest_answer(2, &DigestAnswer { term: 3, diverged_at: 5, state, ..DigestAnswer::default() });
        assert_eq!(core.local.failed.is_some(), stops);
    }
}
