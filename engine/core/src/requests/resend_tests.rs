//! Tests of what is repeated after a reconnect, and of what must not happen twice because of it.

use crate::test_cores::{follower, forwarded, leader, let_in};
use crate::types::error::ErrorCode;
use crate::types::request::{InSession, Request};
use crate::types::wire::{Forward, ForwardAnswer, ForwardedProposal};
use crate::{Core, Outbound, PeerMessage};

/// Returns a follower of node 2 with a forward in flight, which has one proposal for each token.
fn forwarding(tokens: &[u64]) -> (Core, Forward) {
    let mut core = follower();
    let_in(&mut core, 20);
    core.connected(2, true);
    core.propose(tokens.iter().map(|token| (*token, "x".into())).collect(), None);
    let forward = forwarded(&mut core).remove(0);
    (core, forward)
}

fn reconnect(core: &mut Core, peer: u64) {
    core.connected(peer, false);
    core.connected(peer, true);
}

fn forward(number: u64) -> Forward {
    let proposals = vec![ForwardedProposal { sequence: number, data: "x".into(), ..ForwardedProposal::default() }];
    Forward { term: 3, start: 5, number, proposals, to_start: 7 }
}

/// Returns the numbers of the forwards that the core answers.
fn answered(core: &mut Core) -> Vec<u64> {
    let number = |message: Outbound| match message.body {
        PeerMessage::ForwardAnswer(answer) => Some(answer.number),
        _ => None,
    };
    core.poll().messages.into_iter().filter_map(number).collect()
}

#[test]
fn s15_a_forward_is_repeated_unchanged_and_before_any_later_one() {
    let (mut core, first) = forwarding(&[1]);
    core.connected(2, false);
    core.submit(2, Request::Propose("later".into()), None);
    assert_eq!(forwarded(&mut core), []);
    core.connected(2, true);
    let sent = forwarded(&mut core);
    assert_eq!(sent[0], first);
    assert_eq!(sent.iter().map(|it| it.number).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn s15_a_repeated_forward_that_did_not_leave_keeps_its_number() {
    let (mut core, first) = forwarding(&[1]);
    reconnect(&mut core, 2);
    forwarded(&mut core);
    core.forward_not_sent(first.number);
    core.tick();
    assert_eq!(forwarded(&mut core), [first]);
}

#[test]
fn s39_a_session_command_that_did_not_leave_is_forwarded_before_later_ones() {
    let command = |sequence| Request::ProposeInSession(InSession { sequence, ..InSession::default() }, "x".into());
    let mut core = follower();
    let_in(&mut core, 20);
    core.submit(1, command(1), None);
    let first = forwarded(&mut core).remove(0);
    core.forward_not_sent(first.number);

    core.submit(2, command(2), None);
    let mut sent = forwarded(&mut core);
    core.tick();
    sent.extend(forwarded(&mut core));
    let places = sent.iter().flat_map(|forward| &forward.proposals).filter_map(|proposal| proposal.place);
    assert_eq!(places.map(|place| place.sequence).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn a_forward_that_nobody_waits_for_is_not_repeated() {
    let (mut core, _) = forwarding(&[1]);
    core.withdraw(&[1].into());
    reconnect(&mut core, 2);
    assert_eq!(forwarded(&mut core), []);
}

#[test]
fn s15_a_repeated_answer_does_not_affect_a_request_that_was_retried_since() {
    let (mut core, first) = forwarding(&[1, 2]);
    let sequence = Some(first.proposals[0].sequence);
    let returned = ForwardAnswer { start: 7, number: first.number, held: true, sequence, ..ForwardAnswer::default() };
    for retries in [1, 0] {
        core.receive_forward_answer(2, returned.clone());
        core.tick();
        assert_eq!(forwarded(&mut core).len(), retries);
    }
}

#[test]
fn a_leader_repeats_its_answers_until_they_are_old() {
    let mut core = leader(3, true);
    for number in 1..=3 {
        core.receive_forward(3, forward(number));
    }
    assert_eq!(answered(&mut core), [1, 2, 3]);
    reconnect(&mut core, 2);
    assert!(answered(&mut core).is_empty());
    reconnect(&mut core, 3);
    assert_eq!(answered(&mut core), [1, 2, 3]);
    core.begin_turn(60_000_000, 1);
    core.tick();
    reconnect(&mut core, 3);
    assert!(answered(&mut core).is_empty());
}

#[test]
fn a_leader_keeps_a_bounded_amount_of_answers() {
    let mut core = leader(3, true);
    core.receive_forward(3, forward(1));
    let result = Some(vec![0; 1 << 20].into());
    let large =
        ForwardAnswer { start: 5, number: 1, held: true, sequence: Some(1), result, ..ForwardAnswer::default() };
    (0..100).for_each(|_| core.forwards.answer(&core.local, &mut core.out, 3, large.clone()));
    assert_eq!(core.forwards.accepted.answers_to(3).count(), 4);
}

#[test]
fn s15_a_request_that_the_prepare_step_has_returned_is_not_returned_again() {
    let mut core = leader(3, true);
    core.receive_forward(3, forward(1));
    let returned = ForwardAnswer { start: 5, number: 2, held: true, sequence: Some(2), ..ForwardAnswer::default() };
    core.forwards.answer(&core.local, &mut core.out, 3, returned);
    assert_eq!(answered(&mut core), [1, 2]);
    reconnect(&mut core, 3);
    assert_eq!(answered(&mut core), [1]);
}

#[test]
fn s15_a_stopped_leader_does_not_reject_a_forward_that_it_has_appended() {
    let mut core = leader(3, true);
    core.receive_forward(3, forward(1));
    assert_eq!(answered(&mut core), [1]);
    core.fail(crate::Error::unknown(ErrorCode::Storage, "the disk failed"));
    core.receive_forward(3, forward(1));
    assert!(answered(&mut core).is_empty());
}
