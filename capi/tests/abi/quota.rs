//! The state quota for a state machine in push form.

use std::ffi::c_void;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::*;
use raftify_capi::*;

static SIZE: AtomicU64 = AtomicU64::new(0);

/// Every command adds 100 bytes. An empty one removes everything.
unsafe extern "C" fn apply(
    _: *mut c_void,
    entries: *const Entry,
    count: usize,
    _: *const u8,
    _: *mut ResultsHandle,
) -> i32 {
    for entry in std::slice::from_raw_parts(entries, count) {
        let size = if entry.len == 0 { 0 } else { SIZE.load(Ordering::SeqCst) + 100 };
        SIZE.store(size, Ordering::SeqCst);
    }
    0
}

unsafe extern "C" fn state_size(_: *mut c_void) -> u64 {
    SIZE.load(Ordering::SeqCst)
}

unsafe extern "C" fn frees_space(_: *mut c_void, _: *const u8, len: usize) -> i32 {
    i32::from(len == 0)
}

#[test]
fn two_callbacks_enable_the_quota() {
    let machine = Machine {
        struct_size: u32::try_from(size_of::<Machine>()).unwrap(),
        apply: Some(apply),
        state_size: Some(state_size),
        frees_space: Some(frees_space),
        digest: None,
        ..unsafe { std::mem::zeroed() }
    };
    let mut rig = Rig::new();
    set(rig.config, "state_quota", "200");
    rig.start(&machine);
    let steps = [("a", 0), ("b", 0), ("c", RAFTIFY_ERR_QUOTA_EXCEEDED), ("", 0), ("d", 0)];
    for (token, (command, status)) in (1..).zip(steps) {
        rig.propose(token, command.as_bytes());
        assert_eq!(rig.completion(token).status, status, "{command:?}");
    }
    assert_eq!(SIZE.load(Ordering::SeqCst), 100);
    rig.stop();
}
