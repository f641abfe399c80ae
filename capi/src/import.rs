//! Imports data directories written by the raftify 0.1.x crate.

use std::ffi::c_char;
use std::path::Path;

use raftify_engine::Result;
use raftify_interop::{ImportOptions, import};
use serde_json::Value;

use crate::error::{ErrorObject, raftify_status};
use crate::node::{Peer, peers};
use crate::panic::catch;
use crate::pointer::{finish, hand_out_json, text};

/// Creates the data directory `<log_dir>/node-<node_id>` from a directory written by the raftify 0.1.x
/// crate. It copies the old snapshot and entries, and treats all of them as committed. That includes
/// entries above the stored commit index, because that index lags. It drops only stale entries at the
/// end of the log that a later leader had replaced. Import just one directory per cluster, and let the
/// other members join with empty directories. The old directory is not modified.
///
/// old: UTF-8 path of the old directory. Its node must not be running.
/// log_dir: UTF-8 path.
/// node_id: greater than 0.
/// raft_addr: the host:port that other members will connect to; UTF-8.
/// cluster_id: UTF-8; must match the settings that the node will be started with. A length of 0 selects
///   the default.
/// peers: the future members, with or without this node; NULL if peer_count is 0.
/// out: receives JSON {"directory", "snapshot", "first_index", "last_index", "term", "commands",
///   "newly_committed", ...}; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, INVALID_CONFIG, WRONG_DIRECTORY,
///   DIRECTORY_IN_USE, CORRUPT_DATA, DISK_FULL, STORAGE. A failed call leaves no files behind.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_import(
    old: *const c_char,
    old_len: usize,
    log_dir: *const c_char,
    log_dir_len: usize,
    node_id: u64,
    raft_addr: *const c_char,
    raft_addr_len: usize,
    cluster_id: *const c_char,
    cluster_id_len: usize,
    peers: *const Peer,
    peer_count: usize,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let work = || -> Result<Value> {
        // SAFETY: NULL, or as many bytes or elements as named (preface of the header).
        let (old, log_dir, raft_addr, cluster_id, peers) = unsafe {
            (
                text(old, old_len, "old")?,
                text(log_dir, log_dir_len, "log_dir")?,
                text(raft_addr, raft_addr_len, "raft_addr")?,
                text(cluster_id, cluster_id_len, "cluster_id")?,
                self::peers(peers, peer_count)?,
            )
        };
        let default = raftify_engine::Config::default().cluster_id;
        let options = ImportOptions {
            node_id,
            raft_addr: raft_addr.to_owned(),
            cluster_id: if cluster_id.is_empty() { default } else { cluster_id.to_owned() },
            peers,
        };
        Ok(import(Path::new(old), Path::new(log_dir), &options)?.to_json())
    };
    // SAFETY: NULL or writable (preface of the header).
    unsafe { finish(catch(|| hand_out_json(out, out_len, work)), error) }
}
