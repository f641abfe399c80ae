use raft::eraftpb::{Message, MessageType};

use super::*;
use crate::Core;
use crate::CoreOptions;
use crate::test_cores::{command, founders, leader, log, message, options, sent};
use crate::types::cluster::ClusterState;
use crate::types::log_state::LogWrite;
use crate::types::status::Event;
use crate::types::wire::{PROTOCOL_VERSION, RELEASE, Welcome};

/// Node 1 leads this many members in term 3, and has committed index 10. Its directory knows this
/// start, 7, and the one before.
fn founded(members: NodeId) -> Core {
    let mut core = leader(members, true);
    core.local.identity.past.starts = vec![6, 7];
    core
}

fn call(id: NodeId, start: u64, acknowledged: u64, (term, index): (u64, u64)) -> Present {
    Present { id, start, acknowledged, term, index, accepted: false }
}

/// The greeting of a member that has everything that node 1 has.
fn greeting(id: NodeId, start: u64, called: Vec<Present>) -> Hello {
    Hello {
        version: PROTOCOL_VERSION,
        release: RELEASE.into(),
        node_id: id,
        to: 1,
        directory: Uid(u128::from(id)).to_bytes(),
        incarnation: Uid(9).to_bytes(),
        start,
        history: Some(Box::new(History {
            starts: vec![start],
            term: 3,
            index: 10,
            last_term: 3,
            last: 10,
            called,
            ..History::default()
        })),
        ..Hello::default()
    }
}

/// The members that the roll calls among these writes name: id, start, and acknowledged index.
fn calls(writes: &[LogWrite]) -> Vec<(NodeId, u64, u64)> {
    let entries = writes.iter().filter_map(|write| write.entries.as_ref()).flat_map(|entries| entries.iter());
    entries.flat_map(calls_of).map(|call| (call.id, call.start, call.acknowledged)).collect()
}

#[test]
fn s21_a_start_is_let_in_once_the_leaders_log_on_its_disk_names_it() {
    let mut core = founded(3);
    core.tick();
    let hello = greeting(2, 20, vec![]);
    assert_eq!(core.receive_hello(&hello).verdict, Verdict::Later as i32);
    let writes = core.poll().writes;
    assert_eq!(calls(&writes), [(1, 7, 10), (2, 20, 10)], "node 3 is not there");
    assert_eq!(core.receive_hello(&hello).verdict, Verdict::Later as i32, "a crash could take it");
    core.written(writes.last().unwrap().number);
    assert_eq!(core.receive_hello(&hello).verdict, Verdict::Accepted as i32, "whether it is committed or not");
    core.tick();
    assert_eq!(calls(&core.poll().writes), [], "all that are there were called");
    // A node whose directory keeps no history is accepted without a call.
    let old = Hello { history: None, ..greeting(3, 30, vec![]) };
    assert_eq!(core.receive_hello(&old).verdict, Verdict::Accepted as i32);
    core.tick();
    assert_eq!(calls(&core.poll().writes), []);
}

#[test]
fn s21_what_members_have_acknowledged_is_noted_now_and_then_while_there_is_more_of_it() {
    let mut core = founded(2);
    core.receive_hello(&greeting(2, 20, vec![]));
    sent(&mut core);
    let later = |core: &mut Core| {
        core.begin_turn(core.local.now + 61_000_000, 1);
        core.peers.note_heard_from(&core.local, 2);
        core.tick();
        calls(&core.poll().writes)
    };
    assert_eq!(later(&mut core), [], "nothing but the last call was committed since");
    core.propose(vec![(1, "x".into())], None);
    sent(&mut core);
    let acknowledged = Message { index: 12, ..message(MessageType::MsgAppendResponse, 2, 3) };
    core.receive(2, acknowledged);
    sent(&mut core);
    assert_eq!(later(&mut core), [(1, 7, 12), (2, 20, 12)]);
}

