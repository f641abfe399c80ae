//! Tests of the table of client sessions by itself. Those in a node are in `client_session_tests`.

use super::*;
use crate::apply::result_index::OVERHEAD_BYTES;
use crate::types::entry_context::{Origin, opened_session};
use crate::types::error::{Error, ErrorCode};

const TERM: u64 = 3;
const RESULTS: usize = DEFAULT_MAX_CACHED_RESULT_BYTES as usize;

fn place(session: u64, sequence: u64, first_open: u64) -> InSession {
    InSession { session, sequence, first_open, attempt: Default::default() }
}

/// Returns a table whose entry at index 10 has opened session 10, and the next index.
fn table() -> (Sessions, u64) {
    let mut sessions = Sessions::new(4096, 9);
    sessions.open(10, 10);
    (sessions, 11)
}

#[test]
fn a_command_counts_once_however_often_and_in_whatever_order_it_comes() {
    let (mut sessions, mut index) = table();
    let cases = [
        // Command's number, first open one, verdict.
        (1, 1, SessionVerdict::Apply),
        (3, 1, SessionVerdict::Apply),
        (1, 1, SessionVerdict::Again(EarlierApply::Pending { index: 11 })),
        (2, 1, SessionVerdict::Apply),
        (3, 2, SessionVerdict::Again(EarlierApply::Pending { index: 12 })),
        // The client has said that it waits only for commands from 2 on.
        (1, 1, SessionVerdict::Past),
        (4, 4, SessionVerdict::Apply),
        (2, 2, SessionVerdict::Past),
        (4, 4, SessionVerdict::Again(EarlierApply::Pending { index: 17 })),
        (3 + SESSION_WINDOW, 4, SessionVerdict::Apply),
        (4 + SESSION_WINDOW, 4, SessionVerdict::Beyond),
        (4 + SESSION_WINDOW, 5, SessionVerdict::Apply),
    ];
    for (sequence, first_open, verdict) in cases {
        assert_eq!(sessions.decide(index, TERM, place(10, sequence, first_open)), verdict, "{index}");
        index += 1;
    }
    assert_eq!(sessions.decide(index, TERM, place(11, 1, 1)), SessionVerdict::Expired, "11 is no session's number");
}

#[test]
fn sessions_of_one_log_and_of_any_two_have_different_numbers() {
    let origin = |start| Origin { node: 1, start, sequence: 5 };
    let numbers: std::collections::BTreeSet<u64> = [3, 4, u64::MAX]
        .iter()
        .flat_map(|start| (2..500).map(move |index| opened_session(index, origin(*start))))
        .collect();
    assert_eq!(numbers.len(), 3 * 498);
}

#[test]
fn who_asks_again_hears_what_it_came_to_the_first_time() {
    let (mut sessions, _) = table();
    for (index, sequence) in [(11, 1), (12, 2), (13, 3)] {
        assert_eq!(sessions.decide(index, TERM, place(10, sequence, 1)), SessionVerdict::Apply);
    }
    sessions.record_result(11, (10, 1), Some(&Ok(b"one".to_vec())));
    sessions.record_result(12, (10, 2), Some(&Err("raised".into())));
    sessions.record_result(13, (10, 3), None);
    // Outcomes out of turn change nothing.
    sessions.record_result(11, (10, 1), Some(&Ok(b"two".to_vec())));
    sessions.record_result(99, (10, 2), Some(&Ok(b"two".to_vec())));
    sessions.record_result(12, (99, 2), Some(&Ok(b"two".to_vec())));
    let known = |index, result| SessionVerdict::Again(EarlierApply::Known { index, term: TERM, result });
    let kept = Sessions::decode(&sessions.encode(), 4096, 13).unwrap();
    assert_eq!(kept, sessions);
    for mut sessions in [sessions, kept] {
        assert_eq!(sessions.decide(14, TERM + 1, place(10, 1, 1)), known(11, Ok("one".into())));
        assert_eq!(sessions.decide(15, TERM + 1, place(10, 2, 1)), known(12, Err("raised".into())));
        assert_eq!(
            sessions.decide(16, TERM + 1, place(10, 3, 1)),
            SessionVerdict::Again(EarlierApply::Lost { index: 13 })
        );
    }
}

#[test]
fn a_snapshot_that_is_made_before_the_machine_has_answered_says_that_the_command_is_done() {
    let (mut sessions, _) = table();
    sessions.decide(11, TERM, place(10, 1, 1));
    let mut restored = Sessions::decode(&sessions.encode(), 4096, 11).unwrap();
    assert_eq!(restored.decide(12, TERM, place(10, 1, 1)), SessionVerdict::Again(EarlierApply::Lost { index: 11 }));
}

