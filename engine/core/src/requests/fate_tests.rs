//! Tests of what a caller hears when the leader is lost, its entry is overwritten, or the node ends
//! meanwhile (S15, three outcomes).

use raft::eraftpb::{Message, MessageType};

use super::pending::RequestState;
use crate::test_cores::{follower, forwarded, leader, let_in, message, sent};
use crate::types::entry::Entry;
use crate::types::error::{Committed, ErrorCode};
use crate::types::request::{InSession, MemberChange, Reply, Request, Token};
use crate::types::wire::ForwardAnswer;
use crate::{Context, Core, EntryKind, IncomingMessage, Micros, Origin};

/// Returns the requests that have ended, and for each failed one what is known of it. Every write
/// is synced at once.
fn ended(core: &mut Core) -> Vec<(Token, Option<(ErrorCode, Committed)>)> {
    let mut ended = Vec::new();
    loop {
        let actions = core.poll();
        let fate = |result: Result<Reply, crate::Error>| result.err().map(|error| (error.code, error.committed));
        ended.extend(actions.completions.into_iter().map(|end| (end.token, fate(end.result))));
        match actions.writes.last() {
            Some(write) => core.written(write.number),
            None => return ended,
        }
    }
}

fn election_timeouts(core: &Core, times: u64) -> Micros {
    u64::try_from(core.local.config.election_timeout().as_micros()).unwrap() * times
}

/// The request's entry has reached the log of the leader of term 3, and perhaps other logs. Or it
/// is on its way there, in a forward.
#[test]
fn s15_who_was_handed_to_a_leader_that_is_lost_hears_of_it_after_one_grace() {
    for by_forward in [false, true] {
        let (mut core, next) = if by_forward { (follower(), 3) } else { (leader(3, true), 2) };
        if by_forward {
            let_in(&mut core, 20);
        }
        core.begin_turn(1000, 1);
        core.submit(1, Request::Propose("x".into()), None);
        assert_eq!(ended(&mut core), []);
        core.receive(next, message(MessageType::MsgHeartbeat, next, 4));
        assert_eq!(ended(&mut core), []);
        core.begin_turn(1000 + election_timeouts(&core, 2) - 1, 1);
        core.tick();
        assert_eq!(ended(&mut core), [], "it may turn up in the log yet: {by_forward}");
        core.begin_turn(1000 + election_timeouts(&core, 2), 1);
        core.tick();
        assert_eq!(ended(&mut core), [(1, Some((ErrorCode::LeadershipLost, Committed::Unknown)))], "{by_forward}");
    }
}

/// The leader's stream broke for a moment. This node asked for votes in vain, and then hears the
/// same leader again in the same term.
#[test]
fn s15_a_leader_that_was_not_heard_for_a_while_takes_nobody_with_it() {
    let mut core = follower();
    let_in(&mut core, 20);
    core.begin_turn(1000, 1);
    core.submit(1, Request::Propose("before".into()), None);
    assert_eq!(ended(&mut core), []);
    let term = core.term();
    core.consensus.raft().become_follower(term, raft::INVALID_ID);
    assert_eq!(ended(&mut core), []);
    core.receive(2, message(MessageType::MsgHeartbeat, 2, term));
    core.submit(2, Request::Propose("after".into()), None);
    assert_eq!(ended(&mut core), []);
    core.begin_turn(1000 + election_timeouts(&core, 3), 1);
    core.tick();
    assert_eq!(ended(&mut core), []);
}

/// The state machine has not answered yet when the leader is lost.
#[test]
fn s15_what_is_committed_is_waited_for_whoever_leads() {
    let mut core = leader(3, true);
    core.submit(1, Request::Propose("x".into()), None);
    sent(&mut core);
    core.receive(2, Message { index: 11, ..message(MessageType::MsgAppendResponse, 2, 3) });
    sent(&mut core);
    core.receive(2, message(MessageType::MsgHeartbeat, 2, 4));
    sent(&mut core);
    core.begin_turn(election_timeouts(&core, 3), 1);
    core.tick();
    assert_eq!(ended(&mut core), []);
    core.close();
    assert_eq!(ended(&mut core), [(1, Some((ErrorCode::Closed, Committed::Yes)))]);
}