#[test]
fn s21_a_handshake_that_a_roll_call_overtakes_does_not_look_like_an_older_copy() {
    let mut core = founded(2);
    let delayed = greeting(2, 20, vec![]);
    core.receive_hello(&delayed);
    sent(&mut core);
    core.propose(vec![(1, "x".into())], None);
    sent(&mut core);
    core.receive(2, Message { index: 12, ..message(MessageType::MsgAppendResponse, 2, 3) });
    sent(&mut core);
    core.begin_turn(core.local.now + 61_000_000, 1);
    core.peers.note_heard_from(&core.local, 2);
    core.tick();
    assert_eq!(calls(&core.poll().writes), [(1, 7, 12), (2, 20, 12)]);
    let welcome = Welcome { verdict: Verdict::Accepted as i32, hello: Some(delayed), ..Welcome::default() };
    assert!(core.receive_welcome(2, &welcome));
    // After a restart, the same log is too short.
    let mut restarted = greeting(2, 21, vec![]);
    restarted.history.as_mut().unwrap().starts = vec![20, 21];
    assert_eq!(core.receive_hello(&restarted).verdict, Verdict::WentBack as i32);
}

/// A roll call that listed the copy would replace the record that exposes it.
#[test]
fn s21_no_roll_call_lists_an_older_copy() {
    for (has_incarnation, greets_first) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut core = founded(3);
        let incarnation = if has_incarnation { Uid(9).to_bytes() } else { Vec::new() };
        let hello = Hello { incarnation, ..greeting(2, 21, vec![]) };
        if greets_first {
            assert_eq!(core.receive_hello(&hello).verdict, Verdict::Later as i32);
        }
        core.roll_calls.ahead.push_back(call(2, 20, 10, (3, 11)));
        core.roll_calls.disconnect_older_copies(&core.local, &mut core.peers, &mut core.out);
        assert_eq!(core.receive_hello(&hello).verdict, Verdict::WentBack as i32);
        core.tick();
        assert_eq!(calls(&core.poll().writes), [(1, 7, 10)], "{has_incarnation} {greets_first}");
    }
}

/// The node hears of the call in a greeting, or in the answer to its own.
#[test]
fn s21_a_directory_that_lacks_what_another_log_says_of_it_stops_and_is_marked() {
    for (story, call, means_us, says) in [
        ("a start that it knows", call(1, 6, 10, (3, 12)), true, None),
        ("a start that it does not know", call(1, 9, 0, (3, 12)), true, Some("had a later start, according to node 2")),
        ("one before what it has committed", call(1, 9, 0, (3, 9)), true, None),
        (
            "more than it holds",
            call(1, 7, 11, (3, 12)),
            true,
            Some("up to index 11, according to node 2, but its log ends at 10"),
        ),
        ("another directory, which was wiped", call(1, 9, 11, (3, 12)), false, None),
    ] {
        for dials in [false, true] {
            let mut core = founded(3);
            let recorded = if means_us { Uid(1) } else { Uid(77) }.to_bytes();
            let hello = Hello { recorded, ..greeting(2, 20, vec![call]) };
            let accepted =
                Welcome { verdict: Verdict::Accepted as i32, hello: Some(hello.clone()), ..Welcome::default() };
            match dials {
                true => assert_eq!(core.receive_welcome(2, &accepted), says.is_none(), "{story}"),
                false => assert_eq!(core.receive_hello(&hello).verdict, Verdict::Later as i32, "{story}"),
            }
            let actions = core.poll();
            let marked = actions.writes.iter().filter_map(|write| write.identity.as_ref()).map(|it| &it.past.went_back);
            let marked: Vec<&String> = marked.collect();
            match says {
                None => assert!(actions.stop.is_none() && marked.is_empty(), "{story}"),
                Some(says) => {
                    let error = actions.stop.unwrap().unwrap_err();
                    assert_eq!((error.code, error.index), (ErrorCode::CorruptData, Some(11)), "{story}: {error}");
                    for part in
                        ["node 1", "older copy", "can no longer participate", "join again", "member replace", says]
                    {
                        assert!(error.message.contains(part), "{story}: {error}");
                    }
                    assert_eq!(marked, [&error.message], "{story}");
                    assert!(actions.messages.is_empty(), "{story}: it still takes part");
                }
            }
        }
    }
}

