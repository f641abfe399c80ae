//! `raftify_error`: the error object, which describes a failed call in more detail than its status.

use std::ffi::{CString, c_char};

use raftify_engine::{Error, ErrorCode};
use serde_json::Value;

use crate::json;
use crate::pointer::slice;
use crate::record::Event;

/// The status of a call: 0 is success, a negative number is one of `RAFTIFY_ERR_*`. Newer libraries
/// may add numbers.
#[allow(non_camel_case_types)]
pub type raftify_status = i32;

/// Success.
pub const RAFTIFY_OK: i32 = 0;
/// A setting is invalid. The error names the field.
pub const RAFTIFY_ERR_INVALID_CONFIG: i32 = -1;
/// An argument is invalid.
pub const RAFTIFY_ERR_INVALID_ARGUMENT: i32 = -2;
/// Only the leader can do this. The error names the leader, if it is known.
pub const RAFTIFY_ERR_NOT_LEADER: i32 = -3;
/// The deadline passed before anything was sent to a leader.
pub const RAFTIFY_ERR_NO_LEADER: i32 = -4;
/// A queue is full. Retry later.
pub const RAFTIFY_ERR_OVERLOADED: i32 = -5;
/// The command is larger than `max_proposal_size`.
pub const RAFTIFY_ERR_PROPOSAL_TOO_LARGE: i32 = -6;
/// The leader was lost before it answered. The error's `committed` says whether the command is in
/// the log.
pub const RAFTIFY_ERR_LEADERSHIP_LOST: i32 = -7;
/// The deadline passed. The error's `committed` says whether the command is in the log.
pub const RAFTIFY_ERR_TIMEOUT: i32 = -8;
/// The command failed in the state machine, in the same way on every node.
pub const RAFTIFY_ERR_APPLY_FAILED: i32 = -9;
/// The command is committed, but its result is lost: a snapshot replaced its entry, or the result is no
/// longer retained.
pub const RAFTIFY_ERR_RESULT_LOST: i32 = -10;
/// A snapshot could not be taken.
pub const RAFTIFY_ERR_SNAPSHOT_FAILED: i32 = -11;
/// A command had a different outcome on this node than on the majority, so the node has stopped. `index`
/// identifies the command.
pub const RAFTIFY_ERR_STATE_DIVERGED: i32 = -12;
/// The membership or leadership change is not possible, either temporarily or permanently.
pub const RAFTIFY_ERR_MEMBERSHIP: i32 = -13;
/// This node was removed from its cluster.
pub const RAFTIFY_ERR_REMOVED: i32 = -14;
/// A file or directory cannot be used; the error names its path.
pub const RAFTIFY_ERR_STORAGE: i32 = -15;
/// The disk is full.
pub const RAFTIFY_ERR_DISK_FULL: i32 = -16;
/// Data is corrupt: what was read differs from what was written.
pub const RAFTIFY_ERR_CORRUPT_DATA: i32 = -17;
/// The directory belongs to another node or cluster, or was wiped.
pub const RAFTIFY_ERR_WRONG_DIRECTORY: i32 = -18;
/// Another node has the directory open.
pub const RAFTIFY_ERR_DIRECTORY_IN_USE: i32 = -19;
/// The directory was written by a newer version.
pub const RAFTIFY_ERR_FORMAT_TOO_NEW: i32 = -20;
/// No node could be reached.
pub const RAFTIFY_ERR_CONNECTION_FAILED: i32 = -21;
/// A certificate file cannot be used, or one side rejected the other's certificate. The error says which,
/// and why.
pub const RAFTIFY_ERR_TLS: i32 = -22;
/// The peer belongs to another cluster.
pub const RAFTIFY_ERR_CLUSTER_MISMATCH: i32 = -23;
/// The node, client or queue is closed.
pub const RAFTIFY_ERR_CLOSED: i32 = -24;
/// The handle was created in the parent process, before a fork.
pub const RAFTIFY_ERR_FORKED: i32 = -25;
/// A bug in the library. The node or client is closed. Please report it.
pub const RAFTIFY_ERR_INTERNAL: i32 = -26;
/// The call is not allowed inside a callback.
pub const RAFTIFY_ERR_REENTRANT: i32 = -27;
/// The state machine itself failed (not a command), and its node stopped.
pub const RAFTIFY_ERR_MACHINE_FAILED: i32 = -28;
/// The client's session has expired on the cluster. It is no longer possible to find out whether a command
/// of that session was applied.
pub const RAFTIFY_ERR_SESSION_EXPIRED: i32 = -29;
/// Members restarted from older copies of their directories, and a majority continued without entries that
/// this node knows to be committed.
pub const RAFTIFY_ERR_HISTORY_LOST: i32 = -30;
/// The role in the caller's certificate does not allow the request. It had no effect.
pub const RAFTIFY_ERR_PERMISSION_DENIED: i32 = -34;
/// The state has reached its quota, and the command does not free space. It was not committed.
pub const RAFTIFY_ERR_QUOTA_EXCEEDED: i32 = -36;

