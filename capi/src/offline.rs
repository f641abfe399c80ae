//! Checks the integrity of data directories and backups, and builds new clusters from them.

use std::ffi::c_char;
use std::fs::File;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use raftify_engine::Result;
use raftify_engine::log::chunk::Chunk;
use raftify_engine::offline::{
    Cancel, RebuildOptions, ReplayFrom, Target, check, extract_replay, extract_state, rebuild, restore_log,
};
use serde_json::Value;

use crate::error::{ErrorObject, raftify_status};
use crate::node::{Peer, peers};
use crate::panic::catch;
use crate::pointer::{finish, hand_out_json, invalid, slice, text};

/// Reads an entire data directory or backup, and reports whether it is intact. This function is
/// read-only and takes no lock, so you can call it while the node is running.
///
/// The JSON always has {"kind": "directory" or "backup", "whole", "problems": [strings]}. If they are
/// readable, it also has the last entry's "index" and "term", "time_us", "cluster_id", "incarnation",
/// "voters", "learners", "members": {id: addr} and "version". A backup adds "size", "sessions" and "head".
/// If the state starts with a MessagePack bin 32 value, "head" is that value in hexadecimal; otherwise it
/// is null. A directory adds "node_id", "commit", "snapshot": {"index", "size"} or null, and
/// "notes": [strings]. An incomplete directory, such as a copy of a running node's, can have
/// "recoverable". It describes the part that raftify_rebuild would use with the same keys, and adds
/// "known_index", which the log is known to have reached.
///
/// path: a data directory, a log_dir that contains exactly one, or a backup; UTF-8, borrowed for the
///   call.
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, STORAGE, WRONG_DIRECTORY (the path is
///   none of these), FORMAT_TOO_NEW. Since: 0.1.0.
#[unsafe(no_mangle)]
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
///   CORRUPT_DATA, FORMAT_TOO_NEW, DISK_FULL, STORAGE. A failed call leaves no file behind. Since: 0.3.0.
#[unsafe(no_mangle)]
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

/// Copies a snapshot's state, and the commands that a node would apply after it, from a data directory to
/// two files. Duplicate and rejected commands are omitted, and each fragment counts as a command. Entries
/// that are not known to be committed are included. This function only reads the directory and takes no
/// lock, so you can call it while the node is running.
///
/// The JSON has {"snapshot_index" (0 if the log is replayed from its beginning), "commands" (their number),
/// "version" (of the state machine, before the first entry), "activations": [{"index", "number", "hash" in
/// hexadecimal}], "formats": [{"index", "number"}]}. A version or library format is active after its "index".
///
/// path: a data directory, or a log_dir that contains exactly one; UTF-8, borrowed for the call.
/// from_newest: if 0, the replay begins as early as the log allows; otherwise at the newest snapshot.
/// state_fd, commands_fd: two regular files that are open for writing; borrowed for the call. Their contents
///   are replaced, and are unspecified after a failure. The first receives the state machine's own snapshot
///   bytes. The second receives each command's index, term, time_us and length, as little-endian 64-bit
///   numbers, followed by its bytes.
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT (also if the node compacts its log faster
///   than it can be read), WRONG_DIRECTORY, CORRUPT_DATA, FORMAT_TOO_NEW, DISK_FULL, STORAGE. Since: 0.7.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_extract_replay(
    path: *const c_char,
    len: usize,
    from_newest: u32,
    state_fd: i32,
    commands_fd: i32,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let work = || {
        // SAFETY: NULL or `len` bytes (preface of the header).
        let path = unsafe { text(path, len, "path") }?;
        // SAFETY: the caller lends both descriptors for the call.
        let (state, commands) = unsafe { (duplicate(state_fd, "state_fd")?, duplicate(commands_fd, "commands_fd")?) };
        let from = if from_newest == 0 { ReplayFrom::Earliest } else { ReplayFrom::NewestSnapshot };
        extract_replay(Path::new(path), from, &state, &commands)
    };
    // SAFETY: NULL or writable (preface of the header).
    unsafe { finish(catch(|| hand_out_json(out, out_len, work)), error) }
}

/// Duplicates a caller's descriptor, which must be negative or stay open during this call.
unsafe fn duplicate(descriptor: i32, name: &str) -> Result<File> {
    if descriptor < 0 {
        return Err(invalid(format!("{name} is negative; pass the descriptor of an open file")));
    }
    // SAFETY: it is not -1, and the caller keeps it open.
    let borrowed = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let owned = borrowed.try_clone_to_owned().map_err(|e| invalid(format!("{name} cannot be duplicated: {e}")))?;
    Ok(owned.into())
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
///   entries that the old directory did not know to be committed. "incomplete" is null, or
///   {"problem", "known_index"} if the directory is incomplete, as a copy of a running node's can be. Any
///   writes after "last_index" are then lost, so tell the operator.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, INVALID_CONFIG, WRONG_DIRECTORY,
///   DIRECTORY_IN_USE, CORRUPT_DATA, FORMAT_TOO_NEW, STATE_DIVERGED, DISK_FULL, STORAGE. A failed call
///   leaves no files behind. Since: 0.1.0.
#[unsafe(no_mangle)]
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

/// Verifies and describes the first chunk in `data`, which holds one or more chunks from
/// raftify_client_read_log.
///
/// The JSON has {"size" (the offset of the next chunk), "first_index", "last_index", "first_time_us",
/// "last_time_us", "covered_us", "repair_index", "commit_index", "term", "incarnation", "cluster_id",
/// "store_kind", "code", "has_erasure", "entries"}. Every command that was acknowledged before "covered_us"
/// is at or below "last_index". If "repair_index" is not 0, restoring that entry or a later one needs a newer
/// backup. If "has_erasure" is true, store the chunk before you read the next one, because the nodes then
/// delete its entries.
///
/// data: len bytes, borrowed for the call.
/// with_entries: if 0, "entries" is empty. Otherwise it lists them like raftify_inspect, with "offset", the
///   position of the entry's data in `data`, instead of "data" and "context".
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CORRUPT_DATA, FORMAT_TOO_NEW. Since: 0.4.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_inspect_chunk(
    data: *const u8,
    len: usize,
    with_entries: u32,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let work = || {
        // SAFETY: NULL or `len` bytes (preface of the header).
        let mut data = unsafe { slice(data, len, "data") }?;
        Chunk::read(&mut data)?.ok_or_else(|| invalid("data is empty"))?.to_json(with_entries != 0)
    };
    // SAFETY: NULL or writable (preface of the header).
    unsafe { finish(catch(|| hand_out_json(out, out_len, work)), error) }
}

/// Like raftify_rebuild, but restores a backup and the entries that follow it, up to an index or a time. If
/// that point is inside a command that spans entries, the restore ends before that command. The new nodes
/// replay the entries at their first start, and replace the state of a durable state machine. The old
/// cluster is not affected.
///
/// base: the path of a backup; UTF-8.
/// log: the path of a file with chunks from raftify_client_read_log, in order; UTF-8. They may overlap each
///   other and the backup.
/// into, peers, node_id, token: as for raftify_rebuild. An empty `into` with no peers
///   only checks the entries, and writes nothing.
/// to_index, to_time_us: the last index and the latest time to restore; UINT64_MAX sets no limit.
/// newest_index, newest_term: the highest that are known to have been used. The new cluster exceeds them.
/// cancel: optional; a byte that is 0, and that another thread may set to 1 to end the call with CLOSED.
/// out: as for raftify_rebuild. The JSON adds "time_us", the time of the last entry, and "code", a list of
///   [the `code` setting of the member that sent the entries, their last index].
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: as for raftify_rebuild, and CLUSTER_MISMATCH and CLOSED.
///   CORRUPT_DATA names entries that are missing or belong to another log. INVALID_CONFIG reports a target
///   before the backup, after the last index or after a repair. Since: 0.4.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_restore_log(
    base: *const c_char,
    base_len: usize,
    log: *const c_char,
    log_len: usize,
    into: *const c_char,
    into_len: usize,
    peers: *const Peer,
    peer_count: usize,
    node_id: u64,
    token: *const c_char,
    token_len: usize,
    to_index: u64,
    to_time_us: u64,
    newest_index: u64,
    newest_term: u64,
    cancel: *const u8,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let work = || -> Result<Value> {
        // SAFETY: NULL, or as many bytes or elements as named (preface of the header). `cancel` is NULL or a byte that
        // is 0 or 1, which is the layout of an `AtomicBool`.
        let (base, log, into, members, token, cancel) = unsafe {
            (
                Path::new(text(base, base_len, "base")?),
                Path::new(text(log, log_len, "log")?),
                Path::new(text(into, into_len, "into")?),
                self::peers(peers, peer_count)?,
                text(token, token_len, "token")?.to_owned(),
                Cancel(cancel.cast::<AtomicBool>().as_ref()),
            )
        };
        let options = RebuildOptions { members, only: (node_id != 0).then_some(node_id), token, skip: None };
        let limit = |value| (value != u64::MAX).then_some(value);
        let target = Target { index: limit(to_index), time_us: limit(to_time_us) };
        restore_log(base, log, into, &options, target, (newest_index, newest_term), cancel)
    };
    // SAFETY: NULL or writable (preface of the header).
    unsafe { finish(catch(|| hand_out_json(out, out_len, work)), error) }
}