#[test]
fn s21_a_member_with_an_older_copy_is_refused_by_name_and_not_called_anew() {
    let mut core = founded(3);
    core.receive_hello(&greeting(2, 20, vec![]));
    sent(&mut core);
    let mut hello = greeting(2, 21, vec![]);
    let welcome = core.receive_hello(&hello);
    assert_eq!(welcome.verdict, Verdict::WentBack as i32, "{}", welcome.reason);
    let actions = core.poll();
    assert_eq!(calls(&actions.writes), []);
    let told = |event: &Event| matches!(event, Event::PeerRefused { peer: 2, reason } if reason.contains("older copy"));
    assert_eq!(actions.events.iter().filter(|event| told(event)).count(), 1);
    // The greeting of the next start from the same directory.
    hello.history.as_mut().unwrap().starts = vec![20, 21];
    assert_eq!(core.receive_hello(&hello).verdict, Verdict::Later as i32);
    assert_eq!(calls(&core.poll().writes), [(1, 7, 10), (2, 21, 10)]);
}

/// Node 3 was away and has accepted the older copy. Then its log receives the start that the copy
/// lacks.
#[test]
fn s21_who_was_let_in_greets_anew_when_the_log_comes_to_know_better() {
    let mut core = founded(3);
    core.receive_hello(&greeting(2, 21, vec![]));
    sent(&mut core);
    for (start, anew) in [(21, vec![]), (22, vec![2])] {
        let roll = RollCall { present: vec![call(2, start, 0, (0, 0))] };
        let mut entries = core.own_entries();
        assert!(entries.push(EntryKind::RollCall, roll.encode_to_vec()));
        core.append_own(entries);
        assert_eq!(core.poll().disconnect, anew, "{start}");
    }
}

#[test]
fn s21_one_that_no_majority_is_left_with_says_that_history_was_lost() {
    // The number of members; those that have elected with an older copy, and have no call of node 1
    // since; whether node 1 stops.
    for (members, parted, stops) in [(3, 2..=2, false), (3, 2..=3, true), (5, 2..=3, false), (5, 2..=4, true)] {
        let mut core = founded(members);
        let hellos: Vec<Hello> = (2..=members).map(|id| greeting(id, 10 * id, vec![])).collect();
        hellos.iter().for_each(|hello| drop(core.receive_hello(hello)));
        sent(&mut core);
        for peer in 2..=members {
            let acknowledged = message(MessageType::MsgAppendResponse, peer, 3);
            core.receive(peer, Message { index: 11, ..acknowledged });
        }
        sent(&mut core);
        assert_eq!(core.local.cluster.called().len() as u64, members);
        for peer in parted {
            let mut hello = greeting(peer, 100 * peer, vec![call(1, 5, 0, (2, 5)), call(peer, 100 * peer, 0, (9, 11))]);
            let history = hello.history.as_mut().unwrap();
            (history.term, history.index, history.last) = (9, 12, 12);
            assert_eq!(core.receive_hello(&hello).verdict, Verdict::Parted as i32);
            assert!(!core.peers.listens_to(&core.local, &core.consensus, peer));
        }
        let stop = core.poll().stop;
        assert_eq!(stop.is_some(), stops, "{members}");
        if let Some(why) = stop {
            let error = why.unwrap_err();
            assert_eq!((error.code, error.index), (ErrorCode::HistoryLost, Some(11)));
            for part in [
                "history was lost",
                "node 1",
                "node 2, node 3",
                "up to index 11",
                "copy of this directory",
                "join again",
            ] {
                assert!(error.message.contains(part), "{error}");
            }
        }
    }
}

