//! Inspects a data directory without starting a node.

use std::ffi::c_char;
use std::path::Path;

use raftify_engine::Result;

use crate::error::{ErrorObject, raftify_status};
use crate::panic::catch;
use crate::pointer::{finish, hand_out_json, text};

/// Returns the contents of the log in a data directory, as JSON: {"identity",
/// "hard_state":{"term","vote","commit"}, "snapshot", "membership", "version_hash", "is_state_invalid", "is_outvoted",
/// "first_index", "last_index", "entries":[{"index","term","type","kind","time_us","proposer",
/// "session","size","data","context","description"}], "next_index"}. Bytes are in hexadecimal.
/// "description" says in words what one of the library's own entries does, and is otherwise null.
///
/// "kind" is "command" for the application's own entries, otherwise "founding", "record_directory",
/// "reserve_id", "open_session", "close_session", "roll_call", "membership", "empty" or "unknown".
/// "time_us" and "proposer" are null for entries that Raft itself appended. "session" is null unless a
/// client sent the entry in a session.
///
/// This function is read-only and takes no lock, so you can call it while the node is running.
///
/// dir: a data directory, or a log_dir that contains exactly one; UTF-8, borrowed for the call.
/// from: the index of the first entry to return, or 0 to start at the oldest entry.
/// limit: the maximum number of entries. "next_index" is the index to continue from, or null.
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, STORAGE, WRONG_DIRECTORY,
///   CORRUPT_DATA, FORMAT_TOO_NEW. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_inspect(
    dir: *const c_char,
    len: usize,
    from: u64,
    limit: u64,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: NULL or writable, NULL or `len` bytes (preface of the header).
    let look = || unsafe { hand_out_json(out, out_len, || look_into(Path::new(text(dir, len, "dir")?), from, limit)) };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(look), error) }
}

#[cfg(feature = "interop")]
fn look_into(dir: &Path, from: u64, limit: u64) -> Result<serde_json::Value> {
    if raftify_interop::is_upstream(dir) {
        return raftify_interop::inspect(dir, from, limit);
    }
    raftify_engine::log::inspect(dir, from, limit)
}

#[cfg(not(feature = "interop"))]
fn look_into(dir: &Path, from: u64, limit: u64) -> Result<serde_json::Value> {
    raftify_engine::log::inspect(dir, from, limit)
}
