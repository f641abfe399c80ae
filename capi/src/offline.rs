//! Checks the integrity of data directories and backups, and builds new clusters from them.

use std::ffi::c_char;
use std::path::Path;

use raftify_engine::offline::{check, extract_state, rebuild, RebuildOptions};
use raftify_engine::Result;
use serde_json::Value;

use crate::error::{raftify_status, ErrorObject};
use crate::node::{peers, Peer};
use crate::panic::catch;
use crate::pointer::{finish, hand_out_json, text};

/// Reads an entire data directory or backup, and reports whether it is intact. This function is
/// read-only and takes no lock, so you can call it while the node is running.
///
/// The JSON always has {"kind": "directory" or "backup", "whole", "problems": [strings]}. If they are
/// readable, it also has the last entry's "index" and "term", "time_us", "cluster_id", "incarnation",
/// "voters", "learners", "members": {id: addr} and "version". A backup adds "size", "sessions" and "head".
/// If the state starts with a MessagePack bin 32 value, "head" is that value in hexadecimal; otherwise it
/// is null. A directory adds "node_id", "commit", "snapshot": {"index", "size"} or null, and
/// "notes": [strings].
///
/// path: a data directory, a log_dir that contains exactly one, or a backup; UTF-8, borrowed for the
///   call.
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, STORAGE, WRONG_DIRECTORY (the path is
///   none of these), FORMAT_TOO_NEW. Since: ABI 1.
#[no_mangle]
pub unsafe extern "C" fn raftify_check(
    path: *const c_char,
    len: usize,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: NULL or writable, NULL or `len` bytes (preface of the header).
    let look = || unsafe { hand_out_json(out, out_len, || check(Path::new(text(path, len, "path")?))) };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(look), error) }
}

/// Verifies a backup, and writes the state machine's own snapshot bytes from it to a new file.
///
/// backup: the path of a backup; UTF-8.
/// into: the path of a file that does not exist yet; UTF-8.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, WRONG_DIRECTORY (it is not a backup),
///   CORRUPT_DATA, FORMAT_TOO_NEW, DISK_FULL, STORAGE. A failed call leaves no file behind. Since: ABI 1.
#[no_mangle]
pub unsafe extern "C" fn raftify_extract_state(
    backup: *const c_char,
    backup_len: usize,
    into: *const c_char,
    into_len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let work = || {
        // SAFETY: NULL, or as many bytes as named (preface of the header).
        let (backup, into) = unsafe { (text(backup, backup_len, "backup")?, text(into, into_len, "into")?) };
        extract_state(Path::new(backup), Path::new(into))
    };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(work), error) }
}

/// Creates the data directories `<into>/node-<id>` for the members of a new cluster. Each gets the state,
/// sessions and versions from a backup, or the full contents of a stopped node's directory. Every entry
/// in that directory is treated as committed from then on. `from` is not modified.
///
/// The new cluster rejects nodes of the old one. If `from` is a directory, old nodes that come back stop
/// when they learn of the new cluster.
///
/// from: a backup, or the data directory of a stopped node; UTF-8.
/// into: a directory that is empty or does not exist yet; UTF-8.
/// peers: all members of the new cluster, at least one. They become voters.
/// node_id: the member whose directory to create, or 0 for all members.
/// token: UTF-8; empty for a new cluster. To create another directory for the same cluster, pass the
///   "token" that an earlier call returned within the last day, with the same data and the same peers.
/// skip: 0, or the index of a command to omit from a data directory. Use it for a command that stops
///   every node's state machine at each start. No state machine may have applied it. The call fails with
///   INVALID_CONFIG if the directory shows that its own did, or if there is no command at that index.
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free. JSON: {"directories",
///   "token", "incarnation", "snapshot_index", "last_index", "last_term", "resume_index",
///   "clock_behind", "unconfirmed"}. New entries come after "resume_index", which is derived from the system
///   clock; "clock_behind" means that the data was ahead of that clock. "unconfirmed" is the number of
///   entries that the old directory did not know to be committed.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, INVALID_CONFIG, WRONG_DIRECTORY,
///   DIRECTORY_IN_USE, CORRUPT_DATA, FORMAT_TOO_NEW, STATE_DIVERGED, DISK_FULL, STORAGE. A failed call
///   leaves no files behind. Since: ABI 1.
#[no_mangle]
pub unsafe extern "C" fn raftify_rebuild(
    from: *const c_char,
    from_len: usize,
    into: *const c_char,
    into_len: usize,
    peers: *const Peer,
    peer_count: usize,
    node_id: u64,
    token: *const c_char,
    token_len: usize,
    skip: u64,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let work = || -> Result<Value> {
        // SAFETY: NULL, or as many bytes or elements as named (preface of the header).
        let (from, into, members, token) = unsafe {
            (
                text(from, from_len, "from")?,
                text(into, into_len, "into")?,
                self::peers(peers, peer_count)?,
                text(token, token_len, "token")?,
            )
        };
        let options = RebuildOptions {
            members,
            only: (node_id != 0).then_some(node_id),
            token: token.to_owned(),
            skip: (skip != 0).then_some(skip),
        };
        rebuild(Path::new(from), Path::new(into), &options)
    };
    // SAFETY: NULL or writable (preface of the header).
    unsafe { finish(catch(|| hand_out_json(out, out_len, work)), error) }
}
