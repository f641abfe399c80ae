//! Empty data has a real address, because Go aborts a program that holds a pointer such as 1.
//!
//! The rig checks the address in every record that it drains.

use std::ffi::c_void;
use std::ptr::{null, null_mut};
use std::sync::Mutex;

use crate::common::*;
use raftify_capi::*;

fn ask_empty_query(rig: &Rig, token: u64) {
    ok(unsafe { raftify_query(rig.node, token, null(), 0, 0, null(), -1, null_mut()) }, null_mut());
}

#[test]
fn records_with_an_empty_result_query_or_answer_have_a_real_address() {
    let mut rig = Rig::new();
    set(rig.config, "answers_queries", "true");
    rig.start(null());

    rig.propose(1, b"");
    let result = rig.completion(1);
    assert_eq!((result.status, result.data.len()), (0, 0));

    ask_empty_query(&rig, 2);
    let query = rig.asked(RAFTIFY_EVENT_QUERY);
    assert!(query.data.is_empty());
    ok(unsafe { raftify_answer(rig.node, query.token, 0, null(), 0, null_mut()) }, null_mut());
    let answer = rig.completion(2);
    assert_eq!((answer.status, answer.data.len()), (0, 0));
    rig.stop();
}

/// Each pointer that a callback has received, with its name.
static ARGUMENTS: Mutex<Vec<(&str, usize)>> = Mutex::new(Vec::new());

fn note<T>(name: &'static str, pointer: *const T) {
    ARGUMENTS.lock().unwrap().push((name, pointer.addr()));
}

fn received(name: &str) -> bool {
    ARGUMENTS.lock().unwrap().iter().any(|argument| argument.0 == name)
}

unsafe extern "C" fn apply(
    _: *mut c_void,
    entries: *const Entry,
    _: usize,
    data: *const u8,
    _: *mut ResultsHandle,
) -> i32 {
    note("entries", entries);
    note("commands", data);
    0
}

unsafe extern "C" fn query(_: *mut c_void, data: *const u8, len: usize, answer: *mut ResultsHandle) -> i32 {
    note("query", data);
    raftify_results_set(answer, 0, 0, data, len)
}

unsafe extern "C" fn digest(_: *mut c_void, cursor: *const u8, _: usize, writer: *mut DigestWriter) -> i32 {
    note("cursor", cursor);
    let part = MachineDigestPart { hash: c"hash".as_ptr().cast(), hash_len: 4, ..std::mem::zeroed() };
    raftify_digest_write(writer, &MachineDigest { parts: &part, count: 1, ..std::mem::zeroed() })
}

#[test]
fn callbacks_get_a_real_address_for_an_empty_command_query_or_cursor() {
    let machine = Machine {
        struct_size: u32::try_from(size_of::<Machine>()).unwrap(),
        apply: Some(apply),
        query: Some(query),
        digest: Some(digest),
        ..unsafe { std::mem::zeroed() }
    };
    let mut rig = Rig::new();
    set(rig.config, "answers_queries", "true");
    rig.start(&machine);

    ok(unsafe { raftify_verify(rig.node, 1, -1, null_mut()) }, null_mut());
    assert_eq!(rig.completion(1).status, 0);
    rig.propose(2, b"");
    assert_eq!(rig.completion(2).status, 0);
    ask_empty_query(&rig, 3);
    assert_eq!(rig.completion(3).status, 0);
    while !received("cursor") {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    rig.stop();

    assert!(received("commands") && received("query"));
    for (name, address) in ARGUMENTS.lock().unwrap().iter() {
        assert!(*address >= LOWEST_ADDRESS, "{name} had the address {address}");
    }
}