/// An error: its code, a human-readable message (what failed, why, and what to do), and the fields that an
/// application acts on. Error objects are immutable, so many threads may read one.
pub struct ErrorObject {
    code: i32,
    message: CString,
    committed: Option<bool>,
    retryable: bool,
    /// 0 if the error names no leader.
    leader_id: u64,
    leader_addr: CString,
    json: CString,
}

/// Creates a C string, replacing any interior NUL.
pub(crate) fn c_text(text: &str) -> CString {
    CString::new(text.replace('\0', "\u{fffd}")).unwrap_or_default()
}

impl ErrorObject {
    pub(crate) fn new(error: &Error) -> Self {
        Self::of(error.code as i32, &json::error(error))
    }

    fn of(code: i32, facts: &Value) -> Self {
        let fact = |key| facts.get(key);
        ErrorObject {
            code,
            message: c_text(fact("message").and_then(Value::as_str).unwrap_or_default()),
            committed: fact("committed").and_then(Value::as_bool),
            retryable: fact("retryable").and_then(Value::as_bool).unwrap_or_default(),
            leader_id: fact("leader_id").and_then(Value::as_u64).unwrap_or_default(),
            leader_addr: c_text(fact("leader_addr").and_then(Value::as_str).unwrap_or_default()),
            json: c_text(&facts.to_string()),
        }
    }
}

/// The error that a free function returns when a thread does not exit within its timeout.
pub(crate) fn left_behind(what: &str) -> Error {
    Error::unknown(ErrorCode::Timeout, format!("{what} did not finish in time and was abandoned"))
}

/// Returns the name of a status: "ok", "InvalidConfig", "Timeout", ...; "unknown" for a number that
/// this library does not know.
///
/// Returns: static text, NUL-terminated; never freed.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub extern "C" fn raftify_status_name(status: i32) -> *const c_char {
    let name = match ErrorCode::from_i32(status) {
        Some(code) => code.c_name(),
        None if status == 0 => "ok\0",
        None => "unknown\0",
    };
    name.as_ptr().cast()
}

/// Returns the error's status code, or 0 for NULL.
///
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_code(error: *const ErrorObject) -> i32 {
    // SAFETY: NULL or a live error object (preface of the header).
    unsafe { error.as_ref() }.map_or(0, |error| error.code)
}

/// Returns the human-readable message in UTF-8: what failed, why, and what to do about it.
///
/// Returns: text, NUL-terminated, that lives as long as `error`; "" for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_message(error: *const ErrorObject) -> *const c_char {
    // SAFETY: NULL or a live error object (preface of the header).
    unsafe { error.as_ref() }.map_or(c"".as_ptr(), |error| error.message.as_ptr())
}

/// Returns whether the command is in the log even though the call failed. Use it to decide whether the
/// command can be retried.
///
/// Returns: 1 if it is permanently committed; 0 if it is not and never will be; -1 if the outcome is
///   unknown, and for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_committed(error: *const ErrorObject) -> i32 {
    // SAFETY: NULL or a live error object (preface of the header).
    unsafe { error.as_ref() }.and_then(|error| error.committed).map_or(-1, i32::from)
}

/// Returns whether a retry is safe and may succeed: the request was definitely not executed, and the cause
/// may be temporary.
///
/// Returns: 1 or 0; 0 for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_retryable(error: *const ErrorObject) -> i32 {
    // SAFETY: NULL or a live error object (preface of the header).
    unsafe { error.as_ref() }.map_or(0, |error| i32::from(error.retryable))
}