#[test]
fn the_session_used_least_recently_is_forgotten() {
    let mut sessions = Sessions::new(2, 0);
    sessions.open(1, 1);
    sessions.open(2, 2);
    assert_eq!(sessions.decide(3, TERM, place(1, 1, 1)), SessionVerdict::Apply);
    sessions.open(4, 4);
    assert_eq!(sessions.decide(5, TERM, place(2, 1, 1)), SessionVerdict::Expired);
    assert_eq!(sessions.decide(6, TERM, place(1, 1, 1)), SessionVerdict::Again(EarlierApply::Pending { index: 3 }));
    sessions.close(7, 1);
    assert_eq!(sessions.decide(8, TERM, place(1, 2, 2)), SessionVerdict::Expired);
    assert_eq!(sessions.decide(9, TERM, place(4, 1, 1)), SessionVerdict::Apply);
}

#[test]
fn what_is_kept_is_bounded() {
    let mut sessions = Sessions::new(4096, 0);
    let mut index = 0;
    let mut next = || {
        index += 1;
        index
    };
    let opened: Vec<u64> = (0..COMMANDS / SESSION_WINDOW as usize + 2)
        .map(|_| {
            let session = next();
            sessions.open(session, session);
            for sequence in 0..SESSION_WINDOW {
                assert_eq!(sessions.decide(next(), TERM, place(session, sequence, 0)), SessionVerdict::Apply);
            }
            session
        })
        .collect();
    assert!(sessions.commands <= COMMANDS, "{}", sessions.commands);
    let records: usize = sessions.open.values().map(|session| session.done.capacity()).sum();
    assert!(records * size_of::<AppliedCommand>() < 23 << 19, "a full table takes under 11.5 MiB");
    assert_eq!(sessions.decide(next(), TERM, place(opened[0], 0, 0)), SessionVerdict::Expired);
    let newest = *opened.last().unwrap();
    assert_eq!(sessions.decide(next(), TERM, place(newest, SESSION_WINDOW, SESSION_WINDOW)), SessionVerdict::Apply);
    assert_eq!(sessions.open[&newest].done.len(), 1, "what its client has heard of is let go of");
}

#[test]
fn results_are_let_go_of_oldest_first_and_verdicts_stay_as_they_were() {
    let (mut sessions, _) = table();
    let large = RESULTS / 4 - OVERHEAD_BYTES;
    for sequence in 1..=5 {
        let index = 10 + sequence;
        assert_eq!(sessions.decide(index, TERM, place(10, sequence, 1)), SessionVerdict::Apply);
        sessions.record_result(index, (10, sequence), Some(&Ok(vec![7; large])));
    }
    assert_eq!(sessions.results.bytes(), RESULTS);
    assert_eq!(sessions.decide(16, TERM, place(10, 1, 1)), SessionVerdict::Again(EarlierApply::Lost { index: 11 }));
    let kept = SessionVerdict::Again(EarlierApply::Known { index: 12, term: TERM, result: Ok(vec![7; large].into()) });
    assert_eq!(sessions.decide(17, TERM, place(10, 2, 1)), kept);
    // A client that has been answered needs none of the results.
    assert_eq!(sessions.decide(18, TERM, place(10, 6, 6)), SessionVerdict::Apply);
    assert_eq!(sessions.results, ResultIndex::default());
    sessions.record_result(18, (10, 6), Some(&Ok(vec![7; 2 * RESULTS])));
    assert_eq!(sessions.results.bytes(), 0, "one that is larger than all that may be kept");
    assert_eq!(sessions.decide(19, TERM, place(10, 7, 6)), SessionVerdict::Apply);
    sessions.record_result(19, (10, 7), Some(&Ok(vec![7; large])));
    sessions.close(20, 10);
    assert_eq!((sessions.commands, sessions.used.len()), (0, 0));
    assert_eq!(sessions.results, ResultIndex::default(), "a closed session's results are dropped");
}

