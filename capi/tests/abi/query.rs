//! Tests of queries through the C ABI, with a real cluster of one node.

use std::ffi::c_void;
use std::ptr::{null, null_mut};

use crate::common::*;
use raftify_capi::*;

/// Asks the node for the number of commands.
fn ask(rig: &Rig, token: u64, not_before: u64, seen: Option<&u64>) {
    let (mut error, data) = (null_mut(), c"count");
    let seen = seen.map_or(null(), std::ptr::from_ref);
    ok(unsafe { raftify_query(rig.node, token, data.as_ptr().cast(), 5, not_before, seen, -1, &mut error) }, error);
}

/// Answers the next query of the pull form.
fn answer(rig: &mut Rig) {
    let asked = rig.asked(RAFTIFY_EVENT_QUERY);
    assert_eq!(asked.text(), "count");
    let (count, mut error) = (rig.state.len().to_string(), null_mut());
    for _ in 0..2 {
        let status = unsafe { raftify_answer(rig.node, asked.token, 0, count.as_ptr(), count.len(), &mut error) };
        ok(status, error);
    }
}

#[test]
fn a_program_answers_queries_and_those_that_watch_hear_of_each_change() {
    let mut rig = Rig::new();
    set(rig.config, "answers_queries", "true");
    rig.start(null());
    ask(&rig, 1, 0, None);
    answer(&mut rig);
    let first = rig.completion(1);
    assert_eq!((first.text().as_str(), first.count), ("0", 1));

    ask(&rig, 2, first.index, Some(&first.term));
    answer(&mut rig);
    rig.propose(3, b"x");
    assert_eq!(rig.completion(3).status, 0);
    answer(&mut rig);
    let second = rig.completion(2);
    assert_eq!(second.text(), "1");
    assert!(second.index > first.index && second.term != first.term);

    // A client gets the same from the outside.
    let queue = new_queue(RAFTIFY_WAKE_NONE);
    let (addrs, len) = text(&rig.addr);
    let (mut client, mut error) = (null_mut(), null_mut());
    ok(unsafe { raftify_client_new(rig.runtime, queue, addrs, len, &mut client, &mut error) }, error);
    let (data, seen) = (c"count".as_ptr().cast(), first.term);
    ok(unsafe { raftify_client_query(client, 7, data, 5, second.index, &seen, 60_000, &mut error) }, error);
    answer(&mut rig);
    assert_eq!(completion(queue, 7), (0, "1".to_string()));
    ok(unsafe { raftify_client_query(client, 8, data, 5, 0, null(), 60_000, &mut error) }, error);
    let asked = rig.asked(RAFTIFY_EVENT_QUERY).token;
    ok(unsafe { raftify_answer(rig.node, asked, 1, c"no \xff".as_ptr().cast(), 4, &mut error) }, error);
    let (status, said) = completion(queue, 8);
    assert_eq!(status, RAFTIFY_ERR_APPLY_FAILED);
    let said: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!((said["message"].as_str(), said["committed"].as_bool()), (Some("no \u{fffd}"), Some(false)));
    ok(unsafe { raftify_client_free(client) }, null_mut());
    ok(unsafe { raftify_queue_free(queue) }, null_mut());
    rig.stop();
}

#[test]
fn the_queries_of_a_row_end_separately() {
    let mut rig = Rig::new();
    set(rig.config, "answers_queries", "true");
    rig.start(null());
    let queue = new_queue(RAFTIFY_WAKE_NONE);
    let (addrs, len) = text(&rig.addr);
    let (mut client, mut error) = (null_mut(), null_mut());
    ok(unsafe { raftify_client_new(rig.runtime, queue, addrs, len, &mut client, &mut error) }, error);

    // The first row has to wait for the connection.
    for stale in [0, 0, 1] {
        let (data, lens) = (c"abbccc".as_ptr().cast(), [1, 2, 3]);
        let status = unsafe { raftify_client_query_row(client, 1, data, 6, lens.as_ptr(), 3, stale, -1, &mut error) };
        ok(status, error);
        let mut asked = [(); 3].map(|()| rig.asked(RAFTIFY_EVENT_QUERY));
        asked.sort_by_key(|query| query.text());
        assert_eq!(asked.each_ref().map(|query| query.text()), ["a", "bb", "ccc"]);

        let pack = |token: u64, failed: u32| [&token.to_le_bytes()[..], &failed.to_le_bytes(), b"\x01\0\0\0x"].concat();
        let answers = [pack(asked[2].token, 0), pack(asked[1].token, 1)].concat();
        let truncated = unsafe { raftify_answer_packed(rig.node, answers.as_ptr(), answers.len() - 1, null_mut()) };
        assert_eq!(truncated, RAFTIFY_ERR_INVALID_ARGUMENT);
        for (token, answer, status) in [(3, &answers[..17], 0), (2, &answers[..], RAFTIFY_ERR_APPLY_FAILED)] {
            ok(unsafe { raftify_answer_packed(rig.node, answer.as_ptr(), answer.len(), &mut error) }, error);
            assert_eq!(completion(queue, token).0, status);
        }
        ok(unsafe { raftify_client_withdraw(client, 1, &mut error) }, error);
        assert_eq!(completion(queue, 1).0, RAFTIFY_ERR_CLOSED);
    }
    ok(unsafe { raftify_client_free(client) }, null_mut());
    ok(unsafe { raftify_queue_free(queue) }, null_mut());
    rig.stop();
}