#[test]
fn s15_a_deadline_without_a_leader_says_so_of_what_needs_one() {
    let no_leader = Some((ErrorCode::NoLeader, Committed::No));
    let late = Some((ErrorCode::Timeout, Committed::No));
    for (led, proposal, snapshot) in [(false, no_leader, late), (true, late, late)] {
        // Nothing is sent to a leader that has not accepted our stream either.
        let mut core = follower();
        if !led {
            let term = core.term();
            core.consensus.raft().become_follower(term, raft::INVALID_ID);
        }
        core.poll();
        core.submit(1, Request::Propose("x".into()), Some(1000));
        core.submit(2, Request::Snapshot, Some(1000));
        core.begin_turn(2000, 1);
        core.expire();
        assert_eq!(ended(&mut core), [(1, proposal), (2, snapshot)], "a leader: {led}");
    }
}

/// A caller in this program has only this node. A caller from outside can ask the other nodes, and
/// one of them may know a leader.
#[test]
fn s15_without_a_leader_calls_from_outside_are_sent_away_after_a_while() {
    let mut core = follower();
    let_in(&mut core, 20);
    core.begin_turn(1000, 1);
    core.submit(1, Request::Propose("sent".into()), None);
    core.tick();
    core.poll();
    let term = core.term();
    core.consensus.raft().become_follower(term, raft::INVALID_ID);
    core.poll();
    for (token, request) in
        [(2, Request::Propose("x".into())), (3, Request::Read), (4, Request::Propose("ours".into()))]
    {
        core.submit(token, request, None);
    }
    let is_call = |token| token < 4;
    core.begin_turn(1000 + election_timeouts(&core, 2) - 1, 1);
    core.refuse_calls_without_leader(is_call);
    assert_eq!(ended(&mut core), []);
    core.begin_turn(1000 + election_timeouts(&core, 2), 1);
    core.refuse_calls_without_leader(is_call);
    let no_leader = Some((ErrorCode::NoLeader, Committed::No));
    assert_eq!(ended(&mut core), [(2, no_leader), (3, no_leader)]);
}

#[test]
fn s15_a_node_that_closes_says_what_is_known_of_a_change_and_of_a_transfer() {
    let mut core = leader(3, true);
    core.submit(1, Request::ChangeMembers(vec![MemberChange::Add { id: 4, addr: "h:4".into(), learner: false }]), None);
    sent(&mut core);
    core.receive(2, Message { index: 11, ..message(MessageType::MsgAppendResponse, 2, 3) });
    sent(&mut core);
    core.submit(2, Request::TransferLeader(Some(3)), None);
    sent(&mut core);
    core.close();
    let closed = |committed| Some((ErrorCode::Closed, committed));
    assert_eq!(ended(&mut core), [(1, closed(Committed::Yes)), (2, closed(Committed::Unknown))]);
}

/// Appends committed entries of the leader of term 3, from index 10 on, one for each of these
/// origins.
fn append(core: &mut Core, origins: &[Origin], kind: EntryKind) {
    let entries: Vec<Entry> = (10..)
        .zip(origins)
        .map(|(index, origin)| {
            let context = Context { kind, time_us: 0, origin: *origin }.encode();
            Entry { index, term: 3, context, data: "x".into(), ..Entry::default() }
        })
        .collect();
    let commit = 9 + entries.len() as u64;
    let head = Message { index: 9, log_term: 2, commit, ..message(MessageType::MsgAppend, 2, 3) };
    core.receive(2, IncomingMessage { head, entries });
}

const OTHERS: Origin = Origin { node: 3, start: 5, sequence: 0 };
const OWN: Origin = Origin { node: 1, start: 7, sequence: 0 };

#[test]
fn s15_an_entry_answers_the_request_of_its_own_node_and_start_alone() {
    let others = [OTHERS, Origin { start: 6, ..OWN }, Origin { node: 3, ..OWN }].map(|origin| (origin, false));
    for (origin, answered) in others.into_iter().chain([(OWN, true)]) {
        let mut core = follower();
        let_in(&mut core, 20);
        core.submit(1, Request::ReserveId { addr: "h:9".into() }, None);
        assert_eq!(ended(&mut core), []);
        append(&mut core, &[origin], EntryKind::ReserveId);
        assert_eq!(ended(&mut core), if answered { vec![(1, None)] } else { vec![] }, "{origin:?}");
    }
}