#[test]
fn large_results_do_not_evict_the_smaller_ones_of_other_clients() {
    let (mut sessions, _) = table();
    sessions.open(11, 11);
    let rejection = Rejection::new(ErrorCode::QuotaExceeded, "the state is full");
    sessions.reject(12, TERM, place(10, 1, 1), &rejection.encode());
    let small = [(2, 3), (3, 100), (4, 50_000), (5, 1 << 20)];
    let large = [2 * RESULTS, RESULTS, RESULTS - 1000, RESULTS / 2, RESULTS / 2, RESULTS / 3, RESULTS / 3, RESULTS / 3];
    let commands = small.map(|command| (10, command)).into_iter().chain((1..).zip(large).map(|command| (11, command)));
    for (index, (session, (sequence, bytes))) in (13..).zip(commands) {
        assert_eq!(sessions.decide(index, TERM, place(session, sequence, 1)), SessionVerdict::Apply);
        sessions.record_result(index, (session, sequence), Some(&Ok(vec![7; bytes])));
        assert!(sessions.results.bytes() <= RESULTS);
    }
    assert_eq!(sessions.decide(100, TERM, place(10, 1, 1)), SessionVerdict::Again(EarlierApply::Rejected(rejection)));
    let newest = (11, (large.len() as u64, RESULTS / 3));
    for (index, (session, (sequence, bytes))) in
        (101..).zip(small.map(|command| (10, command)).into_iter().chain([newest]))
    {
        let verdict = sessions.decide(index, TERM, place(session, sequence, 1));
        assert!(
            matches!(verdict, SessionVerdict::Again(EarlierApply::Known { result: Ok(result), .. }) if result.len() == bytes)
        );
    }
}

#[test]
fn an_evicted_rejection_keeps_its_error_code() {
    let (mut sessions, _) = table();
    let rejection = Rejection::new(ErrorCode::QuotaExceeded, "the state is full");
    let first = sessions.reject(11, TERM, place(10, 1, 1), &rejection.encode());
    assert_eq!(first, SessionVerdict::Again(EarlierApply::Rejected(rejection)));
    sessions.limit_results(0);

    let restored = Sessions::decode(&sessions.encode(), 4096, 11).unwrap();
    for mut table in [sessions, restored] {
        let SessionVerdict::Again(EarlierApply::Rejected(evicted)) = table.decide(13, TERM, place(10, 1, 1)) else {
            panic!("the retry of a rejected command was not rejected");
        };
        let message = "the leader rejected the command, and the reason is no longer cached";
        assert_eq!(evicted.error(), Error::not_done(ErrorCode::QuotaExceeded, message).lasting());
    }
}

#[test]
fn a_machine_behind_the_snapshot_gets_the_same_commands_once_more() {
    let (mut sessions, _) = table();
    let verdicts: Vec<bool> = [(11, 1), (12, 1), (13, 2), (14, 2), (15, 1)]
        .map(|(index, sequence)| sessions.decide(index, TERM, place(10, sequence, 1)) == SessionVerdict::Apply)
        .to_vec();
    assert_eq!(verdicts, [true, false, true, false, false]);
    // The client has heard of all these commands, so the session does not remember them any more.
    sessions.decide(16, TERM, place(10, 3, 3));
    let mut restored = Sessions::decode(&sessions.encode(), 4096, 16).unwrap();
    assert!(restored.remembers(1));
    let before = restored.clone();
    let again: Vec<bool> =
        (11..=15).map(|index| restored.decide(index, TERM, place(10, 1, 1)) == SessionVerdict::Apply).collect();
    assert_eq!(again, verdicts);
    assert_eq!(restored, before, "and nothing is counted twice");
}

#[test]
fn what_was_not_applied_stays_so_when_its_session_is_gone() {
    let (mut sessions, _) = table();
    sessions.close(11, 10);
    assert_eq!(sessions.decide(12, TERM, place(10, 1, 1)), SessionVerdict::Expired);
    let mut restored = Sessions::decode(&sessions.encode(), 4096, 12).unwrap();
    assert!(restored.remembers(12));
    assert_ne!(restored.decide(12, TERM, place(10, 1, 1)), SessionVerdict::Apply, "a machine behind the snapshot asks");
}

#[test]
fn entries_that_were_not_applied_are_remembered_up_to_a_bound_and_it_is_known_from_where() {
    let (mut sessions, first) = table();
    sessions.decide(first, TERM, place(10, 1, 1));
    for index in first + 1..=first + PASSED as u64 + 2 {
        assert_ne!(sessions.decide(index, TERM, place(10, 1, 1)), SessionVerdict::Apply);
    }
    assert_eq!(sessions.passed.len(), PASSED);
    for (index, remembered) in [(first, false), (first + 2, false), (first + 3, true)] {
        assert_eq!(sessions.remembers(index), remembered, "{index}");
    }
}

#[test]
fn a_table_without_sessions_says_nothing_and_noise_is_refused() {
    assert_eq!(Sessions::new(4096, 7).encode(), b"");
    assert_eq!(Sessions::decode(b"", 4096, 7), Ok(Sessions::new(4096, 7)));
    let twice = Table {
        sessions: [1, 2].map(|id| SessionRecord { id, used: 5, ..SessionRecord::default() }).to_vec(),
        ..Table::default()
    };
    for noise in [&b"\xff\xff"[..], b"\x0a\x05x", &twice.encode_to_vec()] {
        assert!(Sessions::decode(noise, 4096, 7).is_err(), "{noise:?}");
    }
}