#[test]
fn a_program_that_names_what_has_changed_is_asked_for_nothing_else() {
    let mut rig = Rig::new();
    set(rig.config, "answers_queries", "true");
    rig.start(null());
    ask(&rig, 1, 0, Some(&7));
    let asked = rig.asked(RAFTIFY_EVENT_QUERY);
    assert_eq!(asked.count, 1, "it is watched");
    ok(unsafe { raftify_answer(rig.node, asked.token, 0, c"0".as_ptr().cast(), 1, null_mut()) }, null_mut());
    let first = rig.completion(1);

    ask(&rig, 2, first.index, Some(&first.term));
    rig.changes = Some(Vec::new());
    for token in 10..30 {
        rig.propose(token, b"x");
        assert_eq!(rig.completion(token).status, 0);
    }
    assert!(rig.records.iter().all(|record| record.kind != RAFTIFY_EVENT_QUERY), "the answer is the same");
    rig.changes = Some(vec![asked.token]);
    rig.propose(3, b"x");
    answer(&mut rig);
    assert_eq!(rig.completion(2).text(), "21");
    rig.stop();
}

#[test]
fn a_program_without_an_answer_is_not_asked() {
    let mut rig = Rig::new();
    rig.start(null());
    ask(&rig, 1, 0, None);
    let refused = rig.completion(1);
    assert_eq!(refused.status, RAFTIFY_ERR_INVALID_ARGUMENT);
    assert!(refused.text().contains("answers_queries"), "{}", refused.text());
    rig.stop();
}

unsafe extern "C" fn apply(_: *mut c_void, _: *const Entry, _: usize, _: *const u8, _: *mut ResultsHandle) -> i32 {
    0
}

unsafe extern "C" fn query(_: *mut c_void, data: *const u8, len: usize, answer: *mut ResultsHandle) -> i32 {
    assert_eq!(raftify_results_set(answer, 1, 0, data, len), RAFTIFY_ERR_INVALID_ARGUMENT);
    if len > 5 {
        return 3;
    }
    assert_eq!(raftify_results_set(answer, 0, 0, data, len), 0);
    0
}

#[test]
fn the_push_form_has_a_function_for_queries_and_an_older_struct_has_none() {
    let whole = size_of::<Machine>();
    for (size, answers) in [(whole, true), (std::mem::offset_of!(Machine, query), false)] {
        let machine = Machine {
            struct_size: u32::try_from(size).unwrap(),
            reserved: 0,
            user_data: null_mut(),
            apply: Some(apply),
            snapshot: None,
            restore: None,
            destroy: None,
            query: Some(query),
            state_size: None,
            frees_space: None,
            digest: None,
        };
        let mut rig = Rig::new();
        set(rig.config, "answers_queries", "true");
        rig.start(&machine);
        ask(&rig, 1, 0, None);
        let said = rig.completion(1);
        if !answers {
            assert_eq!(said.status, RAFTIFY_ERR_INVALID_ARGUMENT);
            continue;
        }
        assert_eq!(said.text(), "count");
        let (data, mut error) = (c"longer".as_ptr().cast(), null_mut());
        ok(unsafe { raftify_query(rig.node, 2, data, 6, 0, null(), -1, &mut error) }, error);
        let failed = rig.completion(2);
        assert_eq!(failed.status, RAFTIFY_ERR_APPLY_FAILED);
        assert!(failed.text().contains("query returned 3"), "{}", failed.text());
        rig.propose(3, b"the node goes on");
        assert_eq!(rig.completion(3).status, 0);
    }
}

#[test]
fn a_query_says_how_long_it_may_wait_and_skipping_it_reports_an_overload() {
    let mut rig = Rig::new();
    set(rig.config, "answers_queries", "true");
    rig.start(null());
    ask(&rig, 1, 0, None);
    assert_eq!(rig.asked(RAFTIFY_EVENT_QUERY).index, u64::MAX);

    ok(unsafe { raftify_query(rig.node, 2, null(), 0, 0, null(), 600_000, null_mut()) }, null_mut());
    let asked = rig.asked(RAFTIFY_EVENT_QUERY);
    assert!((1..=599_000_000).contains(&asked.index) && asked.term == 0);
    ok(unsafe { raftify_skip_query(rig.node, asked.token, null_mut()) }, null_mut());
    assert!(rig.completion(2).text().contains("is overloaded"));
    rig.stop();
}
