//! Whether directories and backups are whole, and new clusters that are made from them.

use std::ffi::c_char;
use std::path::Path;

use raftify_engine::offline::{check, rebuild, RebuildOptions};
use raftify_engine::Result;
use serde_json::Value;

use crate::error::{raftify_status, ErrorObject};
use crate::node::{peers, Peer};
use crate::panic::catch;
use crate::pointer::{finish, hand_out_json, text};

/// Reads all of a node's directory, or of a backup, and says whether it is whole. Only reads, and
/// takes no lock: a node may run in that directory meanwhile.
///
/// The JSON has {"kind": "directory" or "backup", "whole", "problems": [texts]}, and as far as they can
/// be read "index" and "term" of the last entry, "time_us", "cluster_id", "incarnation", "voters",
/// "learners", "members": {id: addr} and "version". A backup also has "size", "sessions" and "head": the
/// first value of a state that begins as MessagePack's bin 32, in hexadecimal, or null. A directory also
/// has "node_id", "commit", "snapshot": {"index", "size"} or null, and "notes": [texts].
///
/// path: a node's directory, a log_dir that holds exactly one, or a backup; UTF-8, borrowed for the
///   call.
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on the disk. Errors: INVALID_ARGUMENT, STORAGE, WRONG_DIRECTORY (it is
///   something else), FORMAT_TOO_NEW. Since: ABI 1.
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

/// Makes the directories `<into>/node-<id>` for the members of a new cluster. All of them have the state,
/// the sessions and the versions of a backup, or everything that the directory of a stopped node holds.
/// Every entry in that directory counts as committed from then on. `from` is only read.
///
/// The nodes of the old cluster are refused by the new one. If `from` is a directory, they end when they
/// come back and hear of the new cluster.
///
/// from: a backup, or a node's directory whose node does not run; UTF-8.
/// into: a directory that does not exist yet, or is empty; UTF-8.
/// peers: all members of the new cluster, at least one. They are voters.
/// node_id: 0: make the directories of all members. Otherwise only that of this one.
/// token: empty: a new cluster. Otherwise the "token" that an earlier call returned within a day, for
///   another directory of the same cluster: from the same data and with the same peers. UTF-8.
/// skip: 0, or the index of a command to leave out of a node's directory: one at which the state machine
///   of every node stops, again at each start. No state machine may have applied it; INVALID_CONFIG if the
///   directory says that its own has, or if there is no command.
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free. JSON: {"directories",
///   "token", "incarnation", "snapshot_index", "last_index", "last_term", "resume_index",
///   "clock_behind", "unconfirmed"}. New entries come after "resume_index", which is derived from the system
///   clock; "clock_behind" says that the data was ahead of that clock. "unconfirmed" counts the entries of
///   which the old directory did not know that they were committed.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on the disk. Errors: INVALID_ARGUMENT, INVALID_CONFIG, WRONG_DIRECTORY,
///   DIRECTORY_IN_USE, CORRUPT_DATA, FORMAT_TOO_NEW, STATE_DIVERGED, DISK_FULL, STORAGE: nothing is left
///   behind. Since: ABI 1.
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