/// A leader was elected without entries that node 1 knows to be committed. So a majority has gone
/// on without them, even if node 1 gets along with all other members.
#[test]
fn s21_who_hears_from_a_leader_that_contradicts_what_is_committed_overwrites_nothing_and_says_so() {
    let mut core = founded(5);
    core.receive_hello(&greeting(2, 20, vec![]));
    sent(&mut core);
    let entries = vec![raft::eraftpb::Entry { term: 4, index: 10, ..Default::default() }];
    let append = Message { index: 9, log_term: 2, entries, ..message(MessageType::MsgAppend, 2, 4) };
    core.receive(2, append);
    let actions = core.poll();
    let error = actions.stop.unwrap().unwrap_err();
    assert_eq!((error.code, error.index), (ErrorCode::HistoryLost, Some(10)), "{error}");
    assert!(actions.writes.iter().all(|write| write.entries.is_none()));
}

/// Node 1 starts from a copy whose log ends at index 9 of term 2, and its owner accepts that.
fn accepting() -> Core {
    let mut cluster = ClusterState::founding(&founders());
    cluster.incarnation = Uid(9).to_bytes();
    (1..=3).for_each(|id| cluster.member_mut(id).unwrap().directory = Uid(u128::from(id)).to_bytes());
    let mut state = log(None, (9, cluster), 9);
    state.identity.incarnation = Some(Uid(9));
    state.identity.past.starts = vec![7];
    let mut options = options(state);
    options.config.accept_older_copy = true;
    Core::new(options).unwrap()
}

/// Lets a member greet node 1 with a log that ends at this place.
fn greets(core: &mut Core, id: NodeId, (last_term, last): (u64, u64)) {
    let mut hello = greeting(id, 10 * id, vec![]);
    let history = hello.history.as_mut().unwrap();
    (history.term, history.index, history.last_term, history.last) = (2, 9, last_term, last);
    assert_eq!(core.receive_hello(&hello).verdict, Verdict::Accepted as i32);
}

/// Whether node 1 votes for this candidate's log.
fn votes(core: &mut Core, candidate: NodeId, term: u64, (log_term, index): (u64, u64)) -> bool {
    core.receive(candidate, Message { log_term, index, ..message(MessageType::MsgRequestVote, candidate, term) });
    let answers = |message: &Message| message.msg_type == MessageType::MsgRequestVoteResponse as i32 && !message.reject;
    sent(core).iter().any(|(_, message)| answers(message))
}

#[test]
fn s21_accepted_copies_wait_for_all_members_and_elect_the_newest_one() {
    let mut core = accepting();
    assert!(!core.may_tick() && !votes(&mut core, 2, 3, (2, 12)), "it has met nobody");
    greets(&mut core, 2, (2, 12));
    assert!(!core.may_tick() && !votes(&mut core, 2, 4, (2, 12)), "node 3 may have a newer copy");
    greets(&mut core, 3, (3, 11));
    assert!(!core.may_tick() && !votes(&mut core, 2, 5, (2, 12)), "node 3 has a newer copy");
    assert!(votes(&mut core, 3, 6, (3, 11)));
    // These are the entries up to the leader's first one, so node 1 now has everything that the
    // leader had.
    let entries =
        [(10, 3), (11, 3), (12, 6)].map(|(index, term)| raft::eraftpb::Entry { term, index, ..Default::default() });
    let append = message(MessageType::MsgAppend, 3, 6);
    core.receive(3, Message { index: 9, log_term: 2, entries: entries.into(), ..append });
    sent(&mut core);
    greets(&mut core, 3, (6, 90));
    assert!(
        core.may_tick() && core.older_copies.may_lead_copies(&core.local, &core.peers, (6, 12)),
        "from then on a majority is enough"
    );
}