/// Returns `count` protobuf fields with this key, each with this content.
fn fields(key: u8, content: &[u8], count: usize) -> Vec<u8> {
    let mut field = vec![key];
    prost::encoding::encode_varint(content.len() as u64, &mut field);
    field.extend(content);
    field.repeat(count)
}

#[test]
fn a_table_of_more_than_there_can_be_is_refused_before_anything_is_made_of_it() {
    for (story, table) in [
        ("sessions", fields(0x0a, &[], 4097)),
        ("commands of one", fields(0x0a, &fields(0x22, &[], COMMANDS + 1), 1)),
        ("entries that were passed over", fields(0x12, &vec![1; 10 * PASSED + 1], 1)),
        ("the same one by one", [0x10, 1].repeat(10 * PASSED + 1)),
    ] {
        let read = crate::types::counting_allocator::bounded(4096, || Sessions::decode(&table, 4096, 9));
        assert!(read.unwrap_err().contains("exceeds the limits"), "{story}");
    }
}

#[test]
fn a_table_that_names_anything_twice_is_refused() {
    let done = |sequence, index| DoneRecord { sequence, index, term: 1, result: Some(DoneResult::Raised("no".into())) };
    let session = |id, used, done| SessionRecord { id, first_open: 1, used, done };
    for (story, sessions, whole) in [
        ("two of each", vec![session(1, 5, vec![done(1, 3), done(2, 4)]), session(2, 6, vec![])], true),
        ("a session", vec![session(1, 5, vec![]), session(1, 6, vec![])], false),
        ("the entry that used one last", vec![session(1, 5, vec![]), session(2, 5, vec![])], false),
        ("a command", vec![session(1, 5, vec![done(1, 3), done(1, 4)])], false),
        ("the entry of a result", vec![session(1, 5, vec![done(1, 3), done(2, 3)])], false),
    ] {
        let table = Table { sessions, ..Table::default() }.encode_to_vec();
        assert_eq!(Sessions::decode(&table, 4096, 9).is_ok(), whole, "{story}");
    }
}

#[test]
fn s58_an_erasure_drops_earlier_results_and_keeps_their_commands() {
    let (mut sessions, _) = table();
    let outcomes: [Outcome; 3] = [Ok(b"secret".to_vec()), Ok(b"secret".repeat(9)), Err("secret".into())];
    for (sequence, outcome) in (1..).zip(&outcomes) {
        sessions.decide(10 + sequence, TERM, place(10, sequence, 1));
        sessions.record_result(10 + sequence, (10, sequence), Some(outcome));
    }
    sessions.reject(14, TERM, place(10, 4, 1), &Rejection::new(ErrorCode::QuotaExceeded, "secret").encode());
    sessions.decide(15, TERM, place(10, 5, 1));
    sessions.decide(17, TERM, place(10, 6, 1));
    let has_secret = |sessions: &Sessions| sessions.encode().windows(6).any(|bytes| bytes == b"secret");
    assert!(has_secret(&sessions));

    sessions.erase_results(16);
    sessions.record_result(15, (10, 5), Some(&outcomes[1]));
    sessions.record_result(17, (10, 6), Some(&Ok(b"later".to_vec())));

    assert!(!has_secret(&sessions));
    assert_eq!(sessions.result_bytes(), 0);
    for (index, sequence) in (18..).zip([1, 2, 3, 5]) {
        let lost = SessionVerdict::Again(EarlierApply::Lost { index: 10 + sequence });
        assert_eq!(sessions.decide(index, TERM, place(10, sequence, 1)), lost);
    }
    let Some(EarlierApply::Rejected(rejection)) = sessions.outcome((10, 4)) else { panic!("it stays rejected") };
    assert_eq!(rejection.error().code, ErrorCode::QuotaExceeded);
    assert!(matches!(sessions.outcome((10, 6)), Some(EarlierApply::Known { .. })));
}

#[test]
fn an_acknowledgement_drops_the_results_and_is_not_applied() {
    let (mut sessions, _) = table();
    sessions.decide(11, TERM, place(10, 1, 1));
    sessions.record_result(11, (10, 1), Some(&Ok(b"secret".to_vec())));
    assert!(sessions.has_commands_below(10, 2));

    let acknowledgement = InSession::acknowledgement(10, 2);
    assert_eq!(sessions.forecast(acknowledgement), Forecast::Skipped);
    assert_eq!(sessions.decide(12, TERM, acknowledgement), SessionVerdict::Past);

    assert!(!sessions.has_commands_below(10, 2));
    assert_eq!(sessions.decide(13, TERM, place(10, 1, 1)), SessionVerdict::Past);
    assert_eq!(sessions.decide(14, TERM, place(10, 2, 2)), SessionVerdict::Apply);
}