/// Returns the id of the leader, if the error names one. The leader can handle the request that this node
/// could not.
///
/// Returns: above 0; 0 if no leader is known, and for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_leader_id(error: *const ErrorObject) -> u64 {
    // SAFETY: NULL or a live error object (preface of the header).
    unsafe { error.as_ref() }.map_or(0, |error| error.leader_id)
}

/// Returns the address of that leader, host:port.
///
/// Returns: text, NUL-terminated, that lives as long as `error`; "" if no leader is known, and for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_leader_addr(error: *const ErrorObject) -> *const c_char {
    // SAFETY: NULL or a live error object (preface of the header).
    unsafe { error.as_ref() }.map_or(c"".as_ptr(), |error| error.leader_addr.as_ptr())
}

/// Returns all fields of the error as one JSON object: {"code":-8, "name":"Timeout",
/// "message":"...", "committed":true|false|null, "retryable":false, "leader_id":1|null,
/// "leader_addr":"..."|null, "path":"..."|null, "index":7|null, "field":"..."|null}.
///
/// `committed` is true if the command is permanently in the log, false if it is not and never will be, and
/// null if the outcome is unknown. `retryable` means that the request was definitely not executed, and that
/// the cause may be temporary. A timeout also has "overloaded":true if the request was rejected shortly
/// before its deadline, because the cluster has too much work. Newer libraries may add keys.
///
/// Returns: text, NUL-terminated, that lives as long as `error`; "null" for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_json(error: *const ErrorObject) -> *const c_char {
    // SAFETY: NULL or a live error object (preface of the header).
    unsafe { error.as_ref() }.map_or(c"null".as_ptr(), |error| error.json.as_ptr())
}

/// Creates an error object from the error in a record. A COMPLETION or CLOSED carries an error if its
/// status is not 0. Use this function to avoid parsing JSON.
///
/// event: borrowed for the call; its `data` must still be valid, which it is until the next drain.
/// Returns: owned, free with raftify_error_free; NULL for NULL and for a record without an error.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_event_error(event: *const Event) -> *mut ErrorObject {
    // SAFETY: NULL or a record that a drain has written (preface of the header).
    let Some(event) = (unsafe { event.as_ref() }).filter(|event| event.status != 0) else {
        return std::ptr::null_mut();
    };
    // SAFETY: the caller guarantees that the record's bytes are still valid (documented above).
    let data = unsafe { slice(event.data, event.len, "data") }.unwrap_or_default();
    let facts = serde_json::from_slice(data).unwrap_or_default();
    Box::into_raw(Box::new(ErrorObject::of(event.status, &facts)))
}

/// Frees an error object, and the strings obtained from it. NULL is ignored.
///
/// Threads: any, once. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_error_free(error: *mut ErrorObject) {
    if !error.is_null() {
        // SAFETY: created by Box::into_raw in this crate, and the caller frees it once (preface of the
        // header).
        drop(unsafe { Box::from_raw(error) });
    }
}

/// Frees a string that this library returned through a `char **` parameter. NULL is ignored.
///
/// Threads: any, once. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_string_free(text: *mut c_char) {
    if !text.is_null() {
        // SAFETY: created by CString::into_raw, unchanged in length, and freed once (preface of the
        // header).
        drop(unsafe { CString::from_raw(text) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::CStr;

    fn name_of(status: i32) -> &'static str {
        // SAFETY: raftify_status_name returns static text.
        unsafe { CStr::from_ptr(raftify_status_name(status)) }.to_str().unwrap()
    }

    #[test]
    fn every_error_code_has_a_name() {
        for code in ErrorCode::ALL {
            assert_eq!(name_of(code as i32), code.name());
        }
        assert_eq!((name_of(0), name_of(1), name_of(-1000)), ("ok", "unknown", "unknown"));
    }

    #[test]
    fn a_text_with_a_nul_inside_stays_whole_for_c() {
        let object = ErrorObject::new(&Error::not_done(ErrorCode::Storage, "a\0b").with_index(3));
        assert_eq!(object.message.to_str().unwrap(), "a\u{fffd}b");
        let json: serde_json::Value = serde_json::from_str(object.json.to_str().unwrap()).unwrap();
        assert_eq!(
            (json["code"].as_i64(), json["index"].as_u64(), json["committed"].as_bool()),
            (Some(-15), Some(3), Some(false))
        );
    }
}