#[test]
fn s21_accepted_copies_wait_a_minute_for_one_that_is_gone() {
    let mut core = accepting();
    greets(&mut core, 2, (2, 9));
    core.begin_turn(59_000_000, 1);
    assert!(!core.may_tick());
    core.begin_turn(61_000_000, 1);
    assert!(core.may_tick() && votes(&mut core, 2, 3, (2, 9)));
}

/// The stored members are as of their last change. That may be long ago if a version ran in between
/// that ignores roll calls.
#[test]
fn s21_a_start_counts_what_is_committed_as_its_past_before_it_has_applied_it() {
    let mut cluster = ClusterState::founding(&founders());
    cluster.incarnation = Uid(9).to_bytes();
    let mut state = log(None, (9, cluster), 12);
    (state.identity.incarnation, state.identity.past.starts) = (Some(Uid(9)), vec![7]);
    (state.hard_state.commit, state.terms) = (11, vec![(1, 2)]);
    let roll = |start| RollCall { present: vec![call(1, start, 0, (0, 0))] }.encode_to_vec().into();
    let entries = (10..=12).map(|index| Entry { data: roll(index), ..called_at(index) }).collect();
    let core = Core::new(CoreOptions { entries, ..options(state) }).unwrap();
    let history = core.roll_calls.history(&core.local, &core.consensus, 2).unwrap();
    assert_eq!((history.term, history.index, history.last), (2, 11, 12));
    assert_eq!(history.called, [call(1, 11, 0, (2, 11))]);
    assert!(!history.has_lost(&call(1, 6, 0, (2, 11))) && history.has_lost(&call(1, 6, 0, (2, 12))));
    // That version kept no starts either, so the log names one that the directory does not know.
    assert!(!history.has_lost(&call(1, 12, 0, (2, 12))));
}

#[test]
fn s21_a_directory_that_was_started_thousands_of_times_knows_an_older_copy_again_once_a_call_has_named_it() {
    let mut core = founded(2);
    core.local.identity.past.starts = (10_000..14_095).chain([7]).collect();
    let later = call(1, 9, 0, (3, 12));
    assert!(
        !core.roll_calls.history(&core.local, &core.consensus, 2).unwrap().has_lost(&later),
        "it may have forgotten that start"
    );
    core.receive_hello(&greeting(2, 20, vec![]));
    sent(&mut core);
    core.receive(2, Message { index: 11, ..message(MessageType::MsgAppendResponse, 2, 3) });
    let writes = core.poll().writes;
    let write = writes.iter().find(|write| write.identity.is_some()).unwrap();
    let starts = &write.identity.as_ref().unwrap().past.starts;
    assert_eq!((starts.len(), starts.last()), (2048, Some(&7)));
    assert_eq!(write.hard_state.as_ref().map(|state| state.commit), Some(11), "later calls are after this index");
    assert!(core.roll_calls.history(&core.local, &core.consensus, 2).unwrap().has_lost(&later));
}

fn called_at(index: u64) -> Entry {
    let context = Context { kind: EntryKind::RollCall, ..Context::of(&command(index)).unwrap() }.encode();
    Entry { context, ..command(index) }
}

#[test]
fn s21_a_history_lists_only_the_terms_of_committed_entries() {
    let mut core = founded(3);
    core.receive_hello(&greeting(2, 20, vec![]));
    sent(&mut core);
    let entries = vec![raft::eraftpb::Entry { term: 4, index: 11, ..Default::default() }];
    core.receive(2, Message { index: 10, log_term: 3, entries, ..message(MessageType::MsgAppend, 2, 4) });
    sent(&mut core);
    let newest = |core: &Core| {
        core.roll_calls
            .history(&core.local, &core.consensus, 2)
            .unwrap()
            .terms
            .last()
            .map(|start| (start.term, start.index))
    };
    assert_eq!(newest(&core), Some((3, 10)));
    core.receive(2, Message { index: 11, log_term: 4, commit: 11, ..message(MessageType::MsgAppend, 2, 4) });
    sent(&mut core);
    assert_eq!(newest(&core), Some((4, 11)));
}
