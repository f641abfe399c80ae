//! Tests of state digests and repair through the C ABI, with a real cluster of one node.

use std::ffi::c_void;
use std::ptr::{null, null_mut};

use crate::common::*;
use raftify_capi::*;
use serde_json::{Value, json};

fn digest_of(part: &MachineDigestPart, next: &[u8]) -> MachineDigest {
    MachineDigest { parts: part, count: 1, next: next.as_ptr(), next_len: next.len(), ..unsafe { std::mem::zeroed() } }
}

fn part_of(hash: &[u8]) -> MachineDigestPart {
    MachineDigestPart { hash: hash.as_ptr(), hash_len: hash.len(), ..unsafe { std::mem::zeroed() } }
}

fn start_verify(rig: &mut Rig, token: u64) -> u64 {
    let mut error = null_mut();
    ok(unsafe { raftify_verify(rig.node, token, -1, &mut error) }, error);
    serde_json::from_str::<Value>(&rig.completion(token).text()).unwrap()["index"].as_u64().unwrap()
}

/// Waits for a pass that started after this index, and returns its result.
fn pass_after(rig: &Rig, index: u64) -> Value {
    loop {
        let (mut text, mut error) = (null_mut(), null_mut());
        ok(unsafe { raftify_node_status(rig.node, &mut text, null_mut(), &mut error) }, error);
        let status: Value = serde_json::from_slice(unsafe { std::ffi::CStr::from_ptr(text) }.to_bytes()).unwrap();
        unsafe { raftify_string_free(text) };
        let last = &status["verification"]["last"];
        if last["started_index"].as_u64() > Some(index) {
            return last.clone();
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

#[test]
fn the_pull_form_gets_each_cursor_and_an_oversized_hash_leaves_the_node_out() {
    let mut rig = Rig::new();
    set(rig.config, "digest_version", "1");
    rig.start(null());
    let answer = |rig: &mut Rig, cursor: &str, hash: &[u8], next: &[u8]| {
        let (asked, mut error) = (rig.asked(RAFTIFY_EVENT_DIGEST), null_mut());
        assert_eq!(asked.text(), cursor);
        let part = part_of(hash);
        assert_eq!(
            unsafe { raftify_digest_done(rig.node, asked.token, null(), null_mut()) },
            RAFTIFY_ERR_INVALID_ARGUMENT
        );
        ok(unsafe { raftify_digest_done(rig.node, asked.token, &digest_of(&part, next), &mut error) }, error);
    };
    let index = start_verify(&mut rig, 1);
    answer(&mut rig, "", b"one", b"second");
    answer(&mut rig, "second", b"two", b"");
    let last = pass_after(&rig, index);
    assert_eq!((&last["slices"], &last["compared"]), (&json!(2), &json!([1])));
    let index = start_verify(&mut rig, 2);
    answer(&mut rig, "", &[0; 65], b"");
    let reason = pass_after(&rig, index)["skipped"]["1"].to_string();
    assert!(reason.contains("65 bytes in a hash"), "{reason}");
}

unsafe extern "C" fn apply(_: *mut c_void, _: *const Entry, _: usize, _: *const u8, _: *mut ResultsHandle) -> i32 {
    0
}

unsafe extern "C" fn digest(_: *mut c_void, _: *const u8, _: usize, writer: *mut DigestWriter) -> i32 {
    raftify_digest_write(writer, &digest_of(&part_of(b"everything"), b""))
}

#[test]
fn the_push_form_opts_in_with_one_callback_and_needs_snapshots_for_a_repair() {
    let struct_size = u32::try_from(size_of::<Machine>()).unwrap();
    let machine = Machine { struct_size, apply: Some(apply), digest: Some(digest), ..unsafe { std::mem::zeroed() } };
    let mut rig = Rig::new();
    rig.start(&machine);
    let index = start_verify(&mut rig, 1);
    assert_eq!(pass_after(&rig, index)["compared"], json!([1]));
    let mut error = null_mut();
    ok(unsafe { raftify_repair(rig.node, 2, 1, -1, &mut error) }, error);
    assert_eq!(rig.completion(2).status, RAFTIFY_ERR_MEMBERSHIP);
}