/// The entry at the index arrives before the leader's answer does, and it is another node's.
#[test]
fn s15_an_answer_that_comes_after_the_entry_is_judged_by_what_stands_there() {
    let in_session = InSession { session: 1, sequence: 1, first_open: 1, attempt: Default::default() };
    let propose = || Request::Propose("x".into());
    for (story, request, first_index, term, expected) in [
        ("another leader's", propose(), 10, 4, (ErrorCode::LeadershipLost, Committed::No)),
        ("its own, and nobody knew whose it was", propose(), 10, 3, (ErrorCode::ResultLost, Committed::Yes)),
        (
            "its own, and its session has judged it",
            Request::ProposeInSession(in_session, "x".into()),
            10,
            3,
            (ErrorCode::LeadershipLost, Committed::Unknown),
        ),
    ] {
        let mut core = follower();
        let_in(&mut core, 20);
        core.submit(1, request, None);
        let number = forwarded(&mut core).remove(0).number;
        append(&mut core, &[OTHERS], EntryKind::Command);
        // While a request is pending, committed entries go to the state machine without a delay.
        core.submit(9, Request::Read, None);
        ended(&mut core);
        core.pipeline.resume_after(10);
        let taken = ForwardAnswer { start: 7, number, taken: true, first_index, term, ..ForwardAnswer::default() };
        core.receive_forward_answer(2, taken);
        assert_eq!(ended(&mut core), [(1, Some(expected))], "{story}");
    }
}

#[test]
fn s15_what_the_log_brings_before_the_leaders_answer_is_neither_given_up_nor_sent_again() {
    for told_otherwise in [true, false] {
        let mut core = follower();
        let_in(&mut core, 20);
        core.submit(1, Request::ProposeInSession(InSession::default(), "x".into()), None);
        core.submit(2, Request::Propose("x".into()), None);
        let number = forwarded(&mut core).remove(0).number;
        append(&mut core, &[OTHERS, Origin { sequence: 1, ..OWN }], EntryKind::Command);
        ended(&mut core);
        core.pipeline.resume_after(9);
        ended(&mut core);
        let placed = |core: &Core| core.requests.pending.get(1).map(|pending| pending.state);
        assert_eq!(placed(&core), Some(RequestState::Appended { index: 11, term: 3, committed: true }));
        // Nothing that is said of the forward now changes this.
        if told_otherwise {
            core.forward_not_sent(number);
        }
        core.tick();
        assert!(forwarded(&mut core).iter().all(|forward| forward.proposals.iter().all(|it| it.sequence == 0)));
        core.begin_turn(election_timeouts(&core, 6), 1);
        core.tick();
        assert!(ended(&mut core).iter().all(|(token, _)| *token != 2));
        assert_eq!(placed(&core), Some(RequestState::Appended { index: 11, term: 3, committed: true }));
    }
}

#[test]
fn s15_of_several_that_were_taken_together_each_is_judged_at_its_own_index() {
    let mut core = follower();
    let_in(&mut core, 20);
    for token in [1, 2] {
        core.submit(token, Request::Propose("x".into()), None);
    }
    let number = forwarded(&mut core).remove(0).number;
    let taken = ForwardAnswer { start: 7, number, taken: true, first_index: 10, term: 3, ..ForwardAnswer::default() };
    core.receive_forward_answer(2, taken);
    // The next leader has the first of the two entries, and something else in place of the second.
    let entry = |index, term, origin| {
        let context = Context { kind: EntryKind::Command, time_us: 0, origin }.encode();
        Entry { index, term, context, ..Entry::default() }
    };
    let head = Message { index: 9, log_term: 2, commit: 11, ..message(MessageType::MsgAppend, 3, 4) };
    core.receive(3, IncomingMessage { head, entries: vec![entry(10, 3, OWN), entry(11, 4, OTHERS)] });
    assert_eq!(ended(&mut core), [(2, Some((ErrorCode::LeadershipLost, Committed::No)))]);
}

#[test]
fn what_waits_for_a_leader_goes_to_it_in_messages_of_a_few_megabytes() {
    let mut core = follower();
    for (token, megabytes) in (1..).zip([3, 3, 1, 1, 7, 0, 0]) {
        core.submit(token, Request::Propose(vec![0; megabytes << 20].into()), None);
    }
    let_in(&mut core, 20);
    let sizes: Vec<usize> = forwarded(&mut core).iter().map(|forward| forward.proposals.len()).collect();
    assert_eq!(sizes, [1, 2, 1, 1, 2]);
}
